//! Subqueries in expressions. `crate::unnest` later turns them into joins.

use super::aggregates::aggregate_call;
use super::comparisons::comparison;
use super::{TypeDetail, TypedExpr};
use crate::bind::query::{QueryBinder, RowSet, plans};
use arrow::datatypes::DataType;
use datafusion::logical_expr::expr::{Exists, SetComparison, SetQuantifier};
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use eddyline_expr::registry;
use eddyline_types::SqlType;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Expr as Sql, Query};

/// Wraps an expression so that the optimizer cannot see through it.
pub(crate) fn opaque(expr: Expr) -> Expr {
    registry::native_function(registry::CELL)
        .expect("the binder's functions are registered")
        .call(vec![expr])
}

fn only_column(rows: &RowSet) -> Result<TypedExpr> {
    match rows.columns.as_slice() {
        [column] => Ok(column.value()),
        _ => Err(Error::user(SqlState::SYNTAX_ERROR, "subquery must return only one column")),
    }
}

impl QueryBinder<'_> {
    pub(super) fn sublink(&mut self, node: &Sql) -> Result<TypedExpr> {
        let is_listed = self.level().clause == "SELECT";
        if let Some((_, known)) =
            self.level().subqueries.iter().find(|(earlier, _)| is_listed && earlier == node)
        {
            return Ok(known.clone());
        }
        let value = match node {
            Sql::Subquery(query) => self.query(query).and_then(|rows| self.scalar(rows))?,
            Sql::Exists { subquery, negated } => match self.query(subquery)?.plan {
                plan if plans::is_ungrouped_aggregate(&plan) => TypedExpr::boolean(lit(!negated)),
                plan => {
                    TypedExpr::boolean(Expr::Exists(Exists::new(self.subquery(plan), *negated)))
                }
            },
            Sql::InSubquery { expr, subquery, negated } => self
                .expr(expr)
                .and_then(|left| self.quantified_subquery(left, "=", subquery, false))?
                .negated_if(*negated),
            _ => return Err(Error::internal("a subquery was expected")),
        };
        if is_listed {
            self.level().subqueries.push((node.clone(), value.clone()));
        }
        Ok(value)
    }

    /// The expression of a query that only selects one expression.
    pub(super) fn inlined(&mut self, rows: &RowSet) -> Result<Option<TypedExpr>> {
        let value = only_column(rows)?.with_own_padding();
        let detail = Some(value.flavor.clone())
            .filter(|of| matches!(of, TypeDetail::Scalar(SqlType::Char(None))));
        match &rows.plan {
            LogicalPlan::Projection(list)
                if list.expr.len() == 1 && *list.input == plans::one_row() =>
            {
                Ok(Some(
                    TypedExpr {
                        expr: self.level().localize(list.expr[0].clone().unalias())?,
                        ..value
                    }
                    .with_detail(detail),
                ))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn scalar(&mut self, rows: RowSet) -> Result<TypedExpr> {
        // An uncorrelated volatile one is evaluated once.
        if let Some(value) = self
            .inlined(&rows)?
            .filter(|value| !value.expr.is_volatile() || value.expr.any_column_refs())
        {
            return Ok(value);
        }
        let (value, plan) = (only_column(&rows)?, rows.into_plan()?);
        // DataFusion would take it for NOT NULL, although it is NULL without a row. A column can
        // also become so by constant folding.
        let looks_not_null = !(plan.schema().field(0).is_nullable() && self.binder.for_view)
            && !plans::is_ungrouped_aggregate(&plan);
        let expr = Expr::ScalarSubquery(self.subquery(plan));
        Ok(TypedExpr { expr: if looks_not_null { opaque(expr) } else { expr }, ..value })
    }

    /// The other side of a row comparison or multiple assignment, where a subquery may have several
    /// columns.
    pub fn row_operand(&mut self, expr: &Sql) -> Result<TypedExpr> {
        let query = match expr {
            Sql::Subquery(query) => query,
            Sql::Nested(inner) => return self.row_operand(inner),
            _ => return self.expr(expr),
        };
        let rows = self.query(query)?;
        let fields = rows.columns.iter().map(|c| {
            Ok((c.name.clone(), self.scalar(RowSet { columns: vec![c.clone()], ..rows.clone() })?))
        });
        fields.collect::<Result<_>>().and_then(|fields| self.row(fields))
    }

    /// `ARRAY(query)`.
    pub(super) fn array_of(&mut self, rows: RowSet) -> Result<TypedExpr> {
        let value = only_column(&rows).and_then(|value| self.displayed(value))?;
        let detail = value.member_detail();
        let mut call = aggregate_call("array_agg", vec![value.expr])?;
        if let Expr::AggregateFunction(function) = &mut call {
            function.params.order_by = self.rely_on(&rows.order);
        }
        let column = self.fresh("array");
        let plan = plans::aggregate(rows.plan, Vec::new(), vec![call.alias(&column.name)])?;
        let array = TypedExpr::new(Expr::Column(column), DataType::new_list(value.ty, true));
        let array =
            self.call("coalesce", vec![array, TypedExpr::untyped(Some("{}"))])?.with_detail(detail);
        self.project(plan, vec![("array".into(), array)], Default::default())
            .and_then(|rows| self.scalar(rows))
    }

    pub(super) fn quantified_subquery(
        &mut self,
        left: TypedExpr,
        symbol: &str,
        query: &Query,
        all: bool,
    ) -> Result<TypedExpr> {
        let rows = self.query(query)?;
        let width =
            if let TypeDetail::Row(fields) = &left.flavor { Some(fields.len()) } else { None };
        if rows.columns.len() != width.unwrap_or(1) {
            let amount = if rows.columns.len() > width.unwrap_or(1) { "many" } else { "few" };
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("subquery has too {amount} columns"),
            ));
        }
        if width.is_none() && plans::is_ungrouped_aggregate(&rows.plan) {
            return self.scalar(rows).and_then(|right| self.operator(symbol, left, right));
        }
        if let (None, Some(op)) = (width, comparison(symbol)) {
            let mut sides = self.comparable(symbol, vec![left, only_column(&rows)?])?;
            let plan = plans::project(
                rows.plan,
                vec![sides.remove(1).alias(self.fresh(&rows.columns[0].name).name)],
            )?;
            let quantifier = if all { SetQuantifier::All } else { SetQuantifier::Any };
            return Ok(TypedExpr::boolean(Expr::SetComparison(SetComparison::new(
                Box::new(sides.remove(0)),
                self.subquery(plan),
                op,
                quantifier,
            ))));
        }
        // EXISTS of a row that decides. The opaque call tells decorrelation that an unknown
        // comparison makes the result NULL.
        let right = if width.is_some() { self.row(rows.items())? } else { only_column(&rows)? };
        let decides = if all && symbol == "<>" {
            self.operator("=", left, right)?
        } else {
            self.operator(symbol, left, right)?.negated_if(all)
        };
        self.inference.correlated = true;
        let plan = plans::filter(rows.plan, Some(opaque(self.level().correlate(decides.expr)?)))?;
        Ok(TypedExpr::boolean(Expr::Exists(Exists::new(self.subquery(plan), all))))
    }
}

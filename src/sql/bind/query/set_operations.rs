//! UNION, INTERSECT, EXCEPT and VALUES: rows from several places with one type per column.

use super::scope::{FromItem, ScopeColumn, find_column};
use super::{OrderSource, QueryBinder, RowOrder, RowSet, plans};
use crate::bind::expr::{TypedExpr, equality_key};
use datafusion::common::JoinType;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, SetOperator, SetQuantifier};

/// The name of each output column with its value on both sides.
fn paired(
    op: SetOperator,
    by_name: bool,
    left: &[ScopeColumn],
    right: &[ScopeColumn],
) -> Result<Vec<(String, Vec<TypedExpr>)>> {
    if by_name {
        let value = |side: &[ScopeColumn], name: &str| {
            Ok::<_, Error>(
                find_column(side, name)?.map_or(TypedExpr::untyped(None), ScopeColumn::as_written),
            )
        };
        let all = left.iter().chain(right.iter().filter(|r| left.iter().all(|l| l.name != r.name)));
        return all
            .map(|column| {
                Ok((
                    column.name.clone(),
                    vec![value(left, &column.name)?, value(right, &column.name)?],
                ))
            })
            .collect();
    }
    if left.len() != right.len() {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            format!("each {op} query must have the same number of columns"),
        ));
    }
    Ok(left
        .iter()
        .zip(right)
        .map(|(left, right)| (left.name.clone(), vec![left.as_written(), right.as_written()]))
        .collect())
}

impl QueryBinder<'_> {
    pub fn set_operation(
        &mut self,
        op: SetOperator,
        quantifier: SetQuantifier,
        left: RowSet,
        right: RowSet,
    ) -> Result<RowSet> {
        let (is_all, by_name) = match quantifier {
            SetQuantifier::None | SetQuantifier::Distinct => (false, false),
            SetQuantifier::All => (true, false),
            SetQuantifier::ByName | SetQuantifier::DistinctByName => (false, true),
            SetQuantifier::AllByName => (true, true),
        };
        let (mut columns, mut firsts, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
        for (name, values) in paired(op, by_name, &left.columns, &right.columns)? {
            // Two NULLs stay untyped for the next operation of a chain.
            let untyped = values
                .iter()
                .all(|value| value.is_untyped() && value.is_null())
                .then(|| Box::new(TypedExpr::untyped(None)));
            let mut values = self.unify(&op.to_string(), values)?;
            let (second, TypedExpr { expr, ty, flavor, domain }) =
                (values.remove(1), values.remove(0));
            let column = expr.try_as_col().cloned().unwrap_or_else(|| self.fresh(&name));
            firsts.push(if expr.try_as_col().is_some() { expr } else { expr.alias(&column.name) });
            seconds.push(second.expr.alias(if op == SetOperator::Union {
                column.name.clone()
            } else {
                self.fresh(&name).name
            }));
            columns.push(ScopeColumn { name, column, ty, flavor, untyped, domain, hidden: false });
        }
        let (left, right) =
            (plans::project(left.plan, firsts)?, plans::project(right.plan, seconds)?);
        let plan = match op {
            SetOperator::Union if is_all => plans::union(vec![left, right])?,
            SetOperator::Union => self.distinct(plans::union(vec![left, right])?)?,
            SetOperator::Intersect => self.match_rows(left, right, JoinType::LeftSemi, is_all)?,
            SetOperator::Except | SetOperator::Minus => {
                self.match_rows(left, right, JoinType::LeftAnti, is_all)?
            }
        };
        Ok(RowSet { plan, columns, order: RowOrder::default() })
    }

    /// With ALL, duplicates are numbered so that the nth on one side matches the nth on the other.
    fn match_rows(
        &mut self,
        mut left: LogicalPlan,
        mut right: LogicalPlan,
        kind: JoinType,
        is_all: bool,
    ) -> Result<LogicalPlan> {
        let keys = |plan: &LogicalPlan| -> Vec<Expr> {
            ScopeColumn::all(plan.schema()).iter().map(|c| equality_key(c.value())).collect()
        };
        let kept = plans::columns(&left);
        if is_all {
            for side in [&mut left, &mut right] {
                *side = plans::ranked(
                    side.clone(),
                    "row_number",
                    keys(side),
                    Vec::new(),
                    &self.fresh("duplicate"),
                )?;
            }
        } else {
            left = self.distinct(left)?;
        }
        let on = keys(&left).into_iter().zip(keys(&right)).collect();
        plans::project(plans::join(left, right, kind, on, None)?, kept)
    }

    pub(super) fn values(&mut self, values: &ast::Values) -> Result<RowSet> {
        self.enter(&FromItem::one_row(), "VALUES");
        let columns = self.cells(values, &|binder, _, cell| binder.expr(cell))?;
        self.leave();
        let mut columns: Vec<_> =
            columns.into_iter().map(|cells| self.unify("VALUES", cells)).collect::<Result<_>>()?;
        if values.rows.len() < 2 {
            return self.values_of(columns);
        }
        let is_numbered = self.inference.numbers_rows;
        columns.extend(
            is_numbered.then(|| (0..values.rows.len() as i64).map(TypedExpr::literal).collect()),
        );
        let mut rows = self.values_of(columns)?;
        let keys = rows
            .columns
            .pop_if(|_| is_numbered)
            .map(|number| number.value().expr.sort(true, false))
            .into_iter()
            .collect();
        Ok(RowSet { order: RowOrder { keys, source: OrderSource::Function }, ..rows })
    }

    /// Binds the cells of VALUES, and returns them by column.
    pub fn cells(
        &mut self,
        values: &ast::Values,
        bind: &dyn Fn(&mut Self, usize, &ast::Expr) -> Result<TypedExpr>,
    ) -> Result<Vec<Vec<TypedExpr>>> {
        let ast::Values { explicit_row: _, value_keyword: _, rows } = values;
        let mut columns = vec![Vec::new(); rows.first().map_or(0, |row| row.len())];
        for row in rows {
            if row.len() != columns.len() {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "VALUES lists must all be the same length",
                ));
            }
            for (at, cell) in row.iter().enumerate() {
                columns[at].push(bind(self, at, cell).map_err(|e| self.locate(e, cell))?);
            }
        }
        Ok(columns)
    }
}

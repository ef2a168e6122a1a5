//! LIMIT, OFFSET and FETCH.

use super::scope::FromItem;
use super::{OrderSource, QueryBinder, RowSet, plans, refuse};
use crate::bind::expr::{TypedExpr, constant};
use crate::parse::token_rewrites;
use crate::unnest::last_rank;
use arrow::datatypes::DataType;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, lit};
use datafusion::scalar::ScalarValue;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::pg_types;
use eddyline_types::numeric::NumberType;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Fetch, LimitClause};
use std::sync::Arc;

impl QueryBinder<'_> {
    pub(super) fn limit(
        &mut self,
        mut rows: RowSet,
        has_order_by: bool,
        clause: Option<&LimitClause>,
        fetch: Option<&Fetch>,
    ) -> Result<RowSet> {
        let (limit, offset) = match clause {
            None => (None, None),
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) => {
                refuse(&[(!limit_by.is_empty(), "LIMIT BY")])?;
                (limit.as_ref(), offset.as_ref().map(|offset| &offset.value))
            }
            Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(limit), Some(offset)),
        };
        let skip = self.row_count(offset, "OFFSET")?.filter(|skip| *skip != lit(0i64));
        let (count, with_ties) = match fetch {
            None => (self.row_count(limit, "LIMIT")?, false),
            Some(Fetch { with_ties, quantity: Some(ast::Expr::Value(mark)), percent: _ }) if matches!(&mark.value, ast::Value::SingleQuotedString(text) if text == token_rewrites::AS_LIMIT) => {
                (self.row_count(limit, "LIMIT")?, *with_ties)
            }
            Some(_) if limit.is_some() => {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "multiple LIMIT clauses not allowed",
                ));
            }
            Some(Fetch { with_ties, percent, quantity }) => {
                refuse(&[(*percent, "FETCH FIRST ... PERCENT")])?;
                (
                    if quantity.is_some() {
                        self.row_count(quantity.as_ref(), "LIMIT")?
                    } else {
                        Some(lit(1i64))
                    },
                    *with_ties,
                )
            }
        };
        if with_ties && !has_order_by && rows.order.source != OrderSource::Clause {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                "WITH TIES cannot be specified without ORDER BY clause",
            ));
        }
        if with_ties
            || skip
                .iter()
                .chain(&count)
                .any(|n| plans::has_subquery(n) || n.contains_outer() || n.is_volatile())
        {
            return self.limit_by_rank(
                rows,
                skip,
                count,
                if with_ties { "rank" } else { "row_number" },
            );
        }
        if skip.is_some() || count.is_some() {
            // A query reads a function's rows in order, and may stop early.
            let streams = rows.order.source == OrderSource::Function
                && !self.binder.for_view
                && !self.inference.correlated;
            // Sorting again would undo the sort that side effects follow.
            let is_sorted = matches!(&rows.plan, LogicalPlan::Projection(list) if matches!(*list.input, LogicalPlan::Sort(_)));
            let keys = if streams || (is_sorted && rows.order.source == OrderSource::Sorted) {
                Vec::new()
            } else {
                self.rely_on(&rows.order)
            };
            if !keys.is_empty() {
                rows.order.source = OrderSource::Sorted;
            }
            let input = Arc::new(plans::sort(rows.plan, keys));
            rows.plan = LogicalPlan::Limit(Limit {
                skip: skip.map(Box::new),
                fetch: count.map(Box::new),
                input,
            });
        }
        Ok(rows)
    }

    fn row_count(
        &mut self,
        written: Option<&ast::Expr>,
        clause: &'static str,
    ) -> Result<Option<Expr>> {
        let Some(written) = written else { return Ok(None) };
        self.enter(&FromItem::one_row(), clause);
        let value = self.expr(written)?;
        self.leave();
        if !value.is_untyped() && !value.ty.is_number() {
            let message = format!(
                "argument of {clause} must be type bigint, not type {}",
                pg_types::name(&value.ty)
            );
            return Err(self.locate(Error::user(SqlState::DATATYPE_MISMATCH, message), written));
        }
        let count = self.convert(value, &DataType::Int64)?.expr;
        match constant(&count)? {
            Some(ScalarValue::Int64(Some(..0))) => Err(Error::user(
                SqlState(if clause == "LIMIT" { "2201W" } else { "2201X" }),
                format!("{clause} must not be negative"),
            )),
            Some(value) => Ok((!value.is_null()).then(|| lit(value))),
            None => Ok(Some(count)),
        }
    }

    fn limit_by_rank(
        &mut self,
        mut rows: RowSet,
        skip: Option<Expr>,
        count: Option<Expr>,
        function: &str,
    ) -> Result<RowSet> {
        let (kept, keys) = (plans::columns(&rows.plan), self.rely_on(&rows.order));
        let skip = skip
            .map(|skip| {
                self.call(
                    "coalesce",
                    vec![TypedExpr::new(skip, DataType::Int64), TypedExpr::literal(0i64)],
                )
            })
            .transpose()?;
        let last = count.map(|count| {
            last_rank(skip.as_ref().map_or(lit(0i64), |skip| skip.expr.clone()), count)
        });
        let last = last.transpose().map_err(from_datafusion)?;
        let (mut conditions, mut ranked) = (Vec::new(), None);
        for (function, bound, is_upper) in
            [("row_number", skip.map(|skip| skip.expr), false), (function, last, true)]
        {
            let Some(bound) = bound else { continue };
            let column = match ranked.take().filter(|_| function == "row_number") {
                Some(numbered) => numbered,
                None => {
                    let column = self.fresh(function);
                    rows.plan =
                        plans::ranked(rows.plan, function, Vec::new(), keys.clone(), &column)?;
                    column
                }
            };
            ranked = Some(column.clone());
            let rank = self
                .convert(TypedExpr::new(Expr::Column(column), DataType::UInt64), &DataType::Int64)?
                .expr;
            conditions.push(match constant(&bound)? {
                _ if !is_upper => rank.gt(bound),
                Some(last) => rank.lt_eq(lit(last)),
                None => rank.lt_eq(bound).is_not_false(),
            });
        }
        rows.plan = plans::project(plans::filter(rows.plan, conjunction(conditions))?, kept)?;
        rows.order.source = OrderSource::Inherited;
        Ok(rows)
    }
}

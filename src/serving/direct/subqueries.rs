//! Evaluates expressions, and runs the subplans in them.

use super::{DirectAbort, DirectResult, DirectRows, DirectRun, MAX_BYTES, ONE_ROW, STEP_ROWS, concatenated, require};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, new_empty_array, new_null_array};
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr_common::datum::apply_cmp;
use datafusion::scalar::ScalarValue;
use eddyline_expr::direct::{DirectExpr, DirectSubplan, DirectSubquery, SubqueryTest};
use eddyline_expr::memory;
use futures::future::BoxFuture;
use std::sync::Arc;

/// So many comparisons count as one row.
const COMPARISONS_PER_ROW: usize = 128;

/// `value op ANY (list)`, which is NULL if no comparison is true and one is unknown.
fn compares_with_any(value: ScalarValue, op: Operator, list: &ArrayRef) -> DirectResult<Option<bool>> {
    let results = apply_cmp(op, &ColumnarValue::Scalar(value), &ColumnarValue::Array(list.clone()))?.into_array(list.len())?;
    Ok(Some(results.as_boolean().true_count() > 0).filter(|is_found| *is_found || results.null_count() == 0))
}

impl DirectRun<'_> {
    /// An expression's value for each row. Large ones are left to the engine, which streams them.
    pub(super) async fn column(&mut self, expr: &DirectExpr, rows: &DirectRows) -> DirectResult<ArrayRef> {
        if rows.count == 0 {
            return Ok(new_empty_array(expr.data_type()));
        }
        let mut subqueries = Vec::with_capacity(expr.subqueries.len());
        for subquery in &expr.subqueries {
            subqueries.push(self.subquery(subquery, rows).await?);
        }
        Ok(memory::within(MAX_BYTES, || expr.evaluate(&rows.columns, rows.count, &self.parameters, &subqueries))?)
    }

    pub(super) async fn columns(&mut self, exprs: &[DirectExpr], rows: &DirectRows) -> DirectResult<Vec<ArrayRef>> {
        let (mut columns, mut bytes) = (Vec::with_capacity(exprs.len()), 0);
        for expr in exprs {
            let column = self.column(expr, rows).await?;
            bytes += memory::value_bytes(&column, 0..rows.count);
            require(bytes <= MAX_BYTES)?;
            columns.push(column);
        }
        Ok(columns)
    }

    /// The result of a subplan for each row, or one result if it is the same for all.
    pub(super) async fn subplan(&mut self, plan: &DirectSubplan, rows: &DirectRows) -> DirectResult<Vec<DirectRows>> {
        let rows = if plan.is_correlated() { rows } else { &ONE_ROW };
        self.spend(rows.count * STEP_ROWS, 0)?;
        let (arguments, outer) = (self.columns(&plan.arguments, rows).await?, self.parameters.len());
        let mut results = Vec::with_capacity(rows.count);
        for row in 0..rows.count {
            self.parameters.extend(arguments.iter().map(|values| values.slice(row, 1)));
            let result = self.node(&plan.node).await?;
            self.parameters.truncate(outer);
            self.spend(0, if rows.count > 1 { result.bytes() } else { 0 })?;
            results.push(result);
        }
        Ok(results)
    }

    fn subquery<'r>(&'r mut self, subquery: &'r DirectSubquery, rows: &'r DirectRows) -> BoxFuture<'r, DirectResult<ArrayRef>> {
        Box::pin(async move {
            let results = self.subplan(&subquery.plan, rows).await?;
            let of_row = |row: usize| results.get(row).unwrap_or(&results[0]);
            match &subquery.test {
                SubqueryTest::Exists => {
                    Ok(Arc::new(BooleanArray::from_iter((0..rows.count).map(|row| Some(of_row(row).count > 0)))) as ArrayRef)
                }
                SubqueryTest::Scalar => {
                    let value = |result: &DirectRows| match result.count {
                        0 => Ok(new_null_array(&subquery.data_type, 1)),
                        1 => Ok(result.columns[0].clone()),
                        _ => Err(DirectAbort::FallBack),
                    };
                    match results.iter().map(value).collect::<DirectResult<Vec<_>>>()? {
                        columns if columns.len() == 1 => {
                            Ok(DirectRows { columns, count: 1 }.repeated(&vec![0; rows.count])?.columns.remove(0))
                        }
                        values => concatenated(&values),
                    }
                }
                SubqueryTest::Any(value, op) => {
                    self.spend((0..rows.count).map(|row| 1 + of_row(row).count / COMPARISONS_PER_ROW).sum(), 0)?;
                    let values = self.column(value, rows).await?;
                    let test = |row| compares_with_any(ScalarValue::try_from_array(&values, row)?, *op, &of_row(row).columns[0]);
                    Ok(Arc::new((0..rows.count).map(test).collect::<DirectResult<BooleanArray>>()?) as ArrayRef)
                }
            }
        })
    }
}

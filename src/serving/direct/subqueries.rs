//! Evaluates expressions, and runs the subplans in them.

use super::{
    DirectAbort, DirectResult, DirectRows, DirectRun, MAX_BYTES, ONE_ROW, STEP_ROWS, concatenated,
    require,
};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, UInt32Array, new_empty_array, new_null_array,
};
use arrow::datatypes::UInt32Type;
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr_common::datum::apply_cmp;
use datafusion::scalar::ScalarValue;
use eddyline_expr::direct::{
    DirectExpr, DirectNode, DirectSelect, DirectSource, DirectSubplan, DirectSubquery,
    SubqueryTest, group_numbers,
};
use eddyline_expr::memory;
use futures::future::BoxFuture;
use std::sync::Arc;

/// So many comparisons count as one row.
const COMPARISONS_PER_ROW: usize = 128;
/// Fewer values are compared with each item of a list.
const MIN_HASHED_VALUES: usize = 24;

/// `value op ANY (list)`, which is NULL if no comparison is true and one is unknown.
fn compares_with_any(
    value: ScalarValue,
    op: Operator,
    list: &ArrayRef,
) -> DirectResult<Option<bool>> {
    let results =
        apply_cmp(op, &ColumnarValue::Scalar(value), &ColumnarValue::Array(list.clone()))?
            .into_array(list.len())?;
    Ok(Some(results.as_boolean().true_count() > 0)
        .filter(|is_found| *is_found || results.null_count() == 0))
}

/// `value = ANY (list)` for many values, by hashing.
fn are_members(values: &ArrayRef, list: &ArrayRef) -> DirectResult<ArrayRef> {
    let (groups, firsts) = group_numbers(&[concatenated(&[list.clone(), values.clone()])?])?;
    let test = |(row, group): (usize, &usize)| {
        Some((firsts[*group] as usize) < list.len())
            .filter(|is_found| values.is_valid(row) && (*is_found || list.null_count() == 0))
    };
    Ok(Arc::new(groups[list.len()..].iter().enumerate().map(test).collect::<BooleanArray>()))
}

/// The block that reads first in a subplan, if it has the subplan's own parameters.
fn leading_block(node: &DirectNode) -> Option<&DirectSelect> {
    match node {
        DirectNode::Aggregate { input, .. } | DirectNode::Window { input, .. } => {
            leading_block(input)
        }
        DirectNode::Select(select) => {
            match &select
                .joins
                .first()
                .filter(|first| first.outer.is_none() && select.filters.is_empty())?
                .source
            {
                DirectSource::Subplan(plan) if plan.arguments.is_empty() => {
                    leading_block(&plan.node)
                }
                _ => Some(select),
            }
        }
        _ => None,
    }
}

impl DirectRun<'_> {
    /// An expression's value for each row. Large ones are left to the engine, which streams them.
    pub(super) async fn column(
        &mut self,
        expr: &DirectExpr,
        rows: &DirectRows,
    ) -> DirectResult<ArrayRef> {
        if rows.count == 0 {
            return Ok(new_empty_array(expr.data_type()));
        }
        let mut subqueries = Vec::with_capacity(expr.subqueries.len());
        for subquery in &expr.subqueries {
            subqueries.push(
                if subquery.guards.is_empty() {
                    self.subquery(subquery, rows)
                } else {
                    self.guarded(subquery, rows)
                }
                .await?,
            );
        }
        Ok(memory::within(MAX_BYTES, || {
            expr.evaluate(&rows.columns, rows.count, &self.parameters, &subqueries)
        })?)
    }

    pub(super) async fn columns(
        &mut self,
        exprs: &[DirectExpr],
        rows: &DirectRows,
    ) -> DirectResult<Vec<ArrayRef>> {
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
    pub(super) async fn subplan(
        &mut self,
        plan: &DirectSubplan,
        rows: &DirectRows,
    ) -> DirectResult<Vec<DirectRows>> {
        let is_constant = self.depth == 0 && self.work_tables.is_empty() && !plan.is_correlated();
        if let Some((_, known)) =
            self.constants.iter().find(|(node, _)| is_constant && Arc::ptr_eq(node, &plan.node))
        {
            return Ok(vec![known.clone()]);
        }
        let rows = if plan.is_correlated() { rows } else { &ONE_ROW };
        self.spend(rows.count * STEP_ROWS, 0)?;
        let (arguments, outer) =
            (self.columns(&plan.arguments, rows).await?, self.parameters.len());
        let mut results = Vec::with_capacity(rows.count);
        let mut prefetched = None;
        if let Some(block) = leading_block(&plan.node).filter(|_| rows.count > 1) {
            self.parameters.extend_from_slice(&arguments);
            prefetched =
                Box::pin(self.prefetch(block, rows.count)).await?.map(|found| (block, found));
            self.parameters.truncate(outer);
        }
        let without_match = match (plan.node.as_ref(), &prefetched) {
            (DirectNode::Select(own), Some((block, _))) if std::ptr::eq(own.as_ref(), *block) => {
                Some(DirectRows::empty(own.output.iter().map(DirectExpr::data_type)))
            }
            _ => None,
        };
        self.depth += 1;
        for row in 0..rows.count {
            if let Some((block, (owners, found))) = &prefetched {
                let [start, end] = [row, row + 1]
                    .map(|row| owners.partition_point(|owner| (*owner as usize) < row));
                if let Some(empty) = without_match.as_ref().filter(|_| start == end) {
                    results.push(empty.clone());
                    continue;
                }
                self.prefetched =
                    Some((std::ptr::from_ref(*block).addr(), found.slice(start, end - start)));
            }
            self.parameters.extend(arguments.iter().map(|values| values.slice(row, 1)));
            let result = self.node(&plan.node).await?;
            self.parameters.truncate(outer);
            self.spend(0, if rows.count > 1 { result.bytes() } else { 0 })?;
            results.push(result);
        }
        self.depth -= 1;
        self.prefetched = None;
        self.constants.extend(is_constant.then(|| (plan.node.clone(), results[0].clone())));
        Ok(results)
    }

    /// See [`DirectSubquery::guards`].
    fn guarded<'r>(
        &'r mut self,
        subquery: &'r DirectSubquery,
        rows: &'r DirectRows,
    ) -> BoxFuture<'r, DirectResult<ArrayRef>> {
        Box::pin(async move {
            let mut numbered = rows.clone();
            numbered.columns.push(Arc::new(UInt32Array::from_iter_values(0..rows.count as u32)));
            let mut kept = self.filtered(numbered, &subquery.guards).await?;
            let Some(numbers) = kept.columns.pop().filter(|_| kept.count > 0) else {
                return Ok(new_null_array(&subquery.data_type, rows.count));
            };
            let mut places = vec![None; rows.count];
            numbers
                .as_primitive::<UInt32Type>()
                .values()
                .iter()
                .zip(0u32..)
                .for_each(|(row, at)| places[*row as usize] = Some(at));
            Ok(arrow::compute::take(
                &self.subquery(subquery, &kept).await?,
                &UInt32Array::from(places),
                None,
            )?)
        })
    }

    fn subquery<'r>(
        &'r mut self,
        subquery: &'r DirectSubquery,
        rows: &'r DirectRows,
    ) -> BoxFuture<'r, DirectResult<ArrayRef>> {
        Box::pin(async move {
            let results = self.subplan(&subquery.plan, rows).await?;
            let of_row = |row: usize| results.get(row).unwrap_or(&results[0]);
            match &subquery.test {
                SubqueryTest::Exists => Ok(Arc::new(BooleanArray::from_iter(
                    (0..rows.count).map(|row| Some(of_row(row).count > 0)),
                )) as ArrayRef),
                SubqueryTest::Scalar => {
                    let value = |result: &DirectRows| match result.count {
                        0 => Ok(new_null_array(&subquery.data_type, 1)),
                        1 => Ok(result.columns[0].clone()),
                        _ => Err(DirectAbort::FallBack),
                    };
                    match results.iter().map(value).collect::<DirectResult<Vec<_>>>()? {
                        columns if columns.len() == 1 => Ok(DirectRows { columns, count: 1 }
                            .repeated(&vec![0; rows.count])?
                            .columns
                            .remove(0)),
                        values => concatenated(&values),
                    }
                }
                SubqueryTest::Any(value, op) => {
                    let values = self.column(value, rows).await?;
                    let of = values.data_type();
                    if let ([list], Operator::Eq, MIN_HASHED_VALUES..) =
                        (&results[..], op, rows.count)
                        && list.count > 0
                        && of == list.columns[0].data_type()
                        && !(of.is_floating() || of.is_nested() || of.is_null())
                    {
                        return are_members(&values, &list.columns[0]);
                    }
                    self.spend(
                        (0..rows.count)
                            .map(|row| 1 + of_row(row).count / COMPARISONS_PER_ROW)
                            .sum(),
                        0,
                    )?;
                    let test = |row| {
                        compares_with_any(
                            ScalarValue::try_from_array(&values, row)?,
                            *op,
                            &of_row(row).columns[0],
                        )
                    };
                    Ok(Arc::new((0..rows.count).map(test).collect::<DirectResult<BooleanArray>>()?)
                        as ArrayRef)
                }
            }
        })
    }
}

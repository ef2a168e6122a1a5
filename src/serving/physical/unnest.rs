//! Set-returning functions that stream: arrays are computed for a few rows at a time, and their
//! elements leave in batches of bounded size.
//!
//! A `generate_series` that runs by itself is never an array, so it may have any length.

use super::Plan;
use super::adapter::{AdapterExec, FlatMap, OutputBatches};
use super::projection::{SplittingEvaluator, batch_of};
use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::unnest::UnnestExec;
use eddyline_expr::compiled::into_column;
use eddyline_expr::functions::{SERIES, SeriesRows};
use eddyline_expr::memory::{batch_bytes, value_bytes};
use eddyline_expr::unnest::UnnestCursor;
use eddyline_expr::walk::WalkTree;
use eddyline_types::Result;
use std::sync::Arc;

/// Rows of an output batch, at most.
const BATCH_ROWS: usize = 8192;

/// Which output columns have several values for one input row.
enum UnnestExpansion {
    Lists(Vec<usize>),
    /// The series' arguments are evaluated after the other columns.
    Series(usize),
}

/// What all partitions of the operator share.
struct SetFunctions {
    exprs: Arc<[Arc<dyn PhysicalExpr>]>,
    expansion: UnnestExpansion,
    schema: SchemaRef,
}

impl SetFunctions {
    /// The operator, and its input: that of the projection that computes its arrays, if there is
    /// one.
    fn of(unnest: &UnnestExec, schema: SchemaRef) -> Option<(Self, Plan)> {
        let before = unnest.input().schema();
        let lists: Vec<usize> =
            unnest.list_column_indices().iter().map(|list| list.index_in_input_schema).collect();
        let is_plain = unnest.struct_column_indices().is_empty()
            && unnest.list_column_indices().iter().all(|list| list.depth == 1)
            && lists.iter().all(|at| matches!(before.field(*at).data_type(), DataType::List(_)));
        if !is_plain {
            return None;
        }
        let (mut exprs, input): (Vec<Arc<dyn PhysicalExpr>>, _) =
            match unnest.input().downcast_ref::<ProjectionExec>() {
                Some(projection) => (
                    projection.expr().iter().map(|output| output.expr.clone()).collect(),
                    projection.input(),
                ),
                None => (
                    before
                        .fields()
                        .iter()
                        .enumerate()
                        .map(|(at, field)| Arc::new(Column::new(field.name(), at)) as _)
                        .collect(),
                    unnest.input(),
                ),
            };
        let series = |at: usize| {
            exprs[at]
                .downcast_ref::<ScalarFunctionExpr>()
                .filter(|call| call.name() == SERIES)
                .map(|call| call.args().to_vec())
        };
        let expansion = match lists[..] {
            [only] => series(only).map(|arguments| (only, arguments)),
            _ => None,
        };
        let expansion = expansion.map_or(UnnestExpansion::Lists(lists), |(at, arguments)| {
            exprs.remove(at);
            exprs.extend(arguments);
            UnnestExpansion::Series(at)
        });
        Some((SetFunctions { exprs: exprs.into(), expansion, schema }, input.clone()))
    }

    /// How many of the expressions give a column.
    fn columns(&self) -> usize {
        self.schema.fields().len()
            - usize::from(matches!(self.expansion, UnnestExpansion::Series(_)))
    }

    /// The output for some evaluated input rows.
    fn expanded(&self, rows: usize, mut values: Vec<ColumnarValue>) -> Result<OutputBatches> {
        let arguments = values.split_off(self.columns());
        let columns =
            values.into_iter().map(|value| into_column(value, rows)).collect::<Result<Vec<_>>>()?;
        let schema = self.schema.clone();
        match self.expansion {
            UnnestExpansion::Lists(ref lists) => {
                let columns = columns
                    .into_iter()
                    .enumerate()
                    .map(|(at, column)| (column, lists.contains(&at)))
                    .collect();
                let mut unnesting = UnnestCursor::new(columns, rows)?;
                Ok(Box::new(move || {
                    unnesting
                        .next_part(BATCH_ROWS)?
                        .map(|part| batch_of(&schema, part.columns, part.rows.len()))
                        .transpose()
                }))
            }
            UnnestExpansion::Series(at) => {
                let mut series = <dyn SeriesRows>::of(&arguments, rows)?;
                let most = (batch_bytes() / widest_row(&columns, rows).max(1)).clamp(1, BATCH_ROWS);
                Ok(Box::new(move || {
                    let (owners, values) = series.next_part(most)?;
                    let rows = values.len();
                    let mut columns = take_arrays(&columns, &UInt32Array::from(owners), None)?;
                    columns.insert(at, values);
                    (rows > 0).then(|| batch_of(&schema, columns, rows)).transpose()
                }))
            }
        }
    }

    fn parts(
        self: Arc<Self>,
        evaluator: SplittingEvaluator,
        mut batch: RecordBatch,
    ) -> OutputBatches {
        let mut current: OutputBatches = Box::new(|| Ok(None));
        Box::new(move || {
            loop {
                if let Some(part) = current()? {
                    return Ok(Some(part));
                }
                // Free the old arrays before computing the next ones.
                current = Box::new(|| Ok(None));
                let Some((rows, values)) = evaluator.next_part(&mut batch)? else {
                    return Ok(None);
                };
                current = self.expanded(rows, values)?;
            }
        })
    }
}

fn widest_row(columns: &[ArrayRef], rows: usize) -> usize {
    (0..rows)
        .map(|row| columns.iter().map(|column| value_bytes(column, row..row + 1)).sum())
        .max()
        .unwrap_or(0)
}

/// Replaces DataFusion's operator, which builds all elements of a row at once.
pub(super) fn stream_all(plan: Plan) -> datafusion::common::Result<Plan> {
    let replaced = plan.map_up(|node| {
        let found = node
            .downcast_ref::<UnnestExec>()
            .and_then(|unnest| SetFunctions::of(unnest, node.schema()));
        let Some((functions, input)) = found else { return Ok(Transformed::no(node)) };
        let functions = Arc::new(functions);
        let flat_map: FlatMap = Arc::new(move || {
            let evaluator = SplittingEvaluator::new(functions.exprs.clone(), functions.columns());
            let functions = functions.clone();
            Box::new(move |batch| functions.clone().parts(evaluator.clone(), batch))
        });
        Ok(Transformed::yes(AdapterExec::replacing(node, input, flat_map)))
    });
    Ok(replaced?.data)
}

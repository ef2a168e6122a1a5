//! Window functions over one partition at a time.

use crate::encode::{column_name, decode, positional_schema};
use crate::errors::from_datafusion;
use crate::range_frames::RangeFrame;
use crate::range_keys::PartitionCall;
use crate::running::{CumulativeWindow, running};
use crate::walk::WalkTree;
use arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, new_empty_array};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::Column;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::{Expr, WindowFrameBound, WindowFrameUnits};
use eddyline_types::{Error, Result};

/// A call of a window function, ready to run.
#[derive(Clone, Debug)]
pub struct CompiledWindow {
    expr: PartitionCall,
    data_type: DataType,
    columns: Vec<usize>,
    schema: SchemaRef,
    reach: Option<(usize, usize)>,
    range: Option<RangeFrame>,
    running: Option<CumulativeWindow>,
    session: Option<(usize, i64)>,
}

/// How many preceding and following rows a call reads; `None` if unbounded or unknown.
pub fn reach(expr: &Expr) -> Option<(usize, usize)> {
    let Expr::WindowFunction(function) = expr else { return None };
    let params = &function.params;
    let count = |value: &ScalarValue| match value.cast_to(&DataType::Int64) {
        Ok(ScalarValue::Int64(Some(n))) => usize::try_from(n).ok(),
        _ => None,
    };
    match function.fun.name() {
        name @ ("lag" | "lead") => {
            let offset = match params.args.get(1) {
                None => 1,
                Some(Expr::Literal(value, _)) => count(value)?,
                Some(_) => return None,
            };
            // With IGNORE NULLS, the offset does not count every row.
            let all_count = params.null_treatment != Some(NullTreatment::IgnoreNulls);
            all_count.then_some(if name == "lag" { (offset, 0) } else { (0, offset) })
        }
        "row_number" | "rank" | "dense_rank" | "percent_rank" | "cume_dist" | "ntile" => None,
        _ if params.window_frame.units != WindowFrameUnits::Rows => None,
        _ => {
            let before = match &params.window_frame.start_bound {
                WindowFrameBound::Preceding(n) => count(n)?,
                WindowFrameBound::CurrentRow | WindowFrameBound::Following(_) => 0,
            };
            let after = match &params.window_frame.end_bound {
                WindowFrameBound::Following(n) => count(n)?,
                WindowFrameBound::CurrentRow | WindowFrameBound::Preceding(_) => 0,
            };
            Some((before, after))
        }
    }
}

impl CompiledWindow {
    /// Compiles an encoded call over input columns `input`.
    pub fn compile(bytes: &[u8], input: &Schema) -> Result<Self> {
        let (expr, columns) = narrowed(decode(bytes)?, input)?;
        let reach = reach(&expr);
        let schema = positional_schema(&input.project(&columns)?)?;
        let mut logical = expr;
        if let Expr::WindowFunction(call) = &mut logical {
            crate::window_limit::limit_results(&mut call.fun);
        }
        let expr = PartitionCall::new(&logical, &schema).map_err(from_datafusion)?;
        let data_type = expr.written.field().map_err(from_datafusion)?.data_type().clone();
        let running = running(&logical, schema.as_arrow(), &data_type);
        let session = crate::time_frames::session_of(&logical).and_then(|(time, gap)| {
            let narrow = schema.index_of_column(time.try_as_col()?).ok()?;
            Some((columns[narrow], gap))
        });
        let range = RangeFrame::of(&logical, expr.written.as_ref());
        Ok(CompiledWindow {
            expr,
            data_type,
            columns,
            schema: schema.inner().clone(),
            reach,
            range,
            running,
            session,
        })
    }

    /// The input columns that it reads, in the order that `evaluate` expects.
    pub fn columns(&self) -> &[usize] {
        &self.columns
    }

    /// The call as a cumulative window function, if it is one.
    pub fn running(&self) -> Option<CumulativeWindow> {
        self.running
    }

    /// The time column and the gap, if the call finds sessions.
    pub fn session(&self) -> Option<(usize, i64)> {
        self.session
    }

    /// Type of the values.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// How many preceding and following rows a value depends on; `None` if unbounded.
    pub fn reach(&self) -> Option<(usize, usize)> {
        self.reach
    }

    /// Whether its frame is a RANGE with two bounds.
    pub fn has_range(&self) -> bool {
        self.range.is_some()
    }

    fn batch(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
        Ok(RecordBatch::try_new_with_options(
            self.schema.clone(),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )?)
    }

    /// For a bounded RANGE frame, the key range of all frames that contain any of these rows;
    /// `None` if unknown.
    pub fn keys_around(
        &self,
        columns: Vec<ArrayRef>,
        rows: usize,
    ) -> Option<std::ops::RangeInclusive<f64>> {
        self.range.as_ref()?.around(&self.batch(columns, rows).ok()?).ok()?
    }

    /// The key of one row, in the terms of [`CompiledWindow::keys_around`].
    pub fn key_of(&self, columns: Vec<ArrayRef>) -> Option<f64> {
        self.range.as_ref()?.keys(&self.batch(columns, 1).ok()?).ok()??.iter().next()?
    }

    /// One value for each row of a partition, whose rows are in the order of the call.
    pub fn evaluate(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<ArrayRef> {
        if rows == 0 {
            return Ok(new_empty_array(&self.data_type));
        }
        let values = self.expr.evaluate(&self.batch(columns, rows)?).map_err(from_datafusion)?;
        if values.len() != rows {
            return Err(Error::internal(format!(
                "a window function gave {} values for {rows} rows",
                values.len()
            )));
        }
        Ok(if values.data_type() == &self.data_type {
            values
        } else {
            arrow::compute::cast(&values, &self.data_type)?
        })
    }
}

/// Rewrites an expression over only the columns that it reads, and returns their positions.
pub(crate) fn narrowed(expr: Expr, input: &Schema) -> Result<(Expr, Vec<usize>)> {
    let used = expr.column_refs();
    let positions: Vec<usize> = (0..input.fields().len())
        .filter(|i| used.iter().any(|c| c.name == column_name(*i)))
        .collect();
    let renamed = expr.clone().map_up(|e| match e {
        Expr::Column(c) => {
            let to =
                positions.iter().position(|i| c.name == column_name(*i)).unwrap_or(positions.len());
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(column_name(to)))))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok((renamed.map_err(from_datafusion)?.data, positions))
}

//! Operators that act on time.
//!
//! A watermark starts in [`splits`], is settled across shards in [`late`], and is carried to other
//! columns by [`mod@derive`]. It releases closed windows in [`filter`], whose state is [`ranges`],
//! and cleans state in [`expiry`]. [`temporal`] joins by processing time.
//! `sinks` tracks the sinks into a table, `idle` lets idle inputs follow others, and `unit_check`
//! checks watermarks that older releases saved.

pub mod derive;
pub mod expiry;
pub mod filter;
mod idle;
pub mod late;
pub mod ranges;
mod sinks;
pub mod splits;
pub mod temporal;
mod unit_check;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_expr::{CompiledExpr, RowError};
use eddyline_protocol::{Barrier, Expr};
use eddyline_types::Result;
use std::sync::Arc;

/// Rows of an output chunk.
const OUTPUT_ROWS: usize = 4096;

/// `now()` in a view, in microseconds since 1970. Epochs never go back, whatever the wall clock
/// does.
fn barrier_micros(barrier: &Barrier) -> u64 {
    barrier.epoch.millis().saturating_mul(1000)
}

/// An expression over a single column.
struct UnaryExpr {
    expr: CompiledExpr,
    schema: Arc<Schema>,
}

impl UnaryExpr {
    fn new(expr: &Expr, input: &DataType) -> Result<Self> {
        let schema = Arc::new(Schema::new(vec![Field::new("time", input.clone(), true)]));
        Ok(UnaryExpr { expr: CompiledExpr::compile(&expr.bytes, &schema)?, schema })
    }

    fn input(&self) -> &DataType {
        self.schema.field(0).data_type()
    }

    /// NULL where it fails.
    fn evaluate(&self, input: ArrayRef) -> Result<ArrayRef> {
        self.evaluate_with_errors(input, &mut Vec::new())
    }

    fn evaluate_with_errors(
        &self,
        input: ArrayRef,
        errors: &mut Vec<RowError>,
    ) -> Result<ArrayRef> {
        self.expr.evaluate(&RecordBatch::try_new(self.schema.clone(), vec![input])?, errors)
    }
}

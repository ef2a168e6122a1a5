//! Which calls may run long without reaching a [safepoint](eddyline_env::watchdog::safepoint).

use crate::memory::value_bytes;
use arrow::array::{ArrayRef, RecordBatch};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::LikeExpr;
use eddyline_types::vector::is_vector;

/// Up to this size, a function that takes linear time stays well below the heartbeat timeout.
const LARGE_INPUT_BYTES: usize = 1 << 20;
/// The length of a text times that of a regular expression, for one search.
pub(crate) const SLOW_REGEX_STEPS: usize = 1 << 20;
/// The product of two arguments' sizes. Many functions, such as `translate` and `@>`, compare all
/// pairs of their elements.
const SLOW_PAIRWISE_STEPS: usize = 1 << 26;

fn total_bytes(columns: &[ArrayRef]) -> usize {
    columns.iter().map(|column| value_bytes(column, 0..column.len())).sum()
}

fn longest_value_bytes(column: &ArrayRef) -> usize {
    (0..column.len()).map(|row| value_bytes(column, row..row + 1)).max().unwrap_or(0)
}

/// Whether a function may take long on these arguments. A constant has one row.
pub(crate) fn is_costly_call(args: &[ArrayRef], rows: usize) -> bool {
    match total_bytes(args) {
        total if total > LARGE_INPUT_BYTES => true,
        total if total * total <= SLOW_PAIRWISE_STEPS || args.len() < 2 => false,
        _ => {
            // Functions of vectors take linear time.
            let mut sizes = Vec::from_iter(
                args.iter().filter(|arg| !is_vector(arg.data_type())).map(longest_value_bytes),
            );
            sizes.sort_unstable();
            matches!(sizes[..], [.., second, first] if (first * second).saturating_mul(rows) > SLOW_PAIRWISE_STEPS)
        }
    }
}

/// Arrow matches a whole batch in one call.
pub(crate) fn has_like(expr: &dyn PhysicalExpr) -> bool {
    let mut pending = vec![expr];
    while let Some(part) = pending.pop() {
        if part.is::<LikeExpr>() {
            return true;
        }
        pending.extend(part.children().into_iter().map(|child| child.as_ref()));
    }
    false
}

pub(crate) fn is_large_batch(batch: &RecordBatch) -> bool {
    total_bytes(batch.columns()) > LARGE_INPUT_BYTES
}

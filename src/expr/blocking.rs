//! Which calls may run long without reaching a [safepoint](eddyline_env::watchdog::safepoint).

use crate::functions::sql_name;
use crate::memory::value_bytes;
use arrow::array::{ArrayRef, RecordBatch};
use datafusion::physical_expr::expressions::{Column, LikeExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use eddyline_types::vector::is_vector;
use std::sync::Arc;

/// Up to this size, a function that takes linear time stays well below the heartbeat timeout.
const LARGE_INPUT_BYTES: usize = 1 << 20;
/// Matching can take the length of the text times that of the pattern.
const LONG_PATTERN_BYTES: usize = 128;
/// The same product for one search of a regular expression.
pub(crate) const SLOW_REGEX_STEPS: usize = 1 << 20;
/// The product of two arguments' sizes. Many functions, such as `translate` and `@>`, compare all
/// pairs of their elements.
const SLOW_PAIRWISE_STEPS: usize = 1 << 26;
/// Functions that commonly build a pattern, and whose result is about as long as their arguments.
const PATTERN_BUILDERS: [&str; 7] =
    ["||", "concat", "lower", "upper", "btrim", "like_escape", "eddy_cast"];
/// Each row's pattern may have to be compiled.
const MANY_PATTERNS: usize = 1024;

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

/// The pattern operands of LIKE in an expression. Arrow matches a whole batch in one call.
#[derive(Clone, Debug)]
pub(crate) struct LikePatterns(Vec<Arc<dyn PhysicalExpr>>);

impl LikePatterns {
    pub fn of(expr: &dyn PhysicalExpr) -> Self {
        let (mut patterns, mut pending) = (Vec::new(), vec![expr]);
        while let Some(part) = pending.pop() {
            patterns.extend(part.downcast_ref::<LikeExpr>().map(|like| like.pattern().clone()));
            pending.extend(part.children().into_iter().map(|child| child.as_ref()));
        }
        LikePatterns(patterns)
    }

    pub fn may_be_slow(&self, batch: &RecordBatch) -> bool {
        !self.0.is_empty()
            && (total_bytes(batch.columns()) > LARGE_INPUT_BYTES
                || self.0.iter().any(|pattern| may_be_costly(pattern.as_ref(), batch)))
    }
}

fn may_be_costly(pattern: &dyn PhysicalExpr, batch: &RecordBatch) -> bool {
    if let Some(literal) = pattern.downcast_ref::<Literal>() {
        return literal
            .value()
            .try_as_str()
            .flatten()
            .is_some_and(|text| text.len() > LONG_PATTERN_BYTES);
    }
    let Some(texts) =
        pattern.downcast_ref::<Column>().and_then(|column| batch.columns().get(column.index()))
    else {
        let may_grow = pattern
            .downcast_ref::<ScalarFunctionExpr>()
            .is_some_and(|call| !PATTERN_BUILDERS.contains(&sql_name(call.fun())));
        return may_grow
            || pattern.children().into_iter().any(|part| may_be_costly(part.as_ref(), batch));
    };
    texts.len() > MANY_PATTERNS || longest_value_bytes(texts) > LONG_PATTERN_BYTES
}

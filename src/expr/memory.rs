//! Bounds on the memory that evaluating expressions over one batch allocates.
//!
//! An evaluation runs [`within`] an allowance. Functions call [`reserve`] as their result grows,
//! and fail with 53200 when the thread has allocated more. A [`BatchSplitter`] then retries with
//! fewer rows, so only a single row that is too large fails its statement or job.
//! The allocator's own per-thread counter is the measure, so intermediate values count too. Without
//! [`install_meter`] only announced sizes do.

use arrow::array::{Array, ArrayRef, AsArray, OffsetSizeTrait, RecordBatch};
use arrow::datatypes::DataType;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, expressions::Literal};
use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result, SqlState};
use std::cell::Cell;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

static METER: OnceLock<fn() -> i64> = OnceLock::new();
static PROCESS_LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

thread_local! {
    /// The meter value that the current evaluation must not exceed.
    static CEILING: Cell<Option<i64>> = const { Cell::new(None) };
}

const EXCEEDED: &str = "out of memory: the values of an expression are too large";

/// Sets the function that tells how many bytes the calling thread has allocated and not freed.
pub fn install_meter(meter: fn() -> i64) {
    let _ = METER.set(meter);
}

/// Bytes that the calling thread has allocated and not freed. Only differences have a meaning.
pub fn allocated() -> i64 {
    METER.get().map_or(0, |meter| meter())
}

/// Sets the memory limit of the process, from which all allowances follow.
pub fn set_limit(bytes: usize) {
    PROCESS_LIMIT.store(bytes, Ordering::Relaxed);
}

/// The memory limit of the process.
pub fn limit() -> usize {
    PROCESS_LIMIT.load(Ordering::Relaxed)
}

/// The size at which a batch is split, where it can be.
pub fn batch_bytes() -> usize {
    (limit() / 64).min(16 << 20)
}

/// The allowance for one row.
pub fn row_allowance() -> usize {
    (limit() / 4).max(64 << 20)
}

/// The allowance for rows that cannot be split.
pub fn allowance(rows: usize) -> usize {
    if rows > 1 { row_allowance() / 4 } else { row_allowance() }
}

/// Runs `work` with an allowance of `bytes`. Inside another allowance, that one applies instead.
pub fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            CEILING.set(None);
        }
    }
    if has_allowance() {
        return work();
    }
    CEILING.set(Some(allocated().saturating_add_unsigned(bytes as u64)));
    let _reset = Reset;
    work()
}

/// Whether the caller runs [`within`] an allowance.
pub fn has_allowance() -> bool {
    CEILING.get().is_some()
}

/// Fails with 53200 unless `bytes` more fit into the current allowance. It also checks for an
/// [interrupt](crate::interrupt).
pub fn reserve(bytes: usize) -> Result<()> {
    crate::interrupt::check()?;
    match CEILING.get() {
        Some(ceiling) if allocated().saturating_add_unsigned(bytes as u64) > ceiling => {
            Err(exceeded())
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails with 53200 if the current allowance is used up.
pub fn check() -> Result<()> {
    reserve(0)
}

/// The error of [`reserve`].
#[cold]
pub fn exceeded() -> Error {
    Error::user(SqlState::OUT_OF_MEMORY, EXCEEDED)
        .with_hint("Compute smaller values, or raise --memory-limit.")
        .with_cause(ErrorCause::AllowanceExceeded)
}

/// Whether an error is that of [`reserve`], which fewer rows may avoid.
pub fn is_exceeded(error: &Error) -> bool {
    error.is_caused_by(ErrorCause::AllowanceExceeded)
}

/// Chooses how many rows are evaluated at a time, and remembers it from one batch to the next.
#[derive(Clone, Debug)]
pub struct BatchSplitter {
    rows: usize,
    /// Full parts that have fitted since `rows` last changed.
    fitted: usize,
    may_retry: bool,
}

impl Default for BatchSplitter {
    fn default() -> Self {
        BatchSplitter { rows: usize::MAX, fitted: 0, may_retry: true }
    }
}

impl BatchSplitter {
    /// Parts that must fit before twice as many rows are tried.
    const PARTS_BEFORE_GROWTH: usize = 16;

    /// For expressions with side effects: small parts, each evaluated once.
    pub fn without_retry() -> Self {
        BatchSplitter { rows: 256, fitted: 0, may_retry: false }
    }

    /// Calls `work` with a number of rows, at most `available`, for which it stays within
    /// [`batch_bytes`]. Returns that number and the result.
    pub fn next<T>(
        &mut self,
        available: usize,
        mut work: impl FnMut(usize) -> Result<T>,
    ) -> Result<(usize, T)> {
        loop {
            let rows = self.rows.min(available);
            let may_retry = self.may_retry && rows > 1;
            match within(if may_retry { batch_bytes() } else { row_allowance() }, || work(rows)) {
                Err(error) if may_retry && is_exceeded(&error) => {
                    self.rows = rows.div_ceil(4);
                    self.fitted = 0;
                }
                result => {
                    self.fitted += usize::from(self.may_retry && rows == self.rows);
                    if self.fitted == Self::PARTS_BEFORE_GROWTH {
                        self.rows = self.rows.saturating_mul(2);
                        self.fitted = 0;
                    }
                    return result.map(|value| (rows, value));
                }
            }
        }
    }
}

/// One column for a batch, computed in parts if its intermediate values are large. Inside an
/// allowance, splitting is left to the caller.
pub fn evaluate_in_parts(
    batch: &RecordBatch,
    has_side_effects: bool,
    evaluate: impl Fn(&RecordBatch) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    let all = batch.num_rows();
    if all <= 1 || has_side_effects || has_allowance() {
        return within(row_allowance(), || evaluate(batch));
    }
    let mut splitter = BatchSplitter::default();
    let mut parts = Vec::new();
    let mut done = 0;
    let mut bytes = 0;
    while done < all {
        let (rows, part) = splitter.next(all - done, |rows| {
            if rows == all { evaluate(batch) } else { evaluate(&batch.slice(done, rows)) }
        })?;
        if rows == all {
            return Ok(part);
        }
        done += rows;
        bytes += value_bytes(&part, 0..rows);
        // The parts are copied once more.
        if 2 * bytes > row_allowance() {
            return Err(exceeded());
        }
        parts.push(part);
    }
    Ok(arrow::compute::concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
}

/// Whether evaluating an expression twice differs from once in more than its value, as with
/// `nextval` and `pg_notify`.
pub fn has_side_effects(expr: &dyn PhysicalExpr) -> bool {
    let is_pure = || {
        expr.downcast_ref::<ScalarFunctionExpr>()
            .is_some_and(|call| crate::functions::is_registered(call.fun()))
    };
    (expr.is_volatile_node() && !is_pure())
        || expr.children().into_iter().any(|child| has_side_effects(child.as_ref()))
}

/// Bytes per row of the constants that evaluating an expression may repeat for every row. Our own
/// functions take constants as they are.
pub fn repeated_constant_bytes(expr: &dyn PhysicalExpr) -> usize {
    /// Smaller constants cannot fill a batch.
    const SMALL: usize = 256;
    if let Some(literal) = expr.downcast_ref::<Literal>() {
        return Some(literal.value().size()).filter(|bytes| *bytes > SMALL).unwrap_or(0);
    }
    let is_ours = expr
        .downcast_ref::<ScalarFunctionExpr>()
        .is_some_and(|call| crate::functions::is_registered(call.fun()));
    let repeated = expr
        .children()
        .into_iter()
        .filter(|child| !is_ours || child.downcast_ref::<Literal>().is_none());
    repeated.map(|child| repeated_constant_bytes(child.as_ref())).max().unwrap_or(0)
}

/// The size of a copy of some rows. Unlike Arrow's memory size, it excludes the list elements of
/// other rows.
pub fn value_bytes(array: &dyn Array, rows: Range<usize>) -> usize {
    fn span<O: OffsetSizeTrait>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
        offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
    }
    let offsets = rows.len() * size_of::<i32>();
    match array.data_type() {
        _ if rows.is_empty() => 0,
        DataType::Utf8 => offsets + span(array.as_string::<i32>().value_offsets(), &rows).len(),
        DataType::Binary => offsets + span(array.as_binary::<i32>().value_offsets(), &rows).len(),
        DataType::LargeUtf8 => {
            2 * offsets + span(array.as_string::<i64>().value_offsets(), &rows).len()
        }
        DataType::LargeBinary => {
            2 * offsets + span(array.as_binary::<i64>().value_offsets(), &rows).len()
        }
        DataType::BinaryView | DataType::Utf8View => {
            eddyline_types::chunk::column_bytes(&array.slice(rows.start, rows.len()))
        }
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            offsets + value_bytes(lists.values(), span(lists.value_offsets(), &rows))
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            2 * offsets + value_bytes(lists.values(), span(lists.value_offsets(), &rows))
        }
        DataType::Struct(_) => {
            array.as_struct().columns().iter().map(|field| value_bytes(field, rows.clone())).sum()
        }
        DataType::Boolean | DataType::Null => rows.len(),
        other => {
            rows.len()
                * other
                    .primitive_width()
                    .unwrap_or_else(|| array.get_buffer_memory_size() / array.len())
        }
    }
}

/// Fails with 53200 unless `rows` copies of a one-row array fit into the current allowance.
pub fn reserve_copies(value: &dyn Array, rows: usize) -> Result<()> {
    reserve(value_bytes(value, 0..value.len()).saturating_mul(rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::ListArray;
    use arrow::datatypes::Int64Type;

    #[test]
    fn parts_shrink_until_they_fit_and_grow_again() {
        let mut splitter = BatchSplitter::default();
        let mut next =
            |row_bytes: usize| splitter.next(4096, |rows| reserve(rows * row_bytes)).unwrap().0;
        assert_eq!(next(8), 4096);
        assert!((4..=16).contains(&next(1 << 20)));
        assert_eq!(next(1 << 30), 1);
        assert_eq!((0..300).map(|_| next(8)).last(), Some(4096));
        assert!(!has_allowance());
    }

    #[test]
    fn a_slice_of_lists_counts_its_own_elements() {
        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>([
            Some(vec![Some(1); 1000]),
            Some(vec![Some(2); 2]),
            None,
        ]);
        assert_eq!(value_bytes(&lists.slice(1, 2), 0..2), 2 * 4 + 2 * 8);
    }
}

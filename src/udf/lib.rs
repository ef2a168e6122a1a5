//! Runs user-defined functions that are not SQL: `javascript` on a thread, `python` in a worker
//! process, and `flight` on a server.
//!
//! [`call`] is the entry point. It takes a `runtime` from the `pool`, and isolates the rows that
//! fail. `wire` has the types that other programs see.

mod flight;
mod javascript;
mod pool;
mod python;
mod runtime;
mod wire;

pub use pool::Caller;
pub use python::set_interpreter as set_python_interpreter;
pub use runtime::{CallProgress, FailurePolicy};

use arrow::array::{Array, ArrayRef, BooleanArray, new_null_array};
use arrow::compute::{and, concat, is_not_null};
use eddyline_protocol::function::{CallResults, Routine};
use eddyline_types::chunk::column_bytes;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use pool::RuntimeLease;
use runtime::{Batch, BatchOutcome};
use std::ops::Range;
use std::sync::Arc;

/// Arrow's offsets have 32 bits.
const MAX_RESULT_BYTES: usize = 1 << 30;

/// Loads a function, which reports its syntax errors. A server must have it with the declared
/// types.
pub fn check(routine: &Arc<Routine>, caller: Caller) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        RuntimeLease::fresh(routine, &caller, &Arc::default()).await.map(RuntimeLease::release)
    })
}

/// Calls a function for each row. `Err` is no row's fault, unless the policy is to fail with the
/// first row that does.
pub fn call(
    routine: Arc<Routine>,
    caller: Caller,
    arguments: Vec<ArrayRef>,
    rows: usize,
    policy: FailurePolicy,
    progress: Arc<CallProgress>,
) -> BoxFuture<'static, Result<CallResults>> {
    Box::pin(async move {
        let is_strict = routine.function.strict && !routine.definition.is_aggregate;
        let mut masks = arguments
            .iter()
            .filter(|column| is_strict && column.null_count() > 0)
            .map(|column| is_not_null(column));
        let Some(first) = masks.next() else {
            return CallIsolation::new(routine, caller, policy, progress)
                .run(&arguments, rows)
                .await;
        };
        let mask: BooleanArray = masks.try_fold(first?, |all, one| and(&all, &one?))?;
        let present = arguments
            .iter()
            .map(|column| arrow::compute::filter(column, &mask))
            .collect::<Result<Vec<_>, _>>()?;
        CallIsolation::new(routine, caller, policy, progress)
            .run(&present, mask.true_count())
            .await?
            .scattered(&mask)
    })
}

/// Splits batches until each failure belongs to one row.
struct CallIsolation {
    routine: Arc<Routine>,
    caller: Caller,
    policy: FailurePolicy,
    progress: Arc<CallProgress>,
    /// The results so far, in the order of the rows.
    parts: Vec<ArrayRef>,
    errors: Vec<(usize, Error)>,
    bytes: usize,
}

impl CallIsolation {
    fn new(
        routine: Arc<Routine>,
        caller: Caller,
        policy: FailurePolicy,
        progress: Arc<CallProgress>,
    ) -> Self {
        CallIsolation {
            routine,
            caller,
            policy,
            progress,
            parts: Vec::new(),
            errors: Vec::new(),
            bytes: 0,
        }
    }

    fn fail(&mut self, rows: Range<usize>, error: &Error) {
        self.parts.push(new_null_array(&self.routine.result_type(), rows.len()));
        self.errors.extend(rows.map(|row| (row, error.clone())));
    }

    async fn run(mut self, arguments: &[ArrayRef], rows: usize) -> Result<CallResults> {
        // The next rows are last.
        let mut open = vec![0..rows];
        let mut retried = None;
        while let Some(range) = open.pop() {
            if range.is_empty() {
                continue;
            }
            let Range { start, end } = range;
            let columns =
                Vec::from_iter(arguments.iter().map(|column| column.slice(start, range.len())));
            let batch = Batch {
                arguments: &columns,
                rows: range.len(),
                policy: self.policy,
                progress: &self.progress,
            };
            let is_last_attempt = range.len() == 1 || self.policy == FailurePolicy::Abort;
            match pool::call(&self.routine, &self.caller, batch).await? {
                BatchOutcome::Rows { results, is_stopped } => {
                    open.push(start + results.values.len()..end);
                    self.progress.note_stop_if(is_stopped);
                    self.bytes += column_bytes(&results.values);
                    if self.bytes > MAX_RESULT_BYTES {
                        open.pop();
                        self.fail(
                            range,
                            &runtime::failure(
                                &self.routine,
                                "returns more than 1 GiB for one batch of rows",
                            ),
                        );
                    } else {
                        self.errors.extend(
                            results.errors.into_iter().map(|(row, error)| (start + row, error)),
                        );
                        self.parts.push(results.values);
                    }
                }
                BatchOutcome::Rejected(error) => self.fail(range, &error),
                BatchOutcome::Thrown(error) if is_last_attempt => self.fail(range, &error),
                BatchOutcome::Thrown(_) => {
                    open.extend([start + range.len() / 2..end, start..start + range.len() / 2])
                }
                // The process may have been killed from outside.
                BatchOutcome::Crashed(_)
                    if is_last_attempt && retried.replace(start) != Some(start) =>
                {
                    open.push(range)
                }
                BatchOutcome::Crashed(error) | BatchOutcome::Stopped(error) if is_last_attempt => {
                    self.progress.note_stop_if(true);
                    self.fail(range, &error);
                }
                // Halving would wait for the time limit again at each step.
                BatchOutcome::Crashed(_) | BatchOutcome::Stopped(_) => {
                    open.extend(range.rev().map(|row| row..row + 1))
                }
                BatchOutcome::Overdue(error) if range.len() == 1 => return Err(error),
                BatchOutcome::Overdue(error) if self.policy == FailurePolicy::Abort => {
                    return Err(error);
                }
                BatchOutcome::Overdue(_) => open.extend(
                    range
                        .clone()
                        .step_by(range.len().div_ceil(16))
                        .rev()
                        .scan(end, |end, start| Some(start..std::mem::replace(end, start))),
                ),
            }
            self.progress.advance();
            if self.policy == FailurePolicy::Abort && !self.errors.is_empty() {
                return Err(self.errors.swap_remove(0).1);
            }
        }
        let values = match &self.parts[..] {
            [] => new_null_array(&self.routine.result_type(), 0),
            parts => concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?,
        };
        Ok(CallResults { values, errors: self.errors })
    }
}

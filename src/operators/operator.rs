//! The operator trait and its contract with the task that drives it.

use crate::spilling::{DivisibleInput, SpilledInput};
use crate::time::expiry::ExpiryRule;
use arrow::array::{BinaryArray, RecordBatch};
use eddyline_protocol::TableWrite;
use eddyline_protocol::watermark::{ReadProgress, Watermark, WatermarkEffect, WatermarkStatus};
use eddyline_protocol::{Barrier, ErrorRecord};
use eddyline_types::key::KeyRange;
use eddyline_types::{Chunk, Result, TableId};

/// The result of one call of `step`.
#[derive(Debug)]
pub enum OperatorStep {
    /// All pushed input is processed.
    Done,
    /// One output chunk (not empty); call `step` again.
    Emit(Chunk),
    /// Work remains but there is no output yet. The task may yield, then calls `step` again.
    Again,
    /// State is missing: answer every request with `supply`, then call `step` again.
    Need(Vec<StateRequest>),
}

/// A read of state that the task performs for an operator.
#[derive(Clone, Debug)]
pub enum StateRequest {
    /// All rows of a table in the shard's vnodes, at the epoch that the shard started from.
    /// Answered by one or more `supply` calls, the last with `last`.
    Load(TableId),
    /// The same for a singleton table that every shard reads.
    LoadShared(TableId),
    /// The first or last rows of a range of table keys, at the last barrier's epoch. Answered like
    /// `Read`.
    Range {
        /// The table to read.
        table: TableId,
        /// Within the shard's vnodes.
        range: KeyRange,
        /// Maximum number of rows.
        limit: usize,
        /// In descending order.
        reverse: bool,
    },
    /// Rows of a table in the shard's vnodes after `position` (a table key, `None`: from the
    /// start), at most `limit`, in key order with their keys, at the last barrier's epoch. Answered
    /// by one `supply`; `last` = the end of the table was reached.
    Read {
        /// The table to read.
        table: TableId,
        /// Exclusive lower bound.
        position: Option<Vec<u8>>,
        /// Maximum number of rows.
        limit: usize,
    },
    /// As `Read`, for the next page of a scan of another job's table. The pages after it are
    /// prefetched.
    Backfill {
        /// The table to read.
        table: TableId,
        /// Identifies the scan.
        progress: TableId,
        /// The columns of the answer.
        columns: Vec<usize>,
        /// Exclusive lower bound.
        position: Option<Vec<u8>>,
        /// Maximum number of rows.
        limit: usize,
    },
    /// Point reads at the last barrier's epoch; the operator tracks its own later changes.
    /// Answered by one `supply` with the existing rows and their keys, in key order.
    Get {
        /// The table to read.
        table: TableId,
        /// Table keys, ascending, without duplicates.
        keys: BinaryArray,
    },
    /// All rows whose table keys begin with one of these, at the last barrier's epoch. Answered by
    /// one or more `supply` calls, the last with `last`.
    Prefixes {
        /// The table to read.
        table: TableId,
        /// The first key columns, encoded; ascending, without duplicates.
        prefixes: BinaryArray,
    },
    /// As `Prefixes`, for some columns of rows that the operator does not keep.
    Lookup {
        /// The table to read.
        table: TableId,
        /// Ascending, without duplicates.
        prefixes: BinaryArray,
        /// Whether they have all key columns.
        are_keys: bool,
        /// The columns of the answer.
        columns: Vec<usize>,
    },
    /// Another request, of whose answer only the first part is supplied. It ends an earlier one of
    /// the same table.
    FirstPage(TableId, Box<StateRequest>),
    /// The next part of that answer, unless the last one has come. It must be requested before the
    /// shard passes its next barrier.
    NextPage(TableId),
    /// Adds rows with distinct keys to a temporary file. Answered by no `supply`.
    SpillInput(SpilledInput, Vec<(BinaryArray, RecordBatch)>),
    /// The next of those rows in key order, with their keys. Answered by one `supply`.
    ReadInput(SpilledInput),
    /// During a barrier, writes state to temporary files. The shard's later reads see it, and later
    /// writes replace it. Answered by no `supply`.
    SpillState(Vec<TableWrite>),
    /// Waits a short while for a function's results. Answered by no `supply`.
    Function(std::sync::Arc<crate::functions::channel::FunctionChannel>),
}

impl StateRequest {
    /// This read of a table, [in pages](StateRequest::FirstPage).
    pub fn paged(self, table: TableId) -> Self {
        StateRequest::FirstPage(table, Box::new(self))
    }
}

/// The answer to a `StateRequest`.
#[derive(Clone, Debug)]
pub struct StateRows {
    /// The table that was read.
    pub table: TableId,
    /// Rows with the table's schema.
    pub rows: RecordBatch,
    /// Their table keys (for `Read` and `Get`).
    pub keys: Option<BinaryArray>,
    /// This is the final batch.
    pub last: bool,
}

/// Side inputs and outputs that an operator exchanges with its task.
#[derive(Debug, Default)]
pub struct OpContext {
    /// State changes of the epoch that is being closed; the task writes them at the barrier's
    /// epoch.
    pub writes: Vec<TableWrite>,
    /// Rows that failed to evaluate, in this epoch.
    pub errors: Vec<ErrorRecord>,
    /// During a barrier, its watermarks. The operator may modify them before they are forwarded.
    pub watermarks: Vec<Watermark>,
    /// Time has changed state or output without any input, so a checkpoint must follow.
    pub is_changed: bool,
    /// The memory limit in bytes, if the process exceeds it, or the job's changes are more than it
    /// can hold.
    pub exceeded_memory_limit: Option<u64>,
    pub allowance: MemoryAllowance,
    /// When the last barrier reached the operator, in microseconds since 1970.
    pub now_micros: u64,
    /// During a barrier: its job is still reading a snapshot, so nobody reads the output before the
    /// next checkpoint.
    pub is_backfilling: bool,
    pub scan: ScanCredit,
}

/// What one operator of one shard may hold beyond its cache, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryAllowance {
    /// Of an epoch's input. The rest [spills](crate::spilling).
    pub input_bytes: usize,
    /// One part of an input that has spilled.
    pub part_bytes: usize,
    /// Of the state that it reads between two checkpoints. The rest is not kept.
    pub load_bytes: usize,
}

impl Default for MemoryAllowance {
    /// Without limits.
    fn default() -> Self {
        MemoryAllowance { input_bytes: usize::MAX, part_bytes: usize::MAX, load_bytes: usize::MAX }
    }
}

/// What a backfill may read, and what it has read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanCredit {
    /// `None`: any number.
    pub allowed_rows: Option<u64>,
    /// About the largest page.
    pub page_bytes: Option<u64>,
    /// Since the task last reset them.
    pub rows: u64,
    pub bytes: u64,
    /// Up to [`eddyline_protocol::backfill::COMPLETE`].
    pub progress: u64,
}

/// An event of a shard's source reader or DML input.
#[derive(Clone, Copy, Debug)]
pub enum IngestEvent<'a> {
    /// The reader's state at a time, in microseconds since 1970. The batch's rows are pushed next,
    /// if it has any.
    Batch(u64, &'a ReadProgress),
    /// The effect of the next DML rows on the watermark.
    Statements(&'a WatermarkEffect),
    /// The reader is paused or disconnected, so a lack of rows does not imply idleness.
    Interrupted,
    /// A bounded source is exhausted.
    Ended,
}

/// One operator of one shard.
///
/// # Contract
/// The task: first calls `step` until `Done` (the operator asks for its state with `Need`); then,
/// for every message, calls one of `push` or `barrier` and then `step` until `Done` before anything
/// else. A chunk given by `Emit` is fully processed downstream before the next `step`.
/// Input is a bag with weights: within an epoch any order, splitting or merging of chunks leads to
/// the same state and the same sum of deltas at the barrier.
/// Rows may arrive retracted before they are inserted: state must hold negative multiplicities.
/// The first barrier is `Initial` when the domain starts, or any kind when the job joins a running
/// domain; before it come only chunks of a backfill upstream that has passed its own first barrier.
/// The task puts `cx.writes` into the store before it passes the barrier on, so what is upstream of
/// a barrier is readable at its epoch.
///
/// The operator: does no I/O and reads no clock; holds at most the output of one step; never panics
/// on data (overflow and failed expressions are errors or records).
/// At a barrier it emits what is still to be emitted for the epoch (`step` after `barrier`); at a
/// checkpoint it also pushes its state changes since the last checkpoint to `cx.writes` (keys
/// ascending), before it returns `Done`. `Initial` barriers emit and write nothing.
/// After `Load`ing what it wrote at a checkpoint, an operator behaves as the one that wrote it.
pub trait Operator: Send {
    /// Takes a chunk on an input port. Not called while a `step` is pending.
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()>;

    /// Does a bounded piece of work.
    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep>;

    /// Whether the next `step` is not bounded, because it sorts what has come in this epoch. The task
    /// then calls it on another thread, as it does when it closes a large epoch.
    fn is_next_step_long(&self) -> bool {
        false
    }

    /// Delivers requested state.
    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()>;

    /// Closes an epoch. All input of the epoch was pushed.
    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()>;

    /// Evicts persisted state, least recently changed first, until about `bytes` remain. Called
    /// after a checkpoint is written. Evicted state is requested again on demand.
    fn evict(&mut self, _bytes: usize) -> Result<()> {
        Ok(())
    }

    /// Removes the rows in memory that the rule selects, without a retraction. Called right before
    /// the barrier of a checkpoint. Returns whether that checkpoint deletes all such rows of the
    /// table; if not, the caller sweeps it afterwards.
    fn expire(&mut self, _rule: &ExpiryRule<'_>) -> Result<bool> {
        Ok(false)
    }

    /// Set if it can take an epoch in parts, each of which ends with a spill barrier.
    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        None
    }

    /// Observes an event of the shard's input.
    fn observe(&mut self, _event: IngestEvent<'_>) {}

    /// When it needs a barrier even if no row comes, in microseconds since 1970.
    fn next_timer(&self) -> Option<u64> {
        None
    }

    /// The watermarks that the catalog shows for it.
    fn watermarks(&self) -> Vec<WatermarkStatus> {
        Vec::new()
    }

    /// Whether there is work to do without input (a backfill's snapshot). While this is true and no
    /// message is queued, the task calls `step` until one `Emit` or `Done`. It then checks for
    /// messages, so background work never blocks a barrier.
    fn has_background_work(&self) -> bool {
        false
    }

    /// Whether a backfill is complete: all rows of the upstream's snapshot were emitted and changes
    /// just pass. `true` for all other operators.
    fn is_backfilled(&self) -> bool {
        true
    }

    /// Whether rows leave the engine here: they count as the job's output.
    fn is_sink(&self) -> bool {
        false
    }

    /// Rows that the operator's state holds: groups, rows of both sides of a join, ...
    fn state_rows(&self) -> usize {
        0
    }

    /// Bytes of memory that the operator's state holds, for the memory controller.
    fn memory_bytes(&self) -> usize {
        0
    }
}

//! Backfill: feeds a new job the existing rows of a table while the table keeps changing.
//!
//! The upstream is read in key order, each page from the snapshot at the last barrier. `position`
//! is the last key read. An epoch's changes are buffered until its barrier. Those at or below the
//! position are forwarded, because the emitted pages predate them. Those above it are dropped,
//! because a later page includes them. After the last page all changes are forwarded.
//!
//! Invariant: at every barrier, the output sums to the upstream's rows with keys at or below the
//! position.
//!
//! The first page is read inside the first barrier: the upstream's rows of that epoch are readable
//! by then, so small tables are complete at once.
//! Later pages are background work between messages, one a step.

use super::state::arena::split_weights;
use super::state::write::StateTable;
use super::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Int32Array, Int64Array};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::TableWrite;
use eddyline_protocol::backfill::COMPLETE;
use eddyline_protocol::watermark::WatermarkHolder;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::{Chunk, Error, Result, TableId, VNode};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// For the size of the first page.
const ASSUMED_ROW_BYTES: u64 = 1024;

/// The state of the snapshot scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BackfillPhase {
    /// The progress table is to be loaded.
    Start,
    /// The progress table was requested.
    Loading,
    /// Waits for the first barrier.
    Waiting,
    /// Reads pages.
    Reading,
    /// A page was requested.
    AwaitingPage,
    /// All rows were read.
    Finished,
}

/// Merges a paged snapshot of an upstream table with its change stream.
pub struct BackfillOperator {
    upstream: StateTable,
    /// The upstream keeps multiplicities in a last column that chunks do not have.
    weighted: bool,
    columns: Vec<usize>,
    schema: SchemaRef,
    progress: TableId,
    progress_codec: eddyline_types::KeyCodec,
    progress_schema: SchemaRef,
    vnodes: Range<VNode>,
    page_rows: usize,
    /// The mean of the last page.
    row_bytes: u64,
    phase: BackfillPhase,
    position: Option<Vec<u8>>,
    /// The epoch's changes, until its barrier.
    held: Vec<Chunk>,
    output: VecDeque<Chunk>,
    /// A page may be asked for in this step.
    may_read: bool,
    /// Progress was made since it was written.
    unsaved: bool,
    /// Progress is to be written before `step` is done: a checkpoint is being passed.
    save_due: bool,
}

/// The parameters of a backfill.
pub struct BackfillSpec {
    /// The table that is read.
    pub upstream: TableDesc,
    /// How many columns the edge's chunks have.
    pub edge_columns: usize,
    /// Columns wanted.
    pub columns: Vec<usize>,
    /// Schema of the output.
    pub schema: SchemaRef,
    /// Where progress is kept.
    pub progress: TableDesc,
    /// The shard's vnodes.
    pub vnodes: Range<VNode>,
    /// Rows of a page.
    pub page_rows: usize,
}

impl BackfillOperator {
    /// A reader that has done nothing yet.
    pub fn new(spec: BackfillSpec) -> Result<Self> {
        // The edge also lacks the columns that were added to a table after the plan was made. Those
        // are stored as nullable.
        let weighted = spec
            .upstream
            .schema
            .fields()
            .get(spec.edge_columns)
            .is_some_and(|field| !field.is_nullable());
        Ok(BackfillOperator {
            weighted,
            progress: spec.progress.id,
            progress_codec: spec.progress.key_codec()?.codec().clone(),
            progress_schema: spec.progress.schema.clone(),
            upstream: StateTable::new(spec.upstream)?,
            columns: spec.columns,
            // A job that is being replaced still gets the epoch of the swap, in which its input may
            // have become nullable.
            schema: super::row_errors::nullable(&spec.schema),
            vnodes: spec.vnodes,
            page_rows: spec.page_rows.max(1),
            row_bytes: ASSUMED_ROW_BYTES,
            phase: BackfillPhase::Start,
            position: None,
            held: Vec::new(),
            output: VecDeque::new(),
            may_read: false,
            unsaved: false,
            save_due: false,
        })
    }

    fn shape(&self, chunk: &Chunk) -> Result<Chunk> {
        let columns = self.columns.iter().map(|c| chunk.column(*c).clone()).collect();
        chunk.with_columns(self.schema.clone(), columns)
    }

    fn emit(&mut self, chunk: &Chunk) -> Result<()> {
        if !chunk.is_empty() {
            let chunk = self.shape(chunk)?;
            self.output.push_back(chunk);
        }
        Ok(())
    }

    /// Forwards buffered changes at or below the position and drops the others.
    fn release(&mut self) -> Result<()> {
        for chunk in std::mem::take(&mut self.held) {
            if self.phase == BackfillPhase::Finished {
                self.emit(&chunk)?;
            } else if let Some(position) = self.position.as_deref() {
                let keys = self.upstream.keys(chunk.batch().columns(), chunk.num_rows())?;
                let below = BooleanArray::from_iter(
                    keys.iter().map(|k| Some(k.is_some_and(|k| k <= position))),
                );
                let chunk = chunk.filter(&below)?;
                self.emit(&chunk)?;
            }
        }
        Ok(())
    }

    /// The columns of a page, ascending.
    fn stored_columns(&self) -> Vec<usize> {
        let weight = self.weighted.then(|| self.upstream.desc.schema.fields().len() - 1);
        self.columns.iter().copied().chain(weight).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn take_page(&mut self, rows: StateRows) -> Result<()> {
        let keys = rows.keys.ok_or_else(|| Error::internal("a page came without keys"))?;
        if !keys.is_empty() {
            self.position = Some(keys.value(keys.len() - 1).to_vec());
            self.unsaved = true;
        }
        let stored = self.stored_columns();
        let columns = self
            .columns
            .iter()
            .map(|column| rows.rows.column(stored.partition_point(|other| other < column)).clone())
            .collect();
        let weights = self.weighted.then(|| split_weights(&rows.rows)).transpose()?;
        let chunk = match weights {
            Some((_, weights)) => Chunk::new(rows.rows, Int64Array::from(weights))?,
            None => Chunk::append_only(rows.rows),
        };
        if !chunk.is_empty() {
            self.output.push_back(chunk.with_columns(self.schema.clone(), columns)?);
        }
        self.phase = BackfillPhase::Reading;
        if rows.last {
            self.phase = BackfillPhase::Finished;
            self.unsaved = true;
            // All keys are now at or below the position.
            self.release()?;
        }
        Ok(())
    }

    fn take_progress(&mut self, rows: &StateRows) -> Result<()> {
        let positions = rows.rows.column(1).as_binary::<i32>();
        let done = rows.rows.column(2).as_boolean();
        for row in 0..rows.rows.num_rows() {
            // Ignore the position of finished vnodes: it differs between them after shards are
            // merged.
            let position = (positions.is_valid(row) && !done.value(row))
                .then(|| positions.value(row).to_vec());
            let phase =
                if done.value(row) { BackfillPhase::Finished } else { BackfillPhase::Waiting };
            if self.phase == BackfillPhase::Loading {
                (self.phase, self.position) = (phase, position);
            } else if (self.phase, &self.position) != (phase, &position) {
                return Err(Error::internal(
                    "the vnodes of a backfilling shard are at different positions",
                ));
            }
        }
        if rows.last && self.phase == BackfillPhase::Loading {
            self.phase = BackfillPhase::Waiting;
        }
        Ok(())
    }

    /// One row per vnode, under the vnode itself, so that a shard with other vnodes finds them.
    fn save(&mut self, cx: &mut OpContext) -> Result<()> {
        if !self.unsaved {
            return Ok(());
        }
        self.unsaved = false;
        let vnodes: Vec<i32> = self.vnodes.clone().map(i32::from).collect();
        let column: ArrayRef = Arc::new(Int32Array::from(vnodes.clone()));
        let plain = self.progress_codec.encode(std::slice::from_ref(&column), vnodes.len())?;
        let keys =
            BinaryArray::from_iter_values(vnodes.iter().zip(plain.iter()).map(|(vnode, key)| {
                let mut bytes = (*vnode as u16).to_be_bytes().to_vec();
                bytes.extend_from_slice(key.unwrap_or_default());
                bytes
            }));
        let positions: BinaryArray = vnodes.iter().map(|_| self.position.as_deref()).collect();
        let done = BooleanArray::from(vec![self.phase == BackfillPhase::Finished; vnodes.len()]);
        let rows = arrow::array::RecordBatch::try_new(
            self.progress_schema.clone(),
            vec![column, Arc::new(positions), Arc::new(done)],
        )?;
        cx.writes.push(TableWrite { table: self.progress, keys, rows, tombstones: None });
        Ok(())
    }
}

impl Operator for BackfillOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        if self.phase == BackfillPhase::Finished {
            return self.emit(&chunk);
        }
        self.held.push(chunk);
        // One page for every chunk: a stream that never pauses cannot starve the scan.
        self.may_read = true;
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some(chunk) = self.output.pop_front() {
            return Ok(OperatorStep::Emit(chunk));
        }
        match self.phase {
            BackfillPhase::Start => {
                self.phase = BackfillPhase::Loading;
                Ok(OperatorStep::Need(vec![StateRequest::Load(self.progress)]))
            }
            BackfillPhase::Reading if self.may_read && cx.scan.allowed_rows != Some(0) => {
                self.may_read = false;
                self.phase = BackfillPhase::AwaitingPage;
                let fitting = cx.scan.page_bytes.map(|bytes| bytes / self.row_bytes + 1);
                let request = StateRequest::Backfill {
                    table: self.upstream.desc.id,
                    progress: self.progress,
                    columns: self.stored_columns(),
                    position: self.position.clone(),
                    limit: cx
                        .scan
                        .allowed_rows
                        .into_iter()
                        .chain(fitting)
                        .fold(self.page_rows as u64, u64::min) as usize,
                };
                Ok(OperatorStep::Need(vec![request]))
            }
            BackfillPhase::Reading
            | BackfillPhase::Loading
            | BackfillPhase::Waiting
            | BackfillPhase::AwaitingPage
            | BackfillPhase::Finished => {
                // A `step` without a preceding message is background work, so the next one may
                // read.
                self.may_read = true;
                if std::mem::take(&mut self.save_due) {
                    self.save(cx)?;
                }
                if self.phase != BackfillPhase::Finished {
                    // Rows are read in key order, so any event time may still arrive.
                    let holder = WatermarkHolder {
                        relation: self.upstream.desc.job.into(),
                        split: "backfill".into(),
                    };
                    cx.watermarks.iter_mut().for_each(|watermark| watermark.withhold(&holder));
                }
                Ok(OperatorStep::Done)
            }
        }
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        if rows.table == self.progress {
            self.take_progress(&rows)?;
        } else {
            let count = rows.rows.num_rows() as u64;
            cx.scan.allowed_rows =
                cx.scan.allowed_rows.map(|allowed| allowed.saturating_sub(count));
            cx.scan.rows += count;
            let bytes = eddyline_types::chunk::slice_bytes(&rows.rows) as u64;
            cx.scan.bytes += bytes;
            self.row_bytes = bytes / count.max(1) + 1;
            self.take_page(rows)?;
        }
        // Keys begin with their vnode, and vnodes are about equally large.
        let vnode = self
            .position
            .as_ref()
            .and_then(|key| key.first_chunk())
            .map_or(0, |bytes| VNode::from_be_bytes(*bytes));
        let passed = COMPLETE * u64::from(vnode.saturating_sub(self.vnodes.start))
            / self.vnodes.len() as u64;
        cx.scan.progress = if self.is_backfilled() { COMPLETE } else { passed };
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        // Pages are read between barriers, except at the first barrier of a new job.
        self.may_read = false;
        if self.phase == BackfillPhase::Waiting {
            self.phase = BackfillPhase::Reading;
            self.may_read = barrier.kind != BarrierKind::Initial;
        } else {
            self.release()?;
        }
        self.save_due = barrier.writes_state();
        Ok(())
    }

    fn has_background_work(&self) -> bool {
        self.phase == BackfillPhase::Reading
    }

    fn is_backfilled(&self) -> bool {
        self.phase == BackfillPhase::Finished
    }
}

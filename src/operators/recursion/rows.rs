//! The result of a recursion, with derivation counts.
//!
//! A derivation of a row is an occurrence in the non-recursive term, or a result row from which the
//! recursive term produces it. With UNION one derivation suffices, but rows in a cycle must not
//! keep each other alive. Each row therefore has a round, later than that of the row it was first
//! derived from. Derivations from earlier rounds are well-founded; others are only counted. A row
//! with no well-founded derivation is deleted. If it still has others after all deletions, it is
//! reinserted in a later round.
//!
//! With UNION ALL a row occurs once per derivation. The round is part of its key, so there are no
//! cycles.

use crate::state::keys::KeyTable;
use crate::state::write::StateTable;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::{Chunk, Error, Result, TableId};
use std::sync::Arc;

/// Rows of a chunk.
const ROWS: usize = 4096;

/// Word of a record: the row's multiplicity in the result.
const MULTIPLICITY: usize = 1;
/// The number of well-founded derivations.
const WELL_FOUNDED: usize = 2;
/// The number of other derivations.
const OTHER: usize = 3;
/// The row's round while it is in the result.
const ROUND: usize = 4;
/// The latest round of any derivation, including retracted ones.
const LATEST: usize = 5;
const FLAGS: usize = 6;

/// Words that are stored.
const STORED: [usize; 5] = [MULTIPLICITY, WELL_FOUNDED, OTHER, ROUND, LATEST];

/// The record is in use.
const USED: u64 = 1;
/// It is in the table.
const PERSISTED: u64 = 2;
/// It changed since the last checkpoint.
const UNSAVED: u64 = 4;
/// The row is in `queue`.
const QUEUED: u64 = 8;
/// The row waits for the deletion phase to end.
const WAITING: u64 = 16;
/// The row is in `changed`.
const CHANGED: u64 = 32;
/// The row is in `lacking`.
const LACKING: u64 = 64;

/// The worklists of the current and the next round.
#[derive(Default)]
struct RoundQueue {
    now: Vec<u32>,
    next: Vec<u32>,
}

/// The rows of a recursion, with their multiplicities, rounds and derivation counts.
pub struct RecursionResult {
    schema: SchemaRef,
    table: StateTable,
    distinct: bool,
    records: KeyTable,
    queue: RoundQueue,
    waiting: Vec<u32>,
    /// Rows changed in this epoch, with their previous multiplicities.
    changed: Vec<(u32, i64)>,
    unsaved: Vec<u32>,
    slots: Vec<u32>,
    /// Rounds of this epoch.
    pub rounds: u64,
    /// Rows inserted in this epoch.
    pub added: u64,
    /// One row that truncation omitted in this epoch.
    cut: Option<u32>,
    /// All rows omitted because an epoch reached its row limit.
    lacking: Vec<u32>,
    /// Derivations were retracted since rows were last omitted.
    shrunk: bool,
}

/// The schema of rows with their round.
pub fn with_round_column(schema: &SchemaRef) -> SchemaRef {
    let round = Arc::new(Field::new("_round", DataType::Int64, true));
    Arc::new(Schema::new(schema.fields().iter().cloned().chain([round]).collect::<Vec<_>>()))
}

fn overflow() -> Error {
    Error::internal("a recursion's count is out of range")
}

impl RecursionResult {
    /// An empty result with the given schema.
    pub fn new(schema: SchemaRef, table: TableDesc, distinct: bool) -> Result<Self> {
        let mut types: Vec<DataType> =
            schema.fields().iter().map(|f| f.data_type().clone()).collect();
        if !distinct {
            types.push(DataType::Int64);
        }
        Ok(RecursionResult {
            schema,
            table: StateTable::new(table)?,
            distinct,
            records: KeyTable::new(&types, FLAGS)?,
            queue: RoundQueue::default(),
            waiting: Vec::new(),
            changed: Vec::new(),
            unsaved: Vec::new(),
            slots: Vec::new(),
            rounds: 0,
            added: 0,
            cut: None,
            lacking: Vec::new(),
            shrunk: false,
        })
    }

    /// The state table.
    pub fn table(&self) -> TableId {
        self.table.desc.id
    }

    /// The number of key columns.
    fn key_width(&self) -> usize {
        self.schema.fields().len() + usize::from(!self.distinct)
    }

    /// Counts derivations from the non-recursive term (`first`), or from the recursive term, whose
    /// rows carry their parent's round.
    pub fn derive(&mut self, chunk: &Chunk, first: bool) -> Result<()> {
        let width = self.schema.fields().len();
        let rounds: Int64Array = if first {
            Int64Array::from_value(0, chunk.num_rows())
        } else {
            let from = chunk
                .column(width)
                .as_primitive_opt::<Int64Type>()
                .ok_or_else(|| Error::internal("rows came without a round"))?;
            from.unary(|round| round + 1)
        };
        let mut columns: Vec<ArrayRef> = chunk.batch().columns()[..width].to_vec();
        if !self.distinct {
            columns.push(Arc::new(rounds.clone()));
        }
        let mut slots = std::mem::take(&mut self.slots);
        self.records.find_or_insert(&columns, chunk.num_rows(), &mut slots)?;
        for (i, slot) in slots.iter().enumerate() {
            let (round, record) = (rounds.value(i), self.records.record_mut(*slot));
            let founds = record[MULTIPLICITY] != 0 && round <= record[ROUND] as i64;
            let word = if founds { WELL_FOUNDED } else { OTHER };
            record[word] =
                (record[word] as i64).checked_add(chunk.weight(i)).ok_or_else(overflow)? as u64;
            record[LATEST] = record[LATEST].max(round as u64);
            self.shrunk |= chunk.weight(i) < 0;
            let before = record[FLAGS];
            record[FLAGS] |= USED | UNSAVED | QUEUED;
            if before & UNSAVED == 0 {
                self.unsaved.push(*slot);
            }
            if before & QUEUED == 0 {
                self.queue.next.push(*slot);
            }
        }
        self.slots = slots;
        Ok(())
    }

    /// Starts the fixed-point computation once the epoch's input is complete.
    pub fn begin(&mut self) {
        (self.rounds, self.added) = (0, 0);
    }

    fn next(&mut self) -> Option<u32> {
        if self.queue.now.is_empty() {
            std::mem::swap(&mut self.queue.now, &mut self.queue.next);
            // Reversed so that popping gives FIFO order.
            self.queue.now.reverse();
            self.rounds += u64::from(!self.queue.now.is_empty());
        }
        self.queue.now.pop()
    }

    /// Sets a row's multiplicity and returns the delta.
    fn set_multiplicity(&mut self, slot: u32, held: i64) -> i64 {
        let record = self.records.record_mut(slot);
        let before = std::mem::replace(&mut record[MULTIPLICITY], held as u64) as i64;
        if record[FLAGS] & CHANGED == 0 {
            record[FLAGS] |= CHANGED;
            self.changed.push((slot, before));
        }
        held - before
    }

    /// Deletes rows without a well-founded derivation. Returns a chunk for the recursive term, or
    /// `None` when done.
    pub fn remove_unfounded(&mut self) -> Result<Option<Chunk>> {
        let mut gone = Vec::new();
        while gone.len() < ROWS
            && let Some(slot) = self.next()
        {
            let record = self.records.record_mut(slot);
            record[FLAGS] &= !QUEUED;
            let is_lost =
                self.distinct && record[MULTIPLICITY] != 0 && record[WELL_FOUNDED] as i64 <= 0;
            if is_lost {
                record[OTHER] = (record[OTHER] as i64)
                    .checked_add(record[WELL_FOUNDED] as i64)
                    .ok_or_else(overflow)? as u64;
                record[WELL_FOUNDED] = 0;
            }
            if (is_lost || !self.distinct || record[MULTIPLICITY] == 0)
                && record[FLAGS] & WAITING == 0
            {
                record[FLAGS] |= WAITING;
                self.waiting.push(slot);
            }
            if is_lost {
                gone.push((slot, self.set_multiplicity(slot, 0)));
            }
        }
        if gone.is_empty() {
            // All deletions are done. Rederive the rows that still have derivations.
            self.rounds = 0;
            for slot in std::mem::take(&mut self.waiting) {
                self.records.record_mut(slot)[FLAGS] ^= WAITING | QUEUED;
                self.queue.next.push(slot);
            }
            return Ok(None);
        }
        self.chunk(&gone, true).map(Some)
    }

    /// Records that some derived copies of a row are omitted.
    fn leave_out(&mut self, slot: u32) {
        self.cut = Some(slot);
        let record = self.records.record_mut(slot);
        if record[FLAGS] & LACKING == 0 {
            record[FLAGS] |= LACKING;
            self.lacking.push(slot);
        }
    }

    /// Requeues omitted rows if derivations were retracted since, because they may now fit the
    /// limit.
    pub fn retry(&mut self) -> bool {
        if !std::mem::take(&mut self.shrunk) || self.lacking.is_empty() {
            return false;
        }
        (self.rounds, self.added, self.cut) = (0, 0, None);
        for slot in std::mem::take(&mut self.lacking) {
            let record = self.records.record_mut(slot);
            record[FLAGS] = record[FLAGS] & !LACKING | QUEUED;
            self.queue.next.push(slot);
        }
        true
    }

    /// Inserts derived rows. Returns a chunk for the recursive term, or `None` when done. With
    /// `full`, rows are only removed.
    pub fn add_derived(&mut self, max_rounds: u64, full: bool) -> Result<Option<Chunk>> {
        let mut changes = Vec::new();
        while changes.len() < ROWS
            && let Some(slot) = self.next()
        {
            let record = self.records.record_mut(slot);
            record[FLAGS] &= !QUEUED;
            let derived = (record[WELL_FOUNDED] as i64)
                .checked_add(record[OTHER] as i64)
                .ok_or_else(overflow)?;
            let held = match self.distinct {
                true if record[MULTIPLICITY] != 0 || derived <= 0 => continue,
                true if full => {
                    self.leave_out(slot);
                    continue;
                }
                true => {
                    (record[WELL_FOUNDED], record[OTHER]) = (derived as u64, 0);
                    1
                }
                // This depth indicates a cycle.
                false if record[LATEST] > max_rounds => {
                    self.cut = self.cut.or((derived > 0).then_some(slot));
                    0
                }
                false if full && derived > record[MULTIPLICITY] as i64 => {
                    self.leave_out(slot);
                    continue;
                }
                false => derived,
            };
            record[ROUND] = record[LATEST];
            let change = self.set_multiplicity(slot, held);
            if change != 0 {
                self.added = self.added.saturating_add(change.max(0) as u64);
                changes.push((slot, change));
            }
        }
        if changes.is_empty() { Ok(None) } else { self.chunk(&changes, true).map(Some) }
    }

    /// One of the rows that truncation omitted in this epoch.
    pub fn take_cut(&mut self) -> Result<Option<RecordBatch>> {
        self.cut.take().map(|slot| Ok(self.chunk(&[(slot, 1)], false)?.into_parts().0)).transpose()
    }

    /// The epoch's changes of the result, piece by piece.
    pub fn emit(&mut self) -> Result<Option<Chunk>> {
        let mut changes = Vec::new();
        while changes.len() < ROWS
            && let Some((slot, before)) = self.changed.pop()
        {
            let record = self.records.record_mut(slot);
            record[FLAGS] &= !CHANGED;
            let change = record[MULTIPLICITY] as i64 - before;
            if change != 0 {
                changes.push((slot, change));
            }
        }
        if changes.is_empty() { Ok(None) } else { self.chunk(&changes, false).map(Some) }
    }

    /// Rows with weights, and with their rounds if asked for.
    fn chunk(&self, changes: &[(u32, i64)], rounds: bool) -> Result<Chunk> {
        let slots: Vec<u32> = changes.iter().map(|c| c.0).collect();
        let mut columns = self.records.key_columns(&slots)?;
        columns.truncate(self.schema.fields().len());
        if rounds {
            let round = slots.iter().map(|s| self.records.record(*s)[ROUND] as i64);
            columns.push(Arc::new(Int64Array::from_iter_values(round)));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(slots.len()));
        let schema = if rounds { with_round_column(&self.schema) } else { self.schema.clone() };
        let batch = RecordBatch::try_new_with_options(schema, columns, &options)?;
        Chunk::new(batch, changes.iter().map(|c| c.1).collect::<Vec<_>>().into())
    }

    /// Loads stored rows.
    pub fn load(&mut self, batch: &RecordBatch) -> Result<()> {
        let width = self.key_width();
        let mut slots = std::mem::take(&mut self.slots);
        self.records.find_or_insert(&batch.columns()[..width], batch.num_rows(), &mut slots)?;
        for (column, word) in batch.columns()[width..].iter().zip(STORED) {
            let values = column.as_primitive_opt::<Int64Type>().ok_or_else(|| {
                Error::corruption("the stored counts of a recursion are not integers")
            })?;
            slots
                .iter()
                .zip(values.values())
                .for_each(|(slot, value)| self.records.record_mut(*slot)[word] = *value as u64);
        }
        for slot in &slots {
            let record = self.records.record_mut(*slot);
            record[FLAGS] = USED | PERSISTED;
            let derived = (record[WELL_FOUNDED] as i64).saturating_add(record[OTHER] as i64);
            let wanted = if self.distinct { derived.min(1) } else { derived };
            if record[MULTIPLICITY] as i64 != wanted {
                record[FLAGS] |= LACKING;
                self.lacking.push(*slot);
            }
        }
        self.slots = slots;
        Ok(())
    }

    /// What changed since the last checkpoint.
    pub fn checkpoint(&mut self) -> Result<Option<TableWrite>> {
        let (mut written, mut deleted, mut unused) = (Vec::new(), Vec::new(), Vec::new());
        for slot in std::mem::take(&mut self.unsaved) {
            let record = self.records.record_mut(slot);
            let is_unused =
                record[MULTIPLICITY] == 0 && record[WELL_FOUNDED] == 0 && record[OTHER] == 0;
            if !is_unused || record[FLAGS] & PERSISTED != 0 {
                written.push(slot);
                deleted.push(is_unused);
            }
            if is_unused {
                unused.push(slot);
            } else {
                record[FLAGS] = USED | PERSISTED | record[FLAGS] & LACKING;
            }
        }
        let mut columns = self.records.key_columns(&written)?;
        for word in STORED {
            columns.push(Arc::new(Int64Array::from_iter_values(
                written.iter().map(|s| self.records.record(*s)[word] as i64),
            )));
        }
        let write = self.table.write(columns, &deleted)?;
        for slot in unused {
            self.records.record_mut(slot)[1..].fill(0);
            self.records.remove(slot);
        }
        self.records.compact(|record| record[FLAGS] & USED != 0);
        Ok(write)
    }

    /// The number of records, including those that have derivations but are not in the result.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        let lists = self.queue.now.capacity()
            + self.queue.next.capacity()
            + self.waiting.capacity()
            + self.unsaved.capacity();
        self.records.memory_bytes() + lists * 4 + self.changed.capacity() * 16
    }
}

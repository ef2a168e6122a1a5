//! Overwrite: a base table. A new row replaces an older one with its key; a delete removes whatever
//! row has the key; a delete of a missing key is ignored.
//!
//! Rows are applied in arrival order, which is statement order. Each change is forwarded at once as
//! -old +new, and the barrier writes the epoch's net change. This needs the old rows, so a chunk's
//! non-resident keys are read before it is applied.
//!
//! A row from a connector may also be partial or stand for TRUNCATE: see action as a weight.

use super::PartialRows;
use crate::state::arena::RowArena;
use crate::state::column::NIL;
use crate::state::eviction::EvictionOrder;
use crate::state::keys::KeyTable;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, Int64Type};
use eddyline_protocol::RowAction;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::key::{canonical, sorted};
use eddyline_types::{Chunk, Error, Result};
use std::collections::{HashMap, VecDeque};

/// Word of a record with the number of the key's row, plus 1; 0: none.
const ROW: usize = 1;
/// Word of a record with the flag below and, above it, when the key was last written, in barriers.
const STATE: usize = 2;
/// It is known whether the key has a row.
const KNOWN: u64 = 1;
/// Rows of one output chunk.
const OUTPUT_ROWS: usize = 4096;
/// Rows read when the shard starts. A table up to this size is fully resident.
const FIRST_ROWS: usize = 1 << 16;

/// The progress of a TRUNCATE.
enum TruncatePhase {
    /// The rows that are not in memory are read, after this table key.
    Reading(Option<Vec<u8>>),
    /// Rows still to delete.
    Deleting(Vec<u32>),
}

/// Materializes a base table with upsert semantics.
pub struct OverwriteMaterializer {
    table: StateTable,
    keys: KeyTable,
    rows: RowArena,
    key_columns: Vec<usize>,
    /// Applied once its keys are resident.
    input: Option<Chunk>,
    /// The remainder of the input chunk, starting at a TRUNCATE.
    rest: Option<Chunk>,
    truncation: Option<TruncatePhase>,
    partial: Option<PartialRows>,
    output: VecDeque<Chunk>,
    /// Keys that lost their row in this epoch.
    vacant: Vec<u32>,
    /// All rows of the table are in memory, so a miss needs no read.
    resident: bool,
    barriers: u64,
    /// Given if the key is a generated ID.
    first_row_id: Option<u64>,
    /// No row has a higher such ID.
    highest_id: Option<u64>,
    /// A large commit is passing. Its rows are not cached.
    is_spilling: bool,
    /// Its rows with new IDs, which nothing can change in this epoch.
    appended: Vec<Chunk>,
    loaded: bool,
    keeps_first: bool,
}

impl OverwriteMaterializer {
    /// A writer of the given table.
    pub fn new(desc: TableDesc) -> Result<Self> {
        let key_columns = desc.key_columns();
        Ok(OverwriteMaterializer {
            keys: Self::key_table(&desc, &key_columns)?,
            rows: RowArena::new(&desc.schema)?,
            table: StateTable::new(desc)?,
            key_columns,
            input: None,
            rest: None,
            truncation: None,
            partial: None,
            output: VecDeque::new(),
            vacant: Vec::new(),
            resident: true,
            barriers: 0,
            first_row_id: None,
            highest_id: None,
            is_spilling: false,
            appended: Vec::new(),
            loaded: false,
            keeps_first: false,
        })
    }

    /// Declares that the key is an ID that only statements generate, from `first_row_id` on.
    pub fn with_row_ids(self, first_row_id: Option<u64>) -> Self {
        OverwriteMaterializer { first_row_id, ..self }
    }

    /// Drops a row whose key exists, instead of replacing the old one.
    pub fn keeping_first(self) -> Self {
        OverwriteMaterializer { keeps_first: true, ..self }
    }

    /// Enables the completion of partial rows.
    pub fn completing(self, partial: Option<PartialRows>) -> Self {
        OverwriteMaterializer { partial, ..self }
    }

    /// Whether a chunk only inserts rows whose generated IDs are above all earlier ones.
    fn has_new_ids(&mut self, chunk: &Chunk) -> bool {
        let Some(highest) = &mut self.highest_id else { return false };
        let mut are_new = chunk.weights().is_none();
        for id in chunk.column(self.key_columns[0]).as_primitive::<Int64Type>().values() {
            are_new &= id.cast_unsigned() > *highest;
            *highest = id.cast_unsigned().max(*highest);
        }
        are_new
    }

    /// Makes the rows up to the first TRUNCATE the input.
    fn accept(&mut self, chunk: Chunk) {
        let weights = chunk.weights().filter(|_| self.partial.is_some()).unwrap_or_default();
        (self.input, self.rest) = match weights
            .iter()
            .position(|weight| *weight == RowAction::Truncate.weight())
        {
            None => (Some(chunk), None),
            Some(0) => {
                self.truncation = Some(TruncatePhase::Reading(None));
                (None, Some(chunk.slice(1, chunk.num_rows() - 1)).filter(|rest| !rest.is_empty()))
            }
            Some(at) => (Some(chunk.slice(0, at)), Some(chunk.slice(at, chunk.num_rows() - at))),
        };
    }

    /// Does the next piece of a TRUNCATE.
    fn truncate(&mut self, truncation: TruncatePhase) -> Result<Option<StateRequest>> {
        match truncation {
            TruncatePhase::Reading(position) if !self.resident => {
                self.truncation = Some(TruncatePhase::Reading(position.clone()));
                return Ok(Some(StateRequest::Read {
                    table: self.table.desc.id,
                    position,
                    limit: FIRST_ROWS,
                }));
            }
            TruncatePhase::Reading(_) => {
                let records = self.keys.words().chunks_exact(self.keys.stride());
                self.truncation = Some(TruncatePhase::Deleting(
                    records.filter(|r| has_row(r)).map(|r| r[ROW] as u32 - 1).collect(),
                ));
            }
            TruncatePhase::Deleting(left) if left.is_empty() => {}
            TruncatePhase::Deleting(mut left) => {
                let rows = left.split_off(left.len().saturating_sub(OUTPUT_ROWS));
                let batch = self.table.batch(self.rows.gather_all(&rows)?, rows.len())?;
                self.apply(&Chunk::new(
                    batch,
                    vec![RowAction::Delete.weight(); rows.len()].into(),
                )?)?;
                self.truncation = Some(TruncatePhase::Deleting(left));
            }
        }
        Ok(None)
    }

    /// Loads a page for a TRUNCATE. Resident keys are skipped, because their state is newer.
    fn load_unknown(&mut self, page: StateRows) -> Result<()> {
        let last_key = page.keys.as_ref().and_then(|keys| keys.iter().next_back().flatten());
        self.truncation = Some(TruncatePhase::Reading(last_key.map(<[u8]>::to_vec)));
        self.resident = page.last;
        let slots = self.slots(page.rows.columns(), page.rows.num_rows())?;
        let unknown: Vec<bool> =
            slots.iter().map(|slot| self.keys.record_mut(*slot)[STATE] & KNOWN == 0).collect();
        self.load(&StateRows {
            rows: arrow::compute::filter_record_batch(&page.rows, &BooleanArray::from(unknown))?,
            ..page
        })
    }

    /// The chunk with its partial rows completed. The rows of its keys are in memory.
    fn completed(&mut self, chunk: Chunk, cx: &mut OpContext) -> Result<Chunk> {
        if self.partial.as_ref().is_none_or(|partial| !partial.are_in(&chunk)) {
            return Ok(chunk);
        }
        let slots = self.slots(chunk.batch().columns(), chunk.num_rows())?;
        let (mut stored, mut numbers) = (HashMap::new(), Vec::new());
        for slot in &slots {
            match self.keys.record_mut(*slot)[ROW] {
                // If its row is dropped, nothing else would remove the key.
                0 => self.vacant.push(*slot),
                row => {
                    stored.insert(*slot, numbers.len());
                    numbers.push(row as u32 - 1);
                }
            }
        }
        let before = self.rows.gather_all(&numbers)?;
        self.partial.as_mut().map_or(Ok(chunk.clone()), |partial| {
            partial.complete(&chunk, &slots, &stored, &before, cx)
        })
    }

    fn key_table(desc: &TableDesc, key_columns: &[usize]) -> Result<KeyTable> {
        let types: Vec<DataType> =
            key_columns.iter().map(|c| desc.schema.field(*c).data_type().clone()).collect();
        KeyTable::new(&types, 2)
    }

    fn slots(&mut self, columns: &[ArrayRef], count: usize) -> Result<Vec<u32>> {
        let keys = self.table.desc.key.iter().map(|key| {
            if key.is_canonical {
                canonical(&columns[key.column])
            } else {
                Ok(columns[key.column].clone())
            }
        });
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let mut slots = Vec::new();
        self.keys.find_or_insert(&keys, count, &mut slots)?;
        Ok(slots)
    }

    /// Requests the rows of a chunk's non-resident keys.
    fn request_state(&mut self, chunk: &Chunk) -> Result<Option<StateRequest>> {
        if self.resident {
            return Ok(None);
        }
        let slots = self.slots(chunk.batch().columns(), chunk.num_rows())?;
        let mut unknown = Vec::new();
        for slot in slots {
            let record = self.keys.record_mut(slot);
            if record[STATE] & KNOWN == 0 {
                record[STATE] |= KNOWN;
                unknown.push(slot);
            }
        }
        if unknown.is_empty() {
            return Ok(None);
        }
        let (keys, _) =
            sorted(&self.table.codec.encode(&self.keys.key_columns(&unknown)?, unknown.len())?)?;
        Ok(Some(StateRequest::Get { table: self.table.desc.id, keys }))
    }

    /// Applies a chunk and queues the changes of the table.
    fn apply(&mut self, chunk: &Chunk) -> Result<()> {
        let slots = self.slots(chunk.batch().columns(), chunk.num_rows())?;
        let mut numbers = Vec::new();
        self.rows.insert(chunk.batch().columns(), None, chunk.num_rows(), false, &mut numbers)?;
        let (mut rows, mut weights) = (Vec::new(), Vec::new());
        let now = self.barriers << 1 | KNOWN;
        for (i, (slot, number)) in slots.iter().zip(&numbers).enumerate() {
            let record = self.keys.record_mut(*slot);
            record[STATE] = now;
            let old = (record[ROW] as u32).wrapping_sub(1);
            let put = chunk.weight(i) > 0;
            if put && old != NIL && (self.keeps_first || self.rows.equal(old, *number)) {
                self.rows.forget(*number);
                continue;
            }
            record[ROW] = if put { u64::from(*number) + 1 } else { 0 };
            if old != NIL {
                rows.push(old);
                weights.push(-1);
                self.rows.set_weight(old, 0);
            }
            if put {
                rows.push(*number);
                weights.push(1);
            } else {
                self.rows.forget(*number);
                self.vacant.push(*slot);
            }
        }
        if rows.is_empty() {
            return Ok(());
        }
        if rows == numbers && weights.iter().all(|w| *w == 1) {
            self.output.push_back(Chunk::append_only(
                self.table.batch(chunk.batch().columns().to_vec(), rows.len())?,
            ));
            return Ok(());
        }
        for start in (0..rows.len()).step_by(OUTPUT_ROWS) {
            let end = (start + OUTPUT_ROWS).min(rows.len());
            let columns = self.rows.gather_all(&rows[start..end])?;
            let batch = self.table.batch(columns, end - start)?;
            self.output.push_back(Chunk::compacted(batch, weights[start..end].to_vec())?);
        }
        Ok(())
    }

    fn write(&mut self, cx: &mut OpContext) -> Result<()> {
        cx.writes.extend(self.rows.checkpoint(&self.table)?);
        if !self.appended.is_empty() {
            let rows = Chunk::concat(&self.table.desc.schema, &std::mem::take(&mut self.appended))?;
            cx.writes.extend(
                self.table.write(rows.batch().columns().to_vec(), &vec![false; rows.num_rows()])?,
            );
        }
        for slot in std::mem::take(&mut self.vacant) {
            let record = self.keys.record_mut(slot);
            if record[ROW] == 0 {
                // A key may have become vacant twice.
                record[ROW] = u64::MAX;
                self.keys.remove(slot);
            }
        }
        self.keys.compact(|record| record[ROW] != 0 && record[ROW] != u64::MAX);
        self.barriers += 1;
        Ok(())
    }

    /// Loads stored rows.
    fn load(&mut self, rows: &StateRows) -> Result<()> {
        let count = rows.rows.num_rows();
        let slots = self.slots(rows.rows.columns(), count)?;
        let mut numbers = Vec::new();
        self.rows.insert(rows.rows.columns(), None, count, true, &mut numbers)?;
        for (slot, number) in slots.iter().zip(numbers) {
            let record = self.keys.record_mut(*slot);
            if record[ROW] != 0 {
                return Err(Error::corruption(format!(
                    "table {} holds two rows of one key",
                    self.table.desc.name
                )));
            }
            record[ROW] = u64::from(number) + 1;
            record[STATE] |= KNOWN;
        }
        Ok(())
    }
}

fn has_row(record: &[u64]) -> bool {
    record[ROW] != 0 && record[ROW] != u64::MAX
}

impl Operator for OverwriteMaterializer {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        if self.has_new_ids(&chunk) && self.is_spilling {
            let chunk = Chunk::append_only(
                self.table.batch(chunk.batch().columns().to_vec(), chunk.num_rows())?,
            );
            self.appended.push(chunk.clone());
            self.output.push_back(chunk);
            return Ok(());
        }
        // A weight of more than 1 is the same row several times: one upsert.
        self.accept(chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if !std::mem::replace(&mut self.loaded, true) {
            return Ok(OperatorStep::Need(vec![StateRequest::Read {
                table: self.table.desc.id,
                position: None,
                limit: FIRST_ROWS,
            }]));
        }
        loop {
            if let Some(chunk) = self.output.pop_front() {
                return Ok(OperatorStep::Emit(chunk));
            }
            if let Some(chunk) = self.input.take() {
                if let Some(request) = self.request_state(&chunk)? {
                    self.input = Some(chunk);
                    return Ok(OperatorStep::Need(vec![request]));
                }
                let chunk = self.completed(chunk, cx)?;
                self.apply(&chunk)?;
            } else if let Some(truncation) = self.truncation.take() {
                if let Some(request) = self.truncate(truncation)? {
                    return Ok(OperatorStep::Need(vec![request]));
                }
            } else if let Some(rest) = self.rest.take() {
                self.accept(rest);
            } else {
                return Ok(OperatorStep::Done);
            }
        }
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        if self.truncation.is_some() {
            return self.load_unknown(rows);
        }
        if self.input.is_none() {
            // The rest of a large table is read when it is needed.
            self.resident = rows.last;
        }
        self.load(&rows)
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if self.highest_id.is_none() {
            self.highest_id = self.first_row_id.map(|first| first.max(barrier.epoch.row_id()));
        }
        if barrier.kind != BarrierKind::Initial {
            self.write(cx)?;
        }
        self.is_spilling = barrier.kind == BarrierKind::Spill;
        if self.is_spilling {
            self.keys = Self::key_table(&self.table.desc, &self.key_columns)?;
            self.rows = RowArena::new(&self.table.desc.schema)?;
            self.resident = false;
        }
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        let held = self.memory_bytes();
        if held <= bytes {
            return Ok(());
        }
        let room = (self.keys.len() as f64 * bytes as f64 / held as f64) as usize;
        let stride = self.keys.stride();
        let mut recent = EvictionOrder::new(
            self.keys.words().chunks_exact(stride).filter(|r| has_row(r)).map(|r| r[STATE] >> 1),
            room,
        );
        self.keys.retain(|record| has_row(record) && recent.keeps(record[STATE] >> 1));
        let mut kept = Vec::with_capacity(self.keys.len());
        for record in self.keys.words_mut().chunks_exact_mut(stride) {
            kept.push(record[ROW] as u32 - 1);
            record[ROW] = kept.len() as u64;
        }
        self.rows.keep(&kept);
        self.resident = false;
        Ok(())
    }

    fn state_rows(&self) -> usize {
        self.keys.len()
    }

    fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + self.rows.memory_bytes()
    }
}

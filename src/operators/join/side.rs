//! One side of a join: its rows in an arena, chained by join key, with match counts where unmatched
//! rows are padded.
//!
//! A retractable side (and one whose rows may repeat) also has an index by the hash of the whole
//! row, so that a retraction finds its row and equal rows are one row with a weight. With a stream
//! key, the rows of a join key are indexed only once it gets a retraction, so a load builds no
//! index.

use super::band::BandIndex;
use crate::state::arena::RowArena;
use crate::state::column::NIL;
use crate::state::hash;
use crate::state::index::{HashIndex, ProbeResult};
use crate::state::keys::KeyTable;
use crate::state::write::StateTable;
use crate::time::expiry::ExpiryRule;
use arrow::array::{ArrayRef, BinaryArray};
use eddyline_protocol::TableDesc;
use eddyline_protocol::TableWrite;
use eddyline_protocol::plan::JoinSide;
use eddyline_types::{Error, Result};

/// The resident rows of one join input.
pub struct JoinSideState {
    table: StateTable,
    key_columns: Vec<usize>,
    /// No row occurs twice at a barrier.
    pub has_stream_key: bool,
    pub rows: RowArena,
    /// The next row with the same join key.
    pub next: Vec<u32>,
    unique: Option<WholeRowIndex>,
    /// For each row, the sum of the weights of the rows that it matches; only where unmatched rows
    /// are padded.
    pub matched: Option<Vec<i64>>,
    /// The interval index of large keys, if the condition compares the sides.
    pub band: Option<BandIndex>,
    /// Bit offset of this side's half of the `HEADS` word: 0 or 32.
    shift: u32,
}

/// An index by whole-row hash, with back links for removal.
#[derive(Default)]
struct WholeRowIndex {
    index: HashIndex,
    hashes: Vec<u32>,
    previous: Vec<u32>,
    /// `NIL` or missing for a row that is not indexed. The rows of a key are all indexed, or none
    /// is.
    slot: Vec<u32>,
    scratch: Vec<u64>,
}

impl WholeRowIndex {
    fn has(&self, row: u32) -> bool {
        self.slot.get(row as usize).is_some_and(|slot| *slot != NIL)
    }

    fn remove(&mut self, row: u32) {
        if self.has(row) {
            self.index.remove(self.hashes[row as usize], row);
            self.slot[row as usize] = NIL;
        }
    }
}

/// Word of a key's record: the first row of the left side (plus 1) in the lower half, of the right
/// side in the upper.
pub const HEADS: usize = 1;
/// The next word: how many rows each side has.
pub const COUNTS: usize = 2;

impl JoinSideState {
    /// An empty side; `padded`: its unmatched rows are output. `port` is 0 for left, 1 for right.
    pub fn new(side: &JoinSide, table: TableDesc, padded: bool, port: usize) -> Result<Self> {
        let appends = side.append_only && !side.stream_key.is_empty();
        Ok(JoinSideState {
            rows: RowArena::new(&side.schema)?,
            table: StateTable::new(table)?,
            key_columns: side.keys.clone(),
            next: Vec::new(),
            has_stream_key: !side.stream_key.is_empty(),
            unique: if appends { None } else { Some(WholeRowIndex::default()) },
            matched: padded.then(Vec::new),
            band: None,
            shift: port as u32 * 32,
        })
    }

    pub fn table(&self) -> &StateTable {
        &self.table
    }

    /// Whether its table is valid only at barriers: it has one row for each stream key, and a new
    /// row may come before the retraction of the old one.
    pub fn replaces_rows(&self) -> bool {
        self.has_stream_key && self.unique.is_some()
    }

    /// The table keys of resident rows.
    pub fn table_keys(&self, rows: &[u32]) -> Result<BinaryArray> {
        let columns = self.table.desc.key.iter().map(|key| self.rows.gather(key.column, rows));
        self.table.codec.encode(&columns.collect::<Result<Vec<_>>>()?, rows.len())
    }

    /// The first row of a key.
    #[inline]
    pub fn head(&self, record: &[u64]) -> u32 {
        ((record[HEADS] >> self.shift) as u32).wrapping_sub(1)
    }

    /// How many rows a key has.
    #[inline]
    pub fn count(&self, record: &[u64]) -> u32 {
        (record[COUNTS] >> self.shift) as u32
    }

    /// The rows of a key.
    pub fn chain(&self, record: &[u64]) -> impl Iterator<Item = u32> {
        let linked = |row: u32| Some(row).filter(|row| *row != NIL);
        std::iter::successors(linked(self.head(record)), move |row| {
            linked(self.next[*row as usize])
        })
    }

    /// Counts a probe and indexes the key if it has become hot. Returns whether the key is in the
    /// band index.
    pub fn note_probe(&mut self, slot: u32, record: &[u64]) -> Result<bool> {
        let count = self.count(record);
        if self.band.as_mut().is_some_and(|band| band.note_probe(slot, count)) {
            for rows in self.chain(record).collect::<Vec<_>>().chunks(super::PAIRS) {
                self.put_in_order(&self.rows.gather_all(rows)?, &vec![slot; rows.len()], rows)?;
            }
        }
        Ok(self.band.as_ref().is_some_and(|band| band.has(slot)))
    }

    /// Adds rows to the band index if their keys are indexed.
    pub fn put_in_order(
        &mut self,
        columns: &[ArrayRef],
        slots: &[u32],
        numbers: &[u32],
    ) -> Result<()> {
        let Some(band) = self.band.as_mut().filter(|band| slots.iter().any(|slot| band.has(*slot)))
        else {
            return Ok(());
        };
        for ((slot, row), interval) in
            slots.iter().zip(numbers).zip(band.intervals(columns, false)?.0)
        {
            if *row != NIL && self.rows.is_live(*row) && band.has(*slot) {
                band.add(*slot, *row, interval);
            }
        }
        Ok(())
    }

    /// Makes a row the first of a key.
    pub fn set_head(&self, record: &mut [u64], row: u32) {
        let half = u64::from(row.wrapping_add(1)) << self.shift;
        record[HEADS] = record[HEADS] & !(u64::from(u32::MAX) << self.shift) | half;
    }

    /// Adds rows with weights to the keys `slots`; `numbers` gets each row's number, or `NIL` where
    /// it cancelled an equal row.
    pub fn insert(
        &mut self,
        keys: &mut KeyTable,
        columns: &[ArrayRef],
        weights: Option<&[i64]>,
        slots: &[u32],
        persisted: bool,
        numbers: &mut Vec<u32>,
    ) -> Result<()> {
        self.rows.insert(columns, weights, slots.len(), persisted, numbers)?;
        let size = self.rows.capacity();
        self.next.resize(size, NIL);
        if let Some(matched) = &mut self.matched {
            matched.resize(size, 0);
            numbers.iter().for_each(|row| matched[*row as usize] = 0);
        }
        let Some(mut unique) = self.unique.take() else {
            if weights.is_some() {
                return Err(Error::internal(format!(
                    "the append-only input of {} has a row of a weight other than 1",
                    self.table.desc.name
                )));
            }
            numbers
                .iter()
                .zip(slots)
                .for_each(|(row, slot)| self.link(keys.record_mut(*slot), *row));
            return Ok(());
        };
        let is_lazy = self.has_stream_key && weights.is_none();
        let mut result = if is_lazy { Ok(()) } else { self.index_keys(&mut unique, keys, slots) };
        if is_lazy && unique.index.len() == 0 {
            numbers
                .iter()
                .zip(slots)
                .for_each(|(row, slot)| self.link(keys.record_mut(*slot), *row));
        } else if result.is_ok() {
            result = self.merge(&mut unique, keys, columns, slots, numbers, is_lazy);
        }
        self.unique = Some(unique);
        result
    }

    #[inline]
    fn link(&mut self, record: &mut [u64], row: u32) {
        self.next[row as usize] = self.head(record);
        self.set_head(record, row);
        record[COUNTS] += 1 << self.shift;
    }

    /// Indexes the rows that these keys already have.
    fn index_keys(
        &mut self,
        unique: &mut WholeRowIndex,
        keys: &mut KeyTable,
        slots: &[u32],
    ) -> Result<()> {
        if unique.index.len() + slots.len() == self.rows.live() {
            return Ok(());
        }
        let (mut rows, mut owners) = (Vec::new(), Vec::new());
        for slot in slots {
            let record = keys.record_mut(*slot);
            if !unique.has(self.head(record)) {
                rows.extend(self.chain(record));
                owners.resize(rows.len(), *slot);
                record[COUNTS] -= u64::from(self.count(record)) << self.shift;
                self.set_head(record, NIL);
            }
        }
        let step = self.rows.batch_rows(super::PAIRS);
        for (rows, owners) in rows.chunks(step).zip(owners.chunks(step)) {
            self.merge(
                unique,
                keys,
                &self.rows.gather_all(rows)?,
                owners,
                &mut rows.to_vec(),
                false,
            )?;
            let copies = rows.iter().filter(|row| !unique.has(**row));
            copies.for_each(|row| self.band.iter_mut().for_each(|band| band.remove(*row)));
        }
        Ok(())
    }

    /// Links rows, and merges equal ones. `is_lazy`: keys that are not indexed stay so.
    fn merge(
        &mut self,
        unique: &mut WholeRowIndex,
        keys: &mut KeyTable,
        columns: &[ArrayRef],
        slots: &[u32],
        numbers: &mut [u32],
        is_lazy: bool,
    ) -> Result<()> {
        let size = self.rows.capacity();
        unique.hashes.resize(size, 0);
        unique.previous.resize(size, NIL);
        unique.slot.resize(size, NIL);
        let mut hashes = std::mem::take(&mut unique.scratch);
        hash::rows(columns, slots.len(), &mut hashes)?;
        unique.index.reserve(slots.len());
        unique.index.touch(hashes.iter().map(|h| (h >> 32) as u32));
        for (i, number) in numbers.iter_mut().enumerate() {
            let hash = (hashes[i] >> 32) as u32;
            let (new, slot) = (*number, slots[i]);
            if is_lazy && !unique.has(self.head(keys.record(slot))) {
                self.link(keys.record_mut(slot), new);
                continue;
            }
            match unique.index.find(hash, |old| self.rows.equal(old, new)) {
                ProbeResult::Vacant(at) => {
                    unique.index.occupy(at, hash, new);
                    unique.hashes[new as usize] = hash;
                    unique.slot[new as usize] = slot;
                    unique.previous[new as usize] = NIL;
                    let record = keys.record_mut(slot);
                    let head = self.head(record);
                    if head != NIL {
                        unique.previous[head as usize] = new;
                    }
                    self.link(record, new);
                }
                ProbeResult::Number(old) => {
                    let weight = self
                        .rows
                        .weight(old)
                        .checked_add(self.rows.weight(new))
                        .ok_or_else(|| Error::internal("weight overflow"))?;
                    self.rows.forget_copy(new, old);
                    self.rows.set_weight(old, weight);
                    *number = old;
                    if weight == 0 {
                        self.unlink(unique, keys, old);
                        unique.remove(old);
                        *number = NIL;
                    }
                }
            }
        }
        unique.scratch = hashes;
        Ok(())
    }

    fn unlink(&mut self, unique: &mut WholeRowIndex, keys: &mut KeyTable, row: u32) {
        let (previous, next) = (unique.previous[row as usize], self.next[row as usize]);
        keys.record_mut(unique.slot[row as usize])[COUNTS] -= 1 << self.shift;
        self.band.iter_mut().for_each(|band| band.remove(row));
        if next != NIL {
            unique.previous[next as usize] = previous;
        }
        if previous == NIL {
            self.set_head(keys.record_mut(unique.slot[row as usize]), next);
        } else {
            self.next[previous as usize] = next;
        }
    }

    /// Evicts the rows of one key. Requires that nothing has changed since the last checkpoint.
    pub fn evict_key(&mut self, record: &mut [u64]) {
        let mut row = self.head(record);
        while row != NIL {
            self.unique.iter_mut().for_each(|unique| unique.remove(row));
            self.band.iter_mut().for_each(|band| band.remove(row));
            self.rows.evict(row);
            record[COUNTS] -= 1 << self.shift;
            row = self.next[row as usize];
        }
        self.set_head(record, NIL);
    }

    /// Evicts all rows except those of the `kept` keys, which are renumbered 0, 1, ... in order.
    /// Returns the first row of each key. Requires that nothing has changed since the last
    /// checkpoint.
    pub fn keep(&mut self, keys: &KeyTable, kept: &[u32]) -> Result<Vec<u32>> {
        let (mut rows, mut heads, mut next, mut slots) =
            (Vec::new(), Vec::with_capacity(kept.len()), Vec::new(), Vec::new());
        for (number, slot) in kept.iter().enumerate() {
            let mut row = self.head(keys.record(*slot));
            heads.push(if row == NIL { NIL } else { rows.len() as u32 });
            while row != NIL {
                rows.push(row);
                slots.push(number as u32);
                row = self.next[row as usize];
                next.push(if row == NIL { NIL } else { rows.len() as u32 });
            }
        }
        self.rows.keep(&rows);
        self.band.iter_mut().for_each(BandIndex::clear);
        if let Some(matched) = &mut self.matched {
            *matched = rows.iter().map(|row| matched[*row as usize]).collect();
        }
        if let Some(unique) = &mut self.unique {
            let indexed: Vec<usize> =
                (0..rows.len()).filter(|row| unique.has(rows[*row])).collect();
            let unset = vec![NIL; indexed.last().map_or(0, |last| last + 1)];
            let mut other = WholeRowIndex {
                slot: unset.clone(),
                previous: unset.clone(),
                hashes: unset,
                ..WholeRowIndex::default()
            };
            other.index.reserve(indexed.len());
            for (row, next) in indexed.into_iter().map(|row| (row, &next[row])) {
                (other.slot[row], other.hashes[row]) =
                    (slots[row], unique.hashes[rows[row] as usize]);
                other.index.insert(other.hashes[row], row as u32);
                if *next != NIL {
                    other.previous[*next as usize] = row as u32;
                }
            }
            *unique = other;
        }
        self.next = next;
        Ok(heads)
    }

    /// Removes the rows that have expired. Returns the keys that have lost their last row on this
    /// side.
    pub fn expire(&mut self, keys: &mut KeyTable, rule: &ExpiryRule<'_>) -> Result<Vec<u32>> {
        let mut gone = self.rows.live_rows();
        let mut expired =
            rule.select(gone.len(), true, &|column| self.rows.gather(column, &gone))?.into_iter();
        gone.retain(|_| expired.next() == Some(true));
        let columns = self.key_columns.iter().map(|column| self.rows.gather(*column, &gone));
        let mut slots = Vec::new();
        keys.find_or_insert(&columns.collect::<Result<Vec<_>>>()?, gone.len(), &mut slots)?;
        slots.iter().for_each(|slot| keys.record_mut(*slot)[COUNTS] -= 1 << self.shift);
        self.band.iter_mut().for_each(|band| gone.iter().for_each(|row| band.remove(*row)));
        slots.sort_unstable();
        slots.dedup();
        if let Some(unique) = &mut self.unique {
            gone.iter().for_each(|row| unique.remove(*row));
        }
        gone.iter().for_each(|row| self.rows.set_weight(*row, 0));
        for slot in &slots {
            let (mut row, mut previous) = (self.head(keys.record(*slot)), NIL);
            while row != NIL {
                let next = self.next[row as usize];
                if self.rows.is_live(row) {
                    self.unique
                        .iter_mut()
                        .filter(|unique| unique.has(row))
                        .for_each(|unique| unique.previous[row as usize] = previous);
                    previous = row;
                } else if previous == NIL {
                    self.set_head(keys.record_mut(*slot), next);
                } else {
                    self.next[previous as usize] = next;
                }
                row = next;
            }
        }
        slots.retain(|slot| self.head(keys.record(*slot)) == NIL);
        Ok(slots)
    }

    /// What changed since the last checkpoint.
    pub fn checkpoint(&mut self) -> Result<Vec<TableWrite>> {
        self.rows.checkpoint(&self.table)
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        let unique = self.unique.as_ref().map_or(0, |u| {
            u.index.memory_bytes()
                + (u.hashes.capacity() + u.previous.capacity() + u.slot.capacity()) * 4
                + u.scratch.capacity() * 8
        });
        self.band.as_ref().map_or(0, BandIndex::memory_bytes)
            + self.rows.memory_bytes()
            + self.next.capacity() * 4
            + unique
            + self.matched.as_ref().map_or(0, |m| m.capacity() * 8)
    }
}

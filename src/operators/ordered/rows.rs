//! The rows of all partitions, each partition in order. A partition is in memory with all its rows
//! or not at all, unless it has [only its head](super::heads) there.

use super::heads::PartitionHeads;
use super::payloads::PayloadColumns;
use crate::StateRequest;
use crate::state::arena::{RowArena, split_weights};
use crate::state::consolidation::{ConsolidatedChunk, ConsolidatedRow};
use crate::state::keys::KeyTable;
use crate::state::resident_keys::ResidentKeys;
use crate::state::write::StateTable;
use crate::time::expiry::ExpiryRule;
use arrow::array::{ArrayRef, BinaryArray, RecordBatch, UInt32Array};
use arrow::compute;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use eddyline_protocol::plan::OrderedRows;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::chunk::{slice_bytes, take_rows};
use eddyline_types::key::{key_order, sorted};
use eddyline_types::{Chunk, Error, KeyField, Result, TableKeyCodec};
use std::ops::Range;
use std::sync::Arc;

/// Word of a partition's record: 1 while it is in use.
const USED: usize = 1;
/// Rows read when the shard starts. A table up to this size is fully resident.
const FIRST_ROWS: usize = 1 << 16;
/// Rows that are gathered and stored at a time: they stay in the cache between the two copies.
const INSERTED_ROWS: usize = 2048;

/// A row's table key. Peers, which tie under ORDER BY, share its first `peers` bytes.
struct SortKey {
    bytes: Box<[u8]>,
    peers: u32,
}

/// The resident partitions of an ordered operator.
pub struct SortedPartitions {
    pub(super) table: StateTable,
    input: SchemaRef,
    partition: Vec<usize>,
    /// Encodes partition and order only.
    peers: (TableKeyCodec, Vec<usize>),
    pub(super) repeats: bool,
    slots: KeyTable,
    /// Rows of each partition, by its slot.
    pub(super) lists: Vec<Vec<u32>>,
    pub(super) rows: RowArena,
    keys: Vec<Option<SortKey>>,
    /// Rows removed since the last checkpoint. Their keys are freed at the next one.
    pub(super) left: Vec<u32>,
    /// Partitions that may be empty.
    vacant: Vec<u32>,
    known: ResidentKeys,
    pub(super) heads: PartitionHeads,
    pub(super) payloads: PayloadColumns,
}

/// How much of a partition is recomputed around a change.
#[derive(Clone, Copy, Debug)]
pub struct RecomputeExtent {
    /// Rows on each side; `None`: all.
    pub margin: Option<usize>,
    /// Peers of changed rows count as changed.
    pub peers: bool,
    /// All rows after the change.
    pub to_end: bool,
}

/// An epoch's net change to one partition.
pub struct PartitionChange {
    /// The partition's slot.
    pub slot: u32,
    added: Vec<u32>,
    /// Rows with their new weights; 0 removes the row.
    weights: Vec<(u32, i64)>,
}

impl PartitionChange {
    pub fn added(&self) -> &[u32] {
        &self.added
    }

    pub fn weights(&self) -> &[(u32, i64)] {
        &self.weights
    }
}

impl SortedPartitions {
    pub fn new(node: &OrderedRows, input: &SchemaRef, desc: TableDesc) -> Result<Self> {
        let types: Vec<DataType> =
            node.partition.iter().map(|c| input.field(*c).data_type().clone()).collect();
        let first = &desc.key[..node.peers];
        let fields = first.iter().map(|k| KeyField {
            data_type: desc.schema.field(k.column).data_type().clone(),
            descending: k.descending,
            nulls_first: k.nulls_first,
            is_canonical: k.is_canonical,
        });
        let codec = TableKeyCodec::new(fields.collect(), desc.distribution)?;
        Ok(SortedPartitions {
            peers: (codec, first.iter().map(|k| k.column).collect()),
            table: StateTable::new(desc)?,
            input: Arc::new(Schema::new(input.fields().clone())),
            partition: node.partition.clone(),
            repeats: node.repeats,
            slots: KeyTable::new(&types, 1)?,
            lists: Vec::new(),
            rows: RowArena::new(input)?,
            keys: Vec::new(),
            left: Vec::new(),
            vacant: Vec::new(),
            known: ResidentKeys::default(),
            heads: PartitionHeads::default(),
            payloads: PayloadColumns::default(),
        })
    }

    /// The first rows of the table, or all if there is one partition only.
    pub fn first_rows(&self) -> StateRequest {
        let table = self.table.desc.id;
        match self.partition.is_empty() {
            true => StateRequest::Load(table),
            false => StateRequest::Read { table, position: None, limit: FIRST_ROWS },
        }
    }

    /// Requests the non-resident partitions of the epoch's rows.
    pub fn request_state(&mut self, epoch: &[Chunk]) -> Result<Option<StateRequest>> {
        if self.known.all() {
            return Ok(None);
        }
        let mut unknown = Vec::new();
        for chunk in epoch {
            let slots = self.slots_of(chunk.batch().columns(), chunk.num_rows())?;
            unknown.extend(self.known.mark_resident(&slots));
        }
        if unknown.is_empty() {
            return Ok(None);
        }
        let (prefixes, _) =
            sorted(&self.table.codec.encode(&self.slots.key_columns(&unknown)?, unknown.len())?)?;
        // These partitions may stay empty.
        self.vacant.extend(unknown);
        let table = self.table.desc.id;
        Ok(Some(StateRequest::Prefixes { table, prefixes }.paged(table)))
    }

    /// Whether all rows are one partition.
    pub fn is_single(&self) -> bool {
        self.partition.is_empty()
    }

    /// For each row, the key prefix of its partition.
    pub fn prefixes(&self, rows: &RecordBatch) -> Result<BinaryArray> {
        let columns = Vec::from_iter(self.partition.iter().map(|at| rows.column(*at).clone()));
        self.table.codec.encode(&columns, rows.num_rows())
    }

    /// A row's partition, as JSON.
    pub fn name_of(&self, rows: &RecordBatch, row: usize) -> Option<String> {
        crate::row_errors::row_json(&rows.project(&self.partition).ok()?, row)
    }

    /// How many rows to gather at a time, up to `most`.
    pub fn batch_rows(&self, most: usize) -> usize {
        let fitting = eddyline_expr::memory::batch_bytes() / self.payloads.row_bytes.max(1);
        self.rows.batch_rows(most.min(fitting).max(1))
    }

    /// Evicts the least recently changed partitions until about `room` remain. Requires that
    /// nothing has changed since the last checkpoint.
    pub fn keep(&mut self, room: usize) -> Result<()> {
        if self.partition.is_empty() {
            return Ok(());
        }
        let used =
            (0..self.slots.slots() as u32).filter(|slot| self.slots.record(*slot)[USED] == 1);
        let kept = self.known.keep(used, room);
        self.keep_slots(&kept);
        Ok(())
    }

    /// Evicts the rows behind the heads, under the same condition.
    pub fn keep_heads(&mut self) {
        if !self.cut_tails() {
            return;
        }
        let mut rows = Vec::new();
        for list in &mut self.lists {
            let first = rows.len() as u32;
            rows.append(list);
            *list = (first..rows.len() as u32).collect();
        }
        self.keys = rows.iter().map(|row| self.keys[*row as usize].take()).collect();
        self.rows.keep(&rows);
    }

    fn keep_slots(&mut self, kept: &[u32]) {
        let mut bounds = std::mem::take(&mut self.heads.bounds);
        let renumbered =
            kept.iter().zip(0..).filter_map(|(old, new)| Some((new, bounds.remove(old)?)));
        self.heads.bounds = renumbered.collect();
        let mut rows = Vec::new();
        self.lists = kept
            .iter()
            .map(|slot| {
                let list = &self.lists[*slot as usize];
                rows.extend_from_slice(list);
                ((rows.len() - list.len()) as u32..rows.len() as u32).collect()
            })
            .collect();
        self.keys = rows.iter().map(|row| self.keys[*row as usize].take()).collect();
        self.rows.keep(&rows);
        self.slots.keep(kept);
    }

    /// See [`crate::Operator::expire`].
    pub fn expire(&mut self, rule: &ExpiryRule<'_>) -> Result<bool> {
        let all = self.lists.concat();
        let mut expired =
            rule.select(all.len(), true, &|column| self.rows.gather(column, &all))?.into_iter();
        for (list, slot) in self.lists.iter_mut().zip(0..).filter(|(list, _)| !list.is_empty()) {
            for row in list.extract_if(.., |_| expired.next() == Some(true)) {
                self.rows.set_weight(row, 0);
                self.left.push(row);
            }
            self.vacant.extend(list.is_empty().then_some(slot));
        }
        Ok(self.known.all() && self.heads.bounds.is_empty())
    }

    /// For each partition, the length of the key prefix that its rows share.
    pub fn prefix_lengths(&self, slots: &[u32]) -> Result<Vec<usize>> {
        let prefixes = self.table.codec.encode(&self.slots.key_columns(slots)?, slots.len())?;
        Ok(prefixes.offsets().lengths().collect())
    }

    /// A row's partition and order, in key encoding.
    pub fn order_bytes(&self, row: u32) -> &[u8] {
        self.key(row).map_or(&[], |key| &key.bytes[..key.peers as usize])
    }

    /// A partition's rows.
    pub fn list(&self, slot: u32) -> &[u32] {
        &self.lists[slot as usize]
    }

    /// The partition columns of slots.
    pub fn group_columns(&self, slots: &[u32]) -> Result<Vec<ArrayRef>> {
        self.slots.key_columns(slots)
    }

    /// An empty change to the single partition of an operator without partition columns.
    pub fn unchanged(&mut self) -> Result<PartitionChange> {
        let slot = self.slots_of(&[], 1)?[0];
        Ok(PartitionChange { slot, added: Vec::new(), weights: Vec::new() })
    }

    /// The multiplicity of a row.
    pub fn weight(&self, row: u32) -> i64 {
        self.rows.weight(row)
    }

    /// Whether two rows tie under ORDER BY.
    pub fn are_peers(&self, a: u32, b: u32) -> bool {
        let part = |row: u32| self.key(row).map(|k| &k.bytes[..k.peers as usize]);
        part(a) == part(b)
    }

    /// Whether a row comes before another one of its partition.
    pub fn is_before(&self, a: u32, b: u32) -> bool {
        self.bytes(a) < self.bytes(b)
    }

    /// One column of rows.
    pub fn gather(&self, column: usize, rows: &[u32]) -> Result<ArrayRef> {
        self.rows.gather(column, rows)
    }

    /// All columns of rows.
    pub fn gather_all(&self, rows: &[u32]) -> Result<Vec<ArrayRef>> {
        self.rows.gather_all(rows)
    }

    fn key(&self, row: u32) -> Option<&SortKey> {
        self.keys[row as usize].as_ref()
    }

    pub(super) fn bytes(&self, row: u32) -> &[u8] {
        self.key(row).map_or(&[], |k| &k.bytes)
    }

    /// Adds rows to the arena and remembers their keys; they are in no list yet.
    fn insert(
        &mut self,
        columns: &[ArrayRef],
        keys: &BinaryArray,
        weights: &[i64],
        persisted: bool,
    ) -> Result<Vec<u32>> {
        let mut numbers = Vec::new();
        self.rows.insert(columns, Some(weights), weights.len(), persisted, &mut numbers)?;
        let peers: Vec<ArrayRef> = self.peers.1.iter().map(|c| columns[*c].clone()).collect();
        let peers = self.peers.0.encode(&peers, weights.len())?;
        self.keys.resize_with(self.rows.capacity(), || None);
        for (i, number) in numbers.iter().enumerate() {
            self.keys[*number as usize] =
                Some(SortKey { bytes: keys.value(i).into(), peers: peers.value_length(i) as u32 });
        }
        Ok(numbers)
    }

    pub(super) fn slots_of(&mut self, columns: &[ArrayRef], rows: usize) -> Result<Vec<u32>> {
        let keys: Vec<ArrayRef> = self.partition.iter().map(|c| columns[*c].clone()).collect();
        self.slots_of_keys(&keys, rows)
    }

    fn slots_of_keys(&mut self, keys: &[ArrayRef], rows: usize) -> Result<Vec<u32>> {
        let mut slots = Vec::new();
        self.slots.find_or_insert(keys, rows, &mut slots)?;
        let size = self.slots.slots();
        if self.lists.len() < size {
            self.lists.resize_with(size, Vec::new);
        }
        slots.iter().for_each(|slot| self.slots.record_mut(*slot)[USED] = 1);
        Ok(slots)
    }

    pub(super) fn find(&self, slot: u32, key: &[u8]) -> Option<u32> {
        let list = &self.lists[slot as usize];
        list.binary_search_by(|row| self.bytes(*row).cmp(key)).ok().map(|i| list[i])
    }

    /// Consolidates an epoch's deltas by partition, without applying them.
    pub fn changes(&mut self, epoch: Vec<Chunk>) -> Result<Vec<PartitionChange>> {
        if epoch.is_empty() {
            return Ok(Vec::new());
        }
        let ConsolidatedChunk { rows, keys, order } =
            ConsolidatedChunk::of(&self.table, &self.input, epoch)?;
        let picks = UInt32Array::from_iter_values(order.iter().map(|l| l.row));
        let partition = self
            .partition
            .iter()
            .map(|c| compute::take(rows.column(*c), &picks, None))
            .collect::<Result<Vec<_>, _>>()?;
        let slots = self.slots_of_keys(&partition, order.len())?;
        // New rows, by position among the consolidated rows.
        let mut fresh: Vec<(usize, u32, i64)> = Vec::new();
        let key = |i: usize| keys.value(order[i].row as usize);
        let mut changes: Vec<PartitionChange> = Vec::new();
        for (i, (ConsolidatedRow { row, weight, repeats }, slot)) in
            order.iter().zip(&slots).enumerate()
        {
            if changes.last().is_none_or(|c| c.slot != *slot) {
                changes.push(PartitionChange {
                    slot: *slot,
                    added: Vec::new(),
                    weights: Vec::new(),
                });
            }
            let change = changes.last_mut().expect("one was pushed");
            let stored = self.find(*slot, keys.value(*row as usize));
            match stored {
                // Equal keys imply equal rows here, except for the sign of zero.
                Some(old) if self.repeats => {
                    match change.weights.last_mut().filter(|(r, _)| *repeats && *r == old) {
                        Some((_, sum)) => *sum += weight,
                        None => change.weights.push((old, self.rows.weight(old) + weight)),
                    }
                }
                Some(old) if *weight < 0 => change.weights.push((old, 0)),
                None if self.repeats
                    && fresh.last().is_some_and(|(last, ..)| key(*last) == key(i)) =>
                {
                    fresh.last_mut().expect("it is there").2 += weight;
                }
                Some(_) | None if *weight > 0 => fresh.push((i, changes.len() as u32 - 1, *weight)),
                _ => {
                    return Err(Error::internal(format!(
                        "a row left table {} and was not in it",
                        self.table.desc.name
                    )));
                }
            }
        }
        let picks = UInt32Array::from_iter_values(fresh.iter().map(|(i, ..)| order[*i].row));
        let added = take_rows(rows.batch(), &picks)?;
        let fresh_keys = BinaryArray::from_iter_values(
            fresh.iter().map(|(i, ..)| keys.value(order[*i].row as usize)),
        );
        let weights: Vec<i64> = fresh.iter().map(|(.., w)| *w).collect();
        let numbers = self.insert(added.columns(), &fresh_keys, &weights, false)?;
        for ((_, change, _), number) in fresh.iter().zip(numbers) {
            changes[*change as usize].added.push(number);
        }
        Ok(changes)
    }

    /// [`SortedPartitions::changes`] for append-only rows of which only the first `limit` of a
    /// partition matter. Rows are chosen by their keys alone, so the other columns of those that
    /// lose are never copied.
    pub fn first_changes(
        &mut self,
        epoch: Vec<Chunk>,
        limit: usize,
    ) -> Result<Vec<PartitionChange>> {
        if self.repeats || epoch.is_empty() || epoch.iter().any(|chunk| chunk.weights().is_some()) {
            return self.changes(epoch);
        }
        let parts = |column: usize| {
            epoch.iter().map(|chunk| chunk.column(column).as_ref()).collect::<Vec<_>>()
        };
        let key_columns = self
            .table
            .desc
            .key
            .iter()
            .map(|key| compute::concat(&parts(key.column)))
            .collect::<Result<Vec<_>, _>>()?;
        let places: Vec<(u32, u32)> = (0..)
            .zip(&epoch)
            .flat_map(|(at, chunk)| (0..chunk.num_rows() as u32).map(move |row| (at, row)))
            .collect();
        let keys = self.table.codec.encode(&key_columns, places.len())?;
        let slots = self.slots_of_keys(&key_columns[..self.partition.len()], places.len())?;
        let (mut changes, mut winners) = (Vec::new(), Vec::new());
        for run in key_order(&keys).rows.chunk_by(|a, b| slots[*a as usize] == slots[*b as usize]) {
            let (slot, before) = (slots[run[0] as usize], winners.len());
            // The n-th new row qualifies if it sorts before the stored row that it would displace.
            let list = &self.lists[slot as usize];
            let wins = |(row, last): &(&u32, usize)| {
                list.get(*last).is_none_or(|last| keys.value(**row as usize) < self.bytes(*last))
            };
            winners.extend(
                run.iter().zip((0..limit).rev()).take_while(wins).map(|(row, _)| *row as usize),
            );
            self.vacant.extend((limit == 0).then_some(slot));
            changes.extend((winners.len() > before).then(|| PartitionChange {
                slot,
                added: vec![0; winners.len() - before],
                weights: Vec::new(),
            }));
        }
        let mut numbers = Vec::with_capacity(winners.len());
        for piece in winners.chunks(INSERTED_ROWS) {
            let picks: Vec<(usize, usize)> = piece
                .iter()
                .map(|row| (places[*row].0 as usize, places[*row].1 as usize))
                .collect();
            let columns = (0..self.input.fields().len())
                .map(|at| compute::interleave(&parts(at), &picks))
                .collect::<Result<Vec<_>, _>>()?;
            let keys = BinaryArray::from_iter_values(piece.iter().map(|row| keys.value(*row)));
            numbers.extend(self.insert(&columns, &keys, &vec![1; piece.len()], false)?);
        }
        changes
            .iter_mut()
            .flat_map(|change| &mut change.added)
            .zip(numbers)
            .for_each(|(added, number)| *added = number);
        Ok(changes)
    }

    /// The range of a partition that a change affects. Called before and after applying it; rows
    /// outside the range are identical.
    pub fn affected_range(&self, change: &PartitionChange, reach: RecomputeExtent) -> Range<usize> {
        let list = &self.lists[change.slot as usize];
        let Some(margin) = reach.margin else { return 0..list.len() };
        let keys = || {
            change
                .added
                .iter()
                .chain(change.weights.iter().map(|(row, _)| row))
                .filter_map(|row| self.key(*row))
        };
        let by_bytes = |a: &&SortKey, b: &&SortKey| a.bytes.cmp(&b.bytes);
        let (Some(first), Some(last)) = (keys().min_by(by_bytes), keys().max_by(by_bytes)) else {
            return 0..0;
        };
        let seen = |key: &SortKey| if reach.peers { key.peers as usize } else { key.bytes.len() };
        let (first, last) = (&first.bytes[..seen(first)], &last.bytes[..seen(last)]);
        let cut = |row: u32| {
            let bytes = self.bytes(row);
            &bytes[..bytes.len().min(last.len())]
        };
        let start = list.partition_point(|row| self.bytes(*row) < first).saturating_sub(margin);
        if reach.to_end {
            return start..list.len();
        }
        let behind = if reach.peers {
            list.partition_point(|row| cut(*row) <= last)
        } else {
            list.partition_point(|row| self.bytes(*row) <= last)
        };
        let mut end = (behind + margin).min(list.len());
        while reach.peers
            && end > behind
            && end < list.len()
            && self.are_peers(list[end - 1], list[end])
        {
            end += 1;
        }
        start..end
    }

    /// The rows of a change with their weight deltas. Call this before applying it.
    pub fn deltas<'a>(
        &'a self,
        change: &'a PartitionChange,
    ) -> impl Iterator<Item = (u32, i64)> + 'a {
        let added = change.added.iter().map(|row| (*row, self.rows.weight(*row)));
        added.chain(
            change.weights.iter().map(|(row, weight)| (*row, weight - self.rows.weight(*row))),
        )
    }

    /// How many entries of its list a change removes.
    pub fn leaving(&self, change: &PartitionChange) -> usize {
        change.weights.iter().filter(|(_, weight)| *weight == 0).count()
    }

    /// Applies a change to its partition.
    pub fn apply(&mut self, change: &PartitionChange) -> Result<()> {
        let mut list = std::mem::take(&mut self.lists[change.slot as usize]);
        // For few changes, individual edits move less memory than a full pass.
        let few = (change.added.len() + change.weights.len()) * 16 < list.len();
        for (row, weight) in &change.weights {
            if *weight < 0 {
                return Err(Error::internal(format!(
                    "table {} would hold a row with a negative multiplicity",
                    self.table.desc.name
                )));
            }
            self.rows.set_weight(*row, *weight);
            if *weight == 0 {
                self.left.push(*row);
                if few
                    && let Ok(at) = list.binary_search_by(|r| self.bytes(*r).cmp(self.bytes(*row)))
                {
                    list.remove(at);
                }
            }
        }
        if few {
            for row in &change.added {
                let at = list.partition_point(|r| self.is_before(*r, *row));
                list.insert(at, *row);
            }
        } else {
            list.retain(|r| self.rows.weight(*r) != 0);
            list.extend(&change.added);
            // Two runs in order: the sort merges them.
            list.sort_by(|a, b| self.bytes(*a).cmp(self.bytes(*b)));
        }
        if list.is_empty() {
            self.vacant.push(change.slot);
        }
        self.lists[change.slot as usize] = list;
        Ok(())
    }

    /// Removes a partition's rows from position `len` on.
    pub fn truncate(&mut self, slot: u32, len: usize) {
        for row in self.lists[slot as usize].drain(len..) {
            self.rows.set_weight(row, 0);
            self.left.push(row);
        }
    }

    /// Loads stored rows, without their payloads if memory `is_short`. Returns what they take.
    pub fn load(&mut self, batch: &RecordBatch, is_short: bool) -> Result<usize> {
        let (columns, weights) = split_weights(batch)?;
        let keys = self.table.keys(&columns, weights.len())?;
        let slots = self.slots_of(&columns, weights.len())?;
        let numbers = self.insert(&columns, &keys, &weights, true)?;
        let payload_bytes = self.payload_bytes(&columns);
        let is_dropped =
            is_short && self.drop_payloads(&numbers, payload_bytes / numbers.len().max(1));
        for (slot, row) in slots.iter().zip(numbers) {
            let list = &self.lists[*slot as usize];
            // Tables are read in the order of their keys.
            let at = if list.last().is_none_or(|last| self.is_before(*last, row)) {
                list.len()
            } else {
                list.partition_point(|r| self.is_before(*r, row))
            };
            self.lists[*slot as usize].insert(at, row);
        }
        Ok(slice_bytes(batch) - if is_dropped { payload_bytes } else { 0 })
    }

    /// What changed since the last checkpoint.
    pub fn checkpoint(&mut self) -> Result<Vec<TableWrite>> {
        let writes = self.rows.checkpoint(&self.table)?;
        for row in self.left.drain(..) {
            self.keys[row as usize] = None;
        }
        for slot in std::mem::take(&mut self.vacant) {
            let record = self.slots.record_mut(slot);
            // It may have become vacant twice, or have got rows again.
            let is_empty =
                self.lists[slot as usize].is_empty() && !self.heads.bounds.contains_key(&slot);
            if record[USED] == 1 && is_empty {
                record[USED] = 0;
                self.lists[slot as usize] = Vec::new();
                self.slots.remove(slot);
                self.known.remove(slot);
            }
        }
        self.slots.compact(|record| record[USED] == 1);
        self.known.checkpointed();
        Ok(writes)
    }

    /// Number of partitions held.
    pub fn partitions(&self) -> usize {
        self.slots.len()
    }

    /// Number of rows held.
    pub fn len(&self) -> usize {
        self.rows.live()
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        let width = self.keys.iter().flatten().next().map_or(0, |k| k.bytes.len() + 16);
        // Lists are three quarters full, and the shortest takes 16 bytes.
        let lists = self.lists.capacity() * 24 + self.slots.len() * 12 + self.rows.live() * 16 / 3;
        self.rows.memory_bytes()
            + self.slots.memory_bytes()
            + lists
            + self.keys.capacity() * (24 + width)
    }
}

//! The k-way merge of sorted blocks: for every key the newest row at or below an epoch, in
//! ascending or descending key order.
//!
//! The merge does no I/O: it reports which inputs need a block, and [`crate::source`] reads them.
//! It compares 16-byte key prefixes held as integers, picks by a tournament tree, and gathers rows
//! columnwise; a stretch of rows that meets no competitor is passed on as a slice. No allocation
//! per row.

use crate::block::{self, BlockEpochs, SortedBlock, prefix};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::compute::{concat, interleave};
use eddyline_types::{Epoch, Error, Result};
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(crate) struct MergeOptions {
    /// Rows of later epochs are not seen.
    pub visible: Epoch,
    /// Bounds of the keys.
    pub range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// Whether deleted keys are emitted as tombstones or dropped.
    pub keep_tombstones: bool,
    /// Descending keys.
    pub reverse: bool,
    /// Whether the output needs keys; without, they are empty.
    pub keys: bool,
    /// Approximate number of rows per output block.
    pub batch_rows: usize,
    /// The same in bytes of values whose length varies.
    pub batch_bytes: usize,
    /// Longest stretch that is passed on as one slice, uncopied.
    pub slice_rows: usize,
    /// All output rows get this epoch.
    pub epoch: Epoch,
    /// Also emits every version newer than this, with its own epoch; all versions of a key are in
    /// one block. Forward only.
    pub history: Option<Epoch>,
}

/// The result of one merge step.
pub(crate) enum MergeStep {
    /// Some inputs have no block: feed those of [`BlockMerger::take_needed`].
    Need,
    /// The next rows.
    Out(SortedBlock),
    /// All inputs are at their end.
    Done,
}

/// One sorted input. At most one of its blocks is current.
struct MergeCursor {
    block: Option<Arc<SortedBlock>>,
    /// Position of the current block among those of the pending output, if it is there.
    slot: Option<u32>,
    /// The rows that are left: `start..end`.
    start: usize,
    end: usize,
    /// The row that competes.
    row: usize,
    /// Reverse: the first row of the competing key (all versions of it leave together).
    group: usize,
    /// The first 16 bytes of the competing key.
    prefix: u128,
    /// The competing row's epoch.
    epoch: Epoch,
    /// [`SortedBlock::variable_row_bytes`] of the block.
    row_bytes: usize,
}

/// Consecutive rows of one block in the output.
struct RowSpan {
    slot: u32,
    start: u32,
    len: u32,
}

/// The last key that was emitted or found deleted. Its older versions are skipped.
#[derive(Default)]
struct LastKey {
    prefix: u128,
    epoch: Epoch,
    /// Where the key is, or the key itself after its block left.
    place: Option<(u32, u32)>,
    owned: Option<Vec<u8>>,
}

/// A tournament tree over sorted inputs.
pub(crate) struct BlockMerger {
    options: MergeOptions,
    inputs: Vec<MergeCursor>,
    /// Tournament: node 1 is the winner, leaf `leaves + i` is input `i`.
    tree: Vec<u32>,
    leaves: usize,
    needed: Vec<usize>,
    /// Blocks of the pending output.
    held: Vec<Arc<SortedBlock>>,
    stretches: Vec<RowSpan>,
    pending: usize,
    pending_bytes: usize,
    held_rows: usize,
    last: LastKey,
    /// How often the same input won in a row.
    streak: (usize, u32),
}

/// [`MergeOptions::batch_bytes`] of compactions and spilled runs.
pub(crate) const BATCH_BYTES: usize = 2 << 20;
/// Wins in a row before a longer stretch is looked for: the search costs a few comparisons.
const STREAK: u32 = 3;
/// Blocks held at most by pending output, beside the current one of each input.
const HELD_BLOCKS: usize = 128;
/// The same in rows, for large blocks.
const HELD_ROWS: usize = 1 << 16;

impl BlockMerger {
    /// No two inputs may have the same key at the same epoch.
    pub(crate) fn new(inputs: usize, options: MergeOptions) -> Self {
        let leaves = inputs.next_power_of_two().max(1);
        let mut tree = vec![0u32; leaves * 2];
        for leaf in 0..leaves {
            tree[leaves + leaf] = leaf as u32;
        }
        // Every node must point to a leaf of its own subtree, even an unused one: a match won by
        // another leaf would never be replayed.
        for node in (1..leaves).rev() {
            tree[node] = tree[node * 2];
        }
        let empty = || MergeCursor {
            block: None,
            slot: None,
            start: 0,
            end: 0,
            row: 0,
            group: 0,
            prefix: 0,
            epoch: Epoch::ZERO,
            row_bytes: 0,
        };
        BlockMerger {
            options,
            inputs: (0..inputs).map(|_| empty()).collect(),
            tree,
            leaves,
            needed: (0..inputs).collect(),
            held: vec![],
            stretches: vec![],
            pending: 0,
            pending_bytes: 0,
            held_rows: 0,
            last: LastKey::default(),
            streak: (usize::MAX, 0),
        }
    }

    /// The inputs that need their next block; each must be fed, with `None` at its end.
    pub(crate) fn take_needed(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.needed)
    }

    /// The bytes of an input's current block.
    pub(crate) fn input_bytes(&self, input: usize) -> usize {
        self.inputs[input].block.as_deref().map_or(0, SortedBlock::memory_bytes)
    }

    /// Gives an input its next block (the one before in reverse).
    pub(crate) fn feed(&mut self, input: usize, block: Option<Arc<SortedBlock>>) {
        if let Some(block) = block {
            let rows = block.range(&self.options.range.0, &self.options.range.1);
            let slot = &mut self.inputs[input];
            (slot.start, slot.end, slot.slot) = (rows.start, rows.end, None);
            slot.row_bytes = block.variable_row_bytes();
            slot.block = Some(block);
            self.settle(input);
        }
        self.replay(input);
    }

    /// Advances until output is ready or an input needs a block.
    pub(crate) fn step(&mut self) -> Result<MergeStep> {
        loop {
            let is_full = self.pending >= self.options.batch_rows
                || self.pending_bytes >= self.options.batch_bytes
                || self.held.len() >= HELD_BLOCKS + self.inputs.len()
                || self.held_rows >= HELD_ROWS && self.held.len() > 2 * self.inputs.len();
            if is_full && self.options.history.is_none() {
                return self.flush();
            }
            if !self.needed.is_empty() {
                return Ok(MergeStep::Need);
            }
            let winner = self.tree[1] as usize;
            if self.inputs.get(winner).is_none_or(|i| i.block.is_none()) {
                return if self.pending > 0 { self.flush() } else { Ok(MergeStep::Done) };
            }
            if self.is_last_key(winner) {
                if self.inputs[winner].epoch == self.last.epoch {
                    return Err(Error::internal("a key was written twice in one epoch"));
                }
                if self.is_past(self.last.epoch) {
                    self.emit(winner, 1);
                } else {
                    self.advance(winner, 1);
                }
                continue;
            }
            if is_full {
                return self.flush();
            }
            self.streak =
                if self.streak.0 == winner { (winner, self.streak.1 + 1) } else { (winner, 0) };
            let rows = if self.streak.1 >= STREAK || self.inputs.len() == 1 {
                self.stretch(winner)
            } else {
                1
            };
            if rows >= self.options.batch_rows && self.pending > 0 {
                return self.flush();
            }
            self.emit(winner, rows);
        }
    }

    /// Whether this epoch is within the retained history, so that the versions it supersedes are
    /// kept too.
    fn is_past(&self, epoch: Epoch) -> bool {
        self.options.history.is_some_and(|horizon| epoch > horizon)
    }

    /// Finds the row of an input that competes next, or asks for its next block.
    fn settle(&mut self, input: usize) {
        let visible = self.options.visible;
        let slot = &mut self.inputs[input];
        let Some(block) = &slot.block else { return };
        let found = match &block.epochs {
            BlockEpochs::Same(epoch) if *epoch > visible => None,
            BlockEpochs::Same(_) if slot.start == slot.end => None,
            BlockEpochs::Same(_) => Some(if self.options.reverse {
                (slot.end - 1, slot.end - 1)
            } else {
                (slot.start, slot.start)
            }),
            BlockEpochs::Each(epochs) if !self.options.reverse => {
                let row = (slot.start..slot.end).find(|row| epochs[*row] <= visible.0);
                slot.start = row.unwrap_or(slot.end);
                row.map(|row| (row, row))
            }
            BlockEpochs::Each(epochs) => loop {
                if slot.start == slot.end {
                    break None;
                }
                let last = slot.end - 1;
                let first = (slot.start..last)
                    .rev()
                    .take_while(|row| block.key(*row) == block.key(last))
                    .last()
                    .unwrap_or(last);
                match (first..=last).find(|row| epochs[*row] <= visible.0) {
                    Some(row) => break Some((row, first)),
                    None => slot.end = first,
                }
            },
        };
        match found {
            Some((row, group)) => {
                (slot.row, slot.group) = (row, group);
                slot.prefix = prefix(&block.keys, row);
                slot.epoch = block.epoch(row);
            }
            None => {
                slot.block = None;
                slot.slot = None;
                self.needed.push(input);
            }
        }
    }

    /// Whether input `a` sorts before input `b`.
    fn before(&self, a: u32, b: u32) -> bool {
        let side = |i: u32| {
            self.inputs
                .get(i as usize)
                .and_then(|input| input.block.as_deref().map(|block| (input, block)))
        };
        let ((x, left), (y, right)) = match (side(a), side(b)) {
            (Some(x), Some(y)) => (x, y),
            (x, _) => return x.is_some(),
        };
        let order = x.prefix.cmp(&y.prefix).then_with(|| left.key(x.row).cmp(right.key(y.row)));
        let order = if self.options.reverse { order.reverse() } else { order };
        order.then_with(|| y.epoch.cmp(&x.epoch)) == Ordering::Less
    }

    /// Updates the tree from one input's leaf to the root.
    fn replay(&mut self, input: usize) {
        let mut node = (self.leaves + input) / 2;
        while node > 0 {
            let (left, right) = (self.tree[node * 2], self.tree[node * 2 + 1]);
            self.tree[node] = if self.before(right, left) { right } else { left };
            node /= 2;
        }
    }

    fn is_last_key(&self, input: usize) -> bool {
        let slot = &self.inputs[input];
        if slot.prefix != self.last.prefix {
            return false;
        }
        let Some(block) = &slot.block else { return false };
        let key = block.key(slot.row);
        match (&self.last.place, &self.last.owned) {
            (Some((held, row)), _) => self.held[*held as usize].key(*row as usize) == key,
            (None, Some(owned)) => owned == key,
            (None, None) => false,
        }
    }

    /// How many rows of the winner can go out before another input's key comes, at least 1.
    fn stretch(&self, winner: usize) -> usize {
        let slot = &self.inputs[winner];
        let Some(block) = slot.block.as_deref() else { return 1 };
        let plain = matches!(block.epochs, BlockEpochs::Same(_))
            && (block.tombstones.is_none() || self.options.keep_tombstones);
        if !plain {
            return 1;
        }
        let fitting = (self.options.batch_bytes / slot.row_bytes.max(1)).max(1);
        let left = (slot.end - slot.start).min(self.options.slice_rows).min(fitting);
        let Some(rival) = self.rival(winner) else { return left };
        let rival = &self.inputs[rival];
        let Some(rival_key) = rival.block.as_deref().map(|b| b.key(rival.row)) else { return left };
        // The n-th row from here (0: the competing one).
        let wins = |n: usize| {
            let key = if self.options.reverse {
                block.key(slot.end - 1 - n)
            } else {
                block.key(slot.start + n)
            };
            if self.options.reverse { key > rival_key } else { key < rival_key }
        };
        // The competing row goes out even when its key is the rival's too (an older version of it
        // waits there).
        if left == 1 || wins(left - 1) {
            return left;
        }
        // Exponential, then binary: `low` wins, `high` does not.
        let (mut low, mut high) = (0, 1);
        while wins(high) {
            low = high;
            high = (high * 2).min(left - 1);
        }
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if wins(middle) { low = middle } else { high = middle }
        }
        low + 1
    }

    /// The runner-up: the best of the inputs that lost to the winner.
    fn rival(&self, winner: usize) -> Option<usize> {
        let mut best: Option<u32> = None;
        let mut node = self.leaves + winner;
        while node > 1 {
            let other = self.tree[node ^ 1];
            let alive = self.inputs.get(other as usize).is_some_and(|i| i.block.is_some());
            if alive && best.is_none_or(|b| self.before(other, b)) {
                best = Some(other);
            }
            node /= 2;
        }
        best.map(|b| b as usize)
    }

    /// Puts rows of the winner into the pending output and moves it on.
    fn emit(&mut self, winner: usize, rows: usize) {
        let slot = &mut self.inputs[winner];
        let Some(block) = &slot.block else { return };
        let held = *slot.slot.get_or_insert_with(|| {
            self.held.push(block.clone());
            self.held_rows += block.len();
            self.held.len() as u32 - 1
        });
        let (start, end_row) = match (self.options.reverse, rows) {
            (_, 1) => (slot.row, slot.row),
            (false, _) => (slot.start, slot.start + rows - 1),
            (true, _) => (slot.end - rows, slot.end - rows),
        };
        let is_past = self.options.history.is_some_and(|horizon| slot.epoch > horizon);
        if rows > 1 || self.options.keep_tombstones || is_past || !block.is_tombstone(slot.row) {
            self.pending += rows;
            self.pending_bytes += rows * slot.row_bytes;
            match self.stretches.last_mut() {
                Some(last)
                    if !self.options.reverse
                        && last.slot == held
                        && (last.start + last.len) as usize == start =>
                {
                    last.len += rows as u32
                }
                _ => self.stretches.push(RowSpan {
                    slot: held,
                    start: start as u32,
                    len: rows as u32,
                }),
            }
        }
        self.last.place = Some((held, end_row as u32));
        self.last.prefix = if rows == 1 { slot.prefix } else { prefix(&block.keys, end_row) };
        self.last.epoch = slot.epoch;
        self.advance(winner, rows);
    }

    fn advance(&mut self, input: usize, rows: usize) {
        let slot = &mut self.inputs[input];
        if !self.options.reverse {
            slot.start = slot.row + rows;
        } else if rows > 1 {
            slot.end -= rows;
        } else {
            slot.end = slot.group;
        }
        self.settle(input);
        self.replay(input);
    }

    fn flush(&mut self) -> Result<MergeStep> {
        if let Some((held, row)) = self.last.place.take() {
            self.last.owned = Some(self.held[held as usize].key(row as usize).to_vec());
        }
        let out = self.gather()?;
        self.held.clear();
        self.held_rows = 0;
        self.stretches.clear();
        self.pending = 0;
        self.pending_bytes = 0;
        for input in &mut self.inputs {
            input.slot = None;
        }
        match out {
            Some(block) => Ok(MergeStep::Out(block)),
            None => self.step(),
        }
    }

    /// The pending rows as one block.
    fn gather(&self) -> Result<Option<SortedBlock>> {
        let Some(first) = self.stretches.first() else { return Ok(None) };
        let slot = |s: &RowSpan| &self.held[s.slot as usize];
        let forward = !self.options.reverse || self.stretches.iter().all(|s| s.len == 1);
        let keeps_tombstones = self.options.keep_tombstones || self.options.history.is_some();
        let any_tombstone =
            keeps_tombstones && self.stretches.iter().any(|s| slot(s).tombstones.is_some());
        let epochs = self.epochs();
        if self.stretches.len() == 1 && forward {
            let mut block = slot(first).slice(first.start as usize, first.len as usize);
            block.epochs = epochs;
            if !any_tombstone {
                block.tombstones = None;
            }
            return Ok(Some(block));
        }
        let gatherer = if forward && self.pending >= self.stretches.len() * 16 {
            GatherStrategy::Slices
        } else {
            GatherStrategy::Rows(self.indices())
        };
        let column = |get: &dyn Fn(&SortedBlock) -> &dyn Array| -> Result<ArrayRef> {
            let arrays: Vec<&dyn Array> = self.held.iter().map(|b| get(b)).collect();
            Ok(match &gatherer {
                GatherStrategy::Rows(indices) => interleave(&arrays, indices)?,
                GatherStrategy::Slices => {
                    let slices: Vec<ArrayRef> = self
                        .stretches
                        .iter()
                        .map(|s| arrays[s.slot as usize].slice(s.start as usize, s.len as usize))
                        .collect();
                    concat(&slices.iter().map(|a| a.as_ref()).collect::<Vec<_>>())?
                }
            })
        };
        let keys = if self.options.keys {
            column(&|b| &b.keys)?.as_binary::<i32>().clone()
        } else {
            no_keys(self.pending)
        };
        let schema = self.held[0].rows.schema();
        let columns = (0..schema.fields().len())
            .map(|c| column(&|b| b.rows.column(c).as_ref()))
            .collect::<Result<_>>()?;
        let rows = block::mixed_batch(schema, columns, self.pending)?;
        let tombstones = any_tombstone.then(|| {
            self.indices()
                .into_iter()
                .map(|(held, row)| self.held[held].is_tombstone(row))
                .collect()
        });
        Ok(Some(SortedBlock { keys, epochs, tombstones, rows }))
    }

    /// The epochs of the pending rows. Those at or before the horizon are indistinguishable to
    /// readers, so they share one.
    fn epochs(&self) -> BlockEpochs {
        let Some(horizon) = self.options.history else {
            return BlockEpochs::Same(self.options.epoch);
        };
        let oldest = self.options.epoch.min(horizon);
        let of = |epoch: Epoch| if epoch > horizon { epoch.0 } else { oldest.0 };
        let mut epochs = Vec::with_capacity(self.pending);
        for s in &self.stretches {
            let block = &self.held[s.slot as usize];
            epochs.extend(
                (s.start as usize..(s.start + s.len) as usize).map(|row| of(block.epoch(row))),
            );
        }
        match epochs.first() {
            Some(first) if epochs.iter().all(|e| e == first) => BlockEpochs::Same(Epoch(*first)),
            _ => BlockEpochs::Each(epochs.into()),
        }
    }

    /// (held block, row) of every pending row.
    fn indices(&self) -> Vec<(usize, usize)> {
        let mut indices = Vec::with_capacity(self.pending);
        for s in &self.stretches {
            let rows = s.start as usize..(s.start + s.len) as usize;
            if self.options.reverse {
                indices.extend(rows.rev().map(|row| (s.slot as usize, row)));
            } else {
                indices.extend(rows.map(|row| (s.slot as usize, row)));
            }
        }
        indices
    }
}

enum GatherStrategy {
    /// Copy whole stretches.
    Slices,
    /// Copy row by row.
    Rows(Vec<(usize, usize)>),
}

/// Placeholder keys for output that needs none.
fn no_keys(rows: usize) -> BinaryArray {
    BinaryArray::new(
        arrow::buffer::OffsetBuffer::new_zeroed(rows),
        arrow::buffer::Buffer::from([0u8; 0]),
        None,
    )
}

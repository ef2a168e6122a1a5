//! Finds the next keys in key order across vnodes: one seek per vnode and source, keeping only the top candidates.

use crate::block::SortedBlock;
use crate::get::load;
use crate::levels::{FilePart, TableRun};
use crate::snapshot::StoreSnapshot;
use eddyline_types::{Epoch, Result, TableId, TableKeyCodec, VNode};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

const VNODE_BYTES: usize = size_of::<VNode>();

/// A range of keys in each of some vnodes. Its bounds are keys without a vnode.
#[derive(Clone, Debug)]
pub struct KeyWindow {
    pub vnodes: Range<VNode>,
    /// Included.
    pub start: Vec<u8>,
    /// Excluded.
    pub end: Option<Vec<u8>>,
    /// Descending order.
    pub is_reversed: bool,
}

struct KeySelection<'w> {
    window: &'w KeyWindow,
    count: usize,
    /// The best keys so far, with their vnodes.
    best: BTreeMap<Vec<u8>, VNode>,
    /// The window in the vnode that is being searched.
    low: Bound<Vec<u8>>,
    high: Bound<Vec<u8>>,
}

/// See [`StoreSnapshot::next_keys`].
pub(crate) async fn next_keys(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    window: &KeyWindow,
    count: usize,
) -> Result<Vec<Vec<u8>>> {
    snapshot.check(table, epoch)?;
    let new_selection = || KeySelection { window, count, best: BTreeMap::new(), low: Bound::Unbounded, high: Bound::Unbounded };
    let runs = snapshot.runs(table, epoch);
    let (local, remote): (Vec<&FilePart>, Vec<&FilePart>) =
        runs.iter().rev().flat_map(|run| run.parts()).partition(|part| part.file.is_local());
    // Remote files are searched at once, so they cannot prune for each other.
    let searches: Vec<_> = remote.into_iter().map(|part| new_selection().with_file(table, part)).collect();
    let mut selection = new_selection();
    for (key, vnode) in futures::future::try_join_all(searches).await?.into_iter().flat_map(|other| other.best) {
        selection.insert(key, vnode);
    }
    // The oldest files are the largest, so searching them first prunes most other keys.
    for part in local {
        selection = selection.with_file(table, part).await?;
    }
    for run in runs {
        if let TableRun::Memtable(run) = run {
            selection.search_vnodes(&*run.block()?);
        }
    }
    for block in snapshot.buffer(table).iter().flat_map(|buffer| buffer.newest_first(epoch)).filter(|block| block.len() > 0) {
        selection.search_vnodes(block);
    }
    let mut keys: Vec<Vec<u8>> = selection.best.into_iter().map(|(key, vnode)| [&vnode.to_be_bytes()[..], &key].concat()).collect();
    if window.is_reversed {
        keys.reverse();
    }
    Ok(keys)
}

impl KeySelection<'_> {
    /// The window's vnodes between two table keys.
    fn vnodes(&self, first: &[u8], last: &[u8]) -> Range<VNode> {
        let (own, vnode) = (&self.window.vnodes, TableKeyCodec::vnode_of_key);
        vnode(first).unwrap_or(0).max(own.start)..vnode(last).map_or(own.end, |last| own.end.min(last + 1))
    }

    fn search_vnodes(&mut self, block: &SortedBlock) {
        for vnode in self.vnodes(block.key(0), block.key(block.len() - 1)) {
            self.enter(vnode);
            self.search(block, vnode);
        }
    }

    fn enter(&mut self, vnode: VNode) {
        let set = |bound: &mut Bound<Vec<u8>>, vnode: VNode, key: &[u8]| {
            let (Bound::Included(mut bytes) | Bound::Excluded(mut bytes)) = std::mem::replace(bound, Bound::Unbounded) else {
                return [&vnode.to_be_bytes()[..], key].concat();
            };
            bytes.clear();
            bytes.extend(vnode.to_be_bytes().iter().chain(key));
            bytes
        };
        self.low = Bound::Included(set(&mut self.low, vnode, &self.window.start));
        let end = self.window.end.as_deref();
        self.high = Bound::Excluded(set(&mut self.high, vnode + VNode::from(end.is_none()), end.unwrap_or_default()));
    }

    fn is_better(&self, key: &[u8]) -> bool {
        let worst = if self.window.is_reversed { self.best.first_key_value() } else { self.best.last_key_value() };
        self.best.len() < self.count
            || worst.is_some_and(|(worst, _)| if self.window.is_reversed { key > worst.as_slice() } else { key < worst.as_slice() })
    }

    /// Takes a block's keys in the vnode that was entered. `false`: the next block has no better one.
    fn search(&mut self, block: &SortedBlock, vnode: VNode) -> bool {
        let mut rows = block.range(&self.low, &self.high);
        while let Some(row) = if self.window.is_reversed { rows.next_back() } else { rows.next() } {
            let key = &block.key(row)[VNODE_BYTES..];
            if !self.is_better(key) {
                return false;
            }
            self.insert(key.to_vec(), vnode);
        }
        true
    }

    fn insert(&mut self, key: Vec<u8>, vnode: VNode) {
        self.best.insert(key, vnode);
        if self.best.len() > self.count {
            let _worst = if self.window.is_reversed { self.best.pop_first() } else { self.best.pop_last() };
        }
    }

    async fn with_file(mut self, table: TableId, part: &FilePart) -> Result<Self> {
        let vnodes = self.vnodes(&part.table().first_key, &part.table().last_key);
        let Some(section) = (if vnodes.is_empty() { None } else { part.file.section(table).await? }) else { return Ok(self) };
        let mut open: Vec<(VNode, Range<usize>)> = Vec::with_capacity(vnodes.len());
        for vnode in vnodes {
            self.enter(vnode);
            open.push((vnode, section.blocks_in(&self.low, &self.high)));
        }
        // Each round reads the next block of every vnode that may have a better key, all at once.
        loop {
            let is_reversed = self.window.is_reversed;
            let next = open
                .into_iter()
                .filter_map(|(vnode, mut blocks)| Some((vnode, if is_reversed { blocks.next_back() } else { blocks.next() }?, blocks)));
            let next: Vec<(VNode, usize, Range<usize>)> = next.collect();
            let mut numbers: Vec<usize> = next.iter().map(|(_, number, _)| *number).collect();
            numbers.sort_unstable();
            numbers.dedup();
            if numbers.is_empty() {
                return Ok(self);
            }
            let blocks = load(&part.file, &section, &numbers).await?;
            open = Vec::new();
            for (vnode, number, rest) in next {
                self.enter(vnode);
                if self.search(&blocks[numbers.partition_point(|known| *known < number)], vnode) {
                    open.push((vnode, rest));
                }
            }
        }
    }
}

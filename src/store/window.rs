//! Short reads in key order, within one vnode or across all. Each source contributes its first row
//! versions, and the newest of each key wins.

use crate::block::SortedBlock;
use crate::filter;
use crate::get::{gather, load};
use crate::levels::{FilePart, TableRun};
use crate::snapshot::StoreSnapshot;
use crate::source::check_schema;
use crate::stripes::stripe;
use crate::vnode_bounds::{VNODE_BYTES, VnodeBounds, suffix};
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use eddyline_types::key::KeyRange;
use eddyline_types::{Epoch, Result, TableId, VNode};
use futures::future::{BoxFuture, try_join_all};
use std::cmp::Ordering;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Memory of the blocks that one read may hold.
const MAX_BYTES: usize = 32 << 20;
/// Blocks that are requested together from a remote store.
const MAX_BLOCKS_AHEAD: usize = 32;

/// A key range. Its bounds are keys without a vnode.
#[derive(Clone, Debug)]
pub struct KeyWindow {
    /// The vnode of all its keys, if they have only one.
    pub vnode: Option<VNode>,
    /// Included.
    pub start: Vec<u8>,
    /// Excluded.
    pub end: Option<Vec<u8>>,
    /// All its keys share so many bytes with `start`.
    pub prefix_bytes: usize,
    /// Descending order.
    pub is_reversed: bool,
}

impl KeyWindow {
    /// Its table keys in one vnode.
    pub fn range_in(&self, vnode: VNode) -> KeyRange {
        let mut bounds = VnodeBounds::new(&self.start, self.end.as_deref());
        bounds.enter(vnode);
        (Bound::Included(bounds.low), Bound::Excluded(bounds.high))
    }
}

/// How much of a window is read.
#[derive(Clone, Copy, Debug)]
pub enum WindowLimit {
    /// So many keys, deleted ones included.
    First(usize),
    /// All of it, unless it has about so many keys or more.
    All(usize),
}

/// The first rows of a window.
#[derive(Debug)]
pub struct WindowPage {
    pub columns: Vec<ArrayRef>,
    pub rows: usize,
    /// What is left of the window.
    pub rest: Option<KeyWindow>,
}

/// The first row versions of a window among the sources searched so far.
struct Candidates<'w> {
    window: &'w KeyWindow,
    epoch: Epoch,
    limit: WindowLimit,
    blocks: Vec<Arc<SortedBlock>>,
    /// By block: the position of its source, newest first.
    ages: Vec<usize>,
    /// Block and row.
    rows: Vec<(usize, usize)>,
    /// The last key that can be on the page, once there are enough.
    horizon: Option<Vec<u8>>,
    bytes: usize,
    is_too_large: bool,
}

/// See [`StoreSnapshot::read_window`].
pub(crate) async fn read(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    window: &KeyWindow,
    limit: WindowLimit,
    columns: &[usize],
) -> Result<Option<WindowPage>> {
    let stored = snapshot.check(table, epoch)?;
    // The search takes all buffered blocks for newer than all runs.
    if snapshot.buffer(table).is_some_and(|buffer| !buffer.large_upto(epoch).is_empty()) {
        return Ok(None);
    }
    let empty = || Candidates {
        window,
        epoch,
        limit,
        blocks: vec![],
        ages: vec![],
        rows: vec![],
        horizon: None,
        bytes: 0,
        is_too_large: false,
    };
    let mut found = empty();
    let mut bounds = VnodeBounds::new(&window.start, window.end.as_deref());
    let buffered: Vec<_> =
        snapshot.buffer(table).into_iter().flat_map(|buffer| buffer.newest_first(epoch)).collect();
    let mut remote = Vec::new();
    // The oldest runs are the largest, so they narrow the search in the others most.
    for (at, run) in snapshot.runs(table, epoch).into_iter().enumerate().rev() {
        let age = buffered.len() + at;
        if let TableRun::Memtable(run) = run {
            found.search_memory(&run.block()?, age, &mut bounds);
        }
        bounds.enter(window.vnode.unwrap_or(0));
        for part in run.parts() {
            if window.vnode.is_some()
                && (part.table().last_key < bounds.low || part.table().first_key >= bounds.high)
            {
                continue;
            }
            if part.file.is_local() {
                found.search_file(part, age, &bounds, &stored).await?
            } else {
                remote.push((part, age))
            }
        }
    }
    if !remote.is_empty() {
        let mut others: Vec<_> = remote.iter().map(|_| empty()).collect();
        let searches: Vec<_> = others
            .iter_mut()
            .zip(remote)
            .map(|(own, (part, age))| own.search_file(part, age, &bounds, &stored))
            .collect();
        try_join_all(searches).await?;
        others.into_iter().for_each(|other| found.absorb(other));
    }
    for (age, block) in buffered.into_iter().enumerate() {
        found.search_memory(block, age, &mut bounds);
    }
    found.page(&stored, columns)
}

impl Candidates<'_> {
    fn count(&self) -> usize {
        let (WindowLimit::First(count) | WindowLimit::All(count)) = self.limit;
        count.max(1)
    }

    fn order(&self, a: &[u8], b: &[u8]) -> Ordering {
        if self.window.is_reversed { b.cmp(a) } else { a.cmp(b) }
    }

    fn key(&self, (block, row): (usize, usize)) -> &[u8] {
        suffix(self.blocks[block].key(row))
    }

    fn absorb(&mut self, other: Self) {
        self.rows.extend(other.rows.iter().map(|(block, row)| (self.blocks.len() + block, *row)));
        self.blocks.extend(other.blocks);
        self.ages.extend(other.ages);
        self.is_too_large |= other.is_too_large;
    }

    /// Takes the newest visible version of each key in some rows, at most `wanted`. Returns how
    /// many more keys their source may contribute.
    fn search(
        &mut self,
        block: &Arc<SortedBlock>,
        age: usize,
        mut rows: Range<usize>,
        mut wanted: usize,
    ) -> usize {
        if rows.is_empty() || self.is_too_large {
            return wanted;
        }
        if !self.blocks.last().is_some_and(|last| Arc::ptr_eq(last, block)) {
            self.blocks.push(block.clone());
            self.ages.push(age);
        }
        self.rows.reserve(rows.len().min(wanted));
        while wanted > 0
            && let Some(row) = if self.window.is_reversed { rows.next_back() } else { rows.next() }
        {
            if self
                .horizon
                .as_ref()
                .is_some_and(|last| self.order(suffix(block.key(row)), last).is_gt())
            {
                wanted = 0;
                break;
            }
            let own = block.epoch(row);
            let has_newer = row > 0
                && block.epoch(row - 1) > own
                && block.epoch(row - 1) <= self.epoch
                && block.key(row - 1) == block.key(row);
            if own <= self.epoch && !has_newer {
                self.rows.push((self.blocks.len() - 1, row));
                wanted -= 1;
            }
        }
        if self.rows.len() >= self.count() * (1 + usize::from(self.horizon.is_some())) {
            self.settle();
        }
        wanted
    }

    /// Sorts the candidates, and keeps the newest versions of the first keys.
    fn settle(&mut self) {
        let mut rows = std::mem::take(&mut self.rows);
        if !rows.is_sorted_by(|a, b| self.order(self.key(*a), self.key(*b)).is_lt()) {
            rows.sort_by(|a, b| {
                self.order(self.key(*a), self.key(*b))
                    .then_with(|| self.ages[a.0].cmp(&self.ages[b.0]))
            });
            rows.dedup_by(|later, first| self.key(*later) == self.key(*first));
        }
        rows.truncate(self.count());
        self.horizon = rows.get(self.count() - 1).map(|last| self.key(*last).to_vec());
        self.is_too_large |= self.horizon.is_some() && matches!(self.limit, WindowLimit::All(_));
        self.rows = rows;
    }

    fn search_memory(&mut self, block: &Arc<SortedBlock>, age: usize, bounds: &mut VnodeBounds) {
        let vnode = self.window.vnode;
        let mut search = |rows| {
            self.search(block, age, rows, self.count());
        };
        match vnode {
            Some(vnode) => search(bounds.enter(vnode).rows(block)),
            None => bounds.for_each_vnode(block, search),
        }
    }

    async fn search_file(
        &mut self,
        part: &FilePart,
        age: usize,
        bounds: &VnodeBounds,
        stored: &SchemaRef,
    ) -> Result<()> {
        let (table, window) = (part.table().table, self.window);
        let Some(section) = part.file.section(table).await? else { return Ok(()) };
        check_schema(table, &part.file, &section, stored)?;
        let prefix = section.prefix.as_ref().filter(|(bytes, _)| {
            window.vnode.is_some() && *bytes <= VNODE_BYTES + window.prefix_bytes
        });
        if prefix
            .is_some_and(|(bytes, filter)| !filter.may_contain(filter::hash(&bounds.low[..*bytes])))
        {
            return Ok(());
        }
        let (mut numbers, all) = match window.vnode {
            Some(_) => (bounds.blocks(&section), section.index.blocks.len()),
            None => {
                (section.stripes_in(&window.start, window.end.as_deref()), section.stripe_count())
            }
        };
        let rows_each = (part.table().rows as usize / all.max(1)).max(1);
        self.is_too_large |= matches!(self.limit, WindowLimit::All(count) if numbers.len().saturating_sub(2) * rows_each > count);
        let (mut wanted, mut is_first) = (self.count(), true);
        while wanted > 0 && !numbers.is_empty() && !self.is_too_large {
            let reads_ahead = window.vnode.is_some() && numbers.len() > 1 && !part.file.is_local();
            let step = if reads_ahead {
                (wanted / rows_each + 2).min(MAX_BLOCKS_AHEAD).min(numbers.len())
            } else {
                1
            };
            let first = if window.is_reversed { numbers.end - step } else { numbers.start };
            numbers =
                if window.is_reversed { numbers.start..first } else { first + step..numbers.end };
            let mut blocks = match window.vnode {
                Some(_) => load(&part.file, &section, &Vec::from_iter(first..first + step)).await?,
                None => vec![stripe(part, &section, first).await?],
            };
            if window.is_reversed {
                blocks.reverse();
            }
            for block in &blocks {
                // Measuring a block costs as much as searching it.
                self.bytes += if std::mem::take(&mut is_first) { 0 } else { block.memory_bytes() };
                wanted = self.search(block, age, bounds.rows(block), wanted);
            }
            self.is_too_large |= self.bytes > MAX_BYTES;
        }
        Ok(())
    }

    fn page(mut self, stored: &SchemaRef, columns: &[usize]) -> Result<Option<WindowPage>> {
        self.settle();
        if self.is_too_large {
            return Ok(None);
        }
        let Candidates { window, blocks, mut rows, horizon, .. } = self;
        let rest = horizon.map(|last| match window.is_reversed {
            true => KeyWindow { end: Some(last), ..window.clone() },
            false => KeyWindow { start: [&last[..], &[0]].concat(), ..window.clone() },
        });
        rows.retain(|(block, row)| !blocks[*block].is_tombstone(*row));
        let is_slice = rows.is_sorted_by(|a, b| *b == (a.0, a.1 + 1));
        let sliced = rows.first().filter(|_| is_slice).and_then(|(block, first)| {
            columns
                .iter()
                .map(|column| {
                    Some(blocks[*block].rows.columns().get(*column)?.slice(*first, rows.len()))
                })
                .collect()
        });
        let columns = match sliced {
            Some(columns) => columns,
            None => gather(&blocks, &rows, stored, Some(columns))?.into_parts().1,
        };
        Ok(Some(WindowPage { columns, rows: rows.len(), rest }))
    }
}

impl StoreSnapshot {
    /// The first rows of a window, in its order. It ignores an overlay. `None`: they are too many
    /// or too large, and need a scan.
    pub fn read_window<'a>(
        &'a self,
        table: TableId,
        epoch: Epoch,
        window: &'a KeyWindow,
        limit: WindowLimit,
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<WindowPage>>> {
        Box::pin(read(self, table, epoch, window, limit, columns))
    }
}

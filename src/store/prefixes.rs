//! Reads by the first columns of keys: all rows of many prefixes at once, each block loaded once.

use crate::block::SortedBlock;
use crate::filter;
use crate::get::{gather, load};
use crate::levels::{FilePart, TableRun};
use crate::snapshot::StoreSnapshot;
use crate::source::check_schema;
use arrow::array::{Array, BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_types::{Epoch, Result, TableId};
use std::ops::Range;
use std::sync::Arc;

/// The versions of rows that were found, from the newest source to the oldest.
struct PrefixMatches<'a> {
    prefixes: &'a BinaryArray,
    epoch: Epoch,
    blocks: Vec<Arc<SortedBlock>>,
    /// Block and row.
    rows: Vec<(usize, usize)>,
    /// Further blocks that may be read; `None`: there were too many.
    room: Option<usize>,
}

/// See [`StoreSnapshot::get_prefixes`].
pub(crate) async fn prefixes(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    prefixes: &BinaryArray,
    max_blocks: usize,
) -> Result<Option<RecordBatch>> {
    let stored = snapshot.check(table, epoch)?;
    let mut found = PrefixMatches { prefixes, epoch, blocks: vec![], rows: vec![], room: Some(max_blocks) };
    if let Some(buffer) = snapshot.buffer(table) {
        buffer.newest_first(epoch).for_each(|block| found.search(block, 0..prefixes.len()));
    }
    for run in snapshot.levels().runs(table) {
        match run {
            TableRun::Memtable(run) => found.search(&run.block()?, 0..prefixes.len()),
            TableRun::Files(chain) => {
                for part in chain {
                    found.search_file(table, part, &stored).await?;
                    if found.room.is_none() {
                        return Ok(None);
                    }
                }
            }
        }
    }
    let rows = found.newest();
    gather(&found.blocks, &rows, &stored, None).map(Some)
}

impl PrefixMatches<'_> {
    /// Finds the rows of some of the prefixes in a block.
    fn search(&mut self, block: &Arc<SortedBlock>, prefixes: Range<usize>) {
        let (before, number) = (self.rows.len(), self.blocks.len());
        let mut row = 0;
        for prefix in prefixes {
            let prefix = self.prefixes.value(prefix);
            row = block.gallop(if row == 0 { block.near(prefix) } else { row }, prefix);
            while row < block.len() && block.key(row).starts_with(prefix) {
                if block.epoch(row) <= self.epoch {
                    self.rows.push((number, row));
                }
                row += 1;
            }
            if row == block.len() {
                break;
            }
        }
        if self.rows.len() > before {
            self.blocks.push(block.clone());
        }
    }

    async fn search_file(&mut self, table: TableId, part: &FilePart, stored: &SchemaRef) -> Result<()> {
        let (first_key, last_key) = (&*part.table().first_key, &*part.table().last_key);
        let from = self.first_that(|prefix| prefix >= first_key || first_key.starts_with(prefix));
        let to = self.first_that(|prefix| prefix > last_key);
        if from >= to {
            return Ok(());
        }
        let Some(section) = part.file.section(table).await? else { return Ok(()) };
        check_schema(table, &part.file, &section, stored)?;
        let first_keys = &section.index.first_keys;
        let mut wanted: Vec<(usize, Range<usize>)> = vec![];
        let mut places: Vec<u32> = (from as u32..to as u32).collect();
        let prefix_at = |place: u32| self.prefixes.value(place as usize);
        if let Some((bytes, filter)) = section.prefix.as_ref().filter(|(bytes, _)| places.iter().all(|at| prefix_at(*at).len() >= *bytes)) {
            let hashes: Vec<u64> = places.iter().map(|at| filter::hash(filter::prefix(prefix_at(*at), *bytes))).collect();
            places = filter.passing(places, |at| hashes[at as usize - from]);
        }
        for place in places.into_iter().map(|place| place as usize) {
            let prefix = self.prefixes.value(place);
            let first = section.first_block_from(prefix);
            let mut number = first;
            while first_keys.get(number).is_some_and(|first| **first <= *prefix || first.starts_with(prefix)) {
                match wanted.last_mut() {
                    Some((last, places)) if *last == number => places.end = place + 1,
                    _ => wanted.push((number, place..place + 1)),
                }
                number += 1;
            }
            self.room = self.room.and_then(|room| room.checked_sub((number - first).saturating_sub(1)));
        }
        if self.room.is_none() {
            return Ok(());
        }
        let numbers: Vec<usize> = wanted.iter().map(|(number, _)| *number).collect();
        let blocks = load(table, &part.file, &section, &numbers).await?;
        for (block, (_, places)) in blocks.iter().zip(wanted) {
            self.search(block, places);
        }
        Ok(())
    }

    fn first_that(&self, holds: impl Fn(&[u8]) -> bool) -> usize {
        let (mut low, mut high) = (0, self.prefixes.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if holds(self.prefixes.value(middle)) { high = middle } else { low = middle + 1 }
        }
        low
    }

    /// The newest version of each row that was not deleted, in key order.
    fn newest(&mut self) -> Vec<(usize, usize)> {
        let mut rows = std::mem::take(&mut self.rows);
        let key = |(block, row): &(usize, usize)| self.blocks[*block].key(*row);
        if !rows.is_sorted_by(|a, b| key(a) < key(b)) {
            // Newer blocks come first, and newer versions within a block.
            rows.sort_by(|a, b| key(a).cmp(key(b)).then(a.cmp(b)));
            rows.dedup_by(|later, first| key(later) == key(first));
        }
        rows.retain(|(block, row)| !self.blocks[*block].is_tombstone(*row));
        rows
    }
}

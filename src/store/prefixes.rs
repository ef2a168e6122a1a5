//! Reads by the first columns of keys: all rows of many prefixes at once, each block loaded once.

use crate::block::SortedBlock;
use crate::filter;
use crate::get::{gather, load};
use crate::levels::{FilePart, TableRun};
use crate::snapshot::StoreSnapshot;
use crate::source::check_schema;
use crate::sst::read::{SstFile, SstSection};
use arrow::array::{Array, ArrayRef, BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_types::{Epoch, Result, TableId};
use futures::future::{BoxFuture, try_join_all};
use std::ops::Range;
use std::sync::Arc;

/// For each row the position of its prefix, and the columns of the rows.
pub type PrefixRows = (Vec<usize>, Vec<ArrayRef>);

/// Blocks beyond the first of each prefix that a short read loads.
const MAX_EXTRA_BLOCKS: usize = 16;
/// What the copies for repeated prefixes may take.
const MAX_REPEATED_BYTES: usize = 8 << 20;

/// The versions of rows that were found.
struct PrefixMatches<'a> {
    prefixes: &'a BinaryArray,
    epoch: Epoch,
    /// The search gives up beyond so many versions.
    max_rows: usize,
    blocks: Vec<Arc<SortedBlock>>,
    /// Block and row.
    rows: Vec<(usize, usize)>,
}

/// The blocks of a file that may hold rows of the prefixes.
struct FileProbe<'v> {
    /// The position of its run.
    run: usize,
    file: &'v Arc<SstFile>,
    section: Arc<SstSection>,
    numbers: Vec<usize>,
    /// By block.
    prefixes: Vec<Range<usize>>,
    /// Blocks beyond the first of each prefix.
    extra_blocks: usize,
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
    let mut found =
        PrefixMatches { prefixes, epoch, max_rows: usize::MAX, blocks: vec![], rows: vec![] };
    let rows = locate(snapshot, table, &stored, &mut found, max_blocks).await?;
    rows.map(|rows| gather(&found.blocks, &rows, &stored, None)).transpose()
}

/// See [`StoreSnapshot::read_prefixes`].
pub(crate) async fn each_prefix(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    given: &[&[u8]],
    max_rows: usize,
    columns: &[usize],
) -> Result<Option<PrefixRows>> {
    let stored = snapshot.check(table, epoch)?;
    let mut distinct = given.to_vec();
    distinct.sort_unstable();
    distinct.dedup();
    let prefixes = &BinaryArray::from_iter_values(distinct);
    let mut found = PrefixMatches { prefixes, epoch, max_rows, blocks: vec![], rows: vec![] };
    let Some(rows) = locate(snapshot, table, &stored, &mut found, MAX_EXTRA_BLOCKS).await? else {
        return Ok(None);
    };
    let key = |(block, row): &(usize, usize)| found.blocks[*block].key(*row);
    let of_prefix = |(owner, prefix): (usize, &&[u8])| {
        let later = &rows[rows.partition_point(|row| key(row) < *prefix)..];
        later[..later.partition_point(|row| key(row).starts_with(prefix))]
            .iter()
            .map(move |row| (owner, *row))
    };
    let (owners, picked): (Vec<_>, Vec<_>) =
        given.iter().enumerate().flat_map(of_prefix).take(max_rows + 1).unzip();
    let copies = picked.len().saturating_sub(rows.len());
    if picked.len() > max_rows
        || copies > 0
            && found.blocks.iter().any(|block| block.memory_bytes() * copies > MAX_REPEATED_BYTES)
    {
        return Ok(None);
    }
    Ok(Some((owners, gather(&found.blocks, &picked, &stored, Some(columns))?.into_parts().1)))
}

/// The block and row of each match, in key order. `None`: a limit is exceeded.
async fn locate(
    snapshot: &StoreSnapshot,
    table: TableId,
    stored: &SchemaRef,
    found: &mut PrefixMatches<'_>,
    max_blocks: usize,
) -> Result<Option<Vec<(usize, usize)>>> {
    let (prefixes, epoch) = (found.prefixes, found.epoch);
    if let Some(buffer) = snapshot.buffer(table) {
        buffer.newest_first(epoch).for_each(|block| found.search(block, 0..prefixes.len()));
    }
    let mut runs = snapshot.runs(table, epoch);
    if snapshot.overlay.is_some() {
        runs.splice(..0, snapshot.overlay_runs());
        found.epoch = Epoch::MAX;
    }
    let mut planned = Vec::new();
    for (at, run) in runs.iter().enumerate() {
        planned.extend(
            run.parts()
                .iter()
                .filter(|part| !found.within(part).is_empty())
                .map(|part| found.plan(at, part, stored)),
        );
    }
    let probes: Vec<FileProbe<'_>> = try_join_all(planned).await?.into_iter().flatten().collect();
    if probes.iter().map(|probe| probe.extra_blocks).sum::<usize>() > max_blocks {
        return Ok(None);
    }
    let loads: Vec<_> =
        probes.iter().map(|probe| load(probe.file, &probe.section, &probe.numbers)).collect();
    let mut loaded = try_join_all(loads).await?.into_iter().zip(probes).peekable();
    for (at, run) in runs.iter().enumerate() {
        if let TableRun::Memtable(run) = run {
            found.search(&run.block()?, 0..prefixes.len());
        }
        while let Some((blocks, probe)) = loaded.next_if(|(_, probe)| probe.run == at) {
            blocks
                .iter()
                .zip(probe.prefixes)
                .for_each(|(block, prefixes)| found.search(block, prefixes));
        }
    }
    Ok((found.rows.len() <= found.max_rows).then(|| found.newest()))
}

impl PrefixMatches<'_> {
    /// Finds the rows of some of the prefixes in a block.
    fn search(&mut self, block: &Arc<SortedBlock>, prefixes: Range<usize>) {
        let (before, number) = (self.rows.len(), self.blocks.len());
        let mut row = 0;
        for prefix in prefixes {
            let prefix = self.prefixes.value(prefix);
            row = block.gallop(if row == 0 { block.near(prefix) } else { row }, prefix);
            while row < block.len()
                && block.key(row).starts_with(prefix)
                && self.rows.len() <= self.max_rows
            {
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

    /// The prefixes within the key range of a file.
    fn within(&self, part: &FilePart) -> Range<usize> {
        let (first_key, last_key) = (&*part.table().first_key, &*part.table().last_key);
        self.first_that(|prefix| prefix >= first_key || first_key.starts_with(prefix))
            ..self.first_that(|prefix| prefix > last_key)
    }

    async fn plan<'v>(
        &self,
        run: usize,
        part: &'v FilePart,
        stored: &SchemaRef,
    ) -> Result<Option<FileProbe<'v>>> {
        let (table, Range { start: from, end: to }, mut extra_blocks) =
            (part.table().table, self.within(part), 0);
        let Some(section) = part.file.section(table).await? else { return Ok(None) };
        check_schema(table, &part.file, &section, stored)?;
        let first_keys = &section.index.first_keys;
        let mut wanted: Vec<(usize, Range<usize>)> = vec![];
        let mut places: Vec<u32> = (from as u32..to as u32).collect();
        let prefix_at = |place: u32| self.prefixes.value(place as usize);
        if let Some((bytes, filter)) = section
            .prefix
            .as_ref()
            .filter(|(bytes, _)| places.iter().all(|at| prefix_at(*at).len() >= *bytes))
        {
            let hashes: Vec<u64> = places
                .iter()
                .map(|at| filter::hash(filter::prefix(prefix_at(*at), *bytes)))
                .collect();
            places = filter.passing(places, |at| hashes[at as usize - from]);
        }
        for place in places.into_iter().map(|place| place as usize) {
            let prefix = self.prefixes.value(place);
            let first = section.first_block_from(prefix);
            let mut number = first;
            while first_keys
                .get(number)
                .is_some_and(|first| **first <= *prefix || first.starts_with(prefix))
            {
                match wanted.last_mut() {
                    Some((last, places)) if *last == number => places.end = place + 1,
                    _ => wanted.push((number, place..place + 1)),
                }
                number += 1;
            }
            extra_blocks += (number - first).saturating_sub(1);
        }
        let (numbers, prefixes) = wanted.into_iter().unzip();
        Ok(Some(FileProbe { run, file: &part.file, section, numbers, prefixes, extra_blocks }))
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
            let epoch = |(block, row): &(usize, usize)| self.blocks[*block].epoch(*row);
            rows.sort_by(|a, b| key(a).cmp(key(b)).then_with(|| epoch(b).cmp(&epoch(a))));
            rows.dedup_by(|later, first| key(later) == key(first));
        }
        rows.retain(|(block, row)| !self.blocks[*block].is_tombstone(*row));
        rows
    }
}

impl StoreSnapshot {
    /// All rows whose table keys start with one of the prefixes, at an epoch, in key order.
    /// Prefixes ascend, and none is the beginning of another. `None`: beyond the first block of
    /// each prefix in each file, they fill more than `max_blocks` blocks.
    pub async fn get_prefixes(
        &self,
        table: TableId,
        epoch: Epoch,
        prefixes: &BinaryArray,
        max_blocks: usize,
    ) -> Result<Option<RecordBatch>> {
        self::prefixes(self, table, epoch, prefixes, max_blocks).await
    }

    /// The rows of each prefix in turn, in key order. Prefixes come in any order and may repeat.
    /// `None`: the rows are too many or too large.
    pub fn read_prefixes<'a>(
        &'a self,
        table: TableId,
        epoch: Epoch,
        prefixes: &'a [&'a [u8]],
        max_rows: usize,
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<crate::PrefixRows>>> {
        Box::pin(each_prefix(self, table, epoch, prefixes, max_rows, columns))
    }
}

//! Point reads: many keys at once, newest source first, filters before blocks, each block loaded
//! once.

use crate::block::{self, SortedBlock};
use crate::filter;
use crate::levels::{FilePart, TableRun};
use crate::snapshot::StoreSnapshot;
use crate::source::check_schema;
use crate::sst::read::{SstFile, SstSection};
use arrow::array::{
    Array, ArrayAccessor, ArrayRef, AsArray, BinaryArray, BooleanArray, PrimitiveArray,
    RecordBatch, downcast_primitive,
};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_protocol::initial_default;
use eddyline_types::{Epoch, Result, TableId};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// A local file's blocks are read in concurrent batches of this many.
const BLOCKS_PER_LOAD: usize = 32;
const CONCURRENT_LOADS: usize = 4;
/// Bounds memory: the blocks of all keys of one pass are held together.
pub(crate) const KEYS_PER_PASS: usize = 2048;

/// A larger cache allows larger passes: one key for so many of its bytes.
const BLOCK_BYTES: usize = 32 << 10;

/// Blocks, each with the places of the keys that it may hold.
type CandidateBlocks = Vec<(Arc<SortedBlock>, Vec<u32>)>;

/// The lookup result of a key so far.
#[derive(Clone, Copy, PartialEq)]
enum KeyStatus {
    Open,
    Absent,
    At { block: u32, row: u32 },
}

/// The state of one call.
struct MultiGet<'a> {
    keys: &'a BinaryArray,
    epoch: Epoch,
    /// Positions of distinct keys, ascending by key.
    order: Vec<u32>,
    /// By position in `order`.
    found: Vec<KeyStatus>,
    /// Positions in `order` that are unresolved, ascending.
    open: Vec<u32>,
    hashes: Vec<u64>,
    blocks: Vec<Arc<SortedBlock>>,
}

/// See [`StoreSnapshot::get`].
pub(crate) async fn get(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    keys: &BinaryArray,
    columns: Option<&[usize]>,
) -> Result<(Vec<usize>, RecordBatch)> {
    let stored = snapshot.check(table, epoch)?;
    let (mut lookup, duplicates) = MultiGet::new(keys, epoch);
    if snapshot.overlay.is_some() {
        lookup.epoch = Epoch::MAX;
        Box::pin(lookup.search_runs(table, &snapshot.overlay_runs(), &stored)).await?;
        lookup.epoch = epoch;
    }
    if let Some(buffer) = snapshot.buffer(table) {
        let mut blocks = buffer.newest_first(epoch).peekable();
        for large in buffer.large_upto(epoch).iter().rev() {
            while let Some(block) = blocks.next_if(|block| block.epoch(0) > large.epoch) {
                lookup.search_open(block);
            }
            Box::pin(lookup.search_runs(table, &[large.probe()], &stored)).await?;
        }
        blocks.for_each(|block| lookup.search_open(block));
    }
    lookup.search_runs(table, &snapshot.runs(table, epoch), &stored).await?;
    let mut positions: Vec<(usize, (usize, usize))> = vec![];
    let mut put = |position: usize, found: KeyStatus| {
        if let KeyStatus::At { block, row } = found {
            positions.push((position, (block as usize, row as usize)));
        }
    };
    for (position, found) in lookup.order.iter().zip(&lookup.found) {
        put(*position as usize, *found);
    }
    for (position, same) in duplicates {
        put(position as usize, lookup.found[same as usize]);
    }
    positions.sort_unstable_by_key(|(position, _)| *position);
    let indices: Vec<(usize, usize)> = positions.iter().map(|(_, index)| *index).collect();
    let rows = gather(&lookup.blocks, &indices, &stored, columns)?;
    Ok((positions.into_iter().map(|(position, _)| position).collect(), rows))
}

/// [`get`] for any number of keys.
pub(crate) async fn get_in_passes(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    keys: &BinaryArray,
    columns: Option<&[usize]>,
) -> Result<(Vec<usize>, RecordBatch)> {
    let (keys, origins) = eddyline_types::key::sorted(keys)?;
    let size =
        KEYS_PER_PASS.max(snapshot.levels().files.context.cache.capacity_bytes() / BLOCK_BYTES);
    let mut batches = Vec::new();
    let mut found = Vec::new();
    for (pass, origins) in origins.chunks(size).enumerate() {
        let (positions, rows) =
            get(snapshot, table, epoch, &keys.slice(pass * size, origins.len()), columns).await?;
        found.extend(
            positions.into_iter().enumerate().map(|(row, at)| (origins[at] as usize, (pass, row))),
        );
        batches.push(rows);
    }
    found.sort_unstable();
    let (positions, places): (Vec<usize>, Vec<_>) = found.into_iter().unzip();
    let column = |at| {
        interleave(
            &batches.iter().map(|rows| rows.column(at).as_ref()).collect::<Vec<_>>(),
            &places,
        )
    };
    let arrays = (0..batches[0].num_columns()).map(column).collect::<Result<_, _>>()?;
    Ok((positions, block::batch(batches[0].schema(), arrays, places.len())?))
}

/// Gathers rows given as (block, row). `columns` are positions in the table's schema `stored`;
/// `None` selects all.
pub(crate) fn gather(
    blocks: &[Arc<SortedBlock>],
    rows: &[(usize, usize)],
    stored: &SchemaRef,
    columns: Option<&[usize]>,
) -> Result<RecordBatch> {
    let shown = match columns {
        None => stored.clone(),
        Some(columns) => Arc::new(stored.project(columns)?),
    };
    let wanted: Vec<usize> =
        columns.map_or_else(|| (0..stored.fields().len()).collect(), <[usize]>::to_vec);
    let mut arrays = Vec::with_capacity(wanted.len());
    for column in wanted {
        let mut sources: Vec<&dyn Array> = blocks
            .iter()
            .filter_map(|block| Some(block.rows.columns().get(column)?.as_ref()))
            .collect();
        arrays.push(if sources.is_empty() {
            initial_default::column(stored.field(column), rows.len())?
        } else if sources.len() == blocks.len() {
            pick(&sources, rows)?
        } else {
            let default = initial_default::column(stored.field(column), 1)?;
            sources = blocks
                .iter()
                .map(|block| block.rows.columns().get(column).unwrap_or(&default).as_ref())
                .collect();
            let place = |(block, row): &(usize, usize)| {
                (*block, if column < blocks[*block].rows.num_columns() { *row } else { 0 })
            };
            interleave(&sources, &rows.iter().map(place).collect::<Vec<_>>())?
        });
    }
    block::batch(shown, arrays, rows.len())
}

/// Arrow's `interleave` inspects every source first, which costs more than the copy when each gives
/// a row or two.
fn pick(sources: &[&dyn Array], rows: &[(usize, usize)]) -> Result<ArrayRef> {
    fn values<A: ArrayAccessor>(
        sources: Vec<A>,
        rows: &[(usize, usize)],
    ) -> impl Iterator<Item = Option<A::Item>> {
        rows.iter().map(move |(source, row)| {
            sources[*source].is_valid(*row).then(|| sources[*source].value(*row))
        })
    }
    let of = sources[0].data_type();
    macro_rules! primitive {
        ($native:ty) => {{
            let sources = sources.iter().map(|source| source.as_primitive::<$native>()).collect();
            Arc::new(
                values(sources, rows)
                    .collect::<PrimitiveArray<$native>>()
                    .with_data_type(of.clone()),
            )
        }};
    }
    Ok(match of {
        DataType::Boolean => Arc::new(BooleanArray::from_iter(values(
            sources.iter().map(|source| source.as_boolean()).collect(),
            rows,
        ))),
        _ if sources.len() < 8 || rows.len() > 2 * sources.len() => interleave(sources, rows)?,
        _ => downcast_primitive! { of => (primitive), _ => interleave(sources, rows)? },
    })
}

impl<'a> MultiGet<'a> {
    /// Also gives the positions of repeated keys, each with the place in `order` of its first.
    fn new(keys: &'a BinaryArray, epoch: Epoch) -> (Self, Vec<(u32, u32)>) {
        let mut order: Vec<u32> = (0..keys.len() as u32).collect();
        if !order.is_sorted_by(|a, b| keys.value(*a as usize) < keys.value(*b as usize)) {
            order.sort_by(|a, b| keys.value(*a as usize).cmp(keys.value(*b as usize)));
        }
        let mut duplicates = vec![];
        let mut distinct: Vec<u32> = Vec::with_capacity(order.len());
        for position in order {
            match distinct.last() {
                Some(last) if keys.value(*last as usize) == keys.value(position as usize) => {
                    duplicates.push((position, distinct.len() as u32 - 1))
                }
                _ => distinct.push(position),
            }
        }
        let count = distinct.len();
        let lookup = MultiGet {
            keys,
            epoch,
            order: distinct,
            found: vec![KeyStatus::Open; count],
            open: (0..count as u32).collect(),
            hashes: vec![],
            blocks: vec![],
        };
        (lookup, duplicates)
    }

    fn key(&self, place: u32) -> &'a [u8] {
        self.keys.value(self.order[place as usize] as usize)
    }

    /// Looks for all open keys in a block of the buffer or the memtable.
    fn search_open(&mut self, block: &Arc<SortedBlock>) {
        if block.len() == 0 || self.open.is_empty() {
            return;
        }
        let open = std::mem::take(&mut self.open);
        self.search(block, &open);
        self.open = open;
        self.close();
    }

    /// Looks for the keys at the given places (ascending) in a block.
    fn search(&mut self, block: &Arc<SortedBlock>, places: &[u32]) {
        let mut from = places.first().map_or(0, |first| block.near(self.key(*first)));
        let mut number = None;
        for place in places {
            let key = self.key(*place);
            from = block.gallop(from, key);
            let mut row = from;
            while row < block.len() && block.key(row) == key && block.epoch(row) > self.epoch {
                row += 1;
            }
            if row == block.len() {
                if from == block.len() {
                    return;
                }
                continue;
            }
            if block.key(row) != key {
                continue;
            }
            self.found[*place as usize] = if block.is_tombstone(row) {
                KeyStatus::Absent
            } else {
                let block = *number.get_or_insert_with(|| {
                    self.blocks.push(block.clone());
                    self.blocks.len() as u32 - 1
                });
                KeyStatus::At { block, row: row as u32 }
            };
        }
    }

    fn close(&mut self) {
        let found = &self.found;
        self.open.retain(|place| found[*place as usize] == KeyStatus::Open);
    }

    /// Searches local runs one by one, since a newer one may spare the others. From the first
    /// remote run on, all are probed at once.
    async fn search_runs(
        &mut self,
        table: TableId,
        runs: &[TableRun<'_>],
        stored: &SchemaRef,
    ) -> Result<()> {
        let mut probed: Option<std::vec::IntoIter<CandidateBlocks>> = None;
        for (at, run) in runs.iter().enumerate() {
            if self.open.is_empty() {
                break;
            }
            match run {
                TableRun::Memtable(run) => self.search_open(&run.block()?),
                TableRun::Files(_) if self.hashes.is_empty() => {
                    self.hashes = self
                        .order
                        .iter()
                        .map(|position| filter::hash(self.keys.value(*position as usize)))
                        .collect();
                }
                TableRun::Files(_) => {}
            }
            if probed.is_none()
                && run
                    .parts()
                    .iter()
                    .any(|part| !self.open_in(part).is_empty() && !part.file.is_local())
            {
                let probes: Vec<_> = runs[at..]
                    .iter()
                    .map(|run| self.probe_run(table, run.parts(), stored))
                    .collect();
                probed = Some(try_join_all(probes).await?.into_iter());
            }
            match &mut probed {
                Some(probed) => self.search_candidates(probed.next().unwrap_or_default()),
                None => {
                    for part in run.parts() {
                        if !self.open_in(part).is_empty() {
                            let candidates = Box::pin(self.probe(table, part, stored)).await?;
                            self.search_candidates(candidates);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn search_candidates(&mut self, candidates: CandidateBlocks) {
        for (block, mut places) in candidates {
            places.retain(|place| self.found[*place as usize] == KeyStatus::Open);
            self.search(&block, &places);
        }
        self.close();
    }

    /// The open keys within the key range of a file.
    fn open_in(&self, part: &FilePart) -> &[u32] {
        let from = &self.open
            [self.open.partition_point(|place| self.key(*place) < &*part.table().first_key)..];
        &from[..from.partition_point(|place| part.may_hold(self.key(*place)))]
    }

    async fn probe_run(
        &self,
        table: TableId,
        parts: &[FilePart],
        stored: &SchemaRef,
    ) -> Result<CandidateBlocks> {
        let probes: Vec<_> = parts
            .iter()
            .filter(|part| !self.open_in(part).is_empty())
            .map(|part| self.probe(table, part, stored))
            .collect();
        Ok(try_join_all(probes).await?.into_iter().flatten().collect())
    }

    /// Loads the blocks of a file that may hold open keys.
    async fn probe(
        &self,
        table: TableId,
        part: &FilePart,
        stored: &SchemaRef,
    ) -> Result<CandidateBlocks> {
        let Some(section) = part.file.section(table).await? else { return Ok(Vec::new()) };
        check_schema(table, &part.file, &section, stored)?;
        let mut wanted: Vec<(usize, Vec<u32>)> = vec![];
        for place in
            section.filter.passing(self.open_in(part).to_vec(), |place| self.hashes[place as usize])
        {
            let Some(number) = section.block_of(self.key(place)) else { continue };
            match wanted.last_mut() {
                Some((last, places)) if *last == number => places.push(place),
                _ => wanted.push((number, vec![place])),
            }
        }
        let (numbers, places): (Vec<usize>, Vec<Vec<u32>>) = wanted.into_iter().unzip();
        Ok(load(&part.file, &section, &numbers).await?.into_iter().zip(places).collect())
    }
}

/// Loads blocks by ascending number, through the cache. On a remote store all misses take one round
/// of requests.
pub(crate) async fn load(
    file: &Arc<SstFile>,
    section: &SstSection,
    wanted: &[usize],
) -> Result<Vec<Arc<SortedBlock>>> {
    let mut blocks: Vec<Option<Arc<SortedBlock>>> =
        wanted.iter().map(|number| file.cached_block(section, *number)).collect();
    let missing: Vec<usize> = wanted
        .iter()
        .zip(&blocks)
        .filter(|(_, block)| block.is_none())
        .map(|(number, _)| *number)
        .collect();
    if !missing.is_empty() {
        let is_local = file.is_local();
        if !is_local {
            file.count_misses(section, &missing);
        }
        let batches = missing.chunks(if is_local { BLOCKS_PER_LOAD } else { usize::MAX });
        let loads: Vec<_> = batches.map(|numbers| load_missing(file, section, numbers)).collect();
        let loaded: Vec<Vec<Arc<SortedBlock>>> =
            futures::stream::iter(loads).buffered(CONCURRENT_LOADS).try_collect().await?;
        let mut loaded = loaded.into_iter().flatten();
        blocks.iter_mut().filter(|block| block.is_none()).for_each(|block| *block = loaded.next());
    }
    Ok(blocks.into_iter().flatten().collect())
}

async fn load_missing(
    file: &SstFile,
    section: &SstSection,
    numbers: &[usize],
) -> Result<Vec<Arc<SortedBlock>>> {
    let encoded = file.fetch(section, numbers, true).await?;
    numbers
        .iter()
        .zip(encoded)
        .map(|(number, block)| file.decode_and_cache(section, *number, &block))
        .collect()
}

impl StoreSnapshot {
    /// Rows of the given table keys at an epoch (any order, duplicates allowed): for each found key
    /// its position in `keys`, and its row. Positions ascend.
    pub async fn get(
        &self,
        table: TableId,
        epoch: Epoch,
        keys: &BinaryArray,
        columns: Option<&[usize]>,
    ) -> Result<(Vec<usize>, RecordBatch)> {
        if arrow::array::Array::len(keys) > KEYS_PER_PASS {
            return Box::pin(get_in_passes(self, table, epoch, keys, columns)).await;
        }
        get(self, table, epoch, keys, columns).await
    }
}

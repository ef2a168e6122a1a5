//! Row groups: how long scans read a file. Blocks are sized for key lookups, so a scan decodes many
//! at once, one column at a time.
//!
//! Row groups are not stored. Each of their columns is cached on its own. Zone maps, and then the
//! columns of the scan's conditions, decide which blocks are decoded further.

use crate::block::{self, SortedBlock};
use crate::source::prefetch::RunPrefetcher;
use crate::sst::encode::EncodedBlock;
use crate::sst::format::IS_PACKED;
use crate::sst::packed::{self, PackedPart, WideColumns};
use crate::sst::read::{SstFile, SstSection};
use crate::sst::{write, zone_map};
use arrow::array::{ArrayRef, Scalar};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::initial_default;
use eddyline_types::Result;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

pub(crate) const MAX_ROWS: usize = 8192;
const MAX_BLOCKS: usize = 128;
/// A shorter range of a file is read block by block.
pub(crate) const MIN_SCAN_BLOCKS: usize = 24;
/// A block with fewer rows may have very large ones, so it ends its group.
const FEW_ROWS: u32 = 8;
/// A group is decoded whole, and cached, if more than this fraction of its blocks may match.
const WHOLE_DIVISOR: usize = 3;

/// A comparison of a column with a constant of its type. NULL does not meet it.
#[derive(Clone, Debug)]
pub struct ScanCondition {
    /// A position in the table's schema.
    pub column: usize,
    /// `Less` and `Greater` include equality.
    pub order: Ordering,
    /// One value, not NULL.
    pub value: ArrayRef,
}

impl ScanCondition {
    fn matches(&self, values: &ArrayRef) -> Result<BooleanBuffer> {
        let compare = match self.order {
            Ordering::Less => cmp::lt_eq,
            Ordering::Equal => cmp::eq,
            Ordering::Greater => cmp::gt_eq,
        };
        let (matches, nulls) = compare(values, &Scalar::new(&self.value))?.into_parts();
        Ok(nulls.map_or(matches.clone(), |nulls| &matches & nulls.inner()))
    }
}

/// The row group that has a block.
pub(crate) struct RowGroup<'a> {
    file: &'a SstFile,
    section: &'a SstSection,
    pub blocks: Range<usize>,
}

fn starts(section: &SstSection) -> Vec<usize> {
    let mut starts = vec![0];
    let mut rows = 0;
    let max_blocks = MAX_BLOCKS.div_ceil(write::block_scale(section.schema.fields().len()));
    for (pair, next) in section.index.blocks.windows(2).zip(1..) {
        rows += pair[0].rows as usize;
        if rows + pair[1].rows as usize > MAX_ROWS
            || next - starts[starts.len() - 1] == max_blocks
            || pair[0].rows < FEW_ROWS
        {
            starts.push(next);
            rows = 0;
        }
    }
    starts.push(section.index.blocks.len());
    starts
}

/// What a scan wants of each row group.
pub(crate) struct RowGroupRequest<'a> {
    pub schema: &'a SchemaRef,
    pub columns: &'a [usize],
    pub conditions: &'a [ScanCondition],
    /// With the file's position in its run.
    pub prefetcher: Option<(&'a RunPrefetcher, usize)>,
}

impl<'a> RowGroup<'a> {
    pub(crate) fn of(file: &'a SstFile, section: &'a SstSection, block: usize) -> Self {
        let starts = section.row_group_starts.get_or_init(|| starts(section));
        let next = starts.partition_point(|start| *start <= block);
        RowGroup { file, section, blocks: starts[next - 1]..starts[next] }
    }

    fn cache_key(&self, column: Option<usize>) -> crate::sst::cache::CacheKey {
        self.file.row_group_key(self.section, self.blocks.start, column)
    }

    pub(crate) fn is_cached(&self, columns: &[usize]) -> bool {
        let stored =
            columns.iter().copied().filter(|column| *column < self.section.schema.fields().len());
        stored
            .map(Some)
            .chain([None])
            .all(|column| self.file.context.cache.contains(self.cache_key(column)))
    }

    /// Its blocks within a range that are read, given the zone maps.
    pub(crate) fn candidates(
        &self,
        range: &Range<usize>,
        conditions: &[ScanCondition],
    ) -> Vec<usize> {
        let all = self.blocks.start.max(range.start)..self.blocks.end.min(range.end);
        let mut numbers = Vec::from_iter(all.clone());
        for condition in conditions {
            let map =
                self.section.index.zone_maps.iter().find(|map| map.column == condition.column);
            let Some((map, [value, _])) = map.zip(zone_map::bounds(&condition.value)) else {
                continue;
            };
            let overlaps = |[low, high]: [i64; 2]| {
                (condition.order.is_gt() || low <= value)
                    && (condition.order.is_lt() || high >= value)
            };
            numbers.retain(|number| overlaps(map.bounds[*number]));
        }
        if self.is_dense(numbers.len()) { all.collect() } else { numbers }
    }

    fn is_dense(&self, blocks: usize) -> bool {
        blocks * WHOLE_DIVISOR > self.blocks.len()
    }

    /// At least the rows of a range of blocks that meet the conditions; `None` if there are none.
    pub(crate) async fn read(
        &self,
        range: &Range<usize>,
        request: &RowGroupRequest<'_>,
    ) -> Result<Option<SortedBlock>> {
        let mut numbers = self.candidates(range, request.conditions);
        if numbers.is_empty() {
            return Ok(None);
        }
        let is_cached = self.is_cached(request.columns);
        if is_cached {
            numbers = self.blocks.clone().collect();
        }
        let mut reader = RowGroupReader { group: self, request, numbers, encoded: Vec::new() };
        if !is_cached && !request.conditions.is_empty() {
            reader.drop_unmatched().await?;
        }
        if reader.numbers.is_empty() {
            return Ok(None);
        }
        let columns = reader.columns(request.columns).await?;
        let keys = reader.keys().await?;
        let rows =
            block::batch(Arc::new(request.schema.project(request.columns)?), columns, keys.len())?;
        Ok(Some(SortedBlock { rows, ..SortedBlock::clone(&keys) }))
    }
}

/// Decodes some blocks of a group, through the cache if they are all of them.
struct RowGroupReader<'a> {
    group: &'a RowGroup<'a>,
    request: &'a RowGroupRequest<'a>,
    numbers: Vec<usize>,
    /// Empty until something is missing from the cache.
    encoded: Vec<EncodedBlock>,
}

impl RowGroupReader<'_> {
    fn cache(&self) -> Option<&crate::sst::cache::BlockCache> {
        (self.numbers.len() == self.group.blocks.len()).then_some(&self.group.file.context.cache)
    }

    fn row_counts(&self) -> impl Iterator<Item = usize> {
        self.numbers.iter().map(|number| self.group.section.index.blocks[*number].rows as usize)
    }

    async fn fetch(&mut self) -> Result<()> {
        while let Some(((prefetcher, position), number)) =
            self.request.prefetcher.zip(self.numbers.get(self.encoded.len()))
            && let Some(block) = prefetcher.block(position, *number).await
        {
            self.encoded.push(block);
        }
        let RowGroup { file, section, .. } = self.group;
        if let missing @ [_, ..] = &self.numbers[self.encoded.len()..] {
            self.encoded.extend(
                Box::pin(file.fetch(
                    section,
                    missing,
                    section.has_wide(Some(self.request.columns)),
                ))
                .await?,
            );
        }
        Ok(())
    }

    async fn drop_unmatched(&mut self) -> Result<()> {
        let mut matches = BooleanBuffer::new_set(self.row_counts().sum());
        let conditions = Vec::from_iter(
            self.request
                .conditions
                .iter()
                .filter(|condition| self.request.columns.contains(&condition.column)),
        );
        let columns = self
            .columns(&Vec::from_iter(conditions.iter().map(|condition| condition.column)))
            .await?;
        for (condition, values) in conditions.iter().zip(&columns) {
            matches = &matches & &condition.matches(values)?;
        }
        let mut end = 0;
        let has_match = self.row_counts().map(|rows| {
            end += rows;
            matches.slice(end - rows, rows).count_set_bits() > 0
        });
        let kept = Vec::from_iter(
            has_match.enumerate().filter_map(|(at, has_match)| has_match.then_some(at)),
        );
        if !self.group.is_dense(kept.len()) {
            self.numbers = kept.iter().map(|at| self.numbers[*at]).collect();
            self.encoded = kept.iter().filter_map(|at| self.encoded.get(*at).cloned()).collect();
        }
        Ok(())
    }

    async fn keys(&mut self) -> Result<Arc<SortedBlock>> {
        let key = self.group.cache_key(None);
        if let Some(keys) = self.cache().and_then(|cache| cache.block(key)) {
            return Ok(keys);
        }
        self.fetch().await?;
        let keys = Arc::new(self.block_by_block(&[])?);
        self.cache().inspect(|cache| cache.insert_keys(key, &keys));
        Ok(keys)
    }

    fn block_by_block(&self, columns: &[usize]) -> Result<SortedBlock> {
        let decode = |(number, block): (&usize, _)| {
            self.group.file.decode(self.group.section, *number, Some(columns), block)
        };
        write::join(
            &self.numbers.iter().zip(&self.encoded).map(decode).collect::<Result<Vec<_>>>()?,
        )
    }

    async fn columns(&mut self, wanted: &[usize]) -> Result<Vec<ArrayRef>> {
        let mut columns = Vec::from_iter(
            wanted.iter().map(|column| self.cache()?.column(self.group.cache_key(Some(*column)))),
        );
        let mut missing = Vec::from_iter(
            wanted
                .iter()
                .zip(&columns)
                .filter(|(_, values)| values.is_none())
                .map(|(column, _)| *column),
        );
        if !missing.is_empty() {
            missing.sort_unstable();
            missing.dedup();
            let stored = missing
                .partition_point(|column| *column < self.group.section.schema.fields().len());
            let mut decoded = if stored > 0 {
                self.fetch().await.and_then(|()| self.decode(&missing[..stored]))?
            } else {
                Vec::new()
            };
            for (column, values) in missing.iter().zip(&decoded) {
                self.cache().inspect(|cache| {
                    cache.insert_column(self.group.cache_key(Some(*column)), values)
                });
            }
            for added in &missing[stored..] {
                decoded.push(initial_default::column(
                    self.request.schema.field(*added),
                    self.row_counts().sum(),
                )?);
            }
            for (column, values) in wanted.iter().zip(&mut columns) {
                values.get_or_insert_with(|| {
                    decoded[missing.partition_point(|other| other < column)].clone()
                });
            }
        }
        Ok(columns.into_iter().flatten().collect())
    }

    fn decode(&self, columns: &[usize]) -> Result<Vec<ArrayRef>> {
        let SstSection { index, schema, table, .. } = self.group.section;
        if self.numbers.iter().any(|number| index.blocks[*number].flags & IS_PACKED == 0) {
            return Ok(self.block_by_block(columns)?.rows.into_parts().1);
        }
        let corrupt = |e: String| {
            self.group.file.corrupt(format!(
                "blocks {:?} of table {table} cannot be read: {e}",
                self.group.blocks
            ))
        };
        let blocks = self.numbers.iter().zip(&self.encoded).map(|(number, block)| {
            let wide = WideColumns { positions: &index.wide_columns, bytes: block.wide.as_deref() };
            PackedPart::locate(&index.blocks[*number], schema.fields().len(), &block.bytes, wide)
                .map_err(corrupt)
        });
        let blocks = blocks.collect::<Result<Vec<_>>>()?;
        let parts = |column: usize| Vec::from_iter(blocks.iter().map(|block| block[column]));
        columns
            .iter()
            .map(|column| {
                packed::column(&mut parts(*column), schema.field(*column).data_type())
                    .map_err(corrupt)
            })
            .collect()
    }
}

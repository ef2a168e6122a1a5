//! Stripes: an SST section's rows in key order across vnodes, built on demand and kept in the block
//! cache.
//!
//! A section is sorted by vnode first, so a key range lies in up to 256 of its blocks. A stripe is
//! a copy of all row versions of one key range, as if they were in vnode 0. The first keys of the
//! blocks are a sample of the section's keys, and serve as the stripes' boundaries.

use crate::block::{BlockEpochs, SortedBlock};
use crate::get::{gather, load};
use crate::levels::FilePart;
use crate::sst::read::SstSection;
use crate::vnode_bounds::{VNODE_BYTES, VnodeBounds, suffix, vnode_of};
use arrow::array::BinaryArray;
use eddyline_types::Result;
use std::ops::Range;
use std::sync::Arc;

/// The average size of a stripe.
const BLOCKS_PER_STRIPE: usize = 8;
/// Stored bytes of the blocks that are loaded together.
const LOAD_BYTES: usize = 8 << 20;

impl SstSection {
    /// For each stripe but the first, the block whose first key it starts at.
    fn stripe_starts(&self) -> &[u32] {
        self.stripe_starts.get_or_init(|| {
            let mut blocks = Vec::from_iter(0..self.index.blocks.len() as u32);
            blocks.sort_unstable_by_key(|block| self.first_suffix(*block));
            blocks.into_iter().step_by(BLOCKS_PER_STRIPE).skip(1).collect()
        })
    }

    fn first_suffix(&self, block: u32) -> &[u8] {
        suffix(&self.index.first_keys[block as usize])
    }

    pub(crate) fn stripe_count(&self) -> usize {
        self.stripe_starts().len() + 1
    }

    /// The stripes that may hold keys from `start` up to `end`.
    pub(crate) fn stripes_in(&self, start: &[u8], end: Option<&[u8]>) -> Range<usize> {
        let starts = self.stripe_starts();
        let last = end.map_or(starts.len(), |end| {
            starts.partition_point(|block| self.first_suffix(*block) < end)
        });
        starts.partition_point(|block| self.first_suffix(*block) <= start)..last + 1
    }
}

/// A stripe from the cache, or a new one.
pub(crate) async fn stripe(
    part: &FilePart,
    section: &SstSection,
    number: usize,
) -> Result<Arc<SortedBlock>> {
    let key = part.file.stripe_key(section, number);
    if let Some(cached) = part.file.context.cache.block(key) {
        return Ok(cached);
    }
    let built = Box::pin(build(part, section, number)).await?;
    part.file.context.cache.insert_block(key, &built);
    Ok(built)
}

async fn build(part: &FilePart, section: &SstSection, number: usize) -> Result<Arc<SortedBlock>> {
    let boundary =
        |at: usize| section.stripe_starts().get(at).map(|block| section.first_suffix(*block));
    let mut bounds = VnodeBounds::new(
        number.checked_sub(1).and_then(boundary).unwrap_or_default(),
        boundary(number),
    );
    let mut numbers = Vec::new();
    for vnode in vnode_of(&part.table().first_key)..=vnode_of(&part.table().last_key) {
        numbers.extend(bounds.enter(vnode).blocks(section));
    }
    numbers.dedup();
    let largest =
        numbers.iter().map(|number| section.block_bytes(*number, true)).max().unwrap_or_default();
    let mut pieces = Vec::new();
    for numbers in numbers.chunks(LOAD_BYTES.div_ceil(largest.max(1))) {
        let blocks = load(&part.file, section, numbers).await?;
        let mut rows = Vec::new();
        for (at, block) in blocks.iter().enumerate() {
            bounds.for_each_vnode(block, |found| rows.extend(found.map(|row| (at, row))));
        }
        pieces.push(in_key_order(section, &blocks, rows)?);
    }
    if let [only] = pieces.as_slice() {
        return Ok(only.clone());
    }
    let rows = pieces
        .iter()
        .enumerate()
        .flat_map(|(at, piece)| (0..piece.len()).map(move |row| (at, row)));
    in_key_order(section, &pieces, rows.collect())
}

fn in_key_order(
    section: &SstSection,
    blocks: &[Arc<SortedBlock>],
    mut rows: Vec<(usize, usize)>,
) -> Result<Arc<SortedBlock>> {
    let key = |(block, row): &(usize, usize)| suffix(blocks[*block].key(*row));
    // Stable, so the versions of a key stay newest first.
    rows.sort_by_key(key);
    let is_tombstone = |(block, row): &(usize, usize)| blocks[*block].is_tombstone(*row);
    Ok(Arc::new(SortedBlock {
        keys: BinaryArray::from_iter_values(
            rows.iter().map(|row| [&[0; VNODE_BYTES], key(row)].concat()),
        ),
        epochs: BlockEpochs::Each(
            rows.iter().map(|(block, row)| blocks[*block].epoch(*row).0).collect(),
        ),
        tombstones: rows.iter().any(is_tombstone).then(|| rows.iter().map(is_tombstone).collect()),
        rows: gather(blocks, &rows, &section.schema, None)?,
    }))
}

//! The vnodes of table keys, and where each begins in a block.

use crate::block::SortedBlock;
use crate::sst::read::SstSection;
use eddyline_types::{TableKeyCodec, VNode};
use std::ops::Range;

pub(crate) const VNODE_BYTES: usize = size_of::<VNode>();

/// A table key without its vnode.
pub(crate) fn suffix(key: &[u8]) -> &[u8] {
    &key[VNODE_BYTES..]
}

pub(crate) fn vnode_of(key: &[u8]) -> VNode {
    TableKeyCodec::vnode_of_key(key).unwrap_or_default()
}

/// A key range as table keys of one vnode at a time.
pub(crate) struct VnodeBounds {
    pub(crate) low: Vec<u8>,
    pub(crate) high: Vec<u8>,
    has_end: bool,
}

impl VnodeBounds {
    pub(crate) fn new(start: &[u8], end: Option<&[u8]>) -> Self {
        let [low, high] =
            [start, end.unwrap_or_default()].map(|key| [&[0; VNODE_BYTES], key].concat());
        VnodeBounds { low, high, has_end: end.is_some() }
    }

    pub(crate) fn enter(&mut self, vnode: VNode) -> &Self {
        self.low[..VNODE_BYTES].copy_from_slice(&vnode.to_be_bytes());
        self.high[..VNODE_BYTES]
            .copy_from_slice(&(vnode + VNode::from(!self.has_end)).to_be_bytes());
        self
    }

    pub(crate) fn blocks(&self, section: &SstSection) -> Range<usize> {
        let first = section.first_block_from(&self.low);
        let later = &section.index.first_keys[first..];
        let is_inside = |key: &[u8]| *key < *self.high;
        let candidates =
            if later.get(1).is_some_and(|key| !is_inside(key)) { &later[..1] } else { later };
        first..first + candidates.partition_point(|key| is_inside(key))
    }

    pub(crate) fn rows(&self, block: &SortedBlock) -> Range<usize> {
        self.rows_from(block, block.near(&self.low))
    }

    fn rows_from(&self, block: &SortedBlock, from: usize) -> Range<usize> {
        let start = block.gallop(from, &self.low);
        start..block.gallop(start, &self.high)
    }

    /// Visits a block's rows in the range, vnode by vnode.
    pub(crate) fn for_each_vnode(
        &mut self,
        block: &SortedBlock,
        mut visit: impl FnMut(Range<usize>),
    ) {
        let (mut row, mut next) = (0, 0);
        while row < block.len() {
            let vnode = vnode_of(block.key(row)).max(next);
            let rows = self.enter(vnode).rows_from(block, row);
            (row, next) = (rows.end, vnode + 1);
            visit(rows);
        }
    }
}

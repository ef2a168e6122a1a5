//! One graph in memory. Only records of the log change it.
//!
//! An entry knows the pages that added and removed it, so a newer graph answers for an older epoch.

use crate::HnswParams;
use crate::log::{RedoRecord, damaged, stamp};
use eddyline_types::Result;

/// A page count that selects the latest state.
pub const LATEST: u32 = u32::MAX - 1;
const NONE: u32 = u32::MAX;
/// Nodes whose vectors share an allocation. Growth copies no vector.
const BLOCK_NODES: usize = 128;

#[derive(Clone, Copy)]
struct HnswNode {
    newest_entry: u32,
    /// The number of its first list of links on upper layers.
    upper: u32,
    level: u8,
}

#[derive(Clone, Copy)]
struct HnswEntry {
    node: u32,
    /// The entry before it with the same vector.
    older: u32,
    added: u32,
    removed: u32,
    key_end: usize,
}

/// One HNSW graph with its vectors and row keys.
pub struct HnswSegment {
    pub(crate) shape: HnswParams,
    vectors: Vec<Vec<f32>>,
    nodes: Vec<HnswNode>,
    /// Lists of the bottom layer and of the upper ones. Each has a count, then room for all links.
    pub(crate) links: [Vec<u32>; 2],
    entries: Vec<HnswEntry>,
    keys: Vec<u8>,
    /// The node where searches start, and its level.
    pub(crate) start: Option<(u32, u8)>,
    /// One for each page of the log.
    pub(crate) stamps: Vec<u64>,
}

impl HnswSegment {
    /// An empty graph.
    pub fn new(shape: HnswParams) -> Self {
        let (vectors, nodes, links, entries, keys) = Default::default();
        HnswSegment { shape, vectors, nodes, links, entries, keys, start: None, stamps: Vec::new() }
    }

    /// Applies the next page of the log. After an error the segment must be dropped.
    pub fn replay(&mut self, page: &[u8]) -> Result<()> {
        self.replay_unstored(page)?;
        self.stamps.push(self.next_stamp(page));
        Ok(())
    }

    /// The stamp that a page has if it continues the log.
    pub fn next_stamp(&self, page: &[u8]) -> u64 {
        stamp(self.stamps.last().copied().unwrap_or(0), page)
    }

    pub fn shape(&self) -> HnswParams {
        self.shape
    }

    /// The length of its log.
    pub fn pages(&self) -> u32 {
        self.stamps.len() as u32
    }

    /// Whether its first `pages` pages are those that end with a stamp.
    pub fn has(&self, pages: u32, stamp: u64) -> bool {
        pages.checked_sub(1).and_then(|last| self.stamps.get(last as usize)) == Some(&stamp)
    }

    /// Applies records of the writer's open epoch, which no search sees yet.
    pub fn replay_unstored(&mut self, mut page: &[u8]) -> Result<()> {
        while !page.is_empty() {
            RedoRecord::take(&mut page, self.shape.dimensions)
                .and_then(|record| self.apply(record))
                .ok_or_else(damaged)?;
        }
        Ok(())
    }

    /// `None`: the record does not fit the graph.
    pub(crate) fn apply(&mut self, record: RedoRecord<'_>) -> Option<()> {
        match record {
            RedoRecord::Node { level, vector } => self.add_node(level, vector),
            RedoRecord::Links { node, layer, targets } => {
                targets.iter().enumerate().try_for_each(|(slot, target)| {
                    self.set_link(node, layer, slot, u32::from_le_bytes(*target))
                })?;
            }
            RedoRecord::Link { node, layer, slot, target } => {
                self.set_link(node, layer, slot.into(), target)?
            }
            RedoRecord::Entry { node, key } => {
                let older = std::mem::replace(
                    &mut self.nodes.get_mut(node as usize)?.newest_entry,
                    self.entries.len() as u32,
                );
                self.keys.extend_from_slice(key);
                self.entries.push(HnswEntry {
                    node,
                    older,
                    added: self.pages(),
                    removed: NONE,
                    key_end: self.keys.len(),
                });
            }
            RedoRecord::Remove { entry } => {
                self.entries.get_mut(entry as usize)?.removed = self.stamps.len() as u32
            }
        }
        Some(())
    }

    fn add_node(&mut self, level: u8, vector: &[[u8; 4]]) {
        let (node, m) = (self.nodes.len(), self.shape.m);
        if node.is_multiple_of(BLOCK_NODES) {
            self.vectors.push(Vec::with_capacity(BLOCK_NODES * vector.len()));
        }
        self.vectors[node / BLOCK_NODES]
            .extend(vector.iter().map(|bytes| f32::from_le_bytes(*bytes)));
        self.nodes.push(HnswNode {
            newest_entry: NONE,
            upper: (self.links[1].len() / (m + 1)) as u32,
            level,
        });
        for (lists, room) in self.links.iter_mut().zip([2 * m + 1, usize::from(level) * (m + 1)]) {
            lists.resize(lists.len() + room, 0);
        }
        if self.start.is_none_or(|(_, top)| level > top) {
            self.start = Some((node as u32, level));
        }
    }

    fn set_link(&mut self, node: u32, layer: u8, slot: usize, target: u32) -> Option<()> {
        let is_on_layer =
            |node: u32| self.nodes.get(node as usize).is_some_and(|node| node.level >= layer);
        if !is_on_layer(node) || !is_on_layer(target) || slot >= self.shape.links_on(layer) {
            return None;
        }
        let (kind, at) = self.list_of(node, layer);
        let list = &mut self.links[kind][at..];
        (list[0], list[1 + slot]) = (list[0].max(slot as u32 + 1), target);
        Some(())
    }

    /// Where in [`HnswSegment::links`] a node's list is.
    #[inline]
    pub(crate) fn list_of(&self, node: u32, layer: u8) -> (usize, usize) {
        match layer {
            0 => (0, node as usize * (2 * self.shape.m + 1)),
            _ => (
                1,
                (self.nodes[node as usize].upper as usize + usize::from(layer) - 1)
                    * (self.shape.m + 1),
            ),
        }
    }

    #[inline]
    pub(crate) fn neighbours(&self, node: u32, layer: u8) -> &[u32] {
        let (kind, at) = self.list_of(node, layer);
        &self.links[kind][at + 1..][..self.links[kind][at] as usize]
    }

    #[inline]
    pub(crate) fn vector(&self, node: u32) -> &[f32] {
        let (node, length) = (node as usize, self.shape.dimensions);
        &self.vectors[node / BLOCK_NODES][node % BLOCK_NODES * length..][..length]
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The entries of a node as of the first `pages` log pages.
    pub(crate) fn entries_of(&self, node: u32, pages: u32) -> impl Iterator<Item = u32> {
        let some = |entry: u32| Some(entry).filter(|entry| *entry != NONE);
        let all = std::iter::successors(some(self.nodes[node as usize].newest_entry), move |at| {
            some(self.entries[*at as usize].older)
        });
        all.filter(move |at| {
            self.entries[*at as usize].added < pages && self.entries[*at as usize].removed >= pages
        })
    }

    pub(crate) fn key(&self, entry: u32) -> &[u8] {
        let start =
            (entry as usize).checked_sub(1).map_or(0, |before| self.entries[before].key_end);
        &self.keys[start..self.entries[entry as usize].key_end]
    }

    /// Entries that were ever added.
    pub fn entry_count(&self) -> u32 {
        self.entries.len() as u32
    }

    /// The key and the vector of an entry, unless it is removed.
    pub fn entry(&self, entry: u32) -> Option<(&[u8], &[f32])> {
        self.entries
            .get(entry as usize)
            .filter(|found| found.removed == NONE)
            .map(|found| (self.key(entry), self.vector(found.node)))
    }

    pub fn memory_bytes(&self) -> usize {
        let words = self.vectors.len() * BLOCK_NODES * self.shape.dimensions
            + self.links[0].len()
            + self.links[1].len();
        4 * words
            + size_of_val(self.nodes.as_slice())
            + size_of_val(self.entries.as_slice())
            + self.keys.len()
    }
}

//! Adds and removes entries. A node's level follows from its vector, so equal input gives an equal log.

use crate::log::{RedoLog, RedoRecord};
use crate::search::SearchCandidate;
use crate::segment::HnswSegment;
use hashbrown::HashMap;

const MAX_LEVEL: u8 = 15;

/// A segment with the extra state that inserts need.
pub struct SegmentWriter {
    segment: HnswSegment,
    /// Equal vectors share a node. Many nodes in one place would link only to each other.
    by_hash: HashMap<u64, u32>,
    /// The length of each link, laid out as [`HnswSegment::links`]; NaN until it is needed.
    lengths: [Vec<f32>; 2],
}

fn bytes_of(vector: &[f32]) -> Vec<[u8; 4]> {
    vector.iter().map(|value| value.to_le_bytes()).collect()
}

/// Identifies a vector. The hash is stored, so it must not change.
pub fn vector_hash(vector: &[f32]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes_of(vector).as_flattened())
}

impl SegmentWriter {
    /// Continues a segment whose whole log was replayed.
    pub fn new(segment: HnswSegment) -> Self {
        SegmentWriter { segment, by_hash: HashMap::new(), lengths: Default::default() }
    }

    pub fn segment(&self) -> &HnswSegment {
        &self.segment
    }

    pub fn memory_bytes(&self) -> usize {
        self.segment.memory_bytes() + self.by_hash.allocation_size() + 4 * (self.lengths[0].len() + self.lengths[1].len())
    }

    fn change(&mut self, record: RedoRecord<'_>, log: &mut RedoLog) {
        log.push(record);
        self.segment.apply(record).expect("the writer's own records fit its graph");
    }

    /// Removes an entry that [`SegmentWriter::insert`] has returned.
    pub fn remove(&mut self, entry: u32, log: &mut RedoLog) {
        self.change(RedoRecord::Remove { entry }, log);
    }

    /// Adds a row's key under a prepared vector, and returns the entry's number.
    pub fn insert(&mut self, key: &[u8], vector: &[f32], log: &mut RedoLog) -> u32 {
        if self.by_hash.is_empty() {
            self.by_hash.extend((0..self.segment.node_count() as u32).map(|node| (vector_hash(self.segment.vector(node)), node)));
        }
        let hash = vector_hash(vector);
        let known = self.by_hash.get(&hash).copied().filter(|node| self.segment.vector(*node) == vector);
        let node = known.unwrap_or_else(|| self.add_node(vector, hash, log));
        self.change(RedoRecord::Entry { node, key }, log);
        self.segment.entry_count() - 1
    }

    fn add_node(&mut self, vector: &[f32], hash: u64, log: &mut RedoLog) -> u32 {
        let (shape, node) = (self.segment.shape, self.segment.node_count() as u32);
        // Each layer has one in `m` of the nodes below it.
        let level = (u64::MAX / hash.max(1)).ilog(shape.m as u64).min(MAX_LEVEL.into()) as u8;
        let layers = self.segment.start.map_or(0, |(_, top)| top.min(level) + 1);
        let mut found: Vec<SearchCandidate> = self.segment.descend(vector, level).into_iter().collect();
        self.change(RedoRecord::Node { level, vector: &bytes_of(vector) }, log);
        self.by_hash.insert(hash, node);
        self.lengths.iter_mut().zip(&self.segment.links).for_each(|(lengths, links)| lengths.resize(links.len(), f32::NAN));
        for layer in (0..layers).rev() {
            found = self.segment.search_layer(vector, &found, layer, shape.ef_construction, |_| true);
            let chosen = self.select(&found, shape.links_on(layer));
            let targets: Vec<[u8; 4]> = chosen.iter().map(|other| other.node().to_le_bytes()).collect();
            self.change(RedoRecord::Links { node, layer, targets: &targets }, log);
            let (kind, at) = self.segment.list_of(node, layer);
            for (slot, other) in chosen.into_iter().enumerate() {
                self.lengths[kind][at + 1 + slot] = other.distance();
                self.link_back(other.node(), layer, SearchCandidate::new(other.distance(), node), log);
            }
        }
        node
    }

    /// Whether a node in `by` is closer to the candidate than the length of the candidate's link.
    fn is_covered(&self, candidate: SearchCandidate, by: &[SearchCandidate]) -> bool {
        let vector = self.segment.vector(candidate.node());
        by.iter().any(|other| self.segment.candidate(vector, other.node()).distance() <= candidate.distance())
    }

    /// Links in different directions first, then the nearest of the others.
    fn select(&self, found: &[SearchCandidate], count: usize) -> Vec<SearchCandidate> {
        let (mut chosen, mut covered) = (Vec::with_capacity(count), Vec::new());
        for candidate in found {
            match chosen.len() < count && !self.is_covered(*candidate, &chosen) {
                true => chosen.push(*candidate),
                false => covered.push(*candidate),
            }
        }
        chosen.into_iter().chain(covered).take(count).collect()
    }

    /// Whether no selected candidate before this one covers it. Candidates are looked at only as far as the answer needs.
    fn is_selected(&self, sorted: &[SearchCandidate], at: usize, known: &mut [Option<bool>]) -> bool {
        let is_selected = known[at].unwrap_or_else(|| {
            !(0..at)
                .any(|by| known[by] != Some(false) && self.is_covered(sorted[at], &sorted[by..=by]) && self.is_selected(sorted, by, known))
        });
        *known[at].insert(is_selected)
    }

    /// Gives a node a link. A full list loses its longest covered link, or else its longest one; that may be the new one.
    fn link_back(&mut self, node: u32, layer: u8, new: SearchCandidate, log: &mut RedoLog) {
        let ((kind, at), neighbours) = (self.segment.list_of(node, layer), self.segment.neighbours(node, layer));
        let mut slot = neighbours.len();
        if slot == self.segment.shape.links_on(layer) {
            let mut all = Vec::with_capacity(slot + 1);
            for (other, length) in neighbours.iter().zip(&mut self.lengths[kind][at + 1..]) {
                if length.is_nan() {
                    *length = self.segment.candidate(self.segment.vector(node), *other).distance();
                }
                all.push(SearchCandidate::new(*length, *other));
            }
            all.push(new);
            all.sort_unstable();
            let mut known = vec![None; all.len()];
            let lost = all[(1..=slot).rev().find(|at| !self.is_selected(&all, *at, &mut known)).unwrap_or(slot)];
            let Some(freed) = neighbours.iter().position(|other| *other == lost.node()) else { return };
            slot = freed;
        }
        self.lengths[kind][at + 1 + slot] = new.distance();
        self.change(RedoRecord::Link { node, layer, slot: slot as u8, target: new.node() }, log);
    }
}

//! Adds and removes entries. A node's level follows from its vector, so equal batches give an equal
//! log.

use crate::links::{LinkList, LinkPlanner, NewNode};
use crate::log::{RedoLog, RedoRecord};
use crate::segment::HnswSegment;
use crate::shared::SharedSegment;
use hashbrown::HashMap;
use std::ops::Range;

const MAX_LEVEL: u8 = 15;

/// A segment with the extra state that inserts need.
pub struct SegmentWriter {
    segment: SharedSegment,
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

fn change(segment: &mut HnswSegment, record: RedoRecord<'_>, log: &mut RedoLog) {
    log.push(record);
    segment.apply(record).expect("the writer's own records fit its graph");
}

/// Logs the links that a list has gained.
fn set_links(
    segment: &mut HnswSegment,
    LinkList { node, layer, links }: &LinkList,
    log: &mut RedoLog,
) {
    let (node, layer) = (*node, *layer);
    if segment.neighbours(node, layer).is_empty() && !links.is_empty() {
        let targets = Vec::from_iter(links.iter().map(|link| link.node().to_le_bytes()));
        return change(segment, RedoRecord::Links { node, layer, targets: &targets }, log);
    }
    for (slot, link) in links.iter().enumerate() {
        if segment.neighbours(node, layer).get(slot) != Some(&link.node()) {
            change(
                segment,
                RedoRecord::Link { node, layer, slot: slot as u8, target: link.node() },
                log,
            );
        }
    }
}

impl SegmentWriter {
    /// Continues a segment whose whole log was replayed.
    pub fn new(segment: HnswSegment) -> Self {
        SegmentWriter {
            segment: SharedSegment::new(segment),
            by_hash: HashMap::new(),
            lengths: Default::default(),
        }
    }

    pub fn segment(&self) -> &SharedSegment {
        &self.segment
    }

    pub fn memory_bytes(&self) -> usize {
        self.segment.read().memory_bytes()
            + self.by_hash.allocation_size()
            + 4 * (self.lengths[0].len() + self.lengths[1].len())
    }

    /// Closes an epoch, with the stamps of its pages. Searches for those pages see its changes from
    /// now on.
    pub fn seal(&mut self, stamps: impl IntoIterator<Item = u64>) {
        self.segment.write().stamps.extend(stamps);
    }

    /// Removes an entry that [`SegmentWriter::insert`] has returned.
    pub fn remove(&mut self, entry: u32, log: &mut RedoLog) {
        change(&mut self.segment.write(), RedoRecord::Remove { entry }, log);
    }

    /// Adds the keys of rows under their prepared vectors, and returns the numbers of the entries.
    /// The rows are compared with each other, so a batch should have a few hundred at most.
    pub fn insert(&mut self, rows: &[(&[u8], &[f32])], log: &mut RedoLog) -> Range<u32> {
        let SegmentWriter { segment: shared, by_hash, lengths } = self;
        let segment = shared.read();
        let first = segment.node_count();
        if by_hash.is_empty() {
            by_hash.extend((0..first as u32).map(|node| (vector_hash(segment.vector(node)), node)));
            cover(lengths, &segment);
        }
        let (mut new, mut nodes) = (Vec::new(), Vec::new());
        for (_, vector) in rows {
            let (hash, planner) =
                (vector_hash(vector), LinkPlanner { segment: &segment, lengths, new: &new });
            let known = by_hash.get(&hash).copied().filter(|node| planner.vector(*node) == *vector);
            nodes.push(known.unwrap_or_else(|| {
                // Each layer has one in `m` of the nodes below it.
                let level = (u64::MAX / hash.max(1))
                    .ilog(segment.shape.m as u64)
                    .min(MAX_LEVEL.into()) as u8;
                let node = (first + new.len()) as u32;
                by_hash.insert(hash, node);
                new.push(NewNode { node, level, vector });
                node
            }));
        }
        let lists = LinkPlanner { segment: &segment, lengths, new: &new }.plan();
        drop(segment);

        // A search must not meet a node without its links: it may be the start.
        let segment = &mut *shared.write();
        new.iter().for_each(|new| {
            change(
                segment,
                RedoRecord::Node { level: new.level, vector: &bytes_of(new.vector) },
                log,
            )
        });
        cover(lengths, segment);
        for list in &lists {
            set_links(segment, list, log);
            let (kind, at) = segment.list_of(list.node, list.layer);
            lengths[kind][at + 1..]
                .iter_mut()
                .zip(&list.links)
                .for_each(|(length, link)| *length = link.distance());
        }
        let first_entry = segment.entry_count();
        rows.iter()
            .zip(nodes)
            .for_each(|((key, _), node)| change(segment, RedoRecord::Entry { node, key }, log));
        first_entry..segment.entry_count()
    }
}

/// Makes room for the length of every link.
fn cover(lengths: &mut [Vec<f32>; 2], segment: &HnswSegment) {
    lengths
        .iter_mut()
        .zip(&segment.links)
        .for_each(|(lengths, links)| lengths.resize(links.len(), f32::NAN));
}

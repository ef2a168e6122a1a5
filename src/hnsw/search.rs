//! Best-first search through the layers of a segment.

use crate::segment::HnswSegment;
use eddyline_types::vector::prefetch;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A node and its distance, in one number that orders by the distance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SearchCandidate(u64);

impl SearchCandidate {
    pub fn new(distance: f32, node: u32) -> Self {
        let bits = distance.to_bits();
        SearchCandidate(
            u64::from(if bits >> 31 == 0 { bits | 1 << 31 } else { !bits }) << 32 | u64::from(node),
        )
    }

    pub fn node(self) -> u32 {
        self.0 as u32
    }

    pub fn distance(self) -> f32 {
        let bits = (self.0 >> 32) as u32;
        f32::from_bits(if bits >> 31 == 0 { !bits } else { bits ^ 1 << 31 })
    }
}

/// The nodes that one search has seen: those marked with its round.
#[derive(Default)]
struct VisitedSet {
    marks: Vec<u8>,
    round: u8,
}

thread_local! {
    static VISITED: RefCell<VisitedSet> = RefCell::default();
}

impl VisitedSet {
    fn begin(&mut self, nodes: usize) {
        if self.round == u8::MAX {
            self.marks.clear();
            self.round = 0;
        }
        self.marks.resize(self.marks.len().max(nodes), 0);
        self.round += 1;
    }

    fn is_new(&mut self, node: u32) -> bool {
        std::mem::replace(&mut self.marks[node as usize], self.round) != self.round
    }
}

impl HnswSegment {
    pub(crate) fn candidate(&self, query: &[f32], node: u32) -> SearchCandidate {
        SearchCandidate::new(self.shape.distance.rank(query, self.vector(node)), node)
    }

    /// The nearest node on the layer above `level`, or the start if there is no such layer.
    pub(crate) fn descend(&self, query: &[f32], level: u8) -> Option<SearchCandidate> {
        let (start, top) = self.start?;
        let mut best = self.candidate(query, start);
        for layer in (level + 1..=top).rev() {
            let nearest = |from: SearchCandidate| {
                self.neighbours(from.node(), layer)
                    .iter()
                    .map(|node| self.candidate(query, *node))
                    .min()
            };
            while let Some(nearer) = nearest(best).filter(|nearer| *nearer < best) {
                best = nearer;
            }
        }
        Some(best)
    }

    /// The `ef` nearest eligible nodes of a layer, nearest first. Other nodes are traversed but not
    /// returned.
    pub(crate) fn search_layer(
        &self,
        query: &[f32],
        starts: &[SearchCandidate],
        layer: u8,
        ef: usize,
        counts: impl Fn(u32) -> bool,
    ) -> Vec<SearchCandidate> {
        VISITED.with_borrow_mut(|visited| {
            visited.begin(self.node_count());
            let mut open: BinaryHeap<_> = starts
                .iter()
                .filter(|start| visited.is_new(start.node()))
                .map(|start| Reverse(*start))
                .collect();
            let mut found: BinaryHeap<SearchCandidate> =
                starts.iter().copied().filter(|start| counts(start.node())).collect();
            let is_beyond = |found: &BinaryHeap<SearchCandidate>, next: SearchCandidate| {
                found.len() >= ef && found.peek().is_some_and(|last| next > *last)
            };
            let mut fresh = Vec::with_capacity(self.shape.links_on(0));
            while let Some(Reverse(nearest)) =
                open.pop().filter(|Reverse(nearest)| !is_beyond(&found, *nearest))
            {
                fresh.extend(
                    self.neighbours(nearest.node(), layer)
                        .iter()
                        .filter(|node| visited.is_new(**node)),
                );
                fresh.iter().for_each(|node| prefetch(self.vector(*node)));
                for next in fresh.drain(..).map(|node| self.candidate(query, node)) {
                    if is_beyond(&found, next) {
                        continue;
                    }
                    let (kind, at) = self.list_of(next.node(), layer);
                    prefetch(&self.links[kind][at..at + self.shape.links_on(layer)]);
                    open.push(Reverse(next));
                    found.extend(counts(next.node()).then_some(next));
                    if found.len() > ef {
                        found.pop();
                    }
                }
            }
            found.into_sorted_vec()
        })
    }

    /// The ranks and keys of the approximately `ef` nearest entries to a prepared vector, as of the
    /// first `pages` log pages.
    pub fn nearest(&self, query: &[f32], ef: usize, pages: u32) -> Vec<(f32, &[u8])> {
        let start = self.descend(query, 0);
        let nodes = self.search_layer(query, start.as_slice(), 0, ef, |node| {
            self.entries_of(node, pages).next().is_some()
        });
        let entries = nodes.into_iter().flat_map(|found| {
            self.entries_of(found.node(), pages).map(move |entry| (found.distance(), entry))
        });
        entries.take(ef).map(|(distance, entry)| (distance, self.key(entry))).collect()
    }
}

//! Chooses the links for a batch of new nodes, on all cores. Nothing here changes the graph, so
//! searches go on meanwhile.
//!
//! A new node searches the graph as it was before the batch, and is compared with each earlier node
//! of the batch. Then every list that gains links is pruned on its own. The result does not depend
//! on the number of threads.

use crate::search::SearchCandidate;
use crate::segment::HnswSegment;
use eddyline_env::spawn::parallel_map;

/// Lists that are worth handing to another thread.
const LISTS_PER_TASK: usize = 32;

/// A node that is not in the graph yet.
pub(crate) struct NewNode<'a> {
    pub node: u32,
    pub level: u8,
    pub vector: &'a [f32],
}

/// A list of links after a batch, with the length of each.
pub(crate) struct LinkList {
    pub node: u32,
    pub layer: u8,
    pub links: Vec<SearchCandidate>,
}

/// A graph with the nodes that follow its own.
pub(crate) struct LinkPlanner<'a> {
    pub segment: &'a HnswSegment,
    /// The length of each link, laid out as [`HnswSegment::links`]; NaN if it is not known.
    pub lengths: &'a [Vec<f32>; 2],
    pub new: &'a [NewNode<'a>],
}

impl LinkPlanner<'_> {
    /// A node's position in the batch.
    fn position(&self, node: u32) -> Option<usize> {
        (node as usize).checked_sub(self.segment.node_count())
    }

    #[inline]
    pub fn vector(&self, node: u32) -> &[f32] {
        self.position(node).map_or_else(|| self.segment.vector(node), |at| self.new[at].vector)
    }

    fn candidate(&self, from: &[f32], node: u32) -> SearchCandidate {
        SearchCandidate::new(self.segment.shape.distance.rank(from, self.vector(node)), node)
    }

    /// The lists of the new nodes, then those that gain links to them. A list that is in both ends
    /// as the later one.
    pub fn plan(&self) -> Vec<LinkList> {
        let own = parallel_map(self.new, 1, |new| self.own_lists(new));
        let mut gained = Vec::new();
        for list in own.iter().flatten() {
            gained.extend(list.links.iter().map(|to| {
                ((to.node(), list.layer), SearchCandidate::new(to.distance(), list.node))
            }));
        }
        gained.sort_unstable();
        let gained = Vec::from_iter(gained.chunk_by(|a, b| a.0 == b.0));
        let changed = parallel_map(&gained, LISTS_PER_TASK, |gained| {
            let (node, layer) = gained[0].0;
            let mut links = self.position(node).map_or_else(
                || self.stored(node, layer),
                |at| own[at][usize::from(layer)].links.clone(),
            );
            gained.iter().for_each(|(_, new)| self.add_link(&mut links, layer, *new));
            LinkList { node, layer, links }
        });
        own.into_iter().flatten().chain(changed).collect()
    }

    /// One for each of its layers, from the bottom.
    fn own_lists(&self, new: &NewNode<'_>) -> Vec<LinkList> {
        let (segment, shape) = (self.segment, self.segment.shape);
        let mut found = Vec::from_iter(segment.descend(new.vector, new.level));
        let mut lists = Vec::new();
        for layer in (0..=new.level).rev() {
            let earlier =
                self.new.iter().filter(|other| other.node < new.node && other.level >= layer);
            let mut candidates =
                Vec::from_iter(earlier.map(|other| self.candidate(new.vector, other.node)));
            if segment.start.is_some_and(|(_, top)| layer <= top) {
                found =
                    segment
                        .search_layer(new.vector, &found, layer, shape.ef_construction, |_| true);
                candidates.extend(&found);
            }
            candidates.sort_unstable();
            candidates.truncate(shape.ef_construction);
            lists.push(LinkList {
                node: new.node,
                layer,
                links: self.select(&candidates, shape.links_on(layer)),
            });
        }
        lists.reverse();
        lists
    }

    fn stored(&self, node: u32, layer: u8) -> Vec<SearchCandidate> {
        let (kind, at) = self.segment.list_of(node, layer);
        let link = |(other, length): (&u32, &f32)| match length.is_nan() {
            true => self.candidate(self.vector(node), *other),
            false => SearchCandidate::new(*length, *other),
        };
        self.segment
            .neighbours(node, layer)
            .iter()
            .zip(&self.lengths[kind][at + 1..])
            .map(link)
            .collect()
    }

    /// Whether a node in `by` is closer to the candidate than the length of the candidate's link.
    fn is_covered(&self, candidate: SearchCandidate, by: &[SearchCandidate]) -> bool {
        let vector = self.vector(candidate.node());
        by.iter()
            .any(|other| self.candidate(vector, other.node()).distance() <= candidate.distance())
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

    /// Whether no selected candidate before this one covers it. Candidates are looked at only as
    /// far as the answer needs.
    fn is_selected(
        &self,
        sorted: &[SearchCandidate],
        at: usize,
        known: &mut [Option<bool>],
    ) -> bool {
        let is_selected = known[at].unwrap_or_else(|| {
            !(0..at).any(|by| {
                known[by] != Some(false)
                    && self.is_covered(sorted[at], &sorted[by..=by])
                    && self.is_selected(sorted, by, known)
            })
        });
        *known[at].insert(is_selected)
    }

    /// A full list loses its longest covered link, or else its longest one; that may be the new
    /// one.
    fn add_link(&self, links: &mut Vec<SearchCandidate>, layer: u8, new: SearchCandidate) {
        let count = links.len();
        if count < self.segment.shape.links_on(layer) {
            return links.push(new);
        }
        let mut all = [links.as_slice(), &[new]].concat();
        all.sort_unstable();
        let mut known = vec![None; all.len()];
        let lost = all[(1..=count)
            .rev()
            .find(|at| !self.is_selected(&all, *at, &mut known))
            .unwrap_or(count)];
        links.iter_mut().filter(|link| **link == lost).for_each(|link| *link = new);
    }
}

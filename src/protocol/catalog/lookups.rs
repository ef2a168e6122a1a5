//! What temporal joins demand of a commit that passes in parts: a relation must have all its
//! changes before a row is looked up in it.

use super::Catalog;
use crate::{Dispatch, EdgeFrom, FragmentGraph, FragmentHead};
use eddyline_types::{FragmentId, ObjectId};
use std::collections::BTreeSet;

/// One temporal join.
#[derive(Clone, Debug)]
pub struct TemporalLookup {
    pub view: ObjectId,
    /// The view's fragments that its input passes through.
    pub fragments: BTreeSet<FragmentId>,
    /// The relations that they read.
    pub inputs: BTreeSet<ObjectId>,
    /// The relation that it looks rows up in.
    pub table: ObjectId,
}

/// A fragment, and all that send it rows.
fn with_senders(graph: &FragmentGraph, fragment: FragmentId) -> BTreeSet<FragmentId> {
    let mut found = BTreeSet::from([fragment]);
    let mut open = vec![fragment];
    while let Some(to) = open.pop() {
        for edge in graph.edges.iter().filter(|edge| {
            edge.to == to && !matches!(edge.dispatch, Dispatch::Barriers | Dispatch::Watermarks)
        }) {
            if let EdgeFrom::Fragment(from) = edge.from {
                open.extend(found.insert(from).then_some(from));
            }
        }
    }
    found
}

impl Catalog {
    /// The temporal joins of some relations.
    pub fn temporal_lookups(&self, relations: &[ObjectId]) -> Vec<TemporalLookup> {
        let mut lookups = Vec::new();
        for (view, job) in relations
            .iter()
            .filter_map(|id| self.relations.get(id).zip(self.jobs.get(&(*id).into())))
        {
            for fragment in &job.graph.fragments {
                let FragmentHead::TemporalJoin(join) = &fragment.head else { continue };
                let fragments = with_senders(&job.graph, fragment.id);
                let is_input = |id: &ObjectId| {
                    self.output_of(*id).is_some_and(|output| fragments.contains(&output))
                };
                let inputs = view.depends_on.iter().copied().filter(is_input).collect();
                lookups.push(TemporalLookup {
                    view: view.id,
                    fragments,
                    inputs,
                    table: join.upstream,
                });
            }
        }
        lookups
    }

    /// The order in which changed relations can pass, or a view that needs their changes in one
    /// epoch.
    pub fn lookup_order(&self, changed: &[ObjectId]) -> Result<Vec<ObjectId>, ObjectId> {
        let lookups = self.temporal_lookups(&self.with_dependents(changed.iter().copied()));
        let feeds = |reached: &[ObjectId], lookup: &TemporalLookup| {
            lookup.inputs.iter().any(|input| reached.contains(input))
        };
        let mut open: Vec<_> =
            changed.iter().map(|id| (*id, self.with_dependents([*id]))).collect();
        // A join holds a small input back until the commit ends.
        let active =
            lookups.iter().filter(|lookup| open.iter().any(|(_, reached)| feeds(reached, lookup)));
        let late = self.with_dependents(active.map(|lookup| lookup.view));
        let mut order = Vec::new();
        while let Some((_, first)) = open.first() {
            let is_pending = |table: &ObjectId| {
                late.contains(table) || open.iter().any(|(_, reached)| reached.contains(table))
            };
            let obstacle = |reached: &[ObjectId]| {
                lookups.iter().find(|lookup| feeds(reached, lookup) && is_pending(&lookup.table))
            };
            let next = match obstacle(first) {
                Some(lookup) => open
                    .iter()
                    .position(|(_, reached)| obstacle(reached).is_none())
                    .ok_or(lookup.view)?,
                None => 0,
            };
            order.push(open.remove(next).0);
        }
        Ok(order)
    }
}

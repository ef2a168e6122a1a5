//! IDs in a fragment graph: the planner counts from 1, and meta replaces them with cluster-wide
//! IDs.

use super::{
    EdgeFrom, FragmentGraph, FragmentHead, OperatorDescription, OperatorKind, Parallelism,
};
use crate::TableDesc;
use eddyline_types::{EdgeId, FragmentId, JobId, ObjectId, OperatorId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An ID that renumbering replaces. IDs of other jobs are final and are not visited.
pub enum PlanIdMut<'a> {
    Edge(&'a mut EdgeId),
    Table(&'a mut TableId),
    Relation(&'a mut ObjectId),
}

/// First free numbers of each kind, from 1; see [`FragmentGraph::renumber`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextIds {
    pub fragment: u32,
    pub edge: u32,
    pub operator: u32,
    pub table: u32,
}

impl Default for NextIds {
    fn default() -> Self {
        NextIds { fragment: 1, edge: 1, operator: 1, table: 1 }
    }
}

impl FragmentHead {
    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        match self {
            FragmentHead::Source { relation, offsets, .. } => {
                visit(PlanIdMut::Relation(relation));
                visit(PlanIdMut::Table(offsets));
            }
            FragmentHead::Dml { relation } => visit(PlanIdMut::Relation(relation)),
            FragmentHead::Receive { edges } => {
                edges.iter_mut().for_each(|e| visit(PlanIdMut::Edge(e)))
            }
            FragmentHead::Join(join) => join.ids_mut(visit),
            FragmentHead::Recursion(recursion) => recursion.ids_mut(visit),
            // `table` is the upstream's and has its final number already.
            FragmentHead::Backfill { edge, progress, .. } => {
                visit(PlanIdMut::Edge(edge));
                visit(PlanIdMut::Table(progress));
            }
            FragmentHead::DynamicFilter(filter) => filter.ids_mut(visit),
            FragmentHead::TemporalJoin(join) => join.ids_mut(visit),
            FragmentHead::Cdc(capture) => capture.ids_mut(visit),
            FragmentHead::IndexJoin(join) => join.ids_mut(visit),
        }
    }

    /// Its own state tables.
    pub fn tables(&self) -> Vec<TableId> {
        tables_of(|visit| self.clone().ids_mut(visit))
    }
}

fn tables_of(walk: impl FnOnce(&mut dyn FnMut(PlanIdMut<'_>))) -> Vec<TableId> {
    let mut tables = Vec::new();
    walk(&mut |id| {
        tables.extend(
            if let PlanIdMut::Table(table) = id
                && !tables.contains(table)
            {
                Some(*table)
            } else {
                None
            },
        )
    });
    tables
}

impl OperatorKind {
    /// Its state tables.
    pub fn tables(&self) -> Vec<TableId> {
        tables_of(|visit| self.clone().ids_mut(visit))
    }
}

impl FragmentGraph {
    /// Gives an altered table's new plan the IDs of the old one, so that it keeps its state.
    /// Returns `false` if the plans differ in structure; the graph must then be discarded.
    pub fn take_over(
        &mut self,
        job: JobId,
        old: &FragmentGraph,
        output_of: impl Fn(ObjectId) -> Option<FragmentId>,
    ) -> bool {
        let lengths = |graph: &FragmentGraph| {
            graph.fragments.iter().map(|f| f.chain.len()).collect::<Vec<_>>()
        };
        self.adopt_ids(job, old, output_of) && lengths(self) == lengths(old)
    }

    /// The same for a plan that may have other stateless operators.
    pub fn adopt_ids(
        &mut self,
        job: JobId,
        old: &FragmentGraph,
        output_of: impl Fn(ObjectId) -> Option<FragmentId>,
    ) -> bool {
        let operators =
            old.fragments.iter().flat_map(|f| f.chain.iter().map(|n| n.id).chain([f.head_id]));
        let mut first = NextIds {
            fragment: old.fragments.iter().map(|f| f.id.0).min().unwrap_or(1),
            edge: old.edges.iter().map(|e| e.id.0).min().unwrap_or(1),
            operator: operators.map(|id| id.0).min().unwrap_or(1),
            table: old.tables.iter().map(|t| t.id.0).min().unwrap_or(1),
        };
        if !self.renumber(job, &mut first, output_of) {
            return false;
        }
        // A converted table has a later number.
        let pairs = self.tables.iter().zip(&old.tables);
        self.rename_tables(&pairs.map(|(own, old)| (own.id, old.id)).collect());
        self.parts() == old.parts() && self.output == old.output
    }

    /// Gives some of its own tables other IDs.
    pub fn rename_tables(&mut self, ids: &BTreeMap<TableId, TableId>) {
        let rename = |id: &mut TableId| *id = ids.get(id).copied().unwrap_or(*id);
        let mut visit = |id: PlanIdMut<'_>| {
            if let PlanIdMut::Table(id) = id {
                rename(id)
            }
        };
        for fragment in &mut self.fragments {
            fragment.head.ids_mut(&mut visit);
            fragment.chain.iter_mut().for_each(|node| node.kind.ids_mut(&mut visit));
        }
        self.tables.iter_mut().for_each(|table| rename(&mut table.id));
        self.expiries.iter_mut().for_each(|expiry| rename(&mut expiry.table));
        rename(&mut self.errors_table);
    }

    /// Makes the operators that name an input name its replacement.
    pub fn rename_input(&mut self, old: ObjectId, new: ObjectId) {
        let mut visit = |id: PlanIdMut<'_>| match id {
            PlanIdMut::Relation(id) if *id == old => *id = new,
            _ => {}
        };
        for fragment in &mut self.fragments {
            fragment.head.ids_mut(&mut visit);
            fragment.chain.iter_mut().for_each(|node| node.kind.ids_mut(&mut visit));
        }
    }

    /// What must not change while its state is kept.
    fn parts(&self) -> impl PartialEq + use<> {
        let fragments: Vec<_> = self.fragments.iter().map(|f| (f.id, f.head.name())).collect();
        let edges: Vec<_> = self.edges.iter().map(|e| (e.id, e.from, e.to)).collect();
        let key =
            |of: &TableDesc| of.key[..of.key.len() - self.resized_keys(of).unwrap_or(0)].to_vec();
        let tables: Vec<_> = self.tables.iter().map(|t| (t.id, key(t), t.distribution)).collect();
        (fragments, edges, tables)
    }

    /// Replaces local numbers (from 1) by `next.x + local - 1`, advances `next` past them, sets the
    /// job of every table, replaces relation 0 (which stands for the relation being created, whose
    /// number the planner cannot know) by the job's, and resolves `EdgeFrom::Relation` with
    /// `output_of`. Returns `false` if a relation is unknown (nothing is then to be used).
    pub fn renumber(
        &mut self,
        job: JobId,
        next: &mut NextIds,
        output_of: impl Fn(ObjectId) -> Option<FragmentId>,
    ) -> bool {
        let base = *next;
        let fragment = |id: &mut FragmentId| id.0 += base.fragment - 1;
        let edge = |id: &mut EdgeId| id.0 += base.edge - 1;
        let table = |id: &mut TableId| id.0 += base.table - 1;
        let mut max = NextIds { fragment: 0, edge: 0, operator: 0, table: 0 };
        let mut operator = |id: &mut OperatorId| {
            max.operator = max.operator.max(id.0);
            id.0 += base.operator - 1;
        };
        let mut visit = |id: PlanIdMut<'_>| match id {
            PlanIdMut::Edge(id) => edge(id),
            PlanIdMut::Table(id) => table(id),
            PlanIdMut::Relation(id) if *id == ObjectId(0) => *id = job.into(),
            PlanIdMut::Relation(_) => {}
        };
        for f in &mut self.fragments {
            max.fragment = max.fragment.max(f.id.0);
            fragment(&mut f.id);
            operator(&mut f.head_id);
            if let Parallelism::SameAs(e) = &mut f.parallelism {
                edge(e);
            }
            f.head.ids_mut(&mut visit);
            for node in &mut f.chain {
                operator(&mut node.id);
                node.kind.ids_mut(&mut visit);
            }
        }
        for e in &mut self.edges {
            max.edge = max.edge.max(e.id.0);
            edge(&mut e.id);
            fragment(&mut e.to);
            match &mut e.from {
                EdgeFrom::Fragment(f) => fragment(f),
                EdgeFrom::Relation(relation) => match output_of(*relation) {
                    Some(f) => e.from = EdgeFrom::Fragment(f),
                    None => return false,
                },
            }
        }
        for t in &mut self.tables {
            max.table = max.table.max(t.id.0);
            table(&mut t.id);
            t.job = job;
        }
        if let Some(f) = &mut self.output {
            fragment(f);
        }
        table(&mut self.errors_table);
        self.expiries.iter_mut().for_each(|expiry| table(&mut expiry.table));
        next.fragment += max.fragment;
        next.edge += max.edge;
        next.operator += max.operator;
        next.table += max.table;
        true
    }
}

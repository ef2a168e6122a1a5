//! Replacement of a relation under running readers: which columns correspond, and what a reader
//! receives at the swap.

use crate::catalog::{Catalog, ColumnDef, Relation, RelationKind};
use crate::plan::{
    Dispatch, EdgeFrom, FilterBound, Fragment, FragmentGraph, FragmentHead, OperatorKind,
};
use crate::table::TableDesc;
use eddyline_types::{Epoch, FragmentId, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What a staged relation is built to replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReplacement {
    pub old: ObjectId,
    /// The statement's `allow_state_loss`.
    pub allows_loss: bool,
}

/// A table or materialized view after its replacement. Its table outlives it while change feeds
/// need its last changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedRelation {
    pub relation: Arc<Relation>,
    pub table: TableDesc,
    pub successor: ObjectId,
    /// The commit of the swap.
    pub epoch: Epoch,
    /// See [`Relation::feed_continues_in`].
    pub continues_feed: bool,
}

impl Relation {
    /// The position of a visible column.
    pub fn position_of(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| !column.hidden && column.name == name)
    }

    /// The column of a replacement that stands for one of this relation. Its type may differ.
    pub fn counterpart(&self, position: usize, new: &Relation) -> Option<usize> {
        let column = self.columns.get(position)?;
        if self.kind() == RelationKind::Table || self.id == new.id {
            return new
                .columns
                .get(position)
                .filter(|other| other.name == column.name || !other.hidden)
                .map(|_| position);
        }
        if !column.hidden {
            return new.position_of(&column.name);
        }
        // A hidden column only tells rows apart, so any key column of its type will do.
        let in_key = self
            .key
            .iter()
            .zip(&new.key)
            .find(|(own, _)| **own == position && self.key.len() == new.key.len());
        let in_key = in_key
            .map(|(_, other)| *other)
            .filter(|other| new.columns[*other].ty.data_type == column.ty.data_type);
        in_key.or_else(|| {
            new.columns.iter().position(|other| other.hidden && other.name == column.name)
        })
    }

    /// Whether its rows can be retracted in the columns of a replacement: none is lost, and types
    /// change only to wider integers.
    pub fn feed_continues_in(&self, new: &Relation) -> bool {
        let is_kept = |column: &ColumnDef| {
            let from = &column.ty.data_type;
            new.position_of(&column.name).map(|at| &new.columns[at].ty.data_type).is_some_and(
                |to| {
                    from == to
                        || from.is_signed_integer()
                            && to.is_signed_integer()
                            && from.primitive_width() < to.primitive_width()
                },
            )
        };
        self.columns.iter().filter(|column| !column.hidden).all(is_kept)
    }
}

/// The changes of an input that a running plan can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptedChanges {
    All,
    /// It was planned for an append-only input.
    Inserts,
    /// It relies on the input's watermark, which existing rows are behind.
    None,
}

impl AcceptedChanges {
    /// Whether rows with these weights are accepted. `None` stands for inserts.
    pub fn allows(self, weights: Option<&[i64]>) -> bool {
        self == Self::All
            || self == Self::Inserts && weights.unwrap_or_default().iter().all(|weight| *weight > 0)
    }
}

/// Some columns of a relation's stored rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableProjection {
    pub table: TableId,
    /// `None` is a column of NULLs.
    pub columns: Vec<Option<usize>>,
    /// The column with each row's multiplicity.
    pub weight: Option<usize>,
}

impl TableProjection {
    pub fn new(
        relation: &Relation,
        table: &TableDesc,
        columns: impl IntoIterator<Item = Option<usize>>,
    ) -> Self {
        let weight =
            Some(relation.columns.len()).filter(|width| *width < table.schema.fields().len());
        TableProjection { table: table.id, columns: columns.into_iter().collect(), weight }
    }
}

/// What a fragment must receive when it begins to read a replacement: the new rows minus the old
/// ones, both as last committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputDifference {
    pub fragment: FragmentId,
    /// The old and the new rows.
    pub sides: [TableProjection; 2],
    pub accepted: AcceptedChanges,
    /// Each shard compares its own vnodes.
    pub is_partitioned: bool,
    /// The rows keep their keys unique if barriers pass between vnodes.
    pub is_divisible: bool,
    /// If set, both sides are one table, before and after these commits.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub missed: Option<crate::lag::MissedCommits>,
    /// If the distribution key is widened, its columns. A row then has another vnode on each side.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub rehashed: Option<Vec<usize>>,
}

impl FragmentGraph {
    /// All operators that follow the heads of fragments.
    pub fn operators(&self) -> impl Iterator<Item = &OperatorKind> {
        self.fragments.iter().flat_map(|fragment| &fragment.chain).map(|node| &node.kind)
    }

    /// Whether it works without relying on append-only inputs.
    pub fn takes_retractions(&self, relation: &Relation) -> bool {
        let is_general = |kind: &OperatorKind| match kind {
            OperatorKind::Materialize(_) => !relation.append_only,
            other => other.description().takes_retractions(),
        };
        let is_plain = |fragment: &Fragment| {
            matches!(fragment.head, FragmentHead::Backfill { .. } | FragmentHead::Receive { .. })
        };
        self.fragments.iter().all(is_plain) && self.operators().all(is_general)
    }

    /// Whether watermarks decide its results or its state, or are passed on to its readers.
    pub fn uses_watermarks(&self, relation: &Relation) -> bool {
        let uses = |kind: &OperatorKind| match kind {
            OperatorKind::LateRows(_) => true,
            OperatorKind::DynamicFilter(filter) => {
                matches!(filter.bound, FilterBound::Watermark(_))
            }
            OperatorKind::Sink(sink) => {
                sink.log.as_ref().is_some_and(|log| !log.watermarks.is_empty())
            }
            _ => false,
        };
        !self.expiries.is_empty() || !relation.time.derived.is_empty() || self.operators().any(uses)
    }
}

impl Catalog {
    /// The relation whose changes a fragment of `reader` takes in, and their columns.
    fn streamed_input<'c>(
        &'c self,
        reader: &Relation,
        fragment: FragmentId,
    ) -> Option<(&'c Relation, &'c [usize])> {
        let graph = &self.jobs.get(&reader.id.into())?.graph;
        if let FragmentHead::Backfill { upstream, columns, .. } =
            &graph.fragments.iter().find(|f| f.id == fragment)?.head
        {
            return Some((self.relations.get(upstream)?, columns));
        }
        graph
            .edges
            .iter()
            .filter(|edge| edge.to == fragment && edge.dispatch != Dispatch::Barriers)
            .find_map(|edge| {
                let input = reader.depends_on.iter().find(|input| {
                    self.output_of(**input).map(EdgeFrom::Fragment) == Some(edge.from)
                })?;
                Some((self.relations.get(input)?.as_ref(), edge.columns.as_slice()))
            })
    }

    /// What a job must receive if it goes from its plan in this catalog to its plan in `after`.
    pub fn input_differences(&self, after: &Catalog, reader: ObjectId) -> Vec<InputDifference> {
        let Some((relation, job)) = self.relations.get(&reader).zip(self.jobs.get(&reader.into()))
        else {
            return Vec::new();
        };
        let difference = |fragment: &Fragment| {
            let (old, read) = self.streamed_input(relation, fragment.id)?;
            let (new, now_read) = after
                .streamed_input(after.relations.get(&reader)?, fragment.id)
                .filter(|(new, _)| new.id != old.id)?;
            let old_table = self.rows_table(old)?;
            let new_table = after.rows_table(new)?;
            let accepted = if old.watermarked_columns().iter().any(|column| read.contains(column))
                && job.graph.uses_watermarks(relation)
            {
                AcceptedChanges::None
            } else if old.append_only && !job.graph.takes_retractions(relation) {
                AcceptedChanges::Inserts
            } else {
                AcceptedChanges::All
            };
            let placed = old_table.distribution_among(read);
            let is_same_key = placed == new_table.distribution_among(now_read);
            let is_widened = old_table.distribution_types() != new_table.distribution_types();
            Some(InputDifference {
                fragment: fragment.id,
                sides: [
                    TableProjection::new(old, old_table, read.iter().copied().map(Some)),
                    TableProjection::new(new, new_table, now_read.iter().copied().map(Some)),
                ],
                accepted,
                // Otherwise equal rows may be in different vnodes, and would be retracted and
                // inserted again.
                is_partitioned: accepted == AcceptedChanges::All || placed.is_some() && is_same_key,
                is_divisible: placed.is_none() || is_same_key,
                missed: None,
                rehashed: placed.filter(|_| is_same_key && is_widened),
            })
        };
        job.graph.fragments.iter().filter_map(difference).collect()
    }

    /// The relation that a change feed of `id` reads today.
    pub fn feed_successor(&self, mut id: ObjectId) -> ObjectId {
        while let Some(old) = self.replaced.get(&id).filter(|old| old.continues_feed) {
            id = old.successor;
        }
        id
    }

    /// The relation that `id` has replaced.
    pub fn predecessor(&self, id: ObjectId) -> Option<&ReplacedRelation> {
        self.replaced.values().find(|old| old.successor == id).map(Arc::as_ref)
    }

    /// Staged relations that are built to replace others.
    pub fn pending_replacements(
        &self,
    ) -> impl Iterator<Item = (&Arc<Relation>, PendingReplacement)> {
        self.staged
            .iter()
            .filter_map(|(id, staging)| Some((self.relations.get(id)?, staging.replaces?)))
    }
}

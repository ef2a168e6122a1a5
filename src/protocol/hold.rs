//! Holds: while a captured table is out of step with its source, the operators whose output cannot
//! be taken back keep their input. Decision 0054 has the reasons.

use crate::catalog::{Catalog, Job};
use crate::plan::{FragmentGraph, FragmentHead, OperatorKind};
use crate::table::{KeyColumn, TableDesc};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_types::{Epoch, JobId, ObjectId, OperatorId, TableId};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

/// The ID of a job's table of held rows is this plus the job's. Plans of all releases thus have one.
const HELD_TABLES: u32 = 1 << 31;
/// Per table. A feed that is further behind gets the commits of the earlier ones.
const KEPT_GAPS: usize = 16;

/// Why a captured table, or a reader of one, holds its readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReason {
    /// It lacks rows, but each that it has is right.
    FirstSnapshot,
    /// It is copied again, or has only part of a transaction. Change feeds wait too.
    Copy,
    /// It waits for RESNAPSHOT, and so do change feeds.
    Stale,
    /// It is a view or sink with a [displaced column](Catalog::displaced_column), and waits for its
    /// replacement.
    RenamedColumn,
}

/// An entry of [`Catalog::holds`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableHold {
    pub reason: Option<HoldReason>,
    /// The times of its last copies. Feeds skip the commits between the two ends of each. The last
    /// ends at [`Epoch::MAX`] while it lasts.
    pub gaps: Vec<Range<Epoch>>,
}

impl TableHold {
    /// `committed` is the newest commit of the table and its readers.
    pub fn set(&mut self, reason: Option<HoldReason>, committed: Epoch) {
        let open = self.gaps.last_mut().filter(|gap| gap.end == Epoch::MAX);
        match (open, reason.is_some_and(|reason| reason != HoldReason::FirstSnapshot)) {
            (Some(gap), false) => gap.end = committed,
            (None, true) => self.gaps.push(committed..Epoch::MAX),
            (Some(_), true) | (None, false) => {}
        }
        self.gaps.drain(..self.gaps.len().saturating_sub(KEPT_GAPS));
        self.reason = reason;
    }
}

/// A job that was built with [`crate::backfill::JobOptions::is_held_until_commit`]. The checkpoint
/// that commits its transaction releases it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    pub job: ObjectId,
    /// The upsert sink that it replaces, and a view of that sink's query. It deletes the keys that
    /// only those have.
    pub predecessor: Option<[ObjectId; 2]>,
}

/// An operator that a hold stops.
#[derive(Clone, Debug)]
pub struct HoldPoint {
    pub operator: OperatorId,
    /// Its place among those of the job.
    pub number: i32,
    pub input: SchemaRef,
    /// The input columns that begin with those which decide a row's vnode.
    pub key: Vec<usize>,
    /// The table that says how many those are; `None` for a single shard.
    pub table: Option<TableId>,
}

impl FragmentGraph {
    /// Its temporal joins, histories and sinks.
    pub fn hold_points(&self) -> Vec<HoldPoint> {
        let mut points = Vec::new();
        let mut add = |operator, input: &SchemaRef, key: &[usize], table| {
            let (number, input) = (points.len() as i32, input.clone());
            points.push(HoldPoint { operator, number, input, key: key.to_vec(), table });
        };
        for fragment in &self.fragments {
            if let FragmentHead::TemporalJoin(join) = &fragment.head {
                add(fragment.head_id, &join.schema, &join.keys, Some(join.table));
            }
            let mut input = &fragment.head_schema;
            for node in &fragment.chain {
                match &node.kind {
                    OperatorKind::History(history) => {
                        add(node.id, input, &history.key, Some(history.state))
                    }
                    OperatorKind::Sink(sink) if sink.log.is_some() => {
                        add(node.id, input, &[], None)
                    }
                    _ => {}
                }
                input = &node.schema;
            }
        }
        points
    }

    /// Whether its results depend on when a row arrived, so that a repeated row changes them.
    pub fn depends_on_arrival(&self) -> bool {
        self.hold_points().iter().any(|point| point.table.is_some())
    }

    /// Whether each row of its output follows from one row of an input.
    fn is_row_wise(&self) -> bool {
        let is_plain = |head: &FragmentHead| {
            matches!(head, FragmentHead::Backfill { .. } | FragmentHead::Receive { .. })
        };
        self.fragments.iter().all(|fragment| is_plain(&fragment.head))
            && self.operators().all(|kind| kind.description().is_row_wise())
    }
}

impl Job {
    /// Rows of `(point, epoch, number, chunk)`. A key is a vnode, then the first three. A chunk is
    /// in the form of [`crate::chunk_bytes`], and has rows of that vnode only.
    pub fn held_table(&self) -> Option<TableDesc> {
        static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
            Arc::new(Schema::new(vec![
                Field::new("point", DataType::Int32, false),
                Field::new("epoch", DataType::Int64, false),
                Field::new("number", DataType::Int64, false),
                Field::new("chunk", DataType::Binary, true),
            ]))
        });
        (!self.graph.hold_points().is_empty()).then(|| TableDesc {
            id: TableId(HELD_TABLES | self.id.0),
            job: self.id,
            name: "held".into(),
            schema: SCHEMA.clone(),
            key: (0..3).map(KeyColumn::ascending).collect(),
            distribution: 0,
        })
    }

    /// All tables that it writes.
    pub fn tables(&self) -> impl Iterator<Item = Cow<'_, TableDesc>> {
        self.graph.tables.iter().map(Cow::Borrowed).chain(self.held_table().map(Cow::Owned))
    }

    pub fn table_ids(&self) -> impl Iterator<Item = TableId> {
        self.tables().map(|table| table.id)
    }
}

impl Catalog {
    /// Whether a table belongs to a job, or to a predecessor that is kept.
    pub fn has_table(&self, id: TableId) -> bool {
        match id.0.checked_sub(HELD_TABLES) {
            Some(job) => self.jobs.contains_key(&JobId(job)),
            None => self.table(id).is_some(),
        }
    }

    pub fn hold_of(&self, table: ObjectId) -> Option<HoldReason> {
        self.holds.get(&table)?.reason
    }

    /// Whether a relation gets rows from a table that holds its readers.
    pub fn reads_held_table(&self, id: ObjectId) -> bool {
        !self.holds.is_empty()
            && self.with_inputs(&[id]).iter().any(|input| self.hold_of(*input).is_some())
    }

    /// Whether a relation combines the rows of a table that is copied again with others, so that
    /// it may have rows that never existed.
    pub fn has_provisional_rows(&self, id: ObjectId) -> bool {
        let inputs = self.with_inputs(&[id]);
        let copied = inputs.iter().filter(|input| self.hold_of(**input) == Some(HoldReason::Copy));
        let mut readers = self.with_dependents(copied.copied()).into_iter();
        readers.any(|reader| inputs.contains(&reader) && self.combines_rows(reader))
    }

    fn combines_rows(&self, id: ObjectId) -> bool {
        let job = self.jobs.get(&id.into());
        self.hold_of(id).is_none() && job.is_some_and(|job| !job.graph.is_row_wise())
    }

    /// The jobs that captured tables hold.
    pub fn held_jobs(&self) -> BTreeSet<JobId> {
        let tables = |is_first: bool| {
            let reasons = self.holds.iter().filter_map(|(id, hold)| Some((*id, hold.reason?)));
            reasons
                .filter(move |(_, reason)| (*reason == HoldReason::FirstSnapshot) == is_first)
                .map(|(id, _)| id)
        };
        // A plain copy of a first snapshot needs no hold, and may be far too large for one.
        let readers = self.with_dependents(tables(true)).into_iter();
        let combining = readers.filter(|id| self.combines_rows(*id));
        self.with_dependents(tables(false).chain(combining)).into_iter().map(JobId::from).collect()
    }

    /// The [gaps](TableHold::gaps) of a relation's feed, ascending and disjoint.
    pub fn feed_gaps(&self, id: ObjectId) -> Vec<Range<Epoch>> {
        if self.holds.is_empty() {
            return Vec::new();
        }
        let holds = self.with_inputs(&[id]).into_iter().filter_map(|input| self.holds.get(&input));
        let mut gaps = Vec::from_iter(holds.flat_map(|hold| hold.gaps.iter().cloned()));
        gaps.retain(|gap| !gap.is_empty());
        gaps.sort_by_key(|gap| gap.start);
        gaps.dedup_by(|next, gap| {
            let overlaps = next.start < gap.end;
            if overlaps {
                gap.end = gap.end.max(next.end);
            }
            overlaps
        });
        gaps
    }
}

//! State that a job takes over at a swap, from its own earlier plan or from its predecessor.

use crate::catalog::{Catalog, CatalogChange, Job};
use crate::hold::HoldPoint;
use crate::plan::{FragmentHead, OperatorKind};
use crate::table::TableDesc;
use eddyline_types::{JobId, TableId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What a job's shards read before their first epoch. All tables are as last committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedState {
    /// Tables whose columns are widened, each with the table that takes its rows.
    pub converted: Vec<(TableDesc, TableId)>,
    /// Held rows have other types or vnodes.
    pub converts_held: bool,
    pub sink: Option<SinkPredecessor>,
    /// The offsets and the error records of a table that is rewritten.
    pub connector: Option<[TableDesc; 2]>,
    /// The watermarks of such a table, each with the table that takes them.
    pub watermarks: Vec<(TableDesc, TableId)>,
}

impl Job {
    /// What decides the stored form and the vnodes of held rows.
    fn held_layout(&self) -> impl PartialEq {
        let types = |point: HoldPoint| {
            Vec::from_iter(point.input.fields().iter().map(|field| field.data_type().clone()))
        };
        let dispatches = Vec::from_iter(self.graph.edges.iter().map(|edge| &edge.dispatch));
        (Vec::from_iter(self.graph.hold_points().into_iter().map(types)), dispatches)
    }

    /// The offsets of a table's connector.
    fn offsets_table(&self) -> Option<&TableDesc> {
        let heads = || self.graph.fragments.iter().map(|fragment| &fragment.head);
        heads().find(|head| matches!(head, FragmentHead::Dml { .. }))?;
        let source = heads().find(|head| matches!(head, FragmentHead::Source { .. }))?;
        self.graph.table(*source.tables().first()?)
    }

    fn watermark_tables(&self) -> impl Iterator<Item = &TableDesc> {
        self.graph.operators().filter_map(|kind| match kind {
            OperatorKind::Watermark(node) => self.graph.table(node.splits?),
            OperatorKind::LateRows(node) => self.graph.table(node.state),
            _ => None,
        })
    }

    /// Whether it is a table that reads from a connector.
    pub fn is_fed_table(&self) -> bool {
        self.offsets_table().is_some()
    }

    /// Whether it is a table whose connector continues at the offsets of its predecessor. Neither
    /// reads from when it is staged until the swap.
    pub fn continues_reading(&self) -> bool {
        self.options.is_held_until_commit && self.is_fed_table()
    }
}

/// The rows that the target of a replaced upsert sink may have are among these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkPredecessor {
    /// The result of its query, and where its columns are in that.
    pub result: (TableDesc, Vec<usize>),
    pub log: TableDesc,
    /// Its held rows, and the number of the sink's hold point.
    pub held: (TableDesc, i32),
}

impl Catalog {
    /// What a job inherits if it runs with the plan of `job` while these changes are committed.
    pub fn inherited_state(&self, job: &Job, changes: &[CatalogChange]) -> InheritedState {
        let before = self.jobs.get(&job.id).into_iter().flat_map(|old| &old.graph.tables);
        let converted = before.zip(&job.graph.tables).filter(|(old, new)| old.id != new.id);
        let predecessor = |change: &CatalogChange| match change {
            CatalogChange::Handover(handover) if handover.job == job.id.into() => {
                let [sink, view] = handover.predecessor?;
                let (sink, view) = (self.jobs.get(&sink.into())?, self.relations.get(&view)?);
                let log = sink.graph.operators().find_map(|kind| match kind {
                    OperatorKind::Sink(node) => sink.graph.table(node.log.as_ref()?.changes),
                    _ => None,
                })?;
                let columns = (0..view.columns.len()).filter(|at| !view.columns[*at].hidden);
                Some(SinkPredecessor {
                    result: (self.rows_table(view)?.clone(), columns.collect()),
                    log: log.clone(),
                    held: (sink.held_table()?, sink.graph.hold_points().last()?.number),
                })
            }
            _ => None,
        };
        let is_handed_over = |change: &CatalogChange| matches!(change, CatalogChange::Handover(of) if of.job == job.id.into());
        let rewritten = self.rewritten_table(job.id).filter(|_| changes.iter().any(is_handed_over));
        let watermarks = rewritten.into_iter().flat_map(Job::watermark_tables);
        let watermarks = watermarks.zip(job.watermark_tables());
        InheritedState {
            watermarks: watermarks.map(|(old, new)| (old.clone(), new.id)).collect(),
            converted: converted.map(|(old, new)| (old.clone(), new.id)).collect(),
            converts_held: self.jobs.get(&job.id).is_some_and(|old| {
                !Arc::ptr_eq(&old.graph, &job.graph) && old.held_layout() != job.held_layout()
            }),
            sink: changes.iter().find_map(predecessor),
            connector: rewritten.and_then(|old| {
                Some([
                    old.offsets_table()?.clone(),
                    old.graph.table(old.graph.errors_table)?.clone(),
                ])
            }),
        }
    }

    /// The table whose offsets a staged one will take over.
    fn rewritten_table(&self, successor: JobId) -> Option<&Job> {
        self.jobs.get(&successor).filter(|job| job.continues_reading())?;
        Some(self.jobs.get(&self.staged.get(&successor.into())?.replaces?.old.into())?)
    }

    /// The tables whose connectors must not read, because a successor has or will have their offsets.
    pub fn stopped_readers(&self) -> impl Iterator<Item = JobId> {
        self.staged.keys().filter_map(|id| {
            let replaced = self.jobs.get(&(*id).into()).filter(|_| self.replaced.contains_key(id));
            Some(
                self.rewritten_table((*id).into())
                    .or(replaced.map(AsRef::as_ref).filter(|job| job.is_fed_table()))?
                    .id,
            )
        })
    }
}

//! State that a job takes over at a swap, from its own earlier plan or from its predecessor.

use crate::catalog::{Catalog, CatalogChange, Job};
use crate::plan::OperatorKind;
use crate::table::TableDesc;
use eddyline_types::TableId;
use serde::{Deserialize, Serialize};

/// What a job's shards read before their first epoch. All tables are as last committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedState {
    /// Tables whose columns are widened, each with the table that takes its rows.
    pub converted: Vec<(TableDesc, TableId)>,
    pub sink: Option<SinkPredecessor>,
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
        InheritedState {
            converted: converted.map(|(old, new)| (old.clone(), new.id)).collect(),
            sink: changes.iter().find_map(predecessor),
        }
    }
}

//! Read points: a consistent set of catalog, frontiers and store snapshot.
//!
//! Invariant: a [`ReadPoint`]'s snapshot holds every row of its relations at the frontier it gives
//! for them. The store's buffer may lose rows when a domain is rolled back, and superseded rows
//! when a version is installed; in both cases the frontiers change too. So a pin reads the
//! frontiers before and after it takes the snapshot, and starts again if those of the relations
//! that it is for are not the same.

use crate::write::changes::WriteSet;
use crate::write::reads::ReadLog;
use eddyline_protocol::constraint::IndexMethod;
use eddyline_protocol::{Catalog, Frontier, Frontiers, Relation, TableDesc};
use eddyline_store::{Store, StoreSnapshot};
use eddyline_types::{Epoch, Error, JobId, ObjectId, Result};
use std::sync::Arc;

/// How often a pin starts again before it gives up; each attempt takes microseconds, frontiers move
/// a few times a second.
const ATTEMPTS: usize = 1000;

/// A relation has only part of a source's transaction.
const INCOMPLETE: eddyline_types::SqlState = eddyline_types::SqlState("55P03");

/// Whether a read failed because its relation has only part of a source's transaction. Lock errors
/// share the SQLSTATE.
pub fn is_incomplete(error: &Error) -> bool {
    error.sqlstate() == INCOMPLETE && error.kind() == eddyline_types::ErrorKind::Unavailable
}

/// The catalog and frontiers that meta publishes.
pub trait ClusterView: Send + Sync {
    /// The current catalog.
    fn catalog(&self) -> Arc<Catalog>;

    /// The frontiers of all jobs. A rollback must show here before the store discards the
    /// rolled-back rows, and a newly collected epoch only after all its rows are in the store.
    fn frontiers(&self) -> Arc<Frontiers>;

    /// The replacements that are being built, which `catalog` may hide.
    fn replacements(&self) -> Vec<(Arc<Relation>, Arc<eddyline_protocol::Job>)> {
        Vec::new()
    }
}

/// `read_freshness`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFreshness {
    /// The collected frontier: whole epochs, some of them not yet durable.
    #[default]
    Latest,
    /// Only what survives a crash.
    Committed,
}

/// What the rows of a snapshot have in a column that was added later.
#[derive(Clone, Debug)]
pub struct MissingValue {
    pub table: ObjectId,
    pub column: usize,
    /// An array of one.
    pub value: arrow::array::ArrayRef,
}

/// The consistent state that a statement reads. It pins the snapshot's files and buffers.
#[derive(Clone)]
pub struct ReadPoint {
    catalog: Arc<Catalog>,
    frontiers: Arc<Frontiers>,
    snapshot: StoreSnapshot,
    freshness: ReadFreshness,
    changes: WriteSet,
    /// For a transaction's snapshot: the relations that it has created since, and where they are
    /// read.
    newer: Option<Arc<(Vec<ObjectId>, ReadPoint)>>,
    log: Option<Arc<ReadLog>>,
    /// The changes, and the deletion of rows that others have locked.
    unlocked: Option<WriteSet>,
    pub(crate) missing_values: Vec<MissingValue>,
}

impl ReadPoint {
    /// Pins a point that is consistent for the given relations. Others are readable without that
    /// guarantee, which suffices for system tables.
    pub fn pin(
        view: &dyn ClusterView,
        store: &Store,
        relations: &[ObjectId],
        freshness: ReadFreshness,
    ) -> Result<Self> {
        for _ in 0..ATTEMPTS {
            let before = view.frontiers();
            let snapshot = store.snapshot();
            let catalog = view.catalog();
            let after = view.frontiers();
            let same = Arc::ptr_eq(&before, &after)
                || relations
                    .iter()
                    .all(|r| before.jobs.get(&JobId::from(*r)) == after.jobs.get(&JobId::from(*r)));
            if same {
                return Ok(ReadPoint {
                    catalog,
                    frontiers: after,
                    snapshot,
                    freshness,
                    changes: WriteSet::default(),
                    newer: None,
                    log: None,
                    unlocked: None,
                    missing_values: Vec::new(),
                });
            }
        }
        Err(Error::unavailable("frontiers move too fast to be pinned")
            .with_hint("Run the statement again."))
    }

    /// Overlays a transaction's uncommitted changes.
    pub fn with_changes(self, changes: WriteSet) -> Self {
        ReadPoint { changes, ..self }
    }

    /// Fills in columns that are newer than the snapshot.
    pub fn with_missing_values(self, missing_values: Vec<MissingValue>) -> Self {
        ReadPoint { missing_values, ..self }
    }

    /// The point as a transaction's snapshot: without the relations that were not complete yet.
    pub fn frozen(self) -> Self {
        let is_complete = |job: &JobId| {
            self.catalog.is_visible((*job).into())
                && !self.catalog.staged.contains_key(&(*job).into())
        };
        let mut frontiers = Frontiers::clone(&self.frontiers);
        frontiers.jobs.retain(|job, _| is_complete(job) && self.catalog.jobs.contains_key(job));
        ReadPoint { frontiers: Arc::new(frontiers), ..self }
    }

    /// This snapshot with the catalog of a later point, which also gives the rows of relations that
    /// the transaction has `created`.
    pub fn continued(&self, now: ReadPoint, created: Vec<ObjectId>) -> Self {
        let catalog = now.catalog.clone();
        ReadPoint {
            catalog,
            newer: (!created.is_empty()).then(|| Arc::new((created, now))),
            ..self.clone()
        }
    }

    /// Hides rows that others have locked from scans with SKIP LOCKED.
    pub fn skip(&mut self, table: ObjectId, rows: &arrow::array::RecordBatch) -> Result<()> {
        let (relation, desc) = self.relation(table)?;
        self.unlocked.get_or_insert_with(|| self.changes.clone()).add(
            &relation,
            &desc,
            &crate::write::rows::from_delete(rows)?,
        )
    }

    /// The point as a scan with SKIP LOCKED reads it.
    pub(crate) fn skipping_locked(&self) -> Self {
        ReadPoint {
            changes: self.unlocked.clone().unwrap_or_else(|| self.changes.clone()),
            ..self.clone()
        }
    }

    /// The same point, recording what is read.
    pub fn logged(self, log: Option<Arc<ReadLog>>) -> Self {
        ReadPoint { log, ..self }
    }

    pub(crate) fn log(&self) -> Option<&Arc<ReadLog>> {
        self.log.as_ref()
    }

    /// The point that has a relation's rows.
    pub(crate) fn holding(&self, relation: ObjectId) -> &ReadPoint {
        self.newer
            .as_deref()
            .filter(|(created, _)| created.contains(&relation))
            .map_or(self, |(_, newer)| newer)
    }

    /// The uncommitted changes that overlay the snapshot.
    pub fn changes(&self) -> &WriteSet {
        &self.changes
    }

    /// The pinned catalog.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// The pinned frontiers.
    pub fn frontiers(&self) -> &Arc<Frontiers> {
        &self.frontiers
    }

    /// The store's snapshot.
    pub fn snapshot(&self) -> &StoreSnapshot {
        &self.snapshot
    }

    /// The frontier of a relation's job.
    pub fn frontier(&self, relation: ObjectId) -> Option<Frontier> {
        self.holding(relation).frontiers.jobs.get(&JobId::from(relation)).copied()
    }

    /// The epoch at which a relation is read.
    pub fn epoch(&self, relation: ObjectId) -> Result<Epoch> {
        let Some(frontier) = self.frontier(relation) else {
            let name = self
                .catalog
                .relations
                .get(&relation)
                .map_or_else(|| relation.to_string(), |r| r.name.clone());
            return Err(Error::unavailable(format!("\"{name}\" is starting"))
                .with_hint("Run the statement again in a moment."));
        };
        if let Some(source) = self
            .catalog
            .incomplete_source(relation)
            .and_then(|source| self.catalog.relations.get(&source))
        {
            let message = format!(
                "source \"{}\" is applying a transaction that is larger than memory",
                source.name
            );
            return Err(Error::new(eddyline_types::ErrorKind::Unavailable, INCOMPLETE, message)
                .with_hint("Retry when it is complete."));
        }
        // The snapshot keeps only the newest row of what is committed in it, so nothing below that
        // can be read.
        let committed = self.committed(relation);
        Ok(match self.freshness {
            ReadFreshness::Latest => frontier.collected.max(committed),
            ReadFreshness::Committed => committed,
        })
    }

    /// A relation's durable epoch. The frontier may lag it briefly.
    pub fn committed(&self, relation: ObjectId) -> Epoch {
        self.catalog
            .relations
            .get(&relation)
            .and_then(|r| r.table)
            .map_or(Epoch::ZERO, |t| self.holding(relation).snapshot.committed(t))
    }

    /// The usable indexes of a relation: those that are up to date, and none if the transaction has
    /// changed it.
    pub fn indexes(&self, of: ObjectId) -> impl Iterator<Item = ObjectId> {
        let readable = self
            .catalog
            .all_indexes(of)
            .filter(|(_, index)| index.is_covering() || index.details.method == IndexMethod::Gin);
        readable
            .map(|(index, _)| index.id)
            .filter(move |index| self.changes.of(of).is_none() && self.is_index_current(*index, of))
    }

    /// Whether an index has the stored rows of its table.
    pub(crate) fn is_index_current(&self, index: ObjectId, table: ObjectId) -> bool {
        self.epoch(index)
            .is_ok_and(|epoch| self.epoch(table).is_ok_and(|of_table| of_table <= epoch))
    }

    /// A relation that has rows to read, with the description of its table.
    pub fn relation(&self, id: ObjectId) -> Result<(Arc<Relation>, TableDesc)> {
        let relation = self.catalog.relations.get(&id).ok_or_else(|| {
            Error::new(
                eddyline_types::ErrorKind::Conflict,
                eddyline_types::SqlState::UNDEFINED_TABLE,
                "a relation of the statement was dropped concurrently",
            )
        })?;
        let table = relation.table.ok_or_else(|| {
            Error::user(
                eddyline_types::SqlState::WRONG_OBJECT_TYPE,
                format!(
                    "{} \"{}\" keeps no rows that could be read",
                    relation.kind().name(),
                    relation.name
                ),
            )
            .with_hint("Create a materialized view over it and query that.")
        })?;
        let desc = self.catalog.rows_table(relation);
        let desc = desc.ok_or_else(|| {
            Error::internal(format!("table {table} of \"{}\" is not in the catalog", relation.name))
        })?;
        Ok((relation.clone(), desc.clone()))
    }
}

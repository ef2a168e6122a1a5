//! Statements with more rows than fit in memory. Each part is checked and goes to the transaction's
//! temporary files (decision 0039).

use super::constraints::{self, ConstraintEnforcer};
use super::pin::latest;
use super::step_keys::StepKeys;
use super::{locks, statement};
use crate::session::Session;
use arrow::array::{Array, BinaryArray, RecordBatch};
use eddyline_protocol::Relation;
use eddyline_protocol::control::{DmlChanges, DmlKind};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::conflict::{self, InsertRequest};
use eddyline_serving::write::keys::table_keys;
use eddyline_serving::write::rows::{compute_part, duplicate_key, removed_keys, with_row_id};
use eddyline_serving::write::sorter::{RowSorter, SortedRows};
use eddyline_serving::write::spilled::working_bytes;
use eddyline_serving::write::statement_rows::StatementRows;
use eddyline_serving::{CancelToken, DmlExecution, DmlRows};
use eddyline_sql::statement::ConflictClause;
use eddyline_store::{KeyedRows, SpilledRows};
use eddyline_types::{Chunk, Epoch, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// The size from which a statement's rows come in parts.
pub fn part_bytes(session: &Session) -> usize {
    session.frontend.serving().store().spill_bytes()
}

/// Adds locked changes to the open transaction's temporary files, without a check.
pub(super) async fn spill(
    session: &mut Session,
    table: &Arc<Relation>,
    changes: &DmlChanges,
) -> Result<()> {
    let desc = latest(session, &[])?.relation(table.id)?.1;
    session.transaction.spill(session.frontend.serving().store(), table, &desc, changes).await
}

/// What is checked of the rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteChecks {
    /// Constraints, and conflicts with the transaction's snapshot.
    All,
    Constraints,
    None,
}

/// One statement in an open transaction.
pub struct BulkWrite<'a> {
    table: Arc<Relation>,
    checks: WriteChecks,
    constraints: ConstraintEnforcer<'a>,
    /// Set if it is a step of a statement that has others.
    step: Option<StepKeys>,
    /// The updated rows that have new keys. They are written when all old keys are free.
    moved: RowSorter,
    /// The keys of ON CONFLICT DO UPDATE.
    arbiter_values: RowSorter,
    /// Rows of RETURNING by their numbers.
    returned: Option<SpilledRows>,
    affected: u64,
    cancel: &'a CancelToken,
}

/// The row count of a statement, and its rows of RETURNING.
pub struct BulkOutcome {
    pub affected: u64,
    pub returned: BoxStream<'static, Result<RecordBatch>>,
}

impl<'a> BulkWrite<'a> {
    /// Locks the table's rows. A load that reads none of them keeps only DDL out until its last
    /// row, so that other writers go on.
    pub async fn begin(
        session: &mut Session,
        table: &Relation,
        is_plain_insert: bool,
        checks: WriteChecks,
        cancel: &'a CancelToken,
    ) -> Result<Self> {
        lock(session, table, false, cancel).await?;
        let table = statement::current(&session.view.stored(), table)?;
        let reads_rows = !session.overwrites(&table)
            || session.view.stored().has_constraints(&table)
            || session.transaction.snapshot.is_some();
        if !is_plain_insert || reads_rows && table.has_primary_key() {
            lock(session, &table, true, cancel).await?;
        }
        let constraints = ConstraintEnforcer::in_parts(session, cancel);
        let sorter = || RowSorter::new(session.frontend.serving().store());
        Ok(BulkWrite {
            table,
            checks,
            constraints,
            step: None,
            moved: sorter(),
            arbiter_values: sorter(),
            returned: None,
            affected: 0,
            cancel,
        })
    }

    /// Makes it a step, whose statement checks the constraints after its last one.
    pub(super) fn into_step(self, constraints: ConstraintEnforcer<'a>, keys: StepKeys) -> Self {
        BulkWrite { constraints, step: Some(keys), ..self }
    }

    /// Writes all parts of a statement's query.
    pub async fn run(
        &mut self,
        session: &mut Session,
        request: &DmlExecution<'_>,
        clause: Option<&ConflictClause>,
        mut parts: StatementRows,
    ) -> Result<()> {
        let arbiters = statement::arbiters(&session.view.stored(), &self.table, clause)?;
        loop {
            if request.kind == DmlKind::Insert {
                let DmlExecution { parameters, returning, .. } = *request;
                let on_conflict = statement::on_conflict(clause, &arbiters);
                let plain = statement::insertion(session, &self.table, &parts.rows, self.cancel);
                self.insert(session, InsertRequest { on_conflict, parameters, returning, ..plain })
                    .await?;
            } else {
                let done = compute_part(self.table.clone(), request, parts.rows.clone()).await?;
                self.add(session, done, request.kind, self.affected == 0 && !parts.has_more())
                    .await?;
            }
            if !parts.has_more() {
                return Ok(());
            }
            self.cancel.race(parts.advance(session.frontend.serving(), request)).await?;
        }
    }

    /// Writes one part of an INSERT or COPY.
    pub async fn insert(
        &mut self,
        session: &mut Session,
        insertion: InsertRequest<'_>,
    ) -> Result<()> {
        for spec in
            insertion.on_conflict.iter().filter(|on| on.update.is_some()).flat_map(|on| on.arbiters)
        {
            let values = spec.values(&with_row_id(&self.table, insertion.rows)?)?;
            self.arbiter_values.add(&values.bytes, &values.rows()?).await?;
        }
        let mut held = locks::none(session);
        let done = if insertion.on_conflict.is_none() {
            self.cancel
                .race(conflict::resolve(&latest(session, &[self.table.id])?, insertion))
                .await?
        } else {
            Box::pin(statement::resolve(session, &self.table, insertion, &mut held)).await?
        };
        session.transaction.keep(held);
        self.add(session, done, DmlKind::Insert, false).await
    }

    /// `is_whole`: the statement has no other part.
    pub(super) async fn add(
        &mut self,
        session: &mut Session,
        done: DmlRows,
        kind: DmlKind,
        is_whole: bool,
    ) -> Result<()> {
        let DmlRows { mut changes, affected, returning } = done;
        if let Some(rows) = returning {
            let keys = BinaryArray::from_iter_values(
                (self.affected..self.affected + rows.num_rows() as u64).map(u64::to_be_bytes),
            );
            let returned = self.returned.get_or_insert_with(|| {
                SpilledRows::new(session.frontend.serving().store(), None, rows.schema())
            });
            returned.add(vec![KeyedRows { keys, rows, are_tombstones: false }]).await?;
        }
        self.affected += affected;
        if changes.is_empty() {
            return Ok(());
        }
        if self.checks == WriteChecks::All {
            let mut held = locks::none(session);
            locks::removal(session, &mut held, self.table.id, &changes, self.cancel).await?;
            session.transaction.keep(held);
            constraints::check_snapshot(session, &self.table, &changes, self.cancel).await?;
        }
        if self.checks != WriteChecks::None {
            self.constraints.observe(session, &self.table, &changes).await?;
        }
        let point = latest(session, &[])?;
        if let Some(step) = &mut self.step {
            step.add(&point, self.table.id, &changes).await?;
        }
        if kind == DmlKind::Update
            && !removed_keys(&point.relation(self.table.id)?.1, &changes)?.is_empty()
        {
            for new in changes.changes.split_off(changes.changes.len() / 2) {
                self.moved
                    .add(&table_keys(&point, self.table.id, new.batch())?, new.batch())
                    .await?;
            }
        }
        drop(point);
        if is_whole {
            constraints::collect(session, &self.table, &changes).await
        } else {
            spill(session, &self.table, &changes).await
        }?;
        match self.step {
            Some(_) => self.constraints.charge_actions(),
            None => self.constraints.end_part(session).await,
        }
    }

    /// Makes the checks that need all parts.
    pub async fn finish(self, session: &mut Session) -> Result<BulkOutcome> {
        let (outcome, constraints, _) = self.finish_step(session).await?;
        constraints.finish(session).await.map(|()| outcome)
    }

    /// The same without constraints. Returns what [`BulkWrite::into_step`] was given.
    pub(super) async fn finish_step(
        mut self,
        session: &mut Session,
    ) -> Result<(BulkOutcome, ConstraintEnforcer<'a>, Option<StepKeys>)> {
        let is_repeated = |sorted: SortedRows| std::future::ready(sorted.repeated.is_some());
        if self.cancel.race(self.arbiter_values.sorted().await?.try_any(is_repeated)).await? {
            return Err(conflict::affected_twice());
        }
        self.write_moved(session).await?;
        lock(session, &self.table, self.table.has_primary_key(), self.cancel).await?;
        let returned =
            futures::stream::iter(self.returned.map(|rows| rows.read_since(Epoch::ZERO))).flatten();
        let returned = returned.map_ok(|batch| batch.rows).boxed();
        Ok((BulkOutcome { affected: self.affected, returned }, self.constraints, self.step))
    }

    async fn write_moved(&mut self, session: &mut Session) -> Result<()> {
        let others = RelationReader::new(&latest(session, &[self.table.id])?, self.table.id)?;
        let mut sorted = self.moved.sorted().await?;
        let mut part = DmlChanges::default();
        let mut bytes = 0;
        while let Some(SortedRows { keys, rows, repeated }) =
            self.cancel.race(sorted.try_next()).await?
        {
            if let Some(row) = repeated.or(others.get(&keys, &[]).await?.0.pop()) {
                return Err(duplicate_key(&self.table, &rows.project(&self.table.key)?, row));
            }
            bytes += working_bytes(&rows);
            part.inserts.push(Chunk::append_only(rows));
            if bytes > part_bytes(session) {
                spill(session, &self.table, &std::mem::take(&mut part)).await?;
                bytes = 0;
            }
        }
        if part.is_empty() {
            Ok(())
        } else {
            constraints::collect(session, &self.table, &part).await
        }
    }
}

async fn lock(
    session: &mut Session,
    table: &Relation,
    all_rows: bool,
    cancel: &CancelToken,
) -> Result<()> {
    let mut held = locks::none(session);
    locks::rows(
        session,
        &mut held,
        table.id,
        (!all_rows).then(|| BinaryArray::new_null(0)).as_ref(),
        cancel,
    )
    .await?;
    session.transaction.keep(held);
    Ok(())
}

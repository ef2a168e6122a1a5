//! MERGE and data-modifying WITH queries. Tables whose rows may be updated or deleted are locked
//! whole, so no step is ever computed twice.
//!
//! Changes stay in memory until the last step. Once they are too many, or an INSERT must see
//! another step's rows, [`BulkSteps`] takes over.

use super::bulk::{self, BulkOutcome};
use super::bulk_steps::{BulkSteps, NumberedStep};
use super::pin::{pin, pin_newest, stale_warnings};
use super::step_keys::check_disjoint;
use super::{commit, constraints, locks, statement};
use crate::budget::MemoryCharge;
use crate::outcome::{CommandTag, StatementOutcome};
use crate::session::Session;
use arrow::array::{ArrayRef, RecordBatch};
use eddyline_expr::bound::BoundQuery;
use eddyline_ledger::MemoryKind;
use eddyline_protocol::Relation;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::step_result::{StepResult, with_results};
use eddyline_serving::write::conflict::{self, InsertRequest};
use eddyline_serving::write::keys::table_keys;
use eddyline_serving::write::rows::{all_touched, compute, touched};
use eddyline_serving::{CancelToken, DmlExecution, DmlRows, QueryRun, ReadPoint};
use eddyline_sql::statement::{CompoundStatement, CompoundStep, DmlKind, DmlStatement};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Chunk, Error, ObjectId, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

struct StepRunner<'a> {
    statement: &'a CompoundStatement,
    point: &'a ReadPoint,
    parameters: &'a [ArrayRef],
    cancel: &'a CancelToken,
    results: Vec<StepResult>,
    result_memory: Vec<MemoryCharge>,
    /// The changes that are not written yet.
    changes: Vec<(NumberedStep<'a>, DmlChanges)>,
    change_memory: MemoryCharge,
    bulk: Option<BulkSteps<'a>>,
}

impl<'a> StepRunner<'a> {
    async fn run(&mut self, session: &mut Session) -> Result<StatementOutcome> {
        let (statement, mut affected) = (self.statement, 0);
        for (number, step) in statement.steps.iter().enumerate() {
            let result = match step {
                CompoundStep::Rows(query) => self.rows(session, query).await?,
                CompoundStep::Modify(step) => {
                    let done = self.modify(session, (number, step)).await?;
                    if step.returns_last_number && done.affected > 1 {
                        return Err(many_last_numbers());
                    }
                    affected += if number >= statement.counted_from { done.affected } else { 0 };
                    self.keep(session, done.returned).await?
                }
            };
            self.results.push(result);
        }
        let tag = if statement.command == "SELECT" {
            CommandTag::Rows("SELECT")
        } else {
            CommandTag::Affected(statement.command, affected)
        };
        let Some(result) = &statement.result else { return Ok(StatementOutcome::done(tag)) };
        // An error in the result must leave the tables unchanged.
        let rows = self.rows(session, result).await?.rows();
        Ok(StatementOutcome::rows(tag, result.output.clone(), rows))
    }

    async fn rows(&mut self, session: &Session, query: &BoundQuery) -> Result<StepResult> {
        let query = &with_results(query, &self.results)?;
        let run = QueryRun {
            query,
            parameters: self.parameters,
            cancel: self.cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        let rows = self.cancel.race(session.frontend.serving().query(self.point, run)).await?.rows;
        self.keep(session, rows).await
    }

    async fn keep(
        &mut self,
        session: &Session,
        mut rows: BoxStream<'static, Result<RecordBatch>>,
    ) -> Result<StepResult> {
        let store = session.frontend.serving().store();
        let mut result = StepResult::default();
        let mut held = session.account.charge(MemoryKind::Query);
        while let Some(batch) = self.cancel.race(rows.try_next()).await? {
            result.push(batch);
            let bytes = result.memory_bytes();
            if bytes > bulk::part_bytes(session) || held.resize(bytes).is_err() {
                result.spill(store).await?;
            }
        }
        if result.has_spilled() {
            result.spill(store).await?;
        } else {
            self.result_memory.push(held);
        }
        Ok(result)
    }

    async fn modify(&mut self, session: &mut Session, at: NumberedStep<'a>) -> Result<BulkOutcome> {
        let StepRunner { point, parameters, cancel, .. } = *self;
        let (serving, numbers) = (session.frontend.serving().clone(), session.numbers.clone());
        let rows = &with_results(&at.1.rows, &self.results)?;
        let request =
            DmlExecution { rows, ..statement::request(at.1, &numbers, parameters, cancel) };
        let part_bytes = bulk::part_bytes(session);
        let parts = cancel.race(serving.statement_rows(point, &request, Some(part_bytes))).await?;
        let bytes = self.change_memory.bytes() + slice_bytes(&parts.rows);
        let is_large = self.bulk.is_some() || parts.has_more() || bytes > part_bytes;
        let is_insert = at.1.kind == DmlKind::Insert;
        if is_large
            || self.change_memory.resize(bytes).is_err()
            || is_insert && self.may_conflict(session, at.1, [&parts.rows])?
        {
            let bulk = self.write_changes(session).await?;
            return Box::pin(bulk.add(session, at, &request, parts)).await;
        }
        let DmlRows { changes, affected, returning } =
            cancel.race(changed_rows(session, point, at.1, &request, parts.rows)).await?;
        let changed = changes.changes.iter().map(Chunk::batch);
        let may_conflict = self.may_conflict(session, at.1, changed)?;
        self.changes.extend((affected > 0).then_some((at, changes)));
        if may_conflict {
            self.write_changes(session).await?;
        }
        Ok(BulkOutcome { affected, returned: futures::stream::iter(returning.map(Ok)).boxed() })
    }

    /// Whether an earlier step has a primary key of `rows`, and one of the two is an INSERT that
    /// must see the other's row.
    fn may_conflict<'r>(
        &self,
        session: &Session,
        step: &DmlStatement,
        rows: impl IntoIterator<Item = &'r RecordBatch>,
    ) -> Result<bool> {
        let mut taken = HashSet::new();
        let (table, desc) = self.point.relation(step.relation)?;
        for ((_, earlier), changes) in &self.changes {
            if earlier.relation == step.relation
                && table.has_primary_key()
                && (reads_existing(session, step) || reads_existing(session, earlier))
            {
                let keys = all_touched(&table, &desc, changes)?;
                taken.extend(keys.iter().flatten().map(<[u8]>::to_vec));
            }
        }
        for batch in rows.into_iter().filter(|_| !taken.is_empty()) {
            let keys = table_keys(self.point, step.relation, batch)?;
            if keys.iter().flatten().any(|key| taken.contains(key)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the changes so far to the transaction, where later steps see them.
    async fn write_changes(&mut self, session: &mut Session) -> Result<&mut BulkSteps<'a>> {
        let start = || BulkSteps::new(session, self.statement, self.point, self.cancel);
        let bulk = self.bulk.get_or_insert_with(start);
        for (earlier, changes) in std::mem::take(&mut self.changes) {
            Box::pin(bulk.add_computed(session, earlier, changes)).await?;
        }
        self.change_memory.resize(0)?;
        Ok(bulk)
    }

    /// Writes what a large statement has left. Of any other, locks and returns the changes.
    async fn finish(self, session: &mut Session) -> Result<Vec<(Arc<Relation>, DmlChanges)>> {
        let StepRunner { point, cancel, changes, bulk, .. } = self;
        if let Some(bulk) = bulk {
            return Box::pin(bulk.finish(session)).await.map(|()| Vec::new());
        }
        let of_table = |((_, step), change): (NumberedStep<'_>, _)| (step.relation, change);
        let mut changes = Vec::from_iter(changes.into_iter().map(of_table));
        check_disjoint(point, &changes)?;
        // A key that one step deletes and another inserts ends up inserted.
        changes.sort_by_key(|(_, change)| change.changes.is_empty());
        let (mut all, mut held) = (Vec::new(), locks::none(session));
        for (table, change) in changes {
            let (relation, desc) = point.relation(table)?;
            let keys = touched(&relation, &desc, &change)?;
            locks::rows(session, &mut held, table, keys.as_ref(), cancel).await?;
            locks::removal(session, &mut held, table, &change, cancel).await?;
            all.push((statement::current(&session.view.stored(), &relation)?, change));
        }
        session.transaction.keep(held);
        Ok(all)
    }
}

fn many_last_numbers() -> Error {
    Error::unsupported("currval and lastval in RETURNING are supported only for one row")
        .with_hint("Return the column that holds the number.")
}

/// What a step changes, from all rows of its query.
async fn changed_rows(
    session: &Session,
    point: &ReadPoint,
    step: &DmlStatement,
    request: &DmlExecution<'_>,
    rows: RecordBatch,
) -> Result<DmlRows> {
    if !reads_existing(session, step) {
        return compute(point, request, rows).await;
    }
    let table = point.relation(step.relation)?.0;
    let arbiters = statement::arbiters(point.catalog(), &table, step.conflict.as_ref())?;
    let insertion = InsertRequest {
        on_conflict: statement::on_conflict(step.conflict.as_ref(), &arbiters),
        parameters: request.parameters,
        returning: request.returning,
        ..statement::insertion(session, &table, &rows, request.cancel)
    };
    conflict::resolve(point, insertion).await
}

/// Whether a step is an INSERT whose result depends on the rows that are there.
pub(super) fn reads_existing(session: &Session, step: &DmlStatement) -> bool {
    let has_policy = || {
        session.view.stored().relations.get(&step.relation).is_some_and(|t| !session.overwrites(t))
    };
    step.kind == DmlKind::Insert && (step.conflict.is_some() || has_policy())
}

/// Outside a block the statement is a transaction of its own.
pub(crate) async fn run(
    session: &mut Session,
    statement: &CompoundStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    statement
        .modifications()
        .try_for_each(|step| session.check_table_writable(step.relation, statement.command))?;
    let is_own = session.begin_autocommit();
    let done = collect(session, statement, parameters, cancel).await;
    commit::end_autocommit(session, is_own, done, cancel)
        .await
        .map(|(outcome, epoch)| outcome.at(epoch))
}

async fn collect(
    session: &mut Session,
    statement: &CompoundStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let mut reads = statement.reads.clone();
    reads.extend(statement.modifications().map(|step| step.relation));
    locks::depend_on(session, &reads);
    pin(session, &reads, cancel).await?;
    let mut held = locks::none(session);
    let locked = statement.modifications().filter(|step| {
        step.kind != DmlKind::Insert
            || reads_existing(session, step)
            || statement.command == "MERGE"
    });
    for table in locked.map(|step| step.relation).collect::<BTreeSet<ObjectId>>() {
        locks::rows(session, &mut held, table, None, cancel).await?;
    }
    let point = match statement.locking.as_slice() {
        [] => pin_newest(session, &reads, cancel).await?,
        clauses => {
            locks::selected_rows(session, clauses, &reads, parameters, &mut held, cancel).await?
        }
    };
    session.transaction.keep(held);
    let mut runner = StepRunner {
        statement,
        point: &point,
        parameters,
        cancel,
        results: Vec::new(),
        result_memory: Vec::new(),
        changes: Vec::new(),
        change_memory: session.account.charge(MemoryKind::Query),
        bulk: None,
    };
    let outcome = runner.run(session).await?.with_notices(stale_warnings(&point, &reads));
    let changes = runner.finish(session).await?;
    drop(point);
    constraints::collect_checked(session, changes, cancel).await.map(|()| outcome)
}

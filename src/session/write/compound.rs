//! MERGE and data-modifying WITH queries. Tables whose rows may be updated or deleted are locked
//! whole, so no step is ever computed twice.

use super::pin::{pin, pin_newest, stale_warnings};
use super::{commit, constraints, locks, statement};
use crate::budget::MemoryCharge;
use crate::outcome::{CommandTag, StatementOutcome};
use crate::session::Session;
use arrow::array::{ArrayRef, RecordBatch};
use eddyline_expr::bound::BoundQuery;
use eddyline_ledger::MemoryKind;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::query::with_results;
use eddyline_serving::write::conflict::{self, InsertRequest};
use eddyline_serving::write::keys::table_keys;
use eddyline_serving::write::rows::touched;
use eddyline_serving::{CancelToken, DmlExecution, DmlRows, QueryRun, ReadPoint};
use eddyline_sql::statement::{CompoundStatement, CompoundStep, DmlKind, DmlStatement};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ObjectId, Result};
use futures::StreamExt;
use std::collections::{BTreeSet, HashMap};

struct StepRunner<'a> {
    session: &'a Session,
    point: &'a ReadPoint,
    parameters: &'a [ArrayRef],
    cancel: &'a CancelToken,
    results: Vec<Vec<RecordBatch>>,
    memory: Vec<MemoryCharge>,
}

impl StepRunner<'_> {
    async fn rows(&mut self, query: &BoundQuery) -> Result<Vec<RecordBatch>> {
        let query = &with_results(query, &self.results)?;
        let run = QueryRun {
            query,
            parameters: self.parameters,
            cancel: self.cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        let (mut rows, mut batches) =
            (self.session.frontend.serving().query(self.point, run).await?.rows, Vec::new());
        while let Some(batch) = rows.next().await.transpose()? {
            self.memory.push(self.session.account.hold(MemoryKind::Query, slice_bytes(&batch))?);
            batches.push(batch);
        }
        Ok(batches)
    }

    async fn modify(&self, step: &DmlStatement) -> Result<DmlRows> {
        let rows = self.changed_rows(step).await?;
        if step.returns_last_number && rows.affected > 1 {
            return Err(Error::unsupported(
                "currval and lastval in RETURNING are supported only for one row",
            )
            .with_hint("Return the column that holds the number."));
        }
        Ok(rows)
    }

    async fn changed_rows(&self, step: &DmlStatement) -> Result<DmlRows> {
        let StepRunner { session, point, parameters, cancel, .. } = *self;
        let (serving, rows) =
            (session.frontend.serving(), &with_results(&step.rows, &self.results)?);
        let request =
            DmlExecution { rows, ..statement::request(step, &session.numbers, parameters, cancel) };
        if !reads_existing(session, step) {
            return serving.compute_dml(point, request).await;
        }
        let (table, rows) =
            (point.relation(step.relation)?.0, &serving.new_rows(point, &request).await?);
        let arbiters = statement::arbiters(point.catalog(), &table, step.conflict.as_ref())?;
        let (on_conflict, on_duplicate) = (
            statement::on_conflict(step.conflict.as_ref(), &arbiters),
            session.on_duplicate(&table),
        );
        let may_replace = session.may_replace(&table);
        let insertion = InsertRequest {
            table: table.id,
            rows,
            on_conflict,
            on_duplicate,
            may_replace,
            parameters,
            returning: request.returning,
            cancel,
        };
        conflict::resolve(point, insertion).await
    }
}

/// Whether a step is an INSERT whose result depends on the rows that are there.
fn reads_existing(session: &Session, step: &DmlStatement) -> bool {
    let has_policy = || {
        session.view.stored().relations.get(&step.relation).is_some_and(|t| !session.overwrites(t))
    };
    step.kind == DmlKind::Insert && (step.conflict.is_some() || has_policy())
}

/// PostgreSQL applies one of two changes of a row, without saying which.
fn check_disjoint(point: &ReadPoint, changes: &[(ObjectId, DmlChanges)]) -> Result<()> {
    let mut changed_by: HashMap<(ObjectId, Vec<u8>), usize> = HashMap::new();
    for (step, (table, change)) in changes.iter().enumerate() {
        for chunk in &change.changes {
            let keys = table_keys(point, *table, chunk.batch())?;
            if keys
                .iter()
                .flatten()
                .any(|key| *changed_by.entry((*table, key.to_vec())).or_insert(step) != step)
            {
                return Err(Error::unsupported(
                    "changing a row twice in one statement is not supported",
                ));
            }
        }
    }
    Ok(())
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
    let runner = StepRunner {
        session,
        point: &point,
        parameters,
        cancel,
        results: Vec::new(),
        memory: Vec::new(),
    };
    let (outcome, mut changes) = cancel.race(compute(runner, statement)).await?;
    check_disjoint(&point, &changes)?;
    // A key that one step deletes and another inserts ends up inserted.
    changes.sort_by_key(|(_, change)| change.changes.is_empty());
    let mut all = Vec::new();
    for (table, change) in changes {
        let (relation, desc) = point.relation(table)?;
        locks::rows(
            session,
            &mut held,
            table,
            touched(&relation, &desc, &change)?.as_ref(),
            cancel,
        )
        .await?;
        locks::removal(session, &mut held, table, &change, cancel).await?;
        all.push((statement::current(&session.view.stored(), &relation)?, change));
    }
    let warnings = stale_warnings(&point, &reads);
    drop(point);
    session.transaction.keep(held);
    constraints::collect_checked(session, all, cancel)
        .await
        .map(|()| outcome.with_notices(warnings))
}

async fn compute(
    mut runner: StepRunner<'_>,
    statement: &CompoundStatement,
) -> Result<(StatementOutcome, Vec<(ObjectId, DmlChanges)>)> {
    let (mut changes, mut affected) = (Vec::new(), 0);
    for (number, step) in statement.steps.iter().enumerate() {
        let result = match step {
            CompoundStep::Rows(query) => runner.rows(query).await?,
            CompoundStep::Modify(step) => {
                let done = runner.modify(step).await?;
                let chunks = done.changes.inserts.iter().chain(&done.changes.changes);
                runner.memory.push(runner.session.account.hold(
                    MemoryKind::Query,
                    chunks.map(|chunk| slice_bytes(chunk.batch())).sum(),
                )?);
                affected += if number >= statement.counted_from { done.affected } else { 0 };
                changes.extend((done.affected > 0).then_some((step.relation, done.changes)));
                done.returning.into_iter().collect()
            }
        };
        runner.results.push(result);
    }
    let tag = if statement.command == "SELECT" {
        CommandTag::Rows("SELECT")
    } else {
        CommandTag::Affected(statement.command, affected)
    };
    let Some(result) = &statement.result else { return Ok((StatementOutcome::done(tag), changes)) };
    // An error in the result must leave the tables unchanged.
    let batches = runner.rows(result).await?;
    Ok((
        StatementOutcome::rows(
            tag,
            result.output.clone(),
            futures::stream::iter(batches.into_iter().map(Ok)).boxed(),
        ),
        changes,
    ))
}

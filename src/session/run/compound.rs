//! MERGE and data-modifying WITH queries. Tables whose rows may be updated or deleted are locked whole, so no step is ever computed twice.

use super::{dml, query};
use crate::budget::Charge;
use crate::outcome::{Outcome, Tag};
use crate::session::Session;
use arrow::array::{ArrayRef, RecordBatch};
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::conflict::{self, OnConflict};
use eddyline_serving::query::with_results;
use eddyline_serving::{Cancel, DmlRequest, DmlRows, Freshness, QueryRun, ReadPoint};
use eddyline_sql::statement::{Compound, CompoundStep, Dml, DmlKind};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ObjectId, Result};
use futures::StreamExt;
use std::collections::{BTreeSet, HashMap};

struct StepRunner<'a> {
    session: &'a Session,
    point: &'a ReadPoint,
    parameters: &'a [ArrayRef],
    cancel: &'a Cancel,
    results: Vec<Vec<RecordBatch>>,
    memory: Vec<Charge>,
}

impl StepRunner<'_> {
    async fn rows(&mut self, query: &BoundQuery) -> Result<Vec<RecordBatch>> {
        let query = &with_results(query, &self.results)?;
        let run = QueryRun { query, parameters: self.parameters, cancel: self.cancel, optimize: true, without_rule: "", profile: None };
        let (mut rows, mut batches) = (self.session.frontend.serving().query(self.point, run).await?.rows, Vec::new());
        while let Some(batch) = rows.next().await.transpose()? {
            self.memory.push(self.session.account.hold(slice_bytes(&batch))?);
            batches.push(batch);
        }
        Ok(batches)
    }

    async fn modify(&self, step: &Dml) -> Result<DmlRows> {
        let StepRunner { session, point, parameters, cancel, .. } = *self;
        let (serving, rows) = (session.frontend.serving(), &with_results(&step.rows, &self.results)?);
        let returning = step.returning.as_ref().map(|r| (r.exprs.as_slice(), &r.output));
        let (relation, numbered) = (step.relation, Some((&*session.numbers, step.numbered.as_slice())));
        let request = DmlRequest { relation, kind: dml::kind(step.kind), rows, short: None, parameters, returning, cancel, numbered };
        let Some(action) = &step.conflict else { return serving.compute_dml(point, request).await };
        let on = OnConflict { update: action.update.as_deref(), filter: action.filter.as_ref(), parameters };
        Ok(conflict::resolve(point, relation, serving.new_rows(point, &request).await?, on, returning, cancel).await?.0)
    }
}

/// PostgreSQL applies one of two changes of a row, without saying which.
fn check_disjoint(point: &ReadPoint, changes: &[(ObjectId, DmlChanges)]) -> Result<()> {
    let mut changed_by: HashMap<(ObjectId, Vec<u8>), usize> = HashMap::new();
    for (step, (table, change)) in changes.iter().enumerate() {
        for chunk in &change.changes {
            let keys = conflict::keys(point, *table, chunk.batch())?;
            if keys.iter().flatten().any(|key| *changed_by.entry((*table, key.to_vec())).or_insert(step) != step) {
                return Err(Error::unsupported("changing a row twice in one statement is not supported"));
            }
        }
    }
    Ok(())
}

/// Outside a block the statement is a transaction of its own.
pub(crate) async fn run(session: &mut Session, statement: &Compound, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    statement.modifications().try_for_each(|step| session.check_table_writable(step.relation, statement.command))?;
    let mut reads = statement.reads.clone();
    reads.extend(statement.modifications().map(|step| step.relation));
    query::pin(session, &reads, cancel).await?;
    let mut locks = dml::no_locks(session);
    let locked =
        statement.modifications().filter(|step| step.kind != DmlKind::Insert || step.conflict.is_some() || statement.command == "MERGE");
    let locked: BTreeSet<ObjectId> = locked.map(|step| step.relation).collect();
    for table in locked {
        dml::lock(session, &mut locks, table, None, cancel).await?;
    }
    let point = session.frontend.serving().pin(&reads, Freshness::Latest)?.with_changes(session.transaction.changes().clone());
    let runner = StepRunner { session, point: &point, parameters, cancel, results: Vec::new(), memory: Vec::new() };
    let (outcome, mut changes) = cancel.race(compute(runner, statement)).await?;
    check_disjoint(&point, &changes)?;
    // A key that one step deletes and another inserts ends up inserted.
    changes.sort_by_key(|(_, change)| change.changes.is_empty());
    for (table, change) in &changes {
        let (relation, desc) = point.relation(*table)?;
        dml::lock(session, &mut locks, *table, eddyline_serving::dml::touched(&relation, &desc, change)?.as_ref(), cancel).await?;
    }
    let is_alone = !session.transaction.is_open();
    session.begin_text();
    session.transaction.keep(locks);
    let collected = changes.iter().try_for_each(|(table, change)| {
        let (relation, desc) = point.relation(*table)?;
        dml::collect(session, &relation, &desc, change, dml::no_locks(session))
    });
    if collected.is_err() {
        session.transaction.fail();
    }
    let epoch = if is_alone { dml::end_block(session, cancel).await? } else { None };
    collected.map(|()| outcome.at(epoch).with_notices(query::stale_warnings(&point, &reads)))
}

async fn compute(mut runner: StepRunner<'_>, statement: &Compound) -> Result<(Outcome, Vec<(ObjectId, DmlChanges)>)> {
    let (mut changes, mut affected) = (Vec::new(), 0);
    for (number, step) in statement.steps.iter().enumerate() {
        let result = match step {
            CompoundStep::Rows(query) => runner.rows(query).await?,
            CompoundStep::Modify(step) => {
                let done = runner.modify(step).await?;
                let chunks = done.changes.inserts.iter().chain(&done.changes.changes);
                runner.memory.push(runner.session.account.hold(chunks.map(|chunk| slice_bytes(chunk.batch())).sum())?);
                affected += if number >= statement.counted_from { done.affected } else { 0 };
                changes.extend((done.affected > 0).then_some((step.relation, done.changes)));
                done.returning.into_iter().collect()
            }
        };
        runner.results.push(result);
    }
    let tag = if statement.command == "SELECT" { Tag::Rows("SELECT") } else { Tag::Affected(statement.command, affected) };
    let Some(result) = &statement.result else { return Ok((Outcome::done(tag), changes)) };
    // An error in the result must leave the tables unchanged.
    let batches = runner.rows(result).await?;
    Ok((Outcome::rows(tag, result.output.clone(), futures::stream::iter(batches.into_iter().map(Ok)).boxed()), changes))
}

//! The steps of a statement that changes more rows than fit in memory. Each is written as it is
//! computed. Constraints and referential actions wait for the last.

use super::bulk::{self, BulkOutcome, BulkWrite, WriteChecks};
use super::compound::reads_existing;
use super::constraints::ConstraintEnforcer;
use super::step_keys::StepKeys;
use crate::session::Session;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::step_result::StepResult;
use eddyline_serving::write::rows::compute_part;
use eddyline_serving::write::spilled::working_bytes;
use eddyline_serving::write::statement_rows::StatementRows;
use eddyline_serving::{CancelToken, DmlExecution, DmlRows, ReadPoint};
use eddyline_sql::statement::{CompoundStatement, CompoundStep, DmlKind, DmlStatement};
use eddyline_types::{Chunk, Error, Result};
use futures::TryStreamExt;

/// A step with its position in the statement.
pub(super) type NumberedStep<'a> = (usize, &'a DmlStatement);

pub(super) struct BulkSteps<'a> {
    statement: &'a CompoundStatement,
    point: &'a ReadPoint,
    cancel: &'a CancelToken,
    /// `None` while a step has them.
    checks: Option<(ConstraintEnforcer<'a>, StepKeys)>,
    /// A key that one step deletes and another inserts ends up inserted, so these are written last.
    late_inserts: Vec<(NumberedStep<'a>, StepResult)>,
}

fn is_plain_insert(session: &Session, step: &DmlStatement) -> bool {
    step.kind == DmlKind::Insert && !reads_existing(session, step)
}

fn lost_checks() -> Error {
    Error::internal("a step has not returned the checks of its statement")
}

impl<'a> BulkSteps<'a> {
    pub fn new(
        session: &mut Session,
        statement: &'a CompoundStatement,
        point: &'a ReadPoint,
        cancel: &'a CancelToken,
    ) -> Self {
        let keys = StepKeys::new(session.frontend.serving().store());
        let checks = Some((ConstraintEnforcer::in_parts(session, cancel), keys));
        BulkSteps { statement, point, cancel, checks, late_inserts: Vec::new() }
    }

    /// The position of the last other step that may change stored rows of the step's table.
    fn last_rival(&self, session: &Session, (number, step): NumberedStep<'_>) -> Option<usize> {
        let is_rival = |other: &CompoundStep| match other {
            CompoundStep::Modify(other) => {
                other.relation == step.relation && !is_plain_insert(session, other)
            }
            CompoundStep::Rows(_) => false,
        };
        let steps = &self.statement.steps;
        (0..steps.len()).rfind(|at| *at != number && is_rival(&steps[*at]))
    }

    fn is_late(&self, session: &Session, step: NumberedStep<'_>) -> bool {
        is_plain_insert(session, step.1) && self.last_rival(session, step) > Some(step.0)
    }

    async fn begin(
        &mut self,
        session: &mut Session,
        at: NumberedStep<'_>,
    ) -> Result<BulkWrite<'a>> {
        let (number, step) = at;
        let (constraints, mut keys) = self.checks.take().ok_or_else(lost_checks)?;
        keys.step = self.last_rival(session, at).map(|_| number as u32);
        let table = self.point.relation(step.relation)?.0;
        let is_load = step.kind == DmlKind::Insert && step.conflict.is_none();
        let write = BulkWrite::begin(session, &table, is_load, WriteChecks::All, self.cancel);
        Ok(write.await?.into_step(constraints, keys))
    }

    async fn end(&mut self, session: &mut Session, write: BulkWrite<'a>) -> Result<BulkOutcome> {
        let (outcome, constraints, keys) = write.finish_step(session).await?;
        self.checks = keys.map(|keys| (constraints, keys));
        Ok(outcome)
    }

    /// Writes a step that was computed before the statement turned out to be large.
    pub async fn add_computed(
        &mut self,
        session: &mut Session,
        step: NumberedStep<'a>,
        changes: DmlChanges,
    ) -> Result<()> {
        if self.is_late(session, step) {
            let mut rows = StepResult::default();
            changes.inserts.iter().for_each(|chunk| rows.push(chunk.batch().clone()));
            rows.spill(session.frontend.serving().store()).await?;
            self.late_inserts.push((step, rows));
            return Ok(());
        }
        let mut write = self.begin(session, step).await?;
        write.add(session, uncounted(changes), step.1.kind, false).await?;
        self.end(session, write).await.map(drop)
    }

    /// Computes and writes a step.
    pub async fn add(
        &mut self,
        session: &mut Session,
        step: NumberedStep<'a>,
        request: &DmlExecution<'_>,
        mut parts: StatementRows,
    ) -> Result<BulkOutcome> {
        if !self.is_late(session, step) {
            let mut write = self.begin(session, step).await?;
            write.run(session, request, step.1.conflict.as_ref(), parts).await?;
            return self.end(session, write).await;
        }
        let (serving, table) =
            (session.frontend.serving(), self.point.relation(request.relation)?.0);
        let (mut inserted, mut returned) = (StepResult::default(), StepResult::default());
        let mut affected = 0;
        loop {
            let done = compute_part(table.clone(), request, parts.rows.clone()).await?;
            affected += done.affected;
            done.changes.inserts.iter().for_each(|chunk| inserted.push(chunk.batch().clone()));
            done.returning.into_iter().for_each(|rows| returned.push(rows));
            inserted.spill(serving.store()).await?;
            returned.spill(serving.store()).await?;
            if !parts.has_more() {
                self.late_inserts.push((step, inserted));
                return Ok(BulkOutcome { affected, returned: returned.rows() });
            }
            self.cancel.race(parts.advance(serving, request)).await?;
        }
    }

    pub async fn finish(mut self, session: &mut Session) -> Result<()> {
        for (step, rows) in std::mem::take(&mut self.late_inserts) {
            let mut write = self.begin(session, step).await?;
            let mut rows = futures::StreamExt::fuse(rows.rows());
            while !rows.is_done() {
                let (mut part, mut bytes) = (DmlChanges::default(), 0);
                while bytes < bulk::part_bytes(session)
                    && let Some(batch) = self.cancel.race(rows.try_next()).await?
                {
                    bytes += working_bytes(&batch);
                    part.inserts.push(Chunk::append_only(batch));
                }
                write.add(session, uncounted(part), DmlKind::Insert, false).await?;
            }
            self.end(session, write).await?;
        }
        let (constraints, keys) = self.checks.ok_or_else(lost_checks)?;
        self.cancel.race(keys.check_disjoint()).await?;
        constraints.finish(session).await
    }
}

fn uncounted(changes: DmlChanges) -> DmlRows {
    DmlRows { changes, affected: 0, returning: None }
}

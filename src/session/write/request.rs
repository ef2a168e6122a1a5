//! The one way to commit: rows go to their tables' shards in one epoch, and catalog changes to meta
//! in the same Raft command.

use super::abandoned::AbandonedCommit;
use super::commit::fail_point;
use super::conditions::{self, UnsettledReads};
use super::retry::{RetryReason, Retryable, with_retries};
use crate::budget::MemoryCharge;
use crate::frontend::Frontend;
use crate::read_consistency::Access;
use crate::session::Session;
use eddyline_env::{clock, random, spawn};
use eddyline_ledger::MemoryKind;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::advisory::AdvisoryChange;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{DmlChanges, WriteReceipt};
use eddyline_raft_meta::{MetaReply, MetaRequest};
use eddyline_serving::write::spilled::SpilledChanges;
use eddyline_serving::write::versions::WrittenRows;
use eddyline_serving::{CancelToken, LockGuard};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ErrorCause, ErrorKind, JobId, ObjectId, Result, SqlState};
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};

/// Well within the time after which meta aborts a gate.
const GATE_HEARTBEAT: std::time::Duration = std::time::Duration::from_secs(3);

pub(crate) type ChangesByTable = Vec<(ObjectId, DmlChanges)>;

/// What a commit waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitLevel {
    /// `synchronous_commit = off`.
    Visible,
    #[default]
    Durable,
}

impl CommitLevel {
    pub fn of(session: &Session) -> Self {
        if session.variables.get("synchronous_commit") == Some("off") {
            Self::Visible
        } else {
            Self::Durable
        }
    }
}

/// Everything that is committed atomically.
#[derive(Default)]
pub struct CommitRequest {
    pub rows: ChangesByTable,
    /// The changes of those tables in `rows` that have too many for memory. They follow in parts,
    /// behind a gate.
    pub spilled: BTreeMap<ObjectId, SpilledChanges>,
    /// A commit that has any is always durable.
    pub catalog_changes: Vec<CatalogChange>,
    /// Jobs that the catalog changes give another plan.
    pub restarted: BTreeSet<JobId>,
    /// Released when the rows are visible, except for those that block DDL.
    pub locks: Option<LockGuard>,
    pub level: CommitLevel,
}

impl CommitRequest {
    /// A durable write that needs no locks.
    pub fn unlocked(table: ObjectId, changes: DmlChanges) -> Self {
        CommitRequest { rows: vec![(table, changes)], ..CommitRequest::default() }
    }

    /// Puts the tables that temporal joins look up first. If no order does, reads the spilled rows
    /// back, and returns their memory.
    async fn order_for_lookups(&mut self, session: &Session) -> Result<Option<MemoryCharge>> {
        let before = session.frontend.catalog();
        let after = eddyline_raft_meta::preview_catalog(&before, &self.catalog_changes)?;
        let tables: Vec<ObjectId> = self.rows.iter().map(|(table, _)| *table).collect();
        // Differences pass first, all at once. A swapped relation itself is complete by then, but
        // its dependents are not.
        let rewired = |change: &CatalogChange| match change {
            CatalogChange::Rewire { relation, .. }
                if !before.input_differences(&after, relation.id).is_empty() =>
            {
                Some(relation.id)
            }
            _ => None,
        };
        let differing = after.with_dependents(self.catalog_changes.iter().filter_map(rewired));
        let changing = after.with_dependents(differing.iter().chain(&tables).copied());
        let early = after
            .temporal_lookups(&differing)
            .into_iter()
            .find(|lookup| changing.contains(&lookup.table));
        let view =
            match early.map_or_else(|| after.lookup_order(&tables), |lookup| Err(lookup.view)) {
                Err(view) => &after.relations[&view].name,
                Ok(order) => {
                    self.rows.sort_by_key(|(table, _)| order.iter().position(|id| id == table));
                    return Ok(None);
                }
            };
        let explained = |error: Error| {
            error
                .with_detail(format!(
                    "The transaction changes both sides of a temporal join in \"{view}\", so it \
                     cannot spill."
                ))
                .with_hint("Use smaller transactions.")
        };
        let mut memory = session.account.charge(MemoryKind::Transaction);
        for (table, changes) in &mut self.rows {
            let Some(spilled) = self.spilled.remove(table) else { continue };
            let mut parts = spilled.into_parts(1);
            while let Some(part) = parts.try_next().await? {
                let bytes: usize = part
                    .inserts
                    .iter()
                    .chain(&part.changes)
                    .map(|chunk| slice_bytes(chunk.batch()))
                    .sum();
                memory.resize(memory.bytes() + bytes).map_err(explained)?;
                changes.inserts.extend(part.inserts);
                changes.changes.extend(part.changes);
            }
            changes.changes.sort_by_key(|chunk| chunk.weight(0));
        }
        Ok(Some(memory))
    }

    /// Commits and waits as its level says. Returns the epoch of its rows. Once they are in an
    /// epoch, only the waiting can be cancelled.
    pub async fn commit(
        mut self,
        session: &Session,
        cancel: &CancelToken,
    ) -> Result<Option<Epoch>> {
        let mut jobs: BTreeSet<JobId> = self
            .rows
            .iter()
            .map(|(table, _)| JobId::from(*table))
            .chain(self.restarted.iter().copied())
            .collect();
        if !self.catalog_changes.is_empty() {
            super::catalog_changes::stamp_added_columns(
                &session.frontend.catalog(),
                &mut self.catalog_changes,
            );
            jobs.extend(super::catalog_changes::swapped_jobs(
                &session.frontend.catalog(),
                &self.catalog_changes,
            ));
        }
        if jobs.is_empty() && self.catalog_changes.is_empty() {
            return conditions::check_empty_write(session, cancel).await.map(|()| None);
        }
        if !self.rows.is_empty() {
            cancel.check_deadline()?;
        }
        let mut memory = None;
        if !self.spilled.is_empty()
            || may_have_large_difference(&session.frontend, &self.catalog_changes)
        {
            memory = cancel.race(Box::pin(self.order_for_lookups(session))).await?;
        }
        self.rows.iter_mut().for_each(|(_, changes)| {
            changes.is_asynchronous = self.level == CommitLevel::Visible && self.spilled.is_empty()
        });
        let needs_gate = !self.catalog_changes.is_empty() || !self.spilled.is_empty();
        let early_reads = conditions::attach(session, &mut self.rows, !needs_gate, cancel).await?;
        let sent_rows = self
            .rows
            .first()
            .map(|(table, _)| AbandonedCommit::Rows { table: *table, started: clock::now() });
        let mut submission = CommitSubmission {
            session,
            request: self,
            jobs: &jobs,
            gate: None,
            is_gate_open: false,
            early_reads,
            is_indivisible: memory.is_some(),
            if_abandoned: sent_rows.unwrap_or(AbandonedCommit::Catalog),
        };
        let result = submission.submit(cancel).await;
        let proves_rollback = |error: &Error| {
            error.kind() == ErrorKind::User || error.sqlstate() == SqlState::SERIALIZATION_FAILURE
        };
        if result.as_ref().err().is_none_or(proves_rollback) {
            submission.request.locks = None;
        }
        // An open gate is aborted.
        let is_unknown = |error: &Error| {
            error.kind() == ErrorKind::Cancelled
                && !error.is_caused_by(ErrorCause::CommitTimeout)
                && submission.gate.is_none()
        };
        let result = result.map_err(|error| {
            if is_unknown(&error) {
                error.with_hint("The change may still be committed.")
            } else {
                error
            }
        });
        result.map_err(|error| with_cause(session, &jobs, error))
    }
}

/// An epoch as of which a write is read. History has only the epochs of checkpoints, and the write's
/// own barrier may have been none.
fn readable_epoch(session: &Session, receipt: &WriteReceipt) -> Option<Epoch> {
    let (job, _) = receipt.jobs.first()?;
    let frontiers = session.frontend.coordinator().frontiers();
    let committed = frontiers.jobs.get(job).map(|frontier| frontier.committed);
    committed.max(Some(receipt.epoch))
}

fn rewires(changes: &[CatalogChange]) -> bool {
    changes.iter().any(|change| {
        matches!(change, CatalogChange::Rewire { graphs: Some(_), .. } | CatalogChange::Handover(_))
    })
}

fn may_have_large_difference(frontend: &Frontend, changes: &[CatalogChange]) -> bool {
    let store = frontend.serving().store();
    let swapped = changes.iter().flat_map(|change| {
        if let CatalogChange::Supersede { pairs } = change { pairs.as_slice() } else { &[] }
    });
    let mut tables = swapped
        .flat_map(|(old, new)| [old, new])
        .filter_map(|id| frontend.catalog().relations.get(id)?.table);
    rewires(changes)
        && tables.any(|table| {
            store.snapshot().version().estimated_memory(table) > store.spill_bytes() / 2
        })
}

/// A request on its way.
struct CommitSubmission<'a> {
    session: &'a Session,
    request: CommitRequest,
    jobs: &'a BTreeSet<JobId>,
    /// The token of the commit gate that may be open. It is aborted on drop.
    gate: Option<u64>,
    /// The rows are then valid in the gate's generation only.
    is_gate_open: bool,
    /// The reads whose generation the rows name.
    early_reads: UnsettledReads,
    /// It must pass in one epoch.
    is_indivisible: bool,
    /// What the locks wait for if this is dropped with them and without a gate, as when its client
    /// disconnects.
    if_abandoned: AbandonedCommit,
}

impl Drop for CommitSubmission<'_> {
    fn drop(&mut self) {
        if let Some(locks) = self.request.locks.take() {
            self.gate
                .map_or(self.if_abandoned, AbandonedCommit::Gated)
                .hold_locks(self.session, locks);
        }
        if let Some(token) = self.gate {
            let coordinator = self.session.frontend.coordinator().clone();
            spawn::task("end of a commit", async move {
                coordinator.request(MetaRequest::CloseGate { token, changes: None }).await
            });
        }
    }
}

impl Retryable for CommitSubmission<'_> {
    type Output = WriteReceipt;

    async fn attempt(&mut self, cancel: &CancelToken) -> Result<WriteReceipt> {
        let coordinator = self.session.frontend.coordinator();
        let request = &mut self.request;
        let is_gated = self.is_gate_open;
        if self.jobs.len() > 1 && !is_gated {
            cancel
                .race(coordinator.request(MetaRequest::Colocate { jobs: self.jobs.clone() }))
                .await?;
        }
        let spills = !request.spilled.is_empty()
            || !self.is_indivisible
                && may_have_large_difference(&self.session.frontend, &request.catalog_changes);
        if (spills || !request.catalog_changes.is_empty()) && !is_gated {
            let token = *self.gate.get_or_insert_with(random::next_u64);
            let rewiring = if rewires(&request.catalog_changes) {
                request.catalog_changes.clone()
            } else {
                Vec::new()
            };
            let open = MetaRequest::OpenGate {
                token,
                jobs: self.jobs.clone(),
                restarts: !request.restarted.is_empty(),
                rewiring,
                spills,
            };
            let (generations, lead) = match cancel.race(coordinator.request(open)).await? {
                MetaReply::GateOpened { generations, lead } => (generations, lead),
                MetaReply::Generations(generations) => (generations, 0),
                _ => return Err(Error::internal("meta opened a gate without generations")),
            };
            for (table, changes) in &mut request.rows {
                changes.gate_lead = lead;
                changes.generation = generations
                    .iter()
                    .find(|(job, _)| *job == JobId::from(*table))
                    .map(|(_, generation)| *generation);
            }
            self.is_gate_open = !request.rows.is_empty();
            fail_point("rows")?;
        }
        match &mut request.locks {
            _ if request.rows.is_empty() => Ok(WriteReceipt::default()),
            Some(locks) => {
                cancel.race(locks.write(request.rows.clone(), &**self.session.frontend.dml())).await
            }
            None => cancel.race(self.session.frontend.dml().write(request.rows.clone())).await,
        }
    }

    async fn retry_reason(&mut self, error: &Error) -> Option<RetryReason> {
        let reason = RetryReason::of(error, RetryReason::DomainSplit)?;
        if reason == RetryReason::DomainSplit {
            // The rows may also have overtaken the barrier that announces the merge.
            return (self.jobs.len() > 1).then_some(reason);
        }
        if !self.early_reads.is_empty() {
            // The rows hold in a later generation only if what they were computed from survived.
            let reads = std::mem::take(&mut self.early_reads);
            reads.settle(self.session, &self.session.entry.cancel()).await.ok()?;
            self.request.rows.iter_mut().for_each(|(_, changes)| changes.generation = None);
        }
        (!self.is_gate_open).then_some(reason)
    }
}

impl CommitSubmission<'_> {
    async fn submit(&mut self, cancel: &CancelToken) -> Result<Option<Epoch>> {
        let coordinator = self.session.frontend.coordinator();
        let epoch = if self.jobs.is_empty() {
            coordinator.change_catalog(CatalogChange::Batch(self.take_changes())).await?;
            None
        } else {
            let receipt = with_retries(self, cancel).await?;
            match self.gate.filter(|_| !self.request.spilled.is_empty()) {
                Some(token) => Box::pin(self.commit_spilled(token, cancel)).await?,
                None => {
                    self.wait(&receipt, cancel).await?;
                    readable_epoch(self.session, &receipt)
                }
            }
        };
        self.session.publish(Access::Write).await;
        Ok(epoch)
    }

    /// The catalog changes, which require the session's advisory locks.
    fn take_changes(&mut self) -> Vec<CatalogChange> {
        let mut changes = std::mem::take(&mut self.request.catalog_changes);
        let locks = self.session.control.recorded_advisory_locks();
        changes.extend((!locks.is_empty()).then(|| AdvisoryChange::Require(locks).into()));
        changes
    }

    /// Sends the spilled rows through the open gate, and closes it.
    async fn commit_spilled(&mut self, token: u64, cancel: &CancelToken) -> Result<Option<Epoch>> {
        let coordinator = self.session.frontend.coordinator();
        let heartbeats = async {
            loop {
                clock::sleep(GATE_HEARTBEAT).await;
                // If the gate is lost, the next write fails.
                coordinator.request(MetaRequest::ExtendGate { token }).await.ok();
            }
        };
        let commit = async {
            let epoch = cancel.race(self.write_parts()).await?;
            fail_point("catalog")?;
            coordinator
                .request(MetaRequest::CloseGate { token, changes: Some(self.take_changes()) })
                .await?;
            self.gate = None;
            Ok(epoch)
        };
        tokio::select! {
            biased;
            result = commit => result,
            never = heartbeats => never,
        }
    }

    async fn write_parts(&mut self) -> Result<Option<Epoch>> {
        let CommitRequest { rows, spilled, .. } = &mut self.request;
        let mut epoch = None;
        for (table, DmlChanges { generation, gate_lead, watermark, .. }) in std::mem::take(rows) {
            let Some(changes) = spilled.remove(&table) else { continue };
            // Each dependent may hold a copy of a part.
            let copies = self.session.frontend.catalog().with_dependents([table]).len() + 1;
            let mut parts = changes.into_parts(
                (self.session.frontend.serving().store().spill_bytes() / copies).max(1),
            );
            while let Some(part) = parts.try_next().await? {
                let part =
                    DmlChanges { generation, gate_lead, watermark: watermark.clone(), ..part };
                epoch = Some(self.session.frontend.dml().write(vec![(table, part)]).await?.epoch);
                fail_point("part")?;
            }
        }
        Ok(epoch)
    }

    async fn wait(&mut self, receipt: &WriteReceipt, cancel: &CancelToken) -> Result<()> {
        let (frontend, epoch) = (&self.session.frontend, receipt.epoch);
        if let Some(LockGuard::Local(_)) = self.request.locks {
            frontend
                .serving()
                .locks()
                .record(WrittenRows::of(&frontend.catalog(), &self.request.rows), receipt);
        }
        self.request.rows.clear();
        if let Some(token) = self.gate {
            fail_point("catalog")?;
            let changes = self.take_changes();
            // A difference takes as long as its rows need.
            let has_difference = rewires(&changes);
            let closing = frontend
                .coordinator()
                .request(MetaRequest::CloseGate { token, changes: Some(changes) });
            if has_difference {
                closing.await
            } else {
                within_commit_timeout(frontend, closing).await
            }?;
            self.gate = None;
            return Ok(());
        }
        // All its jobs share the epoch, and commit or roll back together.
        let Some((job, generation)) = receipt.jobs.first().copied() else { return Ok(()) };
        if self.request.level == CommitLevel::Visible {
            frontend.asynchronous_commits().add(receipt);
        }
        cancel
            .race(within_commit_timeout(
                frontend,
                frontend.coordinator().wait_collected(job, generation, epoch),
            ))
            .await?;
        self.request.locks = self.request.locks.take().map(LockGuard::without_row_locks);
        match self.request.level {
            CommitLevel::Visible => Ok(()),
            CommitLevel::Durable => {
                cancel
                    .race(within_commit_timeout(
                        frontend,
                        frontend.coordinator().wait_committed(job, generation, epoch),
                    ))
                    .await
            }
        }
    }
}

pub(super) async fn within_commit_timeout<T>(
    frontend: &Frontend,
    commit: impl Future<Output = Result<T>>,
) -> Result<T> {
    let timeout = frontend.limits().commit_timeout;
    clock::timeout(timeout, commit).await.unwrap_or_else(|| {
        Err(Error::cancelled(format!(
            "the change was not committed within {} s",
            timeout.as_secs()
        ))
        .with_hint(
            "It may still be committed. eddy_catalog.barriers shows what the checkpoints wait for.",
        )
        .with_cause(ErrorCause::CommitTimeout))
    })
}

/// Adds the jobs' last error to a write error that lacks a cause.
fn with_cause(session: &Session, jobs: &BTreeSet<JobId>, error: Error) -> Error {
    if error.detail().is_some() || error.kind() == ErrorKind::User {
        let tables: Vec<_> = jobs.iter().map(|job| (*job).into()).collect();
        return crate::failures::of_jobs(session, &tables, error);
    }
    match jobs.iter().find_map(|job| session.frontend.last_error(*job, session.user())) {
        Some(reason) if error.kind() == ErrorKind::Cancelled => {
            error.with_detail(format!("What keeps it: {reason}"))
        }
        Some(reason) => error.with_detail(reason),
        None => error,
    }
}

/// Waits until the asynchronous commits into some tables are durable or rolled back.
pub async fn settle_asynchronous(
    frontend: &Frontend,
    is_needed: impl Fn(ObjectId) -> bool,
    cancel: &CancelToken,
) -> Result<()> {
    let commits = &frontend.asynchronous_commits().0;
    let needed: Vec<_> = commits
        .lock()
        .iter()
        .filter(|(job, _)| is_needed((**job).into()))
        .map(|(job, last)| (*job, *last))
        .collect();
    for (job, (generation, epoch)) in needed {
        match cancel.race(frontend.coordinator().wait_committed(job, generation, epoch)).await {
            Err(error) if error.kind() == ErrorKind::Cancelled => return Err(error),
            _ => commits.lock().retain(|other, last| (*other, *last) != (job, (generation, epoch))),
        }
    }
    Ok(())
}

impl Session {
    /// Adds warnings about rows that the session has written to the error records of their table.
    /// The rows stay if that fails.
    pub async fn record_warnings(&mut self, table: ObjectId, warnings: Vec<ErrorRecord>) {
        if warnings.is_empty() {
            return;
        }
        let request =
            CommitRequest::unlocked(table, DmlChanges { warnings, ..DmlChanges::default() });
        if let Err(error) = request.commit(self, &CancelToken::default()).await {
            tracing::warn!(%table, %error, "cannot record warnings about missing fields");
        }
    }
}

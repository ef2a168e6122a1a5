//! CREATE and DROP: how jobs join and leave domains.
//!
//! CREATE: enter the catalog (Raft) -> lock the domains of what it reads, merge them if several
//! (drained first) -> build the job's shards -> attach them with a barrier -> backfill -> the next
//! checkpoint commits and makes it visible in one command. DROP: leave the catalog (Raft, which
//! checks dependents) -> a barrier ends the shards -> split what fell apart.

use super::commit::ChangeOrigin;
use super::domain::{BarrierFlow, LockMode};
use super::domain::{DomainPhase, JobState};
use super::recovery::quarantined;
use super::{
    BarrierCoordinator, BuildTarget, CoordinatorEffect, LEAD_SHIFT, MetaReply, OpId, ReplyTicket,
    shutting_down,
};
use crate::command::{ChangeOutcome, MetaChange, NewRelation};
use crate::placement;
use eddyline_protocol::JobStatus;
use eddyline_protocol::backfill::FailedJob;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::BuildJob;
use eddyline_types::{DomainId, Epoch, Error, JobId, ObjectId, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A CREATE in progress.
pub(super) struct CreateOp {
    /// `None` once answered.
    pub ticket: Option<ReplyTicket>,
    pub job: Option<JobId>,
    token: u64,
    cancelled: bool,
    state: CreateState,
    deadline_us: u64,
}

enum CreateState {
    /// The catalog entry is proposed.
    Proposing,
    /// Waiting to lock the upstream domains.
    Waiting,
    /// The locked domains drain before they merge.
    Draining(BTreeSet<DomainId>),
    /// Its shards are being built.
    Building(DomainId),
    /// Its shards wait for their first barrier.
    Attaching,
    /// Barriers flow; the checkpoint after the backfill ends it.
    Backfilling,
    /// Its own new domain is starting.
    Starting(DomainId),
    /// The status `Running` is proposed.
    Activating,
    /// Its shards are being ended.
    Resetting(Error),
    /// It leaves the catalog.
    Abandoning(Error),
}

impl CreateOp {
    pub fn is_attaching(&self) -> bool {
        matches!(self.state, CreateState::Attaching)
    }

    /// Whether the status `Running` is proposed.
    pub fn is_activating(&self) -> bool {
        matches!(self.state, CreateState::Activating)
    }

    /// The domain that its shards are being built for.
    pub fn building(&self) -> Option<DomainId> {
        match self.state {
            CreateState::Building(domain) => Some(domain),
            CreateState::Proposing
            | CreateState::Waiting
            | CreateState::Draining(_)
            | CreateState::Attaching
            | CreateState::Backfilling
            | CreateState::Starting(_)
            | CreateState::Activating
            | CreateState::Resetting(_)
            | CreateState::Abandoning(_) => None,
        }
    }

    /// When it gives up waiting for domains.
    pub fn deadline_us(&self) -> Option<u64> {
        matches!(self.state, CreateState::Waiting | CreateState::Draining(_))
            .then_some(self.deadline_us)
    }
}

/// A DROP in progress.
pub(super) struct DropOp {
    /// `None`: no reply is expected.
    pub ticket: Option<ReplyTicket>,
    jobs: BTreeSet<JobId>,
    committed: bool,
}

impl BarrierCoordinator {
    pub(super) fn start_create(&mut self, ticket: ReplyTicket, token: u64, new: Box<NewRelation>) {
        if self.stopping.is_some() {
            return self.reply(ticket, Err(shutting_down()));
        }
        let op = self.next_op;
        self.next_op += 1;
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        let (job, state) = (None, CreateState::Proposing);
        self.creates.insert(
            op,
            CreateOp { ticket: Some(ticket), job, token, cancelled: false, state, deadline_us },
        );
        self.pending.push((MetaChange::CreateRelation(new), ChangeOrigin::Create(op)));
    }

    /// Continues the backfill of an earlier leader.
    pub(super) fn resume_create(&mut self, job: JobId) -> OpId {
        let op = self.next_op;
        self.next_op += 1;
        let state = CreateState::Backfilling;
        self.creates.insert(
            op,
            CreateOp {
                ticket: None,
                job: Some(job),
                token: job.0.into(),
                cancelled: false,
                state,
                deadline_us: 0,
            },
        );
        op
    }

    /// Lets a new job restart with its domain, from its last checkpoint. Returns `false` if it
    /// cannot.
    pub(super) fn continue_create(&mut self, op: OpId, job: JobId) -> bool {
        let is_background = self.catalog.is_background(job.into());
        let can_continue = |create: &CreateOp| {
            !create.cancelled && (is_background || matches!(create.state, CreateState::Backfilling))
        };
        let continues = self.creates.get(&op).is_some_and(can_continue);
        if continues {
            self.set_create(op, CreateState::Backfilling);
        }
        continues
    }

    /// Keeps the failure of a background job for WAIT.
    pub(super) fn record_failure(&mut self, job: JobId, error: &Error) {
        if let Some(relation) = self
            .catalog
            .relations
            .get(&job.into())
            .filter(|relation| self.catalog.is_background(relation.id))
        {
            let change =
                CatalogChange::SetFailedJob(relation.id, Arc::new(FailedJob::new(relation, error)));
            self.pending.push((MetaChange::Catalog(Box::new(change)), ChangeOrigin::Internal));
        }
    }

    /// Cancels a CREATE at the next safe point. `token` is its token or its job id; tokens are
    /// always larger than job ids.
    pub(super) fn cancel_create(&mut self, token: u64) {
        let is_meant =
            |c: &CreateOp| c.token == token || c.job.is_some_and(|job| u64::from(job.0) == token);
        let Some((op, create)) = self.creates.iter_mut().find(|(_, c)| is_meant(c)) else { return };
        let op = *op;
        create.cancelled = true;
        match &create.state {
            CreateState::Waiting => self.abandon(op, cancelled()),
            CreateState::Draining(domains) => {
                for id in domains.clone() {
                    self.unlock(id, op);
                }
                self.abandon(op, cancelled());
            }
            CreateState::Starting(_) | CreateState::Attaching | CreateState::Backfilling => {
                if let Some(job) = create.job {
                    self.drop_all(None, vec![job.into()]);
                }
            }
            // Either the next step checks `cancelled`, or this is the last step.
            CreateState::Proposing
            | CreateState::Building(_)
            | CreateState::Activating
            | CreateState::Resetting(_)
            | CreateState::Abandoning(_) => {}
        }
    }

    pub(super) fn created(&mut self, op: OpId, outcome: ChangeOutcome) {
        let id = match outcome {
            ChangeOutcome::Created(id) => id,
            ChangeOutcome::Rejected(rejection) => {
                return self.end_create(op, Err(rejection.to_error()));
            }
            ChangeOutcome::Done | ChangeOutcome::Registered(_) => {
                return self.end_create(op, Err(Error::internal("CREATE returned no relation ID")));
            }
        };
        let Some(job) = self.catalog.jobs.get(&id.into()).cloned() else {
            return self.end_create(op, Ok(id));
        };
        let job_id = job.id;
        let upstream = placement::upstream_jobs(&self.catalog, &job);
        let alone = upstream.is_empty();
        let mut state = JobState::new(job, upstream, Epoch::ZERO, self.lead << LEAD_SHIFT);
        state.creating = Some(op);
        self.add_job(state);
        let own = alone.then(|| self.new_domain(BTreeSet::from([job_id])));
        if let Some(create) = self.creates.get_mut(&op) {
            create.job = Some(job_id);
            create.state = own.map_or(CreateState::Waiting, CreateState::Starting);
            let ticket = create.ticket.take_if(|_| self.catalog.is_background(id));
            self.effects.extend(ticket.map(|ticket| CoordinatorEffect::Reply {
                ticket,
                result: Ok(MetaReply::Created(id)),
            }));
            if create.cancelled {
                let token = create.token;
                self.cancel_create(token);
            }
        }
    }

    pub(super) fn advance_ddl(&mut self) {
        let creates: Vec<OpId> =
            self.creates.keys().copied().filter(|_| self.stopping.is_none()).collect();
        for op in creates {
            self.advance_create(op);
        }
        let finished: Vec<OpId> = self
            .drops
            .iter()
            .filter(|(_, d)| d.committed && d.jobs.iter().all(|j| !self.jobs.contains_key(j)))
            .map(|(op, _)| *op)
            .collect();
        for op in finished {
            if let Some(drop) = self.drops.remove(&op) {
                drop.ticket.into_iter().for_each(|ticket| self.reply(ticket, Ok(MetaReply::Done)));
            }
        }
    }

    fn advance_create(&mut self, op: OpId) {
        let Some(create) = self.creates.get(&op) else { return };
        match &create.state {
            CreateState::Waiting => match self.lockable_domains(op) {
                Err(error) => self.abandon(op, error),
                Ok(Some(domains)) => self.lock(op, domains),
                Ok(None) if create.deadline_us <= self.now.mono_us => {
                    self.abandon(op, not_running())
                }
                Ok(None) => {}
            },
            CreateState::Draining(domains) => {
                if domains.iter().all(|id| self.domains.get(id).is_some_and(|d| d.drained())) {
                    let domains = domains.clone();
                    let target = self.merge(op, &domains);
                    self.build_job(op, target);
                } else if create.deadline_us <= self.now.mono_us {
                    for id in domains.clone() {
                        self.unlock(id, op);
                    }
                    self.abandon(op, not_running());
                }
            }
            CreateState::Starting(id) => {
                let Some(job) =
                    create.job.filter(|_| self.domains.get(id).is_some_and(|d| d.is_running()))
                else {
                    return;
                };
                let change =
                    MetaChange::SetJobStatus { jobs: vec![job], status: JobStatus::Running };
                self.pending.push((change, ChangeOrigin::Activate(op)));
                self.set_create(op, CreateState::Activating);
            }
            CreateState::Proposing
            | CreateState::Building(_)
            | CreateState::Attaching
            | CreateState::Backfilling
            | CreateState::Activating
            | CreateState::Resetting(_)
            | CreateState::Abandoning(_) => {}
        }
    }

    fn set_create(&mut self, op: OpId, state: CreateState) {
        if let Some(create) = self.creates.get_mut(&op) {
            create.state = state;
            self.progress = true;
        }
    }

    /// The domains that a job reads, if all may be locked now; an error if one will never be.
    fn lockable_domains(&self, op: OpId) -> Result<Option<BTreeSet<DomainId>>> {
        let Some(job) = self.creates.get(&op).and_then(|c| c.job) else { return Ok(None) };
        let mut domains = BTreeSet::new();
        for upstream in self.upstream(job) {
            let state = self.jobs.get(&upstream).ok_or_else(|| {
                Error::user(
                    SqlState::UNDEFINED_TABLE,
                    "an upstream relation was dropped concurrently",
                )
            })?;
            if let Some(reason) = &state.quarantined {
                return Err(quarantined("an upstream relation is quarantined", reason));
            }
            if self.lagging.contains(upstream) {
                return Ok(None);
            }
            domains.extend(state.domain);
        }
        Ok(self.are_free(&domains).then_some(domains))
    }

    /// Whether domains may be locked now.
    pub(super) fn are_free(&self, domains: &BTreeSet<DomainId>) -> bool {
        let free = |id: &DomainId| {
            self.domains.get(id).is_some_and(|d| {
                d.is_running()
                    && d.locked().is_none()
                    && d.dropping.is_empty()
                    && !d.split
                    && d.builds == 0
                    && !self.lagging.is_in(d)
            })
        };
        !domains.is_empty() && domains.iter().all(free)
    }

    fn lock(&mut self, op: OpId, ids: BTreeSet<DomainId>) {
        let single = ids.len() == 1;
        for id in &ids {
            if let Some(domain) = self.domains.get_mut(id) {
                domain.lock_for(op, if single { BarrierFlow::Open } else { BarrierFlow::Held });
            }
        }
        match ids.first().copied().filter(|_| single) {
            Some(id) => self.build_job(op, id),
            None => self.set_create(op, CreateState::Draining(ids)),
        }
    }

    pub(super) fn unlock(&mut self, id: DomainId, op: OpId) {
        if let Some(domain) = self.domains.get_mut(&id).filter(|d| d.locked() == Some(op)) {
            domain.lock = None;
            domain.flow = BarrierFlow::Open;
            self.progress = true;
        }
    }

    fn build_job(&mut self, op: OpId, id: DomainId) {
        let Some(job) = self.creates.get(&op).and_then(|c| c.job) else { return };
        let (Some(domain), Some(state)) = (self.domains.get_mut(&id), self.jobs.get_mut(&job))
        else {
            return;
        };
        domain.jobs.insert(job);
        domain.set_mode(LockMode::Joining(job));
        domain.builds += 1;
        state.domain = Some(id);
        let attempt = domain.attempt;
        let jobs = vec![BuildJob {
            job: state.job.clone(),
            state_epoch: Epoch::ZERO,
            generation: state.generation,
            differences: Vec::new(),
            inherited: Default::default(),
        }];
        self.set_create(op, CreateState::Building(id));
        self.send_build(BuildTarget::Job(op), id, attempt, jobs);
    }

    pub(super) fn job_built(&mut self, op: OpId, id: DomainId, result: Result<()>) {
        let is_background = self
            .creates
            .get(&op)
            .and_then(|c| c.job)
            .is_some_and(|job| self.catalog.is_background(job.into()));
        let is_unwanted = self.creates.get(&op).is_some_and(|c| c.cancelled);
        match if is_unwanted { Err(cancelled()) } else { result } {
            Ok(()) => self.set_create(op, CreateState::Attaching),
            Err(error)
                if is_background && error.kind() == eddyline_types::ErrorKind::Unavailable =>
            {
                self.fail_domain(id, None, error)
            }
            Err(error) => {
                self.unlock(id, op);
                let Some(job) = self.creates.get(&op).and_then(|c| c.job) else { return };
                if let Some(domain) = self.domains.get_mut(&id) {
                    domain.jobs.remove(&job);
                    // If it was dropped meanwhile, its own reset removes it, not the domain's.
                    domain.dropping.remove(&job);
                    if domain.dropping.is_empty() {
                        domain.dropping_since_us = None;
                    }
                }
                if let Some(state) = self.jobs.get_mut(&job) {
                    state.domain = None;
                }
                // A failed build cleans up after itself, unless its timeout interrupted it.
                self.set_create(op, CreateState::Resetting(error));
                self.send_reset(BuildTarget::Job(op), vec![job]);
            }
        }
    }

    pub(super) fn job_reset(&mut self, op: OpId) {
        if let Some(CreateState::Resetting(error)) = self.creates.get(&op).map(|c| &c.state) {
            let error = error.clone();
            self.abandon(op, error);
        }
    }

    /// The barrier that attaches the job has passed all shards.
    pub(super) fn attached(&mut self, op: OpId, epoch: Epoch) {
        self.set_create(op, CreateState::Backfilling);
        let Some(job) = self.creates.get(&op).and_then(|c| c.job) else { return };
        let Some(state) = self.jobs.get(&job) else { return };
        let (domain, nothing_to_fill) =
            (state.domain, state.job.graph.backfills().next().is_none());
        if let Some(domain) = self.domain_of(job) {
            domain.lock = None;
            domain.creating_rounds = 0;
            domain.scope.wake([job]);
        }
        if let Some(domain) = domain.filter(|_| nothing_to_fill) {
            self.note_backfilled(domain, epoch, &[job]);
        }
    }

    /// Releases the lock on a failed domain. A new job that has already joined it is handled in
    /// `settle`.
    pub(super) fn release_locks(&mut self, id: DomainId) {
        let Some(op) = self.domains.get_mut(&id).and_then(|d| Some(d.lock.take()?.op)) else {
            return;
        };
        self.release_colocation(op);
        self.release_alter(op);
        self.release_gate(op);
        self.release_rejoin(op);
        if let Some(CreateState::Draining(domains)) = self.creates.get(&op).map(|c| &c.state) {
            for other in domains.clone() {
                self.unlock(other, op);
            }
            self.set_create(op, CreateState::Waiting);
        }
    }

    /// Ends a CREATE whose job has no shards (any more): it leaves the catalog, then the statement
    /// gets the error.
    pub(super) fn abandon(&mut self, op: OpId, error: Error) {
        let Some(job) = self.creates.get(&op).and_then(|c| c.job) else { return };
        self.remove_job(job);
        self.settle_waiters(job);
        if self.creates.get(&op).is_some_and(|create| !create.cancelled) {
            self.record_failure(job, &error);
        }
        self.pending
            .push((MetaChange::DropRelations { ids: vec![job.into()] }, ChangeOrigin::Abandon(op)));
        self.frontiers_changed = true;
        self.set_create(op, CreateState::Abandoning(error));
    }

    pub(super) fn abandoned(&mut self, op: OpId) {
        if let Some(CreateState::Abandoning(error)) = self.creates.get(&op).map(|c| &c.state) {
            let error = error.clone();
            self.end_create(op, Err(error));
        }
    }

    /// The job is `Running` in the catalog. It may have failed in between: then it is an ordinary
    /// job that failed.
    pub(super) fn finish_create(&mut self, op: OpId) {
        let Some(create) = self.creates.get(&op) else { return };
        if matches!(create.state, CreateState::Resetting(_) | CreateState::Abandoning(_)) {
            return;
        }
        let Some(job) = create.job else { return };
        if create.cancelled && self.drops.values().any(|d| d.jobs.contains(&job)) {
            // The pending drop completes the statement.
            return;
        }
        if let Some(state) = self.jobs.get_mut(&job) {
            state.creating = None;
        }
        self.end_create(op, Ok(job.into()));
    }

    fn end_create(&mut self, op: OpId, result: Result<ObjectId>) {
        self.answer_create(op, result);
        self.creates.remove(&op);
    }

    pub(super) fn answer_create(&mut self, op: OpId, result: Result<ObjectId>) {
        if let Some(ticket) = self.creates.get_mut(&op).and_then(|c| c.ticket.take()) {
            self.reply(ticket, result.map(MetaReply::Created));
        }
    }

    pub(super) fn start_drop(&mut self, ticket: ReplyTicket, ids: Vec<ObjectId>) {
        self.drop_all(Some(ticket), ids);
    }

    fn drop_all(&mut self, ticket: Option<ReplyTicket>, ids: Vec<ObjectId>) {
        let op = self.next_op;
        self.next_op += 1;
        let jobs = ids.iter().map(|id| JobId::from(*id)).collect();
        self.drops.insert(op, DropOp { ticket, jobs, committed: false });
        self.pending.push((MetaChange::DropRelations { ids }, ChangeOrigin::Drop(op)));
    }

    /// Ends the shards of jobs that have left the catalog by another change than DROP, then
    /// answers.
    pub(super) fn end_dropped(&mut self, ticket: Option<ReplyTicket>, mut jobs: BTreeSet<JobId>) {
        jobs.retain(|job| self.jobs.contains_key(job));
        if jobs.is_empty() {
            return ticket.into_iter().for_each(|ticket| self.reply(ticket, Ok(MetaReply::Done)));
        }
        let op = self.next_op;
        self.next_op += 1;
        self.drops.insert(op, DropOp { ticket, jobs, committed: false });
        self.dropped(op, ChangeOutcome::Done);
    }

    /// Whether a drop of the job is in progress.
    pub(super) fn is_being_dropped(&self, job: JobId) -> bool {
        self.drops.values().any(|drop| drop.committed && drop.jobs.contains(&job))
    }

    pub(super) fn dropped(&mut self, op: OpId, outcome: ChangeOutcome) {
        let Some(drop) = self.drops.get_mut(&op) else { return };
        if let ChangeOutcome::Rejected(rejection) = outcome {
            let ticket = drop.ticket;
            self.drops.remove(&op);
            return ticket
                .into_iter()
                .for_each(|ticket| self.reply(ticket, Err(rejection.to_error())));
        }
        drop.committed = true;
        let jobs = drop.jobs.clone();
        self.cancel_jobs(&jobs.iter().copied().collect::<Vec<_>>());
        for job in jobs {
            let (now_us, is_resetting) = (self.now.mono_us, self.is_resetting(job));
            match self.domain_of(job) {
                Some(domain) => {
                    domain.dropping.insert(job);
                    domain.dropping_since_us.get_or_insert(now_us);
                }
                // Its CREATE failed; the reset in progress removes it.
                None if is_resetting => {}
                None => {
                    self.forget_dropped(job);
                    self.settle_waiters(job);
                    self.frontiers_changed = true;
                }
            }
        }
    }

    fn is_resetting(&self, job: JobId) -> bool {
        let create =
            self.jobs.get(&job).and_then(|j| j.creating).and_then(|op| self.creates.get(&op));
        create.is_some_and(|c| matches!(c.state, CreateState::Resetting(_)))
    }

    /// Dropped jobs of a domain that waits for its rebuild have no shards to end.
    pub(super) fn drop_without_shards(&mut self, id: DomainId) {
        let Some(domain) = self.domains.get(&id) else { return };
        if matches!(domain.phase, DomainPhase::Waiting { .. }) && !domain.dropping.is_empty() {
            let jobs = domain.dropping.clone();
            self.jobs_left(id, &jobs);
        }
    }

    /// A dropped job is gone. If it was still being created (it was dropped with what it reads,
    /// say), that statement ends here.
    pub(super) fn forget_dropped(&mut self, job: JobId) {
        // A transaction may wait for it.
        self.progress = true;
        if self.finish_detach(job) {
            return;
        }
        let Some(op) = self.remove_job(job).and_then(|j| j.creating) else { return };
        let locked: Vec<DomainId> = self
            .domains
            .iter()
            .filter(|(_, d)| d.locked() == Some(op))
            .map(|(id, _)| *id)
            .collect();
        for id in locked {
            self.unlock(id, op);
        }
        let error = match self.creates.get(&op) {
            Some(create) if create.cancelled => cancelled(),
            _ => Error::user(
                SqlState::UNDEFINED_TABLE,
                "the relation was dropped while it was being created",
            ),
        };
        self.end_create(op, Err(error));
    }

    /// The shards of dropped jobs have ended.
    pub(super) fn jobs_left(&mut self, id: DomainId, left: &BTreeSet<JobId>) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        domain.jobs.retain(|j| !left.contains(j));
        domain.dropping.retain(|j| !left.contains(j));
        if domain.dropping.is_empty() {
            domain.dropping_since_us = None;
        }
        domain.split = true;
        let empty = domain.jobs.is_empty();
        for job in left {
            self.forget_dropped(*job);
            self.settle_waiters(*job);
        }
        self.frontiers_changed = true;
        if empty && let Some(domain) = self.domains.remove(&id) {
            let tickets: Vec<ReplyTicket> = domain
                .checkpoints
                .into_iter()
                .flat_map(|c| c.tickets)
                .chain(domain.request_tickets)
                .collect();
            self.part_done(&tickets, None);
        }
        // `advance_ddl` has run for this event already: answer the statements now.
        self.advance_ddl();
    }
}

fn cancelled() -> Error {
    Error::cancelled("the statement was cancelled before the relation could be read")
}

pub(super) fn not_running() -> Error {
    Error::new(
        eddyline_types::ErrorKind::Unavailable,
        SqlState::NOT_IN_PREREQUISITE_STATE,
        "upstream relations are not running, or are lagging",
    )
    .with_hint("See eddy_catalog.jobs for the cause, and try again.")
}

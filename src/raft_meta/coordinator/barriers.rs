//! Barrier scheduling, and the handling of collected and uploaded barriers.

use super::domain::{BarrierDomain, DomainPhase, InFlightBarrier, PendingCheckpoint};
use super::{BARRIER_HISTORY_LEN, BarrierCoordinator, OpId};
use crate::placement;
use crate::status::BarrierRecord;
use eddyline_protocol::{Barrier, BarrierKind, BarrierMutation, FragmentHead, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, JobId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The next barrier of a domain.
struct BarrierPlan {
    kind: BarrierKind,
    mutation: Option<BarrierMutation>,
    attaches: Option<OpId>,
    drops: BTreeSet<JobId>,
}

impl BarrierPlan {
    fn of(kind: BarrierKind) -> Self {
        BarrierPlan { kind, mutation: None, attaches: None, drops: BTreeSet::new() }
    }
}

/// First gap between the barriers of a domain in which a job is being created; it doubles up to the barrier interval.
const CREATING_GAP_US: u64 = 1_000;

/// Minimum gap between barriers that only make DML visible.
const EAGER_GAP_US: u64 = 1_000;

/// After row contention, DML is made visible eagerly for this long.
const CONTENDED_US: u64 = 100_000;

/// Domains of one group inject barriers at the same time, so their messages are batched and one command commits their checkpoints.
/// Groups are staggered to spread the load.
const TICK_GROUPS: u64 = 20;

impl BarrierCoordinator {
    pub(super) fn inject_if_due(&mut self, id: DomainId) {
        let Some(plan) = self.next_barrier(id) else { return };
        let Some(epoch) = self.epochs.next(self.now.unix_ms) else {
            self.reserve_epochs_now();
            return;
        };
        let Some(domain) = self.domains.get_mut(&id) else { return };
        if plan.attaches.is_some() {
            domain.joining = None;
        }
        let jobs = domain.barrier_jobs();
        let barrier =
            Barrier { domain: id, epoch, prev: domain.last_epoch, term: self.term, kind: plan.kind, mutation: plan.mutation.map(Arc::new) };
        match barrier.mutation.as_deref() {
            Some(BarrierMutation::Pause) => domain.paused = true,
            Some(BarrierMutation::Resume) => domain.paused = false,
            Some(BarrierMutation::Attach { .. } | BarrierMutation::Drop { .. }) | None => {}
        }
        let checkpoint = plan.kind == BarrierKind::Checkpoint;
        domain.collecting = Some(InFlightBarrier {
            epoch,
            kind: plan.kind,
            injected_us: self.now.mono_us,
            injected_ms: self.now.unix_ms,
            jobs: jobs.clone(),
            attaches: plan.attaches,
            drops: plan.drops,
            urgent: checkpoint && domain.requested,
            tickets: if checkpoint { std::mem::take(&mut domain.request_tickets) } else { vec![] },
        });
        if checkpoint {
            (domain.requested, domain.last_checkpoint) = (false, false);
            domain.dirty = false;
            domain.last_checkpoint_us = self.now.mono_us;
        }
        if plan.kind == BarrierKind::Initial {
            domain.phase = DomainPhase::Starting;
        }
        domain.last_epoch = epoch;
        domain.eager = false;
        domain.last_barrier_us = self.now.mono_us;
        domain.creating_rounds = domain.creating_rounds.saturating_add(1);
        let attempt = domain.attempt;
        self.send_barrier(attempt, jobs, barrier);
        // A transaction may wait for just this barrier.
        self.progress |= !self.colocations.is_empty() || !self.alters.is_empty();
    }

    /// Decides whether a barrier is due now, and which.
    fn next_barrier(&self, id: DomainId) -> Option<BarrierPlan> {
        let domain = self.domains.get(&id)?;
        if domain.collecting.is_some() {
            return None;
        }
        match domain.phase {
            DomainPhase::Built => {
                let mut plan = BarrierPlan::of(BarrierKind::Initial);
                plan.mutation = self.should_pause(domain).then_some(BarrierMutation::Pause);
                return Some(plan);
            }
            DomainPhase::Running => {}
            DomainPhase::Waiting { .. }
            | DomainPhase::Building
            | DomainPhase::Starting
            | DomainPhase::Failing
            | DomainPhase::Resetting
            | DomainPhase::Settling => return None,
        }
        if let Some((op, mutation)) = self.ready_to_attach(id).filter(|_| self.stopping.is_none()) {
            return Some(BarrierPlan { kind: BarrierKind::Plain, mutation: Some(mutation), attaches: Some(op), drops: BTreeSet::new() });
        }
        if domain.hold {
            return (domain.last_checkpoint && !domain.checkpoint_in_flight()).then(|| BarrierPlan::of(BarrierKind::Checkpoint));
        }
        if !domain.dropping.is_empty() && domain.locked.is_none() {
            let mutation = BarrierMutation::Drop { jobs: domain.dropping.iter().copied().collect() };
            let drops = domain.dropping.clone();
            return Some(BarrierPlan { kind: BarrierKind::Plain, mutation: Some(mutation), attaches: None, drops });
        }
        if domain.paused != self.should_pause(domain) {
            let mut plan = BarrierPlan::of(BarrierKind::Plain);
            plan.mutation = Some(if domain.paused { BarrierMutation::Resume } else { BarrierMutation::Pause });
            return Some(plan);
        }
        if domain.requested && !domain.is_gated && !domain.checkpoint_in_flight() {
            return Some(BarrierPlan::of(BarrierKind::Checkpoint));
        }
        // Do not wait for the checkpoint in flight: rows can be visible, and locks released, before they are durable.
        if domain.eager && self.now.mono_us >= domain.last_barrier_us + EAGER_GAP_US && self.stopping.is_none() {
            return Some(BarrierPlan::of(BarrierKind::Plain));
        }
        if self.stopping.is_some() {
            return None;
        }
        let due = self.barrier_due_us(id)?;
        (due <= self.now.mono_us).then(|| {
            let checkpoint = self.checkpoint_due_us(id).is_some_and(|due| due <= self.now.mono_us);
            BarrierPlan::of(if checkpoint { BarrierKind::Checkpoint } else { BarrierKind::Plain })
        })
    }

    /// Sources pause on request and while uploads are stalled.
    fn should_pause(&self, domain: &BarrierDomain) -> bool {
        self.paused || domain.stalled.is_some()
    }

    /// Whether a domain only waits for input. A fast path: most domains are idle, and every event visits all of them.
    pub(super) fn is_idle(&self, id: DomainId, domain: &BarrierDomain) -> bool {
        domain.is_quiescent() && domain.paused == self.should_pause(domain) && !self.is_creating(id)
    }

    /// When the next periodic barrier is due in a running domain with none in flight.
    pub(super) fn barrier_due_us(&self, id: DomainId) -> Option<u64> {
        let domain = self.domains.get(&id)?;
        let interval = self.config.barrier_interval_ms * 1000;
        let plain = domain.active().then_some(self.next_tick(id, domain.last_barrier_us, interval));
        let creating = self.is_creating(id).then(|| {
            let gap = CREATING_GAP_US << domain.creating_rounds.saturating_sub(1).min(20);
            domain.last_barrier_us + gap.min(interval)
        });
        let eager = domain.eager.then_some(domain.last_barrier_us + EAGER_GAP_US);
        plain.into_iter().chain(eager).chain(creating).chain(self.checkpoint_due_us(id)).min()
    }

    /// The next time for a periodic action; aligned with the domain's group if there are many domains.
    fn next_tick(&self, id: DomainId, last_us: u64, interval_us: u64) -> u64 {
        if self.domains.len() as u64 <= TICK_GROUPS {
            return last_us + interval_us;
        }
        let interval_us = interval_us.max(1);
        let turn_us = u64::from(id.0) % TICK_GROUPS * self.config.checkpoint_interval_ms * 1000 / TICK_GROUPS % interval_us;
        let since_turn_us = (last_us + interval_us - turn_us) % interval_us;
        last_us + interval_us - since_turn_us
    }

    fn checkpoint_due_us(&self, id: DomainId) -> Option<u64> {
        let domain = self.domains.get(&id)?;
        // An active domain counts as dirty: what entered since the last barrier is not known yet.
        let wanted = (domain.dirty || domain.active()) && !domain.is_gated;
        (wanted && domain.checkpoints.len() < self.config.max_checkpoints).then_some(self.next_tick(
            id,
            domain.last_checkpoint_us,
            self.config.checkpoint_interval_ms * 1000,
        ))
    }

    /// Whether a job of the domain waits for its backfill.
    fn is_creating(&self, id: DomainId) -> bool {
        if self.creates.is_empty() {
            return false;
        }
        let Some(domain) = self.domains.get(&id) else { return false };
        domain
            .jobs
            .iter()
            .any(|j| Some(*j) != domain.joining && self.jobs.get(j).is_some_and(|s| s.creating.is_some() && s.backfilled.is_none()))
    }

    /// The create that is ready to attach its job, with the mutation.
    fn ready_to_attach(&self, id: DomainId) -> Option<(OpId, BarrierMutation)> {
        let domain = self.domains.get(&id)?;
        let op = domain.locked?;
        let create = self.creates.get(&op).filter(|c| c.is_attaching())?;
        let job = &self.jobs.get(&create.job?)?.job;
        // A job that only names its upstream still needs a barrier of its own to start with.
        Some((op, placement::attachment(job).unwrap_or(BarrierMutation::Attach { edges: vec![] })))
    }

    pub(super) fn collected(&mut self, id: DomainId, attempt: u64, epoch: Epoch, backfilled: &[JobId], rows: u64) {
        let Some(domain) = self.domains.get_mut(&id).filter(|d| d.attempt == attempt) else { return };
        if !matches!(domain.phase, DomainPhase::Starting | DomainPhase::Running)
            || domain.collecting.as_ref().is_none_or(|c| c.epoch != epoch)
        {
            return;
        }
        let Some(collecting) = domain.collecting.take() else { return };
        let collect_us = self.now.mono_us.saturating_sub(collecting.injected_us);
        let checkpoint = collecting.kind == BarrierKind::Checkpoint;
        if rows > 0 {
            domain.idle_rounds = 0;
            domain.dirty |= !checkpoint;
        } else {
            domain.idle_rounds = domain.idle_rounds.saturating_add(1);
        }
        if collecting.kind == BarrierKind::Initial {
            domain.phase = DomainPhase::Running;
            domain.since_us = self.now.mono_us;
            // Assume activity until wake-ups or the first barriers show whether there is input.
            domain.idle_rounds = 0;
            domain.last_checkpoint_us = self.now.mono_us;
        }
        if checkpoint {
            domain.checkpoints.push_back(PendingCheckpoint {
                epoch,
                injected_us: collecting.injected_us,
                jobs: collecting.jobs.clone(),
                delta: None,
                proposed: false,
                urgent: collecting.urgent,
                tickets: collecting.tickets,
            });
        }
        let is_shown = !domain.is_gated;
        for job in collecting.jobs.iter().filter(|_| is_shown) {
            if let Some(state) = self.jobs.get_mut(job).filter(|state| state.quarantined.is_none()) {
                state.frontier.collected = epoch;
            }
        }
        self.frontiers_changed = true;
        self.record_barrier(BarrierRecord {
            domain: id,
            epoch,
            kind: collecting.kind,
            injected_ms: collecting.injected_ms,
            rows,
            collect_us,
            upload_us: None,
            commit_us: None,
        });
        self.note_backfilled(id, epoch, backfilled);
        if let Some(op) = collecting.attaches {
            self.attached(op, epoch);
        }
        if !collecting.drops.is_empty() {
            self.jobs_left(id, &collecting.drops);
        }
    }

    pub(super) fn note_backfilled(&mut self, id: DomainId, epoch: Epoch, backfilled: &[JobId]) {
        for job in backfilled {
            if let Some(state) = self.jobs.get_mut(job).filter(|s| s.creating.is_some() && s.backfilled.is_none()) {
                state.backfilled = Some(epoch);
                if let Some(domain) = self.domains.get_mut(&id)
                    && domain.checkpoints.back().is_none_or(|c| c.epoch < epoch)
                {
                    domain.requested = true;
                }
            }
        }
    }

    pub(super) fn uploaded(&mut self, id: DomainId, attempt: u64, epoch: Epoch, delta: VersionDelta) {
        let now_us = self.now.mono_us;
        let Some(domain) = self.domains.get_mut(&id).filter(|d| d.attempt == attempt && d.is_running()) else { return };
        let next = domain.checkpoints.iter_mut().find(|c| c.delta.is_none() && !c.proposed);
        match next {
            Some(checkpoint) if checkpoint.epoch == epoch => {
                checkpoint.delta = Some(delta);
                if domain.stalled.take().is_some() {
                    domain.stall_ended_us = now_us;
                }
                let micros = now_us.saturating_sub(checkpoint.injected_us);
                if let Some(record) = self.history.iter_mut().rev().find(|r| r.domain == id && r.epoch == epoch) {
                    record.upload_us = Some(micros);
                }
            }
            Some(_) | None => {
                let error = Error::internal(format!("the upload of epoch {epoch} came out of order"));
                self.fail_domain(id, None, error);
            }
        }
    }

    /// Records a stalled upload, which is no job's fault and causes no rollback.
    pub(super) fn stalled(&mut self, id: DomainId, attempt: u64, error: Error) {
        if let Some(domain) = self.domains.get_mut(&id).filter(|d| d.attempt == attempt && d.is_running()) {
            domain.stalled = Some(error);
        }
    }

    pub(super) fn wake(&mut self, job: JobId, after: Option<Epoch>) {
        // DML waits for its commit, so the barrier that ends its epoch should be a checkpoint.
        let statements =
            self.jobs.get(&job).is_some_and(|s| s.job.graph.fragments.iter().any(|f| matches!(f.head, FragmentHead::Dml { .. })));
        let now_us = self.now.mono_us;
        if let Some(domain) = self.domain_of(job) {
            domain.idle_rounds = 0;
            // Each table of a transaction wakes the domain. Another checkpoint would be empty, and delay the next commit.
            let closes = |c: &InFlightBarrier| {
                c.kind == BarrierKind::Checkpoint && after.is_some_and(|after| after < c.epoch) && c.jobs.contains(&job)
            };
            let statements = statements && !domain.collecting.as_ref().is_some_and(closes);
            domain.requested |= statements;
            domain.eager |= statements && (now_us < domain.contended_until_us || domain.is_gated);
        }
    }

    /// Requests a barrier that makes the job's rows visible, though not necessarily durable.
    pub(super) fn request_barrier(&mut self, job: JobId) {
        let now_us = self.now.mono_us;
        if let Some(domain) = self.domain_of(job) {
            domain.eager = true;
            domain.contended_until_us = now_us + CONTENDED_US;
        }
    }

    pub(super) fn request_checkpoint(&mut self, job: JobId) {
        if let Some(domain) = self.domain_of(job) {
            domain.requested = true;
        }
    }

    pub(super) fn domain_of(&mut self, job: JobId) -> Option<&mut super::domain::BarrierDomain> {
        let id = self.jobs.get(&job)?.domain?;
        self.domains.get_mut(&id)
    }

    fn record_barrier(&mut self, record: BarrierRecord) {
        if self.history.len() == BARRIER_HISTORY_LEN {
            self.history.pop_front();
        }
        self.history.push_back(record);
    }
}

//! Barrier scheduling, and the handling of collected and uploaded barriers.

use super::domain::{BarrierDomain, DomainPhase, InFlightBarrier, PendingCheckpoint};
use super::domain::{BarrierFlow, LockMode, SourceState};
use super::{BARRIER_HISTORY_LEN, BarrierCoordinator, OpId};
use crate::placement;
use crate::status::BarrierRecord;
use eddyline_protocol::{Barrier, BarrierKind, BarrierMutation, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, JobId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The next barrier of a domain.
struct BarrierPlan {
    kind: BarrierKind,
    mutation: Option<BarrierMutation>,
    attaches: Option<OpId>,
    drops: BTreeSet<JobId>,
    is_periodic: bool,
}

impl BarrierPlan {
    fn of(kind: BarrierKind) -> Self {
        BarrierPlan {
            kind,
            mutation: None,
            attaches: None,
            drops: BTreeSet::new(),
            is_periodic: false,
        }
    }
}

/// First gap between the barriers of a domain in which a job is being created; it doubles up to the
/// barrier interval.
const CREATING_GAP_US: u64 = 1_000;

/// After row contention, DML is made visible eagerly for this long.
const CONTENDED_US: u64 = 100_000;

/// Domains of one group inject barriers at the same time, so their messages are batched and one
/// command commits their checkpoints. Groups are staggered to spread the load.
const TICK_GROUPS: u64 = 20;

impl BarrierDomain {
    /// Records whether the epoch that was collected had rows.
    fn note_activity(&mut self, rows: u64, is_checkpoint: bool) {
        if rows > 0 {
            self.idle_rounds = 0;
            self.dirty |= !is_checkpoint;
        } else {
            self.idle_rounds = self.idle_rounds.saturating_add(1);
            if !self.active() {
                self.scope.busy_since_us = None;
            }
        }
    }
}

impl BarrierCoordinator {
    pub(super) fn inject_if_due(&mut self, id: DomainId) {
        let Some(mut plan) = self.next_barrier(id) else { return };
        if plan.kind == BarrierKind::Plain && self.is_spilling(id) {
            plan.kind = BarrierKind::Spill;
        }
        let Some(epoch) = self.epochs.next(self.now.unix_ms) else {
            self.schedule.without_epoch.insert(id);
            self.reserve_epochs_now();
            return;
        };
        let Some(domain) = self.domains.get_mut(&id) else { return };
        if plan.attaches.is_some() {
            domain.set_mode(LockMode::Plain);
        }
        let is_flush = plan.kind == BarrierKind::Checkpoint && !domain.request_tickets.is_empty();
        domain.scope.is_full |= is_flush
            || domain.is_apart
            || matches!(plan.mutation, Some(BarrierMutation::Pause | BarrierMutation::Resume));
        let jobs = self.take_scope(id, plan.kind, plan.is_periodic);
        self.note_barrier(&jobs, epoch);
        let held = self.held_jobs(id, plan.kind, &jobs);
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let barrier = Barrier {
            domain: id,
            epoch,
            prev: domain.last_epoch,
            term: self.term,
            kind: plan.kind,
            mutation: plan.mutation.map(Arc::new),
            held,
        };
        match barrier.mutation.as_deref() {
            Some(BarrierMutation::Pause) => domain.sources = SourceState::Paused,
            Some(BarrierMutation::Resume) => domain.sources = SourceState::Running,
            Some(BarrierMutation::Attach { .. } | BarrierMutation::Drop { .. }) | None => {}
        }
        let checkpoint = plan.kind == BarrierKind::Checkpoint;
        domain.collecting = Some(InFlightBarrier {
            epoch,
            kind: plan.kind,
            injected_us: self.now.mono_us,
            injected_ms: self.now.unix_ms,
            jobs,
            attaches: plan.attaches,
            drops: plan.drops,
            urgent: checkpoint && domain.requested,
            tickets: if checkpoint { std::mem::take(&mut domain.request_tickets) } else { vec![] },
        });
        if checkpoint {
            domain.requested = false;
            if domain.flow == BarrierFlow::LastCheckpoint {
                domain.flow =
                    if self.stopping.is_some() { BarrierFlow::Open } else { BarrierFlow::Held };
            }
            domain.dirty = false;
            domain.group.checkpoint_injected();
            domain.last_checkpoint_us = self.now.mono_us;
        }
        if plan.kind == BarrierKind::Initial {
            domain.phase = DomainPhase::Starting;
        }
        domain.last_epoch = epoch;
        domain.eager = false;
        domain.last_barrier_us = self.now.mono_us;
        domain.creating_rounds = domain.creating_rounds.saturating_add(1);
        self.send_barrier(barrier);
        // A transaction may wait for just this barrier.
        self.progress |= !self.colocations.is_empty() || !self.alters.is_empty();
    }

    fn note_barrier(&mut self, jobs: &[JobId], epoch: Epoch) {
        for job in jobs {
            self.jobs.get_mut(job).into_iter().for_each(|state| state.last_barrier = epoch);
        }
    }

    /// The mutation that puts the domain's sources into the state that they should be in.
    fn pause_or_resume(&self, domain: &BarrierDomain) -> Option<BarrierMutation> {
        match (domain.sources, self.should_pause(domain)) {
            (SourceState::Running | SourceState::Mixed, true) => Some(BarrierMutation::Pause),
            (SourceState::Paused | SourceState::Mixed, false) => Some(BarrierMutation::Resume),
            (SourceState::Paused, true) | (SourceState::Running, false) => None,
        }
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
            DomainPhase::Running if domain.is_apart => {
                return self.step_barrier(domain).map(BarrierPlan::of);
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
            return Some(BarrierPlan {
                mutation: Some(mutation),
                attaches: Some(op),
                ..BarrierPlan::of(BarrierKind::Plain)
            });
        }
        if domain.flow != BarrierFlow::Open {
            return (domain.flow == BarrierFlow::LastCheckpoint && !domain.checkpoint_in_flight())
                .then(|| BarrierPlan::of(BarrierKind::Checkpoint));
        }
        if !domain.dropping.is_empty() && domain.locked().is_none() {
            let mutation =
                BarrierMutation::Drop { jobs: domain.dropping.iter().copied().collect() };
            let drops = domain.dropping.clone();
            return Some(BarrierPlan {
                mutation: Some(mutation),
                drops,
                ..BarrierPlan::of(BarrierKind::Plain)
            });
        }
        let mutation = self.pause_or_resume(domain);
        if mutation.is_some() {
            return Some(BarrierPlan { mutation, ..BarrierPlan::of(BarrierKind::Plain) });
        }
        let is_delayed =
            domain.group.delayed_until_us(self.now.mono_us).is_some() && self.stopping.is_none();
        if domain.requested && !domain.is_gated() && !domain.checkpoint_in_flight() && !is_delayed {
            return Some(BarrierPlan::of(BarrierKind::Checkpoint));
        }
        let is_checkpoint_due =
            self.checkpoint_due_us(id).is_some_and(|due| due <= self.now.mono_us);
        let kind = if is_checkpoint_due { BarrierKind::Checkpoint } else { BarrierKind::Plain };
        // Do not wait for the checkpoint in flight: rows can be visible, and locks released, before
        // they are durable.
        if domain.eager && self.stopping.is_none() {
            return Some(BarrierPlan::of(kind));
        }
        if self.stopping.is_some() {
            return None;
        }
        let due = self.barrier_due_us(id)?;
        (due <= self.now.mono_us)
            .then(|| BarrierPlan { is_periodic: true, ..BarrierPlan::of(kind) })
    }

    /// Sources pause on request, while uploads are stalled, and during a large replacement.
    fn should_pause(&self, domain: &BarrierDomain) -> bool {
        self.paused || domain.stalled.is_some() || self.has_unfinished_differences(domain)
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
        plain.into_iter().chain(creating).chain(self.checkpoint_due_us(id)).min()
    }

    /// The next time for a periodic action; aligned with the domain's group if there are many
    /// domains.
    fn next_tick(&self, id: DomainId, last_us: u64, interval_us: u64) -> u64 {
        if self.domains.len() as u64 <= TICK_GROUPS {
            return last_us + interval_us;
        }
        let interval_us = interval_us.max(1);
        let turn_us = u64::from(id.0) % TICK_GROUPS * self.config.checkpoint_interval_ms * 1000
            / TICK_GROUPS
            % interval_us;
        let since_turn_us = (last_us + interval_us - turn_us) % interval_us;
        last_us + interval_us - since_turn_us
    }

    fn checkpoint_due_us(&self, id: DomainId) -> Option<u64> {
        let domain = self.domains.get(&id)?;
        // An active domain counts as dirty: what entered since the last barrier is not known yet.
        let wanted = (domain.dirty || domain.active()) && !domain.is_gated();
        (wanted && domain.checkpoints.len() < self.config.max_checkpoints).then_some(
            self.next_tick(
                id,
                domain.last_checkpoint_us,
                self.config.checkpoint_interval_ms * 1000,
            ),
        )
    }

    /// Whether a job of the domain waits for its backfill.
    fn is_creating(&self, id: DomainId) -> bool {
        let joining = self.domains.get(&id).and_then(|domain| domain.joining());
        let mut jobs = self
            .creates
            .values()
            .filter_map(|create| self.jobs.get(&create.job.filter(|job| Some(*job) != joining)?));
        jobs.any(|job| job.domain == Some(id) && job.creating.is_some() && job.backfilled.is_none())
    }

    /// The create that is ready to attach its job, with the mutation.
    fn ready_to_attach(&self, id: DomainId) -> Option<(OpId, BarrierMutation)> {
        let domain = self.domains.get(&id)?;
        let op = domain.locked()?;
        let create = self.creates.get(&op).filter(|c| c.is_attaching())?;
        let job = &self.jobs.get(&create.job?)?.job;
        // A job that only names its upstream still needs a barrier of its own to start with.
        Some((op, placement::attachment(job).unwrap_or(BarrierMutation::Attach { edges: vec![] })))
    }

    pub(super) fn collected(
        &mut self,
        id: DomainId,
        attempt: u64,
        epoch: Epoch,
        backfilled: &[JobId],
        rows: u64,
    ) {
        let Some(domain) = self.domains.get_mut(&id).filter(|d| d.attempt == attempt) else {
            return;
        };
        if !matches!(domain.phase, DomainPhase::Starting | DomainPhase::Running)
            || domain.collecting.as_ref().is_none_or(|c| c.epoch != epoch)
        {
            return;
        }
        let Some(collecting) = domain.collecting.take() else { return };
        let collect_us = self.now.mono_us.saturating_sub(collecting.injected_us);
        let checkpoint = collecting.kind == BarrierKind::Checkpoint;
        domain.note_activity(rows, checkpoint);
        if collecting.kind == BarrierKind::Initial {
            domain.phase = DomainPhase::Running;
            domain.since_us = self.now.mono_us;
            // Assume activity until wake-ups or the first barriers show whether there is input.
            domain.idle_rounds = 0;
            domain.last_checkpoint_us = self.now.mono_us;
        }
        if checkpoint {
            domain.group.checkpoint_collected(collect_us);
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
        // A write that has read an epoch waits for its commit, which a step may delay for long.
        if !domain.is_gated() && !domain.is_apart {
            self.show(&collecting.jobs, epoch);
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
        self.pace_differences(id, backfilled);
        self.note_arrivals(id, backfilled);
        if let Some(op) = collecting.attaches {
            self.attached(op, epoch);
        }
        if !collecting.drops.is_empty() {
            self.jobs_left(id, &collecting.drops);
        }
    }

    /// Makes a collected epoch visible.
    fn show(&mut self, jobs: &[JobId], epoch: Epoch) {
        for job in jobs.iter().filter(|job| !self.lagging.is_leaving(**job)) {
            if let Some(state) = self.jobs.get_mut(job).filter(|state| state.quarantined.is_none())
            {
                state.frontier.collected = epoch;
            }
        }
    }

    pub(super) fn note_backfilled(&mut self, id: DomainId, epoch: Epoch, backfilled: &[JobId]) {
        for job in backfilled {
            if let Some(state) =
                self.jobs.get_mut(job).filter(|s| s.creating.is_some() && s.backfilled.is_none())
            {
                state.backfilled = Some(epoch);
                if let Some(domain) = self.domains.get_mut(&id)
                    && domain.checkpoints.back().is_none_or(|c| c.epoch < epoch)
                {
                    domain.requested = true;
                }
            }
        }
    }

    pub(super) fn uploaded(
        &mut self,
        id: DomainId,
        attempt: u64,
        epoch: Epoch,
        delta: VersionDelta,
    ) {
        let now_us = self.now.mono_us;
        let Some(domain) =
            self.domains.get_mut(&id).filter(|d| d.attempt == attempt && d.is_running())
        else {
            return;
        };
        let next = domain.checkpoints.iter_mut().find(|c| c.delta.is_none() && !c.proposed);
        match next {
            Some(checkpoint) if checkpoint.epoch == epoch => {
                checkpoint.delta = Some(delta);
                if domain.stalled.take().is_some() {
                    domain.stall_ended_us = now_us;
                }
                let micros = now_us.saturating_sub(checkpoint.injected_us);
                if let Some(record) =
                    self.history.iter_mut().rev().find(|r| r.domain == id && r.epoch == epoch)
                {
                    record.upload_us = Some(micros);
                }
            }
            Some(_) | None => {
                let error =
                    Error::internal(format!("the upload of epoch {epoch} came out of order"));
                self.fail_domain(id, None, error);
            }
        }
    }

    /// Records a stalled upload, which is no job's fault and causes no rollback.
    pub(super) fn stalled(&mut self, id: DomainId, attempt: u64, error: Error) {
        if let Some(domain) =
            self.domains.get_mut(&id).filter(|d| d.attempt == attempt && d.is_running())
        {
            domain.stalled = Some(error);
        }
    }

    /// A job has input or a timer. It gets the next periodic barrier.
    pub(super) fn wake(&mut self, job: JobId) {
        if let Some(domain) = self.domain_of(job) {
            domain.idle_rounds = 0;
            domain.scope.wake([job]);
        }
    }

    /// A statement waits for a barrier through its tables.
    pub(super) fn write_queued(&mut self, jobs: &[JobId], after: Epoch, needs_checkpoint: bool) {
        let now_us = self.now.mono_us;
        for job in jobs {
            self.release_for_write(*job);
            let Some(domain) = self.domain_of(*job) else { continue };
            domain.idle_rounds = 0;
            // The barrier in flight may have taken the rows. Another checkpoint would then be
            // empty, and delay the next commit.
            if !jobs
                .iter()
                .all(|job| domain.uncollected_epoch(*job).is_some_and(|epoch| after < epoch))
                || !domain.is_running()
            {
                domain.scope.wake([*job]);
                domain.requested |= needs_checkpoint;
                if needs_checkpoint && *job == jobs[0] {
                    domain.group.write_queued();
                }
                domain.eager |= !needs_checkpoint
                    || (now_us < domain.contended_until_us && domain.group.is_slow())
                    || domain.is_gated();
            }
        }
    }

    /// A session waits for a lock on the job's rows: writes should become visible without waiting
    /// for the checkpoint in flight.
    pub(super) fn request_barrier(&mut self, job: JobId) {
        let now_us = self.now.mono_us;
        if let Some(domain) = self.domain_of(job) {
            domain.group.expect_one_less();
            domain.eager |=
                domain.requested && domain.scope.is_woken(job) && domain.group.is_slow();
            domain.contended_until_us = now_us + CONTENDED_US;
        }
    }

    pub(super) fn request_checkpoint(&mut self, job: JobId) {
        if let Some(domain) = self.domain_of(job) {
            domain.requested = true;
            domain.scope.wake([job]);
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

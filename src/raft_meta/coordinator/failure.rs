//! Failures: reset, rebuild from the last committed epoch with back-off, quarantine.
//!
//! Order of a rollback: frontiers step back at once (generation + 1), outstanding builds end, the
//! executor resets the shards, a commit in flight is awaited, and only then are the lost epochs and
//! the restart epoch determined.

use super::commit::ChangeOrigin;
use super::domain::BarrierFlow;
use super::domain::{BarrierDomain, DomainPhase, JobState};
use super::waiters::rolled_back;
use super::{
    BarrierCoordinator, BuildTarget, CoordinatorEffect, MetaReply, MetricSample, ShutdownPhase,
};
use crate::command::MetaChange;
use crate::placement;
use eddyline_protocol::JobStatus;
use eddyline_protocol::control::BuildJob;
use eddyline_types::{DomainId, Error, ErrorKind, JobId, Result};
use std::collections::BTreeSet;

/// A drop that has not reached its shards within this time stops them by a reset.
const DROP_TIMEOUT_US: u64 = 10_000_000;
/// First wait before a rebuild; four times longer each time, up to ten seconds.
const BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 10_000;
/// Initial backoff when a specific job is at fault; doubles each time.
const OWN_BACKOFF_MS: u64 = 10;

impl BarrierCoordinator {
    pub(super) fn job_failed(&mut self, attempt: u64, job: JobId, operator: &str, error: Error) {
        let Some(id) = self.jobs.get(&job).and_then(|j| j.domain) else { return };
        if self.domains.get(&id).is_some_and(|d| d.attempts.contains(&attempt)) {
            self.fail_domain(id, Some(job), error.context(operator));
        }
    }

    /// The error of a domain's build names no job. Without this, all would be quarantined.
    pub(super) fn start_failed(&mut self, attempt: u64, job: JobId) {
        let id = self.jobs.get(&job).and_then(|j| j.domain);
        let Some(domain) = id.and_then(|id| self.domains.get_mut(&id)) else { return };
        // A new job that cannot join a running domain fails alone.
        if domain.attempt == attempt && !domain.is_running() {
            domain.failed_to_start.get_or_insert(job);
        }
    }

    /// Rolls a domain back. Counts towards quarantine unless the cause is an outage, a new job or
    /// an uncommitted plan.
    pub(super) fn fail_domain(&mut self, id: DomainId, job: Option<JobId>, error: Error) {
        let creating = job.and_then(|j| self.jobs.get(&j)).is_some_and(|s| s.creating.is_some());
        let away = error.kind() == ErrorKind::Unavailable;
        self.roll_back(id, job, error, !creating && !away && self.rewired_catalog(id).is_none());
    }

    fn roll_back(&mut self, id: DomainId, job: Option<JobId>, error: Error, counts: bool) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        match domain.phase {
            DomainPhase::Building
            | DomainPhase::Built
            | DomainPhase::Starting
            | DomainPhase::Running => {}
            DomainPhase::Waiting { .. }
            | DomainPhase::Failing
            | DomainPhase::Resetting
            | DomainPhase::Settling => return,
        }
        tracing::warn!(domain = id.0, job = job.map(|j| j.0), %error, "domain failed, rolling back");
        domain.failures += u32::from(counts);
        domain.outages += u32::from(error.kind() == ErrorKind::Unavailable);
        domain.stalled = None;
        let undone = rolled_back(Some(&error));
        let reason = error.clone();
        domain.last_error = Some((job, error));
        domain.phase = DomainPhase::Failing;
        domain.since_us = self.now.mono_us;
        domain.flow = BarrierFlow::Open;
        let mut tickets = std::mem::take(&mut domain.request_tickets);
        tickets.extend(domain.collecting.take().into_iter().flat_map(|c| c.tickets));
        for checkpoint in domain.checkpoints.iter_mut().filter(|c| !c.proposed) {
            tickets.append(&mut checkpoint.tickets);
        }
        domain.checkpoints.retain(|c| c.proposed);
        domain.requested = false;
        domain.dirty = false;
        let ready = domain.builds == 0;
        for job in &domain.jobs {
            if let Some(state) = self.jobs.get_mut(job) {
                state.frontier.collected = state.frontier.committed;
                state.end_generation(self.lead);
                state.backfilled = None;
                (state.required_locks, state.rejected) = Default::default();
                state.rolled_back_by = Some(reason.clone());
            }
        }
        self.frontiers_changed = true;
        self.effects.push(CoordinatorEffect::Observe(MetricSample::Rollback));
        self.compute_nodes.abandon_barriers(id);
        self.part_done(&tickets, Some(&undone));
        self.release_locks(id);
        if ready {
            self.reset_domain(id);
        }
    }

    pub(super) fn reset_domain(&mut self, id: DomainId) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        domain.phase = DomainPhase::Resetting;
        let (jobs, attempt) = (domain.jobs.iter().copied().collect(), domain.attempt);
        self.send_reset(BuildTarget::Domain(id, attempt), jobs);
    }

    pub(super) fn build_done(&mut self, target: BuildTarget, result: Result<()>) {
        let id = match target {
            BuildTarget::Domain(id, attempt)
                if self.domains.get(&id).is_some_and(|d| d.attempt == attempt) =>
            {
                id
            }
            BuildTarget::Job(op) => match self.creates.get(&op).and_then(|c| c.building()) {
                Some(id) => id,
                None => return,
            },
            BuildTarget::Domain(..) | BuildTarget::Shutdown => return,
        };
        let Some(domain) = self.domains.get_mut(&id) else { return };
        domain.builds = domain.builds.saturating_sub(1);
        if domain.phase == DomainPhase::Failing {
            if domain.builds == 0 {
                self.reset_domain(id);
            }
            return;
        }
        match (target, result) {
            (BuildTarget::Job(op), result) => self.job_built(op, id, result),
            (BuildTarget::Domain(..) | BuildTarget::Shutdown, Ok(())) => {
                domain.phase = DomainPhase::Built;
                domain.since_us = self.now.mono_us;
            }
            (BuildTarget::Domain(..) | BuildTarget::Shutdown, Err(error)) => {
                self.fail_domain(id, None, error)
            }
        }
    }

    pub(super) fn reset_done(&mut self, target: BuildTarget) {
        match target {
            BuildTarget::Domain(id, attempt) => {
                if let Some(domain) = self
                    .domains
                    .get_mut(&id)
                    .filter(|d| d.attempt == attempt && d.phase == DomainPhase::Resetting)
                {
                    domain.phase = DomainPhase::Settling;
                    if !self.keep_rewiring_domain(id) {
                        self.settle(id);
                    }
                }
            }
            BuildTarget::Job(op) => self.job_reset(op),
            BuildTarget::Shutdown => {
                if let Some(ShutdownPhase::Resetting(ticket)) =
                    self.stopping.replace(ShutdownPhase::Stopped)
                {
                    self.reply(ticket, Ok(MetaReply::Done));
                }
            }
        }
    }

    pub(super) fn settle_all(&mut self) {
        let ids: Vec<DomainId> = self
            .domains
            .marked()
            .filter(|(_, d)| d.phase == DomainPhase::Settling)
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.settle(id);
        }
    }

    /// Decides between rebuild and quarantine once a failed domain has nothing in flight.
    fn settle(&mut self, id: DomainId) {
        let is_committing = self.domains.get(&id).is_none_or(|d| !d.checkpoints.is_empty());
        if is_committing || !self.adoption.is_settled() {
            return;
        }
        let Some(mut domain) = self.domains.remove(&id) else { return };
        for job in &domain.jobs {
            if let Some(state) = self.jobs.get_mut(job) {
                // What this generation has committed is known now; the rest of it is lost.
                state.generation = state.frontier.generation;
            }
        }
        let all = domain.jobs.clone();
        self.set_plans(&all, &self.catalog.clone());
        for job in std::mem::take(&mut domain.dropping) {
            domain.jobs.remove(&job);
            self.forget_dropped(job);
        }
        if let Some((culprit, _)) = &mut domain.last_error {
            *culprit = culprit.or(domain.failed_to_start);
        }
        let (culprit, error) =
            domain.last_error.clone().unwrap_or_else(|| (None, Error::internal("unknown failure")));
        for job in domain.jobs.clone() {
            // Once `Running` is proposed, others may read the job, so it is treated as an ordinary
            // failed job.
            let creating = self.jobs.get(&job).and_then(|s| s.creating);
            if let Some(op) =
                creating.filter(|op| !self.creates.get(op).is_some_and(|c| c.is_activating()))
            {
                // If no job is blamed, the new one is the likely cause.
                let is_suspect = culprit.map_or(domain.failures > 0, |culprit| {
                    culprit == job && error.kind() != ErrorKind::Unavailable
                });
                if is_suspect
                    || domain.failures >= self.config.max_failures
                    || !self.continue_create(op, job)
                {
                    domain.jobs.remove(&job);
                    self.abandon(op, error.clone());
                }
            }
        }
        if domain.failures >= self.config.max_failures && !domain.jobs.is_empty() {
            let cut = match culprit.filter(|c| domain.jobs.contains(c)) {
                Some(culprit) => placement::downstream(&domain.jobs, culprit, |j| self.upstream(j)),
                None => domain.jobs.clone(),
            };
            self.quarantine(&cut, &error);
            self.jobs
                .iter_mut()
                .filter(|(job, _)| cut.contains(job))
                .for_each(|(_, state)| state.domain = None);
            domain.jobs.retain(|j| !cut.contains(j));
            domain.failures = 0;
        }
        for job in self.lagging.park(&mut domain, self.now.mono_us) {
            self.jobs.get_mut(&job).into_iter().for_each(|state| state.domain = None);
            self.progress = true;
        }
        self.wait_for_rebuild(id, &domain);
        for job in all {
            self.settle_waiters(job);
        }
    }

    fn wait_for_rebuild(&mut self, id: DomainId, old: &BarrierDomain) {
        let tries = old.failures + old.outages;
        // A job's own failure will recur: retry quickly, so that it is quarantined and the rest of
        // the domain resumes soon.
        let is_own_fault = old
            .last_error
            .as_ref()
            .is_some_and(|(job, e)| job.is_some() && e.kind() != ErrorKind::Unavailable);
        let growth = if is_own_fault { 1 } else { 2 };
        let first_ms = if is_own_fault { OWN_BACKOFF_MS } else { BACKOFF_MS };
        let backoff_ms =
            (first_ms << (growth * tries.saturating_sub(1).min(8))).min(MAX_BACKOFF_MS);
        // No backoff for ALTER TABLE or rebalancing.
        let wait_ms = if old.last_error.is_none() { 0 } else { backoff_ms };
        let parts = placement::components(&old.jobs, |j| self.upstream(j));
        for (n, jobs) in parts.into_iter().enumerate() {
            let part = self.new_domain(jobs);
            if let Some(domain) = self.domains.get_mut(&part) {
                (domain.failures, domain.outages) = (old.failures, old.outages);
                domain.last_error = old.last_error.clone();
                domain.phase = DomainPhase::Waiting { until_us: self.now.mono_us + wait_ms * 1000 };
            }
            if n == 0 {
                self.rename_domain(part, id);
            }
        }
    }

    /// The first component of a rebuilt domain keeps its user-visible id.
    fn rename_domain(&mut self, from: DomainId, to: DomainId) {
        if let Some(domain) = self.domains.remove(&from) {
            for job in &domain.jobs {
                if let Some(state) = self.jobs.get_mut(job) {
                    state.domain = Some(to);
                }
            }
            self.domains.insert(to, domain);
        }
    }

    pub(super) fn quarantine(&mut self, jobs: &BTreeSet<JobId>, error: &Error) {
        let mut visible = Vec::new();
        for (job, state) in self.jobs.iter_mut().filter(|(job, _)| jobs.contains(job)) {
            state.quarantined = Some(error.to_string());
            // A job that is still being created is dropped instead.
            if state
                .creating
                .is_none_or(|op| self.creates.get(&op).is_some_and(|c| c.is_activating()))
            {
                visible.push(*job);
            }
        }
        if visible.is_empty() {
            return;
        }
        tracing::error!(jobs = ?visible, %error, "jobs are quarantined");
        let status = JobStatus::Quarantined { reason: error.to_string() };
        self.pending
            .push((MetaChange::SetJobStatus { jobs: visible, status }, ChangeOrigin::Internal));
        self.effects.push(CoordinatorEffect::Observe(MetricSample::Quarantine));
    }

    pub(super) fn rebuild_if_due(&mut self, id: DomainId) {
        self.drop_without_shards(id);
        if self.stopping.is_some() {
            return;
        }
        let ready_at_us = self.compute_nodes.ready_at_us();
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let is_due = |until_us: u64| {
            ready_at_us.is_some_and(|ready| ready.max(until_us) <= self.now.mono_us)
        };
        if !matches!(domain.phase, DomainPhase::Waiting { until_us } if is_due(until_us)) {
            return;
        }
        domain.attempt = self.next_attempt;
        self.next_attempt += 1;
        domain.attempts = BTreeSet::from([domain.attempt]);
        domain.builds = 1;
        domain.phase = DomainPhase::Building;
        domain.since_us = self.now.mono_us;
        domain.last_epoch = domain
            .jobs
            .iter()
            .filter_map(|job| self.jobs.get(job))
            .map(|state| state.committed)
            .max()
            .unwrap_or_default();
        let attempt = domain.attempt;
        let members = domain.jobs.clone();
        let rewired = self.rewired_catalog(id);
        self.set_plans(&members, &rewired.clone().unwrap_or_else(|| self.catalog.clone()));
        let build = |state: &JobState| BuildJob {
            job: state.job.clone(),
            state_epoch: state.committed,
            generation: state.generation,
            differences: rewired
                .iter()
                .flat_map(|after| self.catalog.input_differences(after, state.job.id.into()))
                .collect(),
            inherited: self.catalog.inherited_state(&state.job, self.rewiring_changes(id)),
        };
        let mut jobs =
            Vec::from_iter(members.iter().filter_map(|job| self.jobs.get(job)).map(build));
        for build in &mut jobs {
            build.differences.extend(self.missed_changes(build.job.id, &members));
        }
        self.send_build(BuildTarget::Domain(id, attempt), id, attempt, jobs);
    }

    pub(super) fn check_timeouts(&mut self, id: DomainId) {
        let now_us = self.now.mono_us;
        let Some(domain) = self.domains.get(&id) else { return };
        if !matches!(domain.phase, DomainPhase::Starting | DomainPhase::Running) {
            return;
        }
        let limit_us = self.config.barrier_timeout_ms * 1000;
        let seconds = self.config.barrier_timeout_ms / 1000;
        if domain.dropping_since_us.is_some_and(|since| since + DROP_TIMEOUT_US <= now_us) {
            let error = Error::cancelled("a dropped job did not end in time");
            self.roll_back(id, None, error, false);
        } else if domain.awaited_since_us().is_some_and(|since| since + limit_us <= now_us) {
            let error =
                Error::unavailable(format!("a barrier did not pass all shards within {seconds} s"));
            self.roll_back(id, None, error, true);
        } else if domain.upload_since_us().is_some_and(|since| since + limit_us <= now_us) {
            let error =
                Error::unavailable(format!("a checkpoint was not uploaded within {seconds} s"));
            self.roll_back(id, None, error, true);
        }
    }

    /// When `advance_domain` has something to do next.
    pub(super) fn domain_deadline(&self, id: DomainId) -> Option<u64> {
        let domain = self.domains.get(&id)?;
        match domain.phase {
            DomainPhase::Waiting { until_us } if self.stopping.is_none() => {
                self.compute_nodes.ready_at_us().map(|ready| ready.max(until_us))
            }
            DomainPhase::Waiting { .. } => None,
            DomainPhase::Building
            | DomainPhase::Built
            | DomainPhase::Failing
            | DomainPhase::Resetting
            | DomainPhase::Settling => None,
            DomainPhase::Starting | DomainPhase::Running => {
                let limit_us = self.config.barrier_timeout_ms * 1000;
                let collect = domain.awaited_since_us().map(|since| since + limit_us);
                let upload = domain.upload_since_us().map(|since| since + limit_us);
                let drop = domain.dropping_since_us.map(|since| since + DROP_TIMEOUT_US);
                let idle = domain.collecting.is_none()
                    && domain.flow == BarrierFlow::Open
                    && domain.is_running()
                    && self.stopping.is_none();
                let barrier = if idle { self.barrier_due_us(id) } else { None };
                [collect, upload, drop, barrier, domain.group.delayed_until_us(self.now.mono_us)]
                    .into_iter()
                    .flatten()
                    .min()
            }
        }
    }
}

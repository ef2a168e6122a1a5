//! A slow view falls behind, catches up in a domain of its own, and rejoins its inputs.
//!
//! It leaves with its readers at their last commit, as a failed job does. Each *step* then builds
//! them apart, feeds them what their inputs have committed since, and commits that as one epoch.
//! After a quick step the inputs' domains restart with them. Decision 0052 has the reasons.
//!
//! Invariant: a job's entry in `Catalog::lagging` changes in the command that commits its rows.

use super::commit::ChangeOrigin;
use super::domain::{BarrierDomain, BarrierFlow, JobState};
use super::{BARRIER_HISTORY_LEN, BarrierCoordinator, ClockReading, OpId};
use crate::command::MetaChange;
use crate::placement;
use crate::state::note_end;
use eddyline_protocol::BarrierKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::lag::{JobLag, LagChange};
use eddyline_protocol::replacement::InputDifference;
use eddyline_types::{DomainId, Epoch, Error, JobId, ObjectId};
use std::collections::{BTreeMap, BTreeSet};

/// A job falls behind only if a barrier has waited this long, and rejoins after a shorter step.
const PATIENCE_US: u64 = 500_000;
const STEP_INTERVAL_US: u64 = 200_000;
const RETRY_INTERVAL_US: u64 = 1_000_000;
/// A job that falls behind again within twice the longest pause stays apart for longer.
const FIRST_PAUSE_US: u64 = 1_000_000;
const MAX_PAUSE_US: u64 = 30_000_000;
/// The inputs' writers wait no longer for each other's last checkpoints.
const DRAIN_TIMEOUT_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LagPhase {
    /// Its shards are leaving its inputs' domain. Nothing that they write is committed.
    Leaving { is_recorded: bool },
    /// It has no shards.
    Waiting,
    /// It is in a step.
    CatchingUp,
    /// Its inputs' domains drain and restart.
    Merging,
    /// It runs with its inputs, whose next checkpoint ends its lag.
    Rejoining,
}

struct LaggingJob {
    phase: LagPhase,
    /// What its present build reads up to.
    target: Option<JobLag>,
    /// Its shards have processed that.
    has_arrived: bool,
    /// When it fell behind, in Unix milliseconds.
    left_ms: u64,
    /// Its last step was quick, and began after the changes that had delayed it.
    is_quick: bool,
    next_step_us: u64,
    /// Of its steps, in a row.
    failures: u32,
}

impl LaggingJob {
    fn new(phase: LagPhase) -> Self {
        LaggingJob {
            phase,
            target: None,
            has_arrived: false,
            left_ms: 0,
            is_quick: false,
            next_step_us: 0,
            failures: 0,
        }
    }
}

struct RejoinOp {
    jobs: BTreeSet<JobId>,
    domains: BTreeSet<DomainId>,
    deadline_us: u64,
}

#[derive(Default)]
pub(super) struct LaggingJobs {
    jobs: BTreeMap<JobId, LaggingJob>,
    /// When a job last fell behind, and for how long it then had to stay apart.
    pauses: BTreeMap<JobId, (u64, u64)>,
    rejoins: BTreeMap<OpId, RejoinOp>,
}

impl LaggingJobs {
    pub fn contains(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    pub fn is_leaving(&self, job: JobId) -> bool {
        matches!(self.phase(job), Some(LagPhase::Leaving { .. }))
    }

    /// Whether a domain has one of them.
    pub fn is_in(&self, domain: &BarrierDomain) -> bool {
        self.jobs.keys().any(|job| domain.jobs.contains(job))
    }

    /// Takes over a job from the last leader.
    pub fn resume(&mut self, job: JobId) {
        self.jobs.insert(job, LaggingJob::new(LagPhase::Waiting));
    }

    pub fn deadline_us(&self, now_us: u64) -> Option<u64> {
        let waiting = self.jobs.iter().filter(|(_, job)| job.phase == LagPhase::Waiting);
        let times = waiting.flat_map(|(id, job)| [job.next_step_us, self.rejoin_at_us(*id)]);
        times.chain(self.rejoins.values().map(|op| op.deadline_us)).filter(|at| *at > now_us).min()
    }

    /// The change that a job's checkpoint carries.
    pub fn advance(&self, id: JobId, with: &[JobId], epoch: Epoch) -> Option<CatalogChange> {
        let job = self.jobs.get(&id)?;
        let mut lag = job.target.clone().filter(|_| job.phase == LagPhase::CatchingUp);
        let inputs = lag.iter_mut().flat_map(|lag| &mut lag.inputs);
        inputs
            .filter(|(input, _)| with.contains(&(**input).into()))
            .for_each(|(_, at)| *at = epoch);
        Some(CatalogChange::Lag(LagChange::Advance(id, lag)))
    }

    /// A checkpoint of these jobs is committed.
    pub fn committed(&mut self, jobs: &[JobId]) {
        self.jobs.retain(|id, job| job.phase != LagPhase::Rejoining || !jobs.contains(id));
    }

    /// Takes the lagging jobs out of a domain whose shards have ended, unless it restarts for them.
    pub fn park(&mut self, domain: &mut BarrierDomain, now_us: u64) -> Vec<JobId> {
        let pause_us =
            if domain.last_error.is_some() { RETRY_INTERVAL_US } else { STEP_INTERVAL_US };
        let mut parked = Vec::new();
        for (id, job) in self.jobs.iter_mut().filter(|(_, job)| job.phase != LagPhase::Merging) {
            if domain.jobs.remove(id) {
                job.phase = LagPhase::Waiting;
                job.is_quick &= domain.last_error.is_none();
                (job.next_step_us, job.failures) = (now_us + pause_us, domain.failures);
                parked.push(*id);
            }
        }
        parked
    }

    fn phase(&self, job: JobId) -> Option<LagPhase> {
        Some(self.jobs.get(&job)?.phase)
    }

    fn set_phase(&mut self, jobs: &BTreeSet<JobId>, phase: LagPhase) {
        let named = self.jobs.iter_mut().filter(|(id, _)| jobs.contains(id));
        named.for_each(|(_, job)| job.phase = phase);
    }

    fn rejoin_at_us(&self, job: JobId) -> u64 {
        self.pauses.get(&job).map_or(0, |(since_us, pause_us)| since_us + pause_us)
    }

    fn leave(&mut self, job: JobId, now: ClockReading) {
        let now_us = now.mono_us;
        self.pauses.retain(|_, (since_us, _)| now_us < *since_us + 2 * MAX_PAUSE_US);
        let pause_us = self.pauses.get(&job).map_or(FIRST_PAUSE_US, |(_, last_us)| 2 * last_us);
        self.pauses.insert(job, (now_us, pause_us.min(MAX_PAUSE_US)));
        let leaving = LaggingJob::new(LagPhase::Leaving { is_recorded: false });
        self.jobs.insert(job, LaggingJob { left_ms: now.unix_ms, ..leaving });
    }
}

impl BarrierCoordinator {
    /// A job delays its domain's barrier. An index or a sink takes its view along.
    pub(super) fn job_slow(&mut self, attempt: u64, job: JobId) {
        let Some(id) = self.jobs.get(&job).and_then(|state| state.domain) else { return };
        let Some(domain) = self.domains.get(&id) else { return };
        let Some(barrier) = &domain.collecting else { return };
        if !domain.attempts.contains(&attempt)
            || !domain.is_running()
            || domain.is_apart
            || domain.dropping.contains(&job)
            || self.now.mono_us < barrier.injected_us + PATIENCE_US
            || self.rewired_catalog(id).is_some()
            || self.catalog.is_upgrading()
        {
            return;
        }
        let is_view = |job: &JobId| {
            let relation = self.catalog.relations.get(&(*job).into());
            relation
                .is_some_and(|of| of.kind() == eddyline_protocol::RelationKind::MaterializedView)
        };
        let views = if is_view(&job) { [job].into() } else { self.upstream(job) };
        if !views.iter().all(|view| self.catalog.may_lag((*view).into())) {
            return;
        }
        let readers = |view| placement::downstream(&domain.jobs, view, |job| self.upstream(job));
        let cut = &BTreeSet::from_iter(views.into_iter().flat_map(readers)) - &domain.dropping;
        // A statement that has not begun waits for their return.
        let is_in_use = domain.locked().is_some() && self.is_awaited(&cut);
        if cut.contains(&job) && self.catalog.can_catch_up(&cut) && !is_in_use {
            self.fall_behind(id, cut);
        }
    }

    /// The epochs after a job's last commit that had rows, with the times of their barriers.
    fn uncommitted_epochs(&self, state: &JobState) -> impl Iterator<Item = (Epoch, u64)> {
        let records = self.history.iter().filter(|record| {
            Some(record.domain) == state.domain && record.rows > 0 && record.epoch > state.committed
        });
        records
            .map(|record| (record.epoch, record.injected_ms))
            .filter(|(epoch, _)| *epoch <= state.last_barrier)
    }

    /// A time up to which the commits of some jobs hold all their changes, in Unix milliseconds.
    fn committed_as_of_ms(&self, jobs: impl IntoIterator<Item = JobId>) -> u64 {
        let first = |state: &JobState| {
            let barrier = self.domains.get(&state.domain?)?.collecting.as_ref();
            let barrier = barrier.filter(|barrier| barrier.epoch == state.last_barrier);
            let (epoch, injected_ms) = self
                .uncommitted_epochs(state)
                .next()
                .or(barrier.map(|of| (of.epoch, of.injected_ms)))?;
            Some(epoch.millis().min(injected_ms).saturating_sub(1))
        };
        let times = jobs.into_iter().filter_map(|job| first(self.jobs.get(&job)?));
        times.fold(self.now.unix_ms.saturating_sub(1), u64::min)
    }

    /// Epochs without rows that a job has shown are as good as committed: their readers lose nothing.
    fn keep_empty_epochs(&mut self, job: JobId) {
        let Some(state) = self.jobs.get(&job) else { return };
        let shown = state.frontier.collected;
        let is_known = self.history.len() < BARRIER_HISTORY_LEN
            || self.history.front().is_some_and(|oldest| oldest.epoch <= state.committed);
        if is_known
            && state.proposed.is_none()
            && self.uncommitted_epochs(state).all(|(epoch, _)| epoch > shown)
            && let Some(state) = self.jobs.get_mut(&job)
        {
            note_end(&mut state.ends, state.generation, shown);
        }
    }

    fn fall_behind(&mut self, id: DomainId, cut: BTreeSet<JobId>) {
        let as_of_ms = self.committed_as_of_ms(cut.iter().copied());
        cut.iter().for_each(|job| self.keep_empty_epochs(*job));
        tracing::warn!(jobs = ?cut, "slow jobs fall behind their inputs");
        self.discard_uncommitted(&cut, &Error::unavailable("a view has fallen behind its inputs"));
        cut.iter().for_each(|job| self.lagging.leave(*job, self.now));
        let jobs = Vec::from_iter(cut.iter().copied());
        let change = CatalogChange::Lag(LagChange::FallBehind { jobs: jobs.clone(), as_of_ms });
        self.pending.push((MetaChange::Catalog(Box::new(change)), ChangeOrigin::FallBehind(jobs)));
        self.domains.get_mut(&id).into_iter().for_each(|domain| domain.dropping.extend(&cut));
    }

    /// Readers are warned from now on, so the barrier may pass.
    pub(super) fn lag_recorded(&mut self, jobs: &[JobId]) {
        let recorded = LagPhase::Leaving { is_recorded: true };
        self.lagging.set_phase(&jobs.iter().copied().collect(), recorded);
        self.cancel_jobs(jobs);
    }

    /// Whether a statement needs one of the jobs in its inputs' domain.
    fn is_awaited(&self, jobs: &BTreeSet<JobId>) -> bool {
        self.is_needed_by_create(jobs)
            || self.gates.values().any(|gate| !gate.jobs.is_disjoint(jobs))
            || self.colocations.values().any(|join| !join.jobs.is_disjoint(jobs))
            || self.alters.values().any(|alter| jobs.contains(&alter.job))
    }

    /// What a job of a domain that is being built has missed. Notes how far that brings it.
    pub(super) fn missed_changes(
        &mut self,
        id: JobId,
        with: &BTreeSet<JobId>,
    ) -> Vec<InputDifference> {
        if !self.lagging.contains(id) {
            return Vec::new();
        }
        let outside =
            with.iter().flat_map(|job| self.upstream(*job)).filter(|job| !with.contains(job));
        let as_of_ms = self.committed_as_of_ms(outside);
        let (Some(job), Some(state)) = (self.lagging.jobs.get_mut(&id), self.jobs.get(&id)) else {
            return Vec::new();
        };
        let committed =
            |input: ObjectId| self.jobs.get(&input.into()).map_or(Epoch::ZERO, |of| of.committed);
        let inputs = state.job.graph.backfills().map(|input| (input, committed(input))).collect();
        (job.target, job.has_arrived) = (Some(JobLag { inputs, as_of_ms }), false);
        if job.phase == LagPhase::Merging {
            job.phase = LagPhase::Rejoining;
            let domain = state.domain.and_then(|id| self.domains.get_mut(&id));
            domain.into_iter().for_each(|domain| domain.requested = true);
        }
        self.catalog
            .missed_changes(&state.job, |input| (committed(input), with.contains(&input.into())))
    }

    /// A step has spill barriers until all changes are processed, and then one checkpoint.
    pub(super) fn step_barrier(&self, domain: &BarrierDomain) -> Option<BarrierKind> {
        let has_arrived = |job| self.lagging.jobs.get(job).is_some_and(|job| job.has_arrived);
        let is_done = domain.jobs.iter().all(has_arrived);
        (domain.flow == BarrierFlow::LastCheckpoint && self.stopping.is_none())
            .then_some(if is_done { BarrierKind::Checkpoint } else { BarrierKind::Spill })
    }

    /// After a barrier. A job reports the end of its missed changes as that of a backfill.
    pub(super) fn note_arrivals(&mut self, id: DomainId, backfilled: &[JobId]) {
        let Some(domain) = self.domains.get(&id).filter(|domain| domain.is_apart) else { return };
        for (_, job) in self.lagging.jobs.iter_mut().filter(|(job, _)| backfilled.contains(job)) {
            if !std::mem::replace(&mut job.has_arrived, true) {
                let is_recent = |lag: &JobLag| {
                    lag.as_of_ms >= job.left_ms.min(self.now.unix_ms - PATIENCE_US / 1000)
                };
                job.is_quick = self.now.mono_us < domain.since_us + PATIENCE_US
                    && job.target.as_ref().is_some_and(is_recent);
            }
        }
    }

    pub(super) fn advance_lagging(&mut self) {
        if self.lagging.jobs.is_empty() && self.lagging.rejoins.is_empty() {
            return;
        }
        for op in Vec::from_iter(self.lagging.rejoins.keys().copied()) {
            self.advance_rejoin(op);
        }
        if self.stopping.is_some() || !self.adoption.is_settled() {
            return;
        }
        let all = BTreeSet::from_iter(self.lagging.jobs.keys().copied());
        all.iter().for_each(|job| self.advance_lagging_job(*job));
        let all = BTreeSet::from_iter(self.lagging.jobs.keys().copied());
        for group in placement::components(&all, |job| self.upstream(job)) {
            // A replaced view is about to be dropped.
            let is_ready = |job: &JobId| {
                self.lagging.phase(*job) == Some(LagPhase::Waiting)
                    && !self.catalog.staged.contains_key(&(*job).into())
            };
            if group.iter().all(is_ready) {
                self.advance_group(group);
            }
        }
    }

    fn advance_lagging_job(&mut self, job: JobId) {
        let domain = self.jobs.get(&job).and_then(|state| state.domain);
        if let Some((id, domain)) = domain.and_then(|id| Some((id, self.domains.get(&id)?))) {
            if domain.is_apart && domain.is_running() && !domain.dropping.is_empty() {
                self.fail_domain(id, None, Error::unavailable("a lagging job has ended"));
            } else if domain.is_apart && domain.is_running() && domain.has_stopped() {
                self.restart_domain(id);
            }
            return;
        }
        let is_stopped = |job: JobId| self.jobs.get(&job).is_none_or(|of| of.quarantined.is_some());
        let is_uploading = || {
            let mut checkpoints = self.domains.values().flat_map(|domain| &domain.checkpoints);
            checkpoints.any(|checkpoint| checkpoint.jobs.contains(&job))
        };
        match self.lagging.phase(job) {
            _ if is_stopped(job) => drop(self.lagging.jobs.remove(&job)),
            Some(LagPhase::Leaving { is_recorded: true }) if !is_uploading() => {
                self.lagging.set_phase(&[job].into(), LagPhase::Waiting);
            }
            Some(LagPhase::Waiting) if self.upstream(job).into_iter().any(is_stopped) => {
                self.quarantine(&[job].into(), &Error::unavailable("an input is quarantined"));
            }
            _ => return,
        }
        self.progress = true;
    }

    /// Starts the next step of connected jobs that have no shards, or their return.
    fn advance_group(&mut self, group: BTreeSet<JobId>) {
        let inputs =
            &BTreeSet::from_iter(group.iter().flat_map(|job| self.upstream(*job))) - &group;
        let running = |input: &JobId| {
            let state = self.jobs.get(input).filter(|state| state.quarantined.is_none())?;
            let is_whole = self.catalog.incomplete_source((*input).into()).is_none()
                && !self.catalog.reads_held_table((*input).into());
            state
                .domain
                .filter(|id| is_whole && self.domains.get(id).is_some_and(|d| d.is_running()))
        };
        let Some(domains) = inputs.iter().map(running).collect::<Option<BTreeSet<_>>>() else {
            return;
        };
        let states = || group.iter().map(|job| &self.lagging.jobs[job]);
        let is_quick = states().all(|job| job.is_quick);
        let has_paused =
            group.iter().all(|job| self.lagging.rejoin_at_us(*job) <= self.now.mono_us);
        let is_backfilling = || {
            let mut new = self.creates.values().filter_map(|op| self.jobs.get(&op.job?)?.domain);
            new.any(|id| domains.contains(&id))
        };
        let has_news = || {
            let lags = group.iter().filter_map(|job| self.catalog.lagging.get(job));
            lags.flat_map(|lag| &lag.inputs).any(|(input, at)| {
                self.jobs.get(&(*input).into()).is_some_and(|state| state.committed > *at)
            })
        };
        if is_quick
            && (has_paused || self.is_awaited(&group))
            && self.are_free(&domains)
            && !is_backfilling()
        {
            self.start_rejoin(group, domains);
        } else if states().all(|job| job.next_step_us <= self.now.mono_us)
            && (!is_quick || has_news())
        {
            let failures = states().map(|job| job.failures).max().unwrap_or(0);
            self.lagging.set_phase(&group, LagPhase::CatchingUp);
            let id = self.new_domain(group);
            if let Some(domain) = self.domains.get_mut(&id) {
                (domain.is_apart, domain.failures) = (true, failures);
                domain.flow = BarrierFlow::LastCheckpoint;
            }
        }
    }

    fn start_rejoin(&mut self, jobs: BTreeSet<JobId>, domains: BTreeSet<DomainId>) {
        let op = self.next_op;
        self.next_op += 1;
        for id in &domains {
            let domain = self.domains.get_mut(id);
            domain.into_iter().for_each(|domain| domain.lock_for(op, BarrierFlow::LastCheckpoint));
        }
        self.lagging.set_phase(&jobs, LagPhase::Merging);
        let deadline_us = self.now.mono_us + DRAIN_TIMEOUT_US;
        self.lagging.rejoins.insert(op, RejoinOp { jobs, domains, deadline_us });
    }

    fn advance_rejoin(&mut self, op: OpId) {
        let Some(rejoin) = self.lagging.rejoins.get(&op) else { return };
        let has_input = |job: &JobId| {
            let runs = |input| self.jobs.get(&input).is_some_and(|of| of.quarantined.is_none());
            let is_near = |input| !self.lagging.contains(input) || rejoin.jobs.contains(&input);
            runs(*job) && self.upstream(*job).into_iter().all(|input| runs(input) && is_near(input))
        };
        if self.stopping.is_some()
            || rejoin.deadline_us <= self.now.mono_us
            || !rejoin.jobs.iter().all(has_input)
        {
            return self.release_rejoin(op);
        }
        if !rejoin.domains.iter().all(|id| self.domains.get(id).is_some_and(|d| d.has_stopped())) {
            return;
        }
        let Some(RejoinOp { jobs, domains, .. }) = self.lagging.rejoins.remove(&op) else { return };
        let id = self.merge(op, &domains);
        self.unlock(id, op);
        for job in &jobs {
            self.jobs.get_mut(job).into_iter().for_each(|state| state.domain = Some(id));
        }
        self.domains.get_mut(&id).into_iter().for_each(|domain| domain.jobs.extend(&jobs));
        self.restart_domain(id);
    }

    /// Gives up a return that has not merged its domains yet.
    pub(super) fn release_rejoin(&mut self, op: OpId) {
        let Some(RejoinOp { jobs, domains, .. }) = self.lagging.rejoins.remove(&op) else { return };
        domains.into_iter().for_each(|id| self.unlock(id, op));
        self.lagging.set_phase(&jobs, LagPhase::Waiting);
        self.lagging.pauses.extend(jobs.iter().map(|job| (*job, (self.now.mono_us, MAX_PAUSE_US))));
    }
}

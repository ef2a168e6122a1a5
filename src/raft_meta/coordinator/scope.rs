//! The scope of a barrier: the jobs of its domain that may have changed, and all that read them.
//!
//! A job outside the scope keeps its frontier. That is a consistent cut, because its rows are the
//! same at every later epoch.

use super::BarrierCoordinator;
use super::domain::{IDLE_ROUNDS, JobState};
use eddyline_protocol::{BarrierKind, Catalog};
use eddyline_types::{DomainId, JobId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// In a domain that stays busy, a checkpoint includes all jobs after this long for each job, so
/// that idle ones evict their state too.
const FULL_CHECKPOINT_US_PER_JOB: u64 = 20_000;

/// What the next barriers of a domain must include. It may name jobs that have left the domain.
#[derive(Clone, Debug, Default)]
pub(super) struct BarrierScope {
    /// The next barrier includes all jobs.
    pub is_full: bool,
    /// For the next barrier.
    woken: BTreeSet<JobId>,
    /// For the next checkpoint: the jobs of the barriers since the last one.
    uncommitted: BTreeSet<JobId>,
    /// For so many periodic barriers. Some operators act one barrier after their input.
    recent: BTreeMap<JobId, u8>,
    /// Since when the domain has been busy without a full checkpoint.
    pub busy_since_us: Option<u64>,
}

impl BarrierScope {
    pub fn wake(&mut self, jobs: impl IntoIterator<Item = JobId>) {
        for job in jobs {
            self.woken.insert(job);
            self.recent.insert(job, IDLE_ROUNDS);
        }
    }

    pub fn is_woken(&self, job: JobId) -> bool {
        self.woken.contains(&job)
    }

    fn take_changed(&mut self, kind: BarrierKind, is_periodic: bool) -> Vec<JobId> {
        let mut jobs: Vec<JobId> = std::mem::take(&mut self.woken).into_iter().collect();
        if kind == BarrierKind::Checkpoint {
            jobs.extend(std::mem::take(&mut self.uncommitted));
        }
        if is_periodic {
            jobs.extend(self.recent.keys());
            self.recent.retain(|_, rounds| {
                *rounds -= 1;
                *rounds > 0
            });
        }
        jobs
    }
}

/// The reverse edges of the job graph.
#[derive(Default)]
pub(super) struct JobLinks {
    /// Pairs of a job and one of its readers.
    readers: BTreeSet<(JobId, JobId)>,
    /// Jobs that compare rows with `now()`. Those of a domain must agree on it, so they share all
    /// their barriers.
    clocked: BTreeSet<JobId>,
}

impl JobLinks {
    /// The members that are among the given jobs, or must pass a barrier with them.
    fn closure(&self, mut open: Vec<JobId>, is_member: impl Fn(&JobId) -> bool) -> BTreeSet<JobId> {
        let mut found = BTreeSet::new();
        let mut has_clock = false;
        while let Some(job) = open.pop() {
            if is_member(&job) && found.insert(job) {
                open.extend(
                    self.readers
                        .range((job, JobId(0))..=(job, JobId(u32::MAX)))
                        .map(|(_, reader)| reader),
                );
                if self.clocked.contains(&job) && !std::mem::replace(&mut has_clock, true) {
                    open.extend(&self.clocked);
                }
            }
        }
        found
    }
}

impl BarrierCoordinator {
    pub(super) fn add_job(&mut self, state: JobState) {
        let job = state.job.id;
        self.links.readers.extend(state.upstream.iter().map(|upstream| (*upstream, job)));
        self.links.clocked.extend(state.job.graph.reads_clock().then_some(job));
        self.jobs.insert(job, state);
    }

    pub(super) fn remove_job(&mut self, job: JobId) -> Option<JobState> {
        let state = self.jobs.remove(&job)?;
        for upstream in &state.upstream {
            self.links.readers.remove(&(*upstream, job));
        }
        self.links.clocked.remove(&job);
        Some(state)
    }

    /// Gives jobs the plans and inputs that they have in a catalog.
    pub(super) fn set_plans(&mut self, jobs: &BTreeSet<JobId>, catalog: &Catalog) {
        for job in jobs.iter().filter_map(|job| catalog.jobs.get(job)) {
            if let Some(state) = self.remove_job(job.id) {
                self.add_job(JobState {
                    job: job.clone(),
                    tables: job.table_ids().collect(),
                    upstream: crate::placement::upstream_jobs(catalog, job),
                    ..state
                });
            }
        }
    }

    /// The jobs of the barrier that is about to be injected, ascending.
    pub(super) fn take_scope(
        &mut self,
        id: DomainId,
        kind: BarrierKind,
        is_periodic: bool,
    ) -> Arc<[JobId]> {
        let Some(domain) = self.domains.get_mut(&id) else { return Arc::default() };
        let joining = domain.joining();
        let scope = &mut domain.scope;
        let mut changed = scope.take_changed(kind, is_periodic);
        changed.extend(
            self.creates
                .values()
                .filter_map(|create| create.job)
                .chain(domain.dropping.iter().copied()),
        );
        let interval_us = (self.config.checkpoint_interval_ms * 1000)
            .max(domain.jobs.len() as u64 * FULL_CHECKPOINT_US_PER_JOB);
        if *scope.busy_since_us.get_or_insert(self.now.mono_us) + interval_us <= self.now.mono_us
            && kind == BarrierKind::Checkpoint
        {
            (scope.is_full, scope.busy_since_us) = (true, None);
        }
        let is_member = |job: &JobId| domain.jobs.contains(job) && Some(*job) != joining;
        let mut jobs = self.links.closure(changed, is_member);
        if std::mem::take(&mut scope.is_full) || kind == BarrierKind::Initial || jobs.is_empty() {
            jobs = domain.jobs.iter().copied().filter(is_member).collect();
        }
        if kind != BarrierKind::Checkpoint {
            scope.uncommitted.extend(&jobs);
        }

        if kind == BarrierKind::Initial {
            scope.wake(jobs.iter().copied());
        }
        jobs.into_iter().collect()
    }
}

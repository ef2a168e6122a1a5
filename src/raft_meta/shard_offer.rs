//! What a compute node remembers of its shards, so that the next leader can adopt them: their
//! builds, the barriers that may not be committed yet, and its own reports about those.

use crate::state::MetaState;
use eddyline_protocol::control::{BuildRequest, ExecutorEvent, ShardPlacement};
use eddyline_protocol::{Barrier, BarrierKind, BarrierMutation, Job};
use eddyline_types::{DomainId, Epoch, JobId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShardOffer {
    pub(crate) jobs: BTreeMap<JobId, OfferedJob>,
    pub(crate) barriers: BTreeMap<Epoch, OfferedBarrier>,
    /// The node's last reservation of row IDs.
    pub(crate) row_ids_below: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OfferedJob {
    pub job: Arc<Job>,
    pub generation: u64,
    /// The attempt that created its shards.
    pub built_by: u64,
    /// Its own fragments.
    pub places: ShardPlacement,
    /// As its last barrier has named them.
    pub domain: (DomainId, u64),
    pub last_barrier: Epoch,
    /// It has neither failed nor been cancelled.
    pub is_intact: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OfferedBarrier {
    pub kind: BarrierKind,
    /// Those that this node hosts.
    pub jobs: Vec<JobId>,
    pub drops: Vec<JobId>,
    /// How many nodes it was sent to; 0: only its own leader may commit it.
    pub hosts: u32,
    pub events: Vec<ExecutorEvent>,
}

impl OfferedBarrier {
    pub fn is_collected(&self) -> bool {
        self.events.iter().any(|event| matches!(event, ExecutorEvent::Collected { .. }))
    }

    pub fn conditions(&self) -> impl Iterator<Item = &ExecutorEvent> {
        self.events.iter().filter(|event| {
            matches!(event, ExecutorEvent::Conditions { .. } | ExecutorEvent::Rejected { .. })
        })
    }
}

impl ShardOffer {
    pub(crate) fn note_build(&mut self, build: &BuildRequest) {
        for built in &build.jobs {
            let fragments = built.job.graph.fragments.iter();
            let places = fragments.filter_map(|f| Some((f.id, build.places.get(&f.id)?.clone())));
            let job = OfferedJob {
                job: built.job.clone(),
                generation: built.generation,
                built_by: build.attempt,
                places: places.collect(),
                domain: (build.domain, build.attempt),
                last_barrier: Epoch::ZERO,
                is_intact: true,
            };
            self.jobs.insert(built.job.id, job);
        }
    }

    pub(crate) fn note_barrier(
        &mut self,
        attempt: u64,
        jobs: &[JobId],
        barrier: &Barrier,
        hosts: u32,
    ) {
        self.update(jobs, |job| {
            job.domain = (barrier.domain, attempt);
            job.last_barrier = barrier.epoch;
        });
        let drops = match barrier.mutation.as_deref() {
            Some(BarrierMutation::Drop { jobs }) => jobs.clone(),
            _ => Vec::new(),
        };
        let kind = barrier.kind;
        let offered = OfferedBarrier { kind, jobs: jobs.to_vec(), drops, hosts, events: vec![] };
        self.barriers.insert(barrier.epoch, offered);
    }

    /// Must precede the sending of the event.
    pub(crate) fn note_event(&mut self, event: &ExecutorEvent) {
        match event {
            ExecutorEvent::Collected { epoch, .. }
            | ExecutorEvent::Uploaded { epoch, .. }
            | ExecutorEvent::Rejected { epoch, .. }
            | ExecutorEvent::Conditions { epoch, .. } => {
                let Some(barrier) = self.barriers.get_mut(epoch) else { return };
                barrier.events.push(event.clone());
                if barrier.is_collected() {
                    let dropped = std::mem::take(&mut barrier.drops);
                    self.forget(&dropped);
                }
            }
            ExecutorEvent::Failed { job, attempt, .. }
            | ExecutorEvent::OperatorFailed { job, attempt, .. } => self.update(&[*job], |job| {
                job.is_intact &= *attempt != job.domain.1 && *attempt != job.built_by
            }),
            ExecutorEvent::RowIds { below } => self.row_ids_below = *below,
            // The next leader begins with a checkpoint of all jobs, and a stall is reported again.
            ExecutorEvent::Stalled { .. }
            | ExecutorEvent::StartFailed { .. }
            | ExecutorEvent::Slow { .. }
            | ExecutorEvent::Wake { .. }
            | ExecutorEvent::Write { .. } => {}
        }
    }

    pub(crate) fn note_cancelled(&mut self, jobs: &[JobId]) {
        self.update(jobs, |job| job.is_intact = false);
    }

    fn update(&mut self, jobs: &[JobId], change: impl Fn(&mut OfferedJob)) {
        jobs.iter().for_each(|job| self.jobs.get_mut(job).map_or((), &change));
    }

    /// Their shards end.
    pub(crate) fn forget(&mut self, jobs: &[JobId]) {
        if jobs.iter().filter_map(|job| self.jobs.remove(job)).count() > 0 {
            self.barriers.retain(|_, barrier| {
                barrier.jobs.retain(|job| self.jobs.contains_key(job));
                !barrier.jobs.is_empty()
            });
        }
    }

    /// Forgets the barriers that no leader will need.
    pub(crate) fn prune(&mut self, state: &MetaState) {
        self.barriers.retain(|epoch, barrier| {
            let is_last = |job| self.jobs.get(job).is_some_and(|job| job.last_barrier == *epoch);
            let matters = barrier.kind == BarrierKind::Checkpoint
                || barrier.hosts == 0
                || barrier.conditions().next().is_some()
                || barrier.jobs.iter().any(is_last);
            let committed = |job| state.generations.get(job)?.last().map(|(_, end)| *end);
            matters && barrier.jobs.iter().any(|job| committed(job) < Some(*epoch))
        });
    }
}

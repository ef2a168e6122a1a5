//! State of one domain and of one job: plain data with small questions. Decisions are made in the sibling files.

use super::{OpId, Ticket};
use crate::state::{KEPT_GENERATIONS, note_end};
use crate::status::DomainStatus;
use eddyline_protocol::{BarrierKind, Frontier, Job, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, JobId, TableId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Where a domain is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No shards; build at the given time.
    Waiting { until_us: u64 },
    /// The executor builds.
    Building,
    /// All shards stand; the first barrier is to go out.
    Built,
    /// The first barrier is out.
    Starting,
    /// Barriers flow.
    Running,
    /// It failed; builds that are still on their way have to end before the reset.
    Failing,
    /// The executor ends the shards.
    Resetting,
    /// No shards; a commit on its way decides where to start again.
    Settling,
}

/// The barrier that is not yet collected.
#[derive(Clone, Debug)]
pub(super) struct Collecting {
    pub epoch: Epoch,
    pub kind: BarrierKind,
    pub injected_us: u64,
    pub injected_ms: u64,
    pub jobs: Arc<[JobId]>,
    /// The job that joins with this barrier.
    pub attaches: Option<OpId>,
    /// Jobs that leave with this barrier.
    pub drops: BTreeSet<JobId>,
    /// Somebody waits for the commit.
    pub urgent: bool,
    pub tickets: Vec<Ticket>,
}

/// A collected checkpoint on its way to the commit.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    pub epoch: Epoch,
    pub injected_us: u64,
    pub jobs: Arc<[JobId]>,
    /// `None` until uploaded.
    pub delta: Option<VersionDelta>,
    /// It is in the Raft command in flight.
    pub proposed: bool,
    pub urgent: bool,
    pub tickets: Vec<Ticket>,
}

/// One domain.
#[derive(Debug)]
pub(super) struct Domain {
    pub jobs: BTreeSet<JobId>,
    pub phase: Phase,
    /// Number that injects carry.
    pub attempt: u64,
    /// Numbers of all builds whose shards may live in this domain (several after merges).
    pub attempts: BTreeSet<u64>,
    /// Builds that the executor has not answered.
    pub builds: u32,
    /// When the present phase started.
    pub since_us: u64,
    pub last_epoch: Epoch,
    /// Its newest barrier when it was last merged.
    pub merged_at: Epoch,
    pub collecting: Option<Collecting>,
    pub checkpoints: VecDeque<Checkpoint>,
    /// A create that merges domains or attaches.
    pub locked: Option<OpId>,
    /// No barrier but what drains.
    pub hold: bool,
    /// While it is held: one more checkpoint.
    pub last_checkpoint: bool,
    /// A commit gate holds back its checkpoints and its collected frontier.
    pub is_gated: bool,
    /// The job that is built but not attached: no barriers go to it.
    pub joining: Option<JobId>,
    /// Dropped from the catalog; shards still run.
    pub dropping: BTreeSet<JobId>,
    pub dropping_since_us: Option<u64>,
    /// Jobs left: look for components once drained.
    pub split: bool,
    /// Rows entered since the last checkpoint.
    pub dirty: bool,
    /// Barriers in a row without rows.
    pub idle_rounds: u8,
    /// Somebody waits to see rows.
    pub eager: bool,
    /// Until then statements are expected to wait for each other.
    pub contended_until_us: u64,
    /// A checkpoint is wanted as soon as possible.
    pub requested: bool,
    pub request_tickets: Vec<Ticket>,
    /// Barriers since a job was attached that still creates.
    pub creating_rounds: u32,
    pub last_barrier_us: u64,
    pub last_checkpoint_us: u64,
    /// What the sources were last told.
    pub paused: bool,
    pub failures: u32,
    /// Failures that were no job's fault, since the last commit: what it needs was away.
    pub outages: u32,
    /// Why a checkpoint that all shards have passed cannot be written; sources stand still meanwhile.
    pub stalled: Option<Error>,
    /// When the last such stall ended: nobody had a chance to upload before.
    pub healed_us: u64,
    /// The job blamed for the last failure, and the error.
    pub last_error: Option<(Option<JobId>, Error)>,
}

/// Barriers without rows after which a domain counts as idle. Two, because rows may arrive between the barrier and its collection.
pub(super) const IDLE_ROUNDS: u8 = 2;

impl Domain {
    pub fn new(jobs: BTreeSet<JobId>) -> Self {
        Domain {
            jobs,
            phase: Phase::Waiting { until_us: 0 },
            attempt: 0,
            attempts: BTreeSet::new(),
            builds: 0,
            since_us: 0,
            last_epoch: Epoch::ZERO,
            merged_at: Epoch::ZERO,
            collecting: None,
            checkpoints: VecDeque::new(),
            locked: None,
            hold: false,
            last_checkpoint: false,
            is_gated: false,
            joining: None,
            dropping: BTreeSet::new(),
            dropping_since_us: None,
            split: false,
            dirty: false,
            idle_rounds: IDLE_ROUNDS,
            eager: false,
            contended_until_us: 0,
            requested: false,
            request_tickets: Vec::new(),
            creating_rounds: 0,
            last_barrier_us: 0,
            last_checkpoint_us: 0,
            paused: false,
            failures: 0,
            outages: 0,
            stalled: None,
            healed_us: 0,
            last_error: None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Rows flow, or may.
    pub fn active(&self) -> bool {
        self.idle_rounds < IDLE_ROUNDS
    }

    /// It runs, nothing is on its way, and nobody wants anything of it.
    pub fn is_resting(&self) -> bool {
        let is_asked = self.requested || self.eager || self.hold || self.split || self.locked.is_some() || !self.dropping.is_empty();
        self.is_running() && self.drained() && !self.active() && !self.dirty && !is_asked
    }

    /// Nothing is between a barrier and its commit.
    pub fn drained(&self) -> bool {
        self.collecting.is_none() && self.checkpoints.is_empty()
    }

    /// A checkpoint is between its barrier and its commit.
    pub fn checkpoint_in_flight(&self) -> bool {
        !self.checkpoints.is_empty() || self.collecting.as_ref().is_some_and(|c| c.kind == BarrierKind::Checkpoint)
    }

    /// Since when an upload is waited for, unless it is known why it does not end.
    pub fn upload_since_us(&self) -> Option<u64> {
        let next = self.checkpoints.iter().find(|c| c.delta.is_none() && !c.proposed);
        next.filter(|_| self.stalled.is_none()).map(|c| c.injected_us.max(self.healed_us))
    }

    /// Jobs that a barrier goes to.
    pub fn barrier_jobs(&self) -> Arc<[JobId]> {
        self.jobs.iter().copied().filter(|j| Some(*j) != self.joining).collect()
    }

    pub fn status(&self, id: DomainId) -> DomainStatus {
        DomainStatus {
            id,
            jobs: self.jobs.iter().copied().collect(),
            phase: match self.phase {
                Phase::Waiting { .. } | Phase::Settling => "waiting",
                Phase::Building | Phase::Built | Phase::Starting => "building",
                Phase::Running if self.stalled.is_some() => "stalled",
                Phase::Running => "running",
                Phase::Failing | Phase::Resetting => "resetting",
            }
            .into(),
            attempt: self.attempt,
            epoch: self.last_epoch,
            checkpoints_in_flight: self.checkpoints.len(),
            failures: self.failures,
            last_error: self.stalled.as_ref().or(self.last_error.as_ref().map(|(_, e)| e)).map(Error::to_string),
        }
    }
}

/// One job.
#[derive(Debug)]
pub(super) struct JobState {
    pub job: Arc<Job>,
    pub upstream: BTreeSet<JobId>,
    pub tables: Arc<[TableId]>,
    /// Where its state is durable.
    pub committed: Epoch,
    /// `None`: quarantined, or not placed yet.
    pub domain: Option<DomainId>,
    pub quarantined: Option<String>,
    /// The CREATE that waits for it.
    pub creating: Option<OpId>,
    /// The epoch at which its backfills were complete.
    pub backfilled: Option<Epoch>,
    pub frontier: Frontier,
    /// What the last rollback was for.
    pub rolled_back_by: Option<Error>,
    /// The generation that its shards are of. After a rollback it lags behind the frontier's until it is known what was committed.
    pub generation: u64,
    /// The last committed epoch of each generation, as in [`crate::state::MetaState::generations`].
    pub ends: Vec<(u64, Epoch)>,
    /// Generation and epoch of its newest commit in flight. That commit still lands if the job is detached meanwhile.
    pub proposed: Option<(u64, Epoch)>,
}

/// What became of an epoch that a job was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is on its way.
    Open,
    /// Its commit is in flight.
    Proposed,
    /// It is committed.
    Durable,
    /// It was rolled back.
    Lost,
    /// It was so long ago that nobody knows.
    Forgotten,
}

impl JobState {
    pub fn new(job: Arc<Job>, upstream: BTreeSet<JobId>, committed: Epoch, generation: u64) -> Self {
        JobState {
            tables: job.graph.tables.iter().map(|t| t.id).collect(),
            job,
            upstream,
            committed,
            domain: None,
            quarantined: None,
            creating: None,
            backfilled: None,
            frontier: Frontier { collected: committed, committed, generation },
            rolled_back_by: None,
            generation,
            ends: Vec::new(),
            proposed: None,
        }
    }

    /// A checkpoint is committed, in the generation that proposed it.
    pub fn commit(&mut self, epoch: Epoch) {
        self.committed = epoch;
        self.frontier.committed = epoch;
        self.frontier.collected = self.frontier.collected.max(epoch);
        note_end(&mut self.ends, self.proposed.map_or(self.generation, |(generation, _)| generation), epoch);
        self.proposed.take_if(|(_, newest)| *newest <= epoch);
    }

    /// What became of an epoch. An epoch of an earlier generation counts only if that generation committed it itself: a later one may have passed it without its rows.
    pub fn fate(&self, generation: u64, epoch: Epoch) -> Fate {
        let end = self.ends.iter().find(|(of, _)| *of == generation).map(|(_, end)| *end);
        match end {
            Some(end) if epoch <= end => Fate::Durable,
            _ if self.proposed.is_some_and(|(of, newest)| of == generation && epoch <= newest) => Fate::Proposed,
            _ if generation == self.generation => Fate::Open,
            None if self.ends.len() == KEPT_GENERATIONS && self.ends.first().is_some_and(|(oldest, _)| generation < *oldest) => {
                Fate::Forgotten
            }
            _ => Fate::Lost,
        }
    }
}

//! State of a domain and of a job. The sibling modules make the decisions.

use super::group_commit::GroupCommit;
use super::scope::BarrierScope;
use super::{OpId, ReplyTicket};
use crate::state::{KEPT_GENERATIONS, note_end};
use crate::status::DomainStatus;
use eddyline_protocol::{BarrierKind, Frontier, Job, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, JobId, TableId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Lifecycle of a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DomainPhase {
    /// No shards; build at the given time.
    Waiting { until_us: u64 },
    /// The executor builds.
    Building,
    /// All shards are built; the first barrier is due.
    Built,
    /// The first barrier is in flight.
    Starting,
    /// Barriers flow.
    Running,
    /// It failed; outstanding builds must finish before the reset.
    Failing,
    /// The executor ends the shards.
    Resetting,
    /// No shards; a commit in flight determines the restart epoch.
    Settling,
}

/// Which barriers a domain gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BarrierFlow {
    Open,
    /// One more checkpoint, after which it is held.
    LastCheckpoint,
    /// None, so that it drains.
    Held,
}

/// The operation that has a domain to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DomainLock {
    pub op: OpId,
    pub mode: LockMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockMode {
    /// It only keeps other operations out.
    Plain,
    /// A commit gate holds back the checkpoints and the collected frontier.
    Gated,
    /// This job is built but not attached: no barriers go to it.
    Joining(JobId),
}

/// What the sources were last told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceState {
    Running,
    Paused,
    /// Domains in both states were merged.
    Mixed,
}

/// The barrier that is not yet collected.
#[derive(Clone, Debug)]
pub(super) struct InFlightBarrier {
    pub epoch: Epoch,
    pub kind: BarrierKind,
    pub injected_us: u64,
    pub injected_ms: u64,
    pub jobs: Arc<[JobId]>,
    /// The job that joins with this barrier.
    pub attaches: Option<OpId>,
    /// Jobs that leave with this barrier.
    pub drops: BTreeSet<JobId>,
    /// A request waits for the commit.
    pub urgent: bool,
    pub tickets: Vec<ReplyTicket>,
}

/// A checkpoint that is collected but not committed.
#[derive(Clone, Debug)]
pub(super) struct PendingCheckpoint {
    pub epoch: Epoch,
    pub injected_us: u64,
    pub jobs: Arc<[JobId]>,
    /// `None` until uploaded.
    pub delta: Option<VersionDelta>,
    /// It is in the Raft command in flight.
    pub proposed: bool,
    pub urgent: bool,
    pub tickets: Vec<ReplyTicket>,
}

/// Jobs that share barriers, checkpoints and rollbacks.
#[derive(Debug)]
pub(super) struct BarrierDomain {
    pub jobs: BTreeSet<JobId>,
    pub phase: DomainPhase,
    /// Its jobs are lagging, and run without their inputs for one step.
    pub is_apart: bool,
    pub scope: BarrierScope,
    pub group: GroupCommit,
    /// The build attempt that injected barriers carry.
    pub attempt: u64,
    /// Numbers of all builds whose shards may live in this domain (several after merges).
    pub attempts: BTreeSet<u64>,
    /// The first job that could not start in this attempt.
    pub failed_to_start: Option<JobId>,
    /// Builds that the executor has not answered.
    pub builds: u32,
    /// When the present phase started.
    pub since_us: u64,
    pub last_epoch: Epoch,
    /// Its newest barrier when it was last merged.
    pub merged_at: Epoch,
    pub collecting: Option<InFlightBarrier>,
    pub checkpoints: VecDeque<PendingCheckpoint>,
    pub lock: Option<DomainLock>,
    pub flow: BarrierFlow,
    /// Dropped from the catalog; shards still run.
    pub dropping: BTreeSet<JobId>,
    pub dropping_since_us: Option<u64>,
    /// Jobs left: look for components once drained.
    pub split: bool,
    /// Rows entered since the last checkpoint.
    pub dirty: bool,
    /// Barriers in a row without rows.
    pub idle_rounds: u8,
    /// A request waits for rows to become visible.
    pub eager: bool,
    /// Row contention is expected until this time.
    pub contended_until_us: u64,
    /// A checkpoint is wanted as soon as possible.
    pub requested: bool,
    pub request_tickets: Vec<ReplyTicket>,
    /// Barriers since a job that is still being created was attached.
    pub creating_rounds: u32,
    pub last_barrier_us: u64,
    pub last_checkpoint_us: u64,
    pub sources: SourceState,
    pub failures: u32,
    /// Failures since the last commit that an unavailable dependency caused.
    pub outages: u32,
    /// Why a collected checkpoint cannot be uploaded; sources are paused meanwhile.
    pub stalled: Option<Error>,
    /// When the last stall ended; upload timeouts count from here.
    pub stall_ended_us: u64,
    /// The job blamed for the last failure, and the error.
    pub last_error: Option<(Option<JobId>, Error)>,
}

/// Barriers without rows after which a domain counts as idle. Two, because rows may arrive between
/// the barrier and its collection.
pub(super) const IDLE_ROUNDS: u8 = 2;

impl BarrierDomain {
    pub fn new(jobs: BTreeSet<JobId>) -> Self {
        BarrierDomain {
            jobs,
            phase: DomainPhase::Waiting { until_us: 0 },
            is_apart: false,
            attempt: 0,
            scope: BarrierScope::default(),
            group: GroupCommit::default(),
            attempts: BTreeSet::new(),
            failed_to_start: None,
            builds: 0,
            since_us: 0,
            last_epoch: Epoch::ZERO,
            merged_at: Epoch::ZERO,
            collecting: None,
            checkpoints: VecDeque::new(),
            lock: None,
            flow: BarrierFlow::Open,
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
            sources: SourceState::Running,
            failures: 0,
            outages: 0,
            stalled: None,
            stall_ended_us: 0,
            last_error: None,
        }
    }

    pub fn lock_for(&mut self, op: OpId, flow: BarrierFlow) {
        self.lock = Some(DomainLock { op, mode: LockMode::Plain });
        self.flow = flow;
    }

    /// Changes the mode of its lock, if it has one.
    pub fn set_mode(&mut self, mode: LockMode) {
        self.lock.iter_mut().for_each(|lock| lock.mode = mode);
    }

    /// The operation that holds its lock.
    pub fn locked(&self) -> Option<OpId> {
        Some(self.lock?.op)
    }

    pub fn is_gated(&self) -> bool {
        self.lock.is_some_and(|lock| lock.mode == LockMode::Gated)
    }

    pub fn joining(&self) -> Option<JobId> {
        match self.lock?.mode {
            LockMode::Joining(job) => Some(job),
            LockMode::Plain | LockMode::Gated => None,
        }
    }

    /// Whether its last checkpoint, if it was to get one, has been injected and all is committed.
    pub fn has_stopped(&self) -> bool {
        self.flow != BarrierFlow::LastCheckpoint && self.drained()
    }

    pub fn is_running(&self) -> bool {
        self.phase == DomainPhase::Running
    }

    /// Whether the domain may have input.
    pub fn active(&self) -> bool {
        self.idle_rounds < IDLE_ROUNDS
    }

    /// Nothing is between a barrier and its commit.
    pub fn drained(&self) -> bool {
        self.collecting.is_none() && self.checkpoints.is_empty()
    }

    /// A checkpoint is between its barrier and its commit.
    pub fn checkpoint_in_flight(&self) -> bool {
        !self.checkpoints.is_empty()
            || self.collecting.as_ref().is_some_and(|c| c.kind == BarrierKind::Checkpoint)
    }

    /// Start of the wait for a barrier. Nobody waits for a step of lagging jobs.
    pub fn awaited_since_us(&self) -> Option<u64> {
        self.collecting.as_ref().filter(|_| !self.is_apart).map(|barrier| barrier.injected_us)
    }

    /// Start of the wait for an upload; `None` while stalled.
    pub fn upload_since_us(&self) -> Option<u64> {
        let next = self.checkpoints.iter().find(|c| c.delta.is_none() && !c.proposed);
        next.filter(|_| self.stalled.is_none()).map(|c| c.injected_us.max(self.stall_ended_us))
    }

    /// The barrier that a job has not passed yet.
    pub fn uncollected_epoch(&self, job: JobId) -> Option<Epoch> {
        self.collecting
            .as_ref()
            .filter(|barrier| barrier.jobs.binary_search(&job).is_ok())
            .map(|barrier| barrier.epoch)
    }

    /// Whether a checkpoint on its way includes a job's epoch.
    pub fn is_checkpointing(&self, job: JobId, epoch: Epoch) -> bool {
        let collecting = self
            .collecting
            .iter()
            .filter(|c| c.kind == BarrierKind::Checkpoint)
            .map(|c| (c.epoch, &c.jobs));
        collecting
            .chain(self.checkpoints.iter().map(|c| (c.epoch, &c.jobs)))
            .any(|(at, jobs)| at >= epoch && jobs.binary_search(&job).is_ok())
    }

    pub fn status(&self, id: DomainId, skipped: BTreeMap<JobId, Epoch>) -> DomainStatus {
        DomainStatus {
            id,
            jobs: self.jobs.iter().copied().collect(),
            phase: match self.phase {
                DomainPhase::Waiting { .. } | DomainPhase::Settling => "waiting",
                DomainPhase::Building | DomainPhase::Built | DomainPhase::Starting => "building",
                DomainPhase::Running if self.stalled.is_some() => "stalled",
                DomainPhase::Running => "running",
                DomainPhase::Failing | DomainPhase::Resetting => "resetting",
            }
            .into(),
            attempt: self.attempt,
            epoch: self.last_epoch,
            checkpoints_in_flight: self.checkpoints.len(),
            failures: self.failures,
            skipped,
            last_error: self
                .stalled
                .as_ref()
                .or(self.last_error.as_ref().map(|(_, e)| e))
                .map(Error::to_string),
        }
    }
}

#[derive(Debug)]
pub(super) struct JobState {
    pub job: Arc<Job>,
    pub upstream: BTreeSet<JobId>,
    pub tables: Arc<[TableId]>,
    /// Its last durable epoch.
    pub committed: Epoch,
    /// The newest barrier that included it.
    pub last_barrier: Epoch,
    /// `None`: quarantined, lagging between two steps, or not placed yet.
    pub domain: Option<DomainId>,
    pub quarantined: Option<String>,
    /// The CREATE that waits for it.
    pub creating: Option<OpId>,
    /// The epoch at which its backfills were complete.
    pub backfilled: Option<Epoch>,
    pub frontier: Frontier,
    /// The cause of the last rollback.
    pub rolled_back_by: Option<Error>,
    /// The generation of its shards. After a rollback it lags behind the frontier's until the
    /// commit in flight is resolved.
    pub generation: u64,
    /// The last committed epoch of each generation, as in [`crate::state::MetaState::generations`].
    pub ends: Vec<(u64, Epoch)>,
    /// Generation and epoch of its newest commit in flight. That commit still lands if the job is
    /// detached meanwhile.
    pub proposed: Option<(u64, Epoch)>,
    /// The advisory locks that the checkpoints with these epochs require.
    pub required_locks: Vec<(Epoch, u64)>,
    /// The numbers of records that uncommitted epochs have rejected.
    pub rejected: Vec<(Epoch, u64)>,
}

/// The commit status of a job's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EpochOutcome {
    /// Not yet proposed.
    Pending,
    /// Its commit is in flight.
    Proposed,
    /// It is committed.
    Durable,
    RolledBack,
    /// Its generation is no longer retained.
    Unknown,
}

impl JobState {
    pub fn new(
        job: Arc<Job>,
        upstream: BTreeSet<JobId>,
        committed: Epoch,
        generation: u64,
    ) -> Self {
        JobState {
            tables: job.table_ids().collect(),
            job,
            upstream,
            committed,
            last_barrier: committed,
            domain: None,
            quarantined: None,
            creating: None,
            backfilled: None,
            frontier: Frontier { collected: committed, committed, generation },
            rolled_back_by: None,
            generation,
            ends: Vec::new(),
            proposed: None,
            required_locks: Vec::new(),
            rejected: Vec::new(),
        }
    }

    /// Moves its frontier to a new generation. That is one of this coordinator's, also if the job
    /// was adopted.
    pub fn end_generation(&mut self, lead: u64) {
        self.frontier.generation = (self.frontier.generation + 1).max(lead << super::LEAD_SHIFT);
    }

    /// A checkpoint is committed, in the generation that proposed it.
    pub fn commit(&mut self, epoch: Epoch) {
        self.committed = epoch;
        self.frontier.committed = epoch;
        self.frontier.collected = self.frontier.collected.max(epoch);
        note_end(
            &mut self.ends,
            self.proposed.map_or(self.generation, |(generation, _)| generation),
            epoch,
        );
        self.proposed.take_if(|(_, newest)| *newest <= epoch);
    }

    /// An epoch of an earlier generation is durable only if that generation committed it: a later
    /// one may have passed it without its rows.
    pub fn epoch_outcome(&self, generation: u64, epoch: Epoch) -> EpochOutcome {
        let end = self.ends.iter().find(|(of, _)| *of == generation).map(|(_, end)| *end);
        match end {
            Some(end) if epoch <= end => EpochOutcome::Durable,
            _ if self.proposed.is_some_and(|(of, newest)| of == generation && epoch <= newest) => {
                EpochOutcome::Proposed
            }
            _ if generation == self.generation => EpochOutcome::Pending,
            None if self.ends.len() == KEPT_GENERATIONS
                && self.ends.first().is_some_and(|(oldest, _)| generation < *oldest) =>
            {
                EpochOutcome::Unknown
            }
            _ => EpochOutcome::RolledBack,
        }
    }
}

//! What goes into the coordinator and what comes out: clocks, settings, events, effects.
//!
//! Plain data. The driver turns every effect that says so into one event again.

use crate::command::{Change, NewRelation, Outcome};
use crate::state::MetaState;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{Build, ExecutorEvent};
use eddyline_protocol::node::NodeInfo;
use eddyline_protocol::{Barrier, Frontiers, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, JobId, NodeId, ObjectId, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Names a statement that waits for an answer.
pub type Ticket = u64;
/// Names a create or drop in progress.
pub type OpId = u64;

/// The two clocks, read by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Microseconds of the monotonic clock.
    pub mono_us: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// Intervals and bounds, resolved.
#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    /// Between plain barriers of a domain with work.
    pub barrier_interval_ms: u64,
    /// Between checkpoints of a domain with changes.
    pub checkpoint_interval_ms: u64,
    /// Checkpoints of one domain that may be uploading or waiting for their commit.
    pub max_checkpoints: usize,
    /// A barrier or an upload that takes longer fails its domain.
    pub barrier_timeout_ms: u64,
    /// How long a DDL statement waits for its domains before it gives up (the backfill itself is not bounded).
    pub ddl_timeout_ms: u64,
    /// Failures in a row after which the culprit and what reads it are cut off.
    pub max_failures: u32,
    /// How long a commit waits for other domains' checkpoints of the same moment.
    pub commit_linger_ms: u64,
    /// Sources start paused.
    pub paused: bool,
}

impl Default for CoordinatorConfig {
    fn default() -> Self {
        CoordinatorConfig {
            barrier_interval_ms: 100,
            checkpoint_interval_ms: 1000,
            max_checkpoints: 3,
            barrier_timeout_ms: 300_000,
            ddl_timeout_ms: 30_000,
            max_failures: 5,
            commit_linger_ms: 10,
            paused: false,
        }
    }
}

/// What happened.
#[derive(Debug)]
pub enum Event {
    /// Time passed.
    Tick,
    /// A compute node came. It has no shards.
    NodeUp {
        /// Which.
        node: NodeId,
    },
    /// A compute node is gone, and what it had.
    NodeDown {
        /// Which.
        node: NodeId,
        /// Why it is taken for gone.
        error: Error,
    },
    /// From a node's executor.
    Executor {
        /// Which node.
        node: NodeId,
        /// What it says.
        event: ExecutorEvent,
    },
    /// A build ended on a node.
    BuildDone {
        /// Which node.
        node: NodeId,
        /// Echo of the effect.
        target: BuildTarget,
        /// What it said.
        result: Result<()>,
    },
    /// A reset ended on a node.
    ResetDone {
        /// Which node.
        node: NodeId,
        /// Echo of the effect.
        target: BuildTarget,
    },
    /// The Raft command was applied; `Err`: it is not known whether, meta must stop.
    Proposed {
        /// One per change.
        result: Result<Vec<Outcome>>,
        /// What is replicated after it.
        state: Arc<MetaState>,
    },
    /// CREATE.
    Create {
        /// Who waits.
        ticket: Ticket,
        /// Names it to [`Event::CancelCreate`].
        token: u64,
        /// What.
        new: Box<NewRelation>,
    },
    /// Who asked for a CREATE does not want it any more; it ends with an error unless it is all but done.
    CancelCreate {
        /// Which.
        token: u64,
    },
    /// DROP.
    Drop {
        /// Who waits.
        ticket: Ticket,
        /// What; a cascade is listed in full.
        ids: Vec<ObjectId>,
    },
    /// A change of the catalog that needs no shard.
    Catalog {
        /// Who waits.
        ticket: Ticket,
        /// What.
        change: Box<CatalogChange>,
    },
    /// A compaction is to be committed.
    Compact {
        /// Who waits.
        ticket: Ticket,
        /// The lease under which it was made; 0: there is no other compactor.
        lease: u64,
        /// Inputs and outputs.
        delta: VersionDelta,
    },
    /// A node wants to be the one that compacts, or to stay it.
    LeaseCompactor {
        /// Who waits.
        ticket: Ticket,
        /// Which node.
        node: NodeId,
        /// The lease that it has; 0: none.
        lease: u64,
    },
    /// Garbage collection asks to close the writers that are not in flight.
    AdvanceFence {
        /// Who waits.
        ticket: Ticket,
        /// Compactions of versions below this id are closed.
        compactions_below: u64,
    },
    /// Answer when all that was decided before is applied.
    Confirm {
        /// Who waits.
        ticket: Ticket,
    },
    /// Start a checkpoint of the job's domain as soon as possible.
    RequestCheckpoint {
        /// The job.
        job: JobId,
    },
    /// Answer when the epoch is durable in the job's domain, or lost.
    WaitCommitted {
        /// Who waits.
        ticket: Ticket,
        /// The job that the epoch was handed out for.
        job: JobId,
        /// Its generation then.
        generation: u64,
        /// The epoch.
        epoch: Epoch,
    },
    /// FLUSH: a checkpoint of every running domain.
    Flush {
        /// Who waits.
        ticket: Ticket,
    },
    /// RECOVER: quarantined jobs run again, as far as they have missed nothing. Answered when that is decided.
    Recover {
        /// Who waits.
        ticket: Ticket,
    },
    /// A barrier as soon as possible: somebody waits to see rows of the job.
    Hasten {
        /// Which.
        job: JobId,
    },
    /// A transaction with catalog changes is about to write its rows. Answered by [`Reply::Generations`].
    OpenGate {
        /// Who waits.
        ticket: Ticket,
        /// Names the gate.
        token: u64,
        /// Jobs of one domain.
        jobs: BTreeSet<JobId>,
        /// The changes give some of them other plans.
        restarts: bool,
    },
    /// It has written them.
    CloseGate {
        /// Who waits for the commit.
        ticket: Ticket,
        /// Names the gate.
        token: u64,
        /// `None`: the rows are to be rolled back.
        changes: Option<Vec<CatalogChange>>,
    },
    /// Bring jobs into one domain: a transaction writes the tables of all of them.
    Join {
        /// Who waits.
        ticket: Ticket,
        /// Whose tables.
        jobs: BTreeSet<JobId>,
    },
    /// A node does not belong to the cluster any more.
    Remove {
        /// Who waits.
        ticket: Ticket,
        /// The node.
        node: NodeId,
    },
    /// Answered when a node that is to have no shards has none.
    Vacate {
        /// Who waits.
        ticket: Ticket,
        /// The node.
        node: NodeId,
    },
    /// A process wants to be a node of the cluster, or says what it is now.
    Register {
        /// Who waits.
        ticket: Ticket,
        /// The number that it was given before.
        node: Option<NodeId>,
        /// What it is.
        info: Box<NodeInfo>,
    },
    /// Pause or resume all sources.
    Pause {
        /// Who waits.
        ticket: Ticket,
        /// True: pause.
        paused: bool,
    },
    /// A last checkpoint of all domains, then the end of all shards.
    Shutdown {
        /// Who waits.
        ticket: Ticket,
    },
}

/// What a build or reset is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuildTarget {
    /// All jobs of a domain, in one attempt.
    Domain(DomainId, u64),
    /// One job that joins a running domain.
    Job(OpId),
    /// The end of everything.
    Shutdown,
}

/// What is to be done.
#[derive(Debug)]
pub enum Effect {
    /// Register the jobs' tables with the store and build their shards. Answered by `BuildDone`.
    Build {
        /// Where.
        node: NodeId,
        /// To be echoed.
        target: BuildTarget,
        /// What to build.
        build: Build,
    },
    /// Send a barrier.
    Inject {
        /// Where.
        node: NodeId,
        /// Number of the domain's build.
        attempt: u64,
        /// Into which jobs.
        jobs: Arc<[JobId]>,
        /// What.
        barrier: Barrier,
    },
    /// Tell shards that their jobs were dropped. Not answered.
    Forsake {
        /// Where.
        node: NodeId,
        /// Whose.
        jobs: Vec<JobId>,
    },
    /// End shards. Answered by `ResetDone`.
    Reset {
        /// Where.
        node: NodeId,
        /// To be echoed.
        target: BuildTarget,
        /// Whose shards.
        jobs: Vec<JobId>,
    },
    /// Write a command to Raft, install the version that results, answer by `Proposed`.
    Propose {
        /// What to write.
        changes: Vec<Change>,
    },
    /// Tell readers how far they may look.
    Publish(Arc<Frontiers>),
    /// Answer a statement.
    Reply {
        /// Which.
        ticket: Ticket,
        /// With what.
        result: Result<Reply>,
    },
    /// A figure for the metrics.
    Observe(Observation),
}

/// Answers to statements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// It is done.
    Done,
    /// Number of the new relation.
    Created(ObjectId),
    /// Whether the compaction won.
    Compacted(bool),
    /// Number of the node.
    Registered(NodeId),
    /// The lease to compact; 0: another node has it.
    Lease(u64),
    /// The generation of each job behind an open gate.
    Generations(Vec<(JobId, u64)>),
}

/// Figures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    /// Injected to committed. (Injected to collected is the executor's figure.)
    Checkpoint {
        /// Microseconds.
        micros: u64,
    },
    /// A domain was rolled back.
    Rollback,
    /// Jobs were cut off.
    Quarantine,
}

impl Event {
    /// Who waits for an answer.
    pub(super) fn ticket(&self) -> Option<Ticket> {
        match self {
            Event::Create { ticket, .. }
            | Event::Drop { ticket, .. }
            | Event::Join { ticket, .. }
            | Event::OpenGate { ticket, .. }
            | Event::CloseGate { ticket, .. }
            | Event::Catalog { ticket, .. }
            | Event::Compact { ticket, .. }
            | Event::WaitCommitted { ticket, .. }
            | Event::Flush { ticket }
            | Event::Recover { ticket }
            | Event::LeaseCompactor { ticket, .. }
            | Event::Confirm { ticket }
            | Event::AdvanceFence { ticket, .. }
            | Event::Register { ticket, .. }
            | Event::Vacate { ticket, .. }
            | Event::Remove { ticket, .. }
            | Event::Pause { ticket, .. }
            | Event::Shutdown { ticket } => Some(*ticket),
            Event::Tick
            | Event::NodeUp { .. }
            | Event::NodeDown { .. }
            | Event::Executor { .. }
            | Event::BuildDone { .. }
            | Event::ResetDone { .. }
            | Event::Proposed { .. }
            | Event::CancelCreate { .. }
            | Event::Hasten { .. }
            | Event::RequestCheckpoint { .. } => None,
        }
    }
}

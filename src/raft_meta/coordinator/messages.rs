//! Inputs and outputs of the coordinator: clocks, settings, events and effects.
//!
//! Plain data. The driver performs each effect and feeds its result, if any, back as one event.

use crate::command::{ChangeOutcome, MetaChange};
use crate::request::MetaRequest;
use crate::shard_offer::ShardOffer;
use crate::state::MetaState;
use eddyline_protocol::control::{BuildRequest, ExecutorEvent};
use eddyline_protocol::{Barrier, Frontiers};
use eddyline_types::{DomainId, Error, JobId, NodeId, ObjectId, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Identifies a request that awaits a reply.
pub type ReplyTicket = u64;
/// Identifies a multi-step operation, such as CREATE or DROP.
pub type OpId = u64;

/// The two clocks, read by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Microseconds of the monotonic clock.
    pub mono_us: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// Intervals and limits of the coordinator.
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
    /// How long a DDL statement waits for its domains before it gives up (the backfill itself is
    /// not bounded).
    pub ddl_timeout_ms: u64,
    /// Consecutive failures after which a job and its downstream jobs are quarantined.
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

/// An input of the coordinator.
#[derive(Debug)]
pub enum CoordinatorEvent {
    /// Time passed.
    Tick,
    /// A compute node that is about to be up has these shards. Answered by `Adopt`.
    Offer { node: NodeId, offer: ShardOffer },
    /// A compute node connected. It has no shards but those of its offer.
    NodeUp { node: NodeId },
    /// A compute node and its shards are lost.
    NodeDown { node: NodeId, error: Error },
    /// From a node's executor.
    Executor { node: NodeId, event: ExecutorEvent },
    /// A build ended on a node.
    BuildDone {
        node: NodeId,
        /// Echo of the effect.
        target: BuildTarget,
        result: Result<()>,
    },
    /// A reset ended on a node.
    ResetDone {
        node: NodeId,
        /// Echo of the effect.
        target: BuildTarget,
    },
    /// The Raft command was applied. On `Err` the outcome is unknown and meta must stop.
    Proposed {
        /// One per change.
        result: Result<Vec<ChangeOutcome>>,
        /// The state after the command.
        state: Arc<MetaState>,
    },
    /// If the request [is answered](MetaRequest::is_answered), its reply has this ticket.
    Request { ticket: ReplyTicket, request: MetaRequest },
}

/// What a build or reset is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuildTarget {
    /// All jobs of a domain, in one attempt.
    Domain(DomainId, u64),
    /// One job that joins a running domain.
    Job(OpId),
    /// All shards, at shutdown.
    Shutdown,
}

/// An action for the driver to perform.
#[derive(Debug)]
pub enum CoordinatorEffect {
    /// Register the jobs' tables with the store and build their shards. Answered by `BuildDone`.
    Build {
        node: NodeId,
        /// To be echoed.
        target: BuildTarget,
        build: BuildRequest,
    },
    /// Send a barrier.
    Inject {
        node: NodeId,
        /// Number of the domain's build.
        attempt: u64,
        jobs: Arc<[JobId]>,
        barrier: Barrier,
        /// See [`eddyline_protocol::control::ShardExecutor::inject_resumable`].
        hosts: u32,
    },
    /// Tell a node which jobs of its offer go on. It ends the others.
    Adopt { node: NodeId, lead: u64, jobs: Vec<JobId> },
    /// Tell shards that their jobs were dropped. Not answered.
    CancelJobs { node: NodeId, jobs: Vec<JobId> },
    /// End shards. Answered by `ResetDone`.
    Reset {
        node: NodeId,
        /// To be echoed.
        target: BuildTarget,
        jobs: Vec<JobId>,
    },
    /// Write a command to Raft, install the version that results, answer by `Proposed`.
    Propose { changes: Vec<MetaChange> },
    /// Publish the frontiers to readers.
    Publish(Arc<Frontiers>),
    /// Answer a statement.
    Reply { ticket: ReplyTicket, result: Result<MetaReply> },
    /// Record a metric.
    Observe(MetricSample),
}

/// A successful reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaReply {
    Done,
    /// Number of the new relation.
    Created(ObjectId),
    /// Whether the compaction was committed.
    Compacted(bool),
    /// Number of the node.
    Registered(NodeId),
    /// The lease to compact; 0: another node has it.
    Lease(u64),
    /// The generation of each job behind an open gate.
    Generations(Vec<(JobId, u64)>),
    /// The same with the coordinator's number, outside a rolling upgrade.
    GateOpened {
        generations: Vec<(JobId, u64)>,
        #[serde(serialize_with = "eddyline_protocol::codec::needs::<27, _, _>")]
        lead: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricSample {
    /// Time from injection to commit. The executor measures injection to collection.
    Checkpoint { micros: u64 },
    /// A domain was rolled back.
    Rollback,
    /// Jobs were quarantined.
    Quarantine,
}

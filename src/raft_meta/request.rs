//! Requests to the coordinator, from this process or another node, and their responses.

use crate::command::NewRelation;
use crate::coordinator::{CoordinatorEvent, MetaReply, ReplyTicket};
use crate::status::{BarrierRecord, MetaStatus};
use eddyline_protocol::VersionDelta;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::codec::since;
use eddyline_protocol::node::NodeInfo;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The node is not the leader; the error's detail is the leader's address, if known. Never shown to
/// users.
pub(crate) const NOT_LEADER: SqlState = SqlState("ED001");
/// Leadership changed during the request. Never shown to users.
pub(crate) const INTERRUPTED: SqlState = SqlState("ED002");

/// A request to the coordinator. Variants are sent by position, so new ones go at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MetaRequest {
    /// CREATE. `token` identifies it for `CancelCreate`.
    Create { token: u64, new: Box<NewRelation> },
    /// Cancels a CREATE, which fails unless it is about to complete.
    CancelCreate { token: u64 },
    /// DROP. A cascade is listed in full.
    Drop { ids: Vec<ObjectId> },
    /// A change of the catalog without rows.
    Catalog { change: Box<CatalogChange> },
    /// Commits a compaction. A `lease` of 0: there is no other compactor.
    Compact { lease: u64, delta: VersionDelta },
    /// Acquires or renews the compactor lease. `lease` is the node's current one, or 0.
    LeaseCompactor { node: NodeId, lease: u64 },
    /// Replies when all earlier changes are applied.
    Confirm,
    /// Brings jobs into one domain for a while, so that one epoch commits them atomically.
    Colocate { jobs: BTreeSet<JobId> },
    /// Starts a checkpoint of the job's domain: at once, or when the one in flight is committed.
    RequestCheckpoint { job: JobId },
    /// Injects a barrier that makes the job's rows visible, though not necessarily durable.
    RequestBarrier { job: JobId },
    /// Replies when an epoch that the job was given in this generation is durable, or lost.
    WaitCommitted { job: JobId, generation: u64, epoch: Epoch },
    /// FLUSH: a checkpoint of every running domain.
    Flush,
    /// Pauses or resumes all sources.
    Pause { paused: bool },
    /// A last checkpoint of all domains, then the end of all shards.
    Shutdown,
    /// Adds a node, or updates the description of a registered one.
    Register { node: Option<NodeId>, info: Box<NodeInfo> },
    /// Removes a node from the cluster.
    Remove { node: NodeId },
    /// Replies when a draining node has no shards left.
    WaitDrained { node: NodeId },
    /// Which node holds a table's DML queue.
    DmlNodeOf { job: JobId },
    /// Doubles as the heartbeat of `node`.
    Status { node: NodeId },
    /// The newest barriers.
    Barriers,
    /// Transfers leadership. Handled by the Raft member, not the coordinator.
    Promote { node: NodeId },
    /// Resumes quarantined jobs that have missed no input. Replies when that is committed.
    Recover,
    /// Closes the writers that are not in flight, and compactions of versions below this ID. Needs
    /// codec version 11.
    AdvanceFence { compactions_below: u64 },
    /// Holds back the checkpoints of the jobs' domain while a transaction with catalog changes
    /// writes its rows. Replies with the jobs' generations.
    OpenGate {
        token: u64,
        jobs: BTreeSet<JobId>,
        /// The changes replace some of their plans.
        restarts: bool,
        /// The transaction's changes, if they rewire jobs. The domain runs the new plans before the
        /// gate opens.
        #[serde(deserialize_with = "since::<19, _, _>")]
        rewiring: Vec<CatalogChange>,
        /// The rows come in parts, each with a spill barrier.
        #[serde(deserialize_with = "since::<19, _, _>")]
        spills: bool,
    },
    /// Commits what was written since the gate opened, with the changes. `None` rolls it back.
    CloseGate { token: u64, changes: Option<Vec<CatalogChange>> },
    /// Records a request for a full compaction in the version, where the compactors see it. Needs
    /// codec version 18.
    Vacuum,
    /// Shows that the session behind a gate is alive. Needs codec version 19.
    ExtendGate { token: u64 },
    /// Makes epochs follow the leader's wall clock, also backwards.
    #[serde(serialize_with = "eddyline_protocol::codec::variant::<27, _>")]
    ResetClock,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MetaResponse {
    Plain(MetaReply),
    Queue(Option<NodeId>),
    Status(Box<MetaStatus>),
    Barriers(Vec<BarrierRecord>),
}

impl MetaRequest {
    /// Whether the request may be retried after a lost response.
    pub fn is_idempotent(&self) -> bool {
        match self {
            MetaRequest::Remove { .. }
            | MetaRequest::Create { .. }
            | MetaRequest::Drop { .. }
            | MetaRequest::Catalog { .. }
            | MetaRequest::Compact { .. } => false,
            MetaRequest::CloseGate { changes, .. } => changes.is_none(),
            MetaRequest::CancelCreate { .. }
            | MetaRequest::Colocate { .. }
            | MetaRequest::OpenGate { .. }
            | MetaRequest::RequestCheckpoint { .. }
            | MetaRequest::RequestBarrier { .. }
            | MetaRequest::WaitCommitted { .. }
            | MetaRequest::Flush
            | MetaRequest::LeaseCompactor { .. }
            | MetaRequest::Confirm
            | MetaRequest::AdvanceFence { .. }
            | MetaRequest::Pause { .. }
            | MetaRequest::Shutdown
            | MetaRequest::Register { .. }
            | MetaRequest::WaitDrained { .. }
            | MetaRequest::DmlNodeOf { .. }
            | MetaRequest::Status { .. }
            | MetaRequest::Promote { .. }
            | MetaRequest::Recover
            | MetaRequest::Vacuum
            | MetaRequest::ResetClock
            | MetaRequest::ExtendGate { .. }
            | MetaRequest::Barriers => true,
        }
    }

    /// Whether the coordinator replies. Otherwise the request is acknowledged on arrival.
    pub fn is_answered(&self) -> bool {
        !matches!(
            self,
            MetaRequest::CancelCreate { .. }
                | MetaRequest::RequestCheckpoint { .. }
                | MetaRequest::RequestBarrier { .. }
        )
    }

    /// How long a caller waits by default. `None`: the duration depends on the amount of data.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        match self {
            MetaRequest::Create { .. }
            | MetaRequest::OpenGate { .. }
            | MetaRequest::CloseGate { .. } => None,
            MetaRequest::Drop { .. }
            | MetaRequest::Catalog { .. }
            | MetaRequest::Colocate { .. } => Some(Duration::from_secs(60)),
            _ => Some(crate::meta::REQUEST_TIMEOUT),
        }
    }

    /// The request as an input of the coordinator.
    pub fn with_ticket(self, ticket: ReplyTicket) -> CoordinatorEvent {
        CoordinatorEvent::Request { ticket, request: self }
    }
}

/// The error of a deposed leader; the caller should retry at the new one.
pub(crate) fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, INTERRUPTED, "the meta leader has changed")
}

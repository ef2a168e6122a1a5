//! Requests to the coordinator, from this process or another node, and their responses.

use crate::command::NewRelation;
use crate::coordinator::{CoordinatorEvent, MetaReply, ReplyTicket};
use crate::status::{BarrierRecord, MetaStatus};
use eddyline_protocol::VersionDelta;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::node::NodeInfo;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The node is not the leader; the error's detail is the leader's address, if known. Never shown to users.
pub(crate) const NOT_LEADER: SqlState = SqlState("ED001");
/// Leadership changed during the request. Never shown to users.
pub(crate) const INTERRUPTED: SqlState = SqlState("ED002");

/// A request to the coordinator. Most variants are documented at [`CoordinatorEvent`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum MetaRequest {
    Create {
        token: u64,
        new: Box<NewRelation>,
    },
    CancelCreate {
        token: u64,
    },
    Drop {
        ids: Vec<ObjectId>,
    },
    Catalog {
        change: Box<CatalogChange>,
    },
    Compact {
        lease: u64,
        delta: VersionDelta,
    },
    LeaseCompactor {
        node: NodeId,
        lease: u64,
    },
    Confirm,
    Colocate {
        jobs: BTreeSet<JobId>,
    },
    RequestCheckpoint {
        job: JobId,
    },
    RequestBarrier {
        job: JobId,
    },
    WaitCommitted {
        job: JobId,
        generation: u64,
        epoch: Epoch,
    },
    Flush,
    Pause {
        paused: bool,
    },
    Shutdown,
    Register {
        node: Option<NodeId>,
        info: Box<NodeInfo>,
    },
    Remove {
        node: NodeId,
    },
    WaitDrained {
        node: NodeId,
    },
    /// Which node holds a table's DML queue.
    DmlNodeOf {
        job: JobId,
    },
    /// Doubles as the heartbeat of `node`.
    Status {
        node: NodeId,
    },
    Barriers,
    /// Transfers leadership. Handled by the Raft member, not the coordinator.
    Promote {
        node: NodeId,
    },
    Recover,
    /// Needs codec version 11.
    AdvanceFence {
        compactions_below: u64,
    },
    /// Needs codec version 15.
    OpenGate {
        token: u64,
        jobs: BTreeSet<JobId>,
        restarts: bool,
    },
    CloseGate {
        token: u64,
        changes: Option<Vec<CatalogChange>>,
    },
    /// Needs codec version 18.
    Vacuum,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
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
            | MetaRequest::Barriers => true,
        }
    }

    /// The coordinator event for this request, and whether a reply follows; `None`: the driver handles it.
    pub(crate) fn event(self, ticket: ReplyTicket) -> Option<(CoordinatorEvent, bool)> {
        Some(match self {
            MetaRequest::Create { token, new } => (CoordinatorEvent::Create { ticket, token, new }, true),
            MetaRequest::CancelCreate { token } => (CoordinatorEvent::CancelCreate { token }, false),
            MetaRequest::Drop { ids } => (CoordinatorEvent::Drop { ticket, ids }, true),
            MetaRequest::Catalog { change } => (CoordinatorEvent::Catalog { ticket, change }, true),
            MetaRequest::Compact { lease, delta } => (CoordinatorEvent::Compact { ticket, lease, delta }, true),
            MetaRequest::LeaseCompactor { node, lease } => (CoordinatorEvent::LeaseCompactor { ticket, node, lease }, true),
            MetaRequest::AdvanceFence { compactions_below } => (CoordinatorEvent::AdvanceFence { ticket, compactions_below }, true),
            MetaRequest::Vacuum => (CoordinatorEvent::Vacuum { ticket }, true),
            MetaRequest::Confirm => (CoordinatorEvent::Confirm { ticket }, true),
            MetaRequest::Colocate { jobs } => (CoordinatorEvent::Colocate { ticket, jobs }, true),
            MetaRequest::OpenGate { token, jobs, restarts } => (CoordinatorEvent::OpenGate { ticket, token, jobs, restarts }, true),
            MetaRequest::CloseGate { token, changes } => (CoordinatorEvent::CloseGate { ticket, token, changes }, true),
            MetaRequest::RequestCheckpoint { job } => (CoordinatorEvent::RequestCheckpoint { job }, false),
            MetaRequest::RequestBarrier { job } => (CoordinatorEvent::RequestBarrier { job }, false),
            MetaRequest::WaitCommitted { job, generation, epoch } => {
                (CoordinatorEvent::WaitCommitted { ticket, job, generation, epoch }, true)
            }
            MetaRequest::Flush => (CoordinatorEvent::Flush { ticket }, true),
            MetaRequest::Recover => (CoordinatorEvent::Recover { ticket }, true),
            MetaRequest::Pause { paused } => (CoordinatorEvent::Pause { ticket, paused }, true),
            MetaRequest::Shutdown => (CoordinatorEvent::Shutdown { ticket }, true),
            MetaRequest::Register { node, info } => (CoordinatorEvent::Register { ticket, node, info }, true),
            MetaRequest::Remove { node } => (CoordinatorEvent::Remove { ticket, node }, true),
            MetaRequest::WaitDrained { node } => (CoordinatorEvent::WaitDrained { ticket, node }, true),
            MetaRequest::DmlNodeOf { .. } | MetaRequest::Status { .. } | MetaRequest::Barriers | MetaRequest::Promote { .. } => {
                return None;
            }
        })
    }
}

/// The error of a deposed leader; the caller should retry at the new one.
pub(crate) fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, INTERRUPTED, "the meta leader has changed")
}

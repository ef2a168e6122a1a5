//! Requests to the coordinator, from this process or another node, and their responses.

use crate::command::NewRelation;
use crate::coordinator::{Event, Reply, Ticket};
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

/// A request to the coordinator. Most variants are documented at [`Event`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Ask {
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
    Join {
        jobs: BTreeSet<JobId>,
    },
    RequestCheckpoint {
        job: JobId,
    },
    Hasten {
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
    Vacate {
        node: NodeId,
    },
    /// Which node holds a table's DML queue.
    QueueOf {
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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Answer {
    Plain(Reply),
    Queue(Option<NodeId>),
    Status(Box<MetaStatus>),
    Barriers(Vec<BarrierRecord>),
}

impl Ask {
    /// Whether the request may be retried after a lost response.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Ask::Remove { .. } | Ask::Create { .. } | Ask::Drop { .. } | Ask::Catalog { .. } | Ask::Compact { .. } => false,
            Ask::CloseGate { changes, .. } => changes.is_none(),
            Ask::CancelCreate { .. }
            | Ask::Join { .. }
            | Ask::OpenGate { .. }
            | Ask::RequestCheckpoint { .. }
            | Ask::Hasten { .. }
            | Ask::WaitCommitted { .. }
            | Ask::Flush
            | Ask::LeaseCompactor { .. }
            | Ask::Confirm
            | Ask::AdvanceFence { .. }
            | Ask::Pause { .. }
            | Ask::Shutdown
            | Ask::Register { .. }
            | Ask::Vacate { .. }
            | Ask::QueueOf { .. }
            | Ask::Status { .. }
            | Ask::Promote { .. }
            | Ask::Recover
            | Ask::Barriers => true,
        }
    }

    /// The coordinator event for this request, and whether a reply follows; `None`: the driver handles it.
    pub(crate) fn event(self, ticket: Ticket) -> Option<(Event, bool)> {
        Some(match self {
            Ask::Create { token, new } => (Event::Create { ticket, token, new }, true),
            Ask::CancelCreate { token } => (Event::CancelCreate { token }, false),
            Ask::Drop { ids } => (Event::Drop { ticket, ids }, true),
            Ask::Catalog { change } => (Event::Catalog { ticket, change }, true),
            Ask::Compact { lease, delta } => (Event::Compact { ticket, lease, delta }, true),
            Ask::LeaseCompactor { node, lease } => (Event::LeaseCompactor { ticket, node, lease }, true),
            Ask::AdvanceFence { compactions_below } => (Event::AdvanceFence { ticket, compactions_below }, true),
            Ask::Confirm => (Event::Confirm { ticket }, true),
            Ask::Join { jobs } => (Event::Join { ticket, jobs }, true),
            Ask::OpenGate { token, jobs, restarts } => (Event::OpenGate { ticket, token, jobs, restarts }, true),
            Ask::CloseGate { token, changes } => (Event::CloseGate { ticket, token, changes }, true),
            Ask::RequestCheckpoint { job } => (Event::RequestCheckpoint { job }, false),
            Ask::Hasten { job } => (Event::Hasten { job }, false),
            Ask::WaitCommitted { job, generation, epoch } => (Event::WaitCommitted { ticket, job, generation, epoch }, true),
            Ask::Flush => (Event::Flush { ticket }, true),
            Ask::Recover => (Event::Recover { ticket }, true),
            Ask::Pause { paused } => (Event::Pause { ticket, paused }, true),
            Ask::Shutdown => (Event::Shutdown { ticket }, true),
            Ask::Register { node, info } => (Event::Register { ticket, node, info }, true),
            Ask::Remove { node } => (Event::Remove { ticket, node }, true),
            Ask::Vacate { node } => (Event::Vacate { ticket, node }, true),
            Ask::QueueOf { .. } | Ask::Status { .. } | Ask::Barriers | Ask::Promote { .. } => return None,
        })
    }
}

/// The error of a deposed leader; the caller should retry at the new one.
pub(crate) fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, INTERRUPTED, "the meta leader has changed")
}

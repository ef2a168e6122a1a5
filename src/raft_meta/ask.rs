//! What may be asked of the coordinator, by its own process or by another node, and how it answers.

use crate::command::NewRelation;
use crate::coordinator::{Event, Reply, Ticket};
use crate::status::{BarrierRecord, MetaStatus};
use eddyline_protocol::VersionDelta;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::node::NodeInfo;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Who is asked does not lead; the error's detail is the address of who does, if he knows. Never told to users.
pub(crate) const NOT_LEADER: SqlState = SqlState("ED001");
/// The leader changed while it worked on the question. Never told to users.
pub(crate) const INTERRUPTED: SqlState = SqlState("ED002");

/// A question or an order. Those of [`Event`], with the same meaning.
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
    /// Who takes the statements of a table.
    QueueOf {
        job: JobId,
    },
    /// Also says that the node that asks is there.
    Status {
        node: NodeId,
    },
    Barriers,
    /// Another member is to lead. Only members answer it.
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

/// An answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Answer {
    Plain(Reply),
    Queue(Option<NodeId>),
    Status(Box<MetaStatus>),
    Barriers(Vec<BarrierRecord>),
}

impl Ask {
    /// Whether it may be asked again when no answer came: twice does what once does.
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

    /// The event that it is to the coordinator, and whether an answer follows; `None`: the driver answers by itself.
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

/// The answer of a leader that is none any more: who asked is to ask the next one.
pub(crate) fn interrupted() -> Error {
    Error::new(ErrorKind::Unavailable, INTERRUPTED, "another node leads the meta group now")
}

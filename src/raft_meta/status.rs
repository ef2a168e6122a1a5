//! Meta status records for the system catalog, REST and tests.

use eddyline_protocol::BarrierKind;
use eddyline_protocol::codec::since;
use eddyline_types::{DomainId, Epoch, JobId, NodeId};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// One barrier, for `eddy_catalog.barriers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BarrierRecord {
    pub domain: DomainId,
    pub epoch: Epoch,
    pub kind: BarrierKind,
    /// Injection time, in Unix milliseconds.
    pub injected_ms: u64,
    /// Rows that entered the domain in its epoch.
    pub rows: u64,
    /// Injected to collected, microseconds.
    pub collect_us: u64,
    /// Injected to uploaded; `None` for barriers that are no checkpoint.
    pub upload_us: Option<u64>,
    /// Injected to committed; `None` until then.
    pub commit_us: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainStatus {
    /// Its number, since the start of this process.
    pub id: DomainId,
    pub jobs: Vec<JobId>,
    /// `building`, `running`, `stalled` (the object store takes no checkpoint), `resetting`,
    /// `waiting`.
    pub phase: Cow<'static, str>,
    /// Number of its build.
    pub attempt: u64,
    /// Its newest barrier.
    pub epoch: Epoch,
    /// Checkpoints between barrier and commit.
    pub checkpoints_in_flight: usize,
    /// Failures since the last commit.
    pub failures: u32,
    /// The error that ended the last attempt or stalls the upload.
    pub last_error: Option<String>,
    /// The newest barrier of each job that `epoch` has skipped.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub skipped: BTreeMap<JobId, Epoch>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaStatus {
    /// This node's number in the Raft group.
    pub node: u64,
    /// Raft term.
    pub term: u64,
    pub leader: Option<u64>,
    /// Index of the newest log entry.
    pub last_log: Option<u64>,
    /// Index of the newest applied entry.
    pub last_applied: Option<u64>,
    pub domains: Vec<DomainStatus>,
    /// Every job that should run is running.
    pub ready: bool,
    /// The error that halted the coordinator, if any.
    pub halted: Option<String>,
    /// Milliseconds since each node's last heartbeat.
    pub heard_ms: BTreeMap<NodeId, u64>,
}

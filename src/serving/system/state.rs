//! What a node tells about itself, for `eddy_catalog`. Implemented by `Node`, which knows every engine.

use eddyline_protocol::control::JobFigures;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, Version};
use eddyline_store::compactions::Compaction;
use eddyline_types::{DomainId, Epoch, JobId, NodeId, ObjectId, ShardId};
use std::sync::Arc;

/// Figures of a node. Every method answers from memory and at once; what a node does not know is empty.
pub trait SystemState: Send + Sync + 'static {
    /// The one method that waits: it fetches the figures of other nodes' shards, so that a query sees the effects of earlier statements.
    fn refresh(&self) -> futures::future::BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Figures of running jobs.
    fn job_figures(&self) -> JobFigures {
        JobFigures::new()
    }

    /// Shards that run on the node.
    fn shards(&self) -> Vec<ShardRow> {
        Vec::new()
    }

    /// Splits of sources, with who reads them.
    fn sources(&self) -> Vec<SourceRow> {
        Vec::new()
    }

    /// Sinks that deliver to a target.
    fn sinks(&self) -> Vec<SinkRow> {
        Vec::new()
    }

    /// Domains with their jobs.
    fn domains(&self) -> Vec<DomainRow> {
        Vec::new()
    }

    /// The newest barriers of all domains.
    fn barriers(&self) -> Vec<BarrierRow> {
        Vec::new()
    }

    /// The files that committed epochs read.
    fn version(&self) -> Arc<Version> {
        Arc::default()
    }

    /// The newest compactions.
    fn compactions(&self) -> Vec<Compaction> {
        Vec::new()
    }

    /// Nodes of the cluster.
    fn nodes(&self) -> Vec<NodeRow> {
        Vec::new()
    }

    /// Effective settings of the node.
    fn settings(&self) -> Vec<SettingRow> {
        Vec::new()
    }

    /// Connected sessions; the frontend puts its own here.
    fn sessions(&self) -> Vec<SessionRow> {
        Vec::new()
    }

    /// Who came in and who changed what; the frontend's.
    fn audit(&self) -> Vec<AuditRow> {
        Vec::new()
    }
}

/// One shard; times in microseconds since it was built.
#[derive(Clone, Debug)]
pub struct ShardRow {
    /// Its job.
    pub job: JobId,
    /// Its fragment and position.
    pub shard: ShardId,
    /// Where it runs; 0: there is one node.
    pub node: NodeId,
    /// Head and chain.
    pub operators: String,
    /// Rows that entered.
    pub rows_in: u64,
    /// Rows that left.
    pub rows_out: u64,
    /// At work.
    pub busy_us: u64,
    /// Waiting for receivers.
    pub blocked_us: u64,
    /// Messages that wait for it.
    pub queued: u64,
    /// Bytes of its operators' state.
    pub state_bytes: u64,
    /// Its operators, in order.
    pub parts: Vec<OperatorRow>,
}

/// A split of a source, with who reads it.
#[derive(Clone, Debug)]
pub struct SourceRow {
    /// The source or table.
    pub source: ObjectId,
    /// Who reads it.
    pub job: JobId,
    /// A partition, a file, ... Empty if the reader has an outage and no split yet.
    pub split: String,
    /// After the last row that was read.
    pub offset: String,
    /// Where the offset will be when nothing waits, if it is known.
    pub end: Option<String>,
    /// Why the reader cannot go on at the moment.
    pub outage: Option<String>,
}

/// The delivery of one sink.
#[derive(Clone, Debug)]
pub struct SinkRow {
    /// Its job.
    pub job: JobId,
    /// Changes that the target took since the node started.
    pub delivered: u64,
    /// Changes that wait for the target.
    pub backlog: u64,
    /// When all that was committed had been delivered, milliseconds since the Unix epoch; 0: not since the node started.
    pub caught_up_ms: u64,
    /// Why it does not go on.
    pub error: Option<String>,
    /// It waits for the user.
    pub is_stopped: bool,
}

/// One operator of a shard.
#[derive(Clone, Debug, Default)]
pub struct OperatorRow {
    /// Name and number.
    pub name: Arc<str>,
    /// Rows that it took.
    pub rows_in: u64,
    /// Rows that it put out.
    pub rows_out: u64,
    /// At work, microseconds.
    pub busy_us: u64,
    /// Rows of its state.
    pub state_rows: u64,
    /// Bytes of its state.
    pub state_bytes: u64,
    /// The watermarks that it shows.
    pub watermarks: Vec<eddyline_protocol::watermark::WatermarkStatus>,
}

/// One domain.
#[derive(Clone, Debug, Default)]
pub struct DomainRow {
    /// Its number.
    pub id: DomainId,
    /// Its jobs.
    pub jobs: Vec<JobId>,
    /// `building`, `running`, `resetting`, `waiting`, ...
    pub phase: String,
    /// Its newest barrier.
    pub epoch: Epoch,
    /// Failures since the last commit.
    pub failures: u32,
    /// What ended the last attempt.
    pub last_error: Option<String>,
}

impl DomainRow {
    /// `last_error` as a user may see it: any job of the domain may have raised it.
    pub fn last_error_for(&self, catalog: &Catalog, user: &str) -> Option<&str> {
        let is_visible = || self.jobs.iter().all(|job| catalog.may_see_failure(user, (*job).into()));
        self.last_error.as_deref().map(|error| if is_visible() { error } else { HIDDEN })
    }
}

/// One barrier.
#[derive(Clone, Debug, Default)]
pub struct BarrierRow {
    /// Its domain.
    pub domain: DomainId,
    /// Its epoch.
    pub epoch: Epoch,
    /// `initial`, `plain`, `checkpoint`.
    pub kind: String,
    /// Milliseconds since the Unix epoch when it went out.
    pub injected_ms: u64,
    /// Rows that entered the domain in its epoch.
    pub rows: u64,
    /// Injected to collected, microseconds; `None`: not yet.
    pub collect_us: Option<u64>,
    /// Injected to uploaded.
    pub upload_us: Option<u64>,
    /// Injected to committed.
    pub commit_us: Option<u64>,
}

/// One node.
#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    /// Its number.
    pub id: u64,
    /// Where it listens.
    pub address: String,
    /// `meta,compute,...`.
    pub roles: String,
    /// `leader`, `follower`, `running`, ...
    pub state: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Program version.
    pub version: String,
}

/// One setting of the node.
#[derive(Clone, Debug, Default)]
pub struct SettingRow {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
    /// `flag`, `environment`, `file`, `default`.
    pub source: String,
}

/// Something that is to be known later.
#[derive(Clone, Debug)]
pub struct AuditRow {
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// `login` or `statement`.
    pub event: &'static str,
    /// User.
    pub user: String,
    /// Peer address.
    pub peer: String,
    /// `pg` or `http`.
    pub protocol: &'static str,
    /// What was run.
    pub statement: Option<String>,
    /// `00000`, or that of its error.
    pub sqlstate: String,
}

/// One connected client.
#[derive(Clone, Debug, Default)]
pub struct SessionRow {
    /// Its number.
    pub id: i32,
    /// `pg` or `http`.
    pub protocol: String,
    /// User.
    pub user: String,
    /// Database.
    pub database: String,
    /// Peer address.
    pub peer: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// As in `pg_stat_activity`.
    pub state: String,
    /// The statement that runs, or the last one.
    pub statement: String,
}

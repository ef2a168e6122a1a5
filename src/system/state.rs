//! Runtime state of a node, for `eddy_catalog`. Implemented by `Node`, which knows every engine.

use eddyline_protocol::control::StatsByJob;
use eddyline_protocol::guarantee::{GuaranteeCheck, RequestedGuarantee};
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, StoreVersion};
use eddyline_store::StoreStats;
use eddyline_store::backup::BackupInfo;
use eddyline_types::{DomainId, Epoch, JobId, NodeId, ObjectId, ShardId};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Runtime statistics. Methods never block, and return nothing for roles that the node lacks.
pub trait SystemState: Send + Sync + 'static {
    /// Fetches the statistics of other nodes' shards, so that a query sees the effects of earlier
    /// statements.
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn job_stats(&self) -> StatsByJob {
        StatsByJob::new()
    }

    /// Shards that run on the node.
    fn shards(&self) -> Vec<ShardRow> {
        Vec::new()
    }

    /// Splits of sources, per reading job.
    fn sources(&self) -> Vec<SourceRow> {
        Vec::new()
    }

    /// Fetches the statistics of all nodes, if this state has only those of its own node.
    fn fetch_cluster(&self) -> BoxFuture<'_, Option<Arc<dyn SystemState>>> {
        Box::pin(async { None })
    }

    /// Sinks that deliver to a target.
    fn sinks(&self) -> Vec<SinkRow> {
        Vec::new()
    }

    /// The last check of each sink's peer, and of each source's by the job that reads it.
    fn guarantee_checks(&self) -> Vec<(ObjectId, JobId, GuaranteeCheck)> {
        Vec::new()
    }

    /// What the options of a relation's connector ask for; the frontend parses them.
    fn requested_guarantee(&self, _of: &eddyline_protocol::Relation) -> Option<RequestedGuarantee> {
        None
    }

    /// How long data waits in each shard.
    fn delays(&self) -> Vec<eddyline_protocol::delay::StageDelay> {
        Vec::new()
    }

    /// When meta last answered, in Unix milliseconds, if that is too long ago.
    fn meta_lost_at(&self) -> Option<u64> {
        None
    }

    /// How the time of new epochs differs from this node's clock, if it does.
    fn clock_fault(&self) -> Option<String> {
        None
    }

    /// The `freshness` option of a materialized view or sink; the frontend parses it.
    fn freshness_target(
        &self,
        _relation: &Arc<eddyline_protocol::Relation>,
    ) -> Option<std::time::Duration> {
        None
    }

    /// The frontend's samples of health and usage.
    fn monitor(&self) -> Option<&crate::health::HealthMonitor> {
        None
    }

    /// The frontend's statement statistics.
    fn statements(&self) -> Option<&super::StatementStatistics> {
        None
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
    fn version(&self) -> Arc<StoreVersion> {
        Arc::default()
    }

    /// Of every node that answers.
    fn store_stats(&self) -> BoxFuture<'_, Vec<(NodeId, StoreStats)>> {
        Box::pin(async { Vec::new() })
    }

    /// Lists the backups in the object store.
    fn backups(&self) -> BoxFuture<'_, eddyline_types::Result<Vec<BackupInfo>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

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

    /// The frontend's audit log.
    fn audit(&self) -> Vec<AuditRow> {
        Vec::new()
    }
}

/// One shard; times in microseconds since it was built.
#[derive(Clone, Debug)]
pub struct ShardRow {
    pub job: JobId,
    /// Its fragment and position.
    pub shard: ShardId,
    /// Where it runs; 0: there is one node.
    pub node: NodeId,
    /// Head and chain.
    pub operators: String,
    pub rows_in: u64,
    pub rows_out: u64,
    /// Processing time.
    pub busy_us: u64,
    /// Time under backpressure.
    pub blocked_us: u64,
    /// Messages in its mailbox.
    pub queued: u64,
    /// The last barrier that it passed.
    pub epoch: Epoch,
    /// Bytes of its operators' state.
    pub state_bytes: u64,
    /// Its operators, in order.
    pub parts: Vec<OperatorRow>,
}

/// A split of a source, as one job reads it.
#[derive(Clone, Debug)]
pub struct SourceRow {
    /// The source or table.
    pub source: ObjectId,
    /// The reading job.
    pub job: JobId,
    /// A partition, a file, ... Empty if the reader has an outage and no split yet.
    pub split: String,
    /// After the last row that was read.
    pub offset: String,
    /// The latest available offset, if known.
    pub end: Option<String>,
    /// Why the reader is retrying.
    pub outage: Option<String>,
    /// What keeps it from reading data that exists.
    pub delay_cause: Option<String>,
}

/// The delivery of one sink.
#[derive(Clone, Debug)]
pub struct SinkRow {
    pub job: JobId,
    /// Changes that the target took since the node started.
    pub delivered: u64,
    /// Changes that wait for the target.
    pub backlog: u64,
    /// When all that was committed had been delivered, milliseconds since the Unix epoch; 0: not
    /// since the node started.
    pub caught_up_ms: u64,
    /// The last delivery error.
    pub error: Option<String>,
    /// Delivery has stopped until a statement resumes it.
    pub is_stopped: bool,
}

/// One operator of a shard.
#[derive(Clone, Debug, Default)]
pub struct OperatorRow {
    /// Name and number.
    pub name: Arc<str>,
    pub rows_in: u64,
    pub rows_out: u64,
    /// Processing time.
    pub busy_us: u64,
    pub state_rows: u64,
    pub state_bytes: u64,
    pub watermarks: Vec<eddyline_protocol::watermark::WatermarkStatus>,
}

#[derive(Clone, Debug, Default)]
pub struct DomainRow {
    pub id: DomainId,
    pub jobs: Vec<JobId>,
    /// `building`, `running`, `resetting`, `waiting`, ...
    pub phase: String,
    /// Its newest barrier.
    pub epoch: Epoch,
    /// The last barrier of each job that the newest one left out.
    pub skipped: std::collections::BTreeMap<JobId, Epoch>,
    /// Failures since the last commit.
    pub failures: u32,
    /// What ended the last attempt.
    pub last_error: Option<String>,
}

impl DomainRow {
    /// `last_error` as a user may see it: any job of the domain may have raised it.
    pub fn last_error_for(&self, catalog: &Catalog, user: &str) -> Option<&str> {
        let is_visible =
            || self.jobs.iter().all(|job| catalog.may_see_failure(user, (*job).into()));
        self.last_error.as_deref().map(|error| if is_visible() { error } else { HIDDEN })
    }
}

#[derive(Clone, Debug, Default)]
pub struct BarrierRow {
    pub domain: DomainId,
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

#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    pub id: u64,
    pub address: String,
    /// `meta,compute,...`.
    pub roles: String,
    /// `leader`, `follower`, `running`, ...
    pub state: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Program version.
    pub version: String,
    pub resource_group: Option<String>,
}

/// One setting of the node.
#[derive(Clone, Debug, Default)]
pub struct SettingRow {
    pub name: String,
    pub value: String,
    /// `flag`, `environment`, `file`, `default`.
    pub source: String,
}

/// An entry of the audit log.
#[derive(Clone, Debug)]
pub struct AuditRow {
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// `login` or `statement`.
    pub event: &'static str,
    pub user: String,
    pub peer: String,
    /// `pg` or `http`.
    pub protocol: &'static str,
    pub statement: Option<String>,
    /// `00000`, or that of its error.
    pub sqlstate: String,
}

/// The times of `pg_stat_activity`, in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default)]
pub struct ActivityTimes {
    /// `None` outside a transaction.
    pub transaction_start: Option<u64>,
    /// `None` before the first statement.
    pub statement_start: Option<u64>,
    pub state_change: u64,
}

/// One connected client.
#[derive(Clone, Debug, Default)]
pub struct SessionRow {
    pub id: i32,
    /// `pg` or `http`.
    pub protocol: String,
    pub user: String,
    pub database: String,
    pub peer: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    pub times: ActivityTimes,
    pub application: String,
    /// As in `pg_stat_activity`.
    pub state: String,
    /// The statement that runs, or the last one.
    pub statement: String,
}

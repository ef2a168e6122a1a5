//! The control protocol between meta, which coordinates, and the executor, which runs a node's
//! shards.
//!
//! Protocol, from meta's side, for one domain:
//! 1. `build` the shards of its jobs; each loads its state as of the committed epoch and waits for
//!    its first barrier.
//! 2. `inject` barriers: the first is `Initial`, then `Plain` and `Checkpoint`, in increasing
//!    epochs; several may be in flight.
//! 3. The executor answers every injected barrier with `Collected` once, in order; after a
//!    `Checkpoint` it uploads what the epoch and those before it wrote, and answers `Uploaded`, in
//!    order. Meta then commits through Raft and hands the new version to the store.
//! 4. On any failure of a shard the executor answers `Failed` once per build and sends nothing more
//!    for that domain's attempt; meta then calls `reset` for all its jobs (which ends their shards
//!    and forgets their uncommitted writes) and starts at 1.
//!
//! A barrier may skip jobs, but never a reader of a job that it includes. So a job emits rows
//! between two barriers only if it was reported `awake` with the first; otherwise its input waits
//! for the barrier that `Wake` or `Write` asks for.
//!
//! New jobs join a running domain with `build` (their shards wait), then a barrier with
//! `BarrierMutation::Attach`, which reaches them over the new edges or, for shards without an
//! attached input, by injection. Jobs leave with `BarrierMutation::Drop`.
//! `attempt` numbers the builds (unique over all domains and leaders: its upper half is the
//! leader's term): events of an earlier attempt are ignored.
//!
//! In a cluster every node has an executor. Meta tells each what concerns its shards; a barrier is
//! collected, and a checkpoint uploaded, when all have said so.
//!
//! Domains merge when a job reads several of them and split when a job leaves; both happen only
//! while no barrier is in flight and without a rebuild. So the domain and the attempt of an
//! `inject` may differ from those of a job's `build`: events about a barrier echo its `inject`, and
//! `Failed` names whichever of the two the executor knows. After a merge `Barrier::prev` is the
//! newest of the merged domains.

use crate::barrier::Barrier;
use crate::catalog::Job;
use crate::sink_watch::{SinkWatchCall, SinkWatchReply};
use crate::version::VersionDelta;
use arrow::array::BinaryArray;
use async_trait::async_trait;
use eddyline_types::{Chunk, DomainId, Epoch, Error, FragmentId, JobId, NodeId, ObjectId, Result};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where shards run: the node of each, by fragment and position.
pub type ShardPlacement = BTreeMap<FragmentId, Vec<NodeId>>;

/// Jobs whose shards are to be created together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuildRequest {
    pub domain: DomainId,
    /// Identifies this build in later events.
    pub attempt: u64,
    pub jobs: Vec<BuildJob>,
    /// All shards of these jobs, those of other nodes included, and of the fragments that feed
    /// them.
    pub places: ShardPlacement,
    /// State is in this version of the store and later ones.
    pub version: u64,
    /// No stored row has this ID or a higher one. 0 during a rolling upgrade, when the node
    /// must not reserve any.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub first_row_id: u64,
}

/// A job to be built, with where its state is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuildJob {
    pub job: Arc<Job>,
    /// Read state at this epoch; `Epoch::ZERO`: the job is new and has none.
    pub state_epoch: Epoch,
    /// Changes with every rollback of the job: an epoch counts only together with the generation in
    /// which it was handed out.
    pub generation: u64,
    /// To be processed right after the first barrier.
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub differences: Vec<crate::replacement::InputDifference>,
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub inherited: crate::inheritance::InheritedState,
}

/// An event that the executor reports to meta.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExecutorEvent {
    /// All shards of the barrier's jobs have passed it. What they wrote is readable at that epoch.
    Collected {
        /// Echo of the barrier.
        domain: DomainId,
        /// Echo of the inject call.
        attempt: u64,
        /// Echo of the barrier.
        epoch: Epoch,
        /// Jobs whose backfills are all complete (sent with every barrier after it happened).
        backfilled: Vec<JobId>,
        /// Rows that entered the domain in this epoch (0: idle).
        rows: u64,
        /// Jobs that the next barrier must include.
        #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
        awake: Vec<JobId>,
    },
    /// A checkpoint's files are durable in the object store.
    Uploaded {
        /// Echo of the barrier.
        domain: DomainId,
        /// Echo of the inject call.
        attempt: u64,
        /// Echo of the barrier.
        epoch: Epoch,
        /// To be committed through Raft: new files and the committed epochs of the domain's tables.
        delta: VersionDelta,
    },
    /// A checkpoint upload failed because the object store is unavailable or full. It is retried
    /// until it succeeds or its shards are reset, and this is sent for every attempt.
    Stalled {
        domain: DomainId,
        /// Echo of the inject call.
        attempt: u64,
        /// The object store's error.
        error: Error,
    },
    /// A shard of the domain failed.
    Failed {
        domain: DomainId,
        /// Echo of the inject or build call.
        attempt: u64,
        /// The job that the failure is attributed to.
        job: JobId,
        /// Which operator, with a sample of its input.
        operator: String,
        error: Error,
    },
    /// Rows wait in an idle domain: start its barriers again.
    Wake {
        /// The jobs whose sources have rows.
        job: JobId,
        /// Unused. It keeps the encoding of release 027af10.
        #[serde(deserialize_with = "crate::codec::since::<16, _, _>")]
        after: Option<Epoch>,
    },
    /// An operator of a job that reads other jobs failed. Its shard still passes barriers, so the
    /// domain can continue without the job; nothing that the job writes from now on may be
    /// committed. Sent before the next `Collected`. Needs codec version 11.
    OperatorFailed {
        domain: DomainId,
        /// Echo of the inject or build call.
        attempt: u64,
        /// The operator's job.
        job: JobId,
        /// Which operator, with a sample of its input.
        operator: String,
        error: Error,
    },
    /// A transaction's rows wait for a barrier that includes all its tables. Needs codec
    /// version 17.
    Write {
        jobs: Vec<JobId>,
        /// The last barrier before the rows.
        after: Epoch,
        /// Whether that barrier should be a checkpoint.
        needs_checkpoint: bool,
    },
    /// An epoch of a table may be committed only while these advisory locks are held. Sent before
    /// its `Collected`.
    Conditions {
        /// Echo of the inject call.
        attempt: u64,
        job: JobId,
        epoch: Epoch,
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        advisory_locks: Vec<u64>,
    },
    /// Rows may have IDs below this one. Sent before their `Collected`.
    RowIds {
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        below: u64,
    },
    /// A shard of this job makes a build fail. Sent before the build returns its error.
    StartFailed {
        /// Echo of the build call.
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        attempt: u64,
        job: JobId,
    },
    /// A shard of this job has worked for long since its last barrier. Repeated while that lasts.
    Slow {
        /// Echo of the inject or build call.
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        attempt: u64,
        job: JobId,
    },
    /// A shard has [rejected](crate::rejections) input in an epoch. Sent before its `Collected`.
    Rejected {
        /// Echo of the inject call.
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        attempt: u64,
        job: JobId,
        epoch: Epoch,
        count: u64,
    },
}

/// The node's actors, as meta sees them.
#[async_trait]
pub trait ShardExecutor: Send + Sync + 'static {
    /// Creates those shards of jobs that are placed here; returns when all have loaded their state.
    /// An error leaves none of them behind.
    async fn build(&self, build: BuildRequest) -> Result<()>;

    /// Sends a barrier into the jobs of a domain: to every source and DML shard, and (for `Initial`
    /// and `Attach`) it reaches the rest over edges. Never waits; answered by events.
    fn inject(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier);

    /// As `inject`. `hosts` is the number of nodes that get the barrier, if a later leader may
    /// complete it, and otherwise 0.
    fn inject_resumable(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier, _hosts: u32) {
        self.inject(attempt, jobs, barrier);
    }

    /// The leader is lost, and may give the jobs to other nodes: sinks stop delivering.
    fn orphan(&self) {}

    /// The coordinator with this number leads from now on, and continues these jobs.
    fn adopt(&self, _lead: u64, _jobs: Vec<JobId>) {}

    /// Cancels the work of dropped jobs, whose shards only wait for their final barrier.
    fn cancel_jobs(&self, jobs: &[JobId]);

    /// Ends all shards of the jobs (whatever they are doing) and drops their uncommitted writes.
    /// Idempotent.
    async fn reset(&self, jobs: Vec<JobId>);
}

/// No node has accepted a table's locks or writes for some time.
pub fn table_not_running() -> Error {
    Error::unavailable("table is recovering and cannot accept writes; retry")
        .with_hint("Its job is starting or failing: see eddy_catalog.jobs.")
        .with_cause(eddyline_types::ErrorCause::TableNotRunning)
}

/// Accepts DML writes to tables.
pub trait DmlSink: Send + Sync + 'static {
    /// Puts changes into tables, each named once; all end up in one epoch, which is returned. The
    /// caller waits for its commit. Several tables must be in one domain: else nothing is written
    /// and the error is of kind `Conflict`. Chunks have the relation's columns without the hidden
    /// row id for inserts into tables without a key; deletes carry the stored row, hidden columns
    /// included.
    fn write(&self, changes: Vec<(ObjectId, DmlChanges)>) -> BoxFuture<'_, Result<WriteReceipt>>;

    /// Waits until no write whose future was dropped can still enter an epoch. A write within the
    /// process ends with its future.
    fn wait_for_abandoned_writes(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Lets the transactions that hold locks on a node end, before it is drained.
    fn quiesce(&self, _node: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Calls the shard of a sink, wherever it runs. Fails with SQLSTATE 40001 if it does not.
    fn watch_sink(&self, _call: SinkWatchCall) -> BoxFuture<'_, Result<SinkWatchReply>> {
        Box::pin(std::future::ready(Err(crate::sink_watch::lost())))
    }

    /// An empty lock set for a session, held on the tables' node; `None` if this process manages
    /// locks locally.
    fn remote_locks(&self, _session: i32) -> Option<Box<dyn RemoteLocks>> {
        None
    }
}

/// Row locks held on another node. They are released on drop, or when that node or its connection
/// is lost; later writes under them fail with SQLSTATE 40001.
pub trait RemoteLocks: Send + Sync + 'static {
    /// Identifies this lock set on its node; `None` until a lock is held.
    fn number(&self) -> Option<u64>;

    /// Acquires locks and returns whether it did. Without `waits` it gives up if any is taken. On
    /// success, all writes of earlier holders are readable on this node.
    fn lock<'a>(
        &'a mut self,
        table: ObjectId,
        lock: LockTarget<'a>,
        waits: bool,
    ) -> BoxFuture<'a, Result<bool>>;

    /// Whether one of the rows, given by [`key_hash`], is known to have been written after an epoch
    /// of a generation.
    fn is_written_since(
        &mut self,
        table: ObjectId,
        rows: Vec<u64>,
        since: (u64, Epoch),
    ) -> BoxFuture<'_, Result<bool>>;

    /// As [`DmlSink::write`], under these locks and others of the same session. Their node holds
    /// them until the changes are visible.
    fn write(
        &mut self,
        changes: Vec<(ObjectId, DmlChanges)>,
        others: Vec<u64>,
    ) -> BoxFuture<'_, Result<WriteReceipt>>;
}

/// What is locked of a table.
#[derive(Clone, Copy, Debug)]
pub enum LockTarget<'a> {
    /// Rows by their table keys; `None`: all. Also takes [`DEFINITION_LOCK`] in shared mode.
    Rows(Option<&'a BinaryArray>),
    /// Rows in shared mode, for FOR SHARE.
    SharedRows(&'a BinaryArray),
    /// Any number of rows by [`key_hash`], ascending, for a load that reads none of them. It
    /// conflicts with `Rows`, but not with other loads.
    Load(&'a [u64]),
    /// Named locks, in shared mode.
    Shared(&'a BinaryArray),
    /// Named locks, in exclusive mode.
    Exclusive(&'a BinaryArray),
}

/// Stands for a table key where there are too many to keep.
pub fn key_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// The named lock that all writers of a table hold in shared mode. Holding it exclusively excludes
/// writers.
pub const DEFINITION_LOCK: &[u8] = b"definition";

/// Which DML statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DmlKind {
    Insert,
    Update,
    Delete,
}

impl DmlKind {
    /// Its command tag.
    pub fn command(self) -> &'static str {
        match self {
            DmlKind::Insert => "INSERT",
            DmlKind::Update => "UPDATE",
            DmlKind::Delete => "DELETE",
        }
    }
}

/// The epoch that holds a write. It is not committed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteReceipt {
    pub epoch: Epoch,
    /// The tables' jobs, with the generation that the epoch belongs to.
    pub jobs: Vec<(JobId, u64)>,
}

/// What one DML statement does to a table.
#[derive(Clone, Debug, Default)]
pub struct DmlChanges {
    /// New rows: all columns but the hidden row id, weight +1.
    pub inserts: Vec<Chunk>,
    /// Weighted changes with all stored columns, the hidden row id included (deletes, and both
    /// halves of updates).
    pub changes: Vec<Chunk>,
    /// If given, any other generation of the table's job refuses them.
    pub generation: Option<u64>,
    /// What the new rows do to the table's watermark.
    pub watermark: crate::watermark::WatermarkEffect,
    /// Records for the table's errors.
    pub warnings: Vec<crate::ErrorRecord>,
    /// Nobody waits for them to be durable. Not sent between nodes: in a cluster, only durable rows
    /// are visible.
    pub is_asynchronous: bool,
    /// The coordinator whose gate they are for; 0: none. They are refused under a later one.
    pub gate_lead: u64,
    /// The advisory locks that must be held when they are committed.
    pub advisory_locks: Vec<u64>,
}

impl DmlChanges {
    /// Changes for any generation.
    pub fn new(inserts: Vec<Chunk>, changes: Vec<Chunk>) -> Self {
        DmlChanges { inserts, changes, ..DmlChanges::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.inserts.is_empty() && self.changes.is_empty()
    }
}

/// Statistics of running jobs, for the system catalog and the metrics.
pub type StatsByJob = BTreeMap<JobId, JobStats>;

/// Runtime statistics of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStats {
    /// Rows that entered it.
    pub rows_in: u64,
    /// Rows that its output emitted.
    pub rows_out: u64,
    /// Rows in error.
    pub errors: u64,
    /// Shards that run.
    pub shards: u32,
    /// The current error of its embedding endpoint, if any.
    #[serde(deserialize_with = "crate::codec::since::<16, _, _>")]
    pub outage: Option<String>,
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub backfill: crate::backfill::BackfillStats,
    /// It waits for the next period of its budget for model calls.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub is_over_budget: bool,
}

//! The worker: the handle of a node's stream engine. Meta commands it as an `ShardExecutor`,
//! statements enter it as a `DmlSink`.

use crate::arbiters::ArbiterPool;
use crate::backfill_throttle::BackfillBudget;
use crate::credit::ChannelBudget;
use crate::exchange::{NoPeers, PeerDirectory};
use crate::host::SingleThreadHost;
use crate::input::{OpenSource, default_source_opener};
use crate::memory::StateMemory;
use crate::shard_registry::ShardRegistry;
use crate::sink_delivery::{AlterSink, OpenSink, SinkDetail, default_sink_opener};
use crate::stats::{ShardDetail, add_to_job, get};
use async_trait::async_trait;
use eddyline_env::{simulation, spawn};
use eddyline_protocol::codec::{added_in, since};
use eddyline_protocol::control::{
    BuildRequest, DmlChanges, DmlSink, ExecutorEvent, ShardExecutor, StatsByJob, WriteReceipt,
};
use eddyline_protocol::guarantee::GuaranteeCheck;
use eddyline_protocol::sink_watch::{self, SinkWatchCall, SinkWatchReply};
use eddyline_protocol::{Barrier, Catalog};
use eddyline_rpc::RpcStream;
use eddyline_store::Store;
use eddyline_types::{DomainId, Epoch, JobId, NodeId, ObjectId, Result, TableId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

#[derive(Clone)]
pub struct WorkerConfig {
    /// This node.
    pub node: NodeId,
    pub directory: Arc<dyn PeerDirectory>,
    /// Threads that run shards: one for each core.
    pub arbiters: usize,
    /// Flow control limit per channel.
    pub budget: ChannelBudget,
    /// Rows per source batch.
    pub source_rows: usize,
    /// Rows that a backfill reads at a time.
    pub backfill_rows: usize,
    /// Bytes that all backfills together may read between two checkpoints.
    pub backfill_bytes: u64,
    /// Bytes of statements that may wait at one table.
    pub dml_queue_bytes: usize,
    /// How long a statement waits for a table whose job is being rebuilt.
    pub dml_wait: Duration,
    /// Memory for the cached state of all operators; the rest is read from state tables on demand.
    pub state_bytes: u64,
    /// Where vector indexes offer their graphs to this node's searches.
    pub shared_segments: eddyline_operators::SharedSegments,
    /// Whether time travel is enabled.
    pub keeps_past: bool,
    /// Tells sinks when their input has only part of a transaction.
    pub catalog: tokio::sync::watch::Receiver<Arc<Catalog>>,
    /// Checkpoints of one domain that may be uploading at once.
    pub uploads_in_flight: usize,
    /// Opens the readers of sources.
    pub open_source: OpenSource,
    /// Opens the writers of sinks.
    pub open_sink: OpenSink,
    pub alter_sink: AlterSink,
    /// Opens the endpoints of external functions.
    pub open_endpoint: crate::OpenEndpoint,
}

impl Default for WorkerConfig {
    fn default() -> Self {
        WorkerConfig {
            node: NodeId(1),
            directory: Arc::new(NoPeers),
            arbiters: std::thread::available_parallelism().map_or(2, |n| n.get()),
            budget: ChannelBudget::default(),
            source_rows: 4096,
            backfill_rows: 16_384,
            backfill_bytes: u64::MAX,
            dml_queue_bytes: 16 << 20,
            dml_wait: Duration::from_secs(10),
            state_bytes: u64::MAX,
            shared_segments: Default::default(),
            keeps_past: false,
            catalog: tokio::sync::watch::channel(Arc::default()).1,
            uploads_in_flight: 4,
            open_source: default_source_opener(),
            open_sink: default_sink_opener(),
            alter_sink: Arc::new(|_, _| Box::pin(async { Ok(()) })),
            open_endpoint: Arc::new(|_, spec| {
                let no_meta = || eddyline_types::Error::unsupported("caps need a meta service");
                eddyline_connect::open_model(
                    spec,
                    spec,
                    Arc::new(move |_| Box::pin(async move { Err(no_meta()) })),
                )
            }),
        }
    }
}

/// A source split and the job that reads it, as the system catalog shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SourceDetail {
    /// The source or table.
    pub source: ObjectId,
    pub job: JobId,
    /// A partition, a file, ... Empty if the reader has an outage and no split yet.
    pub split: String,
    /// The offset after the last row read.
    pub offset: String,
    /// The split's end offset, if known.
    pub end: Option<String>,
    /// The error that currently blocks the reader.
    #[serde(deserialize_with = "since::<12, _, _>")]
    pub outage: Option<String>,
    /// See [`eddyline_connect::SourceBatch::delay_cause`].
    #[serde(serialize_with = "added_in::<27, _, _>", deserialize_with = "since::<27, _, _>")]
    pub delay_cause: Option<String>,
}

/// Handle of a node's stream engine. Cheap to clone.
#[derive(Clone)]
pub struct StreamWorker {
    shard_registry: Arc<ShardRegistry>,
    /// `None`: this is a simulation, and all runs on one thread.
    arbiters: Option<Arc<ArbiterPool>>,
}

impl StreamWorker {
    /// Starts the threads. Reports to meta through `events`. Must be called where
    /// `eddyline_env::spawn` finds a runtime.
    pub fn start(
        config: WorkerConfig,
        store: Store,
        events: mpsc::UnboundedSender<ExecutorEvent>,
    ) -> Result<StreamWorker> {
        if simulation::is_on() {
            return Ok(StreamWorker {
                shard_registry: ShardRegistry::new(
                    store,
                    config,
                    events,
                    Box::new(SingleThreadHost),
                ),
                arbiters: None,
            });
        }
        // Arbiters have no runtime for I/O of their own: they use the caller's.
        spawn::install(spawn::handle());
        let arbiters = Arc::new(ArbiterPool::start(config.arbiters)?);
        let shard_registry = ShardRegistry::new(store, config, events, Box::new(arbiters.clone()));
        Ok(StreamWorker { shard_registry, arbiters: Some(arbiters) })
    }

    /// Ends all shards, then the threads. What is not committed is lost, as in a crash.
    pub async fn shutdown(&self) {
        let jobs: Vec<JobId> = self.shard_registry.entries().jobs.keys().copied().collect();
        self.shard_registry.reset(jobs).await;
        let Some(arbiters) = self.arbiters.clone() else { return };
        if spawn::blocking(move || arbiters.join()).await.is_err() {
            tracing::error!("the arbiters could not be joined");
        }
    }

    /// Serves a stream of [`crate::exchange::EXCHANGE`]: messages of another node's shards for
    /// those here.
    pub async fn serve_exchange(&self, stream: &mut RpcStream) -> Result<()> {
        crate::exchange::serve(&self.shard_registry, stream).await
    }

    /// Whether the DML queues of all these tables are currently on this node.
    pub fn has_queues(&self, tables: &[ObjectId]) -> bool {
        let registry = self.shard_registry.entries();
        tables.iter().all(|table| {
            registry.jobs.get(&JobId::from(*table)).is_some_and(|e| e.is_built && e.dml.is_some())
        })
    }

    /// A number that changes when a table has taken writes on another node.
    pub fn write_tenure(&self, table: ObjectId) -> Option<u64> {
        self.shard_registry
            .entries()
            .tenures
            .get(&table.into())
            .map(|tenure| tenure.first_generation)
    }

    /// Statistics by job.
    pub fn stats(&self) -> StatsByJob {
        self.shard_registry.stats()
    }

    /// Memory of all operators' state.
    pub fn state_memory(&self) -> &StateMemory {
        &self.shard_registry.memory
    }

    /// Memory of the rows that backfills have read.
    pub fn backfill_budget(&self) -> &BackfillBudget {
        &self.shard_registry.backfill_budget
    }

    /// All shards, for the system catalog.
    pub fn shards(&self) -> Vec<ShardDetail> {
        self.shard_registry.shards()
    }

    /// Progress of every job in its source splits.
    pub fn sources(&self) -> Vec<SourceDetail> {
        let is_upgrading = self.shard_registry.config().catalog.borrow().is_upgrading();
        let registry = self.shard_registry.entries();
        let mut details = Vec::new();
        for fragment in registry.fragments.values() {
            for (source, stats) in fragment.shards.iter().filter_map(|s| s.source.as_ref()) {
                let (mut splits, outage) = (stats.splits(), stats.outage());
                let delay_cause = stats.delay_cause.lock().clone().filter(|_| !is_upgrading);
                if splits.is_empty() && outage.is_some() {
                    splits.insert(String::new(), Default::default());
                }
                details.extend(splits.into_iter().map(|(split, at)| SourceDetail {
                    source: *source,
                    job: fragment.job,
                    split,
                    offset: at.offset,
                    end: at.end,
                    outage: outage.clone(),
                    delay_cause: delay_cause.clone(),
                }));
            }
        }
        details
    }

    /// All sinks that have a target.
    pub fn sinks(&self) -> Vec<SinkDetail> {
        let registry = self.shard_registry.entries();
        let of = |f: &crate::shard_registry::FragmentEntry| {
            f.shards
                .iter()
                .filter_map(|s| s.sink.as_ref().map(|k| k.detail(f.job)))
                .collect::<Vec<_>>()
        };
        registry.fragments.values().flat_map(of).collect()
    }

    /// The last check of each sink's peer, and of each source's by the job that reads it.
    pub fn guarantee_checks(&self) -> Vec<(ObjectId, JobId, GuaranteeCheck)> {
        let mut checks = Vec::new();
        if self.shard_registry.config().catalog.borrow().is_upgrading() {
            return checks;
        }
        for fragment in self.shard_registry.entries().fragments.values() {
            for shard in &fragment.shards {
                let source = shard.source.as_ref().map(|(id, stats)| (*id, &stats.guarantee));
                let sink = shard.sink.as_ref().map(|stats| (fragment.job.into(), &stats.guarantee));
                let all = source.into_iter().chain(sink);
                checks.extend(all.filter_map(|(id, of)| Some((id, fragment.job, of.result()?))));
            }
        }
        checks
    }

    /// Serves a call of `VERIFY SINK`. `None`: the sink does not run here.
    pub fn serve_sink_watch(&self, call: SinkWatchCall) -> Result<Option<SinkWatchReply>> {
        let job = call.job;
        let sink = {
            let registry = self.shard_registry.entries();
            let fragments = registry.fragments.values().filter(|fragment| fragment.job == job);
            fragments.flat_map(|fragment| &fragment.shards).find_map(|shard| shard.sink.clone())
        };
        let reply = sink.map(|sink| sink.watch(call)).transpose()?;
        if reply.as_ref().is_some_and(|reply| reply.is_resending) {
            self.shard_registry.wake(job);
        }
        Ok(reply)
    }

    pub(crate) fn shard_registry(&self) -> &Arc<ShardRegistry> {
        &self.shard_registry
    }

    pub(crate) fn arbiters(&self) -> Option<&ArbiterPool> {
        self.arbiters.as_deref()
    }
}

#[async_trait]
impl ShardExecutor for StreamWorker {
    async fn build(&self, build: BuildRequest) -> Result<()> {
        self.shard_registry.build(build).await
    }

    fn inject(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier) {
        self.shard_registry.inject(attempt, jobs, barrier);
    }

    fn orphan(&self) {
        self.shard_registry.is_orphaned.send_replace(true);
    }

    fn adopt(&self, lead: u64, _jobs: Vec<JobId>) {
        self.shard_registry.entries().lead = lead;
        self.shard_registry.is_orphaned.send_replace(false);
    }

    fn cancel_jobs(&self, jobs: &[JobId]) {
        self.shard_registry.cancel_jobs(jobs);
    }

    async fn reset(&self, jobs: Vec<JobId>) {
        self.shard_registry.reset(jobs).await;
    }
}

impl DmlSink for StreamWorker {
    fn write(&self, changes: Vec<(ObjectId, DmlChanges)>) -> BoxFuture<'_, Result<WriteReceipt>> {
        Box::pin(async move { self.shard_registry.write(changes).await })
    }

    fn watch_sink(&self, call: SinkWatchCall) -> BoxFuture<'_, Result<SinkWatchReply>> {
        Box::pin(async move { self.serve_sink_watch(call)?.ok_or_else(sink_watch::lost) })
    }
}

impl ShardRegistry {
    /// Ends all shards of jobs and drops their uncommitted writes. Idempotent.
    pub async fn reset(&self, jobs: Vec<JobId>) {
        let (tables, uploads) = {
            let mut registry = self.entries();
            let tables: Vec<TableId> = jobs
                .iter()
                .filter_map(|j| registry.jobs.get(j))
                .flat_map(|e| e.job.table_ids())
                .collect();
            let leaving: BTreeSet<&JobId> = jobs.iter().collect();
            let mut domains: BTreeSet<DomainId> =
                jobs.iter().filter_map(|j| registry.jobs.get(j)).map(|e| e.domain).collect();
            // Uploads of the domain would commit what is being dropped. A domain goes on if only a
            // job that waits to be attached leaves.
            for (_, entry) in registry.jobs.iter().filter(|(id, _)| !leaving.contains(id)) {
                domains.remove(&entry.domain);
            }
            let uploads: Vec<_> = domains
                .iter()
                .filter_map(|d| registry.domains.remove(d))
                .filter_map(|d| d.uploads.map(|u| u.stop()))
                .collect();
            (tables, uploads)
        };
        self.abandon(&jobs).await;
        for ended in uploads {
            // Ends at its next await.
            ended.cancelled().await;
        }
        self.store().discard(&tables);
    }

    /// Statistics by job.
    pub fn stats(&self) -> StatsByJob {
        let is_upgrading = self.config().catalog.borrow().is_upgrading();
        let registry = self.entries();
        let mut stats = StatsByJob::new();
        for fragment in registry.fragments.values() {
            let job = stats.entry(fragment.job).or_default();
            fragment
                .shards
                .iter()
                .for_each(|s| add_to_job(job, &s.stats, fragment.is_entry, fragment.is_output));
            fragment.shards.iter().for_each(|s| job.backfill.merge(*s.stats.backfill.lock()));
            job.is_over_budget &= !is_upgrading;
        }
        stats
    }

    pub fn shards(&self) -> Vec<ShardDetail> {
        let registry = self.entries();
        let mut details = Vec::new();
        for fragment in registry.fragments.values() {
            details.extend(fragment.shards.iter().map(|s| ShardDetail {
                node: self.config().node,
                job: fragment.job,
                shard: s.shard,
                operators: fragment.operators.clone(),
                arbiter: s.arbiter,
                rows_in: get(&s.stats.rows_in),
                rows_out: get(&s.stats.rows_out),
                busy_micros: get(&s.stats.busy_nanos) / 1000,
                blocked_micros: get(&s.stats.blocked_nanos) / 1000,
                queued: get(&s.stats.queued),
                state_bytes: get(&s.stats.state_bytes),
                epoch: Epoch(get(&s.stats.epoch)),
                parts: s.stats.operators.iter().map(|o| o.detail()).collect(),
            }));
        }
        details
    }
}

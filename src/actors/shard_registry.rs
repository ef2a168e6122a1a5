//! The registry of this node's jobs and shards, and the link between them and meta.
//!
//! Shards report barriers, failures and new rows here and look up their receivers; meta's commands
//! are executed here. One lock guards the entries. It is never held across an await, and messages
//! are posted under it only where their order matters (barriers).
//! Invariant: a job's shards are either all registered or none is.

use crate::backfill_throttle::BackfillBudget;
use crate::chain::ShardFailure;
use crate::collector::{BarrierCollector, CollectedBarrier};
use crate::credit::ChannelCredits;
use crate::dispatch::{ChannelSender, EdgeDispatcher, is_connected};
use crate::dml::{DmlQueue, PendingWrite};
use crate::exchange::RemoteExchange;
use crate::host::TaskHost;
use crate::input::SourceStats;
use crate::memory::StateMemory;
use crate::message::{InjectedBarrier, MailboxMessage, ShardAddress};
use crate::sink_delivery::SinkStats;
use crate::stats::ShardStats;
use crate::uploads::{CheckpointUpload, CheckpointUploader};
use crate::worker::WorkerConfig;
use arrow::datatypes::SchemaRef;
use eddyline_env::clock;
use eddyline_protocol::backfill::JobOptions;
use eddyline_protocol::control::ExecutorEvent;
use eddyline_protocol::{
    Barrier, BarrierMutation, ConnectorSpec, Edge, EdgeFrom, Job, VersionDelta,
};
use eddyline_store::Store;
use eddyline_types::{
    DomainId, EdgeId, Epoch, Error, FragmentId, JobId, ObjectId, Result, ShardId, TableId,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Row IDs that one reservation covers.
const ROW_ID_BLOCK: u64 = 1 << 30;

/// A shard has passed a barrier.
pub struct BarrierAck {
    /// The barrier's domain.
    pub domain: DomainId,
    /// The domain's build attempt.
    pub attempt: u64,
    /// The barrier's epoch.
    pub epoch: Epoch,
    pub shard: ShardId,
    /// Rows that entered the domain at this shard.
    pub rows: u64,
    /// The shard has finished its backfill.
    pub is_backfilled: bool,
    /// The next barrier must include the shard's job.
    pub is_awake: bool,
}

/// A registered local shard.
pub struct ShardEntry {
    pub shard: ShardId,
    /// Its mailbox.
    pub post: Arc<dyn ShardAddress>,
    /// It has no input channels, so barriers are injected into it.
    pub is_root: bool,
    pub stop: CancellationToken,
    /// When set, the shard only forwards barriers.
    pub is_cancelled: Arc<AtomicBool>,
    /// Fires when the task has exited and released its resources.
    pub ended: CancellationToken,
    pub stats: Arc<ShardStats>,
    pub arbiter: u32,
    /// The epoch at which its backfill finished; 0: not yet.
    pub backfilled_at: AtomicU64,
    /// Why it ended, if it failed.
    pub failure: Arc<Mutex<Option<ShardFailure>>>,
    /// Sends changed options to its connector, if any.
    pub options: watch::Sender<ConnectorSpec>,
    /// Split progress, if it reads a source.
    pub source: Option<(ObjectId, Arc<SourceStats>)>,
    /// Delivery progress, if it is a sink.
    pub sink: Option<Arc<SinkStats>>,
}

/// How to send to a local or remote shard.
pub struct ShardRoute {
    /// The shard's position.
    pub index: u32,
    pub post: Arc<dyn ShardAddress>,
    /// Its number of each channel, by edge and sending shard.
    pub channels: BTreeMap<(EdgeId, u32), u32>,
}

/// A registered fragment.
pub struct FragmentEntry {
    pub job: JobId,
    /// Output schema.
    pub schema: SchemaRef,
    /// Head and chain, for display.
    pub operators: String,
    /// Whether it reads another job's table.
    pub is_backfill: bool,
    /// Rows enter the job here.
    pub is_entry: bool,
    /// Rows leave the job here.
    pub is_output: bool,
    /// Its shards on this node.
    pub shards: Vec<Arc<ShardEntry>>,
    /// All its shards, by position.
    pub routes: Vec<ShardRoute>,
}

/// A registered job.
pub struct JobEntry {
    pub job: Arc<Job>,
    pub domain: DomainId,
    /// The domain's build attempt.
    pub attempt: u64,
    /// The attempt that created its shards. Remote messages for another attempt are discarded.
    pub built_by: u64,
    /// The generation of its epochs.
    pub generation: u64,
    /// The last barrier that was sent to it. After a split, `domain` is out of date until the next
    /// one.
    pub last_barrier: Epoch,
    /// The last barrier that one of its shards has acknowledged as awake.
    pub awake_at: Epoch,
    /// The last barrier that has found one of its shards still reading a snapshot.
    pub backfilling_at: Epoch,
    /// It lags, and runs in another domain than its inputs.
    pub is_apart: bool,
    /// Whether `build` has returned.
    pub is_built: bool,
    /// The queue of a table's statements.
    pub dml: Option<Arc<DmlQueue>>,
}

/// A domain's barriers and uploads.
pub struct DomainEntry {
    /// Barriers in flight.
    pub collector: BarrierCollector,
    /// Checkpoints being uploaded.
    pub uploads: Option<CheckpointUploader>,
}

/// The jobs, fragments and domains that run on this node.
#[derive(Default)]
pub struct RegistryEntries {
    pub jobs: BTreeMap<JobId, JobEntry>,
    pub fragments: BTreeMap<FragmentId, FragmentEntry>,
    pub domains: BTreeMap<DomainId, DomainEntry>,
    /// Acknowledgements of barriers that arrived from remote shards before meta injected them here.
    early: Vec<BarrierAck>,
    /// Transactions that wait for a barrier.
    pub writes: Vec<PendingWrite>,
    pub tenures: BTreeMap<JobId, crate::dml::WriteTenure>,
    /// Meta knows that the row IDs below this one are taken; 0: it takes no reservations.
    pub reserved_row_ids: u64,
    /// The number of the coordinator that leads this node; 0 outside a cluster.
    pub lead: u64,
}

impl RegistryEntries {
    pub fn fragments_of(&self, job: JobId) -> impl Iterator<Item = &FragmentEntry> {
        self.jobs
            .get(&job)
            .into_iter()
            .flat_map(|entry| &entry.job.graph.fragments)
            .filter_map(|fragment| self.fragments.get(&fragment.id))
    }

    /// Unregisters a job and returns its shards.
    pub fn remove(&mut self, job: JobId) -> Vec<Arc<ShardEntry>> {
        let Some(entry) = self.jobs.remove(&job) else { return Vec::new() };
        if let Some(queue) = &entry.dml {
            queue.close();
            self.tenures.entry(job).and_modify(|tenure| {
                tenure.last_barrier = tenure.last_barrier.max(entry.last_barrier)
            });
        }
        self.writes.retain(|write| write.jobs().all(|written| written != job));
        entry
            .job
            .graph
            .fragments
            .iter()
            .filter_map(|fragment| self.fragments.remove(&fragment.id))
            .flat_map(|f| f.shards)
            .collect()
    }

    /// The fragments that feed a job, its own included.
    pub fn senders_of<'a>(
        &'a self,
        job: &'a Job,
    ) -> impl Iterator<Item = (&'a FragmentId, &'a FragmentEntry)> {
        job.graph.edges.iter().filter_map(|edge| match &edge.from {
            EdgeFrom::Fragment(from) => self.fragments.get_key_value(from),
            EdgeFrom::Relation(_) => None,
        })
    }

    /// Has the skipped jobs that feed a barrier's jobs relay it, so that all inputs align.
    fn relay(&self, jobs: &[JobId], injected: &Arc<InjectedBarrier>) {
        let mut readers: BTreeMap<FragmentId, BTreeSet<JobId>> = BTreeMap::new();
        for entry in jobs.iter().filter_map(|job| self.jobs.get(job)).filter(|job| !job.is_apart) {
            for (id, _) in self
                .senders_of(&entry.job)
                .filter(|(_, sender)| jobs.binary_search(&sender.job).is_err())
            {
                readers.entry(*id).or_default().insert(entry.job.id);
            }
        }
        for (fragment, readers) in readers {
            let readers: Arc<[JobId]> = readers.into_iter().collect();
            self.fragments[&fragment].shards.iter().for_each(|shard| {
                shard.post.post(MailboxMessage::Relay(injected.clone(), readers.clone()))
            });
        }
    }

    /// Whether a job is here, and its shards are those of this build.
    pub fn is_built_by(&self, job: JobId, attempt: u64) -> bool {
        self.jobs.get(&job).is_some_and(|entry| entry.built_by == attempt)
    }

    /// Whether all backfills of a job were complete at an epoch; a job without any is.
    fn is_backfilled(&self, job: JobId, epoch: Epoch) -> bool {
        let mut backfills =
            self.fragments_of(job).filter(|f| f.is_backfill).flat_map(|f| &f.shards);
        backfills.all(
            |s| matches!(s.backfilled_at.load(Ordering::Acquire), at if at > 0 && at <= epoch.0),
        )
    }
}

/// Owns the shards of a node and reports their progress to meta.
pub struct ShardRegistry {
    store: Store,
    config: WorkerConfig,
    events: mpsc::UnboundedSender<ExecutorEvent>,
    host: Box<dyn TaskHost>,
    registry: Mutex<RegistryEntries>,
    pub(crate) exchange: RemoteExchange,
    /// Memory for the state of all shards.
    pub(crate) memory: Arc<StateMemory>,
    pub(crate) backfill_budget: Arc<BackfillBudget>,
    /// Changes whenever jobs were built: DML for a job that is being rebuilt waits for it.
    pub(crate) built: watch::Sender<u64>,
    /// The node has lost its leader, and its jobs may be running elsewhere by now.
    pub(crate) is_orphaned: watch::Sender<bool>,
    /// Above every row ID that this node has given out.
    pub(crate) next_row_id: Arc<AtomicU64>,
}

impl ShardRegistry {
    /// An empty registry. `events` needs no bound: each barrier in flight causes a bounded number.
    pub fn new(
        store: Store,
        config: WorkerConfig,
        events: mpsc::UnboundedSender<ExecutorEvent>,
        host: Box<dyn TaskHost>,
    ) -> Arc<Self> {
        let memory = StateMemory::new(config.state_bytes);
        let backfill_budget = BackfillBudget::new(config.backfill_bytes);
        let exchange = RemoteExchange::new(config.directory.clone());
        Arc::new(ShardRegistry {
            store,
            config,
            events,
            host,
            registry: Mutex::default(),
            exchange,
            memory,
            backfill_budget,
            built: watch::channel(0).0,
            is_orphaned: watch::channel(false).0,
            next_row_id: Arc::default(),
        })
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn config(&self) -> &WorkerConfig {
        &self.config
    }

    pub fn host(&self) -> &dyn TaskHost {
        self.host.as_ref()
    }

    /// A job's current options. It may reach this node before its catalog entry does.
    pub fn options_of(&self, job: JobId) -> JobOptions {
        let current = self.config.catalog.borrow().jobs.get(&job).map(|job| job.options);
        current
            .or_else(|| self.entries().jobs.get(&job).map(|entry| entry.job.options))
            .unwrap_or_default()
    }

    /// The share of a job's resource group, if that limits its CPU time.
    pub fn cpu_share_of(&self, job: JobId) -> Option<Arc<eddyline_ledger::GroupShare>> {
        let catalog = self.config.catalog.borrow();
        let name = catalog.group_of_job(job)?;
        let limits =
            Some(catalog.resource_groups.limits_of(name)).filter(|of| of.cpu_percent.is_some())?;
        let share = eddyline_ledger::MemoryLedger::global().group(name);
        share.set_limits(limits.cpu_percent, limits.memory_percent);
        Some(share)
    }

    /// A job's `backfill_rate_limit`, while it is a pending replacement.
    pub fn replacement_rate_limit(&self, job: JobId) -> Option<u64> {
        let is_pending = |catalog: &eddyline_protocol::Catalog| {
            // The build may have overtaken the catalog.
            !catalog.jobs.contains_key(&job)
                || catalog.staged.get(&job.into()).is_some_and(|staging| staging.replaces.is_some())
        };
        let is_pending = is_pending(&self.config.catalog.borrow());
        is_pending.then(|| self.options_of(job).backfill_rate_limit).flatten()
    }

    /// Locks the entries.
    pub fn entries(&self) -> parking_lot::MutexGuard<'_, RegistryEntries> {
        self.registry.lock()
    }

    pub(crate) fn report(&self, event: ExecutorEvent) {
        // The receiver is closed during shutdown.
        let _ = self.events.send(event);
    }

    /// Precedes an effect on another system.
    pub(crate) async fn wait_for_leader(&self) {
        // The sender lives as long as `self`.
        self.is_orphaned.subscribe().wait_for(|is_orphaned| !is_orphaned).await.ok();
    }

    /// Notifies meta that a job has new rows.
    pub fn wake(&self, job: JobId) {
        self.report(ExecutorEvent::Wake { job, after: None });
    }

    /// The dispatcher of an edge for one shard; `None` if the receiving job was dropped
    /// concurrently.
    pub fn connect(
        &self,
        edge: &Edge,
        from: ShardId,
        senders: u32,
    ) -> Result<Option<EdgeDispatcher>> {
        let registry = self.registry.lock();
        let sender = registry
            .fragments
            .get(&from.fragment)
            .ok_or_else(|| Error::internal(format!("fragment {} is gone", from.fragment)))?;
        let Some(receiver) = registry.fragments.get(&edge.to) else { return Ok(None) };
        let receivers = receiver.routes.len() as u32;
        let mut budget = self.config.budget;
        if sender.job == receiver.job
            && registry
                .jobs
                .get(&receiver.job)
                .is_some_and(|entry| entry.job.graph.vector_index().is_some())
        {
            budget.rows = budget.rows.min(eddyline_operators::models::vector_index::BUILD_ROWS);
        }
        let mut channel_senders = Vec::new();
        for route in receiver
            .routes
            .iter()
            .filter(|s| is_connected(&edge.dispatch, from.index, senders, s.index, receivers))
        {
            let channel = route.channels.get(&(edge.id, from.index)).ok_or_else(|| {
                Error::internal(format!(
                    "shard {}/{} does not know edge {} from {from}",
                    edge.to, route.index, edge.id
                ))
            })?;
            channel_senders.push(ChannelSender::new(
                route.index,
                *channel,
                route.post.clone(),
                ChannelCredits::new(budget),
            ));
        }
        EdgeDispatcher::new(
            edge.clone(),
            receiver.job,
            &sender.schema,
            channel_senders,
            from.index,
            receivers,
        )
        .map(Some)
    }

    /// Sends a barrier into the shards of jobs that have no input channels. `jobs` ascend.
    pub fn inject(self: &Arc<Self>, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier) {
        let mut registry = self.registry.lock();
        if let Some(missing) =
            jobs.iter().find(|j| !registry.jobs.get(j).is_some_and(|e| e.is_built))
        {
            let (missing, domain) = (*missing, barrier.domain);
            let known =
                registry.domains.get(&domain).is_some_and(|d| d.collector.attempt == attempt);
            drop(registry);
            if known {
                let error = Error::internal(format!(
                    "barrier {} for job {missing}, which is not built",
                    barrier.epoch
                ));
                self.fail_domain(domain, attempt, missing, "Worker".into(), error);
            }
            return;
        }
        let deferred = registry.release_writes(&jobs, barrier.epoch, |job, advisory_locks| {
            self.report(ExecutorEvent::Conditions {
                attempt,
                job,
                epoch: barrier.epoch,
                advisory_locks,
            })
        });
        let mut left = BTreeSet::new();
        for job in jobs.iter() {
            if let Some(entry) = registry.jobs.get_mut(job) {
                left.extend(Some(entry.domain).filter(|domain| *domain != barrier.domain));
                (entry.domain, entry.attempt, entry.last_barrier) =
                    (barrier.domain, attempt, barrier.epoch);
            }
        }
        // Domains that were merged into this one had no barrier or upload in flight.
        for domain in left {
            if registry.jobs.values().all(|entry| entry.domain != domain) {
                registry.domains.remove(&domain);
            }
        }
        deferred.into_iter().for_each(|write| self.enqueue(&mut registry, write));
        let shards: Vec<_> = jobs
            .iter()
            .flat_map(|job| registry.fragments_of(*job))
            .flat_map(|f| &f.shards)
            .cloned()
            .collect();
        let RegistryEntries { domains, early, .. } = &mut *registry;
        let domain = domains.entry(barrier.domain).or_insert_with(|| DomainEntry {
            collector: BarrierCollector::new(attempt),
            uploads: None,
        });
        if domain.collector.attempt != attempt {
            *domain = DomainEntry { collector: BarrierCollector::new(attempt), uploads: None };
        }
        if domain.collector.is_failed() {
            return;
        }
        let injected = Arc::new(InjectedBarrier {
            attempt,
            barrier,
            injected_nanos: clock::monotonic_nanos(),
        });
        let epoch = injected.barrier.epoch;
        let mut done = domain.collector.expect(
            injected.clone(),
            jobs.clone(),
            shards.iter().map(|s| s.shard).collect(),
        );
        // Meta injects barriers in order, so older acknowledgements belong to an earlier build.
        for passed in early
            .extract_if(.., |p| p.epoch <= epoch)
            .filter(|p| p.epoch == epoch && p.attempt == attempt)
        {
            done.extend(domain.collector.passed(epoch, passed.shard, passed.rows));
        }
        registry.relay(&jobs, &injected);
        for root in shards.iter().filter(|s| s.is_root) {
            root.post.post(MailboxMessage::Inject(injected.clone()));
        }
        self.collected(&mut registry, done);
    }

    /// The mailbox for a remote message, if the shard was created by that build attempt.
    pub(crate) fn mailbox(&self, built_by: u64, shard: ShardId) -> Option<Arc<dyn ShardAddress>> {
        let registry = self.registry.lock();
        let fragment = registry.fragments.get(&shard.fragment)?;
        registry.jobs.get(&fragment.job).filter(|entry| entry.built_by == built_by)?;
        fragment.shards.iter().find(|s| s.shard == shard).map(|s| s.post.clone())
    }

    /// Cancels the work of dropped jobs, so that it does not delay the barrier that stops their
    /// shards.
    pub fn cancel_jobs(&self, jobs: &[JobId]) {
        let registry = self.registry.lock();
        for shard in jobs.iter().flat_map(|job| registry.fragments_of(*job)).flat_map(|f| &f.shards)
        {
            shard.is_cancelled.store(true, Ordering::Relaxed);
        }
    }

    /// Records whether a barrier finds a shard reading its snapshot. Returns whether that is known
    /// of any shard of the job. The job then becomes visible only with a checkpoint from this epoch
    /// on.
    pub fn note_backfilling(&self, job: JobId, epoch: Epoch, is_reading: bool) -> bool {
        self.registry.lock().jobs.get_mut(&job).is_some_and(|entry| {
            if is_reading {
                entry.backfilling_at = entry.backfilling_at.max(epoch);
            }
            entry.backfilling_at >= epoch
        })
    }

    /// Records a shard's barrier acknowledgement.
    pub fn passed(self: &Arc<Self>, passed: BarrierAck) {
        let mut registry = self.registry.lock();
        if passed.is_awake
            && let Some(job) =
                registry.fragments.get(&passed.shard.fragment).map(|fragment| fragment.job)
        {
            registry
                .jobs
                .entry(job)
                .and_modify(|entry| entry.awake_at = entry.awake_at.max(passed.epoch));
        }
        if passed.is_backfilled
            && let Some(shard) = registry
                .fragments
                .get(&passed.shard.fragment)
                .and_then(|f| f.shards.iter().find(|s| s.shard == passed.shard))
        {
            let _ = shard.backfilled_at.compare_exchange(
                0,
                passed.epoch.0,
                Ordering::AcqRel,
                Ordering::Acquire,
            );
        }
        let domain = registry
            .domains
            .get_mut(&passed.domain)
            .filter(|d| d.collector.attempt == passed.attempt);
        match domain.filter(|d| d.collector.newest >= passed.epoch) {
            Some(domain) => {
                let done = domain.collector.passed(passed.epoch, passed.shard, passed.rows);
                self.collected(&mut registry, done);
            }
            None => registry.early.push(passed),
        }
    }

    fn collected(self: &Arc<Self>, registry: &mut RegistryEntries, done: Vec<CollectedBarrier>) {
        for CollectedBarrier { injected, jobs, rows } in done {
            self.reserve_row_ids(registry);
            let (barrier, attempt) = (&injected.barrier, injected.attempt);
            let seconds = (clock::monotonic_nanos() - injected.injected_nanos) as f64 / 1e9;
            metrics::histogram!("eddyline_barrier_latency_seconds").record(seconds);
            let backfilled = jobs
                .iter()
                .copied()
                .filter(|j| registry.is_backfilled(*j, barrier.epoch))
                .collect();
            let awake = jobs
                .iter()
                .copied()
                .filter(|job| {
                    registry.jobs.get(job).is_some_and(|entry| entry.awake_at >= barrier.epoch)
                })
                .collect();
            self.report(ExecutorEvent::Collected {
                domain: barrier.domain,
                attempt,
                epoch: barrier.epoch,
                backfilled,
                rows,
                awake,
            });
            if let Some(BarrierMutation::Drop { jobs: dropped }) = barrier.mutation.as_deref() {
                self.store.release(
                    dropped
                        .iter()
                        .filter_map(|job| registry.jobs.get(job))
                        .flat_map(|e| e.job.table_ids()),
                );
                // Their shards exit by themselves; only the entries are removed here.
                dropped.iter().for_each(|job| drop(registry.remove(*job)));
            }
            if !barrier.writes_state() {
                continue;
            }
            let tables: Vec<TableId> = jobs
                .iter()
                .filter_map(|j| registry.jobs.get(j))
                .flat_map(|e| e.job.table_ids())
                .collect();
            let job = jobs.first().copied().unwrap_or_default();
            if let Some(domain) = registry.domains.get_mut(&barrier.domain) {
                let uploads = domain.uploads.get_or_insert_with(|| {
                    CheckpointUploader::start(self, barrier.domain, attempt)
                });
                uploads.push(CheckpointUpload {
                    epoch: barrier.epoch,
                    tables,
                    job,
                    is_spill: !barrier.is_checkpoint(),
                });
            }
        }
    }

    fn reserve_row_ids(&self, registry: &mut RegistryEntries) {
        let next = self.next_row_id.load(Ordering::Relaxed);
        if (1..next).contains(&registry.reserved_row_ids) {
            registry.reserved_row_ids = next.saturating_add(ROW_ID_BLOCK);
            self.report(ExecutorEvent::RowIds { below: registry.reserved_row_ids });
        }
    }

    /// A checkpoint's files are durable.
    pub fn uploaded(&self, domain: DomainId, attempt: u64, epoch: Epoch, delta: VersionDelta) {
        let registry = self.registry.lock();
        if registry
            .domains
            .get(&domain)
            .is_some_and(|d| d.collector.attempt == attempt && !d.collector.is_failed())
        {
            self.report(ExecutorEvent::Uploaded { domain, attempt, epoch, delta });
        }
    }

    /// Reports to meta that a checkpoint upload is stalled.
    pub fn stalled(&self, domain: DomainId, attempt: u64, error: Error) {
        tracing::warn!(%domain, %error, "could not upload checkpoint; retrying");
        metrics::counter!("eddyline_upload_retries_total").increment(1);
        self.report(ExecutorEvent::Stalled { domain, attempt, error });
    }

    /// Handles a shard failure. During the build, `build` returns it and meta learns only its job;
    /// afterwards it is reported to meta, once per attempt.
    pub fn failed(&self, job: JobId, failure: &ShardFailure) {
        let registry = self.registry.lock();
        let Some(entry) = registry.jobs.get(&job) else { return };
        let (domain, attempt, is_built) = (entry.domain, entry.attempt, entry.is_built);
        drop(registry);
        if is_built {
            self.fail_domain(domain, attempt, job, failure.operator.clone(), failure.error.clone());
        } else if !self.config.catalog.borrow().is_upgrading() {
            self.report(ExecutorEvent::StartFailed { attempt, job });
        }
    }

    /// Asks meta to detach a job. `false`: it reads no other job, so there is nothing to detach it
    /// from.
    pub fn operator_failed(&self, job: JobId, failure: &ShardFailure) -> bool {
        let registry = self.registry.lock();
        let Some(entry) = registry
            .jobs
            .get(&job)
            .filter(|e| e.is_built && e.job.graph.backfills().next().is_some())
        else {
            return false;
        };
        let (operator, error) = (failure.operator.clone(), failure.error.clone());
        self.report(ExecutorEvent::OperatorFailed {
            domain: entry.domain,
            attempt: entry.attempt,
            job,
            operator,
            error,
        });
        true
    }

    /// Reports a domain's first failure to meta.
    pub fn fail_domain(
        &self,
        domain: DomainId,
        attempt: u64,
        job: JobId,
        operator: String,
        error: Error,
    ) {
        let mut registry = self.registry.lock();
        let Some(entry) = registry.domains.get_mut(&domain) else { return };
        if entry.collector.attempt != attempt || !entry.collector.fail() {
            return;
        }
        tracing::warn!(%domain, attempt, %job, operator, %error, "a domain failed");
        metrics::counter!("eddyline_domain_failures_total").increment(1);
        self.report(ExecutorEvent::Failed { domain, attempt, job, operator, error });
    }
}

//! The handle of the meta service: plain async methods, no Raft or channel types.

mod bootstrap;
mod compaction;
mod nodes;
mod reads;

use crate::cluster::feed;
use crate::cluster::leader::{LeaderClient, follow_state};
use crate::cluster::member::{MemberService, MetaMember};
use crate::cluster::read_lease::ReadLease;
use crate::command::NewRelation;
use crate::coordinator::{BarrierCoordinator, CoordinatorConfig, MetaReply};
use crate::driver::{CoordinatorDriver, OWN_NODE, QueuedMetaRequest, VersionSink, now};
use crate::epochs;
use crate::lock::DirectoryLock;
use crate::raft::{RaftNode, RaftSettings};
use crate::request::{INTERRUPTED, MetaRequest, MetaResponse};
use crate::state::MetaState;
use crate::status::{BarrierRecord, MetaStatus};
use crate::upgrade;
use eddyline_env::{clock, spawn};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{ExecutorEvent, ShardExecutor};
use eddyline_protocol::{Catalog, Frontiers, StoreVersion};
use eddyline_rpc::RpcTransport;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, Result, SqlState};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const REQUEST_QUEUE_CAPACITY: usize = 1024;
/// Timeout of requests that need no work from a domain.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// Barriers, checkpoints, failures.
    pub coordinator: CoordinatorConfig,
    /// The Raft group.
    pub raft: RaftSettings,
    /// Shards of parallel fragments of new jobs.
    pub parallelism: u32,
    /// Epochs serve as commit timestamps: after a restart, barriers wait until the clock has passed
    /// the reserved range.
    pub epochs_tell_time: bool,
}

impl Default for MetaConfig {
    fn default() -> Self {
        MetaConfig {
            coordinator: CoordinatorConfig::default(),
            raft: RaftSettings::default(),
            parallelism: 1,
            epochs_tell_time: false,
        }
    }
}

/// A node's handle of the meta service. Cheap to clone.
#[derive(Clone)]
pub struct MetaHandle {
    inner: Arc<MetaInner>,
}

struct MetaInner {
    /// This node; 0: standalone.
    node: NodeId,
    /// The member of the Raft group in this process, if there is one.
    raft: Option<Arc<RaftNode>>,
    state: watch::Receiver<Arc<MetaState>>,
    config: MetaConfig,
    transport: MetaTransport,
    unstarted: Mutex<Option<mpsc::Receiver<QueuedMetaRequest>>>,
    frontiers: watch::Sender<Arc<Frontiers>>,
    catalog: watch::Receiver<Arc<Catalog>>,
    ready: watch::Sender<bool>,
    halted: watch::Sender<Option<Error>>,
    /// In a cluster: the number of commands whose effects are visible to local readers.
    applied: watch::Sender<u64>,
    /// `None` outside a cluster.
    read_lease: Option<ReadLease>,
    _lock: DirectoryLock,
}

/// How requests reach the coordinator.
enum MetaTransport {
    /// Standalone: a channel within this process.
    Local(mpsc::Sender<QueuedMetaRequest>),
    /// Cluster: RPC to the leader.
    Leader(Arc<LeaderClient>),
    /// A backup that is open read-only has no coordinator.
    ReadOnly,
}

/// A node's identity and role in its cluster.
#[derive(Clone, Debug)]
pub struct ClusterMembership {
    /// Name of the cluster, for handshakes.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// It is a member of the Raft group.
    pub is_member: bool,
    /// It bootstraps the Raft group if its disk is empty.
    pub founds: bool,
    /// Its advertised address.
    pub address: String,
    /// How members reach each other.
    pub transport: RpcTransport,
}

impl MetaHandle {
    /// Locks the data directory, opens log and snapshot below it and waits until this node leads. A
    /// second process on the same directory, a directory that cannot be written and damaged files
    /// are errors that say so in one line.
    pub async fn open(dir: &Path, config: MetaConfig) -> Result<MetaHandle> {
        let lock = DirectoryLock::acquire(dir)?;
        let raft = Arc::new(RaftNode::open(&dir.join("meta"), config.raft.clone()).await?);
        let term = raft.await_leadership().await?;
        raft.lead(term).await?;
        let (requests, unstarted) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let handle = MetaHandle::new(
            NodeId::default(),
            raft.state(),
            Some(raft),
            config,
            MetaTransport::Local(requests),
            lock,
        );
        *handle.inner.unstarted.lock() = Some(unstarted);
        Ok(handle)
    }

    /// Serves the state of a backup, which never changes.
    pub fn open_backup(dir: &Path, config: MetaConfig, backup: MetaState) -> Result<MetaHandle> {
        let state = upgrade::finished(MetaState { nodes: BTreeMap::new(), ..backup });
        let lock = DirectoryLock::acquire(dir)?;
        Ok(MetaHandle::new(
            NodeId::default(),
            watch::channel(Arc::new(state)).1,
            None,
            config,
            MetaTransport::ReadOnly,
            lock,
        ))
    }

    fn new(
        node: NodeId,
        state: watch::Receiver<Arc<MetaState>>,
        raft: Option<Arc<RaftNode>>,
        config: MetaConfig,
        transport: MetaTransport,
        lock: DirectoryLock,
    ) -> Self {
        let applied = watch::channel(0).0;
        let read_lease = match &transport {
            MetaTransport::Leader(leader) => {
                Some(ReadLease::new(node, leader.clone(), state.clone(), applied.subscribe()))
            }
            MetaTransport::Local(_) | MetaTransport::ReadOnly => None,
        };
        let inner = MetaInner {
            node,
            read_lease,
            catalog: watch_catalog(state.clone()),
            state,
            raft,
            config,
            transport,
            unstarted: Mutex::new(None),
            frontiers: watch::channel(Arc::default()).0,
            ready: watch::channel(false).0,
            halted: watch::channel(None).0,
            applied,
            _lock: lock,
        };
        MetaHandle { inner: Arc::new(inner) }
    }

    /// Joins a cluster. A Raft member also returns the RPC handler to serve; any other node follows
    /// the state feed.
    pub async fn in_cluster(
        dir: &Path,
        config: MetaConfig,
        leader: Arc<LeaderClient>,
        membership: ClusterMembership,
    ) -> Result<(MetaHandle, Option<MemberService>)> {
        let lock = DirectoryLock::acquire(dir)?;
        let (raft, state, service) = if membership.is_member {
            let node = u64::from(membership.node.0);
            let founds =
                membership.founds.then(|| BTreeMap::from([(node, membership.address.clone())]));
            let settings = RaftSettings {
                node,
                cluster: membership.cluster,
                transport: membership.transport,
                founds,
                has_others: true,
                ..config.raft.clone()
            };
            let raft = Arc::new(RaftNode::open(&dir.join("meta"), settings).await?);
            let member = MetaMember::start(raft.clone(), config.coordinator.clone());
            (Some(raft.clone()), raft.state(), Some(member.service()))
        } else {
            let (sender, state) = watch::channel(Arc::default());
            spawn::task("feed", feed::follow(leader.clone(), sender));
            (None, state, None)
        };
        spawn::task("leader-known", follow_state(state.clone(), leader.clone()));
        Ok((
            MetaHandle::new(
                membership.node,
                state,
                raft,
                config,
                MetaTransport::Leader(leader),
                lock,
            ),
            service,
        ))
    }

    /// Installs each committed version in the store and publishes its frontiers. For nodes without
    /// a coordinator; runs while the state can change.
    pub async fn apply_versions(&self, store: impl VersionSink) {
        let mut state = self.inner.state.clone();
        let mut applied: Arc<MetaState> = Arc::default();
        loop {
            let now = state.borrow_and_update().clone();
            let changed =
                now.catalog.jobs.changes_since(&applied.catalog.jobs).filter_map(|(_, job)| job);
            changed.flat_map(|job| job.tables()).for_each(|table| store.register(&table));
            now.catalog.replaced.values().for_each(|old| store.register(&old.table));
            store.install(now.version.clone());
            // Publish frontiers only after installing the files that they need.
            let mut frontiers = Frontiers::clone(&self.frontiers());
            now.advance_frontiers(&applied, &mut frontiers);
            self.inner.frontiers.send_if_modified(|old| {
                let is_new = **old != frontiers;
                if is_new {
                    *old = Arc::new(frontiers);
                }
                is_new
            });
            self.inner.ready.send_if_modified(|ready| !std::mem::replace(ready, true));
            self.inner.applied.send_replace(now.commands);
            applied = now;
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    pub fn is_standalone(&self) -> bool {
        !matches!(self.inner.transport, MetaTransport::Leader(_))
    }

    /// The identity of the cluster; 0: it has none yet.
    pub fn cluster(&self) -> u64 {
        self.state().cluster
    }

    /// The key of the cluster's secrets.
    pub fn key(&self) -> Vec<u8> {
        self.state().key.clone()
    }

    /// The number of coordinator starts, including this one. Tells which of two copies of a data
    /// directory was used longer.
    pub fn leads(&self) -> u64 {
        self.state().leads
    }

    /// The node that holds a running table's DML queue.
    pub async fn dml_node_of(&self, job: JobId) -> Result<Option<NodeId>> {
        match self.send_request(MetaRequest::DmlNodeOf { job }, Some(REQUEST_TIMEOUT)).await? {
            MetaResponse::Queue(node) => Ok(node),
            _ => Err(unexpected_response()),
        }
    }

    /// Starts the coordinator, which builds the existing jobs. `store` must have been opened with
    /// [`MetaHandle::version`]. The events need no bound: they are few for each barrier in flight.
    /// To be called once.
    pub async fn start(
        &self,
        executor: Arc<dyn ShardExecutor>,
        events: mpsc::UnboundedReceiver<ExecutorEvent>,
        store: impl VersionSink,
    ) -> Result<()> {
        let requests = self
            .inner
            .unstarted
            .lock()
            .take()
            .ok_or_else(|| Error::internal("meta was started twice"))?;
        let raft = self
            .inner
            .raft
            .clone()
            .ok_or_else(|| Error::internal("only a Raft member can run the coordinator"))?;
        let term = raft.await_leadership().await?;
        if let Some(change) = upgrade::finish(&self.state()) {
            self.write_at_start(change).await?;
        }
        let state = self.state();
        // Readers may scan the tables of jobs that do not run.
        let tables = state.catalog.jobs.values().flat_map(|job| job.tables());
        tables.for_each(|table| store.register(&table));
        state.catalog.replaced.values().for_each(|old| store.register(&old.table));
        let now = now();
        let driver = CoordinatorDriver {
            coordinator: BarrierCoordinator::new(
                self.inner.config.coordinator.clone(),
                term,
                &state,
                now,
            ),
            term,
            raft,
            executors: BTreeMap::from([(OWN_NODE, executor)]),
            store: Arc::new(store),
            events,
            nodes: mpsc::unbounded_channel().1,
            requests,
            frontiers: self.inner.frontiers.clone(),
            ready: self.inner.ready.clone(),
            halted: self.inner.halted.clone(),
            answers: BTreeMap::new(),
            next_ticket: 0,
            heard: BTreeMap::new(),
            work: FuturesUnordered::new(),
        };
        let ahead = if self.inner.config.epochs_tell_time {
            epochs::ahead(state.reserved, now.unix_ms)
        } else {
            Duration::ZERO
        };
        spawn::task("coordinator", async move {
            clock::sleep(ahead).await;
            driver.run(Box::pin(std::future::pending())).await;
        });
        Ok(())
    }

    /// The replicated state as this node has it.
    pub fn state(&self) -> Arc<MetaState> {
        self.inner.state.borrow().clone()
    }

    /// The newest committed version.
    pub fn version(&self) -> Arc<StoreVersion> {
        self.state().version.clone()
    }

    /// The newest catalog.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.state().catalog.clone()
    }

    /// [`MetaHandle::catalog`] for the store, which meta holds in turn: the function does not keep
    /// meta alive.
    pub fn weak_catalog(&self) -> impl Fn() -> Option<Arc<Catalog>> + Send + Sync + use<> {
        let inner = Arc::downgrade(&self.inner);
        move || Some(MetaHandle { inner: inner.upgrade()? }.catalog())
    }

    pub(crate) fn watch_state(&self) -> watch::Receiver<Arc<MetaState>> {
        self.inner.state.clone()
    }

    pub fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.inner.catalog.clone()
    }

    /// The epochs that readers may see.
    pub fn frontiers(&self) -> Arc<Frontiers> {
        self.inner.frontiers.borrow().clone()
    }

    pub fn watch_frontiers(&self) -> watch::Receiver<Arc<Frontiers>> {
        self.inner.frontiers.subscribe()
    }

    /// Creates a relation and, with a graph, its job; returns when it is durable and readable.
    /// Dropping the future does not cancel the backfill. The relation's id is ignored; its `table`
    /// and all ids in the graph are local, and relation 0 is the new one. Errors: 42P07 for a taken
    /// name, 42P01 if something it reads is gone, or what made the job fail. `token`: any number
    /// that no other CREATE has at the moment, for [`MetaRequest::CancelCreate`]. A parallelism of
    /// 0 is the default one.
    pub async fn create(&self, token: u64, mut new: NewRelation) -> Result<ObjectId> {
        if new.parallelism == 0 {
            new.parallelism = self.inner.config.parallelism;
        }
        let new = Box::new(new);
        match self.request(MetaRequest::Create { token, new }).await? {
            MetaReply::Created(id) => Ok(id),
            _ => Err(unexpected_response()),
        }
    }

    /// Sends a request with its default timeout, and waits until this node shows its effects.
    pub async fn request(&self, request: MetaRequest) -> Result<MetaReply> {
        self.check_readable(&request)?;
        let timeout = request.timeout();
        self.ask(request, timeout).await
    }

    /// The default parallelism of new jobs.
    pub fn parallelism(&self) -> u32 {
        self.inner.config.parallelism
    }

    /// Drops relations, all or none; returns when they are gone from the catalog and their shards
    /// have ended. Relations that depend on them and are not listed: 2BP01.
    pub async fn drop_relations(&self, ids: Vec<ObjectId>) -> Result<()> {
        self.request(MetaRequest::Drop { ids }).await.map(drop)
    }

    /// Changes the catalog where no shard has to take part.
    pub async fn change_catalog(&self, change: CatalogChange) -> Result<()> {
        self.request(MetaRequest::Catalog { change: Box::new(change) }).await.map(drop)
    }

    /// Waits until an epoch that DML of the job was given in this generation is durable. 40001: a
    /// failure rolled it back.
    pub async fn wait_committed(
        &self,
        job: JobId,
        generation: u64,
        epoch: Epoch,
        wait: Duration,
    ) -> Result<()> {
        self.ask(MetaRequest::WaitCommitted { job, generation, epoch }, Some(wait)).await.map(drop)
    }

    /// A checkpoint of every running domain; returns when all are durable.
    pub async fn flush(&self, wait: Duration) -> Result<()> {
        self.ask(MetaRequest::Flush, Some(wait)).await.map(drop)
    }

    /// Waits until all earlier changes are visible on this node.
    pub async fn confirm(&self) -> Result<()> {
        self.request(MetaRequest::Confirm).await.map(drop)
    }

    /// Pauses or resumes all sources, with their next barrier.
    pub async fn pause(&self, paused: bool) -> Result<()> {
        self.request(MetaRequest::Pause { paused }).await.map(drop)
    }

    pub async fn status(&self) -> Result<MetaStatus> {
        match self
            .send_request(MetaRequest::Status { node: self.inner.node }, Some(REQUEST_TIMEOUT))
            .await?
        {
            MetaResponse::Status(status) => Ok(*status),
            _ => Err(unexpected_response()),
        }
    }

    /// The newest barriers, oldest first.
    pub async fn barriers(&self) -> Result<Vec<BarrierRecord>> {
        match self.send_request(MetaRequest::Barriers, Some(REQUEST_TIMEOUT)).await? {
            MetaResponse::Barriers(barriers) => Ok(barriers),
            _ => Err(unexpected_response()),
        }
    }

    /// Waits until every job that should run is running; false when the time is up.
    pub async fn wait_ready(&self, wait: Duration) -> bool {
        let mut ready = self.inner.ready.subscribe();
        clock::timeout(wait, async move { ready.wait_for(|r| *r).await.is_ok() })
            .await
            .unwrap_or(false)
    }

    /// Waits until meta halts because its log cannot be written; the process should then exit.
    /// Normally never returns.
    pub async fn wait_halted(&self) -> Error {
        let mut halted = self.inner.halted.subscribe();
        let Some(raft) = &self.inner.raft else { return std::future::pending().await };
        tokio::select! {
            biased;
            error = halted.wait_for(Option::is_some) => error.ok().and_then(|error| error.clone()).unwrap_or_else(stopped),
            error = raft.wait_stopped() => error,
        }
    }

    /// Whether every job that should run is running.
    pub fn is_ready(&self) -> bool {
        *self.inner.ready.borrow()
    }

    /// Makes a snapshot of the state machine now and waits until it is durable.
    pub async fn snapshot(&self, wait: Duration) -> Result<()> {
        match &self.inner.raft {
            Some(raft) => raft.snapshot(wait).await,
            None => Err(Error::internal("this node is not a member of the meta group")),
        }
    }

    /// Takes a final checkpoint, then stops all shards and Raft. An error means that the checkpoint
    /// timed out; no acknowledged write is lost. In a cluster, only this node stops.
    pub async fn shutdown(&self, wait: Duration) -> Result<()> {
        let decides = matches!(self.inner.transport, MetaTransport::Local(_))
            && self.inner.unstarted.lock().is_none();
        let result = if decides {
            self.ask(MetaRequest::Shutdown, Some(wait)).await.map(drop)
        } else {
            Ok(())
        };
        if let Some(raft) = &self.inner.raft {
            raft.shutdown().await;
        }
        result
    }

    async fn ask(&self, ask: MetaRequest, wait: Option<Duration>) -> Result<MetaReply> {
        match self.send_request(ask, wait).await? {
            MetaResponse::Plain(reply) => Ok(reply),
            _ => Err(unexpected_response()),
        }
    }

    async fn send_request(&self, ask: MetaRequest, wait: Option<Duration>) -> Result<MetaResponse> {
        let work = async {
            match &self.inner.transport {
                MetaTransport::Local(requests) => {
                    let (answer, receiver) = oneshot::channel();
                    requests
                        .send(QueuedMetaRequest { ask, answer })
                        .await
                        .map_err(|_| stopped())?;
                    receiver.await.map_err(|_| stopped())?
                }
                MetaTransport::ReadOnly
                    if matches!(ask, MetaRequest::Flush | MetaRequest::Confirm) =>
                {
                    Ok(MetaResponse::Plain(MetaReply::Done))
                }
                MetaTransport::ReadOnly => Err(Error::user(
                    SqlState::READ_ONLY_TRANSACTION,
                    "this server has opened a backup read-only",
                )),
                MetaTransport::Leader(leader) => {
                    let (answer, commands) = leader.ask(ask, wait).await?;
                    // Read your writes: wait until the local state includes the request's effects.
                    let mut applied = self.inner.applied.subscribe();
                    applied
                        .wait_for(|applied| *applied >= commands)
                        .await
                        .map_err(|_| stopped())?;
                    Ok(answer)
                }
            }
        };
        let work = std::pin::pin!(work);
        let result = match wait {
            Some(wait) => clock::timeout(wait, work).await.unwrap_or_else(|| Err(timed_out(wait))),
            // A backfill takes as long as the data need, and background work waits for a slow log.
            None => work.await,
        };
        // There is no other node to retry at.
        result.map_err(|e| if e.sqlstate() == INTERRUPTED { stopped() } else { e })
    }
}

fn unexpected_response() -> Error {
    Error::internal("unexpected response type from meta")
}

fn watch_catalog(mut state: watch::Receiver<Arc<MetaState>>) -> watch::Receiver<Arc<Catalog>> {
    let (sender, receiver) = watch::channel(state.borrow_and_update().catalog.clone());
    spawn::task("catalog-watch", async move {
        while state.changed().await.is_ok() {
            let next = state.borrow_and_update().catalog.clone();
            sender.send_if_modified(|old| {
                let changed = !Arc::ptr_eq(old, &next);
                *old = next;
                changed
            });
        }
    });
    receiver
}

fn stopped() -> Error {
    Error::new(ErrorKind::Unavailable, SqlState::ADMIN_SHUTDOWN, "the server is shutting down")
}

fn timed_out(wait: Duration) -> Error {
    Error::cancelled(format!("no answer within {} ms", wait.as_millis()))
        .with_hint("The request may still take effect.")
}

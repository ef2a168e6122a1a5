//! Authorizes the worker's connectors, and gives them their secrets, their column defaults and their changed options.

use crate::config::Config;
use eddyline_actors::{OpenEndpoint, OpenSink, OpenSource, SourceOpening, Worker};
use eddyline_connect::access::Access;
use eddyline_connect::capture::CaptureContext;
use eddyline_connect::{ReaderStart, SinkOpening, Vault, open_when_allowed};
use eddyline_env::clock;
use eddyline_protocol::{Catalog, Relation};
use eddyline_raft_meta::Meta;
use eddyline_session::{Authorized, Authorizer, Frontend, capture_host, column_defaults, open_table_sink};
use eddyline_types::{Error, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A source transaction is applied in one epoch only up to the memory limit divided by this. Each operator holds the old
/// and the new rows until the barrier, and the store their copies until the checkpoint.
const TRANSACTION_SHARE: u64 = 64;

/// How long a connector waits for this node's catalog to have its relation.
const CATALOG_WAIT: Duration = Duration::from_secs(5);

fn relation_of(catalog: &Catalog, id: ObjectId) -> Result<&Relation> {
    catalog.relations.get(&id).map(Arc::as_ref).ok_or_else(|| Error::unavailable("this node's catalog does not have the relation yet"))
}

/// A job may reach a compute node before its catalog entry does.
async fn wait_for_relation(meta: &Meta, id: ObjectId) {
    let mut catalog = meta.watch_catalog();
    let is_there = async { catalog.wait_for(|catalog| catalog.relations.contains_key(&id)).await.is_ok() };
    clock::timeout(CATALOG_WAIT, is_there).await;
}

/// Opens readers once they are authorized.
pub(super) fn open_source(vault: &Arc<Vault>, meta: &Meta, config: &Config, frontend: watch::Receiver<Option<Frontend>>) -> OpenSource {
    let (vault, meta) = (vault.clone(), meta.clone());
    let (spool_dir, limit) = (config.data_dir.clone(), config.memory_limit_bytes);
    let access = config.access.clone();
    Arc::new(move |opening: SourceOpening| {
        let SourceOpening { relation, spec, index, count, offsets } = opening;
        let capture = spec.is_capture().then(|| CaptureContext {
            source: relation,
            catalog: meta.watch_catalog(),
            transaction_bytes: (limit / TRANSACTION_SHARE) as usize,
            is_memory_short: Arc::new(move || super::memory::is_short(limit)),
            spool_dir: spool_dir.clone(),
            host: capture_host(frontend.clone(), relation),
        });
        let defaults = column_defaults(&meta.catalog(), &spec.columns);
        let start = ReaderStart { index, count, offsets, defaults, capture, access: access.clone() };
        let vault = vault.clone();
        let meta = meta.clone();
        Box::pin(async move {
            wait_for_relation(&meta, relation).await;
            open_when_allowed(&spec.clone(), move || {
                let catalog = meta.catalog();
                let authorizer = Authorizer { vault: &vault, access: &start.access, catalog: &catalog };
                let Authorized { spec, redactor } = authorizer.connector(relation_of(&catalog, relation)?, &spec)?;
                Ok(redactor.reader(eddyline_connect::open(&spec, start.clone())))
            })
        })
    })
}

/// Opens writers that are authorized. That needs the node's frontend, which starts later.
pub(super) fn open_sink(vault: &Arc<Vault>, meta: &Meta, frontend: watch::Receiver<Option<Frontend>>) -> OpenSink {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SinkOpening| {
        let vault = vault.clone();
        let meta = meta.clone();
        let mut frontend = frontend.clone();
        Box::pin(async move {
            let started = frontend.wait_for(Option::is_some).await.ok().and_then(|frontend| frontend.clone());
            let frontend = started.ok_or_else(|| Error::cancelled("the node is stopping"))?;
            if opening.spec.target_table().is_some() {
                return open_table_sink(&frontend, opening);
            }
            wait_for_relation(&meta, opening.relation).await;
            let catalog = meta.catalog();
            let authorizer = Authorizer { vault: &vault, access: &frontend.limits().access, catalog: &catalog };
            let Authorized { spec, redactor } = authorizer.connector(relation_of(&catalog, opening.relation)?, &opening.spec)?;
            redactor.writer(eddyline_connect::open_sink(SinkOpening { spec, ..opening }).await)
        })
    })
}

/// Opens endpoints for embeddings that are authorized. They name no files.
pub(super) fn open_endpoint(vault: &Arc<Vault>, meta: &Meta) -> OpenEndpoint {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |relation, spec| {
        let catalog = meta.catalog();
        Authorizer { vault: &vault, access: &Access::default(), catalog: &catalog }.endpoint(relation_of(&catalog, relation)?, spec)
    })
}

/// Shares the frontend with the worker's sinks. The frontend holds the worker, so dropping the guard breaks the reference cycle.
pub(super) struct Lent(watch::Sender<Option<Frontend>>);

impl Lent {
    pub(super) fn new(to: watch::Sender<Option<Frontend>>, frontend: Frontend) -> Self {
        to.send_replace(Some(frontend));
        Lent(to)
    }

    /// Holds the guard until the task is cancelled.
    pub(super) async fn keep(self) {
        std::future::pending().await
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

/// Passes options changed by ALTER .. SET to running connectors.
pub(super) async fn tell_options(worker: Worker, meta: Meta) {
    let mut catalog = meta.watch_catalog();
    while catalog.changed().await.is_ok() {
        let now = catalog.borrow_and_update().clone();
        worker.configure(&now);
    }
}

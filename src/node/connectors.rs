//! Gives the worker's connectors their secrets, their column defaults and their changed options.

use crate::config::Config;
use eddyline_actors::{OpenEndpoint, OpenSink, OpenSource, SourceOpening, Worker};
use eddyline_connect::capture::CaptureContext;
use eddyline_connect::{Endpoint, ReaderStart, Redactor, SinkOpening, Vault};
use eddyline_raft_meta::Meta;
use eddyline_session::{Frontend, capture_host, column_defaults, open_table_sink};
use eddyline_types::Error;
use std::sync::Arc;
use tokio::sync::watch;

/// A source transaction that fits into one epoch has at most one part in so many of the memory limit. Each operator on its way holds the old
/// and the new rows until the barrier, and the store their copies until the checkpoint.
const TRANSACTION_SHARE: u64 = 64;

/// Opens readers with the secrets that their options name.
pub(super) fn open_source(vault: &Arc<Vault>, meta: &Meta, config: &Config, frontend: watch::Receiver<Option<Frontend>>) -> OpenSource {
    let (vault, meta) = (vault.clone(), meta.clone());
    let (spool_dir, limit) = (config.data_dir.clone(), config.memory_limit_bytes);
    Arc::new(move |opening: SourceOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets_of(opening.relation));
        let defaults = column_defaults(&meta.catalog(), &opening.spec.columns);
        let capture = opening.spec.is_capture().then(|| CaptureContext {
            source: opening.relation,
            catalog: meta.watch_catalog(),
            transaction_bytes: (limit / TRANSACTION_SHARE) as usize,
            is_memory_short: Arc::new(move || super::memory::is_short(limit)),
            spool_dir: spool_dir.clone(),
            host: capture_host(frontend.clone(), opening.relation),
        });
        Box::pin(async move {
            let (spec, start) =
                (spec?, ReaderStart { index: opening.index, count: opening.count, offsets: opening.offsets, defaults, capture });
            Redactor::new(&opening.spec, &spec).reader(eddyline_connect::open(&spec, start))
        })
    })
}

/// Opens writers with the secrets that their options name. A sink into a table needs the node's frontend, which starts later.
pub(super) fn open_sink(vault: &Arc<Vault>, meta: &Meta, frontend: watch::Receiver<Option<Frontend>>) -> OpenSink {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SinkOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets_of(opening.relation));
        let mut frontend = frontend.clone();
        Box::pin(async move {
            if opening.spec.target_table().is_some() {
                let started = frontend.wait_for(Option::is_some).await.ok().and_then(|frontend| frontend.clone());
                return open_table_sink(&started.ok_or_else(|| Error::cancelled("the node is stopping"))?, opening);
            }
            let spec = spec?;
            Redactor::new(&opening.spec, &spec).writer(eddyline_connect::open_sink(SinkOpening { spec, ..opening }).await)
        })
    })
}

/// Opens endpoints for embeddings with the secrets that their options name.
pub(super) fn open_endpoint(vault: &Arc<Vault>, meta: &Meta) -> OpenEndpoint {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |relation, spec| Endpoint::open(spec, &vault.reveal(spec, &meta.catalog().secrets_of(relation))?))
}

/// The frontend, lent to the worker's sinks. It holds the worker itself, so it is taken back when the node stops.
pub(super) struct Lent(watch::Sender<Option<Frontend>>);

impl Lent {
    pub(super) fn new(to: watch::Sender<Option<Frontend>>, frontend: Frontend) -> Self {
        to.send_replace(Some(frontend));
        Lent(to)
    }

    /// Lends it until the task is cancelled.
    pub(super) async fn keep(self) {
        std::future::pending().await
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

/// Running connectors hear of ALTER .. SET.
pub(super) async fn tell_options(worker: Worker, meta: Meta) {
    let mut catalog = meta.watch_catalog();
    while catalog.changed().await.is_ok() {
        let now = catalog.borrow_and_update().clone();
        worker.configure(&now);
    }
}

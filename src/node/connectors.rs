//! Gives the worker's connectors their secrets and their changed options.

use eddyline_actors::{OpenSink, OpenSource, SourceOpening, Worker};
use eddyline_connect::{Redactor, SinkOpening, Vault};
use eddyline_raft_meta::Meta;
use std::sync::Arc;

/// Opens readers with the secrets that their options name.
pub(super) fn open_source(vault: &Arc<Vault>, meta: &Meta) -> OpenSource {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SourceOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets);
        Box::pin(async move {
            let spec = spec?;
            Redactor::new(&opening.spec, &spec).reader(eddyline_connect::open(&spec, opening.index, opening.count, opening.offsets).await)
        })
    })
}

/// Opens writers with the secrets that their options name.
pub(super) fn open_sink(vault: &Arc<Vault>, meta: &Meta) -> OpenSink {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SinkOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets);
        Box::pin(async move {
            let spec = spec?;
            Redactor::new(&opening.spec, &spec).writer(eddyline_connect::open_sink(SinkOpening { spec, ..opening }).await)
        })
    })
}

/// Running connectors hear of ALTER .. SET.
pub(super) async fn tell_options(worker: Worker, meta: Meta) {
    let mut catalog = meta.watch_catalog();
    while catalog.changed().await.is_ok() {
        let now = catalog.borrow_and_update().clone();
        worker.configure(&now);
    }
}

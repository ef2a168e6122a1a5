//! The node's services for a CDC reader: durable offsets, schema changes, and blocking reads of a partly applied transaction.

use crate::frontend::Frontend;
use crate::run::idempotency;
use arrow::array::AsArray;
use async_trait::async_trait;
use eddyline_connect::Offsets;
use eddyline_connect::cdc::CdcHost;
use eddyline_env::spawn;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, FragmentHead};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::ReadFreshness;
use eddyline_store::{ScanOptions, StoreSnapshot};
use eddyline_types::{Error, ObjectId, Result};
use futures::StreamExt;
use std::sync::Arc;
use tokio::sync::watch;

/// The host of one source. `frontend` is the node's, which starts after its readers.
pub fn cdc_host(frontend: watch::Receiver<Option<Frontend>>, source: ObjectId) -> Arc<dyn CdcHost> {
    Arc::new(FrontendCdcHost { frontend, source })
}

struct FrontendCdcHost {
    frontend: watch::Receiver<Option<Frontend>>,
    source: ObjectId,
}

impl FrontendCdcHost {
    async fn frontend(&self) -> Result<Frontend> {
        let started = self.frontend.clone().wait_for(Option::is_some).await.ok().and_then(|frontend| frontend.clone());
        started.ok_or_else(|| Error::unavailable("the node is stopping"))
    }
}

/// The offsets of a source that has a job of its own, at the last commit of a snapshot.
pub(crate) async fn committed_offsets(mut snapshot: StoreSnapshot, catalog: &Catalog, source: ObjectId) -> Result<Offsets> {
    let graph = catalog.jobs.get(&source.into()).map(|job| &job.graph);
    let table = graph.and_then(|graph| match graph.fragments.first()?.head {
        FragmentHead::Source { offsets, .. } => graph.table(offsets),
        _ => None,
    });
    let table = table.ok_or_else(|| Error::unavailable("the source is not in the catalog"))?;
    snapshot.register(table);
    let (mut batches, mut offsets) = (snapshot.scan(table.id, snapshot.committed(table.id), ScanOptions::default()), Offsets::new());
    while let Some(batch) = batches.next().await.transpose()? {
        let texts = |column: usize| batch.column(column).as_string::<i32>().iter().map(|text| text.unwrap_or_default().to_owned());
        offsets.extend(texts(0).zip(texts(1)));
    }
    Ok(offsets)
}

#[async_trait]
impl CdcHost for FrontendCdcHost {
    async fn durable_offsets(&self) -> Result<Offsets> {
        let point = self.frontend().await?.serving().pin(&[], ReadFreshness::Committed)?;
        committed_offsets(point.snapshot().clone(), point.catalog(), self.source).await
    }

    async fn request_checkpoint(&self) -> Result<()> {
        self.frontend().await?.coordinator().request(MetaRequest::RequestCheckpoint { job: self.source.into() }).await.map(drop)
    }

    async fn execute(&self, statement: String) -> Result<()> {
        let frontend = self.frontend().await?;
        let schema = frontend.catalog().relations.get(&self.source).map(|source| source.schema_name.clone()).unwrap_or_default();
        let mut session = idempotency::internal_session(&frontend, eddyline_protocol::database::split_schema(&schema).0)?;
        let running = spawn::task("statement of change data capture", async move {
            let statement = session.parse(&statement)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
            session.run(&statement).await.map(drop)
        });
        running.await.map_err(|e| Error::internal(format!("a statement ended: {e}")))?
    }

    async fn set_incomplete(&self, is_incomplete: bool) -> Result<()> {
        self.frontend().await?.coordinator().change_catalog(CatalogChange::SetIncomplete { source: self.source, is_incomplete }).await
    }
}

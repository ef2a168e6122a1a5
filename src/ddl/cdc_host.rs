//! The node's services for a CDC reader: durable offsets, schema changes, and blocking reads of a
//! partly applied transaction.

use crate::capture::{committed_offsets, has_error_records};
use arrow::array::BinaryArray;
use eddyline_connect::cdc::{CdcHost, TableMigration};
use eddyline_connect::{Offsets, SourceCheckpoints};
use eddyline_env::spawn;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::cdc::REJECTED_VALUE_MARK;
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::hold::HoldReason;
use eddyline_protocol::{FragmentHead, Relation};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::ReadFreshness;
use eddyline_session::client::{ClientProtocol, SessionOptions};
use eddyline_session::frontend::Frontend;
use eddyline_types::{Error, ObjectId, Result};
use futures::future::BoxFuture;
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
        let started = self
            .frontend
            .clone()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|frontend| frontend.clone());
        started.ok_or_else(|| Error::unavailable("the node is stopping"))
    }
}

impl SourceCheckpoints for FrontendCdcHost {
    fn durable_offsets(&self) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            let point = self.frontend().await?.serving().pin(&[], ReadFreshness::Committed)?;
            let is_table =
                point.catalog().relations.get(&self.source).is_some_and(|source| !source.is_cdc());
            if is_table && point.catalog().staged.contains_key(&self.source) {
                // A rollback would take its rows away.
                return Ok(Offsets::new());
            }
            committed_offsets(point.snapshot().clone(), point.catalog(), self.source).await
        })
    }

    fn request_checkpoint(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.frontend()
                .await?
                .coordinator()
                .request(MetaRequest::RequestCheckpoint { job: self.source.into() })
                .await
                .map(drop)
        })
    }
}

impl CdcHost for FrontendCdcHost {
    fn migrate(
        &self,
        table: Arc<Relation>,
        migration: TableMigration,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            crate::schema_following::migrate_cdc_table(&self.frontend().await?, table, migration)
                .await
        })
    }

    fn configure(
        &self,
        table: Arc<Relation>,
        options: std::collections::BTreeMap<String, String>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let change = CatalogChange::Configure {
                relation: table.id,
                options,
                definition: table.definition.clone(),
            };
            self.frontend().await?.coordinator().change_catalog(change).await
        })
    }

    fn execute_as_owner(&self, statement: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let frontend = self.frontend().await?;
            let source = frontend
                .catalog()
                .relations
                .get(&self.source)
                .cloned()
                .ok_or_else(|| Error::cancelled("the source was dropped"))?;
            let mut session = frontend.open(SessionOptions {
                protocol: ClientProtocol::Http,
                user: source.owner.clone(),
                proof: Default::default(),
                database: eddyline_protocol::database::split_schema(&source.schema_name).0.into(),
                peer: "background".into(),
                settings: vec![("background_ddl".into(), "on".into())],
            })?;
            let running = spawn::task("statement of change data capture", async move {
                let statement = session
                    .parse(&statement)?
                    .pop()
                    .ok_or_else(|| Error::internal("an empty statement"))?;
                session.run(&statement).await.map(drop)
            });
            running.await.map_err(|e| Error::internal(format!("a statement ended: {e}")))?
        })
    }

    fn has_rejected_values(&self, table: ObjectId) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let point = self.frontend().await?.serving().pin(&[], ReadFreshness::Committed)?;
            let marks = point.catalog().jobs.get(&table.into()).and_then(|job| {
                job.graph.fragments.iter().find_map(|fragment| {
                    if let FragmentHead::Cdc(node) = &fragment.head {
                        job.graph.table(node.marks)
                    } else {
                        None
                    }
                })
            });
            let Some(marks) = marks else { return Ok(false) };
            let mut snapshot = point.snapshot().clone();
            snapshot.register(marks);
            let key = marks
                .key_codec()?
                .encode(&[Arc::new(BinaryArray::from_iter_values([REJECTED_VALUE_MARK]))], 1)?;
            Ok(snapshot.get(marks.id, snapshot.committed(marks.id), &key, None).await?.1.num_rows()
                > 0)
        })
    }

    fn has_error_records(&self, table: ObjectId) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { has_error_records(&self.frontend().await?, table).await })
    }

    fn set_faults(
        &self,
        faults: Vec<(ObjectId, Option<RelationFault>)>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.frontend()
                .await?
                .coordinator()
                .change_catalog(CatalogChange::SetFaults(faults))
                .await
        })
    }

    fn set_holds(&self, holds: Vec<(ObjectId, Option<HoldReason>)>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let frontend = self.frontend().await?;
            frontend.coordinator().change_catalog(CatalogChange::SetHolds(holds)).await
        })
    }

    fn set_incomplete(&self, is_incomplete: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.frontend()
                .await?
                .coordinator()
                .change_catalog(CatalogChange::SetIncomplete { source: self.source, is_incomplete })
                .await
        })
    }
}

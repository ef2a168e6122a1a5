//! Authorizes the worker's connectors, and gives them their secrets and their column defaults.

use crate::config::Config;
use eddyline_actors::{
    AlterSink, OpenEndpoint, OpenSink, OpenSource, SinkRequest, SourceOpenParams,
};
use eddyline_connect::access::AccessPolicy;
use eddyline_connect::cdc::CdcContext;
use eddyline_connect::{
    ConnectorResources, ReaderStart, SecretVault, SinkWriterParams, open_when_allowed,
};
use eddyline_ddl::cdc_host;
use eddyline_env::clock;
use eddyline_ledger::MemoryPlan;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::{Catalog, Relation};
use eddyline_raft_meta::MetaHandle;
use eddyline_session::{
    AuthorizedConnector, ConnectorAuthorizer, Frontend, current_defaults, open_table_sink,
};
use eddyline_types::{Error, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a connector waits for this node's catalog to have its relation.
const CATALOG_WAIT: Duration = Duration::from_secs(5);

fn relation_of(catalog: &Catalog, id: ObjectId) -> Result<&Relation> {
    catalog
        .relations
        .get(&id)
        .map(Arc::as_ref)
        .ok_or_else(|| Error::unavailable("this node's catalog does not have the relation yet"))
}

/// A job may reach a compute node before its catalog entry does.
async fn wait_for_relation(meta: &MetaHandle, id: ObjectId) {
    let mut catalog = meta.watch_catalog();
    let is_there =
        async { catalog.wait_for(|catalog| catalog.relations.contains_key(&id)).await.is_ok() };
    clock::timeout(CATALOG_WAIT, is_there).await;
}

fn resources(config: &Config) -> ConnectorResources {
    let plan = MemoryPlan::new(config.memory_limit_bytes);
    ConnectorResources {
        writers: eddyline_formats::writer_pool::WriterPool::new(plan.sink_file_bytes()),
        spill_folder: config.data_dir.clone(),
        epoch_bytes: plan.source_transaction_bytes(),
    }
}

/// Opens readers once they are authorized.
pub(super) fn open_source(
    vault: &Arc<SecretVault>,
    meta: &MetaHandle,
    config: &Config,
    frontend: watch::Receiver<Option<Frontend>>,
) -> OpenSource {
    let (vault, meta) = (vault.clone(), meta.clone());
    let (spool_dir, limit) = (config.data_dir.clone(), config.memory_limit_bytes);
    let access = config.access.clone();
    let resources = resources(config);
    let paces = eddyline_connect::SharedPaces::default();
    Arc::new(move |opening: SourceOpenParams| {
        let SourceOpenParams { relation, fragment, spec, index, count, offsets, guarantee } =
            opening;
        let capture = spec.is_cdc().then(|| CdcContext {
            source: relation,
            catalog: meta.watch_catalog(),
            transaction_bytes: MemoryPlan::new(limit).source_transaction_bytes(),
            is_memory_short: Arc::new(move || super::memory::is_under_pressure(limit)),
            spool_dir: spool_dir.clone(),
            host: cdc_host(frontend.clone(), relation),
        });
        let start = ReaderStart {
            index,
            count,
            offsets,
            defaults: Default::default(),
            checkpoints: spec.acknowledges().then(|| cdc_host(frontend.clone(), relation) as _),
            name: String::new(),
            access: access.clone(),
            pace: paces.of(fragment),
            is_private: false,
            resources: resources.clone(),
            guarantee,
        };
        let vault = vault.clone();
        let meta = meta.clone();
        Box::pin(async move {
            wait_for_relation(&meta, relation).await;
            open_when_allowed(&spec.clone(), move || {
                let catalog = meta.catalog();
                let authorizer =
                    ConnectorAuthorizer { vault: &vault, access: &start.access, catalog: &catalog };
                let source = relation_of(&catalog, relation)?;
                let AuthorizedConnector { spec, redactor, access } =
                    authorizer.connector(source, &spec)?;
                let name = eddyline_connect::subscriptions::reader_name(source);
                let latest = meta.watch_catalog();
                let defaults = current_defaults(
                    Arc::new(move || latest.borrow().clone()),
                    &source.schema_name,
                    &spec.columns,
                );
                let start = ReaderStart { access, name, defaults, ..start.clone() };
                Ok(redactor.reader(match &capture {
                    Some(context) => eddyline_connect::cdc::open(&spec, start, context.clone()),
                    None => eddyline_connect::open(&spec, start),
                }))
            })
        })
    })
}

/// Opens writers that are authorized. That needs the node's frontend, which starts later.
pub(super) fn open_sink(
    vault: &Arc<SecretVault>,
    meta: &MetaHandle,
    config: &Config,
    frontend: watch::Receiver<Option<Frontend>>,
) -> OpenSink {
    let (vault, meta) = (vault.clone(), meta.clone());
    let resources = resources(config);
    Arc::new(move |opening: SinkWriterParams| {
        let resources = resources.clone();
        let vault = vault.clone();
        let meta = meta.clone();
        let mut frontend = frontend.clone();
        Box::pin(async move {
            let started =
                frontend.wait_for(Option::is_some).await.ok().and_then(|frontend| frontend.clone());
            let frontend = started.ok_or_else(|| Error::cancelled("the node is stopping"))?;
            if opening.spec.target_table().is_some() {
                return open_table_sink(&frontend, opening);
            }
            wait_for_relation(&meta, opening.relation).await;
            let catalog = meta.catalog();
            let authorizer = ConnectorAuthorizer {
                vault: &vault,
                access: &frontend.limits().access,
                catalog: &catalog,
            };
            let AuthorizedConnector { spec, redactor, access } =
                authorizer.connector(relation_of(&catalog, opening.relation)?, &opening.spec)?;
            redactor.writer(
                eddyline_connect::open_sink(SinkWriterParams {
                    spec,
                    access,
                    resources,
                    ..opening
                })
                .await,
            )
        })
    })
}

pub(super) fn alter_sink(
    meta: &MetaHandle,
    frontend: watch::Receiver<Option<Frontend>>,
) -> AlterSink {
    let meta = meta.clone();
    Arc::new(move |sink, request| {
        let meta = meta.clone();
        let frontend = frontend.borrow().clone();
        Box::pin(async move {
            match request {
                SinkRequest::Confirm => meta.change_catalog(CatalogChange::ConfirmSink(sink)).await,
                SinkRequest::Diverged(reason) => {
                    meta.change_catalog(CatalogChange::SetFaults(vec![(
                        sink,
                        Some(RelationFault::Diverged(reason)),
                    )]))
                    .await
                }
                SinkRequest::AddColumns => {
                    let frontend =
                        frontend.ok_or_else(|| Error::unavailable("the node is starting"))?;
                    eddyline_ddl::add_sink_columns(&frontend, sink).await
                }
            }
        })
    })
}

/// Opens endpoints for model calls that are authorized. They name no files.
pub(super) fn open_endpoint(vault: &Arc<SecretVault>, meta: &MetaHandle) -> OpenEndpoint {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |relation, spec| {
        let catalog = meta.catalog();
        let authorizer = ConnectorAuthorizer {
            vault: &vault,
            access: &AccessPolicy::default(),
            catalog: &catalog,
        };
        let meta = meta.clone();
        let record: eddyline_connect::SpendRecorder = Arc::new(move |spend| {
            let meta = meta.clone();
            Box::pin(async move { meta.change_catalog(CatalogChange::Spend(spend)).await })
        });
        authorizer.endpoint(relation_of(&catalog, relation)?, spec, record)
    })
}

/// Shares the frontend with the worker's sinks. The frontend holds the worker, so dropping the
/// guard breaks the reference cycle.
pub(super) struct FrontendGuard(watch::Sender<Option<Frontend>>);

impl FrontendGuard {
    pub(super) fn new(to: watch::Sender<Option<Frontend>>, frontend: Frontend) -> Self {
        to.send_replace(Some(frontend));
        FrontendGuard(to)
    }

    /// Holds the guard until the task is cancelled.
    pub(super) async fn keep(self) {
        std::future::pending().await
    }
}

impl Drop for FrontendGuard {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

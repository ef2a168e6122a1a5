//! The steps of an upgrade that need a running database. A frontend runs them at every start,
//! before it accepts clients.

use crate::recover;
use crate::steps::replace;
use eddyline_env::{clock, spawn};
use eddyline_planner::upgrade::{
    AWAITS_REBUILD, mark_processing_time, repaired_defaults, with_references,
};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{JobStatus, Relation};
use eddyline_serving::CancelToken;
use eddyline_session::client::{ClientProtocol, DATABASE, SessionOptions};
use eddyline_session::frontend::Frontend;
use eddyline_types::{ErrorKind, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;

const UPGRADE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RELATIONS_PER_COMMAND: usize = 100;

/// Repairs misread defaults and rebuilds migrated views. A view that cannot be rebuilt stays
/// quarantined and readable.
pub async fn finish_upgrade(frontend: &Frontend) -> Result<()> {
    repair_defaults(frontend).await?;
    mark_processing_times(frontend).await;
    let catalog = frontend.default_catalog();
    let status = JobStatus::Quarantined { reason: AWAITS_REBUILD.into() };
    let awaits =
        |id: &ObjectId| catalog.jobs.get(&(*id).into()).is_some_and(|job| job.status == status);
    for relations in
        recover::left(&catalog).into_iter().filter(|group| group.first().is_some_and(awaits))
    {
        let names: Vec<&str> = relations
            .iter()
            .filter_map(|id| catalog.relations.get(id))
            .map(|r| r.name.as_str())
            .collect();
        if let Err(error) = rebuild(frontend, relations).await {
            tracing::error!(views = ?names, %error, "cannot rebuild views after the upgrade; they keep their old rows");
        }
    }
    if frontend.catalog().is_upgrading() {
        spawn::task("references of expressions", record_references(frontend.clone()));
    } else {
        record_references(frontend.clone()).await;
    }
    Ok(())
}

/// Binds the expressions that an earlier release has stored, once no node of it is left. What
/// fails is tried again at the next start.
async fn record_references(frontend: Frontend) {
    while frontend.catalog().is_upgrading() {
        clock::sleep(UPGRADE_POLL_INTERVAL).await;
    }
    let databases = Vec::from_iter(frontend.catalog().databases.keys().cloned());
    for database in databases.iter().map(String::as_str).chain([DATABASE]) {
        let catalog = frontend.catalog_of(database);
        let changes = |old: &Arc<Relation>| {
            let new = with_references(old, &catalog)?;
            let relation = Box::new(old.without_query());
            let schemas = [&old.schema_name; 2].map(String::clone);
            let rewrite =
                CatalogChange::Relocate { schemas, moved: Some(Vec::new()), rewritten: vec![new] };
            Some([CatalogChange::Expect { relation, readers: None }, rewrite.stored_for(database)])
        };
        let relations = catalog.relations.values().filter(|old| !old.is_temporary());
        let all = Vec::from_iter(relations.filter_map(changes));
        for batch in all.chunks(RELATIONS_PER_COMMAND) {
            let change = CatalogChange::Batch(batch.concat());
            if let Err(error) = frontend.coordinator().change_catalog(change).await {
                tracing::info!(%error, "the references of some expressions are not recorded yet");
            }
        }
    }
}

async fn rebuild(frontend: &Frontend, relations: Vec<ObjectId>) -> Result<()> {
    let settings = vec![("default_transaction_read_only".to_owned(), "off".to_owned())];
    let options = SessionOptions {
        protocol: ClientProtocol::Http,
        user: "root".into(),
        proof: Default::default(),
        database: DATABASE.into(),
        peer: "upgrade".into(),
        settings,
    };
    // Sinks are rebuilt too: that release had only `blackhole`, so nothing is delivered twice.
    replace::rebuild(&mut frontend.open(options)?, relations, &CancelToken::default())
        .await
        .map(drop)
}

/// What fails is tried again at the next start.
async fn mark_processing_times(frontend: &Frontend) {
    let catalog = frontend.catalog();
    for relation in catalog.relations.values() {
        let Some(change) = mark_processing_time(relation).transpose() else { continue };
        if let Err(error) = async { frontend.coordinator().change_catalog(change?).await }.await {
            tracing::warn!(relation = relation.name, %error, "cannot upgrade a watermark over proctime(); its rows can still be late");
        }
    }
}

async fn repair_defaults(frontend: &Frontend) -> Result<()> {
    for table in frontend.catalog().relations.values() {
        let Some((repaired, columns)) = repaired_defaults(table) else { continue };
        let change = CatalogChange::AlterTable {
            relation: Box::new(repaired),
            graph: None,
            from: table.columns.clone(),
        };
        match frontend.coordinator().change_catalog(change).await {
            // Another frontend was first.
            Err(error) if error.kind() == ErrorKind::Conflict => continue,
            changed => changed?,
        }
        tracing::warn!(
            "table {}.{}: restored the declared DEFAULT and NOT NULL of {}; existing rows may \
                 hold true or NULL there and are unchanged",
            table.schema_name,
            table.name,
            columns.join(", ")
        );
    }
    Ok(())
}

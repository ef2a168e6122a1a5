//! The plan of a table with a connector while a transaction alters it, and after a rollback.
//!
//! Until the commit, the connector reads records as the committed table does. The exceptions are
//! NOT NULL and a new column that needs a value for each row: the connector applies them at once,
//! and must stop after a rollback.

use arrow::array::BinaryArray;
use eddyline_env::{clock, spawn};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{DEFINITION_LOCK, LockTarget};
use eddyline_protocol::database::split_schema;
use eddyline_protocol::{
    Catalog, ColumnDef, ConnectorSpec, Fragment, FragmentGraph, FragmentHead, JobStatus,
    OperatorKind, Relation, RelationKind,
};
use eddyline_serving::CancelToken;
use eddyline_session::frontend::Frontend;
use eddyline_session::internal::internal_session;
use eddyline_session::write::locks;
use eddyline_types::{ObjectId, Result};
use tokio::sync::watch;

/// Whether a relation is a table whose own job reads a connector.
fn has_reader(table: &Relation) -> bool {
    table.kind() == RelationKind::Table
        && table.cdc_source().is_none()
        && table.spec().is_some_and(|spec| !spec.is_pushed())
}

/// Whether a table's connector can get a plan that is undone after a rollback.
pub(super) fn has_interim_plan(committed: &Catalog, id: ObjectId) -> bool {
    committed.relations.get(&id).is_some_and(|table| has_reader(table))
}

/// The plan for a table that has `reserved` storage for the columns of a transaction's `draft`.
pub(super) fn interim_plan(
    catalog: &Catalog,
    reserved: &Relation,
    draft: &Relation,
) -> Result<FragmentGraph> {
    let mut table = reserved.clone();
    let is_added = |stored: &ColumnDef, column: &ColumnDef| stored.is_reserved() && !column.hidden;
    let needs_values = |column: &ColumnDef| {
        column.missing_value.is_some() || column.is_required() && column.initial_default.is_none()
    };
    if table
        .columns
        .iter()
        .zip(&draft.columns)
        .any(|(stored, column)| is_added(stored, column) && needs_values(column))
    {
        for (stored, column) in table
            .columns
            .iter_mut()
            .zip(&draft.columns)
            .filter(|(stored, column)| is_added(stored, column))
        {
            stored.clone_from(column);
        }
        if let Some((spec, drafted)) = table.spec_mut().zip(draft.spec()) {
            spec.columns.extend(drafted.columns.iter().skip(spec.columns.len()).cloned());
        }
    }
    if let Some((spec, drafted)) = table.spec_mut().zip(draft.spec()) {
        for (read, column) in spec
            .columns
            .iter_mut()
            .zip(&drafted.columns)
            .filter(|(read, column)| column.is_required() && !read.is_required())
        {
            read.required = true;
            read.default.clone_from(&column.default);
        }
    }
    for (stored, column) in table
        .columns
        .iter_mut()
        .zip(&draft.columns)
        .filter(|(stored, _)| stored.generated.is_some())
    {
        stored.required |= column.is_required();
    }
    eddyline_planner::replan_table(catalog, &table)
}

/// The change that makes a table's job read the columns of this catalog, if a rollback or an
/// earlier release has left it with others.
pub(super) fn repair(catalog: &Catalog, id: ObjectId) -> Result<Option<CatalogChange>> {
    let table = catalog
        .relations
        .get(&id)
        .filter(|table| has_reader(table) && !catalog.staged.contains_key(&id));
    let Some((table, job)) = table.zip(catalog.jobs.get(&id.into())) else { return Ok(None) };
    let required =
        |spec: &ConnectorSpec| Vec::from_iter(spec.columns.iter().map(ColumnDef::is_required));
    let reads_others = |fragment: &Fragment| matches!(&fragment.head, FragmentHead::Source { spec, .. } if Some(required(spec)) != table.spec().map(required));
    // A table without a key must filter its deletes as it did the inserts.
    let checks =
        job.graph.operators().filter(|kind| matches!(kind, OperatorKind::Filter { .. })).count();
    let checks_others =
        !table.key.is_empty() && checks != eddyline_sql::required_generated(table).len();
    if !checks_others
        && !table.columns.iter().any(ColumnDef::is_reserved)
        && !job.graph.fragments.iter().any(reads_others)
    {
        return Ok(None);
    }
    let graph = Box::new(eddyline_planner::replan_table(catalog, table)?);
    let mut numbered = graph.clone();
    let is_outdated = numbered.adopt_ids(job.id, &job.graph, |_| None)
        && numbered.fragments != job.graph.fragments;
    Ok(is_outdated.then(|| CatalogChange::AlterTable {
        relation: Box::new(Relation::clone(table)),
        graph: Some(graph),
        from: table.columns.clone(),
    }))
}

async fn replan(frontend: &Frontend, id: ObjectId) -> Result<()> {
    let meta = frontend.coordinator();
    // The reservation may have been cancelled before this node saw it.
    meta.catch_up().await;
    let catalog = frontend.catalog();
    let Some((change, table)) = repair(&catalog, id)?.zip(catalog.relations.get(&id)) else {
        return Ok(());
    };
    if catalog
        .jobs
        .get(&id.into())
        .is_some_and(|job| matches!(job.status, JobStatus::Quarantined { .. }))
    {
        // It has no locks and no shards to restart. RECOVER builds the new plan.
        return meta.change_catalog(CatalogChange::Batch(vec![change])).await;
    }
    let session = internal_session(frontend, split_schema(&table.schema_name).0)?;
    // A transaction that still needs the plan holds this lock.
    let (mut held, names) =
        (locks::none(&session), BinaryArray::from_iter_values([DEFINITION_LOCK]));
    locks::take(&session, &mut held, id, LockTarget::Exclusive(&names), &CancelToken::default())
        .await?;
    meta.catch_up().await;
    let Some(change) = repair(&frontend.catalog(), id)? else { return Ok(()) };
    meta.change_catalog(change).await
}

/// Restores a table's plan in the background, once the transaction has ended that holds the
/// sender of `lifetime`.
pub(super) fn restore_connector_columns(
    frontend: &Frontend,
    table: ObjectId,
    lifetime: Option<watch::Receiver<()>>,
) {
    let frontend = frontend.clone();
    spawn::task("rollback of a connector's columns", async move {
        if let Some(mut lifetime) = lifetime {
            while lifetime.changed().await.is_ok() {}
        }
        for _ in 0..super::staging::RETRIES {
            let Err(error) = replan(&frontend, table).await else { return };
            tracing::warn!(%table, %error, "a connector still reads columns that were rolled back");
            clock::sleep(super::staging::RETRY).await;
        }
    });
}

/// The same for the transactions that a crash has ended.
pub(crate) fn restore_all_connector_columns(frontend: &Frontend) {
    let catalog = frontend.catalog();

    catalog
        .relations
        .keys()
        .filter(|id| !matches!(repair(&catalog, **id), Ok(None)))
        .for_each(|id| restore_connector_columns(frontend, *id, None));
}

//! Staging and cleanup of the storage that transactional DDL needs before its commit.
//!
//! A new relation is built at once, but staged: it runs and has no name. A table gets the storage
//! for new columns only when rows or jobs need it, as reserved columns. Neither is visible, so a
//! crash at any point leaves the catalog as it was.

use super::{DdlRun, connector_columns};
use crate::capture;
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::catalog::{CatalogChange, SecretDef, secret_name};
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_raft_meta::command::NewRelation;
use eddyline_serving::CancelToken;
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::Notice;
use eddyline_session::run::idempotency;
use eddyline_session::session::Session;
use eddyline_session::write::commit::fail_point;
use eddyline_sql::statement::NEW_RELATION;
use eddyline_types::{ObjectId, Result};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Grace period for statements that have resolved a replaced relation and not yet read it.
pub(super) const GRACE: Duration = Duration::from_secs(3);
/// How long a rollback waits for meta; what is staged is invisible anyway.
const DISCARD_WAIT: Duration = Duration::from_secs(5);
/// Retry interval for undoing what a transaction has left behind.
pub(super) const RETRY: Duration = Duration::from_secs(2);
pub(super) const RETRIES: usize = 100;

/// Makes the commit fail if somebody else alters a relation before it, or, with `readers`, creates
/// something that reads it.
fn expect(session: &Session, id: ObjectId, readers: bool) -> Result<()> {
    let catalog = session.catalog();
    let Some(relation) =
        catalog.relations.get(&id).filter(|_| !session.transaction.created.contains(&id))
    else {
        return Ok(());
    };
    let readers = readers.then(|| catalog.dependents(id).map(|reader| reader.id).collect());
    let relation = Box::new(Relation {
        definition: String::new(),
        ..relation.without_query().with_spec(None)
    });
    session.view.push(CatalogChange::Expect { relation, readers })
}

/// Adds a change to the transaction.
pub(super) fn record(session: &Session, mut change: CatalogChange) -> Result<()> {
    match &mut change {
        CatalogChange::AlterTable { relation, .. } => {
            expect(session, relation.id, true)?;
            // Views that the transaction creates from here on know the columns as they are now.
            let next =
                session.frontend.catalog().relations.keys().next_back().map_or(1, |id| id.0 + 1);
            let history = relation.columns.iter_mut().flat_map(|column| &mut column.history);
            history
                .filter(|(until, _)| *until == NEW_RELATION)
                .for_each(|(until, _)| *until = ObjectId(next));
        }
        CatalogChange::Relocate { rewritten, .. } => {
            rewritten.iter().try_for_each(|relation| expect(session, relation.id, true))?
        }
        CatalogChange::Rename { relation, .. } => expect(session, *relation, true)?,
        _ => {}
    }
    session.view.push(change)
}

/// Prepares the inputs of a new relation and assigns it to the transaction.
pub(super) async fn begin(
    session: &mut Session,
    new: &NewRelation,
    cancel: &CancelToken,
) -> Result<StagingOwner> {
    for id in &new.relation.depends_on {
        expect(session, *id, false)?;
        if new.graph.is_some() && !session.view.is_dry_run() {
            reserve_columns(session, *id, cancel).await?;
        }
    }
    if !session.view.is_dry_run() {
        fail_point("staging")?;
    }
    let secrets = uncommitted_secrets(session, &new.relation);
    let transaction = *session.transaction.staging.get_or_insert_with(random::next_u64);
    Ok(StagingOwner { node: session.frontend.node(), transaction, secrets, replaces: None })
}

/// The secrets of a relation's connector that only this transaction has.
pub(super) fn uncommitted_secrets(
    session: &Session,
    relation: &Relation,
) -> BTreeMap<String, SecretDef> {
    let own = session.catalog();
    let committed = session.frontend.catalog();
    let options = relation
        .spec()
        .into_iter()
        .flat_map(|spec| spec.options.values().chain(spec.encode_options.values()));
    let named = options.filter_map(|value| own.secrets.get_key_value(secret_name(value)?));
    let uncommitted = named.filter(|(name, secret)| committed.secrets.get(*name) != Some(secret));
    uncommitted.map(|(name, secret)| (name.clone(), secret.clone())).collect()
}

/// Whether `columns` are compatible with the stored ones.
fn fits(columns: &[ColumnDef], stored: &[ColumnDef]) -> bool {
    columns.len() <= stored.len()
        && columns.iter().zip(stored).all(|(column, stored)| stored.nullable || !column.nullable)
}

/// Reserves storage for the columns that the transaction adds to a table.
pub(super) async fn reserve_columns(
    session: &Session,
    table: ObjectId,
    cancel: &CancelToken,
) -> Result<()> {
    let (draft, committed) = (session.view.stored(), session.frontend.catalog());
    let has_room = draft
        .relations
        .get(&table)
        .zip(committed.relations.get(&table))
        .is_none_or(|(new, old)| fits(&new.columns, &old.columns));
    if has_room { Ok(()) } else { prepare_job(session, table, cancel).await }
}

/// Restarts a table's job with the storage and the plan that the transaction needs before its
/// commit.
pub(super) async fn prepare_job(
    session: &Session,
    table: ObjectId,
    cancel: &CancelToken,
) -> Result<()> {
    let (draft, committed) = (session.view.stored(), session.frontend.catalog());
    let Some((new, old)) = draft.relations.get(&table).zip(committed.relations.get(&table)) else {
        return Ok(());
    };
    let plan = |change: CatalogChange| match change {
        CatalogChange::AlterTable { relation, graph, .. } if relation.id == table => graph,
        _ => None,
    };
    let Some(mut graph) = session.view.changes().into_iter().rev().find_map(plan) else {
        return Ok(());
    };
    session.view.check()?;
    fail_point("reserving")?;
    let stored = |(position, column): (usize, &ColumnDef)| match old.columns.get(position) {
        Some(known) if column.nullable => known.loosened(),
        Some(known) => known.clone(),
        None => column.reserved(position),
    };
    let relation = Box::new(Relation {
        columns: new.columns.iter().enumerate().map(stored).collect(),
        ..Relation::clone(old)
    });
    if connector_columns::has_interim_plan(&committed, table) {
        // Nobody else sees a staged table, so it runs the transaction's own plan.
        if !committed.staged.contains_key(&table) {
            *graph = connector_columns::interim_plan(&committed, &relation, new)?;
        }
        crate::steps::connector_columns::restore_connector_columns(
            &session.frontend,
            table,
            Some(session.transaction.lifetime.get_or_init(Default::default).subscribe()),
        );
    }
    let change =
        CatalogChange::AlterTable { relation, graph: Some(graph), from: old.columns.clone() };
    cancel.race(session.frontend.coordinator().change_catalog(change)).await?;
    session.view.check()
}

/// Rebuilds the indexes that lack columns of an altered table, and makes room for the rows.
pub(crate) async fn prepare_commit(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    session.view.check()?;
    for table in std::mem::take(&mut session.transaction.dropped_at_commit) {
        let relations = session.catalog().with_dependents([table]);
        DdlRun::new(session, &[], cancel).drop(&relations, true).await?;
    }
    let altered = |change: CatalogChange| match change {
        CatalogChange::AlterTable { relation, graph: Some(_), .. } => Some(relation.id),
        _ => None,
    };
    let (catalog, tables) = (
        session.catalog(),
        session.view.changes().into_iter().filter_map(altered).collect::<BTreeSet<_>>(),
    );
    let mut run = DdlRun::new(session, &[], cancel);
    for table in tables.iter().filter_map(|id| catalog.relations.get(id)) {
        let width =
            table.columns.iter().rposition(|column| !column.hidden).map_or(0, |last| last + 1);
        let is_outdated = |index: &&Arc<Relation>| {
            let Some(stored) =
                index.table.and_then(|id| catalog.table(id)).map(|desc| desc.schema.fields())
            else {
                return false;
            };
            stored.len() < width
                || stored
                    .iter()
                    .zip(&table.columns)
                    .any(|(field, column)| column.nullable && !field.is_nullable())
        };
        for index in catalog.indexes(table.id).filter(is_outdated) {
            let new = run.build(&eddyline_planner::plan_index(index, table)?, None).await?;
            run.session.view.push(CatalogChange::Supersede { pairs: vec![(index.id, new)] })?;
        }
        if run.session.transaction.changes().of(table.id).is_some() {
            reserve_columns(run.session, table.id, cancel).await?;
        }
        // A plan from before a savepoint lacks the storage that was reserved after it.
        if let Some(change) = connector_columns::repair(&run.session.view.stored(), table.id)? {
            run.session.view.push(change)?;
        }
    }
    super::replace::catch_up::before_commit(session, cancel).await?;
    session.view.check()
}

/// After DDL: discards what a transaction has left staged, and releases what the dropped relations
/// held outside the catalog. Returns warnings.
pub(crate) async fn clean_up(
    frontend: &Frontend,
    before: &Catalog,
    transaction: Option<u64>,
    has_replaced: bool,
) -> Vec<Notice> {
    if let Some(own) = transaction {
        let has_replaced = has_replaced && !has_staged_damage(frontend, own);
        let task = discard_staged(
            frontend,
            transaction,
            if has_replaced { GRACE } else { Duration::ZERO },
        );
        if !has_replaced {
            clock::timeout(DISCARD_WAIT, task).await;
        }
    }
    idempotency::forget_dropped(frontend);
    [
        capture::release(frontend, before).await,
        super::subscriptions::release(frontend, before).await,
    ]
    .concat()
}

/// A predecessor runs until it is discarded, and a damaged one would roll its domain back.
fn has_staged_damage(frontend: &Frontend, transaction: u64) -> bool {
    let (catalog, snapshot) = (frontend.catalog(), frontend.serving().store().snapshot());
    let staged = catalog.staged.iter().filter(|(_, of)| of.transaction == transaction);
    let jobs = staged.filter_map(|(id, _)| catalog.jobs.get(&(*id).into()));
    let mut tables = jobs.flat_map(|job| job.table_ids());
    tables.any(|table| snapshot.version().damage_of(table).next().is_some())
}

/// Drops the staged relations of one transaction, or of all on this node, in the background.
pub(crate) fn discard_staged(
    frontend: &Frontend,
    transaction: Option<u64>,
    pause: Duration,
) -> spawn::JoinHandle<()> {
    let frontend = frontend.clone();
    let node = frontend.node();
    let catalog = frontend.catalog();
    let resumes = |id: ObjectId, of: &StagingOwner| {
        transaction.is_none() && of.replaces.is_some() && catalog.is_background(id)
    };
    let staged = catalog
        .staged
        .iter()
        .filter(|(id, of)| of.node == node && !resumes(**id, of))
        .map(|(_, of)| of.transaction)
        .collect::<BTreeSet<_>>();
    let meant = staged.into_iter().filter(|own| transaction.is_none_or(|meant| *own == meant));
    let changes: Vec<CatalogChange> =
        meant.map(|own| CatalogChange::Discard { node, transaction: Some(own) }).collect();
    spawn::task("discard of staged relations", async move {
        for attempt in (0..RETRIES).filter(|_| !changes.is_empty()) {
            clock::sleep(if attempt == 0 { pause } else { RETRY }).await;
            let before = frontend.catalog();
            match frontend.coordinator().change_catalog(CatalogChange::Batch(changes.clone())).await
            {
                Ok(()) => return drop(capture::release(&frontend, &before).await),
                Err(error) => tracing::warn!(%error, "staged relations are not discarded yet"),
            }
        }
    })
}

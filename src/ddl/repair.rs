//! Recovery from a damaged file and from a wrong clock: REPAIR, and ALTER SYSTEM RESET CLOCK.

use crate::steps::{self, replace};
use eddyline_protocol::catalog::{CatalogChange, Job, RelationKind};
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::fault::{RebuildReason, RelationFault};
use eddyline_protocol::plan::{FragmentHead, OperatorKind};
use eddyline_protocol::store_change::StoreChange;
use eddyline_protocol::{Catalog, Relation, StoreVersion};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::CancelToken;
use eddyline_session::{Notice, Session};
use eddyline_sql::statement::{DdlStatement, DdlStep, ValidationRule};
use eddyline_types::{Error, ObjectId, Result, SqlState, TableId};
use std::collections::BTreeSet;

/// Rebuilds a derived relation. A table keeps the rows that can be read, and what reads it is
/// rebuilt.
pub(crate) async fn repair(
    session: &mut Session,
    kind: RelationKind,
    name: &str,
    cancel: &CancelToken,
) -> Result<()> {
    session.check_writable("REPAIR")?;
    if session.transaction.is_open() {
        return Err(Error::user(SqlState("25001"), "REPAIR cannot run inside a transaction block"));
    }
    let catalog = session.catalog();
    let path = session
        .variables
        .search_path(session.user(), |schema| catalog.schemas.iter().any(|s| s == schema));
    let relation =
        catalog.named(name, &path).filter(|relation| relation.kind() == kind).ok_or_else(|| {
            Error::user(SqlState::UNDEFINED_TABLE, format!("{} {name} does not exist", kind.name()))
        })?;
    if !matches!(kind, RelationKind::Table | RelationKind::Source) {
        return rebuild(session, vec![relation.id], cancel).await;
    }
    let has_lost_rows = salvage(session, &catalog, relation, cancel).await?;
    let catalog = session.catalog();
    let mut dependents = catalog.with_dependents([relation.id]);
    dependents.retain(|id| matches!(catalog.faults.get(id), Some(RelationFault::NeedsRebuild(_))));
    rebuild(session, dependents, cancel).await?;
    if has_lost_rows { check_constraints(session, relation, cancel).await } else { Ok(()) }
}

/// Warns of each constraint that the rows which are left do not satisfy. A foreign key also
/// becomes NOT VALID.
async fn check_constraints(
    session: &mut Session,
    table: &Relation,
    cancel: &CancelToken,
) -> Result<()> {
    let catalog = session.catalog();
    let unique = catalog.unique_indexes(table.id);
    let unique = unique.map(|(index, _)| (table.id, &index.name, ValidationRule::Unique(index.id)));
    let own = table.rules.foreign_keys.iter().filter(|key| key.parent != table.id);
    let foreign = catalog.referencing(table.id).map(|(child, key)| (child.id, key));
    let foreign = foreign.chain(own.map(|key| (table.id, key)));
    let foreign =
        foreign.map(|(of, key)| (of, &key.name, ValidationRule::Constraint(key.name.clone())));
    for (table, name, rule) in Vec::from_iter(unique.chain(foreign)) {
        let statement = DdlStatement::new("REPAIR", vec![DdlStep::Validate { table, rule }]);
        if let Err(error) = Box::pin(steps::run(session, &statement, &[], cancel)).await {
            cancel.check()?;
            let cause = error.detail().unwrap_or(error.message());
            let message =
                format!("constraint \"{name}\" does not hold until you correct its rows: {cause}");
            Box::pin(invalidate_foreign_key(session, table, name, cancel)).await?;
            session.notices.push(Notice::warning("01000", message));
        }
    }
    Ok(())
}

async fn invalidate_foreign_key(
    session: &mut Session,
    table: ObjectId,
    name: &str,
    cancel: &CancelToken,
) -> Result<()> {
    let Some(table) = session.catalog().relations.get(&table).cloned() else { return Ok(()) };
    let mut relation = Box::new(Relation::clone(&table));
    let Some(key) = relation.rules.foreign_keys.iter_mut().find(|key| key.name == name) else {
        return Ok(());
    };
    key.is_unvalidated = true;
    let change = CatalogChange::AlterTable { relation, graph: None, from: table.columns.clone() };
    let statement = DdlStatement::new("REPAIR", vec![DdlStep::Change(change)]);
    steps::run(session, &statement, &[], cancel).await.map(drop)
}

/// Returns whether there was damage.
async fn salvage(
    session: &mut Session,
    catalog: &Catalog,
    relation: &Relation,
    cancel: &CancelToken,
) -> Result<bool> {
    let store = session.frontend.serving().store().clone();
    let job = catalog.jobs.get(&relation.id.into());
    let tables = Vec::from_iter(job.iter().flat_map(|job| job.table_ids()));
    let damage = |version: &StoreVersion| {
        tables.iter().find_map(|table| version.damage_of(*table).next()).cloned()
    };
    cancel.race(check_damage_again(session, &tables)).await?;
    let what = format!("{} \"{}\"", relation.kind().name(), relation.name);
    let Some(file) = damage(store.snapshot().version()) else {
        session.notices.push(Notice::notice(format!(
            "{what} has no known damage; VERIFY STORE reads all files"
        )));
        return Ok(false);
    };
    let may_read_again =
        job.is_some_and(|job| has_damaged_offsets(job, store.snapshot().version()));
    if !session.variables.is_on("allow_state_loss") {
        let message = format!("{what} would lose the changes in the damaged part of {file}");
        let detail = if may_read_again {
            "Its connector would lose its position: it could skip input, or read it again and store it twice."
        } else {
            "Rows would be missing, or return to an earlier version."
        };
        return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
            .with_detail(detail)
            .with_hint(
                "Put the file back from a copy and run VERIFY STORE, or SET allow_state_loss = on.",
            ));
    }
    let coordinator = session.frontend.coordinator().clone();
    let mut versions = store.versions();
    coordinator.change_catalog(StoreChange::Salvage(relation.id).into()).await?;
    while tables.iter().any(|table| store.snapshot().version().salvaging.contains(table)) {
        cancel.race(async { Ok(versions.changed().await) }).await?.ok();
    }
    // Its job may have failed on the damage.
    cancel.race(coordinator.request(MetaRequest::Recover)).await?;
    // Feeds can start again from its next commit on. A write waits until the job is back.
    if relation.kind() == RelationKind::Table {
        let empty = vec![(relation.id, DmlChanges::default())];
        cancel.race(session.frontend.dml().write(empty)).await.ok();
        cancel.race(coordinator.flush()).await?;
    }
    let message = format!("{what} has lost the changes in the damaged part of {file}");
    session.notices.push(Notice::warning("01000", message));
    if may_read_again {
        let message = format!(
            "the connector of {what} has lost its position, and may skip input or store it twice; create it again for an exact result"
        );
        session.notices.push(Notice::warning("01000", message));
    }
    Ok(true)
}

/// A file may have been put back, or only have seemed to be missing.
async fn check_damage_again(session: &Session, tables: &[TableId]) -> Result<()> {
    let store = session.frontend.serving().store();
    let damaged = store.snapshot().version().damaged.clone();
    let own = damaged.iter().filter(|(table, _)| tables.contains(table));
    for file in BTreeSet::from_iter(own.map(|(_, file)| file)) {
        if let Some(change) = store.check_damage(file).await? {
            let coordinator = session.frontend.coordinator();
            coordinator.change_catalog(change.into()).await?;
            store.wait_for(coordinator.store_version()).await;
        }
    }
    Ok(())
}

fn has_damaged_offsets(job: &Job, version: &StoreVersion) -> bool {
    job.graph.fragments.iter().any(|fragment| {
        matches!(fragment.head, FragmentHead::Source { offsets, .. } if version.damage_of(offsets).next().is_some())
    })
}

async fn rebuild(
    session: &mut Session,
    relations: Vec<ObjectId>,
    cancel: &CancelToken,
) -> Result<()> {
    if relations.is_empty() {
        return Ok(());
    }
    let catalog = session.catalog();
    let all = catalog.with_dependents(relations);
    let sinks = all.iter().filter_map(|id| catalog.relations.get(id));
    let sinks = Vec::from_iter(sinks.filter(|relation| relation.kind() == RelationKind::Sink));
    if let Some(sink) = sinks.first().filter(|_| !session.variables.is_on("allow_state_loss")) {
        let message = format!("sink \"{}\" would forget what it has delivered", sink.name);
        return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
            .with_hint("Empty its target, and SET allow_state_loss = on."));
    }
    let rebuilt = replace::rebuild(session, all, cancel).await?;
    session.notices.extend(rebuilt.notices);
    for sink in sinks {
        let message = format!(
            "the target of sink \"{0}\" keeps the rows that its query no longer has; to remove them, empty it and run REPAIR SINK {0}",
            sink.name
        );
        session.notices.push(Notice::warning("01000", message));
    }
    Ok(())
}

/// Makes epochs follow the clock, and rebuilds the views that have run ahead of it.
pub(crate) async fn reset_clock(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    session.check_writable("ALTER SYSTEM RESET CLOCK")?;
    let coordinator = session.frontend.coordinator().clone();
    let era_start = coordinator.catalog().era_start();
    cancel.race(coordinator.request(MetaRequest::ResetClock)).await?;
    eddyline_env::clock::accept_jump();
    cancel.race(coordinator.flush()).await?;
    let catalog = session.catalog();
    let has_event_time = |relation: &&std::sync::Arc<Relation>| {
        let Some(job) = catalog.jobs.get(&relation.id.into()) else { return false };
        let mut operators = job.graph.fragments.iter().flat_map(|fragment| &fragment.chain);
        relation.time != Default::default()
            || operators.any(|node| matches!(node.kind, OperatorKind::History(_)))
    };
    let timed = catalog.relations.values().filter(has_event_time);
    for relation in timed.filter(|_| coordinator.catalog().era_start() != era_start) {
        let message = format!(
            "{} \"{}\" may have expired rows, advanced its watermark or dated versions by the wrong time; only a restore undoes that",
            relation.kind().name(),
            relation.name
        );
        session.notices.push(Notice::warning("01000", message));
    }
    let wrong = RelationFault::NeedsRebuild(RebuildReason::WrongClock);
    for id in catalog.faults.iter().filter(|(_, fault)| **fault == wrong).map(|(id, _)| *id) {
        // An earlier one's rebuild may have replaced it.
        let Some(relation) = session.catalog().relations.get(&id).cloned() else { continue };
        if let Err(error) = rebuild(session, vec![id], cancel).await {
            cancel.check()?;
            let message = format!(
                "{} \"{}\" still needs REPAIR: {error}",
                relation.kind().name(),
                relation.name
            );
            session.notices.push(Notice::warning("01000", message));
        }
    }
    Ok(())
}

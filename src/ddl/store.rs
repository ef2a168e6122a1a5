//! Store maintenance: VERIFY STORE, VACUUM FULL and backups.

use crate::output::CommandOutput;
use eddyline_protocol::store_change::StoreChange;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::Notice;
use eddyline_session::session::Session;
use eddyline_store::backup;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::collections::BTreeSet;

/// Returns one row per problem, and a notice with the totals checked.
pub(crate) async fn verify(session: &Session, cancel: &CancelToken) -> Result<CommandOutput> {
    let store = session.frontend.serving().store().clone();
    let found = cancel.race(store.verify()).await?;
    let recorded = store.snapshot().version().damaged.clone();
    let objects = found.problems.iter().map(|problem| &problem.object);
    for object in BTreeSet::from_iter(objects.chain(recorded.iter().map(|(_, object)| object))) {
        if let Some(change) = cancel.race(store.check_damage(object)).await? {
            record(session, change).await?;
        }
    }
    let summary = format!(
        "verified {} objects of {} bytes with {} rows; {} other objects are not committed or wait \
         to be deleted",
        found.files, found.bytes, found.rows, found.unnamed
    );
    let table = |p: &eddyline_store::verify::CorruptObject| {
        p.table.map(|t| t.to_string()).unwrap_or_default()
    };
    let columns = vec![
        found.problems.iter().map(|p| p.object.clone()).collect(),
        found.problems.iter().map(table).collect(),
        found.problems.iter().map(|p| p.problem.clone()).collect(),
    ];
    Ok(CommandOutput { columns, notices: vec![Notice::notice(summary)] })
}

/// Waits for a full compaction of all committed data.
pub(crate) async fn compact(session: &Session, cancel: &CancelToken) -> Result<()> {
    let store = session.frontend.serving().store().clone();
    let coordinator = session.frontend.coordinator();
    cancel
        .race(async {
            coordinator.request_vacuum().await?;
            store.wait_for_vacuum().await;
            Ok(())
        })
        .await?;
    Ok(())
}

/// Backs up the committed state.
pub(crate) async fn back_up(
    session: &Session,
    name: Option<&str>,
    cancel: &CancelToken,
) -> Result<CommandOutput> {
    let name =
        name.map_or_else(|| chrono::Utc::now().format("%Y%m%dT%H%M%SZ").to_string(), str::to_owned);
    let (store, coordinator) =
        (session.frontend.serving().store().clone(), session.frontend.coordinator().clone());
    eddyline_session::write::request::settle_asynchronous(&session.frontend, |_| true, cancel)
        .await?;
    let Some(made) = cancel.race(store.back_up(&name, || coordinator.backup())).await? else {
        record_backup(session, &name, false).await?;
        let message = "garbage collection ran during each attempt to write the backup";
        return Err(Error::unavailable(message).with_hint("Run it again."));
    };
    record_backup(session, &name, true).await?;
    if !cancel.race(backup::exists(store.objects(), &name)).await? {
        record_backup(session, &name, false).await?;
        let message = format!("backup {name} was dropped concurrently");
        return Err(Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, message));
    }
    Ok(CommandOutput {
        notices: Vec::new(),
        columns: vec![
            vec![name],
            vec![made.objects.len().to_string()],
            vec![made.bytes.to_string()],
        ],
    })
}

/// Drops a named backup, also one whose object is lost.
pub(crate) async fn drop_backup(session: &Session, name: &str, cancel: &CancelToken) -> Result<()> {
    let was_recorded = session.frontend.coordinator().has_backup(name);
    if was_recorded {
        record_backup(session, name, false).await?;
    }
    match cancel.race(session.frontend.serving().store().drop_backup(name)).await {
        Err(error) if was_recorded && error.sqlstate() == SqlState::UNDEFINED_OBJECT => Ok(()),
        Err(error) => Err(error),
        // A concurrent BACKUP may have recorded it meanwhile.
        Ok(()) => record_backup(session, name, false).await,
    }
}

/// A backup that is recorded but has no object stops all garbage collection.
async fn record_backup(session: &Session, name: &str, exists: bool) -> Result<()> {
    record(session, StoreChange::SetBackup { name: name.to_owned(), exists }).await
}

/// Nodes of the last release could not read it, and a backup that is open read-only has no log.
async fn record(session: &Session, change: StoreChange) -> Result<()> {
    let frontend = &session.frontend;
    if frontend.catalog().is_upgrading() || frontend.limits().is_read_only {
        return Ok(());
    }
    frontend.coordinator().change_catalog(change.into()).await
}

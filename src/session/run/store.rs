//! VERIFY STORE, VACUUM FULL and backups: what an operator asks of the store itself.

use super::settings::texts;
use crate::outcome::{Notice, Outcome, Tag};
use crate::session::Session;
use eddyline_serving::Cancel;
use eddyline_types::Result;

/// Columns of what VERIFY STORE answers; `table_id` is that of `eddy_catalog.state_tables`.
pub(crate) const PROBLEM: [&str; 3] = ["object", "table_id", "problem"];

/// Columns of what a backup answers.
pub(crate) const BACKUP: [&str; 3] = ["backup", "objects", "bytes"];

/// One row for each thing that is wrong, and a notice that says what was looked at.
pub(crate) async fn verify(session: &Session, cancel: &Cancel) -> Result<Outcome> {
    let store = session.frontend.serving().store().clone();
    let found = cancel.race(store.verify()).await?;
    let summary = format!(
        "verified {} objects of {} bytes with {} rows; {} other objects are not committed or wait to be deleted",
        found.files, found.bytes, found.rows, found.unnamed
    );
    let table = |p: &eddyline_store::verify::Problem| p.table.map(|t| t.to_string()).unwrap_or_default();
    let columns = vec![
        found.problems.iter().map(|p| p.object.clone()).collect(),
        found.problems.iter().map(table).collect(),
        found.problems.iter().map(|p| p.problem.clone()).collect(),
    ];
    Ok(texts("VERIFY", &PROBLEM, columns)?.with_notices([Notice::notice(summary)]))
}

/// Waits until everything that was committed before takes no more room than it must.
pub(crate) async fn compact(session: &Session, cancel: &Cancel) -> Result<Outcome> {
    let store = session.frontend.serving().store().clone();
    cancel
        .race(async {
            store.compact_all().await;
            Ok(())
        })
        .await?;
    Ok(Outcome::done(Tag::Plain("VACUUM".into())))
}

/// Keeps what is committed now, to be restored later.
pub(crate) async fn back_up(session: &Session, name: Option<&str>, cancel: &Cancel) -> Result<Outcome> {
    let name = name.map_or_else(|| chrono::Utc::now().format("%Y%m%dT%H%M%SZ").to_string(), str::to_owned);
    let (store, coordinator) = (session.frontend.serving().store().clone(), session.frontend.coordinator().clone());
    let made = cancel.race(store.back_up(&name, || coordinator.backup())).await?;
    texts("BACKUP", &BACKUP, vec![vec![name], vec![made.objects.len().to_string()], vec![made.bytes.to_string()]])
}

//! ALTER TABLE: checks what is there, changes the catalog, then the rows. It takes effect at once, inside a transaction block too.

use super::step;
use crate::outcome::{Outcome, Tag};
use crate::session::Session;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::Cancel;
use eddyline_sql::statement::AlterTable;
use eddyline_types::{Error, Result, SqlState};
use futures::StreamExt;

pub(crate) async fn run(session: &mut Session, alter: &AlterTable, cancel: &Cancel) -> Result<Outcome> {
    session.check_writable("ALTER TABLE")?;
    let CatalogChange::AlterTable { relation, .. } = &alter.change else { return Err(Error::internal("no table is altered")) };
    if session.transaction.changes().of(relation.id).is_some() {
        let message = format!("cannot ALTER TABLE \"{}\" because this transaction has changed its rows", relation.name);
        return Err(Error::user(SqlState("55006"), message).with_hint("COMMIT first."));
    }
    // What it does to rows is not the block's: that could not take back the column.
    let block = std::mem::take(&mut session.transaction);
    session.transaction.set_read_only(false);
    let done = carry_out(session, alter, cancel).await;
    session.transaction = block;
    done.map(|()| Outcome::done(Tag::Plain("ALTER TABLE".into())))
}

async fn carry_out(session: &mut Session, alter: &AlterTable, cancel: &Cancel) -> Result<()> {
    for (query, violation) in &alter.checks {
        let mut found = step(session, query, cancel).await?;
        while let Some(batch) = found.rows.next().await {
            if let (1.., Some(violation)) = (batch?.num_rows(), violation) {
                return Err(violation.clone());
            }
        }
    }
    if !alter.instead.is_empty() {
        return super::in_steps(session, &alter.instead, None, "ALTER TABLE", cancel).await.map(drop);
    }
    cancel.race(session.frontend.coordinator().change_catalog(alter.change.clone())).await?;
    for text in &alter.then {
        if let Err(e) = step(session, text, cancel).await {
            if let Some(undo) = &alter.undo {
                step(session, undo, &Cancel::default()).await?;
            }
            return Err(e);
        }
    }
    Ok(())
}

//! CREATE DATABASE and DROP DATABASE. Neither is part of a transaction.

use super::staging;
use eddyline_env::clock;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::{CommandTag, StatementOutcome};
use eddyline_session::session::Session;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

/// How long DROP DATABASE waits for sessions that are about to end, as PostgreSQL does.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn check_outside_transaction(session: &Session, command: &str) -> Result<()> {
    if session.transaction.is_open() && !session.transaction.is_implicit() {
        return Err(Error::user(
            SqlState::ACTIVE_TRANSACTION,
            format!("{command} cannot run inside a transaction block"),
        ));
    }
    session.check_writable(command)
}

pub(super) async fn change(
    session: &Session,
    change: CatalogChange,
    command: &str,
    cancel: &CancelToken,
) -> Result<()> {
    check_outside_transaction(session, command)?;
    cancel
        .race(session.frontend.coordinator().change_catalog(CatalogChange::Batch(vec![change])))
        .await
}

/// Only the sessions of this frontend are known here. Those of others find their database empty.
pub(crate) async fn drop_database(
    session: &Session,
    name: &str,
    is_forced: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    const TAG: &str = "DROP DATABASE";
    check_outside_transaction(session, TAG)?;
    let (frontend, deadline) = (&session.frontend, clock::now() + DISCONNECT_TIMEOUT);
    loop {
        let others: Vec<_> = frontend
            .registry()
            .entries()
            .into_iter()
            .filter(|other| other.options().database == name)
            .collect();
        if others.is_empty() {
            break;
        }
        if clock::now() >= deadline {
            let error = Error::user(
                SqlState::OBJECT_IN_USE,
                format!("database \"{name}\" is being accessed by other users"),
            );
            return Err(
                error.with_detail(format!("Sessions that use the database: {}.", others.len()))
            );
        }
        others.iter().filter(|_| is_forced).for_each(|other| other.terminate());
        cancel.check()?;
        clock::sleep(POLL_INTERVAL).await;
    }
    let before = frontend.catalog();
    change(session, CatalogChange::DropDatabase(name.to_owned()), TAG, cancel).await?;
    Ok(StatementOutcome::done(CommandTag::Plain(TAG.into()))
        .with_notices(staging::clean_up(frontend, &before, None, false).await))
}

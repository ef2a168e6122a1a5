//! BEGIN, COMMIT, savepoints, and the other statements about a transaction.

use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::session::Session;
use crate::transaction::SessionSavepoint;
use crate::write::{commit, constraints, locks};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{SavepointKind, TableLock, TransactionModes, TransactionStatement};
use eddyline_types::{Error, Result, SqlState};

fn done(tag: &str) -> StatementOutcome {
    StatementOutcome::done(CommandTag::Plain(tag.to_owned()))
}

fn only_in_blocks(command: &str) -> String {
    format!("{command} can only be used in transaction blocks")
}

pub(crate) async fn run(
    session: &mut Session,
    statement: &TransactionStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    use TransactionStatement as T;
    let is_open = session.transaction.is_open();
    match statement {
        T::Begin(modes) => begin(session, *modes),
        T::Commit { chains } => end(session, *chains, cancel).await,
        T::Rollback { chains } => {
            session.transaction.fail();
            end(session, *chains, cancel).await.map(|outcome| StatementOutcome {
                tag: CommandTag::Plain("ROLLBACK".into()),
                ..outcome
            })
        }
        T::Savepoint { kind, name } => savepoint(session, *kind, name).await,
        T::Set(modes) => set_modes(session, *modes),
        T::SetDefaults(modes) => {
            modes.read_only.iter().try_for_each(|mode| {
                session.variables.set("default_transaction_read_only", &mode.to_string())
            })?;
            modes.isolation.iter().try_for_each(|level| {
                session.variables.set("default_transaction_isolation", level.name())
            })?;
            Ok(done("SET"))
        }
        T::SetConstraints { .. } if !is_open => Ok(done("SET CONSTRAINTS")
            .with_notices([Notice::warning("25P01", only_in_blocks("SET CONSTRAINTS"))])),
        T::SetConstraints { names, are_deferred } => {
            constraints::set_deferred(session, names, *are_deferred, cancel)
                .await
                .map(|()| done("SET CONSTRAINTS"))
        }
        T::Lock { mode, .. } if !is_open && *mode != TableLock::Read => {
            Err(Error::user(SqlState::NO_ACTIVE_TRANSACTION, only_in_blocks("LOCK TABLE")))
        }
        T::Lock { tables, mode, nowait } => {
            for table in tables {
                locks::table(session, *table, *mode, *nowait, cancel).await?;
            }
            Ok(done("LOCK TABLE"))
        }
        T::Listen(channel) => {
            session.control.listen(Some(channel), true).await.map(|()| done("LISTEN"))
        }
        T::Unlisten(channel) => {
            session.control.listen(channel.as_deref(), false).await.map(|()| done("UNLISTEN"))
        }
        T::Notify { channel, payload } => {
            session.control.notify(channel, payload).await.map(|()| done("NOTIFY"))
        }
    }
}

/// SET TRANSACTION.
pub(crate) fn set_modes(
    session: &mut Session,
    modes: TransactionModes,
) -> Result<StatementOutcome> {
    if !session.transaction.is_open() {
        return Ok(
            done("SET").with_notices([Notice::warning("25P01", only_in_blocks("SET TRANSACTION"))])
        );
    }
    session.set_modes(modes).map(|()| done("SET"))
}

fn begin(session: &mut Session, modes: TransactionModes) -> Result<StatementOutcome> {
    session.begin_text();
    let is_fresh = session.transaction.make_explicit();
    session.set_modes(modes)?;
    Ok(done("BEGIN").with_notices(
        (!is_fresh).then(|| Notice::warning("25001", "there is already a transaction in progress")),
    ))
}

/// COMMIT, or ROLLBACK if the block has failed.
async fn end(
    session: &mut Session,
    chains: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let (is_explicit, has_failed) = (
        session.transaction.is_open() && !session.transaction.is_implicit(),
        session.transaction.has_failed(),
    );
    if chains && !is_explicit {
        return Err(Error::user(SqlState::NO_ACTIVE_TRANSACTION, only_in_blocks("AND CHAIN")));
    }
    let modes = TransactionModes {
        read_only: Some(session.is_read_only()),
        isolation: Some(session.isolation()),
    };
    let ended = commit::end_block(session, cancel).await?;
    if chains {
        begin(session, modes)?;
    }
    let warning =
        (!is_explicit).then(|| Notice::warning("25P01", "there is no transaction in progress"));
    Ok(done(if has_failed { "ROLLBACK" } else { "COMMIT" })
        .at(ended.epoch)
        .with_notices(ended.notices)
        .with_notices(warning))
}

async fn savepoint(
    session: &mut Session,
    kind: SavepointKind,
    name: &str,
) -> Result<StatementOutcome> {
    let (command, tag) = match kind {
        SavepointKind::Set => ("SAVEPOINT", "SAVEPOINT"),
        SavepointKind::Release => ("RELEASE SAVEPOINT", "RELEASE"),
        SavepointKind::RollBack => ("ROLLBACK TO SAVEPOINT", "ROLLBACK"),
    };
    if !session.transaction.is_open() || session.transaction.is_implicit() {
        return Err(Error::user(SqlState::NO_ACTIVE_TRANSACTION, only_in_blocks(command)));
    }
    match kind {
        SavepointKind::Set => {
            let (catalog_changes, messages) = (session.view.len(), session.control.pending());
            session.transaction.savepoint(
                name,
                SessionSavepoint {
                    catalog_changes,
                    messages,
                    cursors: session.cursors.keys().cloned().collect(),
                    variables: session.variables.savepoint(),
                },
            );
        }
        SavepointKind::Release => session.transaction.release(name)?,
        SavepointKind::RollBack => {
            let mark = session.transaction.rollback_to(name)?;
            session.view.truncate(mark.catalog_changes);
            session.cursors.retain(|name, _| mark.cursors.contains(name));
            session.variables.roll_back_to(mark.variables);
            session.control.roll_back_to(mark.messages).await;
        }
    }
    Ok(done(tag))
}

//! Executes bound statements, with one module per kind.
//!
//! `query` (SELECT), `jobs` (background DDL), `recover`, `failures` (redaction of job errors), `cdc`, `copy`, `settings` (SET, SHOW, EXPLAIN),
//! `control` (transaction control), `named_statements` (PREPARE, EXECUTE), `cursor`, `subscribe`, `lookup` (reads by key),
//! `idempotency` (retried inserts), `store` (VERIFY STORE, VACUUM FULL).
//! Writes are in `crate::write`, DDL is in `crate::ddl`.

pub mod capture;
pub(crate) mod control;
pub mod copy;
pub mod cursor;
pub(crate) mod failures;
pub mod follow;
pub mod jobs;
pub mod lookup;
pub mod named;
pub mod once;
pub mod query;
pub mod recover;
pub mod roles;
pub mod settings;
pub mod store;
mod vectors;

use crate::ddl;
use crate::outcome::{Notice, Outcome, Tag};
use crate::prepared::{Binder, Prepared};
use crate::session::Session;
use crate::write::{commit, compound, statement};
use arrow::array::ArrayRef;
use eddyline_env::clock;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::Cancel;
use eddyline_sql::statement::{Bound, DdlStep};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use std::time::Duration;

/// Runs a prepared statement.
pub(crate) async fn run(session: &mut Session, prepared: &Prepared, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    check_parameters(prepared, parameters)?;
    take_settings(session)?;
    session.publish_modes()?;
    let version = session.frontend.catalog().version;
    let bound = match prepared.current_plan(session) {
        Ok(bound) => bound,
        // COMMIT and ROLLBACK must work in a failed block; binding them needs nothing that could have failed.
        Err(e) => return Err(session.transaction.check_alive().err().unwrap_or(e)),
    };
    if !matches!(&*bound, Bound::Transaction(statement) if control::ends_failure(statement)) {
        session.transaction.check_alive()?;
        session.view.check()?;
    }
    if session.transaction.is_implicit() && runs_alone(session, &bound) {
        let ended = Box::pin(commit::end_block(session, cancel)).await?;
        session.notices.extend(ended.notices);
    }
    let progress = |session: &Session| (session.transaction.writes(), session.view.len());
    let before = progress(session);
    let mut done = run_bound(session, &bound, parameters, cancel).await;
    while done.as_ref().is_err_and(eddyline_serving::pin::is_incomplete) && is_read_first(&bound) {
        cancel.check()?;
        clock::sleep(INCOMPLETE_WAIT).await;
        let bound = prepared.current_plan(session)?;
        done = run_bound(session, &bound, parameters, cancel).await;
    }
    for attempt in 0..ALTERED {
        match &done {
            Err(e) if is_repeatable(&bound, e) && progress(session) == before && is_outdated(session, version).await => {}
            _ => break,
        }
        if attempt > 0 {
            // The catalog is ahead of the table's shards until they are built again.
            let pause = async {
                clock::sleep(Duration::from_millis(5 << attempt)).await;
                Ok(())
            };
            cancel.race(pause).await?;
        }
        let bound = prepared.current_plan(session)?;
        done = run_bound(session, &bound, parameters, cancel).await;
    }
    let ignored = prepared.statement.parsed().ignored_options();
    if prepared.statement.parsed().recomputes_view() {
        return failures::of_verification(session, &bound, done);
    }
    let done = done.map_err(|error| failures::of_statement(session, &bound, error));
    done.map(|outcome| outcome.with_notices(ignored.into_iter().map(|message| Notice::warning("01000", message))))
}

async fn run_bound(session: &mut Session, bound: &Bound, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    match bound {
        // Bypass `dispatch`, whose future is as large as that of its largest statement.
        Bound::Query(select) => Box::pin(query::select(session, select, parameters, cancel)).await,
        bound => dispatch(session, bound, parameters, cancel).await,
    }
}

/// Between two attempts to read tables that have only part of a source's transaction.
const INCOMPLETE_WAIT: Duration = Duration::from_millis(20);

/// Whether a statement has changed nothing when it fails to read.
fn is_read_first(bound: &Bound) -> bool {
    matches!(
        bound,
        Bound::Query(_) | Bound::Declare { .. } | Bound::CopyOut { .. } | Bound::Analyze { .. } | Bound::Execute { .. } | Bound::Dml(_)
    )
}

/// Retries after a concurrent ALTER, 2.5 s in total.
const ALTERED: usize = 9;

/// Whether a failed statement had no effect and can be retried.
fn is_repeatable(bound: &Bound, error: &Error) -> bool {
    match bound {
        _ if error.sqlstate() == SqlState("40P01") => false,
        Bound::Query(_) => matches!(error.kind(), ErrorKind::Internal | ErrorKind::Conflict),
        Bound::Dml(_) | Bound::Compound(_) | Bound::InsertRows { .. } => error.kind() == ErrorKind::Conflict,
        // One of its objects was altered or dropped concurrently.
        Bound::Ddl(_) => error.kind() == ErrorKind::Conflict || error.sqlstate() == SqlState::UNDEFINED_TABLE,
        _ => false,
    }
}

/// Whether the catalog has changed since the statement began. The error may arrive shortly before the new catalog.
async fn is_outdated(session: &Session, version: u64) -> bool {
    for _ in 0..10 {
        // A transaction gets many conflicts that are not about the catalog, and is run again by its client.
        if session.frontend.catalog().version != version || session.transaction.is_open() {
            return session.frontend.catalog().version != version;
        }
        clock::sleep(Duration::from_millis(10)).await;
    }
    false
}

/// Applies the previous query's `set_config` calls.
fn take_settings(session: &mut Session) -> Result<()> {
    let changes = std::mem::take(&mut *session.setting_changes.lock());
    for (name, value, local) in changes {
        settings::set(session, &name, value.as_deref(), local)?;
    }
    Ok(())
}

/// Whether a statement cannot be part of an implicit transaction, which is then committed before it: it acts on, or waits for, what is committed.
fn runs_alone(session: &Session, bound: &Bound) -> bool {
    match bound {
        Bound::CreateRelation(create) => ddl::create::is_in_background(session, create),
        Bound::Ddl(ddl) => matches!(ddl.steps.as_slice(), [DdlStep::Change(CatalogChange::CreateDatabase { .. })]),
        Bound::Capture(statement) => matches!(**statement, eddyline_sql::statement::CaptureStatement::Verify { .. }),
        Bound::DropDatabase { .. }
        | Bound::Flush
        | Bound::Wait
        | Bound::Recover
        | Bound::CancelJobs(_)
        | Bound::Follow(_)
        | Bound::Discard(_)
        | Bound::VerifyStore
        | Bound::Compact
        | Bound::Node(_)
        | Bound::BackUp { .. }
        | Bound::DropBackup { .. } => true,
        Bound::FindColumns { .. }
        | Bound::RefreshSchema(_)
        | Bound::SetSecret { .. }
        | Bound::SetRole(_)
        | Bound::CreateToken(_)
        | Bound::Replay { .. }
        | Bound::Query(_)
        | Bound::Dml(_)
        | Bound::Compound(_)
        | Bound::CopyIn(_)
        | Bound::InsertRows { .. }
        | Bound::CopyOut { .. }
        | Bound::Explain { .. }
        | Bound::ExplainExecute { .. }
        | Bound::Analyze { .. }
        | Bound::SetVariable { .. }
        | Bound::ShowVariable { .. }
        | Bound::ResetVariable { .. }
        | Bound::Transaction(_)
        | Bound::Prepare { .. }
        | Bound::Execute { .. }
        | Bound::Deallocate { .. }
        | Bound::Declare { .. }
        | Bound::Fetch { .. }
        | Bound::Close { .. }
        | Bound::Nothing { .. } => false,
    }
}

/// Boxed, because EXECUTE runs another statement.
pub(crate) fn dispatch<'a>(
    session: &'a mut Session,
    bound: &'a Bound,
    parameters: &'a [ArrayRef],
    cancel: &'a Cancel,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        match bound {
            Bound::Query(select) => query::select(session, select, parameters, cancel).await,
            Bound::Compound(statement) => Box::pin(compound::run(session, statement, parameters, cancel)).await,
            Bound::Dml(dml) => statement::run(session, dml, parameters, cancel).await,
            Bound::CreateRelation(create) => Box::pin(ddl::create_one(session, create, cancel)).await,
            Bound::Ddl(statement) => Box::pin(ddl::run(session, statement, parameters, cancel)).await,
            Bound::DropDatabase { name, is_forced } => ddl::database::drop_database(session, name, *is_forced, cancel).await,
            Bound::FindColumns { spec, before, after } => {
                let text = ddl::create::with_columns(session, spec, before, after, cancel).await?;
                run_text(session, &text, cancel).await
            }
            Bound::RefreshSchema(relation) => ddl::create::refresh_schema(session, relation, cancel).await,
            Bound::Capture(statement) => Box::pin(capture::run(session, statement, cancel)).await,
            Bound::SetRole(role) => roles::set(session, role, cancel).await,
            Bound::CreateToken(token) => crate::tokens::create(session, token, cancel).await,
            Bound::Replay { errors, spec, into } => copy::replay(session, errors, spec, into, cancel).await,
            Bound::SetSecret { name, value, replace, if_not_exists } => {
                ddl::set_secret(session, name, value, *replace, *if_not_exists, cancel).await
            }
            Bound::CopyIn(copy) => copy::start_in(session, copy),
            Bound::InsertRows { into, rows } => copy::insert_rows(session, into, rows, cancel).await,
            Bound::CopyOut { query, options } => copy::out(session, query, options, cancel).await,
            Bound::Explain { lines, json } => settings::explain(lines, *json),
            Bound::ExplainExecute { name, json } => {
                let statement = named::explained(session, name, *json)?;
                let bound = Binder::of(session).bind(&statement)?;
                dispatch(session, &bound, &[], cancel).await
            }
            Bound::Analyze { query, lookup } => query::analyze(session, query, lookup.as_deref(), cancel).await,
            Bound::SetVariable { name, value, local: false } if settings::opts_out_of_transactions(session, name) => {
                let done = settings::set(session, name, value.as_deref(), false)?;
                Box::pin(commit::end_block(session, cancel)).await?;
                Ok(done
                    .with_notices([Notice::notice("the transaction block has ended: each statement commits by itself, as in RisingWave")]))
            }
            Bound::SetVariable { name, value, local } => settings::set(session, name, value.as_deref(), *local),
            Bound::ShowVariable { name } => settings::show(session, name),
            Bound::ResetVariable { name } => settings::reset(session, name.as_deref()),
            Bound::Flush => commit::flush(session, cancel).await,
            Bound::CancelJobs(jobs) => jobs::cancel(session, jobs, cancel).await,
            Bound::Wait => jobs::wait(session, cancel).await,
            Bound::Recover => recover::recover(session, cancel).await,
            Bound::VerifyStore => store::verify(session, cancel).await,
            Bound::Compact => store::compact(session, cancel).await,
            Bound::BackUp { name } => store::back_up(session, name.as_deref(), cancel).await,
            Bound::DropBackup { name } => {
                let store = session.frontend.serving().store().clone();
                cancel.race(store.drop_backup(name)).await?;
                Ok(Outcome::done(Tag::Plain("ALTER SYSTEM".into())))
            }
            Bound::Node(order) => {
                cancel.race(session.frontend.coordinator().order(*order)).await?;
                Ok(Outcome::done(Tag::Plain("ALTER SYSTEM".into())))
            }
            Bound::Transaction(statement) => control::run(session, statement, cancel).await,
            Bound::Prepare { name, types, statement } => named::prepare(session, name, types, statement).await,
            Bound::Execute { name, values } => {
                let arrays =
                    values.iter().map(|v| v.to_array().map_err(eddyline_expr::errors::from_datafusion)).collect::<Result<Vec<_>>>()?;
                named::execute(session, name, arrays, cancel).await
            }
            Bound::Deallocate { name } => named::deallocate(session, name.as_deref()),
            Bound::Declare { name, query, options } => cursor::declare(session, name, query, parameters, *options, cancel).await,
            Bound::Fetch { name, motion, wait, .. } if session.feeds.contains_key(name) => {
                follow::fetch(session, name, *motion, *wait, cancel).await
            }
            Bound::Fetch { name, motion, only_moves, .. } => cursor::fetch(session, name, *motion, *only_moves, cancel).await,
            Bound::Follow(feed) => follow::follow(session, feed, cancel).await,
            Bound::Close { name } => {
                follow::close(session, name.as_deref()).await?;
                cursor::close(session, name.as_deref())
            }
            Bound::Discard(what) => settings::discard(session, *what, cancel).await,
            Bound::Nothing { tag } => Ok(Outcome::done(Tag::Plain((*tag).to_owned()))),
        }
    })
}

/// Runs a statement that was completed with columns which only a connector knows.
pub(crate) async fn run_text(session: &mut Session, text: &str, cancel: &Cancel) -> Result<Outcome> {
    let statement = session.parse(text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    let bound = Binder::of(session).bind(&statement)?;
    dispatch(session, &bound, &[], cancel).await
}

fn check_parameters(prepared: &Prepared, parameters: &[ArrayRef]) -> Result<()> {
    if parameters.len() != prepared.parameters.len() {
        return Err(Error::user(
            SqlState::PROTOCOL_VIOLATION,
            format!("bind message supplies {} parameters, but prepared statement requires {}", parameters.len(), prepared.parameters.len()),
        ));
    }
    for (i, (array, expected)) in parameters.iter().zip(&prepared.parameters).enumerate() {
        if array.len() != 1 || array.data_type() != expected {
            return Err(Error::internal(format!("parameter ${} is {} x {}, not one {expected}", i + 1, array.len(), array.data_type())));
        }
    }
    Ok(())
}

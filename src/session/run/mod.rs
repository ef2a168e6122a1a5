//! Carries out bound statements: one file for each kind.
//!
//! [`query`] (SELECT), [`dml`] (INSERT, UPDATE, DELETE), [`ddl`] (CREATE, DROP), [`jobs`] (what is being created), [`alter`] (ALTER TABLE), [`replace`] (CREATE OR REPLACE), [`recover`], [`capture`] (change data capture), [`copy`], [`settings`] (SET, SHOW, EXPLAIN, BEGIN and its kin),
//! [`named`] (PREPARE, EXECUTE), [`cursor`] (DECLARE, FETCH), [`follow`] (SUBSCRIBE), [`lookup`] (rows by key, without a statement), [`once`] (inserts that may be sent twice), [`store`] (VERIFY STORE, VACUUM FULL).

pub mod alter;
pub mod capture;
mod compound;
pub mod copy;
pub mod cursor;
pub mod ddl;
pub mod dml;
pub mod follow;
pub mod jobs;
pub mod lookup;
pub mod named;
pub mod once;
pub mod query;
pub mod recover;
pub mod replace;
pub mod roles;
pub mod settings;
pub mod store;

use crate::outcome::{Outcome, Tag};
use crate::prepared::{Binder, Prepared};
use crate::session::Session;
use arrow::array::ArrayRef;
use eddyline_env::clock;
use eddyline_serving::Cancel;
use eddyline_sql::statement::{Bound, SavepointKind};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use std::time::Duration;

/// Runs a prepared statement.
pub(crate) async fn run(session: &mut Session, prepared: &Prepared, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    check_parameters(prepared, parameters)?;
    take_settings(session)?;
    session.publish_access_mode()?;
    let version = session.frontend.catalog().version;
    let bound = match prepared.current_plan(session) {
        Ok(bound) => bound,
        // COMMIT and ROLLBACK must work in a failed block; binding them needs nothing that could have failed.
        Err(e) => return Err(session.transaction.check_alive().err().unwrap_or(e)),
    };
    let ends_failure = matches!(*bound, Bound::Commit | Bound::Rollback | Bound::Savepoint { kind: SavepointKind::RollBack, .. });
    if !ends_failure {
        session.transaction.check_alive()?;
    }
    // DDL takes effect at once: what was changed before it does, too, unless somebody said BEGIN.
    if session.transaction.is_implicit() && is_ddl(&bound) {
        Box::pin(dml::write_collected(session, cancel)).await?;
    }
    let mut done = run_bound(session, &bound, parameters, cancel).await;
    while done.as_ref().is_err_and(eddyline_serving::pin::is_incomplete) && is_read_first(&bound) {
        cancel.check()?;
        clock::sleep(INCOMPLETE_WAIT).await;
        let bound = prepared.current_plan(session)?;
        done = run_bound(session, &bound, parameters, cancel).await;
    }
    for attempt in 0..ALTERED {
        match &done {
            Err(e) if is_repeatable(&bound, e) && is_alone(session, &bound) && is_outdated(session, version).await => {}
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
    done
}

async fn run_bound(session: &mut Session, bound: &Bound, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    match bound {
        // Past `dispatch`, whose future is as large as that of its largest statement.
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

/// How often a statement is run again because a table was altered meanwhile: for 2.5 s.
const ALTERED: usize = 9;

/// Whether nothing came of a statement that has failed, so that it can be run once more.
fn is_repeatable(bound: &Bound, error: &Error) -> bool {
    match bound {
        Bound::Query(_) => matches!(error.kind(), ErrorKind::Internal | ErrorKind::Conflict),
        Bound::Dml(_) | Bound::InsertRows { .. } => error.kind() == ErrorKind::Conflict,
        // Somebody else has dropped part of it.
        Bound::Drop(_) | Bound::DropSchema { .. } => error.sqlstate() == SqlState::UNDEFINED_TABLE,
        _ => false,
    }
}

/// Whether nothing of a transaction hangs on a statement. DDL is no part of the one that a text is.
fn is_alone(session: &Session, bound: &Bound) -> bool {
    !session.transaction.is_open() || (session.transaction.is_implicit() && is_ddl(bound))
}

/// Whether the catalog is another one than when a statement began. What ended the statement may be known here a little before that.
async fn is_outdated(session: &Session, version: u64) -> bool {
    for _ in 0..10 {
        if session.frontend.catalog().version != version {
            return true;
        }
        clock::sleep(Duration::from_millis(10)).await;
    }
    false
}

/// What `set_config` has asked for in the query before.
fn take_settings(session: &mut Session) -> Result<()> {
    let changes = std::mem::take(&mut *session.setting_changes.lock());
    for (name, value, local) in changes {
        settings::set(session, &name, value.as_deref(), local)?;
    }
    Ok(())
}

fn is_ddl(bound: &Bound) -> bool {
    matches!(
        bound,
        Bound::CreateRelation(_)
            | Bound::Drop(_)
            | Bound::CreateSchema { .. }
            | Bound::DropSchema { .. }
            | Bound::Flush
            | Bound::Compact
            | Bound::Node(_)
            | Bound::BackUp { .. }
            | Bound::DropBackup { .. }
    ) || matches!(
        bound,
        Bound::InSteps { .. }
            | Bound::FindColumns { .. }
            | Bound::RefreshSchema(_)
            | Bound::Capture(_)
            | Bound::ChangeCatalog { .. }
            | Bound::SetSecret { .. }
            | Bound::SetRole(_)
            | Bound::CreateToken(_)
            | Bound::AlterTable(_)
            | Bound::Replace(_)
    )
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
            Bound::Dml(statement) => dml::run(session, statement, parameters, cancel).await,
            Bound::CreateRelation(create) => ddl::create(session, create, cancel).await,
            Bound::Drop(drop) => ddl::drop_relations(session, drop, cancel).await,
            Bound::FindColumns { spec, before, after } => {
                let text = ddl::with_columns(session, spec, before, after, cancel).await?;
                let statement = session.parse(&text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
                let bound = Binder::of(session).bind(&statement)?;
                dispatch(session, &bound, &[], cancel).await
            }
            Bound::RefreshSchema(relation) => ddl::refresh_schema(session, relation, cancel).await,
            Bound::Capture(statement) => Box::pin(capture::run(session, statement, cancel)).await,
            Bound::InSteps { statements, undo, tag } => in_steps(session, statements, undo.as_deref(), tag, cancel).await,
            Bound::SetRole(role) => roles::set(session, role, cancel).await,
            Bound::CreateToken(token) => crate::tokens::create(session, token, cancel).await,
            Bound::Replace(view) => replace::replace(session, view, cancel).await,
            Bound::AlterTable(table) => alter::run(session, table, cancel).await,
            Bound::CreateSchema { name, if_not_exists } => ddl::create_schema(session, name, *if_not_exists).await,
            Bound::DropSchema { name, relations } => ddl::drop_schema(session, name, relations, cancel).await,
            Bound::ChangeCatalog { change, tag, lenient } => ddl::change_catalog(session, change, tag, *lenient, cancel).await,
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
            Bound::SetVariable { name, value, local } => settings::set(session, name, value.as_deref(), *local),
            Bound::ShowVariable { name } => settings::show(session, name),
            Bound::ResetVariable { name } => settings::reset(session, name.as_deref()),
            Bound::Flush => dml::flush(session, cancel).await,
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
            Bound::Begin { read_only } => settings::begin(session, *read_only),
            Bound::Commit => dml::commit(session, cancel).await,
            Bound::Rollback => settings::rollback(session),
            Bound::Savepoint { kind, name } => dml::savepoint(session, *kind, name),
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

/// Statements in place of one.
async fn in_steps(session: &mut Session, statements: &[String], undo: Option<&str>, tag: &'static str, cancel: &Cancel) -> Result<Outcome> {
    let mut last = Outcome::done(Tag::Empty);
    for (number, text) in statements.iter().enumerate() {
        match step(session, text, cancel).await {
            Ok(outcome) => last = outcome,
            Err(e) => {
                if let (Some(undo), true) = (undo, number > 0) {
                    step(session, undo, &Cancel::default()).await?;
                }
                return Err(e);
            }
        }
    }
    let tag = match (tag, &last.tag) {
        ("SELECT", Tag::Affected(_, rows)) => Tag::Affected(tag, *rows),
        _ => Tag::Plain(tag.to_owned()),
    };
    Ok(Outcome { tag, ..last })
}

async fn step(session: &mut Session, text: &str, cancel: &Cancel) -> Result<Outcome> {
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

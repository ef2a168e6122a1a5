//! Executes bound statements, with one module per kind.
//!
//! `query` (SELECT), `copy`, `settings` (SET, SHOW, EXPLAIN), `control` (transaction control),
//! `named_statements` (PREPARE, EXECUTE), `cursor`, `subscribe`, `lookup` (reads by key),
//! `idempotency` (retried inserts). Writes are in `crate::write`. DDL goes to the
//! [`crate::DdlExecutor`].

pub(crate) mod control;
pub mod copy;
pub mod cursor;
pub(crate) mod entry;
pub mod idempotency;
pub mod lookup;
pub mod named_statements;
pub mod query;
mod replay;
pub mod settings;
pub mod subscribe;
mod vectors;

use crate::failures;
use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::plan_validity::PlanDependencies;
use crate::prepared::{BindEnvironment, ResultColumns};
use crate::read_consistency::Access;
use crate::sequences::ignored_cache;
use crate::session::Session;
use crate::statement::{PreparedStatement, ends_failure};
use crate::write::retry::{RetryReason, Retryable, StatementStart, with_retries};
use crate::write::{commit, compound, statement};
use arrow::array::ArrayRef;
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{BoundStatement, DdlStep, TransactionStatement};
use eddyline_types::{Error, ErrorKind, NodeId, Result, SqlState};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Runs a prepared statement.
pub(crate) async fn run(
    session: &mut Session,
    prepared: &PreparedStatement,
    parameters: &[ArrayRef],
    columns: ResultColumns,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    check_parameters(prepared, parameters)?;
    session.apply_setting_changes()?;
    session.publish_modes()?;
    let access = Access::of(&prepared.plan);
    session.synchronize(access, cancel).await?;
    session.control.check_advisory_locks()?;
    let version = session.frontend.catalog().version;
    let catalog = session.view.stored();
    let bound = match prepared.current_plan(session, columns) {
        Ok(bound) => bound,
        // COMMIT and ROLLBACK must work in a failed block; binding them needs nothing that could
        // have failed.
        Err(e) => return Err(session.transaction.check_alive().err().unwrap_or(e)),
    };
    if !matches!(&*bound, BoundStatement::Transaction(statement) if ends_failure(statement)) {
        session.transaction.check_alive()?;
        session.view.check()?;
    }
    if session.transaction.is_implicit() && runs_alone(session, &bound) {
        let ended = Box::pin(commit::end_block(session, cancel)).await?;
        session.notices.extend(ended.notices);
    }
    session.pending_copy = matches!(*bound, BoundStatement::CopyIn(_))
        .then(|| (prepared.statement.clone(), catalog.clone()));
    let start = StatementStart::new(session, version);
    let mut statement =
        StatementRun { session, prepared, parameters, bound, catalog: Some(catalog), start };
    let done = with_retries(&mut statement, cancel).await;
    let StatementRun { session, bound, .. } = statement;
    session.publish(access).await;
    let mut ignored = prepared.statement.parsed().ignored_options();
    if session.frontend.node() != NodeId::default() {
        ignored.extend(prepared.statement.parsed().sequence_cache().and_then(ignored_cache));
    }
    if prepared.statement.parsed().recomputes_view() {
        return failures::of_verification(session, &bound, done);
    }
    let done = done.map_err(|error| failures::of_statement(session, &bound, error));
    done.map(|outcome| {
        outcome.with_notices(ignored.into_iter().map(|message| Notice::warning("01000", message)))
    })
}

/// A statement that is bound again for each retry.
struct StatementRun<'a> {
    session: &'a mut Session,
    prepared: &'a PreparedStatement,
    parameters: &'a [ArrayRef],
    bound: Arc<BoundStatement>,
    /// The catalog of `bound`, until the first attempt.
    catalog: Option<Arc<eddyline_protocol::Catalog>>,
    start: StatementStart,
}

impl Retryable for StatementRun<'_> {
    type Output = StatementOutcome;

    async fn attempt(&mut self, cancel: &CancelToken) -> Result<StatementOutcome> {
        if self.catalog.is_none() {
            self.session.setting_changes.lock().clear();
            self.catalog = Some(self.session.view.stored());
            self.bound = self.prepared.rebound(self.session)?;
        }
        self.session.forget_conditions();
        self.session.dependencies = self.catalog.take().map(PlanDependencies::new);
        let done = match &*self.bound {
            // Bypass `dispatch`, whose future is as large as that of its largest statement.
            BoundStatement::Query(select) => {
                Box::pin(query::select(self.session, select, self.parameters, cancel)).await
            }
            BoundStatement::Dml(dml) => {
                Box::pin(statement::run(self.session, dml, self.parameters, cancel)).await
            }
            BoundStatement::Transaction(statement) => {
                Box::pin(control::run(self.session, statement, cancel)).await
            }
            bound => dispatch(self.session, bound, self.parameters, cancel).await,
        };
        self.session.dependencies = None;
        done
    }

    async fn retry_reason(&mut self, error: &Error) -> Option<RetryReason> {
        use {BoundStatement as B, RetryReason as R};
        let reason = match (&*self.bound, RetryReason::of(error, R::DefinitionChanged)) {
            (B::Dml(_) | B::Compound(_) | B::InsertRows { .. } | B::Execute { .. }, reason) => {
                reason?
            }
            (
                B::Query(_) | B::Declare { .. } | B::CopyOut { .. } | B::Analyze { .. },
                Some(R::SourceIncomplete),
            ) => R::SourceIncomplete,
            (
                B::Query(_) | B::Ddl(_) | B::Transaction(TransactionStatement::Lock { .. }),
                Some(R::DefinitionChanged),
            ) => R::DefinitionChanged,
            // A plan for an outdated definition also fails in these ways.
            (B::Query(_), None) if error.kind() == ErrorKind::Internal => R::DefinitionChanged,
            (B::Ddl(_), None) if error.sqlstate() == SqlState::UNDEFINED_TABLE => {
                R::DefinitionChanged
            }
            _ => return None,
        };
        self.start.allows(self.session, reason).await.then_some(reason)
    }
}

/// Whether a statement cannot be part of an implicit transaction, which is then committed before
/// it: it acts on, or waits for, what is committed.
fn runs_alone(session: &Session, bound: &BoundStatement) -> bool {
    match bound {
        BoundStatement::Ddl(ddl) if matches!(&ddl.steps[..], [DdlStep::Change(change)] if change.creates_database() || matches!(change, CatalogChange::Group(_))) => {
            true
        }
        BoundStatement::CreateRelation(_) | BoundStatement::Ddl(_) => {
            session.frontend.ddl().runs_in_background(session, bound)
        }
        BoundStatement::Cdc(statement) => {
            use eddyline_sql::statement::CdcStatement::{ResnapshotTopic, Verify};
            matches!(**statement, Verify { .. } | ResnapshotTopic { .. })
        }
        BoundStatement::DropDatabase { .. }
        | BoundStatement::Subscribe(_)
        | BoundStatement::Discard(_)
        | BoundStatement::Admin(_) => true,
        BoundStatement::FindColumns { .. }
        | BoundStatement::RefreshSchema(_)
        | BoundStatement::SetSecret { .. }
        | BoundStatement::SetRole(_)
        | BoundStatement::CreateToken(_)
        | BoundStatement::Replay { .. }
        | BoundStatement::Query(_)
        | BoundStatement::Dml(_)
        | BoundStatement::Compound(_)
        | BoundStatement::CopyIn(_)
        | BoundStatement::InsertRows { .. }
        | BoundStatement::CopyOut { .. }
        | BoundStatement::Explain { .. }
        | BoundStatement::ExplainExecute { .. }
        | BoundStatement::Analyze { .. }
        | BoundStatement::SetVariable { .. }
        | BoundStatement::ShowVariable { .. }
        | BoundStatement::ResetVariable { .. }
        | BoundStatement::Transaction(_)
        | BoundStatement::Prepare { .. }
        | BoundStatement::Execute { .. }
        | BoundStatement::Deallocate { .. }
        | BoundStatement::Declare { .. }
        | BoundStatement::Fetch { .. }
        | BoundStatement::Close { .. }
        | BoundStatement::Nothing { .. } => false,
    }
}

/// Boxed, because EXECUTE runs another statement.
pub(crate) fn dispatch<'a>(
    session: &'a mut Session,
    bound: &'a BoundStatement,
    parameters: &'a [ArrayRef],
    cancel: &'a CancelToken,
) -> BoxFuture<'a, Result<StatementOutcome>> {
    Box::pin(run_bound(session, bound, parameters, cancel))
}

async fn run_bound(
    session: &mut Session,
    bound: &BoundStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    use BoundStatement as S;
    match bound {
        S::Query(select) => query::select(session, select, parameters, cancel).await,
        S::Compound(parts) => Box::pin(compound::run(session, parts, parameters, cancel)).await,
        S::Dml(dml) => statement::run(session, dml, parameters, cancel).await,
        S::CreateRelation(_)
        | S::Ddl(_)
        | S::DropDatabase { .. }
        | S::FindColumns { .. }
        | S::RefreshSchema(_)
        | S::Cdc(_)
        | S::SetRole(_)
        | S::CreateToken(_)
        | S::SetSecret { .. }
        | S::Admin(_) => session.frontend.ddl().run(session, bound, parameters, cancel).await,
        S::Replay { errors, spec, into } => {
            replay::replay(session, errors, spec, into, cancel).await
        }

        S::CopyIn(copy) => copy::start_in(session, copy),
        S::InsertRows { into, rows, parameters: types } => {
            let rows = copy::rows_of_parameters(rows, types, parameters)?;
            copy::insert_rows(session, into, &rows, cancel).await
        }
        S::CopyOut { query, file: Some(path), .. } => {
            copy::to_file(session, query, path, cancel).await
        }
        S::CopyOut { query, options, .. } => copy::out(session, query, options, cancel).await,
        S::Explain { lines, json } => settings::explain(lines, *json),
        S::ExplainExecute { name, json } => explain_execute(session, name, *json, cancel).await,
        S::Analyze { query, lookup } => {
            query::analyze(session, query, lookup.as_deref(), cancel).await
        }
        S::SetVariable { name, value, local } => {
            set_variable(session, name, value.as_deref(), *local, cancel).await
        }
        S::ShowVariable { name } => settings::show(session, name),
        S::ResetVariable { name } => settings::reset(session, name.as_deref()),

        S::Transaction(statement) => control::run(session, statement, cancel).await,
        S::Prepare { name, types, statement } => {
            named_statements::prepare(session, name, types, statement, cancel).await
        }
        S::Execute { name, values } => {
            let arrays = values.iter().map(|v| v.to_array().map_err(from_datafusion));
            named_statements::execute(session, name, arrays.collect::<Result<_>>()?, cancel).await
        }
        S::Deallocate { name } => named_statements::deallocate(session, name.as_deref()),
        S::Declare { name, query, options } => {
            cursor::declare(session, name, query, parameters, *options, cancel).await
        }
        S::Fetch { name, motion, wait, .. } if session.feeds.contains_key(name) => {
            subscribe::fetch(session, name, *motion, *wait, cancel).await
        }
        S::Fetch { name, motion, only_moves, .. } => {
            cursor::fetch(session, name, *motion, *only_moves, cancel).await
        }
        S::Subscribe(feed) => subscribe::follow(session, feed, cancel).await,
        S::Close { name } => close_cursors(session, name.as_deref()).await,
        S::Discard(what) => settings::discard(session, *what, cancel).await,
        S::Nothing { tag } => Ok(StatementOutcome::done(CommandTag::Plain((*tag).to_owned()))),
    }
}

async fn explain_execute(
    session: &mut Session,
    name: &str,
    json: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let statement = named_statements::explained(session, name, json)?;
    let bound = BindEnvironment::of(session).bind(&statement)?;
    dispatch(session, &bound, &[], cancel).await
}

/// A setting after which each statement commits by itself also ends the open block.
async fn set_variable(
    session: &mut Session,
    name: &str,
    value: Option<&str>,
    is_local: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let ends_block = !is_local && settings::opts_out_of_transactions(session, name);
    let done = settings::set(session, name, value, is_local)?;
    if !ends_block {
        return Ok(done);
    }
    Box::pin(commit::end_block(session, cancel)).await?;
    Ok(done.with_notices([Notice::notice(
        "the transaction block has ended: each statement commits by itself, as in \
                     RisingWave",
    )]))
}

async fn close_cursors(session: &mut Session, name: Option<&str>) -> Result<StatementOutcome> {
    subscribe::close(session, name).await?;
    cursor::close(session, name)
}

/// Runs a statement that was completed with columns which only a connector knows.
pub async fn run_text(
    session: &mut Session,
    text: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let statement =
        session.parse(text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    run_parsed(session, statement.parsed(), cancel).await
}

pub async fn run_parsed(
    session: &mut Session,
    statement: &eddyline_sql::statement::ParsedStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let bound = BindEnvironment::of(session).bind_parsed(statement)?;
    dispatch(session, &bound, &[], cancel).await
}

fn check_parameters(prepared: &PreparedStatement, parameters: &[ArrayRef]) -> Result<()> {
    if parameters.len() != prepared.parameters.len() {
        return Err(Error::user(
            SqlState::PROTOCOL_VIOLATION,
            format!(
                "bind message supplies {} parameters, but prepared statement requires {}",
                parameters.len(),
                prepared.parameters.len()
            ),
        ));
    }
    for (i, (array, expected)) in parameters.iter().zip(&prepared.parameters).enumerate() {
        if array.len() != 1 || array.data_type() != expected {
            return Err(Error::internal(format!(
                "parameter ${} is {} x {}, not one {expected}",
                i + 1,
                array.len(),
                array.data_type()
            )));
        }
    }
    Ok(())
}

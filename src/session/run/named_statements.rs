//! SQL-level prepared statements: PREPARE, EXECUTE, DEALLOCATE.

use crate::outcome::{CommandTag, StatementOutcome};
use crate::prepared::ResultColumns;
use crate::prepared::unknown_statement;
use crate::session::Session;
use crate::statement::{NamedStatement, SessionStatement};
use arrow::array::ArrayRef;
use eddyline_expr::{assignment, pg_types};
use eddyline_ledger::MemoryKind;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::ParsedStatement;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result, SqlState};

/// PREPARE name AS statement.
pub(crate) async fn prepare(
    session: &mut Session,
    name: &str,
    types: &[UnmodifiedType],
    parsed: &ParsedStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    if session.named.contains_key(name) {
        return Err(Error::user(
            SqlState::DUPLICATE_PREPARED,
            format!("prepared statement \"{name}\" already exists"),
        ));
    }
    let statement = SessionStatement::of(parsed.clone());
    let hints: Vec<Option<UnmodifiedType>> = types.iter().cloned().map(Some).collect();
    // Bound now for its errors, and again by EXECUTE.
    let named = NamedStatement::of(&*session.plan(&statement, &hints, cancel).await?);
    let held = session.account.hold(MemoryKind::Plan, name.len() + named.bytes())?;
    session.named.insert(name.to_owned(), (named, held));
    Ok(StatementOutcome::done(CommandTag::Plain("PREPARE".into())))
}

/// EXECUTE name (values).
pub(crate) async fn execute(
    session: &mut Session,
    name: &str,
    values: Vec<ArrayRef>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let named = session.prepared_as(name)?;
    let prepared = session.plan(&session.parse_named(&named)?, &named.hints, cancel).await?;
    if values.len() != prepared.parameters.len() {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            format!("wrong number of parameters for prepared statement \"{name}\""),
        )
        .with_detail(format!(
            "Expected {} parameters but got {}.",
            prepared.parameters.len(),
            values.len()
        )));
    }
    let assigned =
        values.iter().zip(&prepared.parameters).enumerate().map(|(i, (value, to))| {
            if !assignment::is_assignable(value.data_type(), to, true) {
                let (from, to) = (pg_types::name(value.data_type()), pg_types::name(to));
                let message = format!(
                    "parameter ${} of type {from} cannot be coerced to the expected type {to}",
                    i + 1
                );
                return Err(Error::user(SqlState::DATATYPE_MISMATCH, message)
                    .with_hint("You will need to rewrite or cast the expression."));
            }
            session.text_settings().1.dates.order.scope(|| {
                assignment::assign(&assignment::assign(value, &session.client_type(to))?, to)
            })
        });
    let parameters: Vec<ArrayRef> = assigned.collect::<Result<_>>()?;
    let bound = prepared.current_plan(session, ResultColumns::Fixed)?;
    crate::run::dispatch(session, &bound, &parameters, cancel).await
}

impl Session {
    /// A statement that PREPARE or the protocol has prepared.
    pub(crate) fn prepared_as(&self, name: &str) -> Result<NamedStatement> {
        let of_wire = || self.wire_statements.known.get(name).map(|p| p.definition());
        let of_sql = self.named.get(name).map(|(named, _)| named.clone());
        of_sql.or_else(of_wire).ok_or_else(|| unknown_statement(name))
    }
}

/// EXPLAIN of a prepared statement.
pub(crate) fn explained(session: &Session, name: &str, json: bool) -> Result<SessionStatement> {
    let format = if json { "JSON" } else { "TEXT" };
    let text = format!("EXPLAIN (FORMAT {format}) {}", session.prepared_as(name)?.text);
    session.parse(&text)?.pop().ok_or_else(|| Error::internal("an empty statement"))
}

/// DEALLOCATE name; `None`: ALL.
pub(crate) fn deallocate(session: &mut Session, name: Option<&str>) -> Result<StatementOutcome> {
    match name {
        None => {
            session.named.clear();
            session.wire_statements.drop_all();
        }
        Some(name) => {
            if session.named.remove(name).is_none() && !session.wire_statements.drop_one(name) {
                return Err(unknown_statement(name));
            }
        }
    }
    Ok(StatementOutcome::done(CommandTag::Plain(
        if name.is_none() { "DEALLOCATE ALL" } else { "DEALLOCATE" }.into(),
    )))
}

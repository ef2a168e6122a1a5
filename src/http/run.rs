//! Runs SQL with text parameters on behalf of handlers.

use crate::failure::HttpError;
use crate::query::for_type;
use arrow::array::ArrayRef;
use eddyline_session::{
    PreparedStatement, Session, SessionStatement, StatementOutcome, unparsed_without_secrets,
};
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, SqlState};

/// The statements of a text; a syntax error names it.
pub(crate) fn parse(session: &Session, sql: &str) -> Result<Vec<SessionStatement>, HttpError> {
    session.parse(sql).map_err(|e| HttpError::of(e, &unparsed_without_secrets(sql)))
}

/// The one statement of a text.
pub(crate) fn parse_one(session: &Session, sql: &str) -> Result<SessionStatement, HttpError> {
    let mut statements = parse(session, sql)?;
    match statements.len() {
        1 => Ok(statements.remove(0)),
        n => Err(HttpError::of(
            Error::user(SqlState::SYNTAX_ERROR, format!("expected one statement, found {n}")),
            sql,
        )),
    }
}

/// Runs the one statement of a text.
pub(crate) async fn one(
    session: &mut Session,
    sql: &str,
    parameters: &[Option<String>],
) -> Result<StatementOutcome, HttpError> {
    if let Some(prepared) = session.shared_statement(sql) {
        return execute(session, &prepared, parameters).await;
    }
    let statement = parse_one(session, sql)?;
    statement_with(session, &statement, parameters).await
}

/// Runs a statement.
pub(crate) async fn statement_with(
    session: &mut Session,
    statement: &SessionStatement,
    parameters: &[Option<String>],
) -> Result<StatementOutcome, HttpError> {
    if let Some(prepared) = session.shared_statement(statement.text()) {
        return execute(session, &prepared, parameters).await;
    }
    let prepared =
        session.prepare(statement, &[]).await.map_err(|e| HttpError::of(e, statement.text()))?;
    session.share_statement(&prepared);
    execute(session, &prepared, parameters).await
}

async fn execute(
    session: &mut Session,
    prepared: &PreparedStatement,
    parameters: &[Option<String>],
) -> Result<StatementOutcome, HttpError> {
    let of = |e: Error| HttpError::of(e, prepared.statement.text());
    let arrays = bind(session, prepared, parameters).map_err(of)?;
    let outcome =
        session.execute_text(prepared.statement.text(), prepared, &arrays).await.map_err(of)?;
    if outcome.copy_in.is_some() {
        let error = Error::unsupported("COPY FROM STDIN requires a PostgreSQL protocol connection");
        return Err(of(error.with_hint("POST the rows to /v1/tables/<name>/rows.")));
    }
    Ok(outcome)
}

/// Parses parameters into the statement's types.
fn bind(
    session: &Session,
    prepared: &PreparedStatement,
    parameters: &[Option<String>],
) -> Result<Vec<ArrayRef>, Error> {
    let wanted = prepared.parameters.len();
    if wanted != parameters.len() {
        return Err(Error::user(
            SqlState::PROTOCOL_VIOLATION,
            format!("the statement has {wanted} parameters, but {} were given", parameters.len()),
        ));
    }
    let array = |(i, text): (usize, &Option<String>)| {
        let data_type = &session.client_type(&prepared.parameters[i]);
        let text = text.as_deref().map(|text| for_type(data_type, text));
        parse_column(data_type, &[text.as_deref()])
            .map_err(|e| e.context(format_args!("parameter ${}", i + 1)))
    };
    session
        .text_settings()
        .1
        .dates
        .order
        .scope(|| parameters.iter().enumerate().map(array).collect())
}

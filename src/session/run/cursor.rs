//! Cursors: DECLARE, FETCH, MOVE, CLOSE.

use super::query;
use crate::outcome::{CommandTag, RowStream, StatementOutcome};
use crate::query_cursor::QueryCursor;
use crate::session::Session;
use arrow::array::ArrayRef;
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_ledger::MemoryKind;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{CursorOptions, FetchDirection, SelectQuery};
use eddyline_types::{Error, Result, SqlState};

/// DECLARE name CURSOR FOR query.
pub(crate) async fn declare(
    session: &mut Session,
    name: &str,
    select: &SelectQuery,
    parameters: &[ArrayRef],
    options: CursorOptions,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    if !session.transaction.is_open() && !options.hold {
        return Err(Error::user(
            SqlState::NO_ACTIVE_TRANSACTION,
            "DECLARE CURSOR can only be used in transaction blocks",
        )
        .with_hint("BEGIN first, or declare it WITH HOLD."));
    }
    check_new(session, name)?;
    // The cursor lives longer than the statement: a later cancel request must not end it.
    let cursor_cancel = cancel.detached();
    let forward_cancel = async {
        cursor_cancel.cancel(cancel.cancelled().await);
        std::future::pending().await
    };
    let outcome = tokio::select! {
        biased;
        outcome = Box::pin(query::select(session, select, parameters, &cursor_cancel)) => outcome,
        never = forward_cancel => never,
    }?;
    cancel.check()?;
    let schema = outcome.schema.ok_or_else(|| Error::internal("a query has no columns"))?;
    session.cursors.insert(
        name.to_owned(),
        QueryCursor::new(schema, outcome.rows, options, session.account.charge(MemoryKind::Cursor)),
    );
    Ok(StatementOutcome::done(CommandTag::Plain("DECLARE CURSOR".into()))
        .with_notices(outcome.notices))
}

impl Session {
    /// Makes a cursor of the rest of a portal's rows.
    pub fn adopt_cursor(&mut self, name: &str, schema: &SchemaRef, rows: RowStream) {
        let fields = schema
            .fields()
            .iter()
            .map(|field| Field::clone(field).with_data_type(self.client_type(field.data_type())));
        let schema = Schema::new(fields.collect::<Vec<_>>());
        self.cursors.insert(
            name.to_owned(),
            QueryCursor::new(
                schema.into(),
                rows,
                CursorOptions::default(),
                self.account.charge(MemoryKind::Cursor),
            ),
        );
    }

    /// The protocol's Close for a cursor.
    pub fn close_cursor(&mut self, name: &str) {
        self.cursors.remove(name);
    }
}

/// FETCH and MOVE.
pub(crate) async fn fetch(
    session: &mut Session,
    name: &str,
    motion: FetchDirection,
    only_moves: bool,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let cursor = session.cursors.get_mut(name).ok_or_else(|| unknown_cursor(name))?;
    let rows = cancel.race(cursor.travel(motion)).await?;
    if only_moves {
        return Ok(StatementOutcome::done(CommandTag::Plain(format!("MOVE {}", rows.num_rows()))));
    }
    Ok(StatementOutcome::batch(CommandTag::Rows("FETCH"), rows))
}

/// CLOSE name; `None`: ALL.
pub(crate) fn close(session: &mut Session, name: Option<&str>) -> Result<StatementOutcome> {
    match name {
        None => {
            session.cursors.clear();
            session.feeds.clear();
        }
        Some(name) => {
            let was_there =
                session.cursors.remove(name).is_some() || session.feeds.remove(name).is_some();
            was_there.then_some(()).ok_or_else(|| unknown_cursor(name))?;
        }
    }
    Ok(StatementOutcome::done(CommandTag::Plain(
        if name.is_none() { "CLOSE CURSOR ALL" } else { "CLOSE CURSOR" }.into(),
    )))
}

/// Fails with 42P03 if the cursor exists.
pub(crate) fn check_new(session: &Session, name: &str) -> Result<()> {
    if session.cursors.contains_key(name) || session.feeds.contains_key(name) {
        return Err(Error::user(SqlState("42P03"), format!("cursor \"{name}\" already exists")));
    }
    Ok(())
}

fn unknown_cursor(name: &str) -> Error {
    Error::user(SqlState::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

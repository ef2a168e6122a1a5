//! The protocol-independent result of a statement.

use crate::panic_guard::contained_rows;
use arrow::array::{Int32Array, RecordBatch};
use arrow::datatypes::{Field, SchemaRef};
use eddyline_expr::functions;
use eddyline_sql::statement::{CopyIn, CopyOptions};
use eddyline_system::StatementCall;
use eddyline_types::wire_column::WireColumn;
use eddyline_types::{Epoch, Result};
use futures::stream::{BoxStream, StreamExt};
use std::sync::Arc;

/// Result rows as they come. Dropping the stream ends the query. An error ends the stream.
pub type RowStream = BoxStream<'static, Result<RecordBatch>>;

/// The length of a `char(n)` column.
fn padded_width(field: &Field) -> Option<i32> {
    const BPCHAR: u32 = 1042;
    Some(WireColumn::of(field).filter(|column| column.type_oid == Some(BPCHAR))?.modifier? - 4)
}

/// `char(n)` is stored and computed without its padding. Clients get it.
fn padded(batch: RecordBatch) -> Result<RecordBatch> {
    let columns = batch.columns().iter().zip(batch.schema_ref().fields()).map(|(column, field)| {
        match padded_width(field) {
            Some(width) => functions::evaluate(
                "rpad",
                vec![column.clone(), Arc::new(Int32Array::from(vec![width]))],
            ),
            None => Ok(column.clone()),
        }
    });
    Ok(RecordBatch::try_new(batch.schema(), columns.collect::<Result<_>>()?)?)
}

/// The result of one statement.
pub struct StatementOutcome {
    /// The command tag.
    pub tag: CommandTag,
    /// Columns of the result; `None`: the statement returns no rows (and `rows` is empty).
    pub schema: Option<SchemaRef>,
    /// The rows, every batch with exactly `schema`.
    pub rows: RowStream,
    /// The epoch that was read (SELECT) or that the change belongs to (DML).
    pub epoch: Option<Epoch>,
    /// To be sent to the client before the result.
    pub notices: Vec<Notice>,
    /// COPY FROM STDIN: the client sends rows, to be given to `Session::copy_in`.
    pub copy_in: Option<Box<CopyIn>>,
    /// COPY TO STDOUT: the rows are to be sent in this form.
    pub copy_out: Option<CopyOptions>,
}

impl StatementOutcome {
    /// A statement without rows.
    pub fn done(tag: CommandTag) -> Self {
        StatementOutcome {
            tag,
            schema: None,
            rows: Box::pin(futures::stream::empty()),
            epoch: None,
            notices: Vec::new(),
            copy_in: None,
            copy_out: None,
        }
    }

    /// A statement with rows.
    pub fn rows(tag: CommandTag, schema: SchemaRef, rows: RowStream) -> Self {
        let is_padded = schema.fields().iter().any(|field| padded_width(field).is_some());
        let rows = if is_padded { rows.map(|batch| batch.and_then(padded)).boxed() } else { rows };
        StatementOutcome { schema: Some(schema), rows, ..StatementOutcome::done(tag) }
    }

    /// A result of one batch.
    pub fn batch(tag: CommandTag, batch: RecordBatch) -> Self {
        StatementOutcome::rows(
            tag,
            batch.schema(),
            futures::stream::once(async move { Ok(batch) }).boxed(),
        )
    }

    /// With notices.
    pub fn with_notices(mut self, notices: impl IntoIterator<Item = Notice>) -> Self {
        self.notices.extend(notices);
        self
    }

    /// With the epoch that was read or written.
    pub fn at(mut self, epoch: Option<Epoch>) -> Self {
        self.epoch = epoch;
        self
    }

    /// Converts a panic in the row stream to an error.
    pub(crate) fn contained(mut self, protocol: &'static str) -> Self {
        if self.schema.is_some() {
            self.rows = contained_rows(protocol, self.rows);
        }
        self
    }

    /// Counts its rows for a call, and keeps that and a guard alive until they have ended.
    pub(crate) fn guarded_by<T: Send + 'static>(
        mut self,
        guard: T,
        mut call: StatementCall,
    ) -> Self {
        if self.schema.is_none() {
            call.rows = Some(self.tag.count(0));
            return self;
        }
        let rows = futures::stream::unfold(
            (self.rows, guard, call),
            |(mut rows, guard, mut call)| async move {
                let next = rows.next().await?;
                call.rows = call
                    .rows
                    .zip(next.as_ref().ok())
                    .map(|(count, batch)| count + batch.num_rows() as u64);
                Some((next, (rows, guard, call)))
            },
        );
        self.rows = rows.boxed();
        self
    }
}

/// The command tag, as in Postgres' CommandComplete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandTag {
    /// The text is complete: `CREATE TABLE`, `SET`, `BEGIN`.
    Plain(String),
    /// `SELECT n`, `FETCH n`, `SHOW`: n is the number of rows that were sent, known when the stream
    /// has ended.
    Rows(&'static str),
    /// `INSERT 0 n`, `UPDATE n`, `DELETE n`: n is known, whatever RETURNING sends.
    Affected(&'static str, u64),
    /// The statement was empty (EmptyQueryResponse).
    Empty,
}

impl CommandTag {
    /// The tag's text after `sent` rows were sent.
    pub fn text(&self, sent: u64) -> String {
        match self {
            CommandTag::Plain(text) => text.clone(),
            CommandTag::Rows(command @ ("SELECT" | "FETCH" | "COPY")) => {
                format!("{command} {sent}")
            }
            CommandTag::Rows(command) => (*command).to_owned(),
            CommandTag::Affected("INSERT", rows) => format!("INSERT 0 {rows}"),
            CommandTag::Affected(command, rows) => format!("{command} {rows}"),
            CommandTag::Empty => String::new(),
        }
    }

    /// The number of rows that the statement changed, or that were sent.
    pub fn count(&self, sent: u64) -> u64 {
        match self {
            CommandTag::Affected(_, rows) => *rows,
            CommandTag::Rows(_) => sent,
            CommandTag::Plain(_) | CommandTag::Empty => 0,
        }
    }
}

/// How serious a notice is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticeSeverity {
    Notice,
    Warning,
}

/// A message beside the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// NOTICE or WARNING.
    pub severity: NoticeSeverity,
    /// SQLSTATE; `00000` for plain notices.
    pub sqlstate: &'static str,
    /// The message text.
    pub message: String,
}

impl Notice {
    /// A NOTICE.
    pub fn notice(message: impl Into<String>) -> Self {
        Notice { severity: NoticeSeverity::Notice, sqlstate: "00000", message: message.into() }
    }

    /// A WARNING with its SQLSTATE.
    pub fn warning(sqlstate: &'static str, message: impl Into<String>) -> Self {
        Notice { severity: NoticeSeverity::Warning, sqlstate, message: message.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_read_as_postgres_writes_them() {
        assert_eq!(CommandTag::Affected("INSERT", 3).text(0), "INSERT 0 3");
        assert_eq!(CommandTag::Affected("DELETE", 3).text(9), "DELETE 3");
        assert_eq!(CommandTag::Rows("SELECT").text(7), "SELECT 7");
        assert_eq!(CommandTag::Rows("SHOW").text(7), "SHOW");
        assert_eq!(CommandTag::Plain("CREATE TABLE".into()).text(1), "CREATE TABLE");
    }

    #[tokio::test]
    async fn a_guard_lives_as_long_as_the_rows() {
        let guard = std::sync::Arc::new(());
        let batch = RecordBatch::new_empty(std::sync::Arc::new(arrow::datatypes::Schema::empty()));
        let shape = crate::statement_shape::of("SELECT", false);
        let call = eddyline_system::StatementStatistics::default().call(
            "",
            "",
            &shape,
            eddyline_env::clock::now(),
        );
        let outcome = StatementOutcome::batch(CommandTag::Rows("SELECT"), batch)
            .guarded_by(guard.clone(), call);
        assert_eq!(std::sync::Arc::strong_count(&guard), 2);
        let mut rows = outcome.rows;
        while rows.next().await.is_some() {}
        drop(rows);
        assert_eq!(std::sync::Arc::strong_count(&guard), 1);
    }
}

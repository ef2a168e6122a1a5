//! COPY and REST ingestion, which share the write path of INSERT.

use super::query;
use crate::budget::MemoryCharge;
use crate::connectors::AuthorizedConnector;
use crate::outcome::{CommandTag, StatementOutcome};
use crate::plan_validity::PlanDependencies;
use crate::prepared::BindEnvironment;
use crate::session::Session;
use crate::statement::SessionStatement;
use crate::write::bulk::{self, BulkWrite, WriteChecks};
use crate::write::pin::pin;
use crate::write::retry::{RetryReason, Retryable, StatementStart, with_retries};
use crate::write::{commit, statement};
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::DataType;
use arrow::datatypes::{Field, Schema};
use eddyline_env::clock::StatementTime;
use eddyline_env::spawn;
use eddyline_expr::assignment;
use eddyline_expr::assignment::assign;
use eddyline_ledger::MemoryKind;
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::CancelToken;
use eddyline_serving::write::spilled::working_bytes;
use eddyline_sql::statement::{BoundStatement, CopyIn, CopyOptions, SelectQuery};
use eddyline_types::{Epoch, Error, Result, SqlState};
use futures::stream::{BoxStream, Fuse};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// COPY table FROM STDIN: asks the protocol for the rows.
pub(crate) fn start_in(session: &mut Session, copy: &CopyIn) -> Result<StatementOutcome> {
    session.check_table_writable(copy.relation, "COPY FROM")?;
    Ok(StatementOutcome {
        copy_in: Some(Box::new(copy.clone())),
        ..StatementOutcome::done(CommandTag::Affected("COPY", 0))
    })
}

/// COPY (query) TO STDOUT.
pub(crate) async fn out(
    session: &mut Session,
    select: &SelectQuery,
    options: &CopyOptions,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let outcome = query::select(session, select, &[], cancel).await?;
    Ok(StatementOutcome {
        tag: CommandTag::Rows("COPY"),
        copy_out: Some(options.clone()),
        ..outcome
    })
}

/// COPY TO a Parquet file.
pub(crate) async fn to_file(
    session: &mut Session,
    select: &SelectQuery,
    path: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let file = eddyline_protocol::ConnectorSpec {
        connector: "file".into(),
        options: [("path".into(), path.into())].into(),
        ..Default::default()
    };
    let AuthorizedConnector { spec, redactor, .. } = session.own_connector(&file)?;
    let rows = query::select(session, select, &[], cancel).await?.rows;
    let export = eddyline_connect::export_parquet(
        &spec.options["path"],
        select.query.output.clone(),
        rows,
        session.file_memory_bytes(),
    );
    Ok(StatementOutcome::done(CommandTag::Affected(
        "COPY",
        redactor.result(cancel.race(export).await)?,
    )))
}

/// The rows of a long INSERT: the given ones, or else its parameters in their columns.
pub(crate) fn rows_of_parameters(
    rows: &RecordBatch,
    types: &[(DataType, DataType)],
    parameters: &[ArrayRef],
) -> Result<RecordBatch> {
    if types.is_empty() {
        return Ok(rows.clone());
    }
    let columns =
        crate::write::statement::parameter_columns(&types[..rows.num_columns()], parameters)?;
    let columns = columns.iter().zip(rows.schema_ref().fields());
    let columns = columns.map(|(column, field)| assign(column, field.data_type()));
    Ok(RecordBatch::try_new(rows.schema(), columns.collect::<Result<_>>()?)?)
}

/// A long INSERT of constants or parameters.
pub(crate) async fn insert_rows(
    session: &mut Session,
    into: &CopyIn,
    rows: &RecordBatch,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    session.check_table_writable(into.relation, "INSERT")?;
    let (count, epoch) = write_rows(session, into, rows.clone(), cancel).await?;
    Ok(StatementOutcome::done(CommandTag::Affected("INSERT", count))
        .at(Some(epoch).filter(|e| *e != Epoch::default())))
}

/// The rows of a COPY as they arrive: at least one batch, with a column for each of
/// `CopyIn::columns`.
pub type CopyRows = BoxStream<'static, Result<RecordBatch>>;

/// Gathers the rows of a COPY into parts.
struct CopyParts {
    batches: Fuse<CopyRows>,
    held: MemoryCharge,
    max_bytes: usize,
}

impl CopyParts {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let mut part = Vec::new();
        let mut bytes = 0;
        while bytes <= self.max_bytes
            && let Some(batch) = self.batches.try_next().await?
        {
            bytes += working_bytes(&batch);
            part.push(batch);
            // Concurrent loads make do with smaller parts.
            if self.held.resize(2 * bytes).is_err() && part.len() > 1 {
                break;
            }
            self.held.resize_or_wait(2 * bytes).await?;
        }
        Ok(part
            .first()
            .map(|first| arrow::compute::concat_batches(first.schema_ref(), &part))
            .transpose()?)
    }
}

pub(crate) async fn copy_in(
    session: &mut Session,
    copy: &CopyIn,
    rows: CopyRows,
    cancel: &CancelToken,
) -> Result<(u64, Epoch)> {
    let (statement, catalog) = session
        .pending_copy
        .take()
        .ok_or_else(|| Error::internal("no COPY is waiting for rows"))?;
    let mut parts = CopyParts {
        batches: rows.fuse(),
        held: session.account.charge(MemoryKind::Transaction),
        max_bytes: bulk::part_bytes(session),
    };
    let rows =
        cancel.race(parts.next()).await?.ok_or_else(|| Error::internal("a COPY has no batch"))?;
    let start = StatementStart::new(session, session.frontend.catalog().version);
    let names = column_names(&catalog, copy);
    let rest = Some(&mut parts).filter(|parts| !parts.batches.is_done());
    with_retries(
        &mut RowInsert {
            session,
            statement,
            bound: Some((copy.clone(), catalog)),
            names,
            rows: Some(rows),
            rest,
            start,
        },
        cancel,
    )
    .await
}

fn column_names(catalog: &Catalog, copy: &CopyIn) -> Vec<String> {
    let columns = catalog.relations.get(&copy.relation).map_or(&[][..], |table| &table.columns);
    copy.columns
        .iter()
        .filter_map(|column| columns.get(*column))
        .map(|column| column.name.clone())
        .collect()
}

/// Rows that have arrived for a COPY statement, which is bound again for each retry.
struct RowInsert<'a> {
    session: &'a mut Session,
    statement: SessionStatement,
    bound: Option<(CopyIn, Arc<Catalog>)>,
    /// The columns of `rows`.
    names: Vec<String>,
    /// `None` once the first of several parts is written, after which there is no retry.
    rows: Option<RecordBatch>,
    rest: Option<&'a mut CopyParts>,
    start: StatementStart,
}

impl RowInsert<'_> {
    async fn write_parts(&mut self, copy: &CopyIn, cancel: &CancelToken) -> Result<u64> {
        let session = &mut *self.session;
        session.check_table_writable(copy.relation, "COPY FROM")?;
        let table = pin(session, &[copy.relation], cancel).await?.relation(copy.relation)?.0;
        let mut write = BulkWrite::begin(session, &table, true, WriteChecks::All, cancel).await?;
        let mut next = self.rows.take();
        while let Some((rows, rest)) = next.zip(self.rest.as_mut()) {
            let rows = new_rows(session, copy, rows, cancel).await?.1;
            write.insert(session, statement::insertion(session, &table, &rows, cancel)).await?;
            drop(rows);
            next = cancel.race(rest.next()).await?;
        }
        Ok(write.finish(session).await?.affected)
    }
}

impl Retryable for RowInsert<'_> {
    type Output = (u64, Epoch);

    async fn attempt(&mut self, cancel: &CancelToken) -> Result<(u64, Epoch)> {
        let catalog = self.session.view.stored();
        let copy = match self.bound.take() {
            Some((copy, bound_in)) if Arc::ptr_eq(&bound_in, &catalog) => copy,
            _ => bind_copy(self.session, &self.statement)?,
        };
        // Without a column list, the rows are for the columns that the table had when they were
        // requested.
        let copy = match catalog
            .relations
            .get(&copy.relation)
            .filter(|_| column_names(&catalog, &copy) != self.names)
        {
            Some(table) => {
                let schema = eddyline_protocol::database::split_schema(&table.schema_name).1;
                bind_columns(
                    self.session,
                    &format!("{}.{}", quoted(schema), quoted(&table.name)),
                    &self.names,
                )?
            }
            None => copy,
        };
        self.session.dependencies = Some(PlanDependencies::new(catalog));
        let done = if let Some(rows) = self.rows.clone().filter(|_| self.rest.is_none()) {
            write_rows(self.session, &copy, rows, cancel).await
        } else {
            let is_own = self.session.begin_autocommit();
            let written = Box::pin(self.write_parts(&copy, cancel)).await;
            commit::end_autocommit(self.session, is_own, written, cancel)
                .await
                .map(|(rows, epoch)| (rows, epoch.unwrap_or_default()))
        };
        self.session.dependencies = None;
        done
    }

    async fn retry_reason(&mut self, error: &Error) -> Option<RetryReason> {
        let reason = RetryReason::of(error, RetryReason::DefinitionChanged)
            .filter(|_| self.rows.is_some())?;
        self.start.allows(self.session, reason).await.then_some(reason)
    }
}

async fn write_rows(
    session: &mut Session,
    copy: &CopyIn,
    rows: RecordBatch,
    cancel: &CancelToken,
) -> Result<(u64, Epoch)> {
    session.transaction.check_alive()?;
    session.check_table_writable(copy.relation, "COPY FROM")?;
    let (relation, rows) = new_rows(session, copy, rows, cancel).await?;
    let may_replace = session.may_replace(&relation);
    let (count, epoch) = statement::insert(session, &relation, &rows, may_replace, cancel).await?;
    Ok((count, epoch.unwrap_or_default()))
}

/// Computes the table rows for a COPY without writing them.
pub(crate) async fn new_rows(
    session: &Session,
    copy: &CopyIn,
    rows: RecordBatch,
    cancel: &CancelToken,
) -> Result<(Arc<Relation>, RecordBatch)> {
    let catalog = session.view.stored();
    let relation = catalog.relations.get(&copy.relation).cloned().ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped concurrently")
    })?;
    if rows.num_columns() != copy.columns.len() {
        return Err(Error::user(
            SqlState::BAD_COPY_FORMAT,
            format!("{} columns were sent for {}", rows.num_columns(), copy.columns.len()),
        ));
    }
    let fields: Vec<Field> = copy
        .columns
        .iter()
        .chain(copy.numbered.iter().map(|(column, _)| column))
        .map(|c| {
            Field::new(&relation.columns[*c].name, relation.columns[*c].ty.data_type.clone(), true)
        })
        .collect();
    let mut sent: Vec<ArrayRef> = rows
        .columns()
        .iter()
        .zip(&fields)
        .map(|(a, f)| assignment::assign(a, f.data_type()))
        .collect::<Result<_>>()?;
    sent.extend(
        fields[sent.len()..].iter().map(|f| new_null_array(f.data_type(), rows.num_rows())),
    );
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    let sent = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), sent, &options)?;
    let numbered: Vec<_> = copy
        .numbered
        .iter()
        .enumerate()
        .map(|(n, (_, sequence))| (copy.columns.len() + n, *sequence))
        .collect();
    let numbers = session.numbers.clone();
    let sent = cancel.race(numbers.fill(sent, &numbered)).await?;
    let columns = if copy.calls_session() {
        let copy = copy.clone();
        let sent = sent.clone();
        let cancel = cancel.clone();
        let time = StatementTime::current();
        let evaluate =
            time.scope(async move { cancel.enter(|| copy.evaluate(&sent, &|| cancel.check())) });
        spawn::query(evaluate)
            .await
            .map_err(|e| Error::internal(format!("a default failed: {e}")))??
    } else {
        cancel.enter(|| copy.evaluate(&sent, &|| cancel.check()))?
    };
    let full = cancel.enter(|| {
        eddyline_serving::write::rows::with_late_columns(columns, &copy.late, sent.num_rows())
    })?;
    eddyline_serving::write::rows::fitted(&relation, full).map(|rows| (relation, rows))
}

/// Rows for a table by the names of their columns.
pub(crate) async fn insert(
    session: &mut Session,
    table: &str,
    columns: &[String],
    rows: RecordBatch,
    cancel: &CancelToken,
) -> Result<(u64, Epoch)> {
    let statement = copy_statement(table, columns)?;
    let start = StatementStart::new(session, session.frontend.catalog().version);
    with_retries(
        &mut RowInsert {
            session,
            statement,
            bound: None,
            names: columns.to_vec(),
            rows: Some(rows),
            rest: None,
            start,
        },
        cancel,
    )
    .await
}

/// Binds an insert into the named columns of a table.
pub(crate) fn bind_columns(session: &Session, table: &str, columns: &[String]) -> Result<CopyIn> {
    bind_copy(session, &copy_statement(table, columns)?)
}

/// COPY binds to exactly what is needed: an expression for each column over those that are given.
fn copy_statement(table: &str, columns: &[String]) -> Result<SessionStatement> {
    let text = format!(
        "COPY {table} ({}) FROM STDIN",
        columns.iter().map(|c| quoted(c)).collect::<Vec<_>>().join(", ")
    );
    let parsed = eddyline_sql::parse(&text)?;
    parsed
        .into_iter()
        .next()
        .map(SessionStatement::of)
        .ok_or_else(|| Error::internal("COPY was not parsed"))
}

fn bind_copy(session: &Session, statement: &SessionStatement) -> Result<CopyIn> {
    match &*BindEnvironment::of(session).bind(statement)? {
        BoundStatement::CopyIn(copy) => Ok(CopyIn::clone(copy)),
        _ => Err(Error::internal("COPY FROM was bound as another statement")),
    }
}

/// An identifier in double quotes.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

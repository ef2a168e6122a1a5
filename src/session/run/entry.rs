//! The calls with which a protocol runs statements.

use super::idempotency::{self, IdempotentInsert, IdempotentRequest};
use super::lookup::KeyLookupRows;
use crate::deadline::StatementDeadline;
use crate::outcome::StatementOutcome;
use crate::panic_guard::contained_future;
use crate::prepared::ResultColumns;
use crate::read_consistency::Access;
use crate::session::Session;
use crate::statement::{PreparedStatement, SessionStatement};
use arrow::array::{ArrayRef, RecordBatch};
use eddyline_env::failpoint;
use eddyline_protocol::Relation;
use eddyline_types::{Epoch, Error, Result};
use futures::future::BoxFuture;

impl Session {
    /// Runs a prepared statement. `parameters`: one array of one row for each of
    /// `prepared.parameters`, of that type (a NULL array for NULL).
    /// An error inside a transaction block puts it into the failed state.
    pub fn execute<'a>(
        &'a mut self,
        prepared: &'a PreparedStatement,
        parameters: &'a [ArrayRef],
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        self.execute_as(prepared.statement.text(), prepared, parameters, ResultColumns::Fixed)
    }

    /// The same for a client that has sent `text` and prepared nothing: a concurrent ALTER may
    /// still change the columns of the result.
    pub fn execute_text<'a>(
        &'a mut self,
        text: &'a str,
        prepared: &'a PreparedStatement,
        parameters: &'a [ArrayRef],
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        self.execute_as(text, prepared, parameters, ResultColumns::Unknown)
    }

    fn execute_as<'a>(
        &'a mut self,
        text: &'a str,
        prepared: &'a PreparedStatement,
        parameters: &'a [ArrayRef],
        columns: ResultColumns,
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        Box::pin(async move {
            let timer = self.timer(prepared.kind().label());
            let time = self.transaction.statement_time();
            let cancel = self.entry.start_at(text, time);
            let deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let outcome = match cancel.check() {
                Ok(()) => {
                    let protocol = self.protocol();
                    let work = async {
                        if failpoint::hit_labelled("session.execute", prepared.kind().label()) {
                            return Err(Error::internal("fail point"));
                        }
                        crate::run::run(
                            self,
                            prepared,
                            &crate::time_zone::from_client(parameters, &prepared.parameters)?,
                            columns,
                            &cancel,
                        )
                        .await
                    };
                    contained_future(protocol, time.scope(work)).await
                }
                Err(e) => Err(e),
            };
            if let Err(error) = &outcome {
                self.failed(error);
            }
            let has_rows = outcome.as_ref().is_ok_and(|outcome| outcome.schema.is_some());
            let streaming = has_rows.then(|| self.entry.start_streaming(deadline));
            self.entry.finish(&self.transaction);
            if prepared.kind().is_audited() {
                self.frontend.audit().statement(
                    self.entry.options(),
                    prepared.statement.text(),
                    outcome.as_ref().err(),
                );
            }
            let notices = std::mem::take(&mut self.notices);
            if prepared.kind().changes_settings() {
                self.entry.set_application(&self.variables);
            }
            let outcome =
                self.for_client(outcome?.with_notices(notices)).contained(self.protocol());
            let call = self.frontend.statements().call(
                self.user(),
                self.database(),
                prepared.shape(),
                timer.start,
            );
            Ok(outcome.guarded_by((timer, streaming), call))
        })
    }

    /// Commits the implicit transaction, or rolls it back if a statement failed. A block that has
    /// failed loses its advisory locks since the last savepoint.
    pub fn end_text(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if !self.transaction.is_implicit() {
                if self.transaction.has_failed() {
                    self.control.roll_back_to(self.transaction.messages_at_savepoint()).await;
                }
                return Ok(());
            }
            let cancel = self.entry.continue_statement();
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let protocol = self.protocol();
            let ended =
                contained_future(protocol, crate::write::commit::end_block(self, &cancel)).await;
            self.entry.finish(&self.transaction);
            self.entry.set_application(&self.variables);
            ended.map(|ended| self.notices.extend(ended.notices))
        })
    }

    /// Prepares and runs a statement without parameters: the simple query protocol, statement by
    /// statement.
    pub async fn run(&mut self, statement: &SessionStatement) -> Result<StatementOutcome> {
        let prepared = self.prepare(statement, &[]).await?;
        self.execute_text(statement.text(), &prepared, &[]).await
    }

    /// Finds rows by their whole keys: see [`crate::run::lookup`].
    pub fn lookup<'a>(
        &'a mut self,
        relation: &'a Relation,
        key: &'a [ArrayRef],
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<KeyLookupRows>>> {
        Box::pin(async move {
            let cancel =
                self.entry.start(&format!("lookup in {}", relation.name), &self.transaction);
            let _timer = self.timer("lookup");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                crate::run::lookup::lookup(self, relation, key, columns, &cancel),
            )
            .await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// Inserts rows into a table as INSERT would (defaults, coercion, constraints, commit): for
    /// REST ingestion. `columns` names the target column of each of the batch's columns. Returns
    /// the number of rows and their epoch.
    pub fn insert<'a>(
        &'a mut self,
        table: &'a str,
        columns: &'a [String],
        rows: RecordBatch,
    ) -> BoxFuture<'a, Result<(u64, Epoch)>> {
        Box::pin(async move {
            let cancel = self.entry.start(&format!("INSERT INTO {table}"), &self.transaction);
            let _timer = self.timer("insert");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let protocol = self.protocol();
            let work = async {
                self.synchronize(Access::Write, &cancel).await?;
                self.forget_conditions();
                crate::run::copy::insert(self, table, columns, rows, &cancel).await
            };
            let result = contained_future(protocol, work).await;
            self.publish(Access::Write).await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// Like `insert`, but idempotent: a retried request inserts nothing.
    pub fn insert_once<'a>(
        &'a mut self,
        table: &'a Relation,
        columns: &'a [String],
        rows: RecordBatch,
        request: IdempotentRequest<'a>,
    ) -> BoxFuture<'a, Result<IdempotentInsert>> {
        Box::pin(async move {
            let cancel =
                self.entry.start(&format!("INSERT INTO {}", table.name), &self.transaction);
            let _timer = self.timer("insert");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let protocol = self.protocol();
            let work = async {
                self.synchronize(Access::Write, &cancel).await?;
                self.forget_conditions();
                idempotency::insert(self, table, columns, rows, request, &cancel).await
            };
            let result = contained_future(protocol, work).await;
            self.publish(Access::Write).await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// The epoch at which a relation would be read; equal epochs imply equal rows. `None` if it is
    /// not stored.
    pub async fn epoch_of(&mut self, relation: &Relation) -> Result<Option<Epoch>> {
        let cancel = self.entry.start(&format!("epoch of {}", relation.name), &self.transaction);
        let epoch = contained_future(
            self.protocol(),
            crate::run::lookup::epoch_of(self, relation, &cancel),
        )
        .await;
        self.entry.finish(&self.transaction);
        epoch
    }

    /// Takes rows of a COPY FROM STDIN ([`StatementOutcome::copy_in`]).
    /// An error inside a transaction block fails the block.
    pub fn copy_in<'a>(
        &'a mut self,
        copy: &'a eddyline_sql::statement::CopyIn,
        rows: crate::CopyRows,
    ) -> BoxFuture<'a, Result<(u64, Epoch)>> {
        Box::pin(async move {
            let cancel = self.entry.continue_statement();
            let time = self.transaction.statement_time();
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                time.scope(crate::run::copy::copy_in(self, copy, rows, &cancel)),
            )
            .await;
            if result.is_err() {
                self.transaction.fail();
            }
            self.entry.finish(&self.transaction);
            result
        })
    }
}

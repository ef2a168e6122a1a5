//! What a session needs from the crate above it that runs DDL and administrative commands.

use crate::frontend::Frontend;
use crate::outcome::{Notice, StatementOutcome};
use crate::session::Session;
use arrow::array::ArrayRef;
use eddyline_protocol::Catalog;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::BoundStatement;
use eddyline_types::Result;
use futures::future::BoxFuture;

pub trait DdlExecutor: Send + Sync {
    fn run<'a>(
        &self,
        session: &'a mut Session,
        statement: &'a BoundStatement,
        parameters: &'a [ArrayRef],
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<StatementOutcome>>;

    /// Whether a statement returns before the job that it creates has been built.
    fn runs_in_background(&self, session: &Session, statement: &BoundStatement) -> bool;

    /// Completes the catalog changes of a transaction that is about to commit.
    fn prepare_commit<'a>(
        &self,
        session: &'a mut Session,
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<()>>;

    /// After a transaction with DDL: discards what it has left staged, and releases what the dropped
    /// relations held outside the catalog. Returns warnings.
    fn clean_up<'a>(
        &self,
        frontend: &'a Frontend,
        before: &'a Catalog,
        transaction: Option<u64>,
        has_replaced: bool,
    ) -> BoxFuture<'a, Vec<Notice>>;

    /// Discards in the background what the transaction of a closed session has staged.
    fn abandon(&self, frontend: &Frontend, transaction: u64);
}

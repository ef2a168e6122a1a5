//! The entry points for sessions and for a node that starts.

use crate::steps::replace::background;
use crate::steps::{connector_columns, create, database, staging};
use crate::{admin, cdc, roles, steps};
use arrow::array::ArrayRef;
use eddyline_protocol::Catalog;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::{Notice, StatementOutcome};
use eddyline_session::{DdlExecutor, Frontend, Session};
use eddyline_sql::statement::{BoundStatement, DdlStep};
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use std::time::Duration;

/// The [`DdlExecutor`] of every frontend.
pub struct Ddl;

impl DdlExecutor for Ddl {
    fn run<'a>(
        &self,
        session: &'a mut Session,
        statement: &'a BoundStatement,
        parameters: &'a [ArrayRef],
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        use BoundStatement as S;
        match statement {
            S::CreateRelation(create) => Box::pin(steps::create_one(session, create, cancel)),
            S::Ddl(statement) => Box::pin(steps::run(session, statement, parameters, cancel)),
            S::DropDatabase { name, is_forced } => {
                Box::pin(database::drop_database(session, name, *is_forced, cancel))
            }
            S::FindColumns { spec, create } => {
                Box::pin(create::with_inferred_columns(session, spec, create, cancel))
            }
            S::RefreshSchema(relation) => {
                Box::pin(create::refresh_schema(session, relation, cancel))
            }
            S::Cdc(statement) => Box::pin(cdc::run(session, statement, cancel)),
            S::SetRole(role) => Box::pin(roles::set(session, role, cancel)),
            S::CreateToken(token) => Box::pin(roles::create_token(session, token, cancel)),
            S::SetSecret { name, value, replace, if_not_exists } => {
                Box::pin(steps::set_secret(session, name, value, *replace, *if_not_exists, cancel))
            }
            S::Admin(command) => Box::pin(admin::run(session, command, cancel)),
            _ => Box::pin(std::future::ready(Err(Error::internal("the statement is no DDL")))),
        }
    }

    fn runs_in_background(&self, session: &Session, statement: &BoundStatement) -> bool {
        match statement {
            BoundStatement::CreateRelation(create) => create::is_in_background(session, create),
            BoundStatement::Ddl(statement) => {
                matches!(&statement.steps[..], [DdlStep::Replace(replace)] if background::is_requested(session, replace))
            }
            _ => false,
        }
    }

    fn prepare_commit<'a>(
        &self,
        session: &'a mut Session,
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(staging::prepare_commit(session, cancel))
    }

    fn clean_up<'a>(
        &self,
        frontend: &'a Frontend,
        before: &'a Catalog,
        transaction: Option<u64>,
        has_replaced: bool,
    ) -> BoxFuture<'a, Vec<Notice>> {
        Box::pin(staging::clean_up(frontend, before, transaction, has_replaced))
    }

    fn abandon(&self, frontend: &Frontend, transaction: u64) {
        staging::discard_staged(frontend, Some(transaction), Duration::ZERO);
    }
}

/// At a node's start: undoes what its transactions and sessions have left, and continues its
/// replacements, all in the background.
pub fn resume(frontend: &Frontend) {
    staging::discard_staged(frontend, None, Duration::ZERO);
    connector_columns::restore_all_connector_columns(frontend);
    background::resume_replacements(frontend);
    frontend.drop_temporary(None);
}

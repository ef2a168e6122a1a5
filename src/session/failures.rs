//! A statement can fail with the reason of a job's failure, which may quote that job's input rows.
//! Such a reason is withheld from a user who could not read it in `eddy_catalog.jobs`.

use crate::outcome::StatementOutcome;
use crate::session::Session;
use eddyline_protocol::catalog::JobStatus;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, RelationKind};
use eddyline_sql::statement::{BoundStatement, DdlStep};
use eddyline_types::ErrorCause;
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use futures::{StreamExt, TryStreamExt};

/// The error of a statement as its user may see it.
pub(crate) fn of_statement(session: &Session, bound: &BoundStatement, error: Error) -> Error {
    let catalog = session.view.stored();
    let (relations, builds): (Vec<ObjectId>, bool) = match bound {
        BoundStatement::Dml(dml) => (vec![dml.relation], false),
        BoundStatement::InsertRows { into, .. } => (vec![into.relation], false),
        BoundStatement::CreateRelation(create) => {
            (create.relation.depends_on.clone(), create.graph.is_some())
        }
        other => {
            let rebuilds = matches!(other, BoundStatement::Ddl(ddl) if ddl.steps.iter().any(|step| matches!(step, DdlStep::Replace(_))));
            (catalog.relations.keys().copied().collect(), rebuilds)
        }
    };
    // A job that fails during its backfill ends the statement with its own error: an internal one,
    // or an exceeded limit.
    let is_from_operator =
        builds && ["XX", "53", "54"].iter().any(|class| error.sqlstate().0.starts_with(class));
    if is_from_operator && !session.frontend.may_see_failures(session.user(), &relations) {
        return Error::new(error.kind(), error.sqlstate(), "the job failed while it was built")
            .with_detail(HIDDEN);
    }
    let error = match (bound, relations.as_slice()) {
        (BoundStatement::Dml(_) | BoundStatement::InsertRows { .. }, [table]) => {
            of_write(&catalog, *table, error)
        }
        _ => error,
    };
    of_jobs(session, &relations, error)
}

/// Waiting does not help a write to a table that is quarantined.
fn of_write(catalog: &Catalog, table: ObjectId, error: Error) -> Error {
    let status = catalog.jobs.get(&table.into()).map(|job| &job.status);
    match (catalog.relations.get(&table), status) {
        (Some(table), Some(JobStatus::Quarantined { reason }))
            if error.is_caused_by(ErrorCause::TableNotRunning) =>
        {
            error
                .with_message(format!(
                    "table \"{}\" is quarantined and cannot accept writes",
                    table.name
                ))
                .with_detail(reason)
                .with_hint("Fix the cause, then run RECOVER.")
                .with_cause(ErrorCause::Quarantined)
        }
        _ => error,
    }
}

/// The result of VERIFY MATERIALIZED VIEW. An error can quote a row of the view's inputs, which its
/// user may not be allowed to read.
pub(crate) fn of_verification(
    session: &Session,
    bound: &BoundStatement,
    done: Result<StatementOutcome>,
) -> Result<StatementOutcome> {
    let catalog = session.catalog();
    let BoundStatement::Query(select) = bound else { return done };
    let views = select.reads.iter().filter(|id| {
        catalog.relations.get(id).is_some_and(|r| r.kind() == RelationKind::MaterializedView)
    });
    if views.copied().all(|view| catalog.may_see_inputs(session.user(), view)) {
        return done;
    }
    let hide = |error: Error| {
        if error.kind() == ErrorKind::Cancelled {
            error
        } else {
            Error::new(error.kind(), error.sqlstate(), HIDDEN)
        }
    };
    done.map(|outcome| StatementOutcome { rows: outcome.rows.map_err(hide).boxed(), ..outcome })
        .map_err(hide)
}

/// An error for the rollback or quarantine of some relations' jobs, whose reason is the detail.
pub(crate) fn of_jobs(session: &Session, relations: &[ObjectId], error: Error) -> Error {
    let is_rollback = error.sqlstate() == SqlState::SERIALIZATION_FAILURE;
    let is_quarantine = error.is_caused_by(ErrorCause::Quarantined);
    let has_reason = error.detail().is_some() && (is_rollback || is_quarantine);
    if has_reason && !session.frontend.may_see_failures(session.user(), relations) {
        error.with_detail(HIDDEN)
    } else {
        error
    }
}

//! SHOW DEFINITIONS and APPLY.
//!
//! APPLY makes three passes in one transaction. `desired` runs the files as if their objects did
//! not exist, and builds nothing. `reconcile` then brings each object to the definition that this
//! gave: first as a dry run, so that what can be refused is refused before anything is built.

mod desired;
mod reconcile;

use crate::output::CommandOutput;
use desired::{DesiredObjects, ScopedStatement};
use eddyline_planner::deploy::{ApplyRequest, DefinitionReader, StatementRole};
use eddyline_serving::CancelToken;
use eddyline_session::run::run_text;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_types::{Error, Result, SqlState};
use reconcile::Reconciliation;

pub(crate) fn dump(session: &Session) -> Result<CommandOutput> {
    let dump = || {
        DefinitionReader { catalog: &session.catalog(), database: session.database() }
            .dump(session.user())
    };
    Ok(CommandOutput {
        columns: vec![eddyline_env::spawn::heavy(true, dump)?],
        notices: Vec::new(),
    })
}

pub(crate) async fn apply(
    session: &mut Session,
    request: &ApplyRequest,
    cancel: &CancelToken,
) -> Result<CommandOutput> {
    session.check_writable("APPLY")?;
    if !session.begin_autocommit() {
        return Err(Error::user(SqlState("25001"), "APPLY cannot run inside a transaction block"));
    }
    let settings = session.variables.all().clone();
    let done = async {
        session.frontend.coordinator().catch_up().await;
        if request.allow_state_loss {
            session.variables.set("allow_state_loss", "on")?;
        }
        let statements = desired::read_files(session, request, cancel).await?;
        Ok((passes(session, request, &statements, cancel).await?, statements))
    };
    let done = done.await;
    session.variables.restore(settings);
    let ((output, statements), _) = commit::end_autocommit(session, true, done, cancel).await?;
    for wait in statements
        .iter()
        .filter(|scoped| scoped.statement.role == StatementRole::Wait && !request.dry_run)
    {
        run_text(session, &wait.statement.text, cancel)
            .await
            .map_err(|error| wait.located(error).context("the files are applied"))?;
    }
    Ok(output)
}

async fn passes(
    session: &mut Session,
    request: &ApplyRequest,
    statements: &[ScopedStatement],
    cancel: &CancelToken,
) -> Result<CommandOutput> {
    let allows_loss = session.variables.is_on("allow_state_loss");
    let desired = DesiredObjects::of(session, statements, request.prune, cancel).await?;
    let dry_run = session.view.dry_run()?;
    let mut plan =
        Reconciliation::new(session, request.prune, cancel).run(statements, &desired).await?;
    drop(dry_run);
    session.transaction.staging = None;
    if let Some(error) = plan.check_losses().err().filter(|_| !allows_loss) {
        if !request.dry_run {
            return Err(error);
        }
        plan.notices.push(eddyline_session::Notice::warning(
            "01000",
            format!("{}, so it needs --allow-state-loss", error.message()),
        ));
    }
    if !request.dry_run && plan.has_changes() {
        plan =
            Reconciliation::new(session, request.prune, cancel).run(statements, &desired).await?;
        // The rows may have forced further rebuilds.
        if !allows_loss {
            plan.check_losses()?;
        }
    }
    Ok(plan.into_output())
}

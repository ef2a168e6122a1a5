//! Runs administrative commands.

use crate::output::CommandOutput;
use crate::repair;
use crate::{jobs, recover, store};
use eddyline_protocol::node::NodeAdminCommand;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::{CommandTag, StatementOutcome};
use eddyline_session::run::settings;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_sql::statement::{AdminCommand, CommandDescription};
use eddyline_types::Result;

pub(super) async fn run(
    session: &mut Session,
    command: &AdminCommand,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let mut output = CommandOutput::default();
    match command {
        AdminCommand::Flush => commit::flush(session, cancel).await?,
        AdminCommand::CancelJobs(jobs) => jobs::cancel(session, jobs, cancel).await?,
        AdminCommand::Wait => jobs::wait(session, cancel).await?,
        AdminCommand::Recover => recover::recover(session, cancel).await?,
        AdminCommand::BackUp(name) => {
            output = store::back_up(session, name.as_deref(), cancel).await?
        }
        AdminCommand::DropBackup(name) => store::drop_backup(session, name, cancel).await?,
        AdminCommand::Node(order) => {
            if let NodeAdminCommand::Drain(node) = order {
                session.frontend.dml().quiesce(*node).await;
            }
            cancel.race(session.frontend.coordinator().order(*order)).await?
        }
        AdminCommand::VerifyStore => output = store::verify(session, cancel).await?,
        AdminCommand::VerifySink(statement) => {
            output = Box::pin(crate::verify_sink::run(session, statement, cancel)).await?
        }
        AdminCommand::ShowDefinitions => output = crate::deploy::dump(session)?,
        AdminCommand::Apply(request) => {
            output = Box::pin(crate::deploy::apply(session, request, cancel)).await?
        }
        AdminCommand::ResetClock => Box::pin(repair::reset_clock(session, cancel)).await?,
        AdminCommand::Repair(kind, name) => {
            Box::pin(repair::repair(session, *kind, name, cancel)).await?
        }
        AdminCommand::Compact => store::compact(session, cancel).await?,
    }
    let outcome = match command.description() {
        CommandDescription { tag, columns: [], .. } => {
            StatementOutcome::done(CommandTag::Plain(tag.into()))
        }
        CommandDescription { tag, columns, .. } => settings::texts(tag, columns, output.columns)?,
    };
    Ok(outcome.with_notices(output.notices))
}

//! Administrative commands: statements that need no plan. Each has its syntax, privileges, tag and
//! columns here, and one arm in the session.

use super::StatementKind;
use super::apply::ApplyRequest;
use crate::bind::Binder;
use crate::bind::privileges::{check_owner_if_exists, superuser_required};
use crate::parse::TokenCursor;
use eddyline_protocol::catalog::RelationKind;
use eddyline_protocol::node::NodeAdminCommand;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_types::{NodeId, ObjectId, Result};
use sqlparser::tokenizer::Token;

/// A command that acts on, or waits for, what is committed.
#[derive(Clone, Debug)]
pub enum AdminCommand {
    /// FLUSH: returns when everything written before is committed.
    Flush,
    /// CANCEL JOBS: aborts the creation of relations.
    CancelJobs(Vec<ObjectId>),
    /// WAIT: returns when nothing is being created any more.
    Wait,
    /// RECOVER: restarts quarantined jobs.
    Recover,
    /// `ALTER SYSTEM BACKUP ['name']`; `None`: named by the time.
    BackUp(Option<String>),
    /// `ALTER SYSTEM DROP BACKUP 'name'`.
    DropBackup(String),
    /// `ALTER SYSTEM DRAIN | REMOVE | PROMOTE NODE n`.
    Node(NodeAdminCommand),
    /// VERIFY STORE: checks the integrity of the store's objects.
    VerifyStore,
    /// `VERIFY SINK name [REPAIR]`.
    VerifySink(Box<SinkVerification>),
    /// `ALTER SYSTEM RESET CLOCK`: epochs follow the wall clock, also backwards.
    ResetClock,
    /// `REPAIR TABLE | MATERIALIZED VIEW | INDEX | SINK | SOURCE name`, with the name as it was written.
    Repair(RelationKind, String),
    /// VACUUM FULL: returns when the space of deleted and superseded rows is reclaimed.
    Compact,
    /// SHOW DEFINITIONS: the database as statements.
    ShowDefinitions,
    /// APPLY: brings the database to what files define.
    Apply(Box<ApplyRequest>),
}

#[derive(Clone, Debug)]
pub struct SinkVerification {
    pub sink: std::sync::Arc<eddyline_protocol::Relation>,
    /// The rows that its target should have.
    pub query: super::SelectQuery,
    pub repairs: bool,
}

/// Parses what follows a command's keywords.
type ParseArguments = fn(&mut TokenCursor<'_>) -> Result<AdminCommand>;

const SYNTAX: &[(&[&str], ParseArguments)] = &[
    (&["flush"], |_| Ok(AdminCommand::Flush)),
    (&["cancel", "job"], cancel_jobs),
    (&["cancel", "jobs"], cancel_jobs),
    (&["wait"], |_| Ok(AdminCommand::Wait)),
    (&["recover"], |_| Ok(AdminCommand::Recover)),
    (&["alter", "system", "backup"], |c| {
        Ok(AdminCommand::BackUp(c.peek().map(|_| c.string()).transpose()?))
    }),
    (&["alter", "system", "drop", "backup"], |c| Ok(AdminCommand::DropBackup(c.string()?))),
    (&["alter", "system", "drain", "node"], |c| {
        Ok(AdminCommand::Node(NodeAdminCommand::Drain(NodeId(id(c)?))))
    }),
    (&["alter", "system", "remove", "node"], |c| {
        Ok(AdminCommand::Node(NodeAdminCommand::Remove(NodeId(id(c)?))))
    }),
    (&["alter", "system", "promote", "node"], |c| {
        Ok(AdminCommand::Node(NodeAdminCommand::Promote(NodeId(id(c)?))))
    }),
    (&["alter", "system", "reset", "clock"], |_| Ok(AdminCommand::ResetClock)),
    (&["repair", "table"], |c| repair(c, RelationKind::Table)),
    (&["repair", "materialized", "view"], |c| repair(c, RelationKind::MaterializedView)),
    (&["repair", "index"], |c| repair(c, RelationKind::Index)),
    (&["repair", "sink"], |c| repair(c, RelationKind::Sink)),
    (&["repair", "source"], |c| repair(c, RelationKind::Source)),
    (&["verify", "store"], |_| Ok(AdminCommand::VerifyStore)),
    (&["show", "definitions"], |_| Ok(AdminCommand::ShowDefinitions)),
    (&["apply"], |c| Ok(AdminCommand::Apply(Box::new(ApplyRequest::parse(c)?)))),
];

fn id(c: &mut TokenCursor<'_>) -> Result<u32> {
    c.eat_number().and_then(|number| u32::try_from(number).ok()).ok_or_else(|| c.syntax_error())
}

fn repair(c: &mut TokenCursor<'_>, kind: RelationKind) -> Result<AdminCommand> {
    Ok(AdminCommand::Repair(kind, c.object_name()?.to_string()))
}

fn cancel_jobs(c: &mut TokenCursor<'_>) -> Result<AdminCommand> {
    let mut jobs = Vec::new();
    while jobs.is_empty() || c.eat(&Token::Comma) {
        jobs.push(ObjectId(id(c)?));
    }
    Ok(AdminCommand::CancelJobs(jobs))
}

impl AdminCommand {
    /// `None` if this is another statement.
    pub(crate) fn parse(c: &mut TokenCursor<'_>) -> Result<Option<Self>> {
        SYNTAX
            .iter()
            .find(|(keywords, _)| c.eat_words(keywords))
            .map(|(_, arguments)| arguments(c))
            .transpose()
    }

    /// Checks a user who is no superuser.
    pub(crate) fn check_privileges(&self, binder: &Binder<'_>) -> Result<()> {
        match self {
            // APPLY checks each statement that it runs.
            Self::Flush | Self::Wait | Self::ShowDefinitions | Self::Apply(_) => Ok(()),
            // Its binder has checked the owner.
            Self::VerifySink(_) => Ok(()),
            Self::CancelJobs(jobs) => jobs
                .iter()
                .try_for_each(|job| check_owner_if_exists(binder, PrivilegeObject::Relation(*job))),
            Self::Recover => superuser_required("recover quarantined jobs"),
            Self::BackUp(_) | Self::DropBackup(_) => superuser_required("create or drop backups"),
            Self::Node(_) | Self::ResetClock => superuser_required("change the cluster"),
            Self::Repair(..) => superuser_required("repair a relation"),
            Self::VerifyStore | Self::Compact => superuser_required("verify or compact the store"),
        }
    }

    /// Its tag, kind and result columns.
    pub fn description(&self) -> CommandDescription {
        let (tag, kind, columns): (_, _, &[&str]) = match self {
            Self::Flush => ("FLUSH", StatementKind::Flush, &[]),
            Self::CancelJobs(_) => ("CANCEL JOBS", StatementKind::Drop, &[]),
            Self::Wait => ("WAIT", StatementKind::Flush, &[]),
            Self::Recover => ("RECOVER", StatementKind::Flush, &[]),
            Self::BackUp(_) => ("BACKUP", StatementKind::Store, &["backup", "objects", "bytes"]),
            Self::DropBackup(_) | Self::Node(_) | Self::ResetClock => {
                ("ALTER SYSTEM", StatementKind::Store, &[])
            }
            Self::Repair(..) => ("REPAIR", StatementKind::Store, &[]),
            Self::VerifyStore => {
                ("VERIFY", StatementKind::Store, &["object", "table_id", "problem"])
            }
            Self::VerifySink(_) => ("VERIFY", StatementKind::Store, &["difference", "key"]),
            Self::Compact => ("VACUUM", StatementKind::Store, &[]),
            Self::ShowDefinitions => ("SHOW", StatementKind::Show, &["statement"]),
            Self::Apply(_) => (
                "APPLY",
                StatementKind::Create,
                &["action", "kind", "name", "loses", "reason", "statement"],
            ),
        };
        CommandDescription { tag, kind, columns }
    }
}

/// What clients and metrics see of a command.
pub struct CommandDescription {
    pub tag: &'static str,
    pub kind: StatementKind,
    /// The result's columns, all of type text.
    pub columns: &'static [&'static str],
}

//! The kinds of statements that metrics, the audit log and sessions tell apart.

use super::{BoundStatement, DmlKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementKind {
    /// A query by primary key.
    Lookup,
    Select,
    Insert,
    Update,
    Delete,
    /// DDL other than DROP.
    Create,
    Drop,
    Copy,
    Explain,
    Set,
    Show,
    Transaction,
    /// A command that waits for jobs.
    Flush,
    /// A command that changes or checks the store or the cluster.
    Store,
    Other,
}

impl StatementKind {
    /// Its label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Select => "select",
            Self::Insert => "insert",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Create => "create",
            Self::Drop => "drop",
            Self::Copy => "copy",
            Self::Explain => "explain",
            Self::Set => "set",
            Self::Show => "show",
            Self::Transaction => "transaction",
            Self::Flush => "flush",
            Self::Store => "store",
            Self::Other => "other",
        }
    }

    /// Whether the audit log records it.
    pub fn is_audited(self) -> bool {
        matches!(self, Self::Create | Self::Drop | Self::Store)
    }

    /// Whether it may change the settings or the role of its session.
    pub fn changes_settings(self) -> bool {
        matches!(self, Self::Set | Self::Transaction)
    }

    /// Whether its text may have options, and so credentials.
    pub fn may_have_options(self) -> bool {
        !matches!(
            self,
            Self::Lookup
                | Self::Select
                | Self::Insert
                | Self::Update
                | Self::Delete
                | Self::Transaction
        )
    }
}

impl BoundStatement {
    pub fn kind(&self) -> StatementKind {
        match self {
            Self::Query(query) if query.lookup.is_some() => StatementKind::Lookup,
            Self::Query(_)
            | Self::Subscribe(_)
            | Self::Declare { .. }
            | Self::Fetch { .. }
            | Self::Close { .. } => StatementKind::Select,
            Self::Dml(dml) => match dml.kind {
                DmlKind::Insert => StatementKind::Insert,
                DmlKind::Update => StatementKind::Update,
                DmlKind::Delete => StatementKind::Delete,
            },
            Self::InsertRows { .. } => StatementKind::Insert,
            Self::Compound(steps) if steps.modifications().next().is_none() => {
                StatementKind::Select
            }
            Self::Compound(_) => StatementKind::Update,
            Self::Ddl(ddl) if ddl.tag.starts_with("DROP") => StatementKind::Drop,
            Self::CreateRelation(_)
            | Self::Ddl(_)
            | Self::FindColumns { .. }
            | Self::RefreshSchema(_)
            | Self::Cdc(_)
            | Self::SetRole(_)
            | Self::CreateToken(_)
            | Self::SetSecret { .. } => StatementKind::Create,
            Self::DropDatabase { .. } => StatementKind::Drop,
            Self::CopyIn(_) | Self::CopyOut { .. } | Self::Replay { .. } => StatementKind::Copy,
            Self::Explain { .. } | Self::ExplainExecute { .. } | Self::Analyze { .. } => {
                StatementKind::Explain
            }
            Self::SetVariable { .. }
            | Self::ResetVariable { .. }
            | Self::ShowVariable { .. }
            | Self::Discard(_) => StatementKind::Set,
            Self::Admin(command) => command.description().kind,
            Self::Transaction(_) => StatementKind::Transaction,
            Self::Prepare { .. }
            | Self::Execute { .. }
            | Self::Deallocate { .. }
            | Self::Nothing { .. } => StatementKind::Other,
        }
    }
}

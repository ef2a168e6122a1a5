//! Follows a table that is renamed at the source. Changes under its new name were not applied, so it
//! is copied again.

use super::contract::{LoggedStatement, UpstreamTable};
use super::reader::CdcReader;
use super::table::CdcTable;
use crate::connectors::database::TableName;
use eddyline_env::random;
use eddyline_formats::quoted;
use eddyline_protocol::cdc::{SNAPSHOT_REQUEST, SOURCE_TABLE};
use eddyline_types::{Error, ErrorCause, ObjectId, Result, SqlState};
use serde::{Deserialize, Serialize};

/// What is known of a table's other names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableRenames {
    /// No table has its name, and it was not looked for under another yet.
    pub is_missing: bool,
    /// The name that the log has given it.
    pub logged: Option<TableName>,
    /// The name that it had when it was last found by a user's statement. The application may mean
    /// the table that has this name next.
    pub former: Option<TableName>,
    /// The RESNAPSHOT that has come with the last rename.
    pub request: String,
}

impl TableRenames {
    pub fn observe(&mut self, found: &Result<UpstreamTable>) {
        self.is_missing =
            found.as_ref().is_err_and(|error| error.sqlstate() == SqlState::UNDEFINED_TABLE);
        self.logged.take_if(|_| found.is_ok());
    }

    pub fn take_statement(&mut self, name: &TableName, statement: &dyn LoggedStatement) {
        self.logged =
            statement.renames(self.logged.as_ref().unwrap_or(name)).or(self.logged.take());
    }
}

/// The error of a table whose former name is in use again.
pub(super) fn name_reused(former: &TableName, now: &TableName) -> Error {
    Error::unavailable(format!("table {former} was renamed to {now} at the source, and another table has its name"))
        .with_hint("ALTER TABLE ... RESNAPSHOT goes on with the renamed one. For the other, create the table again.")
        .with_cause(ErrorCause::NeedsResnapshot)
}

impl CdcTable {
    /// A name as the option has it: with the schema if the user gave one, or if that has changed.
    fn spelled(&self, name: &TableName) -> String {
        let part = |part: &str| {
            if part.contains(['.', '"', '`']) { quoted(part) } else { part.to_owned() }
        };
        match name.schema == self.name.schema && self.options.name == part(&self.name.name) {
            true => part(&name.name),
            false => format!("{}.{}", part(&name.schema), part(&name.name)),
        }
    }
}

impl CdcReader {
    /// Gives the tables that are missing their new names, if they have any.
    pub(super) async fn follow_renames(&mut self) -> Result<()> {
        let missing = self
            .tables
            .iter()
            .filter(|(_, table)| table.state.renames.is_missing && !table.mode.is_staged);
        for id in Vec::from_iter(missing.map(|(id, _)| *id)) {
            let state = &self.tables[&id].state;
            let (logged, definition) =
                (state.renames.logged.clone(), state.schema.definition.clone());
            let found = match definition {
                Some(definition) if logged.is_none() => {
                    self.upstream().await?.name_of(&definition).await?
                }
                _ => logged,
            };
            self.rename(id, found).await?;
        }
        Ok(())
    }

    async fn rename(&mut self, id: ObjectId, name: Option<TableName>) -> Result<()> {
        let Some(table) = self.tables.get_mut(&id) else { return Ok(()) };
        if let Some(name) = name.filter(|name| *name != table.name) {
            let mut options = table.spec().options.clone();
            options.insert(SOURCE_TABLE.to_owned(), table.spelled(&name));
            // Events are missing, which only the user may accept.
            if !table.options.has_events {
                table.state.renames.request = format!("{:x}", random::next_u64());
                options.insert(SNAPSHOT_REQUEST.to_owned(), table.state.renames.request.clone());
            }
            let renames = &mut table.state.renames;
            renames.former = Some(renames.former.take().unwrap_or(table.name.clone()))
                .filter(|former| *former != name);
            table.is_dirty = true;
            let relation = table.relation.clone();
            self.imports.done.insert(name);
            self.wait_durable().await?;
            self.context.host.configure(relation, options).await?;
        }
        self.tables.entry(id).and_modify(|table| {
            (table.state.renames.is_missing, table.state.renames.logged, table.is_dirty) =
                (false, None, true)
        });
        Ok(())
    }
}

//! The reader's part in schema changes: it notices them in the log, and holds the log while a table
//! is altered.

use super::admin::import_statement;
use super::connection::{CdcConnection, CdcDriver, CdcStep, connect};
use super::contract::{CdcTransaction, TableInvalidation, UpstreamTable};
use super::migration::TableMigration;
use super::reader::{CdcReader, SHORT_WAIT};
use super::spool::PacketLayout;
use super::table::CdcTable;
use crate::connectors::database::{OwnedTask, TableName};
use crate::with_hint;
use eddyline_env::{clock, spawn};
use eddyline_protocol::database::split_schema;
use eddyline_types::{ObjectId, Result};
use futures::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After this long the other tables go on, and the one that waits is copied again.
const MAX_HOLD: Duration = Duration::from_secs(30);
/// A commit is in the log a moment before the catalog shows it.
const DESCRIBE_ATTEMPTS: usize = 4;
const IMPORT_RETRY: Duration = Duration::from_secs(5);

/// A statement in flight. Its task measures the duration, because after an outage the result is
/// collected long after the end.
pub(super) struct RunningMigration(TableMigration, OwnedTask<(Result<()>, Duration)>);

/// The state of `auto.import.schema`.
#[derive(Default)]
pub(super) struct TableImports {
    /// Upstream tables that were captured once. Dropping one of ours does not bring it back.
    pub done: BTreeSet<TableName>,
    /// When each table was last tried, and why that failed.
    attempts: BTreeMap<TableName, (clock::Instant, Option<String>)>,
    running: Option<(TableName, OwnedTask<Result<()>>)>,
}

fn result_of<T>(task: &mut OwnedTask<T>) -> Option<Result<T>> {
    Some(
        (&mut task.0)
            .now_or_never()?
            .map_err(|e| eddyline_types::Error::internal(format!("a statement ended: {e}"))),
    )
}

fn has_partition(definition: &UpstreamTable, layout: &PacketLayout) -> bool {
    !definition.is_partitioned
        || layout
            .partition
            .get()
            .is_none_or(|(oid, _)| definition.parts.contains_key(&oid.to_string()))
}

/// Whether the log describes a table as the catalog does.
fn agrees(definition: &UpstreamTable, layout: &PacketLayout) -> bool {
    let logged = layout.columns.iter().map(|column| (&column.name, &column.type_id));
    has_partition(definition, layout)
        && (layout.table != definition.name
            || logged.eq(definition.columns.iter().map(|of| (&of.name, &of.type_id))))
}

impl CdcReader {
    /// A connection that is in no snapshot.
    pub(super) async fn upstream(&mut self) -> Result<&mut CdcConnection> {
        Ok(match &mut self.upstream {
            Some(connected) => connected,
            none => none.insert(connect(&self.options).await?),
        })
    }

    async fn describe(&mut self, id: ObjectId) -> Result<Result<UpstreamTable>> {
        let name = self.tables[&id].name.clone();
        let inherits = self.tables[&id].options.inherits;
        self.upstream().await?.describe(&name, true, inherits).await
    }

    /// Reads the upstream catalog wherever the log describes a table anew, as PostgreSQL does after
    /// any DDL on it.
    pub(super) async fn check_layouts(
        &mut self,
        transaction: &CdcTransaction<CdcStep>,
    ) -> Result<()> {
        let layouts = Vec::from_iter(transaction.rows.new_layouts());
        let ids = BTreeSet::from_iter(
            layouts.iter().filter_map(|layout| self.targets.get(&layout.table)).flatten().copied(),
        );
        for id in ids {
            if self.tables[&id].is_stale() {
                continue;
            }
            let own = Vec::from_iter(layouts.iter().filter(|layout| {
                self.targets.get(&layout.table).is_some_and(|ids| ids.contains(&id))
            }));
            let mut found = self.describe(id).await?;
            for _ in 1..DESCRIBE_ATTEMPTS {
                if found
                    .as_ref()
                    .is_ok_and(|found| own.last().is_some_and(|layout| !agrees(found, layout)))
                {
                    clock::sleep(SHORT_WAIT).await;
                    found = self.describe(id).await?;
                }
            }
            let Some(table) = self.tables.get_mut(&id) else { continue };
            if found
                .as_ref()
                .is_ok_and(|found| own.iter().any(|layout| !has_partition(found, layout)))
            {
                table.copy_again("the removal of a partition");
            }
            table.observe(found);
            let xid = transaction.step.commit().1.parse::<u32>().unwrap_or(0);
            own.iter()
                .filter_map(|layout| layout.partition.get())
                .for_each(|(oid, is_keyed)| table.note_partition(*oid, *is_keyed, xid));
            self.has_schema_changes = true;
        }
        for table in self.tables.values_mut() {
            let oid = table.state.schema.definition.as_ref().and_then(|definition| definition.oid);
            if layouts.iter().any(|layout| {
                oid.is_some()
                    && [layout.oid, layout.partition.get().map(|(oid, _)| *oid)].contains(&oid)
                    && layout.table != table.name
            }) {
                table.invalidate(&TableInvalidation::Changed("writes under another name"));
                self.has_schema_changes = true;
            }
        }
        layouts.into_iter().for_each(|layout| *layout.checked.get_or_init(|| ()));
        Ok(())
    }

    /// Applies the statements of a transaction to the tables that they name. Nothing is applied if
    /// it fails.
    pub(super) async fn apply_statements(
        &mut self,
        transaction: &CdcTransaction<CdcStep>,
    ) -> Result<()> {
        let statements = &transaction.effects.statements;
        let mut indirect = Vec::new();
        if statements.iter().any(|statement| statement.is_dml()) {
            indirect = self.upstream().await?.indirect_writers().await?;
        }
        // Events cannot be copied again, so after DDL that is not understood they continue only if
        // today's definition applies.
        let named = self.tables.values().filter(|table| {
            table.options.has_events && statements.iter().any(|of| of.names(&table.name))
        });
        let mut current = BTreeMap::new();
        for id in Vec::from_iter(named.map(|table| table.relation.id)) {
            let found = self.describe(id).await?;
            let end = self.upstream().await?.described_offset().await?;
            let mut after = self.position.clone();
            after.iter_mut().for_each(|position| position.advance(&transaction.step));
            let start = after.map_or(0, |after| after.offset());
            let name = self.tables[&id].name.clone();
            let known = self.tables[&id].state.schema.definition.as_ref();
            let pair = found.as_ref().ok().zip(known);
            if start >= end
                || pair.is_none_or(|(found, known)| found.decodes_like(known))
                || !self.upstream().await?.has_ddl(&name, start..end).await?
            {
                current.insert(id, found);
            }
        }
        for statement in statements {
            let is_indirect =
                statement.is_dml() && indirect.iter().any(|writer| statement.names(writer));
            for (id, table) in &mut self.tables {
                table.state.renames.take_statement(&table.name, statement.as_ref());
                if is_indirect {
                    table.invalidate(&TableInvalidation::Changed(
                        "a trigger, view or function ran with binlog_format = STATEMENT",
                    ));
                } else if statement.names(&table.name) && !table.take_statement(statement.as_ref())
                {
                    match current.remove(id) {
                        Some(found) => table.observe(found),
                        None => table
                            .invalidate(&TableInvalidation::Changed("DDL that was not understood")),
                    }
                }
            }
        }
        self.has_schema_changes = true;
        Ok(())
    }

    /// Handles the descriptions that the log has reached.
    pub(super) fn take_descriptions(&mut self) {
        let reached = self.position.as_ref().map_or(0, |position| position.offset());
        for table in self.tables.values_mut() {
            table.description.take_if(|description| description.version != table.version);
            if let Some(description) =
                table.description.take_if(|description| description.offset <= reached)
            {
                table.observe(description.found);
                self.has_schema_changes |= table.is_dirty;
            }
        }
    }

    /// Starts the migrations that are due. Returns when no table that follows the log waits for
    /// one.
    pub(super) async fn follow_schemas(&mut self) -> Result<()> {
        let began = clock::now();
        loop {
            if self.context.catalog.has_changed().unwrap_or(false) {
                self.read_catalog()?;
            }
            self.migrations.retain(|id, RunningMigration(migration, task)| {
                let Some(ended) = result_of(task) else { return true };
                let (result, duration) = ended.unwrap_or_else(|error| (Err(error), Duration::ZERO));
                self.tables
                    .get_mut(id)
                    .into_iter()
                    .for_each(|table| table.finish_migration(migration, result.clone(), duration));
                false
            });
            self.start_migration().await?;
            let holding = Vec::from_iter(
                self.tables
                    .values_mut()
                    .filter(|table| table.state.follows && table.migration.is_some()),
            );
            if holding.is_empty() || began.elapsed() > MAX_HOLD {
                holding
                    .into_iter()
                    .for_each(|table| table.suspend("a schema change that had to wait"));
                break;
            }
            self.flush(false).await?;
            clock::sleep(SHORT_WAIT).await;
        }
        if std::mem::take(&mut self.has_schema_changes) {
            self.targets.clear();
            for (id, table) in &self.tables {
                let children = table
                    .state
                    .schema
                    .definition
                    .iter()
                    .flat_map(|definition| &definition.children);
                children
                    .chain([&table.name])
                    .for_each(|name| self.targets.entry(name.clone()).or_default().push(*id));
            }
            let is_decoded = |table: &UpstreamTable| {
                self.decoded
                    .iter()
                    .any(|known| known.name == table.name && known.decodes_like(table))
            };
            self.must_reopen |= CdcDriver::of(&self.options).needs_definitions
                && !self.definitions().iter().all(is_decoded);
        }
        Ok(())
    }

    /// Starts at most one statement that the log waits for, and one other: those of joined tables
    /// would conflict.
    async fn start_migration(&mut self) -> Result<()> {
        let is_busy = |follows: bool| {
            self.migrations
                .keys()
                .any(|id| self.tables.get(id).is_some_and(|table| table.state.follows == follows))
        };
        let is_due = |table: &&CdcTable| {
            table.migration.is_some()
                && !table.mode.is_staged
                && table.next_migration_at <= clock::now()
        };
        let next = self.tables.values().filter(is_due).find(|table| !is_busy(table.state.follows));
        let next = next.and_then(|table| Some((table.relation.clone(), table.migration.clone()?)));
        let Some((table, migration)) = next else { return Ok(()) };
        if let Some(table) = self.tables.get_mut(&table.id) {
            let planned = &mut table.state.schema.planned;
            planned.retain(|change| !migration.changes.contains(change));
            planned.extend_from_slice(&migration.changes);
            table.is_dirty = true;
        }
        // The statement restarts this reader, which must find the definition that it was planned
        // for.
        self.begin_holds().await?;
        self.wait_durable().await?;
        let id = table.id;
        let host = self.context.host.clone();
        let planned = migration.clone();
        let task = spawn::task("migration of a captured table", async move {
            let began = clock::now();
            (host.migrate(table, planned).await, began.elapsed())
        });
        self.migrations.insert(id, RunningMigration(migration, OwnedTask(task)));
        Ok(())
    }

    /// Captures the tables of `auto.import.schema`, one at a time. Returns why one of them is not
    /// captured.
    pub(super) fn import_tables(&mut self, names: Vec<String>) -> Option<String> {
        let options = self.options.import.as_ref()?;
        let imports = &mut self.imports;
        imports.done.extend(
            self.tables
                .values()
                .filter(|table| !table.options.has_events && !table.mode.is_staged)
                .map(|table| table.name.clone()),
        );
        if let Some((name, result)) =
            imports.running.as_mut().and_then(|(name, task)| Some((name.clone(), result_of(task)?)))
        {
            let error = result
                .unwrap_or_else(Err)
                .err()
                .map(|error| format!("table {name} is not imported: {}", with_hint(&error)));
            imports.attempts.insert(name, (clock::now(), error));
            imports.running = None;
        }
        let wanted = names.into_iter().filter(|name| options.includes(name));
        let new = Vec::from_iter(
            wanted
                .map(|name| TableName { schema: options.schema.clone(), name })
                .filter(|name| !imports.done.contains(name)),
        );
        imports.attempts.retain(|name, _| new.contains(name));
        let tried_at = |name: &TableName| imports.attempts.get(name).map(|(at, _)| *at);
        let next = new
            .into_iter()
            .min_by_key(tried_at)
            .filter(|name| tried_at(name).is_none_or(|at| at.elapsed() > IMPORT_RETRY));
        if let Some(table) = next.filter(|_| imports.running.is_none()) {
            let source = self.context.catalog.borrow().relations.get(&self.context.source)?.clone();
            let statement = import_statement(
                &source,
                &table.schema,
                &table.name,
                options.into.as_deref().unwrap_or(split_schema(&source.schema_name).1),
            );
            let host = self.context.host.clone();
            imports.running = Some((
                table,
                OwnedTask(spawn::task("import of a table", async move {
                    host.execute_as_owner(statement).await
                })),
            ));
        }
        imports.attempts.values().find_map(|(_, error)| error.clone())
    }
}

//! The state of one CDC table: snapshot progress, and the events that restart a snapshot.

use super::connection::CdcStep;
use super::contract::{TableInvalidation, UpstreamKey, UpstreamTable};
use super::migration::{TableMigration, rounds};
use super::options::{CdcSourceOptions, CdcTableOptions};
use super::reader::{state_note, stored};
use super::schema::{ColumnBinding, TrackedSchema, captured_columns};
use super::spool::{MAX_MOVED_KEYS, PacketLayout};
use super::upstream::PartitionRange;
use crate::connectors::database::TableName;
use crate::{Offsets, with_hint};
use eddyline_env::clock;
use eddyline_formats::changes::range_sweep;
use eddyline_protocol::cdc::{CdcEnvelope, CdcTablePhase, CdcTableStatus};
use eddyline_protocol::hold::HoldReason;
use eddyline_protocol::{ConnectorSpec, Relation};
use eddyline_types::{Error, ErrorCause, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Rows of a snapshot's first chunk. Later ones are sized by their bytes.
const FIRST_CHUNK_ROWS: usize = 256;
pub(super) const SCHEMA_CHANGE: &str = "a schema change";

/// The progress of a table's snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SnapshotPhase {
    /// The snapshot has not started.
    #[default]
    Pending,
    /// Keys up to these SQL constants are copied.
    Copying(Vec<String>),
    /// Rows absent from the snapshot remain to be deleted.
    Sweeping,
    Streaming,
    /// Changes were missed, for this reason. The table keeps its rows until RESNAPSHOT.
    Stale(String),
}

/// A table's persistent state, stored among the source's offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CdcTableState {
    pub phase: SnapshotPhase,
    /// Counts snapshots, and TRUNCATEs of a table without a key.
    pub generation: u64,
    /// Whether log changes are applied to the table.
    pub follows: bool,
    /// Whether the snapshot reads rows.
    pub copies: bool,
    /// Rows that the snapshot has read.
    pub rows: u64,
    /// New keys of rows whose key changed, possibly before they were copied.
    pub rereads: Vec<UpstreamKey>,
    /// The last RESNAPSHOT that was seen.
    pub request: String,
    /// That RESNAPSHOT has not started yet.
    pub is_requested: bool,
    #[serde(flatten)]
    pub schema: TrackedSchema,
    /// Our columns when the catalog was last read.
    pub columns: Vec<String>,
    /// If there are any, the snapshot reads only these partitions and `ranges`.
    pub partitions: Vec<String>,
    /// A partial snapshot deletes rows only within these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<PartitionRange>,
    /// It is stale only until the upstream table is set up for capture again.
    pub may_recover: bool,
    /// An earlier release has captured it, and may have left out rows or missed renamed labels.
    pub is_unchecked: bool,
    pub renames: super::renames::TableRenames,
    /// The ID of the last change event.
    pub last_event: u64,
    /// The reason for the last new snapshot, or for a skipped schema change.
    pub note: Option<String>,
}

/// A table's persistent and in-memory state.
pub(super) struct CdcTable {
    pub relation: Arc<Relation>,
    pub options: CdcTableOptions,
    pub name: TableName,
    pub state: CdcTableState,
    /// `state` or `last_error` has changed since it was sent.
    pub is_dirty: bool,
    /// Incremented when the definition is set or cleared, so that stale monitor results are
    /// ignored.
    pub version: u64,
    /// The transactions that a snapshot waits for; `None`: the source was not asked yet.
    pub writers: Option<Vec<String>>,
    /// Commits applied since the last chunk. They must be visible in the next snapshot.
    pub applied: Vec<CdcStep>,
    pub next_chunk_at: clock::Instant,
    pub chunk_rows: usize,
    /// Why the snapshot is stalled.
    pub last_error: Option<String>,
    pub mode: SchemaMode,
    /// Whether the upstream catalog was read for the snapshot that is pending.
    pub is_described: bool,
    /// A definition that waits for the log to reach it.
    pub description: Option<TableDescription>,
    /// The statement that the table waits for.
    pub migration: Option<TableMigration>,
    /// The last statement that was refused, and when the next may start.
    pub refused: Option<String>,
    pub next_migration_at: clock::Instant,
    /// The last layout of the log, with its column numbers and our header for it.
    pub resolved: Option<(Arc<PacketLayout>, Vec<u32>, Vec<u8>)>,
    /// Whether the table has rejected a value; `None` until its job's state was read.
    pub has_rejected: Option<bool>,
    /// The hold that its readers are known to have seen.
    pub hold: Option<HoldReason>,
}

/// What the catalog allows a table to do about upstream changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SchemaMode {
    /// The source's `auto.schema.change`.
    pub changes_schema: bool,
    /// It belongs to an open transaction, so it cannot be altered.
    pub is_staged: bool,
    /// Nodes of an earlier release may run its job.
    pub is_upgrading: bool,
    /// It has no key, and a temporal join or a history would notice that a row is replaced.
    pub needs_identities: bool,
}

/// What the upstream catalog says of a table, from a [`super::contract::LogPosition::offset`] on.
pub(super) struct TableDescription {
    /// [`CdcTable::version`] before the catalog was read.
    pub version: u64,
    pub offset: u64,
    pub found: Result<UpstreamTable>,
}

impl CdcTableState {
    /// Whether the snapshot reads only some partitions.
    pub fn is_partial(&self) -> bool {
        !self.partitions.is_empty() || !self.ranges.is_empty()
    }

    /// Whether the snapshot deletes rows that it does not find.
    pub fn deletes_rows(&self) -> bool {
        self.partitions.is_empty() || !self.ranges.is_empty()
    }

    /// A table's stored state. That of an earlier release gets column numbers.
    pub fn load(offsets: &Offsets, table: &Relation) -> Result<Option<Self>> {
        let Some(mut state) = stored::<Self>(offsets, &state_note(table.id))? else {
            return Ok(None);
        };
        let schema = &mut state.schema;
        if let Some(definition) = schema
            .definition
            .as_mut()
            .filter(|of| of.last_number == 0 && schema.bindings.is_empty())
        {
            definition
                .columns
                .iter_mut()
                .zip(1..)
                .for_each(|(column, number)| column.number = number);
            state.is_unchecked = true;
            schema.bind(table);
            schema
                .bindings
                .retain(|binding| state.columns.contains(&table.columns[binding.position].name));
            // That release did not follow changes of types in a table with `(*)`.
            let is_discovered = CdcTableOptions::parse(&table.spec().cloned().unwrap_or_default())?
                .changes_schema
                == Some(true);
            for binding in schema
                .bindings
                .iter_mut()
                .filter(|of| is_discovered && rounds(&table.columns[of.position], &of.sql_type))
            {
                binding.sql_type.clear();
            }
        }
        Ok(Some(state))
    }
}

impl CdcTable {
    /// A table as it was stored, or a new one. [`CdcTable::take_relation`] must follow.
    pub fn new(
        relation: &Arc<Relation>,
        source: &CdcSourceOptions,
        stored: Option<CdcTableState>,
    ) -> Result<Self> {
        let options = CdcTableOptions::parse(&relation.spec().cloned().unwrap_or_default())?;
        let mut table = CdcTable {
            relation: relation.clone(),
            name: options.table(source)?,
            state: stored.unwrap_or_else(|| CdcTableState {
                copies: options.snapshot,
                ..CdcTableState::default()
            }),
            options,
            is_dirty: true,
            version: 0,
            writers: None,
            applied: Vec::new(),
            next_chunk_at: clock::now(),
            chunk_rows: FIRST_CHUNK_ROWS,
            last_error: None,
            mode: SchemaMode::default(),
            is_described: false,
            description: None,
            migration: None,
            refused: None,
            next_migration_at: clock::now(),
            resolved: None,
            has_rejected: None,
            hold: None,
        };
        table.interrupt();
        Ok(table)
    }

    pub fn spec(&self) -> &ConnectorSpec {
        self.relation.spec().expect("its options were parsed")
    }

    pub fn has_key(&self) -> bool {
        !self.spec().key.is_empty()
    }

    pub fn is_copying(&self) -> bool {
        matches!(self.state.phase, SnapshotPhase::Pending | SnapshotPhase::Copying(_))
    }

    pub fn is_stale(&self) -> bool {
        matches!(self.state.phase, SnapshotPhase::Stale(_))
    }

    /// Whether its snapshot must wait for DDL.
    pub fn is_waiting(&self) -> bool {
        self.migration.is_some() || self.mode.is_staged && self.options.is_converted
    }

    /// Takes the definition and the bindings of the table that this one is rewritten from.
    pub fn inherit(&mut self, schema: TrackedSchema) {
        self.state = CdcTableState {
            schema,
            copies: true,
            is_requested: true,
            // A second snapshot deletes the rows that it does not find.
            generation: self.options.is_converted.into(),
            request: self.options.request.clone(),
            note: Some("copied again after a change of a type or the key".to_owned()),
            ..CdcTableState::default()
        };
    }

    /// Applies ALTER TABLE.
    pub fn take_relation(
        &mut self,
        relation: &Arc<Relation>,
        source: &CdcSourceOptions,
        mode: SchemaMode,
    ) -> Result<()> {
        self.relation = relation.clone();
        self.mode = mode;
        self.options = CdcTableOptions::parse(self.spec())?;
        self.name = self.options.table(source)?;
        if self.state.request != self.options.request {
            let state = &mut self.state;
            let is_renamed = state.renames.request == self.options.request;
            state.renames.former.take_if(|_| !is_renamed);
            (state.request, state.is_requested, state.copies) =
                (self.options.request.clone(), true, !self.options.has_events);
            let note = is_renamed.then(|| "copied again after it was renamed".to_owned());
            (state.phase, state.note, self.refused) = (SnapshotPhase::Pending, note, None);
            self.restart();
        }
        let columns: Vec<String> =
            self.spec().columns.iter().map(|column| column.name.clone()).collect();
        let is_dropped = |binding: &ColumnBinding| {
            relation.columns.get(binding.position).is_some_and(|column| column.hidden)
        };
        // Rows without a key are identified by all their values.
        let has_same_identities = match self.options.identity_columns {
            Some(_) => columns.len() >= self.state.columns.len(),
            None => columns.len() == self.state.columns.len(),
        };
        if !self.has_key()
            && (!has_same_identities || self.state.schema.bindings.iter().any(is_dropped))
        {
            self.replace_rows(SCHEMA_CHANGE);
        }
        self.state.columns = columns;
        self.plan();
        Ok(())
    }

    /// Restarts the snapshot, unless the table is stale.
    pub fn restart(&mut self) {
        if !self.is_stale() {
            (self.state.phase, self.state.rows) = (SnapshotPhase::Pending, 0);
            self.state.rereads.clear();
            self.state.partitions.clear();
            self.state.ranges.clear();
            self.state.schema.blank.clear();
            (self.is_dirty, self.is_described, self.writers, self.next_chunk_at) =
                (true, false, None, clock::now());
            self.version += 1;
        }
    }

    /// Copies the table again, while the log is still applied.
    pub fn copy_again(&mut self, reason: &str) {
        if self.options.has_events {
            return;
        }
        if self.state.follows {
            self.state.copies = true;
            self.state.note = Some(format!("copied again after {reason}"));
        }
        self.restart();
    }

    /// Copies the table again, and skips the log until that begins.
    pub fn suspend(&mut self, reason: &str) {
        if self.state.follows && !self.options.has_events {
            self.copy_again(reason);
            self.state.follows = false;
        }
    }

    /// Like [`CdcTable::suspend`], after a change that gives rows without a key new identities.
    pub fn replace_rows(&mut self, reason: &str) {
        let has_rows = self.state.generation > 0 && !self.state.is_requested;
        if !self.mode.needs_identities || !has_rows || self.is_stale() {
            return self.suspend(reason);
        }
        let message = format!(
            "table {} has no key, so after {reason} its temporal joins and histories would take its rows as new",
            self.name
        );
        self.make_stale(
            &Error::unavailable(message)
                .with_hint("ALTER TABLE ... RESNAPSHOT accepts that.")
                .with_cause(ErrorCause::NeedsResnapshot),
        );
    }

    /// Handles the loss of the snapshot connection. A scan without a key cannot resume.
    pub fn interrupt(&mut self) {
        if !self.has_key() && matches!(self.state.phase, SnapshotPhase::Copying(_)) {
            self.restart();
        }
        // The next connection may reach another server.
        self.applied.clear();
        (self.writers, self.is_described) = (None, false);
        self.version += 1;
    }

    pub fn make_stale(&mut self, reason: &Error) {
        tracing::warn!(
            table = self.relation.name,
            error = crate::common::redact::for_log(reason),
            "a captured table is stale"
        );
        let remedy = if reason.is_caused_by(ErrorCause::NeedsResnapshot) {
            ""
        } else {
            " ALTER TABLE ... RESNAPSHOT copies it again."
        };
        let reason = with_hint(reason);
        self.state.phase =
            SnapshotPhase::Stale(format!("{}.{remedy}", reason.trim_end_matches('.')));
        self.state.follows = false;
        self.state.is_requested = false;
        self.state.may_recover = false;
        self.is_dirty = true;
        self.last_error = None;
        self.migration = None;
    }

    /// Handles a log event that cannot be applied as row changes.
    pub fn invalidate(&mut self, invalidation: &TableInvalidation) {
        match invalidation {
            _ if self.is_stale() => return,
            TableInvalidation::Changed(reason) if self.options.has_events && self.state.follows => {
                self.make_stale(
                    &Error::unavailable(format!("events are missing after {reason}"))
                        .with_hint("ALTER TABLE ... RESNAPSHOT continues without them.")
                        .with_cause(ErrorCause::NeedsResnapshot),
                );
            }
            TableInvalidation::Changed(reason) => self.suspend(reason),
            TableInvalidation::Altered { .. } => self.suspend(SCHEMA_CHANGE),
            TableInvalidation::Unsupported(reason) => self.make_stale(reason),
        }
        if self.is_copying() {
            self.restart();
        }
    }

    /// Records the new keys of rows whose key change was logged without all values.
    pub fn note_moved(&mut self, keys: &[UpstreamKey]) {
        if keys.is_empty() || !matches!(self.state.phase, SnapshotPhase::Copying(_)) {
            return;
        }
        self.state.rereads.extend_from_slice(keys);
        self.is_dirty = true;
        let mut key = self.state.schema.definition.iter().flat_map(|definition| &definition.key);
        if self.state.rereads.len() > MAX_MOVED_KEYS || key.any(|name| !keys[0].contains_key(name))
        {
            self.restart();
        }
    }

    /// Handles an upstream TRUNCATE.
    pub fn note_truncate(&mut self) {
        if !self.has_key() {
            self.state.generation += 1;
            self.is_dirty = true;
            // The rest of the snapshot predates the TRUNCATE.
            if matches!(self.state.phase, SnapshotPhase::Copying(_) | SnapshotPhase::Sweeping) {
                self.state.phase = SnapshotPhase::Streaming;
            }
        }
    }

    /// All rows of the snapshot are sent.
    pub fn finish_copy(&mut self) {
        if self.state.generation > 1 && self.state.deletes_rows() && self.state.copies {
            (self.state.phase, self.is_dirty) = (SnapshotPhase::Sweeping, true);
        } else {
            self.finish_sweep();
        }
    }

    /// The packet that deletes the rows that the snapshot did not find. `None`: its ranges no longer
    /// fit the table.
    pub fn sweep_packet(&self) -> Option<Vec<u8>> {
        let Some(first) = self.state.ranges.first() else { return Some(Vec::new()) };
        let bounds = self.state.ranges.iter().map(|of| [of.from.as_deref(), of.to.as_deref()]);
        Some(range_sweep(self.range_position(first)?, bounds))
    }

    pub fn finish_sweep(&mut self) {
        (self.state.phase, self.is_dirty) = (SnapshotPhase::Streaming, true);
        self.state.partitions.clear();
        self.state.ranges.clear();
    }

    pub fn set_last_error(&mut self, last_error: Option<String>) {
        self.is_dirty |= self.last_error != last_error;
        self.last_error = last_error;
    }

    /// The current envelope of its packets.
    pub fn envelope(&self) -> CdcEnvelope {
        let is_marking = self.state.generation > 1
            && self.state.deletes_rows()
            && matches!(self.state.phase, SnapshotPhase::Copying(_) | SnapshotPhase::Sweeping);
        let generation = if is_marking || !self.has_key() { self.state.generation } else { 0 };
        CdcEnvelope { table: self.relation.id, generation, is_copying: self.is_copying() }
    }

    /// The status shown in the system catalog.
    pub fn status(&self) -> CdcTableStatus {
        let definition = self.state.schema.definition.as_ref();
        let gone = self.missing_columns().next();
        let gone = gone.map(|at| {
            format!(
                "column \"{}\" no longer exists at the source, and is NULL",
                self.relation.columns[at].name
            )
        });
        let (phase, reason) = match &self.state.phase {
            SnapshotPhase::Pending | SnapshotPhase::Copying(_) | SnapshotPhase::Sweeping => {
                (CdcTablePhase::Snapshot, None)
            }
            SnapshotPhase::Streaming if self.migration.is_some() => (CdcTablePhase::Snapshot, None),
            SnapshotPhase::Streaming => (CdcTablePhase::Streaming, None),
            SnapshotPhase::Stale(reason) => (CdcTablePhase::Stale, Some(reason.clone())),
        };
        CdcTableStatus {
            phase,
            source_table: self.name.to_string(),
            request: self.state.request.clone(),
            snapshot_rows: self.state.rows,
            estimated_rows: definition.and_then(|definition| definition.estimated_rows),
            message: reason
                .or_else(|| self.last_error.clone())
                .or(gone)
                .or_else(|| self.state.note.clone()),
        }
    }

    /// The positions of the columns that no upstream column fills.
    pub fn missing_columns(&self) -> impl Iterator<Item = usize> {
        let schema = &self.state.schema;
        captured_columns(&self.relation)
            .map(|(at, _)| at)
            .filter(|at| schema.definition.is_some() && schema.source_of(*at).is_none())
    }
}

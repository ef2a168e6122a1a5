//! The state of one CDC table: snapshot progress, and the events that restart a snapshot.

use super::contract::{TableInvalidation, UpstreamKey, UpstreamTable};
use super::options::{CdcSourceOptions, CdcTableOptions};
use super::spool::MAX_MOVED_KEYS;
use crate::database::TableName;
use crate::with_hint;
use eddyline_env::clock;
use eddyline_protocol::cdc::{CdcEnvelope, CdcTablePhase, CdcTableStatus};
use eddyline_protocol::{ConnectorSpec, Relation};
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Rows of a snapshot's first chunk. Later ones are sized by their bytes.
const FIRST_CHUNK_ROWS: usize = 256;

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
    pub definition: Option<UpstreamTable>,
    /// Our columns when the snapshot began.
    pub columns: Vec<String>,
    /// Upstream columns whose addition or removal has been handled.
    pub known: Option<BTreeSet<String>>,
    /// The reason for the last new snapshot, or for a skipped schema change.
    pub note: Option<String>,
}

/// A table's persistent and in-memory state. `S` is the log's step type.
pub(super) struct CdcTable<S> {
    pub relation: Arc<Relation>,
    pub options: CdcTableOptions,
    pub name: TableName,
    pub state: CdcTableState,
    /// `state` or `last_error` has changed since it was sent.
    pub is_dirty: bool,
    /// Incremented when the definition is set or cleared, so that stale monitor results are ignored.
    pub version: u64,
    /// The transactions that a snapshot waits for; `None`: the source was not asked yet.
    pub writers: Option<Vec<String>>,
    /// Commits applied since the last chunk. They must be visible in the next snapshot.
    pub applied: Vec<S>,
    pub next_chunk_at: clock::Instant,
    pub chunk_rows: usize,
    /// Why the snapshot is stalled.
    pub last_error: Option<String>,
}

/// The index of an upstream column. An exact match wins over a case-insensitive one.
pub(super) fn source_column(definition: &UpstreamTable, name: &str) -> Option<usize> {
    eddyline_formats::changes::find_column(definition.columns.iter().map(|column| column.name.as_str()), name)
}

/// Checks that the table's key matches the upstream replica identity.
pub(super) fn check_key(spec: &ConnectorSpec, definition: &UpstreamTable) -> Result<()> {
    let ours = spec.key.iter().map(|at| source_column(definition, &spec.columns[*at].name).map(|at| &definition.columns[at].name));
    if ours.collect::<BTreeSet<_>>() == definition.key.iter().map(Some).collect() {
        return Ok(());
    }
    let (message, remedy) = match definition.key.join(", ") {
        key if key.is_empty() => (format!("table {} has no key at the source", definition.name), "without a PRIMARY KEY".to_owned()),
        key => (format!("the key of table {} at the source is ({key})", definition.name), format!("with PRIMARY KEY ({key})")),
    };
    Err(Error::user(eddyline_types::SqlState::INVALID_TABLE_DEFINITION, message)
        .with_hint(format!("Create the table {remedy}, or with (*).")))
}

impl<S> CdcTable<S> {
    /// A table as it was stored, or a new one.
    pub fn new(relation: &Arc<Relation>, source: &CdcSourceOptions, stored: Option<CdcTableState>) -> Result<Self> {
        let options = CdcTableOptions::parse(&relation.spec.clone().unwrap_or_default())?;
        let mut table = CdcTable {
            relation: relation.clone(),
            name: options.table(source)?,
            state: stored.unwrap_or_else(|| CdcTableState { copies: options.snapshot, ..CdcTableState::default() }),
            options,
            is_dirty: true,
            version: 0,
            writers: None,
            applied: Vec::new(),
            next_chunk_at: clock::now(),
            chunk_rows: FIRST_CHUNK_ROWS,
            last_error: None,
        };
        table.interrupt();
        table.take_relation(relation)?;
        Ok(table)
    }

    pub fn spec(&self) -> &ConnectorSpec {
        self.relation.spec.as_ref().expect("its options were parsed")
    }

    pub fn has_key(&self) -> bool {
        !self.spec().key.is_empty()
    }

    pub fn is_copying(&self) -> bool {
        matches!(self.state.phase, SnapshotPhase::Pending | SnapshotPhase::Copying(_))
    }

    /// Applies ALTER TABLE.
    pub fn take_relation(&mut self, relation: &Arc<Relation>) -> Result<()> {
        self.relation = relation.clone();
        self.options = CdcTableOptions::parse(self.spec())?;
        if self.state.request != self.options.request {
            let state = &mut self.state;
            (state.request, state.is_requested, state.copies) = (self.options.request.clone(), true, true);
            (state.definition, state.phase, state.note) = (None, SnapshotPhase::Pending, None);
            self.restart();
        }
        let columns: Vec<String> = self.spec().columns.iter().map(|column| column.name.clone()).collect();
        if columns != self.state.columns {
            // Rows without a key are identified by all their values.
            let needs_copy = !self.has_key() || columns.iter().any(|name| !self.state.columns.contains(name));
            (self.state.columns, self.is_dirty) = (columns, true);
            if needs_copy && self.state.copies {
                self.restart();
            }
        }
        Ok(())
    }

    /// Restarts the snapshot, unless the table is stale.
    pub fn restart(&mut self) {
        if !matches!(self.state.phase, SnapshotPhase::Stale(_)) {
            (self.state.phase, self.state.rows) = (SnapshotPhase::Pending, 0);
            self.state.rereads.clear();
            (self.is_dirty, self.writers, self.next_chunk_at) = (true, None, clock::now());
            self.version += 1;
        }
    }

    /// Handles the loss of the snapshot connection. A scan without a key cannot resume.
    pub fn interrupt(&mut self) {
        if !self.has_key() && matches!(self.state.phase, SnapshotPhase::Copying(_)) {
            self.restart();
        }
    }

    pub fn make_stale(&mut self, reason: &Error) {
        tracing::warn!(table = self.relation.name, error = crate::redact::for_log(reason), "a captured table is stale");
        let reason = format!("{}.", with_hint(reason).trim_end_matches('.'));
        let remedy = if reason.contains("RESNAPSHOT") { "" } else { " ALTER TABLE ... RESNAPSHOT copies it again." };
        (self.state.phase, self.state.follows, self.state.is_requested) = (SnapshotPhase::Stale(format!("{reason}{remedy}")), false, false);
        (self.is_dirty, self.last_error) = (true, None);
    }

    /// Handles a log event that cannot be applied as row changes.
    pub fn invalidate(&mut self, invalidation: &TableInvalidation) {
        match invalidation {
            TableInvalidation::Changed(reason) => {
                let note = self.state.follows.then(|| format!("copied again after {reason}"));
                (self.state.follows, self.state.copies) = (false, self.state.copies || self.state.follows);
                self.state.note = note.or(self.state.note.take());
                self.restart();
            }
            TableInvalidation::Unsupported(reason) => self.make_stale(reason),
        }
    }

    /// Handles the current upstream definition. For `needs_definitions`, see [`super::contract::CdcDatabase`].
    pub fn observe(&mut self, found: Result<UpstreamTable>, needs_definitions: bool) {
        if matches!(self.state.phase, SnapshotPhase::Stale(_)) {
            return;
        }
        let new = match found.and_then(|new| check_key(self.spec(), &new).map(|()| new)) {
            Ok(new) => new,
            Err(reason) => return self.make_stale(&reason),
        };
        match &self.state.definition {
            Some(old) if old.identity != new.identity => {
                let message = format!("table {} was replaced at the source, or its publication was changed", self.name);
                return self.make_stale(&Error::unavailable(message));
            }
            Some(old) if old.layout == new.layout && self.state.phase != SnapshotPhase::Pending => return,
            Some(old) if old.layout != new.layout && needs_definitions => self.invalidate(&TableInvalidation::Changed("a schema change")),
            Some(old) if old.layout != new.layout && self.state.copies => self.restart(),
            Some(_) | None => {}
        }
        self.state.known.get_or_insert_with(|| new.columns.iter().map(|column| column.name.clone()).collect());
        self.is_dirty |= self.state.definition.as_ref() != Some(&new);
        self.state.definition = Some(new);
        self.version += 1;
    }

    /// Records the new keys of rows whose key change was logged without all values.
    pub fn note_moved(&mut self, keys: &[UpstreamKey]) {
        if keys.is_empty() || !matches!(self.state.phase, SnapshotPhase::Copying(_)) {
            return;
        }
        self.state.rereads.extend_from_slice(keys);
        self.is_dirty = true;
        if self.state.rereads.len() > MAX_MOVED_KEYS {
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
        self.state.phase = if self.state.generation > 1 { SnapshotPhase::Sweeping } else { SnapshotPhase::Streaming };
        self.is_dirty = true;
    }

    pub fn set_last_error(&mut self, last_error: Option<String>) {
        self.is_dirty |= self.last_error != last_error;
        self.last_error = last_error;
    }

    /// The current envelope of its packets.
    pub fn envelope(&self) -> CdcEnvelope {
        let is_marking = self.state.generation > 1 && matches!(self.state.phase, SnapshotPhase::Copying(_) | SnapshotPhase::Sweeping);
        let generation = if is_marking || !self.has_key() { self.state.generation } else { 0 };
        CdcEnvelope { table: self.relation.id, generation, is_copying: self.is_copying() }
    }

    /// The status shown in the system catalog.
    pub fn status(&self) -> CdcTableStatus {
        let definition = self.state.definition.as_ref();
        let is_gone = |name: &&String| definition.is_some_and(|definition| source_column(definition, name).is_none());
        let gone =
            self.state.columns.iter().find(is_gone).map(|name| format!("column \"{name}\" no longer exists at the source, and is NULL"));
        let (phase, reason) = match &self.state.phase {
            SnapshotPhase::Pending | SnapshotPhase::Copying(_) | SnapshotPhase::Sweeping => (CdcTablePhase::Snapshot, None),
            SnapshotPhase::Streaming => (CdcTablePhase::Streaming, None),
            SnapshotPhase::Stale(reason) => (CdcTablePhase::Stale, Some(reason.clone())),
        };
        CdcTableStatus {
            phase,
            source_table: self.name.to_string(),
            request: self.state.request.clone(),
            snapshot_rows: self.state.rows,
            estimated_rows: definition.and_then(|definition| definition.estimated_rows),
            message: reason.or_else(|| self.last_error.clone()).or(gone).or_else(|| self.state.note.clone()),
        }
    }

    /// The ALTER TABLE for the next column added or dropped upstream, and the column's name.
    pub fn schema_change(&mut self, is_wanted: bool) -> Option<(String, String)> {
        let (definition, known) = (self.state.definition.as_ref()?, self.state.known.as_mut()?);
        let ours = |name: &str| {
            self.state
                .columns
                .iter()
                .find(|ours| source_column(definition, ours).map_or(ours.as_str(), |at| &definition.columns[at].name) == name)
        };
        let quoted = eddyline_formats::quoted;
        let alter = format!("ALTER TABLE {}.{}", quoted(&self.relation.schema_name), quoted(&self.relation.name));
        for column in &definition.columns {
            if is_wanted && !known.contains(&column.name) && ours(&column.name).is_none() {
                return Some((
                    format!("{alter} ADD COLUMN IF NOT EXISTS {} {}", quoted(&column.name), column.sql_type),
                    column.name.clone(),
                ));
            }
            self.is_dirty |= known.insert(column.name.clone());
        }
        for name in known.clone().into_iter().filter(|name| definition.columns.iter().all(|column| column.name != *name)) {
            if let Some(ours) = ours(&name).filter(|_| is_wanted) {
                return Some((format!("{alter} DROP COLUMN IF EXISTS {}", quoted(ours)), name));
            }
            self.is_dirty |= known.remove(&name);
        }
        None
    }

    /// Records that a schema change failed permanently.
    pub fn skip_schema_change(&mut self, column: String, error: &Error) {
        self.state.note = Some(format!("the change of column \"{column}\" was not followed: {}", error.message()));
        let known = self.state.known.get_or_insert_default();
        if !known.remove(&column) {
            known.insert(column);
        }
        self.is_dirty = true;
    }
}

//! How a table reacts to changes of its upstream definition: it goes on, waits for a migration, is
//! copied again, or becomes stale.

use super::contract::{LoggedStatement, SourceColumn, TableInvalidation, UpstreamTable, not_ready};
use super::migration::{MigrationKind, TableMigration, has_type};
use super::schema::{REWRITE, RowImpact};
use super::spool::PacketLayout;
use super::table::{CdcTable, SCHEMA_CHANGE, SnapshotPhase};
use super::upstream::PartitionRange;
use crate::with_hint;
use eddyline_env::clock;
use eddyline_formats::changes::{constant_name, header, positional_name};
use eddyline_types::ErrorCause;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// The least delay between two statements, in which the node's catalog catches up.
const MIGRATION_INTERVAL: Duration = Duration::from_millis(100);
const MAX_MIGRATION_INTERVAL: Duration = Duration::from_secs(60);
/// A sweep compares each row with each range.
const MAX_RANGES: usize = 100;
const UNCERTAIN_COLUMNS: &str = "several schema changes";

/// Whether a statement may succeed later without anybody's help.
fn is_transient(error: &Error) -> bool {
    error.kind() != ErrorKind::User
        || ["08", "40", "53", "55006", "55P03", "57", "58"]
            .iter()
            .any(|code| error.sqlstate().0.starts_with(code))
}

impl CdcTable {
    /// Handles the current upstream definition.
    pub fn observe(&mut self, found: Result<UpstreamTable>) {
        if !self.is_stale() || self.state.may_recover {
            self.state.renames.observe(&found);
        }
        let found = found.and_then(|new| self.check_granted(&new).map(|()| new));
        let mut new = match found {
            _ if self.is_stale() && !self.state.may_recover => return,
            Err(_) if self.is_stale() => return,
            Ok(new) => new,
            Err(reason) => {
                self.make_stale(&reason);
                // A migration may leave a table without a key for a moment.
                self.state.may_recover = reason.sqlstate() == SqlState::NOT_IN_PREREQUISITE_STATE
                    && !self.options.has_events;
                return;
            }
        };
        let old = self.state.schema.definition.as_ref();
        let is_replaced = old.is_some_and(|old| old.identity != new.identity);
        // An altered publication may have left out changes, but the table is the same.
        let is_same_table = old.is_some_and(|old| old.oid.is_some() && old.oid == new.oid);
        if is_replaced && !self.state.is_requested && (!is_same_table || self.options.has_events) {
            let or_publication =
                if new.oid.is_some() { ", or its publication was changed" } else { "" };
            let message = format!("table {} was replaced at the source{or_publication}", self.name);
            return self.make_stale(&Error::unavailable(message));
        }
        if let Some(old) = old.filter(|_| self.state.phase != SnapshotPhase::Pending) {
            new.estimated_rows = old.estimated_rows;
        }
        if let Some(old) = old.filter(|_| new.is_schemaless) {
            new.columns.clone_from(&old.columns);
        }
        let is_same = old == Some(&new) && self.state.schema.unknown_labels.is_empty();
        if is_same && self.is_described && !self.is_stale() {
            return;
        }
        if self.is_stale() {
            (self.state.phase, self.state.copies) = (SnapshotPhase::Pending, true);
            self.restart();
        }
        if !is_same {
            let impact = self.state.schema.observe(new);
            self.take_impact(if is_replaced { RowImpact::Ambiguous } else { impact });
        }
        self.is_described = true;
        self.plan();
    }

    fn check_granted(&self, new: &UpstreamTable) -> Result<()> {
        let schema = &self.state.schema;
        let is_revoked = |old: &&SourceColumn| {
            new.column(old.number)
                .is_some_and(|now| now.is_private && (new.oid.is_some() || now.name == old.name))
        };
        let revoked = schema
            .bindings
            .iter()
            .filter_map(|binding| schema.source_of(binding.position))
            .find(is_revoked);
        revoked.map_or(Ok(()), |column| {
            Err(not_ready(
                format!("the source's user may no longer read column \"{}\"", column.name),
                "Grant it again, or drop it here.",
            ))
        })
    }

    /// Handles a statement of the log that names the table. Returns whether the definition is still
    /// known.
    pub fn take_statement(&mut self, statement: &dyn LoggedStatement) -> bool {
        self.version += 1;
        let Some(old) = self.state.schema.definition.clone() else { return true };
        let mut new = old.clone();
        let invalidation = statement.apply(&mut new);
        if new != old {
            let impact = self.state.schema.advance(&old, new);
            self.take_impact(impact);
        }
        invalidation.iter().for_each(|invalidation| self.invalidate(invalidation));
        self.plan();
        !matches!(invalidation, Some(TableInvalidation::Altered { is_understood: false }))
    }

    /// Handles the first logged change of a partition, made by transaction `xid`. `is_keyed`: its
    /// old rows have only their key.
    pub fn note_partition(&mut self, oid: u32, is_keyed: bool, xid: u32) {
        let oid = oid.to_string();
        let attached_by = self
            .state
            .schema
            .definition
            .as_ref()
            .and_then(|definition| definition.parts.get(&oid)?.attached_by);
        if is_keyed && !self.has_key() {
            self.suspend("changes of a partition without REPLICA IDENTITY FULL");
        }
        // Rows that were logged before a detach or a rewrite may be gone, and only a whole snapshot
        // deletes rows.
        if self.state.phase == SnapshotPhase::Pending
            && self.state.partitions.contains(&oid)
            && attached_by.is_none_or(|by| xid.wrapping_sub(by) as i32 <= 0)
        {
            self.restart();
        }
    }

    fn take_impact(&mut self, impact: RowImpact) {
        self.version += 1;
        match impact {
            // They have the old names of the key.
            RowImpact::None if !self.state.rereads.is_empty() => self.restart(),
            RowImpact::None => {}
            RowImpact::Ambiguous
                if self.options.has_events
                    && self
                        .state
                        .schema
                        .definition
                        .as_ref()
                        .is_some_and(|of| of.has_hidden_columns && of.oid.is_some()) =>
            {
                self.invalidate(&TableInvalidation::Changed(
                    "a schema change that leaves unclear which columns are private",
                ));
            }
            RowImpact::Changed(reason) if self.options.has_events => {
                self.state.note = Some(format!("rows may have changed without events in {reason}"))
            }
            RowImpact::Partitions(_, ranges) if self.options.has_events && !ranges.is_empty() => {
                self.take_impact(RowImpact::Changed(REWRITE))
            }
            RowImpact::Partitions(parts, ranges) => self.copy_partitions(parts, ranges),
            RowImpact::Changed(reason) => self.copy_again(reason),
            RowImpact::Ambiguous => self.suspend(SCHEMA_CHANGE),
        }
    }

    /// Copies some partitions and ranges again, or else the whole table.
    fn copy_partitions(&mut self, mut parts: Vec<String>, mut ranges: Vec<PartitionRange>) {
        let is_rest_copied =
            self.state.phase == SnapshotPhase::Streaming || self.state.is_partial();
        parts.extend_from_slice(&self.state.partitions);
        ranges.extend_from_slice(&self.state.ranges);
        self.copy_again(if ranges.is_empty() { "a partition was attached" } else { REWRITE });
        let can_sweep = ranges.len() <= MAX_RANGES
            && ranges.iter().all(|range| self.range_position(range).is_some());
        if is_rest_copied && can_sweep && self.has_key() && self.is_copying() {
            (self.state.partitions, self.state.ranges) = (parts, ranges);
        }
    }

    /// The position of our column that can be compared with the bounds of a range.
    pub fn range_position(&self, range: &PartitionRange) -> Option<usize> {
        let theirs = self.state.schema.definition.as_ref()?.column(range.column)?;
        self.state.schema.positions(range.column).find(|at| {
            self.relation.key.contains(at)
                && has_type(&self.relation.columns[*at], &theirs.sql_type)
                && !self.mode.is_upgrading
        })
    }

    /// Decides what follows from the definitions on both sides.
    pub fn plan(&mut self) {
        (self.is_dirty, self.resolved, self.migration) = (true, None, None);
        let is_automatic = self.options.changes_schema.unwrap_or(self.mode.changes_schema)
            && !self.options.has_events;
        if !self.state.follows {
            self.state.schema.blank.clear();
        }
        if !is_automatic {
            self.state.schema.unbind_displaced(&self.relation);
        }
        match self.state.schema.bind(&self.relation) {
            true if !self.has_key() => self.replace_rows("a column was added"),
            true if self.state.follows => self.copy_again("a column was added"),
            _ => {}
        }
        if self.state.schema.is_schemaless() {
            return;
        }
        self.state.schema.settle(&self.relation, is_automatic);
        for orphan in Vec::from_iter(self.state.schema.orphans().filter(|_| !is_automatic)) {
            self.decline(&MigrationKind::DropOrRename(orphan));
        }
        let rewrite = self.state.schema.rewrite(&self.relation);
        if rewrite.is_some() {
            self.replace_rows(SCHEMA_CHANGE);
        }
        if self.is_stale() || !self.state.follows && !self.is_described {
            return;
        }
        let is_awaited =
            self.mode.is_staged && self.options.rewrite_of.is_some() && !self.options.is_converted;
        match rewrite {
            Some(rewrite) if !is_automatic || is_awaited => self.make_stale(
                &Error::unavailable(format!(
                    "table {} has changed at the source, and the copy needs {}",
                    self.name, rewrite.actions
                ))
                .with_hint("ALTER TABLE ... RESNAPSHOT does that, and copies it again.")
                .with_cause(ErrorCause::NeedsResnapshot),
            ),
            rewrite if self.mode.is_staged => self.migration = rewrite,
            rewrite => {
                let schema = &self.state.schema;
                self.migration = schema
                    .column_migration(&self.relation)
                    .or(rewrite)
                    .or_else(|| schema.modifier_migration(&self.relation));
            }
        }
    }

    fn decline(&mut self, kind: &MigrationKind) {
        match self.state.schema.decline(kind) {
            true if self.has_key() => self.copy_again("a column was dropped"),
            true => self.replace_rows("a column was dropped"),
            false => {}
        }
    }

    /// Handles the result of a statement that has run for `duration`.
    pub fn finish_migration(
        &mut self,
        migration: &TableMigration,
        result: Result<()>,
        duration: Duration,
    ) {
        self.next_migration_at = clock::now() + MIGRATION_INTERVAL;
        let Some(error) = result.err().filter(|_| self.migration.as_ref() == Some(migration))
        else {
            return self.set_last_error(None);
        };
        let message = format!(
            "the change at the source was not followed ({}): {}",
            migration.actions,
            error.message()
        );
        if is_transient(&error) {
            self.next_migration_at += (duration * 4).min(MAX_MIGRATION_INTERVAL);
            return self.set_last_error(Some(format!(
                "waiting to run {}: {}",
                migration.actions,
                with_hint(&error)
            )));
        }
        self.state.schema.planned.retain(|change| !migration.changes.contains(change));
        if migration.kind != MigrationKind::Rewrite {
            self.decline(&migration.kind);
            (self.state.note, self.last_error) = (Some(message), None);
        } else if self.refused.replace(migration.statement.clone()).as_ref()
            != Some(&migration.statement)
        {
            // The source may have changed again meanwhile.
            self.restart();
        } else {
            self.make_stale(
                &Error::unavailable(message).with_cause(ErrorCause::NeedsResnapshot).with_hint(
                    format!(
                        "{} Then run ALTER TABLE ... RESNAPSHOT.",
                        error.hint().unwrap_or("Remove the cause.")
                    ),
                ),
            );
        }
        self.plan();
    }

    /// The header for packets with these upstream columns. It does not name those that are not
    /// captured.
    pub fn header(&self, numbers: impl Iterator<Item = u32>, commit_time: Option<&str>) -> Vec<u8> {
        let name = |number: u32| {
            let is_live = |at: &usize| {
                self.state.schema.source_of(*at).is_some() && *at < self.relation.columns.len()
            };
            positional_name(self.state.schema.positions(number).filter(is_live))
        };
        let timestamp =
            self.options.timestamp.as_ref().and_then(|name| self.relation.position_of(name));
        header(
            numbers
                .map(name)
                .chain(timestamp.zip(commit_time).map(|(at, time)| constant_name(at, time))),
        )
    }

    /// Suspends the table if it cannot take packets of a layout.
    pub fn check_packets(&mut self, layout: &Arc<PacketLayout>, truncates: bool) {
        let schema = &self.state.schema;
        let has_children = || schema.definition.as_ref().is_some_and(|of| !of.children.is_empty());
        if truncates && has_children() {
            self.suspend("a TRUNCATE of a parent or child table");
        } else if self.resolved.as_ref().is_none_or(|(known, ..)| !Arc::ptr_eq(known, layout))
            && !schema.numbers(layout).1
        {
            self.suspend(UNCERTAIN_COLUMNS);
        }
    }

    /// Sets [`CdcTable::resolved`] for a layout, or suspends the table.
    pub fn resolve(&mut self, layout: &Arc<PacketLayout>) {
        if self.resolved.as_ref().is_some_and(|(known, ..)| Arc::ptr_eq(known, layout)) {
            return;
        }
        self.is_dirty = true;
        self.resolved = self.state.schema.resolve(layout).map(|numbers| {
            (layout.clone(), numbers.clone(), self.header(numbers.into_iter(), None))
        });
        if self.resolved.is_none() {
            self.suspend(UNCERTAIN_COLUMNS);
        }
    }
}

//! The reader's part in [holds](eddyline_protocol::hold).
//!
//! Invariant: a barrier that holds a table's readers has passed the source's shard before any packet
//! that the table is out of step with, and the hold ends only after the table is in step again.

use super::connection::CdcStep;
use super::contract::CdcTransaction;
use super::migration::MigrationKind;
use super::reader::CdcReader;
use super::table::{CdcTable, SnapshotPhase};
use eddyline_env::random;
use eddyline_protocol::hold::HoldReason;
use eddyline_types::{ObjectId, Result};

impl CdcTable {
    /// Why its readers must be held; `None` while it is in step with the log.
    fn hold_reason(&self) -> Option<HoldReason> {
        let state = &self.state;
        // The rows are NULL in a new column until they are copied.
        let adds_values = self.migration.as_ref().is_some_and(|migration| {
            matches!(&migration.kind, MigrationKind::Add(numbers) if !numbers.iter().all(|new| state.schema.blank.contains(new)))
        });
        let is_first = state.note.is_none()
            && self.options.rewrite_of.is_none()
            && state.generation == u64::from(state.phase != SnapshotPhase::Pending);
        match state.phase {
            SnapshotPhase::Stale(_) => Some(HoldReason::Stale),
            _ if adds_values => Some(HoldReason::Copy),
            SnapshotPhase::Streaming => None,
            _ if is_first => Some(HoldReason::FirstSnapshot),
            _ => Some(HoldReason::Copy),
        }
    }
}

impl CdcReader {
    /// Holds the readers of the tables that are out of step. No transaction may be open.
    pub(super) async fn begin_holds(&mut self) -> Result<()> {
        let has_gap = self.gap.is_some();
        let missing = self.tables.iter().filter_map(|(id, table)| {
            let reason = if has_gap { HoldReason::Stale } else { table.hold_reason()? };
            (table.hold != Some(reason)).then_some((*id, Some(reason)))
        });
        self.set_holds(missing.collect()).await
    }

    /// Holds the readers of the tables that a large transaction changes.
    pub(super) async fn hold_for(&mut self, transaction: &CdcTransaction<CdcStep>) -> Result<()> {
        let ids =
            transaction.rows.tables().filter_map(|(name, _)| self.targets.get(name)).flatten();
        let ids = ids.filter(|id| self.tables.get(id).is_some_and(|table| table.state.follows));
        self.set_holds(ids.map(|id| (*id, Some(HoldReason::Copy))).collect()).await
    }

    /// Releases the readers of the tables that are in step again.
    pub(super) async fn end_holds(&mut self) -> Result<()> {
        let catalog = self.context.catalog.borrow().clone();
        let ended = self.tables.iter().filter(|(id, table)| {
            table.hold.or(catalog.hold_of(**id)).is_some() && table.hold_reason().is_none()
        });
        let ended = Vec::from_iter(ended.map(|(id, _)| (*id, None)));
        if ended.is_empty() || self.partial.is_some() {
            return Ok(());
        }
        self.wait_durable().await?;
        self.set_holds(ended).await
    }

    /// Returns when the readers of the tables have seen the change.
    async fn set_holds(&mut self, holds: Vec<(ObjectId, Option<HoldReason>)>) -> Result<()> {
        if holds.is_empty() || self.context.catalog.borrow().is_upgrading() {
            return Ok(());
        }
        let is_implied = |(id, reason): &(ObjectId, Option<HoldReason>)| {
            *reason == Some(HoldReason::FirstSnapshot)
                && self.context.catalog.borrow().hold_of(*id) == *reason
        };
        if !holds.iter().all(is_implied) {
            self.context.host.set_holds(holds.clone()).await?;
            let catalog = self.context.catalog.borrow().clone();
            // The first of two barriers may have been on its way before the change.
            let has_readers = holds.iter().any(|(id, _)| catalog.dependents(*id).next().is_some());
            for _ in 0..if has_readers { 2 } else { 0 } {
                self.barrier_mark = Some(random::next_u64());
                self.wait_durable().await?;
            }
        }
        for (id, reason) in holds {
            self.tables.entry(id).and_modify(|table| table.hold = reason);
        }
        Ok(())
    }

    /// Suspends the tables that cannot take their part of a transaction, before any of it is sent.
    /// Returns whether there may be one.
    pub(super) fn check_transaction(&mut self, transaction: &CdcTransaction<CdcStep>) -> bool {
        let mut is_affected = !transaction.effects.is_empty();
        for (name, invalidation) in &transaction.effects.invalidated {
            let named = self.tables.values_mut().filter(|table| table.name == *name);
            named.for_each(|table| table.invalidate(invalidation));
        }
        for (layout, truncates) in transaction.rows.layouts() {
            for id in self.targets.get(&layout.table).into_iter().flatten() {
                if let Some(table) = self.tables.get_mut(id).filter(|table| table.state.follows) {
                    table.check_packets(layout, truncates);
                    is_affected |= !table.state.follows;
                }
            }
        }
        is_affected
    }
}

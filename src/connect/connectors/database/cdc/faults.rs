//! What the reader does when its log fails, and how it publishes the faults of its tables.

use super::contract::{GAP, TableInvalidation};
use super::reader::{CdcReader, TICK, state_note};
use super::table::{CdcTable, SnapshotPhase};
use crate::{Offsets, with_hint};
use eddyline_env::clock;
use eddyline_protocol::fault::RelationFault;
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Classes of errors that the same event of the log may cause at every retry.
const POISON: [&str; 4] = ["08P01", "22", "54", "XX"];

/// A gap in the log. It stays until RESNAPSHOT, or until the source gets another address.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LogGap {
    pub address: (String, u16),
    pub reason: String,
}

impl CdcReader {
    /// Reports an error and backs off. After a gap, starts a new log if no table depends on the old
    /// one or the user requests it.
    pub(super) async fn recover(&mut self, error: Error, wait: Duration) -> Result<()> {
        let is_poison = POISON.iter().any(|code| error.sqlstate().0.starts_with(code));
        let error = if is_poison {
            error.or_hint(
                "If this persists, ALTER SOURCE ... RESNAPSHOT continues at the end of the log.",
            )
        } else {
            error
        };
        let reason = with_hint(&error);
        let is_repeated = self.outbox.outage.replace(reason.clone()).as_ref() == Some(&reason);
        if !is_repeated {
            tracing::warn!(source = %self.context.source, error = crate::common::redact::for_log(&error), "change data capture is interrupted");
        }
        self.tables.values_mut().for_each(CdcTable::interrupt);
        self.upstream = None;
        if error.sqlstate() == GAP && self.position.is_some() {
            self.gap = Some(LogGap {
                address: (self.options.login.host.clone(), self.options.login.port),
                reason,
            });
        }
        let until = clock::now() + wait;
        while clock::now() < until {
            self.read_catalog()?;
            let states = || self.tables.values().map(|table| &table.state);
            let is_requested = states().any(|state| state.is_requested);
            if self.gap.is_some() && (is_requested || states().all(|state| !state.follows))
                || is_poison && is_requested && wait > TICK
            {
                for table in self.tables.values_mut() {
                    table.state.follows &= !table.options.has_events;
                    match table.is_copying() {
                        true => table.invalidate(&TableInvalidation::Changed("a gap in the log")),
                        false => table.make_stale(&error),
                    }
                }
                (self.position, self.partial, self.replaces_slot, self.gap, self.outbox.outage) =
                    (None, None, true, None, None);
                return self.flush(true).await;
            }
            self.publish_faults().await;
            self.flush(true).await?;
            // The next connection tries again before it applies anything.
            self.begin_holds().await.ok();
            if self.gap.is_some() && self.is_incomplete() {
                // The rest of the transaction will never come.
                let released = self.context.host.set_incomplete(false).await;
                released.unwrap_or_else(
                    |error| tracing::warn!(%error, "could not release waiting readers"),
                );
            }
            clock::sleep(TICK.min(wait)).await;
        }
        Ok(())
    }

    /// Reads which tables have rejected values, as of a checkpoint with these offsets.
    pub(super) async fn read_rejections(&mut self, durable: &Offsets) -> Result<()> {
        for (id, table) in self.tables.iter_mut().filter(|(_, table)| {
            table.state.phase == SnapshotPhase::Streaming && table.has_rejected != Some(true)
        }) {
            // An earlier checkpoint has the mark from before the snapshot.
            if super::reader::stored::<SnapshotCount>(durable, &state_note(*id))?
                .is_some_and(|stored| stored.generation == table.state.generation)
            {
                table.has_rejected = Some(self.context.host.has_rejected_values(*id).await?);
            }
        }
        Ok(())
    }

    /// Copies the tables again that an earlier release may have left wrong.
    pub(super) async fn check_upgraded_tables(&mut self) -> Result<()> {
        for (id, table) in self
            .tables
            .iter_mut()
            .filter(|(_, table)| table.state.is_unchecked && table.is_described)
        {
            let columns = table.state.schema.captured().unwrap_or_default().columns;
            let has_user_types = table.options.snapshot
                && columns.iter().any(|column| !column.type_versions.is_empty());
            if has_user_types || self.context.host.has_error_records(*id).await? {
                table.copy_again("an upgrade");
            }
            table.state.is_unchecked = false;
            table.is_dirty = true;
        }
        Ok(())
    }

    /// Brings the catalog's faults up to date. The next call repeats what fails.
    pub(super) async fn publish_faults(&mut self) {
        let catalog = self.context.catalog.borrow().clone();
        let mut changed = Vec::new();
        for (id, table) in &self.tables {
            let known = catalog.faults.get(id);
            let fault = match &table.state.phase {
                _ if table.is_stale() || self.gap.is_some() => Some(RelationFault::Stale),
                SnapshotPhase::Streaming
                    if table.has_rejected.unwrap_or(known == Some(&RelationFault::Degraded)) =>
                {
                    Some(RelationFault::Degraded)
                }
                SnapshotPhase::Streaming => Some(Vec::from_iter(table.missing_columns()))
                    .filter(|all| !all.is_empty())
                    .map(RelationFault::MissingColumns),
                _ => Some(RelationFault::Copying),
            };
            changed.extend((fault.as_ref() != known).then_some((*id, fault)));
        }
        if !changed.is_empty()
            && !matches!(
                clock::timeout(4 * TICK, self.context.host.set_faults(changed)).await,
                Some(Ok(()))
            )
        {
            tracing::warn!(source = %self.context.source, "the status of captured tables is not published yet");
        }
    }
}

/// The part of a table's stored state that says which snapshot has begun.
#[derive(Deserialize)]
pub(super) struct SnapshotCount {
    pub generation: u64,
}

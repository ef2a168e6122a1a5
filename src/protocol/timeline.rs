//! A restore starts a new *timeline*. Sink targets and subscribers may have seen commits of the old
//! one that the backup lacks.

use crate::Catalog;
use eddyline_types::{Epoch, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineFork {
    /// The time of the backup, in Unix milliseconds.
    pub backup_ms: u64,
    pub restored_ms: u64,
    /// The new timeline's commits are above this epoch.
    pub epoch: Epoch,
    /// The backup's last commit of each table that retains history.
    pub committed: BTreeMap<TableId, Epoch>,
    /// The end of each sink's log in the backup. Later positions are used again, for other changes.
    pub log_ends: BTreeMap<ObjectId, i64>,
    /// Sinks whose targets were found to have nothing beyond that end.
    pub confirmed_sinks: BTreeSet<ObjectId>,
}

impl Catalog {
    /// Where the present era of epochs began. Times before it name no epoch reliably.
    pub fn era_start(&self) -> Epoch {
        let era = self.clock_resets.last().map_or(0, |reset| reset.era());
        let first = self.clock_resets.iter().find(|reset| era > 0 && reset.era() == era);
        first.copied().unwrap_or_default()
    }

    /// The first epoch of a time. For one before the present era, it is no later than that.
    pub fn epoch_at(&self, millis: u64) -> Epoch {
        let start = self.era_start();
        if millis < start.millis() { Epoch::from_millis(millis) } else { start.at_millis(millis) }
    }

    /// Whether a reader at this epoch may have seen commits that a restore has discarded.
    pub fn is_abandoned(&self, table: TableId, epoch: Epoch) -> bool {
        self.forks.iter().any(|fork| {
            epoch <= fork.epoch && fork.committed.get(&table).is_some_and(|last| *last < epoch)
        })
    }

    /// The position that a sink's target must not have passed, until that is confirmed.
    pub fn unconfirmed_log_end(&self, sink: ObjectId) -> Option<i64> {
        self.forks
            .iter()
            .filter(|fork| !fork.confirmed_sinks.contains(&sink))
            .find_map(|fork| fork.log_ends.get(&sink).copied())
    }

    /// The position and epoch at which each later timeline starts in a sink's log.
    pub fn timelines_of(&self, sink: ObjectId) -> Vec<(i64, Epoch)> {
        self.forks
            .iter()
            .filter_map(|fork| Some((*fork.log_ends.get(&sink)?, fork.epoch)))
            .collect()
    }
}

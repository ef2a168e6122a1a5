//! The input that a job has rejected. Its rows, and those of its readers, are incomplete until that
//! is replayed or dismissed.

use crate::error_record::ErrorRecord;
use eddyline_types::{Epoch, ObjectId, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// An entry of [`crate::Catalog::rejections`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejections {
    /// The records that are neither replayed nor dismissed. An unreadable file is one.
    pub count: u64,
    /// The epochs that they are from.
    pub epochs: Option<RangeInclusive<Epoch>>,
    pub replayed: Arc<ReplayedRecords>,
}

/// The error records that were replayed into their own table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedRecords {
    /// Counts the replays, so that only one of two concurrent ones commits.
    pub revision: u64,
    /// All up to this epoch.
    pub until: Epoch,
    /// Later ones, by the hash of their position and payload.
    pub others: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionChange {
    /// Part of the checkpoint that has the records.
    Add {
        job: ObjectId,
        epoch: Epoch,
        count: u64,
    },
    Dismiss(Vec<ObjectId>),
    /// Part of the transaction that inserts the rows.
    Replay {
        table: ObjectId,
        count: u64,
        replayed: Arc<ReplayedRecords>,
    },
}

impl Rejections {
    pub fn add(&mut self, epoch: Epoch, count: u64) {
        let (first, last) = self.epochs.take().map_or((epoch, epoch), RangeInclusive::into_inner);
        (self.count, self.epochs) = (self.count + count, Some(first.min(epoch)..=last.max(epoch)));
    }

    pub fn resolve(&mut self, count: u64) {
        self.count = self.count.saturating_sub(count);
        self.epochs.take_if(|_| self.count == 0);
    }
}

impl ErrorRecord {
    /// Whether it stands for input that has become no row.
    pub fn is_rejection(&self) -> bool {
        let is_about_column =
            self.sqlstate == SqlState::UNDEFINED_COLUMN.0 && self.payload.is_none();
        !self.is_warning && !is_about_column && matches!(self.kind.as_str(), "decode" | "source")
    }
}

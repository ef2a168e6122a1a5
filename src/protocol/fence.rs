//! The commit fence: the replicated record of which writers may still commit files.
//!
//! A file's name says which checkpoint or compaction wrote it. Once the fence closes that writer,
//! meta rejects every commit that adds one of its files, and the fence never reopens. So a file of
//! a closed writer that is not in the version will never be in one.

use eddyline_types::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The folder of all SSTs.
pub const SST_FOLDER: &str = "sst/";
/// The folder of a store's mark: an object with its owner's name.
pub const OWNER_FOLDER: &str = "cluster/";

/// What wrote a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SstOrigin {
    /// The checkpoint of this epoch.
    Checkpoint(Epoch),
    /// A compaction that read the version with this id.
    Compaction(u64),
}

impl SstOrigin {
    /// A name for one of its files; `unique` is a random number.
    pub fn object_name(self, unique: u64) -> String {
        let (kind, number) = match self {
            SstOrigin::Checkpoint(epoch) => ('e', epoch.0),
            SstOrigin::Compaction(version) => ('v', version),
        };
        format!("{SST_FOLDER}{kind}{number:016x}-{unique:016x}.sst")
    }

    /// The writer of an object; `None` for the names of earlier releases.
    pub fn of(object: &str) -> Option<Self> {
        let (kind, rest) = object.strip_prefix(SST_FOLDER)?.split_at_checked(1)?;
        let number = u64::from_str_radix(rest.get(..16)?, 16).ok()?;
        match kind {
            "e" => Some(SstOrigin::Checkpoint(Epoch(number))),
            "v" => Some(SstOrigin::Compaction(number)),
            _ => None,
        }
    }
}

/// The set of checkpoints and compactions that may still commit files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitFence {
    /// How often it was advanced.
    pub advances: u64,
    /// Checkpoints up to this epoch are closed, except those in `open_checkpoints`.
    pub checkpoints_upto: Epoch,
    /// Checkpoints in flight. They are listed so that a stalled one does not keep later garbage.
    pub open_checkpoints: BTreeSet<Epoch>,
    /// Compactions that read a version below this id are closed.
    pub compactions_below: u64,
}

impl CommitFence {
    /// Whether the writer of an object may still commit it.
    pub fn admits(&self, object: &str) -> bool {
        match SstOrigin::of(object) {
            Some(SstOrigin::Checkpoint(epoch)) => self.is_open(epoch),
            Some(SstOrigin::Compaction(version)) => version >= self.compactions_below,
            None => self.advances == 0,
        }
    }

    fn is_open(&self, checkpoint: Epoch) -> bool {
        checkpoint > self.checkpoints_upto || self.open_checkpoints.contains(&checkpoint)
    }

    /// The fence that closes all that either of the two closes.
    pub(crate) fn advanced(&self, by: &CommitFence) -> CommitFence {
        let listed = self.open_checkpoints.union(&by.open_checkpoints).copied();
        CommitFence {
            advances: self.advances + 1,
            checkpoints_upto: self.checkpoints_upto.max(by.checkpoints_upto),
            open_checkpoints: listed
                .filter(|epoch| self.is_open(*epoch) && by.is_open(*epoch))
                .collect(),
            compactions_below: self.compactions_below.max(by.compactions_below),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(upto: u64, open: &[u64], compactions_below: u64) -> CommitFence {
        CommitFence {
            advances: 0,
            checkpoints_upto: Epoch(upto),
            open_checkpoints: open.iter().copied().map(Epoch).collect(),
            compactions_below,
        }
    }

    #[test]
    fn a_closed_writer_never_reopens() {
        let open = |fence: &CommitFence| {
            (1..9)
                .filter(|e| fence.admits(&SstOrigin::Checkpoint(Epoch(*e)).object_name(7)))
                .collect::<Vec<_>>()
        };
        let first = CommitFence::default().advanced(&fence(6, &[2, 5], 9));
        assert_eq!(open(&first), [2, 5, 7, 8]);
        let late = first.advanced(&fence(4, &[3], 1));
        assert_eq!(open(&late), [5, 7, 8]);
        assert_eq!(
            [8, 9].map(|v| late.admits(&SstOrigin::Compaction(v).object_name(7))),
            [false, true]
        );
        let of_b363a0d = "sst/01a2ac5fa6d1-14fdd77c9995f415.sst";
        assert!(CommitFence::default().admits(of_b363a0d) && !first.admits(of_b363a0d));
    }
}

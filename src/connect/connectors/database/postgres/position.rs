//! WAL positions and snapshot visibility for PostgreSQL.

use crate::connectors::database::cdc::contract::{
    LogPosition, SnapshotPosition, SnapshotVisibility,
};
use eddyline_types::{Error, Result};
use std::fmt;
use std::str::FromStr;

fn unreadable(text: &str) -> Error {
    Error::corruption(format!("\"{text}\" is not a valid WAL position"))
}

/// A log sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl FromStr for Lsn {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let half = |half: &str| u32::from_str_radix(half, 16).ok().map(u64::from);
        text.split_once('/')
            .and_then(|(high, low)| Some(Lsn(half(high)? << 32 | half(low)?)))
            .ok_or_else(|| unreadable(text))
    }
}

/// All transactions that committed before `lsn` are read. Rows are not ordered by their own LSNs:
/// transactions interleave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WalPosition {
    pub lsn: Lsn,
    pub timeline: u32,
    /// The cluster's system identifier.
    pub system: u64,
    /// The last commit with rows before `lsn`; `None` in the position of an earlier release.
    pub last_commit: Option<CommitRecord>,
}

/// Where a commit record starts, and its time in Unix microseconds. With time 0 it says that no
/// commit with rows has followed `start`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitRecord {
    pub start: Lsn,
    pub micros: i64,
}

impl fmt::Display for WalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} timeline {} system {}", self.lsn, self.timeline, self.system)
    }
}

impl FromStr for WalPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let [lsn, "timeline", timeline, "system", system] = text.split(' ').collect::<Vec<_>>()[..]
        else {
            return Err(unreadable(text));
        };
        let (timeline, system) =
            timeline.parse().ok().zip(system.parse().ok()).ok_or_else(|| unreadable(text))?;
        Ok(WalPosition { lsn: lsn.parse()?, timeline, system, last_commit: None })
    }
}

/// A commit, or progress without one.
#[derive(Clone, Debug, Default)]
pub(crate) struct WalCommit {
    pub xid: Option<u32>,
    pub end: Lsn,
    /// Set if the transaction has rows.
    pub record: Option<CommitRecord>,
}

impl fmt::Display for WalCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} xid {}", self.end, self.xid.unwrap_or(0))
    }
}

impl LogPosition for WalPosition {
    type LogStep = WalCommit;

    fn advance(&mut self, step: &WalCommit) {
        self.lsn = self.lsn.max(step.end);
        self.last_commit = step
            .record
            .filter(|record| self.last_commit.is_none_or(|last| last.start <= record.start))
            .or(self.last_commit);
    }

    fn includes(&self, other: &Self) -> bool {
        self.lsn >= other.lsn
    }

    fn offset(&self) -> u64 {
        self.lsn.0
    }

    fn last_commit(&self) -> String {
        self.last_commit
            .map(|record| format!("{} {}", record.start, record.micros))
            .unwrap_or_default()
    }

    fn with_last_commit(self, text: &str) -> Self {
        let record = |(start, micros): (&str, &str)| {
            Some(CommitRecord { start: start.parse().ok()?, micros: micros.parse().ok()? })
        };
        WalPosition { last_commit: text.split_once(' ').and_then(record), ..self }
    }

    fn commit_of(step: &WalCommit) -> (i64, String) {
        (step.record.map_or(0, |record| record.micros), step.xid.unwrap_or(0).to_string())
    }
}

/// A snapshot identified by transaction IDs. An LSN is not enough: a commit is logged before it
/// becomes visible.
pub(crate) struct XidSnapshot {
    xmax: u32,
    running: Vec<u32>,
    end: Lsn,
}

impl XidSnapshot {
    /// From the text of `pg_current_snapshot()`, and an LSN that was read after it.
    pub fn new(text: &str, end: Lsn) -> Result<Self> {
        let [_, xmax, running] = text.split(':').collect::<Vec<_>>()[..] else {
            return Err(unreadable(text));
        };
        // The log has only the low 32 bits.
        let xid =
            |xid: &str| xid.parse::<u64>().map(|xid| xid as u32).map_err(|_| unreadable(text));
        Ok(XidSnapshot {
            xmax: xid(xmax)?,
            running: running.split_terminator(',').map(xid).collect::<Result<_>>()?,
            end,
        })
    }
}

impl SnapshotPosition<WalPosition> for XidSnapshot {
    fn end(&self) -> u64 {
        self.end.0
    }

    fn sees(&self, step: &WalCommit) -> SnapshotVisibility {
        match step.xid {
            Some(xid) if xid.wrapping_sub(self.xmax) as i32 >= 0 || self.running.contains(&xid) => {
                SnapshotVisibility::Invisible
            }
            Some(_) | None => SnapshotVisibility::Visible,
        }
    }

    fn covers(&self, _position: &WalPosition) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_knows_its_transactions_across_a_wraparound() {
        let snapshot =
            XidSnapshot::new("4294967290:4294967301:4294967290,4294967299", Lsn(0)).unwrap();
        let is_visible = |xid: u32| {
            snapshot.sees(&WalCommit { xid: Some(xid), ..WalCommit::default() })
                == SnapshotVisibility::Visible
        };
        assert_eq!(
            [4294967289, 4294967290, 4294967295, 3, 4, 5, 6].map(is_visible),
            [true, false, true, false, true, false, false]
        );
    }
}

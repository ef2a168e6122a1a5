//! Binary log positions and snapshot visibility for MySQL.
//!
//! The stored position is a GTID set, valid on every server of a replication topology. File offsets are valid on one server only.

use crate::database::cdc::contract::{LogPosition, SnapshotPosition, SnapshotVisibility};
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The low bits of an offset hold the position within the file; the rest hold the file number.
pub(super) const FILE_BITS: u32 = 40;
/// The text of an empty GTID set. An empty string would mean no position.
const EMPTY: &str = "none";

/// The offset of a position in a file such as `binlog.000012`.
pub(super) fn offset(file: &str, position: u64) -> u64 {
    file.rsplit('.').next().and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) << FILE_BITS | position
}

/// The set of transactions read so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GtidPosition {
    /// Sorted, inclusive, non-adjacent ranges by server UUID (with `:tag`, if any).
    ranges: BTreeMap<String, Vec<(u64, u64)>>,
    /// 0 until the server reports it.
    offset: u64,
}

impl GtidPosition {
    fn add(&mut self, origin: &str, (first, last): (u64, u64)) {
        match self.ranges.get_mut(origin).and_then(|ranges| ranges.last_mut()) {
            Some((_, end)) if *end + 1 == first => *end = last,
            _ => {
                let ranges = self.ranges.entry(origin.to_owned()).or_default();
                ranges.push((first, last));
                ranges.sort_unstable();
                ranges.dedup_by(|next, kept| {
                    let touches = next.0 <= kept.1 + 1;
                    kept.1 = if touches { kept.1.max(next.1) } else { kept.1 };
                    touches
                });
            }
        }
    }

    fn has(&self, origin: &str, (first, last): (u64, u64)) -> bool {
        self.ranges.get(origin).is_some_and(|ranges| ranges.iter().any(|range| range.0 <= first && last <= range.1))
    }

    /// `uuid:1-5:7`, for each origin.
    pub fn parts(&self) -> impl Iterator<Item = String> {
        let ranges = |ranges: &Vec<(u64, u64)>| ranges.iter().map(|(first, last)| format!(":{first}-{last}")).collect::<String>();
        self.ranges.iter().map(move |(origin, own)| format!("{origin}{}", ranges(own)))
    }
}

impl fmt::Display for GtidPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ranges.is_empty() { f.write_str(EMPTY) } else { f.write_str(&self.parts().collect::<Vec<_>>().join(",")) }
    }
}

impl FromStr for GtidPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut set = GtidPosition::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty() && *part != EMPTY) {
            let (uuid, rest) = part.split_once(':').unwrap_or((part, "0-"));
            let mut origin = uuid.to_owned();
            for item in rest.split(':') {
                if !item.starts_with(|c: char| c.is_ascii_digit()) {
                    origin = format!("{uuid}:{item}");
                    continue;
                }
                let (first, last) = item.split_once('-').unwrap_or((item, item));
                let range = first.parse().ok().zip(last.parse().ok());
                set.add(&origin, range.ok_or_else(|| Error::corruption(format!("\"{text}\" is not a valid GTID set")))?);
            }
        }
        Ok(set)
    }
}

/// A commit, or progress without one.
#[derive(Clone, Debug)]
pub(crate) struct BinlogCommit {
    pub gtid: Option<(Arc<str>, u64)>,
    pub offset: u64,
}

impl fmt::Display for BinlogCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.gtid.iter().try_for_each(|(origin, number)| write!(f, "{origin}:{number}"))
    }
}

impl LogPosition for GtidPosition {
    type LogStep = BinlogCommit;

    fn advance(&mut self, step: &BinlogCommit) {
        step.gtid.iter().for_each(|(origin, number)| self.add(origin, (*number, *number)));
        self.offset = self.offset.max(step.offset);
    }

    fn includes(&self, other: &Self) -> bool {
        other.ranges.iter().all(|(origin, ranges)| ranges.iter().all(|range| self.has(origin, *range)))
    }

    fn offset(&self) -> u64 {
        self.offset
    }
}

/// Bounds on a lock-free snapshot: it contains all transactions in `before`, and none after the offset `end`.
pub(crate) struct GtidBounds {
    pub before: GtidPosition,
    pub end: u64,
}

impl SnapshotPosition<GtidPosition> for GtidBounds {
    fn end(&self) -> u64 {
        self.end
    }

    fn sees(&self, step: &BinlogCommit) -> SnapshotVisibility {
        match &step.gtid {
            Some((origin, number)) if !self.before.has(origin, (*number, *number)) => SnapshotVisibility::Unknown,
            Some(_) | None => SnapshotVisibility::Visible,
        }
    }

    fn covers(&self, position: &GtidPosition) -> bool {
        self.before.includes(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_merge_their_ranges_and_keep_tags_apart() {
        let mut set: GtidPosition = "a:1-3:5:t:1-2,\nb:7".parse().unwrap();
        let before = set.clone();
        set.advance(&BinlogCommit { gtid: Some(("a".into(), 4)), offset: 9 });
        assert_eq!(set.to_string(), "a:1-5,a:t:1-2,b:7-7");
        assert!(set.includes(&before) && !before.includes(&set));
        assert_eq!(GtidPosition::default().to_string().parse::<GtidPosition>().unwrap(), GtidPosition::default());
    }
}

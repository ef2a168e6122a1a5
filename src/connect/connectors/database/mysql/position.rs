//! Binary log positions and snapshot visibility for MySQL.
//!
//! The stored position is a GTID set, valid on every server of a replication topology. File offsets
//! are valid on one server only. MariaDB has the last GTID of each replication domain instead,
//! which counts as the set of all numbers up to it.

use crate::connectors::database::cdc::contract::{
    LogPosition, SnapshotPosition, SnapshotVisibility,
};
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The low bits of an offset hold the position within the file; the rest hold the file number.
pub(super) const FILE_BITS: u32 = 40;
/// The text of an empty GTID set. An empty string would mean no position.
const EMPTY: &str = "none";

/// The offset of a position in a file such as `binlog.000012`.
pub(super) fn offset(file: &str, position: u64) -> u64 {
    file.rsplit('.').next().and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) << FILE_BITS
        | position
}

/// The offset of the file that contains an offset.
pub(super) fn file_start(offset: u64) -> u64 {
    offset >> FILE_BITS << FILE_BITS
}

/// The set of transactions read so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GtidPosition {
    /// Sorted, inclusive, non-adjacent ranges by server UUID (with `:tag`, if any).
    ranges: BTreeMap<String, Vec<(u64, u64)>>,
    /// MariaDB: the server ID in each domain's last GTID.
    servers: BTreeMap<String, u32>,
    /// 0 until the server reports it.
    pub(super) offset: u64,
    pub(super) last: Option<LastCommit>,
}

/// A global transaction ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gtid {
    /// MySQL's server UUID, or MariaDB's domain.
    pub origin: String,
    /// MariaDB's server ID.
    pub server: Option<u32>,
    pub number: u64,
}

/// The transaction that was read last. It is requested again at each start, and must be the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastCommit {
    pub gtid: Gtid,
    /// `None`: it was not read yet.
    pub fingerprint: Option<u64>,
    /// MariaDB: the GTID before it in its domain.
    previous: Option<Gtid>,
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

    fn insert(&mut self, gtid: &Gtid) {
        let Some(server) = gtid.server else {
            return self.add(&gtid.origin, (gtid.number, gtid.number));
        };
        self.servers.insert(gtid.origin.clone(), server);
        self.ranges.insert(gtid.origin.clone(), vec![(1, gtid.number)]);
    }

    fn newest(&self, origin: &str) -> Option<Gtid> {
        Some(Gtid {
            origin: origin.to_owned(),
            server: self.servers.get(origin).copied(),
            number: self.ranges.get(origin)?.last()?.1,
        })
    }

    /// Takes an origin's newest transaction as the last one, unless that is known. In MariaDB the
    /// domain must have had only one server.
    pub fn assume_last(&mut self, origin: &str) {
        if let Some(gtid) = self.newest(origin).filter(|_| self.last.is_none()) {
            let previous = gtid
                .server
                .filter(|_| gtid.number > 1)
                .map(|_| Gtid { number: gtid.number - 1, ..gtid.clone() });
            self.last = Some(LastCommit { gtid, fingerprint: None, previous });
        }
    }

    /// Leaves out the domains that MariaDB has deleted, and that `executed` therefore lacks.
    pub fn retain_domains(&mut self, executed: &GtidPosition) {
        self.ranges.retain(|origin, _| {
            !self.servers.contains_key(origin) || executed.ranges.contains_key(origin)
        });
    }

    /// The position before the last transaction.
    pub fn without_last(&self) -> Option<GtidPosition> {
        let LastCommit { gtid, previous, .. } = self.last.as_ref()?;
        let mut before = self.clone();
        let own = before.ranges.remove(&gtid.origin)?.into_iter().filter(|_| gtid.server.is_none());
        let others = own.flat_map(|(first, last)| {
            [(first, last.min(gtid.number.saturating_sub(1))), (first.max(gtid.number + 1), last)]
        });
        others
            .filter(|(first, last)| first <= last)
            .for_each(|range| before.add(&gtid.origin, range));
        previous.iter().for_each(|previous| before.insert(previous));
        Some(before)
    }

    fn has(&self, origin: &str, (first, last): (u64, u64)) -> bool {
        self.ranges
            .get(origin)
            .is_some_and(|ranges| ranges.iter().any(|range| range.0 <= first && last <= range.1))
    }

    /// `uuid:1-5:7` or `domain-server-number`, for each origin.
    pub fn parts(&self) -> impl Iterator<Item = String> {
        let ranges = |ranges: &Vec<(u64, u64)>| {
            ranges.iter().map(|(first, last)| format!(":{first}-{last}")).collect::<String>()
        };
        self.ranges.iter().map(move |(origin, own)| {
            match self.servers.get(origin).zip(own.last()) {
                Some((server, (_, last))) => format!("{origin}-{server}-{last}"),
                None => format!("{origin}{}", ranges(own)),
            }
        })
    }
}

impl fmt::Display for GtidPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ranges.is_empty() {
            f.write_str(EMPTY)
        } else {
            f.write_str(&self.parts().collect::<Vec<_>>().join(","))
        }
    }
}

impl FromStr for GtidPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut set = GtidPosition::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty() && *part != EMPTY)
        {
            if let [Ok(domain), Ok(server), Ok(number)] =
                Vec::from_iter(part.split('-').map(str::parse::<u64>))[..]
            {
                set.insert(&Gtid {
                    origin: domain.to_string(),
                    server: Some(server as u32),
                    number,
                });
                continue;
            }
            let (uuid, rest) = part.split_once(':').unwrap_or((part, "0-"));
            let mut origin = uuid.to_owned();
            for item in rest.split(':') {
                if !item.starts_with(|c: char| c.is_ascii_digit()) {
                    origin = format!("{uuid}:{item}");
                    continue;
                }
                let (first, last) = item.split_once('-').unwrap_or((item, item));
                let range = first.parse().ok().zip(last.parse().ok());
                set.add(
                    &origin,
                    range.ok_or_else(|| {
                        Error::corruption(format!("\"{text}\" is not a valid GTID set"))
                    })?,
                );
            }
        }
        Ok(set)
    }
}

/// A commit, or progress without one.
#[derive(Clone, Debug, Default)]
pub(crate) struct BinlogCommit {
    pub gtid: Option<Gtid>,
    /// The time of the commit, in Unix microseconds.
    pub micros: i64,
    /// Tells it from another transaction with the same GTID.
    pub fingerprint: u64,
    pub offset: u64,
}

impl fmt::Display for BinlogCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.gtid.iter().try_for_each(|Gtid { origin, server, number }| match server {
            Some(server) => write!(f, "{origin}-{server}-{number}"),
            None => write!(f, "{origin}:{number}"),
        })
    }
}

impl LogPosition for GtidPosition {
    type LogStep = BinlogCommit;

    fn advance(&mut self, step: &BinlogCommit) {
        if let Some(gtid) = &step.gtid {
            let repeated = self.last.take().filter(|last| last.gtid == *gtid);
            let previous = repeated.map_or_else(
                || gtid.server.and_then(|_| self.newest(&gtid.origin)),
                |last| last.previous,
            );
            self.last = Some(LastCommit {
                gtid: gtid.clone(),
                fingerprint: Some(step.fingerprint),
                previous,
            });
            self.insert(gtid);
        }
        self.offset = self.offset.max(step.offset);
    }

    fn includes(&self, other: &Self) -> bool {
        other
            .ranges
            .iter()
            .all(|(origin, ranges)| ranges.iter().all(|range| self.has(origin, *range)))
    }

    fn offset(&self) -> u64 {
        self.offset
    }

    fn last_commit(&self) -> String {
        serde_json::json!(self.last).to_string()
    }

    fn with_last_commit(self, text: &str) -> Self {
        GtidPosition { last: serde_json::from_str(text).unwrap_or_default(), ..self }
    }

    fn commit_of(step: &BinlogCommit) -> (i64, String) {
        (step.micros, step.to_string())
    }
}

/// Bounds on a lock-free snapshot: it contains all transactions in `before`, and none after the
/// offset `end`.
pub(crate) struct GtidBounds {
    /// `None`: it contains all transactions up to `end`, as in MariaDB.
    pub before: Option<GtidPosition>,
    pub end: u64,
}

impl SnapshotPosition<GtidPosition> for GtidBounds {
    fn end(&self) -> u64 {
        self.end
    }

    fn sees(&self, step: &BinlogCommit) -> SnapshotVisibility {
        match step.gtid.as_ref().map(|gtid| (gtid, &self.before)) {
            Some((gtid, Some(before))) if !before.has(&gtid.origin, (gtid.number, gtid.number)) => {
                SnapshotVisibility::Unknown
            }
            Some((_, None)) if step.offset > self.end => SnapshotVisibility::Invisible,
            Some(_) | None => SnapshotVisibility::Visible,
        }
    }

    fn covers(&self, position: &GtidPosition) -> bool {
        self.before.as_ref().map_or(position.offset <= self.end, |before| before.includes(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_merge_their_ranges_and_keep_tags_apart() {
        let mut set: GtidPosition = "a:1-3:5:t:1-2,\nb:7".parse().unwrap();
        let before = set.clone();
        set.advance(&BinlogCommit {
            gtid: Some(Gtid { origin: "a".into(), server: None, number: 4 }),
            ..BinlogCommit::default()
        });
        assert_eq!(set.without_last().unwrap().to_string(), before.to_string());
        assert_eq!(set.to_string(), "a:1-5,a:t:1-2,b:7-7");
        assert!(set.includes(&before) && !before.includes(&set));
        assert_eq!(
            GtidPosition::default().to_string().parse::<GtidPosition>().unwrap(),
            GtidPosition::default()
        );
    }
}

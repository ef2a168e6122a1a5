//! Notices when a reader may have missed a delete on a compacted topic.
//!
//! Compaction leaves holes in the offsets, and so do transactions. A hole can only have been a
//! tombstone if it is older than `delete.retention.ms`. For each partition the reader therefore
//! stores a time since which all unread messages were written.

use super::topics::PartitionKey;
use crate::Offsets;
use std::collections::BTreeMap;

/// Kafka's default, for a topic whose settings cannot be read.
pub(super) const DEFAULT_RETENTION_MS: u64 = 86_400_000;
/// An idle partition's time is stored this often within the retention.
const NOTES_PER_RETENTION: u64 = 8;
/// But not more often than this, since each note causes a checkpoint.
const MIN_NOTE_INTERVAL_MS: u64 = 10_000;

/// A reader that keeps up sees its ends this late at most.
const RESOLUTION_MS: u64 = 10_000;

fn note_name(split: &str) -> String {
    format!("-read {split}")
}

/// Times are in Unix milliseconds.
struct PartitionTimes {
    /// All that was written before has been read, or came before the reader's first message.
    read_until: u64,
    /// The topic's `delete.retention.ms` at that time. It may have been raised since.
    retention: Option<u64>,
    /// These two, as the note has them.
    stored: (u64, Option<u64>),
    /// An end of the log that is not reached yet, and a time before it was seen.
    awaited: Option<(i64, u64)>,
    is_reported: bool,
    /// The time is from before this reader.
    is_restored: bool,
}

#[derive(Default)]
pub(super) struct TombstoneWatch {
    /// By topic; `None` unless it is compacted.
    pub retentions: BTreeMap<String, Option<u64>>,
    partitions: BTreeMap<PartitionKey, PartitionTimes>,
}

impl TombstoneWatch {
    /// `last_ms`, the time of the last message read, stands in where no time was stored.
    pub fn restore(
        &mut self,
        partition: PartitionKey,
        split: &str,
        offsets: &Offsets,
        last_ms: Option<i64>,
    ) {
        let note = offsets.get(&note_name(split)).map_or("", String::as_str);
        let mut numbers = note.split(' ').map_while(|number| number.parse().ok());
        if let Some(time) = numbers.next().or(last_ms.map(|time| time.max(0) as u64)) {
            let times = self.start(partition, time);
            (times.is_restored, times.retention) = (true, numbers.next());
        }
    }

    fn start(&mut self, partition: PartitionKey, time: u64) -> &mut PartitionTimes {
        let new = PartitionTimes {
            read_until: time,
            retention: None,
            stored: (0, None),
            awaited: None,
            is_reported: false,
            is_restored: false,
        };
        self.partitions.entry(partition).or_insert(new)
    }

    fn retention(&self, topic: &str) -> Option<u64> {
        *self.retentions.get(topic)?
    }

    /// Notes that a partition is read up to `offset`, and that it ended at `end` at time `seen`.
    /// Returns a note to store.
    pub fn advance(
        &mut self,
        (partition, topic, split): (PartitionKey, &str, impl FnOnce() -> String),
        offset: i64,
        (end, seen): (i64, u64),
    ) -> Option<(String, String)> {
        let retention = self.retention(topic);
        // A topic that is no longer compacted is watched until the reader has caught up.
        retention.or_else(|| self.partitions.get(&partition)?.retention)?;
        let interval = retention.map_or(0, |of| of / NOTES_PER_RETENTION).max(MIN_NOTE_INTERVAL_MS);
        let times = self.start(partition, seen);
        times.retention = times.retention.or(retention);
        for (_, time) in [
            times.awaited.take_if(|(end, _)| offset >= *end),
            (offset >= end).then_some((end, seen)),
        ]
        .into_iter()
        .flatten()
        {
            times.read_until = times.read_until.max(time);
            (times.is_reported, times.is_restored, times.retention) = (false, false, retention);
        }
        if offset < end {
            times.awaited.get_or_insert((end, seen));
        }
        let is_due = times.read_until >= times.stored.0 + interval;
        (is_due || times.retention != times.stored.1).then(|| {
            times.stored = (times.read_until, times.retention);
            let retention = times.retention.map(|of| format!(" {of}")).unwrap_or_default();
            (note_name(&split()), format!("{}{retention}", times.read_until))
        })
    }

    /// Describes a hole in the offsets that may have had a tombstone. Only the first one is
    /// reported, until the reader has made up for its delay.
    pub fn check_hole(&mut self, partition: PartitionKey, topic: &str, now: u64) -> Option<String> {
        let present = self.retention(topic);
        let times = self.partitions.get_mut(&partition)?;
        let retention = present.into_iter().chain(times.retention).min()?;
        let limit = if times.is_restored { retention } else { retention.max(RESOLUTION_MS) };
        let is_late = now.saturating_sub(times.read_until) >= limit;
        (is_late && !std::mem::replace(&mut times.is_reported, true)).then(|| {
            format!(
                "deletes may have been compacted away before they were read: the reader was more \
                 than {retention} ms behind, which was the topic's delete.retention.ms"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hole_older_than_the_retention_is_reported() {
        const HOUR: u64 = 3_600_000;
        let (key, mut watch, mut notes) = ((0, 0), TombstoneWatch::default(), Offsets::new());
        watch.retentions.insert("t".into(), Some(24 * HOUR));
        // It is always an hour behind, and never at the end.
        for hour in 1..100 {
            let at = (key, "t", || "0".to_owned());
            notes.extend(watch.advance(at, hour - 1, (hour, hour as u64 * HOUR)));
            assert_eq!(watch.check_hole(key, "t", hour as u64 * HOUR), None);
        }
        for (hour, is_reported) in [(110, false), (124, true)] {
            // Raising the retention during an outage brings nothing back.
            let retentions = [("t".into(), Some(1000 * HOUR))].into();
            let mut restarted = TombstoneWatch { retentions, ..Default::default() };
            restarted.restore(key, "0", &notes, Some(0));
            assert_eq!(restarted.check_hole(key, "t", hour * HOUR).is_some(), is_reported);
            assert_eq!(restarted.check_hole(key, "t", hour * HOUR), None);
        }
    }
}

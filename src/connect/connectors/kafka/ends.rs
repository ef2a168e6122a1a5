//! The end of each partition, and what keeps a consumer from reaching it. They come from the
//! client's periodic statistics.

use rdkafka::Statistics;
use std::collections::BTreeMap;

/// A client is between connections in single reports. Three in a row take four seconds.
const REPORTS_UNTIL_UNREACHABLE: u32 = 3;
/// The states of a broker that is connected, or is not needed.
const SOUND_STATES: [&str; 3] = ["UP", "UPDATE", "INIT"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionEnd {
    /// The high watermark: the end of the replicated log.
    pub high: i64,
    /// The last stable offset: where the oldest open transaction begins, or else the end.
    pub stable: i64,
    /// Since when that transaction has been seen open, in Unix milliseconds.
    pub open_since_ms: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PartitionEnds {
    /// By topic and partition.
    pub ends: BTreeMap<String, BTreeMap<i32, PartitionEnd>>,
    /// When they were reported, in Unix milliseconds.
    pub reported_ms: u64,
    /// The broker of each partition that is not connected, and in how many reports in a row.
    disconnected: BTreeMap<(String, i32), (i32, u32)>,
}

impl PartitionEnd {
    fn update(&mut self, stable: i64, high: i64, now_ms: u64) {
        let since = self.open_since_ms.filter(|_| self.stable == stable).unwrap_or(now_ms);
        let open_since_ms = (stable < high).then_some(since);
        *self = PartitionEnd { high: high.max(stable), stable, open_since_ms };
    }
}

impl PartitionEnds {
    pub fn update(&mut self, statistics: &Statistics, now_ms: u64) {
        self.reported_ms = now_ms;
        let before = std::mem::take(&mut self.disconnected);
        let is_down = |id: i32| {
            let mut brokers = statistics.brokers.values().filter(|broker| broker.nodeid == id);
            id >= 0 && brokers.any(|broker| !SOUND_STATES.contains(&broker.state.as_str()))
        };
        for topic in statistics.topics.values() {
            for of in topic.partitions.values().filter(|of| of.partition >= 0) {
                let key = (topic.topic.clone(), of.partition);
                if of.desired && is_down(of.broker) {
                    let reports = before.get(&key).map_or(0, |(_, reports)| *reports);
                    self.disconnected.insert(key, (of.broker, reports.saturating_add(1)));
                }
                if of.ls_offset >= 0 {
                    let ends = self.ends.entry(topic.topic.clone()).or_default();
                    ends.entry(of.partition).or_default().update(
                        of.ls_offset,
                        of.hi_offset,
                        now_ms,
                    );
                }
            }
        }
    }

    /// Describes a partition whose broker takes no connection, although others may.
    pub fn unreachable(&self) -> Option<String> {
        let is_lasting =
            |(_, (_, reports)): &(_, &(i32, u32))| *reports >= REPORTS_UNTIL_UNREACHABLE;
        let ((topic, partition), (broker, _)) = self.disconnected.iter().find(is_lasting)?;
        Some(format!(
            "Kafka cannot be reached at broker {broker}, which has partition {partition} of topic \
             \"{topic}\""
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transaction_is_timed_from_its_first_report() {
        let mut end = PartitionEnd::default();
        for (now, stable, high, since) in [
            (1, 5, 5, None),
            (2, 5, 9, Some(2)),
            (3, 5, 20, Some(2)),
            (4, 12, 20, Some(4)),
            (5, 21, 21, None),
        ] {
            end.update(stable, high, now);
            assert_eq!(end, PartitionEnd { high, stable, open_since_ms: since });
        }
    }
}

//! How far a reader is behind the ends of its partitions, and what it may have missed by that.

use super::ends::PartitionEnd;
use super::message::position;
use super::partitions::SavedOffset;
use super::reader::KafkaReader;
use super::topics::PartitionKey;
use crate::{Offsets, error_at};
use eddyline_env::clock;
use eddyline_types::{Error, SqlState};
use rdkafka::consumer::Consumer as _;

/// The longest wait of a fetch, and the interval of the client's statistics.
const END_AGE_MS: u64 = 2500;

impl KafkaReader {
    pub(super) fn end(&self, partition: &PartitionKey) -> Option<PartitionEnd> {
        self.ends.ends.get(self.topics.topic(partition))?.get(&partition.1).copied()
    }

    pub(super) fn refresh_ends(&mut self) {
        let ends = self.consumer.as_ref().map(|of| of.context().ends()).unwrap_or_default();
        let before = std::mem::replace(&mut self.ends, ends).reported_ms;
        // In an outage, and just after the process was suspended, the client repeats old ends.
        let is_fresh = (1..=3 * END_AGE_MS).contains(&self.ends.reported_ms.saturating_sub(before));
        if !self.spec.has_deletes || !is_fresh && before > 0 || self.stall().is_some() {
            return;
        }
        for partition in self.assigned.keys() {
            let Some((end, saved)) = self.end(partition).zip(self.positions.get(partition)) else {
                continue;
            };
            let names = (*partition, self.topics.topic(partition), || self.topics.split(partition));
            // An end may be a few seconds older than its report.
            let seen = self.ends.reported_ms.saturating_sub(END_AGE_MS);
            self.changed.extend(self.tombstones.advance(names, saved.offset, (end.stable, seen)));
        }
    }

    pub(super) fn high_watermarks(&self) -> Offsets {
        let ends =
            self.ends.ends.iter().flat_map(|(topic, all)| all.iter().map(move |of| (topic, of)));
        ends.map(|(topic, (of, end))| (self.spec.topics.split(topic, *of), end.high.to_string()))
            .collect()
    }

    /// The oldest open transaction that the reader has reached: since when it is known, its
    /// partition, and its first offset.
    pub(super) fn blocking_transaction(&self) -> Option<(u64, PartitionKey, i64)> {
        let blocking = self.assigned.keys().filter_map(|partition| {
            let (end, offset) = (self.end(partition)?, self.positions.get(partition)?.offset);
            // The offset before it may be a transaction marker.
            let is_reached = (offset..=offset + 1).contains(&end.stable);
            Some((end.open_since_ms.filter(|_| is_reached)?, *partition, end.stable))
        });
        blocking.min()
    }

    pub(super) fn is_caught_up(&self) -> bool {
        let has_reached = |(partition, end): (&PartitionKey, &i64)| {
            self.positions.get(partition).is_some_and(|saved| saved.offset >= *end)
        };
        self.was_caught_up || self.has_discovered && self.first_ends.iter().all(has_reached)
    }

    /// See [`crate::SourceBatch::unread_since_ms`]. The last message read from a partition stands
    /// for the next one.
    pub(super) fn unread_since(&mut self) -> Option<u64> {
        const MAX_CLOCK_SKEW_MS: u64 = 1000;
        let now = clock::unix_millis();
        let behind_since = self.behind_since_ms.unwrap_or(now);
        let is_plausible = |time: &u64| (1..now + MAX_CLOCK_SKEW_MS).contains(time);
        let time = |saved: &SavedOffset| {
            Some(
                u64::try_from(saved.fingerprints.last?.1)
                    .ok()
                    .filter(is_plausible)
                    .unwrap_or(behind_since),
            )
        };
        // The last offset may be a transaction marker.
        let is_behind = |(partition, saved): &(&PartitionKey, &SavedOffset)| {
            self.end(partition).is_some_and(|end| saved.offset + 1 < end.stable)
        };
        let own =
            self.positions.iter().filter(|(partition, _)| self.assigned.contains_key(partition));
        let behind = own
            .clone()
            .filter(is_behind)
            .map(|(_, saved)| time(saved).unwrap_or(behind_since))
            .chain(self.blocking_transaction().map(|(since, ..)| since))
            .min();
        // End offsets are a few seconds old, but the client's queue shows a burst at once.
        let queued =
            || own.filter_map(|(_, saved)| time(saved)).max().filter(|_| self.undrained > Some(1));
        let since = behind.or_else(queued);
        self.behind_since_ms = since.map(|_| behind_since);
        if since.is_none() && self.was_caught_up && self.reported.1.is_none() {
            self.drained_ms = now;
        }
        since.map(|since| since.max(self.drained_ms).min(now))
    }

    /// Records that a delete may be lost if the offsets of a partition jump to `next`.
    pub(super) fn check_hole(&mut self, partition: PartitionKey, expected: i64, next: i64) {
        if next <= expected || !self.spec.has_deletes {
            return;
        }
        let topic = self.topics.topic(&partition);
        if let Some(message) = self.tombstones.check_hole(partition, topic, clock::unix_millis()) {
            let error = Error::user(SqlState::IO_ERROR, message).with_hint(
                "ALTER TABLE ... RESNAPSHOT deletes the rows whose keys the topic no longer has.",
            );
            let at = position(topic, partition.1, expected);
            self.rows.errors.push(error_at(&at, "source", &error, None, None));
        }
    }
}

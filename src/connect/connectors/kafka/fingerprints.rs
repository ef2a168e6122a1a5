//! What identifies a partition's log: its topic's ID, and fingerprints of consumed messages. These
//! also find a truncation, and recognize a copy of the log in another cluster.
//!
//! They are stored among the offsets as notes.

use crate::common::shared_reader::LOG_ID_NOTE;
use crate::{Offsets, is_split_of};
use rdkafka::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Notes per partition.
const NOTES: i64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageFingerprint {
    /// The low 32 bits of the offset.
    offset: u32,
    /// A hash of the timestamp and value.
    hash: u32,
}

impl MessageFingerprint {
    pub(super) fn of(message: &impl Message) -> Self {
        let hash = xxh3_64_with_seed(
            message.payload().unwrap_or_default(),
            message.timestamp().to_millis().unwrap_or(0) as u64,
        );
        MessageFingerprint { offset: message.offset() as u32, hash: hash as u32 }
    }

    /// The full offset: the closest one before `position` with the same low bits.
    pub(super) fn offset(self, position: i64) -> i64 {
        position - 1 - i64::from(((position - 1) as u32).wrapping_sub(self.offset))
    }

    fn number(self) -> i64 {
        (u64::from(self.offset) << 32 | u64::from(self.hash)) as i64
    }
}

/// The fingerprints that identify a partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogFingerprint {
    /// The first message that was read.
    pub(super) first: Option<MessageFingerprint>,
    /// The last one, and its time in milliseconds.
    pub(super) last: Option<(MessageFingerprint, i64)>,
    pub(super) topic_id: Option<u128>,
}

fn name(split: &str, note: i64) -> String {
    split.parse::<i64>().map_or_else(
        |_| format!("-{note} {split}"),
        |partition| (-1 - partition * NOTES - note).to_string(),
    )
}

/// The note written by a shard without partitions, so that it recognizes later partitions as new.
pub(super) fn started_note(shard: u32) -> (String, String) {
    (name(&shard.to_string(), 3), "0".to_owned())
}

/// Whether an offset or a note belongs to a shard.
pub(super) fn is_own(split: &str, index: u32, count: u32) -> bool {
    match split.parse::<i64>() {
        Ok(note @ ..0) => is_split_of(&((-1 - note) / NOTES).to_string(), index, count),
        _ => is_split_of(split.split_once(' ').map_or(split, |(_, noted)| noted), index, count),
    }
}

impl LogFingerprint {
    pub(super) fn read(offsets: &Offsets, split: &str) -> Self {
        let number = |note: i64| offsets.get(&name(split, note))?.parse::<i64>().ok();
        let mark = |note: i64| {
            number(note)
                .filter(|n| *n != 0)
                .map(|n| MessageFingerprint { offset: (n >> 32) as u32, hash: n as u32 })
        };
        let id = offsets.get(&format!("{LOG_ID_NOTE}{split}"));
        let topic_id = id.and_then(|id| u128::from_str_radix(id, 16).ok());
        LogFingerprint { first: mark(0), last: mark(1).zip(number(2)), topic_id }
    }

    pub(super) fn write(self, split: &str, offsets: &mut Offsets) {
        let (last, millis) = self.last.map_or((0, 0), |(mark, millis)| (mark.number(), millis));
        let numbers = [self.first.map_or(0, MessageFingerprint::number), last, millis];
        offsets.extend(
            (0..).zip(numbers).map(|(note, number)| (name(split, note), number.to_string())),
        );
        offsets
            .extend(self.topic_id.map(|id| (format!("{LOG_ID_NOTE}{split}"), format!("{id:x}"))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_stay_with_their_partition() {
        let mark = MessageFingerprint { offset: u32::MAX, hash: 7 };
        let (fingerprints, mut offsets) = (
            LogFingerprint { first: None, last: Some((mark, 9)), topic_id: Some(u128::MAX) },
            Offsets::new(),
        );
        fingerprints.write("5", &mut offsets);
        assert_eq!(
            (LogFingerprint::read(&offsets, "5"), LogFingerprint::read(&offsets, "4")),
            (fingerprints, LogFingerprint::default())
        );
        assert!(offsets.keys().all(|note| crate::is_note(note) && is_own(note, 2, 3)));
        assert_eq!(mark.offset((3 << 32) + 5), (3 << 32) - 1);
    }
}

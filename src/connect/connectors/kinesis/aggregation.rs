//! Aggregated records: four magic bytes, a Protobuf message with a table of partition keys and the
//! records, and that message's MD5.

use md5::{Digest, Md5};
use std::ops::RangeInclusive;

const MAGIC: [u8; 4] = [0xf3, 0x89, 0x9a, 0xc2];

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(
        bytes
            .split_off(..length)?
            .iter()
            .rev()
            .fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)),
    )
}

/// Each field's number, with its value as an integer or as bytes.
fn fields(mut message: &[u8]) -> Option<Vec<(u64, u64, &[u8])>> {
    let mut all = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message).filter(|tag| matches!(tag & 7, 0 | 2))?;
        let value = varint(&mut message)?;
        all.push((
            tag >> 3,
            value,
            message.split_off(..if tag & 7 == 2 { usize::try_from(value).ok()? } else { 0 })?,
        ));
    }
    Some(all)
}

pub(super) struct UserRecord<'a> {
    pub key: &'a [u8],
    /// In decimal. It places the record instead of its key's hash.
    explicit_hash: Option<&'a [u8]>,
    pub data: &'a [u8],
}

impl UserRecord<'_> {
    fn hash(&self) -> u128 {
        let explicit =
            self.explicit_hash.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        explicit.unwrap_or_else(|| u128::from_be_bytes(Md5::digest(self.key).into()))
    }
}

/// After a split, the producer library may put records into a shard that not all belong to. It then
/// sends them all again, and AWS's reader drops the first copy. Other libraries mix keys on purpose,
/// and send them once; they give the aggregate the key of one of its records.
pub(super) fn is_resent(
    records: &[UserRecord<'_>],
    key: &str,
    shard: &RangeInclusive<u128>,
) -> bool {
    records.iter().any(|record| !shard.contains(&record.hash()))
        && records.iter().all(|record| record.key != key.as_bytes())
}

/// `None` if this is an ordinary record.
pub(super) fn unpack(data: &[u8]) -> Option<Vec<UserRecord<'_>>> {
    let (message, _) = data
        .strip_prefix(&MAGIC)?
        .split_last_chunk::<16>()
        .filter(|(message, sum)| Md5::digest(message)[..] == sum[..])?;
    let all = fields(message)?;
    let numbered = |wanted: u64| {
        all.iter().filter(move |(number, ..)| *number == wanted).map(|(.., bytes)| *bytes)
    };
    let (keys, hashes) = (Vec::from_iter(numbered(1)), Vec::from_iter(numbered(2)));
    let record = |bytes| {
        let own = fields(bytes)?;
        let field = |wanted: u64| {
            own.iter().find(|(number, ..)| *number == wanted).copied().unwrap_or_default()
        };
        let explicit_hash = hashes.get(field(2).1 as usize).copied().filter(|_| field(2).0 == 2);
        Some(UserRecord { key: keys.get(field(1).1 as usize)?, explicit_hash, data: field(3).2 })
    };
    numbered(3).map(record).collect()
}

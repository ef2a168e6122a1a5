//! Aggregated records: four magic bytes, a Protobuf message with a table of partition keys and the
//! records, and that message's MD5.

use md5::{Digest, Md5};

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

/// The partition key and the data of each record; `None` if this is an ordinary record.
pub(super) fn unpack(data: &[u8]) -> Option<Vec<[&[u8]; 2]>> {
    let (message, _) = data
        .strip_prefix(&MAGIC)?
        .split_last_chunk::<16>()
        .filter(|(message, sum)| Md5::digest(message)[..] == sum[..])?;
    let all = fields(message)?;
    let numbered = |wanted: u64| {
        all.iter().filter(move |(number, ..)| *number == wanted).map(|(.., bytes)| *bytes)
    };
    let keys = Vec::from_iter(numbered(1));
    let record = |bytes| {
        let own = fields(bytes)?;
        let field = |wanted: u64| {
            own.iter().find(|(number, ..)| *number == wanted).copied().unwrap_or_default()
        };
        Some([*keys.get(field(1).1 as usize)?, field(3).2])
    };
    numbered(3).map(record).collect()
}

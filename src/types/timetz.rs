//! `timetz`: a time of day with an offset from UTC. Its stored bytes sort in PostgreSQL's order: by
//! the time in UTC, then from east to west.

use crate::Result;
use crate::time_zone::offset_text;
use crate::value_text::write_clock;
use arrow::array::{ArrayRef, FixedSizeBinaryArray};
use arrow::datatypes::DataType;
use std::sync::Arc;

/// Bytes of a value.
pub const TIMETZ_BYTES: i32 = 12;
/// The Arrow type.
pub const TIMETZ: DataType = DataType::FixedSizeBinary(TIMETZ_BYTES);

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
/// Offsets are below this, as in PostgreSQL.
const OFFSET_LIMIT: u32 = 16 * 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZonedTime {
    /// Since local midnight.
    pub micros: i64,
    /// Seconds east of Greenwich.
    pub offset: i32,
}

fn joined(micros: i64, seconds: i32) -> [u8; TIMETZ_BYTES as usize] {
    let mut bytes = [0; TIMETZ_BYTES as usize];
    bytes[..8].copy_from_slice(&micros.to_be_bytes());
    bytes[8..].copy_from_slice(&seconds.to_be_bytes());
    bytes
}

fn split(bytes: &[u8]) -> Option<(i64, i32)> {
    let (micros, seconds) = bytes.split_first_chunk()?;
    Some((i64::from_be_bytes(*micros), i32::from_be_bytes(seconds.try_into().ok()?)))
}

impl ZonedTime {
    /// The time of an instant at an offset.
    pub fn at(instant: i64, offset: i32) -> Self {
        ZonedTime { micros: (instant % DAY + i64::from(offset) * SECOND).rem_euclid(DAY), offset }
    }

    /// Microseconds since midnight in UTC, which may be negative or exceed a day.
    pub fn utc(self) -> i64 {
        self.micros - i64::from(self.offset) * SECOND
    }

    pub fn encode(self) -> [u8; TIMETZ_BYTES as usize] {
        joined(self.utc() ^ i64::MIN, -self.offset ^ i32::MIN)
    }

    pub fn decode(bytes: &[u8]) -> Self {
        let (utc, west) = split(bytes).unwrap_or_default();
        let offset = (west ^ i32::MIN).wrapping_neg();
        ZonedTime { micros: (utc ^ i64::MIN).wrapping_add(i64::from(offset) * SECOND), offset }
    }

    /// PostgreSQL's binary form.
    pub fn to_wire(self) -> [u8; TIMETZ_BYTES as usize] {
        joined(self.micros, -self.offset)
    }

    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        let (micros, west) = split(bytes).filter(|(micros, west)| {
            (0..=DAY).contains(micros) && west.unsigned_abs() < OFFSET_LIMIT
        })?;
        Some(ZonedTime { micros, offset: -west })
    }

    /// Appends the text.
    pub fn write(self, out: &mut Vec<u8>) {
        write_clock(i128::from(self.micros) * 1000, out);
        out.extend(offset_text(self.offset).bytes());
    }
}

pub fn column(values: impl IntoIterator<Item = Option<ZonedTime>>) -> Result<ArrayRef> {
    let encoded = values.into_iter().map(|value| value.map(ZonedTime::encode));
    Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(encoded, TIMETZ_BYTES)?))
}

//! Protobuf's wire format: tags and values.

use super::schema::{MAX_DEPTH, WireType};
use eddyline_types::{Error, Result, SqlState};

/// An undecoded field value.
#[derive(Clone, Copy)]
pub(super) enum WireValue<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    /// With a length, or the body of a group.
    Bytes(&'a [u8]),
}

#[cold]
pub(super) fn malformed(what: &str) -> Error {
    Error::user(SqlState::INVALID_TEXT, format!("invalid Protobuf data: {what}"))
}

#[inline]
pub(super) fn varint(rest: &mut &[u8]) -> Result<u64> {
    prost::encoding::decode_varint(rest).map_err(|_| malformed("a varint is truncated or too long"))
}

#[inline]
pub(super) fn zigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[inline]
fn take<'a>(rest: &mut &'a [u8], count: u64) -> Result<&'a [u8]> {
    usize::try_from(count)
        .ok()
        .and_then(|count| rest.split_off(..count))
        .ok_or_else(|| malformed("it ends inside a value"))
}

/// The wire type of a field's type.
pub(super) fn form(kind: WireType) -> u64 {
    match kind {
        WireType::Double | WireType::Fixed64 | WireType::Sfixed64 => 1,
        WireType::String | WireType::Bytes | WireType::Message => 2,
        WireType::Group => 3,
        WireType::Float | WireType::Fixed32 | WireType::Sfixed32 => 5,
        _ => 0,
    }
}

impl<'a> WireValue<'a> {
    /// The default value of a type.
    pub(super) fn zero(kind: WireType) -> Self {
        match form(kind) {
            0 => WireValue::Varint(0),
            1 => WireValue::Fixed64(0),
            5 => WireValue::Fixed32(0),
            _ => WireValue::Bytes(&[]),
        }
    }

    /// Consumes a value of a wire type other than a group.
    #[inline]
    pub(super) fn read(form: u64, rest: &mut &'a [u8]) -> Result<Self> {
        let little_endian =
            |bytes: &[u8]| bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte));
        Ok(match form {
            0 => WireValue::Varint(varint(rest)?),
            1 => WireValue::Fixed64(little_endian(take(rest, 8)?)),
            5 => WireValue::Fixed32(little_endian(take(rest, 4)?) as u32),
            2 => WireValue::Bytes(varint(rest).and_then(|length| take(rest, length))?),
            _ => return Err(malformed("a field has an unknown wire type")),
        })
    }
}

/// Consumes a field: its number, which is not 0, and its value.
#[inline]
pub(super) fn field<'a>(rest: &mut &'a [u8]) -> Result<(u32, WireValue<'a>)> {
    let tag = varint(rest)?;
    let number = u32::try_from(tag >> 3)
        .ok()
        .filter(|number| *number > 0)
        .ok_or_else(|| malformed("a field has no number"))?;
    Ok((
        number,
        if tag & 7 == 3 { WireValue::Bytes(group(rest)?) } else { WireValue::read(tag & 7, rest)? },
    ))
}

/// Consumes the body of a group and its end tag.
#[cold]
fn group<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let (body, mut depth) = (*rest, 1);
    while depth <= MAX_DEPTH {
        let length = body.len() - rest.len();
        match varint(rest)? & 7 {
            3 => depth += 1,
            4 if depth == 1 => return Ok(&body[..length]),
            4 => depth -= 1,
            form => drop(WireValue::read(form, rest)?),
        }
    }
    Err(malformed("it is nested too deeply"))
}

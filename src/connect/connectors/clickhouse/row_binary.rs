//! Values in the RowBinary format. In a text format the server would wrap, clamp or round what does
//! not fit, without an error.

use super::types::{ClickHouseType, member_of};
use arrow::datatypes::i256;
use eddyline_formats::Datum;
use std::borrow::Cow;
use std::net::IpAddr;

pub(super) fn put_length(mut length: usize, out: &mut Vec<u8>) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

pub(super) fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    put_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

/// A number's digits, without an exponent and without trailing zeros in its fraction.
fn digits(value: &Datum<'_>) -> Option<String> {
    let text = match value {
        Datum::Boolean(flag) => u8::from(*flag).to_string(),
        Datum::Real(number) => number.to_string(),
        Datum::Double(number) => number.to_string(),
        other => other.to_text().ok()?.into_owned(),
    };
    Some(if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    })
}

/// A number times ten to the scale, if that is whole and has at most `precision` digits.
fn scaled(value: &Datum<'_>, (precision, scale): (usize, usize)) -> Option<i256> {
    let text = digits(value)?;
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let fits =
        fraction.len() <= scale && whole.trim_start_matches(['-', '0']).len() + scale <= precision;
    i256::from_string(&format!("{whole}{fraction:0<scale$}"))
        .filter(|_| fits && text.ends_with(|c: char| c.is_ascii_digit()))
}

/// A float that has the same value, or that prints with the same digits.
fn float<F: std::str::FromStr + ToString + Into<f64> + Copy>(value: &Datum<'_>) -> Option<F> {
    let text = digits(value)?;
    let parsed: F = text.parse().ok()?;
    let is_same = match value {
        Datum::Double(number) => parsed.into() == *number,
        Datum::Integer(number) => parsed.into() as i128 == i128::from(*number),
        _ => text.ends_with("Infinity"),
    };
    (is_same || parsed.to_string() == text).then_some(parsed)
}

/// The type JSON holds integers and floats of 64 bits.
fn check_numbers(value: Datum<'_>) -> Option<()> {
    match value.expanded().ok()? {
        Datum::List(items) => items.into_iter().try_for_each(check_numbers),
        Datum::Record(members) => {
            members.into_iter().try_for_each(|(_, member)| check_numbers(member))
        }
        Datum::Number(text) if text.parse::<u64>().is_err() && !text.contains(['e', 'E']) => {
            float::<f64>(&Datum::Number(text)).map(drop)
        }
        _ => Some(()),
    }
}

fn string<'a>(value: &'a Datum<'_>) -> Option<Cow<'a, [u8]>> {
    Some(match value {
        Datum::Bytes(bytes) | Datum::Text(bytes) | Datum::Document(bytes) => Cow::Borrowed(bytes),
        other => other.to_text().ok()?.into_owned().into_bytes().into(),
    })
}

impl ClickHouseType {
    /// `None` if it cannot hold the value exactly. Part of it may then be written.
    pub fn put(&self, value: &Datum<'_>, out: &mut Vec<u8>) -> Option<()> {
        match (self, value) {
            (Self::Nullable(_), Datum::Null) => out.push(1),
            (_, Datum::Null) => return None,
            (Self::Nullable(inner), _) => {
                out.push(0);
                inner.put(value, out)?;
            }
            (Self::Array(inner), Datum::List(items)) => {
                put_length(items.len(), out);
                items.iter().try_for_each(|item| inner.put(item, out))?;
            }
            (Self::Map(types), Datum::Record(entries)) => {
                put_length(entries.len(), out);
                entries.iter().try_for_each(|(key, value)| {
                    types[0].put(&Datum::text(key), out).and_then(|()| types[1].put(value, out))
                })?;
            }
            (Self::Tuple(members), Datum::Record(fields)) => {
                members.iter().zip(0..).try_for_each(|((name, of), at)| {
                    of.put(member_of(fields, name.as_deref(), at)?, out)
                })?;
            }
            _ => self.put_scalar(value, out)?,
        }
        Some(())
    }

    fn put_scalar(&self, value: &Datum<'_>, out: &mut Vec<u8>) -> Option<()> {
        let text = || value.to_text().ok();
        match (self, value) {
            (Self::Bool, Datum::Boolean(flag)) => out.push((*flag).into()),
            (Self::Number { bytes, is_signed, digits }, _) => {
                let number = match (value, digits) {
                    (Datum::Integer(number), None) => i256::from(*number),
                    _ => scaled(value, digits.unwrap_or((77, 0)))?,
                };
                let all = number.to_le_bytes();
                let is_negative = *is_signed && all[bytes - 1] >= 0x80;
                let fits = is_negative == number.is_negative()
                    && all[*bytes..].iter().all(|byte| *byte == if is_negative { 0xff } else { 0 });
                out.extend_from_slice(fits.then(|| &all[..*bytes])?);
            }
            (Self::Float32, Datum::Real(number)) => out.extend(number.to_le_bytes()),
            (Self::Float32, _) => out.extend(float::<f32>(value)?.to_le_bytes()),
            (Self::Float64, Datum::Real(_) | Datum::Double(_)) => {
                out.extend(value.to_double()?.to_le_bytes())
            }
            (Self::Float64, _) => out.extend(float::<f64>(value)?.to_le_bytes()),
            (Self::String, _) => put_string(&string(value)?, out),
            (Self::Json, _) => {
                let json = text().filter(|json| json.trim_start().starts_with('{'))?;
                check_numbers(Datum::parse_json(&json).ok()?)
                    .map(|()| put_string(json.as_bytes(), out))?;
            }
            (Self::FixedString(length), _) => {
                let bytes = string(value)?;
                out.extend(
                    bytes
                        .iter()
                        .copied()
                        .chain(std::iter::repeat_n(0, length.checked_sub(bytes.len())?)),
                );
            }
            (Self::Uuid, Datum::Uuid(bytes)) => {
                out.extend(bytes.chunks(8).flat_map(|half| half.iter().rev()))
            }
            (Self::Uuid, _) => self.put_scalar(
                &Datum::Uuid(
                    eddyline_formats::hexadecimal(&text()?.replace('-', ""))?.try_into().ok()?,
                ),
                out,
            )?,
            (Self::Ipv4, _) => {
                out.extend(text()?.parse::<std::net::Ipv4Addr>().ok()?.to_bits().to_le_bytes())
            }
            (Self::Ipv6, _) => out.extend(match text()?.parse().ok()? {
                IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
                IpAddr::V6(address) => address.octets(),
            }),
            (Self::Time { .. }, Datum::Date(days)) => self.put_scalar(
                &Datum::Timestamp(
                    days * 86_400,
                    eddyline_formats::convert::TickUnit::Seconds,
                    false,
                ),
                out,
            )?,
            (
                Self::Time { bytes, tick_nanos, range, zone },
                Datum::Timestamp(count, unit, is_instant),
            ) => {
                let mut nanos = i128::from(*count) * i128::from(unit.nanos());
                if let (Some(zone), false) = (zone, is_instant) {
                    // The column must show the same wall time, which a change of the clocks may skip.
                    let local = i64::try_from(nanos / 1000)
                        .ok()
                        .filter(|of| of.unsigned_abs() < 1 << 60)?;
                    let instant =
                        Some(zone.to_instant(local)).filter(|of| zone.to_local(*of) == local)?;
                    nanos += i128::from(instant - local) * 1000;
                }
                let ticks = Some(nanos / tick_nanos)
                    .filter(|ticks| nanos % tick_nanos == 0 && range.contains(ticks))?;
                out.extend_from_slice(&ticks.to_le_bytes()[..*bytes]);
            }
            (Self::Enum { bytes, labels }, _) => {
                let text = text()?;
                out.extend_from_slice(
                    &labels.iter().find(|(label, _)| *label == text)?.1.to_le_bytes()[..*bytes],
                );
            }
            (
                Self::Bool
                | Self::Time { .. }
                | Self::Nullable(_)
                | Self::Array(_)
                | Self::Map(_)
                | Self::Tuple(_),
                _,
            ) => return None,
        }
        Some(())
    }

    /// Any valid value.
    pub fn put_default(&self, out: &mut Vec<u8>) {
        let zeros = match self {
            Self::Nullable(_) => return out.push(1),
            Self::Json => return put_string(b"{}", out),
            Self::Enum { bytes, labels } => {
                return out.extend_from_slice(&labels[0].1.to_le_bytes()[..*bytes]);
            }
            Self::Tuple(members) => return members.iter().for_each(|(_, of)| of.put_default(out)),
            Self::Bool | Self::String | Self::Array(_) | Self::Map(_) => 1,
            Self::Float32 | Self::Ipv4 => 4,
            Self::Float64 => 8,
            Self::Uuid | Self::Ipv6 => 16,
            Self::Number { bytes, .. } | Self::Time { bytes, .. } | Self::FixedString(bytes) => {
                *bytes
            }
        };
        out.resize(out.len() + zeros, 0);
    }
}

//! Partition specs and their transforms.

use super::literal::{SingleValue, minimal_bytes};
use super::schema::IcebergType;
use arrow::datatypes::TimeUnit;
use chrono::Datelike;
use serde::{Deserialize, Serialize};

/// The ID of a table's first partition field.
pub(crate) const FIRST_FIELD_ID: i32 = 1000;

/// A value for each field of a spec.
pub(crate) type PartitionTuple = Vec<Option<SingleValue>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct PartitionSpec {
    pub spec_id: i32,
    pub fields: Vec<PartitionField>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct PartitionField {
    pub name: String,
    pub transform: String,
    #[serde(default)]
    pub source_id: i32,
    #[serde(default)]
    pub field_id: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionTransform {
    Identity,
    Bucket(i32),
    Truncate(i32),
    Year,
    Month,
    Day,
    Hour,
    Void,
    /// Readers ignore it, and writers refuse it.
    Unknown,
}

impl PartitionField {
    pub fn transform(&self) -> PartitionTransform {
        use PartitionTransform::*;
        let (name, argument) = self.transform.split_once('[').unwrap_or((&self.transform, ""));
        match (name, argument.trim_end_matches(']').parse().ok()) {
            ("identity", None) => Identity,
            ("bucket", Some(count @ 1..)) => Bucket(count),
            ("truncate", Some(width @ 1..)) => Truncate(width),
            ("year", None) => Year,
            ("month", None) => Month,
            ("day", None) => Day,
            ("hour", None) => Hour,
            ("void", None) => Void,
            _ => Unknown,
        }
    }
}

impl PartitionTransform {
    /// `None`: it does not apply to the type.
    pub fn result_type(self, of: &IcebergType) -> Option<IcebergType> {
        use IcebergType as T;
        match (self, of) {
            (_, T::Struct(_) | T::List(_) | T::Map(_) | T::Unsupported(_))
            | (Self::Bucket(_), T::Boolean | T::Float | T::Double) => None,
            (Self::Identity | Self::Void, _)
            | (Self::Truncate(_), T::Int | T::Long | T::Decimal(..) | T::String | T::Binary) => {
                Some(of.clone())
            }
            (Self::Day, T::Date | T::Timestamp(..)) => Some(T::Date),
            (Self::Bucket(_), _)
            | (Self::Year | Self::Month, T::Date | T::Timestamp(..))
            | (Self::Hour, T::Timestamp(..)) => Some(T::Int),
            _ => None,
        }
    }

    pub fn apply(self, value: SingleValue, of: &IcebergType) -> Option<SingleValue> {
        use SingleValue::{Bytes, Integer};
        const MICROS_PER_HOUR: i64 = 3_600_000_000;
        /// The Gregorian calendar repeats after 400 years.
        const DAYS_PER_ERA: i64 = 146_097;
        let micros = |ticks: i128| {
            (ticks as i64).div_euclid(
                if matches!(of, IcebergType::Timestamp(TimeUnit::Nanosecond, _)) {
                    1000
                } else {
                    1
                },
            )
        };
        let days = |ticks: i128| {
            if *of == IcebergType::Date {
                ticks as i64
            } else {
                micros(ticks).div_euclid(24 * MICROS_PER_HOUR)
            }
        };
        let months = |ticks: i128| {
            let date =
                chrono::DateTime::from_timestamp(days(ticks).rem_euclid(DAYS_PER_ERA) * 86_400, 0)?;
            Some(
                (days(ticks).div_euclid(DAYS_PER_ERA) * 400 + i64::from(date.year()) - 1970) * 12
                    + i64::from(date.month0()),
            )
        };
        let bucket = |mut bytes: &[u8], count: i32| {
            Some(i64::from(
                (murmur3::murmur3_32(&mut bytes, 0).ok()?.cast_signed() & i32::MAX) % count,
            ))
        };
        let number = match (self, value) {
            (Self::Identity, value) => return Some(value),
            (Self::Truncate(width), Integer(value)) => {
                // As in the reference implementation, the lowest values wrap around.
                return SingleValue::from_bytes(
                    &Integer(value.saturating_sub(value.rem_euclid(width.into()))).to_bytes(of),
                    of,
                );
            }
            (Self::Truncate(width), Bytes(mut bytes)) => {
                let mut starts = (0..bytes.len())
                    .filter(|at| *of != IcebergType::String || bytes[*at] & 0xc0 != 0x80);
                bytes.truncate(starts.nth(width as usize).unwrap_or(usize::MAX));
                return Some(Bytes(bytes));
            }
            (Self::Bucket(count), Integer(value)) if matches!(of, IcebergType::Decimal(..)) => {
                bucket(&minimal_bytes(value), count)?
            }
            (Self::Bucket(count), Integer(value)) => bucket(&micros(value).to_le_bytes(), count)?,
            (Self::Bucket(count), Bytes(bytes)) => bucket(&bytes, count)?,
            (Self::Year, Integer(ticks)) => months(ticks)?.div_euclid(12),
            (Self::Month, Integer(ticks)) => months(ticks)?,
            (Self::Day, Integer(ticks)) => days(ticks),
            (Self::Hour, Integer(ticks)) => {
                micros(ticks).div_euclid(MICROS_PER_HOUR).min(i32::MAX.into())
            }
            _ => return None,
        };
        Some(Integer(number.into()))
    }
}

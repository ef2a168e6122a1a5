//! Well-known types of Google and Confluent that map to a single SQL value.

use super::wire::malformed;
use crate::convert::{Datum, MICROS_PER_DAY, TickUnit};
use eddyline_types::Result;
use eddyline_types::time_parse::days_from_civil;
use eddyline_types::value_text::civil_from_days;

/// The layouts of files that schemas import without a reference, besides those of
/// `google/protobuf`.
pub(super) const FILES: [(&str, &str); 7] = [
    (
        "google/type/date.proto",
        "syntax='proto3'; package google.type; message Date { int32 year=1; int32 month=2; int32 \
         day=3; }",
    ),
    (
        "google/type/timeofday.proto",
        "syntax='proto3'; package google.type; message TimeOfDay { int32 hours=1; int32 \
         minutes=2; int32 seconds=3; int32 nanos=4; }",
    ),
    (
        "google/type/decimal.proto",
        "syntax='proto3'; package google.type; message Decimal { string value=1; }",
    ),
    (
        "google/type/latlng.proto",
        "syntax='proto3'; package google.type; message LatLng { double latitude=1; double \
         longitude=2; }",
    ),
    (
        "google/type/money.proto",
        "syntax='proto3'; package google.type; message Money { string currency_code=1; int64 \
         units=2; int32 nanos=3; }",
    ),
    (
        "confluent/type/decimal.proto",
        "syntax='proto3'; package confluent.type; message Decimal { bytes value=1; uint32 \
         precision=2; int32 scale=3; }",
    ),
    (
        "confluent/meta.proto",
        "syntax='proto3'; package confluent; import 'google/protobuf/descriptor.proto';
         message Meta { string doc=1; map<string, string> params=2; repeated string tags=3; }
         extend google.protobuf.FileOptions { Meta file_meta=1088; } extend google.protobuf.MessageOptions { Meta message_meta=1088; }
         extend google.protobuf.FieldOptions { Meta field_meta=1088; } extend google.protobuf.EnumOptions { Meta enum_meta=1088; }
         extend google.protobuf.EnumValueOptions { Meta enum_value_meta=1088; }",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WellKnownType {
    Timestamp,
    Duration,
    Date,
    TimeOfDay,
    /// Confluent's.
    Decimal,
    /// Its only field is the value.
    Wrapper,
    /// `Struct` and `ListValue`: the same, as JSON.
    Container,
    /// `Value`: the field that is set.
    Any,
}

impl WellKnownType {
    pub(super) fn of(name: &str) -> Option<Self> {
        Some(match name {
            "google.protobuf.Timestamp" => WellKnownType::Timestamp,
            "google.protobuf.Duration" => WellKnownType::Duration,
            "google.protobuf.Struct" | "google.protobuf.ListValue" => WellKnownType::Container,
            "google.protobuf.Value" => WellKnownType::Any,
            "google.type.Date" => WellKnownType::Date,
            "google.type.TimeOfDay" => WellKnownType::TimeOfDay,
            "confluent.type.Decimal" => WellKnownType::Decimal,
            "google.type.Decimal" => WellKnownType::Wrapper,
            _ => {
                let wrapped = name.strip_prefix("google.protobuf.")?.strip_suffix("Value")?;
                let all = [
                    "Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String",
                    "Bytes",
                ];
                all.contains(&wrapped).then_some(WellKnownType::Wrapper)?
            }
        })
    }

    pub(super) fn sql_type(self) -> &'static str {
        match self {
            WellKnownType::Timestamp => "TIMESTAMPTZ",
            WellKnownType::Duration => "INTERVAL",
            WellKnownType::Date => "DATE",
            WellKnownType::TimeOfDay => "TIME",
            WellKnownType::Decimal => "NUMERIC",
            WellKnownType::Wrapper | WellKnownType::Container | WellKnownType::Any => "JSONB",
        }
    }

    /// Converts a message with `fields` fields to its value.
    pub(super) fn read<'a>(
        self,
        fields: usize,
        field: &dyn Fn(usize) -> Result<Datum<'a>>,
    ) -> Result<Datum<'a>> {
        let field = |at: usize| if at < fields { field(at) } else { Ok(Datum::Null) };
        let number =
            |at: usize| Ok::<_, eddyline_types::Error>(field(at)?.to_integer().unwrap_or(0));
        let out_of_range = || malformed("a date or time is out of range");
        let micros = |seconds: Option<i64>, nanos: i64| {
            let fraction = TickUnit::Nanos.micros(nanos)?;
            seconds
                .and_then(|seconds| seconds.checked_mul(1_000_000)?.checked_add(fraction))
                .ok_or_else(out_of_range)
        };
        Ok(match self {
            WellKnownType::Timestamp => {
                Datum::Timestamp(micros(Some(number(0)?), number(1)?)?, TickUnit::Micros, true)
            }
            WellKnownType::Duration => {
                Datum::Duration(micros(Some(number(0)?), number(1)?)?, TickUnit::Micros, false)
            }
            WellKnownType::TimeOfDay => {
                let seconds = [number(0)?, number(1)?, number(2)?]
                    .iter()
                    .try_fold(0i64, |sum, part| sum.checked_mul(60)?.checked_add(*part));
                Datum::Time(micros(seconds, number(3)?)?, TickUnit::Micros)
            }
            WellKnownType::Date => Datum::Date(
                days_from_civil(number(0)?, number(1)? as u32, number(2)? as u32)
                    .ok_or_else(out_of_range)?,
            ),
            WellKnownType::Decimal => match field(0)? {
                Datum::Bytes(unscaled) => crate::logical::decimal(&unscaled, number(2)?)?,
                other => other,
            },
            WellKnownType::Wrapper | WellKnownType::Container => field(0)?,
            // The first field stands for null.
            WellKnownType::Any => match (1..fields)
                .map(field)
                .find(|value| !matches!(value, Ok(Datum::Null)))
                .transpose()?
            {
                Some(text @ Datum::Text(_)) => Datum::Quoted(text.to_text()?.into_owned().into()),
                other => other.unwrap_or(Datum::Null),
            },
        })
    }

    /// The fields of the message for a value, in their order. `None`: it cannot hold the value.
    pub(super) fn fields<'a>(self, datum: &Datum<'a>) -> Option<Vec<Datum<'a>>> {
        let numbers = |all: &[i64]| Some(all.iter().copied().map(Datum::Integer).collect());
        match (self, datum) {
            (WellKnownType::Timestamp, Datum::Timestamp(count, ticks, _))
                if !matches!(*count, i64::MIN | i64::MAX) =>
            {
                let micros = ticks.micros(*count).ok()?;
                numbers(&[micros.div_euclid(1_000_000), micros.rem_euclid(1_000_000) * 1000])
            }
            (WellKnownType::Duration, Datum::Interval(value)) if value.months == 0 => {
                let micros = i64::from(value.days)
                    .checked_mul(MICROS_PER_DAY)?
                    .checked_add(value.nanoseconds / 1000)?;
                numbers(&[micros / 1_000_000, micros % 1_000_000 * 1000])
            }
            (WellKnownType::Date, Datum::Date(days)) => {
                let (year, month, day) = civil_from_days(*days);
                numbers(&[
                    Some(year).filter(|year| (1..=9999).contains(year))?,
                    month.into(),
                    day.into(),
                ])
            }
            (WellKnownType::TimeOfDay, Datum::Time(count, ticks)) => {
                let micros = ticks.micros(*count).ok()?;
                numbers(&[
                    micros / 3_600_000_000,
                    micros / 60_000_000 % 60,
                    micros / 1_000_000 % 60,
                    micros % 1_000_000 * 1000,
                ])
            }
            (WellKnownType::Decimal, Datum::Decimal(_) | Datum::Integer(_)) => {
                let digits = datum.to_text().ok()?;
                let scale = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i16);
                let unscaled = crate::binary::unscaled(&digits, u16::MAX, scale)?;
                Some(vec![Datum::Bytes(unscaled.into()), Datum::Null, Datum::Integer(scale.into())])
            }
            (WellKnownType::Wrapper | WellKnownType::Container, _) => Some(vec![datum.clone()]),
            (WellKnownType::Any, _) => {
                let at = match datum {
                    Datum::Null => return numbers(&[0]),
                    _ if datum.to_double().is_some() => 1,
                    Datum::Boolean(_) => 3,
                    _ if datum.kind() == "an object" => 4,
                    _ if datum.kind() == "an array" => 5,
                    _ => 2,
                };
                Some(std::iter::repeat_n(Datum::Null, at).chain([datum.clone()]).collect())
            }
            _ => None,
        }
    }
}

//! Logical types, from Avro's `logicalType` and the schema names of Kafka Connect and Debezium.

use crate::binary;
use crate::convert::{Datum, TickUnit};
use arrow::datatypes::IntervalMonthDayNano;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;

/// What Debezium sends for `infinity` and `-infinity` of PostgreSQL's timestamps. For a column of
/// milliseconds it may divide them by 1000.
const INFINITE_TIMESTAMPS: [i64; 2] = [9_223_372_036_825_200_000, -9_223_372_036_832_400_000];
/// The same of its dates: counts of days that overflowed 32 bits, in a snapshot and in the stream.
const INFINITE_DATES: [i64; 4] = [-622_191_234, -625_821_272, -2_147_472_692, -2_147_472_691];

/// A logical type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LogicalAnnotation {
    #[default]
    Plain,
    SmallInt,
    Date,
    Time(TickUnit),
    /// `true`: in UTC.
    Timestamp(TickUnit, bool),
    /// Debezium's intervals, as elapsed time.
    Duration(TickUnit),
    /// Avro's `duration`: months, days and milliseconds.
    Interval,
    /// Bytes of the unscaled number. A precision of 0 is unknown.
    Decimal {
        precision: u32,
        scale: i32,
    },
    /// A record of `scale` and `value`.
    VariableDecimal,
    /// Avro's `big-decimal`: bytes that hold the unscaled number and the scale.
    BigDecimal,
    Uuid,
    Json,
    /// ISO 8601 text of this SQL type.
    Iso(&'static str),
}

impl LogicalAnnotation {
    /// By the name of a Kafka Connect schema. `decimal` is what the parameters say.
    pub(crate) fn of_connect(name: &str, decimal: LogicalAnnotation) -> Self {
        let families = ["org.apache.kafka.connect.data.", "io.debezium.time.", "io.debezium.data."];
        match families.iter().find_map(|family| name.strip_prefix(family)).unwrap_or_default() {
            "Decimal" => decimal,
            "VariableScaleDecimal" => LogicalAnnotation::VariableDecimal,
            "Date" => LogicalAnnotation::Date,
            "Time" => LogicalAnnotation::Time(TickUnit::Millis),
            "MicroTime" => LogicalAnnotation::Time(TickUnit::Micros),
            "NanoTime" => LogicalAnnotation::Time(TickUnit::Nanos),
            "Timestamp" => LogicalAnnotation::Timestamp(TickUnit::Millis, false),
            "MicroTimestamp" => LogicalAnnotation::Timestamp(TickUnit::Micros, false),
            "NanoTimestamp" => LogicalAnnotation::Timestamp(TickUnit::Nanos, false),
            "MicroDuration" => LogicalAnnotation::Duration(TickUnit::Micros),
            "NanoDuration" => LogicalAnnotation::Duration(TickUnit::Nanos),
            "ZonedTimestamp" => LogicalAnnotation::Iso("TIMESTAMPTZ"),
            "IsoTimestamp" => LogicalAnnotation::Iso("TIMESTAMP"),
            "IsoDate" => LogicalAnnotation::Iso("DATE"),
            "ZonedTime" | "IsoTime" => LogicalAnnotation::Iso("TIME"),
            "Interval" => LogicalAnnotation::Iso("INTERVAL"),
            "Uuid" => LogicalAnnotation::Uuid,
            "Json" => LogicalAnnotation::Json,
            _ => LogicalAnnotation::Plain,
        }
    }

    /// By Avro's `logicalType`.
    pub(crate) fn of_avro(name: &str, decimal: LogicalAnnotation) -> Self {
        let (is_local, name) =
            name.strip_prefix("local-").map_or((false, name), |rest| (true, rest));
        match name {
            "decimal" => decimal,
            "big-decimal" => LogicalAnnotation::BigDecimal,
            "uuid" => LogicalAnnotation::Uuid,
            "date" => LogicalAnnotation::Date,
            "time-millis" => LogicalAnnotation::Time(TickUnit::Millis),
            "time-micros" => LogicalAnnotation::Time(TickUnit::Micros),
            "timestamp-millis" => LogicalAnnotation::Timestamp(TickUnit::Millis, !is_local),
            "timestamp-micros" => LogicalAnnotation::Timestamp(TickUnit::Micros, !is_local),
            "timestamp-nanos" => LogicalAnnotation::Timestamp(TickUnit::Nanos, !is_local),
            "duration" => LogicalAnnotation::Interval,
            _ => LogicalAnnotation::Plain,
        }
    }

    /// Interprets a physical value. A value of an unexpected physical type is unchanged, as Avro's
    /// specification requires.
    pub(crate) fn apply(self, datum: Datum<'_>) -> Result<Datum<'_>> {
        Ok(match (self, datum) {
            (LogicalAnnotation::Plain, datum) => datum,
            (
                LogicalAnnotation::Date
                | LogicalAnnotation::Time(_)
                | LogicalAnnotation::Timestamp(..)
                | LogicalAnnotation::Duration(_),
                Datum::Number(text),
            ) => {
                return text
                    .parse()
                    .map_or(Ok(Datum::Number(text)), |count| self.apply(Datum::Integer(count)));
            }
            (LogicalAnnotation::Date, Datum::Integer(days)) => {
                Datum::Date(infinity(days, INFINITE_DATES, [i32::MAX.into(), i32::MIN.into()]))
            }
            (LogicalAnnotation::Time(ticks), Datum::Integer(count)) => Datum::Time(count, ticks),
            (LogicalAnnotation::Timestamp(ticks, is_utc), Datum::Integer(count)) => {
                let marks = INFINITE_TIMESTAMPS.map(|mark| {
                    if ticks == TickUnit::Millis && count != mark { mark / 1000 } else { mark }
                });
                Datum::Timestamp(infinity(count, marks, [i64::MAX, i64::MIN]), ticks, is_utc)
            }
            (LogicalAnnotation::Duration(ticks), Datum::Integer(count)) => {
                Datum::Duration(count, ticks, true)
            }
            (LogicalAnnotation::Interval, Datum::Bytes(bytes)) => {
                months_days_millis(&bytes).unwrap_or(Datum::Bytes(bytes))
            }
            // Sinks write a NUMERIC without a scale as this type, so its trailing zeros are
            // padding.
            (LogicalAnnotation::Decimal { precision: 76, scale: 38 }, Datum::Bytes(bytes)) => {
                match decimal(&bytes, 38)? {
                    Datum::Decimal(text) => {
                        Datum::Decimal(text.trim_end_matches('0').trim_end_matches('.').to_owned())
                    }
                    other => other,
                }
            }
            (LogicalAnnotation::Decimal { scale, .. }, Datum::Bytes(bytes)) => {
                decimal(&bytes, scale.into())?
            }
            (LogicalAnnotation::BigDecimal, Datum::Bytes(bytes)) => {
                let (unscaled, scale) = crate::avro::bytes_and_integer(&bytes)?;
                decimal(unscaled, scale)?
            }
            (LogicalAnnotation::VariableDecimal, record) => {
                variable_decimal(&record)?.unwrap_or(record)
            }
            (LogicalAnnotation::Uuid, Datum::Bytes(bytes)) => {
                <[u8; 16]>::try_from(bytes.as_ref()).map_or(Datum::Bytes(bytes), Datum::Uuid)
            }
            (LogicalAnnotation::Json, Datum::Text(text)) => Datum::Document(text),
            (LogicalAnnotation::Json, Datum::Quoted(text)) => Datum::Document(into_bytes(text)),
            (
                LogicalAnnotation::Iso("TIMESTAMPTZ" | "TIMESTAMP" | "DATE"),
                text @ (Datum::Text(_) | Datum::Quoted(_)),
            ) => {
                let changed = without_signed_year(&text.to_text()?);
                changed.map_or(text, |changed| Datum::Quoted(changed.into()))
            }
            (_, datum) => datum,
        })
    }
}

fn infinity<const N: usize>(value: i64, theirs: [i64; N], ours: [i64; 2]) -> i64 {
    theirs.iter().position(|infinite| *infinite == value).map_or(value, |at| ours[at % 2])
}

pub(crate) fn into_bytes(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

/// Java writes `+10000-01-01` and, for 44 BC, `-0043-03-15`. `None`: the text has an ordinary year.
fn without_signed_year(text: &str) -> Option<String> {
    let (year, rest) = text.strip_prefix(['+', '-']).unwrap_or(text).split_once('-')?;
    match (text.as_bytes()[0], year.parse::<u32>().ok()?) {
        (b'-', year) | (_, year @ 0) => Some(format!("{:04}-{rest} BC", u64::from(year) + 1)),
        (b'+', year) => Some(format!("{year:04}-{rest}")),
        _ => None,
    }
}

/// A decimal from its two's complement unscaled value.
pub(crate) fn decimal(unscaled: &[u8], scale: i64) -> Result<Datum<'static>> {
    let digits = i32::try_from(scale).ok().and_then(|scale| binary::text(unscaled, scale));
    digits.map(Datum::Decimal).ok_or_else(|| {
        Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            "numeric field overflow: the decimal is too long",
        )
    })
}

/// `None` if the value is not a record of `scale` and `value`.
fn variable_decimal(record: &Datum<'_>) -> Result<Option<Datum<'static>>> {
    let scale = match record.at("scale")? {
        Some(Datum::Integer(scale)) => Some(scale),
        Some(Datum::Number(text)) => text.parse().ok(),
        _ => None,
    };
    let unscaled = match record.at("value")? {
        Some(Datum::Bytes(bytes)) => Some(bytes.into_owned()),
        Some(Datum::Quoted(text)) => binary::base64(&text),
        _ => None,
    };
    scale.zip(unscaled).map(|(scale, unscaled)| decimal(&unscaled, scale)).transpose()
}

/// Three unsigned little-endian numbers, as Avro and Parquet store intervals.
pub(crate) fn months_days_millis(bytes: &[u8]) -> Option<Datum<'static>> {
    let ([months, days, millis], []) = bytes.as_chunks::<4>() else { return None };
    let nanos = i64::from(u32::from_le_bytes(*millis)) * TickUnit::Millis.nanos();
    Some(Datum::Interval(IntervalMonthDayNano::new(
        i32::from_le_bytes(*months),
        i32::from_le_bytes(*days),
        nanos,
    )))
}

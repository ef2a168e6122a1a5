//! JSON values without a schema, from a producer that encodes decimals, bytes and times in its own
//! way.
//!
//! The column's type stands in for the schema. Where that leaves two readings, the value is
//! rejected, and the error names the option to set.

use super::connect::not_base64;
use crate::binary::{base64, hexadecimal};
use crate::convert::{Datum, DatumColumn, TickUnit};
use crate::logical::{self, LogicalAnnotation};
use arrow::datatypes::DataType;
use eddyline_types::numeric::{NumberType, Numeric};
use eddyline_types::sql_types::is_json;

use eddyline_types::{Error, Result, SqlState};
use std::ops::Range;

/// As milliseconds these are the years 1998 to 2103; as microseconds, five weeks of 1970.
const RECENT_MILLIS: Range<i64> = 900_000_000_000..4_200_000_000_000;

/// The options of ENCODE JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JsonOptions {
    /// The unit of numbers in TIMESTAMP and TIMESTAMPTZ columns.
    pub timestamp_unit: Option<TickUnit>,
    /// The unit of numbers in TIME columns.
    pub time_unit: Option<TickUnit>,
    /// The encoding of strings in NUMERIC columns.
    pub decimals: Option<DecimalMode>,
    /// The encoding of strings in BYTEA columns.
    pub binary: Option<BinaryMode>,
    /// How dates and numbers are written in strings.
    pub locale: crate::convert::locale::TextLocale,
}

/// Debezium's `decimal.handling.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalMode {
    /// Base64 of the unscaled number.
    Precise,
    /// Digits.
    Digits,
}

/// Debezium's `binary.handling.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryMode {
    Base64,
    Hex,
}

/// The producer of a record, which determines its value encodings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonProducer {
    /// Plain JSON values.
    Any,
    /// Debezium, reading PostgreSQL.
    Postgres,
    /// Debezium, reading another database.
    OtherDatabase,
    /// A change event without `source.connector`.
    Debezium,
}

impl JsonOptions {
    /// Interprets a value for a column's type.
    pub(super) fn interpret<'a>(
        &self,
        datum: Datum<'a>,
        column: &DatumColumn,
        producer: JsonProducer,
    ) -> Result<Datum<'a>> {
        let is_debezium = producer != JsonProducer::Any;
        let has_millis = column.precision().is_some_and(|digits| digits <= 3);
        let logical = match (&datum, column.data_type()) {
            (Datum::Number(text), DataType::Timestamp(..)) => {
                match (self.timestamp_unit, text.parse()) {
                    (Some(ticks), _) => LogicalAnnotation::Timestamp(ticks, true),
                    (None, _) if is_debezium && has_millis => {
                        LogicalAnnotation::Timestamp(TickUnit::Millis, true)
                    }
                    (None, Ok(count)) if is_debezium => {
                        LogicalAnnotation::Timestamp(timestamp_unit(count, producer)?, true)
                    }
                    (None, _) => LogicalAnnotation::Plain,
                }
            }
            (Datum::Number(_), DataType::Time64(_)) => {
                // Only its PostgreSQL connector sends times of low precision as milliseconds.
                let default = if has_millis && producer != JsonProducer::OtherDatabase {
                    TickUnit::Millis
                } else {
                    TickUnit::Micros
                };
                self.time_unit
                    .or(is_debezium.then_some(default))
                    .map_or(LogicalAnnotation::Plain, LogicalAnnotation::Time)
            }
            (Datum::Number(text), DataType::Date32)
                if is_debezium && text.parse::<i32>().is_ok_and(|days| days < 1_000_000_000) =>
            {
                LogicalAnnotation::Date
            }
            (Datum::Number(_), DataType::Interval(_)) if is_debezium => {
                LogicalAnnotation::Duration(TickUnit::Micros)
            }
            (Datum::Quoted(_), DataType::Date32 | DataType::Timestamp(..)) if is_debezium => {
                LogicalAnnotation::Iso("TIMESTAMP")
            }
            (Datum::Json(_), of) if of.is_number() && (is_debezium || self.decimals.is_some()) => {
                LogicalAnnotation::VariableDecimal
            }
            (Datum::Quoted(text), of) if of.is_sql_numeric() => {
                return Ok(self
                    .decimal(text, column.numeric_modifier(), is_debezium)?
                    .unwrap_or(datum));
            }
            (Datum::Quoted(text), DataType::Binary) => {
                return Ok(self
                    .bytes(text, is_debezium)?
                    .map_or(datum, |b| Datum::Bytes(b.into())));
            }
            (Datum::Json(text), _)
                if text.starts_with('[') && (is_debezium || *self != JsonOptions::default()) =>
            {
                return match (datum.expanded()?, column.items()) {
                    (Datum::List(all), Some(items)) => Ok(Datum::List(
                        all.into_iter()
                            .map(|item| self.interpret(item, items, producer))
                            .collect::<Result<_>>()?,
                    )),
                    (other, _) => Ok(other),
                };
            }
            _ => return Ok(as_document(datum, column, producer)),
        };
        logical.apply(datum)
    }

    /// `None` if the text is a plain decimal number.
    fn decimal(
        &self,
        text: &str,
        modifier: Option<(u16, i16)>,
        is_debezium: bool,
    ) -> Result<Option<Datum<'static>>> {
        if self.decimals == Some(DecimalMode::Digits) || self.decimals.is_none() && !is_debezium {
            return Ok(None);
        }
        let is_digits = self.decimals.is_none() && Numeric::parse(text).is_ok();
        let Some(unscaled) = base64(text)
            .filter(|_| !text.is_empty() && text.len().is_multiple_of(4) && !text.starts_with('-'))
        else {
            return if self.decimals.is_some() { Err(not_base64(text)) } else { Ok(None) };
        };
        let wrong = |why: &str, hint: &str| {
            Err(Error::user(SqlState::INVALID_TEXT, format!("{why}: \"{text}\"")).with_hint(hint))
        };
        let (precision, scale) = match modifier {
            Some(declared) => declared,
            _ if is_digits => return Ok(None),
            _ => {
                return wrong(
                    "a Base64 decimal does not include its scale",
                    "Declare the column as NUMERIC(precision, scale), as in the source table.",
                );
            }
        };
        let decimal = logical::decimal(&unscaled, scale.into())?;
        match is_digits {
            false => Ok(Some(decimal)),
            true if Numeric::parse(&decimal.to_text()?)?.fit(precision, scale).is_err() => Ok(None),
            true => wrong(
                "a decimal can be digits or Base64",
                "Add decimal.handling.mode = 'precise' or 'string' after ENCODE JSON.",
            ),
        }
    }

    /// `None` if the text is in PostgreSQL's `bytea` format.
    fn bytes(&self, text: &str, is_debezium: bool) -> Result<Option<Vec<u8>>> {
        match self.binary {
            Some(BinaryMode::Hex) => hexadecimal(text)
                .map(Some)
                .ok_or_else(|| Datum::text(text).mismatch("bytea in hexadecimal")),
            None if !is_debezium || text.starts_with("\\x") => Ok(None),
            Some(BinaryMode::Base64) | None => {
                base64(text).map(Some).ok_or_else(|| not_base64(text))
            }
        }
    }
}

/// The unit for a column declared with more than three fractional digits. Debezium sends
/// milliseconds if the upstream column has up to three, else microseconds.
fn timestamp_unit(count: i64, producer: JsonProducer) -> Result<TickUnit> {
    match (producer, RECENT_MILLIS.contains(&count)) {
        (JsonProducer::Postgres, true) => {
            let error = Error::user(
                SqlState::INVALID_DATETIME,
                format!("{count} can be milliseconds or microseconds since 1970"),
            );
            Err(error.with_hint(
                "Declare the column with the source's precision, such as TIMESTAMP(3), or add \
                 timestamp.unit after ENCODE JSON.",
            ))
        }
        (JsonProducer::Debezium, true) => Ok(TickUnit::Millis),
        // Their default types range from whole seconds to nanoseconds.
        (JsonProducer::OtherDatabase | JsonProducer::Any, _) => Ok(Some(TickUnit::of_size(count))
            .filter(|t| *t != TickUnit::Seconds)
            .unwrap_or(TickUnit::Millis)),
        (JsonProducer::Postgres | JsonProducer::Debezium, false) => Ok(TickUnit::Micros),
    }
}

/// Debezium sends a JSON column as a string that holds the document.
pub(super) fn as_document<'a>(
    datum: Datum<'a>,
    column: &DatumColumn,
    producer: JsonProducer,
) -> Datum<'a> {
    match datum {
        Datum::Quoted(text)
            if producer != JsonProducer::Any
                && is_json(column.data_type())
                && Datum::parse_json(&text).is_ok() =>
        {
            Datum::Document(logical::into_bytes(text))
        }
        other => other,
    }
}

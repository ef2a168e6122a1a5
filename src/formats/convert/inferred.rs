//! An inferred column takes only the values that inference would have given its type. A declared
//! one also takes those that a cast would change.

use super::values::ValueBuffer;
use super::{Datum, DatumColumn, MICROS_PER_DAY};
use crate::convert::locale::TextLocale;
use arrow::datatypes::DataType;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::numeric::NumberType;
use eddyline_types::time_parse::parse_timestamp;
use eddyline_types::{Error, Result, SqlState, sql_types};

/// The option of an encoding which says that the columns were inferred.
pub const INFERRED: &str = "inferred";

/// Whether a connector has the option [`INFERRED`].
pub fn is_inferred(spec: &ConnectorSpec) -> bool {
    let option = spec.encode_options.get(INFERRED);
    option.is_some_and(|text| eddyline_types::value_parse::parse_bool(text).unwrap_or(false))
}

/// Zip codes and phone numbers would lose their zeros and their plus sign, and `12E4` is more often
/// a code than a number.
pub(crate) fn is_code(text: &str) -> bool {
    let is_phone =
        text.strip_prefix('+').is_some_and(|rest| rest.len() > 7 && !rest.contains(['.', ',']));
    matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..])
        || is_phone
        || text.parse::<std::net::Ipv4Addr>().is_ok()
        || text.contains(['e', 'E']) && !text.contains(['.', ',', '+', '-'])
}

/// Whether a time is followed by a zone; `None` if the text has no time.
pub(crate) fn has_zone(text: &str) -> Option<bool> {
    let rest = text
        .split_once(':')?
        .1
        .trim_start_matches(|c: char| c.is_ascii_digit() || ":. ".contains(c));
    Some(!["", "am", "pm"].iter().any(|plain| rest.trim_end().eq_ignore_ascii_case(plain)))
}

fn starts_with_time(text: &str) -> bool {
    text.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with(':')
}

fn fraction_digits(number: &str) -> usize {
    number.split_once('.').map_or(0, |(_, fraction)| fraction.trim_end_matches('0').len())
}

impl DatumColumn {
    /// Changes the column, and those of its elements or fields.
    pub(super) fn change_all(&mut self, change: &dyn Fn(&mut DatumColumn)) {
        change(self);
        match &mut self.values {
            ValueBuffer::List(_, items) => items.change_all(change),
            ValueBuffer::Struct(fields) => fields.iter_mut().for_each(|of| of.change_all(change)),
            _ => {}
        }
    }

    #[cold]
    pub(super) fn cut(&self, value: &str, wider: &str) -> Error {
        let message = format!(
            "the inferred type {} would change the value \"{value}\"",
            sql_types::sql_name(&self.data_type)
        );
        Error::user(SqlState::INVALID_TEXT, message)
            .with_hint(format!("Change the column's type to {wider}."))
    }

    /// Refuses a text that the column would change.
    #[inline(never)]
    pub(super) fn check_text(&self, text: &[u8]) -> Result<()> {
        let is_plain = |text: &[u8]| matches!(text, [b'1'..=b'9', rest @ ..] if rest.iter().all(u8::is_ascii_digit));
        let Some(text) = Some(text).filter(|text| !is_plain(text) || !self.data_type.is_number())
        else {
            return Ok(());
        };
        let text = str::from_utf8(text).unwrap_or_default().trim();
        let is_other_than =
            |words: [&str; 2]| !words.iter().any(|word| text.eq_ignore_ascii_case(word));
        let has_time = || {
            let micros = parse_timestamp(&self.data_type, text, None);
            micros.is_ok_and(|micros| micros.rem_euclid(MICROS_PER_DAY) != 0)
        };
        let loses_zone = || has_zone(text) == Some(true) && !(self.is_utc && text.ends_with('Z'));
        let wider = match &self.data_type {
            _ if text.is_empty() => return Ok(()),
            DataType::Boolean if is_other_than(["true", "false"]) => "text",
            DataType::Date32 | DataType::Timestamp(_, None) if loses_zone() => "timestamptz",
            DataType::Date32 if text.contains(':') && has_time() => "timestamp",
            DataType::Time64(_) if loses_zone() || !starts_with_time(text) => "text",
            DataType::Date32 | DataType::Timestamp(..)
                if !text.contains(|c: char| c.is_ascii_digit())
                    && is_other_than(["infinity", "-infinity"]) =>
            {
                "text"
            }
            number if number.is_number() => match text.as_bytes() {
                [b'0', b'x' | b'X' | b'o' | b'O' | b'b' | b'B', ..] => "text",
                _ if text.contains(|c: char| c.is_ascii_digit()) && is_code(text)
                    || text.contains('_') =>
                {
                    "text"
                }
                _ => return Ok(()),
            },
            _ => return Ok(()),
        };
        Err(self.cut(text, wider))
    }

    /// The same for a value that has a type.
    pub(super) fn check_datum(&self, datum: &Datum<'_>) -> Result<()> {
        let of = &self.data_type;
        let scale = self.numeric_modifier().map(|(_, scale)| scale.max(0) as usize);
        let rounds = |number: &str| {
            scale
                .or(of.is_integer().then_some(0))
                .is_some_and(|scale| fraction_digits(number) > scale)
        };
        let wider = match (datum, of) {
            (Datum::Double(value), DataType::Float32)
                if value.is_finite() && f64::from(*value as f32) != *value =>
            {
                "double precision"
            }
            (Datum::Integer(value), DataType::Float32)
                if *value as f32 as i128 != (*value).into() =>
            {
                "numeric"
            }
            (Datum::Integer(value), DataType::Float64)
                if *value as f64 as i128 != (*value).into() =>
            {
                "numeric"
            }
            (Datum::Double(value), _) if rounds(&value.to_string()) => "numeric",
            (Datum::Real(value), _) if rounds(&value.to_string()) => "numeric",
            (Datum::Decimal(digits), _) if rounds(digits) => "numeric",
            (Datum::Timestamp(.., true), DataType::Date32 | DataType::Timestamp(_, None))
                if !self.is_utc =>
            {
                "timestamptz"
            }
            (Datum::Timestamp(value, ticks, _), DataType::Date32)
                if ticks.timestamp(*value)?.rem_euclid(MICROS_PER_DAY) != 0 =>
            {
                "timestamp"
            }
            (Datum::Timestamp(..), DataType::Time64(_)) => "text",
            (
                Datum::Integer(_) | Datum::Number(_) | Datum::Double(_) | Datum::Decimal(_),
                DataType::Date32
                | DataType::Timestamp(..)
                | DataType::Time64(_)
                | DataType::Boolean,
            ) => "text",
            (Datum::Date(_) | Datum::Time(..) | Datum::Timestamp(..) | Datum::Duration(..), _)
                if of.is_number() =>
            {
                "text"
            }
            _ => return Ok(()),
        };
        Err(self.cut(&datum.to_text()?, wider))
    }

    /// A number whose groups of thousands no option has announced. Only its decimal separator
    /// makes it unambiguous.
    pub(super) fn grouped_number(&self, text: &str, decimal: Option<char>) -> Option<String> {
        let decimal = Some(decimal.unwrap_or('.')).filter(|decimal| text.contains(*decimal))?;
        let mut styles = TextLocale::NUMBER_STYLES
            .iter()
            .filter(|style| style.decimal.unwrap_or('.') == decimal);
        (self.is_inferred && self.data_type.is_number())
            .then(|| styles.find_map(|style| style.plain_number(text.trim())))?
    }
}

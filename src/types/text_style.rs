//! The text forms that `DateStyle`, `IntervalStyle`, `bytea_output` and `extra_float_digits`
//! choose. The default ones are in [`crate::value_text`].

use crate::date_style::DateStyle;
use crate::value_text::{IntColumn, TextColumn, put, write_float};
use arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};

/// The settings that make a [`TextStyle`], in the order of [`TextStyle::parse`].
pub const SETTINGS: [&str; 4] =
    ["intervalstyle", "bytea_output", "extra_float_digits", "datestyle"];

/// How a session wants values printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextStyle {
    pub dates: DateStyle,
    interval: IntervalStyle,
    escapes_bytes: bool,
    /// Added to the digits of a float's type; `None`: the shortest text that reads back the same.
    float_digits: Option<i8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum IntervalStyle {
    #[default]
    Postgres,
    Verbose,
    Standard,
    Iso8601,
}

impl TextStyle {
    /// From the values of [`SETTINGS`].
    pub fn parse([interval, bytes, digits, dates]: [&str; 4]) -> Self {
        let interval = match interval {
            "postgres_verbose" => IntervalStyle::Verbose,
            "sql_standard" => IntervalStyle::Standard,
            "iso_8601" => IntervalStyle::Iso8601,
            _ => IntervalStyle::Postgres,
        };
        TextStyle {
            interval,
            dates: DateStyle::of(dates),
            escapes_bytes: bytes == "escape",
            float_digits: digits.parse().ok().filter(|digits| *digits <= 0),
        }
    }

    /// Whether values of a type print differently than by default.
    pub fn changes(self, of: &DataType) -> bool {
        match of {
            DataType::Interval(_) => self.interval != IntervalStyle::Postgres,
            DataType::Date32 | DataType::Timestamp(..) => !self.dates.is_iso(),
            DataType::Binary => self.escapes_bytes,
            DataType::Float32 | DataType::Float64 => self.float_digits.is_some(),
            DataType::List(element) => self.changes(element.data_type()),
            DataType::Struct(fields) => fields.iter().any(|field| self.changes(field.data_type())),
            _ => false,
        }
    }

    pub(crate) fn write(self, column: &TextColumn<'_>, row: usize, out: &mut Vec<u8>) {
        let rounded = |value: f64, digits: i8, out: &mut Vec<u8>| {
            let digits = (digits + self.float_digits.unwrap_or(0)).max(1) as usize;
            let text = format!("{value:.*e}", digits - 1);
            let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let mantissa = if mantissa.contains('.') {
                mantissa.trim_end_matches('0').trim_end_matches('.')
            } else {
                mantissa
            };
            write_float(value, &format!("{mantissa}e{exponent}"), digits as i32, out);
        };
        match column {
            TextColumn::Interval(values) if self.interval == IntervalStyle::Iso8601 => {
                IntervalFields::of(values.value(row)).iso_8601(out)
            }
            TextColumn::Interval(values) if self.interval == IntervalStyle::Standard => {
                IntervalFields::of(values.value(row)).standard(out)
            }
            TextColumn::Interval(values) if self.interval == IntervalStyle::Verbose => {
                IntervalFields::of(values.value(row)).verbose(out)
            }
            TextColumn::Bytes(values) if self.escapes_bytes => {
                values.get(row).iter().for_each(|byte| match byte {
                    b'\\' => out.extend_from_slice(b"\\\\"),
                    b' '..=b'~' => out.push(*byte),
                    _ => put(out, format_args!("\\{byte:03o}")),
                })
            }
            TextColumn::Float32(values) if self.float_digits.is_some() => {
                rounded(values.value(row).into(), 6, out)
            }
            TextColumn::Float64(values) if self.float_digits.is_some() => {
                rounded(values.value(row), 15, out)
            }
            TextColumn::Date(IntColumn::I32(days), _)
                if !matches!(days[row], i32::MIN | i32::MAX) =>
            {
                self.dates.write(days[row].into(), "", "", out)
            }
            TextColumn::Timestamp(IntColumn::I64(micros), TimeUnit::Microsecond, zone)
                if !matches!(micros[row], i64::MIN | i64::MAX) =>
            {
                self.dates.write_timestamp(micros[row], *zone, out)
            }
            _ => column.write(row, out),
        }
    }
}

impl TextColumn<'_> {
    /// The same column in a session's style.
    pub fn styled(self, style: TextStyle) -> Self {
        let all = |parts: Vec<Self>| parts.into_iter().map(|part| part.styled(style)).collect();
        match self {
            _ if style == TextStyle::default() => self,
            TextColumn::List(lists, element) => {
                TextColumn::List(lists, Box::new(element.styled(style)))
            }
            TextColumn::Map(maps, parts) => TextColumn::Map(maps, all(parts)),
            TextColumn::Range(ranges, bounds) => TextColumn::Range(ranges, all(bounds)),
            TextColumn::Struct(rows, fields) => TextColumn::Struct(rows, all(fields)),
            TextColumn::Interval(_)
            | TextColumn::Bytes(_)
            | TextColumn::Float32(_)
            | TextColumn::Float64(_) => TextColumn::Styled(Box::new(self), style),
            TextColumn::Date(..) | TextColumn::Timestamp(..) if !style.dates.is_iso() => {
                TextColumn::Styled(Box::new(self), style)
            }
            other => other,
        }
    }
}

/// Years, months, days, hours, minutes and microseconds, each with its sign.
struct IntervalFields([i64; 6]);

/// Without a sign, and with at least `width` digits before the point.
fn seconds(micros: i64, width: usize) -> String {
    let text = format!("{:0width$}.{:06}", micros.abs() / 1_000_000, micros.abs() % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn minus(value: i64) -> &'static str {
    if value < 0 { "-" } else { "" }
}

impl IntervalFields {
    fn of(value: IntervalMonthDayNano) -> Self {
        let (months, micros) = (i64::from(value.months), value.nanoseconds / 1000);
        IntervalFields([
            months / 12,
            months % 12,
            value.days.into(),
            micros / 3_600_000_000,
            micros / 60_000_000 % 60,
            micros % 60_000_000,
        ])
    }

    /// `P1Y2M3DT4H5M6S`.
    fn iso_8601(&self, out: &mut Vec<u8>) {
        let (is_zero, micros) = (self.0 == [0; 6], self.0[5]);
        out.push(b'P');
        for (at, (value, unit)) in self.0.iter().zip("YMDHM".chars()).enumerate() {
            if at == 3 && (is_zero || self.0[3..] != [0; 3]) {
                out.push(b'T');
            }
            if *value != 0 {
                put(out, format_args!("{value}{unit}"));
            }
        }
        if is_zero || micros != 0 {
            put(out, format_args!("{}{}S", minus(micros), seconds(micros, 1)));
        }
    }

    /// `1-2`, `3 4:05:06`, or all parts with their signs where the standard has no form.
    fn standard(&self, out: &mut Vec<u8>) {
        let [years, months, days, hours, minutes, micros] = self.0;
        let (is_negative, is_positive) =
            (self.0.iter().any(|value| *value < 0), self.0.iter().any(|value| *value > 0));
        let (has_months, has_time) = (years != 0 || months != 0, self.0[2..] != [0; 4]);
        let (calendar, clock) = (
            format!("{}-{}", years.abs(), months.abs()),
            format!("{}:{:02}:{}", hours.abs(), minutes.abs(), seconds(micros, 2)),
        );
        let (sign, whole) =
            (|sum: i64| if sum < 0 { '-' } else { '+' }, if is_negative { "-" } else { "" });
        match () {
            () if !is_negative && !is_positive => out.push(b'0'),
            () if is_negative && is_positive || has_months && has_time => {
                put(
                    out,
                    format_args!(
                        "{}{calendar} {days:+} {}{clock}",
                        sign(years + months),
                        sign(hours + minutes + micros)
                    ),
                );
            }
            () if has_months => put(out, format_args!("{whole}{calendar}")),
            () if days != 0 => put(out, format_args!("{days} {clock}")),
            () => put(out, format_args!("{whole}{clock}")),
        }
    }

    /// `@ 1 year 2 mons ago`: signs are relative to the first part.
    fn verbose(&self, out: &mut Vec<u8>) {
        let Some(first) = self.0.iter().find(|value| **value != 0).map(|value| value.signum())
        else {
            return out.extend_from_slice(b"@ 0");
        };
        out.push(b'@');
        for (value, unit) in self
            .0
            .iter()
            .map(|value| value * first)
            .zip(["year", "mon", "day", "hour", "min"])
            .filter(|(value, _)| *value != 0)
        {
            put(out, format_args!(" {value} {unit}{}", if value == 1 { "" } else { "s" }));
        }
        let micros = self.0[5] * first;
        if micros != 0 {
            put(
                out,
                format_args!(
                    " {}{} sec{}",
                    minus(micros),
                    seconds(micros, 1),
                    if micros.abs() == 1_000_000 { "" } else { "s" }
                ),
            );
        }
        if first < 0 {
            out.extend_from_slice(b" ago");
        }
    }
}

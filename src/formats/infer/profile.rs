//! The kinds of values that one field has had, and the SQL type that holds them all.

use crate::convert::inferred::{has_zone, is_code};
use crate::convert::locale::{DateEvidence, TextLocale, day_and_month, short_year};
use crate::convert::{Datum, shown};
use arrow::datatypes::DataType;
use eddyline_types::date_style::DateOrder;
use eddyline_types::time_parse::{parse_time, parse_timestamp};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// Longer text is not tried as a date or a number.
const MAX_SCALAR_BYTES: usize = 80;
/// Each type holds the values of those before it.
const WIDENINGS: [&[&str]; 2] = [
    &["smallint", "integer", "bigint", "real", "double precision", "numeric"],
    &["date", "timestamp", "timestamptz"],
];

#[derive(Default)]
pub(crate) struct FieldProfile {
    pub name: String,
    /// It becomes a column.
    pub is_kept: bool,
    pub dates: DateEvidence,
    /// The type in a file's own schema.
    declared: Option<String>,
    /// By SQL type: the number of values, and the first one.
    kinds: BTreeMap<&'static str, (u64, String)>,
    /// A bit for each number style under which some number is invalid, and under which some number
    /// is no `bigint`.
    invalid_styles: u8,
    wide_styles: u8,
    /// The last number that ruled a style out.
    styled_example: String,
    /// JSON strings that hold a number.
    quoted_numbers: u64,
    /// The first date with a year of two digits.
    short_year: Option<String>,
}

fn temporal_type(text: &str) -> Option<&'static str> {
    let lower = text.to_ascii_lowercase();
    let is_iso = matches!(text.as_bytes(), [b'0'..=b'9', _, _, _, mark @ (b'-' | b'/' | b'.'), _, a, b, ..] if a == mark || b == mark);
    let zone = has_zone(text);
    let has_zone = zone == Some(true);
    if !is_iso
        && day_and_month(text.as_bytes()).is_none()
        && !MONTHS.iter().any(|month| lower.contains(month))
    {
        let is_clock = matches!(text.as_bytes(), [_, b':', _, _, ..] | [_, _, b':', _, _, ..]);
        return (is_clock && !has_zone && parse_time(&DataType::Utf8, text).is_ok())
            .then_some("time");
    }
    [DateOrder::Mdy, DateOrder::Dmy]
        .into_iter()
        .find(|order| order.scope(|| parse_timestamp(&DataType::Utf8, text, None)).is_ok())?;
    Some(if has_zone { "timestamptz" } else { zone.map_or("date", |_| "timestamp") })
}

fn wider<'t>(a: &'t str, b: &'t str) -> Option<&'t str> {
    let rank = |chain: &[&str], of: &str| chain.iter().position(|known| *known == of);
    if a == b {
        Some(a)
    } else {
        WIDENINGS.iter().find_map(|chain| Some(chain[rank(chain, a)?.max(rank(chain, b)?)]))
    }
}

impl FieldProfile {
    pub fn new(name: &str) -> Self {
        FieldProfile { name: name.to_owned(), ..FieldProfile::default() }
    }

    fn count(&mut self, kind: &'static str, text: &str) {
        self.is_kept = true;
        self.kinds.entry(kind).or_insert_with(|| (0, shown(text.as_bytes()).into_owned())).0 += 1;
    }

    /// Returns whether the text is a number in any of the styles.
    fn try_number(&mut self, text: &str, styles: &[TextLocale]) -> bool {
        if styles.is_empty()
            || is_code(text)
            || !text.starts_with(|c: char| c.is_ascii_digit() || "+-.,".contains(c))
        {
            return false;
        }
        if text.parse::<i64>().is_ok() {
            return true;
        }
        let mut invalid = 0u8;
        for (at, style) in styles.iter().enumerate() {
            match style.plain_number(text) {
                Some(plain) => {
                    self.wide_styles |=
                        u8::from(plain.parse::<i64>().is_err() || text.ends_with('.')) << at
                }
                None => invalid |= 1 << at,
            }
        }
        let is_number = (invalid.count_ones() as usize) < styles.len();
        if is_number && invalid & !self.invalid_styles != 0 {
            self.invalid_styles |= invalid;
            text.clone_into(&mut self.styled_example);
        }
        is_number
    }

    pub fn add_text(&mut self, text: &str, styles: &[TextLocale]) {
        let kind = if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
            "boolean"
        } else if text.len() > MAX_SCALAR_BYTES || !text.bytes().any(|byte| byte.is_ascii_digit()) {
            "text"
        } else if self.try_number(text, styles) {
            "numeric"
        } else {
            self.dates.observe(text);
            self.short_year =
                self.short_year.take().or_else(|| short_year(text).map(|_| text.to_owned()));
            temporal_type(text).unwrap_or("text")
        };
        self.count(kind, text);
    }

    pub fn add_datum(&mut self, datum: &Datum<'_>, styles: &[TextLocale]) {
        self.is_kept = true;
        let kind = match datum {
            Datum::Null => return,
            Datum::Quoted(text) => {
                self.quoted_numbers += u64::from(styles.is_empty() && text.parse::<f64>().is_ok());
                return self.add_text(text, styles);
            }
            Datum::Boolean(_) => "boolean",
            Datum::Integer(_) => "numeric",
            Datum::Number(text) if text.parse::<i64>().is_ok() => "numeric",
            Datum::Number(_) | Datum::Real(_) | Datum::Double(_) | Datum::Decimal(_) => {
                self.wide_styles = u8::MAX;
                "numeric"
            }
            Datum::Json(_) | Datum::Document(_) | Datum::List(_) | Datum::Record(_) => "jsonb",
            Datum::Text(_) | Datum::Symbol(..) => "text",
            Datum::Bytes(_) => "bytea",
            Datum::Uuid(_) => "uuid",
            Datum::Date(_) => "date",
            Datum::Time(..) => "time",
            Datum::Timestamp(.., true) => "timestamptz",
            Datum::Timestamp(..) => "timestamp",
            Datum::Duration(..) | Datum::Interval(_) => "interval",
        };
        let example = if self.kinds.contains_key(kind) { None } else { datum.to_text().ok() };
        self.count(kind, &example.unwrap_or_default());
    }

    /// An empty type stands for a column of nulls.
    pub fn declare(&mut self, of: String) -> Result<()> {
        self.is_kept = true;
        let Some(known) = self.declared.as_ref().filter(|known| **known != of && !of.is_empty())
        else {
            self.declared = self.declared.take().or(Some(of).filter(|of| !of.is_empty()));
            return Ok(());
        };
        let [a, b] =
            [known, &of].map(|name| name.split('(').next().unwrap_or_default().to_lowercase());
        let conflict = || {
            Error::user(
                SqlState::DATATYPE_MISMATCH,
                format!("column \"{}\" is {known} in one file and {of} in another", self.name),
            )
        };
        // A `real` would round large integers.
        self.declared =
            Some(wider(&a, &b).ok_or_else(conflict)?.replace("real", "double precision"));
        Ok(())
    }

    fn common_kind(&self) -> &'static str {
        let common = self.kinds.keys().copied().reduce(|a, b| wider(a, b).unwrap_or("text"));
        if self.kinds.contains_key("jsonb") { "jsonb" } else { common.unwrap_or("text") }
    }

    /// Whether a text is of the kind of its values. `None`: those are text.
    pub fn could_hold(&self, text: &str, styles: &[TextLocale]) -> Option<bool> {
        let mut other = FieldProfile::default();
        other.add_text(text, styles);
        (self.common_kind() != "text" && !text.is_empty())
            .then(|| wider(self.common_kind(), other.common_kind()).is_some())
    }

    /// Its type, if all values are numbers in a style.
    pub fn number_type(&self, style: usize) -> Option<&'static str> {
        let is_valid = self.common_kind() == "numeric" && self.invalid_styles & 1 << style == 0;
        is_valid.then_some(if self.wide_styles & 1 << style == 0 { "bigint" } else { "numeric" })
    }

    pub fn sql_type(&self, style: usize) -> &str {
        match (&self.declared, self.common_kind()) {
            (Some(declared), _) => declared,
            (None, "numeric") => self.number_type(style).unwrap_or("text"),
            (None, other) => other,
        }
    }

    /// The value that makes a column text, if most have another type.
    pub fn why_text(&self) -> Option<String> {
        if self.kinds.get("text").is_some_and(|(count, _)| *count == self.quoted_numbers) {
            return Some(format!(
                "column \"{}\" is text, because its numbers are in quotes",
                self.name
            ));
        }
        let (usual, _) = self
            .kinds
            .iter()
            .rev()
            .max_by_key(|(_, (count, _))| count)
            .filter(|(kind, _)| **kind != "text")?;
        let odd = self
            .kinds
            .iter()
            .find(|(kind, _)| wider(kind, usual).is_none())
            .map_or(&self.styled_example, |(_, (_, example))| example);
        Some(format!(
            "column \"{}\" is text, not {usual}, because of the value \"{odd}\"",
            self.name
        ))
    }

    /// A remark on years whose century is a guess.
    pub fn century_note(&self) -> Option<String> {
        Some(format!(
            "column \"{}\" has years of two digits, as in \"{}\", which are read as 1970 to 2069; the \
             option century_start changes that",
            self.name,
            self.short_year.as_ref()?
        ))
    }

    /// A remark on numbers that may stand for dates.
    pub fn serial_date_note(&self) -> Option<String> {
        let is_about_time = self
            .name
            .split('_')
            .any(|word| ["date", "day", "time", "timestamp", "at"].contains(&word));
        self.kinds
            .get("numeric")?
            .1
            .parse::<f64>()
            .ok()
            .filter(|days| is_about_time && (20_000.0..60_000.0).contains(days))?;
        Some(format!(
            "column \"{}\" may hold spreadsheet dates, which count days from 1899-12-30",
            self.name
        ))
    }

    pub fn ambiguous_number(&self) -> Error {
        let message = format!(
            "the separator is ambiguous in \"{}\" of column \"{}\"",
            self.styled_example, self.name
        );
        Error::user(SqlState::INVALID_TEXT, message)
            .with_hint("Set the option decimal_separator to '.' or ','.")
    }
}

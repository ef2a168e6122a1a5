//! `to_char` for timestamps and intervals.

use super::Overload;
use super::kernel::{Interval, Text, Timestamp, Timestamptz, functions};
use super::time_template::{DAY, DAYS, MONTHS, ROMAN, SECOND, TimeToken, first_day, template};
use arrow::datatypes::IntervalMonthDayNano;
use eddyline_types::time_zone::{Zone, offset_text};
use eddyline_types::value_text::civil_from_days;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;

/// The fields of a timestamp or interval.
struct TimeFields {
    year: i64,
    month: i64,
    day: i64,
    micros: i64,
    /// Days since 1970; `None` for an interval.
    date: Option<i64>,
    /// The time zone and the instant, for `timestamptz`.
    zone: Option<(Zone, i64)>,
}

impl TimeFields {
    fn of_moment(time: i64, zone: Option<Zone>) -> Self {
        let (time, zone) =
            (zone.map_or(time, |zone| zone.to_local(time)), zone.map(|zone| (zone, time)));
        let days = time.div_euclid(DAY);
        let (year, month, day) = civil_from_days(days);
        TimeFields {
            year,
            month: month.into(),
            day: day.into(),
            micros: time.rem_euclid(DAY),
            date: Some(days),
            zone,
        }
    }

    fn offset(&self) -> i32 {
        self.zone.map_or(0, |(zone, instant)| zone.offset_at(instant))
    }

    fn of_interval(value: IntervalMonthDayNano) -> Self {
        let months = i64::from(value.months);
        TimeFields {
            year: months / 12,
            month: months % 12,
            day: value.days.into(),
            micros: value.nanoseconds / 1000,
            date: None,
            zone: None,
        }
    }

    /// Monday is 1.
    fn weekday(&self) -> i64 {
        (self.date.unwrap_or(0) + 3).rem_euclid(7) + 1
    }

    /// Year, week and day of the ISO calendar.
    fn iso(&self) -> (i64, i64, i64) {
        let days = self.date.unwrap_or(0);
        let thursday = days + 4 - self.weekday();
        let year = civil_from_days(thursday).0;
        let fourth = first_day(year) + 3;
        let monday = fourth - (fourth + 3).rem_euclid(7);
        (year, (days - monday) / 7 + 1, days - monday + 1)
    }
}

fn shown_year(year: i64) -> i64 {
    if year > 0 { year } else { 1 - year }
}

pub(super) fn ordinal(number: &str, large: bool) -> &'static str {
    let teen = number.len() > 1 && number.as_bytes()[number.len() - 2] == b'1';
    let ending = match number.as_bytes().last() {
        Some(b'1') if !teen => "st",
        Some(b'2') if !teen => "nd",
        Some(b'3') if !teen => "rd",
        _ => "th",
    };
    match (ending, large) {
        (small, false) => small,
        ("st", _) => "ST",
        ("nd", _) => "ND",
        ("rd", _) => "RD",
        _ => "TH",
    }
}

fn format(fields: &TimeFields, items: &[TimeToken]) -> Result<String> {
    let mut out = String::with_capacity(items.len() * 4);
    for item in items {
        match item {
            TimeToken::Text(text) => out.push_str(text),
            TimeToken::Field { name, small, plain, ordinal: th } => {
                let text = field(fields, name, *plain)?;
                let text = if *small { Cow::Owned(text.to_lowercase()) } else { text };
                out.push_str(&text);
                if let Some(large) = th {
                    out.push_str(ordinal(&text, *large));
                }
            }
        }
    }
    Ok(out)
}

/// Whether an interval has this field.
fn is_interval_field(name: &str) -> bool {
    const FIELDS: [&str; 19] = [
        "HH24", "HH12", "HH", "MI", "SS", "MS", "US", "SSSS", "SSSSS", "DD", "DDD", "MM", "CC",
        "Q", "RM", "AM", "PM", "A.M.", "P.M.",
    ];
    FIELDS.contains(&name) || name.starts_with(['Y', 'F'])
}

/// A field before it is padded to its width, which FM prevents.
enum FieldValue {
    Number(i64, usize),
    Word(String, usize),
    Exact(Cow<'static, str>),
}

fn field(f: &TimeFields, name: &str, plain: bool) -> Result<Cow<'static, str>> {
    if f.date.is_none() && !is_interval_field(name) {
        return Err(Error::user(
            SqlState::INVALID_DATETIME,
            "invalid format specification for an interval value",
        )
        .with_hint("Intervals are not tied to specific calendar dates."));
    }
    Ok(match date_field(f, name).unwrap_or_else(|| time_field(f, name)) {
        FieldValue::Number(value, width) => {
            let width = if plain { 0 } else { width + usize::from(value < 0) };
            format!("{value:0width$}").into()
        }
        FieldValue::Word(word, _) if plain => word.into(),
        FieldValue::Word(word, width) => format!("{word:<width$}").into(),
        FieldValue::Exact(text) => text,
    })
}

/// `word`, with dots if the field's name has them.
fn dotted(name: &str, word: &'static str) -> FieldValue {
    FieldValue::Exact(if name.contains('.') {
        Cow::Owned(format!("{}.{}.", &word[..1], &word[1..]))
    } else {
        Cow::Borrowed(word)
    })
}

/// `None` for a field of the time or the zone.
fn date_field(f: &TimeFields, name: &str) -> Option<FieldValue> {
    let number = FieldValue::Number;
    let word = |word: &str, width: usize| FieldValue::Word(word.to_owned(), width);
    let exact = |text: String| FieldValue::Exact(text.into());
    let month = MONTHS[(f.month - 1).clamp(0, 11) as usize];
    let day = DAYS[f.weekday() as usize % 7];
    let year = if f.date.is_some() { shown_year(f.year) } else { f.year };
    Some(match name {
        "AD" | "BC" | "A.D." | "B.C." => dotted(name, if f.year <= 0 { "BC" } else { "AD" }),
        "YYYY" => number(year, 4),
        "YYY" => number(year % 1000, 3),
        "YY" => number(year % 100, 2),
        "Y" => number(year % 10, 1),
        "Y,YYY" => exact(format!("{},{:03}", year / 1000, year % 1000)),
        "IYYY" => number(shown_year(f.iso().0), 4),
        "IYY" => number(shown_year(f.iso().0) % 1000, 3),
        "IY" => number(shown_year(f.iso().0) % 100, 2),
        "I" => number(shown_year(f.iso().0) % 10, 1),
        "MM" => number(f.month, 2),
        "MONTH" => word(&month.to_uppercase(), 9),
        "Month" => word(month, 9),
        "MON" => word(&month[..3].to_uppercase(), 3),
        "Mon" => word(&month[..3], 3),
        "DAY" => word(&day.to_uppercase(), 9),
        "Day" => word(day, 9),
        "DY" => word(&day[..3].to_uppercase(), 3),
        "Dy" => word(&day[..3], 3),
        "DDD" => match f.date {
            Some(days) => number(days - first_day(f.year) + 1, 3),
            None => number((f.year * 12 + f.month) * 30 + f.day, 3),
        },
        "IDDD" => number(f.iso().2, 3),
        "DD" => number(f.day, if f.day < 0 { 1 } else { 2 }),
        "D" => number(f.weekday() % 7 + 1, 1),
        "ID" => number(f.weekday(), 1),
        "WW" => number((f.date.unwrap_or(0) - first_day(f.year)) / 7 + 1, 2),
        "IW" => number(f.iso().1, 2),
        "W" => number((f.day - 1) / 7 + 1, 1),
        "CC" if f.date.is_none() => number(f.year / 100, 2),
        "CC" => number(if f.year > 0 { (f.year - 1) / 100 + 1 } else { f.year / 100 - 1 }, 2),
        "J" => exact((f.date.unwrap_or(0) + 2_440_588).to_string()),
        "Q" => exact(((f.month - 1) / 3 + 1).to_string()),
        "RM" if f.month == 0 => word(["I", "", "XII"][(f.year.signum() + 1) as usize], 4),
        "RM" => word(
            ROMAN[(if f.month < 0 { f.month } else { f.month - 1 }).rem_euclid(12) as usize],
            4,
        ),
        _ => return None,
    })
}

fn time_field(f: &TimeFields, name: &str) -> FieldValue {
    let number = FieldValue::Number;
    let exact = |text: String| FieldValue::Exact(text.into());
    let time = f.micros;
    let hour = time / SECOND / 3600;
    match name {
        "AM" | "PM" | "A.M." | "P.M." => {
            dotted(name, if hour.rem_euclid(24) >= 12 { "PM" } else { "AM" })
        }
        "HH24" => number(hour, 2),
        "HH12" | "HH" => number(if hour % 12 == 0 { 12 } else { hour % 12 }, 2),
        "MI" => number(time / SECOND / 60 % 60, 2),
        "SS" => number(time / SECOND % 60, 2),
        "MS" => exact(format!("{:03}", time % SECOND / 1000)),
        "US" => exact(format!("{:06}", time % SECOND)),
        "SSSS" | "SSSSS" => exact((time / SECOND).to_string()),
        "TZ" => {
            let abbreviation = f.zone.map(|(zone, instant)| zone.abbreviation_at(instant));
            FieldValue::Exact(abbreviation.unwrap_or_default().into())
        }
        "OF" => exact(offset_text(f.offset() / 60 * 60)),
        "TZH" => exact(offset_text(f.offset())[..3].to_owned()),
        "TZM" => exact(format!("{:02}", f.offset().abs() / 60 % 60)),
        // FF1 to FF6.
        fraction => {
            let digits: usize = fraction[2..].parse().unwrap_or(6);
            exact(format!("{:06}", time % SECOND)[..digits].to_owned())
        }
    }
}

fn infinite(time: i64) -> bool {
    matches!(time, i64::MIN | i64::MAX)
}

/// Formats a timestamp. Consecutive rows often share a day, so the last result of a date-only
/// template is cached.
fn moment_text(time: i64, zone: Option<Zone>, pattern: &str) -> Result<Option<String>> {
    thread_local! {
        static LAST_DAY: std::cell::RefCell<(String, i64, String)> = Default::default();
    }
    if infinite(time) || pattern.is_empty() {
        return Ok(None);
    }
    let day = zone.map_or(time, |zone| zone.to_local(time)).div_euclid(DAY);
    LAST_DAY.with_borrow_mut(|last| {
        if last.1 == day && last.0 == pattern {
            return Ok(Some(last.2.clone()));
        }
        let items = template(pattern);
        let text = format(&TimeFields::of_moment(time, zone), &items)?;
        let is_of_date = |name: &str| {
            name.starts_with(['Y', 'D', 'I', 'W', 'Q', 'J', 'C', 'R'])
                || ["MM", "MON", "Mon", "MONTH", "Month"].contains(&name)
        };
        if items
            .iter()
            .all(|item| !matches!(item, TimeToken::Field { name, .. } if !is_of_date(name)))
        {
            *last = (pattern.to_owned(), day, text.clone());
        }
        Ok(Some(text))
    })
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "to_char"(time: Timestamp, pattern: Text) -> Text { moment_text(time, None, pattern)? }
        "to_char"(time: Timestamptz, pattern: Text) -> Text { moment_text(time, Some(Zone::UTC), pattern)? }
        "to_char"(value: Interval, pattern: Text) -> Text {
            if pattern.is_empty() { None } else { Some(format(&TimeFields::of_interval(value), &template(pattern))?) }
        }
        "eddy_to_char"(time: Timestamptz, pattern: Text, zone: Text) -> Text { moment_text(time, Some(Zone::named(zone)?), pattern)? }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> i64 {
        use arrow::array::AsArray;
        let column =
            eddyline_types::value_parse::parse_column(&crate::pg_types::TIMESTAMP, &[Some(text)])
                .unwrap();
        column.as_primitive::<arrow::datatypes::TimestampMicrosecondType>().value(0)
    }

    fn text(time: &str, pattern: &str) -> String {
        format(&TimeFields::of_moment(at(time), None), &template(pattern)).unwrap()
    }

    #[test]
    fn times_are_written_as_in_postgres() {
        for (pattern, expected) in [
            ("YYYY-MM-DD", "2015-07-05"),
            ("HH24:MI:SS.MS", "14:03:09.250"),
            ("HH12:MI AM", "02:03 PM"),
            ("FMDD.FMMM.YY", "5.7.15"),
            ("Dy, DD Mon YYYY", "Sun, 05 Jul 2015"),
            ("Month|", "July     |"),
            ("FMMonth|", "July|"),
            ("\"year\" YYYY", "year 2015"),
            ("yyyy-mm-dd hh24", "2015-07-05 14"),
            ("DDD D Q SSSS US", "186 1 3 50589 250000"),
            ("FMDDth p.m. FF2 RM|", "5th p.m. 25 VII |"),
            ("IYYY-IW-ID CC J", "2015-27-7 21 2457209"),
            ("ü", "ü"),
        ] {
            assert_eq!(text("2015-07-05 14:03:09.25", pattern), expected, "{pattern}");
        }
        assert_eq!((ordinal("11", true), ordinal("22", false)), ("TH", "nd"));
    }
}

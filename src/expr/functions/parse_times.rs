//! `to_timestamp` and `to_date`: parses strings with date/time templates.

use super::Overload;
use super::kernel::{Date, Text, Timestamptz, functions};
use super::time_template::{DAY, DAYS, MONTHS, ROMAN, SECOND, TimeToken, first_day, template};
use eddyline_types::time_parse::days_from_civil;
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};

/// The fields found in an input string.
#[derive(Default)]
struct ParsedTimeFields {
    year: Option<i64>,
    iso_year: Option<i64>,
    century: Option<i64>,
    is_short_year: bool,
    before_christ: bool,
    month: Option<i64>,
    day: Option<i64>,
    of_year: Option<i64>,
    julian: Option<i64>,
    week: Option<i64>,
    iso_week: Option<i64>,
    of_month: Option<i64>,
    weekday: Option<i64>,
    hour: Option<i64>,
    is_twelve: bool,
    afternoon: Option<bool>,
    minute: i64,
    second: i64,
    micros: i64,
    of_day: Option<i64>,
    is_west: bool,
    /// Input is left over, or ends before the template.
    is_partial: bool,
    zone_hours: i64,
    zone_minutes: i64,
}

fn invalid(message: String) -> Error {
    Error::user(SqlState::INVALID_DATETIME, message)
}

/// The width of a numeric field that another one follows directly.
fn width(name: &str) -> usize {
    match name {
        "YYYY" | "IYYY" => 4,
        "YYY" | "IYY" | "DDD" | "IDDD" | "MS" => 3,
        "US" | "SSSS" | "SSSSS" => 6,
        "Y" | "I" | "D" | "ID" | "W" | "Q" => 1,
        "J" => 7,
        name if name.starts_with("FF") => name[2..].parse().unwrap_or(6),
        _ => 2,
    }
}

fn is_number(item: Option<&TimeToken>) -> bool {
    match item {
        Some(TimeToken::Field { name, .. }) => {
            !name.contains('.')
                && !matches!(
                    *name,
                    "AD" | "AM"
                        | "BC"
                        | "PM"
                        | "DAY"
                        | "Day"
                        | "DY"
                        | "Dy"
                        | "MONTH"
                        | "Month"
                        | "MON"
                        | "Mon"
                        | "RM"
                        | "TZ"
                        | "TZH"
                        | "OF"
                )
        }
        Some(TimeToken::Text(text)) => text.starts_with(|c: char| c.is_ascii_digit()),
        None => false,
    }
}

fn one_of(rest: &mut &str, words: &[&str], letters: Option<usize>, name: &str) -> Result<i64> {
    for (i, word) in words.iter().enumerate() {
        let word = &word[..letters.unwrap_or(word.len()).min(word.len())];
        if rest.get(..word.len()).is_some_and(|r| r.eq_ignore_ascii_case(word)) {
            *rest = &rest[word.len()..];
            return Ok(i as i64);
        }
    }
    let shown: String = rest.chars().take_while(|c| !c.is_whitespace()).collect();
    Err(invalid(format!("invalid value \"{shown}\" for \"{name}\""))
        .with_detail("The given value did not match any of the allowed values for this field."))
}

fn read(text: &str, items: &[TimeToken]) -> Result<ParsedTimeFields> {
    let mut found = ParsedTimeFields::default();
    let mut rest = text.trim_start();
    for (i, item) in items.iter().enumerate() {
        let (name, plain, th) = match item {
            TimeToken::Text(text) => {
                rest = after_literal(rest, text, items.get(i + 1));
                continue;
            }
            TimeToken::Field { name, plain, ordinal, .. } => (*name, *plain, ordinal.is_some()),
        };
        rest = rest.trim_start();
        if rest.is_empty() {
            found.is_partial = true;
            break;
        }
        if read_word(&mut rest, name, &mut found)? {
            continue;
        }
        let limit = if is_number(items.get(i + 1)) && !plain || matches!(name, "MS" | "US") {
            width(name)
        } else if name.starts_with("FF") {
            width("US")
        } else {
            usize::MAX
        };
        let signed = rest.starts_with(['-', '+']) && (name == "TZH" || name.starts_with('Y'));
        let digits =
            rest[usize::from(signed)..].bytes().take(limit).take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits + usize::from(signed));
        let value: i64 = number.parse().map_err(|_| {
            let shown: String = rest.chars().take(width(name)).collect();
            invalid(format!("invalid value \"{shown}\" for \"{name}\""))
                .with_detail("Value must be an integer.")
        })?;
        rest = after;
        if value.abs() > i64::from(i32::MAX) || (name.starts_with("TZ") && value.abs() > 59) {
            return Err(Error::user(
                SqlState::DATETIME_OVERFLOW,
                format!("value for \"{name}\" in source string is out of range"),
            ));
        }
        found.take(name, value, digits);
        found.is_west |= name == "TZH" && number.starts_with('-');
        if name == "Y,YYY"
            && let Some(after) = rest.strip_prefix(',')
        {
            let end = after.bytes().take(3).take_while(u8::is_ascii_digit).count();
            found.year = Some(value * 1000 + after[..end].parse::<i64>().unwrap_or(0));
            rest = &after[end..];
        }
        if th {
            rest = rest.get(2..).unwrap_or("");
        }
    }
    found.is_partial |= !rest.trim().is_empty();
    Ok(found)
}

/// Skips the input that matches a literal of the template. `following` comes after the literal.
fn after_literal<'a>(mut rest: &'a str, literal: &str, following: Option<&TimeToken>) -> &'a str {
    for c in literal.chars() {
        if c.is_whitespace() || c.is_ascii_punctuation() {
            // Any separator or white space matches a separator of the template.
            let next = rest.trim_start();
            rest = match next.chars().next() {
                Some(s)
                    if s.is_ascii_punctuation()
                        && !(matches!(s, '-' | '+') && is_signed(following)) =>
                {
                    &next[1..]
                }
                _ => next,
            };
        } else if let Some(s) = rest.chars().next() {
            rest = &rest[s.len_utf8()..];
        }
    }
    rest
}

/// Reads a field that is written in letters. Returns false for any other field.
fn read_word(rest: &mut &str, name: &str, found: &mut ParsedTimeFields) -> Result<bool> {
    match name {
        "AM" | "PM" | "A.M." | "P.M." => {
            let words: &[&str] = if name.contains('.') { &["a.m.", "p.m."] } else { &["am", "pm"] };
            found.afternoon = Some(one_of(rest, words, None, name)? == 1);
            found.is_twelve = true;
        }
        "AD" | "BC" | "A.D." | "B.C." => {
            let words: &[&str] = if name.contains('.') { &["a.d.", "b.c."] } else { &["ad", "bc"] };
            found.before_christ = one_of(rest, words, None, name)? == 1;
        }
        "MONTH" | "Month" => {
            found.month = Some(one_of(rest, &MONTHS, None, name)? + 1);
        }
        "MON" | "Mon" => {
            found.month = Some(one_of(rest, &MONTHS, Some(3), name)? + 1);
        }
        "DAY" | "Day" => {
            one_of(rest, &DAYS, None, name)?;
        }
        "DY" | "Dy" => {
            one_of(rest, &DAYS, Some(3), name)?;
        }
        "RM" => {
            // Longer numerals first.
            let order = [7, 2, 6, 11, 1, 3, 5, 8, 10, 0, 4, 9];
            let words = order.map(|i: usize| ROMAN[i]);
            found.month = Some(order[one_of(rest, &words, None, name)? as usize] as i64 + 1);
        }
        "TZ" | "OF" => {
            let template = if name == "TZ" { "TZ" } else { "OF" };
            return Err(Error::unsupported(format!(
                "formatting field \"{template}\" is only supported in to_char"
            )));
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The result of matching a template against a whole string.
#[derive(Clone, Copy)]
pub(super) struct TemplateValue {
    pub has_date: bool,
    pub has_time: bool,
    /// The wall-clock time.
    pub micros: i64,
    /// Seconds east of Greenwich.
    pub offset: Option<i32>,
}

pub(super) fn read_whole(text: &str, pattern: &str) -> Result<TemplateValue> {
    let items = template(pattern);
    let found = read(text, &items)?;
    if found.is_partial {
        return Err(invalid(format!("input string \"{text}\" does not match the datetime format")));
    }
    let has = |test: &dyn Fn(&str) -> bool| {
        items.iter().any(|item| matches!(item, TimeToken::Field { name, .. } if test(name)))
    };
    let is_time = |name: &str| {
        ["HH", "MI", "SS", "MS", "US", "FF", "AM", "PM", "A.M", "P.M"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    Ok(TemplateValue {
        has_date: has(&|name| !is_time(name) && !name.starts_with("TZ")),
        has_time: has(&is_time),
        micros: found.moment(text)? + found.offset() * SECOND,
        offset: has(&|name| name.starts_with("TZ")).then_some(found.offset() as i32),
    })
}

fn is_signed(item: Option<&TimeToken>) -> bool {
    matches!(item, Some(TimeToken::Field { name: "TZH", .. }))
}

impl ParsedTimeFields {
    fn take(&mut self, name: &str, value: i64, digits: usize) {
        // A short year means the one nearest to 2020.
        let full = |value: i64, digits: usize| match digits {
            4.. => value,
            _ if value < 70 => value + 2000,
            _ if value < 100 => value + 1900,
            _ if value < 520 => value + 2000,
            _ if value < 1000 => value + 1000,
            _ => value,
        };
        match name {
            "YYYY" => self.year = Some(value),
            "YYY" | "YY" | "Y" => {
                self.year = Some(full(value, digits));
                self.is_short_year = digits <= 2;
            }
            "IYYY" => self.iso_year = Some(value),
            "IYY" | "IY" | "I" => self.iso_year = Some(full(value, digits)),
            "CC" => self.century = Some(value),
            "MM" => self.month = Some(value),
            "DD" => self.day = Some(value),
            "DDD" | "IDDD" => self.of_year = Some(value),
            "D" => self.weekday = Some((value + 5) % 7 + 1),
            "ID" => self.weekday = Some(value),
            "WW" => self.week = Some(value),
            "IW" => self.iso_week = Some(value),
            "W" => self.of_month = Some(value),
            "J" => self.julian = Some(value),
            "HH24" => self.hour = Some(value),
            "HH12" | "HH" => {
                self.hour = Some(value);
                self.is_twelve = true;
            }
            "MI" => self.minute = value,
            "SS" => self.second = value,
            "SSSS" | "SSSSS" => self.of_day = Some(value),
            "TZH" => self.zone_hours = value,
            "TZM" => self.zone_minutes = value,
            // A fraction has as many digits as are written.
            "MS" | "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
                let step = 10i64.pow(6 - width(name) as u32);
                self.micros =
                    (value * 10i64.pow(6 - digits.min(6) as u32) + step / 2) / step * step;
            }
            _ => {}
        }
    }

    fn days(&self, text: &str) -> Result<i64> {
        let wrong = || {
            Error::user(
                SqlState::DATETIME_OVERFLOW,
                format!("date/time field value out of range: \"{text}\""),
            )
        };
        if let Some(julian) = self.julian {
            return Ok(julian - 2_440_588);
        }
        let mut year = self.year.unwrap_or(if self.before_christ { 1 } else { 0 });
        if let Some(century) = self.century {
            year = if self.year.is_some() && self.is_short_year {
                (century - 1) * 100 + year % 100
            } else if self.year.is_none() {
                (century - 1) * 100 + 1
            } else {
                year
            };
        }
        if self.before_christ {
            year = -year;
        }
        year += i64::from(year < 0);
        if let (Some(year), of_week) =
            (self.iso_year.or(self.iso_week.and(self.year)), self.weekday.unwrap_or(1))
        {
            let fourth = first_day(year) + 3;
            let monday = fourth - (fourth + 3).rem_euclid(7);
            if let Some(week) = self.iso_week {
                return Ok(monday + (week - 1) * 7 + of_week - 1);
            }
            if let Some(day) = self.of_year {
                return Ok(monday + day - 1);
            }
        }
        let year = self.iso_year.unwrap_or(year);
        // The default date is the first day of 1 BC.
        let first = first_day(year);
        if let Some(of_year) = self.of_year {
            return if (1..=366).contains(&of_year) {
                Ok(first + of_year - 1)
            } else {
                Err(wrong())
            };
        }
        if let Some(week) = self.week {
            return Ok(first + (week - 1) * 7);
        }
        let day = self.day.or(self.of_month.map(|w| (w - 1) * 7 + 1)).unwrap_or(1);
        let small = |n: i64| u32::try_from(n).ok();
        small(self.month.unwrap_or(1))
            .zip(small(day))
            .and_then(|(month, day)| days_from_civil(year, month, day))
            .ok_or_else(wrong)
    }

    /// Seconds east of Greenwich.
    fn offset(&self) -> i64 {
        (self.zone_hours.abs() * 60 + self.zone_minutes) * if self.is_west { -60 } else { 60 }
    }

    fn moment(&self, text: &str) -> Result<i64> {
        let wrong = || {
            Error::user(
                SqlState::DATETIME_OVERFLOW,
                format!("date/time field value out of range: \"{text}\""),
            )
        };
        let mut hour = self.hour.unwrap_or(0);
        if self.is_twelve {
            if !(1..=12).contains(&hour) && self.hour.is_some() {
                return Err(invalid(format!("hour \"{hour}\" is invalid for the 12-hour clock"))
                    .with_hint("Use the 24-hour clock, or give an hour between 1 and 12."));
            }
            match self.afternoon {
                Some(true) if hour < 12 => hour += 12,
                Some(false) | None if hour == 12 => hour = 0,
                _ => {}
            }
        }
        let (minute, second) = (self.minute, self.second);
        if !(0..24).contains(&hour) || !(0..60).contains(&minute) || !(0..60).contains(&second) {
            return Err(wrong());
        }
        let of_day = self.of_day.unwrap_or((hour * 60 + minute) * 60 + second);
        let zone = self.offset();
        let days = self.days(text)?;
        days.checked_mul(DAY)
            .and_then(|d| d.checked_add((of_day - zone) * SECOND + self.micros))
            .ok_or_else(wrong)
    }
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "to_timestamp"(text: Text, pattern: Text) -> Timestamptz { read(text, &template(pattern))?.moment(text) }
        "eddy_to_timestamp"(text: Text, pattern: Text, zone: Text) -> Timestamptz {
            let items = template(pattern);
            let time = read(text, &items)?.moment(text)?;
            if items.iter().any(|item| matches!(item, TimeToken::Field { name: "TZH", .. })) { time } else { Zone::named(zone)?.to_instant(time) }
        }
        "to_date"(text: Text, pattern: Text) -> Date {
            i32::try_from(read(text, &template(pattern))?.days(text)?).map_err(|_| super::dates::out_of_range("date"))
        }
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

    #[test]
    fn times_are_read_as_in_postgres() {
        for (text, pattern, expected) in [
            ("2024-01-02 03:04", "YYYY-MM-DD HH24:MI", "2024-01-02 03:04"),
            ("02 Jan 2024", "DD Mon YYYY", "2024-01-02"),
            ("20240131235959", "YYYYMMDDHH24MISS", "2024-01-31 23:59:59"),
            ("1/2/99 12:30 am", "MM/DD/YY HH12:MI am", "1999-01-02 00:30"),
            ("2024 200", "YYYY DDD", "2024-07-18"),
            ("2024-12.5", "YYYY-SS.MS", "2024-01-01 00:00:12.5"),
            ("2005-52-7", "IYYY-IW-ID", "2006-01-01"),
        ] {
            assert_eq!(
                read(text, &template(pattern)).and_then(|f| f.moment(text)).unwrap(),
                at(expected),
                "{text}"
            );
        }
        for (text, pattern) in
            [("2024-13-01", "YYYY-MM-DD"), ("x", "YYYY"), ("13:00", "HH12:MI"), ("Foo", "Mon")]
        {
            assert!(read(text, &template(pattern)).and_then(|f| f.moment(text)).is_err(), "{text}");
        }
    }
}

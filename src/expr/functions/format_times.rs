//! `to_char`, `to_timestamp` and `to_date`: templates for times (Postgres' chapter 9.8).

use super::Overload;
use super::kernel::{Date, Interval, Text, Timestamp, Timestamptz, functions};
use arrow::datatypes::IntervalMonthDayNano;
use eddyline_types::time_parse::days_from_civil;
use eddyline_types::time_zone::{Zone, offset_text};
use eddyline_types::value_text::civil_from_days;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

const MONTHS: [&str; 12] =
    ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];
const DAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const ROMAN: [&str; 12] = ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// Longest first where one begins another. Letter case matters: each is known in capitals and in small letters, names of months and days also in between.
const FIELDS: [&str; 57] = [
    "A.D.", "A.M.", "AD", "AM", "B.C.", "BC", "CC", "DAY", "DDD", "DD", "DY", "Day", "Dy", "D", "FF1", "FF2", "FF3", "FF4", "FF5", "FF6",
    "HH24", "HH12", "HH", "IDDD", "ID", "IW", "IYYY", "IYY", "IY", "I", "J", "MI", "MM", "MONTH", "MON", "MS", "Month", "Mon", "OF",
    "P.M.", "PM", "Q", "RM", "SSSSS", "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W", "Y,YYY", "YYYY", "YYY", "YY", "Y",
];

/// A piece of a template.
#[derive(Clone, Debug, PartialEq)]
enum Item {
    Text(String),
    /// Its name in capitals (but for names of months and days), whether it was small, without filling, and the letters of an ordinal behind it.
    Field {
        name: &'static str,
        small: bool,
        plain: bool,
        ordinal: Option<bool>,
    },
}

fn parse(template: &str) -> Vec<Item> {
    let (mut items, mut text, mut rest) = (Vec::new(), String::new(), template);
    'next: while let Some(first) = rest.chars().next() {
        if first == '"' {
            let mut letters = rest[1..].char_indices();
            let mut end = rest.len();
            while let Some((at, c)) = letters.next() {
                match c {
                    '"' => {
                        end = at + 2;
                        break;
                    }
                    '\\' => text.extend(letters.next().map(|(_, c)| c)),
                    c => text.push(c),
                }
            }
            rest = &rest[end..];
            continue;
        }
        let (mut plain, mut after) = (false, rest);
        while let Some((prefix, behind)) = ["FM", "fm", "FX", "fx", "TM", "tm"].iter().find_map(|p| Some((*p, after.strip_prefix(p)?))) {
            plain |= prefix.eq_ignore_ascii_case("FM");
            after = behind;
        }
        for name in FIELDS {
            let is_mixed = name.chars().any(|c| c.is_ascii_lowercase());
            let small = !is_mixed && after.starts_with(&name.to_ascii_lowercase());
            if !small && !after.starts_with(name) {
                continue;
            }
            if !text.is_empty() {
                items.push(Item::Text(std::mem::take(&mut text)));
            }
            rest = &after[name.len()..];
            let ordinal = [("TH", true), ("th", false)].iter().find_map(|(th, large)| Some((rest.strip_prefix(th)?, *large)));
            if let Some((behind, _)) = ordinal {
                rest = behind;
            }
            items.push(Item::Field { name, small, plain, ordinal: ordinal.map(|(_, large)| large) });
            continue 'next;
        }
        if after.len() < rest.len() {
            rest = after;
            continue;
        }
        let letter = if first == '\\' && rest[1..].starts_with('"') { '"' } else { first };
        text.push(letter);
        rest = &rest[first.len_utf8() + usize::from(letter != first)..];
    }
    if !text.is_empty() {
        items.push(Item::Text(text));
    }
    items
}

/// The last template, read: most calls have one for all rows.
#[derive(Default)]
struct Templates(std::cell::RefCell<(String, std::rc::Rc<Vec<Item>>)>);

thread_local! {
    static LAST: Templates = Templates::default();
}

fn template(text: &str) -> std::rc::Rc<Vec<Item>> {
    LAST.with(|last| {
        let mut last = last.0.borrow_mut();
        if last.0 != text || last.1.is_empty() {
            *last = (text.to_owned(), parse(text).into());
        }
        last.1.clone()
    })
}

/// The fields of a moment or interval.
struct Fields {
    year: i64,
    month: i64,
    day: i64,
    micros: i64,
    /// Days since 1970; `None`: of an interval.
    date: Option<i64>,
    /// The time zone and the instant, for `timestamptz`.
    zone: Option<(Zone, i64)>,
}

impl Fields {
    fn of_moment(time: i64, zone: Option<Zone>) -> Self {
        let (time, zone) = (zone.map_or(time, |zone| zone.to_local(time)), zone.map(|zone| (zone, time)));
        let days = time.div_euclid(DAY);
        let (year, month, day) = civil_from_days(days);
        Fields { year, month: month.into(), day: day.into(), micros: time.rem_euclid(DAY), date: Some(days), zone }
    }

    fn offset(&self) -> i32 {
        self.zone.map_or(0, |(zone, instant)| zone.offset_at(instant))
    }

    fn of_interval(value: IntervalMonthDayNano) -> Self {
        let months = i64::from(value.months);
        Fields { year: months / 12, month: months % 12, day: value.days.into(), micros: value.nanoseconds / 1000, date: None, zone: None }
    }

    /// Monday is 1.
    fn weekday(&self) -> i64 {
        (self.date.unwrap_or(0) + 3).rem_euclid(7) + 1
    }

    fn first_day(year: i64) -> i64 {
        days_from_civil(year, 1, 1).unwrap_or(0)
    }

    /// Year, week and day of the ISO calendar.
    fn iso(&self) -> (i64, i64, i64) {
        let days = self.date.unwrap_or(0);
        let thursday = days + 4 - self.weekday();
        let year = civil_from_days(thursday).0;
        let fourth = Self::first_day(year) + 3;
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

fn format(fields: &Fields, items: &[Item]) -> Result<String> {
    let mut out = String::with_capacity(items.len() * 4);
    for item in items {
        match item {
            Item::Text(text) => out.push_str(text),
            Item::Field { name, small, plain, ordinal: th } => {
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

fn field(f: &Fields, name: &str, plain: bool) -> Result<Cow<'static, str>> {
    let time = f.micros;
    let (hour, minute, second) = (time / SECOND / 3600, time / SECOND / 60 % 60, time / SECOND % 60);
    let number = |value: i64, width: usize| {
        let width = if plain { 0 } else { width + usize::from(value < 0) };
        Ok(Cow::Owned(format!("{value:0width$}")))
    };
    let word = |word: &str, width: usize| Ok(Cow::Owned(if plain { word.to_owned() } else { format!("{word:<width$}") }));
    if f.date.is_none()
        && !matches!(
            name,
            "HH24"
                | "HH12"
                | "HH"
                | "MI"
                | "SS"
                | "MS"
                | "US"
                | "SSSS"
                | "SSSSS"
                | "DD"
                | "DDD"
                | "MM"
                | "CC"
                | "Q"
                | "RM"
                | "AM"
                | "PM"
                | "A.M."
                | "P.M."
        )
        && !name.starts_with(['Y', 'F'])
    {
        return Err(Error::user(SqlState::INVALID_DATETIME, "invalid format specification for an interval value")
            .with_hint("Intervals are not tied to specific calendar dates."));
    }
    let month = MONTHS[(f.month - 1).clamp(0, 11) as usize];
    let day = DAYS[f.weekday() as usize % 7];
    let dotted = |name: &str, word: &'static str| {
        if name.contains('.') { Cow::Owned(format!("{}.{}.", &word[..1], &word[1..])) } else { Cow::Borrowed(word) }
    };
    let year = if f.date.is_some() { shown_year(f.year) } else { f.year };
    match name {
        "AM" | "PM" | "A.M." | "P.M." => Ok(dotted(name, if hour.rem_euclid(24) >= 12 { "PM" } else { "AM" })),
        "AD" | "BC" | "A.D." | "B.C." => Ok(dotted(name, if f.year <= 0 { "BC" } else { "AD" })),
        "HH24" => number(hour, 2),
        "HH12" | "HH" => number(if hour % 12 == 0 { 12 } else { hour % 12 }, 2),
        "MI" => number(minute, 2),
        "SS" => number(second, 2),
        "MS" => Ok(format!("{:03}", time % SECOND / 1000).into()),
        "US" => Ok(format!("{:06}", time % SECOND).into()),
        "SSSS" | "SSSSS" => Ok((time / SECOND).to_string().into()),
        "YYYY" => number(year, 4),
        "YYY" => number(year % 1000, 3),
        "YY" => number(year % 100, 2),
        "Y" => number(year % 10, 1),
        "Y,YYY" => Ok(format!("{},{:03}", year / 1000, year % 1000).into()),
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
            Some(days) => number(days - Fields::first_day(f.year) + 1, 3),
            None => number((f.year * 12 + f.month) * 30 + f.day, 3),
        },
        "IDDD" => number(f.iso().2, 3),
        "DD" => number(f.day, if f.day < 0 { 1 } else { 2 }),
        "D" => number(f.weekday() % 7 + 1, 1),
        "ID" => number(f.weekday(), 1),
        "WW" => number((f.date.unwrap_or(0) - Fields::first_day(f.year)) / 7 + 1, 2),
        "IW" => number(f.iso().1, 2),
        "W" => number((f.day - 1) / 7 + 1, 1),
        "CC" if f.date.is_none() => number(f.year / 100, 2),
        "CC" => number(if f.year > 0 { (f.year - 1) / 100 + 1 } else { f.year / 100 - 1 }, 2),
        "J" => Ok((f.date.unwrap_or(0) + 2_440_588).to_string().into()),
        "Q" => Ok(((f.month - 1) / 3 + 1).to_string().into()),
        "RM" if f.month == 0 => word(["I", "", "XII"][(f.year.signum() + 1) as usize], 4),
        "RM" => word(ROMAN[(if f.month < 0 { f.month } else { f.month - 1 }).rem_euclid(12) as usize], 4),
        "TZ" => Ok(f.zone.map(|(zone, instant)| zone.abbreviation_at(instant)).unwrap_or_default().into()),
        "OF" => Ok(offset_text(f.offset() / 60 * 60).into()),
        "TZH" => Ok(offset_text(f.offset())[..3].to_owned().into()),
        "TZM" => Ok(format!("{:02}", f.offset().abs() / 60 % 60).into()),
        // FF1 to FF6.
        fraction => {
            let digits: usize = fraction[2..].parse().unwrap_or(6);
            Ok(format!("{:06}", time % SECOND)[..digits].to_owned().into())
        }
    }
}

/// What a text says about a time.
#[derive(Default)]
struct Found {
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

/// Digits that a number takes where another one follows at once.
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

fn is_number(item: Option<&Item>) -> bool {
    match item {
        Some(Item::Field { name, .. }) => {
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
        Some(Item::Text(text)) => text.starts_with(|c: char| c.is_ascii_digit()),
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

fn read(text: &str, items: &[Item]) -> Result<Found> {
    let mut found = Found::default();
    let mut rest = text.trim_start();
    for (i, item) in items.iter().enumerate() {
        let (name, plain, th) = match item {
            Item::Text(text) => {
                for c in text.chars() {
                    if c.is_whitespace() || c.is_ascii_punctuation() {
                        // Any separators and blanks may stand for those of the template.
                        let next = rest.trim_start();
                        rest = match next.chars().next() {
                            Some(s) if s.is_ascii_punctuation() && !(matches!(s, '-' | '+') && is_signed(items.get(i + 1))) => &next[1..],
                            _ => next,
                        };
                    } else if let Some(s) = rest.chars().next() {
                        rest = &rest[s.len_utf8()..];
                    }
                }
                continue;
            }
            Item::Field { name, plain, ordinal, .. } => (*name, *plain, ordinal.is_some()),
        };
        rest = rest.trim_start();
        if rest.is_empty() {
            found.is_partial = true;
            break;
        }
        match name {
            "AM" | "PM" | "A.M." | "P.M." => {
                let words: &[&str] = if name.contains('.') { &["a.m.", "p.m."] } else { &["am", "pm"] };
                found.afternoon = Some(one_of(&mut rest, words, None, name)? == 1);
                found.is_twelve = true;
                continue;
            }
            "AD" | "BC" | "A.D." | "B.C." => {
                let words: &[&str] = if name.contains('.') { &["a.d.", "b.c."] } else { &["ad", "bc"] };
                found.before_christ = one_of(&mut rest, words, None, name)? == 1;
                continue;
            }
            "MONTH" | "Month" => {
                found.month = Some(one_of(&mut rest, &MONTHS, None, name)? + 1);
                continue;
            }
            "MON" | "Mon" => {
                found.month = Some(one_of(&mut rest, &MONTHS, Some(3), name)? + 1);
                continue;
            }
            "DAY" | "Day" => {
                one_of(&mut rest, &DAYS, None, name)?;
                continue;
            }
            "DY" | "Dy" => {
                one_of(&mut rest, &DAYS, Some(3), name)?;
                continue;
            }
            "RM" => {
                // Longer numerals first.
                let order = [7, 2, 6, 11, 1, 3, 5, 8, 10, 0, 4, 9];
                let words = order.map(|i: usize| ROMAN[i]);
                found.month = Some(order[one_of(&mut rest, &words, None, name)? as usize] as i64 + 1);
                continue;
            }
            "TZ" | "OF" => {
                let template = if name == "TZ" { "TZ" } else { "OF" };
                return Err(Error::unsupported(format!("formatting field \"{template}\" is only supported in to_char")));
            }
            _ => {}
        }
        let limit = if is_number(items.get(i + 1)) && !plain || matches!(name, "MS" | "US") {
            width(name)
        } else if name.starts_with("FF") {
            width("US")
        } else {
            usize::MAX
        };
        let signed = rest.starts_with(['-', '+']) && (name == "TZH" || name.starts_with('Y'));
        let digits = rest[usize::from(signed)..].bytes().take(limit).take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits + usize::from(signed));
        let value: i64 = number.parse().map_err(|_| {
            let shown: String = rest.chars().take(width(name)).collect();
            invalid(format!("invalid value \"{shown}\" for \"{name}\"")).with_detail("Value must be an integer.")
        })?;
        rest = after;
        if value.abs() > i64::from(i32::MAX) || (name.starts_with("TZ") && value.abs() > 59) {
            return Err(Error::user(SqlState::DATETIME_OVERFLOW, format!("value for \"{name}\" in source string is out of range")));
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

/// What a template reads from a whole text.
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
    let has = |test: &dyn Fn(&str) -> bool| items.iter().any(|item| matches!(item, Item::Field { name, .. } if test(name)));
    let is_time = |name: &str| ["HH", "MI", "SS", "MS", "US", "FF", "AM", "PM", "A.M", "P.M"].iter().any(|start| name.starts_with(start));
    Ok(TemplateValue {
        has_date: has(&|name| !is_time(name) && !name.starts_with("TZ")),
        has_time: has(&is_time),
        micros: found.moment(text)? + found.offset() * SECOND,
        offset: has(&|name| name.starts_with("TZ")).then_some(found.offset() as i32),
    })
}

fn is_signed(item: Option<&Item>) -> bool {
    matches!(item, Some(Item::Field { name: "TZH", .. }))
}

impl Found {
    fn take(&mut self, name: &str, value: i64, digits: usize) {
        // Of a year with few digits the one nearest to 2020 is meant.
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
                self.micros = (value * 10i64.pow(6 - digits.min(6) as u32) + step / 2) / step * step;
            }
            _ => {}
        }
    }

    fn days(&self, text: &str) -> Result<i64> {
        let wrong = || Error::user(SqlState::DATETIME_OVERFLOW, format!("date/time field value out of range: \"{text}\""));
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
        if let (Some(year), of_week) = (self.iso_year.or(self.iso_week.and(self.year)), self.weekday.unwrap_or(1)) {
            let fourth = Fields::first_day(year) + 3;
            let monday = fourth - (fourth + 3).rem_euclid(7);
            if let Some(week) = self.iso_week {
                return Ok(monday + (week - 1) * 7 + of_week - 1);
            }
            if let Some(day) = self.of_year {
                return Ok(monday + day - 1);
            }
        }
        // Nothing at all is the first day of 1 BC.
        let first = Fields::first_day(year);
        if let Some(of_year) = self.of_year {
            return if (1..=366).contains(&of_year) { Ok(first + of_year - 1) } else { Err(wrong()) };
        }
        if let Some(week) = self.week {
            return Ok(first + (week - 1) * 7);
        }
        let day = self.day.or(self.of_month.map(|w| (w - 1) * 7 + 1)).unwrap_or(1);
        let small = |n: i64| u32::try_from(n).ok();
        small(self.month.unwrap_or(1)).zip(small(day)).and_then(|(month, day)| days_from_civil(year, month, day)).ok_or_else(wrong)
    }

    /// Seconds east of Greenwich.
    fn offset(&self) -> i64 {
        (self.zone_hours.abs() * 60 + self.zone_minutes) * if self.is_west { -60 } else { 60 }
    }

    fn moment(&self, text: &str) -> Result<i64> {
        let wrong = || Error::user(SqlState::DATETIME_OVERFLOW, format!("date/time field value out of range: \"{text}\""));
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
        days.checked_mul(DAY).and_then(|d| d.checked_add((of_day - zone) * SECOND + self.micros)).ok_or_else(wrong)
    }
}

fn infinite(time: i64) -> bool {
    matches!(time, i64::MIN | i64::MAX)
}

/// A moment as text. Rows that follow each other are mostly of one day, so the last result of a template without the time of day is kept.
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
        let text = format(&Fields::of_moment(time, zone), &items)?;
        let is_of_date = |name: &str| {
            name.starts_with(['Y', 'D', 'I', 'W', 'Q', 'J', 'C', 'R']) || ["MM", "MON", "Mon", "MONTH", "Month"].contains(&name)
        };
        if items.iter().all(|item| !matches!(item, Item::Field { name, .. } if !is_of_date(name))) {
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
            if pattern.is_empty() { None } else { Some(format(&Fields::of_interval(value), &template(pattern))?) }
        }
        "to_timestamp"(text: Text, pattern: Text) -> Timestamptz { read(text, &template(pattern))?.moment(text) }
        "eddy_to_char"(time: Timestamptz, pattern: Text, zone: Text) -> Text { moment_text(time, Some(Zone::named(zone)?), pattern)? }
        "eddy_to_timestamp"(text: Text, pattern: Text, zone: Text) -> Timestamptz {
            let items = template(pattern);
            let time = read(text, &items)?.moment(text)?;
            if items.iter().any(|item| matches!(item, Item::Field { name: "TZH", .. })) { time } else { Zone::named(zone)?.to_instant(time) }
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
        let column = eddyline_types::value_parse::parse_column(&crate::pg_types::TIMESTAMP, &[Some(text)]).unwrap();
        column.as_primitive::<arrow::datatypes::TimestampMicrosecondType>().value(0)
    }

    fn text(time: &str, pattern: &str) -> String {
        format(&Fields::of_moment(at(time), None), &parse(pattern)).unwrap()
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
            assert_eq!(read(text, &parse(pattern)).and_then(|f| f.moment(text)).unwrap(), at(expected), "{text}");
        }
        for (text, pattern) in [("2024-13-01", "YYYY-MM-DD"), ("x", "YYYY"), ("13:00", "HH12:MI"), ("Foo", "Mon")] {
            assert!(read(text, &parse(pattern)).and_then(|f| f.moment(text)).is_err(), "{text}");
        }
        assert_eq!((ordinal("11", true), ordinal("22", false)), ("TH", "nd"));
    }
}

//! Text to dates, times and timestamps, by the rules of appendix B of PostgreSQL's manual.

use super::days_from_civil;
use crate::date_style::DateOrder;
use crate::time_zone::{Zone, offset_seconds};
use crate::timetz::{TIMETZ, ZonedTime};
use crate::value_parse::invalid;
use crate::{Error, Result, SqlState};
use arrow::datatypes::DataType;

const HOUR: i64 = 3_600_000_000;
const DAY: i64 = 24 * HOUR;
const JULIAN_UNIX_EPOCH: i64 = 2_440_588;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

enum DateTimeError {
    Syntax,
    Range,
    Other(Error),
}

type ScanResult<T> = std::result::Result<T, DateTimeError>;

#[derive(Default)]
struct DateTimeFields<'t> {
    /// The numbers of the date in written order.
    numbers: [&'t str; 3],
    count: usize,
    order: DateOrder,
    month_name: Option<i64>,
    julian_day: Option<i64>,
    micros: Option<i64>,
    afternoon: Option<bool>,
    before_christ: Option<bool>,
    zone: Option<Zone>,
    /// The input is for type `time`: `040506` is no date.
    time_only: bool,
}

fn number(digits: &str) -> ScanResult<i64> {
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DateTimeError::Syntax);
    }
    digits.parse::<i32>().map(i64::from).map_err(|_| DateTimeError::Range)
}

fn once<T>(field: &mut Option<T>, value: T) -> ScanResult<()> {
    field.replace(value).map_or(Ok(()), |_| Err(DateTimeError::Syntax))
}

/// The position, from 1, of the name that a word spells or abbreviates.
fn name_number(names: &[&str], word: &str) -> Option<i64> {
    let fits = |name: &&str| {
        word.len() >= 3
            && name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    names.iter().position(fits).map(|at| at as i64 + 1)
}

fn prefix(text: &str, belongs: impl Fn(u8) -> bool) -> &str {
    &text[..text.bytes().take_while(|b| belongs(*b)).count()]
}

/// Microseconds of `H:MM[:SS][.fraction]` or `HHMM[SS][.fraction]`.
fn clock(text: &str) -> ScanResult<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut parts = whole.splitn(3, ':');
    let (hour, minute, second) = match (parts.next(), parts.next(), parts.next()) {
        (Some(hour), Some(minute), Some(second)) => (hour, minute, second),
        (Some(minute), Some(second), None) if !fraction.is_empty() => ("0", minute, second),
        (Some(hour), Some(minute), None) => (hour, minute, "0"),
        _ if whole.len() == 6 => (&whole[..2], &whole[2..4], &whole[4..]),
        _ if whole.len() == 4 => (&whole[..2], &whole[2..], "0"),
        _ => return Err(DateTimeError::Syntax),
    };
    let fraction: f64 = if fraction.is_empty() {
        0.0
    } else {
        text[whole.len()..].parse().map_err(|_| DateTimeError::Syntax)?
    };
    let (hour, minute, second) = (number(hour)?, number(minute)?, number(second)?);
    if hour > 24 || minute > 59 || second > 60 {
        return Err(DateTimeError::Range);
    }
    let micros = ((hour * 60 + minute) * 60 + second) * 1_000_000
        + (fraction * 1e6).round_ties_even() as i64;
    if micros > DAY { Err(DateTimeError::Range) } else { Ok(micros) }
}

impl<'t> DateTimeFields<'t> {
    fn scan(text: &'t str, time_only: bool) -> ScanResult<Self> {
        let mut fields =
            DateTimeFields { time_only, order: DateOrder::current(), ..Self::default() };
        let mut rest = text;
        while let Some(first) = rest.bytes().next() {
            let is_inside_date =
                (fields.count > 0 || fields.month_name.is_some()) && !fields.has_date();
            let follows_blank = text[..text.len() - rest.len()].ends_with(' ');
            let length = match first {
                b'0'..=b'9' => fields.digits(rest)?,
                b'-' | b'/' | b'.' if is_inside_date && !follows_blank => 1,
                b'+' | b'-' => fields.offset(rest)?,
                _ if first.is_ascii_alphabetic() => fields.word(rest)?,
                _ if first.is_ascii_whitespace() || first == b',' => 1,
                _ => return Err(DateTimeError::Syntax),
            };
            rest = &rest[length..];
        }
        Ok(fields)
    }

    fn is_day_of_year(&self) -> bool {
        self.count == 2
            && self.month_name.is_none()
            && self.numbers[0].len() > 2
            && self.numbers[1].len() == 3
    }

    fn has_date(&self) -> bool {
        self.count + usize::from(self.month_name.is_some()) >= 3
            || self.julian_day.is_some()
            || self.is_day_of_year()
    }

    /// Like the two functions below, consumes one token and returns its length.
    fn digits(&mut self, rest: &'t str) -> ScanResult<usize> {
        let digits = prefix(rest, |b| b.is_ascii_digit());
        let after = &rest[digits.len()..];
        let is_first = self.count == 0 && self.month_name.is_none();
        if after.starts_with(':')
            || self.has_date()
            || (self.time_only && is_first && !after.contains(' '))
        {
            let time = prefix(rest, |b| b.is_ascii_digit() || matches!(b, b':' | b'.'));
            return once(&mut self.micros, clock(time)?).map(|()| time.len());
        }
        if is_first && matches!(digits.len(), 6 | 8) && !after.starts_with(['-', '/', '.']) {
            let (year, rest) = digits.split_at(digits.len() - 4);
            (self.numbers, self.count) = ([&rest[..2], &rest[2..], year], 3);
            self.order = DateOrder::Mdy;
        } else {
            self.numbers[self.count] = digits;
            self.count += 1;
        }
        Ok(digits.len())
    }

    fn offset(&mut self, rest: &str) -> ScanResult<usize> {
        let start = 1 + prefix(&rest[1..], |b| b == b' ').len();
        let digits = prefix(&rest[start..], |b| b.is_ascii_digit() || b == b':');
        let seconds = match number(digits) {
            Ok(compact) if digits.len() > 2 => {
                (compact % 100 < 60).then_some(compact / 100 * 3600 + compact % 100 * 60)
            }
            _ if digits.is_empty() => return Err(DateTimeError::Syntax),
            _ => offset_seconds(digits).map(i64::from),
        };
        let out_of_range = || {
            DateTimeError::Other(Error::user(
                SqlState("22009"),
                format!("time zone displacement out of range: \"{rest}\""),
            ))
        };
        let seconds =
            seconds.filter(|seconds| *seconds < 16 * 3600).ok_or_else(out_of_range)? as i32;
        once(&mut self.zone, Zone::Fixed(if rest.starts_with('-') { -seconds } else { seconds }))
            .map(|()| start + digits.len())
    }

    fn word(&mut self, rest: &str) -> ScanResult<usize> {
        let word = prefix(rest, |b| b.is_ascii_alphabetic());
        let is = |name: &str| word.eq_ignore_ascii_case(name);
        let digits = prefix(&rest[word.len()..], |b| b.is_ascii_digit());
        if (is("t") && !digits.is_empty())
            || is("at")
            || is("on")
            || name_number(&WEEKDAYS, word).is_some()
        {
            return Ok(word.len());
        }
        if let Some(month) = name_number(&MONTHS, word) {
            once(&mut self.month_name, month)?;
        } else if is("am") || is("pm") {
            once(&mut self.afternoon, is("pm"))?;
        } else if is("ad") || is("bc") {
            once(&mut self.before_christ, is("bc"))?;
        } else if is("allballs") {
            once(&mut self.micros, 0)?;
        } else if is("j") {
            return once(&mut self.julian_day, number(digits)?).map(|()| 1 + digits.len());
        } else {
            let name = prefix(rest, |b| b.is_ascii_alphanumeric() || b"/_+-:".contains(&b));
            let zone = Zone::named(name).map_err(|e| {
                if name.contains('/') { DateTimeError::Other(e) } else { DateTimeError::Syntax }
            })?;
            return once(&mut self.zone, zone).map(|()| name.len());
        }
        Ok(word.len())
    }

    fn year(&self, digits: &str) -> ScanResult<i64> {
        match (number(digits)?, self.before_christ == Some(true)) {
            (year, false) if digits.len() <= 2 => Ok(year + if year < 70 { 2000 } else { 1900 }),
            (0, _) => Err(DateTimeError::Range),
            (year, before_christ) => Ok(if before_christ { 1 - year } else { year }),
        }
    }

    fn days(&self) -> ScanResult<i64> {
        let (year, month, day) = match (&self.numbers[..self.count], self.month_name) {
            ([], None) => {
                return self
                    .julian_day
                    .map(|day| day - JULIAN_UNIX_EPOCH)
                    .ok_or(DateTimeError::Syntax);
            }
            ([year, day], None) if self.is_day_of_year() && (1..=366).contains(&number(day)?) => {
                return Ok(days_from_civil(self.year(year)?, 1, 1).ok_or(DateTimeError::Range)?
                    + number(day)?
                    - 1);
            }
            ([year, month, day], None) if year.len() > 2 || self.order == DateOrder::Ymd => {
                (year, number(month)?, day)
            }
            ([day, month, year], None) if self.order == DateOrder::Dmy => {
                (year, number(month)?, day)
            }
            ([month, day, year], None) => (year, number(month)?, day),
            ([year, day], Some(month))
                if year.len() > 2 || self.order == DateOrder::Ymd && day.len() <= 2 =>
            {
                (year, month, day)
            }
            ([day, year], Some(month)) => (year, month, day),
            _ => return Err(DateTimeError::Syntax),
        };
        days_from_civil(self.year(year)?, month as u32, number(day)? as u32)
            .filter(|days| *days >= -JULIAN_UNIX_EPOCH)
            .ok_or(DateTimeError::Range)
    }

    fn time(&self) -> ScanResult<i64> {
        match (self.micros.unwrap_or(0), self.afternoon) {
            (micros, None) => Ok(micros),
            (micros, Some(_)) if micros >= 13 * HOUR => Err(DateTimeError::Range),
            (micros, Some(afternoon)) => {
                Ok(micros % (12 * HOUR) + if afternoon { 12 * HOUR } else { 0 })
            }
        }
    }
}

fn parse<T>(
    data_type: &DataType,
    text: &str,
    value: impl FnOnce(DateTimeFields<'_>) -> ScanResult<T>,
) -> Result<T> {
    let time_only = matches!(data_type, DataType::Time32(_) | DataType::Time64(_));
    DateTimeFields::scan(text.trim(), time_only).and_then(value).map_err(
        |rejection| match rejection {
            DateTimeError::Syntax => invalid(data_type, text),
            DateTimeError::Range => Error::user(
                SqlState::DATETIME_OVERFLOW,
                format!("date/time field value out of range: \"{text}\""),
            ),
            DateTimeError::Other(error) => error,
        },
    )
}

/// The extreme integers stand for the infinities.
fn special(text: &str) -> Option<i64> {
    let all =
        [("epoch", 0), ("infinity", i64::MAX), ("+infinity", i64::MAX), ("-infinity", i64::MIN)];
    all.into_iter().find(|(name, _)| text.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

fn decimal(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |value, digit| {
        digit.is_ascii_digit().then(|| value * 10 + u32::from(digit - b'0'))
    })
}

/// The fast path for a valid `2024-03-01`.
fn iso_date(text: &[u8]) -> Option<i64> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else { return None };
    days_from_civil(
        decimal(&text[..4]).filter(|year| *year > 0)?.into(),
        decimal(&text[5..7])?,
        decimal(&text[8..])?,
    )
}

/// The same for `2024-03-01 10:00:00`, with up to six decimals.
fn iso_timestamp(text: &[u8]) -> Option<i64> {
    let (date, time @ [b' ' | b'T', _, _, b':', _, _, b':', _, _, fraction @ ..]) =
        text.split_at_checked(10)?
    else {
        return None;
    };
    let field = |at: usize, limit: u32| decimal(&time[at..at + 2]).filter(|value| *value < limit);
    let micros = match fraction {
        [] => 0,
        [b'.', digits @ ..] if (1..=6).contains(&digits.len()) => {
            decimal(digits)? * 10u32.pow(6 - digits.len() as u32)
        }
        _ => return None,
    };
    let seconds = field(1, 24)? * 3600 + field(4, 60)? * 60 + field(7, 60)?;
    Some(iso_date(date)? * DAY + i64::from(seconds) * 1_000_000 + i64::from(micros))
}

/// Days since the Unix epoch. `data_type` is named in errors.
pub fn parse_date(data_type: &DataType, text: &str) -> Result<i32> {
    if let Some(days) = iso_date(text.as_bytes()) {
        return Ok(days as i32);
    }
    if let Some(special) = special(text) {
        return Ok(special.clamp(i32::MIN.into(), i32::MAX.into()) as i32);
    }
    parse(data_type, text, |fields| i32::try_from(fields.days()?).map_err(|_| DateTimeError::Range))
}

/// Microseconds since midnight.
pub fn parse_time(data_type: &DataType, text: &str) -> Result<i64> {
    parse(data_type, text, |fields| {
        fields.micros.ok_or(DateTimeError::Syntax)?;
        if fields.count > 0 { fields.days().and(fields.time()) } else { fields.time() }
    })
}

/// `zone` applies to a text that names none. Without it the type has no time zone, and that of the
/// text is ignored.
pub fn parse_timestamp(data_type: &DataType, text: &str, zone: Option<Zone>) -> Result<i64> {
    let in_utc = text.strip_suffix('Z').or_else(|| text.strip_suffix("+00"));
    if let Some(local) = iso_timestamp(in_utc.unwrap_or(text).as_bytes()) {
        return Ok(zone.filter(|_| in_utc.is_none()).map_or(local, |zone| zone.to_instant(local)));
    }
    if let Some(special) = special(text) {
        return Ok(special);
    }
    parse(data_type, text, |fields| {
        let time = fields.time()?;
        let local = fields
            .days()?
            .checked_mul(DAY)
            .and_then(|start| start.checked_add(time))
            .ok_or(DateTimeError::Range)?;
        Ok(zone.map_or(local, |default| fields.zone.unwrap_or(default).to_instant(local)))
    })
}

/// `default_offset` applies to a text that names no zone. A zone with daylight saving time needs a
/// date.
pub fn parse_timetz(text: &str, default_offset: i32) -> Result<ZonedTime> {
    let micros = parse_time(&TIMETZ, text)?;
    parse(&TIMETZ, text, |fields| {
        let offset = match fields.zone {
            None => default_offset,
            Some(Zone::Fixed(offset)) => offset,
            Some(zone) => zone.offset_at(
                zone.to_instant(fields.days()?.saturating_mul(DAY).saturating_add(micros)),
            ),
        };
        Ok(ZonedTime { micros, offset })
    })
}

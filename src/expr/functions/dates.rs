//! Date/time functions (Postgres' chapter 9.9). `extract` and related functions are in
//! [`crate::dates`].

use super::Overload;
use super::kernel::{
    Bool, Date, Float8, Int4, Int8, Interval, Text, Time, Timestamp, Timestamptz, functions,
};
use crate::errors::from_arrow;
use crate::operators::time::{move_moment, span};
use arrow::datatypes::IntervalMonthDayNano;
use eddyline_types::time_parse::days_from_civil;
use eddyline_types::time_parse::{POSTGRES_EPOCH, round_micros};
use eddyline_types::time_zone::Zone;
use eddyline_types::value_text::civil_from_days;
use eddyline_types::{Error, Result, SqlState};

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
/// The default origin of bins: 1970-01-01.
const ORIGIN: i64 = 0;

fn overflow(message: impl Into<String>) -> Error {
    Error::user(SqlState::DATETIME_OVERFLOW, message)
}

pub(super) fn out_of_range(what: &str) -> Error {
    overflow(format!("{what} out of range"))
}

fn is_infinite(time: i64) -> bool {
    matches!(time, i64::MIN | i64::MAX)
}

/// The difference in calendar years, months, days and time.
fn age(later: i64, earlier: i64) -> Result<IntervalMonthDayNano> {
    if is_infinite(later) || is_infinite(earlier) {
        return Err(out_of_range("interval"));
    }
    if later < earlier {
        let turned = age_from(earlier, later);
        return Ok(IntervalMonthDayNano::new(-turned.months, -turned.days, -turned.nanoseconds));
    }
    Ok(age_from(later, earlier))
}

fn age_from(later: i64, earlier: i64) -> IntervalMonthDayNano {
    let fields = |t: i64| (civil_from_days(t.div_euclid(DAY)), t.rem_euclid(DAY));
    let (((y1, m1, d1), t1), ((y2, m2, d2), t2)) = (fields(later), fields(earlier));
    let mut months = (y1 - y2) * 12 + i64::from(m1) - i64::from(m2);
    let (mut days, mut time) = (i64::from(d1) - i64::from(d2), t1 - t2);
    if time < 0 {
        (time, days) = (time + DAY, days - 1);
    }
    if days < 0 {
        // Borrow the length of the earlier timestamp's month.
        let first = days_from_civil(y2, m2, 1).unwrap_or(0);
        let next = days_from_civil(if m2 == 12 { y2 + 1 } else { y2 }, m2 % 12 + 1, 1)
            .unwrap_or(first + 30);
        (days, months) = (days + next - first, months - 1);
    }
    IntervalMonthDayNano::new(months as i32, days as i32, time * 1000)
}

/// There is no year 0: 1 BC is -1.
fn day(year: i32, month: i32, day: i32) -> Result<i64> {
    let wrong = || overflow(format!("date field value out of range: {year}-{month:02}-{day:02}"));
    let civil = if year < 0 { i64::from(year) + 1 } else { i64::from(year) };
    let parts = u32::try_from(month).ok().zip(u32::try_from(day).ok()).filter(|_| year != 0);
    parts.and_then(|(month, day)| days_from_civil(civil, month, day)).ok_or_else(wrong)
}

fn clock(hour: i32, minute: i32, second: f64) -> Result<i64> {
    let micros = (second * 1e6).round_ties_even();
    let is_good =
        (0..=24).contains(&hour) && (0..60).contains(&minute) && (0.0..=60e6).contains(&micros);
    let total =
        is_good.then(|| (i64::from(hour) * 60 + i64::from(minute)) * 60 * SECOND + micros as i64);
    let wrong =
        || overflow(format!("time field value out of range: {hour}:{minute:02}:{second:02}"));
    total.filter(|total| *total <= DAY).ok_or_else(wrong)
}

fn moment(
    year: i32,
    month: i32,
    day_of_month: i32,
    hour: i32,
    minute: i32,
    second: f64,
) -> Result<i64> {
    let days = day(year, month, day_of_month)?;
    days.checked_mul(DAY).and_then(|d| d.checked_add(clock(hour, minute, second).ok()?)).ok_or_else(
        || clock(hour, minute, second).err().unwrap_or_else(|| out_of_range("timestamp")),
    )
}

#[allow(clippy::too_many_arguments)]
fn interval(
    years: i32,
    months: i32,
    weeks: i32,
    days: i32,
    hours: i32,
    minutes: i32,
    seconds: f64,
) -> Result<IntervalMonthDayNano> {
    let wrong = || out_of_range("interval");
    if !seconds.is_finite() {
        return Err(wrong());
    }
    let months = years.checked_mul(12).and_then(|m| m.checked_add(months)).ok_or_else(wrong)?;
    let days = weeks.checked_mul(7).and_then(|d| d.checked_add(days)).ok_or_else(wrong)?;
    let whole = (i64::from(hours) * 60 + i64::from(minutes)) * 60 * SECOND;
    let micros = (seconds * 1e6).round_ties_even();
    if micros.abs() > 9.2e18 {
        return Err(wrong());
    }
    let nanos = i128::from(whole) * 1000 + micros as i128 * 1000;
    Ok(IntervalMonthDayNano::new(months, days, nanos.try_into().map_err(|_| wrong())?))
}

/// Converts each 30 days to a month.
fn justify_days(value: IntervalMonthDayNano) -> Result<IntervalMonthDayNano> {
    let (mut months, mut days) =
        (i64::from(value.months) + i64::from(value.days / 30), value.days % 30);
    if months > 0 && days < 0 {
        (months, days) = (months - 1, days + 30);
    } else if months < 0 && days > 0 {
        (months, days) = (months + 1, days - 30);
    }
    Ok(IntervalMonthDayNano::new(
        i32::try_from(months).map_err(|_| out_of_range("interval"))?,
        days,
        value.nanoseconds,
    ))
}

/// Converts each 24 hours to a day.
fn justify_hours(value: IntervalMonthDayNano) -> Result<IntervalMonthDayNano> {
    let day = DAY * 1000;
    let (mut days, mut rest) =
        (i64::from(value.days) + value.nanoseconds / day, value.nanoseconds % day);
    if days > 0 && rest < 0 {
        (days, rest) = (days - 1, rest + day);
    } else if days < 0 && rest > 0 {
        (days, rest) = (days + 1, rest - day);
    }
    Ok(IntervalMonthDayNano::new(
        value.months,
        i32::try_from(days).map_err(|_| out_of_range("interval"))?,
        rest,
    ))
}

fn bin(stride: IntervalMonthDayNano, time: i64, origin: i64) -> Result<i64> {
    if stride.months != 0 {
        return Err(Error::unsupported(
            "timestamps cannot be binned into intervals containing months or years",
        ));
    }
    let width = span(stride) / 1000;
    if width <= 0 {
        return Err(overflow("stride must be greater than zero"));
    }
    if is_infinite(time) {
        return Ok(time);
    }
    if is_infinite(origin) {
        return Err(overflow("origin out of range"));
    }
    let start = i128::from(time) - (i128::from(time) - i128::from(origin)).rem_euclid(width);
    i64::try_from(start).map_err(|_| out_of_range("timestamp"))
}

fn from_epoch(seconds: f64) -> Result<i64> {
    let wrong = || overflow(format!("timestamp out of range: \"{seconds}\""));
    if seconds.is_nan() {
        return Err(overflow("timestamp cannot be NaN"));
    }
    if seconds.is_infinite() {
        return Ok(if seconds > 0.0 { i64::MAX } else { i64::MIN });
    }
    let micros = (seconds * 1e6).round_ties_even();
    if micros.abs() < 9.2e18 { Ok(micros as i64) } else { Err(wrong()) }
}

/// Whether two periods overlap. The endpoints of each may be in either order.
fn overlaps(a: i64, b: i64, c: i64, d: i64) -> bool {
    let ((a, b), (c, d)) = ((a.min(b), a.max(b)), (c.min(d), c.max(d)));
    if a == c {
        true
    } else if a > c {
        a < d
    } else {
        c < b
    }
}

/// Months and days move the wall clock; smaller units move the instant.
pub(super) fn add_in(zone: Zone, instant: i64, by: IntervalMonthDayNano) -> Result<i64> {
    let moved = |time: i64, by: IntervalMonthDayNano| {
        move_moment(time, by, true).map_err(|_| out_of_range("timestamp"))
    };
    let calendar = IntervalMonthDayNano::new(by.months, by.days, 0);
    let instant = if calendar == IntervalMonthDayNano::ZERO {
        instant
    } else {
        zone.to_instant(moved(zone.to_local(instant), calendar)?)
    };
    moved(instant, IntervalMonthDayNano::new(0, 0, by.nanoseconds))
}

/// Units below a day keep the offset, so the two halves of a repeated hour stay apart.
fn truncate_in(zone: Zone, field: &str, instant: i64) -> Result<i64> {
    let (field, local) = (field.to_lowercase(), zone.to_local(instant));
    let start = crate::dates::trunc(&field, local)?;
    let keeps_offset = ["hour", "minute", "second"].iter().any(|unit| field.contains(unit));
    Ok(if keeps_offset { instant - (local - start) } else { zone.to_instant(start) })
}

/// The interval with these sums of fields, divided by `count`.
pub(super) fn interval_quotient(
    months: i64,
    days: i64,
    micros: i64,
    count: i64,
) -> Result<IntervalMonthDayNano> {
    let field = |sum: i64| i32::try_from(sum).map_err(|_| out_of_range("interval"));
    let mut value = crate::operators::time::divide(
        IntervalMonthDayNano::new(field(months)?, field(days)?, 0),
        count as f64,
    )
    .map_err(from_arrow)?;
    let micros =
        if count == 1 { micros } else { (micros as f64 / count as f64).round_ties_even() as i64 };
    value.nanoseconds = micros
        .checked_mul(1000)
        .and_then(|n| n.checked_add(value.nanoseconds))
        .ok_or_else(|| out_of_range("interval"))?;
    Ok(value)
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "eddy_add_in_zone"(time: Timestamptz, by: Interval, zone: Text) -> Timestamptz { add_in(Zone::named(zone)?, time, by) }
        "eddy_date_trunc"(field: Text, time: Timestamptz, zone: Text) -> Timestamptz { truncate_in(Zone::named(zone)?, &crate::dates::lower_unit(field), time) }
        "eddy_round_time"(time: Timestamp, digits: Int4) -> Timestamp { round_micros(time, digits, POSTGRES_EPOCH) }
        "eddy_round_time"(time: Timestamptz, digits: Int4) -> Timestamptz { round_micros(time, digits, POSTGRES_EPOCH) }
        "eddy_round_time"(time: Time, digits: Int4) -> Time { round_micros(time, digits, 0) }
        "eddy_round_time"(value: Interval, digits: Int4) -> Interval {
            let nanoseconds = round_micros(value.nanoseconds / 1000, digits, 0).checked_mul(1000).ok_or_else(|| out_of_range("interval"))?;
            IntervalMonthDayNano { nanoseconds, ..value }
        }
        "eddy_interval_months"(value: Interval) -> Int4 { value.months }
        "eddy_interval_days"(value: Interval) -> Int4 { value.days }
        "eddy_interval_micros"(value: Interval) -> Int8 { value.nanoseconds / 1000 }
        "eddy_interval_quotient"(months: Int8, days: Int8, micros: Int8, count: Int8) -> Interval {
            interval_quotient(months, days, micros, count)
        }
        "age"(later: Timestamp, earlier: Timestamp) -> Interval { age(later, earlier) }
        "age"(later: Timestamptz, earlier: Timestamptz) -> Interval { age(later, earlier) }
        "make_date"(year: Int4, month: Int4, of_month: Int4) -> Date { day(year, month, of_month)? as i32 }
        "make_time"(hour: Int4, minute: Int4, second: Float8) -> Time { clock(hour, minute, second) }
        "make_timestamp"(year: Int4, month: Int4, day: Int4, hour: Int4, minute: Int4, second: Float8) -> Timestamp {
            moment(year, month, day, hour, minute, second)
        }
        "make_timestamptz"(year: Int4, month: Int4, day: Int4, hour: Int4, minute: Int4, second: Float8) -> Timestamptz {
            moment(year, month, day, hour, minute, second)
        }
        "make_timestamptz"(year: Int4, month: Int4, day: Int4, hour: Int4, minute: Int4, second: Float8, zone: Text) -> Timestamptz {
            // Positive offsets are east of Greenwich here, but west of it in AT TIME ZONE.
            let turned = match zone.split_at_checked(1) {
                Some(("+", rest)) => format!("-{rest}"),
                Some(("-", rest)) => format!("+{rest}"),
                _ => zone.to_owned(),
            };
            crate::dates::change_zone(&turned, moment(year, month, day, hour, minute, second)?, false)
        }
        "make_interval"() -> Interval { IntervalMonthDayNano::ZERO }
        "make_interval"(years: Int4) -> Interval { interval(years, 0, 0, 0, 0, 0, 0.0) }
        "make_interval"(years: Int4, months: Int4) -> Interval { interval(years, months, 0, 0, 0, 0, 0.0) }
        "make_interval"(years: Int4, months: Int4, weeks: Int4) -> Interval { interval(years, months, weeks, 0, 0, 0, 0.0) }
        "make_interval"(years: Int4, months: Int4, weeks: Int4, days: Int4) -> Interval { interval(years, months, weeks, days, 0, 0, 0.0) }
        "make_interval"(years: Int4, months: Int4, weeks: Int4, days: Int4, hours: Int4) -> Interval {
            interval(years, months, weeks, days, hours, 0, 0.0)
        }
        "make_interval"(years: Int4, months: Int4, weeks: Int4, days: Int4, hours: Int4, minutes: Int4) -> Interval {
            interval(years, months, weeks, days, hours, minutes, 0.0)
        }
        "make_interval"(years: Int4, months: Int4, weeks: Int4, days: Int4, hours: Int4, minutes: Int4, seconds: Float8) -> Interval {
            interval(years, months, weeks, days, hours, minutes, seconds)
        }
        "justify_days"(value: Interval) -> Interval { justify_days(value) }
        "justify_hours"(value: Interval) -> Interval { justify_hours(value) }
        "isfinite"(day: Date) -> Bool { !matches!(day, i32::MIN | i32::MAX) }
        "isfinite"(time: Timestamp) -> Bool { !is_infinite(time) }
        "isfinite"(time: Timestamptz) -> Bool { !is_infinite(time) }
        "isfinite"(_value: Interval) -> Bool { true }
        "date_bin"(stride: Interval, time: Timestamp, origin: Timestamp) -> Timestamp { bin(stride, time, origin) }
        "date_bin"(stride: Interval, time: Timestamptz, origin: Timestamptz) -> Timestamptz { bin(stride, time, origin) }
        "date_bin"(stride: Interval, time: Timestamp) -> Timestamp { bin(stride, time, ORIGIN) }
        "date_bin"(stride: Interval, time: Timestamptz) -> Timestamptz { bin(stride, time, ORIGIN) }
        "to_timestamp"(seconds: Float8) -> Timestamptz { from_epoch(seconds) }
        "overlaps"(a: Timestamp, b: Timestamp, c: Timestamp, d: Timestamp) -> Bool { overlaps(a, b, c, d) }
        "overlaps"(a: Timestamptz, b: Timestamptz, c: Timestamptz, d: Timestamptz) -> Bool { overlaps(a, b, c, d) }
        "overlaps"(a: Time, b: Time, c: Time, d: Time) -> Bool { overlaps(a, b, c, d) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(year: i32, month: i32, of_month: i32) -> i64 {
        day(year, month, of_month).unwrap() * DAY
    }

    #[test]
    fn ages_are_counted_in_months_and_days() {
        assert_eq!(
            age(at(2024, 3, 1), at(2024, 1, 15)).unwrap(),
            IntervalMonthDayNano::new(1, 17, 0)
        );
        assert_eq!(
            age(at(2024, 1, 15), at(2024, 3, 1)).unwrap(),
            IntervalMonthDayNano::new(-1, -17, 0)
        );
        assert_eq!(
            age(at(2001, 4, 10), at(1957, 6, 13)).unwrap(),
            IntervalMonthDayNano::new(43 * 12 + 9, 27, 0)
        );
    }

    #[test]
    fn moments_fall_into_bins() {
        let quarter = IntervalMonthDayNano::new(0, 0, 900 * SECOND * 1000);
        let time = at(2020, 2, 11) + (15 * 3600 + 44 * 60 + 17) * SECOND;
        assert_eq!(
            bin(quarter, time, at(2001, 1, 1)).unwrap(),
            at(2020, 2, 11) + (15 * 3600 + 30 * 60) * SECOND
        );
        assert_eq!(bin(quarter, -1, 0).unwrap(), -900 * SECOND);
        assert!(
            bin(IntervalMonthDayNano::new(1, 0, 0), 0, 0).is_err()
                && bin(IntervalMonthDayNano::ZERO, 0, 0).is_err()
        );
    }

    #[test]
    fn parts_must_be_possible() {
        assert!(day(2023, 2, 29).is_err() && day(0, 1, 1).is_err() && clock(24, 0, 1.0).is_err());
        assert_eq!(day(-44, 3, 15).unwrap(), days_from_civil(-43, 3, 15).unwrap());
    }
}

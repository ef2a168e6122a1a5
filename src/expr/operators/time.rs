//! Date, time and interval arithmetic where Arrow's kernels are missing or differ from PostgreSQL.

use arrow::datatypes::IntervalMonthDayNano;
use arrow::error::ArrowError;
use eddyline_types::time_parse::days_from_civil;
use eddyline_types::value_text::civil_from_days;

const DAY_MICROS: i64 = 86_400_000_000;
const DAY_SECONDS: f64 = 86_400.0;
const DAYS_PER_MONTH: f64 = 30.0;

/// The days that a DATE may have: 4714-11-24 BC to 5874897-12-31.
pub const DAYS: std::ops::RangeInclusive<i32> = -2_440_588..=2_145_042_905;

fn out_of_range() -> ArrowError {
    ArrowError::ArithmeticOverflow("interval".into())
}

/// The difference of two timestamps, as days and time.
pub fn between(later: i64, earlier: i64) -> Result<IntervalMonthDayNano, ArrowError> {
    if [later, earlier].iter().any(|t| matches!(*t, i64::MIN | i64::MAX)) {
        return Err(out_of_range());
    }
    let micros = later.checked_sub(earlier).ok_or_else(out_of_range)?;
    let days = i32::try_from(micros / DAY_MICROS).map_err(|_| out_of_range())?;
    Ok(IntervalMonthDayNano::new(0, days, micros % DAY_MICROS * 1000))
}

/// The time from one time of day to another.
pub fn between_times(later: i64, earlier: i64) -> IntervalMonthDayNano {
    IntervalMonthDayNano::new(0, 0, (later - earlier) * 1000)
}

/// Shifts a timestamp by months (clamped to the month's last day), then days, then time. Infinities
/// are unchanged.
pub fn move_moment(time: i64, by: IntervalMonthDayNano, forward: bool) -> Result<i64, ArrowError> {
    if matches!(time, i64::MIN | i64::MAX) {
        return Ok(time);
    }
    let sign = if forward { 1 } else { -1 };
    let (mut days, rest) = (time.div_euclid(DAY_MICROS), time.rem_euclid(DAY_MICROS));
    if by.months != 0 {
        let (year, month, day) = civil_from_days(days);
        let months = year * 12 + i64::from(month) - 1 + sign * i64::from(by.months);
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) as u32 + 1);
        days = (28..=day.max(28))
            .rev()
            .map(|last| last.min(day))
            .find_map(|day| days_from_civil(year, month, day))
            .ok_or_else(out_of_range)?;
    }
    let days = days + sign * i64::from(by.days);
    days.checked_mul(DAY_MICROS)
        .and_then(|d| d.checked_add(rest)?.checked_add(sign * (by.nanoseconds / 1000)))
        .ok_or_else(out_of_range)
}

/// Shifts a time of day, wrapping at midnight. Months and days are ignored.
pub fn move_time(time: i64, by: IntervalMonthDayNano, forward: bool) -> i64 {
    let micros = by.nanoseconds / 1000 % DAY_MICROS;
    (time + if forward { micros } else { -micros }).rem_euclid(DAY_MICROS)
}

/// To the microsecond, as Postgres rounds what is carried from months to days to seconds.
fn rounded(value: f64) -> f64 {
    (value * 1e6).round_ties_even() / 1e6
}

/// Multiplies an interval. Fractional months carry into days at 30 each, and fractional days into
/// time at 24 hours each.
pub fn scale(value: IntervalMonthDayNano, factor: f64) -> Result<IntervalMonthDayNano, ArrowError> {
    scaled(value, |field| field * factor)
}

/// Divides an interval. The divisor's inverse would be rounded, which shows in the microseconds.
pub fn divide(
    value: IntervalMonthDayNano,
    divisor: f64,
) -> Result<IntervalMonthDayNano, ArrowError> {
    scaled(value, |field| field / divisor)
}

fn scaled(
    value: IntervalMonthDayNano,
    apply: impl Fn(f64) -> f64,
) -> Result<IntervalMonthDayNano, ArrowError> {
    let (months, days) = (apply(f64::from(value.months)), apply(f64::from(value.days)));
    let whole = |v: f64| {
        if (-2_147_483_648.0..2_147_483_648.0).contains(&v) {
            Ok(v as i32)
        } else {
            Err(out_of_range())
        }
    };
    let month_days = rounded((months - months.trunc()) * DAYS_PER_MONTH);
    let mut day = whole(days)?.checked_add(month_days.trunc() as i32).ok_or_else(out_of_range)?;
    let mut seconds =
        rounded((days - days.trunc() + month_days - month_days.trunc()) * DAY_SECONDS);
    if seconds.abs() >= DAY_SECONDS {
        day = day.checked_add((seconds / DAY_SECONDS) as i32).ok_or_else(out_of_range)?;
        seconds %= DAY_SECONDS;
    }
    let micros = (apply((value.nanoseconds / 1000) as f64) + seconds * 1e6).round_ties_even();
    if micros.is_nan() || micros.abs() >= 9.2e15 {
        return Err(out_of_range());
    }
    Ok(IntervalMonthDayNano::new(whole(months)?, day, micros as i64 * 1000))
}

/// Nanoseconds of an interval with days of 24 hours and months of 30 days: what Postgres compares.
pub fn span(value: IntervalMonthDayNano) -> i128 {
    (i128::from(value.months) * 30 + i128::from(value.days)) * 86_400_000_000_000
        + i128::from(value.nanoseconds)
}

/// Normalizes an interval to under 30 days and under 24 hours, with one sign for all fields.
pub fn justify(value: IntervalMonthDayNano) -> Result<IntervalMonthDayNano, ArrowError> {
    let day = 86_400_000_000_000;
    let span = span(value);
    let months = i32::try_from(span / (30 * day)).map_err(|_| out_of_range())?;
    Ok(IntervalMonthDayNano::new(months, (span / day % 30) as i32, (span % day) as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_multiplied_as_in_postgres() {
        let hour = 3_600_000_000_000;
        assert_eq!(
            scale(IntervalMonthDayNano::new(1, 3, 4 * hour), 1.5).unwrap(),
            IntervalMonthDayNano::new(1, 19, 18 * hour)
        );
        let seventh = scale(IntervalMonthDayNano::new(12, 1, 0), 1.0 / 7.0).unwrap();
        assert_eq!(
            (seventh.months, seventh.days, seventh.nanoseconds / 1_000_000_000),
            (1, 21, 49_371)
        );
        assert!(scale(IntervalMonthDayNano::new(i32::MAX, 0, 0), 2.0).is_err());
        assert!(scale(IntervalMonthDayNano::new(1, 1, 1), f64::NAN).is_err());
    }

    #[test]
    fn intervals_of_one_length_have_one_form() {
        let hour = 3_600_000_000_000;
        for (value, expected) in [
            (IntervalMonthDayNano::new(0, 0, 24 * hour), IntervalMonthDayNano::new(0, 1, 0)),
            (IntervalMonthDayNano::new(1, -1, 0), IntervalMonthDayNano::new(0, 29, 0)),
            (
                IntervalMonthDayNano::new(0, -40, -25 * hour),
                IntervalMonthDayNano::new(-1, -11, -hour),
            ),
        ] {
            assert_eq!(justify(value).unwrap(), expected);
            assert_eq!(span(value), span(expected));
        }
    }

    #[test]
    fn differences_have_days() {
        assert_eq!(
            between(DAY_MICROS * 60 - 1, 0).unwrap(),
            IntervalMonthDayNano::new(0, 59, (DAY_MICROS - 1) * 1000)
        );
        assert_eq!(
            move_time(
                23 * 3_600_000_000,
                IntervalMonthDayNano::new(5, 5, 2 * 3_600_000_000_000),
                true
            ),
            3_600_000_000
        );
        assert!(
            span(IntervalMonthDayNano::new(0, 1, 0))
                < span(IntervalMonthDayNano::new(0, 0, 93_600_000_000_000))
        );
    }
}

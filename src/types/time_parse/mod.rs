//! Text to dates, times, timestamps and intervals, with Postgres' syntax and errors.

mod datetime;
mod interval;

pub use datetime::{parse_date, parse_time, parse_timestamp, parse_timetz};
pub use interval::parse_interval;

use crate::value_text::civil_from_days;

/// 2000-01-01 in microseconds since the Unix epoch. PostgreSQL counts from there.
pub const POSTGRES_EPOCH: i64 = 10_957 * 86_400_000_000;

/// Rounds to `digits` fractional digits of a second, halves away from `origin`. The infinities
/// stay.
pub fn round_micros(micros: i64, digits: i32, origin: i64) -> i64 {
    let unit = 10i64.pow(6 - digits.clamp(0, 6).unsigned_abs());
    let rest = micros.rem_euclid(unit);
    let up = rest * 2 > unit || (rest * 2 == unit && micros > origin);
    if matches!(micros, i64::MIN | i64::MAX) {
        micros
    } else {
        micros.saturating_add(if up { unit - rest } else { -rest })
    }
}

/// The usual name of a unit of time, given any of PostgreSQL's spellings in lower case. Other words
/// are returned as they are.
pub fn unit(spelling: &str) -> &str {
    match spelling {
        "microseconds" | "microsecon" | "us" | "usec" | "usecs" | "usecond" | "useconds" => {
            "microsecond"
        }
        "milliseconds" | "millisecon" | "ms" | "msec" | "msecs" | "msecond" | "mseconds" => {
            "millisecond"
        }
        "seconds" | "s" | "sec" | "secs" => "second",
        "minutes" | "m" | "min" | "mins" => "minute",
        "hours" | "h" | "hr" | "hrs" => "hour",
        "days" | "d" | "ds" => "day",
        "weeks" | "w" | "ws" => "week",
        "months" | "mon" | "mons" => "month",
        "qtr" => "quarter",
        "years" | "y" | "ys" | "yr" | "yrs" => "year",
        "decades" | "dec" | "decs" => "decade",
        "centuries" | "centurys" | "c" | "cent" => "century",
        "millennia" | "millenniums" | "mil" | "mils" => "millennium",
        "j" | "jd" => "julian",
        "timezone_h" => "timezone_hour",
        "timezone_m" => "timezone_minute",
        other => other,
    }
}

/// Days of a date of the proleptic calendar since the Unix epoch (Hinnant's `days_from_civil`);
/// `None`: no such day.
pub fn days_from_civil(year: i64, month: u32, day: u32) -> Option<i64> {
    if !(1..=12).contains(&month)
        || !(1..=31).contains(&day)
        || !(-5_000_000..=5_900_000).contains(&year)
    {
        return None;
    }
    let shifted = year - i64::from(month <= 2);
    let era = shifted.div_euclid(400);
    let year_of_era = shifted.rem_euclid(400);
    let of_year =
        (153 * (i64::from(month) + if month > 2 { -3 } else { 9 }) + 2) / 5 + i64::from(day) - 1;
    let of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + of_year;
    let days = era * 146_097 + of_era - 719_468;
    // Days that a month does not have come out in the next one.
    (day <= 28 || civil_from_days(days) == (year, month, day)).then_some(days)
}

//! Text to intervals.

use crate::value_parse::invalid;
use crate::{Error, Result, SqlState};
use arrow::datatypes::{DataType, IntervalMonthDayNano};

/// Postgres' own style (`1 year -2 mons +3 days -04:05:06.5`), verbose (`@ 1 day ago`), and ISO
/// 8601 with designators (`P1Y2M3DT4H5M6S`).
pub fn parse_interval(data_type: &DataType, text: &str) -> Result<IntervalMonthDayNano> {
    let wrong = || invalid(data_type, text);
    let overflow =
        || Error::user(SqlState("22015"), format!("interval field value out of range: \"{text}\""));
    let mut sum = IntervalSum::default();
    let body = text.trim().trim_start_matches('@').trim_start();
    if body.is_empty() {
        return Err(wrong());
    }
    if let Some(iso) = body.strip_prefix('P') {
        iso_interval(iso, &mut sum).ok_or_else(wrong)?;
    } else {
        // A sign may stand apart from its number.
        let body = body
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .replace("- ", "-")
            .replace("+ ", "+");
        let mut tokens = tokens(&body).into_iter().peekable();
        while let Some(token) = tokens.next() {
            if token.contains(':') {
                let is_too_large = token
                    .split(':')
                    .skip(1)
                    .any(|part| part.parse::<f64>().is_ok_and(|part| part >= 60.0));
                sum.clock(token).ok_or_else(|| if is_too_large { overflow() } else { wrong() })?;
            } else if token.eq_ignore_ascii_case("ago") && tokens.peek().is_none() {
                sum.negate();
            } else if let Some(months) = years_and_months(token) {
                sum.add(months, "months").ok_or_else(wrong)?;
            } else {
                let amount: f64 =
                    token.parse().ok().filter(|a: &f64| a.is_finite()).ok_or_else(wrong)?;
                // A number before a time of day counts days.
                let unit = if tokens.peek().is_some_and(|next| next.contains(':')) {
                    "days"
                } else {
                    tokens.next().unwrap_or("seconds")
                };
                sum.add(amount, unit).ok_or_else(wrong)?;
            }
        }
    }
    sum.finish().ok_or_else(overflow)
}

/// Years and months of the SQL standard's `1-2`.
fn years_and_months(token: &str) -> Option<f64> {
    let (negative, unsigned) = token.strip_prefix('-').map_or((false, token), |rest| (true, rest));
    let (years, months) = unsigned.split_once('-')?;
    let (years, months) =
        (years.parse::<u32>().ok()?, months.parse::<u32>().ok().filter(|m| *m < 12)?);
    let total = f64::from(years) * 12.0 + f64::from(months);
    Some(if negative { -total } else { total })
}

/// Words, numbers and clocks; `3days` is two tokens.
fn tokens(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for mut word in text.split(|c: char| c.is_whitespace() || c == ',') {
        while let Some(first) = word.chars().next() {
            let end = word
                .find(|c: char| c.is_ascii_alphabetic() != first.is_ascii_alphabetic())
                .unwrap_or(word.len());
            found.push(&word[..end]);
            word = &word[end..];
        }
    }
    found
}

fn iso_interval(text: &str, sum: &mut IntervalSum) -> Option<()> {
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    if date.is_empty() && time.is_empty() {
        return None;
    }
    // The alternative format: `P0001-02-03T04:05:06` or `P00010203T040506`. Each half may use
    // either format.
    let is_alternative = |half: &str| {
        !half.is_empty() && half.is_ascii() && !half.contains(|c: char| c.is_ascii_alphabetic())
    };
    for (half, separator, year, units) in
        [(date, '-', 4, ["year", "mon", "day"]), (time, ':', 2, ["hour", "minute", "second"])]
    {
        let amounts: Vec<&str> = match half.split('.').next()?.len() {
            _ if !is_alternative(half) => continue,
            length if length == year + 4 && !half.contains(separator) => {
                vec![&half[..year], &half[year..year + 2], &half[year + 2..]]
            }
            _ => half.splitn(3, separator).collect(),
        };
        for (amount, unit) in amounts.into_iter().zip(units) {
            sum.add(amount.parse().ok().filter(|amount: &f64| amount.is_finite())?, unit)?;
        }
    }
    for (part, units) in [
        (date, [('Y', "year"), ('M', "mon"), ('W', "week"), ('D', "day")]),
        (time, [('H', "hour"), ('M', "minute"), ('S', "second"), ('?', "")]),
    ] {
        let mut rest = if is_alternative(part) { "" } else { part };
        while !rest.is_empty() {
            let at = rest.find(|c: char| c.is_ascii_alphabetic())?;
            let unit = units.iter().find(|(letter, _)| rest[at..].starts_with(*letter))?.1;
            sum.add(rest[..at].parse().ok()?, unit)?;
            rest = &rest[at + 1..];
        }
    }
    Some(())
}

/// The parts of an interval, wider than the result.
#[derive(Default)]
struct IntervalSum {
    months: i128,
    days: i128,
    nanos: i128,
}

impl IntervalSum {
    /// Fractions go down into the next smaller part, with months of 30 days, as in Postgres.
    fn add(&mut self, amount: f64, unit: &str) -> Option<()> {
        if amount.abs() > 1e18 {
            return None;
        }
        let unit = unit.to_ascii_lowercase();
        let unit = super::unit(&unit);
        let months = match unit {
            "year" => 12.0,
            "decade" => 120.0,
            "century" => 1200.0,
            "millennium" => 12_000.0,
            "month" => 1.0,
            _ => 0.0,
        };
        if months > 0.0 {
            let total = if months > 1.0 { (amount * months).round_ties_even() } else { amount };
            self.months += total.trunc() as i128;
            return self.add(total.fract() * 30.0, "day");
        }
        let days = match unit {
            "day" => 1.0,
            "week" => 7.0,
            _ => 0.0,
        };
        if days > 0.0 {
            let total = amount * days;
            self.days += total.trunc() as i128;
            self.nanos += (total.fract() * 86_400e6).round() as i128 * 1000;
            return Some(());
        }
        let micros = match unit {
            "hour" => 3_600e6,
            "minute" => 60e6,
            "second" => 1e6,
            "millisecond" => 1e3,
            "microsecond" => 1.0,
            _ => return None,
        };
        self.nanos += (amount * micros).round() as i128 * 1000;
        Some(())
    }

    /// `[+-]H+:MM[:SS[.fraction]]`, rounded to microseconds.
    fn clock(&mut self, text: &str) -> Option<()> {
        let (negative, digits) = match text.split_at_checked(1)? {
            ("-", rest) => (true, rest),
            ("+", rest) => (false, rest),
            _ => (false, text),
        };
        // With a fraction, two fields are minutes and seconds.
        let hours = (digits.matches(':').count() == 1 && digits.contains('.')).then_some("0");
        let mut parts = hours.into_iter().chain(digits.split(':'));
        let number = |part: &str| {
            if part.bytes().all(|b| b.is_ascii_digit()) {
                part.parse::<u32>().ok().map(i128::from)
            } else {
                None
            }
        };
        let (hours, minutes) = (number(parts.next()?)?, number(parts.next()?).filter(|m| *m < 60)?);
        let (seconds, fraction) = match parts.next() {
            None => (0, 0),
            Some(part) => {
                let (second, fraction) = part.split_once('.').unwrap_or((part, ""));
                let padded: String = fraction.chars().chain("000000000".chars()).take(9).collect();
                (number(second).filter(|s| *s < 60)?, number(&padded)?)
            }
        };
        if parts.next().is_some() {
            return None;
        }
        let micros = (fraction as f64 / 1e3).round_ties_even() as i128;
        let nanos = ((hours * 60 + minutes) * 60 + seconds) * 1_000_000_000 + micros * 1000;
        self.nanos += if negative { -nanos } else { nanos };
        Some(())
    }

    fn negate(&mut self) {
        *self = IntervalSum { months: -self.months, days: -self.days, nanos: -self.nanos };
    }

    fn finish(self) -> Option<IntervalMonthDayNano> {
        Some(IntervalMonthDayNano::new(
            self.months.try_into().ok()?,
            self.days.try_into().ok()?,
            self.nanos.try_into().ok()?,
        ))
    }
}

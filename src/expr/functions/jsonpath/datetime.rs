//! The dates and times of `.datetime()` in a JSON path.

use crate::functions::parse_times::{TemplateValue, read_whole};
use eddyline_types::time_zone::{Zone, offset_text};
use eddyline_types::value_text::civil_from_days;
use eddyline_types::{Error, Result, SqlState};
use regex::Regex;
use std::cmp::Ordering;
use std::sync::LazyLock;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

/// The ISO forms that need no template: an optional date, time, fraction and offset.
static ISO: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(\d+-\d+-\d+)?(?:(^|[ T])\d+:\d+:\d+(\.\d+)?( ?[+-]\d+(:\d+)?)?)?$")
        .expect("a valid pattern")
});

pub(super) fn parse(text: &str, template: Option<&str>) -> Result<TemplateValue> {
    if let Some(template) = template {
        return read_whole(text, template);
    }
    let unknown =
        || Error::user(SqlState("22031"), format!("datetime format is not recognized: \"{text}\""));
    let parts = ISO.captures(text).filter(|_| !text.is_empty()).ok_or_else(unknown)?;
    let fields =
        ["YYYY-MM-DD", " HH24:MI:SS", ".US", "TZH", ":TZM"].into_iter().zip(parts.iter().skip(1));
    let template: String = fields.filter_map(|(field, part)| part.map(|_| field)).collect();
    read_whole(&text.replace('T', " "), template.trim_start()).map_err(|_| unknown())
}

pub(super) fn type_name(value: &TemplateValue) -> &'static str {
    match (value.has_date, value.has_time, value.offset.is_some()) {
        (true, false, _) => "date",
        (true, true, false) => "timestamp without time zone",
        (true, true, true) => "timestamp with time zone",
        (false, _, false) => "time without time zone",
        (false, _, true) => "time with time zone",
    }
}

/// As JSON spells it.
pub(super) fn text(value: &TemplateValue) -> String {
    let ((year, month, day), time) =
        (civil_from_days(value.micros.div_euclid(DAY)), value.micros.rem_euclid(DAY));
    let date = format!("{year:04}-{month:02}-{day:02}");
    let fraction = format!(".{:06}", time % SECOND);
    let (seconds, fraction) = (time / SECOND, fraction.trim_end_matches('0').trim_end_matches('.'));
    let offset = value
        .offset
        .map(offset_text)
        .map_or(String::new(), |text| if text.len() == 3 { text + ":00" } else { text });
    let clock = format!(
        "{:02}:{:02}:{:02}{fraction}{offset}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );
    match (value.has_date, value.has_time) {
        (true, true) => format!("{date}T{clock}"),
        (true, false) => date,
        (false, _) => clock,
    }
}

/// `None`: a time of day does not compare with a date. If only one value has an offset, the other
/// is in `zone`.
pub(super) fn compare(
    left: &TemplateValue,
    right: &TemplateValue,
    zone: Option<Zone>,
) -> Result<Option<Ordering>> {
    if left.has_date != right.has_date {
        return Ok(None);
    }
    let zone = match zone {
        _ if left.offset.is_some() == right.offset.is_some() => Zone::UTC,
        Some(zone) => zone,
        // A data error, so that a view records the row and continues.
        None => {
            let message = format!(
                "cannot compare {} and {} without time zone usage",
                type_name(left),
                type_name(right)
            );
            return Err(Error::user(SqlState::DATA_EXCEPTION, message)
                .with_hint("Use a *_tz() function for time zone support."));
        }
    };
    let key = |value: &TemplateValue| {
        let local = if value.has_date { value.micros } else { value.micros.rem_euclid(DAY) };
        let instant = value
            .offset
            .map_or_else(|| zone.to_instant(local), |offset| local - i64::from(offset) * SECOND);
        // Times of day at one instant differ by their offsets.
        (instant, if value.has_date { 0 } else { instant - local })
    };
    Ok(Some(key(left).cmp(&key(right))))
}

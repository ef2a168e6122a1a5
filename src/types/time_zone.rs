//! Time zones: IANA names, abbreviations and POSIX offsets.
//!
//! Stored `timestamptz` columns are labelled UTC. A column labelled with another zone holds the
//! same instants, and is parsed and printed in that zone.

use crate::{Error, Result, SqlState};
use arrow::datatypes::{DataType, Field, FieldRef};
use chrono::{DateTime, LocalResult, Offset, TimeDelta, TimeZone, Utc};
use chrono_tz::{TZ_VARIANTS, Tz};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

const SECOND: i64 = 1_000_000;

/// Minutes east of Greenwich of the abbreviations in PostgreSQL 15's `pg_timezone_abbrevs`.
const ABBREVIATIONS: &[(i32, &str)] = &[
    (-660, "nut"),
    (-600, "ckt hst taht"),
    (-570, "mart"),
    (-540, "akst gamt"),
    (-480, "akdt pst"),
    (-420, "mst pdt"),
    (-360, "cst galt mdt"),
    (-300, "act cdt cot easst east est pet"),
    (-240, "amt ast bot edt gyt vet"),
    (-210, "nft nst"),
    (-180, "adt arst art bra brt clst clt fkst fkt gft pmst pyst pyt uyt wgt"),
    (-150, "ndt"),
    (-120, "brst fnt pmdt uyst wgst"),
    (-60, "azot egt fnst"),
    (0, "azost egst gmt uct ut utc wet z zulu"),
    (60, "bst cet met mez wat wetdst"),
    (120, "bdst cest cetdst eet ist mest mesz metdst sast"),
    (180, "eat eest eetdst fet idt msk volt"),
    (210, "irt"),
    (240, "amst azst azt gest get msd mut ret sct"),
    (270, "aft"),
    (300, "mawt must mvt pkt tft tjt tmt uzt yekt"),
    (330, "lkt"),
    (345, "npt"),
    (360, "almt bdt btt iot kgst kgt omsst omst pkst uzst xjt yekst"),
    (390, "mmt"),
    (420, "almst cxt davt ict krast krat novst novt wast"),
    (480, "awst bnt bort cct hkt irkst irkt myt pht sgt ulat wadt"),
    (525, "acwst"),
    (540, "awsst jayt jst kst pwt ulast wdt yakst yakt"),
    (570, "acst cast"),
    (600, "aest chut ddut kdt ligt mpt pgt trut vlast vlat yapt"),
    (630, "acdt acsst cadt lhst sadt"),
    (660, "aedt aesst kost lhdt magst magt pont vut"),
    (720, "anast anat fjt gilt mht nzst nzt petst pett tvt wakt wft"),
    (765, "chast"),
    (780, "fjst nzdt tkt tot"),
    (825, "chadt"),
    (840, "lint"),
];

/// A time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    /// Seconds east of Greenwich.
    Fixed(i32),
    /// A zone of the IANA database.
    Named(Tz),
}

fn abbreviation(lower: &str) -> Option<Zone> {
    static ALL: LazyLock<HashMap<&str, i32>> = LazyLock::new(|| {
        ABBREVIATIONS
            .iter()
            .flat_map(|(minutes, names)| names.split(' ').map(|name| (name, *minutes)))
            .collect()
    });
    ALL.get(lower).map(|minutes| Zone::Fixed(minutes * 60))
}

fn iana(lower: &str) -> Option<Tz> {
    static ALL: LazyLock<HashMap<String, Tz>> =
        LazyLock::new(|| TZ_VARIANTS.iter().map(|z| (z.name().to_lowercase(), *z)).collect());
    ALL.get(lower).copied()
}

/// Seconds of `[+-]H[:MM[:SS]]`.
pub(crate) fn offset_seconds(text: &str) -> Option<i32> {
    let mut parts = text.strip_prefix(['+', '-']).unwrap_or(text).split(':');
    let mut next = |limit: u8| {
        parts
            .next()
            .map_or(Some(0), |part| part.parse::<u8>().ok().filter(|n| *n < limit).map(i32::from))
    };
    let seconds = next(168)? * 3600 + next(60)? * 60 + next(60)?;
    parts.next().is_none().then_some(if text.starts_with('-') { -seconds } else { seconds })
}

/// `UTC+3`, `<-03>3` and `+3` all lie west of Greenwich.
fn posix(text: &str) -> Option<Zone> {
    let offset = text.split_once('>').map_or_else(
        || text.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
        |(_, rest)| rest,
    );
    offset_seconds(offset).map(|west| Zone::Fixed(-west))
}

/// `+02`, `-03:30` or `+00:53:28`.
pub fn offset_text(seconds: i32) -> String {
    let (sign, size) = (if seconds < 0 { '-' } else { '+' }, seconds.abs());
    match (size / 3600, size / 60 % 60, size % 60) {
        (hours, 0, 0) => format!("{sign}{hours:02}"),
        (hours, minutes, 0) => format!("{sign}{hours:02}:{minutes:02}"),
        (hours, minutes, seconds) => format!("{sign}{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

/// The canonical spelling of a value of the `timezone` setting. A bare number is hours east of
/// Greenwich.
pub fn setting(value: &str) -> Option<String> {
    if let Some(hours) = value.parse::<f64>().ok().filter(|hours| hours.abs() < 168.0) {
        let east = (hours * 3600.0).round() as i32;
        return Some(format!("<{}>{}", offset_text(east), offset_text(-east)));
    }
    let name = iana(&value.to_lowercase()).map(|zone| zone.name().to_owned());
    name.or_else(|| Zone::named(value).ok().map(|_| value.to_uppercase()))
}

/// The name by which [`Zone::named`] finds the zone of a `timezone` setting; `None`: it is UTC.
pub fn label(setting: &str) -> Option<Arc<str>> {
    if matches!(setting, "UTC" | "Etc/UTC" | "Etc/GMT")
        || Zone::named(setting).is_ok_and(|zone| zone == Zone::UTC && setting != "WET")
    {
        return None;
    }
    // As a setting, CET has daylight saving time; as an abbreviation it has none.
    let lower = setting.to_lowercase();
    Some(if abbreviation(&lower).and(iana(&lower)).is_some() {
        format!(":{setting}").into()
    } else {
        setting.into()
    })
}

/// The type with every `timestamptz` in it labelled with a zone.
pub fn labelled(data_type: &DataType, zone: &Arc<str>) -> DataType {
    let field = |field: &FieldRef| {
        Arc::new(Field::clone(field).with_data_type(labelled(field.data_type(), zone)))
    };
    match data_type {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some(zone.clone())),
        DataType::List(element) => DataType::List(field(element)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}

impl Zone {
    /// Coordinated Universal Time.
    pub const UTC: Zone = Zone::Fixed(0);

    /// Looks a zone up as AT TIME ZONE does. A leading colon selects the IANA database, as in
    /// POSIX.
    pub fn named(name: &str) -> Result<Zone> {
        if name == "UTC" {
            return Ok(Zone::UTC);
        }
        let lower = name.to_lowercase();
        let found = abbreviation(&lower)
            .or_else(|| iana(lower.trim_start_matches(':')).map(Zone::Named))
            .or_else(|| posix(&lower));
        found.ok_or_else(|| {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("time zone \"{name}\" not recognized"),
            )
        })
    }

    /// Seconds east of Greenwich at an instant, given in microseconds since the Unix epoch.
    pub fn offset_at(self, instant: i64) -> i32 {
        match (self, calendar_time(instant)) {
            (Zone::Fixed(seconds), _) => seconds,
            (Zone::Named(zone), Some(time)) => {
                zone.offset_from_utc_datetime(&time.naive_utc()).fix().local_minus_utc()
            }
            (Zone::Named(_), None) => 0,
        }
    }

    /// The abbreviation in effect at an instant.
    pub fn abbreviation_at(self, instant: i64) -> String {
        match (self, calendar_time(instant)) {
            (Zone::Fixed(0), _) => "UTC".into(),
            (Zone::Named(zone), Some(time)) => {
                zone.offset_from_utc_datetime(&time.naive_utc()).to_string()
            }
            _ => offset_text(self.offset_at(instant)),
        }
    }

    /// The wall-clock time of an instant.
    pub fn to_local(self, instant: i64) -> i64 {
        shifted(instant, self.offset_at(instant))
    }

    /// The instant of a wall-clock time. A repeated time is the later one; a skipped time has the
    /// offset from before the gap.
    pub fn to_instant(self, local: i64) -> i64 {
        let (Zone::Named(zone), Some(time)) = (self, calendar_time(local)) else {
            return shifted(local, -self.offset_at(local));
        };
        let offset = match zone.offset_from_local_datetime(&time.naive_utc()) {
            LocalResult::Single(offset) | LocalResult::Ambiguous(_, offset) => offset,
            LocalResult::None => {
                zone.offset_from_utc_datetime(&(time.naive_utc() - TimeDelta::days(1)))
            }
        };
        shifted(local, -offset.fix().local_minus_utc())
    }
}

/// The date and time by which a zone's rules are looked up. chrono ends in the year 262142, before
/// timestamps do, and the calendar repeats every 400 years.
fn calendar_time(micros: i64) -> Option<DateTime<Utc>> {
    const FORTY_MILLENNIA: i64 = 100 * 146_097 * 86_400 * SECOND;
    let is_late = micros > 6 * FORTY_MILLENNIA && micros < i64::MAX;
    DateTime::from_timestamp_micros(if is_late { micros - FORTY_MILLENNIA } else { micros })
}

fn shifted(micros: i64, seconds: i32) -> i64 {
    if matches!(micros, i64::MIN | i64::MAX) {
        micros
    } else {
        micros.saturating_add(i64::from(seconds) * SECOND)
    }
}

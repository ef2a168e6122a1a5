//! Operators and casts of `timetz`. The binder calls them, and passes the instant at which a zone's
//! offset is taken.

use super::Overload;
use super::kernel::{Bool, Date, Int4, Interval, Text, TimeTz, Timestamptz, functions};
use crate::operators::time::move_time;
use eddyline_types::time_parse::{parse_timetz, round_micros};
use eddyline_types::time_zone::Zone;
use eddyline_types::timetz::ZonedTime;
use eddyline_types::{Error, SqlState};

const DAY_MICROS: i64 = 86_400_000_000;

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "eddy_timetz_parse"(text: Text, zone: Text, now: Timestamptz) -> TimeTz { parse_timetz(text, Zone::named(zone)?.offset_at(now)) }
        "eddy_timetz_in_zone"(time: TimeTz, zone: Text, now: Timestamptz) -> TimeTz { ZonedTime::at(time.utc(), Zone::named(zone)?.offset_at(now)) }
        "eddy_timetz_of"(instant: Timestamptz, zone: Text) -> TimeTz {
            (!matches!(instant, i64::MIN | i64::MAX)).then(|| Zone::named(zone).map(|zone| ZonedTime::at(instant, zone.offset_at(instant))))
        }
        "eddy_timetz_move"(time: TimeTz, by: Interval, is_forward: Bool) -> TimeTz { ZonedTime { micros: move_time(time.micros, by, is_forward), ..time } }
        "eddy_timetz_on"(time: TimeTz, day: Date) -> Timestamptz {
            match day {
                i32::MIN => i64::MIN,
                i32::MAX => i64::MAX,
                _ => i64::from(day)
                    .checked_mul(DAY_MICROS)
                    .and_then(|midnight| midnight.checked_add(time.utc()))
                    .ok_or_else(|| Error::user(SqlState::DATETIME_OVERFLOW, "date out of range for timestamp"))?,
            }
        }
        "eddy_round_time"(time: TimeTz, digits: Int4) -> TimeTz { ZonedTime { micros: round_micros(time.micros, digits as _, 0), ..time } }
    }
}

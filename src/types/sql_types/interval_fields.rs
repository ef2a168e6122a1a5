//! The qualifier of `interval day to minute` and its relatives.

use crate::Result;
use crate::nested::map_leaves;
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{IntervalMonthDayNano, IntervalMonthDayNanoType};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const YEAR: u16 = 1 << 2;
const MONTH: u16 = 1 << 1;
const DAY: u16 = 1 << 3;
const HOUR: u16 = 1 << 10;
const MINUTE: u16 = 1 << 11;
const SECOND: u16 = 1 << 12;
const MINUTE_NANOS: i64 = 60_000_000_000;

const NAMES: [(&str, u16); 13] = [
    ("year", YEAR),
    ("month", MONTH),
    ("day", DAY),
    ("hour", HOUR),
    ("minute", MINUTE),
    ("second", SECOND),
    ("year to month", YEAR | MONTH),
    ("day to hour", DAY | HOUR),
    ("day to minute", DAY | HOUR | MINUTE),
    ("day to second", DAY | HOUR | MINUTE | SECOND),
    ("hour to minute", HOUR | MINUTE),
    ("hour to second", HOUR | MINUTE | SECOND),
    ("minute to second", MINUTE | SECOND),
];

/// A bit for each field, as in the upper half of PostgreSQL's modifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntervalFields(pub u16);

impl IntervalFields {
    pub fn named(name: &str) -> Option<Self> {
        NAMES
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, bits)| IntervalFields(*bits))
    }

    /// Empty for the bits of all fields.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, bits)| *bits == self.0).map_or("", |(name, _)| name)
    }

    /// Intervals, or arrays of them, without what is below the last field.
    pub fn truncate(self, values: &ArrayRef) -> Result<ArrayRef> {
        let one = |IntervalMonthDayNano { months, days, nanoseconds }| match self.0 {
            SECOND.. => IntervalMonthDayNano::new(months, days, nanoseconds),
            MINUTE.. => {
                IntervalMonthDayNano::new(months, days, nanoseconds - nanoseconds % MINUTE_NANOS)
            }
            HOUR.. => IntervalMonthDayNano::new(
                months,
                days,
                nanoseconds - nanoseconds % (60 * MINUTE_NANOS),
            ),
            DAY => IntervalMonthDayNano::new(months, days, 0),
            YEAR => IntervalMonthDayNano::new(months - months % 12, 0, 0),
            _ => IntervalMonthDayNano::new(months, 0, 0),
        };
        map_leaves(values, &|leaf| {
            Ok(Arc::new(
                leaf.as_primitive::<IntervalMonthDayNanoType>()
                    .unary::<_, IntervalMonthDayNanoType>(one),
            ))
        })
    }
}

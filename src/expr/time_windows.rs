//! `eddy_tumble(time, size)` and `eddy_hop(time, slide, size)`, which implement TUMBLE and HOP.
//! Windows are aligned to 1970-01-01.
//!
//! Each function may have two more arguments: an offset and a time zone, whose wall clock the
//! bounds then follow.

use crate::assignment::assign;
use crate::pg_types::TIMESTAMP;
use arrow::array::{
    Array, ArrayRef, AsArray, ListBuilder, TimestampMicrosecondArray, TimestampMicrosecondBuilder,
};
use arrow::datatypes::{
    DataType, Field, IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType,
};
use chrono::{DateTime, Datelike, Months, NaiveDate, NaiveDateTime};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature,
    Volatility,
};
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

const HOUR: i64 = 3_600_000_000;
const DAY: i64 = 24 * HOUR;
/// The maximum number of windows per row.
const MAX_WINDOWS: usize = 10_000;

/// `(start, slide, size)`: the end of a window.
pub const WINDOW_END: &str = "eddy_window_end";
/// `(time, slide, size)`: the start of the first window that ends after a time, whether or not it
/// contains it.
pub const FIRST_WINDOW: &str = "eddy_first_window";

/// All functions.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let function = |(name, arguments, result): (&'static str, usize, WindowResult)| {
        let signature = Signature::one_of(
            vec![TypeSignature::Any(arguments), TypeSignature::Any(arguments + 2)],
            Volatility::Immutable,
        );
        Arc::new(ScalarUDF::from(TimeWindow { name, result, signature }))
    };
    use WindowResult::{End, First, Start, Starts};
    [
        ("eddy_tumble", 2, Start),
        ("eddy_hop", 3, Starts),
        (WINDOW_END, 3, End),
        (FIRST_WINDOW, 3, First),
    ]
    .map(function)
    .into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum WindowResult {
    Start,
    Starts,
    End,
    First,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeWindow {
    name: &'static str,
    result: WindowResult,
    signature: Signature,
}

/// The type of a window's bounds.
fn bound(of: &DataType) -> Result<DataType> {
    match of {
        DataType::Timestamp(..) => Ok(of.clone()),
        DataType::Date32 | DataType::Null => Ok(TIMESTAMP),
        other => {
            let message = format!(
                "the time column of a window must be a date or timestamp, not of type {}",
                crate::pg_types::name(other)
            );
            Err(external(Error::user(SqlState::DATATYPE_MISMATCH, message)))
        }
    }
}

fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// A window's size or slide.
#[derive(Clone, Copy)]
enum WindowSpan {
    Months(i64),
    Micros(i64),
}

impl WindowSpan {
    fn of(value: IntervalMonthDayNano) -> Result<Self> {
        let micros = fixed_micros(value)?;
        match (i64::from(value.months), micros) {
            (0, micros) if micros > 0 => Ok(WindowSpan::Micros(micros)),
            (months, 0) if months > 0 => Ok(WindowSpan::Months(months)),
            _ => {
                let error = Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "the size of a window must be positive",
                );
                Err(external(error.with_hint("Write months, or days and smaller units, not both.")))
            }
        }
    }

    /// The last window's start that is not after `at`.
    fn start(self, at: i64) -> Option<i64> {
        match self {
            WindowSpan::Micros(size) => at.div_euclid(size).checked_mul(size),
            WindowSpan::Months(size) => {
                let date = time(at)?;
                let month = i64::from(date.year()) * 12 + i64::from(date.month0()) - 1970 * 12;
                let first = month.div_euclid(size) * size + 1970 * 12;
                let day = NaiveDate::from_ymd_opt(
                    first.div_euclid(12) as i32,
                    first.rem_euclid(12) as u32 + 1,
                    1,
                )?;
                Some(day.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros())
            }
        }
    }

    fn add(self, at: i64) -> Option<i64> {
        match self {
            WindowSpan::Micros(size) => at.checked_add(size),
            WindowSpan::Months(size) => Some(
                time(at)?
                    .checked_add_months(Months::new(size as u32))?
                    .and_utc()
                    .timestamp_micros(),
            ),
        }
    }

    fn subtract(self, at: i64) -> Option<i64> {
        match self {
            WindowSpan::Micros(size) => at.checked_sub(size),
            WindowSpan::Months(size) => Some(
                time(at)?
                    .checked_sub_months(Months::new(size as u32))?
                    .and_utc()
                    .timestamp_micros(),
            ),
        }
    }
}

/// The days and smaller units of an interval.
fn fixed_micros(value: IntervalMonthDayNano) -> Result<i64> {
    i64::from(value.days)
        .checked_mul(DAY)
        .and_then(|days| days.checked_add(value.nanoseconds / 1000))
        .ok_or_else(out_of_range)
}

/// An infinite time is in no window, and no window starts or ends at one.
fn finite(micros: i64) -> Option<i64> {
    Some(micros).filter(|micros| !matches!(*micros, i64::MIN | i64::MAX))
}

fn time(micros: i64) -> Option<NaiveDateTime> {
    Some(DateTime::from_timestamp_micros(micros)?.naive_utc())
}

fn out_of_range() -> DataFusionError {
    external(Error::user(SqlState::DATETIME_OVERFLOW, "timestamp out of range"))
}

/// The windows of one call. A *bound* is a multiple of the slide: the wall-clock time of a window's
/// start, less the offset.
#[derive(Clone, Copy)]
struct WindowGrid {
    slide: WindowSpan,
    size: WindowSpan,
    offset: i64,
    zone: Option<Zone>,
}

impl WindowGrid {
    fn new(
        slide: WindowSpan,
        size: WindowSpan,
        offset: IntervalMonthDayNano,
        zone: Option<Zone>,
    ) -> Result<Self> {
        /// 2025-01-01.
        const ALIGNED_AT: i64 = 1_735_689_600_000_000;
        if offset.months != 0 {
            return Err(external(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the offset of a window cannot have months",
            )));
        }
        let offset = fixed_micros(offset)?;
        Ok(match (zone, slide) {
            // Short windows keep their length when clocks change, and a repeated hour gets its own.
            (Some(zone), WindowSpan::Micros(..=HOUR)) => {
                let offset = offset
                    .checked_sub(zone.to_local(ALIGNED_AT) - ALIGNED_AT)
                    .ok_or_else(out_of_range)?;
                WindowGrid { slide, size, offset, zone: None }
            }
            _ => WindowGrid { slide, size, offset, zone },
        })
    }

    /// When the wall clock first shows a bound.
    fn instant(self, bound: i64) -> Option<i64> {
        let local = finite(bound.checked_add(self.offset)?)?;
        let Some(zone) = self.zone else { return Some(local) };
        let later = zone.to_instant(local);
        let earlier =
            local.checked_sub(i64::from(zone.offset_at(later.checked_sub(DAY)?)) * 1_000_000)?;
        Some(if zone.to_local(earlier) == local { earlier } else { later })
    }

    /// The last bound that is not after an instant.
    fn bound(self, at: i64) -> Option<i64> {
        let at = finite(at)?;
        let Some(zone) = self.zone else { return self.slide.start(at.checked_sub(self.offset)?) };
        let near = self.slide.start(zone.to_local(at).checked_sub(self.offset)?)?;
        [self.slide.add(near)?, near, self.slide.subtract(near)?]
            .into_iter()
            .find(|bound| self.instant(*bound).is_some_and(|start| start <= at))
    }

    fn end(self, bound: i64) -> Option<i64> {
        self.instant(self.size.add(bound)?)
    }

    /// The starts of all windows that hold a time, the earliest first.
    fn starts(self, at: i64, out: &mut Vec<i64>) -> Result<()> {
        out.clear();
        let mut bound = self.bound(at).ok_or_else(out_of_range)?;
        while self.end(bound).ok_or_else(out_of_range)? > at {
            if out.len() == MAX_WINDOWS {
                let message = format!("a row would be in more than {MAX_WINDOWS} windows");
                return Err(external(Error::user(SqlState::LIMIT_EXCEEDED, message)));
            }
            out.push(self.instant(bound).ok_or_else(out_of_range)?);
            bound = self.slide.subtract(bound).ok_or_else(out_of_range)?;
        }
        out.reverse();
        Ok(())
    }
}

impl TimeWindow {
    /// The windows of each row; `None` where an argument is NULL.
    fn grids(args: &ScalarFunctionArgs) -> Result<impl Fn(usize) -> Result<Option<WindowGrid>>> {
        let (spans, zone) = match &args.args[1..] {
            [spans @ .., ColumnarValue::Scalar(zone)]
                if spans.len() > 1 && zone.try_as_str().is_some() =>
            {
                (spans, zone.try_as_str().flatten())
            }
            spans => (spans, None),
        };
        let has_offset = zone.is_some();
        let zone =
            zone.filter(|name| *name != "UTC").map(Zone::named).transpose().map_err(external)?;
        let is_constant = spans.iter().all(|span| matches!(span, ColumnarValue::Scalar(_)));
        let one = |arg: &ColumnarValue| {
            let array = arg.to_array(if is_constant { 1 } else { args.number_rows })?;
            let wrong = || {
                external(Error::user(
                    SqlState::DATATYPE_MISMATCH,
                    "the size of a window must be an INTERVAL",
                ))
            };
            array.as_primitive_opt::<IntervalMonthDayNanoType>().cloned().ok_or_else(wrong)
        };
        let spans = spans.iter().map(one).collect::<Result<Vec<_>>>()?;
        let of_row = move |row: usize| {
            let size = spans.len() - 1 - usize::from(has_offset);
            let offset =
                if has_offset { spans[size + 1].value(row) } else { IntervalMonthDayNano::ZERO };
            let grid = || {
                WindowGrid::new(
                    WindowSpan::of(spans[0].value(row))?,
                    WindowSpan::of(spans[size].value(row))?,
                    offset,
                    zone,
                )
            };
            spans.iter().all(|span| span.is_valid(row)).then(grid).transpose()
        };
        let constant = is_constant.then(|| of_row(0).ok()).flatten();
        Ok(move |row: usize| constant.map_or_else(|| of_row(if is_constant { 0 } else { row }), Ok))
    }

    fn single(&self, grid: WindowGrid, at: i64) -> Result<i64> {
        let bound = grid.bound(at).ok_or_else(out_of_range)?;
        let found = match self.result {
            WindowResult::Start | WindowResult::Starts => grid.instant(bound),
            WindowResult::End => grid.end(bound),
            WindowResult::First => {
                let mut starts = Vec::new();
                grid.starts(at, &mut starts)?;
                starts.first().copied().or_else(|| grid.instant(grid.slide.add(bound)?))
            }
        };
        found.ok_or_else(out_of_range)
    }
}

impl ScalarUDFImpl for TimeWindow {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let of = bound(&types[0])?;
        Ok(if self.result == WindowResult::Starts {
            DataType::List(Arc::new(Field::new_list_field(of, true)))
        } else {
            of
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let times = args.args[0].to_array(args.number_rows)?;
        let of = bound(times.data_type())?;
        let times =
            if *times.data_type() == of { times } else { assign(&times, &of).map_err(external)? };
        let times = times.as_primitive::<TimestampMicrosecondType>();
        let grids = Self::grids(&args)?;
        let grid = |row: usize| if times.is_valid(row) { grids(row) } else { Ok(None) };
        if self.result != WindowResult::Starts {
            let single =
                |row: usize| grid(row)?.map(|grid| self.single(grid, times.value(row))).transpose();
            let all =
                (0..times.len()).map(single).collect::<Result<TimestampMicrosecondArray>>()?;
            return Ok(ColumnarValue::Array(Arc::new(all.with_data_type(of))));
        }
        let field = Field::new_list_field(of.clone(), true);
        let mut lists =
            ListBuilder::new(TimestampMicrosecondBuilder::new().with_data_type(of.clone()))
                .with_field(field);
        let mut found = Vec::new();
        for row in 0..times.len() {
            let grid = grid(row)?;
            if let Some(grid) = grid {
                grid.starts(times.value(row), &mut found)?;
                lists.values().append_slice(&found);
                crate::memory::check().map_err(external)?;
            }
            lists.append(grid.is_some());
        }
        let lists: ArrayRef = Arc::new(lists.finish());
        Ok(ColumnarValue::Array(lists))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_the_windows_that_begin_before_and_end_after_it() {
        let micros = |text: &str| {
            text.parse::<NaiveDateTime>().expect("a time").and_utc().timestamp_micros()
        };
        let (month, ten, five) =
            (WindowSpan::Months(1), WindowSpan::Micros(10), WindowSpan::Micros(5));
        let mut found = Vec::new();
        for (at, slide, size, expected) in [
            (12, five, ten, vec![5, 10]),
            (-1, five, ten, vec![-10, -5]),
            (10, ten, ten, vec![10]),
            (10, ten, five, vec![10]),
            (17, ten, five, vec![]),
            (
                micros("2024-02-29T23:59:59"),
                month,
                WindowSpan::Months(3),
                vec![
                    micros("2023-12-01T00:00:00"),
                    micros("2024-01-01T00:00:00"),
                    micros("2024-02-01T00:00:00"),
                ],
            ),
            (
                micros("1969-12-31T00:00:00"),
                WindowSpan::Months(12),
                WindowSpan::Months(12),
                vec![micros("1969-01-01T00:00:00")],
            ),
        ] {
            WindowGrid { slide, size, offset: 0, zone: None }
                .starts(at, &mut found)
                .expect("in range");
            assert_eq!(found, expected, "{at}");
        }
        assert!(
            WindowGrid { slide: WindowSpan::Micros(1), size: month, offset: 0, zone: None }
                .starts(0, &mut found)
                .is_err(),
            "too many windows"
        );
    }
}

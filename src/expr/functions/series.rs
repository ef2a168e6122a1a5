//! The rows of `generate_series`: in parts of any size, or as one array per call.

use super::containers::{MAX_ELEMENTS, lists, too_large};
use super::dates::add_in;
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, OverloadedFunction, ResultType};
use crate::memory;
use crate::operators::time::span;
use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, BinaryViewArray,
    PrimitiveArray,
};
use arrow::datatypes::{
    DataType, Decimal256Type, Int32Type, Int64Type, IntervalMonthDayNanoType,
    TimestampMicrosecondType,
};
use datafusion::logical_expr::ColumnarValue;
use eddyline_types::numeric::{self, Numeric};
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};
use std::cmp::Ordering;
use std::sync::Arc;

/// The function that returns a series as an array.
pub const SERIES: &str = "eddy_generate_series";

/// Values generated between memory checks.
const STEP: usize = 1 << 16;

/// The values of an argument.
trait SeriesColumn: Array + Clone + 'static {
    type Value: Clone + Send;

    fn at(&self, row: usize) -> Result<Self::Value>;

    fn compare(left: &Self::Value, right: &Self::Value) -> Ordering;

    /// A column of the same type.
    fn with_values(&self, values: Vec<Self::Value>) -> Result<ArrayRef>;
}

impl<T: ArrowPrimitiveType> SeriesColumn for PrimitiveArray<T> {
    type Value = T::Native;

    fn at(&self, row: usize) -> Result<T::Native> {
        Ok(self.value(row))
    }

    fn compare(left: &T::Native, right: &T::Native) -> Ordering {
        left.compare(*right)
    }

    fn with_values(&self, values: Vec<T::Native>) -> Result<ArrayRef> {
        Ok(Arc::new(Self::new(values.into(), None).with_data_type(self.data_type().clone())))
    }
}

impl SeriesColumn for BinaryViewArray {
    type Value = Numeric;

    fn at(&self, row: usize) -> Result<Numeric> {
        let invalid = || {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the bounds and the step of a series cannot be NaN or infinity",
            )
        };
        Some(Numeric::at(self, row)).filter(Numeric::is_finite).ok_or_else(invalid)
    }

    fn compare(left: &Numeric, right: &Numeric) -> Ordering {
        left.compare(right)
    }

    fn with_values(&self, values: Vec<Numeric>) -> Result<ArrayRef> {
        numeric::collect(values.into_iter().map(Some).map(Ok), self.data_type())
    }
}

/// The iteration state over the series of all rows of a call.
struct SeriesCursor<T: SeriesColumn, S: SeriesColumn, A> {
    start: T,
    stop: T,
    step: S,
    rows: usize,
    sign: fn(S::Value) -> Ordering,
    advance: A,
    row: usize,
    /// The next value of the current row's series, once started.
    resume: Option<T::Value>,
}

/// The value of an argument, which may be one for all rows.
fn argument<T: SeriesColumn>(values: &T, row: usize) -> Result<Option<T::Value>> {
    let at = if values.len() == 1 { 0 } else { row };
    values.is_valid(at).then(|| values.at(at)).transpose()
}

impl<T: SeriesColumn, S: SeriesColumn, A: Fn(T::Value, S::Value) -> Option<T::Value>>
    SeriesCursor<T, S, A>
{
    fn new(args: &[ArrayRef], rows: usize, sign: fn(S::Value) -> Ordering, advance: A) -> Self {
        fn typed<C: SeriesColumn>(values: &ArrayRef) -> C {
            values
                .as_any()
                .downcast_ref::<C>()
                .expect("arguments are cast to the signature's types")
                .clone()
        }
        SeriesCursor {
            start: typed(&args[0]),
            stop: typed(&args[1]),
            step: typed(&args[2]),
            rows,
            sign,
            advance,
            row: 0,
            resume: None,
        }
    }

    /// Appends the current row's values until its series ends or there are `most`. Returns `false`
    /// if the series is NULL.
    fn fill(&mut self, values: &mut Vec<T::Value>, most: usize) -> Result<bool> {
        let bounds = argument(&self.start, self.row)?.zip(argument(&self.stop, self.row)?);
        let Some(((start, stop), step)) = bounds.zip(argument(&self.step, self.row)?) else {
            self.row += 1;
            return Ok(false);
        };
        let direction = (self.sign)(step.clone());
        if direction.is_eq() {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "step size cannot equal zero",
            ));
        }
        let mut next = self.resume.take().or(Some(start));
        while let Some(value) = next.filter(|value| T::compare(value, &stop) != direction) {
            if values.len() >= most {
                self.resume = Some(value);
                return Ok(true);
            }
            values.push(value.clone());
            next = (self.advance)(value, step.clone());
        }
        self.row += 1;
        Ok(true)
    }

    /// Whether more than `most` values remain. Consumes them.
    fn has_more_than(&mut self, most: usize) -> Result<bool> {
        let mut values = Vec::new();
        let mut count = 0;
        while self.row < self.rows && count <= most {
            values.clear();
            self.fill(&mut values, STEP)?;
            count += values.len();
        }
        Ok(count > most)
    }
}

/// The values of `generate_series` for the rows of a batch.
pub trait SeriesRows: Send {
    /// Up to `most` further values, each with its input row. An empty result means the end.
    fn next_part(&mut self, most: usize) -> Result<(Vec<u32>, ArrayRef)>;

    /// One array for each row.
    fn arrays(&mut self) -> Result<ArrayRef>;
}

impl<T: SeriesColumn, S: SeriesColumn, A: Fn(T::Value, S::Value) -> Option<T::Value> + Send>
    SeriesRows for SeriesCursor<T, S, A>
{
    fn next_part(&mut self, most: usize) -> Result<(Vec<u32>, ArrayRef)> {
        let mut owners = Vec::new();
        let mut values = Vec::new();
        while self.row < self.rows && values.len() < most {
            let row = self.row as u32;
            self.fill(&mut values, most)?;
            owners.resize(values.len(), row);
        }
        Ok((owners, self.start.with_values(values)?))
    }

    fn arrays(&mut self) -> Result<ArrayRef> {
        let mut values = Vec::new();
        let mut lengths = Vec::with_capacity(self.rows);
        let mut before = 0;
        while self.row < self.rows {
            let most = values.len() + STEP;
            let is_valid = self.fill(&mut values, most)?;
            if values.len() > MAX_ELEMENTS {
                return Err(too_large());
            }
            if let Err(error) = memory::check() {
                // A series beyond the fixed limit is an error of its row, however much memory there
                // is.
                return Err(
                    if self.rows == 1 && self.has_more_than(MAX_ELEMENTS - values.len())? {
                        too_large()
                    } else {
                        error
                    },
                );
            }
            if self.resume.is_none() {
                lengths.push(is_valid.then_some(values.len() - before));
                before = values.len();
            }
        }
        lists(self.start.with_values(values)?, &lengths)
    }
}

impl dyn SeriesRows {
    /// For the arguments of a call of [`SERIES`] over `rows` rows.
    pub fn of(args: &[ColumnarValue], rows: usize) -> Result<Box<dyn SeriesRows>> {
        cursor(&OverloadedFunction::named(SERIES)?.arguments(args)?.1, rows)
    }
}

fn numbers<T: ArrowPrimitiveType>(args: &[ArrayRef], rows: usize) -> Box<dyn SeriesRows> {
    let advance = |value: T::Native, step: T::Native| value.add_checked(step).ok();
    Box::new(SeriesCursor::<PrimitiveArray<T>, PrimitiveArray<T>, _>::new(
        args,
        rows,
        |step| step.compare(T::Native::ZERO),
        advance,
    ))
}

fn cursor(args: &[ArrayRef], rows: usize) -> Result<Box<dyn SeriesRows>> {
    Ok(match args[0].data_type() {
        DataType::Int32 => numbers::<Int32Type>(args, rows),
        DataType::Int64 => numbers::<Int64Type>(args, rows),
        DataType::BinaryView => {
            let advance = |value: Numeric, step: Numeric| value.add(&step).ok();
            Box::new(SeriesCursor::<BinaryViewArray, BinaryViewArray, _>::new(
                args,
                rows,
                |step| step.signum().cmp(&0),
                advance,
            ))
        }
        DataType::Decimal256(..) => numbers::<Decimal256Type>(args, rows),
        _ => {
            let zone = args
                .get(3)
                .and_then(|zone| zone.as_string::<i32>().iter().next()?)
                .map_or(Ok(Zone::UTC), Zone::named)?;
            let advance = move |at, step| add_in(zone, at, step).ok();
            Box::new(SeriesCursor::<
                PrimitiveArray<TimestampMicrosecondType>,
                PrimitiveArray<IntervalMonthDayNanoType>,
                _,
            >::new(args, rows, |step| span(step).cmp(&0), advance))
        }
    })
}

fn series(call: &KernelCall<'_>) -> Result<ArrayRef> {
    cursor(&call.args, call.rows)?.arrays()
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{Int4, Int8, Interval, Numeric, Text, Timestamp, Timestamptz};
    let new = |args: &'static [ArgType]| {
        let returns = ResultType::Type(ArgType::List(&args[0]));
        Overload { name: SERIES, args, variadic: false, returns, kernel: series }
    };
    vec![
        new(&[Int4, Int4, Int4]),
        new(&[Int8, Int8, Int8]),
        new(&[Numeric, Numeric, Numeric]),
        new(&[Timestamp, Timestamp, Interval]),
        new(&[Timestamptz, Timestamptz, Interval]),
        new(&[Timestamptz, Timestamptz, Interval, Text]),
    ]
}

pub(super) fn legacy() -> Vec<Overload> {
    let returns = ResultType::Type(ArgType::List(&ArgType::LegacyNumeric));
    vec![Overload { args: &[ArgType::LegacyNumeric; 3], returns, ..all()[0] }]
}

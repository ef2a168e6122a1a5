//! The rows of `generate_series`, as one array per call.

use super::containers::{MAX_ELEMENTS, lists, too_large};
use super::dates::add_in;
use super::kernel::Call;
use super::types::Type;
use super::{Overload, Returns};
use crate::operators::time::span;
use arrow::array::{ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, PrimitiveArray};
use arrow::datatypes::{Decimal256Type, Int32Type, Int64Type, IntervalMonthDayNanoType, TimestampMicrosecondType};
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};
use std::cmp::Ordering;
use std::sync::Arc;

fn series<T: ArrowPrimitiveType, S: ArrowPrimitiveType>(
    call: &Call<'_>,
    sign: impl Fn(S::Native) -> Ordering,
    advance: impl Fn(T::Native, S::Native) -> Option<T::Native>,
) -> Result<ArrayRef> {
    let (mut values, mut lengths) = (Vec::new(), Vec::new());
    for row in 0..call.rows {
        if (0..3).any(|argument| call.is_null(argument, row)) {
            lengths.push(None);
            continue;
        }
        let bound = |argument: usize| call.args[argument].as_primitive::<T>().value(call.at(argument, row));
        let step = call.args[2].as_primitive::<S>().value(call.at(2, row));
        let (stop, direction, before) = (bound(1), sign(step), values.len());
        if direction.is_eq() {
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "step size cannot equal zero"));
        }
        let all = std::iter::successors(Some(bound(0)), |value| advance(*value, step)).take_while(|value| value.compare(stop) != direction);
        values.extend(all.take(MAX_ELEMENTS + 1 - before));
        if values.len() > MAX_ELEMENTS {
            return Err(too_large());
        }
        lengths.push(Some(values.len() - before));
    }
    lists(Arc::new(PrimitiveArray::<T>::new(values.into(), None).with_data_type(call.args[0].data_type().clone())), &lengths)
}

fn numbers<T: ArrowPrimitiveType>(call: &Call<'_>) -> Result<ArrayRef> {
    series::<T, T>(call, |step| step.compare(T::Native::ZERO), |value, step| value.add_checked(step).ok())
}

fn timestamps(call: &Call<'_>) -> Result<ArrayRef> {
    let zone = call.args.get(3).and_then(|zone| zone.as_string::<i32>().iter().next()?).map_or(Ok(Zone::UTC), Zone::named)?;
    series::<TimestampMicrosecondType, IntervalMonthDayNanoType>(call, |step| span(step).cmp(&0), |at, step| add_in(zone, at, step).ok())
}

pub(super) fn all() -> Vec<Overload> {
    use Type::{Int4, Int8, Interval, Numeric, Text, Timestamp, Timestamptz};
    let new = |args: &'static [Type], kernel| {
        let returns = Returns::Type(Type::List(&args[0]));
        Overload { name: "eddy_generate_series", args, variadic: false, returns, kernel }
    };
    vec![
        new(&[Int4, Int4, Int4], numbers::<Int32Type>),
        new(&[Int8, Int8, Int8], numbers::<Int64Type>),
        new(&[Numeric, Numeric, Numeric], numbers::<Decimal256Type>),
        new(&[Timestamp, Timestamp, Interval], timestamps),
        new(&[Timestamptz, Timestamptz, Interval], timestamps),
        new(&[Timestamptz, Timestamptz, Interval, Text], timestamps),
    ]
}

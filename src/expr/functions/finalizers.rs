//! The last step of aggregates that collect their input in an array.

use super::arrays::{ListGatherer, elements, range};
use super::containers::{column, lists};
use super::enums::map_elements;
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::assignment::strict;
use crate::errors::from_arrow;
use crate::operators::time::scale;
use crate::ordering::comparable;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Float64Array, IntervalMonthDayNanoArray, UInt32Array,
    make_comparator,
};
use arrow::compute::{SortOptions, take};
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNanoType};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The arguments are the array, `descending`, `nulls_first` and `distinct`.
fn sorted(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let flag = |argument: usize| call.args[argument].as_boolean().true_count() > 0;
    let keys = comparable(elements(call, 0))?;
    let compare =
        make_comparator(&keys, &keys, SortOptions { descending: flag(1), nulls_first: flag(2) })?;
    let mut out = ListGatherer::new(vec![elements(call, 0)]);
    for row in 0..call.rows {
        let mut order: Vec<usize> = range(call, 0, row).into_iter().flatten().collect();
        order.sort_by(|a, b| compare(*a, *b));
        if flag(3) {
            order.dedup_by(|a, b| compare(*a, *b).is_eq());
        }
        order.into_iter().for_each(|at| out.take(0, at..at + 1));
        out.end(!call.is_null(0, row));
    }
    out.finish()
}

/// `string_agg` of values and their delimiters. The last delimiter repeats if there are too few.
fn joined(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (values, delimiters) = (
        strict(&elements(call, 0), &DataType::Binary)?,
        strict(&elements(call, 1), &DataType::Binary)?,
    );
    let (values, delimiters) = (values.as_binary::<i32>(), delimiters.as_binary::<i32>());
    let join = |row: usize| {
        let (mut out, before): (Option<Vec<u8>>, _) = (None, range(call, 1, row)?);
        let before = before.clone().chain(std::iter::repeat(before.last()?));
        for (value, delimiter) in
            range(call, 0, row)?.zip(before).filter(|(value, _)| values.is_valid(*value))
        {
            if let (Some(out), true) = (&mut out, delimiters.is_valid(delimiter)) {
                out.extend_from_slice(delimiters.value(delimiter));
            }
            out.get_or_insert_default().extend_from_slice(values.value(value));
        }
        out
    };
    Ok(Arc::new((0..call.rows).map(join).collect::<BinaryArray>()))
}

/// Percentiles of sorted arrays whose NULLs come last, one per fraction.
fn percentiles(call: &KernelCall<'_>, interpolate: bool) -> Result<ArrayRef> {
    let (values, fractions) = (elements(call, 0), elements(call, 1));
    // Fractional positions among all elements.
    let (mut positions, mut lengths): (Vec<Option<(usize, f64)>>, _) = (Vec::new(), Vec::new());
    for row in 0..call.rows {
        let list = range(call, 0, row).unwrap_or(0..0);
        let count = list.clone().filter(|at| values.is_valid(*at)).count() as f64;
        let wanted = range(call, 1, row).filter(|_| count > 0.0);
        lengths.push(wanted.as_ref().map(ExactSizeIterator::len));
        for at in wanted.into_iter().flatten() {
            let fraction =
                fractions.is_valid(at).then(|| fractions.as_primitive::<Float64Type>().value(at));
            if let Some(fraction) = fraction.filter(|fraction| !(0.0..=1.0).contains(fraction)) {
                return Err(Error::user(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    format!("percentile value {fraction} is not between 0 and 1"),
                ));
            }
            let rank = fraction.map(|f| {
                if interpolate { f * (count - 1.0) } else { (f * count).ceil().max(1.0) - 1.0 }
            });
            positions.push(rank.map(|rank| (list.start + rank as usize, rank.fract())));
        }
    }
    let picked: ArrayRef = if let Some(numbers) =
        values.as_primitive_opt::<Float64Type>().map(|numbers| numbers.values())
    {
        let between = |(at, share): (usize, f64)| {
            numbers[at] + if share > 0.0 { share * (numbers[at + 1] - numbers[at]) } else { 0.0 }
        };
        Arc::new(
            positions.into_iter().map(|position| position.map(between)).collect::<Float64Array>(),
        )
    } else if let Some(spans) =
        values.as_primitive_opt::<IntervalMonthDayNanoType>().map(|spans| spans.values())
    {
        let between = |(at, share): (usize, f64)| {
            let step = spans[at + usize::from(share > 0.0)]
                .checked_sub(spans[at])
                .ok_or_else(|| super::dates::out_of_range("interval"))?;
            Ok(spans[at].wrapping_add(scale(step, share).map_err(from_arrow)?))
        };
        Arc::new(
            positions
                .into_iter()
                .map(|position| position.map(between).transpose())
                .collect::<Result<IntervalMonthDayNanoArray>>()?,
        )
    } else {
        take(
            &values,
            &positions
                .into_iter()
                .map(|position| position.map(|(at, _)| at as u32))
                .collect::<UInt32Array>(),
            None,
        )?
    };
    lists(picked, &lengths)
}

/// The second field of each row in an array. The first argument is a NULL of the result type.
fn second_fields(call: &KernelCall<'_>) -> Result<ArrayRef> {
    map_elements(&column(call, 1)?, &|rows| Ok(rows.as_struct().column(1).clone()))
}

/// The sum of an array of intervals, or their mean if the second argument is set.
fn interval_total(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let values = elements(call, 0);
    let total = |row: usize| {
        let (mut sums, mut count) = ([0i64; 3], 0);
        for at in range(call, 0, row).into_iter().flatten().filter(|at| values.is_valid(*at)) {
            let value = values.as_primitive::<IntervalMonthDayNanoType>().value(at);
            let parts = [value.months.into(), value.days.into(), value.nanoseconds / 1000];
            (sums, count) =
                ([0, 1, 2].map(|part| sums[part].saturating_add(parts[part])), count + 1);
        }
        let divisor = if call.args[1].as_boolean().true_count() > 0 { count } else { 1 };
        (count > 0)
            .then(|| super::dates::interval_quotient(sums[0], sums[1], sums[2], divisor))
            .transpose()
    };
    Ok(Arc::new((0..call.rows).map(total).collect::<Result<IntervalMonthDayNanoArray>>()?))
}

/// Fails if several source rows affect one target row. Otherwise returns false for each count.
fn merge_repeats(call: &KernelCall<'_>) -> Result<ArrayRef> {
    if arrow::compute::max(call.args[0].as_primitive::<arrow::datatypes::Int64Type>()) > Some(1) {
        let command = call.args[1].as_string::<i32>().value(0);
        return Err(Error::user(
            SqlState::CARDINALITY_VIOLATION,
            format!("{command} command cannot affect row a second time"),
        ));
    }
    Ok(Arc::new(arrow::array::BooleanArray::from(vec![false; call.rows])))
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{AnyArray, Bool, Float8, List};
    let new =
        |name, args, returns, kernel| Overload { name, args, variadic: false, returns, kernel };
    vec![
        new(
            "eddy_merge_repeats",
            &[ArgType::Int8, ArgType::Text],
            ResultType::Type(Bool),
            merge_repeats,
        ),
        new("eddy_second_fields", &[ArgType::Any, ArgType::Any], ResultType::Like, second_fields),
        new(
            "eddy_interval_total",
            &[List(&ArgType::Interval), Bool],
            ResultType::Type(ArgType::Interval),
            interval_total,
        ),
        new("eddy_sorted", &[AnyArray, Bool, Bool, Bool], ResultType::List, sorted),
        new("eddy_joined", &[AnyArray, AnyArray], ResultType::Element, joined),
        new("eddy_percentile_cont", &[AnyArray, List(&Float8)], ResultType::List, |call| {
            percentiles(call, true)
        }),
        new("eddy_percentile_disc", &[AnyArray, List(&Float8)], ResultType::List, |call| {
            percentiles(call, false)
        }),
    ]
}

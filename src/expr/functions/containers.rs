//! What the binder calls for the syntax of arrays and rows: constructors, subscripts, slices,
//! assignment, ANY and ALL.
//!
//! Where the arguments do not determine the result type, the first argument is a NULL of that type.

use super::arrays::{ListGatherer, elements, number, range};
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::assignment::assign;
use crate::pg_types::TIMESTAMP;
use crate::{memory, ordering};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, StructArray, TimestampMicrosecondArray,
    UInt32Array, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::kernels::{cmp, comparison};
use arrow::compute::{is_null, nullif, take};
use arrow::datatypes::{DataType, Field, TimestampMicrosecondType};
use datafusion::logical_expr::Expr;
use datafusion::scalar::ScalarValue;
use eddyline_types::date_style::DateStyle;
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// Elements of one array that is built from a size or a subscript.
pub(super) const MAX_ELEMENTS: usize = 1 << 25;

pub(super) fn too_large() -> Error {
    Error::user(
        SqlState::LIMIT_EXCEEDED,
        format!("array size exceeds the maximum allowed ({MAX_ELEMENTS})"),
    )
}

/// An argument with one value per row.
pub(super) fn column(call: &KernelCall<'_>, argument: usize) -> Result<ArrayRef> {
    let array = &call.args[argument];
    if array.len() == call.rows {
        return Ok(array.clone());
    }
    memory::reserve_copies(array, call.rows)?;
    Ok(take(array, &UInt32Array::from(vec![0; call.rows]), None)?)
}

/// Cuts values into arrays; a missing length is NULL.
pub(super) fn lists(values: ArrayRef, lengths: &[Option<usize>]) -> Result<ArrayRef> {
    let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(lengths.iter().map(|length| length.unwrap_or(0)));
    Ok(Arc::new(ListArray::try_new(
        field,
        offsets,
        values,
        Some(lengths.iter().map(Option::is_some).collect()),
    )?))
}

fn array(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let mut out = ListGatherer::new(call.args.clone());
    for row in 0..call.rows {
        (0..call.args.len()).for_each(|argument| {
            out.take(argument, call.at(argument, row)..call.at(argument, row) + 1)
        });
        out.end(true);
    }
    out.finish()
}

fn element(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let position = |row: usize| {
        let index = usize::try_from(number(call, 1, row)).ok().filter(|_| !call.is_null(1, row))?;
        range(call, 0, row)?.nth(index.checked_sub(1)?).map(|at| at as u32)
    };
    elements_at(call, &(0..call.rows).map(position).collect())
}

/// Elements of the first argument. Those of a constant array may be repeated in every row.
fn elements_at(call: &KernelCall<'_>, positions: &UInt32Array) -> Result<ArrayRef> {
    let values = elements(call, 0);
    if call.args[0].len() < call.rows {
        memory::reserve(
            positions
                .iter()
                .flatten()
                .map(|at| memory::value_bytes(&values, at as usize..at as usize + 1))
                .sum(),
        )?;
    }
    Ok(take(&values, positions, None)?)
}

/// The arguments are the array, then two bounds per dimension.
fn slice(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (mut picked, mut owners, mut lengths) = (Vec::new(), Vec::new(), Vec::new());
    for row in 0..call.rows {
        let list = range(call, 0, row)
            .filter(|_| (1..call.args.len()).all(|bound| !call.is_null(bound, row)));
        let (first, last) =
            (number(call, 1, row).max(1) as usize, number(call, 2, row).max(0) as usize);
        let part = list.map(|list| list.take(last).skip(first - 1));
        lengths.push(part.as_ref().map(ExactSizeIterator::len));
        picked.extend(part.into_iter().flatten().map(|at| at as u32));
        owners.resize(picked.len(), row as u32);
        memory::check()?;
    }
    let mut values = elements_at(call, &UInt32Array::from(picked))?;
    if call.args.len() > 4 && matches!(values.data_type(), DataType::List(_)) {
        let (owners, mut args) = (UInt32Array::from(owners), vec![values]);
        for bound in 3..call.args.len() {
            args.push(take(&column(call, bound)?, &owners, None)?);
        }
        values = slice(&KernelCall { args, rows: owners.len(), result: call.result })?;
    }
    lists(values, &lengths)
}

/// `array[first:last] = source`. A gap is filled with NULLs.
fn assign_slice(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let old = elements(call, 0);
    let mut out =
        ListGatherer::new(vec![old.clone(), elements(call, 3), new_null_array(old.data_type(), 1)]);
    for row in 0..call.rows {
        if call.is_null(1, row) || call.is_null(2, row) {
            return Err(Error::user(
                SqlState::NULL_NOT_ALLOWED,
                "array subscript in assignment must not be null",
            ));
        }
        let list = range(call, 0, row).unwrap_or(0..0);
        let (first, last) =
            (number(call, 1, row).max(0) as usize, number(call, 2, row).max(0) as usize);
        if first == 0 || (first > 1 && list.is_empty()) {
            return Err(Error::unsupported(
                "arrays with a lower bound other than 1 are not supported",
            ));
        }
        if last > MAX_ELEMENTS {
            return Err(too_large());
        }
        let Some(source) = range(call, 3, row) else {
            out.take(0, list);
            out.end(!call.is_null(0, row));
            continue;
        };
        if last < first || source.len() <= last - first {
            let message = if last < first {
                "upper bound cannot be less than lower bound"
            } else {
                "source array too small"
            };
            return Err(Error::user(SqlState("2202E"), message));
        }
        out.take(0, list.start..list.end.min(list.start + first - 1));
        (list.len()..first - 1).for_each(|_| out.take(2, 0..1));
        out.take(1, source.start..source.start + last + 1 - first);
        out.take(0, list.start + last..list.end);
        out.end(true);
    }
    out.finish()
}

fn compare(operator: &str, left: ArrayRef, right: ArrayRef) -> Result<BooleanArray> {
    let kernel = match operator {
        "=" => cmp::eq,
        "<>" => cmp::neq,
        "<" => cmp::lt,
        "<=" => cmp::lt_eq,
        ">" => cmp::gt,
        ">=" => cmp::gt_eq,
        "~~" => comparison::like,
        "~~*" => comparison::ilike,
        "!~~" => comparison::nlike,
        "!~~*" => comparison::nilike,
        _ => return Ok(super::evaluate(operator, vec![left, right])?.as_boolean().clone()),
    };
    Ok(kernel(&ordering::comparable(left)?, &ordering::comparable(right)?)?)
}

/// `value operator ANY (array)`; ALL if `decisive` is false.
fn quantified(call: &KernelCall<'_>, decisive: bool) -> Result<ArrayRef> {
    /// Bounds the memory for a long constant array.
    const PAIRS_PER_STEP: usize = 1 << 16;
    let operator = call.args[1].as_string::<i32>().iter().flatten().next().unwrap_or_default();
    let mut answers: Vec<Option<bool>> =
        (0..call.rows).map(|row| range(call, 2, row).map(|_| !decisive)).collect();
    let mut pairs = (0..call.rows)
        .flat_map(|row| range(call, 2, row).into_iter().flatten().map(move |at| (row, at as u32)))
        .peekable();
    while pairs.peek().is_some() {
        let (rows, positions): (Vec<usize>, Vec<u32>) = pairs.by_ref().take(PAIRS_PER_STEP).unzip();
        let left = take(
            &call.args[0],
            &rows.iter().map(|row| call.at(0, *row) as u32).collect::<UInt32Array>(),
            None,
        )?;
        let right = take(&elements(call, 2), &UInt32Array::from(positions), None)?;
        for (row, outcome) in rows.into_iter().zip(&compare(operator, left, right)?) {
            if answers[row] != Some(decisive) && outcome != Some(!decisive) {
                answers[row] = outcome;
            }
        }
    }
    Ok(Arc::new(BooleanArray::from(answers)))
}

/// `= ANY` and `<> ALL` of a constant array as an IN list, from which scans derive key ranges.
pub(super) fn as_in_list(function: &str, args: &[Expr]) -> Option<Expr> {
    let [value, Expr::Literal(operator, _), Expr::Literal(ScalarValue::List(array), _)] = args
    else {
        return None;
    };
    let negated = match (function, operator.try_as_str()??) {
        ("eddy_any", "=") => false,
        ("eddy_all", "<>") => true,
        _ => return None,
    };
    let items = array
        .iter()
        .next()?
        .filter(|items| !items.is_empty() && !ordering::needs_key(items.data_type()))?;
    let key = |value: Expr| {
        if *items.data_type() == crate::pg_types::NUMERIC {
            ordering::canonical(value)
        } else {
            value
        }
    };
    let list = (0..items.len())
        .map(|at| Some(key(Expr::Literal(ScalarValue::try_from_array(&items, at).ok()?, None))));
    Some(key(value.clone()).in_list(list.collect::<Option<_>>()?, negated))
}

fn row(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let DataType::Struct(fields) = call.result else {
        return Err(Error::internal("a row constructor without a row type"));
    };
    let columns =
        (1..call.args.len()).map(|argument| column(call, argument)).collect::<Result<_>>()?;
    Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, None, call.rows)?))
}

fn field(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let rows = column(call, 1)?;
    let values =
        rows.as_struct_opt().and_then(|rows| rows.columns().get(number(call, 2, 0) as usize));
    Ok(nullif(values.ok_or_else(|| Error::internal("a row lacks a field"))?, &is_null(&rows)?)?)
}

/// A cast of arrays or rows whose times convert in a zone.
fn cast_in_zone(values: &ArrayRef, to: &DataType, zone: Zone) -> Result<ArrayRef> {
    let shifted = |times: &ArrayRef, shift: &dyn Fn(i64) -> i64| {
        let times: TimestampMicrosecondArray =
            assign(times, &TIMESTAMP)?.as_primitive::<TimestampMicrosecondType>().unary(shift);
        assign(&(Arc::new(times) as ArrayRef), to)
    };
    match (values.data_type(), to) {
        (DataType::List(_), DataType::List(element)) => {
            let (_, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            Ok(Arc::new(ListArray::try_new(
                element.clone(),
                offsets,
                cast_in_zone(&items, element.data_type(), zone)?,
                nulls,
            )?))
        }
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let columns = values
                .as_struct()
                .columns()
                .iter()
                .zip(fields)
                .map(|(part, field)| cast_in_zone(part, field.data_type(), zone));
            Ok(Arc::new(StructArray::try_new(
                fields.clone(),
                columns.collect::<Result<_>>()?,
                values.nulls().cloned(),
            )?))
        }
        (
            DataType::Timestamp(_, Some(_)),
            DataType::Timestamp(_, None) | DataType::Date32 | DataType::Time64(_),
        ) => shifted(values, &|instant| zone.to_local(instant)),
        (DataType::Timestamp(_, None) | DataType::Date32, DataType::Timestamp(_, Some(_))) => {
            shifted(values, &|local| zone.to_instant(local))
        }
        _ => assign(values, to),
    }
}

/// The texts in an array, cut to a number of characters.
fn truncated(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let left =
        |texts: &ArrayRef| super::evaluate("left", vec![texts.clone(), call.args[1].slice(0, 1)]);
    super::enums::map_elements(&column(call, 0)?, &left)
}

/// Only spaces may exceed the length.
fn within_length(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let length = call.args[1].as_primitive::<arrow::datatypes::Int32Type>().value(0);
    let is_too_long =
        |text: &str| text.trim_end_matches(' ').chars().nth(length as usize).is_some();
    super::enums::map_elements(&column(call, 0)?, &|texts| {
        if !texts.as_string::<i32>().iter().flatten().any(is_too_long) {
            return Ok(texts.clone());
        }
        let name = call.args[2].as_string::<i32>().value(0);
        let message = format!("value too long for type {name}({length})");
        Err(Error::user(SqlState::STRING_TRUNCATION, message))
    })
}

fn rounded_times(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let digits = call.args[1].as_primitive::<arrow::datatypes::Int32Type>().value(0);
    super::enums::map_elements(&column(call, 0)?, &|times| {
        super::evaluate(
            "eddy_round_time",
            vec![
                times.clone(),
                Arc::new(arrow::array::Int32Array::from_value(digits, times.len())),
            ],
        )
    })
}

fn truncated_intervals(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let fields =
        eddyline_types::sql_types::IntervalFields::named(call.args[1].as_string::<i32>().value(0));
    fields
        .ok_or_else(|| Error::internal("unknown fields of an interval"))?
        .truncate(&column(call, 0)?)
}

/// Arrays of texts that have trailing blanks only up to a width.
fn with_width(arrays: &ArrayRef, width: usize) -> Result<ArrayRef> {
    super::enums::map_elements(arrays, &|texts| {
        let trimmed = texts.as_string::<i32>().iter().map(|text| Some(text?.trim_end_matches(' ')));
        let texts: ArrayRef = Arc::new(arrow::array::StringArray::from_iter(trimmed));
        if width == 0 || texts.is_empty() {
            Ok(texts)
        } else {
            super::evaluate(
                "rpad",
                vec![texts, Arc::new(arrow::array::Int32Array::from(vec![width as i32]))],
            )
        }
    })
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{Any, AnyArray, AnyElement, Bool, Bytea, Int4, Text};
    let new =
        |name, args, variadic, returns, kernel| Overload { name, args, variadic, returns, kernel };
    vec![
        new("eddy_array", &[AnyElement], true, ResultType::List, array),
        new("eddy_element", &[AnyArray, Int4], false, ResultType::Element, element),
        new("eddy_slice", &[AnyArray, Int4, Int4], true, ResultType::List, slice),
        new(
            "eddy_assign_slice",
            &[AnyArray, Int4, Int4, AnyArray],
            false,
            ResultType::List,
            assign_slice,
        ),
        new("eddy_any", &[AnyElement, Text, AnyArray], false, ResultType::Type(Bool), |call| {
            quantified(call, true)
        }),
        new("eddy_all", &[AnyElement, Text, AnyArray], false, ResultType::Type(Bool), |call| {
            quantified(call, false)
        }),
        new("eddy_length", &[AnyArray], false, ResultType::Type(Int4), |call| {
            Ok(arrow::compute::kernels::length::length(&call.args[0])?)
        }),
        new("eddy_row", &[Any], true, ResultType::Like, row),
        new("eddy_field", &[Any, Any, Int4], false, ResultType::Like, field),
        new("eddy_cast_in_zone", &[Any, Any, Text], false, ResultType::Like, |call| {
            cast_in_zone(
                &column(call, 1)?,
                call.result,
                Zone::named(call.args[2].as_string::<i32>().value(0))?,
            )
        }),
        new("eddy_cast_in_style", &[Any, Any, Text, Text], false, ResultType::Like, |call| {
            let [style, zone] = [2, 3].map(|at| call.args[at].as_string::<i32>().value(0));
            let local = eddyline_types::time_zone::labelled(call.result, &zone.into());
            let parsed = DateStyle::of(style)
                .order
                .scope(|| crate::assignment::assign(&column(call, 1)?, &local))?;
            crate::assignment::assign(&parsed, call.result)
        }),
        new("eddy_timetz_parse_all", &[Any, Any, Text, Any], false, ResultType::Like, |call| {
            super::enums::map_elements(&column(call, 1)?, &|texts| {
                if texts.is_empty() {
                    return Ok(arrow::array::new_empty_array(&eddyline_types::sql_types::TIMETZ));
                }
                super::evaluate(
                    "eddy_timetz_parse",
                    vec![texts.clone(), call.args[2].slice(0, 1), call.args[3].slice(0, 1)],
                )
            })
        }),
        new("eddy_trimmed", &[AnyArray], false, ResultType::List, |call| {
            with_width(&call.args[0], 0)
        }),
        new("eddy_padded", &[AnyArray, Int4], false, ResultType::List, |call| {
            with_width(
                &column(call, 0)?,
                call.args[1].as_primitive::<arrow::datatypes::Int32Type>().value(0) as usize,
            )
        }),
        new("eddy_truncated", &[AnyArray, Int4], false, ResultType::List, truncated),
        new("eddy_within_length", &[Any, Int4, Text], false, ResultType::Like, within_length),
        new("eddy_rounded_times", &[AnyArray, Int4], false, ResultType::List, rounded_times),
        new(
            "eddy_truncated_intervals",
            &[AnyArray, Text],
            false,
            ResultType::List,
            truncated_intervals,
        ),
        new("eddy_sort_key", &[Any], false, ResultType::Type(Bytea), |call| {
            Ok(Arc::new(ordering::sort_keys(&call.args[0])?))
        }),
        new(ordering::CANONICAL, &[Any], false, ResultType::Like, |call| {
            eddyline_types::key::canonical(&call.args[0])
        }),
        new("eddy_pack", &[Any], false, ResultType::Type(Bytea), |call| {
            ordering::pack(&call.args[0])
        }),
        new("eddy_pack_by", &[Any], true, ResultType::Type(Bytea), |call| {
            ordering::pack_by(&call.args[0], &call.args[1..])
        }),
        new("eddy_unpack", &[Any, Bytea], false, ResultType::Like, |call| {
            ordering::unpack(call.args[1].as_binary(), call.result)
        }),
    ]
}

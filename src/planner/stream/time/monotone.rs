//! Recognizes expressions that are monotonically non-decreasing in one variable.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::{Expr as Logical, ExprSchemable};
use eddyline_expr::encode::{column_name, encode_positional};
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::time_frames::is_time;
use eddyline_expr::{casts, ordering, registry, time_windows};
use eddyline_protocol::plan::{Expr, TimeStep};
use eddyline_sql::bind::query::plans::{fixed_length, is_now};
use eddyline_types::numeric::NumberType;

/// How a function follows its variable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Monotonicity {
    Shift(i64),
    Rising,
    /// It falls a little at the end of a month or when clocks go back. That only delays a timer,
    /// but would break a watermark's promise.
    Calendar,
}

fn cast_slope(from: &DataType, to: &DataType) -> Option<Monotonicity> {
    let is_utc = |ty: &DataType| matches!(ty, DataType::Timestamp(_, zone) if zone.as_deref().is_none_or(|zone| matches!(zone, "UTC" | "+00:00")));
    let is_day = |ty: &DataType| is_utc(ty) || *ty == DataType::Date32;
    match () {
        () if matches!(
            (from, to),
            (DataType::Timestamp(_, Some(_)), DataType::Timestamp(_, Some(_)))
        ) =>
        {
            Some(Monotonicity::Shift(0))
        }
        () if is_utc(from) && is_utc(to) || from.is_integer() && to.is_integer() => {
            Some(Monotonicity::Shift(0))
        }
        () => (is_day(from) && is_day(to) || from.is_number() && to.is_number())
            .then_some(Monotonicity::Rising),
    }
}

fn sum_slope(
    ty: &DataType,
    result: &DataType,
    constant: &ScalarValue,
    sign: i64,
) -> Option<Monotonicity> {
    let is_span = matches!(constant, ScalarValue::IntervalMonthDayNano(_));
    let is_shift = if is_span {
        matches!(ty, DataType::Timestamp(..))
    } else {
        is_time(ty) && is_time(result)
    };
    match fixed_length(constant).and_then(|length| length.checked_mul(sign)) {
        Some(length) if is_shift => Some(Monotonicity::Shift(length)),
        None if is_span && is_shift => Some(Monotonicity::Calendar),
        _ => (ty.is_number() || matches!(ty, DataType::Timestamp(..) | DataType::Date32))
            .then_some(Monotonicity::Rising),
    }
}

/// The only argument of an expression that is not a literal, if the expression follows it.
fn variable<'e>(expr: &'e Logical, schema: &DFSchema) -> Option<(&'e Logical, Monotonicity)> {
    let cast = match expr {
        Logical::Alias(alias) => return Some((&alias.expr, Monotonicity::Shift(0))),
        Logical::Cast(cast) => Some((&*cast.expr, cast.field.data_type().clone())),
        _ => casts::as_cast(expr),
    };
    if let Some((value, to)) = cast {
        return Some((value, cast_slope(&value.get_type(schema).ok()?, &to)?));
    }
    let Logical::ScalarFunction(call) = expr else { return None };
    let mut variables = call.args.iter().enumerate().filter(|(_, arg)| arg.as_literal().is_none());
    let ((at, value), None) = (variables.next()?, variables.next()) else { return None };
    let (ty, result) = (value.get_type(schema).ok()?, expr.get_type(schema).ok()?);
    let constant = call.args.get(usize::from(at == 0)).and_then(Logical::as_literal);
    let is_positive = || matches!(constant.map(|c| casts::constant(c, &DataType::Float64)), Some(Ok(ScalarValue::Float64(Some(c)))) if c > 0.0);
    let text = || constant.and_then(|c| c.try_as_str()?).map(str::to_lowercase);
    let is_day = matches!(ty, DataType::Timestamp(..) | DataType::Date32);
    let slope = match (Arithmetic::of(&call.func), call.func.name(), at) {
        (Some(Arithmetic::Add), ..) => sum_slope(&ty, &result, constant?, 1)?,
        (Some(Arithmetic::Subtract), _, 0) => sum_slope(&ty, &result, constant?, -1)?,
        (Some(Arithmetic::Multiply), ..) | (Some(Arithmetic::Divide), _, 0)
            if ty.is_number() && is_positive() =>
        {
            Monotonicity::Rising
        }
        (_, "eddy_add_in_zone", 0) => match constant? {
            span @ ScalarValue::IntervalMonthDayNano(Some(parts)) if parts.days == 0 => {
                fixed_length(span).map_or(Monotonicity::Calendar, Monotonicity::Shift)
            }
            _ => Monotonicity::Calendar,
        },
        (_, registry::CELL, 0) => Monotonicity::Shift(0),
        (_, "eddy_tumble" | "eddy_hop" | time_windows::WINDOW_END, 0)
        | (_, "date_trunc" | "date_bin", 1)
            if is_day =>
        {
            Monotonicity::Rising
        }
        (
            _,
            ordering::CANONICAL | "to_timestamp" | "floor" | "ceil" | "ceiling" | "round" | "trunc",
            0,
        ) if ty.is_number() => Monotonicity::Rising,
        (_, "date_part" | "eddy_extract", 1) if is_day && text()? == "epoch" => {
            Monotonicity::Rising
        }
        (_, "timezone", 1) if is_day && text()? == "utc" => Monotonicity::Rising,
        (_, "timezone" | "eddy_date_trunc", 1) if is_day => Monotonicity::Calendar,
        _ => return None,
    };
    Some((value, slope))
}

/// Whether an expression rises with `now()` and depends on nothing else.
pub(crate) fn rises_with_now(expr: &Logical) -> bool {
    is_now(expr)
        || variable(expr, &DFSchema::empty()).is_some_and(|(inner, _)| rises_with_now(inner))
}

/// The innermost part of an expression with which it rises.
pub(crate) fn rising_core<'e>(expr: &'e Logical, schema: &DFSchema) -> &'e Logical {
    variable(expr, schema)
        .filter(|(_, slope)| *slope != Monotonicity::Calendar)
        .map_or(expr, |(inner, _)| rising_core(inner, schema))
}

/// An expression as `base + constant`.
pub(crate) fn shifted<'e>(expr: &'e Logical, schema: &DFSchema) -> (&'e Logical, i64) {
    match variable(expr, schema) {
        Some((inner, Monotonicity::Shift(by))) => {
            let (base, shift) = shifted(inner, schema);
            shift.checked_add(by).map_or((expr, 0), |shift| (base, shift))
        }
        _ => (expr, 0),
    }
}

/// The only column of a step's input.
pub(crate) fn first_column() -> Logical {
    Logical::Column(Column::new_unqualified(column_name(0)))
}

/// The column that an expression follows, and the steps from its watermark to the expression's. A
/// list of windows has that of its elements.
pub(crate) fn steps(expr: &Logical, schema: &DFSchema) -> Option<(usize, Vec<TimeStep>)> {
    if let Logical::Column(column) = expr {
        return Some((schema.index_of_column(column).ok()?, Vec::new()));
    }
    let (mut inner, slope) =
        variable(expr, schema).filter(|(_, slope)| *slope != Monotonicity::Calendar)?;
    if let Monotonicity::Shift(by) = slope {
        let (column, mut found) = steps(inner, schema)?;
        found.extend((by != 0).then_some(TimeStep::Shift(by)));
        return Some((column, found));
    }
    // One step spans the values in between that are no times, such as fractions.
    while !is_time(&inner.get_type(schema).ok()?) {
        inner = variable(inner, schema).filter(|(_, slope)| *slope != Monotonicity::Calendar)?.0;
    }
    let (input, (column, mut found)) = (inner.get_type(schema).ok()?, steps(inner, schema)?);
    let over_column = |part: Logical| {
        Ok(if part == *inner { Transformed::yes(first_column()) } else { Transformed::no(part) })
    };
    let mut step = expr.clone().transform_up(over_column).ok()?.data;
    let mut data_type = expr.get_type(schema).ok()?;
    if let (Logical::ScalarFunction(call), DataType::List(element)) = (&mut step, &data_type) {
        (call.func, data_type) =
            (registry::native_function(time_windows::FIRST_WINDOW)?, element.data_type().clone());
    }
    let expr = Expr {
        bytes: encode_positional(&step).ok()?,
        text: String::new(),
        data_type,
        nullable: true,
    };
    is_time(&expr.data_type).then(|| {
        found.push(TimeStep::Map(input, expr));
        (column, found)
    })
}

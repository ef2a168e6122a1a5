//! Functions of `numeric`.

use super::enums::map_elements;
use super::kernel::{Int4, Int8, KernelCall, NumericKind as Number, functions};
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::assignment::assign_or_null;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Int32Type;
use eddyline_types::numeric::{self, Numeric, NumericReader, Rounding};
use eddyline_types::{Error, Result, SqlState};
use std::cmp::Ordering;

fn width_bucket(value: &Numeric, low: &Numeric, high: &Numeric, count: i32) -> Result<i32> {
    let problems = [
        (count <= 0, "count must be greater than zero"),
        (
            [value, low, high].into_iter().any(Numeric::is_nan),
            "operand, lower bound, and upper bound cannot be NaN",
        ),
        (!low.is_finite() || !high.is_finite(), "lower and upper bounds must be finite"),
        (low.compare(high).is_eq(), "lower bound cannot equal upper bound"),
    ];
    if let Some((_, message)) = problems.into_iter().find(|(applies, _)| *applies) {
        return Err(Error::user(SqlState("2201G"), message));
    }
    let count = Numeric::from(i64::from(count));
    match value.subtract(low)?.multiply(&count)?.quotient(
        &high.subtract(low)?,
        0,
        Rounding::Floor,
    )? {
        below if below.signum() < 0 => Ok(0),
        place => std::cmp::min_by(place, count, Numeric::compare)
            .add(&Numeric::ONE)?
            .to_integer("integer"),
    }
}

/// Applies a function that preserves its argument's type.
fn map(values: &ArrayRef, change: &dyn Fn(Numeric) -> Result<Numeric>) -> Result<ArrayRef> {
    let reader = NumericReader::new(values)?;
    numeric::collect(
        (0..values.len())
            .map(|row| values.is_valid(row).then(|| change(reader.get(row))).transpose()),
        values.data_type(),
    )
}

/// Numbers, or arrays of them, in a `numeric(precision, scale)`.
pub fn fit_numbers(values: &ArrayRef, precision: u16, scale: i16) -> Result<ArrayRef> {
    map_elements(values, &|numbers| map(numbers, &|value| value.fit(precision, scale)))
}

fn fit(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let [precision, scale] = [1, 2].map(|at| {
        call.args[at].as_primitive::<Int32Type>().values().first().copied().unwrap_or_default()
    });
    fit_numbers(&call.args[0], precision as u16, scale as i16)
}

/// `least` or `greatest`. Of equal numbers, the first gives the result its scale.
fn extreme(call: &KernelCall<'_>, better: Ordering) -> Result<ArrayRef> {
    let best = |row: usize| {
        let values = (0..call.args.len())
            .filter(|at| !call.is_null(*at, row))
            .map(|at| Numeric::at(call.args[at].as_binary_view(), call.at(at, row)));
        Ok(values.reduce(|best, next| if next.compare(&best) == better { next } else { best }))
    };
    numeric::collect((0..call.rows).map(best), call.result)
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "sign"(a: Number) -> Number { if a.is_nan() { a } else { a.signum().into() } }
        "sqrt"(a: Number) -> Number { a.sqrt() }
        "exp"(a: Number) -> Number { a.exp() }
        "ln"(a: Number) -> Number { a.ln() }
        "log"(a: Number) -> Number { a.log(&10.into()) }
        "log10"(a: Number) -> Number { a.log(&10.into()) }
        "log"(base: Number, a: Number) -> Number { a.log(&base) }
        "power"(a: Number, b: Number) -> Number { a.power(&b) }
        "pow"(a: Number, b: Number) -> Number { a.power(&b) }
        "div"(a: Number, b: Number) -> Number { a.quotient(&b, 0, Rounding::TowardZero) }
        "gcd"(a: Number, b: Number) -> Number { a.gcd(&b) }
        "lcm"(a: Number, b: Number) -> Number { a.lcm(&b) }
        "factorial"(of: Int8) -> Number { Numeric::factorial(of) }
        "scale"(a: Number) -> Int4 { a.is_finite().then(|| a.scale() as i32) }
        "min_scale"(a: Number) -> Int4 { a.is_finite().then(|| a.trimmed().scale() as i32) }
        "trim_scale"(a: Number) -> Number { a.trimmed() }
        "width_bucket"(value: Number, low: Number, high: Number, count: Int4) -> Int4 { width_bucket(&value, &low, &high, count) }
    };
    let new = |name, args, kernel| Overload {
        name,
        args,
        variadic: false,
        returns: ResultType::Like,
        kernel,
    };
    all.extend([
        new("abs", &[ArgType::Decimal], |call| map(&call.args[0], &|value| Ok(value.abs()))),
        new("eddy_numeric_negate", &[ArgType::Decimal], |call| {
            map(&call.args[0], &|value| Ok(value.negated()))
        }),
        new("eddy_numeric_fit", &[ArgType::Any, ArgType::Int4, ArgType::Int4], fit),
        Overload {
            variadic: true,
            ..new("eddy_numeric_least", &[ArgType::Numeric], |call| extreme(call, Ordering::Less))
        },
        Overload {
            variadic: true,
            ..new("eddy_numeric_greatest", &[ArgType::Numeric], |call| {
                extreme(call, Ordering::Greater)
            })
        },
    ]);
    all.extend(["eddy_try_cast", crate::ordering::KEY_BOUND].map(|name| {
        new(name, &[ArgType::Any, ArgType::Any], |call| assign_or_null(&call.args[1], call.result))
    }));
    all
}

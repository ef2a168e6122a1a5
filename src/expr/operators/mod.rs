//! Arithmetic operators on numbers, dates, times and intervals, with PostgreSQL's results and
//! errors.
//!
//! DataFusion's operators wrap on integer overflow, return infinity for `1.0 / 0`, and are
//! rewritten by rules that ignore overflow, rounding and errors. The SQL front end therefore plans
//! `+ - * / % ^` as opaque functions.
//!
//! Reading order: [`types`] (type resolution), `numeric`, [`time`], this file (the functions).

mod numeric;
pub mod time;
pub mod types;

use crate::assignment::assign;
use crate::legacy;
use crate::pg_types::{self, NUMERIC};
use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, Datum, PrimitiveArray, Scalar};
use arrow::compute::kernels::numeric as kernels;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Decimal256Type, Float32Type, Float64Type, Int32Type,
    IntervalMonthDayNanoType, Time64MicrosecondType, TimestampMicrosecondType,
};
use arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::numeric::{LEGACY_NUMERIC, NumberType};
use eddyline_types::{Error, SqlState};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};
use types::{OperatorTypes, resolve};

/// An arithmetic operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
}

impl Arithmetic {
    /// All of them.
    pub const ALL: [Arithmetic; 6] = [
        Arithmetic::Add,
        Arithmetic::Subtract,
        Arithmetic::Multiply,
        Arithmetic::Divide,
        Arithmetic::Modulo,
        Arithmetic::Power,
    ];

    /// Stored plans of earlier releases call the first function, whose results beyond 38 digits are
    /// [`LEGACY_NUMERIC`].
    fn names(self) -> [&'static str; 2] {
        match self {
            Arithmetic::Add => ["eddy_add", "eddy_numeric_add"],
            Arithmetic::Subtract => ["eddy_subtract", "eddy_numeric_subtract"],
            Arithmetic::Multiply => ["eddy_multiply", "eddy_numeric_multiply"],
            Arithmetic::Divide => ["eddy_divide", "eddy_numeric_divide"],
            Arithmetic::Modulo => ["eddy_modulo", "eddy_numeric_modulo"],
            Arithmetic::Power => ["eddy_power", "eddy_numeric_power"],
        }
    }

    /// The SQL symbol.
    pub fn symbol(self) -> &'static str {
        match self {
            Arithmetic::Add => "+",
            Arithmetic::Subtract => "-",
            Arithmetic::Multiply => "*",
            Arithmetic::Divide => "/",
            Arithmetic::Modulo => "%",
            Arithmetic::Power => "^",
        }
    }

    /// `left op right`.
    pub fn call(self, left: Expr, right: Expr) -> Expr {
        FUNCTIONS[2 * self as usize].call(vec![left, right])
    }

    /// The same where the result is [`NUMERIC`].
    pub fn call_numeric(self, left: Expr, right: Expr) -> Expr {
        FUNCTIONS[2 * self as usize + 1].call(vec![left, right])
    }

    /// The operator that a function implements.
    pub fn of(function: &ScalarUDF) -> Option<Arithmetic> {
        function.inner().downcast_ref::<ArithmeticFunction>().map(|function| function.op)
    }
}

pub(crate) static FUNCTIONS: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(|| {
    let function = |op, is_numeric| {
        Arc::new(ScalarUDF::from(ArithmeticFunction {
            op,
            is_numeric,
            signature: Signature::any(2, Volatility::Immutable),
        }))
    };
    Arithmetic::ALL.into_iter().flat_map(|op| [function(op, false), function(op, true)]).collect()
});

/// A decimal that holds any integer type.
const WHOLE: DataType = DataType::Decimal128(38, 0);

#[derive(Debug, PartialEq, Eq)]
struct ArithmeticFunction {
    op: Arithmetic,
    is_numeric: bool,
    signature: Signature,
}

/// Skips the signature: it is the same for all operators, and long chains are hashed repeatedly.
impl Hash for ArithmeticFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.op.hash(state);
    }
}
/// Whether more operators are nested in the arguments than a name should spell out.
fn is_large(args: &[Expr]) -> bool {
    fn count(expr: &Expr, left: &mut usize) {
        match expr {
            Expr::ScalarFunction(f) if *left > 0 && Arithmetic::of(&f.func).is_some() => {
                *left -= 1;
                f.args.iter().for_each(|a| count(a, left));
            }
            Expr::Cast(cast) => count(&cast.expr, left),
            _ => {}
        }
    }
    let mut left = 16;
    args.iter().for_each(|a| count(a, &mut left));
    left == 0
}

fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The error for an undefined operator (42883).
pub fn no_operator(left: &DataType, symbol: &str, right: &DataType) -> Error {
    let message = format!(
        "operator does not exist: {} {symbol} {}",
        pg_types::name(left),
        pg_types::name(right)
    );
    Error::user(SqlState::UNDEFINED_FUNCTION, message).with_hint(
        "No operator matches the given name and argument types. You might need to add explicit \
         type casts.",
    )
}

impl ArithmeticFunction {
    fn resolve(&self, types: &[DataType]) -> Result<OperatorTypes> {
        let [left, right] = types else {
            return Err(DataFusionError::Internal("an operator needs two operands".into()));
        };
        let resolved = resolve(self.op, left, right)
            .ok_or_else(|| external(no_operator(left, self.op.symbol(), right)))?;
        Ok(match resolved.result {
            _ if self.is_numeric => OperatorTypes { result: NUMERIC, ..resolved },
            NUMERIC => OperatorTypes {
                left: LEGACY_NUMERIC,
                right: LEGACY_NUMERIC,
                result: LEGACY_NUMERIC,
            },
            _ => resolved,
        })
    }
}

impl ScalarUDFImpl for ArithmeticFunction {
    fn name(&self) -> &str {
        self.op.names()[usize::from(self.is_numeric)]
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        match args {
            // The planner repeatedly requests the name of every subexpression, so full names would
            // take cubic time on long chains.
            [left, right] if is_large(args) => {
                let mut hasher = std::hash::DefaultHasher::new();
                (left, right).hash(&mut hasher);
                Ok(format!("{}({:016x})", self.name(), hasher.finish()))
            }
            [left, right] => {
                Ok(format!("{} {} {}", left.schema_name(), self.op.symbol(), right.schema_name()))
            }
            _ => Ok(self.name().to_string()),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        crate::cancellation::point();
        Ok(self.resolve(types)?.result)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let types: Vec<DataType> = args.args.iter().map(ColumnarValue::data_type).collect();
        let resolved = self.resolve(&types)?;
        let [left, right] = args.args.as_slice() else {
            return Err(DataFusionError::Internal("an operator needs two operands".into()));
        };
        let constant =
            matches!((left, right), (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)));
        let is_whole = |t: &DataType| t.is_integer() || matches!(t, DataType::Decimal128(_, 0));
        let quotients = if self.op == Arithmetic::Divide
            && resolved.result == LEGACY_NUMERIC
            && types.iter().all(is_whole)
        {
            let (left, right) = (Operand::new(left, &WHOLE)?, Operand::new(right, &WHOLE)?);
            let quotients = zip::<Decimal128Type, Decimal128Type, Decimal256Type>(
                &left,
                &right,
                legacy::arithmetic::divide_whole,
            );
            quotients.map(|q| Arc::new(q.with_data_type(LEGACY_NUMERIC)) as ArrayRef)
        } else {
            let (left, right) =
                (Operand::new(left, &resolved.left)?, Operand::new(right, &resolved.right)?);
            apply(self.op, &left, &right, &resolved.result)
        };
        let array = quotients.map_err(|e| match e {
            ArrowError::ArithmeticOverflow(_) if resolved.result.is_numeric() => {
                let name = pg_types::name(&resolved.result);
                let name = name.split('(').next().unwrap_or(&name);
                external(Error::user(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    format!("{name} out of range"),
                ))
            }
            ArrowError::ArithmeticOverflow(_) | ArrowError::ComputeError(_)
                if !resolved.result.is_numeric() =>
            {
                external(Error::user(
                    SqlState::DATETIME_OVERFLOW,
                    format!("{} out of range", pg_types::name(&resolved.result)),
                ))
            }
            other => DataFusionError::from(other),
        })?;
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?))
        } else {
            Ok(ColumnarValue::Array(array))
        }
    }
}

/// A column or a constant.
struct Operand {
    array: ArrayRef,
    is_constant: bool,
}

impl Operand {
    fn new(value: &ColumnarValue, to: &DataType) -> Result<Self> {
        let (array, is_constant) = match value {
            ColumnarValue::Array(array) => (array.clone(), false),
            ColumnarValue::Scalar(value) => (value.to_array()?, true),
        };
        let array =
            if array.data_type() == to { array } else { assign(&array, to).map_err(external)? };
        Ok(Operand { array, is_constant })
    }

    fn datum(&self) -> Box<dyn Datum> {
        if self.is_constant {
            Box::new(Scalar::new(self.array.clone()))
        } else {
            Box::new(self.array.clone())
        }
    }
}

fn apply(
    op: Arithmetic,
    left: &Operand,
    right: &Operand,
    result: &DataType,
) -> Result<ArrayRef, ArrowError> {
    use DataType as T;
    match (left.array.data_type(), right.array.data_type()) {
        _ if *result == LEGACY_NUMERIC => {
            let array =
                zip::<Decimal256Type, Decimal256Type, Decimal256Type>(left, right, |a, b| {
                    legacy::arithmetic::apply(op, a, b)
                })?;
            Ok(Arc::new(array.with_data_type(LEGACY_NUMERIC)))
        }
        _ if result.is_sql_numeric() => numeric::apply(op, left, right, result)
            .map_err(|error| ArrowError::ExternalError(Box::new(error))),
        (T::Date32, T::Int32) => {
            Ok(Arc::new(zip::<Date32Type, Int32Type, Date32Type>(left, right, |a, b| {
                if matches!(a, i32::MIN | i32::MAX) {
                    return Ok(a);
                }
                let moved = if op == Arithmetic::Add { a.checked_add(b) } else { a.checked_sub(b) };
                moved
                    .filter(|day| time::DAYS.contains(day))
                    .ok_or_else(|| ArrowError::ArithmeticOverflow("date".into()))
            })?))
        }
        (T::Int32, T::Date32) => apply(op, right, left, result),
        (T::Date32, T::Date32) => {
            Ok(Arc::new(zip::<Date32Type, Date32Type, Int32Type>(left, right, |a, b| {
                if !time::DAYS.contains(&a) || !time::DAYS.contains(&b) {
                    return Err(ArrowError::ExternalError(Box::new(Error::user(
                        SqlState::DATETIME_OVERFLOW,
                        "cannot subtract infinite dates",
                    ))));
                }
                a.checked_sub(b).ok_or_else(|| ArrowError::ArithmeticOverflow("date".into()))
            })?))
        }
        (T::Timestamp(..), T::Interval(_)) => {
            shifted(op, left, right).map_or_else(|| moved_by_calendar(op, left, right), Ok)
        }
        (T::Timestamp(..), T::Timestamp(..)) => Ok(Arc::new(zip::<
            TimestampMicrosecondType,
            TimestampMicrosecondType,
            IntervalMonthDayNanoType,
        >(left, right, time::between)?)),
        (T::Time64(_), T::Time64(_)) => {
            let between = |a, b| Ok(time::between_times(a, b));
            Ok(Arc::new(zip::<
                Time64MicrosecondType,
                Time64MicrosecondType,
                IntervalMonthDayNanoType,
            >(left, right, between)?))
        }
        (T::Time64(_), T::Interval(_)) => {
            let moved = |t, i| Ok(time::move_time(t, i, op == Arithmetic::Add));
            Ok(Arc::new(zip::<
                Time64MicrosecondType,
                IntervalMonthDayNanoType,
                Time64MicrosecondType,
            >(left, right, moved)?))
        }
        (T::Interval(_), T::Time64(_) | T::Timestamp(..) | T::Float64) if op == Arithmetic::Add => {
            apply(op, right, left, result)
        }
        (T::Float64, T::Interval(_)) => apply(op, right, left, result),
        (T::Interval(_), T::Float64) => {
            let scaled = |i, f: f64| match op {
                Arithmetic::Divide if f == 0.0 => Err(ArrowError::DivideByZero),
                Arithmetic::Divide => time::divide(i, f),
                _ => time::scale(i, f),
            };
            Ok(Arc::new(zip::<IntervalMonthDayNanoType, Float64Type, IntervalMonthDayNanoType>(
                left, right, scaled,
            )?))
        }
        (T::Float64, T::Float64) if op == Arithmetic::Power => {
            Ok(Arc::new(zip::<Float64Type, Float64Type, Float64Type>(left, right, |a, b| {
                Ok(a.powf(b))
            })?))
        }
        _ => vectorised(op, left, right),
    }
}

/// Timestamps moved by a constant interval that needs no calendar. `None` for other intervals, and
/// near the ends of the range.
fn shifted(op: Arithmetic, moments: &Operand, by: &Operand) -> Option<ArrayRef> {
    /// About 2,300 years.
    const SAFE_MICROS: u64 = 1 << 56;
    let moments = moments.array.as_primitive_opt::<TimestampMicrosecondType>()?;
    let interval = by
        .array
        .as_primitive_opt::<IntervalMonthDayNanoType>()
        .filter(|_| by.is_constant)?
        .iter()
        .next()??;
    let is_fixed = interval.months == 0
        && (interval.days == 0 || moments.timezone().is_none())
        && interval.nanoseconds % 1000 == 0;
    let micros = time::move_moment(0, interval, op == Arithmetic::Add).ok().filter(|_| is_fixed)?;
    let largest = moments
        .values()
        .iter()
        .fold(micros.unsigned_abs(), |bits, moment| bits | moment.unsigned_abs());
    let moved = || {
        moments
            .unary::<_, TimestampMicrosecondType>(|moment| moment.wrapping_add(micros))
            .with_data_type(moments.data_type().clone())
    };
    (largest < SAFE_MICROS).then(|| Arc::new(moved()) as ArrayRef)
}

/// Timestamps moved by any interval. Arrow's kernel has no infinities, and its calendar begins and
/// ends before PostgreSQL's.
fn moved_by_calendar(
    op: Arithmetic,
    moments: &Operand,
    by: &Operand,
) -> Result<ArrayRef, ArrowError> {
    let first = i64::from(*time::DAYS.start()) * 86_400_000_000;
    let moved = |moment, by| match time::move_moment(moment, by, op == Arithmetic::Add)? {
        moved if moved < first && moment != i64::MIN => Err(ArrowError::ExternalError(Box::new(
            Error::user(SqlState::DATETIME_OVERFLOW, "timestamp out of range"),
        ))),
        moved => Ok(moved),
    };
    let moved = zip::<TimestampMicrosecondType, IntervalMonthDayNanoType, TimestampMicrosecondType>(
        moments, by, moved,
    )?;
    Ok(Arc::new(moved.with_data_type(moments.array.data_type().clone())))
}

fn vectorised(op: Arithmetic, left: &Operand, right: &Operand) -> Result<ArrayRef, ArrowError> {
    if matches!(op, Arithmetic::Divide | Arithmetic::Modulo) {
        refuse_float_zero(left, right)?;
    }
    let (l, r) = (left.datum(), right.datum());
    let array = match op {
        Arithmetic::Add => kernels::add(l.as_ref(), r.as_ref()),
        Arithmetic::Subtract => kernels::sub(l.as_ref(), r.as_ref()),
        Arithmetic::Multiply => kernels::mul(l.as_ref(), r.as_ref()),
        Arithmetic::Divide => kernels::div(l.as_ref(), r.as_ref()),
        Arithmetic::Modulo => kernels::rem(l.as_ref(), r.as_ref()),
        Arithmetic::Power => Err(ArrowError::NotYetImplemented("power of this type".into())),
    }?;
    refuse_float_overflow::<Float32Type>(left, right, &array)?;
    refuse_float_overflow::<Float64Type>(left, right, &array)?;
    Ok(match array.data_type() {
        DataType::Float64 => {
            mapped::<Float64Type>(array, eddyline_types::value_parse::canonical_float)
        }
        DataType::Float32 => {
            mapped::<Float32Type>(array, eddyline_types::value_parse::canonical_real)
        }
        _ => array,
    })
}

/// In place, unless the values are shared.
fn mapped<T: ArrowPrimitiveType>(
    array: ArrayRef,
    change: impl Fn(T::Native) -> T::Native + Copy,
) -> ArrayRef {
    let values = array.as_primitive::<T>().clone();
    drop(array);
    Arc::new(values.unary_mut(change).unwrap_or_else(|shared| shared.unary(change)))
}

/// Row by row; NULL on either side gives NULL.
fn zip<L: ArrowPrimitiveType, R: ArrowPrimitiveType, O: ArrowPrimitiveType>(
    left: &Operand,
    right: &Operand,
    f: impl Fn(L::Native, R::Native) -> Result<O::Native, ArrowError>,
) -> Result<PrimitiveArray<O>, ArrowError> {
    let (l, r) = (left.array.as_primitive::<L>(), right.array.as_primitive::<R>());
    let rows = if left.is_constant { r.len() } else { l.len() };
    let at = |operand: &Operand, row: usize| if operand.is_constant { 0 } else { row };
    let values = (0..rows).map(|row| {
        let (i, j) = (at(left, row), at(right, row));
        if l.is_null(i) || r.is_null(j) { Ok(None) } else { f(l.value(i), r.value(j)).map(Some) }
    });
    values.collect()
}

/// Finite operands must not give an infinite result.
fn refuse_float_overflow<T>(
    left: &Operand,
    right: &Operand,
    result: &ArrayRef,
) -> Result<(), ArrowError>
where
    T: arrow::datatypes::ArrowPrimitiveType<Native: Into<f64>>,
{
    let is_infinite = |value: T::Native| value.into().is_infinite();
    // Without an early exit, the scan is vectorized.
    let suspect = result
        .as_primitive_opt::<T>()
        .filter(|all| all.values().iter().fold(false, |any, value| any | is_infinite(*value)));
    let was_finite = |side: &Operand, row: usize| {
        !is_infinite(side.array.as_primitive::<T>().value(if side.is_constant { 0 } else { row }))
    };
    let mut rows = suspect.into_iter().flatten().enumerate();
    if rows.any(|(row, value)| {
        value.is_some_and(is_infinite) && was_finite(left, row) && was_finite(right, row)
    }) {
        return Err(ArrowError::ArithmeticOverflow(
            "The result overflows a floating-point number.".into(),
        ));
    }
    Ok(())
}

/// Arrow checks only integer divisors. A NULL dividend gives NULL instead of an error, as in
/// PostgreSQL.
fn refuse_float_zero(left: &Operand, right: &Operand) -> Result<(), ArrowError> {
    let divisors = &right.array;
    let is_zero = |i: usize| match divisors.data_type() {
        DataType::Float32 => divisors.as_primitive::<Float32Type>().value(i) == 0.0,
        DataType::Float64 => divisors.as_primitive::<Float64Type>().value(i) == 0.0,
        _ => false,
    };
    if !matches!(divisors.data_type(), DataType::Float32 | DataType::Float64) {
        return Ok(());
    }
    let dividends = &left.array;
    let is_nan = |i: usize| match dividends.data_type() {
        DataType::Float32 => dividends.as_primitive::<Float32Type>().value(i).is_nan(),
        DataType::Float64 => dividends.as_primitive::<Float64Type>().value(i).is_nan(),
        _ => false,
    };
    let divides = |i: usize, j: usize| {
        dividends.is_valid(i) && divisors.is_valid(j) && is_zero(j) && !is_nan(i)
    };
    let zero = match (left.is_constant, right.is_constant) {
        (_, true) if divisors.is_null(0) || !is_zero(0) => false,
        (true, true) => divides(0, 0),
        (false, true) => (0..dividends.len()).any(|i| divides(i, 0)),
        (true, false) => (0..divisors.len()).any(|j| divides(0, j)),
        (false, false) => (0..divisors.len()).any(|i| divides(i, i)),
    };
    if zero { Err(ArrowError::DivideByZero) } else { Ok(()) }
}

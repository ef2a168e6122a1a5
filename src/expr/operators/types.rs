//! Operand and result types of arithmetic operators, as in PostgreSQL.

use super::Arithmetic;
use crate::pg_types::{NUMERIC, TIMESTAMP};
use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use eddyline_types::numeric::{LEGACY_NUMERIC, NumberType, Numeric};
use eddyline_types::sql_types::{JSON, JSONB, TIMETZ, is_scalar_struct};
use eddyline_types::vector::is_halfvec;
use eddyline_types::{map, network};

const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
const TIME: DataType = DataType::Time64(TimeUnit::Microsecond);

/// The types that the operands are cast to, and the result type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorTypes {
    pub left: DataType,
    pub right: DataType,
    pub result: DataType,
}

impl OperatorTypes {
    fn new(left: DataType, right: DataType, result: DataType) -> Option<Self> {
        Some(OperatorTypes { left, right, result })
    }
}

/// The integer and fractional digits of an exact numeric type; `None` for other types.
fn digits(of: &DataType) -> Option<(i16, i16)> {
    Some(match of {
        DataType::Int8 | DataType::UInt8 => (3, 0),
        DataType::Int16 | DataType::UInt16 => (5, 0),
        DataType::Int32 | DataType::UInt32 => (10, 0),
        DataType::Int64 => (19, 0),
        DataType::UInt64 => (20, 0),
        DataType::Decimal32(p, s)
        | DataType::Decimal64(p, s)
        | DataType::Decimal128(p, s)
        | DataType::Decimal256(p, s) => (i16::from(*p) - i16::from(*s), i16::from(*s)),
        _ => return None,
    })
}

/// A decimal with these digits, or unconstrained NUMERIC above 38.
fn decimal(before: i16, after: i16) -> DataType {
    match (u8::try_from(before + after), i8::try_from(after)) {
        (Ok(precision @ 1..=38), Ok(scale)) => DataType::Decimal128(precision, scale),
        _ => NUMERIC,
    }
}

/// An integer type as a decimal that holds all its values.
fn as_decimal(of: &DataType) -> DataType {
    digits(of)
        .filter(|_| of.is_integer())
        .map_or_else(|| of.clone(), |(before, after)| decimal(before, after))
}

/// The type in which values compare. Unlike [`common_type`], it may give a number another scale.
pub fn comparison_type(left: &DataType, right: &DataType) -> Option<DataType> {
    let common = common_type(left, right)?;
    Some(
        match digits(left)
            .zip(digits(right))
            .map(|(l, r)| (l.0.max(r.0), l.1.max(r.1)))
            .filter(|_| common == NUMERIC)
        {
            Some((38, 38)) if [left, right].contains(&&LEGACY_NUMERIC) => LEGACY_NUMERIC,
            Some((before, after)) => decimal(before, after),
            None => common,
        },
    )
}

/// The type that holds the values of both with their scales, as UNION, CASE and their like choose
/// it. `None`: Postgres has none.
pub fn common_type(left: &DataType, right: &DataType) -> Option<DataType> {
    use DataType as T;
    if left == right {
        return Some(left.clone());
    }
    let is_float = |t: &T| matches!(t, T::Float16 | T::Float32 | T::Float64);
    Some(match (left, right) {
        (T::Null, other) | (other, T::Null) => other.clone(),
        (l, r) if (is_float(l) && r.is_number()) || (is_float(r) && l.is_number()) => T::Float64,
        (l, r) if l.is_integer() && r.is_integer() => match digits(l)?.0.max(digits(r)?.0) {
            ..=5 => T::Int16,
            6..=10 => T::Int32,
            11..=19 => T::Int64,
            _ => decimal(20, 0),
        },
        (l, r) if l.is_number() && r.is_number() => match digits(l).zip(digits(r)) {
            Some((l, r)) if l.1 == r.1 => decimal(l.0.max(r.0), l.1),
            _ => NUMERIC,
        },
        (&JSON | &JSONB, &JSON | &JSONB) => JSONB,
        (&TIMETZ, T::Time64(_)) | (T::Time64(_), &TIMETZ) => TIMETZ,
        (l, r) if is_scalar_struct(l) || is_scalar_struct(r) => return None,
        (T::Date32, T::Timestamp(..)) => right.clone(),
        (T::Timestamp(..), T::Date32) => left.clone(),
        (T::Timestamp(unit, l), T::Timestamp(_, r)) => T::Timestamp(*unit, l.clone().or(r.clone())),
        (T::Utf8 | T::LargeUtf8, T::Utf8 | T::LargeUtf8) => T::Utf8,
        (l, r) if network::is_network(l) && network::is_network(r) => network::INET,
        (T::LargeList(_), T::LargeList(_)) if is_halfvec(left) => left.clone(),
        (T::LargeList(_), T::LargeList(_)) if is_halfvec(right) => right.clone(),
        (T::List(l), T::List(r)) if map::parts(left).is_some() == map::parts(right).is_some() => {
            let element = common_type(l.data_type(), r.data_type())?;
            T::List(std::sync::Arc::new(arrow::datatypes::Field::new_list_field(element, true)))
        }
        (T::Struct(l), T::Struct(r)) if l.len() == r.len() => {
            let fields = l.iter().zip(r).map(|(l, r)| {
                Some(l.as_ref().clone().with_data_type(common_type(l.data_type(), r.data_type())?))
            });
            T::Struct(fields.collect::<Option<_>>()?)
        }
        (T::Duration(_) | T::Time64(_), T::Interval(_))
        | (T::Interval(_), T::Duration(_) | T::Time64(_)) => INTERVAL,
        _ => return None,
    })
}

/// The narrowest type that holds a number with its scale.
pub fn literal_type(value: &Numeric) -> DataType {
    let scale = value.scale().min(100) as i16;
    if value.is_finite() {
        decimal(value.exponent().clamp((scale == 0).into(), 100) as i16, scale)
    } else {
        NUMERIC
    }
}

/// Resolves an operator for two operand types; `None` if it does not exist.
pub fn resolve(op: Arithmetic, left: &DataType, right: &DataType) -> Option<OperatorTypes> {
    use DataType as T;
    let (left, right) = match (left, right) {
        (T::Null, T::Null) => return OperatorTypes::new(T::Int32, T::Int32, T::Int32),
        // An interval is multiplied and divided by numbers only.
        (T::Null, T::Interval(_)) if op == Arithmetic::Multiply => (&T::Float64, right),
        (T::Interval(_), T::Null) if matches!(op, Arithmetic::Multiply | Arithmetic::Divide) => {
            (left, &T::Float64)
        }
        (T::Null, other) => (other, other),
        (other, T::Null) => (other, other),
        both => both,
    };
    if left.is_number() && right.is_number() {
        return numbers(op, left, right);
    }
    times(op, left, right).or_else(|| match op {
        // Commutative: try the operands swapped.
        Arithmetic::Add | Arithmetic::Multiply => times(op, right, left).map(|r| OperatorTypes {
            left: r.right,
            right: r.left,
            result: r.result,
        }),
        _ => None,
    })
}

fn numbers(op: Arithmetic, left: &DataType, right: &DataType) -> Option<OperatorTypes> {
    let common = common_type(left, right)?;
    if op == Arithmetic::Power {
        let of = if common.is_sql_numeric() { NUMERIC } else { DataType::Float64 };
        return OperatorTypes::new(of.clone(), of.clone(), of);
    }
    if common.is_floating() && op == Arithmetic::Modulo {
        return None;
    }
    if common.is_integer() || common.is_floating() {
        return OperatorTypes::new(common.clone(), common.clone(), common);
    }
    let (l, r) = (as_decimal(left), as_decimal(right));
    let Some(((lb, la), (rb, ra))) = digits(&l).zip(digits(&r)) else {
        return OperatorTypes::new(l, r, NUMERIC);
    };
    let result = match op {
        Arithmetic::Add | Arithmetic::Subtract => decimal(lb.max(rb) + 1, la.max(ra)),
        Arithmetic::Multiply => decimal(lb + rb, la + ra),
        // How many digits a quotient has depends on the values.
        Arithmetic::Divide | Arithmetic::Power => NUMERIC,
        Arithmetic::Modulo => decimal(lb.max(rb), la.max(ra)),
    };
    OperatorTypes::new(l, r, result)
}

fn times(op: Arithmetic, left: &DataType, right: &DataType) -> Option<OperatorTypes> {
    use DataType as T;
    let zoned = |t: &T| matches!(t, T::Timestamp(_, Some(_)));
    match (op, left, right) {
        (Arithmetic::Add | Arithmetic::Subtract, T::Date32, T::Int8 | T::Int16 | T::Int32) => {
            OperatorTypes::new(T::Date32, T::Int32, T::Date32)
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Date32, T::Interval(_)) => {
            OperatorTypes::new(TIMESTAMP, INTERVAL, TIMESTAMP)
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Timestamp(..), T::Interval(_)) => {
            OperatorTypes::new(left.clone(), INTERVAL, left.clone())
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Time64(_), T::Interval(_)) => {
            OperatorTypes::new(TIME, INTERVAL, TIME)
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Interval(_), T::Interval(_)) => {
            OperatorTypes::new(INTERVAL, INTERVAL, INTERVAL)
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Date32, T::Time64(_)) => {
            OperatorTypes::new(TIMESTAMP, INTERVAL, TIMESTAMP)
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Timestamp(..), T::Time64(_)) => {
            OperatorTypes::new(left.clone(), INTERVAL, left.clone())
        }
        (Arithmetic::Add | Arithmetic::Subtract, T::Interval(_), T::Time64(_))
            if op == Arithmetic::Subtract =>
        {
            OperatorTypes::new(INTERVAL, INTERVAL, INTERVAL)
        }
        (Arithmetic::Subtract, T::Date32, T::Date32) => {
            OperatorTypes::new(T::Date32, T::Date32, T::Int32)
        }
        (Arithmetic::Subtract, T::Date32 | T::Timestamp(..), T::Date32 | T::Timestamp(..)) => {
            let common = if zoned(left) || zoned(right) {
                crate::pg_types::timestamptz()
            } else {
                TIMESTAMP
            };
            OperatorTypes::new(common.clone(), common, INTERVAL)
        }
        (Arithmetic::Subtract, T::Time64(_), T::Time64(_)) => {
            OperatorTypes::new(TIME, TIME, INTERVAL)
        }
        (Arithmetic::Multiply | Arithmetic::Divide, T::Interval(_) | T::Time64(_), r)
            if r.is_number() =>
        {
            OperatorTypes::new(INTERVAL, T::Float64, INTERVAL)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_have_the_types_of_postgres() {
        let of = |op, l: &str, r: &str| {
            let parse = |name| eddyline_types::sql_types::parse_name(name).unwrap();
            resolve(op, &parse(l), &parse(r))
                .map_or("-".to_owned(), |t| crate::pg_types::name(&t.result))
        };
        use Arithmetic::*;
        for (op, l, r, expected) in [
            (Add, "int2", "int4", "integer"),
            (Add, "int8", "int2", "bigint"),
            (Add, "int4", "numeric(10,2)", "numeric(13,2)"),
            (Multiply, "numeric(3,3)", "int8", "numeric(22,3)"),
            (Multiply, "numeric(30,2)", "numeric(20,2)", "numeric"),
            (Divide, "int4", "numeric(2,1)", "numeric"),
            (Divide, "int4", "int4", "integer"),
            (Add, "real", "int4", "double precision"),
            (Add, "real", "real", "real"),
            (Power, "int4", "int4", "double precision"),
            (Subtract, "date", "date", "integer"),
            (Subtract, "date", "interval", "timestamp without time zone"),
            (Add, "interval", "date", "timestamp without time zone"),
            (Add, "int4", "date", "date"),
            (Subtract, "int4", "date", "-"),
            (Subtract, "timestamp", "date", "interval"),
            (Add, "timestamptz", "interval", "timestamp with time zone"),
            (Multiply, "float8", "interval", "interval"),
            (Add, "text", "int4", "-"),
            (Add, "bool", "bool", "-"),
        ] {
            assert_eq!(of(op, l, r), expected, "{l} {op:?} {r}");
        }
    }
}

//! Casts with PostgreSQL's rounding, text formats and range errors.
//!
//! A lossy cast is planned as an opaque function, because the optimizer moves even narrowing casts
//! across comparisons, and Arrow's casts use other text formats (`2024-01-01T10:00:00`, `inf`,
//! `[1, 2]`). Lossless casts stay native, so that key ranges can be derived.

use crate::assignment::{assign, is_assignable};
use crate::functions::type_name;
use crate::functions::types::ArgType;
use crate::operators::types::{common_type, comparison_type};
use arrow::array::new_empty_array;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    Cast, ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::sql_types::is_scalar_struct;
use eddyline_types::sql_types::{NUMERIC, SqlType, is_text};
use eddyline_types::vector::is_vector;
use eddyline_types::{Error, SqlState};
use std::sync::{Arc, LazyLock};

static CAST: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(ScalarUDF::from(CastFunction { signature: Signature::any(2, Volatility::Immutable) }))
});

/// The function `eddy_cast`.
pub fn function() -> Arc<ScalarUDF> {
    CAST.clone()
}

/// `expr::to`. A constant is cast immediately, so an invalid literal fails the statement, as in
/// PostgreSQL.
pub fn cast(expr: Expr, from: &DataType, to: &DataType) -> Result<Expr> {
    if from == to {
        return Ok(expr);
    }
    if !is_castable(from, to) {
        let message = format!("cannot cast type {} to {}", type_name(from), type_name(to));
        return Err(DataFusionError::External(Box::new(Error::user(
            SqlState::CANNOT_COERCE,
            message,
        ))));
    }
    if let Expr::Literal(value, metadata) = &expr {
        return Ok(Expr::Literal(constant(value, to)?, metadata.clone()));
    }
    if is_lossless(from, to) {
        return Ok(Expr::Cast(Cast::new(Box::new(expr), to.clone())));
    }
    // A float holds few decimal digits exactly. Longer numbers would be rounded twice.
    let is_long = matches!(
        (from, to),
        (DataType::Decimal128(16.., 1..), DataType::Float64)
            | (DataType::Decimal128(16.., _), DataType::Float32)
    );
    opaque(if is_long { opaque(expr, &NUMERIC)? } else { expr }, to)
}

pub(crate) fn opaque(expr: Expr, to: &DataType) -> Result<Expr> {
    Ok(CAST.call(vec![expr, Expr::Literal(ScalarValue::try_from(to)?, None)]))
}

/// A cast that gives NULL for a value that does not fit.
pub fn or_null(expr: Expr, to: &DataType) -> Result<Expr> {
    let function = crate::functions::find("eddy_try_cast").ok_or_else(wrong_call)?;
    Ok(function.call(vec![Expr::Literal(ScalarValue::try_from(to)?, None), expr]))
}

/// Whether PostgreSQL has this cast, where both types are PostgreSQL types.
fn is_castable(from: &DataType, to: &DataType) -> bool {
    if let (DataType::List(from), DataType::List(to)) = (from, to) {
        return is_castable(from.data_type(), to.data_type());
    }
    if is_scalar_struct(from) || is_scalar_struct(to) {
        return SqlType::of(from) == SqlType::of(to)
            || from.is_null()
            || is_text(from)
            || is_text(to);
    }
    if let (DataType::Struct(from), DataType::Struct(to)) = (from, to) {
        return from.len() == to.len()
            && from.iter().zip(to).all(|(from, to)| is_castable(from.data_type(), to.data_type()));
    }
    if [from, to].into_iter().any(is_vector)
        && [from, to].into_iter().any(|of| matches!(of, DataType::List(_)))
    {
        return is_assignable(from, to, false);
    }
    let (a, b) = match (ArgType::of(from), ArgType::of(to)) {
        (Some(a), Some(b)) => (a, b),
        (Some(scalar), None) | (None, Some(scalar)) => {
            return scalar == ArgType::Text || !(from.is_nested() || to.is_nested());
        }
        (None, None) => return true,
    };
    let is_number = |t: ArgType| {
        matches!(
            t,
            ArgType::Int2
                | ArgType::Int4
                | ArgType::Int8
                | ArgType::Float4
                | ArgType::Float8
                | ArgType::Numeric
        )
    };
    match (a, b) {
        _ if a == b || a == ArgType::Text || b == ArgType::Text => true,
        (ArgType::Int4, ArgType::Bool)
        | (ArgType::Bool, ArgType::Int4)
        | (ArgType::Vector, ArgType::HalfVector)
        | (ArgType::HalfVector, ArgType::Vector)
        | (ArgType::Inet, ArgType::Cidr)
        | (ArgType::Cidr, ArgType::Inet) => true,
        (ArgType::Jsonb | ArgType::JsonText, to) => {
            is_number(to) || matches!(to, ArgType::Bool | ArgType::Jsonb | ArgType::JsonText)
        }
        (ArgType::Time | ArgType::Timestamptz, ArgType::TimeTz)
        | (ArgType::TimeTz, ArgType::Time) => true,
        (ArgType::Date, to) => matches!(to, ArgType::Timestamp | ArgType::Timestamptz),
        (ArgType::Timestamp | ArgType::Timestamptz, to) => {
            matches!(to, ArgType::Date | ArgType::Time | ArgType::Timestamp | ArgType::Timestamptz)
        }
        (ArgType::Time, to) => to == ArgType::Interval,
        (ArgType::Interval, to) => to == ArgType::Time,
        (from, to) => is_number(from) && is_number(to),
    }
}

/// Widens an exact number with a native cast, which aggregates can look through.
pub fn widen(expr: Expr, from: &DataType, to: &DataType) -> Expr {
    if from == to { expr } else { Expr::Cast(Cast::new(Box::new(expr), to.clone())) }
}

/// A constant in another type.
pub fn constant(value: &ScalarValue, to: &DataType) -> Result<ScalarValue> {
    if value.is_null() {
        return ScalarValue::try_from(to);
    }
    let array =
        assign(&value.to_array()?, to).map_err(|e| DataFusionError::External(Box::new(e)))?;
    ScalarValue::try_from_array(&array, 0)
}

/// The operand and target type of a function call built by [`cast`].
pub fn as_cast(expr: &Expr) -> Option<(&Expr, DataType)> {
    match expr {
        Expr::ScalarFunction(f) if f.func.name() == CAST.name() => match f.args.as_slice() {
            [value, Expr::Literal(sample, _)] => Some((value, sample.data_type())),
            _ => None,
        },
        _ => None,
    }
}

/// Whether Arrow's cast keeps every value. It would multiply NaN like a number to change a scale.
fn is_lossless(from: &DataType, to: &DataType) -> bool {
    let is_exact = |t: &DataType| t.is_integer() || matches!(t, DataType::Decimal128(..));
    *from == DataType::Null
        || (is_exact(from)
            && is_exact(to)
            && if from.is_integer() { comparison_type(from, to) } else { common_type(from, to) }
                .as_ref()
                == Some(to))
        || matches!((from, to), (DataType::Float32, DataType::Float64))
}

/// `eddy_cast(value, sample)`: the value in the sample's type.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CastFunction {
    signature: Signature,
}

fn wrong_call() -> DataFusionError {
    DataFusionError::Internal("eddy_cast takes a value and a sample".into())
}

impl ScalarUDFImpl for CastFunction {
    fn name(&self) -> &str {
        "eddy_cast"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let named = |value: &Expr, to: &DataType| {
            format!("CAST({} AS {})", value.schema_name(), crate::pg_types::name(to))
        };
        match args {
            [value, Expr::Literal(sample, _)] => Ok(named(value, &sample.data_type())),
            // The form that the front end produces before type resolution.
            [value, Expr::Cast(sample)] => Ok(named(value, sample.field.data_type())),
            _ => Ok(self.name().to_owned()),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.get(1).cloned().ok_or_else(wrong_call)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        crate::cancellation::point();
        match args.arg_fields {
            [value, sample] => {
                // An infinite timestamp has no time of day.
                let is_nullable =
                    value.is_nullable() || matches!(sample.data_type(), DataType::Time64(_));
                Ok(Arc::new(
                    sample.as_ref().clone().with_name(self.name()).with_nullable(is_nullable),
                ))
            }
            _ => Err(wrong_call()),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = args.return_field.data_type();
        match args.args.first() {
            Some(ColumnarValue::Scalar(value)) => Ok(ColumnarValue::Scalar(constant(value, to)?)),
            Some(ColumnarValue::Array(array)) if array.is_empty() => {
                Ok(ColumnarValue::Array(new_empty_array(to)))
            }
            Some(ColumnarValue::Array(array)) => Ok(ColumnarValue::Array(
                assign(array, to).map_err(|e| DataFusionError::External(Box::new(e)))?,
            )),
            None => Err(wrong_call()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{AsArray, StringArray};
    use arrow::datatypes::{Field, IntervalUnit, TimeUnit};
    use datafusion::common::DFSchema;
    use datafusion::logical_expr::{col, lit};

    /// Text read as a type and printed again, as a column and as a constant.
    fn there_and_back(text: &str, to: &DataType) -> String {
        let constant = cast(lit(text), &DataType::Utf8, to).unwrap();
        let schema = arrow::datatypes::Schema::new(vec![Field::new("s", DataType::Utf8, true)]);
        let batch = arrow::array::RecordBatch::try_new(
            Arc::new(schema.clone()),
            vec![Arc::new(StringArray::from(vec![text]))],
        )
        .unwrap();
        let column = cast(col("s"), &DataType::Utf8, to).unwrap();
        let printed: Vec<String> = [constant, column]
            .into_iter()
            .map(|expr| {
                let print = cast(expr, to, &DataType::Utf8).unwrap();
                let bytes =
                    crate::encode::encode(&print, &DFSchema::try_from(schema.clone()).unwrap())
                        .unwrap();
                let compiled = crate::compiled::CompiledExpr::compile(&bytes, &schema).unwrap();
                let mut errors = Vec::new();
                let array = compiled.evaluate(&batch, &mut errors).unwrap();
                assert!(errors.is_empty(), "{errors:?}");
                array.as_string::<i32>().value(0).to_owned()
            })
            .collect();
        assert_eq!(printed[0], printed[1]);
        printed[0].clone()
    }

    #[test]
    fn casts_spell_values_as_postgres_does() {
        let ints = DataType::List(Arc::new(Field::new_list_field(DataType::Int32, true)));
        let micros = TimeUnit::Microsecond;
        for (text, to, printed) in [
            ("{1,NULL,3}", ints, "{1,NULL,3}"),
            ("\\x00FF", DataType::Binary, "\\x00ff"),
            ("1e3", DataType::Decimal128(38, 10), "1000.0000000000"),
            ("1.50", NUMERIC, "1.50"),
            ("05:00:00", DataType::Interval(IntervalUnit::MonthDayNano), "05:00:00"),
            ("2024-01-01 10:00", DataType::Timestamp(micros, None), "2024-01-01 10:00:00"),
            (
                "2024-01-01 10:00:00.5+02",
                DataType::Timestamp(micros, Some("UTC".into())),
                "2024-01-01 08:00:00.5+00",
            ),
            (" infinity ", DataType::Float64, "Infinity"),
            ("yes", DataType::Boolean, "true"),
            (" 7 ", DataType::Int16, "7"),
        ] {
            assert_eq!(there_and_back(text, &to), printed, "{text}");
        }
    }

    #[test]
    fn a_constant_that_spells_nothing_is_refused_at_once() {
        let error = cast(lit("abc"), &DataType::Utf8, &DataType::Int32).unwrap_err();
        assert_eq!(crate::errors::from_datafusion(error).sqlstate().0, "22P02");
    }

    #[test]
    fn casts_that_narrow_are_opaque() {
        let is_opaque = |from, to| as_cast(&cast(col("a"), &from, &to).unwrap()).is_some();
        assert!(is_opaque(DataType::Decimal128(20, 4), DataType::Decimal128(20, 2)));
        assert!(is_opaque(DataType::Int64, DataType::Int32));
        assert!(is_opaque(DataType::Int64, DataType::Float64));
        assert!(!is_opaque(DataType::Int32, DataType::Int64));
        assert!(!is_opaque(DataType::Int32, DataType::Decimal128(12, 2)));
    }
}

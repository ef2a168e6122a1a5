//! `round`, `trunc`, `ceil` and `floor` as in PostgreSQL: floats round half to even, decimals round half away from zero, and a decimal
//! result has the requested scale.

use crate::assignment::assign;
use crate::operators::no_operator;
use crate::operators::numeric::SCALE;
use crate::pg_types::{self, NUMERIC};
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array, Float64Array, PrimitiveArray};
use arrow::datatypes::{DataType, Decimal256Type, Float64Type, Int64Type, i256};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

/// All functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let forms = vec![TypeSignature::Any(1), TypeSignature::Any(2)];
    let function = |name, mode| {
        Arc::new(ScalarUDF::from(RoundFunction { name, mode, signature: Signature::one_of(forms.clone(), Volatility::Immutable) }))
    };
    vec![
        function("round", RoundingMode::Round),
        // In plans of release 7d7718c.
        function("eddy_rint", RoundingMode::Round),
        function("trunc", RoundingMode::Trunc),
        function("ceil", RoundingMode::Ceil),
        function("ceiling", RoundingMode::Ceil),
        function("floor", RoundingMode::Floor),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum RoundingMode {
    Round,
    Trunc,
    Ceil,
    Floor,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RoundFunction {
    name: &'static str,
    mode: RoundingMode,
    signature: Signature,
}

/// The scale to round to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundingScale {
    /// A constant. A negative scale rounds to the left of the point.
    Known(i64),
    /// Varies by row.
    ByRow,
}

impl RoundFunction {
    fn unknown(&self, types: &[DataType]) -> DataFusionError {
        let types: Vec<String> = types.iter().map(pg_types::name).collect();
        let error = Error::user(SqlState::UNDEFINED_FUNCTION, format!("function {}({}) does not exist", self.name, types.join(", ")));
        let hint = no_operator(&DataType::Null, "", &DataType::Null).hint().unwrap_or_default().replace("operator", "function");
        DataFusionError::External(Box::new(error.with_hint(hint)))
    }

    fn result(&self, types: &[DataType], digits: RoundingScale) -> Result<DataType> {
        let (Some(of), true) = (types.first(), types.len() == 1 || matches!(self.mode, RoundingMode::Round | RoundingMode::Trunc)) else {
            return Err(self.unknown(types));
        };
        let before = match of {
            DataType::Null => return Ok(DataType::Float64),
            t if types.len() == 1 && (t.is_integer() || t.is_floating()) => return Ok(DataType::Float64),
            t if t.is_integer() => 19,
            DataType::Decimal128(p, s) => i64::from(*p) - i64::from(*s),
            t if *t == NUMERIC => return Ok(NUMERIC),
            DataType::Decimal256(p, s) => i64::from(*p) - i64::from(*s),
            _ => return Err(self.unknown(types)),
        };
        Ok(match digits {
            // Rounding up may need one digit more.
            RoundingScale::Known(n) if before + 1 + n.max(0) <= 38 => DataType::Decimal128((before + 1 + n.max(0)) as u8, n.max(0) as i8),
            RoundingScale::Known(_) | RoundingScale::ByRow => NUMERIC,
        })
    }
}

impl ScalarUDFImpl for RoundFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.result(types, if types.len() == 1 { RoundingScale::Known(0) } else { RoundingScale::ByRow })
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<arrow::datatypes::FieldRef> {
        let types: Vec<DataType> = args.arg_fields.iter().map(|f| f.data_type().clone()).collect();
        let digits = match args.scalar_arguments {
            [_] => RoundingScale::Known(0),
            [_, Some(digits)] => match digits.cast_to(&DataType::Int64)? {
                ScalarValue::Int64(Some(n)) => RoundingScale::Known(n),
                _ => RoundingScale::ByRow,
            },
            _ => RoundingScale::ByRow,
        };
        Ok(Arc::new(arrow::datatypes::Field::new(self.name, self.result(&types, digits)?, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)));
        let rows = if constant { 1 } else { args.number_rows };
        let arrays = args.args.iter().map(|a| a.to_array(rows)).collect::<Result<Vec<ArrayRef>>>()?;
        let to = args.return_field.data_type();
        let external = |e| DataFusionError::External(Box::new(e));
        let array = if *to == DataType::Float64 {
            let values = assign(&arrays[0], &DataType::Float64).map_err(external)?;
            let rounded: Float64Array = values.as_primitive::<Float64Type>().unary(|v| {
                0.0 + match self.mode {
                    RoundingMode::Round => v.round_ties_even(),
                    RoundingMode::Trunc => v.trunc(),
                    RoundingMode::Ceil => v.ceil(),
                    RoundingMode::Floor => v.floor(),
                }
            });
            Arc::new(rounded) as ArrayRef
        } else {
            let values = assign(&arrays[0], &NUMERIC).map_err(external)?;
            let digits = arrays.get(1).map(|d| assign(d, &DataType::Int64)).transpose().map_err(external)?;
            let rounded = self.decimals(values.as_primitive(), digits.as_ref().map(|d| d.as_primitive()));
            assign(&(Arc::new(rounded.with_data_type(NUMERIC)) as ArrayRef), to).map_err(external)?
        };
        if constant { Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?)) } else { Ok(ColumnarValue::Array(array)) }
    }
}

impl RoundFunction {
    fn decimals(&self, values: &Decimal256Array, digits: Option<&PrimitiveArray<Int64Type>>) -> Decimal256Array {
        let value = |row: usize| {
            let digits = match digits {
                None => 0,
                Some(d) if d.is_null(row) => return None,
                Some(d) => d.value(row),
            };
            values.is_valid(row).then(|| self.decimal(values.value(row), digits))
        };
        PrimitiveArray::<Decimal256Type>::from_iter((0..values.len()).map(value))
    }

    fn decimal(&self, value: i256, digits: i64) -> i256 {
        let drop = i64::from(SCALE) - digits;
        if drop <= 0 {
            return value;
        }
        if drop > 76 {
            return i256::ZERO;
        }
        let unit = i256::from_i128(10).wrapping_pow(drop as u32);
        let rest = value.wrapping_rem(unit);
        let down = value.wrapping_sub(rest);
        let away = match self.mode {
            RoundingMode::Trunc => false,
            RoundingMode::Round => rest.wrapping_abs() >= unit.wrapping_sub(rest.wrapping_abs()),
            RoundingMode::Ceil => rest > i256::ZERO,
            RoundingMode::Floor => rest < i256::ZERO,
        };
        match (away, value < i256::ZERO) {
            (false, _) => down,
            (true, true) => down.wrapping_sub(unit),
            (true, false) => down.wrapping_add(unit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_go_where_postgres_sends_them() {
        let round = |mode| RoundFunction { name: "round", mode, signature: Signature::any(1, Volatility::Immutable) };
        let n = |text: &str| match crate::casts::constant(&ScalarValue::Utf8(Some(text.into())), &NUMERIC).unwrap() {
            ScalarValue::Decimal256(Some(v), ..) => v,
            other => panic!("{other}"),
        };
        for (mode, value, digits, expected) in [
            (RoundingMode::Round, "2.345", 2, "2.35"),
            (RoundingMode::Round, "-2.5", 0, "-3"),
            (RoundingMode::Round, "1250", -2, "1300"),
            (RoundingMode::Trunc, "-2.567", 1, "-2.5"),
            (RoundingMode::Ceil, "99.9", 0, "100"),
            (RoundingMode::Floor, "-99.9", 0, "-100"),
            (RoundingMode::Ceil, "-0.5", 0, "0"),
        ] {
            assert_eq!(round(mode).decimal(n(value), digits), n(expected), "{value}");
        }
    }
}

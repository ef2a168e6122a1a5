//! `round`, `trunc`, `ceil` and `floor` as in PostgreSQL: floats round half to even, decimals round
//! half away from zero, and a decimal result has the requested scale.

use crate::assignment::assign;
use crate::pg_types::{self, NUMERIC};
use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    TypeSignature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::numeric::{self, LEGACY_NUMERIC, NumericReader, Rounding};
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

/// All functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let forms = vec![TypeSignature::Any(1), TypeSignature::Any(2)];
    let function = |name, mode| {
        Arc::new(ScalarUDF::from(RoundFunction {
            name,
            mode,
            signature: Signature::one_of(forms.clone(), Volatility::Immutable),
        }))
    };
    vec![
        function("round", Rounding::HalfAwayFromZero),
        // In plans of release 7d7718c.
        function("eddy_rint", Rounding::HalfAwayFromZero),
        function("trunc", Rounding::TowardZero),
        function("ceil", Rounding::Ceiling),
        function("ceiling", Rounding::Ceiling),
        function("floor", Rounding::Floor),
    ]
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RoundFunction {
    name: &'static str,
    mode: Rounding,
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
        let error = Error::user(
            SqlState::UNDEFINED_FUNCTION,
            format!("function {}({}) does not exist", self.name, types.join(", ")),
        );
        let hint = "No function matches the given name and argument types. You might need to add explicit type casts.";
        DataFusionError::External(Box::new(error.with_hint(hint)))
    }

    fn result(&self, types: &[DataType], digits: RoundingScale) -> Result<DataType> {
        let (Some(of), true) = (
            types.first(),
            types.len() == 1
                || matches!(self.mode, Rounding::HalfAwayFromZero | Rounding::TowardZero),
        ) else {
            return Err(self.unknown(types));
        };
        let before = match of {
            DataType::Null => return Ok(DataType::Float64),
            t if types.len() == 1 && (t.is_integer() || t.is_floating()) => {
                return Ok(DataType::Float64);
            }
            t if t.is_integer() => 19,
            DataType::Decimal128(p, s) => i64::from(*p) - i64::from(*s),
            &NUMERIC | &LEGACY_NUMERIC => return Ok(of.clone()),
            DataType::Decimal256(p, s) => i64::from(*p) - i64::from(*s),
            _ => return Err(self.unknown(types)),
        };
        Ok(match digits {
            // Rounding up may need one digit more.
            RoundingScale::Known(n) if n.max(0) < 38 - before => {
                DataType::Decimal128((before + 1 + n.max(0)) as u8, n.max(0) as i8)
            }
            // Only in stored plans of earlier releases: the binder now casts such an argument.
            RoundingScale::Known(_) | RoundingScale::ByRow => LEGACY_NUMERIC,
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
        self.result(
            types,
            if types.len() == 1 { RoundingScale::Known(0) } else { RoundingScale::ByRow },
        )
    }

    fn return_field_from_args(
        &self,
        args: ReturnFieldArgs<'_>,
    ) -> Result<arrow::datatypes::FieldRef> {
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
        let arrays =
            args.args.iter().map(|a| a.to_array(rows)).collect::<Result<Vec<ArrayRef>>>()?;
        let to = args.return_field.data_type();
        let external = |e| DataFusionError::External(Box::new(e));
        let array = if *to == DataType::Float64 {
            let values = assign(&arrays[0], &DataType::Float64).map_err(external)?;
            let rounded: Float64Array = values.as_primitive::<Float64Type>().unary(|v| {
                0.0 + match self.mode {
                    Rounding::HalfAwayFromZero => v.round_ties_even(),
                    Rounding::TowardZero => v.trunc(),
                    Rounding::Ceiling => v.ceil(),
                    Rounding::Floor => v.floor(),
                }
            });
            Arc::new(rounded) as ArrayRef
        } else {
            self.decimals(&arrays[0], arrays.get(1), to).map_err(external)?
        };
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?))
        } else {
            Ok(ColumnarValue::Array(array))
        }
    }
}

impl RoundFunction {
    fn decimals(
        &self,
        values: &ArrayRef,
        scales: Option<&ArrayRef>,
        to: &DataType,
    ) -> eddyline_types::Result<ArrayRef> {
        let (reader, scales) = (
            NumericReader::new(values)?,
            scales.map(|scales| assign(scales, &DataType::Int64)).transpose()?,
        );
        let scales = scales.as_ref().map(|scales| scales.as_primitive::<Int64Type>());
        let value = |row: usize| {
            let scale =
                scales.map_or(Some(0), |scales| scales.is_valid(row).then(|| scales.value(row)));
            scale
                .filter(|_| values.is_valid(row))
                .map(|scale| reader.get(row).round(scale, self.mode))
                .transpose()
        };
        numeric::collect((0..values.len()).map(value), to)
    }
}

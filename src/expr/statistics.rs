//! Variance and standard deviation from an exact count, sum and sum of squares, so retractions cause no rounding drift.

use crate::operators::numeric::{divide, multiply, root, subtract, whole};
use crate::pg_types::NUMERIC;
use arrow::array::{ArrayRef, AsArray, Decimal256Array};
use arrow::datatypes::{DataType, Decimal256Type, Int64Type, i256};
use arrow::error::ArrowError;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use std::sync::{Arc, LazyLock};

/// A variance or standard deviation aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VarianceKind {
    /// `var_samp`, `variance`.
    Variance,
    /// `var_pop`.
    PopulationVariance,
    /// `stddev`, `stddev_samp`.
    Deviation,
    /// `stddev_pop`.
    PopulationDeviation,
}

impl VarianceKind {
    const ALL: [VarianceKind; 4] =
        [VarianceKind::Variance, VarianceKind::PopulationVariance, VarianceKind::Deviation, VarianceKind::PopulationDeviation];

    /// The statistic that an aggregate function gives.
    pub fn of(aggregate: &str) -> Option<VarianceKind> {
        match aggregate {
            "var" | "var_samp" | "var_sample" => Some(VarianceKind::Variance),
            "var_pop" => Some(VarianceKind::PopulationVariance),
            "stddev" | "stddev_samp" => Some(VarianceKind::Deviation),
            "stddev_pop" => Some(VarianceKind::PopulationDeviation),
            _ => None,
        }
    }

    /// `function(count, sum, squares)`: a bigint and two of type NUMERIC.
    pub fn function(self) -> Arc<ScalarUDF> {
        static FUNCTIONS: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(|| {
            let function = |statistic| VarianceFunction { statistic, signature: Signature::any(3, Volatility::Immutable) };
            VarianceKind::ALL.into_iter().map(|s| Arc::new(ScalarUDF::from(function(s)))).collect()
        });
        FUNCTIONS[VarianceKind::ALL.iter().position(|s| *s == self).unwrap_or(0)].clone()
    }

    fn compute(self, count: i64, sum: i256, squares: i256) -> std::result::Result<Option<i256>, ArrowError> {
        let sample = matches!(self, VarianceKind::Variance | VarianceKind::Deviation);
        if count < if sample { 2 } else { 1 } {
            return Ok(None);
        }
        let spread = subtract(multiply(whole(count)?, squares)?, multiply(sum, sum)?)?;
        let divisor = multiply(whole(count)?, whole(if sample { count - 1 } else { count })?)?;
        if spread <= i256::ZERO {
            return Ok(Some(i256::ZERO));
        }
        match self {
            VarianceKind::Variance | VarianceKind::PopulationVariance => divide(spread, divisor).map(Some),
            VarianceKind::Deviation | VarianceKind::PopulationDeviation => root(spread, divisor).map(Some),
        }
    }
}

/// All functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    VarianceKind::ALL.into_iter().map(VarianceKind::function).collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct VarianceFunction {
    statistic: VarianceKind,
    signature: Signature,
}

impl ScalarUDFImpl for VarianceFunction {
    fn name(&self) -> &str {
        match self.statistic {
            VarianceKind::Variance => "eddy_variance",
            VarianceKind::PopulationVariance => "eddy_variance_pop",
            VarianceKind::Deviation => "eddy_deviation",
            VarianceKind::PopulationDeviation => "eddy_deviation_pop",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(NUMERIC)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = args.args.iter().map(|a| a.to_array(args.number_rows)).collect::<Result<Vec<ArrayRef>>>()?;
        let [count, sum, squares] = arrays.as_slice() else { return exec_err!("{} takes three sums", self.name()) };
        let (Some(count), Some(sum), Some(squares)) =
            (count.as_primitive_opt::<Int64Type>(), sum.as_primitive_opt::<Decimal256Type>(), squares.as_primitive_opt::<Decimal256Type>())
        else {
            return exec_err!("{} takes a count and two sums of type numeric", self.name());
        };
        let value = |((count, sum), squares): ((Option<i64>, Option<i256>), Option<i256>)| match (count, sum, squares) {
            (Some(count), Some(sum), Some(squares)) => self.statistic.compute(count, sum, squares),
            _ => Ok(None),
        };
        let all = count.iter().zip(sum).zip(squares).map(value).collect::<std::result::Result<Decimal256Array, _>>()?;
        Ok(ColumnarValue::Array(Arc::new(all.with_data_type(NUMERIC))))
    }
}

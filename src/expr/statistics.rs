//! Variance and standard deviation from an exact count, sum and sum of squares, so retractions
//! cause no rounding drift.

use crate::legacy;
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array};
use arrow::datatypes::{DataType, Decimal256Type, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use eddyline_types::numeric::{self, LEGACY_NUMERIC, NUMERIC, Numeric};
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
    const ALL: [VarianceKind; 4] = [
        VarianceKind::Variance,
        VarianceKind::PopulationVariance,
        VarianceKind::Deviation,
        VarianceKind::PopulationDeviation,
    ];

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
            let function = |statistic| VarianceFunction {
                statistic,
                signature: Signature::any(3, Volatility::Immutable),
            };
            VarianceKind::ALL.into_iter().map(|s| Arc::new(ScalarUDF::from(function(s)))).collect()
        });
        FUNCTIONS[VarianceKind::ALL.iter().position(|s| *s == self).unwrap_or(0)].clone()
    }

    fn is_root(self) -> bool {
        matches!(self, VarianceKind::Deviation | VarianceKind::PopulationDeviation)
    }

    fn degrees_of_freedom(self, count: i64) -> i64 {
        count - i64::from(matches!(self, VarianceKind::Variance | VarianceKind::Deviation))
    }

    fn compute(
        self,
        count: i64,
        sum: &Numeric,
        squares: &Numeric,
    ) -> eddyline_types::Result<Numeric> {
        let spread = squares.multiply(&count.into())?.subtract(&sum.multiply(sum)?)?;
        if spread.signum() <= 0 {
            return Ok(Numeric::ZERO);
        }
        let variance = spread
            .divide(&Numeric::from(count).multiply(&self.degrees_of_freedom(count).into())?)?;
        Ok(if self.is_root() && variance.is_finite() {
            variance.root_at(variance.scale())
        } else {
            variance
        })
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

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(if types.contains(&LEGACY_NUMERIC) { LEGACY_NUMERIC } else { NUMERIC })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = args
            .args
            .iter()
            .map(|a| a.to_array(args.number_rows))
            .collect::<Result<Vec<ArrayRef>>>()?;
        let [count, sum, squares] = arrays.as_slice() else {
            return exec_err!("{} takes three sums", self.name());
        };
        let Some(counts) = count.as_primitive_opt::<Int64Type>() else {
            return exec_err!("{} takes a count", self.name());
        };
        let kind = self.statistic;
        let is_defined = |row: usize| {
            arrays.iter().all(|array| array.is_valid(row))
                && kind.degrees_of_freedom(counts.value(row)) > 0
        };
        let rows = (0..counts.len()).map(|row| is_defined(row).then(|| (row, counts.value(row))));
        if let Some((sum, squares)) = sum
            .as_primitive_opt::<Decimal256Type>()
            .zip(squares.as_primitive_opt::<Decimal256Type>())
        {
            let value = |(row, count)| {
                legacy::arithmetic::variance(
                    count,
                    kind.degrees_of_freedom(count),
                    sum.value(row),
                    squares.value(row),
                    kind.is_root(),
                )
            };
            let all = rows
                .map(|row| row.map(value).transpose())
                .collect::<std::result::Result<Decimal256Array, _>>()?;
            return Ok(ColumnarValue::Array(Arc::new(all.with_data_type(LEGACY_NUMERIC))));
        }
        let Some((sum, squares)) = sum.as_binary_view_opt().zip(squares.as_binary_view_opt())
        else {
            return exec_err!("{} takes sums of type numeric", self.name());
        };
        let value =
            |(row, count)| kind.compute(count, &Numeric::at(sum, row), &Numeric::at(squares, row));
        let all = numeric::collect(rows.map(|row| row.map(value).transpose()), &NUMERIC);
        all.map(ColumnarValue::Array).map_err(|error| DataFusionError::External(Box::new(error)))
    }
}

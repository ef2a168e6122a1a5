//! Intervals compare by duration, with 24-hour days and 30-day months. `justify_interval`
//! normalizes equal intervals to one form.

use crate::operators::time;
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::scalar::ScalarValue;
use std::sync::{Arc, LazyLock};

const SPAN: DataType = DataType::Decimal128(38, 0);

static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::exact(
        vec![DataType::Interval(IntervalUnit::MonthDayNano)],
        Volatility::Immutable,
    );
    Arc::new(ScalarUDF::from(SpanFunction { signature }))
});

static JUSTIFY: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::exact(
        vec![DataType::Interval(IntervalUnit::MonthDayNano)],
        Volatility::Immutable,
    );
    Arc::new(ScalarUDF::from(JustifyFunction { signature }))
});

/// The functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    vec![FUNCTION.clone(), JUSTIFY.clone()]
}

/// Normalizes an interval for grouping and sorting.
pub fn justified(expr: Expr) -> Expr {
    JUSTIFY.call(vec![expr])
}

/// The nanoseconds of an interval, to compare.
pub fn span(expr: Expr) -> Expr {
    FUNCTION.call(vec![expr])
}

/// The interval in a call of [`span`] or [`justified`].
pub fn spanned(expr: &Expr) -> Option<&Expr> {
    if let Expr::ScalarFunction(call) = expr {
        call.args.first().filter(|_| call.func == *FUNCTION || call.func == *JUSTIFY)
    } else {
        None
    }
}

/// The microseconds of a literal that [`span`] or [`justified`] has given.
pub fn span_micros(value: &ScalarValue) -> Option<i64> {
    let nanos = match value {
        ScalarValue::Decimal128(nanos, ..) => (*nanos)?,
        ScalarValue::IntervalMonthDayNano(interval) => time::span((*interval)?),
        _ => return None,
    };
    i64::try_from(nanos / 1000).ok()
}

/// `eddy_span(interval)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SpanFunction {
    signature: Signature,
}

impl ScalarUDFImpl for SpanFunction {
    fn name(&self) -> &str {
        "eddy_span"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(SPAN)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = matches!(args.args.as_slice(), [ColumnarValue::Scalar(_)]);
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let values = arrays[0].as_primitive::<IntervalMonthDayNanoType>();
        let spans: Decimal128Array = (0..values.len())
            .map(|i| values.is_valid(i).then(|| time::span(values.value(i))))
            .collect();
        let spans: ArrayRef = Arc::new(spans.with_data_type(SPAN));
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&spans, 0)?))
        } else {
            Ok(ColumnarValue::Array(spans))
        }
    }
}

/// `justify_interval(interval)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct JustifyFunction {
    signature: Signature,
}

impl ScalarUDFImpl for JustifyFunction {
    fn name(&self) -> &str {
        "justify_interval"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types.first().cloned().unwrap_or(DataType::Interval(IntervalUnit::MonthDayNano)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = matches!(args.args.as_slice(), [ColumnarValue::Scalar(_)]);
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let values = arrays[0].as_primitive::<IntervalMonthDayNanoType>();
        let justified: ArrayRef =
            Arc::new(values.try_unary::<_, IntervalMonthDayNanoType, _>(time::justify)?);
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&justified, 0)?))
        } else {
            Ok(ColumnarValue::Array(justified))
        }
    }
}

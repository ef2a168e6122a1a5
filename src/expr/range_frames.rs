//! The extent of a bounded RANGE frame, so that a view recomputes only the rows near a change.
//!
//! Keys and distances are doubles, rounded outwards: looking at too many rows changes no result.

use crate::errors::from_datafusion;
use arrow::array::{ArrayRef, AsArray, Float64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{
    Expr, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::window::WindowExpr;
use eddyline_types::Result;
use eddyline_types::numeric;
use std::ops::RangeInclusive;
use std::sync::Arc;

const DAY_MICROS: f64 = 86_400e6;

/// The sort key and offsets of a bounded RANGE frame.
#[derive(Clone, Debug)]
pub(crate) struct RangeFrame {
    key: Arc<dyn PhysicalExpr>,
    /// The sum of the offsets that are literals.
    width: f64,
    /// For the others, the key at the bound.
    bounds: Vec<Arc<dyn PhysicalExpr>>,
}

fn distance(bound: &WindowFrameBound) -> Option<f64> {
    match bound {
        WindowFrameBound::CurrentRow => Some(0.0),
        WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) => match offset {
            ScalarValue::IntervalMonthDayNano(Some(span)) => Some(
                (f64::from(span.months).abs() * 31.0 + f64::from(span.days).abs()) * DAY_MICROS
                    + (span.nanoseconds as f64 / 1e3).abs(),
            ),
            number if number.data_type().is_numeric() => {
                f64::try_from(number.cast_to(&DataType::Float64).ok()?).ok()
            }
            _ => None,
        },
    }
}

/// `None` if the type has no numeric distance.
fn doubles(
    expr: &Arc<dyn PhysicalExpr>,
    rows: &RecordBatch,
) -> Result<Option<(Float64Array, DataType)>> {
    let values: ArrayRef = expr
        .evaluate(rows)
        .and_then(|values| values.into_array(rows.num_rows()))
        .map_err(from_datafusion)?;
    let numbers = match values.data_type() {
        DataType::Timestamp(..) | DataType::Date32 => cast(&values, &DataType::Int64)?,
        &numeric::NUMERIC => Arc::new(numeric::approximate(&values)?),
        of if of.is_numeric() => values.clone(),
        _ => return Ok(None),
    };
    Ok(Some((
        cast(&numbers, &DataType::Float64)?.as_primitive::<Float64Type>().clone(),
        values.data_type().clone(),
    )))
}

impl RangeFrame {
    /// `None`: the call has another frame, or looks beyond it.
    pub fn of(logical: &Expr, compiled: &dyn WindowExpr) -> Option<Self> {
        let Expr::WindowFunction(call) = logical else { return None };
        if call.fun.name() == "eddy_frame" {
            let words: Vec<&str> =
                call.params.args.get(1)?.as_literal()?.try_as_str()??.split(' ').collect();
            let [function, "range", start, end, ..] = words[..] else { return None };
            if [start, end].contains(&"unbounded") || matches!(function, "lag" | "lead" | "ntile") {
                return None;
            }
            let args = compiled.expressions();
            let bounds = [start, end]
                .into_iter()
                .zip(args.get(2..4)?)
                .filter(|(kind, _)| *kind != "current");
            return Some(RangeFrame {
                key: args.get(4)?.clone(),
                width: 0.0,
                bounds: bounds.map(|(_, bound)| bound.clone()).collect(),
            });
        }
        let is_aggregate = matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_));
        let frame = &call.params.window_frame;
        if frame.units != WindowFrameUnits::Range
            || !(is_aggregate || call.fun.name().ends_with("_value"))
        {
            return None;
        }
        let width = distance(&frame.start_bound)? + distance(&frame.end_bound)?;
        Some(RangeFrame {
            key: compiled.order_by().first()?.expr.clone(),
            width,
            bounds: Vec::new(),
        })
    }

    /// The keys of some rows.
    pub fn keys(&self, rows: &RecordBatch) -> Result<Option<Float64Array>> {
        Ok(doubles(&self.key, rows)?.map(|(keys, _)| keys))
    }

    /// The key range of all frames that contain a changed row; `None` if unknown. Rows with a NULL
    /// key are only in each other's frames.
    pub fn around(&self, changed: &RecordBatch) -> Result<Option<RangeInclusive<f64>>> {
        let Some((keys, of)) = doubles(&self.key, changed)? else { return Ok(None) };
        let mut width = self.width;
        for bound in &self.bounds {
            let Some((bounds, _)) = doubles(bound, changed)?.filter(|(_, own)| *own == of) else {
                return Ok(None);
            };
            width += keys
                .iter()
                .zip(&bounds)
                .filter_map(|(key, bound)| Some((key? - bound?).abs()))
                .fold(0.0, f64::max);
        }
        // Months and days vary in length.
        width += match of {
            DataType::Timestamp(..) if width > DAY_MICROS / 2.0 => width / 8.0 + DAY_MICROS,
            DataType::Date32 => width / 8.0 + 1.0,
            DataType::Float32 => return Ok(None),
            _ => 0.0,
        };
        let (low, high) =
            keys.iter().flatten().fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), key| {
                (low.min(key), high.max(key))
            });
        let rounding = if low <= high { (low.abs().max(high.abs()) + width) * 1e-12 } else { 0.0 };
        let is_finite = width.is_finite() && keys.iter().flatten().all(f64::is_finite);
        Ok(is_finite.then_some(low - width - rounding..=high + width + rounding))
    }
}

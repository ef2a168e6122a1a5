//! The window functions behind sessions and ASOF JOIN.
//!
//! `eddy_session(time, gap, is_end)` over ascending times gives the start or the end of each row's
//! session. `eddy_asof(value, is_left)` over the union of a join's sides gives the value of the
//! last row that is not a left one.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, UInt32Array, new_empty_array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Expr, PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl,
};
use std::sync::Arc;

const SESSION: &str = "eddy_session";
/// The name of [`as_of`].
pub const AS_OF: &str = "eddy_asof";

/// `eddy_session`.
pub fn session() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(TimeFrame {
        name: SESSION,
        signature: Signature::any(3, Volatility::Immutable),
    }))
}

/// `eddy_asof`.
pub fn as_of() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(TimeFrame {
        name: AS_OF,
        signature: Signature::any(2, Volatility::Immutable),
    }))
}

/// The time and the gap, if the expression is a call of `eddy_session`.
pub fn session_of(call: &Expr) -> Option<(&Expr, i64)> {
    let Expr::WindowFunction(function) = call else { return None };
    match function.params.args.as_slice() {
        [time, Expr::Literal(ScalarValue::Int64(Some(gap)), _), _]
            if function.fun.name() == SESSION =>
        {
            Some((time, *gap))
        }
        _ => None,
    }
}

/// Whether values of a type can have a watermark.
pub fn is_time(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Timestamp(..)
            | DataType::Date32
            | DataType::Int16
            | DataType::Int32
            | DataType::Int64
    )
}

/// `-infinity` and `infinity` of a type as [`integers`], if it has them.
pub fn infinities(data_type: &DataType) -> Option<[i64; 2]> {
    match data_type {
        DataType::Timestamp(..) => Some([i64::MIN, i64::MAX]),
        DataType::Date32 => Some([i32::MIN.into(), i32::MAX.into()]),
        _ => None,
    }
}

/// Times as the integers that they are stored as.
pub fn integers(times: &ArrayRef) -> Result<Int64Array, ArrowError> {
    Ok(cast(times, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// The inverse of [`integers`]. Out-of-range values become NULL.
pub fn times(integers: &Int64Array, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    match data_type {
        DataType::Date32 => cast(&cast(integers, &DataType::Int32)?, data_type),
        _ => cast(integers, data_type),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TimeFrame {
    name: &'static str,
    signature: Signature,
}

impl WindowUDFImpl for TimeFrame {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(
        &self,
        _: PartitionEvaluatorArgs,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        let value = args
            .get_input_field(0)
            .ok_or_else(|| internal_datafusion_err!("malformed call of {}", self.name))?;
        Ok(Arc::new(Field::new(args.name(), value.data_type().clone(), true)))
    }
}

impl PartitionEvaluator for TimeFrame {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        match values {
            [value, ..] if rows == 0 => Ok(new_empty_array(value.data_type())),
            [time, gap, is_end] => {
                let infinite = infinities(time.data_type());
                let bounds = session_bounds(
                    &integers(time)?,
                    integers(gap)?.value(0),
                    is_end.as_boolean().value(0),
                    infinite,
                );
                Ok(times(&bounds, time.data_type())?)
            }
            [value, is_left] => {
                let last_right = |last: &mut Option<u32>, (is_left, row): (bool, u32)| {
                    *last = if is_left { *last } else { Some(row) };
                    Some(*last)
                };
                let matches: UInt32Array =
                    is_left.as_boolean().values().iter().zip(0..).scan(None, last_right).collect();
                Ok(take(value, &matches, None)?)
            }
            _ => Err(internal_datafusion_err!("malformed call of {}", self.name)),
        }
    }
}

/// A session ends one gap after its last row, and a row at that very time starts the next one. An
/// infinite time stays infinite.
fn session_bounds(
    times: &Int64Array,
    gap: i64,
    is_end: bool,
    infinite: Option<[i64; 2]>,
) -> Int64Array {
    let times: Vec<Option<i64>> = times.iter().collect();
    let sessions = times.chunk_by(|a, b| a.zip(*b).is_some_and(|(a, b)| b < a.saturating_add(gap)));
    let end = |last: i64| {
        if infinite.is_some_and(|infinite| infinite.contains(&last)) {
            last
        } else {
            last.saturating_add(gap)
        }
    };
    let bound = |rows: &[Option<i64>]| if is_end { rows[rows.len() - 1].map(end) } else { rows[0] };
    sessions.flat_map(|rows| std::iter::repeat_n(bound(rows), rows.len())).collect()
}

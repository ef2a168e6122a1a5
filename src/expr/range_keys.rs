//! Sort keys with which DataFusion finds the right RANGE frames.
//!
//! Where a key plus an offset overflows, DataFusion takes the edge of the partition for the bound,
//! and so includes NULLs or distant rows. That happens near the ends of `bigint`, for an infinite
//! time, and beyond chrono's last year. Stored plans keep the written key: calls are rewritten just
//! before they are compiled.

use crate::walk::WalkPlan;
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, Projection, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility, Window, WindowFrame, WindowFrameBound, WindowFrameUnits,
    lit, when,
};
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use datafusion::physical_planner::create_window_expr;
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

const DAY: i128 = 86_400_000_000;
/// chrono's calendar covers this many microseconds on both sides of 1970.
const CALENDAR: i128 = 260_000 * 365 * DAY;
const WIDE: DataType = DataType::Decimal128(38, 0);
/// Further from every time than any offset reaches.
const WIDE_INFINITY: i128 = 1 << 100;

/// How the key is represented, so that no offset makes it overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum KeyForm {
    /// An integer, in 128 bits.
    Integer,
    /// A time, as microseconds in 128 bits.
    Micros,
    /// A time to which months are added, which needs the calendar. No offset is longer than `reach`
    /// microseconds.
    Calendar { reach: i128 },
}

/// The finite time that stands for infinity in [`KeyForm::Calendar`], or the error for one that an
/// offset would take out of the calendar.
fn within_calendar(micros: i64, reach: i128) -> Result<i64> {
    // With a very long offset, a stand-in would leave no room for ordinary times.
    let infinity = (reach < CALENDAR / 8).then_some(CALENDAR - reach);
    match (micros, infinity) {
        (i64::MIN | i64::MAX, Some(infinity)) => Ok(infinity as i64 * micros.signum()),
        _ if i128::from(micros).abs() + reach < infinity.unwrap_or(CALENDAR) => Ok(micros),
        _ => {
            let error = Error::user(
                SqlState::DATETIME_OVERFLOW,
                "timestamp out of range for a RANGE offset in months or years",
            );
            Err(DataFusionError::External(Box::new(error.with_hint("Give the offset in days."))))
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RangeKeyFunction {
    form: KeyForm,
    signature: Signature,
}

impl ScalarUDFImpl for RangeKeyFunction {
    fn name(&self) -> &str {
        "eddy_range_key"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(if matches!(self.form, KeyForm::Calendar { .. }) { types[0].clone() } else { WIDE })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let keys = args.args[0].to_array(args.number_rows)?;
        let numbers = cast(&keys, &DataType::Int64)?;
        let numbers = numbers.as_primitive::<Int64Type>();
        let wide = |key: i64| match (self.form, key) {
            (KeyForm::Micros, i64::MIN | i64::MAX) => WIDE_INFINITY * i128::from(key.signum()),
            _ => i128::from(key),
        };
        Ok(ColumnarValue::Array(match self.form {
            KeyForm::Calendar { reach } => cast(
                &numbers.try_unary::<_, Int64Type, _>(|key| within_calendar(key, reach))?,
                keys.data_type(),
            )?,
            KeyForm::Integer | KeyForm::Micros => {
                Arc::new(numbers.unary::<_, Decimal128Type>(wide).with_data_type(WIDE))
            }
        }))
    }
}

fn offset(bound: &WindowFrameBound) -> Option<&ScalarValue> {
    match bound {
        WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) => {
            Some(offset).filter(|offset| !offset.is_null())
        }
        WindowFrameBound::CurrentRow => None,
    }
}

fn range_offsets(call: &WindowFunction) -> impl Iterator<Item = &ScalarValue> {
    let frame = &call.params.window_frame;
    [&frame.start_bound, &frame.end_bound]
        .into_iter()
        .filter(|_| frame.units == WindowFrameUnits::Range)
        .filter_map(offset)
}

/// The months of an offset, and the rest of it in the unit of the key.
fn months_and_rest(offset: &ScalarValue) -> Result<(i128, i128)> {
    Ok(match offset {
        ScalarValue::IntervalMonthDayNano(Some(span)) => {
            (span.months.into(), i128::from(span.days) * DAY + i128::from(span.nanoseconds / 1000))
        }
        number => (0, i64::try_from(number.cast_to(&DataType::Int64)?)?.into()),
    })
}

/// The form for calls that share their sort key; `None` if the key can stay.
fn key_form(calls: &[&WindowFunction], input: &DFSchema) -> Result<Option<KeyForm>> {
    let Some(key) = calls
        .iter()
        .find(|call| range_offsets(call).next().is_some())
        .and_then(|call| call.params.order_by.first())
    else {
        return Ok(None);
    };
    Ok(match key.expr.get_type(input)? {
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            let spans = calls
                .iter()
                .flat_map(|call| range_offsets(call))
                .map(months_and_rest)
                .collect::<Result<Vec<_>>>()?;
            let reach = spans
                .iter()
                .map(|(months, rest)| months.abs() * 31 * DAY + rest.abs())
                .max()
                .unwrap_or(0);
            Some(if spans.iter().all(|(months, _)| *months == 0) {
                KeyForm::Micros
            } else {
                KeyForm::Calendar { reach }
            })
        }
        ty => ty.is_signed_integer().then_some(KeyForm::Integer),
    })
}

/// The call with each offset of its RANGE frame replaced.
fn with_offsets(
    call: &WindowFunction,
    replace: &dyn Fn(&WindowFrameBound, &ScalarValue) -> Result<WindowFrameBound>,
) -> Result<Expr> {
    let mut call = call.clone();
    let frame = &mut call.params.window_frame;
    if frame.units == WindowFrameUnits::Range {
        let bound = |bound: &WindowFrameBound| {
            offset(bound).map_or_else(|| Ok(bound.clone()), |offset| replace(bound, offset))
        };
        *frame = WindowFrame::new_bounds(
            frame.units,
            bound(&frame.start_bound)?,
            bound(&frame.end_bound)?,
        );
    }
    Ok(call.into())
}

/// A call over the key in its new form.
struct RewrittenCall {
    call: Expr,
    /// If the frame excludes the current row: the condition that a time is infinite, and the call
    /// for such rows. An offset does not move infinity, but it moves the stand-in.
    at_infinity: Option<(Expr, Expr)>,
}

fn rewritten(call: &WindowFunction, form: KeyForm) -> Result<RewrittenCall> {
    let mut call = call.clone();
    let function = ScalarUDF::from(RangeKeyFunction {
        form,
        signature: Signature::any(1, Volatility::Immutable),
    });
    let Some(sort) = call.params.order_by.first_mut() else {
        return Ok(RewrittenCall { call: call.into(), at_infinity: None });
    };
    let key = std::mem::take(&mut sort.expr);
    sort.expr = function.call(vec![key.clone()]);
    let frame = &call.params.window_frame;
    let excludes_row = frame.units == WindowFrameUnits::Range
        && (matches!(frame.start_bound, WindowFrameBound::Following(_))
            || matches!(frame.end_bound, WindowFrameBound::Preceding(_)));
    let mut at_infinity = None;
    if excludes_row && form != KeyForm::Integer {
        let micros = datafusion::logical_expr::cast(key, DataType::Int64);
        let is_infinite = micros.clone().eq(lit(i64::MIN)).or(micros.eq(lit(i64::MAX)));
        at_infinity =
            Some((is_infinite, with_offsets(&call, &|_, _| Ok(WindowFrameBound::CurrentRow))?));
    }
    let call = with_offsets(&call, &|bound, offset| {
        let wide = ScalarValue::Decimal128(Some(months_and_rest(offset)?.1), 38, 0);
        Ok(match (form, bound) {
            (KeyForm::Calendar { .. }, _) => bound.clone(),
            (_, WindowFrameBound::Preceding(_)) => WindowFrameBound::Preceding(wide),
            _ => WindowFrameBound::Following(wide),
        })
    })?;
    Ok(RewrittenCall { call, at_infinity })
}

fn window_call(expr: &Expr) -> Option<&WindowFunction> {
    match expr {
        Expr::Alias(alias) => window_call(&alias.expr),
        Expr::WindowFunction(call) => Some(call),
        _ => None,
    }
}

/// Rewrites the window nodes of an optimised plan.
pub fn with_range_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.map_all_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let calls: Vec<&WindowFunction> =
            window.window_expr.iter().filter_map(window_call).collect();
        let Some(form) = key_form(&calls, window.input.schema())? else {
            return Ok(Transformed::no(node));
        };
        let mut outputs: Vec<Expr> =
            window.input.schema().columns().into_iter().map(Expr::Column).collect();
        let mut computed = Vec::new();
        let mut compute = |call: Expr| {
            let name = format!("eddy_range_call_{}", computed.len());
            computed.push(call.alias(&name));
            Expr::Column(Column::new_unqualified(name))
        };
        for (call, field) in calls.iter().zip(&window.schema.fields()[outputs.len()..]) {
            let RewrittenCall { call, at_infinity } = rewritten(call, form)?;
            let value = match at_infinity {
                Some((is_infinite, other)) => {
                    when(is_infinite, compute(other)).otherwise(compute(call))?
                }
                None => compute(call),
            };
            outputs.push(value.alias(field.name()));
        }
        let input = LogicalPlan::Window(Window::try_new(computed, window.input.clone())?);
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(
            outputs,
            Arc::new(input),
        )?)))
    });
    Ok(done?.data)
}

/// A window function call that is given one whole partition at a time, in its order.
#[derive(Clone, Debug)]
pub(crate) struct PartitionCall {
    /// The call as it is written, for its keys and types.
    pub written: Arc<dyn WindowExpr>,
    call: Arc<dyn WindowExpr>,
    at_infinity: Option<(Arc<dyn PhysicalExpr>, Arc<dyn WindowExpr>)>,
}

impl PartitionCall {
    pub fn new(expr: &Expr, input: &DFSchema) -> Result<Self> {
        let (props, context) = (ExecutionProps::new(), PhysicalPlanningContext::default());
        let compile = |call: &Expr| create_window_expr(call, input, &props, &context);
        let written = compile(expr)?;
        let form = key_form(window_call(expr).as_slice(), input)?;
        let Some((call, form)) = window_call(expr).zip(form) else {
            return Ok(PartitionCall { call: written.clone(), written, at_infinity: None });
        };
        let RewrittenCall { call, at_infinity } = rewritten(call, form)?;
        let at_infinity = match at_infinity {
            Some((is_infinite, other)) => Some((
                create_physical_expr(&is_infinite, input, &props, &context)?,
                compile(&other)?,
            )),
            None => None,
        };
        Ok(PartitionCall { written, call: compile(&call)?, at_infinity })
    }

    /// One value for each row.
    pub fn evaluate(&self, partition: &RecordBatch) -> Result<ArrayRef> {
        let values = self.call.evaluate(partition)?;
        let Some((is_infinite, other)) = &self.at_infinity else { return Ok(values) };
        let is_infinite = is_infinite.evaluate(partition)?.into_array(partition.num_rows())?;
        if is_infinite.as_boolean().true_count() == 0 {
            return Ok(values);
        }
        Ok(arrow::compute::kernels::zip::zip(
            is_infinite.as_boolean(),
            &other.evaluate(partition)?,
            &values,
        )?)
    }
}

//! Any window function over any frame: EXCLUDE, RANGE offsets of every type, offsets that vary by
//! row, aggregates without retraction.
//!
//! A frame that only grows is accumulated once. Any other frame is aggregated anew for each row, so
//! the binder prefers DataFusion's evaluators.

use crate::registry;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, make_comparator, new_empty_array};
use arrow::compute::{SortOptions, filter, partition};
use arrow::datatypes::{Field, FieldRef, Int64Type, Schema};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Expr, PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl, lit,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateExprBuilder;
use datafusion::physical_expr::expressions::Column;
use eddyline_types::{Error, SqlState};
use std::ops::Range;
use std::sync::Arc;

/// The window function `eddy_frame`, whose arguments [`FrameCall::into_arguments`] lays out.
pub fn function() -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(FrameFunction {
        signature: Signature::variadic_any(Volatility::Immutable),
    }))
}

/// A call of `eddy_frame`. Its keywords and argument order are part of stored plans.
#[derive(Debug)]
pub struct FrameCall<'a> {
    /// A NULL of the result type.
    pub result: Expr,
    /// An aggregate, `first_value`, `last_value`, `nth_value`, `lag`, `lead` or `ntile`.
    pub function: &'a str,
    /// `rows`, `range` or `groups`.
    pub units: &'a str,
    /// Start and end: `unbounded`, `current`, `preceding` or `following`, with a count. For RANGE
    /// the value is the key at the bound.
    pub bounds: [(&'a str, Expr); 2],
    /// What is excluded: `others` (nothing), `row`, `group` or `ties`.
    pub exclude: &'a str,
    /// Equal for peers; for RANGE with an offset, the sort key.
    pub key: Expr,
    /// The order of the key.
    pub order: SortOptions,
    /// FILTER.
    pub filter: Expr,
    /// The function's own arguments.
    pub args: Vec<Expr>,
}

impl FrameCall<'_> {
    /// The arguments of `eddy_frame`.
    pub fn into_arguments(self) -> Vec<Expr> {
        let FrameCall {
            result,
            function,
            units,
            bounds: [(start, from), (end, to)],
            exclude,
            key,
            order,
            filter,
            args,
        } = self;
        let words = format!(
            "{function} {units} {start} {end} {exclude} {} {}",
            order.descending, order.nulls_first
        );
        [result, lit(words), from, to, key, filter].into_iter().chain(args).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FrameFunction {
    signature: Signature,
}

impl WindowUDFImpl for FrameFunction {
    fn name(&self) -> &str {
        "eddy_frame"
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
        Ok(Arc::new(Field::new(
            args.name(),
            args.get_input_field(0).ok_or_else(malformed)?.data_type().clone(),
            true,
        )))
    }
}

fn malformed() -> DataFusionError {
    internal_datafusion_err!("malformed call of eddy_frame")
}

fn invalid(state: &'static str, message: &str) -> DataFusionError {
    DataFusionError::External(Box::new(Error::user(SqlState(state), message)))
}

fn integer(values: &ArrayRef, row: usize) -> Option<i64> {
    values
        .as_primitive_opt::<Int64Type>()
        .filter(|values| values.is_valid(row))
        .map(|values| values.value(row))
}

/// The rows of a frame: before the excluded ones, the current row if it stays, and after them.
type FrameRanges = [Range<usize>; 3];

struct SortedPartition<'a> {
    key: &'a ArrayRef,
    order: SortOptions,
    groups: Vec<Range<usize>>,
}

impl SortedPartition<'_> {
    /// Each row with the number of its peer group.
    fn rows(&self) -> impl Iterator<Item = (usize, usize)> {
        self.groups
            .iter()
            .enumerate()
            .flat_map(|(group, rows)| rows.clone().map(move |row| (row, group)))
    }

    /// For each row, the start or the exclusive end of its frame.
    fn bounds(
        &self,
        units: &str,
        kind: &str,
        values: &ArrayRef,
        is_end: bool,
    ) -> Result<Vec<usize>> {
        let size = self.key.len();
        let start_of = |group: usize| self.groups.get(group).map_or(size, |rows| rows.start);
        if kind == "unbounded" {
            return Ok(vec![if is_end { size } else { 0 }; size]);
        }
        if units == "range" && kind != "current" {
            let compare = make_comparator(self.key, values, self.order)?;
            let is_before = |other: usize, row: usize| {
                if is_end { compare(other, row).is_le() } else { compare(other, row).is_lt() }
            };
            return Ok((0..size)
                .map(|row| start_of(self.groups.partition_point(|rows| is_before(rows.start, row))))
                .collect());
        }
        let count =
            integer(values, 0).ok_or_else(|| invalid("22004", "frame offset must not be null"))?;
        let count = usize::try_from(count)
            .map_err(|_| invalid("22013", "frame offset must not be negative"))?
            .min(size);
        let moved = |from: usize| match from + usize::from(is_end) {
            from if kind == "preceding" => from.saturating_sub(count),
            from => from + count,
        };
        Ok(self
            .rows()
            .map(
                |(row, group)| {
                    if units == "rows" { moved(row).min(size) } else { start_of(moved(group)) }
                },
            )
            .collect())
    }

    fn frames(&self, starts: &[usize], ends: &[usize], exclude: &str) -> Vec<FrameRanges> {
        let frame = |(row, group): (usize, usize)| {
            let (start, end) = (starts[row], ends[row].max(starts[row]));
            let gap = match exclude {
                "others" => end..end,
                "row" => row..row + 1,
                _ => self.groups[group].clone(),
            };
            let stays = exclude == "ties" && (start..end).contains(&row);
            [
                start..gap.start.clamp(start, end),
                row..row + usize::from(stays),
                gap.end.clamp(start, end)..end,
            ]
        };
        self.rows().map(frame).collect()
    }
}

impl PartitionEvaluator for FrameFunction {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let [result, words, from, to, key, mask, args @ ..] = values else {
            return Err(malformed());
        };
        if rows == 0 {
            return Ok(new_empty_array(result.data_type()));
        }
        let words: Vec<&str> = words.as_string::<i32>().value(0).split(' ').collect();
        let [function, units, start, end, exclude, descending, nulls_first] = words[..] else {
            return Err(malformed());
        };
        let order =
            SortOptions { descending: descending == "true", nulls_first: nulls_first == "true" };
        let sorted =
            SortedPartition { key, order, groups: partition(std::slice::from_ref(key))?.ranges() };
        let frames = sorted.frames(
            &sorted.bounds(units, start, from, false)?,
            &sorted.bounds(units, end, to, true)?,
            exclude,
        );
        match function {
            "ntile" => tiles(integer(&args[0], 0), rows),
            "first_value" | "last_value" | "nth_value" | "lag" | "lead" => {
                pick(function, args, result, &frames)
            }
            _ => aggregate(function, args, mask, &frames),
        }
    }
}

fn tiles(count: Option<i64>, rows: usize) -> Result<ArrayRef> {
    if count.is_some_and(|count| count <= 0) {
        return Err(invalid("22014", "argument of ntile must be greater than zero"));
    }
    let tile = |row: i64| {
        let (size, larger) = (rows as i64 / count?, rows as i64 % count?);
        Some(1 + if row < larger * (size + 1) { row / (size + 1) } else { (row - larger) / size })
    };
    Ok(Arc::new((0..rows as i64).map(tile).collect::<Int64Array>()))
}

/// The functions that return the value of another row.
fn pick(
    function: &str,
    args: &[ArrayRef],
    nulls: &ArrayRef,
    frames: &[FrameRanges],
) -> Result<ArrayRef> {
    let sources: [&dyn Array; 3] = [&args[0], args.get(2).unwrap_or(nulls), nulls];
    let source = |(row, frame): (usize, &FrameRanges)| {
        let Some(number) = args.get(1).map_or(Some(1), |numbers| integer(numbers, row)) else {
            return Ok((2, row));
        };
        let mut inside = frame.iter().cloned().flatten();
        let found = match function {
            "lag" => row.checked_sub_signed(number as isize),
            "lead" => row.checked_add_signed(number as isize),
            "last_value" => inside.next_back(),
            _ if number <= 0 => {
                return Err(invalid("22016", "argument of nth_value must be greater than zero"));
            }
            _ => inside.nth(number as usize - 1),
        };
        Ok(found.filter(|at| *at < frames.len()).map_or((1, row), |at| (0, at)))
    };
    Ok(arrow::compute::interleave(
        &sources,
        &frames.iter().enumerate().map(source).collect::<Result<Vec<_>>>()?,
    )?)
}

fn aggregate(
    name: &str,
    args: &[ArrayRef],
    mask: &ArrayRef,
    frames: &[FrameRanges],
) -> Result<ArrayRef> {
    let schema = Schema::new(
        args.iter()
            .map(|arg| Field::new("value", arg.data_type().clone(), true))
            .collect::<Vec<_>>(),
    );
    let columns = (0..args.len())
        .map(|at| Arc::new(Column::new("value", at)) as Arc<dyn PhysicalExpr>)
        .collect();
    let call = AggregateExprBuilder::new(registry::aggregate(name).ok_or_else(malformed)?, columns);
    let call = call.schema(Arc::new(schema)).alias(name).build()?;
    let mut accumulator = call.create_accumulator()?;
    // The rows in the accumulator, if they are contiguous.
    let mut held: Option<Range<usize>> = None;
    let mut results = Vec::with_capacity(frames.len());
    let mut result_bytes = 0;
    for frame in frames {
        let mut missing = frame.clone();
        match held {
            Some(rows) if rows.start == frame[0].start && rows.end <= frame[0].end => {
                missing[0].start = rows.end
            }
            _ => accumulator = call.create_accumulator()?,
        }
        for rows in missing.iter().filter(|rows| !rows.is_empty()) {
            let mask = mask.as_boolean().slice(rows.start, rows.len());
            let values =
                args.iter().map(|arg| Ok(filter(&arg.slice(rows.start, rows.len()), &mask)?));
            accumulator.update_batch(&values.collect::<Result<Vec<_>>>()?)?;
        }
        held = frame[1..].iter().all(Range::is_empty).then(|| frame[0].clone());
        let result = accumulator.evaluate()?;
        crate::window_limit::count_result(&mut result_bytes, &result, 1)?;
        results.push(result);
    }
    ScalarValue::iter_to_array(results)
}

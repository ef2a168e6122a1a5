//! The watermark of every column of a plan, and the state that each makes obsolete.
//!
//! A column has a watermark if no row below it will be inserted into or retracted from the plan's
//! output. That holds whatever the operator emits, and is all that closing and cleaning rely on.

use super::filter::FilterKind;
use super::monotone::steps;
use crate::stream::ordered::PartitionOrder;
use crate::stream::plan::{StreamOp, StreamPlan};
use eddyline_expr::encode::{decode, positional_schema};
use eddyline_expr::time_frames::is_time;
use eddyline_protocol::plan::{Expr, RetainedRows, TimeBound, TimeStep};

/// One for each column.
pub(crate) type ColumnBounds = Vec<Option<TimeBound>>;

/// The bound below which rows of a state table expire.
pub(crate) struct StateBound {
    /// Which side of a join.
    pub side: usize,
    /// In the state table.
    pub column: usize,
    pub bound: TimeBound,
    pub spared: Option<(Vec<usize>, RetainedRows)>,
}

/// The watermarks of a plan's columns.
pub(crate) fn watermarks(plan: &StreamPlan) -> ColumnBounds {
    let inputs: Vec<ColumnBounds> = plan.inputs.iter().map(watermarks).collect();
    let mut bounds = match plan.op.description() {
        _ if inputs.iter().flatten().all(Option::is_none)
            && !matches!(plan.op, StreamOp::Watermarks(_)) =>
        {
            Vec::new()
        }
        Some(own) => own.watermarks(plan, &inputs),
        None => derived(plan, &inputs),
    };
    bounds.resize(plan.schema.len(), None);
    bounds
}

/// The watermarks of the time-typed columns, by position.
pub(crate) fn time_bounds(plan: &StreamPlan) -> Vec<(usize, TimeBound)> {
    let bounds = watermarks(plan).into_iter().enumerate();
    bounds
        .filter_map(|(at, bound)| Some((at, bound?)))
        .filter(|(at, _)| is_time(plan.schema[*at].data_type()))
        .collect()
}

/// Those of some columns that pass through.
pub(crate) fn picked(input: &ColumnBounds, columns: &[usize]) -> ColumnBounds {
    columns.iter().map(|at| input.get(*at).cloned().flatten()).collect()
}

/// A change reaches the rows of its own partition, and those at or after its time.
pub(crate) fn within_partitions(
    plan: &StreamPlan,
    input: &ColumnBounds,
    rows: &PartitionOrder,
    time: Option<usize>,
) -> ColumnBounds {
    let passes = |at: &usize| rows.partition.contains(at) || time == Some(*at);
    (0..plan.schema.len())
        .map(|at| input.get(at).cloned().flatten().filter(|_| passes(&at)))
        .collect()
}

/// Rows are buffered by one column, so only watermarks derived from that column remain valid.
pub(crate) fn held(bounds: &ColumnBounds, by: usize) -> ColumnBounds {
    bounds
        .iter()
        .map(|bound| bound.clone().filter(|bound| follows(bound, bounds[by].as_ref())))
        .collect()
}

fn derived(plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
    let (input, first) = (&plan.inputs[0], &inputs[0]);
    let computed = |expr: &Expr| {
        let (column, steps) =
            steps(&decode(&expr.bytes).ok()?, &positional_schema(&input.arrow_schema()).ok()?)?;
        Some(first[column].clone()?.then(&steps))
    };
    match &plan.op {
        StreamOp::Agg { group, closes: Some(by), .. } => held(&picked(first, group), *by),
        StreamOp::Filter { .. } | StreamOp::Exchange { .. } => first.clone(),
        StreamOp::Select { columns }
        | StreamOp::Agg { group: columns, .. }
        | StreamOp::GroupAgg { group: columns, .. } => picked(first, columns),
        StreamOp::Project { exprs } => exprs.iter().map(computed).collect(),
        StreamOp::Expand { lists } => {
            let is_common =
                |at: usize, expr: &Expr| lists.iter().all(|list| list[at].bytes == expr.bytes);
            lists
                .iter()
                .take(1)
                .flatten()
                .enumerate()
                .map(|(at, expr)| computed(expr).filter(|_| is_common(at, expr)))
                .collect()
        }
        StreamOp::Unnest(unnest) => {
            picked(first, &unnest.columns.iter().map(|(at, _)| *at).collect::<Vec<_>>())
        }
        StreamOp::Union => (0..plan.schema.len())
            .map(|at| {
                inputs.iter().map(|input| input[at].clone()).reduce(|a, b| Some(a?.and(b?)))?
            })
            .collect(),
        StreamOp::Window { rows, reach, .. } => {
            let mut bounds = within_partitions(plan, first, rows, None);
            if let Some((time, bound)) =
                time_column(rows, input).and_then(|time| Some((time, first[time].clone()?)))
            {
                let own =
                    reach.ahead.filter(|ahead| ahead.rows == 0).map(|ahead| (time, -ahead.time));
                for (at, shift) in reach.finality.iter().copied().chain(own) {
                    bounds[at] = Some(bound.clone().then(&[TimeStep::Shift(shift)]));
                }
            }
            bounds
        }
        _ => Vec::new(),
    }
}

/// Whether a column with the watermark `bound` is a rising function of one with the watermark
/// `base`.
pub(crate) fn follows(bound: &TimeBound, base: Option<&TimeBound>) -> bool {
    let Some(base) = base.filter(|base| base.0.len() == bound.0.len()) else { return false };
    let rests: Vec<_> = bound
        .0
        .iter()
        .zip(&base.0)
        .map(|(a, b)| a.steps.strip_prefix(&b.steps[..]).filter(|_| a.origin == b.origin))
        .collect();
    rests.iter().all(|rest| rest.is_some() && *rest == rests[0])
}

/// The column by which rows are in ascending time. A NULL that sorts first would come before rows
/// that are final.
pub(crate) fn time_column(rows: &PartitionOrder, input: &StreamPlan) -> Option<usize> {
    let first = rows.order.first().filter(|key| !key.descending)?;
    (!first.nulls_first || !input.schema[first.column].is_nullable()).then_some(first.column)
}

/// The column by which the top operator of a plan holds rows until they are final, and its
/// watermark in the input.
pub(crate) fn closing_bound(plan: &StreamPlan) -> Option<(usize, TimeBound)> {
    let (column, input) = match &plan.op {
        StreamOp::Agg { group, closes, .. } => (*closes).map(|at| (at, group[at]))?,
        StreamOp::DynamicFilter(filter) if matches!(filter.kind, FilterKind::Close) => {
            (filter.column, filter.column)
        }
        _ => return None,
    };
    Some((column, watermarks(&plan.inputs[0]).swap_remove(input)?))
}

fn whole(column: usize, bound: &Option<TimeBound>) -> Option<StateBound> {
    Some(StateBound { side: 0, column, bound: bound.clone()?, spared: None })
}

/// Whole partitions expire if one of their columns has a watermark.
pub(crate) fn by_partition(input: &ColumnBounds, columns: &[usize]) -> Option<StateBound> {
    columns.iter().find_map(|at| whole(*at, &input[*at]))
}

/// The rows of each partition expire so far below the watermark of their time, but for some that
/// are spared.
pub(crate) fn oldest(
    input: &ColumnBounds,
    time: usize,
    partition: Vec<usize>,
    (below, spared): (i64, RetainedRows),
) -> Option<StateBound> {
    let bound = input[time].clone()?.then(&[TimeStep::Shift(-below)]);
    Some(StateBound {
        side: 0,
        column: time,
        bound,
        spared: (spared != RetainedRows::Last(0)).then_some((partition, spared)),
    })
}

/// What the top operator of a plan can clean.
pub(crate) fn state_bounds(plan: &StreamPlan) -> Vec<StateBound> {
    let inputs: Vec<ColumnBounds> = plan.inputs.iter().map(watermarks).collect();
    let Some(first) = inputs.first().filter(|_| inputs.iter().flatten().any(Option::is_some))
    else {
        return Vec::new();
    };
    let found = match &plan.op {
        StreamOp::Agg { group, closes: None, .. } => {
            group.iter().enumerate().find_map(|(column, at)| whole(column, &first[*at]))
        }
        StreamOp::GroupAgg { group, .. } => by_partition(first, group),
        StreamOp::Window { rows, reach, .. } => {
            by_partition(first, &rows.partition).or_else(|| {
                oldest(
                    first,
                    time_column(rows, &plan.inputs[0])?,
                    rows.partition.clone(),
                    reach.needs()?,
                )
            })
        }
        other => {
            return other
                .description()
                .map(|own| own.state_bounds(plan, &inputs))
                .unwrap_or_default();
        }
    };
    found.into_iter().collect()
}

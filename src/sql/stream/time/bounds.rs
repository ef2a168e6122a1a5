//! The watermark of every column of a plan, and the state that each makes obsolete.
//!
//! A column has a watermark if no row below it will be inserted into or retracted from the plan's output. That holds whatever the operator emits, and is all
//! that closing and cleaning rely on.

use super::filter::FilterKind;
use super::monotone::{fixed_length, shifted, steps};
use crate::stream::ordered::PartitionOrder;
use crate::stream::plan::{HashJoinOp, StreamOp, StreamPlan};
use arrow::datatypes::Schema;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr as Logical, Operator};
use eddyline_expr::encode::{decode, positional_schema};
use eddyline_expr::intervals;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::time_frames::is_time;
use eddyline_protocol::plan::{Expr, JoinKind, RetainedRows, TimeBound, TimeStep};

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
    let mut bounds = match &plan.op {
        StreamOp::Watermarks(own) => {
            let of = |at: usize| own.columns.iter().find(|column| column.column == at).map(|column| TimeBound::of(column.origin));
            (0..plan.schema.len()).map(of).collect()
        }
        _ if inputs.iter().flatten().all(Option::is_none) => Vec::new(),
        _ => derived(plan, &inputs),
    };
    bounds.resize(plan.schema.len(), None);
    bounds
}

/// The watermarks of the time-typed columns, by position.
pub(crate) fn time_bounds(plan: &StreamPlan) -> Vec<(usize, TimeBound)> {
    let bounds = watermarks(plan).into_iter().enumerate();
    bounds.filter_map(|(at, bound)| Some((at, bound?))).filter(|(at, _)| is_time(plan.schema[*at].data_type())).collect()
}

fn derived(plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
    let (input, first) = (&plan.inputs[0], &inputs[0]);
    let picked = |columns: &[usize]| columns.iter().map(|at| first.get(*at).cloned().flatten()).collect::<ColumnBounds>();
    let computed = |expr: &Expr| {
        let (column, steps) = steps(&decode(&expr.bytes).ok()?, &positional_schema(&input.arrow_schema()).ok()?)?;
        Some(first[column].clone()?.then(&steps))
    };
    // A change reaches the rows of its own partition, and those at or after its time.
    let ordered = |rows: &PartitionOrder, time: Option<usize>| {
        let passes = |at: &usize| rows.partition.contains(at) || time == Some(*at);
        (0..plan.schema.len()).map(|at| first.get(at).cloned().flatten().filter(|_| passes(&at))).collect::<ColumnBounds>()
    };
    // Rows are buffered by one column, so only watermarks derived from that column remain valid.
    let held = |bounds: ColumnBounds, by: usize| {
        bounds.iter().map(|bound| bound.clone().filter(|bound| follows(bound, bounds[by].as_ref()))).collect()
    };
    match &plan.op {
        StreamOp::Agg { group, closes: Some(by), .. } => held(picked(group), *by),
        StreamOp::Filter { .. } | StreamOp::Exchange { .. } => first.clone(),
        StreamOp::Select { columns } | StreamOp::Agg { group: columns, .. } | StreamOp::GroupAgg { group: columns, .. } => picked(columns),
        StreamOp::Project { exprs } => exprs.iter().map(computed).collect(),
        StreamOp::Expand { lists } => {
            let is_common = |at: usize, expr: &Expr| lists.iter().all(|list| list[at].bytes == expr.bytes);
            lists.iter().take(1).flatten().enumerate().map(|(at, expr)| computed(expr).filter(|_| is_common(at, expr))).collect()
        }
        StreamOp::Unnest(unnest) => picked(&unnest.columns.iter().map(|(at, _)| *at).collect::<Vec<_>>()),
        StreamOp::Union => {
            (0..plan.schema.len()).map(|at| inputs.iter().map(|input| input[at].clone()).reduce(|a, b| Some(a?.and(b?)))?).collect()
        }
        StreamOp::Top(top) => ordered(&top.rows, time_column(&top.rows, input)),
        StreamOp::AsOf(join) => ordered(&join.rows, join.time_column()),
        StreamOp::Window { rows, reach, .. } => {
            let mut bounds = ordered(rows, None);
            if let Some((time, bound)) = time_column(rows, input).and_then(|time| Some((time, first[time].clone()?))) {
                let own = reach.ahead.filter(|ahead| ahead.rows == 0).map(|ahead| (time, -ahead.time));
                for (at, shift) in reach.finality.iter().copied().chain(own) {
                    bounds[at] = Some(bound.clone().then(&[TimeStep::Shift(shift)]));
                }
            }
            bounds
        }
        StreamOp::Join(join) => joined(plan, join, inputs),
        StreamOp::TemporalJoin(join) => picked(&join.output),
        StreamOp::DynamicFilter(filter) if matches!(filter.kind, FilterKind::Close) => held(first.clone(), filter.column),
        _ => Vec::new(),
    }
}

/// Whether a column with the watermark `bound` is a rising function of one with the watermark `base`.
pub(crate) fn follows(bound: &TimeBound, base: Option<&TimeBound>) -> bool {
    let Some(base) = base.filter(|base| base.0.len() == bound.0.len()) else { return false };
    let rests: Vec<_> =
        bound.0.iter().zip(&base.0).map(|(a, b)| a.steps.strip_prefix(&b.steps[..]).filter(|_| a.origin == b.origin)).collect();
    rests.iter().all(|rest| rest.is_some() && *rest == rests[0])
}

/// The column by which rows are in ascending time. A NULL that sorts first would come before rows that are final.
pub(crate) fn time_column(rows: &PartitionOrder, input: &StreamPlan) -> Option<usize> {
    let first = rows.order.first().filter(|key| !key.descending)?;
    (!first.nulls_first || !input.schema[first.column].is_nullable()).then_some(first.column)
}

/// A join's condition implies `later >= earlier + distance`, where `later` is a column of `side` and `earlier` one of the other side.
#[derive(Clone, Copy)]
struct TimeOrder {
    side: usize,
    later: usize,
    earlier: usize,
    distance: i64,
}

/// A comparison as `a >= b + distance`, in positions.
fn at_least(high: &Logical, low: &Logical, schema: &DFSchema) -> Option<(usize, usize, i64)> {
    let column = |expr: &Logical| {
        let (base, shift) = shifted(expr, schema);
        Some((schema.index_of_column(base.try_as_col()?).ok()?, shift)).filter(|(at, _)| is_time(schema.field(*at).data_type()))
    };
    let length = |value: &ScalarValue| if value.data_type().is_integer() { fixed_length(value) } else { intervals::span_micros(value) };
    let difference = |expr: &Logical| match intervals::spanned(expr).unwrap_or(expr) {
        Logical::ScalarFunction(call) if Arithmetic::of(&call.func) == Some(Arithmetic::Subtract) => {
            Some((column(&call.args[0])?, column(&call.args[1])?))
        }
        _ => None,
    };
    let (((a, a_shift), (b, b_shift)), distance) = match (high.as_literal(), low.as_literal()) {
        (None, Some(least)) => (difference(high)?, length(least)?),
        (Some(most), None) => (difference(low).map(|(a, b)| (b, a))?, length(most)?.checked_neg()?),
        _ => ((column(high)?, column(low)?), 0),
    };
    let is_day = |at: usize| *schema.field(at).data_type() == arrow::datatypes::DataType::Date32;
    Some((a, b, distance.checked_add(b_shift)?.checked_sub(a_shift)?)).filter(|_| is_day(a) == is_day(b))
}

fn time_orders(plan: &StreamPlan, join: &HashJoinOp) -> Vec<TimeOrder> {
    let width = plan.inputs[0].schema.len();
    let mut found: Vec<(usize, usize, i64)> = Vec::new();
    for (left, right) in join.left_keys.iter().zip(&join.right_keys).filter(|(left, _)| is_time(plan.inputs[0].schema[**left].data_type()))
    {
        found.extend([(*left, right + width, 0), (right + width, *left, 0)]);
    }
    let both = Schema::new([plan.inputs[0].schema.clone(), plan.inputs[1].schema.clone()].concat());
    if let (Some(Ok(residual)), Ok(schema)) = (join.residual.as_ref().map(|residual| decode(&residual.bytes)), positional_schema(&both)) {
        for condition in split_conjunction(&residual) {
            let Logical::BinaryExpr(BinaryExpr { left, op, right }) = condition else { continue };
            found.extend(matches!(op, Operator::Gt | Operator::GtEq | Operator::Eq).then(|| at_least(left, right, &schema)).flatten());
            found.extend(matches!(op, Operator::Lt | Operator::LtEq | Operator::Eq).then(|| at_least(right, left, &schema)).flatten());
        }
    }
    let across = |(later, earlier, distance): (usize, usize, i64)| match (later.checked_sub(width), earlier.checked_sub(width)) {
        (None, Some(earlier)) => Some(TimeOrder { side: 0, later, earlier, distance }),
        (Some(later), None) => Some(TimeOrder { side: 1, later, earlier, distance }),
        _ => None,
    };
    found.into_iter().filter_map(across).collect()
}

impl TimeOrder {
    /// No later change of the other side matches a row whose `later` column is below this.
    fn unmatched_below(self, inputs: &[ColumnBounds]) -> Option<TimeBound> {
        Some(inputs[1 - self.side][self.earlier].clone()?.then(&[TimeStep::Shift(self.distance)]))
    }

    /// Below this bound such a row is not retracted either.
    fn settled_below(self, plan: &StreamPlan, inputs: &[ColumnBounds]) -> Option<TimeBound> {
        let unmatched = self.unmatched_below(inputs)?;
        if plan.inputs[self.side].append_only { Some(unmatched) } else { Some(inputs[self.side][self.later].clone()?.and(unmatched)) }
    }
}

/// Whether the rows of a side are output by whether they match.
fn is_preserved(kind: JoinKind, side: usize) -> bool {
    if side == 0 { !matches!(kind, JoinKind::Inner | JoinKind::Right) } else { matches!(kind, JoinKind::Right | JoinKind::Full) }
}

fn joined(plan: &StreamPlan, join: &HashJoinOp, inputs: &[ColumnBounds]) -> ColumnBounds {
    let (orders, width) = (time_orders(plan, join), inputs[0].len());
    let bound = |at: &usize| {
        let (side, column) = at.checked_sub(width).map_or((0, *at), |column| (1, column));
        // A padded row has NULL here, and could never be closed.
        let own = inputs[side].get(column)?.clone().filter(|_| !is_preserved(join.kind, 1 - side))?;
        let mut orders = orders.iter().filter(|order| (order.side, order.later) == (side, column));
        Some(own.and(orders.find_map(|order| order.unmatched_below(inputs))?))
    };
    join.output.iter().map(bound).collect()
}

fn join_state(plan: &StreamPlan, join: &HashJoinOp, inputs: &[ColumnBounds]) -> Vec<StateBound> {
    let orders = time_orders(plan, join);
    let settled = |side: usize| {
        orders.iter().filter(move |order| order.side == side).filter_map(|order| Some((order, order.settled_below(plan, inputs)?)))
    };
    let of_side = |side: usize| {
        settled(side).find_map(|(order, mut bound)| {
            if is_preserved(join.kind, 1 - side) {
                // Match counts are recomputed from both sides, so a row stays while one that it matches can still change.
                let (_, others) = settled(1 - side).find(|(other, _)| other.later == order.earlier)?;
                bound = bound.and(others.then(&[TimeStep::Shift(order.distance)]));
            }
            Some(StateBound { side, column: order.later, bound, spared: None })
        })
    };
    [0, 1].into_iter().filter_map(of_side).collect()
}

/// The column by which the top operator of a plan holds rows until they are final, and its watermark in the input.
pub(crate) fn closing_bound(plan: &StreamPlan) -> Option<(usize, TimeBound)> {
    let (column, input) = match &plan.op {
        StreamOp::Agg { group, closes, .. } => (*closes).map(|at| (at, group[at]))?,
        StreamOp::DynamicFilter(filter) if matches!(filter.kind, FilterKind::Close) => (filter.column, filter.column),
        _ => return None,
    };
    Some((column, watermarks(&plan.inputs[0]).swap_remove(input)?))
}

/// What the top operator of a plan can clean.
pub(crate) fn state_bounds(plan: &StreamPlan) -> Vec<StateBound> {
    let inputs: Vec<ColumnBounds> = plan.inputs.iter().map(watermarks).collect();
    let Some(first) = inputs.first().filter(|_| inputs.iter().flatten().any(Option::is_some)) else { return Vec::new() };
    let whole = |column: usize, bound: &Option<TimeBound>| Some(StateBound { side: 0, column, bound: bound.clone()?, spared: None });
    let partitions = |columns: &[usize]| columns.iter().find_map(|at| whole(*at, &first[*at]));
    let oldest = |time: usize, partition: Vec<usize>, (below, spared): (i64, RetainedRows)| {
        let bound = first[time].clone()?.then(&[TimeStep::Shift(-below)]);
        Some(StateBound { side: 0, column: time, bound, spared: Some((partition, spared)).filter(|_| spared != RetainedRows::Last(0)) })
    };
    let found = match &plan.op {
        StreamOp::Join(join) => return join_state(plan, join, &inputs),
        StreamOp::Agg { group, closes: None, .. } => group.iter().enumerate().find_map(|(column, at)| whole(column, &first[*at])),
        StreamOp::GroupAgg { group, .. } => partitions(group),
        StreamOp::Top(top) => partitions(&top.rows.partition),
        StreamOp::Window { rows, reach, .. } => {
            partitions(&rows.partition).or_else(|| oldest(time_column(rows, &plan.inputs[0])?, rows.partition.clone(), reach.needs()?))
        }
        StreamOp::AsOf(join) => partitions(&join.rows.partition).or_else(|| {
            let sides = join.rows.partition.iter().copied().chain([join.rows.order[0].column]).collect();
            oldest(join.time_column()?, sides, (0, RetainedRows::Last(1)))
        }),
        _ => None,
    };
    found.into_iter().collect()
}

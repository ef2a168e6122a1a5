//! The watermarks of a join's output and the state that they make obsolete, from the time
//! conditions between its sides.

use super::bounds::{ColumnBounds, StateBound};
use super::monotone::shifted;
use crate::stream::plan::{HashJoinOp, StreamPlan};
use arrow::datatypes::Schema;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr as Logical, Operator};
use eddyline_expr::encode::{decode, positional_schema};
use eddyline_expr::intervals;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::time_frames::is_time;
use eddyline_protocol::plan::{JoinKind, TimeBound, TimeStep};
use eddyline_sql::bind::query::plans::fixed_length;

/// A join's condition implies `later >= earlier + distance`, where `later` is a column of `side`
/// and `earlier` one of the other side.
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
        Some((schema.index_of_column(base.try_as_col()?).ok()?, shift))
            .filter(|(at, _)| is_time(schema.field(*at).data_type()))
    };
    let length = |value: &ScalarValue| {
        if value.data_type().is_integer() {
            fixed_length(value)
        } else {
            intervals::span_micros(value)
        }
    };
    let difference = |expr: &Logical| match intervals::spanned(expr).unwrap_or(expr) {
        Logical::ScalarFunction(call)
            if Arithmetic::of(&call.func) == Some(Arithmetic::Subtract) =>
        {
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
    (is_day(a) == is_day(b)).then_some((a, b, distance.checked_add(b_shift)?.checked_sub(a_shift)?))
}

fn time_orders(plan: &StreamPlan, join: &HashJoinOp) -> Vec<TimeOrder> {
    let width = plan.inputs[0].schema.len();
    let mut found: Vec<(usize, usize, i64)> = Vec::new();
    for (left, right) in join
        .left_keys
        .iter()
        .zip(&join.right_keys)
        .filter(|(left, _)| is_time(plan.inputs[0].schema[**left].data_type()))
    {
        found.extend([(*left, right + width, 0), (right + width, *left, 0)]);
    }
    let both = Schema::new([plan.inputs[0].schema.clone(), plan.inputs[1].schema.clone()].concat());
    if let (Some(Ok(residual)), Ok(schema)) =
        (join.residual.as_ref().map(|residual| decode(&residual.bytes)), positional_schema(&both))
    {
        for condition in split_conjunction(&residual) {
            let Logical::BinaryExpr(BinaryExpr { left, op, right }) = condition else { continue };
            found.extend(
                matches!(op, Operator::Gt | Operator::GtEq | Operator::Eq)
                    .then(|| at_least(left, right, &schema))
                    .flatten(),
            );
            found.extend(
                matches!(op, Operator::Lt | Operator::LtEq | Operator::Eq)
                    .then(|| at_least(right, left, &schema))
                    .flatten(),
            );
        }
    }
    let across = |(later, earlier, distance): (usize, usize, i64)| match (
        later.checked_sub(width),
        earlier.checked_sub(width),
    ) {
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
        if plan.inputs[self.side].append_only {
            Some(unmatched)
        } else {
            Some(inputs[self.side][self.later].clone()?.and(unmatched))
        }
    }
}

/// Whether the rows of a side are output by whether they match.
fn is_preserved(kind: JoinKind, side: usize) -> bool {
    if side == 0 {
        !matches!(kind, JoinKind::Inner | JoinKind::Right)
    } else {
        matches!(kind, JoinKind::Right | JoinKind::Full)
    }
}

pub(crate) fn joined(
    plan: &StreamPlan,
    join: &HashJoinOp,
    inputs: &[ColumnBounds],
) -> ColumnBounds {
    let (orders, width) = (time_orders(plan, join), inputs[0].len());
    let bound = |at: &usize| {
        let (side, column) = at.checked_sub(width).map_or((0, *at), |column| (1, column));
        // A padded row has NULL here, and could never be closed.
        let own =
            inputs[side].get(column)?.clone().filter(|_| !is_preserved(join.kind, 1 - side))?;
        let mut orders = orders.iter().filter(|order| (order.side, order.later) == (side, column));
        Some(own.and(orders.find_map(|order| order.unmatched_below(inputs))?))
    };
    join.output.iter().map(bound).collect()
}

pub(crate) fn join_state(
    plan: &StreamPlan,
    join: &HashJoinOp,
    inputs: &[ColumnBounds],
) -> Vec<StateBound> {
    let orders = time_orders(plan, join);
    let settled = |side: usize| {
        orders
            .iter()
            .filter(move |order| order.side == side)
            .filter_map(|order| Some((order, order.settled_below(plan, inputs)?)))
    };
    let of_side = |side: usize| {
        settled(side).find_map(|(order, mut bound)| {
            if is_preserved(join.kind, 1 - side) {
                // Match counts are recomputed from both sides, so a row stays while one that it
                // matches can still change.
                let (_, others) =
                    settled(1 - side).find(|(other, _)| other.later == order.earlier)?;
                bound = bound.and(others.then(&[TimeStep::Shift(order.distance)]));
            }
            Some(StateBound { side, column: order.later, bound, spared: None })
        })
    };
    [0, 1].into_iter().filter_map(of_side).collect()
}

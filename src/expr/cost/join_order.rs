//! Orders inner joins by dynamic programming over connected subsets of their inputs.
//!
//! The cost is the sum of the intermediate results: what a query hashes or probes with, and what a
//! view stores.

use super::estimate::{ColumnEstimate, DEFAULT_SELECTIVITY, key_domain};
use super::{CardinalityEstimator, MIN_ROWS, RowEstimate, is_dominant, with_schema};
use crate::guard::may_fail;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{JoinConstraint, JoinType, NullEquality, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Join, LogicalPlan};
use std::sync::Arc;

/// Further joins are ordered on their own.
const MAX_INPUTS: usize = 10;
/// Estimates are rough, so the written order stays unless another costs less than this share of it.
const MIN_GAIN: f64 = 0.8;

/// Bit `i` stands for input `i`.
type InputSet = usize;

fn below_column_selections(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(select)
            if select.expr.iter().all(|expr| matches!(expr, Expr::Column(_))) =>
        {
            below_column_selections(&select.input)
        }
        other => other,
    }
}

/// A condition that can fail must not meet rows that an earlier join would have dropped.
fn movable_join(plan: &LogicalPlan, of: JoinType) -> Option<&Join> {
    let LogicalPlan::Join(join) = below_column_selections(plan) else { return None };
    let is_safe = join
        .on
        .iter()
        .flat_map(|(a, b)| [a, b])
        .chain(&join.filter)
        .all(|expr| !may_fail(expr) && !expr.is_volatile());
    (join.join_type == of && join.null_equality == NullEquality::NullEqualsNothing && is_safe)
        .then_some(join)
}

/// A tree of inner joins, flattened.
#[derive(Default)]
struct JoinGraph<'p> {
    inputs: Vec<&'p LogicalPlan>,
    /// The joins as written, children first, with their sides.
    written: Vec<(&'p Join, [InputSet; 2])>,
    /// Sets of expressions that must be equal, each over one input.
    classes: Vec<Vec<(InputSet, &'p Expr, ColumnEstimate)>>,
    filters: Vec<(InputSet, &'p Expr)>,
    /// The inputs that a view stores in some orders, and reads by key in others.
    keyed: InputSet,
}

/// The best way found to join a set of inputs.
#[derive(Clone, Copy)]
struct JoinChoice {
    rows: f64,
    cost: f64,
    /// 0 for a single input.
    left: InputSet,
}

impl<'p> JoinGraph<'p> {
    fn add(&mut self, plan: &'p LogicalPlan, joins_left: &mut usize) -> InputSet {
        let Some(join) = movable_join(plan, JoinType::Inner).filter(|_| *joins_left > 0) else {
            self.inputs.push(plan);
            return 1 << (self.inputs.len() - 1);
        };
        *joins_left -= 1;
        let sides = [self.add(&join.left, joins_left), self.add(&join.right, joins_left)];
        self.written.push((join, sides));
        sides[0] | sides[1]
    }

    /// `None` if a column's name is not that of exactly one input.
    fn inputs_of(&self, expr: &Expr) -> Option<InputSet> {
        expr.column_refs().into_iter().try_fold(0, |set, column| {
            let owners: InputSet = (0..self.inputs.len())
                .filter(|at| self.inputs[*at].schema().has_column(column))
                .map(|at| 1 << at)
                .sum();
            owners.is_power_of_two().then_some(set | owners)
        })
    }

    /// `None`: the conditions are not of a form that any order can evaluate.
    fn add_conditions(&mut self, estimates: &[RowEstimate]) -> Option<()> {
        for (join, _) in self.written.clone() {
            for (left, right) in &join.on {
                let has_either = |class: &mut Vec<(_, &Expr, _)>| {
                    class.iter().any(|member| member.1 == left || member.1 == right)
                };
                let mut class = Vec::from_iter(self.classes.extract_if(.., has_either).flatten());
                for key in [left, right] {
                    let input = self.inputs_of(key).filter(|set| set.is_power_of_two())?;
                    let at = input.ilog2() as usize;
                    if class.iter().all(|member| member.1 != key) {
                        class.push((
                            input,
                            key,
                            estimates[at].of_expr(key, self.inputs[at].schema()),
                        ));
                    }
                }
                // A join compares one member of each side, which would leave two of one input
                // unchecked.
                (class.iter().fold(0, |set, member| set | member.0).count_ones() as usize
                    == class.len())
                .then_some(())?;
                self.classes.push(class);
            }
            for filter in join.filter.iter().flat_map(split_conjunction) {
                self.filters
                    .push((self.inputs_of(filter).filter(|set| set.count_ones() > 1)?, filter));
            }
        }
        Some(())
    }

    /// One equality for each class with members on both sides. That of the largest table is most
    /// likely a part of the side's key.
    fn keys(&self, sides: [InputSet; 2]) -> impl Iterator<Item = [(&'p Expr, ColumnEstimate); 2]> {
        self.classes.iter().filter_map(move |class| {
            let member = |side| {
                class
                    .iter()
                    .filter(|member| member.0 & side != 0)
                    .max_by(|a, b| a.2.table_rows.total_cmp(&b.2.table_rows))
            };
            Some([member(sides[0])?, member(sides[1])?].map(|(_, key, estimate)| (*key, *estimate)))
        })
    }

    fn filters(&self, [left, right]: [InputSet; 2]) -> impl Iterator<Item = &'p Expr> {
        self.filters
            .iter()
            .filter(move |(set, _)| {
                set & !(left | right) == 0 && set & left != 0 && set & right != 0
            })
            .map(|(_, filter)| *filter)
    }

    fn joined(&self, best: &[Option<JoinChoice>], sides: [InputSet; 2]) -> Option<JoinChoice> {
        let (left, right) = (best[sides[0]]?, best[sides[1]]?);
        let keys = Vec::from_iter(self.keys(sides).map(|pair| pair.map(|(_, estimate)| estimate)));
        let pairs = left.rows * right.rows / key_domain(&keys);
        let rows = (pairs * DEFAULT_SELECTIVITY.powi(self.filters(sides).count() as i32)).max(1.0);
        let sizes = [left.rows, right.rows];
        let is_looked_up = |at: usize| {
            matches!(keys[..], [only] if only[at].is_leading_key)
                && is_dominant(sizes[at], sizes[1 - at])
        };
        let stored: f64 = (0..2)
            .filter(|at| {
                sides[*at].is_power_of_two() && sides[*at] & self.keyed != 0 && !is_looked_up(*at)
            })
            .map(|at| sizes[at])
            .sum();
        Some(JoinChoice { rows, cost: left.cost + right.cost + pairs + stored, left: sides[0] })
    }

    /// The choice for each set of inputs; `None` if the written order is good enough.
    fn search(&self, estimates: &[RowEstimate]) -> Option<Vec<Option<JoinChoice>>> {
        let mut best = vec![None; 1 << estimates.len()];
        estimates.iter().enumerate().for_each(|(at, input)| {
            best[1 << at] = Some(JoinChoice { rows: input.rows, cost: 0.0, left: 0 })
        });
        for (_, sides) in &self.written {
            best[sides[0] | sides[1]] = self.joined(&best, *sides);
        }
        let intermediate =
            |best: &[Option<JoinChoice>]| best.last()?.map(|all| all.cost - all.rows);
        let written = intermediate(&best).filter(|cost| *cost >= MIN_ROWS)?;
        for set in 1..best.len() {
            let subsets = std::iter::successors(Some((set - 1) & set), |subset| {
                Some(subset.checked_sub(1)? & set)
            });
            let splits = subsets
                .map(|left| [left, set ^ left])
                .filter(|sides| sides[0] < sides[1] && self.keys(*sides).next().is_some());
            best[set] = best[set]
                .into_iter()
                .chain(splits.filter_map(|sides| self.joined(&best, sides)))
                .min_by(|a, b| a.cost.total_cmp(&b.cost));
        }
        (intermediate(&best)? < written * MIN_GAIN).then_some(best)
    }

    fn build(
        &self,
        best: &[Option<JoinChoice>],
        set: InputSet,
        inputs: &[LogicalPlan],
    ) -> Option<LogicalPlan> {
        let left @ 1.. = best[set]?.left else { return Some(inputs[set.ilog2() as usize].clone()) };
        let sides = [left, set ^ left];
        let [left, right] = sides.map(|side| self.build(best, side, inputs).map(Arc::new));
        let on = self.keys(sides).map(|[a, b]| (a.0.clone(), b.0.clone())).collect();
        let filter = conjunction(self.filters(sides).cloned());
        Join::try_new(
            left?,
            right?,
            on,
            filter,
            JoinType::Inner,
            JoinConstraint::On,
            NullEquality::NullEqualsNothing,
            false,
        )
        .ok()
        .map(LogicalPlan::Join)
    }
}

impl CardinalityEstimator<'_> {
    /// Reorders the joins of an optimized plan. If it has changed, its projections need optimizing
    /// again.
    pub fn order_joins(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if matches!(plan, LogicalPlan::Join(_)) {
            if let Some(lowered) = self.lower_semi_join(&plan) {
                return with_schema(self.order_joins(lowered)?.data, plan.schema())
                    .map(Transformed::yes);
            }
            if let Some(ordered) = self.reordered(&plan) {
                return with_schema(ordered, plan.schema()).map(Transformed::yes);
            }
        }
        plan.map_subqueries(|query| self.order_joins(query))?
            .transform_data(|plan| plan.map_children(|input| self.order_joins(input)))
    }

    fn reordered(&self, plan: &LogicalPlan) -> Option<LogicalPlan> {
        let mut graph = JoinGraph::default();
        let all =
            Some(graph.add(plan, &mut (MAX_INPUTS - 1))).filter(|all| all.count_ones() > 2)?;
        let estimates =
            graph.inputs.iter().map(|input| self.estimate(input)).collect::<Option<Vec<_>>>()?;
        graph.add_conditions(&estimates)?;
        let is_keyed = |at: &usize| {
            self.is_for_view && estimates[*at].is_keyed() && is_dominant(estimates[*at].rows, 0.0)
        };
        graph.keyed = (0..estimates.len()).filter(is_keyed).map(|at| 1 << at).sum();
        let best = graph.search(&estimates)?;
        let inputs = graph
            .inputs
            .iter()
            .map(|input| Some(self.order_joins(LogicalPlan::clone(input)).ok()?.data));
        graph.build(&best, all, &inputs.collect::<Option<Vec<_>>>()?)
    }

    /// Moves a semi-join below an inner join that multiplies the rows of the side that it tests.
    fn lower_semi_join(&self, plan: &LogicalPlan) -> Option<LogicalPlan> {
        let semi = movable_join(plan, JoinType::LeftSemi)
            .filter(|semi| semi.filter.is_none() && !semi.on.is_empty())?;
        let mut inner = movable_join(&semi.left, JoinType::Inner)?.clone();
        let has_keys = |side: &&mut Arc<LogicalPlan>| {
            semi.on
                .iter()
                .flat_map(|key| key.0.column_refs())
                .all(|key| side.schema().has_column(key))
        };
        let side = [&mut inner.left, &mut inner.right].into_iter().find(has_keys)?;
        (self.estimate(&semi.left)?.rows >= (self.estimate(side)?.rows * MIN_GAIN).max(MIN_ROWS))
            .then_some(())?;
        *side = Arc::new(LogicalPlan::Join(Join {
            left: side.clone(),
            schema: side.schema().clone(),
            ..semi.clone()
        }));
        Some(LogicalPlan::Join(inner))
    }
}

//! The optimizer rules that may run. A rule that a DataFusion upgrade adds stays off until it is
//! listed here.
//!
//! `tests/it/conformance.rs` compares the results of queries with and without each optional rule.

mod date_bounds;
mod filter_growth;
mod null_safe_joins;
mod security_barrier;

use crate::let_binding::{HiddenCalls, bind_in_coalesce, is_coalesce};
use crate::like;
use crate::walk::{WalkPlan, WalkTree};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, FunctionalDependencies, NullEquality, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, Filter, LogicalPlan, Operator, Projection,
};
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use std::sync::Arc;

/// Rules without which some plans cannot run.
pub const REQUIRED: [&str; 5] = [
    "replace_distinct_aggregate",
    "eliminate_limit",
    "join_selection",
    "EnsureRequirements",
    "EnsureCooperative",
];

/// Logical rules that make plans faster.
pub const LOGICAL: [&str; 10] = [
    "simplify_expressions",
    "extract_equijoin_predicate",
    "eliminate_filter",
    "eliminate_cross_join",
    "eliminate_outer_join",
    "push_down_limit",
    "push_down_filter",
    "single_distinct_aggregation_to_group_by",
    "common_sub_expression_eliminate",
    "optimize_projections",
];

/// Physical rules that make plans faster.
///
/// Left out for wrong results: `LimitPushPastWindows` cuts the input of `count(*) OVER ()`, and
/// `FilterPushdown` confuses columns of one name.
pub const PHYSICAL: [&str; 2] = ["ProjectionPushdown", "CombinePartialFinalAggregate"];

/// The required logical rules and the chosen optional ones, in DataFusion's order.
pub fn logical(is_chosen: &dyn Fn(&str) -> bool) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    rules.retain(|rule| {
        REQUIRED.contains(&rule.name())
            || (LOGICAL.contains(&rule.name()) && is_chosen(rule.name()))
    });
    rules.into_iter().map(|rule| Arc::new(GuardedRule(rule)) as _).collect()
}

/// Removes the columns that a cost-based rewrite has left unused.
pub fn prune_columns(
    plan: Transformed<LogicalPlan>,
    config: &dyn OptimizerConfig,
) -> Result<LogicalPlan> {
    if !plan.transformed {
        return Ok(plan.data);
    }
    Optimizer::with_rules(logical(&|rule| rule == "optimize_projections")).optimize(
        plan.data,
        config,
        |_, _| {},
    )
}

/// The same for physical rules. `enforcement` places sorts and exchanges instead of
/// `EnsureRequirements`, which trusts unproven sort orders.
pub fn physical(is_chosen: &dyn Fn(&str) -> bool, enforcement: PhysicalRule) -> Vec<PhysicalRule> {
    let mut rules = PhysicalOptimizer::new().rules;
    rules.retain(|rule| {
        REQUIRED.contains(&rule.name())
            || (PHYSICAL.contains(&rule.name()) && is_chosen(rule.name()))
    });
    // Projections are merged first: afterwards operators are no longer adjacent.
    let merging = rules.extract_if(.., |rule| rule.name() == "ProjectionPushdown").last();
    let place = rules
        .iter()
        .position(|rule| rule.name() == "EnsureRequirements")
        .expect("DataFusion has this rule");
    rules.splice(place..=place, merging.into_iter().chain([enforcement]));
    rules
}

/// A rule that rewrites physical plans.
pub type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// A DataFusion rule that skips the plans that it would rewrite incorrectly.
#[derive(Debug)]
struct GuardedRule(Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for GuardedRule {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        crate::cancellation::point();
        match (self.name(), plan) {
            ("push_down_filter", plan) if security_barrier::is_filtered(&plan) => {
                push_only(plan, security_barrier::is_leakproof, |plan| self.0.rewrite(plan, config))
            }
            ("eliminate_cross_join", plan) => {
                self.0.rewrite(null_safe_joins::fenced(plan)?, config)
            }
            ("extract_equijoin_predicate", LogicalPlan::Join(join))
                if join.null_equality == NullEquality::NullEqualsNull && !join.on.is_empty() =>
            {
                let known = join.on.len();
                Ok(self
                    .0
                    .rewrite(LogicalPlan::Join(join), config)?
                    .update_data(|plan| null_safe_joins::with_strict_keys(plan, known)))
            }
            // It would move a constant condition below the aggregate.
            ("push_down_filter", plan) if filters_total(&plan) => Ok(Transformed::no(plan)),
            ("push_down_filter", plan) if filter_growth::would_grow(&plan) => {
                push_only(plan, filter_growth::is_small, |plan| self.0.rewrite(plan, config))
            }
            // These two trust functional dependencies, which DataFusion keeps through Unnest and
            // outer joins.
            ("replace_distinct_aggregate", LogicalPlan::Distinct(Distinct::All(input)))
                if !input.schema().fields().is_empty() =>
            {
                Ok(Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(
                    input.clone(),
                    columns(&input),
                    Vec::new(),
                )?)))
            }
            ("optimize_projections", plan) if plan.has(groups_dependent_columns) => {
                self.0.rewrite(plan.map_up(without_dependencies)?.data, config)
            }
            // It would move a window call that occurs twice into a projection.
            ("common_sub_expression_eliminate", plan) if plan.has(may_repeat_window_call) => {
                Ok(Transformed::no(plan))
            }
            ("simplify_expressions", plan) => {
                let bound = match config.query_execution_start_time() {
                    Some(_) => |expr| bind_in_coalesce(expr, HiddenCalls::All),
                    // The plan of a view.
                    None => |expr| bind_in_coalesce(expr, HiddenCalls::Pure),
                };
                let mut plan = with_expressions(plan, is_coalesce, bound)?.data;
                if config.query_execution_start_time().is_some() {
                    plan = with_expressions(plan, like::is_slow_constant, like::foldable)?.data;
                }
                let Transformed { data, transformed: is_shielded, .. } =
                    with_expressions(plan, may_become_list, shielded)?;
                let simplified =
                    self.0.rewrite(data, config)?.transform_data(date_bounds::without_casts)?;
                if is_shielded {
                    with_expressions(simplified.data, is_shield, unshielded)
                } else {
                    Ok(simplified)
                }
            }
            (_, plan) => self.0.rewrite(plan, config),
        }
    }
}

/// Gives the chosen conditions of a stack of filters to `push`, and keeps the others above its
/// input.
fn push_only(
    plan: LogicalPlan,
    is_chosen: fn(&Expr, &LogicalPlan) -> bool,
    push: impl FnOnce(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    let mut conditions = Vec::new();
    let mut input = &plan;
    while let LogicalPlan::Filter(filter) = input {
        conditions.splice(..0, split_conjunction_owned(filter.predicate.clone()));
        input = &filter.input;
    }
    let (chosen, kept): (Vec<Expr>, Vec<Expr>) =
        conditions.into_iter().partition(|condition| is_chosen(condition, input));
    let Some(chosen) = conjunction(chosen) else { return Ok(Transformed::no(plan)) };
    let pushed = push(LogicalPlan::Filter(Filter::try_new(chosen, Arc::new(input.clone()))?))?.data;
    Ok(Transformed::yes(match conjunction(kept) {
        Some(kept) => LogicalPlan::Filter(Filter::try_new(kept, Arc::new(pushed))?),
        None => pushed,
    }))
}

/// Whether filters read an aggregate that returns a row for empty input.
fn filters_total(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => filters_total(&filter.input),
        LogicalPlan::Aggregate(aggregate) => {
            matches!(aggregate.group_expr[..], [] | [Expr::GroupingSet(_)])
        }
        _ => false,
    }
}

fn may_repeat_window_call(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Window(window) = plan else { return false };
    let calls: Vec<Expr> =
        window.window_expr.iter().map(|call| call.clone().unalias_nested().data).collect();
    matches!(*window.input, LogicalPlan::Window(_))
        || (1..calls.len()).any(|at| calls[..at].contains(&calls[at]))
}

fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

fn groups_dependent_columns(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Aggregate(a) if a.group_expr.len() > 1 && !a.input.schema().functional_dependencies().is_empty())
}

fn without_dependencies(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let (true, LogicalPlan::Aggregate(Aggregate { input, .. })) =
        (groups_dependent_columns(&plan), &mut plan)
    else {
        return Ok(Transformed::no(plan));
    };
    let schema = DFSchema::clone(input.schema())
        .with_functional_dependencies(FunctionalDependencies::empty())?;
    *input = Arc::new(LogicalPlan::Projection(Projection::try_new_with_schema(
        columns(input),
        input.clone(),
        Arc::new(schema),
    )?));
    Ok(Transformed::yes(plan))
}

/// An alias, which the simplifier does not look through.
const SHIELD: &str = "\u{1}shield";

/// Rewrites the expressions that have a part for which `is_meant` holds.
fn with_expressions(
    plan: LogicalPlan,
    is_meant: fn(&Expr) -> bool,
    rewrite: fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    plan.map_own(|expr| {
        if !expr.has(is_meant) || matches!(expr, Expr::GroupingSet(_)) {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        Ok(rewrite(expr)?.update_data(|expr| name.restore(expr)))
    })
}

fn may_become_list(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(call) => matches!(call.name(), "eddy_any" | "eddy_all"),
        other => matches!(
            other,
            Expr::InList(_) | Expr::Not(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. })
        ),
    }
}

fn is_shield(expr: &Expr) -> bool {
    matches!(expr, Expr::Alias(alias) if alias.name == SHIELD)
}

/// The simplifier intersects IN lists as sets of expressions, which is wrong for NULLs, columns and
/// parameters. This keeps them apart.
fn shielded(expr: Expr) -> Result<Transformed<Expr>> {
    let mut lists = 0;
    let has_two = expr.has(|part| {
        lists += usize::from(may_become_list(part));
        lists > 1
    });
    if !has_two {
        return Ok(Transformed::no(expr));
    }
    let is_or = |expr: &Expr| matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }));
    expr.map_up(|parent| {
        let in_chain = is_or(&parent);
        datafusion::common::tree_node::TreeNode::map_children(parent, |child| {
            let is_apart = may_become_list(&child) && !(in_chain && is_or(&child));
            Ok(if is_apart {
                Transformed::yes(child.alias(SHIELD))
            } else {
                Transformed::no(child)
            })
        })
    })
}

fn unshielded(expr: Expr) -> Result<Transformed<Expr>> {
    expr.map_up(|part| {
        Ok(if is_shield(&part) { Transformed::yes(part.unalias()) } else { Transformed::no(part) })
    })
}

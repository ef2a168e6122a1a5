//! The optimizer rules that may run. A rule that a DataFusion upgrade adds stays off until it is listed here.
//!
//! `tests/it/conformance.rs` compares the results of queries with and without each optional rule.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use std::sync::Arc;

/// Rules without which some plans cannot run.
pub const REQUIRED: [&str; 6] =
    ["replace_distinct_aggregate", "eliminate_limit", "OutputRequirements", "EnsureRequirements", "EnsureCooperative", "SanityCheckPlan"];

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
/// Left out for wrong results: `LimitPushPastWindows` cuts the input of `count(*) OVER ()`, and `FilterPushdown` confuses columns of one name.
pub const PHYSICAL: [&str; 3] = ["join_selection", "ProjectionPushdown", "CombinePartialFinalAggregate"];

/// The required logical rules and the chosen optional ones, in DataFusion's order.
pub fn logical(is_chosen: &dyn Fn(&str) -> bool) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    rules.retain(|rule| REQUIRED.contains(&rule.name()) || (LOGICAL.contains(&rule.name()) && is_chosen(rule.name())));
    rules.into_iter().map(|rule| if rule.name() == FilterPushdown.name() { Arc::new(FilterPushdown) } else { rule }).collect()
}

/// The same for physical rules.
pub fn physical(is_chosen: &dyn Fn(&str) -> bool) -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    rules.retain(|rule| REQUIRED.contains(&rule.name()) || (PHYSICAL.contains(&rule.name()) && is_chosen(rule.name())));
    // Projections are merged before sorts are placed: a filter that has absorbed one no longer reports which columns are constant.
    let merging = rules.extract_if(.., |rule| rule.name() == "ProjectionPushdown").last();
    let place = rules.iter().position(|rule| rule.name() == "EnsureRequirements").unwrap_or(0);
    rules.splice(place..place, merging);
    rules
}

/// DataFusion's filter pushdown, stopped at aggregates that return a row for empty input. It would move a constant condition below them.
#[derive(Debug)]
pub struct FilterPushdown;

impl OptimizerRule for FilterPushdown {
    fn name(&self) -> &str {
        "push_down_filter"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let mut below = &plan;
        while let LogicalPlan::Filter(filter) = below {
            below = &filter.input;
        }
        match below {
            LogicalPlan::Aggregate(aggregate) if matches!(aggregate.group_expr[..], [] | [Expr::GroupingSet(_)]) => {
                Ok(Transformed::no(plan))
            }
            _ => PushDownFilter::new().rewrite(plan, config),
        }
    }
}

//! The logical optimizer rules for stream plans: those that simplify plans and do not assume batch
//! execution.

use datafusion::common::alias::AliasGenerator;
use datafusion::common::config::ConfigOptions;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::optimizer::{Optimizer, OptimizerConfig};
use eddyline_expr::cost::CardinalityEstimator;
use eddyline_expr::guard::guard_plan_except;
use eddyline_expr::registry;
use std::sync::Arc;

const RULES: [&str; 7] = [
    "simplify_expressions",
    "replace_distinct_aggregate",
    "extract_equijoin_predicate",
    "eliminate_cross_join",
    "eliminate_outer_join",
    "push_down_filter",
    "optimize_projections",
];

/// The plan that the stream planner lowers. `now()` stays a call: there is no start time here.
/// A filter that is never true stays a filter: a view over nothing would have no job to keep it.
pub(crate) fn optimize(plan: LogicalPlan) -> Result<LogicalPlan, DataFusionError> {
    with_join_order(plan, None)
}

/// The same, with the joins in the order that the estimates suggest.
pub(crate) fn with_join_order(
    plan: LogicalPlan,
    estimator: Option<&CardinalityEstimator<'_>>,
) -> Result<LogicalPlan, DataFusionError> {
    let mut rules = eddyline_expr::rules::logical(&|_| true);
    rules.retain(|rule| RULES.contains(&rule.name()));
    let config = StreamConfig {
        aliases: Arc::new(AliasGenerator::new()),
        options: registry::session_state().config_options().clone(),
    };
    // Gives window frames and the limits of decorrelated subqueries their types, as the batch
    // engine does.
    let plan = datafusion::optimizer::Analyzer::new().execute_and_check(
        plan,
        &config.options,
        |_, _| {},
    )?;
    let mut plan = Optimizer::with_rules(rules).optimize(plan, &config, |_, _| {})?;
    if let Some(estimator) = estimator {
        plan = eddyline_expr::rules::prune_columns(estimator.order_joins(plan)?, &config)?;
    }
    guard_plan_except(plan, super::time::filter::has_now)
}

struct StreamConfig {
    aliases: Arc<AliasGenerator>,
    options: Arc<ConfigOptions>,
}

impl OptimizerConfig for StreamConfig {
    fn query_execution_start_time(&self) -> Option<chrono::DateTime<chrono::Utc>> {
        None
    }

    fn alias_generator(&self) -> &Arc<AliasGenerator> {
        &self.aliases
    }

    fn options(&self) -> Arc<ConfigOptions> {
        self.options.clone()
    }

    fn function_registry(&self) -> Option<&dyn FunctionRegistry> {
        Some(registry::session_state())
    }
}

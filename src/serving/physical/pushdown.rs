//! Keeps DataFusion's `ProjectionPushdown` from moving computed columns below a filter, sort or
//! limit.
//!
//! There they would be computed for rows that the query drops: `SELECT k, a::int + b::int FROM t
//! WHERE k LIKE 'num%'` would fail on the other rows.

use super::Plan;
use super::adapter::AdapterExec;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::config::ConfigOptions;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::projection::{ProjectionExec, all_columns};
use datafusion::physical_plan::replace_children_if_necessary;
use eddyline_expr::rules::PhysicalRule;
use eddyline_expr::walk::WalkTree;
use std::sync::Arc;

/// The rule, with the guard if it needs it.
pub(super) fn guarded(rule: PhysicalRule) -> PhysicalRule {
    if rule.name() == "ProjectionPushdown" { Arc::new(ColumnOnlyPushdown(rule)) } else { rule }
}

#[derive(Debug)]
struct ColumnOnlyPushdown(PhysicalRule);

/// Inserts a pushdown barrier below a projection that computes values.
fn fence(node: Plan) -> Result<Transformed<Plan>> {
    // A join only learns which of its columns are used.
    let is_join = |input: &Plan| input.is::<HashJoinExec>() || input.is::<NestedLoopJoinExec>();
    match node.downcast_ref::<ProjectionExec>() {
        Some(projection) if !all_columns(projection.expr()) && !is_join(projection.input()) => {
            let input = AdapterExec::claiming(projection.input().clone(), None);
            replace_children_if_necessary(node, vec![input]).map(Transformed::yes)
        }
        Some(_) | None => Ok(Transformed::no(node)),
    }
}

impl PhysicalOptimizerRule for ColumnOnlyPushdown {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        self.0.optimize(plan.map_up(fence)?.data, config)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

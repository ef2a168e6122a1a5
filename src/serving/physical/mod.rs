//! Our changes to DataFusion's physical plans.
//!
//! `sort_orders` places sorts and exchanges without trusting operators' declared properties.
//! `projection` and `unnest` replace the operators whose output can be far larger than their input,
//! and `batch_sizes` shrinks the batches of the others where rows are wide. `pushdown` keeps
//! computed columns above the operators that drop rows. `recursion` runs WITH RECURSIVE, and
//! `window` spills. All of them insert the node of `adapter`. `scan` and `hash_join` are operators
//! of our own, which `runtime_filter` connects. `term_scan` lets a scan use a GIN index.

mod adapter;
mod batch_sizes;
mod cpu_share;
mod hash_join;
mod projection;
mod pushdown;
pub(crate) mod recursion;
mod runtime_filter;
mod scan;
mod scan_memory;
mod sequence_order;
mod sort_orders;
mod term_scan;
mod unnest;
mod window;

pub(crate) use adapter::{is_transparent, yielding};
pub(crate) use batch_sizes::BatchSizes;
pub(crate) use hash_join::HybridHashJoinExec;
pub(crate) use scan::RelationScanExec;
pub(crate) use term_scan::TermScan;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use eddyline_expr::rules::{self, PhysicalRule};
use eddyline_expr::walk::WalkTree;
use eddyline_ledger::MemoryOwner;
use std::sync::Arc;

/// A physical operator with its inputs.
type Plan = Arc<dyn ExecutionPlan>;

/// The required optimizer rules and the chosen optional ones.
pub(crate) fn optimizer_rules(is_chosen: &dyn Fn(&str) -> bool) -> Vec<PhysicalRule> {
    rules::physical(is_chosen, Arc::new(sort_orders::ProvenOrders))
        .into_iter()
        .map(pushdown::guarded)
        .collect()
}

/// The steps after the last optimizer rule, which would reject or undo them.
pub(crate) fn finish(
    plan: Plan,
    logical: &LogicalPlan,
    sizes: &BatchSizes,
    owner: &MemoryOwner,
) -> datafusion::common::Result<Plan> {
    plan.for_each(|node| {
        if let Some(scan) = node.downcast_ref::<RelationScanExec>() {
            scan.set_owner(owner);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let plan = window::replace_all(sort_orders::hide_from_aggregates(plan)?, logical)?;
    let plan = projection::split_all(sizes.apply(plan)?)?;
    recursion::take_over(match owner.group().filter(|group| group.has_cpu_limit()) {
        Some(group) => cpu_share::limit_all(plan, group)?,
        None => plan,
    })
}

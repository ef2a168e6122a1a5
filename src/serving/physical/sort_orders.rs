//! Places sorts and exchanges, relying only on sort orders that are proven.
//!
//! Every DataFusion operator claims which of its columns are constant, equivalent or sorted, and
//! its consumer drops sort keys, ends a top-N early or aggregates in runs on that basis. Some
//! claims are false: a constant survives an outer join or a grouping set, and a join is "sorted" by
//! the keys of both sides. So no claim reaches a consumer here. An [`AdapterExec`] above each
//! operator hides them all, and declares an order only where [`proven_order`] finds one. That
//! function is the allow list; `tests/it/sort_orders.rs` tests each of its cases against
//! PostgreSQL.
//!
//! A sort that the logical plan asks for is never moved, shortened, or removed because nothing
//! seems to need it.

use super::adapter::{AdapterExec, is_transparent};
use super::{Plan, unnest};
use crate::attempts::SERIAL_BATCH_ROWS;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::config::ConfigOptions;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    LexOrdering, PhysicalExpr, PhysicalSortExpr, PhysicalSortRequirement,
};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::enforce_distribution::{
    DistributionContext, PlanWithKeyRequirements, adjust_input_keys_ordering,
    ensure_distribution_with_stats,
};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlanProperties, replace_children_if_necessary};
use eddyline_expr::walk::WalkTree;
use std::sync::Arc;

/// The rule that runs instead of DataFusion's `EnsureRequirements`.
#[derive(Debug)]
pub(crate) struct ProvenOrders;

impl PhysicalOptimizerRule for ProvenOrders {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let keys = PlanWithKeyRequirements::new_default(super::hash_join::replace_all(plan)?);
        let plan = datafusion::common::tree_node::TreeNode::transform_down(
            keys,
            adjust_input_keys_ordering,
        )?
        .data
        .plan;
        let plan =
            unnest::stream_all(plan)?.map_up(compute_volatile_keys)?.data.map_up(hide_claims)?.data;
        let plan = place_exchanges(plan, config)?.map_up(place_sorts)?.data;
        let has_lacked_memory = config.execution.batch_size.get() == SERIAL_BATCH_ROWS;
        Ok(if has_lacked_memory { plan.map_up(spill_top_n)?.data } else { plan })
    }

    fn name(&self) -> &str {
        "ProvenOrders"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn partitions(plan: &Plan) -> usize {
    plan.output_partitioning().partition_count()
}

/// A sort evaluates its keys several times, and takes a volatile call with constant arguments for a
/// constant. Such keys become columns.
fn compute_volatile_keys(node: Plan) -> Result<Transformed<Plan>> {
    let Some(sort) = node
        .downcast_ref::<SortExec>()
        .filter(|sort| sort.expr().iter().any(|key| is_volatile(&key.expr)))
    else {
        return Ok(Transformed::no(node));
    };
    let column = |name: &str, at: usize| Arc::new(Column::new(name, at)) as Arc<dyn PhysicalExpr>;
    let columns: Vec<_> = node
        .schema()
        .fields()
        .iter()
        .enumerate()
        .map(|(at, field)| (column(field.name(), at), field.name().clone()))
        .collect();
    let mut extended = columns.clone();
    let mut keys = Vec::new();
    for key in sort.expr().iter() {
        let name = format!("key {}", keys.len() + 1);
        keys.push(PhysicalSortExpr::new(column(&name, extended.len()), key.options));
        extended.push((key.expr.clone(), name));
    }
    let keys = LexOrdering::new(keys).expect("a sort has a key");
    let sorted =
        SortExec::new(keys, Arc::new(ProjectionExec::try_new(extended, sort.input().clone())?))
            .with_fetch(sort.fetch());
    Ok(Transformed::yes(Arc::new(ProjectionExec::try_new(columns, Arc::new(sorted))?)))
}

fn hide_claims(node: Plan) -> Result<Transformed<Plan>> {
    // The two halves of a plain aggregate stay adjacent, so that they can be combined. The first
    // one has nothing to base a claim on.
    let is_plain_partial = |input: &Plan| {
        input.downcast_ref::<AggregateExec>().is_some_and(|partial| {
            *partial.mode() == AggregateMode::Partial
                && !partial.group_expr().has_grouping_set()
                && partial.aggr_expr().iter().all(|call| call.order_bys().is_empty())
        })
    };
    let hidden = |input: &Plan| {
        if is_plain_partial(input) {
            input.clone()
        } else {
            AdapterExec::claiming(input.clone(), None)
        }
    };
    let inputs = node.children().into_iter().map(hidden).collect();
    replace_children_if_necessary(node, inputs).map(Transformed::yes)
}

/// Whether an operator turns each batch into one batch, in order.
fn is_row_wise(plan: &Plan) -> bool {
    plan.is::<ProjectionExec>()
        || plan.is::<FilterExec>()
        || plan.is::<GlobalLimitExec>()
        || plan.is::<LocalLimitExec>()
}

/// Whether rows come from an ORDER BY, whose order the select list and LIMIT have to keep.
fn follows_sort(mut plan: &Plan) -> bool {
    while is_row_wise(plan) || is_transparent(plan.as_ref()) {
        plan = plan.children()[0];
    }
    plan.is::<SortExec>()
}

fn place_exchanges(plan: Plan, config: &ConfigOptions) -> Result<Plan> {
    let mut serial = None;
    let statistics = StatisticsContext::new();
    let placed = DistributionContext::new_default(plan).map_up(|node| {
        if !follows_sort(&node.plan) {
            return ensure_distribution_with_stats(node, config, &statistics);
        }
        let serial = serial.get_or_insert_with(|| {
            let mut serial = config.clone();
            serial.optimizer.enable_round_robin_repartition = false;
            serial
        });
        ensure_distribution_with_stats(node, serial, &statistics)
    });
    Ok(placed?.data.plan)
}

/// The keys by which each partition of a plan is known to be sorted.
fn proven_order(plan: &Plan) -> Vec<PhysicalSortExpr> {
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        return sort.expr().to_vec();
    }
    if let Some(merge) = plan.downcast_ref::<SortPreservingMergeExec>() {
        return merge.expr().to_vec();
    }
    // A series of integers.
    if plan.is::<LazyMemoryExec>() {
        return plan
            .equivalence_properties()
            .output_ordering()
            .map(|order| order.to_vec())
            .unwrap_or_default();
    }
    let [input] = plan.children()[..] else { return Vec::new() };
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return projected(input, plan, |key| {
            projection.expr().iter().position(|output| output.expr.eq(key))
        });
    }
    if let Some(columns) =
        plan.downcast_ref::<FilterExec>().and_then(|filter| filter.projection().as_ref())
    {
        return projected(input, plan, |key| {
            columns
                .iter()
                .position(|at| key.downcast_ref::<Column>().is_some_and(|key| key.index() == *at))
        });
    }
    let is_window = plan.is::<BoundedWindowAggExec>() || plan.is::<WindowAggExec>();
    let splits_one_partition = plan.is::<RepartitionExec>() && partitions(input) == 1;
    if is_row_wise(plan) || is_transparent(plan.as_ref()) || is_window || splits_one_partition {
        proven_order(input)
    } else {
        Vec::new()
    }
}

/// The leading keys of the input's order that are columns of `plan`, where `position` finds them.
fn projected(
    input: &Plan,
    plan: &Plan,
    position: impl Fn(&Arc<dyn PhysicalExpr>) -> Option<usize>,
) -> Vec<PhysicalSortExpr> {
    let schema = plan.schema();
    let column = |key: PhysicalSortExpr| {
        let at = position(&key.expr)?;
        Some(PhysicalSortExpr::new(Arc::new(Column::new(schema.field(at).name(), at)), key.options))
    };
    proven_order(input).into_iter().map_while(column).collect()
}

/// The rows of `input` in the required order, in as many partitions as before, and at most `fetch`
/// of them.
fn sorted(input: Plan, required: Vec<PhysicalSortRequirement>, fetch: Option<usize>) -> Plan {
    // Partitions are sorted in parallel and merged, not collected and sorted.
    let parts = if input.is::<CoalescePartitionsExec>() && input.fetch().is_none() {
        input.children()[0].clone()
    } else {
        input.clone()
    };
    let mut proven = proven_order(&parts);
    proven.truncate(required.len());
    let satisfies = |(has, wanted): (&PhysicalSortExpr, &PhysicalSortRequirement)| {
        has.expr.eq(&wanted.expr) && wanted.options.is_none_or(|options| options == has.options)
    };
    let is_sorted = proven.len() == required.len() && proven.iter().zip(&required).all(satisfies);
    let keys = if is_sorted { proven } else { required.into_iter().map(Into::into).collect() };
    let Some(order) = LexOrdering::new(keys) else { return input };
    let is_merged = partitions(&parts) > partitions(&input);
    let parts: Plan = match (is_sorted, fetch) {
        (true, Some(fetch)) => Arc::new(LocalLimitExec::new(parts, fetch)),
        (true, None) => parts,
        (false, _) => {
            let is_parallel = partitions(&parts) > 1;
            Arc::new(
                SortExec::new(order.clone(), parts)
                    .with_preserve_partitioning(is_parallel)
                    .with_fetch(fetch),
            )
        }
    };
    let parts = AdapterExec::claiming(parts, Some(order.clone()));
    if is_merged {
        Arc::new(SortPreservingMergeExec::new(order, parts).with_fetch(fetch))
    } else {
        parts
    }
}

/// A top-N keeps its rows in memory, and a whole sort can spill.
fn spill_top_n(node: Plan) -> Result<Transformed<Plan>> {
    let sort = node.downcast_ref::<SortExec>();
    let Some((sort, fetch)) = sort.zip(node.fetch()) else { return Ok(Transformed::no(node)) };
    let whole = SortExec::new(sort.expr().clone(), sort.input().clone())
        .with_preserve_partitioning(sort.preserve_partitioning());
    Ok(Transformed::yes(Arc::new(LocalLimitExec::new(Arc::new(whole), fetch))))
}

fn place_sorts(node: Plan) -> Result<Transformed<Plan>> {
    if let Some(sort) = node.downcast_ref::<SortExec>() {
        let required = sort.expr().iter().cloned().map(Into::into).collect();
        return Ok(Transformed::yes(sorted(sort.input().clone(), required, sort.fetch())));
    }
    let inputs =
        node.children().into_iter().zip(node.required_input_ordering()).map(|(input, required)| {
            match required {
                // Only constant keys are satisfied without a sort: the input claims no order.
                Some(required)
                    if !input
                        .equivalence_properties()
                        .ordering_satisfy_requirement(required.first().clone())? =>
                {
                    Ok(sorted(input.clone(), required.into_single().into(), None))
                }
                Some(_) | None => Ok(input.clone()),
            }
        });
    let inputs = inputs.collect::<Result<_>>()?;
    replace_children_if_necessary(node, inputs).map(Transformed::yes)
}

/// An aggregate that sees the order of its calls' ORDER BY would take it for an order of its
/// groups, which it is not for grouping sets.
pub(super) fn hide_from_aggregates(plan: Plan) -> Result<Plan> {
    let hidden = plan.map_up(|node| match node.downcast_ref::<AggregateExec>() {
        Some(aggregate)
            if aggregate.aggr_expr().iter().any(|call| !call.order_bys().is_empty()) =>
        {
            let input = AdapterExec::claiming(aggregate.input().clone(), None);
            replace_children_if_necessary(node, vec![input]).map(Transformed::yes)
        }
        Some(_) | None => Ok(Transformed::no(node)),
    });
    Ok(hidden?.data)
}

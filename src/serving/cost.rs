//! Applies the cost-based rewrites of [`eddyline_expr::cost`] to a query.

use crate::provider::RelationTable;
use crate::reader::RelationReader;
use crate::statistics::StatisticsCache;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::source_as_provider;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use eddyline_expr::cost::{CardinalityEstimator, MIN_ROWS};
use eddyline_expr::rules;
use eddyline_expr::walk::WalkTree;
use std::collections::BTreeMap;

fn reader_of(scan: &TableScan) -> Option<RelationReader> {
    Some(source_as_provider(&scan.source).ok()?.downcast_ref::<RelationTable>()?.reader().clone())
}

fn has_choices(node: &LogicalPlan) -> bool {
    let is_distinct = |call: &Expr| {
        call.has(|part| matches!(part, Expr::AggregateFunction(call) if call.params.distinct))
    };
    matches!(node, LogicalPlan::Join(_))
        || matches!(node, LogicalPlan::Aggregate(aggregate) if aggregate.aggr_expr.iter().any(is_distinct))
}

/// Rewrites an optimized plan.
pub(crate) async fn optimize(
    plan: LogicalPlan,
    state: &SessionState,
    cache: &StatisticsCache,
) -> Result<LogicalPlan> {
    let mut readers = BTreeMap::new();
    let mut is_needed = false;
    plan.apply_with_subqueries(|node| {
        is_needed |= has_choices(node);
        if let LogicalPlan::TableScan(scan) = node {
            readers.extend(reader_of(scan).map(|reader| (reader.desc().id, reader)));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !is_needed
        || !readers
            .values()
            .any(|reader| reader.row_versions().is_ok_and(|rows| rows as f64 >= MIN_ROWS))
    {
        return Ok(plan);
    }
    // If a table cannot be read, its scan reports that.
    let loaded = futures::future::join_all(Vec::from_iter(
        readers.values().map(|reader| cache.load(reader)),
    ))
    .await;
    let tables = BTreeMap::from_iter(
        readers.keys().zip(loaded.into_iter().map(|statistics| statistics.ok())),
    );
    let statistics = |scan: &TableScan| tables.get(&reader_of(scan)?.desc().id)?.clone();
    let estimator = CardinalityEstimator::new(&statistics);
    let plan = estimator
        .order_joins(plan)?
        .transform_data(|plan| estimator.split_distinct_counts(plan))?;
    let plan = plan.transform_data(|plan| estimator.reduce_subqueries(plan))?;
    estimator.choose_build_sides(rules::prune_columns(plan, state)?)
}

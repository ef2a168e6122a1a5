//! The statistics of a plan's relations, and the estimates that EXPLAIN shows.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::cost::{CardinalityEstimator, RelationStatistics};
use eddyline_expr::walk::WalkTree;
use eddyline_sql::statement::BindContext;
use eddyline_types::ObjectId;
use std::collections::BTreeMap;
use std::sync::Arc;

fn relation_of(scan: &TableScan) -> Option<ObjectId> {
    scan.source
        .downcast_ref::<RelationSource>()
        .filter(|source| !source.is_lookup && !source.is_history)
        .map(|source| source.relation)
}

/// The statistics of all inputs of a plan.
pub(super) struct InputStatistics(BTreeMap<ObjectId, Arc<RelationStatistics>>);

impl InputStatistics {
    /// `None` unless all inputs are stored relations with statistics, and one of them is large.
    pub(super) fn of(plan: &LogicalPlan, context: &BindContext<'_>) -> Option<Self> {
        let mut inputs = Vec::new();
        let visit = |node: &LogicalPlan| {
            if let LogicalPlan::TableScan(scan) = node {
                inputs.push(relation_of(scan).filter(|id| {
                    context.catalog.relations.get(id).is_some_and(|input| input.table.is_some())
                }));
            }
            Ok(TreeNodeRecursion::Continue)
        };
        plan.apply_with_subqueries(visit).ok()?;
        let inputs: Vec<ObjectId> = inputs.into_iter().collect::<Option<_>>()?;
        inputs.iter().find(|id| context.system.is_large(**id))?;
        // All are asked for, so that one more binding has them.
        let found =
            Vec::from_iter(inputs.into_iter().map(|id| Some((id, context.system.statistics(id)?))));
        found.into_iter().collect::<Option<_>>().map(InputStatistics)
    }

    /// With event time, the order of joins decides which state expires.
    pub(super) fn has_event_time(&self, context: &BindContext<'_>) -> bool {
        self.0
            .keys()
            .filter_map(|id| context.catalog.relations.get(id))
            .any(|input| input.time != Default::default())
    }

    pub(super) fn with_estimator<T>(&self, work: impl FnOnce(CardinalityEstimator<'_>) -> T) -> T {
        work(CardinalityEstimator::new(&|scan| self.0.get(&relation_of(scan)?).cloned()))
    }
}

/// The estimates of a query, as the query engine would run it.
pub(super) fn query_estimates(
    plan: &LogicalPlan,
    context: &BindContext<'_>,
    lines: &mut Vec<String>,
) {
    let Some(statistics) = InputStatistics::of(plan, context) else { return };
    statistics.with_estimator(|estimator| {
        let ordered = super::optimize::with_join_order(
            plan.clone(),
            context.orders_joins().then_some(&estimator),
        );
        if let Ok(plan) = ordered {
            lines.extend([String::new(), "Estimates:".to_owned()]);
            describe(&plan, &estimator, 1, lines);
        }
    });
}

/// The estimates of a view or sink over today's rows.
pub(super) fn job_estimates(
    job: &super::StreamJob,
    context: &BindContext<'_>,
    lines: &mut Vec<String>,
) {
    let Some(statistics) = InputStatistics::of(&job.logical, context) else { return };
    lines.extend([String::new(), "Estimates:".to_owned()]);
    statistics.with_estimator(|estimator| describe(&job.logical, &estimator, 1, lines));
    lines.extend(job.state.map(|state| {
        format!("  State: {:.0} rows, {:.1} MB uncompressed", state.rows, state.bytes / 1e6)
    }));
}

/// One line for each scan, filter, join and aggregate.
fn describe(
    plan: &LogicalPlan,
    estimator: &CardinalityEstimator<'_>,
    depth: usize,
    lines: &mut Vec<String>,
) {
    let label = match plan {
        LogicalPlan::TableScan(scan) => {
            Some(format!("Scan {}", eddyline_sql::without_marks(scan.table_name.table())))
        }
        LogicalPlan::Join(join) => Some(format!("{} join", join.join_type)),
        LogicalPlan::Filter(_) => Some("Filter".to_owned()),
        LogicalPlan::Aggregate(_) => Some("Aggregate".to_owned()),
        LogicalPlan::Limit(_) => Some("Limit".to_owned()),
        LogicalPlan::Union(_) => Some("Union".to_owned()),
        _ => None,
    };
    if let Some(label) = &label {
        let rows = estimator
            .estimate(plan)
            .map_or("?".to_owned(), |estimate| format!("{:.0}", estimate.rows));
        lines.push(format!("{}{label}  (rows={rows})", "  ".repeat(depth)));
    }
    plan.inputs()
        .into_iter()
        .for_each(|input| describe(input, estimator, depth + usize::from(label.is_some()), lines));
}

/// What a view's operators store.
#[derive(Clone, Copy, Default)]
pub(crate) struct StateEstimate {
    pub rows: f64,
    pub bytes: f64,
}

/// The key and the weight that a state table adds to a row.
const ROW_OVERHEAD_BYTES: f64 = 24.0;

impl super::lower::StreamPlanner<'_> {
    /// Adds the rows of a plan to the estimated state.
    pub(super) fn count_state(&mut self, stored: &LogicalPlan) {
        let estimate = self.estimator.and_then(|estimator| estimator.estimate(stored));
        self.state = self.state.zip(estimate).map(|(state, more)| StateEstimate {
            rows: state.rows + more.rows,
            bytes: state.bytes + more.bytes() + more.rows * ROW_OVERHEAD_BYTES,
        });
    }

    /// Counts what a node other than a join stores.
    pub(super) fn count_state_of(&mut self, node: &LogicalPlan) {
        let keeps_values = |part: &Expr| matches!(part, Expr::AggregateFunction(call) if call.params.distinct || !matches!(call.func.name(), "sum" | "count" | "avg"));
        match node {
            LogicalPlan::Aggregate(aggregate)
                if aggregate.aggr_expr.iter().any(|call| call.has(keeps_values)) =>
            {
                self.count_state(&aggregate.input)
            }
            LogicalPlan::Aggregate(_) => self.count_state(node),
            LogicalPlan::Window(_) | LogicalPlan::Limit(_) => self.count_state(node.inputs()[0]),
            _ => {}
        }
    }
}

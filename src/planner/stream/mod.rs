//! The stream planner: from a query to the fragments that keep its result up to date.
//!
//! Reading order: [`optimize`] (DataFusion's rules that we want), [`plan`] (our operators as a
//! tree, with keys and distribution), [`lower`], [`aggregate`], [`ordered`], [`join`] and
//! [`recursion`] (from logical plans to that tree), [`fragment`] (from the tree to fragments, edges
//! and state tables), [`table`] (the job of a base table), [`sink`] (that of a sink), [`time`]
//! (watermarks and what uses them), `models` (vector indexes, embeddings, history), `functions`
//! (those in other languages), [`explain`].
//!
//! Invariant of the tree: a node's columns begin with those of the logical plan that it stands for,
//! in order; hidden key columns follow.

pub(crate) mod aggregate;
pub(crate) mod cdc;
mod description;
mod estimates;
pub(crate) mod explain;
pub(crate) mod fragment;
mod functions;
pub(crate) mod generated;
pub(crate) mod hash_agg;
mod index_join;
mod join;
pub(crate) mod keys;
pub(crate) mod lower;
mod models;
pub(crate) mod optimize;
pub(crate) mod ordered;
mod panes;
pub(crate) mod plan;
pub(crate) mod recursion;
pub mod rewire;
mod sharing;
pub(crate) mod sink;
pub(crate) mod table;
mod term_index;
pub(crate) mod time;
pub mod widening;

use datafusion::logical_expr::LogicalPlan;
use eddyline_expr::cost::CardinalityEstimator;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::{ColumnDef, FragmentGraph, Relation, RelationKind};
use eddyline_sql::bind::{Binder, PlannedQuery};
use eddyline_types::{Error, Result, SqlState, TableId};

/// The number of the materialised table within its graph.
pub(crate) const MAIN_TABLE: TableId = TableId(1);

/// The number of the errors table within its graph.
pub(crate) const ERRORS_TABLE: TableId = TableId(2);

/// What a view or sink runs.
pub(crate) struct StreamJob {
    pub graph: FragmentGraph,
    /// All columns of the materialised table, hidden ones last (empty for sinks).
    pub columns: Vec<ColumnDef>,
    /// Key of the materialised table; empty: rows may repeat.
    pub key: Vec<usize>,
    pub append_only: bool,
    /// Columns that have a watermark.
    pub watermarked: Vec<usize>,
    pub notices: Vec<String>,
    /// For EXPLAIN.
    pub logical: LogicalPlan,
    /// For EXPLAIN.
    pub tree: plan::StreamPlan,
    /// For EXPLAIN.
    pub state: Option<estimates::StateEstimate>,
}

/// One way to run a query.
struct LoweredQuery {
    logical: LogicalPlan,
    tree: plan::StreamPlan,
    notices: Vec<String>,
    lookups: Vec<eddyline_types::ObjectId>,
    state: Option<estimates::StateEstimate>,
}

fn lowered(
    binder: &Binder<'_>,
    plan: &LogicalPlan,
    need_key: bool,
    estimator: Option<&CardinalityEstimator<'_>>,
    is_cost_based: bool,
) -> Result<LoweredQuery> {
    let is_allowed = binder
        .context
        .settings
        .get("streaming_enable_delta_join")
        .is_none_or(|setting| setting == "on");
    let logical = optimize::with_join_order(plan.clone(), estimator.filter(|_| is_cost_based))
        .map_err(|e| binder.failure(e))?;
    let mut notices = Vec::new();
    let mut planner = lower::StreamPlanner {
        catalog: binder.context.catalog,
        notices: &mut notices,
        closes: binder.parsed.tree.emits_on_close(),
        origins: 0,
        lookups: Vec::new(),
        shares_indexes: is_allowed,
        is_cost_based,
        estimator,
        state: Some(Default::default()),
        shared: Vec::new(),
    };
    let lifted = functions::lift::lift_calls(logical.clone(), planner.catalog, planner.closes)
        .map_err(|e| binder.failure(e))?;
    let mut tree = planner.lower(&lifted, need_key).and_then(|tree| planner.closed(tree))?;
    planner.count_state(&logical);
    time::inputs::group_inputs(&mut tree);
    if tree.schema.len() < plan.schema().fields().len() {
        return Err(Error::internal("the stream plan lost columns"));
    }
    Ok(LoweredQuery { logical, tree, lookups: planner.lookups, state: planner.state, notices })
}

/// The cost-based plan of a view, if its readers cannot tell it from the written one.
fn cheapest(
    binder: &Binder<'_>,
    plan: &LogicalPlan,
    need_key: bool,
    relation: &Relation,
) -> Result<LoweredQuery> {
    let context = &binder.context;
    let has_choice = relation.kind() == RelationKind::MaterializedView
        && context.orders_joins()
        && plan.has(|node| matches!(node, LogicalPlan::Join(_)));
    let statistics = (has_choice || binder.is_explained.get())
        .then(|| estimates::InputStatistics::of(plan, context))
        .flatten();
    let Some(statistics) = statistics else { return lowered(binder, plan, need_key, None, false) };
    statistics.with_estimator(|estimator| {
        let estimator = &estimator.for_view();
        let written = lowered(binder, plan, need_key, Some(estimator), false)?;
        let visible = |key: &Vec<usize>| {
            key.iter().all(|at| *at < plan.schema().fields().len()).then(|| key.clone())
        };
        let outline =
            |query: &LoweredQuery| (query.tree.key.as_ref().map(visible), query.tree.append_only);
        let is_movable = has_choice && !statistics.has_event_time(context);
        let ordered = is_movable
            .then(|| lowered(binder, plan, need_key, Some(estimator), true).ok())
            .flatten();
        Ok(ordered.filter(|ordered| outline(ordered) == outline(&written)).unwrap_or(written))
    })
}

/// Plans the query of a materialised view or sink.
pub(crate) fn plan_query(
    binder: &Binder<'_>,
    planned: PlannedQuery,
    relation: &Relation,
) -> Result<StreamJob> {
    let names = planned.names.clone();
    let target = match relation.spec() {
        Some(spec) if relation.kind() == RelationKind::Sink => {
            Some(sink::SinkPlanner::of(spec, &names)?)
        }
        _ => None,
    };
    let need_key = target.as_ref().is_none_or(|t| t.needs_key());
    let mut query = cheapest(binder, &planned.plan, need_key, relation)?;
    if binder.parsed.tree.emits_on_close() {
        time::filter::check_closed(&query.tree)?;
    }
    let job = match target {
        None => fragment::view_job(query.tree, &names, relation)?.with_canonical_numbers(),
        Some(target) => {
            if target.is_ambiguous(&query.tree)? {
                query =
                    cheapest(binder, &target.one_row_per_key(planned.plan)?, need_key, relation)?;
            }
            target.job(&query.tree, relation)?
        }
    };
    let fragment::PlannedJob { graph, columns, key, append_only, watermarked, tree } = job;
    if columns.len() > 1600 {
        return Err(Error::user(SqlState::LIMIT_EXCEEDED, "views can have at most 1600 columns"));
    }
    binder.reads.borrow_mut().extend(query.lookups);
    Ok(StreamJob {
        graph,
        columns,
        key,
        append_only,
        watermarked,
        notices: query.notices,
        logical: query.logical,
        tree,
        state: query.state,
    })
}

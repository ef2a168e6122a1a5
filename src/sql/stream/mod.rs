//! The stream planner: from a query to the fragments that keep its result up to date.
//!
//! Reading order: [`optimize`] (DataFusion's rules that we want), [`plan`] (our operators as a tree, with keys and distribution),
//! [`lower`], [`aggregate`], [`ordered`], [`join`] and [`recursion`] (from logical plans to that tree), [`fragment`] (from the tree to fragments, edges and state
//! tables), [`table`] (the job of a base table), [`sink`] (that of a sink), [`time`] (watermarks and what uses them), `models` (vector indexes, embeddings, history), [`explain`].
//!
//! Invariant of the tree: a node's columns begin with those of the logical plan that it stands for, in order; hidden key columns follow.

pub(crate) mod aggregate;
pub(crate) mod cdc;
pub(crate) mod explain;
pub(crate) mod fragment;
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
pub(crate) mod time;

pub(crate) use lower::check_generated as check_immutable;

use crate::bind::{Binder, PlannedQuery};
use datafusion::logical_expr::LogicalPlan;
use eddyline_protocol::{ColumnDef, FragmentGraph, Relation, RelationKind};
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
}

/// Plans the query of a materialised view or sink.
pub(crate) fn plan_query(binder: &Binder<'_>, planned: PlannedQuery, relation: &Relation) -> Result<StreamJob> {
    let names = planned.names.clone();
    let mut notices = Vec::new();
    let target = match &relation.spec {
        Some(spec) if relation.kind == RelationKind::Sink => Some(sink::SinkPlanner::of(spec, &names)?),
        _ => None,
    };
    let need_key = target.as_ref().is_none_or(|t| t.needs_key());
    let closes = binder.parsed.tree.emits_on_close();
    let is_allowed = binder.context.settings.get("streaming_enable_delta_join").is_none_or(|setting| setting == "on");
    let shares_indexes = is_allowed && binder.context.catalog.codec >= eddyline_protocol::codec::PACKED;
    let mut lower = |plan: LogicalPlan| {
        let logical = optimize::optimize(plan).map_err(|e| binder.failure(e))?;
        notices.clear();
        let mut lower = lower::StreamPlanner {
            catalog: binder.context.catalog,
            notices: &mut notices,
            closes,
            origins: 0,
            lookups: Vec::new(),
            shares_indexes,
        };
        let mut tree = lower.lower(&logical, need_key).and_then(|tree| lower.closed(tree))?;
        binder.reads.borrow_mut().extend(lower.lookups);
        time::inputs::group_inputs(&mut tree);
        if tree.schema.len() < names.len() {
            return Err(Error::internal("the stream plan lost columns"));
        }
        Ok((logical, tree))
    };
    let (mut logical, mut tree) = lower(planned.plan.clone())?;
    if closes {
        time::filter::check_closed(&tree)?;
    }
    let job = match target {
        None => fragment::view_job(tree, &names, relation, binder.context.catalog.codec)?.with_canonical_numbers(),
        Some(target) => {
            if target.is_ambiguous(&tree)? {
                (logical, tree) = lower(target.one_row_per_key(planned.plan)?)?;
            }
            target.job(&tree, relation, binder.context.catalog.codec)?
        }
    };
    let fragment::PlannedJob { graph, columns, key, append_only, watermarked, tree } = job;
    if columns.len() > 1600 {
        return Err(Error::user(SqlState::LIMIT_EXCEEDED, "views can have at most 1600 columns"));
    }
    Ok(StreamJob { graph, columns, key, append_only, watermarked, notices, logical, tree })
}

//! Finds the [`DirectPlan`] of a query whose subqueries are still in place.
//!
//! `flat` brings a select-project-join block into normal form, `paths` finds the keys that can read
//! each of its relations, `select` orders the joins, and `operators` plans what lies between
//! blocks.

mod flat;
mod guards;
mod operators;
mod paths;
mod select;

use super::plans;
use crate::statement::{BindContext, SystemTables};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Column;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::direct::DirectStep;
use eddyline_expr::direct::{DirectNode, DirectPlan};
use eddyline_protocol::Catalog;
use eddyline_types::ObjectId;
use std::sync::Arc;

/// Plan nodes that are visited before planning gives up, and blocks that may nest. A plan runs on a
/// thread with a normal stack.
const MAX_STEPS: usize = 500;
const MAX_DEPTH: usize = 10;

/// `None`: the query needs the query engine.
pub(crate) fn plan(
    plan: &LogicalPlan,
    context: &BindContext<'_>,
    parameters: &[DataType],
) -> Option<Arc<DirectPlan>> {
    let is_stored = |node: &LogicalPlan| matches!(node, LogicalPlan::TableScan(scan) if scan.source.downcast_ref::<RelationSource>().is_some());
    let search = plan.apply_with_subqueries(|node| {
        Ok(if is_stored(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    search.ok().filter(|end| *end == TreeNodeRecursion::Stop)?;
    // A call may wait for long, and a direct plan runs on its connection's thread.
    (!crate::routines::plan_calls(plan, |_| true)).then_some(())?;
    let mut planner = DirectPlanner {
        catalog: context.catalog,
        system: context.system,
        steps: 0..MAX_STEPS,
        summary: PlanSummary::default(),
    };
    let scope = ParameterScope { types: parameters.to_vec(), outer: Vec::new(), depth: 0 };
    let root = planner.block(plan, &scope, &plans::columns(plan), &[])?;
    let PlanSummary { scanned, uses_vector_index, steps, cost: _ } = planner.summary;
    Some(Arc::new(DirectPlan { root, scanned, uses_vector_index, steps }))
}

struct DirectPlanner<'c> {
    catalog: &'c Catalog,
    system: &'c dyn SystemTables,
    steps: std::ops::Range<usize>,
    summary: PlanSummary,
}

/// What has been planned so far. An abandoned attempt restores it.
#[derive(Clone, Default)]
struct PlanSummary {
    scanned: Vec<ObjectId>,
    uses_vector_index: bool,
    steps: Vec<(usize, DirectStep)>,
    /// The sum of the costs of the access paths.
    cost: usize,
}

/// The parameters of a subplan: the statement's, then the arguments of each enclosing subplan.
#[derive(Clone)]
struct ParameterScope {
    types: Vec<DataType>,
    /// The parameters that stand for outer references, innermost last.
    outer: Vec<(Column, Expr)>,
    depth: usize,
}

impl ParameterScope {
    fn nested(&self) -> Option<Self> {
        (self.depth < MAX_DEPTH).then(|| ParameterScope { depth: self.depth + 1, ..self.clone() })
    }

    fn add(&mut self, of: &DataType) -> Expr {
        self.types.push(of.clone());
        Expr::Placeholder(Placeholder::new_with_field(
            format!("${}", self.types.len()),
            Some(Arc::new(Field::new("", of.clone(), true))),
        ))
    }
}

impl DirectPlanner<'_> {
    /// Plans `output` over a plan's rows. The caller drops the rows that fail `pushed`, so they may
    /// be left out.
    fn block(
        &mut self,
        plan: &LogicalPlan,
        scope: &ParameterScope,
        output: &[Expr],
        pushed: &[Expr],
    ) -> Option<DirectNode> {
        let query = self.flatten(plan, scope, output, pushed)?;
        Some(DirectNode::Select(Box::new(self.select(&query, scope)?)))
    }

    fn explain(&mut self, scope: &ParameterScope, step: DirectStep) {
        self.summary.steps.push((scope.depth, step));
    }
}

//! Splits a correlated subquery into an uncorrelated plan and join conditions.

use super::{Decorrelator, any_expression, refers};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result as DfResult};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use eddyline_expr::walk::WalkTree;

/// A decorrelated subquery with the conditions that join it to the outer query.
pub(super) struct DetachedSubquery {
    /// Has the subquery's columns, found by name, and those that the conditions need.
    pub plan: LogicalPlan,
    /// Conditions over the plan's columns and outer references.
    pub conditions: Vec<Expr>,
}

impl DetachedSubquery {
    /// Columns of the plan that the conditions need.
    pub(super) fn keys(&self) -> Vec<Column> {
        let mut keys: Vec<Column> = Vec::new();
        for condition in &self.conditions {
            let mut found: Vec<&Column> =
                condition.column_refs().into_iter().filter(|c| !keys.contains(c)).collect();
            found.sort_unstable();
            keys.extend(found.into_iter().cloned().collect::<Vec<_>>());
        }
        keys
    }

    /// Whether each outer row decides the values of all keys.
    pub(super) fn binds(&self) -> bool {
        let binds = |condition: &Expr| {
            let Expr::BinaryExpr(BinaryExpr {
                left,
                op: Operator::Eq | Operator::IsNotDistinctFrom,
                right,
            }) = condition
            else {
                return false;
            };
            let is_key = |e: &Expr| matches!(e, Expr::Column(_));
            (is_key(left) && right.column_refs().is_empty())
                || (is_key(right) && left.column_refs().is_empty())
        };
        self.conditions.iter().all(binds)
    }
}

/// References to `outer` as columns.
pub(super) fn own(expr: Expr, outer: &DFSchema) -> DfResult<Expr> {
    let own = expr.map_up(|e| {
        Ok(match e {
            Expr::OuterReferenceColumn(_, c) if outer.has_column(&c) => {
                Transformed::yes(Expr::Column(c))
            }
            other => Transformed::no(other),
        })
    });
    Ok(own?.data)
}

/// Columns of `outer` as references from inside a subquery.
pub(super) fn from_inside(expr: Expr, outer: &DFSchema) -> DfResult<Expr> {
    let referring = expr.map_up(|e| {
        Ok(match e {
            Expr::Column(c) => Transformed::yes(Expr::OuterReferenceColumn(
                outer.qualified_field_from_column(&c)?.1.clone(),
                c,
            )),
            other => Transformed::no(other),
        })
    });
    Ok(referring?.data)
}

/// The outer query, with the subqueries joined to it so far.
pub(super) struct OuterQuery {
    pub plan: LogicalPlan,
    /// The plan before those joins. It has at least the same rows and is cheaper for computing
    /// distinct outer values.
    pub first: LogicalPlan,
}

impl From<LogicalPlan> for OuterQuery {
    fn from(plan: LogicalPlan) -> Self {
        OuterQuery { first: plan.clone(), plan }
    }
}

impl OuterQuery {
    pub(super) fn schema(&self) -> &DFSchema {
        self.plan.schema()
    }
}

impl Decorrelator {
    /// Decorrelates a plan from `outer`. With `binding`, each outer row determines the values of
    /// all keys. `exprs` are over the plan's columns and are decorrelated too, which may require
    /// such a binding.
    pub(super) fn detach_with(
        &mut self,
        plan: LogicalPlan,
        exprs: Vec<Expr>,
        outer: &OuterQuery,
        binding: bool,
    ) -> DfResult<(DetachedSubquery, Vec<Expr>)> {
        self.count(&plan)?;
        let schema = outer.schema();
        if !exprs.iter().any(|e| refers(e, schema)) {
            if !any_expression(&plan, &mut |e| refers(e, schema))? {
                return Ok((DetachedSubquery { plan, conditions: Vec::new() }, exprs));
            }
            if let Some(pulled) = self.pull(&plan, schema)?
                && (!binding || pulled.binds())
            {
                return Ok((pulled, exprs));
            }
        }
        self.push_down(&plan, exprs, outer)
    }

    /// [`Decorrelator::detach_with`] without expressions.
    pub(super) fn detach(
        &mut self,
        plan: LogicalPlan,
        exprs: Vec<Expr>,
        outer: &OuterQuery,
        binding: bool,
    ) -> DfResult<DetachedSubquery> {
        Ok(self.detach_with(plan, exprs, outer, binding)?.0)
    }
}

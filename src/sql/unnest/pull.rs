//! Pulls correlated predicates, and the columns that they need, up out of a subquery.

use super::detach::DetachedSubquery;
use super::ranked::{below_projection, ranked};
use super::{Decorrelator, any_expression, filtered, refers};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, Result as DfResult};
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, Join, Limit, LogicalPlan, Operator, Projection, Sort,
};
use eddyline_expr::walk::WalkTree;
use std::sync::Arc;

impl Decorrelator {
    /// `None` if an outer reference cannot be pulled up.
    pub(super) fn pull(
        &mut self,
        plan: &LogicalPlan,
        outer: &DFSchema,
    ) -> DfResult<Option<DetachedSubquery>> {
        if !any_expression(plan, &mut |e| refers(e, outer))? {
            return Ok(Some(DetachedSubquery { plan: plan.clone(), conditions: Vec::new() }));
        }
        let free = |exprs: &[Expr]| !exprs.iter().any(|e| refers(e, outer));
        Ok(match plan {
            LogicalPlan::Filter(filter) => match self.pull(&filter.input, outer)? {
                Some(below) => Some(self.pull_conditions(
                    below,
                    split_conjunction_owned(filter.predicate.clone()),
                    outer,
                )?),
                None => None,
            },
            LogicalPlan::Projection(p) if free(&p.expr) => {
                self.pull(&p.input, outer)?.map(|b| project(b, p.expr.clone())).transpose()?
            }
            LogicalPlan::SubqueryAlias(a) => {
                let renamed = a.input.schema().columns().into_iter().zip(a.schema.iter());
                let exprs = renamed
                    .map(|(c, (q, f))| Expr::Column(c).alias_qualified(q.cloned(), f.name()))
                    .collect();
                self.pull(&a.input, outer)?.map(|b| project(b, exprs)).transpose()?
            }
            LogicalPlan::Sort(sort)
                if sort.fetch.is_none() && sort.expr.iter().all(|e| !refers(&e.expr, outer)) =>
            {
                self.pull(&sort.input, outer)?.map(|below| {
                    let sort =
                        Sort { expr: sort.expr.clone(), input: Arc::new(below.plan), fetch: None };
                    DetachedSubquery { plan: LogicalPlan::Sort(sort), conditions: below.conditions }
                })
            }
            LogicalPlan::Limit(limit) => self.pull_limit(limit, outer)?,
            LogicalPlan::Distinct(Distinct::All(input)) => {
                self.pull(input, outer)?.filter(DetachedSubquery::binds).map(|below| {
                    let plan = LogicalPlan::Distinct(Distinct::All(Arc::new(below.plan)));
                    DetachedSubquery { plan, conditions: below.conditions }
                })
            }
            LogicalPlan::Aggregate(a)
                if is_plain_group(a) && free(&a.group_expr) && free(&a.aggr_expr) =>
            {
                match self.pull(&a.input, outer)?.filter(DetachedSubquery::binds) {
                    Some(below) => {
                        let group = a
                            .group_expr
                            .iter()
                            .cloned()
                            .chain(below.keys().into_iter().map(Expr::Column))
                            .collect();
                        let plan = LogicalPlan::Aggregate(Aggregate::try_new(
                            Arc::new(below.plan),
                            group,
                            a.aggr_expr.clone(),
                        )?);
                        Some(DetachedSubquery { plan, conditions: below.conditions })
                    }
                    None => None,
                }
            }
            LogicalPlan::Subquery(s) => self.pull(&s.subquery, outer)?,
            LogicalPlan::Join(join) => self.pull_join(join, outer)?,
            _ => None,
        })
    }

    /// Applies uncorrelated conditions as a filter and pulls correlated ones further up.
    fn pull_conditions(
        &mut self,
        below: DetachedSubquery,
        conditions: Vec<Expr>,
        outer: &DFSchema,
    ) -> DfResult<DetachedSubquery> {
        let (correlated, own): (Vec<_>, Vec<_>) =
            conditions.into_iter().partition(|c| refers(c, outer));
        let plan = filtered(below.plan, own)?;
        let mut exposed: Vec<(Expr, String)> = Vec::new();
        let mut pulled = below.conditions;
        for condition in correlated {
            pulled.push(self.expose(condition, &mut exposed)?);
        }
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let exprs = columns.chain(exposed.into_iter().map(|(e, name)| e.alias(name))).collect();
        let plan = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?);
        Ok(DetachedSubquery { plan, conditions: pulled })
    }

    /// Rewrites a condition over newly named columns: one for a whole uncorrelated side of a
    /// comparison, otherwise one per column.
    fn expose(&mut self, condition: Expr, exposed: &mut Vec<(Expr, String)>) -> DfResult<Expr> {
        let mut named = |expr: Expr| {
            let known = exposed.iter().find(|(e, _)| *e == expr).map(|(_, name)| name.clone());
            let name = known.unwrap_or_else(|| {
                let name = self.name();
                exposed.push((expr, name.clone()));
                name
            });
            Expr::Column(Column::new_unqualified(name))
        };
        let is_inner = |e: &Expr| !e.contains_outer() && !e.column_refs().is_empty();
        let compared = match condition {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(op) => {
                let (left, right) = match (is_inner(&left), is_inner(&right)) {
                    (true, false) if right.column_refs().is_empty() => {
                        (Box::new(named(*left)), right)
                    }
                    (false, true) if left.column_refs().is_empty() => {
                        (left, Box::new(named(*right)))
                    }
                    _ => (left, right),
                };
                Expr::BinaryExpr(BinaryExpr { left, op, right })
            }
            other => other,
        };
        let is_made =
            |c: &Column| c.relation.is_none() && c.name.starts_with(super::GENERATED_PREFIX);
        let mapped = compared.map_up(|e| {
            Ok(match e {
                Expr::Column(c) if !is_made(&c) => Transformed::yes(named(Expr::Column(c))),
                other => Transformed::no(other),
            })
        });
        Ok(mapped?.data)
    }

    fn pull_limit(
        &mut self,
        limit: &Limit,
        outer: &DFSchema,
    ) -> DfResult<Option<DetachedSubquery>> {
        if let Some(plan) = below_projection(limit)? {
            return self.pull(&plan, outer);
        }
        let (order, input) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => (sort.expr.clone(), &sort.input),
            _ => (Vec::new(), &limit.input),
        };
        if order.iter().any(|e| refers(&e.expr, outer)) {
            return Ok(None);
        }
        let Some(below) = self.pull(input, outer)?.filter(DetachedSubquery::binds) else {
            return Ok(None);
        };
        let keys = below.keys().into_iter().map(Expr::Column).collect();
        let plan = ranked(self, below.plan, keys, order, limit)?;
        Ok(Some(DetachedSubquery { plan, conditions: below.conditions }))
    }

    fn pull_join(&mut self, join: &Join, outer: &DFSchema) -> DfResult<Option<DetachedSubquery>> {
        let in_conditions = join.on.iter().any(|(l, r)| refers(l, outer) || refers(r, outer));
        let in_filter = join.filter.as_ref().is_some_and(|f| refers(f, outer));
        if join.join_type == JoinType::Inner && !in_conditions {
            let (Some(left), Some(right)) =
                (self.pull(&join.left, outer)?, self.pull(&join.right, outer)?)
            else {
                return Ok(None);
            };
            let filter = join.filter.clone().filter(|_| !in_filter);
            let plan = rejoined(join, left.plan, right.plan, filter)?;
            let conditions = left.conditions.into_iter().chain(right.conditions).collect();
            let joined = DetachedSubquery { plan, conditions };
            return match join.filter.clone().filter(|_| in_filter) {
                Some(filter) => Ok(Some(self.pull_conditions(
                    joined,
                    split_conjunction_owned(filter),
                    outer,
                )?)),
                None => Ok(Some(joined)),
            };
        }
        let left_decides = matches!(
            join.join_type,
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark
        );
        if !left_decides
            || in_conditions
            || in_filter
            || any_expression(&join.right, &mut |e| refers(e, outer))?
        {
            return Ok(None);
        }
        let Some(left) = self.pull(&join.left, outer)? else { return Ok(None) };
        let plan = rejoined(join, left.plan, join.right.as_ref().clone(), join.filter.clone())?;
        Ok(Some(DetachedSubquery { plan, conditions: left.conditions }))
    }
}

/// The same join of other inputs.
pub(super) fn rejoined(
    join: &Join,
    left: LogicalPlan,
    right: LogicalPlan,
    filter: Option<Expr>,
) -> DfResult<LogicalPlan> {
    let (left, right) = (Arc::new(left), Arc::new(right));
    let (constraint, equality) = (join.join_constraint, join.null_equality);
    Ok(LogicalPlan::Join(Join::try_new(
        left,
        right,
        join.on.clone(),
        filter,
        join.join_type,
        constraint,
        equality,
        join.null_aware,
    )?))
}

fn is_comparison(op: Operator) -> bool {
    use Operator as O;
    matches!(
        op,
        O::Eq
            | O::NotEq
            | O::Lt
            | O::LtEq
            | O::Gt
            | O::GtEq
            | O::IsDistinctFrom
            | O::IsNotDistinctFrom
    )
}

/// A projection that keeps what the conditions need.
fn project(below: DetachedSubquery, exprs: Vec<Expr>) -> DfResult<DetachedSubquery> {
    let keys = below.keys().into_iter().map(Expr::Column);
    let plan = LogicalPlan::Projection(Projection::try_new(
        exprs.into_iter().chain(keys).collect(),
        Arc::new(below.plan),
    )?);
    Ok(DetachedSubquery { plan, conditions: below.conditions })
}

/// GROUP BY columns: without them there is a row even for no input.
fn is_plain_group(a: &Aggregate) -> bool {
    !a.group_expr.is_empty() && !a.group_expr.iter().any(|e| matches!(e, Expr::GroupingSet(_)))
}

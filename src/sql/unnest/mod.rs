//! Decorrelation: rewrites subqueries as joins, for both views and batch queries.
//!
//! Reading order: this file (finding subqueries), [`values`] (scalar, EXISTS and IN results),
//! [`detach`] (removing outer references).
//! [`pull`] pulls correlated predicates up into the join. Where that is impossible, [`push`] pushes
//! the distinct outer values down, as in Neumann and Kemper, "Unnesting Arbitrary Queries", 2015.
//!
//! Plans are rewritten bottom-up, so a subquery has no nested one when it is processed. References
//! to queries further out remain until their level is reached. Columns are resolved by name, and
//! generated names are unique.

mod detach;
mod pull;
mod push;
mod ranked;
mod shared;
mod values;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinType, Result as DfResult};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Expr, Filter, Join, LogicalPlan, LogicalPlanBuilder, Projection, SubqueryAlias,
};
use detach::OuterQuery;
use eddyline_expr::walk::WalkTree;
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

pub use ranked::below_projection;
pub(crate) use ranked::last_rank;
pub use shared::SharedSubplan;

/// Removes all subqueries from a plan. With `keep_constants`, uncorrelated scalar subqueries remain
/// and are executed first.
pub(crate) fn unnest(plan: LogicalPlan, keep_constants: bool) -> DfResult<LogicalPlan> {
    let decorrelator = |shares_volatile| Decorrelator {
        keep_constants,
        shares_volatile,
        has_copied_volatile: false,
        made: 0,
        copied: 0,
    };
    if keep_constants || !shared::is_volatile(&plan) {
        return decorrelator(false).plan(plan);
    }
    // A shared part is optimized on its own, so it is the second choice.
    for mut attempt in [false, true].map(decorrelator) {
        let decorrelated = attempt.plan(plan.clone())?;
        if !attempt.has_copied_volatile {
            return Ok(decorrelated);
        }
    }
    let error = Error::unsupported(
        "a volatile function in these correlated subqueries of a materialized view or sink is not \
         supported",
    );
    Err(DataFusionError::External(Box::new(error.with_hint(
        "Declare it IMMUTABLE or STABLE, or call it in a materialized view of its own.",
    ))))
}

const GENERATED_PREFIX: &str = "__sub";

struct Decorrelator {
    keep_constants: bool,
    /// An outer query that calls a volatile function becomes a [`SharedSubplan`].
    shares_volatile: bool,
    has_copied_volatile: bool,
    /// Names made so far.
    made: usize,
    /// Nodes of subqueries that were joined so far, each as often as it is needed.
    copied: usize,
}

/// Limit on copied plan nodes. A subquery may be copied three times at each level of nesting, which
/// grows exponentially.
const MAX_COPIED: usize = 5_000;

fn unsupported(what: &str) -> DataFusionError {
    DataFusionError::External(Box::new(
        Error::unsupported(format!("{what} is not supported")).with_hint("Write it as a join."),
    ))
}

fn is_subquery(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_)
    )
}

fn has_subquery(expr: &Expr) -> bool {
    expr.has(is_subquery)
}

/// Whether an expression has outer references to `outer`.
fn refers(expr: &Expr, outer: &DFSchema) -> bool {
    expr.has(|e| matches!(e, Expr::OuterReferenceColumn(_, c) if outer.has_column(c)))
}

/// Whether any expression of a plan passes.
fn any_expression(plan: &LogicalPlan, test: &mut dyn FnMut(&Expr) -> bool) -> DfResult<bool> {
    let mut found = false;
    plan.for_each(|node| {
        node.apply_expressions(|e| {
            found = found || test(e);
            Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    Ok(found)
}

/// The plan with these of its columns, in this order.
fn only(plan: LogicalPlan, columns: &[Column]) -> DfResult<LogicalPlan> {
    if plan.schema().columns() == columns {
        return Ok(plan);
    }
    let exprs = columns.iter().cloned().map(Expr::Column).collect();
    Ok(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?))
}

fn filtered(plan: LogicalPlan, conditions: Vec<Expr>) -> DfResult<LogicalPlan> {
    match conjunction(conditions) {
        Some(predicate) => LogicalPlanBuilder::from(plan).filter(predicate)?.build(),
        None => Ok(plan),
    }
}

fn join_on(
    left: LogicalPlan,
    right: LogicalPlan,
    kind: JoinType,
    conditions: Vec<Expr>,
) -> DfResult<LogicalPlan> {
    use datafusion::common::{JoinConstraint, NullEquality};
    let (left, right) = (Arc::new(left), Arc::new(right));
    let equality = NullEquality::NullEqualsNothing;
    let join = Join::try_new(
        left,
        right,
        Vec::new(),
        conjunction(conditions),
        kind,
        JoinConstraint::On,
        equality,
        false,
    )?;
    Ok(LogicalPlan::Join(join))
}

impl Decorrelator {
    /// Counts the nodes of a plan that is about to be joined.
    fn count(&mut self, plan: &LogicalPlan) -> DfResult<()> {
        plan.apply_with_subqueries(|_| {
            self.copied += 1;
            Ok(if self.copied > MAX_COPIED {
                TreeNodeRecursion::Stop
            } else {
                TreeNodeRecursion::Continue
            })
        })?;
        if self.copied > MAX_COPIED {
            let error =
                Error::user(SqlState::STATEMENT_TOO_COMPLEX, "subqueries are nested too deeply");
            return Err(DataFusionError::External(Box::new(
                error.with_hint("Write some of them as joins, or as views."),
            )));
        }
        Ok(())
    }

    /// Decorrelates within a subquery. What that joins is counted with the subquery.
    fn subquery(&mut self, plan: Arc<LogicalPlan>) -> DfResult<LogicalPlan> {
        let copied = self.copied;
        self.plan(Arc::unwrap_or_clone(plan)).inspect(|_| self.copied = copied)
    }

    fn outer(&self, plan: LogicalPlan) -> DfResult<OuterQuery> {
        let is_shared = self.shares_volatile
            && shared::is_volatile(&plan)
            && !any_expression(&plan, &mut |e| e.contains_outer())?;
        Ok(OuterQuery::from(if is_shared { shared::shared(plan) } else { plan }))
    }

    fn name(&mut self) -> String {
        self.made += 1;
        format!("{GENERATED_PREFIX}{}", self.made)
    }

    fn plan(&mut self, plan: LogicalPlan) -> DfResult<LogicalPlan> {
        let mut changed = false;
        let plan = plan.map_children(|child| {
            let before = child.schema().clone();
            let child = self.plan(child)?;
            changed |= !Arc::ptr_eq(&before, child.schema());
            Ok(Transformed::yes(child))
        })?;
        let plan = if changed { plan.data.recompute_schema()? } else { plan.data };
        let mut holds = false;
        plan.apply_expressions(|e| {
            holds |= has_subquery(e);
            Ok(if holds { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        match plan {
            LogicalPlan::Join(join) => match lateral(&join.right)? {
                Some(right) => self.lateral(join, right),
                None if holds => self.join_conditions(join),
                None => Ok(LogicalPlan::Join(join)),
            },
            LogicalPlan::Filter(filter) if holds => self.filter(filter),
            other if holds => self.expressions(&other),
            other => Ok(other),
        }
    }

    /// A node whose expressions hold subqueries.
    fn expressions(&mut self, plan: &LogicalPlan) -> DfResult<LogicalPlan> {
        let shown = plan.schema().columns();
        let [input] = plan.inputs()[..] else {
            // Uncorrelated subqueries may remain in VALUES.
            let mut stays = true;
            for expr in plan.expressions() {
                stays &= self.keep_constants && self.is_constant(&expr)?;
            }
            return if stays { Ok(plan.clone()) } else { Err(unsupported("a subquery in VALUES")) };
        };
        let mut input = self.outer(input.clone())?;
        let names = NamePreserver::new(plan);
        let exprs = plan.expressions().into_iter().map(|e| {
            let name = names.save(&e);
            Ok(name.restore(self.value(e, &mut input)?))
        });
        let exprs = exprs.collect::<DfResult<Vec<_>>>()?;
        only(plan.with_new_exprs(exprs, vec![input.plan])?, &shown)
    }

    /// Whether all subqueries of an expression can remain as constants.
    fn is_constant(&self, expr: &Expr) -> DfResult<bool> {
        let mut constant = true;
        expr.for_each(|e| {
            constant &= match e {
                Expr::ScalarSubquery(s) => {
                    !any_expression(&s.subquery, &mut |e| e.contains_outer() || has_subquery(e))?
                }
                other => !is_subquery(other),
            };
            Ok(if constant { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        })?;
        Ok(constant)
    }

    fn filter(&mut self, filter: Filter) -> DfResult<LogicalPlan> {
        let shown = filter.input.schema().columns();
        let (with, plain): (Vec<_>, Vec<_>) =
            split_conjunction_owned(filter.predicate).into_iter().partition(has_subquery);
        let mut input = self.outer(filtered(Arc::unwrap_or_clone(filter.input), plain)?)?;
        let mut rest = Vec::new();
        for condition in with {
            rest.extend(self.condition(condition, false, &mut input)?);
        }
        only(filtered(input.plan, rest)?, &shown)
    }

    /// Subqueries in ON become a filter above an inner join. In other joins they are evaluated on
    /// the side that they reference.
    fn join_conditions(&mut self, join: Join) -> DfResult<LogicalPlan> {
        let shown = join.schema.columns();
        let equalities = join.on.into_iter().map(|(l, r)| l.eq(r));
        let (with, mut plain): (Vec<_>, Vec<_>) = equalities
            .chain(join.filter.into_iter().flat_map(split_conjunction_owned))
            .partition(has_subquery);
        let (mut left, mut right) = (
            self.outer(Arc::unwrap_or_clone(join.left))?,
            self.outer(Arc::unwrap_or_clone(join.right))?,
        );
        if join.join_type == JoinType::Inner {
            let joined = join_on(left.plan, right.plan, JoinType::Inner, plain)?;
            let predicate = conjunction(with)
                .ok_or_else(|| DataFusionError::Internal("a join lost its conditions".into()))?;
            return only(self.filter(Filter::try_new(predicate, Arc::new(joined))?)?, &shown);
        }
        for condition in with {
            let (mut of_left, mut of_right) = (false, false);
            condition.for_each(|e| {
                let plan = match e {
                    Expr::ScalarSubquery(s) => &s.subquery,
                    Expr::Exists(s) => &s.subquery.subquery,
                    Expr::InSubquery(s) => &s.subquery.subquery,
                    Expr::SetComparison(s) => &s.subquery.subquery,
                    _ => return Ok(TreeNodeRecursion::Continue),
                };
                of_left |= any_expression(plan, &mut |e| refers(e, left.schema()))?;
                of_right |= any_expression(plan, &mut |e| refers(e, right.schema()))?;
                let compared = e.column_refs();
                of_left |= compared.iter().any(|c| left.schema().has_column(c));
                of_right |= compared.iter().any(|c| right.schema().has_column(c));
                Ok(TreeNodeRecursion::Continue)
            })?;
            if of_left && of_right {
                return Err(unsupported(
                    "a subquery over both sides in the condition of an outer join",
                ));
            }
            plain.push(self.value(condition, if of_left { &mut left } else { &mut right })?);
        }
        only(join_on(left.plan, right.plan, join.join_type, plain)?, &shown)
    }

    /// A subquery in FROM that refers to the tables before it.
    fn lateral(&mut self, join: Join, right: LogicalPlan) -> DfResult<LogicalPlan> {
        let shown = join.schema.columns();
        let left = self.outer(Arc::unwrap_or_clone(join.left))?;
        let columns = right.schema().columns();
        let detached = self.detach(right, Vec::new(), &left, false)?;
        let mut conditions: Vec<Expr> =
            join.on.into_iter().map(|(l, r)| l.eq(r)).chain(join.filter).collect();
        conditions.extend(
            detached
                .conditions
                .into_iter()
                .map(|c| detach::own(c, left.schema()))
                .collect::<DfResult<Vec<_>>>()?,
        );
        let kept: Vec<Column> = detached.plan.schema().columns();
        debug_assert!(columns.iter().all(|c| kept.contains(c)));
        only(join_on(left.plan, detached.plan, join.join_type, conditions)?, &shown)
    }
}

/// The plan below the mark of a lateral subquery.
fn lateral(plan: &LogicalPlan) -> DfResult<Option<LogicalPlan>> {
    Ok(match plan {
        LogicalPlan::Subquery(s) => Some(s.subquery.as_ref().clone()),
        LogicalPlan::SubqueryAlias(a) => match lateral(&a.input)? {
            Some(input) => Some(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(
                Arc::new(input),
                a.alias.clone(),
            )?)),
            None => None,
        },
        LogicalPlan::Projection(p) => match lateral(&p.input)? {
            Some(input) => {
                Some(LogicalPlan::Projection(Projection::try_new(p.expr.clone(), Arc::new(input))?))
            }
            None => None,
        },
        _ => None,
    })
}

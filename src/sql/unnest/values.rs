//! Rewrites scalar, EXISTS, IN and quantified subqueries as columns of a join with the outer query.

use super::detach::{DetachedSubquery, OuterQuery, from_inside, own};
use super::push::counted;
use super::{Decorrelator, any_expression, filtered, has_subquery, join_on};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinType, Result as DfResult, ScalarValue};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr::{Case, SetQuantifier};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, ExprSchemable, Limit, LogicalPlan, LogicalPlanBuilder,
    Operator, Projection, Subquery, lit,
};
use eddyline_expr::walk::WalkTree;
use eddyline_expr::{registry, scalar_subquery};
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

fn yes(value: bool) -> Expr {
    Expr::Literal(ScalarValue::Boolean(Some(value)), None)
}

fn not(expr: Expr, negated: bool) -> Expr {
    if negated { Expr::Not(Box::new(expr)) } else { expr }
}

fn call_of(name: &str, argument: Expr) -> DfResult<Expr> {
    let function = registry::aggregate(name)
        .ok_or_else(|| DataFusionError::Internal(format!("{name} is not registered")))?;
    Ok(function.call(vec![argument]))
}

/// The plan's one column.
fn output(plan: &LogicalPlan) -> DfResult<Expr> {
    match plan.schema().columns().as_slice() {
        [one] => Ok(Expr::Column(one.clone())),
        _ => Err(DataFusionError::External(Box::new(Error::user(
            SqlState::SYNTAX_ERROR,
            "subquery must return only one column",
        )))),
    }
}

/// `left op ANY (subquery)`.
struct AnyComparison {
    left: Expr,
    op: Operator,
    plan: LogicalPlan,
}

/// DataFusion's validation of a plan takes exponential time in the depth of its subqueries.
const MAX_KEPT_DEPTH: usize = 3;

/// Whether the plan has `depth` levels of scalar subqueries.
fn has_nested_subqueries(plan: &LogicalPlan, depth: usize) -> bool {
    let is_deep = |part: &Expr| matches!(part, Expr::ScalarSubquery(s) if has_nested_subqueries(&s.subquery, depth - 1));
    depth == 0 || any_expression(plan, &mut |expr| expr.has(is_deep)).unwrap_or(true)
}

impl Decorrelator {
    /// The expression without subqueries; what they give are new columns of `input`.
    pub(super) fn value(&mut self, expr: Expr, input: &mut OuterQuery) -> DfResult<Expr> {
        let value = expr.map_up(|e| {
            Ok(Transformed::yes(match e {
                Expr::ScalarSubquery(s) => self.scalar(s, input)?,
                Expr::Exists(e) => {
                    let plan = self.subquery(e.subquery.subquery)?;
                    let rows = ExistsPlans::of(plan)?;
                    let found = self.any_row(rows.equal, input)?;
                    let unknown =
                        rows.not_unequal.map(|rows| self.any_row(rows, input)).transpose()?;
                    not(three_valued(found, unknown), e.negated)
                }
                Expr::SetComparison(s) => {
                    let plan = self.subquery(s.subquery.subquery)?;
                    let (op, negated) = quantified(s.op, &s.quantifier)?;
                    not(self.is_member(AnyComparison { left: *s.expr, op, plan }, input)?, negated)
                }
                other => return Ok(Transformed::no(other)),
            }))
        });
        Ok(value?.data)
    }

    /// Turns a WHERE condition into a semi or anti join if possible. Otherwise returns the
    /// remaining predicate.
    pub(super) fn condition(
        &mut self,
        expr: Expr,
        negated: bool,
        input: &mut OuterQuery,
    ) -> DfResult<Option<Expr>> {
        match expr {
            Expr::Not(inner) => self.condition(*inner, !negated, input),
            Expr::Exists(e) => {
                let negated = negated != e.negated;
                let rows = ExistsPlans::of(self.subquery(e.subquery.subquery)?)?;
                let plan = some_rows(rows.not_unequal.filter(|_| negated).unwrap_or(rows.equal));
                let detached = self.detach(plan, Vec::new(), input, false)?;
                if detached.conditions.is_empty() {
                    return Ok(Some(not(self.any_row(detached.plan, input)?, negated)));
                }
                self.join(
                    input,
                    detached,
                    Vec::new(),
                    if negated { JoinType::LeftAnti } else { JoinType::LeftSemi },
                )?;
                Ok(None)
            }
            Expr::SetComparison(s) => {
                let plan = self.subquery(s.subquery.subquery)?;
                let left = self.value(*s.expr, input)?;
                let (op, flipped) = quantified(s.op, &s.quantifier)?;
                self.membership(AnyComparison { left, op, plan }, negated != flipped, input)
            }
            other => Ok(Some(not(self.value(other, input)?, negated))),
        }
    }

    fn membership(
        &mut self,
        of: AnyComparison,
        negated: bool,
        input: &mut OuterQuery,
    ) -> DfResult<Option<Expr>> {
        let unknown = if negated { self.may_be_unknown(&of, input)? } else { None };
        let detached = self.matching(&of, input)?;
        self.join(
            input,
            detached,
            Vec::new(),
            if negated { JoinType::LeftAnti } else { JoinType::LeftSemi },
        )?;
        Ok(unknown.map(|u| Expr::Not(Box::new(u))))
    }

    /// Three-valued membership: true on a match, else NULL if a comparison is unknown, else false.
    fn is_member(&mut self, of: AnyComparison, input: &mut OuterQuery) -> DfResult<Expr> {
        let unknown = self.may_be_unknown(&of, input)?;
        let detached = self.matching(&of, input)?;
        Ok(three_valued(self.mark(input, detached)?, unknown))
    }

    /// The subquery's rows that compare as asked, as a join condition.
    fn matching(&mut self, of: &AnyComparison, input: &OuterQuery) -> DfResult<DetachedSubquery> {
        let right = output(&of.plan)?;
        let left = from_inside(of.left.clone(), input.schema())?;
        let predicate = Expr::BinaryExpr(BinaryExpr::new(Box::new(left), of.op, Box::new(right)));
        let plan = LogicalPlanBuilder::from(of.plan.clone()).filter(predicate)?.build()?;
        self.detach(plan, Vec::new(), input, false)
    }

    /// Whether a comparison with some row is NULL: a row with NULL is there, or the left side is
    /// NULL and there is any row. `None`: never.
    fn may_be_unknown(
        &mut self,
        of: &AnyComparison,
        input: &mut OuterQuery,
    ) -> DfResult<Option<Expr>> {
        let right = output(&of.plan)?;
        let mut either = Vec::new();
        if of.left.nullable(input.schema())? {
            either.push(of.left.clone().is_null().and(self.any_row(of.plan.clone(), input)?));
        }
        if right.nullable(of.plan.schema())? {
            let nulls = filtered(of.plan.clone(), vec![right.is_null()])?;
            either.push(self.any_row(nulls, input)?);
        }
        Ok(either.into_iter().reduce(Expr::or))
    }

    /// Whether the subquery has a row.
    fn any_row(&mut self, plan: LogicalPlan, input: &mut OuterQuery) -> DfResult<Expr> {
        let detached = self.detach(some_rows(plan), Vec::new(), input, false)?;
        if !detached.conditions.is_empty() {
            return self.mark(input, detached);
        }
        // The subquery is uncorrelated. If it is executed first, one row suffices.
        let limit = |input| {
            LogicalPlan::Limit(Limit {
                skip: None,
                fetch: Some(Box::new(lit(1i64))),
                input: Arc::new(input),
            })
        };
        let stays = self.stays(&detached.plan)?;
        let rows = if stays { limit(detached.plan) } else { detached.plan };
        let count =
            Aggregate::try_new(Arc::new(rows), Vec::new(), vec![call_of("count", lit(1i64))?])?;
        let subquery = Subquery {
            subquery: Arc::new(LogicalPlan::Aggregate(count)),
            outer_ref_columns: Vec::new(),
            spans: Default::default(),
        };
        Ok(self.scalar(subquery, input)?.gt(lit(0i64)))
    }

    /// Whether a subquery with one value is left as it is.
    fn stays(&self, plan: &LogicalPlan) -> DfResult<bool> {
        Ok(self.keep_constants
            && !any_expression(plan, &mut |e| e.contains_outer())?
            && !has_nested_subqueries(plan, MAX_KEPT_DEPTH))
    }

    fn scalar(&mut self, subquery: Subquery, input: &mut OuterQuery) -> DfResult<Expr> {
        let plan = self.subquery(subquery.subquery)?;
        let value = output(&plan)?;
        if self.stays(&plan)? {
            return Ok(Expr::ScalarSubquery(Subquery {
                subquery: Arc::new(plan),
                outer_ref_columns: Vec::new(),
                spans: subquery.spans,
            }));
        }
        if let Some((aggregate, value)) = over_aggregate(&plan, value.clone())? {
            return self.aggregated(aggregate, value, input);
        }
        // The engine's `min` loses the NULLs in arrays and rows.
        let nested = Some(value.get_type(plan.schema())?).filter(|ty| ty.is_nested());
        let value = if nested.is_some() { crate::bind::pack(value) } else { value };
        let detached = self.detach(plan, Vec::new(), input, true)?;
        let keys = detached.keys().into_iter().map(Expr::Column).collect();
        let calls = vec![call_of("count", lit(1i64))?, call_of("min", value)?];
        let group = Aggregate::try_new(Arc::new(detached.plan), keys, calls)?;
        let columns: Vec<Expr> =
            group.schema.columns().into_iter().rev().take(2).rev().map(Expr::Column).collect();
        let detached = DetachedSubquery {
            plan: LogicalPlan::Aggregate(group),
            conditions: detached.conditions,
        };
        let kind = if detached.conditions.is_empty() { JoinType::Inner } else { JoinType::Left };
        let value = scalar_subquery::function().call(self.join(input, detached, columns, kind)?);
        nested
            .into_iter()
            .try_fold(value, |packed, ty| crate::bind::unpack(packed, &ty))
            .map_err(|e| DataFusionError::External(Box::new(e)))
    }

    /// A value over ungrouped aggregates. Outer rows without a group use the aggregates' values for
    /// empty input.
    fn aggregated(
        &mut self,
        aggregate: Aggregate,
        value: Expr,
        input: &mut OuterQuery,
    ) -> DfResult<Expr> {
        let shown: Vec<Column> = aggregate.schema.columns();
        let (detached, calls) = self.detach_with(
            Arc::unwrap_or_clone(aggregate.input),
            aggregate.aggr_expr,
            input,
            true,
        )?;
        let keys: Vec<Expr> = detached.keys().into_iter().map(Expr::Column).collect();
        let first = keys.len();
        let group = Aggregate::try_new(Arc::new(detached.plan), keys, calls.clone())?;
        let columns = group.schema.columns().into_iter().skip(first).map(Expr::Column).collect();
        let detached = DetachedSubquery {
            plan: LogicalPlan::Aggregate(group),
            conditions: detached.conditions,
        };
        let always = detached.conditions.is_empty();
        let joined = self.join(
            input,
            detached,
            columns,
            if always { JoinType::Inner } else { JoinType::Left },
        )?;
        let found = joined
            .into_iter()
            .zip(&calls)
            .map(|(c, call)| if always { Ok(c) } else { counted(c, call) });
        let found = found.collect::<DfResult<Vec<_>>>()?;
        let value = value.map_up(|e| {
            Ok(match &e {
                Expr::Column(c) => match shown.iter().position(|s| s == c) {
                    Some(i) => Transformed::yes(found[i].clone()),
                    None => Transformed::no(e),
                },
                _ => Transformed::no(e),
            })
        })?;
        own(value.data, input.schema())
    }

    /// Whether an outer row matches, as a new column.
    fn mark(&mut self, input: &mut OuterQuery, detached: DetachedSubquery) -> DfResult<Expr> {
        self.join(input, detached, Vec::new(), JoinType::LeftMark)?;
        let last = input.schema().columns().pop();
        last.map(Expr::Column)
            .ok_or_else(|| DataFusionError::Internal("a mark join has no mark".into()))
    }

    /// Joins the outer query with a detached subquery. Returns `wanted` as columns of the result.
    fn join(
        &mut self,
        input: &mut OuterQuery,
        detached: DetachedSubquery,
        wanted: Vec<Expr>,
        kind: JoinType,
    ) -> DfResult<Vec<Expr>> {
        let alias = self.name();
        let keys = detached.keys();
        let column = |i: usize| Column::new(Some(alias.clone()), format!("c{i}"));
        let named = keys.iter().cloned().map(Expr::Column).chain(wanted).enumerate();
        let mut exprs: Vec<Expr> =
            named.map(|(i, e)| e.alias_qualified(Some(alias.clone()), format!("c{i}"))).collect();
        let joined = (keys.len()..exprs.len()).map(|i| Expr::Column(column(i))).collect();
        if exprs.is_empty() {
            exprs.push(lit(1i32).alias_qualified(Some(alias.clone()), "c0"));
        }
        let right = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(detached.plan))?);
        let conditions = detached.conditions.into_iter().map(|condition| {
            let renamed = condition.map_up(|e| {
                Ok(match &e {
                    Expr::Column(c) => match keys.iter().position(|k| k == c) {
                        Some(i) => Transformed::yes(Expr::Column(column(i))),
                        None => Transformed::no(e),
                    },
                    _ => Transformed::no(e),
                })
            });
            own(renamed?.data, input.schema())
        });
        let conditions = conditions.collect::<DfResult<Vec<_>>>()?;
        input.plan = join_on(input.plan.clone(), right, kind, conditions)?;
        Ok(joined)
    }
}

/// True, else NULL, else false.
fn three_valued(found: Expr, unknown: Option<Expr>) -> Expr {
    let Some(unknown) = unknown else { return found };
    let null = Expr::Literal(ScalarValue::Boolean(None), None);
    let branches =
        vec![(Box::new(found), Box::new(yes(true))), (Box::new(unknown), Box::new(null))];
    Expr::Case(Case::new(None, branches, Some(Box::new(yes(false)))))
}

/// The rows of an EXISTS. For `(a, b) IN (subquery)`, bound as a marked EXISTS, also the rows whose
/// comparison is unknown.
struct ExistsPlans {
    equal: LogicalPlan,
    /// Rows that compare as equal or unknown; `None` if no comparison can be unknown.
    not_unequal: Option<LogicalPlan>,
}

impl ExistsPlans {
    fn of(plan: LogicalPlan) -> DfResult<ExistsPlans> {
        let plan = some_rows(plan);
        let marked = match &plan {
            LogicalPlan::Filter(f) => match &f.predicate {
                Expr::ScalarFunction(call) if call.func.name() == registry::CELL => {
                    Some((&f.input, &call.args[0]))
                }
                _ => None,
            },
            _ => None,
        };
        let Some((input, equal)) = marked else {
            return Ok(ExistsPlans { equal: plan, not_unequal: None });
        };
        let comparisons = split_conjunction(equal);
        let may_be_null = comparisons.iter().any(|c| c.nullable(input.schema()).unwrap_or(true));
        let not_unequal =
            comparisons.into_iter().map(|c| Expr::IsNotFalse(Box::new(c.clone()))).collect();
        Ok(ExistsPlans {
            not_unequal: if may_be_null {
                Some(filtered(input.as_ref().clone(), not_unequal)?)
            } else {
                None
            },
            equal: filtered(input.as_ref().clone(), vec![equal.clone()])?,
        })
    }
}

/// `ALL` is the negation of `ANY` with the opposite operator.
fn quantified(op: Operator, quantifier: &SetQuantifier) -> DfResult<(Operator, bool)> {
    match quantifier {
        SetQuantifier::Any => Ok((op, false)),
        SetQuantifier::All => {
            let opposite =
                op.negate().ok_or_else(|| super::unsupported(&format!("{op} ALL (SELECT ...)")))?;
            Ok((opposite, true))
        }
    }
}

/// Strips the operators that do not affect whether a plan has rows.
fn some_rows(plan: LogicalPlan) -> LogicalPlan {
    let some = |e: &Option<Box<Expr>>, least: i64| match e.as_deref() {
        None => true,
        Some(Expr::Literal(ScalarValue::Int64(Some(n)), _)) => *n >= least,
        Some(_) => false,
    };
    match plan {
        LogicalPlan::Projection(p) => some_rows(Arc::unwrap_or_clone(p.input)),
        LogicalPlan::SubqueryAlias(a) => some_rows(Arc::unwrap_or_clone(a.input)),
        LogicalPlan::Sort(s) if s.fetch.is_none_or(|n| n > 0) => {
            some_rows(Arc::unwrap_or_clone(s.input))
        }
        LogicalPlan::Distinct(Distinct::All(input)) => some_rows(Arc::unwrap_or_clone(input)),
        LogicalPlan::Aggregate(a)
            if !a.group_expr.is_empty()
                && !a.group_expr.iter().any(|e| matches!(e, Expr::GroupingSet(_))) =>
        {
            some_rows(Arc::unwrap_or_clone(a.input))
        }
        LogicalPlan::Limit(l)
            if some(&l.fetch, 1) && l.skip.as_deref().is_none_or(|s| *s == lit(0i64)) =>
        {
            some_rows(Arc::unwrap_or_clone(l.input))
        }
        other => other,
    }
}

/// A value over an aggregate without GROUP BY, as an expression over the aggregate's columns.
fn over_aggregate(plan: &LogicalPlan, value: Expr) -> DfResult<Option<(Aggregate, Expr)>> {
    let through = |value: Expr, exprs: &dyn Fn(&Column) -> DfResult<Expr>| {
        value.map_up(|e| match &e {
            Expr::Column(c) => Ok(Transformed::yes(exprs(c)?)),
            _ => Ok(Transformed::no(e)),
        })
    };
    match plan {
        LogicalPlan::Aggregate(a) if a.group_expr.is_empty() => Ok(Some((a.clone(), value))),
        LogicalPlan::Projection(p) => {
            let value = through(value, &|c| {
                Ok(p.expr[p.schema.index_of_column(c)?].clone().unalias_nested().data)
            })?;
            over_aggregate(&p.input, value.data)
        }
        LogicalPlan::SubqueryAlias(a) => {
            let columns = a.input.schema().columns();
            let value = through(value, &|c| {
                Ok(Expr::Column(columns[a.schema.index_of_column(c)?].clone()))
            })?;
            over_aggregate(&a.input, value.data)
        }
        LogicalPlan::Sort(s) if s.fetch.is_none_or(|n| n > 0) => over_aggregate(&s.input, value),
        // HAVING: without the row there is no value.
        LogicalPlan::Filter(f) if !has_subquery(&f.predicate) => {
            let value = Expr::Case(Case::new(
                None,
                vec![(Box::new(f.predicate.clone()), Box::new(value))],
                None,
            ));
            over_aggregate(&f.input, value)
        }
        _ => Ok(None),
    }
}

//! Moves every call of a function in another language into a projection of its own, which adds the
//! result to its input.

use super::aggregates::AggregatePlanner;
use crate::stream::time::filter::has_now;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{
    Column, DFSchema, DFSchemaRef, JoinConstraint, JoinType, NullEquality, Result,
};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, Limit, LogicalPlan, Projection, Sort, SubqueryAlias, Window,
    ident, lit,
};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::Catalog;
use eddyline_sql::bind::expr::short_circuits::{ConditionalRewrite, all_in_order};
use eddyline_sql::bind::expr::{embeddings, when};
use eddyline_sql::bind::immutability::refused;
use eddyline_sql::bind::plans::columns;
use eddyline_sql::routines::{as_aggregate, as_call, has_call, plan_calls};
use eddyline_sql::unnest::below_projection;
use std::sync::Arc;

/// Starts the names of the columns that hold results.
pub(super) const RESULT_PREFIX: &str = "__call";

/// Call it on an optimized plan. No rule may run afterwards.
pub(crate) fn lift_calls(
    plan: LogicalPlan,
    catalog: &Catalog,
    closes: bool,
) -> Result<LogicalPlan> {
    if !plan_calls(&plan, |_| true) {
        return Ok(plan);
    }
    let mut lifter = CallLifter { names: 0, aggregates: AggregatePlanner { catalog, closes } };
    let limits_first = plan.transform_down(|node| match &node {
        LogicalPlan::Limit(limit) => {
            Ok(below_projection(limit)?.map_or(Transformed::no(node), Transformed::yes))
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(limits_first?.data.map_up(|node| lifter.node(node).map(Transformed::yes))?.data)
}

pub(super) struct CallLifter<'a> {
    names: usize,
    pub aggregates: AggregatePlanner<'a>,
}

/// A plan with the calls that were added to it, each with its conditions and its column.
struct ExtendedInput<'l, 'a> {
    lifter: &'l mut CallLifter<'a>,
    plan: Arc<LogicalPlan>,
    calls: Vec<(Expr, Vec<Expr>, Expr)>,
    /// Model calls get projections too.
    lifts_models: bool,
}

fn is_model_call(expr: &Expr) -> bool {
    embeddings::as_call(expr).is_some()
}

fn reads_only(expr: &Expr, schema: &DFSchema) -> bool {
    expr.column_refs().iter().all(|column| schema.has_column(column))
}

impl ExtendedInput<'_, '_> {
    /// Replaces the calls that read only this input.
    fn lift(&mut self, expr: Expr, conditions: &[Expr]) -> Result<Expr> {
        let schema = self.plan.schema().clone();
        let lifts_models = self.lifts_models;
        let is_target = |part: &Expr| {
            (as_call(part).is_some() || lifts_models && is_model_call(part))
                && reads_only(part, &schema)
        };
        ConditionalRewrite {
            is_target: &is_target,
            replace: &mut |call, conditions| self.add(call, conditions),
        }
        .apply(expr, conditions)
    }

    /// A pending result is NULL. Across projections, nothing would keep that from deciding what
    /// another model is sent.
    fn check_models_are_independent(&self) -> Result<()> {
        let mut pending = Vec::new();
        for (call, conditions, column) in &self.calls {
            let reads_pending = conditions
                .iter()
                .chain([call])
                .any(|expr| expr.has(|part| pending.contains(&part)));
            if reads_pending && is_model_call(call) {
                let error = refused(
                    "a chain of model calls beside a function of their results",
                    "Put the first call into a materialized view.",
                );
                return Err(DataFusionError::External(Box::new(error)));
            }
            pending.extend((reads_pending || is_model_call(call)).then_some(column));
        }
        Ok(())
    }

    fn add(&mut self, call: Expr, conditions: &[Expr]) -> Result<Expr> {
        let is_known = |condition: &&Expr| {
            reads_only(condition, self.plan.schema()) && !has_now(condition) && !has_call(condition)
        };
        let conditions = Vec::from_iter(conditions.iter().filter(is_known).cloned());
        let call = call
            .map_children(|argument| self.lift(argument, &conditions).map(Transformed::yes))?
            .data;
        if let Some((.., column)) = self
            .calls
            .iter()
            .find(|(known, before, _)| *known == call && conditions.starts_with(before))
        {
            return Ok(column.clone());
        }
        let name = self.lifter.name();
        let value = all_in_order(&conditions)
            .into_iter()
            .fold(call.clone(), |call, condition| when(condition, call, None));
        self.plan =
            project(self.plan.clone(), [columns(&self.plan), vec![value.alias(&name)]].concat())?;
        self.calls.push((call, conditions, ident(&name)));
        Ok(ident(name))
    }
}

pub(super) fn project(input: Arc<LogicalPlan>, exprs: Vec<Expr>) -> Result<Arc<LogicalPlan>> {
    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(exprs, input)?)))
}

fn filtered(input: Arc<LogicalPlan>, conditions: Vec<Expr>) -> Result<Arc<LogicalPlan>> {
    conjunction(conditions).map_or(Ok(input.clone()), |predicate| {
        Ok(Arc::new(LogicalPlan::Filter(Filter::try_new(predicate, input)?)))
    })
}

/// The columns of `schema` among those of a plan.
fn restricted(input: Arc<LogicalPlan>, schema: DFSchemaRef) -> Result<LogicalPlan> {
    Projection::try_new_with_schema(
        schema.columns().into_iter().map(Expr::Column).collect(),
        input,
        schema,
    )
    .map(LogicalPlan::Projection)
}

/// A join whose keys may be NULL.
pub(super) fn join_on(
    inputs: [Arc<LogicalPlan>; 2],
    kind: JoinType,
    on: Vec<(Expr, Expr)>,
    filter: Option<Expr>,
) -> Result<Arc<LogicalPlan>> {
    let [left, right] = inputs;
    Ok(Arc::new(LogicalPlan::Join(Join::try_new(
        left,
        right,
        on,
        filter,
        kind,
        JoinConstraint::On,
        NullEquality::NullEqualsNull,
        false,
    )?)))
}

impl CallLifter<'_> {
    pub(super) fn name(&mut self) -> String {
        self.names += 1;
        format!("{RESULT_PREFIX}{}", self.names)
    }

    fn extend<'e>(
        &mut self,
        input: Arc<LogicalPlan>,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Result<Arc<LogicalPlan>> {
        let exprs = Vec::from_iter(exprs);
        let lift_all = |input: &mut ExtendedInput<'_, '_>| {
            exprs.iter().map(|expr| input.lift(Expr::clone(expr), &[])).collect::<Result<Vec<_>>>()
        };
        let mut extended = ExtendedInput {
            lifter: self,
            plan: input.clone(),
            calls: Vec::new(),
            lifts_models: false,
        };
        let mut lifted = lift_all(&mut extended)?;
        // A model's result that a function needs is computed below it, once for all its uses.
        if extended.calls.iter().any(|(call, conditions, _)| {
            conditions.iter().chain([call]).any(|expr| expr.has(is_model_call))
        }) {
            extended = ExtendedInput {
                lifter: extended.lifter,
                plan: input,
                calls: Vec::new(),
                lifts_models: true,
            };
            lifted = lift_all(&mut extended)?;
            extended.check_models_are_independent()?;
        }
        exprs.into_iter().zip(lifted).for_each(|(expr, lifted)| *expr = lifted);
        Ok(extended.plan)
    }

    pub(super) fn node(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let sort =
            if let LogicalPlan::Limit(limit) = &plan { Some(limit.input.as_ref()) } else { None };
        let own = sort
            .filter(|input| matches!(input, LogicalPlan::Sort(_)))
            .unwrap_or(&plan)
            .expressions();
        if !own.iter().any(|expr| has_call(expr) || as_aggregate(expr).is_some()) {
            return Ok(plan);
        }
        let (schema, names) = (plan.schema().clone(), NamePreserver::new(&plan));
        match plan {
            LogicalPlan::Projection(Projection { mut expr, input, .. }) => {
                let input = self.extend(input, &mut expr)?;
                Projection::try_new_with_schema(expr, input, schema).map(LogicalPlan::Projection)
            }
            LogicalPlan::Filter(Filter { predicate, input, .. }) => {
                restricted(self.filter(input, split_conjunction_owned(predicate))?, schema)
            }
            LogicalPlan::Aggregate(Aggregate { input, mut group_expr, mut aggr_expr, .. }) => {
                let input = self.extend(input, group_expr.iter_mut().chain(&mut aggr_expr))?;
                self.aggregate(Aggregate::try_new_with_schema(
                    input, group_expr, aggr_expr, schema,
                )?)
            }
            LogicalPlan::Window(Window { input, mut window_expr, .. }) => {
                let saved = Vec::from_iter(window_expr.iter().map(|call| names.save(call)));
                let input = self.extend(input, &mut window_expr)?;
                let calls = saved
                    .into_iter()
                    .zip(window_expr)
                    .map(|(name, call)| name.restore(call))
                    .collect();
                restricted(Arc::new(LogicalPlan::Window(Window::try_new(calls, input)?)), schema)
            }
            LogicalPlan::Limit(limit) => {
                let LogicalPlan::Sort(mut sort) = limit.input.as_ref().clone() else {
                    return Ok(LogicalPlan::Limit(limit));
                };
                let input =
                    self.extend(sort.input.clone(), sort.expr.iter_mut().map(|key| &mut key.expr))?;
                restricted(
                    Arc::new(LogicalPlan::Limit(Limit {
                        input: Arc::new(LogicalPlan::Sort(Sort { input, ..sort })),
                        ..limit
                    })),
                    schema,
                )
            }
            LogicalPlan::Join(join) => self.join(join),
            // VALUES is refused when it is lowered, and an order without a limit has no effect.
            other => Ok(other),
        }
    }

    /// Conditions without calls go first.
    fn filter(
        &mut self,
        input: Arc<LogicalPlan>,
        conditions: Vec<Expr>,
    ) -> Result<Arc<LogicalPlan>> {
        let (calling, plain): (Vec<_>, Vec<_>) = conditions.into_iter().partition(has_call);
        let mut predicate = conjunction(calling);
        let input = self.extend(filtered(input, plain)?, &mut predicate)?;
        filtered(input, Vec::from_iter(predicate))
    }

    fn join(&mut self, join: Join) -> Result<LogicalPlan> {
        let Join {
            left,
            right,
            mut on,
            filter,
            join_type,
            join_constraint,
            schema,
            null_equality,
            null_aware,
            null_aware_value_keys: _,
        } = join;
        let mut conditions = Vec::from_iter(filter.into_iter().flat_map(split_conjunction_owned));
        // An inner join calls a function only for the pairs that match otherwise.
        let mut above = Vec::from_iter(
            conditions
                .extract_if(.., |condition| join_type == JoinType::Inner && has_call(condition)),
        );
        let left = self.extend(left, on.iter_mut().map(|(key, _)| key).chain(&mut conditions))?;
        let right = if right.has(is_lookup) {
            right
        } else {
            self.extend(right, on.iter_mut().map(|(_, key)| key).chain(&mut conditions))?
        };
        above.extend(conditions.extract_if(.., |condition| has_call(condition)));
        let joined = |inputs: [Arc<LogicalPlan>; 2],
                      kind: JoinType,
                      on: Vec<(Expr, Expr)>,
                      filter: Option<Expr>| {
            let [left, right] = inputs;
            Join::try_new(left, right, on, filter, kind, join_constraint, null_equality, null_aware)
                .map(|join| Arc::new(LogicalPlan::Join(join)))
        };
        let whole = if join_type == JoinType::Inner || above.is_empty() {
            self.filter(joined([left, right], join_type, on, conjunction(conditions))?, above)?
        } else if right.has(is_lookup) {
            let error = refused(
                "a function of the table's columns in the condition of an outer temporal join",
                "Call it after the join.",
            );
            return Err(DataFusionError::External(Box::new(error)));
        } else {
            let exprs = Vec::from_iter(
                on.iter().flat_map(|(a, b)| [a, b]).chain(&conditions).chain(&above),
            );
            let [own, other] = [&left, &right].map(|side| read_columns(&exprs, side.schema()));
            let distinct = |side: &Arc<LogicalPlan>, read: &[Expr]| {
                Aggregate::try_new(side.clone(), read.to_vec(), Vec::new())
                    .map(|values| Arc::new(LogicalPlan::Aggregate(values)))
            };
            let pairs = joined(
                [distinct(&left, &own)?, distinct(&right, &other)?],
                JoinType::Inner,
                on,
                conjunction(conditions),
            )?;
            let pairs = self.filter(pairs, above)?;
            self.over_pairs([left, right], [own, other], pairs, join_type)?
        };
        // The name of a mark follows from the right side.
        let mark = (join_type == JoinType::LeftMark).then(|| columns(&whole).pop()).flatten();
        let kept = schema
            .columns()
            .into_iter()
            .take(schema.fields().len() - usize::from(mark.is_some()))
            .map(Expr::Column);
        Projection::try_new_with_schema(kept.chain(mark).collect(), whole, schema)
            .map(LogicalPlan::Projection)
    }

    /// A join that is not inner, from the distinct pairs of values that meet its condition. Its own
    /// operator could not call a function.
    fn over_pairs(
        &mut self,
        sides: [Arc<LogicalPlan>; 2],
        read: [Vec<Expr>; 2],
        pairs: Arc<LogicalPlan>,
        kind: JoinType,
    ) -> Result<Arc<LogicalPlan>> {
        let ([left, right], is_match) = (sides, self.name());
        let [own, other] = read
            .map(|columns| Vec::from_iter(columns.into_iter().map(|column| (column, self.name()))));
        let renamed = own.iter().chain(&other).map(|(column, name)| column.clone().alias(name));
        let pairs = project(pairs, renamed.chain([lit(true).alias(&is_match)]).collect())?;
        // A mark is named after the right side, and must differ from other marks.
        let pairs =
            Arc::new(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(pairs, self.name())?));
        let own = own.into_iter().map(|(column, name)| (column, ident(name))).collect();
        let first = match kind {
            JoinType::Left | JoinType::Full => JoinType::Left,
            JoinType::Right => JoinType::Inner,
            _ => return join_on([left, pairs], kind, own, None),
        };
        let other = other.into_iter().map(|(column, name)| (ident(name), column)).collect();
        join_on(
            [join_on([left, pairs], first, own, None)?, right],
            kind,
            other,
            Some(ident(is_match)),
        )
    }
}

/// The columns of a schema that some expressions read, in its order. The first stands in for none.
fn read_columns(exprs: &[&Expr], schema: &DFSchema) -> Vec<Expr> {
    let read = Vec::from_iter(
        exprs
            .iter()
            .flat_map(|expr| expr.column_refs())
            .filter_map(|column| schema.maybe_index_of_column(column)),
    );
    let is_read = |(at, _): &(usize, Column)| read.contains(at) || read.is_empty() && *at == 0;
    schema
        .columns()
        .into_iter()
        .enumerate()
        .filter(is_read)
        .map(|(_, column)| Expr::Column(column))
        .collect()
}

fn is_lookup(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else { return false };
    scan.source.downcast_ref::<RelationSource>().is_some_and(|source| source.is_lookup)
}

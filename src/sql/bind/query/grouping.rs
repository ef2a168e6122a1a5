//! GROUP BY, grouping sets and DISTINCT.

use super::scope::{CallKind, HoistedCall, ScopeColumn};
use super::{QueryBinder, plans, refuse, select};
use crate::bind::expr::{
    TypedExpr, aggregate_call, equality_key, null, pack, plain_arguments, unpack, when,
};
use crate::bind::output;
use crate::parse::token_rewrites;
use arrow::datatypes::DataType;
use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, GroupingSet, Limit, LogicalPlan, bitwise_and, cast, lit,
};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::ordering::canonical;
use eddyline_types::key::has_variants;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, GroupByExpr};
use std::collections::BTreeSet;
use std::sync::Arc;

/// As in PostgreSQL.
const MAX_SETS: usize = 4096;
/// The keys of a set and the number of its repetition share 63 bits.
const MAX_SET_KEYS: usize = 50;

/// Positions in [`GroupClause::keys`].
type KeySet = BTreeSet<usize>;

pub(super) struct GroupClause {
    keys: Vec<TypedExpr>,
    sets: Vec<KeySet>,
}

fn product(left: &[KeySet], right: &[KeySet]) -> Result<Vec<KeySet>> {
    if left.len() * right.len() > MAX_SETS {
        return Err(Error::user(
            SqlState::STATEMENT_TOO_COMPLEX,
            format!("too many grouping sets present (maximum {MAX_SETS})"),
        ));
    }
    Ok(left.iter().flat_map(|left| right.iter().map(move |right| left | right)).collect())
}

/// Replaces group keys by their columns. A constant key stands for whole items only: `round(x, 1)`
/// keeps its literal.
fn over_keys(expr: Expr, keys: &[TypedExpr], columns: &[Column]) -> Result<Expr> {
    let mut is_root = true;
    let replaced = expr.transform_down(|part| {
        let is_candidate = std::mem::take(&mut is_root) || !matches!(part, Expr::Literal(..) | Expr::Placeholder(_));
        // A parameter in the select list gets its type only after the key did.
        let is_same = |key: &Expr| *key == part || matches!((key, &part), (Expr::Placeholder(a), Expr::Placeholder(b)) if a.id == b.id);
        Ok(match keys.iter().position(|key| is_candidate && is_same(&key.expr)) {
            Some(at) => Transformed::new(Expr::Column(columns[at].clone()), true, TreeNodeRecursion::Jump),
            None => Transformed::no(part),
        })
    });
    Ok(replaced.map_err(from_datafusion)?.data)
}

fn named(expr: Expr, column: &Column) -> Expr {
    if expr.try_as_col() == Some(column) {
        expr
    } else {
        expr.alias_qualified(column.relation.clone(), &column.name)
    }
}

impl QueryBinder<'_> {
    /// Binds GROUP BY after all other clauses; `None`: the query does not aggregate.
    pub(super) fn group_by(
        &mut self,
        clause: &GroupByExpr,
        has_having: bool,
    ) -> Result<Option<GroupClause>> {
        let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = clause;
        refuse(&[(!modifiers.is_empty(), "GROUP BY ... WITH")])?;
        let level = self.level();
        let aggregates = level
            .calls
            .iter()
            .any(|call| matches!(call.kind, CallKind::Aggregate | CallKind::Grouping));
        let GroupByExpr::Expressions(items, _) = clause else {
            let mut keys: Vec<TypedExpr> = Vec::new();
            for (_, value) in level.outputs.clone() {
                if self.level().check_calls(&value.expr, "GROUP BY").is_ok()
                    && keys.iter().all(|key| key.expr != value.expr)
                {
                    keys.push(self.typed(value)?);
                }
            }
            return Ok(Some(GroupClause { sets: vec![(0..keys.len()).collect()], keys }));
        };
        let is_distinct = matches!(items.first(), Some(ast::Expr::Identifier(mark)) if mark.value == token_rewrites::DISTINCT);
        let mut keys = Vec::new();
        let mut sets = self.grouping_list(&items[usize::from(is_distinct)..], &mut keys)?;
        if is_distinct {
            sets = BTreeSet::from_iter(sets).into_iter().collect();
        }
        let level = self.level();
        let is_repeated = |key: &TypedExpr| {
            key.expr.as_literal().is_some()
                && level.outputs.iter().filter(|(_, v)| v.expr == key.expr).count() > 1
        };
        refuse(&[
            (
                sets.len() > 1 && keys.iter().any(is_repeated),
                "a grouping set over a constant that the select list has twice",
            ),
            (
                sets.len() > 1 && level.ranks_column,
                "a column as the direct argument of a hypothetical-set aggregate with grouping \
                 sets",
            ),
        ])?;
        Ok((aggregates || has_having || !items.is_empty()).then_some(GroupClause { keys, sets }))
    }

    fn grouping_list(
        &mut self,
        items: &[ast::Expr],
        keys: &mut Vec<TypedExpr>,
    ) -> Result<Vec<KeySet>> {
        items.iter().try_fold(vec![KeySet::new()], |sets, item| {
            product(&sets, &self.grouping_element(item, keys)?)
        })
    }

    fn grouping_element(
        &mut self,
        element: &ast::Expr,
        keys: &mut Vec<TypedExpr>,
    ) -> Result<Vec<KeySet>> {
        match element {
            ast::Expr::Tuple(items) => self.grouping_list(items, keys),
            ast::Expr::GroupingSets(lists) | ast::Expr::Rollup(lists) | ast::Expr::Cube(lists) => {
                let parts = lists
                    .iter()
                    .map(|list| self.grouping_list(list, keys))
                    .collect::<Result<Vec<_>>>()?
                    .concat();
                match element {
                    ast::Expr::Rollup(_) => Ok((0..=parts.len())
                        .rev()
                        .map(|n| parts[..n].iter().flatten().copied().collect())
                        .collect()),
                    ast::Expr::Cube(_) => {
                        parts.into_iter().try_fold(vec![KeySet::new()], |sets, part| {
                            product(&sets, &[part, KeySet::new()])
                        })
                    }
                    _ => Ok(parts),
                }
            }
            // Inside GROUPING SETS the parser takes these for calls.
            ast::Expr::Function(call)
                if matches!(call.name.to_string().to_lowercase().as_str(), "rollup" | "cube") =>
            {
                let lists = plain_arguments(call)?.into_iter().map(|item| vec![item]).collect();
                let is_cube = call.name.to_string().eq_ignore_ascii_case("cube");
                self.grouping_element(
                    &if is_cube { ast::Expr::Cube(lists) } else { ast::Expr::Rollup(lists) },
                    keys,
                )
            }
            expr => {
                let value = self.output_or_expr(expr, "GROUP BY")?;
                self.level()
                    .check_calls(&value.expr, "GROUP BY")
                    .map_err(|e| self.locate(e, expr))?;
                let at = keys.iter().position(|key| key.expr == value.expr).unwrap_or(keys.len());
                keys.extend((at == keys.len()).then_some(value));
                Ok(vec![KeySet::from([at])])
            }
        }
    }

    /// Aggregates the innermost query and rewrites the expressions that are evaluated `later` over
    /// the result.
    pub(super) fn aggregate(
        &mut self,
        plan: LogicalPlan,
        mut clause: GroupClause,
        later: Vec<&mut Expr>,
    ) -> Result<LogicalPlan> {
        let plan = select::expand(plan, self.set_functions_in(&clause.keys))?;
        let calls = self
            .level()
            .take_calls(CallKind::Aggregate)
            .into_iter()
            .map(|call| call.expr.alias(call.column.name))
            .collect();
        let groupings = self.level().take_calls(CallKind::Grouping);
        let mut columns: Vec<Column> = clause
            .keys
            .iter()
            .map(|key| key.expr.try_as_col().cloned().unwrap_or_else(|| self.fresh("key")))
            .collect();
        let mut remaining = std::mem::take(&mut self.level().calls);
        let mut used: Vec<Column> = Vec::new();
        for expr in later
            .into_iter()
            .map(|expr| &mut *expr)
            .chain(remaining.iter_mut().map(|call| &mut call.expr))
        {
            *expr = over_keys(std::mem::take(expr), &clause.keys, &columns)?;
            plans::visit(expr, &mut |part| match part {
                Expr::Column(column) | Expr::OuterReferenceColumn(_, column)
                    if plan.schema().has_column(column) =>
                {
                    used.push(column.clone())
                }
                _ => {}
            });
        }
        self.level().calls = remaining;
        for column in used {
            if !columns.contains(&column) {
                self.add_dependent(&column, &mut clause)?;
                columns.push(column);
            }
        }
        self.group(plan, &clause, &columns, calls, groupings)
    }

    /// Takes the set-returning calls that group keys depend on.
    fn set_functions_in(&mut self, keys: &[TypedExpr]) -> Vec<HoistedCall> {
        let mut used: Vec<Column> =
            keys.iter().flat_map(|key| key.expr.column_refs()).cloned().collect();
        for call in self.level().calls.iter().rev() {
            if used.contains(&call.column) {
                used.extend(call.expr.column_refs().into_iter().cloned());
            }
        }
        self.level().calls.extract_if(.., |call| used.contains(&call.column)).collect()
    }

    /// Makes an ungrouped column a key if every set has its table's primary key.
    fn add_dependent(&mut self, column: &Column, clause: &mut GroupClause) -> Result<()> {
        let level = self.level();
        let in_all = |key: &Column| {
            clause
                .sets
                .iter()
                .all(|set| set.iter().any(|at| clause.keys[*at].expr.try_as_col() == Some(key)))
        };
        let table = level.scope.tables.iter().find(|t| {
            t.matched.as_ref() == Some(column) || t.columns.iter().any(|c| c.column == *column)
        });
        if let (true, Some(ty)) = (
            table.is_some_and(|t| !t.key.is_empty() && t.key.iter().all(in_all)),
            level.type_of(column),
        ) {
            clause.sets.iter_mut().for_each(|set| set.extend([clause.keys.len()]));
            clause.keys.push(TypedExpr::new(Expr::Column(column.clone()), ty.clone()));
            return Ok(());
        }
        let name = format!(
            "{}{}",
            table.map_or(String::new(), |table| format!("{}.", table.name)),
            output::shown(&column.name)
        );
        let message = format!(
            "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate \
             function"
        );
        let error = Error::user(SqlState::GROUPING_ERROR, message);
        Err(
            match level
                .references
                .iter()
                .find(|(used, _)| used == column)
                .map(|(_, name)| ast::Expr::Identifier(name.clone()))
            {
                Some(reference) => self.locate(error, &reference),
                None => error,
            },
        )
    }

    /// A plan with the keys as `columns`, the aggregate calls, and the values of GROUPING.
    fn group(
        &mut self,
        plan: LogicalPlan,
        clause: &GroupClause,
        columns: &[Column],
        mut calls: Vec<Expr>,
        groupings: Vec<HoistedCall>,
    ) -> Result<LogicalPlan> {
        let results: Vec<Expr> = calls.iter().map(output_of).collect();
        let (mut keys, mut outputs) = (Vec::new(), Vec::new());
        for (key, column) in clause.keys.iter().zip(columns) {
            let is_final = clause.sets.len() == 1 && !has_variants(&key.ty);
            let inner = if is_final { column.clone() } else { self.fresh(plans::label(&key.expr)) };
            let (mut by, mut shown) = (key.expr.clone(), Expr::Column(inner.clone()));
            // Equal values may be written differently, and one of them represents the group.
            if let DataType::Interval(_) = key.ty {
                let least = self.fresh("min");
                calls.push(aggregate_call("min", vec![pack(by)])?.alias(&least.name));
                (by, shown) = (
                    equality_key(key.clone()),
                    when(shown.is_not_null(), unpack(Expr::Column(least), &key.ty)?, None),
                );
            } else if has_variants(&key.ty) {
                let (least, is_packed) = (self.fresh("min"), key.ty.is_nested());
                calls.push(
                    aggregate_call(
                        "min",
                        vec![if is_packed { pack(by.clone()) } else { by.clone() }],
                    )?
                    .alias(&least.name),
                );
                let least = if is_packed {
                    unpack(Expr::Column(least), &key.ty)?
                } else {
                    Expr::Column(least)
                };
                (by, shown) = (
                    canonical(by),
                    if clause.sets.len() == 1 {
                        least
                    } else {
                        when(shown.is_not_null(), least, None)
                    },
                );
            }
            keys.push(named(by, &inner));
            outputs.push(named(shown, column));
        }
        if calls.is_empty() && clause.sets.iter().any(KeySet::is_empty) {
            calls.push(aggregate_call("count", vec![lit(1i64)])?.alias(self.fresh("count").name));
        }
        let (plan, absent) = match clause.sets.as_slice() {
            [_] => (plans::aggregate(plan, keys, calls)?, vec![lit(false); columns.len()]),
            sets => {
                let computed: Vec<Expr> = keys.iter().map(output_of).collect();
                self.group_by_sets(plans::extend(plan, keys)?, &computed, sets, calls)?
            }
        };
        outputs.extend(results);
        for call in groupings {
            let message =
                "arguments to GROUPING must be grouping expressions of the associated query level";
            let at = clause
                .keys
                .iter()
                .position(|key| key.expr == call.expr)
                .ok_or_else(|| Error::user(SqlState::GROUPING_ERROR, message))?;
            outputs.push(absent[at].clone().alias(call.column.name));
        }
        plans::project(plan, outputs)
    }

    /// Also returns, for each key, whether a row's set lacks it.
    fn group_by_sets(
        &mut self,
        plan: LogicalPlan,
        keys: &[Expr],
        sets: &[KeySet],
        calls: Vec<Expr>,
    ) -> Result<(LogicalPlan, Vec<Expr>)> {
        refuse(&[(keys.len() > MAX_SET_KEYS, "grouping sets over more than 50 expressions")])?;
        let lists: Vec<Vec<Expr>> =
            sets.iter().map(|set| set.iter().map(|at| keys[*at].clone()).collect()).collect();
        let all = GroupingSet::GroupingSets(lists.clone());
        let order = all.distinct_expr();
        let bits: Vec<i64> = keys
            .iter()
            .map(|key| 1 << order.iter().rev().take_while(|other| **other != key).count())
            .collect();
        let absent = |id: Expr| {
            bits.iter().map(|bit| bitwise_and(id.clone(), lit(*bit)).not_eq(lit(0i64))).collect()
        };
        let is_correlated = calls.iter().any(Expr::contains_outer)
            || !self.subquery(plan.clone()).outer_ref_columns.is_empty();
        if !is_correlated && !keys.is_empty() && !calls.iter().any(plans::has_subquery) {
            let id = cast(
                Expr::Column(Column::new_unqualified(Aggregate::INTERNAL_GROUPING_ID)),
                DataType::Int64,
            );
            return Ok((plans::aggregate(plan, vec![Expr::GroupingSet(all)], calls)?, absent(id)));
        }
        // Decorrelation handles plain aggregates only: one for each set.
        let (id, types) = (self.fresh("grouping"), ScopeColumn::all(plan.schema()));
        let types = &types[types.len() - keys.len()..];
        let branch = |(set, list): (&KeySet, Vec<Expr>)| {
            let key = |at: usize| {
                Ok(if set.contains(&at) {
                    keys[at].clone()
                } else {
                    null(&types[at].ty)?.alias(&types[at].name)
                })
            };
            let mut outputs = (0..keys.len()).map(key).collect::<Result<Vec<_>>>()?;
            outputs.push(
                lit((0..keys.len()).filter(|at| !set.contains(at)).map(|at| bits[at]).sum::<i64>())
                    .alias(&id.name),
            );
            outputs.extend(calls.iter().map(output_of));
            plans::project(plans::aggregate(plan.clone(), list, calls.clone())?, outputs)
        };
        Ok((
            plans::union(sets.iter().zip(lists).map(branch).collect::<Result<_>>()?)?,
            absent(Expr::Column(id)),
        ))
    }

    pub(super) fn distinct(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let all = ScopeColumn::all(plan.schema());
        if all.is_empty() {
            refuse(&[(
                self.binder.for_view,
                "removing duplicates from rows without columns in a view or sink",
            )])?;
            return Ok(LogicalPlan::Limit(Limit {
                skip: None,
                fetch: Some(Box::new(lit(1i64))),
                input: Arc::new(plan),
            }));
        }
        if !all.iter().any(|column| has_variants(&column.ty)) {
            return Ok(LogicalPlan::Distinct(Distinct::All(Arc::new(plan))));
        }
        let clause = GroupClause {
            keys: all.iter().map(ScopeColumn::value).collect(),
            sets: vec![(0..all.len()).collect()],
        };
        let columns = plan.schema().columns();
        self.group(plan, &clause, &columns, Vec::new(), Vec::new())
    }
}

/// The column that a named expression produces.
fn output_of(expr: &Expr) -> Expr {
    let (table, name) = expr.qualified_name();
    Expr::Column(Column::new(table, name))
}

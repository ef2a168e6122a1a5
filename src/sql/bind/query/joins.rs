//! Joins, with USING, NATURAL and LATERAL.

use super::scope::{FromItem, NameScope, QueryLevel, RangeVariable, ScopeColumn, find_column};
use super::{OrderSource, QueryBinder, RowOrder, plans, refuse, unsupported};
use crate::bind::expr::TypedExpr;
use crate::bind::names::path;
use crate::parse::JOIN_ALIAS;
use datafusion::common::JoinType;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, JoinConstraint, JoinOperator, TableWithJoins};

fn join_kind(operator: &JoinOperator) -> Result<(JoinType, &JoinConstraint)> {
    use JoinOperator as J;
    Ok(match operator {
        J::Join(on) | J::Inner(on) | J::CrossJoin(on) => (JoinType::Inner, on),
        J::Left(on) | J::LeftOuter(on) => (JoinType::Left, on),
        J::Right(on) | J::RightOuter(on) => (JoinType::Right, on),
        J::FullOuter(on) => (JoinType::Full, on),
        J::Semi(on) | J::LeftSemi(on) => (JoinType::LeftSemi, on),
        J::Anti(on) | J::LeftAnti(on) => (JoinType::LeftAnti, on),
        J::RightSemi(on) => (JoinType::RightSemi, on),
        J::RightAnti(on) => (JoinType::RightAnti, on),
        J::CrossApply | J::OuterApply => {
            return Err(unsupported("APPLY").with_hint("Use JOIN LATERAL."));
        }
        J::AsOf { .. } => return Err(unsupported("MATCH_CONDITION")),
        J::StraightJoin(_) => return Err(unsupported("STRAIGHT_JOIN")),
        J::ArrayJoin | J::LeftArrayJoin | J::InnerArrayJoin => {
            return Err(unsupported("ARRAY JOIN"));
        }
    })
}

/// A lateral item that reads no table, computed directly on the rows of `left`; `None`: it needs a
/// join.
fn applied(
    item: &LogicalPlan,
    left: &LogicalPlan,
    level: &QueryLevel,
) -> Result<Option<LogicalPlan>> {
    let input = match item {
        LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => {
            return Ok(Some(left.clone()));
        }
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::Unnest(_) => {
            applied(item.inputs()[0], left, level)?
        }
        _ => None,
    };
    let Some(input) = input else { return Ok(None) };
    let mut exprs = item
        .expressions()
        .into_iter()
        .map(|expr| level.localize(expr))
        .collect::<Result<Vec<_>>>()?;
    Ok(Some(match item {
        LogicalPlan::Unnest(unnest) => plans::unnest(input, unnest.exec_columns.clone())?,
        LogicalPlan::Filter(_) => plans::filter(input, exprs.pop())?,
        _ => plans::project(input, [plans::columns(left), exprs].concat())?,
    }))
}

fn merged_scopes(left: &NameScope, right: &NameScope) -> Result<NameScope> {
    let clash = |l: &RangeVariable, r: &RangeVariable| {
        l.name == r.name && (l.schema.is_none() || r.schema.is_none() || l.schema == r.schema)
    };
    if let Some(twice) =
        right.tables.iter().find(|r| !r.name.is_empty() && left.tables.iter().any(|l| clash(l, r)))
    {
        return Err(Error::user(
            SqlState("42712"),
            format!("table name \"{}\" specified more than once", twice.name),
        ));
    }
    Ok(NameScope {
        tables: [&left.tables[..], &right.tables].concat(),
        columns: [&left.columns[..], &right.columns].concat(),
    })
}

fn using_column<'s>(scope: &'s NameScope, name: &str, side: &str) -> Result<&'s ScopeColumn> {
    let message =
        || format!("column \"{name}\" specified in USING clause does not exist in {side} table");
    find_column(&scope.columns, name)?
        .ok_or_else(|| Error::user(SqlState::UNDEFINED_COLUMN, message()))
}

/// A sorted subquery keeps its order through LEFT and lateral joins, and each of its rows that of a
/// lateral item.
fn joined_order(left: RowOrder, right: RowOrder, kind: JoinType, is_lateral: bool) -> RowOrder {
    match (left.source, right.source) {
        (OrderSource::None, OrderSource::None) => left,
        (OrderSource::None, _) if is_lateral => {
            RowOrder { source: OrderSource::Function, keys: right.keys }
        }
        (source, _) if is_lateral => RowOrder { source, keys: [left.keys, right.keys].concat() },
        _ if kind == JoinType::Left => left,
        _ => RowOrder::default(),
    }
}

impl QueryBinder<'_> {
    /// A FROM list.
    pub fn tables(&mut self, list: &[TableWithJoins]) -> Result<FromItem> {
        let Some((first, rest)) = list.split_first() else { return Ok(FromItem::one_row()) };
        let first = self.joined_table(first, 0)?;
        self.cross_joined(first, rest)
    }

    pub fn cross_joined(
        &mut self,
        mut left: FromItem,
        list: &[TableWithJoins],
    ) -> Result<FromItem> {
        for table in list {
            self.enter(&left, "FROM");
            let right = self.joined_table(table, 1)?;
            self.leave();
            left = self.join(left, right, JoinType::Inner, &JoinConstraint::None, 0)?;
        }
        Ok(left)
    }

    pub(super) fn joined_table(
        &mut self,
        table: &TableWithJoins,
        lateral: usize,
    ) -> Result<FromItem> {
        let TableWithJoins { relation, joins } = table;
        let mut left =
            self.table_factor(relation, lateral).map_err(|e| self.locate(e, relation))?;
        for ast::Join { relation, global: is_as_of, join_operator } in joins {
            let (kind, constraint) = join_kind(join_operator)?;
            self.enter(&left, "FROM");
            let right =
                self.table_factor(relation, lateral + 1).map_err(|e| self.locate(e, relation))?;
            self.leave();
            left = self.join_items([left, right], kind, constraint, lateral, *is_as_of)?;
        }
        Ok(left)
    }

    /// Prepares the side of an outer join that is padded with NULLs.
    fn nullable(&mut self, side: &mut FromItem) -> Result<()> {
        let matched = self.inference.marks_matches.then(|| self.fresh("matched"));
        if let Some(matched) = &matched {
            side.plan = plans::extend(
                std::mem::take(&mut side.plan),
                vec![lit(true).alias(&matched.name)],
            )?;
        }
        for table in side.scope.tables.iter_mut().filter(|table| !table.is_nullable) {
            (table.is_nullable, table.matched) = (true, matched.clone());
        }
        Ok(())
    }

    pub fn join(
        &mut self,
        left: FromItem,
        right: FromItem,
        kind: JoinType,
        on: &JoinConstraint,
        lateral: usize,
    ) -> Result<FromItem> {
        self.join_items([left, right], kind, on, lateral, false)
    }

    fn join_items(
        &mut self,
        [mut left, mut right]: [FromItem; 2],
        kind: JoinType,
        on: &JoinConstraint,
        lateral: usize,
        is_as_of: bool,
    ) -> Result<FromItem> {
        if matches!(kind, JoinType::Right | JoinType::Full) {
            self.nullable(&mut left)?;
        }
        if matches!(kind, JoinType::Left | JoinType::Full) {
            self.nullable(&mut right)?;
        }
        let mut scope = merged_scopes(&left.scope, &right.scope)?;
        let (condition, merged) = match on {
            JoinConstraint::None => (None, Vec::new()),
            JoinConstraint::On(condition) => {
                let plan = plans::join(
                    left.plan.clone(),
                    right.plan.clone(),
                    JoinType::Inner,
                    Vec::new(),
                    None,
                )?;
                let hidden = self.levels.split_off(self.levels.len() - lateral);
                self.enter(
                    &FromItem { plan, scope: scope.clone(), order: RowOrder::default() },
                    "JOIN conditions",
                );
                let condition = self.condition(condition, "JOIN/ON")?;
                self.leave();
                self.levels.extend(hidden);
                (Some(condition), Vec::new())
            }
            JoinConstraint::Natural => {
                let common = left
                    .scope
                    .columns
                    .iter()
                    .filter(|l| right.scope.columns.iter().any(|r| r.name == l.name));
                self.using(
                    common.map(|column| column.name.clone()).collect(),
                    [&left.scope, &right.scope],
                    kind,
                    &mut scope,
                )?
            }
            JoinConstraint::Using(names) => {
                let names =
                    names.iter().map(|name| Ok(path(name)?.join("."))).collect::<Result<_>>()?;
                self.using(names, [&left.scope, &right.scope], kind, &mut scope)?
            }
        };
        if is_as_of {
            return Ok(FromItem {
                plan: self.as_of_join(left.plan, right.plan, kind, condition)?,
                scope,
                order: RowOrder::default(),
            });
        }
        let (plan, is_lateral) = self.join_plans(&left, right.plan, kind, condition)?;
        Ok(match kind {
            JoinType::LeftSemi | JoinType::LeftAnti => FromItem { plan, ..left },
            JoinType::RightSemi | JoinType::RightAnti => FromItem { plan, ..right },
            _ => FromItem {
                plan: plans::extend(plan, merged)?,
                scope,
                order: joined_order(left.order, right.order, kind, is_lateral),
            },
        })
    }

    /// Also returns whether the right side refers to the left one.
    fn join_plans(
        &mut self,
        left: &FromItem,
        right: LogicalPlan,
        kind: JoinType,
        condition: Option<Expr>,
    ) -> Result<(LogicalPlan, bool)> {
        let mut is_lateral = false;
        if self.inference.correlated {
            let refers = |part: &Expr| matches!(part, Expr::OuterReferenceColumn(_, column) if left.plan.schema().has_column(column));
            plans::visit_plan(&right, &mut |part| is_lateral |= refers(part));
        }
        if !is_lateral {
            let condition = condition.or((kind != JoinType::Inner).then(|| lit(true)));
            return Ok((
                plans::join(left.plan.clone(), right, kind, Vec::new(), condition)?,
                false,
            ));
        }
        self.enter(left, "FROM");
        let direct = applied(&right, &left.plan, self.level())?;
        let right = LogicalPlan::Subquery(self.subquery(right));
        self.leave();
        let plan = match (kind, direct) {
            (JoinType::Inner, Some(plan)) => plans::filter(plan, condition)?,
            (JoinType::Inner, None) => plans::filter(
                plans::join(left.plan.clone(), right, kind, Vec::new(), None)?,
                condition,
            )?,
            (JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti, _) => {
                refuse(&[(
                    condition.as_ref().is_some_and(plans::has_subquery),
                    "a subquery in the condition of LEFT JOIN LATERAL",
                )])?;
                plans::join(left.plan.clone(), right, kind, Vec::new(), condition)?
            }
            _ => {
                return Err(Error::user(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    "the join type must be INNER or LEFT for a LATERAL reference",
                ));
            }
        };
        Ok((plan, true))
    }

    /// Merges the named columns in `scope`. Returns the condition, and the merged columns that must
    /// be computed.
    fn using(
        &mut self,
        mut names: Vec<String>,
        sides: [&NameScope; 2],
        kind: JoinType,
        scope: &mut NameScope,
    ) -> Result<(Option<Expr>, Vec<Expr>)> {
        let alias = names.pop_if(|name| name.starts_with(JOIN_ALIAS));
        let (mut conditions, mut computed, mut merged) =
            (Vec::new(), Vec::new(), Vec::<ScopeColumn>::new());
        for name in &names {
            let (left, right) = (
                using_column(sides[0], name, "left")?.value(),
                using_column(sides[1], name, "right")?.value(),
            );
            if merged.iter().any(|earlier| earlier.name == *name) {
                return Err(Error::user(
                    SqlState::DUPLICATE_COLUMN,
                    format!("column name \"{name}\" appears more than once in USING clause"),
                ));
            }
            let mut both = self.unify("JOIN/USING", vec![left.clone(), right.clone()])?;
            conditions.push(self.operator("=", left, right)?.expr);
            let TypedExpr { expr, ty, flavor, domain: _ } = match kind {
                JoinType::Full => self.call("coalesce", both)?,
                _ => both.remove(usize::from(kind == JoinType::Right)),
            };
            let column = expr.try_as_col().cloned().unwrap_or_else(|| {
                let column = self.fresh(name);
                computed.push(expr.alias(&column.name));
                column
            });
            merged.push(ScopeColumn { flavor, ..ScopeColumn::new(name, column, &ty) });
        }
        if let Some(alias) = alias {
            let table = RangeVariable {
                name: alias[1..].to_owned(),
                columns: merged.clone(),
                ..RangeVariable::default()
            };
            *scope = merged_scopes(scope, &NameScope { tables: vec![table], columns: Vec::new() })?;
        }
        scope.columns.retain(|column| !names.contains(&column.name));
        scope.columns.splice(..0, merged);
        Ok((conjunction(conditions), computed))
    }
}

//! One SELECT. All its expressions are bound against FROM first; the plan is then built in SQL's
//! order of evaluation.

use super::scope::{CallKind, FromItem, HoistedCall, NameScope, find_column, shown};
use super::{OrderSource, QueryBinder, RowOrder, RowSet, plans, refuse, unsupported};
use crate::bind::expr::{TypedExpr, order_key, sort_key};
use crate::bind::names::{folded, path};
use crate::bind::output;
use crate::parse::{MAX_ITEMS, spread};
use crate::side_effects::has_side_effects;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::{Expr, LogicalPlan, SortExpr};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{
    self, OrderByExpr, Select, SelectItem, SelectItemQualifiedWildcardKind,
    WildcardAdditionalOptions,
};

pub(super) fn sort_items(order_by: Option<&ast::OrderBy>) -> Result<&[OrderByExpr]> {
    match order_by {
        None => Ok(&[]),
        Some(ast::OrderBy { kind: ast::OrderByKind::Expressions(items), interpolate: None }) => {
            Ok(items)
        }
        Some(ast::OrderBy { kind: ast::OrderByKind::All(_), interpolate: None }) => {
            Err(unsupported("ORDER BY ALL"))
        }
        Some(ast::OrderBy { kind: _, interpolate: Some(_) }) => Err(unsupported("INTERPOLATE")),
    }
}

/// Refuses the clauses of other dialects. Those that are ignored here are bound by
/// [`QueryBinder::select`].
fn check_clauses(select: &Select) -> Result<()> {
    #[rustfmt::skip]
    let Select {
        distinct: _, projection: _, from: _, selection: _, group_by: _, having: _, named_window: _, qualify: _,
        select_token: _, optimizer_hints: _, top_before_distinct: _, window_before_qualify: _,
        select_modifiers, top, exclude, into, lateral_views, prewhere, connect_by, cluster_by, distribute_by, sort_by, value_table_mode, flavor,
    } = select;
    refuse(&[(into.is_some(), "SELECT ... INTO")])
        .map_err(|e| e.with_hint("Use CREATE TABLE ... AS."))?;
    refuse(&[
        (select_modifiers.is_some(), "a SELECT modifier"),
        (top.is_some(), "TOP"),
        (exclude.is_some(), "EXCLUDE"),
        (!lateral_views.is_empty(), "LATERAL VIEW"),
        (prewhere.is_some(), "PREWHERE"),
        (!connect_by.is_empty(), "CONNECT BY"),
        (!cluster_by.is_empty(), "CLUSTER BY"),
        (!distribute_by.is_empty(), "DISTRIBUTE BY"),
        (!sort_by.is_empty(), "SORT BY"),
        (value_table_mode.is_some(), "SELECT AS"),
        (*flavor != ast::SelectFlavor::Standard, "FROM before SELECT"),
    ])
}

fn check_wildcard(options: &WildcardAdditionalOptions) -> Result<()> {
    // An alias of `*` has no effect in PostgreSQL either.
    let WildcardAdditionalOptions {
        wildcard_token: _,
        opt_ilike,
        opt_exclude,
        opt_except,
        opt_replace,
        opt_rename,
        opt_alias: _,
    } = options;
    let is_modified = opt_ilike.is_some()
        || opt_exclude.is_some()
        || opt_except.is_some()
        || opt_replace.is_some()
        || opt_rename.is_some();
    refuse(&[(is_modified, "a modifier of *")])
}

/// Whether an expression can be computed from the select list alone.
fn is_derived(expr: &Expr, items: &[(String, TypedExpr)]) -> bool {
    let mut derived = !matches!(expr, Expr::Column(_))
        && plans::subquery_of(expr).is_none()
        && !expr.is_volatile_node();
    let visited = expr.apply_children(|child| {
        derived = derived && is_derived(child, items);
        Ok(datafusion::common::tree_node::TreeNodeRecursion::Continue)
    });
    (visited.is_ok() && derived) || items.iter().any(|(_, item)| item.expr == *expr)
}

impl QueryBinder<'_> {
    pub(super) fn select(&mut self, select: &Select, order_by: &[OrderByExpr]) -> Result<RowSet> {
        check_clauses(select)?;
        let input = self.tables(&select.from)?;
        self.enter(&input, "SELECT");
        self.level().seals_early = select.distinct.is_none()
            && matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, _) if keys.is_empty());
        let FromItem { plan, scope: _, mut order } = input;
        self.name_windows(&select.named_window)?;
        let mut items = self.select_list(&select.projection)?;
        let mut plan = plans::filter(plan, self.clause("WHERE", select.selection.as_ref())?)?;
        self.level().outputs.clone_from(&items);
        let mut having = self.clause("HAVING", select.having.as_ref())?;
        let mut qualify = self.clause("SELECT", select.qualify.as_ref())?;
        let mut keys = self.order_by(order_by)?;
        let distinct_on = self.distinct_on(select.distinct.as_ref(), &keys);
        let mut distinct_on = distinct_on
            .map_err(|e| order_by.first().map_or(e.clone(), |item| self.locate(e, &item.expr)))?;
        if let Some(grouping) = self.group_by(&select.group_by, having.is_some())? {
            let later = items
                .iter_mut()
                .map(|(_, item)| &mut item.expr)
                .chain(&mut having)
                .chain(&mut qualify);
            let later = later
                .chain(keys.iter_mut().map(|key| &mut key.expr))
                .chain(&mut distinct_on)
                .collect();
            plan = plans::filter(self.aggregate(plan, grouping, later)?, having)?;
            order = RowOrder::default();
        }
        plan = plans::filter(self.apply_windows(plan, &order)?, qualify)?;
        let is_distinct = select.distinct == Some(ast::Distinct::Distinct);
        // As in PostgreSQL, set-returning functions and side effects run after a sort that does not
        // need them.
        let is_early = |key: &Expr| key.is_volatile() || self.level().reads_set_function(key);
        let sorts_first = !keys.is_empty()
            && !is_distinct
            && !keys.iter().map(|key| &key.expr).chain(&distinct_on).any(is_early);
        if !sorts_first {
            plan = self.apply_set_functions(plan, &mut order)?;
        }
        if !distinct_on.is_empty() {
            let first = keys.iter().cloned().chain(self.rely_on(&order)).collect();
            plan = plans::first_rows(plan, distinct_on, first, self.fresh("first"))?;
        }
        if is_distinct || !keys.is_empty() {
            order = RowOrder {
                source: if keys.is_empty() { OrderSource::None } else { OrderSource::Clause },
                keys,
            };
        }
        if sorts_first {
            plan = self.apply_set_functions(plan, &mut order)?;
            if items.iter().any(|(_, item)| has_side_effects(&item.expr))
                && !order.keys.iter().any(|key| plans::has_subquery(&key.expr))
            {
                (plan, order.source) = (plans::sort(plan, order.keys.clone()), OrderSource::Sorted);
            }
        }
        self.leave();
        // In a view this ORDER BY chooses the rows, so it gets no notice about having no effect.
        if self.binder.for_view
            && matches!(select.distinct, Some(ast::Distinct::On(_)))
            && order.source == OrderSource::Clause
        {
            order.source = OrderSource::Inherited;
        }
        let items = items
            .into_iter()
            .map(|(name, value)| {
                (name, if select.distinct.is_none() { value.with_own_padding() } else { value })
            })
            .collect();
        let mut rows = self.project(plan, items, order)?;
        if is_distinct {
            rows.plan = self.distinct(rows.plan)?;
        }
        Ok(rows)
    }

    /// Binds the condition of a clause of the innermost query.
    pub fn clause(
        &mut self,
        name: &'static str,
        condition: Option<&ast::Expr>,
    ) -> Result<Option<Expr>> {
        let before = std::mem::replace(&mut self.level().clause, name);
        let bound = condition.map(|condition| self.condition(condition, name)).transpose()?;
        self.level().clause = before;
        Ok(bound)
    }

    pub fn select_list(&mut self, list: &[SelectItem]) -> Result<Vec<(String, TypedExpr)>> {
        let mut items = Vec::new();
        for item in list {
            items.extend(self.select_item(item).map_err(|e| self.locate(e, item))?);
            if items.len() > MAX_ITEMS {
                return Err(Error::user(
                    SqlState("54011"),
                    format!("target lists can have at most {MAX_ITEMS} entries"),
                ));
            }
        }
        Ok(items)
    }

    fn select_item(&mut self, item: &SelectItem) -> Result<Vec<(String, TypedExpr)>> {
        match item {
            SelectItem::UnnamedExpr(expr) => self.expanded(expr),
            SelectItem::ExprWithAlias { expr, alias } => {
                Ok(vec![(folded(alias), self.expr(expr)?)])
            }
            SelectItem::ExprWithAliases { .. } => {
                Err(unsupported("a list of aliases for one column"))
            }
            SelectItem::Wildcard(_) if self.level().scope.tables.is_empty() => Err(Error::user(
                SqlState::SYNTAX_ERROR,
                "SELECT * with no tables specified is not valid",
            )),
            SelectItem::Wildcard(options) => {
                check_wildcard(options).map(|()| shown(&self.level().scope.columns))
            }
            SelectItem::QualifiedWildcard(kind, options) => {
                match check_wildcard(options).map(|()| kind)? {
                    SelectItemQualifiedWildcardKind::ObjectName(table) => {
                        self.table_columns(&path(table)?)
                    }
                    SelectItemQualifiedWildcardKind::Expr(row) => {
                        self.expr(row).and_then(|row| self.fields(row))
                    }
                }
            }
        }
    }

    /// An item of a select list or row constructor, where `x.*` stands for several values.
    pub fn expanded(&mut self, expr: &ast::Expr) -> Result<Vec<(String, TypedExpr)>> {
        match (expr, spread(expr)) {
            (ast::Expr::QualifiedWildcard(table, _), _) => self.table_columns(&path(table)?),
            (_, Some(row)) => self.expr(row).and_then(|row| self.fields(row)),
            (_, None) => Ok(vec![(output::column_name(expr), self.expr(expr)?)]),
        }
    }

    /// An item of ORDER BY, GROUP BY or DISTINCT ON: the number or name of an output column, or an
    /// expression.
    pub(super) fn output_or_expr(&mut self, expr: &ast::Expr, clause: &str) -> Result<TypedExpr> {
        let level = self.level();
        let output = match expr {
            ast::Expr::Nested(inner) => return self.output_or_expr(inner, clause),
            ast::Expr::Value(ast::ValueWithSpan {
                value: ast::Value::Number(number, _), ..
            }) if !number.contains('.') => {
                let found = number
                    .parse::<usize>()
                    .ok()
                    .and_then(|number| level.outputs.get(number.checked_sub(1)?));
                let message = || format!("{clause} position {number} is not in select list");
                found
                    .map(|(_, value)| Some(value.clone()))
                    .ok_or_else(|| Error::user(SqlState::INVALID_COLUMN_REFERENCE, message()))
            }
            // In GROUP BY an input column takes precedence.
            ast::Expr::Identifier(name)
                if clause != "GROUP BY"
                    || !matches!(find_column(&level.scope.columns, &folded(name)), Ok(Some(_))) =>
            {
                let name = folded(name);
                let mut found = level
                    .outputs
                    .iter()
                    .filter(|(output, _)| *output == name)
                    .map(|(_, value)| value);
                match found.next() {
                    Some(first) if found.any(|other| other.expr != first.expr) => Err(Error::user(
                        SqlState::AMBIGUOUS_COLUMN,
                        format!("{clause} \"{name}\" is ambiguous"),
                    )),
                    first => Ok(first.cloned()),
                }
            }
            _ => Ok(None),
        };
        let value =
            output.map_err(|e| self.locate(e, expr))?.map_or_else(|| self.expr(expr), Ok)?;
        self.typed(value)
    }

    fn order_by(&mut self, items: &[OrderByExpr]) -> Result<Vec<SortExpr>> {
        let mut keys: Vec<SortExpr> = Vec::new();
        for item in items {
            let key = self
                .output_or_expr(&item.expr, "ORDER BY")
                .and_then(|value| sort_key(value, item))?;
            if keys.iter().all(|earlier| earlier.expr != key.expr) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    /// The keys of DISTINCT ON. Checks that ORDER BY agrees with either form of DISTINCT.
    fn distinct_on(
        &mut self,
        distinct: Option<&ast::Distinct>,
        order: &[SortExpr],
    ) -> Result<Vec<Expr>> {
        let invalid = |message: &str| Err(Error::user(SqlState::INVALID_COLUMN_REFERENCE, message));
        match distinct {
            Some(ast::Distinct::Distinct)
                if !order.iter().all(|key| is_derived(&key.expr, &self.level().outputs)) =>
            {
                invalid("for SELECT DISTINCT, ORDER BY expressions must appear in select list")
            }
            None | Some(ast::Distinct::All | ast::Distinct::Distinct) => Ok(Vec::new()),
            Some(ast::Distinct::On(list)) => {
                let keys = list
                    .iter()
                    .map(|expr| self.output_or_expr(expr, "DISTINCT ON").and_then(order_key))
                    .collect::<Result<Vec<_>>>()?;
                let leading: Vec<&Expr> = order
                    .iter()
                    .map(|key| &key.expr)
                    .take_while(|key| keys.contains(key))
                    .collect();
                if leading.len() < order.len() && !keys.iter().all(|key| leading.contains(&key)) {
                    return invalid(
                        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                    );
                }
                Ok(keys)
            }
        }
    }

    /// ORDER BY of VALUES, a set operation or a parenthesized query.
    pub(super) fn order_result(
        &mut self,
        rows: RowSet,
        order_by: &[OrderByExpr],
    ) -> Result<RowSet> {
        if order_by.is_empty() {
            return Ok(rows);
        }
        let items = rows.items();
        let input = FromItem {
            plan: rows.plan,
            scope: NameScope { tables: Vec::new(), columns: rows.columns },
            order: rows.order,
        };
        self.enter(&input, "ORDER BY of a set operation");
        self.level().outputs.clone_from(&items);
        let keys = self.order_by(order_by)?;
        self.leave();
        self.project(input.plan, items, RowOrder { keys, source: OrderSource::Clause })
    }

    /// Expands the set-returning functions of the innermost query.
    pub fn apply_set_functions(
        &mut self,
        plan: LogicalPlan,
        order: &mut RowOrder,
    ) -> Result<LogicalPlan> {
        if self.level().calls.iter().all(|call| call.kind != CallKind::SetReturning) {
            return Ok(plan);
        }
        if order.source == OrderSource::None && plans::has_at_most_one_row(&plan) {
            order.source = OrderSource::Function;
        }
        let is_needed = order.source != OrderSource::None
            && (order.source != OrderSource::Function || self.inference.numbers_rows);
        // Nested calls do not run in lockstep, and volatile ones would be evaluated again for their
        // length.
        let level = self.level();
        if is_needed
            && !level
                .calls
                .iter()
                .any(|call| call.expr.is_volatile() || level.reads_set_function(&call.expr))
        {
            order.keys.push(self.ordinality()?.expr.sort(true, false));
        }
        expand(plan, self.level().take_calls(CallKind::SetReturning))
    }
}

/// Functions run in lockstep, after those in their arguments.
pub(super) fn expand(mut plan: LogicalPlan, mut calls: Vec<HoistedCall>) -> Result<LogicalPlan> {
    while !calls.is_empty() {
        let pending: Vec<_> = calls.iter().map(|call| call.column.clone()).collect();
        let ready = calls.extract_if(.., |call| {
            call.expr.column_refs().iter().all(|used| !pending.contains(used))
        });
        let (arrays, columns) =
            ready.map(|call| (call.expr.alias(&call.column.name), call.column)).unzip();
        plan = plans::unnest(plans::extend(plan, arrays)?, columns)?;
    }
    Ok(plan)
}

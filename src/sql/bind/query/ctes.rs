//! WITH and WITH RECURSIVE. A common table expression is bound once, and its plan is copied to each
//! reference. Where the copies would multiply, it becomes a step of its statement.

use super::from::renamed;
use super::scope::ScopeColumn;
use super::{QueryBinder, RowOrder, RowSet, plans, refuse, unsupported};
use crate::bind::dml::modification_in;
use crate::bind::expr::{TypeDetail, opaque};
use crate::bind::names::folded;
use crate::parse::traversal::TraversalClauses;
use crate::parse::walk;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{LogicalPlan, RecursiveQuery};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::WalkTree;
use eddyline_types::ErrorCause;
use eddyline_types::numeric::{NUMERIC, NumberType};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Plan nodes of one common table expression, with the copies of those that it reads.
const MAX_NODES: usize = 20_000;
/// A WITH clause whose queries would be copied more often into one another computes them once.
const MAX_COPIES: usize = 256;

pub struct CommonTable {
    name: String,
    /// `None`: a data-modifying statement without RETURNING.
    rows: Option<RowSet>,
    references: usize,
}

fn invalid_recursion(message: String) -> Error {
    Error::user(SqlState("42P19"), message)
}

/// Explains why a recursive query's own name was not found.
fn misplaced(error: Error, name: &str, fault: &str) -> Error {
    let is_own = error.is_caused_by(ErrorCause::UnknownRelation(name.to_owned()));
    if is_own { invalid_recursion(format!("recursive query \"{name}\" {fault}")) } else { error }
}

/// The unqualified relation names in a query, with repeats.
fn mentioned(query: &ast::Query) -> Vec<String> {
    struct Names(Vec<String>);
    impl ast::Visitor for Names {
        type Break = ();
        fn pre_visit_relation(&mut self, relation: &ast::ObjectName) -> ControlFlow<()> {
            if let [one] = relation.0.as_slice() {
                self.0.extend(one.as_ident().map(folded));
            }
            ControlFlow::Continue(())
        }
    }
    let mut names = Names(Vec::new());
    let _ = walk(query, &mut names);
    names.0
}

/// The queries of a WITH clause that several others read, if copying them is too costly.
pub fn shared_queries(with: &ast::With) -> BTreeSet<String> {
    let (mut copies, mut read, mut shared) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for item in &with.cte_tables {
        let mut own = 0usize;
        for name in mentioned(&item.query) {
            let Some(inner) = copies.get(&name) else { continue };
            own = own.saturating_add(*inner).saturating_add(1);
            shared.extend(read.replace(name));
        }
        copies.insert(folded(&item.alias.name), own);
    }
    let is_costly = copies.values().any(|count| *count > MAX_COPIES + with.cte_tables.len());
    if is_costly { shared } else { BTreeSet::new() }
}

/// The items of WITH RECURSIVE, each after those that it reads, and whether it mentions itself.
fn by_dependency(items: &[ast::Cte]) -> Vec<(&ast::Cte, bool)> {
    let mut pending: Vec<_> =
        items.iter().map(|item| (item, folded(&item.alias.name), mentioned(&item.query))).collect();
    let mut sorted = Vec::new();
    while !pending.is_empty() {
        let is_ready = |(_, own, reads): &(_, String, Vec<String>)| {
            pending.iter().all(|(_, name, _)| name == own || !reads.contains(name))
        };
        let (item, name, reads) = pending.remove(pending.iter().position(is_ready).unwrap_or(0));
        sorted.push((item, reads.contains(&name)));
    }
    sorted
}

/// The batch engine fails if the terms' fields differ in metadata, or if one is nullable in the
/// physical plan only.
fn with_plain_fields(term: Arc<LogicalPlan>) -> Result<Arc<LogicalPlan>> {
    let is_plain = |field: &Field| field.is_nullable() && field.metadata().is_empty();
    let columns = plans::columns(&term).into_iter().zip(term.schema().fields());
    let exprs = columns
        .map(
            |(value, field)| {
                if is_plain(field) { value } else { opaque(value).alias(field.name()) }
            },
        )
        .collect();
    plans::project(Arc::unwrap_or_clone(term), exprs).map(Arc::new)
}

fn is_volatile(plan: &LogicalPlan) -> bool {
    let mut found = false;
    plans::visit_plan(plan, &mut |part| found |= part.is_volatile_node());
    found
}

impl QueryBinder<'_> {
    pub fn with(&mut self, with: Option<&ast::With>) -> Result<()> {
        let Some(with @ ast::With { with_token: _, recursive, cte_tables }) = with else {
            return Ok(());
        };
        let is_top = self.steps.is_some() && self.nesting == 1;
        let shared = if is_top { shared_queries(with) } else { BTreeSet::new() };
        let outer = self.ctes.len();
        let items = if *recursive {
            by_dependency(cte_tables)
        } else {
            cte_tables.iter().map(|item| (item, false)).collect()
        };
        // MATERIALIZED changes a result only with volatile functions, which `common_table` checks.
        for (
            ast::Cte { alias, query, from, materialized: _, closing_paren_token: _ },
            is_recursive,
        ) in items
        {
            let traversal = from
                .as_ref()
                .map(|name| TraversalClauses::of(name).ok_or_else(|| unsupported("WITH ... FROM")))
                .transpose()?;
            if traversal.is_some() && !is_recursive {
                return Err(self.locate(
                    Error::user(SqlState::SYNTAX_ERROR, "WITH query is not recursive"),
                    alias,
                ));
            }
            let name = folded(&alias.name);
            if self.ctes[outer..].iter().any(|earlier| earlier.name == name) {
                return Err(self.locate(
                    Error::user(
                        SqlState("42712"),
                        format!("WITH query name \"{name}\" specified more than once"),
                    ),
                    alias,
                ));
            }
            let mut rows = match modification_in(query).filter(|_| is_top) {
                Some(statement) => {
                    let visible = self.ctes.len();
                    self.nesting += 1;
                    self.with(query.with.as_ref())?;
                    self.nesting -= 1;
                    let rows = self.modify(statement, false)?;
                    self.ctes.truncate(visible);
                    rows
                }
                None if is_recursive => Some(
                    self.recursive(alias, query, &traversal.unwrap_or_default())
                        .map_err(|e| self.locate(e, alias))?,
                ),
                None => Some(self.query(query)?),
            };
            if let Some(rows) = &mut rows {
                rows.columns = renamed(std::mem::take(&mut rows.columns), alias)?;
                let mut nodes = 0..MAX_NODES;
                if rows.plan.has(|_| nodes.next().is_none()) {
                    return Err(crate::parse::too_deep());
                }
                if shared.contains(&name)
                    || is_top && self.inference.shares_volatile && is_volatile(&rows.plan)
                {
                    rows.plan = self.materialized(rows.plan.clone())?;
                }
            }
            self.ctes.push(CommonTable { name, rows, references: 0 });
        }
        Ok(())
    }

    pub(super) fn common_table(&mut self, name: &str) -> Result<Option<RowSet>> {
        let Some(table) = self.ctes.iter_mut().rev().find(|table| table.name == name) else {
            return Ok(None);
        };
        let rows = table.rows.clone().ok_or_else(|| {
            Error::unsupported(format!("WITH query \"{name}\" does not have a RETURNING clause"))
        })?;
        table.references += 1;
        if table.references == 2 && is_volatile(&rows.plan) {
            // A statement with steps is bound again, and computes the query once.
            self.inference.shares_volatile |= self.steps.is_some();
            return Err(unsupported(
                "a second reference to a WITH query that calls a volatile function",
            )
            .with_hint("Use a temporary table."));
        }
        let items = rows.items();
        let mut copy = self.project(rows.plan, items, rows.order)?;
        copy.columns
            .iter_mut()
            .zip(&rows.columns)
            .for_each(|(column, original)| column.hidden = original.hidden);
        Ok(Some(copy))
    }

    fn recursive(
        &mut self,
        alias: &ast::TableAlias,
        query: &ast::Query,
        traversal: &TraversalClauses,
    ) -> Result<RowSet> {
        let name = folded(&alias.name);
        let SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } =
            query.body.as_ref()
        else {
            let problem = "does not have the form non-recursive-term UNION [ALL] recursive-term";
            return self.query(query).map_err(|e| misplaced(e, &name, problem));
        };
        let quantifier = *set_quantifier;
        check_recursive_clauses(query, quantifier)?;
        let visible = self.ctes.len();
        self.nesting += 1;
        self.with(query.with.as_ref())?;
        let mut first = self.set_expr(left).map_err(|e| {
            misplaced(e, &name, "must not refer to itself in its non-recursive term")
        })?;
        first.columns = renamed(first.columns, alias)?;
        let width = first.columns.len();
        let first = self.traversed(first, traversal, None)?;
        let right = &super::traversal::carrying(right, &name, &first.columns[width..])?;
        let work_name = self.fresh(&name).name;
        // Exact numbers have a precision here that PostgreSQL's lack. It is widened until it holds
        // what the recursive term returns.
        let mut types: Vec<DataType> =
            first.columns.iter().map(|column| column.ty.clone()).collect();
        let (term, references) = loop {
            let mut rows = self.work_table(&work_name, &first.columns, &types)?;
            rows.columns[width..].iter_mut().for_each(|column| column.hidden = true);
            self.ctes.push(CommonTable { name: name.clone(), rows: Some(rows), references: 0 });
            let term = self.set_expr(right)?;
            let references = self.ctes.pop().map_or(0, |table| table.references);
            if term.columns.len() != types.len() {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "each UNION query must have the same number of columns",
                ));
            }
            let term = self.traversed(term, traversal, Some(&first.columns[..width]))?;
            let wider: Vec<DataType> = types
                .iter()
                .zip(&term.columns)
                .map(|(ty, column)| widened(ty, &column.ty))
                .collect();
            if std::mem::replace(&mut types, wider) == types {
                break (term, references);
            }
        };
        self.nesting -= 1;
        self.ctes.truncate(visible);
        if references == 0 {
            return self.set_operation(SetOperator::Union, quantifier, first, term);
        }
        check_recursive_term(&name, &term, references)?;
        self.recursive_plan(work_name, first, term, types, quantifier)
    }

    /// The plan of a recursive query whose columns have these types.
    fn recursive_plan(
        &mut self,
        work_name: String,
        first: RowSet,
        term: RowSet,
        types: Vec<DataType>,
        quantifier: SetQuantifier,
    ) -> Result<RowSet> {
        let is_distinct = quantifier != SetQuantifier::All;
        let start = self.term(first.clone(), &first.columns, &types, is_distinct)?;
        let step = self.term(term, &first.columns, &types, is_distinct)?;
        let (start, step) = if self.binder.for_view {
            (start, step)
        } else {
            (with_plain_fields(start)?, with_plain_fields(step)?)
        };
        let plan = RecursiveQuery::try_new(work_name, start, step, is_distinct)
            .map_err(from_datafusion)?;
        let columns = first
            .columns
            .into_iter()
            .zip(types)
            .map(|(column, ty)| ScopeColumn {
                flavor: if ty.is_nested() { column.flavor.unmodified() } else { column.flavor },
                ty,
                domain: None,
                ..column
            })
            .collect();
        Ok(RowSet { plan: LogicalPlan::RecursiveQuery(plan), columns, order: RowOrder::default() })
    }

    fn term(
        &mut self,
        rows: RowSet,
        names: &[ScopeColumn],
        types: &[DataType],
        is_distinct: bool,
    ) -> Result<Arc<LogicalPlan>> {
        let cells = rows.columns.iter().zip(names).zip(types);
        let exprs = cells.map(|((column, name), ty)| {
            let value = self.convert(column.as_written(), ty)?;
            // A view finds duplicates by their bytes, and a growing scale would never end a cycle.
            let value = if self.binder.for_view && is_distinct && *ty == NUMERIC {
                self.call("trim_scale", vec![value])?
            } else {
                value
            };
            Ok(value.expr.alias(&name.column.name))
        });
        plans::project(rows.plan, exprs.collect::<Result<_>>()?).map(Arc::new)
    }

    fn work_table(
        &mut self,
        name: &str,
        columns: &[ScopeColumn],
        types: &[DataType],
    ) -> Result<RowSet> {
        let fields: Vec<Field> = columns
            .iter()
            .zip(types)
            .map(|(column, ty)| Field::new(&column.column.name, ty.clone(), true))
            .collect();
        let mut rows = super::from::scan(
            name,
            provider_as_source(Arc::new(CteWorkTable::new(name, Arc::new(Schema::new(fields))))),
        )?;
        for (column, first) in rows.columns.iter_mut().zip(columns) {
            // The recursive term may return longer text.
            let flavor = first
                .value()
                .member_detail()
                .filter(|_| !matches!(first.flavor, TypeDetail::Char(_)))
                .map_or(TypeDetail::Plain, TypeDetail::unmodified);
            (column.name, column.flavor) = (first.name.clone(), flavor);
        }
        Ok(rows)
    }
}

fn widened(current: &DataType, returned: &DataType) -> DataType {
    use eddyline_expr::operators::types::common_type;
    match (current, returned) {
        _ if current.is_exact_number() && returned.is_sql_numeric() && current != returned => {
            NUMERIC
        }
        _ if current.is_number() => {
            common_type(current, returned).unwrap_or_else(|| current.clone())
        }
        (DataType::List(own), DataType::List(other)) if own.data_type().is_sql_numeric() => {
            DataType::new_list(widened(own.data_type(), other.data_type()), true)
        }
        _ => current.clone(),
    }
}

fn check_recursive_clauses(query: &ast::Query, quantifier: SetQuantifier) -> Result<()> {
    let is_by_position =
        matches!(quantifier, SetQuantifier::None | SetQuantifier::Distinct | SetQuantifier::All);
    refuse(&[
        (query.order_by.is_some(), "ORDER BY in a recursive query"),
        (query.limit_clause.is_some() || query.fetch.is_some(), "LIMIT in a recursive query"),
        (!query.locks.is_empty() || query.for_clause.is_some(), "FOR in a recursive query"),
        (!is_by_position, "BY NAME in a recursive query"),
    ])
}

/// `references` counts how often the term reads the query `name`.
fn check_recursive_term(name: &str, term: &RowSet, references: usize) -> Result<()> {
    if references > 1 {
        return Err(invalid_recursion(format!(
            "recursive reference to query \"{name}\" must not appear more than once"
        )));
    }
    if plans::is_ungrouped_aggregate(&term.plan) {
        return Err(invalid_recursion(
            "aggregate functions are not allowed in a recursive query's recursive term".into(),
        ));
    }
    Ok(())
}

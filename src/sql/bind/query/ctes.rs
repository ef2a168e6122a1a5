//! WITH and WITH RECURSIVE. A common table expression is bound once, and its plan is copied to each reference.

use super::from::renamed;
use super::scope::ScopeColumn;
use super::{QueryBinder, RowOrder, RowSet, plans, refuse, unsupported};
use crate::bind::dml::modification_in;
use crate::bind::names::folded;
use crate::parse::walk;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{LogicalPlan, RecursiveQuery};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::Walk;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Plan nodes of one common table expression, with the copies of those that it reads.
const MAX_NODES: usize = 20_000;

pub(crate) struct CommonTable {
    name: String,
    /// `None`: a data-modifying statement without RETURNING.
    rows: Option<RowSet>,
    references: usize,
}

fn invalid_recursion(message: String) -> Error {
    Error::user(SqlState("42P19"), message)
}

fn mentions(body: &SetExpr, name: &str) -> bool {
    struct Mention<'n>(&'n str);
    impl ast::Visitor for Mention<'_> {
        type Break = ();
        fn pre_visit_relation(&mut self, relation: &ast::ObjectName) -> ControlFlow<()> {
            let is_it = matches!(relation.0.as_slice(), [one] if one.as_ident().is_some_and(|name| folded(name) == self.0));
            if is_it { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
    }
    walk(body, &mut Mention(name)).is_break()
}

impl QueryBinder<'_> {
    pub fn with(&mut self, with: Option<&ast::With>) -> Result<()> {
        let Some(ast::With { with_token: _, recursive, cte_tables }) = with else { return Ok(()) };
        let outer = self.ctes.len();
        // MATERIALIZED changes a result only with volatile functions, which `common_table` checks.
        for ast::Cte { alias, query, from, materialized: _, closing_paren_token: _ } in cte_tables {
            refuse(&[(from.is_some(), "WITH ... FROM")])?;
            let name = folded(&alias.name);
            if self.ctes[outer..].iter().any(|earlier| earlier.name == name) {
                return Err(
                    self.locate(Error::user(SqlState("42712"), format!("WITH query name \"{name}\" specified more than once")), alias)
                );
            }
            let mut rows = match modification_in(query).filter(|_| self.steps.is_some() && self.nesting == 1) {
                Some(statement) => {
                    refuse(&[(query.with.is_some(), "WITH inside a data-modifying WITH query")])?;
                    self.modify(statement, false)?
                }
                None if *recursive && mentions(&query.body, &name) => Some(self.recursive(alias, query)?),
                None => Some(self.query(query)?),
            };
            if let Some(rows) = &mut rows {
                rows.columns = renamed(std::mem::take(&mut rows.columns), alias)?;
                let mut nodes = 0..MAX_NODES;
                if rows.plan.has(|_| nodes.next().is_none()) {
                    return Err(crate::parse::too_deep());
                }
            }
            self.ctes.push(CommonTable { name, rows, references: 0 });
        }
        Ok(())
    }

    pub(super) fn common_table(&mut self, name: &str) -> Result<Option<RowSet>> {
        let Some(table) = self.ctes.iter_mut().rev().find(|table| table.name == name) else { return Ok(None) };
        let rows =
            table.rows.clone().ok_or_else(|| Error::unsupported(format!("WITH query \"{name}\" does not have a RETURNING clause")))?;
        table.references += 1;
        let mut is_volatile = false;
        if table.references == 2 {
            plans::visit_plan(&rows.plan, &mut |part| is_volatile |= part.is_volatile_node());
        }
        if is_volatile {
            return Err(
                unsupported("a second reference to a WITH query that calls a volatile function").with_hint("Use a temporary table.")
            );
        }
        let items = rows.items();
        self.project(rows.plan, items, rows.order).map(Some)
    }

    fn recursive(&mut self, alias: &ast::TableAlias, query: &ast::Query) -> Result<RowSet> {
        let name = folded(&alias.name);
        let (left, quantifier, right) = match query.body.as_ref() {
            SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } => (left, *set_quantifier, right),
            _ => return self.query(query),
        };
        refuse(&[
            (query.order_by.is_some(), "ORDER BY in a recursive query"),
            (query.limit_clause.is_some() || query.fetch.is_some(), "LIMIT in a recursive query"),
            (!query.locks.is_empty() || query.for_clause.is_some(), "FOR in a recursive query"),
            (!matches!(quantifier, SetQuantifier::None | SetQuantifier::Distinct | SetQuantifier::All), "BY NAME in a recursive query"),
        ])?;
        let visible = self.ctes.len();
        self.nesting += 1;
        self.with(query.with.as_ref())?;
        let mut first = self.set_expr(left)?;
        first.columns = renamed(first.columns, alias)?;
        let work_name = self.fresh(&name).name;
        // Exact numbers have a precision here that PostgreSQL's lack. It is widened until it holds what the recursive term returns.
        let mut types: Vec<DataType> = first.columns.iter().map(|column| column.ty.clone()).collect();
        let (term, references) = loop {
            let rows = self.work_table(&work_name, &first.columns, &types)?;
            self.ctes.push(CommonTable { name: name.clone(), rows: Some(rows), references: 0 });
            let term = self.set_expr(right)?;
            let references = self.ctes.pop().map_or(0, |table| table.references);
            if term.columns.len() != types.len() {
                return Err(Error::user(SqlState::SYNTAX_ERROR, "each UNION query must have the same number of columns"));
            }
            let wider: Vec<DataType> = types.iter().zip(&term.columns).map(|(ty, column)| widened(ty, &column.ty)).collect();
            if std::mem::replace(&mut types, wider) == types {
                break (term, references);
            }
        };
        self.nesting -= 1;
        self.ctes.truncate(visible);
        match references {
            0 => return self.set_operation(SetOperator::Union, quantifier, first, term),
            1 => {}
            _ => return Err(invalid_recursion(format!("recursive reference to query \"{name}\" must not appear more than once"))),
        }
        let (start, step) = (self.term(first.clone(), &first.columns, &types)?, self.term(term, &first.columns, &types)?);
        let plan = RecursiveQuery::try_new(work_name, start, step, quantifier != SetQuantifier::All).map_err(from_datafusion)?;
        let columns = first.columns.into_iter().zip(types).map(|(column, ty)| ScopeColumn { ty, ..column }).collect();
        Ok(RowSet { plan: LogicalPlan::RecursiveQuery(plan), columns, order: RowOrder::default() })
    }

    fn term(&mut self, rows: RowSet, names: &[ScopeColumn], types: &[DataType]) -> Result<Arc<LogicalPlan>> {
        let cells = rows.columns.iter().zip(names).zip(types);
        let exprs = cells.map(|((column, name), ty)| Ok(self.convert(column.as_written(), ty)?.expr.alias(&name.column.name)));
        plans::project(rows.plan, exprs.collect::<Result<_>>()?).map(Arc::new)
    }

    fn work_table(&mut self, name: &str, columns: &[ScopeColumn], types: &[DataType]) -> Result<RowSet> {
        let fields: Vec<Field> = columns.iter().zip(types).map(|(column, ty)| Field::new(&column.column.name, ty.clone(), true)).collect();
        let mut rows = super::from::scan(name, provider_as_source(Arc::new(CteWorkTable::new(name, Arc::new(Schema::new(fields))))))?;
        rows.columns.iter_mut().zip(columns).for_each(|(column, first)| column.name.clone_from(&first.name));
        Ok(rows)
    }
}

fn widened(current: &DataType, returned: &DataType) -> DataType {
    use eddyline_expr::operators::types::common_type;
    match (current, returned) {
        (DataType::Decimal128(20.., scale), DataType::Decimal128(_, other)) if scale >= other => current.clone(),
        // Leaves room for a sum, which then keeps its scale.
        (DataType::Decimal128(_, scale), DataType::Decimal128(_, other)) if scale >= other => DataType::Decimal128(36, *scale),
        _ if current.is_numeric() && !current.is_floating() && returned.is_decimal() => eddyline_expr::pg_types::NUMERIC,
        _ if current.is_numeric() => common_type(current, returned).unwrap_or_else(|| current.clone()),
        _ => current.clone(),
    }
}

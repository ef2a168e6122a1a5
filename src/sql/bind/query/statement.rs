//! A query as a statement: its final plan, result columns and row locks.

use super::{lookup, origin};
use crate::bind::Binder;
use crate::parse::token_rewrites::{KEY_ONLY, NO_KEY};
use crate::parse::{StatementTree, parse};
use crate::statement::{LockingClause, RowLockMode, SelectQuery};
use crate::unnest::unnest;
use arrow::datatypes::{Field, Schema};
use datafusion::logical_expr::LogicalPlan;
use eddyline_expr::bound::BoundQuery;
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::Catalog;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, Query, SetExpr, Statement};
use std::sync::Arc;

/// A query with final types.
pub struct PlannedQuery {
    /// Decorrelated, not yet optimized.
    pub plan: LogicalPlan,
    /// The same with its subqueries in place.
    pub nested: LogicalPlan,
    /// Output names as Postgres gives them; may repeat.
    pub names: Vec<String>,
    /// The declared types of the output.
    pub types: Vec<eddyline_protocol::ColumnDef>,
    /// Types of the parameters.
    pub parameters: Vec<UnmodifiedType>,
}

impl PlannedQuery {
    /// Names and types of the output.
    pub fn output(&self) -> Arc<Schema> {
        let fields = self.plan.schema().fields().iter().zip(&self.names);
        Arc::new(Schema::new(
            fields
                .map(|(f, name)| Field::new(name, f.data_type().clone(), f.is_nullable()))
                .collect::<Vec<_>>(),
        ))
    }

    /// As the result of a statement.
    pub fn returned(self, catalog: &Catalog) -> BoundQuery {
        BoundQuery {
            output: origin::with_origins(&self.output(), &self.types, &self.plan, catalog),
            plan: self.plan,
        }
    }

    pub fn bound(self) -> BoundQuery {
        BoundQuery { output: self.output(), plan: self.plan }
    }
}

impl Binder<'_> {
    pub fn plan_query(&self, query: &Query) -> Result<PlannedQuery> {
        let (rows, parameters) =
            self.infer(|binder| binder.query(query).and_then(|rows| binder.result(rows)))?;
        self.planned(rows, parameters)
    }

    pub(crate) fn planned(
        &self,
        rows: super::RowSet,
        parameters: Vec<UnmodifiedType>,
    ) -> Result<PlannedQuery> {
        let names = rows.columns.iter().map(|column| column.name.clone()).collect();
        let types = Vec::from_iter(
            rows.columns.iter().map(|column| column.value().definition(&column.name)),
        );

        let nested = rows.into_plan()?;
        let plan = self.decorrelated(nested.clone())?;
        if self.for_view {
            super::plans::visit_plan(&plan, &mut |part| {
                self.reads.borrow_mut().extend(crate::bind::expr::ranked_type(part))
            });
        }
        Ok(PlannedQuery { plan, nested, names, types, parameters })
    }

    /// Turns subqueries into joins. The batch engine runs uncorrelated scalar subqueries itself.
    pub(crate) fn decorrelated(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let plan = if self.for_view {
            crate::bind::expr::embeddings::lift_calls(plan)
        } else {
            crate::side_effects::resolve_fences(plan)
        };
        plan.and_then(|plan| unnest(plan, !self.for_view))
            .and_then(crate::routines::after_limits)
            .map_err(from_datafusion)
    }
}

/// Parses a query from the catalog, or one that a statement is translated to.
pub fn parse_query(sql: &str) -> Result<Box<Query>> {
    if let Some(StatementTree::Sql(statement)) = parse(sql)?.pop().map(|parsed| parsed.tree)
        && let Statement::Query(query) = *statement
    {
        return Ok(query);
    }
    Err(Error::internal("a query was expected"))
}

/// Binds an internally generated query.
pub fn bind_text(binder: &Binder<'_>, sql: &str) -> Result<SelectQuery> {
    bind_select(binder, parse_query(sql)?.as_ref())
}

/// Binds a user's query, with its fast path if it has one.
pub fn bind_select(binder: &Binder<'_>, query: &Query) -> Result<SelectQuery> {
    let planned = binder.plan_query(query)?;
    let parameters = UnmodifiedType::storage_of(&planned.parameters);
    let (plan, embeddings) =
        crate::bind::expr::embeddings::as_parameters(planned.plan, &parameters)?;
    let all = Vec::from_iter(
        parameters
            .iter()
            .cloned()
            .chain(embeddings.iter().map(|call| call.endpoint.model_result_type())),
    );
    let planned = PlannedQuery { plan, ..planned };
    let locking = locked_rows(binder, &planned.parameters)?;
    let lookup = lookup::recognise(&planned.plan, binder.context.catalog);
    let source = if embeddings.is_empty() { &planned.nested } else { &planned.plan };
    let direct =
        lookup.is_none().then(|| super::direct::plan(source, &binder.context, &all)).flatten();
    let reads = binder.reads.borrow().iter().copied().collect();
    let query = planned.returned(binder.context.catalog);
    Ok(SelectQuery { query, parameters, lookup, direct, reads, tag: "SELECT", locking, embeddings })
}

/// The rows that the statement's FOR UPDATE clauses lock.
pub(crate) fn locked_rows(
    binder: &Binder<'_>,
    parameters: &[UnmodifiedType],
) -> Result<Vec<LockingClause>> {
    let has_rows = |query: &&Query| !matches!(query.body.as_ref(), SetExpr::Select(select) if select.from.is_empty());
    binder
        .locking
        .take()
        .iter()
        .filter(has_rows)
        .map(|query| locking(binder, query, parameters))
        .collect()
}

fn strongest_mode(locks: &[ast::LockClause]) -> RowLockMode {
    let (mut strongest, mut locks) = (RowLockMode::KeyShare, locks.iter());
    while let Some(lock) = locks.next() {
        let is_marked = lock.of.as_ref().is_some_and(|name| {
            [NO_KEY, KEY_ONLY].iter().any(|mark| name.to_string().contains(mark))
        });
        if is_marked {
            // The next clause only carries this one's options.
            locks.next();
        }
        strongest = strongest.max(match (lock.lock_type, is_marked) {
            (ast::LockType::Share, true) => RowLockMode::KeyShare,
            (ast::LockType::Share, false) => RowLockMode::Share,
            (ast::LockType::Update, true) => RowLockMode::NoKeyUpdate,
            (ast::LockType::Update, false) => RowLockMode::Update,
        });
    }
    strongest
}

/// The rows that one clause locks: those of one table.
fn locking(
    binder: &Binder<'_>,
    query: &Query,
    parameters: &[UnmodifiedType],
) -> Result<LockingClause> {
    let refused = || {
        Error::unsupported("SELECT ... FOR UPDATE is only supported on the rows of a single table")
            .with_hint("Lock the rows with a separate SELECT.")
    };
    let has = |option| query.locks.iter().any(|lock| lock.nonblock == Some(option));
    let mut rows = query.clone();
    let SetExpr::Select(select) = rows.body.as_mut() else { return Err(refused()) };
    let is_grouped =
        !matches!(&select.group_by, ast::GroupByExpr::Expressions(e, _) if e.is_empty());
    if is_grouped || select.having.is_some() || select.distinct.is_some() || select.from.len() != 1
    {
        return Err(refused());
    }
    let table = &select.from[0];
    let ast::TableFactor::Table { name, args: None, .. } = &table.relation else {
        return Err(refused());
    };
    if !table.joins.is_empty() {
        return Err(refused());
    }
    let relation = binder.target(name, "lock rows in")?;
    // The select list stays in front, for ORDER BY to refer to.
    select.projection.push(ast::SelectItem::Wildcard(ast::WildcardAdditionalOptions::default()));
    let types = Vec::from_iter(parameters.iter().cloned().map(Some));
    let parameters = &UnmodifiedType::storage_of(parameters);
    let inner = Binder::new(binder.parsed, &binder.context, &types, false);
    inner.bare.set(Some(relation.id));
    let mut planned = inner.plan_query(&rows).map_err(|error| match error.sqlstate().0 {
        "42703" | "42P01" => {
            Error::unsupported("FOR UPDATE in a correlated subquery is not supported")
        }
        _ => error,
    })?;
    let listed = planned.names.drain(..planned.names.len() - relation.columns.len()).len();
    let stored = super::plans::columns(&planned.plan).split_off(listed);
    planned.plan = super::plans::project(planned.plan, stored)?;
    Ok(LockingClause {
        relation: relation.id,
        direct: super::direct::plan(&planned.plan, &binder.context, parameters),
        rows: planned.bound(),
        mode: strongest_mode(&query.locks),
        nowait: has(ast::NonBlock::Nowait),
        skips_locked: has(ast::NonBlock::SkipLocked),
    })
}

//! INSERT, UPDATE, DELETE and MERGE, as queries that give the changed rows in storage order.
//!
//! MERGE, a data-modifying WITH query and a RETURNING list with subqueries or parameters are
//! several steps over one snapshot. A later step scans the result of an earlier one.

pub mod bulk_insert;
mod columns;
mod conflict;
pub mod copy;
mod fast_path;
mod generated;
mod insert;
mod maintenance;
mod merge;
pub mod numbering;
mod returning;
mod update;

pub(crate) use columns::{check_width, insert_targets};
pub use columns::{column_position, default_text, parse_expr, stored_default, visible_column};
pub(crate) use generated::add_generated;
pub use maintenance::{
    converted_rows, delete_all, fill_new_columns, index_expr, row_condition, without_parentheses,
};

use super::Binder;
use super::query::scope::NameScope;
use super::query::{QueryBinder, RowSet, plans, scan};
use crate::statement::{
    BoundStatement, CompoundStatement, CompoundStep, DmlKind, DmlStatement, ReturningClause,
};
use arrow::datatypes::{DataType, Field, Schema};
use conflict::ConflictAction;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::bound::{BoundQuery, StepSource};
use eddyline_expr::encode::column_name;
use eddyline_protocol::Relation;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, ObjectId, Result};
use sqlparser::ast::{Query, SetExpr, SetOperator, SetQuantifier, Statement};
use std::sync::Arc;

/// A change of one table, before the parameter types are final.
pub struct TableModification {
    relation: Arc<Relation>,
    kind: DmlKind,
    plan: LogicalPlan,
    /// The new row, the old one, or both.
    values: Vec<Expr>,
    numbered: Vec<(usize, ObjectId)>,
    /// With the arbiters.
    conflict: Option<(Vec<ObjectId>, ConflictAction)>,
    returning: Option<ReturningClause>,
    /// See [`DmlStatement::returns_last_number`].
    returns_last_number: bool,
    /// The tables and columns of FROM or USING.
    others: Option<NameScope>,
}

pub enum PendingStep {
    Rows(LogicalPlan),
    Modify(Box<TableModification>),
}

impl TableModification {
    fn new(relation: &Arc<Relation>, kind: DmlKind, plan: LogicalPlan, values: Vec<Expr>) -> Self {
        TableModification {
            relation: relation.clone(),
            kind,
            plan,
            values,
            numbered: Vec::new(),
            conflict: None,
            returning: None,
            returns_last_number: false,
            others: None,
        }
    }

    fn finish(mut self, binder: &Binder<'_>, parameters: &[DataType]) -> Result<DmlStatement> {
        self.add_late_columns(binder)?;
        let TableModification {
            relation,
            kind,
            plan,
            values,
            numbered,
            conflict,
            returning,
            returns_last_number,
            others: _,
        } = self;
        let columns = relation
            .columns
            .iter()
            .filter(|column| kind != DmlKind::Insert || !column.is_row_id())
            .cycle();
        let fields: Vec<Field> = columns
            .take(values.len())
            .map(|column| Field::new(&column.name, column.ty.data_type.clone(), true))
            .collect();
        let values = values
            .into_iter()
            .enumerate()
            .map(|(at, value)| value.alias(super::output::unique(&column_name(at), 0)))
            .collect();
        let nested = plans::project(plan, values)?;
        let plan = binder.decorrelated(nested.clone())?;
        let short = fast_path::recognise(&plan, parameters, binder.context.catalog);
        Ok(DmlStatement {
            relation: relation.id,
            kind,
            direct: short
                .is_none()
                .then(|| super::query::direct::plan(&nested, &binder.context, parameters))
                .flatten(),
            short,
            rows: BoundQuery { plan, output: Arc::new(Schema::new(fields)) },
            parameters: parameters.to_vec(),
            parameter_rows: Vec::new(),
            returning,
            reads: binder.reads.borrow().iter().copied().collect(),
            conflict: conflict
                .map(|(arbiters, action)| action.encode(binder, &relation, arbiters, parameters))
                .transpose()?,
            numbered,
            returns_last_number,
            locking: Vec::new(),
        })
    }
}

/// The statement that a query's body is.
pub(super) fn modification_in(query: &Query) -> Option<&Statement> {
    match query.body.as_ref() {
        SetExpr::Insert(statement)
        | SetExpr::Update(statement)
        | SetExpr::Delete(statement)
        | SetExpr::Merge(statement) => Some(statement),
        _ => None,
    }
}

pub fn modifies(query: &Query) -> bool {
    modification_in(query).is_some()
        || query
            .with
            .iter()
            .flat_map(|with| &with.cte_tables)
            .any(|cte| modification_in(&cte.query).is_some())
}

/// Whether a query is a statement of several steps.
pub fn has_steps(query: &Query) -> bool {
    modifies(query)
        || query.with.as_ref().is_some_and(|with| !super::query::shared_queries(with).is_empty())
}

/// Binds a statement that changes rows, or a query that [has steps](has_steps).
pub fn bind_modifying(binder: &Binder<'_>, statement: &Statement) -> Result<BoundStatement> {
    let (with, main) = match statement {
        Statement::Query(query) => {
            modification_in(query).map_or((None, statement), |main| (query.with.as_ref(), main))
        }
        other => (None, other),
    };
    let ((steps, counted_from, result), types) = binder.infer(|binder| {
        binder.steps = Some(Vec::new());
        binder.nesting = usize::from(!matches!(main, Statement::Query(_)));
        binder.with(with)?;
        let before = binder.steps.as_ref().map_or(0, Vec::len);
        let result = if let Statement::Query(query) = main {
            Some(binder.query(query)?)
        } else {
            binder.modify(main, before == 0)?
        };
        let result = result.map(|rows| binder.result(rows)).transpose()?;
        Ok((binder.steps.take().unwrap_or_default(), before, result))
    })?;
    let parameters = UnmodifiedType::storage_of(&types);
    let finish = |step: PendingStep| match step {
        PendingStep::Modify(change) => {
            change.finish(binder, &parameters).map(|dml| CompoundStep::Modify(Box::new(dml)))
        }
        PendingStep::Rows(plan) => {
            let fields: Vec<Field> = plan
                .schema()
                .fields()
                .iter()
                .map(|field| Field::clone(field).with_nullable(true))
                .collect();
            Ok(CompoundStep::Rows(BoundQuery {
                plan: binder.decorrelated(plan)?,
                output: Arc::new(Schema::new(fields)),
            }))
        }
    };
    let mut steps = steps.into_iter().map(finish).collect::<Result<Vec<_>>>()?;
    let locking = super::query::locked_rows(binder, &types)?;
    let is_simple = steps.len() == 1 && result.is_none();
    if let Some(CompoundStep::Modify(dml)) =
        steps.pop_if(|step| is_simple && matches!(step, CompoundStep::Modify(_)))
    {
        return Ok(BoundStatement::Dml(Box::new(DmlStatement { locking, ..*dml })));
    }
    let command = match main {
        Statement::Insert(_) => "INSERT",
        Statement::Update(_) => "UPDATE",
        Statement::Delete(_) => "DELETE",
        Statement::Merge(_) => "MERGE",
        _ => "SELECT",
    };
    let result = result
        .map(|rows| {
            binder.planned(rows, Vec::new()).map(|planned| planned.returned(binder.context.catalog))
        })
        .transpose()?;
    let reads = binder.reads.borrow().iter().copied().collect();
    Ok(BoundStatement::Compound(Box::new(CompoundStatement {
        steps,
        counted_from,
        command,
        result,
        parameters,
        locking,
        reads,
    })))
}

impl QueryBinder<'_> {
    /// Adds a step and returns its number.
    fn push_step(&mut self, step: PendingStep) -> usize {
        let steps = self.steps.get_or_insert_default();
        steps.push(step);
        steps.len() - 1
    }

    /// Adds the steps of a statement. Returns its RETURNING rows, unless it `is_alone` and its one
    /// step returns them itself.
    pub fn modify(&mut self, statement: &Statement, is_alone: bool) -> Result<Option<RowSet>> {
        let ((change, name), list) = match statement {
            Statement::Insert(insert) => (self.insert(insert)?, &insert.returning),
            Statement::Update(update) => (self.update(update)?, &update.returning),
            Statement::Delete(delete) => (self.delete(delete)?, &delete.returning),
            Statement::Merge(merge) => return self.merge(merge).map(|()| None),
            _ => return Err(Error::internal("a data-modifying statement was expected")),
        };
        let changes = self.without_conflict_subqueries(change)?;
        let (is_alone, mut result) = (is_alone && changes.len() == 1, None);
        for mut change in changes {
            let rows = list
                .as_deref()
                .map(|list| self.returning(&mut change, &name, list, is_alone))
                .transpose()?
                .flatten();
            self.push_step(PendingStep::Modify(Box::new(change)));
            result = match (result, rows) {
                (Some(first), Some(second)) => Some(self.set_operation(
                    SetOperator::Union,
                    SetQuantifier::All,
                    first,
                    second,
                )?),
                (_, rows) => rows,
            };
        }
        Ok(result)
    }

    /// Makes a plan a step. Returns a scan of its result with the same columns.
    pub fn materialized(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let schema = plan.schema().clone();
        let fields: Vec<Field> = schema
            .fields()
            .iter()
            .enumerate()
            .map(|(at, f)| Field::new(column_name(at), f.data_type().clone(), true))
            .collect();
        let source = StepSource {
            step: self.push_step(PendingStep::Rows(plan)),
            schema: Arc::new(Schema::new(fields)),
        };
        let plan = scan(&self.fresh("step").name, Arc::new(source))?.plan;
        let columns = plans::columns(&plan)
            .into_iter()
            .zip(schema.columns())
            .map(|(value, c)| value.alias_qualified(c.relation, c.name))
            .collect();
        plans::project(plan, columns)
    }
}

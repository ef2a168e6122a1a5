//! INSERT.

use super::columns::{check_width, insert_targets, is_default, is_generated, omitted_column_value};
use super::numbering::check_generated_always;
use super::{TableModification, add_generated};
use crate::bind::expr::TypedExpr;
use crate::bind::names::folded;
use crate::bind::query::scope::{FromItem, ScopeColumn};
use crate::bind::query::{QueryBinder, RowOrder, plans, refuse, unsupported};
use crate::statement::DmlKind;
use datafusion::logical_expr::LogicalPlan;
use eddyline_protocol::Relation;
use eddyline_types::Result;
use sqlparser::ast::{self, Insert, ObjectName, Query, SetExpr};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Values by the position of their column.
pub(super) type GivenValues = BTreeMap<usize, TypedExpr>;

/// Refuses the clauses of other dialects. The parser stores OVERRIDING SYSTEM VALUE as `overwrite`.
fn check_clauses(insert: &Insert) -> Result<()> {
    #[rustfmt::skip]
    let Insert {
        table: _, table_alias: _, columns: _, overwrite: _, source: _, on: _, returning: _,
        insert_token: _, optimizer_hints: _, into: _, has_table_keyword: _,
        or, ignore, assignments, partitioned, after_columns, output, replace_into, priority, insert_alias, settings, format_clause,
        multi_table_insert_type, multi_table_into_clauses: _, multi_table_when_clauses: _, multi_table_else_clause: _,
    } = insert;
    refuse(&[
        // A new row replaces the one with its key anyway.
        (
            or.is_some_and(|or| or != ast::SqliteOnConflict::Replace) || *ignore || *replace_into,
            "INSERT OR IGNORE and its variants",
        ),
        (!assignments.is_empty(), "INSERT ... SET"),
        (partitioned.is_some() || !after_columns.is_empty(), "PARTITION"),
        (output.is_some(), "OUTPUT"),
        (
            priority.is_some()
                || insert_alias.is_some()
                || settings.is_some()
                || format_clause.is_some(),
            "this option of INSERT",
        ),
        (multi_table_insert_type.is_some(), "INSERT into several tables"),
    ])
}

/// A VALUES list without further clauses: its cells take the types of their columns.
fn plain_values(query: &Query) -> Option<&ast::Values> {
    let is_plain = query.with.is_none()
        && query.order_by.is_none()
        && query.limit_clause.is_none()
        && query.fetch.is_none();
    if let (SetExpr::Values(values), true) =
        (query.body.as_ref(), is_plain && query.locks.is_empty())
    {
        Some(values)
    } else {
        None
    }
}

/// Takes out a generated column for which all rows say DEFAULT. Without a column list it has a
/// place only if the rows are too wide otherwise.
fn without_generated(
    relation: &Relation,
    names: &[ObjectName],
    values: &ast::Values,
) -> Option<(Vec<ObjectName>, ast::Values)> {
    let (mut names, width) = (names.to_vec(), values.rows.first()?.len());
    let visible = || relation.columns.iter().filter(|column| !column.hidden);
    if names.is_empty() && width > visible().filter(|column| column.generated.is_none()).count() {
        names = visible()
            .take(width)
            .map(|column| vec![ast::Ident::with_quote('"', &column.name)].into())
            .collect();
    }
    let is_omitted = |at: &usize| {
        is_generated(relation, &names[*at])
            && values.rows.iter().all(|row| row.get(*at).is_some_and(is_default))
    };
    let (at, mut values) = ((0..names.len()).find(is_omitted)?, values.clone());
    names.remove(at);
    values.rows.iter_mut().for_each(|row| drop(row.remove(at)));
    Some((names, values))
}

impl QueryBinder<'_> {
    /// Also returns the name by which RETURNING knows the table.
    pub(super) fn insert(&mut self, insert: &Insert) -> Result<(TableModification, String)> {
        check_clauses(insert)?;
        let ast::TableObject::TableName(table) = &insert.table else {
            return Err(unsupported("INSERT into a function or query"));
        };
        let relation = self.binder.target(table, "insert into")?;
        let (plan, given) = match insert.source.as_deref().map(|query| (query, plain_values(query)))
        {
            None => (plans::one_row(), GivenValues::new()),
            Some((_, Some(values))) => self.inserted_values(&relation, &insert.columns, values)?,
            Some((query, None)) => {
                let (listed, targets) = insert_targets(self.binder, &relation, &insert.columns)?;
                let rows = self.query(query).and_then(|rows| self.result(rows))?;
                check_width(rows.columns.len(), targets.len(), listed)?;
                (
                    rows.plan,
                    targets
                        .into_iter()
                        .zip(rows.columns.iter().map(ScopeColumn::as_written))
                        .collect(),
                )
            }
        };
        let mut change = self.inserted(&relation, plan, given, insert.overwrite)?;
        let name = insert
            .table_alias
            .as_ref()
            .map_or_else(|| relation.name.clone(), |alias| folded(&alias.alias));
        change.conflict = match &insert.on {
            None => None,
            Some(ast::OnInsert::OnConflict(on)) => self.on_conflict(&relation, &name, on)?,
            Some(_) => {
                return Err(
                    unsupported("ON DUPLICATE KEY UPDATE").with_hint("Use ON CONFLICT DO UPDATE.")
                );
            }
        };
        Ok((change, name))
    }

    /// The cells of each column that is not DEFAULT in all rows.
    pub(super) fn inserted_cells(
        &mut self,
        relation: &Relation,
        names: &[ObjectName],
        values: &ast::Values,
    ) -> Result<Vec<(usize, Vec<TypedExpr>)>> {
        if let Some((names, values)) = without_generated(relation, names, values) {
            return self.inserted_cells(relation, &names, &values);
        }
        let (listed, targets) = insert_targets(self.binder, relation, names)?;
        let first = values.rows.first().map_or(&[][..], |row| row.as_slice());
        check_width(first.len(), targets.len(), listed).map_err(|e| {
            match (first.get(targets.len()), names.get(first.len())) {
                (Some(cell), _) => self.locate(e, cell),
                (_, Some(name)) => self.locate(e, name),
                _ => e,
            }
        })?;
        let is_given: Vec<bool> = (0..targets.len())
            .map(|at| !values.rows.iter().all(|row| row.get(at).is_none_or(is_default)))
            .collect();
        let cells = self.cells(values, &|binder, at, cell| {
            let column = &relation.columns[targets[at]];
            if is_given[at] {
                binder.value_for(cell, column).and_then(|value| binder.assign(value, column))
            } else {
                Ok(TypedExpr::untyped(None))
            }
        })?;
        Ok(targets
            .into_iter()
            .zip(cells)
            .zip(is_given)
            .filter(|(_, is_given)| *is_given)
            .map(|(column, _)| column)
            .collect())
    }

    fn inserted_values(
        &mut self,
        relation: &Relation,
        names: &[ObjectName],
        values: &ast::Values,
    ) -> Result<(LogicalPlan, GivenValues)> {
        let count = values.rows.len();
        self.enter(&FromItem::one_row(), if count == 1 { "INSERT" } else { "VALUES" });
        let (targets, mut cells): (Vec<_>, Vec<_>) =
            self.inserted_cells(relation, names, values)?.into_iter().unzip();
        let rows = if count == 1 {
            let plan = self.apply_set_functions(plans::one_row(), &mut RowOrder::default())?;
            self.project(
                plan,
                cells.into_iter().flatten().map(|cell| ("value".to_owned(), cell)).collect(),
                RowOrder::default(),
            )?
        } else {
            cells.resize_with(cells.len().max(1), || vec![TypedExpr::literal(true); count]);
            self.values_of(cells)?
        };
        self.leave();
        Ok((
            rows.plan,
            targets.into_iter().zip(rows.columns.iter().map(ScopeColumn::value)).collect(),
        ))
    }

    /// Completes new rows with casts, defaults and generated columns.
    pub(super) fn inserted(
        &mut self,
        relation: &Arc<Relation>,
        plan: LogicalPlan,
        mut given: GivenValues,
        overrides: bool,
    ) -> Result<TableModification> {
        if !overrides {
            check_generated_always(relation, &given.keys().copied().collect::<Vec<_>>())?;
        }
        let (mut values, mut numbered) = (BTreeMap::new(), Vec::new());
        for (position, column) in relation
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| !c.is_row_id() && c.generated.is_none())
        {
            let value = match given.remove(&position) {
                Some(value) => self.assign(value, column)?.expr,
                None => omitted_column_value(
                    self.binder,
                    relation,
                    column,
                    values.len(),
                    &mut numbered,
                )?,
            };
            values.insert(position, value);
        }
        add_generated(self.binder, relation, &mut values)?;
        Ok(TableModification {
            numbered,
            ..TableModification::new(
                relation,
                DmlKind::Insert,
                plan,
                values.into_values().collect(),
            )
        })
    }
}

//! Expressions and plans over the stored rows of one table, for DDL.

use super::columns::stored_default;
use super::update::refuse_append_only;
use super::{TableModification, add_generated};
use crate::bind::query::scope::FromItem;
use crate::bind::query::{QueryBinder, plans, refuse};
use crate::bind::{Binder, immutability};
use crate::encode::encode_expr;
use crate::parse::walk_mut;
use crate::statement::{DmlKind, DmlStatement, TableLoad};
use datafusion::logical_expr::{Case, Expr};
use eddyline_expr::processing_time::PROCTIME;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::constraint::RowExpr;
use eddyline_protocol::{ColumnDef, Relation, StoredExpr};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, VisitorMut};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

impl QueryBinder<'_> {
    /// Enters a level over all stored columns of a table.
    pub fn enter_table(&mut self, table: &Relation, clause: &'static str) -> Result<FromItem> {
        let mut item = self.stored(table, &table.name, true)?;
        for columns in [&mut item.scope.columns, &mut item.scope.tables[0].columns] {
            columns
                .iter_mut()
                .zip(&table.columns)
                .for_each(|(column, definition)| column.hidden = definition.hidden);
        }
        self.enter(&item, clause);
        Ok(item)
    }
}

pub fn without_parentheses(mut expr: &ast::Expr) -> &ast::Expr {
    while let ast::Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// The text of an expression that does not depend on the name of its table.
fn unqualified(expr: &ast::Expr) -> String {
    struct Bare;
    impl VisitorMut for Bare {
        type Break = ();
        fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
            if let ast::Expr::CompoundIdentifier(path) = expr
                && let [_, column] = path.as_slice()
            {
                *expr = ast::Expr::Identifier(column.clone());
            }
            ControlFlow::Continue(())
        }
    }
    let mut expr = without_parentheses(expr).clone();
    let _ = walk_mut(&mut expr, &mut Bare);
    expr.to_string()
}

fn row_expr(
    binder: &Binder<'_>,
    table: &Relation,
    written: &ast::Expr,
    condition: Option<&'static str>,
) -> Result<RowExpr> {
    // The expression must stay valid after DROP NOT NULL, and is evaluated without a session.
    let table = Relation {
        columns: table.columns.iter().map(ColumnDef::loosened).collect(),
        ..table.clone()
    };
    let inner = Binder::new(binder.parsed, &binder.context, &[], true);
    let ((expr, schema), parameters) = inner.infer(|binder| {
        let schema = binder.enter_table(&table, "a constraint or index")?.plan.schema().clone();
        let expr = match condition {
            Some(clause) => binder.condition(written, clause)?,
            None => binder.expr(written).and_then(|value| binder.typed(value))?.expr,
        };
        Ok((expr, schema))
    })?;
    refuse(&[(
        plans::has_subquery(&expr) || !parameters.is_empty(),
        "a subquery or parameter in a constraint or index",
    )])?;
    if condition != Some("CHECK") && immutability::check_generated(&expr).is_err() {
        return Err(Error::user(
            SqlState::INVALID_OBJECT_DEFINITION,
            "functions in an index must be marked IMMUTABLE",
        ));
    }
    let mut columns: Vec<usize> = expr
        .column_refs()
        .iter()
        .filter_map(|column| schema.maybe_index_of_column(column))
        .collect();
    columns.sort_unstable();
    Ok(RowExpr {
        sql: binder.stored_expr(&unqualified(written), &table.schema_name),
        expr: encode_expr(&expr, &schema)?,
        columns,
    })
}

/// The condition of a CHECK, or the WHERE of an index.
pub fn row_condition(
    binder: &Binder<'_>,
    table: &Relation,
    written: &ast::Expr,
    clause: &'static str,
) -> Result<RowExpr> {
    row_expr(binder, table, written, Some(clause))
}

/// The key of an expression index. Its text has parentheses unless it is a function call.
pub fn index_expr(binder: &Binder<'_>, table: &Relation, written: &ast::Expr) -> Result<RowExpr> {
    let expr = row_expr(binder, table, written, None)?;
    Ok(if matches!(without_parentheses(written), ast::Expr::Function(_)) {
        expr
    } else {
        RowExpr { sql: StoredExpr { text: format!("({})", expr.sql), ..expr.sql }, ..expr }
    })
}

/// `DELETE FROM table`.
pub fn delete_all(binder: &Binder<'_>, table: &Arc<Relation>) -> Result<DmlStatement> {
    refuse_append_only(table, "TRUNCATE")?;
    let (plan, _) = binder.infer(|binder| Ok(binder.enter_table(table, "DELETE")?.plan))?;
    let values = plans::columns(&plan);
    TableModification::new(table, DmlKind::Delete, plan, values).finish(binder, &[])
}

/// The UPDATE that gives the columns from `first_new` on their defaults and generated values.
pub fn fill_new_columns(
    binder: &Binder<'_>,
    table: &Arc<Relation>,
    first_new: usize,
) -> Result<DmlStatement> {
    let (plan, _) = binder.infer(|binder| Ok(binder.enter_table(table, "UPDATE")?.plan))?;
    let old = plans::columns(&plan);
    let mut new: BTreeMap<usize, Expr> = old.iter().cloned().enumerate().collect();
    for (position, column) in table
        .columns
        .iter()
        .enumerate()
        .skip(first_new)
        .filter(|(_, column)| column.effective_default().is_some())
    {
        // A connector may have filled it meanwhile.
        let when = vec![(
            Box::new(old[position].clone().is_null()),
            Box::new(stored_default(binder, column)?),
        )];
        new.insert(
            position,
            Expr::Case(Case::new(None, when, Some(Box::new(old[position].clone())))),
        );
    }
    add_generated(binder, table, &mut new)?;
    // A stored value may be a processing time.
    new.extend(old.iter().cloned().enumerate().take(first_new));
    TableModification::new(
        table,
        DmlKind::Update,
        plan,
        old.into_iter().chain(new.into_values()).collect(),
    )
    .finish(binder, &[])
}

/// The rows of a table, converted for a rewrite. `conversions` has the retyped columns, each with
/// its USING.
pub fn converted_rows(
    binder: &Binder<'_>,
    old: &Relation,
    new: &Arc<Relation>,
    conversions: &BTreeMap<usize, Option<ast::Expr>>,
) -> Result<TableLoad> {
    let ((plan, mut values), _) = binder.infer(|binder| {
        let item = binder.enter_table(old, "USING")?;
        let mut values = BTreeMap::new();
        for (position, column) in
            new.columns.iter().enumerate().filter(|(_, c)| !c.is_row_id() && c.generated.is_none())
        {
            let value = match (
                item.scope.columns.get(position).filter(|_| !column.hidden),
                conversions.get(&position),
            ) {
                (Some(_), Some(Some(using))) => {
                    binder.expr(using).and_then(|value| binder.assign(value, column))?.expr
                }
                (Some(stored), _) => {
                    binder.assign(stored.value(), column).map_err(|_| not_castable(column))?.expr
                }
                (None, _) => stored_default(binder.binder, column)?,
            };
            values.insert(position, value);
        }
        Ok((item.plan, values))
    })?;
    refuse(&[(values.values().any(plans::has_subquery), "a subquery in USING")])?;
    add_generated(binder, new, &mut values)?;
    let stored = plans::columns(&plan);
    for (position, column) in new.columns.iter().enumerate().take(old.columns.len()) {
        // Neither can be computed again, and dependents know rows by their IDs.
        let is_processing_time = |expr: &Expr| {
            expr.has(|part| matches!(part, Expr::ScalarFunction(call) if call.name() == PROCTIME))
        };
        // Its function may have been replaced since the row was written.
        let is_unaffected = |expr: &Expr| {
            conversions.keys().all(|at| {
                *at != position
                    && values.get(at).is_none_or(|input| !expr.has(|part| part == input))
            })
        };
        let stays = |expr: &Expr| is_processing_time(expr) || !column.hidden && is_unaffected(expr);
        if column.is_row_id()
            || column.generated.is_some() && values.get(&position).is_some_and(stays)
        {
            values.insert(
                position,
                datafusion::logical_expr::cast(
                    stored[position].clone(),
                    column.ty.data_type.clone(),
                ),
            );
        }
    }
    // DELETE has the shape of stored rows, with their IDs.
    let shape = if values.len() == new.columns.len() { DmlKind::Delete } else { DmlKind::Insert };
    let rows = TableModification::new(new, shape, plan, values.into_values().collect())
        .finish(binder, &[])?
        .rows;
    Ok(TableLoad { rows, reads: vec![old.id] })
}

fn not_castable(column: &ColumnDef) -> Error {
    let (name, to) = (&column.name, eddyline_expr::pg_types::name(&column.ty.data_type));
    Error::user(
        SqlState::DATATYPE_MISMATCH,
        format!("column \"{name}\" cannot be cast automatically to type {to}"),
    )
    .with_hint(format!("You might need to specify \"USING {name}::{to}\"."))
}

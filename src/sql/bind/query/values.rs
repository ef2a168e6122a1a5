//! The plan of a VALUES list.

use super::scope::ScopeColumn;
use super::{QueryBinder, RowOrder, RowSet, plans};
use crate::bind::expr::{TypedExpr, null};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Case, Expr, LogicalPlan, Values, ident, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::sequence_calls::{self, READERS, WRITERS};
use eddyline_types::Result;
use std::collections::HashMap;
use std::sync::Arc;

fn uses_sequence(cell: &Expr) -> bool {
    sequence_calls::calls(cell, WRITERS) || sequence_calls::calls(cell, READERS)
}

impl QueryBinder<'_> {
    /// Rows from columns of cells that agree in type.
    pub fn values_of(&mut self, cells: Vec<Vec<TypedExpr>>) -> Result<RowSet> {
        let mut rows: Vec<Vec<Expr>> = vec![Vec::new(); cells.first().map_or(1, Vec::len)];
        let mut columns = Vec::new();
        for (at, cells) in cells.into_iter().enumerate() {
            let name = format!("column{}", at + 1);
            columns.push(ScopeColumn {
                flavor: cells[0].clone().into_whole().flavor,
                ..ScopeColumn::new(&name, self.fresh(&name), &cells[0].ty)
            });
            rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell.expr));
        }
        let plan = if rows.len() == 1 || rows.iter().flatten().any(plans::has_subquery) {
            let named = |row: Vec<Expr>| {
                row.into_iter()
                    .zip(&columns)
                    .map(|(cell, column)| cell.alias(&column.column.name))
                    .collect()
            };
            plans::union(
                rows.into_iter()
                    .map(|row| plans::project(plans::one_row(), named(row)))
                    .collect::<Result<_>>()?,
            )?
        } else {
            self.listed_rows(&columns, rows)?
        };
        Ok(RowSet { plan, columns, order: RowOrder::default() })
    }

    /// The engine evaluates a list column by column, before anything that reads it. Cells that use a
    /// sequence therefore move to a projection, and the list only says which one a row has.
    fn listed_rows(
        &mut self,
        columns: &[ScopeColumn],
        mut rows: Vec<Vec<Expr>>,
    ) -> Result<LogicalPlan> {
        let field = |column: &ScopeColumn| Field::new(&column.column.name, column.ty.clone(), true);
        let mut fields = Vec::from_iter(columns.iter().map(field));
        let mut outputs = Vec::from_iter(fields.iter().map(|field| ident(field.name())));
        for (at, column) in columns.iter().enumerate() {
            if !rows.iter().any(|row| uses_sequence(&row[at])) {
                continue;
            }
            let choice = self.fresh("choice").name;
            let listed = self.fresh("listed").name;
            let arms = take_sequence_cells(&mut rows, at, &column.ty)?;
            let case = Case::new(Some(ident(&choice).into()), arms, Some(ident(&listed).into()));
            outputs[at] = Expr::Case(case).alias(&column.column.name);
            fields[at] = Field::new(listed, column.ty.clone(), true);
            fields.push(Field::new(choice, DataType::Int64, true));
        }
        let has_choices = fields.len() > columns.len();
        let schema = DFSchema::try_from(Schema::new(fields)).map_err(from_datafusion)?;
        let list = LogicalPlan::Values(Values { schema: Arc::new(schema), values: rows });
        if has_choices { plans::project(list, outputs) } else { Ok(list) }
    }
}

/// Replaces the cells of a column that use a sequence by NULL, and appends to each row the number of
/// its cell. Returns the distinct cells by number.
fn take_sequence_cells(
    rows: &mut [Vec<Expr>],
    at: usize,
    ty: &DataType,
) -> Result<Vec<(Box<Expr>, Box<Expr>)>> {
    let mut numbers: HashMap<Expr, i64> = HashMap::new();
    let mut arms = Vec::new();
    for row in rows {
        let mut number = -1;
        if uses_sequence(&row[at]) {
            let cell = std::mem::replace(&mut row[at], null(ty)?);
            number = *numbers.entry(cell).or_insert_with_key(|cell| {
                let next = arms.len() as i64;
                arms.push((Box::new(lit(next)), Box::new(cell.clone())));
                next
            });
        }
        row.push(lit(number));
    }
    Ok(arms)
}

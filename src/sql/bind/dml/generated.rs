//! The generated columns of a row that is written.
//!
//! Usually a generated column is its expression, with the values of the row in place of its columns.
//! That would evaluate a value such as `nextval('s')` twice. A column that reads one is therefore
//! *late*: it is computed from the finished row, in a second step.

use super::{TableModification, parse_expr};
use crate::bind::expr::{TypedExpr, null};
use crate::bind::query::plans;
use crate::bind::{Binder, output};
use crate::encode::encode_expr;
use crate::statement::DmlKind;
use arrow::datatypes::{Field, Schema};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, Volatility};
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::Result;
use std::collections::BTreeMap;

/// The columns of a row, which may lack the row ID.
struct RowLayout<'r> {
    columns: Vec<&'r ColumnDef>,
    schema: DFSchema,
}

impl<'r> RowLayout<'r> {
    fn new(binder: &Binder<'_>, relation: &'r Relation, width: usize) -> Result<Self> {
        let has_all = width == relation.columns.len();
        let columns: Vec<&ColumnDef> =
            relation.columns.iter().filter(|column| has_all || !column.is_row_id()).collect();
        let field = |of: &&ColumnDef| Field::new(&of.name, of.ty.data_type.clone(), of.nullable);
        let schema = DFSchema::try_from(Schema::new(Vec::from_iter(columns.iter().map(field))));
        Ok(RowLayout { columns, schema: schema.map_err(|e| binder.failure(e))? })
    }

    /// Each generated column with its expression, which is in UTC whoever writes the row.
    fn generated(&self, binder: &Binder<'_>) -> Result<Vec<(usize, Expr)>> {
        let binder =
            Binder { zone: None, ..Binder::new(binder.parsed, &binder.context, &[], false) };
        let mut all = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            let Some(text) = &column.generated else { continue };
            let expr = binder.standalone(&parse_expr(text)?, &self.schema, Some(column))?;
            all.push((at, self.over_stored_values(&binder, expr)?));
        }
        Ok(all)
    }

    /// The writer applies lengths and precisions only to the finished row.
    fn over_stored_values(&self, binder: &Binder<'_>, expr: Expr) -> Result<Expr> {
        let mut stored = BTreeMap::new();
        for read in expr.column_refs() {
            let Some(at) = self.schema.maybe_index_of_column(read) else { continue };
            let column = self.columns[at];
            let value = TypedExpr::new(Expr::Column(read.clone()), column.ty.data_type.clone());
            let (value, _) = binder.infer(|binder| binder.as_stored(value.clone(), column))?;
            stored.insert(at, value.expr);
        }
        plans::replace(expr, &|part| stored.get(&self.position(part)?).cloned())
    }

    fn position(&self, part: &Expr) -> Option<usize> {
        self.schema.maybe_index_of_column(part.try_as_col()?)
    }

    /// The late columns of a row.
    fn late(&self, binder: &Binder<'_>, row: &[Expr]) -> Result<Vec<(usize, Expr)>> {
        let mut late = self.generated(binder)?;
        late.retain(|(_, expr)| {
            expr.has(|part| self.position(part).is_some_and(|at| may_vary(&row[at])))
        });
        Ok(late)
    }
}

/// Whether two evaluations of a value may differ.
fn may_vary(value: &Expr) -> bool {
    value.has(|part| match part {
        Expr::ScalarFunction(call) => call.func.signature().volatility != Volatility::Immutable,
        other => plans::subquery_of(other).is_some(),
    })
}

fn has_generated(relation: &Relation) -> bool {
    relation.columns.iter().any(|column| column.generated.is_some())
}

/// Adds the generated columns to the values of the others. The late ones are NULL.
pub(crate) fn add_generated(
    binder: &Binder<'_>,
    relation: &Relation,
    values: &mut BTreeMap<usize, Expr>,
) -> Result<()> {
    if !has_generated(relation) {
        return Ok(());
    }
    let layout = RowLayout::new(binder, relation, relation.columns.len())?;
    for (at, expr) in layout.generated(binder)? {
        let input = |part: &Expr| values.get(&layout.position(part)?);
        let value = if expr.has(|part| input(part).is_some_and(may_vary)) {
            null(&layout.columns[at].ty.data_type)?
        } else {
            plans::replace(expr, &|part| input(part).cloned())?
        };
        values.insert(at, value);
    }
    Ok(())
}

/// The late columns of a row, as positions in it and expressions over it.
pub(super) fn encode_late(
    binder: &Binder<'_>,
    relation: &Relation,
    row: &[Expr],
) -> Result<Vec<(usize, eddyline_protocol::Expr)>> {
    if !has_generated(relation) {
        return Ok(Vec::new());
    }
    let layout = RowLayout::new(binder, relation, row.len())?;
    let encode = |(at, expr)| Ok((at, encode_expr(&expr, &layout.schema)?));
    layout.late(binder, row)?.into_iter().map(encode).collect()
}

impl TableModification {
    /// Gives the late columns their values: what they read becomes columns of the plan. This must
    /// precede any use of the new row.
    pub(super) fn add_late_columns(&mut self, binder: &Binder<'_>) -> Result<()> {
        let start = if self.kind == DmlKind::Update { self.relation.columns.len() } else { 0 };
        let row = &mut self.values[start..];
        if !has_generated(&self.relation) || !row.iter().any(may_vary) {
            return Ok(());
        }
        let layout = RowLayout::new(binder, &self.relation, row.len())?;
        let late = layout.late(binder, row)?;
        if late.is_empty() {
            return Ok(());
        }
        // All of them, because `currval` must stay behind its `nextval`.
        let mut inputs = Vec::new();
        for (at, value) in row.iter_mut().enumerate().filter(|(_, value)| may_vary(value)) {
            let name = output::unique("generated_from", at);
            let column = Expr::Column(Column::new_unqualified(&name));
            inputs.push(std::mem::replace(value, column).alias(name));
        }
        self.plan = plans::extend(self.plan.clone(), inputs)?;
        for (at, expr) in late {
            row[at] = plans::replace(expr, &|part| Some(row[layout.position(part)?].clone()))?;
        }
        Ok(())
    }
}

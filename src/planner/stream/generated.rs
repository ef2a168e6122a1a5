//! The type modifiers and NOT NULL of generated columns, for rows that a connector reads. No
//! statement checks those rows.

use super::lower::filter_plan;
use super::plan::StreamPlan;
use arrow::datatypes::Schema;
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr as Logical, ident, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::domains::CHECKED;
use eddyline_protocol::{Catalog, ColumnDef, Expr, OperatorKind, Relation};
use eddyline_sql::bind::column_values::{fitted, required_generated};
use eddyline_sql::bind::expr::{internal, null};
use eddyline_sql::encode::encode_expr;
use eddyline_types::Result;

/// How the text of a fitted value starts in a stored plan.
const FITTED: &str = "ASSIGN(";

/// The same for a plan. A running table that stores the column without its modifier goes on so: its
/// keys must stay the same.
pub(super) fn planned(
    catalog: &Catalog,
    relation: &Relation,
    column: &ColumnDef,
    value: &Logical,
    input: &DFSchema,
) -> Result<Expr> {
    let (plain, fitted) =
        (encode_expr(value, input)?, fitted(catalog, relation, column, value.clone())?);
    let fragments =
        catalog.jobs.get(&relation.id.into()).into_iter().flat_map(|job| &job.graph.fragments);
    let running =
        fragments.flat_map(|fragment| &fragment.chain).find_map(|node| match &node.kind {
            OperatorKind::Project { exprs } => exprs.get(node.schema.index_of(&column.name).ok()?),
            _ => None,
        });
    if fitted == *value || running.is_some_and(|expr| !expr.text.starts_with(FITTED)) {
        return Ok(plain);
    }
    Ok(Expr {
        text: format!("{FITTED}{} AS {})", plain.text, column.ty.sql_type()),
        ..encode_expr(&fitted, input)?
    })
}

/// The predicates of those filters. Each fails for a NULL, which drops the row with an error
/// record.
pub(super) fn null_checks(relation: &Relation, rows: &Schema) -> Result<Vec<Expr>> {
    let check = |column: &ColumnDef| {
        let message =
            format!("null value in column \"{}\" violates not-null constraint", column.name);
        let value = internal(
            CHECKED,
            vec![
                ident(&column.name),
                null(&column.ty.data_type)?,
                lit(Vec::<u8>::new()),
                lit(message),
            ],
        );
        let schema = DFSchema::try_from(rows.clone()).map_err(from_datafusion)?;
        Ok(Expr {
            text: format!("{} IS NOT NULL", column.name),
            ..encode_expr(&value.is_not_null(), &schema)?
        })
    };
    required_generated(relation).into_iter().map(check).collect()
}

/// The rows that pass [`null_checks`].
pub(super) fn without_nulls(relation: &Relation, rows: StreamPlan) -> Result<StreamPlan> {
    Ok(null_checks(relation, &rows.arrow_schema())?.into_iter().fold(rows, filter_plan))
}

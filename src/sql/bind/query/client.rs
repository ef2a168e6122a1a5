//! The result types of queries about the catalog.

use super::bind_select;
use crate::bind::Binder;
use crate::statement::SelectQuery;
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_types::Result;
use eddyline_types::wire_column::WireColumn;
use sqlparser::ast::{Expr, Query, SelectItem, SetExpr};
use std::sync::Arc;

/// Binds a statement that is a query.
pub fn bind_query(binder: &Binder<'_>, query: &Query) -> Result<SelectQuery> {
    let mut bound = bind_select(binder, query)?;
    bound.query.output = with_names(query, &bound.query.output);
    Ok(bound)
}

/// Types `array_agg(a.attname)` as `name[]`, which Node.js clients decode differently from
/// `text[]`.
fn with_names(query: &Query, output: &SchemaRef) -> SchemaRef {
    let SetExpr::Select(select) = query.body.as_ref() else { return output.clone() };
    let of_names = |item: &SelectItem| {
        let (SelectItem::UnnamedExpr(Expr::Function(f))
        | SelectItem::ExprWithAlias { expr: Expr::Function(f), .. }) = item
        else {
            return false;
        };
        f.name.to_string().eq_ignore_ascii_case("array_agg")
            && f.args.to_string().to_lowercase().trim_end_matches(')').ends_with("attname")
    };
    if select.projection.len() != output.fields().len() || !select.projection.iter().any(of_names) {
        return output.clone();
    }
    let name_array = WireColumn { type_oid: Some(1003), ..WireColumn::default() };
    let fields =
        output.fields().iter().zip(&select.projection).map(|(field, item)| match of_names(item) {
            true => Arc::new(Field::clone(field).with_metadata(name_array.to_metadata())),
            false => field.clone(),
        });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

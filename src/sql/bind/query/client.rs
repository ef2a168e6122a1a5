//! Queries of clients about the server: over `pg_catalog`, with functions that only Postgres has.
//!
//! They are bound like every query. One that asks for parts of the catalog that are missing here is rewritten and bound again.

use super::bind_select;
use crate::bind::Binder;
use crate::parse::{Mentions, client_queries, mentions};
use crate::statement::SelectQuery;
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_types::Result;
use eddyline_types::origin::WireColumn;
use sqlparser::ast::{Expr, Query, SelectItem, SetExpr};
use std::sync::Arc;

/// Binds a query by what its text is about.
pub(crate) fn bind_query(binder: &Binder<'_>, query: &Query) -> Result<SelectQuery> {
    let text = &binder.parsed.text;
    if mentions(text) == Mentions::Nothing {
        return bind_select(binder, query);
    }
    let rewritten = |error| client_queries(text).find_map(|query| bind_select(binder, &query).ok()).ok_or(error);
    let mut bound = bind_select(binder, query).or_else(rewritten)?;
    bound.query.output = with_names(query, &bound.query.output);
    Ok(bound)
}

/// `array_agg(a.attname)` is a `name[]`, which node's clients read as another thing than a `text[]`.
fn with_names(query: &Query, output: &SchemaRef) -> SchemaRef {
    let SetExpr::Select(select) = query.body.as_ref() else { return output.clone() };
    let of_names = |item: &SelectItem| {
        let (SelectItem::UnnamedExpr(Expr::Function(f)) | SelectItem::ExprWithAlias { expr: Expr::Function(f), .. }) = item else {
            return false;
        };
        let text = f.to_string().to_lowercase();
        text.starts_with("array_agg(") && text.trim_end_matches(')').ends_with("attname")
    };
    if select.projection.len() != output.fields().len() || !select.projection.iter().any(of_names) {
        return output.clone();
    }
    let name_array = WireColumn { table: 0, column: 0, type_oid: Some(1003), modifier: None };
    let fields = output.fields().iter().zip(&select.projection).map(|(field, item)| match of_names(item) {
        true => Arc::new(Field::clone(field).with_metadata(name_array.to_metadata())),
        false => field.clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

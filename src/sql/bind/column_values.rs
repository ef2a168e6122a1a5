//! Defaults and generated values that are bound outside a statement, as for the rows of a connector.

use super::expr::{internal, null};
use super::{Binder, parse_stored_expr, references};
use crate::encode::encode_expr;
use crate::statement::NoSystemTables;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr as Logical, Volatility, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::domains::CHECKED;
use eddyline_expr::processing_time::PROCTIME;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;

/// The DEFAULT of a column, for rows that a connector reads. `now()` is the time of the call.
pub fn column_default(
    catalog: &Catalog,
    schema: &str,
    column: &ColumnDef,
) -> Result<eddyline_protocol::Expr> {
    let default = column.default.as_ref().or_else(|| column.ty.own_domain()?.default.as_ref());
    let text = default.map_or_else(
        || "NULL".to_owned(),
        |expr| references::qualified(expr, schema, catalog, &[]),
    );
    let parsed = parse_stored_expr(&text)?;
    if references::calls(&parsed, &["nextval"]) {
        return Err(Error::unsupported(
            "the record has no value, and a DEFAULT from a sequence cannot fill in single values",
        )
        .with_hint("Give the column a value in every record."));
    }
    encode_expr(
        &standalone(&parsed, &DFSchema::empty(), column, catalog, false)?,
        &DFSchema::empty(),
    )
}

/// The value that ADD COLUMN gave to existing rows, as an array of one; `None` if it cannot be
/// computed again.
pub fn missing_value(catalog: &Catalog, column: &ColumnDef) -> Option<arrow::array::ArrayRef> {
    let expr =
        stored_expr(column.missing_value.as_deref()?, &DFSchema::empty(), column, catalog, false)
            .ok()?;
    evaluate_once(&expr, Volatility::Immutable)
}

/// An expression without columns as an array of one; `None` if it fails or is more volatile than
/// allowed.
pub fn evaluate_once(expr: &Logical, allowed: Volatility) -> Option<arrow::array::ArrayRef> {
    if expr.has(|part| matches!(part, Logical::ScalarFunction(call) if call.func.signature().volatility > allowed)) {
        return None;
    }
    let row = arrow::array::RecordBatch::try_from_iter([(
        "",
        arrow::array::new_null_array(&DataType::Null, 1),
    )])
    .ok()?;
    let encoded = encode_expr(expr, &DFSchema::empty()).ok()?;
    eddyline_expr::CompiledExpr::compile(&encoded.bytes, row.schema_ref())
        .ok()?
        .evaluate_strict(&row)
        .ok()
}

/// Whether a column is generated from `proctime()` and no other column.
pub fn is_processing_time(column: &ColumnDef) -> bool {
    let expr = column.generated.as_ref().and_then(|text| {
        stored_expr(text, &DFSchema::empty(), column, &Catalog::default(), true).ok()
    });
    expr.is_some_and(|expr| {
        expr.has(|part| matches!(part, Logical::ScalarFunction(call) if call.name() == PROCTIME))
    })
}

/// A stored expression, planned without a session.
pub fn stored_expr(
    text: &str,
    schema: &DFSchema,
    column: &ColumnDef,
    catalog: &Catalog,
    streaming: bool,
) -> Result<Logical> {
    standalone(&parse_stored_expr(text)?, schema, column, catalog, streaming)
}

/// The same for one that is parsed.
pub fn standalone(
    expr: &sqlparser::ast::Expr,
    schema: &DFSchema,
    column: &ColumnDef,
    catalog: &Catalog,
    streaming: bool,
) -> Result<Logical> {
    let parsed =
        crate::parse::parse("SELECT 1")?.pop().ok_or_else(|| Error::internal("an empty query"))?;
    let settings = BTreeMap::new();
    let context = crate::statement::BindContext {
        catalog,
        search_path: &[DEFAULT_SCHEMA.to_owned()],
        temporary: "",
        user: ROOT,
        database: "",
        settings: &settings,
        system: &NoSystemTables,
    };
    Binder::new(&parsed, &context, &[], streaming).standalone(expr, schema, Some(column))
}

pub fn value_schema(data_type: &DataType) -> Result<DFSchema> {
    DFSchema::try_from(Schema::new(vec![Field::new("value", data_type.clone(), true)]))
        .map_err(from_datafusion)
}

/// A generated value with the length or precision of its column. It fails for a text that is too
/// long.
pub fn fitted(
    catalog: &Catalog,
    relation: &Relation,
    column: &ColumnDef,
    mut value: Logical,
) -> Result<Logical> {
    let has_modifier = column.ty.length.is_some()
        || column.ty.interval_fields().is_some()
        || column.ty.declared.as_ref().is_some_and(|declared| declared.modifier().is_some());
    // Rounding a processing time down could put it behind its watermark.
    let follows_clock = || relation.time.watermark.is_some() && is_processing_time(column);
    if column.hidden || !has_modifier || follows_clock() {
        return Ok(value);
    }
    let declared = column.ty.sql_type();
    if let Some(length) = column.ty.length {
        let (schema, result) =
            (value_schema(&DataType::Utf8)?, ColumnDef::new("fits", DataType::Boolean));
        let fits = stored_expr(
            &format!("length(rtrim(value)) <= {}", length.chars),
            &schema,
            &result,
            &Catalog::default(),
            true,
        )?;
        let message = format!("value too long for type {}", declared.element());
        value = internal(
            CHECKED,
            vec![
                value,
                null(&DataType::Utf8)?,
                lit(encode_expr(&fits, &schema)?.bytes),
                lit(message),
            ],
        );
    }
    let cast = stored_expr(
        &format!("CAST(value AS {declared})"),
        &value_schema(&column.ty.data_type)?,
        column,
        catalog,
        true,
    )?;
    let replaced = cast.map_up(|part| {
        Ok(if part.try_as_col().is_some() {
            Transformed::yes(value.clone())
        } else {
            Transformed::no(part)
        })
    });
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// The generated columns in which a connector's rows cannot have NULL. Its plan has one filter for
/// each.
pub fn required_generated(relation: &Relation) -> Vec<&ColumnDef> {
    let is_checked = relation.spec().is_some_and(|spec| !spec.is_pushed());
    relation
        .columns
        .iter()
        .filter(|column| {
            is_checked && !column.hidden && column.generated.is_some() && column.is_required()
        })
        .collect()
}

//! `information_schema`: the SQL standard's description of user relations.

use super::SystemTableContext;
use super::pg_columns;
use super::table::{LazyTable, SystemRows, int, maybe_text, text};
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_types::Result;
use std::sync::Arc;

/// All views. Those without rows tell of what does not exist here.
pub fn names() -> impl Iterator<Item = &'static str> {
    pg_columns::information()
}

/// A view by its name.
pub(crate) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    let make: fn(&Catalog, &mut SystemRows) -> Result<()> = match name {
        "tables" => tables,
        "columns" => column_rows,
        "schemata" => schemata,
        "sequences" => sequences,
        "views" => views,
        "table_privileges" | "role_table_grants" => super::privileges::table_grants,
        "information_schema_catalog_name" => |_, rows| rows.push(&[]),
        _ => |_, _| Ok(()),
    };
    let (ctx, schema, name) = (ctx.clone(), pg_columns::of_information(name)?, name.to_owned());
    Some(LazyTable::provider(schema, move |rows| {
        let catalog = ctx.view.catalog();
        make(&catalog, rows)?;
        super::keys::information(&name, &catalog, rows)?;
        let databases =
            ["catalog_name", "table_catalog", "sequence_catalog", "udt_catalog", "constraint_catalog", "unique_constraint_catalog"];
        databases.into_iter().try_for_each(|column| rows.fill(column, &text(&*ctx.database)))
    }))
}

fn visible(catalog: &Catalog) -> impl Iterator<Item = &Arc<Relation>> {
    catalog.relations.values().filter(|r| {
        catalog.is_visible(r.id)
            && !matches!(
                r.kind,
                RelationKind::Sink
                    | RelationKind::Sequence
                    | RelationKind::Function
                    | RelationKind::Index
                    | RelationKind::Subscription
                    | RelationKind::Type
            )
    })
}

fn place(relation: &Relation) -> [(&'static str, ScalarValue); 2] {
    [("table_schema", text(&relation.schema_name)), ("table_name", text(&relation.name))]
}

pub(super) fn yes_no(value: bool) -> ScalarValue {
    text(if value { "YES" } else { "NO" })
}

fn tables(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog) {
        let kind = match relation.kind {
            RelationKind::Table if relation.is_temporary() => "LOCAL TEMPORARY",
            RelationKind::Table => "BASE TABLE",
            RelationKind::View => "VIEW",
            RelationKind::MaterializedView => "MATERIALIZED VIEW",
            RelationKind::Source => "FOREIGN",
            RelationKind::Sink
            | RelationKind::Sequence
            | RelationKind::Function
            | RelationKind::Index
            | RelationKind::Subscription
            | RelationKind::Type => {
                continue;
            }
        };
        let mut row = place(relation).to_vec();
        row.extend([
            ("table_type", text(kind)),
            ("is_insertable_into", yes_no(relation.kind == RelationKind::Table)),
            ("is_typed", text("NO")),
        ]);
        rows.push(&row)?;
    }
    for schema in ["information_schema", "eddy_catalog"] {
        let names: Vec<&str> = if schema == "information_schema" { names().collect() } else { super::eddy::NAMES.to_vec() };
        for name in names {
            rows.push(&[("table_schema", text(schema)), ("table_name", text(name)), ("table_type", text("VIEW"))])?;
        }
    }
    Ok(())
}

fn sequences(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in catalog.relations.values() {
        let Some(s) = &relation.sequence else { continue };
        // Those of identity columns are told with the columns.
        let owner = s.owner.as_ref().and_then(|(table, column)| catalog.relations.get(table)?.columns.iter().find(|c| c.name == *column));
        if owner.is_some_and(|column| column.identity.is_some()) {
            continue;
        }
        let number = |n: i64| text(n.to_string());
        rows.push(&[
            ("sequence_schema", text(&relation.schema_name)),
            ("sequence_name", text(&relation.name)),
            ("data_type", text(eddyline_expr::pg_types::name(&s.data_type))),
            ("numeric_precision", int(s.data_type.primitive_width().map_or(64, |bytes| bytes as i32 * 8))),
            ("start_value", number(s.start)),
            ("minimum_value", number(s.min)),
            ("maximum_value", number(s.max)),
            ("increment", number(s.increment)),
            ("cycle_option", yes_no(s.cycles)),
        ])?;
    }
    Ok(())
}

fn column_rows(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog) {
        for (number, column) in relation.columns.iter().filter(|c| !c.hidden).enumerate() {
            let (precision, scale) = match column.data_type {
                DataType::Decimal256(..) => (None, None),
                DataType::Decimal128(p, s) => (Some(i32::from(p)), Some(i32::from(s))),
                DataType::Int16 => (Some(16), Some(0)),
                DataType::Int32 => (Some(32), Some(0)),
                DataType::Int64 => (Some(64), Some(0)),
                DataType::Float32 => (Some(24), None),
                DataType::Float64 => (Some(53), None),
                _ => (None, None),
            };
            let user_type = super::types::of_column(catalog, column);
            let full = column.type_name();
            let digits = column.declared.as_ref().and_then(|of| of.precision).map_or(6, i32::from);
            let name = match column.text_length() {
                Some(length) => length.type_name(),
                None if full.ends_with("[]") => "ARRAY",
                None if user_type.is_some() => "USER-DEFINED",
                None => full.split('(').next().unwrap_or(&full),
            };
            let identity = column.identity.map(|i| if i == IdentityGeneration::Always { "ALWAYS" } else { "BY DEFAULT" }.to_owned());
            let mut row = place(relation).to_vec();
            row.extend([
                ("column_name", text(&column.name)),
                ("ordinal_position", int(number as i32 + 1)),
                ("column_default", maybe_text(column.default.clone().filter(|_| column.identity.is_none()))),
                ("is_identity", yes_no(column.identity.is_some())),
                ("identity_generation", maybe_text(identity)),
                ("is_nullable", yes_no(!column.is_required())),
                ("data_type", text(name)),
                ("character_maximum_length", ScalarValue::Int32(column.text_length().map(|l| l.chars as i32))),
                ("numeric_precision", ScalarValue::Int32(precision)),
                ("numeric_scale", ScalarValue::Int32(scale)),
                ("datetime_precision", ScalarValue::Int32(column.data_type.is_temporal().then_some(digits))),
                ("udt_schema", text(user_type.map_or("pg_catalog", |of| &of.schema_name))),
                (
                    "udt_name",
                    user_type.map_or(text(short_name(&full)), |of| text(if name == "ARRAY" { "_" } else { "" }.to_owned() + &of.name)),
                ),
                ("is_generated", text(if column.generated.is_some() { "ALWAYS" } else { "NEVER" })),
                ("generation_expression", maybe_text(column.generated.clone())),
                ("is_updatable", yes_no(relation.kind == RelationKind::Table)),
            ]);
            rows.push(&row)?;
        }
    }
    Ok(())
}

/// The name in `pg_type` of a type's SQL name.
fn short_name(name: &str) -> String {
    if let Some(item) = name.strip_suffix("[]") {
        return format!("_{}", short_name(item));
    }
    match name.split('(').next().unwrap_or(name) {
        "boolean" => "bool",
        "smallint" => "int2",
        "integer" => "int4",
        "bigint" => "int8",
        "real" => "float4",
        "double precision" => "float8",
        "character varying" => "varchar",
        "timestamp without time zone" => "timestamp",
        "timestamp with time zone" => "timestamptz",
        "time without time zone" => "time",
        other => other,
    }
    .to_owned()
}

fn schemata(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for (_, name) in super::postgres::namespaces(catalog) {
        rows.push(&[("schema_name", text(name)), ("schema_owner", text("root"))])?;
    }
    Ok(())
}

fn views(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog).filter(|r| matches!(r.kind, RelationKind::View | RelationKind::MaterializedView)) {
        let mut row = place(relation).to_vec();
        row.push(("view_definition", maybe_text(relation.query.clone())));
        rows.push(&row)?;
    }
    Ok(())
}

//! `information_schema`: the SQL standard's description of user relations.

use super::SystemTableContext;
use super::pg_columns;
use super::table::{LazyTable, SystemRows, int, maybe_text, text};
use datafusion::catalog::TableProvider;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationKind};
use eddyline_types::{Result, SqlType};
use std::sync::Arc;

/// All views. Those without rows tell of what does not exist here.
pub fn names() -> impl Iterator<Item = &'static str> {
    pg_columns::information()
}

/// A view by its name.
pub(crate) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    let make: fn(&Catalog, &mut SystemRows) -> Result<()> = match name {
        "tables" if ctx.is_standard => {
            |catalog, rows| tables(catalog, &["information_schema"], rows)
        }
        "tables" => |catalog, rows| tables(catalog, &["information_schema", "eddy_catalog"], rows),
        "domains" => super::domains::information,
        "schemata" => schemata,
        "sequences" => sequences,
        "views" => views,
        "table_privileges" | "role_table_grants" => super::privileges::table_grants,
        "information_schema_catalog_name" => |_, rows| rows.push(&[]),
        _ => |_, _| Ok(()),
    };
    let (ctx, schema, name) = (ctx.clone(), pg_columns::of_information(name)?, name.to_owned());
    Some(LazyTable::provider(schema, move |rows| {
        let mut catalog = ctx.view.catalog();
        if ctx.is_standard {
            Arc::make_mut(&mut catalog)
                .relations
                .retain(|_, relation| relation.kind() != RelationKind::MaterializedView);
        }
        if name == "columns" {
            column_rows(&catalog, ctx.deparse, rows)
        } else {
            make(&catalog, rows)
        }?;
        super::keys::information(&name, &catalog, ctx.deparse, rows)?;
        let databases = [
            "catalog_name",
            "table_catalog",
            "sequence_catalog",
            "udt_catalog",
            "constraint_catalog",
            "unique_constraint_catalog",
        ];
        databases.into_iter().try_for_each(|column| rows.fill(column, &text(&*ctx.database)))
    }))
}

fn visible(catalog: &Catalog) -> impl Iterator<Item = &Arc<Relation>> {
    catalog.relations.values().filter(|r| {
        catalog.is_visible(r.id)
            && !matches!(
                r.kind(),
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

fn tables(catalog: &Catalog, system_schemas: &[&str], rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog) {
        let kind = match relation.kind() {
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
            ("is_insertable_into", yes_no(relation.kind() == RelationKind::Table)),
            ("is_typed", text("NO")),
        ]);
        rows.push(&row)?;
    }
    for &schema in system_schemas {
        let names: Vec<&str> = if schema == "information_schema" {
            names().collect()
        } else {
            super::eddy::NAMES.to_vec()
        };
        for name in names {
            rows.push(&[
                ("table_schema", text(schema)),
                ("table_name", text(name)),
                ("table_type", text("VIEW")),
            ])?;
        }
    }
    Ok(())
}

fn sequences(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in catalog.relations.values() {
        let Some(s) = relation.sequence() else { continue };
        // Those of identity columns are told with the columns.
        let owner = s.owner.as_ref().and_then(|(table, column)| {
            catalog.relations.get(table)?.columns.iter().find(|c| c.name == *column)
        });
        if owner.is_some_and(|column| column.identity.is_some()) {
            continue;
        }
        let number = |n: i64| text(n.to_string());
        rows.push(&[
            ("sequence_schema", text(&relation.schema_name)),
            ("sequence_name", text(&relation.name)),
            ("data_type", text(eddyline_expr::pg_types::name(&s.data_type))),
            (
                "numeric_precision",
                int(s.data_type.primitive_width().map_or(64, |bytes| bytes as i32 * 8)),
            ),
            ("start_value", number(s.start)),
            ("minimum_value", number(s.min)),
            ("maximum_value", number(s.max)),
            ("increment", number(s.increment)),
            ("cycle_option", yes_no(s.cycles)),
        ])?;
    }
    Ok(())
}

fn column_rows(
    catalog: &Catalog,
    deparse: super::definitions::Deparse,
    rows: &mut SystemRows,
) -> Result<()> {
    let sequences = catalog.relations.values().filter_map(|relation| relation.sequence());
    let by_owner = std::collections::BTreeMap::from_iter(
        sequences.filter_map(|sequence| Some((sequence.owner.as_ref()?, sequence))),
    );
    for relation in visible(catalog) {
        let printed = |written: Option<String>| {
            maybe_text(written.map(|text| deparse(&text, catalog, relation, false).unwrap_or(text)))
        };
        for (number, column) in relation.columns.iter().filter(|c| !c.hidden).enumerate() {
            let identity = column.identity.map(|i| {
                if i == IdentityGeneration::Always { "ALWAYS" } else { "BY DEFAULT" }.to_owned()
            });
            let mut row = place(relation).to_vec();
            row.extend([
                ("column_name", text(&column.name)),
                ("ordinal_position", int(number as i32 + 1)),
                ("column_default", printed(super::defaults::printed(column))),
                ("is_identity", yes_no(column.identity.is_some())),
                ("identity_generation", maybe_text(identity)),
                (
                    "is_nullable",
                    yes_no(
                        !column.is_required()
                            && column.ty.own_domain().is_none_or(|domain| !domain.is_required),
                    ),
                ),
                ("is_generated", text(if column.generated.is_some() { "ALWAYS" } else { "NEVER" })),
                ("generation_expression", printed(column.generated.as_deref().map(str::to_owned))),
                ("is_updatable", yes_no(relation.kind() == RelationKind::Table)),
            ]);
            let sequence =
                column.identity.and_then(|_| by_owner.get(&(relation.id, column.name.clone())));
            row.push(("identity_cycle", yes_no(sequence.is_some_and(|of| of.cycles))));
            let bounds = sequence.iter().flat_map(|of| {
                [
                    ("identity_start", of.start),
                    ("identity_increment", of.increment),
                    ("identity_minimum", of.min),
                    ("identity_maximum", of.max),
                ]
            });
            row.extend(bounds.map(|(name, number)| (name, text(number.to_string()))));
            match column
                .ty
                .own_domain()
                .and_then(|domain| catalog.relations.get(&domain.of.id))
                .and_then(|of| Some((of, of.as_domain()?.1)))
            {
                Some((domain, base)) => {
                    row.extend([
                        ("domain_schema", text(&domain.schema_name)),
                        ("domain_name", text(&domain.name)),
                    ]);
                    row.extend(type_columns(catalog, &base));
                }
                None => row.extend(type_columns(catalog, column)),
            }
            rows.push(&row)?;
        }
    }
    Ok(())
}

/// The part of a row of `columns` that describes the type.
pub(super) fn type_columns(
    catalog: &Catalog,
    column: &ColumnDef,
) -> Vec<(&'static str, ScalarValue)> {
    use SqlType as S;
    let sql_type = column.ty.sql_type();
    let number = |radix: i32, precision: Option<i32>, scale: Option<i32>| {
        vec![
            ("numeric_precision_radix", int(radix)),
            ("numeric_precision", precision.into()),
            ("numeric_scale", scale.into()),
        ]
    };
    let mut row = match sql_type {
        S::SmallInt | S::Integer | S::BigInt => {
            number(2, Some(i32::from(sql_type.length()) * 8), Some(0))
        }
        S::Real => number(2, Some(24), None),
        S::Double => number(2, Some(53), None),
        S::Numeric(digits) => number(
            10,
            digits.map(|(precision, _)| precision.into()),
            digits.map(|(_, scale)| i32::from(scale) & 0x7ff),
        ),
        S::Varchar(Some(chars)) | S::Char(Some(chars)) => {
            vec![
                ("character_maximum_length", int(chars as i32)),
                ("character_octet_length", int(chars as i32 * 4)),
            ]
        }
        S::Text | S::Varchar(None) | S::Char(None) => {
            vec![("character_octet_length", int(1 << 30))]
        }
        S::QualifiedInterval(_, digits) => vec![
            ("datetime_precision", int(digits.map_or(6, i32::from))),
            (
                "interval_type",
                text(sql_type.to_string().trim_start_matches("interval ").to_uppercase()),
            ),
        ],
        S::Date => vec![("datetime_precision", int(0))],
        S::Time(digits)
        | S::TimeTz(digits)
        | S::Timestamp(digits)
        | S::Timestamptz(digits)
        | S::Interval(digits) => {
            vec![("datetime_precision", int(digits.map_or(6, i32::from)))]
        }
        S::Unknown
        | S::Boolean
        | S::Oid
        | S::Bytea
        | S::Json
        | S::Jsonb
        | S::Uuid
        | S::Inet
        | S::Cidr => Vec::new(),
        S::TsVector
        | S::TsQuery
        | S::Range(_)
        | S::InternalChar
        | S::Vector(_)
        | S::HalfVector(_)
        | S::Array(_)
        | S::Map(_)
        | S::Enum(_)
        | S::Composite(..) => Vec::new(),
    };
    let user_type = super::types::of_column(catalog, column);
    let (name, udt_name) = match (user_type, sql_type.element()) {
        (Some(of), _) => ("USER-DEFINED".into(), of.name.clone()),
        (_, S::Map(_)) => ("map".into(), "map".into()),
        (_, S::Char(_)) => ("character".into(), "bpchar".into()),
        (_, of @ S::Composite(..)) => (of.to_string(), of.to_string()),
        (_, of) => (of.clone().unmodified().to_string(), of.pg_type().name.into()),
    };
    let (name, udt_name) = if let S::Array(_) = sql_type {
        ("ARRAY".into(), format!("_{udt_name}"))
    } else {
        (name, udt_name)
    };
    row.extend([
        ("data_type", text(name)),
        ("udt_name", text(udt_name)),
        ("udt_schema", text(user_type.map_or("pg_catalog", |of| &of.schema_name))),
    ]);
    row
}

fn schemata(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for (_, name) in super::postgres::namespaces(catalog) {
        rows.push(&[("schema_name", text(name)), ("schema_owner", text("root"))])?;
    }
    Ok(())
}

fn views(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog)
        .filter(|r| matches!(r.kind(), RelationKind::View | RelationKind::MaterializedView))
    {
        let mut row = place(relation).to_vec();
        row.push(("view_definition", maybe_text(relation.query().map(str::to_owned))));
        rows.push(&row)?;
    }
    Ok(())
}

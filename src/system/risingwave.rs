//! `rw_catalog`: the relations of RisingWave's catalog that its tools read, such as dbt-risingwave.

use super::SystemTableContext;
use super::postgres::{namespace_oid, namespaces, oid, shown, visible};
use super::privileges::{acl, role_oid};
use super::table::{LazyTable, flag, int, schema, text, time, timestamptz};
use arrow::datatypes::DataType::{self, Boolean, Int32, Utf8};
use datafusion::catalog::TableProvider;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use std::sync::Arc;

/// A table by its name.
pub(super) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    use RelationKind as Kind;
    let ctx = ctx.clone();
    let is_listed: fn(&Relation) -> bool = match name {
        "rw_schemas" => return Some(schemas(ctx)),
        "rw_columns" => return Some(columns(ctx)),
        "rw_depend" => return Some(dependencies(ctx)),
        "rw_secrets" => {
            return Some(of_server(ctx, |catalog| {
                catalog
                    .secrets
                    .keys()
                    .cloned()
                    .map(|name| (PrivilegeObject::Secret(name.clone()), name))
                    .collect()
            }));
        }
        "rw_connections" => {
            return Some(of_server(ctx, |catalog| {
                catalog
                    .connections
                    .keys()
                    .cloned()
                    .map(|name| (PrivilegeObject::Connection(name.clone()), name))
                    .collect()
            }));
        }
        "rw_relations" => {
            |relation| !matches!(relation.kind(), Kind::Sequence | Kind::Function | Kind::Type)
        }
        "rw_tables" => |relation| relation.kind() == Kind::Table,
        // There, a table's connector is a source of the same name.
        "rw_sources" => |relation| {
            relation.kind() == Kind::Source
                || relation.kind() == Kind::Table && relation.spec().is_some()
        },
        "rw_indexes" => |relation| relation.kind() == Kind::Index,
        "rw_sinks" => |relation| relation.kind() == Kind::Sink,
        "rw_materialized_views" => |relation| relation.kind() == Kind::MaterializedView,
        "rw_views" => |relation| relation.kind() == Kind::View,
        "rw_subscriptions" => |relation| relation.kind() == Kind::Subscription,
        "rw_functions" => |relation| relation.kind() == Kind::Function,
        _ => return None,
    };
    let mut columns = vec![
        ("id", Int32),
        ("name", Utf8),
        ("schema_id", Int32),
        ("owner", Int32),
        ("acl", DataType::new_list(Utf8, true)),
    ];
    columns.push(("created_at", timestamptz()));
    columns.extend((name == "rw_relations").then_some(("relation_type", Utf8)));
    columns.extend((name == "rw_sources").then_some(("associated_table_id", Int32)));
    Some(LazyTable::provider(schema(&columns), move |rows| {
        let catalog = ctx.view.catalog();
        let namespaces = namespaces(&catalog);
        catalog
            .relations
            .values()
            .filter(|relation| catalog.is_visible(relation.id) && is_listed(relation))
            .try_for_each(|relation| {
                rows.push(&[
                    ("id", int(oid(relation))),
                    (
                        "name",
                        text(relation.function().map_or(&relation.name, |function| &function.name)),
                    ),
                    ("relation_type", text(relation.kind().name())),
                    ("schema_id", int(namespace_oid(&namespaces, &relation.schema_name))),
                    ("owner", int(role_oid(&catalog, &relation.owner))),
                    ("acl", acl(&catalog, &PrivilegeObject::Relation(relation.id))),
                    ("created_at", time(relation.created_ms)),
                    (
                        "associated_table_id",
                        (relation.kind() == Kind::Table).then(|| oid(relation)).into(),
                    ),
                ])
            })
    }))
}

/// Secrets and connections have no schema here: they are listed in `public`.
fn of_server(
    ctx: SystemTableContext,
    list: fn(&Catalog) -> Vec<(PrivilegeObject, String)>,
) -> Arc<dyn TableProvider> {
    LazyTable::provider(
        schema(&[("name", Utf8), ("schema_id", Int32), ("acl", DataType::new_list(Utf8, true))]),
        move |rows| {
            let catalog = ctx.view.catalog();
            let public = int(namespace_oid(&namespaces(&catalog), DEFAULT_SCHEMA));
            list(&catalog).into_iter().try_for_each(|(object, name)| {
                rows.push(&[
                    ("name", text(name)),
                    ("schema_id", public.clone()),
                    ("acl", acl(&catalog, &object)),
                ])
            })
        },
    )
}

fn dependencies(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(schema(&[("objid", Int32), ("refobjid", Int32)]), move |rows| {
        let catalog = ctx.view.catalog();
        for reader in catalog.relations.values() {
            for read in reader.depends_on.iter().filter_map(|id| catalog.relations.get(id)) {
                rows.push(&[("objid", int(oid(reader))), ("refobjid", int(oid(read)))])?;
            }
        }
        Ok(())
    })
}

fn schemas(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(schema(&[("id", Int32), ("name", Utf8), ("owner", Int32)]), move |rows| {
        let catalog = ctx.view.catalog();
        namespaces(&catalog).into_iter().try_for_each(|(id, name)| {
            let owner = role_oid(
                &catalog,
                catalog.owner_of(&PrivilegeObject::Schema(name.clone())).unwrap_or(ROOT),
            );
            rows.push(&[("id", int(id)), ("name", text(name)), ("owner", int(owner))])
        })
    })
}

fn columns(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    let columns = [
        ("relation_id", Int32),
        ("name", Utf8),
        ("position", Int32),
        ("is_primary_key", Boolean),
        ("data_type", Utf8),
    ];
    LazyTable::provider(schema(&columns), move |rows| {
        for relation in visible(&ctx.view.catalog()) {
            for ((at, column), position) in shown(relation).zip(1..) {
                rows.push(&[
                    ("relation_id", int(oid(relation))),
                    ("name", text(&column.name)),
                    ("position", int(position)),
                    ("is_primary_key", flag(relation.key.contains(&at))),
                    ("data_type", text(column.ty.sql_type().to_string())),
                ])?;
            }
        }
        Ok(())
    })
}

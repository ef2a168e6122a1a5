//! `pg_catalog`: the rows that describe user objects, after those of [`builtin`]. OIDs are stable,
//! because they derive from object IDs.

use super::index_methods::{self, BTREE};
use super::pg_sessions::{activity, gssapi};
use super::privileges::{acl, default_privileges, members, role_oid, roles};
use super::table::{LazyTable, SystemRows, flag, int, maybe_text, text, time};
use super::{
    SystemTableContext, builtin, keys, pg_columns, pg_depend, pg_description, pg_sequence,
    routines, types,
};
use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::catalog::{DEFAULT_SCHEMA, IdentityGeneration, TEMPORARY};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::role::{ROOT, ROOT_OID};
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationKind};
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Result, SqlType};
use std::sync::{Arc, LazyLock};

/// The tables that are made here.
pub const NAMES: &[&str] = &[
    "pg_class",
    "pg_attribute",
    "pg_namespace",
    "pg_index",
    "pg_constraint",
    "pg_attrdef",
    "pg_database",
    "pg_tables",
    "pg_views",
    "pg_matviews",
    "pg_indexes",
    "pg_roles",
    "pg_user",
    "pg_auth_members",
    "pg_default_acl",
    "pg_stat_activity",
    "pg_foreign_table",
    "pg_foreign_server",
    "pg_foreign_data_wrapper",
    "pg_depend",
    "pg_rewrite",
    "pg_description",
    "pg_sequence",
    "pg_sequences",
];

/// The others that clients may ask for.
pub const BUILTIN_NAMES: &[&str] = &[
    "pg_am",
    "pg_cast",
    "pg_collation",
    "pg_enum",
    "pg_extension",
    "pg_inherits",
    "pg_language",
    "pg_operator",
    "pg_policy",
    "pg_proc",
    "pg_publication",
    "pg_range",
    "pg_settings",
    "pg_shdescription",
    "pg_statistic_ext",
    "pg_tablespace",
    "pg_trigger",
    "pg_type",
];

const FIRST_OID: i32 = eddyline_protocol::catalog::FIRST_OID as i32;
const FIRST_TEMPORARY_OID: i32 = 2_000_000_000;
/// The default database.
const DATABASE_OID: i32 = 5;
/// Who owns what belongs to the system.
pub const OWNER_OID: i32 = ROOT_OID as i32;

/// The object id of a relation.
pub fn oid(relation: &Relation) -> i32 {
    FIRST_OID + relation.id.0 as i32
}

/// The relation of an object id.
pub fn relation_of(catalog: &Catalog, oid: i32) -> Option<&Arc<Relation>> {
    let id = u32::try_from(oid.checked_sub(FIRST_OID)?).ok()?;
    catalog.relations.get(&eddyline_types::ObjectId(id))
}

/// The schema of whatever has an object id in `pg_class`.
pub fn schema_of(catalog: &Catalog, oid: i32) -> Option<String> {
    let of_user = relation_of(catalog, oid)
        .map(AsRef::as_ref)
        .or_else(|| Some(keys::index_of(catalog, oid)?.table))
        .map(|r| r.schema_name.clone());
    of_user.or_else(|| {
        system_relations().find(|(o, ..)| *o == oid).map(|(_, schema, _)| schema.to_owned())
    })
}

/// The object id of a table of the system's schemas.
pub fn system_oid(name: &str) -> Option<i32> {
    system_relations().find(|(_, _, n)| *n == name).map(|(oid, ..)| oid)
}

/// The name of whatever has an object id in `pg_class`, with its schema unless that is searched.
pub fn name_of(catalog: &Catalog, oid: i32, search_path: &[String]) -> Option<String> {
    let name = relation_of(catalog, oid)
        .map(|r| r.name.clone())
        .or_else(|| Some(keys::index_of(catalog, oid)?.name));
    let name = name.or_else(|| {
        system_relations().find(|(o, ..)| *o == oid).map(|(.., name)| name.to_owned())
    })?;
    let schema = schema_of(catalog, oid)
        .filter(|schema| schema != "pg_catalog" && !search_path.contains(schema));
    Some(schema.iter().chain([&name]).map(|part| quote_ident(part)).collect::<Vec<_>>().join("."))
}

/// Namespaces with their object ids.
pub fn namespaces(catalog: &Catalog) -> Vec<(i32, String)> {
    let fixed = [
        (11, "pg_catalog"),
        (2200, DEFAULT_SCHEMA),
        (13_283, "information_schema"),
        (14_000, "eddy_catalog"),
    ];
    let mut all: Vec<(i32, String)> =
        fixed.into_iter().map(|(oid, name)| (oid, name.to_owned())).collect();
    let users = catalog.schemas.iter().filter(|s| s.as_str() != DEFAULT_SCHEMA);
    // Those of temporary tables come and go: the numbers of the others stay.
    let (temporary, named): (Vec<&String>, Vec<&String>) =
        users.partition(|s| s.starts_with(TEMPORARY));
    all.extend(named.into_iter().enumerate().map(|(i, name)| (15_000 + i as i32, name.clone())));
    all.extend(
        temporary
            .into_iter()
            .enumerate()
            .map(|(i, name)| (FIRST_TEMPORARY_OID + i as i32, name.clone())),
    );
    all
}

pub(super) fn namespace_oid(namespaces: &[(i32, String)], name: &str) -> i32 {
    namespaces.iter().find(|(_, n)| n == name).map_or(2200, |(oid, _)| *oid)
}

/// The `relkind` of a relation: sources are foreign tables, sinks have a letter of their own.
fn relkind(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::Table => "r",
        RelationKind::MaterializedView => "m",
        RelationKind::View => "v",
        RelationKind::Source => "f",
        RelationKind::Sink => "s",
        RelationKind::Sequence => "S",
        RelationKind::Function => "p",
        RelationKind::Index => "i",
        RelationKind::Subscription => "u",
        RelationKind::Type => "c",
    }
}

/// What psql and drivers may see as relations: everything but those that are being created,
/// functions, subscriptions, enum types and domains.
pub(super) fn visible(catalog: &Catalog) -> impl Iterator<Item = &Arc<Relation>> {
    let is_shown = |kind| !matches!(kind, RelationKind::Function | RelationKind::Subscription);
    catalog.relations.values().filter(move |r| {
        catalog.is_visible(r.id)
            && !r.is_retired()
            && is_shown(r.kind())
            && (r.kind() != RelationKind::Type
                || catalog.labels(r.id).is_none() && r.as_domain().is_none())
    })
}

pub(super) fn shown(relation: &Relation) -> impl Iterator<Item = (usize, &ColumnDef)> {
    let composite = relation
        .columns
        .first()
        .filter(|_| relation.kind() == RelationKind::Type)
        .and_then(|whole| whole.ty.declared.as_ref());
    composite
        .map_or(&relation.columns, |of| &of.fields)
        .iter()
        .enumerate()
        .filter(|(_, c)| !c.hidden)
}

/// A table by its name.
pub(crate) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    let columns = pg_columns::schema(name)?;
    let for_reader = |make: Box<
        dyn Fn(&SystemTableContext, &mut SystemRows) -> Result<()> + Send + Sync,
    >| {
        let ctx = ctx.clone();
        let table = int(system_oid(name).unwrap_or(0));
        let fixed =
            builtin::rows(name).cloned().unwrap_or_else(|| RecordBatch::new_empty(columns.clone()));
        LazyTable::extending(fixed, move |rows| {
            make(&ctx, rows)?;
            rows.fill("tableoid", &table)
        })
    };
    let from_catalog = |make: fn(&Catalog, &mut SystemRows) -> Result<()>| {
        for_reader(Box::new(move |ctx, rows| make(&ctx.view.catalog(), rows)))
    };
    Some(match name {
        "pg_class" => for_reader(Box::new(classes)),
        "pg_attribute" => for_reader(Box::new(|ctx, rows| {
            attributes(&ctx.view.catalog(), rows).and_then(|()| own_attributes(ctx, rows))
        })),
        "pg_namespace" => for_reader(Box::new(namespace_rows)),
        "pg_index" => from_catalog(keys::indexes),
        "pg_constraint" => from_catalog(|catalog, rows| {
            keys::constraints(catalog, rows)
                .and_then(|()| super::domains::constraints(catalog, rows))
        }),
        "pg_attrdef" => from_catalog(defaults),
        "pg_database" => from_catalog(databases),
        "pg_tables" => from_catalog(tables),
        "pg_views" => from_catalog(views),
        "pg_matviews" => from_catalog(matviews),
        "pg_roles" | "pg_authid" => from_catalog(role_rows),
        "pg_foreign_table" => from_catalog(foreign_tables),
        "pg_foreign_server" => from_catalog(foreign_servers),
        "pg_foreign_data_wrapper" => from_catalog(foreign_data_wrappers),
        "pg_indexes" => for_reader(Box::new(|ctx, rows| {
            keys::definitions(&ctx.view.catalog(), ctx.deparse, rows)
        })),
        "pg_stat_user_indexes" | "pg_stat_all_indexes" => from_catalog(keys::statistics),
        "pg_user" => from_catalog(users),
        "pg_auth_members" => from_catalog(members),
        "pg_default_acl" => from_catalog(default_privileges),
        "pg_proc" => from_catalog(routines::routines),
        "pg_language" => from_catalog(routines::languages),
        "pg_am" => from_catalog(index_methods::methods),
        "pg_opclass" => from_catalog(index_methods::classes),
        "pg_type" => from_catalog(types::rows),
        "pg_stat_gssapi" => for_reader(Box::new(gssapi)),
        "pg_stat_statements" => for_reader(Box::new(super::statements::rows)),
        "pg_enum" => from_catalog(types::labels),
        "pg_rewrite" => from_catalog(pg_depend::rules),
        "pg_depend" => for_reader(Box::new(|ctx, rows| {
            pg_depend::dependencies(&ctx.view.catalog(), ctx.referenced, rows)
        })),
        "pg_description" => from_catalog(pg_description::descriptions),
        "pg_sequence" => from_catalog(pg_sequence::sequences),
        "pg_sequences" => for_reader(Box::new(pg_sequence::sequence_rows)),
        "pg_stat_activity" => activity(ctx.clone(), pg_columns::nullable(&columns)),
        "pg_stat_user_tables" => from_catalog(table_statistics),
        "pg_extension" => from_catalog(pg_depend::extensions),
        _ => from_catalog(|_, _| Ok(())),
    })
}

/// `heap` for what has rows, the method of an index.
fn access_method(relation: &Relation) -> i32 {
    match relation.kind() {
        RelationKind::Index => {
            relation.index().map_or(BTREE, |index| index_methods::oid(&index.details.method))
        }
        _ if relation.has_job() => 2,
        _ => 0,
    }
}

/// `reloptions`.
fn options(ctx: &SystemTableContext, relation: &Relation) -> ScalarValue {
    if let Some(index) = relation.index() {
        return index_methods::options(&index.details.method);
    }
    let options: Vec<ScalarValue> = (ctx.view_options)(relation).into_iter().map(text).collect();
    if options.is_empty() {
        ScalarValue::Null
    } else {
        ScalarValue::List(ScalarValue::new_list_nullable(&options, &DataType::Utf8))
    }
}

fn classes(ctx: &SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    let catalog = &*ctx.view.catalog();
    let referenced: std::collections::BTreeSet<_> =
        visible(catalog).flat_map(|r| &r.rules.foreign_keys).map(|key| key.parent).collect();
    let namespaces = namespaces(catalog);
    for relation in visible(catalog) {
        let namespace = int(namespace_oid(&namespaces, &relation.schema_name));
        rows.push(&[
            ("oid", int(oid(relation))),
            ("relname", text(&relation.name)),
            ("relnamespace", namespace.clone()),
            ("relowner", int(role_oid(catalog, &relation.owner))),
            ("relacl", acl(catalog, &PrivilegeObject::Relation(relation.id))),
            ("relam", int(access_method(relation))),
            (
                "reltype",
                int(if matches!(relation.kind(), RelationKind::Index | RelationKind::Sequence) {
                    0
                } else {
                    oid(relation)
                }),
            ),
            ("reloptions", options(ctx, relation)),
            ("reloftype", int(0)),
            ("reltuples", ScalarValue::Float64(Some(-1.0))),
            ("relhasindex", has_indexes(catalog, relation)),
            ("relchecks", int(relation.rules.checks.len() as i32)),
            // PostgreSQL checks foreign keys with triggers: its tools look for them only then.
            (
                "relhastriggers",
                flag(!relation.rules.foreign_keys.is_empty() || referenced.contains(&relation.id)),
            ),
            ("relpersistence", text(if relation.is_temporary() { "t" } else { "p" })),
            ("relkind", text(relkind(relation.kind()))),
            (
                "relnatts",
                int(keys::index_of(catalog, oid(relation))
                    .map_or(shown(relation).count(), |index| index.parts().len())
                    as i32),
            ),
            ("relispopulated", flag(true)),
            ("relreplident", text("d")),
        ])?;
        if let Some(key) = keys::primary_key(relation) {
            rows.push(&[
                ("oid", int(key.oid)),
                ("relname", text(key.name)),
                ("relnamespace", namespace),
                ("relowner", int(role_oid(catalog, &relation.owner))),
                ("relam", int(BTREE)),
                ("reloftype", int(0)),
                ("relpersistence", text("p")),
                ("relkind", text("i")),
                ("relnatts", int(relation.key.len() as i32)),
                ("relispopulated", flag(true)),
                ("relreplident", text("n")),
            ])?;
        }
    }
    for (oid, schema, name) in
        system_relations().filter(|(_, schema, _)| !ctx.is_standard || *schema != "eddy_catalog")
    {
        rows.push(&[
            ("oid", int(oid)),
            ("relname", text(name)),
            ("relnamespace", int(namespace_oid(&namespaces, schema))),
            ("relowner", int(OWNER_OID)),
            ("relpersistence", text("p")),
            ("relkind", text(if schema == "pg_catalog" { "r" } else { "v" })),
            ("relispopulated", flag(true)),
            ("relreplident", text("n")),
        ])?;
    }
    Ok(())
}

/// Tables of the system's schemas; those that clients look up by number have Postgres' numbers.
static SYSTEM_RELATIONS: LazyLock<Vec<(i32, &'static str, &'static str)>> = LazyLock::new(|| {
    let known = |name: &str| match name {
        "pg_class" => Some(1259),
        "pg_type" => Some(1247),
        "pg_attribute" => Some(1249),
        "pg_proc" => Some(1255),
        "pg_namespace" => Some(2615),
        "pg_database" => Some(1262),
        "pg_constraint" => Some(2606),
        "pg_attrdef" => Some(2604),
        "pg_index" => Some(2610),
        "pg_am" => Some(2601),
        "pg_authid" => Some(1260),
        "pg_cast" => Some(2605),
        "pg_collation" => Some(3456),
        "pg_description" => Some(2609),
        "pg_extension" => Some(3079),
        "pg_foreign_server" => Some(1417),
        "pg_foreign_data_wrapper" => Some(2328),
        "pg_language" => Some(2612),
        "pg_operator" => Some(2617),
        "pg_publication" => Some(6104),
        "pg_trigger" => Some(2620),
        "pg_rewrite" => Some(2618),
        _ => None,
    };
    let listed: Vec<&str> = NAMES.iter().chain(BUILTIN_NAMES).copied().collect();
    // Those that are always empty have numbers, too: clients cast their names to regclass.
    let others = pg_columns::catalog().filter(|name| !listed.contains(name));
    let postgres = listed
        .iter()
        .copied()
        .chain(others)
        .enumerate()
        .map(|(i, n)| (known(n).unwrap_or(12_000 + i as i32), "pg_catalog", n));
    let information = super::information::names()
        .enumerate()
        .map(|(i, n)| (13_100 + i as i32, "information_schema", n));
    let eddy =
        super::eddy::NAMES.iter().enumerate().map(|(i, n)| (14_100 + i as i32, "eddy_catalog", *n));
    postgres.chain(information).chain(eddy).collect()
});

pub(super) fn system_relations() -> impl Iterator<Item = (i32, &'static str, &'static str)> {
    SYSTEM_RELATIONS.iter().copied()
}

fn attributes(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog).filter(|r| r.index().is_none()) {
        for (number, (position, column)) in shown(relation).enumerate() {
            let is_required = column.is_required()
                || relation.has_primary_key() && relation.key.contains(&position);
            attribute(
                oid(relation),
                number,
                column,
                is_required && relation.query().is_none(),
                rows,
            )?;
        }
    }
    keys::attributes(catalog, rows)
}

/// The columns of `eddy_catalog`.
fn own_attributes(ctx: &SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    let own =
        system_relations().filter(|(_, schema, _)| *schema == "eddy_catalog" && !ctx.is_standard);
    for (oid, table) in own.filter_map(|(oid, _, name)| Some((oid, super::eddy::table(ctx, name)?)))
    {
        for (number, field) in table.schema().fields().iter().enumerate() {
            attribute(
                oid,
                number,
                &ColumnDef::new(field.name(), field.data_type().clone()),
                false,
                rows,
            )?;
        }
    }
    Ok(())
}

/// A row of `pg_attribute`; `number` counts from 0.
pub(super) fn attribute(
    of: i32,
    number: usize,
    column: &ColumnDef,
    is_required: bool,
    rows: &mut SystemRows,
) -> Result<()> {
    let sql_type = column.ty.sql_type();
    let (type_oid, modifier) = types::identity(column);
    let length = i32::from(sql_type.length());
    rows.push(&[
        ("attrelid", int(of)),
        ("attname", text(&column.name)),
        ("atttypid", int(type_oid)),
        ("attstattarget", int(-1)),
        ("attlen", int(length)),
        ("attnum", int(number as i32 + 1)),
        ("attcacheoff", int(-1)),
        ("atttypmod", int(modifier)),
        ("attndims", int(i32::from(matches!(column.ty.data_type, DataType::List(_))))),
        ("attbyval", flag(length > 0)),
        ("attalign", text("i")),
        ("attstorage", text(storage(sql_type.oid() as i32, length))),
        ("attcompression", text("")),
        ("attnotnull", flag(is_required)),
        ("atthasdef", flag(default_of(column).is_some())),
        ("attidentity", text(identity_letter(column))),
        ("attgenerated", text(if column.generated.is_some() { "s" } else { "" })),
        ("attislocal", flag(true)),
        ("attcollation", int(collation(&sql_type))),
    ])
}

pub(super) fn collation(of: &SqlType) -> i32 {
    if matches!(
        of.element(),
        SqlType::Text | SqlType::Varchar(_) | SqlType::Char(_) | SqlType::Map(_)
    ) {
        100
    } else {
        0
    }
}

/// What `pg_type` says of a type's storage: `pg_dump` sets that of a column that differs.
pub(super) fn storage(type_oid: i32, length: i32) -> &'static str {
    match type_oid {
        1700 | 869 | 650 => "m",
        3615 => "p",
        _ if length > 0 => "p",
        _ => "x",
    }
}

fn namespace_rows(ctx: &SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    let catalog = &*ctx.view.catalog();
    namespaces(catalog)
        .iter()
        .filter(|(_, name)| !ctx.is_standard || name != "eddy_catalog")
        .try_for_each(|(oid, name)| {
            let schema = PrivilegeObject::Schema(name.clone());
            let owner = role_oid(catalog, catalog.owner_of(&schema).unwrap_or(ROOT));
            rows.push(&[
                ("oid", int(*oid)),
                ("nspname", text(name)),
                ("nspowner", int(owner)),
                ("nspacl", acl(catalog, &schema)),
            ])
        })
}

/// What is shown as a column's default: that of an identity column is said otherwise.
pub fn default_of(column: &ColumnDef) -> Option<String> {
    super::defaults::printed(column).or_else(|| column.generated.as_deref().map(str::to_owned))
}

fn identity_letter(column: &ColumnDef) -> &'static str {
    match column.identity {
        Some(IdentityGeneration::Always) => "a",
        Some(IdentityGeneration::ByDefault) => "d",
        None => "",
    }
}

/// Of a row of `pg_attrdef`; `number` counts from 0.
pub(super) fn default_oid(table: &Relation, number: usize) -> i32 {
    (oid(table) % 1_000_000) * 2000 + number as i32 + 1
}

fn defaults(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog) {
        for (number, (_, column)) in shown(relation).enumerate() {
            if let Some(expr) = default_of(column) {
                rows.push(&[
                    ("oid", int(default_oid(relation, number))),
                    ("adrelid", int(oid(relation))),
                    ("adnum", int(number as i32 + 1)),
                    ("adbin", text(expr)),
                ])?;
            }
        }
    }
    Ok(())
}

pub(super) fn database_oid(catalog: &Catalog, name: &str) -> i32 {
    catalog.databases.get(name).map_or(DATABASE_OID, |database| database.oid as i32)
}

fn databases(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let created =
        catalog.databases.iter().map(|(name, database)| (name.as_str(), database.owner.as_str()));
    [(super::DATABASE, ROOT)].into_iter().chain(created).try_for_each(|(name, owner)| {
        rows.push(&[
            ("oid", int(database_oid(catalog, name))),
            ("datname", text(name)),
            ("datdba", int(role_oid(catalog, owner))),
            ("datacl", acl(catalog, &catalog.database_object(name))),
            ("encoding", int(6)),
            ("datlocprovider", text("c")),
            ("datcollate", text("C")),
            ("datctype", text("C.UTF-8")),
            ("datallowconn", flag(true)),
            ("datconnlimit", int(-1)),
            ("dattablespace", int(1663)),
        ])
    })
}

fn has_indexes(catalog: &Catalog, relation: &Relation) -> ScalarValue {
    flag(relation.has_primary_key() || catalog.all_indexes(relation.id).next().is_some())
}

/// `pg_stat_user_tables`: nothing is counted.
fn table_statistics(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let mut stored = visible(catalog)
        .filter(|r| matches!(r.kind(), RelationKind::Table | RelationKind::MaterializedView));
    stored.try_for_each(|r| {
        rows.push(&[
            ("relid", int(oid(r))),
            ("schemaname", text(&r.schema_name)),
            ("relname", text(&r.name)),
        ])
    })
}

fn of_kind(catalog: &Catalog, kind: RelationKind) -> impl Iterator<Item = &Arc<Relation>> {
    visible(catalog).filter(move |r| r.kind() == kind)
}

fn tables(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for r in of_kind(catalog, RelationKind::Table) {
        rows.push(&[
            ("schemaname", text(&r.schema_name)),
            ("tablename", text(&r.name)),
            ("tableowner", text(&r.owner)),
            ("hasindexes", has_indexes(catalog, r)),
        ])?;
    }
    Ok(())
}

fn views(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for r in of_kind(catalog, RelationKind::View) {
        rows.push(&[
            ("schemaname", text(&r.schema_name)),
            ("viewname", text(&r.name)),
            ("viewowner", text(&r.owner)),
            ("definition", maybe_text(r.query().map(str::to_owned))),
        ])?;
    }
    Ok(())
}

fn matviews(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for r in of_kind(catalog, RelationKind::MaterializedView) {
        rows.push(&[
            ("schemaname", text(&r.schema_name)),
            ("matviewname", text(&r.name)),
            ("matviewowner", text(&r.owner)),
            ("hasindexes", has_indexes(catalog, r)),
            ("ispopulated", flag(true)),
            ("definition", maybe_text(r.query().map(str::to_owned))),
        ])?;
    }
    Ok(())
}

fn role_rows(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    roles(catalog).try_for_each(|(name, role)| {
        let is_superuser = flag(!role.is_ordinary);
        rows.push(&[
            ("oid", int(role.oid as i32)),
            ("rolname", text(name)),
            ("rolsuper", is_superuser.clone()),
            ("rolinherit", flag(true)),
            ("rolcreaterole", is_superuser.clone()),
            ("rolcreatedb", is_superuser.clone()),
            ("rolcanlogin", flag(!role.cannot_login)),
            ("rolreplication", flag(false)),
            (
                "rolconnlimit",
                int(role.max_sessions.map_or(-1, |limit| i32::try_from(limit).unwrap_or(i32::MAX))),
            ),
            ("rolvaliduntil", time(role.valid_until_ms.unwrap_or(0))),
            ("rolbypassrls", is_superuser),
        ])
    })
}

fn users(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    roles(catalog).filter(|(_, role)| !role.cannot_login).try_for_each(|(name, role)| {
        let is_superuser = flag(!role.is_ordinary);
        rows.push(&[
            ("usename", text(name)),
            ("usesysid", int(role.oid as i32)),
            ("usecreatedb", is_superuser.clone()),
            ("usesuper", is_superuser),
        ])
    })
}

fn foreign_tables(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for r in of_kind(catalog, RelationKind::Source) {
        let options = r
            .spec()
            .into_iter()
            .flat_map(|s| &s.options)
            .map(|(name, value)| format!("{name}={value}"));
        let options: Vec<ScalarValue> = options.map(|o| ScalarValue::Utf8(Some(o))).collect();
        let options = ScalarValue::List(ScalarValue::new_list_nullable(&options, &DataType::Utf8));
        rows.push(&[
            ("ftrelid", int(oid(r))),
            ("ftserver", int(server_oid(catalog, r))),
            ("ftoptions", options),
        ])?;
    }
    Ok(())
}

/// The wrapper of all sources.
const WRAPPER_OID: i32 = 16_000;

fn foreign_data_wrappers(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let owner = int(role_oid(catalog, eddyline_protocol::role::ROOT));
    let row = [
        ("oid", int(WRAPPER_OID)),
        ("fdwname", text("eddyline")),
        ("fdwowner", owner),
        ("fdwhandler", int(0)),
        ("fdwvalidator", int(0)),
    ];
    of_kind(catalog, RelationKind::Source).take(1).try_for_each(|_| rows.push(&row))
}

/// A connector is a server, with the OID of its first source.
fn server_oid(catalog: &Catalog, source: &Relation) -> i32 {
    let connector = |of: &Relation| of.spec().map(|spec| spec.connector.clone());
    of_kind(catalog, RelationKind::Source)
        .find(|other| connector(other) == connector(source))
        .map_or(0, |first| oid(first))
}

fn foreign_servers(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for r in of_kind(catalog, RelationKind::Source)
        .filter(|source| server_oid(catalog, source) == oid(source))
    {
        let connector = r.spec().map_or("", |s| s.connector.as_str());
        rows.push(&[
            ("oid", int(oid(r))),
            ("srvname", text(connector)),
            ("srvowner", int(role_oid(catalog, &r.owner))),
            ("srvfdw", int(WRAPPER_OID)),
        ])?;
    }
    Ok(())
}

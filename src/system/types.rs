//! Types in the system catalog: the rows of user-defined ones in `pg_type` and `pg_enum`, and the
//! names of all.

use super::postgres;
use super::privileges::role_oid;
use super::table::{SystemRows, flag, int, text};
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationKind};
use eddyline_types::sql_types::{PG_HALFVEC, PG_VECTOR, PgType};
use eddyline_types::{Result, SqlType, sql_types};

const ARRAY_OFFSET: i32 = sql_types::USER_ARRAY_OFFSET as i32;

/// The types of the extension `vector`.
pub(super) const VECTOR_TYPES: [PgType; 2] = [PG_VECTOR, PG_HALFVEC];
/// No value has the type `bit`, but pgvector's clients look it up.
const BIT_OID: i32 = 1560;

/// The OIDs of a type and of its array type.
pub(super) fn oids(of: PgType) -> [i32; 2] {
    [of.oid as i32, of.array_oid as i32]
}

fn user_types(catalog: &Catalog) -> impl Iterator<Item = &Relation> {
    catalog
        .relations
        .values()
        .map(AsRef::as_ref)
        .filter(|relation| relation.kind() == RelationKind::Type)
}

/// The user-defined type of a column or of its elements.
pub(super) fn of_column<'c>(catalog: &'c Catalog, column: &ColumnDef) -> Option<&'c Relation> {
    catalog
        .relations
        .get(
            &column
                .ty
                .domain
                .as_ref()
                .map(|domain| domain.of.id)
                .or_else(|| column.ty.declared.as_ref()?.id)?,
        )
        .map(AsRef::as_ref)
}

/// The OID and the modifier of a column's type.
pub(super) fn identity(column: &ColumnDef) -> (i32, i32) {
    match (&column.ty.domain, column.ty.sql_type()) {
        (Some(domain), _) => (
            (sql_types::FIRST_OID + domain.of.id.0) as i32
                + column.ty.own_domain().map_or(ARRAY_OFFSET, |_| 0),
            -1,
        ),
        (None, of) => (of.oid() as i32, of.modifier()),
    }
}

pub(super) fn rows(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let namespaces = postgres::namespaces(catalog);
    let own = user_types(catalog).map(|relation| {
        let oid = postgres::oid(relation);
        let kind =
            if catalog.labels(relation.id).is_some() { ("e", "E", 0) } else { ("c", "C", oid) };
        (
            [oid, oid + ARRAY_OFFSET],
            [&relation.schema_name, &relation.name, &relation.owner].map(String::as_str),
            kind,
            super::domains::type_row(relation),
        )
    });
    let vectors = VECTOR_TYPES
        .map(|of| (oids(of), [DEFAULT_SCHEMA, of.name, ROOT], ("b", "U", 0), Vec::new()));
    for ([oid, array_oid], [schema, name, owner], (kind, category, class), mut of_domain) in
        own.chain(vectors)
    {
        let common = [
            ("typnamespace", int(postgres::namespace_oid(&namespaces, schema))),
            ("typowner", int(role_oid(catalog, owner))),
            ("typisdefined", flag(true)),
            ("typnotnull", flag(false)),
            ("typdelim", text(",")),
            ("typbasetype", int(0)),
            ("typcollation", int(0)),
            ("typtypmod", int(-1)),
        ];
        let names = [
            "oid",
            "typname",
            "typtype",
            "typcategory",
            "typrelid",
            "typelem",
            "typarray",
            "typlen",
            "typstorage",
        ];
        let (length, storage) = if kind == "e" { (4, "p") } else { (-1, "x") };
        for values in [
            [
                int(oid),
                text(name),
                text(kind),
                text(category),
                int(class),
                int(0),
                int(array_oid),
                int(length),
                text(storage),
            ],
            [
                int(array_oid),
                text(format!("_{name}")),
                text("b"),
                text("A"),
                int(0),
                int(oid),
                int(0),
                int(-1),
                text("x"),
            ],
        ] {
            // The first value of a column counts.
            rows.push(
                &of_domain
                    .drain(..)
                    .chain(names.into_iter().zip(values))
                    .chain(common.clone())
                    .collect::<Vec<_>>(),
            )?;
        }
    }
    Ok(())
}

pub(super) fn labels(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let all = user_types(catalog).flat_map(|of| {
        catalog.labels(of.id).into_iter().flatten().zip(1..).map(move |label| (of, label))
    });
    all.zip(1..).try_for_each(|((of, (label, rank)), oid)| {
        rows.push(&[
            ("oid", int(oid)),
            ("enumtypid", int(postgres::oid(of))),
            ("enumsortorder", int(rank)),
            ("enumlabel", text(label)),
        ])
    })
}

/// The user-defined type with an object id, or whose array type has it.
pub(super) fn with_oid(catalog: &Catalog, oid: i32) -> Option<&Relation> {
    postgres::relation_of(catalog, oid % ARRAY_OFFSET)
        .map(AsRef::as_ref)
        .filter(|of| of.kind() == RelationKind::Type)
}

/// The name of a vector type, of a user-defined type, or of an array of them.
pub(super) fn name(
    catalog: &Catalog,
    oid: i32,
    modifier: Option<i32>,
    search_path: &[String],
) -> Option<String> {
    if let Some(of) = VECTOR_TYPES.into_iter().find(|of| oids(*of).contains(&oid)) {
        let schema =
            if search_path.iter().any(|schema| schema == DEFAULT_SCHEMA) { "" } else { "public." };
        let length = modifier
            .filter(|length| *length > 0)
            .map(|length| format!("({length})"))
            .unwrap_or_default();
        return Some(format!(
            "{schema}{}{length}{}",
            of.name,
            if oid == of.oid as i32 { "" } else { "[]" }
        ));
    }
    let name = postgres::name_of(catalog, postgres::oid(with_oid(catalog, oid)?), search_path)?;
    Some(format!("{name}{}", if oid > ARRAY_OFFSET { "[]" } else { "" }))
}

/// In `pg_type` an array has the name of its element behind an underscore.
pub(super) fn oid(catalog: &Catalog, name: &str, search_path: &[String]) -> Option<i32> {
    oid_as_written(catalog, name, search_path).or_else(|| {
        let (schema, own) = name.split_at(name.rfind('.').map_or(0, |dot| dot + 1));
        let is_array = own.trim_start_matches('"').starts_with('_');
        oid_as_written(catalog, &format!("{schema}{}[]", own.replacen('_', "", 1)), search_path)
            .filter(|_| is_array)
    })
}

fn oid_as_written(catalog: &Catalog, name: &str, search_path: &[String]) -> Option<i32> {
    let builtin = SqlType::named(name.replace('"', "").trim_start_matches("pg_catalog."))
        .map(|of| of.oid() as i32);
    let (element, offset) =
        name.strip_suffix("[]").map_or((name, 0), |element| (element, ARRAY_OFFSET));
    let for_pgvector = [
        ("public.vector", PG_VECTOR.oid as i32),
        ("public.halfvec", PG_HALFVEC.oid as i32),
        ("bit", BIT_OID),
    ];
    let builtin = builtin
        .or_else(|| for_pgvector.iter().find(|(known, _)| *known == name).map(|(_, oid)| *oid));
    builtin.or_else(|| {
        catalog
            .named(element, search_path)
            .filter(|of| of.kind() == RelationKind::Type)
            .map(|of| postgres::oid(of) + offset)
    })
}

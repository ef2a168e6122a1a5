//! Domains in `pg_type`, `pg_constraint` and `information_schema`.

use super::keys::first_rule_oid;
use super::table::{SystemRows, flag, int, maybe_text, text};
use super::{builtin, defaults, information, postgres, types};
use arrow::array::AsArray;
use arrow::datatypes::UInt32Type;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::constraint::CheckConstraint;
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::{Result, SqlType};

fn category(of: &SqlType) -> &'static str {
    let builtin = || {
        let rows = builtin::rows("pg_type")?;
        let row = rows["oid"]
            .as_primitive::<UInt32Type>()
            .values()
            .iter()
            .position(|oid| *oid == of.oid())?;
        Some(rows["typcategory"].as_string::<i32>().value(row))
    };
    match of {
        SqlType::Array(_) => "A",
        SqlType::Enum(_) => "E",
        SqlType::Composite(..) => "C",
        _ => builtin().unwrap_or("U"),
    }
}

/// What a domain's row of `pg_type` has in place of a composite type's values. Empty for other
/// types.
pub(super) fn type_row(relation: &Relation) -> Vec<(&'static str, ScalarValue)> {
    let Some((domain, base)) = relation.as_domain() else { return Vec::new() };
    let (oid, modifier) = types::identity(&base);
    let of = base.ty.sql_type();
    vec![
        ("typtype", text("d")),
        ("typcategory", text(category(&of))),
        ("typrelid", int(0)),
        ("typbasetype", int(oid)),
        ("typtypmod", int(modifier)),
        ("typlen", int(of.length().into())),
        ("typstorage", text(postgres::storage(of.oid() as i32, of.length().into()))),
        ("typcollation", int(postgres::collation(&of))),
        ("typnotnull", flag(domain.is_required)),
        ("typdefault", maybe_text(defaults::printed(&base))),
        ("typdefaultbin", maybe_text(defaults::printed(&base))),
    ]
}

/// The CHECK constraints of all domains, with their OIDs.
pub(super) fn checks(
    catalog: &Catalog,
) -> impl Iterator<Item = (i32, &Relation, &CheckConstraint)> {
    let domains = catalog
        .relations
        .values()
        .filter_map(|relation| Some((relation.as_ref(), relation.as_domain()?.0)));
    domains.flat_map(|(relation, domain)| {
        (first_rule_oid(relation)..)
            .zip(&domain.checks)
            .map(move |(oid, check)| (oid, relation, check))
    })
}

pub(super) fn constraints(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let namespaces = postgres::namespaces(catalog);
    checks(catalog).try_for_each(|(oid, domain, check)| {
        rows.push(&[
            ("oid", int(oid)),
            ("conname", text(&check.name)),
            ("connamespace", int(postgres::namespace_oid(&namespaces, &domain.schema_name))),
            ("contype", text("c")),
            ("contypid", int(postgres::oid(domain))),
            ("convalidated", flag(true)),
            ("conislocal", flag(true)),
        ])
    })
}

/// `information_schema.domains`.
pub(super) fn information(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in catalog.relations.values() {
        let Some((_, base)) = relation.as_domain() else { continue };
        let mut row = information::type_columns(catalog, &base);
        row.extend([
            ("domain_schema", text(&relation.schema_name)),
            ("domain_name", text(&relation.name)),
            ("domain_default", maybe_text(defaults::printed(&base))),
        ]);
        rows.push(&row)?;
    }
    Ok(())
}

//! `pg_depend`, and the extensions and view rules that it refers to.

use super::Referenced;
use super::postgres::{
    OWNER_OID, default_oid, namespace_oid, namespaces, oid, shown, system_relations, visible,
};
use super::table::{SystemRows, flag, int, text};
use datafusion::scalar::ScalarValue;
use eddyline_protocol::stored_expr::ExprSite;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_types::Result;
use std::collections::BTreeSet;

/// The OID of `pg_class`.
const CLASS: i32 = 1259;
/// The OID of `pg_rewrite`.
const REWRITE: i32 = 2618;
/// Rules of views have their view's number above this.
const FIRST_RULE_OID: i32 = 1_500_000_000;

/// The OIDs of `pg_namespace`, `pg_extension`, `pg_attrdef`, `pg_proc` and `pg_type`.
pub(super) const NAMESPACE: i32 = 2615;
const EXTENSION: i32 = 3079;
const DEFAULT: i32 = 2604;
const PROCEDURE: i32 = 1255;
const TYPE: i32 = 1247;
const OWN_SCHEMA: &str = "eddy_catalog";
const OWN_EXTENSION: i32 = 14_001;
const VECTOR_EXTENSION: i32 = 14_002;
/// The release of pgvector whose statements and settings clients may expect.
const VECTOR_VERSION: &str = "0.8.0";

/// `pg_extension`: our own schema and the type `vector` belong to built-in extensions, so that
/// dumps leave them out.
pub(super) fn extensions(_: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let (name, version) =
        (("extname", text("eddyline")), ("extversion", text(env!("CARGO_PKG_VERSION"))));
    rows.push(&[
        ("oid", int(OWN_EXTENSION)),
        name,
        ("extowner", int(OWNER_OID)),
        ("extnamespace", int(11)),
        version,
    ])?;
    let (name, version) = (("extname", text("vector")), ("extversion", text(VECTOR_VERSION)));
    rows.push(&[
        ("oid", int(VECTOR_EXTENSION)),
        name,
        ("extowner", int(OWNER_OID)),
        ("extnamespace", int(2200)),
        version,
    ])?;
    let others = [
        ("plpgsql", "1.0", 11),
        ("pgcrypto", "1.3", 2200),
        ("uuid-ossp", "1.1", 2200),
        ("pg_stat_statements", "1.9", 2200),
    ];
    others.into_iter().zip(VECTOR_EXTENSION + 1..).try_for_each(|((name, version, schema), oid)| {
        rows.push(&[
            ("oid", int(oid)),
            ("extname", text(name)),
            ("extowner", int(OWNER_OID)),
            ("extnamespace", int(schema)),
            ("extversion", text(version)),
        ])
    })
}

/// The table of `pg_catalog` that lists an object.
pub(super) fn class_of(relation: &Relation) -> ScalarValue {
    int(match relation.kind() {
        RelationKind::Function => PROCEDURE,
        RelationKind::Type => TYPE,
        _ => CLASS,
    })
}

/// `pg_rewrite`: a view is a table with one rule.
pub(super) fn rules(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for view in visible(catalog)
        .filter(|r| matches!(r.kind(), RelationKind::View | RelationKind::MaterializedView))
    {
        rows.push(&[
            ("oid", int(FIRST_RULE_OID + view.id.0 as i32)),
            ("rulename", text("_RETURN")),
            ("ev_class", int(oid(view))),
            ("ev_type", text("1")),
            ("ev_enabled", text("O")),
            ("is_instead", flag(true)),
        ])?;
    }
    Ok(())
}

/// `pg_depend`, from which `pg_dump` takes the order of its statements.
pub(super) fn dependencies(
    catalog: &Catalog,
    referenced: Referenced,
    rows: &mut SystemRows,
) -> Result<()> {
    let schemas = namespaces(catalog);
    extension_members(&schemas, rows)?;
    definition_dependencies(catalog, referenced, rows)?;
    for relation in visible(catalog) {
        if let Some((table, column)) = relation.sequence().and_then(|s| s.owner.as_ref())
            && let Some(table) = catalog.relations.get(table)
            && let Some((number, (_, column))) =
                shown(table).enumerate().find(|(_, (_, c))| c.name == *column)
        {
            rows.push(&[
                ("classid", int(CLASS)),
                ("objid", int(oid(relation))),
                ("refclassid", int(CLASS)),
                ("refobjid", int(oid(table))),
                ("refobjsubid", int(number as i32 + 1)),
                ("deptype", text(if column.identity.is_some() { "i" } else { "a" })),
            ])?;
        }
        if !matches!(relation.kind(), RelationKind::View | RelationKind::MaterializedView) {
            continue;
        }
        // `pg_dump` orders the refreshes of materialized views by a search that starts at these
        // rows.
        rows.push(&[
            ("classid", int(CLASS)),
            ("objid", int(oid(relation))),
            ("refclassid", int(NAMESPACE)),
            ("refobjid", int(namespace_oid(&schemas, &relation.schema_name))),
            ("deptype", text("n")),
        ])?;
        let read =
            relation.depends_on.iter().filter_map(|id| catalog.relations.get(id)).map(|r| (r, "n"));
        for (on, kind) in read.chain([(relation, "i")]) {
            rows.push(&[
                ("classid", int(REWRITE)),
                ("objid", int(FIRST_RULE_OID + relation.id.0 as i32)),
                ("refclassid", class_of(on)),
                ("refobjid", int(oid(on))),
                ("deptype", text(kind)),
            ])?;
        }
    }
    Ok(())
}

fn extension_members(schemas: &[(i32, String)], rows: &mut SystemRows) -> Result<()> {
    let own = system_relations()
        .filter(|(_, schema, _)| *schema == OWN_SCHEMA)
        .map(|(oid, ..)| (CLASS, oid));
    let own = own
        .chain([(NAMESPACE, namespace_oid(schemas, OWN_SCHEMA))])
        .map(|(class, object)| (class, object, OWN_EXTENSION));
    for (class, object, extension) in own.chain(
        super::types::VECTOR_TYPES
            .into_iter()
            .flat_map(super::types::oids)
            .map(|oid| (TYPE, oid, VECTOR_EXTENSION)),
    ) {
        rows.push(&[
            ("classid", int(class)),
            ("objid", int(object)),
            ("refclassid", int(EXTENSION)),
            ("refobjid", int(extension)),
            ("deptype", text("e")),
        ])?;
    }
    Ok(())
}

/// The types, functions and sequences that definitions and defaults name.
fn definition_dependencies(
    catalog: &Catalog,
    referenced: Referenced,
    rows: &mut SystemRows,
) -> Result<()> {
    let mut needs = |class: ScalarValue, object: i32, on: &Relation| {
        rows.push(&[
            ("classid", class),
            ("objid", int(object)),
            ("refclassid", class_of(on)),
            ("refobjid", int(oid(on))),
            ("deptype", text("n")),
        ])
    };

    for relation in catalog.relations.values() {
        let is_own = matches!(relation.kind(), RelationKind::Function | RelationKind::Type);
        let types = relation.columns.iter().flat_map(|column| column.ty.user_types());
        for on in relation
            .depends_on
            .iter()
            .copied()
            .chain(types)
            .filter(|_| is_own)
            .filter_map(|id| catalog.relations.get(&id))
        {
            needs(class_of(relation), oid(relation), on)?;
        }
        // A domain of an earlier release lacks some of its dependencies.
        let mut named = BTreeSet::from_iter(relation.depends_on.iter().copied().filter(|_| is_own));
        for (site, expr) in relation.expressions() {
            let number = |at: usize| shown(relation).position(|(position, _)| position == at);
            let default = match site {
                ExprSite::Default(at) if relation.columns[at].identity.is_some() => continue,
                ExprSite::Default(at) => number(at).map(|number| default_oid(relation, number)),
                _ => None,
            };
            for on in referenced(expr, relation, catalog) {
                match default.filter(|_| on.sequence().is_some()) {
                    Some(default) => needs(int(DEFAULT), default, on)?,
                    // An object that reads the table would make a cycle.
                    None if on.id == relation.id || on.depends_on.contains(&relation.id) => {}
                    None if named.insert(on.id) => needs(class_of(relation), oid(relation), on)?,
                    None => {}
                }
            }
        }
    }
    Ok(())
}

//! `pg_description`: comments on objects.

use super::pg_depend::{NAMESPACE, class_of};
use super::postgres::{oid, shown};
use super::table::{SystemRows, int, text};
use eddyline_protocol::Catalog;
use eddyline_types::Result;

/// The OID of `pg_constraint`.
const CONSTRAINT: i32 = 2606;

pub(super) fn descriptions(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for ((id, column), comment) in &catalog.comments {
        let Some(relation) = catalog.relations.get(id) else { continue };
        let number =
            column.as_ref().and_then(|column| shown(relation).position(|(_, c)| c.name == *column));
        let Some(number) = number.map(|n| n as i32 + 1).or(column.is_none().then_some(0)) else {
            continue;
        };
        rows.push(&[
            ("objoid", int(oid(relation))),
            ("classoid", class_of(relation)),
            ("objsubid", int(number)),
            ("description", text(comment)),
        ])?;
    }
    for shown in super::keys::all_constraints(catalog) {
        let Some(comment) = shown.comment(catalog) else { continue };
        rows.push(&[
            ("objoid", int(shown.oid)),
            ("classoid", int(CONSTRAINT)),
            ("description", text(comment)),
        ])?;
    }
    // With any other comment `pg_dump` would set it.
    rows.push(&[
        ("objoid", int(2200)),
        ("classoid", int(NAMESPACE)),
        ("description", text("standard public schema")),
    ])
}

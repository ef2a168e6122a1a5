//! `pg_sequence` and `pg_sequences`.

use super::postgres::{oid, visible};
use super::table::{SystemRows, flag, int, signed, text};
use datafusion::scalar::ScalarValue;
use eddyline_protocol::Catalog;
use eddyline_types::Result;

/// `pg_sequence`.
pub(super) fn sequences(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in visible(catalog) {
        let Some(s) = relation.sequence() else { continue };
        rows.push(&[
            ("seqrelid", int(oid(relation))),
            ("seqtypid", int(eddyline_types::sql_types::oid(&s.data_type) as i32)),
            ("seqstart", signed(s.start)),
            ("seqincrement", signed(s.increment)),
            ("seqmax", signed(s.max)),
            ("seqmin", signed(s.min)),
            ("seqcache", signed(s.cache)),
            ("seqcycle", flag(s.cycles)),
        ])?;
    }
    Ok(())
}

/// `pg_sequences`.
pub(super) fn sequence_rows(ctx: &super::SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
    let catalog = &*ctx.view.catalog();
    for relation in visible(catalog) {
        let Some(s) = relation.sequence() else { continue };
        // Frontends have cached values up to here, and may not have used them all.
        let last = s.next.map_or(Some(if s.increment > 0 { s.max } else { s.min }), |next| {
            next.checked_sub(s.increment)
        });
        let is_visible = [Privilege::Usage, Privilege::Select].into_iter().any(|right| {
            catalog.has_privilege(&ctx.user, right, &PrivilegeObject::Relation(relation.id))
        });
        rows.push(&[
            ("schemaname", text(&relation.schema_name)),
            ("sequencename", text(&relation.name)),
            ("sequenceowner", text(&relation.owner)),
            ("data_type", int(eddyline_types::sql_types::oid(&s.data_type) as i32)),
            ("start_value", signed(s.start)),
            ("min_value", signed(s.min)),
            ("max_value", signed(s.max)),
            ("increment_by", signed(s.increment)),
            ("cycle", flag(s.cycles)),
            ("cache_size", signed(s.cache)),
            ("last_value", ScalarValue::Int64(last.filter(|_| s.is_called && is_visible))),
        ])?;
    }
    Ok(())
}

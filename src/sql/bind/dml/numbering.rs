//! Columns that take their values from a sequence.

use crate::bind::{Binder, dml, references};
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The sequence of a default that is only a call of `nextval`.
pub fn of_default(binder: &Binder<'_>, column: &ColumnDef) -> Result<Option<Arc<Relation>>> {
    let Some(default) = column.default.as_ref().filter(|expr| !expr.is_self_contained()) else {
        return Ok(None);
    };
    let Some(name) = references::numbering_sequence(&dml::parse_expr(default)?) else {
        return Ok(None);
    };
    let found = binder
        .context
        .catalog
        .named(&name, binder.context.search_path)
        .filter(|r| r.sequence().is_some());
    let missing =
        || Error::user(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"));
    Ok(Some(found.cloned().ok_or_else(missing)?))
}

/// An identity column that is GENERATED ALWAYS takes no value.
pub fn check_generated_always(relation: &Relation, targets: &[usize]) -> Result<()> {
    let Some(column) = targets
        .iter()
        .map(|t| &relation.columns[*t])
        .find(|c| c.identity == Some(IdentityGeneration::Always))
    else {
        return Ok(());
    };
    Err(Error::user(
        SqlState("428C9"),
        format!("cannot insert a non-DEFAULT value into column \"{}\"", column.name),
    )
    .with_detail(format!(
        "Column \"{}\" is an identity column defined as GENERATED ALWAYS.",
        column.name
    ))
    .with_hint("Use OVERRIDING SYSTEM VALUE to override."))
}

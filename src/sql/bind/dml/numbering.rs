//! Columns that take their values from a sequence.

use super::TableModification;
use crate::bind::expr::TypedExpr;
use crate::bind::query::plans;
use crate::bind::{Binder, dml, references};
use datafusion::logical_expr::Expr;
use eddyline_expr::sequence_calls::{READERS, WRITERS, arguments};
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::{Error, ObjectId, Result, SqlState};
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

/// The sequence that a call names; `None`: it may be any.
fn sequence_of(binder: &Binder<'_>, given: &[Expr]) -> Option<ObjectId> {
    let uncast = arguments(given.first()?, &["eddy_to_regclass"]).unwrap_or(given);
    let name = uncast.first()?.as_literal()?.try_as_str()??;
    Some(binder.context.catalog.named(name, binder.context.search_path)?.id)
}

/// The sequences that the rows of a change draw from.
pub(super) fn drawn_sequences(
    binder: &Binder<'_>,
    change: &TableModification,
) -> Vec<Option<ObjectId>> {
    let mut drawn = Vec::from_iter(change.numbered.iter().map(|(_, sequence)| Some(*sequence)));
    let mut note = |part: &Expr| {
        drawn.extend(arguments(part, WRITERS).map(|given| sequence_of(binder, given)));
    };
    change.values.iter().for_each(|value| plans::visit(value, &mut note));
    plans::visit_plan(&change.plan, &mut note);
    drawn
}

/// Whether a list may read the last number of one of those.
pub(super) fn reads_drawn(
    binder: &Binder<'_>,
    drawn: &[Option<ObjectId>],
    items: &[(String, TypedExpr)],
) -> bool {
    let is_drawn = |read: Option<ObjectId>| {
        drawn.iter().any(|one| one.zip(read).is_none_or(|(one, read)| one == read))
    };
    let reads = |part: &Expr| {
        arguments(part, READERS).is_some_and(|given| is_drawn(sequence_of(binder, given)))
    };
    !drawn.is_empty() && items.iter().any(|(_, value)| value.expr.has(reads))
}

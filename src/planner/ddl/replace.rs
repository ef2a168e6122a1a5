//! CREATE OR REPLACE of an existing view, materialized view, source or sink.

use crate::statements::bind_checked;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::statement::{
    BoundStatement, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};

pub(crate) fn bind_replace(
    binder: &Binder<'_>,
    kind: RelationKind,
    existing: &Relation,
) -> Result<BoundStatement> {
    if existing.kind() != kind {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a {}", existing.name, kind.name()),
        ));
    }
    let relations = binder.context.catalog.with_dependents([existing.id]);
    // Bind the new definition first, so that errors are reported before any work starts.
    match bind_checked(&binder.in_catalog(&catalog_without(binder.context.catalog, &relations)))? {
        incomplete @ BoundStatement::FindColumns { .. } => return Ok(incomplete),
        BoundStatement::CreateRelation(new) if existing.is_cdc() || new.relation.is_cdc() => {
            return Err(Error::unsupported(
                "CREATE OR REPLACE is not supported for change data capture",
            )
            .with_hint("Use ALTER SOURCE ... SET."));
        }
        _ => {}
    }
    let replace = ReplaceRelations {
        relations,
        successor: ReplacementDefinition::Statement(Box::new(binder.parsed.clone())),
    };
    Ok(DdlStatement::new(
        format!("CREATE {}", kind.name().to_uppercase()),
        vec![DdlStep::Replace(Box::new(replace))],
    )
    .into())
}

/// A copy of the catalog without these relations.
pub fn catalog_without(catalog: &Catalog, relations: &[ObjectId]) -> Catalog {
    let mut staged = catalog.clone();
    staged.relations.retain(|id, _| !relations.contains(id));
    staged
}

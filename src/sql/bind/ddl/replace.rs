//! CREATE OR REPLACE of an existing view or materialized view. The new view and its dependents are built, then swapped in.

use super::create;
use crate::bind::Binder;
use crate::parse::CreateViewTree;
use crate::statement::{BoundStatement, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition};
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::BTreeSet;

pub(crate) fn bind_replace(binder: &Binder<'_>, tree: &CreateViewTree, existing: &Relation) -> Result<BoundStatement> {
    let kind = if tree.materialized { RelationKind::MaterializedView } else { RelationKind::View };
    if existing.kind != kind {
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is not a {}", existing.name, kind.name())));
    }
    if !tree.materialized {
        create::check_kept_columns(binder, tree, existing)?;
    }
    let relations = rebuilt_with(binder, existing, "replace")?;
    // Bind the new definition first, so that errors are reported before any work starts.
    binder.in_catalog(&catalog_without(binder.context.catalog, &relations)).bind()?;
    let replace = ReplaceRelations { relations, successor: ReplacementDefinition::View(Box::new(binder.parsed.clone())) };
    Ok(DdlStatement::new(format!("CREATE {}", kind.name().to_uppercase()), vec![DdlStep::Replace(Box::new(replace))]).into())
}

/// A relation and the dependents that are rebuilt with it.
pub(super) fn rebuilt_with(binder: &Binder<'_>, existing: &Relation, verb: &str) -> Result<Vec<ObjectId>> {
    let all = with_transitive_dependents(binder.context.catalog, existing.id);
    for reader in all.iter().filter_map(|id| binder.context.catalog.relations.get(id)) {
        if matches!(reader.kind, RelationKind::Sink | RelationKind::Function) {
            let message =
                format!("cannot {verb} {} {}: {} {} reads it", existing.kind.name(), existing.name, reader.kind.name(), reader.name);
            let hint = "The sink would deliver all rows again. Drop it first, then create it again.";
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint(hint));
        }
    }
    Ok(all)
}

/// A relation and its transitive dependents, in creation order.
pub fn with_transitive_dependents(catalog: &Catalog, id: ObjectId) -> Vec<ObjectId> {
    let mut found = BTreeSet::from([id]);
    // A dependent has a larger ID than its dependencies.
    for relation in catalog.relations.range(id..).map(|(_, relation)| relation) {
        if relation.depends_on.iter().any(|on| found.contains(on)) {
            found.insert(relation.id);
        }
    }
    found.into_iter().collect()
}

/// A copy of the catalog without these relations.
pub fn catalog_without(catalog: &Catalog, relations: &[ObjectId]) -> Catalog {
    let mut staged = catalog.clone();
    staged.relations.retain(|id, _| !relations.contains(id));
    staged
}

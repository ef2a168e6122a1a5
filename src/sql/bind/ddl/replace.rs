//! CREATE OR REPLACE VIEW and MATERIALIZED VIEW of one that is there. The new one is made beside the old one, with all that reads it, and then they change places.

use super::create;
use crate::bind::Binder;
use crate::parse::CreateViewTree;
use crate::statement::{Bound, Replace};
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::BTreeSet;

pub(crate) fn bind_replace(binder: &Binder<'_>, tree: &CreateViewTree, existing: &Relation) -> Result<Bound> {
    let kind = if tree.materialized { RelationKind::MaterializedView } else { RelationKind::View };
    if existing.kind != kind {
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is not a {}", existing.name, kind.name())));
    }
    if !tree.materialized {
        create::check_kept_columns(binder, tree, existing)?;
    }
    let with_readers = with_readers(binder.context.catalog, existing.id);
    for reader in with_readers.iter().filter_map(|id| binder.context.catalog.relations.get(id)) {
        if matches!(reader.kind, RelationKind::Sink | RelationKind::Function) {
            let message = format!("cannot replace {} {}: {} {} reads it", kind.name(), existing.name, reader.kind.name(), reader.name);
            let hint = "A sink would be told everything again. Drop it first, then create it anew.";
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint(hint));
        }
    }
    let statement = super::steps::without_replace(&binder.parsed.text)?;
    // What is wrong with it is said before anything begins.
    let staged = without(binder.context.catalog, &with_readers);
    let again = crate::parse::parse(&binder.parsed.text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    crate::bind(&again, &crate::statement::BindContext { catalog: &staged, ..binder.context }, &[])?;
    Ok(Bound::Replace(Box::new(Replace { statement: Some(statement), relations: with_readers, kind })))
}

/// A relation and all that reads it, in the order in which they were made.
pub fn with_readers(catalog: &Catalog, id: ObjectId) -> Vec<ObjectId> {
    let mut found = BTreeSet::from([id]);
    // Who reads another has a larger number.
    for relation in catalog.relations.range(id..).map(|(_, relation)| relation) {
        if relation.depends_on.iter().any(|on| found.contains(on)) {
            found.insert(relation.id);
        }
    }
    found.into_iter().collect()
}

/// The catalog as if these were not there.
pub fn without(catalog: &Catalog, relations: &[ObjectId]) -> Catalog {
    let mut staged = catalog.clone();
    staged.relations.retain(|id, _| !relations.contains(id));
    staged
}

//! What a relation's definition refers to, and the order of relations that depend on each other.

use super::{Catalog, Relation};
use crate::database::split_schema;
use eddyline_types::ObjectId;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// An object under the names that it had when a definition was bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundInput {
    pub id: ObjectId,
    /// Without the database.
    pub schema: String,
    /// For a function, the name that it is called by.
    pub name: String,
    /// The names and positions of the columns that `*` stood for.
    pub columns: Vec<(String, usize)>,
}

impl BoundInput {
    /// A relation as it is now, or with its columns as they were when `reader` was created.
    pub fn of(input: &Relation, reader: Option<ObjectId>) -> Self {
        let visible = input.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
        BoundInput {
            id: input.id,
            schema: split_schema(&input.schema_name).1.to_owned(),
            name: input.function().map_or(&input.name, |function| &function.name).clone(),
            columns: visible
                .filter_map(|(position, column)| {
                    Some((column.name_for(reader)?.to_owned(), position))
                })
                .collect(),
        }
    }
}

impl Catalog {
    /// The bound inputs of a relation. Before codec version 19 they are not stored, and follow from
    /// its dependencies.
    pub fn inputs_of<'r>(&self, relation: &'r Relation) -> Cow<'r, [BoundInput]> {
        if !relation.inputs.is_empty() {
            return Cow::Borrowed(&relation.inputs);
        }
        // A relation that is being created has no ID yet.
        let reader = Some(relation.id).filter(|id| id.0 > 0);
        let inputs = relation
            .depends_on
            .iter()
            .filter_map(|id| self.relations.get(id))
            .filter(|input| input.index().is_none());
        inputs.map(|input| BoundInput::of(input, reader)).collect()
    }

    /// Migrates to codec version 19.
    pub fn store_bound_inputs(&mut self) {
        let before = self.clone();
        self.relations.update_where(
            |relation| relation.query().is_some(),
            |relation| relation.inputs = before.inputs_of(relation).into_owned(),
        );
    }

    /// Relations and their transitive inputs.
    pub fn with_inputs(&self, roots: &[ObjectId]) -> BTreeSet<ObjectId> {
        let mut found = BTreeSet::from_iter(roots.iter().copied());
        let mut open = roots.to_vec();
        while let Some(id) = open.pop() {
            open.extend(
                self.relations
                    .get(&id)
                    .into_iter()
                    .flat_map(|relation| &relation.depends_on)
                    .filter(|id| found.insert(**id)),
            );
        }
        found
    }

    /// Relations and their transitive dependents, each after those that it depends on.
    pub fn with_dependents(&self, roots: impl IntoIterator<Item = ObjectId>) -> Vec<ObjectId> {
        let mut found = BTreeSet::new();
        let mut open = Vec::from_iter(roots);
        while let Some(id) = open.pop() {
            if found.insert(id) {
                open.extend(self.dependents(id).map(|dependent| dependent.id));
            }
        }
        let inputs =
            |id: &ObjectId| self.relations.get(id).map_or(&[][..], |relation| &relation.depends_on);
        let mut order = Vec::new();
        while let Some(first) = found.pop_first() {
            let mut path = vec![first];
            while let Some(last) = path.last() {
                match inputs(last).iter().find_map(|input| found.take(input)) {
                    Some(input) => path.push(input),
                    None => order.extend(path.pop()),
                }
            }
        }
        order
    }
}

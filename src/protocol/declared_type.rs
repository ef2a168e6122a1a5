//! What a column's declared type says beyond its Arrow type: enum labels, the fields of a composite
//! type, a precision.
//!
//! Each column has a copy of its type's definition, so writers and the binder need no lookup. The
//! type itself is a relation with one hidden column.

use crate::codec::since;
use crate::{Catalog, ColumnDef, Fragment, FragmentHead};
use eddyline_types::sql_types::{self};
use eddyline_types::{ObjectId, SqlType};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// For an array, this describes the elements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredType {
    /// Set for a type of CREATE TYPE.
    pub id: Option<ObjectId>,
    /// That type's name as SQL, with its schema unless that is the default one.
    pub name: String,
    /// The labels of an enum, in order.
    pub labels: Option<Vec<String>>,
    /// The fields of a composite type.
    pub fields: Vec<ColumnDef>,
    /// Fractional digits of the seconds, if fewer than 6.
    pub precision: Option<u8>,
    /// The length of a `vector(n)` or `halfvec(n)`.
    #[serde(deserialize_with = "since::<16, _, _>")]
    pub dimensions: Option<u16>,
}

impl DeclaredType {
    /// The number in brackets behind the name of a time or vector type.
    pub fn modifier(&self) -> Option<i32> {
        self.precision.map(i32::from).or(self.dimensions.map(i32::from))
    }

    /// Whether a test holds for the type or that of a field at any depth.
    pub fn has(&self, test: &dyn Fn(&DeclaredType) -> bool) -> bool {
        test(self)
            || self.fields.iter().flat_map(|field| &field.ty.declared).any(|inner| inner.has(test))
    }

    /// Whether it is or contains an enum.
    pub fn has_enum(&self) -> bool {
        self.has(&|declared| declared.labels.is_some())
    }
}

fn set_labels(columns: &mut [ColumnDef], id: Option<ObjectId>, labels: &[String]) {
    for declared in columns.iter_mut().flat_map(|column| &mut column.ty.declared).map(Arc::make_mut)
    {
        if declared.id == id {
            declared.labels = Some(labels.to_vec());
        }
        set_labels(&mut declared.fields, id, labels);
    }
}

fn has_text_view(relation: &crate::Relation) -> bool {
    relation.columns.iter().any(|column| column.ty.data_type == sql_types::JSON)
}

impl Catalog {
    /// Whether a column has the layout of `json`.
    pub fn has_text_views(&self) -> bool {
        self.relations.values().any(|relation| has_text_view(relation))
    }

    /// Before codec 21 such a column is text: release 7d7718c stored the results of `md5`, `left`
    /// and others that way.
    pub fn label_text_views(&mut self) {
        self.relations.update_where(has_text_view, |relation| {
            let columns = relation.columns.iter_mut();
            columns
                .filter(|column| column.ty.data_type == sql_types::JSON)
                .for_each(|column| column.ty.scalar_type = Some(SqlType::Text));
        });
    }

    /// The labels of an enum type.
    pub fn labels(&self, id: ObjectId) -> Option<&Vec<String>> {
        self.relations
            .get(&id)?
            .columns
            .first()
            .filter(|of| of.ty.domain.is_none())?
            .ty
            .declared
            .as_ref()?
            .labels
            .as_ref()
    }

    /// Sets the labels of an enum type and of all columns of that type.
    pub fn set_labels(&mut self, id: ObjectId, labels: &[String]) {
        let uses_type = |r: &crate::Relation| {
            r.id == id || r.columns.iter().any(|column| column.ty.uses_type(id))
        };
        self.relations.update_where(uses_type, |relation| {
            // The type's own column was made before it had an id.
            let wanted = Some(id).filter(|id| *id != relation.id);
            set_labels(&mut relation.columns, wanted, labels);
            relation
                .spec_mut()
                .into_iter()
                .for_each(|spec| set_labels(&mut spec.columns, wanted, labels));
        });
        let reads = |fragment: &Fragment| matches!(&fragment.head, FragmentHead::Source { spec, .. } if spec.columns.iter().any(|c| c.ty.uses_type(id)));
        self.jobs.update_where(
            |job| job.graph.fragments.iter().any(reads),
            |job| {
                for fragment in &mut Arc::make_mut(&mut Arc::make_mut(job).graph).fragments {
                    if let FragmentHead::Source { spec, .. } = &mut fragment.head {
                        set_labels(&mut spec.columns, Some(id), labels);
                    }
                }
            },
        );
    }

    /// Whether the columns' copies of their types are those in the catalog.
    pub fn has_types_of(&self, columns: &[ColumnDef]) -> bool {
        let is_stale =
            |copy: &DeclaredType| copy.id.is_some_and(|id| self.labels(id) != copy.labels.as_ref());
        !columns
            .iter()
            .flat_map(|column| &column.ty.declared)
            .any(|declared| declared.has(&is_stale))
            && columns
                .iter()
                .flat_map(|column| column.ty.user_types())
                .all(|id| self.relations.contains_key(&id))
    }
}

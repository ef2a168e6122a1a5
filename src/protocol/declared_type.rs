//! What a column's declared type says beyond its Arrow type: enum labels, the fields of a composite
//! type, a precision.
//!
//! Each column has a copy of its type's definition, so writers and the binder need no lookup. The
//! type itself is a relation with one hidden column.

use crate::codec::since;
use crate::{Catalog, ColumnDef, Fragment, FragmentHead, TextLength};
use arrow::datatypes::DataType;
use eddyline_types::sql_types::{self, UserType};
use eddyline_types::{Error, ObjectId, Result, SqlState, SqlType};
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
            || self.fields.iter().flat_map(|field| &field.declared).any(|inner| inner.has(test))
    }

    /// Whether it is or contains an enum.
    pub fn has_enum(&self) -> bool {
        self.has(&|declared| declared.labels.is_some())
    }
}

impl TextLength {
    /// A text as the column stores it: only blanks may be cut off. Error: 22001.
    pub fn fit(self, text: &str) -> Result<&str> {
        let text = if self.blanks_ignored { text.trim_end_matches(' ') } else { text };
        let Some((end, _)) = text.char_indices().nth(self.chars as usize) else { return Ok(text) };
        if text[end..].bytes().all(|b| b == b' ') {
            return Ok(&text[..end]);
        }
        Err(Error::user(
            SqlState::STRING_TRUNCATION,
            format!("value too long for type {}({})", self.type_name(), self.chars),
        ))
    }
}

impl ColumnDef {
    /// A column with only this one's type.
    pub fn with_same_type(&self, name: &str) -> ColumnDef {
        ColumnDef {
            length: self.length,
            declared: self.declared.clone(),
            scalar_type: self.scalar_type.clone(),
            domain: self.domain.clone(),
            has_canonical_keys: self.has_canonical_keys,
            ..ColumnDef::new(name, self.data_type.clone())
        }
    }

    /// Its type as it was declared.
    pub fn sql_type(&self) -> SqlType {
        self.refined(SqlType::of(&self.data_type))
    }

    fn refined(&self, stored: SqlType) -> SqlType {
        let describes = |scalar: &&SqlType| {
            matches!(
                (scalar, &stored),
                (SqlType::Numeric(None), SqlType::Numeric(_))
                    | (SqlType::Json, SqlType::Jsonb)
                    | (SqlType::Text, SqlType::Json)
            ) || scalar.storage().is_ok_and(|of| SqlType::of(&of) == stored)
        };
        if let Some(scalar) = self.scalar_type.as_ref().filter(describes) {
            return scalar.clone();
        }
        let user_type = |of: &DeclaredType| Some(UserType { id: of.id?, name: of.name.clone() });
        match (stored, self.declared.as_deref(), self.length) {
            (SqlType::Array(element), ..) => self.refined(*element).array(),
            (SqlType::Text, Some(of), _) if of.labels.is_some() => {
                user_type(of).map_or(SqlType::Text, SqlType::Enum)
            }
            (SqlType::Text, _, Some(TextLength { chars, blanks_ignored: true })) => {
                SqlType::Char(Some(chars))
            }
            (SqlType::Text, _, Some(length)) => SqlType::Varchar(Some(length.chars)),
            (SqlType::Time(_), Some(of), _) => SqlType::Time(of.precision),
            (SqlType::TimeTz(_), Some(of), _) => SqlType::TimeTz(of.precision),
            (SqlType::Timestamp(_), Some(of), _) => SqlType::Timestamp(of.precision),
            (SqlType::Timestamptz(_), Some(of), _) => SqlType::Timestamptz(of.precision),
            (SqlType::Interval(_), Some(of), _) => SqlType::Interval(of.precision),
            (SqlType::Vector(_), Some(of), _) => SqlType::Vector(of.dimensions),
            (SqlType::HalfVector(_), Some(of), _) => SqlType::HalfVector(of.dimensions),
            (SqlType::Composite(_, fields), Some(of), _) if fields.len() == of.fields.len() => {
                // A union with a row may have widened a field.
                let is_same = fields
                    .iter()
                    .zip(&of.fields)
                    .all(|((_, stored), field)| stored.oid() == sql_types::oid(&field.data_type));
                let fields = fields
                    .into_iter()
                    .zip(&of.fields)
                    .map(|((name, stored), field)| (name, field.refined(stored)));
                SqlType::Composite(user_type(of).filter(|_| is_same), fields.collect())
            }
            (stored, ..) => stored,
        }
    }

    /// The name of its type in REST and in messages, where all strings are `text`.
    pub fn type_name(&self) -> String {
        match self.declared.as_ref().filter(|declared| declared.id.is_some()) {
            Some(named) => format!(
                "{}{}",
                named.name,
                if matches!(self.data_type, DataType::List(_)) { "[]" } else { "" }
            ),
            None => match self.dimensions() {
                Some(_) => self.sql_type().to_string(),
                None => sql_types::sql_name(&self.data_type),
            },
        }
    }

    /// The precision and scale of its numbers, if their Arrow type does not enforce them.
    pub fn numeric_modifier(&self) -> Option<(u16, i16)> {
        let Some(scalar @ SqlType::Numeric(modifier)) = &self.scalar_type else { return None };
        modifier.filter(|_| scalar.storage().is_ok_and(|of| of == sql_types::NUMERIC))
    }

    /// A captured column without the length or precision that it shows for its source, and does not
    /// enforce.
    pub fn without_shown_type(&self) -> ColumnDef {
        use SqlType as S;
        let is_shown = |of: &SqlType| {
            self.length.is_none()
                && matches!(
                    of,
                    S::Varchar(_)
                        | S::Time(_)
                        | S::TimeTz(_)
                        | S::Timestamp(_)
                        | S::Timestamptz(_)
                        | S::Interval(_)
                        | S::QualifiedInterval(..)
                )
        };
        ColumnDef {
            scalar_type: self.scalar_type.clone().filter(|of| !is_shown(of)),
            ..self.clone()
        }
    }

    pub fn interval_fields(&self) -> Option<sql_types::IntervalFields> {
        if let Some(SqlType::QualifiedInterval(fields, _)) = self.scalar_type {
            Some(fields)
        } else {
            None
        }
    }

    /// The declared length of its vectors.
    pub fn dimensions(&self) -> Option<u16> {
        self.declared.as_ref()?.dimensions
    }

    /// The length of a `char(n)` or `varchar(n)` column. In an array, `length` limits the elements.
    pub fn text_length(&self) -> Option<TextLength> {
        self.length.filter(|_| self.data_type == DataType::Utf8)
    }

    /// The user-defined types that its type is or contains.
    pub fn user_types(&self) -> Vec<ObjectId> {
        let domains = self
            .domain
            .iter()
            .flat_map(|domain| domain.lineage())
            .map(|domain| domain.of.id)
            .filter(|id| id.0 > 0);
        let fields = self
            .declared
            .iter()
            .flat_map(|declared| &declared.fields)
            .flat_map(ColumnDef::user_types);
        domains
            .chain(self.declared.iter().filter_map(|declared| declared.id))
            .chain(fields)
            .collect()
    }

    pub fn uses_type(&self, id: ObjectId) -> bool {
        self.user_types().contains(&id)
    }
}

fn set_labels(columns: &mut [ColumnDef], id: Option<ObjectId>, labels: &[String]) {
    for declared in columns.iter_mut().flat_map(|column| &mut column.declared).map(Arc::make_mut) {
        if declared.id == id {
            declared.labels = Some(labels.to_vec());
        }
        set_labels(&mut declared.fields, id, labels);
    }
}

fn has_text_view(relation: &crate::Relation) -> bool {
    relation.columns.iter().any(|column| column.data_type == sql_types::JSON)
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
                .filter(|column| column.data_type == sql_types::JSON)
                .for_each(|column| column.scalar_type = Some(SqlType::Text));
        });
    }

    /// The labels of an enum type.
    pub fn labels(&self, id: ObjectId) -> Option<&Vec<String>> {
        self.relations
            .get(&id)?
            .columns
            .first()
            .filter(|of| of.domain.is_none())?
            .declared
            .as_ref()?
            .labels
            .as_ref()
    }

    /// Sets the labels of an enum type and of all columns of that type.
    pub fn set_labels(&mut self, id: ObjectId, labels: &[String]) {
        let uses_type =
            |r: &crate::Relation| r.id == id || r.columns.iter().any(|column| column.uses_type(id));
        self.relations.update_where(uses_type, |relation| {
            // The type's own column was made before it had an id.
            let wanted = Some(id).filter(|id| *id != relation.id);
            set_labels(&mut relation.columns, wanted, labels);
            relation
                .spec_mut()
                .into_iter()
                .for_each(|spec| set_labels(&mut spec.columns, wanted, labels));
        });
        let reads = |fragment: &Fragment| matches!(&fragment.head, FragmentHead::Source { spec, .. } if spec.columns.iter().any(|c| c.uses_type(id)));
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
        !columns.iter().flat_map(|column| &column.declared).any(|declared| declared.has(&is_stale))
            && columns
                .iter()
                .flat_map(ColumnDef::user_types)
                .all(|id| self.relations.contains_key(&id))
    }
}

//! The type of a column: the storage of its values, and what its declaration adds to that.

use crate::declared_type::DeclaredType;
use crate::domain_type::DomainType;
use crate::{Catalog, Relation, RelationKind};
use arrow::datatypes::DataType;
use eddyline_types::sql_types::{self, TypeIdentity, UnmodifiedType, UserType};
use eddyline_types::{Error, ObjectId, Result, SqlState, SqlType};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// All that makes two columns' types the same. Copy it as a whole; [`ColumnType::sql_type`] gives
/// the type as SQL names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnType {
    /// How its values are stored.
    pub data_type: DataType,
    /// The limit of CHAR(n) or VARCHAR(n).
    pub length: Option<TextLength>,
    /// Details of the declared type beyond `data_type` and `length`.
    pub declared: Option<Arc<DeclaredType>>,
    /// The built-in type of its values or elements, where the other fields do not imply it. Read it
    /// through [`ColumnType::sql_type`].
    pub scalar_type: Option<SqlType>,
    /// The domain of its values or elements. The other fields describe the base type.
    pub domain: Option<Arc<DomainType>>,
    /// In the relation's key, equal values such as `1.0` and `1.00` are one. Columns of earlier
    /// releases tell them apart.
    pub has_canonical_keys: bool,
}

impl ColumnType {
    /// The default type of values of an Arrow type.
    pub fn new(data_type: DataType) -> Self {
        ColumnType {
            data_type,
            length: None,
            declared: None,
            scalar_type: None,
            domain: None,
            has_canonical_keys: false,
        }
    }

    /// The same declaration over other storage, such as that of an array's elements.
    pub fn stored_as(&self, data_type: DataType) -> Self {
        ColumnType { data_type, ..self.clone() }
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
                let is_same = fields.iter().zip(&of.fields).all(|((_, stored), field)| {
                    stored.oid() == sql_types::oid(&field.ty.data_type)
                });
                let fields = fields
                    .into_iter()
                    .zip(&of.fields)
                    .map(|((name, stored), field)| (name, field.ty.refined(stored)));
                SqlType::Composite(user_type(of).filter(|_| is_same), fields.collect())
            }
            (stored, ..) => stored,
        }
    }

    /// The type of an array of such values.
    pub fn array(self) -> Self {
        let length = self.length.map(|length| TextLength { blanks_ignored: false, ..length });
        ColumnType { data_type: DataType::new_list(self.data_type, true), length, ..self }
    }

    /// The identity of its type, or of its domain's base type.
    pub fn base_identity(&self) -> TypeIdentity {
        match self.declared.as_ref().and_then(|declared| declared.id) {
            Some(id) => TypeIdentity::User(id),
            None if matches!(self.sql_type().element(), SqlType::Char(_)) => TypeIdentity::Char,
            None => TypeIdentity::Storage,
        }
    }

    /// As a function's signature has it. [`Catalog::column_type`] is the inverse.
    pub fn unmodified(&self) -> UnmodifiedType {
        let domain = self.domain.as_ref().map(|domain| TypeIdentity::User(domain.of.id));
        UnmodifiedType::new(&self.data_type, domain.unwrap_or_else(|| self.base_identity()))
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

    /// A captured type without the length or precision that it shows for its source, and does not
    /// enforce.
    pub fn without_shown_type(&self) -> Self {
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
        ColumnType {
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
            .flat_map(|field| field.ty.user_types());
        domains
            .chain(self.declared.iter().filter_map(|declared| declared.id))
            .chain(fields)
            .collect()
    }

    pub fn uses_type(&self, id: ObjectId) -> bool {
        self.user_types().contains(&id)
    }
}

impl Relation {
    /// The type that CREATE TYPE or CREATE DOMAIN has defined.
    pub fn defined_type(&self) -> Option<ColumnType> {
        let mut ty = self.columns.first().filter(|_| self.kind() == RelationKind::Type)?.ty.clone();
        match &mut ty.domain {
            Some(domain) => Arc::make_mut(domain).of.id = self.id,
            None => Arc::make_mut(ty.declared.get_or_insert_default()).id = Some(self.id),
        }
        Some(ty)
    }
}

fn array_depth(of: &DataType) -> usize {
    if let DataType::List(element) = of { 1 + array_depth(element.data_type()) } else { 0 }
}

impl Catalog {
    /// A type with the present labels, fields and constraints of its definition.
    pub fn column_type(&self, of: &UnmodifiedType) -> Result<ColumnType> {
        let plain = ColumnType::new(of.storage.clone());
        let id = match of.identity {
            TypeIdentity::Storage => return Ok(plain),
            TypeIdentity::Char => {
                return Ok(ColumnType { scalar_type: Some(SqlType::Char(None)), ..plain });
            }
            TypeIdentity::User(id) => id,
        };
        let defined = self.relations.get(&id).and_then(|relation| relation.defined_type());
        let defined = defined.ok_or_else(|| {
            Error::user(SqlState::UNDEFINED_OBJECT, format!("type {id} does not exist"))
        })?;
        let levels = array_depth(&defined.data_type)..array_depth(&of.storage);
        Ok(levels.fold(defined, |element, _| element.array()))
    }

    /// The name of a user-defined type or of its array, with the schema.
    pub fn user_type_name(&self, of: &UnmodifiedType) -> Option<String> {
        let TypeIdentity::User(id) = of.identity else { return None };
        let relation = self.relations.get(&id)?;
        let levels = array_depth(&relation.defined_type()?.data_type)..array_depth(&of.storage);
        let [schema, name] = [&relation.schema_name, &relation.name]
            .map(|name| eddyline_types::identifier::quote_ident(name));
        Some(format!("{schema}.{name}{}", "[]".repeat(levels.len())))
    }
}

/// The length of CHAR(n) and VARCHAR(n).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextLength {
    /// Maximum number of characters.
    pub chars: u32,
    /// CHAR: trailing spaces are insignificant.
    pub blanks_ignored: bool,
}

impl TextLength {
    /// The name of the type without its length.
    pub fn type_name(self) -> &'static str {
        if self.blanks_ignored { "character" } else { "character varying" }
    }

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

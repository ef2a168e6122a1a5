//! Declared types: built-in types with their modifiers, user-defined types, STRUCT and MAP.

use super::names::{path, quoted};
use super::query::refuse;
use super::{Binder, parse_stored_expr, types};
use crate::parse::nested_types::SEPARATOR;
use arrow::datatypes::{DataType, Field};
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::{ColumnDef, RelationKind, TextLength};
use eddyline_types::{Error, Result, SqlState, SqlType, map, sql_types, vector};
use sqlparser::ast::{self, ArrayElemTypeDef, DataType as Sql};
use std::sync::Arc;

/// Levels of fields and elements in one type. Stored plans and files nest several messages for
/// each.
const MAX_DEPTH: usize = 12;
/// Fields at all levels. A type that uses another one twice doubles its size.
const MAX_FIELDS: usize = 10_000;

fn too_complex() -> Error {
    Error::user(
        SqlState::LIMIT_EXCEEDED,
        format!("a type can have at most {MAX_DEPTH} levels and {MAX_FIELDS} fields"),
    )
}

fn fits(data_type: &DataType, depth: usize, budget: &mut std::ops::Range<usize>) -> bool {
    match data_type {
        _ if depth > MAX_DEPTH || budget.next().is_none() => false,
        DataType::List(element) => fits(element.data_type(), depth + 1, budget),
        DataType::Struct(fields) => {
            fields.iter().all(|field| fits(field.data_type(), depth + 1, budget))
        }
        _ => true,
    }
}

/// An unnamed column of an anonymous composite type.
pub fn composite(fields: Vec<ColumnDef>) -> Result<ColumnDef> {
    refuse(&[(fields.is_empty(), "a type without fields")])?;
    let data_type = DataType::Struct(
        fields.iter().map(|field| Field::new(&field.name, field.data_type.clone(), true)).collect(),
    );
    if !fits(&data_type, 0, &mut (0..MAX_FIELDS)) {
        return Err(too_complex());
    }
    let mut names = std::collections::BTreeSet::new();
    if let Some(twice) = fields.iter().find(|field| !names.insert(&field.name)) {
        return Err(Error::user(
            SqlState::DUPLICATE_COLUMN,
            format!("column \"{}\" specified more than once", twice.name),
        ));
    }
    Ok(ColumnDef {
        declared: Some(Arc::new(DeclaredType { fields, ..DeclaredType::default() })),
        ..ColumnDef::new("", data_type)
    })
}

impl Binder<'_> {
    /// A nullable column of a type.
    pub fn declared_type(&self, name: &str, sql: &Sql) -> Result<ColumnDef> {
        let column = self.type_at(sql, 0)?;
        let has_canonical_keys = eddyline_types::key::has_variants(&column.data_type);
        Ok(ColumnDef { name: name.to_owned(), has_canonical_keys, ..column })
    }

    fn type_at(&self, sql: &Sql, depth: usize) -> Result<ColumnDef> {
        let column = self.stored_type(sql, depth)?;
        let is_lost = |written: &SqlType| {
            if let SqlType::QualifiedInterval(..) = written.element() {
                return true;
            }
            column.declared.is_none() && *written != column.sql_type()
        };
        let lost =
            types::builtin_type(sql).ok().filter(is_lost).map(|written| written.element().clone());
        Ok(ColumnDef { scalar_type: lost.or(column.scalar_type), ..column })
    }

    fn stored_type(&self, sql: &Sql, depth: usize) -> Result<ColumnDef> {
        match (sql, types::arrow_type(sql)) {
            _ if depth > MAX_DEPTH => Err(too_complex()),
            (
                Sql::Array(
                    ArrayElemTypeDef::AngleBracket(inner)
                    | ArrayElemTypeDef::SquareBracket(inner, _),
                ),
                _,
            ) => {
                let element = self.type_at(inner, depth + 1)?;
                let length =
                    element.length.map(|length| TextLength { blanks_ignored: false, ..length });
                Ok(ColumnDef {
                    data_type: DataType::new_list(element.data_type, true),
                    length,
                    ..element
                })
            }
            (Sql::Custom(name, modifiers), Ok(of)) if vector::is_vector(&of) => {
                match types::dimensions(vector::precision(&of), modifiers)? {
                    // A user's type of this name comes first.
                    None => Ok(self.user_type(name)?.unwrap_or_else(|| ColumnDef::new("", of))),
                    dimensions => Ok(ColumnDef {
                        declared: Some(Arc::new(DeclaredType {
                            dimensions,
                            ..DeclaredType::default()
                        })),
                        ..ColumnDef::new("", of)
                    }),
                }
            }
            (Sql::Custom(name, modifiers), Err(unknown)) if modifiers.is_empty() => {
                match path(name)?[0].strip_prefix(SEPARATOR) {
                    Some(parts) => {
                        self.nested_type(&parts.split(SEPARATOR).collect::<Vec<_>>(), depth)
                    }
                    None => self.named_type(name)?.ok_or(unknown),
                }
            }
            (
                Sql::Timestamp(Some(digits @ ..6), _)
                | Sql::Time(Some(digits @ ..6), _)
                | Sql::Interval { precision: Some(digits @ ..6), .. },
                of,
            ) => {
                let declared =
                    DeclaredType { precision: Some(*digits as u8), ..DeclaredType::default() };
                Ok(ColumnDef { declared: Some(Arc::new(declared)), ..ColumnDef::new("", of?) })
            }
            (_, of) => {
                Ok(ColumnDef { length: types::text_length(sql)?, ..ColumnDef::new("", of?) })
            }
        }
    }

    fn nested_type(&self, parts: &[&str], depth: usize) -> Result<ColumnDef> {
        let part =
            |name: &str, text: &str| match parse_stored_expr(&format!("CAST(NULL AS {text})")) {
                Ok(ast::Expr::Cast { data_type, array: false, .. }) => {
                    Ok(ColumnDef { name: name.to_owned(), ..self.type_at(&data_type, depth + 1)? })
                }
                _ => Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    format!("invalid type name \"{}\"", text.trim()),
                )),
            };
        match parts {
            ["struct", fields @ ..] => composite(
                fields
                    .chunks_exact(2)
                    .map(|field| part(field[0], field[1]))
                    .collect::<Result<_>>()?,
            ),
            ["map", key, value] => {
                let (key, value) = (part("key", key)?, part("value", value)?);
                let pair = composite(vec![key.clone(), value.clone()])?.declared;
                refuse(&[(pair.as_ref().is_some_and(|pair| pair.has_enum()), "an enum in a map")])?;
                Ok(ColumnDef {
                    declared: pair,
                    ..ColumnDef::new("", map::of(key.data_type, value.data_type)?)
                })
            }
            _ => Err(Error::user(SqlState::SYNTAX_ERROR, "MAP takes a key type and a value type")),
        }
    }

    fn user_type(&self, name: &ast::ObjectName) -> Result<Option<ColumnDef>> {
        let is_type = self
            .find(&self.qualified(name)?)
            .is_some_and(|relation| relation.kind() == RelationKind::Type);
        if is_type { self.named_type(name) } else { Ok(None) }
    }

    /// A type of CREATE TYPE, or the row type of a table or view.
    fn named_type(&self, name: &ast::ObjectName) -> Result<Option<ColumnDef>> {
        if self.find(&self.qualified(name)?).is_none_or(|relation| relation.columns.is_empty()) {
            return Ok(None);
        }
        let relation = self.relation(name)?;
        if relation.kind() != RelationKind::Type {
            refuse(&[(self.for_view, "the row type of a table in a view")])
                .map_err(|e| e.with_hint("Use CREATE TYPE."))?;
            return composite(
                relation
                    .columns
                    .iter()
                    .filter(|column| !column.hidden)
                    .map(|column| column.with_same_type(&column.name))
                    .collect(),
            )
            .map(Some);
        }
        self.reads.borrow_mut().insert(relation.id);
        let mut column = relation.columns[0].with_same_type("");
        match &mut column.domain {
            Some(domain) => Arc::make_mut(domain).of.id = relation.id,
            None => Arc::make_mut(column.declared.get_or_insert_default()).id = Some(relation.id),
        }
        Ok(Some(column))
    }

    /// The SQL from which [`Binder::declared_type`] gives a type back, without text lengths.
    pub fn type_text(&self, data_type: &DataType, declared: Option<&DeclaredType>) -> String {
        let named = declared.and_then(|declared| self.context.catalog.relations.get(&declared.id?));
        match (data_type, map::parts(data_type), named) {
            (_, Some([key, value]), _) => {
                format!("MAP({}, {})", self.type_text(key, None), self.type_text(value, None))
            }
            (DataType::List(element), ..) => self.type_text(element.data_type(), declared) + "[]",
            (_, _, Some(named)) => {
                format!("{}.{}", quoted(&named.schema_name), quoted(&named.name))
            }
            (DataType::Struct(fields), ..) if sql_types::is_composite(data_type) => {
                let inner = |at: usize| declared?.fields.get(at)?.declared.as_deref();
                let fields = fields.iter().enumerate().map(|(at, f)| {
                    format!("{} {}", quoted(f.name()), self.type_text(f.data_type(), inner(at)))
                });
                format!("STRUCT<{}>", fields.collect::<Vec<_>>().join(", "))
            }
            (DataType::Decimal256(..), ..) => "numeric".into(),
            _ => sql_types::short_name(data_type),
        }
    }
}

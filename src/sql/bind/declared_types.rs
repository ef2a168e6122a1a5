//! Declared types: built-in types with their modifiers, user-defined types, STRUCT and MAP.

use super::names::path;
use super::query::refuse;
use super::{Binder, parse_stored_expr, types};
use crate::parse::nested_types::SEPARATOR;
use arrow::datatypes::{DataType, Field};
use eddyline_protocol::ColumnType;
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::{ColumnDef, RelationKind};
use eddyline_types::{Error, Result, SqlState, SqlType, map, vector};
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

/// An anonymous composite type.
pub fn composite(fields: Vec<ColumnDef>) -> Result<ColumnType> {
    refuse(&[(fields.is_empty(), "a type without fields")])?;
    let data_type = DataType::Struct(
        fields
            .iter()
            .map(|field| Field::new(&field.name, field.ty.data_type.clone(), true))
            .collect(),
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
    Ok(ColumnType {
        declared: Some(Arc::new(DeclaredType { fields, ..DeclaredType::default() })),
        ..ColumnType::new(data_type)
    })
}

impl Binder<'_> {
    /// A nullable column of a type.
    pub fn declared_type(&self, name: &str, sql: &Sql) -> Result<ColumnDef> {
        let ty = self.type_at(sql, 0)?;
        let has_canonical_keys = eddyline_types::key::has_variants(&ty.data_type);
        Ok(ColumnDef::of_type(name, ColumnType { has_canonical_keys, ..ty }))
    }

    fn type_at(&self, sql: &Sql, depth: usize) -> Result<ColumnType> {
        let ty = self.stored_type(sql, depth)?;
        let is_lost = |written: &SqlType| {
            if let SqlType::QualifiedInterval(..) = written.element() {
                return true;
            }
            ty.declared.is_none() && *written != ty.sql_type()
        };
        let lost =
            types::builtin_type(sql).ok().filter(is_lost).map(|written| written.element().clone());
        Ok(ColumnType { scalar_type: lost.or(ty.scalar_type), ..ty })
    }

    fn stored_type(&self, sql: &Sql, depth: usize) -> Result<ColumnType> {
        match (sql, types::arrow_type(sql)) {
            _ if depth > MAX_DEPTH => Err(too_complex()),
            (
                Sql::Array(
                    ArrayElemTypeDef::AngleBracket(inner)
                    | ArrayElemTypeDef::SquareBracket(inner, _)
                    | ArrayElemTypeDef::Qualified(inner, _),
                ),
                _,
            ) => self.type_at(inner, depth + 1).map(ColumnType::array),
            (Sql::Custom(name, modifiers), Ok(of)) if vector::is_vector(&of) => {
                match types::dimensions(vector::precision(&of), modifiers)? {
                    // A user's type of this name comes first.
                    None => Ok(self.user_type(name)?.unwrap_or_else(|| ColumnType::new(of))),
                    dimensions => Ok(ColumnType {
                        declared: Some(Arc::new(DeclaredType {
                            dimensions,
                            ..DeclaredType::default()
                        })),
                        ..ColumnType::new(of)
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
                Ok(ColumnType { declared: Some(Arc::new(declared)), ..ColumnType::new(of?) })
            }
            (_, of) => Ok(ColumnType { length: types::text_length(sql)?, ..ColumnType::new(of?) }),
        }
    }

    fn nested_type(&self, parts: &[&str], depth: usize) -> Result<ColumnType> {
        let part =
            |name: &str, text: &str| match parse_stored_expr(&format!("CAST(NULL AS {text})")) {
                Ok(ast::Expr::Cast { data_type, .. }) => {
                    Ok(ColumnDef::of_type(name, self.type_at(&data_type, depth + 1)?))
                }
                _ => Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    format!("invalid type name \"{}\"", text.trim()),
                )),
            };
        match parts {
            ["struct", fields @ ..] => composite(
                fields
                    .as_chunks()
                    .0
                    .iter()
                    .map(|[name, of]| part(name, of))
                    .collect::<Result<_>>()?,
            ),
            ["map", key, value] => {
                let (key, value) = (part("key", key)?, part("value", value)?);
                let pair = composite(vec![key.clone(), value.clone()])?.declared;
                refuse(&[(pair.as_ref().is_some_and(|pair| pair.has_enum()), "an enum in a map")])?;
                Ok(ColumnType {
                    declared: pair,
                    ..ColumnType::new(map::of(key.ty.data_type, value.ty.data_type)?)
                })
            }
            _ => Err(Error::user(SqlState::SYNTAX_ERROR, "MAP takes a key type and a value type")),
        }
    }

    fn user_type(&self, name: &ast::ObjectName) -> Result<Option<ColumnType>> {
        let is_type = self
            .find(&self.qualified(name)?)
            .is_some_and(|relation| relation.kind() == RelationKind::Type);
        if is_type { self.named_type(name) } else { Ok(None) }
    }

    /// A type of CREATE TYPE, or the row type of a table or view.
    fn named_type(&self, name: &ast::ObjectName) -> Result<Option<ColumnType>> {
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
                    .map(|column| ColumnDef::of_type(&column.name, column.ty.clone()))
                    .collect(),
            )
            .map(Some);
        }
        self.reads.borrow_mut().insert(relation.id);
        Ok(relation.defined_type())
    }
}

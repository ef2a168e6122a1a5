//! Rows and arrays: constructors, field selection, subscripts, and assignment to a part.

use super::value::internal;
use super::{TypeDetail, TypedExpr, null};
use crate::bind::names::folded;
use crate::bind::query::{QueryBinder, refuse, unsupported};
use arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::lit;
use eddyline_expr::{pg_types, registry};
use eddyline_protocol::ColumnDef;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::is_json;
use eddyline_types::sql_types::is_scalar_struct;
use eddyline_types::sql_types::is_text;
use eddyline_types::{Error, Result, SqlState, SqlType, map};
use sqlparser::ast::{AccessExpr, Expr as Sql, Subscript};

fn not_subscriptable(ty: &DataType) -> Error {
    let message = format!(
        "cannot subscript type {} because it does not support subscripting",
        pg_types::name(ty)
    );
    Error::user(SqlState::DATATYPE_MISMATCH, message)
}

fn subscripts_of(chain: &[AccessExpr]) -> Vec<&Subscript> {
    chain
        .iter()
        .map_while(
            |step| if let AccessExpr::Subscript(subscript) = step { Some(subscript) } else { None },
        )
        .collect()
}

/// A row of typed values.
pub(super) fn row_of(items: Vec<(String, TypedExpr)>) -> Result<TypedExpr> {
    let ty = DataType::Struct(
        items.iter().map(|(name, value)| Field::new(name, value.ty.clone(), true)).collect(),
    );
    Ok(TypedExpr::new(
        internal(
            "eddy_row",
            [null(&ty)?]
                .into_iter()
                .chain(items.into_iter().map(|(_, value)| value.expr))
                .collect(),
        ),
        ty,
    ))
}

pub(super) fn field_values(row: &TypedExpr) -> Result<Vec<(String, TypedExpr)>> {
    let (DataType::Struct(fields), false) = (&row.ty, is_scalar_struct(&row.ty)) else {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("type {} is not composite", pg_types::name(&row.ty)),
        ));
    };
    let value = |at: usize, ty: &DataType| {
        let flavor = match &row.flavor {
            TypeDetail::Row(values) => return Ok::<_, Error>(values[at].clone()),
            TypeDetail::Declared(declared) => {
                declared.fields.get(at).map_or(TypeDetail::Plain, TypeDetail::of)
            }
            _ => TypeDetail::Plain,
        };
        Ok(TypedExpr {
            expr: internal("eddy_field", vec![null(ty)?, row.expr.clone(), lit(at as i32)]),
            ty: ty.clone(),
            flavor,
            domain: None,
        })
    };
    fields
        .iter()
        .enumerate()
        .map(|(at, field)| Ok((field.name().clone(), value(at, field.data_type())?)))
        .collect()
}

impl QueryBinder<'_> {
    pub(super) fn row_constructor(&mut self, written: &[Sql]) -> Result<TypedExpr> {
        let values =
            written.iter().map(|field| self.expanded(field)).collect::<Result<Vec<_>>>()?.concat();
        self.row(
            values
                .into_iter()
                .enumerate()
                .map(|(at, (_, value))| (format!("f{}", at + 1), value))
                .collect(),
        )
    }

    pub fn row(&mut self, items: Vec<(String, TypedExpr)>) -> Result<TypedExpr> {
        refuse(&[(items.is_empty(), "a row without fields")])?;
        let typed = items
            .iter()
            .map(|(name, value)| Ok((name.clone(), self.typed(value.clone())?)))
            .collect::<Result<_>>()?;
        Ok(TypedExpr {
            flavor: TypeDetail::Row(items.into_iter().map(|(_, value)| value).collect()),
            ..row_of(typed)?
        })
    }

    pub fn fields(&mut self, row: TypedExpr) -> Result<Vec<(String, TypedExpr)>> {
        field_values(&row)
    }

    /// A field of a JSON object as the input of a column of its name.
    pub fn json_field(&mut self, object: TypedExpr, column: &ColumnDef) -> Result<TypedExpr> {
        let value = self.json_member(object, column)?;
        let value = self.within_length(value, column)?;
        let is_fitted = matches!(value.ty, DataType::Struct(_));
        if is_fitted { Ok(value) } else { self.as_stored(value, column) }
    }

    fn json_member(&mut self, object: TypedExpr, column: &ColumnDef) -> Result<TypedExpr> {
        let to = &column.ty.data_type;
        let key = vec![object, TypedExpr::literal(column.name.as_str())];
        if !is_json(to) && !to.is_nested() || is_scalar_struct(to) {
            return self.call("->>", key).and_then(|text| self.convert(text, to));
        }
        let json = self
            .call("->", key)
            .and_then(|json| self.call("nullif", vec![json, TypedExpr::untyped(Some("null"))]))?;
        let value = match to {
            DataType::Struct(_) => {
                self.populated(TypedExpr::of_type(null(to)?, &column.ty), json)?
            }
            DataType::List(element) if is_json(element.data_type()) => {
                self.call("eddy_jsonb_array_elements", vec![json])?
            }
            DataType::List(element) if element.data_type().is_nested() => {
                return Err(unsupported(format!("reading {} from JSON", pg_types::name(to))));
            }
            DataType::List(_) => self.call("eddy_jsonb_array_elements_text", vec![json])?,
            _ => json,
        };
        self.convert(value, to)
    }

    /// `jsonb_populate_record`: a row with the fields replaced that an object has.
    pub(super) fn populated(&mut self, base: TypedExpr, json: TypedExpr) -> Result<TypedExpr> {
        let base = base.into_whole();
        let mut fields = field_values(&base)?;
        let declared = base.declared();
        for (at, (name, value)) in fields.iter_mut().enumerate() {
            let own = declared.as_ref().and_then(|row| row.fields.get(at));
            let ty = own.map_or_else(|| value.definition("").ty, |field| field.ty.clone());
            let column = ColumnDef::of_type(name.as_str(), ty.stored_as(value.ty.clone()));
            let given = self.json_field(json.clone(), &column)?;
            let given = super::enums::checked(given.declared_as(value.declared()))?;
            let is_given = self.call("?", vec![json.clone(), TypedExpr::literal(name.as_str())])?;
            value.expr = super::when(is_given.expr, given.expr, Some(value.expr.clone()));
        }
        // Listing the keys fails for anything but an object.
        let is_null = self.call("eddy_jsonb_object_keys", vec![json])?.expr.is_null();
        super::domains::checked_fields(
            &TypedExpr {
                expr: super::when(is_null, base.expr, Some(row_of(fields)?.expr)),
                ..base
            }
            .within_limits()?,
        )
    }

    pub fn field(&mut self, row: TypedExpr, name: &str) -> Result<TypedExpr> {
        let found =
            self.fields(row)?.into_iter().find(|(field, _)| field == name).map(|(_, value)| value);
        found.ok_or_else(|| {
            Error::user(
                SqlState::UNDEFINED_COLUMN,
                format!("could not identify column \"{name}\" in record data type"),
            )
        })
    }

    /// An empty array takes its type from its context.
    pub fn array(&mut self, elements: Vec<TypedExpr>) -> Result<TypedExpr> {
        if elements.is_empty() {
            return Ok(TypedExpr::untyped(Some("{}")));
        }
        let has_char = elements.iter().any(|one| matches!(one.flavor, TypeDetail::Char(_)));
        let written = if has_char { elements.clone() } else { Vec::new() };
        let mut elements = self.unify("ARRAY", elements)?;
        if matches!(elements[0].flavor, TypeDetail::Char(0)) {
            let padded = |one: TypedExpr| {
                let one = self.padded(one).and_then(|one| self.convert(one, &DataType::Utf8))?;
                Ok(TypedExpr { flavor: TypeDetail::Scalar(SqlType::Char(None)), ..one })
            };
            elements = written.into_iter().map(padded).collect::<Result<_>>()?;
        }
        let (ty, detail) =
            (DataType::new_list(elements[0].ty.clone(), true), elements[0].modified_detail());
        Ok(TypedExpr::new(
            internal("eddy_array", elements.into_iter().map(|element| element.expr).collect()),
            ty,
        )
        .with_detail(detail))
    }

    /// The elements of all dimensions as one array.
    pub(super) fn flattened(&mut self, mut array: TypedExpr) -> Result<TypedExpr> {
        while let (Some(DataType::List(_)), Some(flatten)) = (
            array.element_type().filter(|element| map::parts(element).is_none()),
            registry::scalar("flatten"),
        ) {
            array = self.apply(&flatten, vec![array])?;
        }
        Ok(array)
    }

    /// A value followed by fields and subscripts.
    pub(super) fn indirection(
        &mut self,
        root: &Sql,
        mut chain: &[AccessExpr],
    ) -> Result<TypedExpr> {
        let mut value = match root {
            Sql::Identifier(first) => {
                let mut parts = vec![first.clone()];
                while let [AccessExpr::Dot(Sql::Identifier(part)), rest @ ..] = chain {
                    parts.push(part.clone());
                    chain = rest;
                }
                self.reference(&parts)?
            }
            other => self.expr(other)?,
        };
        while let Some(step) = chain.first() {
            let subscripts = subscripts_of(chain);
            value = match step {
                AccessExpr::Dot(Sql::Identifier(name)) => self.field(value, &folded(name))?,
                AccessExpr::Dot(other) => {
                    return Err(Error::user(
                        SqlState::SYNTAX_ERROR,
                        format!("syntax error at or near \"{other}\""),
                    ));
                }
                AccessExpr::Subscript(_) => self.subscripted(value, &subscripts)?,
            };
            chain = &chain[subscripts.len().max(1)..];
        }
        Ok(value)
    }

    fn array_index(&mut self, index: TypedExpr, of: &TypedExpr) -> Result<TypedExpr> {
        if !index.is_untyped() && !index.ty.is_number() {
            return Err(Error::user(
                SqlState::DATATYPE_MISMATCH,
                "array subscript must have type integer",
            ));
        }
        let index = self.convert(index, &DataType::Int32)?;
        if matches!(of.flavor, TypeDetail::Vector) || is_text(&of.ty) {
            self.operator("+", index, TypedExpr::literal(1))
        } else {
            Ok(index)
        }
    }

    /// In a slice, a lone subscript is the upper bound.
    fn slice_bounds(
        &mut self,
        subscript: &Subscript,
        of: &TypedExpr,
        end: TypedExpr,
    ) -> Result<[TypedExpr; 2]> {
        let (lower, upper) = match subscript {
            Subscript::Index { index } => (None, Some(index)),
            Subscript::Slice { lower_bound, upper_bound, stride: None } => {
                (lower_bound.as_ref(), upper_bound.as_ref())
            }
            Subscript::Slice { .. } => return Err(unsupported("a slice with a stride")),
        };
        let mut bound = |written: Option<&Sql>, open: TypedExpr| {
            written.map_or(Ok(open), |b| self.expr(b).and_then(|b| self.array_index(b, of)))
        };
        Ok([bound(lower, TypedExpr::literal(1))?, bound(upper, end)?])
    }

    fn subscripted(
        &mut self,
        mut value: TypedExpr,
        subscripts: &[&Subscript],
    ) -> Result<TypedExpr> {
        if value.element_type().is_some()
            && subscripts.iter().any(|subscript| matches!(subscript, Subscript::Slice { .. }))
        {
            let mut args = vec![value.clone()];
            for subscript in subscripts {
                args.extend(self.slice_bounds(subscript, &value, TypedExpr::literal(i32::MAX))?);
            }
            return self.call("eddy_slice", args);
        }
        for subscript in subscripts {
            let Subscript::Index { index } = subscript else {
                return Err(Error::user(
                    SqlState::DATATYPE_MISMATCH,
                    format!("{} subscript does not support slices", pg_types::name(&value.ty)),
                ));
            };
            let index = self.expr(index)?;
            value = match (&value.ty, index.text()) {
                (ty, _) if map::parts(ty).is_some() => {
                    self.map_function("map_access", &[value, index])?
                }
                (DataType::List(_), _) => self
                    .array_index(index, &value)
                    .and_then(|index| self.call("eddy_element", vec![value, index]))?,
                (DataType::Struct(_), Some(name)) => self.field(value, name)?,
                // A character of a `name`.
                (DataType::Utf8, _) => self
                    .array_index(index, &value)
                    .and_then(|at| self.call("substr", vec![value, at, TypedExpr::literal(1)]))?,
                (ty, _) if is_json(ty) => {
                    self.json_path(index).and_then(|path| self.call("#>", vec![value, path]))?
                }
                (ty, _) => return Err(not_subscriptable(ty)),
            };
        }
        Ok(value)
    }

    fn json_path(&mut self, step: TypedExpr) -> Result<TypedExpr> {
        self.convert(step, &DataType::Utf8).and_then(|step| self.array(vec![step]))
    }

    /// The value of `whole` after `SET whole[..] = part`.
    pub fn with_part(
        &mut self,
        whole: TypedExpr,
        chain: &[AccessExpr],
        part: TypedExpr,
        column: &str,
    ) -> Result<TypedExpr> {
        let Some((step, rest)) = chain.split_first() else {
            return self.assign(part, &ColumnDef::new(column, whole.ty));
        };
        let changed = match step {
            AccessExpr::Subscript(subscript @ Subscript::Index { index })
                if is_json(&whole.ty) || whole.element_type().is_some() =>
            {
                let old = self.subscripted(whole.clone(), &[subscript])?;
                let (index, new) = (self.expr(index)?, self.with_part(old, rest, part, column)?);
                if is_json(&whole.ty) {
                    let empty =
                        TypedExpr::untyped(Some(if index.ty.is_integer() { "[]" } else { "{}" }));
                    let whole = self.call("coalesce", vec![whole, empty])?;
                    let args = [
                        whole,
                        self.json_path(index)?,
                        self.call("coalesce", vec![new, TypedExpr::untyped(Some("null"))])?,
                    ];
                    self.call("eddy_jsonb_padded", args[..2].to_vec()).and_then(|padded| {
                        self.call("jsonb_set", [&[padded], &args[1..]].concat())
                    })?
                } else {
                    let (index, new) = (self.array_index(index, &whole)?, self.array(vec![new])?);
                    self.call("eddy_assign_slice", vec![whole, index.clone(), index, new])?
                }
            }
            AccessExpr::Subscript(slice) if whole.element_type().is_some() => {
                refuse(&[(!rest.is_empty(), "assignment to a slice of several dimensions")])?;
                let end = self.call("array_length", vec![whole.clone(), TypedExpr::literal(1)])?;
                let ([first, last], new) = (
                    self.slice_bounds(slice, &whole, end)?,
                    self.with_part(whole.clone(), &[], part, column)?,
                );
                self.call("eddy_assign_slice", vec![whole, first, last, new])?
            }
            AccessExpr::Subscript(_) => return Err(not_subscriptable(&whole.ty)),
            AccessExpr::Dot(Sql::Identifier(name)) => {
                let new = self
                    .field(whole.clone(), &folded(name))
                    .and_then(|old| self.with_part(old, rest, part, column))?;
                let fields = field_values(&whole)?.into_iter();
                row_of(
                    fields
                        .map(|(field, old)| {
                            (field.clone(), if field == folded(name) { new.clone() } else { old })
                        })
                        .collect(),
                )?
            }
            AccessExpr::Dot(other) => return Err(unsupported(format!("assignment to {other}"))),
        };
        changed.within_limits()
    }
}

//! The common type of several values, as in UNION, CASE and comparisons.

use super::coercion::{folded, leaf, type_beside};
use super::containers::field_values;
use super::{TypeDetail, TypedExpr, enums};
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, lit};
use datafusion::scalar::ScalarValue;
use eddyline_expr::operators::types::{common_type, comparison_type};
use eddyline_expr::pg_types::NUMERIC;
use eddyline_expr::{casts, ordering, pg_types};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{TypeIdentity, is_text};
use eddyline_types::{Error, Result, SqlState, SqlType};

impl QueryBinder<'_> {
    /// The type that holds all values, or the first pair of types that have none.
    pub(super) fn common_type(
        &self,
        values: &[TypedExpr],
    ) -> std::result::Result<DataType, (DataType, DataType)> {
        self.joint_type(values, common_type)
    }

    /// The type in which values compare. Constants take that of a decimal if they fit it exactly,
    /// so that it needs no cast.
    pub(super) fn comparison_type(
        &self,
        values: &[TypedExpr],
    ) -> std::result::Result<DataType, (DataType, DataType)> {
        let joint = self.joint_type(values, comparison_type)?;
        let fits = |value: &TypedExpr, to: &DataType| {
            let key = |number: &ScalarValue| {
                casts::constant(number, &NUMERIC)
                    .ok()
                    .map(|number| ordering::canonical(lit(number)))
            };
            value.ty == *to
                || value.expr.as_literal().is_some_and(|number| {
                    casts::constant(number, to).is_ok_and(|cast| key(&cast) == key(number))
                })
        };
        let own =
            values.iter().find(|value| value.expr.as_literal().is_none()).map(|value| &value.ty);
        Ok(own
            .filter(|own| {
                own.is_decimal()
                    && joint.is_sql_numeric()
                    && values.iter().all(|value| fits(value, own))
            })
            .cloned()
            .unwrap_or(joint))
    }

    fn joint_type(
        &self,
        values: &[TypedExpr],
        common_type: fn(&DataType, &DataType) -> Option<DataType>,
    ) -> std::result::Result<DataType, (DataType, DataType)> {
        let is_loose = self.inference.reads_catalog
            || values.iter().any(|value| matches!(value.flavor, TypeDetail::ObjectId(_)));
        let mut found = DataType::Null;
        for value in values {
            let as_text =
                (is_loose && (is_text(&found) || is_text(&value.ty))).then_some(DataType::Utf8);
            found = common_type(&found, &value.ty).or(as_text).ok_or((found, value.ty.clone()))?;
        }
        Ok(values.iter().fold(found, |found, value| {
            common_type(&found, &type_beside(value, &found)).unwrap_or(found)
        }))
    }

    /// Converts values to one type. They keep a flavor that all typed ones share.
    pub(super) fn converted(
        &mut self,
        values: Vec<TypedExpr>,
        to: &DataType,
    ) -> Result<Vec<TypedExpr>> {
        let identity = shared_flavor(&values).identity();
        let typed = |value| match identity {
            TypeIdentity::Storage => Ok(value),
            _ => self.parameter_as(value, to, identity),
        };
        let values = values.into_iter().map(typed).collect::<Result<Vec<_>>>()?;
        let flavor = shared_flavor(&values);
        if to.is_null() && values.iter().any(|value| value.text().is_some()) {
            let id = |value: &TypedExpr| {
                if let Expr::Placeholder(of) = &value.expr { Some(of.id.clone()) } else { None }
            };
            self.inference.beside_text.extend(values.iter().filter_map(id));
        }
        let one = |value: TypedExpr| {
            let value = match flavor {
                _ if to.is_null() => return self.typed(value),
                TypeDetail::Char(_) if value.is_untyped() => {
                    self.call("rtrim", vec![value]).and_then(folded)?
                }
                TypeDetail::Scalar(SqlType::Char(_))
                    if to.is_nested() && *leaf(to) == DataType::Utf8 =>
                {
                    self.convert(value, to)
                        .and_then(|array| self.call("eddy_trimmed", vec![array]))
                        .and_then(folded)?
                }
                TypeDetail::ObjectId(kind) if value.is_untyped() => self.object_id(value, kind)?,
                _ => value,
            };
            let value =
                TypedExpr { flavor: flavor.clone(), domain: None, ..self.convert(value, to)? };
            if matches!(value.expr, Expr::Placeholder(_)) {
                enums::checked(value)
            } else {
                enums::check_constant(&value).map(|()| value)
            }
        };
        values.into_iter().map(one).collect()
    }

    /// The rule for UNION, CASE, ARRAY, VALUES, COALESCE, GREATEST and LEAST.
    pub fn unify(&mut self, construct: &str, values: Vec<TypedExpr>) -> Result<Vec<TypedExpr>> {
        let values = with_first_string_type(self.with_fields_unified(construct, values)?);
        let to = self.common_type(&values).map_err(|(left, right)| {
            let message = format!(
                "{construct} types {} and {} cannot be matched",
                pg_types::name(&left),
                pg_types::name(&right)
            );
            Error::user(SqlState::DATATYPE_MISMATCH, message)
        })?;
        let is_real = to == DataType::Float64 && values.iter().all(|value| value.ty != to);
        self.converted(values, if is_real { &DataType::Float32 } else { &to })
    }

    /// The same for CASE and COALESCE. `build` makes the expression that picks a value, which keeps
    /// its own padding.
    pub(super) fn one_of(
        &mut self,
        construct: &str,
        values: Vec<TypedExpr>,
        build: impl FnOnce(Vec<Expr>) -> Expr,
    ) -> Result<TypedExpr> {
        let written = values
            .iter()
            .any(|value| matches!(value.flavor, TypeDetail::Char(_)))
            .then(|| values.clone());
        let unified = self.unify(construct, values)?;
        let (ty, flavor) = (unified[0].ty.clone(), unified[0].flavor.clone());
        let Some(written) = written.filter(|_| matches!(flavor, TypeDetail::Char(0))) else {
            return Ok(TypedExpr {
                flavor,
                ..TypedExpr::new(build(unified.into_iter().map(|value| value.expr).collect()), ty)
            });
        };
        let padded = written
            .into_iter()
            .map(|value| Ok(self.padded(value).and_then(|value| self.convert(value, &ty))?.expr));
        Ok(TypedExpr::new(build(padded.collect::<Result<_>>()?), ty).without_own_padding())
    }

    /// An untyped field of a row constructor takes its type from the other rows.
    fn with_fields_unified(
        &mut self,
        construct: &str,
        mut values: Vec<TypedExpr>,
    ) -> Result<Vec<TypedExpr>> {
        let has_open_field = |value: &TypedExpr| matches!(&value.flavor, TypeDetail::Row(fields) if fields.iter().any(TypedExpr::is_untyped));
        if values.len() < 2 || !values.iter().any(has_open_field) {
            return Ok(values);
        }
        let rows = values
            .iter()
            .map(|value| if value.is_untyped() { Ok(Vec::new()) } else { field_values(value) });
        let Ok(mut rows) = rows.collect::<Result<Vec<_>>>() else { return Ok(values) };
        for at in 0..rows.iter().map(Vec::len).max().unwrap_or(0) {
            let unified = self.unify(
                construct,
                rows.iter().filter_map(|row| Some(row.get(at)?.1.clone())).collect(),
            )?;
            rows.iter_mut()
                .filter_map(|row| row.get_mut(at))
                .zip(unified)
                .for_each(|((_, field), value)| *field = value);
        }
        for (value, fields) in
            values.iter_mut().zip(rows).filter(|(value, _)| has_open_field(value))
        {
            *value = self.row(fields)?;
        }
        Ok(values)
    }
}

/// Strings take the type of the first one. If that is `char(n)`, the spaces of all become padding.
fn with_first_string_type(values: Vec<TypedExpr>) -> Vec<TypedExpr> {
    let first = values.iter().find(|value| !value.is_untyped());
    if !first.is_some_and(|value| matches!(value.flavor, TypeDetail::Char(_))) {
        return values;
    }
    let as_char = |value: TypedExpr| match value.flavor {
        TypeDetail::Plain | TypeDetail::Scalar(_) if value.ty == DataType::Utf8 => {
            value.without_own_padding()
        }
        _ => value,
    };
    values.into_iter().map(as_char).collect()
}

/// The flavor that all typed values share.
fn shared_flavor(values: &[TypedExpr]) -> TypeDetail {
    let known = values.iter().filter(|value| {
        !value.is_untyped()
            && !matches!(
                (&value.expr, &value.flavor),
                (Expr::Placeholder(_), TypeDetail::Plain | TypeDetail::Scalar(SqlType::Varchar(_)))
            )
    });
    let whole = |value: &TypedExpr| {
        if let TypeDetail::Row(_) = value.flavor {
            value.clone().into_whole().flavor
        } else {
            value.flavor.clone()
        }
    };
    match known.map(whole).reduce(common_flavor).unwrap_or(TypeDetail::Plain) {
        // A string of another length is neither padded nor cut.
        TypeDetail::Char(length)
            if values.iter().any(|value| may_differ_in_length(value, length)) =>
        {
            TypeDetail::Char(0)
        }
        other
            if values
                .iter()
                .any(|value| value.is_untyped() || matches!(value.expr, Expr::Placeholder(_))) =>
        {
            other.unmodified()
        }
        other => other,
    }
}

fn common_flavor(a: TypeDetail, b: TypeDetail) -> TypeDetail {
    match (a, b) {
        (TypeDetail::Char(a), TypeDetail::Char(b)) => TypeDetail::Char(if a == b { a } else { 0 }),
        (TypeDetail::ObjectId(a), TypeDetail::ObjectId(b)) if a == b => TypeDetail::ObjectId(a),
        (TypeDetail::Scalar(a), TypeDetail::Scalar(b)) => {
            TypeDetail::Scalar(if a == b { a } else { a.unmodified() })
        }
        (TypeDetail::Scalar(SqlType::Varchar(_)), TypeDetail::Plain | TypeDetail::Char(_)) => {
            TypeDetail::Scalar(SqlType::Varchar(None))
        }
        (TypeDetail::Declared(a), TypeDetail::Declared(b)) if a.dimensions != b.dimensions => {
            TypeDetail::Plain
        }
        (TypeDetail::Declared(of), TypeDetail::Plain)
        | (TypeDetail::Plain, TypeDetail::Declared(of))
            if of.dimensions.is_some() =>
        {
            TypeDetail::Plain
        }
        (TypeDetail::Declared(a), TypeDetail::Declared(b)) if a.id == b.id || b.id.is_none() => {
            TypeDetail::Declared(a)
        }
        (TypeDetail::Declared(of), _) | (_, TypeDetail::Declared(of)) if of.labels.is_none() => {
            TypeDetail::Declared(of)
        }
        (TypeDetail::Vector, TypeDetail::Vector) => TypeDetail::Vector,
        _ => TypeDetail::Plain,
    }
}

fn may_differ_in_length(value: &TypedExpr, length: u32) -> bool {
    let is_other = |text: &str| value.is_untyped() && text.chars().count() != length as usize;
    matches!(value.expr, Expr::Placeholder(_)) || value.text().is_some_and(is_other)
}

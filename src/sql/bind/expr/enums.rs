//! Enum values are their labels. Equality needs nothing else; whatever depends on their order works
//! on ranks, and puts the labels into the plan.

use super::containers::{field_values, row_of};
use super::value::internal;
use super::{TypedExpr, equality_key, null, when};
use crate::bind::query::{QueryBinder, refuse};
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, lit};
use datafusion::scalar::ScalarValue;
use eddyline_expr::functions::enums::{LABEL, RANK};
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_types::sql_types::with_elements;
use eddyline_types::{ObjectId, Result};
use std::sync::Arc;

impl TypedExpr {
    /// The type of an enum value, or of an array's enum elements.
    pub(super) fn enum_type(&self) -> Option<Arc<DeclaredType>> {
        self.declared().filter(|declared| declared.labels.is_some())
    }
}

fn all_labels(of: &DeclaredType) -> TypedExpr {
    let labels: Vec<ScalarValue> =
        of.labels.iter().flatten().map(|label| label.as_str().into()).collect();
    TypedExpr::literal(ScalarValue::List(ScalarValue::new_list_nullable(&labels, &DataType::Utf8)))
}

fn converted(
    function: &str,
    value: TypedExpr,
    of: &DeclaredType,
    element: DataType,
) -> Result<TypedExpr> {
    let (ty, id) = (with_elements(&value.ty, element), of.id.map_or(0, |id| i64::from(id.0)));
    Ok(TypedExpr::new(
        internal(
            function,
            vec![null(&ty)?, value.expr, all_labels(of).expr, lit(&of.name), lit(id)],
        ),
        ty,
    ))
}

/// The enum type whose labels a call holds.
pub fn ranked_type(expr: &Expr) -> Option<ObjectId> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == RANK => {
            Some(ObjectId(i64::try_from(call.args.last()?.as_literal()?.clone()).ok()? as u32))
        }
        _ => None,
    }
}

/// A value with ranks for its labels.
pub(super) fn ranked(value: TypedExpr) -> Result<TypedExpr> {
    let Some(of) = value.declared().filter(|declared| declared.has_enum()) else {
        return Ok(value);
    };
    if of.labels.is_some() {
        return converted(RANK, value, &of, DataType::Int32);
    }
    refuse(&[(value.element_type().is_some(), "ordering arrays of rows that contain an enum")])?;
    let fields = field_values(&value.clone().into_whole())?
        .into_iter()
        .map(|(name, field)| Ok((name, ranked(field)?)));
    let row = row_of(fields.collect::<Result<_>>()?)?;
    Ok(TypedExpr::new(when(value.expr.is_not_null(), row.expr, None), row.ty))
}

/// The inverse of [`ranked`] for enum values and their arrays.
pub(super) fn labelled(ranks: TypedExpr, of: Arc<DeclaredType>) -> Result<TypedExpr> {
    Ok(converted(LABEL, ranks, &of, DataType::Utf8)?.declared_as(Some(of)))
}

/// What the engine sorts in place of a value.
pub(crate) fn order_key(value: TypedExpr) -> Result<Expr> {
    ranked(value).map(equality_key)
}

/// Refuses a constant with an unknown label.
pub(super) fn check_constant(value: &TypedExpr) -> Result<()> {
    if value.expr.as_literal().is_some() && value.enum_type().is_some() {
        super::constant(&ranked(value.clone())?.expr)?;
    }
    Ok(())
}

/// Text as a value of an enum type that fails for an unknown label.
pub(super) fn checked(value: TypedExpr) -> Result<TypedExpr> {
    match value.enum_type() {
        Some(of) if value.expr.as_literal().is_none() => labelled(ranked(value)?, of),
        _ => check_constant(&value).map(|()| value),
    }
}

impl QueryBinder<'_> {
    /// The functions that take enum values.
    pub(super) fn enum_function(
        &mut self,
        name: &str,
        args: &[TypedExpr],
    ) -> Result<Option<TypedExpr>> {
        let Some(of) = args.iter().find_map(TypedExpr::enum_type) else { return Ok(None) };
        let last = of.labels.as_ref().map_or(0, Vec::len) as i32 - 1;
        let mut ranks = || {
            let values = self.unify(name, args.to_vec())?;
            values
                .into_iter()
                .map(|value| ranked(value.declared_as(Some(of.clone()))))
                .collect::<Result<Vec<_>>>()
        };
        let (function, args) = match (name, args.len()) {
            ("greatest" | "least", _) => (name, ranks()?),
            ("enum_first", 1) => {
                ("least", vec![ranks()?.remove(0), TypedExpr::literal((last >= 0).then_some(0))])
            }
            ("enum_last", 1) => (
                "greatest",
                vec![ranks()?.remove(0), TypedExpr::literal((last >= 0).then_some(last))],
            ),
            ("enum_range", 1 | 2) => {
                let (ends, [from, to]) = (
                    ranks()?,
                    if args.len() == 1 { ["least", "greatest"] } else { ["coalesce"; 2] },
                );
                let first = self.call(from, vec![ends[0].clone(), TypedExpr::literal(0)])?;
                (
                    "eddy_generate_series",
                    vec![
                        first,
                        self.call(
                            to,
                            vec![ends[args.len() - 1].clone(), TypedExpr::literal(last)],
                        )?,
                        TypedExpr::literal(1),
                    ],
                )
            }
            _ => return Ok(None),
        };
        self.call(function, args).and_then(|ranks| labelled(ranks, of)).map(Some)
    }
}

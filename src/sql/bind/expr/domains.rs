//! The checks of a cast to a domain.

use super::containers::{field_values, row_of};
use super::value::internal;
use super::{TypedExpr, null, when};
use crate::bind::query::refuse;
use datafusion::logical_expr::lit;
use eddyline_expr::functions::domains::CHECKED;
use eddyline_protocol::ColumnDef;
use eddyline_protocol::domain_type::DomainType;
use eddyline_types::Result;
use eddyline_types::sql_types::is_composite;
use std::sync::Arc;

/// A value of the base type, or an array of them, as one of the domain.
pub(super) fn in_domain(mut value: TypedExpr, domain: Arc<DomainType>) -> Result<TypedExpr> {
    for (of, condition, message) in domain.constraints() {
        value.expr = internal(CHECKED, vec![value.expr, null(of)?, lit(condition), lit(message)]);
    }
    Ok(TypedExpr { domain: Some(domain), ..value })
}

/// A value whose fields are checked against their domains, if it has any.
pub(super) fn checked_fields(value: &TypedExpr) -> Result<TypedExpr> {
    let Some(declared) = value
        .declared()
        .filter(|of| of.fields.iter().any(|column| column.ty.has_domain_constraints()))
    else {
        return Ok(value.clone());
    };
    refuse(&[(
        !is_composite(&value.ty),
        "a cast to an array of rows, or to a map, that contains a domain",
    )])?;
    let check = |((name, field), of): ((String, TypedExpr), &ColumnDef)| {
        Ok((name, of.ty.domain.iter().cloned().try_fold(checked_fields(&field)?, in_domain)?))
    };
    let row = row_of(
        field_values(value)?.into_iter().zip(&declared.fields).map(check).collect::<Result<_>>()?,
    )?;
    TypedExpr { expr: when(value.expr.clone().is_not_null(), row.expr, None), ..value.clone() }
        .within_limits()
}

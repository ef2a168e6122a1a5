//! The types of CREATE DOMAIN. A column of one is a column of the base type with a copy of the
//! domain's constraints.

use crate::ColumnType;
use crate::constraint::CheckConstraint;
use crate::stored_expr::StoredExpr;
use crate::{ColumnDef, Relation, RelationKind};
use arrow::datatypes::DataType;
use eddyline_types::sql_types::UserType;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainType {
    /// In the domain's own relation the ID is 0.
    pub of: UserType,
    /// The domain that it is based on, directly or as the element of an array.
    pub parent: Option<Arc<DomainType>>,
    /// How its values are stored.
    pub data_type: DataType,
    /// Its own or its parent's.
    pub default: Option<StoredExpr>,
    /// NOT NULL.
    pub is_required: bool,
    /// Over one column, in the order of their names.
    pub checks: Vec<CheckConstraint>,
}

impl DomainType {
    /// Itself, then the domains that it is based on.
    pub fn lineage(&self) -> impl Iterator<Item = &DomainType> {
        std::iter::successors(Some(self), |domain| domain.parent.as_deref())
    }

    /// All constraints in the order in which they are checked: the type of the values, the encoded
    /// condition, which is empty for NOT NULL, and the message of a violation.
    pub fn constraints(&self) -> Vec<(&DataType, &[u8], String)> {
        let name = &self.of.name;
        let mut all = Vec::new();
        for domain in Vec::from_iter(self.lineage()).into_iter().rev() {
            all.extend(domain.is_required.then(|| {
                (&domain.data_type, &[][..], format!("domain {name} does not allow null values"))
            }));
            all.extend(domain.checks.iter().map(|check| {
                let message =
                    format!("value for domain {name} violates check constraint \"{}\"", check.name);
                (&domain.data_type, &check.condition.expr.bytes[..], message)
            }));
        }
        all
    }
}

impl ColumnType {
    /// Its domain, unless that is the type of its elements.
    pub fn own_domain(&self) -> Option<&DomainType> {
        self.domain.as_deref().filter(|domain| domain.data_type == self.data_type)
    }

    /// Whether a domain limits its values, elements or fields.
    pub fn has_domain_constraints(&self) -> bool {
        self.domain
            .iter()
            .flat_map(|domain| domain.lineage())
            .any(|domain| domain.is_required || !domain.checks.is_empty())
            || self
                .declared
                .iter()
                .flat_map(|declared| &declared.fields)
                .any(|field| field.ty.has_domain_constraints())
    }
}

impl ColumnDef {
    /// Its default, or else that of its domain.
    pub fn effective_default(&self) -> Option<&str> {
        self.default.as_deref().or_else(|| self.ty.own_domain()?.default.as_deref())
    }
}

impl Relation {
    /// The domain that it defines, and a column of the base type.
    pub fn as_domain(&self) -> Option<(&DomainType, ColumnDef)> {
        let column = self.columns.first().filter(|_| self.kind() == RelationKind::Type)?;
        let domain = column.ty.domain.as_deref()?;
        Some((
            domain,
            ColumnDef {
                ty: ColumnType { domain: domain.parent.clone(), ..column.ty.clone() },
                default: domain.default.clone(),
                ..column.clone()
            },
        ))
    }
}

//! The expressions that the catalog keeps as SQL: defaults, generated columns, constraints and the
//! keys of indexes.

use crate::catalog::{IndexDef, RelationBody};
use crate::codec::{added_in, since};
use crate::constraint::{IndexDetails, KeyPart, RowExpr};
use crate::domain_type::DomainType;
use crate::{ColumnDef, Relation};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An expression, with the objects that it names. Two with the same text are equal.
#[derive(Clone, Debug, Default, Eq, Serialize, Deserialize)]
pub struct StoredExpr {
    /// A name without a schema is in the schema of the expression's relation, if there are
    /// `references`. Else it may also be in `public`.
    pub text: String,
    /// Filled by the binder. `None`: an earlier release stored the text, or a name in it meant
    /// nothing.
    #[serde(deserialize_with = "since::<27, _, _>", serialize_with = "added_in::<27, _, _>")]
    pub references: Option<Vec<Reference>>,
}

/// An object that an expression names. It outlasts a replacement, which gives the object a new ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub kind: ReferenceKind,
    /// Without the database.
    pub schema: String,
    /// For a function, the name that it is called by.
    pub name: String,
}

/// How an expression names an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferenceKind {
    /// A `regclass` constant, such as the sequence of `nextval`.
    Relation,
    /// A call with this many arguments.
    Function(usize),
    /// A cast, or a `regtype` constant.
    Type,
}

impl StoredExpr {
    /// Whether it is known to name no object.
    pub fn is_self_contained(&self) -> bool {
        self.references.as_ref().is_some_and(Vec::is_empty)
    }
}

impl PartialEq for StoredExpr {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl From<String> for StoredExpr {
    fn from(text: String) -> Self {
        StoredExpr { text, references: None }
    }
}

impl From<&str> for StoredExpr {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl std::ops::Deref for StoredExpr {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl std::fmt::Display for StoredExpr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.text.fmt(f)
    }
}

/// Where a relation has an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExprSite<'a> {
    /// The default of the column at this position.
    Default(usize),
    Generated(usize),
    /// The CHECK of this name.
    Check(&'a str),
    /// A key or the predicate of an index.
    Index,
    /// The default or a CHECK of a domain.
    Domain,
}

impl Relation {
    /// Its own expressions. Those of a column's domain belong to the domain.
    pub fn expressions(&self) -> Vec<(ExprSite<'_>, &StoredExpr)> {
        let mut all = Vec::new();
        if let Some(domain) = self.columns.first().and_then(|column| column.ty.domain.as_deref())
            && self.kind() == crate::RelationKind::Type
        {
            let checks = domain.checks.iter().map(|check| &check.condition.sql);
            all.extend(checks.chain(&domain.default).map(|expr| (ExprSite::Domain, expr)));
        }
        for (at, ColumnDef { default, generated, .. }) in self.columns.iter().enumerate() {
            all.extend(default.iter().map(|expr| (ExprSite::Default(at), expr)));
            all.extend(generated.iter().map(|expr| (ExprSite::Generated(at), expr)));
        }
        for check in &self.rules.checks {
            all.push((ExprSite::Check(&check.name), &check.condition.sql));
        }
        if let Some(index) = self.index() {
            all.extend(index.details.expressions().map(|expr| (ExprSite::Index, &expr.sql)));
        }
        all
    }

    /// The same without the sites, and without those of a domain.
    pub fn expressions_mut(&mut self) -> Vec<&mut StoredExpr> {
        let mut all = Vec::new();
        for ColumnDef { default, generated, .. } in &mut self.columns {
            all.extend(default.iter_mut().chain(generated));
        }
        all.extend(self.rules.checks.iter_mut().map(|check| &mut check.condition.sql));
        if let RelationBody::Index(IndexDef { details, .. }) = &mut self.body {
            let keys = details.keys.iter_mut().filter_map(|key| match &mut key.value {
                KeyPart::Expression(expr) => Some(expr),
                KeyPart::Column(_) => None,
            });
            all.extend(keys.chain(&mut details.predicate).map(|expr| &mut expr.sql));
        }
        all
    }
}

impl IndexDetails {
    /// Its keys that are no columns, and its predicate.
    pub fn expressions(&self) -> impl Iterator<Item = &RowExpr> {
        let keys = self.keys.iter().filter_map(|key| match &key.value {
            KeyPart::Expression(expr) => Some(expr),
            KeyPart::Column(_) => None,
        });
        keys.chain(&self.predicate)
    }
}

impl DomainType {
    /// Its default and its constraints.
    pub fn expressions_mut(this: &mut Arc<Self>) -> impl Iterator<Item = &mut StoredExpr> {
        let DomainType { default, checks, .. } = Arc::make_mut(this);
        checks.iter_mut().map(|check| &mut check.condition.sql).chain(default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn without_references_it_is_stored_as_the_last_release_stores_a_text() {
        let bytes = codec::encode(&"1 + 1").unwrap();
        assert_eq!(codec::encode(&StoredExpr::from("1 + 1")).unwrap(), bytes);
        assert_eq!(codec::decode::<StoredExpr>(&bytes).unwrap().references, None);
        let bound = StoredExpr { references: Some(Vec::new()), ..StoredExpr::from("1 + 1") };
        let bytes = codec::encode(&bound).unwrap();
        assert_eq!(bytes[0], 27);
        assert!(codec::decode::<StoredExpr>(&bytes).unwrap().is_self_contained());
    }
}

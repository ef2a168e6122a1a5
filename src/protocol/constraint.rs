//! Constraints of tables, and the keys of indexes. Sessions enforce them: no job knows of them.

use crate::catalog::RelationKey;
use crate::catalog::{Catalog, IndexDef, Relation, RelationKind};
use crate::codec::since;
use crate::plan::Expr;
use crate::stored_expr::StoredExpr;
use eddyline_types::ObjectId;
use eddyline_types::vector::DistanceMetric;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A table's constraints other than NOT NULL. UNIQUE is a property of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableConstraints {
    /// The primary key's name; `None`: `<table>_pkey`.
    pub key_name: Option<String>,
    /// What an INSERT does with an existing primary key; `None`: what the setting
    /// `on_duplicate_key` says.
    pub on_duplicate: Option<OnDuplicate>,
    pub checks: Vec<CheckConstraint>,
    pub foreign_keys: Vec<ForeignKey>,
    /// DISABLE TRIGGER ALL: writes to the table neither check foreign keys nor run their actions.
    #[serde(deserialize_with = "crate::codec::since::<22, _, _>")]
    pub skips_foreign_keys: bool,
    /// DISTRIBUTED BY, as a number of the primary key's first columns.
    #[serde(deserialize_with = "crate::codec::since::<23, _, _>")]
    pub distribution: Option<usize>,
}

/// What an INSERT does with an existing primary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDuplicate {
    /// The new row replaces the stored one.
    Overwrite,
    /// The stored row stays.
    Ignore,
    /// The values of the new row that are not NULL replace the stored ones.
    UpdateIfNotNull,
    /// The INSERT fails with SQLSTATE 23505.
    Error,
}

/// An expression over a table's columns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowExpr {
    /// As SQL, with the current column names.
    pub sql: StoredExpr,
    /// Over all stored columns, by position.
    pub expr: Expr,
    /// The columns that it reads.
    pub columns: Vec<usize>,
}

/// CHECK.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckConstraint {
    /// Unique among the table's constraints.
    pub name: String,
    /// A row violates it if this is false.
    pub condition: RowExpr,
    /// NOT VALID: rows from before it were not checked.
    pub is_unvalidated: bool,
}

/// When a constraint is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deferral {
    /// After each statement.
    #[default]
    NotDeferrable,
    /// After each statement, unless SET CONSTRAINTS defers it.
    InitiallyImmediate,
    /// At commit, unless SET CONSTRAINTS says otherwise.
    InitiallyDeferred,
}

/// What happens to referencing rows when their referenced row is deleted or its key changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferentialAction {
    #[default]
    NoAction,
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

/// FOREIGN KEY.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignKey {
    /// Unique among the table's constraints.
    pub name: String,
    /// The referencing columns.
    pub columns: Vec<usize>,
    /// The referenced table; 0 in a table being created: itself.
    pub parent: ObjectId,
    /// The referenced column for each referencing one.
    pub parent_columns: Vec<usize>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    /// MATCH FULL: all columns are NULL, or none.
    pub is_match_full: bool,
    pub deferral: Deferral,
    /// NOT VALID: rows from before it were not checked.
    pub is_unvalidated: bool,
}

/// What an index has beyond a list of columns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDetails {
    /// Its keys as declared; empty: [`IndexDef::columns`], ascending.
    pub keys: Vec<IndexKey>,
    /// INCLUDE.
    pub included: Vec<usize>,
    /// WHERE.
    pub predicate: Option<RowExpr>,
    /// UNIQUE.
    pub is_unique: bool,
    /// NULLS NOT DISTINCT.
    pub are_nulls_equal: bool,
    /// It is the index of a UNIQUE constraint of its name.
    pub constraint: Option<Deferral>,
    /// USING.
    #[serde(deserialize_with = "since::<16, _, _>")]
    pub method: IndexMethod,
}

/// How an index is organised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexMethod {
    /// In the order of its keys.
    #[default]
    Btree,
    /// A graph of the vectors of one column or expression.
    Hnsw { distance: DistanceMetric, m: usize, ef_construction: usize },
    /// A method of this name whose queries are answered by a scan. The index has no rows.
    Scan(String),
    /// An inverted index: a row for each term of its keys, and the key of the row that has it.
    Gin,
}

impl IndexMethod {
    /// As after USING.
    pub fn name(&self) -> &str {
        match self {
            IndexMethod::Btree => "btree",
            IndexMethod::Hnsw { .. } => "hnsw",
            IndexMethod::Scan(name) => name,
            IndexMethod::Gin => "gin",
        }
    }
}

/// One key of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexKey {
    /// What is indexed.
    pub value: KeyPart,
    /// DESC. Lookups find the same rows in any order: it is kept for the definition.
    pub is_descending: bool,
    /// NULLS FIRST.
    pub are_nulls_first: bool,
    /// The operator class, if one was named.
    pub class: Option<String>,
}

/// A value that is computed from a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyPart {
    Column(usize),
    Expression(RowExpr),
}

impl IndexKey {
    /// An ascending column.
    pub fn of_column(column: usize) -> Self {
        IndexKey {
            value: KeyPart::Column(column),
            is_descending: false,
            are_nulls_first: false,
            class: None,
        }
    }
}

impl KeyPart {
    pub fn data_type<'a>(&'a self, table: &'a crate::Relation) -> &'a arrow::datatypes::DataType {
        match self {
            KeyPart::Column(column) => &table.columns[*column].ty.data_type,
            KeyPart::Expression(value) => &value.expr.data_type,
        }
    }

    /// The column, if it is no expression.
    pub fn column(&self) -> Option<usize> {
        if let KeyPart::Column(column) = self { Some(*column) } else { None }
    }
}

impl IndexDef {
    pub fn keys(&self) -> Vec<IndexKey> {
        if self.details.keys.is_empty() {
            self.columns.iter().copied().map(IndexKey::of_column).collect()
        } else {
            self.details.keys.clone()
        }
    }

    /// Whether it has all rows and columns of its table, so that queries can read it instead. Any
    /// other has its keys, then the table's key.
    pub fn is_covering(&self) -> bool {
        !self.columns.is_empty()
    }

    /// Whether its definition names a column.
    pub fn uses(&self, column: usize) -> bool {
        let in_key = |key: &IndexKey| match &key.value {
            KeyPart::Column(own) => *own == column,
            KeyPart::Expression(expr) => expr.columns.contains(&column),
        };
        self.keys().iter().any(in_key)
            || self.details.included.contains(&column)
            || self
                .details
                .predicate
                .as_ref()
                .is_some_and(|predicate| predicate.columns.contains(&column))
    }

    /// Whether a foreign key can reference these columns through it.
    pub fn makes_unique(&self, columns: &[usize]) -> bool {
        let is_immediate =
            self.details.constraint.is_none_or(|deferral| deferral == Deferral::NotDeferrable);
        self.details.is_unique && is_immediate && is_same_set(&self.columns, columns)
    }
}

/// Whether two lists have the same columns in any order.
pub fn is_same_set(a: &[usize], b: &[usize]) -> bool {
    a.len() == b.len()
        && a.iter().all(|column| b.contains(column))
        && b.iter().all(|column| a.contains(column))
}

impl Relation {
    /// Whether it is a table with a declared primary key.
    pub fn has_primary_key(&self) -> bool {
        self.kind() == RelationKind::Table
            && !self.key.is_empty()
            && self.key.iter().all(|column| !self.columns[*column].hidden)
    }

    /// Whether the column or constraint exists that a key of [`Catalog::comments`] names.
    pub fn has_commented(&self, part: &str) -> bool {
        match part.strip_prefix(CONSTRAINT_MARK) {
            None => self.columns.iter().any(|column| column.name == part),
            Some("") => self.has_primary_key() || self.index().is_some(),
            Some(name) => {
                self.rules.checks.iter().any(|check| check.name == name)
                    || self.rules.foreign_keys.iter().any(|key| key.name == name)
            }
        }
    }

    /// The name of its primary key constraint.
    pub fn key_name(&self) -> String {
        self.rules.key_name.clone().unwrap_or_else(|| format!("{}_pkey", self.name))
    }
}

/// In a key of [`Catalog::comments`], before a constraint's name; alone for a table's primary key
/// and an index's constraint.
const CONSTRAINT_MARK: char = '\0';

/// How the name of a retired index begins.
const RETIRED: &str = "eddy_retired_index_";

impl Relation {
    /// Whether it is an index that was dropped or rebuilt while joins read it. It serves nothing
    /// else, and goes with the last of them.
    pub fn is_retired(&self) -> bool {
        self.index().is_some() && self.name.starts_with(RETIRED)
    }

    /// The name that makes an index a retired one.
    pub fn retired_name(&self) -> String {
        format!("{RETIRED}{}", self.id)
    }
}

impl Catalog {
    /// The key in [`Catalog::comments`] for a constraint; `None`: the table has none of that name.
    pub fn constraint_comment_key(
        &self,
        table: &Relation,
        name: &str,
    ) -> Option<(ObjectId, Option<String>)> {
        let unique = self
            .all_indexes(table.id)
            .find(|(relation, index)| relation.name == name && index.details.constraint.is_some());
        let (owner, name) = match unique {
            Some((index, _)) => (index.as_ref(), ""),
            None => {
                (table, if table.has_primary_key() && table.key_name() == name { "" } else { name })
            }
        };
        Some(format!("{CONSTRAINT_MARK}{name}"))
            .filter(|part| owner.has_commented(part))
            .map(|part| (owner.id, Some(part)))
    }

    /// All indexes of a relation, with expression and partial ones.
    pub fn all_indexes(&self, of: ObjectId) -> impl Iterator<Item = (&Arc<Relation>, &IndexDef)> {
        let own =
            self.relations.with_key(RelationKey::IndexOf(of)).filter_map(|r| Some((r, r.index()?)));
        own.filter(|(r, _)| {
            self.is_visible(r.id) && !r.is_retired() && !self.staged.contains_key(&r.id)
        })
    }

    /// The unique indexes of a table.
    pub fn unique_indexes(
        &self,
        of: ObjectId,
    ) -> impl Iterator<Item = (&Arc<Relation>, &IndexDef)> {
        self.all_indexes(of).filter(|(_, index)| index.details.is_unique)
    }

    /// The foreign keys that reference a table, each with its own table.
    pub fn referencing(
        &self,
        parent: ObjectId,
    ) -> impl Iterator<Item = (&Arc<Relation>, &ForeignKey)> {
        let all = self
            .relations
            .with_key(RelationKey::ForeignKeyTo(parent))
            .flat_map(|child| child.rules.foreign_keys.iter().map(move |key| (child, key)));
        all.filter(move |(child, key)| key.parent == parent && !self.staged.contains_key(&child.id))
    }

    /// Whether writes to a table must be checked against more than NOT NULL.
    pub fn has_constraints(&self, table: &Relation) -> bool {
        !table.rules.checks.is_empty()
            || !table.rules.foreign_keys.is_empty()
            || self.unique_indexes(table.id).next().is_some()
            || self.referencing(table.id).next().is_some()
    }
}

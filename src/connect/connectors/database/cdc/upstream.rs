//! The definition of an upstream table. It is stored as JSON among the source's offsets.

use super::contract::CdcPacket;
use crate::connectors::database::TableName;
use crate::connectors::database::mongodb::documents;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// An upstream column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceColumn {
    /// Stays through renames, and is not reused. In PostgreSQL it is `attnum`.
    pub number: u32,
    pub name: String,
    /// The upstream type name.
    pub source_type: String,
    /// What the log needs to know of that type.
    pub type_id: String,
    /// MySQL's character set.
    pub charset: Option<String>,
    /// The corresponding Eddyline type.
    pub sql_type: String,
    /// The labels of an enum or a set.
    pub labels: Vec<String>,
    /// Catalog entries that the text of stored values depends on, such as enum labels at any depth.
    pub type_versions: BTreeSet<String>,
    /// Adding it has given the existing rows a value.
    pub has_initial_value: bool,
    /// NOT NULL, in MySQL.
    pub is_required: bool,
    /// The user lacks the privilege to read it.
    pub is_private: bool,
}

impl SourceColumn {
    /// The type that clients see in place of `sql_type`: PostgreSQL's `varchar`, or a time with its
    /// precision. Nothing enforces its modifier, because the source may widen that at any moment.
    pub fn shown_type(&self) -> Option<eddyline_types::SqlType> {
        use eddyline_types::SqlType as S;
        let modifier =
            self.source_type.split(['(', ')']).nth(1).and_then(|digits| digits.parse::<u32>().ok());
        let precision = modifier.and_then(|digits| u8::try_from(digits).ok());
        match self.sql_type.trim_end_matches("[]") {
            _ if self.sql_type.ends_with("[]") != self.source_type.ends_with("[]") => None,
            "text" if self.source_type.starts_with("character varying") => {
                Some(S::Varchar(modifier))
            }
            "interval" if self.source_type.starts_with("interval(") => Some(S::Interval(precision)),
            "interval" => {
                let fields =
                    self.source_type.strip_prefix("interval ")?.split(['(', '[']).next()?;
                Some(S::QualifiedInterval(
                    eddyline_types::sql_types::IntervalFields::named(fields)?,
                    precision,
                ))
            }
            _ if precision.is_none() || !self.source_type.contains(" time zone") => None,
            "time" => Some(S::Time(precision)),
            "timetz" => Some(S::TimeTz(precision)),
            "timestamp" => Some(S::Timestamp(precision)),
            "timestamptz" => Some(S::Timestamptz(precision)),
            _ => None,
        }
    }

    /// Whether it is a composite or has enums inside. Logged values are not checked against those.
    pub fn has_nested_types(&self) -> bool {
        self.labels.is_empty() && !self.type_versions.is_empty()
    }
}

/// The values of a key column that belong to a range partition, as text. `None` is unbounded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionRange {
    /// The [`SourceColumn::number`].
    pub column: u32,
    /// Inclusive.
    pub from: Option<String>,
    /// Exclusive.
    pub to: Option<String>,
}

/// A PostgreSQL table that stores rows: the table itself, a partition, or an inheritance child.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoragePart {
    /// Changes when it is rewritten, or detached and attached again.
    pub version: String,
    /// It is empty, or was created as a partition: the log has all its rows.
    pub is_logged: bool,
    /// The transaction that has attached it; `None` if it was ever rewritten.
    pub attached_by: Option<u32>,
    /// Contains all its rows. Known only for types that are ordered the same here and upstream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<PartitionRange>,
}

/// The definition of an upstream table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UpstreamTable {
    pub name: TableName,
    /// The replicated columns.
    pub columns: Vec<SourceColumn>,
    /// The highest column number so far. 0 in the state of releases that did not number columns.
    pub last_number: u32,
    /// Definitions with the same OID have the same column numbers. MySQL has none.
    pub oid: Option<u32>,
    /// The replica identity, in index order. Empty means all columns.
    pub key: Vec<String>,
    pub is_partitioned: bool,
    /// It is a collection of documents. Its columns are the paths that our table names.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_schemaless: bool,
    /// The tables that inherit from it. The log has their rows under their own names.
    pub children: Vec<TableName>,
    /// By OID.
    pub parts: BTreeMap<String, StoragePart>,
    /// The publication's row filter, as the OID of its catalog row.
    pub filter: Option<String>,
    /// MySQL's character set for new columns.
    pub charset: Option<String>,
    /// The log may have columns that the user cannot read or see.
    pub has_hidden_columns: bool,
    /// If this changes, the log may have left out changes.
    pub identity: String,
    /// Changes when the table is renamed, or its key is created again.
    pub version: String,
    /// The fingerprint of columns and storage by which definitions without `last_number` are
    /// compared.
    pub layout: String,
    pub estimated_rows: Option<u64>,
    /// If there are any, a snapshot reads only these parts and `selected_ranges`.
    #[serde(skip)]
    pub selected_parts: Vec<String>,
    #[serde(skip)]
    pub selected_ranges: Vec<PartitionRange>,
}

impl UpstreamTable {
    pub fn column(&self, number: u32) -> Option<&SourceColumn> {
        self.columns.iter().find(|column| column.number == number)
    }

    /// An exact match wins over a case-insensitive one.
    pub fn named(&self, name: &str) -> Option<&SourceColumn> {
        eddyline_formats::changes::find_column(
            self.columns.iter().map(|column| column.name.as_str()),
            name,
        )
        .map(|at| &self.columns[at])
    }

    pub fn key_numbers(&self) -> Vec<u32> {
        self.key.iter().filter_map(|name| Some(self.named(name)?.number)).collect()
    }

    /// The names under which the log has its rows.
    pub fn logged_names(&self) -> impl Iterator<Item = &TableName> {
        std::iter::once(&self.name).chain(&self.children)
    }

    /// A packet of the log as rows with named columns.
    pub fn rows_of<'a>(&self, packet: &'a CdcPacket) -> eddyline_types::Result<Cow<'a, CdcPacket>> {
        match self.is_schemaless {
            true => {
                documents::project(packet, &self.columns, &documents::named_header(&self.columns))
                    .map(Cow::Owned)
            }
            false => Ok(Cow::Borrowed(packet)),
        }
    }

    /// With only the key and the selected columns.
    pub fn project(&self, is_selected: impl Fn(&SourceColumn) -> bool) -> UpstreamTable {
        let mut table = self.clone();
        table.columns.retain(|column| is_selected(column) || self.key.contains(&column.name));
        table
    }

    /// Whether rows of the binary log are decoded in the same way with both.
    pub fn decodes_like(&self, other: &UpstreamTable) -> bool {
        let format = |of: &SourceColumn| {
            (
                of.name.clone(),
                of.type_id.clone(),
                of.sql_type.clone(),
                of.charset.clone(),
                of.labels.clone(),
            )
        };
        (&self.name, self.has_hidden_columns) == (&other.name, other.has_hidden_columns)
            && (self.is_schemaless
                || self.columns.iter().map(format).eq(other.columns.iter().map(format)))
    }
}

//! The columns that hold the records of a schema, for `CREATE TABLE t (*)`.

use super::AvroSchema;
use super::schema::{AvroKind, AvroType};
use crate::logical::LogicalAnnotation;

/// Records below this depth become JSONB, which also terminates recursive types.
const STRUCT_DEPTH: usize = 3;

impl AvroSchema {
    /// Names and SQL types. The rows of change events get the types of their source table. Others
    /// get the widest type that the schema can evolve to: `int` may become `long`.
    pub fn columns(&self) -> Vec<(String, String)> {
        let fields = |of: &AvroType| {
            of.records().flat_map(|at| &self.records[at].fields).collect::<Vec<_>>()
        };
        let root = fields(&self.root);
        let is_event = root.iter().any(|field| field.name == "op");
        let after = root
            .iter()
            .find(|field| is_event && field.name == "after")
            .map(|after| fields(&after.of))
            .filter(|all| !all.is_empty());
        let mut columns: Vec<(String, String)> = Vec::new();
        for field in after.as_ref().unwrap_or(&root) {
            // The records of a union may share fields.
            if columns.iter().all(|(name, _)| *name != field.name) {
                columns.push((
                    field.name.clone(),
                    self.sql_type(&field.of, after.is_some(), 0)
                        .unwrap_or_else(|| "JSONB".to_owned()),
                ));
            }
        }
        columns
    }

    /// `None`: only JSONB holds its values.
    fn sql_type(&self, of: &AvroType, is_exact: bool, depth: usize) -> Option<String> {
        let of = of.only_branch()?;
        let name = match (&of.kind, of.logical) {
            (
                AvroKind::Bytes | AvroKind::Fixed(..),
                LogicalAnnotation::Decimal { precision: precision @ 1..=38, scale },
            ) if is_exact && (0..=precision as i32).contains(&scale) => {
                return Some(format!("NUMERIC({precision}, {scale})"));
            }
            (
                AvroKind::Bytes | AvroKind::Fixed(..),
                LogicalAnnotation::Decimal { .. } | LogicalAnnotation::BigDecimal,
            )
            | (AvroKind::Record(_), LogicalAnnotation::VariableDecimal) => "NUMERIC",
            (AvroKind::Int | AvroKind::Long, LogicalAnnotation::Date) => "DATE",
            (AvroKind::Int | AvroKind::Long, LogicalAnnotation::Time(_)) => "TIME",
            (AvroKind::Int | AvroKind::Long, LogicalAnnotation::Timestamp(..)) => "TIMESTAMP",
            (AvroKind::Int | AvroKind::Long, LogicalAnnotation::Duration(_))
            | (AvroKind::Fixed(..), LogicalAnnotation::Interval) => "INTERVAL",
            (AvroKind::Text, LogicalAnnotation::Iso(name)) => name,
            (AvroKind::Text, LogicalAnnotation::Json) => "JSONB",
            (AvroKind::Fixed(..), LogicalAnnotation::Uuid) => "UUID",
            (AvroKind::Text, LogicalAnnotation::Uuid) if is_exact => "UUID",
            (AvroKind::Int, LogicalAnnotation::SmallInt) if is_exact => "SMALLINT",
            (AvroKind::Int, _) if is_exact => "INTEGER",
            (AvroKind::Int | AvroKind::Long, _) => "BIGINT",
            (AvroKind::Boolean, _) => "BOOLEAN",
            (AvroKind::Float, _) => "REAL",
            (AvroKind::Double, _) => "DOUBLE PRECISION",
            (AvroKind::Bytes | AvroKind::Fixed(..), _) => "BYTEA",
            (AvroKind::Text | AvroKind::Enum(..), _) => "VARCHAR",
            (AvroKind::Array(item), _) => {
                return Some(self.sql_type(item, is_exact, depth + 1)? + "[]");
            }
            (AvroKind::Record(at), _)
                if depth < STRUCT_DEPTH && !self.records[*at].fields.is_empty() =>
            {
                let field = |field: &super::schema::AvroField| {
                    let of = self.sql_type(&field.of, is_exact, depth + 1);
                    format!("{} {}", crate::quoted(&field.name), of.as_deref().unwrap_or("JSONB"))
                };
                return Some(format!(
                    "STRUCT<{} >",
                    self.records[*at].fields.iter().map(field).collect::<Vec<_>>().join(", ")
                ));
            }
            (AvroKind::Null | AvroKind::Map(_) | AvroKind::Record(_) | AvroKind::Union(_), _) => {
                return None;
            }
        };
        Some(name.to_owned())
    }
}

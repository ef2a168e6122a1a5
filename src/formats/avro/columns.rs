//! The columns that hold the records of a schema, for `CREATE TABLE t (*)`.

use super::AvroSchema;
use super::schema::{AvroType, Kind};
use crate::logical::Logical;

/// Records below this depth become JSONB, which also terminates recursive types.
const STRUCT_DEPTH: usize = 3;

impl AvroSchema {
    /// Names and SQL types. The rows of change events get the types of their source table. Others get the widest type that the schema can
    /// evolve to: `int` may become `long`.
    pub fn columns(&self) -> Vec<(String, String)> {
        let fields = |of: &AvroType| of.records().flat_map(|at| &self.records[at].fields).collect::<Vec<_>>();
        let root = fields(&self.root);
        let is_event = root.iter().any(|field| field.name == "op");
        let after =
            root.iter().find(|field| is_event && field.name == "after").map(|after| fields(&after.of)).filter(|all| !all.is_empty());
        let mut columns: Vec<(String, String)> = Vec::new();
        for field in after.as_ref().unwrap_or(&root) {
            // The records of a union may share fields.
            if columns.iter().all(|(name, _)| *name != field.name) {
                columns.push((field.name.clone(), self.sql_type(&field.of, after.is_some(), 0).unwrap_or_else(|| "JSONB".to_owned())));
            }
        }
        columns
    }

    /// `None`: only JSONB holds its values.
    fn sql_type(&self, of: &AvroType, is_exact: bool, depth: usize) -> Option<String> {
        let of = of.only_branch()?;
        let name = match (&of.kind, of.logical) {
            (Kind::Bytes | Kind::Fixed(..), Logical::Decimal { precision: precision @ 1..=38, scale })
                if is_exact && (0..=precision as i32).contains(&scale) =>
            {
                return Some(format!("NUMERIC({precision}, {scale})"));
            }
            (Kind::Bytes | Kind::Fixed(..), Logical::Decimal { .. } | Logical::BigDecimal)
            | (Kind::Record(_), Logical::VariableDecimal) => "NUMERIC",
            (Kind::Int | Kind::Long, Logical::Date) => "DATE",
            (Kind::Int | Kind::Long, Logical::Time(_)) => "TIME",
            (Kind::Int | Kind::Long, Logical::Timestamp(..)) => "TIMESTAMP",
            (Kind::Int | Kind::Long, Logical::Duration(_)) | (Kind::Fixed(..), Logical::Interval) => "INTERVAL",
            (Kind::Text, Logical::Iso(name)) => name,
            (Kind::Text, Logical::Json) => "JSONB",
            (Kind::Fixed(..), Logical::Uuid) => "UUID",
            (Kind::Text, Logical::Uuid) if is_exact => "UUID",
            (Kind::Int, Logical::SmallInt) if is_exact => "SMALLINT",
            (Kind::Int, _) if is_exact => "INTEGER",
            (Kind::Int | Kind::Long, _) => "BIGINT",
            (Kind::Boolean, _) => "BOOLEAN",
            (Kind::Float, _) => "REAL",
            (Kind::Double, _) => "DOUBLE PRECISION",
            (Kind::Bytes | Kind::Fixed(..), _) => "BYTEA",
            (Kind::Text | Kind::Enum(..), _) => "VARCHAR",
            (Kind::Array(item), _) => return Some(self.sql_type(item, is_exact, depth + 1)? + "[]"),
            (Kind::Record(at), _) if depth < STRUCT_DEPTH && !self.records[*at].fields.is_empty() => {
                let field = |field: &super::schema::AvroField| {
                    let of = self.sql_type(&field.of, is_exact, depth + 1);
                    format!("{} {}", crate::quoted(&field.name), of.as_deref().unwrap_or("JSONB"))
                };
                return Some(format!("STRUCT<{} >", self.records[*at].fields.iter().map(field).collect::<Vec<_>>().join(", ")));
            }
            (Kind::Null | Kind::Map(_) | Kind::Record(_) | Kind::Union(_), _) => return None,
        };
        Some(name.to_owned())
    }
}

//! The columns and constraints in the definition of a table or source.

use super::{DefinitionReader, ObjectDefinition, literal};
use crate::ddl::type_names;
use crate::ddl::{alter, sequences};
use arrow::datatypes::DataType;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::constraint::OnDuplicate;
use eddyline_protocol::{ColumnDef, Relation, RelationKind};
use eddyline_sql::ParsedStatement;
use eddyline_sql::bind::dml::parse_expr;
use eddyline_sql::parse::CreateTree;
use eddyline_sql::parse::{AlterAction, LocatedName, ObjectTree, StatementTree};
use eddyline_types::Result;
use eddyline_types::identifier::quote_ident;
use std::fmt;

/// A column as SQL.
#[derive(Clone, Debug)]
pub(super) struct ColumnClause {
    pub name: String,
    pub data_type: String,
    /// The GENERATED clause, or empty.
    pub generation: String,
    /// The DEFAULT clause, or empty.
    pub default: String,
    pub is_required: bool,
}

impl fmt::Display for ColumnClause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}{}{}{}",
            self.name,
            self.data_type,
            if self.is_required { " NOT NULL" } else { "" },
            self.generation,
            self.default
        )
    }
}

fn last_watermark<'t>(
    tree: &'t CreateTree,
    statements: &'t [ParsedStatement],
) -> Option<(&'t LocatedName, &'t sqlparser::ast::Expr)> {
    let alters = statements.iter().filter_map(|statement| match &statement.tree {
        StatementTree::Object(tree) => {
            if let ObjectTree::AlterTable(alter) = tree.as_ref() {
                Some(alter)
            } else {
                None
            }
        }
        _ => None,
    });
    let altered = alters.flat_map(|alter| &alter.actions).rev().find_map(|action| match action {
        AlterAction::Watermark(column, expr) => Some((column, expr.as_ref())),
        _ => None,
    });
    altered.or(tree.watermark.as_ref().map(|(column, expr)| (column, expr)))
}

impl DefinitionReader<'_> {
    pub(super) fn type_name(&self, column: &ColumnDef) -> Result<String> {
        type_names::printed(self.catalog, &column.ty)
    }

    fn column(&self, table: &Relation, column: &ColumnDef) -> Result<ColumnClause> {
        let identity = column.identity.and_then(|identity| {
            let owner = Some((table.id, column.name.clone()));
            let (name, sequence) = self.catalog.relations.values().find_map(|found| {
                Some((&found.name, found.sequence().filter(|of| of.owner == owner)?))
            })?;
            let when = if identity == IdentityGeneration::Always { "ALWAYS" } else { "BY DEFAULT" };
            Some(format!(
                " GENERATED {when} AS IDENTITY (SEQUENCE NAME {} {})",
                quote_ident(name),
                sequences::options_clause(sequence)
            ))
        });
        let default = column
            .default
            .as_ref()
            .filter(|_| identity.is_none())
            .map(|text| parse_expr(text))
            .transpose()?;
        let generated = column
            .generated
            .as_ref()
            .map(|text| format!(" GENERATED ALWAYS AS ({}) STORED", self.qualified(text, table)));
        Ok(ColumnClause {
            name: quote_ident(&column.name).into(),
            data_type: self.type_name(&table.cdc_source().map_or_else(
                || column.clone(),
                |_| ColumnDef { ty: column.ty.without_shown_type(), ..column.clone() },
            ))?,
            default: default
                .map(|expr| format!(" DEFAULT {}", self.qualified(&expr.to_string(), table)))
                .unwrap_or_default(),
            generation: identity.or(generated).unwrap_or_default(),
            is_required: column.is_required(),
        })
    }

    pub(super) fn read_table(
        &self,
        table: &Relation,
        tree: &CreateTree,
        statements: &[ParsedStatement],
        object: &mut ObjectDefinition,
    ) -> Result<()> {
        let included: Vec<_> =
            object.options.extract_if(.., |name, _| name.starts_with("include.")).collect();
        for column in table.columns.iter().filter(|column| !column.hidden) {
            let Some((option, _)) = included.iter().find(|(_, name)| *name == column.name) else {
                object.columns.push(self.column(table, column)?);
                continue;
            };
            let what = match option.strip_prefix("include.header.") {
                Some(header) => format!(
                    "HEADER {}{}",
                    literal(header),
                    if column.ty.data_type == DataType::Utf8 { " VARCHAR" } else { "" }
                ),
                None => option.trim_start_matches("include.").to_uppercase(),
            };
            object.body += &format!(" INCLUDE {what} AS {}", quote_ident(&column.name));
        }
        if let Some(((written, expr), watermark)) =
            last_watermark(tree, statements).zip(table.time.watermark.as_ref())
        {
            let name = &table.columns[watermark.column].name;
            let mut text = expr.to_string();
            if written.name != *name {
                alter::rename_in(&mut text, &written.name, name)?;
            }
            object.watermark = Some(format!("WATERMARK FOR {} AS {text}", quote_ident(name)));
        }
        if let Some(columns) = table.rules.distribution.and_then(|count| table.key.get(..count)) {
            object.distribution = format!(" DISTRIBUTED BY ({})", table.column_list(columns));
        }
        object.body += if table.append_only && table.kind() == RelationKind::Table {
            " APPEND ONLY"
        } else {
            ""
        };
        object.body += match table.rules.on_duplicate {
            None => "",
            Some(OnDuplicate::Overwrite) => " ON CONFLICT DO UPDATE FULL",
            Some(OnDuplicate::Ignore) => " ON CONFLICT DO NOTHING",
            Some(OnDuplicate::UpdateIfNotNull) => " ON CONFLICT DO UPDATE IF NOT NULL",
            Some(OnDuplicate::Error) => " ON CONFLICT ERROR",
        };
        if let Some((source, (_, upstream))) = table.cdc_source().zip(tree.captured.as_ref()) {
            object.body += &format!(
                " FROM {} TABLE {}",
                self.get(source)?.qualified_name(),
                literal(
                    table
                        .spec()
                        .and_then(|spec| spec.options.get(eddyline_protocol::cdc::SOURCE_TABLE))
                        .unwrap_or(upstream)
                )
            );
        }
        self.read_constraints(table, object)
    }

    fn read_constraints(&self, table: &Relation, object: &mut ObjectDefinition) -> Result<()> {
        let key = table.has_primary_key().then(|| {
            (table.key_name(), format!("PRIMARY KEY ({})", table.column_list(&table.key)))
        });
        let unique = self
            .catalog
            .all_indexes(table.id)
            .filter(|(_, index)| index.details.constraint.is_some());
        let unique = unique
            .map(|(relation, index)| (relation.name.clone(), index.constraint_definition(table)));
        let checks = table
            .rules
            .checks
            .iter()
            .map(|check| (check.name.clone(), self.qualified(&check.definition(true), table)));
        object.constraints = key
            .into_iter()
            .chain(unique)
            .chain(checks)
            .map(|(name, text)| (quote_ident(&name).into(), text))
            .collect();
        for key in &table.rules.foreign_keys {
            object.foreign_keys.insert(
                quote_ident(&key.name).into(),
                key.definition(table, self.get(key.parent)?, false),
            );
        }
        Ok(())
    }
}

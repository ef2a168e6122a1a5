//! SHOW of relations, jobs and definitions, DESCRIBE: rows made from the catalog snapshot.

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{EmptyRelation, Expr, LogicalPlan, LogicalPlanBuilder, lit};
use eddyline_expr::bound::BoundQuery;
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::Relation;
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::names::SYSTEM_SCHEMAS;
use eddyline_sql::bind::query::bind_text;
use eddyline_sql::parse::ShowTree;
use eddyline_sql::statement::{BoundStatement, SelectQuery};
use eddyline_types::sql_types::sql_name;
use eddyline_types::{Error, Result, SqlState};
use regex::Regex;
use std::sync::Arc;

pub(crate) fn bind_show(binder: &Binder<'_>, tree: &ShowTree) -> Result<BoundStatement> {
    let catalog = binder.context.catalog;
    match tree {
        ShowTree::Relations {
            kind: eddyline_protocol::RelationKind::Index,
            schema: Some(table),
            like: None,
        } if !binder.schema_exists(table) => {
            let table = binder.relation(&sqlparser::ast::Ident::with_quote('"', table).into())?;
            sorted_names(catalog.all_indexes(table.id).map(|(index, _)| &index.name))
        }
        ShowTree::Relations { kind, schema, like } => {
            let like = like.as_deref().map(like_pattern).transpose()?;
            let in_path = |s: &str| match schema {
                Some(schema) => s == schema,
                None => binder.context.search_path.iter().any(|p| p == s),
            };
            if let Some(schema) = schema
                && !binder.schema_exists(schema)
            {
                return Err(Error::user(
                    SqlState::INVALID_SCHEMA_NAME,
                    format!("schema \"{schema}\" does not exist"),
                ));
            }
            let listed = catalog.relations.values().filter(|r| {
                r.kind() == *kind
                    && in_path(&r.schema_name)
                    && catalog.is_visible(r.id)
                    && !r.is_retired()
            });
            let names = listed.map(|r| r.function().map_or(&r.name, |function| &function.name));
            sorted_names(names.filter(|name| like.as_ref().is_none_or(|like| like.is_match(name))))
        }
        ShowTree::Jobs => {
            // Progress is runtime state, so it comes from a system table.
            const JOBS: &str = "SELECT id AS \"Id\", definition AS \"Statement\", progress AS \
                                \"Progress\" FROM eddy_catalog.jobs WHERE status = 'creating' \
                                ORDER BY id";
            bind_text(binder, JOBS).map(|select| {
                BoundStatement::Query(Box::new(SelectQuery { tag: "SHOW", ..select }))
            })
        }
        ShowTree::Schemas => {
            let mut names: Vec<String> = catalog.schemas.clone();
            names.push(eddyline_protocol::catalog::DEFAULT_SCHEMA.to_string());
            names.extend(SYSTEM_SCHEMAS.map(str::to_string));
            names.sort();
            names.dedup();
            rows(&["Name"], names.into_iter().map(|n| vec![n]).collect())
        }
        ShowTree::Databases => {
            sorted_names(catalog.databases.keys().chain([&DEFAULT_DATABASE.to_owned()]))
        }
        ShowTree::Secrets => sorted_names(catalog.secrets.keys()),
        ShowTree::Connections => sorted_names(catalog.connections.keys()),
        ShowTree::Create { kind, name } => {
            let relation = binder.relation(name)?;
            if relation.kind() != *kind {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is not a {}", relation.name, kind.name()),
                ));
            }
            let relation = crate::with_current_names(&relation, catalog, binder.context.database)
                .map_or(relation, Arc::new);
            let full = format!("{}.{}", relation.schema_name, relation.name);
            rows(
                &["Name", "Create Sql"],
                vec![vec![full, eddyline_sql::redacted_definition(&relation)]],
            )
        }
        ShowTree::Columns { name } => {
            let of_system = |field: &Arc<Field>| {
                vec![
                    field.name().clone(),
                    sql_name(field.data_type()),
                    (field.name() == "tableoid").to_string(),
                    String::new(),
                ]
            };
            let columns = match binder.relation(name) {
                Ok(relation) => describe(binder, &relation),
                Err(error) => binder
                    .system_table(&binder.qualified(name)?)
                    .ok_or(error)?
                    .schema()
                    .fields()
                    .iter()
                    .map(of_system)
                    .collect(),
            };
            rows(&["Name", "Type", "Is Hidden", "Description"], columns)
        }
    }
}

fn sorted_names<'a>(names: impl Iterator<Item = &'a String>) -> Result<BoundStatement> {
    let mut names: Vec<_> = names.map(|name| vec![name.clone()]).collect();
    names.sort();
    rows(&["Name"], names)
}

fn describe(binder: &Binder<'_>, relation: &Relation) -> Vec<Vec<String>> {
    let mut out: Vec<Vec<String>> = relation
        .columns
        .iter()
        .filter(|c| !c.hidden)
        .map(|c| {
            let mut notes = Vec::new();
            if c.is_required() {
                notes.push("not null".to_string());
            }
            if let Some(default) = &c.default {
                notes.push(format!("default {default}"));
            }
            if let Some(generated) = &c.generated {
                notes.push(format!("generated always as ({generated})"));
            }
            notes.extend(
                binder.context.catalog.comments.get(&(relation.id, Some(c.name.clone()))).cloned(),
            );
            vec![c.name.clone(), c.ty.sql_type().to_string(), "false".to_string(), notes.join(", ")]
        })
        .collect();
    let key: Vec<&str> = relation
        .key
        .iter()
        .filter_map(|k| relation.columns.get(*k))
        .filter(|c| !c.hidden)
        .map(|c| c.name.as_str())
        .collect();
    if !key.is_empty() {
        out.push(vec!["primary key".into(), key.join(", "), String::new(), String::new()]);
    }
    out
}

/// A query that gives text rows.
fn rows(names: &[&str], rows: Vec<Vec<String>>) -> Result<BoundStatement> {
    let schema = Arc::new(Schema::new(
        names.iter().map(|n| Field::new(*n, DataType::Utf8, true)).collect::<Vec<_>>(),
    ));
    let plan = if rows.is_empty() {
        let schema = DFSchema::try_from(schema.as_ref().clone()).map_err(from_datafusion)?;
        LogicalPlan::EmptyRelation(EmptyRelation {
            produce_one_row: false,
            schema: Arc::new(schema),
        })
    } else {
        let values = rows.into_iter().map(|r| r.into_iter().map(lit).collect()).collect();
        let columns: Vec<Expr> = names
            .iter()
            .enumerate()
            .map(|(i, n)| {
                Expr::Column(datafusion::common::Column::new_unqualified(format!(
                    "column{}",
                    i + 1
                )))
                .alias(*n)
            })
            .collect();
        LogicalPlanBuilder::values(values)
            .and_then(|b| b.project(columns))
            .and_then(|b| b.build())
            .map_err(from_datafusion)?
    };
    let query = BoundQuery { plan, output: schema };
    Ok(BoundStatement::Query(Box::new(SelectQuery {
        query,
        parameters: Vec::new(),
        lookup: None,
        direct: None,
        reads: Vec::new(),
        tag: "SHOW",
        locking: Vec::new(),
        embeddings: Vec::new(),
    })))
}

fn like_pattern(like: &str) -> Result<Regex> {
    let mut pattern = String::from("(?s)^");
    for c in like.chars() {
        match c {
            '%' => pattern.push_str(".*"),
            '_' => pattern.push('.'),
            other => pattern.push_str(&regex::escape(&other.to_string())),
        }
    }
    pattern.push('$');
    Regex::new(&pattern).map_err(|e| {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("invalid pattern: {e}"))
    })
}

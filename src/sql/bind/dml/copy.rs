//! COPY FROM and COPY TO.

use crate::bind::names::quoted;
use crate::bind::{Binder, connections, dml, query};
use crate::parse::{CopySource, CopyTree};
use crate::statement::{BoundStatement, CopyIn, CopyOptions, FeedDestination};
use arrow::datatypes::{Field, Schema};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::Expr;
use eddyline_expr::encode::positional;
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast;
use std::collections::BTreeMap;

pub fn bind_copy(binder: &Binder<'_>, tree: &CopyTree) -> Result<BoundStatement> {
    connections::check_secrets(
        binder,
        &tree.file.iter().map(|path| ("path".to_owned(), path.clone())).collect(),
    )?;
    match (&tree.source, tree.to) {
        (CopySource::Query(_), false) => {
            Err(Error::user(SqlState::SYNTAX_ERROR, "COPY query FROM is not possible"))
        }
        (CopySource::Feed(_), false) => {
            Err(Error::user(SqlState::SYNTAX_ERROR, "COPY query FROM is not possible"))
        }
        (CopySource::Feed(feed), true) => {
            let feed = crate::parse::FeedTree {
                to: FeedDestination::Copy(tree.options.clone()),
                ..feed.as_ref().clone()
            };
            crate::bind::utility::feed::bind_subscribe(binder, &feed)
        }
        (CopySource::Query(query), true) => Ok(BoundStatement::CopyOut {
            query: Box::new(query::bind_select(binder, query)?),
            options: tree.options.clone(),
            file: tree.file.clone(),
        }),
        (CopySource::Table { name, columns }, true) => {
            binder.relation(name)?;
            let list = if columns.is_empty() {
                "*".to_string()
            } else {
                columns.iter().map(|c| quoted(&c.name)).collect::<Vec<_>>().join(", ")
            };
            let parsed = crate::parse::parse(&format!("SELECT {list} FROM {name}"))?
                .pop()
                .ok_or_else(|| Error::internal("an empty query"))?;
            let crate::parse::StatementTree::Sql(statement) = &parsed.tree else {
                return Err(Error::internal("a query was expected"));
            };
            let ast::Statement::Query(select) = statement.as_ref() else {
                return Err(Error::internal("a query was expected"));
            };
            let inner = Binder::new(&parsed, &binder.context, &[], false);
            Ok(BoundStatement::CopyOut {
                query: Box::new(query::bind_select(&inner, select)?),
                options: tree.options.clone(),
                file: tree.file.clone(),
            })
        }
        (CopySource::Table { name, columns }, false) => {
            let relation = binder.target(name, "copy to")?;
            let mut targets = Vec::new();
            for column in columns {
                targets.push(
                    dml::column_position(&relation, &column.name)
                        .map_err(|e| e.with_position(column.position))?,
                );
            }
            if targets.is_empty() {
                targets = (0..relation.columns.len())
                    .filter(|i| {
                        !relation.columns[*i].hidden && relation.columns[*i].generated.is_none()
                    })
                    .collect();
            }
            Ok(BoundStatement::CopyIn(Box::new(rows_into(
                binder,
                &relation,
                targets,
                tree.options.clone(),
            )?)))
        }
    }
}

/// Plans the conversion of rows with the columns `targets` to table rows.
pub(crate) fn rows_into(
    binder: &Binder<'_>,
    relation: &Relation,
    targets: Vec<usize>,
    options: CopyOptions,
) -> Result<CopyIn> {
    let mut values: BTreeMap<usize, Expr> = BTreeMap::new();
    let mut numbered = Vec::new();
    for (position, column) in
        relation.columns.iter().enumerate().filter(|(_, c)| !c.is_row_id() && c.generated.is_none())
    {
        let as_sent = Expr::Column(Column::new_unqualified(&column.name));
        let value = if targets.contains(&position) {
            as_sent
        } else if let Some(sequence) = super::columns::batched_sequence(binder, relation, column)? {
            numbered.push((position, sequence.id));
            as_sent
        } else {
            dml::stored_default(binder, column)?
        };
        values.insert(position, value);
    }
    let columns = targets
        .iter()
        .chain(numbered.iter().map(|(position, _)| position))
        .map(|c| &relation.columns[*c]);
    let fields: Vec<Field> =
        columns.map(|c| Field::new(&c.name, c.ty.data_type.clone(), true)).collect();
    let schema = DFSchema::try_from(Schema::new(fields)).map_err(|e| binder.failure(e))?;
    dml::add_generated(binder, relation, &mut values)?;
    let row = Vec::from_iter(values.into_values());
    row.iter().try_for_each(crate::routines::check_absent)?;
    let exprs = row.iter().map(|e| positional(e, &schema)).collect::<Result<_>>()?;
    let late = super::generated::encode_late(binder, relation, &row)?;
    Ok(CopyIn { relation: relation.id, columns: targets, exprs, late, numbered, options })
}

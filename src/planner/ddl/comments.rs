//! COMMENT ON relations, their columns and their constraints.

use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_sql::bind::{Binder, dml};
use eddyline_sql::parse::fold;
use eddyline_sql::statement::{BoundStatement, DdlStatement};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;

/// `kind` is the relation's kind, or `None` for a column.
pub(crate) fn bind_comment(
    binder: &Binder<'_>,
    kind: Option<RelationKind>,
    name: &ObjectName,
    text: Option<&str>,
) -> Result<BoundStatement> {
    let (relation, column) = match (kind, name.0.split_last()) {
        (None, Some((column, table))) if !table.is_empty() => {
            (ObjectName(table.to_vec()), column.as_ident())
        }
        (None, _) => {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "column name must be qualified"));
        }
        (Some(_), _) => (name.clone(), None),
    };
    let relation = binder.relation(&relation)?;
    if let Some(kind) = kind.filter(|kind| *kind != relation.kind()) {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a {}", relation.name, kind.name()),
        ));
    }
    let column = column.map(|i| fold(&i.value, i.quote_style.is_some()));
    if let Some(column) = &column {
        dml::visible_column(&relation, column)?;
    }
    // An empty string removes the comment, as in PostgreSQL.
    let text = text.filter(|t| !t.is_empty()).map(str::to_owned);
    let change = CatalogChange::Comment { relation: relation.id, column, text };
    Ok(DdlStatement::of_change("COMMENT", change, false).into())
}

pub(crate) fn on_constraint(
    binder: &Binder<'_>,
    table: &ObjectName,
    name: &str,
    text: Option<&str>,
) -> Result<BoundStatement> {
    let table = binder.relation(table)?;
    let (relation, column) =
        binder.context.catalog.constraint_comment_key(&table, name).ok_or_else(|| {
            Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("constraint \"{name}\" for table \"{}\" does not exist", table.name),
            )
        })?;
    let change = CatalogChange::Comment {
        relation,
        column,
        text: text.filter(|text| !text.is_empty()).map(str::to_owned),
    };
    Ok(DdlStatement::of_change("COMMENT", change, false).into())
}

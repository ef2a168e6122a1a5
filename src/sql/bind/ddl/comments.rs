//! COMMENT ON relations and their columns.

use crate::bind::{Binder, dml};
use crate::statement::Bound;
use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;

/// `kind`: that of the relation; `None`: a column is named.
pub(crate) fn bind_comment(binder: &Binder<'_>, kind: Option<RelationKind>, name: &ObjectName, text: Option<&str>) -> Result<Bound> {
    let (relation, column) = match (kind, name.0.split_last()) {
        (None, Some((column, table))) if !table.is_empty() => (ObjectName(table.to_vec()), column.as_ident()),
        (None, _) => return Err(Error::user(SqlState::SYNTAX_ERROR, "column name must be qualified")),
        (Some(_), _) => (name.clone(), None),
    };
    let relation = binder.relation(&relation)?;
    if let Some(kind) = kind.filter(|kind| *kind != relation.kind) {
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is not a {}", relation.name, kind.name())));
    }
    let column = column.map(|i| crate::parse::fold(&i.value, i.quote_style.is_some()));
    if let Some(column) = &column {
        dml::visible_column(&relation, column)?;
    }
    // An empty text is none, as in Postgres.
    let text = text.filter(|t| !t.is_empty()).map(str::to_owned);
    let change = CatalogChange::Comment { relation: relation.id, column, text };
    Ok(Bound::ChangeCatalog { change: Box::new(change), tag: "COMMENT", lenient: false })
}

//! CREATE TEMPORARY TABLE: a table in a schema of its session, which comes with the first one and goes with the session.

use crate::bind::Binder;
use crate::parse::CreateTree;
use crate::statement::Bound;
use eddyline_protocol::catalog::TEMPORARY;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

/// The session's own schema, for statements that do not know its name.
const ALIAS: &str = "pg_temp";

impl Binder<'_> {
    /// The schema that a name means.
    pub(crate) fn schema_named<'s>(&'s self, schema: &'s str) -> &'s str {
        if schema == ALIAS { self.context.temporary } else { schema }
    }
}

/// Whether a schema is for temporary tables, of whatever session.
pub(crate) fn is_temporary(schema: &str) -> bool {
    schema.starts_with(TEMPORARY)
}

pub(crate) fn bind_table(binder: &Binder<'_>, tree: &CreateTree) -> Result<Bound> {
    let (name, schema) = (binder.qualified(&tree.name)?, binder.context.temporary);
    if name.schema.as_ref().is_some_and(|s| binder.schema_named(s) != schema) {
        let message = "cannot create temporary relation in non-temporary schema";
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message));
    }
    if !binder.schema_exists(schema) {
        let statements = vec![format!("CREATE SCHEMA \"{schema}\""), binder.parsed.text.clone()];
        let tag = if tree.query.is_some() { "SELECT" } else { "CREATE TABLE" };
        return Ok(Bound::InSteps { statements, undo: None, tag });
    }
    let part = |name: &str| ObjectNamePart::Identifier(Ident::with_quote('"', name));
    let place = ObjectName(vec![part(schema), part(&name.name)]);
    binder.bind_create(&CreateTree { name: place, temporary: false, ..tree.clone() })
}

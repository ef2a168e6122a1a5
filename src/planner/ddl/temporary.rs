//! CREATE TEMPORARY TABLE and VIEW. A session's temporary schema is created on first use and
//! dropped when the session ends.

use crate::statements::bind_create;
use eddyline_protocol::catalog::TEMPORARY;
use eddyline_sql::bind::Binder;
use eddyline_sql::parse::{CreateTree, CreateViewTree};
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

/// Whether a schema is for temporary tables, of whatever session.
pub(crate) fn is_temporary(schema: &str) -> bool {
    schema.starts_with(TEMPORARY)
}

pub(crate) fn bind_table(binder: &Binder<'_>, tree: &CreateTree) -> Result<BoundStatement> {
    let bound = in_own_schema(binder, &tree.name, |binder, name| {
        bind_create(binder, &CreateTree { name, temporary: false, ..tree.clone() })
    })?;
    if !tree.is_dropped_at_commit {
        return Ok(bound);
    }
    let mut ddl = as_steps(bound).map_err(|_| {
        Error::unsupported("ON COMMIT DROP for a table without declared columns is not supported")
    })?;
    ddl.steps.push(DdlStep::DropAtCommit);
    Ok(ddl.into())
}

pub(crate) fn bind_view(binder: &Binder<'_>, tree: &CreateViewTree) -> Result<BoundStatement> {
    in_own_schema(binder, &tree.name, |binder, name| {
        super::create::bind_view(binder, &CreateViewTree { name, ..tree.clone() })
    })
}

/// Returns `Err` with the statement if its columns must still be discovered.
fn as_steps(bound: BoundStatement) -> std::result::Result<DdlStatement, Box<BoundStatement>> {
    match bound {
        BoundStatement::Ddl(ddl) => Ok(*ddl),
        BoundStatement::CreateRelation(create) => Ok(DdlStatement::new(
            format!("CREATE {}", create.relation.kind().name().to_uppercase()),
            vec![DdlStep::Create(create)],
        )),
        other => Err(Box::new(other)),
    }
}

fn in_own_schema(
    binder: &Binder<'_>,
    name: &ObjectName,
    bind: impl Fn(&Binder<'_>, ObjectName) -> Result<BoundStatement>,
) -> Result<BoundStatement> {
    let (name, schema) = (binder.qualified(name)?, binder.context.temporary);
    if name.schema.as_ref().is_some_and(|s| binder.schema_named(s) != schema) {
        let message = "cannot create temporary relation in non-temporary schema";
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message));
    }
    let part = |name: &str| ObjectNamePart::Identifier(Ident::with_quote('"', name));
    let place = ObjectName(vec![part(schema), part(&name.name)]);
    if binder.schema_exists(schema) {
        return bind(binder, place);
    }
    let mut catalog = binder.context.catalog.clone();
    catalog.schemas.push(schema.to_owned());
    catalog.schema_owners.insert(schema.to_owned(), binder.context.user.to_owned());
    Ok(as_steps(bind(&binder.in_catalog(&catalog), place)?).map_or_else(
        |other| *other,
        |mut ddl| {
            ddl.steps.splice(..0, super::schemas::creation(binder, schema, None));
            ddl.into()
        },
    ))
}

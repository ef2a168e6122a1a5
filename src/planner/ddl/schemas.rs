//! CREATE SCHEMA and DROP SCHEMA.

use super::drop::{dependents_first, drop_steps};
use super::roles::role_name;
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::names::{SYSTEM_SCHEMAS, folded};
use eddyline_sql::bind::references::left_dangling;
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, SchemaName};
use std::sync::Arc;

pub(crate) fn bind_create(
    binder: &Binder<'_>,
    name: &SchemaName,
    if_not_exists: bool,
) -> Result<BoundStatement> {
    let (name, owner) = match name {
        SchemaName::Simple(name) => (binder.qualified(name)?.name, None),
        SchemaName::NamedAuthorization(name, owner) => {
            (binder.qualified(name)?.name, Some(role_name(binder, &folded(owner))))
        }
        SchemaName::UnnamedAuthorization(owner) => {
            (role_name(binder, &folded(owner)), Some(role_name(binder, &folded(owner))))
        }
    };
    check_name(&name)?;
    let exists = format!("schema \"{name}\" already exists");
    match (binder.schema_exists(&name), if_not_exists) {
        (true, true) => {
            binder.check_privilege(Privilege::Create, &binder.database())?;
            Ok(DdlStatement {
                notices: vec![format!("{exists}, skipping")],
                ..DdlStatement::new("CREATE SCHEMA", Vec::new())
            }
            .into())
        }
        (true, false) => Err(Error::user(SqlState::DUPLICATE_SCHEMA, exists)),
        (false, _) => Ok(DdlStatement {
            is_lenient: if_not_exists,
            ..DdlStatement::new("CREATE SCHEMA", creation(binder, &name, owner))
        }
        .into()),
    }
}

/// Refuses a name that is reserved for the system.
pub(super) fn check_name(name: &str) -> Result<()> {
    if name.starts_with("pg_") || SYSTEM_SCHEMAS.contains(&name) {
        return Err(Error::user(SqlState("42939"), format!("unacceptable schema name \"{name}\""))
            .with_detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    Ok(())
}

/// The steps that create a schema. If its owner is not in the catalog, root owns it.
pub(super) fn creation(binder: &Binder<'_>, name: &str, owner: Option<String>) -> Vec<DdlStep> {
    let owner = owner.or_else(|| {
        Some(binder.context.user.to_owned())
            .filter(|user| binder.context.catalog.roles.contains_key(user))
    });
    let owned = owner.map(|owner| CatalogChange::SetOwner {
        object: PrivilegeObject::Schema(name.to_owned()),
        owner,
    });
    std::iter::once(CatalogChange::CreateSchema(name.to_owned()))
        .chain(owned)
        .map(DdlStep::Change)
        .collect()
}

pub(crate) fn bind_drop(
    binder: &Binder<'_>,
    names: &[ObjectName],
    if_exists: bool,
    cascade: bool,
) -> Result<BoundStatement> {
    let (mut schemas, mut notices) = (Vec::new(), Vec::new());
    for name in names {
        let name = binder.qualified(name)?.name;
        if name == DEFAULT_SCHEMA || SYSTEM_SCHEMAS.contains(&name.as_str()) {
            let message =
                format!("cannot drop schema {name} because it is required by the database system");
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message));
        }
        let missing = format!("schema \"{name}\" does not exist");
        match (binder.schema_exists(&name), if_exists) {
            (true, _) => binder
                .check_owner(&PrivilegeObject::Schema(name.clone()))
                .map(|()| schemas.push(name))?,
            (false, true) => notices.push(format!("{missing}, skipping")),
            (false, false) => return Err(Error::user(SqlState::INVALID_SCHEMA_NAME, missing)),
        }
    }
    let inside: Vec<Arc<Relation>> = binder
        .context
        .catalog
        .relations
        .values()
        .filter(|r| schemas.contains(&r.schema_name))
        .cloned()
        .collect();
    if let Some(first) = inside.first().filter(|_| !cascade) {
        let name = &first.schema_name;
        return Err(Error::user(
            SqlState::DEPENDENT_OBJECTS,
            format!("cannot drop schema {name} because other objects depend on it"),
        )
        .with_detail(format!(
            "{} {name}.{} depends on schema {name}",
            first.kind().name(),
            first.name
        ))
        .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
    }
    let dropped = dependents_first(binder, &inside);
    let warnings = left_dangling(binder.context.catalog, &dropped);
    let mut steps = drop_steps(binder, &dropped, cascade)?;
    steps.extend(schemas.into_iter().map(|name| DdlStep::Change(CatalogChange::DropSchema(name))));
    Ok(DdlStatement { notices, warnings, ..DdlStatement::new("DROP SCHEMA", steps) }.into())
}

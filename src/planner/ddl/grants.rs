//! GRANT, REVOKE and OWNER TO.

use super::functions;
use super::roles::role_name;
use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::privileges::{DefaultPrivilege, Privilege, PrivilegeObject};
use eddyline_protocol::role::ROOT;
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::options::INDEX_OWNER_IGNORED;
use eddyline_sql::parse::{GrantTargets, PrivilegeTree};
use eddyline_sql::statement::{BoundStatement, DdlStatement};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// GRANT, REVOKE, ALTER .. OWNER TO.
pub fn bind_privileges(binder: &Binder<'_>, tree: &PrivilegeTree) -> Result<BoundStatement> {
    let change = |change, tag| Ok(DdlStatement::of_change(tag, change, false).into());
    let tag = |is_grant| if is_grant { "GRANT" } else { "REVOKE" };
    let role = |name: &String| role_name(binder, name);

    match tree {
        PrivilegeTree::Members { is_grant, roles, members } => {
            let is_grant = *is_grant;
            let members = members.iter().map(role).collect();
            let tag = if is_grant { "GRANT ROLE" } else { "REVOKE ROLE" };
            change(CatalogChange::SetMembers { is_grant, roles: roles.clone(), members }, tag)
        }
        PrivilegeTree::Privileges { is_grant, privileges, on, roles } => {
            let privileges = privileges_by_object(binder, privileges.as_deref(), on)?;
            let roles = roles.iter().map(role).collect();
            change(CatalogChange::Grant { is_grant: *is_grant, privileges, roles }, tag(*is_grant))
        }
        PrivilegeTree::DefaultPrivileges { is_grant, privileges, kind, owners, schemas, roles } => {
            let there = kind.privileges();
            if let Some(wrong) = privileges.iter().flatten().find(|right| !there.contains(right)) {
                return Err(Error::user(
                    SqlState("0LP01"),
                    format!("invalid privilege type {}", wrong.name()),
                ));
            }
            let owners = if owners.is_empty() {
                vec![binder.context.user.to_owned()]
            } else {
                owners.iter().map(role).collect()
            };
            let schemas = if schemas.is_empty() {
                vec![None]
            } else {
                schemas.iter().cloned().map(Some).collect()
            };
            let scope = binder.context.catalog.privilege_scope(binder.context.database);
            let entry = |owner: &String, schema: &Option<String>| {
                let database = scope.clone().filter(|_| schema.is_none());
                DefaultPrivilege {
                    owner: owner.clone(),
                    schema: schema.clone(),
                    kind: *kind,
                    database,
                }
            };
            let on = owners
                .iter()
                .flat_map(|owner| schemas.iter().map(move |schema| entry(owner, schema)))
                .collect();
            let privileges = privileges.clone().unwrap_or_else(|| there.to_vec());
            let roles = roles.iter().map(role).collect();
            change(
                CatalogChange::GrantDefault { is_grant: *is_grant, on, privileges, roles },
                "ALTER DEFAULT PRIVILEGES",
            )
        }
        PrivilegeTree::Owner { of, owner, if_exists } => match objects(binder, of) {
            Err(e) if *if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
                Ok(BoundStatement::Nothing { tag: owner_tag(of) })
            }
            found => set_owner(binder, of, found?, role(owner)),
        },
    }
}

/// The privileges that apply to each object. `None` stands for ALL.
fn privileges_by_object(
    binder: &Binder<'_>,
    named: Option<&[Privilege]>,
    on: &GrantTargets,
) -> Result<Vec<(PrivilegeObject, Vec<Privilege>)>> {
    // With ALL ... IN SCHEMA, a privilege need not apply to every object.
    let is_exact = !matches!(on, GrantTargets::AllIn(..));
    let mut all = Vec::new();
    for object in objects(binder, on)? {
        let there = binder.context.catalog.applicable_privileges(&object);
        let given: Vec<Privilege> = match named {
            None => there.to_vec(),
            Some(named) => named.iter().copied().filter(|right| there.contains(right)).collect(),
        };
        let wrong = named.into_iter().flatten().find(|right| !there.contains(right));
        if is_exact && (given.is_empty() || wrong.is_some()) {
            let wrong = wrong.map_or("ALL", |right| right.name());
            let message =
                format!("invalid privilege type {wrong} for {}", binder.shown_object(&object).0);
            return Err(Error::user(SqlState("0LP01"), message));
        }
        all.push((object, given));
    }
    Ok(all)
}

fn set_owner(
    binder: &Binder<'_>,
    of: &GrantTargets,
    mut found: Vec<PrivilegeObject>,
    owner: String,
) -> Result<BoundStatement> {
    let tag = owner_tag(of);
    let (Some(object), None) = (found.pop(), found.pop()) else {
        return Err(Error::user(SqlState::SYNTAX_ERROR, "OWNER TO accepts only one object"));
    };
    if let PrivilegeObject::Relation(id) = &object
        && let Some(index) = binder
            .context
            .catalog
            .relations
            .get(id)
            .filter(|found| found.kind() == RelationKind::Index)
    {
        binder.check_relation_owner(index.id)?;
        if owner != ROOT
            && owner != binder.context.user
            && !binder.context.catalog.roles.contains_key(&owner)
        {
            return Err(Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("role \"{owner}\" does not exist"),
            ));
        }
        // ALTER INDEX gets its warning from `ignored_options`; ALTER TABLE does not tell
        // that it names an index.
        let notice =
            matches!(of, GrantTargets::Relations(None, _)).then(|| INDEX_OWNER_IGNORED.to_owned());
        return Ok(DdlStatement {
            notices: notice.into_iter().collect(),
            ..DdlStatement::new(tag, Vec::new())
        }
        .into());
    }
    Ok(DdlStatement::of_change(tag, CatalogChange::SetOwner { object, owner }, false).into())
}

/// The command tag of ALTER for a kind of relation.
pub fn alter_tag(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::Source => "ALTER SOURCE",
        RelationKind::Table => "ALTER TABLE",
        RelationKind::View => "ALTER VIEW",
        RelationKind::MaterializedView => "ALTER MATERIALIZED VIEW",
        RelationKind::Sink => "ALTER SINK",
        RelationKind::Sequence => "ALTER SEQUENCE",
        RelationKind::Function => "ALTER FUNCTION",
        RelationKind::Index => "ALTER INDEX",
        RelationKind::Subscription => "ALTER SUBSCRIPTION",
        RelationKind::Type => "ALTER TYPE",
    }
}

fn owner_tag(targets: &GrantTargets) -> &'static str {
    match targets {
        GrantTargets::Relations(Some(kind), _) => alter_tag(*kind),
        GrantTargets::Relations(None, _) | GrantTargets::AllIn(..) => "ALTER TABLE",
        GrantTargets::Functions(_) => "ALTER FUNCTION",
        GrantTargets::Schemas(_) => "ALTER SCHEMA",
        GrantTargets::Secrets(_) => "ALTER SECRET",
        GrantTargets::Connections(_) => "ALTER CONNECTION",
        GrantTargets::Databases(_) => "ALTER DATABASE",
    }
}

/// Resolves the objects of a statement.
pub fn objects(binder: &Binder<'_>, named: &GrantTargets) -> Result<Vec<PrivilegeObject>> {
    let catalog = binder.context.catalog;
    let there = |object: PrivilegeObject| match catalog.owner_of(&object) {
        Some(_) => Ok(object),
        None => Err(Error::user(
            SqlState("42704"),
            format!("{} does not exist", binder.shown_object(&object).0),
        )),
    };
    match named {
        GrantTargets::Relations(kind, names) => {
            names.iter().map(|name| relation(binder, *kind, name)).collect()
        }
        GrantTargets::Functions(functions) => functions
            .iter()
            .map(|(name, types)| {
                Ok(PrivilegeObject::Relation(functions::named(binder, name, types.as_deref())?.id))
            })
            .collect(),
        GrantTargets::AllIn(kinds, schemas) => {
            for schema in schemas {
                there(PrivilegeObject::Schema(schema.clone()))?;
            }
            let wanted = |r: &&Arc<eddyline_protocol::Relation>| {
                kinds.contains(&r.kind()) && schemas.contains(&r.schema_name)
            };
            Ok(catalog
                .relations
                .values()
                .filter(wanted)
                .map(|r| PrivilegeObject::Relation(r.id))
                .collect())
        }
        GrantTargets::Schemas(names) => {
            names.iter().map(|name| there(PrivilegeObject::Schema(name.clone()))).collect()
        }
        GrantTargets::Secrets(names) => {
            names.iter().map(|name| there(PrivilegeObject::Secret(name.clone()))).collect()
        }
        GrantTargets::Connections(names) => {
            names.iter().map(|name| there(PrivilegeObject::Connection(name.clone()))).collect()
        }
        GrantTargets::Databases(names) if names.is_empty() => Ok(vec![binder.database()]),
        GrantTargets::Databases(names) => {
            match names.iter().find(|name| !catalog.has_database(name)) {
                Some(other) => Err(Error::user(
                    SqlState::INVALID_CATALOG_NAME,
                    format!("database \"{other}\" does not exist"),
                )),
                None => Ok(names.iter().map(|name| catalog.database_object(name)).collect()),
            }
        }
    }
}

pub fn relation(
    binder: &Binder<'_>,
    kind: Option<RelationKind>,
    name: &sqlparser::ast::ObjectName,
) -> Result<PrivilegeObject> {
    let found = binder.relation(name)?;
    match kind.filter(|kind| *kind != found.kind()) {
        Some(kind) => Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a {}", found.name, kind.name()),
        )),
        None => Ok(PrivilegeObject::Relation(found.id)),
    }
}

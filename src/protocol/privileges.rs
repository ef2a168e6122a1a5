//! Privileges and access control lists.
//!
//! Owners have all privileges on their objects, and superusers on all objects. Other users have
//! those granted to them, to their roles, or to PUBLIC.

use crate::catalog::{DEFAULT_SCHEMA, RelationKind};

use crate::database::{DEFAULT_DATABASE, split_schema};
use crate::role::ROOT;
use crate::{Catalog, Relation};
use eddyline_types::ObjectId;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// From this codec version on, each database has its own privileges and default privileges.
pub const DATABASE_PRIVILEGES: u8 = 17;

/// The grantee PUBLIC. No role has this name.
pub const PUBLIC_ROLE: &str = "public";

/// An object that privileges are granted on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PrivilegeObject {
    /// The default database. See [`Catalog::database_object`].
    Database,
    /// A namespace.
    Schema(String),
    /// Tables, views, sources, sinks, sequences, functions, indexes.
    Relation(ObjectId),
    /// CREATE SECRET.
    Secret(String),
    /// CREATE CONNECTION.
    Connection(String),
    /// CREATE DATABASE.
    CreatedDatabase(String),
}

/// The future objects that an ALTER DEFAULT PRIVILEGES entry applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DefaultPrivilege {
    /// The owner of those objects.
    pub owner: String,
    /// `None` for all schemas.
    pub schema: Option<String>,
    pub kind: DefaultPrivilegeKind,
    /// The database of an entry without a schema; `None`: the default one. See
    /// [`Catalog::privilege_scope`].
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    pub database: Option<String>,
}

/// The object types of ALTER DEFAULT PRIVILEGES.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DefaultPrivilegeKind {
    /// All relations that have rows.
    Tables,
    Sequences,
    Functions,
}

impl DefaultPrivilegeKind {
    /// `None` if no privileges apply to the kind.
    fn of(kind: RelationKind) -> Option<Self> {
        match kind {
            RelationKind::Table
            | RelationKind::View
            | RelationKind::MaterializedView
            | RelationKind::Source => Some(DefaultPrivilegeKind::Tables),
            RelationKind::Sequence => Some(DefaultPrivilegeKind::Sequences),
            RelationKind::Function => Some(DefaultPrivilegeKind::Functions),
            RelationKind::Sink
            | RelationKind::Index
            | RelationKind::Subscription
            | RelationKind::Type => None,
        }
    }

    /// The privileges that apply to this type.
    pub fn privileges(self) -> &'static [Privilege] {
        match self {
            DefaultPrivilegeKind::Tables => RelationKind::Table.privileges(),
            DefaultPrivilegeKind::Sequences => RelationKind::Sequence.privileges(),
            DefaultPrivilegeKind::Functions => RelationKind::Function.privileges(),
        }
    }

    /// As `pg_default_acl` writes it.
    pub fn letter(self) -> char {
        match self {
            DefaultPrivilegeKind::Tables => 'r',
            DefaultPrivilegeKind::Sequences => 'S',
            DefaultPrivilegeKind::Functions => 'f',
        }
    }
}

impl DefaultPrivilege {
    /// The entry's initial ACL: the built-in defaults for a global entry, and empty for a
    /// per-schema one, which only adds privileges.
    pub fn initial_acl(&self) -> Acl {
        match (self.kind, &self.schema) {
            (DefaultPrivilegeKind::Functions, None) => {
                Acl::granted_to_public(&[Privilege::Execute])
            }
            _ => Acl::default(),
        }
    }
}

/// A grantable privilege. ALTER, DROP and GRANT are reserved for the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Privilege {
    Select,
    Insert,
    Update,
    Delete,
    Usage,
    Create,
    Execute,
    Connect,
    Temporary,
}

impl Privilege {
    pub const ALL: [Privilege; 9] = [
        Privilege::Select,
        Privilege::Insert,
        Privilege::Update,
        Privilege::Delete,
        Privilege::Usage,
        Privilege::Create,
        Privilege::Execute,
        Privilege::Connect,
        Privilege::Temporary,
    ];

    /// Its keyword in GRANT.
    pub fn name(self) -> &'static str {
        match self {
            Privilege::Select => "SELECT",
            Privilege::Insert => "INSERT",
            Privilege::Update => "UPDATE",
            Privilege::Delete => "DELETE",
            Privilege::Usage => "USAGE",
            Privilege::Create => "CREATE",
            Privilege::Execute => "EXECUTE",
            Privilege::Connect => "CONNECT",
            Privilege::Temporary => "TEMPORARY",
        }
    }

    /// As Postgres' `aclitem` writes it.
    pub fn letter(self) -> char {
        match self {
            Privilege::Select => 'r',
            Privilege::Insert => 'a',
            Privilege::Update => 'w',
            Privilege::Delete => 'd',
            Privilege::Usage => 'U',
            Privilege::Create => 'C',
            Privilege::Execute => 'X',
            Privilege::Connect => 'c',
            Privilege::Temporary => 'T',
        }
    }
}

/// The privileges granted on one object, apart from its owner's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// By role, or [`PUBLIC_ROLE`].
    pub given: BTreeMap<String, BTreeSet<Privilege>>,
}

impl Acl {
    fn granted_to_public(privileges: &[Privilege]) -> Self {
        Acl {
            given: BTreeMap::from([(PUBLIC_ROLE.to_owned(), privileges.iter().copied().collect())]),
        }
    }

    /// GRANT and REVOKE.
    pub fn change(&mut self, role: &str, privileges: &[Privilege], is_grant: bool) {
        let of_role = self.given.entry(role.to_owned()).or_default();
        for privilege in privileges {
            if is_grant {
                of_role.insert(*privilege)
            } else {
                of_role.remove(privilege)
            };
        }
        self.given.retain(|_, privileges| !privileges.is_empty());
    }
}

impl Catalog {
    /// While authentication is off, any client can log in as `root`, so unknown users count as
    /// superusers too.
    pub fn is_superuser(&self, user: &str) -> bool {
        user == ROOT
            || self
                .roles
                .get(user)
                .map_or(!self.requires_authentication(), |role| !role.is_ordinary)
    }

    /// The role whose privileges a stored definition is bound with. An owner that is no role was a
    /// superuser while authentication was off.
    pub fn acting_owner<'r>(&self, relation: &'r Relation) -> &'r str {
        if self.roles.contains_key(&relation.owner) { &relation.owner } else { ROOT }
    }

    /// The name under which a database keeps its own privileges; `None`: it is the default one, or
    /// a log from before [`DATABASE_PRIVILEGES`] is being applied.
    pub fn privilege_scope(&self, database: &str) -> Option<String> {
        (database != DEFAULT_DATABASE && self.codec >= DATABASE_PRIVILEGES)
            .then(|| database.to_owned())
    }

    /// What CONNECT, CREATE and TEMPORARY of a database are granted on.
    pub fn database_object(&self, database: &str) -> PrivilegeObject {
        self.privilege_scope(database)
            .map_or(PrivilegeObject::Database, PrivilegeObject::CreatedDatabase)
    }

    /// Gives each database a copy of the privileges that all databases shared before codec 17.
    pub fn separate_database_privileges(&mut self) {
        let shared: Vec<(DefaultPrivilege, Acl)> = self
            .default_privileges
            .iter()
            .filter(|(on, _)| on.schema.is_none())
            .map(|(on, privileges)| (on.clone(), privileges.clone()))
            .collect();
        for name in self.databases.keys() {
            if let Some(privileges) = self.grants.get(&PrivilegeObject::Database).cloned() {
                self.grants.insert(PrivilegeObject::CreatedDatabase(name.clone()), privileges);
            }
            self.default_privileges.extend(shared.iter().map(|(on, privileges)| {
                (
                    DefaultPrivilege { database: Some(name.clone()), ..on.clone() },
                    privileges.clone(),
                )
            }));
        }
    }

    /// A role and those that it belongs to, directly or not.
    pub fn roles_of<'a>(&'a self, role: &'a str) -> BTreeSet<&'a str> {
        let (mut all, mut open) = (BTreeSet::new(), vec![role]);
        while let Some(role) = open.pop() {
            if all.insert(role) {
                open.extend(
                    self.roles.get(role).iter().flat_map(|r| &r.member_of).map(String::as_str),
                );
            }
        }
        all
    }

    /// `None` if the object does not exist.
    pub fn owner_of(&self, object: &PrivilegeObject) -> Option<&str> {
        match object {
            PrivilegeObject::Database => Some(ROOT),
            PrivilegeObject::CreatedDatabase(name) => {
                self.databases.get(name).map(|database| database.owner.as_str())
            }
            PrivilegeObject::Schema(name)
                if name != DEFAULT_SCHEMA && !self.schemas.contains(name) =>
            {
                None
            }
            PrivilegeObject::Schema(name) => {
                Some(self.schema_owners.get(name).map_or(ROOT, String::as_str))
            }
            PrivilegeObject::Relation(id) => self.relations.get(id).map(|r| r.owner.as_str()),
            PrivilegeObject::Secret(name) => self.secrets.get(name).map(|s| s.owner.as_str()),
            PrivilegeObject::Connection(name) => {
                self.connections.get(name).map(|c| c.owner.as_str())
            }
        }
    }

    /// The privileges that apply to an object.
    pub fn applicable_privileges(&self, object: &PrivilegeObject) -> &'static [Privilege] {
        match object {
            PrivilegeObject::Database | PrivilegeObject::CreatedDatabase(_) => {
                &[Privilege::Create, Privilege::Connect, Privilege::Temporary]
            }
            PrivilegeObject::Schema(_) => &[Privilege::Usage, Privilege::Create],
            PrivilegeObject::Relation(id) => {
                self.relations.get(id).map_or(&[], |r| r.kind().privileges())
            }
            PrivilegeObject::Secret(_) | PrivilegeObject::Connection(_) => &[Privilege::Usage],
        }
    }

    /// An object's ACL, or the built-in default if GRANT and REVOKE have not changed it.
    pub fn privileges(&self, object: &PrivilegeObject) -> Cow<'_, Acl> {
        if let Some(privileges) = self.grants.get(object) {
            return Cow::Borrowed(privileges);
        }
        Cow::Owned(match object {
            PrivilegeObject::Database | PrivilegeObject::CreatedDatabase(_) => {
                Acl::granted_to_public(&[Privilege::Connect, Privilege::Temporary])
            }
            PrivilegeObject::Schema(name) if split_schema(name).1 == DEFAULT_SCHEMA => {
                Acl::granted_to_public(&[Privilege::Usage])
            }
            PrivilegeObject::Relation(id)
                if self.relations.get(id).is_some_and(|r| r.function().is_some()) =>
            {
                Acl::granted_to_public(&[Privilege::Execute])
            }
            PrivilegeObject::Schema(_)
            | PrivilegeObject::Relation(_)
            | PrivilegeObject::Secret(_)
            | PrivilegeObject::Connection(_) => Acl::default(),
        })
    }

    /// The ACL of a new relation, if its owner has default privileges for it.
    pub fn initial_acl(&self, relation: &Relation) -> Option<Acl> {
        let kind = DefaultPrivilegeKind::of(relation.kind())?;
        let database = self.privilege_scope(split_schema(&relation.schema_name).0);
        let everywhere =
            DefaultPrivilege { owner: relation.owner.clone(), schema: None, kind, database };
        let here = self.default_privileges.get(&DefaultPrivilege {
            schema: Some(relation.schema_name.clone()),
            database: None,
            ..everywhere.clone()
        });
        let general = self.default_privileges.get(&everywhere);
        if here.is_none() && general.is_none() {
            return None;
        }
        let mut privileges = general.cloned().unwrap_or_else(|| everywhere.initial_acl());
        for (role, given) in here.iter().flat_map(|here| &here.given) {
            privileges.change(role, &given.iter().copied().collect::<Vec<_>>(), true);
        }
        Some(privileges)
    }

    /// Whether the user or one of the user's roles owns an object. Always true for superusers.
    pub fn owns(&self, user: &str, object: &PrivilegeObject) -> bool {
        self.is_superuser(user)
            || self
                .owner_of(object)
                .is_some_and(|owner| owner == user || self.roles_of(user).contains(owner))
    }

    /// Whether a user has a privilege on an object.
    pub fn has_privilege(
        &self,
        user: &str,
        privilege: Privilege,
        object: &PrivilegeObject,
    ) -> bool {
        if self.owns(user, object) {
            return true;
        }
        // INSERT on a table implies USAGE on the sequences that it owns.
        if let (Privilege::Usage, Some(table)) = (privilege, self.sequence_table(object))
            && self.has_privilege(user, Privilege::Insert, &PrivilegeObject::Relation(table))
        {
            return true;
        }
        let (privileges, roles) = (self.privileges(object), self.roles_of(user));
        privileges.given.iter().any(|(role, given)| {
            given.contains(&privilege) && (role == PUBLIC_ROLE || roles.contains(role.as_str()))
        })
    }

    /// Whether a user's inserts may use a sequence in a column DEFAULT: the user or the table's
    /// owner must be allowed to call `nextval`.
    pub fn may_use_default_sequence(
        &self,
        user: &str,
        table: ObjectId,
        sequence: ObjectId,
    ) -> bool {
        let owner = self.relations.get(&table).map(|table| self.acting_owner(table));
        let may_use = |role: &str| {
            [Privilege::Usage, Privilege::Update].into_iter().any(|privilege| {
                self.has_privilege(role, privilege, &PrivilegeObject::Relation(sequence))
            })
        };
        may_use(user) || owner.is_some_and(may_use)
    }

    /// The table that owns a sequence.
    fn sequence_table(&self, object: &PrivilegeObject) -> Option<ObjectId> {
        let PrivilegeObject::Relation(id) = object else { return None };
        self.relations.get(id)?.sequence()?.owner.as_ref().map(|(table, _)| *table)
    }

    /// Removes the ACLs of dropped objects.
    pub fn remove_orphaned_acls(&mut self) {
        let gone: Vec<PrivilegeObject> =
            self.grants.keys().filter(|object| self.owner_of(object).is_none()).cloned().collect();
        gone.iter().for_each(|object| drop(self.grants.remove(object)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::RoleDef;

    fn role(is_ordinary: bool, member_of: &[&str]) -> RoleDef {
        let member_of = member_of.iter().map(|name| (*name).to_owned()).collect();
        RoleDef { oid: 1, verifier: Some("v".into()), is_ordinary, member_of, ..RoleDef::default() }
    }

    #[test]
    fn privileges_come_from_ownership_roles_and_public() {
        let mut catalog = Catalog { schemas: vec!["s".into()], ..Catalog::default() };
        assert!(catalog.is_superuser("anybody"), "nobody is asked who he is");
        catalog.roles.insert("boss".into(), role(false, &[]));
        catalog.roles.insert("readers".into(), role(true, &[]));
        catalog.roles.insert("team".into(), role(true, &["readers"]));
        catalog.roles.insert("ann".into(), role(true, &["team"]));
        catalog.roles.insert("bob".into(), role(true, &[]));
        assert!(catalog.is_superuser("boss") && catalog.is_superuser(ROOT));
        assert!(!catalog.is_superuser("ann") && !catalog.is_superuser("dropped"));
        let schema = PrivilegeObject::Schema("s".into());
        assert!(
            catalog.has_privilege("boss", Privilege::Create, &schema)
                && !catalog.has_privilege("ann", Privilege::Usage, &schema)
        );
        let mut privileges = catalog.privileges(&schema).into_owned();
        privileges.change("readers", &[Privilege::Usage], true);
        catalog.grants.insert(schema.clone(), privileges);
        assert!(catalog.has_privilege("ann", Privilege::Usage, &schema), "by way of two roles");
        assert!(
            !catalog.has_privilege("ann", Privilege::Create, &schema)
                && !catalog.has_privilege("bob", Privilege::Usage, &schema)
        );
        catalog.schema_owners.insert("s".into(), "team".into());
        assert!(
            catalog.owns("ann", &schema)
                && catalog.has_privilege("ann", Privilege::Create, &schema)
                && !catalog.owns("bob", &schema)
        );
        // The default privileges of PUBLIC can be revoked.
        assert!(
            catalog.has_privilege("bob", Privilege::Connect, &PrivilegeObject::Database)
                && !catalog.has_privilege("bob", Privilege::Create, &PrivilegeObject::Database)
        );
        let mut privileges = catalog.privileges(&PrivilegeObject::Database).into_owned();
        privileges.change(PUBLIC_ROLE, &[Privilege::Connect], false);
        catalog.grants.insert(PrivilegeObject::Database, privileges);
        assert!(
            !catalog.has_privilege("bob", Privilege::Connect, &PrivilegeObject::Database)
                && catalog.has_privilege("bob", Privilege::Temporary, &PrivilegeObject::Database)
        );
        catalog.schemas.clear();
        catalog.remove_orphaned_acls();
        assert_eq!(catalog.grants.keys().collect::<Vec<_>>(), [&PrivilegeObject::Database]);
    }

    #[test]
    fn databases_keep_the_privileges_that_they_shared() {
        let mut catalog = Catalog { codec: 16, ..Catalog::default() };
        catalog.roles.insert("ann".into(), role(true, &[]));
        catalog
            .databases
            .insert("app".into(), crate::database::DatabaseDef { oid: 1, owner: ROOT.into() });
        let mut privileges = Acl::default();
        privileges.change("ann", &[Privilege::Create], true);
        let database = catalog.database_object("app");
        catalog.grants.insert(database, privileges);
        let may = |catalog: &Catalog, privilege, database: &str| {
            catalog.has_privilege("ann", privilege, &catalog.database_object(database))
        };
        assert!(
            may(&catalog, Privilege::Create, DEFAULT_DATABASE),
            "older nodes know one set of privileges"
        );
        catalog.separate_database_privileges();
        catalog.codec = DATABASE_PRIVILEGES;
        catalog.grants.remove(&PrivilegeObject::Database);
        assert!(
            may(&catalog, Privilege::Create, "app") && !may(&catalog, Privilege::Connect, "app")
        );
        assert!(
            !may(&catalog, Privilege::Create, DEFAULT_DATABASE)
                && may(&catalog, Privilege::Connect, DEFAULT_DATABASE)
        );
    }
}

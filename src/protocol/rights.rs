//! Privileges and access control lists.
//!
//! Owners have all privileges on their objects, and superusers on all objects. Other users have those granted to them, to their roles, or to PUBLIC.

use crate::catalog::{DEFAULT_SCHEMA, RelationKind};
use crate::codec::DATABASE_PRIVILEGES;
use crate::database::{DEFAULT_DATABASE, split_schema};
use crate::role::ROOT;
use crate::{Catalog, Relation};
use eddyline_types::ObjectId;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The grantee PUBLIC. No role has this name.
pub const EVERYBODY: &str = "public";

/// An object that privileges are granted on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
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
    CreatedDatabase(#[serde(serialize_with = "crate::codec::needs::<17, _, _>")] String),
}

/// The future objects that an ALTER DEFAULT PRIVILEGES entry applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Later {
    /// The owner of those objects.
    pub owner: String,
    /// `None` for all schemas.
    pub schema: Option<String>,
    pub kind: LaterKind,
    /// The database of an entry without a schema; `None`: the default one. See [`Catalog::privilege_scope`].
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>", serialize_with = "crate::codec::added_in::<17, _, _>")]
    pub database: Option<String>,
}

/// The object types of ALTER DEFAULT PRIVILEGES.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LaterKind {
    /// All relations that have rows.
    Tables,
    Sequences,
    Functions,
}

impl LaterKind {
    /// `None` if no privileges apply to the kind.
    fn of(kind: RelationKind) -> Option<Self> {
        match kind {
            RelationKind::Table | RelationKind::View | RelationKind::MaterializedView | RelationKind::Source => Some(LaterKind::Tables),
            RelationKind::Sequence => Some(LaterKind::Sequences),
            RelationKind::Function => Some(LaterKind::Functions),
            RelationKind::Sink | RelationKind::Index | RelationKind::Subscription | RelationKind::Type => None,
        }
    }

    /// The privileges that apply to this type.
    pub fn rights(self) -> &'static [Right] {
        match self {
            LaterKind::Tables => RelationKind::Table.rights(),
            LaterKind::Sequences => RelationKind::Sequence.rights(),
            LaterKind::Functions => RelationKind::Function.rights(),
        }
    }

    /// As `pg_default_acl` writes it.
    pub fn letter(self) -> char {
        match self {
            LaterKind::Tables => 'r',
            LaterKind::Sequences => 'S',
            LaterKind::Functions => 'f',
        }
    }
}

impl Later {
    /// The entry's initial ACL: the built-in defaults for a global entry, and empty for a per-schema one, which only adds privileges.
    pub fn before(&self) -> Rights {
        match (self.kind, &self.schema) {
            (LaterKind::Functions, None) => Rights::to_everybody(&[Right::Execute]),
            _ => Rights::default(),
        }
    }
}

/// A grantable privilege. ALTER, DROP and GRANT are reserved for the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Right {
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

impl Right {
    pub const ALL: [Right; 9] = [
        Right::Select,
        Right::Insert,
        Right::Update,
        Right::Delete,
        Right::Usage,
        Right::Create,
        Right::Execute,
        Right::Connect,
        Right::Temporary,
    ];

    /// Its keyword in GRANT.
    pub fn name(self) -> &'static str {
        match self {
            Right::Select => "SELECT",
            Right::Insert => "INSERT",
            Right::Update => "UPDATE",
            Right::Delete => "DELETE",
            Right::Usage => "USAGE",
            Right::Create => "CREATE",
            Right::Execute => "EXECUTE",
            Right::Connect => "CONNECT",
            Right::Temporary => "TEMPORARY",
        }
    }

    /// As Postgres' `aclitem` writes it.
    pub fn letter(self) -> char {
        match self {
            Right::Select => 'r',
            Right::Insert => 'a',
            Right::Update => 'w',
            Right::Delete => 'd',
            Right::Usage => 'U',
            Right::Create => 'C',
            Right::Execute => 'X',
            Right::Connect => 'c',
            Right::Temporary => 'T',
        }
    }
}

/// The privileges granted on one object, apart from its owner's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// By role, or [`EVERYBODY`].
    pub given: BTreeMap<String, BTreeSet<Right>>,
}

impl Rights {
    fn to_everybody(rights: &[Right]) -> Self {
        Rights { given: BTreeMap::from([(EVERYBODY.to_owned(), rights.iter().copied().collect())]) }
    }

    /// GRANT and REVOKE.
    pub fn change(&mut self, role: &str, rights: &[Right], is_given: bool) {
        let of_role = self.given.entry(role.to_owned()).or_default();
        for right in rights {
            if is_given {
                of_role.insert(*right)
            } else {
                of_role.remove(right)
            };
        }
        self.given.retain(|_, rights| !rights.is_empty());
    }
}

impl Catalog {
    /// While authentication is off, any client can log in as `root`, so unknown users count as superusers too.
    pub fn is_superuser(&self, user: &str) -> bool {
        user == ROOT || self.roles.get(user).map_or(!self.asks_for_passwords(), |role| !role.is_ordinary)
    }

    /// The role whose privileges a stored definition is bound with. An owner that is no role was a superuser while authentication was off.
    pub fn acting_owner<'r>(&self, relation: &'r Relation) -> &'r str {
        if self.roles.contains_key(&relation.owner) { &relation.owner } else { ROOT }
    }

    /// The name under which a database keeps its own privileges; `None`: it is the default one, or a node that knows only that one's is running.
    pub fn privilege_scope(&self, database: &str) -> Option<String> {
        (database != DEFAULT_DATABASE && self.codec >= DATABASE_PRIVILEGES).then(|| database.to_owned())
    }

    /// What CONNECT, CREATE and TEMPORARY of a database are granted on.
    pub fn database_object(&self, database: &str) -> Object {
        self.privilege_scope(database).map_or(Object::Database, Object::CreatedDatabase)
    }

    /// Gives each database a copy of the privileges that all databases shared before codec 17.
    pub fn separate_database_privileges(&mut self) {
        let shared: Vec<(Later, Rights)> =
            self.later.iter().filter(|(on, _)| on.schema.is_none()).map(|(on, rights)| (on.clone(), rights.clone())).collect();
        for name in self.databases.keys() {
            if let Some(rights) = self.grants.get(&Object::Database).cloned() {
                self.grants.insert(Object::CreatedDatabase(name.clone()), rights);
            }
            self.later.extend(shared.iter().map(|(on, rights)| (Later { database: Some(name.clone()), ..on.clone() }, rights.clone())));
        }
    }

    /// A role and those that it belongs to, directly or not.
    pub fn roles_of<'a>(&'a self, role: &'a str) -> BTreeSet<&'a str> {
        let (mut all, mut open) = (BTreeSet::new(), vec![role]);
        while let Some(role) = open.pop() {
            if all.insert(role) {
                open.extend(self.roles.get(role).iter().flat_map(|r| &r.member_of).map(String::as_str));
            }
        }
        all
    }

    /// `None` if the object does not exist.
    pub fn owner_of(&self, object: &Object) -> Option<&str> {
        match object {
            Object::Database => Some(ROOT),
            Object::CreatedDatabase(name) => self.databases.get(name).map(|database| database.owner.as_str()),
            Object::Schema(name) if name != DEFAULT_SCHEMA && !self.schemas.contains(name) => None,
            Object::Schema(name) => Some(self.schema_owners.get(name).map_or(ROOT, String::as_str)),
            Object::Relation(id) => self.relations.get(id).map(|r| r.owner.as_str()),
            Object::Secret(name) => self.secrets.get(name).map(|s| s.owner.as_str()),
            Object::Connection(name) => self.connections.get(name).map(|c| c.owner.as_str()),
        }
    }

    /// The privileges that apply to an object.
    pub fn rights_on(&self, object: &Object) -> &'static [Right] {
        match object {
            Object::Database | Object::CreatedDatabase(_) => &[Right::Create, Right::Connect, Right::Temporary],
            Object::Schema(_) => &[Right::Usage, Right::Create],
            Object::Relation(id) => self.relations.get(id).map_or(&[], |r| r.kind.rights()),
            Object::Secret(_) | Object::Connection(_) => &[Right::Usage],
        }
    }

    /// An object's ACL, or the built-in default if GRANT and REVOKE have not changed it.
    pub fn rights(&self, object: &Object) -> Cow<'_, Rights> {
        if let Some(rights) = self.grants.get(object) {
            return Cow::Borrowed(rights);
        }
        Cow::Owned(match object {
            Object::Database | Object::CreatedDatabase(_) => Rights::to_everybody(&[Right::Connect, Right::Temporary]),
            Object::Schema(name) if split_schema(name).1 == DEFAULT_SCHEMA => Rights::to_everybody(&[Right::Usage]),
            Object::Relation(id) if self.relations.get(id).is_some_and(|r| r.function.is_some()) => Rights::to_everybody(&[Right::Execute]),
            Object::Schema(_) | Object::Relation(_) | Object::Secret(_) | Object::Connection(_) => Rights::default(),
        })
    }

    /// The ACL of a new relation, if its owner has default privileges for it.
    pub fn rights_of_new(&self, relation: &Relation) -> Option<Rights> {
        let kind = LaterKind::of(relation.kind)?;
        let database = self.privilege_scope(split_schema(&relation.schema_name).0);
        let everywhere = Later { owner: relation.owner.clone(), schema: None, kind, database };
        let here = self.later.get(&Later { schema: Some(relation.schema_name.clone()), database: None, ..everywhere.clone() });
        let general = self.later.get(&everywhere);
        if here.is_none() && general.is_none() {
            return None;
        }
        let mut rights = general.cloned().unwrap_or_else(|| everywhere.before());
        for (role, given) in here.iter().flat_map(|here| &here.given) {
            rights.change(role, &given.iter().copied().collect::<Vec<_>>(), true);
        }
        Some(rights)
    }

    /// Whether the user or one of the user's roles owns an object. Always true for superusers.
    pub fn owns(&self, user: &str, object: &Object) -> bool {
        self.is_superuser(user) || self.owner_of(object).is_some_and(|owner| owner == user || self.roles_of(user).contains(owner))
    }

    /// Whether a user has a privilege on an object.
    pub fn may(&self, user: &str, right: Right, object: &Object) -> bool {
        if self.owns(user, object) {
            return true;
        }
        // INSERT on a table implies USAGE on the sequences that it owns.
        if let (Right::Usage, Some(table)) = (right, self.numbered_by(object))
            && self.may(user, Right::Insert, &Object::Relation(table))
        {
            return true;
        }
        let (rights, roles) = (self.rights(object), self.roles_of(user));
        rights.given.iter().any(|(role, given)| given.contains(&right) && (role == EVERYBODY || roles.contains(role.as_str())))
    }

    /// Whether a user's inserts may use a sequence in a column DEFAULT: the user or the table's owner must be allowed to call `nextval`.
    pub fn may_number(&self, user: &str, table: ObjectId, sequence: ObjectId) -> bool {
        let owner = self.relations.get(&table).map(|table| self.acting_owner(table));
        let may_use =
            |role: &str| [Right::Usage, Right::Update].into_iter().any(|right| self.may(role, right, &Object::Relation(sequence)));
        may_use(user) || owner.is_some_and(may_use)
    }

    /// The table that owns a sequence.
    fn numbered_by(&self, object: &Object) -> Option<ObjectId> {
        let Object::Relation(id) = object else { return None };
        self.relations.get(id)?.sequence.as_ref()?.owner.as_ref().map(|(table, _)| *table)
    }

    /// Removes the ACLs of dropped objects.
    pub fn forget_rights(&mut self) {
        let gone: Vec<Object> = self.grants.keys().filter(|object| self.owner_of(object).is_none()).cloned().collect();
        gone.iter().for_each(|object| drop(self.grants.remove(object)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::Role;

    fn role(is_ordinary: bool, member_of: &[&str]) -> Role {
        let member_of = member_of.iter().map(|name| (*name).to_owned()).collect();
        Role { oid: 1, verifier: Some("v".into()), is_ordinary, member_of, ..Role::default() }
    }

    #[test]
    fn rights_come_from_owners_roles_and_everybody() {
        let mut catalog = Catalog { schemas: vec!["s".into()], ..Catalog::default() };
        assert!(catalog.is_superuser("anybody"), "nobody is asked who he is");
        catalog.roles.insert("boss".into(), role(false, &[]));
        catalog.roles.insert("readers".into(), role(true, &[]));
        catalog.roles.insert("team".into(), role(true, &["readers"]));
        catalog.roles.insert("ann".into(), role(true, &["team"]));
        catalog.roles.insert("bob".into(), role(true, &[]));
        assert!(catalog.is_superuser("boss") && catalog.is_superuser(ROOT));
        assert!(!catalog.is_superuser("ann") && !catalog.is_superuser("dropped"));
        let schema = Object::Schema("s".into());
        assert!(catalog.may("boss", Right::Create, &schema) && !catalog.may("ann", Right::Usage, &schema));
        let mut rights = catalog.rights(&schema).into_owned();
        rights.change("readers", &[Right::Usage], true);
        catalog.grants.insert(schema.clone(), rights);
        assert!(catalog.may("ann", Right::Usage, &schema), "by way of two roles");
        assert!(!catalog.may("ann", Right::Create, &schema) && !catalog.may("bob", Right::Usage, &schema));
        catalog.schema_owners.insert("s".into(), "team".into());
        assert!(catalog.owns("ann", &schema) && catalog.may("ann", Right::Create, &schema) && !catalog.owns("bob", &schema));
        // The default privileges of PUBLIC can be revoked.
        assert!(catalog.may("bob", Right::Connect, &Object::Database) && !catalog.may("bob", Right::Create, &Object::Database));
        let mut rights = catalog.rights(&Object::Database).into_owned();
        rights.change(EVERYBODY, &[Right::Connect], false);
        catalog.grants.insert(Object::Database, rights);
        assert!(!catalog.may("bob", Right::Connect, &Object::Database) && catalog.may("bob", Right::Temporary, &Object::Database));
        catalog.schemas.clear();
        catalog.forget_rights();
        assert_eq!(catalog.grants.keys().collect::<Vec<_>>(), [&Object::Database]);
    }

    #[test]
    fn databases_keep_the_privileges_that_they_shared() {
        let mut catalog = Catalog { codec: 16, ..Catalog::default() };
        catalog.roles.insert("ann".into(), role(true, &[]));
        catalog.databases.insert("app".into(), crate::database::Database { oid: 1, owner: ROOT.into() });
        let mut rights = Rights::default();
        rights.change("ann", &[Right::Create], true);
        catalog.grants.insert(catalog.database_object("app"), rights);
        let may = |catalog: &Catalog, right, database: &str| catalog.may("ann", right, &catalog.database_object(database));
        assert!(may(&catalog, Right::Create, DEFAULT_DATABASE), "older nodes know one set of privileges");
        catalog.separate_database_privileges();
        catalog.codec = DATABASE_PRIVILEGES;
        catalog.grants.remove(&Object::Database);
        assert!(may(&catalog, Right::Create, "app") && !may(&catalog, Right::Connect, "app"));
        assert!(!may(&catalog, Right::Create, DEFAULT_DATABASE) && may(&catalog, Right::Connect, DEFAULT_DATABASE));
    }
}

//! Privilege checks. Every statement is checked when it is bound, and is bound again after privileges change.
//!
//! [`check`] has the requirements of each kind of statement. Reads are checked when a relation is resolved ([`Binder::allow`]),
//! inside a view with the privileges of its owner.

use crate::bind::Binder;
use crate::bind::ddl::functions;
use crate::bind::ddl::roles::role_name;
use crate::parse::{Objects, RightsTree};
use crate::statement::{Bound, CreateRelation, Ddl, DdlStep, Dml, DmlKind, Locking, NEW_RELATION};
use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_protocol::rights::{Later, Object, Right};
use eddyline_protocol::role::RoleOptions;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

impl Binder<'_> {
    /// Fails unless the user has the privilege.
    pub(crate) fn allow(&self, right: Right, object: &Object) -> Result<()> {
        if self.context.catalog.may(self.context.user, right, object) {
            return Ok(());
        }
        let (what, name) = self.shown_object(object);
        let hint = format!("Its owner or a superuser can run: GRANT {} ON {} TO {}.", right.name(), name, self.context.user);
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied for {what}"))
            .with_detail(format!("The {} privilege is required.", right.name()))
            .with_hint(hint))
    }

    /// Fails unless the user owns the object.
    pub(super) fn own(&self, object: &Object) -> Result<()> {
        if self.context.catalog.owns(self.context.user, object) {
            return Ok(());
        }
        let (what, _) = self.shown_object(object);
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("must be owner of {what}")))
    }

    pub(super) fn own_relation(&self, id: ObjectId) -> Result<()> {
        self.own(&Object::Relation(id))
    }

    /// The object's description for errors (`table orders`), and its spelling in GRANT.
    fn shown_object(&self, object: &Object) -> (String, String) {
        match object {
            Object::Database => (format!("database {DEFAULT_DATABASE}"), format!("DATABASE {DEFAULT_DATABASE}")),
            Object::CreatedDatabase(name) => (format!("database {name}"), format!("DATABASE {name}")),
            Object::Schema(name) => (format!("schema {name}"), format!("SCHEMA {name}")),
            Object::Secret(name) => (format!("secret {name}"), format!("SECRET {name}")),
            Object::Connection(name) => (format!("connection {name}"), format!("CONNECTION {name}")),
            Object::Relation(id) => match self.context.catalog.relations.get(id) {
                None => (format!("relation with number {id}"), id.to_string()),
                Some(r) => {
                    let kind = r.kind.name();
                    (format!("{kind} {}", r.name), format!("{} {}.{}", kind.to_uppercase(), r.schema_name, r.name))
                }
            },
        }
    }

    fn is_superuser(&self) -> bool {
        self.context.catalog.is_superuser(self.context.user)
    }

    /// The session's database, as privileges name it.
    pub(super) fn database(&self) -> Object {
        self.context.catalog.database_object(self.context.database)
    }
}

fn only_superusers(to: &str) -> Result<()> {
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied to {to}")).with_hint("This requires a superuser."))
}

/// Refuses a statement that its user may not run.
pub(super) fn check(binder: &Binder<'_>, bound: &Bound) -> Result<()> {
    if binder.is_superuser() {
        return Ok(());
    }
    match bound {
        Bound::CreateRelation(create) => check_create(binder, create),
        Bound::Ddl(ddl) => ddl.steps.iter().try_for_each(|step| check_step(binder, step, ddl)),
        Bound::DropDatabase { name, .. } => {
            binder.context.catalog.databases.get(name).map_or(Ok(()), |database| check_member(binder, &database.owner))
        }
        Bound::SetSecret { replace: false, .. } => binder.allow(Right::Create, &binder.database()),
        Bound::SetSecret { name, .. } => own_if_there(binder, Object::Secret(name.clone())),
        Bound::RefreshSchema(relation) => binder.own_relation(relation.id),
        Bound::SetRole(role) => {
            let only_password = RoleOptions { keeps_password: role.options.keeps_password, ..RoleOptions::default() };
            let is_own_password = role.name == binder.context.user && role.options == only_password;
            if role.replace && is_own_password { Ok(()) } else { only_superusers("create or alter roles") }
        }
        Bound::CreateToken(token) if token.user == binder.context.user => Ok(()),
        Bound::CreateToken(_) => only_superusers("create tokens for other roles"),
        Bound::Dml(dml) => check_dml(binder, dml),
        Bound::Compound(compound) => {
            check_locking(binder, &compound.locking)?;
            compound.modifications().try_for_each(|dml| check_dml(binder, dml))
        }
        Bound::CopyIn(copy) | Bound::InsertRows { into: copy, .. } => {
            binder.allow(Right::Insert, &Object::Relation(copy.relation))?;
            check_numbered(binder, copy.relation, &copy.numbered)
        }
        Bound::Query(query) | Bound::Declare { query, .. } => check_locking(binder, &query.locking),
        Bound::CancelJobs(jobs) => jobs.iter().try_for_each(|job| own_if_there(binder, Object::Relation(*job))),
        Bound::Follow(follow) => binder.allow(Right::Select, &Object::Relation(follow.relation)),
        Bound::BackUp { .. } | Bound::DropBackup { .. } => only_superusers("create or drop backups"),
        Bound::Node(_) => only_superusers("change the cluster"),
        Bound::VerifyStore | Bound::Compact => only_superusers("verify or compact the store"),
        Bound::Capture(_) => Ok(()),
        Bound::Recover => only_superusers("recover quarantined jobs"),
        // The relations were checked when their names were looked up.
        Bound::Transaction(_) | Bound::CopyOut { .. } | Bound::Analyze { .. } | Bound::Explain { .. } => Ok(()),
        // These run further statements, which are checked then.
        Bound::FindColumns { .. } | Bound::Replay { .. } | Bound::ExplainExecute { .. } | Bound::Prepare { .. } | Bound::Execute { .. } => {
            Ok(())
        }
        // These affect only the session.
        Bound::SetVariable { .. }
        | Bound::ShowVariable { .. }
        | Bound::ResetVariable { .. }
        | Bound::Flush
        | Bound::Wait
        | Bound::Deallocate { .. }
        | Bound::Fetch { .. }
        | Bound::Close { .. }
        | Bound::Discard(_)
        | Bound::Nothing { .. } => Ok(()),
    }
}

fn check_locking(binder: &Binder<'_>, locking: &[Locking]) -> Result<()> {
    locking.iter().try_for_each(|rows| binder.allow(Right::Update, &Object::Relation(rows.relation)))
}

/// The CREATE privilege on the schema was checked when the name was resolved.
fn check_create(binder: &Binder<'_>, create: &CreateRelation) -> Result<()> {
    if create.exists {
        return Ok(());
    }
    create.relation.subscription.iter().try_for_each(|subscription| binder.allow(Right::Select, &Object::Relation(subscription.of)))?;
    let table = create.relation.index.as_ref().map(|index| index.table).or(create.relation.owning_table());
    table.map_or(Ok(()), |table| binder.own_relation(table))
}

fn check_step(binder: &Binder<'_>, step: &DdlStep, ddl: &Ddl) -> Result<()> {
    let is_new =
        |schema: &String| ddl.steps.iter().any(|step| matches!(step, DdlStep::Change(CatalogChange::CreateSchema(new)) if new == schema));
    match step {
        DdlStep::Create(create) => check_create(binder, create),
        DdlStep::CreateIndex(index) => index.depends_on.iter().try_for_each(|table| own_if_there(binder, Object::Relation(*table))),
        DdlStep::Change(CatalogChange::SetOwner { object: Object::Schema(schema), owner }) if is_new(schema) => check_member(binder, owner),
        DdlStep::Change(change) => check_change(binder, change),
        DdlStep::Clear(dml) => check_dml(binder, dml),
        DdlStep::Fill(dml) => check_numbered(binder, dml.relation, &dml.numbered),
        DdlStep::Replace(replace) => replace.relations.first().map_or(Ok(()), |old| binder.own_relation(*old)),
        // Their relations were checked when they were looked up, or with the step that they serve.
        DdlStep::Lock(_) | DdlStep::Drop { .. } | DdlStep::Load(_) | DdlStep::Validate { .. } | DdlStep::DropAtCommit => Ok(()),
    }
}

/// A missing object is reported later, when it is looked up.
fn own_if_there(binder: &Binder<'_>, object: Object) -> Result<()> {
    if binder.context.catalog.owner_of(&object).is_none() { Ok(()) } else { binder.own(&object) }
}

fn check_change(binder: &Binder<'_>, change: &CatalogChange) -> Result<()> {
    match change {
        CatalogChange::CreateSchema(name) if name == binder.context.temporary => binder.allow(Right::Temporary, &binder.database()),
        CatalogChange::Comment { relation: NEW_RELATION, .. } => Ok(()),
        CatalogChange::CreateDatabase { .. } => only_superusers("create databases"),
        CatalogChange::Batch(_)
        | CatalogChange::Publish(_)
        | CatalogChange::Drop(_)
        | CatalogChange::Expect { .. }
        | CatalogChange::Supersede { .. }
        | CatalogChange::Discard { .. }
        | CatalogChange::DropDatabase(_)
        | CatalogChange::Notify(_) => Err(Error::internal("no statement is bound to this change")),
        CatalogChange::CreateSchema(_) | CatalogChange::CreateConnection(..) => binder.allow(Right::Create, &binder.database()),
        CatalogChange::DropSchema(name) => own_if_there(binder, Object::Schema(name.clone())),
        CatalogChange::SetSecret(name, ..) | CatalogChange::DropSecret(name) => own_if_there(binder, Object::Secret(name.clone())),
        CatalogChange::DropConnection(name) => own_if_there(binder, Object::Connection(name.clone())),
        CatalogChange::Configure { relation, .. }
        | CatalogChange::Rename { relation, .. }
        | CatalogChange::SetSequence { relation, .. }
        | CatalogChange::AddLabel { relation, .. }
        | CatalogChange::Comment { relation, .. }
        | CatalogChange::SetCursor { relation, .. }
        | CatalogChange::AdvanceCursor { relation, .. }
        | CatalogChange::SetParallelism { relation, .. } => binder.own_relation(*relation),
        CatalogChange::SetIncomplete { source, .. } => binder.own_relation(*source),
        CatalogChange::Swap { pairs } => pairs.iter().try_for_each(|(old, _)| binder.own_relation(*old)),
        CatalogChange::Follow { relation, .. } => binder.allow(Right::Select, &Object::Relation(*relation)),
        CatalogChange::AlterTable { relation, .. } => binder.own_relation(relation.id),
        CatalogChange::SetRole { .. } | CatalogChange::DropRoles(_) => only_superusers("create, alter or drop roles"),
        CatalogChange::SetMembers { .. } => only_superusers("grant or revoke roles"),
        CatalogChange::Grant { rights, .. } => rights.iter().try_for_each(|(object, _)| binder.own(object)),
        CatalogChange::SetOwner { object, owner } => {
            binder.own(object)?;
            check_member(binder, owner)
        }
        CatalogChange::GrantLater { on, .. } => on.iter().try_for_each(|later| check_member(binder, &later.owner)),
        CatalogChange::DropToken(name) => match binder.context.catalog.tokens.get(name) {
            Some(token) if token.user != binder.context.user => only_superusers("drop tokens of other roles"),
            _ => Ok(()),
        },
        CatalogChange::CreateToken(_, token) => check_member(binder, &token.user),
    }
}

fn check_member(binder: &Binder<'_>, role: &str) -> Result<()> {
    if binder.context.catalog.roles_of(binder.context.user).contains(role) {
        return Ok(());
    }
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("must be member of role \"{role}\"")))
}

/// The sequences that the DEFAULTs of a table take numbers from. One that the statement creates is not in the catalog yet.
fn check_numbered(binder: &Binder<'_>, table: ObjectId, numbered: &[(usize, ObjectId)]) -> Result<()> {
    let catalog = binder.context.catalog;
    let sequences = numbered.iter().map(|(_, sequence)| *sequence).filter(|sequence| catalog.relations.contains_key(sequence));
    let mut denied = sequences.filter(|sequence| !catalog.may_number(binder.context.user, table, *sequence));
    denied.try_for_each(|sequence| binder.allow(Right::Usage, &Object::Relation(sequence)))
}

fn check_dml(binder: &Binder<'_>, dml: &Dml) -> Result<()> {
    check_locking(binder, &dml.locking)?;
    let table = Object::Relation(dml.relation);
    let right = match dml.kind {
        DmlKind::Insert => Right::Insert,
        DmlKind::Update => Right::Update,
        DmlKind::Delete => Right::Delete,
    };
    binder.allow(right, &table)?;
    check_numbered(binder, dml.relation, &dml.numbered)?;
    if dml.conflict.as_ref().is_some_and(|conflict| conflict.update.is_some()) {
        binder.allow(Right::Update, &table)?;
    }
    if dml.returning.is_some() || dml.conflict.is_some() {
        binder.allow(Right::Select, &table)?;
    }
    Ok(())
}

/// GRANT, REVOKE, ALTER .. OWNER TO.
pub(super) fn bind_rights(binder: &Binder<'_>, tree: &RightsTree) -> Result<Bound> {
    let change = |change, tag| Ok(Ddl::of_change(tag, change, false).into());
    let tag = |is_given| if is_given { "GRANT" } else { "REVOKE" };
    let role = |name: &String| role_name(binder, name);
    match tree {
        RightsTree::Members { is_given, roles, members } => {
            let (is_given, members) = (*is_given, members.iter().map(role).collect());
            let tag = if is_given { "GRANT ROLE" } else { "REVOKE ROLE" };
            change(CatalogChange::SetMembers { is_given, roles: roles.clone(), members }, tag)
        }
        RightsTree::Rights { is_given, rights, on, roles } => {
            // With ALL ... IN SCHEMA, a privilege need not apply to every object.
            let is_exact = !matches!(on, Objects::AllIn(..));
            let mut all = Vec::new();
            for object in objects(binder, on)? {
                let there = binder.context.catalog.rights_on(&object);
                let given: Vec<Right> = match rights {
                    None => there.to_vec(),
                    Some(named) => named.iter().copied().filter(|right| there.contains(right)).collect(),
                };
                if is_exact && (given.is_empty() || rights.as_ref().is_some_and(|named| named.len() > given.len())) {
                    let wrong = rights.iter().flatten().find(|right| !there.contains(right)).map_or("ALL", |right| right.name());
                    let message = format!("invalid privilege type {wrong} for {}", binder.shown_object(&object).0);
                    return Err(Error::user(SqlState("0LP01"), message));
                }
                all.push((object, given));
            }
            change(CatalogChange::Grant { is_given: *is_given, rights: all, roles: roles.iter().map(role).collect() }, tag(*is_given))
        }
        RightsTree::Later { is_given, rights, kind, owners, schemas, roles } => {
            let there = kind.rights();
            if let Some(wrong) = rights.iter().flatten().find(|right| !there.contains(right)) {
                return Err(Error::user(SqlState("0LP01"), format!("invalid privilege type {}", wrong.name())));
            }
            let owners = if owners.is_empty() { vec![binder.context.user.to_owned()] } else { owners.iter().map(role).collect() };
            let schemas = if schemas.is_empty() { vec![None] } else { schemas.iter().cloned().map(Some).collect() };
            let scope = binder.context.catalog.privilege_scope(binder.context.database);
            let entry = |owner: &String, schema: &Option<String>| {
                let database = scope.clone().filter(|_| schema.is_none());
                Later { owner: owner.clone(), schema: schema.clone(), kind: *kind, database }
            };
            let on = owners.iter().flat_map(|owner| schemas.iter().map(move |schema| entry(owner, schema))).collect();
            let (rights, roles) = (rights.clone().unwrap_or_else(|| there.to_vec()), roles.iter().map(role).collect());
            change(CatalogChange::GrantLater { is_given: *is_given, on, rights, roles }, "ALTER DEFAULT PRIVILEGES")
        }
        RightsTree::Owner { of, owner, if_exists } => {
            const TAG: &str = "ALTER";
            let mut found = match objects(binder, of) {
                Err(e) if *if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => return Ok(Bound::Nothing { tag: TAG }),
                found => found?,
            };
            let (Some(object), None) = (found.pop(), found.pop()) else {
                return Err(Error::user(SqlState::SYNTAX_ERROR, "OWNER TO accepts only one object"));
            };
            change(CatalogChange::SetOwner { object, owner: role(owner) }, TAG)
        }
    }
}

/// Resolves the objects of a statement.
fn objects(binder: &Binder<'_>, named: &Objects) -> Result<Vec<Object>> {
    let catalog = binder.context.catalog;
    let there = |object: Object| match catalog.owner_of(&object) {
        Some(_) => Ok(object),
        None => Err(Error::user(SqlState("42704"), format!("{} does not exist", binder.shown_object(&object).0))),
    };
    match named {
        Objects::Relations(kind, names) => names.iter().map(|name| relation(binder, *kind, name)).collect(),
        Objects::Functions(functions) => {
            functions.iter().map(|(name, types)| Ok(Object::Relation(functions::named(binder, name, types.as_deref())?.id))).collect()
        }
        Objects::AllIn(kinds, schemas) => {
            for schema in schemas {
                there(Object::Schema(schema.clone()))?;
            }
            let wanted = |r: &&Arc<eddyline_protocol::Relation>| kinds.contains(&r.kind) && schemas.contains(&r.schema_name);
            Ok(catalog.relations.values().filter(wanted).map(|r| Object::Relation(r.id)).collect())
        }
        Objects::Schemas(names) => names.iter().map(|name| there(Object::Schema(name.clone()))).collect(),
        Objects::Secrets(names) => names.iter().map(|name| there(Object::Secret(name.clone()))).collect(),
        Objects::Connections(names) => names.iter().map(|name| there(Object::Connection(name.clone()))).collect(),
        Objects::Databases(names) => match names.iter().find(|name| !catalog.has_database(name)) {
            Some(other) => Err(Error::user(SqlState::INVALID_CATALOG_NAME, format!("database \"{other}\" does not exist"))),
            None => Ok(names.iter().map(|name| catalog.database_object(name)).collect()),
        },
    }
}

fn relation(binder: &Binder<'_>, kind: Option<RelationKind>, name: &sqlparser::ast::ObjectName) -> Result<Object> {
    let found = binder.relation(name)?;
    match kind.filter(|kind| *kind != found.kind) {
        Some(kind) => Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is not a {}", found.name, kind.name()))),
        None => Ok(Object::Relation(found.id)),
    }
}

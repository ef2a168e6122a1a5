//! Privilege checks. Every statement is checked when it is bound, and is bound again after
//! privileges change.
//!
//! [`check`] has the requirements of each kind of statement. Reads are checked when a relation is
//! resolved ([`Binder::check_privilege`]), inside a view with the privileges of its owner.

use crate::bind::Binder;
use crate::bind::ddl::functions;
use crate::bind::ddl::roles::role_name;
use crate::parse::{GrantTargets, PrivilegeTree};
use crate::statement::{
    BoundStatement, CreateRelation, DdlStatement, DdlStep, DmlKind, DmlStatement, LockingClause,
    NEW_RELATION,
};
use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_protocol::privileges::{DefaultPrivilege, Privilege, PrivilegeObject};
use eddyline_protocol::role::ROOT;
use eddyline_protocol::role::RoleOptions;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

impl Binder<'_> {
    /// Fails unless the user has the privilege.
    pub(crate) fn check_privilege(&self, right: Privilege, object: &PrivilegeObject) -> Result<()> {
        if self.context.catalog.has_privilege(self.context.user, right, object) {
            return Ok(());
        }
        let (what, name) = self.shown_object(object);
        let hint = format!(
            "Its owner or a superuser can run: GRANT {} ON {} TO {}.",
            right.name(),
            name,
            self.context.user
        );
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied for {what}"))
            .with_detail(format!("The {} privilege is required.", right.name()))
            .with_hint(hint))
    }

    /// Fails unless the user owns the object.
    pub(super) fn check_owner(&self, object: &PrivilegeObject) -> Result<()> {
        if self.context.catalog.owns(self.context.user, object) {
            return Ok(());
        }
        let (what, _) = self.shown_object(object);
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("must be owner of {what}")))
    }

    pub(super) fn check_relation_owner(&self, id: ObjectId) -> Result<()> {
        self.check_owner(&PrivilegeObject::Relation(id))
    }

    /// The object's description for errors (`table orders`), and its spelling in GRANT.
    fn shown_object(&self, object: &PrivilegeObject) -> (String, String) {
        match object {
            PrivilegeObject::Database => {
                (format!("database {DEFAULT_DATABASE}"), format!("DATABASE {DEFAULT_DATABASE}"))
            }
            PrivilegeObject::CreatedDatabase(name) => {
                (format!("database {name}"), format!("DATABASE {name}"))
            }
            PrivilegeObject::Schema(name) => (format!("schema {name}"), format!("SCHEMA {name}")),
            PrivilegeObject::Secret(name) => (format!("secret {name}"), format!("SECRET {name}")),
            PrivilegeObject::Connection(name) => {
                (format!("connection {name}"), format!("CONNECTION {name}"))
            }
            PrivilegeObject::Relation(id) => match self.context.catalog.relations.get(id) {
                None => (format!("relation with number {id}"), id.to_string()),
                Some(r) => {
                    let kind = r.kind().name();
                    (
                        format!("{kind} {}", r.name),
                        format!("{} {}.{}", kind.to_uppercase(), r.schema_name, r.name),
                    )
                }
            },
        }
    }

    fn is_superuser(&self) -> bool {
        self.context.catalog.is_superuser(self.context.user)
    }

    /// The session's database, as privileges name it.
    pub(super) fn database(&self) -> PrivilegeObject {
        self.context.catalog.database_object(self.context.database)
    }
}

pub(crate) fn superuser_required(to: &str) -> Result<()> {
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied to {to}"))
        .with_hint("This requires a superuser."))
}

/// Refuses a statement that its user may not run.
pub(super) fn check(binder: &Binder<'_>, bound: &BoundStatement) -> Result<()> {
    if binder.is_superuser() {
        return Ok(());
    }
    match bound {
        BoundStatement::CreateRelation(create) => check_create(binder, create),
        BoundStatement::Ddl(ddl) => {
            ddl.steps.iter().try_for_each(|step| check_step(binder, step, ddl))
        }
        BoundStatement::DropDatabase { name, .. } => binder
            .context
            .catalog
            .databases
            .get(name)
            .map_or(Ok(()), |database| check_member(binder, &database.owner)),
        BoundStatement::SetSecret { replace: false, .. } => {
            binder.check_privilege(Privilege::Create, &binder.database())
        }
        BoundStatement::SetSecret { name, .. } => {
            check_owner_if_exists(binder, PrivilegeObject::Secret(name.clone()))
        }
        BoundStatement::RefreshSchema(relation) => binder.check_relation_owner(relation.id),
        BoundStatement::SetRole(role) => {
            let only_password = RoleOptions {
                keeps_password: role.options.keeps_password,
                ..RoleOptions::default()
            };
            let is_own_password = role.name == binder.context.user && role.options == only_password;
            if role.replace && is_own_password {
                Ok(())
            } else {
                superuser_required("create or alter roles")
            }
        }
        BoundStatement::CreateToken(token) if token.user == binder.context.user => Ok(()),
        BoundStatement::CreateToken(_) => superuser_required("create tokens for other roles"),
        BoundStatement::Dml(dml) => check_dml(binder, dml),
        BoundStatement::Compound(compound) => {
            check_locking(binder, &compound.locking)?;
            compound.modifications().try_for_each(|dml| check_dml(binder, dml))
        }
        BoundStatement::CopyIn(copy) | BoundStatement::InsertRows { into: copy, .. } => {
            binder.check_privilege(Privilege::Insert, &PrivilegeObject::Relation(copy.relation))?;
            check_numbered(binder, copy.relation, &copy.numbered)
        }
        BoundStatement::Query(query) | BoundStatement::Declare { query, .. } => {
            check_locking(binder, &query.locking)
        }
        BoundStatement::Subscribe(follow) => {
            binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(follow.relation))
        }
        BoundStatement::Admin(command) => command.check_privileges(binder),
        BoundStatement::Cdc(_) => Ok(()),
        // The relations were checked when their names were looked up.
        BoundStatement::Transaction(_)
        | BoundStatement::CopyOut { .. }
        | BoundStatement::Analyze { .. }
        | BoundStatement::Explain { .. } => Ok(()),
        // These run further statements, which are checked then.
        BoundStatement::FindColumns { .. }
        | BoundStatement::Replay { .. }
        | BoundStatement::ExplainExecute { .. }
        | BoundStatement::Prepare { .. }
        | BoundStatement::Execute { .. } => Ok(()),
        // These affect only the session.
        BoundStatement::SetVariable { .. }
        | BoundStatement::ShowVariable { .. }
        | BoundStatement::ResetVariable { .. }
        | BoundStatement::Deallocate { .. }
        | BoundStatement::Fetch { .. }
        | BoundStatement::Close { .. }
        | BoundStatement::Discard(_)
        | BoundStatement::Nothing { .. } => Ok(()),
    }
}

fn check_locking(binder: &Binder<'_>, locking: &[LockingClause]) -> Result<()> {
    locking.iter().try_for_each(|rows| {
        binder.check_privilege(Privilege::Update, &PrivilegeObject::Relation(rows.relation))
    })
}

/// The CREATE privilege on the schema was checked when the name was resolved.
fn check_create(binder: &Binder<'_>, create: &CreateRelation) -> Result<()> {
    if create.exists {
        return Ok(());
    }
    create.relation.subscription().into_iter().try_for_each(|subscription| {
        binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(subscription.of))
    })?;
    let table = create.relation.index().map(|index| index.table).or(create.relation.owning_table());
    table.map_or(Ok(()), |table| binder.check_relation_owner(table))
}

fn check_step(binder: &Binder<'_>, step: &DdlStep, ddl: &DdlStatement) -> Result<()> {
    let is_new = |schema: &String| {
        ddl.steps.iter().any(|step| matches!(step, DdlStep::Change(CatalogChange::CreateSchema(new)) if new == schema))
    };
    match step {
        DdlStep::Create(create) => check_create(binder, create),
        DdlStep::CreateIndex(index) => index
            .depends_on
            .iter()
            .try_for_each(|table| check_owner_if_exists(binder, PrivilegeObject::Relation(*table))),
        DdlStep::Change(CatalogChange::SetOwner {
            object: PrivilegeObject::Schema(schema),
            owner,
        }) if is_new(schema) => check_member(binder, owner),
        DdlStep::Change(change) => check_change(binder, change),
        DdlStep::Clear(dml, _) => check_dml(binder, dml),
        DdlStep::Fill(dml) => check_numbered(binder, dml.relation, &dml.numbered),
        DdlStep::Replace(replace) => {
            replace.relations.first().map_or(Ok(()), |old| binder.check_relation_owner(*old))
        }
        // Their relations were checked when they were looked up, or with the step that they serve.
        DdlStep::Lock(_)
        | DdlStep::Drop { .. }
        | DdlStep::Load(_)
        | DdlStep::Validate { .. }
        | DdlStep::DropAtCommit => Ok(()),
    }
}

/// A missing object is reported later, when it is looked up.
pub(crate) fn check_owner_if_exists(binder: &Binder<'_>, object: PrivilegeObject) -> Result<()> {
    if binder.context.catalog.owner_of(&object).is_none() {
        Ok(())
    } else {
        binder.check_owner(&object)
    }
}

fn check_change(binder: &Binder<'_>, change: &CatalogChange) -> Result<()> {
    match change {
        CatalogChange::CreateSchema(name) if name == binder.context.temporary => {
            binder.check_privilege(Privilege::Temporary, &binder.database())
        }
        CatalogChange::Comment { relation: NEW_RELATION, .. } => Ok(()),
        CatalogChange::CreateDatabase { .. } => superuser_required("create databases"),
        CatalogChange::Batch(_)
        | CatalogChange::Publish(_)
        | CatalogChange::Rewire { .. }
        | CatalogChange::PauseSources { .. }
        | CatalogChange::SetFailedJob(..)
        | CatalogChange::SetFaults(_)
        | CatalogChange::ExpirePredecessors(_)
        | CatalogChange::Drop(_)
        | CatalogChange::Expect { .. }
        | CatalogChange::Supersede { .. }
        | CatalogChange::Discard { .. }
        | CatalogChange::DropDatabase(_)
        | CatalogChange::Notify(_) => Err(Error::internal("no statement is bound to this change")),
        CatalogChange::CreateSchema(_) | CatalogChange::CreateConnection(..) => {
            binder.check_privilege(Privilege::Create, &binder.database())
        }
        CatalogChange::Relocate { schemas: [old, _], moved: None, .. } => {
            binder.check_owner(&PrivilegeObject::Schema(old.clone()))?;
            binder.check_privilege(Privilege::Create, &binder.database())
        }
        CatalogChange::Relocate { schemas: [_, new], moved: Some(moved), .. } => {
            moved.iter().take(1).try_for_each(|named| binder.check_relation_owner(*named))?;
            binder.check_privilege(Privilege::Create, &PrivilegeObject::Schema(new.clone()))
        }
        CatalogChange::DropSchema(name) => {
            check_owner_if_exists(binder, PrivilegeObject::Schema(name.clone()))
        }
        CatalogChange::SetSecret(name, ..) | CatalogChange::DropSecret(name) => {
            check_owner_if_exists(binder, PrivilegeObject::Secret(name.clone()))
        }
        CatalogChange::DropConnection(name) => {
            check_owner_if_exists(binder, PrivilegeObject::Connection(name.clone()))
        }
        CatalogChange::Configure { relation, .. }
        | CatalogChange::Rename { relation, .. }
        | CatalogChange::SetSequence { relation, .. }
        | CatalogChange::AddLabel { relation, .. }
        | CatalogChange::Comment { relation, .. }
        | CatalogChange::SetBackfillRateLimit { relation, .. }
        | CatalogChange::SetCursor { relation, .. }
        | CatalogChange::AdvanceCursor { relation, .. }
        | CatalogChange::SetParallelism { relation, .. } => binder.check_relation_owner(*relation),
        CatalogChange::ConfirmSink(sink) => binder.check_relation_owner(*sink),
        CatalogChange::SetIncomplete { source, .. } => binder.check_relation_owner(*source),
        CatalogChange::Swap { pairs } => {
            pairs.iter().try_for_each(|(old, _)| binder.check_relation_owner(*old))
        }
        CatalogChange::Follow { relation, .. } => {
            binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(*relation))
        }
        CatalogChange::AlterTable { relation, .. } => binder.check_relation_owner(relation.id),
        CatalogChange::SetRole { .. } | CatalogChange::DropRoles(_) => {
            superuser_required("create, alter or drop roles")
        }
        CatalogChange::SetMembers { .. } => superuser_required("grant or revoke roles"),
        CatalogChange::Grant { privileges, .. } => {
            privileges.iter().try_for_each(|(object, _)| binder.check_owner(object))
        }
        CatalogChange::SetOwner { object, owner } => {
            binder.check_owner(object)?;
            check_member(binder, owner)
        }
        CatalogChange::GrantDefault { on, .. } => {
            on.iter().try_for_each(|later| check_member(binder, &later.owner))
        }
        CatalogChange::DropToken(name) => match binder.context.catalog.tokens.get(name) {
            Some(token) if token.user != binder.context.user => {
                superuser_required("drop tokens of other roles")
            }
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

/// The sequences that the DEFAULTs of a table take numbers from. One that the statement creates is
/// not in the catalog yet.
fn check_numbered(
    binder: &Binder<'_>,
    table: ObjectId,
    numbered: &[(usize, ObjectId)],
) -> Result<()> {
    let catalog = binder.context.catalog;
    let sequences = numbered
        .iter()
        .map(|(_, sequence)| *sequence)
        .filter(|sequence| catalog.relations.contains_key(sequence));
    let mut denied = sequences.filter(|sequence| {
        !catalog.may_use_default_sequence(binder.context.user, table, *sequence)
    });
    denied.try_for_each(|sequence| {
        binder.check_privilege(Privilege::Usage, &PrivilegeObject::Relation(sequence))
    })
}

fn check_dml(binder: &Binder<'_>, dml: &DmlStatement) -> Result<()> {
    check_locking(binder, &dml.locking)?;
    let table = PrivilegeObject::Relation(dml.relation);
    let right = match dml.kind {
        DmlKind::Insert => Privilege::Insert,
        DmlKind::Update => Privilege::Update,
        DmlKind::Delete => Privilege::Delete,
    };
    binder.check_privilege(right, &table)?;
    check_numbered(binder, dml.relation, &dml.numbered)?;
    if dml.conflict.as_ref().is_some_and(|conflict| conflict.update.is_some()) {
        binder.check_privilege(Privilege::Update, &table)?;
    }
    if dml.returning.is_some() || dml.conflict.is_some() {
        binder.check_privilege(Privilege::Select, &table)?;
    }
    Ok(())
}

/// GRANT, REVOKE, ALTER .. OWNER TO.
pub(super) fn bind_privileges(binder: &Binder<'_>, tree: &PrivilegeTree) -> Result<BoundStatement> {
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
        let notice = matches!(of, GrantTargets::Relations(None, _))
            .then(|| super::options::INDEX_OWNER_IGNORED.to_owned());
        return Ok(DdlStatement {
            notices: notice.into_iter().collect(),
            ..DdlStatement::new(tag, Vec::new())
        }
        .into());
    }
    Ok(DdlStatement::of_change(tag, CatalogChange::SetOwner { object, owner }, false).into())
}

/// The command tag of ALTER for a kind of relation.
pub(super) fn alter_tag(kind: RelationKind) -> &'static str {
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
fn objects(binder: &Binder<'_>, named: &GrantTargets) -> Result<Vec<PrivilegeObject>> {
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

fn relation(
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

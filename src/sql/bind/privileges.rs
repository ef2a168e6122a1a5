//! Privilege checks. Every statement is checked when it is bound, and is bound again after
//! privileges change.
//!
//! [`check`] has the requirements of each kind of statement. Reads are checked when a relation is
//! resolved ([`Binder::check_privilege`]), inside a view with the privileges of its owner.

use super::Binder;
use crate::statement::{
    BoundStatement, CreateRelation, DdlStatement, DdlStep, DmlKind, DmlStatement, LockingClause,
    NEW_RELATION,
};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::rejections::RejectionChange;
use eddyline_protocol::role::RoleOptions;
use eddyline_types::{Error, ObjectId, Result, SqlState};

impl Binder<'_> {
    /// Fails unless the user has the privilege.
    pub fn check_privilege(&self, right: Privilege, object: &PrivilegeObject) -> Result<()> {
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
    pub fn check_owner(&self, object: &PrivilegeObject) -> Result<()> {
        if self.context.catalog.owns(self.context.user, object) {
            return Ok(());
        }
        let (what, _) = self.shown_object(object);
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("must be owner of {what}")))
    }

    pub fn check_relation_owner(&self, id: ObjectId) -> Result<()> {
        self.check_owner(&PrivilegeObject::Relation(id))
    }

    /// The object's description for errors (`table orders`), and its spelling in GRANT.
    pub fn shown_object(&self, object: &PrivilegeObject) -> (String, String) {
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
    pub fn database(&self) -> PrivilegeObject {
        self.context.catalog.database_object(self.context.database)
    }
}

pub(crate) fn superuser_required(to: &str) -> Result<()> {
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied to {to}"))
        .with_hint("This requires a superuser."))
}

/// Refuses a statement that its user may not run.
pub fn check(binder: &Binder<'_>, bound: &BoundStatement) -> Result<()> {
    if binder.is_superuser() {
        return Ok(());
    }
    let is_dropped = !binder.context.catalog.roles.contains_key(binder.context.user);
    match bound {
        // What it creates would belong to the next role of its name.
        BoundStatement::CreateRelation(_)
        | BoundStatement::Ddl(_)
        | BoundStatement::SetSecret { .. }
            if is_dropped =>
        {
            let message = format!("permission denied: \"{}\" is no role", binder.context.user);
            Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message))
        }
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
    let adds_label =
        matches!(ddl.steps.first(), Some(DdlStep::Change(CatalogChange::AddLabel { .. })));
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
        // Constraints follow the labels of a type, whoever owns them.
        DdlStep::Change(CatalogChange::Relocate { .. }) if adds_label => Ok(()),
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
        CatalogChange::Batch(_) if change.creates_database() => {
            superuser_required("create databases")
        }
        CatalogChange::Group(_) => superuser_required("change resource groups"),
        CatalogChange::Rejections(RejectionChange::Dismiss(jobs)) => {
            jobs.iter().try_for_each(|job| binder.check_owner(&PrivilegeObject::Relation(*job)))
        }
        CatalogChange::Batch(_)
        | CatalogChange::Rejections(_)
        | CatalogChange::Publish(_)
        | CatalogChange::Rewire { .. }
        | CatalogChange::PauseSources { .. }
        | CatalogChange::SetFailedJob(..)
        | CatalogChange::SetFaults(_)
        | CatalogChange::Advisory(_)
        | CatalogChange::Store(_)
        | CatalogChange::Spend(_)
        | CatalogChange::Lag(_)
        | CatalogChange::SetHolds(_)
        | CatalogChange::Handover(_)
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
            check_member(binder, owner)?;
            check_new_owner(binder, object, owner)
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

/// A change of owner must not do what the new owner could not do by creating the object. For a
/// schema, PostgreSQL asks that of the current user.
fn check_new_owner(binder: &Binder<'_>, object: &PrivilegeObject, owner: &str) -> Result<()> {
    let catalog = binder.context.catalog;
    let (creator, place) = match object {
        _ if catalog.owner_of(object) == Some(owner) => return Ok(()),
        PrivilegeObject::Relation(id) => match catalog.relations.get(id) {
            Some(relation) if !relation.is_temporary() => {
                (owner, PrivilegeObject::Schema(relation.schema_name.clone()))
            }
            _ => return Ok(()),
        },
        PrivilegeObject::Schema(_) => (binder.context.user, binder.database()),
        PrivilegeObject::Secret(_) | PrivilegeObject::Connection(_) => (owner, binder.database()),
        PrivilegeObject::Database | PrivilegeObject::CreatedDatabase(_) => return Ok(()),
    };
    if catalog.has_privilege(creator, Privilege::Create, &place) {
        return Ok(());
    }
    let (what, _) = binder.shown_object(&place);
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, format!("permission denied for {what}"))
        .with_detail(format!("Role {creator} needs the CREATE privilege.")))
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

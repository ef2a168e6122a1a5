//! Roles and privileges in the replicated state.
//!
//! Once any role has a password, all logins need one. `root` must get its password first, to
//! prevent a lockout.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::state::MetaState;
use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::FIRST_OID;
use eddyline_protocol::privileges::{DefaultPrivilege, PUBLIC_ROLE, Privilege, PrivilegeObject};
use eddyline_protocol::resource_group::GroupMember;
use eddyline_protocol::role::{AccessToken, ROOT, ROOT_OID, RoleDef, RoleOptions};

/// Tokens that a user may have.
const MAX_TOKENS: usize = 100;

fn refused(code: RejectionCode, message: String) -> ChangeRejection {
    ChangeRejection::new(code, message)
}

/// Whether there is such a role; `root` may be missing in the catalog.
pub(crate) fn check_role(catalog: &Catalog, name: &str) -> Result<(), ChangeRejection> {
    if name == ROOT || catalog.roles.contains_key(name) {
        return Ok(());
    }
    Err(refused(RejectionCode::UndefinedObject, format!("role \"{name}\" does not exist")))
}

impl MetaState {
    pub(crate) fn set_role(
        &mut self,
        name: &str,
        verifier: Option<&str>,
        replace: bool,
        options: RoleOptions,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let roles = &self.catalog.roles;
        let known = roles
            .get(name)
            .cloned()
            .or_else(|| (name == ROOT).then(|| RoleDef { oid: ROOT_OID, ..RoleDef::default() }));
        match (&known, replace) {
            (Some(_), false) => {
                return Err(refused(
                    RejectionCode::DuplicateObject,
                    format!("role \"{name}\" already exists"),
                ));
            }
            (None, true) => {
                return Err(refused(
                    RejectionCode::UndefinedObject,
                    format!("role \"{name}\" does not exist"),
                ));
            }
            _ => {}
        }
        let mut role = known.unwrap_or_default();
        if options.only_first && role.verifier.is_some() {
            return Ok(ChangeOutcome::Done);
        }
        if !options.keeps_password {
            role.verifier = verifier.map(str::to_owned);
        }
        role.is_ordinary = options.superuser.map_or(role.is_ordinary, |yes| !yes);
        role.cannot_login = options.login.map_or(role.cannot_login, |yes| !yes);
        role.max_sessions = options.max_sessions.unwrap_or(role.max_sessions);
        role.valid_until_ms = options.valid_until_ms.unwrap_or(role.valid_until_ms);
        if name == ROOT && (role.max_sessions.is_some() || role.valid_until_ms.is_some()) {
            return Err(refused(
                RejectionCode::DependentObjects,
                "cannot set a limit for role root".into(),
            ));
        }
        if name == ROOT && (role.is_ordinary || role.cannot_login) {
            return Err(refused(
                RejectionCode::DependentObjects,
                "root must be a superuser who can log in".into(),
            ));
        }
        let has_password = |name: &str| roles.get(name).is_some_and(|role| role.verifier.is_some());
        let others_have = roles.keys().any(|other| other != name && has_password(other));
        let rejection = match role.verifier {
            Some(_) if name != ROOT && !has_password(ROOT) => {
                Some("root has no password yet, and could not log in any more")
            }
            None if name == ROOT && others_have => {
                Some("root needs a password while other users have one")
            }
            _ => None,
        };
        if let Some(message) = rejection {
            let mut rejection = ChangeRejection::new(RejectionCode::NotReady, message);
            rejection.hint = Some("Give it one: ALTER USER root PASSWORD '...'.".into());
            return Err(rejection);
        }
        if role.oid == 0 {
            self.next_object += 1;
            role.oid = FIRST_OID + self.next_object - 1;
        }
        self.change_catalog().roles.insert(name.to_owned(), role);
        Ok(ChangeOutcome::Done)
    }

    /// Drops roles with their grants. Rejected if they own objects.
    pub(crate) fn drop_roles(
        &mut self,
        names: &[String],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        for name in names {
            if name == ROOT {
                let message = "cannot drop role root because it is required by the database system";
                return Err(refused(RejectionCode::DependentObjects, message.into()));
            }
            check_role(&self.catalog, name)?;
            if let Some(owned) = owned_by(&self.catalog, name) {
                let message =
                    format!("role \"{name}\" cannot be dropped because some objects depend on it");
                let mut rejection = ChangeRejection::new(RejectionCode::DependentObjects, message);
                rejection.detail = Some(format!("owner of {owned}"));
                return Err(rejection);
            }
        }
        let catalog = self.change_catalog();
        catalog.roles.retain(|name, _| !names.contains(name));
        catalog
            .roles
            .values_mut()
            .for_each(|role| role.member_of.retain(|name| !names.contains(name)));
        let revoke = |acl: &mut eddyline_protocol::privileges::Acl| {
            acl.given.retain(|name, _| !names.contains(name))
        };
        catalog
            .grants
            .update_where(|acl| acl.given.keys().any(|name| names.contains(name)), revoke);
        catalog.default_privileges.values_mut().for_each(revoke);
        catalog
            .default_privileges
            .retain(|default_privileges, _| !names.contains(&default_privileges.owner));
        catalog.tokens.retain(|_, token| !names.contains(&token.user));
        let members = &mut catalog.resource_groups.members;
        members
            .retain(|member, _| !matches!(member, GroupMember::Role(name) if names.contains(name)));
        Ok(ChangeOutcome::Done)
    }

    /// Also removes expired tokens, which do not count towards the limit.
    pub(crate) fn create_token(
        &mut self,
        name: &str,
        token: &AccessToken,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        check_role(&self.catalog, &token.user)?;
        let valid =
            || self.catalog.tokens.iter().filter(|(_, other)| other.is_valid(token.created_ms));
        if valid().any(|(other, _)| other == name) {
            return Err(refused(
                RejectionCode::DuplicateObject,
                format!("token \"{name}\" already exists"),
            ));
        }
        if valid().filter(|(_, other)| other.user == token.user).count() >= MAX_TOKENS {
            return Err(refused(
                RejectionCode::NotReady,
                format!("role \"{}\" has {MAX_TOKENS} tokens already", token.user),
            ));
        }
        let catalog = self.change_catalog();
        catalog.tokens.retain(|_, other| other.is_valid(token.created_ms));
        catalog.tokens.insert(name.to_owned(), token.clone());
        Ok(ChangeOutcome::Done)
    }

    pub(crate) fn drop_token(&mut self, name: &str) -> Result<ChangeOutcome, ChangeRejection> {
        if !self.catalog.tokens.contains_key(name) {
            return Err(refused(
                RejectionCode::UndefinedObject,
                format!("token \"{name}\" does not exist"),
            ));
        }
        self.change_catalog().tokens.remove(name);
        Ok(ChangeOutcome::Done)
    }

    /// ALTER DEFAULT PRIVILEGES: all or none.
    pub(crate) fn alter_default_privileges(
        &mut self,
        is_grant: bool,
        on: &[DefaultPrivilege],
        privileges: &[Privilege],
        roles: &[String],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let owners = on.iter().map(|default_privileges| &default_privileges.owner);
        roles
            .iter()
            .filter(|name| *name != PUBLIC_ROLE)
            .chain(owners)
            .try_for_each(|name| check_role(&self.catalog, name))?;
        if let Some(gone) = on
            .iter()
            .filter_map(|default_privileges| default_privileges.schema.as_ref())
            .find(|schema| !self.catalog.schemas.contains(schema))
        {
            return Err(refused(
                RejectionCode::UndefinedSchema,
                format!("schema \"{gone}\" does not exist"),
            ));
        }
        let mut databases =
            on.iter().filter_map(|default_privileges| default_privileges.database.clone());
        databases.try_for_each(|name| {
            check_object(&self.catalog, &PrivilegeObject::CreatedDatabase(name))
        })?;
        let catalog = self.change_catalog();
        for default_privileges in on {
            let mut changed = catalog
                .default_privileges
                .remove(default_privileges)
                .unwrap_or_else(|| default_privileges.initial_acl());
            roles.iter().for_each(|role| changed.change(role, privileges, is_grant));
            if changed != default_privileges.initial_acl() {
                catalog.default_privileges.insert(default_privileges.clone(), changed);
            }
        }
        Ok(ChangeOutcome::Done)
    }

    /// GRANT and REVOKE of privileges: all or none.
    pub(crate) fn grant(
        &mut self,
        is_grant: bool,
        privileges: &[(PrivilegeObject, Vec<Privilege>)],
        roles: &[String],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        roles
            .iter()
            .filter(|name| *name != PUBLIC_ROLE)
            .try_for_each(|name| check_role(&self.catalog, name))?;
        privileges.iter().try_for_each(|(object, _)| check_object(&self.catalog, object))?;
        let catalog = self.change_catalog();
        for (object, privileges) in privileges {
            let mut changed = catalog.privileges(object).into_owned();
            roles.iter().for_each(|role| changed.change(role, privileges, is_grant));
            catalog.grants.insert(object.clone(), changed);
        }
        Ok(ChangeOutcome::Done)
    }

    /// GRANT and REVOKE of roles: all or none.
    pub(crate) fn set_members(
        &mut self,
        is_grant: bool,
        roles: &[String],
        members: &[String],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        roles.iter().chain(members).try_for_each(|name| check_role(&self.catalog, name))?;
        for (role, member) in
            roles.iter().flat_map(|role| members.iter().map(move |member| (role, member)))
        {
            if is_grant && self.catalog.roles_of(role).contains(member.as_str()) {
                return Err(refused(
                    RejectionCode::InvalidGrant,
                    format!("role \"{member}\" is a member of role \"{role}\""),
                ));
            }
        }
        let catalog = self.change_catalog();
        for member in members {
            // `root` has all privileges anyway.
            let Some(member) = catalog.roles.get_mut(member) else { continue };
            for role in roles {
                if is_grant {
                    member.member_of.insert(role.clone())
                } else {
                    member.member_of.remove(role)
                };
            }
        }
        Ok(ChangeOutcome::Done)
    }

    pub(crate) fn set_owner(
        &mut self,
        object: &PrivilegeObject,
        owner: &str,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        check_object(&self.catalog, object)?;
        check_role(&self.catalog, owner)?;
        let catalog = self.change_catalog();
        match object {
            PrivilegeObject::Database => {
                return Err(refused(
                    RejectionCode::DependentObjects,
                    "the default database belongs to root".into(),
                ));
            }
            PrivilegeObject::CreatedDatabase(name) => {
                catalog.databases.get_mut(name).into_iter().for_each(|d| d.owner = owner.to_owned())
            }
            PrivilegeObject::Schema(name) => {
                drop(catalog.schema_owners.insert(name.clone(), owner.to_owned()))
            }
            PrivilegeObject::Relation(id) => {
                // Its indexes and column sequences change owner with it.
                catalog.relations.update_where(
                    |r| belongs(r, *id),
                    |relation| owner.clone_into(&mut relation.owner),
                );
            }
            PrivilegeObject::Secret(name) => {
                catalog.secrets.get_mut(name).into_iter().for_each(|s| s.owner = owner.to_owned())
            }
            PrivilegeObject::Connection(name) => catalog
                .connections
                .get_mut(name)
                .into_iter()
                .for_each(|c| c.owner = owner.to_owned()),
        }
        Ok(ChangeOutcome::Done)
    }
}

fn belongs(relation: &eddyline_protocol::Relation, to: eddyline_types::ObjectId) -> bool {
    let of_column =
        relation.sequence().and_then(|s| s.owner.as_ref()).is_some_and(|(table, _)| *table == to);
    relation.id == to || of_column || relation.index().is_some_and(|index| index.table == to)
}

fn check_object(catalog: &Catalog, object: &PrivilegeObject) -> Result<(), ChangeRejection> {
    match catalog.owner_of(object) {
        Some(_) => Ok(()),
        None => Err(refused(
            RejectionCode::UndefinedObject,
            "the object was dropped concurrently".into(),
        )),
    }
}

/// Describes one object that the role owns, if any.
fn owned_by(catalog: &Catalog, name: &str) -> Option<String> {
    let relation = catalog
        .relations
        .values()
        .find(|r| r.owner == name)
        .map(|r| format!("{} {}", r.kind().name(), r.name));
    let secret = || {
        catalog
            .secrets
            .iter()
            .find(|(_, s)| s.owner == name)
            .map(|(secret, _)| format!("secret {secret}"))
    };
    let connection = || {
        catalog
            .connections
            .iter()
            .find(|(_, c)| c.owner == name)
            .map(|(connection, _)| format!("connection {connection}"))
    };
    let schema = || {
        catalog
            .schema_owners
            .iter()
            .find(|(_, owner)| *owner == name)
            .map(|(schema, _)| format!("schema {schema}"))
    };
    let database = || {
        let owned = catalog
            .databases
            .iter()
            .find(|(database, of)| of.owner == name && catalog.privilege_scope(database).is_some());
        owned.map(|(database, _)| format!("database {database}"))
    };
    relation.or_else(secret).or_else(connection).or_else(database).or_else(schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(done: Result<ChangeOutcome, ChangeRejection>) -> Result<(), RejectionCode> {
        done.map(|_| ()).map_err(|rejection| rejection.code)
    }

    fn set(
        state: &mut MetaState,
        name: &str,
        verifier: Option<&str>,
        replace: bool,
    ) -> Result<(), RejectionCode> {
        code(state.set_role(name, verifier, replace, RoleOptions::default()))
    }

    #[test]
    fn root_is_never_locked_out() {
        let mut state = MetaState::default();
        assert_eq!(set(&mut state, "ann", Some("v"), false), Err(RejectionCode::NotReady));
        assert_eq!(set(&mut state, "ann", None, false), Ok(()));
        assert_eq!(set(&mut state, "ann", Some("v"), true), Err(RejectionCode::NotReady));
        assert_eq!(set(&mut state, ROOT, Some("r"), false), Err(RejectionCode::DuplicateObject));
        assert_eq!(set(&mut state, ROOT, Some("r"), true), Ok(()));
        assert_eq!(set(&mut state, "ann", Some("v"), true), Ok(()));
        assert_eq!(set(&mut state, ROOT, None, true), Err(RejectionCode::NotReady));
        for options in [(Some(false), None), (None, Some(false))] {
            let options = RoleOptions {
                keeps_password: true,
                superuser: options.0,
                login: options.1,
                ..RoleOptions::default()
            };
            assert_eq!(
                code(state.set_role(ROOT, None, true, options)),
                Err(RejectionCode::DependentObjects)
            );
        }
        let first = RoleOptions { only_first: true, ..RoleOptions::default() };
        assert_eq!(code(state.set_role(ROOT, Some("other"), true, first)), Ok(()));
        assert_eq!(
            state.catalog.roles[ROOT].verifier.as_deref(),
            Some("r"),
            "a start does not change a password"
        );
        assert_eq!(code(state.drop_roles(&[ROOT.into()])), Err(RejectionCode::DependentObjects));
        assert_eq!(
            code(state.drop_roles(&["ann".into(), "bob".into()])),
            Err(RejectionCode::UndefinedObject)
        );
        assert!(state.catalog.roles.contains_key("ann"), "all or none");
        assert_eq!(code(state.drop_roles(&["ann".into()])), Ok(()));
        assert_eq!(set(&mut state, ROOT, None, true), Ok(()));
    }

    #[test]
    fn tokens_expire_and_go_with_their_user() {
        let mut state = MetaState::default();
        assert_eq!(set(&mut state, "ann", None, false), Ok(()));
        let token = |user: &str, created_ms, expires_ms| AccessToken {
            user: user.into(),
            digest: [1; 32],
            created_ms,
            expires_ms,
        };
        assert_eq!(
            code(state.create_token("a", &token("bob", 0, None))),
            Err(RejectionCode::UndefinedObject)
        );
        assert_eq!(code(state.create_token("a", &token("ann", 0, Some(10)))), Ok(()));
        assert_eq!(
            code(state.create_token("a", &token("ann", 9, None))),
            Err(RejectionCode::DuplicateObject)
        );
        assert_eq!(
            code(state.create_token("a", &token("ann", 10, None))),
            Ok(()),
            "the other one has expired"
        );
        for more in 1..MAX_TOKENS {
            assert_eq!(
                code(state.create_token(&more.to_string(), &token("ann", 10, Some(20)))),
                Ok(())
            );
        }
        assert_eq!(
            code(state.create_token("b", &token("ann", 10, None))),
            Err(RejectionCode::NotReady)
        );
        assert_eq!(code(state.create_token("b", &token("ann", 20, None))), Ok(()));
        assert_eq!(state.catalog.tokens.len(), 2);
        assert_eq!(code(state.drop_token("b")), Ok(()));
        assert_eq!(code(state.drop_token("b")), Err(RejectionCode::UndefinedObject));
        assert_eq!(code(state.drop_roles(&["ann".into()])), Ok(()));
        assert!(state.catalog.tokens.is_empty());
    }

    #[test]
    fn what_is_given_to_a_role_goes_with_it() {
        let mut state = MetaState::default();
        let ordinary = RoleOptions { superuser: Some(false), ..RoleOptions::default() };
        for name in ["ann", "team"] {
            assert_eq!(code(state.set_role(name, None, false, ordinary)), Ok(()));
        }
        let (team, ann) = (["team".to_owned()], ["ann".to_owned()]);
        let public = PrivilegeObject::Schema("public".into());
        assert_eq!(code(state.set_members(true, &team, &ann)), Ok(()));
        assert_eq!(
            code(state.set_members(true, &ann, &team)),
            Err(RejectionCode::InvalidGrant),
            "no circle"
        );
        assert_eq!(code(state.set_members(true, &ann, &ann)), Err(RejectionCode::InvalidGrant));
        let create = [(public.clone(), vec![Privilege::Create])];
        assert_eq!(
            code(state.grant(true, &create, &["nobody".into()])),
            Err(RejectionCode::UndefinedObject)
        );
        assert_eq!(
            code(state.grant(
                true,
                &[(PrivilegeObject::Secret("x".into()), vec![Privilege::Usage])],
                &team
            )),
            Err(RejectionCode::UndefinedObject)
        );
        assert_eq!(code(state.grant(true, &create, &team)), Ok(()));
        assert!(state.catalog.has_privilege("ann", Privilege::Create, &public));
        assert!(
            state.catalog.privileges(&public).given.contains_key(PUBLIC_ROLE),
            "what was given before GRANT stays"
        );
        assert_eq!(code(state.drop_roles(&team)), Ok(()));
        assert!(
            state.catalog.roles["ann"].member_of.is_empty()
                && !state.catalog.privileges(&public).given.contains_key("team")
        );
        assert_eq!(code(state.set_owner(&public, "ann")), Ok(()));
        assert_eq!(code(state.drop_roles(&ann)), Err(RejectionCode::DependentObjects));
    }
}

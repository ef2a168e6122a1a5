//! CREATE and DROP DATABASE in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::state::MetaState;
use eddyline_protocol::catalog::{DEFAULT_SCHEMA, FIRST_OID};
use eddyline_protocol::database::{DatabaseDef, split_schema, stored_schema};
use eddyline_protocol::resource_group::GroupMember;
use eddyline_types::ObjectId;

impl MetaState {
    pub(crate) fn create_database(
        &mut self,
        name: &str,
        owner: &str,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        if self.catalog.has_database(name) {
            return Err(ChangeRejection::new(
                RejectionCode::DuplicateDatabase,
                format!("database \"{name}\" already exists"),
            ));
        }
        let oid = FIRST_OID + self.next_object;
        self.next_object += 1;
        let (catalog, schema) = (self.change_catalog(), stored_schema(name, DEFAULT_SCHEMA));
        catalog.databases.insert(name.to_owned(), DatabaseDef { oid, owner: owner.to_owned() });
        if catalog.roles.contains_key(owner) {
            catalog.schema_owners.insert(schema.clone(), owner.to_owned());
        }
        catalog.schemas.push(schema);
        Ok(ChangeOutcome::Done)
    }

    pub(crate) fn drop_database(&mut self, name: &str) -> Result<ChangeOutcome, ChangeRejection> {
        if !self.catalog.databases.contains_key(name) {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedDatabase,
                format!("database \"{name}\" does not exist"),
            ));
        }
        let is_inside = |schema: &str| split_schema(schema).0 == name;
        let ids: Vec<ObjectId> = self
            .catalog
            .relations
            .values()
            .filter(|r| is_inside(&r.schema_name))
            .map(|r| r.id)
            .collect();
        self.drop_relations(&ids)?;
        let catalog = self.change_catalog();
        catalog.databases.remove(name);
        catalog.resource_groups.members.remove(&GroupMember::Database(name.to_owned()));
        catalog.schemas.retain(|schema| !is_inside(schema));
        catalog.schema_owners.retain(|schema, _| !is_inside(schema));
        catalog.default_privileges.retain(|default_privileges, _| {
            !default_privileges.schema.as_deref().is_some_and(is_inside)
                && default_privileges.database.as_deref() != Some(name)
        });
        catalog.remove_orphaned_acls();
        Ok(ChangeOutcome::Done)
    }
}

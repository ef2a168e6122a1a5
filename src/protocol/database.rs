//! Databases. All share one catalog: the schemas of any but the default one are stored with the
//! database's name in front.
//!
//! A session sees a projection of the catalog, and its changes are mapped back. Roles, secrets and
//! connections belong to the server.

use crate::catalog::{Catalog, CatalogChange, Relation, TEMPORARY};
use crate::privileges::{DefaultPrivilege, PrivilegeObject};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The database that always exists.
pub const DEFAULT_DATABASE: &str = "dev";

/// Between a database and its schema. No statement can contain it.
const SEPARATOR: char = '\0';

/// CREATE DATABASE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDef {
    /// Its object id for clients.
    pub oid: u32,
    pub owner: String,
}

/// The name under which a database's schema is stored.
pub fn stored_schema(database: &str, schema: &str) -> String {
    if database == DEFAULT_DATABASE {
        schema.to_owned()
    } else {
        format!("{database}{SEPARATOR}{schema}")
    }
}

/// Database and schema of a stored name.
pub fn split_schema(stored: &str) -> (&str, &str) {
    stored.split_once(SEPARATOR).unwrap_or((DEFAULT_DATABASE, stored))
}

impl Relation {
    /// Whether it is dropped when its session ends.
    pub fn is_temporary(&self) -> bool {
        split_schema(&self.schema_name).1.starts_with(TEMPORARY)
    }
}

impl Catalog {
    /// Whether a client can connect to a database of this name.
    pub fn has_database(&self, name: &str) -> bool {
        name == DEFAULT_DATABASE || self.databases.contains_key(name)
    }

    /// What a session in a database sees: no other database, and nothing staged.
    pub fn projected(self: &Arc<Self>, database: &str) -> Arc<Catalog> {
        if database == DEFAULT_DATABASE && self.databases.is_empty() && self.staged.is_empty() {
            return self.clone();
        }
        let own = |stored: &str| {
            Some(split_schema(stored))
                .filter(|(of, _)| *of == database)
                .map(|(_, schema)| schema.to_owned())
        };
        let mut seen = Catalog::clone(self);
        seen.relations.retain(|id, relation| {
            let Some(schema) = own(&relation.schema_name).filter(|_| !self.staged.contains_key(id))
            else {
                return false;
            };
            if schema != relation.schema_name {
                Arc::make_mut(relation).schema_name = schema;
            }
            true
        });
        seen.staged.clear();
        seen.jobs.retain(|job, _| seen.relations.contains_key(&(*job).into()));
        seen.comments.retain(|(id, _), _| seen.relations.contains_key(id));
        seen.schemas = self.schemas.iter().filter_map(|schema| own(schema)).collect();
        seen.schema_owners = self
            .schema_owners
            .iter()
            .filter_map(|(schema, owner)| Some((own(schema)?, owner.clone())))
            .collect();
        let object = |object: &PrivilegeObject| {
            if let PrivilegeObject::Schema(schema) = object {
                own(schema).map(PrivilegeObject::Schema)
            } else {
                Some(object.clone())
            }
        };
        seen.grants = self
            .grants
            .iter()
            .filter_map(|(on, privileges)| Some((object(on)?, privileges.clone())))
            .collect();
        let scope = self.privilege_scope(database);
        let project = |entry: &DefaultPrivilege| match &entry.schema {
            Some(schema) => Some(DefaultPrivilege { schema: Some(own(schema)?), ..entry.clone() }),
            None => Some(entry.clone()).filter(|entry| entry.database == scope),
        };
        seen.default_privileges = self
            .default_privileges
            .iter()
            .filter_map(|(on, privileges)| Some((project(on)?, privileges.clone())))
            .collect();
        Arc::new(seen)
    }
}

impl CatalogChange {
    /// A change of a session in a database, with the stored names of its schemas.
    pub fn stored_for(mut self, database: &str) -> Self {
        let store = |schema: &mut String| *schema = stored_schema(database, schema);
        let store_object = |object: &mut PrivilegeObject| {
            if let PrivilegeObject::Schema(schema) = object {
                store(schema);
            }
        };
        match &mut self {
            CatalogChange::CreateSchema(schema) | CatalogChange::DropSchema(schema) => {
                store(schema)
            }
            CatalogChange::Relocate { schemas, .. } => schemas.iter_mut().for_each(store),
            CatalogChange::Grant { privileges, .. } => {
                privileges.iter_mut().for_each(|(object, _)| store_object(object))
            }
            CatalogChange::SetOwner { object, .. } => store_object(object),
            CatalogChange::GrantDefault { on, .. } => {
                on.iter_mut().flat_map(|entry| &mut entry.schema).for_each(store)
            }
            // The others name no schema.
            _ => {}
        }
        self
    }
}

impl CatalogChange {
    /// Whether it is CREATE DATABASE, perhaps with a resource group.
    pub fn creates_database(&self) -> bool {
        match self {
            CatalogChange::Batch(changes) => changes.first().is_some_and(Self::creates_database),
            other => matches!(other, CatalogChange::CreateDatabase { .. }),
        }
    }
}

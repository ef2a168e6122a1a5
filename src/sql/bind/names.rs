//! Resolves relation names by search path and checks read privileges.

use super::{Binder, output};
use datafusion::logical_expr::{ScalarUDF, TableSource};
use eddyline_expr::registry;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Relation, RelationKind};
use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, Spanned};
use std::sync::Arc;

pub const SYSTEM_SCHEMAS: [&str; 3] = ["pg_catalog", "information_schema", "eddy_catalog"];

/// Quotes an identifier for generated SQL.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A name with its optional schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QualifiedName {
    pub schema: Option<String>,
    pub name: String,
}

impl Binder<'_> {
    /// Schema and name of an object name; a database must be the session's.
    pub fn qualified(&self, name: &ObjectName) -> Result<QualifiedName> {
        match path(name)?.as_slice() {
            [name] => Ok(QualifiedName { schema: None, name: name.clone() }),
            [schema, name] => {
                Ok(QualifiedName { schema: Some(schema.clone()), name: name.clone() })
            }
            [database, schema, name] if database == self.context.database => {
                Ok(QualifiedName { schema: Some(schema.clone()), name: name.clone() })
            }
            [_, _, _] => Err(Error::unsupported(format!(
                "cross-database references are not implemented: \"{name}\""
            ))
            .with_position(self.positions().of_location(name.span().start))),
            _ => Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("improper qualified name (too many dotted names): {name}"),
            )
            .with_position(self.positions().of_location(name.span().start))),
        }
    }

    /// The schemas in which an unqualified name is looked up, in order.
    pub(crate) fn lookup_order(&self, name: &str) -> Vec<&str> {
        self.dependencies.lookup_order(name, self.context.search_path)
    }

    /// The user relation of a name.
    pub fn find(&self, name: &QualifiedName) -> Option<&Arc<Relation>> {
        match &name.schema {
            Some(schema) => {
                self.dependencies.find(self.context.catalog, self.schema_named(schema), &name.name)
            }
            None => self
                .lookup_order(&name.name)
                .into_iter()
                .find_map(|s| self.dependencies.find(self.context.catalog, s, &name.name)),
        }
    }

    /// The relation of a name whose backfill is not complete.
    pub fn find_backfilling(&self, name: &QualifiedName) -> Option<&Arc<Relation>> {
        let catalog = self.context.catalog;
        let schemas = name
            .schema
            .as_deref()
            .map_or_else(|| self.lookup_order(&name.name), |schema| vec![schema]);
        schemas
            .into_iter()
            .find_map(|schema| catalog.find_any(schema, &name.name))
            .filter(|found| !catalog.is_visible(found.id))
    }

    /// The user relation of a name, or the error that there is none, with the name's position.
    pub fn relation(&self, name: &ObjectName) -> Result<Arc<Relation>> {
        let qualified = self.qualified(name)?;
        match self.find(&qualified) {
            Some(relation) => {
                self.check_privilege(
                    Privilege::Usage,
                    &PrivilegeObject::Schema(relation.schema_name.clone()),
                )?;
                Ok(relation.clone())
            }
            None => Err(self
                .unknown_relation(&qualified)
                .with_position(self.positions().of_location(name.span().start))),
        }
    }

    pub fn unknown_relation(&self, name: &QualifiedName) -> Error {
        if let Some(schema) = &name.schema {
            let known = SYSTEM_SCHEMAS.contains(&schema.as_str()) || self.schema_exists(schema);
            if !known {
                return Error::user(
                    SqlState::UNDEFINED_TABLE,
                    format!("relation \"{schema}.{}\" does not exist", name.name),
                )
                .with_detail(format!("There is no schema \"{schema}\"."));
            }
        }
        if let Some(found) = self.find_backfilling(name) {
            return Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("{} \"{}\" is still being created", found.kind().name(), found.name),
            )
            .with_hint("SHOW JOBS shows its progress, and WAIT waits for it.");
        }
        let shown = match &name.schema {
            Some(schema) => format!("{schema}.{}", name.name),
            None => name.name.clone(),
        };
        let error =
            Error::user(SqlState::UNDEFINED_TABLE, format!("relation \"{shown}\" does not exist"))
                .with_cause(ErrorCause::UnknownRelation(shown));
        let candidates = self.context.catalog.relations.values().map(|r| r.name.as_str());
        match output::nearest(&name.name, candidates) {
            Some(near) => error.with_hint(format!("Perhaps you meant \"{near}\".")),
            None => match self.context.catalog.relations.values().find(|r| r.name == name.name) {
                Some(r) => error.with_hint(format!(
                    "There is \"{}.{}\" outside the search path.",
                    r.schema_name, r.name
                )),
                None => error,
            },
        }
    }

    pub fn schema_exists(&self, schema: &str) -> bool {
        schema == eddyline_protocol::catalog::DEFAULT_SCHEMA
            || self.context.catalog.schemas.iter().any(|s| s == schema)
    }

    /// Resolves the alias `pg_temp`.
    pub fn schema_named<'s>(&'s self, schema: &'s str) -> &'s str {
        if schema == ALIAS { self.context.temporary } else { schema }
    }

    /// Checks that the statement may read a relation, and records that it does.
    pub(super) fn read(&self, relation: &Relation) -> Result<()> {
        self.check_privilege(
            Privilege::Usage,
            &PrivilegeObject::Schema(relation.schema_name.clone()),
        )?;
        self.check_privilege(Privilege::Select, &PrivilegeObject::Relation(relation.id))?;
        self.reads.borrow_mut().insert(relation.id);
        let is_temporary_view = matches!(&self.parsed.tree, crate::parse::StatementTree::CreateView(view) if view.temporary);
        if self.for_view && relation.is_temporary() && !is_temporary_view {
            return Err(Error::unsupported("views and sinks must not use temporary tables"));
        }
        match relation.kind() {
            RelationKind::View => {}
            RelationKind::Type => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is a type", relation.name),
                ));
            }
            RelationKind::Sink => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is a sink: it has no rows to read", relation.name),
                ));
            }
            RelationKind::Sequence => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is a sequence: it has no rows to read", relation.name),
                )
                .with_hint("Query pg_sequences instead."));
            }
            RelationKind::Function => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is a function: call it", relation.name),
                ));
            }
            RelationKind::Subscription => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is a subscription", relation.name),
                )
                .with_hint(
                    "Read its changes with SUBSCRIBE TO, or query the subscribed relation.",
                ));
            }
            RelationKind::Source if relation.is_cdc() => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("source \"{}\" has no rows of its own", relation.name),
                )
                .with_hint(format!(
                    "Read one of its tables: CREATE TABLE t (*) FROM {} TABLE 'schema.table'.",
                    relation.name
                )));
            }
            RelationKind::Source if relation.spec().is_some_and(|spec| spec.has_snapshots()) => {}
            RelationKind::Source if !self.for_view && !self.parsed.tree.has_limit() => {
                return Err(Error::user(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    format!("\"{}\" is a source: it keeps no rows", relation.name),
                )
                .with_hint(format!(
                    "Add LIMIT to see its messages. Create a materialized view over it, or a \
                     table with the same connector, to keep them: CREATE MATERIALIZED VIEW v AS \
                     SELECT * FROM {}.",
                    relation.name
                )));
            }
            RelationKind::Index => {
                return Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is an index", relation.name),
                )
                .with_hint("Query its table instead. Indexes are used automatically."));
            }
            RelationKind::Source => {}
            // A batch query may read an index instead of its table. A view must not depend on the
            // index.
            RelationKind::Table | RelationKind::MaterializedView if !self.for_view => {
                self.reads
                    .borrow_mut()
                    .extend(self.context.catalog.indexes(relation.id).map(|r| r.id));
            }
            RelationKind::Table | RelationKind::MaterializedView => {}
        }
        Ok(())
    }

    pub fn system_table(&self, name: &QualifiedName) -> Option<Arc<dyn TableSource>> {
        match &name.schema {
            Some(schema) if SYSTEM_SCHEMAS.contains(&schema.as_str()) => {
                self.context.system.table(schema, &name.name)
            }
            Some(schema)
                if (schema.as_str(), name.name.as_str()) != ("public", "pg_stat_statements") =>
            {
                None
            }
            Some(_) | None => self.context.system.table("pg_catalog", &name.name),
        }
    }

    /// Whether a session runs the query, as it does that of a plain view. ALTER binds existing
    /// views to see what they read.
    pub(super) fn may_read_catalog(&self) -> bool {
        match &self.parsed.tree {
            _ if !self.for_view => true,
            crate::parse::StatementTree::CreateView(view) => !view.materialized,
            crate::parse::StatementTree::Object(_) => self.viewing.is_some(),
            _ => false,
        }
    }

    /// A built-in scalar function. Those of the session are not for jobs, and those with an effect
    /// on it not for views.
    pub(super) fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let is_allowed = |function: &Arc<ScalarUDF>| {
            !self.for_view
                || self.may_read_catalog()
                    && function.signature().volatility
                        != datafusion::logical_expr::Volatility::Volatile
        };
        registry::callable(name)
            .or_else(|| self.context.system.scalar_function(name).filter(is_allowed))
    }
}

/// A name as PostgreSQL folds it.
pub fn folded(name: &Ident) -> String {
    crate::parse::fold(&name.value, name.quote_style.is_some())
}

/// sqlparser also takes a string constant for the name of an argument.
pub(crate) fn is_string(name: &Ident) -> bool {
    name.quote_style == Some('\'')
}

/// The folded parts of a dotted name.
pub(crate) fn path(name: &ObjectName) -> Result<Vec<String>> {
    let parts: Option<Vec<String>> =
        name.0.iter().map(|part| part.as_ident().map(folded)).collect();
    parts.ok_or_else(|| Error::user(SqlState::SYNTAX_ERROR, format!("\"{name}\" is not a name")))
}

pub fn idents(name: &ObjectName) -> Vec<Ident> {
    name.0.iter().filter_map(|part| part.as_ident().cloned()).collect()
}

/// The alias of the session's temporary schema.
pub const ALIAS: &str = "pg_temp";

//! Resolves calls of user-defined functions.

use super::Binder;
use crate::parse::{StatementTree, parse};
use arrow::datatypes::DataType;
use eddyline_expr::{functions, registry};
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Query, Statement};
use std::sync::Arc;

pub fn invalid_definition(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_FUNCTION_DEFINITION, message)
}

/// Whether a user's function of this name can come before the built-in one.
pub fn yields_to_users(name: &str) -> bool {
    functions::extensions::has_function(name) || functions::is_text_search_function(name)
}

/// Whether a name without a schema means a built-in function on every search path.
pub fn is_reserved(name: &str) -> bool {
    registry::callable(name).is_some() && !yields_to_users(name)
}

/// The built-in functions that return sets or tables, and that no registry has. `json` stands for
/// `jsonb` too.
const TABLE_FUNCTIONS: &[&str] = &[
    "_pg_expandarray",
    "generate_series",
    "generate_subscripts",
    "history",
    "hop",
    "json_array_elements",
    "json_array_elements_text",
    "json_each",
    "json_each_text",
    "json_object_keys",
    "json_path_query",
    "json_path_query_tz",
    "json_populate_record",
    "json_populate_recordset",
    "json_to_record",
    "json_to_recordset",
    "pg_options_to_table",
    "pg_partition_ancestors",
    "regexp_matches",
    "regexp_split_to_table",
    "session",
    "string_to_table",
    "tumble",
    "unnest",
];

/// The body of a function as a query.
pub fn body_of(function: &FunctionDef) -> Result<Box<Query>> {
    let mut parsed = parse(&function.body)
        .map_err(|e| e.context(format!("in function \"{}\"", function.name)))?;
    let refused = || {
        invalid_definition("function body must be a single query")
            .with_hint("Functions that change tables are not supported.")
    };
    let (Some(StatementTree::Sql(statement)), None) = (parsed.pop().map(|p| p.tree), parsed.pop())
    else {
        return Err(refused());
    };
    if let Statement::Query(query) = *statement { Ok(query) } else { Err(refused()) }
}

impl Binder<'_> {
    /// The functions with a name, in search path order.
    pub fn functions<'c>(
        &'c self,
        schema: Option<&'c str>,
        name: &'c str,
    ) -> impl Iterator<Item = (&'c Arc<Relation>, &'c FunctionDef)> {
        let schemas: Vec<&str> = match schema {
            Some(schema) => vec![schema],
            None => self.lookup_order(name),
        };
        let all = &self.context.catalog.relations;
        let named = move || {
            all.values()
                .filter_map(|r| Some((r, r.function()?)))
                .filter(move |(_, f)| f.name == name)
        };
        schemas.into_iter().flat_map(move |s| named().filter(move |(r, _)| r.schema_name == s))
    }

    /// [`FunctionDef::needs_schema`] of a new function. As in PostgreSQL, a function of `pg_catalog`
    /// wins over one with its argument types. And `public` is on every search path, where nobody
    /// expects an ordinary role's function under the name of a built-in one.
    pub fn needs_schema(&self, function: &FunctionDef, schema: &str) -> bool {
        let name = function.name.as_str();
        let builtin = functions::find(name).filter(|_| functions::is_text_search_function(name));
        let types = Vec::from_iter(function.arguments.iter().map(|of| of.data_type.clone()));
        // The binder supplies a missing text search configuration.
        let with_config = [&[DataType::Utf8], &types[..]].concat();
        let is_duplicate = builtin.as_ref().is_some_and(|builtin| {
            [types, with_config]
                .iter()
                .any(|types| matches!(functions::resolve_call(builtin, types), Some(Ok(_))))
        });
        is_duplicate
            || (builtin.is_some()
                || functions::extensions::has_function(name)
                || self.is_table_function(name))
                && schema == DEFAULT_SCHEMA
                && !self.context.catalog.is_superuser(self.context.user)
    }

    fn is_table_function(&self, name: &str) -> bool {
        TABLE_FUNCTIONS.contains(&name.replacen("jsonb_", "json_", 1).as_str())
            || super::query::files::FILE_FUNCTIONS.contains(&name)
            || self.context.system.table_function(name).is_some()
            || registry::session_state().table_functions().contains_key(name)
    }

    /// A script of pg_dump has no search path, and expects that no body is bound. There, names mean
    /// what they do in the function's schema.
    pub fn resolvable(&self, function: &FunctionDef, schema: &str) -> FunctionDef {
        let mut function = function.clone();
        if function.procedural.is_none() && self.context.search_path.is_empty() {
            function.body =
                super::qualify::qualified_in(&function.body, self.context.catalog, schema);
        }
        function
    }

    /// The user's functions that a call may mean. Only the first schema that has one counts, so
    /// that no function in a later one captures the call.
    pub(crate) fn overloads(&self, name: &ObjectName, arguments: usize) -> Vec<&Relation> {
        let Ok(qualified) = self.qualified(name) else { return Vec::new() };
        let (schema, name) = (qualified.schema.as_deref(), qualified.name.as_str());
        let fitting = self
            .functions(schema, name)
            .filter(|(_, f)| f.takes(arguments) && (schema.is_some() || !f.needs_schema));
        let relations = &self.context.catalog.relations;
        let mut fitting: Vec<&Relation> =
            fitting.filter_map(|(found, _)| relations.get(&found.id).map(AsRef::as_ref)).collect();
        let Some(first) = fitting.first().copied() else { return fitting };
        let is_builtin = self.scalar_function(name).is_some()
            || registry::aggregate(name).is_some()
            || registry::window(name).is_some();
        if schema.is_none() && is_builtin && !yields_to_users(name) {
            return Vec::new();
        }
        fitting.retain(|found| found.schema_name == first.schema_name);
        // A search path may name a schema twice.
        fitting.sort_by_key(|found| found.id);
        fitting.dedup_by_key(|found| found.id);
        fitting
    }

    /// Checks the privileges for a call, and records the dependency.
    pub(crate) fn callable(&self, relation: &Relation) -> Result<FunctionDef> {
        let function = relation.function();
        let function = function.ok_or_else(|| Error::internal("a function was expected"))?;
        self.check_privilege(
            Privilege::Usage,
            &PrivilegeObject::Schema(relation.schema_name.clone()),
        )?;
        self.check_privilege(Privilege::Execute, &PrivilegeObject::Relation(relation.id))?;
        self.reads.borrow_mut().insert(relation.id);
        Ok(self.resolvable(function, &relation.schema_name))
    }
}

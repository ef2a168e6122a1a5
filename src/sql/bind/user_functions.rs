//! Resolves calls of user-defined functions.

use super::Binder;
use crate::parse::{StatementTree, parse};
use eddyline_expr::registry;
use eddyline_protocol::Relation;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Query, Statement};
use std::sync::Arc;

pub fn invalid_definition(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_FUNCTION_DEFINITION, message)
}

/// Whether a user's function of this name comes before the built-in one.
pub fn yields_to_users(name: &str) -> bool {
    eddyline_expr::functions::extensions::has_function(name)
        || eddyline_expr::functions::is_text_search_function(name)
}

/// Whether a name without a schema means a built-in function on every search path.
pub fn is_reserved(name: &str) -> bool {
    registry::callable(name).is_some() && !yields_to_users(name)
}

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

    /// Resolves a call to a user-defined function, if one matches.
    pub(crate) fn called(
        &self,
        name: &ObjectName,
        arguments: usize,
    ) -> Result<Option<FunctionDef>> {
        let Ok(qualified) = self.qualified(name) else { return Ok(None) };
        let mut fitting = self
            .functions(qualified.schema.as_deref(), &qualified.name)
            .filter(|(_, f)| f.takes(arguments));
        let Some((relation, function)) = fitting.next() else { return Ok(None) };
        let name = &qualified.name;
        let is_builtin = self.scalar_function(name).is_some()
            || registry::aggregate(name).is_some()
            || registry::window(name).is_some();
        if qualified.schema.is_none() && is_builtin && !yields_to_users(name) {
            return Ok(None);
        }
        self.check_privilege(
            Privilege::Usage,
            &PrivilegeObject::Schema(relation.schema_name.clone()),
        )?;
        self.check_privilege(Privilege::Execute, &PrivilegeObject::Relation(relation.id))?;
        self.reads.borrow_mut().insert(relation.id);
        Ok(Some(self.resolvable(function, &relation.schema_name)))
    }
}

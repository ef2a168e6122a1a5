//! CREATE and DROP FUNCTION, and the definition of a function in SQL.

use super::signatures::{self, FunctionSignature, has_types, signature, type_name, type_of};
use super::{create, drop};
use eddyline_expr::assignment::is_assignable;
use eddyline_expr::pg_types;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Relation, RelationBody, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::expr::{TypedExpr, null};
use eddyline_sql::bind::query::scope::FromItem;
use eddyline_sql::bind::user_functions::{body_of, invalid_definition};
use eddyline_sql::statement::{BoundStatement, CreateRelation, DdlStep};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Expr, Ident, ObjectName};
use std::sync::Arc;

pub(crate) fn bind_create(
    binder: &Binder<'_>,
    create: &ast::CreateFunction,
) -> Result<BoundStatement> {
    let name = binder.qualified(&create.name)?.name;
    self::create(binder, &create.name, defined(binder, name, create)?, create.or_replace, false)
}

/// Creates a function in any language, or replaces it together with the plans that call it.
pub(super) fn create(
    binder: &Binder<'_>,
    name: &ObjectName,
    function: FunctionDef,
    or_replace: bool,
    if_not_exists: bool,
) -> Result<BoundStatement> {
    let (catalog, types) = (binder.context.catalog, function.argument_types());
    let place_of = |signature: &str| {
        let mut place = name.clone();
        place.0.pop();
        place.0.push(ast::ObjectNamePart::Identifier(Ident::with_quote('"', signature)));
        place
    };
    // Earlier releases named a `json` argument `jsonb`, and kept the scale of a number.
    let own_schema = binder.qualified(name)?.schema;
    let existing = binder
        .functions(own_schema.as_deref(), &function.name)
        .find(|(_, other)| has_types(other, &types))
        .and_then(|(found, _)| binder.relation(&place_of(&found.name)).ok());
    let schema = own_schema.as_deref().unwrap_or(DEFAULT_SCHEMA);
    let place = match existing.as_ref().filter(|found| found.schema_name == schema) {
        Some(found) => place_of(&found.name),
        None => place_of(&signature(catalog, &function.name, &types)),
    };
    let mut planned = checked(binder, &binder.resolvable(&function, schema))?;
    planned.extend(signatures::user_types(&function));
    planned.sort();
    planned.dedup();
    if let Some(existing) = &existing
        && or_replace
    {
        return replace(binder, name, existing, function, &planned);
    }
    let body = || Ok(RelationBody::Function(function.clone()));
    let mut relation = match create::new_named(binder, &place, body, if_not_exists) {
        Ok(Ok(relation)) => relation,
        Ok(Err(bound)) => return Ok(bound),
        Err(e) if e.sqlstate() == SqlState::DUPLICATE_TABLE => {
            return Err(signatures::duplicate(&function));
        }
        Err(e) => return Err(e),
    };
    let relations = &binder.context.catalog.relations;
    if planned.iter().any(|id| relations.get(id).is_some_and(|r| r.is_temporary())) {
        return Err(Error::unsupported("functions must not use temporary tables"));
    }
    // Tables may still call a dropped function of this name.
    let mut callers = super::rebinding::follow_replacement(binder, &relation, &function, &planned)?;
    relation.depends_on = planned;

    let create = creation(binder, relation, &function);
    if callers.steps.is_empty() {
        return Ok(BoundStatement::CreateRelation(Box::new(create)));
    }
    callers.steps.push(DdlStep::Create(Box::new(create)));
    Ok(callers.into())
}

fn creation(binder: &Binder<'_>, mut relation: Relation, function: &FunctionDef) -> CreateRelation {
    let needs_schema = binder.needs_schema(function, &relation.schema_name);
    relation.function_mut().into_iter().for_each(|function| function.needs_schema = needs_schema);
    let hidden = needs_schema.then(|| {
        format!("a call of {} without a schema means the built-in function", function.name)
    });
    CreateRelation {
        relation,
        graph: None,
        exists: false,
        if_not_exists: false,
        notices: hidden.into_iter().collect(),
        sequences: Vec::new(),
    }
}

/// CREATE OR REPLACE of a function that exists. Its new body reads `planned`.
fn replace(
    binder: &Binder<'_>,
    name: &ObjectName,
    existing: &Arc<Relation>,
    function: FunctionDef,
    planned: &[eddyline_types::ObjectId],
) -> Result<BoundStatement> {
    let is_aggregate =
        |of: &FunctionDef| of.procedural.as_ref().is_some_and(|definition| definition.is_aggregate);
    if existing.function().is_some_and(is_aggregate) != is_aggregate(&function) {
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, "cannot change routine kind")
            .with_hint("Drop it first."));
    }
    let mut ddl = super::rebinding::follow_replacement(binder, existing, &function, planned)?;
    // A replacement keeps the owner, the privileges and the name. Only one of an earlier
    // release may need a new name.
    let is_shared = existing.owner != binder.context.user
        || binder.context.catalog.grants.contains_key(&PrivilegeObject::Relation(existing.id));
    let is_overloaded = binder.functions(Some(&existing.schema_name), &function.name).count() > 1;
    if is_shared
        || is_overloaded
        || existing.name
            == signature(binder.context.catalog, &function.name, &function.argument_types())
        || binder.context.catalog.dependents(existing.id).next().is_some()
    {
        ddl.steps.extend(
            super::replace::bind_replace(binder, RelationKind::Function, existing)?.into_steps(),
        );
        return Ok(ddl.into());
    }
    let dropped = drop::with_dependents(
        binder,
        RelationKind::Function,
        std::slice::from_ref(existing),
        Vec::new(),
        false,
    )?;
    let catalog = super::replace::catalog_without(binder.context.catalog, &[existing.id]);
    ddl.steps.extend(dropped.into_steps());
    ddl.steps
        .extend(create(&binder.in_catalog(&catalog), name, function, false, false)?.into_steps());
    Ok(ddl.into())
}

/// Converts CREATE FUNCTION to a catalog entry.
fn defined(binder: &Binder<'_>, name: String, create: &ast::CreateFunction) -> Result<FunctionDef> {
    let is_return = matches!(create.function_body, Some(ast::CreateFunctionBody::Return(_)));
    match &create.language {
        Some(language) if language.value.eq_ignore_ascii_case("sql") => {}
        None if is_return => {}
        None => return Err(invalid_definition("no language specified")),
        Some(language) => {
            return Err(Error::unsupported(format!(
                "functions in language {} are not supported",
                language.value
            ))
            .with_hint("The languages are sql, javascript and python."));
        }
    }
    if create.temporary || !create.set_params.is_empty() {
        return Err(Error::unsupported(
            "temporary functions and functions with SET clauses are not supported",
        ));
    }
    let FunctionSignature { arguments, returns, identities } = signatures::declared_signature(
        binder,
        &name,
        create.args.as_deref().unwrap_or_default(),
        create.return_type.as_ref(),
    )?;
    let body = match &create.function_body {
        Some(ast::CreateFunctionBody::Return(expr)) => format!("SELECT {expr}"),
        Some(ast::CreateFunctionBody::AsBeforeOptions {
            body: Expr::Value(text),
            link_symbol: None,
        }) => match &text.value {
            ast::Value::SingleQuotedString(text) => text.clone(),
            ast::Value::DollarQuotedString(text) => text.value.clone(),
            _ => return Err(invalid_definition("function body must be a string constant")),
        },
        _ => return Err(invalid_definition("no function body specified")),
    };
    let strict = matches!(
        create.called_on_null,
        Some(ast::FunctionCalledOnNull::Strict | ast::FunctionCalledOnNull::ReturnsNullOnNullInput)
    );
    let function = FunctionDef {
        name,
        arguments,
        returns,
        body,
        strict,
        procedural: None,
        needs_schema: false,
        identities,
    };
    body_of(&function)?;
    Ok(function)
}

/// Binds a function's body and checks its return type. Returns its dependencies.
fn checked(binder: &Binder<'_>, function: &FunctionDef) -> Result<Vec<eddyline_types::ObjectId>> {
    if function.procedural.is_some() {
        return Ok(Vec::new());
    }
    let inner = Binder::new(binder.parsed, &binder.context, &[], false)
        .with_dependencies(binder.dependencies.clone());
    let catalog = binder.context.catalog;
    let any = function.argument_types().into_iter();
    let any = any.map(|of| Ok(TypedExpr::of_type(null(&of.storage)?, &catalog.column_type(&of)?)));
    let any = any.collect::<Result<Vec<_>>>()?;
    let declared = Vec::from_iter(function.result_columns().into_iter().map(|(_, of)| of));
    let body = inner.infer(|binder| {
        binder.enter(&FromItem::one_row(), "FROM");
        binder.function_body(function, any.clone())
    });
    let given =
        body.map_err(|e| e.context(format!("in function \"{}\"", function.name)))?.0.columns;
    let mismatch = |detail: String| {
        let of =
            if let [one] = declared.as_slice() { type_name(catalog, one) } else { "record".into() };
        invalid_definition(format!("return type mismatch in function declared to return {of}"))
            .with_detail(detail)
    };
    if given.len() != declared.len() {
        return Err(mismatch(format!(
            "Final statement returns {} columns, not {}.",
            given.len(),
            declared.len()
        )));
    }
    for (field, wanted) in given.iter().zip(&declared) {
        if !is_assignable(&field.as_written().ty, &wanted.storage, false) {
            return Err(mismatch(format!("Actual return type is {}.", pg_types::name(&field.ty))));
        }
    }
    let is_index = |id: &eddyline_types::ObjectId| {
        binder.context.catalog.relations.get(id).is_some_and(|r| r.index().is_some())
    };
    let reads = inner.reads.borrow().iter().copied().filter(|id| !is_index(id)).collect();
    Ok(reads)
}

/// Whether the function's body still binds.
pub(crate) fn still_binds(binder: &Binder<'_>, function: &FunctionDef) -> bool {
    checked(binder, function).is_ok()
}

/// Finds a function by name, and by argument types if they are given.
pub(crate) fn named(
    binder: &Binder<'_>,
    name: &ObjectName,
    types: Option<&[ast::DataType]>,
) -> Result<Arc<Relation>> {
    let qualified = binder.qualified(name)?;
    let types = types
        .map(|types| types.iter().map(|of| type_of(binder, of)).collect::<Result<Vec<_>>>())
        .transpose()?;
    let found: Vec<&Arc<Relation>> = binder
        .functions(qualified.schema.as_deref(), &qualified.name)
        .filter(|(_, f)| types.as_ref().is_none_or(|types| has_types(f, types)))
        .map(|(r, _)| r)
        .collect();
    let shown = match &types {
        Some(types) => signature(binder.context.catalog, &qualified.name, types),
        None => qualified.name.clone(),
    };
    match found.as_slice() {
        [one] => Ok(Arc::clone(one)),
        [] => Err(Error::user(
            SqlState::UNDEFINED_FUNCTION,
            format!("function {shown} does not exist"),
        )),
        _ => Err(Error::user(
            SqlState::AMBIGUOUS_FUNCTION,
            format!("function name \"{shown}\" is not unique"),
        )
        .with_hint("Specify the argument list to select the function unambiguously.")),
    }
}

pub(crate) fn bind_drop(binder: &Binder<'_>, tree: &ast::DropFunction) -> Result<BoundStatement> {
    let (mut named, mut notices) = (Vec::new(), Vec::new());
    for description in &tree.func_desc {
        let types: Option<Vec<ast::DataType>> = description
            .args
            .as_ref()
            .map(|args| args.iter().map(|a| a.data_type.clone()).collect());
        match self::named(binder, &description.name, types.as_deref()) {
            Err(e) if tree.if_exists && e.sqlstate() == SqlState::UNDEFINED_FUNCTION => {
                notices.push(format!("{}, skipping", e.message()))
            }
            found => named.push(found?),
        }
    }
    drop::with_dependents(
        binder,
        RelationKind::Function,
        &named,
        notices,
        matches!(tree.drop_behavior, Some(ast::DropBehavior::Cascade)),
    )
}

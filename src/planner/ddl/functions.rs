//! CREATE and DROP FUNCTION, and the definition of a function in SQL.

use super::{create, drop};
use eddyline_expr::assignment::is_assignable;
use eddyline_expr::pg_types;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::function::{ArgumentDef, FunctionDef, FunctionReturns};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Relation, RelationBody, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::expr::{TypedExpr, null};
use eddyline_sql::bind::query::scope::FromItem;
use eddyline_sql::bind::types::arrow_type;
use eddyline_sql::bind::user_functions::{body_of, invalid_definition};
use eddyline_sql::parse::fold;
use eddyline_sql::parse::nested_types::SEPARATOR;
use eddyline_sql::statement::{BoundStatement, CreateRelation, DdlStep};
use eddyline_types::sql_types::legacy_storage;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Expr, Ident, ObjectName};
use std::sync::Arc;

/// `total(integer, text)`.
fn signature(name: &str, arguments: &[ArgumentDef]) -> String {
    let types: Vec<String> = arguments.iter().map(|a| pg_types::name(&a.data_type)).collect();
    format!("{name}({})", types.join(", "))
}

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
    let name_with = |arguments: &[ArgumentDef]| {
        let mut place = name.clone();
        place.0.pop();
        let last = Ident::with_quote('"', signature(&function.name, arguments));
        place.0.push(ast::ObjectNamePart::Identifier(last));
        place
    };
    let place = name_with(&function.arguments);
    // Earlier releases named a `json` argument `jsonb`.
    let earlier = function
        .arguments
        .iter()
        .map(|a| ArgumentDef { data_type: legacy_storage(&a.data_type), ..a.clone() });
    let existing = binder
        .relation(&place)
        .or_else(|_| binder.relation(&name_with(&Vec::from_iter(earlier))))
        .ok()
        .filter(|r| r.function().is_some());
    let schema = binder.qualified(name)?.schema;
    let schema = schema.as_deref().unwrap_or(DEFAULT_SCHEMA);
    let planned = checked(binder, &binder.resolvable(&function, schema))?;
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
            let message =
                format!("function \"{}\" already exists with same argument types", function.name);
            return Err(Error::user(SqlState::DUPLICATE_FUNCTION, message));
        }
        Err(e) => return Err(e),
    };
    check_overload(binder, &relation, &function)?;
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
    if is_shared
        || existing.name == signature(&function.name, &function.arguments)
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

/// Functions of one name must differ in their number of arguments.
fn check_overload(binder: &Binder<'_>, relation: &Relation, function: &FunctionDef) -> Result<()> {
    let counts =
        |f: &FunctionDef| (0..=f.arguments.len()).filter(|n| f.takes(*n)).collect::<Vec<_>>();
    let is_like = |r: &&Arc<Relation>| {
        let other = r
            .function()
            .filter(|f| f.name == function.name && r.schema_name == relation.schema_name);
        other.is_some_and(|f| counts(f).iter().any(|n| function.takes(*n)))
    };
    if let Some(like) = binder.context.catalog.relations.values().find(is_like) {
        let message = format!(
            "{} takes the same number of arguments; overloading by argument type is not supported",
            like.name
        );
        return Err(Error::unsupported(message).with_hint("Give it another name."));
    }
    Ok(())
}

/// The type of an argument or a result: any that has no name in the catalog.
fn type_of(binder: &Binder<'_>, written: &ast::DataType) -> Result<arrow::datatypes::DataType> {
    const HINT: &str = "User-defined types are not supported as arguments and results.";
    if written.to_string().contains(SEPARATOR) {
        let nested = binder.declared_type("", written)?;
        let has_enum = nested.ty.declared.is_some_and(|declared| declared.has_enum());
        return if has_enum {
            Err(Error::unsupported("an enum inside a STRUCT or MAP is not supported here")
                .with_hint(HINT))
        } else {
            Ok(nested.ty.data_type)
        };
    }
    arrow_type(written).map_err(|error| {
        if error.sqlstate() == SqlState::UNDEFINED_OBJECT { error.with_hint(HINT) } else { error }
    })
}

pub(super) fn declared_signature(
    binder: &Binder<'_>,
    name: &str,
    written: &[ast::OperateFunctionArg],
    returns: Option<&ast::FunctionReturnType>,
) -> Result<(Vec<ArgumentDef>, FunctionReturns)> {
    let mut arguments = Vec::new();
    for argument in written {
        if matches!(argument.mode, Some(ast::ArgMode::Out | ast::ArgMode::InOut)) {
            return Err(Error::unsupported("OUT arguments are not supported")
                .with_hint("Use RETURNS TABLE (column type, ...)."));
        }
        let data_type = type_of(binder, &argument.data_type)?;
        if argument.default_expr.is_none()
            && arguments.last().is_some_and(|a: &ArgumentDef| a.default.is_some())
        {
            return Err(invalid_definition(
                "input parameters after one with a default value must also have defaults",
            ));
        }
        let argument_name = argument.name.as_ref().map(|n| fold(&n.value, n.quote_style.is_some()));
        if argument_name.is_some() && arguments.iter().any(|a| a.name == argument_name) {
            return Err(invalid_definition(format!(
                "parameter name \"{}\" used more than once",
                argument_name.unwrap_or_default()
            )));
        }
        let default = argument.default_expr.as_ref().map(ToString::to_string);
        arguments.push(ArgumentDef { name: argument_name, data_type, default });
    }
    let returns = match returns {
        None => return Err(invalid_definition("function result type must be specified")),
        Some(ast::FunctionReturnType::DataType(ast::DataType::Table(Some(columns)))) => {
            let column = |c: &ast::ColumnDef| {
                Ok((
                    fold(&c.name.value, c.name.quote_style.is_some()),
                    type_of(binder, &c.data_type)?,
                ))
            };
            FunctionReturns::Rows(columns.iter().map(column).collect::<Result<_>>()?)
        }
        Some(ast::FunctionReturnType::DataType(of)) => FunctionReturns::Value(type_of(binder, of)?),
        Some(ast::FunctionReturnType::SetOf(of)) => {
            FunctionReturns::Rows(vec![(name.to_owned(), type_of(binder, of)?)])
        }
    };
    Ok((arguments, returns))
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
    let (arguments, returns) = declared_signature(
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
    let any = function
        .arguments
        .iter()
        .map(|a| Ok(TypedExpr::new(null(&a.data_type)?, a.data_type.clone())));
    let any = any.collect::<Result<Vec<_>>>()?;
    let declared = match &function.returns {
        FunctionReturns::Value(of) => vec![of],
        FunctionReturns::Rows(columns) => columns.iter().map(|(_, of)| of).collect(),
    };
    let body = inner.infer(|binder| {
        binder.enter(&FromItem::one_row(), "FROM");
        binder.function_body(function, any.clone())
    });
    let given =
        body.map_err(|e| e.context(format!("in function \"{}\"", function.name)))?.0.columns;
    let mismatch = |detail: String| {
        let of =
            if let [one] = declared.as_slice() { pg_types::name(one) } else { "record".into() };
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
        if !is_assignable(&field.as_written().ty, wanted, false) {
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
    let has_types = |f: &FunctionDef| {
        types.as_ref().is_none_or(|types| {
            f.arguments
                .iter()
                .map(|a| legacy_storage(&a.data_type))
                .eq(types.iter().map(legacy_storage))
        })
    };
    let found: Vec<&Arc<Relation>> = binder
        .functions(qualified.schema.as_deref(), &qualified.name)
        .filter(|(_, f)| has_types(f))
        .map(|(r, _)| r)
        .collect();
    let shown = match &types {
        Some(types) => format!(
            "{}({})",
            qualified.name,
            types.iter().map(pg_types::name).collect::<Vec<_>>().join(", ")
        ),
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

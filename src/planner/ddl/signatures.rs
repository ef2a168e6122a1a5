//! The arguments and results of functions in all languages, and their overloads.

use arrow::datatypes::DataType;
use eddyline_expr::pg_types;
use eddyline_protocol::function::{ArgumentDef, FunctionDef, FunctionReturns};
use eddyline_protocol::{Catalog, ColumnDef, ColumnType, Relation, RelationKind};
use eddyline_sql::bind::names::folded;
use eddyline_sql::bind::query::refuse;
use eddyline_sql::bind::types::arrow_type;
use eddyline_sql::bind::user_functions::invalid_definition;
use eddyline_sql::bind::{Binder, references};
use eddyline_sql::parse::nested_types::SEPARATOR;
use eddyline_sql::statement::CreateRelation;
use eddyline_types::sql_types::{TypeIdentity, UnmodifiedType, legacy_storage, with_any_scale};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast;
use std::sync::Arc;

/// The parts of a [`FunctionDef`] that its signature gives.
pub(super) struct FunctionSignature {
    pub arguments: Vec<ArgumentDef>,
    pub returns: FunctionReturns,
    pub identities: Vec<TypeIdentity>,
}

pub(super) fn type_name(catalog: &Catalog, of: &UnmodifiedType) -> String {
    let own = catalog.user_type_name(of);
    own.map_or_else(
        || pg_types::name(&of.storage),
        |name| name.trim_start_matches("public.").into(),
    )
}

/// `total(integer, text)`.
pub(super) fn signature(catalog: &Catalog, name: &str, types: &[UnmodifiedType]) -> String {
    format!("{name}({})", Vec::from_iter(types.iter().map(|of| type_name(catalog, of))).join(", "))
}

/// Whether argument types name a function. All string types count as one, as do `json` and `jsonb`.
pub(super) fn has_types(function: &FunctionDef, types: &[UnmodifiedType]) -> bool {
    let key = |of: &UnmodifiedType| {
        let user = Some(of.identity).filter(|of| matches!(of, TypeIdentity::User(_)));
        (legacy_storage(&with_any_scale(&of.storage)), user)
    };
    function.argument_types().iter().map(key).eq(types.iter().map(key))
}

/// The user-defined types that a function depends on.
pub(super) fn user_types(function: &FunctionDef) -> impl Iterator<Item = ObjectId> {
    function.identities.iter().filter_map(|identity| match identity {
        TypeIdentity::User(id) => Some(*id),
        TypeIdentity::Storage | TypeIdentity::Char => None,
    })
}

/// A signature cannot tell that a field of a row without a name is an enum.
fn checked_type(of: &ColumnType) -> Result<UnmodifiedType> {
    let hides_enum = of.declared.as_ref().is_some_and(|row| row.id.is_none() && row.has_enum());
    refuse(&[(hides_enum, "an enum inside a STRUCT or a table's row in a signature")])
        .map_err(|error| error.with_hint("Use CREATE TYPE."))?;
    Ok(UnmodifiedType { storage: of.data_type.clone(), ..of.unmodified() })
}

/// The type of an argument or a result, with the scale of its numbers.
pub(super) fn type_of(binder: &Binder<'_>, written: &ast::DataType) -> Result<UnmodifiedType> {
    let declared = checked_type(&binder.declared_type("", written)?.ty)?;
    // The name of a built-in type means that type, even if the user has one of its name.
    match arrow_type(written) {
        Ok(storage) if storage != declared.storage && !written.to_string().contains(SEPARATOR) => {
            Ok(UnmodifiedType { storage, identity: TypeIdentity::Storage })
        }
        _ => Ok(declared),
    }
}

fn declared_arguments(
    binder: &Binder<'_>,
    written: &[ast::OperateFunctionArg],
) -> Result<Vec<(ArgumentDef, TypeIdentity)>> {
    let mut arguments: Vec<(ArgumentDef, TypeIdentity)> = Vec::new();
    for argument in written {
        if matches!(argument.mode, Some(ast::ArgMode::Out | ast::ArgMode::InOut)) {
            return Err(Error::unsupported("OUT arguments are not supported")
                .with_hint("Use RETURNS TABLE (column type, ...)."));
        }
        let UnmodifiedType { storage, identity } = type_of(binder, &argument.data_type)?;
        let default = argument.default_expr.as_ref().map(ToString::to_string);
        if default.is_none() && arguments.last().is_some_and(|(last, _)| last.default.is_some()) {
            return Err(invalid_definition(
                "input parameters after one with a default value must also have defaults",
            ));
        }
        let name = argument.name.as_ref().map(folded);
        if let Some(twice) = name.as_ref().filter(|_| arguments.iter().any(|of| of.0.name == name))
        {
            let message = format!("parameter name \"{twice}\" used more than once");
            return Err(invalid_definition(message));
        }
        arguments.push((ArgumentDef { name, data_type: storage, default }, identity));
    }
    Ok(arguments)
}

/// The columns of SETOF. A table or a composite type stands for its columns.
fn set_columns(
    binder: &Binder<'_>,
    name: &str,
    written: &ast::DataType,
) -> Result<Vec<(String, UnmodifiedType)>> {
    let ty = binder.declared_type("", written)?.ty;
    let has_name = !written.to_string().contains(SEPARATOR);
    let is_row = has_name && matches!(ty.data_type, DataType::Struct(_));
    let Some(row) = ty.declared.filter(|row| is_row && !row.fields.is_empty()) else {
        return Ok(vec![(name.to_owned(), type_of(binder, written)?)]);
    };
    let column = |field: &ColumnDef| Ok((field.name.clone(), checked_type(&field.ty)?));
    row.fields.iter().map(column).collect()
}

pub(super) fn declared_signature(
    binder: &Binder<'_>,
    name: &str,
    written: &[ast::OperateFunctionArg],
    returns: Option<&ast::FunctionReturnType>,
) -> Result<FunctionSignature> {
    use ast::FunctionReturnType::{DataType as Returns, SetOf};
    let (arguments, mut identities): (_, Vec<_>) =
        declared_arguments(binder, written)?.into_iter().unzip();
    let (columns, is_set) = match returns {
        None => return Err(invalid_definition("function result type must be specified")),
        Some(Returns(ast::DataType::Table(Some(columns)))) => {
            let column =
                |of: &ast::ColumnDef| Ok((folded(&of.name), type_of(binder, &of.data_type)?));
            (columns.iter().map(column).collect::<Result<_>>()?, true)
        }
        Some(Returns(of)) => (vec![(name.to_owned(), type_of(binder, of)?)], false),
        Some(SetOf(of)) => (set_columns(binder, name, of)?, true),
    };
    identities.extend(columns.iter().map(|(_, of)| of.identity));
    // The last release cannot read identities, and took `char` for text.
    let is_upgrading = binder.context.catalog.is_upgrading();
    let is_plain = |of: &TypeIdentity| {
        *of == TypeIdentity::Storage || is_upgrading && *of == TypeIdentity::Char
    };
    if identities.iter().all(is_plain) {
        identities.clear();
    }
    let mut columns = Vec::from_iter(columns.into_iter().map(|(name, of)| (name, of.storage)));
    let returns = match columns.pop_if(|_| !is_set) {
        Some((_, of)) => FunctionReturns::Value(of),
        None => FunctionReturns::Rows(columns),
    };
    Ok(FunctionSignature { arguments, returns, identities })
}

/// Refuses a new function that could capture a stored call of another one: such a call has only a
/// name and a number of arguments. As in PostgreSQL, the body of a function may change its choice.
pub fn check_overload(catalog: &Catalog, create: &CreateRelation) -> Result<()> {
    let new = &create.relation;
    let Some(function) = new.function().filter(|_| !create.exists) else { return Ok(()) };
    let overlaps = |other: &FunctionDef| {
        other.name == function.name
            && (0..=other.arguments.len()).any(|count| other.takes(count) && function.takes(count))
    };
    let is_rival = |of: &&Arc<Relation>| {
        of.schema_name == new.schema_name && of.function().is_some_and(overlaps)
    };
    for rival in catalog.relations.values().filter(is_rival) {
        if rival.function().is_some_and(|other| has_types(other, &function.argument_types())) {
            return Err(duplicate(function));
        }
        let mut readers = catalog.dependents(rival.id);
        let reader = readers.find(|of| of.kind() != RelationKind::Function);
        let reader = reader.map(|of| format!("{} {}", of.kind().name(), of.name));
        let stored = references::users(catalog, std::slice::from_ref(rival)).pop();
        if let Some(caller) = reader.or(stored.map(|(description, _)| description)) {
            let message = format!("cannot overload {}, because {caller} calls it", rival.name);
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Create all overloads before their callers, or give it another name."));
        }
    }
    Ok(())
}

pub(super) fn duplicate(function: &FunctionDef) -> Error {
    let message = format!("function \"{}\" already exists with same argument types", function.name);
    Error::user(SqlState::DUPLICATE_FUNCTION, message)
}

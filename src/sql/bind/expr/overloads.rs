//! Which of the user's functions a call means, and its arguments in their declared types.

use super::TypedExpr;
use super::calls::WrittenArgument;
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use eddyline_expr::functions::resolve::{self, casts_implicitly};
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::{ColumnType, Relation};
use eddyline_types::Result;
use eddyline_types::sql_types::{TypeIdentity, with_any_scale};
use sqlparser::ast::{FunctionArg, ObjectName};

/// A function, with the types of its parameters in the order of the call's arguments.
type Candidate<'c> = (&'c Relation, Vec<ColumnType>);

fn user_type(identity: TypeIdentity) -> Option<TypeIdentity> {
    matches!(identity, TypeIdentity::User(_)).then_some(identity)
}

fn has_user_type_of(value: &TypedExpr, of: &ColumnType) -> bool {
    user_type(value.flavor.identity()) == user_type(of.base_identity())
}

fn is_accepted(value: &TypedExpr, of: &ColumnType) -> bool {
    let is_anonymous_row =
        matches!(value.ty, DataType::Struct(_)) && user_type(value.flavor.identity()).is_none();
    value.is_untyped()
        || (is_anonymous_row || has_user_type_of(value, of))
            && casts_implicitly(&value.ty, &of.data_type)
}

fn has_base_type(value: &TypedExpr, of: &ColumnType) -> bool {
    has_user_type_of(value, of) && with_any_scale(&value.ty) == with_any_scale(&of.data_type)
}

fn has_type(value: &TypedExpr, of: &ColumnType) -> bool {
    let [own, other] = [&value.domain, &of.domain].map(|of| of.as_ref().map(|domain| domain.of.id));
    has_base_type(value, of) && own == other
}

/// The candidates for which a test holds in the most arguments.
fn with_most<'c>(
    mut candidates: Vec<Candidate<'c>>,
    written: &[WrittenArgument],
    test: fn(&TypedExpr, &ColumnType) -> bool,
) -> Vec<Candidate<'c>> {
    let count = |(_, types): &Candidate<'_>| {
        written.iter().zip(types).filter(|((_, value), of)| test(value, of)).count()
    };
    let most = candidates.iter().map(count).max();
    candidates.retain(|candidate| Some(count(candidate)) == most);
    candidates
}

/// The position of each written argument; `None` if the names do not fit the function.
fn positions(function: &FunctionDef, written: &[WrittenArgument]) -> Option<Vec<usize>> {
    let position = |(at, (name, _)): (usize, &WrittenArgument)| match name {
        None => Some(at),
        Some(_) => function.arguments.iter().position(|argument| argument.name == *name),
    };
    let given: Vec<usize> = written.iter().enumerate().map(position).collect::<Option<_>>()?;
    let mut all = function.arguments.iter().enumerate();
    all.all(|(at, argument)| argument.default.is_some() || given.contains(&at)).then_some(given)
}

impl QueryBinder<'_> {
    /// The user's function that a call means, if any, with its arguments.
    pub fn user_call(
        &mut self,
        name: &ObjectName,
        args: &[FunctionArg],
    ) -> Result<Option<(FunctionDef, Vec<TypedExpr>)>> {
        let binder = self.binder;
        let overloads = binder.overloads(name, args.len());
        let Some(first) = overloads.first() else { return Ok(None) };
        let written = self.written_arguments(args)?;
        // An only function also takes arguments that need an explicit cast in PostgreSQL.
        let chosen = if overloads.len() == 1 { first } else { self.best(&overloads, &written)? };
        let function = binder.callable(chosen)?;
        let parameters = function.arguments.iter();
        let parameters =
            parameters.map(|of| (of.name.as_deref().unwrap_or_default(), of.default.as_deref()));
        let values = self.placed_arguments(&function.name, written, &Vec::from_iter(parameters))?;
        let values = values.into_iter().zip(function.argument_types());
        let values = values.map(|(value, of)| self.passed_as(value, &of)).collect::<Result<_>>()?;
        Ok(Some((function, values)))
    }

    /// By the rules of section 10.3 of PostgreSQL's manual.
    fn best<'c>(
        &self,
        overloads: &[&'c Relation],
        written: &[WrittenArgument],
    ) -> Result<&'c Relation> {
        let (mut name, mut candidates) = ("", Vec::new());
        for (relation, function) in overloads.iter().filter_map(|of| Some((*of, of.function()?))) {
            name = &function.name;
            let Some(positions) = positions(function, written) else { continue };
            let declared = function.argument_types();
            let types = positions.iter().map(|at| &declared[*at]);
            let types = types.map(|of| self.binder.context.catalog.column_type(of));
            let types = types.collect::<Result<Vec<_>>>()?;
            if written.iter().zip(&types).all(|((_, value), of)| is_accepted(value, of)) {
                candidates.push((relation, types));
            }
        }
        let candidates =
            with_most(with_most(candidates, written, has_base_type), written, has_type);
        // An enum is no string, although it is stored as one.
        let builtin =
            |of: &ColumnType| user_type(of.base_identity()).is_none().then(|| of.data_type.clone());
        // An untyped argument prefers a type to a domain over it.
        let domains = |of: &[ColumnType]| of.iter().filter(|of| of.domain.is_some()).count();
        let has_plainer = |own: &[ColumnType]| {
            let is_alike =
                |other: &[ColumnType]| other.iter().map(builtin).eq(own.iter().map(builtin));
            candidates.iter().any(|(_, other)| is_alike(other) && domains(other) < domains(own))
        };
        let candidates = Vec::from_iter(candidates.iter().filter(|(_, own)| !has_plainer(own)));
        let parameters = candidates.iter().map(|(_, types)| types.iter().map(builtin).collect());
        let types = Vec::from_iter(written.iter().map(|(_, value)| value.ty.clone()));
        resolve::among(name, &Vec::from_iter(parameters), &types).map(|at| candidates[at].0)
    }
}

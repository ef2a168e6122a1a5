//! Overload resolution by PostgreSQL's rules (the "Type Conversion" chapter of its manual).

use super::types::{ArgType, TypeCategory, common_element, list_of, numbered_fields};
use super::{Overload, ResultType};
use crate::pg_types;
use arrow::datatypes::DataType;
use eddyline_types::{Error, Result, SqlState, range};

/// The chosen overload, with its argument and result types.
#[derive(Clone, Debug)]
pub struct ResolvedCall<'a> {
    pub(super) overload: &'a Overload,
    /// The type that each argument is cast to.
    pub args: Vec<DataType>,
    /// The result type.
    pub result: DataType,
}

/// Chooses an overload. An argument of type `Null` is untyped: a string literal, NULL or a
/// parameter.
pub fn resolve<'a>(
    name: &str,
    overloads: &'a [Overload],
    args: &[DataType],
) -> Result<ResolvedCall<'a>> {
    let is_operator = !name.starts_with(|c: char| c.is_alphabetic());
    let mut candidates: Vec<&Overload> = overloads.iter().filter(|o| o.accepts(args)).collect();
    // Untyped operands keep the meaning that they had in releases without text search.
    let is_of_text_search =
        |o: &Overload| o.args.iter().any(|of| matches!(of, ArgType::TsVector | ArgType::TsQuery));
    if args.iter().all(is_untyped) && !candidates.iter().all(|o| is_of_text_search(o)) {
        candidates.retain(|o| !is_of_text_search(o));
    }
    // The same for `halfvec`, which in pgvector makes such calls ambiguous.
    let is_of_halfvec = |o: &Overload| o.args.contains(&ArgType::HalfVector);
    if !args.iter().any(eddyline_types::vector::is_halfvec)
        && !candidates.iter().all(|o| is_of_halfvec(o))
    {
        candidates.retain(|o| !is_of_halfvec(o));
    }
    let found = match candidates.as_slice() {
        [] => return Err(unknown(name, args)),
        [one] => Some(*one),
        _ => select(&candidates, args, is_operator),
    };
    let found = found.ok_or_else(|| ambiguous(name, args))?;
    found.settle(args).ok_or_else(|| unknown(name, args))
}

/// Chooses among a user's functions that all accept the arguments. A parameter of a user-defined
/// type is `None`.
pub fn among(name: &str, candidates: &[Vec<Option<DataType>>], args: &[DataType]) -> Result<usize> {
    let of = |parameter: &Option<DataType>| parameter.as_ref().and_then(ArgType::of);
    let types = candidates.iter().map(|all| all.iter().map(|one| of(one).unwrap_or(ArgType::Any)));
    let types: Vec<Vec<ArgType>> = types.map(Iterator::collect).collect();
    let found = match &types[..] {
        [] => return Err(unknown(name, args)),
        [only] => Some(only),
        all => select(&Vec::from_iter(all), args, false),
    };
    let mut equal = (0..types.len()).filter(|at| Some(&types[*at]) == found);
    equal.next().filter(|_| equal.next().is_none()).ok_or_else(|| ambiguous(name, args))
}

pub fn casts_implicitly(from: &DataType, to: &DataType) -> bool {
    match (from, to, ArgType::of(to)) {
        (.., Some(to)) => to.takes(from),
        (DataType::List(from), DataType::List(to), _) => {
            casts_implicitly(from.data_type(), to.data_type())
        }
        (DataType::Struct(from), DataType::Struct(to), _) => {
            let mut pairs = from.iter().zip(to);
            from.len() == to.len()
                && pairs.all(|(from, to)| casts_implicitly(from.data_type(), to.data_type()))
        }
        _ => from == to,
    }
}

/// A function among which [`select`] chooses.
trait ParameterList {
    fn parameter(&self, index: usize) -> ArgType;
}

impl ParameterList for Overload {
    fn parameter(&self, index: usize) -> ArgType {
        Overload::parameter(self, index)
    }
}

impl ParameterList for Vec<ArgType> {
    fn parameter(&self, index: usize) -> ArgType {
        self[index]
    }
}

fn is_untyped(of: &DataType) -> bool {
    *of == DataType::Null
}

fn select<'a, F: ParameterList>(
    candidates: &[&'a F],
    args: &[DataType],
    is_operator: bool,
) -> Option<&'a F> {
    let best = |from: Vec<&'a F>, score: &dyn Fn(&F) -> usize| {
        let most = from.iter().map(|o| score(o)).max().unwrap_or(0);
        from.into_iter().filter(|o| score(o) == most).collect::<Vec<_>>()
    };
    let exact = |o: &F| {
        args.iter().enumerate().filter(|(i, a)| !is_untyped(a) && o.parameter(*i).is(a)).count()
    };
    if let Some(same) = candidates.iter().find(|o| exact(o) == args.len()) {
        return Some(same);
    }
    // An untyped operand is first assumed to have the other operand's type.
    if is_operator
        && let [left, right] = args
        && is_untyped(left) != is_untyped(right)
    {
        let known = if is_untyped(left) { right } else { left };
        if let Some(same) =
            candidates.iter().find(|o| o.parameter(0).is(known) && o.parameter(1).is(known))
        {
            return Some(same);
        }
    }
    let mut left = best(candidates.to_vec(), &exact);
    let preferred = |o: &F| {
        let fits = |(i, a): (usize, &DataType)| {
            let wanted = o.parameter(i);
            let category = ArgType::of(a).map(ArgType::category);
            !is_untyped(a)
                && (wanted.is(a) || (wanted.is_preferred() && category == Some(wanted.category())))
        };
        args.iter().enumerate().filter(|a| fits(*a)).count()
    };
    if left.len() > 1 {
        left = best(left, &preferred);
    }
    if left.len() > 1 {
        left = by_category(left, args)?;
    }
    match left.as_slice() {
        [one] => Some(one),
        _ => by_known_type(&left, args),
    }
}

/// Untyped arguments are text if any candidate accepts text there; otherwise they take the category
/// that all candidates share.
fn by_category<'a, F: ParameterList>(
    mut left: Vec<&'a F>,
    args: &[DataType],
) -> Option<Vec<&'a F>> {
    let open: Vec<usize> = (0..args.len()).filter(|i| is_untyped(&args[*i])).collect();
    if open.is_empty() {
        return None;
    }
    for i in open {
        let categories: Vec<TypeCategory> =
            left.iter().map(|o| o.parameter(i).category()).collect();
        let wanted = match categories.iter().find(|c| **c == TypeCategory::String) {
            Some(string) => *string,
            None if categories.iter().all(|c| *c == categories[0]) => categories[0],
            None => continue,
        };
        let fits: Vec<&F> =
            left.iter().copied().filter(|o| o.parameter(i).category() == wanted).collect();
        let preferred: Vec<&F> =
            fits.iter().copied().filter(|o| o.parameter(i).is_preferred()).collect();
        left = if preferred.is_empty() { fits } else { preferred };
    }
    Some(left)
}

/// If all typed arguments have one type, assumes it for the untyped ones.
fn by_known_type<'a, F: ParameterList>(left: &[&'a F], args: &[DataType]) -> Option<&'a F> {
    let known = args.iter().find(|a| !is_untyped(a))?;
    if args.iter().any(|a| !is_untyped(a) && a != known) {
        return None;
    }
    let mut fits = left.iter().filter(|o| (0..args.len()).all(|i| o.parameter(i).takes(known)));
    match (fits.next(), fits.next()) {
        (Some(one), None) => Some(one),
        _ => None,
    }
}

impl Overload {
    pub(super) fn parameter(&self, index: usize) -> ArgType {
        let last = self.args.len().saturating_sub(1);
        self.args
            .get(if self.variadic { index.min(last) } else { index })
            .copied()
            .unwrap_or(ArgType::Any)
    }

    fn accepts(&self, args: &[DataType]) -> bool {
        let fits = if self.variadic {
            args.len() >= self.args.len()
        } else {
            args.len() == self.args.len()
        };
        fits && args.iter().enumerate().all(|(i, a)| is_untyped(a) || self.parameter(i).takes(a))
            && self.settle(args).is_some()
    }

    /// The types of a call of this function.
    fn settle(&self, args: &[DataType]) -> Option<ResolvedCall<'_>> {
        let mut element = None;
        for (i, of) in args.iter().enumerate().filter(|(_, a)| !is_untyped(a)) {
            match (self.parameter(i), of) {
                (ArgType::AnyArray, DataType::List(f)) => {
                    element = Some(common_element(element, f.data_type())?)
                }
                (ArgType::AnyRange, _) => {
                    element = Some(common_element(element, range::element(of)?)?)
                }
                (ArgType::AnyElement, other) => element = Some(common_element(element, other)?),
                _ => {}
            }
        }
        let element = element.unwrap_or(DataType::Utf8);
        let range = if self.args.contains(&ArgType::AnyRange) {
            range::of(&element)?
        } else {
            DataType::Null
        };
        let types = args.iter().enumerate().map(|(i, of)| match self.parameter(i) {
            ArgType::AnyRange => range.clone(),
            ArgType::AnyArray => list_of(element.clone()),
            ArgType::AnyElement => element.clone(),
            // Arguments that remain untyped become text.
            ArgType::Any | ArgType::AnyNonArray if is_untyped(of) => DataType::Utf8,
            ArgType::Any | ArgType::AnyNonArray => of.clone(),
            ArgType::Decimal if of.is_decimal() => of.clone(),
            other => other.arrow(),
        });
        let args: Vec<DataType> = types.collect();
        let result = match self.returns {
            ResultType::Type(of) => of.arrow(),
            ResultType::Range => range::of(args.first()?)?,
            ResultType::Element => element,
            ResultType::List => list_of(element),
            ResultType::Numbered => list_of(DataType::Struct(numbered_fields(&element))),
            ResultType::Like => args.first()?.clone(),
        };
        Some(ResolvedCall { overload: self, args, result })
    }
}

fn shown(name: &str, args: &[DataType]) -> String {
    let args: Vec<String> = args.iter().map(pg_types::name).collect();
    match (name.starts_with(|c: char| c.is_alphabetic()), args.as_slice()) {
        (false, [left, right]) => format!("{left} {name} {right}"),
        (false, [one]) => format!("{name} {one}"),
        _ => format!("{name}({})", args.join(", ")),
    }
}

fn what(name: &str) -> &'static str {
    if name.starts_with(|c: char| c.is_alphabetic()) { "function" } else { "operator" }
}

/// The error for an undefined function or operator (42883).
pub fn unknown(name: &str, args: &[DataType]) -> Error {
    let (what, call) = (what(name), shown(name, args));
    let message = if what == "operator" {
        format!("operator does not exist: {call}")
    } else {
        format!("function {call} does not exist")
    };
    Error::user(SqlState::UNDEFINED_FUNCTION, message).with_hint(format!(
        "No {what} matches the given name and argument types. You might need to add explicit type \
         casts."
    ))
}

fn ambiguous(name: &str, args: &[DataType]) -> Error {
    let (what, call) = (what(name), shown(name, args));
    let message = if what == "operator" {
        format!("operator is not unique: {call}")
    } else {
        format!("function {call} is not unique")
    };
    Error::user(SqlState::AMBIGUOUS_FUNCTION, message).with_hint(format!(
        "Could not choose a best candidate {what}. You might need to add explicit type casts."
    ))
}

//! Postgres' functions and operators: each name has the signatures that PostgreSQL has, and a call
//! is resolved as there.
//!
//! Reading order: [`types`] (signature types), [`mod@resolve`] (overload resolution), [`kernel`]
//! (vectorization), this file (the registry), and a module for each chapter of Postgres'
//! documentation. These functions are compared with PostgreSQL over a grid of arguments
//! (`tests/it/functions.rs`). DataFusion's other functions are not callable unless explicitly
//! exposed.

pub mod kernel;
pub mod resolve;
pub mod types;

mod arrays;
mod bits;
mod bytes;
mod containers;
mod dates;
pub mod domains;
pub mod enums;
pub mod extensions;
mod finalizers;
mod format_numbers;
mod format_times;
mod json;
mod json_modify;
mod json_text;
mod jsonpath;
mod maps;
mod matcher;
mod math;
mod models;
mod networks;
mod numerics;
mod parse_times;
mod ranges;
#[cfg(test)]
mod reference;
mod regexes;
mod series;
mod text;
mod text_search;
mod time_template;
mod timetz;
mod type_of;
mod variadic;
mod vectors;

pub(crate) use format_numbers::to_number;
pub use jsonpath::check as check_path;
pub(crate) use math::logarithm;
pub use models::{BOUND_CHAT, CHAT};
pub use numerics::fit_numbers;
pub use series::{SERIES, SeriesRows};
pub use text_search::is_text_search_function;
pub use vectors::{EMBEDDING, VECTOR_OF};

use crate::assignment::assign;
use crate::{blocking, memory, pg_types};
use arrow::array::{Array, ArrayRef, new_null_array};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result as DfResult;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    TypeSignature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_env::watchdog;
use eddyline_types::{Error, Result};
use kernel::KernelCall;
use resolve::{ResolvedCall, resolve};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};
use types::ArgType;

/// The type of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultType {
    /// A fixed type.
    Type(ArgType),
    /// That of the call's `anyelement`.
    Element,
    /// That of the call's `anyarray`.
    List,
    /// That of the first argument: a NUMERIC keeps its digits.
    Like,
    /// An array of elements with their numbers: `x` and `n`.
    Numbered,
    /// A range of the first argument's type.
    Range,
}

/// A signature and what it computes.
#[derive(Clone, Copy)]
pub struct Overload {
    /// The function name or operator symbol.
    pub name: &'static str,
    /// Types of the parameters.
    pub args: &'static [ArgType],
    /// The last parameter may be repeated.
    pub variadic: bool,
    /// The result's type.
    pub returns: ResultType,
    /// The function over columns.
    pub kernel: fn(&KernelCall<'_>) -> Result<ArrayRef>,
}

impl std::fmt::Debug for Overload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.signature())
    }
}

impl Overload {
    /// `left(text, int4) -> text`.
    pub fn signature(&self) -> String {
        let mut args: Vec<String> = self.args.iter().map(|a| a.name()).collect();
        if let (true, Some(last)) = (self.variadic, args.last_mut()) {
            last.push_str(", ...");
        }
        let result = match self.returns {
            ResultType::Type(of) => of.name(),
            ResultType::Element => ArgType::AnyElement.name(),
            ResultType::List => ArgType::AnyArray.name(),
            ResultType::Numbered => "record[]".into(),
            ResultType::Range => self.name.into(),
            ResultType::Like => args.first().cloned().unwrap_or_default(),
        };
        match (self.name.starts_with(|c: char| c.is_alphabetic()), args.as_slice()) {
            (false, [left, right]) => format!("{left} {} {right} -> {result}", self.name),
            (false, [one]) => format!("{} {one} -> {result}", self.name),
            _ => format!("{}({}) -> {result}", self.name, args.join(", ")),
        }
    }
}

/// The chapters of the documentation, with what each holds.
pub fn chapters() -> Vec<(&'static str, Vec<Overload>)> {
    vec![
        ("Numbers", [math::all(), numerics::all(), bits::all()].concat()),
        ("Text", [text::all(), variadic::all()].concat()),
        ("Bytes", bytes::all().into_iter().chain(extensions::all()).collect()),
        ("Regular expressions", regexes::all()),
        ("Formatting", [format_times::all(), parse_times::all(), format_numbers::all()].concat()),
        ("Dates and times", [dates::all(), timetz::all()].concat()),
        ("Ranges", ranges::all()),
        ("JSON", [json::all(), json_text::all(), jsonpath::all()].concat()),
        (
            "Arrays",
            [
                arrays::all(),
                containers::all(),
                finalizers::all(),
                series::all(),
                maps::all(),
                enums::all(),
                domains::all(),
            ]
            .concat(),
        ),
        ("Models", models::all()),
        ("Network addresses", networks::all()),
        ("Text search", text_search::all()),
        ("Vectors", vectors::all()),
    ]
}

/// Marks a function that has another result type in stored plans of earlier releases, which call it
/// by its plain name.
pub const REVISED: &str = "eddy_v2_";

type OverloadsByName = BTreeMap<&'static str, Vec<Overload>>;

fn by_name(overloads: impl Iterator<Item = Overload>) -> OverloadsByName {
    let mut found = OverloadsByName::new();
    overloads.for_each(|overload| found.entry(overload.name).or_default().push(overload));
    found
}

static LEGACY: LazyLock<OverloadsByName> = LazyLock::new(|| {
    by_name(
        [crate::legacy::functions::all(), series::legacy(), json::legacy()].into_iter().flatten(),
    )
});

static STORED_ONLY: LazyLock<OverloadsByName> =
    LazyLock::new(|| by_name(bytes::stored_only().into_iter()));

/// Whether a legacy function needs a name of its own. The others are told from today's by the
/// storage of their `numeric` arguments.
fn is_revised(name: &str) -> bool {
    LEGACY.get(name).is_some_and(|overloads| !overloads[0].args.contains(&ArgType::LegacyNumeric))
}

static BY_NAME: LazyLock<BTreeMap<&'static str, Arc<ScalarUDF>>> = LazyLock::new(|| {
    let function = |(name, overloads)| {
        (
            name,
            OverloadedFunction::udf(name, if is_revised(name) { REVISED } else { "" }, overloads),
        )
    };
    by_name(chapters().into_iter().flat_map(|(_, all)| all)).into_iter().map(function).collect()
});

/// All functions.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let legacy = LEGACY
        .iter()
        .filter(|(name, _)| is_revised(name))
        .map(|(name, overloads)| OverloadedFunction::udf(name, "", overloads.clone()));
    BY_NAME.values().cloned().chain(legacy).chain([type_of::function()]).collect()
}

/// An operator or function of the registry.
pub fn find(name: &str) -> Option<Arc<ScalarUDF>> {
    BY_NAME.get(name).cloned()
}

/// Whether a function is one of the registry.
pub fn is_registered(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<OverloadedFunction>().is_some()
}

/// Resolves a call; `None`: the function is not in this registry. An argument of type `Null` is an
/// untyped literal or parameter.
pub fn resolve_call<'f>(
    function: &'f ScalarUDF,
    args: &[DataType],
) -> Option<Result<ResolvedCall<'f>>> {
    let function = function.inner().downcast_ref::<OverloadedFunction>()?;
    Some(resolve(function.name.trim_start_matches("eddy_"), &function.overloads, args))
}

/// Applies a function of the registry to columns.
pub fn evaluate(name: &str, args: Vec<ArrayRef>) -> Result<ArrayRef> {
    let rows = args.first().map_or(0, |first| first.len());
    let args: Vec<ColumnarValue> = args.into_iter().map(ColumnarValue::Array).collect();
    OverloadedFunction::named(name)?.call(&args, rows)
}

/// One name, with all its signatures.
#[derive(Debug)]
struct OverloadedFunction {
    name: &'static str,
    /// The name in plans.
    stored_name: String,
    overloads: Vec<Overload>,
    signature: Signature,
}

impl PartialEq for OverloadedFunction {
    fn eq(&self, other: &Self) -> bool {
        self.stored_name == other.stored_name
    }
}

impl Eq for OverloadedFunction {}

impl Hash for OverloadedFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// Functions whose result can differ between calls.
const VOLATILE: [&str; 10] = [
    "random",
    "gen_random_uuid",
    "gen_random_bytes",
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
    "clock_timestamp",
    "timeofday",
    EMBEDDING,
    BOUND_CHAT,
];

fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

impl OverloadedFunction {
    fn udf(name: &'static str, prefix: &str, overloads: Vec<Overload>) -> Arc<ScalarUDF> {
        let volatility =
            if VOLATILE.contains(&name) { Volatility::Volatile } else { Volatility::Immutable };
        let forms = vec![TypeSignature::VariadicAny, TypeSignature::Nullary];
        Arc::new(
            OverloadedFunction {
                name,
                stored_name: format!("{prefix}{name}"),
                overloads,
                signature: Signature::one_of(forms, volatility),
            }
            .into(),
        )
    }

    /// In plans of older versions a call may have wider types than the signature.
    fn choose(&self, args: &[DataType]) -> Result<ResolvedCall<'_>> {
        fn narrow(of: &DataType) -> DataType {
            match of {
                DataType::Int64 => DataType::Int32,
                DataType::List(element) => types::list_of(narrow(element.data_type())),
                other => other.clone(),
            }
        }
        let found = resolve(self.name, &self.overloads, args);
        // The binder casts every argument, so only an earlier release has left a number in another
        // storage.
        if found.as_ref().is_ok_and(|found| found.args.contains(&pg_types::NUMERIC))
            && !args.contains(&pg_types::NUMERIC)
            && let Some(legacy) = LEGACY.get(self.name)
        {
            return resolve(self.name, legacy, args);
        }
        found.or_else(|error| {
            let narrowed: Vec<DataType> = args.iter().map(narrow).collect();
            let stored_only = || resolve(self.name, STORED_ONLY.get(self.name)?, args).ok();
            resolve(self.name, &self.overloads, &narrowed).ok().or_else(stored_only).ok_or(error)
        })
    }
}

impl ScalarUDFImpl for OverloadedFunction {
    fn name(&self) -> &str {
        &self.stored_name
    }

    fn schema_name(&self, args: &[Expr]) -> DfResult<String> {
        crate::cancellation::point();
        let args: Vec<String> = args.iter().map(|a| a.schema_name().to_string()).collect();
        match (self.name.starts_with(|c: char| c.is_alphabetic()), args.as_slice()) {
            (false, [left, right]) => Ok(format!("{left} {} {right}", self.name)),
            _ => Ok(format!("{}({})", self.name, args.join(","))),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> DfResult<DataType> {
        self.choose(types).map(|choice| choice.result).map_err(external)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> DfResult<FieldRef> {
        crate::cancellation::point();
        let types: Vec<DataType> =
            args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        Ok(Arc::new(Field::new(self.name, self.choose(&types).map_err(external)?.result, true)))
    }

    fn simplify(&self, args: Vec<Expr>, _: &SimplifyContext) -> DfResult<ExprSimplifyResult> {
        Ok(containers::as_in_list(self.name, &args)
            .map_or(ExprSimplifyResult::Original(args), ExprSimplifyResult::Simplified))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> DfResult<ColumnarValue> {
        let constant = args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)))
            && self.signature.volatility != Volatility::Volatile;
        let rows = if constant { 1 } else { args.number_rows };
        let array = self.call(&args.args, rows).map_err(external)?;
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?))
        } else {
            Ok(ColumnarValue::Array(array))
        }
    }
}

impl OverloadedFunction {
    fn named(name: &str) -> Result<&'static OverloadedFunction> {
        BY_NAME
            .get(name)
            .and_then(|function| function.inner().downcast_ref::<OverloadedFunction>())
            .ok_or_else(|| resolve::unknown(name, &[]))
    }

    /// Resolves the overload and casts the arguments to its types. A constant has one row.
    fn arguments(&self, args: &[ColumnarValue]) -> Result<(ResolvedCall<'_>, Vec<ArrayRef>)> {
        let types: Vec<DataType> = args.iter().map(ColumnarValue::data_type).collect();
        let choice = self.choose(&types)?;
        let arrays = args.iter().zip(&choice.args).map(|(value, to)| {
            let array = match value {
                ColumnarValue::Array(array) => array.clone(),
                ColumnarValue::Scalar(value) => {
                    value.to_array().map_err(crate::errors::from_datafusion)?
                }
            };
            if array.data_type().is_null() {
                Ok(new_null_array(to, array.len()))
            } else {
                assign(&array, to)
            }
        });
        let arrays = arrays.collect::<Result<_>>()?;
        Ok((choice, arrays))
    }

    fn call(&self, args: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
        let (choice, args) = self.arguments(args)?;
        let call = KernelCall { args, rows, result: &choice.result };
        let run = || memory::within(memory::allowance(rows), || (choice.overload.kernel)(&call));
        let array =
            watchdog::block_in_place_if(|| blocking::is_costly_call(&call.args, rows), run)?;
        memory::check()?;
        debug_assert_eq!(array.len(), rows, "{}", self.name);
        if array.data_type() == &choice.result {
            Ok(array)
        } else {
            crate::assignment::strict(&array, &choice.result)
        }
    }
}

/// `pg_typeof` of a type: its name without type modifiers.
pub fn type_name(of: &DataType) -> String {
    if eddyline_types::sql_types::is_composite(of) {
        return "record".into();
    }
    let name = pg_types::name(of);
    match name.split_once('(').filter(|(base, _)| *base != "map") {
        // `timestamp(3) with time zone`.
        Some((base, rest)) => {
            format!("{base}{}", rest.split_once(')').map_or("", |(_, after)| after))
        }
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_resolved_as_in_postgres() {
        let resolved = |name: &str, args: &[&str]| {
            let overloads: Vec<Overload> = chapters()
                .into_iter()
                .flat_map(|(_, all)| all)
                .filter(|o| o.name == name)
                .collect();
            let args: Vec<DataType> =
                args.iter().map(|a| eddyline_types::sql_types::parse_name(a).unwrap()).collect();
            match resolve(name, &overloads, &args) {
                Ok(choice) => choice
                    .args
                    .iter()
                    .map(eddyline_types::sql_types::short_name)
                    .collect::<Vec<_>>()
                    .join(" "),
                Err(e) => e.sqlstate().0.to_owned(),
            }
        };
        for (name, args, expected) in [
            ("abs", &["int2"][..], "int2"),
            ("abs", &["unknown"], "float8"),
            ("sqrt", &["int4"], "float8"),
            ("div", &["int4", "numeric(5,2)"], "numeric numeric"),
            ("||", &["text", "unknown"], "text text"),
            ("||", &["int4", "text"], "int4 text"),
            ("||", &["int4[]", "int4"], "int4[] int4"),
            ("||", &["int4", "int4"], "42883"),
            ("length", &["unknown"], "text"),
            ("length", &["int4"], "42883"),
            ("->", &["jsonb", "unknown"], "jsonb text"),
            ("array_append", &["int4[]", "int8"], "int8[] int8"),
            ("to_char", &["date", "unknown"], "timestamptz text"),
        ] {
            assert_eq!(resolved(name, args), expected, "{name} {args:?}");
        }
    }
}

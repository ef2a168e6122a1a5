//! The function registry: DataFusion's functions and Eddyline's own.
//!
//! One registry for planning, for decoding stored expressions and for batch execution, so that a
//! view and its batch oracle call the same code.

use crate::{
    casts, dates, extremes, functions, intervals, like_escape, ordered_sets, rounding,
    scalar_subquery, statistics, time_windows,
};
use arrow::datatypes::DataType;
use datafusion::config::ConfigOptions;
use datafusion::execution::TaskContext;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    TypeSignature, Volatility, WindowUDF,
};
use datafusion::prelude::SessionConfig;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

static STATE: LazyLock<SessionState> = LazyLock::new(|| {
    let mut state =
        SessionStateBuilder::new().with_config(session_config()).with_default_features().build();
    // Deregistering a function removes all its aliases, so remove every replaced function before
    // registering any. A state derived from this one registers each function under all its aliases,
    // in arbitrary order.
    for function in native_functions() {
        // The name may be an alias of the old function.
        let old = state.scalar_functions().get(function.name()).map(|old| old.name().to_owned());
        for name in old.iter().map(String::as_str).chain([function.name()]) {
            state.deregister_udf(name).expect("the registry forgets every function");
        }
    }
    for function in native_functions() {
        state.register_udf(function).expect("the registry takes every function");
    }
    for function in extremes::all().into_iter().chain([crate::sums::function()]) {
        state.deregister_udaf(function.name()).expect("the registry forgets every function");
        state.register_udaf(function).expect("the registry takes every function");
    }
    for function in ordered_sets::relaxed() {
        state.deregister_udaf(function.name()).expect("the registry forgets every function");
        state.register_udaf(function).expect("the registry takes every function");
    }
    for function in ordered_sets::all().into_iter().chain(crate::vector_totals::all()) {
        state.register_udaf(function).expect("the registry takes every function");
    }
    for function in
        [crate::frames::function(), crate::time_frames::session(), crate::time_frames::as_of()]
    {
        state.register_udwf(function).expect("the registry takes every function");
    }
    state
});

static TASK: LazyLock<Arc<TaskContext>> = LazyLock::new(|| STATE.task_ctx());

/// A session with all functions and no tables. Cheap to clone; the serving engine builds its own on
/// it.
pub fn session_state() -> &'static SessionState {
    &STATE
}

/// The context that resolves function names during decoding.
pub fn task_context() -> Arc<TaskContext> {
    TASK.clone()
}

/// Settings of every session: Postgres' dialect, numeric literals as decimals, strings as `Utf8`.
pub fn session_config() -> SessionConfig {
    let mut options = ConfigOptions::new();
    options.sql_parser.parse_float_as_decimal = true;
    options.sql_parser.map_string_types_to_utf8view = false;
    options.sql_parser.collect_spans = true;
    options.optimizer.enable_physical_uncorrelated_scalar_subquery = false;
    options.execution.time_zone = Some("UTC".parse().expect("UTC is a time zone"));
    SessionConfig::from(options)
}

/// The identity function. It hides its argument from the optimizer, and marks the comparison of
/// `(a, b) IN (subquery)`.
pub const CELL: &str = "eddy_cell";

fn cell() -> Arc<ScalarUDF> {
    let signature = Signature::one_of(
        vec![TypeSignature::Any(1), TypeSignature::Any(2)],
        Volatility::Immutable,
    );
    Arc::new(ScalarUDF::from(IdentityFunction { signature }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct IdentityFunction {
    signature: Signature,
}

impl ScalarUDFImpl for IdentityFunction {
    fn name(&self) -> &str {
        CELL
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> datafusion::common::Result<DataType> {
        Ok(if let [one] = types { one.clone() } else { DataType::Null })
    }

    fn invoke_with_args(
        &self,
        mut args: ScalarFunctionArgs,
    ) -> datafusion::common::Result<ColumnarValue> {
        Ok(args.args.swap_remove(0))
    }
}

/// The functions that DataFusion lacks or implements differently.
pub fn native_functions() -> Vec<Arc<ScalarUDF>> {
    let mut all = crate::operators::FUNCTIONS.clone();
    all.extend([casts::function(), cell(), scalar_subquery::function()]);
    all.extend(intervals::all());
    all.extend(like_escape::all());
    all.extend(rounding::all());
    all.extend(dates::all());
    all.extend(functions::all());
    all.extend(time_windows::all());
    all.extend([crate::processing_time::function(), crate::statement_time::function()]);
    all.extend(statistics::all());
    all
}

/// Looks up one of [`native_functions`], never a DataFusion function of the same name.
pub fn native_function(name: &str) -> Option<Arc<ScalarUDF>> {
    static ALL: LazyLock<HashMap<String, Arc<ScalarUDF>>> = LazyLock::new(|| {
        native_functions().into_iter().map(|f| (f.name().to_owned(), f)).collect()
    });
    functions::find(name).or_else(|| ALL.get(name).cloned())
}

/// DataFusion functions that match PostgreSQL, or that the planner generates for SQL syntax.
const EXPOSED_DATAFUSION_FUNCTIONS: [&str; 15] = [
    "array_element",
    "array_has",
    "array_slice",
    "coalesce",
    "current_date",
    "current_time",
    "generate_series",
    "get_field",
    "greatest",
    "least",
    "make_array",
    "named_struct",
    "now",
    "nullif",
    "struct",
];

/// A scalar function that statements may call. DataFusion has many more, some with PostgreSQL's
/// names but other semantics.
pub fn callable(name: &str) -> Option<Arc<ScalarUDF>> {
    EXPOSED_DATAFUSION_FUNCTIONS
        .contains(&name)
        .then(|| scalar(name))
        .flatten()
        .or_else(|| native_function(name))
}

/// The names of functions that statements may call, for hints.
pub fn callable_names() -> Vec<String> {
    let ours = native_functions().into_iter().map(|f| f.name().to_owned());
    ours.filter(|name| name.starts_with(|c: char| c.is_alphabetic()) && !name.starts_with("eddy_"))
        .collect()
}

/// A scalar function by its lower-case name: what stored plans refer to.
pub fn scalar(name: &str) -> Option<Arc<ScalarUDF>> {
    STATE.scalar_functions().get(name).cloned()
}

/// An aggregate function by its lower-case name.
pub fn aggregate(name: &str) -> Option<Arc<AggregateUDF>> {
    STATE.aggregate_functions().get(name).cloned()
}

/// A window function by its lower-case name.
pub fn window(name: &str) -> Option<Arc<WindowUDF>> {
    STATE.window_functions().get(name).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_built_from_this_one_has_the_same_functions() {
        let built = SessionStateBuilder::new_from_existing(session_state().clone()).build();
        for function in native_functions() {
            assert!(
                Arc::ptr_eq(
                    &scalar(function.name()).unwrap(),
                    &built.scalar_functions()[function.name()]
                ),
                "{}",
                function.name()
            );
        }
        for function in extremes::all() {
            assert!(
                Arc::ptr_eq(
                    &aggregate(function.name()).unwrap(),
                    &built.aggregate_functions()[function.name()]
                ),
                "{}",
                function.name()
            );
        }
    }
}

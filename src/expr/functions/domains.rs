//! Checks values against one constraint of a domain, in casts and in writes.

use super::containers::column;
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::CompiledExpr;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::DataType;
use eddyline_types::{Error, Result, SqlState};

/// Returns its first argument. The others are those of [`check`], with a NULL for the type.
pub const CHECKED: &str = "eddy_domain_checked";

/// Checks values of type `of`, or the elements of arrays of them. An empty condition stands for NOT
/// NULL.
pub fn check(values: &ArrayRef, of: &DataType, condition: &[u8], message: &str) -> Result<()> {
    if values.as_list_opt::<i32>().is_some() && !values.data_type().equals_datatype(of) {
        // A slice shares its elements with other rows.
        let own = take(values, &UInt32Array::from_iter_values(0..values.len() as u32), None)?;
        return check(own.as_list::<i32>().values(), of, condition, message);
    }
    let (violations, state) = if condition.is_empty() {
        (values.logical_null_count(), "23502")
    } else {
        let rows = RecordBatch::try_from_iter_with_nullable([("value", values.clone(), true)])?;
        (
            CompiledExpr::compile(condition, rows.schema_ref())?
                .evaluate_strict(&rows)?
                .as_boolean()
                .false_count(),
            "23514",
        )
    };
    if violations == 0 { Ok(()) } else { Err(Error::user(SqlState(state), message)) }
}

fn checked(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let values = column(call, 0)?;
    check(
        &values,
        call.args[1].data_type(),
        call.args[2].as_binary::<i32>().value(0),
        call.args[3].as_string::<i32>().value(0),
    )?;
    Ok(values)
}

pub(super) fn all() -> Vec<Overload> {
    let args = &[ArgType::Any, ArgType::Any, ArgType::Bytea, ArgType::Text];
    vec![Overload {
        name: CHECKED,
        args,
        variadic: false,
        returns: ResultType::Like,
        kernel: checked,
    }]
}

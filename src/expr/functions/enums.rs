//! Enum values are stored as their labels, and compare by their ranks. These functions convert
//! between the two, also inside arrays.
//!
//! The arguments are a NULL of the result type, the value, all labels in order, and the type's name
//! and catalog id.

use super::containers::column;
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{Array, ArrayRef, AsArray, Int32Array, ListArray, UInt32Array};
use arrow::compute::{TakeOptions, take};
use arrow::datatypes::Field;
use eddyline_types::{Error, Result, SqlState};
use std::collections::HashMap;
use std::sync::Arc;

/// The function from labels to ranks.
pub const RANK: &str = "eddy_enum_rank";
/// Its inverse.
pub const LABEL: &str = "eddy_enum_label";

/// The error for an invalid label (22P02).
pub fn unknown_label(type_name: &str, label: &str) -> Error {
    Error::user(
        SqlState::INVALID_TEXT,
        format!("invalid input value for enum {type_name}: \"{label}\""),
    )
}

/// Converts values, or the innermost elements of arrays.
pub fn map_elements(
    values: &ArrayRef,
    convert: &dyn Fn(&ArrayRef) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    if values.as_list_opt::<i32>().is_none() {
        return convert(values);
    }
    // A slice shares its elements with other rows, whose values must not fail the conversion.
    let own = take(values, &UInt32Array::from_iter_values(0..values.len() as u32), None)?;
    let (_, offsets, elements, nulls) = own.as_list::<i32>().clone().into_parts();
    let elements = map_elements(&elements, convert)?;
    Ok(Arc::new(ListArray::try_new(
        Arc::new(Field::new_list_field(elements.data_type().clone(), true)),
        offsets,
        elements,
        nulls,
    )?))
}

fn rank(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (labels, name) =
        (call.args[2].as_list::<i32>().value(0), call.args[3].as_string::<i32>().value(0));
    let ranks: HashMap<&str, i32> = labels.as_string::<i32>().iter().flatten().zip(0..).collect();
    let one = |label: &str| ranks.get(label).copied().ok_or_else(|| unknown_label(name, label));
    map_elements(&column(call, 1)?, &|values| {
        Ok(Arc::new(
            values
                .as_string::<i32>()
                .iter()
                .map(|label| label.map(one).transpose())
                .collect::<Result<Int32Array>>()?,
        ))
    })
}

fn label(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let labels = call.args[2].as_list::<i32>().value(0);
    map_elements(&column(call, 1)?, &|ranks| {
        Ok(take(&labels, ranks, Some(TakeOptions { check_bounds: true }))?)
    })
}

pub(super) fn all() -> Vec<Overload> {
    let args =
        &[ArgType::Any, ArgType::Any, ArgType::List(&ArgType::Text), ArgType::Text, ArgType::Int8];
    let new =
        |name, kernel| Overload { name, args, variadic: false, returns: ResultType::Like, kernel };
    vec![new(RANK, rank), new(LABEL, label)]
}

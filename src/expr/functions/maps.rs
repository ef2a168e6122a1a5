//! From a map to its keys and values, and back. The binder builds the `map_*` functions from these.
//!
//! The first argument of each is a NULL of the result type.

use super::arrays::{elements, number, range};
use super::containers::{column, lists};
use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{ArrayRef, AsArray, ListArray, StructArray, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::Field;
use eddyline_types::{Error, Result, SqlState, map};
use std::sync::Arc;

/// Builds maps. The arguments are the keys, the values, and whether a duplicate key replaces the
/// earlier one.
fn build(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (mut keys, mut values, mut lengths) = (Vec::new(), Vec::new(), Vec::new());
    for row in 0..call.rows {
        crate::memory::check()?;
        let both = range(call, 1, row).zip(range(call, 2, row));
        lengths.push(both.as_ref().map(|(keys, _)| keys.len()));
        let (own_keys, own_values) = both.unwrap_or_default();
        if own_keys.len() != own_values.len() {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "map keys and values have different lengths",
            ));
        }
        keys.extend(own_keys.map(|at| at as u32));
        values.extend(own_values.map(|at| at as u32));
    }
    let (keys, values) = (
        take(&elements(call, 1), &UInt32Array::from(keys), None)?,
        take(&elements(call, 2), &UInt32Array::from(values), None)?,
    );
    let pairs = StructArray::try_new(
        map::fields(keys.data_type().clone(), values.data_type().clone()),
        vec![keys, values],
        None,
    )?;
    map::sorted(
        lists(Arc::new(pairs), &lengths)?.as_list(),
        call.args[3].as_boolean().true_count() > 0,
    )
}

/// The keys (0) or values (1) of a map, as an array.
fn part(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (_, offsets, pairs, nulls) = column(call, 1)?.as_list::<i32>().clone().into_parts();
    let part = pairs.as_struct().column(number(call, 2, 0) as usize).clone();
    Ok(Arc::new(ListArray::try_new(
        Arc::new(Field::new_list_field(part.data_type().clone(), true)),
        offsets,
        part,
        nulls,
    )?))
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{Any, Bool, Int4};
    vec![
        Overload {
            name: "eddy_map",
            args: &[Any, Any, Any, Bool],
            variadic: false,
            returns: ResultType::Like,
            kernel: build,
        },
        Overload {
            name: "eddy_map_part",
            args: &[Any, Any, Int4],
            variadic: false,
            returns: ResultType::Like,
            kernel: part,
        },
    ]
}

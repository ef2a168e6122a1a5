//! Null-safe equality for all types.

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::kernels::cmp;
use eddyline_types::Result;

/// `IS NOT DISTINCT FROM` row by row; never NULL. Arrow's kernel knows no lists and structs.
pub fn not_distinct(a: &ArrayRef, b: &ArrayRef) -> Result<BooleanArray> {
    if a.data_type().is_nested() {
        return Ok((0..a.len()).map(|i| Some(a.slice(i, 1) == b.slice(i, 1))).collect());
    }
    Ok(cmp::not_distinct(a, b)?)
}

//! Casts for the crates that evaluate no SQL expressions.

use crate::network::is_network;
use crate::numeric::{self, DECIMAL_NAN, LEGACY_NUMERIC, NUMERIC, NumberType};
use crate::sql_types::{TIMETZ, is_extended, is_json, is_scalar_struct};
use crate::value_parse::parse_column;
use crate::value_text::TextColumn;
use crate::vector::{VectorType, is_halfvec, is_vector};
use crate::{Error, Result, SqlState};
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Decimal128Type};

/// Arrow's cast, and also between the types whose encoding Arrow does not know. A value that does
/// not fit is an error.
pub fn cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    match values.data_type() {
        from if from == to => Ok(values.clone()),
        from if from.is_number()
            && to.is_number()
            && (from.is_sql_numeric() || to.is_sql_numeric()) =>
        {
            numeric::cast(values, to)
        }
        from if is_vector(from) && is_halfvec(to) => VectorType::Half.cast_vectors(values),
        DataType::List(_) if is_halfvec(to) => VectorType::Half.cast_arrays(values),
        from if is_extended(from) || is_extended(to) => through_text(values, to),
        _ => Ok(cast_with_options(
            values,
            to,
            &CastOptions { safe: false, ..CastOptions::default() },
        )?),
    }
}

/// The text form of each value.
pub fn texts(values: &dyn Array) -> StringArray {
    let (column, nulls) = (TextColumn::new(values), values.logical_nulls());
    (0..values.len())
        .map(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| column.text(row)))
        .collect()
}

/// Prints values and reads them as another type.
pub fn through_text(values: &dyn Array, to: &DataType) -> Result<ArrayRef> {
    parse_column(to, &Vec::from_iter(&texts(values)))
}

/// Applies a cast, with NULL for the values that it rejects.
pub fn cast_or_null(
    values: &ArrayRef,
    to: &DataType,
    cast: fn(&ArrayRef, &DataType) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    match (cast(values, to), values.len()) {
        (Ok(values), _) => Ok(values),
        (Err(_), rows @ ..2) => Ok(arrow::array::new_null_array(to, rows)),
        (Err(_), rows) => {
            let [first, second] =
                [values.slice(0, rows / 2), values.slice(rows / 2, rows - rows / 2)]
                    .map(|half| cast_or_null(&half, to, cast));
            Ok(arrow::compute::concat(&[&first?, &second?])?)
        }
    }
}

/// Integers in another integer type, with NULL where one does not fit. Other values stay.
pub fn resized_integers(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    match values.data_type().is_integer() && to.is_integer() {
        true => Ok(arrow::compute::cast(values, to)?),
        false => Ok(values.clone()),
    }
}

/// Whether other programs get values of a type as text, because its encoding is ours.
pub fn is_exported_as_text(of: &DataType) -> bool {
    is_json(of) || *of == TIMETZ || is_network(of) || is_scalar_struct(of)
}

/// A `numeric` as a decimal of Arrow or Parquet, which has one scale and no NaN. Other columns stay
/// as they are.
pub fn exported_numbers(values: &ArrayRef) -> Result<ArrayRef> {
    let unfit = || {
        Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            "this format has no numeric that is NaN, infinite, or longer than 38 digits before \
             the point",
        )
        .with_hint("Cast the column to text or double precision.")
    };
    match values.as_primitive_opt::<Decimal128Type>() {
        Some(decimals) if decimals.iter().any(|value| value == Some(DECIMAL_NAN)) => Err(unfit()),
        None if *values.data_type() == NUMERIC => {
            numeric::cast(values, &LEGACY_NUMERIC).map_err(|_| unfit())
        }
        _ => Ok(values.clone()),
    }
}

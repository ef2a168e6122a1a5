//! PostgreSQL's order for the types that Arrow orders differently: intervals, `jsonb`, arrays and
//! rows.
//!
//! Views keep these keys in their state, so the bytes are built on the stored key format and must
//! not change.

use crate::operators::time::span;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Decimal128Array, ListArray, StructArray, UInt32Array,
};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNanoType, IntervalUnit};
use datafusion::logical_expr::{Expr, lit};
use datafusion::scalar::ScalarValue;
use eddyline_types::json::{Json, order};
use eddyline_types::sql_types::{JSON, JSONB, NUMERIC, is_json};
use eddyline_types::{KeyCodec, KeyField, Result, key};
use std::sync::Arc;

/// Whether values of a type compare by a key rather than directly.
pub fn needs_key(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Interval(_) | DataType::List(_) | DataType::LargeList(_) | DataType::Struct(_)
    ) || is_json(data_type)
}

/// The function of [`canonical`].
pub const CANONICAL: &str = "eddy_canonical";
/// A parameter rounded to the decimal type of a key, or NULL if it is too large. Only the binder's
/// own condition `key op bound OR bound IS NULL` has it.
pub const KEY_BOUND: &str = "eddy_key_bound";

/// The representative of all values that equal one. Numbers are compared in this form.
pub fn canonical(value: Expr) -> Expr {
    let constant = value.as_literal().and_then(|value| {
        ScalarValue::try_from_array(&key::canonical(&value.to_array().ok()?).ok()?, 0).ok()
    });
    constant.map_or_else(
        || crate::functions::find(CANONICAL).expect("the function is registered").call(vec![value]),
        lit,
    )
}

/// The argument of [`canonical`], or else the expression itself.
pub fn without_canonical(expr: &Expr) -> &Expr {
    match expr {
        Expr::ScalarFunction(call) if call.name() == CANONICAL => &call.args[0],
        other => other,
    }
}

/// Values that Arrow's kernels compare as PostgreSQL compares the given ones.
pub(crate) fn comparable(values: ArrayRef) -> Result<ArrayRef> {
    Ok(if needs_key(values.data_type()) {
        Arc::new(sort_keys(&values)?)
    } else {
        key::canonical(&values)?
    })
}

fn with_ordered_leaves(values: &ArrayRef) -> Result<ArrayRef> {
    let field =
        |values: &ArrayRef| Arc::new(Field::new_list_field(values.data_type().clone(), true));
    Ok(match values.data_type() {
        DataType::Interval(IntervalUnit::MonthDayNano) => Arc::new(
            values
                .as_primitive::<IntervalMonthDayNanoType>()
                .iter()
                .map(|value| value.map(span))
                .collect::<Decimal128Array>(),
        ),
        DataType::List(_) => {
            let (_, offsets, elements, nulls) = values.as_list::<i32>().clone().into_parts();
            let elements = with_ordered_leaves(&elements)?;
            Arc::new(ListArray::try_new(field(&elements), offsets, elements, nulls)?)
        }
        DataType::Struct(_) => {
            let columns = values
                .as_struct()
                .columns()
                .iter()
                .map(with_ordered_leaves)
                .collect::<Result<Vec<_>>>()?;
            Arc::new(StructArray::try_new(
                columns.iter().map(field).collect(),
                columns,
                values.nulls().cloned(),
            )?)
        }
        &NUMERIC => key::canonical(values)?,
        &JSON => with_ordered_leaves(&crate::assignment::assign(values, &JSONB)?)?,
        other if *other == JSONB => Arc::new(
            values
                .as_binary::<i64>()
                .iter()
                .map(|value| value.map(|v| order::sort_key(Json(v))))
                .collect::<BinaryArray>(),
        ),
        _ => values.clone(),
    })
}

fn codec(data_type: &DataType) -> Result<KeyCodec> {
    KeyCodec::new(vec![KeyField::ascending(data_type.clone())])
}

fn encode(values: &ArrayRef) -> Result<BinaryArray> {
    codec(values.data_type())?.encode(std::slice::from_ref(values), values.len())
}

/// Bytes that order as the values do; NULL for NULL. NULLs inside a value are equal and sort last.
pub(crate) fn sort_keys(values: &ArrayRef) -> Result<BinaryArray> {
    let (offsets, bytes, _) = encode(&with_ordered_leaves(values)?)?.into_parts();
    Ok(BinaryArray::try_new(offsets, bytes, values.logical_nulls())?)
}

/// Concatenates the sort key, the value and the key's length, so that the value can be recovered
/// from a `min` or `max`.
pub(crate) fn pack(values: &ArrayRef) -> Result<ArrayRef> {
    packed(&sort_keys(values)?, values)
}

/// As [`pack`], but in the order of other columns, and never NULL. `order` has three entries for
/// each: its values, DESC, and NULLS FIRST.
pub(crate) fn pack_by(values: &ArrayRef, order: &[ArrayRef]) -> Result<ArrayRef> {
    let is_set = |flag: &ArrayRef| flag.as_boolean().true_count() > 0;
    let field = |key: &[ArrayRef]| KeyField {
        descending: is_set(&key[1]),
        nulls_first: is_set(&key[2]),
        ..KeyField::ascending(key[0].data_type().clone())
    };
    let columns: Vec<ArrayRef> = order.iter().step_by(3).cloned().collect();
    packed(
        &KeyCodec::new(order.chunks(3).map(field).collect())?.encode(&columns, values.len())?,
        values,
    )
}

fn packed(keys: &BinaryArray, values: &ArrayRef) -> Result<ArrayRef> {
    let values = encode(values)?;
    let packed = keys
        .iter()
        .zip(&values)
        .map(|(key, value)| Some([key?, value?, &(key?.len() as u32).to_be_bytes()].concat()));
    Ok(Arc::new(packed.collect::<BinaryArray>()))
}

/// The inverse of [`pack`].
pub(crate) fn unpack(packed: &BinaryArray, data_type: &DataType) -> Result<ArrayRef> {
    let mut values: Vec<&[u8]> = Vec::new();
    let positions = packed.iter().map(|bytes| {
        let (bytes, key_length) = bytes?.split_last_chunk()?;
        values.push(bytes.get(u32::from_be_bytes(*key_length) as usize..)?);
        Some(values.len() as u32 - 1)
    });
    let positions: UInt32Array = positions.collect();
    Ok(take(&codec(data_type)?.decode(&BinaryArray::from(values))?[0], &positions, None)?)
}

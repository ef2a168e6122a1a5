//! One representative of values that SQL takes as equal: `1.0` and `1.00`, also inside JSON, or
//! `1 day` and `24 hours`.
//!
//! Keys hold these forms, so they must not change.

use super::encode::DAY_NANOS;
use super::ordered_bytes::interval_span;
use crate::json::{self, ArrayBuilder, Json, JsonKind, ObjectBuilder};
use crate::nested::{has_leaf, map_leaves};
use crate::sql_types::{JSON, JSONB, NUMERIC};
use crate::{Result, numeric};
use arrow::array::{Array, ArrayRef, AsArray, LargeBinaryArray, StringViewArray};
use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit};
use std::sync::Arc;

/// Whether equal values of a type can have different bytes.
pub fn has_variants(of: &DataType) -> bool {
    has_leaf(of, &|leaf| matches!(*leaf, NUMERIC | JSON | JSONB | DataType::Interval(_)))
}

/// Whether equal values of a type share a vnode. A document is hashed as it is stored.
pub fn hashes_by_value(of: &DataType) -> bool {
    !has_leaf(of, &|leaf| matches!(*leaf, JSON | JSONB))
}

/// A column of the same type in which equal values are identical.
pub fn canonical(values: &ArrayRef) -> Result<ArrayRef> {
    if !has_variants(values.data_type()) {
        return Ok(values.clone());
    }
    map_leaves(values, &|leaf| {
        Ok(match *leaf.data_type() {
            NUMERIC => numeric::canonical(leaf.as_binary_view())?,
            DataType::Interval(IntervalUnit::MonthDayNano) => Arc::new(
                leaf.as_primitive::<IntervalMonthDayNanoType>()
                    .unary::<_, IntervalMonthDayNanoType>(interval),
            ),
            JSONB => {
                let documents = leaf
                    .as_binary::<i64>()
                    .iter()
                    .map(|value| value.map(|bytes| document(Json(bytes))).transpose());
                Arc::new(documents.collect::<Result<LargeBinaryArray>>()?)
            }
            JSON => {
                // What `jsonb` cannot hold equals only itself.
                let printed = |text: &str| {
                    json::parse(text).map_or_else(
                        |_| Ok(text.to_owned()),
                        |parsed| Ok(json::print::text(Json(&document(Json(&parsed))?))),
                    )
                };
                Arc::new(
                    leaf.as_string_view()
                        .iter()
                        .map(|text| text.map(printed).transpose())
                        .collect::<Result<StringViewArray>>()?,
                )
            }
            _ => leaf.clone(),
        })
    })
}

/// As many months as possible, then as many days.
fn interval(value: IntervalMonthDayNano) -> IntervalMonthDayNano {
    let mut rest = interval_span(value);
    let [months, days] = [30 * DAY_NANOS, DAY_NANOS].map(|unit| {
        let count = (rest / unit).clamp(i32::MIN.into(), i32::MAX.into());
        rest -= count * unit;
        count as i32
    });
    IntervalMonthDayNano::new(months, days, rest as i64)
}

/// Without trailing zeros in its numbers.
fn document(json: Json<'_>) -> Result<Vec<u8>> {
    match json.kind() {
        JsonKind::Number if json.text().contains('.') => {
            Ok(json.0[..=json.text().trim_end_matches('0').trim_end_matches('.').len()].to_vec())
        }
        JsonKind::Array if json.0.contains(&b'.') => {
            let mut array = ArrayBuilder::default();
            json.elements()
                .try_for_each(|element| document(element).map(|bytes| array.push(Json(&bytes))))?;
            array.finish()
        }
        JsonKind::Object if json.0.contains(&b'.') => {
            let mut object = ObjectBuilder::default();
            json.fields().try_for_each(|(key, value)| {
                document(value).map(|bytes| *object.value(key) = bytes)
            })?;
            object.finish()
        }
        _ => Ok(json.0.to_vec()),
    }
}

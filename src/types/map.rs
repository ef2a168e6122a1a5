//! `MAP(key, value)`: a list of pairs that is sorted by its unique, non-null keys. The names of the
//! two fields tell it from an array.

use crate::value_text::TextColumn;
use crate::{Error, Result, SqlState};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array, make_comparator};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, take};
use arrow::datatypes::{DataType, Field, Fields};
use std::sync::Arc;

const KEY: &str = "map$key";

/// The fields of a map's pairs.
pub fn fields(key: DataType, value: DataType) -> Fields {
    vec![Field::new(KEY, key, true), Field::new("map$value", value, true)].into()
}

/// The type of a map.
pub fn of(key: DataType, value: DataType) -> Result<DataType> {
    if key != DataType::Utf8 && !key.is_integer() {
        return Err(Error::unsupported(format!(
            "map keys of type {} are not supported",
            crate::sql_types::sql_name(&key)
        ))
        .with_hint("Use text or an integer type."));
    }
    Ok(DataType::new_list(DataType::Struct(fields(key, value)), true))
}

/// The types of a map's keys and values; `None` for other types.
pub fn parts(data_type: &DataType) -> Option<[&DataType; 2]> {
    let DataType::List(pair) = data_type else { return None };
    let DataType::Struct(fields) = pair.data_type() else { return None };
    (fields.len() == 2 && fields[0].name() == KEY)
        .then(|| [fields[0].data_type(), fields[1].data_type()])
}

/// Sorts each list of pairs. A repeated key is an error unless `last_wins`.
pub fn sorted(maps: &ListArray, last_wins: bool) -> Result<ArrayRef> {
    let (field, offsets, pairs, nulls) = maps.clone().into_parts();
    let keys = pairs.as_struct().column(0);
    let compare = make_comparator(keys, keys, SortOptions::default())?;
    let (mut picked, mut lengths) = (Vec::new(), Vec::new());
    for (row, ends) in offsets.windows(2).enumerate() {
        let mut order: Vec<usize> =
            (ends[0] as usize..ends[1] as usize).rev().filter(|_| maps.is_valid(row)).collect();
        if order.iter().any(|at| keys.is_null(*at) || pairs.is_null(*at)) {
            return Err(Error::user(SqlState::NULL_NOT_ALLOWED, "map keys must not be NULL"));
        }
        order.sort_by(|a, b| compare(*a, *b));
        if let Some(twice) =
            order.windows(2).find(|pair| !last_wins && compare(pair[0], pair[1]).is_eq())
        {
            let message =
                format!("map keys must be unique: \"{}\"", TextColumn::new(keys).text(twice[0]));
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        order.dedup_by(|a, b| compare(*a, *b).is_eq());
        lengths.push(order.len());
        picked.extend(order.into_iter().map(|at| at as u32));
    }
    Ok(Arc::new(ListArray::try_new(
        field,
        OffsetBuffer::from_lengths(lengths),
        take(&pairs, &UInt32Array::from(picked), None)?,
        nulls,
    )?))
}

/// `{a:1,b:2}` with a comma for the first colon of each pair, so that it reads as an array of
/// alternating keys and values.
pub(crate) fn alternating(text: &str) -> Option<String> {
    let (mut depth, mut is_quoted, mut is_escaped, mut in_key) = (0i64, false, false, true);
    let replaced = text.chars().map(|c| {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 1 => return (!std::mem::replace(&mut in_key, true)).then_some(c),
            ':' if depth == 1 && std::mem::take(&mut in_key) => return Some(','),
            _ => {}
        }
        Some(c)
    });
    replaced.collect()
}

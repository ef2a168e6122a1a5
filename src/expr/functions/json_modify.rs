//! JSONB modification: concatenation, deletion, `jsonb_set`, `jsonb_insert` and
//! `jsonb_strip_nulls`.

use arrow::array::{ArrayRef, AsArray};
use eddyline_types::json::{self, ArrayBuilder, Json, ObjectBuilder};
use eddyline_types::{Error, Result, SqlState};

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

pub(super) fn strings(list: &ArrayRef) -> impl Iterator<Item = Option<&str>> {
    list.as_string::<i32>().iter()
}

/// An array filled with nulls up to the subscript that is about to be assigned.
pub(super) fn padded(json: Json<'_>, path: &ArrayRef) -> Result<Vec<u8>> {
    let index = strings(path).next().flatten().and_then(|step| step.parse::<i64>().ok());
    if let Some(index) =
        index.filter(|index| json.kind() == json::JsonKind::Array && *index < -(json.len() as i64))
    {
        return Err(invalid(format!("path element at position 1 is out of range: {index}")));
    }
    let index = index.and_then(|index| usize::try_from(index).ok());
    let Some(index) =
        index.filter(|index| json.kind() == json::JsonKind::Array && *index > json.len())
    else {
        return Ok(json.0.to_vec());
    };
    if index > super::containers::MAX_ELEMENTS {
        return Err(super::containers::too_large());
    }
    crate::memory::reserve(index * size_of::<u64>())?;
    let mut array = ArrayBuilder::default();
    json.elements()
        .chain(std::iter::repeat(json::NULL))
        .take(index)
        .for_each(|element| array.push(element));
    array.finish()
}

pub(super) fn concat(left: Json<'_>, right: Json<'_>) -> Result<Vec<u8>> {
    if left.kind() == json::JsonKind::Object && right.kind() == json::JsonKind::Object {
        let mut object = ObjectBuilder::default();
        left.fields().chain(right.fields()).for_each(|(key, value)| object.push(key, value));
        return object.finish();
    }
    let mut array = ArrayBuilder::default();
    for side in [left, right] {
        if side.kind() == json::JsonKind::Array {
            side.elements().for_each(|e| array.push(e))
        } else {
            array.push(side)
        }
    }
    array.finish()
}

pub(super) fn without_keys(json: Json<'_>, keys: &[&str]) -> Result<Vec<u8>> {
    match json.kind() {
        json::JsonKind::Object => {
            let mut object = ObjectBuilder::default();
            json.fields()
                .filter(|(key, _)| !keys.contains(key))
                .for_each(|(key, value)| object.push(key, value));
            object.finish()
        }
        json::JsonKind::Array => {
            let mut array = ArrayBuilder::default();
            json.elements()
                .filter(|e| e.kind() != json::JsonKind::String || !keys.contains(&e.text()))
                .for_each(|e| array.push(e));
            array.finish()
        }
        _ => Err(invalid("cannot delete from scalar")),
    }
}

pub(super) fn without_element(json: Json<'_>, at: i32) -> Result<Vec<u8>> {
    match json.kind() {
        json::JsonKind::Array => {
            let at = if at < 0 { i64::from(at) + json.len() as i64 } else { at.into() };
            let mut array = ArrayBuilder::default();
            json.elements()
                .enumerate()
                .filter(|(i, _)| *i as i64 != at)
                .for_each(|(_, e)| array.push(e));
            array.finish()
        }
        json::JsonKind::Object => Err(invalid("cannot delete from object using integer index")),
        _ => Err(invalid("cannot delete from scalar")),
    }
}

/// The edit to apply at the end of a path.
#[derive(Clone, Copy)]
pub(super) enum PathEdit<'a> {
    Set { value: Json<'a>, create: bool },
    Insert { value: Json<'a>, after: bool },
    Delete,
}

pub(super) fn edit_at_path(
    json: Json<'_>,
    path: &ArrayRef,
    change: PathEdit<'_>,
) -> Result<Vec<u8>> {
    let steps: Vec<Option<&str>> = strings(path).collect();
    if !matches!(json.kind(), json::JsonKind::Array | json::JsonKind::Object) {
        return Err(invalid(if matches!(change, PathEdit::Delete) {
            "cannot delete path in scalar"
        } else {
            "cannot set path in scalar"
        }));
    }
    let adds = matches!(change, PathEdit::Set { create: true, .. } | PathEdit::Insert { .. });
    if steps.is_empty() || (json.is_empty() && !adds) {
        return Ok(json.0.to_vec());
    }
    let mut out = Vec::with_capacity(json.0.len() + 32);
    apply_edit(json, &steps, 1, change, &mut out)?;
    Ok(out)
}

fn apply_edit(
    json: Json<'_>,
    steps: &[Option<&str>],
    level: usize,
    change: PathEdit<'_>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let is_last = steps.len() == 1;
    let step = steps[0].ok_or_else(|| {
        Error::user(SqlState::NULL_NOT_ALLOWED, format!("path element at position {level} is null"))
    })?;
    match json.kind() {
        json::JsonKind::Object => {
            let mut object = ObjectBuilder::default();
            let mut found = false;
            for (key, value) in json.fields() {
                if key != step {
                    object.push(key, value);
                    continue;
                }
                found = true;
                match change {
                    _ if !is_last => {
                        apply_edit(value, &steps[1..], level + 1, change, object.value(key))?
                    }
                    PathEdit::Set { value, .. } => object.push(key, value),
                    PathEdit::Insert { .. } => {
                        return Err(invalid("cannot replace existing key")
                            .with_hint("Try using the function jsonb_set to replace key value."));
                    }
                    PathEdit::Delete => {}
                }
            }
            if let (
                false,
                true,
                PathEdit::Set { value, create: true } | PathEdit::Insert { value, .. },
            ) = (found, is_last, change)
            {
                object.push(step, value);
            }
            object.write(out)
        }
        json::JsonKind::Array => {
            let count = json.len() as i64;
            let wrong = || {
                Error::user(
                    SqlState::INVALID_TEXT,
                    format!("path element at position {level} is not an integer: \"{step}\""),
                )
            };
            let wanted: i64 = step.trim().parse().map_err(|_| wrong())?;
            let at = if wanted < 0 { wanted + count } else { wanted };
            let mut array = ArrayBuilder::default();
            let adds = match change {
                PathEdit::Set { value, create: true } | PathEdit::Insert { value, .. }
                    if is_last =>
                {
                    Some(value)
                }
                _ => None,
            };
            if at < 0
                && let Some(value) = adds
            {
                array.push(value);
            }
            for (i, element) in json.elements().enumerate() {
                if i as i64 != at {
                    array.push(element);
                    continue;
                }
                match change {
                    _ if !is_last => {
                        apply_edit(element, &steps[1..], level + 1, change, array.entry())?;
                        array.end_entry();
                    }
                    PathEdit::Set { value, .. } => array.push(value),
                    PathEdit::Insert { value, after } => {
                        let both = if after { [element, value] } else { [value, element] };
                        both.into_iter().for_each(|e| array.push(e));
                    }
                    PathEdit::Delete => {}
                }
            }
            if at >= count
                && let Some(value) = adds
            {
                array.push(value);
            }
            array.write(out)
        }
        _ => {
            out.extend_from_slice(json.0);
            Ok(())
        }
    }
}

pub(super) fn without_nulls(json: Json<'_>, out: &mut Vec<u8>) -> Result<()> {
    match json.kind() {
        json::JsonKind::Object => {
            let mut object = ObjectBuilder::default();
            for (key, value) in json.fields().filter(|(_, v)| v.kind() != json::JsonKind::Null) {
                without_nulls(value, object.value(key))?;
            }
            object.write(out)
        }
        json::JsonKind::Array => {
            let mut array = ArrayBuilder::default();
            for element in json.elements() {
                without_nulls(element, array.entry())?;
                array.end_entry();
            }
            array.write(out)
        }
        _ => {
            out.extend_from_slice(json.0);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::StringArray;
    use eddyline_types::json::print;
    use std::sync::Arc;

    fn apply(
        text: &str,
        path: &[&str],
        change: impl Fn(Json<'static>) -> PathEdit<'static>,
    ) -> Result<String> {
        let new: &'static [u8] = json::parse("9").unwrap().leak();
        let path: ArrayRef = Arc::new(StringArray::from(path.to_vec()));
        edit_at_path(Json(&json::parse(text).unwrap()), &path, change(Json(new)))
            .map(|bytes| print::text(Json(&bytes)))
    }

    #[test]
    fn paths_are_changed_as_in_postgres() {
        let set = |value| PathEdit::Set { value, create: true };
        let insert = |value| PathEdit::Insert { value, after: true };
        assert_eq!(apply("{\"a\": [1, 2]}", &["a", "-1"], set).unwrap(), "{\"a\": [1, 9]}");
        assert_eq!(apply("{\"a\": [1, 2]}", &["a", "7"], set).unwrap(), "{\"a\": [1, 2, 9]}");
        assert_eq!(apply("{\"a\": 1}", &["b"], set).unwrap(), "{\"a\": 1, \"b\": 9}");
        assert_eq!(apply("{\"a\": 1}", &["b", "c"], set).unwrap(), "{\"a\": 1}");
        assert_eq!(apply("[1, 2]", &["0"], insert).unwrap(), "[1, 9, 2]");
        assert_eq!(
            apply("{\"a\": [1, {\"b\": 2}]}", &["a", "1", "b"], |_| PathEdit::Delete).unwrap(),
            "{\"a\": [1, {}]}"
        );
        assert!(
            apply("{\"a\": 1}", &["a"], insert).is_err()
                && apply("1", &["a"], set).is_err()
                && apply("[1]", &["x"], set).is_err()
        );
    }

    #[test]
    fn values_are_joined_as_in_postgres() {
        let join = |a: &str, b: &str| {
            print::text(Json(
                &concat(Json(&json::parse(a).unwrap()), Json(&json::parse(b).unwrap())).unwrap(),
            ))
        };
        assert_eq!(join("{\"a\": 1, \"b\": 2}", "{\"b\": 3}"), "{\"a\": 1, \"b\": 3}");
        assert_eq!(join("[1]", "{\"a\": 1}"), "[1, {\"a\": 1}]");
        assert_eq!(join("1", "2"), "[1, 2]");
    }
}

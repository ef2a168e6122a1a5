//! Functions of JSONB (Postgres' chapter 9.16).

use super::json_modify::{
    PathEdit, concat, edit_at_path, invalid, padded, strings, without_element, without_keys,
    without_nulls,
};
use super::kernel::{
    Bool, Bytea, Emit, Int4, Jsonb, JsonbList, KernelCall, KernelType, Text, TextList, functions,
};
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{Array, ArrayRef, AsArray, LargeBinaryBuilder};
use eddyline_types::json::build::{boolean, number, string};
use eddyline_types::json::{self, ArrayBuilder, Json, ObjectBuilder, print};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

fn may_go_on() -> bool {
    crate::interrupt::check().is_ok()
}

/// A column whose values become JSON.
pub struct JsonColumn<'a> {
    array: &'a dyn Array,
    text: TextColumn<'a>,
}

impl<'a> JsonColumn<'a> {
    /// Looks the type up once.
    pub fn new(array: &'a dyn Array) -> Self {
        JsonColumn { array, text: TextColumn::new(array) }
    }

    /// Appends a value; NULL is `null`.
    pub fn write(&self, row: usize, out: &mut Vec<u8>) -> Result<()> {
        write(&self.text, self.array, row, out)
    }

    /// A value as the key of an object: scalars are spelt as in JSON.
    pub(super) fn key(&self, row: usize) -> Result<String> {
        if !matches!(self.text, TextColumn::Bool(_) | TextColumn::Timestamp(..)) {
            return Ok(self.text.text(row));
        }
        let mut bytes = Vec::new();
        self.write(row, &mut bytes).map(|()| to_text(Json(&bytes)).unwrap_or_default())
    }
}

fn write(column: &TextColumn<'_>, array: &dyn Array, row: usize, out: &mut Vec<u8>) -> Result<()> {
    if array.is_null(row) || matches!(column, TextColumn::Null) {
        out.extend_from_slice(json::NULL.0);
        return Ok(());
    }
    match column {
        TextColumn::Bool(values) => boolean(values.value(row), out),
        TextColumn::Json(values) => out.extend_from_slice(values.value(row)),
        TextColumn::JsonText(values) => out.extend(json::parse(values.value(row))?),
        TextColumn::Utf8(values) => string(values.value(row), out),
        TextColumn::Int(_)
        | TextColumn::Decimal(..)
        | TextColumn::Numeric(..)
        | TextColumn::Float32(_)
        | TextColumn::Float64(_) => {
            let text = column.text(row);
            // JSON numbers cannot represent NaN or infinity.
            if text.ends_with(|c: char| c.is_ascii_digit()) {
                number(&text, out)?
            } else {
                string(&text, out)
            }
        }
        TextColumn::Timestamp(..) => string(&timestamp_text(column, row), out),
        TextColumn::List(list, element) => {
            let (values, offsets) = (list.values(), list.value_offsets());
            let mut elements = ArrayBuilder::default();
            for at in offsets[row]..offsets[row + 1] {
                write(element, values.as_ref(), at as usize, elements.entry())?;
                elements.end_entry();
            }
            elements.write(out)?;
        }
        TextColumn::Map(maps, parts) => {
            let mut object = ObjectBuilder::default();
            for at in maps.value_offsets()[row] as usize..maps.value_offsets()[row + 1] as usize {
                write(
                    &parts[1],
                    maps.values().as_struct().column(1),
                    at,
                    object.value(parts[0].text(at)),
                )?;
            }
            object.write(out)?;
        }
        TextColumn::Struct(parts, fields) => {
            let mut object = ObjectBuilder::default();
            for ((field, part), name) in
                fields.iter().zip(parts.columns()).zip(parts.column_names())
            {
                write(field, part.as_ref(), row, object.value(name))?;
            }
            object.write(out)?;
        }
        _ => string(&column.text(row), out),
    }
    Ok(())
}

/// ISO 8601.
pub(super) fn timestamp_text(column: &TextColumn<'_>, row: usize) -> String {
    let text = column.text(row).replacen(' ', "T", 1);
    if matches!(text.as_bytes(), [.., b'+' | b'-', _, _]) { text + ":00" } else { text }
}

/// As `->>` gives it: strings without quotes, and NULL for null.
pub fn to_text(json: Json<'_>) -> Option<String> {
    match json.kind() {
        json::JsonKind::Null => None,
        json::JsonKind::String => Some(json.text().to_owned()),
        _ => Some(print::text(json)),
    }
}

fn at_path<'a>(json: Json<'a>, path: &ArrayRef) -> Option<Json<'a>> {
    let steps: Option<Vec<&str>> = strings(path).collect();
    json.at_path(steps?)
}

/// A scalar at the top is its own first element, as in Postgres.
fn element(json: Json<'_>, at: i32) -> Option<Json<'_>> {
    match json.kind() {
        json::JsonKind::Array => json.element(at.into()),
        json::JsonKind::Object => None,
        _ => matches!(at, 0 | -1).then_some(json),
    }
}

fn has(json: Json<'_>, key: &str) -> bool {
    match json.kind() {
        json::JsonKind::Object => json.get(key).is_some(),
        json::JsonKind::Array => {
            json.elements().any(|e| e.kind() == json::JsonKind::String && e.text() == key)
        }
        json::JsonKind::String => json.text() == key,
        _ => false,
    }
}

fn elements<'a>(json: Json<'a>, name: &str) -> Result<Vec<Json<'a>>> {
    match json.kind() {
        json::JsonKind::Array => Ok(json.elements().collect()),
        json::JsonKind::Object => Err(invalid(format!("cannot {name} from an object"))),
        _ => Err(invalid(format!("cannot {name} from a scalar"))),
    }
}

/// A value for each row, written by a function that may also be given NULLs.
fn each_row(
    call: &KernelCall<'_>,
    value: impl Fn(&[JsonColumn<'_>], usize, &mut Vec<u8>) -> Result<()>,
) -> Result<ArrayRef> {
    let columns: Vec<JsonColumn<'_>> =
        call.args.iter().map(|a| JsonColumn::new(a.as_ref())).collect();
    let mut out = LargeBinaryBuilder::with_capacity(call.rows, call.rows * 16);
    let mut bytes = Vec::new();
    for row in 0..call.rows {
        crate::memory::check()?;
        bytes.clear();
        value(&columns, row, &mut bytes)?;
        out.append_value(&bytes);
    }
    Ok(Arc::new(out.finish()))
}

fn build_array(call: &KernelCall<'_>) -> Result<ArrayRef> {
    each_row(call, |columns, row, out| {
        let mut array = ArrayBuilder::default();
        for (i, column) in columns.iter().enumerate() {
            column.write(call.at(i, row), array.entry())?;
            array.end_entry();
        }
        array.write(out)
    })
}

fn build_object(call: &KernelCall<'_>) -> Result<ArrayRef> {
    if call.args.len() % 2 == 1 {
        return Err(invalid("argument list must have even number of elements").with_hint(
            "The arguments of jsonb_build_object() must consist of alternating keys and values.",
        ));
    }
    each_row(call, |columns, row, out| {
        let mut object = ObjectBuilder::default();
        for i in (0..columns.len()).step_by(2) {
            if call.is_null(i, row) {
                return Err(invalid(format!("argument {}: key must not be null", i + 1)));
            }
            let key = columns[i].key(call.at(i, row))?;
            columns[i + 1].write(call.at(i + 1, row), object.value(key))?;
        }
        object.write(out)
    })
}

/// An object of keys and values that were collected by an aggregate.
fn object_of_lists(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let (keys, values) = (call.args[0].as_list::<i32>(), call.args[1].as_list::<i32>());
    let mut out = Jsonb::builder(call.rows);
    for row in 0..call.rows {
        crate::memory::check()?;
        if call.is_null(0, row) || call.is_null(1, row) {
            Jsonb::null(&mut out);
            continue;
        }
        let (keys, values) = (keys.value(call.at(0, row)), values.value(call.at(1, row)));
        let (names, column) = (JsonColumn::new(keys.as_ref()), JsonColumn::new(values.as_ref()));
        let mut object = ObjectBuilder::default();
        for i in 0..keys.len() {
            if keys.is_null(i) {
                return Err(invalid("field name must not be null"));
            }
            column.write(i, object.value(names.key(i)?))?;
        }
        Emit::<Jsonb>::emit(object.finish()?, &mut out)?;
    }
    Ok(Jsonb::finish(out))
}

/// `to_jsonb`, which is strict.
fn to_jsonb(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let column = JsonColumn::new(call.args[0].as_ref());
    let mut out = Jsonb::builder(call.rows);
    for row in 0..call.rows {
        crate::memory::check()?;
        let value = (!call.is_null(0, row)).then(|| {
            let mut bytes = Vec::new();
            column.write(call.at(0, row), &mut bytes).map(|()| bytes)
        });
        Emit::<Jsonb>::emit(value, &mut out)?;
    }
    Ok(Jsonb::finish(out))
}

fn extract_path<'a>(call: &'a KernelCall<'_>) -> Result<Vec<Option<Json<'a>>>> {
    let values = call.args[0].as_binary::<i64>();
    let found = (0..call.rows).map(|row| {
        if (0..call.args.len()).any(|i| call.is_null(i, row)) {
            return None;
        }
        let steps =
            (1..call.args.len()).map(|i| call.args[i].as_string::<i32>().value(call.at(i, row)));
        Json(values.value(call.at(0, row))).at_path(steps)
    });
    Ok(found.collect())
}

fn object_of(keys: &ArrayRef, values: impl Iterator<Item = Option<String>>) -> Result<Vec<u8>> {
    let mut object = ObjectBuilder::default();
    for (key, value) in strings(keys).zip(values) {
        let key = key.ok_or_else(|| {
            Error::user(SqlState::NULL_NOT_ALLOWED, "null value not allowed for object key")
        })?;
        match value {
            Some(text) => string(&text, object.value(key)),
            None => object.push(key, json::NULL),
        }
    }
    object.finish()
}

fn object_of_pairs(list: &ArrayRef) -> Result<Vec<u8>> {
    if list.len() % 2 == 1 {
        return Err(Error::user(SqlState("2202E"), "array must have even number of elements"));
    }
    let texts: Vec<Option<&str>> = strings(list).collect();
    let keys: ArrayRef =
        Arc::new(texts.iter().step_by(2).copied().collect::<arrow::array::StringArray>());
    object_of(&keys, texts.iter().skip(1).step_by(2).map(|t| t.map(str::to_owned)))
}

fn operators() -> Vec<Overload> {
    functions! {
        "->"(json: Jsonb, key: Text) -> Jsonb { json.get(key) }
        "->"(json: Jsonb, at: Int4) -> Jsonb { element(json, at) }
        "->>"(json: Jsonb, key: Text) -> Text { json.get(key).and_then(to_text) }
        "->>"(json: Jsonb, at: Int4) -> Text { element(json, at).and_then(to_text) }
        "#>"(json: Jsonb, path: TextList) -> Jsonb { at_path(json, &path) }
        "#>>"(json: Jsonb, path: TextList) -> Text { at_path(json, &path).and_then(to_text) }
        "@>"(json: Jsonb, part: Jsonb) -> Bool { json.contains(part, may_go_on) }
        "<@"(part: Jsonb, json: Jsonb) -> Bool { json.contains(part, may_go_on) }
        "?"(json: Jsonb, key: Text) -> Bool { has(json, key) }
        "?|"(json: Jsonb, keys: TextList) -> Bool { strings(&keys).flatten().any(|key| has(json, key)) }
        "?&"(json: Jsonb, keys: TextList) -> Bool { strings(&keys).flatten().all(|key| has(json, key)) }
        "||"(left: Jsonb, right: Jsonb) -> Jsonb { concat(left, right) }
        "-"(json: Jsonb, key: Text) -> Jsonb { without_keys(json, &[key]) }
        "-"(json: Jsonb, keys: TextList) -> Jsonb { without_keys(json, &strings(&keys).flatten().collect::<Vec<_>>()) }
        "-"(json: Jsonb, at: Int4) -> Jsonb { without_element(json, at) }
        "#-"(json: Jsonb, path: TextList) -> Jsonb { edit_at_path(json, &path, PathEdit::Delete) }
    }
}

fn scalar_functions() -> Vec<Overload> {
    functions! {
        "jsonb_array_length"(json: Jsonb) -> Int4 {
            match json.kind() {
                json::JsonKind::Array => json.len() as i32,
                json::JsonKind::Object => return Err(invalid("cannot get array length of a non-array")),
                _ => return Err(invalid("cannot get array length of a scalar")),
            }
        }
        "jsonb_typeof"(json: Jsonb) -> Text { json.kind().name() }
        "jsonb_pretty"(json: Jsonb) -> Text {
            let mut out = Vec::new();
            print::write_pretty(json, 0, &mut out);
            String::from_utf8(out).unwrap_or_default()
        }
        "jsonb_strip_nulls"(json: Jsonb) -> Jsonb {
            let mut out = Vec::new();
            without_nulls(json, &mut out)?;
            out
        }
        "eddy_jsonb_padded"(json: Jsonb, path: TextList) -> Jsonb { padded(json, &path) }
        "jsonb_set"(json: Jsonb, path: TextList, value: Jsonb) -> Jsonb { edit_at_path(json, &path, PathEdit::Set { value, create: true }) }
        "jsonb_set"(json: Jsonb, path: TextList, value: Jsonb, create: Bool) -> Jsonb { edit_at_path(json, &path, PathEdit::Set { value, create }) }
        "eddy_jsonb_set_null"(json: Jsonb, path: TextList, create: Bool, treatment: Text) -> Jsonb {
            match treatment {
                "use_json_null" => edit_at_path(json, &path, PathEdit::Set { value: json::NULL, create }),
                "delete_key" => edit_at_path(json, &path, PathEdit::Delete),
                "return_target" => Ok(json.0.to_vec()),
                "raise_exception" => Err(Error::user(SqlState::NULL_NOT_ALLOWED, "JSON value must not be null")),
                _ => Err(invalid("null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \"raise_exception\"")),
            }
        }
        "jsonb_insert"(json: Jsonb, path: TextList, value: Jsonb) -> Jsonb { edit_at_path(json, &path, PathEdit::Insert { value, after: false }) }
        "jsonb_insert"(json: Jsonb, path: TextList, value: Jsonb, after: Bool) -> Jsonb { edit_at_path(json, &path, PathEdit::Insert { value, after }) }
        "jsonb_object"(pairs: TextList) -> Jsonb { object_of_pairs(&pairs) }
        "jsonb_object"(keys: TextList, values: TextList) -> Jsonb {
            if keys.len() != values.len() {
                return Err(Error::user(SqlState("2202E"), "mismatched array dimensions"));
            }
            object_of(&keys, strings(&values).map(|t| t.map(str::to_owned)))
        }
        "eddy_json_key"(json: Jsonb) -> Bytea { json::order::sort_key(json) }
        "eddy_jsonb_array_elements"(json: Jsonb) -> JsonbList { elements(json, "extract elements") }
        "eddy_jsonb_array_elements_text"(json: Jsonb) -> TextList {
            elements(json, "extract elements")?.into_iter().map(to_text).collect::<Vec<_>>()
        }
        "eddy_jsonb_object_values"(json: Jsonb) -> JsonbList { json.fields().map(|(_, value)| value).collect::<Vec<_>>() }
        "eddy_jsonb_object_values_text"(json: Jsonb) -> TextList { json.fields().map(|(_, value)| to_text(value)).collect::<Vec<_>>() }
        "eddy_jsonb_object_keys"(json: Jsonb) -> TextList {
            match json.kind() {
                json::JsonKind::Object => json.fields().map(|(key, _)| Some(key.to_owned())).collect::<Vec<_>>(),
                json::JsonKind::Array => return Err(invalid("cannot call jsonb_object_keys on an array")),
                _ => return Err(invalid("cannot call jsonb_object_keys on a scalar")),
            }
        }
    }
}

/// The functions that take any type or any number of arguments.
fn polymorphic_functions() -> Vec<Overload> {
    let jsonb = ResultType::Type(ArgType::Jsonb);
    let new =
        |name, args, variadic, returns, kernel| Overload { name, args, variadic, returns, kernel };
    vec![
        new("eddy_jsonb_object", &[ArgType::Any, ArgType::Any], false, jsonb, object_of_lists),
        new("jsonb_build_array", &[ArgType::Any], true, jsonb, build_array),
        new("jsonb_build_array", &[], false, jsonb, build_array),
        new("jsonb_build_object", &[ArgType::Any], true, jsonb, build_object),
        new("jsonb_build_object", &[], false, jsonb, build_object),
        new("to_jsonb", &[ArgType::AnyElement], false, jsonb, to_jsonb),
        new("jsonb_extract_path", &[ArgType::Jsonb, ArgType::Text], true, jsonb, |call| {
            let mut out = Jsonb::builder(call.rows);
            extract_path(call)?
                .into_iter()
                .try_for_each(|found| Emit::<Jsonb>::emit(found, &mut out))?;
            Ok(Jsonb::finish(out))
        }),
        new(
            "jsonb_extract_path_text",
            &[ArgType::Jsonb, ArgType::Text],
            true,
            ResultType::Type(ArgType::Text),
            |call| {
                let mut out = Text::builder(call.rows);
                extract_path(call)?
                    .into_iter()
                    .try_for_each(|found| Emit::<Text>::emit(found.and_then(to_text), &mut out))?;
                Ok(Text::finish(out))
            },
        ),
    ]
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = operators();
    all.extend(scalar_functions());
    all.extend(polymorphic_functions());
    // A `json` argument is cast for these.
    all.extend(aliases(
        &all,
        &[("jsonb_array_length", "json_array_length"), ("jsonb_typeof", "json_typeof")],
    ));
    // Earlier releases stored `json` as `jsonb`.
    all.extend(aliases(
        &all,
        &[
            ("jsonb_extract_path", "json_extract_path"),
            ("jsonb_extract_path_text", "json_extract_path_text"),
        ],
    ));
    all
}

fn aliases(all: &[Overload], names: &[(&str, &'static str)]) -> Vec<Overload> {
    names
        .iter()
        .flat_map(|(own, name)| {
            all.iter()
                .filter(|overload| overload.name == *own)
                .map(|overload| Overload { name, ..*overload })
        })
        .collect()
}

/// The functions of `json` that return `jsonb` in stored plans of earlier releases.
pub(super) fn legacy() -> Vec<Overload> {
    let names = [
        ("jsonb_strip_nulls", "json_strip_nulls"),
        ("jsonb_object", "json_object"),
        ("jsonb_build_array", "json_build_array"),
        ("jsonb_build_object", "json_build_object"),
        ("to_jsonb", "to_json"),
        ("to_jsonb", "array_to_json"),
        ("to_jsonb", "row_to_json"),
    ];
    aliases(&all(), &names)
}

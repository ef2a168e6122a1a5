//! Functions of `json`. They keep the order of keys, repeated keys and white space, and lay out new
//! text as PostgreSQL does.

use super::json::{JsonColumn, timestamp_text};
use super::json_modify::{invalid, strings};
use super::kernel::{
    Emit, Int4, JsonText, JsonTextList, KernelCall, KernelType, Text, TextList, functions,
};
use super::types::ArgType::{self, Any, AnyArray, AnyElement, Bool};
use super::{Overload, ResultType};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use eddyline_types::json::print::write_string;
use eddyline_types::json::scan::{JsonScanner, RawJson, unescape};
use eddyline_types::sql_types::is_composite;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;

/// The keys and the texts of the values; `None` unless it is an object.
fn fields(json: &str) -> Option<Vec<(Cow<'_, str>, &str)>> {
    let (mut scanner, mut found) = (JsonScanner::new(json), Vec::new());
    scanner.peek().filter(|first| *first == b'{')?;
    let scanned = scanner.each_field(drop, |key, _, text| {
        found.push((key, text));
        Ok(())
    });
    scanned.ok().map(|()| found)
}

/// `None` unless it is an array.
fn elements(json: &str) -> Option<Vec<&str>> {
    let (mut scanner, mut found) = (JsonScanner::new(json), Vec::new());
    scanner.peek().filter(|first| *first == b'[')?;
    while scanner.peek()? != b']' {
        scanner.at += 1;
        if scanner.peek()? != b']' {
            let start = scanner.at;
            scanner.value(0).ok()?;
            found.push(&json[start..scanner.at]);
        }
    }
    Some(found)
}

/// The last value of a key.
fn field<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    fields(json)?.into_iter().rfind(|(own, _)| own == key).map(|(_, value)| value)
}

fn element(json: &str, at: i32) -> Option<&str> {
    let all = elements(json)?;
    all.get(if at < 0 { all.len().checked_add_signed(at as isize)? } else { at as usize }).copied()
}

fn at_path<'a, 'p>(
    json: &'a str,
    mut path: impl Iterator<Item = Option<&'p str>>,
) -> Option<&'a str> {
    // PostgreSQL keeps the white space before a scalar that is the whole document.
    let root =
        if json.trim_start().starts_with(['[', '{']) { json.trim() } else { json.trim_end() };
    path.try_fold(root, |json, step| {
        if json.starts_with('[') {
            element(json, step?.trim().parse().ok()?)
        } else {
            field(json, step?)
        }
    })
}

fn kind_name(json: &str) -> Result<&'static str> {
    Ok(match JsonScanner::new(json).value(0)? {
        RawJson::Null => "null",
        RawJson::Boolean(_) => "boolean",
        RawJson::Number(_) => "number",
        RawJson::Text(..) => "string",
        RawJson::Array(_) => "array",
        RawJson::Object(_) => "object",
    })
}

/// As `->>` gives it.
fn to_text(json: &str) -> Option<Result<String>> {
    match JsonScanner::new(json).value(0).ok()? {
        RawJson::Null => None,
        RawJson::Text(raw, true) => {
            Some(unescape(raw).ok_or_else(|| {
                Error::user(SqlState("22P05"), "unsupported Unicode escape sequence")
            }))
        }
        RawJson::Text(raw, false) => Some(Ok(raw.to_owned())),
        _ => Some(Ok(json.to_owned())),
    }
}

fn all_fields(json: &str) -> Result<impl Iterator<Item = (Cow<'_, str>, &str)>> {
    fields(json)
        .map(Vec::into_iter)
        .ok_or_else(|| invalid("cannot deconstruct a non-object as an object"))
}

fn all_elements(json: &str) -> Result<Vec<&str>> {
    elements(json).ok_or_else(|| invalid("cannot call json_array_elements on a non-array"))
}

/// Appends items with the texts before, between and after them.
fn join<T>(
    [open, separator, close]: [&str; 3],
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) {
    out.extend(open.bytes());
    for (at, item) in items.into_iter().enumerate() {
        out.extend(if at == 0 { "" } else { separator }.bytes());
        write(item, out);
    }
    out.extend(close.bytes());
}

fn write_key(key: &str, colon: &str, out: &mut Vec<u8>) {
    write_string(key, out);
    out.extend(colon.bytes());
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
    let mut out = Vec::new();
    write(&mut out);
    String::from_utf8(out).unwrap_or_default()
}

/// Appends a SQL value. `separator` stands between its own elements or fields.
fn write(
    column: &TextColumn<'_>,
    array: &dyn Array,
    row: usize,
    separator: &str,
    out: &mut Vec<u8>,
) {
    let span = |offsets: &[i32]| offsets[row] as usize..offsets[row + 1] as usize;
    match column {
        _ if array.is_null(row) || array.data_type().is_null() => out.extend(b"null"),
        TextColumn::Bool(values) => out.extend(values.value(row).to_string().bytes()),
        TextColumn::Json(_) | TextColumn::JsonText(_) | TextColumn::Int(_) => {
            column.write(row, out)
        }
        TextColumn::Decimal(..)
        | TextColumn::Numeric(_)
        | TextColumn::Float32(_)
        | TextColumn::Float64(_) => match column.text(row) {
            finite if finite.ends_with(|c: char| c.is_ascii_digit()) => out.extend(finite.bytes()),
            other => write_string(&other, out),
        },
        TextColumn::Timestamp(..) => write_string(&timestamp_text(column, row), out),
        TextColumn::List(lists, element) => {
            join(["[", separator, "]"], span(lists.value_offsets()), out, |at, out| {
                write(element, lists.values(), at, ",", out)
            })
        }
        TextColumn::Map(maps, parts) => {
            join(["{", separator, "}"], span(maps.value_offsets()), out, |at, out| {
                write_key(&parts[0].text(at), ":", out);
                write(&parts[1], maps.values().as_struct().column(1), at, ",", out);
            })
        }
        TextColumn::Struct(rows, fields) => {
            join(["{", separator, "}"], 0..fields.len(), out, |at, out| {
                write_key(rows.fields()[at].name(), ":", out);
                write(&fields[at], rows.column(at), row, ",", out);
            })
        }
        _ => write_string(&column.text(row), out),
    }
}

fn write_value(array: &dyn Array, row: usize, out: &mut Vec<u8>) {
    write(&TextColumn::new(array), array, row, ",", out);
}

fn without_nulls(json: &str, out: &mut Vec<u8>) {
    if let Some(fields) = fields(json) {
        join(
            ["{", ",", "}"],
            fields.into_iter().filter(|(_, value)| *value != "null"),
            out,
            |(key, value), out| {
                write_key(&key, ":", out);
                without_nulls(value, out);
            },
        );
    } else if let Some(elements) = elements(json) {
        join(["[", ",", "]"], elements, out, without_nulls);
    } else if let Some(Ok(text)) = to_text(json).filter(|_| json.starts_with('"')) {
        write_string(&text, out);
    } else {
        out.extend(json.bytes());
    }
}

/// An object of keys and values, each of which is a row of a column.
fn object<'a>(
    layout: [&str; 3],
    pairs: impl Iterator<Item = [(&'a ArrayRef, usize); 2]>,
) -> Result<String> {
    let named = pairs.map(|[(keys, row), value]| match keys.is_null(row) {
        true => Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "null value not allowed for object key",
        )),
        false => Ok((JsonColumn::new(keys).key(row)?, value)),
    });
    let named = named.collect::<Result<Vec<_>>>()?;
    Ok(written(|out| {
        join(layout, named, out, |(key, (values, row)), out| {
            write_key(&key, " : ", out);
            write_value(values, row, out);
        });
    }))
}

const OBJECT: [&str; 3] = ["{", ", ", "}"];

fn object_of_lists(layout: [&str; 3], keys: &ArrayRef, values: &ArrayRef) -> Result<String> {
    if keys.len() != values.len() {
        return Err(Error::user(SqlState("2202E"), "mismatched array dimensions"));
    }
    object(layout, (0..keys.len()).map(|at| [(keys, at), (values, at)]))
}

/// With `is_strict`, a NULL argument gives NULL.
fn each_row<K: KernelType, V: Emit<K>>(
    call: &KernelCall<'_>,
    is_strict: bool,
    value: impl Fn(usize) -> V,
) -> Result<ArrayRef> {
    let mut out = K::builder(call.rows);
    for row in 0..call.rows {
        crate::memory::check()?;
        let is_null = is_strict && (0..call.args.len()).any(|at| call.is_null(at, row));
        Emit::<K>::emit((!is_null).then(|| value(row)), &mut out)?;
    }
    Ok(K::finish(out))
}

fn converted(call: &KernelCall<'_>, separator: &dyn Fn(usize) -> &'static str) -> Result<ArrayRef> {
    let column = TextColumn::new(&call.args[0]);
    each_row::<JsonText, _>(call, true, |row| {
        written(|out| write(&column, &call.args[0], call.at(0, row), separator(row), out))
    })
}

fn to_json(call: &KernelCall<'_>) -> Result<ArrayRef> {
    converted(call, &|row| {
        if call.args.get(1).is_some_and(|is_pretty| is_pretty.as_boolean().value(call.at(1, row))) {
            ",\n "
        } else {
            ","
        }
    })
}

/// `json_agg`, from the array of its values. Each row or array but the first starts a line.
fn aggregated(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let lists = call.args[0].as_list::<i32>();
    let is_nested =
        is_composite(&lists.value_type()) || matches!(lists.value_type(), DataType::List(_));
    each_row::<JsonText, _>(call, true, |row| {
        let values = lists.value(call.at(0, row));
        let column = TextColumn::new(&values);
        written(|out| {
            join(["[", ", ", "]"], 0..values.len(), out, |at, out| {
                out.extend(
                    if is_nested && at > 0 && values.is_valid(at) { "\n " } else { "" }.bytes(),
                );
                write(&column, &values, at, ",", out);
            });
        })
    })
}

fn aggregated_object(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let list = |at: usize, row: usize| call.args[at].as_list::<i32>().value(call.at(at, row));
    each_row::<JsonText, _>(call, true, |row| {
        object_of_lists(["{ ", ", ", " }"], &list(0, row), &list(1, row))
    })
}

fn build_array(call: &KernelCall<'_>) -> Result<ArrayRef> {
    each_row::<JsonText, _>(call, false, |row| {
        written(|out| {
            join(["[", ", ", "]"], 0..call.args.len(), out, |at, out| {
                write_value(&call.args[at], call.at(at, row), out)
            })
        })
    })
}

fn build_object(call: &KernelCall<'_>) -> Result<ArrayRef> {
    if call.args.len() % 2 == 1 {
        return Err(invalid("argument list must have even number of elements"));
    }
    each_row::<JsonText, _>(call, false, |row| {
        object(
            OBJECT,
            (0..call.args.len())
                .step_by(2)
                .map(|at| [at, at + 1].map(|at| (&call.args[at], call.at(at, row)))),
        )
    })
}

fn extract_path<'a>(call: &'a KernelCall<'_>, row: usize) -> Option<&'a str> {
    let steps = (1..call.args.len())
        .map(|at| Some(call.args[at].as_string::<i32>().value(call.at(at, row))));
    at_path(call.args[0].as_string_view().value(call.at(0, row)), steps)
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "->"(json: JsonText, key: Text) -> JsonText { field(json, key) }
        "->"(json: JsonText, at: Int4) -> JsonText { element(json, at) }
        "json_typeof"(json: JsonText) -> Text { kind_name(json)? }
        "json_array_length"(json: JsonText) -> Int4 { all_elements(json)?.len() as i32 }
        "->>"(json: JsonText, key: Text) -> Text { field(json, key).and_then(to_text) }
        "->>"(json: JsonText, at: Int4) -> Text { element(json, at).and_then(to_text) }
        "#>"(json: JsonText, path: TextList) -> JsonText { at_path(json, strings(&path)) }
        "#>>"(json: JsonText, path: TextList) -> Text { at_path(json, strings(&path)).and_then(to_text) }
        "json_strip_nulls"(json: JsonText) -> JsonText { written(|out| without_nulls(json.trim(), out)) }
        "json_object"(pairs: TextList) -> JsonText {
            if pairs.len() % 2 == 1 {
                return Err(Error::user(SqlState("2202E"), "array must have even number of elements"));
            }
            object(OBJECT, (0..pairs.len()).step_by(2).map(|at| [(&pairs, at), (&pairs, at + 1)]))
        }
        "json_object"(keys: TextList, values: TextList) -> JsonText { object_of_lists(OBJECT, &keys, &values) }
        "eddy_json_array_elements"(json: JsonText) -> JsonTextList { all_elements(json) }
        "eddy_json_array_elements_text"(json: JsonText) -> TextList { all_elements(json)?.into_iter().map(|value| to_text(value).transpose()).collect::<Result<Vec<_>>>()? }
        "eddy_json_object_keys"(json: JsonText) -> TextList { Vec::from_iter(all_fields(json)?.map(|(key, _)| Some(key.into_owned()))) }
        "eddy_json_object_values"(json: JsonText) -> JsonTextList { Vec::from_iter(all_fields(json)?.map(|(_, value)| value)) }
        "eddy_json_object_values_text"(json: JsonText) -> TextList { all_fields(json)?.map(|(_, value)| to_text(value).transpose()).collect::<Result<Vec<_>>>()? }
    };
    let new = |name, args, variadic, kernel| Overload {
        name,
        args,
        variadic,
        returns: ResultType::Type(ArgType::JsonText),
        kernel,
    };
    let path: &[ArgType] = &[ArgType::JsonText, ArgType::Text];
    all.extend([
        new("json_extract_path", path, true, |call| {
            each_row::<JsonText, _>(call, true, |row| extract_path(call, row))
        }),
        Overload {
            returns: ResultType::Type(ArgType::Text),
            ..new("json_extract_path_text", path, true, |call| {
                each_row::<Text, _>(call, true, |row| extract_path(call, row).and_then(to_text))
            })
        },
        new("eddy_json_agg", &[AnyArray], false, aggregated),
        new("eddy_json_object", &[Any, Any], false, aggregated_object),
        new("eddy_json_build_array", &[AnyArray], false, |call| converted(call, &|_| ", ")),
        new("json_build_array", &[Any], true, build_array),
        new("json_build_array", &[], false, build_array),
        new("json_build_object", &[Any], true, build_object),
        new("json_build_object", &[], false, build_object),
        new("to_json", &[AnyElement], false, to_json),
        new("array_to_json", &[AnyArray], false, to_json),
        new("array_to_json", &[AnyArray, Bool], false, to_json),
        new("row_to_json", &[Any], false, to_json),
        new("row_to_json", &[Any, Bool], false, to_json),
    ]);
    all
}

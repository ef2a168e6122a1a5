//! Helpers that parse query strings and JSON bodies, and quote SQL.

use crate::failure::HttpError;
use actix_web::web;
use arrow::datatypes::DataType;
use eddyline_types::{Error, SqlState};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::borrow::Cow;

/// Name and value pairs of the query string, decoded, in order.
pub(crate) fn pairs(query: &str) -> Result<Vec<(String, String)>, HttpError> {
    // The decoder would silently replace invalid UTF-8.
    let byte = |part: &str| part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
    let decoded = query
        .split('%')
        .skip(1)
        .flat_map(|part| byte(part).into_iter().chain(part.bytes().skip(2)));
    if String::from_utf8(decoded.collect()).is_err() {
        return Err(HttpError::bad_request("the query string is not UTF-8"));
    }
    web::Query::<Vec<(String, String)>>::from_query(query)
        .map(web::Query::into_inner)
        .map_err(|e| HttpError::bad_request(format!("the query string cannot be read: {e}")))
}

/// Removes and returns a parameter. A duplicate is an error.
pub(crate) fn take(
    pairs: &mut Vec<(String, String)>,
    name: &str,
) -> Result<Option<String>, HttpError> {
    let Some(at) = pairs.iter().position(|(n, _)| n == name) else { return Ok(None) };
    let (_, value) = pairs.remove(at);
    if pairs.iter().any(|(n, _)| n == name) {
        return Err(HttpError::bad_request(format!("parameter \"{name}\" is given twice")));
    }
    Ok(Some(value))
}

/// Removes and parses an integer parameter.
pub(crate) fn take_number(
    pairs: &mut Vec<(String, String)>,
    name: &str,
) -> Result<Option<u64>, HttpError> {
    take(pairs, name)?
        .map(|text| {
            text.parse().map_err(|_| {
                HttpError::bad_request(format!(
                    "parameter \"{name}\" must be a non-negative integer: \"{text}\""
                ))
            })
        })
        .transpose()
}

/// Removes and parses a boolean parameter.
pub(crate) fn take_flag(pairs: &mut Vec<(String, String)>, name: &str) -> Result<bool, HttpError> {
    match take(pairs, name)?.as_deref() {
        None | Some("false") => Ok(false),
        Some("true" | "") => Ok(true),
        Some(text) => Err(HttpError::bad_request(format!(
            "parameter \"{name}\" must be true or false: \"{text}\""
        ))),
    }
}

/// Rejects the remaining, unknown parameters.
pub(crate) fn none_left(pairs: &[(String, String)]) -> Result<(), HttpError> {
    match pairs.first() {
        None => Ok(()),
        Some((name, _)) => Err(HttpError::bad_request(format!("unknown parameter \"{name}\""))),
    }
}

/// A JSON body as a struct.
pub(crate) fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, HttpError> {
    serde_json::from_slice(bytes).map_err(|e| unreadable(&e))
}

/// The same, but not from an array of the struct's fields.
pub(crate) fn object_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, HttpError> {
    serde_json::from_value(Value::Object(body(bytes)?)).map_err(|e| unreadable(&e))
}

/// The error for an invalid JSON body.
pub(crate) fn unreadable(error: &serde_json::Error) -> HttpError {
    let state =
        if error.is_data() { SqlState::INVALID_PARAMETER_VALUE } else { SqlState::INVALID_TEXT };
    Error::user(state, format!("invalid JSON in request body: {error}")).into()
}

/// A text as a part of a URL.
pub(crate) fn encoded(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(
            |byte| {
                if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}

/// `"name"`, quoted for SQL.
pub(crate) fn ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// `'text'`, quoted for SQL.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A relation's name in a path, `name` or `schema.name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelationName {
    pub(crate) schema: String,
    pub(crate) name: String,
}

impl RelationName {
    pub(crate) fn parse(text: &str) -> Self {
        // A schema with a dot in its name is quoted.
        let quoted = text
            .strip_prefix('"')
            .and_then(|rest| rest.split_once("\"."))
            .filter(|(schema, _)| schema.contains('.'));
        let (schema, name) = quoted
            .or(text.split_once('.'))
            .unwrap_or((eddyline_protocol::catalog::DEFAULT_SCHEMA, text));
        RelationName { schema: schema.to_owned(), name: name.to_owned() }
    }

    /// For SQL.
    pub(crate) fn quoted(&self) -> String {
        format!("{}.{}", ident(&self.schema), ident(&self.name))
    }
}

/// The text of a JSON value as a parameter or a column's value; `None` for null. Nested values are
/// given as JSON text.
pub(crate) fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Some(value.to_string())
        }
    }
}

/// Converts a JSON array to a PostgreSQL array literal if the type is an array.
pub(crate) fn for_type<'a>(data_type: &DataType, text: &'a str) -> Cow<'a, str> {
    if !matches!(data_type, DataType::List(_)) || !text.starts_with('[') {
        return Cow::Borrowed(text);
    }
    // A PostgreSQL literal can also start with a bracket: `[2:3]={a,b}`.
    serde_json::from_str::<Vec<Value>>(text)
        .map_or(Cow::Borrowed(text), |items| Cow::Owned(array_text(&items)))
}

fn array_text(items: &[Value]) -> String {
    let item = |value: &Value| match value {
        Value::Null => "NULL".to_owned(),
        Value::Array(items) => array_text(items),
        other => format!(
            "\"{}\"",
            scalar_text(other).unwrap_or_default().replace('\\', "\\\\").replace('"', "\\\"")
        ),
    };
    format!("{{{}}}", items.iter().map(item).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn query_strings_are_taken_apart() {
        let mut all = pairs("a=1&b=x%20y&limit=10&cascade=true&a.b=%27").unwrap();
        assert_eq!(take_number(&mut all, "limit").unwrap(), Some(10));
        assert!(take_flag(&mut all, "cascade").unwrap());
        assert_eq!(take(&mut all, "b").unwrap().as_deref(), Some("x y"));
        assert_eq!(all, [("a".into(), "1".into()), ("a.b".into(), "'".into())]);
        assert!(none_left(&all).unwrap_err().to_string().contains("\"a\""));
        assert!(take(&mut pairs("a=1&a=2").unwrap(), "a").is_err());
        assert!(take_number(&mut pairs("n=-1").unwrap(), "n").is_err());
        assert!(pairs("").unwrap().is_empty());
    }

    #[test]
    fn arrays_may_be_json() {
        let list = DataType::new_list(DataType::Utf8, true);
        for (json, wanted) in [
            (r#"["a","b\"c\\",null,1.5]"#, r#"{"a","b\"c\\",NULL,"1.5"}"#),
            ("[[1],[2]]", r#"{{"1"},{"2"}}"#),
            ("[]", "{}"),
            ("{a,b}", "{a,b}"),
            ("[1:2]={1,2}", "[1:2]={1,2}"),
        ] {
            assert_eq!(for_type(&list, json), wanted);
        }
        assert_eq!(for_type(&DataType::Utf8, "[1]"), "[1]");
    }

    #[test]
    fn names_and_values_are_quoted() {
        assert_eq!(ident("a\"b"), "\"a\"\"b\"");
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(RelationName::parse("v").quoted(), "\"public\".\"v\"");
        assert_eq!(RelationName::parse("s.v").quoted(), "\"s\".\"v\"");
        assert_eq!(scalar_text(&json!(null)), None);
        assert_eq!(scalar_text(&json!("a")).as_deref(), Some("a"));
        assert_eq!(scalar_text(&json!(1.5)).as_deref(), Some("1.5"));
        assert_eq!(scalar_text(&json!([1])).as_deref(), Some("[1]"));
    }
}

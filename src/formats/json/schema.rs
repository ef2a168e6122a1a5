//! Derives columns from a JSON Schema.

use eddyline_types::{Error, Result, SqlState};
use serde_json::Value;

/// Names and SQL types of an object's properties.
pub fn json_schema_columns(text: &[u8]) -> Result<Vec<(String, String)>> {
    let schema: Value = serde_json::from_slice(text).map_err(|e| {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("the JSON schema is malformed: {e}"))
    })?;
    let column = |(name, property): (&String, &Value)| {
        (name.clone(), sql_type(property).unwrap_or_else(|| "JSONB".to_owned()))
    };
    Ok(schema["properties"].as_object().into_iter().flatten().map(column).collect())
}

/// `None`: only JSONB holds its values.
fn sql_type(property: &Value) -> Option<String> {
    // `["null", "string"]` and `oneOf` with null say that a value may be missing.
    let kinds: Vec<&str> = match &property["type"] {
        Value::String(kind) => vec![kind],
        Value::Array(kinds) => {
            kinds.iter().filter_map(Value::as_str).filter(|k| *k != "null").collect()
        }
        _ => {
            let parts = property["oneOf"].as_array().or_else(|| property["anyOf"].as_array())?;
            let mut others = parts.iter().filter(|p| p["type"] != "null");
            return others.next().filter(|_| others.next().is_none()).and_then(sql_type);
        }
    };
    let [kind] = kinds.as_slice() else { return None };
    let name = match (*kind, property["format"].as_str().unwrap_or_default()) {
        ("boolean", _) => "BOOLEAN",
        ("integer", _) => "BIGINT",
        ("number", _) => "DOUBLE PRECISION",
        ("string", "date-time") => "TIMESTAMPTZ",
        ("string", "date") => "DATE",
        ("string", _) => "VARCHAR",
        ("array", _) => return Some(sql_type(&property["items"])? + "[]"),
        _ => return None,
    };
    Some(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_become_columns() {
        let text = r#"{"type":"object","properties":{"id":{"type":"integer"},"name":{"type":["null","string"]},
            "at":{"oneOf":[{"type":"null"},{"type":"string","format":"date-time"}]},"tags":{"type":"array","items":{"type":"string"}},"more":{"type":"object"}}}"#;
        let columns: Vec<String> = json_schema_columns(text.as_bytes())
            .unwrap()
            .into_iter()
            .map(|(n, t)| format!("{n} {t}"))
            .collect();
        assert_eq!(
            columns,
            ["at TIMESTAMPTZ", "id BIGINT", "more JSONB", "name VARCHAR", "tags VARCHAR[]"]
        );
        assert!(json_schema_columns(b"{").is_err());
    }
}

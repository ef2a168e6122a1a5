//! How a row becomes a key, a value and the fields of a hash.

use crate::options::{OptionReader, invalid};
use arrow::array::{Array, RecordBatch};
use eddyline_formats::json_rows::JsonRows;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeSet;

/// Renders a row as bytes.
pub(super) enum RedisTemplate {
    /// An object of these columns.
    Json(Vec<usize>),
    /// Literal segments, each with the column that follows it.
    Text(Vec<(String, Option<usize>)>),
}

/// How a row is stored in Redis.
pub(super) enum RedisValueLayout {
    /// A string.
    String(RedisTemplate),
    /// A hash with a field for every column that is not NULL.
    Hash,
    /// One field of a hash: its name and its value.
    Field(RedisTemplate, RedisTemplate),
}

fn wrong(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

impl RedisTemplate {
    /// `{name}` is a column placeholder. Other braces and escaped braces are literal.
    fn parse(option: &str, mut text: &str, spec: &ConnectorSpec) -> Result<Self> {
        let (mut pieces, mut literal, whole) = (Vec::new(), String::new(), text);
        while let Some(at) = text.find(['{', '\\']) {
            literal.push_str(&text[..at]);
            let (mark, rest) = text[at..].split_at(1);
            let name = rest.split_once('}').map(|(name, _)| name).filter(|_| mark == "{");
            let is_word = |name: &str| {
                !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_')
            };
            text = match (
                name,
                spec.columns.iter().position(|column| Some(column.name.as_str()) == name),
            ) {
                (Some(name), Some(column)) => {
                    pieces.push((std::mem::take(&mut literal), Some(column)));
                    &rest[name.len() + 1..]
                }
                (Some(name), None) if is_word(name) => {
                    return Err(invalid(
                        option,
                        whole,
                        &format!("columns of the sink; it has no \"{name}\""),
                    ));
                }
                _ if mark == "\\" && rest.starts_with(['{', '}', '\\']) => {
                    literal.push_str(&rest[..1]);
                    &rest[1..]
                }
                _ => {
                    literal.push_str(mark);
                    rest
                }
            };
        }
        pieces.push((literal + text, None));
        Ok(RedisTemplate::Text(pieces))
    }

    fn columns(&self) -> Vec<usize> {
        match self {
            RedisTemplate::Json(columns) => columns.clone(),
            RedisTemplate::Text(pieces) => {
                pieces.iter().filter_map(|(_, column)| *column).collect()
            }
        }
    }

    /// The bytes for each row. In text, NULL is `NULL`.
    pub fn render(&self, rows: &RecordBatch) -> Result<Vec<Vec<u8>>> {
        let mut all = vec![Vec::new(); rows.num_rows()];
        match self {
            RedisTemplate::Json(columns) => {
                let chosen = rows.project(columns)?;
                let objects = JsonRows::new(&chosen);
                all.iter_mut().enumerate().for_each(|(row, out)| objects.write_object(row, out));
            }
            RedisTemplate::Text(pieces) => {
                for (literal, column) in pieces {
                    all.iter_mut().for_each(|out| out.extend_from_slice(literal.as_bytes()));
                    let Some(values) = column.map(|column| rows.column(column)) else { continue };
                    let texts = TextColumn::new(values);
                    all.iter_mut().enumerate().for_each(|(row, out)| {
                        if values.is_valid(row) {
                            texts.write(row, out)
                        } else {
                            out.extend(b"NULL")
                        }
                    });
                }
            }
        }
        Ok(all)
    }
}

impl RedisTemplate {
    /// The literal pieces, with `column` between them.
    fn joined(&self, names: &[String], literal: impl Fn(&str) -> String, column: &str) -> String {
        match self {
            RedisTemplate::Json(columns) => {
                let member = |at: &usize| format!("{}:", serde_json::json!(names[*at]));
                let members = columns.iter().map(|at| literal(&member(at)) + column);
                format!("{{{}}}", Vec::from_iter(members).join(","))
            }
            RedisTemplate::Text(pieces) => {
                pieces.iter().map(|(text, at)| literal(text) + at.map_or("", |_| column)).collect()
            }
        }
    }

    /// The glob that matches all that it renders.
    pub fn pattern(&self, names: &[String]) -> String {
        let escape = |c: char| "\\*?[]".contains(c).then_some('\\').into_iter().chain([c]);
        self.joined(names, |text| text.chars().flat_map(escape).collect(), "*")
    }

    /// What it renders if all columns are 0.
    pub fn sample(&self, names: &[String]) -> Vec<u8> {
        self.joined(names, str::to_owned, "0").into()
    }

    /// The columns in a rendered text. Each ends where the next literal first occurs.
    pub fn split(&self, mut rest: &str) -> Option<Vec<(usize, Option<String>)>> {
        let RedisTemplate::Text(pieces) = self else { return None };
        let mut columns = Vec::new();
        for (at, (literal, column)) in pieces.iter().enumerate() {
            rest = rest.strip_prefix(literal)?;
            let Some(column) = column else { continue };
            let end = match pieces.get(at + 1) {
                Some((next, Some(_))) => rest.find(next)?,
                Some((last, None)) => rest.strip_suffix(last)?.len(),
                None => rest.len(),
            };
            let (text, after) = rest.split_at(end);
            columns.push((*column, Some(text.to_owned()).filter(|text| text != "NULL")));
            rest = after;
        }
        rest.is_empty().then_some(columns)
    }
}

/// Parses a sink's key template and value layout.
pub(super) fn parse(
    spec: &ConnectorSpec,
    primary_key: &str,
) -> Result<(RedisTemplate, RedisValueLayout)> {
    if !matches!(spec.format.as_str(), "" | "plain" | "upsert")
        || !matches!(spec.encode.as_str(), "" | "json" | "template")
    {
        return Err(wrong(
            "connector \"redis\" writes FORMAT PLAIN or UPSERT, and ENCODE JSON or TEMPLATE",
        ));
    }
    let position = |name: &str| spec.columns.iter().position(|column| column.name == name.trim());
    let key_columns: Vec<usize> = primary_key.split(',').filter_map(position).collect();
    let mut options = OptionReader::new(&spec.encode_options);
    options.text("force_append_only");
    let is_hash =
        options.choice("redis_value_type", &[("string", false), ("hash", true)])?.unwrap_or(false);
    let mut template = |name: &str| {
        options.text(name).map(|text| RedisTemplate::parse(name, text, spec)).transpose()
    };
    let (key, field, value) =
        (template("key_format")?, template("field_format")?, template("value_format")?);
    options.finish("ENCODE of connector \"redis\"")?;
    let has_one_value = !is_hash || field.is_some();
    match (spec.encode == "template", &key, &value) {
        (true, None, _) => return Err(wrong("ENCODE TEMPLATE needs key_format")),
        (true, _, None) if has_one_value => {
            return Err(wrong("ENCODE TEMPLATE needs value_format"));
        }
        (false, _, Some(_)) => return Err(wrong("value_format needs ENCODE TEMPLATE")),
        (_, _, Some(_)) if !has_one_value => {
            return Err(wrong("value_format in a hash needs field_format"));
        }
        _ if field.is_some() && !is_hash => {
            return Err(wrong("field_format needs redis_value_type = 'hash'"));
        }
        _ => {}
    }
    let key = key.unwrap_or_else(|| RedisTemplate::Json(key_columns.clone()));
    let named: BTreeSet<usize> =
        field.iter().chain([&key]).flat_map(RedisTemplate::columns).collect();
    if named != key_columns.iter().copied().collect() {
        return Err(wrong(
            "key_format and field_format together must name exactly the columns of primary_key",
        )
        .with_detail("Otherwise rows would overwrite each other, or leave old keys behind."));
    }
    let value = value.unwrap_or_else(|| RedisTemplate::Json((0..spec.columns.len()).collect()));
    Ok((
        key,
        if has_one_value {
            if let Some(field) = field {
                RedisValueLayout::Field(field, value)
            } else {
                RedisValueLayout::String(value)
            }
        } else {
            RedisValueLayout::Hash
        },
    ))
}

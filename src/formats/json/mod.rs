//! JSON objects as rows.
//!
//! The parser is strict (RFC 8259) and keeps slices of the text instead of building values. Keys
//! match exactly first, then without regard to case. Unknown keys are ignored, and of duplicate
//! keys the last one counts, as in `jsonb`.
//!
//! Reading order: this file, `connect` (Kafka Connect's schemas), `untyped` (values without a
//! schema), [`split`] (records of a file), `schema` (JSON Schema).

mod connect;
mod schema;
pub mod split;
mod untyped;

pub use schema::json_schema_columns;
pub(crate) use untyped::JsonProducer;
pub use untyped::{BinaryMode, DecimalMode, JsonOptions};

use crate::convert::locale::TextLocale;
use crate::convert::{Datum, RecordError, RowBuilder, record_error};
use connect::ConnectType;
use eddyline_types::ErrorCause;
use eddyline_types::json::scan::{JsonScanner, RawJson, syntax};
use eddyline_types::sql_types::is_json;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// Connect schemas that stay parsed: those of keys and values, before and after a change.
const CACHED_SCHEMAS: usize = 8;

/// Reads the records of one source.
#[derive(Default)]
pub struct JsonReader {
    options: JsonOptions,
    schemas: Vec<(String, Arc<ConnectType>)>,
}

/// A JSON value with its schema and decoding options.
#[derive(Clone)]
pub struct JsonRecord<'a> {
    pub(crate) text: &'a str,
    pub(crate) schema: Option<Arc<ConnectType>>,
    pub(crate) producer: JsonProducer,
    options: JsonOptions,
}

impl JsonReader {
    /// With the options after ENCODE JSON.
    pub fn new(options: JsonOptions) -> Self {
        JsonReader { options, schemas: Vec::new() }
    }

    /// How it reads dates and numbers in strings.
    pub fn locale_mut(&mut self) -> &mut TextLocale {
        &mut self.options.locale
    }

    /// A message without its byte order mark and Kafka Connect's envelope. `None`: the envelope
    /// holds a tombstone.
    ///
    /// `names` are the columns. If they ask for nothing but `schema` and `payload`, the envelope
    /// itself is the row.
    #[inline]
    pub fn open<'a>(
        &mut self,
        bytes: &'a [u8],
        names: &[Option<String>],
    ) -> Result<Option<JsonRecord<'a>>> {
        let text = text(bytes)?;
        let mut record =
            JsonRecord { text, schema: None, producer: JsonProducer::Any, options: self.options };
        let start = text
            .as_bytes()
            .trim_ascii_start()
            .strip_prefix(b"{")
            .unwrap_or_default()
            .trim_ascii_start();
        if !start.starts_with(b"\"schema\"") && !start.starts_with(b"\"payload\"") {
            return Ok(Some(record));
        }
        let is_outer = |name: &String| matches!(name.split('.').next(), Some("schema" | "payload"));
        let mut members = [None; 2];
        let mut has_others = !names.is_empty() && names.iter().flatten().all(is_outer);
        let mut scanner = JsonScanner::new(text);
        scanner.each_field(
            |e| e,
            |key, value, raw| {
                match ["schema", "payload"].iter().position(|name| *name == key) {
                    Some(at) => members[at] = Some((value, raw)),
                    None => has_others = true,
                }
                Ok(())
            },
        )?;
        let schema = match members {
            [Some((RawJson::Object(schema), _)), Some(_)] if !has_others => {
                Some(self.schema(schema)).filter(|schema| schema.is_declared)
            }
            // What Debezium writes as a tombstone, and Kafka Connect for data without a schema.
            [Some((RawJson::Null, _)), Some((RawJson::Null | RawJson::Object(_), _))]
                if !has_others =>
            {
                None
            }
            _ => return Ok(Some(record)),
        };
        if schema.is_none() && matches!(members[0], Some((RawJson::Object(_), _))) {
            return Ok(Some(record));
        }
        scanner.end()?;
        record.schema = schema;
        Ok(members[1]
            .filter(|(value, _)| *value != RawJson::Null)
            .map(|(_, text)| JsonRecord { text, ..record }))
    }

    pub(crate) fn schema(&mut self, text: &str) -> Arc<ConnectType> {
        if let Some((_, known)) = self.schemas.iter().find(|(known, _)| known == text) {
            return known.clone();
        }
        let schema = Arc::new(ConnectType::of(&serde_json::from_str(text).unwrap_or_default()));
        self.schemas.truncate(CACHED_SCHEMAS - 1);
        self.schemas.insert(0, (text.to_owned(), schema.clone()));
        schema
    }
}

impl JsonRecord<'_> {
    /// Fills a row from the object's fields.
    pub fn fill(&self, row: &mut RowBuilder<'_>) -> Result<(), RecordError> {
        let mut scanner = JsonScanner::new(self.text);
        if scanner.peek() != Some(b'{') {
            // Prefer the syntax error if the text is not JSON at all.
            let error = scanner.value(0).and_then(|_| scanner.end()).err();
            return Err(record_error(
                error.unwrap_or_else(|| syntax("a record must hold one JSON object")),
            ));
        }
        self.fields(&mut scanner, row, self.schema.as_deref(), "")?;
        scanner.end().map_err(record_error)
    }

    /// The keys of the object, as far as it is well-formed.
    pub fn keys(&self) -> Vec<String> {
        let (mut keys, mut scanner) = (Vec::new(), JsonScanner::new(self.text));
        if scanner.peek() == Some(b'{') {
            // Syntax errors are reported when the record is decoded.
            let _ = scanner.each_field(
                |e| e,
                |key, _, _| {
                    keys.push(key.into_owned());
                    Ok(())
                },
            );
        }
        keys
    }

    /// Gives one column the whole value.
    pub(crate) fn fill_column(
        &self,
        row: &mut RowBuilder<'_>,
        at: usize,
    ) -> Result<(), RecordError> {
        let mut scanner = JsonScanner::new(self.text);
        let value = scanner
            .value(0)
            .and_then(|value| scanner.end().map(|()| value))
            .map_err(record_error)?;
        self.set(row, at, value, self.schema.as_deref())
    }

    /// The fields of the object that is next, for the columns whose names start with `prefix`.
    fn fields(
        &self,
        scanner: &mut JsonScanner<'_>,
        row: &mut RowBuilder<'_>,
        schema: Option<&ConnectType>,
        prefix: &str,
    ) -> Result<(), RecordError> {
        let is_plain = schema.is_none()
            && self.producer == JsonProducer::Any
            && self.options == JsonOptions::default()
            && !row.has_placeholder();
        let (mut hint, mut position) = (0, 0);
        // A key with a dot wins over a path of the same spelling, in either order.
        let mut dotted = Vec::new();
        scanner.each_field(record_error, |key, value, _| {
            let declared = schema.and_then(|schema| schema.field(&key, position)).map(Arc::as_ref);
            position += 1;
            let found = if prefix.is_empty() {
                row.find(&key, hint)
            } else {
                row.find(&format!("{prefix}{key}"), hint)
            };
            if let Some((at, is_exact)) = found {
                hint = at + 1;
                if row.has_paths() && is_exact && key.contains('.') && row.wants(at) {
                    dotted.push((at, value, declared));
                }
                match value {
                    _ if !row.wants(at) || !is_exact && row.has(at) => {}
                    RawJson::Number(text) if is_plain => {
                        row.set_by(at, |column| column.push_number(text))?
                    }
                    RawJson::Text(text, false)
                        if is_plain && !is_json(row.column(at).data_type()) =>
                    {
                        row.set_by(at, |column| column.push_str(text))?;
                    }
                    _ => self.set(row, at, value, declared)?,
                }
            } else {
                row.note_unused(prefix, &key);
            }
            if row.has_paths() {
                self.below(row, &format!("{prefix}{key}."), value, declared)
            } else {
                Ok(())
            }
        })?;
        dotted.into_iter().try_for_each(|(at, value, declared)| self.set(row, at, value, declared))
    }

    /// Fills the columns whose names are paths into a value.
    fn below(
        &self,
        row: &mut RowBuilder<'_>,
        prefix: &str,
        value: RawJson<'_>,
        schema: Option<&ConnectType>,
    ) -> Result<(), RecordError> {
        let is_below = |name: &Option<String>| {
            name.as_ref()
                .and_then(|name| name.get(..prefix.len()))
                .is_some_and(|s| s.eq_ignore_ascii_case(prefix))
        };
        let mut columns = row
            .names()
            .iter()
            .enumerate()
            .filter(|(_, name)| is_below(name))
            .map(|(at, _)| at)
            .peekable();
        match value {
            RawJson::Object(text) if columns.peek().is_some() => {
                self.fields(&mut JsonScanner::new(text), row, schema, prefix)
            }
            RawJson::Null => columns.try_for_each(|at| {
                if row.wants(at) && !row.has(at) { row.set(at, &Datum::Null) } else { Ok(()) }
            }),
            _ => Ok(()),
        }
    }

    fn set(
        &self,
        row: &mut RowBuilder<'_>,
        at: usize,
        value: RawJson<'_>,
        schema: Option<&ConnectType>,
    ) -> Result<(), RecordError> {
        let column = row.column(at);
        let datum = Datum::of_json(value).and_then(|datum| match schema {
            Some(schema) => Ok(untyped::as_document(schema.apply(datum)?, column, self.producer)),
            None => self.options.interpret(datum, column, self.producer),
        });
        let datum = datum.map_err(|error| column.problem(error))?;
        match &datum {
            Datum::Quoted(text)
                if self.options.locale != TextLocale::default()
                    && column.rejects_blanks()
                    && !row.is_placeholder(&datum) =>
            {
                row.set_by(at, |column| {
                    column.push_localized(text.as_bytes(), &self.options.locale)
                })
            }
            _ => row.set(at, &datum),
        }
    }
}

impl<'a> JsonRecord<'a> {
    /// The object's members, with the logical types of its schema.
    pub(crate) fn members(&self) -> Result<Vec<(String, Datum<'a>)>> {
        let (mut members, mut scanner) = (Vec::new(), JsonScanner::new(self.text));
        if scanner.peek() != Some(b'{') {
            return Err(syntax("a record must hold one JSON object"));
        }
        scanner.each_field(
            |error| error,
            |key, value, _| {
                let declared =
                    self.schema.as_ref().and_then(|schema| schema.field(&key, members.len()));
                members.push((
                    key.into_owned(),
                    declared
                        .into_iter()
                        .try_fold(Datum::of_json(value)?, |datum, of| of.apply(datum))?,
                ));
                Ok(())
            },
        )?;
        Ok(members)
    }

    /// A value inside this one.
    pub(crate) fn member(&self, text: &'a str, schema: Option<Arc<ConnectType>>) -> Self {
        JsonRecord { text, schema, ..*self }
    }
}

/// Bytes as text, without a byte order mark.
#[inline]
pub fn text(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes.strip_prefix(crate::transcode::BYTE_ORDER_MARK).unwrap_or(bytes))
        .map_err(|e| {
            Error::user(
                SqlState("22021"),
                format!(
                    "invalid byte sequence for encoding \"UTF8\" at byte {}",
                    e.valid_up_to() + 1
                ),
            )
            .with_cause(ErrorCause::InvalidEncoding)
        })
}

/// Calls `take` with each element of the array that is next, and with its text.
pub fn each_item<'a>(
    scanner: &mut JsonScanner<'a>,
    mut take: impl FnMut(RawJson<'a>, std::ops::Range<usize>) -> Result<()>,
) -> Result<()> {
    scanner.peek();
    scanner.at += 1;
    let mut is_over = scanner.peek() == Some(b']');
    while !is_over {
        scanner.peek();
        let start = scanner.at;
        let value = scanner.value(0)?;
        take(value, start..scanner.at)?;
        match scanner.peek() {
            Some(b',') => scanner.at += 1,
            Some(b']') => is_over = true,
            _ => return Err(scanner.unexpected("\",\" or \"]\"")),
        }
    }
    scanner.at += 1;
    Ok(())
}

/// The elements of an array as they are written. Any other value is its own only element.
pub fn elements(text: &str) -> Result<Vec<&str>> {
    let mut scanner = JsonScanner::new(text);
    if scanner.peek() != Some(b'[') {
        return Ok(vec![text]);
    }
    let mut elements = Vec::new();
    each_item(&mut scanner, |_, range| {
        elements.push(&text[range]);
        Ok(())
    })?;
    scanner.end().map(|()| elements)
}

/// The values of some fields of an object, as they are written; those that are null or missing are
/// `None`.
pub fn raw_fields<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> Result<[Option<&'a str>; N]> {
    let mut found = [None; N];
    let mut scanner = JsonScanner::new(text);
    if scanner.peek() != Some(b'{') {
        return Err(syntax("a message must hold one JSON object"));
    }
    scanner.each_field(
        |e| e,
        |key, value, raw| {
            if let Some(at) = names.iter().position(|n| *n == key) {
                found[at] = (value != RawJson::Null).then_some(raw);
            }
            Ok(())
        },
    )?;
    scanner.end().map(|()| found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RowBatchBuilder;
    use arrow::array::AsArray;
    use arrow::datatypes::{DataType, Int32Type};
    use eddyline_protocol::ColumnDef;

    fn columns() -> RowBatchBuilder {
        RowBatchBuilder::new(
            &[ColumnDef::new("id", DataType::Int32), ColumnDef::new("name", DataType::Utf8)],
            &Default::default(),
        )
    }

    fn decode_line(line: &[u8], columns: &mut RowBatchBuilder) -> Result<(), RecordError> {
        let record =
            JsonReader::default().open(line, columns.names()).map_err(record_error)?.unwrap();
        columns.append(|row| record.fill(row))
    }

    fn row(line: &str) -> Result<(Option<i32>, Option<String>), String> {
        let mut columns = columns();
        decode_line(line.as_bytes(), &mut columns).map_err(|(e, _)| e.to_string())?;
        let batch = columns.finish().unwrap();
        let (id, name) =
            (batch.column(0).as_primitive::<Int32Type>(), batch.column(1).as_string::<i32>());
        Ok((id.iter().next().unwrap(), name.iter().next().unwrap().map(str::to_owned)))
    }

    #[test]
    fn a_dotted_key_wins_over_a_path() {
        let mut columns =
            RowBatchBuilder::new(&[ColumnDef::new("a.b", DataType::Int32)], &Default::default());
        for line in [r#"{"a.b":1,"a":{"b":2}}"#, r#"{"a":{"b":2},"a.b":1}"#, r#"{"a":{"b":2}}"#] {
            decode_line(line.as_bytes(), &mut columns).unwrap();
        }
        assert_eq!(
            columns.finish().unwrap().column(0).as_primitive::<Int32Type>().values(),
            &[1, 1, 2]
        );
    }

    #[test]
    fn objects_become_rows() {
        let good = |line: &str, id: Option<i32>, name: Option<&str>| {
            assert_eq!(row(line), Ok((id, name.map(str::to_owned))), "{line}")
        };
        good(r#"{"id":1,"name":"a"}"#, Some(1), Some("a"));
        good(r#" { "name" : "\u00e9\ud83d\ude00\n\"" , "ID" : 6.0 } "#, Some(6), Some("é😀\n\""));
        good(r#"{"id":"12","name":12.50}"#, Some(12), Some("12.50"));
        good(r#"{"id":1,"id":2,"x":{"deep":[1,{"y":null}]},"name":true}"#, Some(2), Some("true"));
        good(r#"{"ID":3,"id":4,"Id":5}"#, Some(4), None);
        good("{}", None, None);
        good("\u{feff}{\"id\":1}", Some(1), None);
        good(r#"{"schema":{"type":"struct","fields":[]},"payload":{"id":1}}"#, Some(1), None);
        good(r#"{"payload":{"id":1},"schema":null}"#, Some(1), None);
        good(r#"{"schema":{"type":"struct"},"payload":{"id":1},"id":2}"#, Some(2), None);
    }

    #[test]
    fn malformed_lines_say_why() {
        for (line, why) in [
            (r#"{"id":3,"name":"trunc"#, "inside a string"),
            ("[1,2,3]", "one JSON object"),
            ("", "a value is expected"),
            (r#"{"id":1}x"#, "end of the line"),
            (r#"{"id":01}"#, "a number"),
            (r#"{"id":1.}"#, "a number"),
            (r#"{"id":6.5}"#, "\"6.5\""),
            (r#"{"id":true}"#, "\"true\""),
            (r#"{"id":1,"name":["not","text"]}"#, "column \"name\": an array"),
            (r#"{"id":1,"name":"\ud83d"}"#, "surrogate"),
            (r#"{"id":1,"name":"\u0000"}"#, "column \"name\": text cannot hold"),
            (r#"{"id":1,"other":"\x"}"#, "invalid escape"),
            (r#"{"id":1,}"#, "a key in quotes"),
            (r#"{"id" 1}"#, "\":\""),
            (r#"{"id":nul}"#, "a value"),
            ("{\"name\":\"a\tb\"}", "control character"),
        ] {
            let error = row(line).unwrap_err();
            assert!(error.contains(why), "{line}: {error}");
        }
        let deep = format!("{{\"x\":{}1{}}}", "[".repeat(1000), "]".repeat(1000));
        assert!(row(&deep).unwrap_err().contains("nested deeper"));
        assert!(
            decode_line(b"{\"name\":\"\xff\"}", &mut columns())
                .unwrap_err()
                .0
                .message()
                .contains("UTF8")
        );
    }
}

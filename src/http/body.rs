//! The body of a request as rows of a table, by the rules of [`eddyline_formats::convert`].
//!
//! Unlike a source, it refuses a field that no column reads, and it gives only the columns that the
//! body names: the table fills the others.

use crate::failure::HttpError;
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field};
use eddyline_formats::convert::from_arrow::{ArrayOrigin, BatchConverter};
use eddyline_formats::convert::{RowBuilder, column_name, match_name, record_error};
use eddyline_formats::csv::{CsvOptions, CsvSplit, CsvStart};
use eddyline_formats::json::{self, each_item};
use eddyline_formats::{ColumnDefaults, Datum, RecordError, RowBatchBuilder, transcode};
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::json::scan::{JsonScanner, RawJson};
use eddyline_types::sql_types::is_extended;
use eddyline_types::sql_types::is_json;
use eddyline_types::{Error, Result, SqlState};
use serde::Deserialize;
use std::collections::{BTreeSet, HashMap};

/// UTF-16 grows by at most half as UTF-8. Decompression follows `Content-Encoding` and has its own
/// limit.
const MAX_GROWTH: u64 = 2;

/// Rows from a body of some media type.
pub(crate) fn decode(
    kind: &str,
    body: &[u8],
    relation: &Relation,
    defaults: &ColumnDefaults,
) -> Result<RecordBatch, HttpError> {
    let table = BodyDecoder::new(relation, defaults);
    let text = || {
        if transcode::is_compressed(body) {
            return Err(HttpError::bad_request(
                "compressed request body requires a Content-Encoding header",
            ));
        }
        Ok(transcode::to_utf8(body, None, body.len() as u64 * MAX_GROWTH)?)
    };
    fn utf8(text: &[u8]) -> Result<&str, HttpError> {
        json::text(text).map_err(|_| HttpError::bad_request("the request's body is not UTF-8"))
    }
    match kind {
        // curl's default content type is read as JSON too.
        "" | "application/json" | "application/x-www-form-urlencoded" => {
            Ok(table.json(utf8(&text()?)?)?)
        }
        "application/x-ndjson" | "application/ndjson" | "application/jsonl" => {
            Ok(table.objects(JsonObjects::Lines(utf8(&text()?)?))?)
        }
        "text/csv" => Ok(table.csv(utf8(&text()?)?.as_bytes())?),
        "application/vnd.apache.arrow.stream" => {
            let read = crate::arrow_stream::read(body);
            Ok(table.arrow(&read.map_err(|e| {
                HttpError::bad_request(format!("invalid Arrow stream in request body: {e}"))
            })?)?)
        }
        other => {
            let error = Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("rows cannot be read as \"{other}\""),
            )
            .with_hint(
                "Use application/json, application/x-ndjson, text/csv or \
                 application/vnd.apache.arrow.stream.",
            );
            Err(HttpError {
                status: Some(actix_web::http::StatusCode::UNSUPPORTED_MEDIA_TYPE),
                ..error.into()
            })
        }
    }
}

/// JSON objects, one for each row.
#[derive(Clone, Copy)]
enum JsonObjects<'a> {
    Array(&'a str),
    Lines(&'a str),
    One(&'a str),
}

impl<'a> JsonObjects<'a> {
    /// Calls `take` with each object, after checking its syntax.
    fn each(self, mut take: impl FnMut(&'a str) -> Result<()>) -> Result<()> {
        match self {
            JsonObjects::One(object) => take(object),
            JsonObjects::Array(text) => {
                let mut scanner = JsonScanner::new(text);
                each_item(&mut scanner, |value, _| match value {
                    RawJson::Object(object) => take(object),
                    _ => Err(malformed("expected an object for each row")),
                })?;
                scanner.end()
            }
            JsonObjects::Lines(text) if text.trim_start().starts_with('[') => {
                JsonObjects::Array(text).each(take)
            }
            JsonObjects::Lines(text) => text
                .split(char::from(transcode::newline(text.as_bytes(), None)))
                .enumerate()
                .filter(|(_, line)| !line.trim().is_empty())
                .try_for_each(|(n, line)| {
                    let mut scanner = JsonScanner::new(line);
                    let no_object = |why: String| {
                        Error::user(
                            SqlState::INVALID_TEXT,
                            format!("line {} is no JSON object{why}", n + 1),
                        )
                    };
                    match scanner
                        .value(0)
                        .and_then(|value| scanner.end().map(|()| value))
                        .map_err(|e| no_object(format!(": {e}")))?
                    {
                        RawJson::Object(object) => take(object),
                        _ => Err(no_object(String::new())),
                    }
                }),
        }
    }
}

/// `"name"`, or `{"name":"name","type":..}`.
#[derive(Deserialize)]
#[serde(untagged)]
enum Named {
    Name(String),
    Column { name: String },
}

struct BodyDecoder<'a> {
    relation: &'a Relation,
    visible: Vec<&'a ColumnDef>,
    names: Vec<&'a str>,
    by_name: HashMap<&'a str, usize>,
    defaults: &'a ColumnDefaults,
}

impl<'a> BodyDecoder<'a> {
    fn new(relation: &'a Relation, defaults: &'a ColumnDefaults) -> Self {
        let visible: Vec<&ColumnDef> = relation.columns.iter().filter(|c| !c.hidden).collect();
        let names: Vec<&str> = visible.iter().map(|c| c.name.as_str()).collect();
        BodyDecoder {
            relation,
            by_name: names.iter().copied().zip(0..).collect(),
            visible,
            names,
            defaults,
        }
    }

    /// The visible column that a field names.
    fn column(&self, field: &str) -> Result<usize> {
        self.by_name
            .get(field)
            .copied()
            .or_else(|| match_name(&self.names, field))
            .or_else(|| self.by_name.get(column_name(field).as_str()).copied())
            .ok_or_else(|| undefined(self.relation, field))
    }

    /// The columns of a header, in its order.
    fn columns(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<ColumnDef>> {
        let mut seen = BTreeSet::new();
        let column = |at: usize| match seen.insert(at) {
            true => Ok(self.visible[at].clone()),
            false => Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" specified more than once", self.names[at]),
            )),
        };
        fields
            .into_iter()
            .map(|field| self.column(field.as_ref()))
            .collect::<Result<Vec<_>>>()?
            .into_iter()
            .map(column)
            .collect()
    }

    /// Decodes `{..}`, `[{..}, ..]`, or the response format `{"columns":[..],"rows":[[..], ..]}`.
    fn json(&self, text: &str) -> Result<RecordBatch> {
        let mut scanner = JsonScanner::new(text);
        if scanner.peek() == Some(b'[') {
            return self.objects(JsonObjects::Array(text));
        }
        let expected = || {
            malformed(
                "expected an object with values, an array of them, or \"columns\" and \"rows\"",
            )
        };
        let RawJson::Object(object) = scanner.value(0)? else { return Err(expected()) };
        let [Some(names), Some(rows)] = json::raw_fields(text, ["columns", "rows"])?
            .map(|value| value.filter(|value| value.starts_with('[')))
        else {
            scanner.end()?;
            return if object[1..].trim_start() == "}" {
                Err(expected())
            } else {
                self.objects(JsonObjects::One(object))
            };
        };
        let names: Vec<Named> =
            serde_json::from_str(names).map_err(|_| malformed("expected names in \"columns\""))?;
        let definitions = self
            .columns(names.into_iter().map(|(Named::Name(name) | Named::Column { name })| name))?;
        let mut columns = RowBatchBuilder::new(&definitions, self.defaults);
        each_item(&mut JsonScanner::new(rows), |row, _| {
            let RawJson::Array(row) = row else {
                return Err(malformed("expected an array for each row"));
            };
            let mut values = Vec::with_capacity(definitions.len());
            each_item(&mut JsonScanner::new(row), |value, _| {
                values.push(value);
                Ok(())
            })?;
            if values.len() != definitions.len() {
                return Err(malformed(format!(
                    "row {} has {} values for {} columns",
                    columns.rows() + 1,
                    values.len(),
                    definitions.len()
                )));
            }
            append(&mut columns, |row| {
                values.into_iter().enumerate().try_for_each(|(at, value)| set(row, at, value))
            })
        })?;
        columns.finish()
    }

    fn objects(&self, objects: JsonObjects<'_>) -> Result<RecordBatch> {
        // By visible column, its position among those that any row names.
        let (mut places, mut definitions) = (vec![None; self.visible.len()], Vec::new());
        objects.each(|object| {
            JsonScanner::new(object).each_field(
                |e| e,
                |key, _, _| {
                    let at = self.column(&key)?;
                    if places[at].is_none() {
                        places[at] = Some(definitions.len());
                        definitions.push(self.visible[at].clone());
                    }
                    Ok(())
                },
            )
        })?;
        let mut columns = RowBatchBuilder::new(&definitions, self.defaults);
        objects.each(|object| {
            append(&mut columns, |row| {
                JsonScanner::new(object).each_field(record_error, |key, value, _| {
                    let column = self.column(&key).map_err(record_error)?;
                    // The exact name wins over one in another case.
                    places[column]
                        .filter(|at| self.names[column] == key || !row.has(*at))
                        .map_or(Ok(()), |at| set(row, at, value))
                })
            })
        })?;
        columns.finish()
    }

    fn csv(&self, text: &[u8]) -> Result<RecordBatch> {
        let names: Vec<Option<String>> =
            self.names.iter().map(|name| Some((*name).to_owned())).collect();
        let (mut decoder, mut rest) = match CsvOptions::default().open(text, true, &names) {
            CsvStart::Found { decoder, bytes, .. } => (decoder, &text[bytes..]),
            CsvStart::Bad(error, ..) => {
                // Prefer the more specific error about the first unknown column.
                eddyline_formats::csv::each_record(json::text(text)?, |header| {
                    self.columns(header.into_iter().flatten()).and(Err(error.clone()))
                })?;
                return Err(error);
            }
            CsvStart::Incomplete => {
                return Err(Error::internal("the header of a whole body does not end"));
            }
        };
        // Spreadsheets add columns without a name.
        let mut columns = RowBatchBuilder::new(
            &self.columns(decoder.header().iter().filter(|name| !name.is_empty()))?,
            self.defaults,
        );
        decoder.bind(columns.names());
        while !rest.is_empty() {
            let bad = |why: &str| {
                Error::user(SqlState::BAD_COPY_FORMAT, format!("row {}: {why}", columns.rows() + 1))
            };
            let len = match decoder.split(rest, true) {
                CsvSplit::Record { len, .. } => len,
                CsvSplit::Malformed { why, .. } => return Err(bad(why)),
                CsvSplit::Incomplete => return Err(bad("it does not end")),
            };
            if !decoder.is_blank() && !decoder.is_skipped(rest, 0) {
                append(&mut columns, |row| decoder.fill(rest, row))?;
            }
            rest = &rest[len..];
        }
        columns.finish()
    }

    fn arrow(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let definitions =
            self.columns(batch.schema_ref().fields().iter().map(|field| field.name()))?;
        // Our own responses use the column's exact type.
        let is_own = |field: &Field| {
            self.column(field.name()).is_ok_and(|at| {
                self.visible[at].ty.data_type == *field.data_type()
                    && !is_extended(field.data_type())
            })
        };
        let origin =
            |field: &Field| if is_own(field) { ArrayOrigin::Own } else { ArrayOrigin::Foreign };
        let (rows, rejected) = BatchConverter::new(&definitions, self.defaults).convert(
            batch.schema_ref(),
            batch,
            origin,
        )?;
        rejected.into_iter().next().map_or(Ok(rows), |(at, problem)| Err(in_row(at, problem)))
    }
}

fn append(
    columns: &mut RowBatchBuilder,
    fill: impl FnOnce(&mut RowBuilder<'_>) -> Result<(), RecordError>,
) -> Result<()> {
    columns.append(fill).map_err(|problem| in_row(columns.rows(), problem))
}

/// The message of a problem with a column starts with that column.
fn in_row(row: usize, (error, column): RecordError) -> Error {
    let place = format!("row {}{}", row + 1, if column.is_some() { "," } else { ":" });
    let placed = format!("{place} {}", error.message());
    error.with_message(placed)
}

/// Clients send documents as text, and text as documents: a text column takes the JSON of an array
/// or object, and a JSONB column a string that holds one.
fn set(row: &mut RowBuilder<'_>, at: usize, value: RawJson<'_>) -> Result<(), RecordError> {
    let column = row.column(at);
    let datum =
        match (Datum::of_json(value).map_err(|error| column.problem(error))?, column.data_type()) {
            (Datum::Json(text), DataType::Utf8) => Datum::text(text),
            (Datum::Quoted(text), of)
                if is_json(of) && matches!(Datum::parse_json(&text), Ok(Datum::Json(_))) =>
            {
                Datum::Document(text.into_owned().into_bytes().into())
            }
            (datum, _) => datum,
        };
    row.set(at, &datum)
}

/// The error for an undefined column (42703).
pub(crate) fn undefined(relation: &Relation, name: &str) -> Error {
    Error::user(
        SqlState::UNDEFINED_COLUMN,
        format!("column \"{name}\" of relation \"{}\" does not exist", relation.name),
    )
}

fn malformed(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Array, AsArray};
    use arrow::datatypes::Int64Type;

    fn table() -> Relation {
        let mut hidden = ColumnDef::new("_row_id", DataType::Int64);
        hidden.hidden = true;
        Relation {
            id: eddyline_types::ObjectId(1),
            schema_name: "public".into(),
            name: "t".into(),
            body: eddyline_protocol::RelationBody::Table(None),
            columns: vec![
                hidden,
                ColumnDef::new("id", DataType::Int64),
                ColumnDef::new("name", DataType::Utf8),
            ],
            key: vec![0],
            append_only: false,
            definition: String::new(),
            depends_on: vec![],
            table: None,
            owner: "root".into(),
            created_ms: 0,
            needs_migration: false,
            inputs: Vec::new(),
            time: Default::default(),
            rules: Default::default(),
        }
    }

    #[test]
    fn rows_are_read_in_every_format() {
        let check = |kind: &str, body: &str| {
            let batch = decode(kind, body.as_bytes(), &table(), &ColumnDefaults::new()).unwrap();
            assert_eq!(batch.column(0).as_primitive::<Int64Type>().values(), &[1, 2], "{kind}");
            let names = batch.column(1).as_string::<i32>();
            assert!(names.value(0) == "a, b" && names.is_null(1), "{kind}");
        };
        check("application/json", r#"[{"id":1,"name":"a, b"},{"id":"2","name":null}]"#);
        let answer = r#"{"tag":"SELECT 2","columns":[{"name":"id","type":"bigint"},"name"],"rows":[[1,"a, b"],["2",null]],"epoch":7}"#;
        check("application/json", answer);
        check("application/x-ndjson", "{\"id\":1,\"name\":\"a, b\"}\n\n{\"id\":2}\n");
        check("text/csv", "ID;Name\r1;a, b\r2;\r");
        check("application/json", r#"[{"ID":9,"id":1.0,"NAME":"a, b"},{"id":2,"Id":9}]"#);
        check("text/csv", "id,name\r\n1,\"a, b\"\r\n2,\r\n");
    }

    #[test]
    fn bad_rows_are_named() {
        for (kind, body, code, part) in [
            ("application/json", "{}", "22023", "rows"),
            (
                "application/json",
                r#"{"columns":["id"],"rows":[[1,2]]}"#,
                "22023",
                "row 1 has 2 values",
            ),
            ("text/csv", "nope\n1\n", "42703", "\"nope\""),
            ("text/csv", "id,ID\n1,2\n", "42701", "\"id\""),
            ("application/json", r#"{"columns":["nope"],"rows":[[1]]}"#, "42703", "\"nope\""),
            ("application/json", "[1]", "22023", "expected"),
            ("application/json", "[{\"id\":", "22P02", "end"),
            ("application/json", r#"[{"nope":1}]"#, "42703", "\"nope\""),
            ("application/json", r#"[{"_row_id":1}]"#, "42703", "\"_row_id\""),
            ("application/json", r#"[{"id":1},{"id":"x"}]"#, "22P02", "row 2, column \"id\""),
            ("application/x-ndjson", "{\"id\":1}\nx\n", "22P02", "line 2"),
            ("text/csv", "id,name\n1\n", "22P04", "row 1"),
            ("application/vnd.apache.arrow.stream", "garbage", "22023", "Arrow"),
            ("image/png", "", "22023", "image/png"),
        ] {
            let failure =
                decode(kind, body.as_bytes(), &table(), &ColumnDefaults::new()).unwrap_err();
            assert_eq!(failure.error.sqlstate().0, code, "{body}: {failure}");
            assert!(failure.to_string().contains(part), "{body}: {failure}");
        }
    }
}

//! Changes to messages with key and value: `FORMAT PLAIN | UPSERT | DEBEZIUM` of sinks.

use crate::avro::AvroSchema;
use crate::convert::Datum;
use crate::convert::from_arrow::{self, ArrayOrigin, DatumReader};
use crate::decoder::ChangeFormat;
use crate::json_rows::JsonRows;
use crate::protobuf::ProtobufSchema;
use arrow::array::{Int16Array, RecordBatch};
use eddyline_protocol::plan::change;
use eddyline_types::{Error, Result, SqlState};

/// Writes the keys or the values of messages.
pub enum RowEncoder {
    /// JSON objects.
    Json,
    /// Avro, after a prefix that identifies the schema in a registry.
    Avro(AvroSchema, Vec<u8>),
    /// Protobuf messages of the type at this index, after such a prefix.
    Protobuf(ProtobufSchema, usize, Vec<u8>),
}

/// The start of a message whose schema has this ID in a registry.
pub fn schema_prefix(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

/// Rejects a column name that is not a valid Avro or Protobuf field name.
pub(crate) fn check_field_name<'a>(name: &'a str, encoding: &str) -> Result<&'a str> {
    if name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    {
        return Ok(name);
    }
    Err(Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("\"{name}\" cannot be the name of a field in {encoding}"),
    )
    .with_hint("Rename the column with AS: letters, digits and underscores are allowed."))
}

/// An encoder and the rows that it writes.
enum PreparedEncoder<'a> {
    Json(JsonRows<'a>),
    Binary(&'a RowEncoder, Vec<(&'a str, DatumReader<'a>)>),
}

impl<'a> PreparedEncoder<'a> {
    fn new(encoder: &'a RowEncoder, rows: &'a RecordBatch) -> Result<Self> {
        if let RowEncoder::Json = encoder {
            return Ok(PreparedEncoder::Json(JsonRows::new(rows)));
        }
        let columns = rows.schema_ref().fields().iter().zip(rows.columns());
        let readers = columns.map(|(field, array)| {
            Ok((field.name().as_str(), from_arrow::reader(array, ArrayOrigin::Own)?))
        });
        Ok(PreparedEncoder::Binary(encoder, readers.collect::<Result<_>>()?))
    }

    fn row(&self, row: usize, out: &mut Vec<u8>) -> Result<()> {
        match self {
            PreparedEncoder::Json(rows) => rows.write_object(row, out),
            PreparedEncoder::Binary(encoder, columns) => {
                encoder.write(&record(columns, row), out)?
            }
        }
        Ok(())
    }
}

fn record<'a>(columns: &[(&'a str, DatumReader<'a>)], row: usize) -> Datum<'a> {
    Datum::Record(columns.iter().map(|(name, read)| ((*name).into(), read(row))).collect())
}

impl RowEncoder {
    fn write(&self, record: &Datum<'_>, out: &mut Vec<u8>) -> Result<()> {
        match self {
            RowEncoder::Json => out.extend_from_slice(record.to_text()?.as_bytes()),
            RowEncoder::Avro(schema, prefix) => {
                out.extend_from_slice(prefix);
                schema.write(record, out)?;
            }
            RowEncoder::Protobuf(schema, message, prefix) => {
                out.extend_from_slice(prefix);
                schema.write(*message, record, out)?;
            }
        }
        Ok(())
    }
}

/// How a sink writes its messages.
pub struct MessageEncoder {
    /// FORMAT.
    pub format: ChangeFormat,
    /// Encodes values.
    pub value: RowEncoder,
    /// Encodes keys.
    pub key: RowEncoder,
    /// The columns of the key; none if messages have no key.
    pub key_columns: Vec<usize>,
    /// Names the sink in change events.
    pub sink: String,
}

/// A message, and the position of its change.
#[derive(Clone, Copy, Debug)]
pub struct EncodedMessage<'a> {
    /// The index of the change in its batch.
    pub row: usize,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value; none in a tombstone.
    pub value: Option<&'a [u8]>,
}

impl MessageEncoder {
    /// Calls `send` for every message, in order, and returns the changes that cannot be encoded.
    /// `millis` is the time of change events.
    pub fn each(
        &self,
        kinds: &Int16Array,
        rows: &RecordBatch,
        millis: u64,
        mut send: impl FnMut(EncodedMessage<'_>) -> Result<()>,
    ) -> Result<Vec<(usize, Error)>> {
        let key_rows = with_trimmed_numbers(&rows.project(&self.key_columns)?)?;
        let (keys, values) =
            (PreparedEncoder::new(&self.key, &key_rows)?, PreparedEncoder::new(&self.value, rows)?);
        let source =
            serde_json::json!({ "connector": "eddyline", "name": self.sink, "ts_ms": millis })
                .to_string();
        let (mut key, mut value, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
        for (row, kind) in kinds
            .values()
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, kind)| !matches!(*kind, change::BEFORE | change::SKIPPED))
        {
            key.clear();
            value.clear();
            let has_key = !self.key_columns.is_empty();
            let written = if has_key { keys.row(row, &mut key) } else { Ok(()) }.and_then(|()| {
                match (self.format, kind) {
                    (ChangeFormat::Debezium, _) => {
                        event(&values, row, kind, &source, millis, &mut value)
                    }
                    (_, change::DELETE) => Ok(()),
                    _ => values.row(row, &mut value),
                }
            });
            if let Err(error) = written {
                rejected.push((row, error));
                continue;
            }
            let message = EncodedMessage { row, key: has_key.then_some(&key), value: Some(&value) };
            if kind != change::DELETE || self.format == ChangeFormat::Debezium {
                send(message)?;
            }
            if kind == change::DELETE {
                // A tombstone lets log compaction remove the key.
                send(EncodedMessage { value: None, ..message })?;
            }
        }
        Ok(rejected)
    }
}

fn event(
    values: &PreparedEncoder<'_>,
    row: usize,
    kind: i16,
    source: &str,
    millis: u64,
    out: &mut Vec<u8>,
) -> Result<()> {
    let (before, after, op) = match kind {
        change::DELETE => (Some(row), None, "d"),
        change::AFTER => (row.checked_sub(1), Some(row), "u"),
        _ => (None, Some(row), "c"),
    };
    if let PreparedEncoder::Binary(encoder, columns) = values {
        let [before, after] =
            [before, after].map(|row| row.map_or(Datum::Null, |row| record(columns, row)));
        let time = Datum::Integer(millis as i64);
        let fields = [
            ("before", before),
            ("after", after),
            ("op", Datum::text(op)),
            ("source", Datum::Json(source)),
            ("ts_ms", time),
        ];
        return encoder
            .write(&Datum::Record(fields.map(|(name, value)| (name.into(), value)).into()), out);
    }
    for (name, row) in [("{\"before\":", before), (",\"after\":", after)] {
        out.extend_from_slice(name.as_bytes());
        match row {
            Some(row) => values.row(row, out)?,
            None => out.extend_from_slice(b"null"),
        }
    }
    out.extend_from_slice(
        format!(",\"op\":\"{op}\",\"source\":{source},\"ts_ms\":{millis}}}").as_bytes(),
    );
    Ok(())
}

/// `1.0` and `1.00` are one key, so they must have one partition and replace each other in a
/// compacted topic.
pub fn with_trimmed_numbers(keys: &RecordBatch) -> Result<RecordBatch> {
    let trimmed = |column: &arrow::array::ArrayRef| {
        if *column.data_type() == eddyline_types::numeric::NUMERIC {
            eddyline_types::key::canonical(column)
        } else {
            Ok(column.clone())
        }
    };
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(keys.num_rows()));
    Ok(RecordBatch::try_new_with_options(
        keys.schema(),
        keys.columns().iter().map(trimmed).collect::<Result<_>>()?,
        &options,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Int32Array, StringArray};
    use std::sync::Arc;

    fn messages(format: ChangeFormat) -> Vec<String> {
        let kinds =
            Int16Array::from(vec![change::PUT, change::BEFORE, change::AFTER, change::DELETE]);
        let id = Arc::new(Int32Array::from(vec![1, 2, 2, 3])) as ArrayRef;
        let name =
            Arc::new(StringArray::from(vec![Some("a"), Some("b"), None, Some("d")])) as ArrayRef;
        let rows =
            RecordBatch::try_from_iter_with_nullable([("id", id, true), ("name", name, true)])
                .unwrap();
        let text = |bytes: Option<&[u8]>| {
            bytes.map_or("-".to_owned(), |b| String::from_utf8(b.to_vec()).unwrap())
        };
        let mut told = Vec::new();
        let messages = MessageEncoder {
            format,
            value: RowEncoder::Json,
            key: RowEncoder::Json,
            key_columns: vec![0],
            sink: "s".into(),
        };
        messages
            .each(&kinds, &rows, 5, |EncodedMessage { key, value, .. }| {
                told.push(format!("{} {}", text(key), text(value)));
                Ok(())
            })
            .unwrap();
        told
    }

    #[test]
    fn changes_become_messages() {
        let upserts = [
            r#"{"id":1} {"id":1,"name":"a"}"#,
            r#"{"id":2} {"id":2,"name":null}"#,
            r#"{"id":3} -"#,
        ];
        assert_eq!(messages(ChangeFormat::Upsert), upserts);
        let source = r#""source":{"connector":"eddyline","name":"s","ts_ms":5},"ts_ms":5}"#;
        let debezium = [
            format!(
                r#"{{"id":1}} {{"before":null,"after":{{"id":1,"name":"a"}},"op":"c",{source}"#
            ),
            format!(
                r#"{{"id":2}} {{"before":{{"id":2,"name":"b"}},"after":{{"id":2,"name":null}},"op":"u",{source}"#
            ),
            format!(
                r#"{{"id":3}} {{"before":{{"id":3,"name":"d"}},"after":null,"op":"d",{source}"#
            ),
            r#"{"id":3} -"#.to_owned(),
        ];
        assert_eq!(messages(ChangeFormat::Debezium), debezium);
        for message in messages(ChangeFormat::Debezium).iter().take(3) {
            let value = message.split_once(' ').unwrap().1;
            serde_json::from_str::<serde_json::Value>(value).unwrap();
        }
    }
}

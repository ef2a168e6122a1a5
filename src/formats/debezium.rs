//! Debezium's change events: the envelope, and the placeholder for large values that an UPDATE did
//! not change.

use crate::convert::Datum;
use crate::json::{JsonProducer, JsonReader, JsonRecord, raw_fields};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The default of `unavailable.value.placeholder`.
pub const UNAVAILABLE: &str = "__debezium_unavailable_value";
/// The placeholder in UUID arrays: the name-based UUID of that text.
const UNAVAILABLE_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The `op` of a change event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DebeziumOperation {
    /// An insert, or a row of a snapshot.
    Create,
    Update,
    Delete,
    Truncate,
    /// A message in the source's log that concerns no table.
    Message,
}

impl DebeziumOperation {
    pub(crate) fn of(op: Option<&[u8]>) -> Result<Self> {
        match op {
            Some(b"c" | b"r") => Ok(DebeziumOperation::Create),
            Some(b"u") => Ok(DebeziumOperation::Update),
            Some(b"d") => Ok(DebeziumOperation::Delete),
            Some(b"t") => Ok(DebeziumOperation::Truncate),
            Some(b"m") => Ok(DebeziumOperation::Message),
            Some(other) => Err(Error::unsupported(format!(
                "operation \"{}\" of a change event is not known",
                crate::convert::shown(other)
            ))),
            None => Err(Error::user(SqlState::INVALID_TEXT, "the change event has no \"op\"")
                .with_hint(
                    "If the topic holds rows without Debezium's envelope, use FORMAT UPSERT.",
                )),
        }
    }
}

/// An event with its rows, in some encoding.
pub(crate) struct ChangeEvent<R> {
    pub(crate) operation: DebeziumOperation,
    pub(crate) before: Option<R>,
    pub(crate) after: Option<R>,
}

/// The event in a JSON message.
pub(crate) fn json_event<'a>(
    reader: &mut JsonReader,
    record: &mut JsonRecord<'a>,
) -> Result<ChangeEvent<JsonRecord<'a>>> {
    let [op, before, after, source, payload, schema] =
        raw_fields(record.text, ["op", "before", "after", "source", "payload", "schema"])?;
    // An envelope of Kafka Connect with further members, or without a schema.
    if let (None, Some(payload), None) = (op, payload, &record.schema) {
        *record = record.member(payload, Some(reader.schema(schema.unwrap_or("{}"))));
        return json_event(reader, record);
    }
    record.producer = producer(source.unwrap_or_default());
    let row_type =
        |name: &str| record.schema.as_ref()?.field(name, 0).filter(|of| of.is_struct()).cloned();
    let row = |text: &'a str| record.member(text, row_type("after").or_else(|| row_type("before")));
    Ok(ChangeEvent {
        operation: DebeziumOperation::of(op.map(|op| op.trim_matches('"').as_bytes()))?,
        before: before.map(row),
        after: after.map(row),
    })
}

fn producer(source: &str) -> JsonProducer {
    match source.split_once("\"connector\"").and_then(|(_, rest)| rest.split('"').nth(1)) {
        None => JsonProducer::Debezium,
        Some("postgresql") => JsonProducer::Postgres,
        // Our own sinks write values as their text.
        Some("eddyline") => JsonProducer::Any,
        Some(_) => JsonProducer::OtherDatabase,
    }
}

/// The text that Debezium sends for an unchanged value that the upstream log omits.
#[derive(Clone, Debug)]
pub(crate) struct ToastPlaceholder(pub(crate) Arc<str>);

impl ToastPlaceholder {
    fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Whether a value is the placeholder, in the form that it has for the value's type.
    pub(crate) fn is(&self, datum: &Datum<'_>) -> bool {
        let is_byte = |(item, byte): (&Datum<'_>, &u8)| {
            matches!(item, Datum::Integer(_) | Datum::Number(_))
                && item.to_text().is_ok_and(|text| text.parse() == Ok(*byte))
        };
        match datum {
            Datum::Text(text) | Datum::Bytes(text) | Datum::Document(text) => self.is_text(text),
            Datum::Quoted(text) => self.is_text(text.as_bytes()),
            Datum::Json(text) if text.len() <= 8 * self.0.len() + 8 => {
                datum.clone().expanded().is_ok_and(|members| self.is(&members))
            }
            Datum::List(items) => match items.as_slice() {
                [Datum::Text(uuid)] if **uuid == *UNAVAILABLE_UUID.as_bytes() => true,
                [Datum::Quoted(uuid)] if uuid == UNAVAILABLE_UUID => true,
                [
                    only @ (Datum::Text(_)
                    | Datum::Quoted(_)
                    | Datum::Bytes(_)
                    | Datum::Document(_)),
                ] => self.is(only),
                bytes => bytes.len() == self.0.len() && bytes.iter().zip(self.bytes()).all(is_byte),
            },
            Datum::Record(fields) => matches!(fields.as_slice(), [(name, _)] if **name == *self.0),
            _ => false,
        }
    }

    /// The text itself, or an `hstore` that maps it to itself.
    pub(crate) fn is_text(&self, text: &[u8]) -> bool {
        let is_hstore = || {
            text.len() == 2 * self.0.len() + 7
                && text == format!("{{\"{0}\":\"{0}\"}}", self.0).as_bytes()
        };
        text == self.bytes() || is_hstore()
    }
}

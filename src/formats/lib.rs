//! Formats: bytes to typed columns, and rows to bytes. No I/O.
//!
//! Every decoder turns its bytes into [`Datum`]s, and [`convert`] alone turns those into SQL
//! values.
//!
//! Reading order: [`convert`], `logical` (logical types of Avro and Kafka Connect), the encodings
//! [`json`], [`csv`], [`avro`] and [`protobuf`], [`decoder`] (messages with key and value) with
//! `debezium` and `key`, [`transcode`] (compression and character sets of files), [`infer`]
//! (columns from samples), [`json_rows`] (JSON of rows), [`message`] (changes as messages),
//! [`changes`] (change data capture), [`mod@parquet`] and [`writer_pool`] (parallel encoding of
//! files).

pub mod avro;
mod binary;
pub mod changes;
pub mod convert;
pub mod csv;
mod debezium;
pub mod decoder;
#[cfg(test)]
mod decoder_test;
pub mod infer;
pub mod json;
pub mod json_rows;
mod key;
mod logical;
pub mod message;
mod number_format;
pub mod parquet;
pub mod protobuf;
pub mod testing;
pub mod transcode;
pub mod workbook;
pub mod writer_pool;

pub use binary::{base64, hexadecimal, to_base64, to_base64_url, to_hex};
pub use convert::{ColumnDefaults, Datum, MissingColumns, RecordError, RowBatchBuilder};

/// A schema as a registry or a file has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaSource {
    /// `AVRO`, `PROTOBUF` or `JSON`, as registries call them.
    pub kind: String,
    /// Its text, or a Protobuf descriptor.
    pub bytes: Vec<u8>,
    /// The schemas that it refers to, by name. Each comes after those that it refers to itself.
    pub references: Vec<(String, Vec<u8>)>,
}

impl SchemaSource {
    /// A schema without references.
    pub fn new(kind: &str, bytes: impl Into<Vec<u8>>) -> Self {
        SchemaSource { kind: kind.to_owned(), bytes: bytes.into(), references: Vec::new() }
    }
}

/// A name as a quoted SQL identifier.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

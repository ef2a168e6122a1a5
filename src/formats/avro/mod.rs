//! Avro.
//!
//! Reading order: `schema`, `read` (the binary encoding to rows), [`container`] (files), `columns`
//! (a schema's SQL types), `write`, [`physical`].

mod columns;
pub mod container;
pub mod physical;
mod read;
mod schema;
mod write;

pub(crate) use read::bytes_and_integer;
pub use read::{AvroReader, AvroRecord};
pub use schema::AvroSchema;
pub use write::{envelope_schema, record_schema};

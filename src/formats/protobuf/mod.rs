//! Protobuf.
//!
//! Reading order: `schema` (`.proto` files and descriptors), `wire`, `read` (messages to rows),
//! `well_known` (messages that stand for one value), `write`.

mod read;
mod schema;
mod well_known;
mod wire;
mod write;

pub use read::ProtobufReader;
pub use schema::{ProtobufSchema, imports, is_descriptor};
pub use write::message_schema;

//! The base types: chunks, epochs, IDs, virtual nodes, key encoding and errors.
//!
//! Reading order: [`chunk`] (the unit of data) and its text form [`chunk_text`], [`epoch`] (the
//! unit of time), [`ids`], [`vnode`] (the unit of ownership), [`key`] (order-preserving bytes on
//! disk), [`sql_types`] (names and numbers of types), [`numeric`], [`json`], [`range`],
//! [`text_search`], [`timetz`], [`vector`], [`value_text`], [`value_parse`] and [`time_parse`]
//! (Postgres' text form of values), [`error`].
//! This crate does no I/O, reads no clock and starts no task.

pub mod chunk;
pub mod chunk_text;
pub mod client_encoding;
pub mod conversion;
pub mod date_style;
pub mod epoch;
pub mod error;
pub mod identifier;
pub mod ids;
pub mod json;
pub mod key;
pub mod map;
pub mod nested;
pub mod network;
pub mod numeric;
pub mod range;
pub mod sql_types;
pub mod text_search;
pub mod text_style;
pub mod time_parse;
pub mod time_zone;
pub mod timetz;
pub mod value_parse;
pub mod value_text;
pub mod vector;
pub mod vnode;
pub mod wire_column;

pub use chunk::Chunk;
pub use epoch::Epoch;
pub use error::{Error, ErrorCause, ErrorKind, ErrorObject, Result, SqlState};
pub use ids::{
    DomainId, EdgeId, FragmentId, JobId, NodeId, ObjectId, OperatorId, ShardId, TableId,
};
pub use key::{KeyCodec, KeyField, KeyRange, TableKeyCodec};
pub use sql_types::SqlType;
pub use vnode::{VNODE_COUNT, VNode};

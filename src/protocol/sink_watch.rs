//! How `VERIFY SINK` learns which keys change while it reads a sink's target, and sends rows again.
//!
//! A frontend starts a watch on the sink's shard and polls it. A watch is not durable: it is lost
//! with the shard, and when nobody polls it. After any failure of a call it must not be used again,
//! because the lost reply may have had keys.

use crate::codec::byte_string;
use eddyline_types::{Error, JobId, SqlState};
use serde::{Deserialize, Serialize};

/// The error of a watch that must be started again.
pub fn lost() -> Error {
    Error::user(SqlState::SERIALIZATION_FAILURE, "the sink is not running, or has restarted")
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SinkWatchCall {
    pub job: JobId,
    /// Names the watch.
    pub token: u64,
    pub request: SinkWatchRequest,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SinkWatchRequest {
    Start,
    /// Takes the keys that have changed.
    Poll,
    /// Logs a [chunk](crate::chunk_bytes) of puts and, with the weight -1, deletes. A row is left
    /// out if its key has changed since the last poll.
    Resend(#[serde(with = "byte_string")] Vec<u8>),
    End,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SinkWatchReply {
    /// The end of the sink's log.
    pub end: i64,
    /// The target has all changes before this position.
    pub delivered: i64,
    /// Rows that were sent again are not in the log yet.
    pub is_resending: bool,
    /// A [chunk](crate::chunk_bytes) of key columns, or nothing.
    #[serde(with = "byte_string")]
    pub changed: Vec<u8>,
    /// The next poll has more keys.
    pub has_more: bool,
    /// The error that blocks delivery.
    pub error: Option<String>,
}

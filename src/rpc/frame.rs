//! Frames: four bytes of length (big endian), then a prost message.

use bytes::Bytes;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use prost::Message;
use tokio_util::codec::LengthDelimitedCodec;

/// Longest frame. Snapshots and chunks are cut below it.
pub const MAX_FRAME_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum FrameKind {
    /// Never sent: what a missing field reads as.
    Unknown = 0,
    /// A request; answered by `Answer` or `Failure` with the same stream number.
    Call = 1,
    /// The response to a call.
    Response = 2,
    /// The error of a call, or the abnormal end of a stream.
    Failure = 3,
    /// Opens a stream; the payload goes to the handler.
    Open = 4,
    /// Data of a stream; costs credit by its payload's length.
    Data = 5,
    /// The receiver of a stream has consumed so many bytes.
    Credit = 6,
    /// The sender has closed its direction of a stream.
    Close = 7,
    /// Sent on an idle connection.
    Heartbeat = 8,
}

#[derive(Clone, PartialEq, Message)]
pub struct RpcFrame {
    /// Number of the call or stream; odd ones are opened by the side that connected, even ones by
    /// the other.
    #[prost(uint64, tag = "1")]
    pub stream: u64,
    /// See [`FrameKind`].
    #[prost(enumeration = "FrameKind", tag = "2")]
    pub kind: i32,
    /// The method of a `Call` or `Open`. Users of this crate assign the numbers.
    #[prost(uint32, tag = "3")]
    pub method: u32,
    /// The bytes that a `Credit` grants.
    #[prost(uint32, tag = "4")]
    pub credit: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub payload: Bytes,
}

impl RpcFrame {
    /// A frame without method and credit.
    pub fn new(kind: FrameKind, stream: u64, payload: Bytes) -> Self {
        RpcFrame { stream, kind: kind as i32, method: 0, credit: 0, payload }
    }

    /// A frame that carries an error.
    pub fn failure(stream: u64, error: &Error) -> Self {
        let wire = WireError {
            kind: kind_number(error.kind()),
            message: error.message().to_owned(),
            detail: error.detail().map(str::to_owned),
            hint: error.hint().map(str::to_owned),
            sqlstate: error.sqlstate().0.to_owned(),
            position: error.position(),
            cause: Some(error.cause_number()),
        };
        RpcFrame::new(FrameKind::Failure, stream, wire.encode_to_vec().into())
    }

    /// The error of a `Failure`.
    pub fn to_error(&self) -> Error {
        match WireError::decode(self.payload.clone()) {
            Ok(wire) => wire.to_error(),
            Err(e) => protocol_error(format!("an error that cannot be decoded: {e}")),
        }
    }

    /// Reads a frame's bytes.
    pub fn read(bytes: Bytes) -> Result<Self> {
        RpcFrame::decode(bytes)
            .map_err(|e| protocol_error(format!("a frame that cannot be decoded: {e}")))
    }
}

/// The length-delimited framing.
pub fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME_BYTES).new_codec()
}

/// The error for a protocol violation by the peer.
pub fn protocol_error(what: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Unavailable, SqlState::PROTOCOL_VIOLATION, format!("a node sent {what}"))
}

#[derive(Clone, PartialEq, Message)]
struct WireError {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(string, optional, tag = "3")]
    detail: Option<String>,
    #[prost(string, optional, tag = "4")]
    hint: Option<String>,
    #[prost(string, tag = "5")]
    sqlstate: String,
    #[prost(uint32, optional, tag = "6")]
    position: Option<u32>,
    #[prost(uint32, optional, tag = "7")]
    cause: Option<u32>,
}

fn kind_number(kind: ErrorKind) -> u32 {
    match kind {
        ErrorKind::Internal => 0,
        ErrorKind::User => 1,
        ErrorKind::Unavailable => 2,
        ErrorKind::Conflict => 3,
        ErrorKind::Cancelled => 4,
        ErrorKind::Corruption => 5,
    }
}

impl WireError {
    fn to_error(&self) -> Error {
        let kind = match self.kind {
            1 => ErrorKind::User,
            2 => ErrorKind::Unavailable,
            3 => ErrorKind::Conflict,
            4 => ErrorKind::Cancelled,
            5 => ErrorKind::Corruption,
            _ => ErrorKind::Internal,
        };
        let mut error = Error::new(kind, SqlState::of_code(&self.sqlstate), &self.message);
        if let Some(detail) = &self.detail {
            error = error.with_detail(detail);
        }
        if let Some(hint) = &self.hint {
            error = error.with_hint(hint);
        }
        if let Some(position) = self.position {
            error = error.with_position(position);
        }
        error.with_cause_number(self.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_types::ErrorCause;

    #[test]
    fn the_cause_of_an_error_reaches_the_other_node() {
        let plain = Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, "no").with_detail("a row");
        let quarantine = plain.clone().with_cause(ErrorCause::Quarantined);
        for error in [&plain, &quarantine] {
            assert_eq!(RpcFrame::failure(1, error).to_error(), *error);
        }
        let sent = WireError::decode(RpcFrame::failure(1, &plain).payload).unwrap();
        assert_eq!(
            WireError { cause: None, ..sent }.to_error(),
            quarantine,
            "from release 027af10"
        );
    }
}

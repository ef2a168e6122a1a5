//! Frontend messages: framing and bounds-checked parsing.
//!
//! A frame is taken from the buffer only when it is complete; its body is parsed within its own
//! length, so a wrong count inside can neither panic nor eat the next message.

use bytes::{Buf, Bytes, BytesMut};
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::{Error, Result, SqlState};

/// Largest frame after start-up, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Largest start-up packet, as in Postgres.
pub const MAX_STARTUP_BYTES: usize = 10_000;

/// The first packet of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum StartupPacket {
    /// SSLRequest or GSSENCRequest, answered with one byte.
    Encryption {
        /// TLS; else GSS.
        tls: bool,
    },
    /// Cancel what the session with this key runs.
    Cancel {
        /// As in BackendKeyData.
        process_id: i32,
        /// As in BackendKeyData.
        secret: i32,
    },
    /// A session begins.
    Session {
        /// Minor version of protocol 3.
        minor: u16,
        /// Names and values, names in lower case.
        parameters: Vec<(String, String)>,
    },
}

/// A message after start-up.
#[derive(Debug, PartialEq, Eq)]
pub enum FrontendMessage {
    /// Simple query.
    Query(String),
    /// Prepare a statement.
    Parse {
        /// Empty: the unnamed one.
        name: String,
        sql: String,
        /// Declared parameter types; 0: unspecified.
        types: Vec<u32>,
    },
    /// Make a portal of a statement and parameters.
    Bind(BindMessage),
    /// Describe a statement or a portal.
    Describe(StatementOrPortal),
    /// Run a portal.
    Execute {
        portal: String,
        /// 0: all.
        max_rows: u32,
    },
    /// Close a statement or a portal.
    Close(StatementOrPortal),
    /// End of a pipeline: ReadyForQuery is wanted.
    Sync,
    /// Send buffered replies.
    Flush,
    Terminate,
    /// Part of the rows of a COPY.
    CopyData(Bytes),
    /// The rows of a COPY are complete.
    CopyDone,
    /// The client aborts a COPY with this message.
    CopyFail(String),
    /// SASLInitialResponse or SASLResponse.
    SaslResponse(Bytes),
    /// A valid message type that is not supported.
    Unsupported(u8),
}

/// See [`FrontendMessage::Bind`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BindMessage {
    /// Empty: the unnamed one.
    pub portal: String,
    /// Empty: the unnamed one.
    pub statement: String,
    /// None: all text; one: for all; else one each. 0 text, 1 binary.
    pub parameter_formats: Vec<i16>,
    /// Values; `None`: NULL.
    pub parameters: Vec<Option<Bytes>>,
    /// As `parameter_formats`, for the columns of the result.
    pub result_formats: Vec<i16>,
}

/// The target of Describe and Close.
#[derive(Debug, PartialEq, Eq)]
pub enum StatementOrPortal {
    /// A prepared statement.
    Statement(String),
    /// A portal.
    Portal(String),
}

/// A protocol error: the connection ends after it.
pub fn violation(message: impl Into<String>) -> Error {
    Error::user(SqlState::PROTOCOL_VIOLATION, message)
}

/// Takes the start-up packet from the buffer; `None`: it is not complete.
pub fn take_startup(buffer: &mut BytesMut) -> Result<Option<StartupPacket>> {
    let Some(head) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_be_bytes(*head) as usize;
    if !(8..=MAX_STARTUP_BYTES).contains(&length) {
        return Err(violation("invalid length of startup packet"));
    }
    if buffer.len() < length {
        return Ok(None);
    }
    let mut body = MessageBodyReader(buffer.split_to(length).freeze(), ClientEncoding::default());
    body.0.advance(4);
    match body.u32()? {
        code @ (80_877_103 | 80_877_104) => {
            Ok(Some(StartupPacket::Encryption { tls: code == 80_877_103 }))
        }
        80_877_102 => Ok(Some(StartupPacket::Cancel {
            process_id: body.u32()? as i32,
            secret: body.u32()? as i32,
        })),
        version if version >> 16 == 3 => {
            let mut parameters = Vec::new();
            loop {
                let name = body.text()?;
                if name.is_empty() {
                    break;
                }
                parameters.push((name.to_lowercase(), body.text()?));
            }
            Ok(Some(StartupPacket::Session { minor: version as u16, parameters }))
        }
        version => Err(Error::unsupported(format!(
            "unsupported frontend protocol {}.{}: server supports 3.0 to 3.0",
            version >> 16,
            version & 0xFFFF
        ))),
    }
}

/// Length of the frame without its type byte.
fn frame_length(buffer: &BytesMut) -> Option<usize> {
    let head = buffer.get(1..5)?;
    Some(u32::from_be_bytes(head.try_into().expect("four bytes")) as usize)
}

#[derive(Debug)]
pub enum MalformedMessage {
    /// Invalid framing: the next message cannot be located, so the connection closes.
    Frame(Error),
    /// Invalid body in a message of this type; the next message can be read.
    Body(u8, Error),
}

/// Takes the next message from the buffer; `None`: it is not complete.
pub fn take(
    buffer: &mut BytesMut,
    encoding: ClientEncoding,
) -> Result<Option<FrontendMessage>, MalformedMessage> {
    let Some(length) = frame_length(buffer) else { return Ok(None) };
    let kind = buffer[0];
    if !(4..=MAX_MESSAGE_BYTES).contains(&length) || !is_known(kind) {
        let message = if is_known(kind) {
            "invalid message length".into()
        } else {
            format!("invalid frontend message type {kind}")
        };
        return Err(MalformedMessage::Frame(violation(message)));
    }
    if buffer.len() <= length {
        return Ok(None);
    }
    let mut body = MessageBodyReader(buffer.split_to(length + 1).freeze(), encoding);
    body.0.advance(5);
    parse(kind, body).map(Some).map_err(|e| MalformedMessage::Body(kind, e))
}

fn parse(kind: u8, mut body: MessageBodyReader) -> Result<FrontendMessage> {
    let message = match kind {
        b'Q' => FrontendMessage::Query(body.text()?),
        b'P' => {
            let (name, sql) = (body.text()?, body.text()?);
            let count = body.u16()?;
            FrontendMessage::Parse {
                name,
                sql,
                types: (0..count).map(|_| body.u32()).collect::<Result<_>>()?,
            }
        }
        b'B' => FrontendMessage::Bind(body.bind()?),
        b'D' => FrontendMessage::Describe(body.target()?),
        b'C' => FrontendMessage::Close(body.target()?),
        b'E' => FrontendMessage::Execute { portal: body.text()?, max_rows: body.u32()? },
        b'S' => FrontendMessage::Sync,
        b'H' => FrontendMessage::Flush,
        b'X' => FrontendMessage::Terminate,
        b'd' => return Ok(FrontendMessage::CopyData(body.0)),
        b'p' => return Ok(FrontendMessage::SaslResponse(body.0)),
        b'c' => FrontendMessage::CopyDone,
        b'f' => FrontendMessage::CopyFail(body.text()?),
        other => return Ok(FrontendMessage::Unsupported(other)),
    };
    if !body.0.is_empty() {
        return Err(violation("invalid message format"));
    }
    Ok(message)
}

/// Parses SASLInitialResponse into mechanism and data.
pub fn sasl_initial_response(body: Bytes) -> Result<(String, Bytes)> {
    let mut body = MessageBodyReader(body, ClientEncoding::default());
    let (mechanism, length) = (body.text()?, body.u32()?);
    Ok((mechanism, body.take(length as usize)?))
}

fn is_known(kind: u8) -> bool {
    matches!(
        kind,
        b'Q' | b'P'
            | b'B'
            | b'D'
            | b'C'
            | b'E'
            | b'S'
            | b'H'
            | b'X'
            | b'd'
            | b'c'
            | b'f'
            | b'F'
            | b'p'
    )
}

/// The rest of a message's body.
struct MessageBodyReader(Bytes, ClientEncoding);

impl MessageBodyReader {
    fn take(&mut self, count: usize) -> Result<Bytes> {
        if count > self.0.len() {
            return Err(violation("insufficient data left in message"));
        }
        Ok(self.0.split_to(count))
    }

    fn u16(&mut self) -> Result<u16> {
        Ok(self.take(2)?.get_u16())
    }

    fn u32(&mut self) -> Result<u32> {
        Ok(self.take(4)?.get_u32())
    }

    /// A null-terminated string.
    fn text(&mut self) -> Result<String> {
        let end = self
            .0
            .iter()
            .position(|b| *b == 0)
            .ok_or_else(|| violation("invalid string in message"))?;
        let bytes = self.take(end)?;
        self.take(1)?;
        Ok(self.1.decode(&bytes)?.into_owned())
    }

    fn target(&mut self) -> Result<StatementOrPortal> {
        match self.take(1)?[0] {
            b'S' => Ok(StatementOrPortal::Statement(self.text()?)),
            b'P' => Ok(StatementOrPortal::Portal(self.text()?)),
            other => Err(violation(format!("invalid DESCRIBE or CLOSE message subtype {other}"))),
        }
    }

    fn formats(&mut self) -> Result<Vec<i16>> {
        let count = self.u16()?;
        let formats = (0..count).map(|_| Ok(self.u16()? as i16)).collect::<Result<Vec<_>>>()?;
        match formats.iter().find(|f| !matches!(f, 0 | 1)) {
            Some(wrong) => Err(violation(format!("unsupported format code: {wrong}"))),
            None => Ok(formats),
        }
    }

    fn bind(&mut self) -> Result<BindMessage> {
        let (portal, statement, parameter_formats) = (self.text()?, self.text()?, self.formats()?);
        let count = self.u16()?;
        let mut parameters = Vec::new();
        for _ in 0..count {
            parameters.push(match self.u32()? as i32 {
                -1 => None,
                length => Some(self.take(
                    usize::try_from(length).map_err(|_| violation("invalid parameter length"))?,
                )?),
            });
        }
        Ok(BindMessage {
            portal,
            statement,
            parameter_formats,
            parameters,
            result_formats: self.formats()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BufMut;
    use rand::RngExt;

    fn frame(kind: u8, body: &[u8]) -> BytesMut {
        let mut buffer = BytesMut::new();
        buffer.put_u8(kind);
        buffer.put_u32(body.len() as u32 + 4);
        buffer.put_slice(body);
        buffer
    }

    #[test]
    fn a_message_is_taken_only_when_complete() {
        let whole = frame(b'Q', b"select 1\0");
        for cut in 0..whole.len() {
            let mut part = BytesMut::from(&whole[..cut]);
            assert_eq!(take(&mut part, Default::default()).unwrap(), None);
        }
        let mut twice = whole.clone();
        twice.extend_from_slice(&frame(b'S', b""));
        assert_eq!(
            take(&mut twice, Default::default()).unwrap(),
            Some(FrontendMessage::Query("select 1".into()))
        );
        assert_eq!(take(&mut twice, Default::default()).unwrap(), Some(FrontendMessage::Sync));
        assert!(twice.is_empty());
    }

    #[test]
    fn counts_that_lie_do_not_reach_into_the_next_message() {
        let mut buffer = frame(b'P', b"\0select\0\xff\xff\0\0\0\x17");
        buffer.extend_from_slice(&frame(b'S', b""));
        let error = take(&mut buffer, Default::default()).unwrap_err();
        assert!(
            matches!(&error, MalformedMessage::Body(b'P', e) if e.message() == "insufficient data left in message"),
            "{error:?}"
        );
        assert_eq!(take(&mut buffer, Default::default()).unwrap(), Some(FrontendMessage::Sync));
    }

    #[test]
    fn bind_has_formats_and_nulls() {
        let mut buffer = frame(b'B', b"p\0s\0\0\x01\0\x01\0\x02\xff\xff\xff\xff\0\0\0\x02ab\0\x00");
        let expected = BindMessage {
            portal: "p".into(),
            statement: "s".into(),
            parameter_formats: vec![1],
            parameters: vec![None, Some(Bytes::from_static(b"ab"))],
            result_formats: vec![],
        };
        assert_eq!(
            take(&mut buffer, Default::default()).unwrap(),
            Some(FrontendMessage::Bind(expected))
        );
    }

    #[test]
    fn startup_packets() {
        let mut buffer = BytesMut::new();
        buffer.put_u32(8);
        buffer.put_u32(80_877_103);
        assert_eq!(
            take_startup(&mut buffer).unwrap(),
            Some(StartupPacket::Encryption { tls: true })
        );
        buffer.put_u32(4 + 4 + 15);
        buffer.put_u32(196_608);
        buffer.put_slice(b"USER\0root\0\0");
        assert_eq!(take_startup(&mut buffer).unwrap(), None);
        buffer.put_slice(b"\0\0\0\0");
        let parameters = vec![("user".to_owned(), "root".to_owned())];
        assert_eq!(
            take_startup(&mut buffer).unwrap(),
            Some(StartupPacket::Session { minor: 0, parameters })
        );
        let mut http = BytesMut::from(&b"GET / HTTP/1.1\r\n"[..]);
        assert!(take_startup(&mut http).is_err());
    }

    #[test]
    fn random_bytes_never_panic() {
        for seed in 0..20_000 {
            let mut rng = eddyline_env::random::seeded(seed);
            let bytes: Vec<u8> = (0..rng.random_range(0..200))
                .map(|_| [0, 1, rng.random()][rng.random_range(0..3)])
                .collect();
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = take(&mut buffer, Default::default()) {}
            let mut buffer = frame(b"QPBDCESHXdcfFp"[rng.random_range(0..14)], &bytes);
            let _ = take(&mut buffer, Default::default());
            assert!(buffer.is_empty(), "seed {seed}: a complete frame stays");
            let _ = take_startup(&mut BytesMut::from(&bytes[..]));
        }
    }
}

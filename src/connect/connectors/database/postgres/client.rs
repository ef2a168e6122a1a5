//! A connection to PostgreSQL: login, the simple query protocol, and raw messages for replication,
//! which `tokio-postgres` lacks.

use crate::connectors::database::TextRows;
use crate::connectors::database::login::{
    CONNECT_TIMEOUT, DatabaseLogin, TlsMode, connection_failed,
};
use eddyline_env::clock;
use eddyline_formats::changes::next_value;
use eddyline_types::{Error, Result, SqlState};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

/// The `application_name` in `pg_stat_activity`.
pub(super) const APPLICATION: &str = "eddyline";
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const PROTOCOL_3: [u8; 4] = [0, 3, 0, 0];
const READ_BYTES: usize = 256 << 10;
/// A row has at most 1 GiB, and its text may be twice as long.
const MAX_MESSAGE_BYTES: usize = 1 << 31;
/// A lower limit during login, when the peer may not be PostgreSQL at all.
const MAX_LOGIN_MESSAGE_BYTES: usize = 1 << 16;

/// Settings that pin the text format of values, overriding server and role defaults.
const SETTINGS: [(&str, &str); 9] = [
    ("application_name", APPLICATION),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("standard_conforming_strings", "on"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("statement_timeout", "0"),
];
/// How many of those settings a connection pooler accepts at startup. The rest are set afterwards.
const STARTUP_SETTINGS: usize = 5;

trait PostgresSocket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> PostgresSocket for T {}

/// The receiving half.
pub(super) struct BackendReader {
    stream: ReadHalf<Box<dyn PostgresSocket>>,
    buffer: Vec<u8>,
    /// Where the next message starts.
    at: usize,
    max_bytes: usize,
    /// `None` waits indefinitely.
    pub timeout: Option<Duration>,
}

/// The sending half.
pub(super) struct FrontendWriter(WriteHalf<Box<dyn PostgresSocket>>);

/// An authenticated PostgreSQL connection.
pub(crate) struct PostgresClient {
    pub(super) messages: BackendReader,
    pub(super) requests: FrontendWriter,
    /// The major version.
    pub(super) version: u32,
}

fn lost(reason: impl std::fmt::Display) -> Error {
    connection_failed(format!("the connection to PostgreSQL was lost: {reason}"))
}

/// The error for a protocol violation.
pub(super) fn malformed(what: &str) -> Error {
    Error::user(SqlState::PROTOCOL_VIOLATION, format!("the server sent {what}"))
        .with_hint("Check that the address is that of a PostgreSQL server.")
}

/// Takes the first bytes of a message.
pub(super) fn take<const N: usize>(body: &mut &[u8]) -> Result<[u8; N]> {
    let (first, rest) =
        body.split_first_chunk().ok_or_else(|| malformed("a message that ends too early"))?;
    *body = rest;
    Ok(*first)
}

/// Consumes a NUL-terminated string.
pub(super) fn take_text(body: &mut &[u8]) -> Result<String> {
    let end = memchr::memchr(0, body).ok_or_else(|| malformed("an unterminated string"))?;
    let text = String::from_utf8_lossy(&body[..end]).into_owned();
    *body = &body[end + 1..];
    Ok(text)
}

/// An ErrorResponse, with the server's SQLSTATE.
pub(super) fn server_error(body: &[u8]) -> Error {
    let field = |code: u8| {
        body.split(|b| *b == 0)
            .find_map(|field| field.strip_prefix(&[code]))
            .map(String::from_utf8_lossy)
    };
    let detail = field(b'D')
        .map(|detail| format!(" ({})", detail.trim_end_matches('.')))
        .unwrap_or_default();
    let message = format!("PostgreSQL: {}{detail}", field(b'M').unwrap_or_default());
    let error = Error::user(SqlState::of_code(&field(b'C').unwrap_or_default()), message);
    field(b'H').into_iter().fold(error, Error::with_hint)
}

impl BackendReader {
    /// The type and body of the next message.
    pub async fn next(&mut self) -> Result<(u8, &[u8])> {
        loop {
            let unread = &self.buffer[self.at..];
            let length = unread.get(1..5).map_or(4, |bytes| {
                u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize
            });
            if !(4..=self.max_bytes).contains(&length) {
                return Err(malformed("a message with an invalid length"));
            }
            if unread.len() > length {
                let start = self.at;
                self.at += length + 1;
                return Ok((self.buffer[start], &self.buffer[start + 5..self.at]));
            }
            self.buffer.drain(..std::mem::take(&mut self.at));
            let wanted = READ_BYTES.max(length + 1);
            self.buffer.shrink_to(2 * wanted);
            self.buffer.reserve(wanted - self.buffer.len());
            let reading = self.stream.read_buf(&mut self.buffer);
            let read = match self.timeout {
                Some(limit) => clock::timeout(limit, reading)
                    .await
                    .ok_or_else(|| lost(format_args!("no answer for {} s", limit.as_secs())))?,
                None => reading.await,
            };
            if read.map_err(lost)? == 0 {
                return Err(lost("the server closed it"));
            }
        }
    }
}

impl FrontendWriter {
    /// Sends a message. The startup message has no type.
    pub async fn send(
        &mut self,
        kind: Option<u8>,
        parts: &[&[u8]],
        timeout: Duration,
    ) -> Result<()> {
        let length = i32::try_from(parts.iter().map(|part| part.len()).sum::<usize>() + 4);
        let length = length.map_err(|_| {
            Error::user(SqlState::LIMIT_EXCEEDED, "a statement is too long for PostgreSQL")
        })?;
        let mut message = Vec::from_iter(kind);
        message.extend(length.to_be_bytes());
        parts.iter().for_each(|part| message.extend_from_slice(part));
        let writing = async {
            self.0.write_all(&message).await?;
            self.0.flush().await
        };
        clock::timeout(timeout, writing)
            .await
            .ok_or_else(|| lost("timeout while sending"))?
            .map_err(lost)
    }
}

impl PostgresClient {
    /// Logs in. `is_replication`: as a client of logical replication.
    pub async fn connect(login: &DatabaseLogin, is_replication: bool) -> Result<Self> {
        let mut client = Self::connect_unconfigured(login, is_replication).await?;
        let settings: String = SETTINGS[STARTUP_SETTINGS..]
            .iter()
            .map(|(name, value)| format!("SET {name} = '{value}';"))
            .collect();
        client.query(&settings).await?;
        Ok(client)
    }

    /// Logs in and runs no SET, which a transaction pooler would pass on to other clients.
    pub async fn connect_unconfigured(login: &DatabaseLogin, is_replication: bool) -> Result<Self> {
        let connecting = async {
            let (reading, writing) = tokio::io::split(Self::open(login).await?);
            let messages = BackendReader {
                stream: reading,
                buffer: Vec::new(),
                at: 0,
                max_bytes: MAX_LOGIN_MESSAGE_BYTES,
                timeout: Some(login.timeout),
            };
            let mut client =
                PostgresClient { messages, requests: FrontendWriter(writing), version: 0 };
            client.log_in(login, is_replication).await?;
            client.messages.max_bytes = MAX_MESSAGE_BYTES;
            Ok(client)
        };
        clock::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .unwrap_or_else(|| Err(login.unreachable("timeout")))
    }

    async fn open(login: &DatabaseLogin) -> Result<Box<dyn PostgresSocket>> {
        let failed = |error: std::io::Error| login.unreachable(error);
        let mut socket =
            TcpStream::connect((login.host.as_str(), login.port)).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        socket2::SockRef::from(&socket)
            .set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(Duration::from_secs(30)))
            .map_err(failed)?;
        if login.tls == TlsMode::Disabled {
            return Ok(Box::new(socket));
        }
        socket.write_all(&SSL_REQUEST).await.map_err(failed)?;
        match socket.read_u8().await.map_err(failed)? {
            b'S' => {
                let secured = crate::network::tls::handshake(
                    login.certificates.config(login.tls)?,
                    &login.host,
                    socket,
                )
                .await;
                Ok(Box::new(secured.map_err(|e| login.unreachable(e))?))
            }
            b'N' if login.tls == TlsMode::Preferred => Ok(Box::new(socket)),
            b'N' => {
                Err(login.unreachable("the server does not support TLS, and ssl.mode requires it"))
            }
            _ => Err(malformed("an unknown answer to the request for TLS")),
        }
    }

    async fn log_in(&mut self, login: &DatabaseLogin, is_replication: bool) -> Result<()> {
        let own = [("user", login.user.as_str()), ("database", &login.database)]
            .into_iter()
            .chain(is_replication.then_some(("replication", "database")));
        let parameters: String = own
            .chain(SETTINGS[..STARTUP_SETTINGS].iter().copied())
            .map(|(name, value)| format!("{name}\0{value}\0"))
            .collect();
        self.requests
            .send(None, &[&PROTOCOL_3, parameters.as_bytes(), b"\0"], CONNECT_TIMEOUT)
            .await?;
        let (password, mut scram) = (login.password.as_bytes(), None::<ScramSha256>);
        let refused = |error: std::io::Error| login.unreachable(format_args!("SCRAM: {error}"));
        loop {
            let (kind, mut body) = self.messages.next().await?;
            let answer = match kind {
                b'E' => return Err(server_error(body)),
                b'Z' => return Ok(()),
                b'S' if take_text(&mut body)? == "server_version" => {
                    self.version = take_text(&mut body)?
                        .split(|c: char| !c.is_ascii_digit())
                        .next()
                        .and_then(|major| major.parse().ok())
                        .unwrap_or(0);
                    continue;
                }
                b'R' => match (u32::from_be_bytes(take(&mut body)?), &mut scram) {
                    (0, None) => continue,
                    (3, None) => [password, b"\0"].concat(),
                    (5, None) => {
                        format!("{}\0", md5_hash(login.user.as_bytes(), password, take(&mut body)?))
                            .into_bytes()
                    }
                    (10, None)
                        if body.split(|b| *b == 0).any(|name| name == SCRAM_SHA_256.as_bytes()) =>
                    {
                        let first = scram
                            .insert(ScramSha256::new(password, ChannelBinding::unsupported()))
                            .message();
                        [
                            SCRAM_SHA_256.as_bytes(),
                            b"\0",
                            &(first.len() as u32).to_be_bytes(),
                            first,
                        ]
                        .concat()
                    }
                    (11, Some(exchange)) => exchange
                        .update(body)
                        .map(|()| exchange.message().to_vec())
                        .map_err(refused)?,
                    (12, Some(exchange)) => {
                        exchange.finish(body).map_err(refused)?;
                        scram = None;
                        continue;
                    }
                    (method, _) => {
                        return Err(Error::unsupported(format!(
                            "PostgreSQL requested an unsupported authentication method (code \
                             {method})"
                        )));
                    }
                },
                _ => continue,
            };
            self.requests.send(Some(b'p'), &[&answer], CONNECT_TIMEOUT).await?;
        }
    }

    /// Sends statements. Read their rows with [`PostgresClient::next_row`].
    pub(super) async fn start(&mut self, sql: &str) -> Result<()> {
        self.requests
            .send(
                Some(b'Q'),
                &[sql.as_bytes(), b"\0"],
                self.messages.timeout.unwrap_or(CONNECT_TIMEOUT),
            )
            .await
    }

    /// Gives the next row's values to `take`, in the format of [`eddyline_formats::changes`].
    /// `false`: the statements are over.
    pub(super) async fn next_row(&mut self, take: impl FnOnce(&[u8])) -> Result<bool> {
        let mut failure = None;
        loop {
            match self.messages.next().await {
                Ok((b'D', [_, _, values @ ..])) => {
                    take(values);
                    return Ok(true);
                }
                Ok((b'E', body)) => failure = Some(server_error(body)),
                Ok((b'Z', _)) => return failure.map_or(Ok(false), Err),
                Ok(_) => {}
                // An earlier fatal error explains this one.
                Err(error) => return Err(failure.unwrap_or(error)),
            }
        }
    }

    /// Runs statements, and returns the rows of all of them.
    pub async fn query(&mut self, sql: &str) -> Result<TextRows> {
        self.start(sql).await?;
        let mut raw = Vec::new();
        while self.next_row(|values| raw.push(values.to_vec())).await? {}
        raw.iter().map(|values| texts(values)).collect()
    }
}

/// The values of a row.
pub(super) fn texts(mut values: &[u8]) -> Result<Vec<Option<String>>> {
    let mut row = Vec::new();
    while !values.is_empty() {
        row.push(
            next_value(&mut values)?.text().map(|text| String::from_utf8_lossy(text).into_owned()),
        );
    }
    Ok(row)
}

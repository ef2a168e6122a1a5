//! The NATS client protocol, with one subscription for all replies. A client never reconnects, and
//! must be dropped after an error.

use super::login::NatsLogin;
use crate::network::buffered_socket::BufferedSocket;
use crate::network::service_client::unavailable;
use crate::network::tls::{TlsCertificates, TlsMode, host_of};
use bytes::{Buf, Bytes};
use eddyline_env::{clock, random};
use eddyline_types::{Error, Result};
use serde_json::Value;
use std::fmt::{Display, Write};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LINE_BYTES: usize = 256 << 10;
/// Twice what a server can be configured for.
const MAX_MESSAGE_BYTES: u64 = 128 << 20;
const FOREIGN: &str = "the server does not speak the NATS protocol";

pub(super) struct NatsMessage {
    pub subject: Bytes,
    pub reply: Bytes,
    pub headers: Bytes,
    pub payload: Bytes,
}

pub(super) fn number(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0_u64, |value, digit| {
        value.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    })
}

impl NatsMessage {
    /// Such as `404 No Messages`.
    pub fn status(&self) -> &str {
        str::from_utf8(&self.headers)
            .ok()
            .and_then(|headers| headers.lines().next()?.strip_prefix("NATS/1.0 "))
            .unwrap_or_default()
    }

    pub fn header_pairs(&self) -> Vec<(String, String)> {
        if self.headers.is_empty() {
            return Vec::new();
        }
        let pair = |line: &str| {
            line.split_once(':').map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
        };
        String::from_utf8_lossy(&self.headers).lines().skip(1).filter_map(pair).collect()
    }

    /// The request that it answers. A stream's message has a reply subject, and answers none.
    pub fn request_number(&self) -> Option<u64> {
        self.subject
            .rsplit(|byte| *byte == b'.')
            .next()
            .filter(|_| self.reply.is_empty())
            .and_then(number)
    }
}

pub(super) struct NatsClient {
    pub socket: BufferedSocket,
    pub max_payload: usize,
    /// A stream's messages that arrived while [`NatsClient::request`] waited for its reply.
    pub late_deliveries: Vec<NatsMessage>,
    pub api_prefix: String,
    name: String,
    inbox: String,
    requests: u64,
    timeout: Duration,
    /// The server has answered the PING after CONNECT.
    is_accepted: bool,
}

impl NatsClient {
    /// Connects to the first server that answers.
    pub async fn connect(login: &NatsLogin) -> Result<Self> {
        let mut failure = Error::internal("no server is given");
        for server in &login.servers {
            let name = format!("NATS at {}:{}", host_of(server), server.port().unwrap_or(4222));
            match clock::timeout(CONNECT_TIMEOUT, Self::log_in(login, server, &name)).await {
                Some(Ok(client)) => return Ok(client),
                Some(Err(error)) => failure = error,
                None => failure = unavailable(name, "timeout while connecting"),
            }
        }
        Err(failure)
    }

    async fn log_in(login: &NatsLogin, server: &reqwest::Url, name: &str) -> Result<Self> {
        let failed = |error: std::io::Error| unavailable(name, error);
        let mut socket = TcpStream::connect((host_of(server), server.port().unwrap_or(4222)))
            .await
            .map_err(failed)?;
        let mut line = Vec::new();
        BufReader::new(&mut socket)
            .take(MAX_LINE_BYTES as u64)
            .read_until(b'\n', &mut line)
            .await
            .map_err(failed)?;
        let info =
            line.strip_prefix(b"INFO ").and_then(|json| serde_json::from_slice::<Value>(json).ok());
        let info = info.ok_or_else(|| {
            unavailable(name, if line.is_empty() { "the connection was closed" } else { FOREIGN })
        })?;
        let has_tls = server.scheme() == "tls"
            || info["tls_required"] == true
            || login.certificates != TlsCertificates::default();
        let mode = if has_tls { TlsMode::VerifyFull } else { TlsMode::Disabled };
        let mut client = NatsClient {
            socket: BufferedSocket::new(
                login.certificates.secure(mode, host_of(server), socket).await.map_err(failed)?,
            ),
            max_payload: info["max_payload"].as_u64().unwrap_or(1 << 20).min(MAX_MESSAGE_BYTES)
                as usize,
            name: name.to_owned(),
            api_prefix: login.api_prefix.clone(),
            inbox: format!("{}.{:016x}", login.inbox_prefix, random::next_u64()),
            late_deliveries: Vec::new(),
            requests: 0,
            timeout: login.timeout,
            is_accepted: false,
        };
        let options = login.connect_options(server, info["nonce"].as_str().unwrap_or_default());
        client.socket.output.extend_from_slice(
            format!("CONNECT {options}\r\nSUB {}.* 1\r\nPING\r\n", client.inbox).as_bytes(),
        );
        while !client.is_accepted {
            client.socket.exchange(true).await.map_err(failed)?;
            client.buffered()?;
        }
        Ok(client)
    }

    pub fn error(&self, reason: impl Display) -> Error {
        unavailable(&self.name, reason)
    }

    /// Queues a request, and returns its number. `headers` is empty or a whole header block.
    pub fn publish(&mut self, subject: &str, headers: &str, payload: &[u8]) -> u64 {
        self.requests += 1;
        let NatsClient { socket: BufferedSocket { output, .. }, inbox, requests, .. } = self;
        // Writing to memory cannot fail.
        let _ = match headers.len() {
            0 => write!(output, "PUB {subject} {inbox}.{requests} {}\r\n", payload.len()),
            length => write!(
                output,
                "HPUB {subject} {inbox}.{requests} {length} {}\r\n{headers}",
                length + payload.len()
            ),
        };
        output.extend_from_slice(payload);
        output.extend_from_slice(b"\r\n");
        *requests
    }

    pub async fn request(&mut self, subject: &str, payload: &[u8]) -> Result<NatsMessage> {
        let own = self.publish(subject, "", payload);
        loop {
            let message = self.next().await?;
            if message.request_number() == Some(own) {
                return Ok(message);
            } else if !message.reply.is_empty() {
                self.late_deliveries.push(message);
            }
        }
    }

    pub async fn next(&mut self) -> Result<NatsMessage> {
        loop {
            if let Some(message) = self.buffered()? {
                return Ok(message);
            }
            let read = clock::timeout(self.timeout, self.socket.exchange(true)).await;
            read.ok_or_else(|| self.error("timeout while waiting for a reply"))?
                .map_err(|error| self.error(error))?;
        }
    }

    /// The next message that has arrived. Handles the lines before it.
    fn buffered(&mut self) -> Result<Option<NatsMessage>> {
        while let Some(end) = memchr::memchr(b'\n', &self.socket.input) {
            match self.socket.input[..end].trim_ascii_end() {
                [b'M' | b'H', ..] => {
                    return self.message(end + 1).ok_or_else(|| self.error(FOREIGN));
                }
                b"PING" => self.socket.output.extend_from_slice(b"PONG\r\n"),
                b"PONG" => self.is_accepted = true,
                [b'-', b'E', b'R', b'R', reason @ ..] => {
                    return Err(
                        self.error(String::from_utf8_lossy(reason).trim_matches([' ', '\'']))
                    );
                }
                _ => {}
            }
            self.socket.input.advance(end + 1);
        }
        if self.socket.input.len() > MAX_LINE_BYTES { Err(self.error(FOREIGN)) } else { Ok(None) }
    }

    /// Takes `MSG subject sid [reply] bytes`, or HMSG with the header's bytes before the last word.
    /// `Some(None)`: it is incomplete.
    fn message(&mut self, line_bytes: usize) -> Option<Option<NatsMessage>> {
        let line = self.socket.input[..line_bytes].trim_ascii_end();
        let mut start = 0;
        let mut words = memchr::memchr_iter(b' ', line)
            .chain([line.len()])
            .map(|end| std::mem::replace(&mut start, end + 1)..end)
            .filter(|word| !word.is_empty());
        let subject = words.nth(1)?;
        let (reply, header_bytes, total) =
            match (line[0], words.nth(1)?, words.next(), words.next()) {
                (b'H', reply, Some(headers), Some(total)) => (reply, headers, total),
                (b'H', headers, Some(total), None) => (0..0, headers, total),
                (_, reply, Some(total), _) => (reply, 0..0, total),
                (_, total, None, _) => (0..0, 0..0, total),
            };
        let total = number(&line[total]).filter(|total| *total <= MAX_MESSAGE_BYTES)?;
        let body =
            line_bytes + number(&line[header_bytes]).filter(|bytes| *bytes <= total)? as usize;
        let end = line_bytes + total as usize;
        Some((self.socket.input.len() >= end + 2).then(|| {
            let all = self.socket.input.split_to(end + 2).freeze();
            NatsMessage {
                subject: all.slice(subject),
                reply: all.slice(reply),
                headers: all.slice(line_bytes..body),
                payload: all.slice(body..end),
            }
        }))
    }
}

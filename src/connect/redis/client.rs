//! A connection to one Redis server: pipelined commands in RESP2.

use crate::options::{OptionReader, invalid};
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// No reply to our commands is longer.
const MAX_REPLY_BYTES: u64 = 64 << 10;

/// The server address and credentials.
#[derive(Clone)]
pub(super) struct RedisAddress {
    host: String,
    port: u16,
    has_tls: bool,
    user: String,
    password: Option<String>,
    database: u32,
    timeout: Duration,
}

pub(crate) fn percent_decoded(text: &str) -> String {
    let escaped = text.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
    form_urlencoded::parse(escaped.as_bytes()).map(|(text, _)| text).collect()
}

impl RedisAddress {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let wanted = "a URL such as 'redis://user:password@host:6379/0', or 'rediss://...' for TLS";
        let given = options.required("redis.url", wanted)?;
        if given.trim_start().starts_with('[') {
            return Err(Error::unsupported("Redis Cluster is not supported").with_hint("Give the URL of one server."));
        }
        // The URL may hold a password.
        let wrong = || invalid("redis.url", "...", wanted);
        let url = reqwest::Url::parse(given)
            .ok()
            .filter(|url| matches!(url.scheme(), "redis" | "rediss") && url.query().is_none())
            .ok_or_else(wrong)?;
        Ok(RedisAddress {
            host: url.host_str().ok_or_else(wrong)?.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(6379),
            has_tls: url.scheme() == "rediss",
            user: percent_decoded(url.username()),
            password: options.text("redis.password").map(str::to_owned).or(url.password().map(percent_decoded)),
            database: Some(url.path().trim_matches('/')).filter(|path| !path.is_empty()).map_or(Ok(0), str::parse).map_err(|_| wrong())?,
            timeout: options.duration("timeout", Duration::from_secs(30))?,
        })
    }

    fn failure(&self, reason: impl std::fmt::Display) -> Error {
        Error::new(ErrorKind::Unavailable, SqlState("08006"), format!("Redis at {}:{}: {reason}", self.host, self.port))
    }

    async fn connect(&self) -> io::Result<Box<dyn RedisSocket>> {
        let socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        socket.set_nodelay(true)?;
        if !self.has_tls {
            return Ok(Box::new(socket));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let builder = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider())).with_safe_default_protocol_versions();
        let config = builder.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth();
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket).await?))
    }
}

/// Commands that are sent together.
#[derive(Default)]
pub(super) struct RedisPipeline {
    bytes: Vec<u8>,
    count: usize,
}

impl RedisPipeline {
    pub fn push(&mut self, words: &[&[u8]]) {
        self.bytes.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.bytes.extend(format!("${}\r\n", word.len()).bytes().chain(word.iter().copied()).chain(*b"\r\n"));
        }
        self.count += 1;
    }
}

trait RedisSocket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> RedisSocket for T {}

/// A Redis connection. It must be dropped after an error.
pub(super) struct RedisClient {
    address: RedisAddress,
    stream: BufReader<Box<dyn RedisSocket>>,
}

impl RedisClient {
    pub async fn connect(address: &RedisAddress) -> Result<Self> {
        let stream = clock::timeout(CONNECT_TIMEOUT, address.connect()).await.ok_or_else(|| address.failure("timeout while connecting"))?;
        let mut client = RedisClient { address: address.clone(), stream: BufReader::new(stream.map_err(|error| address.failure(error))?) };
        let mut login = RedisPipeline::default();
        match address.password.as_deref() {
            Some(password) if address.user.is_empty() => login.push(&[b"AUTH", password.as_bytes()]),
            Some(password) => login.push(&[b"AUTH", address.user.as_bytes(), password.as_bytes()]),
            None => {}
        }
        if address.database != 0 {
            login.push(&[b"SELECT", address.database.to_string().as_bytes()]);
        }
        login.push(&[b"PING"]);
        client.send(&login).await.map(|_| client)
    }

    /// The text of each reply, or `None` for nil. An array yields its length. Any error reply fails the whole pipeline.
    pub async fn send(&mut self, commands: &RedisPipeline) -> Result<Vec<Option<String>>> {
        let replies = clock::timeout(self.address.timeout, self.exchange(commands)).await;
        replies.ok_or_else(|| self.address.failure("timeout while waiting for a reply"))?.map_err(|error| self.address.failure(error))
    }

    async fn exchange(&mut self, commands: &RedisPipeline) -> io::Result<Vec<Option<String>>> {
        self.stream.write_all(&commands.bytes).await?;
        self.stream.flush().await?;
        let mut replies = Vec::with_capacity(commands.count);
        for _ in 0..commands.count {
            let (reply, mut elements) = self.item().await?;
            while elements > 0 {
                elements += self.item().await?.1;
                elements -= 1;
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Reads one RESP value. Returns it with the number of nested values that follow.
    async fn item(&mut self) -> io::Result<(Option<String>, u64)> {
        let mut line = String::new();
        if (&mut self.stream).take(MAX_REPLY_BYTES).read_line(&mut line).await? == 0 {
            return Err(io::Error::other("the connection was closed"));
        }
        let foreign = || io::Error::other("the server does not speak Redis' protocol");
        let (kind, text) = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)).ok_or_else(foreign)?;
        match (kind, text.parse::<u32>().map(u64::from)) {
            ("-", _) => Err(io::Error::other(text)),
            ("+" | ":", _) => Ok((Some(text.to_owned()), 0)),
            ("$" | "*", _) if text == "-1" => Ok((None, 0)),
            ("*", Ok(length)) => Ok((Some(text.to_owned()), length)),
            ("$", Ok(length @ ..MAX_REPLY_BYTES)) => {
                let mut bytes = vec![0; length as usize + 2];
                self.stream.read_exact(&mut bytes).await?;
                Ok((Some(String::from_utf8_lossy(&bytes[..length as usize]).into_owned()), 0))
            }
            _ => Err(foreign()),
        }
    }
}

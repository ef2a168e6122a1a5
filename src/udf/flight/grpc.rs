//! The little of gRPC that a function server needs: one HTTP/2 connection, and calls whose messages
//! are all known at the start.

use bytes::{Buf, BufMut, Bytes};
use eddyline_env::spawn;
use h2::client::SendRequest;
use http::{HeaderMap, Request, Uri};
use prost::Message;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const MAX_RESPONSE_BYTES: usize = 256 << 20;
const WINDOW_BYTES: u32 = 4 << 20;
/// CANCELLED, DEADLINE_EXCEEDED, PERMISSION_DENIED, RESOURCE_EXHAUSTED, ABORTED, UNAVAILABLE and
/// UNAUTHENTICATED. An exception in a handler may become any other status: Python's KeyError is
/// NOT_FOUND.
const TRANSPORT_STATUSES: [&str; 7] = ["1", "4", "7", "8", "10", "14", "16"];

pub(super) enum GrpcError {
    /// The handler has failed.
    Handler(String),
    /// The server is absent, overloaded, or no gRPC server.
    Transport(String),
}

impl<E: std::error::Error> From<E> for GrpcError {
    fn from(error: E) -> Self {
        GrpcError::Transport(error.to_string())
    }
}

pub(super) struct GrpcChannel {
    /// Scheme and authority.
    origin: String,
    sender: SendRequest<Bytes>,
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Bytes>, GrpcError> {
    let mut builder = h2::client::Builder::new();
    let (sender, connection) = builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await?;
    // It ends with the sender and its streams.
    spawn::task("function server connection", connection);
    Ok(sender)
}

fn tls() -> Result<TlsConnector, GrpcError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(Arc::new(eddyline_env::crypto::provider()));
    let mut config = builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

fn percent_decoded(mut text: &[u8]) -> String {
    let mut bytes = Vec::new();
    while let [first, rest @ ..] = text {
        let escaped = rest
            .get(..2)
            .filter(|_| *first == b'%')
            .and_then(|hex| u8::from_str_radix(str::from_utf8(hex).ok()?, 16).ok());
        bytes.push(escaped.unwrap_or(*first));
        text = &rest[if escaped.is_some() { 2 } else { 0 }..];
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn status(headers: &HeaderMap) -> Option<Result<(), GrpcError>> {
    let code = headers.get("grpc-status")?.to_str().ok()?;
    let message = headers
        .get("grpc-message")
        .map_or_else(String::new, |message| percent_decoded(message.as_bytes()));
    Some(match code {
        "0" => Ok(()),
        _ if !TRANSPORT_STATUSES.contains(&code) => Err(GrpcError::Handler(message)),
        _ => Err(GrpcError::Transport(format!("gRPC status {code}: {message}"))),
    })
}

impl GrpcChannel {
    /// `url` has the scheme `http` or `https`.
    pub async fn connect(url: &str) -> Result<Self, GrpcError> {
        let uri: Uri = url.parse()?;
        let (is_tls, host) = (
            uri.scheme_str() == Some("https"),
            uri.host().unwrap_or_default().trim_matches(['[', ']']),
        );
        let stream =
            TcpStream::connect((host, uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 })))
                .await?;
        stream.set_nodelay(true)?;
        let sender = match is_tls {
            true => {
                handshake(tls()?.connect(ServerName::try_from(host.to_owned())?, stream).await?)
                    .await?
            }
            false => handshake(stream).await?,
        };
        Ok(GrpcChannel { origin: url.trim_end_matches('/').to_owned(), sender })
    }

    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        messages: &[impl Message],
    ) -> Result<Vec<R>, GrpcError> {
        let mut body = Vec::new();
        for message in messages {
            body.put_u8(0);
            body.put_u32(u32::try_from(message.encoded_len())?);
            message.encode(&mut body)?;
        }
        let request = Request::post(format!("{}/{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (response, mut stream) =
            self.sender.clone().ready().await?.send_request(request.body(())?, false)?;
        stream.send_data(body.into(), true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut received = Vec::new();
        if status(&head.headers).transpose()?.is_none() {
            while let Some(piece) = body.data().await.transpose()? {
                body.flow_control().release_capacity(piece.len())?;
                received.extend_from_slice(&piece);
                if received.len() > MAX_RESPONSE_BYTES {
                    return Err(GrpcError::Handler(format!(
                        "its results are larger than {} MiB",
                        MAX_RESPONSE_BYTES >> 20
                    )));
                }
            }
            let missing = || {
                GrpcError::Transport(format!("it answers {} without a gRPC status", head.status))
            };
            body.trailers().await?.as_ref().and_then(status).ok_or_else(missing)??;
        }
        let (mut rest, mut replies) = (Bytes::from(received), Vec::new());
        while rest.has_remaining() {
            let (is_compressed, length) = (rest.try_get_u8()? != 0, rest.try_get_u32()? as usize);
            if is_compressed || length > rest.len() {
                return Err(GrpcError::Transport(
                    "it sends a compressed or truncated message".into(),
                ));
            }
            replies.push(R::decode(rest.split_to(length))?);
        }
        Ok(replies)
    }
}

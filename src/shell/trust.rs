//! TLS for `eddyline sql` and `eddyline ctl`: verifies the server's certificate and provides SCRAM
//! channel binding.

use eddyline_login::tls::end_point;
use eddyline_rpc::pem;
use eddyline_types::Result;
use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, client};

/// Computes the channel binding data from the server's certificate.
type Binding = fn(&[u8]) -> Option<Vec<u8>>;

/// A TLS connector that verifies servers against trusted CAs.
#[derive(Clone)]
pub struct Trust {
    connector: TlsConnector,
    binding: Binding,
}

impl Trust {
    /// Trusts the CA certificates in a PEM file.
    pub fn of(file: &Path) -> Result<Self> {
        let builder =
            ClientConfig::builder_with_provider(Arc::new(eddyline_env::crypto::provider()));
        let builder =
            builder.with_safe_default_protocol_versions().map_err(|e| pem::unusable(file, &e))?;
        let config = builder.with_root_certificates(pem::authorities(file)?).with_no_client_auth();
        Ok(Trust { connector: TlsConnector::from(Arc::new(config)), binding: end_point })
    }

    /// Overrides the channel binding, so that tests can simulate a relayed login.
    pub fn bound_to(self, binding: Binding) -> Self {
        Trust { binding, ..self }
    }
}

/// A pending TLS handshake with one server.
pub struct Connecting {
    trust: Trust,
    server: ServerName<'static>,
}

/// A connection over TLS.
pub struct Stream {
    inner: client::TlsStream<Socket>,
    binding: Option<Vec<u8>>,
}

impl MakeTlsConnect<Socket> for Trust {
    type Stream = Stream;
    type TlsConnect = Connecting;
    type Error = io::Error;

    fn make_tls_connect(&mut self, server: &str) -> io::Result<Connecting> {
        let server = ServerName::try_from(server.to_owned()).map_err(io::Error::other)?;
        Ok(Connecting { trust: self.clone(), server })
    }
}

impl TlsConnect<Socket> for Connecting {
    type Stream = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let inner = self.trust.connector.connect(self.server, socket).await?;
            let shown = inner.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let binding = shown.and_then(|certificate| (self.trust.binding)(certificate));
            Ok(Stream { inner, binding })
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

//! The transport between nodes: TCP or a simulated network, with optional TLS.

use crate::tls::ClusterTls;
use async_trait::async_trait;
use std::fmt::{Debug, Formatter};
use std::io::Result;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A connected socket of any kind.
pub type Socket = Box<dyn Duplex>;

/// Makes sockets.
#[async_trait]
pub trait SocketFactory: Send + Sync + 'static {
    /// Connects to a host and port.
    async fn connect(&self, address: &str) -> Result<Socket>;

    /// Listens at an address.
    async fn listen(&self, address: &str) -> Result<Box<dyn SocketListener>>;
}

/// Accepts connections.
#[async_trait]
pub trait SocketListener: Send + Sync + 'static {
    /// The next connection and its remote address. Cancel-safe.
    async fn accept(&self) -> Result<(Socket, SocketAddr)>;

    /// The bound address.
    fn address(&self) -> Result<SocketAddr>;
}

struct TcpSockets;

#[async_trait]
impl SocketFactory for TcpSockets {
    async fn connect(&self, address: &str) -> Result<Socket> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }

    async fn listen(&self, address: &str) -> Result<Box<dyn SocketListener>> {
        Ok(Box::new(TcpListener::bind(address).await?))
    }
}

#[async_trait]
impl SocketListener for TcpListener {
    async fn accept(&self) -> Result<(Socket, SocketAddr)> {
        let (socket, from) = TcpListener::accept(self).await?;
        // If the socket is already broken, the first read reports it.
        let _ = socket.set_nodelay(true);
        Ok((Box::new(socket), from))
    }

    fn address(&self) -> Result<SocketAddr> {
        self.local_addr()
    }
}

/// How nodes reach each other. Cheap to clone.
#[derive(Clone)]
pub struct RpcTransport {
    pub(crate) network: Arc<dyn SocketFactory>,
    pub(crate) tls: Option<ClusterTls>,
}

impl RpcTransport {
    /// Over TCP. Without `tls`, peers are not authenticated.
    pub fn tcp(tls: Option<ClusterTls>) -> Self {
        RpcTransport { network: Arc::new(TcpSockets), tls }
    }

    /// Over another network, without TLS.
    pub fn over(network: Arc<dyn SocketFactory>) -> Self {
        RpcTransport { network, tls: None }
    }
}

impl Debug for RpcTransport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.tls.is_some() { "Transport(TLS)" } else { "Transport" })
    }
}

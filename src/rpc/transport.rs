//! The transport between nodes: TCP or a simulated network, with optional TLS.

use crate::tls::ClusterTls;
use async_trait::async_trait;
use std::fmt::{Debug, Formatter};
use std::io::Result;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Unless [`RpcTransport::with_node_timeout`] sets another.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(2);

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
    pub(crate) node_timeout: Duration,
}

impl RpcTransport {
    /// Over TCP. Without `tls`, peers are not authenticated.
    pub fn tcp(tls: Option<ClusterTls>) -> Self {
        RpcTransport { network: Arc::new(TcpSockets), tls, node_timeout: NODE_TIMEOUT }
    }

    /// Over another network, without TLS.
    pub fn over(network: Arc<dyn SocketFactory>) -> Self {
        RpcTransport { network, tls: None, node_timeout: NODE_TIMEOUT }
    }

    /// Sets the silence after which a peer counts as lost.
    pub fn with_node_timeout(self, node_timeout: Duration) -> Self {
        RpcTransport { node_timeout, ..self }
    }

    pub fn node_timeout(&self) -> Duration {
        self.node_timeout
    }
}

impl Debug for RpcTransport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.tls.is_some() { "Transport(TLS)" } else { "Transport" })
    }
}

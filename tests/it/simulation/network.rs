//! The simulated network in the place of TCP.

use async_trait::async_trait;
use eddyline_rpc::transport::{Socket, SocketFactory, SocketListener};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::mpsc;
use turmoil::net::{TcpListener, TcpStream};

pub struct SimulatedTcp;

struct SimulatedListener(TcpListener);

#[async_trait]
impl SocketFactory for SimulatedTcp {
    async fn connect(&self, address: &str) -> Result<Socket> {
        Ok(Box::new(TcpStream::connect(address).await?))
    }

    async fn listen(&self, address: &str) -> Result<Box<dyn SocketListener>> {
        Ok(Box::new(SimulatedListener(TcpListener::bind(address).await?)))
    }
}

#[async_trait]
impl SocketListener for SimulatedListener {
    async fn accept(&self) -> Result<(Socket, SocketAddr)> {
        let (socket, from) = self.0.accept().await?;
        Ok((Box::new(socket), from))
    }

    fn address(&self) -> Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A network of in-memory pipes, for worlds that run in one runtime. A node listens at its own
/// address, whatever it binds to.
pub struct PipeNetwork {
    pub own: String,
    pub listeners: PipeListeners,
}

pub type PipeListeners = Arc<parking_lot::Mutex<BTreeMap<String, mpsc::UnboundedSender<Socket>>>>;

struct PipeListener(tokio::sync::Mutex<mpsc::UnboundedReceiver<Socket>>);

#[async_trait]
impl SocketFactory for PipeNetwork {
    async fn connect(&self, address: &str) -> Result<Socket> {
        let (near, far) = tokio::io::duplex(1 << 16);
        self.listeners
            .lock()
            .get(address)
            .and_then(|listener| listener.send(Box::new(far)).ok())
            .ok_or(ErrorKind::ConnectionRefused)?;
        Ok(Box::new(near))
    }

    async fn listen(&self, _: &str) -> Result<Box<dyn SocketListener>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listeners.lock().insert(self.own.clone(), sender);
        Ok(Box::new(PipeListener(receiver.into())))
    }
}

#[async_trait]
impl SocketListener for PipeListener {
    async fn accept(&self) -> Result<(Socket, SocketAddr)> {
        Ok((self.0.lock().await.recv().await.ok_or(ErrorKind::BrokenPipe)?, self.address()?))
    }

    fn address(&self) -> Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 0).into())
    }
}

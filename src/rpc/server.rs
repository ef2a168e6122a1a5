//! Accepts connections of other nodes.

use crate::connection::{RpcConnection, RpcHandler};
use crate::handshake::{HANDSHAKE_TIMEOUT, LocalEndpoint};
use crate::transport::{Socket, SocketListener};
use eddyline_env::{clock, spawn};
use eddyline_types::{Error, Result};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// Includes connections that are still in the handshake.
pub const MAX_CONNECTIONS: usize = 256;

/// A listening server. Dropping it stops accepting and ends its connections.
pub struct RpcServer {
    address: SocketAddr,
    stop: watch::Sender<bool>,
}

impl RpcServer {
    /// Listens and serves with `handler`.
    pub async fn start(
        address: &str,
        own: impl Into<LocalEndpoint>,
        handler: Arc<dyn RpcHandler>,
    ) -> Result<Self> {
        let failed =
            |e: std::io::Error| Error::unavailable(format!("cannot listen on {address}: {e}"));
        let own: LocalEndpoint = own.into();
        let listener = own.transport.network.listen(address).await.map_err(failed)?;
        let bound = listener.address().map_err(failed)?;
        let (stop, stopped) = watch::channel(false);
        spawn::task("rpc-server", accept_loop(listener, own, handler, stopped));
        Ok(RpcServer { address: bound, stop })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

async fn accept_loop(
    listener: Box<dyn SocketListener>,
    own: LocalEndpoint,
    handler: Arc<dyn RpcHandler>,
    mut stopped: watch::Receiver<bool>,
) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.wait_for(|s| *s) => return,
        };
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually out of file descriptors: back off.
                tracing::warn!(%error, "cannot accept a node's connection");
                clock::sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        let (own, handler, mut stopped) = (own.clone(), handler.clone(), stopped.clone());
        spawn::task("rpc-accept", async move {
            let _slot = slot;
            match start(socket, &own, handler).await {
                Ok(connection) => {
                    tokio::select! {
                        error = connection.wait_ended() => tracing::debug!(%from, %error, "a node's connection ended"),
                        _ = stopped.wait_for(|s| *s) => connection.close(),
                    }
                }
                Err(error) => tracing::warn!(%from, %error, "a connection was refused"),
            }
        });
    }
}

async fn start(
    socket: Socket,
    own: &LocalEndpoint,
    handler: Arc<dyn RpcHandler>,
) -> Result<RpcConnection> {
    let Some(tls) = &own.transport.tls else {
        return RpcConnection::start(socket, own, false, handler).await;
    };
    let secured = clock::timeout(HANDSHAKE_TIMEOUT, tls.accept(socket)).await;
    let secured = secured.unwrap_or_else(|| Err(Error::unavailable("no TLS handshake in time")))?;
    RpcConnection::start(secured, own, false, handler).await
}

//! A client for one node: connects on demand, reuses the connection, and reconnects after a
//! failure.

use crate::connection::{RpcConnection, RpcHandler};
use crate::handshake::{HANDSHAKE_TIMEOUT, LocalEndpoint};
use bytes::Bytes;
use eddyline_env::{clock, spawn};
use eddyline_types::{Error, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Longest wait for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Cheap to clone. Clones share the connection, which closes when the last one is dropped.
#[derive(Clone)]
pub struct RpcPeer {
    inner: Arc<PeerInner>,
}

struct PeerInner {
    address: String,
    own: LocalEndpoint,
    handler: Arc<dyn RpcHandler>,
    connection: Arc<Mutex<Option<OwnedConnection>>>,
}

/// Heartbeats would keep an unused connection open, and a server accepts only a limited number.
struct OwnedConnection(RpcConnection);

impl Drop for OwnedConnection {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl PeerInner {
    fn unreachable(&self, why: &dyn std::fmt::Display) -> Error {
        Error::unavailable(format!("cannot connect to node at {}: {why}", self.address))
    }

    async fn connect(&self) -> Result<RpcConnection> {
        let transport = &self.own.transport;
        let handler = self.handler.clone();
        let socket = clock::timeout(CONNECT_TIMEOUT, transport.network.connect(&self.address))
            .await
            .ok_or_else(|| self.unreachable(&"timed out"))?
            .map_err(|e| self.unreachable(&e))?;
        let Some(tls) = &transport.tls else {
            return RpcConnection::start(socket, &self.own, true, handler).await;
        };
        let secured = clock::timeout(HANDSHAKE_TIMEOUT, tls.connect(&self.address, socket)).await;
        RpcConnection::start(
            secured.unwrap_or_else(|| Err(self.unreachable(&"no TLS handshake in time")))?,
            &self.own,
            true,
            handler,
        )
        .await
    }
}

impl RpcPeer {
    /// Does not connect yet. `handler` serves the peer's calls on this connection.
    pub fn new(
        address: impl Into<String>,
        own: impl Into<LocalEndpoint>,
        handler: Arc<dyn RpcHandler>,
    ) -> Self {
        RpcPeer {
            inner: Arc::new(PeerInner {
                address: address.into(),
                own: own.into(),
                handler,
                connection: Arc::default(),
            }),
        }
    }

    /// The connection, made if there is none. At most one attempt is under way; others wait for it.
    pub async fn connection(&self) -> Result<RpcConnection> {
        let mut slot = self.inner.connection.clone().lock_owned().await;
        if let Some(OwnedConnection(connection)) =
            slot.as_ref().filter(|owned| owned.0.ended().is_none())
        {
            return Ok(connection.clone());
        }
        // The attempt outlives its caller, whose timeout may be shorter than a handshake.
        let inner = self.inner.clone();
        let attempt = spawn::task("rpc-connect", async move {
            inner
                .connect()
                .await
                .inspect(|connection| *slot = Some(OwnedConnection(connection.clone())))
        });
        attempt.await.map_err(|e| self.inner.unreachable(&e))?
    }

    /// Makes a call. After a timeout the connection stays open: its heartbeats detect a dead node.
    pub async fn call(&self, method: u32, payload: Bytes, wait: Duration) -> Result<Bytes> {
        let started = clock::now();
        let connection = clock::timeout(wait, self.connection()).await.unwrap_or_else(|| {
            Err(Error::unavailable(format!(
                "node at {} cannot be reached in time",
                self.inner.address
            )))
        })?;
        connection.call(method, payload, wait.saturating_sub(started.elapsed())).await
    }

    pub fn address(&self) -> &str {
        &self.inner.address
    }
}

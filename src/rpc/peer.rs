//! A client for one node: connects on demand, reuses the connection, and reconnects after a failure.

use crate::connection::{RpcConnection, RpcHandler};
use crate::handshake::{HANDSHAKE_TIMEOUT, LocalEndpoint};
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Longest wait for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct RpcPeer {
    inner: Arc<PeerInner>,
}

struct PeerInner {
    address: String,
    own: LocalEndpoint,
    handler: Arc<dyn RpcHandler>,
    connection: Mutex<Option<RpcConnection>>,
}

impl RpcPeer {
    /// Does not connect yet. `handler` serves the peer's calls on this connection.
    pub fn new(address: impl Into<String>, own: impl Into<LocalEndpoint>, handler: Arc<dyn RpcHandler>) -> Self {
        RpcPeer { inner: Arc::new(PeerInner { address: address.into(), own: own.into(), handler, connection: Mutex::new(None) }) }
    }

    /// The connection, made if there is none. At most one attempt is under way; others wait for it.
    pub async fn connection(&self) -> Result<RpcConnection> {
        let mut slot = self.inner.connection.lock().await;
        if let Some(connection) = slot.as_ref().filter(|c| c.ended().is_none()) {
            return Ok(connection.clone());
        }
        let away = |why: &dyn std::fmt::Display| Error::unavailable(format!("cannot connect to node at {}: {why}", self.inner.address));
        let (LocalEndpoint { hello, transport }, handler) = (&self.inner.own, self.inner.handler.clone());
        let socket = clock::timeout(CONNECT_TIMEOUT, transport.network.connect(&self.inner.address))
            .await
            .ok_or_else(|| away(&"timed out"))?
            .map_err(|e| away(&e))?;
        let connection = match &transport.tls {
            None => RpcConnection::start(socket, hello, true, handler).await?,
            Some(tls) => {
                let secured = clock::timeout(HANDSHAKE_TIMEOUT, tls.connect(&self.inner.address, socket)).await;
                RpcConnection::start(secured.unwrap_or_else(|| Err(away(&"no TLS handshake in time")))?, hello, true, handler).await?
            }
        };
        *slot = Some(connection.clone());
        Ok(connection)
    }

    /// Makes a call. A timeout closes the connection, so that the next call reconnects.
    pub async fn call(&self, method: u32, payload: Bytes, wait: Duration) -> Result<Bytes> {
        let started = clock::now();
        let connection = clock::timeout(wait, self.connection())
            .await
            .unwrap_or_else(|| Err(Error::unavailable(format!("node at {} cannot be reached in time", self.inner.address))))?;
        let result = connection.call(method, payload, wait.saturating_sub(started.elapsed())).await;
        if result.as_ref().is_err_and(|e| e.kind() == ErrorKind::Unavailable) && started.elapsed() >= wait {
            connection.close();
        }
        result
    }

    pub fn address(&self) -> &str {
        &self.inner.address
    }
}

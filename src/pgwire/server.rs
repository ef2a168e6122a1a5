//! Accepts connections up to a limit, and closes them at shutdown.

use crate::connection;
use crate::session::SessionFactory;
use eddyline_env::{clock, spawn};
use eddyline_session::Frontend;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

/// Connections allowed above the session limit, for start-up and cancel requests.
const SPARE_CONNECTIONS: usize = 64;
/// How long connections may take to end at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Wait after a failed accept (out of file descriptors, mostly).
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A listening server.
pub struct PgwireServer {
    address: SocketAddr,
    task: spawn::JoinHandle<()>,
}

impl PgwireServer {
    /// Where it listens, with the port that was chosen if 0 was asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until the shutdown is complete.
    pub async fn join(self) {
        let _ = self.task.await;
    }
}

/// Listens on an address (`127.0.0.1:4566`) and serves Postgres clients until `shutdown` completes;
/// then idle clients are told (57P01), statements end, and after some seconds the rest is cut off.
/// Error: the address cannot be listened on.
pub fn serve<'a>(
    address: &'a str,
    frontend: Frontend,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'a, Result<PgwireServer>> {
    Box::pin(serve_sessions(address, frontend, shutdown))
}

pub(crate) async fn serve_sessions<E: SessionFactory>(
    address: &str,
    engine: E,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<PgwireServer> {
    let listener = TcpListener::bind(address).await.and_then(|l| Ok((l.local_addr()?, l)));
    let (address, listener) = listener.map_err(|e| {
        Error::new(
            ErrorKind::Unavailable,
            SqlState::IO_ERROR,
            format!("cannot listen on {address} for Postgres clients: {e}"),
        )
        .with_hint("Is another server running? Choose another address with --pg-listen.")
    })?;
    let task = spawn::task("pgwire accept", accept(listener, engine, shutdown));
    Ok(PgwireServer { address, task })
}

async fn accept<E: SessionFactory>(
    listener: TcpListener,
    engine: E,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let (stop, stopped) = watch::channel(false);
    let capacity = engine.max_sessions() + SPARE_CONNECTIONS;
    let room = Arc::new(Semaphore::new(capacity));
    tokio::pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                clock::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        metrics::counter!("eddyline_connections_total", "protocol" => "pg").increment(1);
        let Ok(permit) = room.clone().try_acquire_owned() else {
            metrics::counter!("eddyline_connections_refused_total", "protocol" => "pg")
                .increment(1);
            connection::refuse(stream).await;
            continue;
        };
        let (engine, stopped) = (engine.clone(), stopped.clone());
        spawn::task("pgwire connection", async move {
            let open = ConnectionGauge::new();
            connection::serve(stream, peer, engine, stopped).await;
            drop((open, permit));
        });
    }
    drop(listener);
    engine.shutdown();
    let _ = stop.send(true);
    // All permits back: all connections have ended.
    if clock::timeout(SHUTDOWN_TIMEOUT, room.acquire_many(capacity as u32)).await.is_none() {
        tracing::warn!("shutdown timeout reached; closing remaining Postgres connections");
    }
}

/// Counts an open connection until dropped.
struct ConnectionGauge;

impl ConnectionGauge {
    fn new() -> Self {
        metrics::gauge!("eddyline_connections", "protocol" => "pg").increment(1.0);
        ConnectionGauge
    }
}

impl Drop for ConnectionGauge {
    fn drop(&mut self) {
        metrics::gauge!("eddyline_connections", "protocol" => "pg").decrement(1.0);
    }
}

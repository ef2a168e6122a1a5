//! The server: its own threads, its limits, how it starts and stops.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::{auth, origin, routes};
use actix_web::dev::ServerHandle;
use actix_web::{App as WebApp, HttpServer, middleware, web};
use eddyline_env::{clock, spawn};
use eddyline_session::Frontend;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;
use tokio::sync::oneshot;

/// Grace period for open requests at shutdown.
const STOP_SECONDS: u64 = 5;

/// Limits and allowed hosts of the HTTP server.
#[derive(Clone, Debug)]
pub struct HttpServerOptions {
    /// Maximum concurrent requests. Further ones wait for `admission_wait` and then fail
    /// with 53300.
    pub max_requests: usize,
    /// How long a request waits for admission.
    pub admission_wait: Duration,
    /// Maximum connections for each of the two workers.
    pub max_connections: usize,
    /// Maximum time to the first response byte.
    pub deadline: Duration,
    /// Maximum size of a request body.
    pub max_body_bytes: usize,
    /// Public host names that are accepted in `TaskHost`.
    pub hosts: Vec<String>,
    /// Allowed CORS origins, such as `https://app.example.com`.
    pub origins: Vec<String>,
    /// Maximum size of a JSON response, which is buffered. Other formats are streamed.
    pub max_json_bytes: usize,
}

impl Default for HttpServerOptions {
    fn default() -> Self {
        HttpServerOptions {
            max_requests: 256,
            admission_wait: Duration::from_secs(5),
            max_connections: 2000,
            deadline: Duration::from_secs(120),
            max_body_bytes: 64 << 20,
            max_json_bytes: 64 << 20,
            hosts: Vec::new(),
            origins: Vec::new(),
        }
    }
}

/// A running server.
pub struct RestServer {
    address: SocketAddr,
    handle: ServerHandle,
    ended: oneshot::Receiver<()>,
}

/// Starts a server with the usual limits. `hosts` and `origins`: see [`HttpServerOptions`]. Errors
/// name the address.
pub async fn serve(
    address: SocketAddr,
    frontend: Frontend,
    hosts: &[String],
    origins: &[String],
) -> Result<RestServer> {
    serve_with(
        address,
        frontend,
        HttpServerOptions {
            hosts: hosts.to_vec(),
            origins: origins.to_vec(),
            ..HttpServerOptions::default()
        },
    )
    .await
}

/// Starts a server on threads of its own.
pub async fn serve_with(
    address: SocketAddr,
    frontend: Frontend,
    options: HttpServerOptions,
) -> Result<RestServer> {
    let failed = |e: std::io::Error| {
        Error::new(
            ErrorKind::User,
            SqlState::IO_ERROR,
            format!("cannot listen for HTTP on {address}: {e}"),
        )
        .with_hint("Choose another address with --http-listen.")
    };
    let listener = TcpListener::bind(address).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let (started, start) = oneshot::channel();
    let (ending, ended) = oneshot::channel();
    spawn::thread("eddyline-http", move || {
        actix_web::rt::System::new().block_on(async move {
            match listen(listener, frontend, options) {
                Ok(server) => {
                    // Fails only if the caller was cancelled.
                    let _ = started.send(Ok(server.handle()));
                    if let Err(error) = server.await {
                        tracing::error!(%error, "the HTTP server ended");
                    }
                }
                Err(e) => drop(started.send(Err(e))),
            }
        });
        let _ = ending.send(());
    })
    .map_err(failed)?;
    let handle = start
        .await
        .map_err(|_| Error::internal("the HTTP server's thread ended at its start"))?
        .map_err(failed)?;
    Ok(RestServer { address, handle, ended })
}

fn listen(
    listener: TcpListener,
    frontend: Frontend,
    options: HttpServerOptions,
) -> std::io::Result<actix_web::dev::Server> {
    let tls =
        frontend.tls().map(|tls| tls.http_config()).transpose().map_err(std::io::Error::other)?;
    let app = web::Data::new(HttpState::new(frontend, options.clone()));
    let factory = move || {
        WebApp::new()
            .app_data(app.clone())
            .app_data(web::PathConfig::default().error_handler(|e, _| {
                HttpError::bad_request(format!("the path cannot be read: {e}")).into()
            }))
            .wrap(middleware::from_fn(auth::guard))
            .wrap(middleware::from_fn(origin::guard))
            .wrap(middleware::Compress::default())
            .wrap(middleware::from_fn(routes::frame))
            .wrap(middleware::from_fn(routes::observe))
            .wrap(origin::headers())
            .configure(routes::configure)
            .default_service(web::to(routes::unknown))
    };
    let server = HttpServer::new(factory)
        .workers(2)
        .max_connections(options.max_connections)
        .client_request_timeout(Duration::from_secs(15))
        // Treat a half-closed connection as a disconnect.
        .h1_allow_half_closed(false)
        .keep_alive(Duration::from_secs(75))
        .shutdown_timeout(STOP_SECONDS)
        .disable_signals();
    let server = match tls {
        Some(config) => server.listen_rustls_0_23(listener, config)?,
        None => server.listen(listener)?,
    };
    Ok(server.run())
}

impl RestServer {
    /// The bound address, with the assigned port if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops listening, lets open requests finish for some seconds, and ends the threads.
    pub async fn stop(self) {
        let bound = Duration::from_secs(STOP_SECONDS + 2);
        if clock::timeout(bound, self.handle.stop(true)).await.is_none()
            || clock::timeout(bound, self.ended).await.is_none()
        {
            tracing::warn!("the HTTP server did not end in time");
        }
    }
}

//! Mutual TLS between nodes. Both certificates must be signed by the cluster's CA, and the server's
//! must match its address.

use crate::pem;
use crate::transport::Socket;
use eddyline_types::{Error, Result};
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ServerConfig};
use std::fmt::{Display, Formatter};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// A node's TLS server and client configuration. Cheap to clone.
#[derive(Clone)]
pub struct ClusterTls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl ClusterTls {
    /// Reads the node's certificate chain, its key and the trusted CA certificates from PEM files.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Self> {
        let (own, private) = (pem::certificates(certificate)?, pem::private_key(key)?);
        let roots = Arc::new(pem::authorities(authority)?);
        let provider = Arc::new(eddyline_env::crypto::provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|e| pem::unusable(authority, &e))?;
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|b| {
                b.with_client_cert_verifier(verifier)
                    .with_single_cert(own.clone(), private.clone_key())
            })
            .map_err(|e| pem::unusable(certificate, &e))?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|b| b.with_root_certificates(roots).with_client_auth_cert(own, private))
            .map_err(|e| pem::unusable(certificate, &e))?;
        Ok(ClusterTls {
            acceptor: TlsAcceptor::from(Arc::new(server)),
            connector: TlsConnector::from(Arc::new(client)),
        })
    }

    /// The server side of the handshake.
    pub(crate) async fn accept(&self, socket: Socket) -> Result<server::TlsStream<Socket>> {
        self.acceptor
            .accept(socket)
            .await
            .map_err(|e| Error::unavailable(format!("TLS with a node failed: {e}")))
    }

    /// The client side of the handshake; `address` is `host:port`.
    pub(crate) async fn connect(
        &self,
        address: &str,
        socket: Socket,
    ) -> Result<client::TlsStream<Socket>> {
        let failed = |e: &dyn Display| {
            Error::unavailable(format!("TLS with the node at {address} failed: {e}"))
        };
        let host =
            address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|e| failed(&e))?;
        self.connector.connect(name, socket).await.map_err(|e| failed(&e))
    }
}

impl std::fmt::Debug for ClusterTls {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

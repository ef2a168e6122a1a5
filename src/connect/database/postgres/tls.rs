//! TLS to a PostgreSQL server, with the checks of libpq's `sslmode`.

use crate::database::login::{DatabaseLogin, TlsMode};
use crate::options::invalid;
use eddyline_types::{Error, Result};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

#[derive(Debug)]
struct SslModeVerifier {
    mode: TlsMode,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for SslModeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.mode >= TlsMode::VerifyCa {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
            if self.mode == TlsMode::VerifyFull {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed(|| crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed(|| crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl SslModeVerifier {
    /// A signature from an unverified certificate proves nothing, and such certificates often have a version that rustls cannot parse.
    fn signed(
        &self,
        check: impl FnOnce() -> Result<HandshakeSignatureValid, rustls::Error>,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.mode >= TlsMode::VerifyCa { check() } else { Ok(HandshakeSignatureValid::assertion()) }
    }
}

fn roots(login: &DatabaseLogin) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    match login.root_certificates()? {
        Some(pem) => {
            let (added, _) = roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
            if added == 0 {
                return Err(invalid("ssl.root.cert", "...", "certificates in PEM"));
            }
        }
        None if login.tls >= TlsMode::VerifyCa => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
        None => {}
    }
    Ok(roots)
}

/// The handshake, after the server has agreed to it.
pub(super) async fn start(login: &DatabaseLogin, socket: TcpStream) -> Result<TlsStream<TcpStream>> {
    let provider = Arc::new(crypto::ring::default_provider());
    let verifier = SslModeVerifier { mode: login.tls, roots: roots(login)?, algorithms: provider.signature_verification_algorithms };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(|e| Error::internal(e.to_string()))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match login.identity()? {
        Some([chain, key]) => {
            let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| invalid("ssl.key", "...", "an unencrypted private key in PEM"))?;
            let config = builder.with_client_auth_cert(CertificateDer::pem_slice_iter(&chain).flatten().collect(), key);
            config.map_err(|e| invalid("ssl.cert", "...", &format!("an X.509 version 3 certificate for the key ({e})")))?
        }
        None => builder.with_no_client_auth(),
    };
    let name = ServerName::try_from(login.host.clone()).map_err(|e| login.unreachable(e))?;
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket).await.map_err(|e| login.unreachable(format_args!("TLS: {e}")))
}

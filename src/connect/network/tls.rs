//! TLS for connectors: certificates from options, and the checks of libpq's `sslmode`.

use crate::options::{OptionReader, invalid, refused};
use eddyline_types::{Error, Result, SqlState};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

/// Several times the bundle of all public authorities.
const MAX_PEM_BYTES: u64 = 4 << 20;
const PEM_START: &str = "-----BEGIN";

/// As libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyFull,
}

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
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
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
        self.signed(|| {
            crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed(|| {
            crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl SslModeVerifier {
    /// A signature from an unverified certificate proves nothing, and such certificates often have
    /// a version that rustls cannot parse.
    fn signed(
        &self,
        check: impl FnOnce() -> Result<HandshakeSignatureValid, rustls::Error>,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.mode >= TlsMode::VerifyCa {
            check()
        } else {
            Ok(HandshakeSignatureValid::assertion())
        }
    }
}

/// `ssl.root.cert`, `ssl.cert` and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsCertificates {
    /// PEM text, or the path of a PEM file.
    pub root_certificates: Option<String>,
    /// The client certificate and its key, in the same forms.
    pub identity: Option<[String; 2]>,
}

impl TlsCertificates {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let identity = match (
            options.text("ssl.cert"),
            options.text("ssl.key"),
            options.text("ssl.key.location"),
        ) {
            (None, None, None) => None,
            (Some(chain), ..) if chain.contains("PRIVATE KEY") => {
                return Err(invalid(
                    "ssl.cert",
                    "...",
                    "only certificates; the key belongs in ssl.key",
                ));
            }
            (_, Some(key), _) if !key.contains(PEM_START) => {
                return Err(invalid("ssl.key", "...", "PEM text; ssl.key.location takes a path"));
            }
            (Some(certificate), Some(key), None) | (Some(certificate), None, Some(key)) => {
                Some([certificate, key].map(str::to_owned))
            }
            _ => {
                return Err(Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "a client certificate needs ssl.cert, and either ssl.key or ssl.key.location",
                ));
            }
        };
        Ok(TlsCertificates {
            root_certificates: options.text("ssl.root.cert").map(str::to_owned),
            identity,
        })
    }

    /// For a server whose URL says whether it has TLS.
    pub fn parse_for(options: &mut OptionReader<'_>, has_tls: bool) -> Result<Self> {
        let certificates =
            Some(Self::parse(options)?).filter(|given| has_tls || *given == Self::default());
        certificates.ok_or_else(|| refused("options \"ssl.*\" need a URL with TLS"))
    }

    /// The trusted certificate authorities as PEM; `None` means the public ones.
    pub fn root_certificates(&self) -> Result<Option<Vec<u8>>> {
        self.root_certificates.as_ref().map(|given| read_pem("ssl.root.cert", given)).transpose()
    }

    /// The client certificate chain and its private key, as PEM.
    pub fn identity(&self) -> Result<Option<[Vec<u8>; 2]>> {
        let Some([chain, key]) = &self.identity else { return Ok(None) };
        let [chain, key] = [read_pem("ssl.cert", chain)?, read_pem("ssl.key.location", key)?];
        // The errors of the libraries may quote the key.
        PrivateKeyDer::from_pem_slice(&key).map_err(|_| {
            invalid("ssl.key", "...", "an unencrypted private key in PEM, with its line breaks")
        })?;
        let is_valid = CertificateDer::from_pem_slice(&chain)
            .is_ok_and(|first| ParsedCertificate::try_from(&first).is_ok());
        if is_valid {
            Ok(Some([chain, key]))
        } else {
            Err(invalid("ssl.cert", "...", "an X.509 version 3 certificate in PEM"))
        }
    }

    fn roots(&self, mode: TlsMode) -> Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        match self.root_certificates()? {
            Some(pem) => {
                let (added, _) =
                    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
                if added == 0 {
                    return Err(invalid("ssl.root.cert", "...", "certificates in PEM"));
                }
            }
            None if mode >= TlsMode::VerifyCa => drop(
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
            ),
            None => {}
        }
        Ok(roots)
    }

    pub fn config(&self, mode: TlsMode) -> Result<ClientConfig> {
        let provider = Arc::new(eddyline_env::crypto::provider());
        let verifier = SslModeVerifier {
            mode,
            roots: self.roots(mode)?,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| Error::internal(e.to_string()))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let Some([chain, key]) = self.identity()? else { return Ok(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| invalid("ssl.key", "...", "an unencrypted private key in PEM"))?;
        let config = builder
            .with_client_auth_cert(CertificateDer::pem_slice_iter(&chain).flatten().collect(), key);
        config.map_err(|e| {
            invalid("ssl.cert", "...", &format!("an X.509 version 3 certificate for the key ({e})"))
        })
    }

    /// Starts TLS on a socket, unless the mode disables it.
    pub async fn secure(
        &self,
        mode: TlsMode,
        host: &str,
        socket: TcpStream,
    ) -> io::Result<Box<dyn ClientSocket>> {
        socket.set_nodelay(true)?;
        if mode == TlsMode::Disabled {
            return Ok(Box::new(socket));
        }
        let config =
            self.config(mode).map_err(|error| io::Error::other(crate::with_hint(&error)))?;
        Ok(Box::new(handshake(config, host, socket).await?))
    }
}

/// PEM text without the indentation that it has in a statement, and without what precedes it.
pub(crate) fn pem_text(given: &str) -> Option<String> {
    Some(given[given.find(PEM_START)?..].lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn read_pem(option: &str, given: &str) -> Result<Vec<u8>> {
    if let Some(text) = pem_text(given) {
        return Ok(text.into());
    }
    let is_small_file =
        std::fs::metadata(given).is_ok_and(|file| file.is_file() && file.len() <= MAX_PEM_BYTES);
    let pem = is_small_file.then(|| std::fs::read(given).ok()).flatten();
    // A byte order mark may precede the first line.
    let pem = pem
        .and_then(|mut pem| Some(pem.split_off(memchr::memmem::find(&pem, PEM_START.as_bytes())?)));
    pem.ok_or_else(|| {
        invalid(option, given, "PEM text, or the path of a readable PEM file in UTF-8")
    })
}

/// A connection with or without TLS.
pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> ClientSocket for T {}

pub(crate) async fn handshake(
    config: ClientConfig,
    host: &str,
    socket: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await
        .map_err(|e| io::Error::other(format!("TLS: {e}")))
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host_of(url: &reqwest::Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

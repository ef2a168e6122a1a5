//! TLS for client connections. The certificate is reloaded when its files change; open connections
//! are unaffected.

use eddyline_env::clock;
use eddyline_rpc::pem;
use eddyline_types::Result;
use parking_lot::Mutex;
use ring::digest;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::fmt::{Debug, Formatter};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Minimum time between checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The ALPN protocol of direct TLS connections.
const POSTGRES_ALPN: &[u8] = b"postgresql";

/// PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTls {
    /// The server's certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// CA certificates for verifying clients; `None` if client certificates are not required.
    pub authority: Option<PathBuf>,
}

/// The server's certificate, with automatic reloading.
pub struct ServerTls {
    files: ClientTls,
    current: Mutex<CurrentCertificate>,
}

struct CurrentCertificate {
    identity: Arc<TlsIdentity>,
    looked: clock::Instant,
    changed: ModificationTimes,
}

type ModificationTimes = [Option<SystemTime>; 2];

/// A certificate, ready for use.
pub struct TlsIdentity {
    /// For the Postgres wire.
    pub config: Arc<ServerConfig>,
    /// The certificate hash for channel binding (`tls-server-end-point`); `None` for an unsupported
    /// signature algorithm.
    pub end_point: Option<Vec<u8>>,
    certified: Arc<CertifiedKey>,
}

impl ServerTls {
    /// Reads the files.
    pub fn load(files: ClientTls) -> Result<Arc<Self>> {
        let changed = written(&files);
        let current = CurrentCertificate {
            identity: Arc::new(identity(&files)?),
            looked: clock::now(),
            changed,
        };
        Ok(Arc::new(ServerTls { files, current: Mutex::new(current) }))
    }

    /// Whether TLS is mandatory, which it is with client certificates.
    pub fn is_required(&self) -> bool {
        self.files.authority.is_some()
    }

    /// The current certificate.
    pub fn identity(&self) -> Arc<TlsIdentity> {
        let mut current = self.current.lock();
        if current.looked.elapsed() >= RELOAD_INTERVAL {
            current.looked = clock::now();
            let changed = written(&self.files);
            if changed != current.changed {
                // If only one of the two files was replaced yet, the next check retries.
                match identity(&self.files) {
                    Ok(identity) => {
                        tracing::info!(certificate = %self.files.certificate.display(), "reloaded TLS certificate");
                        (current.identity, current.changed) = (Arc::new(identity), changed);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "could not reload TLS certificate; keeping the old one")
                    }
                }
            }
        }
        current.identity.clone()
    }

    /// For HTTP.
    pub fn http_config(self: &Arc<Self>) -> Result<ServerConfig> {
        config(&self.files, Arc::new(ReloadingCertResolver(self.clone())))
    }
}

fn written(files: &ClientTls) -> ModificationTimes {
    [&files.certificate, &files.key]
        .map(|file| std::fs::metadata(file).and_then(|m| m.modified()).ok())
}

fn identity(files: &ClientTls) -> Result<TlsIdentity> {
    let chain = pem::certificates(&files.certificate)?;
    let end_point = chain.first().and_then(|certificate| end_point(certificate));
    let provider = eddyline_env::crypto::provider();
    let certified = CertifiedKey::from_der(chain, pem::private_key(&files.key)?, &provider);
    let certified = Arc::new(certified.map_err(|e| pem::unusable(&files.certificate, &e))?);
    let mut config = config(files, Arc::new(SingleCertAndKey::from(certified.clone())))?;
    config.alpn_protocols = vec![POSTGRES_ALPN.to_vec()];
    Ok(TlsIdentity { config: Arc::new(config), end_point, certified })
}

fn config(files: &ClientTls, certificate: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig> {
    let provider = Arc::new(eddyline_env::crypto::provider());
    let failed = |e: rustls::Error| pem::unusable(&files.certificate, &e);
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(failed)?;
    let builder = match &files.authority {
        None => builder.with_no_client_auth(),
        Some(file) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(
                Arc::new(pem::authorities(file)?),
                provider,
            )
            .build();
            builder.with_client_cert_verifier(verifier.map_err(|e| pem::unusable(file, &e))?)
        }
    };
    Ok(builder.with_cert_resolver(certificate))
}

/// Splits DER (X.690) into the first value's contents and the remaining bytes.
fn parts(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.get(1..)?.split_first()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(*length), rest),
        long => {
            let (digits, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
            (
                digits.iter().try_fold(0usize, |sum, digit| {
                    Some(sum.checked_mul(256)? + usize::from(*digit))
                })?,
                rest,
            )
        }
    };
    rest.split_at_checked(length)
}

/// The object identifier of how a certificate is signed: `SEQUENCE { certificate, SEQUENCE {
/// algorithm, ... }, signature }`.
fn signed_with(certificate: &[u8]) -> Option<&[u8]> {
    let (fields, _) = parts(certificate)?;
    let (_, behind) = parts(fields)?;
    let (algorithm, _) = parts(behind)?;
    Some(parts(algorithm)?.0)
}

/// Object identifiers of ECDSA (1.2.840.10045.4) and RSA (1.2.840.113549.1.1), up to the number of
/// the hash.
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];

/// `tls-server-end-point` (RFC 5929) of a certificate (DER): hashed as it was for its signature,
/// but with SHA-256 at least.
pub fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let algorithm = signed_with(certificate)?;
    let hash = match (algorithm.strip_prefix(ECDSA), algorithm.strip_prefix(RSA)) {
        // With SHA-1 and SHA-256; with MD5, SHA-1 and SHA-256.
        (Some([1] | [3, 2]), _) | (_, Some([4 | 5 | 11])) => &digest::SHA256,
        (Some([3, 3]), _) | (_, Some([12])) => &digest::SHA384,
        (Some([3, 4]), _) | (_, Some([13])) => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

/// Resolves the current certificate for each new connection.
struct ReloadingCertResolver(Arc<ServerTls>);

impl Debug for ReloadingCertResolver {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str("Newest")
    }
}

impl ResolvesServerCert for ReloadingCertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.identity().certified.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_hashed_as_they_are_signed() {
        let signed = |algorithm: &[u8]| {
            let value = |tag: u8, inner: &[u8]| [&[tag, 0x81, inner.len() as u8], inner].concat();
            value(
                0x30,
                &[value(0x30, &[7; 130]), value(0x30, &value(6, algorithm)), value(3, &[0])]
                    .concat(),
            )
        };
        for (algorithm, length) in [
            ([ECDSA, &[3, 2]].concat(), 32),
            ([ECDSA, &[3, 3]].concat(), 48),
            ([RSA, &[5]].concat(), 32),
            ([RSA, &[13]].concat(), 64),
        ] {
            assert_eq!(
                end_point(&signed(&algorithm)).map(|hash| hash.len()),
                Some(length),
                "{algorithm:?}"
            );
        }
        assert_eq!(end_point(&signed(&[0x2b, 0x65, 0x70])), None, "Ed25519 has a hash of its own");
        for wrong in [
            &[][..],
            &[0x30],
            &[0x30, 0x84, 255, 255, 255, 255],
            &[0x30, 0xff, 1],
            &[0x30, 2, 0x30, 9],
        ] {
            assert_eq!(end_point(wrong), None);
        }
    }
}

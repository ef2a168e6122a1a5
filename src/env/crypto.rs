//! The cryptography of every TLS connection.

use rustls::crypto::CryptoProvider;

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc is a large C build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

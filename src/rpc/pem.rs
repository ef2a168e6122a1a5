//! Certificates and keys from PEM files, with errors that name the file.

use eddyline_types::{Error, Result, SqlState};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt::Display;
use std::path::Path;

const CONFIG_FILE_ERROR: SqlState = SqlState("F0000");

/// Reads a certificate chain, leaf first.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect::<std::result::Result<Vec<_>, _>>);
    let found = read.map_err(|e| unusable(file, &e))?;
    if found.is_empty() { Err(unusable(file, &"it holds no certificate")) } else { Ok(found) }
}

pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_file(file).map_err(|e| unusable(file, &e))
}

/// Reads trusted CA certificates.
pub fn authorities(file: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for root in certificates(file)? {
        roots.add(root).map_err(|e| unusable(file, &e))?;
    }
    Ok(roots)
}

/// The error for a file that TLS cannot use.
pub fn unusable(file: &Path, why: &dyn Display) -> Error {
    Error::user(CONFIG_FILE_ERROR, format!("{} cannot be used for TLS: {why}", file.display()))
}

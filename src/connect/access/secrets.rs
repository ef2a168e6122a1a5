//! Secrets are encrypted at rest and decrypted only to connect.
//!
//! AES-256-GCM, with the key in an owner-readable file in the data directory. The stored form is a
//! random nonce and the ciphertext.

use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::{SecretDef, secret_name};
use eddyline_types::{Error, Result, SqlState};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const KEY_BYTES: usize = 32;

/// Encrypts and decrypts secrets.
pub struct SecretVault {
    key: LessSafeKey,
    signing: hmac::Key,
}

fn failed(what: &str) -> Error {
    Error::internal(format!("{what} failed"))
}

fn random(bytes: &mut [u8]) -> Result<()> {
    SystemRandom::new().fill(bytes).map_err(|_| failed("reading random numbers"))
}

impl SecretVault {
    /// Uses a random key that is not persisted.
    pub fn temporary() -> Result<Self> {
        Self::of_key(&Self::new_key()?)
    }

    fn new_key() -> Result<Vec<u8>> {
        let mut key = vec![0; KEY_BYTES];
        random(&mut key)?;
        Ok(key)
    }

    /// Uses the given key.
    pub fn of_key(key: &[u8]) -> Result<Self> {
        let sealing = UnboundKey::new(&AES_256_GCM, key).map_err(|_| {
            Error::corruption("the encryption key for secrets must be 32 bytes long")
        })?;
        // Each purpose has a key of its own.
        let signing = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"signing");
        Ok(SecretVault {
            key: LessSafeKey::new(sealing),
            signing: hmac::Key::new(hmac::HMAC_SHA256, signing.as_ref()),
        })
    }

    /// Uses the key in a file, which is created if missing.
    pub fn open(path: &Path) -> Result<Self> {
        Self::of_key(&Self::key_of(path)?)
    }

    /// Reads a key file, creating it if missing.
    pub fn key_of(path: &Path) -> Result<Vec<u8>> {
        if !path.exists() {
            Self::keep_key(path, &Self::new_key()?)?;
        }
        std::fs::read(path).map_err(|error| key_file_error(path, &error))
    }

    /// Writes a key file that only its owner can read, unless there is one.
    pub fn keep_key(path: &Path, key: &[u8]) -> Result<()> {
        let created =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        match created.and_then(|mut file| file.write_all(key).and_then(|()| file.sync_all())) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(key_file_error(path, &error))
            }
            _ => Ok(()),
        }
    }

    /// The HMAC of a text. It is the same on all nodes of a cluster and across restarts.
    pub fn sign(&self, text: &str) -> Vec<u8> {
        hmac::sign(&self.signing, text.as_bytes()).as_ref().to_vec()
    }

    /// Encrypts a value.
    pub fn seal(&self, value: &str) -> Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        random(&mut nonce)?;
        let mut sealed = value.as_bytes().to_vec();
        let done = self.key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut sealed,
        );
        done.map_err(|_| failed("encrypting a secret"))?;
        Ok([nonce.as_slice(), &sealed].concat())
    }

    /// Whether a secret was encrypted with this key.
    pub fn can_decrypt(&self, secret: &SecretDef) -> bool {
        self.unseal(&secret.sealed).is_some()
    }

    fn unseal(&self, sealed: &[u8]) -> Option<String> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut rest = rest.to_vec();
        let value = self
            .key
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut rest)
            .ok()?;
        String::from_utf8(value.to_vec()).ok()
    }

    /// A connector's options with their secrets decrypted. Use the result only to connect.
    pub fn reveal(
        &self,
        spec: &ConnectorSpec,
        secrets: &BTreeMap<String, SecretDef>,
    ) -> Result<ConnectorSpec> {
        let mut spec = spec.clone();
        for value in spec.options.values_mut().chain(spec.encode_options.values_mut()) {
            let Some(name) = secret_name(value) else { continue };
            let secret = secrets.get(name).ok_or_else(|| {
                Error::user(SqlState("42704"), format!("secret \"{name}\" does not exist"))
            })?;
            let open = self.unseal(&secret.sealed);
            *value = open.ok_or_else(|| {
                Error::corruption(format!("secret \"{name}\" was encrypted with another key"))
                    .with_hint("Set it again with ALTER SECRET.")
            })?;
        }
        Ok(spec)
    }
}

fn key_file_error(path: &Path, error: &std::io::Error) -> Error {
    let message = format!("could not access the secrets key file {}: {error}", path.display());
    Error::user(SqlState::IO_ERROR, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::catalog::secret_reference;

    #[test]
    fn only_the_key_opens_what_was_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret.key");
        let vault = SecretVault::open(&path).unwrap();
        let sealed = vault.seal("it's 1 secret").unwrap();
        assert!(
            sealed != vault.seal("it's 1 secret").unwrap()
                && !sealed.windows(6).any(|w| w == b"secret")
        );
        let secrets =
            BTreeMap::from([("s".to_owned(), SecretDef { sealed, owner: "root".into() })]);
        let options = [("a", secret_reference("s")), ("b", "plain".to_owned())]
            .map(|(n, v)| (n.to_owned(), v));
        let spec = ConnectorSpec { options: options.into(), ..ConnectorSpec::default() };
        let open = SecretVault::open(&path).unwrap().reveal(&spec, &secrets).unwrap();
        assert_eq!(open.options.into_values().collect::<Vec<_>>(), ["it's 1 secret", "plain"]);
        let error = SecretVault::temporary().unwrap().reveal(&spec, &secrets).unwrap_err();
        assert!(error.to_string().contains("another key"), "{error}");
        assert!(
            vault
                .reveal(&spec, &BTreeMap::new())
                .unwrap_err()
                .to_string()
                .contains("does not exist")
        );
        std::fs::write(&path, b"short").unwrap();
        assert!(SecretVault::open(&path).is_err());
    }
}

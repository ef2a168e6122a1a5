//! The client's side of SCRAM (RFC 5802). PostgreSQL's implementation sends no user name, and has
//! no SHA-1.

use eddyline_formats::{base64, to_base64};
use md5::{Digest, Md5};
use ring::{digest, hmac, pbkdf2};

/// The least is the RFC's. The most keeps a server from holding a thread.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=1_000_000;

pub(super) struct ScramClient {
    algorithms: (hmac::Algorithm, pbkdf2::Algorithm),
    password: String,
    nonce: String,
    first: String,
}

impl ScramClient {
    pub fn new(user: &str, password: &str, is_sha1: bool) -> Option<Self> {
        let nonce = to_base64(
            &ring::rand::generate::<[u8; 24]>(&ring::rand::SystemRandom::new()).ok()?.expose(),
        );
        let (algorithms, password) = match is_sha1 {
            true => (
                (hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, pbkdf2::PBKDF2_HMAC_SHA1),
                eddyline_formats::to_hex(&Md5::digest(format!("{user}:mongo:{password}"))),
            ),
            false => (
                (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
                stringprep::saslprep(password).ok()?.into_owned(),
            ),
        };
        Some(ScramClient {
            algorithms,
            password,
            first: format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C")),
            nonce,
        })
    }

    pub fn first_message(&self) -> String {
        format!("n,,{}", self.first)
    }

    /// The answer to a challenge, and the reply that proves that the server knows the password.
    pub fn answer(&self, challenge: &str) -> Option<[String; 2]> {
        let attribute =
            |prefix: &str| challenge.split(',').find_map(|part| part.strip_prefix(prefix));
        let iterations =
            attribute("i=")?.parse().ok().filter(|count| ITERATIONS.contains(count))?;
        let (mac, derivation) = self.algorithms;
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        pbkdf2::derive(
            derivation,
            iterations.try_into().ok()?,
            &base64(attribute("s=")?)?,
            self.password.as_bytes(),
            &mut salted,
        );
        let sign = |key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(mac, key), text.as_bytes()).as_ref().to_vec()
        };
        let unproven =
            format!("c=biws,r={}", attribute("r=").filter(|nonce| nonce.starts_with(&self.nonce))?);
        let exchange = format!("{},{challenge},{unproven}", self.first);
        let key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(mac.digest_algorithm(), &key).as_ref(), &exchange);
        let proof =
            Vec::from_iter(key.iter().zip(signature).map(|(key, signature)| key ^ signature));
        Some([
            format!("{unproven},p={}", to_base64(&proof)),
            format!("v={}", to_base64(&sign(&sign(&salted, "Server Key"), &exchange))),
        ])
    }
}

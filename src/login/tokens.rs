//! Bearer tokens for HTTP. Only their digests are stored.

use crate::scram::random;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::role::AccessToken;
use eddyline_types::Result;
use ring::digest::{SHA256, digest};

/// Makes leaked tokens easy to scan for.
const PREFIX: &str = "eddy_";
/// The default lifetime.
const LIFETIME_MS: u64 = 90 * 24 * 3600 * 1000;

fn digest_of(text: &str) -> [u8; 32] {
    digest(&SHA256, text.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The valid token with this text, and its name.
pub fn find<'a>(catalog: &'a Catalog, text: &str) -> Option<(&'a String, &'a AccessToken)> {
    let (digest, now) = (digest_of(text), clock::unix_millis());
    catalog.tokens.iter().find(|(_, token)| token.digest == digest && token.is_valid(now))
}

/// A new token's text, which is shown once, and what the catalog keeps of it. `expires_ms` is `None`
/// for the default lifetime.
pub fn issue(user: &str, expires_ms: Option<Option<u64>>) -> Result<(String, AccessToken)> {
    let text = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(random::<32>()?));
    let created_ms = clock::unix_millis();
    let expires_ms = expires_ms.unwrap_or(Some(created_ms + LIFETIME_MS));
    let token =
        AccessToken { user: user.to_owned(), digest: digest_of(&text), created_ms, expires_ms };
    Ok((text, token))
}

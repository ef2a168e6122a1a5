//! Feed tickets: short-lived credentials for a URL, since `EventSource` and `WebSocket` cannot send
//! a header.
//!
//! A ticket is signed, not stored, so every frontend accepts it. It opens one relation's change
//! feed and nothing else.

use crate::frontend::Frontend;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use eddyline_env::clock;
use eddyline_types::ObjectId;
use subtle::ConstantTimeEq;

impl Frontend {
    /// A ticket that is valid until a time in Unix milliseconds, or until the user's password
    /// changes or expires.
    pub fn feed_ticket(&self, user: &str, relation: ObjectId, expires_ms: u64) -> String {
        let catalog = self.catalog();
        let claims = format!("{}.{expires_ms}", BASE64.encode(user));
        let (oid, verifier) = catalog
            .roles
            .get(user)
            .map_or((0, ""), |role| (role.oid, role.verifier.as_deref().unwrap_or_default()));
        let has_expired = catalog
            .roles
            .get(user)
            .and_then(|role| role.valid_until_ms)
            .is_some_and(|end| end <= clock::unix_millis());
        format!(
            "{claims}.{}",
            BASE64.encode(
                self.vault().sign(&format!(
                    "feed ticket {claims} {relation} {oid} {verifier} {has_expired}"
                ))
            )
        )
    }

    /// The user of a ticket that is valid for a relation.
    pub fn user_of_ticket(&self, ticket: &str, relation: ObjectId) -> Option<String> {
        let mut parts = ticket.split('.');
        let user = String::from_utf8(BASE64.decode(parts.next()?).ok()?).ok()?;
        let expires_ms = parts.next()?.parse().ok().filter(|end| clock::unix_millis() < *end)?;
        bool::from(
            self.feed_ticket(&user, relation, expires_ms).as_bytes().ct_eq(ticket.as_bytes()),
        )
        .then_some(user)
    }
}

//! Feed tickets: short-lived credentials for a URL, since `EventSource` and `WebSocket` cannot send
//! a header.
//!
//! A ticket is signed, not stored, so every frontend accepts it. It opens one relation's change
//! feed and nothing else.

use crate::frontend::Frontend;
use crate::identity::LoginProof;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_types::{ObjectId, Result};
use subtle::ConstantTimeEq;

impl Frontend {
    /// A ticket that is valid until a time in Unix milliseconds, or until the user's password changes
    /// or expires, or the token that asked for it is dropped.
    pub fn feed_ticket(
        &self,
        user: &str,
        proof: &LoginProof,
        relation: ObjectId,
        expires_ms: u64,
    ) -> Result<String> {
        let catalog = self.catalog();
        proof.check_role(&catalog, user)?;
        // A node of the last release knows no tickets of tokens.
        let token = proof.token_digest().filter(|_| !catalog.is_upgrading());
        Ok(self.signed_ticket(&catalog, user, token, relation, expires_ms))
    }

    fn signed_ticket(
        &self,
        catalog: &Catalog,
        user: &str,
        token: Option<&[u8; 32]>,
        relation: ObjectId,
        expires_ms: u64,
    ) -> String {
        let claims = format!("{}.{expires_ms}", BASE64.encode(user));
        let role = catalog.roles.get(user);
        let oid = role.map_or(0, |role| role.oid);
        let verifier = role.and_then(|role| role.verifier.as_deref()).unwrap_or_default();
        let has_expired = role
            .and_then(|role| role.valid_until_ms)
            .is_some_and(|end| end <= clock::unix_millis());
        let token = token.map(|digest| BASE64.encode(digest)).unwrap_or_default();
        let signed =
            format!("feed ticket {claims} {relation} {oid} {verifier} {has_expired}{token}");
        format!("{claims}.{}", BASE64.encode(self.vault().sign(&signed)))
    }

    /// The user of a ticket that is valid for a relation.
    pub fn user_of_ticket(&self, ticket: &str, relation: ObjectId) -> Option<(String, LoginProof)> {
        let (catalog, now) = (self.catalog(), clock::unix_millis());
        let mut parts = ticket.split('.');
        let user = String::from_utf8(BASE64.decode(parts.next()?).ok()?).ok()?;
        let expires_ms = parts.next()?.parse().ok().filter(|end| now < *end)?;
        let tokens = catalog.tokens.iter().filter(|(_, of)| of.user == user && of.is_valid(now));
        let proofs = tokens.map(|(name, token)| LoginProof::by_token(&catalog, name, token));
        let proof = proofs.chain([LoginProof::by_password(&catalog, &user)]).find(|proof| {
            let own =
                self.signed_ticket(&catalog, &user, proof.token_digest(), relation, expires_ms);
            own.as_bytes().ct_eq(ticket.as_bytes()).into()
        })?;
        Some((user, proof))
    }
}

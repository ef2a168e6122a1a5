//! A cache of credentials that expire, shared by all clients with the same settings.

use eddyline_env::clock;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long an issuer may take, and the least time between two requests to it.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_MS: u64 = 1000;

/// A credential with its expiry in Unix milliseconds.
pub(crate) type ExpiringCredential<T> = (T, u64);

struct CachedCredential<T> {
    current: Result<ExpiringCredential<T>>,
    renew_at_ms: u64,
}

pub(crate) struct CredentialCache<T>(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Option<CachedCredential<T>>>>>>);

impl<T: Clone> CredentialCache<T> {
    pub const fn new() -> Self {
        CredentialCache(Mutex::new(BTreeMap::new()))
    }

    /// Renews a credential after half its lifetime. If that fails, the old one serves until it expires.
    /// `settings` must hold every secret that `issue` uses.
    pub async fn get(&self, settings: String, issue: BoxFuture<'_, Result<ExpiringCredential<T>>>) -> Result<ExpiringCredential<T>> {
        let is_valid = |cached: &CachedCredential<T>| cached.current.as_ref().is_ok_and(|(_, expiry)| *expiry > clock::unix_millis());
        let entry = {
            let mut all = self.0.lock();
            if !all.contains_key(&settings) {
                all.retain(|_, entry| entry.try_lock().map_or(true, |cached| cached.as_ref().is_none_or(is_valid)));
            }
            all.entry(settings).or_default().clone()
        };
        let mut entry = entry.lock().await;
        if let Some(cached) = entry.as_ref().filter(|cached| clock::unix_millis() < cached.renew_at_ms) {
            return cached.current.clone();
        }
        let timed_out = || Error::unavailable(format!("the lookup of credentials timed out after {} s", ISSUE_TIMEOUT.as_secs()));
        let issued = clock::timeout(ISSUE_TIMEOUT, issue).await.unwrap_or_else(|| Err(timed_out()));
        let now = clock::unix_millis();
        let renew_at_ms = now + issued.as_ref().map_or(0, |(_, expiry)| expiry.saturating_sub(now) / 2).max(RETRY_MS);
        let current = issued.or_else(|error| entry.take().filter(is_valid).map_or(Err(error), |old| old.current));
        entry.insert(CachedCredential { current, renew_at_ms }).current.clone()
    }
}

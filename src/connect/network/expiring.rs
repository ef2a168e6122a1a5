//! A cache of credentials that expire, shared by all clients with the same settings.

use eddyline_env::clock;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long an issuer may take, and the least time between two requests to it.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_MS: u64 = 1000;
/// A rejected credential is kept until it is this old, so that a missing permission does not flood
/// the issuer.
const MIN_AGE_MS: u64 = 10_000;

/// A credential with its expiry in Unix milliseconds.
pub(crate) type ExpiringCredential<T> = (T, u64);

/// A service's reason for rejecting a credential, followed by what [`CredentialCache::invalidate`]
/// returned.
pub(crate) fn with_renewal_error(reason: &str, renewal_error: Option<Error>) -> String {
    renewal_error.map_or_else(
        || reason.to_owned(),
        |error| format!("{reason}; could not renew the credentials: {error}"),
    )
}

struct CachedCredential<T> {
    current: Result<ExpiringCredential<T>>,
    issued_at_ms: u64,
    renew_at_ms: u64,
}

struct CredentialEntry<T> {
    cached: tokio::sync::Mutex<Option<CachedCredential<T>>>,
    is_rejected: AtomicBool,
    renewal_error: Mutex<Option<Error>>,
}

pub(crate) struct CredentialCache<T>(Mutex<BTreeMap<String, Arc<CredentialEntry<T>>>>);

impl<T: Clone> CredentialCache<T> {
    pub const fn new() -> Self {
        CredentialCache(Mutex::new(BTreeMap::new()))
    }

    /// Has a credential renewed early, because a service rejected it. Returns the error of the last
    /// renewal, if that failed.
    pub fn invalidate(&self, settings: &str) -> Option<Error> {
        let entry = self.0.lock().get(settings)?.clone();
        entry.is_rejected.store(true, Ordering::Relaxed);
        entry.renewal_error.lock().clone()
    }

    /// Renews a credential after half its lifetime. If that fails, the old one serves until it
    /// expires. `settings` must hold every secret that `issue` uses.
    pub async fn get(
        &self,
        settings: String,
        issue: BoxFuture<'_, Result<ExpiringCredential<T>>>,
    ) -> Result<ExpiringCredential<T>> {
        let is_valid = |cached: &CachedCredential<T>| {
            cached.current.as_ref().is_ok_and(|(_, expiry)| *expiry > clock::system_millis())
        };
        let entry = {
            let mut all = self.0.lock();
            if !all.contains_key(&settings) {
                all.retain(|_, entry| {
                    entry
                        .cached
                        .try_lock()
                        .map_or(true, |cached| cached.as_ref().is_none_or(is_valid))
                });
            }
            let empty = || {
                Arc::new(CredentialEntry {
                    cached: None.into(),
                    is_rejected: false.into(),
                    renewal_error: None.into(),
                })
            };
            all.entry(settings).or_insert_with(empty).clone()
        };
        let mut slot = entry.cached.lock().await;
        let max_age_ms =
            if entry.is_rejected.load(Ordering::Relaxed) { MIN_AGE_MS } else { u64::MAX };
        let due_ms = |cached: &CachedCredential<T>| {
            cached.renew_at_ms.min(cached.issued_at_ms.saturating_add(max_age_ms))
        };
        if let Some(cached) = slot.as_ref().filter(|cached| clock::system_millis() < due_ms(cached))
        {
            return cached.current.clone();
        }
        let timed_out = || {
            Error::unavailable(format!(
                "the lookup of credentials timed out after {} s",
                ISSUE_TIMEOUT.as_secs()
            ))
        };
        let issued = clock::timeout(ISSUE_TIMEOUT, issue).await.unwrap_or_else(|| Err(timed_out()));
        let now = clock::system_millis();
        let renew_at_ms = now
            + issued.as_ref().map_or(0, |(_, expiry)| expiry.saturating_sub(now) / 2).max(RETRY_MS);
        *entry.renewal_error.lock() = issued.as_ref().err().cloned();
        let current = issued
            .or_else(|error| slot.take().filter(is_valid).map_or(Err(error), |old| old.current));
        entry.is_rejected.store(false, Ordering::Relaxed);
        slot.insert(CachedCredential { current, issued_at_ms: now, renew_at_ms }).current.clone()
    }
}

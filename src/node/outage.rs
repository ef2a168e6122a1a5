//! Startup during an outage of the object store: which errors a node waits out, and which end it.

use anyhow::anyhow;
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

/// How long the store may take to respond before the node logs a warning.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Fails if the store denies access. If it is only unavailable, startup continues.
pub(super) async fn probe(objects: &ObjectStorage) -> anyhow::Result<()> {
    match clock::timeout(RESPONSE_TIMEOUT, objects.probe()).await {
        Some(Ok(())) => {}
        Some(Err(error)) if !is_unavailable(&error) => {
            return Err(anyhow!("the object store cannot be used: {error}"));
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "the object store is unavailable; jobs will wait for it")
        }
        None => tracing::warn!(
            "the object store did not respond within {RESPONSE_TIMEOUT:?}; jobs will wait for it"
        ),
    }
    Ok(())
}

/// Repeats an idempotent step of joining a cluster for as long as an outage lasts.
pub(super) async fn wait_for_store<T, F: Future<Output = Result<T>>>(
    step: impl Fn() -> F,
) -> Result<T> {
    let warn = |error: &dyn std::fmt::Display| tracing::warn!(%error, "waiting for the object store before joining the cluster");
    let mut attempt = Box::pin(step());
    loop {
        match clock::timeout(RESPONSE_TIMEOUT, &mut attempt).await {
            None => warn(&"the request has not finished"),
            Some(Err(error))
                if is_unavailable(&error) && !error.is_caused_by(ErrorCause::RequestRejected) =>
            {
                warn(&error);
                clock::sleep(RETRY_INTERVAL).await;
                attempt.set(step());
            }
            Some(done) => return done,
        }
    }
}

fn is_unavailable(error: &Error) -> bool {
    [SqlState::IO_ERROR, SqlState::DISK_FULL, SqlState::CANNOT_CONNECT_NOW]
        .contains(&error.sqlstate())
}

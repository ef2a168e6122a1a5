//! Requests to the object store that survive a store that is away.

use bytes::Bytes;
use eddyline_env::clock;
use eddyline_objects::Objects;
use eddyline_types::{ErrorKind, Result};
use std::future::Future;
use std::ops::Range;
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// Repeats a request while the store is away, for as long as it takes: the caller's progress is its sign of life.
pub(crate) async fn patiently<T, F: Future<Output = Result<T>>>(what: &str, mut request: impl FnMut() -> F) -> Result<T> {
    let mut pause = FIRST_PAUSE;
    loop {
        match request().await {
            Err(e) if e.kind() == ErrorKind::Unavailable => {
                tracing::warn!(error = crate::redact::for_log(&e), "{what}: the object store is away, trying again");
                clock::sleep(pause).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
            answer => return answer,
        }
    }
}

/// A part of an object, or why it is not there any more.
pub(crate) enum Fetched {
    Bytes(Bytes),
    Gone(&'static str),
}

/// Reads a range of an object that was this long when it was listed.
pub(crate) async fn fetch(objects: &Objects, name: &str, range: Range<u64>) -> Result<Fetched> {
    if range.is_empty() {
        return Ok(Fetched::Bytes(Bytes::new()));
    }
    patiently("reading a file", || async {
        match objects.get_range(name, range.clone()).await {
            Ok(bytes) => Ok(Fetched::Bytes(bytes)),
            Err(e) => match objects.stat(name).await? {
                None => Ok(Fetched::Gone("the file vanished while it was read")),
                Some(info) if info.size_bytes < range.end => Ok(Fetched::Gone("the file became shorter while it was read")),
                Some(_) => Err(e),
            },
        }
    })
    .await
}

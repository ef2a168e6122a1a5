//! Fault injection for tests: failed requests, lost responses, corrupt data and power loss.

use bytes::Bytes;
use eddyline_env::{clock, random};
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeSet;
use std::task::Poll;
use std::time::Duration;

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestFault {
    /// The request fails and has no effect.
    Refused,
    /// The request takes effect but returns an error.
    ResponseLost,
    /// Only part of the data or listing is returned.
    Truncated,
    BitFlip,
}

/// Injects faults into a fraction of requests, deterministically by seed.
pub(crate) struct FaultInjector {
    random: Mutex<SmallRng>,
    /// Faults per 1,000 requests.
    share: u32,
    /// Local objects whose directory entries would not survive a power loss.
    volatile: Mutex<BTreeSet<String>>,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, share: u32) -> Self {
        FaultInjector {
            random: Mutex::new(random::seeded(seed)),
            share,
            volatile: Mutex::default(),
        }
    }

    /// Picks the fault of the next request. Always yields, so that a test can cancel the caller at
    /// any request.
    pub(crate) async fn next(&self) -> Option<RequestFault> {
        let (pause, fault) = {
            let mut random = self.random.lock();
            let fault = [
                RequestFault::Refused,
                RequestFault::ResponseLost,
                RequestFault::Truncated,
                RequestFault::BitFlip,
            ][random.random_range(0..4)];
            (
                random.random_range(0..1000) < self.share,
                (random.random_range(0..1000) < self.share).then_some(fault),
            )
        };
        let mut gave_way = false;
        std::future::poll_fn(|cx| {
            if std::mem::replace(&mut gave_way, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        if pause {
            clock::sleep(Duration::from_millis(2)).await;
        }
        fault
    }

    /// Truncates a response or flips one of its bits.
    pub(crate) fn corrupt_response(&self, fault: RequestFault, bytes: Bytes) -> Bytes {
        let mut random = self.random.lock();
        match fault {
            _ if bytes.is_empty() => bytes,
            RequestFault::Truncated => bytes.slice(..random.random_range(0..bytes.len())),
            RequestFault::BitFlip => {
                let mut other = bytes.to_vec();
                let at = random.random_range(0..other.len());
                other[at] ^= 1 << random.random_range(0..8);
                other.into()
            }
            RequestFault::Refused | RequestFault::ResponseLost => bytes,
        }
    }

    pub(crate) fn keeps(&self) -> bool {
        self.random.lock().random_range(0..3) > 0
    }

    pub(crate) fn renamed(&self, name: &str) {
        self.volatile.lock().insert(name.to_owned());
    }

    pub(crate) fn synced(&self, name: &str) {
        self.volatile.lock().remove(name);
    }

    pub(crate) fn take_volatile(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.volatile.lock())
    }
}

pub(crate) fn failed(what: &str, name: &str) -> Error {
    Error::unavailable(format!("object \"{name}\": the {what} failed (injected fault)"))
}

impl super::ObjectStorage {
    /// Injects faults into `share` of every 1,000 requests, for tests. The same seed and requests
    /// give the same faults.
    pub fn with_faults(mut self, seed: u64, share: u32) -> Self {
        let faults = std::sync::Arc::new(FaultInjector::new(seed, share));
        if let Some(directory) = &self.directory {
            directory.watch(faults.clone());
        }
        self.faults = Some(faults);
        self
    }

    /// Simulates a power loss: deletes local objects whose directory entries were not synced.
    pub async fn cut_power(&self) -> Result<()> {
        let Some(faults) = &self.faults else { return Ok(()) };
        for name in faults.take_volatile() {
            self.operator
                .delete(&name)
                .await
                .map_err(|e| crate::failure::map("delete", &name, e))?;
        }
        Ok(())
    }
}

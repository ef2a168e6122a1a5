//! Hedged reads: a slow request to a remote store is sent a second time, to cut tail latency.

use eddyline_env::clock;
use eddyline_types::Result;
use futures::future::select_ok;
use metrics::counter;
use parking_lot::Mutex;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

/// Bounds of what counts as slow; the second request is made after twice that time.
const MIN_THRESHOLD: Duration = Duration::from_millis(5);
const MAX_THRESHOLD: Duration = Duration::from_secs(10);
/// At most one hedge per this many reads, so that a store that is generally slow gets little extra
/// load.
const READS_PER_HEDGE: u32 = 20;

/// Estimates read latency and decides when to hedge.
pub(crate) struct ReadHedger(Mutex<HedgeState>);

struct HedgeState {
    /// Estimated p95 read latency.
    slow: Duration,
    /// Reads since the last hedge.
    reads: u32,
}

impl Default for ReadHedger {
    fn default() -> Self {
        ReadHedger(Mutex::new(HedgeState { slow: Duration::from_millis(200), reads: 0 }))
    }
}

impl ReadHedger {
    /// Runs a read and hedges it if it is slow. Returns the first success, or the last error.
    pub(crate) async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let started = clock::now();
        let mut first = pin!(request());
        let patience = self.0.lock().slow * 2;
        let result = match clock::timeout(patience, first.as_mut()).await {
            Some(result) => result,
            None if self.may_hedge() => {
                counter!("eddyline_object_store_hedged_reads_total").increment(1);
                let second = pin!(request());
                select_ok([first, second]).await.map(|(value, _)| value)
            }
            None => first.await,
        };
        self.learn(started.elapsed());
        result
    }

    fn may_hedge(&self) -> bool {
        let mut state = self.0.lock();
        let may = state.reads >= READS_PER_HEDGE;
        if may {
            state.reads = 0;
        }
        may
    }

    /// Moves the estimate up 19 times as far as down, so that it converges on p95.
    fn learn(&self, took: Duration) {
        let mut state = self.0.lock();
        state.reads = state.reads.saturating_add(1);
        let step = state.slow / 200;
        let slow = if took > state.slow { state.slow + step * 19 } else { state.slow - step };
        state.slow = slow.clamp(MIN_THRESHOLD, MAX_THRESHOLD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_types::Error;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn learnt() -> ReadHedger {
        ReadHedger(Mutex::new(HedgeState { slow: MIN_THRESHOLD, reads: READS_PER_HEDGE }))
    }

    #[tokio::test]
    async fn slow_reads_are_made_twice() {
        let (hedge, count) = (learnt(), AtomicU32::new(0));
        // Every 25th request takes a second.
        let request = || async {
            let slow = count.fetch_add(1, Ordering::Relaxed) % 25 == 24;
            clock::sleep(Duration::from_millis(if slow { 1000 } else { 1 })).await;
            Ok(())
        };
        let started = clock::now();
        for _ in 0..480 {
            hedge.read(request).await.unwrap();
        }
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "20 slow ones took {:?}",
            started.elapsed()
        );
        let requests = count.load(Ordering::Relaxed);
        assert!((490..=504).contains(&requests), "{requests} requests");
    }

    #[tokio::test]
    async fn a_slow_store_gets_little_more_to_do() {
        let (hedge, count) = (learnt(), AtomicU32::new(0));
        for _ in 0..100 {
            let slow = || async {
                count.fetch_add(1, Ordering::Relaxed);
                clock::sleep(Duration::from_millis(25)).await;
                Err::<(), _>(Error::unavailable("away"))
            };
            assert_eq!(hedge.read(slow).await.unwrap_err().message(), "away");
        }
        assert!(count.load(Ordering::Relaxed) <= 105, "{count:?}");
    }
}

//! An adaptive rate limiter. It spaces requests further apart when the store throttles them, and
//! closer with every success.

use eddyline_env::clock::{self, Instant};
use parking_lot::Mutex;
use std::time::Duration;

/// Bounds of the spacing while the limiter is active.
const MIN_SPACING: Duration = Duration::from_micros(500);
const MAX_SPACING: Duration = Duration::from_millis(250);
/// Together these settle where about one request in twenty is throttled.
const BACKOFF_FACTOR: f64 = 1.5;
const RECOVERY_FACTOR: f64 = 0.98;
/// The limit ends this long after the last backoff.
const LIMIT_LIFETIME: Duration = Duration::from_secs(10);
/// Timers are coarser than the smallest spacing, so requests may catch up by this much.
const BURST: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    limit: Mutex<Option<RequestSpacing>>,
    /// The scheduled start of the last request. The lock is a fair queue.
    last_start: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug)]
struct RequestSpacing {
    spacing: Duration,
    backed_off_at: Instant,
}

impl RateLimiter {
    /// The time between requests, if they are limited.
    pub(crate) fn spacing(&self) -> Option<Duration> {
        let mut limit = self.limit.lock();
        limit.take_if(|limit| limit.backed_off_at.elapsed() > LIMIT_LIFETIME);
        limit.map(|limit| limit.spacing)
    }

    /// Waits until a request may start, and returns that time.
    pub(crate) async fn acquire(&self) -> Instant {
        if self.spacing().is_some() {
            let mut last_start = self.last_start.lock().await;
            let earliest = clock::now() - BURST;
            let start = last_start
                .map_or(earliest, |last| earliest.max(last + self.spacing().unwrap_or_default()));
            if start > clock::now() {
                clock::sleep_until(start).await;
            }
            *last_start = Some(start);
        }
        clock::now()
    }

    /// Backs off, unless the request started before the last backoff.
    pub(crate) fn throttled(&self, started: Instant) {
        let mut limit = self.limit.lock();
        let spacing = match *limit {
            Some(limit) if started < limit.backed_off_at => return,
            Some(limit) => limit.spacing.mul_f64(BACKOFF_FACTOR).clamp(MIN_SPACING, MAX_SPACING),
            None => {
                tracing::warn!(
                    "the object store is throttling requests; lowering the request rate"
                );
                MIN_SPACING
            }
        };
        *limit = Some(RequestSpacing { spacing, backed_off_at: clock::now() });
    }

    pub(crate) fn reset(&self) {
        *self.limit.lock() = None;
    }

    pub(crate) fn succeeded(&self) {
        if let Some(limit) = self.limit.lock().as_mut() {
            limit.spacing = limit.spacing.mul_f64(RECOVERY_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn the_rate_settles_near_the_quota_and_recovers() {
        for quota in [10.0, 50.0, 500.0] {
            let limiter = RateLimiter::default();
            let start = clock::now();
            let served = Cell::new(0.0);
            let refused = Cell::new(0.0);
            let tokens = Cell::new((0.0f64, start));
            let client = |_| async {
                while start.elapsed() < Duration::from_secs(100) {
                    let started = limiter.acquire().await;
                    let available = (tokens.get().0
                        + tokens.get().1.elapsed().as_secs_f64() * quota)
                        .min(quota);
                    tokens
                        .set((if available >= 1.0 { available - 1.0 } else { available }, started));
                    clock::sleep(Duration::from_millis(25)).await;
                    if available >= 1.0 {
                        served.set(served.get() + 1.0);
                        limiter.succeeded();
                    } else {
                        refused.set(refused.get() + 1.0);
                        limiter.throttled(started);
                    }
                }
            };
            futures::future::join_all((0..64).map(client)).await;
            assert!(
                served.get() > quota * 80.0 && refused.get() < served.get() / 2.0,
                "{quota}: {served:?}, {refused:?}"
            );
            clock::sleep(LIMIT_LIFETIME * 2).await;
            assert_eq!(limiter.spacing(), None);
        }
    }
}

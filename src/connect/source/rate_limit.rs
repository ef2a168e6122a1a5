//! Rate limiting in rows per second.

use eddyline_env::clock::{self, Instant};
use eddyline_types::FragmentId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Unused budget expires after this long, so a stalled source resumes at its normal rate.
const MAX_BURST_SECONDS: f64 = 1.0;
/// At high rates, rows are released in groups at this interval.
const GROUP_SECONDS: f64 = 0.01;

pub(crate) struct RowRateLimiter {
    start: Instant,
    meter: RateMeter,
}

/// The arithmetic, without a clock.
struct RateMeter {
    /// `None` means unlimited.
    per_second: Option<f64>,
    given: u64,
}

impl RowRateLimiter {
    /// The first group is available immediately.
    pub(crate) fn new(per_second: Option<f64>) -> Self {
        RowRateLimiter { start: clock::now(), meter: RateMeter { per_second, given: 0 } }
    }

    /// Waits until rows are allowed and returns how many, at most `max_rows`. Only
    /// [`RowRateLimiter::give`] consumes the budget.
    pub(crate) async fn due(&mut self, max_rows: usize) -> usize {
        loop {
            match self.meter.due(self.start.elapsed(), max_rows) {
                Ok(rows) => return rows,
                Err(at) => clock::sleep_until(self.start + at).await,
            }
        }
    }

    /// Consumes the budget for `rows` rows.
    pub(crate) fn give(&mut self, rows: usize) {
        self.meter.given += rows as u64;
    }
}

/// A rate limit that the readers of one fragment on one node draw from.
#[derive(Default)]
pub struct SharedPace {
    limiter: Mutex<Option<RowRateLimiter>>,
    /// Readers wait in order, so that none starves.
    queue: tokio::sync::Mutex<()>,
}

impl SharedPace {
    pub(crate) fn add_rate(&self, per_second: f64) {
        if per_second != 0.0 {
            let mut limiter = self.limiter.lock();
            let before =
                limiter.as_ref().and_then(|limiter| limiter.meter.per_second).unwrap_or(0.0);
            *limiter = Some(RowRateLimiter::new(Some(before + per_second)));
        }
    }

    /// As [`RowRateLimiter::due`].
    pub(crate) async fn due(&self, max_rows: usize) -> usize {
        let _place = self.queue.lock().await;
        loop {
            let due = |limiter: &mut RowRateLimiter| {
                limiter
                    .meter
                    .due(limiter.start.elapsed(), max_rows)
                    .map_err(|at| limiter.start + at)
            };
            let due = self.limiter.lock().as_mut().map_or(Ok(max_rows), due);
            match due {
                Ok(rows) => return rows,
                Err(at) => clock::sleep_until(at).await,
            }
        }
    }

    pub(crate) fn give(&self, rows: usize) {
        self.limiter.lock().iter_mut().for_each(|limiter| limiter.give(rows));
    }
}

/// The paces of a node's fragments.
#[derive(Default)]
pub struct SharedPaces(Mutex<BTreeMap<FragmentId, Weak<SharedPace>>>);

impl SharedPaces {
    pub fn of(&self, fragment: FragmentId) -> Arc<SharedPace> {
        let mut all = self.0.lock();
        all.retain(|_, pace| pace.strong_count() > 0);
        let pace = all.get(&fragment).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(fragment, Arc::downgrade(&pace));
        pace
    }
}

impl RateMeter {
    /// The rows allowed after `elapsed`, or when the next ones are.
    fn due(&mut self, elapsed: Duration, max_rows: usize) -> Result<usize, Duration> {
        let max_rows = max_rows.max(1);
        let Some(rate) = self.per_second else { return Ok(max_rows) };
        let group = ((rate * GROUP_SECONDS) as u64).clamp(1, max_rows as u64);
        let scheduled = ((elapsed.as_secs_f64() * rate + 1e-6) as u64).saturating_add(group);
        let most_behind = ((rate * MAX_BURST_SECONDS) as u64).max(group);
        self.given = self.given.max(scheduled.saturating_sub(most_behind));
        let due = scheduled.saturating_sub(self.given);
        if due >= group {
            return Ok((due as usize).min(max_rows));
        }
        Err(Duration::try_from_secs_f64(self.given as f64 / rate)
            .unwrap_or(Duration::from_secs(86_400))
            .max(elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_at_the_rate_and_are_not_caught_up_for_ever() {
        let mut meter = RateMeter { per_second: Some(10.0), given: 0 };
        let mut now = Duration::ZERO;
        for _ in 0..21 {
            match meter.due(now, 100) {
                Ok(rows) => assert_eq!(rows, 1),
                Err(at) => {
                    assert!(at > now);
                    now = at;
                    assert_eq!(meter.due(now, 100), Ok(1));
                }
            }
            meter.given += 1;
        }
        assert_eq!(now, Duration::from_secs(2));
        assert_eq!(meter.due(now + Duration::from_secs(3600), 100), Ok(10));
        let mut fast = RateMeter { per_second: Some(1_000_000.0), given: 0 };
        assert_eq!(fast.due(Duration::ZERO, 4096), Ok(4096));
        fast.given += 4096;
        assert!(fast.due(Duration::from_millis(2), 4096).is_err());
        assert_eq!(fast.due(Duration::from_millis(5), 4096), Ok(4096));
        assert_eq!(RateMeter { per_second: None, given: 7 }.due(now, 5), Ok(5));
    }
}

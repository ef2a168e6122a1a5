//! Rate limiting in rows per second.

use eddyline_env::clock::{self, Instant};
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

    /// Waits until rows are allowed and returns how many, at most `max_rows`. Only [`RowRateLimiter::give`] consumes the budget.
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

impl RateMeter {
    /// The rows allowed after `elapsed`, or when the next ones are.
    fn due(&mut self, elapsed: Duration, max_rows: usize) -> Result<usize, Duration> {
        let max_rows = max_rows.max(1);
        let Some(rate) = self.per_second else { return Ok(max_rows) };
        let group = ((rate * GROUP_SECONDS) as u64).clamp(1, max_rows as u64);
        let scheduled = (elapsed.as_secs_f64() * rate + 1e-6) as u64 + group;
        let most_behind = ((rate * MAX_BURST_SECONDS) as u64).max(group);
        self.given = self.given.max(scheduled.saturating_sub(most_behind));
        let due = scheduled.saturating_sub(self.given);
        if due >= group {
            return Ok((due as usize).min(max_rows));
        }
        Err(Duration::try_from_secs_f64(self.given as f64 / rate).unwrap_or(Duration::from_secs(86_400)).max(elapsed))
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

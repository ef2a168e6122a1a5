//! Paces a shard's backfill: by its job's rate limit, by the time for which it may delay writers, and
//! by one memory budget for all backfills of the node.
//!
//! Operators hold what was read until a checkpoint lets them evict it. So the budget counts the
//! bytes read since each shard's last one.

use eddyline_env::clock;
use eddyline_operators::ScanCredit;
use eddyline_protocol::backfill::{BackfillStats, COMPLETE};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Unused rows of a rate limit expire after this long.
const MAX_BURST_SECONDS: f64 = 1.0;
/// A waiting reader gets no barriers, so it polls for a new rate limit.
const RATE_POLL_SECONDS: f64 = 0.1;

/// The work on one epoch of a backfill that writers should not wait for.
const PACED_EPOCH_NANOS: u64 = 250_000_000;
/// How much the rows of such an epoch may grow at once. Later rows may be slower.
const MAX_PACE_GROWTH: u64 = 16;

/// The memory budget of a node's backfills.
pub struct BackfillBudget {
    limit: AtomicU64,
    used: AtomicU64,
    scans: AtomicU64,
}

impl BackfillBudget {
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(BackfillBudget {
            limit: AtomicU64::new(limit),
            used: AtomicU64::new(0),
            scans: AtomicU64::new(0),
        })
    }

    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// Whether any backfill has read rows since its last checkpoint.
    pub fn is_in_use(&self) -> bool {
        self.used.load(Ordering::Relaxed) > 0
    }
}

/// One shard's share of the rate and the budget.
pub struct BackfillThrottle {
    budget: Arc<BackfillBudget>,
    /// Bytes read since the last checkpoint.
    held: u64,
    /// Rows that the rate limit allows now.
    tokens: Option<f64>,
    refilled_nanos: Option<u64>,
    /// The rate limit, and the time and progress when it took effect.
    baseline: Option<(Option<f64>, u64, u64)>,
    has_requested_checkpoint: bool,
    /// The rows that an epoch may read, if it is paced.
    pace: Option<u64>,
    /// Those of the last epoch, and of this one.
    epoch_rows: [u64; 2],
    rows_read: metrics::Counter,
}

impl BackfillThrottle {
    pub fn new(budget: Arc<BackfillBudget>, job: &str) -> Self {
        let rows_read = metrics::counter!("eddyline_backfill_rows_total", "job" => job.to_owned());
        budget.scans.fetch_add(1, Ordering::Relaxed);
        BackfillThrottle {
            budget,
            held: 0,
            tokens: None,
            refilled_nanos: None,
            baseline: None,
            has_requested_checkpoint: false,
            pace: None,
            epoch_rows: [0; 2],
            rows_read,
        }
    }

    /// Adds the rows that this shard's rate allows since the last call. Returns its progress with
    /// an estimate.
    pub fn refill(&mut self, rate: Option<f64>, progress: u64, now_nanos: u64) -> BackfillStats {
        let seconds = self
            .refilled_nanos
            .replace(now_nanos)
            .map_or(0.0, |last| (now_nanos - last) as f64 / 1e9);
        self.tokens = rate.map(|rate| {
            (self.tokens.unwrap_or(0.0) + rate * seconds).min((rate * MAX_BURST_SECONDS).ceil())
        });
        self.baseline.take_if(|(known, ..)| *known != rate);
        let (_, since_nanos, first) = *self.baseline.get_or_insert((rate, now_nanos, progress));
        let remaining_ms = ((now_nanos - since_nanos) / 1_000_000 * (COMPLETE - progress))
            .checked_div(progress - first);
        BackfillStats {
            scans: 1,
            progress,
            remaining_seconds: remaining_ms.map(|ms| ms.div_ceil(1000)),
            caught_up_readers: 0,
        }
    }

    /// Begins an epoch. `work_nanos` is what the job has needed for the one before the last, whose
    /// barrier has passed all its shards; `None`: it is not paced.
    pub fn pace(&mut self, work_nanos: Option<u64>) {
        let [measured, last] = self.epoch_rows;
        self.epoch_rows = [last, 0];
        self.pace = work_nanos.map(|nanos| match measured {
            0 => self.pace.unwrap_or(1),
            rows => (rows.saturating_mul(PACED_EPOCH_NANOS) / nanos.max(1))
                .clamp(1, rows.saturating_mul(MAX_PACE_GROWTH)),
        });
    }

    /// Charges what was read, and sets the next allowance. `buffered`: bytes that wait for their
    /// upload. Returns whether a checkpoint must be requested to free the budget.
    pub fn charge(&mut self, scan: &mut ScanCredit, buffered: u64) -> bool {
        let rows = std::mem::take(&mut scan.rows);
        let bytes = std::mem::take(&mut scan.bytes);
        self.rows_read.increment(rows);
        self.tokens = self.tokens.map(|tokens| tokens - rows as f64);
        self.held += bytes;
        let used = self.budget.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let limit = self.budget.limit.load(Ordering::Relaxed);
        // Every scan gets a page per checkpoint, so the pages of all must fit.
        scan.page_bytes = Some(limit / self.budget.scans.load(Ordering::Relaxed) / 2);
        let is_full = self.held > 0 && used + buffered / 2 > limit;
        self.epoch_rows[1] += rows;
        let paced = self.pace.map(|pace| pace.saturating_sub(self.epoch_rows[1]));
        let limits = [is_full.then_some(0), self.tokens.map(|tokens| tokens as u64), paced];
        scan.allowed_rows = limits.into_iter().flatten().min();
        is_full && !std::mem::replace(&mut self.has_requested_checkpoint, true)
    }

    /// Returns the shard's bytes to the budget.
    pub fn checkpoint(&mut self) {
        self.budget.used.fetch_sub(std::mem::take(&mut self.held), Ordering::Relaxed);
        self.has_requested_checkpoint = false;
    }
}

impl Drop for BackfillThrottle {
    fn drop(&mut self) {
        self.checkpoint();
        self.budget.scans.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Paces a source reader until it has caught up.
pub struct BacklogThrottle {
    /// Rows per second.
    rate: Box<dyn Fn() -> Option<f64> + Send + Sync>,
    /// The size and time of the last batch.
    last: (usize, clock::Instant),
}

impl BacklogThrottle {
    pub fn new(rate: impl Fn() -> Option<f64> + Send + Sync + 'static) -> Self {
        BacklogThrottle { rate: Box::new(rate), last: (0, clock::now()) }
    }

    pub fn charge(&mut self, rows: usize) {
        self.last = (rows, clock::now());
    }

    /// Waits until the next batch may be read.
    pub async fn admit(&self) {
        while let Some(rate) = (self.rate)() {
            let seconds = if rate > 0.0 {
                self.last.0 as f64 / rate - self.last.1.elapsed().as_secs_f64()
            } else {
                RATE_POLL_SECONDS
            };
            if seconds <= 0.0 {
                return;
            }
            clock::sleep(Duration::from_secs_f64(seconds.clamp(0.001, RATE_POLL_SECONDS))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(throttle: &mut BackfillThrottle, rows: u64, bytes: u64) -> (bool, Option<u64>) {
        let mut scan = ScanCredit { rows, bytes, ..ScanCredit::default() };
        (throttle.charge(&mut scan, 0), scan.allowed_rows)
    }

    #[test]
    fn scans_share_the_budget_until_a_checkpoint() {
        let budget = BackfillBudget::new(100);
        let [mut a, mut b] = ["1", "2"].map(|job| BackfillThrottle::new(budget.clone(), job));
        assert_eq!(read(&mut a, 1, 101), (true, Some(0)));
        assert_eq!(read(&mut a, 0, 0), (false, Some(0)));
        assert_eq!(read(&mut b, 0, 0), (false, None));
        assert_eq!(read(&mut b, 1, 10), (true, Some(0)));
        drop(a);
        assert_eq!(read(&mut b, 1, 10), (false, None));
    }

    #[test]
    fn the_rate_limits_rows_and_gives_the_estimate() {
        let mut throttle = BackfillThrottle::new(BackfillBudget::new(u64::MAX), "1");
        assert_eq!(throttle.refill(Some(100.0), 5000, 0).remaining_seconds, None);
        throttle.refill(Some(100.0), 5000, 500_000_000);
        assert_eq!(read(&mut throttle, 20, 0), (false, Some(30)));
        assert_eq!(throttle.refill(Some(100.0), 6000, 10_000_000_000).remaining_seconds, Some(40));
        assert_eq!(read(&mut throttle, 0, 0), (false, Some(100)));
        throttle.refill(Some(0.0), 6000, 11_000_000_000);
        assert_eq!(read(&mut throttle, 0, 0), (false, Some(0)));
    }
}

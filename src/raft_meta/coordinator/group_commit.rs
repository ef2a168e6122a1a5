//! The size of a domain's commit groups.
//!
//! Without a delay, busy clients split into two groups that take turns. So a checkpoint waits
//! briefly for as many writers as the last commit has answered. A lone client never waits.

const MAX_DELAY_US: u64 = 5_000;
/// The delay is at most so many times the duration of the last checkpoint.
const DELAY_FACTOR: u64 = 2;
/// A commit counts as slow if it takes so many times as long as its barrier.
const SLOW_COMMIT_FACTOR: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// Writes that wait for the next checkpoint.
    queued: u32,
    /// Writes in the checkpoints in flight.
    in_flight: u32,
    /// Writers of the last commit that have not come back.
    expected: u32,
    until_us: u64,
    barrier_us: u64,
    checkpoint_us: u64,
}

impl GroupCommit {
    pub fn write_queued(&mut self) {
        self.queued = self.queued.saturating_add(1);
        self.expect_one_less();
    }

    /// A writer has come back, or waits for a lock.
    pub fn expect_one_less(&mut self) {
        self.expected = self.expected.saturating_sub(1);
    }

    pub fn checkpoint_injected(&mut self) {
        self.in_flight = std::mem::take(&mut self.queued);
    }

    pub fn checkpoint_collected(&mut self, took_us: u64) {
        self.barrier_us = took_us;
    }

    pub fn committed(&mut self, now_us: u64, took_us: u64) {
        (self.expected, self.checkpoint_us) = (std::mem::take(&mut self.in_flight), took_us);
        self.until_us = now_us + (took_us * DELAY_FACTOR).min(MAX_DELAY_US);
    }

    /// The end of the delay, while the next checkpoint waits for more writers.
    pub fn delayed_until_us(&self, now_us: u64) -> Option<u64> {
        (self.queued > 0 && self.expected > 0 && now_us < self.until_us).then_some(self.until_us)
    }

    /// Whether an extra barrier would release row locks much earlier than the next checkpoint.
    pub fn is_slow(&self) -> bool {
        self.checkpoint_us >= self.barrier_us * SLOW_COMMIT_FACTOR
    }
}

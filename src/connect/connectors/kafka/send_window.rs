//! Flow control for the sink, so that a write to slow or throttling brokers ends before its
//! timeouts.

use std::time::Duration;

/// What each message counts in addition to its size, because brokers and queues also limit the
/// number of messages.
pub(super) const MESSAGE_OVERHEAD_BYTES: usize = 1 << 10;
const MIN_BYTES: usize = 8 << 10;

/// How much is sent before waiting for acknowledgements. It starts small, and doubles while the
/// brokers keep up.
pub(super) struct SendWindow {
    pub bytes: usize,
    /// How long a window should take. A write sends no more after this long.
    pub budget: Duration,
    /// The producer's own delay, which says nothing about the brokers' rate.
    linger: Duration,
}

impl SendWindow {
    /// A write then takes at most about half of `timeout`.
    pub fn new(timeout: Duration, linger: Duration) -> Self {
        SendWindow { bytes: MIN_BYTES, budget: timeout / 4, linger }
    }

    /// Starts small again, after a timeout.
    pub fn reset(&mut self) {
        self.bytes = MIN_BYTES;
    }

    /// Adapts to the time in which `sent` bytes were acknowledged.
    pub fn adapt(&mut self, sent: usize, elapsed: Duration) {
        let headroom = self.budget.div_duration_f64(elapsed.saturating_sub(self.linger)).min(2.0);
        let floor = if headroom < 1.0 { MIN_BYTES } else { self.bytes };
        self.bytes = floor.max((sent as f64 * headroom) as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate() {
        let mut window = SendWindow::new(Duration::from_secs(16), Duration::from_secs(1));
        for (sent_kib, seconds, expected_kib) in
            [(64, 0, 128), (128, 2, 256), (1, 2, 256), (256, 5, 256), (256, 9, 128), (1, 9, 8)]
        {
            window.adapt(sent_kib << 10, Duration::from_secs(seconds));
            assert_eq!(window.bytes >> 10, expected_kib);
        }
    }
}

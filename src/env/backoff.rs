//! Pauses between attempts, which double up to a limit.

use crate::clock;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Backoff {
            first: Duration::from_millis(first),
            longest: Duration::from_millis(longest),
            failures: 0,
        }
    }

    /// The pause after a failure that follows so many others.
    pub fn after(&self, earlier: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(earlier)).min(self.longest)
    }

    /// Counts a failure, and returns the pause after it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.after(self.failures);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// The same for work that should run for ever. If it outlasted the longest pause, it had
    /// recovered.
    pub fn after_run(&mut self, lasted: Duration) -> Duration {
        if lasted > self.longest {
            self.reset();
        }
        self.next_pause()
    }

    /// Counts a failure, and sleeps.
    pub async fn pause(&mut self) {
        clock::sleep(self.next_pause()).await;
    }

    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_start_again_after_a_long_run() {
        let mut backoff = Backoff::from_millis(100, 500);
        let pauses = [(); 5].map(|()| backoff.next_pause().as_millis());
        assert_eq!(pauses, [100, 200, 400, 500, 500]);
        assert_eq!(backoff.after(u32::MAX).as_millis(), 500);
        assert_eq!(backoff.after_run(Duration::from_millis(400)).as_millis(), 500);
        assert_eq!(backoff.after_run(Duration::from_secs(1)).as_millis(), 100);
    }
}

//! Keeps a jump of the wall clock away from decisions that cannot be undone.
//!
//! The *trusted time* is the wall clock, except that it ignores a jump for a while and goes on with
//! the monotonic clock. A jump that is taken back in that time has no effect.

/// A smaller step is followed at once.
pub const JUMP_TOLERANCE_MS: u64 = 5_000;
/// A jump is ignored for as long as it is large, and at most this long.
const MAX_HOLD_MS: u64 = 300_000;

/// Offsets are the wall clock less the monotonic one, in milliseconds.
#[derive(Default)]
pub(crate) struct ClockGuard {
    offset: Option<i64>,
    /// The offset before the last jump that was accepted. A return to it is a correction.
    previous: Option<i64>,
    /// The monotonic time at which a jump was first seen.
    jumped_at: Option<u64>,
    /// How long the machine had been suspended when `offset` was accepted.
    suspended_ms: i64,
}

impl ClockGuard {
    /// The trusted time. `suspended_ms` is called rarely.
    pub fn read(&mut self, wall_ms: u64, monotonic_ms: u64, suspended_ms: impl Fn() -> i64) -> u64 {
        let now = wall_ms as i64 - monotonic_ms as i64;
        let is_near = |offset: i64| offset.abs_diff(now) <= JUMP_TOLERANCE_MS;
        match self.offset {
            Some(offset) if is_near(offset) => {}
            Some(offset) => {
                let is_new = self.jumped_at.is_none();
                // Readings of several threads arrive in any order.
                let held_ms =
                    monotonic_ms.saturating_sub(*self.jumped_at.get_or_insert(monotonic_ms));
                let is_real = held_ms >= offset.abs_diff(now).min(MAX_HOLD_MS)
                    || self.previous.is_some_and(is_near)
                    || is_new && is_near(offset + suspended_ms() - self.suspended_ms);
                if !is_real {
                    return monotonic_ms.saturating_add_signed(offset);
                }
                self.previous = Some(offset);
                self.suspended_ms = suspended_ms();
            }
            None => self.suspended_ms = suspended_ms(),
        }
        self.offset = Some(now);
        self.jumped_at = None;
        wall_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;

    fn started() -> ClockGuard {
        let mut guard = ClockGuard::default();
        assert_eq!(guard.read(START, 0, || 0), START);
        guard
    }

    #[test]
    fn a_jump_that_is_taken_back_has_no_effect() {
        for wrong in [START + DAY, START - DAY] {
            let mut guard = started();
            assert_eq!(guard.read(wrong + 1000, 1000, || 0), START + 1000);
            assert_eq!(guard.read(wrong + 5000, 5000, || 0), START + 5000);
            assert_eq!(guard.read(START + 6000, 6000, || 0), START + 6000);
        }
    }

    #[test]
    fn a_jump_that_lasts_is_accepted_and_its_correction_at_once() {
        let mut guard = started();
        assert_eq!(guard.read(START + DAY, 0, || 0), START);
        assert_eq!(guard.read(START + DAY + 300_000, 300_000, || 0), START + DAY + 300_000);
        assert_eq!(guard.read(START + 301_000, 301_000, || 0), START + 301_000);
    }

    #[test]
    fn a_suspended_machine_has_no_jump() {
        assert_eq!(started().read(START + DAY, 0, || DAY as i64), START + DAY);
    }
}

//! The logical clock: one tick is one transaction of a domain.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Bits of an epoch that count within one millisecond.
const SEQUENCE_BITS: u32 = 16;
/// The era is in the bits from this one on. The time below them lasts until the year 2248.
const ERA_SHIFT: u32 = 59;
/// Epochs are also `bigint` values.
const LAST_ERA: u64 = 15;
const MAX_MILLIS: u64 = (1 << (ERA_SHIFT - SEQUENCE_BITS)) - 1;

/// One tick of the logical clock: an era, milliseconds since the Unix epoch, and a sequence
/// number. The era is 0 until the clock is set back, which lets epochs go on rising.
///
/// All domains draw from one increasing series, so epochs of different domains compare; 0 is
/// "before everything".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Before every real epoch.
    pub const ZERO: Epoch = Epoch(0);
    /// After every real epoch: reading at `MAX` sees the newest of everything.
    pub const MAX: Epoch = Epoch(u64::MAX);

    /// The first epoch of a millisecond in the first era.
    pub fn from_millis(millis: u64) -> Self {
        Epoch::ZERO.at_millis(millis)
    }

    /// The first epoch of a millisecond in this one's era.
    pub fn at_millis(self, millis: u64) -> Self {
        Epoch(self.era() << ERA_SHIFT | millis.min(MAX_MILLIS) << SEQUENCE_BITS)
    }

    /// The last epoch of a millisecond in this one's era.
    pub fn end_of_millis(self, millis: u64) -> Self {
        Epoch(self.at_millis(millis).0 | ((1 << SEQUENCE_BITS) - 1))
    }

    pub fn era(self) -> u64 {
        self.0 >> ERA_SHIFT
    }

    /// The first epoch of a millisecond in the next era, if there is one.
    pub fn next_era(self, millis: u64) -> Option<Self> {
        (self.era() < LAST_ERA).then(|| Epoch((self.era() + 1) << ERA_SHIFT).at_millis(millis))
    }

    /// Its time, and ten years for each era: it rises where other systems need a time as a version.
    pub fn version_millis(self) -> u64 {
        self.millis() + self.era() * 3650 * 86_400_000
    }

    /// Milliseconds since the Unix epoch.
    pub fn millis(self) -> u64 {
        self.0 >> SEQUENCE_BITS & MAX_MILLIS
    }

    /// The row ID at which earlier releases started in this epoch: 4 million for each millisecond.
    pub fn row_id(self) -> u64 {
        (self.millis() << SEQUENCE_BITS | self.0 & 0xffff) << 6
    }

    /// The smallest epoch that is larger than `self` and not before the given time.
    pub fn next(self, now_millis: u64) -> Self {
        self.at_millis(now_millis).max(Epoch(self.0 + 1))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_moves_on_when_the_clock_stands_still_or_goes_back() {
        let e = Epoch::from_millis(1000);
        assert_eq!(e.next(1000), Epoch(e.0 + 1));
        assert_eq!(e.next(10), Epoch(e.0 + 1));
        assert_eq!(e.next(1001), Epoch::from_millis(1001));
        assert_eq!(e.next(1001).millis(), 1001);
    }
}

//! When the entries of a queue arrived, so that the age of the oldest is known.

use std::collections::VecDeque;

/// Beyond this, every other mark is dropped, and its entries count as those before them.
const MAX_MARKS: usize = 4096;

/// Ascending queue positions, each with the arrival time of the entries from there on.
#[derive(Debug, Default)]
pub(crate) struct ArrivalTimes(VecDeque<(i64, u64)>);

impl ArrivalTimes {
    /// Notes that entries from `position` on have arrived, unless that is known. Those before
    /// `head` have left.
    pub fn note(&mut self, position: i64, millis: u64, head: i64) {
        self.0.drain(..self.0.partition_point(|(start, _)| *start <= head).saturating_sub(1));
        if self.0.len() >= MAX_MARKS {
            self.0 = self.0.iter().copied().step_by(2).collect();
        }
        if self.0.back().is_none_or(|(last, _)| *last < position) {
            self.0.push_back((position, millis));
        }
    }

    /// Forgets the arrivals from a position on.
    pub fn truncate(&mut self, end: i64) {
        self.0.truncate(self.0.partition_point(|(start, _)| *start < end));
    }

    /// When the entry at `head` arrived, in a queue that ends at `end`. An arrival noted at the end
    /// counts.
    pub fn oldest(&self, head: i64, end: i64) -> Option<u64> {
        let (start, millis) =
            self.0.get(self.0.partition_point(|(start, _)| *start <= head).checked_sub(1)?)?;
        (head < end || *start == head).then_some(*millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_head_keeps_its_arrival_time_in_a_long_queue() {
        let mut times = ArrivalTimes::default();
        (0..20_000).for_each(|at| times.note(at * 10, at as u64, 0));
        assert!(times.0.len() <= MAX_MARKS);
        assert_eq!(
            [5, 199_995, 200_000].map(|head| times.oldest(head, 200_000)),
            [Some(0), Some(19_999), None]
        );
        times.note(200_000, 7, 200_000);
        assert_eq!(times.oldest(200_000, 200_000), Some(7));
        times.truncate(200_000);
        assert_eq!(times.oldest(200_000, 200_000), None);
    }
}

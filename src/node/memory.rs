//! Keeps the process near its memory limit by adjusting the budgets of operator state and backfills.

use eddyline_actors::StreamWorker;
use eddyline_env::clock;
use eddyline_ledger::MemoryPlan;
use std::time::Duration;

/// Backfills keep uploads and compactions busy, so they need further headroom: a sixth of the
/// limit, up to this.
const MAX_BACKFILL_HEADROOM: u64 = 256 << 20;

/// Interval between budget adjustments.
const TICK: Duration = Duration::from_millis(500);
/// Samples per tick while the resident size changes.
const BURST_SAMPLES: u32 = 10;
/// Target resident size, as a fraction of the limit.
const TARGET_FRACTION: f64 = 0.94;
/// The least distance from a small limit. Compactions and huge pages move the resident size by tens
/// of megabytes, whatever the limit.
const MIN_HEADROOM: u64 = 64 << 20;

/// Adjusts the budget until the future is dropped.
pub(crate) async fn watch(worker: StreamWorker, limit: u64) {
    let backfills = worker.backfill_budget();
    let headroom = MAX_BACKFILL_HEADROOM.min(limit / 6);
    let mut before = 0;
    loop {
        let state = worker.state_memory();
        let resident = resident_bytes();
        if let Some(resident) = resident {
            state.set_limit(next_share(limit, resident, state.limit(), state.held()));
        }
        // While the process grows, it is sampled often enough to act before the limit.
        let samples =
            if resident.unwrap_or(0).abs_diff(before) > limit / 256 || backfills.is_in_use() {
                BURST_SAMPLES
            } else {
                1
            };
        before = resident.unwrap_or(0);
        let mut last = before;
        for _ in 0..samples {
            clock::sleep(TICK / samples).await;
            let now = resident_bytes().unwrap_or(0);
            let expected = now + now.saturating_sub(last) * u64::from(samples);
            state.note_process(now, expected, limit);
            let is_near_limit = now + 3 * headroom > limit;
            backfills.set_limit(MemoryPlan::new(limit).backfill_bytes(is_near_limit) as u64);
            if backfills.is_in_use() {
                state.set_limit(state.limit().min(next_share(
                    limit,
                    now + headroom,
                    state.limit(),
                    state.held(),
                )));
            }
            last = now;
        }
    }
}

/// The next budget of operator state. It shrinks at once and grows slowly, because evicted state
/// must be read again.
fn next_share(limit: u64, resident: u64, share: u64, held: u64) -> u64 {
    let target = (limit as f64 * TARGET_FRACTION).min((limit - MIN_HEADROOM.min(limit / 4)) as f64);
    let room = target - resident as f64;
    // Cutting the part of the share that is not in use would free nothing.
    let share = if room < 0.0 { share.min(held) } else { share };
    let change = if room < 0.0 { room / 4.0 } else { (room / 32.0).min(limit as f64 / 256.0) };
    let (least, most) = MemoryPlan::new(limit).state_bytes();
    ((share as f64 + change).max(0.0) as u64).clamp(least as u64, most as u64)
}

/// Whether the process has no room for a burst of work.
pub(crate) fn is_under_pressure(limit: u64) -> bool {
    resident_bytes().is_some_and(|resident| resident > limit / 4 * 3)
}

/// The resident set size, if the system reports it.
fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS")
}

/// A size in `/proc/self/status`.
pub(super) fn status_bytes(field: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix(field)?.strip_prefix(':'))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_gives_way_to_the_rest_of_the_process_and_gets_its_share_back() {
        let limit = 1 << 30;
        let settle = |rest: u64, mut share: u64| {
            // State fills its share.
            (0..500).for_each(|_| share = next_share(limit, rest + share, share, share));
            share
        };
        let most = MemoryPlan::new(limit).state_bytes().1 as u64;
        let crowded = settle(800 << 20, most);
        let held = (800u64 << 20) + crowded;
        assert!(held.abs_diff((limit as f64 * TARGET_FRACTION) as u64) < 8 << 20, "{held}");
        assert_eq!(settle(100 << 20, crowded), most);
        assert_eq!(settle(5 << 30, most), most / 4);
        assert_eq!(next_share(256 << 20, 200 << 20, 96 << 20, 50 << 20), 48 << 20);
        assert!(resident_bytes().is_none_or(|bytes| bytes > 1 << 20));
    }
}

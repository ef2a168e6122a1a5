//! A frontend's memory of health and usage: the latest sample, and a day of minutes.

use super::usage::{JobUsage, UsageCounters};
use super::{HealthReport, HealthStatus, ObjectHealth};
use crate::SystemState;
use eddyline_protocol::Catalog;
use eddyline_types::ObjectId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

const KEPT_MINUTES: u32 = 24 * 60;
/// Beyond this, every other sample of an input's lag is dropped.
const MAX_LAG_SAMPLES: usize = 256;

/// One relation in one minute: the worst status and lag, mean rates, and the last sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct MinuteSummary {
    pub status: HealthStatus,
    pub lag_ms: u64,
    pub rows_in: f32,
    pub rows_out: f32,
    pub busy: f32,
    pub state_bytes: u64,
    pub storage_bytes: u64,
}

#[derive(Default)]
struct RelationHistory {
    /// Runs of equal minutes, so that an idle relation costs nothing. The last one is the current
    /// minute.
    minutes: VecDeque<(Range<u32>, MinuteSummary)>,
    /// The time that the samples of the current minute cover.
    seconds: f64,
    /// Times with the lag of rows that arrived then, back to the oldest row in its queue.
    input_lags: VecDeque<(u64, u64)>,
}

impl RelationHistory {
    fn add(&mut self, minute: u32, seconds: f64, health: &ObjectHealth, usage: &JobUsage) {
        if self.minutes.back().is_none_or(|(last, _)| last.end <= minute) {
            match (self.minutes.pop_back(), self.minutes.back_mut()) {
                (Some((range, done)), Some((run, same)))
                    if run.end == range.start && *same == done =>
                {
                    run.end = range.end
                }
                (done, _) => self.minutes.extend(done),
            }
            let oldest = minute.saturating_sub(KEPT_MINUTES);
            self.minutes.drain(..self.minutes.partition_point(|(run, _)| run.end <= oldest));
            self.minutes.iter_mut().take(1).for_each(|(run, _)| run.start = run.start.max(oldest));
            self.minutes.push_back((minute..minute + 1, MinuteSummary::default()));
            self.seconds = 0.0;
        }
        self.seconds += seconds;
        let mean =
            |known: f32, rate: f64| known + (rate as f32 - known) * (seconds / self.seconds) as f32;
        let Some((_, current)) = self.minutes.back_mut() else { return };
        *current = MinuteSummary {
            status: current.status.max(health.status()),
            lag_ms: current.lag_ms.max(health.lag_ms),
            rows_in: mean(current.rows_in, usage.rows_in),
            rows_out: mean(current.rows_out, usage.rows_out),
            busy: mean(current.busy, usage.busy),
            state_bytes: usage.state_bytes,
            storage_bytes: usage.storage_bytes,
        };
    }

    fn add_input_lag(&mut self, now: u64, health: &ObjectHealth) {
        if self.input_lags.len() == MAX_LAG_SAMPLES {
            self.input_lags = self.input_lags.iter().copied().step_by(2).collect();
        }
        self.input_lags.push_back((now, health.input_lag_ms));
        let needed = self
            .input_lags
            .partition_point(|(time, _)| *time <= now.saturating_sub(health.queue_ms));
        self.input_lags.drain(..needed.saturating_sub(1));
    }
}

#[derive(Default)]
struct MonitorState {
    report: Arc<HealthReport>,
    usage: BTreeMap<ObjectId, JobUsage>,
    histories: BTreeMap<ObjectId, RelationHistory>,
}

/// Filled by [`HealthMonitor::record`].
#[derive(Default)]
pub struct HealthMonitor {
    counters: Mutex<(Option<eddyline_env::clock::Instant>, UsageCounters)>,
    state: Mutex<MonitorState>,
}

impl HealthMonitor {
    /// Takes a sample.
    pub fn record(&self, catalog: &Catalog, system: &dyn SystemState, report: HealthReport) {
        let mut counters = self.counters.lock();
        let seconds = counters
            .0
            .replace(eddyline_env::clock::now())
            .map(|last| last.elapsed().as_secs_f64().max(1e-3));
        // The first sample has no rates.
        let usage = counters.1.advance(catalog, system, seconds.unwrap_or(f64::INFINITY));
        let (now, mut state) = (eddyline_env::clock::unix_millis(), self.state.lock());
        state.histories.retain(|id, _| report.contains_key(id));
        for (id, health) in &report {
            let history = state.histories.entry(*id).or_default();
            history.add(
                (now / 60_000) as u32,
                seconds.unwrap_or(1e-3),
                health,
                usage.get(id).unwrap_or(&JobUsage::default()),
            );
            history.add_input_lag(now, health);
        }
        (state.report, state.usage) = (Arc::new(report), usage);
    }

    /// The report of the last sample.
    pub fn report(&self) -> Arc<HealthReport> {
        self.state.lock().report.clone()
    }

    pub(crate) fn usage(&self, relation: ObjectId) -> JobUsage {
        self.state.lock().usage.get(&relation).cloned().unwrap_or_default()
    }

    /// Minutes since 1970, the oldest first.
    pub(crate) fn minutes(&self, relation: ObjectId) -> Vec<(u32, MinuteSummary)> {
        let state = self.state.lock();
        let runs = state.histories.get(&relation).into_iter().flat_map(|history| &history.minutes);
        runs.flat_map(|(run, summary)| run.clone().map(|minute| (minute, *summary))).collect()
    }

    /// The lag that rows had when they reached a relation at `time`, interpolated between the
    /// samples and the `current` time and lag.
    pub(super) fn input_lag_at(
        &self,
        relation: ObjectId,
        time: u64,
        current: (u64, u64),
    ) -> Option<u64> {
        let state = self.state.lock();
        let samples = &state.histories.get(&relation)?.input_lags;
        let next = samples.partition_point(|(sampled, _)| *sampled <= time);
        let (to, last) = samples.get(next).copied().unwrap_or(current);
        // Before the first sample, it grew by between nothing and a second per second.
        let Some((from, first)) = next.checked_sub(1).map(|at| samples[at]) else {
            return Some(last.saturating_sub(to.saturating_sub(time) / 2));
        };
        let share = ((time - from) as f64 / to.saturating_sub(from).max(1) as f64).min(1.0);
        Some((first as f64 + (last as f64 - first as f64) * share) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_kept_and_idle_minutes_are_one_run() {
        let mut history = RelationHistory::default();
        (0..3000).for_each(|minute| {
            history.add(minute, 60.0, &ObjectHealth::default(), &JobUsage::default())
        });
        for (seconds, rows_in, lag_ms) in [(10.0, 400.0, 7), (30.0, 0.0, 2)] {
            history.add(
                3000,
                seconds,
                &ObjectHealth { lag_ms, ..Default::default() },
                &JobUsage { rows_in, ..Default::default() },
            );
        }
        let busy = MinuteSummary { rows_in: 100.0, lag_ms: 7, ..Default::default() };
        assert_eq!(history.minutes, [(1560..3000, MinuteSummary::default()), (3000..3001, busy)]);
    }

    #[test]
    fn a_queued_row_keeps_the_lag_that_it_arrived_with() {
        let monitor = HealthMonitor::default();
        for now in (0..=10_000).step_by(2000) {
            let health =
                ObjectHealth { input_lag_ms: now / 2, queue_ms: now / 2, ..Default::default() };
            monitor
                .state
                .lock()
                .histories
                .entry(ObjectId(1))
                .or_default()
                .add_input_lag(now, &health);
        }
        assert_eq!(
            [5500, 10_500].map(|time| monitor.input_lag_at(ObjectId(1), time, (11_000, 5500))),
            [Some(2750), Some(5250)]
        );
    }
}

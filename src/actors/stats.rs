//! Shard and operator statistics. Written by the shard's task, read by the system catalog and the
//! metrics.

use eddyline_protocol::codec::since;
use eddyline_protocol::control::JobStats;
use eddyline_protocol::watermark::WatermarkStatus;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of one operator of one shard since it was built.
#[derive(Debug, Default)]
pub struct OperatorStats {
    /// For example `HashAgg 7`.
    pub name: Arc<str>,
    pub rows_in: AtomicU64,
    pub rows_out: AtomicU64,
    /// Time in its calls.
    pub busy_nanos: AtomicU64,
    /// Rows of its state, at the last barrier.
    pub state_rows: AtomicU64,
    /// Bytes of its state, at the last barrier.
    pub state_bytes: AtomicU64,
    /// Its watermarks, at the last barrier.
    pub watermarks: parking_lot::Mutex<Vec<WatermarkStatus>>,
    /// `rows_in` at the last barrier, and an entry for each watermark.
    pub(crate) watermark_times: parking_lot::Mutex<(u64, Vec<crate::delays::WatermarkTimes>)>,
}

/// Counters of one shard since it was built. All durations in nanoseconds.
#[derive(Debug, Default)]
pub struct ShardStats {
    pub backfill: parking_lot::Mutex<eddyline_protocol::backfill::BackfillStats>,
    /// Its operators, in order.
    pub operators: Vec<Arc<OperatorStats>>,
    /// Rows that entered from a source, from DML, from the backfilled table or from channels.
    pub rows_in: AtomicU64,
    /// Rows that left the chain.
    pub rows_out: AtomicU64,
    /// Error records.
    pub errors: AtomicU64,
    /// Time in operators and dispatch.
    pub busy_nanos: AtomicU64,
    /// Its [work](crate::chain::ShardContext::work_nanos) on the last epoch that it has closed.
    pub epoch_work_nanos: AtomicU64,
    /// Time waiting for credits of receivers.
    pub blocked_nanos: AtomicU64,
    /// Time between the first and the last channel's barrier.
    pub alignment_nanos: AtomicU64,
    /// Messages that wait for the task.
    pub queued: AtomicU64,
    /// Bytes of operator state, at the last barrier.
    pub state_bytes: AtomicU64,
    /// The last barrier that it passed.
    pub epoch: AtomicU64,
    /// The queues of its operators that make external calls.
    pub call_queues: Vec<Arc<eddyline_operators::CallQueue>>,
    /// The channels of those that call user-defined functions.
    pub function_channels: Vec<Arc<eddyline_operators::functions::channel::FunctionChannel>>,
}

/// Adds a shard's statistics to its job's metrics at every barrier.
pub struct JobMetrics {
    busy: metrics::Gauge,
    blocked: metrics::Gauge,
    alignment: metrics::Gauge,
    state: metrics::Gauge,
    errors: metrics::Counter,
    /// Values reported so far: busy, blocked, alignment, state, errors.
    reported: [u64; 5],
}

impl JobMetrics {
    /// Metrics of a job; its shards share them.
    pub fn new(job: &str) -> Self {
        let job = job.to_owned();
        JobMetrics {
            busy: metrics::gauge!("eddyline_job_busy_seconds_total", "job" => job.clone()),
            blocked: metrics::gauge!("eddyline_job_credit_wait_seconds_total", "job" => job.clone()),
            alignment: metrics::gauge!("eddyline_job_alignment_seconds_total", "job" => job.clone()),
            state: metrics::gauge!("eddyline_job_state_bytes", "job" => job.clone()),
            errors: metrics::counter!("eddyline_job_error_rows_total", "job" => job),
            reported: [0; 5],
        }
    }

    /// Adds what changed since the last call.
    pub fn report(&mut self, stats: &ShardStats) {
        let now = [
            &stats.busy_nanos,
            &stats.blocked_nanos,
            &stats.alignment_nanos,
            &stats.state_bytes,
            &stats.errors,
        ]
        .map(get);
        let grown = |i: usize| now[i].saturating_sub(self.reported[i]);
        self.busy.increment(grown(0) as f64 / 1e9);
        self.blocked.increment(grown(1) as f64 / 1e9);
        self.alignment.increment(grown(2) as f64 / 1e9);
        self.state.increment(now[3] as f64 - self.reported[3] as f64);
        self.errors.increment(grown(4));
        self.reported = now;
    }
}

impl Drop for JobMetrics {
    fn drop(&mut self) {
        // The state is gone with its shard.
        self.state.decrement(self.reported[3] as f64);
    }
}

/// One shard, as the system catalog shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDetail {
    pub job: eddyline_types::JobId,
    /// Fragment and position.
    pub shard: eddyline_types::ShardId,
    /// Head and chain, e.g. `Receive > HashAgg > Materialize`.
    pub operators: String,
    pub node: eddyline_types::NodeId,
    /// Which arbiter runs it.
    pub arbiter: u32,
    /// See [`ShardStats`]; durations in microseconds.
    pub rows_in: u64,
    pub rows_out: u64,
    pub busy_micros: u64,
    pub blocked_micros: u64,
    pub queued: u64,
    pub state_bytes: u64,
    /// The last barrier that it passed.
    pub epoch: eddyline_types::Epoch,
    /// Its operators, in order.
    pub parts: Vec<OperatorDetail>,
}

/// One operator of a shard; see [`OperatorStats`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorDetail {
    pub name: Arc<str>,
    pub rows_in: u64,
    pub rows_out: u64,
    pub busy_micros: u64,
    pub state_rows: u64,
    pub state_bytes: u64,
    #[serde(deserialize_with = "since::<13, _, _>")]
    pub watermarks: Vec<WatermarkStatus>,
}

impl OperatorStats {
    /// Takes the watermarks of a barrier, and counts the rows that were set aside since the last
    /// one.
    pub(crate) fn report_watermarks(&self, latest: Vec<WatermarkStatus>, job: &str) {
        if latest.is_empty() {
            return;
        }
        let total =
            |all: &[WatermarkStatus]| all.iter().map(|status| status.late_rows).sum::<u64>();
        let mut reported = self.watermarks.lock();
        metrics::counter!("eddyline_late_rows_total", "job" => job.to_owned())
            .increment(total(&latest).saturating_sub(total(&reported)));
        let (rows, times) = &mut *self.watermark_times.lock();
        let has_rows = std::mem::replace(rows, get(&self.rows_in)) < *rows;
        times.resize_with(latest.len(), Default::default);
        times
            .iter_mut()
            .zip(reported.iter().zip(&latest))
            .for_each(|(time, (before, now))| time.update(before, now, has_rows));
        *reported = latest;
    }

    pub(crate) fn detail(&self) -> OperatorDetail {
        OperatorDetail {
            watermarks: self.watermarks.lock().clone(),
            name: self.name.clone(),
            rows_in: get(&self.rows_in),
            rows_out: get(&self.rows_out),
            busy_micros: get(&self.busy_nanos) / 1000,
            state_rows: get(&self.state_rows),
            state_bytes: get(&self.state_bytes),
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, value: u64) {
    counter.fetch_add(value, Ordering::Relaxed);
}

pub(crate) fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Adds a shard's statistics to its job's. Rows exchanged between fragments of the job are not
/// counted.
pub(crate) fn add_to_job(job: &mut JobStats, shard: &ShardStats, is_entry: bool, is_output: bool) {
    job.shards += 1;
    // A stalled call explains more than a slow one.
    let stalled = shard
        .call_queues
        .iter()
        .find_map(|queue| queue.failing_since().and_then(|_| queue.outage()));
    let stalled = stalled.or_else(|| {
        shard.function_channels.iter().find_map(|channel| Some(channel.current_stall()?.reason))
    });
    job.outage = stalled
        .or(job.outage.take())
        .or_else(|| shard.call_queues.iter().find_map(|queue| queue.outage()));
    let has_backlog =
        shard.function_channels.iter().any(|channel| channel.backlog_since().is_some());
    job.outage = job.outage.take().or_else(|| {
        has_backlog.then(|| "it is catching up on rows that waited for a function".to_owned())
    });
    job.is_over_budget |= shard.call_queues.iter().any(|queue| queue.is_over_budget());
    job.errors += get(&shard.errors);
    if is_entry {
        job.rows_in += get(&shard.rows_in);
    }
    if is_output {
        job.rows_out += get(&shard.rows_out);
    }
}

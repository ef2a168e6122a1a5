//! Measures how long data waits in this node's shards, for the health model.

use crate::worker::StreamWorker;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::delay::{DelayStage, StageDelay};
use eddyline_protocol::plan::WatermarkLabel;
use eddyline_protocol::watermark::WatermarkStatus;
use eddyline_types::JobId;
use std::collections::BTreeMap;

/// The times of a source reader, in Unix milliseconds.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReaderTimes {
    pub unread_since: Option<u64>,
    /// Also set from the reader's start until its first batch, which a paused one never gives.
    pub blocked_since: Option<u64>,
    pub has_worked: bool,
}

/// When a watermark has moved and stood still, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatermarkTimes {
    changed: u64,
    /// The first and the last arrival of rows since then.
    rows: Option<(u64, u64)>,
}

impl WatermarkTimes {
    pub fn update(&mut self, before: &WatermarkStatus, now: &WatermarkStatus, has_rows: bool) {
        let time = clock::unix_millis();
        if self.changed == 0
            || (now.time, &now.label, now.holder.is_some())
                != (before.time, &before.label, before.holder.is_some())
        {
            *self = WatermarkTimes { changed: time, rows: None };
        } else if has_rows {
            self.rows.get_or_insert((time, time)).1 = time;
        }
    }
}

/// An input is late for as long as its own rows, or the job's other inputs, have gone on without
/// its watermark. An idle one is not.
fn watermark_delays(
    catalog: &Catalog,
    job: JobId,
    all: &[(WatermarkStatus, WatermarkTimes)],
) -> Vec<StageDelay> {
    // A date, a counter or a window's bound may stand still for long.
    let is_declared_timestamp = |label: &WatermarkLabel| {
        let relation = catalog
            .relations
            .get(&label.relation)
            .filter(|relation| relation.time.watermark.is_some());
        relation
            .and_then(|relation| relation.columns.get(label.column))
            .is_some_and(|column| matches!(column.ty.data_type, DataType::Timestamp(..)))
    };
    let active = all.iter().filter_map(|(status, times)| {
        Some((&status.label, status.holder.as_ref()?.relation, times))
    });
    let inputs = active.clone().filter(|(label, ..)| is_declared_timestamp(label));
    let delay = |(_, holder, times): (_, _, &WatermarkTimes)| {
        let holds_output =
            active.clone().any(|(label, other, _)| label.relation == job.into() && other == holder);
        let others = inputs
            .clone()
            .filter(|(_, other, _)| holds_output && *other != holder)
            .map(|(.., other)| (times.changed, other.changed));
        let (first, last) = others
            .chain(times.rows)
            .filter(|(first, last)| first < last)
            .max_by_key(|(first, last)| last - first)?;
        Some(StageDelay {
            waiting_since_ms: Some(first),
            ..StageDelay::new(job, DelayStage::Watermark, holder, last)
        })
    };
    inputs.clone().filter_map(delay).collect()
}

impl StreamWorker {
    /// The stages of all shards.
    pub fn delays(&self) -> Vec<StageDelay> {
        let catalog = self.shard_registry().config().catalog.borrow().clone();
        let mut watermarks: BTreeMap<JobId, Vec<_>> = BTreeMap::new();
        let registry = self.shard_registry().entries();
        let now = clock::unix_millis();
        let mut delays = Vec::new();
        for (job, shard) in registry
            .fragments
            .values()
            .flat_map(|fragment| fragment.shards.iter().map(|shard| (fragment.job, shard)))
        {
            let waiting = |stage, relation, waiting_since_ms| StageDelay {
                waiting_since_ms,
                ..StageDelay::new(job, stage, relation, now)
            };
            if let Some((source, stats)) = &shard.source {
                let times = *stats.times.lock();
                let delay = waiting(DelayStage::Source, *source, times.unread_since);
                delays.push(StageDelay {
                    blocked_since_ms: times.blocked_since,
                    is_lower_bound: !times.has_worked,
                    ..delay
                });
            }
            if let Some(sink) = &shard.sink {
                let delay = waiting(DelayStage::Sink, job.into(), sink.handover.waiting_since());
                delays.push(StageDelay {
                    blocked_since_ms: *sink.failing_since_ms.lock(),
                    linger_ms: crate::stats::get(&sink.linger_ms),
                    ..delay
                });
            }
            for queue in &shard.stats.call_queues {
                delays.push(StageDelay {
                    blocked_since_ms: queue.failing_since(),
                    ..waiting(DelayStage::Model, job.into(), queue.waiting_since())
                });
            }
            for channel in &shard.stats.function_channels {
                delays.push(StageDelay {
                    blocked_since_ms: channel.current_stall().map(|stall| stall.since_ms),
                    ..waiting(DelayStage::Function, job.into(), channel.backlog_since())
                });
            }
            for operator in &shard.stats.operators {
                for (status, times) in
                    operator.watermarks.lock().iter().zip(&operator.watermark_times.lock().1)
                {
                    watermarks.entry(job).or_default().push((status.clone(), *times));
                }
            }
        }
        drop(registry);
        delays
            .extend(watermarks.iter().flat_map(|(job, all)| watermark_delays(&catalog, *job, all)));
        delays
    }
}

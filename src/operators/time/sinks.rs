//! The event time of the sinks that write into one table. Like the partitions of a topic, the
//! slowest that is not idle holds the watermark.

use eddyline_protocol::watermark::{UNKNOWN, WatermarkEffect};
use eddyline_types::{ObjectId, Result};
use std::collections::BTreeMap;

struct SinkTime {
    /// The watermark of all rows written, including those of an unfinished batch.
    written: i64,
    /// The event time up to which this epoch releases them.
    release: Option<i64>,
    watermark: i64,
    /// The time of the last write, in microseconds; `None` while idle.
    busy_at: Option<u64>,
}

#[derive(Default)]
pub(super) struct SinkWatermarks {
    sinks: BTreeMap<ObjectId, SinkTime>,
    /// The sink whose rows are being pushed.
    writer: Option<ObjectId>,
}

impl SinkWatermarks {
    fn entry(&mut self, sink: ObjectId, now: u64) -> &mut SinkTime {
        self.sinks.entry(sink).or_insert(SinkTime {
            written: UNKNOWN,
            release: None,
            watermark: UNKNOWN,
            busy_at: Some(now),
        })
    }

    pub fn begin_write(&mut self, effect: &WatermarkEffect, now: u64) {
        self.writer = match effect {
            WatermarkEffect::Advance => None,
            WatermarkEffect::Defer(sink) => Some(*sink),
            WatermarkEffect::Release { sink, event_time, sinks } => {
                self.sinks.retain(|known, _| sinks.contains(known));
                for other in sinks {
                    self.entry(*other, now);
                }
                let own = self.entry(*sink, now);
                own.release = own.release.max(Some(*event_time).filter(|time| *time != UNKNOWN));
                Some(*sink)
            }
        };
        if let Some(sink) = self.writer {
            self.entry(sink, now).busy_at = Some(now);
        }
    }

    /// Takes the watermark of the current write's rows. Returns false if no sink wrote them.
    pub fn defer(&mut self, watermark: i64) -> bool {
        let Some(sink) = self.writer.and_then(|sink| self.sinks.get_mut(&sink)) else {
            return false;
        };
        sink.written = sink.written.max(watermark);
        true
    }

    /// The sinks' watermark at the end of an epoch. Those without a write after `idle_before`
    /// become idle.
    pub fn settle(
        &mut self,
        idle_before: u64,
        watermark_at: impl Fn(i64) -> Result<i64>,
    ) -> Result<Option<i64>> {
        for sink in self.sinks.values_mut() {
            if let Some(event_time) = sink.release.take() {
                sink.watermark = sink.watermark.max(sink.written.min(watermark_at(event_time)?));
            }
            sink.busy_at = sink.busy_at.filter(|at| *at > idle_before);
        }
        let slowest = self
            .sinks
            .values()
            .filter(|sink| sink.busy_at.is_some())
            .map(|sink| sink.watermark)
            .min();
        Ok(slowest.or_else(|| self.sinks.values().map(|sink| sink.watermark).max()))
    }

    /// The last write of the sink that becomes idle next.
    pub fn oldest_write(&self) -> Option<u64> {
        self.sinks.values().filter_map(|sink| sink.busy_at).min()
    }
}

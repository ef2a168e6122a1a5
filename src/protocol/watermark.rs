//! Watermarks at run time. A watermark promises that after its barrier no row below it is inserted
//! or retracted.
//!
//! Times are integers: microseconds, days, or the column's own values.

use crate::codec::since;
use crate::plan::WatermarkLabel;
use eddyline_types::ObjectId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// No promise yet.
pub const UNKNOWN: i64 = i64::MIN;
/// No further row will come.
pub const ENDED: i64 = i64::MAX;

/// The watermarks of several inputs of one origin. Merging is associative and idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    /// See [`crate::plan::TimeBound`].
    pub origin: u32,
    /// The minimum over all inputs: the promise.
    pub low: i64,
    /// The minimum over inputs that are neither idle nor ended, and the input that has it.
    pub active: Option<(i64, WatermarkHolder)>,
    /// The highest time that any has reached.
    pub high: i64,
    /// How far it is declared to stay behind the event time.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub lateness: i64,
}

/// What the rows of a write do to their table's watermark.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatermarkEffect {
    /// They advance it.
    #[default]
    Advance,
    /// They are part of an unordered batch of this sink, and advance it only at the batch's end.
    Defer(ObjectId),
    /// They end such a batch.
    Release {
        sink: ObjectId,
        /// The sink's later batches may have rows from this time on.
        event_time: i64,
        /// All sinks into the table. The watermark waits for the slowest one that is not idle.
        sinks: Vec<ObjectId>,
    },
}

/// The input that holds a watermark back.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WatermarkHolder {
    /// A source, table or view.
    pub relation: ObjectId,
    /// One of its splits, or what it waits for.
    pub split: Arc<str>,
}

impl Watermark {
    /// Takes back the promise while rows below it are still to come.
    pub fn withhold(&mut self, holder: &WatermarkHolder) {
        (self.low, self.active, self.high) = (UNKNOWN, Some((UNKNOWN, holder.clone())), UNKNOWN);
    }

    /// Adds further inputs.
    pub fn merge(&mut self, other: &Watermark) {
        self.low = self.low.min(other.low);
        self.high = self.high.max(other.high);
        self.lateness = self.lateness.max(other.lateness);
        if other.active.is_some() && (self.active.is_none() || other.active < self.active) {
            self.active.clone_from(&other.active);
        }
    }

    /// The watermark if idle inputs are ignored. Their later rows may be below it.
    pub fn without_idle(&self) -> i64 {
        match &self.active {
            Some((time, _)) => *time,
            None if self.low == ENDED => ENDED,
            None => self.high,
        }
    }
}

/// Adds watermarks to a list that has one for each origin.
pub fn merge_into(all: &mut Vec<Watermark>, more: &[Watermark]) {
    for watermark in more {
        match all.iter_mut().find(|known| known.origin == watermark.origin) {
            Some(known) => known.merge(watermark),
            None => all.push(watermark.clone()),
        }
    }
}

/// What a reader tells about a batch, so that each split gets its own watermark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadProgress {
    /// Which split gave how many rows, in the order of the rows. Empty: the split whose offset
    /// changed gave all.
    pub runs: Vec<(String, usize)>,
    /// Splits that are not known to be caught up, unread ones included.
    pub backlog: Vec<String>,
    /// Splits that will have no more rows.
    pub ended: Vec<String>,
    /// When it was read, in microseconds since 1970, if that may be long before the reader gives
    /// it.
    pub read_at: Option<u64>,
}

/// One watermark of one shard, for the catalog and the metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkStatus {
    pub label: WatermarkLabel,
    pub time: i64,
    /// `None`: all inputs are idle or have ended.
    pub holder: Option<WatermarkHolder>,
    /// Rows set aside since the shard started.
    pub late_rows: u64,
}

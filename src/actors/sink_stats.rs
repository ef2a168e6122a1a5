//! What a sink's delivery reports about itself.

use crate::stats::get;
use eddyline_connect::{GuaranteeMonitor, with_hint};
use eddyline_env::clock;
use eddyline_operators::SinkLogProgress;
use eddyline_protocol::codec::since;
use eddyline_protocol::sink_watch::{SinkWatchCall, SinkWatchReply};
use eddyline_types::{Error, JobId, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Progress and status of a sink's delivery.
#[derive(Debug, Default)]
pub struct SinkStats {
    /// Progress shared with the sink operator.
    pub handover: Arc<SinkLogProgress>,
    /// Changes that the target accepted since the node started.
    pub delivered: AtomicU64,
    /// When the backlog was last empty, in Unix milliseconds.
    pub caught_up_ms: AtomicU64,
    /// The error that currently blocks delivery.
    pub last_error: Mutex<Option<Error>>,
    pub(crate) failing_since_ms: Mutex<Option<u64>>,
    /// See [`eddyline_connect::SinkBatching::linger`].
    pub(crate) linger_ms: AtomicU64,
    /// Stopped until the user resumes or alters the sink.
    pub(crate) stopped: AtomicBool,
    pub(crate) guarantee: GuaranteeMonitor,
}

/// One sink, as the system catalog shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SinkDetail {
    pub job: JobId,
    /// Changes that the target accepted since the node started.
    pub delivered: u64,
    /// Changes not yet delivered.
    pub backlog: u64,
    /// When the backlog was last empty, in Unix milliseconds; 0: not since the node started.
    pub caught_up_ms: u64,
    /// The error that currently blocks delivery.
    pub error: Option<String>,
    /// Stopped until the user resumes or alters the sink.
    #[serde(deserialize_with = "since::<12, _, _>")]
    pub is_stopped: bool,
}

impl SinkStats {
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn clear_last_error(&self) {
        *self.last_error.lock() = None;
        *self.failing_since_ms.lock() = None;
        self.stopped.store(false, Ordering::Relaxed);
    }

    /// Serves a call of `VERIFY SINK`.
    pub(crate) fn watch(&self, call: SinkWatchCall) -> Result<SinkWatchReply> {
        let reply = self.handover.watches.serve(call.token, call.request, clock::unix_micros())?;
        Ok(SinkWatchReply {
            delivered: self.handover.delivered.load(Ordering::Relaxed),
            error: self.last_error.lock().as_ref().map(with_hint),
            ..reply
        })
    }

    /// The writer has reached its target.
    pub(crate) fn note_working(&self) {
        self.guarantee.note_working(self.handover.written.load(Ordering::Relaxed));
    }

    pub(crate) fn detail(&self, job: JobId) -> SinkDetail {
        let (written, taken) = (
            self.handover.written.load(Ordering::Relaxed),
            self.handover.delivered.load(Ordering::Relaxed),
        );
        SinkDetail {
            job,
            delivered: get(&self.delivered),
            backlog: (written - taken).max(0) as u64,
            caught_up_ms: get(&self.caught_up_ms),
            error: self.last_error.lock().as_ref().map(with_hint),
            is_stopped: self.is_stopped(),
        }
    }
}

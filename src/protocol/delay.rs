//! What compute nodes measure for the health model: how long data waits at the edges of a job.

use eddyline_types::{JobId, ObjectId};
use serde::{Deserialize, Serialize};

/// The option of a materialized view or sink that sets its freshness target.
pub const FRESHNESS: &str = "freshness";

/// Where data waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelayStage {
    Source,
    Sink,
    /// For a model's endpoint.
    Model,
    Watermark,
    /// For a user-defined function.
    Function,
}

/// One stage of one shard. Times are Unix milliseconds on its node's clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StageDelay {
    pub job: JobId,
    pub stage: DelayStage,
    /// The source that is read, the input that holds the watermark back, or the job's own relation.
    pub relation: ObjectId,
    pub measured_ms: u64,
    /// When the oldest waiting data arrived.
    pub waiting_since_ms: Option<u64>,
    /// When its current failure or pause began.
    pub blocked_since_ms: Option<u64>,
    /// It has been blocked since its shard started, so the true delay may be longer.
    pub is_lower_bound: bool,
    /// How long it collects data by design.
    pub linger_ms: u64,
}

impl StageDelay {
    /// A stage without any delay.
    pub fn new(job: JobId, stage: DelayStage, relation: ObjectId, measured_ms: u64) -> Self {
        StageDelay {
            job,
            stage,
            relation,
            measured_ms,
            waiting_since_ms: None,
            blocked_since_ms: None,
            is_lower_bound: false,
            linger_ms: 0,
        }
    }
}

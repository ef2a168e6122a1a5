//! Jobs that are being created: their options, progress and failures.

use crate::catalog::{Catalog, Relation};
use eddyline_types::{Error, ObjectId};
use serde::{Deserialize, Serialize};

/// A complete scan, in [`BackfillStats::progress`].
pub const COMPLETE: u64 = 10_000;

/// How a job takes in rows. Shards read these from the catalog at each barrier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOptions {
    /// No statement waits for its backfill, which therefore outlives a restart.
    pub is_background: bool,
    /// Rows per second from each table that it scans; 0 pauses the scans.
    pub backfill_rate_limit: Option<u64>,
    /// Its sources wait until this time, in Unix milliseconds, so that a replacement can reach
    /// their offsets.
    pub sources_paused_until_ms: u64,
    /// The view's option of this name; see [`Catalog::may_lag`].
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub may_lag: Option<bool>,
    /// While it is staged, its inputs lack changes of its own transaction; see
    /// [`crate::hold::Handover`].
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub is_held_until_commit: bool,
}

/// The progress of a job's shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillStats {
    /// Shards that scan a table.
    pub scans: u64,
    /// The sum of their progress, each up to [`COMPLETE`].
    pub progress: u64,
    /// The longest estimate of any of them.
    pub remaining_seconds: Option<u64>,
    /// Source shards that have read all that existed when they started.
    pub caught_up_readers: u64,
}

impl BackfillStats {
    /// Adds further shards.
    pub fn merge(&mut self, other: BackfillStats) {
        self.scans += other.scans;
        self.progress += other.progress;
        self.remaining_seconds = self.remaining_seconds.max(other.remaining_seconds);
        self.caught_up_readers += other.caught_up_readers;
    }
}

/// A background job that ended without its relation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedJob {
    /// With its database.
    pub schema_name: String,
    pub name: String,
    pub owner: String,
    pub depends_on: Vec<ObjectId>,
    pub error: String,
    /// WAIT has told its owner.
    pub is_reported: bool,
}

impl FailedJob {
    pub fn new(relation: &Relation, error: &Error) -> Self {
        FailedJob {
            schema_name: relation.schema_name.clone(),
            name: relation.name.clone(),
            owner: relation.owner.clone(),
            depends_on: relation.depends_on.clone(),
            error: error.to_string(),
            is_reported: false,
        }
    }
}

impl Catalog {
    /// Whether a relation was created with `background_ddl`.
    pub fn is_background(&self, id: ObjectId) -> bool {
        self.jobs.get(&id.into()).is_some_and(|job| job.options.is_background)
    }
}

//! The contract of sinks: who takes the changes of a query to their target.
//!
//! The engine keeps changes in a log and gives them to a [`SinkWriter`] after they were committed, in order, again after any failure: a writer only has to
//! take them for good, and to know up to which position it did.

use arrow::array::{Int16Array, RecordBatch};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_types::{Error, ObjectId, Result};
use std::time::Duration;

/// What is needed to open a writer.
#[derive(Clone, Debug)]
pub struct SinkOpening {
    /// The sink.
    pub relation: ObjectId,
    /// Names this sink to its target: unlike any other's, of other clusters too.
    pub name: String,
    /// Connector, format and columns.
    pub spec: ConnectorSpec,
    /// Columns that tell rows apart.
    pub key: Vec<usize>,
    /// What is told of changes.
    pub mode: SinkMode,
}

/// Changes in the order of the log.
#[derive(Clone, Debug)]
pub struct Changes {
    /// What happened to each row, one of [`eddyline_protocol::plan::change`]. A new version follows its old one.
    pub kinds: Int16Array,
    /// The rows.
    pub rows: RecordBatch,
    /// The position after the last one.
    pub end: i64,
}

impl Changes {
    /// A row as a JSON object.
    pub fn row_json(&self, row: usize) -> String {
        let mut json = Vec::new();
        eddyline_formats::json_rows::JsonRows::new(&self.rows.slice(row, 1)).write_object(0, &mut json);
        String::from_utf8_lossy(&json).into_owned()
    }

    /// About `rows` changes from one on; the two versions of a row stay together.
    pub fn part(&self, from: usize, rows: usize) -> Changes {
        let mut to = from.saturating_add(rows.max(1)).min(self.kinds.len());
        if self.kinds.value(to - 1) == change::BEFORE && to < self.kinds.len() {
            to += 1;
        }
        let end = self.end - (self.kinds.len() - to) as i64;
        Changes { kinds: self.kinds.slice(from, to - from), rows: self.rows.slice(from, to - from), end }
    }
}

/// How a writer wants its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    /// At most so many at once.
    pub rows: usize,
    /// Fewer wait so long for more.
    pub linger: Duration,
    /// The next batch must end exactly here, however large it is: it repeats one that may be written in part.
    pub exact_end: Option<i64>,
    /// What is written counts only with [`SinkWriter::commit`], which is called at the ends of checkpoints.
    pub is_transactional: bool,
}

impl Default for Batching {
    fn default() -> Self {
        Batching { rows: 100_000, linger: Duration::ZERO, exact_end: None, is_transactional: false }
    }
}

/// What a target said to some changes. Unless it took all, it took none, or it does not mind getting them again.
#[derive(Debug)]
pub enum Written {
    /// It has them for good, with their end if it keeps positions.
    All,
    /// It will never take these, by their positions in the batch, ascending.
    RejectedRows(Vec<(usize, Error)>),
    /// It will never take one or more of them, and does not say which.
    RejectedBatch(Error),
    /// It asks for a pause of at least so long.
    Later(Duration, Error),
    /// Nothing is to be sent until the user has acted.
    Stopped(Error),
}

/// Takes the changes of one sink to its target.
#[async_trait]
pub trait SinkWriter: Send {
    /// The position after the last change that the target took for good; `None`: it does not keep it, and may be given changes twice.
    /// Changes before `first` are known to be delivered, and cannot be given again.
    async fn position(&mut self, first: i64) -> Result<Option<i64>>;

    /// How the next batch is to be made.
    fn batching(&self) -> Batching {
        Batching::default()
    }

    /// Writes all changes but those that are [`change::SKIPPED`]. After an error the outcome is unknown: the writer is dropped, and another
    /// one is asked for its position.
    async fn write(&mut self, changes: Changes) -> Result<Written>;

    /// For a sink into a table: how far event time is in some of its columns once the next commit is done. A commit without changes may follow.
    fn set_event_times(&mut self, _times: &[(usize, i64)]) {}

    /// For a transactional writer: commits all that was written, which ends at this position. After an error the outcome is unknown.
    async fn commit(&mut self, _end: i64) -> Result<()> {
        Ok(())
    }

    /// For a transactional writer: gives up what was written since the last commit, and its locks.
    async fn rollback(&mut self) {}
}

/// Marks the options that the planner reads as known.
pub(crate) fn planner_options(options: &mut crate::options::Options<'_>) {
    for name in ["primary_key", "force_append_only", "type"] {
        options.text(name);
    }
}

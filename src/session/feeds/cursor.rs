//! A cursor over the changes of a relation.

use super::ChangeFeed;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::Relation;
use eddyline_protocol::plan::change;
use eddyline_protocol::subscription::FeedPosition;
use eddyline_serving::feed::{ChangeBatch, FeedEvent};
use eddyline_sql::statement::{FeedDestination, SubscribeStatement};
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The least time that a FETCH has for changes that are already committed: with a short timeout it
/// would report none while there is a backlog.
pub(crate) const BACKLOG_WAIT: Duration = Duration::from_secs(2);

/// How changes become rows.
#[derive(Clone)]
pub(crate) struct FeedRowLayout {
    relation: ObjectId,
    pub(crate) output: SchemaRef,
    /// The relation's columns in the output, by number.
    columns: Vec<usize>,
    /// Use the layout of RisingWave's subscription cursors.
    has_op: bool,
    has_progress: bool,
    pub(crate) upto: Epoch,
}

impl FeedRowLayout {
    pub(crate) fn of(follow: &SubscribeStatement, relation: &Relation) -> Self {
        FeedRowLayout {
            relation: relation.id,
            output: follow.output.clone(),
            columns: (0..relation.columns.len()).filter(|c| !relation.columns[*c].hidden).collect(),
            has_op: follow.subscription.is_some()
                && matches!(follow.to, FeedDestination::Cursor(_))
                && follow.output.field(0).name() != "eddy_epoch",
            has_progress: follow.has_progress,
            upto: follow.upto.map_or(Epoch::MAX, Epoch),
        }
    }

    /// The rows for a feed event, if any.
    pub(crate) fn rows(&self, news: &FeedEvent, position: Epoch) -> Result<Option<RecordBatch>> {
        match news {
            FeedEvent::Rows(rows) => self
                .batch(position, &vec![change::PUT; rows.num_rows()], rows.columns().to_vec(), true)
                .map(Some),
            FeedEvent::Changes(part) if part.epoch > self.upto => Ok(None),
            FeedEvent::Changes(part) if part.kinds.is_empty() && !self.has_progress => Ok(None),
            FeedEvent::Changes(part) => {
                let rows =
                    self.batch(part.epoch, &part.kinds, self.declared_columns(part)?, false)?;
                Ok(Some(if self.has_progress && part.is_last {
                    concat_batches(&self.output, [&rows, &self.progress(part.epoch)?])?
                } else {
                    rows
                }))
            }
            FeedEvent::SnapshotEnd if self.has_progress => self.progress(position).map(Some),
            FeedEvent::Progress if self.has_progress => {
                self.progress(position.min(self.upto)).map(Some)
            }
            FeedEvent::SnapshotEnd | FeedEvent::Progress => Ok(None),
        }
    }

    /// Projects to the columns at the feed's start: added ones are omitted, dropped ones are NULL.
    fn declared_columns(&self, part: &ChangeBatch) -> Result<Vec<ArrayRef>> {
        let first = if self.has_op { 0 } else { 2 + usize::from(self.has_progress) };
        let fields = self.columns.iter().zip(&self.output.fields()[first..]);
        let columns = fields.map(|(number, field)| {
            // A replacement has other column numbers, and may have wider integers.
            let by_number =
                || part.columns.iter().position(|c| c == number).map(|at| part.rows.column(at));
            match if part.relation == self.relation {
                by_number()
            } else {
                part.rows.column_by_name(field.name())
            } {
                Some(values) => eddyline_expr::assignment::assign(values, field.data_type()),
                None => Ok(new_null_array(field.data_type(), part.kinds.len())),
            }
        });
        columns.collect()
    }

    fn batch(
        &self,
        epoch: Epoch,
        kinds: &[i16],
        mut columns: Vec<ArrayRef>,
        is_snapshot: bool,
    ) -> Result<RecordBatch> {
        let count = kinds.len();
        let number = |value: i64| Arc::new(Int64Array::from(vec![value; count])) as ArrayRef;
        if self.has_op {
            columns
                .push(Arc::new(kinds.iter().map(|kind| Some(op(*kind))).collect::<StringArray>()));
            let time = if is_snapshot {
                Arc::new(Int64Array::new_null(count))
            } else {
                number(epoch.millis() as i64)
            };
            columns.push(time);
        } else {
            let mut own = vec![number(epoch.0 as i64)];
            if self.has_progress {
                own.push(Arc::new(BooleanArray::from(vec![false; count])));
            }
            own.push(Arc::new(Int64Array::from_iter_values(
                kinds.iter().map(|kind| if *kind > 0 { 1 } else { -1 }),
            )));
            columns.splice(0..0, own);
        }
        Ok(RecordBatch::try_new(self.output.clone(), columns)?)
    }

    /// A progress row: all changes up to the epoch were delivered.
    fn progress(&self, epoch: Epoch) -> Result<RecordBatch> {
        let own: [ArrayRef; 2] = [
            Arc::new(Int64Array::from(vec![epoch.0 as i64])),
            Arc::new(BooleanArray::from(vec![true])),
        ];
        let others =
            self.output.fields()[own.len()..].iter().map(|f| new_null_array(f.data_type(), 1));
        Ok(RecordBatch::try_new(self.output.clone(), own.into_iter().chain(others).collect())?)
    }
}

fn op(kind: i16) -> &'static str {
    match kind {
        change::PUT => "Insert",
        change::DELETE => "Delete",
        change::BEFORE => "UpdateDelete",
        _ => "UpdateInsert",
    }
}

/// Rows that were read and not fetched.
pub(crate) struct BufferedChanges {
    pub(crate) rows: RecordBatch,
    /// With them, the client has all changes up to this epoch.
    pub(crate) completes: Option<Epoch>,
}

/// A cursor over changes. Rows leave its buffer only when a FETCH can no longer fail.
pub(crate) struct FeedCursor {
    /// Never locked: the mutex only makes the session `Sync`.
    pub(crate) feed: Mutex<ChangeFeed>,
    pub(crate) shape: FeedRowLayout,
    pub(crate) buffer: VecDeque<BufferedChanges>,
    /// The subscription that stores the cursor's position, and the cursor's name in it.
    pub(crate) stored: Option<(ObjectId, String)>,
    /// After the last row that was fetched.
    pub(crate) fetched: FeedPosition,
    /// The position that the subscription has stored.
    pub(crate) acknowledged: Option<FeedPosition>,
    /// An error that may have cost rows: every later FETCH repeats it, so that none skips them.
    pub(crate) failure: Option<Error>,
}

impl FeedCursor {
    /// Columns of the result.
    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.shape.output
    }

    pub(crate) async fn read(&mut self) -> Result<BufferedChanges> {
        let feed = self.feed.get_mut();
        let rows = feed
            .next_up_to(self.shape.upto)
            .await
            .and_then(|news| self.shape.rows(&news, feed.position()));
        // The feed resumes after an outage.
        let rows = rows.inspect_err(|error| {
            self.failure = (error.kind() != ErrorKind::Unavailable).then(|| error.clone())
        })?;
        let rows = rows.unwrap_or_else(|| RecordBatch::new_empty(self.shape.output.clone()));
        Ok(BufferedChanges {
            rows,
            completes: Some(feed.position()).filter(|position| feed.has_delivered(*position)),
        })
    }

    /// Removes up to so many rows from the buffer.
    pub(crate) fn take(&mut self, most: usize) -> Result<RecordBatch> {
        let mut slices = Vec::new();
        let mut left = most;
        for buffered in &self.buffer {
            let count = left.min(buffered.rows.num_rows());
            slices.push(buffered.rows.slice(0, count));
            left -= count;
        }
        let taken = concat_batches(&self.shape.output, &slices)?;
        for count in slices.iter().map(RecordBatch::num_rows) {
            let Some(BufferedChanges { rows, completes }) = self.buffer.pop_front() else { break };
            self.fetched.rows += count as u64;
            if count < rows.num_rows() {
                self.buffer.push_front(BufferedChanges {
                    rows: rows.slice(count, rows.num_rows() - count),
                    completes,
                });
                break;
            }
            self.fetched = completes.map_or(self.fetched, FeedPosition::after);
        }
        Ok(taken)
    }
}

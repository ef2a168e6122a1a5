//! SUBSCRIBE: a relation's changes as an unbounded result or through a cursor.

use crate::budget::MemoryCharge;
use crate::feeds::ChangeFeed;
use crate::outcome::{CommandTag, Notice, RowStream, StatementOutcome};
use crate::run::cursor;
use crate::session::Session;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use eddyline_env::clock;
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::plan::change;
use eddyline_protocol::subscription::FeedPosition;
use eddyline_serving::feed::{ChangeBatch, FeedEvent, FeedStart};
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_sql::statement::{FeedBegin, FeedDestination, FetchDirection, SubscribeStatement};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result, SqlState};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The least time that a FETCH has for changes that are already committed: with a short timeout it
/// would report none while there is a backlog.
const BACKLOG_WAIT: Duration = Duration::from_secs(2);

/// How changes become rows.
#[derive(Clone)]
struct FeedRowLayout {
    relation: ObjectId,
    output: SchemaRef,
    /// The relation's columns in the output, by number.
    columns: Vec<usize>,
    /// Use the layout of RisingWave's subscription cursors.
    has_op: bool,
    has_progress: bool,
    upto: Epoch,
}

impl FeedRowLayout {
    fn of(follow: &SubscribeStatement, relation: &Relation) -> Self {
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
    fn rows(&self, news: &FeedEvent, position: Epoch) -> Result<Option<RecordBatch>> {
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

/// SUBSCRIBE, and DECLARE of a cursor over changes.
pub(crate) async fn follow(
    session: &mut Session,
    follow: &SubscribeStatement,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    if let FeedDestination::Cursor(name) = &follow.to {
        cursor::check_new(session, name)?;
    }
    if matches!(follow.begin, FeedBegin::Last | FeedBegin::Timestamp(_)) {
        // Another frontend may have stored or shown the position a moment ago.
        session.frontend.coordinator().catch_up().await;
    }
    let catalog = session.frontend.catalog();
    let relation = catalog
        .relations
        .get(&follow.relation)
        .ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "the relation was dropped"))?;
    let subscription =
        follow.subscription.and_then(|id| catalog.relations.get(&id)?.subscription());
    let named = follow.subscription.zip(match (&follow.to, follow.begin) {
        (FeedDestination::Cursor(name), FeedBegin::Last) => Some(name),
        _ => None,
    });
    let stored = named.map(|(id, name)| (id, session.stored_cursor_name(id, name)));
    let acknowledged = stored.as_ref().and_then(|(_, key)| subscription?.position(key));
    // Earlier releases stored every role's cursor under its plain name.
    let known = acknowledged.or_else(|| subscription?.position(named?.1));
    let start = subscription.map_or(Epoch::ZERO, |s| s.start);
    let from = match follow.begin {
        FeedBegin::Snapshot => FeedStart::Snapshot,
        FeedBegin::Now => FeedStart::Now,
        FeedBegin::Oldest => FeedStart::Oldest(start),
        FeedBegin::Epoch(epoch) => FeedStart::After(Epoch(epoch)),
        FeedBegin::Timestamp(millis) => {
            let after = Epoch(Epoch::from_millis(millis.min(u64::MAX >> 17) + 1).0 - 1);
            // Epochs may be ahead of the clock: a later moment is accepted if it is committed.
            let newest = session
                .frontend
                .serving()
                .pin(&[relation.id], ReadFreshness::Committed)?
                .epoch(relation.id)?;
            if millis <= clock::unix_millis().max(newest.millis()) {
                FeedStart::Moment { after, start }
            } else {
                FeedStart::After(after)
            }
        }
        FeedBegin::Last => known.map_or(FeedStart::Now, FeedStart::Stored),
    };
    let feed = cancel.race(session.follow(relation, from)).await?;
    let shape = FeedRowLayout::of(follow, relation);
    session.notices.extend(feed.warning().map(|cause| Notice::warning("01000", cause)));
    let tag = match &follow.to {
        FeedDestination::Rows => CommandTag::Rows("SELECT"),
        FeedDestination::Copy(_) => CommandTag::Rows("COPY"),
        FeedDestination::Cursor(name) => {
            let mut cursor = FeedCursor {
                fetched: known.unwrap_or(FeedPosition::after(feed.position())),
                feed: Mutex::new(feed),
                shape,
                buffer: VecDeque::new(),
                stored,
                acknowledged,
                failure: None,
            };
            cancel.race(cursor.acknowledge(session)).await?;
            session.feeds.insert(name.clone(), cursor);
            return Ok(StatementOutcome::done(CommandTag::Plain(
                if follow.subscription.is_some() {
                    "DECLARE_SUBSCRIPTION_CURSOR"
                } else {
                    "DECLARE CURSOR"
                }
                .into(),
            )));
        }
    };
    let outcome =
        StatementOutcome::rows(tag, shape.output.clone(), rows(feed, shape, cancel.clone()));
    Ok(match &follow.to {
        FeedDestination::Copy(options) => {
            StatementOutcome { copy_out: Some(options.clone()), ..outcome }
        }
        _ => outcome,
    })
}

/// An unbounded row stream. An empty batch tells the protocol to flush.
fn rows(feed: ChangeFeed, shape: FeedRowLayout, cancel: CancelToken) -> RowStream {
    let empty = RecordBatch::new_empty(shape.output.clone());
    let changes = futures::stream::unfold(Some(feed), move |feed| {
        let (shape, cancel) = (shape.clone(), cancel.clone());
        async move {
            let mut feed = feed?;
            loop {
                if feed.has_delivered(shape.upto) {
                    return None;
                }
                let rows = match cancel.race(feed.next_up_to(shape.upto)).await {
                    Ok(news) => shape.rows(&news, feed.position()),
                    Err(error) => Err(error),
                };
                match rows {
                    Ok(None) => {}
                    Ok(Some(rows)) => return Some((Ok(rows), Some(feed))),
                    Err(error) => return Some((Err(error), None)),
                }
            }
        }
    });
    changes.flat_map(move |rows| futures::stream::iter([rows, Ok(empty.clone())])).boxed()
}

/// Rows that were read and not fetched.
struct BufferedChanges {
    rows: RecordBatch,
    /// With them, the client has all changes up to this epoch.
    completes: Option<Epoch>,
}

/// A cursor over changes. Rows leave its buffer only when a FETCH can no longer fail.
pub(crate) struct FeedCursor {
    /// Never locked: the mutex only makes the session `Sync`.
    feed: Mutex<ChangeFeed>,
    shape: FeedRowLayout,
    buffer: VecDeque<BufferedChanges>,
    /// The subscription that stores the cursor's position, and the cursor's name in it.
    stored: Option<(ObjectId, String)>,
    /// After the last row that was fetched.
    fetched: FeedPosition,
    /// The position that the subscription has stored.
    acknowledged: Option<FeedPosition>,
    /// An error that may have cost rows: every later FETCH repeats it, so that none skips them.
    failure: Option<Error>,
}

impl FeedCursor {
    /// Columns of the result.
    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.shape.output
    }

    /// Stores the position after the rows that were fetched.
    async fn acknowledge(&mut self, session: &Session) -> Result<()> {
        let Some((relation, cursor)) =
            self.stored.clone().filter(|_| self.acknowledged != Some(self.fetched))
        else {
            return Ok(());
        };
        if !session.frontend.catalog().relations.contains_key(&relation) {
            // The subscription was dropped or rebuilt, and takes no more positions.
            self.failure.get_or_insert_with(|| {
                Error::user(SqlState::UNDEFINED_TABLE, "the subscription was dropped or rebuilt")
            });
            return Ok(());
        }
        let FeedPosition { epoch, rows } = self.fetched;
        let change = CatalogChange::AdvanceCursor { relation, cursor, epoch, rows };
        session.frontend.coordinator().change_catalog(change).await?;
        self.acknowledged = Some(self.fetched);
        Ok(())
    }

    /// Buffers up to `most` rows: those already committed, or the first to arrive within `wait`.
    /// Cancel-safe.
    async fn fill(
        &mut self,
        most: usize,
        wait: Option<Duration>,
        mut memory: MemoryCharge,
    ) -> Result<()> {
        let mut count: usize = self.buffer.iter().map(|buffered| buffered.rows.num_rows()).sum();
        if let Some(failure) = &self.failure {
            return if count > 0 { Ok(()) } else { Err(failure.clone()) };
        }
        let start = clock::now();
        let newest = self.feed.get_mut().newest()?;
        let mut bytes: usize = self.buffer.iter().map(|buffered| slice_bytes(&buffered.rows)).sum();
        while count < most && !self.feed.get_mut().has_delivered(self.shape.upto) {
            memory.resize(bytes)?;
            let limit = match wait {
                _ if !self.feed.get_mut().has_delivered(newest) => {
                    wait.map(|wait| wait.max(BACKLOG_WAIT))
                }
                Some(wait) if count == 0 => Some(wait),
                _ => break,
            };
            let read = match limit.map(|limit| limit.saturating_sub(start.elapsed())) {
                None => Some(self.read().await),
                Some(Duration::ZERO) => None,
                Some(left) => clock::timeout(left, self.read()).await,
            };
            if self.failure.is_some() && count > 0 {
                break;
            }
            let Some(buffered) = read.transpose()? else { break };
            count += buffered.rows.num_rows();
            bytes += slice_bytes(&buffered.rows);
            match self.buffer.back_mut().filter(|_| buffered.rows.num_rows() == 0) {
                Some(last) => last.completes = buffered.completes.or(last.completes),
                None => self.buffer.push_back(buffered),
            }
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<BufferedChanges> {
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
    fn take(&mut self, most: usize) -> Result<RecordBatch> {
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

/// FETCH from a cursor over changes.
pub(crate) async fn fetch(
    session: &mut Session,
    name: &str,
    motion: FetchDirection,
    wait: Option<Duration>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let FetchDirection::Forward(count) = motion else {
        return Err(Error::user(
            SqlState::NOT_IN_PREREQUISITE_STATE,
            "cursor can only scan forward",
        ));
    };
    // Removing it temporarily is safe: a session runs one statement at a time.
    let mut cursor =
        session.feeds.remove(name).ok_or_else(|| Error::internal("the cursor is gone"))?;
    let most = count.map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(usize::MAX));
    let filled = cancel.race(async {
        cursor.acknowledge(session).await?;
        cursor.fill(most, wait, session.account.charge()).await
    });
    let fetched = filled.await.and_then(|()| cursor.take(most));
    let warning = cursor.feed.get_mut().warning().map(|cause| Notice::warning("01000", cause));
    session.feeds.insert(name.to_owned(), cursor);
    Ok(StatementOutcome::batch(CommandTag::Rows("FETCH"), fetched?).with_notices(warning))
}

/// CLOSE: acknowledges the fetched rows.
pub(crate) async fn close(session: &mut Session, name: Option<&str>) -> Result<()> {
    let closed: Vec<String> = session
        .feeds
        .keys()
        .filter(|known| name.is_none_or(|name| name == *known))
        .cloned()
        .collect();
    for name in closed {
        if let Some(mut cursor) = session.feeds.remove(&name) {
            cursor.acknowledge(session).await?;
            session.feeds.insert(name, cursor);
        }
    }
    Ok(())
}

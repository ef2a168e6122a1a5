//! Change feeds deliver each change of a table or materialized view once, in commit order.
//!
//! The table's retained history serves as the log (see `changes`), so a subscriber can resume from
//! an epoch after a disconnect. Only durable changes are delivered. Recent changes are read once
//! for all subscribers (`tail`). A slow subscriber reads evicted changes from the store and pins
//! nothing in that buffer.

mod changes;
mod lineage;
mod tail;

pub use changes::ChangeBatch;

use crate::pin::ClusterView;
use crate::reader::RelationReader;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::subscription::FeedPosition;
use eddyline_store::Store;
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result, SqlState};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use tail::{FeedTail, TailLookup};
use tokio::sync::watch;

/// The requests that feeds send to meta.
pub trait FeedMetaClient: Send + Sync + 'static {
    /// Extends the retention of a subscribed relation's changes.
    fn keep(&self, relation: ObjectId) -> BoxFuture<'_, Result<()>>;

    /// Makes the relation's job commit soon.
    fn commit(&self, relation: ObjectId) -> BoxFuture<'_, Result<()>>;
}

/// Where a feed begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedStart {
    /// With the next commit.
    Now,
    /// With a snapshot of the current rows.
    Snapshot,
    /// With the first commit after this epoch.
    After(Epoch),
    /// At a position that a cursor has stored.
    Stored(FeedPosition),
    /// With the oldest change after this epoch that is kept.
    Oldest(Epoch),
    /// With the first commit after a past moment, which need not be a commit's.
    Moment {
        /// The moment's last epoch.
        after: Epoch,
        /// The subscription has no changes up to this epoch, so those need not be kept.
        start: Epoch,
    },
}

/// All feeds of a node.
pub struct FeedRegistry {
    store: Store,
    view: Arc<dyn ClusterView>,
    tails: Mutex<BTreeMap<ObjectId, Weak<FeedTail>>>,
    is_closed: Mutex<Option<Error>>,
}

impl FeedRegistry {
    pub(crate) fn new(store: Store, view: Arc<dyn ClusterView>) -> Self {
        FeedRegistry { store, view, tails: Mutex::default(), is_closed: Mutex::default() }
    }

    /// Follows a table or materialized view.
    pub async fn follow(
        &self,
        relation: ObjectId,
        from: FeedStart,
        meta: Arc<dyn FeedMetaClient>,
    ) -> Result<FeedSubscriber> {
        if let Some(error) = self.is_closed.lock().clone() {
            return Err(error);
        }
        let tail = {
            let mut tails = self.tails.lock();
            tails.retain(|_, tail| tail.strong_count() > 0);
            match tails
                .get(&relation)
                .and_then(Weak::upgrade)
                .filter(|tail| tail.failure().is_none())
            {
                Some(tail) => tail,
                None => {
                    let tail = Arc::new(FeedTail::new(
                        relation,
                        self.store.clone(),
                        self.view.clone(),
                        meta,
                    ));
                    tails.insert(relation, Arc::downgrade(&tail));
                    tail
                }
            }
        };
        tail.begin().await?;
        match from {
            FeedStart::After(epoch) => tail.advance_to(epoch).await?,
            FeedStart::Snapshot => tail.wait_for_snapshot().await?,
            _ => {}
        }
        let updates = tail.watch();
        let lineage = tail.lineage()?;
        let earlier = lineage.snapshot().filter(|_| matches!(from, FeedStart::Snapshot));
        let reader = earlier.unwrap_or_else(|| lineage.current.clone());
        let first = lineage.first_epoch();
        if let FeedStart::After(epoch) = from
            && self.view.catalog().is_abandoned(reader.desc().id, epoch)
        {
            return Err(changes_expired(&reader, epoch)
                .with_detail("The database was restored to an earlier state.")
                .with_hint("Start from a snapshot."));
        }
        let position = match from {
            FeedStart::Now | FeedStart::Snapshot => reader.epoch(),
            FeedStart::Oldest(start) => start.max(first),
            FeedStart::Moment { after, start } if first <= start => after.max(first),
            FeedStart::After(epoch) if epoch > reader.epoch() => {
                let message = format!(
                    "epoch {epoch} of \"{}\" is not committed: the newest is {}",
                    reader.relation().name,
                    reader.epoch()
                );
                return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
            }
            FeedStart::After(epoch)
            | FeedStart::Stored(FeedPosition { epoch, .. })
            | FeedStart::Moment { after: epoch, .. } => {
                lineage.check_history(epoch)?;
                epoch
            }
        };
        let (schema, shown) = changes::visible(&reader)?;
        let snapshot = match from {
            FeedStart::Snapshot => {
                Some(reader.scan(vec![(Bound::Unbounded, Bound::Unbounded)], shown, None)?)
            }
            _ => None,
        };
        let delivered = if let FeedStart::Stored(stored) = from { stored.rows } else { 0 };
        Ok(FeedSubscriber {
            tail,
            updates,
            schema,
            position,
            next: None,
            snapshot,
            missed: None,
            is_in_gap: lineage.gap_around(position).is_some(),
            is_inside: delivered > 0,
            delivered,
            read: 0,
        })
    }

    /// Ends all feeds and rejects new ones.
    pub fn close(&self, error: &Error) {
        *self.is_closed.lock() = Some(error.clone());
        self.tails
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .for_each(|tail| tail.end(error.clone()));
    }
}

/// An event delivered to a subscriber.
#[derive(Debug)]
pub enum FeedEvent {
    /// Rows of the initial snapshot.
    Rows(RecordBatch),
    /// The snapshot is complete. [`FeedSubscriber::position`] is its epoch.
    SnapshotEnd,
    /// Changes of a commit.
    Changes(Arc<ChangeBatch>),
    /// The feed advanced without changes to deliver.
    Progress,
}

/// One subscriber's position in a feed.
pub struct FeedSubscriber {
    tail: Arc<FeedTail>,
    updates: watch::Receiver<u64>,
    schema: SchemaRef,
    position: Epoch,
    /// Sequence number of the next batch in the shared buffer, if known.
    next: Option<u64>,
    snapshot: Option<BoxStream<'static, Result<RecordBatch>>>,
    /// Catch-up stream for evicted changes, and the epoch at which it ends.
    missed: Option<(Epoch, BoxStream<'static, Result<ChangeBatch>>)>,
    /// It began inside a gap, so the shared commit that ends the gap does not fit its rows.
    is_in_gap: bool,
    /// A commit is partly delivered.
    is_inside: bool,
    /// Rows of the commit after `position` that the client has.
    delivered: u64,
    /// Rows of that commit that were read. They are fewer while it is read again from its
    /// beginning.
    read: u64,
}

impl FeedSubscriber {
    /// Visible columns of the relation when the feed began.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The relation that the feed reads today.
    pub fn relation(&self) -> ObjectId {
        self.tail.relation()
    }

    /// The last epoch that was delivered completely.
    pub fn position(&self) -> Epoch {
        self.position
    }

    /// The newest commit. If the relation is gone, it is unreachable, so that the caller reads the
    /// buffered changes and then the error.
    pub fn newest(&self) -> Result<Epoch> {
        self.tail
            .lineage()
            .map(|lineage| lineage.newest())
            .or_else(|error| if tail::is_gone(&error) { Ok(Epoch::MAX) } else { Err(error) })
    }

    /// Whether it reads the store itself, instead of sharing the recent changes.
    pub fn reads_alone(&self) -> bool {
        self.snapshot.is_some() || self.missed.is_some()
    }

    /// Whether all commits up to an epoch were delivered.
    pub fn has_delivered(&self, upto: Epoch) -> bool {
        self.snapshot.is_none() && !self.is_inside && self.position >= upto
    }

    /// Waits for the next event. Cancel-safe, and may be retried after an error without skipping
    /// changes.
    pub async fn next(&mut self) -> Result<FeedEvent> {
        if let Some(rows) = &mut self.snapshot {
            return match rows.next().await {
                Some(Ok(rows)) => changes::in_schema(&self.schema, rows.columns(), rows.num_rows())
                    .map(FeedEvent::Rows),
                Some(Err(error)) => {
                    // A scan cannot be resumed.
                    self.snapshot = Some(futures::stream::repeat(Err(error.clone())).boxed());
                    Err(error)
                }
                None => {
                    self.snapshot = None;
                    Ok(FeedEvent::SnapshotEnd)
                }
            };
        }
        loop {
            if let Some((upto, missed)) = &mut self.missed {
                let upto = *upto;
                match missed.next().await {
                    Some(Ok(part)) => return Ok(self.deliver(Arc::new(part))),
                    Some(Err(error)) => {
                        self.missed = None;
                        self.read = 0;
                        return Err(error);
                    }
                    None => self.missed = None,
                }
                if upto > self.position {
                    self.position = upto;
                    return Ok(FeedEvent::Progress);
                }
            }
            self.updates.borrow_and_update();
            let found = match self.is_in_gap {
                true => TailLookup::Evicted,
                false => self.tail.after(self.position, self.next)?,
            };
            match found {
                TailLookup::Part(number, part) => {
                    self.next = Some(number + 1);
                    return Ok(self.deliver(part));
                }
                TailLookup::CaughtUp(upto) if upto > self.position => {
                    self.position = upto;
                    return Ok(FeedEvent::Progress);
                }
                TailLookup::Evicted if self.catch_up()? => {}
                TailLookup::CaughtUp(_) | TailLookup::Evicted => {
                    self.tail.failure().map_or(Ok(()), Err)?;
                    // The sender lives in the tail, which is held here.
                    let _ = self.updates.changed().await;
                }
            }
        }
    }

    fn deliver(&mut self, part: Arc<ChangeBatch>) -> FeedEvent {
        let rows = part.kinds.len() as u64;
        let repeated = self.delivered.saturating_sub(self.read).min(rows);
        self.read += rows;
        self.delivered = self.delivered.max(self.read);
        if part.is_last {
            self.position = part.epoch;
            if std::mem::take(&mut self.read) > 0 {
                self.delivered = 0;
            }
        }
        self.is_inside = !part.is_last || self.delivered > 0;
        FeedEvent::Changes(if repeated > 0 { Arc::new(part.skip(repeated as usize)) } else { part })
    }

    /// Reads evicted changes from the store. The work is in the stream, so a cancelled call does
    /// not lose it. Returns whether there is a commit to read.
    fn catch_up(&mut self) -> Result<bool> {
        let lineage = self.tail.lineage()?;
        (self.next, self.read) = (None, 0);
        if lineage.newest() > self.position {
            self.missed = Some((lineage.newest(), lineage.changes(self.position)?));
            self.is_in_gap = false;
        }
        Ok(self.missed.is_some())
    }
}

fn changes_expired(reader: &RelationReader, after: Epoch) -> Error {
    let message =
        format!("changes of \"{}\" after epoch {after} are no longer kept", reader.relation().name);
    let first = reader.snapshot().first_epoch(reader.desc().id);
    let error = Error::new(ErrorKind::User, SqlState("72000"), message);
    first
        .map_or(error.clone(), |first| {
            error.with_detail(format!("They are kept after epoch {first}."))
        })
        .with_hint("Start from a snapshot. Use CREATE SUBSCRIPTION to retain changes longer.")
}

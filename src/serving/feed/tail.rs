//! A buffer of one relation's recent changes, shared by its subscribers.

use super::FeedMetaClient;
use super::changes::ChangeBatch;
use super::lineage::FeedLineage;
use crate::pin::{ClusterView, ReadFreshness, ReadPoint};
use crate::reader::RelationReader;
use eddyline_env::{clock, spawn};
use eddyline_protocol::subscription::FEED_RETENTION_MS;
use eddyline_store::Store;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result, SqlState};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OnceCell, watch};

/// Size of the buffer. Subscribers that lag further read from the store.
const RECENT_BYTES: usize = 4 << 20;
/// How often the retention of changes is extended.
const RETENTION_RENEWAL: Duration = Duration::from_millis(FEED_RETENTION_MS / 4);
/// Timeout for the commit that starts a relation's history.
const FIRST_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How soon a feed notices that its relation is gone, if no commit wakes it.
const CATALOG_CHECK: Duration = Duration::from_secs(1);
/// Retry interval while a relation is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reads each new commit once and buffers its changes.
pub(super) struct FeedTail {
    relation: Mutex<ObjectId>,
    store: Store,
    view: Arc<dyn ClusterView>,
    meta: Arc<dyn FeedMetaClient>,
    recent: Mutex<RecentChanges>,
    /// Incremented to wake subscribers.
    updates: watch::Sender<u64>,
    begun: OnceCell<()>,
}

#[derive(Default)]
struct RecentChanges {
    parts: VecDeque<Arc<ChangeBatch>>,
    /// Sequence number of the first buffered batch.
    first: u64,
    /// The buffer has all changes after `from` and up to `upto`.
    from: Epoch,
    upto: Epoch,
    bytes: usize,
    /// The error that ended the feed.
    end: Option<Error>,
}

/// The result of looking up a subscriber's position in the buffer.
pub(super) enum TailLookup {
    /// The next part, and its number.
    Part(u64, Arc<ChangeBatch>),
    /// There are no changes after this epoch yet.
    CaughtUp(Epoch),
    /// The position is no longer buffered.
    Evicted,
}

impl FeedTail {
    pub(super) fn new(
        relation: ObjectId,
        store: Store,
        view: Arc<dyn ClusterView>,
        meta: Arc<dyn FeedMetaClient>,
    ) -> Self {
        let (recent, updates) = (Mutex::default(), watch::channel(0).0);
        FeedTail {
            relation: Mutex::new(relation),
            store,
            view,
            meta,
            recent,
            updates,
            begun: OnceCell::new(),
        }
    }

    /// Waits until history is retained and the reader task runs.
    pub(super) async fn begin(self: &Arc<Self>) -> Result<()> {
        let begin = async {
            self.meta.keep(self.relation()).await?;
            let reader = clock::timeout(FIRST_COMMIT_TIMEOUT, self.with_history())
                .await
                .unwrap_or_else(|| {
                    let message =
                        "could not start change feed: timed out waiting for the relation to commit";
                    Err(Error::unavailable(message)
                        .with_hint("Check its status in eddy_catalog.jobs."))
                })?;
            {
                let mut recent = self.recent.lock();
                (recent.from, recent.upto) = (reader.epoch(), reader.epoch());
            }
            spawn::task(
                "change feed",
                run(Arc::downgrade(self), self.store.clone(), !self.is_staged()),
            );
            Ok(())
        };
        self.begun.get_or_try_init(|| begin).await.map(|_| ())
    }

    /// Waits for the commit that starts the relation's history, and returns a reader at the newest
    /// commit.
    async fn with_history(&self) -> Result<RelationReader> {
        let mut versions = self.store.versions();
        loop {
            versions.borrow_and_update();
            let reader = self.reader()?;
            if reader.snapshot().first_epoch(reader.desc().id).is_some() {
                return Ok(reader);
            }
            self.meta.commit(self.relation()).await?;
            // The commit may have been in flight when retention was requested.
            clock::timeout(POLL_INTERVAL, versions.changed()).await;
        }
    }

    /// Tries to bring an idle relation up to a past epoch, which a client may know from another
    /// relation.
    pub(super) async fn advance_to(&self, epoch: Epoch) -> Result<()> {
        let mut versions = self.store.versions();
        let advance = async {
            while self.reader()?.epoch() < epoch && epoch.millis() <= clock::unix_millis() {
                self.meta.commit(self.relation()).await?;
                clock::timeout(POLL_INTERVAL, versions.changed()).await;
            }
            Ok(())
        };
        clock::timeout(FIRST_COMMIT_TIMEOUT, advance).await.unwrap_or(Ok(()))
    }

    /// Waits while a snapshot would have rows that never existed.
    pub(super) async fn wait_for_snapshot(&self) -> Result<()> {
        loop {
            // The catalog first: a hold that has ended is in the gaps.
            let is_provisional = self.view.catalog().has_provisional_rows(self.relation());
            let lineage = self.lineage()?;
            match lineage.gap_around(lineage.current.epoch()) {
                _ if lineage.snapshot().is_some() => return Ok(()),
                Some(gap) if gap.end < Epoch::MAX => return self.advance_to(gap.end).await,
                Some(_) if is_provisional => clock::sleep(POLL_INTERVAL).await,
                _ => return Ok(()),
            }
        }
    }

    /// The relation at its newest commit.
    pub(super) fn reader(&self) -> Result<RelationReader> {
        self.lineage().map(|lineage| lineage.current)
    }

    pub(super) fn lineage(&self) -> Result<FeedLineage> {
        let relation = self.relation();
        let point =
            ReadPoint::pin(self.view.as_ref(), &self.store, &[relation], ReadFreshness::Committed)?;
        FeedLineage::of(&point, relation)?.ok_or_else(relation_gone)
    }

    /// The followed relation, or its latest replacement.
    pub(super) fn relation(&self) -> ObjectId {
        let mut relation = self.relation.lock();
        *relation = self.view.catalog().feed_successor(*relation);
        *relation
    }

    /// A relation is staged until its creation commits, and again after it was replaced.
    fn is_staged(&self) -> bool {
        let relation = self.relation();
        let catalog = self.view.catalog();
        catalog.staged.contains_key(&catalog.feed_successor(relation))
    }

    /// Notifies of new changes and of the feed's end.
    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.updates.subscribe()
    }

    /// The part with a number, or else the first one after an epoch.
    pub(super) fn after(&self, epoch: Epoch, number: Option<u64>) -> Result<TailLookup> {
        let recent = self.recent.lock();
        let at = match number {
            Some(number) if number < recent.first => return Ok(TailLookup::Evicted),
            Some(number) => (number - recent.first) as usize,
            None if epoch < recent.from => return Ok(TailLookup::Evicted),
            None => recent.parts.partition_point(|part| part.epoch <= epoch),
        };
        match (recent.parts.get(at), &recent.end) {
            (Some(part), _) => Ok(TailLookup::Part(recent.first + at as u64, part.clone())),
            (None, Some(end)) => Err(end.clone()),
            (None, None) => Ok(TailLookup::CaughtUp(recent.upto)),
        }
    }

    /// The error that has ended the feed.
    pub(super) fn failure(&self) -> Option<Error> {
        self.recent.lock().end.clone()
    }

    pub(super) fn end(&self, error: Error) {
        self.recent.lock().end.get_or_insert(error);
        self.updates.send_modify(|n| *n += 1);
    }

    /// Buffers the commits since the last call.
    async fn read_new_commits(&self) -> Result<()> {
        let lineage = self.lineage()?;
        let after = self.recent.lock().upto;
        let upto = lineage.newest();
        if upto <= after {
            return Ok(());
        }
        let (mut news, mut bytes) = (vec![], 0);
        let mut parts = lineage.changes(after)?;
        while let Some(part) = parts.next().await {
            let part = part?;
            bytes += slice_bytes(&part.rows);
            news.push(Arc::new(part));
            if bytes > RECENT_BYTES {
                break;
            }
        }
        let mut recent = self.recent.lock();
        recent.upto = upto;
        recent.bytes += bytes;
        recent.parts.extend(news);
        while recent.bytes > RECENT_BYTES
            && let Some(part) = recent.parts.pop_front()
        {
            recent.bytes -= slice_bytes(&part.rows);
            recent.first += 1;
            recent.from = part.epoch;
        }
        if bytes > RECENT_BYTES {
            // The read was incomplete: skip a sequence number to mark the gap.
            recent.first += recent.parts.len() as u64 + 1;
            recent.parts.clear();
            (recent.bytes, recent.from) = (0, upto);
        }
        drop(recent);
        self.updates.send_modify(|n| *n += 1);
        Ok(())
    }
}

/// Reads new commits while there are subscribers.
async fn run(tail: Weak<FeedTail>, store: Store, mut was_published: bool) {
    let mut kept = clock::now();
    loop {
        let table = tail
            .upgrade()
            .and_then(|tail| tail.view.catalog().relations.get(&tail.relation())?.table);
        let mut versions = table.map_or_else(|| store.versions(), |table| store.commits(table));
        {
            let Some(tail) = tail.upgrade() else { return };
            if kept.elapsed() >= RETENTION_RENEWAL {
                match tail.meta.keep(tail.relation()).await {
                    Ok(()) => kept = clock::now(),
                    Err(error) => {
                        tracing::warn!(relation = %tail.relation(), %error, "could not extend change feed retention")
                    }
                }
            }
            let is_staged = tail.is_staged();
            was_published |= !is_staged;
            match tail.read_new_commits().await {
                Ok(()) if is_staged && was_published => return tail.end(relation_gone()),
                Ok(()) => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Conflict)
                        && !is_gone(&error) =>
                {
                    drop(tail);
                    clock::sleep(POLL_INTERVAL).await;
                    continue;
                }
                Err(error) => return tail.end(error),
            }
        }
        if clock::timeout(CATALOG_CHECK, versions.changed())
            .await
            .is_some_and(|changed| changed.is_err())
        {
            return;
        }
    }
}

fn relation_gone() -> Error {
    Error::user(SqlState::UNDEFINED_TABLE, "the relation of the change feed was dropped or rebuilt")
        .with_hint("Subscribe again with a snapshot.")
}

pub(super) fn is_gone(error: &Error) -> bool {
    error.sqlstate() == SqlState::UNDEFINED_TABLE
}

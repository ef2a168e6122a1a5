//! SUBSCRIBE: a relation's changes as an unbounded result or through a cursor.

use super::cursor;
use crate::budget::MemoryCharge;
use crate::feeds::cursor::{BACKLOG_WAIT, FeedCursor, FeedRowLayout};
use crate::feeds::{ChangeFeed, FeedMetaAdapter, check};
use crate::outcome::{CommandTag, Notice, RowStream, StatementOutcome};
use crate::session::Session;
use arrow::array::RecordBatch;
use eddyline_env::clock;
use eddyline_ledger::MemoryKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::subscription::FeedPosition;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_serving::feed::FeedStart;
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_sql::statement::{FeedBegin, FeedDestination, FetchDirection, SubscribeStatement};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ObjectId, Result, SqlState};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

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
            let after = catalog.epoch_at(millis).end_of_millis(millis);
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
pub(crate) fn rows(feed: ChangeFeed, shape: FeedRowLayout, cancel: CancelToken) -> RowStream {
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
        cursor.fill(most, wait, session.account.charge(MemoryKind::Feed)).await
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

impl FeedCursor {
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
}

impl Session {
    /// Subscribes to a table, a materialized view, or the relation of a subscription.
    pub async fn follow(&self, relation: &Relation, from: FeedStart) -> Result<ChangeFeed> {
        // The client may resume from a position that another frontend gave it.
        self.frontend.coordinator().catch_up().await;
        let catalog = self.frontend.catalog();
        // Its schema has another name in the catalog of all databases.
        let relation = catalog.relations.get(&relation.id).map_or(relation, Arc::as_ref);
        if !catalog.has_privilege(
            self.user(),
            Privilege::Usage,
            &PrivilegeObject::Schema(relation.schema_name.clone()),
        ) {
            let message =
                format!("permission denied for schema {}", split_schema(&relation.schema_name).1);
            return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        let of = relation.subscription().and_then(|s| catalog.relations.get(&s.of));
        let relation = of.map_or(relation, |of| of.as_ref());
        if relation.table.is_none() || matches!(relation.kind(), RelationKind::Index) {
            let message =
                format!("cannot subscribe to {} \"{}\"", relation.kind().name(), relation.name);
            return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, message)
                .with_hint("Subscribe to a table or a materialized view."));
        }
        self.check_role()?;
        let user = self.user().to_owned();
        check(&self.frontend, &user, relation.id, &relation.name)?;
        let keeper = Arc::new(FeedMetaAdapter(self.frontend.coordinator().clone()));
        let follower = self.frontend.serving().feeds().follow(relation.id, from, keeper).await?;
        let owner = self.entry.memory().name().clone().with_object(&relation.name);
        Ok(ChangeFeed {
            entry: self.entry.clone(),
            event_bytes: 0,
            memory: self.entry.memory().ledger().owner(owner).reservation(MemoryKind::Feed),
            follower,
            frontend: self.frontend.clone(),
            user,
            checked: catalog.version,
            named: Box::new(relation.clone()),
        })
    }

    /// The name under which a subscription keeps this user's cursor. A role that does not own the
    /// subscription has cursors of its own.
    pub(crate) fn stored_cursor_name(&self, subscription: ObjectId, name: &str) -> String {
        if self.frontend.catalog().owns(self.user(), &PrivilegeObject::Relation(subscription)) {
            return name.to_owned();
        }
        // No identifier contains the separator.
        format!("{}\0{name}", self.user())
    }
}

impl Session {
    /// Shows the session as one that delivers a feed from now on. The future ends when it is
    /// cancelled or terminated, and keeps it open until then.
    pub fn serve_feed(self, feed: &ChangeFeed) -> futures::future::BoxFuture<'static, Error> {
        self.frontend.registry().mark_as_feed(self.cancel_key().process_id);
        let statement =
            format!("SUBSCRIBE {}", eddyline_types::identifier::quote_ident(&feed.named.name));
        let cancel = self.entry.start(&statement, &self.transaction);
        Box::pin(async move {
            let _session = self;
            cancel.cancelled().await.error()
        })
    }
}

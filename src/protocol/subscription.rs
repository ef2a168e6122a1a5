//! Change feeds in the catalog: retention of changes, and the positions of named cursors.

use crate::catalog::Catalog;
use crate::catalog::RelationKey;
use crate::codec::since;
use eddyline_types::{Epoch, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long changes are retained after a feed was last read. A client that reconnects within this
/// time resumes at its position.
pub const FEED_RETENTION_MS: u64 = 10 * 60 * 1000;

/// `CREATE SUBSCRIPTION`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The table or materialized view.
    pub of: ObjectId,
    /// How long its changes are kept, milliseconds.
    pub retention_ms: u64,
    /// The last fully acknowledged epoch, by cursor name.
    pub cursors: BTreeMap<String, Epoch>,
    /// The relation's newest commit when the subscription was created; zero if an earlier release
    /// created it.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub start: Epoch,
    /// [`FeedPosition::rows`] of the cursors that are inside a commit.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub offsets: BTreeMap<String, u64>,
}

/// A place in a relation's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedPosition {
    /// All commits up to this epoch come before it.
    pub epoch: Epoch,
    /// Number of rows of the next commit that come before it.
    pub rows: u64,
}

impl FeedPosition {
    /// The place after a commit.
    pub fn after(epoch: Epoch) -> Self {
        FeedPosition { epoch, rows: 0 }
    }
}

impl Subscription {
    /// The stored position of a cursor.
    pub fn position(&self, cursor: &str) -> Option<FeedPosition> {
        Some(FeedPosition {
            epoch: *self.cursors.get(cursor)?,
            rows: self.offsets.get(cursor).copied().unwrap_or(0),
        })
    }
}

impl Catalog {
    /// The tables whose changes are retained for feeds and lagging jobs, each with the epoch up to which they may be
    /// discarded.
    pub fn kept_changes(&self, now_ms: u64) -> BTreeMap<TableId, Epoch> {
        let subscriptions = self
            .relations
            .with_key(RelationKey::Subscription)
            .filter_map(|r| r.subscription())
            .map(|s| (s.of, s.retention_ms));
        let followed = self
            .followed
            .iter()
            .filter(|(_, until_ms)| **until_ms > now_ms)
            .map(|(of, _)| (*of, FEED_RETENTION_MS));
        let mut kept: BTreeMap<TableId, Epoch> = BTreeMap::new();
        for (of, retention_ms) in subscriptions.chain(followed) {
            let mut oldest = self.epoch_at(now_ms.saturating_sub(retention_ms));
            // A feed crosses a gap in one step.
            if let Some(gap) = self.feed_gaps(of).iter().find(|gap| gap.contains(&oldest)) {
                let limit = self.epoch_at(now_ms.saturating_sub(crate::lag::MAX_LAG_MS));
                oldest = gap.start.max(limit).min(oldest);
            }
            let replaced = std::iter::successors(self.predecessor(of), |later| {
                self.predecessor(later.relation.id)
            });
            let replaced = replaced
                .take_while(|old| old.continues_feed && old.epoch > oldest)
                .map(|old| old.table.id);
            for table in self.relations.get(&of).and_then(|r| r.table).into_iter().chain(replaced) {
                kept.entry(table).and_modify(|epoch| *epoch = oldest.min(*epoch)).or_insert(oldest);
            }
        }
        for (table, oldest) in self.lagging_reads(now_ms) {
            kept.entry(table).and_modify(|epoch| *epoch = oldest.min(*epoch)).or_insert(oldest);
        }
        kept
    }

    /// Dropped predecessors whose tables no feed needs any more.
    pub fn expired_predecessors(&self, now_ms: u64) -> Vec<ObjectId> {
        let kept = std::cell::LazyCell::new(|| self.kept_changes(now_ms));
        self.replaced
            .iter()
            .filter(|(id, old)| {
                !self.relations.contains_key(id) && !kept.contains_key(&old.table.id)
            })
            .map(|(id, _)| *id)
            .collect()
    }
}

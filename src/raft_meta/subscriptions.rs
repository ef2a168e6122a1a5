//! Subscriptions, their cursors and change feed retention in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::history::Rule;
use crate::state::MetaState;
use eddyline_protocol::VersionDelta;
use eddyline_protocol::subscription::{FeedPosition, Subscription};
use eddyline_types::{Epoch, ObjectId, TableId};
use std::sync::Arc;

/// Cursors that a role may have on a subscription.
const MAX_CURSORS: usize = 1000;

/// The role in a cursor's stored name; `None` for the subscription's owner.
fn role_of(cursor: &str) -> Option<&str> {
    cursor.split_once('\0').map(|(role, _)| role)
}

impl MetaState {
    /// Records that a relation has a change feed reader, and removes expired entries.
    pub(crate) fn follow(
        &mut self,
        relation: ObjectId,
        now_ms: u64,
        until_ms: u64,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let relation = self.catalog.feed_successor(relation);
        if self.catalog.relations.get(&relation).is_none_or(|r| r.table.is_none()) {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedTable,
                format!("relation with ID {relation} does not exist"),
            ));
        }
        // Plans do not depend on this, so the catalog version is unchanged.
        let followed = &mut Arc::make_mut(&mut self.catalog).followed;
        followed.retain(|_, until| *until > now_ms);
        followed.insert(relation, until_ms);
        Ok(ChangeOutcome::Done)
    }

    fn subscription_mut(&mut self, id: ObjectId) -> Option<&mut Subscription> {
        Arc::make_mut(Arc::make_mut(&mut self.catalog).relations.get_mut(&id)?).subscription_mut()
    }

    /// The table that a subscription reads, and its newest commit. `None` for other relations, and
    /// while a node would apply commands as an earlier release does.
    fn subscribed_table(&self, id: ObjectId) -> Option<(TableId, Epoch)> {
        let subscription = self
            .catalog
            .relations
            .get(&id)?
            .subscription()
            .filter(|_| Rule::ExactPositions.holds(&self.catalog))?;
        let table = self.catalog.relations.get(&subscription.of)?.table?;
        Some((table, self.committed(table)))
    }

    fn retain_changes(&mut self, id: ObjectId) {
        self.subscribed_table(id).into_iter().for_each(|(table, _)| self.retain_history(table));
    }

    /// Retains every commit after the newest one. A compaction that is under way merges only files
    /// from before, so it loses none of them.
    pub(crate) fn retain_history(&mut self, table: TableId) {
        if self.version.history.contains_key(&table) {
            return;
        }
        let newest = (table, self.committed(table));
        self.change_version(&VersionDelta {
            committed: vec![newest],
            history: vec![newest],
            ..VersionDelta::default()
        });
    }

    /// Earlier releases began a subscription's history with the next commit, which may still be to
    /// come.
    pub(crate) fn retain_changes_of_all_subscriptions(&mut self) {
        for id in self.catalog.clone().relations.keys() {
            self.retain_changes(*id);
        }
    }

    /// Starts a new relation at the newest commit, if it is a subscription.
    pub(crate) fn start_subscription(&mut self, id: ObjectId) {
        let Some((_, newest)) = self.subscribed_table(id) else { return };
        self.retain_changes(id);
        if let Some(subscription) = self.subscription_mut(id) {
            subscription.start = newest;
        }
    }

    /// Moves a subscription to a rebuilt relation. Its backfilled rows are not changes, so earlier
    /// positions must fail instead of delivering them.
    pub(crate) fn restart_subscription(&mut self, id: ObjectId) {
        let Some(newest) = self.subscribed_table(id) else { return };
        self.start_subscription(id);
        self.change_version(&VersionDelta { history: vec![newest], ..VersionDelta::default() });
    }

    /// Never moves a cursor back: the request of a cancelled statement may arrive after a later
    /// one.
    pub(crate) fn advance_cursor(
        &mut self,
        id: ObjectId,
        cursor: &str,
        epoch: Epoch,
        rows: u64,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        if self.subscription_mut(id).and_then(|s| s.position(cursor))
            < Some(FeedPosition { epoch, rows })
        {
            self.set_cursor(id, cursor, Some(epoch))?;
            if let Some(subscription) = self.subscription_mut(id).filter(|_| rows > 0) {
                subscription.offsets.insert(cursor.to_owned(), rows);
            }
        }
        Ok(ChangeOutcome::Done)
    }

    /// Sets the position of a subscription's cursor.
    pub(crate) fn set_cursor(
        &mut self,
        id: ObjectId,
        cursor: &str,
        epoch: Option<Epoch>,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let Some(subscription) = self.subscription_mut(id) else {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedTable,
                "the subscription does not exist any more",
            ));
        };
        let of_role = subscription.cursors.keys().filter(|other| role_of(other) == role_of(cursor));
        match epoch {
            Some(_)
                if !subscription.cursors.contains_key(cursor) && of_role.count() >= MAX_CURSORS =>
            {
                return Err(ChangeRejection::new(
                    RejectionCode::NotReady,
                    format!("a subscription has at most {MAX_CURSORS} cursors for each role"),
                ));
            }
            Some(epoch) => drop(subscription.cursors.insert(cursor.to_owned(), epoch)),
            None => drop(subscription.cursors.remove(cursor)),
        }
        subscription.offsets.remove(cursor);
        Ok(ChangeOutcome::Done)
    }
}

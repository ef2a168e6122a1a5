//! The record of the input that jobs have rejected.

use crate::command::{ChangeOutcome, ChangeRejection};
use crate::state::MetaState;
use crate::transactions::concurrent;
use eddyline_protocol::rejections::RejectionChange;
use eddyline_types::ObjectId;
use std::sync::Arc;

impl MetaState {
    /// Plans do not depend on this, so the catalog version is unchanged.
    pub(crate) fn change_rejections(
        &mut self,
        change: &RejectionChange,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let catalog = Arc::make_mut(&mut self.catalog);
        match change {
            RejectionChange::Add { job, epoch, count } => {
                // A captured table has a fault for this, and its own remedy.
                let is_counted = catalog
                    .relations
                    .get(job)
                    .is_some_and(|of| !of.is_cdc() && of.cdc_source().is_none());
                if is_counted {
                    catalog.rejections.entry(*job).or_default().add(*epoch, *count);
                }
            }
            RejectionChange::Dismiss(jobs) => {
                let named = catalog.rejections.iter_mut().filter(|(job, _)| jobs.contains(job));
                named.for_each(|(_, rejections)| rejections.resolve(u64::MAX));
            }
            RejectionChange::Replay { table, count, replayed } => {
                let revision =
                    catalog.rejections.get(table).map_or(0, |known| known.replayed.revision);
                if revision + 1 != replayed.revision || !catalog.relations.contains_key(table) {
                    return Err(concurrent("the errors were replayed concurrently".to_owned()));
                }
                let rejections = catalog.rejections.entry(*table).or_default();
                rejections.resolve(*count);
                rejections.replayed = replayed.clone();
            }
        }
        Ok(ChangeOutcome::Done)
    }

    /// A rewritten table takes over the error records of its connector.
    pub(crate) fn pass_on_rejections(&mut self, old: ObjectId, new: ObjectId) {
        let continues =
            self.catalog.jobs.get(&new.into()).is_some_and(|job| job.continues_reading());
        if let Some(rejections) = self.catalog.rejections.get(&old).filter(|_| continues).cloned() {
            Arc::make_mut(&mut self.catalog).rejections.insert(new, rejections);
        }
    }
}

//! What a transaction has relied on. `write::conditions` checks it at the commit.

use crate::meta_client::MetaClient;
use eddyline_serving::ReadPoint;
use eddyline_types::{Epoch, JobId, ObjectId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The newest epoch that was read of a job, by generation.
pub(crate) type EarlyReads = BTreeMap<(JobId, u64), Epoch>;

/// Fails with 40001 if they were rolled back.
pub(crate) async fn wait_until_durable(meta: &dyn MetaClient, reads: EarlyReads) -> Result<()> {
    for ((job, generation), epoch) in reads {
        if meta.catalog().jobs.contains_key(&job) {
            meta.wait_committed(job, generation, epoch).await?;
        }
    }
    Ok(())
}

#[derive(Default)]
pub(crate) struct CommitConditions(pub Mutex<Conditions>);

#[derive(Default)]
pub(crate) struct Conditions {
    pub reads: EarlyReads,
    /// The version of each sequence at its first number.
    pub sequences: BTreeMap<ObjectId, u64>,
    /// A write has found nothing to change, or was a notification.
    pub has_empty_write: bool,
}

impl CommitConditions {
    /// Records the relations that a point shows beyond their last checkpoint.
    pub fn note_reads(&self, point: &ReadPoint, reads: &[ObjectId]) {
        for id in reads {
            // An index is rolled back with its table.
            let index = point.catalog().relations.get(id).and_then(|relation| relation.index());
            let id = index.map_or(*id, |index| index.table);
            let Some(frontier) = point.frontier(id) else { continue };
            let durable = frontier.committed.max(point.committed(id));
            if frontier.collected > durable && point.epoch(id).is_ok_and(|read| read > durable) {
                self.0.lock().reads.insert((id.into(), frontier.generation), frontier.collected);
            }
        }
    }

    pub fn note_sequence(&self, sequence: ObjectId, version: u64) {
        self.0.lock().sequences.entry(sequence).or_insert(version);
    }

    /// The session sets the sequence itself.
    pub fn forget_sequence(&self, sequence: ObjectId) {
        self.0.lock().sequences.remove(&sequence);
    }

    pub fn note_empty_write(&self) {
        self.0.lock().has_empty_write = true;
    }
}

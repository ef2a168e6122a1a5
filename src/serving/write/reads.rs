//! The read set of a serializable transaction, validated at commit.

use super::changes::WriteSet;
use super::rows::row_bytes;
use crate::pin::ReadPoint;
use crate::reader::{RelationReader, TableKeyRange};
use eddyline_types::{ObjectId, Result};
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound::Unbounded;

/// Ranges of one relation above which all of it counts as read.
const MAX_RANGES: usize = 10_000;

/// The key ranges read, by relation, including keys that were not found.
#[derive(Debug, Default)]
pub struct ReadLog(Mutex<BTreeMap<ObjectId, HashSet<TableKeyRange>>>);

impl ReadLog {
    pub(crate) fn record(&self, relation: ObjectId, ranges: impl Iterator<Item = TableKeyRange>) {
        let mut all = self.0.lock();
        let known = all.entry(relation).or_default();
        if !known.contains(&(Unbounded, Unbounded)) {
            known.extend(ranges.take(MAX_RANGES + 1));
        }
        if known.len() > MAX_RANGES {
            *known = HashSet::from([(Unbounded, Unbounded)]);
        }
    }

    /// The relations that were read.
    pub fn relations(&self) -> Vec<ObjectId> {
        self.0.lock().keys().copied().collect()
    }

    /// Whether the ranges of a relation have the same stored rows at both points.
    pub async fn is_unchanged(
        &self,
        relation: ObjectId,
        before: &ReadPoint,
        now: &ReadPoint,
    ) -> Result<bool> {
        let ranges: Vec<TableKeyRange> =
            self.0.lock().get(&relation).into_iter().flatten().cloned().collect();
        let stored = |point: &ReadPoint| {
            RelationReader::new(
                &point.clone().with_changes(WriteSet::default()).logged(None),
                relation,
            )
        };
        let (before, now, hasher) = (stored(before)?, stored(now)?, RandomState::new());
        Ok(before.epoch() == now.epoch()
            || digest(&before, &ranges, &hasher).await? == digest(&now, &ranges, &hasher).await?)
    }
}

/// A sum of row hashes, which does not depend on how the rows are batched.
async fn digest(
    reader: &RelationReader,
    ranges: &[TableKeyRange],
    hasher: &RandomState,
) -> Result<u128> {
    let (mut batches, mut sum) =
        (reader.scan(ranges.to_vec(), (0..reader.schema().fields().len()).collect(), None)?, 0);
    while let Some(batch) = batches.try_next().await? {
        sum += row_bytes(batch.columns())?
            .iter()
            .map(|row| u128::from(hasher.hash_one(row)))
            .sum::<u128>();
    }
    Ok(sum)
}

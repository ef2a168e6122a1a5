//! A relation's changes across its replacements. At each swap, one commit holds the difference
//! between the old and the new rows. So does one at the end of each gap, in which a captured table
//! was copied again.

use super::changes::{ChangeBatch, changes, visible};
use super::changes_expired;
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Schema, SchemaRef};
use eddyline_protocol::plan::change;
use eddyline_protocol::replacement::{ReplacedRelation, TableProjection};
use eddyline_store::difference::{DifferenceSide, TableDifference};
use eddyline_types::{Chunk, Epoch, ObjectId, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::cmp::Reverse;
use std::ops::Range;

/// A relation at its newest commit, and its predecessors.
pub(super) struct FeedLineage {
    pub current: RelationReader,
    /// Newest first: each just before its swap, with the epoch of that.
    predecessors: Vec<(RelationReader, Epoch)>,
    /// See [`eddyline_protocol::Catalog::feed_gaps`].
    gaps: Vec<Range<Epoch>>,
}

impl FeedLineage {
    /// `None` if the relation is gone.
    pub fn of(point: &ReadPoint, relation: ObjectId) -> Result<Option<Self>> {
        let catalog = point.catalog();
        let newest = catalog.feed_successor(relation);
        if !catalog.relations.contains_key(&newest) {
            return Ok(None);
        }
        let mut lineage = FeedLineage {
            current: RelationReader::new(point, newest)?,
            predecessors: Vec::new(),
            gaps: catalog.feed_gaps(newest),
        };
        let earlier = |later: &&ReplacedRelation| catalog.predecessor(later.relation.id);
        for old in std::iter::successors(catalog.predecessor(newest), earlier)
            .take_while(|old| old.continues_feed)
        {
            let reader = RelationReader::of_replaced(point.snapshot(), old);
            // The catalog may be ahead of the snapshot.
            if lineage.current.epoch() < old.epoch {
                lineage.current = reader;
            } else {
                lineage.predecessors.push((reader, old.epoch));
            }
        }
        Ok(Some(lineage))
    }

    /// All changes after this epoch are retained.
    pub fn first_epoch(&self) -> Epoch {
        let first_of = |reader: &RelationReader| reader.snapshot().first_epoch(reader.desc().id);
        let mut first = first_of(&self.current)
            .map_or(self.current.epoch(), |first| first.min(self.current.epoch()));
        for (old, swap) in &self.predecessors {
            let Some(earlier) = first_of(old).filter(|earlier| first <= *swap && earlier < swap)
            else {
                break;
            };
            first = earlier;
        }
        first
    }

    /// Fails unless all changes after an epoch are retained.
    pub fn check_history(&self, after: Epoch) -> Result<()> {
        if self.first_epoch() <= after {
            Ok(())
        } else {
            Err(changes_expired(&self.current, after))
        }
    }

    /// The gap whose commits include this one, and do not end with it.
    pub fn gap_around(&self, epoch: Epoch) -> Option<&Range<Epoch>> {
        self.gaps.iter().find(|gap| gap.start < epoch && epoch < gap.end)
    }

    /// The last commit that can be delivered.
    pub fn newest(&self) -> Epoch {
        self.gap_around(self.current.epoch()).map_or(self.current.epoch(), |gap| gap.start)
    }

    /// The rows that a feed starts with: those before an open gap. `None` if they are not retained.
    pub fn snapshot(&self) -> Option<RelationReader> {
        let newest = self.newest();
        let is_retained = self.first_epoch() <= newest
            && self.predecessors.iter().all(|(_, swap)| *swap <= newest);
        is_retained.then(|| self.reader_at(newest))
    }

    /// The relation that had the rows at an epoch.
    fn reader_at(&self, epoch: Epoch) -> RelationReader {
        let old = self.predecessors.iter().rev().find(|(_, swap)| *swap > epoch);
        old.map_or(&self.current, |(reader, _)| reader).clone().until(epoch)
    }

    /// The commits after an epoch, in order. The work is in the stream.
    pub fn changes(self, mut after: Epoch) -> Result<BoxStream<'static, Result<ChangeBatch>>> {
        self.check_history(after)?;
        let newest = self.newest();
        let swaps = self.predecessors.iter().map(|(_, swap)| Epoch(swap.0 - 1)..*swap);
        let mut jumps = Vec::from_iter(self.gaps.iter().cloned().chain(swaps));
        jumps.sort_by_key(|jump| (jump.start, Reverse(jump.end)));
        let commits = |after: Epoch, upto: Epoch| {
            let reader = self.reader_at(upto);
            stream::iter((reader.epoch() > after).then_some(reader))
                .then(move |reader| changes(reader, after))
                .try_flatten()
                .boxed()
        };
        let mut parts = Vec::new();
        for jump in jumps {
            if jump.end > after && jump.end <= newest {
                let [old, new] = [jump.start.max(after), jump.end].map(|at| self.reader_at(at));
                parts.extend([commits(after, jump.start), difference(&old, &new, jump.end)?]);
                after = jump.end;
            }
        }
        parts.push(commits(after, newest));
        Ok(stream::iter(parts).flatten().boxed())
    }
}

/// One commit of deletes and inserts in the new relation's columns. Added columns are NULL in the
/// old rows.
fn difference(
    old: &RelationReader,
    new: &RelationReader,
    commit: Epoch,
) -> Result<BoxStream<'static, Result<ChangeBatch>>> {
    let (schema, shown) = visible(new)?;
    let side = |reader: &RelationReader, epoch: Epoch| {
        let (snapshot, epoch) = reader
            .snapshot()
            .clone()
            .at(reader.desc().id, epoch)
            .ok_or_else(|| changes_expired(reader, epoch))?;
        let columns =
            schema.fields().iter().map(|field| reader.relation().position_of(field.name()));
        Result::<_>::Ok(DifferenceSide {
            snapshot,
            epoch,
            projection: TableProjection::new(reader.relation(), reader.desc(), columns),
        })
    };
    let sides = [side(old, old.epoch())?, side(new, new.epoch())?];
    let schema: SchemaRef = Schema::new(Vec::from_iter(
        schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)),
    ))
    .into();
    let id = new.relation().id;
    let end = ChangeBatch::new(
        id,
        commit,
        true,
        Vec::new(),
        RecordBatch::new_empty(schema.clone()),
        shown.clone(),
    );
    let batch = move |chunk: Result<Chunk>| {
        let chunk = chunk?;
        let rows = (0..chunk.num_rows()).flat_map(|row| {
            std::iter::repeat_n(row as u32, chunk.weight(row).unsigned_abs() as usize)
        });
        let rows = take_record_batch(chunk.batch(), &UInt32Array::from_iter_values(rows))?;
        let kind = if chunk.weight(0) < 0 { change::DELETE } else { change::PUT };
        Ok(ChangeBatch::new(id, commit, false, vec![kind; rows.num_rows()], rows, shown.clone()))
    };
    Ok(TableDifference::new(sides, schema)
        .retractions_first()
        .map(batch)
        .chain(stream::iter([Ok(end)]))
        .boxed())
}

//! Derives a relation's changes per commit from the written row versions and their predecessors.
//!
//! Within a commit, changes come in key order, however they are stored. A reader can therefore
//! resume inside a commit by counting rows.

use crate::reader::RelationReader;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Int64Array, RecordBatch, RecordBatchOptions,
};
use arrow::compute::{concat, concat_batches, interleave};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use arrow_row::{RowConverter, SortField};
use eddyline_protocol::plan::change;
use eddyline_store::{RowVersionBlocks, RowVersions};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ObjectId, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// Maximum row versions sorted in memory. A larger commit is merged block by block.
const MAX_SORTED_VERSIONS: u64 = 20_000;
/// The same in bytes, once for the versions and once for their before images.
const MAX_SORTED_BYTES: usize = 4 << 20;
/// Before images that are read first, to learn their width.
const FIRST_LOOKUP_ROWS: usize = 16;
const CHANGE_BATCH_ROWS: usize = 4096;
const CHANGE_BATCH_BYTES: usize = 512 << 10;

/// Some or all of the changes of one commit.
#[derive(Debug)]
pub struct ChangeBatch {
    /// The relation that `columns` refers to. It changes with a replacement.
    pub relation: ObjectId,
    /// The commit.
    pub epoch: Epoch,
    /// Whether this is the commit's last batch.
    pub is_last: bool,
    /// See [`change`].
    pub kinds: Vec<i16>,
    /// Visible columns of the relation; a row for each kind.
    pub rows: RecordBatch,
    /// The number of each of those columns in the relation. ALTER TABLE changes no column's number.
    pub columns: Vec<usize>,
    /// The serialized form, cached for all subscribers.
    pub text: OnceLock<Arc<[u8]>>,
}

impl ChangeBatch {
    pub(super) fn new(
        relation: ObjectId,
        epoch: Epoch,
        is_last: bool,
        kinds: Vec<i16>,
        rows: RecordBatch,
        columns: Vec<usize>,
    ) -> Self {
        ChangeBatch { relation, epoch, is_last, kinds, rows, columns, text: OnceLock::new() }
    }

    /// Drops the first `count` changes.
    pub(super) fn skip(&self, count: usize) -> Self {
        let rows = self.rows.slice(count, self.kinds.len() - count);
        ChangeBatch::new(
            self.relation,
            self.epoch,
            self.is_last,
            self.kinds[count..].to_vec(),
            rows,
            self.columns.clone(),
        )
    }
}

/// Commits that are read together.
#[derive(Clone, Copy, Debug, PartialEq)]
struct CommitSpan {
    after: Epoch,
    upto: Epoch,
    is_large: bool,
}

/// Streams the commits after an epoch, up to the reader's, in order. Their history must be
/// retained.
pub(super) async fn changes(
    reader: RelationReader,
    after: Epoch,
) -> Result<BoxStream<'static, Result<ChangeBatch>>> {
    let upto = reader.epoch();
    let written = reader.snapshot().written(reader.desc().id, after).await?;
    let spans = match written.rows() {
        0 => vec![],
        rows if rows <= MAX_SORTED_VERSIONS => vec![CommitSpan { after, upto, is_large: false }],
        _ => split(&written, after, upto, MAX_SORTED_VERSIONS).await?,
    };
    let work = Arc::new((reader, written));
    let parts = futures::stream::try_unfold(VecDeque::from(spans), move |mut spans| {
        let work = work.clone();
        async move {
            while let Some(span) = spans.pop_front() {
                if span.is_large {
                    return Ok::<_, Error>(Some((large(work, span), spans)));
                }
                match small(&work.0, &work.1, span).await? {
                    Ok(parts) => {
                        let parts = futures::stream::iter(parts.into_iter().map(Ok));
                        return Ok(Some((parts.boxed(), spans)));
                    }
                    Err(rows) => {
                        let smaller =
                            split(&work.1, span.after, span.upto, rows as u64 / 2).await?;
                        smaller.into_iter().rev().for_each(|span| spans.push_front(span));
                    }
                }
            }
            Ok(None)
        }
    });
    Ok(parts.try_flatten().boxed())
}

async fn split(
    written: &RowVersionBlocks,
    after: Epoch,
    upto: Epoch,
    max_versions: u64,
) -> Result<Vec<CommitSpan>> {
    let commits = written.epochs(after).await?.into_iter().filter(|(epoch, _)| *epoch <= upto);
    Ok(spans(after, commits, max_versions))
}

/// The changes of commits that are sorted together. `Err`: about this many rows have filled the
/// memory for that.
async fn small(
    reader: &RelationReader,
    written: &RowVersionBlocks,
    span: CommitSpan,
) -> Result<Result<Vec<ChangeBatch>, usize>> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    let mut blocks = written.read(span.after, span.upto);
    while let Some(block) = blocks.try_next().await? {
        bytes += slice_bytes(&block.rows);
        all.push(block);
        if bytes > MAX_SORTED_BYTES {
            return Ok(Err(all.iter().map(|block| block.keys.len()).sum()));
        }
    }
    let mut versions = ChangedVersions::new(reader, all)?;
    versions.advance(reader, span.after).await?;
    if !versions.rest.is_empty() {
        return Ok(Err(versions.order.len()));
    }
    versions.parts(None).map(Ok)
}

/// Groups adjacent small commits.
fn spans(
    mut after: Epoch,
    commits: impl Iterator<Item = (Epoch, u64)>,
    max_versions: u64,
) -> Vec<CommitSpan> {
    let (mut spans, mut rows): (Vec<CommitSpan>, u64) = (vec![], 0);
    for (upto, count) in commits {
        match spans.last_mut() {
            Some(last) if rows + count <= max_versions => last.upto = upto,
            _ => {
                spans.push(CommitSpan { after, upto, is_large: count > max_versions });
                rows = 0;
            }
        }
        rows += count;
        after = upto;
    }
    spans
}

/// One commit with many rows, block by block.
fn large(
    work: Arc<(RelationReader, RowVersionBlocks)>,
    span: CommitSpan,
) -> BoxStream<'static, Result<ChangeBatch>> {
    let blocks = work.1.read_by_key(span.after, span.upto);
    let reader = work.0.clone();
    let parts = blocks.and_then(move |group| {
        let reader = reader.clone();
        let state = ChangedVersions::new(&reader, group).map(|versions| (versions, reader));
        let next = move |(mut versions, reader): (ChangedVersions, RelationReader)| async move {
            if versions.rest.is_empty() {
                return Ok::<_, Error>(None);
            }
            versions.advance(&reader, span.after).await?;
            let parts = versions.parts(Some(span.upto))?.into_iter().map(Ok::<_, Error>);
            Ok(Some((futures::stream::iter(parts), (versions, reader))))
        };
        std::future::ready(
            state.map(|state| futures::stream::try_unfold(state, next).try_flatten()),
        )
    });
    let end = visible(&work.0).map(|(schema, shown)| {
        ChangeBatch::new(
            work.0.relation().id,
            span.upto,
            true,
            vec![],
            RecordBatch::new_empty(schema),
            shown,
        )
    });
    parts.try_flatten().chain(futures::stream::once(async move { end })).boxed()
}

/// Columns that a client sees.
pub(super) fn visible(reader: &RelationReader) -> Result<(SchemaRef, Vec<usize>)> {
    let shown: Vec<usize> = (0..reader.relation().columns.len())
        .filter(|c| !reader.relation().columns[*c].hidden)
        .collect();
    let stored = reader.schema();
    let field = |at: &usize| match reader.relation().columns[*at].ty.scalar_type {
        // See `Catalog::label_text_views`.
        Some(eddyline_types::SqlType::Text)
            if *stored.field(*at).data_type() == DataType::Utf8View =>
        {
            stored.field(*at).clone().with_data_type(DataType::Utf8)
        }
        _ => stored.field(*at).clone(),
    };
    Ok((Arc::new(Schema::new(Vec::from_iter(shown.iter().map(field)))), shown))
}

/// Written row versions with their before images.
struct ChangedVersions {
    relation: ObjectId,
    schema: SchemaRef,
    shown: Vec<usize>,
    keys: BinaryArray,
    epochs: Vec<u64>,
    is_deleted: Vec<bool>,
    rows: RecordBatch,
    before: RecordBatch,
    /// The versions whose before images are read: by key, and then by epoch.
    order: Vec<u32>,
    /// Those that follow them.
    rest: Vec<u32>,
    /// Parallel to `order`: the row in `before`, for the first version of each key.
    old: Vec<Option<u32>>,
    /// The multiplicities of `rows` and `before`.
    weights: Option<(Int64Array, Int64Array)>,
}

/// A row of `rows` (0) or of `before` (1).
type DeltaRowIndex = (usize, usize);

impl ChangedVersions {
    fn new(reader: &RelationReader, all: Vec<RowVersions>) -> Result<Self> {
        let (schema, shown) = visible(reader)?;
        let stored = &reader.desc().schema;
        let relation = reader.relation().id;
        let each = |column: &dyn Fn(&RowVersions) -> &dyn Array| {
            concat(&all.iter().map(column).collect::<Vec<_>>())
        };
        if all.is_empty() {
            let empty = || RecordBatch::new_empty(stored.clone());
            let keys = BinaryArray::from_vec(vec![]);
            let (rows, before, weights) = (empty(), empty(), None);
            return Ok(ChangedVersions {
                relation,
                schema,
                shown,
                keys,
                epochs: vec![],
                is_deleted: vec![],
                rows,
                before,
                order: vec![],
                rest: vec![],
                old: vec![],
                weights,
            });
        }
        let keys = each(&|w| &w.keys)?.as_binary::<i32>().clone();
        let epochs =
            each(&|w| &w.epochs)?.as_primitive::<arrow::datatypes::UInt64Type>().values().to_vec();
        let is_deleted: Vec<bool> =
            each(&|w| &w.is_deleted)?.as_boolean().values().iter().collect();
        let rows = concat_batches(stored, all.iter().map(|w| &w.rows))?;
        let mut order: Vec<u32> = (0..keys.len() as u32).collect();
        order.sort_unstable_by(|a, b| {
            let of = |n: u32| (keys.value(n as usize), epochs[n as usize]);
            of(*a).cmp(&of(*b))
        });
        Ok(ChangedVersions {
            relation,
            schema,
            shown,
            keys,
            epochs,
            is_deleted,
            rows,
            before: RecordBatch::new_empty(stored.clone()),
            order: vec![],
            rest: order,
            old: vec![],
            weights: None,
        })
    }

    /// Moves on to the next keys, as many as have before images that fit.
    async fn advance(&mut self, reader: &RelationReader, after: Epoch) -> Result<()> {
        let mut order = std::mem::take(&mut self.rest);
        let key = |i: usize| self.keys.value(order[i] as usize);
        let firsts = Vec::from_iter((0..order.len()).filter(|i| *i == 0 || key(*i) != key(i - 1)));
        let mut old = vec![None; order.len()];
        let (mut found, mut done, mut count, mut bytes) = (Vec::new(), 0, 0, 0);
        // Append-only rows have no before image, unless they have multiplicities.
        if reader.relation().append_only && !reader.is_weighted() {
            done = firsts.len();
        }
        while done < firsts.len() && bytes <= MAX_SORTED_BYTES {
            let table = reader.desc().id;
            let past = reader.snapshot().clone().at(table, after);
            let (snapshot, epoch) = past.ok_or_else(|| super::changes_expired(reader, after))?;
            let fitting = MAX_SORTED_BYTES * count.max(1) / bytes.max(1);
            let step = fitting.clamp(1, FIRST_LOOKUP_ROWS * done.max(1));
            let next = &firsts[done..firsts.len().min(done + step)];
            let wanted = BinaryArray::from_iter_values(next.iter().map(|i| key(*i)));
            let (positions, rows) = snapshot.get(table, epoch, &wanted, None).await?;
            for (position, row) in positions.iter().zip(count as u32..) {
                old[next[*position]] = Some(row);
            }
            done += next.len();
            count += rows.num_rows();
            bytes += slice_bytes(&rows);
            found.push(rows);
        }
        self.before = concat_batches(&reader.desc().schema, &found)?;
        self.rest = order.split_off(firsts.get(done).copied().unwrap_or(order.len()));
        (self.order, self.old) = (order, old);
        let weight = |batch: &RecordBatch| {
            batch.columns().last().and_then(|c| c.as_any().downcast_ref::<Int64Array>()).cloned()
        };
        let weights = reader.is_weighted().then(|| weight(&self.rows).zip(weight(&self.before)));
        self.weights = weights
            .map(|w| w.ok_or_else(|| Error::corruption("a multiset's rows have no weights")))
            .transpose()?;
        Ok(())
    }

    /// Splits the changes into batches by commit. With `of`, they are only a part of that commit.
    fn parts(&self, of: Option<Epoch>) -> Result<Vec<ChangeBatch>> {
        let mut changes = self.changes();
        self.forget_unchanged(&mut changes)?;
        changes.sort_by_key(|(epoch, _, _)| *epoch);
        let width = |rows: &RecordBatch| slice_bytes(rows) / rows.num_rows().max(1);
        let row_bytes = width(&self.rows).max(width(&self.before)).max(1);
        let batch_rows = (CHANGE_BATCH_BYTES / row_bytes).clamp(1, CHANGE_BATCH_ROWS);
        let mut parts = vec![];
        let mut rest = changes.as_slice();
        while let Some((epoch, _, _)) = rest.first() {
            let end = rest.iter().position(|(e, _, _)| e != epoch).unwrap_or(rest.len());
            let mut commit = VecDeque::from([&rest[..end]]);
            while let Some(changes) = commit.pop_front() {
                // Keep both halves of an update in one batch.
                let splits_update =
                    changes.get(batch_rows).is_some_and(|(_, kind, _)| *kind == change::AFTER);
                let cut = batch_rows + usize::from(splits_update);
                let (now, later) = changes.split_at(cut.min(changes.len()));
                let kinds = now.iter().map(|(_, kind, _)| *kind).collect();
                let places: Vec<DeltaRowIndex> = now.iter().map(|(_, _, place)| *place).collect();
                parts.push(ChangeBatch::new(
                    self.relation,
                    Epoch(*epoch),
                    later.is_empty() && of.is_none(),
                    kinds,
                    self.gather(&places)?,
                    self.shown.clone(),
                ));
                if !later.is_empty() {
                    commit.push_back(later);
                }
            }
            rest = &rest[end..];
        }
        Ok(parts)
    }

    /// Epoch, kind and row of each change, by key.
    fn changes(&self) -> Vec<(u64, i16, DeltaRowIndex)> {
        let mut changes = Vec::with_capacity(self.order.len());
        for (i, version) in self.order.iter().map(|v| *v as usize).enumerate() {
            let before = match i.checked_sub(1).map(|i| self.order[i] as usize) {
                Some(last) if self.keys.value(last) == self.keys.value(version) => {
                    (!self.is_deleted[last]).then_some((0, last))
                }
                _ => self.old[i].map(|row| (1, row as usize)),
            };
            let now = (!self.is_deleted[version]).then_some((0, version));
            let epoch = self.epochs[version];
            if self.weights.is_some() {
                let more = now.map_or(0, |p| self.weight(p)) - before.map_or(0, |p| self.weight(p));
                let (kind, place) =
                    if more > 0 { (change::PUT, now) } else { (change::DELETE, before) };
                changes.extend(place.into_iter().flat_map(|p| {
                    std::iter::repeat_n((epoch, kind, p), more.unsigned_abs() as usize)
                }));
                continue;
            }
            match (before, now) {
                (None, Some(now)) => changes.push((epoch, change::PUT, now)),
                (Some(before), None) => changes.push((epoch, change::DELETE, before)),
                (Some(before), Some(now)) => {
                    changes.extend([(epoch, change::BEFORE, before), (epoch, change::AFTER, now)])
                }
                (None, None) => {}
            }
        }
        changes
    }

    fn weight(&self, (batch, row): DeltaRowIndex) -> i64 {
        self.weights
            .as_ref()
            .map_or(0, |(now, before)| if batch == 0 { now.value(row) } else { before.value(row) })
    }

    /// Between two commits a row may have changed and changed back.
    fn forget_unchanged(&self, changes: &mut Vec<(u64, i16, DeltaRowIndex)>) -> Result<()> {
        let places = |kind| {
            changes
                .iter()
                .filter(move |(_, k, _)| *k == kind)
                .map(|(_, _, place)| *place)
                .collect::<Vec<_>>()
        };
        let (before, after) = (places(change::BEFORE), places(change::AFTER));
        if before.is_empty() {
            return Ok(());
        }
        let converter = RowConverter::new(
            self.schema.fields().iter().map(|f| SortField::new(f.data_type().clone())).collect(),
        )?;
        let before = converter.convert_columns(self.gather(&before)?.columns())?;
        let after = converter.convert_columns(self.gather(&after)?.columns())?;
        let mut is_same = before.iter().zip(after.iter()).map(|(b, a)| b == a);
        let mut same = false;
        changes.retain(|(_, kind, _)| match *kind {
            change::BEFORE => {
                same = is_same.next().unwrap_or(false);
                !same
            }
            change::AFTER => !same,
            _ => true,
        });
        Ok(())
    }

    fn gather(&self, places: &[DeltaRowIndex]) -> Result<RecordBatch> {
        let column = |c: &usize| -> Result<ArrayRef> {
            Ok(interleave(
                &[self.rows.column(*c).as_ref(), self.before.column(*c).as_ref()],
                places,
            )?)
        };
        let columns = self.shown.iter().map(column).collect::<Result<Vec<_>>>()?;
        in_schema(&self.schema, &columns, places.len())
    }
}

/// Stored columns in the schema of [`visible`].
pub(super) fn in_schema(
    schema: &SchemaRef,
    columns: &[ArrayRef],
    rows: usize,
) -> Result<RecordBatch> {
    let columns = columns
        .iter()
        .zip(schema.fields())
        .map(|(column, field)| arrow::compute::cast(column, field.data_type()));
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(
        schema.clone(),
        columns.collect::<Result<_, _>>()?,
        &options,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_commits_are_read_together_and_large_ones_alone() {
        let commits =
            [(3, 10), (5, MAX_SORTED_VERSIONS - 10), (6, 1), (9, MAX_SORTED_VERSIONS + 1), (12, 4)]
                .map(|(e, n)| (Epoch(e), n));
        let wanted = [(1, 5, false), (5, 6, false), (6, 9, true), (9, 12, false)];
        let wanted = wanted.map(|(after, upto, is_large)| CommitSpan {
            after: Epoch(after),
            upto: Epoch(upto),
            is_large,
        });
        assert_eq!(spans(Epoch(1), commits.into_iter(), MAX_SORTED_VERSIONS), wanted);
    }
}

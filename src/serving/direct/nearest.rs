//! The rows nearest to a vector. The search widens until enough rows pass the conditions. If it
//! cannot find enough, the query engine scans, so an index never changes the number of rows.
//!
//! The rounds of a search do not depend on LIMIT or OFFSET. Rows are numbered in the order in which
//! they are found, so pages do not overlap, although a wider round may find a nearer row. After
//! the last round come all other rows, in their exact order.

use super::{DirectAbort, DirectResult, DirectRows, DirectRun, ONE_ROW};
use crate::vector_index_cache::VectorIndexCache;
use arrow::array::{Array, BinaryArray, BooleanArray};
use arrow::compute::filter_record_batch;
use eddyline_expr::direct::{DirectRead, DirectSelect, NearestRead};
use eddyline_types::vector::VectorColumn;
use eddyline_types::{KeyCodec, KeyField};
use futures::TryStreamExt;
use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::Hash;
use std::ops::Bound::Unbounded;
use std::ops::Range;
use std::sync::Arc;

/// A session's vector search settings.
pub struct VectorSearch {
    /// The graphs of this frontend.
    pub replicas: Arc<VectorIndexCache>,
    /// Candidates of the first round.
    pub ef: usize,
    /// Candidates of the last round.
    pub max_rows: usize,
}

impl DirectRun<'_> {
    /// Returns the rows of one page, in any order.
    pub(super) async fn nearest(
        &mut self,
        select: &DirectSelect,
        table: &DirectRead,
        read: &NearestRead,
        Range { start: skip, end: wanted }: Range<usize>,
    ) -> DirectResult<DirectRows> {
        let search = self.search.ok_or(DirectAbort::FallBack)?;
        let reader = self.reader(table, &select.joins[0].types)?;
        let (desc, value) = (reader.desc(), self.column(&read.query, &ONE_ROW).await?);
        let is_usable = reader.has_only_stored_rows()
            && self.point.is_index_current(read.index, table.relation);
        let query = VectorColumn::new(&value)
            .get(0)
            .filter(|_| is_usable && desc.key_columns() == reader.relation().key)
            .ok_or(DirectAbort::FallBack)?;
        if wanted - skip > search.max_rows.max(search.ef) {
            return Err(DirectAbort::FallBack);
        }
        let entry_keys = KeyCodec::new(
            desc.key
                .iter()
                .map(|key| KeyField::ascending(desc.schema.field(key.column).data_type().clone()))
                .collect(),
        )?;
        let (mut parts, mut found, mut seen) = (Vec::new(), 0, HashSet::new());
        let (mut ef, mut step) = (search.ef, wanted);
        while found < wanted {
            let nearest = match ef <= search.max_rows.max(search.ef) {
                true => search
                    .replicas
                    .nearest(self.point, read.index, query, ef)
                    .await?
                    .ok_or(DirectAbort::FallBack)?,
                // The first page is exact then, and so must the others be.
                false if found < wanted - skip => return Err(DirectAbort::FallBack),
                false => {
                    let known = (&entry_keys, &seen);
                    parts.push(self.beyond_index(select, table, known, wanted - found).await?);
                    break;
                }
            };
            let is_exhausted = nearest.len() < ef;
            let mut fresh = nearest.into_iter().filter(|key| seen.insert(key.clone())).peekable();
            while found < wanted && fresh.peek().is_some() {
                let keys =
                    BinaryArray::from_iter_values(fresh.by_ref().take(step).collect::<Vec<_>>());
                let batch = reader
                    .get(
                        &desc.key_codec()?.encode(&entry_keys.decode(&keys)?, keys.len())?,
                        &table.columns,
                    )
                    .await?
                    .1;
                let rows = self.completed(select, batch.into()).await?;
                self.spend(rows.count, 0)?;
                (found, step) = (found + rows.count, (2 * step).min(1024));
                parts.push(rows);
            }
            ef = if is_exhausted || ef >= search.max_rows {
                usize::MAX
            } else {
                (4 * ef).min(search.max_rows)
            };
        }
        let rows = DirectRows::together(parts)?;
        let count = rows.count.min(wanted).saturating_sub(skip);
        Ok(if count == 0 { DirectRows::default() } else { rows.slice(skip, count) })
    }

    /// Scans for the first `wanted` rows that the index has not given, in order.
    async fn beyond_index<K: Borrow<[u8]> + Eq + Hash>(
        &mut self,
        select: &DirectSelect,
        table: &DirectRead,
        (entry_keys, seen): (&KeyCodec, &HashSet<K>),
        wanted: usize,
    ) -> DirectResult<DirectRows> {
        let reader = self.reader(table, &select.joins[0].types)?;
        let (key, width) = (reader.desc().key_columns(), table.columns.len());
        let columns = [&table.columns[..], &key].concat();
        let mut batches = reader.scan(vec![(Unbounded, Unbounded)], columns, None)?;
        let (mut best, spent) = (DirectRows::default(), (self.rows, self.bytes));
        while let Some(mut batch) = batches.try_next().await? {
            let keys = entry_keys.encode(&batch.columns()[width..], batch.num_rows())?;
            let is_unseen = keys.iter().flatten().map(|key| Some(!seen.contains(key)));
            batch = batch.project(&Vec::from_iter(0..width))?;
            let unseen = filter_record_batch(&batch, &BooleanArray::from_iter(is_unseen))?;
            let rows = self.completed(select, unseen.into()).await?;
            if rows.count > 0 {
                best = if best.count == 0 { rows } else { DirectRows::together(vec![best, rows])? };
                best = best.picked(&self.order(select, &best, Some(wanted)).await?)?;
            }
            // Only `best` is kept.
            (self.rows, self.bytes) = spent;
            self.spend(best.count, best.bytes())?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(best)
    }
}

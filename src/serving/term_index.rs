//! Searches a GIN index, which has a row for each term and key of its table.

use crate::reader::RelationReader;
use arrow::array::{Array, BinaryArray};
use eddyline_expr::index_terms::{TermQuery, TermSearch};
use eddyline_store::{KeyWindow, WindowLimit};
use eddyline_types::Result;
use eddyline_types::key::{KeyOrder, key_order, prefix_end, take_keys};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Entries that are read for each part of an intersection in the first round, and their growth in each further one.
const FIRST_ENTRIES: usize = 512;
const GROWTH: usize = 16;
/// Checking a row costs about as much as reading so many entries.
const ENTRIES_PER_ROW: usize = 32;
/// Bounds the stack.
const MAX_DEPTH: usize = 32;

/// Rows that may meet a search's conditions.
pub(crate) struct TermCandidates {
    /// Table keys, sorted and distinct.
    pub keys: BinaryArray,
    /// They all do.
    pub is_exact: bool,
}

/// Without duplicates.
fn sorted(keys: &BinaryArray) -> Result<BinaryArray> {
    let KeyOrder { mut rows, repeats } = key_order(keys);
    if let Some(repeats) = repeats {
        rows = rows.into_iter().zip(repeats).filter(|(_, is_repeated)| !is_repeated).map(|(row, _)| row).collect();
    }
    take_keys(keys, &rows.into())
}

impl TermCandidates {
    fn intersection(&self, other: &Self) -> Self {
        let (mut shared, mut own, mut theirs) = (Vec::new(), 0, 0);
        while own < self.keys.len() && theirs < other.keys.len() {
            // Keys mostly differ in their first bytes, so a call of `memcmp` would cost more than this loop.
            let order = self.keys.value(own).iter().cmp(other.keys.value(theirs));
            shared.extend(order.is_eq().then(|| self.keys.value(own)));
            own += usize::from(order.is_le());
            theirs += usize::from(order.is_ge());
        }
        TermCandidates { keys: BinaryArray::from_iter_values(shared), is_exact: self.is_exact && other.is_exact }
    }
}

/// An index and its table at one epoch.
pub(crate) struct TermIndex<'a> {
    pub index: &'a RelationReader,
    pub table: &'a RelationReader,
}

impl TermIndex<'_> {
    /// `None`: the index cannot narrow the rows down to about `limit`.
    pub async fn search(&self, search: &TermSearch, limit: usize) -> Result<Option<TermCandidates>> {
        let has_table_key = self.table.desc().key_columns() == self.table.relation().key;
        if !has_table_key || !self.table.has_only_stored_rows() || !self.index.has_only_stored_rows() {
            return Ok(None);
        }
        let found = self.find(&search.query, limit, 0).await?;
        Ok(found.map(|found| TermCandidates { is_exact: found.is_exact && search.is_exact, ..found }))
    }

    fn find<'f>(&'f self, query: &'f TermQuery, limit: usize, depth: usize) -> BoxFuture<'f, Result<Option<TermCandidates>>> {
        Box::pin(async move {
            match query {
                _ if depth > MAX_DEPTH => Ok(None),
                TermQuery::Term(term) => self.read(term, false, limit).await,
                TermQuery::Prefix(prefix) => self.read(prefix, true, limit).await,
                TermQuery::All(parts) => self.intersection(parts, limit, depth + 1).await,
                TermQuery::Any(parts) => {
                    let (mut all, mut left) = (Vec::new(), limit);
                    for part in parts {
                        let Some(found) = self.find(part, left, depth + 1).await? else { return Ok(None) };
                        left = left.saturating_sub(found.keys.len()).max(1);
                        all.push(found);
                    }
                    let keys = Vec::from_iter(all.iter().flat_map(|found| found.keys.iter().flatten()));
                    let keys = sorted(&BinaryArray::from_iter_values(keys))?;
                    Ok(Some(TermCandidates { keys, is_exact: all.iter().all(|found| found.is_exact) }))
                }
            }
        })
    }

    /// Starts with the rare parts. A part that is far more common than the rows found so far is left to the caller's check.
    async fn intersection(&self, parts: &[TermQuery], limit: usize, depth: usize) -> Result<Option<TermCandidates>> {
        let (mut open, mut found) = (Vec::from_iter(parts), None::<TermCandidates>);
        let useful = |found: &Option<TermCandidates>| found.as_ref().map_or(limit, |found| (found.keys.len() * ENTRIES_PER_ROW).min(limit));
        let mut allowed = if parts.len() == 1 { limit } else { FIRST_ENTRIES };
        loop {
            for part in std::mem::take(&mut open) {
                let entries = allowed.min(useful(&found));
                match if entries == 0 { None } else { self.find(part, entries, depth).await? } {
                    Some(own) => found = Some(found.map(|found| found.intersection(&own)).unwrap_or(own)),
                    None => open.push(part),
                }
            }
            if open.is_empty() || allowed >= useful(&found) {
                return Ok(found.map(|found| TermCandidates { is_exact: found.is_exact && open.is_empty(), ..found }));
            }
            allowed *= GROWTH;
        }
    }

    async fn read(&self, term: &[u8], is_prefix: bool, limit: usize) -> Result<Option<TermCandidates>> {
        let codec = self.index.desc().key_codec()?;
        // A term begins with the small number of its key, so it has a successor.
        let terms = [Arc::new(BinaryArray::from_iter_values([term, &prefix_end(term).unwrap_or_default()])) as _];
        let bounds = codec.codec().encode(&terms, 2)?;
        let start = bounds.value(0).to_vec();
        let window = if is_prefix {
            KeyWindow { vnode: None, start, end: Some(bounds.value(1).to_vec()), prefix_bytes: 0, is_reversed: false }
        } else {
            KeyWindow {
                vnode: Some(codec.vnodes(&terms, 2)?[0]),
                end: prefix_end(&start),
                prefix_bytes: start.len(),
                start,
                is_reversed: false,
            }
        };
        let columns = Vec::from_iter(1..self.index.schema().fields().len());
        let Some(page) = self.index.read_window(&window, WindowLimit::All(limit), &columns).await? else { return Ok(None) };
        let keys = match page.rows {
            0 => BinaryArray::new_null(0),
            rows => sorted(&self.table.desc().key_codec()?.encode(&page.columns, rows)?)?,
        };
        Ok(Some(TermCandidates { keys, is_exact: true }))
    }
}

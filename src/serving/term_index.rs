//! Searches a GIN index, which has a row for each term and key of its table.

use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, BinaryArray, UInt32Array};
use arrow::compute::{concat, take_arrays};
use eddyline_expr::index_terms::{TermQuery, TermSearch};
use eddyline_store::{KeyWindow, WindowLimit};
use eddyline_types::Result;
use eddyline_types::key::{KeyOrder, key_order, prefix_end, take_keys};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Entries that are read for each part of an intersection in the first round, and their growth in
/// each further one.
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

/// The rows that have some terms, by the columns of their keys. They are distinct, and get their
/// vnodes only at the end of a search.
struct Postings {
    columns: Vec<ArrayRef>,
    is_exact: bool,
}

impl Postings {
    fn len(&self) -> usize {
        self.columns.first().map_or(0, |column| column.len())
    }
}

/// The first of each distinct key, in ascending order.
fn distinct_order(keys: &BinaryArray) -> UInt32Array {
    let KeyOrder { rows, repeats } = key_order(keys);
    match repeats {
        Some(repeats) => rows
            .into_iter()
            .zip(repeats)
            .filter(|(_, is_repeated)| !is_repeated)
            .map(|(row, _)| row)
            .collect(),
        None => rows.into(),
    }
}

/// An index and its table at one epoch.
pub(crate) struct TermIndex<'a> {
    pub index: &'a RelationReader,
    pub table: &'a RelationReader,
}

impl TermIndex<'_> {
    /// `None`: the index cannot narrow the rows down to about `limit`.
    pub async fn search(
        &self,
        search: &TermSearch,
        limit: usize,
    ) -> Result<Option<TermCandidates>> {
        let has_table_key = self.table.desc().key_columns() == self.table.relation().key;
        if !has_table_key
            || !self.table.has_only_stored_rows()
            || !self.index.has_only_stored_rows()
        {
            return Ok(None);
        }
        let Some(found) = self.find(&search.query, limit, 0).await? else { return Ok(None) };
        let keys = match found.len() {
            0 => BinaryArray::new_null(0),
            rows => self.table.desc().key_codec()?.encode(&found.columns, rows)?,
        };
        Ok(Some(TermCandidates {
            keys: take_keys(&keys, &distinct_order(&keys))?,
            is_exact: found.is_exact && search.is_exact,
        }))
    }

    /// The keys without their vnodes.
    fn keys(&self, of: &Postings) -> Result<BinaryArray> {
        self.table.desc().key_codec()?.codec().encode(&of.columns, of.len())
    }

    /// Sorts rows by their keys, and removes duplicates. The rows of one term are read that way.
    fn sorted(&self, of: Postings) -> Result<Postings> {
        if of.len() == 0 {
            return Ok(of);
        }
        Ok(Postings {
            columns: take_arrays(&of.columns, &distinct_order(&self.keys(&of)?), None)?,
            ..of
        })
    }

    /// Searches the longer list for each row of the shorter one.
    fn shared(&self, a: Postings, b: Postings) -> Result<Postings> {
        let is_exact = a.is_exact && b.is_exact;
        let (short, long) = if a.len() <= b.len() { (a, b) } else { (b, a) };
        if short.len() == 0 {
            return Ok(Postings { is_exact, ..short });
        }
        let (wanted, keys, mut at) = (self.keys(&short)?, self.keys(&long)?, 0);
        // Keys are short, so a call of `memcmp` would cost more than this loop.
        let is_below = |at: usize, key: &[u8]| at < keys.len() && keys.value(at).iter().lt(key);
        let rows = (0..wanted.len() as u32).filter(|row| {
            let (key, mut step) = (wanted.value(*row as usize), 1);
            while is_below(at, key) {
                step = if is_below(at + 2 * step, key) { 2 * step } else { 1 };
                at += step;
            }
            at < keys.len() && keys.value(at) == key
        });
        Ok(Postings {
            columns: take_arrays(&short.columns, &UInt32Array::from_iter_values(rows), None)?,
            is_exact,
        })
    }

    fn find<'f>(
        &'f self,
        query: &'f TermQuery,
        limit: usize,
        depth: usize,
    ) -> BoxFuture<'f, Result<Option<Postings>>> {
        Box::pin(async move {
            match query {
                _ if depth > MAX_DEPTH => Ok(None),
                TermQuery::Term(term) => self.read(term, false, limit).await,
                TermQuery::Prefix(prefix) => self.read(prefix, true, limit).await,
                TermQuery::All(parts) => self.intersection(parts, limit, depth + 1).await,
                TermQuery::Any(parts) => {
                    let (mut all, mut left) = (Vec::new(), limit);
                    for part in parts {
                        let Some(found) = self.find(part, left, depth + 1).await? else {
                            return Ok(None);
                        };
                        left = left.saturating_sub(found.len()).max(1);
                        all.push(found);
                    }
                    let is_exact = all.iter().all(|found| found.is_exact);
                    all.retain(|found| found.len() > 0);
                    let column = |at: usize| {
                        concat(&Vec::from_iter(all.iter().map(|found| found.columns[at].as_ref())))
                    };
                    let columns = (0..all.first().map_or(0, |found| found.columns.len()))
                        .map(column)
                        .collect::<Result<_, _>>()?;
                    self.sorted(Postings { columns, is_exact }).map(Some)
                }
            }
        })
    }

    /// Starts with the rare parts. A part that is far more common than the rows found so far is
    /// left to the caller's check.
    async fn intersection(
        &self,
        parts: &[TermQuery],
        limit: usize,
        depth: usize,
    ) -> Result<Option<Postings>> {
        let (mut open, mut found) = (Vec::from_iter(parts), None::<Postings>);
        let useful = |found: &Option<Postings>| {
            found.as_ref().map_or(limit, |found| (found.len() * ENTRIES_PER_ROW).min(limit))
        };
        let mut allowed = if parts.len() == 1 { limit } else { FIRST_ENTRIES };
        loop {
            for part in std::mem::take(&mut open) {
                let entries = allowed.min(useful(&found));
                match if entries == 0 { None } else { self.find(part, entries, depth).await? } {
                    Some(own) => {
                        found = Some(if let Some(found) = found {
                            self.shared(found, own)?
                        } else {
                            own
                        })
                    }
                    None => open.push(part),
                }
            }
            if open.is_empty() || allowed >= useful(&found) {
                return Ok(found.map(|found| Postings {
                    is_exact: found.is_exact && open.is_empty(),
                    ..found
                }));
            }
            allowed *= GROWTH;
        }
    }

    async fn read(&self, term: &[u8], is_prefix: bool, limit: usize) -> Result<Option<Postings>> {
        let codec = self.index.desc().key_codec()?;
        // A term begins with the small number of its key, so it has a successor.
        let terms = [Arc::new(BinaryArray::from_iter_values([
            term,
            &prefix_end(term).unwrap_or_default(),
        ])) as _];
        let bounds = codec.codec().encode(&terms, 2)?;
        let start = bounds.value(0).to_vec();
        let window = if is_prefix {
            KeyWindow {
                vnode: None,
                start,
                end: Some(bounds.value(1).to_vec()),
                prefix_bytes: 0,
                is_reversed: false,
            }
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
        let Some(page) = self.index.read_window(&window, WindowLimit::All(limit), &columns).await?
        else {
            return Ok(None);
        };
        let found = Postings { columns: page.columns, is_exact: true };
        // An index may order the table's key in another way, as a canonical number or descending.
        let is_ordered = !is_prefix
            && codec.codec().fields()[1..] == *self.table.desc().key_codec()?.codec().fields();
        Ok(Some(if is_ordered { found } else { self.sorted(found)? }))
    }
}

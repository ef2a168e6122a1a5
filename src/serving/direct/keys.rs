//! Reads by whole keys, key prefixes and ranges.

use super::select::{SourceMatches, matched, page_size};
use super::{
    DirectAbort, DirectResult, DirectRows, DirectRun, MAX_ROWS, ONE_ROW, STEP_ROWS, concatenated,
    require,
};
use crate::reader::{RelationReader, TableKeyRange};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use eddyline_expr::direct::{DirectKeyValues, DirectRead, DirectSelect, DirectSource, KeyAccess};
use eddyline_store::{KeyWindow, WindowLimit, WindowPage};
use eddyline_types::key::prefix_end;
use futures::{StreamExt, TryStreamExt};
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

/// Prefixes that are read at once, so that they share rounds of requests to a remote store.
const CONCURRENT_READS: usize = 256;

/// Bounds memory: the blocks of all prefixes of one pass are held together.
const MAX_PREFIXES: usize = 1024;
/// With more rows for each run, a block with a LIMIT reads only its first ones instead.
const PREFETCHED_ROWS: usize = 8;

/// Whether all rows of a prefix, ascending, are what an access reads.
fn is_plain_prefix(key: &KeyAccess) -> bool {
    key.bounds.iter().all(Option::is_none) && key.is_reversed != Some(true)
}

/// The relation whose key is searched.
struct KeyedRelation<'p> {
    reader: Arc<RelationReader>,
    columns: Cow<'p, [usize]>,
    /// For an expression or partial index: its table, whose key `columns` are, and the columns
    /// wanted of that.
    table: Option<(Arc<RelationReader>, &'p [usize])>,
}

/// The values of a [`KeyAccess`], in the types of the key. Each array has one for each probe.
struct KeyProbes {
    prefix: Vec<ArrayRef>,
    bounds: [Option<(ArrayRef, bool)>; 2],
    count: usize,
    /// They come from a list, whose duplicates count once.
    is_set: bool,
}

/// Casts values to the type of a key column. An integer out of range becomes NULL and matches
/// nothing.
fn as_key(values: ArrayRef, reader: &RelationReader, at: usize) -> DirectResult<ArrayRef> {
    let of = reader.desc().schema.field(reader.desc().key[at].column).data_type();
    // NULL may stand for a parameter that the column's precision cannot hold.
    require(!of.is_decimal() || values.null_count() < values.len().max(1))?;
    match values.data_type() {
        same if same == of => Ok(values),
        own if own.is_signed_integer() && of.is_signed_integer() => Ok(cast(&values, of)?),
        _ => Err(DirectAbort::FallBack),
    }
}

impl KeyProbes {
    /// The probes that can match, given their encoded prefixes.
    fn wanted(&self, keys: &BinaryArray) -> Vec<usize> {
        let mut seen = HashSet::new();
        let is_valid = |at: usize| {
            self.prefix
                .iter()
                .chain(self.bounds.iter().flatten().map(|bound| &bound.0))
                .all(|values| values.is_valid(at))
        };
        (0..self.count)
            .filter(|at| is_valid(*at) && (!self.is_set || seen.insert(keys.value(*at))))
            .collect()
    }

    fn windows(
        &self,
        reader: &RelationReader,
        is_reversed: bool,
    ) -> DirectResult<Vec<(usize, KeyWindow)>> {
        let codec = reader.desc().key_codec()?;
        let prefixes = if self.prefix.is_empty() {
            BinaryArray::new_null(self.count)
        } else {
            codec.codec().encode(&self.prefix, self.count)?
        };
        let vnodes = (self.prefix.len() >= codec.distribution())
            .then(|| codec.vnodes(&self.prefix, self.count))
            .transpose()?;
        let whole = |at: usize| {
            let (start, vnode) =
                (prefixes.value(at).to_vec(), vnodes.as_ref().map(|vnodes| vnodes[at]));
            (
                at,
                KeyWindow {
                    vnode,
                    end: prefix_end(&start),
                    prefix_bytes: start.len(),
                    start,
                    is_reversed,
                },
            )
        };
        let mut windows: Vec<_> = self.wanted(&prefixes).into_iter().map(whole).collect();
        for (bound, is_upper) in self.bounds.iter().zip([false, true]) {
            let Some((values, is_included)) = bound else { continue };
            let keys = codec
                .codec()
                .encode(&[&self.prefix, std::slice::from_ref(values)].concat(), self.count)?;
            for (at, window) in &mut windows {
                // The first byte of a key is never the largest one.
                let key = if is_upper == *is_included {
                    prefix_end(keys.value(*at)).ok_or(DirectAbort::FallBack)?
                } else {
                    keys.value(*at).to_vec()
                };
                if is_upper { window.end = Some(key) } else { window.start = key }
            }
        }
        windows.retain(|(_, window)| window.end.as_ref().is_none_or(|end| window.start < *end));
        Ok(windows)
    }
}

impl DirectRun<'_> {
    fn keyed<'p>(
        &mut self,
        read: &'p DirectRead,
        types: &[DataType],
        key: &KeyAccess,
    ) -> DirectResult<KeyedRelation<'p>> {
        let own = self.reader(read, types)?;
        let Some(index) = key.index else {
            return Ok(KeyedRelation {
                reader: own,
                columns: Cow::Borrowed(&read.columns),
                table: None,
            });
        };
        let reader = self.open(index)?;
        let width = reader.schema().fields().len();
        Ok(KeyedRelation {
            reader,
            columns: (width - own.desc().key.len()..width).collect(),
            table: Some((own, &read.columns)),
        })
    }

    async fn probes(
        &mut self,
        reader: &RelationReader,
        key: &KeyAccess,
        left: &DirectRows,
    ) -> DirectResult<KeyProbes> {
        let mut probes = KeyProbes {
            prefix: Vec::with_capacity(key.prefix.len()),
            bounds: [None, None],
            count: left.count,
            is_set: false,
        };
        for (at, values) in key.prefix.iter().enumerate() {
            let values = match values {
                DirectKeyValues::One(value) => self.column(value, left).await?,
                DirectKeyValues::Listed(values) => {
                    concatenated(&self.columns(values, left).await?)?
                }
                DirectKeyValues::Selected(plan) => {
                    self.subplan(plan, left).await?.remove(0).columns.remove(0)
                }
                DirectKeyValues::Array(array) => {
                    let array = self.column(array, left).await?;
                    let list = array.as_list_opt::<i32>().ok_or(DirectAbort::FallBack)?;
                    if list.is_valid(0) { list.value(0) } else { list.values().slice(0, 0) }
                }
            };
            if values.len() != left.count {
                (probes.count, probes.is_set) = (values.len(), true);
            }
            probes.prefix.push(as_key(values, reader, at)?);
        }
        for (bound, place) in key.bounds.iter().zip(&mut probes.bounds) {
            let Some((value, is_included)) = bound else { continue };
            let given = self.column(value, left).await?;
            let values = as_key(given.clone(), reader, key.prefix.len())?;
            // A bound beyond the column's type is rare.
            require(values.null_count() == given.null_count())?;
            *place = Some((values, *is_included));
        }
        self.spend(probes.count, 0)?;
        for values in probes
            .prefix
            .iter_mut()
            .chain(probes.bounds.iter_mut().flatten().map(|bound| &mut bound.0))
        {
            if values.len() != probes.count {
                *values = DirectRows { columns: vec![values.clone()], count: 1 }
                    .repeated(&vec![0; probes.count])?
                    .columns
                    .remove(0);
            }
        }
        Ok(probes)
    }

    /// All rows for the keys that the left rows give.
    pub(super) async fn by_keys(
        &mut self,
        read: &DirectRead,
        types: &[DataType],
        key: &KeyAccess,
        left: &DirectRows,
    ) -> DirectResult<SourceMatches> {
        let keyed = self.keyed(read, types, key)?;
        let (reader, columns) = (keyed.reader.as_ref(), keyed.columns.as_ref());
        let probes = self.probes(reader, key, left).await?;
        let (owners, rows) = if probes.prefix.len() == reader.desc().key.len() {
            let keys = reader.desc().key_codec()?.encode(&probes.prefix, probes.count)?;
            let wanted = probes.wanted(&keys);
            let keys = if wanted.len() == probes.count {
                keys
            } else {
                BinaryArray::from_iter_values(wanted.iter().map(|at| keys.value(*at)))
            };
            let (found, rows) = self.get(reader, &keys, columns).await?;
            (found.into_iter().map(|at| wanted[at] as u32).collect(), rows)
        } else if probes.count > 1
            && let Some(found) =
                Box::pin(self.by_prefixes(&keyed, key, &probes, MAX_ROWS - self.rows)).await?
        {
            found
        } else {
            require(reader.has_only_stored_rows() || key.is_reversed.is_none())?;
            matched(
                self.whole_windows(
                    reader,
                    &probes.windows(reader, key.is_reversed == Some(true))?,
                    columns,
                )
                .await?,
            )?
        };
        Ok((owners, self.table_rows(&keyed, rows).await?))
    }

    /// Reads many short prefixes in one pass. `None`: they need one read each.
    async fn by_prefixes(
        &mut self,
        keyed: &KeyedRelation<'_>,
        key: &KeyAccess,
        probes: &KeyProbes,
        max_rows: usize,
    ) -> DirectResult<Option<SourceMatches>> {
        let (reader, codec) = (&keyed.reader, keyed.reader.desc().key_codec()?);
        if !is_plain_prefix(key)
            || probes.prefix.len() < codec.distribution().max(1)
            || probes.count > MAX_PREFIXES
            || !reader.has_only_stored_rows()
        {
            return Ok(None);
        }
        let prefixes = codec.encode(&probes.prefix, probes.count)?;
        let wanted = probes.wanted(&prefixes);
        let prefixes: Vec<&[u8]> = wanted.iter().map(|at| prefixes.value(*at)).collect();
        let Some((owners, columns)) =
            reader.read_prefixes(&prefixes, max_rows, &keyed.columns).await?
        else {
            return Ok(None);
        };
        let rows = DirectRows { columns, count: owners.len() };
        self.spend(wanted.len() + rows.count, rows.bytes())?;
        Ok(Some((owners.into_iter().map(|at| wanted[at] as u32).collect(), rows)))
    }

    /// Reads a correlated block's first source for `runs` outer rows at once, whose values the
    /// parameters have.
    pub(super) async fn prefetch(
        &mut self,
        select: &DirectSelect,
        runs: usize,
    ) -> DirectResult<Option<SourceMatches>> {
        let DirectSource::Keys(read, key) = &select.joins[0].source else { return Ok(None) };
        if !is_plain_prefix(key)
            || !key
                .prefix
                .iter()
                .all(|values| matches!(values, DirectKeyValues::One(value) if value.is_constant()))
        {
            return Ok(None);
        }
        let keyed = self.keyed(read, &select.joins[0].types, key)?;
        let probes = self
            .probes(&keyed.reader, key, &DirectRows { columns: Vec::new(), count: runs })
            .await?;
        let max_rows = (MAX_ROWS - self.rows).min(if select.fetch.is_some() {
            runs * PREFETCHED_ROWS
        } else {
            MAX_ROWS
        });
        let Some((owners, rows)) = self.by_prefixes(&keyed, key, &probes, max_rows).await? else {
            return Ok(None);
        };
        Ok(Some((owners, self.table_rows(&keyed, rows).await?)))
    }

    pub(super) async fn get(
        &mut self,
        reader: &RelationReader,
        keys: &BinaryArray,
        columns: &[usize],
    ) -> DirectResult<(Vec<usize>, DirectRows)> {
        /// Keys of the first read. The store copies a row for each key, so the next reads are as
        /// large as the rows so far allow.
        const FIRST_KEYS: usize = 128;
        let (mut positions, mut parts, mut next) = (Vec::new(), Vec::new(), 0);
        while next < keys.len() {
            let step = FIRST_KEYS.max(8 * next).min(keys.len() - next);
            let (found, batch) = Box::pin(reader.get(&keys.slice(next, step), columns)).await?;
            let rows = DirectRows::from(batch);
            self.spend(0, rows.bytes())?;
            positions.extend(found.into_iter().map(|at| next + at));
            parts.push(rows);
            next += step;
        }
        Ok((positions, DirectRows::together(parts)?))
    }

    /// The rows that entries of an index stand for.
    async fn table_rows(
        &mut self,
        keyed: &KeyedRelation<'_>,
        entries: DirectRows,
    ) -> DirectResult<DirectRows> {
        let Some((table, columns)) = keyed.table.as_ref().filter(|_| entries.count > 0) else {
            return Ok(entries);
        };
        let rows = self
            .get(
                table,
                &table.desc().key_codec()?.encode(&entries.columns, entries.count)?,
                columns,
            )
            .await?
            .1;
        require(rows.count == entries.count).map(|()| rows)
    }

    async fn whole_windows(
        &mut self,
        reader: &RelationReader,
        windows: &[(usize, KeyWindow)],
        columns: &[usize],
    ) -> DirectResult<Vec<(usize, DirectRows)>> {
        self.spend(windows.len() * STEP_ROWS, 0)?;
        let (limit, mut parts) =
            (WindowLimit::All(MAX_ROWS - self.rows), Vec::with_capacity(windows.len()));
        if !reader.has_only_stored_rows() {
            for (at, window) in windows {
                parts.push((
                    *at,
                    self.scan(
                        reader,
                        window.range_in(window.vnode.ok_or(DirectAbort::FallBack)?),
                        columns,
                    )
                    .await?,
                ));
            }
        } else if let [(at, only)] = windows {
            parts.push((*at, self.page(reader.read_window(only, limit, columns).await?)?.0));
        } else {
            let reads: Vec<_> = windows
                .iter()
                .map(|(at, window)| async move {
                    (*at, reader.read_window(window, limit, columns).await)
                })
                .collect();
            let mut pages = futures::stream::iter(reads).buffer_unordered(CONCURRENT_READS);
            while let Some((at, page)) = pages.next().await {
                parts.push((at, self.page(page?)?.0));
            }
            parts.sort_by_key(|(at, _)| *at);
        }
        Ok(parts)
    }

    fn page(&mut self, page: Option<WindowPage>) -> DirectResult<(DirectRows, Option<KeyWindow>)> {
        let WindowPage { columns, rows: count, rest } = page.ok_or(DirectAbort::FallBack)?;
        let rows = DirectRows { columns, count };
        self.spend(count, rows.bytes()).map(|()| (rows, rest))
    }

    /// The rows of a range in any order, with the transaction's changes.
    pub(super) async fn scan(
        &mut self,
        reader: &RelationReader,
        range: TableKeyRange,
        columns: &[usize],
    ) -> DirectResult<DirectRows> {
        let (mut batches, mut parts) =
            (reader.scan(vec![range], columns.to_vec(), None)?, Vec::new());
        while let Some(rows) = batches.try_next().await?.map(DirectRows::from) {
            self.spend(rows.count, rows.bytes())?;
            parts.push(rows);
        }
        DirectRows::together(parts)
    }

    /// Reads a block's first source in growing pages, until the block has at least `wanted` rows.
    pub(super) async fn first_rows(
        &mut self,
        select: &DirectSelect,
        read: &DirectRead,
        key: &KeyAccess,
        wanted: usize,
    ) -> DirectResult<DirectRows> {
        let types = &select.joins[0].types;
        let keyed = self.keyed(read, types, key)?;
        let reader = keyed.reader.as_ref();
        let is_one_window = key.prefix.len() < reader.desc().key.len()
            && key.prefix.iter().all(|values| matches!(values, DirectKeyValues::One(_)));
        if !is_one_window || !reader.has_only_stored_rows() || wanted > MAX_ROWS {
            let all = Box::pin(self.by_keys(read, types, key, &ONE_ROW)).await?.1;
            return self.completed(select, all).await;
        }
        let mut rest = self
            .probes(reader, key, &ONE_ROW)
            .await?
            .windows(reader, key.is_reversed == Some(true))?
            .pop()
            .map(|(_, window)| window);
        let (mut parts, mut found, mut read) = (Vec::new(), 0, 0);
        let keeps_all = matches!(&select.joins[..], [only] if only.filters.is_empty());
        while let Some(window) = rest.filter(|_| found < wanted) {
            let step = if keeps_all && read == 0 { wanted } else { page_size(wanted, found, read) };
            let entries;
            (entries, rest) = self.page(
                reader.read_window(&window, WindowLimit::First(step), &keyed.columns).await?,
            )?;
            // Deleted rows count too.
            self.spend(if rest.is_some() { step - entries.count } else { 0 }, 0)?;
            let rows = self.table_rows(&keyed, entries).await?;
            let rows = self.completed(select, rows).await?;
            (found, read) = (found + rows.count, read + step);
            parts.push(rows);
        }
        DirectRows::together(parts)
    }
}

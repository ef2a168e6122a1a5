//! Rows in the order of one column, in a table that is written at every barrier. Memory holds all
//! rows of one range of keys, near the bound.
//!
//! A key is the value, a hash of the row, and the vnode. The table has the vnode first, so
//! extending the range reads a page of each vnode.
//! A *cut* is any byte string: it divides the keys below it from the others.

use crate::state::arena::{RowArena, split_weights};
use crate::{StateRequest, StateRows};
use arrow::array::{
    Array, ArrayRef, BinaryArray, BinaryBuilder, Int64Array, RecordBatch, UInt32Array,
    new_null_array,
};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::DynamicFilterNode;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::chunk::{batch_of, take_rows};
use eddyline_types::key::{key_order, sorted};
use eddyline_types::{Chunk, Error, KeyCodec, KeyField, Result, VNode, vnode};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// Bytes of a key after its value.
const SUFFIX: usize = 16 + 2;
/// The cut above all keys. The empty one is below all.
pub const TOP: &[u8] = &[0xff; 64];
/// Minimum page size per vnode. The range grows only as far as the shortest page reaches, so tiny
/// pages waste reads.
const MIN_PAGE_ROWS: usize = 16;
/// What a cached key costs besides its bytes.
const ENTRY_BYTES: usize = 48;

/// The cut just below or above the rows with a value.
pub fn cut(value: &[u8], is_above: bool) -> Vec<u8> {
    [value, &TOP[..if is_above { SUFFIX + 1 } else { 0 }]].concat()
}

/// The cut just below a key. It has no vnode, so it also falls below the row's table key.
pub fn cut_below(key: &[u8]) -> Vec<u8> {
    key[..key.len() - 2].to_vec()
}

/// The value that a key starts with.
pub fn value_of(key: &[u8]) -> &[u8] {
    &key[..key.len() - SUFFIX]
}

/// An epoch's changes, summed by key.
pub struct NetChanges {
    /// Ascending.
    pub keys: BinaryArray,
    /// One row for each.
    pub rows: Chunk,
}

impl NetChanges {
    /// The position of a key.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        let (mut from, mut to) = (0, self.keys.len());
        while from < to {
            let middle = (from + to) / 2;
            (from, to) =
                if self.keys.value(middle) < key { (middle + 1, to) } else { (from, middle) };
        }
        (from < self.keys.len() && self.keys.value(from) == key).then_some(from)
    }
}

/// A dynamic filter's state table, with one key range cached.
pub struct RangeRows {
    desc: TableDesc,
    schema: SchemaRef,
    column: usize,
    distribution: Vec<usize>,
    values: KeyCodec,
    whole_rows: KeyCodec,
    vnodes: Range<VNode>,
    page_rows: usize,
    cached: BTreeMap<Box<[u8]>, u32>,
    arena: RowArena,
    /// All rows between these cuts are cached.
    pub range: Range<Vec<u8>>,
    /// Table keys that this epoch deletes.
    deleted: BinaryBuilder,
}

fn append_table_key(keys: &mut BinaryBuilder, key: &[u8]) {
    let (rest, vnode) = key.split_at(key.len() - 2);
    // Writing to a builder cannot fail.
    let _ = std::io::Write::write(keys, vnode);
    keys.append_value(rest);
}

/// Converts a table key (vnode first) to a cache key (vnode last).
pub fn from_table_key(key: &[u8]) -> Box<[u8]> {
    [&key[2..], &key[..2]].concat().into()
}

impl RangeRows {
    /// Nothing is cached yet. `page_rows`: about how many rows an extension of the range reads.
    pub fn new(
        node: &DynamicFilterNode,
        schema: &SchemaRef,
        desc: TableDesc,
        vnodes: Range<VNode>,
        page_rows: usize,
    ) -> Result<Self> {
        let field = |at: usize| KeyField::ascending(schema.field(at).data_type().clone());
        let vnodes = if node.distribution.is_empty() { 0..1 } else { vnodes };
        Ok(RangeRows {
            desc,
            schema: schema.clone(),
            column: node.column,
            distribution: node.distribution.clone(),
            values: KeyCodec::new(vec![field(node.column)])?,
            whole_rows: KeyCodec::new((0..schema.fields().len()).map(field).collect())?,
            page_rows: (page_rows / vnodes.len()).max(MIN_PAGE_ROWS),
            vnodes,
            cached: BTreeMap::new(),
            arena: RowArena::new(schema)?,
            range: Vec::new()..Vec::new(),
            deleted: BinaryBuilder::new(),
        })
    }

    /// Values in key encoding; NULL stays NULL.
    pub fn encode(&self, values: &ArrayRef) -> Result<Vec<Option<Vec<u8>>>> {
        let keys = self.values.encode(std::slice::from_ref(values), values.len())?;
        Ok((0..values.len())
            .map(|row| values.is_valid(row).then(|| keys.value(row).to_vec()))
            .collect())
    }

    /// Sums the changes of an epoch. No value is NULL.
    pub fn net(&self, chunks: &[Chunk]) -> Result<NetChanges> {
        let all = Chunk::concat(&self.schema, chunks)?;
        let mut keys = BinaryBuilder::new();
        for chunk in chunks {
            let (columns, rows) = (chunk.batch().columns(), chunk.num_rows());
            let (values, whole) = (
                self.values.encode(&columns[self.column..=self.column], rows)?,
                self.whole_rows.encode(columns, rows)?,
            );
            let placing: Vec<ArrayRef> =
                self.distribution.iter().map(|at| columns[*at].clone()).collect();
            let vnodes =
                if placing.is_empty() { vec![0; rows] } else { vnode::of_columns(&placing, rows)? };
            let mut key = Vec::new();
            for (row, vnode) in vnodes.iter().enumerate() {
                key.clear();
                key.extend_from_slice(values.value(row));
                key.extend_from_slice(&xxh3_128(whole.value(row)).to_be_bytes());
                key.extend_from_slice(&vnode.to_be_bytes());
                keys.append_value(&key);
            }
        }
        let keys = keys.finish();
        let order = key_order(&keys);
        let mut sums: Vec<(u32, i64)> = Vec::with_capacity(keys.len());
        for (at, row) in order.rows.iter().enumerate() {
            match sums.last_mut().filter(|_| order.repeats(at)) {
                Some((_, sum)) => *sum += all.weight(*row as usize),
                None => sums.push((*row, all.weight(*row as usize))),
            }
        }
        let (picks, weights): (Vec<u32>, Vec<i64>) =
            sums.into_iter().filter(|(_, sum)| *sum != 0).unzip();
        let keys = BinaryArray::from_iter_values(picks.iter().map(|row| keys.value(*row as usize)));
        Ok(NetChanges {
            keys,
            rows: Chunk::compacted(take_rows(all.batch(), &UInt32Array::from(picks))?, weights)?,
        })
    }

    /// Whether a key is within the cached range.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.range.start.as_slice() <= key && key < self.range.end.as_slice()
    }

    /// The cached rows between two cuts.
    pub fn between<'a>(
        &'a self,
        from: &'a [u8],
        to: &'a [u8],
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], u32)> {
        self.cached
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to.max(from))))
            .map(|(key, row)| (&**key, *row))
    }

    /// The multiplicity of a cached row.
    pub fn weight(&self, key: &[u8]) -> i64 {
        self.cached.get(key).map_or(0, |row| self.arena.weight(*row))
    }

    /// Cached rows, with their weights times a sign.
    pub fn chunk(&self, rows: &[u32], sign: i64) -> Result<Chunk> {
        let batch = batch_of(self.schema.clone(), self.arena.gather_all(rows)?, rows.len())?;
        Chunk::compacted(batch, rows.iter().map(|row| sign * self.arena.weight(*row)).collect())
    }

    /// Deletes the cached rows between two cuts, except those that `stays` names.
    pub fn delete(&mut self, from: &[u8], to: &[u8], stays: impl Fn(&[u8]) -> bool) {
        for (key, row) in
            self.cached.extract_if(Box::<[u8]>::from(from)..to.into(), |key, _| !stays(key))
        {
            self.arena.set_weight(row, 0);
            append_table_key(&mut self.deleted, &key);
        }
    }

    /// Forgets all rows; the range becomes empty at a cut.
    pub fn restart_at(&mut self, cut: &[u8]) -> Result<()> {
        (self.cached, self.arena, self.range) =
            (BTreeMap::new(), RowArena::new(&self.schema)?, cut.to_vec()..cut.to_vec());
        Ok(())
    }

    /// Asks for the rows next to the range, to be given to [`RangeRows::extend`].
    pub fn request_adjacent(&self, reverse: bool) -> Vec<StateRequest> {
        let request = |vnode: VNode| {
            let key = |cut: &[u8]| [&vnode.to_be_bytes(), cut].concat();
            let (from, to) = if reverse {
                (key(&[]), key(&self.range.start))
            } else {
                (key(&self.range.end), key(TOP))
            };
            StateRequest::Range {
                table: self.desc.id,
                range: (Bound::Included(from), Bound::Excluded(to)),
                limit: self.page_rows,
                reverse,
            }
        };
        self.vnodes.clone().map(request).collect()
    }

    /// Extends the range as far as all pages reach.
    pub fn extend(&mut self, pages: &[StateRows], reverse: bool) -> Result<()> {
        let keys_of = |page: &StateRows| {
            page.keys.clone().ok_or_else(|| Error::internal("a page came without keys"))
        };
        let mut ends = Vec::new();
        for page in pages.iter().filter(|page| !page.last) {
            ends.extend(keys_of(page)?.iter().next_back().flatten().map(|key| key[2..].to_vec()));
        }
        if reverse {
            self.range.start = ends.into_iter().max().unwrap_or_default();
        } else {
            self.range.end =
                ends.into_iter().min().map_or(TOP.to_vec(), |last| [&last, &TOP[..3]].concat());
        }
        for page in pages {
            let keys: Vec<Box<[u8]>> = keys_of(page)?
                .iter()
                .flatten()
                .map(from_table_key)
                .take_while(|key| self.covers(key))
                .collect();
            let (columns, weights) = split_weights(&page.rows.slice(0, keys.len()))?;
            self.cache(keys, &columns, &weights)?;
        }
        Ok(())
    }

    fn cache(&mut self, keys: Vec<Box<[u8]>>, columns: &[ArrayRef], weights: &[i64]) -> Result<()> {
        let mut rows = Vec::new();
        self.arena.insert(columns, Some(weights), keys.len(), true, &mut rows)?;
        self.cached.extend(keys.into_iter().zip(rows));
        Ok(())
    }

    /// Asks for the rows with some keys.
    pub fn request_state<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<StateRequest>> {
        let mut wanted = BinaryBuilder::new();
        keys.for_each(|key| append_table_key(&mut wanted, key));
        let (keys, _) = sorted(&wanted.finish())?;
        Ok((!keys.is_empty()).then_some(StateRequest::Get { table: self.desc.id, keys }))
    }

    /// Gives the rows of an epoch their new weights, and returns the epoch's writes.
    pub fn commit(
        &mut self,
        net: &NetChanges,
        old: &[i64],
        new: &[i64],
    ) -> Result<Vec<TableWrite>> {
        let (mut put_keys, mut puts, mut fresh) = (BinaryBuilder::new(), Vec::new(), Vec::new());
        for at in (0..old.len()).filter(|at| old[*at] != new[*at]) {
            let key = net.keys.value(at);
            append_table_key(if new[at] == 0 { &mut self.deleted } else { &mut put_keys }, key);
            puts.extend((new[at] != 0).then_some(at as u32));
            if self.covers(key) {
                let cached = if new[at] == 0 {
                    self.cached.remove(key)
                } else {
                    self.cached.get(key).copied().filter(|_| old[at] != 0)
                };
                match cached {
                    Some(row) => self.arena.set_weight(row, new[at]),
                    None => fresh.push(at as u32),
                }
            }
        }
        let picked = |rows: &[u32]| -> Result<(Vec<ArrayRef>, Vec<i64>)> {
            let picks = UInt32Array::from(rows.to_vec());
            let columns = net
                .rows
                .batch()
                .columns()
                .iter()
                .map(|column| take(column, &picks, None))
                .collect::<Result<_, _>>()?;
            Ok((columns, rows.iter().map(|at| new[*at as usize]).collect()))
        };
        self.arena.checkpointed();
        let (columns, weights) = picked(&fresh)?;
        self.cache(
            fresh.iter().map(|at| net.keys.value(*at as usize).into()).collect(),
            &columns,
            &weights,
        )?;
        let (keys, order) = sorted(&put_keys.finish())?;
        let (mut columns, weights) =
            picked(&order.iter().map(|at| puts[*at as usize]).collect::<Vec<_>>())?;
        columns.push(Arc::new(Int64Array::from(weights)));
        let (table, schema) = (self.desc.id, &self.desc.schema);
        let put = TableWrite {
            table,
            keys,
            rows: RecordBatch::try_new(schema.clone(), columns)?,
            tombstones: None,
        };
        let (keys, _) = sorted(&self.deleted.finish())?;
        let nulls = schema
            .fields()
            .iter()
            .map(|field| new_null_array(field.data_type(), keys.len()))
            .collect();
        let delete = TableWrite {
            table,
            rows: RecordBatch::try_new(schema.clone(), nulls)?,
            tombstones: Some(vec![true; keys.len()].into()),
            keys,
        };
        Ok([put, delete].into_iter().filter(|write| !write.keys.is_empty()).collect())
    }

    /// Narrows the range to about `rows` rows on each side of a cut.
    pub fn keep(&mut self, around: &[u8], rows: usize) -> Result<()> {
        let end = self.between(around, TOP).nth(rows).map(|(key, _)| cut_below(key));
        let start = self.between(&[], around).nth_back(rows).map(|(key, _)| cut_below(key));
        if let Some(end) = end {
            self.cached.split_off(end.as_slice());
            self.range.end = end;
        }
        if let Some(start) = start {
            self.cached = self.cached.split_off(start.as_slice());
            self.range.start = start;
        }
        self.arena.keep(&self.cached.values().copied().collect::<Vec<_>>());
        self.cached.values_mut().zip(0..).for_each(|(row, number)| *row = number);
        Ok(())
    }

    /// Rows in memory.
    pub fn cached_rows(&self) -> usize {
        self.cached.len()
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.arena.memory_bytes()
            + self.cached.len()
                * (ENTRY_BYTES + self.cached.keys().next().map_or(0, |key| key.len()))
    }
}

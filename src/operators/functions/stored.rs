//! The table of stored results, with the changes that are not yet readable in it.

use crate::StateRequest;
use crate::models::numbers;
use crate::state::write::StateTable;
use arrow::array::{
    Array, ArrayRef, AsArray, FixedSizeBinaryArray, RecordBatch, UInt32Array, new_null_array,
};
use arrow::compute::{interleave, take};
use arrow::datatypes::Int64Type;
use eddyline_protocol::plan::{FunctionCallNode, StoredResultsNode};
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::key::{KeyCodec, KeyField, sorted};
use eddyline_types::{Chunk, Error, Result, TableId};
use hashbrown::hash_table::Entry;
use hashbrown::{HashMap, HashTable};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// What is known of one identity.
#[derive(Clone, Copy)]
pub(super) struct StoredResult {
    /// How many input rows have it.
    pub rows: i64,
    /// Its batch and its row there.
    place: (u32, u32),
    is_in_table: bool,
}

/// Numbers digests in the order of their arrival, which is often that of their keys. A digest is
/// its own hash.
#[derive(Default)]
struct DigestSet {
    digests: Vec<u128>,
    /// Each number with 32 bits of its digest, so that the table grows without reading `digests`.
    index: HashTable<(u32, u32)>,
}

fn table_hash(bits: u32) -> u64 {
    u64::from(bits) << 32 | u64::from(bits)
}

impl DigestSet {
    fn reserve(&mut self, count: usize) {
        self.digests.reserve(count);
        self.index.reserve(count, |(_, bits)| table_hash(*bits));
    }

    fn find(&self, digest: u128) -> Option<usize> {
        let is_same = |(at, bits): &(u32, u32)| {
            *bits == digest as u32 && self.digests[*at as usize] == digest
        };
        self.index.find(table_hash(digest as u32), is_same).map(|(at, _)| *at as usize)
    }

    fn insert(&mut self, digest: u128) -> usize {
        let is_same = |(at, bits): &(u32, u32)| {
            *bits == digest as u32 && self.digests[*at as usize] == digest
        };
        match self.index.entry(table_hash(digest as u32), is_same, |(_, bits)| table_hash(*bits)) {
            Entry::Occupied(entry) => entry.get().0 as usize,
            Entry::Vacant(entry) => {
                entry.insert((self.digests.len() as u32, digest as u32));
                self.digests.push(digest);
                self.digests.len() - 1
            }
        }
    }
}

/// Results by digest.
#[derive(Default)]
struct ResultMap {
    keys: DigestSet,
    values: Vec<StoredResult>,
}

impl ResultMap {
    fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn get(&self, digest: u128) -> Option<StoredResult> {
        self.keys.find(digest).map(|at| self.values[at])
    }

    fn insert(&mut self, digest: u128, result: StoredResult) {
        match self.values.get_mut(self.keys.insert(digest)) {
            Some(known) => *known = result,
            None => self.values.push(result),
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&u128, &StoredResult)> {
        self.keys.digests.iter().zip(&self.values)
    }

    fn memory_bytes(&self) -> usize {
        self.values.capacity() * (size_of::<u128>() + size_of::<StoredResult>())
            + self.keys.index.allocation_size()
    }
}

/// The distinct identities among some rows of a chunk.
#[derive(Default)]
pub(super) struct Identities {
    /// For each of those rows, the number of its identity.
    pub slots: Vec<u32>,
    /// The first row of each, in the chunk.
    pub firsts: Vec<u32>,
    /// The sum of the weights of each.
    pub weights: Vec<i64>,
    /// What was stored before the chunk.
    pub stored: Vec<Option<StoredResult>>,
    keys: DigestSet,
}

pub(super) struct StoredResults {
    table: StateTable,
    key: Vec<usize>,
    identity: Vec<usize>,
    codec: KeyCodec,
    pub has_only_failures: bool,
    /// A result without rows lasts until the epoch ends, so that an update of other columns keeps
    /// it.
    outlives_rows: bool,
    /// Nothing needs to be read.
    pub is_table_empty: bool,
    /// The key columns and the result, of rows that were read or changed in this epoch.
    batches: Vec<Vec<ArrayRef>>,
    /// Changes whose output was emitted, and those whose output is held back.
    committed: ResultMap,
    open: ResultMap,
}

fn digest_column(digests: impl Iterator<Item = u128>) -> Result<ArrayRef> {
    let bytes = Vec::from_iter(digests.map(u128::to_be_bytes)).into_flattened();
    Ok(Arc::new(FixedSizeBinaryArray::try_new(16, bytes.into(), None)?))
}

impl StoredResults {
    pub fn new(
        call: &FunctionCallNode,
        node: &StoredResultsNode,
        input: &arrow::datatypes::Schema,
        desc: TableDesc,
    ) -> Result<Self> {
        let fields = node
            .identity
            .iter()
            .map(|column| KeyField::ascending(input.field(*column).data_type().clone()));
        Ok(StoredResults {
            table: StateTable::new(desc)?,
            key: call.key.clone(),
            identity: node.identity.clone(),
            codec: KeyCodec::new(fields.collect())?,
            has_only_failures: node.has_only_failures,
            outlives_rows: !node.has_only_failures && !call.routine.is_incremental,
            is_table_empty: false,
            batches: Vec::new(),
            committed: ResultMap::default(),
            open: ResultMap::default(),
        })
    }

    pub fn table(&self) -> TableId {
        self.table.desc.id
    }

    /// Whether insertions need their identities only if some of them fail.
    pub fn has_no_failures(&self) -> bool {
        self.has_only_failures
            && self.is_table_empty
            && self.committed.is_empty()
            && self.open.is_empty()
    }

    fn key_columns(&self, chunk: &Chunk, rows: Vec<u32>) -> Result<Vec<ArrayRef>> {
        let rows = UInt32Array::from(rows);
        self.key.iter().map(|column| Ok(take(chunk.column(*column), &rows, None)?)).collect()
    }

    /// Groups some rows, and returns the read that completes what is known of them.
    pub fn identify(
        &self,
        chunk: &Chunk,
        rows: &[u32],
    ) -> Result<(Identities, Option<StateRequest>)> {
        let columns =
            Vec::from_iter(self.identity.iter().map(|column| chunk.column(*column).clone()));
        let encoded = self.codec.encode(&columns, chunk.num_rows())?;
        let mut found = Identities::default();
        found.keys.reserve(rows.len());
        for row in rows {
            let digest = xxh3_128(encoded.value(*row as usize));
            let slot = found.keys.insert(digest) as u32;
            if slot as usize == found.firsts.len() {
                found.firsts.push(*row);
                found.weights.push(0);
            }
            found.weights[slot as usize] += chunk.weight(*row as usize);
            found.slots.push(slot);
        }
        found.stored = found
            .keys
            .digests
            .iter()
            .map(|digest| self.open.get(*digest).or_else(|| self.committed.get(*digest)))
            .collect();
        let unknown = Vec::from_iter(
            (0..found.firsts.len())
                .filter(|slot| !self.is_table_empty && found.stored[*slot].is_none()),
        );
        if unknown.is_empty() {
            return Ok((found, None));
        }
        let mut columns =
            self.key_columns(chunk, unknown.iter().map(|slot| found.firsts[*slot]).collect())?;
        columns.push(digest_column(unknown.iter().map(|slot| found.keys.digests[*slot]))?);
        let keys = sorted(&self.table.keys(&columns, unknown.len())?)?.0;
        Ok((found, Some(StateRequest::Get { table: self.table(), keys })))
    }

    /// Takes the answer to that read.
    pub fn supply(&mut self, found: &mut Identities, rows: &RecordBatch) -> Result<()> {
        let (key, [digests, counts, results]) = rows.columns().split_at(self.key.len()) else {
            return Err(Error::corruption("stored results have other columns"));
        };
        for (row, digest) in digests.as_fixed_size_binary().iter().flatten().enumerate() {
            let Some(slot) = digest
                .try_into()
                .ok()
                .and_then(|digest| found.keys.find(u128::from_be_bytes(digest)))
            else {
                continue;
            };
            let (rows, place) = (
                counts.as_primitive::<Int64Type>().value(row),
                (self.batches.len() as u32, row as u32),
            );
            found.stored[slot] = Some(StoredResult { rows, place, is_in_table: true });
        }
        self.batches.push([key, std::slice::from_ref(results)].concat());
        Ok(())
    }

    /// Whether an identity had a result before the chunk.
    pub fn has_result(&self, found: &Identities, slot: usize) -> bool {
        found.stored[slot].is_some_and(|stored| stored.rows != 0 || self.outlives_rows)
    }

    /// Those results, and NULL for the other identities.
    pub fn results(&self, found: &Identities) -> Result<ArrayRef> {
        let places = found
            .stored
            .iter()
            .zip(0..)
            .map(|(stored, slot)| Some(stored.filter(|_| self.has_result(found, slot))?.place));
        self.gather(self.key.len(), self.key.len() + 2, places)
    }

    /// One column of the batches, which is `field` in the table.
    fn gather(
        &self,
        column: usize,
        field: usize,
        places: impl Iterator<Item = Option<(u32, u32)>>,
    ) -> Result<ArrayRef> {
        let null = new_null_array(self.table.desc.schema.field(field).data_type(), 1);
        let (mut arrays, mut numbers): (Vec<&dyn Array>, HashMap<u32, usize>) =
            (vec![&null], HashMap::new());
        let mut array = |batch: u32| {
            *numbers.entry(batch).or_insert_with(|| {
                arrays.push(&self.batches[batch as usize][column]);
                arrays.len() - 1
            })
        };
        let places = Vec::from_iter(
            places.map(|place| place.map_or((0, 0), |(batch, row)| (array(batch), row as usize))),
        );
        Ok(interleave(&arrays, &places)?)
    }

    /// Records the chunk's weights and the results of the identities that `is_kept` selects.
    pub fn update(
        &mut self,
        chunk: &Chunk,
        found: &Identities,
        results: ArrayRef,
        is_kept: impl Fn(usize) -> bool,
    ) -> Result<()> {
        let kept = Vec::from_iter((0..found.firsts.len()).filter(|slot| is_kept(*slot)));
        if kept.is_empty() {
            return Ok(());
        }
        self.open.keys.reserve(kept.len());
        for slot in kept {
            let (rows, is_in_table) =
                found.stored[slot].map_or((0, false), |stored| (stored.rows, stored.is_in_table));
            let place = (self.batches.len() as u32, slot as u32);
            self.open.insert(
                found.keys.digests[slot],
                StoredResult { rows: rows + found.weights[slot], place, is_in_table },
            );
        }
        self.batches.push([self.key_columns(chunk, found.firsts.clone())?, vec![results]].concat());
        Ok(())
    }

    pub fn commit(&mut self) {
        if self.committed.is_empty() {
            self.committed = std::mem::take(&mut self.open);
        }
        std::mem::take(&mut self.open)
            .iter()
            .for_each(|(digest, result)| self.committed.insert(*digest, *result));
    }

    pub fn roll_back(&mut self) {
        self.open = ResultMap::default();
    }

    /// The epoch's write. `in_use` are of a chunk that is being evaluated, and still refer to the
    /// batches.
    pub fn close_epoch(&mut self, in_use: Option<&mut Identities>) -> Result<Option<TableWrite>> {
        let committed = std::mem::take(&mut self.committed);
        let changes = Vec::from_iter(
            committed.iter().filter(|(_, stored)| stored.rows != 0 || stored.is_in_table),
        );
        let places = || changes.iter().map(|(_, stored)| Some(stored.place));
        let mut columns = (0..self.key.len())
            .map(|column| self.gather(column, column, places()))
            .collect::<Result<Vec<_>>>()?;
        columns.push(digest_column(changes.iter().map(|(digest, _)| **digest))?);
        columns.push(numbers(changes.iter().map(|(_, stored)| stored.rows)));
        let results = changes.iter().map(|(_, stored)| (stored.rows != 0).then_some(stored.place));
        columns.push(self.gather(self.key.len(), self.key.len() + 2, results)?);
        self.is_table_empty &= changes.is_empty();
        match in_use {
            Some(found) => {
                let written = found
                    .stored
                    .iter_mut()
                    .zip(&found.keys.digests)
                    .filter(|(_, digest)| committed.get(**digest).is_some());
                written
                    .flat_map(|(stored, _)| stored)
                    .for_each(|stored| stored.is_in_table = stored.rows != 0);
            }
            None => self.batches.clear(),
        }
        self.table
            .write(columns, &Vec::from_iter(changes.iter().map(|(_, stored)| stored.rows == 0)))
    }

    pub fn memory_bytes(&self) -> usize {
        let arrays =
            self.batches.iter().flatten().map(|array| array.get_array_memory_size()).sum::<usize>();
        arrays + self.committed.memory_bytes() + self.open.memory_bytes()
    }
}

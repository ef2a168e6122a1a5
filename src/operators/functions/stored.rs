//! The table of stored results, with the changes that are not yet readable in it.

use crate::StateRequest;
use crate::models::numbers;
use crate::state::write::StateTable;
use arrow::array::{Array, ArrayRef, AsArray, FixedSizeBinaryArray, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{interleave, take};
use arrow::datatypes::Int64Type;
use eddyline_protocol::plan::{FunctionCallNode, StoredResultsNode};
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::key::{KeyCodec, KeyField, sorted};
use eddyline_types::{Chunk, Error, Result, TableId};
use hashbrown::HashMap;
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
    digests: Vec<u128>,
    by_digest: HashMap<u128, u32>,
}

pub(super) struct StoredResults {
    table: StateTable,
    key: Vec<usize>,
    identity: Vec<usize>,
    codec: KeyCodec,
    pub has_only_failures: bool,
    /// A result without rows lasts until the epoch ends, so that an update of other columns keeps it.
    outlives_rows: bool,
    /// Nothing needs to be read.
    pub is_table_empty: bool,
    /// The key columns and the result, of rows that were read or changed in this epoch.
    batches: Vec<Vec<ArrayRef>>,
    /// Changes whose output was emitted, and those whose output is held back.
    committed: HashMap<u128, StoredResult>,
    open: HashMap<u128, StoredResult>,
}

fn digest_column(digests: impl Iterator<Item = u128>) -> Result<ArrayRef> {
    let bytes = Vec::from_iter(digests.flat_map(u128::to_be_bytes));
    Ok(Arc::new(FixedSizeBinaryArray::try_new(16, bytes.into(), None)?))
}

impl StoredResults {
    pub fn new(call: &FunctionCallNode, node: &StoredResultsNode, input: &arrow::datatypes::Schema, desc: TableDesc) -> Result<Self> {
        let fields = node.identity.iter().map(|column| KeyField::ascending(input.field(*column).data_type().clone()));
        Ok(StoredResults {
            table: StateTable::new(desc)?,
            key: call.key.clone(),
            identity: node.identity.clone(),
            codec: KeyCodec::new(fields.collect())?,
            has_only_failures: node.has_only_failures,
            outlives_rows: !node.has_only_failures && !call.routine.is_incremental,
            is_table_empty: false,
            batches: Vec::new(),
            committed: HashMap::new(),
            open: HashMap::new(),
        })
    }

    pub fn table(&self) -> TableId {
        self.table.desc.id
    }

    /// Whether insertions need their identities only if some of them fail.
    pub fn has_no_failures(&self) -> bool {
        self.has_only_failures && self.is_table_empty && self.committed.is_empty() && self.open.is_empty()
    }

    fn key_columns(&self, chunk: &Chunk, rows: Vec<u32>) -> Result<Vec<ArrayRef>> {
        let rows = UInt32Array::from(rows);
        self.key.iter().map(|column| Ok(take(chunk.column(*column), &rows, None)?)).collect()
    }

    /// Groups some rows, and returns the read that completes what is known of them.
    pub fn identify(&self, chunk: &Chunk, rows: &[u32]) -> Result<(Identities, Option<StateRequest>)> {
        let columns = Vec::from_iter(self.identity.iter().map(|column| chunk.column(*column).clone()));
        let encoded = self.codec.encode(&columns, chunk.num_rows())?;
        let mut found = Identities { by_digest: HashMap::with_capacity(rows.len()), ..Identities::default() };
        for row in rows {
            let digest = xxh3_128(encoded.value(*row as usize));
            let slot = *found.by_digest.entry(digest).or_insert(found.firsts.len() as u32);
            if slot as usize == found.firsts.len() {
                found.firsts.push(*row);
                found.weights.push(0);
                found.digests.push(digest);
                found.stored.push(self.open.get(&digest).or_else(|| self.committed.get(&digest)).copied());
            }
            found.weights[slot as usize] += chunk.weight(*row as usize);
            found.slots.push(slot);
        }
        let unknown = Vec::from_iter((0..found.firsts.len()).filter(|slot| !self.is_table_empty && found.stored[*slot].is_none()));
        if unknown.is_empty() {
            return Ok((found, None));
        }
        let mut columns = self.key_columns(chunk, unknown.iter().map(|slot| found.firsts[*slot]).collect())?;
        columns.push(digest_column(unknown.iter().map(|slot| found.digests[*slot]))?);
        let keys = sorted(&self.table.keys(&columns, unknown.len())?)?.0;
        Ok((found, Some(StateRequest::Get { table: self.table(), keys })))
    }

    /// Takes the answer to that read.
    pub fn supply(&mut self, found: &mut Identities, rows: &RecordBatch) -> Result<()> {
        let (key, [digests, counts, results]) = rows.columns().split_at(self.key.len()) else {
            return Err(Error::corruption("stored results have other columns"));
        };
        for (row, digest) in digests.as_fixed_size_binary().iter().flatten().enumerate() {
            let Some(slot) = digest.try_into().ok().and_then(|digest| found.by_digest.get(&u128::from_be_bytes(digest))) else { continue };
            let (rows, place) = (counts.as_primitive::<Int64Type>().value(row), (self.batches.len() as u32, row as u32));
            found.stored[*slot as usize] = Some(StoredResult { rows, place, is_in_table: true });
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
        let places = found.stored.iter().zip(0..).map(|(stored, slot)| Some(stored.filter(|_| self.has_result(found, slot))?.place));
        self.gather(self.key.len(), self.key.len() + 2, places)
    }

    /// One column of the batches, which is `field` in the table.
    fn gather(&self, column: usize, field: usize, places: impl Iterator<Item = Option<(u32, u32)>>) -> Result<ArrayRef> {
        let null = new_null_array(self.table.desc.schema.field(field).data_type(), 1);
        let (mut arrays, mut numbers): (Vec<&dyn Array>, HashMap<u32, usize>) = (vec![&null], HashMap::new());
        let mut array = |batch: u32| {
            *numbers.entry(batch).or_insert_with(|| {
                arrays.push(&self.batches[batch as usize][column]);
                arrays.len() - 1
            })
        };
        let places = Vec::from_iter(places.map(|place| place.map_or((0, 0), |(batch, row)| (array(batch), row as usize))));
        Ok(interleave(&arrays, &places)?)
    }

    /// Records the chunk's weights and the results of the identities that `is_kept` selects.
    pub fn update(&mut self, chunk: &Chunk, found: &Identities, results: ArrayRef, is_kept: impl Fn(usize) -> bool) -> Result<()> {
        let kept = Vec::from_iter((0..found.firsts.len()).filter(|slot| is_kept(*slot)));
        if kept.is_empty() {
            return Ok(());
        }
        self.open.reserve(kept.len());
        for slot in kept {
            let (rows, is_in_table) = found.stored[slot].map_or((0, false), |stored| (stored.rows, stored.is_in_table));
            let place = (self.batches.len() as u32, slot as u32);
            self.open.insert(found.digests[slot], StoredResult { rows: rows + found.weights[slot], place, is_in_table });
        }
        self.batches.push([self.key_columns(chunk, found.firsts.clone())?, vec![results]].concat());
        Ok(())
    }

    pub fn commit(&mut self) {
        if self.committed.is_empty() {
            self.committed = std::mem::take(&mut self.open);
        }
        self.committed.extend(self.open.drain());
    }

    pub fn roll_back(&mut self) {
        self.open = HashMap::new();
    }

    /// The epoch's write. `in_use` are of a chunk that is being evaluated, and still refer to the batches.
    pub fn close_epoch(&mut self, in_use: Option<&mut Identities>) -> Result<Option<TableWrite>> {
        let committed = std::mem::take(&mut self.committed);
        let mut changes = Vec::from_iter(committed.iter().filter(|(_, stored)| stored.rows != 0 || stored.is_in_table));
        // In the order of their arrival, which is often that of their keys.
        changes.sort_unstable_by_key(|(_, stored)| stored.place);
        let places = || changes.iter().map(|(_, stored)| Some(stored.place));
        let mut columns = (0..self.key.len()).map(|column| self.gather(column, column, places())).collect::<Result<Vec<_>>>()?;
        columns.push(digest_column(changes.iter().map(|(digest, _)| **digest))?);
        columns.push(numbers(changes.iter().map(|(_, stored)| stored.rows)));
        let results = changes.iter().map(|(_, stored)| (stored.rows != 0).then_some(stored.place));
        columns.push(self.gather(self.key.len(), self.key.len() + 2, results)?);
        self.is_table_empty &= changes.is_empty();
        match in_use {
            Some(found) => {
                let written = found.stored.iter_mut().zip(&found.digests).filter(|(_, digest)| committed.contains_key(*digest));
                written.flat_map(|(stored, _)| stored).for_each(|stored| stored.is_in_table = stored.rows != 0);
            }
            None => self.batches.clear(),
        }
        self.table.write(columns, &Vec::from_iter(changes.iter().map(|(_, stored)| stored.rows == 0)))
    }

    pub fn memory_bytes(&self) -> usize {
        let arrays = self.batches.iter().flatten().map(|array| array.get_array_memory_size()).sum::<usize>();
        arrays + (self.committed.capacity() + self.open.capacity()) * size_of::<(u128, StoredResult)>()
    }
}

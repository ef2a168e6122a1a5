//! A transaction's write set: uncommitted changes that overlay the stored rows for its own
//! statements.
//!
//! Only the final state of each key is kept: a row or a tombstone. New rows of a table without a
//! key get temporary negative row IDs, so that later statements can address them. The older changes
//! of a large transaction are in temporary files.

use super::keys::KeySpec;
use super::rows::altered;
use super::spilled::SpilledChanges;
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Int64Array, RecordBatch, RecordBatchOptions,
    UInt32Array,
};
use arrow::compute::{concat_batches, interleave};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::catalog::ROW_ID;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{Catalog, ColumnDef, Relation, TableDesc, initial_default};
use eddyline_store::{KeyedRows, SpilledRows, Store};
use eddyline_types::VNode;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Chunk, Error, ObjectId, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Rows of a chunk that is sent.
const CHUNK_ROWS: usize = 4096;

/// Changes of all tables. Cheap to clone: a savepoint is a clone.
#[derive(Clone, Debug, Default)]
pub struct WriteSet {
    tables: BTreeMap<ObjectId, Arc<TableWriteSet>>,
}

impl WriteSet {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// The changes of a table.
    pub fn of(&self, table: ObjectId) -> Option<&Arc<TableWriteSet>> {
        self.tables.get(&table)
    }

    /// Tables that are changed.
    pub fn tables(&self) -> impl Iterator<Item = ObjectId> {
        self.tables.keys().copied()
    }

    /// Bytes of rows in memory.
    pub fn bytes(&self) -> usize {
        self.tables.values().map(|t| t.bytes).sum()
    }

    /// Adds what a statement changes.
    pub fn add(
        &mut self,
        relation: &Arc<Relation>,
        desc: &TableDesc,
        changes: &DmlChanges,
    ) -> Result<()> {
        let table = self.table_mut(relation, desc)?;
        table.with_row_ids(changes)?.iter().try_for_each(|chunk| table.add_rows(chunk))
    }

    fn table_mut(
        &mut self,
        relation: &Arc<Relation>,
        desc: &TableDesc,
    ) -> Result<&mut TableWriteSet> {
        let table = self
            .tables
            .entry(relation.id)
            .or_insert_with(|| Arc::new(TableWriteSet::new(relation.clone(), desc.clone())));
        TableWriteSet::fit(table, relation)?;
        Ok(Arc::make_mut(table))
    }

    /// Adds changes, and moves all rows to temporary files.
    pub async fn add_spilled(
        &mut self,
        store: &Store,
        relation: &Arc<Relation>,
        desc: &TableDesc,
        changes: &DmlChanges,
    ) -> Result<()> {
        self.table_mut(relation, desc)?.spill(store, changes).await?;
        for table in self.tables.values_mut().filter(|table| table.bytes > 0) {
            Arc::make_mut(table).spill(store, &DmlChanges::default()).await?;
        }
        Ok(())
    }

    /// If any table has spilled rows, removes and returns the changes of all.
    pub async fn take_spilled(&mut self) -> Result<Vec<(ObjectId, SpilledChanges)>> {
        let mut all = Vec::new();
        let Some(store) = self
            .tables
            .values()
            .find_map(|table| Some(table.spilled.as_ref()?.rows.store().clone()))
        else {
            return Ok(all);
        };
        for (id, table) in std::mem::take(&mut self.tables) {
            let mut table = Arc::unwrap_or_clone(table);
            Box::pin(table.spill(&store, &DmlChanges::default())).await?;
            all.extend(table.spilled.map(|spilled| (id, spilled)));
        }
        Ok(all)
    }

    /// Pads the rows for columns that were added since.
    pub fn fit(&mut self, catalog: &Catalog) -> Result<()> {
        self.tables.iter_mut().try_for_each(|(id, table)| {
            catalog.relations.get(id).map_or(Ok(()), |now| TableWriteSet::fit(table, now))
        })
    }

    /// Discards a table's changes.
    pub fn forget(&mut self, table: ObjectId) {
        self.tables.remove(&table);
    }

    /// For `DmlSink::write`, after [`WriteSet::take_spilled`].
    pub fn into_dml(self) -> Result<Vec<(ObjectId, DmlChanges)>> {
        let all = self.tables.into_iter().map(|(id, table)| Ok((id, table.to_dml()?)));
        let all: Vec<_> = all.collect::<Result<_>>()?;
        Ok(all.into_iter().filter(|(_, c): &(ObjectId, DmlChanges)| !c.is_empty()).collect())
    }
}

/// The final state of one key.
#[derive(Clone, Copy, Debug)]
struct WriteSetEntry {
    /// Which addition has the row, and where in it.
    addition: u32,
    row: u32,
    is_gone: bool,
}

/// Changes of one table.
#[derive(Clone, Debug)]
pub struct TableWriteSet {
    relation: Arc<Relation>,
    desc: TableDesc,
    schema: SchemaRef,
    /// By table key.
    left: BTreeMap<Vec<u8>, WriteSetEntry>,
    /// Rows, and the first addition that is in each batch. Small batches are joined, so that there
    /// are never many.
    batches: Vec<(RecordBatch, u32)>,
    /// Batch and first row of each addition.
    additions: Vec<(u32, u32)>,
    next_row_id: i64,
    bytes: usize,
    /// A number for each addition, ascending also across rollbacks to savepoints.
    serials: Vec<u64>,
    /// Shared with the copies that savepoints hold.
    secondary: Arc<Mutex<SecondaryKeys>>,
    /// Older than the rows in memory.
    pub(crate) spilled: Option<SpilledChanges>,
}

/// Table keys by the values of other columns. Entries are never removed: the caller checks the
/// rows.
#[derive(Debug, Default)]
struct SecondaryKeys {
    last_serial: u64,
    /// For each [`KeySpec`]: the last addition that was entered, and the table keys by value.
    maps: HashMap<Vec<u8>, (u64, HashMap<Vec<u8>, Vec<Vec<u8>>>)>,
}

/// The hidden row id, if the table has one.
pub(crate) fn row_id_column(relation: &Relation) -> Option<usize> {
    relation.columns.iter().position(|c| c.hidden && c.name == ROW_ID)
}

impl TableWriteSet {
    fn new(relation: Arc<Relation>, desc: TableDesc) -> Self {
        let columns: Vec<ColumnDef> =
            relation.columns.iter().map(|c| ColumnDef { nullable: true, ..c.clone() }).collect();
        let schema = initial_default::stored_schema(&columns);
        let (left, batches, additions) = (BTreeMap::new(), Vec::new(), Vec::new());
        TableWriteSet {
            relation,
            desc,
            schema,
            left,
            batches,
            additions,
            next_row_id: i64::MIN,
            bytes: 0,
            serials: Vec::new(),
            secondary: Arc::default(),
            spilled: None,
        }
    }

    /// See [`WriteSet::fit`].
    pub(crate) fn fit(this: &mut Arc<Self>, relation: &Arc<Relation>) -> Result<()> {
        let more =
            relation.columns.get(this.relation.columns.len()..).ok_or_else(|| altered(relation))?;
        if more.is_empty() {
            return Ok(());
        }
        let this = Arc::make_mut(this);
        let schema = TableWriteSet::new(relation.clone(), this.desc.clone()).schema;
        for (batch, _) in &mut this.batches {
            let added = schema.fields()[batch.num_columns()..]
                .iter()
                .map(|field| initial_default::column(field, batch.num_rows()));
            *batch = RecordBatch::try_new(
                schema.clone(),
                batch.columns().iter().cloned().map(Ok).chain(added).collect::<Result<_>>()?,
            )?;
        }
        this.spilled.iter_mut().for_each(|spilled| spilled.rows.widen(schema.clone()));
        (this.relation, this.schema) = (relation.clone(), schema);
        Ok(())
    }

    /// The table keys of rows in memory that may have some values.
    pub(super) fn candidates(&self, spec: &KeySpec, values: &BinaryArray) -> Result<Vec<Vec<u8>>> {
        let mut secondary = self.secondary.lock();
        let (entered, map) = secondary.maps.entry(spec.map_name()).or_default();
        if let Some((batch, row)) =
            self.additions.get(self.serials.partition_point(|serial| serial <= entered))
        {
            let (first, later) =
                (&self.batches[*batch as usize].0, &self.batches[*batch as usize + 1..]);
            let new = first.slice(*row as usize, first.num_rows() - *row as usize);
            for rows in std::iter::once(&new).chain(later.iter().map(|(rows, _)| rows)) {
                for (value, key) in
                    spec.values(rows)?.bytes.iter().zip(keys_of(&self.desc, rows)?.iter())
                {
                    value.zip(key).into_iter().for_each(|(value, key)| {
                        map.entry(value.to_vec()).or_default().push(key.to_vec())
                    });
                }
            }
            *entered = self.serials.last().copied().unwrap_or_default();
        }
        Ok(values.iter().flatten().filter_map(|value| map.get(value)).flatten().cloned().collect())
    }

    async fn spill(&mut self, store: &Store, changes: &DmlChanges) -> Result<()> {
        let all: Vec<usize> = (0..self.relation.columns.len()).collect();
        let (gone, stay): (Vec<WriteSetEntry>, Vec<WriteSetEntry>) =
            self.left.values().partition(|entry| entry.is_gone);
        let mut batches =
            vec![(self.gather(&gone, &all)?, true), (self.gather(&stay, &all)?, false)];
        batches.extend(
            self.with_row_ids(changes)?
                .iter()
                .map(|chunk| (chunk.batch().clone(), !chunk.is_empty() && chunk.weight(0) < 0)),
        );
        batches.retain(|(rows, _)| rows.num_rows() > 0);
        let keyed = |(rows, are_tombstones)| {
            Ok(KeyedRows { keys: keys_of(&self.desc, &rows)?, rows, are_tombstones })
        };
        let batches = batches.into_iter().map(keyed).collect::<Result<_>>()?;
        let empty = || {
            SpilledChanges::new(
                &self.relation,
                SpilledRows::new(store, Some(self.desc.id), self.schema.clone()),
            )
        };
        self.spilled.get_or_insert_with(empty).rows.add(batches).await?;
        let spilled = self.spilled.take();
        *self = TableWriteSet {
            spilled,
            next_row_id: self.next_row_id,
            ..TableWriteSet::new(self.relation.clone(), self.desc.clone())
        };
        Ok(())
    }

    /// Whether all its changes are in temporary files.
    pub(crate) fn is_all_spilled(&self) -> bool {
        self.left.is_empty() && self.spilled.is_some()
    }

    /// Changes with all stored columns, in the order in which they apply. Each chunk has one
    /// weight.
    fn with_row_ids(&mut self, changes: &DmlChanges) -> Result<Vec<Chunk>> {
        let mut chunks = Vec::new();
        for chunk in &changes.inserts {
            let mut columns = chunk.batch().columns().to_vec();
            if let Some(position) = row_id_column(&self.relation) {
                let first = self.next_row_id;
                self.next_row_id += chunk.num_rows() as i64;
                columns.insert(
                    position,
                    Arc::new(Int64Array::from_iter_values(first..self.next_row_id)),
                );
            }
            chunks.push(chunk.with_columns(self.schema.clone(), columns)?);
        }
        // The new rows of an UPDATE that keeps its keys would only overwrite its deletes.
        let is_kept = |(old, new): (&Chunk, &Chunk)| {
            self.desc.key.iter().all(|key| old.column(key.column) == new.column(key.column))
        };
        let (old, new) = changes.changes.split_at(changes.changes.len() / 2);
        for chunk in if old.iter().zip(new).all(is_kept) { new } else { &changes.changes } {
            chunks.push(chunk.with_columns(self.schema.clone(), chunk.batch().columns().to_vec())?);
        }
        Ok(chunks)
    }

    fn add_rows(&mut self, chunk: &Chunk) -> Result<()> {
        let rows = chunk.num_rows();
        let batch = chunk.batch().clone();
        let keys = keys_of(&self.desc, &batch)?;
        let row_ids = row_id_column(&self.relation)
            .and_then(|c| batch.column(c).as_any().downcast_ref::<Int64Array>().cloned());
        let addition = self.additions.len() as u32;
        for i in 0..rows {
            let is_gone = chunk.weight(i) < 0;
            let is_new = row_ids.as_ref().is_some_and(|ids| ids.value(i) < 0);
            if is_gone && is_new && self.spilled.is_none() {
                self.left.remove(keys.value(i));
            } else {
                self.left.insert(
                    keys.value(i).to_vec(),
                    WriteSetEntry { addition, row: i as u32, is_gone },
                );
            }
        }
        self.bytes += slice_bytes(&batch) + keys.values().len();
        self.additions.push((self.batches.len() as u32, 0));
        self.batches.push((batch, addition));
        let mut secondary = self.secondary.lock();
        secondary.last_serial += 1;
        self.serials.push(secondary.last_serial);
        drop(secondary);
        self.join_small()
    }

    /// Merges trailing batches until each is at least twice as large as the next, which bounds how
    /// often a row is copied.
    fn join_small(&mut self) -> Result<()> {
        while let [.., (before, first), (last, second)] = self.batches.as_slice()
            && before.num_rows() < 2 * last.num_rows()
        {
            let (offset, first, second) = (before.num_rows() as u32, *first, *second);
            let joined = concat_batches(&self.schema, [before, last])?;
            self.batches.truncate(self.batches.len() - 2);
            for place in &mut self.additions[second as usize..] {
                *place = (self.batches.len() as u32, place.1 + offset);
            }
            self.batches.push((joined, first));
        }
        Ok(())
    }

    fn gather(&self, rows: &[WriteSetEntry], columns: &[usize]) -> Result<RecordBatch> {
        if rows.is_empty() {
            return Ok(RecordBatch::new_empty(Arc::new(self.schema.project(columns)?)));
        }
        if let ([_], [(batch, _)]) = (rows, self.batches.as_slice())
            && batch.num_rows() == 1
        {
            return Ok(batch.project(columns)?);
        }
        let places: Vec<(usize, usize)> = rows
            .iter()
            .map(|left| {
                let (batch, first) = self.additions[left.addition as usize];
                (batch as usize, (first + left.row) as usize)
            })
            .collect();
        let column = |c: &usize| -> Result<ArrayRef> {
            let arrays: Vec<&dyn Array> =
                self.batches.iter().map(|(b, _)| b.column(*c).as_ref()).collect();
            Ok(interleave(&arrays, &places)?)
        };
        let arrays = columns.iter().map(column).collect::<Result<Vec<_>>>()?;
        let schema = Arc::new(self.schema.project(columns)?);
        Ok(RecordBatch::try_new_with_options(
            schema,
            arrays,
            &RecordBatchOptions::new().with_row_count(Some(rows.len())),
        )?)
    }

    /// Which of some stored keys the block has not touched.
    pub fn untouched(&self, keys: &BinaryArray) -> BooleanArray {
        keys.iter().map(|k| Some(k.is_none_or(|k| !self.left.contains_key(k)))).collect()
    }

    /// The transaction's live rows in the given key ranges.
    pub fn rows_in(
        &self,
        ranges: &[(Bound<Vec<u8>>, Bound<Vec<u8>>)],
        columns: &[usize],
    ) -> Result<RecordBatch> {
        let mut found = Vec::new();
        for (start, end) in ranges {
            let is_empty = match (start, end) {
                (Bound::Included(s), Bound::Included(e)) => s > e,
                (
                    Bound::Included(s) | Bound::Excluded(s),
                    Bound::Included(e) | Bound::Excluded(e),
                ) => s >= e,
                (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
            };
            if !is_empty {
                let range = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
                found.extend(
                    self.left.range::<[u8], _>(range).map(|(_, left)| *left).filter(|l| !l.is_gone),
                );
            }
        }
        self.gather(&found, columns)
    }

    /// `None` if the key is unchanged, `Some(None)` if it is deleted, else its row.
    pub fn row(&self, key: &[u8], columns: &[usize]) -> Result<Option<Option<RecordBatch>>> {
        let Some(left) = self.left.get(key) else { return Ok(None) };
        if left.is_gone { Ok(Some(None)) } else { Ok(Some(Some(self.gather(&[*left], columns)?))) }
    }

    fn to_dml(&self) -> Result<DmlChanges> {
        let row_id = row_id_column(&self.relation);
        let all: Vec<usize> = (0..self.relation.columns.len()).collect();
        let (gone, stay): (Vec<WriteSetEntry>, Vec<WriteSetEntry>) =
            self.left.values().partition(|l| l.is_gone);
        let mut changes =
            if gone.is_empty() { Vec::new() } else { weighted(&self.gather(&gone, &all)?, -1)? };
        let rows = self.gather(&stay, &all)?;
        let Some(row_id) = row_id else {
            // A new row replaces the one with its key.
            return Ok(DmlChanges::new(weighted(&rows, 1)?, changes));
        };
        let ids = rows
            .column(row_id)
            .as_any()
            .downcast_ref::<Int64Array>()
            .ok_or_else(|| Error::internal("row IDs are not integers"))?;
        let (new, old): (Vec<u32>, Vec<u32>) =
            (0..rows.num_rows() as u32).partition(|i| ids.value(*i as usize) < 0);
        let without_id: Vec<usize> = all.into_iter().filter(|c| *c != row_id).collect();
        if old.is_empty() {
            return Ok(DmlChanges::new(weighted(&rows.project(&without_id)?, 1)?, changes));
        }
        let new = arrow::compute::take_record_batch(
            &rows.project(&without_id)?,
            &UInt32Array::from(new),
        )?;
        changes.extend(weighted(
            &arrow::compute::take_record_batch(&rows, &UInt32Array::from(old))?,
            1,
        )?);
        Ok(DmlChanges::new(weighted(&new, 1)?, changes))
    }
}

/// Table keys of rows with all columns. Temporary row IDs are all in the first vnode, so a commit
/// keeps the order of their insertion.
pub fn keys_of(desc: &TableDesc, rows: &RecordBatch) -> Result<BinaryArray> {
    let columns: Vec<ArrayRef> =
        desc.key_columns().iter().map(|c| rows.column(*c).clone()).collect();
    let keys = desc.key_codec()?.encode(&columns, rows.num_rows())?;
    let has_row_id =
        matches!(desc.key.as_slice(), [key] if desc.schema.field(key.column).name() == ROW_ID);
    let ids = columns
        .first()
        .filter(|_| has_row_id)
        .and_then(|ids| ids.as_any().downcast_ref::<Int64Array>());
    let Some(ids) = ids.map(Int64Array::values).filter(|ids| ids.iter().any(|id| *id < 0)) else {
        return Ok(keys);
    };
    let mut bytes = keys.values().to_vec();
    for (start, _) in keys.value_offsets().iter().zip(ids).filter(|(_, id)| **id < 0) {
        bytes[*start as usize..][..size_of::<VNode>()].fill(0);
    }
    Ok(BinaryArray::new(keys.offsets().clone(), bytes.into(), None))
}

/// Rows as chunks of one weight.
pub(crate) fn weighted(rows: &RecordBatch, weight: i64) -> Result<Vec<Chunk>> {
    let mut chunks = Vec::new();
    for offset in (0..rows.num_rows()).step_by(CHUNK_ROWS) {
        let part = if rows.num_rows() <= CHUNK_ROWS {
            rows.clone()
        } else {
            rows.slice(offset, CHUNK_ROWS.min(rows.num_rows() - offset))
        };
        let weights = Int64Array::from(vec![weight; part.num_rows()]);
        chunks.push(Chunk::new(part, weights)?);
    }
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::StringArray;
    use arrow::datatypes::DataType;
    use eddyline_protocol::table::KeyColumn;
    use eddyline_types::{JobId, TableId};

    fn table(has_key: bool) -> (Arc<Relation>, TableDesc) {
        let mut columns =
            vec![ColumnDef::new("k", DataType::Int64), ColumnDef::new("v", DataType::Utf8)];
        if !has_key {
            columns.push(ColumnDef {
                hidden: true,
                nullable: false,
                ..ColumnDef::new("_row_id", DataType::Int64)
            });
        }
        let key = if has_key { 0 } else { 2 };
        let schema = eddyline_protocol::catalog::schema_of(&columns);
        let relation = Relation {
            id: ObjectId(1),
            schema_name: "public".into(),
            name: "t".into(),
            body: eddyline_protocol::RelationBody::Table(None),
            columns,
            key: vec![key],
            append_only: false,
            definition: String::new(),
            depends_on: Vec::new(),
            table: Some(TableId(1)),
            owner: "root".into(),
            created_ms: 0,
            needs_migration: false,
            inputs: Vec::new(),
            time: Default::default(),
            rules: Default::default(),
        };
        let key = vec![KeyColumn::ascending(key)];
        (
            Arc::new(relation),
            TableDesc {
                id: TableId(1),
                job: JobId(1),
                name: "t".into(),
                schema,
                key,
                distribution: 1,
            },
        )
    }

    fn rows(from: i64, count: i64, id: Option<i64>) -> RecordBatch {
        let numbers = Arc::new(Int64Array::from_iter_values(from..from + count)) as ArrayRef;
        let texts = Arc::new(StringArray::from_iter_values(
            (from..from + count).map(|i| format!("row {i}")),
        )) as ArrayRef;
        let mut columns = vec![("k", numbers, true), ("v", texts, true)];
        if let Some(id) = id {
            columns.push((
                "_row_id",
                Arc::new(Int64Array::from_iter_values(id..id + count)) as ArrayRef,
                true,
            ));
        }
        RecordBatch::try_from_iter_with_nullable(columns).expect("a batch")
    }

    fn all(changes: &WriteSet) -> RecordBatch {
        changes
            .of(ObjectId(1))
            .expect("changed")
            .rows_in(&[(Bound::Unbounded, Bound::Unbounded)], &[0, 1])
            .expect("rows")
    }

    #[test]
    fn of_each_key_the_last_change_counts_and_slices_count_for_themselves() {
        let (relation, desc) = table(true);
        let mut changes = WriteSet::default();
        let insert = weighted(&rows(0, 100_000, None), 1).expect("chunks");
        changes.add(&relation, &desc, &DmlChanges::new(insert, vec![])).expect("added");
        assert!(changes.bytes() < 10 << 20, "{}", changes.bytes());
        let savepoint = changes.clone();
        let gone = weighted(&rows(10, 99_990, None), -1).expect("chunks");
        changes.add(&relation, &desc, &DmlChanges::new(vec![], gone)).expect("added");
        changes
            .add(
                &relation,
                &desc,
                &DmlChanges::new(weighted(&rows(5, 10, None), 1).expect("chunks"), vec![]),
            )
            .expect("added");
        assert_eq!((all(&changes).num_rows(), all(&savepoint).num_rows()), (15, 100_000));
        let dml = changes.into_dml().expect("changes").remove(0).1;
        assert_eq!(dml.inserts.iter().map(Chunk::num_rows).sum::<usize>(), 15);
        assert_eq!(dml.changes.iter().map(Chunk::num_rows).sum::<usize>(), 99_985);
    }

    #[test]
    fn new_rows_of_a_table_without_a_key_can_be_changed_before_they_are_written() {
        let (relation, desc) = table(false);
        let mut changes = WriteSet::default();
        let new = weighted(&rows(0, 3, None), 1).expect("chunks");
        changes.add(&relation, &desc, &DmlChanges::new(new, vec![])).expect("added");
        // Delete the second new row and a stored row.
        let gone = [rows(1, 1, Some(i64::MIN + 1)), rows(7, 1, Some(70))]
            .iter()
            .flat_map(|r| weighted(r, -1).expect("chunks"))
            .collect();
        changes.add(&relation, &desc, &DmlChanges::new(vec![], gone)).expect("added");
        assert_eq!(all(&changes).num_rows(), 2);
        let dml = changes.into_dml().expect("changes").remove(0).1;
        assert_eq!((dml.inserts[0].num_rows(), dml.inserts[0].batch().num_columns()), (2, 2));
        assert_eq!((dml.changes.len(), dml.changes[0].num_rows()), (1, 1));
    }
}

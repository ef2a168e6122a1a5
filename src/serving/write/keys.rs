//! Finds the rows of a table that have some values, as a transaction sees them: by the primary key,
//! by an index, or by a scan.

use super::changes::keys_of;
use super::constraints::row_text;
use super::rows::positional;
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, take};
use eddyline_env::watchdog;
use eddyline_expr::CompiledExpr;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{KeyPart, RowExpr};
use eddyline_protocol::{Relation, TableDesc};
use eddyline_types::key::{KeyCodec, KeyField, prefix_range};
use eddyline_types::{ObjectId, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeSet, HashSet};
use std::ops::Bound::Unbounded;

/// Above this many values, a table scan is cheaper than index probes.
const MAX_PROBES: usize = 100_000;
/// The same for the rows that they find.
const MAX_CANDIDATES: usize = 500_000;
const KEYS_PER_READ: usize = 8192;

/// The columns or expressions of a lookup key.
#[derive(Clone, Debug)]
pub struct KeySpec {
    /// The table.
    pub table: ObjectId,
    /// Equal for specs that give equal bytes for a row. Also the prefix of lock names.
    pub id: Vec<u8>,
    /// Columns ascending; the keys of an expression or partial index as declared.
    parts: Vec<KeyPart>,
    /// The parts in the declared order.
    order: Vec<usize>,
    predicate: Option<RowExpr>,
    are_nulls_equal: bool,
    /// The expression or partial index that is keyed by just these parts.
    index: Option<ObjectId>,
}

/// The values of a [`KeySpec`] in some rows.
#[derive(Clone, Debug)]
pub struct EncodedKeyValues {
    /// One for each part.
    pub columns: Vec<ArrayRef>,
    /// Equal for equal values. NULL: the row matches none, because of a NULL or the predicate.
    pub bytes: BinaryArray,
}

impl EncodedKeyValues {
    /// Each value once, without those that `is_wanted` rejects.
    pub fn distinct(
        &self,
        mut is_wanted: impl FnMut(usize, &[u8]) -> bool,
    ) -> Result<EncodedKeyValues> {
        let mut seen = HashSet::new();
        let rows = self
            .bytes
            .iter()
            .inspect(|_| watchdog::safepoint())
            .enumerate()
            .filter(|(row, value)| value.is_some_and(|v| is_wanted(*row, v) && seen.insert(v)));
        let rows = UInt32Array::from_iter_values(rows.map(|(row, _)| row as u32));
        let columns = self
            .columns
            .iter()
            .map(|column| take(column, &rows, None))
            .collect::<Result<_, _>>()?;
        Ok(EncodedKeyValues { columns, bytes: take(&self.bytes, &rows, None)?.as_binary().clone() })
    }

    /// Several sets of one key, one after the other.
    pub fn concat(all: &[&EncodedKeyValues]) -> Result<EncodedKeyValues> {
        let joined = |of: &dyn Fn(&EncodedKeyValues) -> &dyn Array| {
            arrow::compute::concat(&all.iter().map(|values| of(values)).collect::<Vec<_>>())
        };
        let columns = (0..all[0].columns.len())
            .map(|part| joined(&|values| &values.columns[part]))
            .collect::<Result<_, _>>()?;
        Ok(EncodedKeyValues {
            columns,
            bytes: joined(&|values| &values.bytes)?.as_binary().clone(),
        })
    }

    /// The columns as a batch.
    pub fn rows(&self) -> Result<RecordBatch> {
        positional(self.columns.clone(), self.bytes.len())
    }

    /// Approximate, with what looking them up takes.
    pub fn memory_bytes(&self) -> usize {
        2 * self.bytes.value_data().len() + 32 * self.bytes.len()
    }

    /// The values that can match.
    pub fn set(&self) -> HashSet<&[u8]> {
        self.bytes.iter().flatten().inspect(|_| watchdog::safepoint()).collect()
    }
}

/// Evaluates a stored expression over rows with all columns.
pub(super) fn evaluate(expr: &RowExpr, rows: &RecordBatch) -> Result<ArrayRef> {
    CompiledExpr::compile(&expr.expr.bytes, rows.schema_ref())?.evaluate_strict(rows)
}

impl KeySpec {
    /// Some columns, in any order.
    pub fn of_columns(table: ObjectId, columns: &[usize]) -> Self {
        let mut sorted = columns.to_vec();
        sorted.sort_unstable();
        let order =
            columns.iter().map(|column| sorted.partition_point(|other| other < column)).collect();
        let (id, parts) =
            (format!("{sorted:?}").into_bytes(), sorted.into_iter().map(KeyPart::Column).collect());
        KeySpec { table, id, parts, order, predicate: None, are_nulls_equal: false, index: None }
    }

    /// The keys of an index.
    pub fn of_index(id: ObjectId, index: &IndexDef) -> Self {
        let are_nulls_equal = index.details.are_nulls_equal;
        if index.is_covering() {
            return KeySpec { are_nulls_equal, ..KeySpec::of_columns(index.table, &index.columns) };
        }
        let parts: Vec<KeyPart> = index.keys().into_iter().map(|key| key.value).collect();
        let (order, predicate) = ((0..parts.len()).collect(), index.details.predicate.clone());
        KeySpec {
            table: index.table,
            id: format!("({id})").into_bytes(),
            parts,
            order,
            predicate,
            are_nulls_equal,
            index: Some(id),
        }
    }

    /// Identifies this key's secondary map in a transaction's write set.
    pub(super) fn map_name(&self) -> Vec<u8> {
        [&self.id[..], &[u8::from(self.are_nulls_equal)]].concat()
    }

    /// The values of rows with all stored columns.
    pub fn values(&self, rows: &RecordBatch) -> Result<EncodedKeyValues> {
        watchdog::safepoint();
        let passes =
            self.predicate.as_ref().map(|predicate| evaluate(predicate, rows)).transpose()?;
        let passes = passes.as_ref().map(|passes| passes.as_boolean());
        let part = |part: &KeyPart| match (part, passes) {
            (KeyPart::Column(column), _) => Ok(rows.column(*column).clone()),
            (KeyPart::Expression(expr), None) => evaluate(expr, rows),
            // The predicate may guard it against an error.
            (KeyPart::Expression(expr), Some(passes)) => {
                let mut next = 0..;
                let places: UInt32Array = passes
                    .iter()
                    .map(|passes| passes.filter(|passes| *passes).and_then(|_| next.next()))
                    .collect();
                Ok(take(&evaluate(expr, &filter_record_batch(rows, passes)?)?, &places, None)?)
            }
        };
        self.encoded(self.parts.iter().map(part).collect::<Result<_>>()?, passes)
    }

    /// Values that are given in the declared order.
    pub fn given(&self, declared: &[ArrayRef]) -> Result<EncodedKeyValues> {
        let mut columns = declared.to_vec();
        self.order.iter().zip(declared).for_each(|(part, column)| columns[*part] = column.clone());
        self.encoded(columns, None)
    }

    /// The columns of values in the declared order.
    pub fn declared(&self, values: &EncodedKeyValues) -> Vec<ArrayRef> {
        self.order.iter().map(|part| values.columns[*part].clone()).collect()
    }

    fn encoded(
        &self,
        columns: Vec<ArrayRef>,
        passes: Option<&BooleanArray>,
    ) -> Result<EncodedKeyValues> {
        let codec = KeyCodec::new(
            columns.iter().map(|column| KeyField::canonical(column.data_type().clone())).collect(),
        )?;
        let bytes = codec.encode(&columns, columns.first().map_or(0, |column| column.len()))?;
        let can_match = |row: usize| {
            passes.is_none_or(|passes| passes.is_valid(row) && passes.value(row))
                && (self.are_nulls_equal || columns.iter().all(|column| column.is_valid(row)))
        };
        let bytes = (0..bytes.len()).map(|row| can_match(row).then(|| bytes.value(row))).collect();
        Ok(EncodedKeyValues { columns, bytes })
    }

    /// `(a, b)=(1, x)`.
    pub fn describe(&self, table: &Relation, values: &EncodedKeyValues, row: usize) -> String {
        let name = |part: &usize| match &self.parts[*part] {
            KeyPart::Column(column) => table.columns[*column].name.as_str(),
            KeyPart::Expression(expr) => &expr.sql,
        };
        format!(
            "({})=({})",
            self.order.iter().map(name).collect::<Vec<_>>().join(", "),
            row_text(&self.declared(values), row)
        )
    }

    /// The parts that the key of the table, or of an index, begins with; `None`: too few to find
    /// the vnode.
    fn prefix(&self, relation: ObjectId, desc: &TableDesc) -> Option<Vec<usize>> {
        if self.index == Some(relation) {
            return Some(self.order.clone());
        }
        let part = |column: usize| self.parts.iter().position(|part| part.column() == Some(column));
        let prefix: Vec<usize> = desc.key_columns().into_iter().map_while(part).collect();
        (prefix.len() >= desc.distribution.max(1)).then_some(prefix)
    }

    /// The rows with one of some distinct values, with all stored columns.
    pub async fn find(&self, point: &ReadPoint, wanted: &EncodedKeyValues) -> Result<RecordBatch> {
        self.matches(point, wanted).await?.next_part(usize::MAX).await
    }

    /// The same in parts.
    pub async fn matches(
        &self,
        point: &ReadPoint,
        wanted: &EncodedKeyValues,
    ) -> Result<MatchingRows> {
        let reader = RelationReader::new(point, self.table)?;
        let schema = reader.schema().clone();
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        let candidates = match self.candidates(point, &reader, wanted).await? {
            None => reader.scan(vec![(Unbounded, Unbounded)], all, None)?,
            Some(keys) => {
                let state = (reader, all, keys.into_iter());
                Box::pin(futures::stream::try_unfold(state, |(reader, all, mut keys)| async move {
                    if keys.len() == 0 {
                        return Ok(None);
                    }
                    let next = BinaryArray::from_iter_values(keys.by_ref().take(KEYS_PER_READ));
                    Ok(Some((reader.get(&next, &all).await?.1, (reader, all, keys))))
                }))
            }
        };
        Ok(MatchingRows {
            spec: self.clone(),
            wanted: wanted.clone(),
            schema,
            candidates: candidates.fuse(),
        })
    }

    /// Table keys that include those of the matching rows; `None`: the table has to be scanned.
    async fn candidates(
        &self,
        point: &ReadPoint,
        table: &RelationReader,
        wanted: &EncodedKeyValues,
    ) -> Result<Option<BTreeSet<Vec<u8>>>> {
        let mut keys = BTreeSet::new();
        if wanted.bytes.is_empty() {
            return Ok(Some(keys));
        }
        let encode = |desc: &TableDesc, prefix: &[usize]| {
            let columns: Vec<ArrayRef> =
                prefix.iter().map(|part| wanted.columns[*part].clone()).collect();
            desc.key_codec()?.encode(&columns, wanted.bytes.len())
        };
        if let Some(whole) = self
            .prefix(self.table, table.desc())
            .filter(|prefix| prefix.len() == table.desc().key.len())
        {
            return Ok(Some(
                encode(table.desc(), &whole)?
                    .iter()
                    .flatten()
                    .inspect(|_| watchdog::safepoint())
                    .map(<[u8]>::to_vec)
                    .collect(),
            ));
        }
        let catalog = point.catalog();
        let indexes = catalog
            .indexes(self.table)
            .map(|index| index.id)
            .chain(self.index)
            .filter(|index| point.is_index_current(*index, self.table));
        let paths = indexes.filter_map(|index| {
            let reader = RelationReader::new(point, index).ok()?;
            Some((self.prefix(index, reader.desc())?, reader))
        });
        let Some((prefix, index)) = paths
            .max_by_key(|(prefix, _)| prefix.len())
            .filter(|_| wanted.bytes.len() <= MAX_PROBES)
        else {
            return Ok(None);
        };
        let prefixes = encode(index.desc(), &prefix)?;
        let ranges = prefixes
            .iter()
            .flatten()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|prefix| prefix_range(prefix.to_vec()));
        let (own, width) = (table.desc().key_columns(), self.parts.len());
        let columns = if self.index == Some(index.relation().id) {
            (width..width + own.len()).collect()
        } else {
            own
        };
        let mut batches = index.scan(ranges.collect(), columns, None)?;
        while let Some(rows) = batches.try_next().await? {
            keys.extend(
                table
                    .desc()
                    .key_codec()?
                    .encode(rows.columns(), rows.num_rows())?
                    .iter()
                    .flatten()
                    .map(<[u8]>::to_vec),
            );
            if keys.len() > MAX_CANDIDATES {
                return Ok(None);
            }
        }
        if let Some(changes) = point.changes().of(self.table) {
            let mut changes = changes.clone();
            super::changes::TableWriteSet::fit(&mut changes, table.relation())?;
            keys.extend(changes.candidates(self, &wanted.bytes)?);
            if let Some(spilled) = &changes.spilled {
                let Some(more) = Box::pin(spilled.candidates(self, &wanted.bytes)).await? else {
                    return Ok(None);
                };
                keys.extend(more);
            }
        }
        Ok(Some(keys))
    }

    /// The values that occur more than once in the stored rows of an index, batch by batch. They
    /// are neighbours there.
    pub fn repeated_in(
        &self,
        point: &ReadPoint,
        index: ObjectId,
    ) -> Result<BoxStream<'_, Result<EncodedKeyValues>>> {
        let columns = if self.index.is_some() {
            self.order.clone()
        } else {
            self.parts.iter().filter_map(KeyPart::column).collect()
        };
        let (batches, mut last) = (
            RelationReader::new(point, index)?.scan(vec![(Unbounded, Unbounded)], columns, None)?,
            Vec::new(),
        );
        Ok(Box::pin(batches.map(move |rows| {
            let repeats = |_, value: &[u8]| std::mem::replace(&mut last, value.to_vec()) == value;
            self.encoded(rows?.columns().to_vec(), None)?.distinct(repeats)
        })))
    }
}

/// See [`KeySpec::matches`].
pub struct MatchingRows {
    spec: KeySpec,
    wanted: EncodedKeyValues,
    schema: arrow::datatypes::SchemaRef,
    candidates: futures::stream::Fuse<BoxStream<'static, Result<RecordBatch>>>,
}

impl MatchingRows {
    /// The next rows, until they exceed a size. Empty only at the end.
    pub async fn next_part(&mut self, max_bytes: usize) -> Result<RecordBatch> {
        let set = self.wanted.set();
        let mut found = Vec::new();
        let mut bytes = 0;
        while bytes <= max_bytes
            && let Some(rows) = self.candidates.try_next().await?
        {
            let matches = self
                .spec
                .values(&rows)?
                .bytes
                .iter()
                .map(|value| Some(value.is_some_and(|value| set.contains(value))))
                .collect();
            let rows = filter_record_batch(&rows, &matches)?;
            if rows.num_rows() > 0 {
                bytes += super::spilled::working_bytes(&rows);
                found.push(rows);
            }
        }
        let found = concat_batches(&self.schema, &found)?;
        positional(found.columns().to_vec(), found.num_rows())
    }

    /// Whether more rows may follow.
    pub fn has_more(&self) -> bool {
        !self.candidates.is_done()
    }
}

/// The table keys of rows with all stored columns.
pub fn table_keys(point: &ReadPoint, table: ObjectId, rows: &RecordBatch) -> Result<BinaryArray> {
    keys_of(&point.relation(table)?.1, rows)
}

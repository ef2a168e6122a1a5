//! The part of a table's write set that is in temporary files.

use super::changes::{row_id_column, weighted};
use super::keys::KeySpec;
use super::rows::positional;
use super::sorter::RowSorter;
use arrow::array::{Array, AsArray, BinaryArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, not};
use arrow::datatypes::Int64Type;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{Relation, TableWrite};
use eddyline_store::SpilledRows;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Result};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::collections::HashMap;
use std::sync::Arc;

/// What encoding, hashing and sorting a row's key takes.
const ROW_OVERHEAD_BYTES: usize = 48;
/// Values of one lookup, and the blocks that their rows may fill.
const LOOKUP_SIZE: usize = 1024;

/// The size by which rows are cut into parts.
pub fn working_bytes(rows: &RecordBatch) -> usize {
    slice_bytes(rows) + rows.num_rows() * ROW_OVERHEAD_BYTES
}

/// Spilled rows and tombstones with all stored columns.
#[derive(Clone)]
pub struct SpilledChanges {
    pub(crate) rows: SpilledRows,
    row_id: Option<usize>,
    /// For each [`KeySpec`] that was looked up: the table keys by value, of the rows up to an
    /// epoch. Shared with savepoints.
    secondary: Arc<tokio::sync::Mutex<HashMap<Vec<u8>, (Epoch, RowSorter)>>>,
}

impl std::fmt::Debug for SpilledChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.rows.fmt(f)
    }
}

impl SpilledChanges {
    pub(super) fn new(relation: &Relation, rows: SpilledRows) -> Self {
        SpilledChanges { rows, row_id: row_id_column(relation), secondary: Arc::default() }
    }

    /// The table keys of rows that may have some distinct values; `None`: too many.
    pub(super) async fn candidates(
        &self,
        spec: &KeySpec,
        values: &BinaryArray,
    ) -> Result<Option<Vec<Vec<u8>>>> {
        let mut all = self.secondary.lock().await;
        // An index is built anew after an interruption, and after a rollback, which may uncover
        // rows that it has not seen.
        let known = all.remove(&spec.map_name()).filter(|(epoch, _)| self.rows.includes(*epoch));
        let (entered, mut index) =
            known.unwrap_or_else(|| (Epoch::ZERO, RowSorter::new(self.rows.store())));
        let mut new = self.rows.read_since(entered);
        while let Some(TableWrite { keys, rows, tombstones, .. }) = new.try_next().await? {
            let is_live =
                not(&tombstones.unwrap_or_else(|| BooleanBuffer::new_unset(keys.len()).into()))?;
            let keys =
                filter_record_batch(&positional(vec![Arc::new(keys)], rows.num_rows())?, &is_live)?;
            index.add(&spec.values(&filter_record_batch(&rows, &is_live)?)?.bytes, &keys).await?;
        }
        index.flush().await?;
        let (_, index) = all.entry(spec.map_name()).or_insert((self.rows.epoch(), index));
        let mut keys = Vec::new();
        let Some(index) = &index.spilled else { return Ok(Some(keys)) };
        let values = eddyline_types::key::sorted(values)?.0;
        for at in (0..values.len()).step_by(LOOKUP_SIZE) {
            let Some(found) = index
                .get_prefixes(&values.slice(at, LOOKUP_SIZE.min(values.len() - at)), LOOKUP_SIZE)
                .await?
            else {
                return Ok(None);
            };
            keys.extend(found.column(0).as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
        }
        Ok(Some(keys))
    }

    /// The changes in key order, for `DmlSink::write`.
    pub fn into_parts(self, part_bytes: usize) -> BoxStream<'static, Result<DmlChanges>> {
        let row_id = self.row_id;
        let batches = futures::StreamExt::fuse(self.rows.read_since(Epoch::ZERO));
        Box::pin(futures::stream::try_unfold(batches, move |mut batches| async move {
            let mut part = DmlChanges::default();
            let mut bytes = 0;
            while bytes < part_bytes
                && let Some(batch) = batches.try_next().await?
            {
                bytes += working_bytes(&batch.rows);
                append(&mut part, batch.rows, batch.tombstones, row_id)?;
            }
            Ok((bytes > 0).then_some((part, batches)))
        }))
    }
}

/// Adds rows with all stored columns to a write. Those with temporary row IDs become inserts.
pub fn append(
    part: &mut DmlChanges,
    rows: RecordBatch,
    tombstones: Option<BooleanArray>,
    row_id: Option<usize>,
) -> Result<()> {
    let is_gone = tombstones
        .map_or_else(|| BooleanBuffer::new_unset(rows.num_rows()), |bits| bits.values().clone());
    let chosen = |rows: &RecordBatch, mask: BooleanBuffer, weight| {
        weighted(&filter_record_batch(rows, &BooleanArray::from(mask))?, weight)
    };
    let Some(row_id) = row_id else {
        part.inserts.extend(chosen(&rows, !&is_gone, 1)?);
        part.changes.extend(chosen(&rows, is_gone, -1)?);
        return Ok(());
    };
    let mut without_id = rows.clone();
    let is_stored: BooleanBuffer = without_id
        .remove_column(row_id)
        .as_primitive::<Int64Type>()
        .values()
        .iter()
        .map(|id| *id >= 0)
        .collect();
    part.inserts.extend(chosen(&without_id, &!&is_stored & &!&is_gone, 1)?);
    part.changes.extend(chosen(&rows, &is_stored & &is_gone, -1)?);
    part.changes.extend(chosen(&rows, &is_stored & &!&is_gone, 1)?);
    Ok(())
}

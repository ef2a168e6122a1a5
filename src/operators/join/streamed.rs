//! Reconstructs the streamed input of an index join as of the start of an epoch, from another job's
//! table as of its end.
//!
//! A backfill emits in key order, so each vnode was streamed up to the greatest key seen. The
//! epoch's changes are then undone.

use crate::state::consolidation::ConsolidatedChunk;
use crate::state::write::StateTable;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Int32Array, RecordBatch, UInt32Array,
};
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::chunk::take_rows;
use eddyline_types::{Chunk, Error, Result, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Tracks which rows of a shared table the join has received.
pub struct StreamedTable {
    /// Gives streamed rows their keys in the table.
    keys: StateTable,
    progress: TableDesc,
    /// The greatest key seen of each vnode.
    positions: BTreeMap<u16, Vec<u8>>,
    unsaved: BTreeSet<u16>,
    changes: Vec<Chunk>,
    /// The consolidated changes, while the barrier is processed.
    net: Option<ConsolidatedChunk>,
}

fn vnode_of(key: &[u8]) -> u16 {
    key.first_chunk().map_or(0, |vnode| u16::from_be_bytes(*vnode))
}

impl StreamedTable {
    /// For a stream of these `columns` of the table.
    pub fn new(
        table: &TableDesc,
        columns: &[usize],
        schema: &SchemaRef,
        progress: TableDesc,
    ) -> Result<Self> {
        let place = |key: &KeyColumn| {
            Some(KeyColumn { column: columns.iter().position(|at| *at == key.column)?, ..*key })
        };
        let key = table
            .key
            .iter()
            .map(place)
            .collect::<Option<_>>()
            .ok_or_else(|| Error::internal("an index is streamed without its key"))?;
        let keys = StateTable::new(TableDesc {
            schema: crate::row_errors::nullable(schema),
            key,
            ..table.clone()
        })?;
        Ok(StreamedTable {
            keys,
            progress,
            positions: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            changes: Vec::new(),
            net: None,
        })
    }

    pub fn progress_table(&self) -> TableId {
        self.progress.id
    }

    pub fn load(&mut self, progress: &RecordBatch) {
        self.positions.extend(
            progress
                .column(1)
                .as_binary::<i32>()
                .iter()
                .flatten()
                .map(|key| (vnode_of(key), key.to_vec())),
        );
    }

    fn is_streamed(&self, key: &[u8]) -> bool {
        self.positions.get(&vnode_of(key)).is_some_and(|position| key <= position.as_slice())
    }

    pub fn push(&mut self, chunk: Chunk) -> Result<()> {
        for key in self.keys.keys(chunk.batch().columns(), chunk.num_rows())?.iter().flatten() {
            if !self.is_streamed(key) {
                key.clone_into(self.positions.entry(vnode_of(key)).or_default());
                self.unsaved.insert(vnode_of(key));
            }
        }
        self.changes.push(chunk);
        Ok(())
    }

    /// The rows that the epoch has retracted. To be called before [`StreamedTable::unchanged`].
    pub fn retracted(&mut self) -> Result<RecordBatch> {
        let net = self.net.insert(ConsolidatedChunk::of(
            &self.keys,
            &self.keys.desc.schema,
            std::mem::take(&mut self.changes),
        )?);
        let rows = UInt32Array::from_iter_values(
            net.order.iter().filter(|left| left.weight < 0).map(|left| left.row),
        );
        take_rows(net.rows.batch(), &rows)
    }

    /// Those rows of the table that were streamed before the epoch.
    pub fn unchanged(&self, found: &RecordBatch) -> Result<RecordBatch> {
        let is_changed = |key: &[u8]| {
            self.net.as_ref().is_some_and(|net| {
                net.order
                    .binary_search_by(|left| net.keys.value(left.row as usize).cmp(key))
                    .is_ok()
            })
        };
        let keys = self.keys.keys(found.columns(), found.num_rows())?;
        let is_old: BooleanArray = keys
            .iter()
            .map(|key| key.map(|key| self.is_streamed(key) && !is_changed(key)))
            .collect();
        Ok(filter_record_batch(found, &is_old)?)
    }

    /// Ends the epoch. A checkpoint stores each position under its own vnode, so that a shard with
    /// other vnodes finds it.
    pub fn close(&mut self, is_checkpoint: bool) -> Result<Option<TableWrite>> {
        (self.changes, self.net) = (Vec::new(), None);
        if !is_checkpoint || self.unsaved.is_empty() {
            return Ok(None);
        }
        let vnodes = std::mem::take(&mut self.unsaved);
        let column: ArrayRef =
            Arc::new(Int32Array::from_iter_values(vnodes.iter().map(|vnode| i32::from(*vnode))));
        let plain = self
            .progress
            .key_codec()?
            .codec()
            .encode(std::slice::from_ref(&column), column.len())?;
        let keys = BinaryArray::from_iter_values(
            vnodes
                .iter()
                .enumerate()
                .map(|(at, vnode)| [&vnode.to_be_bytes(), plain.value(at)].concat()),
        );
        let positions =
            BinaryArray::from_iter_values(vnodes.iter().map(|vnode| &self.positions[vnode]));
        let rows =
            RecordBatch::try_new(self.progress.schema.clone(), vec![column, Arc::new(positions)])?;
        Ok(Some(TableWrite { table: self.progress.id, keys, rows, tombstones: None }))
    }

    pub fn memory_bytes(&self) -> usize {
        self.changes.iter().map(Chunk::size_bytes).sum()
    }
}

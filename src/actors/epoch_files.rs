//! The temporary files of a shard whose epoch is [larger than memory](eddyline_operators::spilling).
//!
//! Its input is sorted in them. The state that its parts write overlays the tables for the shard
//! alone, and enters the shared buffer as one write when the epoch is closed.

use arrow::array::{BinaryArray, RecordBatch};
use arrow::datatypes::Schema;
use eddyline_operators::StateRows;
use eddyline_operators::spilling::SpilledInput;
use eddyline_protocol::TableWrite;
use eddyline_store::{KeyedRows, SpilledRows, Store, StoreSnapshot};
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each entry is taken out while it is being used.
#[derive(Default)]
pub struct EpochFiles {
    inputs: Mutex<BTreeMap<SpilledInput, SpilledRows>>,
    readers: Mutex<BTreeMap<SpilledInput, BoxStream<'static, Result<TableWrite>>>>,
    overlays: Mutex<BTreeMap<TableId, SpilledRows>>,
}

impl EpochFiles {
    pub async fn add_input(
        &self,
        store: &Store,
        input: SpilledInput,
        rows: Vec<(BinaryArray, RecordBatch)>,
    ) -> Result<()> {
        let Some(schema) = rows.first().map(|(_, rows)| rows.schema()) else { return Ok(()) };
        store.check_spill_room()?;
        let known = self.inputs.lock().remove(&input);
        let mut file = known.unwrap_or_else(|| SpilledRows::new(store, None, schema));
        let rows =
            rows.into_iter().map(|(keys, rows)| KeyedRows { keys, rows, are_tombstones: false });
        file.add(rows.collect()).await?;
        self.inputs.lock().insert(input, file);
        Ok(())
    }

    /// `ahead` moves the merge of the runs to other threads.
    pub async fn read_input(
        &self,
        input: SpilledInput,
        ahead: impl FnOnce(
            BoxStream<'static, Result<TableWrite>>,
        ) -> BoxStream<'static, Result<TableWrite>>,
    ) -> Result<StateRows> {
        let open = || Some(ahead(self.inputs.lock().remove(&input)?.read_since(Epoch::ZERO)));
        let reader = self.readers.lock().remove(&input).or_else(open);
        let mut reader = reader.ok_or_else(|| Error::internal("an input has not spilled"))?;
        let Some(TableWrite { table, keys, rows, .. }) = reader.try_next().await? else {
            let rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
            return Ok(StateRows { table: TableId(u32::MAX), rows, keys: None, last: true });
        };
        self.readers.lock().insert(input, reader);
        Ok(StateRows { table, rows, keys: Some(keys), last: false })
    }

    pub async fn add_state(&self, store: &Store, writes: Vec<TableWrite>) -> Result<()> {
        let mut by_table: BTreeMap<TableId, Vec<TableWrite>> = BTreeMap::new();
        writes.into_iter().for_each(|write| by_table.entry(write.table).or_default().push(write));
        for (table, writes) in by_table {
            store.check_spill_room()?;
            let known = self.overlays.lock().remove(&table);
            let new = || SpilledRows::new(store, Some(table), writes[0].rows.schema());
            let mut overlay = known.unwrap_or_else(new);
            overlay.add_writes(writes).await?;
            self.overlays.lock().insert(table, overlay);
        }
        Ok(())
    }

    pub fn has_state(&self) -> bool {
        !self.overlays.lock().is_empty()
    }

    /// A snapshot for the shard's reads of one table.
    pub fn snapshot(&self, store: &Store, table: TableId) -> StoreSnapshot {
        let mut snapshot = store.snapshot();
        if let Some(overlay) = self.overlays.lock().get(&table) {
            snapshot.set_overlay(overlay.clone());
        }
        snapshot
    }

    /// Writes the tables that have an overlay, and returns the last writes of the others.
    pub async fn publish(
        &self,
        epoch: Epoch,
        mut writes: Vec<TableWrite>,
    ) -> Result<Vec<TableWrite>> {
        let overlays = std::mem::take(&mut *self.overlays.lock());
        for (table, mut overlay) in overlays {
            let last = Vec::from_iter(writes.extract_if(.., |write| write.table == table));
            overlay.add_writes(last).await?;
            overlay.publish(epoch).await?;
        }
        Ok(writes)
    }
}

//! Refuses a statement in which two steps change one row. PostgreSQL applies one of the changes,
//! without saying which.

use arrow::array::{AsArray, BinaryArray, RecordBatch, UInt32Array};
use arrow::datatypes::UInt32Type;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::ReadPoint;
use eddyline_serving::write::keys::table_keys;
use eddyline_serving::write::rows::positional;
use eddyline_serving::write::sorter::{RowSorter, SortedRows};
use eddyline_store::Store;
use eddyline_types::{Error, ObjectId, Result};
use futures::TryStreamExt;
use std::collections::HashMap;
use std::sync::Arc;

fn changed_twice() -> Error {
    Error::unsupported("changing a row twice in one statement is not supported")
}

/// For changes that are all in memory.
pub(super) fn check_disjoint(point: &ReadPoint, changes: &[(ObjectId, DmlChanges)]) -> Result<()> {
    let mut changed_by: HashMap<(ObjectId, Vec<u8>), usize> = HashMap::new();
    for (step, (table, change)) in changes.iter().enumerate() {
        for chunk in &change.changes {
            for key in table_keys(point, *table, chunk.batch())?.iter().flatten() {
                if *changed_by.entry((*table, key.to_vec())).or_insert(step) != step {
                    return Err(changed_twice());
                }
            }
        }
    }
    Ok(())
}

/// The same for any number of changes: their keys, each with its step.
pub(super) struct StepKeys {
    sorter: RowSorter,
    /// The current one; `None`: no other step changes rows of its table.
    pub step: Option<u32>,
}

impl StepKeys {
    pub fn new(store: &Store) -> Self {
        StepKeys { sorter: RowSorter::new(store), step: None }
    }

    pub async fn add(
        &mut self,
        point: &ReadPoint,
        table: ObjectId,
        changes: &DmlChanges,
    ) -> Result<()> {
        let Some(step) = self.step else { return Ok(()) };
        for chunk in &changes.changes {
            let keys = table_keys(point, table, chunk.batch())?;
            let keys = keys.iter().flatten().map(|key| [&table.0.to_be_bytes()[..], key].concat());
            let steps = Arc::new(UInt32Array::from_value(step, chunk.num_rows()));
            let steps: RecordBatch = positional(vec![steps], chunk.num_rows())?;
            self.sorter.add(&BinaryArray::from_iter_values(Vec::from_iter(keys)), &steps).await?;
        }
        Ok(())
    }

    pub async fn check_disjoint(mut self) -> Result<()> {
        let mut sorted = self.sorter.sorted().await?;
        let (mut last_key, mut last_step) = (Vec::new(), 0);
        while let Some(SortedRows { keys, rows, .. }) = sorted.try_next().await? {
            let steps = rows.column(0).as_primitive::<UInt32Type>().values();
            for (key, step) in keys.iter().flatten().zip(steps) {
                if key == last_key && *step != last_step {
                    return Err(changed_twice());
                }
                key.clone_into(&mut last_key);
                last_step = *step;
            }
        }
        Ok(())
    }
}

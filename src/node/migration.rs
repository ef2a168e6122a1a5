//! Migrates what release 7d7718c stored, before anything runs.
//!
//! The SQL front end says what the catalog becomes. State tables whose columns change are rewritten
//! into new files here, and one Raft command switches catalog and files together. After a crash the
//! migration starts again from the unchanged state.

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::{
    CastOptions, cast_with_options, concat_batches, sort_to_indices, take, take_record_batch,
};
use arrow::datatypes::FieldRef;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::{SstInfo, TableDesc, TableWrite};
use eddyline_raft_meta::MetaHandle;
use eddyline_store::{ScanOptions, Store, StoreConfig};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Result};
use futures::TryStreamExt;
use std::sync::Arc;

/// Bytes of rows that are sorted and written at once.
const RUN_BYTES: usize = 64 << 20;

/// Does nothing unless that release wrote the state.
pub(super) async fn migrate(meta: &MetaHandle, objects: &ObjectStorage) -> Result<()> {
    let Some(mut state) = meta.unmigrated() else { return Ok(()) };
    tracing::warn!("migrating the data of release 7d7718c");
    let catalog = eddyline_session::migrated_catalog(&state.catalog);
    let source = Store::open(
        objects.clone(),
        StoreConfig { block_cache_bytes: 0, ..StoreConfig::default() },
        meta.version(),
    )
    .await?;
    for new in catalog.jobs.values().flat_map(|job| &job.graph.tables) {
        let Some(old) = state.catalog.table(new.id).filter(|old| old.schema != new.schema) else {
            continue;
        };
        let files = rewrite(&source, objects, old, new)
            .await
            .map_err(|e| e.context(format_args!("cannot migrate \"{}\"", old.name)))?;
        state.version.replace_rows(new.id, files);
    }
    state.catalog = catalog;
    meta.migrate(state).await
}

async fn rewrite(
    source: &Store,
    objects: &ObjectStorage,
    old: &TableDesc,
    new: &TableDesc,
) -> Result<Vec<SstInfo>> {
    source.register(old);
    let epoch = source.snapshot().committed(old.id);
    let mut rows = source.snapshot().scan(old.id, epoch, ScanOptions::default());
    let mut files = Vec::new();
    let mut has_more = true;
    while has_more {
        let (mut run, mut bytes) = (Vec::new(), 0);
        while has_more && bytes < RUN_BYTES {
            let batch = rows.try_next().await?.map(|batch| converted(&batch, new)).transpose()?;
            has_more = batch.is_some();
            bytes += batch.as_ref().map_or(0, slice_bytes);
            run.extend(batch);
        }
        if !run.is_empty() {
            files
                .extend(write_run(objects, new, epoch, &concat_batches(&new.schema, &run)?).await?);
        }
    }
    Ok(files)
}

/// Rows with a table's new columns. The only added column is a counter of float sums, which starts
/// at zero.
fn converted(rows: &RecordBatch, table: &TableDesc) -> Result<RecordBatch> {
    let mut old = rows.schema_ref().fields().iter().zip(rows.columns()).peekable();
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let column = |field: &FieldRef| match old.next_if(|(before, _)| before.name() == field.name()) {
        Some((_, column)) => cast_with_options(column, field.data_type(), &strict),
        None => Ok(Arc::new(Int64Array::from(vec![0; rows.num_rows()])) as ArrayRef),
    };
    let columns = table.schema.fields().iter().map(column).collect::<Result<_, _>>()?;
    Ok(RecordBatch::try_new(table.schema.clone(), columns)?)
}

/// Keys are encoded again, because the type of a key column may have changed.
async fn write_run(
    objects: &ObjectStorage,
    table: &TableDesc,
    epoch: Epoch,
    rows: &RecordBatch,
) -> Result<Vec<SstInfo>> {
    let keys = table
        .key_codec()?
        .encode(rows.project(&table.key_columns())?.columns(), rows.num_rows())?;
    let order = sort_to_indices(&keys, None, None)?;
    let (keys, rows) =
        (take(&keys, &order, None)?.as_binary().clone(), take_record_batch(rows, &order)?);
    let scratch = Store::open(objects.clone(), StoreConfig::default(), Arc::default()).await?;
    scratch.register(table);
    scratch.write(epoch, TableWrite { table: table.id, keys, rows, tombstones: None })?;
    Ok(scratch.upload(&[table.id], epoch).await?.added.into_iter().map(|(_, file)| file).collect())
}

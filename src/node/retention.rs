//! What compactions keep and what not: error records have an end, and changes that somebody follows stay for a while.

use arrow::array::{ArrayRef, Int64Array};
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_raft_meta::Meta;
use eddyline_store::Store;
use eddyline_types::{Epoch, Result, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks.
const TICK: Duration = Duration::from_secs(60);

/// Keeps the changes that somebody follows. The store asks each time: a copy could be older than the version that it compacts.
pub(crate) fn keep_changes(store: &Store, meta: &Meta) {
    let catalog = meta.weak_catalog();
    store.keep_changes(move || catalog().map(|catalog| catalog.kept_changes(clock::unix_millis())).unwrap_or_default());
}

/// Runs until it is dropped, where compactions are.
pub(crate) async fn limit_errors(store: Store, meta: Meta, retention: Duration) {
    loop {
        let oldest = Epoch::from_millis(clock::unix_millis().saturating_sub(retention.as_millis() as u64));
        match first_keys(&meta.catalog(), oldest) {
            Ok(keys) => store.forget_rows_below(keys),
            Err(error) => tracing::warn!(%error, "old error records are kept"),
        }
        clock::sleep(TICK).await;
    }
}

/// The first key of each job's error records that stays: they are in the order of their epochs.
fn first_keys(catalog: &Catalog, oldest: Epoch) -> Result<BTreeMap<TableId, Vec<u8>>> {
    let epoch: ArrayRef = Arc::new(Int64Array::from(vec![oldest.0 as i64]));
    let tables = catalog.jobs.values().filter_map(|job| job.graph.table(job.graph.errors_table));
    tables.map(|table| Ok((table.id, table.key_codec()?.encode(std::slice::from_ref(&epoch), 1)?.value(0).to_vec()))).collect()
}

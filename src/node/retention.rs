//! Retention rules for compaction: error records expire, and changes are retained for change feeds.

use arrow::array::{ArrayRef, Int64Array};
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_raft_meta::MetaHandle;
use eddyline_store::Store;
use eddyline_types::{Epoch, Result, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between updates of the error retention bound.
const TICK: Duration = Duration::from_secs(60);

/// Retains changes for change feeds. The store calls back each time, because a cached result could
/// be older than the version that it compacts.
pub(crate) fn keep_changes(store: &Store, meta: &MetaHandle) {
    let catalog = meta.weak_catalog();
    store.keep_changes(move || {
        catalog().map(|catalog| catalog.kept_changes(clock::unix_millis())).unwrap_or_default()
    });
}

/// Expires error records and the tables of replaced relations until the future is dropped. Runs on
/// compactors.
pub(crate) async fn limit_errors(store: Store, meta: MetaHandle, retention: Duration) {
    loop {
        let oldest = meta
            .catalog()
            .epoch_at(clock::unix_millis().saturating_sub(retention.as_millis() as u64));
        match first_keys(&meta.catalog(), oldest) {
            Ok(keys) => store.forget_rows_below(keys),
            Err(error) => tracing::warn!(%error, "could not expire old error records"),
        }
        let now_ms = clock::unix_millis();
        if !meta.catalog().expired_predecessors(now_ms).is_empty()
            && let Err(error) = meta.change_catalog(CatalogChange::ExpirePredecessors(now_ms)).await
        {
            tracing::warn!(%error, "could not free the tables of replaced relations");
        }
        clock::sleep(TICK).await;
    }
}

/// The first retained key of each job's errors table, which is ordered by epoch.
fn first_keys(catalog: &Catalog, oldest: Epoch) -> Result<BTreeMap<TableId, Vec<u8>>> {
    let epoch: ArrayRef = Arc::new(Int64Array::from(vec![oldest.0 as i64]));
    let tables = catalog.jobs.values().filter_map(|job| job.graph.table(job.graph.errors_table));
    tables
        .map(|table| {
            Ok((
                table.id,
                table.key_codec()?.encode(std::slice::from_ref(&epoch), 1)?.value(0).to_vec(),
            ))
        })
        .collect()
}

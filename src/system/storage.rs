//! The tables of `eddy_catalog` about the state store: files, compactions, requests and backups.

use super::eddy_rows::{BackupsRow, CompactionsRow, ObjectStoreRow, SstFilesRow};
use super::row::TimestampValue;
use super::table::LazyTable;
use super::{SystemState, SystemTableContext};
use datafusion::catalog::TableProvider;
use eddyline_types::Result;
use std::sync::Arc;

pub(super) fn sst_files(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let version = ctx.system.version();
        for (level, files) in version.levels.iter().enumerate() {
            for file in files {
                let tables: Vec<String> = file.tables.iter().map(|t| t.table.to_string()).collect();
                rows.push(SstFilesRow {
                    object: file.object.clone(),
                    level: level as i32,
                    size_bytes: file.size_bytes,
                    rows: file.rows,
                    tombstones: file.tombstones,
                    tables: tables.join(", "),
                    first_epoch: file.epochs.0.0,
                    last_epoch: file.epochs.1.0,
                });
            }
        }
    })
}

pub(super) async fn compactions(system: Arc<dyn SystemState>) -> Result<Vec<CompactionsRow>> {
    let mut rows = Vec::new();
    for (node, stats) in system.store_stats().await {
        for c in stats.compactions {
            rows.push(CompactionsRow {
                finished_at: TimestampValue::of_millis(c.finished_ms),
                duration_ms: c.duration.as_millis() as u64,
                level: c.level as i32,
                input_files: c.input.files,
                output_files: c.output.files,
                input_bytes: c.input.bytes,
                output_bytes: c.output.bytes,
                node: node.0.into(),
            });
        }
    }
    Ok(rows)
}

pub(super) async fn object_store(system: Arc<dyn SystemState>) -> Result<Vec<ObjectStoreRow>> {
    let mut rows = Vec::new();
    let hit_rate =
        |hits: u64, misses: u64| (hits + misses > 0).then(|| hits as f64 / (hits + misses) as f64);
    for (node, stats) in system.store_stats().await {
        let requests = stats.requests;
        let disk = stats.disk_cache.unwrap_or_default();
        let status = match requests.error {
            Some(_) => "failing",
            None if requests.is_throttled => "throttled",
            None => "ok",
        };
        rows.push(ObjectStoreRow {
            node: node.0.into(),
            status: status.into(),
            last_error: requests.error,
            conditional_writes: !requests.lacks_conditional_writes,
            reads: requests.reads,
            writes: requests.writes,
            lists: requests.lists,
            deletes: requests.deletes,
            throttled: requests.throttled,
            read_bytes: requests.read_bytes,
            written_bytes: requests.written_bytes,
            block_cache_hit_rate: hit_rate(stats.block_cache_hits, stats.block_cache_misses),
            disk_cache_hit_rate: hit_rate(disk.hits, disk.misses),
            disk_cache_bytes: disk.used_bytes,
            disk_cache_capacity: disk.capacity_bytes,
            level_0_files: system.version().levels.first().map_or(0, Vec::len) as u64,
            stored_bytes: stats.stored_bytes,
            monthly_cost: (stats.monthly_dollars * 100.0).round() / 100.0,
        });
    }
    Ok(rows)
}

pub(super) async fn backups(system: Arc<dyn SystemState>) -> Result<Vec<BackupsRow>> {
    let mut rows = Vec::new();
    // The detail names the store's endpoint, which not every reader may know.
    for backup in system.backups().await.map_err(|error| {
        eddyline_types::Error::new(error.kind(), error.sqlstate(), error.message())
    })? {
        rows.push(BackupsRow {
            name: backup.name,
            kind: if backup.is_automatic { "automatic" } else { "manual" }.into(),
            created_at: TimestampValue::of_millis(backup.created_ms),
            size_bytes: backup.size_bytes,
        });
    }
    Ok(rows)
}

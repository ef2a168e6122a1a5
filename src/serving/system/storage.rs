//! The tables of `eddy_catalog` about the state store: files, compactions, requests and backups.

use super::eddy_columns::columns_of;
use super::table::{LazyTable, SystemRows, flag, int, long, maybe_text, text, time};
use super::{SystemState, SystemTableContext};
use datafusion::catalog::TableProvider;
use datafusion::scalar::ScalarValue;
use eddyline_types::Result;
use std::sync::Arc;

pub(super) fn sst_files(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("sst_files"), move |rows| {
        let version = ctx.system.version();
        for (level, files) in version.levels.iter().enumerate() {
            for file in files {
                let tables: Vec<String> = file.tables.iter().map(|t| t.table.to_string()).collect();
                rows.push(&[
                    ("object", text(&file.object)),
                    ("level", int(level as i32)),
                    ("size_bytes", long(file.size_bytes)),
                    ("rows", long(file.rows)),
                    ("tombstones", long(file.tombstones)),
                    ("tables", text(tables.join(", "))),
                    ("first_epoch", long(file.epochs.0.0)),
                    ("last_epoch", long(file.epochs.1.0)),
                ])?;
            }
        }
        Ok(())
    })
}

pub(super) async fn compactions(system: Arc<dyn SystemState>, mut rows: SystemRows) -> Result<SystemRows> {
    for (node, stats) in system.store_stats().await {
        for c in stats.compactions {
            rows.push(&[
                ("finished_at", time(c.finished_ms)),
                ("duration_ms", long(c.duration.as_millis() as u64)),
                ("level", int(c.level as i32)),
                ("input_files", long(c.input.files)),
                ("output_files", long(c.output.files)),
                ("input_bytes", long(c.input.bytes)),
                ("output_bytes", long(c.output.bytes)),
                ("node", long(node.0.into())),
            ])?;
        }
    }
    Ok(rows)
}

pub(super) async fn object_store(system: Arc<dyn SystemState>, mut rows: SystemRows) -> Result<SystemRows> {
    let hit_rate = |hits: u64, misses: u64| ScalarValue::Float64((hits + misses > 0).then(|| hits as f64 / (hits + misses) as f64));
    for (node, stats) in system.store_stats().await {
        let requests = stats.requests;
        let disk = stats.disk_cache.unwrap_or_default();
        let status = match requests.error {
            Some(_) => "failing",
            None if requests.is_throttled => "throttled",
            None => "ok",
        };
        rows.push(&[
            ("node", long(node.0.into())),
            ("status", text(status)),
            ("last_error", maybe_text(requests.error)),
            ("conditional_writes", flag(!requests.lacks_conditional_writes)),
            ("reads", long(requests.reads)),
            ("writes", long(requests.writes)),
            ("lists", long(requests.lists)),
            ("deletes", long(requests.deletes)),
            ("throttled", long(requests.throttled)),
            ("read_bytes", long(requests.read_bytes)),
            ("written_bytes", long(requests.written_bytes)),
            ("block_cache_hit_rate", hit_rate(stats.block_cache_hits, stats.block_cache_misses)),
            ("disk_cache_hit_rate", hit_rate(disk.hits, disk.misses)),
            ("disk_cache_bytes", long(disk.used_bytes)),
            ("disk_cache_capacity", long(disk.capacity_bytes)),
            ("level_0_files", long(system.version().levels.first().map_or(0, Vec::len) as u64)),
            ("stored_bytes", stats.stored_bytes.map_or(ScalarValue::Null, long)),
            ("monthly_cost", ((stats.monthly_dollars * 100.0).round() / 100.0).into()),
        ])?;
    }
    Ok(rows)
}

pub(super) async fn backups(system: Arc<dyn SystemState>, mut rows: SystemRows) -> Result<SystemRows> {
    // The detail names the store's endpoint, which not every reader may know.
    for backup in system.backups().await.map_err(|error| eddyline_types::Error::new(error.kind(), error.sqlstate(), error.message()))? {
        rows.push(&[
            ("name", text(backup.name)),
            ("kind", text(if backup.is_automatic { "automatic" } else { "manual" })),
            ("created_at", time(backup.created_ms)),
            ("size_bytes", long(backup.size_bytes)),
        ])?;
    }
    Ok(rows)
}

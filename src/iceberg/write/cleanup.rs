//! Snapshot expiry and orphan removal. A file is deleted only if no snapshot of the committed
//! metadata has a file of its name.

use crate::io::{below, file_name};
use crate::read::files::{manifest_list, with_entries};
use crate::{
    CONCURRENT_REQUESTS, IcebergTable, MaintenancePolicy, TableMetadata, TableSnapshot,
    concurrently,
};
use eddyline_env::clock;
use eddyline_types::Result;
use futures::FutureExt;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

const MAX_AGE: &str = "max-snapshot-age-ms";
/// The specification's.
const DEFAULT_MAX_AGE_MS: u64 = 5 * 86_400_000;
/// Expiry reads all snapshots, so it waits until it removes one in so many.
const EXPIRED_SHARE: usize = 5;

/// The locations of all files of some snapshots, by their names: one file can have several
/// spellings.
async fn reachable(
    table: &IcebergTable,
    snapshots: &[TableSnapshot],
) -> Result<HashMap<String, String>> {
    let mut locations: HashSet<String> =
        snapshots.iter().filter_map(|snapshot| snapshot.manifest_list.clone()).collect();
    for part in snapshots.chunks(CONCURRENT_REQUESTS) {
        let lists =
            Vec::from_iter(part.iter().map(|snapshot| manifest_list(table, snapshot).boxed()));
        let mut manifests = concurrently(lists).await?.concat();
        manifests.retain(|manifest| locations.insert(manifest.path.clone()));
        for part in manifests.chunks(CONCURRENT_REQUESTS) {
            let reads = Vec::from_iter(
                part.iter().map(|manifest| with_entries(table, manifest.clone()).boxed()),
            );
            locations.extend(
                concurrently(reads)
                    .await?
                    .iter()
                    .flat_map(|manifest| manifest.live())
                    .map(|file| file.path.to_string()),
            );
        }
    }
    Ok(locations.into_iter().map(|location| (file_name(&location).to_owned(), location)).collect())
}

/// A retention setting of the main branch, or else of the table.
fn retention(table: &TableMetadata, name: &str) -> Option<u64> {
    let of_branch = table.refs.get("main").and_then(|main| main[name].as_u64());
    of_branch.or(table.property(&format!("history.expire.{name}")))
}

/// Whether the table says how long its snapshots are kept.
pub(super) fn has_retention(table: &TableMetadata) -> bool {
    retention(table, MAX_AGE).is_some()
}

/// Tags stay, and so do other branches with their history.
fn expired(table: &TableMetadata, policy: &MaintenancePolicy) -> Vec<TableSnapshot> {
    let max_age =
        policy.max_snapshot_age_ms.or(retention(table, MAX_AGE)).unwrap_or(DEFAULT_MAX_AGE_MS);
    let min_count = policy
        .min_snapshots
        .unwrap_or(retention(table, "min-snapshots-to-keep").unwrap_or(1) as usize)
        .max(1);
    let cutoff = clock::unix_millis().saturating_sub(max_age);
    let main = Vec::from_iter(table.ancestors(table.current()));
    // A reader may still use the snapshot that was current at the cutoff, however old that is.
    let count = min_count
        .max(main.iter().take_while(|snapshot| snapshot.timestamp_ms >= cutoff).count() + 1);
    let mut kept: HashSet<i64> =
        main.iter().take(count).map(|snapshot| snapshot.snapshot_id).collect();
    for (_, named) in table.refs.iter().filter(|(name, _)| *name != "main") {
        let history =
            table.ancestors(named["snapshot-id"].as_i64().and_then(|id| table.snapshot(id)));
        kept.extend(
            history
                .take(if named["type"] == "tag" { 1 } else { usize::MAX })
                .map(|snapshot| snapshot.snapshot_id),
        );
    }
    table
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.timestamp_ms < cutoff && !kept.contains(&snapshot.snapshot_id))
        .cloned()
        .collect()
}

pub(super) async fn expire_snapshots(
    table: &mut IcebergTable,
    policy: &MaintenancePolicy,
) -> Result<bool> {
    if expired(&table.metadata, policy).len() * EXPIRED_SHARE <= table.metadata.snapshots.len() {
        return Ok(false);
    }
    // A commit cannot require that there is no new tag, so the last look must be recent.
    let mark = table.file_mark();
    table.refresh().await?;
    let expired = expired(&table.metadata, policy);
    if expired.is_empty() || table.file_mark() != mark {
        return Ok(false);
    }
    // Some catalogs take one snapshot in each update.
    let updates = Vec::from_iter(expired.iter().map(
        |snapshot| json!({"action": "remove-snapshots", "snapshot-ids": [snapshot.snapshot_id]}),
    ));
    table.commit(&updates).await?;
    let live = reachable(table, &table.metadata.snapshots).await?;
    let mut dead = reachable(table, &expired).await?;
    // Files that were imported from elsewhere are not the table's to delete.
    dead.retain(|name, location| {
        !live.contains_key(name)
            && (below(&table.metadata.location, location).is_some()
                || name.contains(&table.file_mark()))
    });
    table.io.delete(&Vec::from_iter(dead.into_values())).await.map(|()| true)
}

/// Only of Eddyline's files for this table: others may belong to a table that shares the folder.
pub(super) async fn remove_orphans(table: &mut IcebergTable, min_age: Duration) -> Result<bool> {
    let (mark, cutoff) =
        (table.file_mark(), clock::unix_millis().saturating_sub(min_age.as_millis() as u64));
    let mut old = Vec::new();
    for folder in [table.folder("data"), table.folder("metadata")] {
        let files =
            table.io.list(&folder).await?.into_iter().filter(|file| {
                file.name.contains(&mark) && (1..cutoff).contains(&file.modified_ms)
            });
        old.extend(files.map(|file| format!("{folder}/{}", file.name)));
    }
    table.refresh().await?;
    if old.is_empty() || table.file_mark() != mark {
        return Ok(false);
    }
    let live = reachable(table, &table.metadata.snapshots).await?;
    old.retain(|location| !live.contains_key(file_name(location)));
    table.io.delete(&old).await.map(|()| !old.is_empty())
}

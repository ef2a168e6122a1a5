//! Writes the manifests of a new snapshot, and merges small ones on the way.

use crate::format::manifest::{
    ContentFile, ContentId, ContentKind, EntryStatus, ManifestFile, write_list,
};
use crate::read::files::SnapshotFiles;
use crate::{IcebergTable, TableMetadata, concurrently};
use eddyline_env::{clock, random};
use eddyline_types::Result;
use futures::FutureExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

const MAX_MANIFEST_ENTRIES: usize = 1024;
/// More manifests of less than half that size are merged.
const MAX_SMALL_MANIFESTS: usize = 8;

#[derive(Clone)]
pub(super) struct SnapshotUpdate {
    /// The same in every attempt, so that it shows whether one has landed.
    pub id: i64,
    pub added: Vec<ContentFile>,
    pub removed: HashSet<ContentId>,
    /// No row changes.
    pub is_rewrite: bool,
    pub summary: BTreeMap<String, String>,
}

impl SnapshotUpdate {
    pub fn new(added: Vec<ContentFile>) -> Self {
        SnapshotUpdate {
            id: (random::next_u64() >> 1) as i64,
            added,
            removed: HashSet::new(),
            is_rewrite: false,
            summary: BTreeMap::new(),
        }
    }

    /// Returns the catalog's updates, which make it the child of `base`, the current snapshot.
    pub async fn stage(mut self, table: &IcebergTable, base: &SnapshotFiles) -> Result<Vec<Value>> {
        let metadata = &*table.metadata;
        let adds_data = self.added.iter().any(|file| file.kind == ContentKind::Data);
        let deletes = !self.removed.is_empty()
            || self.added.iter().any(|file| file.kind != ContentKind::Data);
        let operation = match (deletes, adds_data) {
            _ if self.is_rewrite => "replace",
            (false, _) => "append",
            (true, true) => "overwrite",
            (true, false) => "delete",
        };
        if deletes {
            self.remove_dangling_deletes(metadata, base);
        }
        let mut manifests = self.manifests(table, base);
        let list = table.new_location("metadata", &format!("snap-{}-0-", self.id), ".avro");
        let mut uploads = Vec::new();
        let mut next_row_id = metadata.next_row_id;
        for manifest in &mut manifests {
            if manifest.snapshot_id == self.id {
                let (bytes, path) = (manifest.write_entries(metadata)?, manifest.path.clone());
                manifest.size_bytes = bytes.len() as i64;
                uploads.push(async move { table.io.put(&path, bytes).await }.boxed());
            }
            if metadata.format_version > 2
                && !manifest.has_deletes
                && manifest.first_row_id.is_none()
            {
                manifest.first_row_id = Some(next_row_id);
                next_row_id += manifest.live().map(|file| i64::from(file.rows)).sum::<i64>();
            }
        }
        uploads.push(table.io.put(&list, write_list(&manifests, metadata)?).boxed());
        concurrently(uploads).await?;
        self.summary.extend(
            [("operation", operation), ("engine-name", "eddyline")]
                .map(|(name, value)| (name.into(), value.into())),
        );
        self.summary.extend(
            counts(&manifests, self.id).into_iter().map(|(name, count)| (name, count.to_string())),
        );
        let mut snapshot = json!({
            "snapshot-id": self.id, "sequence-number": metadata.last_sequence_number + 1, "manifest-list": list, "summary": self.summary,
            "timestamp-ms": clock::unix_millis().max(metadata.last_updated_ms + 1), "schema-id": metadata.schema().schema_id,
        });
        base.snapshot_id
            .into_iter()
            .for_each(|parent| snapshot["parent-snapshot-id"] = parent.into());
        if metadata.format_version > 2 {
            snapshot["first-row-id"] = metadata.next_row_id.into();
            snapshot["added-rows"] = (next_row_id - metadata.next_row_id).into();
        }
        let mut main = json!({"action": "set-snapshot-ref", "ref-name": "main", "type": "branch"});
        metadata
            .refs
            .get("main")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .for_each(|(name, value)| main[name] = value.clone());
        main["snapshot-id"] = self.id.into();
        Ok(vec![json!({"action": "add-snapshot", "snapshot": snapshot}), main])
    }

    fn remove_dangling_deletes(&mut self, table: &TableMetadata, base: &SnapshotFiles) {
        let remaining =
            base.tasks(table).into_iter().filter(|task| !self.removed.contains(&task.file.id()));
        let needed: HashSet<_> =
            remaining.flat_map(|task| task.deletes).map(|file| file.id()).collect();
        self.removed.extend(
            base.live()
                .filter(|file| file.kind != ContentKind::Data)
                .map(|file| file.id())
                .filter(|id| !needed.contains(id)),
        );
    }

    /// The new ones have this snapshot's ID.
    fn manifests(&self, table: &IcebergTable, base: &SnapshotFiles) -> Vec<ManifestFile> {
        let sequence_number = table.metadata.last_sequence_number + 1;
        let mut groups: BTreeMap<(bool, i32), Vec<Arc<ContentFile>>> = BTreeMap::new();
        for file in &self.added {
            let entry = ContentFile {
                snapshot_id: self.id,
                sequence_number,
                file_sequence_number: Some(sequence_number),
                ..file.clone()
            };
            groups
                .entry((file.kind != ContentKind::Data, file.spec_id))
                .or_default()
                .push(Arc::new(entry));
        }
        let is_small = |manifest: &ManifestFile| manifest.entries.len() < MAX_MANIFEST_ENTRIES / 2;
        let merges = base.manifests.iter().filter(|manifest| is_small(manifest)).count()
            >= MAX_SMALL_MANIFESTS;
        let mut manifests = Vec::new();
        for manifest in base.manifests.iter().filter(|manifest| manifest.live().next().is_some()) {
            if !(merges && is_small(manifest))
                && !manifest.live().any(|file| self.removed.contains(&file.id()))
            {
                manifests.push(manifest.clone());
                continue;
            }
            let entries = manifest.live().map(|file| match self.removed.contains(&file.id()) {
                true => ContentFile {
                    status: EntryStatus::Deleted,
                    snapshot_id: self.id,
                    ..ContentFile::clone(file)
                },
                false => ContentFile { status: EntryStatus::Existing, ..ContentFile::clone(file) },
            });
            groups
                .entry((manifest.has_deletes, manifest.spec_id))
                .or_default()
                .extend(entries.map(Arc::new));
        }
        for ((has_deletes, spec_id), entries) in groups {
            let empty = ManifestFile {
                spec_id,
                has_deletes,
                sequence_number,
                snapshot_id: self.id,
                ..ManifestFile::default()
            };
            let new = entries.chunks(MAX_MANIFEST_ENTRIES).map(|part| ManifestFile {
                path: table.new_location("metadata", "", "-m0.avro"),
                entries: part.into(),
                ..empty.clone()
            });
            manifests.splice(..0, new);
        }
        manifests.sort_by_key(|manifest| manifest.has_deletes);
        manifests
    }
}

/// The standard fields of a snapshot's summary.
fn counts(manifests: &[ManifestFile], snapshot_id: i64) -> BTreeMap<String, u64> {
    let totals = [
        "data-files",
        "delete-files",
        "records",
        "position-deletes",
        "equality-deletes",
        "files-size",
    ];
    let mut counts = BTreeMap::from(totals.map(|name| (("total", name), 0)));
    for file in manifests.iter().flat_map(|manifest| manifest.entries.iter()) {
        let (files, rows, removed) = match file.kind {
            ContentKind::Data => ("data-files", "records", "deleted"),
            ContentKind::PositionDeletes => ("delete-files", "position-deletes", "removed"),
            ContentKind::EqualityDeletes => ("delete-files", "equality-deletes", "removed"),
        };
        let bytes = file.vector.map_or(file.size_bytes, |(_, length)| length as u64);
        for (name, count, removed) in [
            (files, 1, removed),
            (rows, file.rows.into(), removed),
            ("files-size", bytes, "removed"),
        ] {
            let change = (file.snapshot_id == snapshot_id).then_some(if file.is_live() {
                "added"
            } else {
                removed
            });
            change
                .into_iter()
                .chain(file.is_live().then_some("total"))
                .for_each(|prefix| *counts.entry((prefix, name)).or_default() += count);
        }
    }
    counts.into_iter().map(|((prefix, name), count)| (format!("{prefix}-{name}"), count)).collect()
}

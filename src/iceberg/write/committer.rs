//! Commits a sink's changes exactly once. Each commit stores the sink's position in a table
//! property, which outlives snapshot expiry.

use super::data_files::DataFileWriter;
use super::definition::{FieldBinding, binding_property};
use super::locator::RowLocator;
use super::maintenance::TableMaintenance;
use super::snapshot::SnapshotUpdate;
use super::values::{self, convert_rows};
use crate::key_index::digests;
use crate::read::files::SnapshotFiles;
use crate::{
    IcebergTable, MaintenancePolicy, NestedField, TableDeclaration, TableLineage, malformed,
};
use arrow::array::RecordBatch;
use eddyline_env::{clock, random, spawn};
use eddyline_formats::writer_pool::WriterPool;
use eddyline_protocol::fault::TARGET_DIVERGED;
use eddyline_protocol::plan::change;
use eddyline_types::{Epoch, Error, ErrorKind, Result};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

const MAX_CONFLICTS: u32 = 20;
/// After these the sink reports the outage, and writes its rows again later.
const MAX_UNKNOWN_OUTCOMES: u32 = 3;
/// The table property with the [`TableDeclaration::first_sink`] of the last overwrite.
const OVERWRITTEN_BY: &str = "eddyline.overwritten-by";

/// A sink's last commit, as JSON in the table property that has the sink's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SinkProgress {
    /// In the sink's log.
    pub position: i64,
    /// Tells the commits of a restored server from those of the original.
    pub timeline: u64,
    snapshot_id: i64,
    sequence_number: i64,
}

struct OpenTransaction {
    data: DataFileWriter,
    /// For each written field, the sink's column.
    sources: Vec<Option<usize>>,
    started: clock::Instant,
}

/// The one committer of a sink. After an error it must be dropped.
pub struct TableCommitter {
    table: IcebergTable,
    files: SnapshotFiles,
    declared: TableDeclaration,
    name: String,
    progress: Option<SinkProgress>,
    transaction: Option<OpenTransaction>,
    locator: Option<RowLocator>,
    maintenance: TableMaintenance,
    pool: WriterPool,
    spill_folder: PathBuf,
}

impl TableCommitter {
    /// `name` identifies the sink among all writers.
    pub fn new(
        table: IcebergTable,
        declared: TableDeclaration,
        name: String,
        policy: MaintenancePolicy,
        pool: WriterPool,
        spill_folder: PathBuf,
    ) -> Self {
        let maintenance = TableMaintenance::new(policy, pool.clone());
        TableCommitter {
            table,
            files: SnapshotFiles::default(),
            declared,
            name,
            progress: None,
            transaction: None,
            locator: None,
            maintenance,
            pool,
            spill_folder,
        }
    }

    /// The error for a table that no longer has what the sink has committed.
    pub fn diverged(how: &str) -> Error {
        Error::user(TARGET_DIVERGED, format!("the Iceberg table was {how}"))
            .with_hint("Create the sink again, with mode = 'overwrite' to replace all rows.")
    }

    /// Whether a write neither looks up keys nor splits rows by partition, which both want large
    /// batches.
    pub fn only_encodes(&self) -> bool {
        let metadata = &self.table.metadata;
        self.declared.key.is_empty()
            && self.locator.is_none()
            && metadata.spec(metadata.default_spec_id).is_ok_and(|spec| spec.fields.is_empty())
    }

    /// Reads the sink's last commit. Call it first.
    pub fn recover(&mut self) -> BoxFuture<'_, Result<Option<SinkProgress>>> {
        Box::pin(async move {
            self.table.check_writable()?;
            self.progress = self.stored_progress()?;
            self.declared.bind(&self.table.metadata, &self.name)?;
            self.table.repair_hint().await.map(|()| self.progress)
        })
    }

    fn stored_progress(&self) -> Result<Option<SinkProgress>> {
        let Some(text) = self.table.metadata.properties.get(&self.name) else { return Ok(None) };
        let stored: SinkProgress = serde_json::from_str(text)
            .map_err(|error| malformed(format_args!("property {}: {error}", self.name)))?;
        match self.table.metadata.lineage(stored.snapshot_id, stored.sequence_number) {
            TableLineage::Diverged => {
                Err(Self::diverged("rolled back or replaced, and lacks the sink's last snapshot"))
            }
            TableLineage::Descends(_) | TableLineage::Expired => Ok(Some(stored)),
        }
    }

    /// Loads the current snapshot. Returns whether the commit of snapshot `awaited` has landed.
    async fn refresh(&mut self, awaited: Option<i64>) -> Result<bool> {
        let uuid = self.table.metadata.table_uuid.clone();
        self.table.refresh().await?;
        if self.table.metadata.table_uuid != uuid {
            return Err(Self::diverged("replaced by another of its name"));
        }
        let stored = self.stored_progress()?;
        let has_landed = stored.is_some_and(|stored| Some(stored.snapshot_id) == awaited);
        if stored != self.progress && !has_landed {
            return Err(Error::unavailable("the sink writer was fenced by another writer"));
        }
        self.files.load(&self.table, self.table.metadata.current()).await.map(|()| has_landed)
    }

    /// Stores the field IDs with the first commit.
    fn binding_update(&self) -> Option<serde_json::Value> {
        let name = binding_property(&self.name);
        let FieldBinding::Ids(ids) = &self.declared.binding else { return None };
        (!self.table.metadata.properties.contains_key(&name))
            .then(|| json!({"action": "set-properties", "updates": {name: json!(ids).to_string()}}))
    }

    fn is_overwriting(&self) -> bool {
        let TableDeclaration { overwrites, repeated_columns, first_sink, .. } = &self.declared;
        let is_done = *repeated_columns > 0
            && self.table.metadata.properties.get(OVERWRITTEN_BY) == first_sink.as_ref();
        *overwrites && self.progress.is_none() && !is_done
    }

    async fn begin(&mut self) -> Result<OpenTransaction> {
        let started = clock::now();
        self.refresh(None).await?;
        self.table.check_writable()?;
        // A column that someone has dropped since would come back without its values.
        self.declared.may_add_columns &= self.progress.is_none();
        let is_overwriting = self.is_overwriting();
        let updates = self.declared.schema_updates(&self.table.metadata)?;
        if !updates.is_empty() {
            self.table.commit(&updates).await?;
        }
        let metadata = &*self.table.metadata;
        let targets = self.declared.targets(metadata)?;
        let names = self.declared.columns.iter().map(|column| column.name.clone());
        self.declared.binding =
            FieldBinding::Ids(names.zip(targets.iter().map(|of| of.id)).collect());
        let mut key = Vec::from_iter(self.declared.key.iter().map(|at| targets[*at].relaxed()));
        if key.is_empty() && self.progress.is_none() && !is_overwriting {
            key.extend(
                targets.iter().take(self.declared.repeated_columns).map(NestedField::relaxed),
            );
        }
        if !key.is_empty() {
            // Digests depend on the types.
            self.locator.take_if(|locator| locator.key != key);
            let locator = self.locator.get_or_insert_with(|| {
                RowLocator::new(key, self.spill_folder.clone(), self.pool.clone())
            });
            if !is_overwriting {
                locator.follow(&self.table, &self.files).await?;
            }
            locator.begin();
        }
        let all = metadata
            .columns(None)
            .iter()
            .map(|field| (field.clone(), targets.iter().position(|target| target.id == field.id)));
        let (fields, sources) = all
            .filter(|(field, source)| {
                source.is_some() || field.write_default.is_some() || field.initial_default.is_some()
            })
            .unzip();
        Ok(OpenTransaction {
            data: DataFileWriter::new(&self.table, fields, &self.pool)?,
            sources,
            started,
        })
    }

    /// Adds changes to the open transaction. If the table cannot hold some rows, it adds none and
    /// returns those.
    pub fn write<'a>(
        &'a mut self,
        kinds: &'a [i16],
        rows: &'a RecordBatch,
    ) -> BoxFuture<'a, Result<Vec<(usize, Error)>>> {
        Box::pin(async move {
            let open = match self.transaction.take() {
                Some(open) => open,
                None => self.begin().await?,
            };
            let OpenTransaction { data, sources, .. } = self.transaction.insert(open);
            let mut picks = Vec::from_iter(
                (0..kinds.len() as u32).filter(|row| kinds[*row as usize] != change::SKIPPED),
            );
            let mut latest = Vec::new();
            if let Some(locator) =
                self.locator.as_ref().filter(|_| !picks.is_empty() && !self.declared.key.is_empty())
            {
                let keys = |rows: &RecordBatch| {
                    let columns = self
                        .declared
                        .key
                        .iter()
                        .zip(&locator.key)
                        .map(|(at, field)| values::key_column(rows.column(*at), field));
                    digests(&columns.collect::<Result<Vec<_>>>()?)
                };
                match spawn::waiting(|| convert_rows(rows, &picks, &keys)) {
                    Ok(keys) => latest.extend(keys.into_iter().zip(picks)),
                    Err(rejected) => return Ok(rejected),
                }
                picks = spawn::waiting(|| keep_last_changes(&mut latest, kinds));
            }
            let mut addresses = vec![None; if latest.is_empty() { 0 } else { kinds.len() }];
            if !picks.is_empty() {
                let convert = |rows: &RecordBatch| {
                    let columns =
                        sources.iter().zip(data.fields.iter()).map(|(at, field)| match at {
                            Some(at) if self.declared.key.contains(at) => {
                                values::key_column(rows.column(*at), field)
                            }
                            _ => {
                                values::column(at.map(|at| rows.column(at)), field, rows.num_rows())
                            }
                        });
                    Ok(RecordBatch::try_new(data.schema.clone(), columns.collect::<Result<_>>()?)?)
                };
                let converted = match spawn::waiting(|| convert_rows(rows, &picks, &convert)) {
                    Ok(converted) => converted,
                    Err(rejected) => return Ok(rejected),
                };
                if let Some(locator) =
                    self.locator.as_mut().filter(|_| self.declared.key.is_empty())
                {
                    spawn::waiting(|| locator.delete_equal(&converted, &data.fields))?;
                }
                let written = data.write(&converted).await?;
                picks
                    .iter()
                    .zip(written)
                    .take(addresses.len())
                    .for_each(|(row, address)| addresses[*row as usize] = Some(address));
            }
            if let Some(locator) = self.locator.as_mut().filter(|_| !latest.is_empty()) {
                spawn::waiting(|| {
                    locator.replace(
                        latest
                            .into_iter()
                            .map(|(key, row)| (key, addresses[row as usize]))
                            .collect(),
                    )
                })?;
            }
            Ok(Vec::new())
        })
    }

    /// Publishes the open transaction as one snapshot, which has the rows of `epoch`.
    pub fn commit(
        &mut self,
        position: i64,
        timeline: u64,
        epoch: Epoch,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let is_overwriting = self.is_overwriting();
            if is_overwriting && self.transaction.is_none() {
                self.transaction = Some(self.begin().await?);
            }
            let Some(OpenTransaction { data, started, .. }) = self.transaction.take() else {
                return Ok(());
            };
            let mut update = SnapshotUpdate::new(data.finish().await?);
            update.summary.extend([
                ("eddyline.sink".into(), self.name.clone()),
                ("eddyline.epoch".into(), epoch.0.to_string()),
            ]);
            self.locator
                .iter_mut()
                .filter(|_| !self.declared.key.is_empty())
                .for_each(|locator| locator.set_written(&update.added));
            let (mut conflicts, mut unknown) = (0, 0);
            loop {
                let mut attempt = update.clone();
                if is_overwriting {
                    attempt.removed.extend(self.files.live().map(|file| file.id()));
                } else if let Some(locator) = &mut self.locator {
                    let deleted = locator.deleted_rows();
                    locator.follow(&self.table, &self.files).await?;
                    // Without a key, the copies of deleted rows cannot be told from equal ones.
                    if self.declared.key.is_empty() && locator.deleted_rows() < deleted {
                        return Err(Error::unavailable(
                            "another writer has rewritten files whose rows the sink replaces",
                        ));
                    }
                }
                if let Some(locator) = &mut self.locator {
                    locator.write_deletes(&self.table, &mut attempt).await?;
                }
                let progress = SinkProgress {
                    position,
                    timeline,
                    snapshot_id: update.id,
                    sequence_number: self.table.metadata.last_sequence_number + 1,
                };
                let mut updates = attempt.stage(&self.table, &self.files).await?;
                updates.push(json!({"action": "set-properties", "updates": {&self.name: json!(progress).to_string()}}));
                updates.extend(self.binding_update());
                let overwriter = self.declared.first_sink.as_ref().filter(|_| is_overwriting);
                updates.extend(overwriter.map(
                    |sink| json!({"action": "set-properties", "updates": {OVERWRITTEN_BY: sink}}),
                ));
                // No failure proves that the commit has not landed, so files are left to orphan
                // removal.
                match self.table.commit(&updates).await {
                    Ok(()) => break,
                    Err(error)
                        if error.kind() == ErrorKind::Conflict && conflicts < MAX_CONFLICTS =>
                    {
                        conflicts += 1
                    }
                    Err(error)
                        if error.kind() == ErrorKind::Unavailable
                            && unknown < MAX_UNKNOWN_OUTCOMES =>
                    {
                        unknown += 1
                    }
                    Err(error) => return Err(error),
                }
                clock::sleep(Duration::from_millis(
                    random::next_u64() % (25 << (conflicts + unknown).min(5)),
                ))
                .await;
                if self.refresh(Some(update.id)).await? {
                    self.table.repair_hint().await?;
                    break;
                }
            }
            self.progress = self.stored_progress()?;
            self.locator.take_if(|_| self.declared.key.is_empty());
            self.locator.iter_mut().for_each(RowLocator::end);
            self.maintenance.note_commit(started.elapsed());
            Ok(())
        })
    }

    /// Between transactions: checks the table, and does the maintenance that is due.
    pub fn maintain(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.maintenance.is_due() {
                self.refresh(None).await?;
                self.maintenance.run(self.table.clone(), &mut self.files).await;
            }
            Ok(())
        })
    }
}

/// Sorts changes by key and keeps the last of each. Returns the rows to write, in their order.
fn keep_last_changes(
    changes: &mut Vec<(crate::key_index::KeyDigest, u32)>,
    kinds: &[i16],
) -> Vec<u32> {
    changes.sort_unstable_by_key(|(key, row)| (*key, !*row));
    changes.dedup_by_key(|(key, _)| *key);
    let mut is_written = vec![false; kinds.len()];
    changes
        .iter()
        .for_each(|(_, row)| is_written[*row as usize] = kinds[*row as usize] == change::PUT);
    (0..kinds.len() as u32).filter(|row| is_written[*row as usize]).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn progress_of_format_1_is_read() {
        let stored: super::SinkProgress =
            serde_json::from_str(include_str!("../../../tests/upgrade/iceberg/sink.json")).unwrap();
        assert_eq!(
            stored,
            super::SinkProgress {
                position: 120,
                timeline: 0,
                snapshot_id: 9_007_199_254_740_993,
                sequence_number: 4
            }
        );
    }
}

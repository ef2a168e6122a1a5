//! The exactly-once file sink.
//!
//! Before a batch is written, a manifest named after its first position claims its range. The
//! manifest is created only if absent, and determines the files' names and contents. A repeat of
//! the batch, after a crash or by a concurrent writer, therefore writes the same files. A second
//! object marks the batch as complete. Data files are never replaced or deleted.

use super::partition;
use super::sink_spec::FileSinkSpec;
use crate::access::{MAX_WHOLE_BYTES, too_large};
use crate::sink::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams};
use arrow::array::{RecordBatch, UInt32Array};
use async_trait::async_trait;
use eddyline_env::{clock, failpoint};
use eddyline_formats::json_rows::JsonRows;
use eddyline_formats::writer_pool::WriterPool;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::plan::change;
use eddyline_types::{Error, Result, SqlState};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The manifest directory, inside the sink's. Data set readers skip names that start with an
/// underscore.
pub(super) const MANIFESTS: &str = "_eddyline/";
/// The suffix of a batch's completion marker.
const DONE: &str = ".done";
/// Concurrent uploads.
const UPLOADS: usize = 4;

/// Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BatchManifest {
    start: i64,
    end: i64,
    /// Milliseconds since 1970.
    created_ms: i64,
    /// A hash of the first and last row. It detects a diverged history, as after a restore.
    digest: u64,
}

/// Writes each batch as a manifest, data files and a completion marker.
pub(crate) struct FileSinkWriter {
    spec: FileSinkSpec,
    name: String,
    objects: ObjectStorage,
    writers: WriterPool,
    /// The newest batch, if it has to be repeated, and whether it is complete.
    repeated: Option<(BatchManifest, bool)>,
    /// The store refuses deletes. Every manifest then stays, and fences without a listing.
    keeps_manifests: bool,
    /// No manifest was listed, which does not prove that the folder has no files of this sink.
    seems_new: bool,
}

fn fenced_error() -> Error {
    Error::unavailable("the sink writer was fenced by another writer")
}

fn diverged() -> SinkWriteOutcome {
    let error = Error::user(
        SqlState::NOT_IN_PREREQUISITE_STATE,
        "the folder holds other rows of this sink, as after a restore",
    );
    SinkWriteOutcome::Stopped(error.with_hint("Drop the sink, and create it with another path."))
}

impl FileSinkWriter {
    pub(crate) fn open(opening: SinkWriterParams) -> Result<Self> {
        let spec = FileSinkSpec::parse(&opening.spec)?;
        Ok(FileSinkWriter {
            objects: ObjectStorage::open(&spec.url)?,
            spec,
            name: opening.name,
            writers: opening.resources.writers,
            repeated: None,
            keeps_manifests: false,
            seems_new: false,
        })
    }

    fn folder(&self) -> String {
        format!("{MANIFESTS}{}/", self.name)
    }

    fn manifest_name(&self, start: i64) -> String {
        format!("{}{start:020}", self.folder())
    }

    /// Manifests and completion markers, oldest first.
    async fn list(&self) -> Result<Vec<String>> {
        Ok(self
            .objects
            .list_folder(&self.folder())
            .await?
            .into_iter()
            .map(|info| info.name)
            .collect())
    }

    /// Claims a range for this batch. Returns the manifests and markers of older batches.
    async fn claim(&self, manifest: &BatchManifest) -> Result<Vec<String>> {
        let name = self.manifest_name(manifest.start);
        let text = serde_json::to_vec(manifest)
            .map_err(|error| Error::internal(format!("a manifest cannot be written: {error}")))?;
        if !self.objects.put_if_absent(&name, text.into()).await? {
            return Err(fenced_error());
        }
        if self.keeps_manifests {
            return Ok(Vec::new());
        }
        // Old manifests are deleted, so one can be created again by a writer that is far behind.
        let mut others = self.list().await?;
        if others.extract_if(.., |other| *other == name).count() == 0 {
            return Err(Error::unavailable("the listing of the sink's folder omits its manifest"));
        }
        if others.iter().any(|other| *other > name) { Err(fenced_error()) } else { Ok(others) }
    }

    fn file_name(&self, manifest: &BatchManifest, folder: &str) -> String {
        let created = chrono::DateTime::from_timestamp_millis(manifest.created_ms);
        let prefix = created.unwrap_or_default().format(&self.spec.prefix);
        // A batch without a manifest may be repeated with other rows.
        let attempt = if self.spec.exactly_once {
            String::new()
        } else {
            format!("-{:x}", manifest.created_ms)
        };
        let extension = self.spec.output.extension();
        format!("{prefix}{folder}{}-{:020}{attempt}.{extension}", self.name, manifest.start)
    }

    /// Whether one of a new batch's files exists although no manifest does.
    async fn has_unclaimed_file(
        &self,
        manifest: &BatchManifest,
        folders: &BTreeMap<String, Vec<u32>>,
    ) -> Result<bool> {
        for folder in folders.keys() {
            if self.objects.stat(&self.file_name(manifest, folder)).await?.is_some() {
                // An earlier writer may have written it since the position was read.
                return if self.list().await?.is_empty() { Ok(true) } else { Err(fenced_error()) };
            }
        }
        Ok(false)
    }

    async fn put_files(
        &self,
        manifest: &BatchManifest,
        rows: &RecordBatch,
        folders: BTreeMap<String, Vec<u32>>,
        is_repeated: bool,
    ) -> Result<()> {
        let is_stored = |column: &usize| {
            !self.spec.levels.iter().any(|level| level.column == *column && level.dropped.is_none())
        };
        let rows = rows.project(&(0..rows.num_columns()).filter(is_stored).collect::<Vec<_>>())?;
        let put = |(folder, picks): (String, Vec<u32>)| {
            let name = self.file_name(manifest, &folder);
            let (rows, output, objects) = (rows.clone(), self.spec.output, self.objects.clone());
            async move {
                if is_repeated && objects.stat(&name).await?.is_some() {
                    return Ok(());
                }
                let take = move || {
                    Ok(if picks.len() == rows.num_rows() {
                        rows
                    } else {
                        arrow::compute::take_record_batch(&rows, &UInt32Array::from(picks))?
                    })
                };
                let bytes = output
                    .encode(&self.writers.start(take).await.join().await?, &self.writers)
                    .await?;
                objects.put(&name, bytes.into()).await?;
                if failpoint::hit("file_sink.written") {
                    Err(Error::unavailable("fail point file_sink.written"))
                } else {
                    Ok(())
                }
            }
        };
        let puts: Vec<_> = folders.into_iter().map(put).collect();
        futures::stream::iter(puts).buffer_unordered(UPLOADS).try_collect().await
    }
}

fn digest(rows: &RecordBatch) -> u64 {
    let (writer, mut text) = (JsonRows::new(rows), Vec::new());
    [0, rows.num_rows() - 1].into_iter().for_each(|row| writer.write_array(row, &mut text));
    xxhash_rust::xxh3::xxh3_64(&text)
}

#[async_trait]
impl SinkWriter for FileSinkWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        if !self.spec.exactly_once {
            return Ok(None);
        }
        let names = self.list().await?;
        let Some(newest) = names.iter().rfind(|name| !name.ends_with(DONE)) else {
            self.seems_new = true;
            return Ok(Some(first));
        };
        if self.objects.stat(newest).await?.is_some_and(|info| info.size_bytes > MAX_WHOLE_BYTES) {
            return Err(too_large(format_args!("the manifest {newest}")));
        }
        let manifest: BatchManifest = serde_json::from_slice(&self.objects.get(newest).await?)
            .map_err(|error| {
                Error::corruption(format!("the manifest {newest} cannot be read: {error}"))
            })?;
        if manifest.start < first {
            return Ok(Some(manifest.end));
        }
        // A complete batch is repeated too, without writing, to compare its digest.
        let start = manifest.start;
        self.repeated = Some((manifest, names.contains(&format!("{newest}{DONE}"))));
        Ok(Some(start))
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching {
            rows: self.spec.max_rows,
            linger: self.spec.rollover,
            exact_end: self.repeated.as_ref().map(|(manifest, _)| manifest.end),
            ..SinkBatching::default()
        }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let (start, digest) = (changes.end - changes.kinds.len() as i64, digest(&changes.rows));
        match &self.repeated {
            Some((manifest, _))
                if (manifest.start, manifest.end, manifest.digest)
                    != (start, changes.end, digest) =>
            {
                return Ok(diverged());
            }
            Some((_, true)) => {
                self.repeated = None;
                return Ok(SinkWriteOutcome::All);
            }
            Some((_, false)) | None => {}
        }
        let (mut folders, mut rejected) = (BTreeMap::<String, Vec<u32>>::new(), Vec::new());
        {
            let folder_of = partition::folders(&self.spec.levels, &changes.rows);
            for row in
                (0..changes.kinds.len()).filter(|row| changes.kinds.value(*row) != change::SKIPPED)
            {
                folder_of(row).map_or_else(
                    |error| rejected.push((row, error)),
                    |folder| folders.entry(folder).or_default().push(row as u32),
                );
            }
        }
        if rejected.is_empty() {
            rejected = self.spec.output.unfit_rows(&changes.rows);
            rejected.retain(|(row, _)| changes.kinds.value(*row) != change::SKIPPED);
        }
        if !rejected.is_empty() {
            return Ok(SinkWriteOutcome::RejectedRows(rejected));
        }
        let repeated = self.repeated.take().map(|(manifest, _)| manifest);
        let new = BatchManifest {
            start,
            end: changes.end,
            created_ms: clock::unix_millis() as i64,
            digest,
        };
        if !self.spec.exactly_once {
            return self
                .put_files(&new, &changes.rows, folders, false)
                .await
                .map(|()| SinkWriteOutcome::All);
        }
        if self.seems_new && self.has_unclaimed_file(&new, &folders).await? {
            return Ok(diverged());
        }
        self.seems_new = false;
        let older = if repeated.is_some() { Vec::new() } else { self.claim(&new).await? };
        self.put_files(
            repeated.as_ref().unwrap_or(&new),
            &changes.rows,
            folders,
            repeated.is_some(),
        )
        .await?;
        self.objects.put(&format!("{}{DONE}", self.manifest_name(start)), "done".into()).await?;
        for name in older {
            // A failure only wastes space, and the next batch retries.
            if let Err(error) = self.objects.delete(&name).await {
                self.keeps_manifests = error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE;
                break;
            }
        }
        Ok(SinkWriteOutcome::All)
    }
}

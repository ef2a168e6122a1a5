//! Reads many files in parallel, within a memory budget.

use super::data_file::DataFileReader;
use super::deletes::DeleteLoader;
use super::files::SnapshotFiles;
use super::pruning::FilePredicate;
use crate::format::manifest::ContentFile;
use crate::{CONCURRENT_REQUESTS, IcebergTable, NestedField, TableSnapshot, malformed};
use arrow::array::RecordBatch;
use eddyline_env::spawn;
use eddyline_protocol::connector::scan::PruningFilter;
use eddyline_types::Result;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use roaring::RoaringBitmap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// The usual limit of a row group, whose chunks are in memory while it is read.
const ROW_GROUP_BYTES: u64 = 128 << 20;
/// For the decoded batches of an open file.
const DECODED_BYTES: usize = 4 << 20;

/// Some rows of a data file.
#[derive(Clone)]
pub struct FileSelection {
    /// Identifies it in [`ScannedRows`].
    pub index: usize,
    pub(crate) file: Arc<ContentFile>,
    pub(crate) rows: RoaringBitmap,
}

impl FileSelection {
    pub(crate) fn without(index: usize, file: &Arc<ContentFile>, deleted: &RoaringBitmap) -> Self {
        let mut rows = RoaringBitmap::new();
        rows.insert_range(0..file.rows);
        FileSelection { index, file: file.clone(), rows: rows - deleted }
    }

    pub fn path(&self) -> &str {
        &self.file.path
    }

    pub fn len(&self) -> u64 {
        self.rows.len()
    }

    /// Leaves out its first rows.
    pub fn skip(&mut self, rows: u64) {
        match self.rows.select(rows as u32) {
            Some(first) => drop(self.rows.remove_range(..first)),
            None => self.rows.clear(),
        }
    }
}

/// The next rows of one file.
pub struct ScannedRows {
    pub index: usize,
    pub positions: Vec<u32>,
    pub rows: RecordBatch,
}

/// Reads the same fields from any files of a table.
pub struct TableScanner {
    reader: DataFileReader,
    memory_bytes: usize,
}

impl TableScanner {
    pub fn new(table: &IcebergTable, fields: &[NestedField], memory_bytes: usize) -> Self {
        let name_mapping = table
            .metadata
            .properties
            .get("schema.name-mapping.default")
            .and_then(|text| serde_json::from_str(text).ok());
        let fields = fields.iter().map(NestedField::relaxed).collect();
        let reader = DataFileReader {
            table: table.clone(),
            fields,
            predicate: FilePredicate::default(),
            name_mapping: name_mapping.unwrap_or_default(),
        };
        TableScanner { reader, memory_bytes }
    }

    /// Keeps required fields required, for rows that are written again.
    pub(crate) fn with_required(mut self, fields: &[NestedField]) -> Self {
        self.reader.fields = fields.to_vec();
        self
    }

    /// Skips what cannot match. `field` gives the field that a column of the filter reads
    /// unchanged.
    pub fn with_filter(
        mut self,
        filter: &PruningFilter,
        field: &dyn Fn(usize) -> Option<NestedField>,
    ) -> Self {
        self.reader.predicate = FilePredicate::new(filter, field);
        self
    }

    pub(super) fn with_predicate(mut self, predicate: FilePredicate) -> Self {
        self.reader.predicate = predicate;
        self
    }

    /// The live rows of a snapshot.
    pub fn plan<'a>(
        &'a self,
        snapshot: Option<&'a TableSnapshot>,
    ) -> BoxFuture<'a, Result<Vec<FileSelection>>> {
        Box::pin(async move {
            let DataFileReader { table, predicate, .. } = &self.reader;
            let mut files = SnapshotFiles::default();
            files.load_matching(table, snapshot, predicate).await?;
            let mut tasks = files.tasks(&table.metadata);
            tasks.retain(|task| {
                table
                    .metadata
                    .spec(task.file.spec_id)
                    .is_ok_and(|spec| predicate.may_match_file(spec, &task.file))
            });
            DeleteLoader::new(self.memory_bytes).live_rows(table, &tasks).await
        })
    }

    /// The rows of each file keep their order. With `is_ordered`, so do the files, and the later
    /// ones are only prefetched.
    pub fn read(
        self,
        mut selections: Vec<FileSelection>,
        is_ordered: bool,
    ) -> BoxStream<'static, Result<ScannedRows>> {
        selections.retain(|selection| selection.len() > 0);
        let largest = selections
            .iter()
            .map(|selection| selection.file.size_bytes.min(ROW_GROUP_BYTES))
            .max()
            .unwrap_or(0) as usize;
        let concurrency =
            (self.memory_bytes / (largest + DECODED_BYTES)).clamp(1, CONCURRENT_REQUESTS);
        let reader = Arc::new(self.reader);
        let files = stream::iter(selections).map(move |selection| start(reader.clone(), selection));
        if is_ordered {
            files.map(std::future::ready).buffered(concurrency).flatten().fuse().boxed()
        } else {
            files.flatten_unordered(concurrency).fuse().boxed()
        }
    }
}

fn start(
    reader: Arc<DataFileReader>,
    selection: FileSelection,
) -> BoxStream<'static, Result<ScannedRows>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let task = AbortOnDropHandle::new(spawn::source(async move {
        let path = selection.file.path.clone();
        // The library panics on some damaged files.
        let read = AssertUnwindSafe(reader.read(selection, &sender)).catch_unwind().await;
        read.unwrap_or_else(|_| Err(malformed("a Parquet file is damaged")))
            .map_err(|error| error.context(format_args!("file \"{path}\"")))
    }));
    let rows = stream::try_unfold((receiver, task), |(mut receiver, task)| async move {
        match receiver.recv().await {
            Some(rows) => Ok(Some((rows, (receiver, task)))),
            None => task
                .await
                .map_err(|_| eddyline_types::Error::cancelled("the node is stopping"))?
                .map(|()| None),
        }
    });
    rows.boxed()
}

//! Reads some rows and columns of one Parquet file.

use super::projection::{FileProjection, position_of, stored_id};
use super::pruning::FilePredicate;
use super::scan::{FileSelection, ScannedRows};
use crate::format::manifest::ContentFile;
use crate::format::metrics::StoredBounds;
use crate::format::partition::PartitionTransform;
use crate::format::schema::{LAST_UPDATED, ROW_ID, arrow_fields};
use crate::io::TableIo;
use crate::{IcebergTable, NestedField, concurrently, malformed};
use arrow::array::{
    ArrayRef, AsArray, BooleanBufferBuilder, Int64Array, RecordBatch, RecordBatchOptions,
    StructArray,
};
use arrow::datatypes::{Int64Type, Schema};
use bytes::Bytes;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, RowSelection};
use parquet::arrow::async_reader::{AsyncFileReader, ParquetRecordBatchStreamBuilder};
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use roaring::RoaringBitmap;
use serde_json::Value;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The first request gets the footer, or all of a small file.
const TAIL_BYTES: u64 = 128 << 10;
const BATCH_ROWS: usize = 8192;
const BATCH_BYTES: usize = 2 << 20;

struct RangeReader {
    io: TableIo,
    path: Arc<str>,
    size: u64,
    tail: Bytes,
}

impl RangeReader {
    async fn open(io: &TableIo, file: &ContentFile) -> Result<Self> {
        let last = |size: u64| io.get_range(&file.path, size.saturating_sub(TAIL_BYTES)..size);
        let mut size = file.size_bytes;
        let mut tail = last(size).await;
        // Some writers record a wrong size.
        if !tail.as_ref().is_ok_and(|tail| tail.ends_with(b"PAR1"))
            && let Some(real) = io.size(&file.path).await?.filter(|real| *real != size)
        {
            size = real;
            tail = last(size).await;
        }
        Ok(RangeReader { io: io.clone(), path: file.path.clone(), size, tail: tail? })
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        match range.start.checked_sub(self.size - self.tail.len() as u64) {
            _ if range.start > range.end || range.end > self.size => {
                Err(malformed("a Parquet file is shorter than its footer says"))
            }
            Some(start) => {
                Ok(self.tail.slice(start as usize..(start + range.end - range.start) as usize))
            }
            None => self.io.get_range(&self.path, range).await,
        }
    }
}

impl AsyncFileReader for RangeReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        async { self.read(range).await.map_err(|error| ParquetError::External(Box::new(error))) }
            .boxed()
    }

    fn get_byte_ranges(
        &mut self,
        ranges: Vec<Range<u64>>,
    ) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        let requests = ranges.into_iter().map(|range| self.read(range).boxed()).collect();
        async {
            concurrently(requests).await.map_err(|error| ParquetError::External(Box::new(error)))
        }
        .boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        let size = self.size;
        async move { ParquetMetaDataReader::new().load_and_finish(self, size).await.map(Arc::new) }
            .boxed()
    }
}

fn unreadable(error: ParquetError) -> Error {
    match error {
        ParquetError::External(cause) => {
            cause.downcast::<Error>().map_or_else(malformed, |own| *own)
        }
        other => malformed(other),
    }
}

/// What all files of a scan share.
pub(super) struct DataFileReader {
    pub table: IcebergTable,
    pub fields: Vec<NestedField>,
    pub predicate: FilePredicate,
    pub name_mapping: Value,
}

impl DataFileReader {
    /// Ends early if nobody receives the rows.
    pub async fn read(
        &self,
        selection: FileSelection,
        out: &mpsc::Sender<ScannedRows>,
    ) -> Result<()> {
        let FileSelection { index, file, mut rows } = selection;
        let schema = Arc::new(Schema::new(arrow_fields(&self.fields)?));
        let parts = self.table.metadata.spec(file.spec_id)?.fields.iter().zip(&file.partition);
        let constants = parts
            .filter(|(part, _)| part.transform() == PartitionTransform::Identity)
            .map(|(part, value)| (part.source_id, value.clone()));
        let projection = FileProjection { constants: constants.collect() };
        // A count needs no data file.
        let mut batches = if self.fields.is_empty() {
            None
        } else {
            Some(self.open(&file, &mut rows).await?.build().map_err(unreadable)?)
        };
        let mut left = rows.into_iter();
        while left.len() > 0 {
            let stored = match &mut batches {
                Some(batches) => batches
                    .try_next()
                    .await
                    .map_err(unreadable)?
                    .ok_or_else(|| malformed("a file has fewer rows than its footer says"))?
                    .into(),
                None => StructArray::new_empty_fields(left.len().min(BATCH_ROWS), None),
            };
            let positions = Vec::from_iter(left.by_ref().take(arrow::array::Array::len(&stored)));
            let columns = projection.fields(&stored, &self.fields, &self.name_mapping)?;
            let columns = columns
                .into_iter()
                .zip(&self.fields)
                .map(|(column, field)| with_lineage(column, field.id, &file, &positions))
                .collect();
            let rows = RecordBatch::try_new_with_options(
                schema.clone(),
                columns,
                &RecordBatchOptions::new().with_row_count(Some(positions.len())),
            )?;
            if out.send(ScannedRows { index, positions, rows }).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Removes the rows of pruned row groups from `rows`.
    async fn open(
        &self,
        file: &ContentFile,
        rows: &mut RoaringBitmap,
    ) -> Result<ParquetRecordBatchStreamBuilder<RangeReader>> {
        if file.format != "PARQUET" {
            return Err(Error::unsupported(format!(
                "Iceberg files in {} are not supported",
                file.format
            )));
        }
        let mut reader = RangeReader::open(&self.table.io, file).await?;
        let footer = reader
            .get_metadata(None)
            .await
            .and_then(|footer| eddyline_formats::parquet::reader_metadata(&footer))
            .map_err(unreadable)?
            .0;
        let stored = footer.schema().fields();
        if footer.metadata().file_metadata().num_rows() != i64::from(file.rows) {
            return Err(malformed(
                "a file does not have the number of rows that its manifest says",
            ));
        }
        if self.name_mapping.is_null() && stored.iter().all(|field| stored_id(field).is_none()) {
            return Err(malformed(
                "a file has no field IDs, and the table has no schema.name-mapping.default",
            ));
        }
        let mask = ProjectionMask::roots(
            footer.parquet_schema(),
            self.fields
                .iter()
                .filter_map(|field| position_of(stored, field.id, &self.name_mapping)),
        );
        let (mut groups, mut selected) = (Vec::new(), BooleanBufferBuilder::new(0));
        let (mut end, mut batch_rows) = (0, BATCH_ROWS);
        for (at, group) in footer.metadata().row_groups().iter().enumerate() {
            let range = end..end + group.num_rows() as u32;
            end = range.end;
            if rows.range_cardinality(range.clone()) == 0
                || !self
                    .predicate
                    .may_match(&|field| group_bounds(&footer, group, field).unwrap_or_default())
            {
                rows.remove_range(range);
                continue;
            }
            groups.push(at);
            batch_rows = batch_rows
                .min(BATCH_BYTES / eddyline_formats::parquet::row_bytes(group, &mask).max(1) + 1);
            let (start, is_whole) = (selected.len(), rows.contains_range(range.clone()));
            selected.append_n(range.len(), is_whole);
            if !is_whole {
                rows.range(range.clone())
                    .for_each(|row| selected.set_bit(start + (row - range.start) as usize, true));
            }
        }
        let builder = ParquetRecordBatchStreamBuilder::new_with_metadata(reader, footer)
            .with_projection(mask)
            .with_batch_size(batch_rows);
        Ok(builder
            .with_row_groups(groups)
            .with_row_selection(RowSelection::from_filters(&[selected.finish().into()])))
    }
}

/// `None` unless the file stores the field in the table's type.
fn group_bounds(
    footer: &ArrowReaderMetadata,
    group: &RowGroupMetaData,
    field: &NestedField,
) -> Option<StoredBounds> {
    let root = position_of(footer.schema().fields(), field.id, &Value::Null)?;
    let leaf = (0..group.num_columns())
        .find(|leaf| footer.parquet_schema().get_column_root_idx(*leaf) == root)?;
    (*footer.schema().field(root).data_type() == field.of.to_arrow().ok()?)
        .then(|| StoredBounds::of_chunk(group.column(leaf), &field.of))
}

/// A row that stores no lineage inherits it from its file.
fn with_lineage(column: ArrayRef, id: i32, file: &ContentFile, positions: &[u32]) -> ArrayRef {
    let (Some(first), ROW_ID | LAST_UPDATED) = (file.first_row_id, id) else { return column };
    let inherited = positions.iter().map(|position| {
        if id == ROW_ID { first + i64::from(*position) } else { file.sequence_number }
    });
    Arc::new(Int64Array::from_iter_values(
        column
            .as_primitive::<Int64Type>()
            .iter()
            .zip(inherited)
            .map(|(stored, inherited)| stored.unwrap_or(inherited)),
    ))
}

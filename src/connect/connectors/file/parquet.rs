//! Reads one Parquet file: row groups are fetched and decoded one after another, and columns are
//! matched by name.
//!
//! The offset is the number of rows read. A value that does not fit its column makes an error
//! record of its row.

use super::fetch::{FetchedRange, SourceStore, fetch};
use super::offset::FileOffset;
use super::open::FileOpener;
use crate::{Offsets, SourceBatch, decode_error, error_at};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use eddyline_env::panics;
use eddyline_env::spawn;
use eddyline_formats::convert::FieldMapping;
use eddyline_formats::convert::from_arrow::{ArrayOrigin, BatchConverter};
use eddyline_formats::parquet::{reader_metadata, row_bytes};
use eddyline_formats::transcode::too_large;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_types::date_style::DateOrder;
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::arrow::async_reader::{
    AsyncFileReader, ParquetRecordBatchStream, ParquetRecordBatchStreamBuilder,
};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use std::ops::Range;
use std::sync::Arc;

/// Rows decoded at a time; batches are slices of them.
const DECODE_ROWS: usize = 8192;
const DECODE_BYTES: usize = 8 << 20;

/// Ranges of one object for the Parquet reader. Requests run on the shared runtime.
#[derive(Clone)]
struct ObjectReader {
    store: SourceStore,
    name: String,
    size: u64,
}

impl AsyncFileReader for ObjectReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, parquet::errors::Result<Bytes>> {
        let (store, name) = (self.store.clone(), self.name.clone());
        async move {
            let request =
                spawn::task("read a file", async move { fetch(&store, &name, range).await });
            match request.await.map_err(|e| ParquetError::General(e.to_string()))? {
                Ok(FetchedRange::Bytes(bytes)) => Ok(bytes),
                Ok(FetchedRange::Gone(why)) => Err(ParquetError::General(why.to_owned())),
                Err(e) => Err(ParquetError::External(Box::new(e))),
            }
        }
        .boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, parquet::errors::Result<Arc<ParquetMetaData>>> {
        async move {
            let size = self.size;
            match ParquetMetaDataReader::new().load_and_finish(&mut *self, size).await {
                Ok(footer) => Ok(Arc::new(footer)),
                Err(error @ ParquetError::External(_)) => Err(error),
                Err(error) => self.repaired_footer().await.map(Arc::new).ok_or(error),
            }
        }
        .boxed()
    }
}

impl ObjectReader {
    async fn footer(&mut self) -> Result<(ArrowReaderMetadata, Schema)> {
        let footer =
            panics::decode_async(async { reader_metadata(&*self.get_metadata(None).await?) }).await;
        footer.ok_or_else(|| unreadable("its footer is damaged"))?.map_err(unreadable)
    }

    /// See [`super::thrift`].
    async fn repaired_footer(&mut self) -> Option<ParquetMetaData> {
        let end = self.size.checked_sub(8)?;
        let tail = self.get_bytes(end..self.size).await.ok()?;
        let length = u32::from_le_bytes(tail.strip_suffix(b"PAR1")?.try_into().ok()?);
        let footer = self.get_bytes(end.checked_sub(length.into())?..end).await.ok()?;
        ParquetMetaDataReader::decode_metadata(&super::thrift::without_optional_fields(&footer)?)
            .ok()
    }
}

/// A file being read.
pub(crate) struct ParquetFile {
    split: String,
    stream: ParquetRecordBatchStream<ObjectReader>,
    /// Of the fields that are read, with their extension types.
    fields: SchemaRef,
    schema: SchemaRef,
    converter: BatchConverter,
    date_order: DateOrder,
    /// Decoded rows not yet returned.
    rest: Option<RecordBatch>,
    errors: Vec<ErrorRecord>,
    state: FileOffset,
    total_rows: u64,
}

fn unreadable(why: impl std::fmt::Display) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("the file cannot be read as Parquet: {why}"))
}

impl ParquetFile {
    /// The fields of a file.
    pub(super) async fn schema(opener: &FileOpener, size: u64) -> Result<Schema> {
        Ok(ObjectReader { store: opener.store.clone(), name: opener.name.clone(), size }
            .footer()
            .await?
            .1)
    }

    /// Opens the file and skips `state.at` rows. Fails if it is not a Parquet file with these
    /// columns.
    pub(super) async fn open(opener: &FileOpener, mut state: FileOffset) -> Result<Self> {
        let mut reader = ObjectReader {
            store: opener.store.clone(),
            name: opener.name.clone(),
            size: state.size,
        };
        let (metadata, fields) = reader.footer().await?;
        let names: Vec<&str> = fields.fields().iter().map(|field| field.name().as_str()).collect();
        let binding = FieldMapping::new(
            &names,
            &[],
            &opener.columns.iter().map(|column| Some(column.name.clone())).collect::<Vec<_>>(),
        );
        if binding.matched() == 0 {
            let error = Error::user(SqlState::DATA_EXCEPTION, "the file has none of the columns");
            return Err(
                error.with_detail(format!("It has {}.", names[..names.len().min(20)].join(", ")))
            );
        }
        let read: Vec<usize> =
            (0..names.len()).filter(|field| !binding.0[*field].is_empty()).collect();
        let mask = ProjectionMask::roots(metadata.parquet_schema(), read.iter().copied());
        let groups = metadata.metadata().row_groups();
        let chunks = groups
            .iter()
            .flat_map(|group| group.columns().iter().enumerate())
            .filter(|(leaf, _)| mask.leaf_included(*leaf));
        let limit = opener.spec.decompression_limit(state.size);
        if chunks.fold(0u64, |sum, (_, chunk)| {
            sum.saturating_add(chunk.uncompressed_size().max(0) as u64)
        }) > limit
        {
            return Err(too_large(limit));
        }
        let has_path = |column: usize| {
            binding
                .source_of(column)
                .is_some_and(|(field, path)| has_path(fields.field(field).data_type(), path))
        };
        let mut errors =
            if state.at == 0 { opener.missing_columns(has_path, &names, None) } else { Vec::new() };
        if opener.has_dates_as_text(&eddyline_formats::infer::arrow_columns(&fields)) {
            errors.extend(opener.detect_date_order(&mut state).await?);
        }
        let batch_rows = groups
            .iter()
            .map(|group| DECODE_BYTES / row_bytes(group, &mask).max(1))
            .fold(DECODE_ROWS, usize::min)
            .max(1);
        let total_rows = metadata.metadata().file_metadata().num_rows().max(0) as u64;
        let builder = ParquetRecordBatchStreamBuilder::new_with_metadata(reader, metadata)
            .with_projection(mask);
        Ok(ParquetFile {
            split: opener.split(),
            stream: builder
                .with_offset(state.at as usize)
                .with_batch_size(batch_rows)
                .build()
                .map_err(unreadable)?,
            fields: Arc::new(fields.project(&read)?),
            schema: schema_of(&opener.columns),
            converter: BatchConverter::new(&opener.columns, &opener.defaults)
                .inferred(opener.spec.is_inferred),
            date_order: opener.spec.date_order.or(state.date_order()).unwrap_or_default(),
            rest: None,
            errors,
            state: FileOffset { line: 0, done: false, ..state },
            total_rows,
        })
    }

    /// The next rows, or `None` at the end. Cancel-safe: what was decoded is kept in `self` before
    /// anything is given.
    pub(crate) async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        if self.state.done {
            return Ok(None);
        }
        let rows = match self.read(max_rows.max(1)).await {
            Ok(rows) => rows,
            Err(error) => {
                self.errors.push(decode_error("source", &error, None, &self.split, None, None));
                self.state = std::mem::take(&mut self.state).abandon();
                RecordBatch::new_empty(self.schema.clone())
            }
        };
        let offsets = Offsets::from([(self.split.clone(), self.state.to_text())]);
        Ok(Some(SourceBatch::new(rows, std::mem::take(&mut self.errors), offsets)))
    }

    async fn read(&mut self, max_rows: usize) -> Result<RecordBatch> {
        if self.rest.is_none() {
            // The library panics on some damaged pages.
            let next = panics::decode_async(self.stream.next())
                .await
                .ok_or_else(|| unreadable("a page is damaged"))?;
            self.rest = next.transpose().map_err(unreadable)?;
        }
        let Some(batch) = self.rest.take() else {
            self.state.done = true;
            return if self.state.at < self.total_rows {
                Err(unreadable("it has fewer rows than its footer declares"))
            } else {
                Ok(RecordBatch::new_empty(self.schema.clone()))
            };
        };
        let mut count = batch.num_rows().min(max_rows);
        let (mut rows, mut rejected) = self.date_order.scope(|| {
            self.converter.convert(&self.fields, &batch.slice(0, count), |_| ArrayOrigin::Foreign)
        })?;
        if let Some((first_left, _)) = rejected.get(MAX_RECORDS_PER_EPOCH) {
            (count, rows) = (*first_left, rows.slice(0, first_left - MAX_RECORDS_PER_EPOCH));
            rejected.truncate(MAX_RECORDS_PER_EPOCH);
        }
        for (row, (error, column)) in rejected {
            let position =
                serde_json::json!({ "file": self.split, "row": self.state.at + row as u64 + 1 });
            self.errors.push(error_at(&position, "decode", &error, column, None));
        }
        self.rest =
            (count < batch.num_rows()).then(|| batch.slice(count, batch.num_rows() - count));
        self.state.at += count as u64;
        self.state.done = self.state.at >= self.total_rows;
        Ok(rows)
    }
}

/// Whether a type can contain a path of field names.
fn has_path(of: &arrow::datatypes::DataType, path: &str) -> bool {
    let arrow::datatypes::DataType::Struct(fields) = of else {
        return path.is_empty() || of.is_nested();
    };
    let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
    let binding = FieldMapping::new(&names, &[], &[Some(path.to_owned())]);
    path.is_empty()
        || binding
            .source_of(0)
            .is_some_and(|(field, rest)| has_path(fields[field].data_type(), rest))
}

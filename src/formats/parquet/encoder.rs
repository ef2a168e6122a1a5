//! Encodes the row groups of one Parquet file in parallel.

use crate::convert::from_arrow::EXTENSION;
use crate::writer_pool::{WriterPool, WriterTask};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, Result};
use parquet::arrow::arrow_writer::{
    ArrowColumnChunk, ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves,
};
use parquet::arrow::{ArrowSchemaConverter, add_encoded_arrow_schema_to_metadata};
use parquet::basic::LogicalType;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{Type, TypePtr};
use std::collections::VecDeque;
use std::sync::Arc;

fn failed(error: ParquetError) -> Error {
    Error::internal(format!("a Parquet file cannot be written: {error}"))
}

/// A file that is built in memory. Its rows keep their order.
pub struct ParquetEncoder {
    pool: WriterPool,
    file: SerializedFileWriter<Vec<u8>>,
    factory: Arc<ArrowRowGroupWriterFactory>,
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
    running: VecDeque<WriterTask<Vec<ArrowColumnChunk>>>,
}

impl ParquetEncoder {
    /// With `embeds_schema`, Arrow readers get the same types back.
    pub fn new(
        schema: SchemaRef,
        mut properties: WriterProperties,
        embeds_schema: bool,
        pool: WriterPool,
    ) -> Result<Self> {
        let leaves =
            schema.flattened_fields().into_iter().filter(|field| !field.data_type().is_nested());
        let mut uuids = leaves
            .map(|field| field.metadata().get(EXTENSION).is_some_and(|name| name == "arrow.uuid"));
        let root = ArrowSchemaConverter::new()
            .convert(&schema)
            .and_then(|columns| with_uuids(&columns.root_schema_ptr(), &mut uuids));
        if embeds_schema {
            add_encoded_arrow_schema_to_metadata(&schema, &mut properties);
        }
        let file = root
            .and_then(|root| SerializedFileWriter::new(Vec::new(), root, Arc::new(properties)))
            .map_err(failed)?;
        let factory =
            Arc::new(ArrowRowGroupWriterFactory::try_new(&file, schema.clone()).map_err(failed)?);
        Ok(ParquetEncoder {
            pool,
            file,
            factory,
            buffered: Vec::new(),
            buffered_bytes: 0,
            running: VecDeque::new(),
        })
    }

    /// Of the row groups that are complete.
    pub fn encoded_bytes(&self) -> usize {
        self.file.bytes_written()
    }

    /// Of the rows that wait for a writer.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    pub async fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let row_bytes = slice_bytes(rows) / rows.num_rows().max(1) + 1;
        let step = self.pool.part_bytes() / row_bytes + 1;
        for start in (0..rows.num_rows()).step_by(step) {
            let part = rows.slice(start, step.min(rows.num_rows() - start));
            // An array has a few allocations, however short it is.
            self.buffered_bytes += part.num_rows() * row_bytes + part.num_columns() * 256;
            self.buffered.push(part);
            if self.buffered_bytes >= self.pool.part_bytes() {
                self.end_row_group().await?;
            }
        }
        self.collect(self.pool.writers()).await
    }

    /// Hands the buffered rows to a writer.
    pub async fn end_row_group(&mut self) -> Result<()> {
        if !self.buffered.is_empty() {
            let factory = self.factory.clone();
            let number = self.file.flushed_row_groups().len() + self.running.len();
            let batches = std::mem::take(&mut self.buffered);
            self.buffered_bytes = 0;
            self.running.push_back(
                self.pool
                    .start(move || {
                        factory
                            .create_column_writers(number)
                            .and_then(|writers| encode(writers, &batches))
                            .map_err(failed)
                    })
                    .await,
            );
        }
        Ok(())
    }

    /// Appends the finished row groups, and waits until at most `pending` others are left.
    pub async fn collect(&mut self, pending: usize) -> Result<()> {
        while (self.running.len() > pending
            || self.running.front().is_some_and(|task| task.0.is_finished()))
            && let Some(task) = self.running.pop_front()
        {
            let chunks = task.join().await?;
            self.append(chunks).map_err(failed)?;
        }
        Ok(())
    }

    fn append(&mut self, chunks: Vec<ArrowColumnChunk>) -> Result<(), ParquetError> {
        let mut group = self.file.next_row_group()?;
        chunks.into_iter().try_for_each(|chunk| chunk.append_to_row_group(&mut group))?;
        group.close().map(drop)
    }

    /// The bytes since the last call.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(self.file.inner_mut())
    }

    /// Returns the remaining bytes and the footer.
    pub async fn finish(mut self) -> Result<(Vec<u8>, ParquetMetaData)> {
        self.end_row_group().await?;
        self.collect(0).await?;
        let footer = self.file.finish().map_err(failed)?;
        Ok((self.take_bytes(), footer))
    }
}

/// One column at a time, because each open one holds a dictionary and a compressor.
fn encode(
    writers: Vec<ArrowColumnWriter>,
    batches: &[RecordBatch],
) -> Result<Vec<ArrowColumnChunk>, ParquetError> {
    let mut writers = writers.into_iter();
    let mut chunks = Vec::new();
    for (at, field) in batches[0].schema_ref().fields().iter().enumerate() {
        let mut open = Vec::new();
        for batch in batches {
            let leaves = compute_leaves(field, batch.column(at))?;
            open.extend(writers.by_ref().take(leaves.len() - open.len()));
            leaves
                .iter()
                .zip(&mut open)
                .try_for_each(|(leaf, writer)| ArrowColumnWriter::write(writer, leaf))?;
        }
        for writer in open {
            chunks.push(writer.close()?);
        }
    }
    Ok(chunks)
}

/// Annotates the leaves that are UUIDs.
fn with_uuids(
    of: &TypePtr,
    uuids: &mut dyn Iterator<Item = bool>,
) -> Result<TypePtr, ParquetError> {
    let info = of.get_basic_info();
    if let Type::GroupType { fields, .. } = of.as_ref() {
        let fields =
            fields.iter().map(|field| with_uuids(field, uuids)).collect::<Result<_, _>>()?;
        return Ok(Arc::new(Type::GroupType { basic_info: info.clone(), fields }));
    }
    if uuids.next() != Some(true) {
        return Ok(of.clone());
    }
    let uuid = Type::primitive_type_builder(of.name(), of.get_physical_type())
        .with_length(16)
        .with_logical_type(Some(LogicalType::Uuid));
    uuid.with_repetition(info.repetition())
        .with_id(info.has_id().then(|| info.id()))
        .build()
        .map(Arc::new)
}

//! Spreads rows over a data file for each partition. Files are encoded and uploaded in parallel.

use crate::format::literal::SingleValue;
use crate::format::manifest::ContentFile;
use crate::format::metrics::FileMetrics;
use crate::format::partition::{PartitionTransform, PartitionTuple};
use crate::format::schema::{arrow_fields, field_by_id};
use crate::key_index::RowAddress;
use crate::{CONCURRENT_REQUESTS, IcebergTable, NestedField, TableMetadata};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Float32Type, Float64Type, Schema, SchemaRef};
use eddyline_env::spawn;
use eddyline_formats::parquet::ParquetEncoder;
use eddyline_formats::writer_pool::{WriterLease, WriterPool, WriterTask};
use eddyline_types::{Error, Result};
use parquet::basic::Compression;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

const DEFAULT_FILE_BYTES: usize = 128 << 20;
const MAX_FILE_ROWS: u32 = 1 << 28;
/// Under memory pressure, fewer buffered bytes end the file instead of its row group.
const MIN_ROW_GROUP_BYTES: usize = 1 << 20;
const BOUND_BYTES: usize = 32;
/// A column with more distinct values than fit gains little from a dictionary.
const DICTIONARY_BYTES: usize = 256 << 10;
/// What an open file keeps of each column's schema and footer, about.
const COLUMN_BYTES: usize = 1 << 10;

/// A file is in memory until it is complete.
pub(super) fn target_file_bytes(table: &TableMetadata, pool: &WriterPool) -> usize {
    table
        .property("write.target-file-size-bytes")
        .unwrap_or(DEFAULT_FILE_BYTES)
        .min(pool.memory_bytes() / 4)
}

pub(super) fn parquet_properties(table: &TableMetadata) -> Result<WriterPropertiesBuilder> {
    let compression = match table.property::<String>("write.parquet.compression-codec").as_deref() {
        None | Some("zstd") => Compression::ZSTD(Default::default()),
        Some("gzip") => Compression::GZIP(Default::default()),
        Some("brotli") => Compression::BROTLI(Default::default()),
        Some("snappy") => Compression::SNAPPY,
        Some("lz4" | "lz4_raw") => Compression::LZ4_RAW,
        Some("uncompressed" | "none") => Compression::UNCOMPRESSED,
        Some(other) => {
            return Err(Error::unsupported(format!(
                "write.parquet.compression-codec {other} is not supported"
            )));
        }
    };
    Ok(WriterProperties::builder()
        .set_compression(compression)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_dictionary_page_size_limit(DICTIONARY_BYTES))
}

/// The values of a field, which may be inside structs.
fn values_of(columns: &[ArrayRef], fields: &[NestedField], id: i32) -> Option<ArrayRef> {
    columns.iter().zip(fields).find_map(|(column, field)| {
        if field.id == id {
            return Some(column.clone());
        }
        let inner = values_of(column.as_struct_opt()?.columns(), field.of.children(), id)?;
        arrow::compute::nullif(&inner, &arrow::compute::is_null(column).ok()?).ok()
    })
}

fn nan_count(values: &dyn Array) -> Option<usize> {
    let singles = || {
        Some(
            values
                .as_primitive_opt::<Float32Type>()?
                .iter()
                .flatten()
                .filter(|value| value.is_nan())
                .count(),
        )
    };
    values
        .as_primitive_opt::<Float64Type>()
        .map(|values| values.iter().flatten().filter(|value| value.is_nan()).count())
        .or_else(singles)
}

struct OpenDataFile {
    next: RowAddress,
    encoder: ParquetEncoder,
    nan_counts: BTreeMap<i32, i64>,
    columns: usize,
}

impl OpenDataFile {
    fn memory_bytes(&self) -> usize {
        self.encoder.encoded_bytes() + self.encoder.buffered_bytes() + self.columns * COLUMN_BYTES
    }
}

pub(super) struct DataFileWriter {
    table: IcebergTable,
    pub fields: Arc<[NestedField]>,
    pub schema: SchemaRef,
    lease: WriterLease,
    open: HashMap<PartitionTuple, OpenDataFile>,
    /// With the memory that each holds.
    closing: VecDeque<(usize, WriterTask<(u32, ContentFile)>)>,
    written: Vec<(u32, ContentFile)>,
    opened: u32,
}

impl DataFileWriter {
    pub fn new(table: &IcebergTable, fields: Vec<NestedField>, pool: &WriterPool) -> Result<Self> {
        Ok(DataFileWriter {
            table: table.clone(),
            schema: Arc::new(Schema::new(arrow_fields(&fields)?)),
            fields: fields.into(),
            lease: pool.lease(),
            open: HashMap::new(),
            closing: VecDeque::new(),
            written: Vec::new(),
            opened: 0,
        })
    }

    /// The rows of each partition.
    fn split(&self, rows: &RecordBatch) -> Result<HashMap<PartitionTuple, Vec<u32>>> {
        let mut columns: Vec<Vec<Option<SingleValue>>> = Vec::new();
        for part in &self.table.metadata.spec(self.table.metadata.default_spec_id)?.fields {
            let transform = part.transform();
            if transform == PartitionTransform::Unknown {
                return Err(Error::unsupported(format!(
                    "the partition transform {} is not supported",
                    part.transform
                )));
            }
            columns.push(
                match values_of(rows.columns(), &self.fields, part.source_id)
                    .zip(field_by_id(&self.fields, part.source_id))
                {
                    Some((values, field)) => SingleValue::of_array(&values)?
                        .into_iter()
                        .map(|value| transform.apply(value?, &field.of))
                        .collect(),
                    None => vec![None; rows.num_rows()],
                },
            );
        }
        let all = Vec::from_iter(0..rows.num_rows() as u32);
        let mut partitions: HashMap<PartitionTuple, Vec<u32>> = HashMap::new();
        for run in all.chunk_by(|a, b| {
            columns.iter().all(|column| column[*a as usize] == column[*b as usize])
        }) {
            partitions
                .entry(columns.iter().map(|column| column[run[0] as usize].clone()).collect())
                .or_default()
                .extend(run);
        }
        Ok(partitions)
    }

    /// Returns where each row is. Files are numbered from 0.
    pub async fn write(&mut self, rows: &RecordBatch) -> Result<Vec<RowAddress>> {
        let mut addresses = vec![RowAddress { file: 0, position: 0 }; rows.num_rows()];
        for (partition, picks) in spawn::waiting(|| self.split(rows))? {
            if self.open.len() * self.fields.len() * COLUMN_BYTES > self.lease.memory_bytes() / 2 {
                self.free_memory().await?;
            }
            let mut file = self.open.remove(&partition).map_or_else(|| self.open_file(), Ok)?;
            for row in &picks {
                addresses[*row as usize] = file.next;
                file.next.position += 1;
            }
            let part = if picks.len() == rows.num_rows() {
                rows.clone()
            } else {
                take_record_batch(rows, &UInt32Array::from(picks))?
            };
            for (column, field) in part.columns().iter().zip(self.fields.iter()) {
                nan_count(column).into_iter().for_each(|count| {
                    *file.nan_counts.entry(field.id).or_default() += count as i64
                });
            }
            file.encoder.write(&part).await?;
            if file.encoder.encoded_bytes()
                >= target_file_bytes(&self.table.metadata, &self.lease.pool)
                || file.next.position >= MAX_FILE_ROWS
            {
                self.close(partition, file).await?;
            } else {
                self.open.insert(partition, file);
            }
        }
        self.free_memory().await.map(|()| addresses)
    }

    fn open_file(&mut self) -> Result<OpenDataFile> {
        let properties = parquet_properties(&self.table.metadata)?
            .set_statistics_truncate_length(Some(BOUND_BYTES))
            .build();
        let encoder =
            ParquetEncoder::new(self.schema.clone(), properties, false, self.lease.pool.clone())?;
        self.opened += 1;
        let next = RowAddress { file: self.opened - 1, position: 0 };
        Ok(OpenDataFile { next, encoder, nan_counts: BTreeMap::new(), columns: self.fields.len() })
    }

    async fn free_memory(&mut self) -> Result<()> {
        for file in self.open.values_mut() {
            file.encoder.collect(usize::MAX).await?;
        }
        let mut by_size = Vec::from_iter(
            self.open.iter().map(|(partition, file)| (file.memory_bytes(), partition.clone())),
        );
        by_size.sort_unstable();
        let mut held: usize = by_size.iter().map(|(bytes, _)| bytes).sum();
        while held > self.lease.memory_bytes() / 2
            && let Some((partition, mut file)) =
                by_size.pop().and_then(|(_, partition)| self.open.remove_entry(&partition))
        {
            if file.encoder.buffered_bytes() < MIN_ROW_GROUP_BYTES.max(file.memory_bytes() / 4) {
                held -= file.memory_bytes();
                self.close(partition, file).await?;
            } else {
                held -= file.encoder.buffered_bytes();
                file.encoder.end_row_group().await?;
                self.open.insert(partition, file);
            }
        }
        Ok(())
    }

    /// The columns whose values may appear in manifests.
    fn measured_fields(&self) -> Vec<NestedField> {
        let mode = |name: &str| {
            self.table.metadata.property::<String>(&format!("write.metadata.metrics.{name}"))
        };
        let has_bounds = |field: &&NestedField| {
            !matches!(
                mode(&format!("column.{}", field.name)).or_else(|| mode("default")).as_deref(),
                Some("none" | "counts")
            )
        };
        self.fields.iter().filter(has_bounds).cloned().collect()
    }

    async fn close(&mut self, partition: PartitionTuple, file: OpenDataFile) -> Result<()> {
        let bytes = file.memory_bytes();
        while (self.closing.len() >= CONCURRENT_REQUESTS
            || self.closing.iter().fold(bytes, |all, (held, _)| all + held)
                > self.lease.memory_bytes() / 4)
            && let Some((_, task)) = self.closing.pop_front()
        {
            self.written.push(task.join().await?);
        }
        let (table, fields) = (self.table.clone(), self.measured_fields());
        let upload = async move {
            let stored =
                upload(&table, file.encoder, &fields, &file.nan_counts, ".parquet").await?;
            Ok((
                file.next.file,
                ContentFile { spec_id: table.metadata.default_spec_id, partition, ..stored },
            ))
        };
        self.closing.push_back((bytes, WriterTask(spawn::task("upload of a data file", upload))));
        Ok(())
    }

    pub async fn close_all(&mut self) -> Result<()> {
        for (partition, file) in std::mem::take(&mut self.open) {
            self.close(partition, file).await?;
        }
        Ok(())
    }

    /// The files, by their numbers.
    pub async fn finish(mut self) -> Result<Vec<ContentFile>> {
        self.close_all().await?;
        for (_, task) in self.closing {
            self.written.push(task.join().await?);
        }
        self.written.sort_by_key(|(number, _)| *number);
        Ok(self.written.into_iter().map(|(_, file)| file).collect())
    }
}

/// Completes a Parquet file. Its entry still lacks the partition.
pub(super) async fn upload(
    table: &IcebergTable,
    encoder: ParquetEncoder,
    fields: &[NestedField],
    nan_counts: &BTreeMap<i32, i64>,
    suffix: &str,
) -> Result<ContentFile> {
    let (bytes, footer) = encoder.finish().await?;
    let file = ContentFile {
        path: table.new_location("data", "", suffix).into(),
        format: "PARQUET".into(),
        rows: footer.file_metadata().num_rows() as u32,
        size_bytes: bytes.len() as u64,
        metrics: FileMetrics::of_footer(&footer, fields, nan_counts)?,
        ..ContentFile::default()
    };
    table.io.put(&file.path, bytes).await.map(|()| file)
}

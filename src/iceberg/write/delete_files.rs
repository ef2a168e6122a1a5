//! Writes deleted positions: as deletion vectors in format 3, and as position delete files, each
//! for one data file, in format 2.

use super::data_files::{parquet_properties, upload};
use crate::format::manifest::{ContentFile, ContentKind};
use crate::format::puffin::PuffinWriter;
use crate::format::schema::{arrow_fields, position_delete_fields};
use crate::{IcebergTable, concurrently};
use arrow::array::{Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Schema;
use eddyline_formats::parquet::ParquetEncoder;
use eddyline_formats::writer_pool::WriterPool;
use eddyline_types::Result;
use futures::FutureExt;
use roaring::RoaringBitmap;
use std::sync::Arc;

const BATCH_ROWS: usize = 4096;

/// An entry for each data file, in their order.
pub(super) async fn write(
    table: &IcebergTable,
    deletes: &[(Arc<ContentFile>, RoaringBitmap)],
    pool: &WriterPool,
) -> Result<Vec<ContentFile>> {
    let stored = if table.metadata.format_version > 2 && !deletes.is_empty() {
        write_vectors(table, deletes).await?
    } else {
        let requests =
            Vec::from_iter(deletes.iter().map(|(data, positions)| {
                write_positions(table, &data.path, positions, pool).boxed()
            }));
        concurrently(requests).await?
    };
    let entries = stored.into_iter().zip(deletes).map(|(file, (data, positions))| ContentFile {
        kind: ContentKind::PositionDeletes,
        spec_id: data.spec_id,
        partition: data.partition.clone(),
        rows: positions.len() as u32,
        referenced_file: Some(data.path.clone()),
        ..file
    });
    Ok(entries.collect())
}

async fn write_vectors(
    table: &IcebergTable,
    deletes: &[(Arc<ContentFile>, RoaringBitmap)],
) -> Result<Vec<ContentFile>> {
    let mut puffin = PuffinWriter::new();
    let vectors: Vec<_> = deletes
        .iter()
        .map(|(data, positions)| puffin.add_vector(&data.path, positions))
        .collect::<Result<_>>()?;
    let bytes = puffin.finish();
    let path = table.new_location("data", "", "-deletes.puffin").into();
    let file = ContentFile {
        path,
        format: "PUFFIN".into(),
        size_bytes: bytes.len() as u64,
        ..ContentFile::default()
    };
    table.io.put(&file.path, bytes).await?;
    Ok(vectors
        .into_iter()
        .map(|vector| ContentFile { vector: Some(vector), ..file.clone() })
        .collect())
}

async fn write_positions(
    table: &IcebergTable,
    data_file: &str,
    positions: &RoaringBitmap,
    pool: &WriterPool,
) -> Result<ContentFile> {
    let fields = position_delete_fields();
    let schema = Arc::new(Schema::new(arrow_fields(&fields)?));
    // Readers take the data file from the bounds of the paths.
    let properties = parquet_properties(&table.metadata)?
        .set_statistics_truncate_length(None)
        .set_column_dictionary_enabled("pos".into(), false);
    let mut encoder = ParquetEncoder::new(schema.clone(), properties.build(), false, pool.clone())?;
    let paths = StringArray::from(vec![data_file; BATCH_ROWS.min(positions.len() as usize)]);
    let mut left = positions.iter();
    while left.len() > 0 {
        let part = Int64Array::from_iter_values(left.by_ref().take(BATCH_ROWS).map(i64::from));
        encoder
            .write(&RecordBatch::try_new(
                schema.clone(),
                vec![Arc::new(paths.slice(0, part.len())), Arc::new(part)],
            )?)
            .await?;
    }
    upload(table, encoder, &fields, &Default::default(), "-deletes.parquet").await
}

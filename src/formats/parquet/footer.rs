//! Normalizes a Parquet footer: repairs known writer bugs and selects lossless types.

use crate::convert::from_arrow::{EXTENSION, EXTENSIONS};
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::{ConvertedType, LogicalType, Type as Physical};
use parquet::errors::Result;
use parquet::file::metadata::{FileMetaData, ParquetMetaData, RowGroupMetaData};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};
use std::sync::Arc;

/// What the reader is built from, and the Arrow schema of its batches with their extension types.
pub fn reader_metadata(footer: &ParquetMetaData) -> Result<(ArrowReaderMetadata, Schema)> {
    let file = footer.file_metadata();
    let groups =
        footer.row_groups().iter().map(without_false_dictionaries).collect::<Result<Vec<_>>>()?;
    // Some writers leave the total at 0.
    let rows = groups.iter().fold(0i64, |sum, group| sum.saturating_add(group.num_rows()));
    let columns = Arc::new(SchemaDescriptor::new(with_raw_intervals(
        &file.schema_descr().root_schema_ptr(),
    )?));
    let leaves = file.schema_descr().columns();
    let mended = FileMetaData::new(
        file.version(),
        rows,
        file.created_by().map(str::to_owned),
        file.key_value_metadata().cloned(),
        columns,
        None,
    );
    let mended = Arc::new(ParquetMetaData::new(mended, groups));
    // The Arrow schema that a writer has embedded is only a hint.
    let found =
        ArrowReaderMetadata::try_new(mended.clone(), ArrowReaderOptions::new()).or_else(|_| {
            ArrowReaderMetadata::try_new(
                mended.clone(),
                ArrowReaderOptions::new().with_skip_arrow_metadata(true),
            )
        })?;
    let mut left = leaves.iter();
    let schema = Schema::new(
        found.schema().fields().iter().map(|field| retyped(field, &mut left)).collect::<Vec<_>>(),
    );
    let is_same = schema
        .fields()
        .iter()
        .zip(found.schema().fields())
        .all(|(new, old)| new.data_type() == old.data_type());
    let options = ArrowReaderOptions::new().with_schema(Arc::new(schema.clone()));
    Ok((if is_same { found } else { ArrowReaderMetadata::try_new(mended, options)? }, schema))
}

/// A dictionary page cannot be at offset 0, where the magic number is. Some writers mean "none" by
/// it.
fn without_false_dictionaries(group: &RowGroupMetaData) -> Result<RowGroupMetaData> {
    let chunks = group.columns().iter().map(|chunk| {
        let offset = chunk.dictionary_page_offset().filter(|offset| *offset > 0);
        chunk.clone().into_builder().set_dictionary_page_offset(offset).build()
    });
    group.clone().into_builder().set_column_metadata(chunks.collect::<Result<_>>()?).build()
}

/// The library drops the months of an INTERVAL, so its bytes are read instead.
fn with_raw_intervals(of: &TypePtr) -> Result<TypePtr> {
    let info = of.get_basic_info();
    Ok(match of.as_ref() {
        Type::GroupType { basic_info, fields } => Arc::new(Type::GroupType {
            basic_info: basic_info.clone(),
            fields: fields.iter().map(with_raw_intervals).collect::<Result<_>>()?,
        }),
        Type::PrimitiveType { .. } if info.converted_type() == ConvertedType::INTERVAL => {
            let bytes = Type::primitive_type_builder(of.name(), Physical::FIXED_LEN_BYTE_ARRAY);
            Arc::new(bytes.with_length(12).with_repetition(info.repetition()).build()?)
        }
        Type::PrimitiveType { .. } => of.clone(),
    })
}

/// Retypes a field from its leaf columns. INT96 is read as microseconds: nanoseconds overflow
/// outside the years 1677 to 2262.
fn retyped(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let mut metadata = field.metadata().clone();
    let of = match field.data_type() {
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().map(|field| retyped(field, leaves)).collect())
        }
        DataType::List(item) => DataType::List(retyped(item, leaves)),
        DataType::LargeList(item) => DataType::LargeList(retyped(item, leaves)),
        DataType::FixedSizeList(item, size) => {
            DataType::FixedSizeList(retyped(item, leaves), *size)
        }
        DataType::Map(pairs, is_sorted) => DataType::Map(retyped(pairs, leaves), *is_sorted),
        other => {
            let Some(leaf) = leaves.next() else { return field.clone() };
            let [uuid, json, interval] = EXTENSIONS;
            let extension = match (leaf.logical_type_ref(), leaf.converted_type()) {
                (Some(LogicalType::Uuid), _) => Some(uuid),
                (_, ConvertedType::JSON) => Some(json),
                (_, ConvertedType::INTERVAL) => Some(interval),
                _ => None,
            };
            metadata.extend(extension.map(|name| (EXTENSION.to_owned(), name.to_owned())));
            match other {
                DataType::Timestamp(_, zone) if leaf.physical_type() == Physical::INT96 => {
                    DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
                }
                other => other.clone(),
            }
        }
    };
    Arc::new(field.as_ref().clone().with_data_type(of).with_metadata(metadata))
}

/// The mean decoded size of a row. Older writers do not record the size of strings that a
/// dictionary repeats.
pub fn row_bytes(group: &RowGroupMetaData, mask: &parquet::arrow::ProjectionMask) -> usize {
    let chunks = group.columns().iter().enumerate().filter(|(leaf, _)| mask.leaf_included(*leaf));
    let sizes = chunks.map(|(_, chunk)| {
        chunk.unencoded_byte_array_data_bytes().unwrap_or(chunk.uncompressed_size()).max(0)
    });
    (sizes.fold(0, i64::saturating_add) / group.num_rows().max(1)) as usize
}

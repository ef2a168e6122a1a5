//! Rows as the bytes of one file.

use crate::messages::encodings::FileOutput;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, RecordBatch, StructArray};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use eddyline_formats::convert::from_arrow::EXTENSION;
use eddyline_formats::csv::CsvWriter;
use eddyline_formats::json_rows::JsonRows;
use eddyline_formats::parquet::ParquetEncoder;
use eddyline_formats::writer_pool::WriterPool;
use eddyline_types::conversion::{exported_numbers, is_exported_as_text, texts};
use eddyline_types::nested::{has_leaf, map_leaves};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::UUID;
use eddyline_types::{Error, Result, map};
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use std::sync::Arc;

const TEXT_PART_ROWS: usize = 1 << 15;

impl FileOutput {
    pub(super) fn extension(self) -> &'static str {
        match self {
            FileOutput::Csv(..) => "csv",
            FileOutput::Json => "json",
            FileOutput::Parquet => "parquet",
        }
    }

    /// The rows with a number that the format cannot hold.
    pub(super) fn unfit_rows(self, rows: &RecordBatch) -> Vec<(usize, Error)> {
        let problem = |values: &ArrayRef| {
            portable("", &map_leaves(values, &|leaf| Ok(leaf.clone())).ok()?).err()
        };
        let has_numbers = |values: &&ArrayRef| {
            matches!(self, FileOutput::Parquet)
                && has_leaf(values.data_type(), &DataType::is_sql_numeric)
        };
        let unfit = Vec::from_iter(
            rows.columns().iter().filter(has_numbers).filter(|values| problem(values).is_some()),
        );
        (0..rows.num_rows())
            .filter_map(|row| {
                Some((row, unfit.iter().find_map(|values| problem(&values.slice(row, 1)))?))
            })
            .collect()
    }

    /// The pool's writers encode parts of the file in parallel.
    pub(super) async fn encode(self, rows: &RecordBatch, pool: &WriterPool) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        let csv = match self {
            FileOutput::Parquet => {
                let rows = eddyline_env::spawn::waiting(|| portable_rows(rows))?;
                let mut encoder = parquet_encoder(rows.schema(), pool.clone())?;
                encoder.write(&rows).await?;
                return Ok(encoder.finish().await?.0);
            }
            FileOutput::Csv(writer, has_header) => {
                if has_header {
                    writer.header(
                        rows.schema_ref().fields().iter().map(|field| field.name()),
                        &mut out,
                    );
                }
                Some(writer)
            }
            FileOutput::Json => None,
        };
        let mut parts = Vec::new();
        for start in (0..rows.num_rows()).step_by(TEXT_PART_ROWS) {
            let part = rows.slice(start, TEXT_PART_ROWS.min(rows.num_rows() - start));
            parts.push(pool.start(move || Ok(lines(&part, csv))).await);
        }
        for part in parts {
            out.extend(part.join().await?);
        }
        Ok(out)
    }
}

/// In CSV, or else in JSON.
fn lines(rows: &RecordBatch, csv: Option<CsvWriter>) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(writer) = csv {
        writer.rows(rows, &mut out);
        return out;
    }
    let writer = JsonRows::new(rows);
    for row in 0..rows.num_rows() {
        writer.write_object(row, &mut out);
        out.push(b'\n');
    }
    out
}

pub(super) fn parquet_encoder(schema: SchemaRef, pool: WriterPool) -> Result<ParquetEncoder> {
    ParquetEncoder::new(
        schema,
        WriterProperties::builder().set_compression(Compression::SNAPPY).build(),
        true,
        pool,
    )
}

pub(super) fn portable_rows(rows: &RecordBatch) -> Result<RecordBatch> {
    let (fields, arrays) = portable_fields(rows.schema_ref().fields(), rows.columns())?;
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)?)
}

fn portable_fields(fields: &Fields, arrays: &[ArrayRef]) -> Result<(Fields, Vec<ArrayRef>)> {
    let all = fields
        .iter()
        .zip(arrays)
        .map(|(field, array)| portable(field.name(), array))
        .collect::<Result<Vec<_>>>()?;
    let (fields, arrays): (Vec<Field>, _) = all.into_iter().unzip();
    Ok((fields.into(), arrays))
}

/// A column in types that other programs read. Parquet's INTERVAL has no sign and no microseconds,
/// so intervals are text.
fn portable(name: &str, array: &ArrayRef) -> Result<(Field, ArrayRef)> {
    let of = array.data_type();
    let converted: ArrayRef = match of {
        _ if is_exported_as_text(of) || matches!(of, DataType::Interval(_) | DataType::Null) => {
            Arc::new(texts(array))
        }
        DataType::List(_) if map::parts(of).is_some() => {
            let (_, ends, pairs, nulls) = array.as_list::<i32>().clone().into_parts();
            let ((key, keys), (value, values)) = (
                portable("key", pairs.as_struct().column(0))?,
                portable("value", pairs.as_struct().column(1))?,
            );
            let pairs = StructArray::try_new(
                vec![key.with_nullable(false), value].into(),
                vec![keys, values],
                None,
            )?;
            Arc::new(MapArray::try_new(
                Arc::new(Field::new("key_value", pairs.data_type().clone(), false)),
                ends,
                pairs,
                nulls,
                false,
            )?)
        }
        DataType::List(_) => {
            let (_, ends, items, nulls) = array.as_list::<i32>().clone().into_parts();
            let (field, items) = portable("element", &items)?;
            Arc::new(ListArray::try_new(Arc::new(field), ends, items, nulls)?)
        }
        DataType::LargeList(element) => {
            portable(name, &arrow::compute::cast(array, &DataType::List(element.clone()))?)?.1
        }
        DataType::Struct(fields) => {
            let (fields, parts) = portable_fields(fields, array.as_struct().columns())?;
            Arc::new(StructArray::try_new(fields, parts, array.nulls().cloned())?)
        }
        DataType::Timestamp(unit, Some(_)) => arrow::array::make_array(
            array
                .to_data()
                .into_builder()
                .data_type(DataType::Timestamp(*unit, Some("UTC".into())))
                .build()?,
        ),
        _ => exported_numbers(array)?,
    };
    let extension = (*of == UUID).then(|| (EXTENSION.to_owned(), "arrow.uuid".to_owned()));
    Ok((
        Field::new(name, converted.data_type().clone(), true)
            .with_metadata(extension.into_iter().collect::<arrow::datatypes::Metadata>()),
        converted,
    ))
}

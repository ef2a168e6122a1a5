//! Arrow responses. Types with an internal encoding are sent as text, and `numeric` as a decimal.

use arrow::array::{
    Array, ArrayRef, AsArray, ListArray, RecordBatch, RecordBatchOptions, StructArray,
};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use eddyline_formats::convert::from_arrow::EXTENSION;
use eddyline_types::Result;
use eddyline_types::conversion::{exported_numbers, is_exported_as_text, texts};
use eddyline_types::nested::map_leaves;
use eddyline_types::sql_types::{LEGACY_NUMERIC, NUMERIC, is_json};
use std::sync::Arc;

fn field(own: &FieldRef) -> FieldRef {
    let sent = Field::clone(own);
    Arc::new(match own.data_type() {
        of if is_json(of) => sent
            .with_data_type(DataType::Utf8)
            .with_metadata([(EXTENSION.to_owned(), "arrow.json".to_owned())]),
        &NUMERIC => sent.with_data_type(LEGACY_NUMERIC),
        of if is_exported_as_text(of) => sent.with_data_type(DataType::Utf8),
        DataType::List(element) => sent.with_data_type(DataType::List(field(element))),
        DataType::Struct(parts) => {
            sent.with_data_type(DataType::Struct(parts.iter().map(field).collect()))
        }
        _ => sent,
    })
}

fn columns(values: &[ArrayRef], sent: &Fields) -> Result<Vec<ArrayRef>> {
    values.iter().zip(sent).map(|(values, sent)| column(values, sent)).collect()
}

fn column(values: &ArrayRef, sent: &Field) -> Result<ArrayRef> {
    Ok(match sent.data_type() {
        decimal if decimal.is_decimal() => exported_numbers(values)?,
        same if same == values.data_type() => map_leaves(values, &exported_numbers)?,
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            Arc::new(ListArray::try_new(
                element.clone(),
                lists.offsets().clone(),
                column(lists.values(), element)?,
                lists.nulls().cloned(),
            )?)
        }
        DataType::Struct(parts) => Arc::new(StructArray::try_new(
            parts.clone(),
            columns(values.as_struct().columns(), parts)?,
            values.nulls().cloned(),
        )?),
        _ => Arc::new(texts(values)),
    })
}

pub(crate) fn schema(own: &Schema) -> Schema {
    Schema::new(own.fields().iter().map(field).collect::<Fields>())
}

pub(crate) fn batch(own: &RecordBatch) -> Result<RecordBatch> {
    let (sent, options) = (
        Arc::new(schema(own.schema_ref())),
        RecordBatchOptions::new().with_row_count(Some(own.num_rows())),
    );
    Ok(RecordBatch::try_new_with_options(
        sent.clone(),
        columns(own.columns(), sent.fields())?,
        &options,
    )?)
}

//! Arrow responses. `jsonb`, `inet` and `cidr` have internal encodings, so they are sent as text.

use arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch, RecordBatchOptions, StringArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use eddyline_formats::convert::from_arrow::EXTENSION;
use eddyline_types::sql_types::JSONB;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Result, network};
use std::sync::Arc;

fn field(own: &FieldRef) -> FieldRef {
    let sent = Field::clone(own);
    Arc::new(match own.data_type() {
        of if *of == JSONB => sent.with_data_type(DataType::Utf8).with_metadata([(EXTENSION.to_owned(), "arrow.json".to_owned())].into()),
        of if network::is_network(of) => sent.with_data_type(DataType::Utf8),
        DataType::List(element) => sent.with_data_type(DataType::List(field(element))),
        DataType::Struct(parts) => sent.with_data_type(DataType::Struct(parts.iter().map(field).collect())),
        _ => sent,
    })
}

fn columns(values: &[ArrayRef], sent: &Fields) -> Result<Vec<ArrayRef>> {
    values.iter().zip(sent).map(|(values, sent)| column(values, sent)).collect()
}

fn column(values: &ArrayRef, sent: &Field) -> Result<ArrayRef> {
    Ok(match sent.data_type() {
        same if same == values.data_type() => values.clone(),
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            Arc::new(ListArray::try_new(
                element.clone(),
                lists.offsets().clone(),
                column(lists.values(), element)?,
                lists.nulls().cloned(),
            )?)
        }
        DataType::Struct(parts) => {
            Arc::new(StructArray::try_new(parts.clone(), columns(values.as_struct().columns(), parts)?, values.nulls().cloned())?)
        }
        _ => {
            let texts = TextColumn::new(values.as_ref());
            Arc::new((0..values.len()).map(|row| values.is_valid(row).then(|| texts.text(row))).collect::<StringArray>())
        }
    })
}

pub(crate) fn schema(own: &Schema) -> Schema {
    Schema::new(own.fields().iter().map(field).collect::<Fields>())
}

pub(crate) fn batch(own: &RecordBatch) -> Result<RecordBatch> {
    let (sent, options) = (Arc::new(schema(own.schema_ref())), RecordBatchOptions::new().with_row_count(Some(own.num_rows())));
    Ok(RecordBatch::try_new_with_options(sent.clone(), columns(own.columns(), sent.fields())?, &options)?)
}

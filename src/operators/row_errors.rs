//! Poison rows. An expression that fails yields NULL, and the error is recorded with the row as
//! JSON.

use super::OpContext;
use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use eddyline_expr::RowError;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Chunk, SqlState};
use std::sync::Arc;

/// Records the failed rows of a chunk. Retractions of rows that failed before are not recorded
/// again.
pub fn record(cx: &mut OpContext, expression: &str, chunk: &Chunk, errors: &[RowError]) {
    for error in errors.iter().filter(|e| chunk.weight(e.row) > 0) {
        if cx.errors.len() > MAX_RECORDS_PER_EPOCH {
            return;
        }
        cx.errors.push(ErrorRecord {
            kind: "evaluate".into(),
            expression: Some(expression.into()),
            row: row_json(chunk.batch(), error.row),
            sqlstate: error.sqlstate.clone(),
            message: error.message.clone(),
            ..ErrorRecord::default()
        });
    }
}

/// Records that an aggregate overflowed; `key` is the group's row.
pub fn record_overflow(cx: &mut OpContext, expression: &str, key: &RecordBatch, row: usize) {
    if cx.errors.len() > MAX_RECORDS_PER_EPOCH {
        return;
    }
    cx.errors.push(ErrorRecord {
        kind: "evaluate".into(),
        expression: Some(expression.into()),
        row: row_json(key, row),
        sqlstate: SqlState::NUMERIC_OUT_OF_RANGE.0.into(),
        message: format!("{expression} is out of range"),
        ..ErrorRecord::default()
    });
}

/// Records that a call over many rows failed.
pub fn record_call(cx: &mut OpContext, expression: &str, error: &eddyline_types::Error) {
    if cx.errors.len() > MAX_RECORDS_PER_EPOCH {
        return;
    }
    cx.errors.push(ErrorRecord {
        kind: "evaluate".into(),
        expression: Some(expression.into()),
        sqlstate: error.sqlstate().0.into(),
        message: error.message().into(),
        ..ErrorRecord::default()
    });
}

/// The schema with all columns nullable: a failed row is NULL whatever the plan promises.
pub fn nullable(schema: &Schema) -> SchemaRef {
    Arc::new(Schema::new(
        schema.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect::<Vec<_>>(),
    ))
}

/// Arrow's JSON writer cannot format a date or timestamp that is infinite, or later than chrono's
/// last year.
fn with_extreme_times_as_text(row: &RecordBatch) -> Option<RecordBatch> {
    let options = FormatOptions::default();
    let is_extreme = |column: &ArrayRef| {
        ArrayFormatter::try_new(column, &options)
            .is_ok_and(|times| times.value(0).try_to_string().is_err())
    };
    let shown = |column: &ArrayRef| -> ArrayRef {
        if column.data_type().is_temporal() && is_extreme(column) {
            Arc::new(StringArray::from(vec![TextColumn::new(column.as_ref()).text(0)]))
        } else {
            column.clone()
        }
    };
    if row.num_columns() == 0 {
        return Some(row.clone());
    }
    let columns = row
        .schema_ref()
        .fields()
        .iter()
        .zip(row.columns())
        .map(|(field, column)| (field.name(), shown(column), true));
    RecordBatch::try_from_iter_with_nullable(columns).ok()
}

/// A row as a JSON object; `None` for types that JSON cannot show.
pub fn row_json(batch: &RecordBatch, row: usize) -> Option<String> {
    let mut bytes = Vec::new();
    let options = arrow::json::writer::WriterBuilder::new().with_explicit_nulls(true);
    let mut writer = options.build::<_, arrow::json::writer::LineDelimited>(&mut bytes);
    writer.write(&with_extreme_times_as_text(&batch.slice(row, 1))?).ok()?;
    writer.finish().ok()?;
    drop(writer);
    Some(String::from_utf8(bytes).ok()?.trim_end().to_owned())
}

//! The Arrow types that functions see. They are those of RisingWave's `arrow-udf`: what Arrow has
//! no type for travels as text.

use crate::runtime::failure;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, RecordBatch, RecordBatchOptions,
    StructArray, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{concat, concat_batches, nullif};
use arrow::datatypes::{DataType, Field, Float32Type, Float64Type, Schema, Time64MicrosecondType};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use eddyline_protocol::function::{CallResults, FunctionReturns, Routine};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{is_composite, is_json, sql_name};
use eddyline_types::value_parse::{canonical_float, canonical_real};
use eddyline_types::{Error, Result, SqlState, conversion, map, vector};
use std::sync::Arc;

const EXTENSION: &str = "ARROW:extension:name";
const MICROS_PER_DAY: i64 = 86_400_000_000;

fn is_native(of: &DataType) -> bool {
    use DataType as T;
    let is_plain = of.is_integer()
        || of.is_floating()
        || of.is_temporal()
        || matches!(of, T::Boolean | T::Utf8 | T::Binary);
    is_plain && !conversion::is_exported_as_text(of)
}

/// The type of the elements of an array, a map or a vector.
pub(crate) fn element(of: &DataType) -> Option<&DataType> {
    if let DataType::List(element) | DataType::LargeList(element) = of {
        Some(element.data_type())
    } else {
        None
    }
}

/// The field that stands for an SQL type.
pub(crate) fn field(name: &str, of: &DataType) -> Field {
    let extension = |kind: &str| {
        Field::new(name, DataType::Utf8, true)
            .with_metadata([(EXTENSION.to_owned(), kind.to_owned())])
    };
    match (of, element(of)) {
        (_, Some(element)) => Field::new_list(name, field("item", element), true),
        (DataType::Struct(fields), _) if is_composite(of) => Field::new_struct(
            name,
            Vec::from_iter(fields.iter().map(|one| field(one.name(), one.data_type()))),
            true,
        ),
        _ if is_json(of) => extension("arrowudf.json"),
        _ if of.is_sql_numeric() || of.is_decimal() => extension("arrowudf.decimal"),
        _ => Field::new(name, if is_native(of) { of.clone() } else { DataType::Utf8 }, true),
    }
}

/// The name of a table function's only column, unless its values are objects themselves. A row may
/// then be such a value, or an object.
pub(crate) fn scalar_column(routine: &Routine) -> Option<&str> {
    let FunctionReturns::Rows(columns) = &routine.function.returns else { return None };
    let [(name, of)] = &columns[..] else { return None };
    (!is_json(of) && !is_composite(of)).then_some(name)
}

/// Whether a server's type can stand for an SQL type.
pub(crate) fn is_compatible(theirs: &DataType, ours: &DataType) -> bool {
    match (theirs, ours) {
        _ if element(ours).is_some() => element(theirs)
            .zip(element(ours))
            .is_some_and(|(theirs, ours)| is_compatible(theirs, ours)),
        (DataType::Struct(theirs), DataType::Struct(fields)) if is_composite(ours) => {
            // Fields are matched by position, which must not contradict their names.
            let is_moved = |(at, field): (usize, &Arc<Field>)| {
                theirs.find(field.name()).is_some_and(|(found, _)| found != at)
            };
            theirs.len() == fields.len()
                && !fields.iter().enumerate().any(is_moved)
                && theirs
                    .iter()
                    .zip(fields)
                    .all(|(a, b)| is_compatible(a.data_type(), b.data_type()))
        }
        (DataType::Timestamp(..), DataType::Timestamp(..))
        | (DataType::LargeBinary, DataType::Binary) => true,
        (DataType::Decimal128(..), _) => ours.is_sql_numeric() || ours.is_decimal(),
        (DataType::LargeUtf8, _) => is_compatible(&DataType::Utf8, ours),
        _ => theirs == field("", ours).data_type(),
    }
}

/// The offsets of lists from zero, and their elements.
pub(crate) fn list_parts(lists: &dyn Array) -> Result<(OffsetBuffer<i32>, ArrayRef)> {
    let lists = match lists.data_type() {
        DataType::LargeList(element) => {
            &arrow::compute::cast(lists, &DataType::List(element.clone()))?
        }
        _ => &lists.slice(0, lists.len()),
    };
    let lists = lists.as_list_opt::<i32>().ok_or_else(|| mismatch(lists.data_type()))?;
    let offsets = OffsetBuffer::<i32>::from_lengths(lists.offsets().lengths());
    let elements = lists.values().slice(lists.offsets()[0] as usize, offsets[lists.len()] as usize);
    Ok((offsets, elements))
}

fn mismatch(found: &DataType) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("its type is {found}"))
}

fn export(values: &ArrayRef) -> Result<ArrayRef> {
    let nulls = values.nulls().cloned();
    Ok(match field("", values.data_type()).data_type().clone() {
        DataType::List(element) => {
            let (offsets, elements) = list_parts(values)?;
            Arc::new(ListArray::try_new(element, offsets, export(&elements)?, nulls)?)
        }
        DataType::Struct(fields) => {
            let columns = values.as_struct().columns().iter().map(export).collect::<Result<_>>()?;
            Arc::new(StructArray::try_new_with_length(fields, columns, nulls, values.len())?)
        }
        // Python would take it for the start of the day.
        _ if values.as_primitive_opt::<Time64MicrosecondType>().and_then(arrow::compute::max)
            == Some(MICROS_PER_DAY) =>
        {
            return Err(Error::user(SqlState::DATA_EXCEPTION, "cannot take the time 24:00:00"));
        }
        _ if is_native(values.data_type()) => values.clone(),
        _ => Arc::new(conversion::texts(values)),
    })
}

fn import(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let nulls = values.nulls().cloned();
    match (to, values.data_type()) {
        _ if vector::is_vector(to) => {
            let precision = vector::VectorType::of(to).unwrap_or(vector::VectorType::Single);
            precision.cast_arrays(&import(values, &DataType::new_list(DataType::Float32, true))?)
        }
        (DataType::List(element), _) => {
            let (offsets, elements) = list_parts(values)?;
            let lists = ListArray::try_new(
                element.clone(),
                offsets,
                import(&elements, element.data_type())?,
                nulls,
            )?;
            if map::parts(to).is_some() { map::sorted(&lists, false) } else { Ok(Arc::new(lists)) }
        }
        (DataType::Struct(fields), DataType::Struct(found)) if fields.len() == found.len() => {
            // The fields of a NULL may hold anything.
            let is_null =
                BooleanArray::from_iter((0..values.len()).map(|row| Some(values.is_null(row))));
            let column = |(column, field): (&ArrayRef, &Arc<Field>)| {
                import(&nullif(column, &is_null)?, field.data_type())
            };
            let columns = values
                .as_struct()
                .columns()
                .iter()
                .zip(fields)
                .map(column)
                .collect::<Result<_>>()?;
            Ok(Arc::new(StructArray::try_new_with_length(
                fields.clone(),
                columns,
                nulls,
                values.len(),
            )?))
        }
        (_, DataType::LargeUtf8) => import(&arrow::compute::cast(values, &DataType::Utf8)?, to),
        (_, DataType::Utf8)
            if values.as_string::<i32>().iter().flatten().any(|text| text.contains('\0')) =>
        {
            Err(Error::user(SqlState::DATA_EXCEPTION, "a text cannot contain the character 0x00"))
        }
        (DataType::Float64, DataType::Float64) => Ok(Arc::new(
            values.as_primitive::<Float64Type>().unary::<_, Float64Type>(canonical_float),
        )),
        (DataType::Float32, DataType::Float32) => Ok(Arc::new(
            values.as_primitive::<Float32Type>().unary::<_, Float32Type>(canonical_real),
        )),
        (_, from) if from == to => Ok(values.clone()),
        (_, DataType::Utf8) => conversion::through_text(values, to),
        (_, from) if is_compatible(from, to) => conversion::cast(values, to),
        (_, from) => Err(mismatch(from)),
    }
}

fn import_rows(
    routine: &Routine,
    values: &ArrayRef,
    base: usize,
    parts: &mut Vec<ArrayRef>,
    errors: &mut Vec<(usize, Error)>,
) {
    let (to, rows) = (routine.result_type(), values.len());
    match import(values, &to) {
        Ok(values) => parts.push(values),
        Err(error) if rows <= 1 => {
            errors.push((
                base,
                failure(
                    routine,
                    &format!("returned no valid {}: {}", sql_name(&to), error.message()),
                ),
            ));
            parts.push(new_null_array(&to, rows));
        }
        Err(_) => {
            import_rows(routine, &values.slice(0, rows / 2), base, parts, errors);
            import_rows(
                routine,
                &values.slice(rows / 2, rows - rows / 2),
                base + rows / 2,
                parts,
                errors,
            );
        }
    }
}

/// Converts results to their SQL type. A row whose value is invalid gets an error too.
pub(crate) fn results(
    routine: &Routine,
    values: &ArrayRef,
    mut errors: Vec<(usize, Error)>,
) -> Result<CallResults> {
    let mut parts = Vec::new();
    import_rows(routine, values, 0, &mut parts, &mut errors);
    errors.sort_by_key(|(row, _)| *row);
    Ok(CallResults {
        values: concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?,
        errors,
    })
}

/// An IPC stream of columns in SQL types. An error is due to some row.
pub(crate) fn encode(columns: &[ArrayRef], rows: usize) -> Result<Vec<u8>> {
    let fields =
        columns.iter().enumerate().map(|(at, column)| field(&format!("c{at}"), column.data_type()));
    let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
    let columns = columns.iter().map(export).collect::<Result<_>>()?;
    let batch = RecordBatch::try_new_with_options(
        schema.clone(),
        columns,
        &RecordBatchOptions::new().with_row_count(Some(rows)),
    )?;
    let mut writer = StreamWriter::try_new(Vec::new(), &schema)?;
    writer.write(&batch)?;
    Ok(writer.into_inner()?)
}

/// All rows of an IPC stream.
pub(crate) fn decode(stream: &[u8]) -> Result<RecordBatch> {
    // Arrow's reader panics on some malformed streams.
    let read = || {
        let reader = StreamReader::try_new(stream, None)?;
        let schema = reader.schema();
        Ok(concat_batches(&schema, &reader.collect::<Result<Vec<_>, _>>()?)?)
    };
    std::panic::catch_unwind(read).map_err(Error::from_panic)?
}

//! Reads Arrow arrays as [`Datum`]s, for Parquet and Arrow input and for sink output.

use super::{Datum, FieldMapping, RecordError, RowBatchBuilder, TickUnit};
use arrow::array::{
    Array, ArrayRef, AsArray, GenericListArray, OffsetSizeTrait, RecordBatch, RecordBatchOptions,
    StructArray,
};
use arrow::compute::cast;
use arrow::datatypes::*;
use eddyline_protocol::ColumnDef;
use eddyline_protocol::catalog::schema_of;
use eddyline_types::conversion::is_exported_as_text;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState, map};
use std::borrow::Cow;

/// The key of a field's metadata that names its extension type.
pub const EXTENSION: &str = "ARROW:extension:name";
/// Extension types that change how values are read. The last one is Parquet's INTERVAL, as 12
/// bytes.
pub const EXTENSIONS: [&str; 3] = ["arrow.uuid", "arrow.json", "parquet.interval"];

/// The producer of an array, which determines how binary types are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArrayOrigin {
    /// Eddyline: some Arrow types stand for SQL types such as `jsonb` and `numeric`.
    Own,
    /// Another program: binary types are plain bytes.
    Foreign,
}

/// Returns the value at a row index.
pub type DatumReader<'a> = Box<dyn Fn(usize) -> Datum<'a> + 'a>;

/// Creates a reader for an array. Fails for types without an SQL equivalent.
pub fn reader(array: &dyn Array, origin: ArrayOrigin) -> Result<DatumReader<'_>> {
    field_reader(array, None, origin)
}

fn field_reader<'a>(
    array: &'a dyn Array,
    field: Option<&Field>,
    origin: ArrayOrigin,
) -> Result<DatumReader<'a>> {
    let values = values(array, origin)?;
    let values: DatumReader<'a> = match field
        .and_then(|field| field.metadata().get(EXTENSION))
        .filter(|name| EXTENSIONS.contains(&name.as_str()))
    {
        Some(name) => {
            let name = name.clone();
            Box::new(move |row| extended(&name, values(row)))
        }
        None => values,
    };
    Ok(match array.logical_nulls().filter(|nulls| nulls.null_count() > 0) {
        Some(nulls) => {
            Box::new(move |row| if nulls.is_null(row) { Datum::Null } else { values(row) })
        }
        None => values,
    })
}

fn extended<'a>(name: &str, datum: Datum<'a>) -> Datum<'a> {
    match (name, datum) {
        ("arrow.json", Datum::Text(text) | Datum::Bytes(text)) => Datum::Document(text),
        ("arrow.uuid", Datum::Bytes(bytes)) => {
            <[u8; 16]>::try_from(bytes.as_ref()).map_or(Datum::Bytes(bytes), Datum::Uuid)
        }
        ("parquet.interval", Datum::Bytes(bytes)) => {
            crate::logical::months_days_millis(&bytes).unwrap_or(Datum::Bytes(bytes))
        }
        (_, other) => other,
    }
}

fn ticks(unit: &TimeUnit) -> TickUnit {
    match unit {
        TimeUnit::Second => TickUnit::Seconds,
        TimeUnit::Millisecond => TickUnit::Millis,
        TimeUnit::Microsecond => TickUnit::Micros,
        TimeUnit::Nanosecond => TickUnit::Nanos,
    }
}

fn primitive<'a, T: ArrowPrimitiveType>(
    array: &dyn Array,
    datum: impl Fn(T::Native) -> Datum<'a> + 'a,
) -> DatumReader<'a> {
    let values = array.as_primitive::<T>().values().clone();
    Box::new(move |row| datum(values[row]))
}

/// For types that are stored as integers.
fn counts<'a>(array: &dyn Array, datum: impl Fn(i64) -> Datum<'a> + 'a) -> Result<DatumReader<'a>> {
    let narrow = (array.data_type().primitive_width() == Some(4)
        && array.data_type().is_temporal())
    .then(|| cast(array, &DataType::Int32));
    Ok(primitive::<Int64Type>(
        &cast(narrow.transpose()?.as_deref().unwrap_or(array), &DataType::Int64)?,
        datum,
    ))
}

fn values(array: &dyn Array, origin: ArrayOrigin) -> Result<DatumReader<'_>> {
    use DataType as T;
    fn text(text: &str) -> Datum<'_> {
        Datum::text(text)
    }
    fn bytes(bytes: &[u8]) -> Datum<'_> {
        Datum::Bytes(Cow::Borrowed(bytes))
    }
    macro_rules! each {
        ($values:expr, $datum:expr) => {{
            let values = $values;
            Box::new(move |row| $datum(values.value(row)))
        }};
    }
    let printed = |datum: fn(String) -> Datum<'static>| -> DatumReader<'_> {
        let texts = TextColumn::new(array);
        Box::new(move |row| datum(texts.text(row)))
    };
    let is_own = origin == ArrayOrigin::Own;
    Ok(match array.data_type() {
        T::Null => Box::new(|_| Datum::Null),
        T::Boolean => each!(array.as_boolean(), Datum::Boolean),
        T::UInt64 => primitive::<UInt64Type>(array, |n| {
            i64::try_from(n).map_or_else(|_| Datum::Decimal(n.to_string()), Datum::Integer)
        }),
        integer if integer.is_integer() => counts(array, Datum::Integer)?,
        T::Float16 => primitive::<Float16Type>(array, |value| Datum::Real(value.to_f32())),
        T::Float32 => primitive::<Float32Type>(array, Datum::Real),
        T::Float64 => primitive::<Float64Type>(array, Datum::Double),
        T::Decimal32(..) | T::Decimal64(..) | T::Decimal128(..) | T::Decimal256(..) => {
            printed(Datum::Decimal)
        }
        T::Utf8 => each!(array.as_string::<i32>(), text),
        T::BinaryView if is_own => printed(Datum::Decimal),
        T::Utf8View | T::LargeBinary if is_own => {
            printed(|json| Datum::Document(json.into_bytes().into()))
        }
        T::LargeUtf8 => each!(array.as_string::<i64>(), text),
        T::Utf8View => each!(array.as_string_view(), text),
        own if is_own && is_exported_as_text(own) => {
            printed(|text| Datum::Text(text.into_bytes().into()))
        }
        T::FixedSizeBinary(16) if is_own => {
            each!(array.as_fixed_size_binary(), |value| extended("arrow.uuid", bytes(value)))
        }
        T::Binary => each!(array.as_binary::<i32>(), bytes),
        T::LargeBinary => each!(array.as_binary::<i64>(), bytes),
        T::BinaryView => each!(array.as_binary_view(), bytes),
        T::FixedSizeBinary(_) => each!(array.as_fixed_size_binary(), bytes),
        T::Date32 => counts(array, Datum::Date)?,
        T::Date64 => counts(array, |millis| Datum::Date(millis.div_euclid(86_400_000)))?,
        T::Time32(unit) | T::Time64(unit) => {
            counts(array, move |count| Datum::Time(count, ticks(unit)))?
        }
        T::Timestamp(unit, zone) => {
            counts(array, move |count| Datum::Timestamp(count, ticks(unit), zone.is_some()))?
        }
        T::Duration(unit) => {
            counts(array, move |count| Datum::Duration(count, ticks(unit), false))?
        }
        T::Interval(_) => primitive::<IntervalMonthDayNanoType>(
            &cast(array, &T::Interval(IntervalUnit::MonthDayNano))?,
            Datum::Interval,
        ),
        _ => nested_values(array, origin)?,
    })
}

fn nested_values(array: &dyn Array, origin: ArrayOrigin) -> Result<DatumReader<'_>> {
    use DataType as T;
    Ok(match array.data_type() {
        pairs if map::parts(pairs).is_some() => {
            let maps = array.as_list::<i32>();
            entries(maps.values().as_struct(), maps.value_offsets(), origin)?
        }
        T::Map(..) => entries(array.as_map().entries(), array.as_map().value_offsets(), origin)?,
        T::List(field) => lists(array.as_list::<i32>(), field, origin)?,
        T::LargeList(field) => lists(array.as_list::<i64>(), field, origin)?,
        T::FixedSizeList(field, size) => {
            let (items, size) = (
                field_reader(array.as_fixed_size_list().values(), Some(field), origin)?,
                *size as usize,
            );
            Box::new(move |row| Datum::List((row * size..(row + 1) * size).map(&items).collect()))
        }
        T::Struct(fields) => {
            let parts = fields.iter().zip(array.as_struct().columns());
            let parts = parts
                .map(|(field, part)| Ok((field.name(), field_reader(part, Some(field), origin)?)))
                .collect::<Result<Vec<_>>>()?;
            Box::new(move |row| {
                Datum::Record(
                    parts
                        .iter()
                        .map(|(name, part)| (Cow::Borrowed(name.as_str()), part(row)))
                        .collect(),
                )
            })
        }
        T::Dictionary(..) if array.as_any_dictionary().values().is_empty() => {
            Box::new(|_| Datum::Null)
        }
        T::Dictionary(..) => {
            let (keys, values) = (
                array.as_any_dictionary().normalized_keys(),
                reader(array.as_any_dictionary().values(), origin)?,
            );
            Box::new(move |row| values(keys[row]))
        }
        other => {
            return Err(Error::user(
                SqlState::DATATYPE_MISMATCH,
                format!("values of the Arrow type {other} cannot be read"),
            ));
        }
    })
}

fn lists<'a, O: OffsetSizeTrait>(
    lists: &'a GenericListArray<O>,
    field: &Field,
    origin: ArrayOrigin,
) -> Result<DatumReader<'a>> {
    let (items, ends) = (field_reader(lists.values(), Some(field), origin)?, lists.value_offsets());
    Ok(Box::new(move |row| {
        Datum::List((ends[row].as_usize()..ends[row + 1].as_usize()).map(&items).collect())
    }))
}

fn entries<'a>(
    pairs: &'a StructArray,
    ends: &'a [i32],
    origin: ArrayOrigin,
) -> Result<DatumReader<'a>> {
    let part = |at: usize| field_reader(pairs.column(at), Some(&pairs.fields()[at]), origin);
    let (keys, values) = (part(0)?, part(1)?);
    let name = move |at: usize| match keys(at) {
        Datum::Text(Cow::Borrowed(text)) | Datum::Bytes(Cow::Borrowed(text))
            if str::from_utf8(text).is_ok() =>
        {
            String::from_utf8_lossy(text)
        }
        other => Cow::Owned(other.to_text().unwrap_or_default().into_owned()),
    };
    Ok(Box::new(move |row| {
        Datum::Record(
            (ends[row] as usize..ends[row + 1] as usize).map(|at| (name(at), values(at))).collect(),
        )
    }))
}

/// Whether an array can be stored in a column without conversion.
fn fits(array: &dyn Array, field: &Field, column: &ColumnDef) -> bool {
    let is_plain = column.ty.length.is_none()
        && column.ty.declared.is_none()
        && !field.metadata().contains_key(EXTENSION);
    if *array.data_type() != column.ty.data_type
        || !is_plain
        || column.is_required() && array.null_count() > 0
    {
        return false;
    }
    let is_canonical = |value: f64| !value.is_nan() && value.to_bits() != (-0.0f64).to_bits();
    match array.data_type() {
        DataType::Boolean
        | DataType::Int16
        | DataType::Int32
        | DataType::Int64
        | DataType::Binary => true,
        DataType::Float32 => array
            .as_primitive::<Float32Type>()
            .values()
            .iter()
            .all(|value| is_canonical(f64::from(*value))),
        DataType::Float64 => {
            array.as_primitive::<Float64Type>().values().iter().all(|value| is_canonical(*value))
        }
        DataType::Utf8 => {
            let texts = array.as_string::<i32>();
            let ends = texts.value_offsets();
            memchr::memchr(0, &texts.value_data()[ends[0] as usize..ends[texts.len()] as usize])
                .is_none()
        }
        DataType::Decimal128(precision, _) => {
            array.as_primitive::<Decimal128Type>().validate_decimal_precision(*precision).is_ok()
        }
        DataType::Date32 => array
            .as_primitive::<Date32Type>()
            .values()
            .iter()
            .all(|day| super::datum::date((*day).into()).is_ok()),
        DataType::Timestamp(TimeUnit::Microsecond, _) => array
            .as_primitive::<TimestampMicrosecondType>()
            .values()
            .iter()
            .all(|micros| TickUnit::Micros.timestamp(*micros).is_ok()),
        _ => false,
    }
}

/// Timestamps in microseconds, if the column has those and all are in range. Other arrays stay as
/// they are.
fn with_column_unit(array: &ArrayRef, column: &ColumnDef) -> ArrayRef {
    let converted = || {
        let (DataType::Timestamp(unit, _), DataType::Timestamp(TimeUnit::Microsecond, _)) =
            (array.data_type(), &column.ty.data_type)
        else {
            return None;
        };
        let counts = cast(
            Some(array).filter(|array| *array.data_type() != column.ty.data_type)?,
            &DataType::Int64,
        )
        .ok()?;
        let micros = counts
            .as_primitive::<Int64Type>()
            .try_unary::<_, TimestampMicrosecondType, _>(|count| ticks(unit).timestamp(count));
        Some(std::sync::Arc::new(micros.ok()?.with_data_type(column.ty.data_type.clone()))
            as ArrayRef)
    };
    converted().unwrap_or_else(|| array.clone())
}

/// Converts batches of another program to the rows of a relation.
pub struct BatchConverter {
    schema: SchemaRef,
    /// The columns whose arrays are taken as they are, with their fields.
    direct: Vec<(usize, usize)>,
    rest: RowBatchBuilder,
    definitions: Vec<ColumnDef>,
    defaults: super::ColumnDefaults,
    is_inferred: bool,
}

impl BatchConverter {
    /// For these columns.
    pub fn new(definitions: &[ColumnDef], defaults: &super::ColumnDefaults) -> Self {
        let (schema, rest) = (schema_of(definitions), RowBatchBuilder::new(definitions, defaults));
        BatchConverter {
            schema,
            direct: Vec::new(),
            rest,
            definitions: definitions.to_vec(),
            defaults: defaults.clone(),
            is_inferred: false,
        }
    }

    /// See [`RowBatchBuilder::inferred`].
    pub fn inferred(self, is_inferred: bool) -> Self {
        BatchConverter { is_inferred, rest: self.rest.inferred(is_inferred), ..self }
    }

    /// Returns the converted rows, and the positions and errors of rejected rows. `schema` is the
    /// batch's, with its extension types.
    pub fn convert(
        &mut self,
        schema: &Schema,
        batch: &RecordBatch,
        origin: impl Fn(&Field) -> ArrayOrigin,
    ) -> Result<(RecordBatch, Vec<(usize, RecordError)>)> {
        let fields = schema.fields();
        let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
        let all = FieldMapping::new(
            &names,
            &[],
            &self.definitions.iter().map(|of| Some(of.name.clone())).collect::<Vec<_>>(),
        );
        let is_direct = |(column, of): (usize, &ColumnDef)| {
            let (field, _) = all.source_of(column).filter(|(_, path)| path.is_empty())?;
            let array = with_column_unit(batch.column(field), of);
            fits(&array, &fields[field], of).then_some(((column, field), array))
        };
        let (direct, taken): (Vec<(usize, usize)>, Vec<ArrayRef>) =
            self.definitions.iter().enumerate().filter_map(is_direct).collect();
        let others: Vec<usize> = (0..self.definitions.len())
            .filter(|at| direct.iter().all(|(column, _)| column != at))
            .collect();
        if direct != self.direct {
            self.rest = RowBatchBuilder::new(
                &others.iter().map(|at| self.definitions[*at].clone()).collect::<Vec<_>>(),
                &self.defaults,
            )
            .inferred(self.is_inferred);
            self.direct = direct;
        }
        let mut readers = Vec::new();
        for (field, uses) in all.0.iter().enumerate() {
            let moved = |used: &super::FieldUse| {
                Some(super::FieldUse {
                    column: others.binary_search(&used.column).ok()?,
                    ..used.clone()
                })
            };
            let uses: Vec<_> = uses.iter().filter_map(moved).collect();
            if !uses.is_empty() {
                let read =
                    field_reader(batch.column(field), Some(&fields[field]), origin(&fields[field]));
                readers.push((
                    read.map_err(|error| {
                        error.context(format_args!("column \"{}\"", names[field]))
                    })?,
                    uses,
                ));
            }
        }
        let mut rejected = Vec::new();
        for at in (0..batch.num_rows()).filter(|_| !others.is_empty()) {
            let appended = self.rest.append(|row| {
                readers.iter().try_for_each(|(read, uses)| row.assign(uses, &read(at)))
            });
            rejected.extend(appended.err().map(|problem| (at, problem)));
        }
        let mut arrays: Vec<ArrayRef> = self.rest.finish()?.columns().to_vec();
        let mut keep = vec![true; batch.num_rows()];
        rejected.iter().for_each(|(at, _)| keep[*at] = false);
        let keep = arrow::array::BooleanArray::from(keep);
        for ((column, _), array) in self.direct.iter().zip(&taken) {
            arrays.insert(
                *column,
                if rejected.is_empty() {
                    array.clone()
                } else {
                    arrow::compute::filter(array, &keep)?
                },
            );
        }
        let options =
            RecordBatchOptions::new().with_row_count(Some(batch.num_rows() - rejected.len()));
        Ok((RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?, rejected))
    }
}

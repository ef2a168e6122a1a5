//! SQL values as JavaScript values, and back.

use crate::wire;
use arrow::array::{
    Array as _, ArrayRef, AsArray, BinaryArray, BooleanArray, Float64Array, Int64Array, ListArray,
    StringArray, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, TimeUnit};
use eddyline_protocol::function::Routine;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{is_composite, is_json};
use eddyline_types::{Result, conversion};
use rquickjs::{Array, Coerced, Ctx, Function, Object, TypedArray, Value};
use std::ops::Range;
use std::sync::Arc;

/// Up to here a number holds every integer.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;
const MICROS_PER_DAY: f64 = 86_400e6;

pub(super) enum ConversionError {
    Engine(rquickjs::Error),
    /// What follows the function's name.
    Mismatch(String),
    TooLarge,
}

impl From<rquickjs::Error> for ConversionError {
    fn from(error: rquickjs::Error) -> Self {
        ConversionError::Engine(error)
    }
}

pub(super) fn mismatch(value: &Value<'_>, expected: &str) -> ConversionError {
    let found = value.as_number().map_or_else(
        || value.type_name().replace('_', ""),
        |number| format!("{number:?}").trim_end_matches(".0").into(),
    );
    ConversionError::Mismatch(format!("returned {found} where {expected} is expected"))
}

/// `Array::len` panics above 2^31.
pub(super) fn length(array: &Array<'_>) -> rquickjs::Result<usize> {
    array.as_object().get::<_, f64>("length").map(|length| length as usize)
}

/// Functions of the prelude.
pub(super) struct Intrinsics<'js> {
    date: Function<'js>,
    time_text: Function<'js>,
    elements: Function<'js>,
}

impl<'js> Intrinsics<'js> {
    pub fn of(prelude: &Object<'js>) -> rquickjs::Result<Self> {
        let [date, time_text, elements] =
            ["date", "timeText", "elements"].map(|name| prelude.get(name));
        Ok(Intrinsics { date: date?, time_text: time_text?, elements: elements? })
    }
}

fn is_decimal(of: &DataType) -> bool {
    of.is_sql_numeric() || of.is_decimal()
}

enum ArgumentValues {
    Booleans(BooleanArray),
    Integers(Int64Array),
    Floats(Float64Array),
    /// With the microseconds of one unit.
    Times(Int64Array, f64),
    Json(StringArray),
    Texts(StringArray),
    Bytes(BinaryArray),
    Lists(OffsetBuffer<i32>, Box<ArgumentColumn>),
    Rows(Vec<(String, ArgumentColumn)>),
}

/// A column whose values can be given to a function.
pub(super) struct ArgumentColumn {
    values: ArgumentValues,
    nulls: Option<NullBuffer>,
}

impl ArgumentColumn {
    pub fn new(column: &ArrayRef) -> Result<Self> {
        let integers = |column: &ArrayRef| {
            cast(column, &DataType::Int64).map(|values| values.as_primitive().clone())
        };
        let values = match column.data_type() {
            of if wire::element(of).is_some() => {
                let (offsets, elements) = wire::list_parts(column)?;
                ArgumentValues::Lists(offsets, Box::new(ArgumentColumn::new(&elements)?))
            }
            of @ DataType::Struct(fields) if is_composite(of) => {
                let columns = fields.iter().zip(column.as_struct().columns());
                ArgumentValues::Rows(
                    columns
                        .map(|(field, column)| Ok((field.name().clone(), Self::new(column)?)))
                        .collect::<Result<_>>()?,
                )
            }
            of if is_json(of) => ArgumentValues::Json(conversion::texts(column)),
            of if is_decimal(of) => ArgumentValues::Floats(
                conversion::texts(column).iter().map(|text| text?.parse().ok()).collect(),
            ),
            of if conversion::is_exported_as_text(of) => {
                ArgumentValues::Texts(conversion::texts(column))
            }
            of if of.is_integer() => ArgumentValues::Integers(integers(column)?),
            of if of.is_floating() => {
                ArgumentValues::Floats(cast(column, &DataType::Float64)?.as_primitive().clone())
            }
            DataType::Boolean => ArgumentValues::Booleans(column.as_boolean().clone()),
            DataType::Date32 => ArgumentValues::Times(integers(column)?, MICROS_PER_DAY),
            DataType::Timestamp(_, zone) => ArgumentValues::Times(
                integers(&cast(
                    column,
                    &DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
                )?)?,
                1.0,
            ),
            DataType::Binary => ArgumentValues::Bytes(column.as_binary().clone()),
            DataType::Utf8 => ArgumentValues::Texts(column.as_string().clone()),
            _ => ArgumentValues::Texts(conversion::texts(column)),
        };
        Ok(ArgumentColumn { values, nulls: column.logical_nulls() })
    }

    /// The elements of one array; none if it is NULL.
    pub fn elements(&self, row: usize) -> Option<(&ArgumentColumn, Range<usize>)> {
        let ArgumentValues::Lists(offsets, elements) = &self.values else { return None };
        let is_null = self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        Some((
            elements,
            if is_null { 0..0 } else { offsets[row] as usize..offsets[row + 1] as usize },
        ))
    }

    pub fn array<'js>(
        &self,
        ctx: &Ctx<'js>,
        intrinsics: &Intrinsics<'js>,
        rows: Range<usize>,
    ) -> rquickjs::Result<Value<'js>> {
        let array = Array::new(ctx.clone())?;
        rows.enumerate()
            .try_for_each(|(at, row)| array.set(at, self.value(ctx, intrinsics, row)?))?;
        Ok(array.into_value())
    }

    pub fn value<'js>(
        &self,
        ctx: &Ctx<'js>,
        intrinsics: &Intrinsics<'js>,
        row: usize,
    ) -> rquickjs::Result<Value<'js>> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return Ok(Value::new_null(ctx.clone()));
        }
        Ok(match &self.values {
            ArgumentValues::Booleans(values) => Value::new_bool(ctx.clone(), values.value(row)),
            ArgumentValues::Integers(values) => match values.value(row) {
                value if i32::try_from(value).is_ok() => Value::new_int(ctx.clone(), value as i32),
                value if value.unsigned_abs() <= MAX_SAFE_INTEGER => {
                    Value::new_float(ctx.clone(), value as f64)
                }
                value => Value::new_big_int(ctx.clone(), value)?,
            },
            ArgumentValues::Floats(values) => Value::new_float(ctx.clone(), values.value(row)),
            ArgumentValues::Times(values, unit) => {
                intrinsics.date.call(((values.value(row) as f64 * unit / 1000.0).floor(),))?
            }
            ArgumentValues::Json(texts) => ctx.json_parse(texts.value(row))?,
            ArgumentValues::Texts(texts) => {
                rquickjs::String::from_str(ctx.clone(), texts.value(row))?.into_value()
            }
            ArgumentValues::Bytes(values) => {
                TypedArray::<u8>::new_copy(ctx.clone(), values.value(row))?.into_value()
            }
            ArgumentValues::Lists(offsets, elements) => {
                elements.array(ctx, intrinsics, offsets[row] as usize..offsets[row + 1] as usize)?
            }
            ArgumentValues::Rows(fields) => {
                let object = Object::new(ctx.clone())?;
                fields.iter().try_for_each(|(name, column)| {
                    object.set(name.as_str(), column.value(ctx, intrinsics, row)?)
                })?;
                object.into_value()
            }
        })
    }
}

/// A checked result.
pub(super) enum ResultValue {
    Null,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Bytes(Vec<u8>),
    /// The elements of an array, or the fields of a row.
    Nested(Vec<ResultValue>),
}

/// What a result must be.
enum ResultShape {
    Boolean,
    Integer(DataType),
    Float(DataType),
    Decimal,
    Json,
    /// A string, or a `Date`.
    Time,
    Text,
    Bytes,
    List(Box<ResultShape>),
    Row(Vec<(String, ResultShape)>),
}

impl ResultShape {
    fn of(of: &DataType) -> Self {
        match (of, wire::element(of)) {
            (_, Some(element)) => ResultShape::List(Box::new(Self::of(element))),
            (DataType::Struct(fields), _) if is_composite(of) => ResultShape::Row(
                fields
                    .iter()
                    .map(|field| (field.name().clone(), Self::of(field.data_type())))
                    .collect(),
            ),
            _ if is_json(of) => ResultShape::Json,
            _ if is_decimal(of) => ResultShape::Decimal,
            _ if conversion::is_exported_as_text(of) => ResultShape::Text,
            _ if of.is_integer() => ResultShape::Integer(of.clone()),
            _ if of.is_floating() => ResultShape::Float(of.clone()),
            (DataType::Boolean, _) => ResultShape::Boolean,
            (DataType::Binary, _) => ResultShape::Bytes,
            (DataType::Date32 | DataType::Timestamp(..), _) => ResultShape::Time,
            _ => ResultShape::Text,
        }
    }

    fn column(&self, values: Vec<ResultValue>) -> Result<ArrayRef> {
        macro_rules! collected {
            ($array:ty, $variant:ident) => {
                <$array>::from_iter(values.into_iter().map(|value| {
                    if let ResultValue::$variant(value) = value { Some(value) } else { None }
                }))
            };
        }
        let nulls = || {
            Some(
                values
                    .iter()
                    .map(|value| !matches!(value, ResultValue::Null))
                    .collect::<NullBuffer>(),
            )
        };
        let parts = |value: ResultValue| {
            if let ResultValue::Nested(parts) = value { parts } else { Vec::new() }
        };
        Ok(match self {
            ResultShape::Boolean => Arc::new(collected!(BooleanArray, Boolean)),
            ResultShape::Integer(to) => cast(&collected!(Int64Array, Integer), to)?,
            ResultShape::Float(to) => cast(&collected!(Float64Array, Float), to)?,
            ResultShape::Bytes => Arc::new(collected!(BinaryArray, Bytes)),
            ResultShape::Decimal | ResultShape::Json | ResultShape::Time | ResultShape::Text => {
                Arc::new(collected!(StringArray, Text))
            }
            ResultShape::List(element) => {
                let (nulls, lists) = (nulls(), Vec::from_iter(values.into_iter().map(parts)));
                let offsets = OffsetBuffer::from_lengths(lists.iter().map(Vec::len));
                let elements = element.column(lists.into_iter().flatten().collect())?;
                Arc::new(ListArray::try_new(
                    Arc::new(Field::new_list_field(elements.data_type().clone(), true)),
                    offsets,
                    elements,
                    nulls,
                )?)
            }
            ResultShape::Row(fields) => {
                let (nulls, count) = (nulls(), values.len());
                let mut rows = Vec::from_iter(values.into_iter().map(|row| parts(row).into_iter()));
                let mut column = |shape: &ResultShape| {
                    shape.column(
                        rows.iter_mut()
                            .map(|row| row.next().unwrap_or(ResultValue::Null))
                            .collect(),
                    )
                };
                let columns =
                    fields.iter().map(|(_, shape)| column(shape)).collect::<Result<Vec<_>>>()?;
                let fields = fields
                    .iter()
                    .zip(&columns)
                    .map(|((name, _), column)| Field::new(name, column.data_type().clone(), true));
                Arc::new(StructArray::try_new_with_length(fields.collect(), columns, nulls, count)?)
            }
        })
    }
}

/// Copies results out of the engine. A value may be much larger than its memory there, by sharing
/// parts or by having holes.
struct ResultValueReader<'a, 'js> {
    intrinsics: &'a Intrinsics<'js>,
    bytes: usize,
    /// For the current row.
    limit: usize,
}

impl<'js> ResultValueReader<'_, 'js> {
    fn charge(&mut self, bytes: usize) -> Result<(), ConversionError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.limit { Err(ConversionError::TooLarge) } else { Ok(()) }
    }

    fn text(&mut self, text: String) -> Result<ResultValue, ConversionError> {
        self.charge(text.len()).map(|()| ResultValue::Text(text))
    }

    fn integer(value: &Value<'js>, to: &DataType) -> Result<ResultValue, ConversionError> {
        let number = match (value.as_int(), value.as_float()) {
            (Some(number), _) => Some(number.into()),
            (_, Some(number)) => (number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER as f64)
                .then_some(number as i64),
            _ if value.is_big_int() => value.get::<Coerced<String>>()?.0.parse::<i64>().ok(),
            _ => None,
        };
        let fits = |number: &i64| match to {
            DataType::Int16 => i16::try_from(*number).is_ok(),
            DataType::Int32 => i32::try_from(*number).is_ok(),
            DataType::UInt32 => u32::try_from(*number).is_ok(),
            _ => true,
        };
        let expected = || format!("a value of type {}", eddyline_types::sql_types::sql_name(to));
        number.filter(fits).map(ResultValue::Integer).ok_or_else(|| mismatch(value, &expected()))
    }

    fn list(
        &mut self,
        value: &Value<'js>,
        element: &ResultShape,
    ) -> Result<Vec<ResultValue>, ConversionError> {
        let array = value.as_array().cloned().map_or_else(
            || self.intrinsics.elements.call((value.clone(),)),
            |array| Ok(Some(array)),
        )?;
        let array = array.ok_or_else(|| mismatch(value, "an array"))?;
        let length = length(&array)?;
        self.charge(length.saturating_mul(size_of::<u64>()))?;
        (0..length).map(|at| self.read(&array.get(at)?, element)).collect()
    }

    fn row(
        &mut self,
        value: &Value<'js>,
        fields: &[(String, ResultShape)],
    ) -> Result<Vec<ResultValue>, ConversionError> {
        if let Some(array) = value.as_array() {
            return match length(array)? {
                length if length == fields.len() => fields
                    .iter()
                    .enumerate()
                    .map(|(at, (_, of))| self.read(&array.get(at)?, of))
                    .collect(),
                length => Err(ConversionError::Mismatch(format!(
                    "returned {length} fields where {} are expected",
                    fields.len()
                ))),
            };
        }
        let object = value
            .as_object()
            .filter(|_| !value.is_promise())
            .ok_or_else(|| mismatch(value, "an object"))?;
        // A Map or a Date would be a row of NULLs.
        if object.is_empty() && value.get::<Coerced<String>>()?.0 != "[object Object]" {
            return Err(mismatch(value, "a plain object"));
        }
        for key in object.keys::<String>() {
            let key = key?;
            if fields.iter().all(|(name, _)| *name != key) {
                return Err(ConversionError::Mismatch(format!(
                    "returned the unknown field '{key}'"
                )));
            }
        }
        fields.iter().map(|(name, shape)| self.read(&object.get(name.as_str())?, shape)).collect()
    }

    fn read(
        &mut self,
        value: &Value<'js>,
        shape: &ResultShape,
    ) -> Result<ResultValue, ConversionError> {
        if value.is_null() || value.is_undefined() {
            return Ok(ResultValue::Null);
        }
        match shape {
            ResultShape::Boolean => value
                .as_bool()
                .map(ResultValue::Boolean)
                .ok_or_else(|| mismatch(value, "a boolean")),
            ResultShape::Integer(to) => Self::integer(value, to),
            ResultShape::Float(to) => {
                let fits = |number: &f64| {
                    *to == DataType::Float64 || (*number as f32).is_finite() == number.is_finite()
                };
                value
                    .as_number()
                    .filter(fits)
                    .map(ResultValue::Float)
                    .ok_or_else(|| mismatch(value, "a number in the range of its type"))
            }
            ResultShape::Json => {
                let text =
                    value.ctx().json_stringify(value.clone())?.filter(|_| !value.is_promise());
                self.text(text.ok_or_else(|| mismatch(value, "JSON"))?.to_string()?)
            }
            ResultShape::Decimal if value.is_number() || value.is_big_int() => {
                self.text(value.get::<Coerced<String>>()?.0)
            }
            ResultShape::Decimal | ResultShape::Time | ResultShape::Text if value.is_string() => {
                self.text(value.get()?)
            }
            ResultShape::Decimal => Err(mismatch(value, "a number")),
            ResultShape::Time => {
                let text: Option<String> = self.intrinsics.time_text.call((value.clone(),))?;
                self.text(text.ok_or_else(|| mismatch(value, "a Date"))?)
            }
            ResultShape::Text => Err(mismatch(value, "a string")),
            ResultShape::Bytes => {
                let byte = |element: ResultValue| {
                    if let ResultValue::Integer(number) = element {
                        u8::try_from(number).ok()
                    } else {
                        None
                    }
                };
                let bytes = self
                    .list(value, &ResultShape::Integer(DataType::Int16))?
                    .into_iter()
                    .map(byte)
                    .collect::<Option<_>>();
                bytes.map(ResultValue::Bytes).ok_or_else(|| mismatch(value, "a Uint8Array"))
            }
            ResultShape::List(element) => self.list(value, element).map(ResultValue::Nested),
            ResultShape::Row(fields) => self.row(value, fields).map(ResultValue::Nested),
        }
    }
}

/// Reads the results of one request.
pub(super) struct ResultReader<'a, 'js> {
    routine: &'a Routine,
    shape: ResultShape,
    reader: ResultValueReader<'a, 'js>,
}

impl<'a, 'js> ResultReader<'a, 'js> {
    pub fn new(routine: &'a Routine, intrinsics: &'a Intrinsics<'js>) -> Self {
        ResultReader {
            routine,
            shape: ResultShape::of(&routine.result_type()),
            reader: ResultValueReader { intrinsics, bytes: 0, limit: 0 },
        }
    }

    pub fn read(&mut self, value: &Value<'js>) -> Result<ResultValue, ConversionError> {
        self.reader.limit =
            self.reader.bytes.saturating_add(self.routine.definition.memory_bytes as usize);
        match (self.reader.read(value, &self.shape), &self.shape) {
            // A wrong value must not cost an aggregate its state.
            (Err(ConversionError::Mismatch(what)), ResultShape::Row(fields))
                if self.routine.is_incremental =>
            {
                let state =
                    self.reader.read(&value.get::<Object<'js>>()?.get("state")?, &fields[0].1)?;
                Ok(ResultValue::Nested(vec![state, ResultValue::Null, ResultValue::Text(what)]))
            }
            (result, _) => result,
        }
    }

    /// The size of the results so far.
    pub fn bytes(&self) -> usize {
        self.reader.bytes
    }

    /// The results as [`wire::results`] takes them.
    pub fn column(&self, results: Vec<ResultValue>) -> Result<ArrayRef> {
        self.shape.column(results)
    }
}

//! The typed buffers of a column. Unlike Arrow's builders they can be truncated, and they become
//! arrays without a copy.

use super::DatumColumn;
use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, BooleanBufferBuilder, Date32Array, Decimal128Array,
    Decimal256Array, FixedSizeBinaryArray, Float32Array, Float64Array, Int16Array, Int32Array,
    Int64Array, IntervalMonthDayNanoArray, LargeBinaryArray, ListArray, PrimitiveArray,
    StringArray, StructArray, Time64MicrosecondArray,
};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ArrowNativeType, DataType, IntervalMonthDayNano, IntervalUnit, TimeUnit,
    TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType, i256,
};
use eddyline_protocol::ColumnDef;
use eddyline_protocol::ColumnType;
use eddyline_types::network::{self, InetValue};
use eddyline_types::numeric::{NUMERIC, Numeric, NumericBuilder};
use eddyline_types::range::is_range;
use eddyline_types::sql_types::is_scalar_struct;
use eddyline_types::sql_types::{JSON, JSONB, UUID};
use eddyline_types::timetz::{TIMETZ, TIMETZ_BYTES, ZonedTime};
use eddyline_types::value_parse::parse_column;
use eddyline_types::vector::{self, VectorBuilder};
use eddyline_types::{Error, Result, SqlState, map};
use std::sync::Arc;

pub(super) enum ValueBuffer {
    Boolean(BooleanBufferBuilder),
    Int16(Vec<i16>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float32(Vec<f32>),
    Float64(Vec<f64>),
    Decimal(Vec<i128>, u8, i8),
    WideDecimal(Vec<i256>, u8, i8),
    /// With the declared precision and scale.
    Numeric(NumericBuilder, Option<(u16, i16)>),
    Text(VarLenBuffer),
    Binary(VarLenBuffer),
    Json(VarLenBuffer),
    JsonText(VarLenBuffer),
    Uuid(Vec<[u8; 16]>),
    Network(Vec<Option<InetValue>>),
    Date(Vec<i32>),
    Time(Vec<i64>),
    TimeTz(Vec<[u8; TIMETZ_BYTES as usize]>),
    /// `true`: with time zone.
    Timestamp(Vec<i64>, TimeUnit, bool),
    Interval(Vec<IntervalMonthDayNano>),
    /// Arrays and maps: where each ends, and the elements.
    List(Vec<i32>, Box<DatumColumn>),
    Struct(Vec<DatumColumn>),
    Vector(VectorBuilder),
    /// A rare type, as texts that its input function has accepted.
    Other(Vec<Option<String>>),
}

/// Values of variable length.
pub(super) struct VarLenBuffer {
    ends: Vec<i32>,
    bytes: Vec<u8>,
}

impl VarLenBuffer {
    fn new() -> Self {
        VarLenBuffer { ends: vec![0], bytes: Vec::new() }
    }

    #[inline]
    pub(super) fn push(&mut self, value: &[u8]) -> Result<()> {
        self.ends.push(end(self.bytes.len() + value.len())?);
        self.bytes.extend_from_slice(value);
        Ok(())
    }

    fn get(&self, row: usize) -> &[u8] {
        &self.bytes[self.ends[row] as usize..self.ends[row + 1] as usize]
    }

    fn finish_text(&mut self, valid: Option<NullBuffer>) -> Result<StringArray> {
        let (ends, bytes) = self.take();
        Ok(StringArray::try_new(ends, bytes, valid)?)
    }

    fn finish_large_binary(&mut self, valid: Option<NullBuffer>) -> Result<LargeBinaryArray> {
        let (ends, bytes) = self.take();
        let ends = OffsetBuffer::new(ends.iter().map(|end| i64::from(*end)).collect());
        Ok(LargeBinaryArray::try_new(ends, bytes, valid)?)
    }

    fn take(&mut self) -> (OffsetBuffer<i32>, Buffer) {
        let VarLenBuffer { ends, bytes } = std::mem::replace(self, VarLenBuffer::new());
        (OffsetBuffer::new(ends.into()), Buffer::from_vec(bytes))
    }
}

/// A length as an offset.
#[inline]
pub(super) fn end(length: usize) -> Result<i32> {
    i32::try_from(length).map_err(|_| {
        Error::user(SqlState::LIMIT_EXCEEDED, "the values of one batch are larger than 2 GiB")
    })
}

impl ValueBuffer {
    pub(super) fn new(definition: &ColumnDef) -> Self {
        match &definition.ty.data_type {
            DataType::Boolean => ValueBuffer::Boolean(BooleanBufferBuilder::new(0)),
            DataType::Int16 => ValueBuffer::Int16(vec![]),
            DataType::Int32 => ValueBuffer::Int32(vec![]),
            DataType::Int64 => ValueBuffer::Int64(vec![]),
            DataType::Float32 => ValueBuffer::Float32(vec![]),
            DataType::Float64 => ValueBuffer::Float64(vec![]),
            DataType::Decimal128(p, s) => ValueBuffer::Decimal(vec![], *p, *s),
            DataType::Decimal256(p, s) => ValueBuffer::WideDecimal(vec![], *p, *s),
            DataType::Utf8 => ValueBuffer::Text(VarLenBuffer::new()),
            DataType::Binary => ValueBuffer::Binary(VarLenBuffer::new()),
            &NUMERIC => {
                ValueBuffer::Numeric(NumericBuilder::default(), definition.ty.numeric_modifier())
            }
            &JSON => ValueBuffer::JsonText(VarLenBuffer::new()),
            &TIMETZ => ValueBuffer::TimeTz(vec![]),
            t if is_scalar_struct(t) => ValueBuffer::Other(vec![]),
            t if *t == JSONB => ValueBuffer::Json(VarLenBuffer::new()),
            t if network::is_network(t) => ValueBuffer::Network(vec![]),
            t if vector::is_vector(t) => ValueBuffer::Vector(VectorBuilder::default()),
            t if *t == UUID => ValueBuffer::Uuid(vec![]),
            DataType::Date32 => ValueBuffer::Date(vec![]),
            DataType::Time64(TimeUnit::Microsecond) => ValueBuffer::Time(vec![]),
            DataType::Timestamp(unit, zone) => {
                ValueBuffer::Timestamp(vec![], *unit, zone.is_some())
            }
            DataType::Interval(IntervalUnit::MonthDayNano) => ValueBuffer::Interval(vec![]),
            DataType::List(item) => {
                // A length or a declared type describes the elements.
                let element =
                    ColumnDef::of_type("", definition.ty.stored_as(item.data_type().clone()));
                ValueBuffer::List(vec![0], Box::new(DatumColumn::new(&element)))
            }
            DataType::Struct(fields) => {
                let field = |(at, field): (usize, &arrow::datatypes::FieldRef)| {
                    let declared = definition.ty.declared.as_ref().and_then(|of| of.fields.get(at));
                    let plain = ColumnType::new(field.data_type().clone());
                    let ty =
                        declared.map_or(&plain, |of| &of.ty).stored_as(field.data_type().clone());
                    DatumColumn::new(&ColumnDef::of_type(field.name(), ty))
                };
                ValueBuffer::Struct(fields.iter().enumerate().map(field).collect())
            }
            _ => ValueBuffer::Other(vec![]),
        }
    }

    /// Appends a filler value.
    pub(super) fn push_nothing(&mut self) {
        match self {
            ValueBuffer::Boolean(v) => v.append(false),
            ValueBuffer::Int16(v) => v.push(0),
            ValueBuffer::Int32(v) | ValueBuffer::Date(v) => v.push(0),
            ValueBuffer::Int64(v) | ValueBuffer::Time(v) | ValueBuffer::Timestamp(v, ..) => {
                v.push(0)
            }
            ValueBuffer::Float32(v) => v.push(0.0),
            ValueBuffer::Float64(v) => v.push(0.0),
            ValueBuffer::Decimal(v, ..) => v.push(0),
            ValueBuffer::WideDecimal(v, ..) => v.push(i256::ZERO),
            ValueBuffer::Text(v) | ValueBuffer::Binary(v) => v.ends.push(v.bytes.len() as i32),
            ValueBuffer::Numeric(v, _) => v.push(&Numeric::ZERO),
            ValueBuffer::TimeTz(v) => v.push(ZonedTime::at(0, 0).encode()),
            ValueBuffer::JsonText(v) => {
                v.bytes.extend_from_slice(b"null");
                v.ends.push(v.bytes.len() as i32);
            }
            ValueBuffer::Json(v) => {
                v.bytes.extend_from_slice(eddyline_types::json::NULL.0);
                v.ends.push(v.bytes.len() as i32);
            }
            ValueBuffer::Network(v) => {
                v.push(Some(InetValue { width: 32, address: 0, prefix: 32 }))
            }
            ValueBuffer::Uuid(v) => v.push([0; 16]),
            ValueBuffer::Interval(v) => v.push(IntervalMonthDayNano::ZERO),
            ValueBuffer::List(ends, items) => ends.push(items.len() as i32),
            ValueBuffer::Struct(fields) => fields.iter_mut().for_each(DatumColumn::push_blank),
            ValueBuffer::Vector(v) => v.push(None),
            ValueBuffer::Other(v) => v.push(None),
        }
    }

    /// Keeps the first `rows` values. Also drops the members of an incomplete nested value.
    pub(super) fn truncate(&mut self, rows: usize) {
        match self {
            ValueBuffer::Boolean(v) => v.truncate(rows),
            ValueBuffer::Int16(v) => v.truncate(rows),
            ValueBuffer::Int32(v) | ValueBuffer::Date(v) => v.truncate(rows),
            ValueBuffer::Int64(v) | ValueBuffer::Time(v) | ValueBuffer::Timestamp(v, ..) => {
                v.truncate(rows)
            }
            ValueBuffer::Float32(v) => v.truncate(rows),
            ValueBuffer::Float64(v) => v.truncate(rows),
            ValueBuffer::Decimal(v, ..) => v.truncate(rows),
            ValueBuffer::WideDecimal(v, ..) => v.truncate(rows),
            ValueBuffer::Text(v)
            | ValueBuffer::Binary(v)
            | ValueBuffer::Json(v)
            | ValueBuffer::JsonText(v) => {
                v.ends.truncate(rows + 1);
                v.bytes.truncate(v.ends[rows] as usize);
            }
            ValueBuffer::Numeric(v, _) => v.truncate(rows),
            ValueBuffer::TimeTz(v) => v.truncate(rows),
            ValueBuffer::Network(v) => v.truncate(rows),
            ValueBuffer::Uuid(v) => v.truncate(rows),
            ValueBuffer::Interval(v) => v.truncate(rows),
            ValueBuffer::List(ends, items) => {
                ends.truncate(rows + 1);
                items.truncate(ends[rows] as usize);
            }
            ValueBuffer::Struct(fields) => fields.iter_mut().for_each(|field| field.truncate(rows)),
            ValueBuffer::Vector(v) => v.truncate(rows),
            ValueBuffer::Other(v) => v.truncate(rows),
        }
    }

    /// Whether two values of a key column are the same.
    pub(super) fn are_equal(&self, a: usize, b: usize) -> bool {
        match self {
            ValueBuffer::Boolean(v) => v.get_bit(a) == v.get_bit(b),
            ValueBuffer::Int16(v) => v[a] == v[b],
            ValueBuffer::Int32(v) | ValueBuffer::Date(v) => v[a] == v[b],
            ValueBuffer::Int64(v) | ValueBuffer::Time(v) | ValueBuffer::Timestamp(v, ..) => {
                v[a] == v[b]
            }
            ValueBuffer::Float32(v) => v[a].to_bits() == v[b].to_bits(),
            ValueBuffer::Float64(v) => v[a].to_bits() == v[b].to_bits(),
            ValueBuffer::Decimal(v, ..) => v[a] == v[b],
            ValueBuffer::WideDecimal(v, ..) => v[a] == v[b],
            ValueBuffer::Text(v)
            | ValueBuffer::Binary(v)
            | ValueBuffer::Json(v)
            | ValueBuffer::JsonText(v) => v.get(a) == v.get(b),
            ValueBuffer::Numeric(v, _) => v.get(a).compare(&v.get(b)).is_eq(),
            ValueBuffer::TimeTz(v) => v[a] == v[b],
            ValueBuffer::Network(v) => v[a] == v[b],
            ValueBuffer::Uuid(v) => v[a] == v[b],
            ValueBuffer::Interval(v) => v[a] == v[b],
            ValueBuffer::Other(v) => v[a] == v[b],
            // These cannot be in a key.
            ValueBuffer::List(..) | ValueBuffer::Struct(_) | ValueBuffer::Vector(_) => true,
        }
    }

    pub(super) fn finish(
        &mut self,
        data_type: &DataType,
        valid: Option<NullBuffer>,
    ) -> Result<ArrayRef> {
        Ok(match (self, data_type) {
            (ValueBuffer::Boolean(v), _) => Arc::new(BooleanArray::new(v.finish(), valid)),
            (ValueBuffer::Int16(v), _) => Arc::new(Int16Array::new(take(v), valid)),
            (ValueBuffer::Int32(v), _) => Arc::new(Int32Array::new(take(v), valid)),
            (ValueBuffer::Int64(v), _) => Arc::new(Int64Array::new(take(v), valid)),
            (ValueBuffer::Float32(v), _) => Arc::new(Float32Array::new(take(v), valid)),
            (ValueBuffer::Float64(v), _) => Arc::new(Float64Array::new(take(v), valid)),
            (ValueBuffer::Decimal(v, ..), _) => {
                Arc::new(Decimal128Array::new(take(v), valid).with_data_type(data_type.clone()))
            }
            (ValueBuffer::WideDecimal(v, ..), _) => {
                Arc::new(Decimal256Array::new(take(v), valid).with_data_type(data_type.clone()))
            }
            (ValueBuffer::Text(v), _) => Arc::new(v.finish_text(valid)?),
            (ValueBuffer::Binary(v), _) => {
                let (ends, bytes) = v.take();
                Arc::new(BinaryArray::try_new(ends, bytes, valid)?)
            }
            (ValueBuffer::Json(v), _) => Arc::new(v.finish_large_binary(valid)?),
            (ValueBuffer::JsonText(v), _) => {
                Arc::new(arrow::array::StringViewArray::from(&v.finish_text(valid)?))
            }
            (ValueBuffer::Numeric(v, _), _) => std::mem::take(v).finish(valid)?,
            (ValueBuffer::TimeTz(v), _) => fixed_size(v, valid)?,
            (ValueBuffer::Network(v), _) => addresses(v, data_type, valid),
            (ValueBuffer::Uuid(v), _) => fixed_size(v, valid)?,
            (ValueBuffer::Date(v), _) => Arc::new(Date32Array::new(take(v), valid)),
            (ValueBuffer::Time(v), _) => Arc::new(Time64MicrosecondArray::new(take(v), valid)),
            (ValueBuffer::Timestamp(v, ..), DataType::Timestamp(unit, zone)) => {
                timestamps(take(v), valid, *unit, zone.clone())
            }
            (ValueBuffer::Interval(v), _) => {
                Arc::new(IntervalMonthDayNanoArray::new(take(v), valid))
            }
            (ValueBuffer::List(ends, items), DataType::List(field)) => {
                let ends = OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
                let lists = ListArray::try_new(field.clone(), ends, items.finish()?, valid)?;
                if map::parts(data_type).is_some() {
                    map::sorted(&lists, true)?
                } else {
                    Arc::new(lists)
                }
            }
            (ValueBuffer::Struct(columns), DataType::Struct(fields)) => {
                let columns = columns.iter_mut().map(DatumColumn::finish).collect::<Result<_>>()?;
                Arc::new(StructArray::try_new(fields.clone(), columns, valid)?)
            }
            (ValueBuffer::Vector(v), _) => {
                let of = vector::precision(data_type);
                let (field, ends, elements, _) = std::mem::take(v).finish_as(of).into_parts();
                Arc::new(arrow::array::LargeListArray::try_new(field, ends, elements, valid)?)
            }
            (ValueBuffer::Other(v), _) => parsed(&std::mem::take(v), data_type, valid)?,
            (ValueBuffer::Timestamp(..) | ValueBuffer::List(..) | ValueBuffer::Struct(_), _) => {
                return Err(Error::internal("a column has changed its type"));
            }
        })
    }
}

/// Microseconds in another unit; `None` on overflow.
#[inline]
pub fn of_micros(micros: i64, unit: TimeUnit) -> Option<i64> {
    match unit {
        TimeUnit::Second => Some(micros.div_euclid(1_000_000)),
        TimeUnit::Millisecond => Some(micros.div_euclid(1000)),
        TimeUnit::Microsecond => Some(micros),
        TimeUnit::Nanosecond => micros.checked_mul(1000),
    }
}

/// A timestamp array of any unit.
pub fn timestamps(
    values: ScalarBuffer<i64>,
    valid: Option<NullBuffer>,
    unit: TimeUnit,
    zone: Option<Arc<str>>,
) -> ArrayRef {
    match unit {
        TimeUnit::Second => Arc::new(
            PrimitiveArray::<TimestampSecondType>::new(values, valid).with_timezone_opt(zone),
        ),
        TimeUnit::Millisecond => Arc::new(
            PrimitiveArray::<TimestampMillisecondType>::new(values, valid).with_timezone_opt(zone),
        ),
        TimeUnit::Microsecond => Arc::new(
            PrimitiveArray::<TimestampMicrosecondType>::new(values, valid).with_timezone_opt(zone),
        ),
        TimeUnit::Nanosecond => Arc::new(
            PrimitiveArray::<TimestampNanosecondType>::new(values, valid).with_timezone_opt(zone),
        ),
    }
}

fn take<T: ArrowNativeType>(v: &mut Vec<T>) -> ScalarBuffer<T> {
    ScalarBuffer::from(std::mem::take(v))
}

fn fixed_size<const N: usize>(
    values: &mut Vec<[u8; N]>,
    valid: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let bytes = Buffer::from_vec(std::mem::take(values).into_flattened());
    Ok(Arc::new(FixedSizeBinaryArray::try_new(N as i32, bytes, valid)?))
}

fn addresses(
    values: &mut Vec<Option<InetValue>>,
    data_type: &DataType,
    valid: Option<NullBuffer>,
) -> ArrayRef {
    let is_valid = |row: usize| valid.as_ref().is_none_or(|valid| valid.is_valid(row));
    let values = values.drain(..).enumerate().map(|(row, value)| value.filter(|_| is_valid(row)));
    network::column(values.collect(), data_type)
}

/// A column of a type that is read from its text.
fn parsed(
    texts: &[Option<String>],
    data_type: &DataType,
    valid: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let empty = is_scalar_struct(data_type).then(|| if is_range(data_type) { "empty" } else { "" });
    let filler =
        |row: usize| empty.filter(|_| valid.as_ref().is_none_or(|valid| valid.is_valid(row)));
    let texts = texts.iter().enumerate().map(|(row, text)| text.as_deref().or_else(|| filler(row)));
    parse_column(data_type, &Vec::from_iter(texts))
}

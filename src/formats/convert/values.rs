//! The typed buffers of a column. Unlike Arrow's builders they can be truncated, and they become arrays without a copy.

use super::Column;
use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, BooleanBufferBuilder, Date32Array, Decimal128Array, Decimal256Array, FixedSizeBinaryArray,
    Float32Array, Float64Array, Int16Array, Int32Array, Int64Array, IntervalMonthDayNanoArray, LargeBinaryArray, ListArray, PrimitiveArray,
    StringArray, StructArray, Time64MicrosecondArray,
};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ArrowNativeType, DataType, IntervalMonthDayNano, IntervalUnit, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType, i256,
};
use eddyline_protocol::ColumnDef;
use eddyline_types::network::{self, Network};
use eddyline_types::sql_types::{JSONB, UUID};
use eddyline_types::value_parse::parse_column;
use eddyline_types::vector::{self, VectorBuilder};
use eddyline_types::{Error, Result, SqlState, map};
use std::sync::Arc;

pub(super) enum Values {
    Boolean(BooleanBufferBuilder),
    Int16(Vec<i16>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float32(Vec<f32>),
    Float64(Vec<f64>),
    Decimal(Vec<i128>, u8, i8),
    Numeric(Vec<i256>, u8, i8),
    Text(Slices),
    Binary(Slices),
    Json(Slices),
    Uuid(Vec<[u8; 16]>),
    Network(Vec<Option<Network>>),
    Date(Vec<i32>),
    Time(Vec<i64>),
    /// `true`: with time zone.
    Timestamp(Vec<i64>, TimeUnit, bool),
    Interval(Vec<IntervalMonthDayNano>),
    /// Arrays and maps: where each ends, and the elements.
    List(Vec<i32>, Box<Column>),
    Struct(Vec<Column>),
    Vector(VectorBuilder),
    /// A rare type, as texts that its input function has accepted.
    Other(Vec<Option<String>>),
}

/// Values of variable length.
pub(super) struct Slices {
    ends: Vec<i32>,
    bytes: Vec<u8>,
}

impl Slices {
    fn new() -> Self {
        Slices { ends: vec![0], bytes: Vec::new() }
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

    fn take(&mut self) -> (OffsetBuffer<i32>, Buffer) {
        let Slices { ends, bytes } = std::mem::replace(self, Slices::new());
        (OffsetBuffer::new(ends.into()), Buffer::from_vec(bytes))
    }
}

/// A length as an offset.
#[inline]
pub(super) fn end(length: usize) -> Result<i32> {
    i32::try_from(length).map_err(|_| Error::user(SqlState::LIMIT_EXCEEDED, "the values of one batch are larger than 2 GiB"))
}

impl Values {
    pub(super) fn new(definition: &ColumnDef) -> Self {
        match &definition.data_type {
            DataType::Boolean => Values::Boolean(BooleanBufferBuilder::new(0)),
            DataType::Int16 => Values::Int16(vec![]),
            DataType::Int32 => Values::Int32(vec![]),
            DataType::Int64 => Values::Int64(vec![]),
            DataType::Float32 => Values::Float32(vec![]),
            DataType::Float64 => Values::Float64(vec![]),
            DataType::Decimal128(p, s) => Values::Decimal(vec![], *p, *s),
            DataType::Decimal256(p, s) => Values::Numeric(vec![], *p, *s),
            DataType::Utf8 => Values::Text(Slices::new()),
            DataType::Binary => Values::Binary(Slices::new()),
            t if *t == JSONB => Values::Json(Slices::new()),
            t if network::is_network(t) => Values::Network(vec![]),
            t if vector::is_vector(t) => Values::Vector(VectorBuilder::default()),
            t if *t == UUID => Values::Uuid(vec![]),
            DataType::Date32 => Values::Date(vec![]),
            DataType::Time64(TimeUnit::Microsecond) => Values::Time(vec![]),
            DataType::Timestamp(unit, zone) => Values::Timestamp(vec![], *unit, zone.is_some()),
            DataType::Interval(IntervalUnit::MonthDayNano) => Values::Interval(vec![]),
            DataType::List(item) => {
                // A length or a declared type describes the elements.
                let (length, declared) = (definition.length, definition.declared.clone());
                Values::List(
                    vec![0],
                    Box::new(Column::new(&ColumnDef { length, declared, ..ColumnDef::new("", item.data_type().clone()) })),
                )
            }
            DataType::Struct(fields) => {
                let field = |(at, field): (usize, &arrow::datatypes::FieldRef)| {
                    let declared = definition.declared.as_ref().and_then(|of| of.fields.get(at));
                    let (length, declared) = declared.map(|of| (of.length, of.declared.clone())).unwrap_or_default();
                    Column::new(&ColumnDef { length, declared, ..ColumnDef::new(field.name(), field.data_type().clone()) })
                };
                Values::Struct(fields.iter().enumerate().map(field).collect())
            }
            _ => Values::Other(vec![]),
        }
    }

    /// Appends a filler value.
    pub(super) fn push_nothing(&mut self) {
        match self {
            Values::Boolean(v) => v.append(false),
            Values::Int16(v) => v.push(0),
            Values::Int32(v) | Values::Date(v) => v.push(0),
            Values::Int64(v) | Values::Time(v) | Values::Timestamp(v, ..) => v.push(0),
            Values::Float32(v) => v.push(0.0),
            Values::Float64(v) => v.push(0.0),
            Values::Decimal(v, ..) => v.push(0),
            Values::Numeric(v, ..) => v.push(i256::ZERO),
            Values::Text(v) | Values::Binary(v) => v.ends.push(v.bytes.len() as i32),
            Values::Json(v) => {
                v.bytes.extend_from_slice(eddyline_types::json::NULL.0);
                v.ends.push(v.bytes.len() as i32);
            }
            Values::Network(v) => v.push(Some(Network { width: 32, address: 0, prefix: 32 })),
            Values::Uuid(v) => v.push([0; 16]),
            Values::Interval(v) => v.push(IntervalMonthDayNano::ZERO),
            Values::List(ends, items) => ends.push(items.len() as i32),
            Values::Struct(fields) => fields.iter_mut().for_each(Column::push_blank),
            Values::Vector(v) => v.push(None),
            Values::Other(v) => v.push(None),
        }
    }

    /// Keeps the first `rows` values. Also drops the members of an incomplete nested value.
    pub(super) fn truncate(&mut self, rows: usize) {
        match self {
            Values::Boolean(v) => v.truncate(rows),
            Values::Int16(v) => v.truncate(rows),
            Values::Int32(v) | Values::Date(v) => v.truncate(rows),
            Values::Int64(v) | Values::Time(v) | Values::Timestamp(v, ..) => v.truncate(rows),
            Values::Float32(v) => v.truncate(rows),
            Values::Float64(v) => v.truncate(rows),
            Values::Decimal(v, ..) => v.truncate(rows),
            Values::Numeric(v, ..) => v.truncate(rows),
            Values::Text(v) | Values::Binary(v) | Values::Json(v) => {
                v.ends.truncate(rows + 1);
                v.bytes.truncate(v.ends[rows] as usize);
            }
            Values::Network(v) => v.truncate(rows),
            Values::Uuid(v) => v.truncate(rows),
            Values::Interval(v) => v.truncate(rows),
            Values::List(ends, items) => {
                ends.truncate(rows + 1);
                items.truncate(ends[rows] as usize);
            }
            Values::Struct(fields) => fields.iter_mut().for_each(|field| field.truncate(rows)),
            Values::Vector(v) => v.truncate(rows),
            Values::Other(v) => v.truncate(rows),
        }
    }

    /// Whether two values of a key column are the same.
    pub(super) fn are_equal(&self, a: usize, b: usize) -> bool {
        match self {
            Values::Boolean(v) => v.get_bit(a) == v.get_bit(b),
            Values::Int16(v) => v[a] == v[b],
            Values::Int32(v) | Values::Date(v) => v[a] == v[b],
            Values::Int64(v) | Values::Time(v) | Values::Timestamp(v, ..) => v[a] == v[b],
            Values::Float32(v) => v[a].to_bits() == v[b].to_bits(),
            Values::Float64(v) => v[a].to_bits() == v[b].to_bits(),
            Values::Decimal(v, ..) => v[a] == v[b],
            Values::Numeric(v, ..) => v[a] == v[b],
            Values::Text(v) | Values::Binary(v) | Values::Json(v) => v.get(a) == v.get(b),
            Values::Network(v) => v[a] == v[b],
            Values::Uuid(v) => v[a] == v[b],
            Values::Interval(v) => v[a] == v[b],
            Values::Other(v) => v[a] == v[b],
            // These cannot be in a key.
            Values::List(..) | Values::Struct(_) | Values::Vector(_) => true,
        }
    }

    pub(super) fn finish(&mut self, data_type: &DataType, valid: Option<NullBuffer>) -> Result<ArrayRef> {
        fn take<T: ArrowNativeType>(v: &mut Vec<T>) -> ScalarBuffer<T> {
            ScalarBuffer::from(std::mem::take(v))
        }
        Ok(match (self, data_type) {
            (Values::Boolean(v), _) => Arc::new(BooleanArray::new(v.finish(), valid)),
            (Values::Int16(v), _) => Arc::new(Int16Array::new(take(v), valid)),
            (Values::Int32(v), _) => Arc::new(Int32Array::new(take(v), valid)),
            (Values::Int64(v), _) => Arc::new(Int64Array::new(take(v), valid)),
            (Values::Float32(v), _) => Arc::new(Float32Array::new(take(v), valid)),
            (Values::Float64(v), _) => Arc::new(Float64Array::new(take(v), valid)),
            (Values::Decimal(v, ..), _) => Arc::new(Decimal128Array::new(take(v), valid).with_data_type(data_type.clone())),
            (Values::Numeric(v, ..), _) => Arc::new(Decimal256Array::new(take(v), valid).with_data_type(data_type.clone())),
            (Values::Text(v), _) => {
                let (ends, bytes) = v.take();
                Arc::new(StringArray::try_new(ends, bytes, valid)?)
            }
            (Values::Binary(v), _) => {
                let (ends, bytes) = v.take();
                Arc::new(BinaryArray::try_new(ends, bytes, valid)?)
            }
            (Values::Json(v), _) => {
                let (ends, bytes) = v.take();
                Arc::new(LargeBinaryArray::try_new(OffsetBuffer::new(ends.iter().map(|end| i64::from(*end)).collect()), bytes, valid)?)
            }
            (Values::Network(v), _) => {
                let is_valid = |row: usize| valid.as_ref().is_none_or(|valid| valid.is_valid(row));
                network::column(v.drain(..).enumerate().map(|(row, value)| value.filter(|_| is_valid(row))).collect(), data_type)
            }
            (Values::Uuid(v), _) => {
                Arc::new(FixedSizeBinaryArray::try_new(16, Buffer::from_vec(std::mem::take(v).into_flattened()), valid)?)
            }
            (Values::Date(v), _) => Arc::new(Date32Array::new(take(v), valid)),
            (Values::Time(v), _) => Arc::new(Time64MicrosecondArray::new(take(v), valid)),
            (Values::Timestamp(v, ..), DataType::Timestamp(unit, zone)) => timestamps(take(v), valid, *unit, zone.clone()),
            (Values::Interval(v), _) => Arc::new(IntervalMonthDayNanoArray::new(take(v), valid)),
            (Values::List(ends, items), DataType::List(field)) => {
                let ends = OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
                let lists = ListArray::try_new(field.clone(), ends, items.finish()?, valid)?;
                if map::parts(data_type).is_some() { map::sorted(&lists, true)? } else { Arc::new(lists) }
            }
            (Values::Struct(columns), DataType::Struct(fields)) => {
                Arc::new(StructArray::try_new(fields.clone(), columns.iter_mut().map(Column::finish).collect::<Result<_>>()?, valid)?)
            }
            (Values::Vector(v), _) => {
                let (field, ends, elements, _) = std::mem::take(v).finish().into_parts();
                Arc::new(arrow::array::LargeListArray::try_new(field, ends, elements, valid)?)
            }
            (Values::Other(v), _) => parse_column(data_type, &std::mem::take(v).iter().map(Option::as_deref).collect::<Vec<_>>())?,
            (Values::Timestamp(..) | Values::List(..) | Values::Struct(_), _) => {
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
pub fn timestamps(values: ScalarBuffer<i64>, valid: Option<NullBuffer>, unit: TimeUnit, zone: Option<Arc<str>>) -> ArrayRef {
    match unit {
        TimeUnit::Second => Arc::new(PrimitiveArray::<TimestampSecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Millisecond => Arc::new(PrimitiveArray::<TimestampMillisecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Microsecond => Arc::new(PrimitiveArray::<TimestampMicrosecondType>::new(values, valid).with_timezone_opt(zone)),
        TimeUnit::Nanosecond => Arc::new(PrimitiveArray::<TimestampNanosecondType>::new(values, valid).with_timezone_opt(zone)),
    }
}

//! The typed vectors behind a column.

use crate::columns::{Column, of_micros, timestamps};
use crate::parse::{self, Bad};
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, BooleanBufferBuilder, Date32Array, Decimal128Array, Decimal256Array, FixedSizeBinaryArray,
    Float32Array, Float64Array, Int16Array, Int32Array, Int64Array, IntervalMonthDayNanoArray, LargeBinaryArray, ListArray, StringArray,
    Time64MicrosecondArray,
};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{ArrowNativeType, DataType, Field, IntervalMonthDayNano, TimeUnit, i256};
use eddyline_types::Result;
use eddyline_types::network::{self, Network};
use eddyline_types::sql_types::{JSONB, NUMERIC, UUID};
use std::sync::Arc;

pub(crate) enum Values {
    Boolean(BooleanBufferBuilder),
    Int16(Vec<i16>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float32(Vec<f32>),
    Float64(Vec<f64>),
    Decimal(Vec<i128>, u8, i8),
    /// NUMERIC without precision.
    Numeric(Vec<i256>),
    Text {
        ends: Vec<i32>,
        bytes: Vec<u8>,
    },
    Binary {
        ends: Vec<i32>,
        bytes: Vec<u8>,
    },
    Json {
        ends: Vec<i64>,
        bytes: Vec<u8>,
    },
    Uuid(Vec<[u8; 16]>),
    Network(Vec<Option<Network>>, DataType),
    Date(Vec<i32>),
    Time(Vec<i64>),
    Timestamp(Vec<i64>, TimeUnit, Option<Arc<str>>),
    Interval(Vec<IntervalMonthDayNano>),
    List {
        ends: Vec<i32>,
        items: Box<Column>,
    },
}

impl Values {
    /// Empty vectors of a type that `check_types` has let pass.
    pub(crate) fn new(name: &str, data_type: &DataType) -> Self {
        let text = || (vec![0i32], Vec::new());
        match data_type {
            DataType::Boolean => Values::Boolean(BooleanBufferBuilder::new(0)),
            DataType::Int16 => Values::Int16(vec![]),
            DataType::Int32 => Values::Int32(vec![]),
            DataType::Int64 => Values::Int64(vec![]),
            DataType::Float32 => Values::Float32(vec![]),
            DataType::Float64 => Values::Float64(vec![]),
            DataType::Decimal128(p, s) => Values::Decimal(vec![], *p, *s),
            DataType::Decimal256(..) => Values::Numeric(vec![]),
            DataType::Binary => {
                let (ends, bytes) = text();
                Values::Binary { ends, bytes }
            }
            t if *t == JSONB => Values::Json { ends: vec![0], bytes: vec![] },
            t if network::is_network(t) => Values::Network(vec![], t.clone()),
            t if *t == UUID => Values::Uuid(vec![]),
            DataType::Date32 => Values::Date(vec![]),
            DataType::Time64(_) => Values::Time(vec![]),
            DataType::Timestamp(unit, zone) => Values::Timestamp(vec![], *unit, zone.clone()),
            DataType::Interval(_) => Values::Interval(vec![]),
            DataType::List(item) => Values::List { ends: vec![0], items: Box::new(Column::of_type(name, item.data_type(), true)) },
            // Utf8; every other type was refused.
            _ => {
                let (ends, bytes) = text();
                Values::Text { ends, bytes }
            }
        }
    }

    /// Appends what stands where there is no value.
    pub(crate) fn push_nothing(&mut self) {
        match self {
            Values::Boolean(v) => v.append(false),
            Values::Int16(v) => v.push(0),
            Values::Int32(v) | Values::Date(v) => v.push(0),
            Values::Int64(v) | Values::Time(v) | Values::Timestamp(v, _, _) => v.push(0),
            Values::Float32(v) => v.push(0.0),
            Values::Float64(v) => v.push(0.0),
            Values::Decimal(v, _, _) => v.push(0),
            Values::Numeric(v) => v.push(i256::ZERO),
            Values::Text { ends, bytes } | Values::Binary { ends, bytes } => ends.push(bytes.len() as i32),
            Values::Json { ends, bytes } => ends.push(bytes.len() as i64),
            Values::Network(v, _) => v.push(None),
            Values::Uuid(v) => v.push([0; 16]),
            Values::Interval(v) => v.push(IntervalMonthDayNano::ZERO),
            Values::List { ends, items } => ends.push(items.len() as i32),
        }
    }

    /// Appends a value given as text.
    pub(crate) fn push_text(&mut self, text: &[u8], json: bool) -> Result<(), Bad> {
        let integer = if json { parse::json_integer } else { parse::integer };
        match self {
            Values::Boolean(v) => v.append(parse::boolean(text)?),
            Values::Int16(v) => v.push(i16::try_from(integer(text)?).map_err(|_| Bad::Range)?),
            Values::Int32(v) => v.push(i32::try_from(integer(text)?).map_err(|_| Bad::Range)?),
            Values::Int64(v) => v.push(integer(text)?),
            Values::Float32(v) => v.push(narrow(parse::float(text)?)?),
            Values::Float64(v) => v.push(parse::float(text)?),
            Values::Decimal(v, precision, scale) => v.push(parse::decimal(text, *precision, *scale)?),
            Values::Numeric(v) => v.push(parse::numeric(text)?),
            Values::Text { ends, bytes } => {
                std::str::from_utf8(text).map_err(|_| Bad::Syntax)?;
                push_bytes(ends, bytes, text)?;
            }
            Values::Binary { ends, bytes } => {
                let start = bytes.len();
                parse::bytea(text, bytes).inspect_err(|_| bytes.truncate(start))?;
                ends.push(i32::try_from(bytes.len()).map_err(|_| Bad::Range)?);
            }
            Values::Json { ends, bytes } => {
                let text = std::str::from_utf8(text).map_err(|_| Bad::Syntax)?;
                bytes.extend_from_slice(&eddyline_types::json::parse(text).map_err(|_| Bad::Syntax)?);
                ends.push(bytes.len() as i64);
            }
            Values::Network(v, of) => v.push(Some(Network::parse(&String::from_utf8_lossy(text), of).map_err(|_| Bad::Syntax)?)),
            Values::Uuid(v) => v.push(parse::uuid(text)?),
            Values::Date(v) => v.push(parse::date(text)?),
            Values::Time(v) => v.push(parse::time(text)?),
            Values::Timestamp(v, unit, zone) => v.push(of_micros(parse::timestamp(text, zone.is_some())?, *unit)?),
            Values::Interval(v) => {
                let text = std::str::from_utf8(text).map_err(|_| Bad::Syntax)?;
                v.push(parse_interval_month_day_nano(text).map_err(|_| Bad::Syntax)?);
            }
            Values::List { .. } => return Err(Bad::Syntax),
        }
        Ok(())
    }

    /// The SQL name of the type.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Values::Boolean(_) => "boolean",
            Values::Int16(_) => "smallint",
            Values::Int32(_) => "integer",
            Values::Int64(_) => "bigint",
            Values::Float32(_) => "real",
            Values::Float64(_) => "double precision",
            Values::Decimal(..) | Values::Numeric(_) => "numeric",
            Values::Text { .. } => "text",
            Values::Binary { .. } => "bytea",
            Values::Json { .. } => "jsonb",
            Values::Network(_, of) => eddyline_types::sql_types::pg_type(of).name,
            Values::Uuid(_) => "uuid",
            Values::Date(_) => "date",
            Values::Time(_) => "time",
            Values::Timestamp(_, _, None) => "timestamp",
            Values::Timestamp(_, _, Some(_)) => "timestamp with time zone",
            Values::Interval(_) => "interval",
            Values::List { .. } => "array",
        }
    }

    pub(crate) fn truncate(&mut self, rows: usize) {
        match self {
            Values::Boolean(v) => v.truncate(rows),
            Values::Int16(v) => v.truncate(rows),
            Values::Int32(v) | Values::Date(v) => v.truncate(rows),
            Values::Int64(v) | Values::Time(v) | Values::Timestamp(v, _, _) => v.truncate(rows),
            Values::Float32(v) => v.truncate(rows),
            Values::Float64(v) => v.truncate(rows),
            Values::Decimal(v, _, _) => v.truncate(rows),
            Values::Numeric(v) => v.truncate(rows),
            Values::Text { ends, bytes } | Values::Binary { ends, bytes } => {
                ends.truncate(rows + 1);
                bytes.truncate(ends[rows] as usize);
            }
            Values::Json { ends, bytes } => {
                ends.truncate(rows + 1);
                bytes.truncate(ends[rows] as usize);
            }
            Values::Network(v, _) => v.truncate(rows),
            Values::Uuid(v) => v.truncate(rows),
            Values::Interval(v) => v.truncate(rows),
            Values::List { ends, items } => {
                ends.truncate(rows + 1);
                items.truncate(ends[rows] as usize);
            }
        }
    }

    pub(crate) fn finish(&mut self, valid: Option<NullBuffer>) -> Result<ArrayRef> {
        fn take<T: ArrowNativeType>(v: &mut Vec<T>) -> ScalarBuffer<T> {
            ScalarBuffer::from(std::mem::take(v))
        }
        let offsets = |ends: &mut Vec<i32>| OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
        Ok(match self {
            Values::Boolean(v) => Arc::new(BooleanArray::new(v.finish(), valid)),
            Values::Int16(v) => Arc::new(Int16Array::new(take(v), valid)),
            Values::Int32(v) => Arc::new(Int32Array::new(take(v), valid)),
            Values::Int64(v) => Arc::new(Int64Array::new(take(v), valid)),
            Values::Float32(v) => Arc::new(Float32Array::new(take(v), valid)),
            Values::Float64(v) => Arc::new(Float64Array::new(take(v), valid)),
            Values::Decimal(v, p, s) => Arc::new(Decimal128Array::new(take(v), valid).with_precision_and_scale(*p, *s)?),
            Values::Numeric(v) => Arc::new(Decimal256Array::new(take(v), valid).with_data_type(NUMERIC)),
            Values::Text { ends, bytes } => Arc::new(StringArray::try_new(offsets(ends), Buffer::from_vec(std::mem::take(bytes)), valid)?),
            Values::Binary { ends, bytes } => {
                Arc::new(BinaryArray::try_new(offsets(ends), Buffer::from_vec(std::mem::take(bytes)), valid)?)
            }
            Values::Json { ends, bytes } => {
                let offsets = OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
                Arc::new(LargeBinaryArray::try_new(offsets, Buffer::from_vec(std::mem::take(bytes)), valid)?)
            }
            Values::Network(v, of) => network::column(std::mem::take(v), of),
            Values::Uuid(v) => {
                let bytes = Buffer::from_vec(std::mem::take(v).into_flattened());
                Arc::new(FixedSizeBinaryArray::try_new(16, bytes, valid)?)
            }
            Values::Date(v) => Arc::new(Date32Array::new(take(v), valid)),
            Values::Time(v) => Arc::new(Time64MicrosecondArray::new(take(v), valid)),
            Values::Timestamp(v, unit, zone) => timestamps(take(v), valid, *unit, zone.clone()),
            Values::Interval(v) => Arc::new(IntervalMonthDayNanoArray::new(take(v), valid)),
            Values::List { ends, items } => {
                let items = items.finish()?;
                let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
                Arc::new(ListArray::try_new(field, offsets(ends), items, valid)?)
            }
        })
    }
}

/// Appends bytes to a vector of them; their end must be countable.
pub(crate) fn push_bytes(ends: &mut Vec<i32>, bytes: &mut Vec<u8>, value: &[u8]) -> Result<(), Bad> {
    let end = i32::try_from(bytes.len() + value.len()).map_err(|_| Bad::Range)?;
    bytes.extend_from_slice(value);
    ends.push(end);
    Ok(())
}

/// A finite number must stay finite.
pub(crate) fn narrow(wide: f64) -> Result<f32, Bad> {
    let narrow = wide as f32;
    if narrow.is_infinite() && wide.is_finite() { Err(Bad::Range) } else { Ok(narrow) }
}

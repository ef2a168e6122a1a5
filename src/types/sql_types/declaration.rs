//! A SQL type with its modifiers. Its methods match all variants, so that the compiler finds what a
//! new type needs.

use super::pg_types::*;
use super::{
    JSON, JSONB, LEGACY_NUMERIC, NUMERIC, TIMETZ, UUID, parse_name, split_arguments, timestamp,
    timestamptz,
};
use crate::network::{CIDR, CIDR_BYTES, INET, INET_BYTES};
use crate::text_search::TextSearchType;
use crate::{Error, ObjectId, Result, map, range, vector};
use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The PostgreSQL OID of a relation or a user-defined type is its ID plus this.
pub const FIRST_OID: u32 = 16384;
/// Added to the OID of a user-defined type, gives that of its array type.
pub const USER_ARRAY_OFFSET: u32 = 500_000_000;
/// The modifiers of character types and of `numeric` include the size of a varlena header.
const HEADER_BYTES: i32 = 4;
/// The upper half of an interval's modifier, if it has all fields.
const ALL_INTERVAL_FIELDS: i32 = 0x7fff << 16;

/// A type of CREATE TYPE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserType {
    pub id: ObjectId,
    /// As SQL, with its schema unless that is the default one.
    pub name: String,
}

/// The catalog stores a variant by its position, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SqlType {
    /// Of a literal whose context has given it no type.
    Unknown,
    Boolean,
    SmallInt,
    Integer,
    BigInt,
    Oid,
    Real,
    Double,
    /// With precision and scale.
    Numeric(Option<(u16, i16)>),
    Text,
    Varchar(Option<u32>),
    Char(Option<u32>),
    Bytea,
    Json,
    Jsonb,
    Uuid,
    Inet,
    Cidr,
    Date,
    /// This and the next three have the fractional digits of their seconds.
    Time(Option<u8>),
    Timestamp(Option<u8>),
    Timestamptz(Option<u8>),
    Interval(Option<u8>),
    Vector(Option<u16>),
    Array(Box<SqlType>),
    Map(Box<[SqlType; 2]>),
    Enum(UserType),
    /// A composite type, or without a name a STRUCT or row.
    Composite(Option<UserType>, Vec<(String, SqlType)>),
    /// The single byte `"char"` of the system catalog.
    InternalChar,
    TimeTz(Option<u8>),
    /// By its element type.
    Range(Box<SqlType>),
    /// An interval with a qualifier, and the digits of its seconds.
    QualifiedInterval(super::IntervalFields, Option<u8>),
    TsVector,
    TsQuery,
    HalfVector(Option<u16>),
}

use SqlType as S;

impl SqlType {
    /// The default type of values of an Arrow type.
    pub fn of(data_type: &DataType) -> Self {
        use DataType as T;
        let digits = |unit: &TimeUnit| match unit {
            TimeUnit::Second => Some(0),
            TimeUnit::Millisecond => Some(3),
            TimeUnit::Microsecond | TimeUnit::Nanosecond => None,
        };
        match data_type {
            T::Null => S::Unknown,
            T::Boolean => S::Boolean,
            T::Int8 | T::UInt8 | T::Int16 => S::SmallInt,
            T::UInt16 | T::Int32 => S::Integer,
            T::UInt32 => S::Oid,
            T::Int64 => S::BigInt,
            T::UInt64 => S::Numeric(Some((20, 0))),
            T::Float16 | T::Float32 => S::Real,
            T::Float64 => S::Double,
            &NUMERIC | &LEGACY_NUMERIC => S::Numeric(None),
            T::Decimal32(p, s) | T::Decimal64(p, s) | T::Decimal128(p, s) | T::Decimal256(p, s) => {
                S::Numeric(Some(((*p).into(), (*s).into())))
            }
            &JSON => S::Json,
            &TIMETZ => S::TimeTz(None),
            T::Utf8 | T::LargeUtf8 | T::Map(..) | T::Union(..) => S::Text,
            T::LargeBinary => S::Jsonb,
            T::FixedSizeBinary(16) => S::Uuid,
            T::FixedSizeBinary(INET_BYTES) => S::Inet,
            T::FixedSizeBinary(CIDR_BYTES) => S::Cidr,
            T::Binary | T::FixedSizeBinary(_) => S::Bytea,
            T::Date32 | T::Date64 => S::Date,
            T::Time32(unit) | T::Time64(unit) => S::Time(digits(unit)),
            T::Timestamp(unit, None) => S::Timestamp(digits(unit)),
            T::Timestamp(unit, Some(_)) => S::Timestamptz(digits(unit)),
            T::Interval(_) | T::Duration(_) => S::Interval(None),
            _ if vector::is_halfvec(data_type) => S::HalfVector(None),
            _ if vector::is_vector(data_type) => S::Vector(None),
            T::List(of)
            | T::LargeList(of)
            | T::ListView(of)
            | T::LargeListView(of)
            | T::FixedSizeList(of, _) => match map::parts(data_type) {
                Some(parts) => S::Map(Box::new(parts.map(S::of))),
                None => S::of(of.data_type()).array(),
            },
            T::Struct(fields) => match (range::element(data_type), TextSearchType::of(data_type)) {
                (Some(element), _) => S::Range(Box::new(S::of(element))),
                (_, Some(TextSearchType::Vector)) => S::TsVector,
                (_, Some(TextSearchType::Query)) => S::TsQuery,
                (None, None) => S::Composite(
                    None,
                    fields
                        .iter()
                        .map(|field| (field.name().clone(), S::of(field.data_type())))
                        .collect(),
                ),
            },
            T::Dictionary(_, value) => S::of(value),
            T::RunEndEncoded(_, value) => S::of(value.data_type()),
        }
    }

    /// A built-in type by any of its names, without its modifiers.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.trim();
        let element = name.trim_end_matches("[]");
        let found = match split_arguments(&element.to_ascii_lowercase())?.0.as_str() {
            "varchar" | "character varying" => S::Varchar(None),
            "bpchar" | "char" | "character" => S::Char(None),
            _ => S::of(&parse_name(element)?).unmodified(),
        };
        Some(if element == name { found } else { found.array() })
    }

    pub fn array(self) -> Self {
        S::Array(Box::new(self))
    }

    /// The type of an array's innermost elements, or else the type itself.
    pub fn element(&self) -> &Self {
        if let S::Array(inner) = self { inner.element() } else { self }
    }

    /// The Arrow type that holds its values.
    pub fn storage(&self) -> Result<DataType> {
        Ok(match self {
            S::Unknown => DataType::Null,
            S::Boolean => DataType::Boolean,
            S::SmallInt => DataType::Int16,
            S::Integer => DataType::Int32,
            S::BigInt => DataType::Int64,
            S::Oid => DataType::UInt32,
            S::Real => DataType::Float32,
            S::Double => DataType::Float64,
            S::Numeric(Some((precision @ ..=38, scale @ 0..))) if *scale as u16 <= *precision => {
                DataType::Decimal128(*precision as u8, *scale as i8)
            }
            S::Numeric(_) => NUMERIC,
            S::Text | S::Varchar(_) | S::Char(_) | S::InternalChar | S::Enum(_) => DataType::Utf8,
            S::Bytea => DataType::Binary,
            S::Json => JSON,
            S::Jsonb => JSONB,
            S::TimeTz(_) => TIMETZ,
            S::Range(element) => range::of(&element.storage()?)
                .ok_or_else(|| Error::internal(format!("a range of {element}")))?,
            S::TsVector => TextSearchType::Vector.data_type(),
            S::TsQuery => TextSearchType::Query.data_type(),
            S::Uuid => UUID,
            S::Inet => INET,
            S::Cidr => CIDR,
            S::Date => DataType::Date32,
            S::Time(_) => DataType::Time64(TimeUnit::Microsecond),
            S::Timestamp(_) => timestamp(),
            S::Timestamptz(_) => timestamptz(),
            S::Interval(_) | S::QualifiedInterval(..) => {
                DataType::Interval(IntervalUnit::MonthDayNano)
            }
            S::Vector(_) => vector::data_type(),
            S::HalfVector(_) => vector::VectorType::Half.data_type(),
            S::Array(element) => DataType::new_list(element.storage()?, true),
            S::Map(parts) => map::of(parts[0].storage()?, parts[1].storage()?)?,
            S::Composite(_, fields) => DataType::Struct(
                fields
                    .iter()
                    .map(|(name, of)| Ok(Field::new(name, of.storage()?, true)))
                    .collect::<Result<_>>()?,
            ),
        })
    }

    /// Its entry in `pg_type`, or that of its elements. That of a user-defined type has no name.
    pub fn pg_type(&self) -> PgType {
        let own = |of: &UserType, length: i16| PgType {
            oid: FIRST_OID + of.id.0,
            array_oid: FIRST_OID + of.id.0 + USER_ARRAY_OFFSET,
            length,
            name: "",
        };
        match self {
            S::Unknown | S::Text | S::Map(_) => PG_TEXT,
            S::Boolean => PG_BOOL,
            S::SmallInt => PG_INT2,
            S::Integer => PG_INT4,
            S::BigInt => PG_INT8,
            S::Oid => PG_OID,
            S::Real => PG_FLOAT4,
            S::Double => PG_FLOAT8,
            S::Numeric(_) => PG_NUMERIC,
            S::Varchar(_) => PG_VARCHAR,
            S::Char(_) => PG_BPCHAR,
            S::Bytea => PG_BYTEA,
            S::InternalChar => PG_CHAR,
            S::Json => PG_JSON,
            S::Jsonb => PG_JSONB,
            S::TsVector => PG_TSVECTOR,
            S::TsQuery => PG_TSQUERY,
            S::Uuid => PG_UUID,
            S::Inet => PG_INET,
            S::Cidr => PG_CIDR,
            S::Date => PG_DATE,
            S::Time(_) => PG_TIME,
            S::TimeTz(_) => PG_TIMETZ,
            S::Range(element) => match **element {
                S::Integer => PG_INT4RANGE,
                S::BigInt => PG_INT8RANGE,
                S::Date => PG_DATERANGE,
                S::Timestamp(_) => PG_TSRANGE,
                S::Timestamptz(_) => PG_TSTZRANGE,
                _ => PG_NUMRANGE,
            },
            S::Timestamp(_) => PG_TIMESTAMP,
            S::Timestamptz(_) => PG_TIMESTAMPTZ,
            S::Interval(_) | S::QualifiedInterval(..) => PG_INTERVAL,
            S::Vector(_) => PG_VECTOR,
            S::HalfVector(_) => PG_HALFVEC,
            S::Composite(None, _) => PG_RECORD,
            S::Composite(Some(of), _) => own(of, -1),
            S::Enum(of) => own(of, 4),
            S::Array(element) => element.pg_type(),
        }
    }

    pub fn oid(&self) -> u32 {
        if let S::Array(_) = self { self.pg_type().array_oid } else { self.pg_type().oid }
    }

    /// `pg_type.typlen`.
    pub fn length(&self) -> i16 {
        if let S::Array(_) = self { -1 } else { self.pg_type().length }
    }

    /// `pg_attribute.atttypmod`; -1 if it has none.
    pub fn modifier(&self) -> i32 {
        match self {
            S::Numeric(digits) => digits.map_or(-1, |(precision, scale)| {
                (i32::from(precision) << 16 | i32::from(scale) & 0x7ff) + HEADER_BYTES
            }),
            S::Varchar(chars) | S::Char(chars) => {
                chars.map_or(-1, |chars| chars as i32 + HEADER_BYTES)
            }
            S::Time(digits) | S::TimeTz(digits) | S::Timestamp(digits) | S::Timestamptz(digits) => {
                digits.map_or(-1, i32::from)
            }
            S::Interval(digits) => {
                digits.map_or(-1, |digits| ALL_INTERVAL_FIELDS | i32::from(digits))
            }
            S::QualifiedInterval(fields, digits) => {
                i32::from(fields.0) << 16 | digits.map_or(0xffff, i32::from)
            }
            S::Vector(dimensions) | S::HalfVector(dimensions) => dimensions.map_or(-1, i32::from),
            S::Array(element) => element.modifier(),
            S::Unknown
            | S::Boolean
            | S::SmallInt
            | S::Integer
            | S::BigInt
            | S::Oid
            | S::Real
            | S::Double
            | S::Text
            | S::Bytea
            | S::TsVector
            | S::TsQuery
            | S::Range(_) => -1,
            S::Json
            | S::Jsonb
            | S::Uuid
            | S::Inet
            | S::Cidr
            | S::Date
            | S::Map(_)
            | S::Enum(_)
            | S::Composite(..)
            | S::InternalChar => -1,
        }
    }

    /// A value's text as a constant in SQL. It has a cast unless it would be read as this type
    /// without one.
    pub fn constant(&self, value: &str) -> String {
        match self {
            S::Boolean => (value == "t").to_string(),
            S::Integer if !value.starts_with('-') => value.to_owned(),
            S::Numeric(None) if !value.starts_with('-') && value.contains('.') => value.to_owned(),
            _ => format!("'{}'::{self}", value.replace('\'', "''")),
        }
    }

    /// The type without its modifier, as the result of a function has it.
    pub fn unmodified(mut self) -> Self {
        match &mut self {
            S::Numeric(digits) => *digits = None,
            S::Varchar(chars) | S::Char(chars) => *chars = None,
            S::Time(digits)
            | S::TimeTz(digits)
            | S::Timestamp(digits)
            | S::Timestamptz(digits)
            | S::Interval(digits) => *digits = None,
            S::QualifiedInterval(..) => return S::Interval(None),
            S::Vector(dimensions) | S::HalfVector(dimensions) => *dimensions = None,
            S::Array(element) => **element = element.clone().unmodified(),
            S::Unknown
            | S::Boolean
            | S::SmallInt
            | S::Integer
            | S::BigInt
            | S::Oid
            | S::Real
            | S::Double
            | S::Text
            | S::Bytea
            | S::TsVector
            | S::TsQuery
            | S::Range(_) => {}
            S::Json
            | S::Jsonb
            | S::Uuid
            | S::Inet
            | S::Cidr
            | S::Date
            | S::Map(_)
            | S::Enum(_)
            | S::Composite(..)
            | S::InternalChar => {}
        }
        self
    }
}

fn bracketed(modifier: Option<impl fmt::Display>) -> String {
    modifier.map(|modifier| format!("({modifier})")).unwrap_or_default()
}

/// As PostgreSQL's `format_type` prints it.
impl fmt::Display for SqlType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            S::Unknown => f.write_str("unknown"),
            S::Boolean => f.write_str("boolean"),
            S::SmallInt => f.write_str("smallint"),
            S::Integer => f.write_str("integer"),
            S::BigInt => f.write_str("bigint"),
            S::InternalChar => f.write_str("\"char\""),
            S::Real => f.write_str("real"),
            S::Double => f.write_str("double precision"),
            S::Oid
            | S::Numeric(None)
            | S::Text
            | S::Char(None)
            | S::Bytea
            | S::Json
            | S::Jsonb
            | S::Uuid
            | S::Inet
            | S::Cidr
            | S::Date => f.write_str(self.pg_type().name),
            S::Numeric(Some((precision, scale))) => write!(f, "numeric({precision},{scale})"),
            S::Varchar(chars) => write!(f, "character varying{}", bracketed(*chars)),
            S::Char(Some(chars)) => write!(f, "character({chars})"),
            S::Time(digits) => write!(f, "time{} without time zone", bracketed(*digits)),
            S::TimeTz(digits) => write!(f, "time{} with time zone", bracketed(*digits)),
            S::Range(_) | S::TsVector | S::TsQuery => f.write_str(self.pg_type().name),
            S::Timestamp(digits) => write!(f, "timestamp{} without time zone", bracketed(*digits)),
            S::Timestamptz(digits) => write!(f, "timestamp{} with time zone", bracketed(*digits)),
            S::Interval(digits) => write!(f, "interval{}", bracketed(*digits)),
            S::QualifiedInterval(fields, digits) => {
                write!(f, "interval {}{}", fields.name(), bracketed(*digits))
            }
            S::Vector(dimensions) | S::HalfVector(dimensions) => {
                write!(f, "{}{}", self.pg_type().name, bracketed(*dimensions))
            }
            S::Array(element) => write!(f, "{}[]", element.element()),
            S::Map(parts) => write!(f, "map({}, {})", parts[0], parts[1]),
            S::Enum(of) | S::Composite(Some(of), _) => f.write_str(&of.name),
            S::Composite(None, fields) => {
                write!(
                    f,
                    "struct<{}>",
                    fields
                        .iter()
                        .map(|(name, of)| format!("{name} {of}"))
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
        }
    }
}

//! The types of function signatures, and PostgreSQL's implicit casts between them.

use crate::operators::types::common_type;
use crate::pg_types::{NUMERIC, TIMESTAMP, timestamptz};
use arrow::datatypes::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use eddyline_types::network::{CIDR, INET};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{JSON, JSONB, LEGACY_NUMERIC, TIMETZ, UUID};
use eddyline_types::text_search::TextSearchType;
use eddyline_types::{range, vector};
use std::sync::Arc;

/// The type of a parameter or result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ArgType {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    /// NUMERIC of any precision.
    Numeric,
    /// NUMERIC that keeps its precision and scale.
    Decimal,
    /// Only in the overloads that stored plans of earlier releases call.
    LegacyNumeric,
    Text,
    Bytea,
    Date,
    Time,
    TimeTz,
    Timestamp,
    Timestamptz,
    Interval,
    Uuid,
    Inet,
    Cidr,
    JsonText,
    Jsonb,
    Vector,
    HalfVector,
    TsVector,
    TsQuery,
    List(&'static ArgType),
    /// `anyrange`.
    AnyRange,
    /// `anyarray`.
    AnyArray,
    /// `anyelement`.
    AnyElement,
    /// Anything but an array.
    AnyNonArray,
    /// Anything, as it is.
    Any,
}

/// A type category for overload resolution (`pg_type.typcategory`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypeCategory {
    Boolean,
    Number,
    String,
    Time,
    Span,
    Network,
    Array,
    Other,
}

impl ArgType {
    /// `None` for lists and for types that signatures cannot name.
    pub(crate) fn of(data_type: &DataType) -> Option<ArgType> {
        Some(match data_type {
            DataType::Boolean => ArgType::Bool,
            DataType::Int8 | DataType::UInt8 | DataType::Int16 => ArgType::Int2,
            DataType::UInt16 | DataType::Int32 => ArgType::Int4,
            DataType::UInt32 | DataType::Int64 => ArgType::Int8,
            DataType::Float16 | DataType::Float32 => ArgType::Float4,
            DataType::Float64 => ArgType::Float8,
            DataType::UInt64 => ArgType::Numeric,
            t if t.is_sql_numeric() => ArgType::Numeric,
            &JSON => ArgType::JsonText,
            &TIMETZ => ArgType::TimeTz,
            DataType::Utf8 | DataType::LargeUtf8 => ArgType::Text,
            DataType::Binary => ArgType::Bytea,
            DataType::Date32 => ArgType::Date,
            DataType::Time32(_) | DataType::Time64(_) => ArgType::Time,
            DataType::Timestamp(_, None) => ArgType::Timestamp,
            DataType::Timestamp(_, Some(_)) => ArgType::Timestamptz,
            DataType::Interval(_) | DataType::Duration(_) => ArgType::Interval,
            t if *t == INET => ArgType::Inet,
            t if *t == CIDR => ArgType::Cidr,
            t if *t == UUID => ArgType::Uuid,
            t if *t == JSONB => ArgType::Jsonb,
            t if vector::is_halfvec(t) => ArgType::HalfVector,
            t if vector::is_vector(t) => ArgType::Vector,
            other => match TextSearchType::of(other)? {
                TextSearchType::Vector => ArgType::TsVector,
                TextSearchType::Query => ArgType::TsQuery,
            },
        })
    }

    /// The Arrow type of values; that of polymorphic ones is found by [`mod@super::resolve`].
    pub fn arrow(self) -> DataType {
        match self {
            ArgType::Bool => DataType::Boolean,
            ArgType::Int2 => DataType::Int16,
            ArgType::Int4 => DataType::Int32,
            ArgType::Int8 => DataType::Int64,
            ArgType::Float4 => DataType::Float32,
            ArgType::Float8 => DataType::Float64,
            ArgType::Numeric | ArgType::Decimal => NUMERIC,
            ArgType::Text => DataType::Utf8,
            ArgType::Bytea => DataType::Binary,
            ArgType::Date => DataType::Date32,
            ArgType::Time => DataType::Time64(TimeUnit::Microsecond),
            ArgType::Timestamp => TIMESTAMP,
            ArgType::Timestamptz => timestamptz(),
            ArgType::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            ArgType::Uuid => UUID,
            ArgType::Inet => INET,
            ArgType::Cidr => CIDR,
            ArgType::Jsonb => JSONB,
            ArgType::JsonText => JSON,
            ArgType::TimeTz => TIMETZ,
            ArgType::LegacyNumeric => LEGACY_NUMERIC,
            ArgType::Vector => vector::data_type(),
            ArgType::HalfVector => vector::VectorType::Half.data_type(),
            ArgType::TsVector => TextSearchType::Vector.data_type(),
            ArgType::TsQuery => TextSearchType::Query.data_type(),
            ArgType::List(element) => list_of(element.arrow()),
            ArgType::AnyRange
            | ArgType::AnyArray
            | ArgType::AnyElement
            | ArgType::AnyNonArray
            | ArgType::Any => DataType::Null,
        }
    }

    /// The name used in the documentation.
    pub fn name(self) -> String {
        match self {
            ArgType::AnyArray => "anyarray".into(),
            ArgType::AnyRange => "anyrange".into(),
            ArgType::AnyElement => "anyelement".into(),
            ArgType::AnyNonArray => "anynonarray".into(),
            ArgType::Any => "\"any\"".into(),
            other => eddyline_types::sql_types::short_name(&other.arrow()),
        }
    }

    pub(crate) fn category(self) -> TypeCategory {
        match self {
            ArgType::Bool => TypeCategory::Boolean,
            ArgType::Int2
            | ArgType::Int4
            | ArgType::Int8
            | ArgType::Float4
            | ArgType::Float8
            | ArgType::Numeric
            | ArgType::Decimal
            | ArgType::LegacyNumeric => TypeCategory::Number,
            ArgType::Text => TypeCategory::String,
            ArgType::Date
            | ArgType::Time
            | ArgType::TimeTz
            | ArgType::Timestamp
            | ArgType::Timestamptz => TypeCategory::Time,
            ArgType::Interval => TypeCategory::Span,
            ArgType::Inet | ArgType::Cidr => TypeCategory::Network,
            ArgType::List(_) | ArgType::AnyArray => TypeCategory::Array,
            ArgType::Bytea
            | ArgType::Uuid
            | ArgType::Jsonb
            | ArgType::JsonText
            | ArgType::AnyRange
            | ArgType::Vector
            | ArgType::HalfVector
            | ArgType::TsVector
            | ArgType::TsQuery
            | ArgType::AnyElement
            | ArgType::AnyNonArray
            | ArgType::Any => TypeCategory::Other,
        }
    }

    pub(crate) fn is_preferred(self) -> bool {
        matches!(
            self,
            ArgType::Bool
                | ArgType::Float8
                | ArgType::Text
                | ArgType::Timestamptz
                | ArgType::Interval
                | ArgType::Inet
                | ArgType::Jsonb
        )
    }

    /// Whether `from` casts implicitly to this type.
    pub(crate) fn takes(self, from: &DataType) -> bool {
        use ArgType as T;
        match self {
            T::Any | T::AnyElement => return true,
            T::AnyArray => {
                return matches!(from, DataType::List(_))
                    && eddyline_types::map::parts(from).is_none();
            }
            T::AnyRange => return range::is_range(from),
            T::AnyNonArray => return !matches!(from, DataType::List(_)),
            T::List(element) => {
                return matches!(from, DataType::List(f) if element.takes(f.data_type()));
            }
            _ => {}
        }
        let Some(from) = ArgType::of(from) else { return false };
        if matches!(self, T::Decimal | T::LegacyNumeric) {
            return T::Numeric.takes(&from.arrow());
        }
        from == self
            || match from {
                T::Int2 => matches!(self, T::Int4 | T::Int8 | T::Numeric | T::Float4 | T::Float8),
                T::Int4 => matches!(self, T::Int8 | T::Numeric | T::Float4 | T::Float8),
                T::Int8 => matches!(self, T::Numeric | T::Float4 | T::Float8),
                T::Numeric => matches!(self, T::Float4 | T::Float8),
                T::Float4 => self == T::Float8,
                T::Date => matches!(self, T::Timestamp | T::Timestamptz),
                T::Timestamp => self == T::Timestamptz,
                T::Cidr => self == T::Inet,
                T::Vector => self == T::HalfVector,
                T::Time => matches!(self, T::Interval | T::TimeTz),
                // Earlier releases had one type for both.
                T::JsonText | T::Jsonb => matches!(self, T::JsonText | T::Jsonb),
                _ => false,
            }
    }

    /// Whether the types match exactly.
    pub(crate) fn is(self, data_type: &DataType) -> bool {
        match (self, data_type) {
            (ArgType::List(element), DataType::List(f)) => element.is(f.data_type()),
            (ArgType::AnyRange, _) => range::is_range(data_type),
            (ArgType::Decimal, _) => ArgType::Numeric.is(data_type),
            _ => ArgType::of(data_type) == Some(self),
        }
    }
}

/// The list type over an element type.
pub fn list_of(element: DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(element, true)))
}

/// The element type that all arguments of polymorphic types agree on; `None`: they do not.
pub(crate) fn common_element(found: Option<DataType>, next: &DataType) -> Option<DataType> {
    match found {
        None => Some(next.clone()),
        Some(found) => common_type(&found, next),
    }
}

/// `(x, n)`: an element and its ordinal.
pub(super) fn numbered_fields(element: &DataType) -> Fields {
    vec![Field::new("x", element.clone(), true), Field::new("n", DataType::Int32, true)].into()
}

//! The types of function signatures, and PostgreSQL's implicit casts between them.

use crate::operators::types::common_type;
use crate::pg_types::{NUMERIC, TIMESTAMP, timestamptz};
use arrow::datatypes::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use eddyline_types::network::{CIDR, INET};
use eddyline_types::sql_types::{JSONB, UUID};
use eddyline_types::vector;
use std::sync::Arc;

/// The type of a parameter or result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Type {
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
    Text,
    Bytea,
    Date,
    Time,
    Timestamp,
    Timestamptz,
    Interval,
    Uuid,
    Inet,
    Cidr,
    Jsonb,
    Vector,
    List(&'static Type),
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
pub(crate) enum Category {
    Boolean,
    Number,
    String,
    Time,
    Span,
    Network,
    Array,
    Other,
}

impl Type {
    /// `None` for lists and for types that signatures cannot name.
    pub(crate) fn of(data_type: &DataType) -> Option<Type> {
        Some(match data_type {
            DataType::Boolean => Type::Bool,
            DataType::Int8 | DataType::UInt8 | DataType::Int16 => Type::Int2,
            DataType::UInt16 | DataType::Int32 => Type::Int4,
            DataType::UInt32 | DataType::Int64 => Type::Int8,
            DataType::Float16 | DataType::Float32 => Type::Float4,
            DataType::Float64 => Type::Float8,
            DataType::UInt64 => Type::Numeric,
            t if t.is_decimal() => Type::Numeric,
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Type::Text,
            DataType::Binary => Type::Bytea,
            DataType::Date32 => Type::Date,
            DataType::Time32(_) | DataType::Time64(_) => Type::Time,
            DataType::Timestamp(_, None) => Type::Timestamp,
            DataType::Timestamp(_, Some(_)) => Type::Timestamptz,
            DataType::Interval(_) | DataType::Duration(_) => Type::Interval,
            t if *t == INET => Type::Inet,
            t if *t == CIDR => Type::Cidr,
            t if *t == UUID => Type::Uuid,
            t if *t == JSONB => Type::Jsonb,
            t if vector::is_vector(t) => Type::Vector,
            _ => return None,
        })
    }

    /// The Arrow type of values; that of polymorphic ones is found by [`mod@super::resolve`].
    pub fn arrow(self) -> DataType {
        match self {
            Type::Bool => DataType::Boolean,
            Type::Int2 => DataType::Int16,
            Type::Int4 => DataType::Int32,
            Type::Int8 => DataType::Int64,
            Type::Float4 => DataType::Float32,
            Type::Float8 => DataType::Float64,
            Type::Numeric | Type::Decimal => NUMERIC,
            Type::Text => DataType::Utf8,
            Type::Bytea => DataType::Binary,
            Type::Date => DataType::Date32,
            Type::Time => DataType::Time64(TimeUnit::Microsecond),
            Type::Timestamp => TIMESTAMP,
            Type::Timestamptz => timestamptz(),
            Type::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            Type::Uuid => UUID,
            Type::Inet => INET,
            Type::Cidr => CIDR,
            Type::Jsonb => JSONB,
            Type::Vector => vector::data_type(),
            Type::List(element) => list_of(element.arrow()),
            Type::AnyArray | Type::AnyElement | Type::AnyNonArray | Type::Any => DataType::Null,
        }
    }

    /// The name used in the documentation.
    pub fn name(self) -> String {
        match self {
            Type::AnyArray => "anyarray".into(),
            Type::AnyElement => "anyelement".into(),
            Type::AnyNonArray => "anynonarray".into(),
            Type::Any => "\"any\"".into(),
            other => eddyline_types::sql_types::short_name(&other.arrow()),
        }
    }

    pub(crate) fn category(self) -> Category {
        match self {
            Type::Bool => Category::Boolean,
            Type::Int2 | Type::Int4 | Type::Int8 | Type::Float4 | Type::Float8 | Type::Numeric | Type::Decimal => Category::Number,
            Type::Text => Category::String,
            Type::Date | Type::Time | Type::Timestamp | Type::Timestamptz => Category::Time,
            Type::Interval => Category::Span,
            Type::Inet | Type::Cidr => Category::Network,
            Type::List(_) | Type::AnyArray => Category::Array,
            Type::Bytea | Type::Uuid | Type::Jsonb | Type::Vector | Type::AnyElement | Type::AnyNonArray | Type::Any => Category::Other,
        }
    }

    pub(crate) fn is_preferred(self) -> bool {
        matches!(self, Type::Bool | Type::Float8 | Type::Text | Type::Timestamptz | Type::Interval | Type::Inet)
    }

    /// Whether `from` casts implicitly to this type.
    pub(crate) fn takes(self, from: &DataType) -> bool {
        use Type as T;
        match self {
            T::Any | T::AnyElement => return true,
            T::AnyArray => return matches!(from, DataType::List(_)) && eddyline_types::map::parts(from).is_none(),
            T::AnyNonArray => return !matches!(from, DataType::List(_)),
            T::List(element) => return matches!(from, DataType::List(f) if element.takes(f.data_type())),
            _ => {}
        }
        let Some(from) = Type::of(from) else { return false };
        if self == T::Decimal {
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
                T::Time => self == T::Interval,
                _ => false,
            }
    }

    /// Whether the types match exactly.
    pub(crate) fn is(self, data_type: &DataType) -> bool {
        match (self, data_type) {
            (Type::List(element), DataType::List(f)) => element.is(f.data_type()),
            (Type::Decimal, _) => Type::Numeric.is(data_type),
            _ => Type::of(data_type) == Some(self),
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

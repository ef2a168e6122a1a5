//! SQL types for the Arrow schema of another program's file.

use crate::convert::from_arrow::EXTENSION;
use arrow::datatypes::{DataType, Field, Schema};

/// Names and SQL types. A column of Arrow's null type has an empty one.
pub fn arrow_columns(schema: &Schema) -> Vec<(String, String)> {
    schema.fields().iter().map(|field| (field.name().clone(), sql_type(field))).collect()
}

fn sql_type(field: &Field) -> String {
    use DataType as T;
    let name = match (field.metadata().get(EXTENSION).map(String::as_str), field.data_type()) {
        (Some("arrow.uuid"), _) => "uuid",
        (Some("arrow.json"), _) => "jsonb",
        (Some("parquet.interval"), _) | (_, T::Duration(_) | T::Interval(_)) => "interval",
        (_, T::Null) => "",
        (_, T::Boolean) => "boolean",
        (_, T::Int8 | T::Int16 | T::UInt8) => "smallint",
        (_, T::Int32 | T::UInt16) => "integer",
        (_, T::Int64 | T::UInt32) => "bigint",
        (_, T::UInt64) => "numeric(20,0)",
        (_, T::Float16 | T::Float32) => "real",
        (_, T::Float64) => "double precision",
        (
            _,
            T::Decimal32(p, s) | T::Decimal64(p, s) | T::Decimal128(p, s) | T::Decimal256(p, s),
        ) => return format!("numeric({p},{s})"),
        (_, T::Utf8 | T::LargeUtf8 | T::Utf8View) => "text",
        (_, T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_)) => "bytea",
        (_, T::Date32 | T::Date64) => "date",
        (_, T::Time32(_) | T::Time64(_)) => "time",
        (_, T::Timestamp(_, None)) => "timestamp",
        (_, T::Timestamp(_, Some(_))) => "timestamptz",
        (_, T::Dictionary(_, values)) => {
            return sql_type(&field.clone().with_data_type(T::clone(values)));
        }
        (_, T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _))
            if !item.data_type().is_nested() && !item.data_type().is_null() =>
        {
            return format!("{}[]", sql_type(item));
        }
        _ => "jsonb",
    };
    name.to_owned()
}

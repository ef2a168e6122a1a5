//! SQL types to Arrow types. Timestamps are microseconds, strings are `Utf8`, NUMERIC without precision has 38 digits, 10 after the point.

use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use eddyline_expr::pg_types;
use eddyline_protocol::TextLength;
use eddyline_types::{Error, Result, SqlState, network, sql_types, vector};
use sqlparser::ast::{ArrayElemTypeDef, CharacterLength, DataType as Sql, ExactNumberInfo, TimezoneInfo};
use std::sync::Arc;

/// Characters at most, as in Postgres.
const MAX_LENGTH: u64 = 10_485_760;

/// The Arrow type of a built-in type. `Binder::declared_type` knows the others.
pub(crate) fn arrow_type(sql: &Sql) -> Result<DataType> {
    Ok(match sql {
        Sql::Boolean | Sql::Bool => DataType::Boolean,
        Sql::SmallInt(_) | Sql::Int2(_) => DataType::Int16,
        Sql::Int(_) | Sql::Integer(_) | Sql::Int4(_) => DataType::Int32,
        Sql::BigInt(_) | Sql::Int8(_) => DataType::Int64,
        Sql::Real | Sql::Float4 => DataType::Float32,
        Sql::Float(ExactNumberInfo::Precision(p)) if *p <= 24 => DataType::Float32,
        Sql::Float(_) | Sql::Double(_) | Sql::DoublePrecision | Sql::Float8 => DataType::Float64,
        Sql::Numeric(info) | Sql::Decimal(info) | Sql::Dec(info) => decimal(info)?,
        Sql::Varchar(_)
        | Sql::CharacterVarying(_)
        | Sql::CharVarying(_)
        | Sql::Nvarchar(_)
        | Sql::Char(_)
        | Sql::Character(_)
        | Sql::Text
        | Sql::String(_) => DataType::Utf8,
        Sql::Bytea => DataType::Binary,
        Sql::JSON | Sql::JSONB => sql_types::JSONB,
        Sql::Uuid => sql_types::UUID,
        Sql::Date => DataType::Date32,
        Sql::Time(_, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => DataType::Time64(TimeUnit::Microsecond),
        Sql::Timestamp(_, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => pg_types::TIMESTAMP,
        Sql::Timestamp(_, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => pg_types::timestamptz(),
        Sql::Interval { .. } => DataType::Interval(IntervalUnit::MonthDayNano),
        Sql::Array(ArrayElemTypeDef::AngleBracket(inner) | ArrayElemTypeDef::SquareBracket(inner, _)) => {
            DataType::List(Arc::new(Field::new_list_field(arrow_type(inner)?, true)))
        }
        Sql::Regclass => DataType::Int64,
        Sql::Custom(name, _) => {
            let parts: Vec<String> = name.0.iter().filter_map(|p| p.as_ident()).map(|i| i.value.to_lowercase()).collect();
            custom(&parts.join("."))?
        }
        other => return Err(unknown(&other.to_string().to_lowercase())),
    })
}

/// The length of CHAR(n) and VARCHAR(n); CHAR alone is one character.
pub(crate) fn text_length(sql: &Sql) -> Result<Option<TextLength>> {
    let (length, blanks_ignored) = match sql {
        Sql::Varchar(length) | Sql::CharacterVarying(length) | Sql::CharVarying(length) | Sql::Nvarchar(length) => (length, false),
        Sql::Char(None) | Sql::Character(None) => return Ok(Some(TextLength { chars: 1, blanks_ignored: true })),
        Sql::Char(length) | Sql::Character(length) => (length, true),
        _ => return Ok(None),
    };
    let Some(CharacterLength::IntegerLength { length, .. }) = length else { return Ok(None) };
    let name = if blanks_ignored { "char" } else { "varchar" };
    let wrong = |what| Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("length for type {name} {what}"));
    match *length {
        0 => Err(wrong("must be at least 1")),
        length if length > MAX_LENGTH => Err(wrong("cannot exceed 10485760")),
        length => Ok(Some(TextLength { chars: length as u32, blanks_ignored })),
    }
}

/// The `n` of `vector(n)`.
pub(crate) fn dimensions(modifiers: &[String]) -> Result<Option<u16>> {
    let wrong = |message: String| Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
    match modifiers.iter().map(|given| given.parse::<u64>().ok()).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [Some(0)] => wrong("dimensions for type vector must be at least 1".into()),
        [Some(length)] if length <= vector::MAX_DIMENSIONS as u64 => Ok(Some(length as u16)),
        [Some(_)] => wrong(format!("dimensions for type vector cannot exceed {}", vector::MAX_DIMENSIONS)),
        _ => wrong("invalid type modifier".into()),
    }
}

/// Names that the parser does not know as types: those of the system catalog.
fn custom(name: &str) -> Result<DataType> {
    Ok(match name.strip_prefix("pg_catalog.").unwrap_or(name) {
        "name" | "bpchar" | "char" | "\"char\"" | "text" | "varchar" => DataType::Utf8,
        "oid" => DataType::UInt32,
        "regclass" | "regtype" | "regproc" | "regnamespace" | "xid" => DataType::Int64,
        "int2" => DataType::Int16,
        "int4" => DataType::Int32,
        "int8" => DataType::Int64,
        "float4" => DataType::Float32,
        "float8" => DataType::Float64,
        "date" => DataType::Date32,
        "time" => DataType::Time64(TimeUnit::Microsecond),
        "interval" => DataType::Interval(IntervalUnit::MonthDayNano),
        "numeric" => pg_types::NUMERIC,
        "bool" => DataType::Boolean,
        "timestamptz" => pg_types::timestamptz(),
        "timestamp" => pg_types::TIMESTAMP,
        "bytea" => DataType::Binary,
        "json" | "jsonb" => sql_types::JSONB,
        "uuid" => sql_types::UUID,
        "vector" | "public.vector" => vector::data_type(),
        "inet" => network::INET,
        "cidr" => network::CIDR,
        other => match other.strip_prefix('_').filter(|element| !element.starts_with('_')).map(custom) {
            Some(Ok(element)) => DataType::new_list(element, true),
            _ => return Err(unknown(other)),
        },
    })
}

fn unknown(name: &str) -> Error {
    match name {
        "serial" | "bigserial" | "timetz" | "money" | "xml" | "hstore" => {
            Error::unsupported(format!("type {name} is not supported")).with_hint("Use VARCHAR or BIGINT.")
        }
        "halfvec" | "sparsevec" => Error::unsupported(format!("type {name} is not supported")).with_hint("Use vector."),
        _ if name.starts_with(crate::parse::nested_types::SEPARATOR) => Error::unsupported("STRUCT and MAP are not supported here"),
        _ => Error::user(SqlState::UNDEFINED_OBJECT, format!("type \"{name}\" does not exist")),
    }
}

fn decimal(info: &ExactNumberInfo) -> Result<DataType> {
    let (precision, scale) = match *info {
        ExactNumberInfo::None => return Ok(pg_types::NUMERIC),
        ExactNumberInfo::Precision(p) => (p, 0),
        ExactNumberInfo::PrecisionAndScale(p, s) => (p, s),
    };
    if precision == 0 || precision > 38 {
        return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("NUMERIC precision {precision} must be between 1 and 38")));
    }
    if scale < 0 || scale as u64 > precision {
        return Err(Error::unsupported(format!("NUMERIC scale {scale} is not supported: it must be between 0 and precision {precision}")));
    }
    Ok(DataType::Decimal128(precision as u8, scale as i8))
}

//! The built-in type that a type name in a statement means.

use super::dml::parse_expr;
use arrow::datatypes::DataType;
use eddyline_protocol::TextLength;
use eddyline_types::numeric::MAX_PRECISION;
use eddyline_types::{Error, Result, SqlState, SqlType, vector};
use sqlparser::ast::{
    self, ArrayElemTypeDef, CharacterLength, DataType as Sql, ExactNumberInfo, TimezoneInfo,
};

/// Characters at most, as in Postgres.
const MAX_LENGTH: u64 = 10_485_760;

/// The Arrow type of a built-in type. `Binder::declared_type` knows the others.
pub fn arrow_type(sql: &Sql) -> Result<DataType> {
    builtin_type(sql)?.storage()
}

pub(crate) fn builtin_type(sql: &Sql) -> Result<SqlType> {
    let chars = text_length(sql)?.map(|length| length.chars);
    let digits = |precision: &Option<u64>| precision.map(|digits| digits.min(6) as u8);
    Ok(match sql {
        Sql::Boolean | Sql::Bool => SqlType::Boolean,
        Sql::SmallInt(_) | Sql::Int2(_) => SqlType::SmallInt,
        Sql::Int(_) | Sql::Integer(_) | Sql::Int4(_) => SqlType::Integer,
        Sql::BigInt(_) | Sql::Int8(_) => SqlType::BigInt,
        Sql::Real | Sql::Float4 => SqlType::Real,
        Sql::Float(ExactNumberInfo::Precision(p)) if *p <= 24 => SqlType::Real,
        Sql::Float(_) | Sql::Double(_) | Sql::DoublePrecision | Sql::Float8 => SqlType::Double,
        Sql::Numeric(info) | Sql::Decimal(info) | Sql::Dec(info) => decimal(info)?,
        Sql::Varchar(_) | Sql::CharacterVarying(_) | Sql::CharVarying(_) | Sql::Nvarchar(_) => {
            SqlType::Varchar(chars)
        }
        Sql::Char(_) | Sql::Character(_) => SqlType::Char(chars),
        Sql::Text | Sql::String(_) => SqlType::Text,
        Sql::Bytea => SqlType::Bytea,
        Sql::JSON => SqlType::Json,
        Sql::JSONB => SqlType::Jsonb,
        Sql::Uuid => SqlType::Uuid,
        Sql::TsVector => SqlType::TsVector,
        Sql::TsQuery => SqlType::TsQuery,
        Sql::Date => SqlType::Date,
        Sql::Time(precision, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
            SqlType::Time(digits(precision))
        }
        Sql::Time(precision, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
            SqlType::TimeTz(digits(precision))
        }
        Sql::Timestamp(precision, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
            SqlType::Timestamp(digits(precision))
        }
        Sql::Timestamp(precision, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
            SqlType::Timestamptz(digits(precision))
        }
        Sql::Interval { precision, fields } => {
            match fields.and_then(|fields| {
                eddyline_types::sql_types::IntervalFields::named(&fields.to_string())
            }) {
                Some(fields) => SqlType::QualifiedInterval(fields, digits(precision)),
                None => SqlType::Interval(digits(precision)),
            }
        }
        Sql::Array(
            ArrayElemTypeDef::AngleBracket(inner)
            | ArrayElemTypeDef::SquareBracket(inner, _)
            | ArrayElemTypeDef::Qualified(inner, _),
        ) => builtin_type(inner)?.array(),
        Sql::Regclass => SqlType::BigInt,
        Sql::Custom(name, _) => {
            let parts: Vec<String> = name
                .0
                .iter()
                .filter_map(|p| p.as_ident())
                .map(|i| i.value.to_lowercase())
                .collect();
            custom(&parts.join("."))?
        }
        other => return Err(unknown(&other.to_string().to_lowercase())),
    })
}

/// The length of CHAR(n) and VARCHAR(n); CHAR alone is one character.
pub(crate) fn text_length(sql: &Sql) -> Result<Option<TextLength>> {
    let (length, blanks_ignored) = match sql {
        Sql::Varchar(length)
        | Sql::CharacterVarying(length)
        | Sql::CharVarying(length)
        | Sql::Nvarchar(length) => (length, false),
        Sql::Char(None) | Sql::Character(None) => {
            return Ok(Some(TextLength { chars: 1, blanks_ignored: true }));
        }
        Sql::Char(length) | Sql::Character(length) => (length, true),
        _ => return Ok(None),
    };
    let Some(CharacterLength::IntegerLength { length, .. }) = length else { return Ok(None) };
    let name = if blanks_ignored { "char" } else { "varchar" };
    let wrong = |what| {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("length for type {name} {what}"))
    };
    match *length {
        0 => Err(wrong("must be at least 1")),
        length if length > MAX_LENGTH => Err(wrong("cannot exceed 10485760")),
        length => Ok(Some(TextLength { chars: length as u32, blanks_ignored })),
    }
}

/// The `n` of `vector(n)` or `halfvec(n)`.
pub(crate) fn dimensions(of: vector::VectorType, modifiers: &[String]) -> Result<Option<u16>> {
    let name = of.name();
    let wrong = |message: String| Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
    match modifiers.iter().map(|given| given.parse::<u64>().ok()).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [Some(0)] => wrong(format!("dimensions for type {name} must be at least 1")),
        [Some(length)] if length <= vector::MAX_DIMENSIONS as u64 => Ok(Some(length as u16)),
        [Some(_)] => {
            wrong(format!("dimensions for type {name} cannot exceed {}", vector::MAX_DIMENSIONS))
        }
        _ => wrong("invalid type modifier".into()),
    }
}

/// Names that the parser does not know as types: those of the system catalog.
fn custom(name: &str) -> Result<SqlType> {
    Ok(match name.strip_prefix("pg_catalog.").unwrap_or(name) {
        "name" | "char" | "\"char\"" | "text" | "regconfig" => SqlType::Text,
        "bpchar" => SqlType::Char(None),
        "varchar" => SqlType::Varchar(None),
        "oid" => SqlType::Oid,
        "regclass" | "regtype" | "regproc" | "regnamespace" | "xid" => SqlType::BigInt,
        "int2" => SqlType::SmallInt,
        "int4" => SqlType::Integer,
        "int8" => SqlType::BigInt,
        "float4" => SqlType::Real,
        "float8" => SqlType::Double,
        "date" => SqlType::Date,
        "time" => SqlType::Time(None),
        "timetz" => SqlType::TimeTz(None),
        range
        @ ("int4range" | "int8range" | "numrange" | "daterange" | "tsrange" | "tstzrange") => {
            SqlType::named(range).ok_or_else(|| unknown(range))?
        }
        "interval" => SqlType::Interval(None),
        "numeric" => SqlType::Numeric(None),
        "bool" => SqlType::Boolean,
        "timestamptz" => SqlType::Timestamptz(None),
        "timestamp" => SqlType::Timestamp(None),
        "bytea" => SqlType::Bytea,
        "json" => SqlType::Json,
        "jsonb" => SqlType::Jsonb,
        "uuid" => SqlType::Uuid,
        "tsvector" => SqlType::TsVector,
        "tsquery" => SqlType::TsQuery,
        "vector" | "public.vector" => SqlType::Vector(None),
        "halfvec" | "public.halfvec" => SqlType::HalfVector(None),
        "inet" => SqlType::Inet,
        "cidr" => SqlType::Cidr,
        other => {
            match other.strip_prefix('_').filter(|element| !element.starts_with('_')).map(custom) {
                Some(Ok(element)) => element.array(),
                _ => return Err(unknown(other)),
            }
        }
    })
}

fn unknown(name: &str) -> Error {
    match name {
        "serial" | "bigserial" | "money" | "xml" | "hstore" => {
            Error::unsupported(format!("type {name} is not supported"))
                .with_hint("Use VARCHAR or BIGINT.")
        }
        _ if name.ends_with("multirange") => {
            Error::unsupported(format!("type {name} is not supported"))
                .with_hint("Use an array of ranges.")
        }
        "sparsevec" => {
            Error::unsupported(format!("type {name} is not supported")).with_hint("Use vector.")
        }
        _ if name.starts_with(crate::parse::nested_types::SEPARATOR) => {
            Error::unsupported("STRUCT and MAP are not supported here")
        }
        _ => Error::user(SqlState::UNDEFINED_OBJECT, format!("type \"{name}\" does not exist")),
    }
}

fn decimal(info: &ExactNumberInfo) -> Result<SqlType> {
    let (precision, scale) = match *info {
        ExactNumberInfo::None => return Ok(SqlType::Numeric(None)),
        ExactNumberInfo::Precision(p) => (p, 0),
        ExactNumberInfo::PrecisionAndScale(p, s) => (p, s),
    };
    let invalid = |message: String| Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
    if !(1..=MAX_PRECISION as u64).contains(&precision) {
        return invalid(format!(
            "NUMERIC precision {precision} must be between 1 and {MAX_PRECISION}"
        ));
    }
    if !(-MAX_PRECISION..=MAX_PRECISION).contains(&scale) {
        return invalid(format!(
            "NUMERIC scale {scale} must be between -{MAX_PRECISION} and {MAX_PRECISION}"
        ));
    }
    Ok(SqlType::Numeric(Some((precision as u16, scale as i16))))
}

/// The syntax of a type's name.
pub fn parse_type(text: &str) -> Result<ast::DataType> {
    match parse_expr(&format!("CAST(NULL AS {text})"))? {
        ast::Expr::Cast { data_type, .. } => Ok(data_type),
        other => Err(Error::internal(format!("{other} is no cast"))),
    }
}

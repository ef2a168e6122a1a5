//! SQL types, and the Arrow types that store them.
//!
//! [`SqlType`] is what a user has declared. Several share one Arrow type, such as `text` and
//! `varchar`. The functions here name an Arrow type by its default SQL type, where no declaration
//! is known.

mod declaration;
mod interval_fields;
mod pg_types;
mod unmodified;

pub use crate::numeric::{LEGACY_NUMERIC, NUMERIC};
pub use crate::timetz::TIMETZ;
pub use declaration::{FIRST_OID, SqlType, USER_ARRAY_OFFSET, UserType};
pub use interval_fields::IntervalFields;
pub use pg_types::*;
pub use unmodified::{TypeIdentity, UnmodifiedType, with_any_scale};

use crate::nested::{has_leaf, map_leaf_types};
use crate::network::{CIDR, INET};
use crate::text_search::{TextSearchType, is_text_search};
use crate::vector::{self, is_vector};
use crate::{map, range};
use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use std::sync::Arc;

/// `json`: valid JSON as it was written. Nothing else is kept in this Arrow type.
pub const JSON: DataType = DataType::Utf8View;

/// `jsonb`: the bytes of [`crate::json`]. Nothing else is kept in this Arrow type.
pub const JSONB: DataType = DataType::LargeBinary;

/// `uuid`: its 16 bytes.
pub const UUID: DataType = DataType::FixedSizeBinary(16);

/// `timestamp`: microseconds, as in Postgres.
pub fn timestamp() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, None)
}

/// `timestamptz`: microseconds since the Unix epoch; the zone is only how it is shown.
pub fn timestamptz() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// Whether a type is `text`. Arrow's `is_string` includes [`JSON`].
pub fn is_text(of: &DataType) -> bool {
    matches!(of, DataType::Utf8 | DataType::LargeUtf8)
}

/// Whether a type is `json` or `jsonb`.
pub fn is_json(of: &DataType) -> bool {
    matches!(*of, JSON | JSONB)
}

/// Whether a type is a row, a STRUCT or a composite type.
pub fn is_composite(of: &DataType) -> bool {
    matches!(of, DataType::Struct(_)) && !is_scalar_struct(of)
}

/// Whether a type is a struct only in Arrow, and one value in SQL.
pub fn is_scalar_struct(of: &DataType) -> bool {
    range::is_range(of) || is_text_search(of)
}

/// Whether a type is or contains one that releases up to cabf067 cannot read.
pub fn is_extended(of: &DataType) -> bool {
    has_leaf(of, &|part| matches!(*part, NUMERIC | JSON | TIMETZ) || is_scalar_struct(part))
}

/// The Arrow type in which releases up to cabf067 stored a type.
pub fn legacy_storage(of: &DataType) -> DataType {
    map_leaf_types(of, &|leaf| match *leaf {
        NUMERIC => LEGACY_NUMERIC,
        JSON => JSONB,
        _ => leaf.clone(),
    })
}

/// The name that Postgres' `format_type` gives: `bigint`, `character varying`,
/// `timestamp without time zone`, `integer[]`.
pub fn sql_name(data_type: &DataType) -> String {
    SqlType::of(data_type).to_string()
}

/// The short name, without blanks: `int8`, `text`, `timestamptz`, `numeric(10,2)`, `int4[]`. What
/// differs in Arrow and has a name of its own in SQL reads back as the same type: see
/// [`parse_name`].
pub fn short_name(data_type: &DataType) -> String {
    use DataType as T;
    match data_type {
        _ if map::parts(data_type).is_some()
            || is_vector(data_type)
            || is_scalar_struct(data_type) =>
        {
            sql_name(data_type)
        }
        &TIMETZ => "timetz".into(),
        T::Boolean => "bool".into(),
        T::Int8 => "int1".into(),
        T::Int16 => "int2".into(),
        T::Int32 => "int4".into(),
        T::Int64 => "int8".into(),
        T::UInt8 => "uint1".into(),
        T::UInt16 => "uint2".into(),
        T::UInt32 => "oid".into(),
        T::UInt64 => "uint8".into(),
        T::Float16 | T::Float32 => "float4".into(),
        T::Float64 => "float8".into(),
        T::Utf8 | T::LargeUtf8 => "text".into(),
        T::Time32(unit) | T::Time64(unit) => format!("time{}", precision(unit)),
        T::Timestamp(unit, None) => format!("timestamp{}", precision(unit)),
        T::Timestamp(unit, Some(_)) => format!("timestamptz{}", precision(unit)),
        T::List(f)
        | T::LargeList(f)
        | T::ListView(f)
        | T::LargeListView(f)
        | T::FixedSizeList(f, _) => match f.data_type() {
            nested if is_list(nested) => format!("{}[]", short_name(nested)),
            element => format!("{}[]", short_name(element)),
        },
        T::Struct(fields) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|f| format!("{}:{}", f.name(), short_name(f.data_type())))
                .collect();
            format!("struct<{}>", fields.join(","))
        }
        T::Dictionary(_, value) => short_name(value),
        other => sql_name(other),
    }
}

fn is_list(data_type: &DataType) -> bool {
    use DataType as T;
    matches!(
        data_type,
        T::List(_) | T::LargeList(_) | T::ListView(_) | T::LargeListView(_) | T::FixedSizeList(..)
    ) && map::parts(data_type).is_none()
        && !is_vector(data_type)
}

/// Microseconds are the default of Postgres and not written.
fn precision(unit: &TimeUnit) -> &'static str {
    match unit {
        TimeUnit::Second => "(0)",
        TimeUnit::Millisecond => "(3)",
        TimeUnit::Microsecond => "",
        TimeUnit::Nanosecond => "(9)",
    }
}

/// The Arrow type of an SQL type name (any spelling of Postgres, case and blanks do not matter,
/// `struct<name:type,...>` too); `None`: no such type.
pub fn parse_name(name: &str) -> Option<DataType> {
    let name = name.trim();
    if let Some(element) = name.strip_suffix("[]") {
        return Some(DataType::List(Arc::new(Field::new_list_field(parse_name(element)?, true))));
    }
    if let Some(fields) = name.strip_prefix("struct<").and_then(|n| n.strip_suffix('>')) {
        return parse_struct(fields);
    }
    let lower = name.to_ascii_lowercase();
    let (base, arguments) = split_arguments(&lower)?;
    let unit = |arguments: &[i64]| match arguments {
        [] | [4..=6] => Some(TimeUnit::Microsecond),
        [0] => Some(TimeUnit::Second),
        [1..=3] => Some(TimeUnit::Millisecond),
        [7..=9] => Some(TimeUnit::Nanosecond),
        _ => None,
    };
    let plain = |data_type: DataType| arguments.is_empty().then_some(data_type);
    match base.as_str() {
        "bool" | "boolean" => plain(DataType::Boolean),
        "int1" | "tinyint" => plain(DataType::Int8),
        "int2" | "smallint" => plain(DataType::Int16),
        "int" | "int4" | "integer" => plain(DataType::Int32),
        "int8" | "bigint" => plain(DataType::Int64),
        "uint1" => plain(DataType::UInt8),
        "uint2" => plain(DataType::UInt16),
        "uint4" | "oid" => plain(DataType::UInt32),
        "uint8" => plain(DataType::UInt64),
        "float4" | "real" => plain(DataType::Float32),
        "float8" | "double precision" | "double" => plain(DataType::Float64),
        "float" => match arguments[..] {
            [1..=24] => Some(DataType::Float32),
            [] | [25..=53] => Some(DataType::Float64),
            _ => None,
        },
        "numeric" | "decimal" | "dec" => match arguments[..] {
            [] => Some(NUMERIC),
            [p @ 1..=38] => Some(DataType::Decimal128(p as u8, 0)),
            [p @ 1..=38, s] if (0..=p).contains(&s) => Some(DataType::Decimal128(p as u8, s as i8)),
            [p @ 39..=76, s] if (0..=p).contains(&s) => {
                Some(DataType::Decimal256(p as u8, s as i8))
            }
            [1..=1000] | [1..=1000, -1000..=1000] => Some(NUMERIC),
            _ => None,
        },
        "text" | "string" | "varchar" | "character varying" | "bpchar" | "char" | "character"
        | "name" => (arguments.len() <= 1).then_some(DataType::Utf8),
        "json" => plain(JSON),
        "jsonb" => plain(JSONB),
        "timetz" | "time with time zone" => unit(&arguments).map(|_| TIMETZ),
        "int4range" => range::of(&DataType::Int32),
        "int8range" => range::of(&DataType::Int64),
        "numrange" => range::of(&NUMERIC),
        "daterange" => range::of(&DataType::Date32),
        "tsrange" => range::of(&timestamp()),
        "tstzrange" => range::of(&timestamptz()),
        "tsvector" => plain(TextSearchType::Vector.data_type()),
        "tsquery" => plain(TextSearchType::Query.data_type()),
        "uuid" => plain(UUID),
        "vector" => (arguments.len() <= 1).then(vector::data_type),
        "halfvec" => (arguments.len() <= 1).then(|| vector::VectorType::Half.data_type()),
        "inet" => plain(INET),
        "cidr" => plain(CIDR),
        "bytea" | "bytes" => plain(DataType::Binary),
        "date" => plain(DataType::Date32),
        "time" | "time without time zone" => match unit(&arguments)? {
            unit @ (TimeUnit::Second | TimeUnit::Millisecond) => Some(DataType::Time32(unit)),
            unit => Some(DataType::Time64(unit)),
        },
        "timestamp" | "timestamp without time zone" => {
            Some(DataType::Timestamp(unit(&arguments)?, None))
        }
        "timestamptz" | "timestamp with time zone" => {
            Some(DataType::Timestamp(unit(&arguments)?, Some("UTC".into())))
        }
        "interval" => plain(DataType::Interval(IntervalUnit::MonthDayNano)),
        "unknown" => plain(DataType::Null),
        _ => None,
    }
}

/// `timestamp (3) without time zone` gives (`timestamp without time zone`, `[3]`).
fn split_arguments(name: &str) -> Option<(String, Vec<i64>)> {
    let mut arguments = Vec::new();
    let mut base = name.to_owned();
    if let Some(open) = name.find('(') {
        let close = open + name[open..].find(')')?;
        for argument in name[open + 1..close].split(',') {
            arguments.push(argument.trim().parse().ok()?);
        }
        base = format!("{} {}", &name[..open], &name[close + 1..]);
    }
    Some((base.split_whitespace().collect::<Vec<_>>().join(" "), arguments))
}

fn parse_struct(fields: &str) -> Option<DataType> {
    let (mut depth, mut start, mut parsed) = (0, 0, Vec::new());
    let ends = fields.char_indices().filter_map(|(at, c)| {
        match c {
            '<' | '(' => depth += 1,
            '>' | ')' => depth -= 1,
            ',' if depth == 0 => return Some(at),
            _ => {}
        }
        None
    });
    for end in ends.collect::<Vec<_>>().into_iter().chain([fields.len()]) {
        let (name, data_type) = fields[start..end].trim().split_once([':', ' '])?;
        parsed.push(Field::new(name, parse_name(data_type)?, true));
        start = end + 1;
    }
    Some(DataType::Struct(parsed.into()))
}

/// The digits of an exact number before and after the point; `None` if they are not limited.
pub fn digits(of: &DataType) -> Option<(i8, i8)> {
    match of {
        DataType::Int16 => Some((5, 0)),
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
            Some((*precision as i8 - scale, *scale))
        }
        _ => None,
    }
}

/// Whether one type holds all values of another exactly.
pub fn holds(wide: &DataType, narrow: &DataType) -> bool {
    use DataType as T;
    match (wide, narrow) {
        _ if wide == narrow => true,
        (T::Utf8, _)
        | (T::Float64, T::Float32 | T::Int16 | T::Int32)
        | (T::Timestamp(..), T::Date32) => true,
        (&NUMERIC, _) => digits(narrow).is_some(),
        (&JSON, &JSONB) => true,
        (T::List(wide), T::List(narrow)) => holds(wide.data_type(), narrow.data_type()),
        _ => digits(wide).zip(digits(narrow)).is_some_and(|(own, other)| {
            own.0 >= other.0 + i8::from(wide.is_integer()) && own.1 >= other.1
        }),
    }
}

/// `pg_type.oid` of the SQL type that an Arrow type stands for.
pub fn oid(data_type: &DataType) -> u32 {
    SqlType::of(data_type).oid()
}

/// An array type with other elements, or `element` itself for a type that is no array.
pub fn with_elements(of: &DataType, element: DataType) -> DataType {
    match of {
        DataType::List(field) => {
            DataType::new_list(with_elements(field.data_type(), element), true)
        }
        _ => element,
    }
}

/// The Arrow type for a parameter's type OID; `None` if it is unspecified or unknown.
pub fn from_oid(oid: u32) -> Option<DataType> {
    if let Some(array) = PG_TYPES.iter().find(|t| t.array_oid == oid && oid != 0) {
        return Some(DataType::List(Arc::new(Field::new_list_field(from_oid(array.oid)?, true))));
    }
    let found = PG_TYPES.iter().find(|t| t.oid == oid)?;
    match *found {
        PG_UNKNOWN | PG_RECORD => None,
        known => parse_name(known.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        let names = [
            "bool",
            "int1",
            "int2",
            "int4",
            "int8",
            "uint1",
            "uint2",
            "oid",
            "uint8",
            "float4",
            "float8",
            "numeric",
            "numeric(10,2)",
            "numeric(50,3)",
            "text",
            "bytea",
            "jsonb",
            "uuid",
            "uuid[]",
            "date",
            "time",
            "time(0)",
            "time(3)",
            "time(9)",
            "timestamp",
            "timestamp(3)",
            "timestamptz",
            "timestamptz(9)",
            "interval",
            "int4[]",
            "text[][]",
            "struct<a:int4,b:struct<c:numeric(3,1),d:text>>",
        ];
        for name in names {
            let data_type = parse_name(name).unwrap_or_else(|| panic!("{name}"));
            assert_eq!(short_name(&data_type), name);
        }
    }

    #[test]
    fn postgres_spellings_are_understood() {
        for (spelling, name) in [
            ("BIGINT", "bigint"),
            ("Double  Precision", "double precision"),
            ("varchar(20)", "text"),
            ("timestamp (3) with time zone", "timestamp(3) with time zone"),
            ("TIMESTAMP WITHOUT TIME ZONE", "timestamp without time zone"),
            ("decimal(5)", "numeric(5,0)"),
            ("int[][]", "integer[]"),
            ("float(10)", "real"),
        ] {
            assert_eq!(
                sql_name(&parse_name(spelling).unwrap_or_else(|| panic!("{spelling}"))),
                name
            );
        }
        for wrong in [
            "",
            "integr",
            "int(3)",
            "numeric(0)",
            "numeric(5,1001)",
            "numeric(",
            "struct<a>",
            "timestamp(x)",
        ] {
            assert_eq!(parse_name(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn numbers_are_those_of_postgres() {
        let list = parse_name("int8[]").unwrap();
        assert_eq!(
            (oid(&DataType::Int64), oid(&list), SqlType::of(&list).length()),
            (20, 1016, -1)
        );
        assert_eq!(from_oid(1016), Some(list));
        assert_eq!(
            (from_oid(0), from_oid(705), from_oid(1043)),
            (None, None, Some(DataType::Utf8))
        );
        assert_eq!(SqlType::of(&DataType::Decimal128(10, 2)).modifier(), 655_366);
    }
}

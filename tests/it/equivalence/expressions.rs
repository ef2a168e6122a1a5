//! Random scalar expressions over a column of each type.

use super::generator::{ValueKind, ViewGenerator};

use ValueKind as T;

/// Expressions in which `@` stands for a column, and their types.
type Forms = &'static [(&'static str, ValueKind)];

const OF_INT: Forms = &[
    ("@ / 3", T::Int),
    ("@ % 4 - 1", T::Int),
    ("@ / 4.0", T::Decimal),
    ("@ * 1.25", T::Decimal),
    ("@::text || 'x'", T::Text),
    ("abs(@)", T::Int),
    ("-@", T::Int),
    ("@::double precision / 8", T::Float),
    ("nullif(@, 1)", T::Int),
    ("greatest(@, 2, NULL)", T::Int),
    ("@ BETWEEN 1 AND 4", T::Bool),
    ("@ IN (1, 2, NULL)", T::Bool),
    ("@ IS DISTINCT FROM 3", T::Bool),
    ("date '2024-01-30' + (@ % 100)::int", T::Date),
    ("CASE @ WHEN 1 THEN 'one' WHEN 2 THEN 'two' END", T::Text),
    ("CASE WHEN @ <> 0 THEN 12 / @ ELSE 0.5 END", T::Decimal),
    ("sign(@::numeric)", T::Decimal),
    ("mod(@, 5)", T::Int),
    ("@::bigint & 6", T::Int),
    ("@::bigint | 1", T::Int),
    ("@::bigint # 3", T::Int),
    ("~(@::bigint)", T::Int),
    ("least(@, 3)", T::Int),
    ("div(@::numeric, 3)", T::Decimal),
    ("round(sqrt(abs(@))::numeric, 6)", T::Decimal),
    ("round(ln(abs(@) + 1)::numeric, 6)", T::Decimal),
    ("round(power(@ % 10, 2)::numeric, 3)", T::Decimal),
    ("round(sin(@)::numeric, 6)", T::Decimal),
    ("round(degrees(atan2(@ % 5, 2))::numeric, 5)", T::Decimal),
    ("width_bucket((@ % 20)::double precision, 0, 10, 5)", T::Int),
    ("to_char(@ % 1000, 'FM0999')", T::Text),
    ("lpad((@ % 100)::text, 4, '0')", T::Text),
    ("repeat('ab', (@ % 4)::int)", T::Text),
    ("to_hex(abs(@ % 1000)::int)", T::Text),
    ("chr(70 + (@ % 20)::int)", T::Text),
    ("make_date(2024, 1 + abs(@ % 12)::int, 3)", T::Date),
    ("timestamp '2024-01-31' + (@ % 40) * interval '1 day'", T::Timestamp),
    ("to_timestamp((@ % 1000) * 3600)", T::Timestamptz),
    ("to_jsonb(@)", T::Json),
    ("jsonb_build_object('n', @, 'm', NULL)", T::Json),
    ("array[(@ % 50)::int, 1]", T::Array),
    ("num_nulls(@, 1)", T::Int),
];

const OF_TEXT: Forms = &[
    ("upper(@)", T::Text),
    ("length(@)", T::Int),
    ("left(@, 1)", T::Text),
    ("replace(@, 'x', 'yy')", T::Text),
    ("@ || '-' || @", T::Text),
    ("substring(@ FROM 2)", T::Text),
    ("coalesce(@, '?')", T::Text),
    ("@ < 'x'", T::Bool),
    ("@ IN ('x', 'y')", T::Bool),
    ("strpos(@, 'x')", T::Int),
    ("@ ~ '^[xy]'", T::Bool),
    ("nullif(@, '')", T::Text),
    ("md5(@)", T::Text),
    ("reverse(@)", T::Text),
    ("initcap(@)", T::Text),
    ("lower(@)", T::Text),
    ("lpad(@, 5, '*')", T::Text),
    ("rpad(@, 3, 'ab')", T::Text),
    ("btrim(@, 'xy')", T::Text),
    ("ltrim(@, 'x')", T::Text),
    ("rtrim(@, 'y ')", T::Text),
    ("right(@, 2)", T::Text),
    ("right(@, -1)", T::Text),
    ("split_part(@, ' ', 1)", T::Text),
    ("translate(@, 'xye', 'ab')", T::Text),
    ("ascii(@)", T::Int),
    ("octet_length(@)", T::Int),
    ("bit_length(@)", T::Int),
    ("starts_with(@, 'x')", T::Bool),
    ("regexp_replace(@, '[aeiou]', '#', 'g')", T::Text),
    ("regexp_count(@, '[a-z]')", T::Int),
    ("(regexp_match(@, '([a-z])'))[1]", T::Text),
    ("overlay(@ PLACING 'Q' FROM 1 FOR 1)", T::Text),
    ("concat(@, '!', NULL, 1)", T::Text),
    ("concat_ws('-', @, NULL, 'z')", T::Text),
    ("encode(sha256(convert_to(@, 'UTF8')), 'hex')", T::Text),
    ("@ ILIKE 'z%'", T::Bool),
    ("@ SIMILAR TO '(x|y)%'", T::Bool),
    ("position('x' IN @)", T::Int),
    ("quote_literal(@)", T::Text),
    ("format('%s:%5s', @, 1)", T::Text),
    ("cardinality(string_to_array(@, ' '))", T::Int),
    ("to_jsonb(@)", T::Json),
    ("md5(@)::uuid", T::Uuid),
];

const OF_BOOL: Forms = &[
    ("NOT @", T::Bool),
    ("@::text", T::Text),
    ("@::int + 1", T::Int),
    ("CASE WHEN @ THEN 1 END", T::Int),
    ("@ AND NULL", T::Bool),
    ("@ OR NULL", T::Bool),
    ("@ IS NOT TRUE", T::Bool),
    ("to_jsonb(@)", T::Json),
];

const OF_FLOAT: Forms = &[
    ("@ * 2", T::Float),
    ("@ + 1", T::Float),
    ("abs(@)", T::Float),
    ("floor(@)", T::Float),
    ("round(@)", T::Float),
    ("@ > 1", T::Bool),
    ("-@", T::Float),
    ("@::text", T::Text),
    ("@ - 0.25", T::Float),
];

const OF_DECIMAL: Forms = &[
    ("@ * 2", T::Decimal),
    ("@ + 1.1", T::Decimal),
    ("round(@, 1)", T::Decimal),
    ("round(@)", T::Decimal),
    ("trunc(@)", T::Decimal),
    ("floor(@)", T::Decimal),
    ("ceil(@)", T::Decimal),
    ("round(@)::int", T::Int),
    ("@::int", T::Int),
    ("@ / 3", T::Decimal),
    ("-@", T::Decimal),
    ("@::double precision", T::Float),
    ("@::numeric(14, 1)", T::Decimal),
    ("@ % 3", T::Decimal),
    ("abs(@)", T::Decimal),
    ("sign(@)", T::Decimal),
    ("mod(@, 7)", T::Decimal),
    ("greatest(@, 1.5)", T::Decimal),
    ("to_char(@ % 1000000, 'FM9999990.00')", T::Text),
    ("div(@, 3)", T::Decimal),
    ("@ IN (0, 1.1, 100)", T::Bool),
];

const OF_TIMESTAMP: Forms = &[
    ("@ + interval '1 month 1 day'", T::Timestamp),
    ("@ - interval '36 hours'", T::Timestamp),
    ("@::date", T::Date),
    ("date_trunc('month', @)", T::Timestamp),
    ("extract(day FROM @)::int", T::Int),
    ("extract(second FROM @)", T::Decimal),
    ("extract(epoch FROM @)", T::Decimal),
    ("to_char(@, 'YYYY-MM-DD HH24:MI')", T::Text),
    ("@ - timestamp '2024-01-01'", T::Interval),
    ("@::text", T::Text),
    ("@ > date '2024-02-29'", T::Bool),
    ("date_part('hour', @)", T::Float),
    ("date_bin('15 minutes', @, timestamp '2001-01-01')", T::Timestamp),
    ("age(@, timestamp '2000-01-30')", T::Interval),
    ("justify_hours(@ - timestamp '2024-01-01 07:00')", T::Interval),
    ("to_char(@, 'FMDay DDth Mon IYYY-IW')", T::Text),
    ("@ AT TIME ZONE 'Europe/Berlin'", T::Timestamptz),
    ("date_trunc('week', @)", T::Timestamp),
    ("isfinite(@)", T::Bool),
    ("@::time::text", T::Text),
];

const OF_TIMESTAMPTZ: Forms = &[
    ("@ AT TIME ZONE 'America/New_York'", T::Timestamp),
    ("date_trunc('day', @, 'Asia/Tokyo')", T::Timestamptz),
    ("date_trunc('hour', @)", T::Timestamptz),
    ("extract(epoch FROM @)", T::Decimal),
    ("to_char(@, 'YYYY-MM-DD HH12:MI AM')", T::Text),
    ("@ + interval '1 day'", T::Timestamptz),
    ("@::date", T::Date),
    ("@ < timestamptz '2024-06-01 00:00+02'", T::Bool),
    ("to_jsonb(@)", T::Json),
];

const OF_JSON: Forms = &[
    ("@ -> 'a'", T::Json),
    ("@ ->> 'a'", T::Text),
    ("@ -> 0", T::Json),
    ("@ ->> 1", T::Text),
    ("@ #> '{b}'", T::Json),
    ("@ #>> '{b,0}'", T::Text),
    ("jsonb_typeof(@)", T::Text),
    ("@ @> '{\"a\": 1}'", T::Bool),
    ("@ <@ '[1, 2, \"x\", null]'", T::Bool),
    ("@ ? 'a'", T::Bool),
    ("@ || '{\"z\": 0}'", T::Json),
    ("@::text", T::Text),
    ("jsonb_pretty(@)", T::Text),
    ("jsonb_strip_nulls(@)", T::Json),
    ("jsonb_build_array(@, 1)", T::Json),
    ("@ = '7'", T::Bool),
    ("@ < '[]'", T::Bool),
];

const OF_UUID: Forms = &[
    ("@::text", T::Text),
    ("@ = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", T::Bool),
    ("@ > '00000000-0000-0000-0000-000000000001'", T::Bool),
];

const OF_ARRAY: Forms = &[
    ("cardinality(@)", T::Int),
    ("array_length(@, 1)", T::Int),
    ("@[1]", T::Int),
    ("@[2:]", T::Array),
    ("@ || 9", T::Array),
    ("array_append(@, NULL)", T::Array),
    ("array_prepend(0, @)", T::Array),
    ("array_cat(@, '{5}')", T::Array),
    ("array_position(@, 2)", T::Int),
    ("array_remove(@, 2)", T::Array),
    ("array_replace(@, 2, 7)", T::Array),
    ("array_to_string(@, ',', '?')", T::Text),
    ("2 = ANY (@)", T::Bool),
    ("1 < ALL (@)", T::Bool),
    ("@ @> array[1]", T::Bool),
    ("@ && array[2, 3]", T::Bool),
    ("@ < '{2}'", T::Bool),
    ("@::text", T::Text),
    ("to_jsonb(@)", T::Json),
];

const OF_DATE: Forms = &[
    ("@ + 1", T::Date),
    ("@ - 40", T::Date),
    ("@ + interval '1 month'", T::Timestamp),
    ("@ - date '2024-01-01'", T::Int),
    ("extract(dow FROM @)::int", T::Int),
    ("extract(week FROM @)::int", T::Int),
    ("to_char(@, 'ID IW CC Q')", T::Text),
    ("date_part('doy', @)", T::Float),
    ("@::text", T::Text),
    ("@::timestamp", T::Timestamp),
];

const OF_INTERVAL: Forms = &[("@", T::Interval)];

impl ViewGenerator {
    /// An expression of one column, and its type.
    pub fn computed(&mut self, c: &str, of: ValueKind) -> (String, ValueKind) {
        let forms = match of {
            T::Int => OF_INT,
            T::Text => OF_TEXT,
            T::Bool => OF_BOOL,
            T::Float => OF_FLOAT,
            T::Decimal => OF_DECIMAL,
            T::Timestamp => OF_TIMESTAMP,
            T::Timestamptz => OF_TIMESTAMPTZ,
            T::Json => OF_JSON,
            T::Uuid => OF_UUID,
            T::Array => OF_ARRAY,
            T::Date => OF_DATE,
            T::Interval => OF_INTERVAL,
        };
        let (form, of) = *self.pick(forms);
        // `@>` and `<@` are operators.
        let form = form.replace("@>", "\u{1}").replace("<@", "\u{2}").replace('@', c);
        (form.replace('\u{1}', "@>").replace('\u{2}', "<@"), of)
    }
}

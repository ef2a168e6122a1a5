//! Functions, operators and casts, compared with PostgreSQL over a grid of arguments: NULLs, edges,
//! nonsense. Errors are compared by SQLSTATE.
//!
//! `EDDYLINE_FUNCTION=prefix` selects functions by name and prints the differences;
//! `EDDYLINE_SEED=n` chooses other arguments.

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, nightly};
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::functions::{Overload, chapters};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

/// Calls of each signature.
const CALLS: usize = 40;

/// Signatures that PostgreSQL lacks, or that are not deterministic.
const OURS: [&str; 10] = [
    "gen_random_bytes",
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
    "random",
    "gen_random_uuid",
    "similar_to",
    "overlaps",
    "position",
    "row_to_json",
];

/// What differs on purpose; docs/functions.md says why.
const KNOWN: [&str; 20] = [
    // This PostgreSQL's library is a digit off.
    "cbrt(27",
    "cbrt(-27",
    // PostgreSQL prints 10.00e+10, and overflows when it negates the smallest bigint.
    "99999999999.99, '9.99EEEE'",
    "::inet - (-9223372036854775808)",
    // NUMERIC has 38 digits before the point, and no NaN; intervals have nanoseconds.
    "exp(100.0)",
    "power(100.0, 100.0)",
    "1e6::float4 * interval",
    "to_char('NaN'",
    "to_char('Infinity'",
    "to_char('-Infinity'",
    "'NaN'::float4)::numeric",
    "'NaN'::float8)::numeric",
    "Infinity'::float4)::numeric",
    "Infinity'::float8)::numeric",
    // Which overflow comes first.
    "(-2147483648))",
    // Only in part like Postgres.
    "to_number('  42', '9PR')",
    "'YYYYMMDD'",
    "array_fill(",
    "NULL + NULL",
    "json_object(",
];

/// `to_number` skips other letters; a REAL shows all places of its template. TIME beside TIME or
/// INTERVAL is another error, or compared otherwise than by IS DISTINCT FROM. In PostgreSQL the
/// form of `normalize` is a keyword.
const KNOWN_SIGNATURES: [&str; 5] = [
    "normalize(text, text) -> text",
    "to_number(text, text) -> numeric",
    "time + time",
    "time IS DISTINCT FROM interval",
    "interval IS DISTINCT FROM time",
];

const INT8_SAMPLES: &[&str] = &[
    "0::int8",
    "1::int8",
    "(-1)::int8",
    "3::int8",
    "12::int8",
    "9223372036854775807",
    "(-9223372036854775808)",
];

const FLOAT4_SAMPLES: &[&str] = &[
    "0::float4",
    "1.5::float4",
    "(-2.25)::float4",
    "1e6::float4",
    "'NaN'::float4",
    "'Infinity'::float4",
];

const FLOAT8_SAMPLES: &[&str] = &[
    "0::float8",
    "1::float8",
    "(-1)::float8",
    "0.5::float8",
    "2.5::float8",
    "(-2.5)::float8",
    "1e-10::float8",
    "123456.789::float8",
    "1e300::float8",
    "'NaN'::float8",
    "'Infinity'::float8",
    "'-Infinity'::float8",
    "45::float8",
    "60::float8",
];

const NUMERIC_SAMPLES: &[&str] = &[
    "0.0",
    "1.0",
    "-1.0",
    "0.5",
    "2.5",
    "-2.567",
    "3.14159",
    "12345.678",
    "-0.001",
    "100.0",
    "99999999999.99",
    "2::numeric",
    "7::numeric",
];

const TEXT_SAMPLES: &[&str] = &[
    "''",
    "'a'",
    "'abc'",
    "'Hello World'",
    "'  padded '",
    "'日本語 é'",
    "'a,b,,c'",
    "'123'",
    "'%b_'",
    "'a.c'",
    "'x'",
    "'b'",
    "'FM999.99'",
    "'YYYY-MM-DD'",
    "'g'",
    "'1'",
    "'0'",
    "'hex'",
];

const TIMESTAMP_SAMPLES: &[&str] = &[
    "timestamp '2024-02-29 13:45:30.123456'",
    "timestamp '1999-12-31 23:59:59'",
    "timestamp '0044-03-15 BC'",
    "timestamp '2024-07-01'",
];

const TIMESTAMPTZ_SAMPLES: &[&str] = &[
    "timestamptz '2024-02-29 13:45:30.123456+00'",
    "timestamptz '1970-01-01 00:00+00'",
    "timestamptz '2024-07-01 12:00+02'",
];

const INTERVAL_SAMPLES: &[&str] = &[
    "interval '0'",
    "interval '1 day'",
    "interval '1 year 2 mons 3 days 04:05:06.789'",
    "interval '-40 days 30:00'",
    "interval '15 minutes'",
    "interval '-1 mons +3 days'",
];

const INET_SAMPLES: &[&str] = &[
    "'10.1.2.3'::inet",
    "'10.1.2.3/12'::inet",
    "'0.0.0.0/0'::inet",
    "'255.255.255.255'::inet",
    "'2001:db8::7/64'::inet",
];

const UUID_SAMPLES: &[&str] = &[
    "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid",
    "'00000000-0000-0000-0000-000000000000'::uuid",
];

const JSONB_SAMPLES: &[&str] = &[
    "'{\"a\": 1, \"b\": [1, 2.50, {\"c\": null}], \"x\": \"y\"}'::jsonb",
    "'[1, \"a\", null, [2]]'::jsonb",
    "'{}'::jsonb",
    "'[]'::jsonb",
    "'null'::jsonb",
    "'\"a\"'::jsonb",
    "'12.50'::jsonb",
    "'true'::jsonb",
];

const JSONTEXT_SAMPLES: &[&str] = &[
    "'{\"b\":  [1, 2.50], \"a\": 1, \"a\": null}'::json",
    "'[1,\"a\", [2]]'::json",
    "'null'::json",
    "' 12.50'::json",
];

const TEXT_ARRAY_SAMPLES: &[&str] =
    &["array['a', 'b']", "'{}'::text[]", "array['b', NULL, 'c']", "array['0', '-1']", "array['a']"];

/// Constants of a type, edges first.
fn samples(of: ArgType) -> &'static [&'static str] {
    match of {
        ArgType::Bool => &["true", "false"],
        ArgType::Int2 => {
            &["0::int2", "1::int2", "(-1)::int2", "7::int2", "32767::int2", "(-32768)::int2"]
        }
        ArgType::Int4 => {
            &["0", "1", "-1", "2", "3", "-3", "5", "10", "64", "100", "2147483647", "(-2147483648)"]
        }
        ArgType::Int8 => INT8_SAMPLES,
        ArgType::Float4 => FLOAT4_SAMPLES,
        ArgType::Float8 => FLOAT8_SAMPLES,
        ArgType::Numeric | ArgType::LegacyNumeric | ArgType::Decimal => NUMERIC_SAMPLES,
        ArgType::Text => TEXT_SAMPLES,
        ArgType::Bytea => &["'\\x'::bytea", "'\\x00ff10'::bytea", "'abc'::bytea", "'\\x61'::bytea"],
        ArgType::Date => {
            &["date '2024-02-29'", "date '1999-12-31'", "date '0044-03-15 BC'", "date 'infinity'"]
        }
        ArgType::Time => &["time '00:00'", "time '13:45:30.5'", "time '23:59:59.999999'"],
        ArgType::Timestamp => TIMESTAMP_SAMPLES,
        ArgType::Timestamptz => TIMESTAMPTZ_SAMPLES,
        ArgType::Interval => INTERVAL_SAMPLES,
        ArgType::Inet => INET_SAMPLES,
        ArgType::Cidr => {
            &["'10/8'::cidr", "'192.168.1.128/25'::cidr", "'0/0'::cidr", "'2001:db8::/32'::cidr"]
        }
        ArgType::Uuid => UUID_SAMPLES,
        ArgType::Jsonb => JSONB_SAMPLES,
        ArgType::JsonText => JSONTEXT_SAMPLES,
        ArgType::TimeTz => &["timetz '00:00+00'", "timetz '13:45:30.5-03:30'"],
        ArgType::AnyRange => {
            &["'[1,3)'::int4range", "'[3,)'::int4range", "'(,2]'::int4range", "'empty'::int4range"]
        }
        ArgType::List(ArgType::Text) => TEXT_ARRAY_SAMPLES,
        ArgType::List(_) => &["array[1, 2]", "array[3]", "'{}'::int[]"],
        ArgType::Vector | ArgType::HalfVector => {
            unreachable!("tests/models compares vectors with pgvector")
        }
        ArgType::TsVector | ArgType::TsQuery => unreachable!("tests/text_search compares these"),
        ArgType::AnyArray => &["array[1, 2, 3]", "array[2, NULL]", "'{}'::int[]", "array[3, 3]"],
        ArgType::AnyElement => &["1", "2", "3", "NULL::int"],
        ArgType::AnyNonArray => &["1", "true", "1.5", "date '2024-02-29'"],
        ArgType::Any => &["1", "'x'::text", "true", "1.5", "date '2024-02-29'", "NULL::int"],
    }
}

/// Constants for a parameter: most texts are no templates, encodings or counts.
fn argument(overload: &Overload, position: usize) -> &'static [&'static str] {
    let of = overload.args[position.min(overload.args.len() - 1)];
    match (overload.name, position, of) {
        ("to_char", 1, _) => match overload.args[0] {
            ArgType::Interval => &["'HH24:MI:SS'", "'DD HH12 MM YYYY'", "'FMDD \"days\"'"],
            ArgType::Timestamp | ArgType::Timestamptz => &[
                "'YYYY-MM-DD HH24:MI:SS.US'",
                "'FMDay, FMDD FMMonth YYYY'",
                "'HH12 AM MS'",
                "'IYYY-IW-ID DDD Q J CC'",
                "'YY MON DY RM W WW'",
                "'DDth \"of\" Mon'",
                "'SSSS FF3 TZH'",
            ],
            _ => &[
                "'999.99'",
                "'FM9990.0099'",
                "'S0999'",
                "'9,999,999PR'",
                "'99999MI'",
                "'000099'",
                "'9.99EEEE'",
                "'FM999'",
                "'SG99999'",
                "'99.9S'",
            ],
        },
        ("to_date" | "to_timestamp", 0, ArgType::Text) => &[
            "'2024-02-29 13:45:30'",
            "'29 Feb 2024'",
            "'20240229'",
            "'2024-13-01'",
            "'12/31/99'",
            "'nonsense'",
        ],
        ("to_date" | "to_timestamp", 1, _) => &[
            "'YYYY-MM-DD HH24:MI:SS'",
            "'DD Mon YYYY'",
            "'YYYYMMDD'",
            "'MM/DD/YY'",
            "'YYYY-MM-DD'",
        ],
        ("to_number", 0, _) => &["'1,234.50'", "'-12.3'", "'  42'", "'<7>'", "'12-'"],
        ("to_number", 1, _) => &["'9,999.99'", "'99.9'", "'9999'", "'9PR'", "'99S'"],
        ("encode" | "decode", 1, _) => &["'hex'", "'base64'", "'escape'", "'none'"],
        ("decode", 0, _) => &["'00ff'", "'YWJj'", "'a\\000'", "'xyz'"],
        ("convert_from" | "convert_to" | "length", 1, ArgType::Text) => {
            &["'UTF8'", "'utf-8'", "'nothing'"]
        }
        ("make_interval", _, ArgType::Int4) => &["0", "1", "-3", "15", "100"],
        ("make_date" | "make_timestamp" | "make_timestamptz" | "make_time", _, ArgType::Int4) => {
            &["1", "2", "12", "2024", "0", "29", "23", "-5"]
        }
        ("make_timestamptz", 6, _) => &["'UTC'", "'Europe/Berlin'", "'+03'"],
        (name, 1, ArgType::Text)
            if name.starts_with("regexp") || matches!(name, "~" | "~*" | "!~" | "!~*") =>
        {
            &["'a'", "'[a-z]+'", "'(l+)(o)'", "'\\s'", "'^x?'", "'('", "'b|c'", "''"]
        }
        (name, _, ArgType::Text)
            if name.starts_with("regexp")
                && position > 1
                && !(name == "regexp_replace" && position == 2) =>
        {
            &["'g'", "'i'", "''", "'z'"]
        }
        _ => samples(of),
    }
}

fn typed_null(of: ArgType) -> String {
    match of {
        ArgType::AnyArray => "NULL::int[]".into(),
        ArgType::AnyRange => "NULL::int4range".into(),
        // Constants in quotes have no type of their own here, with a cast or without.
        ArgType::Text => "NULL".into(),
        ArgType::AnyElement | ArgType::AnyNonArray | ArgType::Any => "NULL::int".into(),
        other => format!("NULL::{}", other.name()),
    }
}

fn call(name: &str, args: &[String]) -> String {
    let text = match (name.starts_with(|c: char| c.is_alphabetic()), args) {
        (false, [left, right]) => format!("{left} {name} {right}"),
        (false, [one]) => format!("{name} ({one})"),
        _ => format!("{name}({})", args.join(", ")),
    };
    // JSON keeps blanks there.
    let is_json = name.contains("json")
        && !name.contains("jsonb")
        && !name.ends_with("_text")
        && !name.ends_with("length")
        && !name.ends_with("typeof");
    let text = if name.starts_with("json_") { text.replace("::jsonb", "::json") } else { text };
    if is_json { format!("({text})::jsonb") } else { text }
}

/// Calls of a signature: one with a NULL in each position, then random ones.
fn calls(overload: &Overload, random: &mut SmallRng, count: usize) -> BTreeSet<String> {
    let parameter = |i: usize| overload.args[i.min(overload.args.len() - 1)];
    let mut found = BTreeSet::new();
    let choice = |i: usize| argument(overload, i);
    let possible: usize = (0..overload.args.len()).map(|i| choice(i).len()).product();
    for number in 0..count * 3 {
        let length = overload.args.len() + if overload.variadic { number % 3 } else { 0 };
        let args = (0..length).map(|i| {
            if number == i {
                typed_null(parameter(i))
            } else {
                choice(i)[random.random_range(0..choice(i).len())].to_owned()
            }
        });
        found.insert(call(overload.name, &args.collect::<Vec<_>>()));
        if found.len() >= count.min(possible + overload.args.len()) {
            break;
        }
    }
    found
}

/// Arithmetic, comparisons and casts, which are not in the registry.
fn operators(random: &mut SmallRng, count: usize) -> Vec<(String, BTreeSet<String>)> {
    use ArgType::*;
    let all = [
        Bool,
        Int2,
        Int4,
        Int8,
        Float4,
        Float8,
        Numeric,
        Text,
        Bytea,
        Date,
        Time,
        Timestamp,
        Timestamptz,
        Interval,
        Uuid,
        Jsonb,
    ];
    let mut found = Vec::new();
    let mut pick = |of: ArgType| {
        if random.random_range(0..8) == 0 {
            typed_null(of)
        } else {
            samples(of)[random.random_range(0..samples(of).len())].to_owned()
        }
    };
    let number = |t: ArgType| matches!(t, Int2 | Int4 | Int8 | Float4 | Float8 | Numeric);
    let time = |t: ArgType| matches!(t, Date | Time | Timestamp | Timestamptz | Interval);
    for left in all {
        for right in all {
            for op in ["+", "-", "*", "/", "%", "=", "<", ">=", "IS DISTINCT FROM"] {
                let is_comparison = matches!(op, "=" | "<" | ">=" | "IS DISTINCT FROM");
                // Most other pairs have no operator: one call says so.
                let has = left == right
                    || (number(left) && number(right))
                    || (time(left) && time(right))
                    || (!is_comparison && (left == Interval || right == Interval));
                let calls = (0..if has { count / 2 } else { 1 })
                    .map(|_| format!("{} {op} {}", pick(left), pick(right)))
                    .collect();
                found.push((format!("{} {op} {}", left.name(), right.name()), calls));
            }
            if left != right {
                let calls =
                    (0..count / 4).map(|_| format!("({})::{}", pick(left), right.name())).collect();
                found.push((format!("{}::{}", left.name(), right.name()), calls));
            }
        }
    }
    found
}

/// The value, or the error's SQLSTATE.
async fn answer(client: &Client, expression: &str) -> String {
    match client.simple_query(&format!("SELECT {expression}")).await {
        Ok(messages) => {
            let row = messages.iter().find_map(|m| {
                if let SimpleQueryMessage::Row(row) = m {
                    Some(row.get(0).map(str::to_owned))
                } else {
                    None
                }
            });
            row.flatten().unwrap_or_else(|| "NULL".into())
        }
        Err(e) => match e.code() {
            // Which of three SQLSTATEs an invalid time gets depends on how far it was parsed.
            // DATE + unknown gets one of them, or is ambiguous.
            Some(code) if ["22007", "22008", "22023", "42725"].contains(&code.code()) => {
                "ERROR 22007".into()
            }
            Some(code) => format!("ERROR {}", code.code()),
            None => format!("LOST {e}"),
        },
    }
}

/// Zeros at the end of a NUMERIC without precision are not shown here, and there is no negative
/// zero.
fn plain(text: &str) -> String {
    let number = text.strip_prefix('-').unwrap_or(text);
    if number.is_empty() || !number.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return text.to_owned();
    }
    let trimmed =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    if matches!(trimmed, "-0" | "-" | "") { "0".into() } else { trimmed.to_owned() }
}

/// Ranges differ: NUMERIC has 38 digits before the point, the time of an interval 64 bits of
/// nanoseconds, and doubles become infinite.
fn is_of_range(call: &str, ours: &str, theirs: &str) -> bool {
    let is_long = theirs.split('.').next().is_some_and(|whole| whole.len() > 38);
    let is_span = call.contains("interval") || call.contains("time '");
    match ours {
        "ERROR 22003" => is_long,
        "ERROR 22007" => {
            is_span
                && !theirs.starts_with("ERROR")
                && (call.contains(['*', '/']) || call.contains("make_interval"))
        }
        "Infinity" | "-Infinity" => theirs == "ERROR 22003",
        // A text beside a DATE may be an interval here.
        _ if call.starts_with("NULL::date + '") || call.ends_with("' + NULL::date") => {
            ours == "NULL" && theirs == "ERROR 22007"
        }
        _ => {
            (call.contains("+ date") || (call.starts_with("date ") && call.contains(" + '")))
                && theirs == "ERROR 22007"
        }
    }
}

/// The last digit of a double may differ: libraries compute it otherwise.
fn is_near(ours: &str, theirs: &str) -> bool {
    let digits = |t: &str| t.bytes().filter(u8::is_ascii_digit).count();
    match (ours.parse::<f64>(), theirs.parse::<f64>()) {
        (Ok(a), Ok(b)) if digits(ours).max(digits(theirs)) >= 15 => {
            (a - b).abs() <= 4.0 * f64::EPSILON * a.abs()
        }
        _ => false,
    }
}

#[tokio::test]
#[ignore = "nightly"]
async fn functions_are_those_of_postgres() {
    let postgres = PostgresServer::start().await;
    let (theirs, connection) =
        tokio_postgres::connect(&postgres.parameters, NoTls).await.expect("connects");
    tokio::spawn(connection);
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let ours = server.connect().await;
    theirs
        .batch_execute("CREATE EXTENSION pgcrypto; CREATE EXTENSION \"uuid-ossp\"")
        .await
        .unwrap();
    // PostgreSQL takes its time for the factorial of a large number.
    theirs.batch_execute("SET statement_timeout = 300").await.unwrap();
    ours.batch_execute("SET statement_timeout = 2000").await.unwrap();
    let seed = std::env::var("EDDYLINE_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1);
    let wanted = std::env::var("EDDYLINE_FUNCTION").unwrap_or_default();
    let mut random = SmallRng::seed_from_u64(seed);
    let count = if nightly() { CALLS } else { CALLS / 4 };
    let mut all: Vec<(String, BTreeSet<String>)> = Vec::new();
    // `tests/models` compares those of vectors with pgvector, and `tests/text_search` its own with
    // PostgreSQL.
    for overload in chapters()
        .into_iter()
        .filter(|(name, _)| !matches!(*name, "Vectors" | "Text search"))
        .flat_map(|(_, all)| all)
    {
        // Without an origin `date_bin` is ours.
        let is_ours = OURS.contains(&overload.name)
            || overload.name.starts_with("eddy_")
            || (overload.name == "date_bin" && overload.args.len() == 2);
        if !is_ours {
            all.push((overload.signature(), calls(&overload, &mut random, count)));
        }
    }
    all.extend(operators(&mut random, count));
    let (mut signatures, mut compared, mut differences) = (0, 0, Vec::new());
    for (signature, calls) in
        all.iter().filter(|(s, _)| s.contains(&wanted) && !KNOWN_SIGNATURES.contains(&s.as_str()))
    {
        signatures += 1;
        for call in calls.iter().filter(|c| !KNOWN.iter().any(|k| c.contains(k))) {
            let b = answer(&theirs, call).await;
            if b == "ERROR 57014" {
                continue;
            }
            let start = std::time::Instant::now();
            let a = answer(&ours, call).await;
            if start.elapsed().as_secs() > 0 {
                differences.push(format!(
                    "{signature}\n    SELECT {call}\n    {:?}\n    at once",
                    start.elapsed()
                ));
            }
            compared += 1;
            if plain(&a) != plain(&b) && !is_near(&a, &b) && !is_of_range(call, &a, &b) {
                differences.push(format!("{signature}\n    SELECT {call}\n    {a}\n    {b}"));
            }
        }
    }
    println!("{signatures} signatures, {compared} comparisons, {} differences", differences.len());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

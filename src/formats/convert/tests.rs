//! The conversion rules against the input functions of INSERT and against PostgreSQL's answers.

use super::*;
use arrow::array::{Array, ArrayRef, Int32Array};
use arrow::datatypes::DataType;
use eddyline_protocol::ColumnType;
use eddyline_protocol::{ColumnDef, TextLength};
use eddyline_types::sql_types::parse_name;
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn printed(array: &ArrayRef) -> String {
    if array.is_null(0) { "NULL".to_owned() } else { TextColumn::new(array.as_ref()).text(0) }
}

/// The value, or the SQLSTATE.
fn into(column: &ColumnDef, datum: &Datum<'_>) -> String {
    let mut column = DatumColumn::new(column);
    let pushed = column.push(datum);
    let array = column.finish().unwrap();
    array.to_data().validate_full().unwrap();
    assert_eq!(array.len(), usize::from(pushed.is_ok()));
    pushed.map_or_else(|error| error.sqlstate().0.to_owned(), |()| printed(&array))
}

fn of(name: &str) -> ColumnDef {
    ColumnDef::new("c", parse_name(name).unwrap())
}

#[test]
fn text_becomes_what_insert_makes_of_it() {
    let samples: [(&[&str], &[&str]); 4] = [
        (
            &["int2", "int4", "int8", "float4", "float8", "bool"],
            &["-32768", "123456789012345678", "0", " 7"],
        ),
        (
            &["numeric(10,2)", "numeric(38,18)", "numeric(3,0)", "numeric"],
            &["-12.50", "99999999.99", "0.005", "1e2", "5."],
        ),
        (
            &["date", "timestamp", "timestamptz", "time"],
            &["2024-02-29", "2024-02-29T13:14:15.123456+02:00", "0001-01-01 23:59:59Z"],
        ),
        (
            &["interval", "bytea", "text", "jsonb", "uuid", "inet"],
            &["1 day 02:03:04", "90", "\\x6869", "10.0.0.1/8"],
        ),
    ];
    let mut random = SmallRng::seed_from_u64(42);
    for (types, texts) in samples {
        for round in 0..6000 {
            let mut text = texts[round % texts.len()].as_bytes().to_vec();
            for _ in 0..random.random_range(0..3) {
                let (at, byte) = (
                    random.random_range(0..text.len()),
                    b"0123456789012369-+.: TZe"[random.random_range(0..24)],
                );
                match random.random_range(0..5) {
                    0 => text.insert(at, byte),
                    1 if text.len() > 1 => drop(text.remove(at)),
                    _ => text[at] = byte,
                }
            }
            let text = String::from_utf8(text).unwrap();
            for column in types.iter().map(|name| of(name)) {
                let inserted = parse_column(&column.ty.data_type, &[Some(&text)])
                    .map_or_else(|e| e.sqlstate().0.to_owned(), |a| printed(&a));
                assert_eq!(
                    into(&column, &Datum::text(&text)),
                    inserted,
                    "{text:?} as {}",
                    column.ty.data_type
                );
            }
        }
    }
}

#[test]
fn typed_values_follow_their_logical_types() {
    let record = Datum::Record(vec![
        ("b".into(), Datum::Real(1.1)),
        ("a".into(), Datum::List(vec![Datum::text("x"), Datum::Date(0)])),
    ]);
    for (datum, name, wanted) in [
        (Datum::Real(1.1), "numeric", "1.1"),
        (Datum::Double(1234.5), "numeric", "1234.5"),
        (Datum::Double(0.9), "int8", "1"),
        (Datum::Double(f64::NAN), "int8", "22P02"),
        (Datum::Double(-0.0), "float8", "0"),
        (Datum::Double(1e300), "float4", "22003"),
        (Datum::Decimal("-2.5".into()), "int4", "-3"),
        (Datum::Number("6.0"), "int4", "6"),
        (Datum::Number("6.5"), "int4", "22P02"),
        (Datum::Number("1e-400"), "int4", "22P02"),
        (Datum::Number("12345678901234567.89"), "numeric", "12345678901234567.89"),
        (Datum::Number("1"), "bool", "t"),
        (Datum::Integer(2), "bool", "22P02"),
        (Datum::Boolean(true), "int4", "22P02"),
        (Datum::Integer(90), "interval", "00:01:30"),
        (Datum::Integer(19782), "date", "2024-02-29"),
        (Datum::Integer(20_240_229), "date", "2024-02-29"),
        (Datum::Integer(1_709_164_800_000), "date", "2024-02-29"),
        (Datum::Integer(1_709_164_800_000), "timestamp", "2024-02-29 00:00:00"),
        (Datum::Number("1709164800.25"), "timestamp", "2024-02-29 00:00:00.25"),
        (
            Datum::Timestamp(1500, TickUnit::Nanos, true),
            "timestamptz",
            "1970-01-01 00:00:00.000002+00",
        ),
        (Datum::Timestamp(5, TickUnit::Millis, true), "int8", "5"),
        (Datum::Timestamp(i64::MAX / 2, TickUnit::Millis, true), "timestamp", "22008"),
        (Datum::Date(i64::from(i32::MAX)), "timestamp", "infinity"),
        (Datum::Time(1, TickUnit::Seconds), "date", "22P02"),
        (Datum::Duration(93_784, TickUnit::Seconds, true), "interval", "1 day 02:03:04"),
        (Datum::Bytes([7; 16][..].into()), "uuid", "07070707-0707-0707-0707-070707070707"),
        (Datum::text("a\0b"), "text", "22021"),
        (Datum::text("{\"a\":1}"), "jsonb", "{\"a\": 1}"),
        (Datum::Quoted("{\"a\":1}".into()), "jsonb", "\"{\\\"a\\\":1}\""),
        (record, "jsonb", "{\"a\": [\"x\", \"1970-01-01\"], \"b\": 1.1}"),
        (Datum::Json("[1,null,\"3\"]"), "int4[]", "{1,NULL,3}"),
        (Datum::text("[1,2]"), "int4[]", "{1,2}"),
        (Datum::text("{1,2}"), "int4[]", "{1,2}"),
        (Datum::Json("[1,\"x\"]"), "int4[]", "22P02"),
        (Datum::Json("[1]"), "text", "22P02"),
    ] {
        assert_eq!(into(&of(name), &datum), wanted, "{datum:?} as {name}");
    }
}

#[test]
fn lengths_apply_to_texts_and_elements() {
    let limited = |name: &str| {
        ColumnDef::of_type(
            name,
            ColumnType {
                length: Some(TextLength { chars: 3, blanks_ignored: false }),
                ..of(name).ty
            },
        )
    };
    assert_eq!(into(&limited("text"), &Datum::text("äöü  ")), "äöü");
    assert_eq!(into(&limited("text"), &Datum::Quoted("abcdef".into())), "22001");
    assert_eq!(into(&limited("text"), &Datum::Integer(1234)), "22001");
    assert_eq!(into(&limited("text[]"), &Datum::text("{a,abcd}")), "22001");
}

#[test]
fn a_rejected_row_leaves_no_trace_and_a_missing_value_is_the_default() {
    let required = ColumnDef { nullable: false, ..ColumnDef::new("d", DataType::Int32) };
    let seven: DefaultValues = Arc::new(|rows| Ok(Arc::new(Int32Array::from(vec![7; rows]))));
    let mut columns = RowBatchBuilder::new(
        &[of("int4[]"), required],
        &ColumnDefaults::from([("d".to_owned(), seven)]),
    );
    let (error, column) = columns.append(|row| row.set(0, &Datum::Json("[1,\"x\"]"))).unwrap_err();
    assert_eq!(
        (error.message(), column.as_deref()),
        ("column \"c\": invalid input syntax for type integer: \"x\"", Some("c"))
    );
    let explicit_null = columns
        .append(|row| row.set(0, &Datum::Json("[2]")).and_then(|()| row.set(1, &Datum::Null)));
    assert_eq!(explicit_null.unwrap_err().0.sqlstate().0, "23502");
    columns.append(|row| row.set(0, &Datum::Json("[3]"))).unwrap();
    let batch = columns.finish().unwrap();
    assert_eq!(
        (batch.num_rows(), printed(batch.column(0)), printed(batch.column(1))),
        (1, "{3}".to_owned(), "7".to_owned())
    );
}

#[test]
fn the_exact_name_wins() {
    let columns = ["id", "ID", "place.city", "other"].map(|name| Some(name.to_owned()));
    let binding = FieldMapping::new(&["ID", "Place", "renamed"], &[(2, "other")], &columns);
    let sources: Vec<_> = (0..4).map(|column| binding.source_of(column)).collect();
    assert_eq!(sources, [None, Some((0, "")), Some((1, "city")), Some((2, ""))]);
}

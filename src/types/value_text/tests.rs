//! Printed values against PostgreSQL's text output.

use super::*;
use std::sync::Arc;

fn texts(column: &dyn Array) -> Vec<String> {
    let text = TextColumn::new(column);
    (0..column.len()).map(|row| text.text(row)).collect()
}

#[test]
fn floats_look_like_postgres() {
    let values = [
        0.0,
        -0.0,
        1.0,
        -1.5,
        0.1,
        0.0001,
        0.00001,
        123_456_789_012_345.0,
        1e15,
        1.25e-7,
        1e300,
        f64::MAX,
        f64::NAN,
        f64::NEG_INFINITY,
    ];
    let expected = [
        "0",
        "-0",
        "1",
        "-1.5",
        "0.1",
        "0.0001",
        "1e-05",
        "123456789012345",
        "1e+15",
        "1.25e-07",
        "1e+300",
        "1.7976931348623157e+308",
        "NaN",
        "-Infinity",
    ];
    assert_eq!(texts(&Float64Array::from(values.to_vec())), expected);
    assert_eq!(
        texts(&Float32Array::from(vec![0.1, 100_000.0, 1_000_000.0, 16_777_216.0])),
        ["0.1", "100000", "1e+06", "1.6777216e+07"]
    );
}

#[test]
fn decimals_keep_their_scale() {
    let d = Decimal128Array::from(vec![0, 5, -5, 12_345, i128::MAX - 1])
        .with_precision_and_scale(38, 2)
        .unwrap();
    assert_eq!(
        texts(&d),
        ["0.00", "0.05", "-0.05", "123.45", "1701411834604692317316873037158841057.26"]
    );
    let whole = Decimal128Array::from(vec![12]).with_precision_and_scale(10, 0).unwrap();
    assert_eq!(texts(&whole), ["12"]);
    let wide = Decimal256Array::from(vec![i256::MIN]).with_precision_and_scale(76, 3).unwrap();
    assert!(texts(&wide)[0].starts_with(
        "-57896044618658097711785492504343953926634992332820282019728792003956564819"
    ));
}

#[test]
fn dates_and_times_look_like_postgres() {
    let days = Date32Array::from(vec![0, -1, 19_723, -719_529, 2_932_897]);
    assert_eq!(
        texts(&days),
        ["1970-01-01", "1969-12-31", "2024-01-01", "0002-12-31 BC", "10000-01-01"]
    );
    assert_eq!(
        texts(&TimestampMicrosecondArray::from(vec![-1, 1_500_000])),
        ["1969-12-31 23:59:59.999999", "1970-01-01 00:00:01.5"]
    );
    assert_eq!(
        texts(&TimestampMillisecondArray::from(vec![0]).with_timezone("UTC")),
        ["1970-01-01 00:00:00+00"]
    );
    assert_eq!(texts(&Time64MicrosecondArray::from(vec![45_296_000_001])), ["12:34:56.000001"]);
    // The borders of 64 bits print something, whatever it is.
    assert_eq!(texts(&TimestampSecondArray::from(vec![i64::MIN, i64::MAX])).len(), 2);
}

#[test]
fn intervals_look_like_postgres() {
    let hours = |h: i64| h * 3_600_000_000_000;
    let cases = [
        ((0, 0, 0), "00:00:00"),
        ((14, 3, hours(4)), "1 year 2 mons 3 days 04:00:00"),
        ((-1, 3, -hours(4)), "-1 mons +3 days -04:00:00"),
        ((0, -1, hours(30) + 500_000_000), "-1 days +30:00:00.5"),
    ];
    for ((months, days, nanos), expected) in cases {
        let array =
            IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(months, days, nanos)]);
        assert_eq!(texts(&array), [expected]);
    }
}

#[test]
fn lists_structs_and_bytes_quote_like_postgres() {
    let mut list = ListBuilder::new(StringBuilder::new());
    for value in [Some("a"), None, Some(""), Some("null"), Some("x y"), Some("q\"b\\")] {
        list.values().append_option(value);
    }
    list.append(true);
    assert_eq!(texts(&list.finish()), [r#"{a,NULL,"","null","x y","q\"b\\"}"#]);
    let fields =
        vec![Field::new("a", DataType::Int32, true), Field::new("b", DataType::Utf8, true)];
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int32Array::from(vec![Some(1), None])),
        Arc::new(StringArray::from(vec!["x y", "say \"hi\""])),
    ];
    assert_eq!(
        texts(&StructArray::new(fields.into(), columns, None)),
        [r#"(1,"x y")"#, r#"(,"say ""hi""")"#]
    );
    assert_eq!(texts(&BinaryArray::from(vec![&[0u8, 0xAB][..]])), ["\\x00ab"]);
}

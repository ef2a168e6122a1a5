//! Arithmetic, text and the stored form of `numeric`.

use super::*;
use arrow::array::AsArray;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

fn number(text: &str) -> Numeric {
    Numeric::parse(text).unwrap()
}

fn samples() -> Vec<Numeric> {
    let mut rng = StdRng::seed_from_u64(61);
    let mut all = Vec::from(
        ["NaN", "inf", "-inf", "0", "0.00", "1e-16383", "-1e-16383", "9e2000"].map(number),
    );
    for _ in 0..3000 {
        let digits: String = (0..rng.random_range(1..60))
            .map(|_| ['0', '0', '0', '1', '9'][rng.random_range(0..5)])
            .collect();
        let value = number(&format!("{digits}e{}", rng.random_range(-60..5)));
        all.extend([value.negated(), value.trimmed(), value]);
    }
    all
}

#[test]
fn stored_bytes_read_back_and_sort_by_value() {
    let mut values = samples();
    values.sort_by(|a, b| a.compare(b).then(a.scale().cmp(&b.scale())));
    let column = collect(values.iter().cloned().map(Some).map(Ok), &NUMERIC).unwrap();
    let keys = canonical(column.as_binary_view()).unwrap();
    let (column, keys) = (column.as_binary_view(), keys.as_binary_view());
    for (row, value) in values.iter().enumerate() {
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        assert_eq!(column.value(row), bytes);
        assert_eq!(
            [&Numeric::at(column, row), &Numeric::decode(&bytes), &number(&value.to_string())],
            [value; 3]
        );
        assert_eq!(Numeric::at(keys, row), value.trimmed());
        let before = row.saturating_sub(1);
        assert!(column.value(before) <= column.value(row));
        assert_eq!(keys.value(before).cmp(keys.value(row)), values[before].compare(value));
    }
}

#[test]
fn a_retraction_restores_the_sum_and_its_scale() {
    let mut sum = NumericSum::default();
    sum.add(&number("19.90"), 2);
    for value in samples() {
        let (mut change, mut bytes) = (NumericSum::default(), Vec::new());
        change.add(&value, 1);
        change.write(&mut bytes);
        let mut sum = sum.clone();
        sum.add_stored(&bytes).unwrap();
        assert_eq!(sum.total().unwrap(), Some(value.add(&number("39.80")).unwrap()));
        sum.add(&value, -1);
        assert_eq!(sum.total().unwrap(), Some(number("39.80")));
    }
}

#[test]
fn input_beyond_the_limits_is_out_of_range() {
    for text in ["1e131072", "1e-16384", "1e99999999999", &"9".repeat(10_000_000)] {
        assert_eq!(Numeric::parse(text).unwrap_err().sqlstate(), SqlState::NUMERIC_OUT_OF_RANGE);
    }
    for text in ["", ".", "-nan", "1e", "--1", "1.2.3", "1 2"] {
        assert_eq!(Numeric::parse(text).unwrap_err().sqlstate(), SqlState::INVALID_TEXT, "{text}");
    }
}

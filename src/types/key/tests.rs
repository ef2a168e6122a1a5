//! Order against Arrow's comparator, round trips, prefixes, golden bytes, and random bytes that
//! must not panic.

use super::*;
use crate::{ErrorKind, vnode};
use arrow::array::*;
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Ordering;
use std::sync::Arc;

fn timestamp(unit: TimeUnit) -> DataType {
    DataType::Timestamp(unit, None)
}

/// Types whose order Arrow's comparator shares with SQL.
fn flat_types() -> Vec<DataType> {
    use DataType as T;
    let mut types = vec![
        T::Boolean,
        T::Int8,
        T::Int16,
        T::Int32,
        T::Int64,
        T::UInt8,
        T::UInt16,
        T::UInt32,
        T::UInt64,
        T::Float32,
        T::Float64,
        T::Decimal32(9, 2),
        T::Decimal64(18, 2),
        T::Decimal128(38, 10),
        T::Decimal256(76, 4),
        T::Date32,
        T::Date64,
        T::Time32(TimeUnit::Second),
        T::Time32(TimeUnit::Millisecond),
        T::Time64(TimeUnit::Microsecond),
        T::Time64(TimeUnit::Nanosecond),
        T::Utf8,
        T::LargeUtf8,
        T::Utf8View,
        T::Binary,
        T::LargeBinary,
        T::BinaryView,
        T::FixedSizeBinary(3),
        T::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
    ];
    for unit in
        [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond]
    {
        types.extend([timestamp(unit), T::Duration(unit)]);
    }
    types
}

fn nested_types() -> Vec<DataType> {
    use DataType as T;
    let list = |t: T| T::List(Arc::new(Field::new_list_field(t, true)));
    let pair =
        |a: T, b: T| T::Struct(vec![Field::new("a", a, true), Field::new("b", b, true)].into());
    vec![
        list(T::Int32),
        list(T::Utf8),
        pair(T::Int16, T::Utf8),
        list(pair(T::Utf8, T::Int64)),
        pair(list(T::Binary), T::Boolean),
        list(list(T::Int8)),
    ]
}

/// An integer that is often small or extreme, so that equal values and borders occur.
fn integer(rng: &mut SmallRng) -> i64 {
    match rng.random_range(0..6) {
        0 => 0,
        1 => rng.random_range(-3..=3),
        2 => i64::MAX - rng.random_range(0..2),
        3 => i64::MIN + rng.random_range(0..2),
        4 => 1i64 << rng.random_range(0..63),
        _ => rng.random(),
    }
}

fn bytes(rng: &mut SmallRng) -> Vec<u8> {
    let length = [0, 1, 2, 7, 8, 9, 20][rng.random_range(0..7)];
    (0..length).map(|_| [0, 0, 1, 0xFF, b'a', b'b'][rng.random_range(0..6)]).collect()
}

fn text(rng: &mut SmallRng) -> String {
    let length = [0, 1, 2, 7, 8, 9, 20][rng.random_range(0..7)];
    (0..length)
        .map(|_| ['\0', '\u{1}', 'a', 'b', 'é', '\u{10FFFF}'][rng.random_range(0..6)])
        .collect()
}

fn random_nulls(rng: &mut SmallRng, rows: usize) -> Option<NullBuffer> {
    rng.random_bool(0.7).then(|| (0..rows).map(|_| rng.random_bool(0.8)).collect::<Vec<_>>().into())
}

/// What a random column has before its values are drawn.
struct ColumnShape<'a> {
    data_type: &'a DataType,
    rows: usize,
    nulls: Option<NullBuffer>,
}

impl ColumnShape<'_> {
    fn primitive<P: ArrowPrimitiveType>(self, mut value: impl FnMut() -> P::Native) -> ArrayRef {
        let values: Vec<_> = (0..self.rows).map(|_| value()).collect();
        Arc::new(
            PrimitiveArray::<P>::new(values.into(), self.nulls)
                .with_data_type(self.data_type.clone()),
        )
    }
}

fn random_column(rng: &mut SmallRng, data_type: &DataType, rows: usize) -> ArrayRef {
    use DataType as T;
    let nulls = random_nulls(rng, rows);
    match data_type {
        T::Boolean => Arc::new(BooleanArray::new(
            (0..rows).map(|_| rng.random_bool(0.5)).collect::<Vec<_>>().into(),
            nulls,
        )),
        of if of.is_numeric() => random_numbers(rng, ColumnShape { data_type, rows, nulls }),
        of if of.is_temporal() => random_times(rng, ColumnShape { data_type, rows, nulls }),
        T::Utf8 | T::LargeUtf8 | T::Utf8View => {
            let values: StringArray = (0..rows)
                .map(|r| nulls.as_ref().is_none_or(|n| n.is_valid(r)).then(|| text(rng)))
                .collect();
            cast(&values, data_type).unwrap()
        }
        T::Binary | T::LargeBinary | T::BinaryView => {
            let values: BinaryArray = (0..rows)
                .map(|r| nulls.as_ref().is_none_or(|n| n.is_valid(r)).then(|| bytes(rng)))
                .collect();
            cast(&values, data_type).unwrap()
        }
        T::FixedSizeBinary(width) => {
            let mut builder = FixedSizeBinaryBuilder::new(*width);
            for row in 0..rows {
                if nulls.as_ref().is_none_or(|n| n.is_valid(row)) {
                    builder
                        .append_value(
                            (0..*width).map(|_| rng.random_range(0..3)).collect::<Vec<u8>>(),
                        )
                        .unwrap();
                } else {
                    builder.append_null();
                }
            }
            Arc::new(builder.finish())
        }
        T::List(field) => {
            // NULL rows keep elements below them on purpose.
            let lengths: Vec<usize> = (0..rows).map(|_| rng.random_range(0..4)).collect();
            let values = random_column(rng, field.data_type(), lengths.iter().sum());
            Arc::new(ListArray::new(
                field.clone(),
                OffsetBuffer::from_lengths(lengths),
                values,
                nulls,
            ))
        }
        T::Struct(fields) => {
            let columns = fields.iter().map(|f| random_column(rng, f.data_type(), rows)).collect();
            Arc::new(StructArray::new(fields.clone(), columns, nulls))
        }
        other => panic!("no random {other}"),
    }
}

fn random_numbers(rng: &mut SmallRng, shape: ColumnShape<'_>) -> ArrayRef {
    use DataType as T;
    match shape.data_type {
        T::Int8 => shape.primitive::<Int8Type>(|| integer(rng) as i8),
        T::Int16 => shape.primitive::<Int16Type>(|| integer(rng) as i16),
        T::Int32 => shape.primitive::<Int32Type>(|| integer(rng) as i32),
        T::Int64 => shape.primitive::<Int64Type>(|| integer(rng)),
        T::UInt8 => shape.primitive::<UInt8Type>(|| integer(rng) as u8),
        T::UInt16 => shape.primitive::<UInt16Type>(|| integer(rng) as u16),
        T::UInt32 => shape.primitive::<UInt32Type>(|| integer(rng) as u32),
        T::UInt64 => shape.primitive::<UInt64Type>(|| integer(rng) as u64),
        // Arrow tells -0 from 0 and NaNs apart: those have a test of their own.
        T::Float32 => shape.primitive::<Float32Type>(|| {
            Some(f32::from_bits(integer(rng) as u32)).filter(|f| !f.is_nan()).unwrap_or(f32::NAN)
                + 0.0
        }),
        T::Float64 => shape.primitive::<Float64Type>(|| {
            Some(f64::from_bits(integer(rng) as u64)).filter(|f| !f.is_nan()).unwrap_or(f64::NAN)
                + 0.0
        }),
        T::Decimal32(..) => {
            shape.primitive::<Decimal32Type>(|| integer(rng) as i32 % 1_000_000_000)
        }
        T::Decimal64(..) => {
            shape.primitive::<Decimal64Type>(|| integer(rng) % 1_000_000_000_000_000_000)
        }
        T::Decimal128(..) => shape.primitive::<Decimal128Type>(|| {
            i128::from(integer(rng)) * i128::from(integer(rng) % 1_000_000_000_000)
        }),
        T::Decimal256(..) => shape.primitive::<Decimal256Type>(|| {
            i256::from_i128(integer(rng).into()).wrapping_mul(i256::from_i128(integer(rng).into()))
        }),
        other => panic!("no random {other}"),
    }
}

fn random_times(rng: &mut SmallRng, shape: ColumnShape<'_>) -> ArrayRef {
    use DataType as T;
    macro_rules! units {
        ($unit:expr, $s:ty, $ms:ty, $us:ty, $ns:ty) => {
            match $unit {
                TimeUnit::Second => shape.primitive::<$s>(|| integer(rng)),
                TimeUnit::Millisecond => shape.primitive::<$ms>(|| integer(rng)),
                TimeUnit::Microsecond => shape.primitive::<$us>(|| integer(rng)),
                TimeUnit::Nanosecond => shape.primitive::<$ns>(|| integer(rng)),
            }
        };
    }
    match shape.data_type {
        T::Date32 => shape.primitive::<Date32Type>(|| integer(rng) as i32),
        T::Date64 => shape.primitive::<Date64Type>(|| integer(rng)),
        T::Time32(TimeUnit::Second) => shape.primitive::<Time32SecondType>(|| integer(rng) as i32),
        T::Time32(_) => shape.primitive::<Time32MillisecondType>(|| integer(rng) as i32),
        T::Time64(TimeUnit::Microsecond) => {
            shape.primitive::<Time64MicrosecondType>(|| integer(rng))
        }
        T::Time64(_) => shape.primitive::<Time64NanosecondType>(|| integer(rng)),
        T::Timestamp(unit, _) => {
            units!(
                unit,
                TimestampSecondType,
                TimestampMillisecondType,
                TimestampMicrosecondType,
                TimestampNanosecondType
            )
        }
        T::Duration(unit) => units!(
            unit,
            DurationSecondType,
            DurationMillisecondType,
            DurationMicrosecondType,
            DurationNanosecondType
        ),
        T::Interval(_) => shape.primitive::<IntervalMonthDayNanoType>(|| {
            IntervalMonthDayNano::new(integer(rng) as i32, integer(rng) as i32, integer(rng))
        }),
        other => panic!("no random {other}"),
    }
}

fn compare_rows(columns: &[ArrayRef], fields: &[KeyField], a: usize, b: usize) -> Ordering {
    columns.iter().zip(fields).fold(Ordering::Equal, |so_far, (column, field)| {
        so_far.then_with(|| {
            let options =
                SortOptions { descending: field.descending, nulls_first: field.nulls_first };
            make_comparator(column, column, options).unwrap()(a, b)
        })
    })
}

/// Encodes, then checks order, round trip, prefixes and the codec of slices.
fn check(
    seed: u64,
    fields: Vec<KeyField>,
    columns: Vec<ArrayRef>,
    rows: usize,
    compare: impl Fn(usize, usize) -> Ordering,
) {
    let codec = KeyCodec::new(fields.clone()).unwrap();
    let keys = codec.encode(&columns, rows).unwrap();
    assert_eq!(keys.len(), rows);
    for a in 0..rows {
        for b in 0..rows {
            assert_eq!(
                keys.value(a).cmp(keys.value(b)),
                compare(a, b),
                "seed {seed}, rows {a} and {b} of {fields:?}: {columns:?}"
            );
            assert!(
                a == b
                    || keys.value(a) == keys.value(b)
                    || !keys.value(b).starts_with(keys.value(a)),
                "seed {seed}: key is a prefix"
            );
        }
    }
    assert_eq!(codec.decode(&keys).unwrap(), columns, "seed {seed}, {fields:?}");
    for k in 0..=columns.len() {
        let prefix = codec.encode(&columns[..k], rows).unwrap();
        assert!(
            (0..rows).all(|r| keys.value(r).starts_with(prefix.value(r))),
            "seed {seed}: {k} columns are no prefix"
        );
    }
    let (from, count) = (rows / 3, rows / 2);
    let slices: Vec<ArrayRef> = columns.iter().map(|c| c.slice(from, count)).collect();
    assert_eq!(
        codec.encode(&slices, count).unwrap(),
        keys.slice(from, count),
        "seed {seed}: slice"
    );
    assert_eq!(
        codec.decode(&keys.slice(from, count)).unwrap(),
        slices,
        "seed {seed}: decoded slice"
    );
}

#[test]
fn order_is_that_of_arrow_and_values_come_back() {
    let types = flat_types();
    for seed in 0..600u64 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fields: Vec<KeyField> = (0..rng.random_range(1..4))
            .map(|i| {
                let t = if i == 0 {
                    &types[seed as usize % types.len()]
                } else {
                    &types[rng.random_range(0..types.len())]
                };
                KeyField {
                    is_canonical: false,
                    data_type: t.clone(),
                    descending: rng.random(),
                    nulls_first: rng.random(),
                }
            })
            .collect();
        let rows = rng.random_range(0..20);
        let columns: Vec<ArrayRef> =
            fields.iter().map(|f| random_column(&mut rng, &f.data_type, rows)).collect();
        check(seed, fields.clone(), columns.clone(), rows, |a, b| {
            compare_rows(&columns, &fields, a, b)
        });
    }
}

#[test]
fn lists_and_structs_order_like_arrow_with_nulls_as_the_largest_elements() {
    let types = nested_types();
    for seed in 0..300u64 {
        let mut rng = SmallRng::seed_from_u64(seed);
        // NULL elements are the largest in both codecs only with these pairs of options.
        let descending = rng.random();
        let nested = KeyField {
            is_canonical: false,
            data_type: types[seed as usize % types.len()].clone(),
            descending,
            nulls_first: descending,
        };
        let fields = vec![
            nested,
            KeyField {
                is_canonical: false,
                data_type: DataType::Int32,
                descending: rng.random(),
                nulls_first: rng.random(),
            },
        ];
        let rows = rng.random_range(0..20);
        let columns: Vec<ArrayRef> =
            fields.iter().map(|f| random_column(&mut rng, &f.data_type, rows)).collect();
        check(seed, fields.clone(), columns.clone(), rows, |a, b| {
            compare_rows(&columns, &fields, a, b)
        });
    }
}

#[test]
fn intervals_compare_by_months_of_30_days() {
    let fields = vec![KeyField::ascending(DataType::Interval(IntervalUnit::MonthDayNano))];
    for seed in 0..50 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let column = random_column(&mut rng, &fields[0].data_type, 16);
        let values = column.as_primitive::<IntervalMonthDayNanoType>().clone();
        let span = |r: usize| {
            let v = values.value(r);
            let days = i128::from(v.months) * 30 + i128::from(v.days);
            (
                values.is_null(r),
                (!values.is_null(r)).then_some((
                    days * 86_400_000_000_000 + i128::from(v.nanoseconds),
                    v.months,
                    v.days,
                )),
            )
        };
        check(seed, fields.clone(), vec![column], 16, |a, b| span(a).cmp(&span(b)));
    }
    let month = IntervalMonthDayNano::new(1, 0, 0);
    let days = IntervalMonthDayNano::new(0, 30, 0);
    let both: ArrayRef = Arc::new(IntervalMonthDayNanoArray::from(vec![month, days]));
    let vnodes = vnode::of_columns(&[both], 2).unwrap();
    assert_eq!(vnodes[0], vnodes[1], "equal intervals live together");
}

#[test]
fn floats_have_one_zero_and_one_nan_above_infinity() {
    let negative_nan = f64::from_bits(f64::NAN.to_bits() | 1 << 63 | 7);
    let column: ArrayRef = Arc::new(Float64Array::from(vec![
        f64::NEG_INFINITY,
        -1.5,
        -0.0,
        0.0,
        1e-300,
        f64::INFINITY,
        f64::NAN,
        negative_nan,
    ]));
    for descending in [false, true] {
        let codec = KeyCodec::new(vec![KeyField {
            is_canonical: false,
            data_type: DataType::Float64,
            descending,
            nulls_first: false,
        }])
        .unwrap();
        let keys = codec.encode(std::slice::from_ref(&column), 8).unwrap();
        let order = |a: usize, b: usize| {
            if descending {
                keys.value(b).cmp(keys.value(a))
            } else {
                keys.value(a).cmp(keys.value(b))
            }
        };
        for (a, b) in [(0, 1), (1, 2), (3, 4), (4, 5), (5, 6)] {
            assert_eq!(order(a, b), Ordering::Less, "{a} and {b}");
        }
        assert_eq!((order(2, 3), order(6, 7)), (Ordering::Equal, Ordering::Equal));
        let back = codec.decode(&keys).unwrap();
        let back = back[0].as_primitive::<Float64Type>();
        assert!(
            back.value(2).is_sign_positive()
                && back.value(7).is_nan()
                && back.value(7).is_sign_positive()
        );
    }
    let singles: ArrayRef = Arc::new(Float32Array::from(vec![-0.0, 0.0, f32::NAN, -f32::NAN]));
    let vnodes = vnode::of_columns(&[singles], 4).unwrap();
    assert_eq!((vnodes[0], vnodes[2]), (vnodes[1], vnodes[3]));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// The bytes of one value and of NULL, ascending NULLS LAST and descending NULLS FIRST.
fn golden(column: ArrayRef) -> [String; 4] {
    let encode = |descending, nulls_first| {
        let field = KeyField {
            is_canonical: false,
            data_type: column.data_type().clone(),
            descending,
            nulls_first,
        };
        let keys =
            KeyCodec::new(vec![field]).unwrap().encode(std::slice::from_ref(&column), 2).unwrap();
        [hex(keys.value(0)), hex(keys.value(1))]
    };
    let ([a, b], [c, d]) = (encode(false, false), encode(true, true));
    [a, b, c, d]
}

#[test]
fn golden_bytes() {
    let cases: Vec<(ArrayRef, [&str; 4])> = vec![
        (Arc::new(BooleanArray::from(vec![Some(true), None])), ["0101", "0200", "01fe", "0000"]),
        (
            Arc::new(Int16Array::from(vec![Some(-2), None])),
            ["017ffe", "020000", "018001", "000000"],
        ),
        (
            Arc::new(Int32Array::from(vec![Some(1), None])),
            ["0180000001", "0200000000", "017ffffffe", "0000000000"],
        ),
        (
            Arc::new(Int64Array::from(vec![Some(-1), None])),
            [
                "017fffffffffffffff",
                "020000000000000000",
                "018000000000000000",
                "000000000000000000",
            ],
        ),
        (Arc::new(UInt8Array::from(vec![Some(7), None])), ["0107", "0200", "01f8", "0000"]),
        (
            Arc::new(Float64Array::from(vec![Some(1.0), None])),
            [
                "01bff0000000000000",
                "020000000000000000",
                "01400fffffffffffff",
                "000000000000000000",
            ],
        ),
        (
            Arc::new(Float32Array::from(vec![Some(-1.0), None])),
            ["01407fffff", "0200000000", "01bf800000", "0000000000"],
        ),
        (
            Arc::new(Decimal128Array::from(vec![Some(-1), None])),
            [
                "017fffffffffffffffffffffffffffffff",
                "0200000000000000000000000000000000",
                "0180000000000000000000000000000000",
                "0000000000000000000000000000000000",
            ],
        ),
        (
            Arc::new(TimestampMicrosecondArray::from(vec![Some(256), None])),
            [
                "018000000000000100",
                "020000000000000000",
                "017ffffffffffffeff",
                "000000000000000000",
            ],
        ),
        (
            Arc::new(StringArray::from(vec![Some("a\0b"), None])),
            ["016100ff620000", "02", "019eff009dffff", "00"],
        ),
        (Arc::new(StringArray::from(vec![Some(""), None])), ["010000", "02", "01ffff", "00"]),
        (
            Arc::new(BinaryArray::from(vec![Some(&[0xFFu8, 1][..]), None])),
            ["01ff010000", "02", "0100feffff", "00"],
        ),
        (
            Arc::new(IntervalMonthDayNanoArray::from(vec![
                Some(IntervalMonthDayNano::new(1, 2, 3)),
                None,
            ])),
            [
                "0180000000000000000009d29229e000038000000180000002",
                "02000000000000000000000000000000000000000000000000",
                "017ffffffffffffffffff62d6dd61ffffc7ffffffe7ffffffd",
                "00000000000000000000000000000000000000000000000000",
            ],
        ),
        (
            Arc::new(ListArray::from_iter_primitive::<Int8Type, _, _>(vec![
                Some(vec![Some(1), None]),
                None,
            ])),
            ["010181020000", "02", "01fe7efdffff", "00"],
        ),
        (
            Arc::new(StructArray::new(
                vec![Field::new("a", DataType::Int8, true), Field::new("b", DataType::Utf8, true)]
                    .into(),
                vec![
                    Arc::new(Int8Array::from(vec![1, 1])),
                    Arc::new(StringArray::from(vec![Some("x"), None])),
                ],
                Some(vec![true, false].into()),
            )),
            ["01018101780000", "02", "01fe7efe87ffff", "00"],
        ),
    ];
    for (column, expected) in cases {
        let data_type = column.data_type().clone();
        assert_eq!(golden(column), expected.map(str::to_owned), "{data_type}");
    }
}

#[test]
fn table_keys_start_with_the_vnode_of_their_distribution() {
    let types = [flat_types(), nested_types()].concat();
    for seed in 0..200u64 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fields: Vec<KeyField> = (0..rng.random_range(1..4))
            .map(|_| KeyField {
                is_canonical: false,
                data_type: types[rng.random_range(0..types.len())].clone(),
                descending: rng.random_bool(0.2),
                nulls_first: rng.random_bool(0.2),
            })
            .collect();
        let distribution = rng.random_range(0..=fields.len());
        let codec = TableKeyCodec::new(fields.clone(), distribution).unwrap();
        let columns: Vec<ArrayRef> =
            fields.iter().map(|f| random_column(&mut rng, &f.data_type, 12)).collect();
        let keys = codec.encode(&columns, 12).unwrap();
        let plain = codec.codec().encode(&columns, 12).unwrap();
        let vnodes = vnode::of_columns(&columns[..distribution], 12).unwrap();
        for (row, vnode) in vnodes.iter().enumerate() {
            assert_eq!(
                TableKeyCodec::vnode_of_key(keys.value(row)),
                Some(*vnode),
                "seed {seed}, {fields:?}"
            );
            assert_eq!(&keys.value(row)[2..], plain.value(row), "seed {seed}");
        }
        assert_eq!(codec.decode(&keys).unwrap(), columns, "seed {seed}");
        for k in 0..=columns.len() {
            let row = rng.random_range(0..12);
            let one: Vec<ArrayRef> = columns[..k].iter().map(|c| c.slice(row, 1)).collect();
            let ranges = codec.prefix_ranges(&one).unwrap();
            assert_eq!(ranges.len(), if k >= distribution { 1 } else { 256 });
            let prefix = codec.codec().encode(&one, 1).unwrap();
            for other in 0..12 {
                let inside = ranges
                    .iter()
                    .filter(|r| {
                        std::ops::RangeBounds::<Vec<u8>>::contains(*r, &keys.value(other).to_vec())
                    })
                    .count();
                assert_eq!(
                    inside,
                    usize::from(plain.value(other).starts_with(prefix.value(0))),
                    "seed {seed}, prefix of {k}, row {other}"
                );
            }
        }
    }
}

#[test]
fn equal_decimals_of_different_scale_hash_alike() {
    let narrow: ArrayRef =
        Arc::new(Decimal128Array::from(vec![150, 0, -7]).with_precision_and_scale(10, 1).unwrap());
    let wide: ArrayRef = Arc::new(
        Decimal256Array::from_iter_values([15_000, 0, -700].map(i256::from_i128))
            .with_precision_and_scale(50, 3)
            .unwrap(),
    );
    assert_eq!(vnode::of_columns(&[narrow], 3).unwrap(), vnode::of_columns(&[wide], 3).unwrap());
}

#[test]
fn random_and_damaged_bytes_never_panic() {
    let types = [
        flat_types(),
        nested_types(),
        vec![DataType::Null, DataType::Interval(IntervalUnit::MonthDayNano)],
    ]
    .concat();
    let mut refused = 0;
    for seed in 0..4000u64 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fields: Vec<KeyField> = (0..rng.random_range(1..3))
            .map(|_| KeyField {
                is_canonical: false,
                data_type: types[rng.random_range(0..types.len())].clone(),
                descending: rng.random(),
                nulls_first: rng.random(),
            })
            .collect();
        let codec = KeyCodec::new(fields.clone()).unwrap();
        let damaged: Vec<u8> = if rng.random() {
            let length = rng.random_range(0..40);
            (0..length)
                .map(|_| [0, 1, 2, 0xFF, 0xFE, rng.random()][rng.random_range(0..6)])
                .collect()
        } else if fields.iter().any(|f| f.data_type == DataType::Null) {
            vec![]
        } else {
            let columns: Vec<ArrayRef> =
                fields.iter().map(|f| random_column(&mut rng, &f.data_type, 1)).collect();
            let mut bytes = codec.encode(&columns, 1).unwrap().value(0).to_vec();
            let at = rng.random_range(0..bytes.len());
            match rng.random_range(0..3) {
                0 => bytes[at] = rng.random(),
                1 => bytes.truncate(at),
                _ => bytes.insert(at, rng.random()),
            }
            bytes
        };
        if let Err(e) = codec.decode(&BinaryArray::from(vec![&damaged[..]])) {
            assert_eq!(e.kind(), ErrorKind::Corruption, "seed {seed}: {e:?}");
            refused += 1;
        }
    }
    assert!(refused > 2000, "only {refused} of 4000 damaged keys were noticed");
}

#[test]
fn wrong_columns_and_unordered_types_are_refused() {
    let map = DataType::Map(
        Arc::new(Field::new("entries", DataType::Struct(Fields::empty()), false)),
        false,
    );
    let refusal = KeyCodec::new(vec![KeyField::ascending(map)]).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::User);
    assert!(refusal.message().ends_with("cannot be part of a key"), "{refusal}");
    let codec = KeyCodec::new(vec![KeyField::ascending(DataType::Int64)]).unwrap();
    let narrow: ArrayRef = Arc::new(Int32Array::from(vec![1]));
    assert!(codec.encode(std::slice::from_ref(&narrow), 1).is_err());
    let right: ArrayRef = Arc::new(Int64Array::from(vec![1]));
    assert!(codec.encode(std::slice::from_ref(&right), 2).is_err());
    assert!(codec.encode(&[right.clone(), right], 1).is_err());
}

#[test]
fn prefix_end_is_the_next_string_that_does_not_start_with_the_prefix() {
    assert_eq!(prefix_end(&[1, 2]), Some(vec![1, 3]));
    assert_eq!(prefix_end(&[1, 0xFF]), Some(vec![2]));
    assert_eq!(prefix_end(&[0xFF, 0xFF]), None);
    assert_eq!(prefix_end(&[]), None);
    assert_eq!(
        TableKeyCodec::vnode_range(0..256),
        (Bound::Included(vec![0, 0]), Bound::Excluded(vec![1, 0]))
    );
}

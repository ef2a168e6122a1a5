//! Rows that tests of several crates write.

use arrow::array::{
    ArrayRef, BooleanArray, Decimal128Array, Int64Array, ListArray, PrimitiveArray, RecordBatch,
    StringArray, TimestampMicrosecondArray,
};
use arrow::datatypes::{Field, Float64Type, Int32Type, Schema};
use std::sync::Arc;

/// Two rows with a column of every kind.
pub fn sample() -> RecordBatch {
    let list = ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(1), None]), None]);
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("i", Arc::new(Int64Array::from(vec![Some(i64::MAX), None]))),
        ("f", Arc::new(PrimitiveArray::<Float64Type>::from(vec![1.5, f64::NAN]))),
        (
            "n",
            Arc::new(
                Decimal128Array::from(vec![1050, -1])
                    .with_precision_and_scale(10, 2)
                    .expect("it fits"),
            ),
        ),
        ("s", Arc::new(StringArray::from(vec!["a \"b\", c\n", "é"]))),
        ("b", Arc::new(BooleanArray::from(vec![true, false]))),
        ("t", Arc::new(TimestampMicrosecondArray::from(vec![1_704_326_400_500_000, 0]))),
        (
            "z",
            Arc::new(
                TimestampMicrosecondArray::from(vec![1_704_326_400_500_000, 0])
                    .with_timezone("UTC"),
            ),
        ),
        ("l", Arc::new(list)),
    ];
    let fields: Vec<Field> =
        columns.iter().map(|(n, a)| Field::new(*n, a.data_type().clone(), true)).collect();
    RecordBatch::try_new(
        Arc::new(Schema::new(fields)),
        columns.into_iter().map(|(_, a)| a).collect(),
    )
    .expect("columns are of one length")
}

//! System tables whose rows are structs: the fields give the columns' names and types.

use arrow::datatypes::SchemaRef;
use datafusion::scalar::ScalarValue;

/// A row of a table of [`system_tables`].
pub(super) trait SystemRow {
    fn schema() -> SchemaRef;
    fn into_values(self) -> Vec<ScalarValue>;
}

/// The type of a field.
pub(super) trait ColumnValue: Default {
    fn scalar(value: Option<Self>) -> ScalarValue;
}

/// A `timestamptz` in microseconds since the Unix epoch, or NULL.
#[derive(Clone, Copy, Default)]
pub(super) struct TimestampValue(pub Option<i64>);

impl TimestampValue {
    /// 0 is NULL.
    pub fn of_millis(millis: u64) -> Self {
        TimestampValue((millis > 0).then_some(millis as i64 * 1000))
    }
}

impl<T: ColumnValue> ColumnValue for Option<T> {
    fn scalar(value: Option<Self>) -> ScalarValue {
        T::scalar(value.flatten())
    }
}

macro_rules! column_values {
    ($($rust:ty => $scalar:expr,)*) => {
        $(impl ColumnValue for $rust {
            fn scalar(value: Option<Self>) -> ScalarValue {
                $scalar(value)
            }
        })*
    };
}

column_values! {
    bool => ScalarValue::Boolean,
    i32 => ScalarValue::Int32,
    i64 => ScalarValue::Int64,
    u64 => |value: Option<u64>| ScalarValue::Int64(value.map(|value| value.try_into().unwrap_or(i64::MAX))),
    f64 => ScalarValue::Float64,
    String => ScalarValue::Utf8,
    Vec<u8> => ScalarValue::Binary,
    TimestampValue => |value: Option<Self>| ScalarValue::TimestampMicrosecond(value.and_then(|value| value.0), Some("UTC".into())),
}

/// Declares a struct for each table, and `NAMES`. Each column needs documentation.
macro_rules! system_tables {
    ($(
        $(#[$attribute:meta])+
        $table:ident: $row:ident { $($(#[doc = $doc:literal])+ $column:ident: $rust:ty,)+ }
    )*) => {
        /// All tables.
        pub(super) const NAMES: &[&str] = &[$(stringify!($table)),*];

        $(
            $(#[$attribute])+
            #[derive(Clone, Default)]
            pub(super) struct $row {
                $($(#[doc = $doc])+ pub $column: $rust,)+
            }

            impl super::row::SystemRow for $row {
                fn schema() -> arrow::datatypes::SchemaRef {
                    super::table::schema(&[$((stringify!($column), <$rust as super::row::ColumnValue>::scalar(None).data_type())),+])
                }

                fn into_values(self) -> Vec<datafusion::scalar::ScalarValue> {
                    vec![$(super::row::ColumnValue::scalar(Some(self.$column))),+]
                }
            }
        )*
    };
}
pub(super) use system_tables;

//! Validates the schemas of Arrow streams from clients, because the Arrow reader panics on invalid
//! types.

use arrow::error::ArrowError;
use arrow_ipc::{
    DateUnit, Endianness, Field, Int, IntervalUnit, Precision, Schema, TimeUnit, Type,
};

/// Rejects malformed fields and unsupported types.
pub(crate) fn check(schema: Schema<'_>) -> Result<(), ArrowError> {
    let fields = schema.fields().filter(|_| schema.endianness() == Endianness::Little);
    let is_good = fields.is_some_and(|fields| fields.iter().all(is_good));
    if is_good {
        Ok(())
    } else {
        Err(ArrowError::IpcError("a column's type does not exist, or is not supported".to_owned()))
    }
}

fn is_good(field: Field<'_>) -> bool {
    if field.dictionary().is_some_and(|d| !d.indexType().is_some_and(is_integer)) {
        return false;
    }
    let children = || field.children().into_iter().flatten();
    let units =
        [TimeUnit::SECOND, TimeUnit::MILLISECOND, TimeUnit::MICROSECOND, TimeUnit::NANOSECOND];
    match field.type_type() {
        Type::Null
        | Type::Bool
        | Type::Binary
        | Type::LargeBinary
        | Type::BinaryView
        | Type::Utf8
        | Type::LargeUtf8
        | Type::Utf8View => true,
        Type::Int => field.type_as_int().is_some_and(is_integer),
        Type::FloatingPoint => {
            let known = [Precision::HALF, Precision::SINGLE, Precision::DOUBLE];
            field.type_as_floating_point().is_some_and(|f| known.contains(&f.precision()))
        }
        Type::FixedSizeBinary => {
            field.type_as_fixed_size_binary().is_some_and(|f| f.byteWidth() >= 0)
        }
        Type::Date => field
            .type_as_date()
            .is_some_and(|d| [DateUnit::DAY, DateUnit::MILLISECOND].contains(&d.unit())),
        Type::Time => field.type_as_time().is_some_and(|t| {
            let short = [TimeUnit::SECOND, TimeUnit::MILLISECOND].contains(&t.unit());
            units.contains(&t.unit()) && t.bitWidth() == if short { 32 } else { 64 }
        }),
        Type::Timestamp => field.type_as_timestamp().is_some_and(|t| units.contains(&t.unit())),
        Type::Duration => field.type_as_duration().is_some_and(|d| units.contains(&d.unit())),
        Type::Interval => {
            let known =
                [IntervalUnit::YEAR_MONTH, IntervalUnit::DAY_TIME, IntervalUnit::MONTH_DAY_NANO];
            field.type_as_interval().is_some_and(|i| known.contains(&i.unit()))
        }
        Type::Decimal => field.type_as_decimal().is_some_and(|d| {
            let most = [(32, 9), (64, 18), (128, 38), (256, 76)]
                .into_iter()
                .find(|(width, _)| *width == d.bitWidth());
            most.is_some_and(|(_, most)| {
                (1..=most).contains(&d.precision()) && (-most..=most).contains(&d.scale())
            })
        }),
        Type::List | Type::LargeList => children().count() == 1 && children().all(is_good),
        Type::FixedSizeList => {
            children().count() == 1
                && children().all(is_good)
                && field.type_as_fixed_size_list().is_some_and(|l| l.listSize() >= 0)
        }
        Type::Map => {
            let is_pair = |entry: Field<'_>| {
                entry.type_type() == Type::Struct_
                    && entry.children().is_some_and(|both| both.len() == 2)
            };
            field.type_as_map().is_some()
                && children().count() == 1
                && children().all(|entry| is_pair(entry) && is_good(entry))
        }
        Type::Struct_ => children().all(is_good),
        _ => false,
    }
}

fn is_integer(int: Int<'_>) -> bool {
    matches!(int.bitWidth(), 8 | 16 | 32 | 64)
}

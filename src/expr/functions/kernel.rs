//! Vectorizes scalar functions: typed column readers and builders, and the macro that generates the
//! row loop.

use super::types::ArgType;
use arrow::array::*;
use arrow::datatypes::*;
use eddyline_types::json::Json;
use eddyline_types::numeric::Numeric;
use eddyline_types::timetz::{TIMETZ_BYTES, ZonedTime};
use eddyline_types::{Error, Result};
use std::borrow::Cow;
use std::convert::identity;
use std::sync::Arc;

/// Arguments of a call, all of the types that the signature names.
#[derive(Debug)]
pub struct KernelCall<'a> {
    /// One array per argument. A constant has length 1.
    pub args: Vec<ArrayRef>,
    /// Rows of the result.
    pub rows: usize,
    /// The result type.
    pub result: &'a DataType,
}

impl KernelCall<'_> {
    /// The row of an argument that belongs to a row of the result.
    pub fn at(&self, argument: usize, row: usize) -> usize {
        if self.args[argument].len() == 1 { 0 } else { row }
    }

    /// Whether an argument is NULL.
    pub fn is_null(&self, argument: usize, row: usize) -> bool {
        self.args[argument].is_null(self.at(argument, row))
    }
}

/// A SQL type that kernels read and write.
pub trait KernelType {
    /// The corresponding signature type.
    const TYPE: ArgType;
    /// Whether a value can have any size.
    const IS_VARIABLE: bool = false;
    /// A value.
    type Item<'a>;
    /// A column that values are read from.
    type Column<'a>;
    /// The builder of a result column.
    type Builder;
    /// Downcasts an array.
    fn column(array: &ArrayRef) -> Self::Column<'_>;
    /// The value of a row, which is not NULL.
    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a>;
    /// An empty column.
    fn builder(rows: usize) -> Self::Builder;
    /// Appends NULL.
    fn null(builder: &mut Self::Builder);
    /// The column.
    fn finish(builder: Self::Builder) -> ArrayRef;
}

/// A return value of a function body: a plain value, an `Option` or a `Result`.
pub trait Emit<K: KernelType> {
    /// Appends it.
    fn emit(self, out: &mut K::Builder) -> Result<()>;
}

impl<K: KernelType, T: Emit<K>> Emit<K> for Option<T> {
    fn emit(self, out: &mut K::Builder) -> Result<()> {
        match self {
            Some(value) => value.emit(out),
            None => {
                K::null(out);
                Ok(())
            }
        }
    }
}

impl<K: KernelType, T: Emit<K>> Emit<K> for Result<T, Error> {
    fn emit(self, out: &mut K::Builder) -> Result<()> {
        self?.emit(out)
    }
}

macro_rules! primitives {
    ($($kind:ident: $arrow:ty, $native:ty;)*) => {
        $(
            #[derive(Debug)]
            pub struct $kind;

            impl KernelType for $kind {
                const TYPE: ArgType = ArgType::$kind;
                type Item<'a> = $native;
                type Column<'a> = &'a [$native];
                type Builder = PrimitiveBuilder<$arrow>;

                fn column(array: &ArrayRef) -> &[$native] {
                    array.as_primitive::<$arrow>().values()
                }

                fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
                    column[row]
                }

                fn builder(rows: usize) -> Self::Builder {
                    PrimitiveBuilder::with_capacity(rows)
                }

                fn null(builder: &mut Self::Builder) {
                    builder.append_null();
                }

                fn finish(mut builder: Self::Builder) -> ArrayRef {
                    Arc::new(builder.finish().with_data_type(Self::TYPE.arrow()))
                }
            }

            impl Emit<$kind> for $native {
                fn emit(self, out: &mut PrimitiveBuilder<$arrow>) -> Result<()> {
                    out.append_value(self);
                    Ok(())
                }
            }
        )*
    };
}

primitives! {
    Int2: Int16Type, i16;
    Int4: Int32Type, i32;
    Int8: Int64Type, i64;
    Float4: Float32Type, f32;
    Float8: Float64Type, f64;
    LegacyNumeric: Decimal256Type, i256;
    Date: Date32Type, i32;
    Time: Time64MicrosecondType, i64;
    Timestamp: TimestampMicrosecondType, i64;
    Timestamptz: TimestampMicrosecondType, i64;
    Interval: IntervalMonthDayNanoType, IntervalMonthDayNano;
}

macro_rules! variable {
    ($($kind:ident: $array:ty, $builder:ty, |$a:ident, $row:ident| $get:expr => $item:ty, |$value:ident| $bytes:expr => $($given:ty),*;)*) => {
        $(
            #[derive(Debug)]
            pub struct $kind;

            impl KernelType for $kind {
                const TYPE: ArgType = ArgType::$kind;
                const IS_VARIABLE: bool = true;
                type Item<'a> = $item;
                type Column<'a> = &'a $array;
                type Builder = $builder;

                fn column(array: &ArrayRef) -> &$array {
                    array.as_any().downcast_ref().expect("arguments are cast to the signature's types")
                }

                fn get<'a>($a: &Self::Column<'a>, $row: usize) -> $item {
                    $get
                }

                fn builder(rows: usize) -> Self::Builder {
                    <$builder as VariableBuilder>::for_rows(rows)
                }

                fn null(builder: &mut Self::Builder) {
                    builder.append_null();
                }

                fn finish(mut builder: Self::Builder) -> ArrayRef {
                    Arc::new(builder.finish())
                }
            }

            $(impl Emit<$kind> for $given {
                fn emit(self, out: &mut $builder) -> Result<()> {
                    let $value = self;
                    out.append_value($bytes);
                    Ok(())
                }
            })*
        )*
    };
}

/// A builder of values of variable length.
trait VariableBuilder {
    fn for_rows(rows: usize) -> Self;
}

impl<T: arrow::datatypes::ByteArrayType> VariableBuilder for arrow::array::GenericByteBuilder<T> {
    fn for_rows(rows: usize) -> Self {
        Self::with_capacity(rows, rows * 8)
    }
}

impl VariableBuilder for StringViewBuilder {
    fn for_rows(rows: usize) -> Self {
        Self::with_capacity(rows)
    }
}

variable! {
    Text: StringArray, StringBuilder, |a, row| a.value(row) => &'a str, |value| value => &str, String, Cow<'_, str>;
    JsonText: StringViewArray, StringViewBuilder, |a, row| a.value(row) => &'a str, |value| value => &str, String;
    Bytea: BinaryArray, BinaryBuilder, |a, row| a.value(row) => &'a [u8], |value| value => &[u8], Vec<u8>, Cow<'_, [u8]>;
    Jsonb: LargeBinaryArray, LargeBinaryBuilder, |a, row| Json(a.value(row)) => Json<'a>, |value| &value[..] => Vec<u8>;
}

impl Emit<Jsonb> for Json<'_> {
    fn emit(self, out: &mut LargeBinaryBuilder) -> Result<()> {
        out.append_value(self.0);
        Ok(())
    }
}

/// BOOLEAN.
#[derive(Debug)]
pub struct Bool;

impl KernelType for Bool {
    const TYPE: ArgType = ArgType::Bool;
    type Item<'a> = bool;
    type Column<'a> = &'a BooleanArray;
    type Builder = BooleanBuilder;

    fn column(array: &ArrayRef) -> &BooleanArray {
        array.as_boolean()
    }

    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        column.value(row)
    }

    fn builder(rows: usize) -> BooleanBuilder {
        BooleanBuilder::with_capacity(rows)
    }

    fn null(builder: &mut BooleanBuilder) {
        builder.append_null();
    }

    fn finish(mut builder: BooleanBuilder) -> ArrayRef {
        Arc::new(builder.finish())
    }
}

impl Emit<Bool> for bool {
    fn emit(self, out: &mut BooleanBuilder) -> Result<()> {
        out.append_value(self);
        Ok(())
    }
}

macro_rules! fixed_size {
    ($($kind:ident: $bytes:expr, $decode:expr => $item:ty, $encode:expr => $given:ty;)*) => {
        $(
            #[derive(Debug)]
            pub struct $kind;

            impl KernelType for $kind {
                const TYPE: ArgType = ArgType::$kind;
                type Item<'a> = $item;
                type Column<'a> = &'a FixedSizeBinaryArray;
                type Builder = FixedSizeBinaryBuilder;

                fn column(array: &ArrayRef) -> &FixedSizeBinaryArray {
                    array.as_fixed_size_binary()
                }

                fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
                    $decode(column.value(row))
                }

                fn builder(rows: usize) -> FixedSizeBinaryBuilder {
                    FixedSizeBinaryBuilder::with_capacity(rows, $bytes)
                }

                fn null(builder: &mut FixedSizeBinaryBuilder) {
                    builder.append_null();
                }

                fn finish(mut builder: FixedSizeBinaryBuilder) -> ArrayRef {
                    Arc::new(builder.finish())
                }
            }

            impl Emit<$kind> for $given {
                fn emit(self, out: &mut FixedSizeBinaryBuilder) -> Result<()> {
                    Ok(out.append_value($encode(self))?)
                }
            }
        )*
    };
}

fixed_size! {
    Uuid: 16, identity => &'a [u8], identity => [u8; 16];
    TimeTz: TIMETZ_BYTES, ZonedTime::decode => ZonedTime, ZonedTime::encode => ZonedTime;
}

/// `numeric`.
#[derive(Debug)]
pub struct NumericKind;

impl KernelType for NumericKind {
    const TYPE: ArgType = ArgType::Numeric;
    const IS_VARIABLE: bool = true;
    type Item<'a> = Numeric;
    type Column<'a> = &'a BinaryViewArray;
    type Builder = BinaryViewBuilder;

    fn column(array: &ArrayRef) -> &BinaryViewArray {
        array.as_binary_view()
    }

    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        Numeric::at(column, row)
    }

    fn builder(rows: usize) -> Self::Builder {
        BinaryViewBuilder::with_capacity(rows)
    }

    fn null(builder: &mut Self::Builder) {
        builder.append_null();
    }

    fn finish(mut builder: Self::Builder) -> ArrayRef {
        Arc::new(builder.finish())
    }
}

impl Emit<NumericKind> for Numeric {
    fn emit(self, out: &mut BinaryViewBuilder) -> Result<()> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        out.append_value(bytes);
        Ok(())
    }
}

macro_rules! lists {
    ($($kind:ident of $element:ident: $item:ty;)*) => {
        $(
            /// An array of such values.
            #[derive(Debug)]
            pub struct $kind;

            impl KernelType for $kind {
                const TYPE: ArgType = ArgType::List(&ArgType::$element);
                const IS_VARIABLE: bool = true;
                type Item<'a> = ArrayRef;
                type Column<'a> = &'a ListArray;
                type Builder = ListBuilder<<$element as KernelType>::Builder>;

                fn column(array: &ArrayRef) -> &ListArray {
                    array.as_list()
                }

                fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
                    column.value(row)
                }

                fn builder(rows: usize) -> Self::Builder {
                    ListBuilder::new(<$element as KernelType>::builder(rows))
                }

                fn null(builder: &mut Self::Builder) {
                    builder.append_null();
                }

                fn finish(mut builder: Self::Builder) -> ArrayRef {
                    Arc::new(builder.finish())
                }
            }

            impl Emit<$kind> for Vec<$item> {
                fn emit(self, out: &mut <$kind as KernelType>::Builder) -> Result<()> {
                    for value in self {
                        Emit::<$element>::emit(value, out.values())?;
                    }
                    out.append(true);
                    Ok(())
                }
            }
        )*
    };
}

lists! {
    TextList of Text: Option<String>;
    JsonTextList of JsonText: &str;
    Int4List of Int4: i32;
    Float4List of Float4: f32;
    JsonbList of Jsonb: Json<'_>;
}

/// Signatures with bodies over values: `"left"(text: Text, count: Int4) -> Text { ... }`. A NULL
/// among the arguments gives NULL.
macro_rules! functions {
    ($($name:literal($($arg:ident: $kind:ident),*) -> $out:ident $body:block)*) => {
        vec![$(
            $crate::functions::Overload {
                name: $name,
                args: &[$(<$kind as $crate::functions::kernel::KernelType>::TYPE),*],
                variadic: false,
                returns: $crate::functions::ResultType::Type(<$out as $crate::functions::kernel::KernelType>::TYPE),
                kernel: |call| {
                    #[allow(unused_imports)]
                    use $crate::functions::kernel::{Emit, KernelType};
                    let rows = call.rows;
                    #[allow(unused_mut)]
                    let mut arguments = call.args.iter();
                    $(let $arg = {
                        let array = arguments.next().expect("as many arguments as the signature has");
                        (<$kind as KernelType>::column(array), array, array.len() == 1)
                    };)*
                    let _ = arguments;
                    let mut out = <$out as KernelType>::builder(rows);
                    for _row in 0..rows {
                        if false $(|| $arg.1.is_null(if $arg.2 { 0 } else { _row }))* {
                            <$out as KernelType>::null(&mut out);
                            continue;
                        }
                        $(let $arg = <$kind as KernelType>::get(&$arg.0, if $arg.2 { 0 } else { _row });)*
                        let body = || -> eddyline_types::Result<_> { Ok($body) };
                        Emit::<$out>::emit(body(), &mut out)?;
                        if <$out as KernelType>::IS_VARIABLE {
                            $crate::memory::check()?;
                        } else {
                            $crate::interrupt::check()?;
                        }
                    }
                    Ok(<$out as KernelType>::finish(out))
                },
            }
        ),*]
    };
}

pub(crate) use functions;

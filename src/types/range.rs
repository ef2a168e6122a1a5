//! The built-in range types. A range is a struct whose fields sort in PostgreSQL's order of ranges.
//!
//! Values are normalized: an empty range has no bounds, a missing bound is exclusive, and a
//! discrete range has the form `[a,b)`.

use crate::key::{KeyCodec, KeyField};
use crate::sql_types::{NUMERIC, sql_name};
use crate::value_parse::parse_column;
use crate::value_text::{TextColumn, quote};
use crate::{Error, Result, SqlState};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Int16Array, Int64Array, StructArray,
};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Field, Fields, Int16Type, Int64Type};
use std::sync::Arc;

/// The first field marks the type.
const FIELD_NAMES: [&str; 5] = ["\u{1}range", "lower", "excludes_lower", "upper", "includes_upper"];
/// The values of the first field.
const EMPTY: i16 = 0;
const UNBOUNDED: i16 = 1;
const BOUNDED: i16 = 2;

/// A range without the values of its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeShape {
    Empty,
    /// Whether the lower and the upper bound are inclusive.
    Bounds([bool; 2]),
}

fn fields(element: &DataType) -> Fields {
    let types = [&DataType::Int16, element, &DataType::Boolean, element, &DataType::Boolean];
    FIELD_NAMES
        .into_iter()
        .zip(types)
        .map(|(name, of)| Field::new(name, of.clone(), true))
        .collect()
}

/// The range type over an element type, if there is one.
pub fn of(element: &DataType) -> Option<DataType> {
    matches!(
        *element,
        DataType::Int32 | DataType::Int64 | NUMERIC | DataType::Date32 | DataType::Timestamp(..)
    )
    .then(|| DataType::Struct(fields(element)))
}

/// The element type of a range type.
pub fn element(range: &DataType) -> Option<&DataType> {
    let DataType::Struct(own) = range else { return None };
    let element = own.get(1).filter(|_| own[0].name() == FIELD_NAMES[0])?.data_type();
    of(element)?.equals_datatype(range).then_some(element)
}

pub fn is_range(of: &DataType) -> bool {
    element(of).is_some()
}

/// The lower and the upper bounds, which are NULL where there is none.
pub fn bounds(ranges: &StructArray) -> [&ArrayRef; 2] {
    [ranges.column(1), ranges.column(3)]
}

/// `None` for NULL.
pub fn shape(ranges: &StructArray, row: usize) -> Option<RangeShape> {
    let flag = |at: usize| ranges.column(at).as_boolean().value(row);
    let is_empty = ranges.column(0).as_primitive::<Int16Type>().value(row) == EMPTY;
    ranges
        .is_valid(row)
        .then(|| if is_empty { RangeShape::Empty } else { RangeShape::Bounds([!flag(2), flag(4)]) })
}

/// The first byte of PostgreSQL's binary form. From its lowest bit: empty, each bound inclusive,
/// each bound missing.
pub fn wire_flags(ranges: &StructArray, row: usize) -> u8 {
    let Some(RangeShape::Bounds(includes)) = shape(ranges, row) else { return 1 };
    includes
        .into_iter()
        .chain(bounds(ranges).map(|bounds| bounds.is_null(row)))
        .zip(1..)
        .map(|(flag, bit)| u8::from(flag) << bit)
        .sum()
}

/// The shape, and whether each bound follows.
pub fn from_wire_flags(flags: u8) -> (RangeShape, [bool; 2]) {
    let has = |bit: u8| flags >> bit & 1 == 1;
    if has(0) {
        (RangeShape::Empty, [false; 2])
    } else {
        (RangeShape::Bounds([has(1), has(2)]), [!has(3), !has(4)])
    }
}

/// Bytes that order as the elements do.
pub fn element_keys(values: &ArrayRef) -> Result<BinaryArray> {
    KeyCodec::new(vec![KeyField::canonical(values.data_type().clone())])?
        .encode(std::slice::from_ref(values), values.len())
}

/// Ranges from their bounds, in their normal form.
pub fn column(mut bounds: [ArrayRef; 2], mut shapes: Vec<Option<RangeShape>>) -> Result<ArrayRef> {
    check_bounds(&bounds, &mut shapes)?;
    if bounds[0].data_type().is_integer() || *bounds[0].data_type() == DataType::Date32 {
        bounds = [half_open(&bounds[0], 0, &mut shapes)?, half_open(&bounds[1], 1, &mut shapes)?];
        check_bounds(&bounds, &mut shapes)?;
    }
    let flags = |test: &dyn Fn(RangeShape) -> bool| {
        shapes.iter().map(|shape| shape.map(test)).collect::<BooleanArray>()
    };
    let has_none = BooleanArray::from(Vec::from_iter(
        shapes.iter().map(|shape| !matches!(shape, Some(RangeShape::Bounds(_)))),
    ));
    let start = |(row, shape): (usize, &Option<RangeShape>)| match (*shape)? {
        RangeShape::Empty => Some(EMPTY),
        RangeShape::Bounds(_) => Some(if bounds[0].is_null(row) { UNBOUNDED } else { BOUNDED }),
    };
    let columns: Vec<ArrayRef> = vec![
        Arc::new(shapes.iter().enumerate().map(start).collect::<Int16Array>()),
        nullif(&bounds[0], &has_none)?,
        Arc::new(flags(&|shape| !matches!(shape, RangeShape::Bounds([true, _])))),
        nullif(&bounds[1], &has_none)?,
        Arc::new(flags(&|shape| matches!(shape, RangeShape::Bounds([_, true])))),
    ];
    let nulls = columns[0].nulls().cloned();
    Ok(Arc::new(StructArray::try_new(fields(bounds[0].data_type()), columns, nulls)?))
}

/// Rejects reversed bounds, finds the empty ranges, and makes missing bounds exclusive.
fn check_bounds(bounds: &[ArrayRef; 2], shapes: &mut [Option<RangeShape>]) -> Result<()> {
    let (lower, upper) = (element_keys(&bounds[0])?, element_keys(&bounds[1])?);
    for (row, shape) in shapes.iter_mut().enumerate() {
        let Some(RangeShape::Bounds(includes)) = shape else { continue };
        if bounds.iter().any(|bound| bound.is_null(row)) {
            *includes = [0, 1].map(|side| includes[side] && bounds[side].is_valid(row));
        } else if lower.value(row) > upper.value(row) {
            return Err(Error::user(
                SqlState::DATA_EXCEPTION,
                "range lower bound must be less than or equal to range upper bound",
            ));
        } else if lower.value(row) == upper.value(row) && includes.contains(&false) {
            *shape = Some(RangeShape::Empty);
        }
    }
    Ok(())
}

/// Moves exclusive lower bounds, or inclusive upper ones, to the next value.
fn half_open(
    bounds: &ArrayRef,
    side: usize,
    shapes: &mut [Option<RangeShape>],
) -> Result<ArrayRef> {
    let of = bounds.data_type();
    let largest = if *of == DataType::Int64 { i64::MAX } else { i32::MAX.into() };
    let is_infinite = |value: i64| *of == DataType::Date32 && value.abs() >= largest;
    let step = |(value, shape): (Option<i64>, &mut Option<RangeShape>)| match (value, shape) {
        (Some(value), Some(RangeShape::Bounds(includes)))
            if includes[side] == (side == 1) && !is_infinite(value) =>
        {
            includes[side] = side == 0;
            (value < largest).then(|| Some(value + 1)).ok_or_else(|| {
                Error::user(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    format!("{} out of range", sql_name(of)),
                )
            })
        }
        _ => Ok(value),
    };
    let moved = cast(bounds, &DataType::Int64)?
        .as_primitive::<Int64Type>()
        .iter()
        .zip(shapes)
        .map(step)
        .collect::<Result<Int64Array>>()?;
    Ok(cast(&moved, of)?)
}

pub(crate) fn write(ranges: &StructArray, texts: &[TextColumn<'_>], row: usize, out: &mut Vec<u8>) {
    let Some(RangeShape::Bounds(includes)) = shape(ranges, row) else {
        return out.extend_from_slice(b"empty");
    };
    for (side, before) in [if includes[0] { b'[' } else { b'(' }, b','].into_iter().enumerate() {
        out.push(before);
        let start = out.len();
        if bounds(ranges)[side].is_valid(row) {
            texts[side].write(row, out);
        }
        if out[start..].contains(&b' ') {
            quote(out, start, b'"');
        }
    }
    out.push(if includes[1] { b']' } else { b')' });
}

/// The shape and the texts of the bounds.
fn split(text: &str) -> Option<(RangeShape, [Option<String>; 2])> {
    if text.eq_ignore_ascii_case("empty") {
        return Some((RangeShape::Empty, [None, None]));
    }
    let mut chars = text.strip_prefix(['[', '('])?.strip_suffix([']', ')'])?.chars();
    let (mut bounds, mut side, mut is_quoted) = ([None::<String>, None], 0, false);
    while let Some(next) = chars.next() {
        match next {
            ',' if !is_quoted && side == 0 => side = 1,
            ',' | ')' | ']' if !is_quoted => return None,
            '"' => {
                is_quoted = !is_quoted;
                bounds[side].get_or_insert_default();
            }
            _ => bounds[side].get_or_insert_default().push(if next == '\\' {
                chars.next()?
            } else {
                next
            }),
        }
    }
    (side == 1 && !is_quoted)
        .then_some((RangeShape::Bounds([text.starts_with('['), text.ends_with(']')]), bounds))
}

pub(crate) fn parse(element: &DataType, texts: &[Option<&str>]) -> Result<ArrayRef> {
    let parts = |text: &str| {
        split(text.trim()).ok_or_else(|| {
            Error::user(SqlState::INVALID_TEXT, format!("malformed range literal: \"{text}\""))
        })
    };
    let rows = texts.iter().map(|text| text.map(parts).transpose()).collect::<Result<Vec<_>>>()?;
    let bounds = |side: usize| {
        parse_column(
            element,
            &Vec::from_iter(rows.iter().map(|row| row.as_ref()?.1[side].as_deref())),
        )
    };
    column([bounds(0)?, bounds(1)?], rows.iter().map(|row| Some(row.as_ref()?.0)).collect())
}

//! Functions and operators of ranges.
//!
//! A bound is a cut just below or just above a value, so inclusive and exclusive bounds compare in
//! one order.

use super::kernel::KernelCall;
use super::types::ArgType::{self, AnyElement, AnyRange};
use super::{Overload, ResultType};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, UInt32Array};
use arrow::compute::{concat, is_null, nullif, take};
use eddyline_types::range::{self, RangeShape};
use eddyline_types::{Error, Result, SqlState};
use std::cmp::{max_by_key, min_by_key};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cut<'a> {
    BelowAll,
    At { key: &'a [u8], is_above: bool },
    AboveAll,
}

#[derive(Clone, Copy)]
struct RangeEnd<'a> {
    cut: Cut<'a>,
    /// The position of its value in [`RangeArguments::values`].
    value: u32,
}

/// `None` is the empty range.
type RangeEnds<'a> = Option<[RangeEnd<'a>; 2]>;

/// The arguments of a call as ranges. An element is the range of only itself.
struct RangeArguments<'c> {
    call: &'c KernelCall<'c>,
    /// The lower and then the upper bounds of each argument.
    values: ArrayRef,
    keys: BinaryArray,
}

impl<'c> RangeArguments<'c> {
    fn new(call: &'c KernelCall<'c>) -> Result<Self> {
        let bounds =
            call.args.iter().flat_map(|arg| arg.as_struct_opt().map_or([arg, arg], range::bounds));
        let values = concat(&Vec::from_iter(bounds.map(AsRef::as_ref)))?;
        Ok(RangeArguments { call, keys: range::element_keys(&values)?, values })
    }

    /// `None` for NULL.
    fn get(&self, argument: usize, row: usize) -> Option<RangeEnds<'_>> {
        let (arg, row) = (&self.call.args[argument], self.call.at(argument, row));
        let point = arg.is_valid(row).then_some(RangeShape::Bounds([true; 2]));
        let RangeShape::Bounds(includes) =
            arg.as_struct_opt().map_or(point, |ranges| range::shape(ranges, row))?
        else {
            return Some(None);
        };
        Some(Some([0, 1].map(|side| {
            let at = 2 * argument * self.call.args[0].len() + side * arg.len() + row;
            let cut = Cut::At { key: self.keys.value(at), is_above: includes[side] == (side == 1) };
            RangeEnd {
                cut: if self.values.is_valid(at) {
                    cut
                } else {
                    [Cut::BelowAll, Cut::AboveAll][side]
                },
                value: at as u32,
            }
        })))
    }

    /// The first and the last argument of each row.
    fn pairs(&self) -> impl Iterator<Item = Option<(RangeEnds<'_>, RangeEnds<'_>)>> {
        (0..self.call.rows).map(|row| self.get(0, row).zip(self.get(self.call.args.len() - 1, row)))
    }
}

fn test(
    call: &KernelCall<'_>,
    holds: &dyn for<'a> Fn(RangeEnds<'a>, RangeEnds<'a>) -> bool,
) -> Result<ArrayRef> {
    Ok(Arc::new(
        RangeArguments::new(call)?
            .pairs()
            .map(|pair| pair.map(|(a, b)| holds(a, b)))
            .collect::<BooleanArray>(),
    ))
}

/// A test that is false for an empty range.
fn test_cuts(
    call: &KernelCall<'_>,
    holds: for<'a> fn([Cut<'a>; 2], [Cut<'a>; 2]) -> bool,
) -> Result<ArrayRef> {
    test(call, &|a, b| {
        a.zip(b).is_some_and(|(a, b)| holds(a.map(|end| end.cut), b.map(|end| end.cut)))
    })
}

fn contains<'a>(outer: RangeEnds<'a>, inner: RangeEnds<'a>) -> bool {
    inner.is_none_or(|inner| {
        outer.is_some_and(|outer| outer[0].cut <= inner[0].cut && inner[1].cut <= outer[1].cut)
    })
}

fn combine(
    call: &KernelCall<'_>,
    compute: for<'a> fn(RangeEnds<'a>, RangeEnds<'a>) -> Result<RangeEnds<'a>>,
) -> Result<ArrayRef> {
    let arguments = RangeArguments::new(call)?;
    let results = arguments
        .pairs()
        .map(|pair| pair.map(|(a, b)| compute(a, b)).transpose())
        .collect::<Result<Vec<_>>>()?;
    let bounds = |side: usize| {
        take(
            &arguments.values,
            &results.iter().map(|ends| Some((*ends)??[side].value)).collect::<UInt32Array>(),
            None,
        )
    };
    let is_above = |end: RangeEnd<'_>| matches!(end.cut, Cut::At { is_above: true, .. });
    let shape = |ends: RangeEnds<'_>| {
        ends.map_or(RangeShape::Empty, |[lower, upper]| {
            RangeShape::Bounds([!is_above(lower), is_above(upper)])
        })
    };
    range::column([bounds(0)?, bounds(1)?], results.iter().map(|ends| ends.map(shape)).collect())
}

fn non_empty(ends: [RangeEnd<'_>; 2]) -> RangeEnds<'_> {
    (ends[0].cut < ends[1].cut).then_some(ends)
}

fn intersection<'a>(a: RangeEnds<'a>, b: RangeEnds<'a>) -> RangeEnds<'a> {
    non_empty([max_by_key(b?[0], a?[0], |end| end.cut), min_by_key(a?[1], b?[1], |end| end.cut)])
}

fn hull<'a>(a: RangeEnds<'a>, b: RangeEnds<'a>) -> RangeEnds<'a> {
    a.zip(b)
        .map(|(a, b)| {
            [min_by_key(b[0], a[0], |end| end.cut), max_by_key(a[1], b[1], |end| end.cut)]
        })
        .or(a)
        .or(b)
}

fn not_contiguous(operation: &str) -> Error {
    Error::user(
        SqlState::DATA_EXCEPTION,
        format!("result of range {operation} would not be contiguous"),
    )
}

fn union<'a>(a: RangeEnds<'a>, b: RangeEnds<'a>) -> Result<RangeEnds<'a>> {
    if a.zip(b).is_some_and(|(a, b)| a[1].cut < b[0].cut || b[1].cut < a[0].cut) {
        Err(not_contiguous("union"))
    } else {
        Ok(hull(a, b))
    }
}

fn difference<'a>(a: RangeEnds<'a>, b: RangeEnds<'a>) -> Result<RangeEnds<'a>> {
    let Some((whole, removed)) = a.zip(intersection(a, b)) else { return Ok(a) };
    match (non_empty([whole[0], removed[0]]), non_empty([removed[1], whole[1]])) {
        (Some(_), Some(_)) => Err(not_contiguous("difference")),
        (below, above) => Ok(below.or(above)),
    }
}

fn bound(call: &KernelCall<'_>, side: usize) -> Result<ArrayRef> {
    Ok(nullif(range::bounds(call.args[0].as_struct())[side], &is_null(&call.args[0])?)?)
}

fn construct(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let shape = |row: usize| match call
        .args
        .get(2)
        .map_or("[)", |flags| flags.as_string::<i32>().value(call.at(2, row)))
        .as_bytes()
    {
        _ if call.args.len() > 2 && call.is_null(2, row) => Err(Error::user(
            SqlState::DATA_EXCEPTION,
            "range constructor flags argument must not be null",
        )),
        [lower @ (b'[' | b'('), upper @ (b']' | b')')] => {
            Ok(Some(RangeShape::Bounds([*lower == b'[', *upper == b']'])))
        }
        _ => Err(Error::user(SqlState::SYNTAX_ERROR, "invalid range bound flags")
            .with_hint("Use '[]', '[)', '(]' or '()'.")),
    };
    let bounds = [super::containers::column(call, 0)?, super::containers::column(call, 1)?];
    range::column(bounds, (0..call.rows).map(shape).collect::<Result<_>>()?)
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{Date, Int4, Int8, Numeric, Text, Timestamp, Timestamptz};
    const ONE: &[ArgType] = &[AnyRange];
    const TWO: &[ArgType] = &[AnyRange, AnyRange];
    let new =
        |name, args, returns, kernel| Overload { name, args, variadic: false, returns, kernel };
    let predicate = |name, args, kernel| new(name, args, ResultType::Type(ArgType::Bool), kernel);
    let mut all = vec![
        predicate("@>", TWO, |call| test(call, &contains)),
        predicate("@>", &[AnyRange, AnyElement], |call| test(call, &contains)),
        predicate("<@", TWO, |call| test(call, &|a, b| contains(b, a))),
        predicate("<@", &[AnyElement, AnyRange], |call| test(call, &|a, b| contains(b, a))),
        predicate("&&", TWO, |call| test(call, &|a, b| intersection(a, b).is_some())),
        predicate("<<", TWO, |call| test_cuts(call, |a, b| a[1] <= b[0])),
        predicate(">>", TWO, |call| test_cuts(call, |a, b| a[0] >= b[1])),
        predicate("&<", TWO, |call| test_cuts(call, |a, b| a[1] <= b[1])),
        predicate("&>", TWO, |call| test_cuts(call, |a, b| a[0] >= b[0])),
        predicate("-|-", TWO, |call| test_cuts(call, |a, b| a[1] == b[0] || b[1] == a[0])),
        predicate("isempty", ONE, |call| test(call, &|a, _| a.is_none())),
        predicate("lower_inc", ONE, |call| {
            test_cuts(call, |a, _| matches!(a[0], Cut::At { is_above: false, .. }))
        }),
        predicate("upper_inc", ONE, |call| {
            test_cuts(call, |a, _| matches!(a[1], Cut::At { is_above: true, .. }))
        }),
        predicate("lower_inf", ONE, |call| test_cuts(call, |a, _| a[0] == Cut::BelowAll)),
        predicate("upper_inf", ONE, |call| test_cuts(call, |a, _| a[1] == Cut::AboveAll)),
        new("lower", ONE, ResultType::Element, |call| bound(call, 0)),
        new("upper", ONE, ResultType::Element, |call| bound(call, 1)),
        new("+", TWO, ResultType::Like, |call| combine(call, union)),
        new("-", TWO, ResultType::Like, |call| combine(call, difference)),
        new("*", TWO, ResultType::Like, |call| combine(call, |a, b| Ok(intersection(a, b)))),
        new("range_merge", TWO, ResultType::Like, |call| combine(call, |a, b| Ok(hull(a, b)))),
    ];
    let constructors: [(&str, &[ArgType]); 6] = [
        ("int4range", &[Int4, Int4, Text]),
        ("int8range", &[Int8, Int8, Text]),
        ("numrange", &[Numeric, Numeric, Text]),
        ("daterange", &[Date, Date, Text]),
        ("tsrange", &[Timestamp, Timestamp, Text]),
        ("tstzrange", &[Timestamptz, Timestamptz, Text]),
    ];
    all.extend(constructors.into_iter().flat_map(|(name, args)| {
        [&args[..2], args].map(|args| new(name, args, ResultType::Range, construct))
    }));
    all
}

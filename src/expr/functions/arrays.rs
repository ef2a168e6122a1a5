//! Functions of arrays (Postgres' chapter 9.19). Elements are equal as in `IS NOT DISTINCT FROM`,
//! but for `@>`, `<@` and `&&`, where NULL equals nothing.

use super::kernel::KernelCall;
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::interrupt;
use crate::memory;
use crate::ordering::comparable;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, DynComparator, Int32Array, ListArray, StringArray,
    StructArray, make_comparator, new_empty_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, interleave};
use arrow::datatypes::{DataType, Field, Int32Type};
use eddyline_types::{Error, Result, SqlState};
use std::ops::Range;
use std::sync::Arc;

/// The range of a list's elements in the child array; `None` for NULL.
pub(super) fn range(call: &KernelCall<'_>, argument: usize, row: usize) -> Option<Range<usize>> {
    let lists = call.args[argument].as_list::<i32>();
    let at = call.at(argument, row);
    lists
        .is_valid(at)
        .then(|| lists.value_offsets()[at] as usize..lists.value_offsets()[at + 1] as usize)
}

pub(super) fn elements(call: &KernelCall<'_>, argument: usize) -> ArrayRef {
    call.args[argument].as_list::<i32>().values().clone()
}

fn comparator(left: &ArrayRef, right: &ArrayRef) -> Result<DynComparator> {
    let (left, right) =
        (eddyline_types::key::canonical(left)?, eddyline_types::key::canonical(right)?);
    Ok(make_comparator(left.as_ref(), right.as_ref(), SortOptions::default())?)
}

/// Builds lists by gathering elements from other arrays.
pub(super) struct ListGatherer {
    sources: Vec<ArrayRef>,
    picked: Vec<(usize, usize)>,
    ends: Vec<usize>,
    valid: Vec<bool>,
    /// The size of the picked elements.
    bytes: usize,
    /// The memory allowance is exceeded, so no more elements are gathered.
    is_too_large: bool,
}

impl ListGatherer {
    pub(super) fn new(sources: Vec<ArrayRef>) -> Self {
        ListGatherer {
            sources,
            picked: Vec::new(),
            ends: Vec::new(),
            valid: Vec::new(),
            bytes: 0,
            is_too_large: false,
        }
    }

    pub(super) fn take(&mut self, source: usize, elements: Range<usize>) {
        if self
            .has_room(elements.len(), memory::value_bytes(&self.sources[source], elements.clone()))
        {
            self.picked.extend(elements.map(|at| (source, at)));
        }
    }

    /// Counts elements that are about to be picked.
    fn has_room(&mut self, count: usize, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.is_too_large |=
            memory::reserve(self.bytes.saturating_add(count * size_of::<(usize, usize)>()))
                .is_err();
        !self.is_too_large
    }

    pub(super) fn end(&mut self, is_valid: bool) {
        self.ends.push(self.picked.len());
        self.valid.push(is_valid);
    }

    pub(super) fn finish(self) -> Result<ArrayRef> {
        if self.is_too_large {
            return Err(memory::exceeded());
        }
        let sources: Vec<&dyn Array> = self.sources.iter().map(AsRef::as_ref).collect();
        let values = if self.picked.is_empty() {
            new_empty_array(sources[0].data_type())
        } else {
            interleave(&sources, &self.picked)?
        };
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        let offsets = OffsetBuffer::from_lengths(
            self.ends.iter().zip(starts).map(|(end, start)| end - start),
        );
        let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
        Ok(Arc::new(ListArray::try_new(field, offsets, values, Some(self.valid.into()))?))
    }
}

/// Appends or prepends an element. The array may be NULL.
fn add(call: &KernelCall<'_>, list: usize, element: usize) -> Result<ArrayRef> {
    let mut out = ListGatherer::new(vec![elements(call, list), call.args[element].clone()]);
    for row in 0..call.rows {
        let at = call.at(element, row);
        if element < list {
            out.take(1, at..at + 1);
        }
        out.take(0, range(call, list, row).unwrap_or(0..0));
        if element > list {
            out.take(1, at..at + 1);
        }
        out.end(true);
    }
    out.finish()
}

fn concat(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let mut out = ListGatherer::new(vec![elements(call, 0), elements(call, 1)]);
    for row in 0..call.rows {
        let (left, right) = (range(call, 0, row), range(call, 1, row));
        let is_valid = left.is_some() || right.is_some();
        out.take(0, left.unwrap_or(0..0));
        out.take(1, right.unwrap_or(0..0));
        out.end(is_valid);
    }
    out.finish()
}

/// Lengths by dimension; nothing for an array without elements.
fn dimensions(list: &ArrayRef) -> Vec<usize> {
    let mut found = vec![list.len()];
    if let (DataType::List(_), false) = (list.data_type(), list.is_empty()) {
        found.extend(dimensions(&list.as_list::<i32>().value(0)));
    }
    if found.contains(&0) { Vec::new() } else { found }
}

fn numbers(
    call: &KernelCall<'_>,
    value: impl Fn(usize, &[usize]) -> Option<i32>,
) -> Result<ArrayRef> {
    let lists = call.args[0].as_list::<i32>();
    let each = |row: usize| {
        let is_null = (0..call.args.len()).any(|i| call.is_null(i, row));
        if is_null { None } else { value(row, &dimensions(&lists.value(call.at(0, row)))) }
    };
    Ok(Arc::new((0..call.rows).map(each).collect::<Int32Array>()))
}

pub(super) fn number(call: &KernelCall<'_>, argument: usize, row: usize) -> i32 {
    call.args[argument].as_primitive::<Int32Type>().value(call.at(argument, row))
}

fn dimension(call: &KernelCall<'_>, of: impl Fn(usize) -> usize) -> Result<ArrayRef> {
    numbers(call, |row, lengths| {
        let wanted = usize::try_from(number(call, 1, row)).ok()?.checked_sub(1)?;
        lengths.get(wanted).map(|length| of(*length) as i32)
    })
}

/// Positions, counted from 1, of an element.
fn positions(
    call: &KernelCall<'_>,
    row: usize,
    same: &DynComparator,
) -> Option<impl Iterator<Item = i32>> {
    let list = range(call, 0, row)?;
    let element = call.at(1, row);
    let start = list.start;
    Some(list.filter(move |at| same(*at, element).is_eq()).map(move |at| (at - start) as i32 + 1))
}

fn position(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let same = comparator(&elements(call, 0), &call.args[1])?;
    let first = |row: usize| -> Result<Option<i32>> {
        let Some(list) = range(call, 0, row) else { return Ok(None) };
        if call.is_null(1, row)
            && positions(call, row, &same).is_some_and(|mut all| all.next().is_none())
        {
            return Ok(None);
        }
        if call.args.len() > 2 && call.is_null(2, row) && !list.is_empty() {
            return Err(Error::user(
                SqlState::NULL_NOT_ALLOWED,
                "initial position must not be null",
            ));
        }
        let from = if call.args.len() > 2 && !list.is_empty() { number(call, 2, row) } else { 1 };
        Ok(positions(call, row, &same).and_then(|mut all| all.find(|at| *at >= from)))
    };
    Ok(Arc::new((0..call.rows).map(first).collect::<Result<Int32Array>>()?))
}

fn all_positions(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let same = comparator(&elements(call, 0), &call.args[1])?;
    let lists = (0..call.rows)
        .map(|row| positions(call, row, &same).map(|all| all.map(Some).collect::<Vec<_>>()));
    Ok(Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)))
}

fn replace(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let same = comparator(&elements(call, 0), &call.args[1])?;
    // Without a new value the old one is left out.
    let new = call.args.get(2);
    let mut out =
        ListGatherer::new(std::iter::once(elements(call, 0)).chain(new.cloned()).collect());
    for row in 0..call.rows {
        let list = range(call, 0, row);
        let is_valid = list.is_some();
        for at in list.unwrap_or(0..0) {
            match (same(at, call.at(1, row)).is_eq(), new) {
                (false, _) => out.take(0, at..at + 1),
                (true, Some(_)) => out.take(1, call.at(2, row)..call.at(2, row) + 1),
                (true, None) => {}
            }
        }
        out.end(is_valid);
    }
    out.finish()
}

fn trim(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let mut out = ListGatherer::new(vec![elements(call, 0)]);
    for row in 0..call.rows {
        let list = range(call, 0, row).filter(|_| !call.is_null(1, row));
        let is_valid = list.is_some();
        if let Some(list) = list {
            let count = usize::try_from(number(call, 1, row))
                .ok()
                .filter(|n| *n <= list.len())
                .ok_or_else(|| {
                    Error::user(
                        SqlState("2202E"),
                        format!("number of elements to trim must be between 0 and {}", list.len()),
                    )
                })?;
            out.take(0, list.start..list.end - count);
        }
        out.end(is_valid);
    }
    out.finish()
}

fn fill(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let mut picked: Vec<u32> = Vec::new();
    let mut counts = Vec::with_capacity(call.rows);
    let mut bytes = 0;
    let lengths = elements(call, 1);
    for row in 0..call.rows {
        let dimensions = range(call, 1, row).ok_or_else(|| {
            Error::user(
                SqlState::NULL_NOT_ALLOWED,
                "dimension array or low bound array cannot be null",
            )
        })?;
        if dimensions.len() > 1 {
            return Err(Error::unsupported(
                "array_fill() of more than one dimension is not supported",
            ));
        }
        let count =
            dimensions.map(|at| lengths.as_primitive::<Int32Type>().value(at)).next().unwrap_or(0);
        if !(0..=16_000_000).contains(&count) {
            return Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "array size exceeds the maximum allowed",
            ));
        }
        let at = call.at(0, row);
        let count = count as usize;
        bytes += count * memory::value_bytes(&call.args[0], at..at + 1);
        memory::reserve(bytes + count * size_of::<u32>())?;
        picked.resize(picked.len() + count, at as u32);
        counts.push(Some(count));
    }
    super::containers::lists(
        arrow::compute::take(&call.args[0], &arrow::array::UInt32Array::from(picked), None)?,
        &counts,
    )
}

/// Whether all (or any) elements of one list are in the other.
fn compare(call: &KernelCall<'_>, part: usize, whole: usize, all: bool) -> Result<ArrayRef> {
    let (parts, wholes) = (elements(call, part), elements(call, whole));
    let same = comparator(&parts, &wholes)?;
    let each = |row: usize| {
        let (part, whole) = (range(call, part, row)?, range(call, whole, row)?);
        let is_in = |at: usize| {
            interrupt::check().is_ok()
                && parts.is_valid(at)
                && whole.clone().any(|other| wholes.is_valid(other) && same(at, other).is_eq())
        };
        Some(if all { part.clone().all(is_in) } else { part.clone().any(is_in) })
    };
    let results = BooleanArray::from_iter((0..call.rows).map(each));
    interrupt::check().map(|()| Arc::new(results) as ArrayRef)
}

/// The elements with their ordinals.
fn numbered(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let lists = call.args[0].as_list::<i32>();
    let places: Int32Array = (0..lists.len()).flat_map(|row| 1..=lists.value_length(row)).collect();
    let (from, to) =
        (lists.value_offsets()[0] as usize, lists.value_offsets()[lists.len()] as usize);
    let values = lists.values().slice(from, to - from);
    let fields = super::types::numbered_fields(values.data_type());
    let entries = StructArray::try_new(fields, vec![values, Arc::new(places)], None)?;
    let offsets =
        OffsetBuffer::from_lengths((0..lists.len()).map(|row| lists.value_length(row) as usize));
    let field = Arc::new(Field::new_list_field(entries.data_type().clone(), true));
    let all: ArrayRef =
        Arc::new(ListArray::try_new(field, offsets, Arc::new(entries), lists.nulls().cloned())?);
    if all.len() < call.rows {
        memory::reserve_copies(&all, call.rows)?;
    }
    let rows = arrow::array::UInt32Array::from_iter_values(
        (0..call.rows).map(|row| call.at(0, row) as u32),
    );
    Ok(arrow::compute::take(&all, &rows, None)?)
}

fn subscripts(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let lengths = dimension(call, |length| length)?;
    let lists = lengths
        .as_primitive::<Int32Type>()
        .iter()
        .map(|length| Some((1..=length.unwrap_or(0)).map(Some).collect::<Vec<_>>()));
    Ok(Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)))
}

/// The number of sorted thresholds that are not above a value.
fn bucket(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let thresholds = elements(call, 1);
    let compare = comparator(&comparable(thresholds.clone())?, &comparable(call.args[0].clone())?)?;
    let each = |row: usize| {
        let Some(list) = range(call, 1, row).filter(|_| !call.is_null(0, row)) else {
            return Ok(None);
        };
        if list.clone().any(|at| thresholds.is_null(at)) {
            return Err(Error::user(
                SqlState::NULL_NOT_ALLOWED,
                "thresholds array must not contain NULLs",
            ));
        }
        Ok(Some(
            list.collect::<Vec<_>>().partition_point(|at| compare(*at, call.at(0, row)).is_le())
                as i32,
        ))
    };
    Ok(Arc::new((0..call.rows).map(each).collect::<Result<Int32Array>>()?))
}

fn shown_dimensions(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let lists = call.args[0].as_list::<i32>();
    let each = |row: usize| {
        let lengths = dimensions(&lists.value(call.at(0, row)));
        (!call.is_null(0, row) && !lengths.is_empty())
            .then(|| lengths.iter().map(|n| format!("[1:{n}]")).collect::<String>())
    };
    Ok(Arc::new((0..call.rows).map(each).collect::<StringArray>()))
}

pub(super) fn all() -> Vec<Overload> {
    use ArgType::{AnyArray as Array, AnyElement as Element, Int4};
    let new =
        |name, args, returns, kernel| Overload { name, args, variadic: false, returns, kernel };
    let (list, int, truth) =
        (ResultType::List, ResultType::Type(Int4), ResultType::Type(ArgType::Bool));
    vec![
        new("array_append", &[Array, Element], list, |call| add(call, 0, 1)),
        new("array_prepend", &[Element, Array], list, |call| add(call, 1, 0)),
        new("array_cat", &[Array, Array], list, concat),
        new("||", &[Array, Array], list, concat),
        new("||", &[Array, Element], list, |call| add(call, 0, 1)),
        new("||", &[Element, Array], list, |call| add(call, 1, 0)),
        new("array_length", &[Array, Int4], int, |call| dimension(call, |length| length)),
        new("array_upper", &[Array, Int4], int, |call| dimension(call, |length| length)),
        new("array_lower", &[Array, Int4], int, |call| dimension(call, |_| 1)),
        new("array_ndims", &[Array], int, |call| {
            numbers(call, |_, lengths| (!lengths.is_empty()).then_some(lengths.len() as i32))
        }),
        new("array_dims", &[Array], ResultType::Type(ArgType::Text), shown_dimensions),
        new("cardinality", &[Array], int, |call| {
            numbers(call, |_, lengths| {
                Some(if lengths.is_empty() { 0 } else { lengths.iter().product::<usize>() as i32 })
            })
        }),
        new("array_position", &[Array, Element], int, position),
        new("array_position", &[Array, Element, Int4], int, position),
        new(
            "array_positions",
            &[Array, Element],
            ResultType::Type(ArgType::List(&Int4)),
            all_positions,
        ),
        new("array_remove", &[Array, Element], list, replace),
        new("array_replace", &[Array, Element, Element], list, replace),
        new("array_fill", &[Element, ArgType::List(&Int4)], list, fill),
        new("eddy_expandarray", &[Array], ResultType::Numbered, numbered),
        new("eddy_subscripts", &[Array, Int4], ResultType::Type(ArgType::List(&Int4)), subscripts),
        new("width_bucket", &[Element, Array], int, bucket),
        new("trim_array", &[Array, Int4], list, trim),
        new("@>", &[Array, Array], truth, |call| compare(call, 1, 0, true)),
        new("<@", &[Array, Array], truth, |call| compare(call, 0, 1, true)),
        new("&&", &[Array, Array], truth, |call| compare(call, 0, 1, false)),
    ]
}

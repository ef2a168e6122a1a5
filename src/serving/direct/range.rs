//! Rows in key order, a few at a time. Keys are spread over the vnodes by hash, so the next key may be in any of them.
//!
//! For an integer key, consecutive values are probed first. If keys are sparse, the store seeks in every vnode instead.

use super::{DirectAbort, DirectResult, DirectRun, JoinedColumns, MAX_ROWS, as_key, key_type};
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use eddyline_expr::direct::{DirectPlan, KeyRangeRead};
use eddyline_store::KeyWindow;
use eddyline_types::key::prefix_end;
use eddyline_types::{TableKeyCodec, VNODE_COUNT, VNode};
use std::sync::Arc;

/// Failed probes before switching to a seek, which costs about as much.
const MAX_MISSES: usize = 512;
/// Keys of the first step where there is no LIMIT.
const FIRST_STEP: usize = 1024;

/// The unread part of a range.
struct RemainingRange {
    codec: TableKeyCodec,
    window: KeyWindow,
    /// While integers are tried: the first and the last one that are left.
    integers: Option<[i128; 2]>,
    misses: usize,
}

fn integer_keys(reader: &RelationReader, values: impl Iterator<Item = i128>) -> DirectResult<ArrayRef> {
    as_key(Arc::new(Int64Array::from_iter_values(values.map(|value| value as i64))), key_type(reader, 0))
}

impl RemainingRange {
    /// Narrows the window by a bound on the column after the prefix.
    fn bound(&mut self, prefix: &[ArrayRef], value: ArrayRef, is_upper: bool, is_included: bool) -> DirectResult<()> {
        let key = self.codec.codec().encode(&[prefix, &[value]].concat(), 1)?.value(0).to_vec();
        // The first byte of a key is never the largest one.
        let key = if is_upper == is_included { prefix_end(&key).ok_or(DirectAbort::FallBack)? } else { key };
        if is_upper {
            self.window.end = Some(key);
        } else {
            self.window.start = key;
        }
        Ok(())
    }

    /// The next candidate keys, which need not exist. Empty at the end of the range.
    async fn next_keys(&mut self, reader: &RelationReader, count: usize) -> DirectResult<BinaryArray> {
        let is_reversed = self.window.is_reversed;
        if let Some([low, high]) = self.integers {
            if self.misses < MAX_MISSES || low > high {
                let count = (high - low + 1).clamp(0, count as i128);
                self.integers = Some(if is_reversed { [low, high - count] } else { [low + count, high] });
                let values = integer_keys(reader, (0..count).map(|step| if is_reversed { high - step } else { low + step }))?;
                return Ok(self.codec.encode(&[values], count as usize)?);
            }
            self.integers = None;
            self.bound(&[], integer_keys(reader, [if is_reversed { high } else { low }].into_iter())?, is_reversed, true)?;
        }
        let keys = reader.next_keys(&self.window, count).await?;
        match keys.last().map(|last| last[size_of::<VNode>()..].to_vec()) {
            _ if keys.len() < count => self.window.vnodes = 0..0,
            Some(last) if is_reversed => self.window.end = Some(last),
            last => self.window.start = [last.unwrap_or_default(), vec![0]].concat(),
        }
        Ok(BinaryArray::from_iter_values(keys))
    }
}

impl DirectRun<'_> {
    /// `None`: no row can be in the range.
    fn remaining(&self, reader: &RelationReader, range: &KeyRangeRead) -> DirectResult<Option<RemainingRange>> {
        let prefix = range.prefix.iter().enumerate().map(|(at, formula)| as_key(self.value(formula)?, key_type(reader, at)));
        let (prefix, codec) = (prefix.collect::<DirectResult<Vec<_>>>()?, reader.desc().key_codec()?);
        if prefix.iter().any(|value| value.is_null(0)) {
            return Ok(None);
        }
        let start = if prefix.is_empty() { Vec::new() } else { codec.codec().encode(&prefix, 1)?.value(0).to_vec() };
        let owner = if prefix.len() < codec.distribution() { None } else { codec.vnodes(&prefix, 1)?.first().copied() };
        let vnodes = owner.map_or(0..VNODE_COUNT as VNode, |owner| owner..owner + 1);
        let window = KeyWindow { vnodes, end: prefix_end(&start), start, is_reversed: range.is_reversed };
        let (mut remaining, of) = (RemainingRange { codec, window, integers: None, misses: 0 }, key_type(reader, prefix.len()));
        let largest = of.primitive_width().filter(|_| of.is_signed_integer()).map(|bytes| (1i128 << (8 * bytes - 1)) - 1);
        let mut integers = largest.map(|largest| [-largest - 1, largest]);
        for (side, (formula, is_included)) in range.bounds.iter().enumerate().filter_map(|(side, bound)| Some((side, bound.as_ref()?))) {
            let value = self.value(formula)?;
            if value.is_null(0) {
                return Ok(None);
            }
            if let Some(integers) = &mut integers {
                integers[side] = i128::from(cast(&value, &DataType::Int64)?.as_primitive::<Int64Type>().value(0));
                integers[side] += if *is_included { 0 } else { 1 - 2 * side as i128 };
            }
            // A bound beyond the column's type is rare.
            let value = Some(as_key(value, of)?).filter(|value| value.is_valid(0)).ok_or(DirectAbort::FallBack)?;
            remaining.bound(&prefix, value, side == 1, *is_included)?;
        }
        let has_start = range.bounds[usize::from(range.is_reversed)].is_some();
        remaining.integers = integers.filter(|_| has_start && reader.desc().key.len() == 1 && owner.is_none());
        Ok(Some(remaining))
    }

    /// Reads a range in key order until there are at least `wanted` rows.
    pub(super) async fn in_order(&mut self, plan: &DirectPlan, range: &KeyRangeRead, wanted: Option<usize>) -> DirectResult<JoinedColumns> {
        let (reader, columns) = self.reader(&plan.first)?;
        if !reader.has_only_stored_rows() || wanted.is_some_and(|wanted| wanted > MAX_ROWS) {
            return Err(DirectAbort::FallBack);
        }
        let Some(mut remaining) = self.remaining(&reader, range)? else { return Ok(JoinedColumns::default()) };
        let (mut parts, mut found, mut step) = (Vec::new(), 0, wanted.unwrap_or(FIRST_STEP));
        while wanted.is_none_or(|wanted| found < wanted) {
            let keys = remaining.next_keys(&reader, step).await?;
            if keys.is_empty() {
                break;
            }
            self.spend(keys.len(), None)?;
            let batch = reader.get(&keys, &columns).await?.1;
            self.spend(0, Some(&batch))?;
            remaining.misses += keys.len() - batch.num_rows();
            let rows = self.completed(plan, JoinedColumns::of(&batch)).await?;
            (found, step) = (found + rows.rows, (2 * step).min(MAX_ROWS / 2));
            parts.push(rows);
        }
        JoinedColumns::together(parts)
    }
}

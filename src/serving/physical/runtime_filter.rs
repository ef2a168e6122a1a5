//! Runtime filters: once a join has read its build side, the scans of its probe side drop the rows
//! whose keys cannot match.

use super::hash_join::HybridHashJoinExec;
use super::scan::RelationScanExec;
use super::{Plan, adapter};
use crate::key_range::MAX_POINTS;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Int32Type, Int64Type};
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::common::{JoinType, Result, ScalarValue};
use datafusion::logical_expr::{Expr, lit};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use std::sync::Arc;

/// A filter of more keys would not stay in the CPU's cache.
const MAX_KEYS: usize = 1 << 21;
const BITS_PER_KEY: usize = 32;
/// Integers within this range get a bit each.
const MAX_EXACT_BITS: u64 = 1 << 24;
/// 2^64 over the golden ratio.
const FIBONACCI_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// A superset of one key column's values, as a bitmap.
#[derive(Debug)]
pub(super) struct RuntimeFilter {
    words: Vec<u64>,
    /// The bit of a key is `(key * multiplier) >> shift`: its lowest bits, or a hash.
    multiplier: u64,
    shift: u32,
    /// The keys themselves, if they are few.
    keys: Option<Vec<ArrayRef>>,
}

/// Integers are their own codes, whatever their width.
fn codes(values: &ArrayRef) -> Result<Vec<u64>> {
    if values.data_type().is_signed_integer() {
        return Ok(arrow::compute::cast(values, &DataType::Int64)?
            .as_primitive::<Int64Type>()
            .values()
            .iter()
            .map(|key| *key as u64)
            .collect());
    }
    let mut hashes = vec![0; values.len()];
    create_hashes([values], &RandomState::with_seed(0), &mut hashes)?;
    Ok(hashes)
}

impl RuntimeFilter {
    /// `None` for too many keys, and for types whose equal values may differ in their bytes.
    pub(super) fn new(keys: Vec<ArrayRef>) -> Result<Option<Self>> {
        use DataType::{Binary, Date32, LargeUtf8, Timestamp, Utf8};
        let rows: usize = keys.iter().map(Array::len).sum();
        let is_plain = |of: &DataType| {
            of.is_signed_integer()
                || matches!(of, Utf8 | LargeUtf8 | Binary | Date32 | Timestamp(..))
        };
        if rows > MAX_KEYS || !keys.iter().all(|keys| is_plain(keys.data_type())) {
            return Ok(None);
        }
        let codes = keys.iter().map(codes).collect::<Result<Vec<_>>>()?;
        let largest = codes.iter().flatten().copied().max().unwrap_or(0);
        let is_exact = largest < MAX_EXACT_BITS;
        let bits = if is_exact { largest as usize * 2 } else { rows * BITS_PER_KEY }
            .max(1 << 16)
            .next_power_of_two();
        let shift = u64::BITS - bits.ilog2();
        let multiplier = if is_exact { 1 << shift } else { FIBONACCI_MULTIPLIER };
        let mut filter = RuntimeFilter {
            words: vec![0; bits / 64],
            multiplier,
            shift,
            keys: (rows <= MAX_POINTS).then_some(keys),
        };
        for code in codes.into_iter().flatten() {
            let bit = filter.bit(code);
            filter.words[bit / 64] |= 1 << (bit % 64);
        }
        Ok(Some(filter))
    }

    fn bit(&self, code: u64) -> usize {
        (code.wrapping_mul(self.multiplier) >> self.shift) as usize
    }

    fn test<T: Copy>(&self, keys: &[T], code: impl Fn(T) -> u64) -> BooleanBuffer {
        let found = |key: &T| {
            let bit = self.bit(code(*key));
            self.words[bit / 64] >> (bit % 64) & 1
        };
        let words = Vec::from_iter(
            keys.chunks(64)
                .map(|keys| keys.iter().rfold(0, |word, key| word << 1 | found(key)).to_le()),
        );
        BooleanBuffer::new(words.into(), 0, keys.len())
    }

    /// The rows that may match.
    pub(super) fn matches(&self, values: &ArrayRef) -> Result<BooleanBuffer> {
        let matches = match values.data_type() {
            DataType::Int32 => {
                self.test(values.as_primitive::<Int32Type>().values(), |key| key as u64)
            }
            DataType::Int64 => {
                self.test(values.as_primitive::<Int64Type>().values(), |key| key as u64)
            }
            _ => self.test(&codes(values)?, |code| code),
        };
        Ok(values.nulls().map_or(matches.clone(), |nulls| &matches & nulls.inner()))
    }

    /// The keys as constants, unless there are more than `limit`.
    pub(super) fn few_keys(&self, limit: usize) -> Option<Vec<Expr>> {
        let keys = self
            .keys
            .as_ref()
            .filter(|keys| keys.iter().map(Array::len).sum::<usize>() <= limit)?;
        keys.iter()
            .flat_map(|keys| {
                (0..keys.len()).map(move |row| ScalarValue::try_from_array(keys, row).ok().map(lit))
            })
            .collect()
    }
}

#[derive(Clone, Debug)]
pub(super) struct PushedFilter {
    pub keys: Arc<RuntimeFilter>,
    /// Whether the scan may let further rows pass. Below an aggregate it may not: an expression
    /// could fail on an incomplete group.
    pub is_optional: bool,
}

/// Gives a filter to the scans that an expression over a plan's output comes from.
pub(super) fn push_down(plan: &Plan, key: &Arc<dyn PhysicalExpr>, filter: &PushedFilter) {
    if let Some(column) = key.downcast_ref::<Column>() {
        push_to_column(plan, column.index(), filter);
    } else if let Some(cast) = key.downcast_ref::<CastExpr>()
        && *cast.cast_type() == DataType::Int64
        && cast.expr().data_type(&plan.schema()).is_ok_and(|of| of.is_signed_integer())
    {
        push_down(plan, cast.expr(), filter);
    }
}

fn push_to_column(plan: &Plan, column: usize, filter: &PushedFilter) {
    let plan = adapter::shown(plan);
    if plan.fetch().is_some() {
        return;
    }
    if let Some(scan) = plan.downcast_ref::<RelationScanExec>() {
        scan.add_filter(column, filter.clone());
    } else if let Some(select) = plan
        .downcast_ref::<ProjectionExec>()
        .filter(|select| !select.expr().iter().any(|output| is_volatile(&output.expr)))
    {
        push_down(select.input(), &select.expr()[column].expr, filter);
    } else if let Some(test) =
        plan.downcast_ref::<FilterExec>().filter(|test| !is_volatile(test.predicate()))
    {
        push_to_column(
            test.input(),
            test.projection().as_ref().map_or(column, |columns| columns[column]),
            filter,
        );
    } else if let Some(aggregate) = plan
        .downcast_ref::<AggregateExec>()
        .filter(|aggregate| !aggregate.group_expr().has_grouping_set())
    {
        aggregate.group_expr().expr().get(column).inspect(|(key, _)| {
            push_down(
                aggregate.input(),
                key,
                &PushedFilter { is_optional: false, ..filter.clone() },
            )
        });
    } else if let Some(HybridHashJoinExec { join, .. }) = plan.downcast_ref() {
        let column = join.projection.as_ref().map_or(column, |columns| columns[column]);
        // Never to a side whose missing rows would add output. A filter of the build side reaches
        // the probe side through that join's own.
        match (join.join_type, column.checked_sub(join.left.schema().fields().len())) {
            (JoinType::RightSemi | JoinType::RightAnti, _) => {
                push_to_column(&join.right, column, filter)
            }
            (
                JoinType::Inner
                | JoinType::Left
                | JoinType::LeftSemi
                | JoinType::LeftAnti
                | JoinType::LeftMark,
                None,
            ) => {
                push_to_column(&join.left, column, filter);
            }
            (JoinType::Inner | JoinType::Right, Some(column)) => {
                push_to_column(&join.right, column, filter);
                let is_key = |key: &Arc<dyn PhysicalExpr>| {
                    key.downcast_ref::<Column>().is_some_and(|key| key.index() == column)
                };
                let equal = join
                    .on
                    .iter()
                    .filter(|(_, key)| join.join_type == JoinType::Inner && is_key(key));
                equal.for_each(|(key, _)| push_down(&join.left, key, filter));
            }
            _ => {}
        }
    } else if adapter::is_transparent(plan.as_ref())
        || plan.is::<RepartitionExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<CooperativeExec>()
    {
        push_to_column(plan.children()[0], column, filter);
    }
}

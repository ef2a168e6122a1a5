//! Ordered state for joins whose condition compares the two sides:
//! `a.x BETWEEN b.x - 5 AND b.x + 5`, `a.t >= b.start AND a.t < b.end`, `a.x < b.x`.
//!
//! Each row maps to an interval, and rows can match only if their intervals overlap. The rows of a
//! large, frequently probed key are indexed by the magnitude of the interval's length, then by its
//! start, so a probe has few false candidates. The full condition is still evaluated for each
//! candidate.

use crate::state::column::NIL;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type, Schema, SchemaRef};
use eddyline_expr::CompiledExpr;
use eddyline_expr::bands::{BandComparison, comparisons};
use eddyline_protocol::Expr;
use eddyline_types::Result;
use eddyline_types::numeric::{NUMERIC, NumberType, approximate};
use hashbrown::HashMap;
use std::collections::BTreeSet;

/// Minimum number of rows for a key to be indexed.
const MIN_ROWS: u32 = if cfg!(test) { 2 } else { 64 };
/// Probes of such a key before it is indexed.
const MIN_PROBES: u8 = 4;

/// The least and the greatest value of a row; `None` if one is NULL, so that it matches nothing.
pub type BandInterval = Option<(i64, i64)>;

/// The key, the bits of the interval's length, its start, and the row.
type BandEntry = (u32, u8, i64, u32);

/// The interval index of one join side.
pub struct BandIndex {
    schema: SchemaRef,
    /// Expressions for the lower and upper end of a row's interval.
    ends: [Option<CompiledExpr>; 2],
    entries: BTreeSet<BandEntry>,
    of_row: HashMap<u32, BandEntry>,
    /// Probe counts of large keys. A key is indexed at [`MIN_PROBES`].
    probes: HashMap<u32, u8>,
}

/// Maps values to integers monotonically. Close values may collide.
fn ordinals(values: &ArrayRef) -> Result<Int64Array> {
    if !values.data_type().is_floating() && !values.data_type().is_sql_numeric() {
        return Ok(cast(values, &DataType::Int64)?.as_primitive::<Int64Type>().clone());
    }
    let doubles = if *values.data_type() == NUMERIC {
        approximate(values)?
    } else {
        cast(values, &DataType::Float64)?.as_primitive::<Float64Type>().clone()
    };
    Ok(doubles.unary(|value| {
        let bits = if value.is_nan() { f64::NAN } else { value + 0.0 }.to_bits() as i64;
        bits ^ (((bits >> 63) as u64) >> 1) as i64
    }))
}

impl BandIndex {
    /// For the left and the right side, if the condition compares them.
    pub fn of_condition(
        condition: &Expr,
        sides: [&SchemaRef; 2],
    ) -> Result<Option<[BandIndex; 2]>> {
        let empty = |schema: &Schema| BandIndex {
            schema: crate::row_errors::nullable(schema),
            ends: [None, None],
            entries: BTreeSet::new(),
            of_row: HashMap::new(),
            probes: HashMap::new(),
        };
        let (mut bands, found) =
            (sides.map(|schema| empty(schema)), comparisons(&condition.bytes, sides[0], sides[1])?);
        let is_band = !found.is_empty();
        for BandComparison { lower_side, lower, upper } in found {
            (bands[lower_side].ends[0], bands[1 - lower_side].ends[1]) = (Some(lower), Some(upper));
        }
        Ok(is_band.then_some(bands))
    }

    /// The intervals of rows of this side, and whether all could be computed: if not, the condition
    /// itself must report the error. An end that the condition does not bound is open for a probe,
    /// and equal to the other end for a row that is stored.
    pub fn intervals(
        &self,
        columns: &[ArrayRef],
        is_probe: bool,
    ) -> Result<(Vec<BandInterval>, bool)> {
        let (batch, mut errors) =
            (RecordBatch::try_new(self.schema.clone(), columns.to_vec())?, Vec::new());
        let mut end = |at: usize| {
            self.ends[at]
                .as_ref()
                .map(|end| ordinals(&end.evaluate(&batch, &mut errors)?))
                .transpose()
        };
        let intervals = match (end(0)?, end(1)?) {
            (Some(low), Some(high)) => {
                low.iter().zip(&high).map(|(low, high)| low.zip(high)).collect()
            }
            (Some(low), None) => low
                .iter()
                .map(|low| low.map(|low| (low, if is_probe { i64::MAX } else { low })))
                .collect(),
            (None, Some(high)) => high
                .iter()
                .map(|high| high.map(|high| (if is_probe { i64::MIN } else { high }, high)))
                .collect(),
            (None, None) => vec![Some((i64::MIN, i64::MAX)); batch.num_rows()],
        };
        Ok((intervals, errors.is_empty()))
    }

    /// Whether a key is indexed.
    pub fn has(&self, slot: u32) -> bool {
        !self.probes.is_empty() && self.probes.get(&slot) == Some(&MIN_PROBES)
    }

    /// Counts a probe of a key with `rows` rows. Returns whether the key must be indexed now.
    pub fn note_probe(&mut self, slot: u32, rows: u32) -> bool {
        if rows < MIN_ROWS {
            return false;
        }
        let probes = self.probes.entry(slot).or_default();
        let is_due = *probes == MIN_PROBES - 1;
        *probes = MIN_PROBES.min(*probes + 1);
        is_due
    }

    /// Adds a row of an indexed key.
    pub fn add(&mut self, slot: u32, row: u32, interval: BandInterval) {
        if let Some((low, high)) = interval {
            let length = if high > low { high.abs_diff(low) } else { 0 };
            let entry = (slot, (u64::BITS - length.leading_zeros()) as u8, low, row);
            self.of_row.insert(row, entry);
            self.entries.insert(entry);
        }
    }

    pub fn remove(&mut self, row: u32) {
        if let Some(entry) = self.of_row.remove(&row) {
            self.entries.remove(&entry);
        }
    }

    /// Appends the rows of a key that may overlap an interval.
    pub fn candidates(&self, slot: u32, interval: BandInterval, rows: &mut Vec<u32>) {
        let (Some((low, high)), mut next) = (interval, 0) else { return };
        while let Some(&(_, bits, ..)) =
            self.entries.range((slot, next, i64::MIN, 0)..).next().filter(|entry| entry.0 == slot)
        {
            let first = low.saturating_sub_unsigned(((1u128 << bits) - 1) as u64);
            if first <= high {
                rows.extend(
                    self.entries
                        .range((slot, bits, first, 0)..=(slot, bits, high, NIL))
                        .map(|entry| entry.3),
                );
            }
            next = bits + 1;
        }
    }

    /// Drops the index after keys and rows were renumbered.
    pub fn clear(&mut self) {
        (self.entries, self.of_row, self.probes) = Default::default();
    }

    pub fn memory_bytes(&self) -> usize {
        self.entries.len() * size_of::<BandEntry>() * 3 / 2
            + self.of_row.capacity() * (size_of::<(u32, BandEntry)>() + 1)
            + self.probes.capacity() * 9
    }
}

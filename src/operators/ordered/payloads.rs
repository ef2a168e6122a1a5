//! Lets a window partition of wide rows be larger than memory.
//!
//! A *payload* is a string that no window function reads. When memory is short, only the state table
//! keeps payloads, and a row is read again when it is emitted.

use super::rows::SortedPartitions;
use crate::state::arena::split_weights;
use crate::{StateRequest, StateRows};
use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::compute::interleave;
use eddyline_types::{Error, Result};
use std::collections::{BTreeSet, HashMap};

/// Shorter payloads cost less than their reads.
const MIN_ROW_BYTES: usize = 256;
/// Rows from which the size of payloads is estimated.
const SAMPLE_ROWS: usize = 16;

#[derive(Default)]
pub struct PayloadColumns {
    columns: Vec<usize>,
    /// The greatest mean size of those that were dropped.
    pub row_bytes: usize,
}

impl SortedPartitions {
    /// Takes all strings outside the key and `read` for payloads. No row may expire.
    pub fn find_payloads(&mut self, read: &BTreeSet<usize>) {
        let keys = self.table.desc.key_columns();
        let columns = 0..self.table.desc.schema.fields().len() - 1;
        // A row that repeats is written again when its weight changes.
        let is_payload = |at: &usize| {
            !self.repeats && !read.contains(at) && !keys.contains(at) && self.rows.can_drop(*at)
        };
        self.payloads.columns = columns.filter(is_payload).collect();
    }

    /// Frees the payloads of all rows that have not changed since the last checkpoint.
    pub fn drop_all_payloads(&mut self) -> Result<()> {
        if self.payloads.columns.is_empty() {
            return Ok(());
        }
        let mut rows = self.rows.live_rows();
        rows.retain(|row| !self.rows.is_partial(*row));
        let sample = Vec::from_iter(rows.iter().copied().step_by(rows.len() / SAMPLE_ROWS + 1));
        let row_bytes = self.payload_bytes(&self.gather_all(&sample)?) / sample.len().max(1);
        self.drop_payloads(&rows, row_bytes);
        Ok(())
    }

    /// The same for some rows, unless their payloads are short. Returns whether it has.
    pub(super) fn drop_payloads(&mut self, rows: &[u32], row_bytes: usize) -> bool {
        if row_bytes >= MIN_ROW_BYTES {
            self.payloads.row_bytes = self.payloads.row_bytes.max(row_bytes);
            self.rows.drop_values(&self.payloads.columns, rows);
        }
        row_bytes >= MIN_ROW_BYTES
    }

    /// The size of the payloads in some columns of rows.
    pub(super) fn payload_bytes(&self, columns: &[ArrayRef]) -> usize {
        let payloads = self.payloads.columns.iter();
        payloads.map(|at| eddyline_types::chunk::column_bytes(&columns[*at])).sum()
    }

    /// Requests those rows whose payloads are not in memory.
    pub fn request_payloads(&self, rows: &[u32]) -> Option<StateRequest> {
        let partial = rows.iter().filter(|row| self.rows.is_partial(**row));
        let keys = BTreeSet::from_iter(partial.map(|row| self.bytes(*row)));
        let (table, keys) = (self.table.desc.id, BinaryArray::from_iter_values(&keys));
        (!keys.is_empty()).then_some(StateRequest::Get { table, keys })
    }

    /// All columns of rows, with the answer to [`Self::request_payloads`].
    pub fn gather_with(&self, rows: &[u32], stored: &StateRows) -> Result<Vec<ArrayRef>> {
        let found: HashMap<&[u8], usize> =
            stored.keys.iter().flatten().flatten().zip(0..).collect();
        let place = |(at, row): (usize, &u32)| match self.rows.is_partial(*row) {
            true => Some((1, *found.get(self.bytes(*row))?)),
            false => Some((0, at)),
        };
        let places = rows.iter().enumerate().map(place).collect::<Option<Vec<_>>>();
        let places = places.ok_or_else(|| Error::internal("a row of a window is not stored"))?;
        let (mut columns, (stored, _)) = (self.gather_all(rows)?, split_weights(&stored.rows)?);
        for at in &self.payloads.columns {
            columns[*at] = interleave(&[&columns[*at], &stored[*at]], &places)?;
        }
        Ok(columns)
    }
}

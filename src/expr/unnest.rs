//! The rows of set-returning functions: each input row once for every element of its lists, in
//! parts of bounded size.

use crate::memory::{batch_bytes, value_bytes};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array, new_null_array};
use arrow::compute::take;
use eddyline_types::{Error, Result};

/// The iteration state over one input batch.
pub struct UnnestCursor {
    /// Each column, and whether it is unnested. Lists are zipped; shorter ones are padded with
    /// NULL.
    columns: Vec<(ArrayRef, bool)>,
    lists: Vec<ListArray>,
    rows: usize,
    /// The next output row.
    row: usize,
    element: usize,
}

/// Some output rows.
pub struct UnnestedPart {
    /// The input row of each.
    pub rows: UInt32Array,
    /// The position of each in its lists, from 0.
    pub elements: Vec<i64>,
    /// Their values.
    pub columns: Vec<ArrayRef>,
}

impl UnnestCursor {
    /// Starts on `rows` rows. Each column comes with whether it is unnested.
    pub fn new(columns: Vec<(ArrayRef, bool)>, rows: usize) -> Result<Self> {
        let lists = columns
            .iter()
            .filter(|(_, is_list)| *is_list)
            .map(|(column, _)| column.as_list_opt::<i32>().cloned());
        let lists = lists
            .collect::<Option<_>>()
            .ok_or_else(|| Error::internal("cannot unnest a column that is not a list"))?;
        Ok(UnnestCursor { columns, lists, rows, row: 0, element: 0 })
    }

    /// The next part: at most `max_rows` rows, and about [`batch_bytes`] of repeated values.
    pub fn next_part(&mut self, max_rows: usize) -> Result<Option<UnnestedPart>> {
        let mut rows: Vec<u32> = Vec::new();
        let mut elements: Vec<i64> = Vec::new();
        let mut room = batch_bytes();
        while self.row < self.rows && rows.len() < max_rows && room > 0 {
            let row = self.row;
            let length = self.lists.iter().map(|list| length_at(list, row)).max().unwrap_or(0);
            let repeated = self.columns.iter().filter(|(_, is_list)| !is_list);
            let width =
                repeated.map(|(column, _)| value_bytes(column, row..row + 1)).sum::<usize>().max(1);
            let count =
                (length - self.element).min(max_rows - rows.len()).min(room.div_ceil(width));
            rows.resize(rows.len() + count, row as u32);
            elements.extend(self.element as i64..(self.element + count) as i64);
            room = room.saturating_sub(count * width);
            self.element += count;
            if self.element == length {
                self.row += 1;
                self.element = 0;
            }
        }
        if rows.is_empty() {
            return Ok(None);
        }
        let rows = UInt32Array::from(rows);
        let column = |(column, is_list): &(ArrayRef, bool)| match is_list {
            true => elements_at(column.as_list(), rows.values(), &elements),
            false => Ok(take(column, &rows, None)?),
        };
        let columns = self.columns.iter().map(column).collect::<Result<_>>()?;
        Ok(Some(UnnestedPart { rows, elements, columns }))
    }
}

fn length_at(list: &ListArray, row: usize) -> usize {
    if list.is_valid(row) { list.value_length(row) as usize } else { 0 }
}

fn elements_at(list: &ListArray, rows: &[u32], elements: &[i64]) -> Result<ArrayRef> {
    if list.values().is_empty() {
        return Ok(new_null_array(list.values().data_type(), rows.len()));
    }
    let position = |(row, element): (&u32, &i64)| {
        let row = *row as usize;
        ((*element as usize) < length_at(list, row))
            .then(|| (i64::from(list.value_offsets()[row]) + element) as u32)
    };
    Ok(take(
        list.values(),
        &rows.iter().zip(elements).map(position).collect::<UInt32Array>(),
        None,
    )?)
}

//! Consolidation: sorts an epoch's deltas by table key, sums the weights of equal rows and drops
//! rows whose weight is zero.

use super::write::StateTable;
use arrow::array::{ArrayRef, BinaryArray, UInt32Array, new_null_array};
use arrow::compute;
use arrow::datatypes::{DataType, SchemaRef};
use arrow_row::{RowConverter, SortField};
use eddyline_types::chunk::take_rows;
use eddyline_types::key::key_order;
use eddyline_types::{Chunk, Error, Result};
use std::collections::BTreeMap;

/// The consolidated deltas of an epoch.
pub struct ConsolidatedChunk {
    /// All rows of the epoch.
    pub rows: Chunk,
    /// Their table keys.
    pub keys: BinaryArray,
    /// The rows with a non-zero net weight, by ascending key.
    pub order: Vec<ConsolidatedRow>,
}

/// A row with a non-zero net weight.
#[derive(Clone, Copy)]
pub struct ConsolidatedRow {
    /// Its position in the epoch's rows.
    pub row: u32,
    /// Its net weight.
    pub weight: i64,
    /// Its key equals that of the previous row.
    pub repeats: bool,
}

impl ConsolidatedChunk {
    /// Consolidates `chunks`. A key may keep several distinct rows, such as an old and a new
    /// version.
    pub fn of(
        table: &StateTable,
        schema: &SchemaRef,
        chunks: Vec<Chunk>,
    ) -> Result<ConsolidatedChunk> {
        let rows = Chunk::concat(schema, &chunks)?;
        let keys = table.keys(rows.batch().columns(), rows.num_rows())?;
        let sorted = key_order(&keys);
        let left = |i: usize| ConsolidatedRow {
            row: sorted.rows[i],
            weight: rows.weight(sorted.rows[i] as usize),
            repeats: sorted.repeats(i),
        };
        let mut order: Vec<ConsolidatedRow> = (0..sorted.rows.len()).map(left).collect();
        if sorted.repeats.is_some() {
            order = sum_equal_rows(&rows, &order)?;
        }
        Ok(ConsolidatedChunk { rows, keys, order })
    }

    /// Consolidates what has come of a large commit so far. Returns whether it is small enough to
    /// wait for the rest.
    pub fn hold(table: &StateTable, schema: &SchemaRef, chunks: &mut Vec<Chunk>) -> Result<bool> {
        let limit = Self::hold_limit();
        let bytes = |chunks: &[Chunk]| chunks.iter().map(Chunk::size_bytes).sum::<usize>();
        if bytes(chunks) <= 2 * limit {
            return Ok(true);
        }
        let net = Self::of(table, schema, std::mem::take(chunks))?;
        let rows = take_rows(
            net.rows.batch(),
            &net.order.iter().map(|left| left.row).collect::<UInt32Array>(),
        )?;
        chunks.push(Chunk::compacted(rows, net.order.iter().map(|left| left.weight).collect())?);
        Ok(bytes(chunks) <= limit)
    }

    /// The bytes of input that an operator holds back at a spill barrier.
    pub fn hold_limit() -> usize {
        (crate::process_memory_limit() / 64).min(256 << 20)
    }
}

/// Sums the weights of equal rows within each key, and drops zero sums.
fn sum_equal_rows(rows: &Chunk, order: &[ConsolidatedRow]) -> Result<Vec<ConsolidatedRow>> {
    let shared = |i: usize| order[i].repeats || order.get(i + 1).is_some_and(|next| next.repeats);
    let members: UInt32Array =
        (0..order.len()).filter(|i| shared(*i)).map(|i| order[i].row).collect();
    let taken = |column: &ArrayRef| compute::take(column, &members, None);
    let mut columns: Vec<ArrayRef> =
        rows.batch().columns().iter().map(taken).collect::<Result<_, _>>()?;
    if columns.is_empty() {
        // Arrow's encoder counts rows by their columns.
        columns.push(new_null_array(&DataType::Boolean, members.len()));
    }
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let bytes = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
    let mut kept: Vec<ConsolidatedRow> = Vec::with_capacity(order.len());
    let mut next = 0;
    for group in order.chunk_by(|_, b| b.repeats) {
        if let [one] = group {
            kept.push(*one);
            continue;
        }
        let first = kept.len();
        let start = next;
        next += group.len();
        // A key usually has two rows, old and new. Index larger groups to avoid quadratic cost for
        // hot keys.
        let mut index = (group.len() > 16).then(BTreeMap::new);
        for (k, left) in group.iter().enumerate() {
            let row = bytes.row(start + k);
            let same = match &mut index {
                Some(index) => {
                    Some(*index.entry(row).or_insert(kept.len())).filter(|i| *i < kept.len())
                }
                None => {
                    (first..kept.len()).find(|i| bytes.row(start + kept[*i].row as usize) == row)
                }
            };
            match same {
                Some(i) => {
                    kept[i].weight = kept[i]
                        .weight
                        .checked_add(left.weight)
                        .ok_or_else(|| Error::internal("weight overflow"))?
                }
                None => kept.push(ConsolidatedRow { row: k as u32, ..*left }),
            }
        }
        let mut seen = false;
        let group_rows = kept.split_off(first).into_iter().filter(|l| l.weight != 0);
        kept.extend(group_rows.map(|l| ConsolidatedRow {
            row: group[l.row as usize].row,
            weight: l.weight,
            repeats: std::mem::replace(&mut seen, true),
        }));
    }
    Ok(kept)
}

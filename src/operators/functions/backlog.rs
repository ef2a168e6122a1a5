//! The changes that have waited for a stalled function. They are read in pages, in the order of
//! their keys and then of their epochs.
//!
//! A page never ends inside one epoch of one key, so what is emitted of a key is always a state
//! that its input has had.

use crate::models::numbers;
use crate::state::write::StateTable;
use crate::{StateRequest, StateRows};
use arrow::array::{Array, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::{Chunk, Error, Result, TableId, vnode};
use std::ops::Range;

pub(super) const PAGE_ROWS: usize = 4096;
/// The bytes of `_number` at the end of a key.
const NUMBER_BYTES: usize = 8;

pub(super) struct Backlog {
    table: StateTable,
    input: SchemaRef,
    /// A value whose vnode this shard owns.
    slot: i64,
    pub has_rows: bool,
    /// Where the next page begins; `None`: at the start.
    pub position: Option<Vec<u8>>,
    /// The beginning of a page.
    carried: Vec<RecordBatch>,
}

/// Stored rows that can be emitted together.
pub(super) struct BacklogPage {
    rows: RecordBatch,
    pub is_last: bool,
}

impl Backlog {
    pub fn new(desc: TableDesc, input: SchemaRef, vnodes: Range<vnode::VNode>) -> Result<Self> {
        let candidates = 16 * vnode::VNODE_COUNT;
        let slot = vnode::of_columns(&[numbers(0..candidates as i64)], candidates)?
            .iter()
            .position(|vnode| vnodes.contains(vnode));
        let slot = slot.ok_or_else(|| Error::internal("a shard has no vnode"))? as i64;
        Ok(Backlog {
            table: StateTable::new(desc)?,
            input,
            slot,
            has_rows: false,
            position: None,
            carried: Vec::new(),
        })
    }

    pub fn table(&self) -> TableId {
        self.table.desc.id
    }

    /// Stores all input of an epoch.
    pub fn append(&self, chunks: &[Chunk], epoch: i64) -> Result<Option<TableWrite>> {
        let all = Chunk::concat(&self.input, chunks)?;
        let rows = 0..all.num_rows();
        let mut columns = all.batch().columns().to_vec();
        columns.extend([self.slot, epoch].map(|value| numbers(rows.clone().map(|_| value))));
        columns.extend([
            numbers(0..rows.len() as i64),
            numbers(rows.clone().map(|row| all.weight(row))),
        ]);
        self.table.write(columns, &vec![false; rows.len()])
    }

    pub fn read(&self) -> StateRequest {
        StateRequest::Read {
            table: self.table(),
            position: self.position.clone(),
            limit: PAGE_ROWS,
        }
    }

    /// Takes the answer to [`Backlog::read`]. `None`: the page goes on. `cuts_anywhere`: the rows
    /// are only insertions.
    pub fn supply(&mut self, read: &StateRows, cuts_anywhere: bool) -> Result<Option<BacklogPage>> {
        let keys = read.keys.as_ref().ok_or_else(|| Error::internal("a page has no keys"))?;
        let group = |row: usize| &keys.value(row)[..keys.value_length(row) as usize - NUMBER_BYTES];
        let end = match read.last || cuts_anywhere {
            true => Some(keys.len()),
            false => (1..keys.len()).rev().find(|row| group(*row) != group(row - 1)),
        };
        let rows = end.unwrap_or(keys.len());
        self.position = (!read.last).then(|| keys.value(rows - 1).to_vec());
        self.carried.push(read.rows.slice(0, rows));
        end.map(|_| {
            Ok(BacklogPage {
                rows: concat_batches(read.rows.schema_ref(), &std::mem::take(&mut self.carried))?,
                is_last: read.last,
            })
        })
        .transpose()
    }

    pub fn changes(&self, page: &BacklogPage) -> Result<Chunk> {
        let (columns, options) = (
            page.rows.columns(),
            RecordBatchOptions::new().with_row_count(Some(page.rows.num_rows())),
        );
        let batch = RecordBatch::try_new_with_options(
            self.input.clone(),
            columns[..self.input.fields().len()].to_vec(),
            &options,
        )?;
        Chunk::new(batch, columns[columns.len() - 1].as_primitive().clone())
    }

    pub fn remove(&self, page: &BacklogPage) -> Result<Option<TableWrite>> {
        self.table.write(page.rows.columns().to_vec(), &vec![true; page.rows.num_rows()])
    }
}

//! Per-group multisets of one argument's values, and their state table. Compatible calls share
//! them.
//!
//! Retractable `min` and `max` and ordered-set aggregates keep them in order ([`super::counts`]),
//! DISTINCT hashed ([`super::distinct`]). Counts may be negative for a while within an epoch.

use super::counts::OrderedCounts;
use super::distinct::DistinctCounts;
use super::records::AggRows;
use super::value::{OrderedValue, ValueCodec};
use crate::state::keys::KeyTable;
use crate::state::write::StateTable;
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::DataType;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::Result;
use hashbrown::HashMap;
use std::sync::Arc;

/// The values of all groups in order.
#[derive(Default)]
struct OrderedGroups {
    groups: Vec<OrderedCounts>,
    /// Entries that changed since the last checkpoint, and whether each was in the table.
    changed: HashMap<(u32, OrderedValue), bool, foldhash::fast::RandomState>,
    bytes: usize,
}

impl OrderedGroups {
    fn add(
        &mut self,
        group: usize,
        value: OrderedValue,
        weight: i64,
        is_stored: bool,
    ) -> Result<()> {
        if weight == 0 {
            return Ok(());
        }
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, OrderedCounts::default);
        }
        let (old, new) = self.groups[group].add(&value, weight)?;
        let bytes = OrderedCounts::entry_bytes(&value);
        self.bytes = self.bytes + usize::from(old == 0) * bytes - usize::from(new == 0) * bytes;
        if !is_stored {
            self.changed.entry((group as u32, value)).or_insert(old != 0);
        }
        Ok(())
    }
}

enum ValueCounts {
    Ordered(OrderedGroups),
    Hashed(DistinctCounts),
}

/// The value multiset of every group, for one argument.
pub struct ValueSets {
    pub table: StateTable,
    /// The column of the values.
    pub argument: usize,
    /// The FILTER of each count of a value.
    pub filters: Vec<Option<usize>>,
    codec: ValueCodec,
    counts: ValueCounts,
}

static NO_VALUES: OrderedCounts = OrderedCounts::Leaf(Vec::new());

impl ValueSets {
    /// Empty sets in order, with one count for each value.
    pub fn ordered(
        desc: TableDesc,
        argument: usize,
        of: &DataType,
        filter: Option<usize>,
    ) -> Result<Self> {
        let (table, codec) = (StateTable::new(desc)?, ValueCodec::new(of.clone())?);
        Ok(ValueSets {
            table,
            argument,
            filters: vec![filter],
            codec,
            counts: ValueCounts::Ordered(OrderedGroups::default()),
        })
    }

    /// Empty sets for DISTINCT.
    pub fn hashed(
        desc: TableDesc,
        argument: usize,
        of: &DataType,
        filters: Vec<Option<usize>>,
        is_append_only: bool,
    ) -> Result<Self> {
        let counts = ValueCounts::Hashed(DistinctCounts::new(filters.len(), is_append_only));
        Ok(ValueSets {
            table: StateTable::new(desc)?,
            argument,
            filters,
            codec: ValueCodec::new(of.clone())?,
            counts,
        })
    }

    /// Counts values, with one input for each filter; see [`DistinctCounts::add`]. Sets in order
    /// return nothing.
    pub fn add(
        &mut self,
        column: &ArrayRef,
        inputs: &[AggRows<'_>],
        is_stored: bool,
    ) -> Result<Vec<Vec<i64>>> {
        let values = self.codec.values(column)?;
        match &mut self.counts {
            ValueCounts::Hashed(counts) => counts.add(&values, inputs, is_stored),
            ValueCounts::Ordered(ordered) => {
                let mut result = Ok(Vec::new());
                inputs[0].each(|row, group, weight| {
                    if let Err(error) = ordered.add(group, values.get(row), weight, is_stored) {
                        result = Err(error);
                    }
                });
                result
            }
        }
    }

    /// The values of a group, if they are kept in order.
    pub fn in_order(&self, group: u32) -> Option<&OrderedCounts> {
        let ValueCounts::Ordered(ordered) = &self.counts else { return None };
        Some(ordered.groups.get(group as usize).unwrap_or(&NO_VALUES))
    }

    /// Whether the group has no values. Only right after a checkpoint.
    pub fn is_empty(&self, group: u32) -> bool {
        match &self.counts {
            ValueCounts::Ordered(ordered) => {
                ordered.groups.get(group as usize).is_none_or(OrderedCounts::is_empty)
            }
            ValueCounts::Hashed(counts) => counts.is_empty(group),
        }
    }

    /// What changed since the last checkpoint.
    pub fn checkpoint(&mut self, keys: &KeyTable) -> Result<Option<TableWrite>> {
        let (mut groups, mut values, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        let mut weights = vec![Vec::new(); self.filters.len()];
        let mut write = |group: u32, value: OrderedValue, counts: &[i64]| {
            groups.push(group);
            values.push(value);
            deleted.push(counts.iter().all(|count| *count == 0));
            weights.iter_mut().zip(counts).for_each(|(column, count)| column.push(*count));
        };
        match &mut self.counts {
            ValueCounts::Hashed(counts) => counts.take_changes(write),
            ValueCounts::Ordered(ordered) => {
                for ((group, value), existed) in std::mem::take(&mut ordered.changed) {
                    let count = ordered.groups[group as usize].get(&value);
                    if count != 0 || existed {
                        write(group, value, &[count]);
                    }
                }
            }
        }
        let mut columns: Vec<ArrayRef> = keys.key_columns(&groups)?;
        columns.push(self.codec.column(values.iter())?);
        columns.extend(
            weights.into_iter().map(|column| Arc::new(Int64Array::from(column)) as ArrayRef),
        );
        self.table.write(columns, &deleted)
    }

    /// Keeps the values of these groups, which get the numbers 0, 1, ... Only when nothing has
    /// changed since the last checkpoint.
    pub fn keep(&mut self, kept: &[u32]) {
        match &mut self.counts {
            ValueCounts::Hashed(counts) => counts.keep(kept),
            ValueCounts::Ordered(ordered) => {
                let take = |slot: &u32| {
                    ordered.groups.get_mut(*slot as usize).map(std::mem::take).unwrap_or_default()
                };
                let groups: Vec<OrderedCounts> = kept.iter().map(take).collect();
                let bytes = groups.iter().map(OrderedCounts::memory_bytes).sum();
                *ordered = OrderedGroups { groups, bytes, changed: HashMap::default() };
            }
        }
    }

    /// Bytes of memory held, roughly.
    pub fn memory_bytes(&self) -> usize {
        match &self.counts {
            ValueCounts::Ordered(ordered) => {
                ordered.groups.capacity() * size_of::<OrderedCounts>() + ordered.bytes
            }
            ValueCounts::Hashed(counts) => counts.memory_bytes(),
        }
    }
}

//! Aggregates without an incremental form: computed from all rows of the groups that an epoch
//! touches.

use super::rows::SortedPartitions;
use crate::equality::not_distinct;
use crate::state::write::StateTable;
use crate::{OpContext, row_errors};
use arrow::array::{Array, ArrayRef, BooleanArray, new_null_array};
use arrow::compute;
use arrow::datatypes::Schema;
use eddyline_expr::aggregates::CompiledAggregate;
use eddyline_expr::errors::is_data_error;
use eddyline_protocol::plan::GroupAggNode;
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_types::{Result, TableId};
use std::sync::Arc;

/// The value of each call: arrays of one row.
type GroupResults = Vec<ArrayRef>;

/// The calls and their last emitted results.
pub struct GroupAggregates {
    calls: Vec<(CompiledAggregate, String)>,
    /// By slot; `None`: not computed since the start.
    last: Vec<Option<GroupResults>>,
    global: Option<GlobalGroup>,
}

/// A global aggregate always has one row. Whether it was emitted must survive a restart.
struct GlobalGroup {
    table: StateTable,
    emitted: bool,
    persisted: bool,
}

/// The slots and values of changed groups.
#[derive(Default)]
pub struct GroupDeltas {
    /// The group of each row.
    pub slots: Vec<u32>,
    /// The signed weight of each row.
    pub weights: Vec<i64>,
    values: Vec<GroupResults>,
}

impl GroupDeltas {
    fn push(&mut self, slot: u32, weight: i64, values: GroupResults) {
        self.slots.push(slot);
        self.weights.push(weight);
        self.values.push(values);
    }

    /// One column for each call.
    pub fn columns(&self) -> Result<Vec<ArrayRef>> {
        let calls = self.values.first().map_or(0, Vec::len);
        let column = |call: usize| {
            let parts: Vec<&dyn Array> = self.values.iter().map(|v| v[call].as_ref()).collect();
            Ok(compute::concat(&parts)?)
        };
        (0..calls).map(column).collect()
    }
}

impl GroupAggregates {
    /// Compiles the calls of a node over its input.
    pub fn new(
        node: &GroupAggNode,
        input: &Schema,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let calls = node
            .calls
            .iter()
            .map(|f| Ok((CompiledAggregate::compile(&f.bytes, input)?, f.text.clone())));
        let global = match node.global {
            Some(table) => Some(GlobalGroup {
                table: StateTable::new(tables(table)?)?,
                emitted: false,
                persisted: false,
            }),
            None => None,
        };
        Ok(GroupAggregates { calls: calls.collect::<Result<_>>()?, last: Vec::new(), global })
    }

    /// The table that records whether the global row was emitted.
    pub fn table(&self) -> Option<TableId> {
        self.global.as_ref().map(|g| g.table.desc.id)
    }

    /// Restores the fact that the global row was emitted.
    pub fn load(&mut self) {
        if let Some(global) = &mut self.global {
            (global.emitted, global.persisted) = (true, true);
        }
    }

    /// Whether the global row must be emitted even without input.
    pub fn needs_initial_row(&self) -> bool {
        self.global.as_ref().is_some_and(|g| !g.emitted)
    }

    /// Drops cached results after slots were renumbered.
    pub fn invalidate_cache(&mut self) {
        self.last = Vec::new();
    }

    fn exists(&self, partitions: &SortedPartitions, slot: u32) -> bool {
        match &self.global {
            Some(global) => global.emitted,
            None => !partitions.list(slot).is_empty(),
        }
    }

    fn values(
        &self,
        partitions: &SortedPartitions,
        slot: u32,
        mut cx: Option<&mut OpContext>,
    ) -> Result<GroupResults> {
        let mut rows = Vec::new();
        for row in partitions.list(slot) {
            rows.extend(std::iter::repeat_n(*row, partitions.weight(*row).max(0) as usize));
        }
        let value = |(call, text): &(CompiledAggregate, String)| {
            let columns = call
                .columns()
                .iter()
                .map(|c| partitions.gather(*c, &rows))
                .collect::<Result<_>>()?;
            match call.evaluate(columns, rows.len()) {
                Err(e) if is_data_error(&e) => {
                    if let Some(cx) = &mut cx {
                        row_errors::record_call(cx, text, &e);
                    }
                    Ok(new_null_array(call.data_type(), 1))
                }
                value => value,
            }
        };
        self.calls.iter().map(value).collect()
    }

    /// The group's result before the epoch. Call this before applying the epoch's change.
    pub fn before(
        &mut self,
        partitions: &SortedPartitions,
        slot: u32,
    ) -> Result<Option<GroupResults>> {
        if !self.exists(partitions, slot) {
            return Ok(None);
        }
        match self.last.get_mut(slot as usize).and_then(Option::take) {
            Some(values) => Ok(Some(values)),
            None => self.values(partitions, slot, None).map(Some),
        }
    }

    /// Recomputes the group's result and records the difference.
    pub fn after(
        &mut self,
        partitions: &SortedPartitions,
        slot: u32,
        before: Option<GroupResults>,
        out: &mut GroupDeltas,
        cx: &mut OpContext,
    ) -> Result<()> {
        if let Some(global) = &mut self.global {
            global.emitted = true;
        }
        let now = if self.exists(partitions, slot) {
            Some(self.values(partitions, slot, Some(cx))?)
        } else {
            None
        };
        if self.last.len() <= slot as usize {
            self.last.resize(slot as usize + 1, None);
        }
        self.last[slot as usize] = now.clone();
        if let (Some(old), Some(new)) = (&before, &now) {
            let same = old
                .iter()
                .zip(new)
                .map(|(a, b)| Ok(not_distinct(a, b)?.value(0)))
                .collect::<Result<Vec<_>>>()?;
            if !same.contains(&false) {
                return Ok(());
            }
        }
        if let Some(old) = before {
            out.push(slot, -1, old);
        }
        if let Some(new) = now {
            out.push(slot, 1, new);
        }
        Ok(())
    }

    /// Persists that the global row was emitted.
    pub fn checkpoint(&mut self) -> Result<Option<TableWrite>> {
        match &mut self.global {
            Some(global) if global.emitted && !global.persisted => {
                global.persisted = true;
                global.table.write(vec![Arc::new(BooleanArray::from(vec![true]))], &[false])
            }
            _ => Ok(None),
        }
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.last.len() * 24
            + self.last.iter().flatten().flatten().map(|v| v.get_array_memory_size()).sum::<usize>()
    }
}

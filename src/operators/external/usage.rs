//! What the calls of an operator have used of their budget. It is stored with the results, so a
//! restart does not renew the budget.

use super::queue::CallQueue;
use crate::models::numbers;
use crate::state::write::StateTable;
use crate::{OpContext, StateRequest};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use eddyline_protocol::TableDesc;
use eddyline_types::Result;

/// The consumption in one period of a budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BudgetUsage {
    /// In Unix milliseconds.
    pub period_start_ms: u64,
    pub requests: u64,
    pub tokens: u64,
}

impl BudgetUsage {
    /// Nothing, if that period is a later one. A clock that is set back renews no budget.
    pub fn in_period(self, period_start_ms: u64) -> Self {
        if period_start_ms > self.period_start_ms {
            BudgetUsage { period_start_ms, ..BudgetUsage::default() }
        } else {
            self
        }
    }
}

/// The table of one row that holds it.
pub(super) struct UsageTable {
    table: StateTable,
    /// `None` until it is read.
    stored: Option<BudgetUsage>,
}

impl UsageTable {
    pub fn new(desc: TableDesc) -> Result<Self> {
        Ok(UsageTable { table: StateTable::new(desc)?, stored: None })
    }

    pub fn is_loaded(&self) -> bool {
        self.stored.is_some()
    }

    pub fn request(&self) -> Result<StateRequest> {
        Ok(StateRequest::Get {
            table: self.table.desc.id,
            keys: self.table.codec.encode(&[numbers([0])], 1)?,
        })
    }

    pub fn load(&mut self, rows: &RecordBatch, queue: &CallQueue) {
        let [period_start_ms, requests, tokens] = [1, 2, 3].map(|at| {
            rows.column(at)
                .as_primitive::<Int64Type>()
                .values()
                .first()
                .map_or(0, |number| *number as u64)
        });
        queue.restore_usage(*self.stored.insert(BudgetUsage { period_start_ms, requests, tokens }));
    }

    pub fn save(&mut self, usage: BudgetUsage, cx: &mut OpContext) -> Result<()> {
        let Some(stored) = self.stored.as_mut().filter(|stored| **stored != usage) else {
            return Ok(());
        };
        (*stored, cx.is_changed) = (usage, true);
        let columns = [0, usage.period_start_ms, usage.requests, usage.tokens]
            .map(|number| numbers([number as i64]));
        cx.writes.extend(self.table.write(columns.into(), &[false])?);
        Ok(())
    }
}

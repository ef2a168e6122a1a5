//! The rows that a GIN index finds.

use super::select::{SourceMatches, matched};
use super::{DirectAbort, DirectResult, DirectRows, DirectRun, MAX_ROWS, ONE_ROW, STEP_ROWS};
use crate::term_index::TermIndex;
use arrow::array::Array;
use arrow::datatypes::DataType;
use eddyline_expr::direct::{DirectRead, TermRead};
use eddyline_expr::index_terms::TermSearch;

impl DirectRun<'_> {
    /// Searches once for each left row if the conditions depend on them, and otherwise once.
    pub(super) async fn by_terms(
        &mut self,
        read: &DirectRead,
        types: &[DataType],
        terms: &TermRead,
        left: &DirectRows,
    ) -> DirectResult<SourceMatches> {
        let (table, index) = (self.reader(read, types)?, self.open(terms.index)?);
        self.reader(&terms.checked, &terms.checked_types)?;
        let left = if terms.is_correlated { left } else { &ONE_ROW };
        let mut operands = Vec::with_capacity(terms.conditions.len());
        for (.., operand) in &terms.conditions {
            operands.push(self.column(operand, left).await?);
        }
        let mut parts = Vec::with_capacity(left.count);
        for row in 0..left.count {
            let mut search = TermSearch::default();
            for ((key, operator, _), values) in terms.conditions.iter().zip(&operands) {
                search.add(*key, *operator, values, row)?;
            }
            let found = TermIndex { index: &index, table: &table }
                .search(&search, MAX_ROWS - self.rows)
                .await?;
            let found = found.ok_or(DirectAbort::FallBack)?;
            self.spend(STEP_ROWS + found.keys.len(), 0)?;
            let mut rows = match found.is_exact {
                true if read.columns.is_empty() => {
                    DirectRows { columns: Vec::new(), count: found.keys.len() }
                }
                true => self.get(&table, &found.keys, &read.columns).await?.1,
                false => {
                    let mut rows = self.get(&table, &found.keys, &terms.checked.columns).await?.1;
                    if rows.count == 0 {
                        continue;
                    }
                    rows.columns.extend(left.repeated(&vec![row as u32; rows.count])?.columns);
                    self.filtered(rows, &terms.checks).await?
                }
            };
            rows.columns.truncate(read.columns.len());
            parts.push((row, rows));
        }
        matched(parts)
    }
}

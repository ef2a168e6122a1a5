//! The match counts of padded rows. They are not stored, but computed when rows are read.

use super::{HashJoin, PAIRS};
use crate::OpContext;
use arrow::datatypes::{Field, Schema};
use eddyline_types::chunk::batch_of;
use eddyline_types::{Chunk, Result};
use std::sync::Arc;

impl HashJoin {
    /// Recomputes the match counts of loaded rows from the two sides.
    pub(super) fn count_matches(&mut self) -> Result<()> {
        for (port, rows) in std::mem::take(&mut self.loaded).into_iter().enumerate() {
            if rows.is_empty() {
                continue;
            }
            for part in rows.chunks(self.sides[port].rows.batch_rows(PAIRS)) {
                let columns = self.sides[port].rows.gather_all(part)?;
                let fields = columns.iter().enumerate().map(|(at, column)| {
                    Field::new(format!("c{at}"), column.data_type().clone(), true)
                });
                let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
                let chunk = Chunk::append_only(batch_of(schema, columns, part.len())?);
                let slots = self.slots(port, &chunk)?;
                let counts = self.resident_matches(port, &chunk, &slots)?;
                if let Some(matched) = &mut self.sides[port].matched {
                    part.iter().zip(counts).for_each(|(row, count)| matched[*row as usize] = count);
                }
            }
        }
        Ok(())
    }

    /// For each row, the sum of the weights of the resident rows that match it.
    pub(super) fn resident_matches(
        &mut self,
        port: usize,
        chunk: &Chunk,
        slots: &[u32],
    ) -> Result<Vec<i64>> {
        let mut counts = vec![0; slots.len()];
        let mut cursor = self.cursor(port, chunk, slots)?;
        while cursor.row < slots.len() {
            let other_side = &self.sides[1 - port];
            self.pairs.collect(&mut cursor, slots, &self.keys, other_side, PAIRS, slots.len());
            // Errors of the condition were recorded when the rows were first joined.
            let pass = self.passing(port, chunk, None, &mut OpContext::default())?;
            for (k, (own, other)) in self.pairs.own.iter().zip(&self.pairs.other).enumerate() {
                if pass.as_ref().is_none_or(|pass| pass.value(k)) {
                    counts[*own as usize] += other_side.rows.weight(*other);
                }
            }
        }
        Ok(counts)
    }
}

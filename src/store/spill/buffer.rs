//! Moves the epochs of a large commit from the shared buffer to temporary files. Its checkpoint
//! merges them into SSTs of one epoch.

use super::{SpillTarget, on_blocking_thread};
use crate::buffer::SealedTable;
use crate::spilled_runs::merge;
use crate::store::Store;
use crate::upload::memory_sources;
use eddyline_types::{Epoch, Result, TableId};

impl Store {
    /// Spills what the tables have buffered up to an epoch, unless that is little. The uncommitted
    /// epochs below it must have no readers.
    pub async fn spill(&self, tables: &[TableId], epoch: Epoch) -> Result<()> {
        let shares = self.with_buffer(|buffer| buffer.spillable(tables, epoch));
        if shares
            .iter()
            .flat_map(|share| &share.blocks)
            .map(|block| block.memory_bytes())
            .sum::<usize>()
            < self.spill_bytes() / 2
        {
            return Ok(());
        }
        let store = self.clone();
        on_blocking_thread(async move {
            let file = store.temporary_file()?;
            for share in shares {
                let ticket = share.ticket();
                let SealedTable { table, blocks, large, mut spilled, .. } = share;
                let Some(schema) = blocks.last().map(|block| block.rows.schema()) else { continue };
                let target = SpillTarget { store: store.clone(), table, schema };
                let mut sources = memory_sources(blocks);
                sources.extend(large.sources(table, &target.schema));
                spilled.push(target.write(&file, merge(sources, epoch, true), epoch).await?);
                store.with_buffer(|buffer| buffer.set_spilled(ticket, epoch, spilled.clone()));
                spilled.compact(&target).await?;
                store.with_buffer(|buffer| buffer.set_spilled(ticket, epoch, spilled));
            }
            Ok(())
        })
        .await
    }
}

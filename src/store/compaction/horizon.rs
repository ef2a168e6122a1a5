//! Rounds the horizon of a table with change feeds down to one of its commits.
//!
//! A feed's position is the last commit that it has read, which in an idle table is older than any
//! retention. The position must stay valid until a later change expires. A lower horizon is always
//! safe, since it only keeps more versions.

use super::PlannedCompaction;
use eddyline_types::{Epoch, Result, TableId};
use futures::future::try_join_all;
use std::collections::BTreeMap;

const CONCURRENT_TABLES: usize = 16;
const BLOCKS_PER_REQUEST: usize = 32;
/// The search ends when it has narrowed the distance to the horizon by this factor. In a busy
/// table, the first blocks do that.
const PRECISION: u64 = 16;

impl PlannedCompaction {
    /// The oldest readable epoch after the task, for each table that retains history.
    pub(super) async fn horizons(&self) -> Result<BTreeMap<TableId, Epoch>> {
        let retention = &self.store.inner.history;
        let mut horizons = retention.left(&self.task, &self.version);
        let mut advancing = Vec::from_iter(retention.followed().into_keys());
        advancing.retain(|table| {
            horizons.get(table) > self.version.history.get(table)
                && !self.task.salvaged.contains(table)
        });
        for tables in advancing.chunks(CONCURRENT_TABLES) {
            let searches = Vec::from_iter(
                tables.iter().map(|table| self.last_expired_commit(*table, horizons[table])),
            );
            let found = try_join_all(searches).await?;
            horizons.extend(tables.iter().copied().zip(found));
        }
        Ok(horizons)
    }

    /// The newest epoch up to `horizon` among the table's merged rows, or one close to it; zero if
    /// there is none.
    async fn last_expired_commit(&self, table: TableId, horizon: Epoch) -> Result<Epoch> {
        let mut files = Vec::new();
        for info in self
            .task
            .merged
            .iter()
            .flatten()
            .filter(|info| info.epochs.0 <= horizon && info.part(table).is_some())
        {
            files.push(self.store.inner.levels().open_file(info));
        }
        let reads = Vec::from_iter(files.iter().map(|file| file.section(table)));
        let sections = try_join_all(reads).await?;
        let later =
            |last: Epoch, epoch: Epoch| if epoch <= horizon { last.max(epoch) } else { last };
        let mut last = Epoch::ZERO;
        for block in sections.iter().flatten().flat_map(|section| &section.index.blocks) {
            last = later(later(last, block.epochs.0), block.epochs.1);
        }
        let goal = Epoch(horizon.0 - (horizon.0 - last.0) / PRECISION);
        for (file, section) in files.iter().zip(&sections) {
            let Some(section) = section else { continue };
            for (number, blocks) in section.index.blocks.chunks(BLOCKS_PER_REQUEST).enumerate() {
                if last < goal
                    && blocks
                        .iter()
                        .any(|block| (block.epochs.0..block.epochs.1).contains(&horizon))
                {
                    let start = number * BLOCKS_PER_REQUEST;
                    for block in
                        file.blocks(section, start..start + blocks.len(), Some(&[])).await?
                    {
                        last = (0..block.len()).map(|row| block.epoch(row)).fold(last, later);
                    }
                }
            }
        }
        Ok(last)
    }
}

//! Flushes the replicated memtable: the rows of all tables in its oldest segment become one SST of
//! level 0.

use crate::memtable::MemtableRun;
use crate::scheduler::claims::MEMTABLE_LEVEL;
use crate::sst::write::SstBuilder;
use crate::store::Store;
use eddyline_env::clock;
use eddyline_protocol::fence::SstOrigin;
use eddyline_protocol::{StoreVersion, VersionDelta};
use eddyline_types::Result;
use std::time::Duration;

/// A flush is due at this fraction of the memtable's limit, which leaves room for the commits
/// during the flush.
const DUE_FRACTION: u64 = 4;
/// Polling costs less than waking at every commit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Store {
    /// Waits until the memtable has had rows for the flush interval, is large, or holds up a
    /// compaction.
    pub async fn wait_for_flush(&self) {
        let mut versions = self.versions();
        while self.inner.levels().version.memtable.is_empty() && versions.changed().await.is_ok() {}
        let start = clock::now();
        let is_due = || {
            let StoreVersion { memtable, vacuum, .. } = &*self.inner.levels().version;
            memtable.bytes() * DUE_FRACTION >= self.inner.config.memtable_bytes
                || memtable.pinned_files() > 0
                || memtable.sequence().start < vacuum.flush_below
        };
        while start.elapsed() < self.inner.config.flush_interval && !is_due() {
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes the oldest segment and passes the delta to `commit`; `None` if the memtable is empty
    /// or another flush runs.
    pub async fn flush_once<T>(
        &self,
        commit: impl FnOnce(VersionDelta) -> T,
    ) -> Result<Option<T::Output>>
    where
        T: Future,
    {
        let (_claim, levels) = {
            let claims = &mut self.inner.scheduler.lock().claims;
            if claims.busy_levels().contains(&MEMTABLE_LEVEL) {
                return Ok(None);
            }
            let levels = self.inner.levels();
            (claims.claim(&levels.version, [MEMTABLE_LEVEL].into()), levels)
        };
        let Some(oldest) = levels.memtable.first() else { return Ok(None) };
        let live =
            oldest.tables.iter().filter(|(table, _)| levels.version.committed.contains_key(*table));
        let tables: Vec<_> = live
            .map(|(table, runs)| {
                (*table, MemtableRun::over(runs.to_vec()), self.inner.prefix_bytes(*table))
            })
            .collect();
        let flushed = Some(oldest.segment.blocks.clone());
        let writer = SstOrigin::Compaction(levels.version.id);
        // A stalled flush must not pin files.
        drop(levels);
        let sizes = self.inner.sizes();
        let encode = move |files| async move {
            let mut builder = SstBuilder::new(sizes)?;
            for (table, run, prefix) in tables {
                let block = run.block()?;
                builder.start_table(table, block.rows.schema_ref(), prefix)?;
                builder.add(block.as_ref().clone())?;
            }
            crate::upload::send(builder, &files).await
        };
        let added = self
            .inner
            .put_files(writer, |_, _| None, encode)
            .await?
            .into_iter()
            .map(|file| (0, file))
            .collect();
        Ok(Some(commit(VersionDelta { added, flushed, ..VersionDelta::default() }).await))
    }
}

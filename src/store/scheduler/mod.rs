//! Chooses the next compaction, without I/O. `picker` finds a task in a version, `claims` keep
//! concurrent tasks apart, and `records` remember the finished ones. `isolation` works around damaged
//! files.

pub(crate) mod claims;
mod isolation;
pub(crate) mod picker;
pub(crate) mod records;

use claims::LevelClaims;
use eddyline_env::clock;
use eddyline_protocol::StoreVersion;
use picker::{CompactionPicker, CompactionTask};
use std::collections::BTreeSet;
use std::time::Duration;

/// Between searches for deleted rows. Under heavy churn every checkpoint would otherwise cause a
/// full merge.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct CompactionScheduler {
    pub claims: LevelClaims,
    last_reclaim: Option<clock::Instant>,
    /// The request for a full compaction that is being served, and the files of level 0 that it
    /// includes.
    vacuum: Option<(u64, BTreeSet<String>)>,
}

impl CompactionScheduler {
    pub(crate) fn pick(
        &mut self,
        version: &StoreVersion,
        picker: &CompactionPicker<'_>,
    ) -> Option<CompactionTask> {
        if let Some(task) = isolation::task(version, picker) {
            // Other tasks would keep its levels busy, and fail on the damage.
            return picker.is_free(&task.levels).then_some(task);
        }
        if let Some(task) = picker.housekeeping() {
            return Some(task);
        }
        let progress = version.vacuum;
        let level_0 = || version.levels.iter().take(1).flatten().map(|file| &file.object);
        self.vacuum.take_if(|(request, _)| *request <= progress.completed);
        if progress.requested > progress.completed
            && version.memtable.sequence().start >= progress.flush_below
        {
            self.vacuum.get_or_insert_with(|| (progress.requested, level_0().cloned().collect()));
        }
        match &self.vacuum {
            Some((_, files)) if level_0().any(|file| files.contains(file)) => picker.level_0(1),
            // Merges of level 0 alone cannot keep the other levels busy for ever.
            Some((request, _)) => {
                picker.vacuum(*request).or_else(|| picker.level_0(picker::SMALL_FAN_IN))
            }
            None => picker.by_size().or_else(|| self.reclaim(picker)),
        }
    }

    fn reclaim(&mut self, picker: &CompactionPicker<'_>) -> Option<CompactionTask> {
        if !picker.are_levels_idle()
            || self.last_reclaim.is_some_and(|at| at.elapsed() < RECLAIM_INTERVAL)
        {
            return None;
        }
        self.last_reclaim = Some(clock::now());
        picker.by_garbage()
    }
}

//! Lets compaction go on around a damaged file.
//!
//! The damaged table's parts of that file and of all older ones move, unchanged, into levels below
//! the deepest, which no other task touches. All other tables are merged out of those files. Reads
//! find the same rows as before, and fail on the same blocks. The parts are merged back once the
//! file is whole again, or the table is salvaged or dropped.

use super::picker::{CompactionPicker, CompactionTask, DEEPEST_LEVEL};
use eddyline_protocol::{SstInfo, StoreVersion};
use eddyline_types::TableId;
use std::sync::Arc;

const FIRST_ISOLATED_LEVEL: usize = DEEPEST_LEVEL + 1;

/// The task after which exactly the damaged tables are isolated, unless they are.
pub(super) fn task(
    version: &StoreVersion,
    picker: &CompactionPicker<'_>,
) -> Option<CompactionTask> {
    let isolated =
        version.levels.iter().skip(FIRST_ISOLATED_LEVEL).filter(|files| !files.is_empty());
    let stays = |table: TableId| {
        version.damage_of(table).next().is_some() && !version.salvaging.contains(&table)
    };
    let is_damaged =
        |file: &Arc<SstInfo>| version.damaged.iter().any(|(_, object)| *object == file.object);
    let runs = Vec::from_iter(picker.runs());
    let first = match runs.iter().position(|(_, files)| files.iter().any(is_damaged)) {
        // The runs of level 0 are merged together.
        Some(damaged) if runs[damaged].0 == 0 => 0,
        Some(damaged) => damaged,
        None if isolated
            .clone()
            .flatten()
            .flat_map(|file| &file.tables)
            .all(|part| stays(part.table)) =>
        {
            return None;
        }
        None => runs.iter().position(|(level, _)| *level == DEEPEST_LEVEL).unwrap_or(runs.len()),
    };
    let levels = runs[first..].iter().map(|(level, _)| *level);
    let mut task = CompactionTask {
        level: DEEPEST_LEVEL as u32,
        levels: levels.chain([DEEPEST_LEVEL]).collect(),
        salvaged: version.salvaging.iter().copied().collect(),
        ..CompactionTask::default()
    };
    let mut level = FIRST_ISOLATED_LEVEL as u32;
    for files in runs[first..].iter().map(|(_, files)| *files).chain(isolated.map(Vec::as_slice)) {
        let mut merged = Vec::new();
        for file in files {
            task.isolated.extend(file.only(stays).map(|part| (level, part)));
            match file.only(|table| !stays(table)) {
                Some(rest) => merged.push(Arc::new(rest)),
                None => task.deleted.push(file.clone()),
            }
        }
        task.merged.extend((!merged.is_empty()).then_some(merged));
        level = task.isolated.last().map_or(level, |(last, _)| last + 1);
    }
    Some(task)
}

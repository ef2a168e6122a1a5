//! What to compact next: a pure function of a version.
//!
//! Runs are ordered by age: every file of level 0 is one, newest first; then every other level. Tiered: when enough runs of one size class
//! are at the young end they become one run, so a row is rewritten once per class (about log4 of the data over an upload). Lazily leveled at
//! the bottom: when all younger runs together outgrow the oldest one, everything merges, which bounds dead bytes to about the live ones.
//! A large file that overlaps no other input is moved without a rewrite, so cold tables add no write amplification.

use eddyline_protocol::{SstInfo, StoreVersion};
use eddyline_types::{Epoch, TableId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The level of the first run ever made; younger runs take the levels above it.
const DEEPEST_LEVEL: usize = 30;
/// Runs smaller than the target file size divided by this share one size class, such as the uploads of a quiet system.
const SMALLEST_CLASS: u64 = 16;
/// Runs of the smallest class that start a merge.
const SMALL_FAN_IN: usize = 8;
/// Runs of any other class that start a merge.
const FAN_IN: usize = 4;

/// Runs that one compaction merges: each costs memory and comparisons.
const MAX_RUNS: usize = 64;

/// One compaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CompactionTask {
    /// Input runs, newest first. Within a run, each table's files are sorted and disjoint.
    pub merged: Vec<Vec<Arc<SstInfo>>>,
    /// Files that only change their level.
    pub moved: Vec<Arc<SstInfo>>,
    /// Files that hold only dropped tables, and are removed.
    pub deleted: Vec<Arc<SstInfo>>,
    /// The output level.
    pub level: u32,
    /// Files older than those of the task: a tombstone above one of their keys must be kept.
    pub older: Vec<Arc<SstInfo>>,
    /// Files that stay in the output's level: output files are cut so that none spans one of them.
    pub beside: Vec<Arc<SstInfo>>,
}

struct SortedRun {
    level: usize,
    files: Vec<Arc<SstInfo>>,
    bytes: u64,
}

impl SortedRun {
    fn spans(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_some_and(|epoch| self.files.iter().any(|f| (f.epochs.0..=f.epochs.1).contains(&epoch)))
    }

    fn newest(&self) -> Option<Epoch> {
        self.files.iter().map(|f| f.epochs.1).max()
    }
}

/// The most useful task, or `None` if none is needed. `file_bytes` is the target file size; `all` compacts until one run is left.
pub(crate) fn pick(version: &StoreVersion, file_bytes: u64, all: bool) -> Option<CompactionTask> {
    let mut version = version.clone();
    if let Some(uploads) = Arc::make_mut(&mut version.levels).first_mut() {
        uploads.truncate(uploads.len().saturating_sub(version.memtable.pinned_files()));
    }
    let version = &version;
    let dropped: BTreeSet<TableId> = version.dropped.iter().copied().collect();
    let deleted: Vec<_> = version.files().filter(|f| f.tables.iter().all(|t| dropped.contains(&t.table))).cloned().collect();
    if !deleted.is_empty() {
        return Some(CompactionTask { deleted, ..CompactionTask::default() });
    }
    let runs = runs(version);
    let smallest = (file_bytes / SMALLEST_CLASS).max(1);
    let count = match all {
        true => (runs.len() > 1).then_some(runs.len()),
        false => young_runs(&runs, smallest).or_else(|| all_runs(&runs, smallest)).or_else(|| no_slot(&runs)),
    };
    count.map(|count| task(version, &runs, count, file_bytes)).or_else(|| mostly_dropped(version, &dropped))
}

/// Whether all that is not newer than `epoch` is in the oldest run.
pub(crate) fn is_one_run(version: &StoreVersion, epoch: Epoch) -> bool {
    runs(version).split_last().is_none_or(|(_, young)| young.iter().flat_map(|r| &r.files).all(|f| f.epochs.0 > epoch))
}

fn runs(version: &StoreVersion) -> Vec<SortedRun> {
    let run = |level, files: Vec<Arc<SstInfo>>| SortedRun { level, bytes: files.iter().map(|f| f.size_bytes).sum(), files };
    let mut runs = vec![];
    for (level, files) in version.levels.iter().enumerate().filter(|(_, files)| !files.is_empty()) {
        if level == 0 {
            runs.extend(files.iter().rev().map(|f| run(0, vec![f.clone()])));
        } else {
            runs.push(run(level, files.clone()));
        }
    }
    runs
}

/// Size classes grow by 4.
fn class(bytes: u64, smallest: u64) -> u32 {
    (bytes / smallest).checked_ilog(4).map_or(0, |c| c + 1)
}

/// How many runs from the young end to merge because one class is full.
fn young_runs(runs: &[SortedRun], smallest: u64) -> Option<usize> {
    let class = |run: &SortedRun| class(run.bytes, smallest);
    let highest = runs.iter().map(class).max()?;
    (0..=highest).find_map(|limit| {
        let window = runs.iter().take_while(|r| class(r) <= limit).count();
        let full = runs[..window].iter().filter(|r| class(r) == limit).count();
        (full >= if limit == 0 { SMALL_FAN_IN } else { FAN_IN }).then_some(window)
    })
}

/// All runs, when the younger ones together are larger than the oldest.
fn all_runs(runs: &[SortedRun], smallest: u64) -> Option<usize> {
    let (oldest, young) = runs.split_last()?;
    let bytes: u64 = young.iter().map(|r| r.bytes).sum();
    let fan_in = if oldest.bytes < smallest { SMALL_FAN_IN } else { FAN_IN };
    (runs.len() >= fan_in && bytes > oldest.bytes).then_some(runs.len())
}

/// Merges levels 0 and 1 when level 0 needs compaction and no level is free, which the size classes make very unlikely.
fn no_slot(runs: &[SortedRun]) -> Option<usize> {
    let young = runs.iter().take_while(|r| r.level <= 1).count();
    (young > SMALL_FAN_IN && runs[young - 1].level == 1).then_some(young)
}

fn task(version: &StoreVersion, runs: &[SortedRun], mut count: usize, file_bytes: u64) -> CompactionTask {
    // Level 0 merges into the free level above the next run; if there is none, that run joins.
    let level = loop {
        let oldest = &runs[count - 1];
        let next = runs.get(count).map_or(DEEPEST_LEVEL + 1, |r| r.level);
        if oldest.level > 0 {
            break oldest.level;
        }
        if next > 1 {
            break next - 1;
        }
        count += 1;
    };
    let (young, rest) = runs.split_at(count);
    // What is newest stays in level 0, above the output.
    let mut waiting = young.iter().take_while(|r| r.level == 0).count().min(count.saturating_sub(MAX_RUNS));
    // Merged rows all get the newest epoch among them, also those that another node's file of this epoch supersedes.
    while waiting > 0 && young[waiting].spans(young[waiting - 1].newest()) {
        waiting -= 1;
    }
    let inputs = &young[waiting..];
    let files: Vec<&Arc<SstInfo>> = inputs.iter().flat_map(|r| &r.files).collect();
    let alone = |file: &Arc<SstInfo>| {
        file.size_bytes * 2 >= file_bytes
            && file.tables.iter().all(|t| !version.dropped.contains(&t.table))
            && files.iter().all(|other| other.object == file.object || !overlap(file, other))
    };
    let mut task =
        CompactionTask { level: level as u32, older: rest.iter().flat_map(|r| r.files.clone()).collect(), ..CompactionTask::default() };
    for run in inputs {
        let (kept, merged): (Vec<_>, Vec<_>) = run.files.iter().cloned().partition(|f| alone(f));
        if !merged.is_empty() {
            task.merged.push(merged);
        }
        if run.level == level { task.beside.extend(kept) } else { task.moved.extend(kept) }
    }
    // One run alone has nothing to merge with.
    if task.merged.len() == 1 && task.merged[0].iter().all(|f| f.tables.iter().all(|t| !version.dropped.contains(&t.table))) {
        let only = task.merged.remove(0);
        let stays = |f: &Arc<SstInfo>| version.levels.get(level).is_some_and(|l| l.iter().any(|g| g.object == f.object));
        let (kept, moved): (Vec<_>, Vec<_>) = only.into_iter().partition(stays);
        task.beside.extend(kept);
        task.moved.extend(moved);
    }
    task
}

/// Rewrites, in the same level, a file whose rows mostly belong to dropped tables.
fn mostly_dropped(version: &StoreVersion, dropped: &BTreeSet<TableId>) -> Option<CompactionTask> {
    let dead = |f: &SstInfo| f.tables.iter().filter(|t| dropped.contains(&t.table)).map(|t| t.rows).sum::<u64>() * 2 > f.rows;
    let (level, file) =
        version.levels.iter().enumerate().skip(1).flat_map(|(l, files)| files.iter().map(move |f| (l, f))).find(|(_, f)| dead(f))?;
    let others =
        |range: std::ops::Range<usize>| version.levels[range].iter().flatten().filter(|f| f.object != file.object).cloned().collect();
    Some(CompactionTask {
        merged: vec![vec![file.clone()]],
        level: level as u32,
        older: others(level + 1..version.levels.len()),
        beside: others(level..level + 1),
        ..CompactionTask::default()
    })
}

/// Whether the key ranges of two files overlap for any table.
pub(crate) fn overlap(a: &SstInfo, b: &SstInfo) -> bool {
    a.tables.iter().any(|x| b.tables.iter().any(|y| x.table == y.table && x.first_key <= y.last_key && y.first_key <= x.last_key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::VersionDelta;
    use eddyline_protocol::version::SstTable;

    const MB: u64 = 1 << 20;

    fn file(name: &str, size: u64, table: u32, keys: (u8, u8)) -> SstInfo {
        let tables = vec![SstTable { table: TableId(table), first_key: vec![keys.0], last_key: vec![keys.1], rows: 10 }];
        SstInfo { object: name.into(), size_bytes: size, rows: 10, tombstones: 0, tables, epochs: (Epoch(1), Epoch(1)) }
    }

    fn version(files: Vec<(u32, SstInfo)>) -> StoreVersion {
        StoreVersion::default().apply(&VersionDelta { added: files, ..Default::default() }).unwrap()
    }

    fn names(task: &CompactionTask) -> Vec<Vec<&str>> {
        task.merged.iter().map(|run| run.iter().map(|f| f.object.as_str()).collect()).collect()
    }

    #[test]
    fn small_uploads_merge_eight_at_a_time_newest_first() {
        let files = |n: usize| (0..n).map(|i| (0, file(&format!("f{i}"), MB, 1, (0, 9)))).collect::<Vec<_>>();
        assert_eq!(pick(&version(files(7)), 64 * MB, false), None);
        let task = pick(&version(files(8)), 64 * MB, false).unwrap();
        assert_eq!(task.level, DEEPEST_LEVEL as u32);
        assert_eq!(names(&task)[0], ["f7"]);
        assert_eq!(task.merged.len(), 8);
    }

    #[test]
    fn of_many_runs_the_oldest_merge_first() {
        let at = |i: u64, epoch| SstInfo { epochs: (Epoch(epoch), Epoch(epoch)), ..file(&format!("f{i}"), MB, 1, (0, 9)) };
        let mut files: Vec<_> = (0..200).map(|i| (0, at(i, 2 + i))).collect();
        files.push((30, file("old", MB, 1, (0, 9))));
        let task = pick(&version(files.clone()), 64 * MB, false).unwrap();
        assert_eq!((task.level, task.merged.len()), (30, MAX_RUNS));
        assert_eq!((names(&task)[0][0], names(&task)[MAX_RUNS - 2][0], names(&task)[MAX_RUNS - 1][0]), ("f62", "f0", "old"));
        // What several nodes have written in one epoch stays together.
        files[63].1 = at(63, 64);
        files[64].1 = at(64, 64);
        assert_eq!(names(&pick(&version(files), 64 * MB, false).unwrap())[0], ["f64"]);
    }

    #[test]
    fn younger_runs_stay_above_older_ones() {
        let mut files: Vec<_> = (0..4).map(|i| (0, file(&format!("f{i}"), 8 * MB, 1, (0, 9)))).collect();
        files.push((30, file("old", 1000 * MB, 1, (0, 9))));
        let task = pick(&version(files.clone()), 64 * MB, false).unwrap();
        assert_eq!((task.level, task.merged.len(), task.older.len()), (29, 4, 1));
        // A run of the same class joins, and the output takes its place.
        files.push((29, file("mid", 9 * MB, 1, (0, 9))));
        let task = pick(&version(files), 64 * MB, false).unwrap();
        assert_eq!((task.level, task.merged.len(), task.older.len()), (29, 5, 1));
    }

    #[test]
    fn everything_merges_when_the_young_outgrow_the_old() {
        let files = vec![
            (28, file("a", 70 * MB, 1, (0, 9))),
            (29, file("b", 300 * MB, 1, (0, 9))),
            (30, file("c", 350 * MB, 1, (0, 9))),
            (0, file("d", MB, 1, (0, 9))),
        ];
        let task = pick(&version(files), 64 * MB, false).unwrap();
        assert_eq!((task.level, task.merged.len(), task.older.len()), (30, 4, 0));
    }

    #[test]
    fn large_files_that_meet_no_other_are_moved_or_left() {
        let mut files: Vec<_> = (0..4).map(|i| (0, file(&format!("f{i}"), 20 * MB, 1, (0, 4)))).collect();
        files.push((0, file("apart", 40 * MB, 2, (0, 9))));
        files.push((30, file("cold", 60 * MB, 3, (0, 9))));
        let task = pick(&version(files), 64 * MB, false).unwrap();
        assert_eq!(task.merged.len(), 4);
        assert_eq!(task.moved.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["apart"]);
        assert_eq!(task.beside.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["cold"]);
    }

    #[test]
    fn full_compaction_takes_every_run() {
        let v = version(vec![(0, file("a", MB, 1, (0, 9))), (30, file("b", 900 * MB, 1, (0, 9)))]);
        assert_eq!(pick(&v, 64 * MB, false), None);
        assert_eq!(names(&pick(&v, 64 * MB, true).unwrap()), [["a"], ["b"]]);
        assert!(!is_one_run(&v, Epoch(1)) && is_one_run(&v, Epoch(0)));
        let v = version(vec![(30, file("b", 900 * MB, 1, (0, 9)))]);
        assert!(pick(&v, 64 * MB, true).is_none() && is_one_run(&v, Epoch(1)));
    }

    #[test]
    fn files_of_dropped_tables_go_at_once() {
        let v = version(vec![(0, file("a", MB, 1, (0, 9))), (30, file("b", MB, 2, (0, 9)))]);
        let v = v.apply(&VersionDelta { dropped: vec![TableId(2)], ..Default::default() }).unwrap();
        let task = pick(&v, 64 * MB, false).unwrap();
        assert_eq!(task.deleted.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(task.merged.is_empty());
    }
}

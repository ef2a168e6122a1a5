//! What to compact next: a pure function of a version.
//!
//! Runs are ordered by age: every file of level 0 is one, newest first; then every other level.
//! Tiered: when enough runs of one size class are at the young end they become one run, so a row is
//! rewritten once per class (about log4 of the data over an upload). Lazily leveled at the bottom:
//! when all younger runs together outgrow the oldest one, everything merges, which bounds dead
//! bytes to about the live ones. A large file that overlaps no other input is moved without a
//! rewrite, so cold tables add no write amplification.
//!
//! Tasks run side by side if they have no level in common. Their runs are adjacent, so they may
//! commit in any order.

use eddyline_protocol::version::SstTable;
use eddyline_protocol::{SstInfo, StoreVersion};
use eddyline_types::{Epoch, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The level of the first run ever made; younger runs take the levels above it.
pub(super) const DEEPEST_LEVEL: usize = 30;
/// Runs smaller than the target file size divided by this share one size class, such as the uploads
/// of a quiet system.
const SMALLEST_CLASS: u64 = 16;
/// Runs of the smallest class that start a merge.
pub(super) const SMALL_FAN_IN: usize = 8;
/// Runs of any other class that start a merge.
const FAN_IN: usize = 4;

/// Runs that one compaction merges: each costs memory and comparisons.
const MAX_RUNS: usize = 64;
/// Concurrent merges leave gaps between levels, which are closed when the youngest run gets this
/// near to level 0.
const MIN_FREE_LEVELS: usize = 12;
/// A merge is worth it for its garbage alone if that is this fraction of what it reads,
const GARBAGE_DIVISOR: u64 = 3;
/// and this fraction of the target file size.
const MIN_GARBAGE_DIVISOR: u64 = 256;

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
    /// The levels that it changes.
    pub levels: BTreeSet<usize>,
    /// The request for a full compaction that it completes.
    pub completes_vacuum: Option<u64>,
    /// Files that stay only for damaged tables, with their new levels: see `isolation`.
    pub isolated: Vec<(u32, SstInfo)>,
    /// Tables that are merged without their unreadable rows.
    pub salvaged: Vec<TableId>,
}

struct SortedRun {
    level: usize,
    files: Vec<Arc<SstInfo>>,
    bytes: u64,
}

impl SortedRun {
    fn spans(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_some_and(|epoch| {
            self.files.iter().any(|f| (f.epochs.0..=f.epochs.1).contains(&epoch))
        })
    }

    fn newest(&self) -> Option<Epoch> {
        self.files.iter().map(|f| f.epochs.1).max()
    }
}

pub(crate) struct CompactionPicker<'v> {
    version: &'v StoreVersion,
    /// Newest first.
    runs: Vec<SortedRun>,
    dropped: BTreeSet<TableId>,
    /// The target file size.
    file_bytes: u64,
    /// The levels of other tasks.
    busy: BTreeSet<usize>,
    /// Tombstones after these epochs are part of their tables' history.
    horizons: BTreeMap<TableId, Epoch>,
}

fn runs(version: &StoreVersion) -> Vec<SortedRun> {
    let run = |level, files: Vec<Arc<SstInfo>>| SortedRun {
        level,
        bytes: files.iter().map(|f| f.size_bytes).sum(),
        files,
    };
    let mut runs = vec![];
    let levels = version.levels.iter().enumerate().take(DEEPEST_LEVEL + 1);
    for (level, files) in levels.filter(|(_, files)| !files.is_empty()) {
        if level == 0 {
            runs.extend(
                files
                    .iter()
                    .rev()
                    .skip(version.memtable.pinned_files())
                    .map(|f| run(0, vec![f.clone()])),
            );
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

/// Merges levels 0 and 1 when level 0 needs compaction and no level is free, which the size classes
/// make very unlikely.
fn no_slot(runs: &[SortedRun]) -> Option<usize> {
    let young = runs.iter().take_while(|r| r.level <= 1).count();
    (young > SMALL_FAN_IN && runs[young - 1].level == 1).then_some(young)
}

impl<'v> CompactionPicker<'v> {
    pub(crate) fn new(
        version: &'v StoreVersion,
        file_bytes: u64,
        busy: BTreeSet<usize>,
        horizons: BTreeMap<TableId, Epoch>,
    ) -> Self {
        CompactionPicker {
            version,
            runs: runs(version),
            dropped: version.dropped.iter().copied().collect(),
            file_bytes,
            busy,
            horizons,
        }
    }

    fn is_idle(&self, run: &SortedRun) -> bool {
        !self.busy.contains(&run.level)
    }

    /// The positions of the runs beyond level 0.
    fn leveled(&self) -> Range<usize> {
        self.runs.partition_point(|run| run.level == 0)..self.runs.len()
    }

    /// Whether no task has a run beyond level 0.
    pub(crate) fn are_levels_idle(&self) -> bool {
        self.runs[self.leveled()].iter().all(|run| self.is_idle(run))
    }

    /// The level of the run at a position.
    fn level_at(&self, position: usize) -> usize {
        self.runs.get(position).map_or(DEEPEST_LEVEL + 1, |run| run.level)
    }

    fn files(&self, runs: Range<usize>) -> impl Iterator<Item = &Arc<SstInfo>> {
        self.runs[runs].iter().flat_map(|run| &run.files)
    }

    /// The files of the runs from a position on, and the isolated ones below them.
    fn older_than(&self, position: usize) -> Vec<Arc<SstInfo>> {
        let isolated = self.version.levels.iter().skip(DEEPEST_LEVEL + 1).flatten();
        self.files(position..self.runs.len()).chain(isolated).cloned().collect()
    }

    /// The runs above the isolated ones, newest first, each with its level.
    pub(super) fn runs(&self) -> impl Iterator<Item = (usize, &[Arc<SstInfo>])> {
        self.runs.iter().map(|run| (run.level, run.files.as_slice()))
    }

    pub(super) fn is_free(&self, levels: &BTreeSet<usize>) -> bool {
        levels.is_disjoint(&self.busy)
    }

    /// A task that writes nothing: it removes the files of dropped tables, or moves a run into the
    /// gap below it.
    pub(crate) fn housekeeping(&self) -> Option<CompactionTask> {
        let files = self
            .runs
            .iter()
            .filter(|run| self.is_idle(run))
            .flat_map(|run| run.files.iter().map(|file| (run.level, file.clone())));
        let (levels, deleted): (_, Vec<_>) = files
            .filter(|(_, file)| file.tables.iter().all(|part| self.dropped.contains(&part.table)))
            .unzip();
        if !deleted.is_empty() {
            return Some(CompactionTask { deleted, levels, ..CompactionTask::default() });
        }
        let mut crowded =
            self.leveled().filter(|_| self.level_at(self.leveled().start) <= MIN_FREE_LEVELS);
        let at = crowded.rfind(|at| {
            self.is_idle(&self.runs[*at]) && self.level_at(*at) + 1 < self.level_at(at + 1)
        })?;
        let run = &self.runs[at];
        let level = self.level_at(at + 1) - 1;
        Some(CompactionTask {
            moved: run.files.clone(),
            level: level as u32,
            levels: [run.level, level].into(),
            ..CompactionTask::default()
        })
    }

    /// A merge that the sizes of idle runs call for.
    pub(crate) fn by_size(&self) -> Option<CompactionTask> {
        let smallest = (self.file_bytes / SMALLEST_CLASS).max(1);
        let mut next = 0;
        let merge = self.runs.split(|run| !self.is_idle(run)).find_map(|idle| {
            let start = next;
            next += idle.len() + 1;
            let all = || all_runs(idle, smallest).filter(|count| start + count == self.runs.len());
            let count = young_runs(idle, smallest).or_else(all).or_else(|| no_slot(idle))?;
            let runs = start..start + count;
            match self.leveled().start {
                _ if !self.would_block_level_0(&runs) => self.merge(runs, false),
                first if first + 1 < runs.end => self.merge(first..runs.end, false),
                _ => self.level_0(1),
            }
        });
        merge.or_else(|| self.mostly_dropped())
    }

    /// Only one task at a time has level 0, so it must not join a long merge of which it is a small
    /// part.
    fn would_block_level_0(&self, runs: &Range<usize>) -> bool {
        let bytes = |runs| self.files(runs).map(|file| file.size_bytes).sum::<u64>();
        runs.start < self.leveled().start
            && bytes(runs.clone())
                > self.file_bytes.max(FAN_IN as u64 * bytes(0..self.leveled().start))
    }

    /// Merges level 0 if it has at least so many files.
    pub(crate) fn level_0(&self, min_files: usize) -> Option<CompactionTask> {
        self.merge(Some(0..self.leveled().start).filter(|runs| runs.len() >= min_files)?, false)
    }

    /// The last step of a full compaction: merges all runs beyond level 0.
    pub(crate) fn vacuum(&self, request: u64) -> Option<CompactionTask> {
        let task = match self.leveled() {
            runs if !runs.is_empty() => self.merge(runs, true)?,
            _ if self.busy.contains(&DEEPEST_LEVEL) => return None,
            _ => CompactionTask { levels: [DEEPEST_LEVEL].into(), ..CompactionTask::default() },
        };
        Some(CompactionTask { completes_vacuum: Some(request), ..task })
    }

    /// A merge down to the oldest run, if it frees enough space of deleted rows and dropped tables.
    pub(crate) fn by_garbage(&self) -> Option<CompactionTask> {
        let worthwhile = |runs: Range<usize>| {
            let garbage = Some(self.garbage_bytes(runs.clone()))
                .filter(|bytes| *bytes > self.file_bytes / MIN_GARBAGE_DIVISOR)?;
            self.merge(runs, true).filter(|task| {
                task.merged.iter().flatten().map(|file| file.size_bytes).sum::<u64>()
                    <= garbage * GARBAGE_DIVISOR
            })
        };
        let all = 0..self.runs.len();
        if !self.would_block_level_0(&all) {
            return worthwhile(all);
        }
        worthwhile(self.leveled()).or_else(|| worthwhile(all).and_then(|_| self.level_0(1)))
    }

    /// The tombstones of a file's part, if no history needs them.
    fn expired_tombstones(&self, file: &SstInfo, part: &SstTable) -> u64 {
        let newest = || {
            self.version
                .committed
                .get(&part.table)
                .map_or(file.epochs.1, |committed| file.epochs.1.min(*committed))
        };
        let is_expired = self.horizons.get(&part.table).is_none_or(|horizon| *horizon >= newest());
        if is_expired && self.version.damage_of(part.table).next().is_none() {
            file.size_of(part).tombstones
        } else {
            0
        }
    }

    /// Assumes that each tombstone hides one row.
    fn garbage_bytes(&self, runs: Range<usize>) -> u64 {
        let mut tables: BTreeMap<TableId, [u64; 3]> = BTreeMap::new();
        for (file, part) in
            self.files(runs).flat_map(|file| file.tables.iter().map(move |part| (file, part)))
        {
            let [bytes, rows, dead] = tables.entry(part.table).or_default();
            let size = file.size_of(part);
            *bytes += size.bytes;
            *rows += part.rows.saturating_sub(size.tombstones);
            *dead += if self.dropped.contains(&part.table) {
                part.rows
            } else {
                self.expired_tombstones(file, part)
            };
        }
        tables
            .values()
            .map(|[bytes, rows, dead]| {
                (*bytes as f64 * (*dead as f64 / (*rows).max(1) as f64).min(1.0)) as u64
            })
            .sum()
    }

    /// `purges`: files with tombstones are rewritten even if they overlap no other. `None`: one of
    /// the runs is busy.
    fn merge(&self, mut runs: Range<usize>, purges: bool) -> Option<CompactionTask> {
        // Level 0 merges into the free level above the next run; if there is none, that run joins.
        while self.level_at(runs.end - 1) == 0 && self.level_at(runs.end) <= 1 {
            runs.end += 1;
        }
        let level = Some(self.level_at(runs.end - 1))
            .filter(|oldest| *oldest > 0)
            .unwrap_or_else(|| self.level_at(runs.end) - 1);
        let young = &self.runs[runs.clone()];
        let levels: BTreeSet<usize> = young.iter().map(|run| run.level).chain([level]).collect();
        if !levels.is_disjoint(&self.busy) {
            return None;
        }
        // What is newest stays in level 0, above the output.
        let mut waiting = young
            .iter()
            .take_while(|r| r.level == 0)
            .count()
            .min(young.len().saturating_sub(MAX_RUNS));
        // Merged rows all get the newest epoch among them, also those that another node's file of
        // this epoch supersedes.
        while waiting > 0 && young[waiting].spans(young[waiting - 1].newest()) {
            waiting -= 1;
        }
        let inputs = &young[waiting..];
        let has_garbage = |file: &SstInfo| {
            file.tables.iter().any(|part| {
                self.dropped.contains(&part.table)
                    || purges && self.expired_tombstones(file, part) > 0
            })
        };
        let is_alone = |at: usize, file: &SstInfo| {
            let mut others =
                inputs[..at].iter().chain(&inputs[at + 1..]).flat_map(|run| &run.files);
            file.size_bytes * 2 >= self.file_bytes && others.all(|other| !overlap(file, other))
        };
        let older = self.older_than(runs.end);
        let mut task =
            CompactionTask { level: level as u32, levels, older, ..CompactionTask::default() };
        for (at, run) in inputs.iter().enumerate() {
            let (kept, merged): (Vec<_>, Vec<_>) =
                run.files.iter().cloned().partition(|file| {
                    !has_garbage(file) && (inputs.len() == 1 || is_alone(at, file))
                });
            task.merged.extend((!merged.is_empty()).then_some(merged));
            if run.level == level { task.beside.extend(kept) } else { task.moved.extend(kept) }
        }
        Some(task)
    }

    /// Rewrites, in the same level, a file that mostly belongs to dropped tables.
    fn mostly_dropped(&self) -> Option<CompactionTask> {
        let dead_bytes = |file: &SstInfo| {
            self.dropped
                .iter()
                .filter_map(|table| file.part(*table))
                .map(|part| file.size_of(part).bytes)
                .sum::<u64>()
        };
        let mut idle = self.leveled().filter(|at| self.is_idle(&self.runs[*at]));
        let (at, file) = idle.find_map(|at| {
            Some((
                at,
                self.runs[at].files.iter().find(|file| dead_bytes(file) * 2 > file.size_bytes)?,
            ))
        })?;
        Some(CompactionTask {
            merged: vec![vec![file.clone()]],
            level: self.level_at(at) as u32,
            levels: [self.level_at(at)].into(),
            older: self.older_than(at + 1),
            beside: self
                .files(at..at + 1)
                .filter(|other| other.object != file.object)
                .cloned()
                .collect(),
            ..CompactionTask::default()
        })
    }
}

/// Whether the key ranges of two files overlap for any table.
fn overlap(a: &SstInfo, b: &SstInfo) -> bool {
    a.tables.iter().any(|x| {
        b.part(x.table).is_some_and(|y| x.first_key <= y.last_key && y.first_key <= x.last_key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::VersionDelta;

    const MB: u64 = 1 << 20;

    fn file(name: &str, size: u64, table: u32, keys: (u8, u8)) -> SstInfo {
        let tables = vec![SstTable {
            table: TableId(table),
            first_key: vec![keys.0],
            last_key: vec![keys.1],
            rows: 10,
            size: None,
        }];
        SstInfo {
            object: name.into(),
            size_bytes: size,
            rows: 10,
            tombstones: 0,
            tables,
            epochs: (Epoch(1), Epoch(1)),
        }
    }

    fn version(files: Vec<(u32, SstInfo)>) -> StoreVersion {
        StoreVersion::default().apply(&VersionDelta { added: files, ..Default::default() }).unwrap()
    }

    fn picker<'v>(version: &'v StoreVersion, busy: &[usize]) -> CompactionPicker<'v> {
        CompactionPicker::new(version, 64 * MB, busy.iter().copied().collect(), BTreeMap::new())
    }

    fn pick(version: &StoreVersion) -> Option<CompactionTask> {
        picker(version, &[]).housekeeping().or_else(|| picker(version, &[]).by_size())
    }

    fn names(task: &CompactionTask) -> Vec<Vec<&str>> {
        task.merged.iter().map(|run| run.iter().map(|f| f.object.as_str()).collect()).collect()
    }

    #[test]
    fn small_uploads_merge_eight_at_a_time_newest_first() {
        let files = |n: usize| {
            (0..n).map(|i| (0, file(&format!("f{i}"), MB, 1, (0, 9)))).collect::<Vec<_>>()
        };
        assert_eq!(pick(&version(files(7))), None);
        let task = pick(&version(files(8))).unwrap();
        assert_eq!(task.level, DEEPEST_LEVEL as u32);
        assert_eq!(names(&task)[0], ["f7"]);
        assert_eq!(task.merged.len(), 8);
    }

    #[test]
    fn of_many_runs_the_oldest_merge_first() {
        let at = |i: u64, epoch| SstInfo {
            epochs: (Epoch(epoch), Epoch(epoch)),
            ..file(&format!("f{i}"), MB, 1, (0, 9))
        };
        let mut files: Vec<_> = (0..200).map(|i| (0, at(i, 2 + i))).collect();
        files.push((30, file("old", MB, 1, (0, 9))));
        let task = pick(&version(files.clone())).unwrap();
        assert_eq!((task.level, task.merged.len()), (30, MAX_RUNS));
        assert_eq!(
            (names(&task)[0][0], names(&task)[MAX_RUNS - 2][0], names(&task)[MAX_RUNS - 1][0]),
            ("f62", "f0", "old")
        );
        // What several nodes have written in one epoch stays together.
        files[63].1 = at(63, 64);
        files[64].1 = at(64, 64);
        assert_eq!(names(&pick(&version(files)).unwrap())[0], ["f64"]);
    }

    #[test]
    fn younger_runs_stay_above_older_ones() {
        let mut files: Vec<_> =
            (0..4).map(|i| (0, file(&format!("f{i}"), 8 * MB, 1, (0, 9)))).collect();
        files.push((30, file("old", 1000 * MB, 1, (0, 9))));
        let task = pick(&version(files.clone())).unwrap();
        assert_eq!((task.level, task.merged.len(), task.older.len()), (29, 4, 1));
        // A run of the same class joins, and the output takes its place.
        files.push((29, file("mid", 9 * MB, 1, (0, 9))));
        let task = pick(&version(files)).unwrap();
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
        let task = pick(&version(files)).unwrap();
        assert_eq!(
            (task.level, task.merged.len(), task.older.len()),
            (30, 3, 0),
            "level 0 stays free"
        );
    }

    #[test]
    fn large_files_that_meet_no_other_are_moved_or_left() {
        let mut files: Vec<_> =
            (0..4).map(|i| (0, file(&format!("f{i}"), 20 * MB, 1, (0, 4)))).collect();
        files.push((0, file("apart", 40 * MB, 2, (0, 9))));
        files.push((30, file("cold", 60 * MB, 3, (0, 9))));
        let task = pick(&version(files)).unwrap();
        assert_eq!(task.merged.len(), 4);
        assert_eq!(task.moved.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["apart"]);
        assert_eq!(task.beside.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["cold"]);
    }

    #[test]
    fn level_0_merges_above_a_running_task() {
        let mut files: Vec<_> =
            (0..8).map(|i| (0, file(&format!("f{i}"), MB, 1, (0, 9)))).collect();
        files.extend(
            (27..=30).map(|level| (level, file(&format!("l{level}"), 100 * MB, 1, (0, 9)))),
        );
        let v = version(files);
        assert_eq!(picker(&v, &[27, 28, 29, 30]).by_size().unwrap().levels, [0, 26].into());
        assert_eq!(picker(&v, &[0, 26]).by_size().unwrap().levels, [27, 28, 29, 30].into());
        assert_eq!(picker(&v, &[0, 26, 28]).by_size(), None);
    }

    #[test]
    fn gaps_are_closed_before_the_levels_run_out() {
        let task = pick(&version(vec![
            (9, file("a", MB, 1, (0, 9))),
            (30, file("b", 900 * MB, 1, (0, 9))),
        ]))
        .unwrap();
        assert_eq!((task.level, task.moved.len(), task.merged.len()), (29, 1, 0));
    }

    #[test]
    fn tombstones_start_a_merge_once_no_history_needs_them() {
        let with = |tombstones| {
            let mut deletes = SstInfo { tombstones, rows: tombstones, ..file("a", MB, 1, (0, 9)) };
            deletes.tables[0].rows = tombstones;
            version(vec![
                (29, deletes),
                (30, file("b", 100 * MB, 1, (0, 9))),
                (30, file("cold", 9000 * MB, 2, (0, 9))),
            ])
        };
        assert_eq!((pick(&with(9)), picker(&with(1), &[]).by_garbage()), (None, None));
        assert_eq!(names(&picker(&with(9), &[]).by_garbage().unwrap()), [["a"], ["b"]]);
        assert_eq!(
            CompactionPicker { horizons: [(TableId(1), Epoch(0))].into(), ..picker(&with(9), &[]) }
                .by_garbage(),
            None
        );
    }

    #[test]
    fn files_of_dropped_tables_go_at_once() {
        let v = version(vec![(0, file("a", MB, 1, (0, 9))), (30, file("b", MB, 2, (0, 9)))]);
        let v = v.apply(&VersionDelta { dropped: vec![TableId(2)], ..Default::default() }).unwrap();
        let task = pick(&v).unwrap();
        assert_eq!(task.deleted.iter().map(|f| f.object.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(task.merged.is_empty());
    }
}

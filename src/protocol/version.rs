//! Versions: the immutable set of SSTs that committed epochs read.

use crate::fence::CommitFence;
use crate::memtable::{LoggedBlock, Memtable};
use crate::persistent::PersistentMap;
use eddyline_types::{Epoch, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// A sorted, immutable file of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SstInfo {
    /// Unique object name below the store's root; never overwritten.
    pub object: String,
    pub size_bytes: u64,
    /// Rows of all tables, tombstones and old versions included.
    pub rows: u64,
    /// Rows that are tombstones or were superseded when written (an estimate for the picker).
    pub tombstones: u64,
    /// Ascending by table.
    pub tables: Vec<SstTable>,
    /// Smallest and largest epoch inside.
    pub epochs: (Epoch, Epoch),
}

/// The part of an SST that belongs to one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SstTable {
    pub table: TableId,
    /// First key (vnode and memcomparable key).
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
    pub rows: u64,
    /// Read it with [`SstInfo::size_of`].
    #[serde(deserialize_with = "crate::codec::since::<18, _, _>")]
    pub size: Option<SectionSize>,
}

/// One table's share of an SST.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionSize {
    pub bytes: u64,
    pub tombstones: u64,
}

/// The progress of full compactions. A request is numbered with the ID of the version that records
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VacuumProgress {
    pub requested: u64,
    pub completed: u64,
    /// The last request includes the memtable's blocks below this sequence number.
    pub flush_below: u64,
}

/// A change of [`VacuumProgress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VacuumStep {
    Request,
    /// Completes the requests up to this one.
    Complete(u64),
}

/// What one commit changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionDelta {
    /// New files, with the level they enter: 0 for uploads.
    pub added: Vec<(u32, SstInfo)>,
    /// Object names that leave (compaction inputs).
    pub removed: Vec<String>,
    /// Tables whose committed epoch advances.
    pub committed: Vec<(TableId, Epoch)>,
    /// Tables that are gone: their rows may be dropped by compaction, files that hold nothing else
    /// may go.
    pub dropped: Vec<TableId>,
    /// Tables that can be read at past epochs, from these on. A commit begins the history of a
    /// table that has none, a compaction may shorten it.
    #[serde(deserialize_with = "crate::codec::since::<5, _, _>")]
    pub history: Vec<(TableId, Epoch)>,
    /// The rows of a small checkpoint, for the memtable.
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    pub logged: Vec<Arc<LoggedBlock>>,
    /// The blocks that leave the memtable, because `added` has their rows.
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    pub flushed: Option<Range<u64>>,
    #[serde(deserialize_with = "crate::codec::since::<18, _, _>")]
    pub vacuum: Option<VacuumStep>,
}

/// The files and committed epochs at one point of the log. Applying the same deltas gives the same
/// version everywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreVersion {
    /// Grows with every delta.
    pub id: u64,
    /// `levels[0]` is newest last and may overlap; higher levels are sorted and disjoint per table.
    pub levels: Arc<Vec<Vec<Arc<SstInfo>>>>,
    /// The newest durable epoch of each table.
    pub committed: PersistentMap<TableId, Epoch>,
    /// Tables that were dropped and may still have rows in files.
    pub dropped: Vec<TableId>,
    /// The oldest readable epoch of each table that retains history.
    #[serde(deserialize_with = "crate::codec::since::<5, _, _>")]
    pub history: PersistentMap<TableId, Epoch>,
    /// Which files commits may still add.
    #[serde(deserialize_with = "crate::codec::since::<11, _, _>")]
    pub fence: CommitFence,
    /// The codec version that all nodes read. 0 before
    /// version 16.
    #[serde(deserialize_with = "crate::codec::since::<16, _, _>")]
    pub codec: u8,
    /// Committed rows that are in no file yet.
    #[serde(deserialize_with = "crate::codec::since::<17, _, _>")]
    pub memtable: Memtable,
    #[serde(deserialize_with = "crate::codec::since::<18, _, _>")]
    pub vacuum: VacuumProgress,
    /// The parts of files that cannot be read.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub damaged: BTreeSet<(TableId, String)>,
    /// Damaged tables that compaction is to rewrite without their unreadable rows.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub salvaging: BTreeSet<TableId>,
}

impl SstInfo {
    /// The file's part of a table.
    pub fn part(&self, table: TableId) -> Option<&SstTable> {
        self.tables.binary_search_by_key(&table, |part| part.table).ok().map(|at| &self.tables[at])
    }

    /// The size of one of its parts. Before codec version 18 it is estimated from the row counts.
    pub fn size_of(&self, part: &SstTable) -> SectionSize {
        let share = |total: u64| {
            (u128::from(total) * u128::from(part.rows) / u128::from(self.rows.max(1))) as u64
        };
        part.size.unwrap_or_else(|| SectionSize {
            bytes: share(self.size_bytes),
            tombstones: share(self.tombstones),
        })
    }

    /// The file with only some of its tables; `None` if it has none of them.
    pub fn only(&self, is_kept: impl Fn(TableId) -> bool) -> Option<SstInfo> {
        let others = self.tables.iter().map(|part| part.table).filter(|table| !is_kept(*table));
        let mut file = self.clone();
        file.exclude(&Vec::from_iter(others)).then_some(file)
    }

    /// Removes some tables from the file's metadata. Returns whether others are left.
    fn exclude(&mut self, tables: &[TableId]) -> bool {
        self.tables.retain(|part| !tables.contains(&part.table));
        self.rows = self.tables.iter().map(|part| part.rows).sum();
        self.tombstones = self.tombstones.min(self.rows);
        !self.tables.is_empty()
    }
}

impl VersionDelta {
    /// Leaves the rows of some tables out of a checkpoint. They stay in its files, where no reader
    /// or compaction looks for them.
    pub fn exclude(&mut self, tables: &[TableId]) {
        self.history.retain(|(table, _)| !tables.contains(table));
        self.logged.retain(|block| !tables.contains(&block.table));
        self.added.retain_mut(|(_, file)| file.exclude(tables));
    }
}

impl StoreVersion {
    /// Without files, for a store whose readers all run this release.
    pub fn newest_format() -> Self {
        StoreVersion { codec: crate::codec::VERSION, ..StoreVersion::default() }
    }

    /// For migrations: the rows of a table are in these files from now on, and in no others.
    pub fn replace_rows(&mut self, table: TableId, files: Vec<SstInfo>) {
        self.id += 1;
        let levels = Arc::make_mut(&mut self.levels);
        levels.resize(levels.len().max(1), Vec::new());
        levels
            .iter_mut()
            .for_each(|level| level.retain_mut(|file| Arc::make_mut(file).exclude(&[table])));
        levels[0].extend(files.into_iter().map(Arc::new));
    }

    /// The next version, in which the writers that `fence` closes are closed too.
    pub fn fenced(&self, fence: &CommitFence) -> StoreVersion {
        StoreVersion { id: self.id + 1, fence: self.fence.advanced(fence), ..self.clone() }
    }

    /// A new file of the delta that the fence does not admit: it may have been deleted. Files that
    /// only change their level are not new.
    pub fn fenced_file<'d>(&self, delta: &'d VersionDelta) -> Option<&'d String> {
        delta
            .added
            .iter()
            .map(|(_, file)| &file.object)
            .find(|object| !self.fence.admits(object) && !delta.removed.contains(object))
    }

    /// The version after a delta. Files named in `removed` that are not there are an error of the
    /// caller (a compaction that lost a race): `None`, and nothing changes.
    pub fn apply(&self, delta: &VersionDelta) -> Option<StoreVersion> {
        let mut next = self.clone();
        next.id += 1;
        delta.logged.iter().for_each(|block| next.memtable.push(block.clone()));
        match delta.vacuum {
            Some(VacuumStep::Request) => {
                (next.vacuum.requested, next.vacuum.flush_below) =
                    (next.id, next.memtable.sequence().end)
            }
            Some(VacuumStep::Complete(request)) => {
                next.vacuum.completed = next.vacuum.completed.max(request)
            }
            None => {}
        }
        let changes_files =
            !delta.added.is_empty() || !delta.removed.is_empty() || delta.flushed.is_some();
        if changes_files {
            next.apply_files(delta)?;
        }
        for (table, epoch) in &delta.committed {
            let slot = next.committed.entry(*table).or_default();
            *slot = (*slot).max(*epoch);
        }
        // A compaction may end after its table was dropped.
        for (table, first) in
            delta.history.iter().filter(|(table, _)| next.committed.contains_key(table))
        {
            let slot = next.history.entry(*table).or_insert(*first);
            if delta.committed.is_empty() {
                *slot = (*slot).max(*first);
            }
        }
        for table in &delta.dropped {
            next.committed.remove(table);
            next.history.remove(table);
            if !next.dropped.contains(table) {
                next.dropped.push(*table);
            }
        }
        if !next.dropped.is_empty() && (changes_files || !delta.dropped.is_empty()) {
            let live: BTreeSet<TableId> =
                next.files().flat_map(|f| f.tables.iter().map(|t| t.table)).collect();
            next.dropped.retain(|t| live.contains(t));
        }
        next.forget_repaired();
        Some(next)
    }

    /// Records which tables of a file cannot be read.
    pub fn set_damage(&mut self, object: &str, tables: &[TableId]) {
        self.id += 1;
        self.damaged.retain(|(_, known)| known != object);
        self.damaged.extend(tables.iter().map(|table| (*table, object.to_owned())));
        self.forget_repaired();
    }

    /// Gives up the unreadable rows of some tables.
    pub fn salvage(&mut self, tables: impl Iterator<Item = TableId>) {
        self.id += 1;
        self.salvaging.extend(tables);
        self.forget_repaired();
    }

    /// The damaged files of a table.
    pub fn damage_of(&self, table: TableId) -> impl Iterator<Item = &String> {
        let later = self.damaged.range((table, String::new())..);
        later.take_while(move |(of, _)| *of == table).map(|(_, object)| object)
    }

    fn forget_repaired(&mut self) {
        let mut damaged = std::mem::take(&mut self.damaged);
        damaged.retain(|(table, object)| {
            let has_part =
                |file: &Arc<SstInfo>| file.object == *object && file.part(*table).is_some();
            self.committed.contains_key(table) && self.files().any(has_part)
        });
        let is_salvaged = |table: &TableId| !damaged.iter().any(|(of, _)| of == table);
        for table in self.salvaging.extract_if(.., is_salvaged) {
            // Its changes no longer lead to its rows, so feeds and time travel begin anew.
            if let Some((first, last)) =
                self.history.get_mut(&table).zip(self.committed.get(&table))
            {
                *first = Epoch(last.0 + 1);
            }
        }
        self.damaged = damaged;
    }

    fn apply_files(&mut self, delta: &VersionDelta) -> Option<()> {
        let levels = Arc::make_mut(&mut self.levels);
        for name in &delta.removed {
            levels.iter_mut().find_map(|level| {
                level.iter().position(|sst| sst.object == *name).map(|at| level.remove(at))
            })?;
        }
        let uploads = || delta.added.iter().filter(|(level, _)| *level == 0);
        let mut newer_files = 0;
        if let Some(flushed) = &delta.flushed {
            newer_files = self.memtable.remove(flushed)?;
        } else if uploads().next().is_some() {
            let tables: BTreeSet<TableId> =
                uploads().flat_map(|(_, file)| &file.tables).map(|part| part.table).collect();
            self.memtable.add_files(uploads().count(), |table| tables.contains(&table));
        }
        for (level, sst) in &delta.added {
            levels.resize(levels.len().max(*level as usize + 1), Vec::new());
            let files = &mut levels[*level as usize];
            files.insert(files.len().checked_sub(newer_files)?, Arc::new(sst.clone()));
        }
        Some(())
    }

    /// The table and row count of each part of a file or the memtable, tombstones and old versions
    /// included.
    pub fn stored_rows(&self) -> impl Iterator<Item = (TableId, u64)> {
        let logged = self.memtable.blocks().map(|block| (block.table, block.rows.into()));
        self.files().flat_map(|file| &file.tables).map(|part| (part.table, part.rows)).chain(logged)
    }

    /// A table's [`StoreVersion::stored_rows`], and its bytes in files.
    pub fn table_size(&self, table: TableId) -> (u64, u64) {
        let rows = self.stored_rows().filter(|(of, _)| *of == table).map(|(_, rows)| rows).sum();
        (rows, self.files().filter_map(|file| Some(file.size_of(file.part(table)?).bytes)).sum())
    }

    /// Roughly the bytes that operators would need for all rows of a table.
    pub fn estimated_memory(&self, table: TableId) -> usize {
        let (rows, compressed_bytes) = self.table_size(table);
        (64 * rows + 3 * compressed_bytes) as usize
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<SstInfo>> {
        self.levels.iter().flatten()
    }
}

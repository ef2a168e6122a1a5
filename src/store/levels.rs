//! A version, opened: for every table the files that may hold its rows, newest first.
//!
//! Invariant: for one key, a lower level has newer data than a higher one, and in level 0 later
//! files are newer. In every other level, the files of one table are sorted and disjoint.

use crate::memtable::{MemtableRun, OpenSegment};
use crate::sst::read::{ReadContext, SstFile};
use eddyline_protocol::StoreVersion;
use eddyline_protocol::fence::SstOrigin;
use eddyline_protocol::version::SstTable;
use eddyline_types::{Epoch, TableId};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A file's part of one table.
#[derive(Clone)]
pub(crate) struct FilePart {
    pub file: Arc<SstFile>,
    /// Position in the file's list of tables.
    entry: usize,
}

impl FilePart {
    /// Of a file with one table.
    pub(crate) fn whole(file: SstFile) -> Self {
        FilePart { file: Arc::new(file), entry: 0 }
    }

    /// Whether one checkpoint wrote both, and this one has the lower keys.
    fn precedes(&self, next: &FilePart) -> bool {
        let origin = SstOrigin::of(&self.file.info.object);
        matches!(origin, Some(SstOrigin::Checkpoint(_)))
            && origin == SstOrigin::of(&next.file.info.object)
            && self.table().last_key < next.table().first_key
    }

    pub(crate) fn table(&self) -> &SstTable {
        &self.file.info.tables[self.entry]
    }

    pub(crate) fn may_hold(&self, key: &[u8]) -> bool {
        let table = self.table();
        *table.first_key <= *key && *key <= *table.last_key
    }

    /// Whether keys inside the bounds may be here.
    pub(crate) fn overlaps(&self, (low, high): &(Bound<Vec<u8>>, Bound<Vec<u8>>)) -> bool {
        let table = self.table();
        let above = match low {
            Bound::Unbounded => true,
            Bound::Included(key) => table.last_key >= *key,
            Bound::Excluded(key) => table.last_key > *key,
        };
        let below = match high {
            Bound::Unbounded => true,
            Bound::Included(key) => table.first_key <= *key,
            Bound::Excluded(key) => table.first_key < *key,
        };
        above && below
    }
}

/// Sorted, disjoint files of one table.
struct TableChain {
    /// Files of level 0 that are newer; the maximum for other levels.
    newer_files: usize,
    parts: Vec<FilePart>,
}

/// One sorted run of a table's committed rows.
#[derive(Clone, Copy)]
pub(crate) enum TableRun<'v> {
    Memtable(&'v MemtableRun),
    /// Sorted and disjoint.
    Files(&'v [FilePart]),
}

impl<'v> TableRun<'v> {
    pub(crate) fn parts(self) -> &'v [FilePart] {
        match self {
            TableRun::Memtable(_) => &[],
            TableRun::Files(parts) => parts,
        }
    }
}

/// A store version with open file handles, indexed by table.
pub(crate) struct OpenVersion {
    pub version: Arc<StoreVersion>,
    /// Shared by consecutive versions with the same files.
    pub files: Arc<OpenFiles>,
    /// Oldest first.
    pub memtable: Vec<OpenSegment>,
}

/// The files of a version. None is deleted while this lives.
pub(crate) struct OpenFiles {
    pub context: Arc<ReadContext>,
    files: BTreeMap<String, Arc<SstFile>>,
    /// Newest first.
    tables: BTreeMap<TableId, Vec<TableChain>>,
}

impl OpenFiles {
    fn open(
        version: &StoreVersion,
        previous: Option<&OpenFiles>,
        context: &Arc<ReadContext>,
    ) -> Self {
        let mut files = BTreeMap::new();
        let mut tables: BTreeMap<TableId, Vec<TableChain>> = BTreeMap::new();
        for (level, ssts) in version.levels.iter().enumerate() {
            let mut chains: BTreeMap<TableId, Vec<FilePart>> = BTreeMap::new();
            let newest_first: Box<dyn Iterator<Item = _>> =
                if level == 0 { Box::new(ssts.iter().rev()) } else { Box::new(ssts.iter()) };
            for (newer_files, info) in newest_first.enumerate() {
                let open = previous.and_then(|p| p.files.get(&info.object));
                // A damaged table's part may be all that is left of a file.
                let open = open.filter(|file| file.info.tables.len() == info.tables.len()).cloned();
                let file =
                    open.unwrap_or_else(|| Arc::new(SstFile::new(info.clone(), context.clone())));
                files.insert(info.object.clone(), file.clone());
                for (entry, table) in info.tables.iter().enumerate() {
                    let part = FilePart { file: file.clone(), entry };
                    if level == 0 {
                        let runs = tables.entry(table.table).or_default();
                        match runs.last_mut() {
                            Some(run) if part.precedes(&run.parts[0]) => run.parts.insert(0, part),
                            _ => runs.push(TableChain { newer_files, parts: vec![part] }),
                        }
                    } else {
                        chains.entry(table.table).or_default().push(part);
                    }
                }
            }
            for (table, mut chain) in chains {
                chain.sort_by(|a, b| a.table().first_key.cmp(&b.table().first_key));
                tables
                    .entry(table)
                    .or_default()
                    .push(TableChain { newer_files: usize::MAX, parts: chain });
            }
        }
        OpenFiles { context: context.clone(), files, tables }
    }

    pub(crate) fn contains(&self, object: &str) -> bool {
        self.files.contains_key(object)
    }
}

impl OpenVersion {
    /// Opens a version, and shares what has not changed with the previous one.
    pub(crate) fn open(
        version: Arc<StoreVersion>,
        previous: Option<&OpenVersion>,
        context: &Arc<ReadContext>,
    ) -> Self {
        let files = match previous {
            Some(previous) if Arc::ptr_eq(&previous.version.levels, &version.levels) => {
                previous.files.clone()
            }
            _ => Arc::new(OpenFiles::open(
                &version,
                previous.map(|previous| &*previous.files),
                context,
            )),
        };
        let earlier = previous.map_or(&[][..], |previous| &previous.memtable);
        let memtable = version
            .memtable
            .segments()
            .map(|segment| OpenSegment::open(&version, segment, earlier))
            .collect();
        OpenVersion { version, files, memtable }
    }

    /// A table's committed rows, newest run first.
    pub(crate) fn runs(&self, table: TableId) -> Vec<TableRun<'_>> {
        let mut chains = self.files.tables.get(&table).into_iter().flatten().peekable();
        let mut runs = Vec::new();
        for open in self.memtable.iter().rev() {
            while let Some(chain) =
                chains.next_if(|chain| chain.newer_files < open.segment.newer_files)
            {
                runs.push(TableRun::Files(&chain.parts));
            }
            runs.extend(
                open.tables
                    .get(&table)
                    .into_iter()
                    .flat_map(|runs| runs.iter().rev())
                    .map(|run| TableRun::Memtable(run)),
            );
        }
        runs.extend(chains.map(|chain| TableRun::Files(&chain.parts)));
        runs
    }

    /// How many of a table's runs are files.
    pub(crate) fn file_runs(&self, table: TableId) -> usize {
        self.files.tables.get(&table).map_or(0, Vec::len)
    }

    /// The file from this version, with what is cached of it, or else a newly opened one.
    pub(crate) fn open_file(&self, info: &Arc<eddyline_protocol::SstInfo>) -> Arc<SstFile> {
        self.file(&info.object)
            .cloned()
            .unwrap_or_else(|| Arc::new(SstFile::new(info.clone(), self.files.context.clone())))
    }

    pub(crate) fn file(&self, object: &str) -> Option<&Arc<SstFile>> {
        self.files.files.get(object)
    }

    /// The newest durable epoch of a table; zero if it has none.
    pub(crate) fn committed(&self, table: TableId) -> Epoch {
        self.version.committed.get(&table).copied().unwrap_or_default()
    }
}

//! Verifies the current version, bypassing the caches: checksums, row order, and the consistency of
//! files with their metadata.
//!
//! This finds corruption before queries do, while a copy to restore from may still exist.

use crate::block::SortedBlock;
use crate::filter::hash;
use crate::levels::OpenVersion;
use crate::sst::read::{ReadContext, SstFile, SstSection};
use crate::store::Store;
use bytes::Bytes;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::SstInfo;
use eddyline_protocol::fence::SST_FOLDER;
use eddyline_protocol::version::SstTable;
use eddyline_types::{Error, ErrorKind, Result, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Blocks of one request.
const BLOCKS: usize = 256;

/// One finding of a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptObject {
    /// Its name below the store's root.
    pub object: String,
    /// The affected table; `None` if the whole object is affected.
    pub table: Option<TableId>,
    pub problem: String,
}

/// The result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Objects of the version.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Their rows, tombstones and superseded ones included.
    pub rows: u64,
    /// Objects that no version names: uploads that are not committed, and garbage that will be
    /// deleted.
    pub unnamed: u64,
    pub problems: Vec<CorruptObject>,
}

impl Store {
    /// Verifies the current version. Errors: the object store cannot be read; damage is a
    /// [`CorruptObject`], and the rest is verified all the same.
    pub async fn verify(&self) -> Result<VerifyReport> {
        // Pins the version's files until the end.
        let snapshot = self.snapshot();
        let levels = snapshot.levels();
        let listed = self.inner.objects.list(SST_FOLDER).await?;
        let sizes: BTreeMap<&str, u64> =
            listed.iter().map(|o| (o.name.as_str(), o.size_bytes)).collect();
        let unnamed = listed.iter().filter(|o| levels.file(&o.name).is_none()).count() as u64;
        let mut verified = VerifyReport { unnamed, ..VerifyReport::default() };
        overlaps(levels, &mut verified.problems);
        for info in levels.version.files() {
            verified.files += 1;
            verified.bytes += info.size_bytes;
            verified.rows += info.rows;
            let mut found = |table, problem| {
                verified.problems.push(CorruptObject {
                    object: info.object.clone(),
                    table,
                    problem,
                })
            };
            match sizes.get(info.object.as_str()) {
                Some(size) if *size != info.size_bytes => {
                    found(None, format!("it has {size} bytes instead of {}", info.size_bytes))
                }
                // A listing can miss an existing object, so try to read it.
                _ => self.verify_file(info, &mut found).await?,
            }
        }
        Ok(verified)
    }

    pub(crate) async fn verify_file(
        &self,
        info: &Arc<SstInfo>,
        found: &mut impl FnMut(Option<TableId>, String),
    ) -> Result<()> {
        // Bypass the caches.
        let file = Arc::new(SstFile::new(
            info.clone(),
            ReadContext::new(self.inner.objects.clone().without_disk_cache(), 0, 0),
        ));
        let sections = match damage(file.footer().await)? {
            Ok(sections) => sections,
            Err(problem) => {
                found(None, problem);
                return Ok(());
            }
        };
        // A file may hold more: the rows of a job that was detached during the checkpoint.
        if !info.tables.iter().all(|t| sections.iter().any(|s| s.table == t.table)) {
            found(None, "its tables do not match the version".into());
        }
        for table in &info.tables {
            if let Err(problem) = damage(verify_table(&file, table).await)? {
                found(Some(table.table), problem);
            }
        }
        Ok(())
    }
}

/// Whether the checksums of a file's contents hold. The file need not be in the current version.
pub(crate) async fn is_intact(object: &str, contents: Bytes) -> Result<bool> {
    let info = SstInfo {
        object: object.to_owned(),
        size_bytes: contents.len() as u64,
        rows: 0,
        tombstones: 0,
        tables: Vec::new(),
        epochs: Default::default(),
    };
    let memory = ObjectStorage::open("memory://verify")?;
    memory.put(object, contents).await?;
    let file = Arc::new(SstFile::new(Arc::new(info), ReadContext::new(memory, 0, 0)));
    let read = async {
        for entry in file.footer().await? {
            let Some(section) = file.section(entry.table).await? else { continue };
            let count = section.index.blocks.len();
            for start in (0..count).step_by(BLOCKS) {
                file.blocks(&section, start..count.min(start + BLOCKS), None).await?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    };
    Ok(damage(read.await)?.is_ok())
}

/// Separates corruption (the inner error) from other failures (the outer one).
fn damage<T>(result: Result<T>) -> Result<Result<T, String>> {
    match result {
        Err(error) if error.kind() == ErrorKind::Corruption => Ok(Err(error.message().to_owned())),
        result => result.map(Ok),
    }
}

async fn verify_table(file: &Arc<SstFile>, table: &SstTable) -> Result<()> {
    let Some(section) = file.section(table.table).await? else {
        return Err(Error::corruption("the table is missing"));
    };
    let count = section.index.blocks.len();
    let (mut last, mut rows) = (None::<Vec<u8>>, 0);
    for start in (0..count).step_by(BLOCKS) {
        let numbers = start..count.min(start + BLOCKS);
        for (number, block) in numbers.clone().zip(file.blocks(&section, numbers, None).await?) {
            check(&section, number, &block, last.as_deref())
                .map_err(|e| Error::corruption(format!("block {number}: {e}")))?;
            rows += block.len() as u64;
            last = Some(block.key(block.len() - 1).to_vec());
        }
    }
    if rows != table.rows {
        return Err(Error::corruption(format!("it has {rows} rows instead of {}", table.rows)));
    }
    if section.index.first_keys.first().is_none_or(|key| **key != *table.first_key)
        || last.is_none_or(|key| key != table.last_key)
    {
        return Err(Error::corruption("its key range does not match the version"));
    }
    Ok(())
}

/// Checks a block against its index entry and filters. `last` is the preceding key.
fn check(
    section: &SstSection,
    number: usize,
    block: &SortedBlock,
    last: Option<&[u8]>,
) -> Result<(), &'static str> {
    let Some(end) = block.len().checked_sub(1) else { return Err("it is empty") };
    if last.is_some_and(|last| last >= block.key(0)) {
        return Err("it overlaps the previous block");
    }
    if (0..end)
        .any(|row| (block.key(row), block.epoch(row + 1)) >= (block.key(row + 1), block.epoch(row)))
    {
        return Err("its rows are out of order");
    }
    if *section.index.first_keys[number] != *block.key(0)
        || *section.index.last_keys[number] != *block.key(end)
    {
        return Err("its key range does not match the index");
    }
    let passes = |key: &[u8]| {
        let prefix = section.prefix.as_ref();
        section.filter.may_contain(hash(key))
            && prefix
                .is_none_or(|(n, filter)| filter.may_contain(hash(crate::filter::prefix(key, *n))))
    };
    if (0..=end).any(|row| !passes(block.key(row))) {
        return Err("a key is missing from a Bloom filter, so point reads miss the row");
    }
    Ok(())
}

/// Beyond level 0, the files of a table must be disjoint within each level.
fn overlaps(levels: &OpenVersion, problems: &mut Vec<CorruptObject>) {
    for (level, files) in levels.version.levels.iter().enumerate().skip(1) {
        let mut parts: Vec<(&SstTable, &str)> =
            files.iter().flat_map(|f| f.tables.iter().map(|t| (t, f.object.as_str()))).collect();
        parts.sort_by(|a, b| (a.0.table, &a.0.first_key).cmp(&(b.0.table, &b.0.first_key)));
        for pair in parts.windows(2) {
            let ((before, other), (after, object)) = (pair[0], pair[1]);
            if before.table == after.table && before.last_key >= after.first_key {
                let problem = format!("its key range overlaps object \"{other}\" in level {level}");
                problems.push(CorruptObject {
                    object: object.to_owned(),
                    table: Some(after.table),
                    problem,
                });
            }
        }
    }
}

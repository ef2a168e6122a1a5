//! Opening a file: footer, then sections on demand, then blocks; through the cache where that pays.
//!
//! An error of kind `Corruption` names object, table and block. Nothing is trusted before its checksum was verified.

use super::encode::{decode, decode_schema};
use super::format::{FULL_KEY, IS_PACKED, SectionEntry, SectionIndex, SstExtent, TAIL, crc, decode_footer, decode_tail};
use crate::block::{SortedBlock, key_prefix};
use crate::cache::BlockCache;
use crate::filter::BloomFilter;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_objects::{LocalFile, ObjectStorage};
use eddyline_protocol::SstInfo;
use eddyline_types::{Error, ErrorKind, Result, SqlState, TableId};
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::OnceCell;

/// Bytes read from the end of a file when it is opened: usually all metadata of a small file.
const TAIL_READ: u64 = 16 * 1024;
/// A file up to this size is read whole if it has many tables, as a flush has: each would otherwise cost three requests.
const WHOLE_READ: u64 = 1 << 20;
const MANY_TABLES: usize = 4;
/// Data can be corrupted in transit, so a failed checksum is final only after this many reads.
const READ_ATTEMPTS: u32 = 3;

/// An open file.
pub(crate) struct SstFile {
    /// A process-local ID for cache keys.
    id: u64,
    pub info: Arc<SstInfo>,
    objects: ObjectStorage,
    cache: BlockCache,
    footer: OnceCell<Vec<SectionEntry>>,
    /// The contents of a small file, which the footer read fetches entirely.
    whole: OnceLock<Bytes>,
    local: OnceCell<Option<LocalFile>>,
}

/// One table's metadata in a file.
pub(crate) struct SstSection {
    pub schema: SchemaRef,
    pub index: SectionIndex,
    pub filter: BloomFilter,
    /// A filter over key prefixes, with their length in bytes.
    pub prefix: Option<(usize, BloomFilter)>,
    /// The start of each block's last key: a search follows no pointer.
    last_prefixes: Vec<u128>,
}

impl SstSection {
    pub(crate) fn memory_bytes(&self) -> usize {
        let prefix = self.prefix.as_ref().map_or(0, |(_, filter)| filter.memory_bytes());
        self.index.memory_bytes() + self.filter.memory_bytes() + prefix + size_of_val(&self.last_prefixes[..]) + 1024
    }

    /// The block that holds the key, if any does.
    pub(crate) fn block_of(&self, key: &[u8]) -> Option<usize> {
        Some(self.first_block_from(key)).filter(|block| self.index.first_keys.get(*block).is_some_and(|first| **first <= *key))
    }

    /// The first block that does not end before the key.
    pub(crate) fn first_block_from(&self, key: &[u8]) -> usize {
        let wanted = key_prefix(key);
        let block = self.last_prefixes.partition_point(|last| *last < wanted);
        if self.last_prefixes.get(block) != Some(&wanted) {
            return block;
        }
        block + self.index.last_keys[block..].partition_point(|last| **last < *key)
    }

    /// The blocks that may hold keys inside the bounds.
    pub(crate) fn blocks_in(&self, low: &Bound<Vec<u8>>, high: &Bound<Vec<u8>>) -> Range<usize> {
        let start = match low {
            Bound::Unbounded => 0,
            Bound::Included(key) => self.first_block_from(key),
            Bound::Excluded(key) => self.index.last_keys.partition_point(|last| **last <= **key),
        };
        let end = match high {
            Bound::Unbounded => self.index.blocks.len(),
            Bound::Included(key) => self.index.first_keys.partition_point(|first| **first <= **key),
            Bound::Excluded(key) => self.index.first_keys.partition_point(|first| **first < **key),
        };
        start..end.max(start)
    }
}

impl SstFile {
    pub(crate) fn new(info: Arc<SstInfo>, objects: ObjectStorage, cache: BlockCache) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        SstFile {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            info,
            objects,
            cache,
            footer: OnceCell::new(),
            whole: OnceLock::new(),
            local: OnceCell::new(),
        }
    }

    fn corrupt(&self, what: impl std::fmt::Display) -> Error {
        let error = eddyline_protocol::codec::unreadable(format_args!("object \"{}\"", self.info.object), what);
        if error.hint().is_some() {
            return error;
        }
        error.with_hint("Restore the object from a copy; `eddyline ctl store verify` lists all that are damaged.")
    }

    /// Reports a missing file of a version as corruption, not as a user error.
    fn missing(&self, error: Error) -> Error {
        if error.kind() == ErrorKind::User && error.sqlstate() == SqlState::UNDEFINED_OBJECT {
            self.corrupt("it is missing")
        } else {
            error
        }
    }

    /// `again` marks a retry after a corrupt read.
    async fn read(&self, range: Range<u64>, again: bool) -> Result<Bytes> {
        Ok(self.read_all(vec![range], again).await?.pop().unwrap_or_default())
    }

    async fn read_all(&self, ranges: Vec<Range<u64>>, again: bool) -> Result<Vec<Bytes>> {
        if let Some(range) = ranges.iter().find(|range| range.start > range.end || range.end > self.info.size_bytes) {
            return Err(self.corrupt(format!("bytes {} to {} are outside of it", range.start, range.end)));
        }
        if let Some(whole) = self.whole.get().filter(|_| !again) {
            return Ok(ranges.into_iter().map(|range| whole.slice(range.start as usize..range.end as usize)).collect());
        }
        if !again
            && self.info.size_bytes > TAIL_READ
            && let Some(file) = self.local.get_or_init(|| self.objects.open_local(&self.info.object)).await
            && let Some(resident) = self.objects.get_resident(&self.info.object, file, &ranges)?
        {
            return Ok(resident);
        }
        self.objects.get_ranges(&self.info.object, self.info.size_bytes, ranges, again).await.map_err(|e| self.missing(e))
    }

    /// Reads a part and verifies its checksum.
    async fn part(&self, part: &SstExtent, what: impl Fn() -> String) -> Result<Bytes> {
        for read in 0..READ_ATTEMPTS {
            let bytes = self.read(part.offset..part.offset.saturating_add(part.len.into()), read > 0).await?;
            if crc(&bytes) == part.crc {
                return Ok(bytes);
            }
        }
        Err(self.corrupt(format!("the checksum of {} is wrong", what())))
    }

    /// The footer, read once.
    pub(crate) async fn footer(&self) -> Result<&[SectionEntry]> {
        let read = || async {
            let mut reads = 1;
            loop {
                match self.read_footer(reads > 1).await {
                    Err(e) if e.kind() == ErrorKind::Corruption && reads < READ_ATTEMPTS => reads += 1,
                    result => return result,
                }
            }
        };
        Ok(self.footer.get_or_try_init(read).await?)
    }

    async fn read_footer(&self, again: bool) -> Result<Vec<SectionEntry>> {
        let size = self.info.size_bytes;
        if size < TAIL as u64 {
            return Err(self.corrupt("it is too short"));
        }
        let wanted = if size <= WHOLE_READ && self.info.tables.len() >= MANY_TABLES { size } else { TAIL_READ };
        let end = self.read(size.saturating_sub(wanted)..size, again).await?;
        let (rest, tail) = end.split_at_checked(end.len().wrapping_sub(TAIL)).ok_or_else(|| self.corrupt("it is too short"))?;
        let (len, sum) = decode_tail(tail).map_err(|e| self.corrupt(e))?;
        let start = (size - TAIL as u64).checked_sub(len.into()).ok_or_else(|| self.corrupt("its footer is longer than the file"))?;
        let bytes = match rest.len().checked_sub(len as usize) {
            Some(at) => Bytes::copy_from_slice(&rest[at..]),
            None => self.read(start..size - TAIL as u64, again).await?,
        };
        if crc(&bytes) != sum {
            return Err(self.corrupt("the checksum of its footer is wrong"));
        }
        let sections = decode_footer(&bytes).map_err(|e| self.corrupt(format!("its footer cannot be read, {e}")))?;
        if end.len() as u64 == size {
            // If the cell is already set, it has the same bytes.
            let _ = self.whole.set(end);
        }
        Ok(sections)
    }

    /// A table's metadata, through the cache; `None` if the file has nothing of the table.
    pub(crate) async fn section(&self, table: TableId) -> Result<Option<Arc<SstSection>>> {
        let Some(entry) = self.footer().await?.iter().find(|s| s.table == table) else { return Ok(None) };
        let key = (self.id, entry.index.offset);
        if let Some(section) = self.cache.section(key) {
            return Ok(Some(section));
        }
        let bytes = self.part(&entry.index, || format!("the index of table {table}")).await?;
        let index = SectionIndex::decode(&bytes).map_err(|e| self.corrupt(format!("the index of table {table} cannot be read, {e}")))?;
        let schema = decode_schema(&index.schema).map_err(|e| self.corrupt(format!("the schema of table {table} cannot be read: {e}")))?;
        let (mut full, mut prefix) = (None, None);
        for (covers, part) in &entry.filters {
            let bytes = self.part(part, || format!("a filter of table {table}")).await?;
            let filter =
                BloomFilter::from_bytes(&bytes).ok_or_else(|| self.corrupt(format!("a filter of table {table} cannot be read")))?;
            match *covers {
                FULL_KEY => full = Some(filter),
                bytes => prefix = Some((bytes as usize, filter)),
            }
        }
        let filter = full.ok_or_else(|| self.corrupt(format!("table {table} has no filter")))?;
        let last_prefixes = index.last_keys.iter().map(|key| key_prefix(key)).collect();
        let section = Arc::new(SstSection { schema, index, filter, prefix, last_prefixes });
        self.cache.insert_section(key, &section);
        Ok(Some(section))
    }

    /// Reads whole blocks and keeps them in memory; each run of them is one request.
    pub(crate) async fn blocks_to_keep(
        &self,
        table: TableId,
        section: &SstSection,
        runs: Vec<Range<usize>>,
    ) -> Result<Vec<Arc<SortedBlock>>> {
        let mut kept = vec![];
        for (run, pieces) in runs.iter().zip(self.pieces(table, section, &runs).await?) {
            for (number, bytes) in run.clone().zip(pieces) {
                // A copy of its own: a buffer that is stored uncompressed would keep the whole request's bytes alive.
                let is_copied = section.index.blocks[number].flags & IS_PACKED != 0;
                let bytes = if run.len() == 1 || is_copied { bytes } else { Bytes::copy_from_slice(&bytes) };
                let block = Arc::new(self.decode(table, section, number, None, bytes)?);
                self.cache.insert_block((self.id, section.index.blocks[number].part.offset), &block);
                kept.push(block);
            }
        }
        Ok(kept)
    }

    /// A whole block if it is in memory.
    pub(crate) fn cached_block(&self, section: &SstSection, number: usize) -> Option<Arc<SortedBlock>> {
        self.cache.block((self.id, section.index.blocks[number].part.offset))
    }

    /// Reads columns of adjacent blocks in one request, bypassing the cache.
    pub(crate) async fn blocks(
        &self,
        table: TableId,
        section: &SstSection,
        numbers: Range<usize>,
        columns: Option<&[usize]>,
    ) -> Result<Vec<SortedBlock>> {
        let pieces = self.pieces(table, section, std::slice::from_ref(&numbers)).await?;
        numbers.zip(pieces.into_iter().flatten()).map(|(number, bytes)| self.decode(table, section, number, columns, bytes)).collect()
    }

    /// The bytes of each block of runs of blocks, verified.
    async fn pieces(&self, table: TableId, section: &SstSection, runs: &[Range<usize>]) -> Result<Vec<Vec<Bytes>>> {
        let range = |run: &Range<usize>| match &section.index.blocks[run.clone()] {
            [first, .., last] => first.part.offset..last.part.offset.saturating_add(last.part.len.into()),
            [only] => only.part.offset..only.part.offset.saturating_add(only.part.len.into()),
            [] => 0..0,
        };
        let read = self.read_all(runs.iter().map(range).collect(), false).await?;
        let mut pieces = Vec::with_capacity(runs.len());
        for (run, bytes) in runs.iter().zip(read) {
            pieces.push(self.cut(table, section, run.clone(), &bytes).await?);
        }
        Ok(pieces)
    }

    /// Splits `bytes` into adjacent blocks and verifies their checksums.
    async fn cut(&self, table: TableId, section: &SstSection, numbers: Range<usize>, bytes: &Bytes) -> Result<Vec<Bytes>> {
        let parts = &section.index.blocks[numbers.clone()];
        let start = parts.first().map_or(0, |first| first.part.offset);
        let mut pieces = Vec::with_capacity(parts.len());
        for (number, entry) in numbers.zip(parts) {
            let at = entry.part.offset.checked_sub(start).and_then(|at| usize::try_from(at).ok());
            let end = at.and_then(|at| at.checked_add(entry.part.len as usize)).filter(|end| *end <= bytes.len());
            let (Some(at), Some(end)) = (at, end) else {
                return Err(self.corrupt(format!("block {number} of table {table} is out of order")));
            };
            let piece = bytes.slice(at..end);
            pieces.push(match crc(&piece) == entry.part.crc {
                true => piece,
                false => self.part(&entry.part, || format!("block {number} of table {table}")).await?,
            });
        }
        Ok(pieces)
    }

    fn decode(&self, table: TableId, section: &SstSection, number: usize, columns: Option<&[usize]>, bytes: Bytes) -> Result<SortedBlock> {
        decode(&section.index.blocks[number], &section.schema, columns, bytes)
            .map_err(|e| self.corrupt(format!("block {number} of table {table} cannot be read: {e}")))
    }
}

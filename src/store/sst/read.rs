//! Opening a file: footer, then sections on demand, then blocks; through the cache where that pays.
//!
//! An error of kind `Corruption` names object, table and block. Nothing is trusted before its
//! checksum was verified.

use super::cache::BlockCache;
use super::encode::{EncodedBlock, decode, decode_schema};
use super::format::{
    FULL_KEY, SectionEntry, SectionIndex, SstExtent, TAIL, crc, decode_footer, decode_tail,
};
use super::remote::{PrefetchBudget, RecentReads};
use super::suspects::{SuspectFiles, readable};
use crate::block::{SortedBlock, key_prefix};
use crate::filter::BloomFilter;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_env::{clock, spawn};
use eddyline_objects::{LocalFile, ObjectStorage, TemporaryFile};
use eddyline_protocol::SstInfo;
use eddyline_types::{Error, ErrorKind, Result, SqlState, TableId};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

/// Bytes read from the end of a file when it is opened: usually all metadata of a small file.
const TAIL_READ: u64 = 16 * 1024;
/// A file up to this size is read whole if it is remote or has many tables, as a flush has.
const WHOLE_READ: u64 = 1 << 20;
const MANY_TABLES: usize = 4;
/// The same with a disk cache, where it takes no memory.
pub(crate) const CACHED_WHOLE_READ: u64 = 4 << 20;
/// Filters and index take about this fraction of a section, and are at its end.
const METADATA_DIVISOR: u64 = 24;
/// Adjacent parts are read together up to this size.
const MAX_READ_BYTES: u64 = 2 << 20;
/// A remote point read is taken to cost as much as downloading this much. Once a file's misses have
/// cost its size, it is downloaded.
const MISS_COST_BYTES: u64 = 128 << 10;
/// Data can be corrupted in transit, so a failed checksum is final only after this many reads.
const READ_ATTEMPTS: u32 = 3;
/// How long a reader waits for another one's load of a section.
const SHARED_LOAD_WAIT: Duration = Duration::from_millis(500);

/// What all files of a store are read with.
pub(crate) struct ReadContext {
    pub objects: ObjectStorage,
    pub cache: BlockCache,
    pub prefetch: PrefetchBudget,
    pub recent_reads: RecentReads,
    pub suspects: SuspectFiles,
}

impl ReadContext {
    pub(crate) fn new(
        objects: ObjectStorage,
        cache_bytes: usize,
        prefetch_bytes: usize,
    ) -> Arc<Self> {
        let cache = BlockCache::new(cache_bytes);
        let prefetch = PrefetchBudget::new(prefetch_bytes);
        Arc::new(ReadContext {
            objects,
            cache,
            prefetch,
            recent_reads: RecentReads::default(),
            suspects: SuspectFiles::default(),
        })
    }
}

/// An open file.
pub(crate) struct SstFile {
    /// A process-local ID for cache keys.
    id: u64,
    pub info: Arc<SstInfo>,
    pub context: Arc<ReadContext>,
    misses: AtomicU64,
    /// Held while a section is loaded, so that concurrent readers share one load.
    section_loads: Box<[tokio::sync::Mutex<()>]>,
    /// Readers share a section that the cache has evicted, or that is too large for it.
    held_sections: parking_lot::Mutex<BTreeMap<TableId, Weak<SstSection>>>,
    footer: OnceCell<Vec<SectionEntry>>,
    /// The contents of a small file, which the footer read fetches entirely.
    whole: OnceLock<Bytes>,
    local: OnceCell<Option<LocalFile>>,
    /// The file and offset that hold it in place of an object.
    spilled: Option<(Arc<TemporaryFile>, u64)>,
    /// Sections that stand in for the stored ones: see [`SstFile::salvaged`].
    salvaged: BTreeMap<TableId, Arc<SstSection>>,
}

/// One table's metadata in a file.
pub(crate) struct SstSection {
    pub table: TableId,
    pub schema: SchemaRef,
    pub index: SectionIndex,
    pub filter: BloomFilter,
    /// A filter over key prefixes, with their length in bytes.
    pub prefix: Option<(usize, BloomFilter)>,
    /// The start of each block's last key: a search follows no pointer.
    last_prefixes: Vec<u128>,
    /// See [`crate::stripes`].
    pub stripe_starts: OnceLock<Vec<u32>>,
    /// See [`crate::source::row_groups`].
    pub row_group_starts: OnceLock<Vec<usize>>,
}

impl SstSection {
    pub(crate) fn memory_bytes(&self) -> usize {
        let prefix = self.prefix.as_ref().map_or(0, |(_, filter)| filter.memory_bytes());
        self.index.memory_bytes()
            + self.filter.memory_bytes()
            + prefix
            + size_of_val(&self.last_prefixes[..])
            + 1024
    }

    /// Whether some of these columns (`None`: all) are stored apart.
    pub(crate) fn has_wide(&self, columns: Option<&[usize]>) -> bool {
        self.index
            .wide_columns
            .iter()
            .any(|wide| columns.is_none_or(|columns| columns.contains(wide)))
    }

    /// The stored size of a block, with or without its wide columns.
    pub(crate) fn block_bytes(&self, number: usize, with_wide: bool) -> usize {
        self.index.blocks[number].part.len as usize
            + self
                .index
                .wide_parts
                .get(number)
                .filter(|_| with_wide)
                .map_or(0, |part| part.len as usize)
    }

    /// The block that holds the key, if any does.
    pub(crate) fn block_of(&self, key: &[u8]) -> Option<usize> {
        Some(self.first_block_from(key))
            .filter(|block| self.index.first_keys.get(*block).is_some_and(|first| **first <= *key))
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
    pub(crate) fn new(info: Arc<SstInfo>, context: Arc<ReadContext>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        SstFile {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            section_loads: (0..=info.tables.len()).map(|_| tokio::sync::Mutex::new(())).collect(),
            info,
            context,
            misses: AtomicU64::new(0),
            footer: OnceCell::new(),
            held_sections: Default::default(),
            whole: OnceLock::new(),
            local: OnceCell::new(),
            spilled: None,
            salvaged: BTreeMap::new(),
        }
    }

    pub(crate) fn spilled_to(self, file: Arc<TemporaryFile>, offset: u64) -> Self {
        SstFile { spilled: Some((file, offset)), ..self }
    }

    /// Whether no read of this file needs the network.
    pub(crate) fn is_local(&self) -> bool {
        self.whole.get().is_some()
            || self.spilled.is_some()
            || self.context.objects.is_local(&self.info.object, &(0..self.info.size_bytes))
    }

    /// Copies the sections of some tables into the disk cache.
    pub(crate) async fn download(
        self: &Arc<Self>,
        is_wanted: impl Fn(TableId) -> bool,
    ) -> Result<()> {
        if self.is_local() {
            return Ok(());
        }
        let mut ranges = vec![0..self.info.size_bytes];
        if self.info.size_bytes <= CACHED_WHOLE_READ
            || !self.info.tables.iter().all(|part| is_wanted(part.table))
        {
            let sections = self.footer().await?;
            let mut start = 0;
            let all = sections.iter().map(|entry| {
                (entry.table, std::mem::replace(&mut start, entry.index.range().end)..start)
            });
            ranges = all.filter(|(table, _)| is_wanted(*table)).map(|(_, range)| range).collect();
        }
        self.context
            .objects
            .download(&self.info.object, self.info.size_bytes, &ranges)
            .await
            .map_err(|e| self.missing(e))
    }

    /// Counts the blocks that point reads fetch from a remote store. See [`MISS_COST_BYTES`].
    pub(crate) fn count_misses(self: &Arc<Self>, section: &SstSection, numbers: &[usize]) {
        let objects = &self.context.objects;
        let size = self.info.size_bytes;
        let misses = numbers.iter().filter(|number| {
            !objects.is_local(&self.info.object, &section.index.blocks[**number].part.range())
        });
        let cost = misses.count() as u64 * MISS_COST_BYTES;
        let has_room = || {
            objects
                .disk_cache_stats()
                .is_some_and(|cache| cache.used_bytes + size <= cache.capacity_bytes)
        };
        if self.misses.fetch_add(cost, Ordering::Relaxed) % size + cost >= size && has_room() {
            let file = self.clone();
            // After a failure, reads go on fetching what they need.
            spawn::task("sst-download", async move { file.download(|_| true).await.ok() });
        }
    }

    pub(crate) fn corrupt(&self, what: impl std::fmt::Display) -> Error {
        self.unreadable(Error::corruption(what.to_string()))
    }

    fn unreadable(&self, reason: Error) -> Error {
        self.context.suspects.add(&self.info.object);
        let object = format_args!("object \"{}\"", self.info.object);
        eddyline_protocol::codec::unreadable(object, reason).or_hint(
            "Restore the object from a copy; `eddyline ctl store verify` lists all that are \
             damaged.",
        )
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
        if let Some(range) =
            ranges.iter().find(|range| range.start > range.end || range.end > self.info.size_bytes)
        {
            return Err(
                self.corrupt(format!("bytes {} to {} are outside of it", range.start, range.end))
            );
        }
        if let Some(whole) = self.whole.get().filter(|_| !again) {
            return Ok(ranges
                .into_iter()
                .map(|range| whole.slice(range.start as usize..range.end as usize))
                .collect());
        }
        if let Some((file, offset)) = &self.spilled {
            let reads: Vec<_> = ranges
                .iter()
                .map(|range| file.read(offset + range.start..offset + range.end))
                .collect();
            return futures::future::try_join_all(reads).await;
        }
        if !again
            && self.info.size_bytes > TAIL_READ
            && let Some(file) =
                self.local.get_or_init(|| self.context.objects.open_local(&self.info.object)).await
            && let Some(resident) =
                self.context.objects.get_resident(&self.info.object, file, &ranges)?
        {
            return Ok(resident);
        }
        self.context
            .objects
            .get_ranges(&self.info.object, self.info.size_bytes, ranges, again)
            .await
            .map_err(|e| self.missing(e))
    }

    /// Reads parts concurrently, adjacent ones together, and verifies their checksums. `what` names
    /// the part at a position.
    async fn parts(
        &self,
        parts: &[SstExtent],
        what: impl Fn(usize) -> String,
    ) -> Result<Vec<Bytes>> {
        let mut ranges = Vec::<Range<u64>>::new();
        let mut places = Vec::with_capacity(parts.len());
        for part in parts {
            match ranges.last_mut() {
                Some(last)
                    if last.end == part.offset
                        && part.range().end - last.start <= MAX_READ_BYTES =>
                {
                    last.end = part.range().end
                }
                _ => ranges.push(part.range()),
            }
            let last = ranges.len() - 1;
            places.push((last, (part.offset - ranges[last].start) as usize));
        }
        let mut read = self.read_all(ranges.clone(), false).await?;
        let mut verified = Vec::with_capacity(parts.len());
        for (part, (range, at)) in parts.iter().zip(places) {
            let own = at..at + part.len as usize;
            let mut reads = 1;
            while crc(&read[range][own.clone()]) != part.crc {
                if reads == READ_ATTEMPTS {
                    return Err(
                        self.corrupt(format!("the checksum of {} is wrong", what(verified.len())))
                    );
                }
                // Its neighbours are probably damaged too.
                read[range] = self.read(ranges[range].clone(), true).await?;
                reads += 1;
            }
            verified.push(read[range].slice(own));
        }
        Ok(verified)
    }

    /// The footer, read once.
    pub(crate) async fn footer(self: &Arc<Self>) -> Result<&[SectionEntry]> {
        loop {
            if let Some(sections) = self.footer.get() {
                return Ok(sections);
            }
            let mut open = self.clone().open().boxed();
            let ended = |e| {
                Error::internal(format!(
                    "the task that opens object \"{}\" ended: {e}",
                    self.info.object
                ))
            };
            match open.as_mut().now_or_never() {
                Some(opened) => opened?,
                // Other readers wait for this read, and the caller may be a stream that nobody
                // polls, such as an idle cursor's.
                None => {
                    AbortOnDropHandle::new(spawn::task("sst-open", open)).await.map_err(ended)??
                }
            }
        }
    }

    /// Sets `footer`, and `local` where it applies.
    async fn open(self: Arc<Self>) -> Result<()> {
        let read = || async {
            let mut reads = 1;
            loop {
                match self.read_footer(reads > 1).await {
                    Err(e) if e.kind() == ErrorKind::Corruption && reads < READ_ATTEMPTS => {
                        reads += 1
                    }
                    result => return result,
                }
            }
        };
        self.footer.get_or_try_init(read).await.map(drop)
    }

    async fn read_footer(&self, again: bool) -> Result<Vec<SectionEntry>> {
        let size = self.info.size_bytes;
        if size < TAIL as u64 {
            return Err(self.corrupt("it is too short"));
        }
        let objects = &self.context.objects;
        let fills_disk_cache = objects.disk_cache_stats().is_some() && !self.is_local();
        let wanted = match size {
            ..=WHOLE_READ if !self.is_local() || self.info.tables.len() >= MANY_TABLES => size,
            ..=CACHED_WHOLE_READ if fills_disk_cache => size,
            _ if fills_disk_cache => size / METADATA_DIVISOR,
            _ => TAIL_READ,
        };
        let end = self.read(size.saturating_sub(wanted)..size, again).await?;
        let (rest, tail) = end
            .split_at_checked(end.len().wrapping_sub(TAIL))
            .ok_or_else(|| self.corrupt("it is too short"))?;
        let (len, sum) = decode_tail(tail).map_err(|e| self.unreadable(e))?;
        let start = (size - TAIL as u64)
            .checked_sub(len.into())
            .ok_or_else(|| self.corrupt("its footer is longer than the file"))?;
        let bytes = match rest.len().checked_sub(len as usize) {
            Some(at) => Bytes::copy_from_slice(&rest[at..]),
            None => self.read(start..size - TAIL as u64, again).await?,
        };
        if crc(&bytes) != sum {
            return Err(self.corrupt("the checksum of its footer is wrong"));
        }
        let sections = decode_footer(&bytes)
            .map_err(|e| self.corrupt(format!("its footer cannot be read, {e}")))?;
        if end.len() as u64 == size && size <= WHOLE_READ {
            // If the cell is already set, it has the same bytes.
            let _ = self.whole.set(end);
        }
        Ok(sections)
    }

    /// A table's metadata, through the cache; `None` if the file has nothing of the table.
    pub(crate) async fn section(
        self: &Arc<Self>,
        table: TableId,
    ) -> Result<Option<Arc<SstSection>>> {
        match self.salvaged.get(&table) {
            Some(section) => Ok(Some(section.clone())),
            None => self.load_section(table, true).await,
        }
    }

    /// The same for a scan. That of a temporary file would only evict entries that are read again.
    pub(crate) async fn scanned_section(
        self: &Arc<Self>,
        table: TableId,
    ) -> Result<Option<Arc<SstSection>>> {
        match self.salvaged.get(&table) {
            Some(section) => Ok(Some(section.clone())),
            None => self.load_section(table, self.spilled.is_none()).await,
        }
    }

    /// The file without the unreadable blocks of some tables. Tables with none left are left out;
    /// `None` if that is all of them.
    pub(crate) async fn salvaged(
        info: &Arc<SstInfo>,
        tables: &[TableId],
        context: &Arc<ReadContext>,
    ) -> Result<Option<SstFile>> {
        let file = Arc::new(SstFile::new(info.clone(), context.clone()));
        let mut salvaged = BTreeMap::new();
        for table in tables.iter().filter(|table| info.part(**table).is_some()) {
            let section = readable(file.load_section(*table, false).await)?.flatten();
            let Some(mut section) = section.and_then(Arc::into_inner) else { continue };
            for number in (0..section.index.blocks.len()).rev() {
                if readable(file.blocks(&section, number..number + 1, None).await)?.is_none() {
                    section.index.remove(number);
                    section.last_prefixes.remove(number);
                }
            }
            salvaged
                .extend((!section.index.blocks.is_empty()).then(|| (*table, Arc::new(section))));
        }
        let info = info.only(|table| !tables.contains(&table) || salvaged.contains_key(&table));
        Ok(info.map(|info| SstFile { salvaged, ..SstFile::new(Arc::new(info), context.clone()) }))
    }

    async fn load_section(
        self: &Arc<Self>,
        table: TableId,
        fills_cache: bool,
    ) -> Result<Option<Arc<SstSection>>> {
        let sections = self.footer().await?;
        let Ok(at) = sections.binary_search_by_key(&table, |entry| entry.table) else {
            return Ok(None);
        };
        let entry = &sections[at];
        let key = (self.id, entry.index.offset);
        let held = || self.held_sections.lock().get(&table)?.upgrade();
        if let Some(section) = self.context.cache.section(key).or_else(held) {
            return Ok(Some(section));
        }
        let lock = &self.section_loads[at % self.section_loads.len()];
        // The holder may be a stream that nobody polls.
        let _loading = match lock.try_lock() {
            Ok(guard) => Some(guard),
            Err(_) => Box::pin(clock::timeout(SHARED_LOAD_WAIT, lock.lock())).await,
        };
        if let Some(section) = held() {
            return Ok(Some(section));
        }
        let parts: Vec<SstExtent> =
            entry.filters.iter().map(|(_, part)| *part).chain([entry.index]).collect();
        let what = |at| {
            format!(
                "{} of table {table}",
                if at < entry.filters.len() { "a filter" } else { "the index" }
            )
        };
        let mut read = Box::pin(self.parts(&parts, what)).await?;
        let bytes = read.pop().unwrap_or_default();
        let index = SectionIndex::decode(&bytes)
            .map_err(|e| self.corrupt(format!("the index of table {table} cannot be read, {e}")))?;
        let schema = decode_schema(&index.schema).map_err(|e| {
            self.corrupt(format!("the schema of table {table} cannot be read: {e}"))
        })?;
        let (mut full, mut prefix) = (None, None);
        for ((covers, _), bytes) in entry.filters.iter().zip(read) {
            let filter = BloomFilter::from_bytes(&bytes)
                .ok_or_else(|| self.corrupt(format!("a filter of table {table} cannot be read")))?;
            match *covers {
                FULL_KEY => full = Some(filter),
                bytes => prefix = Some((bytes as usize, filter)),
            }
        }
        let filter = full.ok_or_else(|| self.corrupt(format!("table {table} has no filter")))?;
        let last_prefixes = index.last_keys.iter().map(|key| key_prefix(key)).collect();
        let section = Arc::new(SstSection {
            table,
            schema,
            index,
            filter,
            prefix,
            last_prefixes,
            stripe_starts: OnceLock::new(),
            row_group_starts: OnceLock::new(),
        });
        self.held_sections.lock().insert(table, Arc::downgrade(&section));
        if fills_cache {
            self.context.cache.insert_section(key, &section);
        }
        Ok(Some(section))
    }

    /// A whole block if it is in memory.
    pub(crate) fn cached_block(
        &self,
        section: &SstSection,
        number: usize,
    ) -> Option<Arc<SortedBlock>> {
        self.context.cache.block((self.id, section.index.blocks[number].part.offset))
    }

    /// The cache key of a stripe: the second byte of the block with its number, where nothing
    /// starts.
    pub(crate) fn stripe_key(
        &self,
        section: &SstSection,
        number: usize,
    ) -> crate::sst::cache::CacheKey {
        (self.id, section.index.blocks[number].part.offset + 1)
    }

    /// The cache key of a row group's column, or of its keys: the offset of its first block, with a
    /// tag above all offsets.
    pub(crate) fn row_group_key(
        &self,
        section: &SstSection,
        first: usize,
        column: Option<usize>,
    ) -> crate::sst::cache::CacheKey {
        (
            self.id,
            section.index.blocks[first].part.offset
                | (column.map_or(1, |column| column as u64 + 2) << 48),
        )
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.spilled.is_some()
    }

    pub(crate) fn is_block_cached(&self, section: &SstSection, number: usize) -> bool {
        self.context.cache.contains((self.id, section.index.blocks[number].part.offset))
    }

    /// Reads columns of adjacent blocks, bypassing the block cache.
    pub(crate) async fn blocks(
        &self,
        section: &SstSection,
        numbers: Range<usize>,
        columns: Option<&[usize]>,
    ) -> Result<Vec<SortedBlock>> {
        let encoded = self
            .fetch(section, &Vec::from_iter(numbers.clone()), section.has_wide(columns))
            .await?;
        numbers
            .zip(encoded)
            .map(|(number, block)| self.decode(section, number, columns, &block))
            .collect()
    }

    /// Reads blocks by ascending number, in one round of requests.
    pub(crate) async fn fetch(
        &self,
        section: &SstSection,
        numbers: &[usize],
        with_wide: bool,
    ) -> Result<Vec<EncodedBlock>> {
        let wide = numbers
            .iter()
            .filter(|_| with_wide)
            .filter_map(|number| section.index.wide_parts.get(*number).copied());
        let parts: Vec<SstExtent> =
            numbers.iter().map(|number| section.index.blocks[*number].part).chain(wide).collect();
        let mut read = self
            .parts(&parts, |at| {
                format!("block {} of table {}", numbers[at % numbers.len()], section.table)
            })
            .await?;
        let mut wide = read.split_off(numbers.len()).into_iter();
        Ok(read.into_iter().map(|bytes| EncodedBlock { bytes, wide: wide.next() }).collect())
    }

    /// Decodes a whole block and puts it into the cache.
    pub(crate) fn decode_and_cache(
        &self,
        section: &SstSection,
        number: usize,
        block: &EncodedBlock,
    ) -> Result<Arc<SortedBlock>> {
        let block = Arc::new(self.decode(section, number, None, block)?);
        self.context
            .cache
            .insert_block((self.id, section.index.blocks[number].part.offset), &block);
        Ok(block)
    }

    pub(crate) fn decode(
        &self,
        section: &SstSection,
        number: usize,
        columns: Option<&[usize]>,
        block: &EncodedBlock,
    ) -> Result<SortedBlock> {
        decode(&section.index, number, &section.schema, columns, block).map_err(|e| {
            self.corrupt(format!("block {number} of table {} cannot be read: {e}", section.table))
        })
    }
}

//! A local disk cache of a remote store: one sparse file per object, followed by a byte per page
//! that says whether the page is present.
//!
//! Objects are immutable, so a page is never stale. Nothing is synced or checksummed here. Readers
//! verify what they read, and read again past the cache, which repairs it. Objects are evicted
//! whole, the least recently used first.

use crate::local::{self, LocalFile};
use bytes::Bytes;
use eddyline_env::clock::{self, Instant};
use eddyline_env::spawn;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// The unit of caching. A block read also fetches its neighbours, which adds little to a remote
/// request.
pub(crate) const PAGE_BYTES: u64 = 64 << 10;
/// The cache shrinks to keep this much free, because the meta log shares the disk.
const RESERVED_BYTES: u64 = 512 << 20;
/// The default capacity is this fraction of the free space.
const FREE_SPACE_DIVISOR: u64 = 2;
const PRESENT: u8 = 1;
/// Reads of this size come from scans. What they see for the first time is cached at a limited
/// rate, so that the disk does not slow them.
const SCAN_READ_BYTES: u64 = 4 * PAGE_BYTES;
const SCAN_BYTES_PER_SECOND: f64 = 32e6;
const SCAN_BURST_BYTES: f64 = 128e6;

/// The size and effect of a disk cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskCacheStats {
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub hits: u64,
    pub misses: u64,
}

pub(crate) struct DiskCache {
    folder: PathBuf,
    capacity_bytes: u64,
    index: Mutex<CacheIndex>,
    /// A token bucket of bytes, and when it was last refilled.
    scan_budget: Mutex<(f64, Instant)>,
    /// Misses and hits.
    lookups: [(AtomicU64, metrics::Counter); 2],
}

#[derive(Default)]
struct CacheIndex {
    objects: BTreeMap<String, Arc<CachedObject>>,
    used_bytes: u64,
    /// A logical clock, which also makes file names unique.
    ticks: u64,
}

pub(crate) struct CachedObject {
    path: PathBuf,
    size_bytes: u64,
    pages: Vec<AtomicBool>,
    /// Pages that a scan has read before.
    scanned: Vec<AtomicBool>,
    cached_bytes: AtomicU64,
    last_use: AtomicU64,
    file: OnceLock<LocalFile>,
}

/// The numbers of the pages that a byte range touches.
pub(crate) fn pages_of(range: &Range<u64>) -> Range<u64> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

pub(crate) fn free_bytes(folder: &Path) -> io::Result<u64> {
    Ok(rustix::fs::statvfs(folder).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))?)
}

impl CachedObject {
    fn new(path: PathBuf, size_bytes: u64, tick: u64) -> Self {
        let flags = || pages_of(&(0..size_bytes)).map(|_| AtomicBool::new(false)).collect();
        CachedObject {
            path,
            size_bytes,
            pages: flags(),
            scanned: flags(),
            cached_bytes: AtomicU64::new(0),
            last_use: AtomicU64::new(tick),
            file: OnceLock::new(),
        }
    }

    /// Reads the page map of a file named `tick-size-name`. Returns the object's name too.
    fn load(path: &Path) -> Option<(String, Self)> {
        let mut parts = path.file_name()?.to_str()?.splitn(3, '-');
        let (tick, size_bytes): (u64, u64) =
            (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let file = File::open(path).ok()?;
        let mut marks = vec![
            0;
            file.metadata()
                .ok()?
                .len()
                .checked_sub(size_bytes)?
                .min(size_bytes.div_ceil(PAGE_BYTES)) as usize
        ];
        file.read_exact_at(&mut marks, size_bytes).ok()?;
        let object = CachedObject::new(path.to_owned(), size_bytes, tick);
        object.mark((0..).zip(marks).filter(|(_, mark)| *mark == PRESENT).map(|(page, _)| page));
        Some((parts.next()?.replace('+', "/"), object))
    }

    /// Returns the size of the pages that were absent.
    fn mark(&self, pages: impl Iterator<Item = u64>) -> u64 {
        let added = pages.filter(|page| !self.pages[*page as usize].swap(true, Relaxed));
        let bytes = added.map(|page| PAGE_BYTES.min(self.size_bytes - page * PAGE_BYTES)).sum();
        self.cached_bytes.fetch_add(bytes, Relaxed);
        bytes
    }

    pub(crate) fn holds(&self, range: &Range<u64>) -> bool {
        self.cached_bytes.load(Relaxed) == self.size_bytes
            || pages_of(range).all(|page| {
                self.pages.get(page as usize).is_some_and(|is_present| is_present.load(Relaxed))
            })
    }

    /// `None`: the file cannot be read.
    pub(crate) async fn read(&self, ranges: Vec<Range<u64>>) -> Option<Vec<Bytes>> {
        if self.file.get().is_none()
            && let Some(file) = LocalFile::open(self.path.clone()).await
        {
            self.file.set(file).ok();
        }
        match self
            .file
            .get()
            .and_then(|file| ranges.iter().map(|range| file.read_resident(range)).collect())
        {
            None => local::read(self.path.clone(), "", ranges).await.ok(),
            resident => resident,
        }
    }

    fn write(&self, offset: u64, bytes: &[u8], pages: &Range<u64>) -> io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        file.write_all_at(bytes, offset)?;
        file.write_all_at(&vec![PRESENT; pages.clone().count()], self.size_bytes + pages.start)
    }
}

impl CacheIndex {
    fn remove(&mut self, name: &str) -> Option<Arc<CachedObject>> {
        self.objects
            .remove(name)
            .inspect(|object| self.used_bytes -= object.cached_bytes.load(Relaxed))
    }

    /// Returns the evicted objects, whose files are to be deleted without the lock.
    fn shrink_to(&mut self, bytes: u64) -> Vec<Arc<CachedObject>> {
        let evict_oldest = || {
            let candidates = (self.used_bytes > bytes).then_some(&self.objects)?;
            let name = candidates
                .iter()
                .min_by_key(|(_, object)| object.last_use.load(Relaxed))?
                .0
                .clone();
            self.remove(&name)
        };
        std::iter::from_fn(evict_oldest).collect()
    }
}

/// A file that stays behind is found at the next start.
fn delete_files(objects: impl IntoIterator<Item = Arc<CachedObject>>) {
    objects.into_iter().for_each(|object| drop(fs::remove_file(&object.path)));
}

/// Deletes a damaged file, or the cache of an earlier release. The folder may be a mount point with
/// other entries.
fn delete_unusable(path: &Path) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match name.splitn(3, '-').collect::<Vec<_>>()[..] {
        ["pages", size] if size.parse::<u64>().is_ok() => drop(fs::remove_dir_all(path)),
        [tick, _, object] if tick.parse::<u64>().is_ok() && object.contains('+') => {
            drop(fs::remove_file(path))
        }
        _ => {}
    }
}

impl DiskCache {
    /// Opens or creates the cache in a folder of its own. Without a capacity, it is sized from the
    /// free space. Blocks.
    pub(crate) fn open(folder: PathBuf, capacity_bytes: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        let mut index = CacheIndex::default();
        for entry in folder.read_dir()? {
            let path = entry?.path();
            match CachedObject::load(&path).filter(|(name, _)| !index.objects.contains_key(name)) {
                Some((name, object)) => {
                    index.ticks = index.ticks.max(object.last_use.load(Relaxed));
                    index.used_bytes += object.cached_bytes.load(Relaxed);
                    index.objects.insert(name, Arc::new(object));
                }
                None => delete_unusable(&path),
            }
        }
        let capacity_bytes = capacity_bytes
            .unwrap_or((free_bytes(&folder)? + index.used_bytes) / FREE_SPACE_DIVISOR);
        delete_files(index.shrink_to(capacity_bytes));
        let counter = |outcome| metrics::counter!("eddyline_store_cache_lookups_total", "kind" => "disk", "outcome" => outcome);
        let lookups =
            ["miss", "hit"].map(|outcome: &'static str| (AtomicU64::new(0), counter(outcome)));
        Ok(DiskCache {
            folder,
            capacity_bytes,
            index: Mutex::new(index),
            scan_budget: Mutex::new((SCAN_BURST_BYTES, clock::now())),
            lookups,
        })
    }

    /// Finds an object and marks it as used.
    pub(crate) fn object(&self, name: &str) -> Option<Arc<CachedObject>> {
        let mut index = self.index.lock();
        index.ticks += 1;
        index
            .objects
            .get(name)
            .inspect(|object| object.last_use.store(index.ticks, Relaxed))
            .cloned()
    }

    pub(crate) fn count_lookups(&self, is_hit: bool, count: usize) {
        let (total, metric) = &self.lookups[usize::from(is_hit)];
        total.fetch_add(count as u64, Relaxed);
        metric.increment(count as u64);
    }

    pub(crate) fn stats(&self) -> DiskCacheStats {
        let [misses, hits] = self.lookups.each_ref().map(|(total, _)| total.load(Relaxed));
        DiskCacheStats {
            capacity_bytes: self.capacity_bytes,
            used_bytes: self.index.lock().used_bytes,
            hits,
            misses,
        }
    }

    /// Whether pages that a reader has fetched are to be cached. See [`SCAN_READ_BYTES`].
    pub(crate) fn admits(&self, name: &str, span: &Range<u64>) -> bool {
        let bytes = span.end - span.start;
        let Some(object) = self.object(name).filter(|_| bytes >= SCAN_READ_BYTES) else {
            return true;
        };
        let seen = pages_of(span)
            .filter_map(|page| object.scanned.get(page as usize))
            .filter(|flag| flag.swap(true, Relaxed));
        // The first and the last page may be shared with the neighbouring reads.
        if seen.count() > 2 {
            return true;
        }
        let mut budget = self.scan_budget.lock();
        let left = (budget.0 + budget.1.elapsed().as_secs_f64() * SCAN_BYTES_PER_SECOND)
            .min(SCAN_BURST_BYTES)
            - bytes as f64;
        if left >= 0.0 {
            *budget = (left, clock::now());
        }
        left >= 0.0
    }

    /// Evicts the objects whose files somebody has deleted. Their open descriptors keep the space
    /// in use.
    pub(crate) async fn evict_deleted(&self) {
        let mut objects = self.index.lock().objects.clone();
        let find = move || {
            objects
                .retain(|_, object| object.cached_bytes.load(Relaxed) > 0 && !object.path.exists());
            objects
        };
        let deleted = spawn::blocking(find).await.unwrap_or_default();
        self.retain(|name| !deleted.contains_key(name)).await;
    }

    /// Stores whole pages of an object, if there is room.
    pub(crate) async fn insert(
        self: &Arc<Self>,
        name: &str,
        size_bytes: u64,
        offset: u64,
        bytes: Bytes,
    ) {
        let cache = self.clone();
        let name = name.to_owned();
        if let Ok(Err(error)) =
            spawn::blocking(move || cache.write(&name, size_bytes, offset, &bytes)).await
        {
            tracing::debug!(%error, "could not write to the disk cache");
        }
    }

    fn write(&self, name: &str, size_bytes: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // The folder may be deleted while the server runs.
        let free = free_bytes(&self.folder)
            .or_else(|_| fs::create_dir(&self.folder).and_then(|()| free_bytes(&self.folder)))?;
        let mut index = self.index.lock();
        let limit =
            self.capacity_bytes.min((index.used_bytes + free).saturating_sub(RESERVED_BYTES));
        let room = limit.checked_sub(bytes.len() as u64);
        let evicted = index.shrink_to(room.unwrap_or(limit));
        index.ticks += 1;
        let tick = index.ticks;
        let create = || {
            Arc::new(CachedObject::new(
                self.folder.join(format!("{tick}-{size_bytes}-{}", name.replace('/', "+"))),
                size_bytes,
                tick,
            ))
        };
        let object =
            room.map(|_| index.objects.entry(name.to_owned()).or_insert_with(create).clone());
        drop(index);
        delete_files(evicted);
        let Some(object) = object.filter(|object| object.size_bytes == size_bytes) else {
            return Ok(());
        };
        let pages = pages_of(&(offset..offset + bytes.len() as u64));
        let written = object.write(offset, bytes, &pages);
        let mut index = self.index.lock();
        if index.objects.get(name).is_some_and(|current| Arc::ptr_eq(current, &object)) {
            if written.is_ok() {
                index.used_bytes += object.mark(pages);
                return Ok(());
            }
            index.remove(name);
        }
        drop(index);
        delete_files([object]);
        written
    }

    /// Evicts all objects but those that `keeps` accepts.
    pub(crate) async fn retain(&self, keeps: impl Fn(&str) -> bool) {
        let evicted: Vec<_> = {
            let mut index = self.index.lock();
            let names: Vec<String> =
                index.objects.keys().filter(|name| !keeps(name)).cloned().collect();
            names.iter().filter_map(|name| index.remove(name)).collect()
        };
        if !evicted.is_empty() {
            spawn::blocking(|| delete_files(evicted)).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ObjectStorage;

    const SIZE: u64 = PAGE_BYTES * 5 + 1000;

    fn object() -> Bytes {
        (0..SIZE).map(|n| (n / 7) as u8).collect()
    }

    async fn open(store: &ObjectStorage, folder: &Path, bytes: u64) -> ObjectStorage {
        store.as_if_remote().with_disk_cache(folder, Some(bytes)).await.unwrap()
    }

    async fn reads_correctly(objects: &ObjectStorage, name: &str, again: bool) -> bool {
        let whole = object();
        let page = PAGE_BYTES;
        let mut is_correct = true;
        for ranges in [
            vec![0..1],
            vec![SIZE - 5..SIZE, 3..9, page - 1..page + 1],
            vec![page * 3 + 7..SIZE - 900, 9..9],
            vec![0..SIZE],
        ] {
            let expected: Vec<Bytes> = ranges
                .iter()
                .map(|range| whole.slice(range.start as usize..range.end as usize))
                .collect();
            is_correct &= objects
                .get_ranges(name, SIZE, ranges, again)
                .await
                .is_ok_and(|read| read == expected);
        }
        is_correct
    }

    #[tokio::test]
    async fn pages_survive_a_restart_and_the_least_recently_used_object_goes_first() {
        let folder = tempfile::tempdir().unwrap();
        let store = ObjectStorage::open("memory://").unwrap();
        let objects = open(&store, folder.path(), SIZE * 2).await;
        store.put("sst/read", object()).await.unwrap();
        assert!(reads_correctly(&objects, "sst/read", false).await);
        objects.put_cached("sst/written", object()).await.unwrap();
        store.delete_all(&["sst/read".into(), "sst/written".into()]).await.unwrap();

        let objects = open(&store, folder.path(), SIZE * 2).await;
        assert!(
            reads_correctly(&objects, "sst/written", false).await
                && reads_correctly(&objects, "sst/read", false).await
        );
        objects.put_cached("sst/third", object()).await.unwrap();
        assert_eq!(
            ["sst/read", "sst/written", "sst/third"].map(|name| objects.is_local(name, &(0..SIZE))),
            [true, false, true]
        );
        assert_eq!(
            open(&store, folder.path(), SIZE).await.disk_cache_stats().unwrap().used_bytes,
            SIZE
        );
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_scan_is_cached_in_part_and_the_rest_on_its_second_run() {
        let folder = tempfile::tempdir().unwrap();
        let cache = DiskCache::open(folder.path().into(), Some(1 << 30)).unwrap();
        cache.write("sst/a", 500 << 20, 0, &[0; PAGE_BYTES as usize]).unwrap();
        let scan =
            || (0..500u64).filter(|at| cache.admits("sst/a", &(at << 20..(at + 1) << 20))).count();
        assert_eq!([scan(), scan()], [SCAN_BURST_BYTES as usize >> 20, 500]);
    }

    #[tokio::test]
    async fn foreign_files_stay_and_deleted_ones_are_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let entries = ["pages-4096", "photos"].map(|name| folder.path().join(name));
        entries.iter().for_each(|path| fs::create_dir(path).unwrap());
        let cache = DiskCache::open(folder.path().into(), Some(SIZE)).unwrap();
        assert_eq!(entries.map(|path| path.exists()), [false, true]);
        cache.write("sst/a", SIZE, 0, &object()).unwrap();
        assert_eq!(cache.stats().used_bytes, SIZE);
        drop(folder);
        cache.evict_deleted().await;
        assert_eq!(cache.stats().used_bytes, 0);
    }

    #[tokio::test]
    async fn damage_is_a_miss_or_is_repaired_by_the_second_read() {
        let folder = tempfile::tempdir().unwrap();
        let store = ObjectStorage::open("memory://").unwrap();
        let objects = open(&store, folder.path(), SIZE * 9).await;
        objects.put_cached("a", object()).await.unwrap();
        let file = || folder.path().read_dir().unwrap().next().unwrap().unwrap().path();
        fs::write(file(), "").unwrap();
        assert!(reads_correctly(&objects, "a", false).await);
        fs::write(file(), vec![PRESENT; SIZE as usize * 2]).unwrap();
        let objects = open(&store, folder.path(), SIZE * 9).await;
        for (again, is_correct) in [(false, false), (true, true), (false, true)] {
            assert_eq!(reads_correctly(&objects, "a", again).await, is_correct);
        }
    }
}

//! A local disk cache of recent reads from and writes to a remote store.
//!
//! Objects are immutable, so a cached page is never stale. The disk may lose or corrupt pages: foyer checksums every entry, and drops
//! those that it cannot write fast enough.

use crate::ObjectStorage;
use bytes::{Bytes, BytesMut};
use eddyline_types::{Error, Result};
use foyer::{BlockEngineConfig, DeviceBuilder, FsDeviceBuilder, HybridCache, HybridCacheBuilder, HybridCachePolicy};
use futures::future::{join_all, try_join_all};
use metrics::{Counter, counter};
use std::ops::Range;
use std::path::Path;

/// The unit of caching. A block read also fetches its neighbours, which adds little to a remote request.
const PAGE_BYTES: u64 = 128 << 10;
/// The unit of eviction.
const EVICTION_BYTES: usize = 16 << 20;
pub(crate) const MIN_CACHE_BYTES: u64 = 16 * EVICTION_BYTES as u64;
/// Capacity of the queue of pending disk writes.
const WRITE_QUEUE_BYTES: usize = 16 << 20;

/// Pages of remote objects, keyed by store, object and page number.
pub(crate) struct DiskCache {
    pages: HybridCache<String, Bytes>,
    /// Bucket and folder: another store's objects may have the same names.
    place: String,
    hits: Counter,
    misses: Counter,
}

impl DiskCache {
    /// Opens or creates the cache in a folder of its own.
    pub(crate) async fn open(folder: &Path, bytes: u64, place: String) -> Result<Self> {
        let failed =
            |e: &dyn std::fmt::Display| Error::unavailable(format!("could not open the disk cache in \"{}\": {e}", folder.display()));
        let name = format!("pages-{bytes}");
        // A cache of a different size cannot be reopened.
        for old in folder.read_dir().into_iter().flatten().flatten().filter(|old| *old.file_name() != *name) {
            std::fs::remove_dir_all(old.path()).map_err(|e| failed(&e))?;
        }
        let folder = folder.join(name);
        std::fs::create_dir_all(&folder).map_err(|e| failed(&e))?;
        let device = FsDeviceBuilder::new(&folder).with_capacity(bytes as usize).build().map_err(|e| failed(&e))?;
        let engine = BlockEngineConfig::new(device).with_block_size(EVICTION_BYTES).with_buffer_pool_size(WRITE_QUEUE_BYTES);
        let builder =
            HybridCacheBuilder::new().with_name("eddyline").with_policy(HybridCachePolicy::WriteOnInsertion).with_flush_on_close(false);
        let memory = builder.memory(PAGE_BYTES as usize).with_shards(1).with_weighter(|_: &String, page: &Bytes| page.len());
        let pages = memory.storage().with_engine_config(engine).build().await.map_err(|e| failed(&e))?;
        let lookups = |outcome: &'static str| counter!("eddyline_store_cache_lookups_total", "kind" => "disk", "outcome" => outcome);
        Ok(DiskCache { pages, place, hits: lookups("hit"), misses: lookups("miss") })
    }

    /// Reads a range, with one store request per gap in the cache. `again` bypasses the cache.
    pub(crate) async fn read(&self, objects: &ObjectStorage, name: &str, size: u64, range: Range<u64>, again: bool) -> Result<Bytes> {
        let numbers = range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES);
        let mut pages = match again {
            true => vec![None; numbers.clone().count()],
            false => join_all(numbers.clone().map(|page| self.page(name, size, page))).await,
        };
        let gaps = try_join_all(gaps(&pages).into_iter().map(|gap| async {
            let bytes = numbers.start + gap.start as u64..numbers.start + gap.end as u64;
            let bytes = objects.get_range(name, bytes.start * PAGE_BYTES..(bytes.end * PAGE_BYTES).min(size)).await?;
            Ok::<_, Error>((gap, bytes))
        }));
        for (gap, bytes) in gaps.await? {
            for (at, n) in gap.enumerate() {
                let page = bytes.slice(at * PAGE_BYTES as usize..bytes.len().min((at + 1) * PAGE_BYTES as usize));
                self.keep(name, numbers.start + n as u64, &page);
                pages[n] = Some(page);
            }
        }
        let skipped = (range.start - numbers.start * PAGE_BYTES) as usize;
        let wanted = skipped..skipped + (range.end - range.start) as usize;
        if let [Some(page)] = &pages[..] {
            return Ok(page.slice(wanted));
        }
        let mut whole = BytesMut::with_capacity(pages.len() * PAGE_BYTES as usize);
        pages.iter().flatten().for_each(|page| whole.extend_from_slice(page));
        Ok(whole.freeze().slice(wanted))
    }

    /// Caches an object that was just written, because new objects are read most.
    pub(crate) fn written(&self, name: &str, bytes: &Bytes) {
        for (number, page) in bytes.chunks(PAGE_BYTES as usize).enumerate() {
            self.keep(name, number as u64, page);
        }
    }

    fn key(&self, name: &str, page: u64) -> String {
        format!("{}{name}#{page}", self.place)
    }

    /// Copies the page: a slice would keep the whole response alive until it is on disk.
    fn keep(&self, name: &str, page: u64, bytes: &[u8]) {
        self.pages.storage_writer(self.key(name, page)).insert(Bytes::copy_from_slice(bytes));
    }

    /// A read error counts as a miss.
    async fn page(&self, name: &str, size: u64, page: u64) -> Option<Bytes> {
        let found = self.pages.get(&self.key(name, page)).await.ok().flatten().map(|entry| entry.value().clone());
        let found = found.filter(|bytes| bytes.len() as u64 == PAGE_BYTES.min(size - page * PAGE_BYTES));
        if found.is_some() { &self.hits } else { &self.misses }.increment(1);
        found
    }
}

/// The runs of pages that are missing.
fn gaps(pages: &[Option<Bytes>]) -> Vec<Range<usize>> {
    let mut gaps: Vec<Range<usize>> = vec![];
    for (n, _) in pages.iter().enumerate().filter(|(_, page)| page.is_none()) {
        match gaps.last_mut() {
            Some(gap) if gap.end == n => gap.end += 1,
            _ => gaps.push(n..n + 1),
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_env::clock;
    use std::time::Duration;

    const SIZE: u64 = PAGE_BYTES * 5 + 1000;

    fn object() -> Bytes {
        (0..SIZE).map(|n| (n / 7) as u8).collect()
    }

    async fn check(cache: &DiskCache, objects: &ObjectStorage, name: &str) {
        let whole = object();
        for range in [
            0..1,
            0..SIZE,
            PAGE_BYTES - 1..PAGE_BYTES + 1,
            PAGE_BYTES..PAGE_BYTES * 2,
            SIZE - 5..SIZE,
            PAGE_BYTES * 3 + 7..SIZE - 900,
            9..9,
        ] {
            let bytes = cache.read(objects, name, SIZE, range.clone(), false).await.unwrap();
            assert!(bytes == whole[range.start as usize..range.end as usize], "{range:?}");
        }
    }

    #[tokio::test]
    async fn pages_outlive_their_store_and_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let objects = ObjectStorage::open("memory://").unwrap();
        let open = |bytes: u64| DiskCache::open(folder.path(), bytes, "a/".into());
        let cache = open(MIN_CACHE_BYTES).await.unwrap();
        objects.put("read", object()).await.unwrap();
        check(&cache, &objects, "read").await;
        cache.written("written", &object());
        cache.pages.storage().wait().await;
        objects.delete("read").await.unwrap();
        check(&cache, &objects, "read").await;
        check(&cache, &objects, "written").await;
        cache.pages.close().await.unwrap();
        drop(cache);

        let cache = open(MIN_CACHE_BYTES).await.unwrap();
        check(&cache, &objects, "read").await;
        check(&cache, &objects, "written").await;
        assert!(cache.read(&objects, "read", SIZE, 0..10, true).await.is_err(), "it is not in the store");
        assert!(cache.read(&objects, "other", SIZE, 0..10, false).await.is_err());
        cache.pages.close().await.unwrap();
        drop(cache);

        // Damage on the disk is a miss.
        for file in walk(folder.path()) {
            let mut bytes = std::fs::read(&file).unwrap();
            bytes.iter_mut().skip(5000).step_by(997).for_each(|b| *b ^= 1);
            std::fs::write(&file, bytes).unwrap();
        }
        objects.put("read", object()).await.unwrap();
        let cache = open(MIN_CACHE_BYTES).await.unwrap();
        check(&cache, &objects, "read").await;
        cache.pages.close().await.unwrap();
        drop(cache);

        let cache = open(MIN_CACHE_BYTES * 2).await.unwrap();
        check(&cache, &objects, "read").await;
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
        clock::timeout(Duration::from_secs(10), cache.pages.close()).await.unwrap().unwrap();
    }

    fn walk(folder: &Path) -> Vec<std::path::PathBuf> {
        let entries = folder.read_dir().unwrap().map(|e| e.unwrap().path());
        entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
    }
}

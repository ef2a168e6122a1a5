//! Range reads from a remote store: through the disk cache, with nearby ranges coalesced into one
//! request.

use crate::ObjectStorage;
use crate::disk_cache::{DiskCache, DiskCacheStats, PAGE_BYTES, pages_of};
use bytes::Bytes;
use eddyline_env::spawn;
use eddyline_types::{Error, Result, SqlState};
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Ranges at most this far apart share a request.
const MAX_GAP_BYTES: u64 = 32 << 10;
/// Transferring this much takes about as long as the first byte, so larger reads are faster in
/// parallel.
const MAX_REQUEST_BYTES: u64 = 2 << 20;
/// Requests in flight for one download.
const CONCURRENT_DOWNLOADS: usize = 8;

/// One request, and the positions of the ranges that it serves.
struct CoalescedRead {
    span: Range<u64>,
    positions: Vec<usize>,
}

fn coalesce(mut ranges: Vec<(usize, Range<u64>)>) -> Vec<CoalescedRead> {
    ranges.sort_unstable_by_key(|(_, range)| range.start);
    let mut reads: Vec<CoalescedRead> = Vec::new();
    for (position, range) in ranges {
        match reads.last_mut() {
            Some(last)
                if range.start <= last.span.end + MAX_GAP_BYTES
                    && range.end <= last.span.end.max(last.span.start + MAX_REQUEST_BYTES) =>
            {
                last.span.end = last.span.end.max(range.end);
                last.positions.push(position);
            }
            _ => reads.push(CoalescedRead { span: range, positions: vec![position] }),
        }
    }
    reads
}

fn bytes_of(pages: Range<u64>, size_bytes: u64) -> Range<u64> {
    pages.start * PAGE_BYTES..size_bytes.min(pages.end * PAGE_BYTES)
}

impl ObjectStorage {
    /// Adds a persistent cache in a local folder, by default sized from the free space. Fails if
    /// the store is local or the folder is unusable.
    pub async fn with_disk_cache(
        mut self,
        folder: &Path,
        capacity_bytes: Option<u64>,
    ) -> Result<Self> {
        if !self.is_remote() {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the disk cache requires a remote object store",
            ));
        }
        let path = folder.to_owned();
        let opened = spawn::blocking(move || DiskCache::open(path, capacity_bytes))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let failed = |error| {
            Error::unavailable(format!(
                "could not open the disk cache in \"{}\": {error}",
                folder.display()
            ))
        };
        self.cache = Some(Arc::new(opened.map_err(failed)?));
        Ok(self)
    }

    /// The same store without its disk cache.
    pub fn without_disk_cache(self) -> Self {
        ObjectStorage { cache: None, ..self }
    }

    /// `None` without a disk cache.
    pub fn disk_cache_stats(&self) -> Option<DiskCacheStats> {
        self.cache.as_ref().map(|cache| cache.stats())
    }

    /// Whether reading a range needs no network.
    pub fn is_local(&self, name: &str, range: &Range<u64>) -> bool {
        !self.is_remote()
            || self
                .cache
                .as_ref()
                .and_then(|cache| cache.object(name))
                .is_some_and(|object| object.holds(range))
    }

    /// Evicts all objects from the disk cache but those that `keeps` accepts.
    pub async fn retain_cached(&self, keeps: impl Fn(&str) -> bool) {
        if let Some(cache) = &self.cache {
            cache.retain(keeps).await;
        }
    }

    /// Notices files that were deleted from the disk cache.
    pub async fn check_disk_cache(&self) {
        if let Some(cache) = &self.cache {
            cache.evict_deleted().await;
        }
    }

    /// [`ObjectStorage::put`] that also fills the disk cache.
    pub async fn put_cached(&self, name: &str, bytes: Bytes) -> Result<()> {
        match self.cache.as_ref().filter(|_| !self.is_local(name, &(0..bytes.len() as u64))) {
            Some(cache) => {
                futures::future::join(
                    self.put(name, bytes.clone()).boxed(),
                    cache.insert(name, bytes.len() as u64, 0, bytes),
                )
                .await
                .0
            }
            None => self.put(name, bytes).boxed().await,
        }
    }

    /// Copies the missing pages of some ranges into the disk cache, if there is one.
    pub fn download<'a>(
        &'a self,
        name: &'a str,
        size_bytes: u64,
        ranges: &[Range<u64>],
    ) -> BoxFuture<'a, Result<()>> {
        let pages = ranges
            .iter()
            .filter(|_| self.cache.is_some())
            .flat_map(pages_of)
            .map(|page| bytes_of(page..page + 1, size_bytes));
        let reads = coalesce(
            pages
                .filter(|page| !page.is_empty() && !self.is_local(name, page))
                .enumerate()
                .collect(),
        );
        let fetch = move |read: CoalescedRead| async move {
            if self.is_local(name, &read.span) {
                Ok(())
            } else {
                self.fetch(name, size_bytes, read.span).await.map(drop)
            }
        };
        futures::stream::iter(reads)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_DOWNLOADS, fetch)
            .boxed()
    }

    async fn fetch(&self, name: &str, size_bytes: u64, span: Range<u64>) -> Result<Bytes> {
        let bytes = self.get_range(name, span.clone()).await?;
        if let Some(cache) = &self.cache {
            cache.insert(name, size_bytes, span.start, bytes.clone()).await;
        }
        Ok(bytes)
    }

    /// See [`ObjectStorage::get_ranges`].
    pub(crate) async fn get_remote_ranges(
        &self,
        name: &str,
        size_bytes: u64,
        ranges: Vec<Range<u64>>,
        again: bool,
    ) -> Result<Vec<Bytes>> {
        let mut found = vec![Bytes::new(); ranges.len()];
        if let Some(cache) = &self.cache {
            let mut hits = 0;
            if let Some(object) = cache.object(name) {
                let present =
                    ranges.iter().cloned().enumerate().filter(|(_, range)| object.holds(range));
                let (positions, present): (Vec<usize>, Vec<_>) = present.unzip();
                match if again { None } else { object.read(present).await } {
                    Some(read) => {
                        hits = read.len();
                        positions
                            .into_iter()
                            .zip(read)
                            .for_each(|(position, bytes)| found[position] = bytes);
                    }
                    // Its other pages are suspect too.
                    None if !positions.is_empty() => cache.retain(|other| other != name).await,
                    None => {}
                }
            }
            cache.count_lookups(true, hits);
            cache.count_lookups(false, ranges.len() - hits);
        }
        let widened = |range: &Range<u64>| {
            if self.cache.is_some() { bytes_of(pages_of(range), size_bytes) } else { range.clone() }
        };
        let missing = ranges
            .iter()
            .enumerate()
            .filter(|(position, range)| found[*position].is_empty() && !range.is_empty());
        let reads = coalesce(missing.map(|(position, range)| (position, widened(range))).collect());
        let ranges = &ranges;
        let fetch = |CoalescedRead { span, positions }| async move {
            let bytes = if self.cache.as_ref().is_some_and(|cache| cache.admits(name, &span)) {
                self.fetch(name, size_bytes, span.clone()).await?
            } else {
                self.get_range(name, span.clone()).await?
            };
            let cut = |position: usize| {
                let part = bytes.slice(
                    (ranges[position].start - span.start) as usize
                        ..(ranges[position].end - span.start) as usize,
                );
                // A small slice would keep the whole response alive.
                (
                    position,
                    if part.len() * 2 < bytes.len() { Bytes::copy_from_slice(&part) } else { part },
                )
            };
            Ok::<Vec<_>, Error>(positions.into_iter().map(cut).collect())
        };
        try_join_all(reads.into_iter().map(fetch))
            .await?
            .into_iter()
            .flatten()
            .for_each(|(position, bytes)| found[position] = bytes);
        Ok(found)
    }
}

//! The cache of decoded blocks and section metadata: one byte budget, evicted by use.

use crate::block::SortedBlock;
use crate::sst::read::SstSection;
use arrow::array::ArrayRef;
use foyer_common::properties::Hint;
use foyer_memory::{Cache as Foyer, CacheBuilder, CacheProperties};
use metrics::{Counter, counter};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A process-local file ID, which is never reused, and an offset in the file.
pub(crate) type CacheKey = (u64, u64);

/// A cached value. A section is under the offset of its index, which no block has.
#[derive(Clone)]
enum BlockCacheEntry {
    Block(Arc<SortedBlock>),
    Section(Arc<SstSection>),
    Column(ArrayRef),
}

/// What an array takes besides its values. An entry of the cache takes about as much.
const ARRAY_BYTES: usize = 224;

/// Decoded blocks and sections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlockCache {
    foyer: Foyer<CacheKey, BlockCacheEntry>,
    counters: Arc<CacheCounters>,
    /// As last set. The cache itself keeps reporting its first capacity.
    size: Arc<AtomicUsize>,
}

struct CacheCounters {
    block_hits: Counter,
    block_misses: Counter,
    section_hits: Counter,
    section_misses: Counter,
    /// Block misses and hits, which counters cannot be asked for.
    block_lookups: [AtomicU64; 2],
}

impl BlockCache {
    pub(crate) fn new(bytes: usize) -> Self {
        let foyer = CacheBuilder::new(bytes.max(1))
            // A tiny cache is not worth sharding.
            .with_shards(if bytes < 1 << 20 { 1 } else { 8 })
            .with_weighter(|_: &CacheKey, value: &BlockCacheEntry| match value {
                BlockCacheEntry::Block(block) => {
                    block.memory_bytes() + block.rows.num_columns() * ARRAY_BYTES
                }
                BlockCacheEntry::Section(section) => section.memory_bytes(),
                BlockCacheEntry::Column(values) => values.get_array_memory_size() + 2 * ARRAY_BYTES,
            })
            .build();
        let lookups = |kind: &'static str, outcome: &'static str| counter!("eddyline_store_cache_lookups_total", "kind" => kind, "outcome" => outcome);
        let counters = CacheCounters {
            block_hits: lookups("block", "hit"),
            block_misses: lookups("block", "miss"),
            section_hits: lookups("meta", "hit"),
            section_misses: lookups("meta", "miss"),
            block_lookups: Default::default(),
        };
        BlockCache { foyer, counters: Arc::new(counters), size: Arc::new(bytes.into()) }
    }

    pub(crate) fn block(&self, key: CacheKey) -> Option<Arc<SortedBlock>> {
        let found = self.foyer.get(&key).and_then(|entry| match entry.value() {
            BlockCacheEntry::Block(block) => Some(block.clone()),
            BlockCacheEntry::Section(_) | BlockCacheEntry::Column(_) => None,
        });
        let counter =
            if found.is_some() { &self.counters.block_hits } else { &self.counters.block_misses };
        self.counters.block_lookups[usize::from(found.is_some())].fetch_add(1, Ordering::Relaxed);
        counter.increment(1);
        found
    }

    pub(crate) fn section(&self, key: CacheKey) -> Option<Arc<SstSection>> {
        let found = self.foyer.get(&key).and_then(|entry| match entry.value() {
            BlockCacheEntry::Section(section) => Some(section.clone()),
            BlockCacheEntry::Block(_) | BlockCacheEntry::Column(_) => None,
        });
        let counter = if found.is_some() {
            &self.counters.section_hits
        } else {
            &self.counters.section_misses
        };
        counter.increment(1);
        found
    }

    pub(crate) fn insert_block(&self, key: CacheKey, block: &Arc<SortedBlock>) {
        self.foyer.insert(key, BlockCacheEntry::Block(block.clone()));
    }

    pub(crate) fn insert_section(&self, key: CacheKey, section: &Arc<SstSection>) {
        self.foyer.insert(key, BlockCacheEntry::Section(section.clone()));
    }

    pub(crate) fn column(&self, key: CacheKey) -> Option<ArrayRef> {
        match self.foyer.get(&key)?.value() {
            BlockCacheEntry::Column(values) => Some(values.clone()),
            BlockCacheEntry::Block(_) | BlockCacheEntry::Section(_) => None,
        }
    }

    pub(crate) fn insert_column(&self, key: CacheKey, values: &ArrayRef) {
        self.insert_scanned(key, BlockCacheEntry::Column(values.clone()));
    }

    pub(crate) fn insert_keys(&self, key: CacheKey, keys: &Arc<SortedBlock>) {
        self.insert_scanned(key, BlockCacheEntry::Block(keys.clone()));
    }

    /// What scans cache is evicted first, so that it does not displace the blocks of key lookups.
    fn insert_scanned(&self, key: CacheKey, entry: BlockCacheEntry) {
        self.foyer.insert_with_properties(
            key,
            entry,
            CacheProperties::default().with_hint(Hint::Low),
        );
    }

    /// Does not count as a lookup.
    pub(crate) fn contains(&self, key: CacheKey) -> bool {
        self.foyer.contains(&key)
    }

    /// Block misses and hits.
    pub(crate) fn lookups(&self) -> [u64; 2] {
        self.counters.block_lookups.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.foyer.capacity()
    }

    pub(crate) fn resize(&self, bytes: usize) {
        if self.size.swap(bytes, Ordering::Relaxed) != bytes
            && let Err(error) = self.foyer.resize(bytes)
        {
            tracing::warn!(%error, "could not resize the block cache");
        }
    }

    pub(crate) fn usage_bytes(&self) -> usize {
        self.foyer.usage()
    }
}

//! Shared source readers: each message is fetched and decoded once, however many views read the
//! source.
//!
//! A reader's output depends only on its offsets, so members at the same offsets can share batches.
//! The batches form a linked list, the chain, that starts at the slowest member. The member at the
//! tail reads and appends the next batch. A member at other offsets, such as a new or lagging view,
//! uses a private reader until it reaches a link of the chain, and joins there.

use crate::common::PausedReader;
use crate::{Offsets, SourceBatch, SourceReader};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::watermark::ReadProgress;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock, Weak};

/// Bytes retained for slower members. A member that lags further switches to a private reader.
const MAX_CHAIN_BYTES: usize = 64 << 20;
/// The overhead of a link, excluding its rows.
const LINK_BYTES: usize = 1024;
/// The distance in messages within which a private reader picks a link to join at.
const JOIN_DISTANCE: u64 = 200_000;

/// The start of a note that identifies the log of the split after it. Offsets in different logs do
/// not compare.
pub(crate) const LOG_ID_NOTE: &str = "-log ";

/// A reader that can stop at given offsets.
#[async_trait]
pub(crate) trait BoundedReader: SourceReader {
    /// Sets exclusive stop offsets for the named splits. No split may have passed its stop offset.
    fn stop_at(&mut self, bound: &Offsets);
}

impl BoundedReader for PausedReader {
    fn stop_at(&mut self, _bound: &Offsets) {}
}

/// Opens readers at offsets.
pub(crate) type OpenReaderFn =
    Arc<dyn Fn(&Offsets) -> Result<Box<dyn BoundedReader>> + Send + Sync>;

/// A node of the chain.
struct BatchLink {
    /// `None` in the first link.
    batch: Option<SourceBatch>,
    /// Offsets of all splits after it.
    offsets: Offsets,
    /// Bytes of the chain up to here.
    bytes: usize,
    /// When it was read, in Unix milliseconds.
    read_ms: u64,
    next: OnceLock<Arc<BatchLink>>,
}

impl Drop for BatchLink {
    /// A long chain is dropped link by link, not by recursion.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(link) = next {
            next = Arc::into_inner(link).and_then(|mut link| link.next.take());
        }
    }
}

/// A member's position in the chain. It is cleared when the member lags too far.
type ChainCursor = Arc<Mutex<Option<Arc<BatchLink>>>>;

struct BatchChain {
    /// Locked by the member that reads the next batch.
    reader: tokio::sync::Mutex<Option<Box<dyn BoundedReader>>>,
    last: Mutex<Arc<BatchLink>>,
    cursors: Mutex<Vec<Weak<Mutex<Option<Arc<BatchLink>>>>>>,
}

impl BatchChain {
    fn new(reader: Box<dyn BoundedReader>, offsets: Offsets) -> Arc<Self> {
        let first = Arc::new(BatchLink {
            batch: None,
            offsets,
            bytes: 0,
            read_ms: 0,
            next: OnceLock::new(),
        });
        Arc::new(BatchChain {
            reader: tokio::sync::Mutex::new(Some(reader)),
            last: Mutex::new(first),
            cursors: Mutex::default(),
        })
    }

    fn join(&self, at: Arc<BatchLink>) -> ChainCursor {
        let cursor = Arc::new(Mutex::new(Some(at)));
        let mut cursors = self.cursors.lock();
        cursors.retain(|p| p.strong_count() > 0);
        cursors.push(Arc::downgrade(&cursor));
        cursor
    }

    fn append(&self, batch: SourceBatch) -> Arc<BatchLink> {
        let mut last = self.last.lock();
        let mut offsets = last.offsets.clone();
        offsets.extend(batch.offsets.iter().map(|(split, offset)| (split.clone(), offset.clone())));
        let bytes = last.bytes + batch.rows.get_array_memory_size() + LINK_BYTES;
        let link = Arc::new(BatchLink {
            batch: Some(batch),
            offsets,
            bytes,
            read_ms: eddyline_env::clock::unix_millis(),
            next: OnceLock::new(),
        });
        // Only the holder of the reader lock appends, so the last link has no successor.
        let _ = last.next.set(link.clone());
        *last = link.clone();
        drop(last);
        for cursor in self.cursors.lock().iter().filter_map(Weak::upgrade) {
            let mut cursor = cursor.lock();
            if cursor.as_ref().is_some_and(|at| at.bytes + MAX_CHAIN_BYTES < bytes) {
                *cursor = None;
            }
        }
        link
    }
}

/// Identifies a chain: the source's spec, the shard index and the shard count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ChainKey(String, u32, u32);

static CHAINS: LazyLock<Mutex<BTreeMap<ChainKey, Weak<BatchChain>>>> =
    LazyLock::new(Mutex::default);

/// One consumer (member) of a shared source.
pub(crate) struct SharedReader {
    key: ChainKey,
    open: OpenReaderFn,
    offsets: Offsets,
    mode: SharingMode,
    /// As reported in the last batch.
    is_caught_up: bool,
}

enum SharingMode {
    /// Follows the chain.
    Shared(Arc<BatchChain>, ChainCursor),
    /// Uses its own reader, with the link to join at if one is near.
    Private(Box<dyn BoundedReader>, Option<(Arc<BatchChain>, Arc<BatchLink>)>),
}

/// The offsets of splits, without a reader's notes.
fn positions(offsets: &Offsets) -> impl Iterator<Item = (&String, &String)> {
    offsets.iter().filter(|(split, _)| !crate::is_note(split))
}

fn has_same_logs(one: &Offsets, other: &Offsets) -> bool {
    let mut ids = one.iter().filter(|(note, _)| note.starts_with(LOG_ID_NOTE));
    ids.all(|(note, id)| other.get(note).is_none_or(|other| other == id))
}

/// The total distance over all splits; `None` unless every split is at or before `to`.
fn distance(from: &Offsets, to: &Offsets) -> Option<u64> {
    let mut sum = 0u64;
    for (split, end) in positions(to) {
        let (end, at) = (end.parse::<u64>().ok()?, from.get(split)?.parse::<u64>().ok()?);
        sum = sum.saturating_add(end.checked_sub(at)?);
    }
    (positions(from).count() == positions(to).count()).then_some(sum)
}

impl SharedReader {
    /// A member at these offsets.
    pub(crate) fn new(
        spec: &ConnectorSpec,
        index: u32,
        count: u32,
        offsets: Offsets,
        open: OpenReaderFn,
    ) -> Result<Self> {
        let key = ChainKey(format!("{spec:?}"), index, count);
        let mode = Self::find(&key, &offsets, &open)?;
        Ok(SharedReader { key, open, offsets, mode, is_caught_up: false })
    }

    /// Joins the chain if it ends at these offsets, or creates it if there is none.
    fn find(key: &ChainKey, offsets: &Offsets, open: &OpenReaderFn) -> Result<SharingMode> {
        let mut chains = CHAINS.lock();
        chains.retain(|_, chain| chain.strong_count() > 0);
        if let Some(chain) = chains.get(key).and_then(Weak::upgrade) {
            let last = chain.last.lock().clone();
            // Without offsets the start position is still unknown.
            if positions(&last.offsets).eq(positions(offsets))
                && has_same_logs(&last.offsets, offsets)
                && (last.batch.is_some() || !offsets.is_empty())
            {
                let cursor = chain.join(last);
                return Ok(SharingMode::Shared(chain, cursor));
            }
            return Ok(SharingMode::Private(open(offsets)?, None));
        }
        let chain = BatchChain::new(open(offsets)?, offsets.clone());
        chains.insert(key.clone(), Arc::downgrade(&chain));
        let first = chain.last.lock().clone();
        let cursor = chain.join(first);
        Ok(SharingMode::Shared(chain, cursor))
    }

    fn take(&mut self, batch: &SourceBatch) {
        self.is_caught_up = batch.is_caught_up;
        self.offsets
            .extend(batch.offsets.iter().map(|(split, offset)| (split.clone(), offset.clone())));
    }

    /// Picks a link shortly ahead of a private reader.
    fn choose_join_point(&mut self) {
        let SharingMode::Private(reader, goal @ None) = &mut self.mode else { return };
        let mut chains = CHAINS.lock();
        let Some(chain) = chains.get(&self.key).and_then(Weak::upgrade) else {
            // The chain's last member has left, so this reader begins the next one.
            let chain = BatchChain::new(
                std::mem::replace(reader, Box::new(PausedReader)),
                self.offsets.clone(),
            );
            chains.insert(self.key.clone(), Arc::downgrade(&chain));
            let cursor = chain.join(chain.last.lock().clone());
            self.mode = SharingMode::Shared(chain, cursor);
            return;
        };
        drop(chains);
        let last = chain.last.lock().clone();
        if distance(&self.offsets, &last.offsets).is_some_and(|d| d <= JOIN_DISTANCE)
            && has_same_logs(&self.offsets, &last.offsets)
        {
            reader.stop_at(&last.offsets);
            *goal = Some((chain, last));
        }
    }

    /// Joins the chain once the chosen link is reached.
    fn try_join(&mut self) -> Result<()> {
        let SharingMode::Private(_, Some((chain, link))) = &self.mode else { return Ok(()) };
        if !has_same_logs(&link.offsets, &self.offsets) {
            // The reader would stop at the link's offsets, and never reach the link.
            self.mode = SharingMode::Private((self.open)(&self.offsets)?, None);
        } else if positions(&link.offsets).eq(positions(&self.offsets)) {
            let cursor = chain.join(link.clone());
            self.mode = SharingMode::Shared(chain.clone(), cursor);
        }
        Ok(())
    }
}

#[async_trait]
impl SourceReader for SharedReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            self.choose_join_point();
            self.try_join()?;
            match &mut self.mode {
                SharingMode::Private(reader, _) => {
                    let batch = reader.next(max_rows).await?;
                    if let Some(batch) = &batch {
                        self.take(batch);
                    }
                    return Ok(batch);
                }
                SharingMode::Shared(chain, cursor) => {
                    let Some(at) = cursor.lock().clone() else {
                        self.mode = SharingMode::Private((self.open)(&self.offsets)?, None);
                        continue;
                    };
                    if let Some(next) = at.next.get() {
                        *cursor.lock() = Some(next.clone());
                        let mut batch = next.batch.clone().ok_or_else(|| {
                            Error::internal("a link of a source's chain is empty")
                        })?;
                        // A slow member lags within the chain.
                        batch.unread_since_ms =
                            batch.unread_since_ms.or(next.next.get().map(|later| later.read_ms));
                        self.take(&batch);
                        return Ok(Some(batch));
                    }
                    // A member that has joined an idle chain has not seen its last report.
                    if let Some(last) =
                        at.batch.as_ref().filter(|last| last.is_caught_up && !self.is_caught_up)
                    {
                        self.is_caught_up = true;
                        let progress = ReadProgress { runs: Vec::new(), ..last.progress.clone() };
                        let nothing =
                            SourceBatch::new(last.rows.slice(0, 0), Vec::new(), Offsets::new());
                        return Ok(Some(SourceBatch {
                            is_caught_up: true,
                            share: last.share,
                            outage: last.outage.clone(),
                            progress,
                            ..nothing
                        }));
                    }
                    let chain = chain.clone();
                    let mut reader = chain.reader.lock().await;
                    if at.next.get().is_some() {
                        continue;
                    }
                    let Some(open) = reader.as_mut() else {
                        // The shared reader failed: each member retries with a private one.
                        CHAINS.lock().remove(&self.key);
                        self.mode = SharingMode::Private((self.open)(&self.offsets)?, None);
                        continue;
                    };
                    match open.next(max_rows).await {
                        Ok(Some(batch)) => drop(chain.append(batch)),
                        Ok(None) => return Ok(None),
                        Err(error) => {
                            *reader = None;
                            return Err(error);
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{AsArray, Int64Array, RecordBatch};
    use arrow::datatypes::Int64Type;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Two splits with numbers in order: 2n in one, 2n+1 in the other.
    struct Numbers {
        at: [u64; 2],
        bound: [u64; 2],
        read: Arc<AtomicUsize>,
    }

    fn offsets(at: [u64; 2]) -> Offsets {
        at.iter().enumerate().map(|(i, n)| (i.to_string(), n.to_string())).collect()
    }

    const ALL: u64 = 5000;

    #[async_trait]
    impl SourceReader for Numbers {
        async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
            tokio::task::yield_now().await;
            let split = usize::from(
                self.at[0].min(self.bound[0]) > self.at[1].min(self.bound[1])
                    || self.at[0] >= self.bound[0],
            );
            let end = (self.at[split] + max_rows as u64 % 37 + 1).min(self.bound[split]);
            if end == self.at[split] {
                return std::future::pending().await;
            }
            let rows = Int64Array::from_iter_values(
                (self.at[split]..end).map(|n| (2 * n) as i64 + split as i64),
            );
            self.read.fetch_add(rows.len(), Ordering::Relaxed);
            self.at[split] = end;
            let rows = RecordBatch::try_from_iter([("n", Arc::new(rows) as _)])?;
            Ok(Some(SourceBatch::new(
                rows,
                vec![],
                Offsets::from([(split.to_string(), end.to_string())]),
            )))
        }
    }

    impl BoundedReader for Numbers {
        fn stop_at(&mut self, bound: &Offsets) {
            self.bound = [0, 1].map(|split: usize| bound[&split.to_string()].parse().unwrap());
        }
    }

    #[tokio::test]
    async fn members_get_all_rows_once_and_share_the_reading() {
        eddyline_env::spawn::install(tokio::runtime::Handle::current());
        let read = Arc::new(AtomicUsize::new(0));
        let open: OpenReaderFn = {
            let read = read.clone();
            Arc::new(move |offsets| {
                let at = [0, 1].map(|split: usize| {
                    offsets.get(&split.to_string()).map_or(0, |o| o.parse().unwrap())
                });
                Ok(Box::new(Numbers { at, bound: [ALL; 2], read: read.clone() }))
            })
        };
        let mut random = SmallRng::seed_from_u64(3);
        let mut members: Vec<(SharedReader, Vec<i64>, [u64; 2])> = Vec::new();
        for _ in 0..40_000 {
            if members.len() < 6 && random.random_bool(0.01) {
                // New members start at random offsets, as after a restart; some are dropped and
                // reopened.
                let at = [random.random_range(0..ALL / 4), random.random_range(0..ALL / 4)];
                let member =
                    SharedReader::new(&ConnectorSpec::default(), 0, 1, offsets(at), open.clone())
                        .unwrap();
                members.push((member, Vec::new(), at));
            }
            let Some(one) = (!members.is_empty()).then(|| random.random_range(0..members.len()))
            else {
                continue;
            };
            let (member, rows, _) = &mut members[one];
            let next = tokio::time::timeout(
                std::time::Duration::from_millis(5),
                member.next(random.random_range(1..100)),
            );
            if let Ok(batch) = next.await {
                let batch = batch.unwrap().unwrap();
                rows.extend_from_slice(batch.rows.column(0).as_primitive::<Int64Type>().values());
            }
            if members.len() == 6
                && members.iter().all(|(_, rows, at)| rows.len() as u64 == 2 * ALL - at[0] - at[1])
            {
                break;
            }
        }
        let mut wanted = 0;
        for (_, rows, at) in &mut members {
            rows.sort_unstable();
            let all: Vec<i64> =
                (0..2 * ALL).filter(|n| n / 2 >= at[(n % 2) as usize]).map(|n| n as i64).collect();
            assert!(*rows == all, "{} of {}", rows.len(), all.len());
            wanted += all.len();
        }
        let read = read.load(Ordering::Relaxed);
        assert!(read < wanted / 2, "{read} rows were read for {wanted}");
    }
}

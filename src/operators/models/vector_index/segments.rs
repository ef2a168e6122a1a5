//! The writer's view of a vector index: a head and unwritten pages per segment, and at most two
//! resident graphs.

use crate::models::numbers;
use crate::state::write::StateTable;
use crate::{OpContext, StateRequest};
use arrow::array::{AsArray, BinaryArray, RecordBatch};
use arrow::datatypes::Int64Type;
use eddyline_hnsw::{HnswParams, HnswSegment, RedoLog, SegmentWriter, SharedSegments, stamp};
use eddyline_protocol::plan::SegmentHead;
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Pages of one read.
const READ_PAGES: usize = 512;
/// A segment with fewer removed entries is not worth a rebuild.
const MIN_REMOVED: i64 = 64;

/// A segment and one of its entries.
pub(super) type EntryLocation = (i64, u32);

#[derive(Default)]
struct SegmentState {
    /// As the last barrier has written it.
    stored: Option<SegmentHead>,
    /// With this epoch's counts. Its pages are those that are stored.
    head: SegmentHead,
    log: RedoLog,
    graph: Option<SegmentWriter>,
    /// While it is rebuilt: the entries before this one are moved.
    moved: u32,
}

impl SegmentState {
    /// Searches would pass through too many removed entries.
    fn is_stale(&self) -> bool {
        self.head.removed > MIN_REMOVED.max(self.head.entries / 3)
    }

    fn is_empty(&self) -> bool {
        self.head.removed == self.head.entries
    }
}

/// All segments of one index writer.
pub(super) struct WriterSegments {
    shape: HnswParams,
    pub pages: StateTable,
    /// Bytes of a reader's graph at which a segment takes no more entries.
    limit: i64,
    parts: BTreeMap<i64, SegmentState>,
    next: i64,
    /// A segment that is being read: its number, its graph so far, and the pages in it.
    loading: Option<(i64, HnswSegment, i64)>,
    /// Where this node's searches find the resident graphs.
    shared: SharedSegments,
}

fn missing() -> Error {
    Error::corruption("a part of a vector index is missing")
        .with_hint("Drop the index and create it again.")
}

impl WriterSegments {
    pub fn new(shape: HnswParams, pages: StateTable, limit: u64, shared: SharedSegments) -> Self {
        WriterSegments {
            shape,
            pages,
            limit: limit.min(i64::MAX as u64) as i64,
            parts: BTreeMap::new(),
            next: 0,
            loading: None,
            shared,
        }
    }

    fn published(&self, segment: i64, graph: HnswSegment) -> SegmentWriter {
        let writer = SegmentWriter::new(graph);
        self.shared.publish((self.pages.desc.id, segment), writer.segment());
        writer
    }

    pub fn restore(&mut self, head: SegmentHead) {
        self.next = self.next.max(head.segment + 1);
        self.parts.insert(
            head.segment,
            SegmentState { stored: Some(head), head, ..SegmentState::default() },
        );
    }

    fn part(&mut self, segment: i64) -> Result<&mut SegmentState> {
        self.parts.get_mut(&segment).ok_or_else(missing)
    }

    fn newest_open(&self) -> Option<i64> {
        self.parts
            .last_key_value()
            .filter(|(_, part)| !part.is_stale() && part.head.bytes < self.limit)
            .map(|(segment, _)| *segment)
    }

    /// The segment that takes new entries.
    pub fn open(&mut self) -> i64 {
        self.newest_open().unwrap_or_else(|| {
            let (head, graph) = (
                SegmentHead { segment: self.next, ..SegmentHead::default() },
                self.published(self.next, HnswSegment::new(self.shape)),
            );
            self.parts.insert(
                head.segment,
                SegmentState { head, graph: Some(graph), ..SegmentState::default() },
            );
            self.next += 1;
            self.release_graphs();
            head.segment
        })
    }

    /// The segment to rebuild.
    pub fn stale(&self) -> Option<i64> {
        let stale = self.parts.values().filter(|part| part.is_stale() && !part.is_empty());
        stale.min_by_key(|part| part.moved == 0).map(|part| part.head.segment)
    }

    /// Keeps the graphs of the open segment and of the one that is being rebuilt.
    fn release_graphs(&mut self) {
        let kept = [self.newest_open(), self.stale()];
        self.parts
            .values_mut()
            .filter(|part| !kept.contains(&Some(part.head.segment)))
            .for_each(|part| part.graph = None);
    }

    /// What to read next of a segment; `None` once its graph is in memory.
    pub fn load(&mut self, segment: i64) -> Result<Option<StateRequest>> {
        if self.part(segment)?.graph.is_some() {
            return Ok(None);
        }
        let (_, mut graph, read) = self
            .loading
            .take()
            .filter(|own| own.0 == segment)
            .unwrap_or_else(|| (segment, HnswSegment::new(self.shape), 0));
        let part = self.part(segment)?;
        let total = part.head.pages;
        if read == total {
            part.log.pages.iter().try_for_each(|page| graph.replay_unstored(page))?;
            self.part(segment)?.graph = Some(self.published(segment, graph));
            return Ok(None);
        }
        self.loading = Some((segment, graph, read));
        let keys = self.pages.codec.encode(&[numbers([segment; 2]), numbers([read, total])], 2)?;
        let range =
            (Bound::Included(keys.value(0).to_vec()), Bound::Excluded(keys.value(1).to_vec()));
        Ok(Some(StateRequest::Range {
            table: self.pages.desc.id,
            range,
            limit: READ_PAGES,
            reverse: false,
        }))
    }

    /// Takes the pages that [`WriterSegments::load`] has asked for.
    pub fn supply(&mut self, pages: &RecordBatch) -> Result<()> {
        let (_, graph, read) =
            self.loading.as_mut().filter(|_| pages.num_rows() > 0).ok_or_else(missing)?;
        for (number, page) in pages
            .column(1)
            .as_primitive::<Int64Type>()
            .values()
            .iter()
            .zip(pages.column(3).as_binary::<i32>())
        {
            graph.replay(page.filter(|_| number == read).ok_or_else(missing)?)?;
            *read += 1;
        }
        Ok(())
    }

    /// Adds keys with their vectors to a segment that is in memory.
    pub fn insert(&mut self, segment: i64, rows: &[(&[u8], &[f32])]) -> Result<Vec<EntryLocation>> {
        let SegmentState { head, log, graph, .. } = self.part(segment)?;
        let graph = graph.as_mut().ok_or_else(missing)?;
        let entries = graph.insert(rows, log);
        (head.entries, head.bytes) =
            (head.entries + rows.len() as i64, graph.segment().read().memory_bytes() as i64);
        Ok(entries.map(|entry| (segment, entry)).collect())
    }

    pub fn remove(&mut self, (segment, entry): EntryLocation) -> Result<()> {
        let SegmentState { head, log, graph, .. } = self.part(segment)?;
        match graph {
            Some(graph) => graph.remove(entry, log),
            None => log.remove(entry),
        }
        head.removed += 1;
        Ok(())
    }

    /// Takes the next entry out of a stale segment that is in memory: its key and its vector.
    pub fn take_next(&mut self, segment: i64) -> Result<(Vec<u8>, Vec<f32>)> {
        let SegmentState { graph, moved, .. } = self.part(segment)?;
        let graph = graph.as_ref().ok_or_else(missing)?.segment().read();
        let (entry, (key, vector)) = (*moved..graph.entry_count())
            .find_map(|at| Some((at, graph.entry(at)?)))
            .ok_or_else(missing)?;
        let taken = (key.to_vec(), vector.to_vec());
        drop(graph);
        *moved = entry + 1;
        self.remove((segment, entry)).map(|()| taken)
    }

    /// Writes the epoch's pages and deletes those of empty segments. Returns the changes of the
    /// heads.
    pub fn write(&mut self, cx: &mut OpContext) -> Result<Vec<(SegmentHead, i64)>> {
        // A page is its segment, its number, its stamp and its records; one without records is
        // deleted.
        let (mut pages, mut heads): (Vec<([i64; 3], Vec<u8>)>, _) = (Vec::new(), Vec::new());
        for part in self.parts.values_mut().filter(|part| !part.log.pages.is_empty()) {
            heads.extend(part.stored.map(|head| (head, -1)));
            if part.is_empty() {
                pages.extend(
                    (0..part.head.pages).map(|page| ([part.head.segment, page, 0], Vec::new())),
                );
                continue;
            }
            let first = pages.len();
            for records in part.log.pages.drain(..) {
                part.head.stamp = stamp(part.head.stamp as u64, &records) as i64;
                pages.push(([part.head.segment, part.head.pages, part.head.stamp], records));
                part.head.pages += 1;
            }
            part.graph
                .iter_mut()
                .for_each(|graph| graph.seal(pages[first..].iter().map(|page| page.0[2] as u64)));
            heads.push((*part.stored.insert(part.head), 1));
        }
        self.parts.retain(|_, part| !part.is_empty());
        self.release_graphs();
        for pages in pages.chunks(READ_PAGES) {
            let mut columns: Vec<_> =
                (0..3).map(|at| numbers(pages.iter().map(|page| page.0[at]))).collect();
            columns.push(Arc::new(BinaryArray::from_iter_values(pages.iter().map(|page| &page.1))));
            cx.writes.extend(
                self.pages.write(
                    columns,
                    &pages.iter().map(|page| page.1.is_empty()).collect::<Vec<_>>(),
                )?,
            );
        }
        Ok(heads)
    }

    pub fn entries(&self) -> usize {
        self.parts.values().map(|part| (part.head.entries - part.head.removed) as usize).sum()
    }

    pub fn memory_bytes(&self) -> usize {
        self.parts
            .values()
            .filter_map(|part| part.graph.as_ref())
            .map(SegmentWriter::memory_bytes)
            .sum()
    }
}

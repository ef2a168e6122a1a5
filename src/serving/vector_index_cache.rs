//! This frontend's copies of the graphs of vector indexes. A search first replays the pages that
//! its epoch has and the copy lacks.
//!
//! A segment that a writer of this node has in memory is searched there, and gets no copy.
//! The copies take their memory from the pool of queries. An index that does not fit is not used.

use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::Int64Type;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use eddyline_hnsw::{HnswParams, HnswSegment, SharedSegment, SharedSegments};
use eddyline_protocol::plan::{SegmentHead, VectorIndexNode};
use eddyline_protocol::{Catalog, TableDesc};
use eddyline_store::ScanOptions;
use eddyline_types::{Epoch, Error, ObjectId, Result};
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use tokio::sync::RwLock;

/// One segment.
struct SegmentReplica {
    graph: HnswSegment,
}

/// The segments of an index, each with its copy unless the writer's graph is used.
type IndexSegments = Arc<[(SegmentHead, Option<Arc<RwLock<SegmentReplica>>>)]>;

/// One index at an epoch.
struct VectorIndexReplica {
    /// The job's generation, and the epoch.
    version: (u64, Epoch),
    segments: IndexSegments,
    memory: MemoryReservation,
}

/// The in-memory vector index graphs of a frontend.
pub struct VectorIndexCache {
    indexes: Mutex<BTreeMap<ObjectId, VectorIndexReplica>>,
    pool: Arc<dyn MemoryPool>,
    /// Bytes of all copies at most.
    limit: usize,
    shared: SharedSegments,
}

impl SegmentReplica {
    fn new(shape: HnswParams) -> Self {
        SegmentReplica { graph: HnswSegment::new(shape) }
    }

    fn has(&self, head: &SegmentHead) -> bool {
        self.graph.has(head.pages as u32, head.stamp as u64)
    }

    /// Replays the missing pages, until one does not continue those before it.
    async fn catch_up(
        &mut self,
        head: &SegmentHead,
        pages: &TableDesc,
        reader: &RelationReader,
    ) -> Result<()> {
        let first = i64::from(self.graph.pages());
        if first >= head.pages {
            return Ok(());
        }
        let bounds = [[head.segment; 2], [first, head.pages]]
            .map(|values| Arc::new(Int64Array::from(values.to_vec())) as ArrayRef);
        let (keys, mut snapshot) =
            (pages.key_codec()?.encode(&bounds, 2)?, reader.snapshot().clone());
        snapshot.register(pages);
        let range =
            (Bound::Included(keys.value(0).to_vec()), Bound::Excluded(keys.value(1).to_vec()));
        let mut batches = snapshot.scan(
            pages.id,
            reader.epoch(),
            ScanOptions { range, ..ScanOptions::default() },
        );
        while let Some(batch) = batches.try_next().await? {
            for (stored, page) in batch
                .column(2)
                .as_primitive::<Int64Type>()
                .values()
                .iter()
                .zip(batch.column(3).as_binary::<i32>().iter().flatten())
            {
                if self.graph.next_stamp(page) as i64 != *stored {
                    return Ok(());
                }
                self.graph
                    .replay(page)
                    .inspect_err(|_| *self = SegmentReplica::new(self.graph.shape()))?;
            }
        }
        Ok(())
    }
}

impl VectorIndexCache {
    pub(crate) fn new(pool: Arc<dyn MemoryPool>, limit: usize, shared: SharedSegments) -> Self {
        VectorIndexCache { indexes: Mutex::default(), pool, limit, shared }
    }

    fn writer_graph(&self, node: &VectorIndexNode, head: &SegmentHead) -> Option<SharedSegment> {
        self.shared.find(
            (node.pages, head.segment),
            node.shape,
            head.pages as u32,
            head.stamp as u64,
        )
    }

    /// Frees the copies of dropped indexes.
    pub(crate) fn sweep(&self, catalog: &Catalog) {
        self.indexes.lock().retain(|index, _| catalog.relations.contains_key(index));
    }

    /// The segments of an index at a point; `None` if there is no memory for them.
    async fn segments(
        &self,
        point: &ReadPoint,
        index: ObjectId,
        node: &VectorIndexNode,
    ) -> Result<Option<IndexSegments>> {
        let version =
            (point.frontier(index).map_or(0, |frontier| frontier.generation), point.epoch(index)?);
        let is_shared = |head: &SegmentHead| self.writer_graph(node, head).is_some();
        let cached = self
            .indexes
            .lock()
            .get(&index)
            .filter(|copy| copy.version == version)
            .map(|copy| copy.segments.clone());
        if let Some(segments) = cached.filter(|segments| {
            segments.iter().all(|(head, copy)| copy.is_some() || is_shared(head))
        }) {
            return Ok(Some(segments));
        }
        let all = (Bound::Unbounded, Bound::Unbounded);
        let rows: Vec<_> = RelationReader::new(point, index)?
            .scan(vec![all], (0..SegmentHead::fields().len()).collect(), None)?
            .try_collect()
            .await?;
        let heads = Vec::from_iter(
            rows.iter().flat_map(SegmentHead::of_rows).map(|head| (head, !is_shared(&head))),
        );
        self.sweep(point.catalog());
        let mut indexes = self.indexes.lock();
        let known = |head: &SegmentHead| {
            indexes
                .get(&index)?
                .segments
                .iter()
                .find(|(own, _)| own.segment == head.segment)?
                .1
                .clone()
        };
        if indexes.get(&index).is_some_and(|copy| copy.version > version) {
            // An older snapshot can use the newer graphs, unless one of its segments was rebuilt
            // since.
            return Ok(heads
                .iter()
                .map(|(head, is_copied)| {
                    Some((*head, if *is_copied { Some(known(head)?) } else { None }))
                })
                .collect());
        }
        let copy = |head: &SegmentHead| {
            known(head).unwrap_or_else(|| Arc::new(RwLock::new(SegmentReplica::new(node.shape))))
        };
        let segments: IndexSegments =
            heads.iter().map(|(head, is_copied)| (*head, is_copied.then(|| copy(head)))).collect();
        indexes.remove(&index);
        let bytes: usize = heads
            .iter()
            .filter(|(_, is_copied)| *is_copied)
            .map(|(head, _)| head.bytes as usize)
            .sum();
        let others: usize = indexes.values().map(|copy| copy.memory.size()).sum();
        let memory = MemoryConsumer::new("vector index").register(&self.pool);
        if bytes + others > self.limit || memory.try_grow(bytes).is_err() {
            metrics::counter!("eddyline_vector_index_unused_total").increment(1);
            return Ok(None);
        }
        indexes.insert(index, VectorIndexReplica { version, segments: segments.clone(), memory });
        Ok(Some(segments))
    }

    /// The keys of up to `ef` approximate nearest neighbors, nearest first. `None` if the index is
    /// unusable.
    pub(crate) async fn nearest(
        &self,
        point: &ReadPoint,
        index: ObjectId,
        query: &[f32],
        ef: usize,
    ) -> Result<Option<Vec<Vec<u8>>>> {
        let job = point.catalog().jobs.get(&index.into());
        let Some((node, pages)) = job.and_then(|job| {
            job.graph.vector_index().and_then(|node| Some((node, job.graph.table(node.pages)?)))
        }) else {
            return Ok(None);
        };
        let Some(query) = node
            .shape
            .distance
            .prepared(query)
            .filter(|query| query.len() == node.shape.dimensions)
        else {
            return Ok(None);
        };
        let Some(segments) = self.segments(point, index, node).await? else { return Ok(None) };
        let mut found = Vec::new();
        for (head, replica) in segments.iter() {
            let mut search = |graph: &HnswSegment| {
                found.extend(
                    graph
                        .nearest(&query, ef, head.pages as u32)
                        .into_iter()
                        .map(|(rank, key)| (rank, key.to_vec())),
                );
            };
            let Some(replica) = replica else {
                let Some(graph) = self.writer_graph(node, head) else { return Ok(None) };
                search(&graph.read());
                continue;
            };
            let mut readable = replica.read().await;
            if !readable.has(head) {
                drop(readable);
                let (mut writable, reader) =
                    (replica.write().await, RelationReader::new(point, index)?);
                writable.catch_up(head, pages, &reader).await?;
                if !writable.has(head) {
                    // A recovery has rolled back pages that the copy has.
                    *writable = SegmentReplica::new(node.shape);
                    writable.catch_up(head, pages, &reader).await?;
                }
                readable = writable.downgrade();
            }
            if !readable.has(head) {
                return Err(Error::corruption("pages of a vector index are missing")
                    .with_hint("Drop the index and create it again."));
            }
            search(&readable.graph);
        }
        found.sort_by(|a, b| a.0.total_cmp(&b.0));
        Ok(Some(found.into_iter().take(ef).map(|(_, key)| key).collect()))
    }
}

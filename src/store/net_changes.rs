//! The net changes of a table between two commits. The cost is that of the changes, not of the
//! table.

use crate::{RowVersions, Store, StoreSnapshot};
use arrow::array::{Array, AsArray, BinaryArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::Int64Type;
use eddyline_protocol::replacement::TableProjection;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Chunk, Epoch, Error, Result, SqlState, VNode};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

const CHUNK_BYTES: usize = 1 << 20;
const FIRST_CHUNK_KEYS: usize = 16;
const MAX_CHUNK_KEYS: usize = 2048;

/// Some columns of the rows of some vnodes.
#[derive(Clone)]
pub struct ChangeRange {
    pub projection: TableProjection,
    pub vnodes: Range<VNode>,
    pub after: Epoch,
    pub upto: Epoch,
}

/// The changed keys in one snapshot, in order.
struct KeyScan {
    snapshot: StoreSnapshot,
    groups: BoxStream<'static, Result<Vec<RowVersions>>>,
    keys: VecDeque<Vec<u8>>,
    has_advanced: bool,
}

struct ChangeReader {
    store: Store,
    wanted: ChangeRange,
    scan: Option<KeyScan>,
    /// The last key whose change was returned.
    position: Vec<u8>,
    chunk_keys: usize,
}

impl ChangeRange {
    /// A key's old and new row are in one chunk. The table must retain its history.
    pub fn read(self, store: Store) -> BoxStream<'static, Result<Chunk>> {
        let reader = ChangeReader {
            store,
            wanted: self,
            scan: None,
            position: Vec::new(),
            chunk_keys: FIRST_CHUNK_KEYS,
        };
        let chunks = stream::try_unfold(reader, |mut reader| async move {
            let mut next = reader.next_chunk().await;
            // A slow consumer may outlast the files of its snapshot.
            if next.is_err() && reader.scan.take().is_some_and(|scan| scan.has_advanced) {
                next = reader.next_chunk().await;
            }
            Ok(next?.map(|chunk| (chunk, reader)))
        });
        chunks.boxed()
    }

    fn at(&self, snapshot: &StoreSnapshot, epoch: Epoch) -> Result<(StoreSnapshot, Epoch)> {
        snapshot.clone().at(self.projection.table, epoch).ok_or_else(|| {
            let message = "the changes that the job has missed are no longer retained";
            Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
        })
    }

    async fn open(&self, snapshot: StoreSnapshot) -> Result<KeyScan> {
        self.at(&snapshot, self.after)?;
        let written = snapshot.written(self.projection.table, self.after).await?;
        let groups = written.read_by_key(self.after, self.upto);
        Ok(KeyScan { snapshot, groups, keys: VecDeque::new(), has_advanced: false })
    }

    /// The rows that exist at an epoch, the position of each in `keys`, and its multiplicity.
    async fn rows(
        &self,
        snapshot: &StoreSnapshot,
        epoch: Epoch,
        keys: &BinaryArray,
    ) -> Result<(RecordBatch, Vec<usize>, Vec<i64>)> {
        let TableProjection { table, columns, weight } = &self.projection;
        let read =
            Vec::from_iter(BTreeSet::from_iter(columns.iter().flatten().chain(weight).copied()));
        let (snapshot, epoch) = self.at(snapshot, epoch)?;
        let (found, rows) = snapshot.get(*table, epoch, keys, Some(&read)).await?;
        let place = |column: &usize| read.partition_point(|other| other < column);
        let weights = match weight {
            Some(column) => {
                rows.column(place(column)).as_primitive::<Int64Type>().values().to_vec()
            }
            None => vec![1; found.len()],
        };
        Ok((rows.project(&Vec::from_iter(columns.iter().flatten().map(place)))?, found, weights))
    }

    async fn of_keys(&self, snapshot: &StoreSnapshot, keys: &BinaryArray) -> Result<Chunk> {
        let (old, old_keys, mut weights) = self.rows(snapshot, self.after, keys).await?;
        let (new, new_keys, mut new_weights) = self.rows(snapshot, self.upto, keys).await?;
        for (key, weight) in old_keys.iter().zip(&mut weights) {
            *weight = -*weight;
            // The key of a multiset is the whole row.
            if let (Some(_), Ok(at)) = (self.projection.weight, new_keys.binary_search(key)) {
                new_weights[at] += std::mem::take(weight);
            }
        }
        weights.extend(new_weights);
        Chunk::compacted(concat_batches(old.schema_ref(), [&old, &new])?, weights)
    }
}

impl ChangeReader {
    async fn next_chunk(&mut self) -> Result<Option<Chunk>> {
        let wanted = &self.wanted;
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => self.scan.insert(wanted.open(self.store.snapshot()).await?),
        };
        while scan.keys.is_empty() {
            let Some(group) = scan.groups.try_next().await? else { return Ok(None) };
            let is_wanted = |key: &&[u8]| {
                let vnode = key.first_chunk().map(|bytes| VNode::from_be_bytes(*bytes));
                **key > *self.position && vnode.is_some_and(|vnode| wanted.vnodes.contains(&vnode))
            };
            let keys = group.iter().flat_map(|versions| versions.keys.iter().flatten());
            scan.keys = BTreeSet::from_iter(keys.filter(is_wanted))
                .into_iter()
                .map(<[u8]>::to_vec)
                .collect();
            tokio::task::coop::consume_budget().await;
        }
        let keys =
            BinaryArray::from_iter_values(scan.keys.drain(..self.chunk_keys.min(scan.keys.len())));
        let chunk = wanted.of_keys(&scan.snapshot, &keys).await?;
        (self.position, scan.has_advanced) = (keys.value(keys.len() - 1).to_vec(), true);
        let fitting = CHUNK_BYTES * keys.len() / slice_bytes(chunk.batch()).max(1);
        self.chunk_keys = fitting.clamp(1, MAX_CHUNK_KEYS.min(4 * self.chunk_keys));
        Ok(Some(chunk))
    }
}

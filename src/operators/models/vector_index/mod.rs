//! The writer of an HNSW index. Its graphs and their logs are in `eddyline_hnsw`; searches use the
//! graphs that it has in memory, or replay the logs.
//!
//! New rows are inserted on arrival, in batches that use all cores, which applies backpressure.
//! Removals wait for the barrier, so a row that is reinserted with the same key and vector leaves
//! the graph unchanged. A segment with many removed entries is rebuilt incrementally: each barrier
//! moves some of its live entries to the open segment.

mod segments;

use super::{emit, numbers};
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{AsArray, BinaryArray};
use arrow::datatypes::{Int64Type, SchemaRef};
use eddyline_expr::RowError;
use eddyline_hnsw::{HnswParams, SharedSegments, vector_hash};
use eddyline_protocol::plan::{SegmentHead, VectorIndexNode};
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::key::sorted;
use eddyline_types::vector::{VectorColumn, check_length};
use eddyline_types::{Chunk, KeyCodec, KeyField, Result, TableId};
use segments::{EntryLocation, WriterSegments};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Rows that a backfill reads at a time, and that may be in flight on a channel to the writer. A
/// barrier waits behind all of them.
pub const BUILD_ROWS: usize = 128;
/// Insertions of one step, for each core.
const STEP_ROWS: usize = 16;
/// Entries that a rebuild moves at a barrier, besides one for each new row. Writers of the table
/// wait for them.
const MOVES: usize = 128;

/// A row's key and the hash of its vector.
type VectorRowKey = (Vec<u8>, i64);

/// A row's net change in the current epoch.
#[derive(Default)]
struct VectorRowDelta {
    weight: i64,
    /// The entry that this epoch has added for it.
    place: Option<EntryLocation>,
}

fn step_rows() -> usize {
    BUILD_ROWS.min(STEP_ROWS * eddyline_env::spawn::parallelism())
}

/// What is to be done before the next message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexWriterPhase {
    LoadHeads,
    Insert,
    FindRemoved,
    Rebuild { moves: usize },
}

/// Maintains the segments of an HNSW index.
pub struct VectorIndexWriter {
    shape: HnswParams,
    heads: TableId,
    entries: StateTable,
    segments: WriterSegments,
    key: KeyCodec,
    schema: SchemaRef,
    phase: IndexWriterPhase,
    changes: BTreeMap<VectorRowKey, VectorRowDelta>,
    /// Rows of the last chunk that need an entry.
    new: VecDeque<(VectorRowKey, Vec<f32>)>,
    output: VecDeque<Chunk>,
}

impl VectorIndexWriter {
    /// An operator whose output is stored in the table `heads`. A segment is full when a reader
    /// needs `segment_bytes` for it.
    pub fn new(
        node: &VectorIndexNode,
        input: &SchemaRef,
        heads: TableDesc,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
        segment_bytes: u64,
        shared: SharedSegments,
    ) -> Result<Self> {
        Ok(VectorIndexWriter {
            shape: node.shape,
            heads: heads.id,
            entries: StateTable::new(tables(node.entries)?)?,
            segments: WriterSegments::new(
                node.shape,
                StateTable::new(tables(node.pages)?)?,
                segment_bytes,
                shared,
            ),
            key: KeyCodec::new(
                input.fields()[1..]
                    .iter()
                    .map(|field| KeyField::ascending(field.data_type().clone()))
                    .collect(),
            )?,
            schema: heads.schema,
            phase: IndexWriterPhase::LoadHeads,
            changes: BTreeMap::new(),
            new: VecDeque::new(),
            output: VecDeque::new(),
        })
    }

    fn insert(&mut self, segment: i64, rows: Vec<(VectorRowKey, Vec<f32>)>) -> Result<()> {
        let entries = Vec::from_iter(
            rows.iter().map(|((key, _), vector)| (key.as_slice(), vector.as_slice())),
        );
        let places = self.segments.insert(segment, &entries)?;
        for ((identity, _), place) in rows.into_iter().zip(places) {
            self.changes.entry(identity).or_default().place = Some(place);
        }
        Ok(())
    }

    fn insert_some(&mut self) -> Result<OperatorStep> {
        if !self.new.is_empty() {
            let segment = self.segments.open();
            if let Some(request) = self.segments.load(segment)? {
                return Ok(OperatorStep::Need(vec![request]));
            }
            let rows = self.new.drain(..step_rows().min(self.new.len())).collect();
            self.insert(segment, rows)?;
        }
        Ok(if self.new.is_empty() { OperatorStep::Done } else { OperatorStep::Again })
    }

    /// Drops insertions cancelled within the epoch, and requests the locations of removed rows.
    fn find_removed(&mut self) -> Result<OperatorStep> {
        for place in self
            .changes
            .values_mut()
            .filter(|change| change.weight <= 0)
            .filter_map(|change| change.place.take())
        {
            self.segments.remove(place)?;
        }
        self.changes.retain(|_, change| change.weight != 0);
        let removed: Vec<&VectorRowKey> = self
            .changes
            .iter()
            .filter(|(_, change)| change.weight < 0)
            .map(|(identity, _)| identity)
            .collect();
        self.phase =
            IndexWriterPhase::Rebuild { moves: MOVES + self.changes.len() - removed.len() };
        let keys =
            Arc::new(BinaryArray::from_iter_values(removed.iter().map(|identity| &identity.0)));
        let keys = self
            .entries
            .codec
            .encode(&[keys, numbers(removed.iter().map(|identity| identity.1))], removed.len())?;
        Ok(OperatorStep::Need(vec![StateRequest::Get {
            table: self.entries.desc.id,
            keys: sorted(&keys)?.0,
        }]))
    }

    fn move_some(&mut self, stale: i64, moves: usize, cx: &mut OpContext) -> Result<OperatorStep> {
        let open = self.segments.open();
        for segment in [stale, open] {
            if let Some(request) = self.segments.load(segment)? {
                return Ok(OperatorStep::Need(vec![request]));
            }
        }
        let mut rows = Vec::new();
        while rows.len() < step_rows().min(moves) && self.segments.stale() == Some(stale) {
            let (key, vector) = self.segments.take_next(stale)?;
            rows.push(((key, vector_hash(&vector) as i64), vector));
        }
        (self.phase, cx.is_changed) =
            (IndexWriterPhase::Rebuild { moves: moves - rows.len() }, true);
        self.insert(open, rows)?;
        Ok(OperatorStep::Again)
    }

    fn write(&mut self, cx: &mut OpContext) -> Result<()> {
        let (identities, places): (Vec<VectorRowKey>, Vec<_>) = std::mem::take(&mut self.changes)
            .into_iter()
            .map(|(of, change)| (of, change.place))
            .unzip();
        let columns = vec![
            Arc::new(BinaryArray::from_iter_values(identities.iter().map(|identity| &identity.0))),
            numbers(identities.iter().map(|identity| identity.1)),
            numbers(places.iter().map(|place| place.unwrap_or_default().0)),
            numbers(places.iter().map(|place| place.unwrap_or_default().1.into())),
        ];
        cx.writes.extend(
            self.entries.write(columns, &places.iter().map(Option::is_none).collect::<Vec<_>>())?,
        );
        let (heads, weights): (Vec<_>, _) = self.segments.write(cx)?.into_iter().unzip();
        emit(&mut self.output, &self.schema, SegmentHead::columns(&heads), weights)
    }
}

impl Operator for VectorIndexWriter {
    fn push(&mut self, _port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        let (keys, vectors) = (
            self.key.encode(&chunk.batch().columns()[1..], chunk.num_rows())?,
            VectorColumn::new(chunk.column(0)),
        );
        let (mut added, mut errors) = (Vec::new(), Vec::new());
        for (row, vector) in
            vectors.iter().enumerate().filter_map(|(row, vector)| Some((row, vector?)))
        {
            if let Err(error) = check_length(vector, self.shape.dimensions) {
                errors.push(RowError {
                    row,
                    sqlstate: error.sqlstate().0.into(),
                    message: error.message().into(),
                });
            } else if let Some(vector) = self.shape.distance.prepared(vector) {
                let identity = (keys.value(row).to_vec(), vector_hash(&vector) as i64);
                self.changes.entry(identity.clone()).or_default().weight += chunk.weight(row);
                added.extend((chunk.weight(row) > 0).then_some((identity, vector)));
            }
        }
        let mut seen = std::collections::HashSet::new();
        added.retain(|(of, _)| {
            self.changes.get(of).is_some_and(|change| change.weight > 0 && change.place.is_none())
                && seen.insert(of.clone())
        });
        self.new = added.into();
        row_errors::record(cx, "the vector index", &chunk, &errors);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some(chunk) = self.output.pop_front() {
            return Ok(OperatorStep::Emit(chunk));
        }
        match self.phase {
            IndexWriterPhase::LoadHeads => {
                self.phase = IndexWriterPhase::Insert;
                Ok(OperatorStep::Need(vec![StateRequest::Load(self.heads)]))
            }
            IndexWriterPhase::Insert => self.insert_some(),
            IndexWriterPhase::FindRemoved => self.find_removed(),
            IndexWriterPhase::Rebuild { moves } => {
                match self.segments.stale().filter(|_| moves > 0) {
                    Some(stale) => self.move_some(stale, moves, cx),
                    None => {
                        self.phase = IndexWriterPhase::Insert;
                        self.write(cx).map(|()| OperatorStep::Again)
                    }
                }
            }
        }
    }

    fn supply(
        &mut self,
        StateRows { table, rows, .. }: StateRows,
        _cx: &mut OpContext,
    ) -> Result<()> {
        if table == self.heads {
            SegmentHead::of_rows(&rows).for_each(|head| self.segments.restore(head));
            return Ok(());
        }
        if table == self.segments.pages.desc.id {
            return self.segments.supply(&rows);
        }
        let [segments, entries] =
            [2, 3].map(|at| rows.column(at).as_primitive::<Int64Type>().values());
        segments
            .iter()
            .zip(entries)
            .try_for_each(|(segment, entry)| self.segments.remove((*segment, *entry as u32)))
    }

    fn barrier(&mut self, barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        if barrier.kind != BarrierKind::Initial
            && (!self.changes.is_empty() || self.segments.stale().is_some())
        {
            self.phase = IndexWriterPhase::FindRemoved;
        }
        Ok(())
    }

    fn next_timer(&self) -> Option<u64> {
        self.segments.stale().map(|_| 0)
    }

    fn state_rows(&self) -> usize {
        self.segments.entries()
    }

    fn memory_bytes(&self) -> usize {
        self.segments.memory_bytes()
    }
}

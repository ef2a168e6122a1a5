//! Keeps an operator's input while its job is [held](eddyline_protocol::hold).
//!
//! The chunks go to a table at each barrier. The barrier that ends the hold passes all of them on
//! as one epoch, in which changes that were taken back cancel out.

use crate::state::write::StateTable;
use crate::{IngestEvent, OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Int32Array, Int64Array, RecordBatch, UInt32Array,
    new_null_array,
};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Int32Type, SchemaRef};
use eddyline_protocol::hold::HoldPoint;
use eddyline_protocol::watermark::{WatermarkHolder, WatermarkStatus};
use eddyline_protocol::{Barrier, BarrierKind, TableDesc, TableWrite, chunk_bytes};
use eddyline_types::{Chunk, Epoch, Error, Result, VNode, vnode};
use std::collections::VecDeque;
use std::sync::Arc;

const CHUNK_ROWS: usize = 4096;
/// Stored chunks that are read at a time.
const PAGE_CHUNKS: usize = 256;

/// The stored form of the rows that one shard holds at one point.
pub struct HeldRows {
    table: StateTable,
    point: i32,
    schema: SchemaRef,
    /// The columns that decide a row's vnode, with their types in the point's table.
    distribution: Vec<(usize, DataType)>,
    /// With the number of chunks since, it makes keys unique.
    last_barrier: Epoch,
    chunks: i64,
}

impl HeldRows {
    /// `keyed` is the point's table. `base` is the epoch that the shard starts from.
    pub fn new(
        table: TableDesc,
        point: &HoldPoint,
        keyed: Option<&TableDesc>,
        base: Epoch,
    ) -> Result<Self> {
        let types = keyed.into_iter().flat_map(TableDesc::distribution_types).cloned();
        Ok(HeldRows {
            table: StateTable::new(table)?,
            point: point.number,
            schema: row_errors::nullable(&point.input),
            distribution: point.key.iter().copied().zip(types).collect(),
            last_barrier: base,
            chunks: 0,
        })
    }

    pub fn point(&self) -> i32 {
        self.point
    }

    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    pub fn vnodes(&self, rows: &Chunk) -> Result<Vec<VNode>> {
        vnode::of_resized(rows.batch(), &self.distribution)
    }

    /// The write that stores some chunks.
    pub fn encode(&mut self, chunks: &[Chunk]) -> Result<TableWrite> {
        let rows = Chunk::concat(&self.schema, chunks)?;
        let vnodes = self.vnodes(&rows)?;
        let mut order = Vec::from_iter(0..rows.num_rows() as u32);
        order.sort_by_key(|row| vnodes[*row as usize]);
        let groups = order.chunk_by(|a, b| vnodes[*a as usize] == vnodes[*b as usize]);
        let (mut places, mut encoded) = (Vec::new(), Vec::new());
        for piece in groups.flat_map(|group| group.chunks(CHUNK_ROWS)) {
            let mut bytes = Vec::new();
            chunk_bytes::encode(&rows.take(&UInt32Array::from(piece.to_vec()))?, &mut bytes)?;
            places.push(vnodes[piece[0] as usize]);
            encoded.push(bytes);
        }
        let count = places.len();
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int32Array::from_value(self.point, count)),
            Arc::new(Int64Array::from_value(self.last_barrier.0 as i64, count)),
            Arc::new(Int64Array::from_iter_values(self.chunks..self.chunks + count as i64)),
            Arc::new(BinaryArray::from_iter_values(encoded)),
        ];
        self.chunks += count as i64;
        let plain = self.table.codec.codec().encode(&columns[..3], count)?;
        let key = |(row, vnode): (usize, &VNode)| [&vnode.to_be_bytes(), plain.value(row)].concat();
        Ok(TableWrite {
            table: self.table.desc.id,
            keys: BinaryArray::from_iter_values(places.iter().enumerate().map(key)),
            rows: self.table.batch(columns, count)?,
            tombstones: None,
        })
    }

    /// The chunks of one point among some stored rows.
    pub fn decode(stored: &RecordBatch, point: i32) -> Result<Vec<Chunk>> {
        let points = stored.column(0).as_primitive::<Int32Type>().values().iter();
        let own = stored.column(3).as_binary::<i32>().iter().zip(points);
        own.filter(|(_, of)| **of == point)
            .map(|(bytes, _)| chunk_bytes::decode(Buffer::from(bytes.unwrap_or_default())))
            .collect()
    }

    /// The write that deletes this point's chunks among some stored rows.
    pub fn deletion(&self, keys: &BinaryArray, stored: &RecordBatch) -> Result<TableWrite> {
        let is_own = arrow::compute::kernels::cmp::eq(
            stored.column(0),
            &Int32Array::new_scalar(self.point),
        )?;
        let keys = arrow::compute::filter(keys, &is_own)?.as_binary::<i32>().clone();
        let numbers = arrow::compute::filter_record_batch(&stored.project(&[0, 1, 2])?, &is_own)?;
        let mut columns = numbers.columns().to_vec();
        columns.push(new_null_array(&DataType::Binary, keys.len()));
        Ok(TableWrite {
            table: self.table.desc.id,
            rows: self.table.batch(columns, keys.len())?,
            tombstones: Some(vec![true; keys.len()].into()),
            keys,
        })
    }
}

/// An operator behind a hold point.
pub struct HoldingOperator {
    inner: Box<dyn Operator>,
    rows: HeldRows,
    /// Input is kept. That is so until the first barrier says otherwise.
    is_holding: bool,
    /// The table may have rows; `None` until it was read.
    has_stored: Option<bool>,
    /// The hold has ended at a barrier at which nothing may be emitted.
    is_overdue: bool,
    is_reading: bool,
    /// Input that is not stored, or that was read back.
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// The barrier that ends the hold, while the rows are passed on.
    release: Option<Barrier>,
    /// The last key that was read.
    position: Option<Vec<u8>>,
    /// The operator has got a chunk of the release, and is not done with it.
    is_busy: bool,
    released_rows: usize,
}

impl HoldingOperator {
    pub fn new(inner: Box<dyn Operator>, rows: HeldRows) -> Self {
        HoldingOperator {
            inner,
            is_holding: true,
            has_stored: (rows.last_barrier == Epoch::ZERO).then_some(false),
            rows,
            is_overdue: false,
            is_reading: false,
            chunks: VecDeque::new(),
            bytes: 0,
            release: None,
            position: None,
            is_busy: false,
            released_rows: 0,
        }
    }

    fn read(&mut self, limit: usize) -> OperatorStep {
        self.is_reading = true;
        let (table, position) = (self.rows.table.desc.id, self.position.take());
        OperatorStep::Need(vec![StateRequest::Read { table, position, limit }])
    }

    fn store(&mut self) -> Result<TableWrite> {
        (self.has_stored, self.bytes) = (Some(true), 0);
        self.rows.encode(&Vec::from(std::mem::take(&mut self.chunks)))
    }

    fn step_release(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if self.is_busy {
            match self.inner.step(cx)? {
                OperatorStep::Done => self.is_busy = false,
                step => return Ok(step),
            }
        } else if let Some(chunk) = self.chunks.pop_front() {
            self.released_rows += chunk.num_rows();
            (self.is_busy, cx.is_changed) = (true, true);
            self.inner.push(0, chunk, cx)?;
        } else if self.has_stored == Some(true) {
            return Ok(self.read(PAGE_CHUNKS));
        } else if let Some(barrier) = self.release.take() {
            (self.is_holding, self.bytes, self.released_rows) = (false, 0, 0);
            self.inner.barrier(&barrier, cx)?;
        }
        Ok(OperatorStep::Again)
    }
}

impl Operator for HoldingOperator {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        if !self.is_holding {
            return self.inner.push(port, chunk, cx);
        }
        self.bytes += chunk.size_bytes();
        self.chunks.extend(Some(chunk).filter(|chunk| !chunk.is_empty()));
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if self.has_stored.is_none() {
            return Ok(self.read(1));
        }
        if self.release.is_some() {
            return self.step_release(cx);
        }
        if self.bytes > cx.allowance.part_bytes {
            return Ok(OperatorStep::Need(vec![StateRequest::SpillState(vec![self.store()?])]));
        }
        self.inner.step(cx)
    }

    fn is_next_step_long(&self) -> bool {
        let closes = !self.is_busy && self.chunks.is_empty() && self.has_stored == Some(false);
        closes && self.released_rows > CHUNK_ROWS || self.inner.is_next_step_long()
    }

    fn supply(&mut self, stored: StateRows, cx: &mut OpContext) -> Result<()> {
        if !std::mem::take(&mut self.is_reading) {
            return self.inner.supply(stored, cx);
        }
        if self.release.is_none() {
            self.has_stored = Some(stored.rows.num_rows() > 0);
            return Ok(());
        }
        let keys = stored.keys.ok_or_else(|| Error::internal("a page came without keys"))?;
        self.has_stored = Some(!stored.last);
        self.position = keys.iter().next_back().flatten().filter(|_| !stored.last).map(Vec::from);
        let chunks = HeldRows::decode(&stored.rows, self.rows.point)?;
        if !chunks.is_empty() {
            cx.writes.push(self.rows.deletion(&keys, &stored.rows)?);
        }
        // A trickle of rows leaves a chunk for each.
        let rows = Chunk::concat(&self.rows.schema, &chunks)?;
        let starts = (0..rows.num_rows()).step_by(CHUNK_ROWS);
        self.chunks.extend(starts.map(|at| rows.slice(at, CHUNK_ROWS.min(rows.num_rows() - at))));
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        let job = self.rows.table.desc.job;
        let is_held = barrier.held.contains(&job);
        let has_rows = self.has_stored == Some(true) || !self.chunks.is_empty();
        self.is_overdue = !is_held && has_rows && barrier.kind == BarrierKind::Initial;
        if !self.is_holding || !is_held && !has_rows {
            self.is_holding = is_held;
            self.inner.barrier(barrier, cx)?;
        } else if is_held || self.is_overdue {
            if !self.chunks.is_empty() {
                cx.writes.push(self.store()?);
            }
            let holder = WatermarkHolder { relation: job.into(), split: "hold".into() };
            cx.watermarks.iter_mut().for_each(|watermark| watermark.withhold(&holder));
            self.inner.barrier(barrier, cx)?;
        } else {
            self.release = Some(barrier.clone());
        }
        (self.rows.last_barrier, self.rows.chunks) = (barrier.epoch, 0);
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        self.inner.evict(bytes)
    }

    fn observe(&mut self, event: IngestEvent<'_>) {
        self.inner.observe(event);
    }

    fn next_timer(&self) -> Option<u64> {
        if self.is_overdue { Some(0) } else { self.inner.next_timer() }
    }

    fn watermarks(&self) -> Vec<WatermarkStatus> {
        self.inner.watermarks()
    }

    fn is_sink(&self) -> bool {
        self.inner.is_sink()
    }

    fn state_rows(&self) -> usize {
        self.inner.state_rows()
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes() + self.bytes
    }
}

//! A cursor over the rows of a query.

use crate::budget::MemoryCharge;
use crate::outcome::RowStream;
use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::SchemaRef;
use eddyline_sql::statement::{CursorOptions, FetchDirection};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::StreamExt;
use futures::stream::Fuse;
use parking_lot::Mutex;
use std::collections::VecDeque;

/// Maximum size of a SCROLL cursor's buffer.
const MAX_SCROLL_BYTES: usize = 256 << 20;

/// An open cursor: a query at one read point, a position and buffered rows.
pub struct QueryCursor {
    schema: SchemaRef,
    /// Never locked: the mutex only makes the session shareable between threads, which a stream
    /// alone is not.
    rows: Mutex<Fuse<RowStream>>,
    options: CursorOptions,
    /// Buffered rows: all with SCROLL, otherwise those from the current position on.
    kept: VecDeque<RecordBatch>,
    /// Index of the first buffered row.
    first: usize,
    read: usize,
    bytes: usize,
    /// Memory of the rows that are kept.
    held: MemoryCharge,
    ended: bool,
    /// 0 is before the first row, n is on the n-th row, and the row count plus 1 is after the last.
    position: usize,
}

impl QueryCursor {
    pub(crate) fn new(
        schema: SchemaRef,
        rows: RowStream,
        options: CursorOptions,
        held: MemoryCharge,
    ) -> Self {
        let (kept, rows) = (VecDeque::new(), Mutex::new(rows.fuse()));
        QueryCursor {
            schema,
            rows,
            options,
            kept,
            first: 0,
            read: 0,
            bytes: 0,
            held,
            ended: false,
            position: 0,
        }
    }

    /// Columns of the result.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Whether it outlives its transaction.
    pub fn is_held(&self) -> bool {
        self.options.hold
    }

    /// Moves the cursor and returns the rows that FETCH would.
    pub(crate) async fn travel(&mut self, motion: FetchDirection) -> Result<RecordBatch> {
        let rows = match motion {
            FetchDirection::Forward(count) => self.forward(count.map(clamp)).await?,
            FetchDirection::Backward(count) => self.backward(count.map(clamp))?,
            FetchDirection::Absolute(n) if n < 0 => {
                self.read_to(usize::MAX).await?;
                let target = (self.read + 1).saturating_sub(clamp(n.unsigned_abs()));
                self.jump(target).await?
            }
            FetchDirection::Absolute(n) => self.jump(clamp(n.unsigned_abs())).await?,
            FetchDirection::Relative(n) if n < 0 => {
                self.jump(self.position.saturating_sub(clamp(n.unsigned_abs()))).await?
            }
            FetchDirection::Relative(n) => {
                self.jump(self.position.saturating_add(clamp(n.unsigned_abs()))).await?
            }
        };
        if !self.options.scroll {
            self.forget();
        }
        Ok(rows)
    }

    async fn forward(&mut self, count: Option<usize>) -> Result<RecordBatch> {
        let from = self.position;
        let wanted = count.map_or(usize::MAX, |c| from.saturating_add(c));
        self.read_to(wanted).await?;
        self.position = if wanted <= self.read { wanted } else { self.read + 1 };
        self.slice(from.min(self.read), wanted.min(self.read))
    }

    fn backward(&mut self, count: Option<usize>) -> Result<RecordBatch> {
        self.check_back()?;
        let before = self.position.saturating_sub(1);
        let count = count.unwrap_or(usize::MAX);
        let rows = self.slice(before.saturating_sub(count), before)?;
        self.position = self.position.saturating_sub(count);
        let reversed = UInt32Array::from_iter_values((0..rows.num_rows() as u32).rev());
        Ok(take_record_batch(&rows, &reversed)?)
    }

    /// Moves to a row and returns it, if it exists.
    async fn jump(&mut self, target: usize) -> Result<RecordBatch> {
        if target < self.position {
            self.check_back()?;
        }
        self.read_to(target).await?;
        self.position = target.min(self.read + 1);
        if (1..=self.read).contains(&target) {
            self.slice(target - 1, target)
        } else {
            Ok(RecordBatch::new_empty(self.schema.clone()))
        }
    }

    fn check_back(&self) -> Result<()> {
        if self.options.scroll {
            return Ok(());
        }
        Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, "cursor can only scan forward")
            .with_hint("Declare it with SCROLL option to enable backward scan."))
    }

    /// Reads until `rows` rows were read in total or the query ends.
    async fn read_to(&mut self, rows: usize) -> Result<()> {
        while !self.ended && self.read < rows {
            match self.rows.get_mut().next().await {
                None => self.ended = true,
                Some(batch) => {
                    let batch = batch?;
                    self.bytes += slice_bytes(&batch);
                    if self.options.scroll && self.bytes > MAX_SCROLL_BYTES {
                        return Err(Error::new(
                            ErrorKind::User,
                            SqlState::OUT_OF_MEMORY,
                            "scrollable cursor exceeds its buffer limit",
                        )
                        .with_hint("Declare it without SCROLL."));
                    }
                    self.held.resize(self.held.bytes() + slice_bytes(&batch))?;
                    self.read += batch.num_rows();
                    self.kept.push_back(batch);
                }
            }
        }
        Ok(())
    }

    /// Rows by number, the first is 0.
    fn slice(&self, from: usize, to: usize) -> Result<RecordBatch> {
        let (mut start, mut parts) = (self.first, Vec::new());
        for batch in &self.kept {
            let end = start + batch.num_rows();
            let (low, high) = (from.max(start), to.min(end));
            if low < high {
                parts.push(batch.slice(low - start, high - low));
            }
            start = end;
        }
        Ok(concat_batches(&self.schema, &parts)?)
    }

    /// Frees the rows before the current position.
    fn forget(&mut self) {
        while let Some(batch) = self.kept.front() {
            let end = self.first + batch.num_rows();
            if end >= self.position {
                return;
            }
            self.first = end;
            let left = self.held.bytes().saturating_sub(slice_bytes(batch));
            self.kept.pop_front();
            // Shrinking cannot fail.
            let _ = self.held.resize(left);
        }
    }
}

/// Converts a count to `usize`, saturating.
fn clamp(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

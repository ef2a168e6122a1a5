//! The watches on a sink's log; see [`eddyline_protocol::sink_watch`].

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::TableDesc;
use eddyline_protocol::chunk_bytes;
use eddyline_protocol::sink_watch::{SinkWatchReply, SinkWatchRequest, lost};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Chunk, Result};
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A watch that is not polled for this long is dropped.
const LEASE_MICROS: u64 = 60_000_000;
/// So is one that has more keys than this.
const MAX_WATCH_BYTES: usize = 256 << 20;
/// A reply takes batches of keys until it has this size.
const REPLY_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 1024;

/// Shared by the log's writer and the node's RPC handlers.
#[derive(Debug, Default)]
pub struct SinkWatches(Mutex<WatchedLog>);

#[derive(Debug, Default)]
struct WatchedLog {
    /// The sink's columns and key, once the writer has loaded its position.
    rows: Option<TableDesc>,
    end: i64,
    watches: BTreeMap<u64, Watch>,
    /// They go into the log at the next checkpoint, unless their keys change first.
    resent: Vec<Chunk>,
    /// The writer has taken such rows, and not yet logged them.
    is_logging_resent: bool,
}

#[derive(Debug)]
struct Watch {
    /// Key columns.
    changed: VecDeque<RecordBatch>,
    bytes: usize,
    polled_micros: u64,
}

fn key_columns(rows: &TableDesc) -> Vec<usize> {
    rows.key.iter().map(|key| key.column).collect()
}

/// Text may come in another layout.
fn with_schema(chunk: &Chunk, schema: &SchemaRef) -> Result<Chunk> {
    if chunk.schema().fields().len() != schema.fields().len() {
        return Err(lost());
    }
    let columns = chunk.batch().columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| cast(column, field.data_type()));
    let fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
    let nullable = arrow::datatypes::Schema::new(Vec::from_iter(fields));
    chunk.with_columns(nullable.into(), columns.collect::<Result<_, _>>()?)
}

impl Watch {
    fn take(&mut self) -> Result<Vec<u8>> {
        let (mut batches, before) = (Vec::new(), self.bytes);
        while before - self.bytes < REPLY_BYTES
            && let Some(batch) = self.changed.pop_front()
        {
            self.bytes -= slice_bytes(&batch);
            batches.push(batch);
        }
        let mut bytes = Vec::new();
        if let Some(first) = batches.first() {
            let keys = concat_batches(first.schema_ref(), &batches)?;
            chunk_bytes::encode(&Chunk::append_only(keys), &mut bytes)?;
        }
        Ok(bytes)
    }
}

/// The rows whose keys are in none of the batches.
fn unchanged<'a>(
    chunk: &Chunk,
    changed: impl IntoIterator<Item = &'a RecordBatch>,
    rows: &TableDesc,
) -> Result<Chunk> {
    let codec = rows.key_codec()?;
    let encode = |keys: &RecordBatch| codec.encode(keys.columns(), keys.num_rows());
    let keys = encode(&chunk.batch().project(&key_columns(rows))?)?;
    let mut left: HashSet<&[u8]> = keys.iter().flatten().collect();
    for batch in changed {
        for key in encode(batch)?.iter().flatten() {
            left.remove(key);
        }
    }
    chunk
        .filter(&BooleanArray::from_iter(keys.iter().flatten().map(|key| Some(left.contains(key)))))
}

impl SinkWatches {
    fn log(&self) -> MutexGuard<'_, WatchedLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves the state of delivery to the caller.
    pub fn serve(
        &self,
        token: u64,
        request: SinkWatchRequest,
        now_micros: u64,
    ) -> Result<SinkWatchReply> {
        let mut log = self.log();
        let WatchedLog { rows, end, watches, resent, is_logging_resent } = &mut *log;
        let rows = rows.as_ref().ok_or_else(lost)?;
        if matches!(request, SinkWatchRequest::Start) {
            watches.insert(token, Watch { changed: VecDeque::new(), bytes: 0, polled_micros: 0 });
        }
        let watch = watches.get_mut(&token).ok_or_else(lost)?;
        watch.polled_micros = now_micros;
        let mut reply = SinkWatchReply { end: *end, ..SinkWatchReply::default() };
        match request {
            SinkWatchRequest::Start => {}
            SinkWatchRequest::Poll => {
                reply.changed = watch.take()?;
                reply.has_more = !watch.changed.is_empty();
            }
            SinkWatchRequest::Resend(bytes) => {
                let chunk = with_schema(&chunk_bytes::decode(bytes)?, &rows.schema)?;
                resent.push(unchanged(&chunk, &watch.changed, rows)?);
            }
            SinkWatchRequest::End => drop(watches.remove(&token)),
        }
        reply.is_resending = !resent.is_empty() || *is_logging_resent;
        Ok(reply)
    }

    /// A writer starts at this position.
    pub(crate) fn reset(&self, rows: Option<TableDesc>, end: i64) {
        *self.log() = WatchedLog { rows, end, ..WatchedLog::default() };
    }

    /// Notes rows that extend the log to `end`.
    pub(crate) fn record(&self, columns: &[ArrayRef], end: i64) -> Result<()> {
        let mut log = self.log();
        log.end = end;
        let WatchedLog { rows: Some(rows), watches, resent, .. } = &mut *log else { return Ok(()) };
        if watches.is_empty() && resent.is_empty() {
            return Ok(());
        }
        let keys = key_columns(rows).into_iter();
        let keys = keys.map(|at| (at.to_string(), columns[at].clone(), true));
        let keys = RecordBatch::try_from_iter_with_nullable(keys)?;
        for chunk in resent {
            *chunk = unchanged(chunk, [&keys], rows)?;
        }
        for start in (0..keys.num_rows()).step_by(BATCH_ROWS) {
            let batch = keys.slice(start, BATCH_ROWS.min(keys.num_rows() - start));
            for watch in watches.values_mut() {
                watch.bytes += slice_bytes(&batch);
                watch.changed.push_back(batch.clone());
            }
        }
        watches.retain(|_, watch| watch.bytes <= MAX_WATCH_BYTES);
        Ok(())
    }

    /// Drops abandoned watches. Returns whether rows wait to be logged.
    pub(crate) fn expire(&self, now_micros: u64) -> bool {
        let mut log = self.log();
        log.watches.retain(|_, watch| now_micros < watch.polled_micros + LEASE_MICROS);
        !log.resent.is_empty()
    }

    /// The caller logs them at once, and then calls [`Self::end_resending`].
    pub(crate) fn take_resent(&self) -> Vec<Chunk> {
        let mut log = self.log();
        log.is_logging_resent = !log.resent.is_empty();
        std::mem::take(&mut log.resent)
    }

    pub(crate) fn end_resending(&self) {
        self.log().is_logging_resent = false;
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let log = self.log();
        let resent = log.resent.iter().map(Chunk::size_bytes);
        log.watches.values().map(|watch| watch.bytes).chain(resent).sum()
    }
}

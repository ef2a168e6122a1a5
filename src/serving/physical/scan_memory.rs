//! The memory of a scan in the ledger: what it has read ahead, and its batches on their way.

use crate::failure::into_datafusion;
use arrow::array::RecordBatch;
use datafusion::common::Result;
use eddyline_ledger::MemoryReservation;
use eddyline_types::chunk::slice_bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Exchanges hold about this many batches of a partition, and do not reserve them.
const BATCHES_IN_FLIGHT: usize = 2;
/// A shorter scan does not wait for its turn.
const SHORT_SCAN_BYTES: usize = 1 << 20;

struct ReservingScan {
    batches: BoxStream<'static, Result<RecordBatch>>,
    buffered_bytes: Arc<AtomicUsize>,
    held: MemoryReservation,
    read_bytes: usize,
}

impl ReservingScan {
    async fn next(mut self) -> Result<Option<(RecordBatch, Self)>> {
        if self.read_bytes > SHORT_SCAN_BYTES {
            self.held.wait_for_turn().await;
        }
        let Some(batch) = self.batches.try_next().await? else { return Ok(None) };
        let batch_bytes = slice_bytes(&batch);
        self.read_bytes += batch_bytes;
        let bytes = self.buffered_bytes.load(Ordering::Relaxed) + BATCHES_IN_FLIGHT * batch_bytes;
        // Later the query's own operators may hold all that it can get, and it is they who spill.
        if self.held.owner_bytes() == 0 {
            self.held.resize_or_wait(bytes).await.map_err(into_datafusion)?;
        } else {
            self.held.record(bytes);
        }
        Ok(Some((batch, self)))
    }
}

pub(super) fn reserving(
    batches: BoxStream<'static, Result<RecordBatch>>,
    buffered_bytes: Arc<AtomicUsize>,
    held: MemoryReservation,
) -> BoxStream<'static, Result<RecordBatch>> {
    let scan = ReservingScan { batches, buffered_bytes, held, read_bytes: 0 };
    futures::stream::try_unfold(scan, ReservingScan::next).boxed()
}

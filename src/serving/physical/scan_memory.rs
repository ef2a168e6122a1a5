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

/// Only a query that holds nothing yet waits for memory. Later its own operators may hold all that
/// it can get, and it is they who must spill.
pub(super) fn reserving(
    batches: BoxStream<'static, Result<RecordBatch>>,
    buffered_bytes: Arc<AtomicUsize>,
    held: MemoryReservation,
) -> BoxStream<'static, Result<RecordBatch>> {
    let start = (batches, buffered_bytes, held);
    let next = |(mut batches, buffered, mut held): (
        BoxStream<'static, Result<RecordBatch>>,
        Arc<AtomicUsize>,
        MemoryReservation,
    )| async move {
        let Some(batch) = batches.try_next().await? else { return Ok(None) };
        let bytes = buffered.load(Ordering::Relaxed) + BATCHES_IN_FLIGHT * slice_bytes(&batch);
        if held.owner_bytes() == 0 {
            held.resize_or_wait(bytes).await.map_err(into_datafusion)?;
        } else {
            held.record(bytes);
        }
        Ok(Some((batch, (batches, buffered, held))))
    };
    futures::stream::try_unfold(start, next).boxed()
}

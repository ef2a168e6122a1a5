//! The batches between a query and its consumer, bounded in bytes and reserved in the ledger.

use arrow::array::RecordBatch;
use eddyline_ledger::{MemoryKind, MemoryOwner, MemoryReservation};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, Result, SqlState};
use tokio::sync::mpsc;

const BATCHES_AHEAD: usize = 2;
/// The query does not compute ahead of a larger batch.
const AHEAD_BYTES: usize = 1 << 20;

type Item = Result<(RecordBatch, MemoryReservation)>;

pub(crate) fn result_queue(owner: MemoryOwner) -> (ResultSender, ResultReceiver) {
    let (sender, receiver) = mpsc::channel(BATCHES_AHEAD);
    (ResultSender { sender, owner }, ResultReceiver { receiver, last: None })
}

pub(crate) struct ResultSender {
    sender: mpsc::Sender<Item>,
    owner: MemoryOwner,
}

impl ResultSender {
    /// Returns whether the consumer is still there.
    pub async fn send(&self, batch: RecordBatch) -> Result<bool> {
        let bytes = slice_bytes(&batch);
        let mut held = self.owner.reservation(MemoryKind::Result);
        held.resize_or_wait(bytes).await?;
        let is_sent = self.sender.send(Ok((batch, held))).await.is_ok();
        Ok(is_sent
            && (bytes <= AHEAD_BYTES || self.sender.reserve_many(BATCHES_AHEAD).await.is_ok()))
    }

    pub async fn fail(self, error: Error) {
        let _ = self.sender.send(Err(error)).await;
    }

    /// Adds to an operator's error who holds the memory that it lacked.
    pub fn explained(&self, error: Error) -> Error {
        if error.sqlstate() != SqlState::OUT_OF_MEMORY {
            return error;
        }
        let holders = self.owner.memory_report();
        let detail = error.detail().map_or(holders.clone(), |own| format!("{holders}\n{own}"));
        error.with_detail(detail)
    }
}

pub(crate) struct ResultReceiver {
    receiver: mpsc::Receiver<Item>,
    /// The consumer is taken to hold a batch until it asks for the next.
    last: Option<MemoryReservation>,
}

impl ResultReceiver {
    pub async fn next(&mut self) -> Option<Result<RecordBatch>> {
        self.last = None;
        Some(self.receiver.recv().await?.map(|(batch, held)| {
            self.last = Some(held);
            batch
        }))
    }
}

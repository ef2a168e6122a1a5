//! Collects packets and offsets into the batches that the source's shard takes.
//!
//! Invariant: offsets are sent only with a batch that a barrier may follow.

use super::contract::CdcPacket;
use crate::source::rate_limit::RowRateLimiter;
use crate::{Offsets, SourceBatch};
use eddyline_env::clock;
use eddyline_formats::changes::records;
use eddyline_protocol::cdc::{CdcEnvelope, CdcStreamBuilder};
use eddyline_types::{Error, Result};
use std::time::Duration;
use tokio::sync::mpsc;

/// A batch is sent when it is this large.
const BATCH_BYTES: usize = 512 << 10;
/// How long small transactions wait to be batched. Larger batches are cheaper for every view.
const LINGER: Duration = Duration::from_millis(10);

/// Buffers packets until their batch is due.
pub(super) struct CdcOutbox {
    batches: mpsc::Sender<Result<SourceBatch>>,
    packets: CdcStreamBuilder,
    bytes: usize,
    sent_at: clock::Instant,
    pace: Option<RowRateLimiter>,
    /// A batch was sent that no barrier may follow.
    is_open: bool,
    /// Packets were added since the last point where a barrier may follow.
    is_inside: bool,
    /// Why the source is stalled.
    pub outage: Option<String>,
}

impl CdcOutbox {
    pub fn new(batches: mpsc::Sender<Result<SourceBatch>>, rate_limit: Option<u64>) -> Self {
        let pace = rate_limit
            .filter(|limit| *limit > 0)
            .map(|limit| RowRateLimiter::new(Some(limit as f64)));
        CdcOutbox {
            batches,
            packets: CdcStreamBuilder::default(),
            bytes: 0,
            sent_at: clock::now(),
            pace,
            is_open: false,
            is_inside: false,
            outage: None,
        }
    }

    /// Adds the records of a packet under another header.
    pub async fn push_as(
        &mut self,
        envelope: CdcEnvelope,
        header: &[u8],
        packet: &CdcPacket,
    ) -> Result<()> {
        self.push(
            envelope,
            &CdcPacket { bytes: [header, records(&packet.bytes)?].concat(), rows: packet.rows },
        )
        .await
    }

    /// Adds a packet. A full buffer is flushed first, as a batch that no barrier may follow.
    pub async fn push(&mut self, envelope: CdcEnvelope, packet: &CdcPacket) -> Result<()> {
        if self.bytes >= 2 * BATCH_BYTES {
            self.send(Offsets::new(), Offsets::new(), true).await?;
        }
        self.is_inside = true;
        self.packets.push(envelope, &packet.bytes);
        self.bytes += packet.bytes.len() + 1;
        self.pace.iter_mut().for_each(|pace| pace.give(packet.rows));
        Ok(())
    }

    /// A barrier may follow what was added.
    pub fn end_transaction(&mut self) {
        self.is_inside = false;
    }

    /// Whether part of a transaction was added.
    pub fn is_inside(&self) -> bool {
        self.is_inside
    }

    /// When the buffer must be flushed; `None` if it is empty.
    pub fn deadline(&self) -> Option<clock::Instant> {
        (self.bytes > 0).then(|| self.sent_at + LINGER)
    }

    /// Whether the buffer should be flushed before more is added.
    pub fn is_due(&self) -> bool {
        self.is_open || self.bytes >= BATCH_BYTES || self.bytes > 0 && self.pace.is_some()
    }

    /// Flushes the buffer with its offsets and the stats for the catalog, then waits for the rate
    /// limit.
    pub async fn close(&mut self, offsets: Offsets, ends: Offsets) -> Result<()> {
        let had_rows = self.bytes > 0;
        self.send(offsets, ends, false).await?;
        if let Some(pace) = self.pace.as_mut().filter(|_| had_rows) {
            pace.due(1).await;
        }
        Ok(())
    }

    async fn send(&mut self, offsets: Offsets, ends: Offsets, is_open: bool) -> Result<()> {
        let batch = SourceBatch {
            ends,
            outage: self.outage.clone(),
            is_open,
            ..SourceBatch::new(self.packets.finish()?, Vec::new(), offsets)
        };
        (self.bytes, self.is_open) = (0, is_open);
        self.batches
            .send(Ok(batch))
            .await
            .map_err(|_| Error::cancelled("the source's shard has ended"))?;
        self.sent_at = clock::now();
        Ok(())
    }

    /// Fails the source's job: a transaction was partly sent and cannot be completed.
    pub async fn fail(&mut self, error: Error) {
        // The shard may be gone.
        let _ = self.batches.send(Err(error)).await;
    }
}

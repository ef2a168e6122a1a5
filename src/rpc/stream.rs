//! Streams inside a connection: each direction has a window of bytes; the sender waits for credit,
//! the receiver gives it back as it consumes. So a slow receiver stops its sender and nobody else,
//! and what is buffered is bounded by the window.

use crate::frame::{FrameKind, RpcFrame, protocol_error};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use eddyline_env::clock;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};

/// Bytes in flight in one direction of a stream.
pub const WINDOW_BYTES: usize = 8 << 20;
/// Longest message of a stream: it must fit into the window.
pub const MAX_MESSAGE_BYTES: usize = WINDOW_BYTES / 2;
/// Credit is returned in batches of at least this, so that a small message wakes its sender for no
/// answer. What is withheld still leaves room for the longest message.
const CREDIT_BATCH_BYTES: usize = WINDOW_BYTES / 64;

/// Flow-control state that a stream shares with its connection.
pub(crate) struct FlowControl {
    /// Bytes that we may send.
    pub credit: Semaphore,
    unreturned: Mutex<UnreturnedCredit>,
}

#[derive(Default)]
struct UnreturnedCredit {
    received: usize,
    /// The part of that which the receiver has read.
    consumed: usize,
}

impl FlowControl {
    pub fn new() -> Arc<Self> {
        Arc::new(FlowControl { credit: Semaphore::new(WINDOW_BYTES), unreturned: Mutex::default() })
    }

    /// Accounts for received bytes. Returns `false` if the peer exceeded its window.
    pub fn accept(&self, bytes: usize) -> bool {
        let mut unreturned = self.unreturned.lock();
        unreturned.received += bytes;
        unreturned.received <= WINDOW_BYTES
    }

    /// Accounts for bytes that were read. Returns the credit to send, if a batch is full.
    pub fn consume(&self, bytes: usize) -> Option<usize> {
        let mut unreturned = self.unreturned.lock();
        unreturned.consumed += bytes;
        if unreturned.consumed < CREDIT_BATCH_BYTES {
            return None;
        }
        let credit = std::mem::take(&mut unreturned.consumed);
        unreturned.received -= credit;
        Some(credit)
    }

    /// Adds returned credit. Returns `false` if that exceeds the window.
    pub fn refund(&self, bytes: usize) -> bool {
        if self.credit.available_permits() + bytes > WINDOW_BYTES {
            return false;
        }
        self.credit.add_permits(bytes);
        true
    }
}

/// One end of a stream. Dropping it ends our direction.
pub struct RpcStream {
    pub(crate) id: u64,
    pub(crate) shared: Arc<FlowControl>,
    pub(crate) out: mpsc::Sender<RpcFrame>,
    /// Bounded by the flow-control window.
    pub(crate) inbox: mpsc::UnboundedReceiver<Result<Bytes>>,
    pub(crate) closed: bool,
}

/// The sending direction of a stream.
pub struct SendHalf<'s> {
    id: u64,
    shared: &'s FlowControl,
    out: &'s mpsc::Sender<RpcFrame>,
}

/// The receiving direction of a stream.
pub struct ReceiveHalf<'s> {
    id: u64,
    shared: &'s FlowControl,
    out: &'s mpsc::Sender<RpcFrame>,
    inbox: &'s mut mpsc::UnboundedReceiver<Result<Bytes>>,
}

impl SendHalf<'_> {
    /// Sends a message of at most [`MAX_MESSAGE_BYTES`]; waits for credit, at most `wait`.
    pub async fn send(&self, message: Bytes, wait: Duration) -> Result<()> {
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(Error::internal(format!(
                "stream message of {} bytes is too large",
                message.len()
            )));
        }
        let work = async {
            let permit = self
                .shared
                .credit
                .acquire_many(message.len() as u32)
                .await
                .map_err(|_| connection_lost())?;
            permit.forget();
            self.out
                .send(RpcFrame::new(FrameKind::Data, self.id, message))
                .await
                .map_err(|_| connection_lost())
        };
        clock::timeout(wait, work)
            .await
            .unwrap_or_else(|| Err(Error::unavailable("timed out sending to a stream")))
    }
}

impl SendHalf<'_> {
    /// Sends a message of any length in fragments, each with a leading continuation flag. Read by
    /// [`ReceiveHalf::next_long`].
    pub async fn send_long(&self, pieces: &[&[u8]], wait: Duration) -> Result<()> {
        let length: usize = pieces.iter().map(|p| p.len()).sum();
        let mut whole = BytesMut::with_capacity(1 + length);
        whole.put_u8(0);
        pieces.iter().for_each(|piece| whole.put_slice(piece));
        if whole.len() <= MAX_MESSAGE_BYTES {
            return self.send(whole.freeze(), wait).await;
        }
        let mut parts = whole[1..].chunks(MAX_MESSAGE_BYTES - 1).peekable();
        while let Some(part) = parts.next() {
            let mut message = BytesMut::with_capacity(1 + part.len());
            message.put_u8(u8::from(parts.peek().is_some()));
            message.put_slice(part);
            self.send(message.freeze(), wait).await?;
        }
        Ok(())
    }
}

impl ReceiveHalf<'_> {
    /// The next message that [`SendHalf::send_long`] sent; `None` at the end of the stream.
    pub async fn next_long(&mut self) -> Result<Option<Bytes>> {
        let Some(mut bytes) = self.next().await? else { return Ok(None) };
        let cut = || protocol_error("half a message");
        let mut goes_on = bytes.try_get_u8().map_err(|_| cut())? == 1;
        if !goes_on {
            return Ok(Some(bytes));
        }
        let mut whole = BytesMut::from(bytes.as_ref());
        while goes_on {
            let mut part = self.next().await?.ok_or_else(cut)?;
            goes_on = part.try_get_u8().map_err(|_| cut())? == 1;
            whole.extend_from_slice(&part);
        }
        Ok(Some(whole.freeze()))
    }

    /// The next message; `None` at the end of the stream. Needs no timeout, because heartbeats
    /// detect a dead connection.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let Some(message) = self.inbox.recv().await.transpose()? else { return Ok(None) };
        if let Some(bytes) = self.shared.consume(message.len()) {
            let mut credit = RpcFrame::new(FrameKind::Credit, self.id, Bytes::new());
            credit.credit = bytes as u32;
            // The connection may be gone already; what was received still counts.
            let _ = self.out.send(credit).await;
        }
        Ok(Some(message))
    }
}

impl RpcStream {
    /// Borrows both directions for concurrent use.
    pub fn split(&mut self) -> (SendHalf<'_>, ReceiveHalf<'_>) {
        let (id, shared, out) = (self.id, &*self.shared, &self.out);
        (SendHalf { id, shared, out }, ReceiveHalf { id, shared, out, inbox: &mut self.inbox })
    }

    /// Whether the other side or the connection has ended it, so that nothing sent now is read.
    pub fn has_ended(&self) -> bool {
        self.shared.credit.is_closed()
    }

    /// Sends a message of at most [`MAX_MESSAGE_BYTES`]; waits for credit, at most `wait`.
    pub async fn send(&mut self, message: Bytes, wait: Duration) -> Result<()> {
        self.split().0.send(message, wait).await
    }

    /// The next message; `None` at the end of the stream. Waits at most `wait`.
    pub async fn receive(&mut self, wait: Duration) -> Result<Option<Bytes>> {
        clock::timeout(wait, self.split().1.next())
            .await
            .unwrap_or_else(|| Err(Error::unavailable("timed out reading from a stream")))
    }

    /// Closes the sending direction only.
    pub async fn close(&mut self) {
        if !self.closed {
            self.closed = true;
            let _ = self.out.send(RpcFrame::new(FrameKind::Close, self.id, Bytes::new())).await;
        }
    }
}

impl RpcStream {
    /// Ends both directions with an error.
    pub(crate) async fn fail(&mut self, error: &Error) {
        self.closed = true;
        let _ = self.out.send(RpcFrame::failure(self.id, error)).await;
    }
}

impl Drop for RpcStream {
    fn drop(&mut self) {
        if !self.closed {
            let frame = RpcFrame::failure(self.id, &Error::cancelled("the stream was dropped"));
            let _ = self.out.try_send(frame);
        }
    }
}

pub(crate) fn connection_lost() -> Error {
    Error::unavailable("the connection to a node was lost")
}

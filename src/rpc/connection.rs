//! One connection: a task that reads frames, a task that writes them, calls and streams in between.
//!
//! The reader blocks only on the socket, so credits and responses always get through. The writer
//! fails if the peer accepts no bytes for [`WRITE_TIMEOUT`]. Each side sends a frame at least every
//! [`HEARTBEAT_INTERVAL`], and closes the connection after the node timeout without a byte.

use crate::activity::SocketActivity;
use crate::frame::{FrameKind, MAX_FRAME_BYTES, RpcFrame, protocol_error};
use crate::handshake::LocalEndpoint;
use crate::handshake::{HANDSHAKE_TIMEOUT, Hello, exchange_hello};
use crate::stream::{FlowControl, RpcStream, connection_lost};
use bytes::Bytes;
use eddyline_env::{clock, spawn};
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::io::{InspectReader, InspectWriter};

/// Capacity of the send queue.
const SEND_QUEUE_FRAMES: usize = 256;
/// Limit on concurrent incoming calls; more are rejected.
pub const MAX_CALLS: usize = 4096;
/// A larger frame would close the connection for all its users.
const MAX_CALL_BYTES: usize = MAX_FRAME_BYTES - 4096;
/// Streams that the other side may have open.
pub const MAX_STREAMS: usize = 16_384;
/// The connection fails if a write blocks for this long.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });

/// An idle side sends a heartbeat at this interval.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// Serves incoming calls and streams.
///
/// # Contract
/// Calls and streams run concurrently and in any order. Handlers have no timeout; the caller has a
/// deadline.
pub trait RpcHandler: Send + Sync + 'static {
    /// Called after the handshake; an error ends the connection.
    fn admit(&self, _other: &Hello) -> Result<()> {
        Ok(())
    }

    /// Answers a call.
    fn call(&self, method: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>>;

    /// Serves a stream until it returns; an error is sent to the other side.
    fn stream<'a>(
        &'a self,
        method: u32,
        _opening: Bytes,
        _stream: &'a mut RpcStream,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Err(Error::internal(format!("no stream {method} is served here"))) })
    }
}

/// A live connection. Cheap to clone; it ends when the socket breaks or by
/// [`RpcConnection::close`].
#[derive(Clone)]
pub struct RpcConnection {
    inner: Arc<ConnectionInner>,
}

struct ConnectionInner {
    other: Hello,
    out: mpsc::Sender<RpcFrame>,
    table: Mutex<MultiplexTable>,
    calls: Arc<Semaphore>,
    handler: Arc<dyn RpcHandler>,
    /// Why it ended.
    end: watch::Sender<Option<Error>>,
    accepts: u64,
    /// The longest silence of the peer.
    timeout: Duration,
}

#[derive(Default)]
struct MultiplexTable {
    next: u64,
    calls: BTreeMap<u64, oneshot::Sender<Result<Bytes>>>,
    streams: BTreeMap<u64, StreamEntry>,
    over: bool,
}

struct StreamEntry {
    shared: Arc<FlowControl>,
    inbox: Option<mpsc::UnboundedSender<Result<Bytes>>>,
}

impl RpcConnection {
    /// Performs the handshake and starts the reader and writer tasks. `connected`: this side opened
    /// the socket.
    pub async fn start<T>(
        socket: T,
        own: &LocalEndpoint,
        connected: bool,
        handler: Arc<dyn RpcHandler>,
    ) -> Result<Self>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (reads, writes) = (SocketActivity::new(), SocketActivity::new());
        let socket =
            InspectReader::new(InspectWriter::new(socket, writes.recorder()), reads.recorder());
        let (framed, other) = exchange_hello(socket, &own.hello, HANDSHAKE_TIMEOUT).await?;
        handler.admit(&other)?;
        let is_own_node = other.node != 0 && other.node == own.hello.node;
        let timeout = if is_own_node { Duration::MAX } else { own.transport.node_timeout };
        let (sink, source) = framed.split();
        let (out, queue) = mpsc::channel(SEND_QUEUE_FRAMES);
        let table =
            MultiplexTable { next: if connected { 1 } else { 2 }, ..MultiplexTable::default() };
        let inner = Arc::new(ConnectionInner {
            other,
            out,
            table: Mutex::new(table),
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            handler,
            end: watch::channel(None).0,
            accepts: if connected { 0 } else { 1 },
            timeout,
        });
        let this = RpcConnection { inner };
        spawn::task("rpc-writer", this.clone().write_loop(sink, queue, writes));
        spawn::task("rpc-reader", this.clone().read_loop(source, reads));
        Ok(this)
    }

    /// The peer's handshake message.
    pub fn other(&self) -> &Hello {
        &self.inner.other
    }

    /// Why it ended, if it did.
    pub fn ended(&self) -> Option<Error> {
        self.inner.end.borrow().clone()
    }

    /// Waits for its end.
    pub async fn wait_ended(&self) -> Error {
        let mut end = self.inner.end.subscribe();
        // Lives as long as we do: the sender is in `inner`.
        match end.wait_for(Option::is_some).await {
            Ok(error) => error.clone().unwrap_or_else(connection_lost),
            Err(_) => connection_lost(),
        }
    }

    /// Sends a request and waits at most `wait` for the response. After an `Unavailable` error the
    /// request may still have been executed.
    pub async fn call(&self, method: u32, payload: Bytes, wait: Duration) -> Result<Bytes> {
        if payload.len() > MAX_CALL_BYTES {
            return Err(Error::internal(format!(
                "RPC request of {} bytes is too large",
                payload.len()
            )));
        }
        let (sender, answer) = oneshot::channel();
        let id = self.register(|table, id| {
            table.calls.insert(id, sender);
        })?;
        let mut frame = RpcFrame::new(FrameKind::Call, id, payload);
        frame.method = method;
        let work = async {
            self.inner.out.send(frame).await.map_err(|_| connection_lost())?;
            answer.await.map_err(|_| connection_lost())?
        };
        let result = clock::timeout(wait, work).await;
        self.inner.table.lock().calls.remove(&id);
        result.unwrap_or_else(|| {
            Err(Error::unavailable(format!(
                "node {} did not answer within {} ms",
                self.inner.other.node,
                wait.as_millis()
            )))
        })
    }

    /// Opens a stream.
    pub async fn open(&self, method: u32, opening: Bytes, wait: Duration) -> Result<RpcStream> {
        let shared = FlowControl::new();
        let (sender, inbox) = mpsc::unbounded_channel();
        let entry = StreamEntry { shared: shared.clone(), inbox: Some(sender) };
        let id = self.register(|table, id| {
            table.streams.insert(id, entry);
        })?;
        let mut frame = RpcFrame::new(FrameKind::Open, id, opening);
        frame.method = method;
        let sent = clock::timeout(wait, self.inner.out.send(frame)).await;
        sent.ok_or_else(|| Error::unavailable("timed out opening a stream to a node"))?
            .map_err(|_| connection_lost())?;
        Ok(RpcStream { id, shared, out: self.inner.out.clone(), inbox, closed: false })
    }

    /// Closes the connection and fails all pending calls and streams.
    pub fn close(&self) {
        self.finish(connection_lost());
    }

    fn register(&self, enter: impl FnOnce(&mut MultiplexTable, u64)) -> Result<u64> {
        let mut table = self.inner.table.lock();
        if table.over {
            return Err(self.ended().unwrap_or_else(connection_lost));
        }
        let id = table.next;
        table.next += 2;
        enter(&mut table, id);
        Ok(id)
    }

    fn finish(&self, error: Error) {
        let mut table = self.inner.table.lock();
        if table.over {
            return;
        }
        table.over = true;
        // Set first: a failed caller asks `ended` whether its outcome is unknown.
        self.inner.end.send_replace(Some(error.clone()));
        for (_, call) in std::mem::take(&mut table.calls) {
            let _ = call.send(Err(error.clone()));
        }
        for (_, entry) in std::mem::take(&mut table.streams) {
            entry.shared.credit.close();
            if let Some(inbox) = entry.inbox {
                let _ = inbox.send(Err(error.clone()));
            }
        }
    }

    async fn write_loop<T>(
        self,
        mut sink: SplitSink<Framed<T, LengthDelimitedCodec>, Bytes>,
        mut queue: mpsc::Receiver<RpcFrame>,
        writes: SocketActivity,
    ) where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut end = self.inner.end.subscribe();
        let write_timeout = WRITE_TIMEOUT.max(self.inner.timeout);
        loop {
            let frame = tokio::select! {
                frame = queue.recv() => frame,
                () = clock::sleep(HEARTBEAT_INTERVAL) => Some(RpcFrame::new(FrameKind::Heartbeat, 0, Bytes::new())),
                _ = end.wait_for(Option::is_some) => None,
            };
            let Some(frame) = frame else { break };
            let write = async {
                sink.feed(Bytes::from(frame.encode_to_vec())).await?;
                // Whatever waits goes into the same write.
                while let Ok(frame) = queue.try_recv() {
                    sink.feed(Bytes::from(frame.encode_to_vec())).await?;
                }
                sink.flush().await
            };
            match writes.idle_timeout(write_timeout, write).await {
                Some(Ok(())) => {}
                Some(Err(e)) => {
                    self.finish(Error::unavailable(format!(
                        "the connection to node {} broke: {e}",
                        self.inner.other.node
                    )));
                    break;
                }
                None => {
                    self.finish(Error::unavailable(format!(
                        "node {} takes no bytes",
                        self.inner.other.node
                    )));
                    break;
                }
            }
        }
        let _ = clock::timeout(Duration::from_secs(1), sink.close()).await;
    }

    async fn read_loop<T>(
        self,
        mut source: SplitStream<Framed<T, LengthDelimitedCodec>>,
        reads: SocketActivity,
    ) where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut end = self.inner.end.subscribe();
        loop {
            let next = tokio::select! {
                next = reads.idle_timeout(self.inner.timeout, source.next()) => next,
                _ = end.wait_for(Option::is_some) => return,
            };
            let Some(next) = next else {
                tracing::warn!(
                    node = self.inner.other.node,
                    "heartbeat timed out; closing the connection"
                );
                return self.finish(Error::unavailable(format!(
                    "node {} is silent",
                    self.inner.other.node
                )));
            };
            let taken = match next {
                Some(Ok(bytes)) => {
                    RpcFrame::read(bytes.freeze()).and_then(|frame| self.take(frame))
                }
                Some(Err(e)) if e.kind() == ErrorKind::UnexpectedEof => {
                    Err(closed_by_peer(self.inner.other.node))
                }
                Some(Err(e)) => Err(Error::unavailable(format!(
                    "the connection to node {} broke: {e}",
                    self.inner.other.node
                ))),
                None => Err(closed_by_peer(self.inner.other.node)),
            };
            if let Err(error) = taken {
                return self.finish(error);
            }
        }
    }

    /// Deals with one frame without waiting; an error ends the connection.
    fn take(&self, frame: RpcFrame) -> Result<()> {
        let kind = FrameKind::try_from(frame.kind).unwrap_or(FrameKind::Unknown);
        match kind {
            FrameKind::Unknown => Err(protocol_error(format!("a frame of kind {}", frame.kind))),
            FrameKind::Heartbeat => Ok(()),
            FrameKind::Call => self.serve_call(frame),
            FrameKind::Response => {
                // A response that arrives after its call timed out is dropped.
                if let Some(call) = self.inner.table.lock().calls.remove(&frame.stream) {
                    let _ = call.send(Ok(frame.payload));
                }
                Ok(())
            }
            FrameKind::Failure => {
                let mut table = self.inner.table.lock();
                if let Some(call) = table.calls.remove(&frame.stream) {
                    let _ = call.send(Err(frame.to_error()));
                } else if let Some(entry) = table.streams.remove(&frame.stream) {
                    entry.shared.credit.close();
                    if let Some(inbox) = entry.inbox {
                        let _ = inbox.send(Err(frame.to_error()));
                    }
                }
                Ok(())
            }
            FrameKind::Open => self.serve_stream(frame),
            FrameKind::Data => {
                let table = self.inner.table.lock();
                let Some(entry) = table.streams.get(&frame.stream) else { return Ok(()) };
                if !entry.shared.accept(frame.payload.len()) {
                    return Err(protocol_error("more than a stream's window"));
                }
                match &entry.inbox {
                    Some(inbox) => {
                        let _ = inbox.send(Ok(frame.payload));
                        Ok(())
                    }
                    None => Err(protocol_error("data after the end of a stream")),
                }
            }
            FrameKind::Credit => {
                let table = self.inner.table.lock();
                let fits = table
                    .streams
                    .get(&frame.stream)
                    .is_none_or(|e| e.shared.refund(frame.credit as usize));
                if fits { Ok(()) } else { Err(protocol_error("more credit than it was given")) }
            }
            FrameKind::Close => {
                let mut table = self.inner.table.lock();
                if frame.stream % 2 == self.inner.accepts {
                    if let Some(entry) = table.streams.get_mut(&frame.stream) {
                        entry.inbox = None;
                    }
                } else if let Some(entry) = table.streams.remove(&frame.stream) {
                    // The handler has returned, so further messages would not be read.
                    entry.shared.credit.close();
                }
                Ok(())
            }
        }
    }

    fn check_number(&self, frame: &RpcFrame) -> Result<()> {
        if frame.stream % 2 == self.inner.accepts {
            Ok(())
        } else {
            Err(protocol_error("a stream number of the wrong side"))
        }
    }

    fn serve_call(&self, frame: RpcFrame) -> Result<()> {
        self.check_number(&frame)?;
        let id = frame.stream;
        let Ok(permit) = self.inner.calls.clone().try_acquire_owned() else {
            let busy = RpcFrame::failure(id, &Error::unavailable("the node is busy"));
            return self
                .inner
                .out
                .try_send(busy)
                .map_err(|_| Error::unavailable("a node is not reading its responses"));
        };
        let this = self.clone();
        spawn::task("rpc-call", async move {
            let answer = match this.inner.handler.call(frame.method, frame.payload).await {
                Ok(payload) if payload.len() > MAX_CALL_BYTES => RpcFrame::failure(
                    id,
                    &Error::internal(format!(
                        "RPC response of {} bytes is too large",
                        payload.len()
                    )),
                ),
                Ok(payload) => RpcFrame::new(FrameKind::Response, id, payload),
                Err(error) => RpcFrame::failure(id, &error),
            };
            let _ = this.inner.out.send(answer).await;
            drop(permit);
        });
        Ok(())
    }

    fn serve_stream(&self, frame: RpcFrame) -> Result<()> {
        self.check_number(&frame)?;
        let id = frame.stream;
        let shared = FlowControl::new();
        let (sender, inbox) = mpsc::unbounded_channel();
        {
            let mut table = self.inner.table.lock();
            if table.streams.len() >= MAX_STREAMS {
                let busy = RpcFrame::failure(
                    id,
                    &Error::unavailable("the node has too many open streams"),
                );
                return self
                    .inner
                    .out
                    .try_send(busy)
                    .map_err(|_| Error::unavailable("a node is not reading its responses"));
            }
            if table
                .streams
                .insert(id, StreamEntry { shared: shared.clone(), inbox: Some(sender) })
                .is_some()
            {
                return Err(protocol_error("a stream number twice"));
            }
        }
        let mut stream =
            RpcStream { id, shared, out: self.inner.out.clone(), inbox, closed: false };
        let this = self.clone();
        spawn::task("rpc-stream", async move {
            match this.inner.handler.stream(frame.method, frame.payload, &mut stream).await {
                Ok(()) => stream.close().await,
                Err(error) => stream.fail(&error).await,
            }
            this.inner.table.lock().streams.remove(&id);
        });
        Ok(())
    }
}

fn closed_by_peer(node: u64) -> Error {
    Error::unavailable(format!("node {node} hung up"))
}

//! Buffered message I/O of a connection, with its timeouts.

use crate::copy::CopyLineWriter;
use crate::copy_binary;
use crate::encode::{ColumnEncoder, WireFormat, plain};
use crate::message::{self, FrontendMessage, MalformedMessage, StartupPacket};
use crate::reply::ReplyBuffer;
use crate::socket::{self, SocketReader, SocketWriter};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::BytesMut;
use eddyline_env::clock;
use eddyline_ledger::MemoryKind;
use eddyline_session::{
    ClientMemoryAccount, CopyOptions, MemoryCharge, RowStream, SessionInbox, TimeLimit,
};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::{FutureExt, StreamExt};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::rustls::ServerConfig;

/// Buffered replies are flushed at this size.
const FLUSH_BYTES: usize = 64 << 10;
/// Message size limit before authentication, as in Postgres.
const MAX_AUTH_BYTES: usize = 64 << 10;
/// Messages up to this size are not charged to the memory account.
const UNCHARGED_BYTES: usize = 32 << 10;
/// Limit of pipelined input that is buffered while a statement runs.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// Time allowed for sending the final error.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that reads nothing for this long is disconnected: it keeps a query running and pins old
/// rows in the store.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 300 });

/// Why a connection ends.
pub(crate) enum Disconnect {
    /// The client disconnected or the network failed; no error is sent.
    Closed,
    /// The error is sent with severity FATAL.
    Fatal(Error),
}

impl From<io::Error> for Disconnect {
    fn from(_: io::Error) -> Self {
        Disconnect::Closed
    }
}

struct ReceiveBuffer {
    half: SocketReader,
    buffer: BytesMut,
    /// Memory charge for large messages; `None` before authentication.
    held: Option<MemoryCharge>,
}

impl ReceiveBuffer {
    /// Waits for more bytes.
    async fn fill(&mut self) -> Result<(), Disconnect> {
        if self.half.read_buf(&mut self.buffer).await? == 0 {
            return Err(Disconnect::Closed);
        }
        Ok(())
    }

    /// Releases the memory of the previous message.
    fn next_message(&mut self) {
        // A large pipelined remainder stays in place and charged, to avoid copying it for each
        // message.
        let is_little = self.buffer.len() <= UNCHARGED_BYTES;
        if let Some(held) = self.held.as_mut().filter(|held| is_little && held.bytes() > 0) {
            // Otherwise the remainder would pin the large message's allocation.
            self.buffer = BytesMut::from(&self.buffer[..]);
            let _ = held.resize(0);
        }
    }

    /// Charges twice the received bytes: for the buffer and for its decoded form.
    async fn charge_memory(&mut self) -> Result<(), Disconnect> {
        let bytes = self.buffer.len();
        match &mut self.held {
            Some(held) if bytes > UNCHARGED_BYTES && 2 * bytes > held.bytes() => held
                .resize_or_wait((2 * bytes).next_power_of_two())
                .await
                .map_err(Disconnect::Fatal),
            None if bytes > MAX_AUTH_BYTES => {
                Err(Disconnect::Fatal(message::violation("invalid message length")))
            }
            _ => Ok(()),
        }
    }

    fn may_read_ahead(&mut self) -> bool {
        let bytes = self.buffer.len();
        bytes <= UNCHARGED_BYTES
            || self
                .held
                .as_mut()
                .is_some_and(|held| held.resize(held.bytes().max(2 * bytes)).is_ok())
    }

    /// Waits until the client disconnects, buffering pipelined input up to a limit.
    async fn wait_disconnected(&mut self) {
        while self.buffer.len() < READ_AHEAD_BYTES && self.may_read_ahead() {
            if self.fill().await.is_err() {
                return;
            }
        }
        // No deadline: the statement that runs beside this ends the wait.
        std::future::pending::<()>().await;
    }
}

/// A connection's socket with its input and output buffers.
pub(crate) struct WireStream {
    input: ReceiveBuffer,
    output: SocketWriter,
    pub replies: ReplyBuffer,
    shutdown: watch::Receiver<bool>,
    /// Notifications and termination requests for the session.
    pub inbox: Arc<SessionInbox>,
    /// Between transactions, where a client is sent notifications.
    pub is_idle: bool,
}

impl WireStream {
    pub fn new(stream: TcpStream, shutdown: watch::Receiver<bool>) -> Self {
        let (half, output) = stream.into_split();
        let input = ReceiveBuffer {
            half: SocketReader::Plain(half),
            buffer: BytesMut::with_capacity(8 << 10),
            held: None,
        };
        WireStream {
            input,
            output: SocketWriter::Plain(output),
            replies: ReplyBuffer::default(),
            shutdown,
            inbox: Arc::default(),
            is_idle: false,
        }
    }

    /// After authentication: charges further input to `account`.
    pub fn admit(&mut self, account: &ClientMemoryAccount) {
        self.input.held = Some(account.charge(MemoryKind::Request));
    }

    /// Whether the first byte of the connection is this one.
    pub async fn begins_with(&mut self, first: u8) -> Result<bool, Disconnect> {
        let mut seen = [0];
        match &mut self.input.half {
            SocketReader::Plain(half) => Ok(half.peek(&mut seen).await? == 1 && seen[0] == first),
            SocketReader::Tls(_) | SocketReader::None => Ok(false),
        }
    }

    /// Upgrades the connection to TLS.
    pub async fn secure(&mut self, config: Arc<ServerConfig>) -> Result<(), Disconnect> {
        if !self.input.buffer.is_empty() {
            // A man in the middle may have injected these bytes.
            return Err(Disconnect::Fatal(message::violation(
                "received unencrypted data after SSL request",
            )));
        }
        socket::secure(&mut self.input.half, &mut self.output, config).await.map_err(|error| {
            tracing::info!(%error, "closing Postgres connection: TLS handshake failed");
            Disconnect::Closed
        })
    }

    /// Writes the buffered replies.
    pub async fn flush(&mut self) -> Result<(), Disconnect> {
        let mut sent = 0;
        while sent < self.replies.len() {
            sent += tokio::select! {
                biased;
                written = clock::timeout(WRITE_STALL_TIMEOUT, self.output.write(&self.replies.bytes()[sent..])) => match written {
                    Some(Ok(0) | Err(_)) => return Err(Disconnect::Closed),
                    Some(Ok(written)) => written,
                    None => {
                        tracing::info!("closing connection: client has not read results for {WRITE_STALL_TIMEOUT:?}");
                        return Err(Disconnect::Closed);
                    }
                },
                () = stopped(&mut self.shutdown) => return Err(Disconnect::Closed),
            };
        }
        self.replies.clear();
        // TLS may hold the last bytes back.
        if matches!(self.output, SocketWriter::Tls(_))
            && !matches!(
                clock::timeout(WRITE_STALL_TIMEOUT, self.output.flush()).await,
                Some(Ok(()))
            )
        {
            return Err(Disconnect::Closed);
        }
        Ok(())
    }

    /// Sends a FATAL error, with a short timeout.
    pub async fn send_fatal(&mut self, error: &Error) {
        self.replies.error("FATAL", error);
        let _ = clock::timeout(CLOSE_TIMEOUT, self.output.write_all(self.replies.bytes())).await;
        self.close().await;
    }

    /// Shuts down cleanly: TLS clients treat a missing close_notify as an error.
    pub async fn close(&mut self) {
        let _ = clock::timeout(CLOSE_TIMEOUT, self.output.shutdown()).await;
    }

    /// Whether the next message has arrived, and is a Sync.
    pub fn is_before_sync(&self) -> bool {
        self.input.buffer.first() == Some(&b'S')
    }

    /// Passes notifications on, or ends a connection that was terminated.
    pub fn read_inbox(&mut self) -> Result<(), Disconnect> {
        for notification in self.inbox.take(self.is_idle).map_err(Disconnect::Fatal)? {
            self.replies.notification(
                notification.sender,
                &notification.channel,
                &notification.payload,
            );
        }
        Ok(())
    }

    /// Flushes once `FLUSH_BYTES` are buffered.
    pub async fn flush_if_full(&mut self) -> Result<(), Disconnect> {
        if self.replies.len() >= FLUSH_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Runs a statement's future, and drops it if the client disconnects.
    pub async fn watch<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Disconnect> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = self.input.wait_disconnected() => Err(Disconnect::Closed),
        }
    }

    /// Reads the start-up packet.
    pub async fn startup(&mut self) -> Result<StartupPacket, Disconnect> {
        loop {
            match message::take_startup(&mut self.input.buffer).map_err(Disconnect::Fatal)? {
                Some(packet) => return Ok(packet),
                None => self.input.fill().await?,
            }
        }
    }

    /// Reads the next message. `limit` is the idle timeout; shutdown also ends the wait.
    pub async fn next(
        &mut self,
        limit: Option<TimeLimit>,
    ) -> Result<Result<FrontendMessage, (u8, Error)>, Disconnect> {
        let mut passed = std::pin::pin!(limit_passed(limit));
        self.input.next_message();
        loop {
            match message::take(&mut self.input.buffer, self.replies.text_settings.encoding) {
                Ok(Some(message)) => return Ok(Ok(message)),
                Err(MalformedMessage::Frame(e)) => return Err(Disconnect::Fatal(e)),
                Err(MalformedMessage::Body(kind, e)) => return Ok(Err((kind, e))),
                Ok(None) => {}
            }
            self.read_inbox()?;
            self.flush().await?;
            tokio::select! {
                filled = self.input.fill() => filled?,
                () = self.inbox.arrival() => {}
                () = stopped(&mut self.shutdown) => return Err(Disconnect::Fatal(shutting_down())),
                error = &mut passed => return Err(Disconnect::Fatal(error)),
            }
            self.input.charge_memory().await?;
        }
    }

    /// Sends rows of a stream until it ends or `limit` rows were sent; `rest` keeps what is left of
    /// a batch. `true`: the stream has ended.
    pub async fn send_rows(
        &mut self,
        rows: &mut PortalRows,
        limit: Option<u64>,
        format: impl Fn(usize) -> WireFormat,
    ) -> Result<Result<bool>, Disconnect> {
        let mut left = limit.unwrap_or(u64::MAX);
        loop {
            // A change feed signals with an empty batch that it has caught up.
            let is_pause = rows.rest.as_ref().is_some_and(|batch| batch.num_rows() == 0);
            if let Some(batch) = rows.rest.take() {
                let count = left.min(batch.num_rows() as u64) as usize;
                match self.send_batch(&batch.slice(0, count), &format).await? {
                    Ok(()) => {}
                    Err(e) => return Ok(Err(e)),
                }
                rows.sent += count as u64;
                left -= count as u64;
                if count < batch.num_rows() {
                    rows.rest = Some(batch.slice(count, batch.num_rows() - count));
                    return Ok(Ok(false));
                }
            }
            if left == 0 && limit.is_some() {
                return Ok(Ok(false));
            }
            // Take what is ready without looking at the socket: a small result needs no system call
            // for it.
            let next = match rows.stream.next().now_or_never() {
                Some(next) => next,
                None => {
                    if is_pause {
                        self.flush().await?;
                    }
                    self.watch(rows.stream.next()).await?
                }
            };
            match next {
                Some(Ok(batch)) => rows.rest = Some(batch),
                Some(Err(e)) => return Ok(Err(e)),
                None => return Ok(Ok(true)),
            }
        }
    }

    /// Sends the rows of a COPY TO STDOUT.
    pub async fn copy_out(
        &mut self,
        options: &CopyOptions,
        schema: &SchemaRef,
        rows: &mut PortalRows,
    ) -> Result<Result<()>, Disconnect> {
        let mut writer = match CopyLineWriter::new(options, schema) {
            Ok(writer) => writer,
            Err(e) => return Ok(Err(e)),
        };
        let (text_settings, encoding) = (
            self.replies.text_settings,
            options.encoding.unwrap_or(self.replies.text_settings.encoding),
        );
        self.replies.copy_response(b'H', schema.fields().len(), options.binary);
        // The signature comes with the first row, as clients expect it.
        let mut signed = !options.binary;
        let mut sign = |out: &mut Vec<u8>| {
            if !std::mem::replace(&mut signed, true) {
                copy_binary::write_header(out);
            }
            out.len()
        };
        let header = |out: &mut Vec<u8>| {
            let start = out.len();
            writer.header(schema, out);
            encoding.encode_from(out, start)
        };
        if let Some(Err(e)) = options.header.then(|| self.replies.copy_data(header)) {
            return Ok(Err(e));
        }
        while let Some(batch) = self.watch(rows.stream.next()).await? {
            let arrays = match batch
                .and_then(|b| b.columns().iter().map(plain).collect::<Result<Vec<_>>>())
            {
                Ok(arrays) => arrays,
                Err(e) => return Ok(Err(e)),
            };
            let columns: Vec<TextColumn<'_>> = arrays
                .iter()
                .map(|a| TextColumn::new(a.as_ref()).styled(text_settings.style))
                .collect();
            let sent =
                copy_binary::columns(&arrays, text_settings).into_iter().zip(schema.fields());
            let sent = Vec::from_iter(sent.map(|(column, field)| column.of_field(field)));
            let count = arrays.first().map_or(0, |a| a.len());
            for row in 0..count {
                let written = self.replies.copy_data(|out| {
                    let start = sign(out);
                    if options.binary {
                        return copy_binary::write_row(&sent, row, out);
                    }
                    writer.row(&arrays, &columns, row, out);
                    encoding.encode_from(out, start)
                });
                if let Err(e) = written {
                    return Ok(Err(e));
                }
                self.flush_if_full().await?;
            }
            rows.sent += count as u64;
            if count == 0 {
                self.flush().await?;
            }
        }
        let trailer = |out: &mut Vec<u8>| {
            sign(out);
            copy_binary::write_trailer(out);
            Ok(())
        };
        Ok(if options.binary { self.replies.copy_data(trailer) } else { Ok(()) }
            .map(|()| self.replies.bare(b'c')))
    }

    async fn send_batch(
        &mut self,
        batch: &RecordBatch,
        format: impl Fn(usize) -> WireFormat,
    ) -> Result<Result<()>, Disconnect> {
        let arrays = match batch.columns().iter().map(plain).collect::<Result<Vec<_>>>() {
            Ok(arrays) => arrays,
            Err(e) => return Ok(Err(e)),
        };
        let columns: Vec<ColumnEncoder<'_>> = arrays
            .iter()
            .enumerate()
            .map(|(i, a)| {
                ColumnEncoder::new(a.as_ref(), format(i), self.replies.text_settings)
                    .of_field(batch.schema_ref().field(i))
            })
            .collect();
        for row in 0..batch.num_rows() {
            if let Err(e) = self.replies.data_row(&columns, row) {
                return Ok(Err(e));
            }
            self.flush_if_full().await?;
        }
        Ok(Ok(()))
    }
}

/// Resolves with the limit's error when its time is over.
async fn limit_passed(limit: Option<TimeLimit>) -> Error {
    match limit {
        Some(limit) => {
            clock::sleep(limit.time).await;
            limit.error
        }
        None => std::future::pending().await,
    }
}

/// The rows of a statement and how many were sent.
pub(crate) struct PortalRows {
    pub stream: RowStream,
    pub rest: Option<RecordBatch>,
    pub sent: u64,
}

impl PortalRows {
    pub fn new(stream: RowStream) -> Self {
        PortalRows { stream, rest: None, sent: 0 }
    }
}

fn shutting_down() -> Error {
    Error::new(
        ErrorKind::Unavailable,
        SqlState::ADMIN_SHUTDOWN,
        "terminating connection due to administrator command",
    )
}

/// Waits for the shutdown of the server.
async fn stopped(shutdown: &mut watch::Receiver<bool>) {
    // An error means that the server was dropped, which counts as shutdown.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

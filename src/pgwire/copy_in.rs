//! COPY FROM STDIN: decodes the data as it arrives, wherever its messages end.

use crate::copy::{self, TextPosition};
use crate::copy_binary::{self, BinaryPosition};
use crate::encode::TextSettings;
use crate::message::{self, FrontendMessage};
use crate::wire::{Disconnect, WireStream};
use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use eddyline_session::{CopyOptions, MemoryCharge};
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::date_style::DateOrder;
use eddyline_types::{Error, Result, SqlState};
use std::convert::Infallible;
use tokio::sync::mpsc;

/// Data that is decoded at a time, which takes about a millisecond.
const BATCH_BYTES: usize = 256 << 10;
const MAX_RECORD_BYTES: usize = 512 << 20;

pub(crate) struct CopyDecoder<'a> {
    format: &'a CopyOptions,
    encoding: ClientEncoding,
    date_order: DateOrder,
    /// Name and type of what is sent.
    columns: &'a [(String, DataType)],
    /// Begins with a record.
    pub pending: Vec<u8>,
    text: TextPosition,
    binary: BinaryPosition,
}

impl<'a> CopyDecoder<'a> {
    pub fn new(
        format: &'a CopyOptions,
        client: TextSettings,
        columns: &'a [(String, DataType)],
    ) -> Self {
        let encoding = format.encoding.filter(|_| !format.binary).unwrap_or(client.encoding);
        CopyDecoder {
            format,
            encoding,
            columns,
            date_order: client.style.dates.order,
            pending: Vec::new(),
            text: TextPosition::default(),
            binary: BinaryPosition::default(),
        }
    }

    /// Takes the complete records from the pending data.
    pub fn decode(&mut self, is_last: bool) -> Result<RecordBatch> {
        let (rows, taken) = if self.format.binary {
            copy_binary::read(
                self.columns,
                self.encoding,
                &self.pending,
                &mut self.binary,
                is_last,
            )?
        } else {
            self.date_order.scope(|| {
                copy::read(
                    self.format,
                    self.encoding,
                    self.columns,
                    &self.pending,
                    &mut self.text,
                    is_last,
                )
            })?
        };
        self.pending.drain(..taken);
        if self.pending.len() > MAX_RECORD_BYTES {
            return Err(long_record(Error::user(
                SqlState::LIMIT_EXCEEDED,
                format!("a row of COPY exceeds {} MiB", MAX_RECORD_BYTES >> 20),
            )));
        }
        Ok(rows)
    }
}

fn long_record(error: Error) -> Error {
    error.with_hint(
        "A row does not end. Check the data for a missing quote, and the options for the right \
         format.",
    )
}

/// Sends the rows or an error to the session, and then waits for the client to disconnect.
pub(crate) async fn receive(
    wire: &mut WireStream,
    mut decoder: CopyDecoder<'_>,
    mut held: MemoryCharge,
    rows: mpsc::Sender<Result<RecordBatch>>,
) -> Result<Infallible, Disconnect> {
    let mut due = BATCH_BYTES;
    let last = 'data: loop {
        let bytes = match wire.next(None).await? {
            Ok(FrontendMessage::CopyData(bytes)) => bytes,
            Ok(FrontendMessage::CopyDone) => break decoder.decode(true),
            Ok(FrontendMessage::CopyFail(reason)) => {
                break Err(Error::cancelled(format!("COPY from stdin failed: {reason}")));
            }
            // Ignored as in Postgres: clients send them unaware that a COPY has begun.
            Ok(FrontendMessage::Flush | FrontendMessage::Sync) => continue,
            Ok(FrontendMessage::Terminate) => return Err(Disconnect::Closed),
            Ok(_) => {
                break Err(message::violation("unexpected message type during COPY from stdin"));
            }
            Err((_, error)) => break Err(error),
        };
        for piece in bytes.chunks(BATCH_BYTES) {
            decoder.pending.extend_from_slice(piece);
            if let Err(error) =
                held.resize_or_wait(2 * (decoder.pending.len() / BATCH_BYTES * BATCH_BYTES)).await
            {
                break 'data Err(if due > BATCH_BYTES { long_record(error) } else { error });
            }
            if decoder.pending.len() < due {
                continue;
            }
            let batch = if due > BATCH_BYTES {
                eddyline_env::spawn::heavy(false, || decoder.decode(false))
            } else {
                decoder.decode(false)
            };
            // A long record is read from its start each time.
            due = BATCH_BYTES.max(2 * decoder.pending.len());
            if batch.is_err() {
                break 'data batch;
            }
            // The session stops listening only with an error of its own.
            rows.send(batch).await.ok();
            tokio::task::yield_now().await;
        }
    };
    rows.send(last).await.ok();
    drop((rows, decoder, held));
    wire.watch(std::future::pending()).await
}

/// Decodes data whole, and checks that it gives the same when it is cut at any byte.
#[cfg(test)]
pub(crate) fn read_all(
    format: &CopyOptions,
    columns: &[(String, DataType)],
    data: &[u8],
) -> Result<RecordBatch> {
    let cut_at = |at: usize| -> Result<RecordBatch> {
        let mut decoder = CopyDecoder::new(format, TextSettings::default(), columns);
        decoder.pending.extend_from_slice(&data[..at]);
        let first = decoder.decode(false)?;
        decoder.pending.extend_from_slice(&data[at..]);
        Ok(arrow::compute::concat_batches(first.schema_ref(), [&first, &decoder.decode(true)?])?)
    };
    let shown =
        |at| cut_at(at).map_err(|error| format!("{} {:?}", error.message(), error.detail()));
    let whole = shown(0);
    (1..=data.len()).for_each(|at| {
        assert_eq!(shown(at), whole, "cut at {at} of {:?}", String::from_utf8_lossy(data))
    });
    cut_at(0)
}

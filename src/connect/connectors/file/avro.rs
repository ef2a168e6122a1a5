//! Reads one Avro container file, block by block. The offset is the byte of a block and the number
//! of a record in it.

use super::content::RANGE_BYTES;
use super::offset::FileOffset;
use super::open::FileOpener;
use super::spec::{FileReadMode, with_limit_hint};
use crate::messages::in_flight::InFlightRequest;
use crate::{Offsets, SourceBatch, error_at};
use bytes::{Buf, Bytes};
use eddyline_formats::RowBatchBuilder;
use eddyline_formats::avro::container::{AvroContainer, BLOCK_HEAD_BYTES};
use eddyline_formats::convert::record_error;
use eddyline_formats::transcode::too_large;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_types::{Error, ErrorCause, Result, SqlState};

/// A file being read.
pub(crate) struct AvroFile {
    opener: FileOpener,
    container: AvroContainer,
    columns: RowBatchBuilder,
    errors: Vec<ErrorRecord>,
    state: FileOffset,
    /// The file from `state.at` on, as far as it is fetched.
    buffer: Bytes,
    block: Option<AvroBlock>,
    /// The remaining decompression budget, in bytes.
    budget: u64,
    pending: InFlightRequest<Result<Option<Bytes>>>,
}

/// The block at `state.at`.
struct AvroBlock {
    /// The block's size in the file.
    size: u64,
    count: u64,
    /// The records that are not read yet.
    records: Bytes,
}

fn cut() -> Error {
    Error::user(SqlState::DATA_EXCEPTION, "the file ends inside an Avro block")
        .with_cause(ErrorCause::IncompleteFile)
}

impl AvroFile {
    /// The inner error means that the file is not an Avro container for these columns. `None` means
    /// that its header is incomplete.
    pub(super) async fn open(
        opener: &FileOpener,
        mut state: FileOffset,
        mut head: Bytes,
    ) -> Result<Result<Option<Self>>> {
        let columns = RowBatchBuilder::new(&opener.columns, &opener.defaults)
            .inferred(opener.spec.is_inferred)
            .in_utc(true);
        let container = loop {
            match AvroContainer::open(&head, columns.names()) {
                Ok(Some(container)) => break container,
                Ok(None)
                    if head.len() as u64 >= state.size.min(opener.spec.max_record_bytes as u64) =>
                {
                    return Ok(if opener.spec.mode == FileReadMode::Append {
                        Ok(None)
                    } else {
                        Err(cut())
                    });
                }
                Ok(None) => match opener.read(0..state.size.min(head.len() as u64 * 4)).await? {
                    Some(more) => head = more,
                    None => return Ok(Ok(None)),
                },
                Err(error) => return Ok(Err(error)),
            }
        };
        let mut errors = Vec::new();
        if opener.has_dates_as_text(&container.reader.schema().columns()) {
            errors.extend(opener.detect_date_order(&mut state).await?);
        }
        if state.at == 0 {
            let is_filled = |column: usize| {
                container.reader.fills(column)
                    || opener.columns.len() == 1 && !container.reader.has_records()
            };
            if !(0..opener.columns.len()).any(is_filled) {
                return Ok(Err(Error::user(
                    SqlState::DATA_EXCEPTION,
                    "the file has none of the columns",
                )));
            }
            errors.extend(opener.missing_columns(is_filled, &container.reader.field_names(), None));
            (state.at, state.line) = (container.header_bytes as u64, 1);
        }
        let (buffer, budget) = (
            head.slice((state.at as usize).min(head.len())..),
            opener.spec.decompression_limit(state.size),
        );
        Ok(Ok(Some(AvroFile {
            opener: opener.clone(),
            container,
            columns,
            errors,
            state,
            buffer,
            block: None,
            budget,
            pending: InFlightRequest::idle(),
        })))
    }

    /// The next rows, or `None` at the end. Cancel-safe: nothing is decoded before an await.
    pub(crate) async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        if self.state.done {
            return Ok(None);
        }
        let mut blocks = 0;
        while self.columns.rows() < max_rows.max(1)
            && self.errors.len() < MAX_RECORDS_PER_EPOCH
            && !self.state.done
            && blocks < 1000
        {
            let step = match (self.block.is_some(), self.missing()) {
                (true, _) => self.record(),
                (false, Ok(None)) if self.state.at >= self.state.size => {
                    self.state.done = true;
                    break;
                }
                (false, Ok(None)) => {
                    blocks += 1;
                    self.open_block()
                }
                (false, Ok(Some(_))) if self.columns.rows() > 0 => break,
                (false, Ok(Some(end))) => self.fetch(end).await?,
                (false, Err(error)) => Err(error),
            };
            match step {
                Ok(()) => {}
                Err(error)
                    if self.opener.spec.mode == FileReadMode::Append
                        && error.is_caused_by(ErrorCause::IncompleteFile) =>
                {
                    self.state.done = true
                }
                Err(error) => {
                    // A truncated file may still be being written; reading resumes when it grows.
                    self.state.done = true;
                    self.state.abandoned = !error.is_caused_by(ErrorCause::IncompleteFile);
                    self.errors.push(self.opener.record(&with_limit_hint(error)));
                }
            }
        }
        let offsets = Offsets::from([(self.opener.split(), self.state.to_text())]);
        Ok(Some(SourceBatch::new(
            self.columns.finish()?,
            std::mem::take(&mut self.errors),
            offsets,
        )))
    }

    /// The offset to fetch up to for the next block; `None` if the block is buffered or the file
    /// has ended.
    fn missing(&self) -> Result<Option<u64>> {
        let (left, known) =
            (self.state.size.saturating_sub(self.state.at), self.buffer.len() as u64);
        if left == 0 || self.block.is_some() {
            return Ok(None);
        }
        if known < left.min(BLOCK_HEAD_BYTES as u64) {
            return Ok(Some(self.state.at + left.min(RANGE_BYTES)));
        }
        match AvroContainer::block_bytes(&self.buffer) {
            Ok(size) if size <= known => Ok(None),
            Ok(size) if size <= left && size > self.budget => Err(too_large(self.budget)),
            Ok(size) if size <= left => Ok(Some(self.state.at + left.min(size.max(RANGE_BYTES)))),
            Err(error) if left >= BLOCK_HEAD_BYTES as u64 => Err(error),
            Ok(_) | Err(_) => Err(cut()),
        }
    }

    async fn fetch(&mut self, end: u64) -> Result<Result<()>> {
        let (opener, start) = (self.opener.clone(), self.state.at);
        self.pending.start("read a file", || async move { opener.read(start..end).await });
        let bytes =
            self.pending.wait().await??.ok_or_else(|| {
                Error::user(SqlState::IO_ERROR, "the file vanished while it was read")
            });
        Ok(bytes.map(|bytes| self.buffer = bytes))
    }

    fn open_block(&mut self) -> Result<()> {
        let size = AvroContainer::block_bytes(&self.buffer)?;
        let limit = self.opener.spec.decompression_limit(0).min(self.budget);
        let (count, records) = self.container.records(&self.buffer[..size as usize], limit)?;
        self.budget -= records.len() as u64;
        let mut records = Bytes::from(records);
        for _ in 1..self.state.line.min(count + 1) {
            records.advance(self.container.reader.length(&records)?);
        }
        self.block = Some(AvroBlock { size, count, records });
        Ok(())
    }

    /// Decodes the next record of the block, or leaves the block.
    fn record(&mut self) -> Result<()> {
        let Some(block) = &mut self.block else { return Ok(()) };
        if self.state.line > block.count {
            self.buffer.advance(block.size as usize);
            (self.state.at, self.state.line, self.block) = (self.state.at + block.size, 1, None);
            return Ok(());
        }
        let (reader, mut left) = (&self.container.reader, None);
        let order = self.opener.spec.date_order.or(self.state.date_order()).unwrap_or_default();
        let decoded =
            reader.record(&block.records).map_err(record_error).and_then(|record| match record {
                Some(record) => self
                    .columns
                    .append(|row| order.scope(|| record.fill(row)).map(|rest| left = Some(rest))),
                None => Ok(()),
            });
        // Without its length the later records cannot be found.
        let length = left
            .map_or_else(|| reader.length(&block.records), |left| Ok(block.records.len() - left))?;
        if let Err((error, column)) = decoded {
            let position = serde_json::json!({ "file": self.opener.split(), "byte": self.state.at, "row": self.state.line });
            self.errors.push(error_at(
                &position,
                "decode",
                &error,
                column,
                Some(&block.records[..length]),
            ));
        }
        block.records.advance(length);
        self.state.line += 1;
        Ok(())
    }
}

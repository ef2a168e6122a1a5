//! Streams a file's content, decompressed and transcoded to UTF-8.

use super::fetch::{FetchedRange, SourceStore, fetch};
use super::spec::FileSpec;
use crate::messages::encodings::FileEncoding;
use bytes::{Buf, Bytes};
use eddyline_formats::csv::CsvFormat;
use eddyline_formats::transcode::{Transcoder, truncated};
use eddyline_formats::workbook::{MAX_WORKBOOK_BYTES, is_workbook, sheet_as_csv};
use eddyline_types::{Error, Result, SqlState};

/// Bytes of one request, and of one piece.
pub(super) const RANGE_BYTES: u64 = 4 << 20;

/// A workbook, which has no text until all of it is fetched.
pub(super) struct WorkbookInput {
    bytes: Vec<u8>,
    sheet: Option<String>,
    format: CsvFormat,
}

impl WorkbookInput {
    pub(super) fn of(spec: &FileSpec, size: u64, head: &[u8]) -> Result<Option<Self>> {
        let FileEncoding::Csv(options) = &spec.encoding else { return Ok(None) };
        if !is_workbook(head) {
            return Ok(None);
        }
        if size > MAX_WORKBOOK_BYTES {
            let message = format!(
                "the workbook or ZIP archive is larger than {} MiB",
                MAX_WORKBOOK_BYTES >> 20
            );
            return Err(Error::user(SqlState::LIMIT_EXCEEDED, message).with_hint("Save it as CSV."));
        }
        Ok(Some(WorkbookInput {
            bytes: Vec::new(),
            sheet: spec.sheet.clone(),
            format: options.format.clone(),
        }))
    }
}

/// A file being fetched.
pub(super) struct FileContent {
    pub(super) store: SourceStore,
    pub(super) name: String,
    /// The bytes of the file that are still to be fetched.
    pub(super) unfetched: std::ops::Range<u64>,
    pub(super) transcoder: Option<Transcoder>,
    pub(super) workbook: Option<WorkbookInput>,
    /// Fetched, and not transcoded yet.
    pub(super) input: Bytes,
    /// Bytes of text to drop: compressed data can only be read from its start.
    pub(super) skip: u64,
    /// Compressed data may end early.
    pub(super) is_growing: bool,
}

impl FileContent {
    /// The next piece, or an empty one at the end. The inner error says why the rest of the file is
    /// unreadable.
    pub(super) async fn next(&mut self) -> Result<Result<Bytes>> {
        loop {
            if self.input.is_empty() && !self.unfetched.is_empty() {
                let range = self.unfetched.start
                    ..self.unfetched.end.min(self.unfetched.start + RANGE_BYTES);
                self.unfetched.start = range.end;
                self.input = match fetch(&self.store, &self.name, range).await? {
                    FetchedRange::Bytes(bytes) => bytes,
                    FetchedRange::Gone(why) => {
                        return Ok(Err(Error::user(SqlState::IO_ERROR, why)));
                    }
                };
            }
            let mut piece = match self.transcode() {
                Ok(piece) => piece,
                Err(error) => return Ok(Err(error)),
            };
            let skipped = self.skip.min(piece.len() as u64);
            self.skip -= skipped;
            piece.advance(skipped as usize);
            if !piece.is_empty() || self.input.is_empty() && self.unfetched.is_empty() {
                return Ok(Ok(piece));
            }
            tokio::task::yield_now().await;
        }
    }

    fn transcode(&mut self) -> Result<Bytes> {
        if let Some(workbook) = &mut self.workbook {
            workbook.bytes.extend(std::mem::take(&mut self.input));
            let read = |WorkbookInput { bytes, sheet, format }| {
                eddyline_env::spawn::heavy(true, || sheet_as_csv(&bytes, sheet.as_deref(), &format))
            };
            let whole = self.workbook.take_if(|_| self.unfetched.is_empty());
            return Ok(whole.map(read).transpose()?.unwrap_or_default().into());
        }
        let Some(transcoder) = &mut self.transcoder else {
            return Ok(std::mem::take(&mut self.input));
        };
        let mut out = Vec::new();
        while !self.input.is_empty() && (out.len() as u64) < RANGE_BYTES {
            let read = transcoder.step(&self.input, &mut out)?;
            self.input.advance(read);
        }
        if self.input.is_empty() && self.unfetched.is_empty() {
            let is_whole = transcoder.finish(&mut out)?;
            self.transcoder = None;
            if !is_whole && !self.is_growing {
                return Err(truncated());
            }
        }
        Ok(out.into())
    }
}

//! Reads one CSV or JSON file: prefetches ranges, splits and decodes records, and tracks byte and
//! line.
//!
//! Invariant: which rows and errors a record gives depends only on the bytes from its start, never
//! on how the bytes were cut into ranges or batches; so a reader that resumes at a saved offset
//! gives what the first one would have given.

use super::content::FileContent;
use super::offset::FileOffset;
use crate::messages::in_flight::InFlightRequest;
use crate::{Offsets, SourceBatch, decode_error, error_at};
use bytes::Bytes;
use eddyline_formats::convert::record_error;
use eddyline_formats::csv::{CsvDecoder, CsvSplit};
use eddyline_formats::json::split::{JsonLayout, separators, value_end};
use eddyline_formats::json::{self, JsonReader};
use eddyline_formats::{Datum, MissingColumns, RecordError, RowBatchBuilder};
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_types::{Error, ErrorCause, Result, SqlState};

/// Maximum input bytes per batch.
const BATCH_BYTES: usize = 8 << 20;

/// How records are found and decoded.
pub(crate) enum TextDecoder {
    Csv(CsvDecoder),
    Json(JsonReader, JsonLayout),
}

/// How an unterminated last line is treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastLinePolicy {
    /// As a record.
    Final,
    /// As incomplete, in a file that is tailed.
    Growing,
    /// As possibly incomplete: the writer may have paused. The file is reopened until it settles.
    Doubtful,
}

/// A file being read.
pub(crate) struct TextFile {
    /// `None` while a running request owns it.
    content: Option<FileContent>,
    /// The size of the whole text.
    size: u64,
    split: String,
    lines: TextDecoder,
    columns: RowBatchBuilder,
    errors: Vec<ErrorRecord>,
    tail: LastLinePolicy,
    max_record_bytes: usize,
    state: FileOffset,
    is_over: bool,
    /// Bytes fetched and not yet decoded, from `position` on; `buffer[0]` is the text's byte
    /// `buffer_at`.
    buffer: Vec<u8>,
    buffer_at: u64,
    position: usize,
    fetched: u64,
    pending: InFlightRequest<(FileContent, Result<Result<Bytes>>)>,
    /// The first bytes of an oversized record that is being skipped.
    skipping: Option<Vec<u8>>,
    /// The last bracket between JSON records was an opening one.
    is_in_array: bool,
}

/// Why decoding stopped.
#[derive(PartialEq)]
enum DecodeStop {
    /// The batch is full.
    Full,
    /// The buffer holds no further complete record.
    NeedsInput,
}

/// What [`TextFile::new`] needs.
pub(super) struct TextFileParams {
    /// The text after `known`.
    pub(super) content: FileContent,
    pub(super) size: u64,
    pub(super) split: String,
    pub(super) lines: TextDecoder,
    pub(super) columns: RowBatchBuilder,
    /// Errors about the header, given with the first batch.
    pub(super) errors: Vec<ErrorRecord>,
    pub(super) tail: LastLinePolicy,
    pub(super) max_record_bytes: usize,
    pub(super) state: FileOffset,
    /// The text from `state.at` on that is already fetched.
    pub(super) known: Vec<u8>,
}

/// Appends the row of one JSON record.
pub(super) fn append_json(
    reader: &mut JsonReader,
    text: &[u8],
    columns: &mut RowBatchBuilder,
) -> Result<(), RecordError> {
    match reader.open(text, columns.names()).map_err(record_error)? {
        Some(record) => columns.append(|row| record.fill(row)),
        None => Ok(()),
    }
}

impl TextFile {
    pub(super) fn new(opening: TextFileParams) -> Self {
        let TextFileParams {
            content,
            size,
            split,
            lines,
            columns,
            errors,
            tail,
            max_record_bytes,
            state,
            known,
        } = opening;
        let mut file = TextFile {
            content: Some(content),
            size,
            split,
            lines,
            columns,
            errors,
            tail,
            max_record_bytes,
            is_over: false,
            buffer_at: state.at,
            fetched: state.at + known.len() as u64,
            state,
            buffer: known,
            position: 0,
            pending: InFlightRequest::idle(),
            skipping: None,
            is_in_array: false,
        };
        file.fetch_ahead();
        file
    }

    /// The next rows, or `None` when the file holds no more (for now). Cancel-safe: nothing is
    /// decoded before an await.
    pub(crate) async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        while !self.is_over {
            let stop = self.decode(max_rows.max(1));
            self.is_over = stop == DecodeStop::NeedsInput && self.fetched >= self.size;
            self.state.done = self.is_over
                && (self.tail != LastLinePolicy::Doubtful || self.state.at >= self.size);
            if self.is_over
                || stop == DecodeStop::Full
                || self.columns.rows() > 0
                || !self.errors.is_empty()
            {
                return self.emit().map(Some);
            }
            let (content, piece) = self.pending.wait().await?;
            self.content = Some(content);
            let changed = || Error::user(SqlState::IO_ERROR, "the file changed while it was read");
            match piece?.and_then(|bytes| if bytes.is_empty() { Err(changed()) } else { Ok(bytes) })
            {
                Ok(bytes) => {
                    self.buffer.drain(..self.position);
                    self.buffer_at += std::mem::take(&mut self.position) as u64;
                    self.buffer.extend_from_slice(&bytes);
                    self.fetched += bytes.len() as u64;
                    self.fetch_ahead();
                }
                Err(error) => {
                    self.errors.push(decode_error(
                        "source",
                        &error,
                        None,
                        &self.split,
                        Some(self.state.line),
                        None,
                    ));
                    (self.state, self.is_over) = (std::mem::take(&mut self.state).abandon(), true);
                    return self.emit().map(Some);
                }
            }
        }
        Ok(None)
    }

    /// Warnings for columns that no field of the last batch fills. For CSV they were already raised
    /// from the header.
    pub(super) fn missing_columns(&mut self, missing: &mut MissingColumns) -> Vec<ErrorRecord> {
        match self.lines {
            TextDecoder::Json(..) => missing.observe(&mut self.columns, || {
                Some(serde_json::json!({ "file": self.split }).to_string())
            }),
            TextDecoder::Csv(_) => Vec::new(),
        }
    }

    /// The error of a file that was read from start to end, if it is cut off between two records.
    pub(super) fn unclosed_array(&self) -> Option<ErrorRecord> {
        let error = Error::user(
            SqlState::INVALID_TEXT,
            "the file is truncated: its array has no closing bracket",
        );
        self.is_in_array
            .then(|| decode_error("decode", &error, None, &self.split, Some(self.state.line), None))
    }

    fn fetch_ahead(&mut self) {
        if let Some(mut content) = self.content.take_if(|_| self.fetched < self.size) {
            self.pending.start("read a file", || async move {
                let piece = content.next().await;
                (content, piece)
            });
        }
    }

    fn emit(&mut self) -> Result<SourceBatch> {
        let offsets = Offsets::from([(self.split.clone(), self.state.to_text())]);
        Ok(SourceBatch::new(self.columns.finish()?, std::mem::take(&mut self.errors), offsets))
    }

    /// Decodes records of the buffer until the batch is full or the buffer has no further whole
    /// one.
    fn decode(&mut self, max_rows: usize) -> DecodeStop {
        let last = self.tail == LastLinePolicy::Final && self.fetched >= self.size;
        let start = self.position;
        loop {
            if self.columns.rows() >= max_rows
                || self.errors.len() >= MAX_RECORDS_PER_EPOCH
                || self.position - start >= BATCH_BYTES
            {
                return DecodeStop::Full;
            }
            if self.position == self.buffer.len() && self.skipping.is_none() {
                return DecodeStop::NeedsInput;
            }
            let whole = if self.skipping.is_some() { self.skip(last) } else { self.record(last) };
            if !whole {
                return DecodeStop::NeedsInput;
            }
        }
    }

    fn newline(&self) -> u8 {
        match &self.lines {
            TextDecoder::Csv(decoder) => decoder.newline(),
            TextDecoder::Json(_, JsonLayout::Lines(newline)) => *newline,
            TextDecoder::Json(_, JsonLayout::Values) => b'\n',
        }
    }

    /// Advances past a record whose rows and errors are complete.
    fn consume(&mut self, bytes: usize, lines: u64) {
        self.position += bytes;
        self.state.at = self.buffer_at + self.position as u64;
        self.state.line += lines;
    }

    fn reject(&mut self, (error, column): RecordError, bytes: usize) {
        let mut position = serde_json::json!({ "file": self.split, "line": self.state.line });
        if let TextDecoder::Json(_, JsonLayout::Values) = self.lines {
            // All records may be on one line.
            position["byte"] = self.state.at.into();
        }
        let error = if error.is_caused_by(ErrorCause::InvalidEncoding) {
            error.or_hint(
                "If the file is not UTF-8, set the option encoding after ENCODE, such as \
                 'win1252'.",
            )
        } else {
            error
        };
        self.errors.push(error_at(
            &position,
            "decode",
            &error,
            column,
            Some(&self.buffer[self.position..self.position + bytes]),
        ));
    }

    /// Decodes the record at the position; false: it does not end in the buffer.
    fn record(&mut self, last: bool) -> bool {
        // The window is independent of where the buffer ends, which keeps the result deterministic.
        let room = self.buffer.len() - self.position;
        let window = room.min(self.max_record_bytes);
        let (last, at_limit) = (last && window == room, window == self.max_record_bytes);
        let text = &self.buffer[self.position..self.position + window];
        let found = match &mut self.lines {
            TextDecoder::Csv(decoder) => match decoder.split(text, last) {
                CsvSplit::Incomplete => None,
                CsvSplit::Malformed { len, lines, why } => Some((
                    len,
                    lines,
                    Err(record_error(Error::user(SqlState::BAD_COPY_FORMAT, why))),
                )),
                CsvSplit::Record { len, lines }
                    if decoder.is_skipped(text, self.columns.names().len()) =>
                {
                    Some((len, lines, Ok(())))
                }
                CsvSplit::Record { len, lines } => {
                    Some((len, lines, self.columns.append(|row| decoder.fill(text, row))))
                }
            },
            TextDecoder::Json(reader, JsonLayout::Lines(newline)) => {
                // A complete object cannot be truncated.
                let is_at_end = self.tail == LastLinePolicy::Doubtful
                    && self.fetched >= self.size
                    && window == room;
                let is_complete = || {
                    is_at_end
                        && json::text(text)
                            .is_ok_and(|text| matches!(Datum::parse_json(text), Ok(Datum::Json(_))))
                };
                let len = memchr::memchr(*newline, text)
                    .map(|end| end + 1)
                    .or_else(|| (last || is_complete()).then_some(window));
                len.map(|len| match text[..len].trim_ascii_end() {
                    [] => (len, 1, Ok(())),
                    line => (len, 1, append_json(reader, line, &mut self.columns)),
                })
            }
            TextDecoder::Json(reader, JsonLayout::Values) => {
                let lines = |len: usize| memchr::memchr_iter(b'\n', &text[..len]).count() as u64;
                match separators(text) {
                    0 => value_end(text).or(last.then_some(window)).map(|len| {
                        (len, lines(len), append_json(reader, &text[..len], &mut self.columns))
                    }),
                    len => {
                        self.is_in_array = memchr::memrchr2(b'[', b']', &text[..len])
                            .map_or(self.is_in_array, |at| text[at] == b'[');
                        Some((len, lines(len), Ok(())))
                    }
                }
            }
        };
        match found {
            Some((len, lines, decoded)) => {
                decoded.unwrap_or_else(|problem| self.reject(problem, len));
                self.consume(len, lines);
            }
            None if at_limit => self.overlong(window),
            None => return false,
        }
        true
    }

    /// Skips only the first line of an oversized record: an unclosed quote may span valid lines.
    fn overlong(&mut self, window: usize) {
        let text = &self.buffer[self.position..self.position + window];
        if let TextDecoder::Json(_, JsonLayout::Values) = self.lines {
            // Nested values could be mistaken for records.
            self.reject(
                record_error(self.too_long().context("the rest of the file is not read")),
                window,
            );
            (self.state, self.fetched, self.position) =
                (std::mem::take(&mut self.state).abandon(), self.size, self.buffer.len());
            self.tail = LastLinePolicy::Final;
            return;
        }
        match memchr::memchr(self.newline(), text) {
            Some(end) => {
                self.reject(record_error(self.too_long()), end + 1);
                self.consume(end + 1, 1);
            }
            None => {
                self.skipping = Some(text[..window.min(crate::MAX_PAYLOAD_BYTES)].to_vec());
                self.position += window;
            }
        }
    }

    /// Skips to the end of an oversized line. Returns `false` if it does not end in the buffer.
    /// The offset stays at the line's start until then, so a restart sees the whole line again.
    fn skip(&mut self, last: bool) -> bool {
        let rest = &self.buffer[self.position..];
        let end = memchr::memchr(self.newline(), rest).map(|n| n + 1);
        let whole = end.is_some() || last;
        let bytes = end.unwrap_or(rest.len());
        if whole {
            let payload = self.skipping.take().unwrap_or_default();
            self.errors.push(decode_error(
                "decode",
                &self.too_long(),
                None,
                &self.split,
                Some(self.state.line),
                Some(&payload),
            ));
            self.consume(bytes, 1);
        } else {
            self.position += bytes;
        }
        whole
    }

    fn too_long(&self) -> Error {
        Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("the record is longer than {} bytes", self.max_record_bytes),
        )
        .with_hint("Raise option \"max_record_bytes\".")
    }
}

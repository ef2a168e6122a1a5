//! Opens a file: verifies its fingerprint, detects its format, and seeks to the saved position.

use super::avro::AvroFile;
use super::content::{FileContent, WorkbookInput};
use super::fetch::{FetchedRange, SourceStore, fetch, retry_while_unavailable};
use super::offset::{FileOffset, HEAD_BYTES, hash};
use super::parquet::ParquetFile;
use super::spec::{FileReadMode, FileSpec, with_limit_hint};
use super::text::{LastLinePolicy, TextDecoder, TextFile, TextFileParams};
use crate::messages::encodings::FileEncoding;
use crate::{ColumnDefaults, SourceBatch, decode_error};
use bytes::Bytes;
use eddyline_formats::RowBatchBuilder;
use eddyline_formats::csv::CsvStart;
use eddyline_formats::json::JsonReader;
use eddyline_formats::json::split::JsonLayout;
use eddyline_formats::transcode::{BYTE_ORDER_MARK, Transcoder, check_is_text, too_large};
use eddyline_formats::workbook::is_workbook;
use eddyline_objects::ObjectInfo;
use eddyline_protocol::{ColumnDef, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// Bytes read first: identity, header and, for small files, everything.
const FIRST_BYTES: u64 = 64 << 10;

/// The end of a source's warning about a missing column.
pub(super) const NULL_IN_ALL_ROWS: &str = "; it is NULL in all rows of the file";

/// A file being read.
pub(crate) enum OpenFile {
    Text(Box<TextFile>),
    Avro(Box<AvroFile>),
    Parquet(Box<ParquetFile>),
}

impl OpenFile {
    pub(crate) async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        match self {
            OpenFile::Text(file) => file.next(max_rows).await,
            OpenFile::Avro(file) => file.next(max_rows).await,
            OpenFile::Parquet(file) => file.next(max_rows).await,
        }
    }
}

pub(crate) enum FileOpenOutcome {
    File(OpenFile),
    /// The file is unreadable: its final offset, and the error to record.
    Abandoned(FileOffset, ErrorRecord),
    /// The file has nothing to read yet, or no longer exists.
    Nothing,
}

/// Everything that opening a file needs; owned, since it runs as a task.
#[derive(Clone)]
pub(crate) struct FileOpener {
    pub(crate) store: SourceStore,
    pub(crate) spec: Arc<FileSpec>,
    pub(crate) columns: Arc<Vec<ColumnDef>>,
    /// Includes the values of Hive-style partition directories.
    pub(crate) defaults: ColumnDefaults,
    pub(crate) name: String,
    /// The saved offset.
    pub(crate) saved: Option<FileOffset>,
    /// The file's metadata, if it has been unchanged long enough to count as complete.
    pub(crate) quiet: Option<ObjectInfo>,
}

/// The start of a text, and its length.
pub(super) struct TextHead {
    pub(super) bytes: Vec<u8>,
    pub(super) size: u64,
}

/// Where the records of a text begin.
pub(super) enum TextStart {
    /// The decoder, the first record's byte and line, and the text read so far.
    Found(TextDecoder, u64, u64, TextHead),
    Bad(Box<ErrorRecord>),
    Incomplete,
}

impl FileOpener {
    /// The file's name in offsets and error records.
    pub(super) fn split(&self) -> String {
        self.spec.place.shown(&self.name)
    }

    /// The record of an error about the whole file.
    pub(super) fn record(&self, error: &Error) -> ErrorRecord {
        decode_error("source", error, None, &self.split(), None, None)
    }

    /// Warnings for columns that the file lacks and that have no default.
    pub(super) fn missing_columns(
        &self,
        is_filled: impl Fn(usize) -> bool,
        fields: &[&str],
        line: Option<u64>,
    ) -> Vec<ErrorRecord> {
        let missing =
            self.columns.iter().enumerate().filter(|(at, column)| {
                !is_filled(*at) && !self.defaults.contains_key(&column.name)
            });
        let note = |(_, ColumnDef { name, .. }): (usize, &ColumnDef)| {
            let error = Error::user(
                SqlState::UNDEFINED_COLUMN,
                format!("the file has no column \"{name}\"{NULL_IN_ALL_ROWS}"),
            );
            let unused = fields.iter().copied().filter(|field| {
                !self.columns.iter().any(|column| column.name.eq_ignore_ascii_case(field))
            });
            let error = match eddyline_formats::MissingColumns::similar_field(name, unused) {
                Some(field) => error.with_hint(format!("Perhaps you meant the field \"{field}\".")),
                None => error,
            };
            decode_error("decode", &error, Some(name.clone()), &self.split(), line, None)
        };
        missing.map(note).collect()
    }

    /// A warning if a file has fields that were not there when the columns were inferred.
    fn unread_fields(
        &self,
        decoder: &eddyline_formats::csv::CsvDecoder,
        line: u64,
    ) -> Option<ErrorRecord> {
        let is_read = |at: usize| decoder.mapping().iter().any(|(_, field)| *field == at);
        let mut names = decoder.header().iter().enumerate();
        let (_, name) =
            names.find(|(at, name)| self.spec.is_inferred && !name.is_empty() && !is_read(*at))?;
        let error = Error::user(
            SqlState::UNDEFINED_COLUMN,
            format!("no column reads the field \"{name}\""),
        )
        .with_hint("After ADD COLUMN, later files fill it.");
        let record = decode_error("decode", &error, None, &self.split(), Some(line), None);
        Some(ErrorRecord { is_warning: true, ..record })
    }

    /// A range of the file; `None` if it went away.
    pub(super) async fn read(&self, range: std::ops::Range<u64>) -> Result<Option<Bytes>> {
        Ok(if let FetchedRange::Bytes(bytes) = fetch(&self.store, &self.name, range).await? {
            Some(bytes)
        } else {
            None
        })
    }

    /// The file and its first bytes; `None` if it is not there.
    pub(super) async fn find(&self) -> Result<Option<(ObjectInfo, Bytes)>> {
        let Some(info) = retry_while_unavailable(&self.store, "opening a file", || {
            self.store.objects.stat(&self.name)
        })
        .await?
        else {
            return Ok(None);
        };
        let bytes =
            if self.spec.encoding == FileEncoding::Parquet { HEAD_BYTES } else { FIRST_BYTES };
        Ok(self.read(0..bytes.min(info.size_bytes)).await?.map(|head| (info, head)))
    }

    /// Opens the file.
    pub(crate) async fn open(self) -> Result<FileOpenOutcome> {
        let Some((info, head)) =
            self.find().await?.filter(|(info, _)| info.size_bytes > 0 || self.saved.is_some())
        else {
            return Ok(FileOpenOutcome::Nothing);
        };
        let mut state = FileOffset::start(&info, &head);
        if let Some(saved) = self.saved.as_ref().filter(|saved| saved.at > 0) {
            if !self.continues(saved, &info, &head).await? {
                let error = Error::user(
                    SqlState::DATA_EXCEPTION,
                    "the file was rewritten after it was read; its new content is not read",
                )
                .with_detail(format!(
                    "size {} then, {} now; {} bytes or rows were read",
                    saved.size, info.size_bytes, saved.at
                ))
                .with_hint(
                    "Write new data to a file with a new name, or load it again with a function \
                     such as read_csv().",
                );
                return Ok(FileOpenOutcome::Abandoned(
                    saved.clone().seen(&info).abandon(),
                    self.record(&error),
                ));
            }
            (state.at, state.line, state.day_first) = (saved.at, saved.line, saved.day_first);
        }
        if self.spec.mode == FileReadMode::Immutable && self.spec.encoding != FileEncoding::Parquet
        {
            state.tail = self
                .tail(info.size_bytes, &head)
                .await?
                .map(|tail| hash(&tail))
                .unwrap_or_default();
        }
        let opened = match self.spec.encoding {
            FileEncoding::Csv(_) | FileEncoding::Json(_) => {
                return self.open_text(&info, state, head).await;
            }
            FileEncoding::Parquet => ParquetFile::open(&self, state.clone())
                .await
                .map(|file| Some(OpenFile::Parquet(Box::new(file)))),
            FileEncoding::Avro => AvroFile::open(&self, state.clone(), head)
                .await?
                .map(|file| file.map(|file| OpenFile::Avro(Box::new(file)))),
        };
        Ok(match opened {
            Ok(file) => file.map_or(FileOpenOutcome::Nothing, FileOpenOutcome::File),
            Err(error) => {
                FileOpenOutcome::Abandoned(state.abandon(), self.record(&with_limit_hint(error)))
            }
        })
    }

    /// The last bytes of the file when it had this size.
    async fn tail(&self, size: u64, head: &Bytes) -> Result<Option<Bytes>> {
        let start = size.saturating_sub(HEAD_BYTES);
        if size <= head.len() as u64 {
            Ok(Some(head.slice(start as usize..size as usize)))
        } else {
            self.read(start..size).await
        }
    }

    /// Whether what was read is still the start of the file, and ended with a whole record.
    async fn continues(&self, saved: &FileOffset, info: &ObjectInfo, head: &Bytes) -> Result<bool> {
        if !saved.has_head(head) || self.spec.mode == FileReadMode::Append || saved.is_same(info) {
            return Ok(saved.has_head(head) && info.size_bytes >= saved.at.min(saved.size));
        }
        let Some(tail) =
            self.tail(saved.size, head).await?.filter(|_| info.size_bytes > saved.size)
        else {
            return Ok(false);
        };
        let is_cut = matches!(self.spec.encoding, FileEncoding::Csv(_))
            && saved.done
            && !tail.ends_with(b"\n")
            && !tail.ends_with(b"\r");
        Ok(saved.tail == hash(&tail) && !is_cut)
    }

    /// The content from a position on. Fails if the file is not text.
    fn content(&self, size: u64, head: &Bytes, from: u64) -> Result<FileContent> {
        let workbook = WorkbookInput::of(&self.spec, size, head)?;
        let transcoder =
            if workbook.is_some() { None } else { Transcoder::new(head, self.spec.charset)? };
        let (first, skip) =
            if transcoder.is_some() || workbook.is_some() { (0, from) } else { (from, 0) };
        let input = head.slice((first as usize).min(head.len())..);
        let (store, name, is_growing) =
            (self.store.clone(), self.name.clone(), self.spec.mode == FileReadMode::Append);
        Ok(FileContent {
            store,
            name,
            unfetched: first + input.len() as u64..size,
            transcoder,
            workbook,
            input,
            skip,
            is_growing,
        })
    }

    /// At least `wanted` bytes of text. A compressed file is read to its end, to detect corruption
    /// or a decompression bomb before any row.
    pub(super) async fn text_head(
        &self,
        size: u64,
        head: &Bytes,
        wanted: usize,
    ) -> Result<Result<TextHead>> {
        let mut content = match self.content(size, head, 0) {
            Ok(content) => content,
            Err(error) => return Ok(Err(error)),
        };
        let (is_plain, limit) = (
            content.transcoder.is_none() && content.workbook.is_none(),
            self.spec.decompression_limit(size),
        );
        let mut text = TextHead { bytes: Vec::new(), size: 0 };
        while !is_plain || text.bytes.len() < wanted {
            let piece = match content.next().await? {
                Ok(piece) if piece.is_empty() => break,
                Ok(piece) if is_plain || text.size + piece.len() as u64 <= limit => piece,
                other => {
                    return Ok(Err(other
                        .err()
                        .unwrap_or_else(|| with_limit_hint(too_large(limit)))));
                }
            };
            text.size += piece.len() as u64;
            text.bytes.extend_from_slice(
                &piece[..piece.len().min(wanted.saturating_sub(text.bytes.len()))],
            );
            tokio::task::yield_now().await;
        }
        text.size = if is_plain { size } else { text.size };
        Ok(check_is_text(&text.bytes).map(|()| text))
    }

    /// Finds the header or the layout; reads more of the file while the header is longer than what
    /// is known.
    pub(super) async fn text_start(
        &self,
        size: u64,
        head: &Bytes,
        is_final: bool,
        columns: &RowBatchBuilder,
    ) -> Result<TextStart> {
        let mut wanted = FIRST_BYTES as usize;
        loop {
            let known = match self.text_head(size, head, wanted).await? {
                Ok(known) => known,
                Err(error) => return Ok(TextStart::Bad(Box::new(self.record(&error)))),
            };
            let text = known.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&known.bytes);
            let (mark, is_whole) =
                (known.bytes.len() - text.len(), known.bytes.len() as u64 >= known.size);
            let options = match &self.spec.encoding {
                FileEncoding::Csv(options) => options,
                FileEncoding::Json(options) => {
                    return Ok(TextStart::Found(
                        TextDecoder::Json(JsonReader::new(*options), JsonLayout::of(text)),
                        mark as u64,
                        1,
                        known,
                    ));
                }
                FileEncoding::Avro | FileEncoding::Parquet => {
                    return Err(Error::internal("a binary file is read as text"));
                }
            };
            let bad = |error: &Error, at: usize, lines: u64| {
                Ok(TextStart::Bad(Box::new(decode_error(
                    "decode",
                    error,
                    None,
                    &self.split(),
                    Some(lines + 1),
                    Some(&text[at..]),
                ))))
            };
            match options.open(text, is_whole && is_final, columns.names()) {
                CsvStart::Found { decoder, bytes, lines } => {
                    return Ok(TextStart::Found(
                        TextDecoder::Csv(decoder),
                        (mark + bytes) as u64,
                        lines + 1,
                        known,
                    ));
                }
                CsvStart::Bad(error, at, lines) => return bad(&error, at, lines),
                CsvStart::Incomplete if text.len() > self.spec.max_record_bytes => {
                    return bad(
                        &Error::user(
                            SqlState::LIMIT_EXCEEDED,
                            "the header is longer than \"max_record_bytes\"",
                        ),
                        0,
                        0,
                    );
                }
                CsvStart::Incomplete if is_whole => return Ok(TextStart::Incomplete),
                CsvStart::Incomplete => wanted *= 4,
            }
        }
    }

    async fn open_text(
        self,
        info: &ObjectInfo,
        mut state: FileOffset,
        head: Bytes,
    ) -> Result<FileOpenOutcome> {
        let tail = match self.spec.mode {
            FileReadMode::Append => LastLinePolicy::Growing,
            FileReadMode::Immutable
                if self.quiet.as_ref() == Some(info)
                    || eddyline_formats::transcode::is_compressed(&head)
                    || is_workbook(&head) =>
            {
                LastLinePolicy::Final
            }
            FileReadMode::Immutable => LastLinePolicy::Doubtful,
        };
        let columns =
            RowBatchBuilder::new(&self.columns, &self.defaults).inferred(self.spec.is_inferred);
        let (mut lines, at, line, known) = match self
            .text_start(info.size_bytes, &head, tail == LastLinePolicy::Final, &columns)
            .await?
        {
            TextStart::Found(lines, at, line, known) => (lines, at, line, known),
            TextStart::Bad(record) => {
                return Ok(FileOpenOutcome::Abandoned(state.abandon(), *record));
            }
            TextStart::Incomplete => return Ok(FileOpenOutcome::Nothing),
        };
        let mut errors = Vec::from_iter(self.set_date_order(&known, &mut lines, &mut state).await?);
        if state.at < at {
            (state.at, state.line) = (at, line);
            if let TextDecoder::Csv(decoder) = &lines
                && !decoder.header().is_empty()
            {
                let fields: Vec<&str> = decoder.header().iter().map(String::as_str).collect();
                errors.extend(self.missing_columns(
                    |column| decoder.mapping().iter().any(|(filled, _)| *filled == column),
                    &fields,
                    Some(line - 1),
                ));
                errors.extend(self.unread_fields(decoder, line - 1));
            }
        }
        let (size, known) =
            (known.size, known.bytes.get(state.at as usize..).unwrap_or_default().to_vec());
        let content = self.content(info.size_bytes, &head, state.at + known.len() as u64)?;
        let (split, max_record_bytes) = (self.split(), self.spec.max_record_bytes);
        let opening = TextFileParams {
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
        };
        Ok(FileOpenOutcome::File(OpenFile::Text(Box::new(TextFile::new(opening)))))
    }
}

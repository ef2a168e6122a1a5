//! Detects a CSV file's line ending, delimiter and header, which may follow a title.

use super::{CsvDecoder, CsvFormat, CsvSplit, DELIMITERS, delimiter_hint};
use eddyline_types::{Error, SqlState};

/// Lines in which a header is looked for.
pub(super) const TITLE_LINES: usize = 20;

/// The user's CSV options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsvOptions {
    /// The dialect. The line ending is detected per file.
    pub format: CsvFormat,
    /// Whether the delimiter was specified. Otherwise it is detected from the header.
    pub has_delimiter: bool,
    /// Whether the first record holds data.
    pub without_header: bool,
    /// Whether the user said that it does, or that it does not.
    pub is_header_stated: bool,
    /// Lines before the header or the first record.
    pub skip_lines: usize,
    /// Spaces before fields are skipped in a file whose header has them.
    pub detects_padding: bool,
    /// Empty rows are skipped in a file whose header has several fields.
    pub detects_empty_rows: bool,
    /// The number format may be that of another file.
    pub is_inferred: bool,
}

/// The result of header detection.
pub enum CsvStart {
    /// The first record was located.
    Found {
        /// A decoder bound to the header.
        decoder: CsvDecoder,
        /// Bytes before the first record.
        bytes: usize,
        /// Lines before the first record.
        lines: u64,
    },
    /// More of the file is needed.
    Incomplete,
    /// No header matches the columns. Holds the byte and line where one was expected.
    Bad(Error, usize, u64),
}

impl CsvOptions {
    /// Reads the start of a file. `last`: `head` is all of it.
    pub fn open(&self, head: &[u8], last: bool, columns: &[Option<String>]) -> CsvStart {
        let mut format = CsvFormat {
            newline: crate::transcode::newline(head, Some(self.format.quote)),
            ..self.format.clone()
        };
        let (mut bytes, mut lines) = (0, 0);
        let mut has_delimiter = self.has_delimiter;
        for line in head.split_inclusive(|byte| *byte == format.newline) {
            match line.trim_ascii_end() {
                _ if !last && !line.ends_with(&[format.newline]) => return CsvStart::Incomplete,
                // Excel's way to name the delimiter.
                [b's', b'e', b'p', b'=', delimiter] if bytes == 0 && !has_delimiter => {
                    (format.delimiter, has_delimiter) = (*delimiter, true)
                }
                _ if (lines as usize) < self.skip_lines => {}
                [first, ..] if Some(*first) == format.comment => {}
                [] if !self.without_header => {}
                _ => break,
            }
            (bytes, lines) = (bytes + line.len(), lines + 1);
        }
        if bytes == head.len() && !last {
            return CsvStart::Incomplete;
        }
        if self.without_header || bytes == head.len() {
            return CsvStart::Found { decoder: CsvDecoder::new(format, columns), bytes, lines };
        }
        let search = HeaderSearch { head, last, columns, format, has_delimiter };
        let mut start = search.header(bytes, lines);
        if let CsvStart::Found { decoder, .. } = &mut start
            && decoder.width > 1
        {
            decoder.format.skips_initial_space |= self.detects_padding && decoder.is_padded;
            decoder.format.skips_empty_rows |= self.detects_empty_rows;
            let CsvFormat { delimiter, quote, locale, .. } = &mut decoder.format;
            // Such a file cannot have a decimal comma, so a point is unlikely to group thousands.
            let is_foreign =
                locale.decimal == Some(char::from(*delimiter)) && !head.contains(quote);
            locale.thousands.take_if(|of| self.is_inferred && is_foreign && *of == '.');
        }
        start
    }
}

struct HeaderSearch<'a> {
    head: &'a [u8],
    last: bool,
    columns: &'a [Option<String>],
    format: CsvFormat,
    has_delimiter: bool,
}

impl HeaderSearch<'_> {
    /// The record at a position as a header.
    fn attempt(&self, at: usize, delimiter: u8) -> (CsvDecoder, CsvSplit) {
        let mut decoder = CsvDecoder::new(CsvFormat { delimiter, ..self.format.clone() }, &[]);
        let split = decoder.split(&self.head[at..], self.last);
        if let CsvSplit::Record { .. } = split {
            decoder.take_header(&self.head[at..], self.columns);
        }
        (decoder, split)
    }

    /// Parses a header with the delimiter that matches the most columns.
    fn best(&self, at: usize) -> (CsvDecoder, CsvSplit) {
        let others = DELIMITERS
            .into_iter()
            .filter(|other| !self.has_delimiter && *other != self.format.quote);
        let better = |best: (CsvDecoder, CsvSplit), next: (CsvDecoder, CsvSplit)| {
            if next.0.mapping.len() > best.0.mapping.len() { next } else { best }
        };
        others
            .map(|delimiter| self.attempt(at, delimiter))
            .fold(self.attempt(at, self.format.delimiter), better)
    }

    fn header(&self, first: usize, first_line: u64) -> CsvStart {
        let (mut at, mut line) = (first, first_line);
        for _ in 0..TITLE_LINES {
            let (decoder, split) = self.best(at);
            // A later line has to name most columns: otherwise it may be data.
            let least = if at == first {
                1
            } else {
                self.columns.iter().flatten().count().min(decoder.width) / 2 + 1
            };
            match split {
                CsvSplit::Record { len, lines }
                    if decoder.mapping.len() >= least
                        && !(at == first && self.is_title(&decoder, at + len)) =>
                {
                    return CsvStart::Found { decoder, bytes: at + len, lines: line + lines };
                }
                CsvSplit::Incomplete if at == first => return CsvStart::Incomplete,
                CsvSplit::Record { len, lines } | CsvSplit::Malformed { len, lines, .. }
                    if at + len < self.head.len() =>
                {
                    (at, line) = (at + len, line + lines);
                }
                CsvSplit::Record { .. } | CsvSplit::Malformed { .. } | CsvSplit::Incomplete => {
                    break;
                }
            }
        }
        CsvStart::Bad(self.no_header(first), first, first_line)
    }

    /// A title may equal a column name; the next line then matches more columns.
    fn is_title(&self, first: &CsvDecoder, next: usize) -> bool {
        first.mapping.len() == 1
            && first.header.iter().filter(|name| !name.is_empty()).count() == 1
            && self.best(next).0.mapping.len() > 1
    }

    fn no_header(&self, at: usize) -> Error {
        let (decoder, split) = self.attempt(at, self.format.delimiter);
        let error = match split {
            CsvSplit::Malformed { why, .. } => {
                Error::user(SqlState::BAD_COPY_FORMAT, format!("malformed header: {why}"))
            }
            CsvSplit::Record { .. } | CsvSplit::Incomplete => {
                Error::user(SqlState::BAD_COPY_FORMAT, "the header names none of the columns")
                    .with_detail(format!(
                        "It has \"{}\".",
                        crate::convert::shown(decoder.header.join("\", \"").as_bytes())
                    ))
            }
        };
        match DELIMITERS.into_iter().find(|other| !self.attempt(at, *other).0.mapping.is_empty()) {
            Some(other) => error.with_hint(delimiter_hint(other)),
            None => error.with_hint(
                "After ENCODE CSV, write header = 'false' if the file has no header, or set \
                 delimiter or skip_lines.",
            ),
        }
    }
}

//! CSV: finds records and fields, and decodes rows.
//!
//! A quote opens a quoted field only as a field's first character; inside, a doubled quote is one
//! quote and line breaks are data. After a malformed record reading goes on at the next line, so
//! one stray quote costs at most its own line.
//!
//! Reading order: this file, `header` (how a file starts), `sample` (files with unknown columns),
//! `write`.

mod header;
mod sample;
mod write;

pub use header::{CsvOptions, CsvStart};
pub use write::CsvWriter;

use crate::convert::locale::TextLocale;
use crate::convert::{FieldMapping, RecordError, RowBuilder, record_error};
use eddyline_types::{Error, Result, SqlState};

/// Delimiters that are tried where none is given.
const DELIMITERS: [u8; 4] = *b",;\t|";

/// The option `comment` for lines that begin with `#` and are too short to be records.
pub const DETECTED_COMMENT: &str = "auto";

/// A CSV dialect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvFormat {
    /// Between fields.
    pub delimiter: u8,
    /// Around fields.
    pub quote: u8,
    /// An unquoted field of this text is NULL.
    pub null: Vec<u8>,
    /// Ends a record: LF, which CR may precede, or CR.
    pub newline: u8,
    /// How dates and numbers are written.
    pub locale: TextLocale,
    /// A record of empty fields is no row.
    pub skips_empty_rows: bool,
    /// Spaces before a field are no part of it.
    pub skips_initial_space: bool,
    /// A line that begins with this is no record.
    pub comment: Option<u8>,
    /// Only if it has too few fields for one.
    pub has_short_comments: bool,
    /// A record may have an empty field after its last.
    pub has_trailing_delimiter: bool,
}

impl Default for CsvFormat {
    fn default() -> Self {
        CsvFormat {
            delimiter: b',',
            quote: b'"',
            null: Vec::new(),
            newline: b'\n',
            locale: TextLocale::default(),
            skips_empty_rows: false,
            skips_initial_space: false,
            comment: None,
            has_short_comments: false,
            has_trailing_delimiter: false,
        }
    }
}

/// A field of the record that was split last: a range of the buffer, without its quotes.
#[derive(Clone, Copy, Debug)]
struct CsvField {
    start: usize,
    end: usize,
    quoted: bool,
    /// Holds doubled quotes.
    escaped: bool,
}

/// What [`CsvDecoder::split`] found at the start of the text.
pub enum CsvSplit {
    /// The record does not end in this text.
    Incomplete,
    /// A record of `len` bytes (its line break included) over `lines` lines; its fields were kept.
    Record { len: usize, lines: u64 },
    /// A malformed record; reading goes on after `len` bytes and `lines` lines.
    Malformed { len: usize, lines: u64, why: &'static str },
}

/// Splits and decodes records.
pub struct CsvDecoder {
    format: CsvFormat,
    fields: Vec<CsvField>,
    /// Columns with the positions of their fields.
    mapping: Vec<(usize, usize)>,
    header: Vec<String>,
    /// A space follows each delimiter of the header.
    is_padded: bool,
    /// Fields that a record must have.
    width: usize,
    unescaped: Vec<u8>,
}

impl CsvDecoder {
    /// A decoder that takes the fields in the order of the named columns, until a header says
    /// otherwise.
    pub fn new(format: CsvFormat, columns: &[Option<String>]) -> Self {
        let mapping: Vec<(usize, usize)> =
            (0..columns.len()).filter(|at| columns[*at].is_some()).zip(0..).collect();
        CsvDecoder {
            format,
            fields: vec![],
            width: mapping.len(),
            mapping,
            header: vec![],
            is_padded: false,
            unescaped: vec![],
        }
    }

    /// How it reads dates and numbers.
    pub fn locale_mut(&mut self) -> &mut TextLocale {
        &mut self.format.locale
    }

    /// The byte that ends a line.
    pub fn newline(&self) -> u8 {
        self.format.newline
    }

    fn is_comment(&self, text: &[u8]) -> bool {
        let CsvFormat { comment, delimiter, newline, has_short_comments, .. } = self.format;
        let is_record = || {
            let line = &text[..memchr::memchr(newline, text).unwrap_or(text.len())];
            self.width > 1 && memchr::memchr_iter(delimiter, line).count() + 1 >= self.width
        };
        comment.is_some()
            && text.first() == comment.as_ref()
            && !(has_short_comments && is_record())
    }

    /// Finds the record at the start of `text`. `last`: nothing follows, so the text's end is the
    /// record's end.
    pub fn split(&mut self, text: &[u8], last: bool) -> CsvSplit {
        self.fields.clear();
        if !self.is_comment(text) {
            return self.split_fields(text, last);
        }
        self.fields.push(CsvField { start: 0, end: 0, quoted: false, escaped: false });
        let end = memchr::memchr(self.format.newline, text).map(|end| end + 1);
        end.or(last.then_some(text.len()))
            .map_or(CsvSplit::Incomplete, |len| CsvSplit::Record { len, lines: 1 })
    }

    fn split_fields(&mut self, text: &[u8], last: bool) -> CsvSplit {
        let CsvFormat { delimiter, quote, newline, skips_initial_space, .. } = self.format;
        let (mut i, mut lines) = (0, 0);
        loop {
            while skips_initial_space && text.get(i) == Some(&b' ') {
                i += 1;
            }
            let quoted = text.get(i) == Some(&quote);
            let mut field = CsvField { start: i, end: i, quoted, escaped: false };
            if quoted {
                match quoted_end(text, i, quote, newline, &mut lines) {
                    None => {
                        return if last {
                            malformed(text, newline, "unterminated quoted field")
                        } else {
                            CsvSplit::Incomplete
                        };
                    }
                    Some((end, escaped)) => {
                        (field.start, field.end, field.escaped) = (i + 1, end, escaped);
                        i = end + 1;
                    }
                }
            } else {
                // Fields are short: a plain loop beats memchr.
                let rest = &text[i..];
                i +=
                    rest.iter().position(|&b| b == delimiter || b == newline).unwrap_or(rest.len());
                field.end = i;
            }
            match text.get(i) {
                Some(&b) if b == delimiter => {
                    self.fields.push(field);
                    i += 1;
                }
                Some(&b) if b == newline => {
                    if !quoted && field.end > field.start && text[field.end - 1] == b'\r' {
                        field.end -= 1;
                    }
                    self.fields.push(field);
                    return CsvSplit::Record { len: i + 1, lines: lines + 1 };
                }
                Some(b'\r') if quoted && text.get(i + 1) == Some(&b'\n') => {
                    self.fields.push(field);
                    return CsvSplit::Record { len: i + 2, lines: lines + 1 };
                }
                Some(b'\r') if quoted && i + 1 == text.len() && !last => {
                    return CsvSplit::Incomplete;
                }
                Some(b'\r') if quoted && i + 1 == text.len() => {
                    self.fields.push(field);
                    return CsvSplit::Record { len: i + 1, lines: lines + 1 };
                }
                Some(_) => {
                    // Text after a closing quote: the record's end is uncertain, so only its first
                    // line is skipped.
                    return if last || text.contains(&newline) {
                        malformed(text, newline, "text after a closing quote")
                    } else {
                        CsvSplit::Incomplete
                    };
                }
                None if !last => return CsvSplit::Incomplete,
                None => {
                    if !quoted && field.end > field.start && text[field.end - 1] == b'\r' {
                        field.end -= 1;
                    }
                    self.fields.push(field);
                    return CsvSplit::Record { len: i, lines: lines + 1 };
                }
            }
        }
    }

    /// Whether the record is an empty line.
    pub fn is_blank(&self) -> bool {
        matches!(self.fields[..], [CsvField { start, end, quoted: false, .. }] if start == end)
    }

    /// Whether the record holds no row: it has only white space, and rows have several fields.
    pub fn is_skipped(&self, text: &[u8], columns: usize) -> bool {
        self.is_comment(text)
            || self.format.skips_empty_rows
                && self
                    .fields
                    .iter()
                    .all(|field| text[field.start..field.end].trim_ascii().is_empty())
            || matches!(self.fields[..], [CsvField { start, end, quoted: false, .. }] if self.width.max(columns) > 1 && text[start..end].trim_ascii().is_empty())
    }

    /// Takes the record split last as the header.
    fn take_header(&mut self, text: &[u8], columns: &[Option<String>]) {
        let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}';
        self.width = self.fields.len();
        self.is_padded = (1..self.width).all(|at| self.value(text, at).starts_with(b" "));
        self.header = (0..self.width)
            .map(|at| {
                String::from_utf8_lossy(self.value(text, at)).trim_matches(is_padding).to_owned()
            })
            .collect();
        self.bind(columns);
    }

    /// Matches the header with columns.
    pub fn bind(&mut self, columns: &[Option<String>]) {
        let binding = FieldMapping::new(&sample::distinct_names(&self.header), &[], columns);
        let field = |column: usize| {
            binding
                .source_of(column)
                .filter(|(_, path)| path.is_empty())
                .map(|(field, _)| (column, field))
        };
        self.mapping = (0..columns.len()).filter_map(field).collect();
    }

    /// The names in the header.
    pub fn header(&self) -> &[String] {
        &self.header
    }

    /// The columns that records fill, with the positions of their fields.
    pub fn mapping(&self) -> &[(usize, usize)] {
        &self.mapping
    }

    /// Fills a row from the last split record.
    pub fn fill(&mut self, text: &[u8], row: &mut RowBuilder<'_>) -> Result<(), RecordError> {
        if self.fields.len() != self.width
            && !(self.format.has_trailing_delimiter && self.has_spare_field())
        {
            return Err(record_error(self.wrong_width(text)));
        }
        let locale = Some(self.format.locale).filter(|locale| *locale != TextLocale::default());
        for (column, at) in &self.mapping {
            let field = self.fields[*at];
            let raw = &text[field.start..field.end];
            if !field.quoted && raw == self.format.null {
                row.set_by(*column, |column| column.push_null())?;
            } else {
                let value = if field.escaped {
                    unescape(raw, self.format.quote, &mut self.unescaped)
                } else {
                    raw
                };
                let set = match &locale {
                    Some(locale) => {
                        row.set_by(*column, |column| column.push_localized(value, locale))
                    }
                    None => row.set_text(*column, value),
                };
                match set {
                    Err(_)
                        if value.trim_ascii().is_empty()
                            && row.column(*column).rejects_blanks() =>
                    {
                        row.set_by(*column, |column| column.push_null())?
                    }
                    other => other?,
                }
            }
        }
        Ok(())
    }

    /// Fills a row from a message that holds one record.
    pub(crate) fn fill_message(
        &mut self,
        message: &[u8],
        row: &mut RowBuilder<'_>,
    ) -> Result<(), RecordError> {
        let message = message.strip_prefix(crate::transcode::BYTE_ORDER_MARK).unwrap_or(message);
        let why = match self.split(message, true) {
            CsvSplit::Record { len, .. } if len == message.len() => return self.fill(message, row),
            CsvSplit::Record { .. } => "the message has more than one record",
            CsvSplit::Malformed { why, .. } => why,
            CsvSplit::Incomplete => "the record does not end",
        };
        Err(record_error(Error::user(SqlState::BAD_COPY_FORMAT, why)))
    }

    /// Whether the record has one field too many, which is empty.
    fn has_spare_field(&self) -> bool {
        matches!(self.fields.get(self.width..), Some([CsvField { start, end, quoted: false, .. }]) if start == end)
    }

    #[cold]
    fn wrong_width(&mut self, text: &[u8]) -> Error {
        let (found, width) = (self.fields.len(), self.width);
        let record = &text[..self.fields[found - 1].end];
        let splits_right = |other: &u8| {
            width > 1
                && *other != self.format.delimiter
                && record.split(|byte| byte == other).count() == width
        };
        let other = DELIMITERS.into_iter().find(splits_right);
        let message = match found < width {
            true => format!("missing data: the record has {found} of {width} fields"),
            false => format!(
                "extra data after the last of {width} fields: \"{}\"",
                crate::convert::shown(self.value(text, width))
            ),
        };
        let error = Error::user(SqlState::BAD_COPY_FORMAT, message);
        match other {
            Some(other) => error.with_hint(delimiter_hint(other)),
            None if self.has_spare_field() => error.with_hint(
                "If each row ends with a delimiter, set the option trailing_delimiter to 'true'.",
            ),
            None if text.starts_with(b"#") => {
                error.with_hint("If it is a comment, set the option comment to '#'.")
            }
            None => error,
        }
    }

    fn value<'a>(&'a mut self, text: &'a [u8], at: usize) -> &'a [u8] {
        let field = self.fields[at];
        let raw = &text[field.start..field.end];
        if field.escaped { unescape(raw, self.format.quote, &mut self.unescaped) } else { raw }
    }
}

fn delimiter_hint(delimiter: u8) -> String {
    format!(
        "The delimiter seems to be '{0}': write delimiter = '{0}' after ENCODE CSV.",
        delimiter.escape_ascii()
    )
}

/// Hands over the fields of each record of a text: commas, double quotes, an empty unquoted field
/// is `None`. Blank lines are left out.
pub fn each_record<E: From<Error>>(
    text: &str,
    mut take: impl FnMut(Vec<Option<String>>) -> Result<(), E>,
) -> Result<(), E> {
    let mut decoder = CsvDecoder::new(CsvFormat::default(), &[]);
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text).as_bytes();
    let mut records = 0;
    while !rest.is_empty() {
        let len = match decoder.split(rest, true) {
            CsvSplit::Record { len, .. } => len,
            CsvSplit::Malformed { why, .. } => {
                return Err(Error::user(
                    SqlState::BAD_COPY_FORMAT,
                    format!("CSV record {}: {why}", records + 1),
                )
                .into());
            }
            CsvSplit::Incomplete => {
                return Err(Error::internal("the last CSV record does not end").into());
            }
        };
        if !decoder.is_blank() {
            let field = |at: usize| {
                let is_null = !decoder.fields[at].quoted
                    && decoder.fields[at].start == decoder.fields[at].end;
                (at, is_null)
            };
            let fields: Vec<(usize, bool)> = (0..decoder.fields.len()).map(field).collect();
            let text = |(at, is_null): (usize, bool)| {
                (!is_null).then(|| String::from_utf8_lossy(decoder.value(rest, at)).into_owned())
            };
            take(fields.into_iter().map(text).collect())?;
            records += 1;
        }
        rest = &rest[len..];
    }
    Ok(())
}

/// Finds the closing quote of the field whose opening quote is at `start`, and whether doubled
/// quotes are inside; counts line breaks. A quote at the text's very end counts as closing: the
/// caller waits for more text there unless it is the last.
fn quoted_end(
    text: &[u8],
    start: usize,
    quote: u8,
    newline: u8,
    lines: &mut u64,
) -> Option<(usize, bool)> {
    let (mut i, mut escaped) = (start + 1, false);
    while i < text.len() {
        if text[i] == quote {
            match text.get(i + 1) {
                Some(&b) if b == quote => {
                    escaped = true;
                    i += 1;
                }
                _ => return Some((i, escaped)),
            }
        } else if text[i] == newline {
            *lines += 1;
        }
        i += 1;
    }
    None
}

/// Rejects the first line of the text.
fn malformed(text: &[u8], newline: u8, why: &'static str) -> CsvSplit {
    let len = text.iter().position(|&b| b == newline).map_or(text.len(), |n| n + 1);
    CsvSplit::Malformed { len, lines: 1, why }
}

/// Doubled quotes to single ones.
fn unescape<'a>(raw: &[u8], quote: u8, out: &'a mut Vec<u8>) -> &'a [u8] {
    out.clear();
    let mut i = 0;
    while i < raw.len() {
        out.push(raw[i]);
        i += if raw[i] == quote { 2 } else { 1 };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(text: &str, last: bool) -> Vec<String> {
        let mut decoder = CsvDecoder::new(CsvFormat::default(), &[]);
        let (mut out, mut at) = (vec![], 0);
        while at < text.len() {
            let rest = &text.as_bytes()[at..];
            match decoder.split(rest, last) {
                CsvSplit::Incomplete => {
                    out.push("incomplete".into());
                    break;
                }
                CsvSplit::Record { len, lines } => {
                    let n = decoder.fields.len();
                    let values: Vec<_> = (0..n)
                        .map(|i| String::from_utf8_lossy(decoder.value(rest, i)).into_owned())
                        .collect();
                    out.push(format!("{lines}:{}", values.join("|")));
                    at += len;
                }
                CsvSplit::Malformed { len, why, .. } => {
                    out.push(why.into());
                    at += len;
                }
            }
        }
        out
    }

    #[test]
    fn records_and_fields_are_found() {
        assert_eq!(records("a,b\r\nc,\n", false), ["1:a|b", "1:c|"]);
        assert_eq!(
            records("\"x\ny\",\"say \"\"hi\"\"\"\nz,1\n", false),
            ["2:x\ny|say \"hi\"", "1:z|1"]
        );
        assert_eq!(records("a,b", false), ["incomplete"]);
        assert_eq!(records("a,b", true), ["1:a|b"]);
        assert_eq!(records("a,\"b\"", false), ["incomplete"]);
        assert_eq!(records("a,\"b\"", true), ["1:a|b"]);
        assert_eq!(records("a,\"b\"\"\"", true), ["1:a|b\""]);
        assert_eq!(records("a,\"b\"\"\"", false), ["incomplete"]);
        assert_eq!(records("a,\"b\"\r", false), ["incomplete"]);
        assert_eq!(records("a,\"b\"\r", true), ["1:a|b"]);
        assert_eq!(records("it's 5\" wide,b\n", false), ["1:it's 5\" wide|b"]);
        assert_eq!(records("\n\na\n", false), ["1:", "1:", "1:a"]);
        assert_eq!(records("\"\",x\n", false), ["1:|x"]);
    }

    #[test]
    fn whole_texts_become_records() {
        let read = |text: &str| {
            let show = |f: Option<String>| f.unwrap_or_else(|| "NULL".into());
            let mut records = Vec::new();
            let read = each_record::<Error>(text, |r| {
                records.push(r.into_iter().map(show).collect::<Vec<_>>().join("|"));
                Ok(())
            });
            read.map(|()| records).map_err(|e| e.to_string())
        };
        assert_eq!(
            read("a,b\r\n1,\"x, \"\"y\"\"\nz\"\n\n,\"\"\n").unwrap(),
            ["a|b", "1|x, \"y\"\nz", "NULL|"]
        );
        assert_eq!(read("\u{feff}a,b\n1,").unwrap(), ["a|b", "1|NULL"]);
        assert_eq!(read("").unwrap(), Vec::<String>::new());
        assert!(read("\"a").unwrap_err().contains("unterminated"));
        assert!(read("\"a\"b").unwrap_err().contains("closing quote"));
    }

    #[test]
    fn a_stray_quote_costs_its_own_line() {
        assert_eq!(
            records("\"open,1\nb,2\nc,3\n", true),
            ["unterminated quoted field", "1:b|2", "1:c|3"]
        );
        assert_eq!(records("\"a\"x,1\nb,2\n", true), ["text after a closing quote", "1:b|2"]);
        assert_eq!(records("\"open,1\nb,2\n", false), ["incomplete"]);
    }
}

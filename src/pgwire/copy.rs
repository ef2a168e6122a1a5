//! The formats of COPY: text and CSV lines to columns, and rows to lines.
//!
//! [`CopyOptions`] selects the format. Records end at `\n` or `\r\n` outside quotes. Parse errors
//! name their line and column.

use arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_env::watchdog;
use eddyline_session::CopyOptions;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::sync::Arc;

/// So much data without a line feed has carriage returns for line ends, if it has any (classic Mac
/// OS).
const MAX_FIRST_LINE_BYTES: usize = 4 << 20;

fn bad_copy_format(message: impl Into<String>) -> Error {
    Error::user(SqlState::BAD_COPY_FORMAT, message)
}

/// How far text or CSV data has been read.
#[derive(Default)]
pub(crate) struct TextPosition {
    newline: Option<u8>,
    lines: usize,
    /// The end marker was read.
    has_ended: bool,
}

/// Reads the complete records at the start of some data. Also returns their length.
pub(crate) fn read(
    format: &CopyOptions,
    encoding: ClientEncoding,
    columns: &[(String, DataType)],
    data: &[u8],
    position: &mut TextPosition,
    is_last: bool,
) -> Result<(RecordBatch, usize)> {
    let schema = Arc::new(Schema::new(
        columns.iter().map(|(n, t)| Field::new(n, t.clone(), true)).collect::<Vec<_>>(),
    ));
    if position.has_ended {
        return Ok((RecordBatch::new_empty(schema), data.len()));
    }
    let is_newline = |byte: &u8| {
        data.contains(byte) && (*byte == b'\n' || is_last || data.len() > MAX_FIRST_LINE_BYTES)
    };
    position.newline = position.newline.or_else(|| b"\n\r".iter().copied().find(is_newline));
    let newline = position.newline.unwrap_or(b'\n');
    let data =
        if is_last { data } else { &data[..memchr::memrchr(newline, data).map_or(0, |at| at + 1)] };
    let text = encoding.decode(data)?;
    let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
    let forced = format
        .force_null
        .among(&names)?
        .into_iter()
        .zip(format.force_not_null.among(&names)?)
        .collect();
    let mut records = CopyRecordReader {
        format,
        forced,
        newline,
        rest: &text,
        is_last,
        position,
        fields: Vec::new(),
    };
    if format.header && records.position.lines == 0 {
        let is_complete = records.next_record()? || is_last;
        if is_complete && format.header_match {
            check_header(&records.fields, columns)?;
        }
    }
    let mut block = CopyRecordBlock::new(columns.len());
    while records.next_record()? {
        block.push(&mut records.fields, columns, records.position.lines)?;
    }
    // The other encodings have one byte for each character.
    let left = if encoding.is_utf8() { records.rest.len() } else { records.rest.chars().count() };
    Ok((block.finish(&schema, columns)?, data.len() - left))
}

/// HEADER MATCH.
fn check_header(names: &[Option<Cow<'_, str>>], columns: &[(String, DataType)]) -> Result<()> {
    if names.len() != columns.len() {
        return Err(bad_copy_format(format!(
            "wrong number of fields in header line: got {}, expected {}",
            names.len(),
            columns.len()
        )));
    }
    for (number, (name, (expected, _))) in names.iter().zip(columns).enumerate() {
        let got = name.as_deref().map_or("null value".to_owned(), |n| format!("\"{n}\""));
        if name.as_deref() != Some(expected) {
            return Err(bad_copy_format(format!(
                "column name mismatch in header line field {}: got {got}, expected \"{expected}\"",
                number + 1
            )));
        }
    }
    Ok(())
}

/// Records buffered for conversion to columns.
struct CopyRecordBlock<'a> {
    fields: Vec<Vec<Option<Cow<'a, str>>>>,
    /// The line on which each record ended.
    lines: Vec<usize>,
}

impl<'a> CopyRecordBlock<'a> {
    fn new(columns: usize) -> Self {
        CopyRecordBlock { fields: vec![Vec::new(); columns], lines: Vec::new() }
    }

    fn push(
        &mut self,
        fields: &mut Vec<Option<Cow<'a, str>>>,
        columns: &[(String, DataType)],
        line: usize,
    ) -> Result<()> {
        // A table without columns is sent as empty lines.
        if columns.is_empty() && fields.len() == 1 {
            self.lines.push(line);
            return Ok(());
        }
        if fields.len() > columns.len() {
            return Err(bad_copy_format("extra data after last expected column")
                .with_detail(format!("COPY, line {line}")));
        }
        if let Some((name, _)) = columns.get(fields.len()) {
            return Err(bad_copy_format(format!("missing data for column \"{name}\""))
                .with_detail(format!("COPY, line {line}")));
        }
        self.fields.iter_mut().zip(fields.drain(..)).for_each(|(column, field)| column.push(field));
        self.lines.push(line);
        Ok(())
    }

    fn finish(self, schema: &Arc<Schema>, columns: &[(String, DataType)]) -> Result<RecordBatch> {
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(columns.len());
        for ((name, data_type), fields) in columns.iter().zip(&self.fields) {
            let texts: Vec<Option<&str>> = fields.iter().map(Option::as_deref).collect();
            arrays.push(parse_column(data_type, &texts).map_err(|e| {
                // Find the offending record only after a failure.
                let wrong =
                    texts.iter().position(|t| parse_column(data_type, &[*t]).is_err()).unwrap_or(0);
                e.with_detail(format!(
                    "COPY, line {}, column {name}: \"{}\"",
                    self.lines[wrong],
                    texts[wrong].unwrap_or_default()
                ))
            })?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.lines.len()));
        Ok(RecordBatch::try_new_with_options(schema.clone(), arrays, &options)?)
    }
}

/// Splits text into records and fields.
struct CopyRecordReader<'a, 'f> {
    format: &'f CopyOptions,
    /// FORCE_NULL and FORCE_NOT_NULL of each column.
    forced: Vec<(bool, bool)>,
    newline: u8,
    rest: &'a str,
    /// No data follows `rest`.
    is_last: bool,
    position: &'f mut TextPosition,
    /// Of the last record.
    fields: Vec<Option<Cow<'a, str>>>,
}

impl<'a> CopyRecordReader<'a, '_> {
    /// Returns `false` if no complete record is left.
    fn next_record(&mut self) -> Result<bool> {
        self.fields.clear();
        if self
            .rest
            .strip_prefix("\\.")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['\n', '\r']))
        {
            self.rest = "";
            self.position.has_ended = true;
        }
        if self.rest.is_empty() {
            return Ok(false);
        }
        if self.simple_record().is_some() {
            return Ok(true);
        }
        self.fields.clear();
        if self.format.csv { self.csv_record() } else { self.text_record() }
    }

    fn advance(&mut self, end: usize, lines: usize) {
        self.rest = self.rest.get(end + 1..).unwrap_or("");
        self.position.lines += lines;
    }

    /// The fast path: one line whose fields need no unescaping.
    fn simple_record(&mut self) -> Option<()> {
        let format = self.format;
        let ascii = |character: char| u8::try_from(character).ok().filter(u8::is_ascii);
        let delimiter = ascii(format.delimiter)?;
        let special = if format.csv { ascii(format.quote)? } else { b'\\' };
        let end = memchr::memchr(self.newline, self.rest.as_bytes()).unwrap_or(self.rest.len());
        let mut line = self.rest[..end].strip_suffix('\r').unwrap_or(&self.rest[..end]);
        loop {
            let mut length =
                memchr::memchr2(delimiter, special, line.as_bytes()).unwrap_or(line.len());
            let mut text = &line[..length];
            let is_special = line.as_bytes().get(length) == Some(&special);
            if is_special && format.csv && length == 0 {
                length =
                    2 + memchr::memchr2(special, ascii(format.escape)?, &line.as_bytes()[1..])?;
                text = line[1..length].strip_suffix(format.quote)?;
            } else if is_special && !format.csv && line.starts_with("\\N") && format.null == "\\N" {
                length = 2;
                text = &line[..length];
            }
            self.fields.push(self.unless_null(Cow::Borrowed(text), is_special && format.csv));
            if length == line.len() {
                self.advance(end, 1);
                return Some(());
            }
            line = line[length..].strip_prefix(format.delimiter)?;
        }
    }

    fn text_record(&mut self) -> Result<bool> {
        let rest = self.rest;
        // A line end after a backslash is data.
        let is_end = |at: &usize| {
            rest[..*at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 0
        };
        let Some(end) = memchr::memchr_iter(self.newline, rest.as_bytes())
            .find(is_end)
            .or(self.is_last.then_some(rest.len()))
        else {
            return Ok(false);
        };
        self.advance(end, 1);
        let line = rest[..end].strip_suffix('\r').unwrap_or(&rest[..end]);
        let mut start = 0;
        let mut escaped = false;
        for (at, c) in line.char_indices() {
            if escaped {
                escaped = false;
            } else if c == '\\' {
                escaped = true;
            } else if c == self.format.delimiter {
                self.fields.push(self.text_field(&line[start..at])?);
                start = at + c.len_utf8();
            }
        }
        self.fields.push(self.text_field(&line[start..])?);
        Ok(true)
    }

    fn text_field(&self, field: &'a str) -> Result<Option<Cow<'a, str>>> {
        if field == self.format.null {
            return Ok(None);
        }
        if !field.contains('\\') {
            return Ok(Some(Cow::Borrowed(field)));
        }
        let mut out: Vec<u8> = Vec::with_capacity(field.len());
        let mut bytes = field.bytes().peekable();
        while let Some(byte) = bytes.next() {
            if byte != b'\\' {
                out.push(byte);
                continue;
            }
            match bytes.next() {
                None => out.push(b'\\'),
                Some(b'b') => out.push(8),
                Some(b'f') => out.push(12),
                Some(b'n') => out.push(b'\n'),
                Some(b'r') => out.push(b'\r'),
                Some(b't') => out.push(b'\t'),
                Some(b'v') => out.push(11),
                Some(b'x') if bytes.peek().is_some_and(u8::is_ascii_hexdigit) => {
                    out.push(number(&mut bytes, 16, 2, 0))
                }
                Some(digit @ b'0'..=b'7') => {
                    out.push(number(&mut bytes, 8, 2, u32::from(digit - b'0')))
                }
                Some(other) => out.push(other),
            }
        }
        let text = String::from_utf8(out).map_err(|_| {
            Error::user(SqlState("22021"), "invalid byte sequence for encoding \"UTF8\"")
        })?;
        Ok(Some(Cow::Owned(text)))
    }

    fn csv_record(&mut self) -> Result<bool> {
        let format = self.format;
        let (mut current, mut quoted, mut in_quotes) = (String::new(), false, false);
        let mut lines = 1;
        let mut chars = self.rest.char_indices().peekable();
        let mut end = self.rest.len();
        while let Some((at, c)) = chars.next() {
            if in_quotes {
                let next = chars.peek().map(|(_, c)| *c);
                if c == format.escape
                    && next.is_some_and(|n| n == format.quote || n == format.escape)
                {
                    current.extend(next);
                    chars.next();
                } else if c == format.quote {
                    in_quotes = false;
                } else {
                    lines += usize::from(c == '\n');
                    current.push(c);
                }
            } else if c == format.quote {
                in_quotes = true;
                quoted = true;
            } else if c == format.delimiter {
                self.fields.push(
                    self.unless_null(
                        std::mem::take(&mut current).into(),
                        std::mem::take(&mut quoted),
                    ),
                );
            } else if c == char::from(self.newline) {
                end = at;
                break;
            } else if !(c == '\r' && chars.peek().is_none_or(|(_, n)| *n == '\n')) {
                current.push(c);
            }
        }
        if in_quotes {
            let error = bad_copy_format("unterminated CSV quoted field")
                .with_detail(format!("COPY, line {}", self.position.lines + lines));
            return if self.is_last { Err(error) } else { Ok(false) };
        }
        self.fields.push(self.unless_null(current.into(), quoted));
        self.advance(end, lines);
        Ok(true)
    }

    /// The record's next field.
    fn unless_null(&self, text: Cow<'a, str>, is_quoted: bool) -> Option<Cow<'a, str>> {
        if text != self.format.null {
            return Some(text);
        }
        let (force_null, force_not_null) =
            self.forced.get(self.fields.len()).copied().unwrap_or_default();
        let may_be_null = if is_quoted { force_null } else { !force_not_null };
        (!may_be_null).then_some(text)
    }
}

/// Parses up to `digits` more digits of a numeric escape.
fn number(
    bytes: &mut std::iter::Peekable<std::str::Bytes<'_>>,
    base: u32,
    digits: usize,
    first: u32,
) -> u8 {
    let mut value = first;
    for _ in 0..digits {
        let Some(digit) = bytes.peek().and_then(|b| (*b as char).to_digit(base)) else { break };
        value = value * base + digit;
        bytes.next();
    }
    value as u8
}

/// Writes lines for rows.
pub(crate) struct CopyLineWriter<'a> {
    format: &'a CopyOptions,
    /// FORCE_QUOTE of each column.
    quoted: Vec<bool>,
    field: Vec<u8>,
}

impl<'a> CopyLineWriter<'a> {
    pub fn new(format: &'a CopyOptions, schema: &Schema) -> Result<Self> {
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        Ok(CopyLineWriter { format, quoted: format.force_quote.among(&names)?, field: Vec::new() })
    }

    /// The header line.
    pub fn header(&mut self, schema: &Schema, out: &mut Vec<u8>) {
        for (i, field) in schema.fields().iter().enumerate() {
            self.field.clear();
            self.field.extend_from_slice(field.name().as_bytes());
            self.separator(i, out);
            self.put(false, out);
        }
        out.push(b'\n');
    }

    /// One row; `arrays` and `columns` belong together.
    pub fn row(
        &mut self,
        arrays: &[ArrayRef],
        columns: &[TextColumn<'_>],
        row: usize,
        out: &mut Vec<u8>,
    ) {
        watchdog::safepoint();
        for (i, (array, column)) in arrays.iter().zip(columns).enumerate() {
            self.separator(i, out);
            if array.is_null(row) || matches!(column, TextColumn::Null) {
                out.extend_from_slice(self.format.null.as_bytes());
                continue;
            }
            self.field.clear();
            column.write(row, &mut self.field);
            self.put(self.quoted[i], out);
        }
        out.push(b'\n');
    }

    fn separator(&self, index: usize, out: &mut Vec<u8>) {
        if index > 0 {
            let mut bytes = [0; 4];
            out.extend_from_slice(self.format.delimiter.encode_utf8(&mut bytes).as_bytes());
        }
    }

    fn put(&self, is_quoted: bool, out: &mut Vec<u8>) {
        let text = String::from_utf8_lossy(&self.field);
        let format = self.format;
        if !format.csv {
            for c in text.chars() {
                match c {
                    '\\' => out.extend_from_slice(b"\\\\"),
                    '\n' => out.extend_from_slice(b"\\n"),
                    '\r' => out.extend_from_slice(b"\\r"),
                    '\t' => out.extend_from_slice(b"\\t"),
                    '\u{8}' => out.extend_from_slice(b"\\b"),
                    '\u{b}' => out.extend_from_slice(b"\\v"),
                    '\u{c}' => out.extend_from_slice(b"\\f"),
                    c => {
                        if c == format.delimiter {
                            out.push(b'\\');
                        }
                        out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                }
            }
            return;
        }
        let special =
            |c: char| c == format.delimiter || c == format.quote || c == '\n' || c == '\r';
        if !is_quoted && *text != *format.null && !text.contains(special) && text != "\\." {
            out.extend_from_slice(text.as_bytes());
            return;
        }
        let mut quoted = String::with_capacity(text.len() + 2);
        quoted.push(format.quote);
        for c in text.chars() {
            if c == format.quote || c == format.escape {
                quoted.push(format.escape);
            }
            quoted.push(c);
        }
        quoted.push(format.quote);
        out.extend_from_slice(quoted.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy_in::read_all;
    use arrow::array::AsArray;
    use eddyline_env::random;
    use rand::RngExt;

    fn text() -> CopyOptions {
        CopyOptions::default()
    }

    fn csv() -> CopyOptions {
        CopyOptions { csv: true, delimiter: ',', null: String::new(), ..text() }
    }

    fn columns() -> Vec<(String, DataType)> {
        vec![("a".into(), DataType::Int32), ("b".into(), DataType::Utf8)]
    }

    fn rows(format: &CopyOptions, data: &str) -> Vec<(Option<i32>, Option<String>)> {
        let batch = read_all(format, &columns(), data.as_bytes()).unwrap_or_else(|e| panic!("{e}"));
        let (a, b) = (
            batch.column(0).as_primitive::<arrow::datatypes::Int32Type>(),
            batch.column(1).as_string::<i32>(),
        );
        (0..batch.num_rows())
            .map(|r| {
                (a.is_valid(r).then(|| a.value(r)), b.is_valid(r).then(|| b.value(r).to_owned()))
            })
            .collect()
    }

    #[test]
    fn text_lines_are_read() {
        let data = "1\tx\\ty\\\\\\x41\\101\r\n\\N\t\\N\n3\t\n\\.\nignored";
        let expected =
            vec![(Some(1), Some("x\ty\\AA".into())), (None, None), (Some(3), Some(String::new()))];
        assert_eq!(rows(&text(), data), expected);
    }

    #[test]
    fn csv_lines_are_read() {
        let data = "1,\"a \"\"b\"\"\nc\"\r\n,\n3,\"\"\n4,é";
        let expected = vec![
            (Some(1), Some("a \"b\"\nc".into())),
            (None, None),
            (Some(3), Some(String::new())),
            (Some(4), Some("é".into())),
        ];
        assert_eq!(rows(&csv(), data), expected);
        let header = CopyOptions { header: true, delimiter: ';', ..csv() };
        assert_eq!(rows(&header, "a;b\n7;x"), [(Some(7), Some("x".into()))]);
        let matched = CopyOptions { header_match: true, ..header };
        assert_eq!(rows(&matched, "a;b\n7;x"), [(Some(7), Some("x".into()))]);
        for wrong in ["b;a\n7;x", "a\n7;x", ""] {
            assert_eq!(
                read_all(&matched, &columns(), wrong.as_bytes()).unwrap_err().sqlstate(),
                SqlState::BAD_COPY_FORMAT,
                "{wrong}"
            );
        }
    }

    #[test]
    fn what_cannot_be_read_names_its_line() {
        for (format, data, message, detail) in [
            (
                text(),
                "1\ta\nx\tb\n",
                "invalid input syntax for type integer: \"x\"",
                "COPY, line 2, column a: \"x\"",
            ),
            (text(), "1\n", "missing data for column \"b\"", "COPY, line 1"),
            (text(), "1\t2\t3\n", "extra data after last expected column", "COPY, line 1"),
            (csv(), "1,\"a\nb\"\n2,\"c", "unterminated CSV quoted field", "COPY, line 3"),
        ] {
            let error = read_all(&format, &columns(), data.as_bytes()).unwrap_err();
            assert_eq!((error.message(), error.detail()), (message, Some(detail)));
        }
        assert!(read_all(&text(), &columns(), b"1\t\xff\n").is_err());
    }

    #[test]
    fn what_is_written_is_read_back() {
        for seed in 0..2000 {
            let mut rng = random::seeded(seed);
            let format = if rng.random() { text() } else { csv() };
            let letters = ['a', '"', ',', '\\', '\n', '\r', '\t', '.', 'N', 'é', ' '];
            let values: Vec<Option<String>> = (0..rng.random_range(0..6))
                .map(|_| {
                    rng.random_bool(0.8).then(|| {
                        (0..rng.random_range(0..5))
                            .map(|_| letters[rng.random_range(0..letters.len())])
                            .collect()
                    })
                })
                .collect();
            let numbers = parse_column(&DataType::Int32, &vec![Some("1"); values.len()]).unwrap();
            let texts = parse_column(
                &DataType::Utf8,
                &values.iter().map(Option::as_deref).collect::<Vec<_>>(),
            )
            .unwrap();
            let arrays = [numbers, texts];
            let shown: Vec<TextColumn<'_>> =
                arrays.iter().map(|a| TextColumn::new(a.as_ref())).collect();
            let mut out = Vec::new();
            let mut writer = CopyLineWriter::new(
                &format,
                &Schema::new(
                    ["n", "t"].map(|name| Field::new(name, DataType::Null, true)).to_vec(),
                ),
            )
            .unwrap();
            (0..values.len()).for_each(|row| writer.row(&arrays, &shown, row, &mut out));
            let out = String::from_utf8(out).unwrap();
            let back: Vec<Option<String>> = rows(&format, &out).into_iter().map(|r| r.1).collect();
            assert_eq!(back, values, "seed {seed}: {out:?}");
        }
    }
}

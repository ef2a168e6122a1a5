//! Reads the start of a CSV file whose columns are unknown.

use super::header::TITLE_LINES;
use super::{CsvDecoder, CsvFormat, CsvOptions, CsvSplit, CsvStart, DELIMITERS, DETECTED_COMMENT};
use crate::convert::{column_name, shown};
use crate::infer::SchemaSampler;
use eddyline_types::{Error, Result, SqlState};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

/// Records that decide the delimiter.
const SNIFFED_RECORDS: usize = 200;

/// Numbers the empty and the repeated names of a header.
pub(super) fn distinct_names(header: &[String]) -> Vec<String> {
    let mut taken = BTreeSet::from_iter(header.iter().cloned());
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let names = header.iter().enumerate().map(|(at, name)| {
        let mut numbered = match *counts.entry(name).and_modify(|count| *count += 1).or_insert(1) {
            _ if name.is_empty() => format!("column_{}", at + 1),
            1 => return name.clone(),
            count => format!("{name}_{count}"),
        };
        while !taken.insert(numbered.clone()) {
            numbered.push_str("_2");
        }
        numbered
    });
    names.collect()
}

/// The trimmed fields of each well-formed record. Blank lines are left out.
fn records(
    format: CsvFormat,
    mut text: &[u8],
    is_whole: bool,
) -> impl Iterator<Item = Vec<String>> {
    let mut decoder = CsvDecoder::new(format, &[]);
    std::iter::from_fn(move || {
        while !text.is_empty() {
            let record = text;
            let split = decoder.split(record, is_whole);
            let (CsvSplit::Record { len, .. } | CsvSplit::Malformed { len, .. }) = split else {
                break;
            };
            text = &text[len..];
            if matches!(split, CsvSplit::Record { .. }) && !decoder.is_skipped(record, usize::MAX) {
                let fields = 0..decoder.fields.len().min(crate::infer::MAX_COLUMNS + 1);
                return Some(
                    fields
                        .map(|at| {
                            String::from_utf8_lossy(decoder.value(record, at).trim_ascii())
                                .into_owned()
                        })
                        .collect(),
                );
            }
        }
        None
    })
}

/// The most frequent number of fields, with its frequency first. Titles above the records do not
/// count.
fn usual_width(records: impl Iterator<Item = Vec<String>>) -> (usize, usize) {
    let widths: Vec<usize> = records.take(SNIFFED_RECORDS).map(|record| record.len()).collect();
    let titles = widths
        .iter()
        .take(TITLE_LINES)
        .position(|width| *width > 1)
        .filter(|at| at + 1 < widths.len())
        .unwrap_or(0);
    widths[titles..]
        .iter()
        .map(|width| (widths[titles..].iter().filter(|other| *other == width).count(), *width))
        .max()
        .unwrap_or_default()
}

/// Whether a space follows every delimiter of the first line, and nearly every one after it.
fn is_padded(text: &[u8], delimiter: u8) -> bool {
    let counts = |part: &[u8]| {
        let pairs = part.windows(2).filter(|pair| pair[0] == delimiter).take(10 * SNIFFED_RECORDS);
        pairs.fold((0, 0), |(all, padded), pair| (all + 1, padded + usize::from(pair[1] == b' ')))
    };
    let (first, rest) =
        (counts(&text[..memchr::memchr2(b'\n', b'\r', text).unwrap_or(text.len())]), counts(text));
    delimiter != b' ' && first.0 > 0 && first.0 == first.1 && 4 * rest.1 > 3 * rest.0
}

/// Whether the records of `width` fields end with an empty one, which the line above them lacks.
fn has_trailing_delimiters(records: impl Iterator<Item = Vec<String>>, width: usize) -> bool {
    let records = Vec::from_iter(records.take(SNIFFED_RECORDS));
    let first = records.iter().position(|record| record.len() == width).unwrap_or(0);
    let mut full = records.iter().filter(|record| record.len() == width);
    width > 2
        && first > 0
        && records[first - 1].len() == width - 1
        && full.all(|record| record[width - 1].is_empty())
}

fn title_or_header(line: &str) -> Error {
    let message = format!("the line \"{}\" may be a title or the header", shown(line.as_bytes()));
    Error::user(SqlState::BAD_COPY_FORMAT, message)
}

impl SchemaSampler {
    /// Adds a CSV file, or its start unless `is_whole`.
    pub fn add_csv(&mut self, text: &[u8], is_whole: bool, options: &CsvOptions) -> Result<()> {
        let CsvStart::Found { decoder, bytes, .. } =
            (CsvOptions { without_header: true, ..options.clone() }).open(text, is_whole, &[])
        else {
            return Ok(());
        };
        let comment = options
            .format
            .comment
            .or_else(|| self.detect_comments(&text[bytes..], is_whole, &decoder.format));
        let split = |delimiter| {
            let skips_initial_space =
                options.format.skips_initial_space || is_padded(&text[bytes..], delimiter);
            let format =
                CsvFormat { delimiter, skips_initial_space, comment, ..decoder.format.clone() };
            records(format, &text[bytes..], is_whole)
        };
        let is_stated = options.has_delimiter || text.starts_with(b"sep=");
        let candidates = if is_stated { &[decoder.format.delimiter][..] } else { &DELIMITERS };
        let scored =
            candidates.iter().map(|delimiter| (usual_width(split(*delimiter)), *delimiter));
        let ((_, width), delimiter) = scored
            .filter(|((_, width), _)| *width > 1)
            .max()
            .unwrap_or(((0, 1), decoder.format.delimiter));
        self.options.extend(
            is_padded(&text[bytes..], delimiter).then(|| ("skip_initial_space", "true".to_owned())),
        );
        let quote = options.format.quote;
        if text.windows(4).any(|bytes| bytes[..3] == [delimiter, quote, quote] && bytes[3] != quote)
        {
            self.notes.insert(
                "in a text column, an empty field in quotes is an empty string, not NULL"
                    .to_owned(),
            );
        }
        self.has_semicolons |= delimiter == b';';
        self.has_other_delimiters |= delimiter != b';';
        if options.without_header {
            self.options.extend(
                (!is_stated && delimiter != b',')
                    .then(|| ("delimiter", delimiter.escape_ascii().to_string())),
            );
            return self
                .add_records(&vec![String::new(); width], split(delimiter), options)
                .map(drop);
        }
        let has_spare = options.format.has_trailing_delimiter
            || has_trailing_delimiters(split(delimiter), width);
        self.options.extend(has_spare.then(|| ("trailing_delimiter", "true".to_owned())));
        let width = if has_spare && has_trailing_delimiters(split(delimiter), width) {
            width - 1
        } else {
            width
        };
        let trimmed = split(delimiter).map(|mut record| {
            let is_long = has_spare && record.len() == width + 1;
            record.pop_if(|last| is_long && last.is_empty());
            record
        });
        self.add_under_header(trimmed.peekable(), width, options)
    }

    /// The mark of comments, if the file has lines that begin with `#`, and none of them is a record.
    fn detect_comments(&mut self, text: &[u8], is_whole: bool, format: &CsvFormat) -> Option<u8> {
        let lines = text.split(|byte| *byte == format.newline);
        let marked =
            Vec::from_iter(lines.filter(|line| line.starts_with(b"#")).take(SNIFFED_RECORDS));
        marked.first()?;
        let plain = |delimiter| CsvFormat { delimiter, comment: Some(b'#'), ..format.clone() };
        let widths = DELIMITERS
            .map(|delimiter| (usual_width(records(plain(delimiter), text, is_whole)), delimiter));
        let ((_, width), delimiter) =
            widths.into_iter().filter(|((_, width), _)| *width > 1).max()?;
        let is_short = |line: &&[u8]| line.split(|byte| *byte == delimiter).count() < width;
        marked.iter().all(is_short).then(|| {
            self.options.insert("comment", DETECTED_COMMENT.to_owned());
            b'#'
        })
    }

    fn add_under_header(
        &mut self,
        mut records: Peekable<impl Iterator<Item = Vec<String>>>,
        width: usize,
        options: &CsvOptions,
    ) -> Result<()> {
        let doubtful = self.skip_titles(&mut records, width, options)?;
        let Some(found) = records.next() else { return Ok(()) };
        let trimmed = |name: &String| {
            name.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}').to_owned()
        };
        let is_header =
            self.add_records(&Vec::from_iter(found.iter().map(trimmed)), records, options)?;
        match doubtful.filter(|_| !is_header && !options.is_header_stated) {
            Some(title) => Err(title_or_header(&title)
                .with_hint("If it is a title, set the option skip_lines. Otherwise give it a name for each column.")),
            None => Ok(()),
        }
    }

    /// Skips the lines above the header of a file that has `width` columns. Returns the last of them,
    /// if that may be the header itself.
    fn skip_titles(
        &mut self,
        records: &mut Peekable<impl Iterator<Item = Vec<String>>>,
        width: usize,
        options: &CsvOptions,
    ) -> Result<Option<String>> {
        let has_titles = width > 2 || width == 2 && !options.is_header_stated;
        let is_title = |record: &Vec<String>| {
            has_titles && (record[1..].iter().all(String::is_empty) || record.len() < width)
        };
        let mut doubtful = None;
        for title in std::iter::from_fn(|| records.next_if(is_title)).take(TITLE_LINES - 1) {
            let is_name =
                !title[0].is_empty() && title[0].chars().all(|c| c.is_alphabetic() || c == '_');
            let has_names =
                title[1..].iter().any(|field| !field.is_empty()) && 2 * title.len() > width;
            doubtful = (is_name && title.len() == width || has_names).then(|| title[0].clone());
            if title[0].is_empty() {
                continue;
            }
            if width == 2 {
                return Err(title_or_header(&title[0])
                    .with_hint("Set the option skip_lines, or header to 'true'."));
            }
            self.notes.insert(format!(
                "the line \"{}\" above the header is skipped",
                shown(title[0].as_bytes())
            ));
        }
        Ok(doubtful)
    }

    /// Returns whether the types of the values show that the header is one.
    fn add_records(
        &mut self,
        header: &[String],
        records: impl Iterator<Item = Vec<String>>,
        options: &CsvOptions,
    ) -> Result<bool> {
        let fields = self.fields_of_header(&distinct_names(header), column_name)?;
        // Spreadsheets add columns without a name or a value.
        fields.iter().zip(header).for_each(|(at, name)| {
            self.fields[*at].is_kept |= !name.is_empty() || options.without_header
        });
        for record in records {
            if record.len() > 1 && record.iter().all(String::is_empty) {
                self.options.insert("skip_empty_rows", "true".to_owned());
            } else if record.len() == fields.len() {
                let values = fields.iter().zip(&record).filter(|(_, value)| {
                    !value.is_empty() && value.as_bytes() != options.format.null
                });
                values.for_each(|(at, value)| self.fields[*at].add_text(value, &self.styles));
            }
        }
        let typed = Vec::from_iter(
            fields
                .iter()
                .zip(header)
                .filter_map(|(at, name)| self.fields[*at].could_hold(name, &self.styles)),
        );
        if !options.is_header_stated && !typed.is_empty() && !typed.contains(&false) {
            let message = format!(
                "the first line looks like data, not like a header: \"{}\"",
                shown(header.join("\", \"").as_bytes())
            );
            return Err(Error::user(SqlState::BAD_COPY_FORMAT, message)
                .with_hint("Set the option header to 'false' or 'true', or set delimiter."));
        }
        Ok(typed.contains(&false))
    }

    /// Adds a message that holds one record.
    pub fn add_csv_message(
        &mut self,
        message: &[u8],
        format: &CsvFormat,
        has_delimiter: bool,
    ) -> Result<()> {
        let width = |delimiter| {
            records(CsvFormat { delimiter, ..format.clone() }, message, true)
                .next()
                .map_or(0, |record| record.len())
        };
        let is_likelier = |other: &u8| {
            *other != format.delimiter && width(*other) >= width(format.delimiter).max(2)
        };
        if !has_delimiter && self.fields.is_empty() && DELIMITERS.iter().any(is_likelier) {
            let message =
                format!("the fields may not be separated by commas: \"{}\"", shown(message));
            return Err(Error::user(SqlState::BAD_COPY_FORMAT, message)
                .with_hint("Set the option delimiter."));
        }
        let options = CsvOptions {
            format: format.clone(),
            has_delimiter: true,
            without_header: true,
            is_header_stated: true,
            skip_lines: 0,
            ..CsvOptions::default()
        };
        self.add_csv(message, true, &options)?;
        self.options.clear();
        Ok(())
    }
}

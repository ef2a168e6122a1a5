//! Reads the start of a CSV file whose columns are unknown.

use super::header::TITLE_LINES;
use super::{CsvDecoder, CsvFormat, CsvOptions, CsvSplit, CsvStart, DELIMITERS};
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

impl SchemaSampler {
    /// Adds a CSV file, or its start unless `is_whole`.
    pub fn add_csv(&mut self, text: &[u8], is_whole: bool, options: &CsvOptions) -> Result<()> {
        let CsvStart::Found { decoder, bytes, .. } =
            (CsvOptions { without_header: true, ..options.clone() }).open(text, is_whole, &[])
        else {
            return Ok(());
        };
        let split = |delimiter| {
            records(
                CsvFormat {
                    delimiter,
                    skips_initial_space: options.format.skips_initial_space
                        || is_padded(&text[bytes..], delimiter),
                    ..decoder.format.clone()
                },
                &text[bytes..],
                is_whole,
            )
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
        let mut records = split(delimiter).peekable();
        let mut header = vec![String::new(); width];
        if options.without_header {
            self.options.extend(
                (!is_stated && delimiter != b',')
                    .then(|| ("delimiter", delimiter.escape_ascii().to_string())),
            );
        } else {
            self.skip_titles(&mut records, width, options)?;
            let Some(found) = records.next() else { return Ok(()) };
            header = found
                .iter()
                .map(|name| {
                    name.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}').to_owned()
                })
                .collect();
        }
        self.add_records(&header, records, options)
    }

    /// Skips the lines above the header of a file that has `width` columns.
    fn skip_titles(
        &mut self,
        records: &mut Peekable<impl Iterator<Item = Vec<String>>>,
        width: usize,
        options: &CsvOptions,
    ) -> Result<()> {
        let has_titles = width > 2 || width == 2 && !options.is_header_stated;
        let is_title = |record: &Vec<String>| {
            has_titles && (record[1..].iter().all(String::is_empty) || 2 * record.len() <= width)
        };
        for title in std::iter::from_fn(|| records.next_if(is_title))
            .take(TITLE_LINES - 1)
            .filter(|title| !title[0].is_empty())
        {
            if width == 2 {
                let message = format!(
                    "the line \"{}\" may be a title or the header",
                    shown(title[0].as_bytes())
                );
                return Err(Error::user(SqlState::BAD_COPY_FORMAT, message)
                    .with_hint("Set the option skip_lines, or header to 'true'."));
            }
            self.notes.insert(format!(
                "the line \"{}\" above the header is skipped",
                shown(title[0].as_bytes())
            ));
        }
        Ok(())
    }

    fn add_records(
        &mut self,
        header: &[String],
        records: impl Iterator<Item = Vec<String>>,
        options: &CsvOptions,
    ) -> Result<()> {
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
        Ok(())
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
        };
        self.add_csv(message, true, &options)?;
        self.options.clear();
        Ok(())
    }
}

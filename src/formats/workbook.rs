//! Reads a sheet of an Excel workbook as CSV, so that headers, types and offsets work as in any text
//! file. A line of the text is the sheet's row of that number.

use crate::csv::CsvFormat;
use crate::number_format::PaddedFormat;
use crate::transcode::too_large;
use calamine::{Data, ExcelDateTime, Reader, SheetType, SheetVisible, Style, Xls, Xlsx};
use eddyline_types::{Error, Result, SqlState};
use std::collections::VecDeque;
use std::io::Cursor;

/// Of the file, which is held in memory.
pub const MAX_WORKBOOK_BYTES: u64 = 64 << 20;
/// Of its parts, and of the text.
const MAX_UNPACKED_BYTES: u64 = 512 << 20;
/// The number of 1 January 10000, from which on Excel shows no date.
const END_OF_DATES: f64 = 2_958_466.0;
const ZIP: &[u8] = b"PK\x03\x04";
const COMPOUND_FILE: &[u8] = b"\xd0\xcf\x11\xe0";

/// Whether a file that starts with these bytes may be a workbook.
pub fn is_workbook(head: &[u8]) -> bool {
    head.starts_with(ZIP) || head.starts_with(COMPOUND_FILE)
}

fn unreadable(why: impl std::fmt::Display) -> Error {
    let message =
        format!("the file is a ZIP archive, or an Excel workbook that cannot be read: {why}");
    Error::user(SqlState::DATA_EXCEPTION, message)
        .with_hint("Unpack it, or save it as .xlsx without a password.")
}

fn uncalculated((row, column): (u32, u32)) -> Error {
    let (row, column) = (row + 1, column + 1);
    let message = format!("the formula in row {row}, column {column} has no saved result");
    Error::user(SqlState::DATA_EXCEPTION, message)
        .with_hint("Open the workbook in a spreadsheet program, and save it.")
}

/// A number with the 15 digits that Excel shows.
fn number(value: f64) -> String {
    format!("{value:.14e}").parse().unwrap_or(value).to_string()
}

fn date_time(value: &ExcelDateTime) -> String {
    let clock = |hours: u64, minute: u64, second: u64, milli: u64| match milli {
        0 => format!("{hours:02}:{minute:02}:{second:02}"),
        _ => format!("{hours:02}:{minute:02}:{second:02}.{milli:03}"),
    };
    if value.is_duration() || value.as_f64() < 1.0 {
        let millis = (value.as_f64().abs() * 86_400_000.0).round() as u64;
        let time =
            clock(millis / 3_600_000, millis / 60_000 % 60, millis / 1000 % 60, millis % 1000);
        return if value.as_f64() < 0.0 { format!("-{time}") } else { time };
    }
    match value.to_ymd_hms_milli() {
        (year, month, day, 0, 0, 0, 0) => format!("{year:04}-{month:02}-{day:02}"),
        (year, month, day, hour, minute, second, milli) => {
            let time = clock(hour.into(), minute.into(), second.into(), milli.into());
            format!("{year:04}-{month:02}-{day:02} {time}")
        }
    }
}

/// The rows of a sheet, whose width is known only at its end.
struct SheetText<'a> {
    format: &'a CsvFormat,
    text: Vec<u8>,
    /// For each row with a value: its number, its last column, and where its text ends.
    rows: Vec<(u32, u32, usize)>,
}

impl SheetText<'_> {
    fn add(&mut self, (row, column): (u32, u32), value: &Data) -> Result<()> {
        let CsvFormat { delimiter, quote, locale, null, comment, .. } = self.format;
        let text = match value {
            Data::Empty => return Ok(()),
            Data::Float(value) => {
                number(*value).replace('.', &locale.decimal.unwrap_or('.').to_string())
            }
            Data::DateTime(value) if value.is_datetime() && value.as_f64() >= END_OF_DATES => {
                number(value.as_f64())
            }
            Data::DateTime(value) => date_time(value),
            other => other.to_string(),
        };
        let last = match self.rows.pop_if(|last| last.0 == row) {
            Some((_, last, _)) if last < column => Some(last),
            None if self.rows.last().is_none_or(|last| last.0 < row) => None,
            _ => return Err(unreadable("its cells are out of order")),
        };
        for at in last.map_or(0, |last| last + 1)..=column {
            self.text.extend((at > 0).then_some(delimiter));
            self.text.extend(null.iter().filter(|_| at < column));
            self.check(self.text.len())?;
        }
        let is_special =
            |byte: u8| [*delimiter, *quote, b'\n', b'\r'].contains(&byte) || Some(byte) == *comment;
        let quotes = text.bytes().any(is_special).then_some(*quote);
        let escaped = text
            .bytes()
            .flat_map(|byte| std::iter::repeat_n(byte, 1 + usize::from(byte == *quote)));
        self.text.extend(quotes.into_iter().chain(escaped).chain(quotes));
        self.rows.push((row, column, self.text.len()));
        Ok(())
    }

    fn check(&self, bytes: usize) -> Result<()> {
        if bytes as u64 > MAX_UNPACKED_BYTES { Err(too_large(MAX_UNPACKED_BYTES)) } else { Ok(()) }
    }

    fn finish(self) -> Result<Vec<u8>> {
        let widest = self.rows.iter().map(|(_, last, _)| *last).max().unwrap_or(0);
        let (mut out, mut start, mut next) = (Vec::new(), 0, 0);
        for (row, last, end) in self.rows.iter().copied() {
            // In a single column, a blank line would be a row.
            let blank = if widest > 0 { (row - next) as usize } else { 0 };
            self.check(out.len() + blank)?;
            out.extend(
                std::iter::repeat_n(b'\n', blank).chain(self.text[start..end].iter().copied()),
            );
            for _ in last..widest {
                out.push(self.format.delimiter);
                out.extend(&self.format.null);
            }
            out.push(b'\n');
            (start, next) = (end, row + 1);
        }
        Ok(out)
    }
}

/// The text of the named sheet, or else of the only visible one that has values.
pub fn sheet_as_csv(bytes: &[u8], wanted: Option<&str>, format: &CsvFormat) -> Result<Vec<u8>> {
    let empty = || SheetText { format, text: Vec::new(), rows: Vec::new() };
    if bytes.starts_with(COMPOUND_FILE) {
        let mut book = Xls::new(Cursor::new(bytes)).map_err(unreadable)?;
        return chosen(book.sheets_metadata().to_vec(), wanted, |name| {
            let (cells, mut sheet) = (book.worksheet_range(name).map_err(unreadable)?, empty());
            let (top, left) = cells.start().unwrap_or_default();
            for (row, column, value) in cells.used_cells() {
                sheet.add((top + row as u32, left + column as u32), value)?;
            }
            sheet.finish()
        });
    }
    let unpacked =
        zip::ZipArchive::new(Cursor::new(bytes)).map_err(unreadable)?.decompressed_size();
    if unpacked.is_some_and(|bytes| bytes > MAX_UNPACKED_BYTES.into()) {
        return Err(too_large(MAX_UNPACKED_BYTES));
    }
    let mut book = Xlsx::new(Cursor::new(bytes)).map_err(unreadable)?;
    chosen(book.sheets_metadata().to_vec(), wanted, |name| read_sheet(&mut book, name, empty()))
}

fn read_sheet(
    book: &mut Xlsx<Cursor<&[u8]>>,
    name: &str,
    mut sheet: SheetText<'_>,
) -> Result<Vec<u8>> {
    let mut cells = book.worksheet_cells_reader(name).map_err(unreadable)?;
    let padding = |style: &Style| PaddedFormat::parse(&style.number_format.as_ref()?.format_code);
    let patterns = Vec::from_iter(cells.styles().iter().map(padding));
    // A reader gives a cell's formula or its style, so styles take a pass of their own.
    let mut styled = VecDeque::new();
    if patterns.iter().any(Option::is_some) {
        while let Some((row, column, style)) = cells.next_style_id().map_err(unreadable)? {
            styled.extend(patterns[style].as_ref().map(|pattern| ((row, column), pattern)));
        }
        drop(cells);
        cells = book.worksheet_cells_reader(name).map_err(unreadable)?;
    }
    while let Some(cell) = cells.next_cell_with_formula().map_err(unreadable)? {
        let value = Data::from(cell.value);
        if cell.formula.is_some() && value == Data::Empty {
            return Err(uncalculated(cell.pos));
        }
        let style = styled.pop_front_if(|(place, _)| *place == cell.pos);
        let shown = match (style, &value) {
            (Some((_, format)), Data::Float(value)) => {
                format.show(&number(*value)).map(Data::String)
            }
            _ => None,
        };
        sheet.add(cell.pos, shown.as_ref().unwrap_or(&value))?;
    }
    sheet.finish()
}

fn chosen(
    mut sheets: Vec<calamine::Sheet>,
    wanted: Option<&str>,
    mut read: impl FnMut(&str) -> Result<Vec<u8>>,
) -> Result<Vec<u8>> {
    sheets.retain(|sheet| sheet.typ == SheetType::WorkSheet);
    let names = Vec::from_iter(sheets.iter().map(|sheet| format!("\"{}\"", sheet.name))).join(", ");
    let refusal = |problem: String| {
        Error::user(SqlState::DATA_EXCEPTION, format!("the workbook has {problem}"))
            .with_hint(format!("Set the option sheet to one of {names}."))
    };
    if let Some(wanted) = wanted {
        let sheet = sheets.iter().find(|sheet| sheet.name.to_lowercase() == wanted.to_lowercase());
        return read(&sheet.ok_or_else(|| refusal(format!("no sheet \"{wanted}\"")))?.name);
    }
    let mut found = Vec::new();
    for sheet in sheets.iter().filter(|sheet| sheet.visible == SheetVisible::Visible) {
        let text = read(&sheet.name)?;
        if !text.is_empty() && !std::mem::replace(&mut found, text).is_empty() {
            return Err(refusal("several sheets with values".to_owned()));
        }
    }
    Ok(found)
}

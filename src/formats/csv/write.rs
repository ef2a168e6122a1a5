//! Rows as CSV: double quotes, LF, and PostgreSQL's text. An empty unquoted field is NULL.

use arrow::array::{Array, RecordBatch};
use eddyline_env::watchdog;
use eddyline_types::numeric::NumberType;
use eddyline_types::value_text::TextColumn;

/// How rows are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CsvWriter {
    /// Between fields.
    pub delimiter: u8,
    /// Text that a spreadsheet would run as a formula gets an apostrophe in front.
    pub escapes_formulas: bool,
}

impl Default for CsvWriter {
    fn default() -> Self {
        CsvWriter { delimiter: b',', escapes_formulas: false }
    }
}

impl CsvWriter {
    /// The header line.
    pub fn header(&self, names: impl IntoIterator<Item = impl AsRef<str>>, out: &mut Vec<u8>) {
        for (at, name) in names.into_iter().enumerate() {
            out.extend((at > 0).then_some(self.delimiter));
            self.field(name.as_ref().as_bytes(), true, out);
        }
        out.push(b'\n');
    }

    /// The lines of a batch.
    pub fn rows(&self, batch: &RecordBatch, out: &mut Vec<u8>) {
        let columns: Vec<TextColumn> =
            batch.columns().iter().map(|c| TextColumn::new(c.as_ref())).collect();
        let mut text = vec![];
        for row in 0..batch.num_rows() {
            watchdog::safepoint();
            for (at, (column, array)) in columns.iter().zip(batch.columns()).enumerate() {
                out.extend((at > 0).then_some(self.delimiter));
                if array.is_valid(row) && !matches!(column, TextColumn::Null) {
                    text.clear();
                    column.write(row, &mut text);
                    // A negative number stays a number.
                    self.field(&text, !array.data_type().is_number(), out);
                }
            }
            out.push(b'\n');
        }
    }

    fn field(&self, text: &[u8], is_text: bool, out: &mut Vec<u8>) {
        let is_escaped = self.escapes_formulas && is_text && is_formula(text);
        // Where spreadsheets split at semicolons or tabs, a formula could start after one.
        let needs_quotes = |b: &u8| {
            matches!(b, b'"' | b'\n' | b'\r')
                || *b == self.delimiter
                || self.escapes_formulas && matches!(b, b';' | b'\t')
        };
        if !is_escaped && !text.is_empty() && !text.iter().any(needs_quotes) {
            return out.extend_from_slice(text);
        }
        out.push(b'"');
        out.extend(is_escaped.then_some(b'\''));
        for byte in text {
            out.extend((*byte == b'"').then_some(b'"'));
            out.push(*byte);
        }
        out.push(b'"');
    }
}

/// The prefixes that OWASP lists for CSV injection, also after white space.
fn is_formula(text: &[u8]) -> bool {
    let start = text.trim_ascii_start();
    matches!(text.first(), Some(b'\t' | b'\r' | b'\n'))
        || ["=", "+", "-", "@", "＝", "＋", "－", "＠"]
            .iter()
            .any(|sign| start.starts_with(sign.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Int32Array, StringArray};
    use std::sync::Arc;

    fn written(writer: CsvWriter, names: &[&str], batch: &RecordBatch) -> String {
        let mut out = vec![];
        writer.header(names, &mut out);
        writer.rows(batch, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn rows_are_written() {
        let batch = crate::testing::sample().project(&[0, 2, 3]).unwrap();
        let text = written(CsvWriter::default(), &["i", "a b", "c,d"], &batch);
        assert_eq!(
            text,
            "i,a b,\"c,d\"\n9223372036854775807,10.50,\"a \"\"b\"\", c\n\"\n,-0.01,é\n"
        );
    }

    #[test]
    fn formulas_stay_text_on_request() {
        let texts = Arc::new(StringArray::from(vec!["=1+1", " @x", "a=b"])) as ArrayRef;
        let batch = RecordBatch::try_from_iter([
            ("t", texts),
            ("n", Arc::new(Int32Array::from(vec![-1, 2, 3])) as ArrayRef),
        ])
        .unwrap();
        let writer = CsvWriter { escapes_formulas: true, ..CsvWriter::default() };
        assert_eq!(
            written(writer, &["=t", "n"], &batch),
            "\"'=t\",n\n\"'=1+1\",-1\n\"' @x\",2\na=b,3\n"
        );
        assert_eq!(
            written(CsvWriter::default(), &["=t", "n"], &batch),
            "=t,n\n=1+1,-1\n @x,2\na=b,3\n"
        );
    }
}

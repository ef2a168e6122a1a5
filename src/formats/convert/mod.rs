//! Converts external values to SQL values, for every ingestion path.
//!
//! Text goes through the input functions of INSERT. Lengths, precisions, enum labels, NOT NULL and
//! defaults apply. A row is appended whole or not at all.
//!
//! Reading order: `datum` (outside values), `column` (the rules), `nested` (arrays, maps and
//! structs), `document` (values as JSON), `columns` (rows), `fields` (which field fills which
//! column), `missing` (columns that none fills), [`locale`] (regional dates and numbers),
//! [`from_arrow`], `values` (buffers), `fast` (shortcuts for common text).

mod column;
mod columns;
mod datum;
mod document;
mod fast;
mod fields;
pub mod from_arrow;
pub mod inferred;
pub mod locale;
mod missing;
mod nested;
#[cfg(test)]
mod tests;
mod values;

pub use column::DatumColumn;
pub use columns::{ColumnDefaults, DefaultValues, RowBatchBuilder, RowBuilder};
pub use datum::{Datum, MICROS_PER_DAY, TickUnit};
pub use fields::{FieldMapping, FieldUse, column_name, match_name};
pub use missing::MissingColumns;
pub use values::{of_micros, timestamps};

use eddyline_types::Error;
use std::borrow::Cow;

/// Why a record was rejected, and the failing column, if any.
pub type RecordError = (Error, Option<String>);

/// Bytes of a value that an error message shows.
const SHOWN_BYTES: usize = 100;

/// An error that is not specific to a column.
pub fn record_error(error: Error) -> RecordError {
    (error, None)
}

/// A value for an error message: valid UTF-8 without NUL, truncated.
pub fn shown(value: &[u8]) -> Cow<'_, str> {
    if value.len() <= SHOWN_BYTES && !value.contains(&0) {
        return String::from_utf8_lossy(value);
    }
    let cut = String::from_utf8_lossy(&value[..value.len().min(SHOWN_BYTES)]).replace('\0', "\\0");
    Cow::Owned(if value.len() > SHOWN_BYTES {
        format!("{}...", cut.trim_end_matches('\u{fffd}'))
    } else {
        cut
    })
}

//! The `file` connector's options, checked.

use crate::access::FileLocation;
use crate::messages::encodings;
use crate::messages::encodings::FileEncoding;
use crate::options::{OptionReader, invalid};
use eddyline_formats::convert::inferred::INFERRED;
use eddyline_formats::convert::locale::TextLocale;
use eddyline_formats::transcode::Charset;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::date_style::DateOrder;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

/// The decompressed size allowed for any file.
const MIN_DECOMPRESSION_LIMIT: u64 = 256 << 20;
/// The maximum compression ratio above that size.
const LIMIT_RATIO: u64 = 200;

impl FileEncoding {
    /// How dates and numbers are written.
    pub(super) fn locale(&self) -> TextLocale {
        match self {
            FileEncoding::Csv(options) => options.format.locale,
            FileEncoding::Json(options) => options.locale,
            FileEncoding::Avro | FileEncoding::Parquet => TextLocale::default(),
        }
    }
}

/// Whether files change after they are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileReadMode {
    /// A file is final when it is listed; an unterminated last line is a row.
    Immutable,
    /// Files grow; only terminated lines count.
    Append,
}

impl FileReadMode {
    fn parse(options: &mut OptionReader<'_>, encoding: &FileEncoding) -> Result<Self> {
        match options.text("mode").unwrap_or("immutable") {
            "immutable" => Ok(FileReadMode::Immutable),
            "append" if *encoding == FileEncoding::Parquet => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "option \"mode\" cannot be \"append\" for Parquet files",
            )
            .with_hint(
                "A Parquet file ends with its index and cannot grow: use mode = 'immutable'.",
            )),
            "append" => Ok(FileReadMode::Append),
            other => Err(invalid("mode", other, "'immutable' or 'append'")),
        }
    }
}

/// The connector's settings.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FileSpec {
    pub(crate) place: FileLocation,
    pub(crate) encoding: FileEncoding,
    /// The character set of text files without a byte order mark.
    pub(crate) charset: Option<&'static Charset>,
    /// Of dates that are text, in any encoding.
    pub(crate) date_order: Option<DateOrder>,
    /// The columns were inferred, and the date order only stands in for that of a file.
    pub(crate) is_inferred: bool,
    /// Of a workbook.
    pub(crate) sheet: Option<String>,
    pub(crate) mode: FileReadMode,
    /// Time between two listings.
    pub(crate) poll_interval: Duration,
    /// A file that was modified less than this ago may still be being written, and waits (immutable
    /// mode).
    pub(crate) settle: Duration,
    /// Ends when the files of the first listing are read.
    pub(crate) bounded: bool,
    /// A longer record is an error record.
    pub(crate) max_record_bytes: usize,
    max_decompressed_bytes: Option<u64>,
}

impl FileSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(spec.format.as_str(), "" | "plain") {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!(
                    "connector \"{}\" cannot read FORMAT {}",
                    spec.connector,
                    spec.format.to_uppercase()
                ),
            )
            .with_hint("Use FORMAT PLAIN."));
        }
        let mut encode = OptionReader::new(&spec.encode_options);
        let (_, encoding) =
            encodings::parse(spec, &mut encode, "read", |encoding| encoding.read_files)?;
        let is_text = matches!(encoding, FileEncoding::Csv(_) | FileEncoding::Json(_));
        let charset = if is_text { encodings::charset(&mut encode)? } else { None };
        let date_order = if is_text {
            encoding.locale().date_order
        } else {
            encodings::date_order(&mut encode)?
        };
        let is_inferred = encode.flag(INFERRED, false)?;
        let sheet = matches!(encoding, FileEncoding::Csv(_))
            .then(|| encode.text("sheet"))
            .flatten()
            .map(str::to_owned);
        encodings::finish(spec, encode)?;
        if let Some(sheet) = sheet.as_ref().filter(|sheet| sheet.is_empty()) {
            return Err(invalid("sheet", sheet, "the name of a sheet"));
        }
        let mut options = OptionReader::new(&spec.options);
        let place = FileLocation::parse(&super::store_options::path(spec, &mut options, true)?)?;
        let mode = FileReadMode::parse(&mut options, &encoding)?;
        let poll_interval = options.duration("poll_interval", Duration::from_secs(1))?;
        if poll_interval < Duration::from_millis(1) {
            return Err(invalid(
                "poll_interval",
                options.text("poll_interval").unwrap_or_default(),
                "at least 1ms",
            ));
        }
        let settle = options.duration("settle", Duration::from_millis(500))?;
        let bounded = options.flag("bounded", false)?;
        let max_record_bytes = options.number("max_record_bytes", 1, 16 << 20)? as usize;
        let max_decompressed_bytes =
            options.parse("max_decompressed_bytes", "a number of bytes")?;
        options.finish(&format!("connector \"{}\"", spec.connector))?;
        Ok(FileSpec {
            place,
            encoding,
            charset,
            date_order,
            is_inferred,
            sheet,
            mode,
            poll_interval,
            settle,
            bounded,
            max_record_bytes,
            max_decompressed_bytes,
        })
    }

    /// The maximum decompressed size for a compressed size.
    pub(crate) fn decompression_limit(&self, bytes: u64) -> u64 {
        self.max_decompressed_bytes
            .unwrap_or(bytes.saturating_mul(LIMIT_RATIO).max(MIN_DECOMPRESSION_LIMIT))
            .min(u64::MAX - 1)
    }
}

/// Names the option in an error about the decompression limit.
pub(super) fn with_limit_hint(error: Error) -> Error {
    if error.sqlstate() == SqlState::LIMIT_EXCEEDED {
        error.with_hint("Raise option \"max_decompressed_bytes\".")
    } else {
        error
    }
}

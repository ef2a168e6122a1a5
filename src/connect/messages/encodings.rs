//! The registry of encodings: for each name after ENCODE, how its options are read and what it can
//! be used for.

use crate::network::aws::glue::{self, GlueRegistry};

use crate::messages::schema_registry::SchemaRegistry;
use crate::options::{OptionReader, invalid};
use eddyline_formats::convert::TickUnit;
use eddyline_formats::convert::inferred::INFERRED;
use eddyline_formats::convert::locale::TextLocale;
use eddyline_formats::csv::DETECTED_COMMENT;
use eddyline_formats::csv::{CsvFormat, CsvOptions, CsvWriter};
use eddyline_formats::decoder::MessageEncoding;
use eddyline_formats::json::{BinaryMode, DecimalMode, JsonOptions};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::date_style::DateOrder;
use eddyline_types::{Error, Result, SqlState};

type ParseOptionsFn<T> = Option<fn(&mut OptionReader<'_>) -> Result<T>>;

/// A registry entry. A use without a function is unsupported.
pub(crate) struct EncodingEntry {
    names: &'static [&'static str],
    /// The schema type in a schema registry; `None` if the encoding needs no schema.
    pub(crate) schema_kind: Option<&'static str>,
    pub(crate) read_messages: ParseOptionsFn<MessageEncoding>,
    pub(crate) read_files: ParseOptionsFn<FileEncoding>,
    /// Gives the name of the Protobuf message, if one is given.
    pub(crate) write_messages: ParseOptionsFn<Option<String>>,
    pub(crate) write_files: ParseOptionsFn<FileOutput>,
}

const EMPTY_ENCODING: EncodingEntry = EncodingEntry {
    names: &[],
    schema_kind: None,
    read_messages: None,
    read_files: None,
    write_messages: None,
    write_files: None,
};

static ENCODINGS: [EncodingEntry; 7] = [
    EncodingEntry {
        names: &["avro"],
        schema_kind: Some("AVRO"),
        read_messages: Some(|options| {
            options.flag(INFERRED, false)?;
            Ok(MessageEncoding::Schema { message: None })
        }),
        read_files: Some(|_| Ok(FileEncoding::Avro)),
        write_messages: Some(|_| Ok(None)),
        ..EMPTY_ENCODING
    },
    EncodingEntry {
        names: &["bytes", "text"],
        read_messages: Some(|_| Ok(MessageEncoding::Bytes)),
        ..EMPTY_ENCODING
    },
    EncodingEntry {
        names: &["csv"],
        read_messages: Some(|options| {
            options
                .flag("without_header", true)
                .and_then(|_| csv_format(options))
                .map(MessageEncoding::Csv)
        }),
        read_files: Some(csv_files),
        write_files: Some(|options| {
            let writer = CsvWriter {
                delimiter: csv_delimiter(options, b'"')?,
                escapes_formulas: options.flag("escape_formulas", false)?,
            };
            Ok(FileOutput::Csv(writer, has_header(options)?))
        }),
        ..EMPTY_ENCODING
    },
    EncodingEntry {
        names: &["json", "ndjson"],
        schema_kind: None,
        read_messages: Some(|options| json_options(options).map(MessageEncoding::Json)),
        read_files: Some(|options| json_options(options).map(FileEncoding::Json)),
        write_messages: Some(|_| Ok(None)),
        write_files: Some(|_| Ok(FileOutput::Json)),
    },
    EncodingEntry {
        names: &["parquet"],
        read_files: Some(|_| Ok(FileEncoding::Parquet)),
        write_files: Some(|_| Ok(FileOutput::Parquet)),
        ..EMPTY_ENCODING
    },
    EncodingEntry {
        names: &["protobuf"],
        schema_kind: Some("PROTOBUF"),
        read_messages: Some(|options| {
            options.flag(INFERRED, false)?;
            Ok(MessageEncoding::Schema { message: options.text("message").map(str::to_owned) })
        }),
        write_messages: Some(|options| Ok(options.text("message").map(str::to_owned))),
        ..EMPTY_ENCODING
    },
    // A file's first bytes say whether it is a workbook.
    EncodingEntry { names: &["xlsx"], read_files: Some(csv_files), ..EMPTY_ENCODING },
];

/// Looks up the encoding and parses its options for one use. `verb` is `read` or `write`.
pub(crate) fn parse<T>(
    spec: &ConnectorSpec,
    options: &mut OptionReader<'_>,
    verb: &str,
    usage: fn(&EncodingEntry) -> ParseOptionsFn<T>,
) -> Result<(&'static EncodingEntry, T)> {
    let found = ENCODINGS.iter().find(|encoding| encoding.names.contains(&spec.encode.as_str()));
    if let Some((encoding, parse)) = found.and_then(|encoding| Some((encoding, usage(encoding)?))) {
        return Ok((encoding, parse(options)?));
    }
    let message = match spec.encode.as_str() {
        "" => format!("connector \"{}\" needs an ENCODE clause", spec.connector),
        other => format!(
            "connector \"{}\" cannot {verb} ENCODE {}",
            spec.connector,
            other.to_uppercase()
        ),
    };
    let known: Vec<String> = ENCODINGS
        .iter()
        .filter(|encoding| usage(encoding).is_some())
        .map(|e| e.names[0].to_uppercase())
        .collect();
    Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
        .with_hint(format!("Use ENCODE {}.", known.join(", "))))
}

/// Rejects unknown ENCODE options.
pub(crate) fn finish(spec: &ConnectorSpec, options: OptionReader<'_>) -> Result<()> {
    options.finish(&format!("ENCODE {}", spec.encode.to_uppercase()))
}

/// Where the schemas of messages are.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SchemaOrigin {
    pub(crate) kind: Option<&'static str>,
    pub(crate) registry: Option<SchemaRegistry>,
    pub(crate) glue: Option<GlueRegistry>,
    /// The file with the only schema.
    pub(crate) location: Option<String>,
}

impl SchemaOrigin {
    /// Reads `schema.registry`, `aws.glue.schema_arn` and `schema.location`.
    pub(crate) fn parse(
        spec: &ConnectorSpec,
        encoding: &EncodingEntry,
        options: &mut OptionReader<'_>,
    ) -> Result<Self> {
        let (registry, location) =
            (SchemaRegistry::parse(options)?, options.text("schema.location").map(str::to_owned));
        let name = spec.encode.to_uppercase();
        let glue = GlueRegistry::parse(options)?;
        let (message, hint) = match (encoding.schema_kind, &registry, &location) {
            _ if glue.is_some() && !matches!(encoding.names[0], "avro" | "json") => {
                return Err(glue::unsupported());
            }
            (_, Some(_), _) | (_, _, Some(_)) if glue.is_some() => (
                format!("{} excludes schema.registry and schema.location", glue::SCHEMA_ARN),
                "Give one of them.".to_owned(),
            ),
            (Some(_), None, None) if glue.is_none() => (
                format!("ENCODE {name} needs a schema"),
                format!(
                    "Add schema.registry = 'http://...' or schema.location = '/path' after ENCODE \
                     {name}."
                ),
            ),
            (None, _, Some(_)) | (_, Some(_), Some(_)) => {
                (format!("ENCODE {name} takes no schema.location here"), "Remove it.".to_owned())
            }
            _ => return Ok(SchemaOrigin { kind: encoding.schema_kind, registry, glue, location }),
        };
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message).with_hint(hint))
    }
}

fn has_header(options: &mut OptionReader<'_>) -> Result<bool> {
    let without = options.flag("without_header", false)?;
    options.flag("header", !without)
}

fn csv_delimiter(options: &mut OptionReader<'_>, quote: u8) -> Result<u8> {
    let delimiter =
        Some(options.character("delimiter", b',')?).filter(|delimiter| *delimiter != quote);
    delimiter.ok_or_else(|| {
        Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "options \"delimiter\" and \"quote\" must be different",
        )
    })
}

fn csv_files(options: &mut OptionReader<'_>) -> Result<FileEncoding> {
    let (has_delimiter, without_header) =
        (options.text("delimiter").is_some(), !has_header(options)?);
    let skip_lines = options.number("skip_lines", 0, 0)? as usize;
    let is_header_stated = options.text("header").or(options.text("without_header")).is_some();
    let is_inferred = options.flag(INFERRED, false)?;
    let format = CsvFormat {
        skips_initial_space: options.flag("skip_initial_space", false)?,
        skips_empty_rows: options.flag("skip_empty_rows", false)?,
        has_trailing_delimiter: options.flag("trailing_delimiter", false)?,
        comment: match options.text("comment") {
            Some(DETECTED_COMMENT) => Some(b'#'),
            Some(_) => Some(options.character("comment", b'#')?),
            None => None,
        },
        has_short_comments: options.text("comment") == Some(DETECTED_COMMENT),
        ..csv_format(options)?
    };
    Ok(FileEncoding::Csv(CsvOptions {
        format,
        has_delimiter,
        without_header,
        is_header_stated,
        skip_lines,
        is_inferred,
        detects_padding: is_inferred && options.text("skip_initial_space").is_none(),
        detects_empty_rows: is_inferred && options.text("skip_empty_rows").is_none(),
    }))
}

fn csv_format(options: &mut OptionReader<'_>) -> Result<CsvFormat> {
    let quote = options.character("quote", b'"')?;
    let null = options.text("null").unwrap_or_default().into();
    Ok(CsvFormat {
        delimiter: csv_delimiter(options, quote)?,
        quote,
        null,
        locale: locale(options)?,
        ..CsvFormat::default()
    })
}

pub(crate) fn date_order(options: &mut OptionReader<'_>) -> Result<Option<DateOrder>> {
    options.choice(
        "date_order",
        &[("dmy", DateOrder::Dmy), ("mdy", DateOrder::Mdy), ("ymd", DateOrder::Ymd)],
    )
}

fn locale(options: &mut OptionReader<'_>) -> Result<TextLocale> {
    let date_order = date_order(options)?;
    let thousands = options
        .choice("thousands_separator", &[(",", ','), (".", '.'), (" ", ' '), ("'", '\'')])?;
    let decimal = options
        .choice("decimal_separator", &[(".", '.'), (",", ',')])?
        .or((thousands == Some('.')).then_some(','));
    if decimal.is_some() && decimal == thousands {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "options \"decimal_separator\" and \"thousands_separator\" must be different",
        ));
    }
    options.flag(INFERRED, false)?;
    let century_start = options.parse::<u16>("century_start", "a year")?;
    if let Some(year) = century_start.filter(|year| !(1000..=9900).contains(year)) {
        return Err(invalid("century_start", &year.to_string(), "a year from 1000 to 9900"));
    }
    Ok(TextLocale { date_order, century_start, decimal, thousands })
}

pub(crate) fn json_options(options: &mut OptionReader<'_>) -> Result<JsonOptions> {
    let units = [
        ("seconds", TickUnit::Seconds),
        ("milliseconds", TickUnit::Millis),
        ("microseconds", TickUnit::Micros),
        ("nanoseconds", TickUnit::Nanos),
    ];
    let decimals = [
        ("precise", DecimalMode::Precise),
        ("string", DecimalMode::Digits),
        ("double", DecimalMode::Digits),
    ];
    let binary = ["bytes", "base64", "base64-url-safe"].map(|name| (name, BinaryMode::Base64));
    Ok(JsonOptions {
        locale: locale(options)?,
        timestamp_unit: options.choice("timestamp.unit", &units)?,
        time_unit: options.choice("time.unit", &units)?,
        decimals: options.choice("decimal.handling.mode", &decimals)?,
        binary: options
            .choice("binary.handling.mode", &[&binary[..], &[("hex", BinaryMode::Hex)]].concat())?,
    })
}

/// The option `encoding` of a text file.
pub(crate) fn charset(
    options: &mut OptionReader<'_>,
) -> Result<Option<&'static eddyline_formats::transcode::Charset>> {
    let Some(name) = options.text("encoding") else { return Ok(None) };
    eddyline_formats::transcode::charset(name)
        .map(Some)
        .ok_or_else(|| invalid("encoding", name, "a character set such as 'utf8' or 'win1252'"))
}

/// How the bytes of a file become rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileEncoding {
    Csv(CsvOptions),
    Json(JsonOptions),
    Avro,
    Parquet,
}

/// How files are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileOutput {
    /// `true`: with a header.
    Csv(CsvWriter, bool),
    /// An object per line.
    Json,
    Parquet,
}

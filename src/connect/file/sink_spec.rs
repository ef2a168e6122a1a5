//! The options of a file sink, in our spelling (`file`) and in RisingWave's (`fs`, `s3`).

use super::location::FileLocation;
use super::output::FileOutput;
use super::partition::{self, PartitionLevel};
use crate::encodings;
use crate::options::{OptionReader, invalid};
use crate::sink::planner_options;
use chrono::format::{Item, StrftimeItems};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

/// RisingWave's option names, and the corresponding URL parameters.
const S3_OPTIONS: [(&str, &str); 4] = [
    ("s3.region_name", "region"),
    ("s3.endpoint_url", "endpoint"),
    ("s3.credentials.access", "access_key_id"),
    ("s3.credentials.secret", "secret_access_key"),
];

/// The settings of a sink.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FileSinkSpec {
    /// The URL of the output directory.
    pub(super) url: String,
    pub(super) output: FileOutput,
    pub(super) levels: Vec<PartitionLevel>,
    /// A `strftime` pattern for directories by write time; empty or with a trailing slash.
    pub(super) prefix: String,
    pub(super) max_rows: usize,
    pub(super) rollover: Duration,
}

/// The path or URL of a source or sink.
fn path(spec: &ConnectorSpec, options: &mut OptionReader<'_>) -> Result<String> {
    Ok(match spec.connector.as_str() {
        "fs" => options.required("fs.path", "the folder")?.to_owned(),
        "s3" => {
            let (bucket, folder) = (options.required("s3.bucket_name", "the bucket")?, options.text("s3.path").unwrap_or_default());
            let encoded = |value: &str| form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>().replace('+', "%20");
            let query: Vec<String> =
                S3_OPTIONS.iter().filter_map(|(given, name)| Some(format!("{name}={}", encoded(options.text(given)?)))).collect();
            if format!("{bucket}{folder}").contains('?') {
                return Err(invalid("s3.path", folder, "a bucket and a folder without a question mark"));
            }
            format!("s3://{bucket}/{}{}{}", folder.trim_start_matches('/'), if query.is_empty() { "" } else { "?" }, query.join("&"))
        }
        _ => options.required("path", "a path or URL such as '/dir/' or 's3://bucket/prefix/?region=..'")?.to_owned(),
    })
}

/// The location of a source's or sink's files.
pub(crate) fn file_location(spec: &ConnectorSpec) -> Result<FileLocation> {
    FileLocation::parse(&path(spec, &mut OptionReader::new(&spec.options))?)
}

impl FileSinkSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(spec.format.as_str(), "" | "plain") {
            let message = format!("connector \"{}\" cannot write FORMAT {}", spec.connector, spec.format.to_uppercase());
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message).with_hint("Use FORMAT PLAIN: files are only added."));
        }
        let mut encode = OptionReader::new(&spec.encode_options);
        encode.text("force_append_only");
        let (_, output) = encodings::parse(spec, &mut encode, "write", |encoding| encoding.write_files)?;
        encodings::finish(spec, encode)?;
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let url = path(spec, &mut options)?;
        let folder = if url.starts_with("s3://") { url.split('?').next().unwrap_or_default() } else { &url };
        if folder.contains(['*', '?', '[', '{', '\\']) || url.starts_with("memory:") {
            return Err(invalid("path", folder, "a folder, without wildcards"));
        }
        FileLocation::parse(&url)?;
        let levels = options.text("partition_by").map(|text| partition::parse(text, &spec.columns)).transpose()?.unwrap_or_default();
        if (0..spec.columns.len()).all(|column| levels.iter().any(|level| level.column == column && level.dropped.is_none())) {
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "option \"partition_by\" leaves no column for the files"));
        }
        let prefix = time_folders(options.text("path_partition_prefix").unwrap_or_default())?;
        let max_rows = options.number("max_row_count", 1, 1_000_000)? as usize;
        let rollover = Duration::from_secs(options.number("rollover_seconds", 0, 10)?.min(86_400));
        options.finish(&format!("connector \"{}\"", spec.connector))?;
        Ok(FileSinkSpec { url, output, levels, prefix, max_rows, rollover })
    }

    /// Checks that the directory is writable.
    pub(crate) async fn check_connection(&self) -> Result<()> {
        let (objects, name) =
            (ObjectStorage::open(&self.url)?, format!("{}probe-{:016x}", super::sink::MANIFESTS, eddyline_env::random::next_u64()));
        objects.put_if_absent(&name, "eddyline".into()).await?;
        objects.delete(&name).await
    }
}

/// `path_partition_prefix`: `day`, `month`, `hour`, or a pattern for `strftime`.
fn time_folders(given: &str) -> Result<String> {
    let pattern = match given {
        "" | "none" => return Ok(String::new()),
        "month" => "%Y-%m",
        "day" => "%Y-%m-%d",
        "hour" => "%Y-%m-%d %H:00",
        other => other.trim_end_matches('/'),
    };
    let is_valid = StrftimeItems::new(pattern).all(|item| item != Item::Error);
    let mut sample = String::new();
    let is_printed = is_valid && std::fmt::write(&mut sample, format_args!("{}", chrono::DateTime::UNIX_EPOCH.format(pattern))).is_ok();
    if !is_printed || sample.split('/').any(|folder| folder.is_empty() || folder.starts_with('.')) {
        return Err(invalid("path_partition_prefix", given, "'hour', 'day', 'month', or folders below the path such as '%Y/%m/%d'"));
    }
    Ok(format!("{pattern}/"))
}

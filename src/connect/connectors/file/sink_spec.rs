//! The options of a file sink.

use super::partition::{self, PartitionLevel};
use crate::access::FileLocation;
use crate::messages::encodings;
use crate::messages::encodings::FileOutput;
use crate::options::{OptionReader, invalid};
use crate::sink::planner_options;
use chrono::format::{Item, StrftimeItems};
use eddyline_objects::{CloudService, ObjectStorage};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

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
    /// Without it there are no manifests, and the store only has to allow puts.
    pub(super) exactly_once: bool,
}

fn probe_name() -> String {
    format!("{}probe-{:016x}", super::sink::MANIFESTS, eddyline_env::random::next_u64())
}

impl FileSinkSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(spec.format.as_str(), "" | "plain") {
            let message = format!(
                "connector \"{}\" cannot write FORMAT {}",
                spec.connector,
                spec.format.to_uppercase()
            );
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
                .with_hint("Use FORMAT PLAIN: files are only added."));
        }
        let mut encode = OptionReader::new(&spec.encode_options);
        encode.text("force_append_only");
        let (_, output) =
            encodings::parse(spec, &mut encode, "write", |encoding| encoding.write_files)?;
        encodings::finish(spec, encode)?;
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let url = super::store_options::path(spec, &mut options, false)?;
        let folder = if CloudService::of(&url).is_some() {
            url.split('?').next().unwrap_or_default()
        } else {
            &url
        };
        if folder.contains(['*', '?', '[', '{', '\\']) || url.starts_with("memory:") {
            return Err(invalid("path", folder, "a folder, without wildcards"));
        }
        FileLocation::parse(&url)?;
        let levels = options
            .text("partition_by")
            .map(|text| partition::parse(text, &spec.columns))
            .transpose()?
            .unwrap_or_default();
        if (0..spec.columns.len()).all(|column| {
            levels.iter().any(|level| level.column == column && level.dropped.is_none())
        }) {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "option \"partition_by\" leaves no column for the files",
            ));
        }
        let prefix = time_folders(options.text("path_partition_prefix").unwrap_or_default())?;
        let max_rows = options.number("max_row_count", 1, 1_000_000)? as usize;
        let rollover = Duration::from_secs(options.number("rollover_seconds", 0, 10)?.min(86_400));
        let exactly_once = options.flag("exactly_once", true)?;
        options.finish(&format!("connector \"{}\"", spec.connector))?;
        Ok(FileSinkSpec { url, output, levels, prefix, max_rows, rollover, exactly_once })
    }

    /// Exactly-once delivery needs a store that refuses to overwrite a manifest.
    pub(crate) async fn inspect(&self) -> Result<Vec<Caveat>> {
        if !self.exactly_once || CloudService::of(&self.url).is_none() {
            return Ok(Vec::new());
        }
        let (objects, name) = (ObjectStorage::open(&self.url)?, probe_name());
        objects.put_if_absent(&name, "eddyline".into()).await?;
        let is_supported = objects.probe_conditional_write(&name, "eddyline".into()).await;
        objects.delete(&name).await.ok();
        let is_supported =
            is_supported.ok_or_else(|| Error::unavailable("the store has not answered"))?;
        Ok(Vec::from_iter((!is_supported).then(|| {
            Caveat::weakens(
                Delivery::AtLeastOnce,
                "the store lacks conditional writes, so a failover can repeat rows",
                "Use a store that has them, or create the sink with exactly_once = 'false'.",
            )
        })))
    }

    /// Checks that the directory is writable. Returns warnings.
    pub(crate) async fn check_connection(&self) -> Result<Vec<String>> {
        let (objects, name) = (ObjectStorage::open(&self.url)?, probe_name());
        if !self.exactly_once {
            objects.put(&name, "eddyline".into()).await?;
            objects.delete(&name).await.ok();
            return Ok(Vec::new());
        }
        objects.put_if_absent(&name, "eddyline".into()).await?;
        let readable = async {
            objects.get(&name).await.and(objects.list_folder(super::sink::MANIFESTS).await)
        };
        readable.await.map_err(|error| {
            error.with_hint("With exactly_once = 'false', the sink only needs to put objects.")
        })?;
        match objects.delete(&name).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => {
                Ok(vec![format!(
                    "the sink may not delete objects, so its manifests in {} accumulate",
                    super::sink::MANIFESTS
                )])
            }
            deleted => deleted.map(|()| Vec::new()),
        }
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
    let is_printed = is_valid
        && std::fmt::write(
            &mut sample,
            format_args!("{}", chrono::DateTime::UNIX_EPOCH.format(pattern)),
        )
        .is_ok();
    if !is_printed || sample.split('/').any(|folder| folder.is_empty() || folder.starts_with('.')) {
        return Err(invalid(
            "path_partition_prefix",
            given,
            "'hour', 'day', 'month', or folders below the path such as '%Y/%m/%d'",
        ));
    }
    Ok(format!("{pattern}/"))
}

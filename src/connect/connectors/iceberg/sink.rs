//! The Iceberg sink.

use super::options::table_settings;
use super::target::IcebergTarget;
use crate::access::AccessPolicy;
use crate::options::OptionReader;
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options,
};
use crate::sink_target::TargetParams;
use async_trait::async_trait;
use eddyline_iceberg::{
    CatalogLocation, FieldBinding, IcebergTable, MaintenancePolicy, TableCommitter,
    TableDeclaration, TableSettings,
};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::cdc::AUTO_SCHEMA_CHANGE;
use eddyline_protocol::plan::SinkMode;
use eddyline_types::{Epoch, Error, Result, SqlState};
use std::time::Duration;

/// Set when `auto.schema.change` replaces a sink: the number of its predecessor's columns.
pub const REPEATED_COLUMNS: &str = "table.columns";
/// Likewise: the ID of the first of its predecessors.
pub const FIRST_SINK: &str = "table.id";
const DAY: Duration = Duration::from_secs(86_400);
/// A table that the sink creates keeps its snapshots for so many commit intervals, which bounds its
/// metadata.
const KEPT_COMMITS: u32 = 1000;
const EXPIRY_OPTIONS: [&str; 3] = [
    "enable_snapshot_expiration",
    "snapshot_expiration_max_age_millis",
    "snapshot_expiration_retain_last",
];

struct IcebergSinkSpec {
    settings: TableSettings,
    declared: TableDeclaration,
    policy: MaintenancePolicy,
    creates: bool,
    commit_interval: Duration,
}

impl IcebergSinkSpec {
    fn parse(spec: &ConnectorSpec, access: Option<&AccessPolicy>) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let settings = table_settings(spec, &mut options, access)?;
        options.choice("write_mode", &[("merge-on-read", ())])?;
        ["enable_pk_index", "is_exactly_once"]
            .into_iter()
            .try_for_each(|name| options.choice(name, &[("true", ())]).map(drop))?;
        let creates = options.flag("create_table_if_not_exists", false)?;
        let commit_interval =
            Duration::from_secs(options.number("commit_checkpoint_interval", 1, 60)?).min(DAY);
        let policy = MaintenancePolicy {
            requests_expiry: EXPIRY_OPTIONS.iter().any(|name| spec.options.contains_key(*name)),
            requests_orphan_removal: spec.options.contains_key("orphan_file_min_age"),
            compacts: options.flag("enable_compaction", true)?,
            expires: options.flag("enable_snapshot_expiration", true)?,
            max_snapshot_age_ms: options
                .parse("snapshot_expiration_max_age_millis", "milliseconds")?,
            min_snapshots: options
                .parse("snapshot_expiration_retain_last", "a number of snapshots")?,
            min_orphan_age: options.duration("orphan_file_min_age", DAY * 3)?,
        };
        let max_age = policy
            .max_snapshot_age_ms
            .unwrap_or((commit_interval * KEPT_COMMITS).min(DAY * 5).as_millis() as u64);
        let properties = [
            ("write.parquet.compression-codec", "zstd".to_owned()),
            ("write.metadata.delete-after-commit.enabled", "true".to_owned()),
        ];
        let properties = properties.into_iter().chain(
            policy.expires.then(|| ("history.expire.max-snapshot-age-ms", max_age.to_string())),
        );
        let key =
            options.text("primary_key").filter(|_| spec.format == "upsert").unwrap_or_default();
        let declared = TableDeclaration {
            columns: spec.columns.clone(),
            key: (0..spec.columns.len())
                .filter(|at| key.split(',').any(|name| name.trim() == spec.columns[*at].name))
                .collect(),
            partition_by: options.text("partition_by").map(str::to_owned),
            format_version: options.choice("format_version", &[("2", 2), ("3", 3)])?,
            location: matches!(settings.catalog, CatalogLocation::Rest(_))
                .then(|| options.text("table.location"))
                .flatten()
                .map(str::to_owned),
            properties: properties.map(|(name, value)| (name.to_owned(), value)).collect(),
            overwrites: options
                .choice("mode", &[("keep", false), ("overwrite", true)])?
                .unwrap_or(false),
            repeated_columns: options.number(REPEATED_COLUMNS, 0, 0)? as usize,
            first_sink: options.text(FIRST_SINK).map(str::to_owned),
            binding: match options.text(FIRST_SINK) {
                Some(_) => FieldBinding::AnyName,
                None => FieldBinding::Name,
            },
            may_add_columns: options.flag(AUTO_SCHEMA_CHANGE, creates)?,
            may_widen: options.flag(AUTO_SCHEMA_CHANGE, creates)?,
        };
        options.finish("connector \"iceberg\"")?;
        Ok(IcebergSinkSpec { settings, declared, policy, creates, commit_interval })
    }
}

pub(crate) fn validate(spec: &ConnectorSpec) -> Result<()> {
    IcebergSinkSpec::parse(spec, None)?.declared.validate()
}

fn if_missing(hint: &str) -> impl Fn(Error) -> Error {
    move |error| {
        if error.sqlstate() == SqlState::UNDEFINED_TABLE { error.with_hint(hint) } else { error }
    }
}

/// Creates the table if it may. Returns warnings.
pub(crate) async fn check_connection(
    spec: ConnectorSpec,
    access: AccessPolicy,
) -> Result<Vec<String>> {
    let IcebergSinkSpec { settings, declared, creates, .. } =
        IcebergSinkSpec::parse(&spec, Some(&access))?;
    let table = IcebergTable::open(settings, creates.then_some(&declared))
        .await
        .map_err(if_missing("create_table_if_not_exists = 'true' creates it."))?;
    let warnings = declared.check(&table)?;
    table.probe().await.map(|()| warnings)
}

pub(super) fn open_target(params: TargetParams) -> Result<IcebergTarget> {
    let spec = IcebergSinkSpec::parse(&params.spec, Some(&params.access))?;
    IcebergTarget::new(params, spec.settings, spec.declared)
}

pub(crate) struct IcebergWriter {
    committer: TableCommitter,
    timelines: Vec<(i64, Epoch)>,
    commit_interval: Duration,
}

impl IcebergWriter {
    pub(crate) async fn open(opening: SinkWriterParams) -> Result<Self> {
        let IcebergSinkSpec { settings, mut declared, policy, commit_interval, .. } =
            IcebergSinkSpec::parse(&opening.spec, Some(&opening.access))?;
        declared.key = if opening.mode == SinkMode::Upserts { opening.key } else { Vec::new() };
        declared.first_sink.get_or_insert_with(|| opening.relation.to_string());
        let table = IcebergTable::open(settings, None).await.map_err(if_missing(
            "It was dropped or renamed. Bring it back, or create the sink again.",
        ))?;
        let committer = TableCommitter::new(
            table,
            declared,
            opening.name,
            policy,
            opening.resources.writers,
            opening.resources.spill_folder,
        );
        Ok(IcebergWriter { committer, timelines: opening.timelines, commit_interval })
    }

    /// The timeline of the change before a position.
    fn timeline(&self, end: i64) -> u64 {
        self.timelines.iter().rfind(|(start, _)| *start < end).map_or(0, |(_, epoch)| epoch.0)
    }
}

#[async_trait]
impl SinkWriter for IcebergWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        let (position, timeline) = self
            .committer
            .recover()
            .await?
            .map_or((0, 0), |progress| (progress.position, progress.timeline));
        if position < first {
            return Err(TableCommitter::diverged(
                "replaced or restored, and lacks changes that the sink has delivered",
            ));
        }
        if timeline != self.timeline(position) {
            return Err(TableCommitter::diverged(
                "written after the backup that this server has restored",
            ));
        }
        Ok(Some(position))
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching {
            linger: self.commit_interval,
            is_transactional: true,
            commits_snapshots: true,
            takes_small_batches: self.committer.only_encodes(),
            ..SinkBatching::default()
        }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let rejected = self.committer.write(changes.kinds.values(), &changes.rows).await?;
        Ok(if rejected.is_empty() {
            SinkWriteOutcome::All
        } else {
            SinkWriteOutcome::RejectedRows(rejected)
        })
    }

    async fn commit(&mut self, end: i64, epoch: Epoch) -> Result<()> {
        self.committer.commit(end, self.timeline(end), epoch).await
    }

    async fn maintain(&mut self) -> Result<()> {
        self.committer.maintain().await
    }
}

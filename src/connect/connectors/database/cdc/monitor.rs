//! Polls the upstream database every second for table definitions and replication lag.

use super::connection::{CdcConnection, CdcPosition, connect};
use super::contract::UpstreamTable;
use super::options::CdcSourceOptions;
use super::table::{CdcTable, TableDescription};
use crate::connectors::database::{OwnedTask, TableName};
use eddyline_env::{clock, spawn};
use eddyline_protocol::cdc::CdcLogStatus;
use eddyline_types::{ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// After this long without a sample, the next is dated from the last one: the log may have grown
/// unseen.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(3);
/// Definition queries take at most 1/`DUTY` of the time, however many tables there are.
const DUTY: u32 = 20;
/// Samples of the log's end that are kept; beyond that every other one is dropped.
const MAX_SAMPLES: usize = 4096;
const UNKNOWN_END: u64 = u64::MAX;

/// What the monitor knows of a [`CdcTable`].
#[derive(Clone)]
pub(super) struct WatchedTable {
    version: u64,
    name: TableName,
    former_name: Option<TableName>,
    inherits: bool,
}

impl From<&CdcTable> for WatchedTable {
    fn from(table: &CdcTable) -> Self {
        WatchedTable {
            version: table.version,
            name: table.name.clone(),
            former_name: table.state.renames.former.clone(),
            inherits: table.options.inherits,
        }
    }
}

impl WatchedTable {
    async fn describe(&self, database: &mut CdcConnection) -> Result<Result<UpstreamTable>> {
        let found = database.describe(&self.name, true, self.inherits).await?;
        if let Some(former) = self.former_name.as_ref().filter(|_| found.is_ok())
            && !database
                .describe(former, false, false)
                .await?
                .is_err_and(|error| error.sqlstate() == SqlState::UNDEFINED_TABLE)
        {
            return Ok(Err(super::renames::name_reused(former, &self.name)));
        }
        Ok(found)
    }
}

/// State shared by the reader and the monitor.
pub(super) struct MonitorState {
    /// The applied position.
    pub position: Option<CdcPosition>,
    /// The tables to describe.
    pub tables: Vec<(ObjectId, WatchedTable)>,
    /// The results for `tables`.
    pub definitions: Vec<(ObjectId, TableDescription)>,
    /// The tables of `auto.import.schema`.
    pub schema_tables: Vec<String>,
    pub status: CdcLogStatus,
}

/// The handle of the polling task.
pub(super) struct CdcMonitor {
    pub shared: Arc<Mutex<MonitorState>>,
    _task: OwnedTask,
}

impl CdcMonitor {
    pub fn start(
        options: Arc<CdcSourceOptions>,
        source: ObjectId,
        position: Option<CdcPosition>,
    ) -> Self {
        let shared = Arc::new(Mutex::new(MonitorState {
            position,
            tables: Vec::new(),
            definitions: Vec::new(),
            schema_tables: Vec::new(),
            status: CdcLogStatus::default(),
        }));
        let mut polling = UpstreamPoller {
            shared: shared.clone(),
            samples: VecDeque::new(),
            sampled_at: clock::now(),
            definitions_at: clock::now(),
            last_round: Duration::ZERO,
            gauges: LagGauges::new(source),
        };
        let task = spawn::source(async move {
            let mut database = None;
            loop {
                // The reader reports outages.
                if polling.poll(&options, &mut database).await.is_err() {
                    database = None;
                    polling.sample(UNKNOWN_END);
                }
                polling.gauges.show(&polling.shared.lock().status);
                clock::sleep(INTERVAL).await;
            }
        });
        CdcMonitor { shared, _task: OwnedTask(task) }
    }
}

struct UpstreamPoller {
    shared: Arc<Mutex<MonitorState>>,
    /// Log end offsets not yet reached, with the time each was observed. An outage counts as an
    /// unknown end.
    samples: VecDeque<(u64, clock::Instant)>,
    sampled_at: clock::Instant,
    definitions_at: clock::Instant,
    last_round: Duration,
    gauges: LagGauges,
}

impl UpstreamPoller {
    async fn poll(
        &mut self,
        options: &Arc<CdcSourceOptions>,
        database: &mut Option<CdcConnection>,
    ) -> Result<()> {
        let database = match database {
            Some(connected) => connected,
            none => none.insert(connect(options).await?),
        };
        let position = self.shared.lock().position.clone();
        let backlog = database.backlog(position.as_ref()).await?;
        self.samples.iter_mut().for_each(|(end, _)| *end = backlog.end.min(*end));
        self.sample(backlog.end);
        let tables = {
            let mut shared = self.shared.lock();
            (shared.status.lag_bytes, shared.status.retained_bytes) =
                (backlog.bytes, backlog.retained_bytes);
            shared.tables.clone()
        };
        let began = clock::now();
        if began >= self.definitions_at {
            let mut definitions = Vec::new();
            let mut blocked = Duration::ZERO;
            for (id, table) in tables {
                let (asked, version) = (clock::now(), table.version);
                match table.describe(database).await {
                    Err(error) if error.sqlstate().0 == "55P03" => blocked += asked.elapsed(),
                    found => definitions
                        .push((id, TableDescription { version, offset: 0, found: found? })),
                }
            }
            let offset = database.described_offset().await?;
            definitions.iter_mut().for_each(|(_, description)| description.offset = offset);
            self.shared.lock().definitions = definitions;
            if let Some(import) = &options.import {
                let names = database.tables(&import.schema).await.unwrap_or_default();
                self.shared.lock().schema_tables = names;
            }
            // One slow round, as during a migration, must not delay the next.
            let spent = began.elapsed() - blocked;
            let usual = std::mem::replace(&mut self.last_round, spent).min(spent);
            self.definitions_at = began + (usual * DUTY).min(Duration::from_secs(60));
        }
        Ok(())
    }

    /// Lag in seconds is the age of the oldest unreached end offset, so it does not depend on the
    /// upstream clock.
    fn sample(&mut self, end: u64) {
        let mut shared = self.shared.lock();
        let reached = shared.position.as_ref().map_or(0, |position| position.offset());
        let now = clock::now();
        self.samples.push_back((
            end,
            if now > self.sampled_at + SAMPLE_LIFETIME { self.sampled_at } else { now },
        ));
        self.sampled_at = now;
        self.samples.retain(|(end, _)| *end > reached);
        if self.samples.len() > MAX_SAMPLES {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        shared.status.lag_seconds =
            self.samples.front().map_or(0.0, |(_, seen)| seen.elapsed().as_secs_f64());
        // The lag is unknown until the database has answered once.
        if end != UNKNOWN_END || shared.status.measured_ms > 0 {
            shared.status.measured_ms = clock::unix_millis();
        }
    }
}

/// Lag in bytes, lag in seconds, retained bytes.
struct LagGauges([metrics::Gauge; 3]);

impl LagGauges {
    fn new(source: ObjectId) -> Self {
        LagGauges([
            metrics::gauge!("eddyline_cdc_lag_bytes", "relation" => source.to_string()),
            metrics::gauge!("eddyline_cdc_lag_seconds", "relation" => source.to_string()),
            metrics::gauge!("eddyline_cdc_retained_log_bytes", "relation" => source.to_string()),
        ])
    }

    fn show(&self, status: &CdcLogStatus) {
        let values = [
            status.lag_bytes.unwrap_or(0) as f64,
            status.lag_seconds,
            status.retained_bytes.unwrap_or(0) as f64,
        ];
        self.0.iter().zip(values).for_each(|(gauge, value)| gauge.set(value));
    }
}

impl Drop for LagGauges {
    fn drop(&mut self) {
        self.show(&CdcLogStatus::default());
    }
}

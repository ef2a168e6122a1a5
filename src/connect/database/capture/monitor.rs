//! Polls the upstream database every second for table definitions and replication lag.

use super::contract::{Database, Definition, LogPosition};
use super::options::SourceOptions;
use crate::database::{OwnedTask, TableName};
use eddyline_env::{clock, spawn};
use eddyline_protocol::capture::LogStatus;
use eddyline_types::{ObjectId, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// Definition queries take at most 1/`DUTY` of the time, however many tables there are.
const DUTY: u32 = 20;
/// Samples of the log's end that are kept; beyond that every other one is dropped.
const MAX_SAMPLES: usize = 4096;

/// State shared by the reader and the monitor.
pub(super) struct Board<P> {
    /// The applied position.
    pub position: Option<P>,
    /// The tables to describe, each with its version.
    pub tables: Vec<(ObjectId, u64, TableName)>,
    /// The results for `tables`.
    pub definitions: Vec<(ObjectId, u64, Result<Definition>)>,
    pub status: LogStatus,
}

/// The handle of the polling task.
pub(super) struct Monitor<P> {
    pub board: Arc<Mutex<Board<P>>>,
    _task: OwnedTask,
}

impl<P: LogPosition> Monitor<P> {
    pub fn start<D: Database<Position = P>>(options: Arc<SourceOptions>, source: ObjectId, position: Option<P>) -> Self {
        let board = Arc::new(Mutex::new(Board { position, tables: Vec::new(), definitions: Vec::new(), status: LogStatus::default() }));
        let mut polling =
            Polling { board: board.clone(), samples: VecDeque::new(), definitions_at: clock::now(), gauges: Gauges::new(source) };
        let task = spawn::source(async move {
            let mut database = None;
            loop {
                // The reader reports outages.
                if polling.poll::<D>(&options, &mut database).await.is_err() {
                    database = None;
                    polling.sample(u64::MAX);
                }
                polling.gauges.show(&polling.board.lock().status);
                clock::sleep(INTERVAL).await;
            }
        });
        Monitor { board, _task: OwnedTask(task) }
    }
}

struct Polling<P> {
    board: Arc<Mutex<Board<P>>>,
    /// Log end offsets not yet reached, with the time each was observed. An outage counts as an unknown end.
    samples: VecDeque<(u64, clock::Instant)>,
    definitions_at: clock::Instant,
    gauges: Gauges,
}

impl<P: LogPosition> Polling<P> {
    async fn poll<D: Database<Position = P>>(&mut self, options: &Arc<SourceOptions>, database: &mut Option<D>) -> Result<()> {
        let database = match database {
            Some(connected) => connected,
            none => none.insert(D::connect(options).await?),
        };
        let position = self.board.lock().position.clone();
        let backlog = database.backlog(position.as_ref()).await?;
        self.samples.iter_mut().for_each(|(end, _)| *end = backlog.end.min(*end));
        self.sample(backlog.end);
        let tables = {
            let mut board = self.board.lock();
            (board.status.lag_bytes, board.status.retained_bytes) = (backlog.bytes, backlog.retained_bytes);
            board.tables.clone()
        };
        let began = clock::now();
        if began >= self.definitions_at {
            let mut definitions = Vec::new();
            for (id, version, name) in tables {
                definitions.push((id, version, database.describe(&name, true).await?));
            }
            self.board.lock().definitions = definitions;
            self.definitions_at = began + (began.elapsed() * DUTY).min(Duration::from_secs(60));
        }
        Ok(())
    }

    /// Lag in seconds is the age of the oldest unreached end offset, so it does not depend on the upstream clock.
    fn sample(&mut self, end: u64) {
        let mut board = self.board.lock();
        let reached = board.position.as_ref().map_or(0, P::offset);
        self.samples.push_back((end, clock::now()));
        self.samples.retain(|(end, _)| *end > reached);
        if self.samples.len() > MAX_SAMPLES {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        board.status.lag_seconds = self.samples.front().map_or(0.0, |(_, seen)| seen.elapsed().as_secs_f64());
        board.status.measured_ms = clock::unix_millis();
    }
}

/// Lag in bytes, lag in seconds, retained bytes.
struct Gauges([metrics::Gauge; 3]);

impl Gauges {
    fn new(source: ObjectId) -> Self {
        Gauges([
            metrics::gauge!("eddyline_cdc_lag_bytes", "relation" => source.to_string()),
            metrics::gauge!("eddyline_cdc_lag_seconds", "relation" => source.to_string()),
            metrics::gauge!("eddyline_cdc_retained_log_bytes", "relation" => source.to_string()),
        ])
    }

    fn show(&self, status: &LogStatus) {
        let values = [status.lag_bytes.unwrap_or(0) as f64, status.lag_seconds, status.retained_bytes.unwrap_or(0) as f64];
        self.0.iter().zip(values).for_each(|(gauge, value)| gauge.set(value));
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.show(&LogStatus::default());
    }
}

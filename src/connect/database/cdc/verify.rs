//! VERIFY TABLE: compares a table with its upstream table at one log position, without pausing either.
//!
//! The upstream table is read in a snapshot, and the copy at a later checkpoint. A second log reader rolls the snapshot's rows forward
//! to that checkpoint. The first pass sums row digests by bucket, so memory does not grow with the table. A second pass lists the keys
//! in the buckets that differ.

use super::admin::source_options;
use super::contract::{CdcDatabase, CdcPacket, LogPosition, LogStart, OpenLog, SnapshotRows, UpstreamTable};
use super::options::{CdcSourceOptions, CdcTableOptions};
use super::reader::{PARTIAL_NOTE, state_note, stored, stored_position};
use super::snapshot::read;
use super::table::{CdcTableState, SnapshotPhase, check_key, source_column};
use crate::Offsets;
use crate::database::login::DatabaseDialect;
use crate::database::{mysql, postgres};
use arrow::array::{Array, RecordBatch};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::changes::ChangeDecoder;
use eddyline_protocol::connector::action;
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::StreamExt;
use futures::stream::BoxStream;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

const BUCKETS: usize = 1 << 20;
/// The maximum number of reported differences.
const MAX_DIFFERENCES: usize = 1000;
/// How long the copy may make no progress towards the snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Snapshot attempts for a table without a key, where a change of unknown visibility forces a retry.
const ATTEMPTS: usize = 200;

/// The local copy of the table.
#[async_trait]
pub trait StoredCopy: Send + Sync {
    /// Pins the last durable checkpoint, and returns the source's offsets in it.
    async fn pin(&mut self) -> Result<Offsets>;

    /// The rows of that checkpoint, with the columns of the table's connector.
    fn scan(&self) -> Result<BoxStream<'static, Result<RecordBatch>>>;
}

/// A row in which copy and source differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowDifference {
    /// `missing` or `extra` in the copy, `different`, or `unreadable`.
    pub kind: &'static str,
    /// `(id)=(5)`. Without a key, all columns.
    pub key: String,
}

/// The result of VERIFY TABLE.
#[derive(Clone, Debug, Default)]
pub struct TableComparison {
    /// Rows at the source.
    pub rows: i64,
    /// `None`: the copy does not follow the log, and was compared as it stands.
    pub position: Option<String>,
    /// The first differences found.
    pub differences: Vec<RowDifference>,
    /// Whether `differences` is truncated.
    pub is_cut: bool,
}

/// Compares a table with its upstream table. `is_running` says whether the source is streaming.
/// Fails with 40001 if the table is about to be snapshotted again.
pub async fn verify(
    source: &ConnectorSpec,
    id: ObjectId,
    table: &ConnectorSpec,
    copy: &mut dyn StoredCopy,
    is_running: bool,
) -> Result<TableComparison> {
    let options = source_options(source)?;
    match options.dialect {
        DatabaseDialect::Postgres => compare::<postgres::PostgresSource>(&options, id, table, copy, is_running).await,
        DatabaseDialect::MySql => compare::<mysql::MySqlSource>(&options, id, table, copy, is_running).await,
    }
}

/// Values as text; `None` is NULL.
type TextValues = Vec<Option<Vec<u8>>>;

/// Turns rows into bytes that are equal if their values are.
struct RowDigester {
    key: Vec<usize>,
    /// Columns that the source has.
    compared: Vec<usize>,
}

impl RowDigester {
    fn encode<'a>(columns: &[usize], value: impl Fn(usize) -> Option<&'a [u8]>, out: &mut Vec<u8>) {
        out.clear();
        columns.iter().for_each(|at| eddyline_formats::changes::push_value(out, value(*at)));
    }

    /// Calls `visit` with each row's position, key and values.
    fn rows(&self, batch: &RecordBatch, mut visit: impl FnMut(usize, &[u8], &TextValues)) {
        let texts: Vec<TextColumn> = batch.columns().iter().map(|column| TextColumn::new(column.as_ref())).collect();
        let (mut values, mut key): (TextValues, _) = (vec![None; texts.len()], Vec::new());
        for row in 0..batch.num_rows() {
            for at in &self.compared {
                values[*at] = batch.column(*at).is_valid(row).then(|| {
                    let mut text = values[*at].take().unwrap_or_default();
                    text.clear();
                    texts[*at].write(row, &mut text);
                    text
                });
            }
            Self::encode(&self.key, |at| values[at].as_deref(), &mut key);
            visit(row, &key, &values);
        }
    }

    fn digest(&self, values: &TextValues, scratch: &mut Vec<u8>) -> u64 {
        Self::encode(&self.compared, |at| values[at].as_deref(), scratch);
        xxh3_64(scratch)
    }
}

/// The changes between the snapshot and the copy's checkpoint.
#[derive(Default)]
struct ChangeOverlay {
    /// Key, values and action, in log order.
    changes: Vec<(Vec<u8>, TextValues, i64)>,
    /// The table was truncated after the snapshot.
    is_truncated: bool,
}

/// Reads both sides of one table.
struct TableVerifier<'a, D> {
    database: D,
    definition: UpstreamTable,
    table: &'a ConnectorSpec,
    encoder: RowDigester,
    overlay: ChangeOverlay,
    copy: &'a mut dyn StoredCopy,
}

async fn compare<D: CdcDatabase>(
    options: &Arc<CdcSourceOptions>,
    id: ObjectId,
    table: &ConnectorSpec,
    copy: &mut dyn StoredCopy,
    is_running: bool,
) -> Result<TableComparison> {
    let mut database = D::connect(options).await?;
    let definition = database.describe(&CdcTableOptions::parse(table)?.table(options)?, false).await??;
    check_key(table, &definition)?;
    let compared: Vec<usize> =
        (0..table.columns.len()).filter(|at| source_column(&definition, &table.columns[*at].name).is_some()).collect();
    let encoder = RowDigester { key: if table.key.is_empty() { compared.clone() } else { table.key.clone() }, compared };
    let mut sides = TableVerifier { database, definition, table, encoder, overlay: ChangeOverlay::default(), copy };
    let mut comparison = TableComparison::default();
    if is_running {
        comparison.position = Some(sides.align(id).await?.to_string());
    } else {
        sides.copy.pin().await?;
        sides.database.begin().await?;
    }
    let bucket = |key: &[u8]| xxh3_64(key) as usize % BUCKETS;
    let mut sums = vec![0_u64; BUCKETS];
    let mut add = |key: &[u8], digest: u64, source: i64, copy: i64| {
        comparison.rows += source;
        sums[bucket(key)] = sums[bucket(key)].wrapping_add(digest.wrapping_mul((source - copy) as u64));
    };
    let unreadable = sides.visit(&mut add).await?;
    let describe = |record: ErrorRecord| format!("{}: {}", record.row.unwrap_or_default(), record.message);
    comparison.differences = unreadable.into_iter().map(|record| RowDifference { kind: "unreadable", key: describe(record) }).collect();
    let differing: HashSet<usize> = (0..BUCKETS).filter(|at| sums[*at] != 0).take(MAX_DIFFERENCES + 1).collect();
    if !differing.is_empty() {
        let mut rows: BTreeMap<Vec<u8>, (u64, i64, i64)> = BTreeMap::new();
        let mut add = |key: &[u8], digest: u64, source: i64, copy: i64| {
            if differing.contains(&bucket(key)) {
                let row = rows.entry(key.to_vec()).or_default();
                *row = (row.0.wrapping_add(digest.wrapping_mul((source - copy) as u64)), row.1 + source, row.2 + copy);
            }
        };
        sides.visit(&mut add).await?;
        for (key, (_, source, copy)) in rows.into_iter().filter(|(_, (sum, ..))| *sum != 0) {
            let kind = ["extra", "different", "missing"][((source - copy).signum() + 1) as usize];
            comparison.differences.push(RowDifference { kind, key: sides.show(&key)? });
        }
    }
    comparison.is_cut = comparison.differences.len() > MAX_DIFFERENCES;
    comparison.differences.truncate(MAX_DIFFERENCES);
    Ok(comparison)
}

fn changing() -> Error {
    Error::user(SqlState::SERIALIZATION_FAILURE, "the table was altered at the source, or is being copied")
}

fn try_again(reason: &str) -> Error {
    Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, format!("the table cannot be verified now: {reason}"))
        .with_hint("See eddy_catalog.cdc_tables and eddy_catalog.cdc_sources, and try again.")
}

impl<D: CdcDatabase> TableVerifier<'_, D> {
    /// Takes the snapshot, pins a later checkpoint of the copy, and collects the changes between them. Returns the copy's position.
    async fn align(&mut self, id: ObjectId) -> Result<D::Position> {
        'attempts: for _ in 0..ATTEMPTS {
            let opening = self.database.open_log(LogStart::WithSnapshot, vec![self.definition.clone()], std::env::temp_dir());
            let OpenLog { mut log, mut position, uncertain_until } = opening.await?;
            self.overlay = ChangeOverlay::default();
            let mut goal: Option<D::Position> = None;
            loop {
                if goal.is_none() && position.offset() >= uncertain_until {
                    goal = Some(self.pin_behind(id, &position).await?);
                }
                if let Some(goal) = goal.as_ref().filter(|goal| position.includes(goal)) {
                    return Ok(goal.clone());
                }
                let transaction = log.next().await?;
                position.advance(&transaction.step);
                if let Some(goal) = goal.as_ref().filter(|goal| !goal.includes(&position)) {
                    return Ok(goal.clone());
                }
                if transaction.invalidated.iter().any(|(name, _)| *name == self.definition.name) {
                    return Err(changing());
                }
                // Keyed changes are idempotent; changes without a key are not.
                if goal.is_none() && self.table.key.is_empty() && transaction.touches(&self.definition.name) {
                    continue 'attempts;
                }
                for packet in transaction.rows.into_packets() {
                    let packet = packet?;
                    if packet.layout.table == self.definition.name {
                        self.collect(&packet.packet)?;
                    }
                }
            }
        }
        Err(try_again("it has no key and is written continuously"))
    }

    async fn pin_behind(&mut self, id: ObjectId, snapshot: &D::Position) -> Result<D::Position> {
        let (mut last, mut deadline) = (Offsets::new(), clock::now() + STALL_TIMEOUT);
        loop {
            let offsets = self.copy.pin().await?;
            let is_whole = offsets.get(PARTIAL_NOTE).is_none_or(String::is_empty);
            let state = stored::<CdcTableState>(&offsets, &state_note(id))?.unwrap_or_default();
            if let Some(position) = stored_position::<D::Position>(&offsets)?.filter(|at| is_whole && at.includes(snapshot)) {
                let is_current = state.definition.is_some_and(|known| known.layout == self.definition.layout);
                return if state.phase == SnapshotPhase::Streaming && is_current { Ok(position) } else { Err(changing()) };
            }
            if offsets != last {
                (last, deadline) = (offsets, clock::now() + STALL_TIMEOUT);
            } else if clock::now() > deadline {
                return Err(try_again("its source does not advance"));
            }
            clock::sleep(Duration::from_millis(50)).await;
        }
    }

    fn collect(&mut self, packet: &CdcPacket) -> Result<()> {
        let mut decoder = ChangeDecoder::new(self.table);
        decoder.decode(&packet.bytes, false, &mut Vec::new())?;
        let ((rows, actions), overlay) = (decoder.finish()?, &mut self.overlay);
        self.encoder.rows(&rows, |row, key, values| match actions.as_ref().map_or(action::PUT, |actions| actions[row]) {
            action::TRUNCATE => *overlay = ChangeOverlay { changes: Vec::new(), is_truncated: true },
            action => overlay.changes.push((key.to_vec(), values.clone(), action)),
        });
        Ok(())
    }

    /// Calls `add` with each row's key, digest, and multiplicity upstream and in the copy. Returns the upstream rows that fail conversion.
    async fn visit(&mut self, add: &mut (dyn FnMut(&[u8], u64, i64, i64) + Send)) -> Result<Vec<ErrorRecord>> {
        let (encoder, has_key) = (&self.encoder, !self.table.key.is_empty());
        let changed = self.overlay.changes.iter().filter(|_| has_key);
        let mut changed: HashMap<&[u8], Option<TextValues>> = changed.map(|(key, ..)| (key.as_slice(), None)).collect();
        let (mut decoder, mut unreadable, mut scratch) = (ChangeDecoder::new(self.table), Vec::new(), Vec::new());
        let take = |packet: CdcPacket| {
            decoder.decode(&packet.bytes, false, &mut unreadable)?;
            encoder.rows(&decoder.finish()?.0, |_, key, values| match changed.get_mut(key) {
                Some(row) => *row = Some(values.clone()),
                None => add(key, encoder.digest(values, &mut scratch), 1, 0),
            });
            Ok(())
        };
        if !self.overlay.is_truncated {
            read(&mut self.database, &self.definition, SnapshotRows::All, take).await?;
        }
        let keepable: Vec<usize> = self.table.keepable_columns().map(|(at, _)| at).collect();
        let mut moved = None;
        for (key, values, what) in &self.overlay.changes {
            let Some(row) = changed.get_mut(key.as_slice()) else {
                add(key, encoder.digest(values, &mut scratch), what.signum(), 0);
                continue;
            };
            let old = moved.take().or(row.take());
            if *what == action::MOVE {
                moved = old;
            } else if *what > 0 {
                let mut new = values.clone();
                let kept = keepable.iter().enumerate().filter(|(bit, _)| action::kept(*what) >> bit & 1 == 1);
                kept.for_each(|(_, at)| new[*at] = old.as_ref().and_then(|old| old[*at].clone()));
                *row = Some(new);
            }
        }
        for (key, values) in changed {
            values.iter().for_each(|values| add(key, encoder.digest(values, &mut scratch), 1, 0));
        }
        let mut batches = self.copy.scan()?;
        while let Some(batch) = batches.next().await {
            encoder.rows(&batch?, |_, key, values| add(key, encoder.digest(values, &mut scratch), 0, 1));
            tokio::task::yield_now().await;
        }
        Ok(unreadable)
    }

    /// A key as PostgreSQL's messages show it.
    fn show(&self, mut key: &[u8]) -> Result<String> {
        let names: Vec<&str> = self.encoder.key.iter().map(|at| self.table.columns[*at].name.as_str()).collect();
        let mut values = Vec::new();
        while !key.is_empty() {
            values.push(eddyline_formats::changes::next_value(&mut key)?.text().map_or("null".into(), String::from_utf8_lossy));
        }
        Ok(format!("({})=({})", names.join(", "), values.join(", ")))
    }
}

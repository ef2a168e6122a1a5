//! VERIFY TABLE: compares a table with its upstream table at one log position, without pausing
//! either.
//!
//! The upstream table is read in a snapshot, and the copy at a later checkpoint. A second log
//! reader rolls the snapshot's rows forward to that checkpoint. The first pass sums row digests by
//! bucket, so memory does not grow with the table. A second pass lists the keys in the buckets that
//! differ.
//!
//! The source's side is the text that the source prints from its own types. It does not pass
//! through the decoder that fills the copy.

use super::admin::source_options;
use super::canonical::Notation;
use super::connection::{CdcConnection, CdcPosition, OpenCdcLog, connect};
use super::contract::{CdcPacket, LogStart, SnapshotRows, TransactionEffects, UpstreamTable};
use super::options::{CdcSourceOptions, CdcTableOptions};
use super::reader::{PARTIAL_NOTE, stored_position};
use super::schema::{RowImpact, TrackedSchema, captured_columns};
use super::snapshot::read;
use super::table::{CdcTableState, SnapshotPhase};
use crate::Offsets;
use arrow::array::{Array, RecordBatch};
use eddyline_env::clock;
use eddyline_formats::changes::{CdcValue, for_each_record, next_value, push_value, record};
use eddyline_formats::convert::DatumColumn;
use eddyline_protocol::{ColumnDef, ConnectorSpec, Relation};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use futures::StreamExt;
use futures::future::BoxFuture;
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
/// Snapshot attempts for a table without a key, where a change of unknown visibility forces a
/// retry.
const ATTEMPTS: usize = 200;

/// The local copy of the table.
pub trait StoredCopy: Send + Sync {
    /// Pins the last durable checkpoint, and returns the source's offsets in it.
    fn pin(&mut self) -> BoxFuture<'_, Result<Offsets>>;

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
pub fn verify<'a>(
    source: &'a ConnectorSpec,
    table: &'a Relation,
    copy: &'a mut dyn StoredCopy,
    is_running: bool,
) -> BoxFuture<'a, Result<TableComparison>> {
    Box::pin(async move {
        if table.append_only {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                "a table of change events has no counterpart to be verified against",
            ));
        }
        let options = source_options(source)?;
        compare(&options, table, copy, is_running).await
    })
}

/// The normalized text of the compared columns; `None` is NULL.
type TextValues = Vec<Option<Vec<u8>>>;

/// One of our columns that the source has.
struct ComparedColumn {
    ours: ColumnDef,
    /// Its position among the connector's columns.
    scanned: usize,
    /// The upstream name.
    theirs: String,
    notation: Notation,
}

/// Turns rows into bytes that are equal if their values are.
struct RowDigester {
    columns: Vec<ComparedColumn>,
    /// Positions among `columns`. Without a key, all of them.
    key: Vec<usize>,
    has_key: bool,
}

impl RowDigester {
    fn new(table: &Relation, schema: &TrackedSchema, key: &[String]) -> Self {
        let compared = |(at, ours): (usize, &ColumnDef)| {
            let theirs = schema.source_of(at)?;
            let scanned = table.columns[..at].iter().filter(|column| !column.hidden).count();
            Some(ComparedColumn {
                ours: ours.clone(),
                scanned,
                theirs: theirs.name.clone(),
                notation: Notation::of(ours, theirs),
            })
        };
        let columns = Vec::from_iter(captured_columns(table).filter_map(compared));
        let key = key
            .iter()
            .map(|name| columns.iter().position(|column| column.theirs == *name))
            .collect::<Option<Vec<_>>>()
            .filter(|key| !key.is_empty());
        RowDigester {
            has_key: key.is_some(),
            key: key.unwrap_or_else(|| (0..columns.len()).collect()),
            columns,
        }
    }

    fn encode<'a>(values: impl Iterator<Item = &'a Option<Vec<u8>>>) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        values.for_each(|value| push_value(&mut out, value.as_deref()));
        out
    }

    fn key_of(&self, values: &TextValues) -> Vec<u8> {
        Self::encode(self.key.iter().map(|at| &values[*at]))
    }

    fn copy_rows(&self, batch: &RecordBatch, mut visit: impl FnMut(TextValues)) {
        let texts = Vec::from_iter(
            self.columns
                .iter()
                .map(|column| TextColumn::new(batch.column(column.scanned).as_ref())),
        );
        for row in 0..batch.num_rows() {
            let value = |(column, text): (&ComparedColumn, &TextColumn)| {
                batch
                    .column(column.scanned)
                    .is_valid(row)
                    .then(|| column.notation.normalize(text.text(row).as_bytes()).into_owned())
            };
            visit(self.columns.iter().zip(&texts).map(value).collect());
        }
    }

    fn source_rows(&self, packet: &CdcPacket, mut visit: impl FnMut(SourceRecord)) -> Result<()> {
        let names = next_value(&mut packet.bytes.as_slice())?.text().unwrap_or_default();
        let position = |column: &ComparedColumn| {
            names.split(|byte| *byte == 0).position(|name| name == column.theirs.as_bytes())
        };
        let positions =
            self.columns.iter().map(position).collect::<Option<Vec<_>>>().ok_or_else(changing)?;
        for_each_record(&packet.bytes, |kind, logged| {
            let value = |(column, at): (&ComparedColumn, &usize)| {
                Some(column.notation.normalize(logged.get(*at)?.text()?).into_owned())
            };
            let unchanged = (0..positions.len())
                .filter(|at| logged.get(positions[*at]) == Some(&CdcValue::Unchanged))
                .collect();
            let raw = positions.iter().filter_map(|at| logged.get(*at)).copied().collect();
            visit(SourceRecord {
                change: SourceChange {
                    kind,
                    values: self.columns.iter().zip(&positions).map(value).collect(),
                    unchanged,
                },
                raw,
            });
        })
    }

    /// Why the table cannot hold a row of the source.
    fn rejection(&self, raw: &[CdcValue<'_>]) -> Option<String> {
        self.columns.iter().zip(raw).find_map(|(column, value)| {
            let mut ours = DatumColumn::new(&column.ours);
            let error = ours.push_text(value.text()?).err()?;
            Some(ours.problem(error).0.message().to_owned())
        })
    }
}

/// A record of a packet, with the compared values as the source has sent them.
struct SourceRecord<'a> {
    change: SourceChange,
    raw: Vec<CdcValue<'a>>,
}

struct SourceChange {
    kind: u8,
    values: TextValues,
    /// The columns that keep their values.
    unchanged: Vec<usize>,
}

/// The changes between the snapshot and the copy's checkpoint.
#[derive(Default)]
struct ChangeOverlay {
    changes: Vec<SourceChange>,
    /// The table was truncated after the snapshot.
    is_truncated: bool,
}

/// The rows of one key, or of one bucket of keys.
#[derive(Clone, Copy, Default)]
struct RowTally {
    /// The sum of the source's digests minus the copy's.
    digests: u64,
    source: i64,
    copy: i64,
}

/// Takes a row's key, its tally, and its values at the source if it is from the snapshot.
type RowVisitor<'a> = dyn FnMut(Vec<u8>, RowTally, &[CdcValue<'_>]) + Send + 'a;

/// Reads both sides of one table.
struct TableVerifier<'a> {
    options: &'a CdcSourceOptions,
    database: CdcConnection,
    definition: UpstreamTable,
    table: &'a Relation,
    encoder: &'a RowDigester,
    overlay: ChangeOverlay,
    copy: &'a mut dyn StoredCopy,
}

/// The definition that the source is read with, and the digests of the columns that both sides have.
fn compared_columns(
    upstream: UpstreamTable,
    table: &Relation,
    offsets: &Offsets,
) -> Result<(UpstreamTable, RowDigester)> {
    let mut schema = CdcTableState::load(offsets, table)?.unwrap_or_default().schema;
    schema.observe(upstream.clone());
    schema.bind(table);
    let definition =
        schema.definition.clone().filter(|paths| paths.is_schemaless).unwrap_or(upstream);
    let encoder = RowDigester::new(table, &schema, &definition.key);
    Ok((definition, encoder))
}

async fn compare(
    options: &Arc<CdcSourceOptions>,
    table: &Relation,
    copy: &mut dyn StoredCopy,
    is_running: bool,
) -> Result<TableComparison> {
    let mut database = connect(options).await?;
    let own = CdcTableOptions::parse(&table.spec().cloned().unwrap_or_default())?;
    let definition = database.describe(&own.table(options)?, false, own.inherits).await??;
    let (definition, encoder) = compared_columns(definition, table, &copy.pin().await?)?;
    let encoder = &encoder;
    let mut sides = TableVerifier {
        options,
        database,
        definition,
        table,
        encoder,
        overlay: ChangeOverlay::default(),
        copy,
    };
    let mut comparison = TableComparison::default();
    if is_running {
        comparison.position = Some(sides.align(&own).await?.to_string());
    } else {
        sides.database.begin().await?;
    }
    let bucket = |key: &[u8]| xxh3_64(key) as usize % BUCKETS;
    let mut sums = vec![0_u64; BUCKETS];
    let mut add = |key: Vec<u8>, row: RowTally, _: &[CdcValue<'_>]| {
        comparison.rows += row.source;
        sums[bucket(&key)] = sums[bucket(&key)].wrapping_add(row.digests);
    };
    sides.visit(&mut add).await?;
    let differing: HashSet<usize> =
        (0..BUCKETS).filter(|at| sums[*at] != 0).take(MAX_DIFFERENCES + 1).collect();
    if !differing.is_empty() {
        let mut rows: BTreeMap<Vec<u8>, (RowTally, Option<String>)> = BTreeMap::new();
        let mut add = |key: Vec<u8>, row: RowTally, raw: &[CdcValue<'_>]| {
            if differing.contains(&bucket(&key)) {
                let (all, rejection) = rows.entry(key).or_default();
                *all = RowTally {
                    digests: all.digests.wrapping_add(row.digests),
                    source: all.source + row.source,
                    copy: all.copy + row.copy,
                };
                *rejection = rejection.take().or_else(|| encoder.rejection(raw));
            }
        };
        sides.visit(&mut add).await?;
        for (key, (tally, rejection)) in
            rows.into_iter().filter(|(_, (tally, _))| tally.digests != 0)
        {
            let key = sides.show(&key)?;
            comparison.differences.push(match rejection {
                Some(reason) => {
                    RowDifference { kind: "unreadable", key: format!("{key}: {reason}") }
                }
                None => RowDifference {
                    kind: ["extra", "different", "missing"]
                        [((tally.source - tally.copy).signum() + 1) as usize],
                    key,
                },
            });
        }
    }
    comparison.is_cut = comparison.differences.len() > MAX_DIFFERENCES;
    comparison.differences.truncate(MAX_DIFFERENCES);
    Ok(comparison)
}

fn changing() -> Error {
    Error::user(
        SqlState::SERIALIZATION_FAILURE,
        "the table was altered at the source, or is being copied",
    )
}

fn try_again(reason: &str) -> Error {
    Error::user(
        SqlState::NOT_IN_PREREQUISITE_STATE,
        format!("the table cannot be verified now: {reason}"),
    )
    .with_hint("See eddy_catalog.cdc_tables and eddy_catalog.cdc_sources, and try again.")
}

impl TableVerifier<'_> {
    /// Takes the snapshot, pins a later checkpoint of the copy, and collects the changes between
    /// them. Returns the copy's position.
    async fn align(&mut self, options: &CdcTableOptions) -> Result<CdcPosition> {
        'attempts: for _ in 0..ATTEMPTS {
            let opening = self.database.open_log(
                LogStart::WithSnapshot,
                vec![self.definition.clone()],
                std::env::temp_dir(),
            );
            let OpenCdcLog { mut log, mut position, uncertain_until } = opening.await?;
            self.overlay = ChangeOverlay::default();
            let now =
                self.database.describe(&self.definition.name, false, options.inherits).await??;
            if now.columns != self.definition.columns && !now.is_schemaless {
                return Err(changing());
            }
            let mut goal: Option<CdcPosition> = None;
            loop {
                if goal.is_none() && position.offset() >= uncertain_until {
                    goal = Some(self.pin_behind(&position).await?);
                }
                if let Some(goal) = goal.as_ref().filter(|goal| position.includes(goal)) {
                    return Ok(goal.clone());
                }
                let transaction = log.next().await?;
                position.advance(&transaction.step);
                if let Some(goal) = goal.as_ref().filter(|goal| !goal.includes(&position)) {
                    return Ok(goal.clone());
                }
                let TransactionEffects { invalidated, statements } = &transaction.effects;
                if invalidated.iter().any(|(name, _)| *name == self.definition.name)
                    || statements.iter().any(|of| of.names(&self.definition.name))
                {
                    return Err(changing());
                }
                // Keyed changes are idempotent; changes without a key are not.
                if goal.is_none()
                    && !self.encoder.has_key
                    && transaction.touches(&self.definition.name)
                {
                    continue 'attempts;
                }
                for packet in transaction.rows.into_packets() {
                    let packet = packet?;
                    if self.definition.logged_names().any(|name| *name == packet.layout.table) {
                        if packet.truncates && !self.definition.children.is_empty() {
                            return Err(changing());
                        }
                        self.collect(&*self.definition.rows_of(&packet.packet)?)?;
                    }
                }
            }
        }
        Err(try_again("it has no key and is written continuously"))
    }

    async fn pin_behind(&mut self, snapshot: &CdcPosition) -> Result<CdcPosition> {
        let (mut last, mut deadline) = (Offsets::new(), clock::now() + STALL_TIMEOUT);
        loop {
            let offsets = self.copy.pin().await?;
            let is_whole = offsets.get(PARTIAL_NOTE).is_none_or(String::is_empty);
            let mut state = CdcTableState::load(&offsets, self.table)?.unwrap_or_default();
            if let Some(position) = stored_position(self.options, &offsets)?
                .filter(|at| is_whole && at.includes(snapshot))
            {
                let is_known = state
                    .schema
                    .definition
                    .as_ref()
                    .is_some_and(|known| known.decodes_like(&self.definition));
                let is_current = is_known
                    && state.schema.observe(self.definition.clone()) == RowImpact::None
                    && !state.schema.bind(self.table);
                return if state.phase == SnapshotPhase::Streaming && is_current {
                    Ok(position)
                } else {
                    Err(changing())
                };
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
        self.encoder.source_rows(packet, |SourceRecord { change, .. }| match change.kind {
            record::TRUNCATE => {
                self.overlay = ChangeOverlay { changes: Vec::new(), is_truncated: true }
            }
            _ => self.overlay.changes.push(change),
        })
    }

    /// Visits the rows of both sides.
    async fn visit(&mut self, visit: &mut RowVisitor<'_>) -> Result<()> {
        let encoder = self.encoder;
        let mut add = |values: &TextValues, source: i64, copy: i64, raw: &[CdcValue<'_>]| {
            let digests =
                xxh3_64(&RowDigester::encode(values.iter())).wrapping_mul((source - copy) as u64);
            visit(encoder.key_of(values), RowTally { digests, source, copy }, raw);
        };
        let changed = self.overlay.changes.iter().filter(|_| encoder.has_key);
        let mut changed: HashMap<Vec<u8>, Option<TextValues>> =
            changed.map(|change| (encoder.key_of(&change.values), None)).collect();
        let take = |packet: CdcPacket| {
            encoder.source_rows(&packet, |SourceRecord { change, raw }| {
                match changed.get_mut(&encoder.key_of(&change.values)) {
                    Some(row) => *row = Some(change.values),
                    None => add(&change.values, 1, 0, &raw),
                }
            })
        };
        if !self.overlay.is_truncated {
            let compared = self.definition.project(|theirs| {
                encoder.columns.iter().any(|column| column.theirs == theirs.name)
            });
            read(&mut self.database, &compared, SnapshotRows::All, take).await?;
        }
        let mut before = None;
        for SourceChange { kind, values, unchanged } in &self.overlay.changes {
            let is_removal = matches!(*kind, record::BEFORE | record::DELETE);
            let Some(row) = changed.get_mut(&encoder.key_of(values)) else {
                add(values, if is_removal { -1 } else { 1 }, 0, &[]);
                continue;
            };
            let old = before.take().or(row.take());
            if *kind == record::BEFORE {
                before = old;
            } else if !is_removal {
                let new = row.insert(values.clone());
                unchanged
                    .iter()
                    .for_each(|at| new[*at] = old.as_ref().and_then(|old| old[*at].clone()));
            }
        }
        changed.values().flatten().for_each(|values| add(values, 1, 0, &[]));
        let mut batches = self.copy.scan()?;
        while let Some(batch) = batches.next().await {
            encoder.copy_rows(&batch?, |values| add(&values, 0, 1, &[]));
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// A key as PostgreSQL's messages show it.
    fn show(&self, mut key: &[u8]) -> Result<String> {
        let names: Vec<&str> = self
            .encoder
            .key
            .iter()
            .map(|at| self.encoder.columns[*at].ours.name.as_str())
            .collect();
        let mut values = Vec::new();
        while !key.is_empty() {
            values
                .push(next_value(&mut key)?.text().map_or("null".into(), String::from_utf8_lossy));
        }
        Ok(format!("({})=({})", names.join(", "), values.join(", ")))
    }
}

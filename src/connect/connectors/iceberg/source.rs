//! The Iceberg source: all rows of the current snapshot, and then the changes of each later one.
//!
//! The first shard reads, with a task for each open file, so that no delete overtakes its row.

use super::options::table_settings;
use super::position::{self, NextSnapshot, POSITION, ReadPosition, SPLIT, stopped};
use super::query::{IcebergQuery, converter};
use crate::access::AccessPolicy;
use crate::options::OptionReader;
use crate::{Offsets, ReaderStart, SourceBatch, SourceReader, error_at, with_hint};
use arrow::array::RecordBatch;
use arrow::datatypes::TimeUnit;
use async_trait::async_trait;
use eddyline_env::{clock, spawn};
use eddyline_iceberg::{
    ChangePlanner, FileSelection, IcebergTable, IcebergType, NestedField, SnapshotChanges,
    TableScanner, TableSettings,
};
use eddyline_protocol::RowAction;
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, Result, SqlState, sql_types};
use futures::TryStreamExt;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

/// The note with the JSON of the table's UUID and the fields that are read.
const BINDING: &str = "-table";
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct IcebergSourceSpec {
    pub settings: TableSettings,
    poll_interval: Duration,
}

impl IcebergSourceSpec {
    pub(super) fn parse(spec: &ConnectorSpec, access: Option<&AccessPolicy>) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let settings = table_settings(spec, &mut options, access)?;
        options.choice("type", &[("append-only", ())])?;
        let poll_interval = options
            .duration("poll_interval", Duration::from_secs(5))?
            .max(Duration::from_millis(10));
        options
            .finish("connector \"iceberg\"")
            .map(|()| IcebergSourceSpec { settings, poll_interval })
    }
}

pub(crate) fn validate(spec: &ConnectorSpec) -> Result<()> {
    IcebergSourceSpec::parse(spec, None).map(drop)
}

pub(crate) async fn check_connection(spec: ConnectorSpec, access: AccessPolicy) -> Result<()> {
    let table = IcebergQuery::open(&spec, &access).await?;
    let fields: Vec<_> = spec
        .columns
        .iter()
        .map(|column| table.field(column, &spec.columns))
        .collect::<Result<_>>()?;
    spec.key
        .iter()
        .filter(|_| spec.retracts())
        .try_for_each(|at| check_key(&spec.columns[*at], &fields[*at]))
}

/// Deletes are matched by the field's values, so two of those must not be one key.
fn check_key(column: &ColumnDef, field: &NestedField) -> Result<()> {
    let own = &column.ty.data_type;
    let inferred = field.of.sql_name().and_then(|name| sql_types::parse_name(&name));
    let is_kept = inferred.is_none_or(|of| {
        !of.is_floating() && (sql_types::holds(own, &of) || own.is_integer() && of.is_integer())
    });
    let is_rounded =
        column.ty.length.is_some() || own.is_temporal() && column.ty.declared.is_some();
    if is_kept
        && !is_rounded
        && !matches!(field.of, IcebergType::Timestamp(TimeUnit::Nanosecond, _))
    {
        return Ok(());
    }
    let message = format!(
        "column \"{}\" cannot be a key: different values of the Iceberg type {} may be equal in it",
        column.name, field.of
    );
    Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message)
        .with_hint("Leave out the PRIMARY KEY, or use the column's inferred type."))
}

/// The owner of a table deletes the files of expired snapshots.
fn explain_missing(error: Error) -> Error {
    if error.sqlstate() != SqlState::UNDEFINED_OBJECT {
        return error;
    }
    stopped(format_args!("a snapshot expired before its changes were read, or is damaged: {error}"))
}

struct SnapshotFollower {
    spec: ConnectorSpec,
    options: IcebergSourceSpec,
    /// As of the last batch that was sent.
    offsets: Offsets,
    /// Changes of the list of files, which go with the next position.
    unsent_files: Offsets,
    planner: ChangePlanner,
    memory_bytes: usize,
    max_rows: watch::Receiver<usize>,
    out: mpsc::Sender<SourceBatch>,
    /// Changes of one snapshot that wait to enter one epoch, and the bytes that may still join
    /// them.
    held: Vec<SourceBatch>,
    room: usize,
    epoch_bytes: usize,
    is_stalled: bool,
}

impl SnapshotFollower {
    fn empty(&self) -> SourceBatch {
        SourceBatch::new(
            RecordBatch::new_empty(schema_of(&self.spec.columns)),
            Vec::new(),
            Offsets::new(),
        )
    }

    fn note<T: for<'a> Deserialize<'a>>(&self, name: &str) -> Result<Option<T>> {
        let newest =
            self.held.last().and_then(|batch| batch.offsets.get(name)).or(self.offsets.get(name));
        newest
            .map(|text| {
                serde_json::from_str(text)
                    .map_err(|error| Error::corruption(format!("offset {name}: {error}")))
            })
            .transpose()
    }

    /// Sends a batch in one epoch with those that are held.
    async fn send(&mut self, last: SourceBatch) {
        self.is_stalled = last.outage.is_some();
        for batch in std::mem::take(&mut self.held)
            .into_iter()
            .map(|batch| SourceBatch { is_open: true, ..batch })
            .chain([last])
        {
            self.offsets.extend(batch.offsets.clone());
            // Without a receiver, this task is about to be aborted.
            self.out.send(batch).await.ok();
        }
    }

    async fn run(mut self) {
        loop {
            let Err(error) = self.follow().await;
            self.held.clear();
            self.send(SourceBatch { outage: Some(with_hint(&error)), ..self.empty() }).await;
            clock::sleep(
                self.options.poll_interval.clamp(MIN_RETRY_INTERVAL, MIN_RETRY_INTERVAL * 10),
            )
            .await;
        }
    }

    async fn follow(&mut self) -> Result<std::convert::Infallible> {
        let mut table = IcebergTable::open(self.options.settings.clone(), None).await?;
        self.unsent_files.clear();
        self.planner.restore(position::stored_files(&self.offsets))?;
        // After a restart, the catalog shows the split only once a batch has named it.
        let mut is_shown = false;
        loop {
            let fields = self.bind(&table).await?;
            loop {
                let mut position: ReadPosition = self.note(POSITION)?.unwrap_or_default();
                let next =
                    position.next_snapshot(&table, &mut self.planner, &mut self.unsent_files);
                let Some(snapshot) = next.await? else { break };
                let read = self.read_snapshot(&table, &snapshot, position, &fields).await;
                read.map_err(explain_missing)?;
            }
            let mut offsets = std::mem::take(&mut self.unsent_files);
            let shown = self.offsets.get(SPLIT).filter(|_| !is_shown);
            offsets.extend(shown.map(|offset| (SPLIT.to_owned(), offset.clone())));
            is_shown = true;
            self.send(SourceBatch { is_caught_up: true, offsets, ..self.empty() }).await;
            clock::sleep(self.options.poll_interval).await;
            table.refresh().await?;
        }
    }

    /// The fields of the columns. They are fixed at the first read, so that a delete repeats its
    /// row exactly.
    async fn bind(&mut self, table: &IcebergTable) -> Result<Vec<NestedField>> {
        let metadata = &table.metadata;
        let (uuid, mut known) = self.note(BINDING)?.unwrap_or_else(|| {
            (metadata.table_uuid.clone(), BTreeMap::<String, NestedField>::new())
        });
        if uuid != metadata.table_uuid {
            return Err(stopped("the Iceberg table was replaced by another of its name"));
        }
        let (count, mut fields) = (known.len(), Vec::new());
        for column in &self.spec.columns {
            let by_name = || {
                metadata
                    .column(&column.name, None)
                    .map(|field| metadata.named_as(field, &column.ty.data_type))
            };
            let field = known.get(&column.name).cloned().map_or_else(by_name, Ok)?;
            fields.push(metadata.evolved(&field).map_err(stopped)?);
            known.insert(column.name.clone(), field);
        }
        if known.len() > count {
            let offsets = [(BINDING.to_owned(), json!((uuid, known)).to_string())].into();
            self.send(
                SourceBatch {
                    offsets,
                    unread_since_ms: Some(clock::unix_millis()),
                    ..self.empty()
                }
                .with_backlog([SPLIT].iter()),
            )
            .await;
        }
        Ok(fields)
    }

    /// A position, with the list of files that it refers to.
    fn offsets_at(&mut self, position: &ReadPosition) -> Offsets {
        let mut offsets = std::mem::take(&mut self.unsent_files);
        offsets.extend(position.offsets());
        offsets
    }

    async fn read_snapshot(
        &mut self,
        table: &IcebergTable,
        snapshot: &NextSnapshot,
        mut position: ReadPosition,
        fields: &[NestedField],
    ) -> Result<()> {
        let unread_since_ms =
            Some(position.read.map_or_else(clock::unix_millis, |_| snapshot.planned.timestamp_ms));
        if !self.is_stalled && self.held.is_empty() {
            self.send(
                SourceBatch { unread_since_ms, holds_watermark: true, ..self.empty() }
                    .with_backlog([SPLIT].iter()),
            )
            .await;
        }
        let mut changes = SnapshotChanges::default();
        if snapshot.planned.changes_rows {
            changes = self.planner.plan(table, snapshot.generation, fields, &self.spec.key).await?;
        }
        if !changes.removed.is_empty() && !self.spec.retracts() {
            return Err(stopped(format_args!(
                "snapshot {} deletes rows, but the source is append-only or has a watermark",
                snapshot.id
            )));
        }
        if self.held.is_empty() {
            self.room = position.read.map_or(0, |_| self.epoch_bytes);
        }
        // PyIceberg commits an overwrite as two snapshots, a delete and an append.
        let joins_next = !changes.removed.is_empty()
            && table.metadata.current().is_some_and(|last| last.snapshot_id != snapshot.id);
        let ends = Offsets::from_iter(
            table
                .metadata
                .current()
                .map(|current| (SPLIT.to_owned(), current.sequence_number.to_string())),
        );
        let template = SourceBatch { unread_since_ms, ends, holds_watermark: true, ..self.empty() }
            .with_backlog([SPLIT].iter());
        for (selections, action) in
            [(changes.removed, RowAction::Delete), (changes.added, RowAction::Put)]
        {
            self.read_rows(
                TableScanner::new(table, fields, self.memory_bytes),
                selections,
                action,
                &mut position,
                &template,
            )
            .await?;
        }
        let offsets = self.offsets_at(&ReadPosition::after(snapshot));
        let end = SourceBatch { offsets, holds_watermark: false, ..template };
        if joins_next && self.room > 0 {
            self.held.push(end)
        } else {
            self.send(end).await
        }
        Ok(())
    }

    async fn read_rows(
        &mut self,
        scanner: TableScanner,
        mut selections: Vec<FileSelection>,
        action: RowAction,
        position: &mut ReadPosition,
        template: &SourceBatch,
    ) -> Result<()> {
        selections.retain(|selection| selection.index >= position.complete);
        let files =
            BTreeMap::from_iter(selections.iter().map(|selection| {
                (selection.index, (selection.len(), selection.path().to_owned()))
            }));
        selections.iter_mut().for_each(|selection| {
            selection.skip(position.partial.get(&selection.index).copied().unwrap_or(0))
        });
        // Of the rows of one key, that of the newest file wins.
        let mut batches = scanner.read(selections, !self.spec.key.is_empty());
        let mut convert = converter(self.spec.columns.clone());
        while let Some(scanned) = batches.try_next().await? {
            let mut start = 0;
            while start < scanned.positions.len() {
                let count = (*self.max_rows.borrow()).clamp(1, scanned.positions.len() - start);
                let (rows, rejected) = convert(&scanned.rows.slice(start, count))?;
                // The column was widened, and all later rows may be lost.
                if let Some((_, (error, _))) = rejected
                    .iter()
                    .find(|(_, (error, _))| error.sqlstate() == SqlState::NUMERIC_OUT_OF_RANGE)
                {
                    return Err(stopped(error));
                }
                let errors = rejected.into_iter().filter(|_| action == RowAction::Put).map(|(row, (error, column))| {
                    error_at(
                        &json!({"file": files[&scanned.index].1, "row": scanned.positions[start + row] + 1}),
                        "decode",
                        &error,
                        column,
                        None,
                    )
                });
                position.advance(scanned.index, count, |index| {
                    files.get(&index).map(|(rows, _)| *rows)
                });
                let weights =
                    (action != RowAction::Put).then(|| vec![action.weight(); rows.num_rows()]);
                self.room = self.room.saturating_sub(slice_bytes(&rows));
                let batch = SourceBatch {
                    rows,
                    weights,
                    errors: errors.collect(),
                    offsets: self.offsets_at(position),
                    ..template.clone()
                };
                if self.room > 0 {
                    self.held.push(batch)
                } else {
                    self.send(batch).await
                }
                start += count;
            }
        }
        Ok(())
    }
}

pub(crate) struct IcebergReader {
    batches: mpsc::Receiver<SourceBatch>,
    max_rows: watch::Sender<usize>,
    share: f64,
    _task: AbortOnDropHandle<()>,
}

impl IcebergReader {
    pub(crate) fn open(spec: &ConnectorSpec, start: ReaderStart) -> Result<Self> {
        let (out, batches) = mpsc::channel(1);
        let max_rows = watch::Sender::new(1);
        let memory_bytes = start.resources.writers.memory_bytes() / 2;
        let mut follower = SnapshotFollower {
            spec: spec.clone(),
            options: IcebergSourceSpec::parse(spec, Some(&start.access))?,
            offsets: start.offsets,
            unsent_files: Offsets::new(),
            planner: ChangePlanner::new(start.resources.spill_folder, memory_bytes),
            memory_bytes,
            max_rows: max_rows.subscribe(),
            out,
            held: Vec::new(),
            room: 0,
            is_stalled: false,
            epoch_bytes: start.resources.epoch_bytes,
        };
        let task = spawn::source(async move {
            if start.index == 0 {
                return follower.run().await;
            }
            loop {
                follower.send(SourceBatch { is_caught_up: true, ..follower.empty() }).await;
                clock::sleep(MIN_RETRY_INTERVAL).await;
            }
        });
        Ok(IcebergReader {
            batches,
            max_rows,
            share: f64::from(start.index == 0),
            _task: AbortOnDropHandle::new(task),
        })
    }
}

#[async_trait]
impl SourceReader for IcebergReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        self.max_rows.send_replace(max_rows);
        let batch = self
            .batches
            .recv()
            .await
            .ok_or_else(|| Error::internal("the reader of an Iceberg table has ended"))?;
        Ok(Some(SourceBatch { share: Some(self.share), ..batch }))
    }
}

//! The writer of `CREATE SINK .. INTO table`.
//!
//! A batch is one transaction. It also writes the sink's position, as a row among the table's
//! idempotency keys, so each change is applied exactly once.
//!
//! The rows of an epoch have no order, and neither have those of a backfill. In a table with a
//! watermark, the batches of such a group therefore advance the watermark only with the last one,
//! and no further than event time has come in the sink's query.

use crate::frontend::Frontend;
use crate::internal::{internal_session, owner_session};
use crate::run::{copy, idempotency};
use crate::session::Session;
use crate::write::request::CommitRequest;
use crate::write::{commit, constraints, locks, statement};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Int64Array, RecordBatch, StringArray, UInt32Array,
};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Int64Type};
use eddyline_connect::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams};
use eddyline_env::clock;
use eddyline_expr::time_frames::integers;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::watermark::{ENDED, UNKNOWN, WatermarkEffect};
use eddyline_protocol::{Catalog, JobStatus, Relation, TableDesc};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::rows::{from_given, with_row_id};
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_sql::statement::CopyIn;
use eddyline_types::{Chunk, Error, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Changes of one transaction.
const BATCH_ROWS: usize = 1 << 15;
/// How often a writer checks whether its sink's backfill is complete.
const BACKFILL_POLL: Duration = Duration::from_millis(50);

/// Opens the writer of a sink whose target is a table.
pub fn open_table_sink(
    frontend: &Frontend,
    opening: SinkWriterParams,
) -> Result<Box<dyn SinkWriter>> {
    let (table, columns) =
        opening.spec.target_table().ok_or_else(|| Error::internal("the sink has no table"))?;
    let spec = opening.spec.clone();
    let catalog = frontend.catalog();
    let watermarked = catalog
        .relations
        .get(&table)
        .and_then(|table| Some((table, table.time.watermark.as_ref()?.column)));
    let time_column = watermarked.and_then(|(table, column)| {
        let at = columns.iter().position(|target| *target == column)?;
        has_same_unit(&spec.columns.get(at)?.ty.data_type, &table.columns[column].ty.data_type)
            .then_some(at)
    });
    let progress =
        WatermarkProgress { time_column, event_time: ENDED, highest: UNKNOWN, released: UNKNOWN };
    let defers = watermarked.is_some();
    let writer = TableSinkWriter {
        frontend: frontend.clone(),
        opening,
        table,
        columns,
        stored: None,
        defers,
        latest: None,
        progress,
    };
    eddyline_connect::throttled(&spec, Box::new(writer))
}

/// Whether assignment keeps a time's integer value.
fn has_same_unit(from: &DataType, to: &DataType) -> bool {
    matches!((from, to), (DataType::Timestamp(..), DataType::Timestamp(..)))
        || from.is_integer() && to.is_integer()
        || from == to
}

struct TableSinkWriter {
    frontend: Frontend,
    opening: SinkWriterParams,
    table: ObjectId,
    /// The table's column for each of the sink's.
    columns: Vec<usize>,
    /// The position that this writer has read or written last.
    stored: Option<i64>,
    /// Whether the table's watermark waits for the end of a checkpoint.
    defers: bool,
    /// The batch that is written once it is known whether it is the last of its checkpoint.
    latest: Option<TableSinkBatch>,
    progress: WatermarkProgress,
}

/// How far the table's watermark may go.
struct WatermarkProgress {
    /// The sink's column that fills the table's watermarked one in the same unit.
    time_column: Option<usize>,
    /// The watermark of that column. [`ENDED`] if it has none, which sets no limit.
    event_time: i64,
    /// The highest event time written.
    highest: i64,
    /// The last event time passed to the table.
    released: i64,
}

/// Changes that are ready to be written.
struct TableSinkBatch {
    target: TargetTable,
    prepared: PreparedChanges,
    end: i64,
}

/// What a batch does to the table.
struct PreparedChanges {
    inserts: RecordBatch,
    /// Table keys, ascending.
    deletes: BinaryArray,
}

/// What is needed to prepare changes.
struct TargetTable {
    session: Session,
    table: Arc<Relation>,
    desc: TableDesc,
    copy: CopyIn,
    cancel: CancelToken,
    /// Whether a new row may replace one with its key.
    may_replace: bool,
}

/// Whether a default or a generated column of a table does.
fn calls_user_function(catalog: &Catalog, table: ObjectId) -> bool {
    let Some(table) = catalog.relations.get(&table) else { return false };
    let columns = table.columns.iter();
    let exprs = columns.flat_map(|column| column.default.iter().chain(&column.generated));
    let mut named = exprs.flat_map(|expr| eddyline_sql::referenced(expr, table, catalog));
    named.any(|object| object.function().is_some())
}

impl TableSinkWriter {
    /// The table as it is now, if the sink's owner may still write it.
    fn target(&self) -> Result<TargetTable> {
        let (table, desc) = self
            .frontend
            .serving()
            .pin(&[self.table], ReadFreshness::Latest)?
            .relation(self.table)?;
        let catalog = self.frontend.catalog();
        let sink = catalog
            .relations
            .get(&self.opening.relation)
            .ok_or_else(|| Error::unavailable("the sink is not in the catalog"))?;
        let owner = catalog.acting_owner(sink);
        let may = |right: Privilege| {
            catalog.has_privilege(owner, right, &PrivilegeObject::Relation(self.table))
        };
        if !may(Privilege::Insert)
            || self.opening.mode == SinkMode::Upserts && !may(Privilege::Delete)
        {
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                format!("permission denied for table {}", table.name),
            ));
        }
        let (database, schema) = split_schema(&table.schema_name);
        let mut session = internal_session(&self.frontend, database)?;
        let names: Vec<String> =
            self.columns.iter().map(|at| table.columns[*at].name.clone()).collect();
        let name = format!("{}.{}", copy::quoted(schema), copy::quoted(&table.name));
        let mut copy = copy::bind_columns(&session, &name, &names)?;
        if copy.calls_session() || calls_user_function(&session.catalog(), self.table) {
            // A default must not act as a superuser.
            let zone = session.variables.get("timezone").unwrap_or("UTC").to_owned();
            session = owner_session(&self.frontend, database, owner)?;
            session.variables.set("timezone", &zone)?;
            copy = copy::bind_columns(&session, &name, &names)?;
        }
        session.variables.set("on_duplicate_key", "overwrite")?;
        if let Some((_, sequence)) = copy
            .numbered
            .iter()
            .find(|(_, sequence)| !catalog.may_use_default_sequence(owner, self.table, *sequence))
        {
            let name =
                catalog.relations.get(sequence).map_or("", |sequence| sequence.name.as_str());
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                format!("permission denied for sequence {name}"),
            ));
        }
        let may_replace = may(Privilege::Update) || self.opening.mode == SinkMode::Upserts;
        Ok(TargetTable { session, table, desc, copy, cancel: CancelToken::default(), may_replace })
    }

    /// The last change of each key, checked against the table's constraints.
    async fn prepare(
        &self,
        target: &TargetTable,
        changes: &SinkChanges,
    ) -> Result<PreparedChanges> {
        let take = |rows: Vec<u32>| take_record_batch(&changes.rows, &UInt32Array::from(rows));
        let mut puts: Vec<u32> = (0..changes.kinds.len() as u32)
            .filter(|row| changes.kinds.value(*row as usize) != change::SKIPPED)
            .collect();
        let mut deletes = BinaryArray::from_iter_values::<&[u8], _>([]);
        if changes.kinds.values().contains(&change::DELETE) {
            let rows = take(puts.clone())?;
            let column = |at: &usize| {
                eddyline_serving::write::rows::assigned(
                    &target.table,
                    self.columns[*at],
                    rows.column(*at),
                )
            };
            let columns = self.opening.key.iter().map(column).collect::<Result<Vec<_>>>()?;
            let keys = target.desc.key_codec()?.encode(&columns, rows.num_rows())?;
            let last: BTreeMap<&[u8], u32> = keys.iter().flatten().zip(puts).collect();
            let is_delete = |row: u32| changes.kinds.value(row as usize) == change::DELETE;
            deletes = BinaryArray::from_iter_values(
                last.iter().filter(|(_, row)| is_delete(**row)).map(|(key, _)| key),
            );
            puts = last.into_values().filter(|row| !is_delete(*row)).collect();
        }
        let inserts =
            copy::new_rows(&target.session, &target.copy, take(puts)?, &target.cancel).await?.1;
        from_given(&target.table, inserts.clone(), &target.cancel)?;
        let (table, rows) = (&target.table, with_row_id(&target.table, &inserts)?);
        table.rules.checks.iter().try_for_each(|check| {
            eddyline_serving::write::constraints::check_rows(table, check, &rows)
        })?;
        Ok(PreparedChanges { inserts, deletes })
    }

    /// Finds the rows that the table rejects, by bisection.
    async fn rejected(
        &self,
        target: &TargetTable,
        changes: &SinkChanges,
    ) -> Result<Vec<(usize, Error)>> {
        let (mut open, mut rejected) = (vec![(0, changes.kinds.len())], Vec::new());
        while let Some((from, count)) = open.pop() {
            match self.prepare(target, &changes.part(from, count)).await {
                Ok(_) => {}
                Err(error) if !is_row_error(&error) => return Err(error),
                Err(error) if count == 1 => rejected.push((from, error)),
                Err(_) => open.extend([(from + count / 2, count - count / 2), (from, count / 2)]),
            }
        }
        Ok(rejected)
    }

    /// Locks a row among the table's request keys and adds its new value to the transaction.
    /// Returns the value that it had.
    async fn exchange(
        &self,
        target: &mut TargetTable,
        name: &str,
        value: impl FnOnce(Option<i64>) -> Option<i64>,
    ) -> Result<Option<i64>> {
        let keys = idempotency::keys_of(&self.frontend, &target.table).await?;
        let serving = self.frontend.serving();
        let desc = serving.pin(&[keys.id], ReadFreshness::Latest)?.relation(keys.id)?.1;
        // The keys of clients start with a user's name.
        let key: ArrayRef = Arc::new(StringArray::from(vec![format!("\n{name}")]));
        let stored = desc.key_codec()?.encode(std::slice::from_ref(&key), 1)?;
        let mut held = locks::none(&target.session);
        locks::rows(&target.session, &mut held, keys.id, Some(&stored), &target.cancel).await?;
        let (_, found) =
            RelationReader::new(&serving.pin(&[keys.id], ReadFreshness::Latest)?, keys.id)?
                .get(&stored, &[2])
                .await?;
        let before = found.column(0).as_primitive::<Int64Type>().iter().next().flatten();
        let number = |n: Option<i64>| Arc::new(Int64Array::from(vec![n])) as ArrayRef;
        // The maximum timestamp keeps the row from expiring.
        let row = [
            ("key", key.clone()),
            ("body", key),
            ("rows", number(value(before))),
            ("at", number(Some(i64::MAX))),
        ];
        let written = from_given(&keys, RecordBatch::try_from_iter(row)?, &target.cancel)?;
        target.session.transaction.keep(held);
        constraints::collect(&mut target.session, &keys, &written.changes).await?;
        Ok(before)
    }

    /// Adds a batch to the transaction.
    async fn collect(&self, target: &mut TargetTable, prepared: PreparedChanges) -> Result<()> {
        let TargetTable { session, table, cancel, may_replace, .. } = target;
        if !prepared.deletes.is_empty() {
            let mut held = locks::none(session);
            locks::rows(session, &mut held, table.id, Some(&prepared.deletes), cancel).await?;
            let reader = RelationReader::new(
                &self.frontend.serving().pin(&[table.id], ReadFreshness::Latest)?,
                table.id,
            )?;
            let (found, rows) = reader
                .get(&prepared.deletes, &(0..table.columns.len()).collect::<Vec<_>>())
                .await?;
            let changes =
                DmlChanges::new(Vec::new(), vec![Chunk::new(rows, vec![-1; found.len()].into())?]);
            locks::removal(session, &mut held, table.id, &changes, cancel).await?;
            session.transaction.keep(held);
            constraints::collect(session, table, &changes).await?;
        }
        statement::insert(session, table, &prepared.inserts, *may_replace, cancel).await.map(drop)
    }

    /// Writes a batch and its position in one transaction.
    async fn apply(
        &mut self,
        TableSinkBatch { mut target, prepared, end }: TableSinkBatch,
        watermark: WatermarkEffect,
    ) -> Result<()> {
        target.session.begin_text();
        if self.exchange(&mut target, &self.opening.name, |_| Some(end)).await? != self.stored {
            return Err(Error::unavailable("another writer of this sink has written to the table"));
        }
        self.collect(&mut target, prepared).await?;
        target.session.transaction.watermark = watermark;
        commit::end_block(&mut target.session, &target.cancel).await?;
        self.stored = Some(end);
        Ok(())
    }

    fn is_backfilling(&self) -> bool {
        self.frontend
            .catalog()
            .jobs
            .get(&self.opening.relation.into())
            .is_none_or(|job| job.status == JobStatus::Creating)
    }

    fn read_position(&mut self, first: i64) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move {
            // No deadline: the writer is dropped with its sink.
            while self.defers && self.is_backfilling() {
                clock::sleep(BACKFILL_POLL).await;
            }
            let mut target = self.target()?;
            // An earlier writer's transaction may be in flight. It is in the same queue, so it is
            // decided when this one commits.
            target.session.begin_text();
            self.exchange(&mut target, &format!("{} opened", self.opening.name), |times| {
                Some(times.unwrap_or(0) + 1)
            })
            .await?;
            commit::end_block(&mut target.session, &target.cancel).await?;
            // This transaction only reads: it is not committed.
            target.session.begin_text();
            self.stored =
                self.exchange(&mut target, &self.opening.name, |position| position).await?;
            Ok(Some(self.stored.unwrap_or(first)))
        })
    }

    fn write_changes(&mut self, changes: SinkChanges) -> BoxFuture<'_, Result<SinkWriteOutcome>> {
        Box::pin(async move {
            if let Some(batch) = self.latest.take() {
                self.apply(batch, WatermarkEffect::Defer(self.opening.relation)).await?;
            }
            let target = self.target()?;
            let prepared = match self.prepare(&target, &changes).await {
                Err(error) if is_row_error(&error) => {
                    let rejected = self.rejected(&target, &changes).await?;
                    return if rejected.is_empty() {
                        Err(error)
                    } else {
                        Ok(SinkWriteOutcome::RejectedRows(rejected))
                    };
                }
                prepared => prepared?,
            };
            if let Some(column) = self.progress.time_column {
                self.progress.highest = self.progress.highest.max(
                    arrow::compute::max(&integers(changes.rows.column(column))?).unwrap_or(UNKNOWN),
                );
            }
            let batch = TableSinkBatch { target, prepared, end: changes.end };
            if self.defers {
                self.latest = Some(batch);
            } else {
                self.apply(batch, WatermarkEffect::Advance).await?;
            }
            Ok(SinkWriteOutcome::All)
        })
    }

    fn commit_epoch(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let WatermarkProgress { event_time, highest, released, .. } = self.progress;
            let catalog = self.frontend.catalog();
            let sinks = catalog
                .relations
                .values()
                .filter(|sink| sink.target_table() == Some(self.table))
                .map(|sink| sink.id)
                .collect();
            let watermark =
                WatermarkEffect::Release { sink: self.opening.relation, event_time, sinks };
            if let Some(batch) = self.latest.take() {
                self.apply(batch, watermark).await?;
            } else if self.defers && released < highest.min(event_time) {
                let request = CommitRequest::unlocked(
                    self.table,
                    DmlChanges { watermark, ..DmlChanges::default() },
                );
                request.commit(&self.target()?.session, &CancelToken::default()).await?;
            }
            self.progress.released = event_time;
            Ok(())
        })
    }
}

/// Data exceptions and violations of constraints.
fn is_row_error(error: &Error) -> bool {
    ["22", "23"].iter().any(|class| error.sqlstate().0.starts_with(class))
}

// Inside the lifetime bounds of `#[async_trait]`, rustc would prove `Send` for the whole commit
// path again, which takes 20 seconds.
impl SinkWriter for TableSinkWriter {
    fn position<'a: 'f, 'f>(&'a mut self, first: i64) -> BoxFuture<'f, Result<Option<i64>>> {
        self.read_position(first)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: BATCH_ROWS, is_transactional: self.defers, ..SinkBatching::default() }
    }

    fn write<'a: 'f, 'f>(
        &'a mut self,
        changes: SinkChanges,
    ) -> BoxFuture<'f, Result<SinkWriteOutcome>> {
        self.write_changes(changes)
    }

    fn set_event_times(&mut self, times: &[(usize, i64)]) {
        let own = times.iter().find(|(column, _)| Some(*column) == self.progress.time_column);
        self.progress.event_time = own.map_or(ENDED, |(_, time)| *time);
    }

    fn commit<'a: 'f, 'f>(
        &'a mut self,
        _end: i64,
        _epoch: eddyline_types::Epoch,
    ) -> BoxFuture<'f, Result<()>> {
        self.commit_epoch()
    }
}

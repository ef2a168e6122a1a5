//! The steps of DDL that read or write all rows of a table. They read the newest rows, whatever the
//! transaction's snapshot: the table is locked.

use super::{DdlRun, connector_columns, staging};
use arrow::array::{Array, RecordBatch};
use arrow::compute::concat_batches;
use eddyline_expr::assignment::assign;
use eddyline_protocol::constraint::OnDuplicate;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{FragmentGraph, Relation};
use eddyline_serving::QueryRun;
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::conflict::{self, InsertRequest};
use eddyline_serving::write::constraints::{
    ResolvedForeignKey, check_all_unique, check_rows, check_unique, contains_nulls, not_unique,
    violation,
};
use eddyline_serving::write::keys::KeySpec;
use eddyline_serving::write::rows::fitted;
use eddyline_session::write::bulk::{self, BulkWrite, WriteChecks};
use eddyline_session::write::pin;
use eddyline_session::write::request::CommitRequest;
use eddyline_session::write::{commit, constraints, statement};
use eddyline_sql::statement::{
    CreateRelation, DmlStatement, NEW_RELATION, ReplaceRelations, ReplacementDefinition, TableLoad,
    ValidationRule,
};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::TryStreamExt;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

/// Bytes of a new table that are written at a time.
const LOAD_BYTES: usize = 32 << 20;
/// Deleting more rows takes longer than replacing their table.
const MAX_DELETED_ROWS: u64 = 50_000;
/// TRUNCATE of a larger table also ends its history.
const LARGE_TABLE_BYTES: u64 = 256 << 20;

impl DdlRun<'_> {
    /// Writes the rows of a query into a staged table, and counts them.
    pub(super) async fn load(&mut self, table: ObjectId, load: &TableLoad) -> Result<u64> {
        let is_rewrite =
            load.reads.iter().all(|read| self.session.transaction.exclusive.contains(read));
        let point = if is_rewrite {
            pin::latest(self.session, &load.reads)?
        } else {
            pin::pin(self.session, &load.reads, self.cancel).await?
        };
        self.notices.extend(pin::stale_warnings(&point, &load.reads));
        let run = QueryRun {
            query: &load.rows,
            parameters: self.parameters,
            cancel: self.cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        let mut rows = self.session.frontend.serving().query(&point, run).await?.rows;
        let (mut batches, mut bytes, mut count) = (Vec::new(), 0, 0);
        while let Some(batch) = rows.try_next().await? {
            (bytes, count) = (bytes + slice_bytes(&batch), count + batch.num_rows() as u64);
            batches.push(batch);
            if bytes >= LOAD_BYTES.min(eddyline_expr::memory::limit() / 64) {
                self.store(table, std::mem::take(&mut batches)).await?;
                bytes = 0;
            }
        }
        self.store(table, batches).await.map(|()| count)
    }

    async fn store(&self, table: ObjectId, batches: Vec<RecordBatch>) -> Result<()> {
        let Some(first) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(()) };
        let point = pin::latest(self.session, &[table])?;
        let (relation, rows) =
            (point.relation(table)?.0, concat_batches(first.schema_ref(), &batches)?);
        let mut columns = Vec::new();
        let mut rows = rows;
        let row_id = relation
            .columns
            .iter()
            .position(|column| column.is_row_id())
            .filter(|_| rows.num_columns() == relation.columns.len());
        let row_ids = row_id.map(|at| (at, rows.remove_column(at)));
        for (values, column) in
            rows.columns().iter().zip(relation.columns.iter().filter(|column| !column.is_row_id()))
        {
            if column.is_required() && values.logical_null_count() > 0 {
                return Err(contains_nulls(&relation, &column.name));
            }
            columns.push((&column.name, assign(values, &column.ty.data_type)?, true));
        }
        let rows = &fitted(&relation, RecordBatch::try_from_iter_with_nullable(columns)?)?;
        if let Some((at, ids)) = row_ids {
            let rows = RecordBatch::try_new(
                relation.schema(),
                [&rows.columns()[..at], &[ids], &rows.columns()[at..]].concat(),
            )?;
            let mut changes = DmlChanges::default();
            eddyline_serving::write::spilled::append(&mut changes, rows, None, Some(at))?;
            commit::fail_point("load")?;
            return CommitRequest::unlocked(table, changes)
                .commit(self.session, self.cancel)
                .await
                .map(drop);
        }
        let (on_duplicate, cancel) = (OnDuplicate::Error, self.cancel);
        let insertion = InsertRequest {
            table,
            rows,
            on_conflict: None,
            on_duplicate,
            may_replace: false,
            parameters: &[],
            returning: None,
            cancel,
        };
        let done = cancel.race(conflict::resolve(&point, insertion)).await.map_err(not_unique)?;
        commit::fail_point("load")?;
        CommitRequest::unlocked(table, done.changes).commit(self.session, cancel).await.map(drop)
    }

    /// Adds an UPDATE or DELETE of all rows to the transaction.
    pub(super) async fn change_all_rows(
        &mut self,
        dml: &DmlStatement,
        checks: WriteChecks,
    ) -> Result<()> {
        if self.relation(dml.relation)?.spec().is_some() {
            // From here on its connector fills the new columns itself.
            staging::reserve_columns(self.session, dml.relation, self.cancel).await?;
        }
        constraints::check_deferred(self.session, Some(dml.relation), self.cancel).await?;
        let point = pin::latest(self.session, &[dml.relation])?;
        let numbers = self.session.numbers.clone();
        let request = statement::request(dml, &numbers, &[], self.cancel);
        let parts = self
            .cancel
            .race(self.session.frontend.serving().statement_rows(
                &point,
                &request,
                Some(bulk::part_bytes(self.session)),
            ))
            .await?;
        let table = point.relation(dml.relation)?.0;
        drop(point);
        BulkWrite::begin(self.session, &table, false, checks, self.cancel)
            .await?
            .run(self.session, &request, None, parts)
            .await
            .map(drop)
    }

    /// Replaces a table by an empty one with this plan. The rows are deleted instead if they are
    /// few, or if views or its history need that.
    pub(super) async fn truncate(
        &mut self,
        dml: &DmlStatement,
        graph: Option<&FragmentGraph>,
    ) -> Result<()> {
        let old = self.relation(dml.relation)?;
        let catalog = self.session.catalog();
        let version = self.session.frontend.serving().store().snapshot().version().clone();
        let has_stream = |id: &ObjectId| {
            *id != old.id
                && catalog.jobs.contains_key(&(*id).into())
                && catalog.relations[id].index().is_none()
        };
        let (rows, bytes) = version.table_size(old.table.unwrap_or_default());
        let is_large = bytes > LARGE_TABLE_BYTES
            || rows > MAX_DELETED_ROWS
                && old.table.is_none_or(|id| !version.history.contains_key(&id));
        let Some(graph) =
            graph.filter(|_| is_large && !catalog.with_dependents([old.id]).iter().any(has_stream))
        else {
            return self.change_all_rows(dml, WriteChecks::None).await;
        };
        let mut empty =
            Relation { id: NEW_RELATION, table: graph.materialized(), ..Relation::clone(&old) };
        empty.columns.iter_mut().for_each(|column| column.history.clear());
        let successor = ReplacementDefinition::Table(
            Box::new(CreateRelation::new(empty, Some(graph.clone()))),
            None,
        );
        self.replace(&ReplaceRelations {
            relations: self.session.catalog().with_dependents([old.id]),
            successor,
        })
        .await
    }

    /// Checks all rows of a table.
    pub(super) async fn validate(&mut self, table: ObjectId, rule: &ValidationRule) -> Result<()> {
        if let ValidationRule::Unique(index) = rule {
            return self.validate_unique(&self.relation(*index)?).await;
        }
        self.validate_rows(table, rule).await?;
        let table = self.relation(table)?;
        // No lock stops a connector. It enforces NOT NULL only now, so that a statement which fails
        // anyway rejects no record.
        if matches!(rule, ValidationRule::NotNull(_))
            && connector_columns::has_interim_plan(&self.session.frontend.catalog(), table.id)
        {
            staging::prepare_job(self.session, table.id, self.cancel).await?;
            self.validate_rows(table.id, rule).await?;
        }
        Ok(())
    }

    async fn validate_rows(&mut self, table: ObjectId, rule: &ValidationRule) -> Result<()> {
        let table = self.relation(table)?;
        let key = table
            .rules
            .foreign_keys
            .iter()
            .find(|key| matches!(rule, ValidationRule::Constraint(name) if key.name == *name));
        let point = pin::latest(self.session, &[table.id, key.map_or(table.id, |key| key.parent)])?;
        let reference = key.map(|key| ResolvedForeignKey::new(&point, &table, key)).transpose()?;
        let columns = if let ValidationRule::NotNull(column) = rule {
            vec![*column]
        } else {
            (0..table.columns.len()).collect()
        };
        let mut batches = RelationReader::new(&point, table.id)?.scan(
            vec![(Unbounded, Unbounded)],
            columns,
            None,
        )?;
        while let Some(rows) = self.cancel.race(batches.try_next()).await? {
            match (rule, &reference) {
                (ValidationRule::NotNull(column), _)
                    if table.columns[*column].is_required()
                        && rows.column(0).logical_null_count() > 0 =>
                {
                    return Err(contains_nulls(&table, &table.columns[*column].name));
                }
                (ValidationRule::NotNull(_) | ValidationRule::Unique(_), _) => {}
                (ValidationRule::Constraint(_), Some(reference)) => {
                    let values = reference.referenced_by(&rows)?.distinct(|_, _| true)?;
                    reference.refuse_missing(&reference.orphans(&point, &values).await?)?;
                }
                (ValidationRule::Constraint(name), None) => {
                    let mut checks = table.rules.checks.iter().filter(|check| check.name == *name);
                    checks
                        .try_for_each(|check| check_rows(&table, check, &rows))
                        .map_err(|error| is_violated(&table, name, error))?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn create_index(&mut self, index: &Relation) -> Result<()> {
        let table = self.relation(index.depends_on.first().copied().unwrap_or_default())?;
        self.create(&eddyline_planner::plan_index(index, &table)?).await?;
        let created = self.session.catalog().find(&index.schema_name, &index.name).cloned();
        self.validate_unique(&created.ok_or_else(|| Error::internal("a new index is missing"))?)
            .await
    }

    /// Fails if a unique index has duplicates. The index has the committed rows; the transaction's
    /// own may add or remove duplicates.
    pub(super) async fn validate_unique(&self, index: &Arc<Relation>) -> Result<()> {
        let Some(of) =
            index.index().filter(|of| of.details.is_unique && !self.session.view.is_dry_run())
        else {
            return Ok(());
        };
        let (point, spec) =
            (pin::latest(self.session, &[of.table, index.id])?, KeySpec::of_index(index.id, of));
        if RelationReader::new(&point, of.table)?.has_spilled_rows() {
            return self
                .cancel
                .race(check_all_unique(
                    self.session.frontend.serving().store(),
                    &point,
                    &spec,
                    &index.name,
                ))
                .await
                .map_err(not_unique);
        }
        let own = RelationReader::new(&point, of.table)?
            .own_rows()?
            .map(|rows| spec.values(&rows)?.distinct(|_, _| true));
        let mut suspects = futures::StreamExt::chain(
            spec.repeated_in(&point, index.id)?,
            futures::stream::iter(own),
        );
        while let Some(values) = self.cancel.race(suspects.try_next()).await? {
            check_unique(&point, &spec, &index.name, &values).await.map_err(not_unique)?;
        }
        Ok(())
    }
}

/// Rewords a CHECK violation for the statement that adds the constraint.
fn is_violated(table: &Relation, name: &str, error: Error) -> Error {
    if error.sqlstate() != SqlState::CHECK_VIOLATION {
        return error;
    }
    let message = format!(
        "check constraint \"{name}\" of relation \"{}\" is violated by some row",
        table.name
    );
    violation(SqlState::CHECK_VIOLATION, table, name, message)
}

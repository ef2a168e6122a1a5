//! Enforces CHECK, UNIQUE and foreign keys.
//!
//! A write locks the key values that it adds or removes: exclusively in a unique key, in shared
//! mode where it references one. It is then collected, and checked against the newest rows together
//! with the transaction's own. So a check stays true until the commit is visible.

use super::actions::ForeignKeyAction;
use super::checks::without_values;
use super::pin::latest;
use super::{bulk, isolation, locks};
use crate::budget::MemoryCharge;
use crate::session::Session;
use crate::transaction::deferred::{
    ConstraintCheck, ConstraintCheckKind, DeferredConstraints, PendingChecks,
};
use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use eddyline_ledger::MemoryKind;
use eddyline_protocol::constraint::{Deferral, ForeignKey, ReferentialAction};
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::constraints::{ResolvedForeignKey, check_rows};
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec, table_keys};
use eddyline_serving::write::rows::{all_touched, with_row_id};
use eddyline_serving::{CancelToken, ReadPoint};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

async fn run_deferred(
    session: &mut Session,
    is_due: impl Fn(&DeferredConstraints, &ConstraintCheck) -> bool,
    cancel: &CancelToken,
) -> Result<()> {
    let all = std::mem::take(&mut session.transaction.deferred.pending).checks;
    let (due, later): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|check| is_due(&session.transaction.deferred, check));
    later.into_iter().for_each(|check| session.transaction.deferred.pending.push(check));
    for check in due {
        cancel.race(check.run(session)).await?;
    }
    Ok(())
}

/// Makes the deferred checks: of a table that is about to be altered, or all.
pub async fn check_deferred(
    session: &mut Session,
    table: Option<ObjectId>,
    cancel: &CancelToken,
) -> Result<()> {
    run_deferred(
        session,
        |_, check| table.is_none_or(|table| check.tables().contains(&table)),
        cancel,
    )
    .await
}

/// SET CONSTRAINTS.
pub(crate) async fn set_deferred(
    session: &mut Session,
    names: &[String],
    are_deferred: bool,
    cancel: &CancelToken,
) -> Result<()> {
    let catalog = session.catalog();
    for name in names {
        let named = |relation: &Arc<Relation>| {
            let unique = relation
                .index()
                .and_then(|index| index.details.constraint)
                .filter(|_| relation.name == *name);
            let is_fixed = relation.has_primary_key() && relation.key_name() == *name
                || relation.rules.checks.iter().any(|c| c.name == *name);
            let key = relation
                .rules
                .foreign_keys
                .iter()
                .find(|key| key.name == *name)
                .map(|key| key.deferral);
            key.or(unique).or(is_fixed.then_some(Deferral::NotDeferrable))
        };
        let missing = || {
            Error::user(SqlState::UNDEFINED_OBJECT, format!("constraint \"{name}\" does not exist"))
        };
        if catalog.relations.values().find_map(named).ok_or_else(missing)?
            == Deferral::NotDeferrable
            && are_deferred
        {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("constraint \"{name}\" is not deferrable"),
            ));
        }
    }
    let modes = &mut session.transaction.deferred.modes;
    if names.is_empty() {
        *modes = BTreeMap::from([(None, are_deferred)]);
    }
    modes.extend(names.iter().map(|name| (Some(name.clone()), are_deferred)));
    run_deferred(session, |deferred, check| !deferred.defers(check), cancel).await
}

/// Adds locked changes to the open transaction, without a check.
pub(crate) async fn collect(
    session: &mut Session,
    table: &Arc<Relation>,
    changes: &DmlChanges,
) -> Result<()> {
    let bytes = changes
        .inserts
        .iter()
        .chain(&changes.changes)
        .map(|chunk| slice_bytes(chunk.batch()))
        .sum();
    let held = session.account.hold(MemoryKind::Transaction, bytes);
    if held.is_err() || session.transaction.changes().bytes() + bytes > bulk::part_bytes(session) {
        return Box::pin(bulk::spill(session, table, changes)).await;
    }
    let desc = latest(session, &[])?.relation(table.id)?.1;
    session.transaction.collect(table, &desc, changes, held?)
}

/// Refuses changes of rows that were written since the transaction's snapshot.
pub(super) async fn check_snapshot(
    session: &Session,
    table: &Relation,
    changes: &DmlChanges,
    cancel: &CancelToken,
) -> Result<()> {
    if session.transaction.snapshot.is_none() {
        return Ok(());
    }
    let desc = latest(session, &[])?.relation(table.id)?.1;
    isolation::check_unchanged(session, table.id, &all_touched(table, &desc, changes)?, cancel)
        .await
}

/// Buffers a statement's locked changes, applies referential actions, and checks the constraints.
pub(crate) async fn collect_checked(
    session: &mut Session,
    changes: Vec<(Arc<Relation>, DmlChanges)>,
    cancel: &CancelToken,
) -> Result<()> {
    for (table, changes) in &changes {
        check_snapshot(session, table, changes, cancel).await?;
    }
    let mut statement = ConstraintEnforcer::new(session, cancel);
    for (table, changes) in changes.iter().filter(|(_, changes)| !changes.is_empty()) {
        statement.observe(session, table, changes).await?;
        collect(session, table, changes).await?;
    }
    statement.finish(session).await
}

/// Before and after images, with all stored columns. The first `updated` rows of each form pairs.
struct RowImages {
    old: RecordBatch,
    new: RecordBatch,
    updated: usize,
}

impl RowImages {
    async fn of(
        point: &ReadPoint,
        table: &Relation,
        changes: &DmlChanges,
        finds_replaced: bool,
    ) -> Result<Self> {
        let loose: Vec<ColumnDef> = table.columns.iter().map(ColumnDef::loosened).collect();
        let schema = eddyline_protocol::catalog::schema_of(&loose);
        let halves = |is_old: bool| {
            let chunks = changes
                .changes
                .iter()
                .filter(|chunk| chunk.num_rows() > 0 && (chunk.weight(0) < 0) == is_old);
            concat_batches(&schema, chunks.map(|chunk| chunk.batch()))
        };
        let (old, new) = (halves(true)?, halves(false)?);
        let inserted = changes
            .inserts
            .iter()
            .map(|chunk| with_row_id(table, chunk.batch()))
            .collect::<Result<Vec<_>>>()?;
        let inserted = concat_batches(&schema, &inserted)?;
        // An inserted row may replace a stored one.
        let (mut replacing, mut replaced) = (Vec::new(), RecordBatch::new_empty(schema.clone()));
        if finds_replaced && table.has_primary_key() && inserted.num_rows() > 0 {
            let all: Vec<usize> = (0..table.columns.len()).collect();
            (replacing, replaced) = RelationReader::new(point, table.id)?
                .get(&table_keys(point, table.id, &inserted)?, &all)
                .await?;
        }
        let others = (0..inserted.num_rows()).filter(|row| replacing.binary_search(row).is_err());
        let order = UInt32Array::from_iter_values(
            replacing.iter().copied().chain(others).map(|row| row as u32),
        );
        let (updated, inserted) =
            (new.num_rows() + replacing.len(), take_record_batch(&inserted, &order)?);
        Ok(RowImages {
            old: concat_batches(&schema, [&old, &replaced])?,
            new: concat_batches(&schema, [&new, &inserted])?,
            updated,
        })
    }

    /// The distinct values that are removed, and those that are added.
    fn changed(
        &self,
        old: &EncodedKeyValues,
        new: &EncodedKeyValues,
    ) -> Result<(EncodedKeyValues, EncodedKeyValues)> {
        let is_kept = |row: usize| {
            row < self.updated
                && old.bytes.is_valid(row)
                && new.bytes.is_valid(row)
                && old.bytes.value(row) == new.bytes.value(row)
        };
        Ok((old.distinct(|row, _| !is_kept(row))?, new.distinct(|row, _| !is_kept(row))?))
    }
}

/// The pending checks and referential actions of one statement.
pub(super) struct ConstraintEnforcer<'a> {
    checks: PendingChecks,
    actions: VecDeque<ForeignKeyAction>,
    /// The memory of the actions of a statement that comes in parts; `None` for any other.
    held: Option<MemoryCharge>,
    cancel: &'a CancelToken,
}

impl<'a> ConstraintEnforcer<'a> {
    fn new(session: &mut Session, cancel: &'a CancelToken) -> Self {
        // Once rows are collected, the statement cannot be run again.
        locks::depend_on(session, &[]);
        ConstraintEnforcer {
            checks: PendingChecks::default(),
            actions: VecDeque::new(),
            held: None,
            cancel,
        }
    }

    /// For a statement whose rows come in parts.
    pub fn in_parts(session: &mut Session, cancel: &'a CancelToken) -> Self {
        ConstraintEnforcer {
            held: Some(session.account.charge(MemoryKind::Transaction)),
            ..Self::new(session, cancel)
        }
    }

    /// Takes changes that are about to be collected.
    pub async fn observe(
        &mut self,
        session: &mut Session,
        table: &Arc<Relation>,
        changes: &DmlChanges,
    ) -> Result<()> {
        let catalog = session.view.stored();
        if changes.is_empty() || !catalog.has_constraints(table) {
            return Ok(());
        }
        let mut held = locks::none(session);
        self.prepare(session, &catalog, table, changes, &mut held).await?;
        session.transaction.keep(held);
        self.checks.limit_memory(session.frontend.serving().store()).await
    }

    /// After a part is collected: runs the actions of deletes if they are many. Those of updates
    /// wait for the statement's end.
    pub async fn end_part(&mut self, session: &mut Session) -> Result<()> {
        let are_deletes = self.actions.iter().all(|action| action.successors.is_none());
        if are_deletes && self.action_bytes() > bulk::part_bytes(session) {
            Box::pin(self.run_actions(session)).await?;
        }
        self.charge_actions()
    }

    /// Like `end_part`, if later steps may still change the rows that actions would.
    pub fn charge_actions(&mut self) -> Result<()> {
        let bytes = self.action_bytes();
        self.held.iter_mut().try_for_each(|held| held.resize(bytes))
    }

    fn action_bytes(&self) -> usize {
        self.actions.iter().map(ForeignKeyAction::memory_bytes).sum()
    }

    fn push_action(&mut self, action: ForeignKeyAction) -> Result<()> {
        for earlier in self.actions.iter_mut().filter(|_| self.held.is_some()) {
            if earlier.absorb(&action)? {
                return Ok(());
            }
        }
        self.actions.push_back(action);
        Ok(())
    }

    async fn run_actions(&mut self, session: &mut Session) -> Result<()> {
        let cancel = self.cancel;
        while let Some(mut action) = self.actions.pop_front() {
            let tables = [action.reference.child.id, action.reference.parent.id];
            let redacted = |session: &Session, error| {
                tables.iter().fold(error, |error, table| without_values(session, *table, error))
            };
            let Some(mut children) = action
                .lock_rows(session, cancel)
                .await
                .map_err(|error| redacted(session, error))?
            else {
                continue;
            };
            let child = &action.reference.child;
            while children.has_more() {
                let rows = cancel.race(children.next_part(action.part_bytes(session))).await?;
                if children.has_more() {
                    self.held
                        .get_or_insert_with(|| session.account.charge(MemoryKind::Transaction));
                }
                let changes = action
                    .changes(session, rows, cancel)
                    .await
                    .map_err(|error| redacted(session, error))?;
                let mut held = locks::none(session);
                locks::removal(session, &mut held, child.id, &changes, cancel).await?;
                session.transaction.keep(held);
                self.observe(session, child, &changes).await?;
                collect(session, child, &changes).await?;
            }
        }
        Ok(())
    }

    /// Runs the actions, and the checks that are not deferred.
    pub async fn finish(mut self, session: &mut Session) -> Result<()> {
        if !self.actions.is_empty() {
            Box::pin(self.run_actions(session)).await?;
        }
        for check in self.checks.checks {
            if session.transaction.deferred.defers(&check) {
                session.transaction.deferred.pending.push(check);
            } else {
                self.cancel.race(check.run(session)).await?;
            }
        }
        session.transaction.deferred.pending.limit_memory(session.frontend.serving().store()).await
    }

    /// Checks single rows, locks values, and notes what is to be done once the changes are
    /// collected.
    async fn prepare(
        &mut self,
        session: &Session,
        catalog: &Catalog,
        table: &Arc<Relation>,
        changes: &DmlChanges,
        held: &mut eddyline_serving::LockGuard,
    ) -> Result<()> {
        let point = latest(session, &[table.id])?;
        // Under a table lock, the rows that inserts replace matter only if a referenced value may
        // go with them.
        let finds_replaced = self.held.is_none()
            || catalog.referencing(table.id).any(|(_, key)| key.parent_columns != table.key);
        let rows = self.cancel.race(RowImages::of(&point, table, changes, finds_replaced)).await?;
        let checked =
            table.rules.checks.iter().try_for_each(|check| check_rows(table, check, &rows.new));
        checked.map_err(|error| without_values(session, table.id, error))?;
        for (index, of) in catalog.unique_indexes(table.id) {
            let spec = KeySpec::of_index(index.id, of);
            let (removed, values) =
                rows.changed(&spec.values(&rows.old)?, &spec.values(&rows.new)?)?;
            locks::values(session, held, &spec, &[&removed, &values], true, self.cancel).await?;
            self.checks.push(ConstraintCheck::new(
                &index.name,
                of.details.constraint.unwrap_or_default(),
                ConstraintCheckKind::Unique(spec),
                values,
            ));
        }
        if table.rules.skips_foreign_keys {
            return Ok(());
        }
        for key in &table.rules.foreign_keys {
            let reference = Arc::new(ResolvedForeignKey::new(&point, table, key)?);
            let (removed, values) = rows.changed(
                &reference.parent_values(&rows.old)?,
                &reference.referenced_by(&rows.new)?,
            )?;
            locks::new_references(session, held, &reference.parent_spec, &values, self.cancel)
                .await?;
            let spec = &reference.parent_spec;
            locks::values(session, held, spec, &[&removed, &values], false, self.cancel).await?;
            self.checks.push(ConstraintCheck::new(
                &key.name,
                key.deferral,
                ConstraintCheckKind::Referencing(reference),
                values,
            ));
        }
        if rows.old.num_rows() > 0 {
            for (child, key) in catalog.referencing(table.id) {
                let reference = Arc::new(ResolvedForeignKey::new(&point, child, key)?);
                self.prepare_referenced(session, reference, key, &rows, held).await?;
            }
        }
        Ok(())
    }

    /// The same for the values that a foreign key may refer to, and that the changes remove.
    async fn prepare_referenced(
        &mut self,
        session: &Session,
        reference: Arc<ResolvedForeignKey>,
        key: &ForeignKey,
        rows: &RowImages,
        held: &mut eddyline_serving::LockGuard,
    ) -> Result<()> {
        let old = reference.parent_spec.values(&rows.old)?;
        let new = reference.parent_spec.values(&rows.new)?;
        let values = rows.changed(&old, &new)?.0;
        locks::values(session, held, &reference.parent_spec, &[&values], true, self.cancel).await?;
        // A statement that deletes rows of a table updates none in the same step.
        let (kind, successors) = if rows.updated == 0 {
            (key.on_delete, None)
        } else {
            (key.on_update, Some((old, new)))
        };
        if kind == ReferentialAction::Restrict && successors.is_none() && self.held.is_some() {
            // A later part may delete the referencing rows.
            self.checks.push(ConstraintCheck::new(
                &key.name,
                Deferral::NotDeferrable,
                ConstraintCheckKind::Referenced(reference),
                values,
            ));
            return Ok(());
        }
        if kind != ReferentialAction::NoAction && !values.bytes.is_empty() {
            self.push_action(ForeignKeyAction {
                reference: reference.clone(),
                kind,
                values: values.clone(),
                successors,
            })?;
        }
        if matches!(kind, ReferentialAction::NoAction | ReferentialAction::SetDefault) {
            self.checks.push(ConstraintCheck::new(
                &key.name,
                key.deferral,
                ConstraintCheckKind::Referenced(reference),
                values,
            ));
        }
        Ok(())
    }
}

//! Enforces CHECK, UNIQUE and foreign keys.
//!
//! A write locks the key values that it adds or removes: exclusively in a unique key, in shared mode where it references one. It is then collected,
//! and checked against the newest rows together with the transaction's own. So a check stays true until the commit is visible.

use super::{isolation, locks};
use crate::run::query;
use crate::session::Session;
use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{concat_batches, take, take_record_batch};
use eddyline_expr::CompiledExpr;
use eddyline_expr::assignment::assign;
use eddyline_protocol::constraint::{Deferral, ReferentialAction};
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::constraints::{ResolvedForeignKey, check_rows, check_unique};
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec, table_keys};
use eddyline_serving::write::rows::{all_touched, altered, from_delete, from_update, with_row_id};
use eddyline_serving::{CancelToken, ReadPoint};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// The checks that a transaction has yet to make.
#[derive(Clone, Default)]
pub(crate) struct DeferredConstraints {
    checks: Vec<Arc<ConstraintCheck>>,
    /// SET CONSTRAINTS: whether they are deferred, by name; `None`: all.
    modes: BTreeMap<Option<String>, bool>,
}

/// Distinct values that a constraint has to be checked for.
struct ConstraintCheck {
    name: String,
    deferral: Deferral,
    kind: ConstraintCheckKind,
    values: EncodedKeyValues,
}

enum ConstraintCheckKind {
    Unique(KeySpec),
    /// The values were added to the child.
    Referencing(Arc<ResolvedForeignKey>),
    /// The values were removed from the parent.
    Referenced(Arc<ResolvedForeignKey>),
}

impl ConstraintCheck {
    fn tables(&self) -> [ObjectId; 2] {
        match &self.kind {
            ConstraintCheckKind::Unique(spec) => [spec.table; 2],
            ConstraintCheckKind::Referencing(reference) | ConstraintCheckKind::Referenced(reference) => {
                [reference.child.id, reference.parent.id]
            }
        }
    }

    async fn run(&self, session: &Session) -> Result<()> {
        let point = query::latest(session, &self.tables())?;
        // The table whose key values a violation shows.
        let shown = self.tables()[usize::from(matches!(self.kind, ConstraintCheckKind::Referenced(_)))];
        let checked = match &self.kind {
            ConstraintCheckKind::Unique(spec) => check_unique(&point, spec, &self.name, &self.values).await,
            ConstraintCheckKind::Referencing(reference) => reference.refuse_missing(&reference.orphans(&point, &self.values).await?),
            ConstraintCheckKind::Referenced(reference) => reference.refuse_referenced(&reference.orphans(&point, &self.values).await?),
        };
        checked.map_err(|error| without_values(session, shown, error))
    }
}

/// As in PostgreSQL, a violation shows the values of a table's row only to a user with SELECT on that table.
fn without_values(session: &Session, table: ObjectId, error: Error) -> Error {
    if !error.sqlstate().0.starts_with("23")
        || session.view.stored().has_privilege(session.user(), Privilege::Select, &PrivilegeObject::Relation(table))
    {
        return error;
    }
    let bare = Error::new(error.kind(), error.sqlstate(), error.message());
    error.object().cloned().into_iter().fold(bare, Error::with_object)
}

impl DeferredConstraints {
    fn defers(&self, check: &ConstraintCheck) -> bool {
        let set = || self.modes.get(&Some(check.name.clone())).or(self.modes.get(&None)).copied();
        check.deferral != Deferral::NotDeferrable && set().unwrap_or(check.deferral == Deferral::InitiallyDeferred)
    }

    /// Forgets the checks of a table that is dropped.
    pub fn forget(&mut self, table: ObjectId) {
        self.checks.retain(|check| !check.tables().contains(&table));
    }
}

async fn run_deferred(
    session: &mut Session,
    is_due: impl Fn(&DeferredConstraints, &ConstraintCheck) -> bool,
    cancel: &CancelToken,
) -> Result<()> {
    let all = std::mem::take(&mut session.transaction.deferred.checks);
    let (due, later): (Vec<_>, Vec<_>) = all.into_iter().partition(|check| is_due(&session.transaction.deferred, check));
    session.transaction.deferred.checks = later;
    for check in due {
        cancel.race(check.run(session)).await?;
    }
    Ok(())
}

/// Makes the deferred checks: of a table that is about to be altered, or all.
pub(crate) async fn check_deferred(session: &mut Session, table: Option<ObjectId>, cancel: &CancelToken) -> Result<()> {
    run_deferred(session, |_, check| table.is_none_or(|table| check.tables().contains(&table)), cancel).await
}

/// SET CONSTRAINTS.
pub(crate) async fn set_deferred(session: &mut Session, names: &[String], are_deferred: bool, cancel: &CancelToken) -> Result<()> {
    let catalog = session.catalog();
    for name in names {
        let named = |relation: &Arc<Relation>| {
            let unique = relation.index.as_ref().and_then(|index| index.details.constraint).filter(|_| relation.name == *name);
            let is_fixed =
                relation.has_primary_key() && relation.key_name() == *name || relation.rules.checks.iter().any(|c| c.name == *name);
            let key = relation.rules.foreign_keys.iter().find(|key| key.name == *name).map(|key| key.deferral);
            key.or(unique).or(is_fixed.then_some(Deferral::NotDeferrable))
        };
        let missing = || Error::user(SqlState::UNDEFINED_OBJECT, format!("constraint \"{name}\" does not exist"));
        if catalog.relations.values().find_map(named).ok_or_else(missing)? == Deferral::NotDeferrable && are_deferred {
            return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("constraint \"{name}\" is not deferrable")));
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
pub(crate) fn collect(session: &mut Session, table: &Arc<Relation>, changes: &DmlChanges) -> Result<()> {
    let desc = query::latest(session, &[])?.relation(table.id)?.1;
    let held = session.account.hold(changes.inserts.iter().chain(&changes.changes).map(|c| slice_bytes(c.batch())).sum())?;
    session.transaction.collect(table, &desc, changes, held)
}

/// Buffers a statement's locked changes, applies referential actions, and checks the constraints.
pub(crate) async fn collect_checked(session: &mut Session, changes: Vec<(Arc<Relation>, DmlChanges)>, cancel: &CancelToken) -> Result<()> {
    for (table, changes) in changes.iter().filter(|_| session.transaction.snapshot.is_some()) {
        let desc = query::latest(session, &[])?.relation(table.id)?.1;
        isolation::check_unchanged(session, table.id, &all_touched(table, &desc, changes)?, cancel).await?;
    }
    collect_enforced(session, changes, cancel).await
}

/// The same for changes that were not computed from the transaction's snapshot.
pub(crate) async fn collect_enforced(session: &mut Session, changes: Vec<(Arc<Relation>, DmlChanges)>, cancel: &CancelToken) -> Result<()> {
    // Once rows are collected, the statement cannot be run again.
    locks::depend_on(session, &[]);
    let mut statement = ConstraintEnforcer { checks: Vec::new(), actions: VecDeque::new(), cancel };
    for (table, changes) in &changes {
        statement.collect(session, table, changes).await?;
    }
    while let Some(mut action) = statement.actions.pop_front() {
        let changes = action.changes(session, cancel).await;
        let ResolvedForeignKey { parent, child, .. } = &*action.reference;
        let changes = changes.map_err(|error| without_values(session, parent.id, without_values(session, child.id, error)))?;
        let mut held = locks::none(session);
        locks::removal(session, &mut held, child.id, &changes, cancel).await?;
        session.transaction.keep(held);
        statement.collect(session, &action.reference.child, &changes).await?;
    }
    for check in statement.checks.into_iter().filter(|check| !check.values.bytes.is_empty()) {
        if session.transaction.deferred.defers(&check) {
            session.transaction.deferred.checks.push(Arc::new(check));
        } else {
            cancel.race(check.run(session)).await?;
        }
    }
    Ok(())
}

/// Before and after images, with all stored columns. The first `updated` rows of each form pairs.
struct RowImages {
    old: RecordBatch,
    new: RecordBatch,
    updated: usize,
}

impl RowImages {
    async fn of(point: &ReadPoint, table: &Relation, changes: &DmlChanges) -> Result<Self> {
        let loose: Vec<ColumnDef> = table.columns.iter().map(ColumnDef::loosened).collect();
        let schema = eddyline_protocol::catalog::schema_of(&loose);
        let halves = |is_old: bool| {
            let chunks = changes.changes.iter().filter(|chunk| chunk.num_rows() > 0 && (chunk.weight(0) < 0) == is_old);
            concat_batches(&schema, chunks.map(|chunk| chunk.batch()))
        };
        let (old, new) = (halves(true)?, halves(false)?);
        let inserted = changes.inserts.iter().map(|chunk| with_row_id(table, chunk.batch())).collect::<Result<Vec<_>>>()?;
        let inserted = concat_batches(&schema, &inserted)?;
        // An inserted row may replace a stored one.
        let (mut replacing, mut replaced) = (Vec::new(), RecordBatch::new_empty(schema.clone()));
        if table.has_primary_key() && inserted.num_rows() > 0 {
            let all: Vec<usize> = (0..table.columns.len()).collect();
            (replacing, replaced) = RelationReader::new(point, table.id)?.get(&table_keys(point, table.id, &inserted)?, &all).await?;
        }
        let others = (0..inserted.num_rows()).filter(|row| replacing.binary_search(row).is_err());
        let order = UInt32Array::from_iter_values(replacing.iter().copied().chain(others).map(|row| row as u32));
        let (updated, inserted) = (new.num_rows() + replacing.len(), take_record_batch(&inserted, &order)?);
        Ok(RowImages { old: concat_batches(&schema, [&old, &replaced])?, new: concat_batches(&schema, [&new, &inserted])?, updated })
    }

    /// The distinct values that are removed, and those that are added.
    fn changed(&self, old: &EncodedKeyValues, new: &EncodedKeyValues) -> Result<(EncodedKeyValues, EncodedKeyValues)> {
        let is_kept = |row: usize| {
            row < self.updated && old.bytes.is_valid(row) && new.bytes.is_valid(row) && old.bytes.value(row) == new.bytes.value(row)
        };
        Ok((old.distinct(|row, _| !is_kept(row))?, new.distinct(|row, _| !is_kept(row))?))
    }
}

/// The pending checks and referential actions of one statement.
struct ConstraintEnforcer<'a> {
    checks: Vec<ConstraintCheck>,
    actions: VecDeque<ForeignKeyAction>,
    cancel: &'a CancelToken,
}

impl ConstraintEnforcer<'_> {
    async fn collect(&mut self, session: &mut Session, table: &Arc<Relation>, changes: &DmlChanges) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let catalog = session.view.stored();
        if catalog.has_constraints(table) {
            let mut held = locks::none(session);
            self.prepare(session, &catalog, table, changes, &mut held).await?;
            session.transaction.keep(held);
        }
        collect(session, table, changes)
    }

    /// Checks single rows, locks values, and notes what is to be done once the changes are collected.
    async fn prepare(
        &mut self,
        session: &Session,
        catalog: &Catalog,
        table: &Arc<Relation>,
        changes: &DmlChanges,
        held: &mut eddyline_serving::LockGuard,
    ) -> Result<()> {
        let point = query::latest(session, &[table.id])?;
        let rows = self.cancel.race(RowImages::of(&point, table, changes)).await?;
        let checked = table.rules.checks.iter().try_for_each(|check| check_rows(table, check, &rows.new));
        checked.map_err(|error| without_values(session, table.id, error))?;
        for (index, of) in catalog.unique_indexes(table.id) {
            let spec = KeySpec::of_index(index.id, of);
            let (removed, values) = rows.changed(&spec.values(&rows.old)?, &spec.values(&rows.new)?)?;
            locks::values(session, held, &spec, &[&removed, &values], true, self.cancel).await?;
            let (name, deferral) = (index.name.clone(), of.details.constraint.unwrap_or_default());
            self.checks.push(ConstraintCheck { name, deferral, kind: ConstraintCheckKind::Unique(spec), values });
        }
        for key in &table.rules.foreign_keys {
            let reference = Arc::new(ResolvedForeignKey::new(&point, table, key)?);
            let (removed, values) = rows.changed(&reference.parent_values(&rows.old)?, &reference.referenced_by(&rows.new)?)?;
            locks::new_references(session, held, &reference.parent_spec, &values, self.cancel).await?;
            locks::values(session, held, &reference.parent_spec, &[&removed, &values], false, self.cancel).await?;
            self.checks.push(ConstraintCheck {
                name: key.name.clone(),
                deferral: key.deferral,
                kind: ConstraintCheckKind::Referencing(reference),
                values,
            });
        }
        for (child, key) in catalog.referencing(table.id).filter(|_| rows.old.num_rows() > 0) {
            let reference = Arc::new(ResolvedForeignKey::new(&point, child, key)?);
            let (old, new) = (reference.parent_spec.values(&rows.old)?, reference.parent_spec.values(&rows.new)?);
            let values = rows.changed(&old, &new)?.0;
            locks::values(session, held, &reference.parent_spec, &[&values], true, self.cancel).await?;
            // A statement that deletes rows of a table updates none in the same step.
            let (kind, successors) = if rows.updated == 0 { (key.on_delete, None) } else { (key.on_update, Some((old, new))) };
            if kind != ReferentialAction::NoAction && !values.bytes.is_empty() {
                self.actions.push_back(ForeignKeyAction { reference: reference.clone(), kind, values: values.clone(), successors });
            }
            if matches!(kind, ReferentialAction::NoAction | ReferentialAction::SetDefault) {
                self.checks.push(ConstraintCheck {
                    name: key.name.clone(),
                    deferral: key.deferral,
                    kind: ConstraintCheckKind::Referenced(reference),
                    values,
                });
            }
        }
        Ok(())
    }
}

/// An ON DELETE or ON UPDATE action for values that were removed from the parent.
struct ForeignKeyAction {
    reference: Arc<ResolvedForeignKey>,
    kind: ReferentialAction,
    values: EncodedKeyValues,
    /// Of an UPDATE: the values of each row before and after.
    successors: Option<(EncodedKeyValues, EncodedKeyValues)>,
}

impl ForeignKeyAction {
    /// Locks the referencing rows and computes their changes.
    async fn changes(&mut self, session: &mut Session, cancel: &CancelToken) -> Result<DmlChanges> {
        let (reference, child) = (&self.reference, &self.reference.child);
        let point = query::latest(session, &[child.id])?;
        let rows = cancel.race(reference.children(&point, &self.values)).await?;
        if self.kind == ReferentialAction::Restrict || rows.num_rows() == 0 {
            return reference.refuse_referenced(&rows).map(|()| DmlChanges::default());
        }
        let (keys, mut held) = (table_keys(&point, child.id, &rows)?, locks::none(session));
        locks::rows(session, &mut held, child.id, Some(&keys), cancel).await?;
        session.transaction.keep(held);
        isolation::check_unchanged(session, child.id, &keys, cancel).await?;
        // No row can have come to reference the values, but their other columns and the table's definition may have changed.
        let point = query::latest(session, &[child.id])?;
        let keys = || point.catalog().referencing(reference.parent.id).filter(|(of, _)| of.id == child.id);
        let Some((child, key)) = keys().find(|(_, key)| **key == reference.key) else {
            return if keys().next().is_none() { Ok(DmlChanges::default()) } else { Err(altered(child)) };
        };
        self.reference = Arc::new(ResolvedForeignKey::new(&point, child, key)?);
        let reference = &self.reference;
        let rows = cancel.race(reference.children(&point, &self.values)).await?;
        let mut new = rows.columns().to_vec();
        for (part, column) in reference.key.columns.iter().enumerate() {
            let definition = &child.columns[*column];
            new[*column] = match (self.kind, &self.successors) {
                (ReferentialAction::Cascade, None) => return from_delete(&rows),
                (ReferentialAction::Cascade, Some((old, new))) => assign(&self.successor(&rows, old, new, part)?, &definition.data_type)?,
                (ReferentialAction::SetDefault, _) => {
                    let default = eddyline_sql::column_default(&session.catalog(), definition)?;
                    CompiledExpr::compile(&default.bytes, rows.schema_ref())?.evaluate_strict(&rows)?
                }
                _ => new_null_array(&definition.data_type, rows.num_rows()),
            };
        }
        let changes = cancel.race(from_update(&point, child, &rows, new)).await?;
        // The columns may be part of the primary key.
        let (keys, mut held) = (all_touched(child, &point.relation(child.id)?.1, &changes)?, locks::none(session));
        locks::rows(session, &mut held, child.id, Some(&keys), cancel).await?;
        session.transaction.keep(held);
        Ok(changes)
    }

    /// For each child row, the new value of one parent key column.
    fn successor(&self, rows: &RecordBatch, old: &EncodedKeyValues, new: &EncodedKeyValues, part: usize) -> Result<ArrayRef> {
        let by_value: HashMap<Option<&[u8]>, u32> = old.bytes.iter().zip(0..).collect();
        let parents: UInt32Array = self.reference.parent_values(rows)?.bytes.iter().map(|value| by_value.get(&value).copied()).collect();
        Ok(take(&self.reference.parent_spec.declared(new)[part], &parents, None)?)
    }
}

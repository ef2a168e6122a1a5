//! The checks of UNIQUE and foreign keys that wait for the end of a statement or transaction.

use crate::run::query;
use crate::session::Session;
use arrow::array::Array;
use eddyline_protocol::constraint::Deferral;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_serving::ReadPoint;
use eddyline_serving::write::constraints::{ResolvedForeignKey, check_all_unique, check_unique};
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec};
use eddyline_store::{KeyedRows, SpilledRows};
use eddyline_types::{Epoch, Error, ObjectId, Result};
use futures::TryStreamExt;
use std::mem::discriminant;
use std::sync::Arc;

/// Spilled references that are looked up at a time.
const LOOKUP_VALUES: usize = 1 << 16;

/// Distinct values that a constraint has to be checked for.
#[derive(Clone)]
pub(super) struct ConstraintCheck {
    pub name: String,
    pub deferral: Deferral,
    kind: ConstraintCheckKind,
    values: CheckedValues,
}

#[derive(Clone)]
enum CheckedValues {
    Memory(EncodedKeyValues),
    /// A unique key keeps none, because the whole table is checked.
    Spilled(SpilledRows),
}

#[derive(Clone)]
pub(super) enum ConstraintCheckKind {
    Unique(KeySpec),
    /// The values were added to the child.
    Referencing(Arc<ResolvedForeignKey>),
    /// The values were removed from the parent.
    Referenced(Arc<ResolvedForeignKey>),
}

impl ConstraintCheck {
    pub fn new(
        name: &str,
        deferral: Deferral,
        kind: ConstraintCheckKind,
        values: EncodedKeyValues,
    ) -> Arc<Self> {
        Arc::new(ConstraintCheck {
            name: name.to_owned(),
            deferral,
            kind,
            values: CheckedValues::Memory(values),
        })
    }

    fn is_of_same_constraint(&self, other: &Self) -> bool {
        (&self.name, self.deferral, self.tables(), discriminant(&self.kind))
            == (&other.name, other.deferral, other.tables(), discriminant(&other.kind))
    }

    pub fn tables(&self) -> [ObjectId; 2] {
        match &self.kind {
            ConstraintCheckKind::Unique(spec) => [spec.table; 2],
            ConstraintCheckKind::Referencing(reference)
            | ConstraintCheckKind::Referenced(reference) => {
                [reference.child.id, reference.parent.id]
            }
        }
    }

    pub async fn run(&self, session: &Session) -> Result<()> {
        let point = query::latest(session, &self.tables())?;
        // The table whose key values a violation shows.
        let shown =
            self.tables()[usize::from(matches!(self.kind, ConstraintCheckKind::Referenced(_)))];
        let checked = match &self.values {
            CheckedValues::Memory(values) => self.check(&point, values).await,
            CheckedValues::Spilled(values) => Box::pin(self.check_spilled(&point, values)).await,
        };
        checked.map_err(|error| without_values(session, shown, error))
    }

    async fn check(&self, point: &ReadPoint, values: &EncodedKeyValues) -> Result<()> {
        match &self.kind {
            ConstraintCheckKind::Unique(spec) => {
                check_unique(point, spec, &self.name, values).await
            }
            ConstraintCheckKind::Referencing(reference) => {
                reference.refuse_missing(&reference.orphans(point, values).await?)
            }
            ConstraintCheckKind::Referenced(reference) => {
                reference.refuse_referenced(&reference.orphans(point, values).await?)
            }
        }
    }

    async fn check_spilled(&self, point: &ReadPoint, values: &SpilledRows) -> Result<()> {
        let max_values = match &self.kind {
            ConstraintCheckKind::Unique(spec) => {
                return check_all_unique(values.store(), point, spec, &self.name).await;
            }
            ConstraintCheckKind::Referencing(_) => LOOKUP_VALUES,
            // Each check may scan the child.
            ConstraintCheckKind::Referenced(_) => usize::MAX,
        };
        let mut batches = futures::StreamExt::fuse(values.read_since(Epoch::ZERO));
        loop {
            let mut part: Vec<EncodedKeyValues> = Vec::new();
            while part.iter().map(|values| values.bytes.len()).sum::<usize>() < max_values
                && part.iter().map(EncodedKeyValues::memory_bytes).sum::<usize>()
                    < values.store().spill_bytes()
                && let Some(batch) = batches.try_next().await?
            {
                part.push(EncodedKeyValues {
                    columns: batch.rows.columns().to_vec(),
                    bytes: batch.keys,
                });
            }
            if part.is_empty() {
                return Ok(());
            }
            self.check(point, &EncodedKeyValues::concat(&Vec::from_iter(&part))?).await?;
        }
    }
}

/// Checks in the order in which they run.
#[derive(Clone, Default)]
pub(super) struct PendingChecks {
    pub checks: Vec<Arc<ConstraintCheck>>,
    /// Of the values that were added since the last spill.
    bytes: usize,
}

impl PendingChecks {
    pub fn push(&mut self, check: Arc<ConstraintCheck>) {
        match &check.values {
            CheckedValues::Memory(values) if values.bytes.is_empty() => return,
            CheckedValues::Memory(values) => self.bytes += values.memory_bytes(),
            CheckedValues::Spilled(_) => {}
        }
        self.checks.push(check);
    }

    /// Moves the values to temporary files if they are many, with one check for each constraint.
    pub async fn limit_memory(&mut self, store: &eddyline_store::Store) -> Result<()> {
        if self.bytes <= store.spill_bytes() / 2 {
            return Ok(());
        }
        let mut groups: Vec<(ConstraintCheck, Vec<KeyedRows>)> = Vec::new();
        for check in std::mem::take(self).checks {
            let CheckedValues::Memory(values) = &check.values else {
                groups.push((Arc::unwrap_or_clone(check), Vec::new()));
                continue;
            };
            let rows = KeyedRows {
                keys: values.bytes.clone(),
                rows: values.rows()?,
                are_tombstones: false,
            };
            match groups.iter_mut().find(|(first, _)| first.is_of_same_constraint(&check)) {
                Some((_, all)) => all.push(rows),
                None => {
                    let values =
                        CheckedValues::Spilled(SpilledRows::new(store, None, rows.rows.schema()));
                    groups.push((
                        ConstraintCheck { values, ..Arc::unwrap_or_clone(check) },
                        vec![rows],
                    ));
                }
            }
        }
        for (mut check, rows) in groups {
            if let (CheckedValues::Spilled(values), false) =
                (&mut check.values, matches!(check.kind, ConstraintCheckKind::Unique(_)))
            {
                values.add(rows).await?;
            }
            self.checks.push(Arc::new(check));
        }
        Ok(())
    }
}

/// As in PostgreSQL, a violation shows the values of a table's row only to a user with SELECT on
/// that table.
pub(super) fn without_values(session: &Session, table: ObjectId, error: Error) -> Error {
    if !error.sqlstate().0.starts_with("23")
        || session.view.stored().has_privilege(
            session.user(),
            Privilege::Select,
            &PrivilegeObject::Relation(table),
        )
    {
        return error;
    }
    let bare = Error::new(error.kind(), error.sqlstate(), error.message());
    error.object().cloned().into_iter().fold(bare, Error::with_object)
}

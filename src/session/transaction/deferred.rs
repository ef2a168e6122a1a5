//! The constraint checks that wait for the end of a statement or of its transaction.

use arrow::array::Array;
use eddyline_protocol::constraint::Deferral;
use eddyline_serving::write::constraints::ResolvedForeignKey;
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec};
use eddyline_store::{KeyedRows, SpilledRows};
use eddyline_types::{ObjectId, Result};
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;

/// The checks that a transaction has yet to make.
#[derive(Clone, Default)]
pub struct DeferredConstraints {
    pub(crate) pending: PendingChecks,
    /// SET CONSTRAINTS: whether they are deferred, by name; `None`: all.
    pub(crate) modes: BTreeMap<Option<String>, bool>,
}

impl DeferredConstraints {
    pub(crate) fn defers(&self, check: &ConstraintCheck) -> bool {
        let set = || self.modes.get(&Some(check.name.clone())).or(self.modes.get(&None)).copied();
        check.deferral != Deferral::NotDeferrable
            && set().unwrap_or(check.deferral == Deferral::InitiallyDeferred)
    }

    /// Forgets the checks of a table that is dropped.
    pub fn forget(&mut self, table: ObjectId) {
        self.pending.checks.retain(|check| !check.tables().contains(&table));
    }
}

/// Distinct values that a constraint has to be checked for.
#[derive(Clone)]
pub(crate) struct ConstraintCheck {
    pub name: String,
    pub deferral: Deferral,
    pub(crate) kind: ConstraintCheckKind,
    pub(crate) values: CheckedValues,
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
}

#[derive(Clone)]
pub(crate) enum CheckedValues {
    Memory(EncodedKeyValues),
    /// A unique key keeps none, because the whole table is checked.
    Spilled(SpilledRows),
}

#[derive(Clone)]
pub(crate) enum ConstraintCheckKind {
    Unique(KeySpec),
    /// The values were added to the child.
    Referencing(Arc<ResolvedForeignKey>),
    /// The values were removed from the parent.
    Referenced(Arc<ResolvedForeignKey>),
}

/// Checks in the order in which they run.
#[derive(Clone, Default)]
pub(crate) struct PendingChecks {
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

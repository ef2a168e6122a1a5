//! Referential actions: what happens to the rows that reference a removed key.

use super::pin::latest;
use super::{bulk, isolation, locks};
use crate::session::Session;
use arrow::array::{ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::take;
use eddyline_expr::CompiledExpr;
use eddyline_expr::assignment::assign;
use eddyline_protocol::constraint::ReferentialAction;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::CancelToken;
use eddyline_serving::write::constraints::ResolvedForeignKey;
use eddyline_serving::write::keys::{EncodedKeyValues, MatchingRows, table_keys};
use eddyline_serving::write::rows::{all_touched, altered, from_delete, from_update};
use eddyline_types::Result;
use std::collections::HashMap;
use std::sync::Arc;

/// An ON DELETE or ON UPDATE action for values that were removed from the parent.
pub(super) struct ForeignKeyAction {
    pub reference: Arc<ResolvedForeignKey>,
    pub kind: ReferentialAction,
    pub values: EncodedKeyValues,
    /// Of an UPDATE: the values of each row before and after.
    pub successors: Option<(EncodedKeyValues, EncodedKeyValues)>,
}

impl ForeignKeyAction {
    pub fn memory_bytes(&self) -> usize {
        self.values.memory_bytes()
            + self
                .successors
                .iter()
                .map(|(old, new)| old.memory_bytes() + new.memory_bytes())
                .sum::<usize>()
    }

    /// Takes over the same action of a later part of the statement, so that no row follows its
    /// parent twice.
    pub fn absorb(&mut self, later: &ForeignKeyAction) -> Result<bool> {
        let identity = |action: &Self| {
            (
                action.reference.child.id,
                action.reference.key.name.clone(),
                action.successors.is_some(),
            )
        };
        if identity(self) != identity(later) {
            return Ok(false);
        }
        self.values = EncodedKeyValues::concat(&[&self.values, &later.values])?;
        if let Some(((old, new), later)) = self.successors.as_mut().zip(later.successors.as_ref()) {
            *old = EncodedKeyValues::concat(&[old, &later.0])?;
            *new = EncodedKeyValues::concat(&[new, &later.1])?;
        }
        Ok(true)
    }

    /// The size of the parts in which the referencing rows are changed. Rows that get new primary
    /// keys are checked together.
    pub fn part_bytes(&self, session: &Session) -> usize {
        let is_delete = self.kind == ReferentialAction::Cascade && self.successors.is_none();
        let keeps_keys = is_delete
            || self
                .reference
                .key
                .columns
                .iter()
                .all(|column| !self.reference.child.key.contains(column));
        if keeps_keys { bulk::part_bytes(session) } else { usize::MAX }
    }

    /// Locks and returns the referencing rows, if there are any.
    pub async fn lock_rows(
        &mut self,
        session: &mut Session,
        cancel: &CancelToken,
    ) -> Result<Option<MatchingRows>> {
        let (reference, child) = (&self.reference, &self.reference.child);
        let point = latest(session, &[child.id])?;
        let mut found = cancel.race(reference.children(&point, &self.values)).await?;
        let rows = cancel.race(found.next_part(bulk::part_bytes(session))).await?;
        if self.kind == ReferentialAction::Restrict || rows.num_rows() == 0 {
            return reference.refuse_referenced(&rows).map(|()| None);
        }
        let (keys, mut held) = (table_keys(&point, child.id, &rows)?, locks::none(session));
        locks::rows(session, &mut held, child.id, (!found.has_more()).then_some(&keys), cancel)
            .await?;
        session.transaction.keep(held);
        // No row can have come to reference the values, but their other columns and the table's
        // definition may have changed.
        let point = latest(session, &[child.id])?;
        let keys =
            || point.catalog().referencing(reference.parent.id).filter(|(of, _)| of.id == child.id);
        let Some((child, key)) = keys().find(|(_, key)| **key == reference.key) else {
            return if keys().next().is_none() { Ok(None) } else { Err(altered(child)) };
        };
        self.reference = Arc::new(ResolvedForeignKey::new(&point, child, key)?);
        cancel.race(self.reference.children(&point, &self.values)).await.map(Some)
    }

    /// The changes of some of the locked rows.
    pub async fn changes(
        &self,
        session: &mut Session,
        rows: RecordBatch,
        cancel: &CancelToken,
    ) -> Result<DmlChanges> {
        let (reference, child) = (&self.reference, &self.reference.child);
        let point = latest(session, &[child.id])?;
        isolation::check_unchanged(
            session,
            child.id,
            &table_keys(&point, child.id, &rows)?,
            cancel,
        )
        .await?;
        let mut new = rows.columns().to_vec();
        for (part, column) in reference.key.columns.iter().enumerate() {
            let definition = &child.columns[*column];
            new[*column] = match (self.kind, &self.successors) {
                (ReferentialAction::Cascade, None) => return from_delete(&rows),
                (ReferentialAction::Cascade, Some((old, new))) => {
                    assign(&self.successor(&rows, old, new, part)?, &definition.ty.data_type)?
                }
                (ReferentialAction::SetDefault, _) => {
                    let default = eddyline_sql::column_default(
                        &session.catalog(),
                        &child.schema_name,
                        definition,
                    )?;
                    CompiledExpr::compile(&default.bytes, rows.schema_ref())?
                        .evaluate_strict(&rows)?
                }
                _ => new_null_array(&definition.ty.data_type, rows.num_rows()),
            };
        }
        let changes = cancel.race(from_update(&point, child, &rows, new)).await?;
        // The columns may be part of the primary key.
        let (keys, mut held) =
            (all_touched(child, &point.relation(child.id)?.1, &changes)?, locks::none(session));
        locks::rows(session, &mut held, child.id, Some(&keys), cancel).await?;
        session.transaction.keep(held);
        Ok(changes)
    }

    /// For each child row, the new value of one parent key column.
    fn successor(
        &self,
        rows: &RecordBatch,
        old: &EncodedKeyValues,
        new: &EncodedKeyValues,
        part: usize,
    ) -> Result<ArrayRef> {
        let by_value: HashMap<Option<&[u8]>, u32> = old.bytes.iter().zip(0..).collect();
        let parents: UInt32Array = self
            .reference
            .parent_values(rows)?
            .bytes
            .iter()
            .map(|value| by_value.get(&value).copied())
            .collect();
        Ok(take(&self.reference.parent_spec.declared(new)[part], &parents, None)?)
    }
}

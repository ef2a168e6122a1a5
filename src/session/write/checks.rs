//! The checks of UNIQUE and foreign keys that wait for the end of a statement or transaction.

use super::pin::latest;
use crate::session::Session;
use crate::transaction::deferred::{CheckedValues, ConstraintCheck, ConstraintCheckKind};
use arrow::array::Array;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_serving::ReadPoint;
use eddyline_serving::write::constraints::{check_all_unique, check_unique};
use eddyline_serving::write::keys::EncodedKeyValues;
use eddyline_store::SpilledRows;
use eddyline_types::{Epoch, Error, ObjectId, Result};
use futures::TryStreamExt;

/// Spilled references that are looked up at a time.
pub(crate) const LOOKUP_VALUES: usize = 1 << 16;

/// As in PostgreSQL, a violation shows the values of a table's row only to a user with SELECT on
/// that table.
pub(crate) fn without_values(session: &Session, table: ObjectId, error: Error) -> Error {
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

impl ConstraintCheck {
    pub async fn run(&self, session: &Session) -> Result<()> {
        let point = latest(session, &self.tables())?;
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

//! INSERT against existing rows: ON CONFLICT, and a table's policy for duplicate keys. The caller
//! has locked the values.

use super::changes::keys_of;
use super::constraints::{check_rows, duplicate};
use super::keys::{EncodedKeyValues, KeySpec};
use super::rows::{DmlRows, check_not_null, duplicate_key, from_rows, positional, with_row_id};
use crate::cancel::CancelToken;
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, take, take_record_batch};
use arrow::datatypes::SchemaRef;
use eddyline_env::watchdog;
use eddyline_expr::CompiledExpr;
use eddyline_protocol::control::DmlKind;
use eddyline_protocol::plan::Expr;
use eddyline_protocol::{Relation, constraint::OnDuplicate};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::{HashMap, HashSet};

/// ON CONFLICT. Expressions are over the stored row, the new one, and the statement's parameters.
#[derive(Clone, Copy, Debug)]
pub struct OnConflict<'a> {
    /// The keys on which rows can conflict; one if there is an `update`.
    pub arbiters: &'a [KeySpec],
    /// The row that replaces the stored one; `None`: the new row is left out.
    pub update: Option<&'a [Expr]>,
    /// The generated columns that are then computed from that row.
    pub late: &'a [(usize, Expr)],
    /// Which rows are replaced.
    pub filter: Option<&'a Expr>,
}

/// Rows to insert, with their conflict handling.
#[derive(Clone, Copy)]
pub struct InsertRequest<'a> {
    /// The table.
    pub table: ObjectId,
    /// All its columns but a row id.
    pub rows: &'a RecordBatch,
    /// The statement's own clause.
    pub on_conflict: Option<OnConflict<'a>>,
    /// The policy for duplicate primary keys that the clause does not handle.
    pub on_duplicate: OnDuplicate,
    /// The writer has UPDATE on the table. Without it, a row that would replace a stored one is an
    /// error.
    pub may_replace: bool,
    /// Values of `$1`, `$2`, ...: arrays of one row.
    pub parameters: &'a [ArrayRef],
    /// Expressions over all columns of the relation, and the schema of their result.
    pub returning: Option<(&'a [Expr], &'a SchemaRef)>,
    /// Cancels the statement.
    pub cancel: &'a CancelToken,
}

/// The stored rows that conflict with new ones on one key.
struct ConflictingRows {
    new: EncodedKeyValues,
    stored: RecordBatch,
    /// Rows of `stored` by value.
    by_value: HashMap<Vec<u8>, u32>,
}

impl ConflictingRows {
    async fn of(point: &ReadPoint, spec: &KeySpec, rows: &RecordBatch) -> Result<Self> {
        let new = spec.values(rows)?;
        let stored = spec.find(point, &new.distinct(|_, _| true)?).await?;
        let by_value = spec
            .values(&stored)?
            .bytes
            .iter()
            .inspect(|_| watchdog::safepoint())
            .zip(0..)
            .filter_map(|(value, row)| Some((value?.to_vec(), row)))
            .collect();
        Ok(ConflictingRows { new, stored, by_value })
    }

    fn value(&self, row: usize) -> Option<&[u8]> {
        watchdog::safepoint();
        self.new.bytes.is_valid(row).then(|| self.new.bytes.value(row))
    }

    fn stored_row(&self, row: usize) -> Option<u32> {
        self.by_value.get(self.value(row)?).copied()
    }
}

/// Two new rows of ON CONFLICT DO UPDATE have the same key.
pub fn affected_twice() -> Error {
    Error::user(
        SqlState::CARDINALITY_VIOLATION,
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
    )
    .with_hint(
        "Ensure that no rows proposed for insertion within the same command have duplicate \
         constrained values.",
    )
}

/// What the statement writes and returns.
pub async fn resolve(point: &ReadPoint, insertion: InsertRequest<'_>) -> Result<DmlRows> {
    let InsertRequest { table, rows, returning, cancel, .. } = insertion;
    let relation = point.relation(table)?.0;
    let Some(on) = insertion.on_conflict else {
        return from_rows(
            &relation,
            DmlKind::Insert,
            by_policy(point, &relation, rows, insertion).await?,
            returning,
            cancel,
        );
    };
    let (whole, mut all) = (with_row_id(&relation, rows)?, Vec::new());
    for spec in on.arbiters {
        all.push(ConflictingRows::of(point, spec, &whole).await?);
    }
    let (mut seen, mut free, mut pairs) = (HashSet::new(), Vec::new(), Vec::new());
    for row in 0..rows.num_rows() {
        let values = || {
            all.iter()
                .enumerate()
                .filter_map(|(arbiter, matches)| Some((arbiter, matches.value(row)?)))
        };
        let (is_repeated, stored) = (
            values().any(|value| seen.contains(&value)),
            all.iter().find_map(|matches| matches.stored_row(row)),
        );
        if is_repeated && on.update.is_some() {
            return Err(affected_twice());
        }
        free.push(!is_repeated && stored.is_none());
        pairs.extend(stored.map(|stored| (stored, row as u32)));
        if free[row] || on.update.is_some() {
            seen.extend(values());
        }
    }
    let free = BooleanArray::from(free);
    check_proposed(&relation, &filter_record_batch(&whole, &arrow::compute::not(&free)?)?)?;
    let new = by_policy(point, &relation, &filter_record_batch(rows, &free)?, insertion).await?;
    let mut done = from_rows(&relation, DmlKind::Insert, new.clone(), returning, cancel)?;
    let Some((update, matches)) = on.update.zip(all.first()).filter(|_| !pairs.is_empty()) else {
        return Ok(done);
    };
    let (stored, excluded): (Vec<u32>, Vec<u32>) = pairs.into_iter().unzip();
    let (stored, excluded) = (
        take_record_batch(&matches.stored, &UInt32Array::from(stored))?,
        take_record_batch(&whole, &UInt32Array::from(excluded))?,
    );
    let halves = updated_rows(&relation, &stored, &excluded, update, on, insertion.parameters)?;
    let updated = from_rows(&relation, DmlKind::Update, halves.clone(), returning, cancel)?;
    check_moved_keys(point, table, &new, &halves).await?;
    done.affected += updated.affected;
    done.changes.changes.extend(updated.changes.changes);
    done.returning = match (done.returning, updated.returning) {
        (Some(a), Some(b)) => Some(concat_batches(&a.schema(), [&a, &b])?),
        (a, b) => a.or(b),
    };
    Ok(done)
}

/// A row that conflicts is not written, but must be valid too.
fn check_proposed(relation: &Relation, rows: &RecordBatch) -> Result<()> {
    if rows.num_rows() == 0 {
        return Ok(());
    }
    check_not_null(relation, &Vec::from_iter(0..relation.columns.len()), rows)?;
    relation.rules.checks.iter().try_for_each(|check| check_rows(relation, check, rows))
}

/// The stored rows that pass the filter, followed by what they become.
fn updated_rows(
    relation: &Relation,
    stored: &RecordBatch,
    excluded: &RecordBatch,
    update: &[Expr],
    on: OnConflict<'_>,
    parameters: &[ArrayRef],
) -> Result<RecordBatch> {
    let mut columns: Vec<ArrayRef> =
        stored.columns().iter().chain(excluded.columns()).cloned().collect();
    let repeated = UInt32Array::from(vec![0; stored.num_rows()]);
    columns.extend(
        parameters.iter().map(|p| take(p, &repeated, None)).collect::<Result<Vec<_>, _>>()?,
    );
    let mut both = positional(columns, stored.num_rows())?;
    if let Some(filter) = on.filter {
        let passes =
            CompiledExpr::compile(&filter.bytes, both.schema_ref())?.evaluate_strict(&both)?;
        both = filter_record_batch(&both, passes.as_boolean())?;
    }
    let new = update
        .iter()
        .map(|e| CompiledExpr::compile(&e.bytes, both.schema_ref())?.evaluate_strict(&both));
    let mut halves = both.columns()[..stored.num_columns()].to_vec();
    let new =
        super::rows::with_late_columns(new.collect::<Result<_>>()?, on.late, both.num_rows())?;
    halves.extend(new.columns().iter().cloned());
    super::declared_types::fit(relation, DmlKind::Update, positional(halves, both.num_rows())?)
}

/// The rows that are to replace those with their primary keys.
async fn by_policy(
    point: &ReadPoint,
    relation: &Relation,
    rows: &RecordBatch,
    insertion: InsertRequest<'_>,
) -> Result<RecordBatch> {
    let policy = insertion.on_duplicate;
    if policy == OnDuplicate::Overwrite && insertion.may_replace || !relation.has_primary_key() {
        return Ok(rows.clone());
    }
    let spec = KeySpec::of_columns(relation.id, &relation.key);
    let matches = ConflictingRows::of(point, &spec, &with_row_id(relation, rows)?).await?;
    let replaces = matches!(policy, OnDuplicate::Overwrite | OnDuplicate::UpdateIfNotNull)
        && matches.stored.num_rows() > 0;
    if replaces && !insertion.may_replace {
        return Err(Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("permission denied for table {}", relation.name),
        )
        .with_detail(
            "A new row has the primary key of a stored one. Replacing that row needs the UPDATE \
             privilege.",
        ));
    }
    // Each row's conflicting row: a stored one (batch 0), or the closest earlier new one (batch 1).
    let mut last: HashMap<&[u8], usize> = HashMap::new();
    let before = (0..rows.num_rows()).map(|row| {
        let earlier = matches.value(row).and_then(|value| last.insert(value, row));
        earlier
            .map(|earlier| (1, earlier))
            .or_else(|| matches.stored_row(row).map(|stored| (0, stored as usize)))
    });
    let before: Vec<Option<(usize, usize)>> = before.collect();
    match (policy, before.iter().position(Option::is_some)) {
        (OnDuplicate::Overwrite, _) | (_, None) => Ok(rows.clone()),
        (OnDuplicate::Error, Some(row)) => Err(duplicate(
            relation,
            &relation.key_name(),
            &spec.describe(relation, &matches.new, row),
        )),
        (OnDuplicate::Ignore, _) => {
            Ok(filter_record_batch(rows, &before.iter().map(|met| Some(met.is_none())).collect())?)
        }
        (OnDuplicate::UpdateIfNotNull, _) => {
            let merge = |(stored, new): (&ArrayRef, &ArrayRef)| {
                let mut from: Vec<(usize, usize)> = Vec::with_capacity(new.len());
                for (row, met) in before.iter().enumerate() {
                    let met = met
                        .filter(|_| new.is_null(row))
                        .map(|(batch, at)| if batch == 1 { from[at] } else { (batch, at) });
                    from.push(met.unwrap_or((1, row)));
                }
                arrow::compute::interleave(&[stored.as_ref(), new.as_ref()], &from)
            };
            positional(
                matches
                    .stored
                    .columns()
                    .iter()
                    .zip(rows.columns())
                    .map(merge)
                    .collect::<Result<_, _>>()?,
                rows.num_rows(),
            )
        }
    }
}

/// Refuses to move a row to a primary key that is stored or `inserted`, unless an earlier row has
/// left it.
async fn check_moved_keys(
    point: &ReadPoint,
    table: ObjectId,
    inserted: &RecordBatch,
    halves: &RecordBatch,
) -> Result<()> {
    let (relation, desc) = point.relation(table)?;
    let new = positional(halves.columns()[relation.columns.len()..].to_vec(), halves.num_rows())?;
    let (from, to) = (keys_of(&desc, halves)?, keys_of(&desc, &new)?);
    let moved: Vec<usize> =
        (0..from.len()).filter(|row| from.value(*row) != to.value(*row)).collect();
    if moved.is_empty() {
        return Ok(());
    }
    let (targets, inserted) = (
        BinaryArray::from_iter_values(moved.iter().map(|row| to.value(*row))),
        keys_of(&desc, inserted)?,
    );
    let stored = RelationReader::new(point, table)?.get(&targets, &[]).await?.0;
    let mut taken: HashSet<&[u8]> =
        inserted.iter().flatten().chain(stored.iter().map(|at| targets.value(*at))).collect();
    for row in moved {
        if !taken.insert(to.value(row)) {
            return Err(duplicate_key(&relation, &new.project(&relation.key)?, row));
        }
        taken.remove(from.value(row));
    }
    Ok(())
}

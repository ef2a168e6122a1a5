//! Constraint checks with PostgreSQL's errors. The caller holds the locks that keep the results
//! valid.

use super::keys::{EncodedKeyValues, KeySpec, MatchingRows, evaluate};
use super::sorter::{RowSorter, SortedRows};
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use eddyline_expr::assignment::assign;
use eddyline_protocol::Relation;
use eddyline_protocol::constraint::{CheckConstraint, ForeignKey};
use eddyline_protocol::database::split_schema;
use eddyline_store::Store;
use eddyline_types::ErrorCause;
use eddyline_types::sql_types::LEGACY_NUMERIC;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, ErrorObject, Result, SqlState};
use futures::TryStreamExt;
use std::collections::HashSet;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

/// Characters of a value in an error's detail.
const SHOWN_CHARS: usize = 1000;

fn object(table: &Relation) -> ErrorObject {
    ErrorObject {
        schema: split_schema(&table.schema_name).1.to_owned(),
        table: table.name.clone(),
        column: None,
        constraint: None,
    }
}

/// An error with the fields that name a constraint.
pub fn violation(state: SqlState, table: &Relation, constraint: &str, message: String) -> Error {
    Error::user(state, message)
        .with_object(ErrorObject { constraint: Some(constraint.to_owned()), ..object(table) })
}

/// The values of a row, separated by commas.
pub(super) fn row_text(columns: &[ArrayRef], row: usize) -> String {
    let cell = |column: &ArrayRef| {
        if column.logical_nulls().is_some_and(|nulls| nulls.is_null(row)) {
            return "null".to_owned();
        }
        let mut text = Vec::new();
        TextColumn::new(column.as_ref()).write(row, &mut text);
        String::from_utf8_lossy(&text).chars().take(SHOWN_CHARS).collect()
    };
    columns.iter().map(cell).collect::<Vec<_>>().join(", ")
}

fn failing_row(shown: &[ArrayRef], row: usize) -> String {
    format!("Failing row contains ({}).", row_text(shown, row))
}

/// 23502 for a row that is written; `shown`: its visible columns.
pub(super) fn null_value(table: &Relation, column: &str, shown: &RecordBatch, row: usize) -> Error {
    let message = format!(
        "null value in column \"{column}\" of relation \"{}\" violates not-null constraint",
        table.name
    );
    let object = ErrorObject { column: Some(column.to_owned()), ..object(table) };
    Error::user(SqlState::NOT_NULL_VIOLATION, message)
        .with_detail(failing_row(shown.columns(), row))
        .with_object(object)
}

/// 23502 for a column that is to become NOT NULL.
pub fn contains_nulls(table: &Relation, column: &str) -> Error {
    let message =
        format!("column \"{column}\" of relation \"{}\" contains null values", table.name);
    Error::user(SqlState::NOT_NULL_VIOLATION, message)
        .with_object(ErrorObject { column: Some(column.to_owned()), ..object(table) })
}

/// 23505; `key`: `(a)=(1)`.
pub fn duplicate(table: &Relation, constraint: &str, key: &str) -> Error {
    let message = format!("duplicate key value violates unique constraint \"{constraint}\"");
    violation(SqlState::UNIQUE_VIOLATION, table, constraint, message)
        .with_detail(format!("Key {key} already exists."))
        .with_cause(ErrorCause::DuplicateKey(key.to_owned()))
}

/// Rewords a [`duplicate`] error for the statement that adds the constraint.
pub fn not_unique(error: Error) -> Error {
    let Some(object) = error.object().filter(|_| error.sqlstate() == SqlState::UNIQUE_VIOLATION)
    else {
        return error;
    };
    let message = format!(
        "could not create unique index \"{}\"",
        object.constraint.as_deref().unwrap_or_default()
    );
    let Some(ErrorCause::DuplicateKey(key)) = error.cause() else {
        return Error::user(SqlState::UNIQUE_VIOLATION, message).with_object(object.clone());
    };
    Error::user(SqlState::UNIQUE_VIOLATION, message)
        .with_detail(format!("Key {key} is duplicated."))
        .with_object(object.clone())
}

/// Refuses rows, with all stored columns, for which a CHECK is false.
pub fn check_rows(table: &Relation, check: &CheckConstraint, rows: &RecordBatch) -> Result<()> {
    let Some(row) = evaluate(&check.condition, rows)?
        .as_boolean()
        .iter()
        .position(|holds| holds == Some(false))
    else {
        return Ok(());
    };
    let shown: Vec<ArrayRef> = rows
        .columns()
        .iter()
        .zip(&table.columns)
        .filter(|(_, c)| !c.hidden)
        .map(|(values, _)| values.clone())
        .collect();
    let message = format!(
        "new row for relation \"{}\" violates check constraint \"{}\"",
        table.name, check.name
    );
    Err(violation(SqlState::CHECK_VIOLATION, table, &check.name, message)
        .with_detail(failing_row(&shown, row)))
}

/// Fails if any of the values occurs in more than one row.
pub async fn check_unique(
    point: &ReadPoint,
    spec: &KeySpec,
    constraint: &str,
    values: &EncodedKeyValues,
) -> Result<()> {
    let (found, mut seen) = (spec.values(&spec.find(point, values).await?)?, HashSet::new());
    let Some(row) = found.bytes.iter().position(|value| !seen.insert(value)) else { return Ok(()) };
    let table = point.relation(spec.table)?.0;
    Err(duplicate(&table, constraint, &spec.describe(&table, &found, row)))
}

/// Fails if any two rows of the table have the same value.
pub async fn check_all_unique(
    store: &Store,
    point: &ReadPoint,
    spec: &KeySpec,
    constraint: &str,
) -> Result<()> {
    let reader = RelationReader::new(point, spec.table)?;
    let mut batches = reader.scan(
        vec![(Unbounded, Unbounded)],
        (0..reader.schema().fields().len()).collect(),
        None,
    )?;
    let mut sorter = RowSorter::new(store);
    while let Some(rows) = batches.try_next().await? {
        let values = spec.values(&rows)?;
        sorter.add(&values.bytes, &values.rows()?).await?;
        tokio::task::yield_now().await;
    }
    let mut sorted = sorter.sorted().await?;
    while let Some(SortedRows { keys, rows, repeated }) = sorted.try_next().await? {
        if let Some(row) = repeated {
            let values = EncodedKeyValues { columns: rows.columns().to_vec(), bytes: keys };
            return Err(duplicate(
                reader.relation(),
                constraint,
                &spec.describe(reader.relation(), &values, row),
            ));
        }
    }
    Ok(())
}

/// A foreign key with both its tables. Values are those of the parent's columns unless a name says
/// otherwise.
#[derive(Clone, Debug)]
pub struct ResolvedForeignKey {
    pub key: ForeignKey,
    pub child: Arc<Relation>,
    pub parent: Arc<Relation>,
    pub child_spec: KeySpec,
    pub parent_spec: KeySpec,
}

/// Casts values to the columns' types. A value that does not fit matches no row.
fn converted(values: Vec<ArrayRef>, table: &Relation, columns: &[usize]) -> Result<Vec<ArrayRef>> {
    let convert = |(values, column): (ArrayRef, &usize)| match &table.columns[*column].ty.data_type
    {
        to if to.is_integer() && values.data_type().is_integer() => {
            Ok(arrow::compute::cast(&values, to)?)
        }
        &LEGACY_NUMERIC => eddyline_expr::assignment::assign_or_null(&values, &LEGACY_NUMERIC),
        to => assign(&values, to),
    };
    values.into_iter().zip(columns).map(convert).collect()
}

impl ResolvedForeignKey {
    /// Looks the parent up.
    pub fn new(point: &ReadPoint, child: &Arc<Relation>, key: &ForeignKey) -> Result<Self> {
        let (child_spec, parent_spec) = (
            KeySpec::of_columns(child.id, &key.columns),
            KeySpec::of_columns(key.parent, &key.parent_columns),
        );
        Ok(ResolvedForeignKey {
            key: key.clone(),
            child: child.clone(),
            parent: point.relation(key.parent)?.0,
            child_spec,
            parent_spec,
        })
    }

    /// The parent keys that stored child rows reference.
    pub fn parent_values(&self, rows: &RecordBatch) -> Result<EncodedKeyValues> {
        let own = self.key.columns.iter().map(|column| rows.column(*column).clone()).collect();
        self.parent_spec.given(&converted(own, &self.parent, &self.key.parent_columns)?)
    }

    /// The same for rows that are written. Refuses values that no parent can have.
    pub fn referenced_by(&self, rows: &RecordBatch) -> Result<EncodedKeyValues> {
        let own = self.child_spec.values(rows)?;
        let is_mixed = |row: usize| {
            own.bytes.is_null(row) && own.columns.iter().any(|column| column.is_valid(row))
        };
        if self.key.is_match_full && (0..rows.num_rows()).any(is_mixed) {
            return Err(self
                .on_child()
                .with_detail("MATCH FULL does not allow mixing of null and nonnull key values."));
        }
        let values = self.parent_values(rows)?;
        match (0..rows.num_rows())
            .find(|row| own.bytes.is_valid(*row) && values.bytes.is_null(*row))
        {
            Some(row) => Err(self.not_present(&own, row)),
            None => Ok(values),
        }
    }

    /// The rows of the child that reference some values.
    pub async fn children(
        &self,
        point: &ReadPoint,
        values: &EncodedKeyValues,
    ) -> Result<MatchingRows> {
        let own = self.child_spec.given(&converted(
            self.parent_spec.declared(values),
            &self.child,
            &self.key.columns,
        )?)?;
        self.child_spec.matches(point, &own.distinct(|_, _| true)?).await
    }

    /// The first child rows that reference one of the values and have no parent.
    pub async fn orphans(
        &self,
        point: &ReadPoint,
        values: &EncodedKeyValues,
    ) -> Result<RecordBatch> {
        let mut parents = self.parent_spec.matches(point, values).await?;
        let mut found = Vec::new();
        while parents.has_more() {
            found.push(
                self.parent_spec
                    .values(&parents.next_part(eddyline_expr::memory::batch_bytes()).await?)?,
            );
        }
        let present: HashSet<&[u8]> =
            found.iter().flat_map(|values| &values.bytes).flatten().collect();
        self.children(point, &values.distinct(|_, value| !present.contains(value))?)
            .await?
            .next_part(0)
            .await
    }

    fn on_child(&self) -> Error {
        let message = format!(
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
            self.child.name, self.key.name
        );
        violation(SqlState::FOREIGN_KEY_VIOLATION, &self.child, &self.key.name, message)
    }

    fn not_present(&self, own: &EncodedKeyValues, row: usize) -> Error {
        let key = self.child_spec.describe(&self.child, own, row);
        self.on_child()
            .with_detail(format!("Key {key} is not present in table \"{}\".", self.parent.name))
    }

    /// Refuses orphans that a write to the child has made.
    pub fn refuse_missing(&self, orphans: &RecordBatch) -> Result<()> {
        if orphans.num_rows() == 0 {
            Ok(())
        } else {
            Err(self.not_present(&self.child_spec.values(orphans)?, 0))
        }
    }

    /// Refuses orphans that a write to the parent has made.
    pub fn refuse_referenced(&self, orphans: &RecordBatch) -> Result<()> {
        if orphans.num_rows() == 0 {
            return Ok(());
        }
        let (parent, child, name) = (&self.parent.name, &self.child.name, &self.key.name);
        let key = self.parent_spec.describe(&self.parent, &self.parent_values(orphans)?, 0);
        let message = format!(
            "update or delete on table \"{parent}\" violates foreign key constraint \"{name}\" on \
             table \"{child}\""
        );
        let error = violation(SqlState::FOREIGN_KEY_VIOLATION, &self.child, name, message);
        Err(error.with_detail(format!("Key {key} is still referenced from table \"{child}\".")))
    }
}

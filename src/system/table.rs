//! Tables whose rows are made when they are scanned, and the small row builder that they share.

use super::row::SystemRow;
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use async_trait::async_trait;
use datafusion::catalog::memory::MemorySourceConfig;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::error::Result as DfResult;
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::scalar::ScalarValue;
use eddyline_serving::failure::into_datafusion;
use eddyline_types::{Error, Result};
use futures::TryFutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Makes all rows of a table.
type RowGenerator = Arc<dyn Fn(SystemRows) -> BoxFuture<'static, Result<SystemRows>> + Send + Sync>;

/// A table whose rows are made when it is scanned.
pub struct LazyTable {
    /// Rows that precede the generated ones; also gives the schema.
    fixed: RecordBatch,
    make: RowGenerator,
}

impl std::fmt::Debug for LazyTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LazyTable({} columns)", self.fixed.num_columns())
    }
}

impl LazyTable {
    /// A table with this schema whose rows `make` pushes.
    pub fn provider(
        schema: SchemaRef,
        make: impl Fn(&mut SystemRows) -> Result<()> + Send + Sync + 'static,
    ) -> Arc<dyn TableProvider> {
        Self::extending(RecordBatch::new_empty(schema), make)
    }

    /// A table of fixed rows, followed by those that `make` pushes.
    pub fn extending(
        fixed: RecordBatch,
        make: impl Fn(&mut SystemRows) -> Result<()> + Send + Sync + 'static,
    ) -> Arc<dyn TableProvider> {
        Arc::new(LazyTable {
            fixed,
            make: Arc::new(move |mut rows| {
                Box::pin(std::future::ready(make(&mut rows).map(|()| rows)))
            }),
        })
    }

    /// A table of the structs that `make` pushes.
    pub(super) fn of_rows<R: SystemRow>(
        make: impl Fn(&mut Vec<R>) + Send + Sync + 'static,
    ) -> Arc<dyn TableProvider> {
        Self::provider(R::schema(), move |rows| {
            let mut made = Vec::new();
            make(&mut made);
            rows.extend(made);
            Ok(())
        })
    }

    /// The same for rows that need I/O.
    pub(super) fn of_fetched_rows<R: SystemRow + 'static, F>(
        fetch: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<dyn TableProvider>
    where
        F: Future<Output = Result<Vec<R>>> + Send + 'static,
    {
        let make: RowGenerator = Arc::new(move |mut rows| {
            Box::pin(fetch().map_ok(|fetched| {
                rows.extend(fetched);
                rows
            }))
        });
        Arc::new(LazyTable { fixed: RecordBatch::new_empty(R::schema()), make })
    }
}

#[async_trait]
impl TableProvider for LazyTable {
    fn schema(&self) -> SchemaRef {
        self.fixed.schema()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&[usize]>,
        _: &[Expr],
        _: Option<usize>,
    ) -> DfResult<Arc<dyn ExecutionPlan>> {
        let rows = (self.make)(SystemRows::new(self.schema())).await.map_err(into_datafusion)?;
        let batch = rows.finish().map_err(into_datafusion)?;
        let batches =
            if self.fixed.num_rows() == 0 { vec![batch] } else { vec![self.fixed.clone(), batch] };
        Ok(MemorySourceConfig::try_new_exec(
            &[batches],
            self.schema(),
            projection.map(<[usize]>::to_vec),
        )?)
    }
}

/// A table of shard statistics, which are refreshed before each scan.
pub(super) struct LiveTable {
    pub table: Arc<dyn TableProvider>,
    pub system: Arc<dyn super::SystemState>,
}

impl std::fmt::Debug for LiveTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.table.fmt(f)
    }
}

#[async_trait]
impl TableProvider for LiveTable {
    fn schema(&self) -> SchemaRef {
        self.table.schema()
    }

    fn table_type(&self) -> TableType {
        self.table.table_type()
    }

    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> DfResult<Arc<dyn ExecutionPlan>> {
        self.system.refresh().await;
        self.table.scan(session, projection, filters, limit).await
    }
}

/// Rows of a table, column by column. A row names the columns that it has a value for; the others
/// are NULL, or the type's zero if NULL is not allowed.
pub struct SystemRows {
    schema: SchemaRef,
    columns: Vec<Vec<ScalarValue>>,
    count: usize,
}

impl SystemRows {
    pub fn new(schema: SchemaRef) -> Self {
        let columns = vec![Vec::new(); schema.fields().len()];
        SystemRows { schema, columns, count: 0 }
    }

    /// Adds a row. Columns that the schema does not have are ignored: versions of Postgres differ
    /// in them.
    pub fn push(&mut self, values: &[(&str, ScalarValue)]) -> Result<()> {
        for (field, column) in self.schema.fields().iter().zip(&mut self.columns) {
            let value = match values.iter().find(|(name, _)| name == field.name()) {
                Some((_, value)) if !value.is_null() => fit(value, field)?,
                _ => missing(field)?,
            };
            column.push(value);
        }
        self.count += 1;
        Ok(())
    }

    fn extend(&mut self, rows: Vec<impl SystemRow>) {
        self.count += rows.len();
        for row in rows {
            self.columns
                .iter_mut()
                .zip(row.into_values())
                .for_each(|(column, value)| column.push(value));
        }
    }

    /// Gives all rows the same value in a column.
    pub fn fill(&mut self, name: &str, value: &ScalarValue) -> Result<()> {
        for (field, column) in
            self.schema.fields().iter().zip(&mut self.columns).filter(|(f, _)| f.name() == name)
        {
            column.fill(fit(value, field)?);
        }
        Ok(())
    }

    pub fn finish(self) -> Result<RecordBatch> {
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.columns.len());
        for (column, field) in self.columns.into_iter().zip(self.schema.fields()) {
            arrays.push(match column.is_empty() {
                true => arrow::array::new_empty_array(field.data_type()),
                false => ScalarValue::iter_to_array(column)
                    .map_err(eddyline_serving::failure::from_datafusion)?,
            });
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.count));
        Ok(RecordBatch::try_new_with_options(self.schema, arrays, &options)?)
    }
}

fn missing(field: &Field) -> Result<ScalarValue> {
    let value = if field.is_nullable() {
        ScalarValue::try_new_null(field.data_type())
    } else {
        ScalarValue::new_default(field.data_type())
    };
    value.map_err(|e| Error::internal(format!("column {} has no default: {e}", field.name())))
}

fn fit(value: &ScalarValue, field: &Field) -> Result<ScalarValue> {
    if value.data_type() == *field.data_type() {
        return Ok(value.clone());
    }
    value
        .cast_to(field.data_type())
        .map_err(|e| Error::internal(format!("column {}: {e}", field.name())))
}

/// A schema of nullable columns: `name type` with the types that system tables use.
pub fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    Arc::new(Schema::new(
        columns
            .iter()
            .map(|(name, data_type)| Field::new(*name, data_type.clone(), true))
            .collect::<Vec<_>>(),
    ))
}

/// `timestamp with time zone`.
pub fn timestamptz() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// Milliseconds since the Unix epoch as a timestamp; 0 is NULL.
pub fn time(millis: u64) -> ScalarValue {
    let micros = (millis > 0).then_some(millis as i64 * 1000);
    ScalarValue::TimestampMicrosecond(micros, Some("UTC".into()))
}

/// A `bigint`, saturating.
pub fn long(value: u64) -> ScalarValue {
    ScalarValue::Int64(Some(i64::try_from(value).unwrap_or(i64::MAX)))
}

pub fn signed(value: i64) -> ScalarValue {
    ScalarValue::Int64(Some(value))
}

pub fn int(value: i32) -> ScalarValue {
    ScalarValue::Int32(Some(value))
}

pub fn text(value: impl Into<String>) -> ScalarValue {
    ScalarValue::Utf8(Some(value.into()))
}

pub fn maybe_text(value: Option<impl Into<String>>) -> ScalarValue {
    ScalarValue::Utf8(value.map(Into::into))
}

pub fn flag(value: bool) -> ScalarValue {
    ScalarValue::Boolean(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_fill_in_what_is_not_said() {
        let schema = Arc::new(Schema::new(vec![
            Field::new("a", DataType::Int32, false),
            Field::new("b", DataType::Utf8, true),
            Field::new("c", DataType::Int16, false),
        ]));
        let mut rows = SystemRows::new(schema);
        rows.push(&[("c", int(7)), ("nobody", int(1))]).expect("a row");
        rows.push(&[("b", text("x"))]).expect("a row");
        let batch = rows.finish().expect("rows");
        let shown = arrow::util::pretty::pretty_format_batches(&[batch]).expect("text").to_string();
        assert!(shown.contains("| 0 |   | 7 |") && shown.contains("| 0 | x | 0 |"), "{shown}");
    }
}

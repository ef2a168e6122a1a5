//! Records that lack a field: the defaults of their columns, and warnings about them.

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use eddyline_connect::{ColumnDefaults, DefaultValues};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::{Catalog, ColumnDef};
use std::sync::Arc;

/// The defaults of those columns that have one. Each is planned when it is needed, so `now()` is
/// the time of the batch. `schema` is their table's, as the catalog names it.
pub fn column_defaults(
    catalog: &Arc<Catalog>,
    schema: &str,
    columns: &[ColumnDef],
) -> ColumnDefaults {
    let catalog = catalog.clone();
    current_defaults(Arc::new(move || catalog.clone()), schema, columns)
}

/// The same for a reader that outlives changes of the catalog, such as a replaced function.
pub fn current_defaults(
    current: Arc<dyn Fn() -> Arc<Catalog> + Send + Sync>,
    schema: &str,
    columns: &[ColumnDef],
) -> ColumnDefaults {
    let values = |column: &ColumnDef| -> DefaultValues {
        let (current, stored, column) = (current.clone(), schema.to_owned(), column.clone());
        Arc::new(move |count| {
            let (database, schema) = split_schema(&stored);
            let whole = current();
            let catalog = if schema == stored && whole.staged.is_empty() {
                whole
            } else {
                whole.projected(database)
            };
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            let rows =
                RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)?;
            CompiledExpr::compile(
                &eddyline_sql::column_default(&catalog, schema, &column)?.bytes,
                rows.schema_ref(),
            )?
            .evaluate_strict(&rows)
        })
    };
    columns
        .iter()
        .filter(|column| column.effective_default().is_some())
        .map(|column| (column.name.clone(), values(column)))
        .collect()
}

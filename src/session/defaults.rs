//! Column defaults for records that lack a field.

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use eddyline_connect::{DefaultValues, Defaults};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::{Catalog, ColumnDef};
use std::sync::Arc;

/// The defaults of those columns that have one. Each is planned when it is needed, so `now()` is the time of the batch.
pub fn column_defaults(catalog: &Arc<Catalog>, columns: &[ColumnDef]) -> Defaults {
    let values = |column: &ColumnDef| -> DefaultValues {
        let (catalog, column) = (catalog.clone(), column.clone());
        Arc::new(move |count| {
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            let rows = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)?;
            CompiledExpr::compile(&eddyline_sql::column_default(&catalog, &column)?.bytes, rows.schema_ref())?.evaluate_strict(&rows)
        })
    };
    columns.iter().filter(|column| column.default.is_some()).map(|column| (column.name.clone(), values(column))).collect()
}

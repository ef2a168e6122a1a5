//! `eddy_catalog.audit`.

use super::Origin;
use super::table::{LazyTable, maybe_text, schema, text, time, timestamptz};
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use std::sync::Arc;

pub(super) fn audit(origin: Origin) -> Arc<dyn TableProvider> {
    let columns = schema(&[
        ("time", timestamptz()),
        ("event", DataType::Utf8),
        ("user", DataType::Utf8),
        ("peer", DataType::Utf8),
        ("protocol", DataType::Utf8),
        ("statement", DataType::Utf8),
        ("sqlstate", DataType::Utf8),
    ]);
    LazyTable::provider(columns, move |rows| {
        let catalog = origin.view.catalog();
        for e in origin.system.audit().into_iter().filter(|e| origin.may_see_role(&catalog, &e.user)) {
            rows.push(&[
                ("time", time(e.time_ms)),
                ("event", text(e.event)),
                ("user", text(e.user)),
                ("peer", text(e.peer)),
                ("protocol", text(e.protocol)),
                ("statement", maybe_text(e.statement)),
                ("sqlstate", text(e.sqlstate)),
            ])?;
        }
        Ok(())
    })
}

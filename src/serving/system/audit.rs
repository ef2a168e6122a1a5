//! `eddy_catalog.audit`.

use super::SystemTableContext;
use super::eddy_columns::columns_of;
use super::table::{LazyTable, maybe_text, text, time};
use datafusion::catalog::TableProvider;
use std::sync::Arc;

pub(super) fn audit(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("audit"), move |rows| {
        let catalog = ctx.view.catalog();
        for e in ctx.system.audit().into_iter().filter(|e| ctx.may_see_role(&catalog, &e.user)) {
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

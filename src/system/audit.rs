//! `eddy_catalog.audit`.

use super::SystemTableContext;
use super::eddy_rows::AuditRow;
use super::row::TimestampValue;
use super::table::LazyTable;
use datafusion::catalog::TableProvider;
use std::sync::Arc;

pub(super) fn audit(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for e in ctx.system.audit().into_iter().filter(|e| ctx.may_see_role(&catalog, &e.user)) {
            rows.push(AuditRow {
                time: TimestampValue::of_millis(e.time_ms),
                event: e.event.into(),
                user: e.user,
                peer: e.peer,
                protocol: e.protocol.into(),
                statement: e.statement,
                sqlstate: e.sqlstate,
            });
        }
    })
}

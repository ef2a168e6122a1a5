//! `eddy_catalog.health`.

use super::SystemTableContext;
use super::eddy_rows::HealthRow;
use super::row::TimestampValue;
use super::table::LazyTable;
use datafusion::catalog::TableProvider;
use std::sync::Arc;

pub(super) fn table(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for (id, health) in crate::health::evaluate(&catalog, &ctx.view.frontiers(), &*ctx.system) {
            let Some(relation) = catalog.relations.get(&id) else { continue };
            let problem = health.problem();
            rows.push(HealthRow {
                id: id.0 as i32,
                schema: relation.schema_name.clone(),
                name: relation.name.clone(),
                kind: relation.kind().name().into(),
                status: health.status().name().into(),
                severity: health.status().severity().into(),
                lag_ms: health.lag_ms,
                target_ms: health.target_ms,
                reason: problem.map(|problem| problem.reason.code.into()),
                at_fault: problem
                    .and_then(|problem| catalog.relations.get(&problem.object))
                    .map(|object| crate::health::label(object)),
                since: TimestampValue::of_millis(problem.map_or(0, |problem| problem.since_ms)),
                cause: problem.map(|problem| problem.cause(&catalog, &ctx.user)),
                remedy: problem.map(|problem| problem.reason.remedy.into()),
                rejected_rows: health.rejected_rows(),
            });
        }
    })
}

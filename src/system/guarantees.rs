//! `eddy_catalog.guarantees`.

use super::SystemTableContext;
use super::eddy_rows::GuaranteesRow;
use super::row::TimestampValue;
use super::table::LazyTable;
use crate::SystemState;
use datafusion::catalog::TableProvider;
use eddyline_protocol::guarantee::{Caveat, GuaranteeCheck};
use eddyline_types::ObjectId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The newest check of each source and sink. Each job that reads a source has its own.
pub(crate) fn newest_checks(system: &dyn SystemState) -> BTreeMap<ObjectId, GuaranteeCheck> {
    let mut checks = system.guarantee_checks();
    checks.sort_by_key(|(_, _, check)| check.checked_ms);
    checks.into_iter().map(|(relation, _, check)| (relation, check)).collect()
}

pub(super) fn table(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, checks) = (ctx.view.catalog(), newest_checks(&*ctx.system));
        for relation in catalog.relations.values() {
            let Some(requested) = ctx.system.requested_guarantee(relation) else { continue };
            let check = checks.get(&relation.id);
            let mut caveats = Vec::from_iter(check.iter().flat_map(|check| &check.caveats));
            caveats.extend(&requested.caveat);
            caveats.sort_by_key(|caveat| (caveat.remains.is_none(), caveat.remains));
            let actual = caveats.iter().filter_map(|caveat| caveat.remains);
            let actual = actual.fold(requested.delivery, Ord::min);
            let is_known = actual < requested.delivery
                || (check.is_some() || !requested.needs_check)
                    && !caveats.iter().any(|caveat| caveat.is_unchecked);
            let joined = |part: fn(&Caveat) -> &str, separator: &str| {
                let text = Vec::from_iter(caveats.iter().map(|of| part(of))).join(separator);
                let text = Some(text.as_str()).filter(|text| !text.is_empty());
                ctx.failure(&catalog, relation.id, text).map(str::to_owned)
            };
            rows.push(GuaranteesRow {
                id: relation.id.0 as i32,
                schema: relation.schema_name.clone(),
                name: relation.name.clone(),
                kind: relation.kind().name().into(),
                connector: relation.spec().map(|spec| spec.connector.clone()).unwrap_or_default(),
                requested: requested.delivery.name().into(),
                guarantee: is_known.then(|| actual.name().into()),
                caveat: joined(|of| &of.cause, "; "),
                remedy: joined(|of| &of.remedy, " "),
                checked_at: TimestampValue::of_millis(check.map_or(0, |check| check.checked_ms)),
            });
        }
    })
}

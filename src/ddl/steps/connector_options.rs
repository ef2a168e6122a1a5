//! Keeps one ALTER from undoing another: a catalog change carries all options of a connector, not
//! only those that it sets.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, Relation};
use eddyline_session::meta_client::MetaClient;
use eddyline_sql::statement::AlterConnector;
use eddyline_types::{Result, SqlState};

/// Each failed attempt means that another session's ALTER has succeeded.
const ATTEMPTS: usize = 100;

/// A change that fails unless a relation's connector still has these options.
pub(super) fn expect(committed: &Catalog, seen: &Relation) -> Option<CatalogChange> {
    let has_connector = seen.spec().is_some() && seen.cdc_source().is_none();
    let is_published =
        committed.relations.contains_key(&seen.id) && !committed.staged.contains_key(&seen.id);

    (has_connector && is_published)
        .then(|| CatalogChange::Expect { relation: Box::new(seen.without_query()), readers: None })
}

/// Commits a statement outside a transaction, on top of whatever has changed since the relation was
/// `seen`.
pub(super) async fn commit(
    meta: &dyn MetaClient,
    seen: &Relation,
    changes: &AlterConnector,
) -> Result<()> {
    let mut attempts = 1;
    loop {
        let catalog = meta.catalog();
        let current = catalog.relations.get(&seen.id).map_or(seen, |relation| relation);
        let change = changes.applied_to(current);
        let Some(expected) = expect(&catalog, current) else {
            return meta.change_catalog(change).await;
        };
        match meta.change_catalog(CatalogChange::Batch(vec![expected, change])).await {
            Err(error)
                if error.sqlstate() == SqlState::SERIALIZATION_FAILURE && attempts < ATTEMPTS =>
            {
                attempts += 1
            }
            result => return result,
        }
        meta.catch_up().await;
    }
}

//! CREATE SUBSCRIPTION.

use super::create;
use eddyline_protocol::RelationBody;
use eddyline_protocol::subscription::Subscription;
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::utility::feed::{duration, followed};
use eddyline_sql::parse::SubscriptionTree;
use eddyline_sql::statement::{BoundStatement, CreateRelation};
use eddyline_types::Result;
use std::time::Duration;

/// The default retention of a subscription.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn bind_subscription(
    binder: &Binder<'_>,
    tree: &SubscriptionTree,
) -> Result<BoundStatement> {
    let of = followed(binder, &tree.of)?;
    let body = || {
        let retention = tree
            .options
            .get("retention")
            .map_or(Ok(RETENTION), |text| duration("retention", text))?;
        let retention_ms = retention.as_millis() as u64;
        Ok(RelationBody::Subscription(Subscription {
            of: of.id,
            retention_ms,
            ..Subscription::default()
        }))
    };
    let mut relation = match create::new_named(binder, &tree.name, body, tree.if_not_exists)? {
        Ok(relation) => relation,
        Err(existing) => return Ok(existing),
    };
    relation.depends_on = vec![of.id];
    let if_not_exists = tree.if_not_exists;
    let create = CreateRelation {
        relation,
        graph: None,
        exists: false,
        if_not_exists,
        notices: Vec::new(),
        sequences: Vec::new(),
    };
    Ok(BoundStatement::CreateRelation(Box::new(create)))
}

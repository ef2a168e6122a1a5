//! The subscriptions of tables at message brokers: each has one user, and ends with it.

use eddyline_connect::subscriptions::{shared_subscription, unsubscribe};
use eddyline_protocol::{Catalog, ConnectorSpec, Relation, RelationKind};
use eddyline_session::frontend::Frontend;
use eddyline_session::outcome::Notice;
use eddyline_types::{Error, Result, SqlState};

fn users<'a>(
    catalog: &'a Catalog,
    spec: &'a ConnectorSpec,
) -> impl Iterator<Item = (&'a Relation, &'static str)> {
    catalog
        .relations
        .values()
        .filter_map(|other| Some((&**other, shared_subscription(spec, other.spec()?)?)))
}

/// A relation may take over from the one that it replaces.
pub(super) fn check_unused(catalog: &Catalog, new: &Relation, spec: &ConnectorSpec) -> Result<()> {
    match users(catalog, spec)
        .find(|(other, _)| (&other.schema_name, &other.name) != (&new.schema_name, &new.name))
    {
        Some((other, option)) => Err(Error::user(
            SqlState::OBJECT_IN_USE,
            format!("\"{}\" uses this broker with the same {option}", other.name),
        )),
        None => Ok(()),
    }
}

/// Ends those of the tables that were dropped since `before`. An unreachable broker only causes a
/// warning.
pub(super) async fn release(frontend: &Frontend, before: &Catalog) -> Vec<Notice> {
    let now = frontend.catalog();
    let mut notices = Vec::new();
    for gone in before.relations.values() {
        let Some(spec) =
            gone.spec().filter(|spec| gone.kind() == RelationKind::Table && spec.acknowledges())
        else {
            continue;
        };
        if now.relations.contains_key(&gone.id) || users(&now, spec).next().is_some() {
            continue;
        }
        let ending = async {
            let allowed = frontend.authorizer(before).connector(gone, spec)?;
            allowed.redactor.result(unsubscribe(gone, &allowed.spec).await)
        };
        if let Err(error) = ending.await {
            let message = format!(
                "the broker keeps messages for table \"{}\" until its subscription expires: {}",
                gone.name,
                error.message()
            );
            notices.push(Notice::warning("01000", message));
        }
    }
    notices
}

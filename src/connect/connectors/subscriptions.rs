//! What a broker keeps for a table that acknowledges messages: a durable consumer of NATS, or a
//! session of MQTT.

use crate::common;
use eddyline_protocol::{ConnectorSpec, Relation};
use eddyline_types::Result;

/// The name by which other systems know a source's reader. It survives restarts and renames.
pub fn reader_name(source: &Relation) -> String {
    format!("eddyline-{}-{:x}", source.id, source.created_ms)
}

/// The option by which two connectors would take each other's subscription.
pub fn shared_subscription(one: &ConnectorSpec, other: &ConnectorSpec) -> Option<&'static str> {
    let names = one
        .subscription_options()
        .filter(|_| one.connector == other.connector && other.acknowledges())?;
    names
        .iter()
        .all(|name| {
            one.options.contains_key(*name) && one.options.get(*name) == other.options.get(*name)
        })
        .then_some(names[0])
}

/// Ends the subscription of a dropped table. `revealed` is its connector with the values of
/// secrets.
pub async fn unsubscribe(table: &Relation, revealed: &ConnectorSpec) -> Result<()> {
    let Some(unsubscribe) = super::find(revealed).and_then(|connector| connector.unsubscribe)
    else {
        return Ok(());
    };
    unsubscribe(common::of_source(revealed)?.own, reader_name(table)).await
}

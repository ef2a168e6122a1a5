//! What a broker keeps for a table that acknowledges messages: a durable consumer of NATS, or a
//! session of MQTT.

use crate::{common, mqtt, nats};
use eddyline_protocol::{ConnectorSpec, Relation};
use eddyline_types::Result;

/// The name by which other systems know a source's reader. It survives restarts and renames.
pub fn reader_name(source: &Relation) -> String {
    format!("eddyline-{}-{:x}", source.id, source.created_ms)
}

/// The option by which two connectors would take each other's subscription.
pub fn shared_subscription(one: &ConnectorSpec, other: &ConnectorSpec) -> Option<&'static str> {
    let names: &[&str] = match one.connector.as_str() {
        _ if one.connector != other.connector || !one.acknowledges() || !other.acknowledges() => {
            return None;
        }
        "mqtt" => &["client_id", "url"],
        _ => &["consumer.durable_name", "stream", "server_url"],
    };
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
    let spec = common::of_source(revealed)?.own;
    if spec.connector == "mqtt" {
        mqtt::source::end_session(&spec, &reader_name(table)).await
    } else {
        nats::source::delete_consumers(&spec).await
    }
}

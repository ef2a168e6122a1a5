//! What the planner and meta know of each connector. A row has no defaults, because each trait
//! decides whether results are right.

use super::{ICEBERG, TABLE_SINK};
use crate::cdc::{CDC_TABLE, MONGODB_CDC, MYSQL_CDC, POSTGRES_CDC};

#[derive(Clone, Copy, Debug)]
pub struct ConnectorTraits {
    pub name: &'static str,
    pub source: Option<SourceKind>,
    pub sink: Option<SinkTarget>,
}

/// Where a source's rows come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// It computes them.
    Generator,
    Files,
    /// A broker that keeps its messages at offsets.
    Log {
        /// The readers of a partition on one node share their fetches.
        shares_fetches: bool,
        /// Set if option `consumer.ack_policy` can make it acknowledge messages.
        subscription: Option<SubscriptionOptions>,
    },
    /// A broker that forgets a message once it is acknowledged.
    Queue {
        subscription: SubscriptionOptions,
    },
    /// A table with snapshots, which a query can read directly.
    Snapshots,
    /// They arrive as requests, so no shard reads them.
    Requests,
    /// The log of a database.
    Database,
    /// One table in such a log.
    CapturedTable,
}

/// The options that together name a subscription at a broker. The first is the one to change.
pub type SubscriptionOptions = &'static [&'static str];

/// What a sink writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkTarget {
    /// It only counts its rows.
    Nothing,
    Files,
    /// Messages or entries with a key.
    KeyedMessages,
    /// Messages without one.
    Messages,
    Requests,
    /// A table, here or in another database.
    Table,
    /// A table that takes `type` in place of FORMAT.
    NativeTable,
    /// The documents of a search engine.
    Documents,
}

const fn row(
    name: &'static str,
    source: Option<SourceKind>,
    sink: Option<SinkTarget>,
) -> ConnectorTraits {
    ConnectorTraits { name, source, sink }
}

const KAFKA: SourceKind = SourceKind::Log { shares_fetches: true, subscription: None };
const KINESIS: SourceKind = SourceKind::Log { shares_fetches: false, subscription: None };
const MQTT: SourceKind = SourceKind::Queue { subscription: &["client_id", "url"] };
const NATS: SourceKind = SourceKind::Log {
    shares_fetches: false,
    subscription: Some(&["consumer.durable_name", "stream", "server_url"]),
};

pub const CONNECTOR_TRAITS: &[ConnectorTraits] = &[
    row(CDC_TABLE, Some(SourceKind::CapturedTable), None),
    row("azblob", Some(SourceKind::Files), Some(SinkTarget::Files)),
    row("blackhole", None, Some(SinkTarget::Nothing)),
    row("clickhouse", None, Some(SinkTarget::NativeTable)),
    row("datagen", Some(SourceKind::Generator), None),
    row("elasticsearch", None, Some(SinkTarget::Documents)),
    row("file", Some(SourceKind::Files), Some(SinkTarget::Files)),
    row("fs", None, Some(SinkTarget::Files)),
    row("gcs", Some(SourceKind::Files), Some(SinkTarget::Files)),
    row("http", None, Some(SinkTarget::Requests)),
    row(ICEBERG, Some(SourceKind::Snapshots), Some(SinkTarget::NativeTable)),
    row("jdbc", None, Some(SinkTarget::Table)),
    row("kafka", Some(KAFKA), Some(SinkTarget::KeyedMessages)),
    row("kinesis", Some(KINESIS), Some(SinkTarget::KeyedMessages)),
    row(MONGODB_CDC, Some(SourceKind::Database), None),
    row("mqtt", Some(MQTT), Some(SinkTarget::Messages)),
    row("mysql", None, Some(SinkTarget::Table)),
    row(MYSQL_CDC, Some(SourceKind::Database), None),
    row("nats", Some(NATS), Some(SinkTarget::Messages)),
    row("nexmark", Some(SourceKind::Generator), None),
    row("opensearch", None, Some(SinkTarget::Documents)),
    row("postgres", None, Some(SinkTarget::Table)),
    row(POSTGRES_CDC, Some(SourceKind::Database), None),
    row("preload", Some(SourceKind::Generator), None),
    row("redis", None, Some(SinkTarget::KeyedMessages)),
    row("s3", Some(SourceKind::Files), Some(SinkTarget::Files)),
    row(TABLE_SINK, None, Some(SinkTarget::Table)),
    row("webhook", Some(SourceKind::Requests), None),
];

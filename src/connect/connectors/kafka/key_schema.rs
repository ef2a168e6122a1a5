//! Keeps the bytes of a sink's keys as they are when their subject gets a new version.
//!
//! A key starts with its schema's ID. With another ID, it would go to another partition, and its
//! tombstone would delete nothing.

use super::scan::{ScanExtent, TopicScan};
use super::sink::KafkaSinkSpec;
use eddyline_formats::message::MessageEncoder;
use eddyline_types::{Result, SqlState};
use rdkafka::Message;

/// More than the transaction markers that may follow a partition's last message.
const TAIL_OFFSETS: i64 = 16;

impl KafkaSinkSpec {
    /// The encoder, with the key schema that the topic's newest message has, if that fits.
    pub(super) async fn encoder(&self, key: &[usize], sink: &str) -> Result<MessageEncoder> {
        let mut encoder = self.format.encoder(&self.topic, key, sink).await?;
        let registry = self.format.schemas.registry.as_ref().filter(|_| !key.is_empty());
        if let Some(registry) = registry
            && registry.has_several_versions(&format!("{}-key", self.topic)).await?
            && let Some(id) = self.newest_key_schema().await?
            && let Ok(schema) = registry.schema(id, self.format.schemas.kind).await?
            && let Ok(kept) = self.format.key_encoder(key, &schema, id)
        {
            encoder.key = kept;
        }
        Ok(encoder)
    }

    /// `None` also if the sink may not read its topic, or that is still to be created.
    async fn newest_key_schema(&self) -> Result<Option<u32>> {
        let absent = [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::UNDEFINED_OBJECT];
        let mut scan = match TopicScan::start(self, ScanExtent::Tail(TAIL_OFFSETS)).await {
            Err(error) if absent.contains(&error.sqlstate()) => return Ok(None),
            scan => scan?,
        };
        let mut newest = None;
        let mut visit = |message: &rdkafka::message::BorrowedMessage<'_>| {
            if let Some([0, id @ ..]) = message.key().and_then(<[u8]>::first_chunk::<5>) {
                let order = (message.timestamp().to_millis(), message.offset());
                newest = newest.max(Some((order, u32::from_be_bytes(*id))));
            }
            Ok(())
        };
        while scan.next(&mut visit).await? {}
        Ok(newest.map(|(_, id)| id))
    }
}

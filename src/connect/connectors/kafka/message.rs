//! A Kafka message as the decoder sees it.

use crate::messages::rows::{BrokerMessage, MessageMetadata, bytes_datum, time_datum};
use crate::messages::schema_guids::SCHEMA_HEADERS;
use eddyline_formats::Datum;
use rdkafka::Message;
use rdkafka::message::Headers;

pub(super) fn position(topic: &str, partition: i32, offset: i64) -> serde_json::Value {
    serde_json::json!({ "topic": topic, "partition": partition, "offset": offset })
}

pub(super) struct KafkaMessage<'a, M>(pub &'a M);

impl<M: Message> BrokerMessage for KafkaMessage<'_, M> {
    fn key_and_value(&self) -> [Option<&[u8]>; 2] {
        [self.0.key(), self.0.payload()]
    }

    fn metadata(&self, part: &MessageMetadata) -> Datum<'_> {
        match part {
            MessageMetadata::Key => bytes_datum(self.0.key()),
            MessageMetadata::Topic => Datum::text(self.0.topic()),
            MessageMetadata::Partition => Datum::Integer(self.0.partition().into()),
            MessageMetadata::Offset => Datum::Integer(self.0.offset()),
            MessageMetadata::Timestamp => time_datum(self.0.timestamp().to_millis()),
            MessageMetadata::Header(name) => bytes_datum(self.0.headers().and_then(|headers| {
                (0..headers.count())
                    .filter_map(|at| headers.try_get(at))
                    .filter(|header| header.key == name)
                    .find_map(|header| header.value)
            })),
        }
    }

    fn schema_headers(&self) -> [Option<&[u8]>; 2] {
        SCHEMA_HEADERS.map(|name| {
            let headers = self.0.headers()?;
            let all = (0..headers.count()).filter_map(|at| headers.try_get(at));
            all.rev().find(|header| header.key == name)?.value
        })
    }

    fn position(&self) -> serde_json::Value {
        position(self.0.topic(), self.0.partition(), self.0.offset())
    }
}

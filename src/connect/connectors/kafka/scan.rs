//! Reads a sink's topic up to its present end.

use super::client::{Consumer, consumer_settings, create};
use super::metadata::{AclOperation, TopicMetadata};
use super::partitions::TIMEOUT;
use super::sink::{KafkaSinkSpec, blocking};
use eddyline_env::clock;
use eddyline_types::{Error, Result};
use futures::{FutureExt, StreamExt};
use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BATCH_MESSAGES: usize = 8192;
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Above Kafka's default `transaction.timeout.ms`: another producer's transaction holds the scan.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy)]
pub(super) enum ScanExtent {
    /// All committed messages.
    Whole,
    /// So many of each partition's last offsets, committed or not.
    Tail(i64),
}

pub(super) struct TopicScan {
    consumer: Arc<Consumer>,
    /// The high watermark of each partition that is not read yet.
    ends: BTreeMap<i32, i64>,
}

impl TopicScan {
    /// The last stable offset may be before what the sink has committed, so the ends come from a
    /// client that reads uncommitted messages.
    pub async fn start(spec: &KafkaSinkSpec, extent: ScanExtent) -> Result<Self> {
        let (connection, topic) = (spec.connection.clone(), spec.topic.clone());
        let mut config = consumer_settings(&connection, None)?;
        config.set("auto.offset.reset", "earliest").set("fetch.queue.backoff.ms", "10");
        let client: Arc<Consumer> =
            create(&connection, config.clone().set("isolation.level", "read_uncommitted"))?;
        let (consumer, length) = match extent {
            ScanExtent::Whole => (create(&connection, &config)?, i64::MAX),
            ScanExtent::Tail(length) => (client.clone(), length),
        };
        let assign = move || {
            let timeout = connection.timeout(TIMEOUT);
            let metadata = TopicMetadata::of_topics(client.client(), [&topic], timeout)?;
            metadata.check_acls(client.client(), &[AclOperation::Read], timeout)?;
            let failed = |e| client.context().unavailable("could not read the topic", &e);
            let (mut ends, mut list) = (BTreeMap::new(), TopicPartitionList::new());
            for partition in metadata.partitions.values().flatten().copied() {
                let (low, high) =
                    client.fetch_watermarks(&topic, partition, timeout).map_err(failed)?;
                if low < high {
                    let start = Offset::Offset(low.max(high - length));
                    list.add_partition_offset(&topic, partition, start).map_err(failed)?;
                    ends.insert(partition, high);
                }
            }
            consumer.assign(&list).map_err(failed)?;
            Ok(TopicScan { consumer, ends })
        };
        blocking(assign).await
    }

    /// Visits the next messages. `false` ends the scan.
    pub async fn next(
        &mut self,
        visit: &mut (dyn FnMut(&BorrowedMessage<'_>) -> Result<()> + Send),
    ) -> Result<bool> {
        let TopicScan { consumer, ends } = self;
        let (mut messages, began) = (consumer.stream(), clock::now());
        while let Some(unread) = ends.keys().next() {
            if began.elapsed() > STALL_TIMEOUT {
                let message = format!("partition {unread} of the topic cannot be read to its end");
                return Err(Error::unavailable(message)
                    .with_hint("Check its leader, and open transactions."));
            }
            let (mut next, mut count) =
                (clock::timeout(IDLE_INTERVAL, messages.next()).await.flatten(), 0);
            while let Some(polled) = next {
                match polled {
                    Ok(message) => {
                        count += 1;
                        let Some(end) = ends.get(&message.partition()) else { break };
                        if message.offset() + 1 >= *end {
                            ends.remove(&message.partition());
                        }
                        visit(&message)?;
                    }
                    Err(
                        error @ KafkaError::MessageConsumption(
                            RDKafkaErrorCode::TopicAuthorizationFailed,
                        ),
                    ) => {
                        return Err(consumer
                            .context()
                            .unavailable("could not read the topic", &error));
                    }
                    // The client retries, and a stall ends the scan.
                    Err(_) => {}
                }
                let more = (count < BATCH_MESSAGES).then(|| messages.next().now_or_never());
                next = more.flatten().flatten();
            }
            if count > 0 {
                return Ok(true);
            }
            // The client passes transaction markers in silence.
            for found in consumer.position().iter().flat_map(TopicPartitionList::elements) {
                let end = ends.get(&found.partition());
                if matches!((found.offset(), end), (Offset::Offset(at), Some(end)) if at >= *end) {
                    ends.remove(&found.partition());
                }
            }
        }
        Ok(false)
    }
}

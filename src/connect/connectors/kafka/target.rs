//! Reads the topic of an upsert sink back: the last committed message of each key.

use super::client::{Consumer, consumer_settings, create};
use super::message::KafkaMessage;
use super::metadata::{AclOperation, TopicMetadata};
use super::partitions::TIMEOUT;
use super::sink::{KafkaSinkSpec, blocking};
use crate::messages::rows::{MessageColumns, MessageOutcome, MessageRows};
use crate::options::OptionReader;
use crate::sink_target::{
    KeyTexts, TargetEntry, TargetParams, TargetReader, TargetValue, digest, keyless, texts_of,
};
use arrow::array::{Int16Array, RecordBatch};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::message::MessageEncoder;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_types::{Error, Result};
use futures::{FutureExt, StreamExt};
use rdkafka::Message;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, OwnedMessage, Timestamp};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BATCH_MESSAGES: usize = 8192;
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Above Kafka's default `transaction.timeout.ms`: another producer's transaction holds the scan.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// A registry's magic byte and schema ID.
const SCHEMA_PREFIX_BYTES: usize = 5;

pub(super) struct KafkaTarget {
    params: TargetParams,
    spec: KafkaSinkSpec,
    encoder: MessageEncoder,
    /// What a value starts with if it has the sink's present schema.
    schema_prefix: Option<Vec<u8>>,
    consumer: Option<Arc<Consumer>>,
    /// The high watermark of each partition that is not read yet.
    ends: BTreeMap<i32, i64>,
    keys: Option<MessageRows>,
    has_other_schemas: bool,
}

impl KafkaTarget {
    pub async fn open(params: TargetParams) -> Result<Self> {
        if params.mode != SinkMode::Upserts {
            return Err(keyless());
        }
        let spec = KafkaSinkSpec::parse(&params.spec)?;
        Ok(KafkaTarget {
            encoder: spec.format.encoder(&spec.topic, &params.key, "").await?,
            params,
            spec,
            schema_prefix: None,
            consumer: None,
            ends: BTreeMap::new(),
            keys: None,
            has_other_schemas: false,
        })
    }

    /// The last stable offset may be before what the sink has committed, so the ends come from a
    /// client that reads uncommitted messages.
    async fn start(&mut self) -> Result<Arc<Consumer>> {
        let (connection, topic) = (self.spec.connection.clone(), self.spec.topic.clone());
        let mut config = consumer_settings(&connection, None)?;
        config.set("auto.offset.reset", "earliest").set("fetch.queue.backoff.ms", "10");
        let consumer: Arc<Consumer> = create(&connection, &config)?;
        let client: Arc<Consumer> =
            create(&connection, config.set("isolation.level", "read_uncommitted"))?;
        let reader = consumer.clone();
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
                    list.add_partition_offset(&topic, partition, Offset::Offset(low))
                        .map_err(failed)?;
                    ends.insert(partition, high);
                }
            }
            reader.assign(&list).map_err(failed).map(|()| ends)
        };
        self.ends = blocking(assign).await?;
        Ok(self.consumer.insert(consumer).clone())
    }

    fn entry(&mut self, message: &BorrowedMessage<'_>) -> Option<TargetEntry> {
        let end = *self.ends.get(&message.partition())?;
        if message.offset() + 1 >= end {
            self.ends.remove(&message.partition());
        }
        let value = match (message.payload(), &self.schema_prefix) {
            (None, _) => TargetValue::Deleted,
            (Some(value @ [0, _, _, _, _, ..]), Some(prefix)) if !value.starts_with(prefix) => {
                self.has_other_schemas = true;
                TargetValue::Opaque
            }
            (value, _) => TargetValue::Row(digest([value])),
        };
        let partition = Some(message.partition());
        Some(TargetEntry { key: message.key()?.to_vec(), value, partition })
    }

    fn take(
        &mut self,
        consumer: &Consumer,
        message: KafkaResult<BorrowedMessage<'_>>,
    ) -> Result<Option<TargetEntry>> {
        match message {
            Ok(message) => Ok(self.entry(&message)),
            Err(KafkaError::MessageConsumption(
                code @ RDKafkaErrorCode::TopicAuthorizationFailed,
            )) => {
                let error = KafkaError::MessageConsumption(code);
                Err(consumer.context().unavailable("could not read the topic", &error))
            }
            // The client retries, and a stall ends the scan.
            Err(_) => Ok(None),
        }
    }

    /// A decoder of keys, as a source would have.
    fn key_decoder(&self) -> Result<MessageRows> {
        let sink = &self.params.spec;
        let mut encode_options = sink.encode_options.clone();
        encode_options
            .retain(|name, _| name.starts_with("schema.registry") || name.starts_with("ssl."));
        let has_registry = self.spec.format.schemas.registry.is_some();
        let source = ConnectorSpec {
            columns: self.params.key.iter().map(|at| sink.columns[*at].clone()).collect(),
            key: (0..self.params.key.len()).collect(),
            format: "upsert".into(),
            encode: if has_registry { sink.encode.clone() } else { "json".into() },
            encode_options,
            ..ConnectorSpec::default()
        };
        let columns = MessageColumns::parse(&source, &mut OptionReader::new(&source.options), &[])?;
        MessageRows::new(&source, &columns, &Default::default())
    }
}

#[async_trait]
impl TargetReader for KafkaTarget {
    async fn expected(
        &mut self,
        rows: &RecordBatch,
        only_keys: bool,
    ) -> Result<Vec<Option<TargetEntry>>> {
        let kind = if only_keys { change::DELETE } else { change::PUT };
        let mut entries = vec![None; rows.num_rows()];
        let has_registry = self.spec.format.schemas.registry.is_some();
        self.encoder.each(&Int16Array::from(vec![kind; rows.num_rows()]), rows, 0, |message| {
            let prefix = message.value.and_then(|value| value.get(..SCHEMA_PREFIX_BYTES));
            if has_registry && self.schema_prefix.is_none() {
                self.schema_prefix = prefix.map(<[u8]>::to_vec);
            }
            let key = message.key.unwrap_or_default().to_vec();
            entries[message.row] = Some(TargetEntry::row(key, digest([message.value])));
            Ok(())
        })?;
        Ok(entries)
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let consumer = match self.consumer.clone() {
            Some(consumer) => consumer,
            None => self.start().await?,
        };
        let (mut messages, began) = (consumer.stream(), clock::now());
        while !self.ends.is_empty() {
            let mut next = clock::timeout(IDLE_INTERVAL, messages.next()).await.flatten();
            let (mut entries, mut count) = (Vec::new(), 0);
            while let Some(message) = next {
                count += usize::from(message.is_ok());
                entries.extend(self.take(&consumer, message)?);
                next = (count < BATCH_MESSAGES)
                    .then(|| messages.next().now_or_never())
                    .flatten()
                    .flatten();
            }
            if count > 0 {
                return Ok(Some(entries));
            }
            // The client passes transaction markers in silence.
            for found in consumer.position().iter().flat_map(TopicPartitionList::elements) {
                let end = self.ends.get(&found.partition());
                if matches!((found.offset(), end), (Offset::Offset(at), Some(end)) if at >= *end) {
                    self.ends.remove(&found.partition());
                }
            }
            if let Some(partition) =
                self.ends.keys().next().filter(|_| began.elapsed() > STALL_TIMEOUT)
            {
                let message =
                    format!("partition {partition} of the topic cannot be read to its end");
                return Err(Error::unavailable(message)
                    .with_hint("Check its leader, and open transactions."));
            }
        }
        Ok(None)
    }

    async fn key_texts(&mut self, key: &[u8]) -> Result<Option<KeyTexts>> {
        let decoder = match self.keys.take() {
            Some(decoder) => decoder,
            None => self.key_decoder()?,
        };
        let decoder = self.keys.insert(decoder);
        let tombstone = OwnedMessage::new(
            None,
            Some(key.into()),
            String::new(),
            Timestamp::NotAvailable,
            0,
            0,
            None,
        );
        while let MessageOutcome::NeedsSchema(id) = decoder.take(&KafkaMessage(&tombstone)) {
            let schema = decoder.decoder.request_schema(id).await?;
            decoder.decoder.load_schema(id, schema);
        }
        decoder.errors.clear();
        let (rows, _) = decoder.decoder.columns().finish_changes()?;
        Ok((rows.num_rows() == 1).then(|| texts_of(&rows, 0)))
    }

    fn warnings(&self) -> Vec<String> {
        let warning = "values that have an earlier schema were not compared";
        Vec::from_iter(self.has_other_schemas.then(|| warning.to_owned()))
    }
}

//! Reads the topic of an upsert sink back: the last committed message of each key.

use super::message::KafkaMessage;
use super::scan::{ScanExtent, TopicScan};
use super::sink::KafkaSinkSpec;
use crate::messages::rows::{MessageColumns, MessageOutcome, MessageRows};
use crate::options::OptionReader;
use crate::sink_target::{
    KeyTexts, TargetEntry, TargetParams, TargetReader, TargetValue, digest, keyless, texts_of,
};
use arrow::array::{Int16Array, RecordBatch};
use async_trait::async_trait;
use eddyline_formats::message::MessageEncoder;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_types::{Error, Result};
use rdkafka::Message;
use rdkafka::message::{BorrowedMessage, OwnedMessage, Timestamp};

/// A registry's magic byte and schema ID.
const SCHEMA_PREFIX_BYTES: usize = 5;

pub(super) struct KafkaTarget {
    params: TargetParams,
    spec: KafkaSinkSpec,
    encoder: MessageEncoder,
    /// What a value starts with if it has the sink's present schema.
    schema_prefix: Option<Vec<u8>>,
    /// The same for a key.
    key_prefix: Option<Vec<u8>>,
    scan: Option<TopicScan>,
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
            encoder: spec.encoder(&params.key, "").await?,
            params,
            spec,
            schema_prefix: None,
            key_prefix: None,
            scan: None,
            keys: None,
            has_other_schemas: false,
        })
    }

    fn entry(&mut self, message: &BorrowedMessage<'_>) -> Result<Option<TargetEntry>> {
        let Some(key) = message.key() else { return Ok(None) };
        if let ([0, _, _, _, _, ..], Some(own)) = (key, &self.key_prefix)
            && !key.starts_with(own)
        {
            return Err(Error::unsupported("the topic has keys of several key schemas")
                .with_detail("Partitioning and compaction take those for different keys.")
                .with_hint("Create the sink again with an empty topic."));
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
        Ok(Some(TargetEntry { key: key.to_vec(), value, partition }))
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
            if has_registry && self.key_prefix.is_none() {
                self.key_prefix = key.get(..SCHEMA_PREFIX_BYTES).map(<[u8]>::to_vec);
            }
            entries[message.row] = Some(TargetEntry::row(key, digest([message.value])));
            Ok(())
        })?;
        Ok(entries)
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let mut scan = match self.scan.take() {
            Some(scan) => scan,
            None => TopicScan::start(&self.spec, ScanExtent::Whole).await?,
        };
        let mut entries = Vec::new();
        let mut visit =
            |message: &BorrowedMessage<'_>| self.entry(message).map(|entry| entries.extend(entry));
        let has_read = scan.next(&mut visit).await?;
        self.scan = Some(scan);
        Ok(has_read.then_some(entries))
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

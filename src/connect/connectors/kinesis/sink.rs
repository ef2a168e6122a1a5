//! The Kinesis sink: at least once, in each key's order. A request may fail in part, so a key has
//! at most one record in flight.

use super::{ATTEMPTS, KinesisAddress, KinesisClient, back_off};
use crate::messages::sink_format::{SinkFormat, check_size, encode_values, json_keys};
use crate::options::OptionReader;
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options,
    rejection,
};
use async_trait::async_trait;
use eddyline_formats::message::MessageEncoder;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use serde_json::{Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

const REQUEST_RECORDS: usize = 500;
const REQUEST_BYTES: usize = 5 << 20;
const CONCURRENT_REQUESTS: usize = 4;
const MAX_KEY_CHARS: usize = 256;

pub(crate) struct KinesisSinkSpec {
    address: KinesisAddress,
    format: SinkFormat,
}

impl KinesisSinkSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let parsed = KinesisSinkSpec {
            address: KinesisAddress::parse(&mut options)?,
            format: SinkFormat::parse(spec)?,
        };
        options.finish("connector \"kinesis\"").map(|()| parsed)
    }
}

pub(crate) async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let spec = KinesisSinkSpec::parse(&sink)?;
    spec.address.client()?.summary().await?;
    spec.format.encoder(&spec.address.stream, &[], "").await.map(|_| Vec::new())
}

struct UnsentRecord {
    key: String,
    data: Vec<u8>,
}

pub(crate) struct KinesisWriter {
    client: KinesisClient,
    encoder: MessageEncoder,
    key: Vec<usize>,
    max_record_bytes: usize,
    /// What is left of a batch after [`SinkWriteOutcome::RetryAfter`].
    unsent: VecDeque<UnsentRecord>,
}

impl KinesisWriter {
    pub async fn open(sink: SinkWriterParams) -> Result<Self> {
        let spec = KinesisSinkSpec::parse(&sink.spec)?;
        let client = spec.address.client()?;
        let max_record_bytes =
            (client.summary().await?["MaxRecordSizeInKiB"].as_u64().unwrap_or(1024) as usize)
                .saturating_mul(1024);
        let encoder = spec.format.encoder(&client.stream, &[], &sink.name).await?;
        Ok(KinesisWriter {
            client,
            encoder,
            key: sink.key,
            max_record_bytes,
            unsent: VecDeque::new(),
        })
    }

    /// Returns the rejected rows.
    fn queue(&mut self, changes: &SinkChanges) -> Result<Vec<(usize, Error)>> {
        let keys = json_keys(&changes.rows.project(&self.key)?)?;
        encode_values(&self.encoder, changes, &mut |row, data| {
            let key = if self.key.is_empty() {
                (changes.start() + row as i64).to_string()
            } else {
                keys[row].clone()
            };
            if key.encode_utf16().count() > MAX_KEY_CHARS {
                return Err(rejection(format!(
                    "the partition key has more than {MAX_KEY_CHARS} characters"
                )));
            }
            check_size(key.len() + data.len(), self.max_record_bytes)
                .map(|()| self.unsent.push_back(UnsentRecord { key, data: data.to_vec() }))
        })
    }

    /// The first unsent record of each key, by request.
    fn next_requests(&self) -> Vec<Vec<usize>> {
        let mut keys = BTreeSet::new();
        let mut requests: Vec<Vec<usize>> = Vec::new();
        let mut bytes = 0;
        for (at, record) in
            self.unsent.iter().enumerate().filter(|(_, record)| keys.insert(&record.key))
        {
            let size = record.key.len() + record.data.len();
            bytes += size;
            match requests
                .last_mut()
                .filter(|request| request.len() < REQUEST_RECORDS && bytes <= REQUEST_BYTES)
            {
                Some(request) => request.push(at),
                None => {
                    requests.push(vec![at]);
                    bytes = size;
                }
            }
        }
        requests.truncate(CONCURRENT_REQUESTS);
        requests
    }

    /// The outcome of each record.
    async fn put(&self, request: &[usize]) -> Result<Vec<Result<()>>> {
        let entry = |at: &usize| json!({ "PartitionKey": self.unsent[*at].key, "Data": eddyline_formats::to_base64(&self.unsent[*at].data) });
        let found = self
            .client
            .call(
                "PutRecords",
                Value::from_iter([("Records", Value::from_iter(request.iter().map(entry)))]),
            )
            .await?
            .json();
        let results = found["Records"]
            .as_array()
            .filter(|results| results.len() == request.len())
            .ok_or_else(|| self.client.malformed())?;
        let failure = |result: &Value| {
            self.client.service.client.error(
                ["ErrorCode", "ErrorMessage"]
                    .map(|name| result[name].as_str().unwrap_or_default())
                    .join(" "),
            )
        };
        Ok(results
            .iter()
            .map(
                |result| {
                    if result["SequenceNumber"].is_string() { Ok(()) } else { Err(failure(result)) }
                },
            )
            .collect())
    }
}

#[async_trait]
impl SinkWriter for KinesisWriter {
    async fn position(&mut self, _first: i64) -> Result<Option<i64>> {
        Ok(None)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: REQUEST_RECORDS * CONCURRENT_REQUESTS, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let rejected = if self.unsent.is_empty() { self.queue(&changes)? } else { Vec::new() };
        if !rejected.is_empty() {
            self.unsent.clear();
        }
        let mut failures = 0;
        while !self.unsent.is_empty() {
            let requests = self.next_requests();
            // All requests end before the next ones begin, also after an error.
            let responses =
                futures::future::join_all(requests.iter().map(|request| self.put(request))).await;
            let mut is_sent = vec![false; self.unsent.len()];
            let mut failure = None;
            for (request, response) in requests.iter().zip(responses) {
                for (at, outcome) in request.iter().zip(response?) {
                    is_sent[*at] = outcome.map_err(|error| failure = Some(error)).is_ok();
                }
            }
            failures = if is_sent.contains(&true) { 0 } else { failures + 1 };
            let mut is_sent = is_sent.into_iter();
            self.unsent.retain(|_| is_sent.next() == Some(false));
            match failure {
                Some(error) if failures > ATTEMPTS / 2 => {
                    return Ok(SinkWriteOutcome::RetryAfter(Duration::from_secs(1), error));
                }
                Some(_) => back_off(failures).await,
                None => {}
            }
        }
        Ok(SinkWriteOutcome::rejecting(rejected))
    }
}

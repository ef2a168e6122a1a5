//! Amazon Kinesis Data Streams as a source and a sink. `records` reads a shard, and `aggregation`
//! unpacks the records of the Kinesis Producer Library.

mod aggregation;
mod records;
pub(crate) mod sink;
pub(crate) mod source;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::guarantee::{Inspection, PeerCheck};
use crate::network::aws::{AwsException, AwsIdentity, AwsService};
use crate::options::OptionReader;
use eddyline_env::backoff::Backoff;
use eddyline_env::{clock, random};
use eddyline_objects::HttpResponse;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Value, json};
use std::time::Duration;

const THROTTLED: [&str; 4] = [
    "ProvisionedThroughputExceededException",
    "LimitExceededException",
    "ThrottlingException",
    "KMSThrottlingException",
];
/// Throttling is an outage only after these attempts, which take longer than the 5 s that a full
/// read blocks a shard for.
const ATTEMPTS: u32 = 7;

async fn back_off(attempt: u32) {
    let jittered = Backoff::from_millis(100 + random::next_u64() % 50, 20_000);
    clock::sleep(jittered.after(attempt)).await;
}

/// The options that sources and sinks share.
struct KinesisAddress {
    /// A name or an ARN.
    stream: String,
    identity: AwsIdentity,
    url: reqwest::Url,
    timeout: Duration,
}

impl KinesisAddress {
    fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let identity = AwsIdentity::parse(options)?;
        Ok(KinesisAddress {
            stream: options.required("stream", "the stream's name or ARN")?.to_owned(),
            url: identity.endpoint(options, "endpoint", "kinesis")?,
            timeout: options.timeout("timeout", 30)?,
            identity,
        })
    }

    fn client(&self) -> Result<KinesisClient> {
        Ok(KinesisClient {
            service: AwsService::new("Kinesis", &self.identity, &self.url, self.timeout)?,
            stream: self.stream.clone(),
        })
    }
}

struct KinesisClient {
    service: AwsService,
    stream: String,
}

impl KinesisClient {
    /// Adds the stream to a request. A token or an iterator stands for its name, but an iterator
    /// not for its ARN.
    async fn call(
        &self,
        operation: &str,
        mut request: Value,
    ) -> Result<HttpResponse, AwsException> {
        let is_arn = self.stream.starts_with("arn:");
        if request["NextToken"].is_null() && (is_arn || request["ShardIterator"].is_null()) {
            request[if is_arn { "StreamARN" } else { "StreamName" }] = self.stream.as_str().into();
        }
        let mut attempt = 0;
        loop {
            match self
                .service
                .call(&format!("Kinesis_20131202.{operation}"), request.to_string())
                .await
            {
                Err(exception)
                    if THROTTLED.contains(&exception.name.as_str()) && attempt + 1 < ATTEMPTS =>
                {
                    back_off(attempt).await
                }
                outcome => return outcome,
            }
            attempt += 1;
        }
    }

    async fn summary(&self) -> Result<Value> {
        match self.call("DescribeStreamSummary", json!({})).await {
            Err(exception) if exception.name == "ResourceNotFoundException" => Err(Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("stream \"{}\" does not exist", self.stream),
            )),
            response => response?
                .json()
                .get("StreamDescriptionSummary")
                .cloned()
                .ok_or_else(|| self.malformed()),
        }
    }

    fn malformed(&self) -> Error {
        self.service.client.error("the response is not one of Kinesis")
    }
}

/// Whether a stream puts records into shards without regard to their keys.
fn ignores_keys(summary: &Value) -> bool {
    summary["RecordDistributionStrategy"] == "AUTO"
}

async fn inspect(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let is_keyed = !matches!(peer.spec.format.as_str(), "" | "plain")
        || peer.spec.options.contains_key("primary_key");
    let client = KinesisAddress::parse(&mut OptionReader::new(&peer.spec.options))?.client()?;
    Ok(Vec::from_iter((is_keyed && ignores_keys(&client.summary().await?)).then(|| {
        Caveat::weakens(
            Delivery::BestEffort,
            "the stream has RecordDistributionStrategy AUTO, so the changes of a key have no order",
            "Use a stream that distributes records by their partition key.",
        )
    })))
}

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| source::KinesisSourceSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(source::check_connection(spec))),
        open: Some(source::open),
        ..SOURCE
    }),
    sink: Some(SinkConnector {
        validate: |spec| sink::KinesisSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(sink::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(sink::KinesisWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "aws.credentials.",
        "aws.sts.endpoint_url",
        "endpoint",
        "timeout",
        "poll_interval",
    ],
    ignored: |options, is_sink| options.broker(is_sink),
    delivery: |_, is_sink| {
        (if is_sink { Delivery::AtLeastOnce } else { Delivery::ExactlyOnce }, None)
    },
    inspect_source: Some(Inspection { run: |peer| Box::pin(inspect(peer)), repeats: false }),
    inspect_sink: Some(Inspection { run: |peer| Box::pin(inspect(peer)), repeats: false }),
    ..EMPTY_CONNECTOR
};

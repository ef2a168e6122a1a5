//! Lists the shards of a stream, and reads the records of one.

use super::{KinesisClient, aggregation};
use crate::messages::feed::FeedMessage;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_objects::HttpResponse;
use eddyline_types::{Error, Result, SqlState};
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// The offsets of a shard of which nothing is read, and of one that has ended. The others are
/// `@millis`, a sequence number, or inside an aggregated record `sequence:count`.
pub(super) const START: &str = "start";
pub(super) const END: &str = "end";

#[derive(Clone, Default)]
pub(super) struct ShardDescription {
    pub parents: Vec<String>,
    /// The hashes of its partition keys, unless the stream ignores those.
    pub hashes: Option<RangeInclusive<u128>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RecordsResponse<'a> {
    #[serde(borrow)]
    records: Vec<KinesisRecord<'a>>,
    next_shard_iterator: Option<String>,
    millis_behind_latest: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KinesisRecord<'a> {
    #[serde(borrow)]
    data: Cow<'a, str>,
    partition_key: Option<String>,
    sequence_number: String,
    approximate_arrival_timestamp: Option<f64>,
}

/// The result of one read.
#[derive(Default)]
pub(super) struct ShardRecords {
    pub messages: VecDeque<FeedMessage>,
    /// The sequence numbers of the first and last record, also if they have no new message.
    pub sequences: Option<[String; 2]>,
    /// The sequence numbers of the aggregated records that their producer has sent again.
    pub resent: Vec<String>,
    /// `None`: the shard has ended.
    pub iterator: Option<String>,
    pub behind_ms: u64,
}

/// The sequence number in an offset.
pub(super) fn sequence_of(offset: &str) -> Option<&str> {
    offset.split(':').next().filter(|of| of.starts_with(|c: char| c.is_ascii_digit()))
}

/// The time of a response by the server's clock, rounded down to a second.
pub(super) fn server_millis(response: &HttpResponse) -> Option<u64> {
    let date = chrono::DateTime::parse_from_rfc2822(response.headers.get("date")?.to_str().ok()?);
    date.ok()?.timestamp_millis().try_into().ok()
}

impl KinesisRecord<'_> {
    /// Appends its messages, without those up to an offset.
    fn unpack(self, offset: &str, shard: &ShardDescription, out: &mut ShardRecords) -> Option<()> {
        if offset == self.sequence_number {
            return Some(());
        }
        let data = Bytes::from(eddyline_formats::base64(&self.data)?);
        let millis =
            self.approximate_arrival_timestamp.map(|seconds| (seconds * 1000.0).round() as i64);
        let mut push = |key: Option<Bytes>, value: Bytes, token: String| {
            let (value, token) = (Some(value).filter(|value| !value.is_empty()), Some(token));
            out.messages.push_back(FeedMessage {
                key,
                value,
                millis,
                token,
                ..FeedMessage::default()
            });
        };
        let Some(parts) = aggregation::unpack(&data) else {
            push(self.partition_key.map(Bytes::from), data, self.sequence_number);
            return Some(());
        };
        let hashes = shard.hashes.as_ref().filter(|_| !shard.parents.is_empty());
        let key = self.partition_key.as_deref().unwrap_or_default();
        if hashes.is_some_and(|hashes| aggregation::is_resent(&parts, key, hashes)) {
            out.resent.push(self.sequence_number);
            return Some(());
        }
        let taken = offset
            .strip_prefix(&self.sequence_number)
            .and_then(|rest| rest.strip_prefix(':')?.parse().ok());
        for (part, count) in parts.iter().zip(1..).skip(taken.unwrap_or(0)) {
            let token = format!("{}:{count}", self.sequence_number);
            push(Some(data.slice_ref(part.key)), data.slice_ref(part.data), token);
        }
        Some(())
    }
}

impl KinesisClient {
    /// The shards, and the server's time before they were listed.
    pub(super) async fn shards(&self) -> Result<(BTreeMap<String, ShardDescription>, u64)> {
        let (mut all, mut request, mut listed_ms) = (BTreeMap::new(), json!({}), None);
        loop {
            let response = self.call("ListShards", request).await?;
            let listed_ms = *listed_ms
                .get_or_insert(server_millis(&response).unwrap_or_else(clock::unix_millis));
            let page = response.json();
            for shard in page["Shards"].as_array().ok_or_else(|| self.malformed())? {
                let text = |name: &str| shard[name].as_str().map(str::to_owned);
                let hash = |name: &str| shard["HashKeyRange"][name].as_str()?.parse().ok();
                let parents =
                    ["ParentShardId", "AdjacentParentShardId"].into_iter().filter_map(text);
                let hashes = hash("StartingHashKey")
                    .zip(hash("EndingHashKey"))
                    .map(|(low, high)| low..=high);
                all.extend(
                    text("ShardId")
                        .map(|id| (id, ShardDescription { parents: parents.collect(), hashes })),
                );
            }
            let Value::String(token) = &page["NextToken"] else { return Ok((all, listed_ms)) };
            request = json!({ "NextToken": token });
        }
    }

    /// Fails only for a missing privilege, since other faults may pass.
    pub(super) async fn check_may_read(&self, shard: &str) -> Result<()> {
        let read = async {
            let request = json!({ "ShardId": shard, "ShardIteratorType": "LATEST" });
            let found = self.call("GetShardIterator", request).await?.json();
            self.call("GetRecords", json!({ "ShardIterator": found["ShardIterator"], "Limit": 1 }))
                .await
        };
        match read.await {
            Err(exception) if exception.name == "AccessDeniedException" => {
                Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, exception.error.message()))
            }
            _ => Ok(()),
        }
    }

    /// It starts with the last record that was read, if that is still kept.
    async fn iterator(&self, shard: &str, offset: &str) -> Result<Option<String>> {
        let time = offset.strip_prefix('@').and_then(|millis| millis.parse::<f64>().ok());
        let mut request = match (time, sequence_of(offset)) {
            (Some(millis), _) => {
                json!({ "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": millis / 1000.0 })
            }
            (_, Some(sequence)) => {
                json!({ "ShardIteratorType": "AT_SEQUENCE_NUMBER", "StartingSequenceNumber": sequence })
            }
            (None, None) => json!({ "ShardIteratorType": "TRIM_HORIZON" }),
        };
        request["ShardId"] = shard.into();
        let found = Some(self.call("GetShardIterator", request).await?.json())
            .filter(Value::is_object)
            .ok_or_else(|| self.malformed())?;
        Ok(found["ShardIterator"].as_str().map(str::to_owned))
    }

    /// Also returns whether it has taken a new iterator.
    pub(super) async fn read(
        &self,
        (id, shard): (&str, &ShardDescription),
        offset: &str,
        mut known: Option<String>,
    ) -> Result<(ShardRecords, bool)> {
        let (response, is_new) = loop {
            let is_new = known.is_none();
            let iterator = if is_new { self.iterator(id, offset).await? } else { known.take() };
            if iterator.is_none() {
                return Ok((ShardRecords::default(), is_new));
            }
            match self.call("GetRecords", json!({ "ShardIterator": iterator })).await {
                Err(exception) if exception.name == "ExpiredIteratorException" && !is_new => {}
                response => break (response?, is_new),
            }
        };
        let found = str::from_utf8(&response.body)
            .ok()
            .and_then(|text| serde_json::from_str::<RecordsResponse<'_>>(text).ok());
        let found = found.ok_or_else(|| self.malformed())?;
        let ends = found.records.first().zip(found.records.last());
        let mut records = ShardRecords {
            messages: VecDeque::with_capacity(found.records.len()),
            sequences: ends.map(|(first, last)| [first, last].map(|of| of.sequence_number.clone())),
            resent: Vec::new(),
            iterator: found.next_shard_iterator,
            behind_ms: found.millis_behind_latest.unwrap_or(0).max(0) as u64,
        };
        let unpack = |record: KinesisRecord<'_>| record.unpack(offset, shard, &mut records);
        found.records.into_iter().try_for_each(unpack).ok_or_else(|| self.malformed())?;
        Ok((records, is_new))
    }

    /// The offset after a shard's last record, which no clock decides. `before_ms` is a time of the
    /// server's that has passed.
    pub(super) async fn latest(&self, id: &str, before_ms: u64) -> Result<String> {
        let (mut offset, mut iterator) = (format!("@{before_ms}"), None);
        loop {
            let (records, _) =
                self.read((id, &ShardDescription::default()), &offset, iterator).await?;
            let is_empty = records.sequences.is_none();
            offset = records.sequences.map_or(offset, |[_, last]| last);
            let is_recent = records.messages.back().and_then(|last| last.millis);
            // A busy shard never gives an empty read.
            let has_passed = is_recent.is_some_and(|millis| millis as u64 > before_ms + 3000);
            iterator = records.iterator;
            if iterator.is_none() || has_passed || is_empty && records.behind_ms == 0 {
                return Ok(offset);
            }
        }
    }
}

//! The Kinesis source. Each shard is a split, and is read only after its parents have ended, which
//! keeps every key in order.

use super::{KinesisAddress, KinesisClient, aggregation};
use crate::messages::feed::{
    self, FeedBatch, FeedMessage, FeedSender, FeedStartup, MessageFeed, stored_number,
};
use crate::messages::rows::MessageColumns;
use crate::options::OptionReader;
use crate::{ReaderStart, SourceReader, is_note};
use async_trait::async_trait;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

/// The offsets of a shard of which nothing is read, and of one that has ended. The others are
/// `@millis`, a sequence number, or inside an aggregated record `sequence:count`.
const START: &str = "start";
const END: &str = "end";
/// The offset of a shard of a deleted stream.
const GONE: &str = "gone";
const CREATED_NOTE: &str = "-created";
/// A shard allows five reads a second, for all its consumers.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const LIST_INTERVAL: Duration = Duration::from_secs(30);
/// Each response has up to 10 MiB.
const CONCURRENT_READS: usize = 8;
/// How often a quiet shard's time is stored.
const QUIET_NOTE_MS: u64 = 60_000;

pub(crate) struct KinesisSourceSpec {
    address: KinesisAddress,
    start: FeedStartup,
    poll_interval: Duration,
    columns: MessageColumns,
}

impl KinesisSourceSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let parsed = KinesisSourceSpec {
            address: KinesisAddress::parse(&mut options)?,
            start: FeedStartup::parse(&mut options)?,
            poll_interval: options.duration("poll_interval", Duration::from_millis(500))?,
            columns: MessageColumns::parse(
                spec,
                &mut options,
                &["offset", "header", "topic", "subject"],
            )?,
        };
        if !(MIN_INTERVAL..=Duration::from_secs(3600)).contains(&parsed.poll_interval) {
            return Err(crate::options::invalid(
                "poll_interval",
                options.text("poll_interval").unwrap_or_default(),
                "between '200ms' and '1 hour'",
            ));
        }
        options.finish("connector \"kinesis\"").map(|()| parsed)
    }
}

pub(crate) async fn check_connection(source: ConnectorSpec) -> Result<()> {
    let spec = KinesisSourceSpec::parse(&source)?;
    spec.columns.check_schema(&source).await?;
    let client = spec.address.client()?;
    client.summary().await?;
    client.shards().await.map(drop)
}

fn time_note(shard: &str) -> String {
    format!("-time {shard}")
}

pub(crate) fn open(source: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let spec = KinesisSourceSpec::parse(source)?;
    let mut shards = BTreeMap::new();
    for (id, offset) in
        start.offsets.iter().filter(|(split, offset)| !is_note(split) && *offset != GONE)
    {
        shards.insert(
            id.clone(),
            ShardState::new(offset, stored_number(&start.offsets, &time_note(id))?.unwrap_or(0)),
        );
    }
    let created_ms = stored_number(&start.offsets, CREATED_NOTE)?;
    feed::open(
        source,
        &spec.columns.clone(),
        &start,
        Box::new(KinesisFeed { spec, shards, created_ms, retention_ms: u64::MAX }),
    )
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
    partition_key: String,
    sequence_number: String,
    approximate_arrival_timestamp: Option<f64>,
}

/// The result of one read.
struct ShardRecords {
    messages: VecDeque<FeedMessage>,
    /// `None`: the shard has ended.
    iterator: Option<String>,
    behind_ms: u64,
}

impl KinesisRecord<'_> {
    /// Appends its messages, without those up to an offset.
    fn unpack(self, offset: &str, messages: &mut VecDeque<FeedMessage>) -> Option<()> {
        let data = Bytes::from(eddyline_formats::base64(&self.data)?);
        let millis =
            self.approximate_arrival_timestamp.map(|seconds| (seconds * 1000.0).round() as i64);
        let mut push = |key: Bytes, value: Bytes, token: String| {
            let value = Some(value).filter(|value| !value.is_empty());
            messages.push_back(FeedMessage {
                key: Some(key),
                value,
                millis,
                token: Some(token),
                ..FeedMessage::default()
            });
        };
        let Some(parts) = aggregation::unpack(&data) else {
            push(self.partition_key.into(), data, self.sequence_number);
            return Some(());
        };
        let taken = offset
            .strip_prefix(&self.sequence_number)
            .and_then(|rest| rest.strip_prefix(':')?.parse().ok());
        for ([key, value], count) in parts.iter().zip(1..).skip(taken.unwrap_or(0)) {
            push(
                data.slice_ref(key),
                data.slice_ref(value),
                format!("{}:{count}", self.sequence_number),
            );
        }
        Some(())
    }
}

impl KinesisClient {
    /// The shards with their parents.
    async fn shards(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let mut all = BTreeMap::new();
        let mut request = json!({});
        loop {
            let page = self.call("ListShards", request).await?.json();
            for shard in page["Shards"].as_array().ok_or_else(|| self.malformed())? {
                let text = |name: &str| shard[name].as_str().map(str::to_owned);
                all.extend(text("ShardId").map(|id| {
                    (
                        id,
                        ["ParentShardId", "AdjacentParentShardId"]
                            .into_iter()
                            .filter_map(text)
                            .collect(),
                    )
                }));
            }
            let Value::String(token) = &page["NextToken"] else { return Ok(all) };
            request = json!({ "NextToken": token });
        }
    }

    async fn iterator(&self, shard: &str, offset: &str) -> Result<Option<String>> {
        let mut request = match (
            offset.strip_prefix('@').and_then(|millis| millis.parse::<f64>().ok()),
            offset.split_once(':'),
        ) {
            _ if offset == START => json!({ "ShardIteratorType": "TRIM_HORIZON" }),
            (Some(millis), _) => {
                json!({ "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": millis / 1000.0 })
            }
            (_, Some((sequence, _))) => {
                json!({ "ShardIteratorType": "AT_SEQUENCE_NUMBER", "StartingSequenceNumber": sequence })
            }
            _ => {
                json!({ "ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": offset })
            }
        };
        request["ShardId"] = shard.into();
        let found = Some(self.call("GetShardIterator", request).await?.json())
            .filter(Value::is_object)
            .ok_or_else(|| self.malformed())?;
        Ok(found["ShardIterator"].as_str().map(str::to_owned))
    }

    async fn read(
        &self,
        shard: &str,
        offset: &str,
        mut known: Option<String>,
    ) -> Result<ShardRecords> {
        let mut messages = VecDeque::new();
        let response = loop {
            let is_new = known.is_none();
            let iterator = if is_new { self.iterator(shard, offset).await? } else { known.take() };
            if iterator.is_none() {
                return Ok(ShardRecords { messages, iterator, behind_ms: 0 });
            }
            match self.call("GetRecords", json!({ "ShardIterator": iterator })).await {
                Err(exception) if exception.name == "ExpiredIteratorException" && !is_new => {}
                response => break response?,
            }
        };
        let found = str::from_utf8(&response.body)
            .ok()
            .and_then(|text| serde_json::from_str::<RecordsResponse<'_>>(text).ok());
        let found = found.ok_or_else(|| self.malformed())?;
        messages.reserve(found.records.len());
        found
            .records
            .into_iter()
            .try_for_each(|record| record.unpack(offset, &mut messages))
            .ok_or_else(|| self.malformed())?;
        Ok(ShardRecords {
            messages,
            iterator: found.next_shard_iterator,
            behind_ms: found.millis_behind_latest.unwrap_or(0).max(0) as u64,
        })
    }
}

struct ShardState {
    offset: String,
    /// All that arrived before this time is read. In Unix milliseconds; 0 if unknown.
    read_until_ms: u64,
    parents: Vec<String>,
    iterator: Option<String>,
    is_behind: bool,
    /// `None` while it is being read.
    due: Option<clock::Instant>,
}

impl ShardState {
    fn new(offset: &str, read_until_ms: u64) -> Self {
        ShardState {
            offset: offset.to_owned(),
            read_until_ms,
            parents: Vec::new(),
            iterator: None,
            is_behind: true,
            due: Some(clock::now()),
        }
    }
}

struct KinesisFeed {
    spec: KinesisSourceSpec,
    shards: BTreeMap<String, ShardState>,
    /// When the stream was created; `None` for a new source.
    created_ms: Option<u64>,
    retention_ms: u64,
}

impl KinesisFeed {
    /// Takes up new shards, and records those that have expired.
    async fn list(&mut self, client: &KinesisClient) -> Result<FeedBatch> {
        let asked_ms = clock::unix_millis();
        let summary = client.summary().await?;
        let listed = client.shards().await?;
        let created_ms =
            (summary["StreamCreationTimestamp"].as_f64().unwrap_or(0.0) * 1000.0) as u64;
        self.retention_ms =
            summary["RetentionPeriodHours"].as_u64().unwrap_or(24).saturating_mul(3_600_000);
        let mut batch = FeedBatch::of(&client.stream);
        let before = self.created_ms.replace(created_ms);
        if before != Some(created_ms) {
            before.iter().for_each(|_| {
                batch.note_gap("the stream was recreated: it is read from the start")
            });
            batch.after.extend(
                std::mem::take(&mut self.shards).into_keys().map(|id| (id, GONE.to_owned())),
            );
            batch.after.insert(CREATED_NOTE.to_owned(), created_ms.to_string());
        }
        // An iterator of the type LATEST could expire before its first record, so a time stands for
        // it.
        let (offset, time) = match self.spec.start {
            FeedStartup::Latest if before.is_none() => (format!("@{asked_ms}"), asked_ms),
            FeedStartup::Time(millis) if before.is_none() => (format!("@{millis}"), 0),
            _ => (START.to_owned(), 0),
        };
        for (id, shard) in self
            .shards
            .iter_mut()
            .filter(|(id, shard)| shard.offset != END && !listed.contains_key(*id))
        {
            batch.note_gap(format!(
                "{id} has expired: its records after {} are no longer kept",
                shard.offset
            ));
            shard.offset = END.to_owned();
            batch.after.insert(id.clone(), END.to_owned());
        }
        for (id, parents) in listed {
            let new = || {
                batch
                    .after
                    .extend([(time_note(&id), time.to_string()), (id.clone(), offset.clone())]);
                ShardState::new(&offset, time)
            };
            self.shards.entry(id.clone()).or_insert_with(new).parents = parents;
        }
        let gone = batch.after.iter().filter(|(_, offset)| *offset == GONE).map(|(id, _)| id);
        batch.ended = self
            .shards
            .iter()
            .filter(|(_, shard)| shard.offset == END)
            .map(|(id, _)| id)
            .chain(gone)
            .cloned()
            .collect();
        Ok(batch)
    }

    fn take(
        &mut self,
        id: &str,
        ShardRecords { messages, iterator, behind_ms }: ShardRecords,
    ) -> FeedBatch {
        let mut batch = FeedBatch::of(id);
        let Some(shard) = self.shards.get_mut(id) else { return batch };
        let now = clock::unix_millis();
        // A reader that began at the oldest record is at the horizon without having lost any. A
        // jump in time tells them apart.
        let horizon = now.saturating_sub(self.retention_ms);
        let next = messages
            .front()
            .and_then(|first| first.millis)
            .map_or(now.saturating_sub(behind_ms), |millis| millis as u64);
        if (1..horizon).contains(&shard.read_until_ms)
            && (shard.iterator.is_none() || next > shard.read_until_ms + 2 * QUIET_NOTE_MS)
        {
            let [from, to] = [shard.read_until_ms, horizon].map(|millis| {
                chrono::DateTime::from_timestamp_millis(millis as i64).unwrap_or_default()
            });
            batch.note_gap(format!(
                "records of {id} that arrived between {from} and {to} are no longer kept"
            ));
        }
        let reached =
            messages.back().and_then(|last| last.millis).map_or(next, |millis| millis as u64);
        if !messages.is_empty() || reached > shard.read_until_ms + QUIET_NOTE_MS {
            shard.read_until_ms = reached;
            batch.after.insert(time_note(id), reached.to_string());
        }
        messages
            .back()
            .and_then(|last| last.token.as_ref())
            .into_iter()
            .for_each(|token| shard.offset.clone_from(token));
        if iterator.is_none() {
            shard.offset = END.to_owned();
            batch.after.insert(id.to_owned(), END.to_owned());
        }
        // Kinesis gives the distance in whole seconds, so only an empty read ends a backlog for
        // certain.
        shard.is_behind = behind_ms > 0 || shard.is_behind && !messages.is_empty();
        shard.due = Some(
            clock::now() + if shard.is_behind { MIN_INTERVAL } else { self.spec.poll_interval },
        );
        shard.iterator = iterator;
        FeedBatch { messages, ..batch }
    }

    /// The shard that is read next, and when.
    fn next_shard(&self) -> Option<(clock::Instant, String)> {
        let has_ended = |id: &String| self.shards.get(id).is_none_or(|shard| shard.offset == END);
        let ready = self
            .shards
            .iter()
            .filter(|(_, shard)| shard.offset != END && shard.parents.iter().all(has_ended));
        ready
            .filter_map(|(id, shard)| Some((shard.due?, id)))
            .min()
            .map(|(due, id)| (due, id.clone()))
    }

    async fn send(&self, out: &FeedSender, mut batch: FeedBatch, began_ms: u64) -> Result<()> {
        let behind = self.shards.iter().filter(|(id, shard)| {
            shard.is_behind && shard.offset != END || **id == batch.split && shard.offset == END
        });
        batch.backlog = behind
            .map(|(id, shard)| {
                (id.clone(), if shard.read_until_ms == 0 { began_ms } else { shard.read_until_ms })
            })
            .collect();
        feed::send(out, batch).await
    }
}

#[async_trait]
impl MessageFeed for KinesisFeed {
    async fn run(&mut self, out: &FeedSender) -> Result<Infallible> {
        let client = &self.spec.address.client()?;
        // Before the reader's start, so that an unread shard keeps it from being caught up.
        let began_ms = clock::unix_millis() - 1000;
        self.shards
            .values_mut()
            .for_each(|shard| (shard.iterator, shard.due) = (None, Some(clock::now())));
        let mut reads: FuturesUnordered<BoxFuture<'_, Result<(String, ShardRecords)>>> =
            FuturesUnordered::new();
        let mut list_at = clock::now();
        let mut unreported = Some(
            self.shards.iter().map(|(id, shard)| (id.clone(), shard.offset.clone())).collect(),
        );
        loop {
            let lists = clock::now() >= list_at;
            if lists && reads.is_empty() {
                let listed = FeedBatch {
                    before: unreported.take().unwrap_or_default(),
                    ..self.list(client).await?
                };
                self.send(out, listed, began_ms).await?;
                list_at = clock::now()
                    + if self.next_shard().is_some() {
                        LIST_INTERVAL
                    } else {
                        self.spec.poll_interval
                    };
                continue;
            }
            let next = self
                .next_shard()
                .filter(|(due, _)| reads.len() < CONCURRENT_READS && *due < list_at);
            tokio::select! {
                Some(read) = reads.next() => {
                    let (id, records) = read?;
                    if records.iterator.is_none() {
                        list_at = clock::now();
                    }
                    let batch = self.take(&id, records);
                    self.send(out, batch, began_ms).await?;
                }
                () = clock::sleep_until(next.as_ref().map_or(list_at, |(due, _)| *due)), if !lists => {
                    let Some((shard, id)) = next.and_then(|(_, id)| Some((self.shards.get_mut(&id)?, id))) else { continue };
                    let (offset, iterator) = (shard.offset.clone(), shard.iterator.clone());
                    shard.due = None;
                    reads.push(Box::pin(async move { client.read(&id, &offset, iterator).await.map(|records| (id, records)) }));
                }
            }
        }
    }
}

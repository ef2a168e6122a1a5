//! The Kinesis source. Each shard is a split, and is read only after its parents have ended, which
//! keeps every key in order.
//!
//! An iterator passes expired records in silence. A reader that is behind therefore takes a new one
//! for each read, at its last record: if that is still there, none is lost.

use super::records::{END, START, ShardDescription, ShardRecords, sequence_of};
use super::{KinesisAddress, KinesisClient};
use crate::messages::feed::{self, FeedBatch, FeedSender, FeedStartup, MessageFeed, stored_number};
use crate::messages::rows::MessageColumns;
use crate::options::OptionReader;
use crate::{ReaderStart, SourceReader, is_note};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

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
/// A reader that has waited this long for its turn may have fallen behind.
const STALE_ITERATOR: Duration = Duration::from_secs(2);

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
    match client.shards().await?.0.pop_last() {
        Some((id, _)) => client.check_may_read(&id).await,
        None => Ok(()),
    }
}

fn time_note(shard: &str) -> String {
    format!("-time {shard}")
}

fn retention_note(shard: &str) -> String {
    format!("-retention {shard}")
}

fn unread_note(shard: &str) -> String {
    format!("-unread {shard}")
}

pub(crate) fn open(source: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let spec = KinesisSourceSpec::parse(source)?;
    let mut shards = BTreeMap::new();
    for (id, offset) in
        start.offsets.iter().filter(|(split, offset)| !is_note(split) && *offset != GONE)
    {
        let shard =
            ShardState::new(offset, stored_number(&start.offsets, &time_note(id))?.unwrap_or(0));
        let has_unread = stored_number(&start.offsets, &unread_note(id))? == Some(1);
        let retention_ms = stored_number(&start.offsets, &retention_note(id))?.unwrap_or(u64::MAX);
        shards.insert(id.clone(), ShardState { has_unread, retention_ms, ..shard });
    }
    let created_ms = stored_number(&start.offsets, CREATED_NOTE)?;
    feed::open(
        source,
        &spec.columns.clone(),
        &start,
        Box::new(KinesisFeed { spec, shards, created_ms, retention_ms: u64::MAX, skew_ms: 0 }),
    )
}

struct ShardState {
    offset: String,
    /// All that arrived before this time is read. In Unix milliseconds; 0 if unknown.
    read_until_ms: u64,
    /// The stream's retention at the last read. It may have been raised since.
    retention_ms: u64,
    description: ShardDescription,
    iterator: Option<String>,
    /// The last read has not shown that nothing follows the offset.
    has_unread: bool,
    /// The iterator starts at the last record that was read, and has given no record yet.
    is_checking: bool,
    /// The last read has made progress, and has left a backlog.
    rereads: bool,
    is_behind: bool,
    /// `None` while it is being read.
    due: Option<clock::Instant>,
}

impl ShardState {
    fn new(offset: &str, read_until_ms: u64) -> Self {
        ShardState {
            offset: offset.to_owned(),
            read_until_ms,
            description: ShardDescription::default(),
            retention_ms: u64::MAX,
            has_unread: false,
            is_checking: false,
            iterator: None,
            rereads: false,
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
    /// How far the server's clock is ahead of ours.
    skew_ms: i64,
}

/// An iterator of the type LATEST could expire before its first record, so the end of each shard is
/// looked up.
async fn latest_offsets(
    client: &KinesisClient,
    shards: Vec<String>,
    now_ms: u64,
) -> Result<BTreeMap<String, String>> {
    // The clocks of the service's machines differ a little.
    let find = |id: String| async move {
        client.latest(&id, now_ms - 1000).await.map(|offset| (id, offset))
    };
    futures::stream::iter(shards).map(find).buffer_unordered(CONCURRENT_READS).try_collect().await
}

impl ShardState {
    /// Describes the records that have expired unread, if this read shows any. Times are the
    /// server's.
    fn check_gap(
        &mut self,
        id: &str,
        records: &ShardRecords,
        next_ms: u64,
        horizon_ms: u64,
    ) -> Option<String> {
        let is_at_end = records.behind_ms == 0 || records.iterator.is_none();
        let is_decided = self.is_checking && (records.sequences.is_some() || is_at_end);
        self.is_checking &= !is_decided;
        let last = sequence_of(&self.offset);
        if last.is_some() && last == records.sequences.as_ref().map(|[first, _]| first.as_str()) {
            return None;
        }
        if let Some(last) = last.filter(|_| is_decided && self.has_unread) {
            return Some(format!(
                "records of {id} after {last} may have expired unread: that one is no longer kept"
            ));
        }
        // Nothing followed at the last read, so only its time tells whether records came and went.
        let has_jumped =
            self.iterator.is_none() || next_ms > self.read_until_ms + 2 * QUIET_NOTE_MS;
        ((1..horizon_ms).contains(&self.read_until_ms) && has_jumped).then(|| {
            let [from, to] = [self.read_until_ms, horizon_ms].map(|millis| {
                chrono::DateTime::from_timestamp_millis(millis as i64).unwrap_or_default()
            });
            format!("records of {id} that arrived between {from} and {to} are no longer kept")
        })
    }

    /// `None` if the next read must start at the last record again.
    fn next_iterator(&self) -> Option<String> {
        let has_waited = self.due.is_some_and(|due| due.elapsed() > STALE_ITERATOR);
        self.iterator
            .clone()
            .filter(|_| self.is_checking || !(self.rereads || self.has_unread && has_waited))
    }
}

impl KinesisFeed {
    /// Takes up new shards, and records those that have expired.
    async fn list(&mut self, client: &KinesisClient) -> Result<FeedBatch> {
        let summary = client.summary().await?;
        let (listed, listed_ms) = client.shards().await?;
        self.skew_ms = listed_ms as i64 - clock::unix_millis() as i64;
        let mut latest = BTreeMap::new();
        if self.spec.start == FeedStartup::Latest && self.created_ms.is_none() {
            latest = latest_offsets(client, listed.keys().cloned().collect(), listed_ms).await?;
        }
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
        let (offset, time) = match self.spec.start {
            FeedStartup::Latest if before.is_none() => (START.to_owned(), listed_ms),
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
        for (id, mut description) in listed {
            let offset = latest.get(&id).unwrap_or(&offset);
            description.hashes.take_if(|_| super::ignores_keys(&summary));
            let new = || {
                batch
                    .after
                    .extend([(time_note(&id), time.to_string()), (id.clone(), offset.clone())]);
                ShardState::new(offset, time)
            };
            self.shards.entry(id.clone()).or_insert_with(new).description = description;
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

    fn take(&mut self, id: &str, records: ShardRecords, is_new_iterator: bool) -> FeedBatch {
        let mut batch = FeedBatch::of(id);
        let Some(shard) = self.shards.get_mut(id) else { return batch };
        let now = clock::unix_millis().saturating_add_signed(self.skew_ms);
        let first = records.messages.front().and_then(|first| first.millis);
        let next = first.map_or(now.saturating_sub(records.behind_ms), |millis| millis as u64);
        shard.is_checking |= is_new_iterator;
        let horizon = now.saturating_sub(self.retention_ms.min(shard.retention_ms));
        let gap = shard.check_gap(id, &records, next, horizon);
        if !shard.is_checking && shard.retention_ms != self.retention_ms {
            shard.retention_ms = self.retention_ms;
            batch.before.insert(retention_note(id), self.retention_ms.to_string());
        }
        gap.into_iter().for_each(|gap| batch.note_gap(gap));
        let ShardRecords { messages, resent, iterator, behind_ms, .. } = records;
        for sequence in &resent {
            let message = format!(
                "aggregated record {sequence} of {id} is left out: it has keys of another shard, so its producer sends it again"
            );
            batch.note_warning(message);
        }
        let has_unread =
            behind_ms > 0 || !messages.is_empty() || shard.is_checking && shard.has_unread;
        if std::mem::replace(&mut shard.has_unread, has_unread) != has_unread {
            // A checkpoint may come inside the batch.
            let notes = if has_unread { &mut batch.before } else { &mut batch.after };
            notes.insert(unread_note(id), u8::from(has_unread).to_string());
        }
        shard.rereads = behind_ms > 0 && !messages.is_empty();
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
        let ready = self.shards.iter().filter(|(_, shard)| {
            shard.offset != END && shard.description.parents.iter().all(has_ended)
        });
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
        let mut reads: FuturesUnordered<BoxFuture<'_, Result<(String, (ShardRecords, bool))>>> =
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
                    let (id, (records, is_new_iterator)) = read?;
                    if records.iterator.is_none() {
                        list_at = clock::now();
                    }
                    let batch = self.take(&id, records, is_new_iterator);
                    self.send(out, batch, began_ms).await?;
                }
                () = clock::sleep_until(next.as_ref().map_or(list_at, |(due, _)| *due)), if !lists => {
                    let Some((shard, id)) = next.and_then(|(_, id)| Some((self.shards.get_mut(&id)?, id))) else { continue };
                    let (offset, iterator, described) = (shard.offset.clone(), shard.next_iterator(), shard.description.clone());
                    shard.due = None;
                    reads.push(Box::pin(async move { client.read((&id, &described), &offset, iterator).await.map(|records| (id, records)) }));
                }
            }
        }
    }
}

//! MongoDB replica sets as sources of changes.
//!
//! Reading order: `address` with `srv`, `client` with `scram`, `position`, `change_stream`,
//! `documents` with `values`, this file (snapshots and the catalog).

mod address;
mod change_stream;
mod client;
pub(super) mod documents;
mod position;
mod scram;
mod srv;
mod values;

pub(super) use address::MongoAddress;

use super::TableName;
use super::cdc::contract::{
    CdcAdmin, CdcDatabase, CdcPacket, GAP, LogStart, OpenLog, ReplicationLag, ReplicationLog,
    SnapshotRows, UpstreamCatalog, UpstreamTable, diverged, not_ready,
};
use super::cdc::options::{CdcProduct, CdcSourceOptions};
use super::cdc::spool::PACKET_BYTES;
use async_trait::async_trait;
use bson::raw::{RawDocument, RawDocumentBuf, cstr};
use bson::rawdoc;
use change_stream::ChangeStream;
use client::{MongoClient, batch, malformed};
use documents::ID;
use eddyline_formats::changes::record;
use eddyline_formats::to_hex;
use eddyline_types::{Error, Result, SqlState};
use position::{ClusterTime, OplogPosition};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

/// A connection to the replica set that is captured.
pub(crate) struct MongoSource {
    options: Arc<CdcSourceOptions>,
    client: MongoClient,
    snapshot: ClusterTime,
}

fn has_post_images(collection: &RawDocument) -> bool {
    collection
        .get_document("options")
        .and_then(|of| of.get_document("changeStreamPreAndPostImages")?.get_bool("enabled"))
        .unwrap_or(false)
}

fn lacks_post_images(table: &TableName) -> Error {
    let name = serde_json::Value::from(table.name.as_str());
    not_ready(
        format!("collection {table} does not record post-images"),
        format!(
            "Run db.runCommand({{collMod: {name}, changeStreamPreAndPostImages: {{enabled: \
             true}}}}) at the source."
        ),
    )
}

/// A document with only its `_id`.
fn key_of(document: &RawDocument) -> Result<RawDocumentBuf> {
    Ok(document.get(ID).map_err(malformed)?.map(|id| (cstr!("_id"), id)).into_iter().collect())
}

impl MongoSource {
    /// The last write, and the last that a majority has. Only that one is in change streams and
    /// snapshots.
    async fn last_writes(&mut self) -> Result<[ClusterTime; 2]> {
        let hello = self.client.check_role().await?;
        let time = |name: &str| {
            hello
                .get_document("lastWrite")
                .and_then(|last| last.get_document(name)?.get_timestamp("ts"))
                .ok()
                .map(ClusterTime::from)
        };
        // A secondary hears of the primary's time even while it replicates nothing.
        let gossip =
            hello.get_document("$clusterTime").and_then(|of| of.get_timestamp("clusterTime"));
        let gossip = gossip.ok().filter(|_| !hello.get_bool("isWritablePrimary").unwrap_or(false));
        let last = time("opTime").max(gossip.map(ClusterTime::from));
        let both = last.zip(time("majorityOpTime").filter(|time| time.0 > 0));
        both.map(Into::into)
            .ok_or_else(|| self.options.login.unreachable("the replica set has no majority yet"))
    }

    /// The time and term of the oplog's first entry from a time on. `None` also without the
    /// privilege.
    async fn oplog_entry(&mut self, from: ClusterTime) -> Result<Option<(ClusterTime, i64)>> {
        let find = rawdoc! { "find": "oplog.rs", "filter": { "ts": { "$gte": from.timestamp() } }, "projection": { "ts": 1, "t": 1 }, "limit": 1 };
        let reply = match self.client.command("local", find).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => return Ok(None),
            reply => reply?,
        };
        Ok(batch(&reply)?.next().transpose()?.and_then(|entry| {
            Some((entry.get_timestamp("ts").ok()?.into(), entry.get_i64("t").unwrap_or(0)))
        }))
    }

    /// Whether the oplog has an election or a long silence in the place of a time. An idle primary
    /// writes every 10 seconds.
    async fn skips(&mut self, time: ClusterTime) -> Result<bool> {
        let Some((_, term)) = self.oplog_entry(time).await?.filter(|(next, _)| *next > time) else {
            return Ok(false);
        };
        let earlier = self.oplog_entry(ClusterTime(time.0.saturating_sub(30 << 32))).await?;
        let is_kept =
            self.oplog_entry(ClusterTime(1)).await?.is_some_and(|(oldest, _)| oldest < time);
        Ok(is_kept && earlier.is_some_and(|(at, own)| at > time || own != term))
    }

    /// A restored server soon passes our time, but lacks our last event. If that has left the
    /// oplog, nothing can be told.
    async fn check_history(&mut self, position: &OplogPosition) -> Result<()> {
        if self.last_writes().await?[1] < position.time {
            return Err(self
                .options
                .login
                .unreachable("the server has not reached the source's position"));
        }
        // Rows that only a snapshot has read have no event.
        if self.skips(position.time).await? {
            return Err(diverged());
        }
        let Some(time) = position.last_event else { return Ok(()) };
        let start = rawdoc! { "startAtOperationTime": time.timestamp() };
        let reply = match self
            .client
            .watch(&self.options.schema, start, &[rawdoc! { "$project": { "clusterTime": 1 } }], 1)
            .await
        {
            Err(error) if error.sqlstate() == GAP => return Ok(()),
            reply => reply?,
        };
        self.client.close_cursor(&reply).await?;
        let first = batch(&reply)?
            .next()
            .transpose()?
            .and_then(|event| event.get_timestamp("clusterTime").ok());
        if first == Some(time.timestamp()) { Ok(()) } else { Err(diverged()) }
    }

    async fn collections(
        &mut self,
        database: &str,
        filter: RawDocumentBuf,
    ) -> Result<Vec<RawDocumentBuf>> {
        let mut all = Vec::new();
        let mut next = Some(
            self.client
                .command(database, rawdoc! { "listCollections": 1, "filter": filter })
                .await?,
        );
        while let Some(reply) = next {
            batch(&reply)?.try_for_each(|collection| {
                collection.map(|collection| all.push(collection.to_owned()))
            })?;
            next = self.client.more(&reply, None).await?;
        }
        Ok(all)
    }

    /// The inner error says why it cannot be captured.
    async fn collection(&mut self, table: &TableName) -> Result<Result<RawDocumentBuf>> {
        let own = &self.options.schema;
        if table.schema.is_empty()
            || !own.is_empty() && table.schema != *own
            || ["admin", "config", "local"].contains(&table.schema.as_str())
        {
            let hint = "Write 'database.collection', with double quotes around a name that has a \
                        dot. A source without a database reads all of the user's.";
            return Ok(Err(Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("collection {table} is not in the source's database"),
            )
            .with_hint(hint)));
        }
        Ok(
            match self
                .collections(&table.schema, rawdoc! { "name": table.name.as_str() })
                .await?
                .pop()
            {
                None => Err(Error::user(
                    SqlState::UNDEFINED_TABLE,
                    format!("collection {table} does not exist at the source"),
                )),
                Some(found)
                    if found.get_str("type").is_ok_and(|kind| kind == "collection")
                        && !table.name.starts_with("system.") =>
                {
                    Ok(found)
                }
                Some(_) => Err(Error::unsupported(format!(
                    "{table} is a view, a time series or a system collection, which has no change \
                     events"
                ))),
            },
        )
    }
}

#[async_trait]
impl CdcDatabase for MongoSource {
    type Position = OplogPosition;
    type SnapshotPosition = ClusterTime;

    /// The server filters the stream by collection.
    const NEEDS_DEFINITIONS: bool = true;

    async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Self> {
        let CdcProduct::MongoDb(address) = &options.product else {
            return Err(Error::internal("the source is not of MongoDB"));
        };
        Ok(MongoSource {
            client: MongoClient::connect(address, &options.login).await?,
            options: options.clone(),
            snapshot: ClusterTime::default(),
        })
    }

    async fn open_log(
        &mut self,
        start: LogStart<OplogPosition>,
        tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> Result<OpenLog<OplogPosition>> {
        let position = match start {
            LogStart::At(position) => self.check_history(&position).await.map(|()| position)?,
            LogStart::Anywhere | LogStart::NewSlot | LogStart::WithSnapshot => {
                OplogPosition { time: self.begin().await?, last_event: None }
            }
        };
        let names = tables.into_iter().map(|table| table.name).collect();
        let stream = ChangeStream::open(
            Self::connect(&self.options).await?.client,
            &self.options.schema,
            names,
            position.time,
        )
        .await?;
        Ok(OpenLog {
            log: ReplicationLog::start(spool_dir, |sender, _| stream.run(sender)),
            position,
            uncertain_until: 0,
        })
    }

    async fn begin(&mut self) -> Result<ClusterTime> {
        self.snapshot = self.last_writes().await?[1];
        Ok(self.snapshot)
    }

    /// A key is its BSON in hexadecimal. Chunks start at a bound of the index, because `$gt` would
    /// skip the keys of other types.
    async fn read(
        &mut self,
        table: &UpstreamTable,
        rows: SnapshotRows<'_>,
        out: mpsc::Sender<CdcPacket>,
    ) -> Result<Vec<String>> {
        let mut find = rawdoc! { "find": table.name.name.as_str(), "readConcern": { "level": "snapshot", "atClusterTime": self.snapshot.timestamp() } };
        let mut bound = None;
        // A scan from a bound ends before MaxKey, so the last chunk looks that up.
        let greatest = RawDocumentBuf::from_iter([(cstr!("_id"), bson::raw::RawBsonRef::MaxKey)]);
        let mut lookup = find.clone();
        lookup.append(cstr!("filter"), &greatest);
        let mut room = 0;
        if let SnapshotRows::After(after, limit) = rows {
            bound = after
                .first()
                .and_then(|key| eddyline_formats::hexadecimal(key))
                .map(RawDocumentBuf::from_bytes)
                .transpose()
                .map_err(malformed)?;
            if bound.as_ref() == Some(&greatest) {
                return Ok(Vec::new());
            }
            room = if bound.is_some() { limit } else { 0 };
            find.append(cstr!("hint"), rawdoc! { "_id": 1 });
            find.append(cstr!("limit"), (limit + bound.iter().len()) as i64);
            bound.iter().for_each(|key| find.append(cstr!("min"), key));
        }
        let header = documents::named_header(&table.columns);
        let mut last_key = Vec::new();
        let mut next = Some(self.client.command(&table.name.schema, find).await?);
        while let Some(reply) = next {
            let mut found = batch(&reply)?.collect::<Result<Vec<_>>>()?.into_iter().peekable();
            // The bound is inclusive.
            found.next_if(|first| {
                bound.take().is_some_and(|bound| key_of(first).is_ok_and(|key| key == bound))
            });
            room = room.saturating_sub(found.len());
            while let Some(mut last) = found.peek().copied() {
                let mut packet = CdcPacket { bytes: header.clone(), rows: 0 };
                while let Some(document) = found.next_if(|_| packet.bytes.len() < PACKET_BYTES) {
                    documents::push_row(&mut packet.bytes, record::PUT, document, &table.columns);
                    packet.rows += 1;
                    last = document;
                }
                last_key = vec![to_hex(key_of(last)?.as_bytes())];
                out.send(packet)
                    .await
                    .map_err(|_| Error::cancelled("the snapshot was cancelled"))?;
            }
            next = self.client.more(&reply, None).await?;
            if next.is_none() && std::mem::take(&mut room) > 0 {
                next = Some(self.client.command(&table.name.schema, lookup.clone()).await?);
            }
        }
        Ok(last_key)
    }

    async fn end(&mut self) -> Result<()> {
        Ok(())
    }

    async fn backlog(&mut self, _position: Option<&OplogPosition>) -> Result<ReplicationLag> {
        Ok(ReplicationLag {
            end: self.last_writes().await?[0].0,
            bytes: None,
            retained_bytes: None,
        })
    }
}

#[async_trait]
impl UpstreamCatalog for MongoSource {
    async fn describe(
        &mut self,
        table: &TableName,
        is_attached: bool,
        _inherits: bool,
    ) -> Result<Result<UpstreamTable>> {
        let found = match self.collection(table).await? {
            Ok(found) => found,
            Err(reason) => return Ok(Err(reason)),
        };
        if is_attached && !has_post_images(&found) {
            return Ok(Err(lacks_post_images(table)));
        }
        let counted =
            self.client.command(&table.schema, rawdoc! { "count": table.name.as_str() }).await?;
        Ok(Ok(UpstreamTable {
            name: table.clone(),
            is_schemaless: true,
            columns: documents::default_columns(),
            last_number: 2,
            key: vec![ID.to_owned()],
            identity: to_hex(
                found
                    .get_document("info")
                    .and_then(|info| info.get_binary("uuid"))
                    .map_err(malformed)?
                    .bytes,
            ),
            estimated_rows: counted
                .get_i32("n")
                .map(i64::from)
                .or_else(|_| counted.get_i64("n"))
                .ok()
                .map(|count| count.max(0) as u64),
            ..UpstreamTable::default()
        }))
    }

    async fn tables(&mut self, schema: &str) -> Result<Vec<String>> {
        let all = self.collections(schema, rawdoc! { "type": "collection" }).await?;
        let names = all
            .iter()
            .filter_map(|collection| collection.get_str("name").ok())
            .filter(|name| !name.starts_with("system."));
        Ok(std::collections::BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect())
    }
}

#[async_trait]
impl CdcAdmin for MongoSource {
    async fn set_up(&mut self) -> Result<()> {
        let reply = self.client.watch(&self.options.schema, RawDocumentBuf::new(), &[], 0).await?;
        self.client.close_cursor(&reply).await
    }

    async fn attach(
        &mut self,
        UpstreamTable { name: table, .. }: &UpstreamTable,
    ) -> Result<Vec<String>> {
        if has_post_images(&self.collection(table).await??) {
            return Ok(Vec::new());
        }
        let enable = rawdoc! { "collMod": table.name.as_str(), "changeStreamPreAndPostImages": { "enabled": true } };
        match self.client.command(&table.schema, enable).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => {
                Err(lacks_post_images(table))
            }
            enabled => enabled.map(|_| {
                vec![format!("changeStreamPreAndPostImages is now enabled on collection {table}")]
            }),
        }
    }
}

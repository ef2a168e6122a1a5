//! Reads a change stream as transactions. Their events have no end mark: a later time ends one, and
//! so does an empty batch.

use super::client::{MongoClient, batch, malformed};
use super::documents::{document_layout, push_document};
use super::position::{ClusterTime, OplogStep};
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::{LogSender, TransactionEffects};
use crate::connectors::database::cdc::spool::{PacketLayout, PacketSpool};
use bson::raw::{RawArrayBuf, RawBsonRef, RawDocument, RawDocumentBuf, cstr};
use bson::rawdoc;
use eddyline_env::clock;
use eddyline_formats::changes::record;
use eddyline_types::{Error, Result, SqlState};
use std::convert::Infallible;
use std::sync::Arc;

/// Progress past other collections' changes shows only after this wait, and a snapshot's chunk
/// waits for that.
const WAIT_MS: i32 = 100;
const ROLE_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
/// The server's limit on a reply is 16 KiB above that on a document. This leaves 4 KiB for an
/// event's small members.
const MAX_EVENT_BYTES: i32 = (16 << 20) + (12 << 10);
/// A reply has an event's key as it is, and in two resume tokens with up to four digits per byte.
const KEY_COPIES: i32 = 9;

/// The stage that leaves out what would make an event too large for a reply. Such an event would
/// end the stream each time it is read.
fn size_limit() -> RawDocumentBuf {
    let bytes = rawdoc! { "$add": [{ "$bsonSize": "$fullDocument" }, { "$multiply": [KEY_COPIES, { "$bsonSize": "$documentKey" }] }] };
    let document =
        rawdoc! { "$cond": [{ "$gt": [bytes, MAX_EVENT_BYTES] }, "$$REMOVE", "$fullDocument"] };
    rawdoc! { "$set": { "updateDescription": "$$REMOVE", "fullDocument": document } }
}

impl MongoClient {
    /// Opens a stream on a database, or on all if its name is empty. `start` has the options of the
    /// first stage.
    pub async fn watch(
        &mut self,
        database: &str,
        mut start: RawDocumentBuf,
        stages: &[RawDocumentBuf],
        first_batch: i32,
    ) -> Result<RawDocumentBuf> {
        start.append(cstr!("allChangesForCluster"), database.is_empty());
        let pipeline = RawArrayBuf::from_iter(
            [rawdoc! { "$changeStream": start }].into_iter().chain(stages.iter().cloned()),
        );
        let command = rawdoc! { "aggregate": 1, "pipeline": pipeline, "cursor": { "batchSize": first_batch } };
        self.command(if database.is_empty() { "admin" } else { database }, command).await
    }
}

/// The members of an event that are used.
#[derive(Default)]
struct ChangeEventFields<'a> {
    operation: &'a str,
    time: ClusterTime,
    wall_ms: i64,
    /// The collection, and after a rename its new name.
    names: [Option<&'a RawDocument>; 2],
    key: Option<&'a RawDocument>,
    document: Option<&'a RawDocument>,
}

impl<'a> ChangeEventFields<'a> {
    fn parse(event: &'a RawDocument) -> Result<Self> {
        let mut fields = Self::default();
        for member in event {
            let (name, value) = member.map_err(malformed)?;
            match (name.as_str(), value) {
                ("operationType", RawBsonRef::String(operation)) => fields.operation = operation,
                ("clusterTime", RawBsonRef::Timestamp(time)) => fields.time = time.into(),
                ("wallTime", RawBsonRef::DateTime(time)) => {
                    fields.wall_ms = time.timestamp_millis()
                }
                ("ns", _) => fields.names[0] = value.as_document(),
                ("to", _) => fields.names[1] = value.as_document(),
                ("documentKey", _) => fields.key = value.as_document(),
                ("fullDocument", _) => fields.document = value.as_document(),
                _ => {}
            }
        }
        Ok(fields)
    }
}

pub(super) struct ChangeStream {
    client: MongoClient,
    database: String,
    /// Each captured collection as an event names it.
    layouts: Vec<(RawDocumentBuf, Arc<PacketLayout>)>,
    /// The stream repeats the events of this time.
    start: ClusterTime,
    reply: RawDocumentBuf,
}

impl ChangeStream {
    pub async fn open(
        client: MongoClient,
        database: &str,
        tables: Vec<TableName>,
        start: ClusterTime,
    ) -> Result<Self> {
        let layouts = tables.into_iter().map(|table| {
            (
                rawdoc! { "db": table.schema.as_str(), "coll": table.name.as_str() },
                document_layout(table),
            )
        });
        let mut stream = ChangeStream {
            client,
            database: database.to_owned(),
            layouts: layouts.collect(),
            start,
            reply: RawDocumentBuf::new(),
        };
        stream.watch(rawdoc! { "startAtOperationTime": start.timestamp() }).await.map(|()| stream)
    }

    /// `updateLookup` would give a later document than the event's.
    async fn watch(&mut self, mut start: RawDocumentBuf) -> Result<()> {
        start.append(cstr!("fullDocument"), "whenAvailable");
        let names = RawArrayBuf::from_iter(self.layouts.iter().map(|(name, _)| name));
        let filter = rawdoc! { "$match": { "$or": [{ "ns": { "$in": names } }, { "operationType": { "$in": ["rename", "invalidate"] } }] } };
        self.reply = self.client.watch(&self.database, start, &[filter, size_limit()], 1).await?;
        Ok(())
    }

    fn take(
        &self,
        event: &ChangeEventFields<'_>,
        rows: &mut PacketSpool,
        effects: &mut TransactionEffects,
    ) -> Result<()> {
        let is_named = |own: &RawDocumentBuf| {
            event.names.iter().flatten().any(|name| name.as_bytes() == own.as_bytes())
        };
        for (_, layout) in self.layouts.iter().filter(|(own, _)| is_named(own)) {
            match (event.operation, event.document, event.key) {
                ("insert", Some(document), _) => {
                    rows.push(layout, |out| push_document(out, record::PUT, document))?
                }
                ("update" | "replace", Some(document), _) => {
                    rows.push(layout, |out| push_document(out, record::UPDATE, document))?
                }
                ("delete", _, Some(key)) => {
                    rows.push(layout, |out| push_document(out, record::DELETE, key))?
                }
                ("insert" | "update" | "replace", None, _) => effects.invalidate(
                    &layout.table,
                    "a change whose post-image is missing, expired or too large",
                ),
                _ => effects.invalidate(&layout.table, "the collection was dropped or renamed"),
            }
        }
        Ok(())
    }

    pub async fn run(mut self, sender: LogSender<OplogStep>) -> Result<Infallible> {
        let mut open: Option<(OplogStep, PacketSpool, TransactionEffects)> = None;
        let (mut reported, mut checked_at) = (self.start, clock::now());
        loop {
            // A stream survives a step-down, and then has only what its member replicates.
            if checked_at.elapsed() > ROLE_CHECK_INTERVAL {
                self.client.check_role().await?;
                checked_at = clock::now();
            }
            let mut is_empty = true;
            for event in batch(&self.reply)? {
                let event = ChangeEventFields::parse(event?)?;
                is_empty = false;
                if let Some((step, rows, effects)) =
                    open.take_if(|(step, ..)| step.time != event.time)
                {
                    sender.send(step, rows, effects).await?;
                }
                if event.time > self.start {
                    let step = OplogStep { time: event.time, commit_ms: Some(event.wall_ms) };
                    let (_, rows, effects) = open.get_or_insert_with(|| {
                        (step, sender.spool(), TransactionEffects::default())
                    });
                    self.take(&event, rows, effects)?;
                }
            }
            let token = self
                .reply
                .get_document("cursor")
                .and_then(|cursor| cursor.get_document("postBatchResumeToken"))
                .map_err(malformed)?;
            let scanned = token.get_str("_data").ok().and_then(ClusterTime::of_token);
            let scanned = scanned.ok_or_else(|| {
                Error::user(SqlState("08P01"), "the server's resume tokens have an unknown format")
            })?;
            if let Some((step, rows, effects)) =
                open.take_if(|(step, ..)| is_empty || step.time < scanned)
            {
                sender.send(step, rows, effects).await?;
            }
            // Progress without events keeps a quiet source inside the oplog.
            if is_empty && std::mem::replace(&mut reported, scanned) < scanned {
                sender
                    .send(
                        OplogStep { time: scanned, commit_ms: None },
                        sender.spool(),
                        TransactionEffects::default(),
                    )
                    .await?;
            }
            match self.client.more(&self.reply, Some(if is_empty { WAIT_MS } else { 1 })).await? {
                Some(reply) => self.reply = reply,
                // Dropping the database ends the stream.
                None => self.watch(rawdoc! { "startAfter": token.to_owned() }).await?,
            }
        }
    }
}

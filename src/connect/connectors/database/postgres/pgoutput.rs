//! Decodes `pgoutput` messages (protocol versions 1 and 2) into transactions.
//!
//! The messages of a transaction that is streamed before its commit are kept as they are, and
//! decoded at the commit.

use super::client::{malformed, take, take_text};
use super::position::{CommitRecord, Lsn, WalCommit};
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::{LogSender, TransactionEffects};
use crate::connectors::database::cdc::events::ImageKind;
use crate::connectors::database::cdc::spool::{LoggedColumn, PacketLayout, PacketSpool};
use eddyline_formats::changes::{CdcValue, next_value, push_unchanged, push_value, record};
use eddyline_types::Result;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Microseconds from 1970 to 2000, where PostgreSQL's time starts.
pub(super) const POSTGRES_EPOCH: u64 = 946_684_800_000_000;

/// The messages of an open transaction, and its subtransactions that were rolled back.
struct StreamedTransaction {
    messages: PacketSpool,
    aborted: HashSet<u32>,
}

/// Reads the messages of one connection.
pub(super) struct PgOutputDecoder<'a> {
    sender: &'a LogSender<WalCommit>,
    /// By OID, as the last Relation message has described them.
    relations: HashMap<u32, Arc<PacketLayout>>,
    /// The table of the previous message, if that was a Relation message.
    described: Option<u32>,
    /// The committed transaction that is being sent.
    pub xid: Option<u32>,
    streamed: HashMap<u32, StreamedTransaction>,
    /// The transaction between Stream Start and Stream Stop.
    streaming: Option<u32>,
    raw_layout: Arc<PacketLayout>,
    rows: PacketSpool,
    effects: TransactionEffects,
}

fn take_u32(body: &mut &[u8]) -> Result<u32> {
    take(body).map(u32::from_be_bytes)
}

/// By the OIDs of `bool`, and of the numeric and JSON types.
fn image_kind(type_oid: u32) -> ImageKind {
    match type_oid {
        16 => ImageKind::Boolean,
        20 | 21 | 23 | 26 | 700 | 701 | 1700 | 114 | 3802 => ImageKind::Verbatim,
        _ => ImageKind::String,
    }
}

fn tuple<'a>(body: &mut &'a [u8]) -> Result<Vec<CdcValue<'a>>> {
    let count = u16::from_be_bytes(take(body)?);
    let mut values = Vec::with_capacity(count.into());
    for _ in 0..count {
        values.push(match take(body)? {
            [b'n'] => CdcValue::Null,
            [b'u'] => CdcValue::Unchanged,
            [b't'] => {
                let length = u32::from_be_bytes(take(body)?) as usize;
                CdcValue::Text(
                    body.split_off(..length)
                        .ok_or_else(|| malformed("a value that ends too early"))?,
                )
            }
            _ => return Err(malformed("a value of an unknown kind")),
        });
    }
    Ok(values)
}

fn write(out: &mut Vec<u8>, kind: u8, values: &[CdcValue<'_>]) {
    out.push(kind);
    for value in values {
        match value {
            CdcValue::Unchanged => push_unchanged(out),
            known => push_value(out, known.text()),
        }
    }
}

impl<'a> PgOutputDecoder<'a> {
    pub fn new(sender: &'a LogSender<WalCommit>) -> Self {
        PgOutputDecoder {
            sender,
            relations: HashMap::new(),
            described: None,
            xid: None,
            streamed: HashMap::new(),
            streaming: None,
            raw_layout: Arc::default(),
            rows: sender.spool(),
            effects: TransactionEffects::default(),
        }
    }

    /// Takes what was decoded since the last call.
    pub fn finish(&mut self) -> (PacketSpool, TransactionEffects) {
        (std::mem::replace(&mut self.rows, self.sender.spool()), std::mem::take(&mut self.effects))
    }

    /// Adds a message to its transaction. Returns the commit for a Commit or Stream Commit message.
    pub async fn decode(&mut self, message: &[u8]) -> Result<Option<WalCommit>> {
        let body = &mut { message };
        match (take(body)?, self.streaming) {
            ([b'B'], _) => {
                take::<16>(body)?;
                self.xid = Some(take_u32(body)?);
            }
            ([b'C'], _) => return self.commit(body).map(Some),
            ([b'S'], _) => self.streaming = Some(take_u32(body)?),
            ([b'E'], _) => self.streaming = None,
            ([b'A'], _) => match [take_u32(body)?, take_u32(body)?] {
                [xid, aborted] if xid == aborted => drop(self.streamed.remove(&xid)),
                [xid, aborted] => self
                    .streamed
                    .get_mut(&xid)
                    .into_iter()
                    .for_each(|open| open.aborted.extend([aborted])),
            },
            ([b'c'], _) => {
                let xid = *self.xid.insert(take_u32(body)?);
                self.replay(xid).await?;
                return self.commit(body).map(Some);
            }
            // Origin and Type.
            ([b'O' | b'Y'], _) => {}
            (_, Some(xid)) => {
                let open = self.streamed.entry(xid).or_insert_with(|| StreamedTransaction {
                    messages: self.sender.spool(),
                    aborted: HashSet::new(),
                });
                open.messages.push(&self.raw_layout, |out| {
                    push_value(out, Some(message));
                    Ok(())
                })?;
            }
            ([kind], None) => self.apply(kind, body)?,
        }
        Ok(None)
    }

    fn commit(&mut self, body: &mut &[u8]) -> Result<WalCommit> {
        take::<1>(body)?;
        let [start, end, time] = [take(body)?, take(body)?, take(body)?].map(u64::from_be_bytes);
        let record =
            CommitRecord { start: Lsn(start), micros: time.wrapping_add(POSTGRES_EPOCH) as i64 };
        Ok(WalCommit {
            xid: self.xid.take(),
            end: Lsn(end),
            record: (self.rows.bytes(|_| true) > 0).then_some(record),
        })
    }

    async fn replay(&mut self, xid: u32) -> Result<()> {
        let Some(StreamedTransaction { messages, aborted }) = self.streamed.remove(&xid) else {
            return Ok(());
        };
        for packet in messages.into_packets() {
            let bytes = packet?.packet.bytes;
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let body = &mut next_value(&mut rest)?.text().unwrap_or_default();
                let [kind] = take(body)?;
                // A table is described once, also if that subtransaction is rolled back later.
                if !aborted.contains(&take_u32(body)?)
                    || kind == b'R' && !self.relations.contains_key(&take_u32(&mut &**body)?)
                {
                    self.apply(kind, body)?;
                }
            }
            // Status updates are sent by the same task.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn apply(&mut self, kind: u8, body: &mut &[u8]) -> Result<()> {
        let undescribed = || malformed("a change of a table that it has not described");
        let described = self.described.take();
        match kind {
            b'R' => self.describe(body),
            b'I' | b'U' | b'D' => {
                let oid = take_u32(body)?;
                let layout = self.relations.get(&oid).ok_or_else(undescribed)?;
                // A partition's first change follows descriptions of its root and of itself.
                if let Some(partition) = described.filter(|other| *other != oid) {
                    layout.partition.get_or_init(|| {
                        (
                            partition,
                            self.relations[&partition]
                                .columns
                                .iter()
                                .any(|column| column.is_identity),
                        )
                    });
                }
                Self::change(layout, kind, body, &mut self.rows, &mut self.effects)
            }
            b'T' => {
                let count = take_u32(body)?;
                take::<1>(body)?;
                (0..count).try_for_each(|_| {
                    self.rows
                        .truncate(self.relations.get(&take_u32(body)?).ok_or_else(undescribed)?)
                })
            }
            _ => Err(malformed(&format!("a replication message of the unknown type {kind}"))),
        }
    }

    fn describe(&mut self, body: &mut &[u8]) -> Result<()> {
        let oid = *self.described.insert(take_u32(body)?);
        let table = TableName { schema: take_text(body)?, name: take_text(body)? };
        let is_full = take(body)? == *b"f";
        let mut columns = Vec::new();
        for _ in 0..u16::from_be_bytes(take(body)?) {
            let is_identity = take(body)? == [1] && !is_full;
            let name = take_text(body)?;
            let type_oid = take_u32(body)?;
            columns.push(LoggedColumn {
                name,
                type_id: format!("{type_oid} {}", take_u32(body)? as i32),
                is_identity,
                json: image_kind(type_oid),
            });
        }
        self.relations.insert(oid, PacketLayout::new(table, Some(oid), columns));
        Ok(())
    }

    fn change(
        relation: &Arc<PacketLayout>,
        kind: u8,
        body: &mut &[u8],
        rows: &mut PacketSpool,
        effects: &mut TransactionEffects,
    ) -> Result<()> {
        let (mut old, mut new) = (None, None);
        while !body.is_empty() {
            let side = if take(body)? == *b"N" { &mut new } else { &mut old };
            if side.insert(tuple(body)?).len() != relation.columns.len() {
                return Err(malformed("a row whose columns do not match its table"));
            }
        }
        if let Some((old, new)) = old.as_ref().zip(new.as_mut()) {
            // The old row has the key, and with REPLICA IDENTITY FULL everything.
            for (old, new) in old
                .iter()
                .zip(new.iter_mut())
                .filter(|(old, new)| **new == CdcValue::Unchanged && old.text().is_some())
            {
                *new = *old;
            }
            if new.contains(&CdcValue::Unchanged) {
                let key = old
                    .iter()
                    .zip(new.iter())
                    .zip(&relation.columns)
                    .filter(|((old, _), _)| old.text().is_some());
                let text = |((_, new), column): ((_, &CdcValue<'_>), &LoggedColumn)| {
                    Some((column.name.clone(), String::from_utf8_lossy(new.text()?).into_owned()))
                };
                rows.note_moved(relation, || key.filter_map(text).collect())?;
            }
        }
        if kind == b'I' && new.as_ref().is_some_and(|new| new.contains(&CdcValue::Unchanged)) {
            effects.invalidate(
                &relation.table,
                "a row entered the row filter without its large values (REPLICA IDENTITY FULL \
                 avoids this)",
            );
        }
        rows.push(relation, |out| {
            old.iter().for_each(|old| {
                write(out, if kind == b'D' { record::DELETE } else { record::BEFORE }, old)
            });
            new.iter().for_each(|new| {
                write(out, if kind == b'U' { record::UPDATE } else { record::PUT }, new)
            });
            Ok(())
        })
    }
}

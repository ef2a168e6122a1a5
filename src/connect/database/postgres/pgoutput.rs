//! Decodes `pgoutput` messages (protocol version 1) into transactions.

use super::client::{malformed, take, take_text};
use super::position::{Lsn, WalCommit};
use crate::database::TableName;
use crate::database::cdc::spool::{PacketLayout, PacketSpool};
use eddyline_formats::changes::{CdcValue, header, push_unchanged, push_value, record};
use eddyline_types::Result;
use std::collections::HashMap;
use std::sync::Arc;

/// A table as the last Relation message has described it.
struct PgOutputRelation {
    layout: Arc<PacketLayout>,
    columns: Vec<String>,
}

/// Reads the messages of one connection.
#[derive(Default)]
pub(super) struct PgOutputDecoder {
    relations: HashMap<u32, PgOutputRelation>,
    /// The transaction that is being sent.
    pub xid: Option<u32>,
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
                CdcValue::Text(body.split_off(..length).ok_or_else(|| malformed("a value that ends too early"))?)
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

impl PgOutputDecoder {
    /// Adds a message to its transaction's rows. Returns the commit for a Commit message.
    pub fn decode(&mut self, mut body: &[u8], rows: &mut PacketSpool) -> Result<Option<WalCommit>> {
        let body = &mut body;
        match take(body)? {
            [b'B'] => {
                take::<16>(body)?;
                self.xid = Some(u32::from_be_bytes(take(body)?));
            }
            [b'C'] => {
                take::<9>(body)?;
                return Ok(Some(WalCommit { xid: self.xid.take(), end: Lsn(u64::from_be_bytes(take(body)?)) }));
            }
            [b'R'] => self.describe(body)?,
            [kind @ (b'I' | b'U' | b'D')] => Self::change(self.relation(body)?, kind, body, rows)?,
            [b'T'] => {
                let count = u32::from_be_bytes(take(body)?);
                take::<1>(body)?;
                (0..count).try_for_each(|_| rows.truncate(&self.relation(body)?.layout))?;
            }
            // Origin and Type.
            [b'O' | b'Y'] => {}
            [kind] => return Err(malformed(&format!("a replication message of the unknown type {kind}"))),
        }
        Ok(None)
    }

    fn relation(&self, body: &mut &[u8]) -> Result<&PgOutputRelation> {
        self.relations.get(&u32::from_be_bytes(take(body)?)).ok_or_else(|| malformed("a change of a table that it has not described"))
    }

    fn describe(&mut self, body: &mut &[u8]) -> Result<()> {
        let oid = u32::from_be_bytes(take(body)?);
        let table = TableName { schema: take_text(body)?, name: take_text(body)? };
        take::<1>(body)?;
        let mut columns = Vec::new();
        for _ in 0..u16::from_be_bytes(take(body)?) {
            take::<1>(body)?;
            columns.push(take_text(body)?);
            take::<8>(body)?;
        }
        self.relations.insert(oid, PgOutputRelation { layout: Arc::new(PacketLayout { table, header: header(&columns) }), columns });
        Ok(())
    }

    fn change(relation: &PgOutputRelation, kind: u8, body: &mut &[u8], rows: &mut PacketSpool) -> Result<()> {
        let (mut old, mut new) = (None, None);
        while !body.is_empty() {
            let side = if take(body)? == [b'N'] { &mut new } else { &mut old };
            if side.insert(tuple(body)?).len() != relation.columns.len() {
                return Err(malformed("a row whose columns do not match its table"));
            }
        }
        if let Some((old, new)) = old.as_ref().zip(new.as_mut()) {
            // The old row has the key, and with REPLICA IDENTITY FULL everything.
            for (old, new) in old.iter().zip(new.iter_mut()).filter(|(old, new)| **new == CdcValue::Unchanged && old.text().is_some()) {
                *new = *old;
            }
            if new.contains(&CdcValue::Unchanged) {
                let key = old.iter().zip(new.iter()).zip(&relation.columns).filter(|((old, _), _)| old.text().is_some());
                let text = |((_, new), name): ((_, &CdcValue<'_>), &String)| {
                    Some((name.clone(), String::from_utf8_lossy(new.text()?).into_owned()))
                };
                rows.note_moved(&relation.layout, || key.filter_map(text).collect())?;
            }
        }
        rows.push(&relation.layout, |out| {
            old.iter().for_each(|old| write(out, if kind == b'D' { record::DELETE } else { record::BEFORE }, old));
            new.iter().for_each(|new| write(out, record::PUT, new));
            Ok(())
        })
    }
}

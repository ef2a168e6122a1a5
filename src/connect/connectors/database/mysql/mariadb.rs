//! The events that only MariaDB's binary log has. `mysql_common` does not know their types.

use super::position::Gtid;
use super::values::undecodable;
use eddyline_types::Result;
use mysql_async::binlog::events::{Event, QueryEvent, RowsEventData};
use mysql_common::io::ParseBuf;
use std::io::Read;

/// Flags of a GTID event: no commit event follows; it is the second phase of an XA transaction.
const STANDALONE: u8 = 1;
const COMPLETED_XA: u8 = 128;
/// The largest `max_allowed_packet`.
const MAX_EVENT_BYTES: u64 = 1 << 30;

pub(super) enum MariaDbEvent<'a> {
    /// It also stands for BEGIN, unless one statement is the whole transaction.
    Gtid { gtid: Gtid, begins: bool },
    /// Its text is compressed.
    Query(QueryEvent<'a>),
    /// Its rows are compressed.
    Rows(RowsEventData<'a>),
    /// An annotation, a checkpoint, a GTID list, or the start of encryption.
    Information,
}

/// `None`: the type is not known.
pub(super) fn read(event: &Event) -> std::io::Result<Option<MariaDbEvent<'_>>> {
    Ok(Some(match event.header().event_type_raw() {
        160 | 161 | 163 | 164 => MariaDbEvent::Information,
        162 => {
            let mut body =
                ParseBuf(event.data().get(..13).ok_or(std::io::ErrorKind::UnexpectedEof)?);
            let gtid = Gtid {
                number: body.eat_u64_le(),
                origin: body.eat_u32_le().to_string(),
                server: Some(event.header().server_id()),
            };
            MariaDbEvent::Gtid { gtid, begins: body.eat_u8() & (STANDALONE | COMPLETED_XA) == 0 }
        }
        165 => MariaDbEvent::Query(event.read_event()?),
        166 => MariaDbEvent::Rows(RowsEventData::WriteRowsEventV1(event.read_event()?)),
        167 => MariaDbEvent::Rows(RowsEventData::UpdateRowsEventV1(event.read_event()?)),
        168 => MariaDbEvent::Rows(RowsEventData::DeleteRowsEventV1(event.read_event()?)),
        _ => return Ok(None),
    }))
}

/// The low bits of the first byte count the bytes of the length. A zlib stream follows those.
pub(super) fn decompress(bytes: &[u8]) -> Result<Vec<u8>> {
    let stream =
        bytes.first().and_then(|first| bytes.get(1 + usize::from(first & 7)..)).unwrap_or_default();
    let mut plain = Vec::new();
    flate2::read::ZlibDecoder::new(stream)
        .take(MAX_EVENT_BYTES)
        .read_to_end(&mut plain)
        .map_err(undecodable)?;
    Ok(plain)
}

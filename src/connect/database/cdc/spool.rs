//! The rows of one transaction or chunk, held until it is complete: in memory, and beyond a few megabytes in a temporary file.
//!
//! Where a table's packets end depends only on that table's rows, so a transaction that is sent again has the same packets.

use super::contract::{CdcPacket, UpstreamKey};
use crate::database::TableName;
use eddyline_env::spawn;
use eddyline_formats::changes::record;
use eddyline_types::{Error, Result, SqlState};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// A packet ends with the row that makes it this large.
pub(crate) const PACKET_BYTES: usize = 256 << 10;
const MEMORY_BYTES: usize = 4 << 20;
/// Changed keys that are remembered per table.
pub(super) const MAX_MOVED_KEYS: usize = 1000;

/// A table, and the header of packets with its columns.
pub(crate) struct PacketLayout {
    pub table: TableName,
    pub header: Vec<u8>,
}

/// The spooled rows of one table.
struct TableRows {
    layout: Arc<PacketLayout>,
    /// The packet that is being filled.
    open: CdcPacket,
    sealed_bytes: usize,
    /// New keys of rows whose other values the log omits. A length above [`MAX_MOVED_KEYS`] means overflow.
    moved: Vec<UpstreamKey>,
}

enum PacketStorage {
    Memory(Vec<u8>),
    File { offset: u64, length: usize },
}

struct SealedPacket {
    table: usize,
    rows: usize,
    truncates: bool,
    stored: PacketStorage,
}

/// A packet with its table.
pub(super) struct TablePacket {
    pub layout: Arc<PacketLayout>,
    pub packet: CdcPacket,
    /// The packet holds only a TRUNCATE.
    pub truncates: bool,
}

/// A buffer of packets that spills to disk.
pub(crate) struct PacketSpool {
    dir: Arc<PathBuf>,
    tables: Vec<TableRows>,
    sealed: Vec<SealedPacket>,
    memory_bytes: usize,
    /// The spill file and its length.
    file: Option<(File, u64)>,
}

fn io_error(error: std::io::Error) -> Error {
    Error::user(SqlState::IO_ERROR, format!("could not spill a large transaction to a temporary file: {error}"))
}

impl PacketSpool {
    pub fn new(dir: Arc<PathBuf>) -> Self {
        PacketSpool { dir, tables: Vec::new(), sealed: Vec::new(), memory_bytes: 0, file: None }
    }

    fn position(&mut self, layout: &Arc<PacketLayout>) -> Result<usize> {
        let Some(at) = self.tables.iter().position(|rows| Arc::ptr_eq(&rows.layout, layout) || rows.layout.table == layout.table) else {
            self.tables.push(TableRows {
                layout: layout.clone(),
                open: CdcPacket { bytes: Vec::new(), rows: 0 },
                sealed_bytes: 0,
                moved: Vec::new(),
            });
            return Ok(self.tables.len() - 1);
        };
        if !Arc::ptr_eq(&self.tables[at].layout, layout) {
            if self.tables[at].layout.header != layout.header {
                self.seal(at, false)?;
            }
            self.tables[at].layout = layout.clone();
        }
        Ok(at)
    }

    /// Adds the records of one change.
    pub fn push(&mut self, layout: &Arc<PacketLayout>, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
        let at = self.position(layout)?;
        let open = &mut self.tables[at].open;
        if open.rows == 0 {
            open.bytes.reserve(layout.header.len() + 256);
            open.bytes.extend_from_slice(&layout.header);
        }
        write(&mut open.bytes)?;
        open.rows += 1;
        if open.bytes.len() >= PACKET_BYTES { self.seal(at, false) } else { Ok(()) }
    }

    /// Adds a whole packet.
    pub fn push_packet(&mut self, layout: &Arc<PacketLayout>, packet: CdcPacket) -> Result<()> {
        let at = self.position(layout)?;
        self.seal(at, false)?;
        self.tables[at].open = packet;
        self.seal(at, false)
    }

    /// Adds a TRUNCATE.
    pub fn truncate(&mut self, layout: &Arc<PacketLayout>) -> Result<()> {
        let at = self.position(layout)?;
        self.seal(at, false)?;
        self.tables[at].open = CdcPacket { bytes: [&layout.header[..], &[record::TRUNCATE]].concat(), rows: 1 };
        self.seal(at, true)
    }

    /// Notes the new key of a row whose other values the log leaves out.
    pub fn note_moved(&mut self, layout: &Arc<PacketLayout>, key: impl FnOnce() -> UpstreamKey) -> Result<()> {
        let at = self.position(layout)?;
        let moved = &mut self.tables[at].moved;
        moved.extend((moved.len() <= MAX_MOVED_KEYS).then(key));
        Ok(())
    }

    fn seal(&mut self, table: usize, truncates: bool) -> Result<()> {
        let CdcPacket { bytes, rows } = std::mem::replace(&mut self.tables[table].open, CdcPacket { bytes: Vec::new(), rows: 0 });
        if rows == 0 {
            return Ok(());
        }
        self.tables[table].sealed_bytes += bytes.len();
        let stored = if self.memory_bytes + bytes.len() <= MEMORY_BYTES {
            self.memory_bytes += bytes.len();
            PacketStorage::Memory(bytes)
        } else {
            spawn::waiting(|| self.write(&bytes)).map_err(io_error)?
        };
        self.sealed.push(SealedPacket { table, rows, truncates, stored });
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<PacketStorage> {
        let (file, end) = match &mut self.file {
            Some(open) => open,
            none => none.insert((tempfile::tempfile_in(&*self.dir)?, 0)),
        };
        file.write_all_at(bytes, *end)?;
        let offset = std::mem::replace(end, *end + bytes.len() as u64);
        Ok(PacketStorage::File { offset, length: bytes.len() })
    }

    /// The total size of the tables that `counts` selects.
    pub fn bytes(&self, counts: impl Fn(&TableName) -> bool) -> usize {
        self.tables.iter().filter(|rows| counts(&rows.layout.table)).map(|rows| rows.sealed_bytes + rows.open.bytes.len()).sum()
    }

    /// The tables that have rows, with their moved keys.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&TableName, &[UpstreamKey])> {
        self.tables.iter().map(|rows| (&rows.layout.table, rows.moved.as_slice()))
    }

    /// All packets; those of one table are in order.
    pub(super) fn into_packets(self) -> impl Iterator<Item = Result<TablePacket>> + Send {
        let PacketSpool { tables, sealed, file, .. } = self;
        let layouts: Vec<Arc<PacketLayout>> =
            if sealed.is_empty() { Vec::new() } else { tables.iter().map(|rows| rows.layout.clone()).collect() };
        let sealed = sealed.into_iter().map(move |SealedPacket { table, rows, truncates, stored }| {
            let bytes = match (stored, &file) {
                (PacketStorage::Memory(bytes), _) => bytes,
                (PacketStorage::File { offset, length }, Some((file, _))) => {
                    let mut bytes = vec![0; length];
                    spawn::waiting(|| file.read_exact_at(&mut bytes, offset)).map_err(io_error)?;
                    bytes
                }
                (PacketStorage::File { .. }, None) => return Err(Error::internal("a spool has no file")),
            };
            Ok(TablePacket { layout: layouts[table].clone(), packet: CdcPacket { bytes, rows }, truncates })
        });
        let open = tables.into_iter().filter(|rows| rows.open.rows > 0);
        sealed.chain(open.map(|rows| Ok(TablePacket { layout: rows.layout, packet: rows.open, truncates: false })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_transaction_comes_back_from_its_file_in_order() {
        let layout = |name: &str| Arc::new(PacketLayout { table: TableName { schema: "s".into(), name: name.into() }, header: vec![] });
        let (layouts, mut spool) = ([layout("a"), layout("b")], PacketSpool::new(Arc::new(std::env::temp_dir())));
        for n in 0..2_000_000_u32 {
            let write = |out: &mut Vec<u8>| {
                out.extend(n.to_be_bytes());
                Ok(())
            };
            spool.push(&layouts[n as usize % 2], write).unwrap();
        }
        assert!(spool.file.is_some() && spool.memory_bytes <= MEMORY_BYTES);
        let packets = spool.into_packets().map(Result::unwrap).filter(|packet| packet.layout.table.name == "b");
        let bytes: Vec<u8> = packets.flat_map(|packet| packet.packet.bytes).collect();
        assert!(bytes.into_iter().eq((1..2_000_000_u32).step_by(2).flat_map(u32::to_be_bytes)));
    }
}

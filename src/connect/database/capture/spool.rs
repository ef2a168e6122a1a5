//! The rows of one transaction or chunk, held until it is complete: in memory, and beyond a few megabytes in a temporary file.
//!
//! Where a table's packets end depends only on that table's rows, so a transaction that is sent again has the same packets.

use super::contract::{KeyValues, Packet};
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
pub(crate) struct Layout {
    pub table: TableName,
    pub header: Vec<u8>,
}

/// The spooled rows of one table.
struct TableRows {
    layout: Arc<Layout>,
    /// The packet that is being filled.
    open: Packet,
    sealed_bytes: usize,
    /// New keys of rows whose other values the log omits. A length above [`MAX_MOVED_KEYS`] means overflow.
    moved: Vec<KeyValues>,
}

enum Stored {
    Memory(Vec<u8>),
    File { offset: u64, length: usize },
}

struct Sealed {
    table: usize,
    rows: usize,
    truncates: bool,
    stored: Stored,
}

/// A packet with its table.
pub(super) struct TablePacket {
    pub layout: Arc<Layout>,
    pub packet: Packet,
    /// The packet holds only a TRUNCATE.
    pub truncates: bool,
}

/// A buffer of packets that spills to disk.
pub(crate) struct Spool {
    dir: Arc<PathBuf>,
    tables: Vec<TableRows>,
    sealed: Vec<Sealed>,
    memory_bytes: usize,
    /// The spill file and its length.
    file: Option<(File, u64)>,
}

fn io_error(error: std::io::Error) -> Error {
    Error::user(SqlState::IO_ERROR, format!("could not spill a large transaction to a temporary file: {error}"))
}

impl Spool {
    pub fn new(dir: Arc<PathBuf>) -> Self {
        Spool { dir, tables: Vec::new(), sealed: Vec::new(), memory_bytes: 0, file: None }
    }

    fn position(&mut self, layout: &Arc<Layout>) -> Result<usize> {
        let Some(at) = self.tables.iter().position(|rows| Arc::ptr_eq(&rows.layout, layout) || rows.layout.table == layout.table) else {
            self.tables.push(TableRows {
                layout: layout.clone(),
                open: Packet { bytes: Vec::new(), rows: 0 },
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
    pub fn push(&mut self, layout: &Arc<Layout>, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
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
    pub fn push_packet(&mut self, layout: &Arc<Layout>, packet: Packet) -> Result<()> {
        let at = self.position(layout)?;
        self.seal(at, false)?;
        self.tables[at].open = packet;
        self.seal(at, false)
    }

    /// Adds a TRUNCATE.
    pub fn truncate(&mut self, layout: &Arc<Layout>) -> Result<()> {
        let at = self.position(layout)?;
        self.seal(at, false)?;
        self.tables[at].open = Packet { bytes: [&layout.header[..], &[record::TRUNCATE]].concat(), rows: 1 };
        self.seal(at, true)
    }

    /// Notes the new key of a row whose other values the log leaves out.
    pub fn note_moved(&mut self, layout: &Arc<Layout>, key: impl FnOnce() -> KeyValues) -> Result<()> {
        let at = self.position(layout)?;
        let moved = &mut self.tables[at].moved;
        moved.extend((moved.len() <= MAX_MOVED_KEYS).then(key));
        Ok(())
    }

    fn seal(&mut self, table: usize, truncates: bool) -> Result<()> {
        let Packet { bytes, rows } = std::mem::replace(&mut self.tables[table].open, Packet { bytes: Vec::new(), rows: 0 });
        if rows == 0 {
            return Ok(());
        }
        self.tables[table].sealed_bytes += bytes.len();
        let stored = if self.memory_bytes + bytes.len() <= MEMORY_BYTES {
            self.memory_bytes += bytes.len();
            Stored::Memory(bytes)
        } else {
            spawn::waiting(|| self.write(&bytes)).map_err(io_error)?
        };
        self.sealed.push(Sealed { table, rows, truncates, stored });
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<Stored> {
        let (file, end) = match &mut self.file {
            Some(open) => open,
            none => none.insert((tempfile::tempfile_in(&*self.dir)?, 0)),
        };
        file.write_all_at(bytes, *end)?;
        let offset = std::mem::replace(end, *end + bytes.len() as u64);
        Ok(Stored::File { offset, length: bytes.len() })
    }

    /// The total size of the tables that `counts` selects.
    pub fn bytes(&self, counts: impl Fn(&TableName) -> bool) -> usize {
        self.tables.iter().filter(|rows| counts(&rows.layout.table)).map(|rows| rows.sealed_bytes + rows.open.bytes.len()).sum()
    }

    /// The tables that have rows, with their moved keys.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&TableName, &[KeyValues])> {
        self.tables.iter().map(|rows| (&rows.layout.table, rows.moved.as_slice()))
    }

    /// All packets; those of one table are in order.
    pub(super) fn into_packets(self) -> impl Iterator<Item = Result<TablePacket>> + Send {
        let Spool { tables, sealed, file, .. } = self;
        let layouts: Vec<Arc<Layout>> =
            if sealed.is_empty() { Vec::new() } else { tables.iter().map(|rows| rows.layout.clone()).collect() };
        let sealed = sealed.into_iter().map(move |Sealed { table, rows, truncates, stored }| {
            let bytes = match (stored, &file) {
                (Stored::Memory(bytes), _) => bytes,
                (Stored::File { offset, length }, Some((file, _))) => {
                    let mut bytes = vec![0; length];
                    spawn::waiting(|| file.read_exact_at(&mut bytes, offset)).map_err(io_error)?;
                    bytes
                }
                (Stored::File { .. }, None) => return Err(Error::internal("a spool has no file")),
            };
            Ok(TablePacket { layout: layouts[table].clone(), packet: Packet { bytes, rows }, truncates })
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
        let layout = |name: &str| Arc::new(Layout { table: TableName { schema: "s".into(), name: name.into() }, header: vec![] });
        let (layouts, mut spool) = ([layout("a"), layout("b")], Spool::new(Arc::new(std::env::temp_dir())));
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

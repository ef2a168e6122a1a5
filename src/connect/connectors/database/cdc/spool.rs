//! The rows of one transaction or chunk, held until it is complete: in memory, and beyond a few
//! megabytes in a temporary file.
//!
//! Where a table's packets end depends only on that table's rows, so a transaction that is sent
//! again has the same packets. The file is encrypted with a key that exists only in memory, because
//! the log also has columns that are not captured.

use super::contract::{CdcPacket, UpstreamKey};
use super::events::ImageKind;
use crate::connectors::database::TableName;
use eddyline_env::spawn;
use eddyline_formats::changes::{header, record};
use eddyline_types::{Error, Result, SqlState};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// A packet ends with the row that makes it this large.
pub(crate) const PACKET_BYTES: usize = 256 << 10;
const MEMORY_BYTES: usize = 4 << 20;
/// Changed keys that are remembered per table.
pub(super) const MAX_MOVED_KEYS: usize = 1000;

/// A table, and the columns that the log has for it.
#[derive(Default)]
pub(crate) struct PacketLayout {
    pub table: TableName,
    /// Their names, as the header of a packet.
    pub header: Vec<u8>,
    pub columns: Vec<LoggedColumn>,
    /// PostgreSQL's OID of the table.
    pub oid: Option<u32>,
    /// The partition whose first change made the log describe the table, and whether it logs only
    /// its key.
    pub partition: OnceLock<(u32, bool)>,
    /// Set when the reader has compared it with the upstream catalog.
    pub checked: OnceLock<()>,
}

/// A column as the log describes it.
pub(crate) struct LoggedColumn {
    pub name: String,
    /// See [`super::contract::SourceColumn::type_id`].
    pub type_id: String,
    /// Old rows have only these columns, if any are marked.
    pub is_identity: bool,
    pub json: ImageKind,
}

impl PacketLayout {
    pub fn new(table: TableName, oid: Option<u32>, columns: Vec<LoggedColumn>) -> Arc<Self> {
        Arc::new(PacketLayout {
            table,
            oid,
            header: header(columns.iter().map(|column| &column.name)),
            columns,
            ..PacketLayout::default()
        })
    }
}

/// The spooled rows of one table.
struct TableRows {
    layout: Arc<PacketLayout>,
    /// The packet that is being filled.
    open: CdcPacket,
    sealed_bytes: usize,
    /// New keys of rows whose other values the log omits. A length above [`MAX_MOVED_KEYS`] means
    /// overflow.
    moved: Vec<UpstreamKey>,
}

enum PacketStorage {
    Memory(Vec<u8>),
    File { offset: u64, length: usize },
}

struct SealedPacket {
    layout: Arc<PacketLayout>,
    rows: usize,
    truncates: bool,
    stored: PacketStorage,
}

/// A packet with its table.
pub(crate) struct TablePacket {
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
    /// Layouts that a later one of their table has followed.
    earlier_layouts: Vec<Arc<PacketLayout>>,
    memory_bytes: usize,
    file: Option<Box<SpillFile>>,
}

struct SpillFile {
    file: File,
    length: u64,
    key: LessSafeKey,
}

impl SpillFile {
    fn new(dir: &Path) -> std::io::Result<Self> {
        let key = ring::rand::generate::<[u8; 32]>(&SystemRandom::new())
            .and_then(|key| UnboundKey::new(&AES_256_GCM, &key.expose()));
        Ok(SpillFile {
            file: tempfile::tempfile_in(dir)?,
            length: 0,
            key: LessSafeKey::new(key.map_err(|_| ErrorKind::Other)?),
        })
    }

    fn nonce(offset: u64) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&offset.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn write(&mut self, mut bytes: Vec<u8>) -> std::io::Result<PacketStorage> {
        let offset = self.length;
        self.key
            .seal_in_place_append_tag(Self::nonce(offset), Aad::empty(), &mut bytes)
            .map_err(|_| ErrorKind::InvalidInput)?;
        self.length += bytes.len() as u64;
        self.file
            .write_all_at(&bytes, offset)
            .map(|()| PacketStorage::File { offset, length: bytes.len() })
    }

    fn read(&self, offset: u64, length: usize) -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        let plain = self
            .key
            .open_in_place(Self::nonce(offset), Aad::empty(), &mut bytes)
            .map_err(|_| ErrorKind::InvalidData)?
            .len();
        bytes.truncate(plain);
        Ok(bytes)
    }
}

fn io_error(error: std::io::Error) -> Error {
    Error::user(
        SqlState::IO_ERROR,
        format!("could not spill a large transaction to a temporary file: {error}"),
    )
}

impl PacketSpool {
    pub fn new(dir: Arc<PathBuf>) -> Self {
        PacketSpool {
            dir,
            tables: Vec::new(),
            sealed: Vec::new(),
            earlier_layouts: Vec::new(),
            memory_bytes: 0,
            file: None,
        }
    }

    fn position(&mut self, layout: &Arc<PacketLayout>) -> Result<usize> {
        let Some(at) = self.tables.iter().position(|rows| {
            Arc::ptr_eq(&rows.layout, layout) || rows.layout.table == layout.table
        }) else {
            self.tables.push(TableRows {
                layout: layout.clone(),
                open: CdcPacket { bytes: Vec::new(), rows: 0 },
                sealed_bytes: 0,
                moved: Vec::new(),
            });
            return Ok(self.tables.len() - 1);
        };
        if !Arc::ptr_eq(&self.tables[at].layout, layout) {
            if self.tables[at].layout.header != layout.header
                || !self.tables[at]
                    .layout
                    .columns
                    .iter()
                    .map(|of| of.json)
                    .eq(layout.columns.iter().map(|of| of.json))
            {
                self.seal(at, false)?;
            }
            self.earlier_layouts
                .push(std::mem::replace(&mut self.tables[at].layout, layout.clone()));
        }
        Ok(at)
    }

    /// Adds the records of one change.
    pub fn push(
        &mut self,
        layout: &Arc<PacketLayout>,
        write: impl FnOnce(&mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let at = self.position(layout)?;
        let open = &mut self.tables[at].open;
        let length = open.bytes.len();
        if open.rows == 0 {
            open.bytes.reserve(layout.header.len() + 256);
            open.bytes.extend_from_slice(&layout.header);
        }
        write(&mut open.bytes).inspect_err(|_| open.bytes.truncate(length))?;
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

    /// The layouts of its packets, each with whether that is a TRUNCATE.
    pub fn layouts(&self) -> impl Iterator<Item = (&Arc<PacketLayout>, bool)> {
        let open = self.tables.iter().filter(|rows| rows.open.rows > 0);
        let sealed = self.sealed.iter().map(|packet| (&packet.layout, packet.truncates));
        sealed.chain(open.map(|rows| (&rows.layout, false)))
    }

    /// Adds a TRUNCATE.
    pub fn truncate(&mut self, layout: &Arc<PacketLayout>) -> Result<()> {
        let at = self.position(layout)?;
        self.seal(at, false)?;
        self.tables[at].open =
            CdcPacket { bytes: [&layout.header[..], &[record::TRUNCATE]].concat(), rows: 1 };
        self.seal(at, true)
    }

    /// Notes the new key of a row whose other values the log leaves out.
    pub fn note_moved(
        &mut self,
        layout: &Arc<PacketLayout>,
        key: impl FnOnce() -> UpstreamKey,
    ) -> Result<()> {
        let at = self.position(layout)?;
        let moved = &mut self.tables[at].moved;
        moved.extend((moved.len() <= MAX_MOVED_KEYS).then(key));
        Ok(())
    }

    fn seal(&mut self, table: usize, truncates: bool) -> Result<()> {
        let CdcPacket { bytes, rows } = std::mem::replace(
            &mut self.tables[table].open,
            CdcPacket { bytes: Vec::new(), rows: 0 },
        );
        if rows == 0 {
            return Ok(());
        }
        self.tables[table].sealed_bytes += bytes.len();
        let stored = if self.memory_bytes + bytes.len() <= MEMORY_BYTES {
            self.memory_bytes += bytes.len();
            PacketStorage::Memory(bytes)
        } else {
            spawn::waiting(|| self.write(bytes)).map_err(io_error)?
        };
        self.sealed.push(SealedPacket {
            layout: self.tables[table].layout.clone(),
            rows,
            truncates,
            stored,
        });
        Ok(())
    }

    fn write(&mut self, bytes: Vec<u8>) -> std::io::Result<PacketStorage> {
        match &mut self.file {
            Some(open) => open.write(bytes),
            none => none.insert(Box::new(SpillFile::new(&self.dir)?)).write(bytes),
        }
    }

    /// The layouts that the reader has not checked yet.
    pub(super) fn new_layouts(&self) -> impl Iterator<Item = &Arc<PacketLayout>> {
        self.earlier_layouts
            .iter()
            .chain(self.tables.iter().map(|rows| &rows.layout))
            .filter(|layout| layout.checked.get().is_none())
    }

    /// The total size of the tables that `counts` selects.
    pub fn bytes(&self, counts: impl Fn(&TableName) -> bool) -> usize {
        self.tables
            .iter()
            .filter(|rows| counts(&rows.layout.table))
            .map(|rows| rows.sealed_bytes + rows.open.bytes.len())
            .sum()
    }

    /// The tables that have rows, with their moved keys.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&TableName, &[UpstreamKey])> {
        self.tables.iter().map(|rows| (&rows.layout.table, rows.moved.as_slice()))
    }

    /// All packets; those of one table are in order.
    pub fn into_packets(self) -> impl Iterator<Item = Result<TablePacket>> + Send {
        let PacketSpool { tables, sealed, file, .. } = self;
        let sealed =
            sealed.into_iter().map(move |SealedPacket { layout, rows, truncates, stored }| {
                let bytes = match (stored, &file) {
                    (PacketStorage::Memory(bytes), _) => bytes,
                    (PacketStorage::File { offset, length }, Some(file)) => {
                        spawn::waiting(|| file.read(offset, length)).map_err(io_error)?
                    }
                    (PacketStorage::File { .. }, None) => {
                        return Err(Error::internal("a spool has no file"));
                    }
                };
                Ok(TablePacket { layout, packet: CdcPacket { bytes, rows }, truncates })
            });
        let open = tables.into_iter().filter(|rows| rows.open.rows > 0);
        sealed.chain(open.map(|rows| {
            Ok(TablePacket { layout: rows.layout, packet: rows.open, truncates: false })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_transaction_comes_back_from_its_file_in_order() {
        let layout = |name: &str| {
            Arc::new(PacketLayout {
                table: TableName { schema: "s".into(), name: name.into() },
                ..PacketLayout::default()
            })
        };
        let (layouts, mut spool) =
            ([layout("a"), layout("b")], PacketSpool::new(Arc::new(std::env::temp_dir())));
        for n in 0..2_000_000_u32 {
            let write = |out: &mut Vec<u8>| {
                out.extend(n.to_be_bytes());
                Ok(())
            };
            spool.push(&layouts[n as usize % 2], write).unwrap();
        }
        assert!(spool.file.is_some() && spool.memory_bytes <= MEMORY_BYTES);
        let packets = spool
            .into_packets()
            .map(Result::unwrap)
            .filter(|packet| packet.layout.table.name == "b");
        let bytes: Vec<u8> = packets.flat_map(|packet| packet.packet.bytes).collect();
        assert!(bytes.into_iter().eq((1..2_000_000_u32).step_by(2).flat_map(u32::to_be_bytes)));
    }
}

//! The durable form of the Raft log, the vote and the snapshot: a redb file, and a write-ahead log
//! for the newest entries.
//!
//! Every stored value carries a checksum, and a mismatch is an error. All calls block.

use super::TypeConfig;
use super::wal::{EncodedEntries, WalPass, WriteAheadLog};
use eddyline_protocol::codec;
use eddyline_types::{Error, Result};
use openraft::{Entry, LogId, Vote};
use redb::{Builder, Database, ReadableDatabase, ReadableTable, TableDefinition};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
pub(super) const VOTE: &str = "vote";
pub(super) const SNAPSHOT: &str = "snapshot";
const PURGED: &str = "purged";
const WAL: &str = "wal";
const FORMAT: &str = "format";
const FORMAT_WITHOUT_WAL: &[u8] = b"eddyline-meta-1";
const FORMAT_WITH_WAL: &[u8] = b"eddyline-meta-2";
/// redb's page cache; the log is read from memory.
const CACHE_BYTES: usize = 4 << 20;

pub(super) type LogEntry = Entry<TypeConfig>;
pub(super) type LogWriteResult = std::result::Result<(), redb::Error>;
type LogTable<'t> = redb::Table<'t, u64, &'static [u8]>;
type MetaTable<'t> = redb::Table<'t, &'static str, &'static [u8]>;

#[derive(Default)]
pub(super) struct RaftLogCache {
    pub entries: BTreeMap<u64, LogEntry>,
    pub vote: Option<Vote<u64>>,
    pub purged: Option<LogId<u64>>,
}

pub(super) struct RaftLogFiles {
    db: Database,
    wal_path: PathBuf,
    wal: Option<WriteAheadLog>,
    /// After a failed write, only opening the files again tells what is durable.
    has_failed: bool,
}

impl RaftLogFiles {
    /// Opens or creates the files. Also returns their log, and the bytes of the current snapshot.
    pub fn open(path: &Path) -> Result<(Self, RaftLogCache, Option<Vec<u8>>)> {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)
                .map_err(|e| Error::unavailable(format!("cannot create {}: {e}", dir.display())))?;
        }
        let mut files = RaftLogFiles {
            db: open_database(path)?,
            wal_path: path.with_extension("wal"),
            wal: None,
            has_failed: false,
        };
        let entries = read_or_refuse(path, || files.unmoved_entries())?;
        // A full disk is no damage.
        let moved = read_or_refuse(path, || {
            match files.transact(|log, _| insert_entries(log, &entries)) {
                Err(redb::Error::Io(e)) => Ok(Err(e)),
                other => other.map(Ok).map_err(damage),
            }
        })?;
        moved.map_err(|e| {
            Error::unavailable(format!("cannot write meta file {}: {e}", path.display()))
        })?;
        let (cached, snapshot) = read_or_refuse(path, || load(&files.db))?;
        Ok((files, cached, snapshot))
    }

    /// Checks the format, and reads the entries that a crash left in the write-ahead log.
    fn unmoved_entries(&self) -> Result<EncodedEntries> {
        let entries = match read_meta(&self.db, FORMAT).map_err(damage)?.as_deref() {
            None | Some(FORMAT_WITHOUT_WAL) => Vec::new(),
            Some(FORMAT_WITH_WAL) => {
                let pass: WalPass =
                    codec::decode(&read_checked(&self.db, WAL)?.unwrap_or_default())
                        .map_err(|e| e.context(WAL))?;
                pass.read(&self.wal_path).map_err(|e| damage(e).context(self.wal_path.display()))?
            }
            Some(v) if v.starts_with(b"eddyline-meta-") => {
                return Err(codec::newer("it", String::from_utf8_lossy(v)));
            }
            Some(v) => {
                return Err(damage(format!(
                    "format {:?} is not known to this program",
                    String::from_utf8_lossy(v)
                )));
            }
        };
        Ok(entries)
    }

    /// One fsync. `may_use_wal`: no release without a write-ahead log can follow this one any more.
    pub fn append(&mut self, mut entries: EncodedEntries, may_use_wal: bool) -> LogWriteResult {
        match &mut self.wal {
            _ if self.has_failed => return Err(redb::Error::PreviousIo),
            Some(wal) => wal.try_append(&mut entries).inspect_err(|_| self.has_failed = true)?,
            None if may_use_wal && !entries.is_empty() => {
                self.wal = Some(WriteAheadLog::create(&self.wal_path)?)
            }
            None => {}
        }
        if entries.is_empty() {
            Ok(())
        } else {
            self.transact(|log, _| insert_entries(log, &entries))
        }
    }

    pub fn truncate(&mut self, from: u64) -> LogWriteResult {
        self.transact(|log, _| log.retain_in(from.., |_, _| false))
    }

    /// `id`: the encoded ID of the entry `upto`.
    pub fn purge(&mut self, upto: u64, id: &[u8]) -> LogWriteResult {
        self.transact(|log, meta| {
            log.retain_in(..=upto, |_, _| false)?;
            meta.insert(PURGED, add_checksum(id).as_slice()).map(drop)
        })
    }

    pub fn put(&mut self, key: &str, value: &[u8]) -> LogWriteResult {
        self.transact(|_, meta| meta.insert(key, add_checksum(value).as_slice()).map(drop))
    }

    /// Leaves everything in the redb file.
    pub fn close(mut self) -> LogWriteResult {
        let Some(mut wal) = self.wal.take() else { return Ok(()) };
        self.transact(|log, _| insert_entries(log, &wal.restart()))?;
        Ok(std::fs::remove_file(&self.wal_path)?)
    }

    /// One durable transaction, which first takes over the entries of the write-ahead log.
    fn transact(
        &mut self,
        work: impl FnOnce(&mut LogTable<'_>, &mut MetaTable<'_>) -> redb::Result,
    ) -> LogWriteResult {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(redb::Error::PreviousIo);
        }
        let txn = self.db.begin_write()?;
        {
            let (mut log, mut meta) = (txn.open_table(LOG)?, txn.open_table(META)?);
            meta.insert(
                FORMAT,
                if self.wal.is_some() { FORMAT_WITH_WAL } else { FORMAT_WITHOUT_WAL },
            )?;
            if let Some(wal) = &mut self.wal {
                insert_entries(&mut log, &wal.restart())?;
                meta.insert(
                    WAL,
                    add_checksum(&codec::encode(&wal.pass).map_err(std::io::Error::other)?)
                        .as_slice(),
                )?;
            }
            work(&mut log, &mut meta)?;
        }
        txn.commit()?;
        self.has_failed = false;
        Ok(())
    }
}

fn damage(reason: impl std::fmt::Display) -> Error {
    Error::corruption(reason.to_string())
}

/// Reports an error, or a panic of redb, as an unreadable file.
fn read_or_refuse<T>(path: &Path, read: impl FnOnce() -> Result<T>) -> Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(damage("it cannot be read")))
        .map_err(|e| codec::unreadable(format_args!("meta file {}", path.display()), e))
}

fn insert_entries(log: &mut LogTable<'_>, entries: &EncodedEntries) -> redb::Result {
    entries
        .iter()
        .try_for_each(|(index, bytes)| log.insert(index, add_checksum(bytes).as_slice()).map(drop))
}

fn read_meta(db: &Database, key: &str) -> std::result::Result<Option<Vec<u8>>, redb::Error> {
    match db.begin_read()?.open_table(META) {
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
        meta => Ok(meta?.get(key)?.map(|value| value.value().to_vec())),
    }
}

fn read_checked(db: &Database, key: &str) -> Result<Option<Vec<u8>>> {
    let verify = |value: Vec<u8>| {
        verify_checksum(&value)
            .map(<[u8]>::to_vec)
            .ok_or_else(|| damage(format!("{key} has a wrong checksum")))
    };
    read_meta(db, key).map_err(damage)?.map(verify).transpose()
}

fn open_database(path: &Path) -> Result<Database> {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    // redb trusts the header of the file before it checks the rest: a foreign file may make it
    // panic.
    let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| builder.create(path)));
    match opened {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(redb::DatabaseError::DatabaseAlreadyOpen)) => Err(Error::unavailable(format!(
            "meta file {} is open in another process",
            path.display()
        ))),
        Ok(Err(redb::DatabaseError::Storage(redb::StorageError::Io(e))))
            if e.kind() != std::io::ErrorKind::InvalidData =>
        {
            Err(Error::unavailable(format!("cannot open meta file {}: {e}", path.display())))
        }
        Ok(Err(e)) => {
            Err(Error::corruption(format!("meta file {} is damaged: {e}", path.display())))
        }
        Err(_) => Err(Error::corruption(format!(
            "meta file {} is damaged: it cannot be read",
            path.display()
        ))),
    }
}

/// Loads the whole file.
fn load(db: &Database) -> Result<(RaftLogCache, Option<Vec<u8>>)> {
    let txn = db.begin_read().map_err(damage)?;
    let get = |key: &str| read_checked(db, key);
    let mut cached = RaftLogCache::default();
    if let Some(bytes) = get(VOTE)? {
        cached.vote = Some(codec::decode(&bytes).map_err(|e| e.context("vote"))?);
    }
    if let Some(bytes) = get(PURGED)? {
        cached.purged = Some(codec::decode(&bytes).map_err(|e| e.context("purged"))?);
    }
    let snapshot = get(SNAPSHOT)?;
    let log = txn.open_table(LOG).map_err(damage)?;
    let mut expected = None;
    for item in log.iter().map_err(damage)? {
        let (index, value) = item.map_err(damage)?;
        let index = index.value();
        if expected.is_some_and(|e| e != index) {
            return Err(damage(format!("log entry {} is missing", expected.unwrap_or_default())));
        }
        let bytes = verify_checksum(value.value())
            .ok_or_else(|| damage(format!("log entry {index} has a wrong checksum")))?;
        let entry: LogEntry =
            codec::decode(bytes).map_err(|e| e.context(format_args!("log entry {index}")))?;
        if entry.log_id.index != index {
            return Err(damage(format!(
                "log entry {index} says that it is {}",
                entry.log_id.index
            )));
        }
        // Refuse a newer release's log before anything is appended to it.
        if let openraft::EntryPayload::Normal(command) = &entry.payload
            && let Err(error) = crate::command::MetaCommand::decode(&command.0)
        {
            return Err(error.context(format_args!("log entry {index}")));
        }
        cached.entries.insert(index, entry);
        expected = Some(index + 1);
    }
    Ok((cached, snapshot))
}

/// Prefixes the bytes with their checksum.
fn add_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = crc32fast::hash(bytes).to_le_bytes().to_vec();
    sealed.extend_from_slice(bytes);
    sealed
}

fn verify_checksum(sealed: &[u8]) -> Option<&[u8]> {
    let (sum, bytes) = sealed.split_first_chunk::<4>()?;
    (crc32fast::hash(bytes).to_le_bytes() == *sum).then_some(bytes)
}

//! The write-ahead log in front of redb. An append overwrites part of a preallocated file, so its
//! fsync changes no metadata.
//!
//! The file is reused from its start once redb has its entries. Each pass has a random salt, which
//! redb stores, so the records of earlier passes are never taken for current ones.

use eddyline_env::{random, simulation};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{Error, Result, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Moving this much to redb delays one commit by a few milliseconds.
const FILE_BYTES: usize = 1 << 20;
/// Small, so that a short simulation reuses the file.
const SIMULATED_FILE_BYTES: usize = 16 << 10;
const PAGE_BYTES: usize = 4096;
/// Salt, length and checksum.
const HEADER_BYTES: usize = 16;

/// Encoded Raft entries with their indexes.
pub(super) type EncodedEntries = Vec<(u64, Vec<u8>)>;

/// Identifies one pass over the file.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct WalPass {
    salt: u64,
    file_bytes: usize,
}

pub(super) struct WriteAheadLog {
    file: File,
    pub pass: WalPass,
    offset: usize,
    entries: EncodedEntries,
}

impl WriteAheadLog {
    /// Creates the file durably. It may be used once redb has its pass.
    pub fn create(path: &Path) -> Result<Self> {
        let file_bytes = if simulation::is_on() { SIMULATED_FILE_BYTES } else { FILE_BYTES };
        let mut file = File::create(path)?;
        // After one large write, Linux caches the file in large folios and writes a whole one at
        // each fsync.
        (0..file_bytes / PAGE_BYTES).try_for_each(|_| file.write_all(&[0; PAGE_BYTES]))?;
        file.sync_all()?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())?;
        Ok(WriteAheadLog {
            file,
            pass: WalPass { salt: random::next_u64(), file_bytes },
            offset: 0,
            entries: Vec::new(),
        })
    }

    /// Makes entries durable and takes them, unless they do not fit.
    pub fn try_append(&mut self, entries: &mut EncodedEntries) -> Result<()> {
        let mut body = Vec::new();
        for (index, bytes) in entries.iter() {
            body.extend_from_slice(&index.to_le_bytes());
            body.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            body.extend_from_slice(bytes);
        }
        if body.is_empty() || self.offset + HEADER_BYTES + body.len() > self.pass.file_bytes {
            return Ok(());
        }
        let (length, checksum) =
            ((body.len() as u32).to_le_bytes(), crc32fast::hash(&body).to_le_bytes());
        let record = [&self.pass.salt.to_le_bytes()[..], &length, &checksum, &body].concat();
        self.file.write_all_at(&record, self.offset as u64)?;
        self.file.sync_data()?;
        self.offset += record.len();
        self.entries.append(entries);
        Ok(())
    }

    /// Begins the next pass. The returned entries must be stored atomically with it, before the
    /// next append.
    pub fn restart(&mut self) -> EncodedEntries {
        (self.pass.salt, self.offset) = (random::next_u64(), 0);
        std::mem::take(&mut self.entries)
    }
}

impl WalPass {
    /// The entries of this pass. A torn last record was never acknowledged and is ignored.
    pub fn read(&self, path: &Path) -> Result<EncodedEntries> {
        let file = std::fs::read(path)?;
        if file.len() != self.file_bytes {
            return Err(Error::other(format!(
                "it has {} bytes instead of {}",
                file.len(),
                self.file_bytes
            )));
        }
        let (mut entries, mut offset) = (Vec::new(), 0);
        let damaged =
            |offset: usize| Error::other(format!("the record at byte {offset} is damaged"));
        while let Some(body) = self.record(&file[offset..]) {
            entries.extend(split_entries(body).ok_or_else(|| damaged(offset))?);
            offset += HEADER_BYTES + body.len();
        }
        let salt = self.salt.to_le_bytes();
        let has_later_record = (offset..file.len())
            .any(|at| file[at] == salt[0] && self.record(&file[at..]).is_some());
        if has_later_record { Err(damaged(offset)) } else { Ok(entries) }
    }

    /// The body of the intact record at the start of `bytes`.
    fn record<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (length, rest) = bytes.strip_prefix(&self.salt.to_le_bytes())?.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        rest.get(..u32::from_le_bytes(*length) as usize)
            .filter(|body| !body.is_empty() && crc32fast::hash(body).to_le_bytes() == *checksum)
    }
}

fn split_entries(mut body: &[u8]) -> Option<EncodedEntries> {
    let mut entries = Vec::new();
    while !body.is_empty() {
        let (index, rest) = body.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        entries.push((u64::from_le_bytes(*index), bytes.to_vec()));
        body = rest;
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::Range<u64>) -> EncodedEntries {
        indexes.map(|index| (index, vec![index as u8; 3])).collect()
    }

    #[test]
    fn only_the_last_record_may_be_torn() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut wal = WriteAheadLog::create(file.path()).unwrap();
        wal.try_append(&mut entries(0..2)).unwrap();
        let last = wal.offset;
        wal.try_append(&mut entries(2..4)).unwrap();
        assert_eq!(wal.pass.read(file.path()).unwrap(), entries(0..4));
        for (at, byte) in
            std::fs::read(file.path()).unwrap().into_iter().enumerate().take(wal.offset)
        {
            wal.file.write_all_at(&[!byte], at as u64).unwrap();
            assert_eq!(
                wal.pass.read(file.path()).ok(),
                (at >= last).then(|| entries(0..2)),
                "byte {at}"
            );
            wal.file.write_all_at(&[byte], at as u64).unwrap();
        }
        wal.file.set_len(last as u64).unwrap();
        assert!(wal.pass.read(file.path()).is_err(), "a truncated file");
    }

    #[test]
    fn a_reused_file_hides_its_earlier_records() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut wal = WriteAheadLog::create(file.path()).unwrap();
        (0..3).for_each(|index| wal.try_append(&mut entries(index..index + 1)).unwrap());
        let mut large = vec![(3, vec![0; FILE_BYTES])];
        wal.try_append(&mut large).unwrap();
        assert_eq!((large.len(), wal.restart()), (1, entries(0..3)));
        wal.try_append(&mut entries(4..5)).unwrap();
        assert_eq!(wal.pass.read(file.path()).unwrap(), entries(4..5));
    }
}

//! The footer, the section index and their bytes: all integers little endian, all lengths explicit.
//!
//! Readers trust nothing: a length that leads outside is an error, never a panic nor a large
//! allocation.

use super::zone_map::ZoneMap;
use eddyline_types::Error;
use eddyline_types::{Epoch, TableId};

/// The last eight bytes of a file.
pub(crate) const MAGIC: [u8; 8] = *b"EDDYSST\n";
/// The newest version; a reader refuses higher ones by name. Version 2 added packed blocks, version
/// 3 column groups, and version 4 zone maps.
pub(crate) const VERSION: u32 = 4;
/// Bytes of the tail: footer length, footer checksum, version, magic.
pub(crate) const TAIL: usize = 4 + 4 + 4 + 8;

/// A byte range of the file, with its checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SstExtent {
    pub offset: u64,
    pub len: u32,
    pub crc: u32,
}

impl SstExtent {
    pub(crate) fn range(&self) -> std::ops::Range<u64> {
        self.offset..self.offset.saturating_add(self.len.into())
    }
}

/// The footer's entry for one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SectionEntry {
    pub table: TableId,
    pub rows: u64,
    /// The index (schema and blocks).
    pub index: SstExtent,
    /// Filters over the keys, by how many bytes of the key they cover (`FULL_KEY`: all).
    pub filters: Vec<(u32, SstExtent)>,
}

/// Filter over whole keys.
pub(crate) const FULL_KEY: u32 = u32::MAX;

/// The index entry of one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockEntry {
    pub part: SstExtent,
    /// Bytes of the IPC metadata at the start of the block; the IPC body is the rest.
    pub metadata_len: u32,
    pub rows: u32,
    /// Length of all keys if they have one length (then the key column is FixedSizeBinary), else 0.
    pub key_len: u32,
    /// [`HAS_EPOCHS`], [`HAS_TOMBSTONES`] and [`IS_PACKED`].
    pub flags: u8,
    /// Smallest and largest epoch; equal if the block has no epoch column.
    pub epochs: (Epoch, Epoch),
}

/// The block has an `_epoch` column.
pub(crate) const HAS_EPOCHS: u8 = 1;
/// The block has a `_tombstone` column.
pub(crate) const HAS_TOMBSTONES: u8 = 2;
/// The block is packed, and no Arrow IPC message.
pub(crate) const IS_PACKED: u8 = 4;

/// The index of a section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SectionIndex {
    /// The Arrow IPC schema (flatbuffer) of the table's columns.
    pub schema: Vec<u8>,
    pub blocks: Vec<BlockEntry>,
    /// First and last key of each block.
    pub first_keys: Vec<Box<[u8]>>,
    pub last_keys: Vec<Box<[u8]>>,
    /// Columns that are stored apart from their blocks, so that scans of the others can skip them.
    /// Ascending.
    pub wide_columns: Vec<usize>,
    /// Where each block has those columns. Empty if there are none.
    pub wide_parts: Vec<SstExtent>,
    pub zone_maps: Vec<ZoneMap>,
}

impl SectionIndex {
    /// Leaves a block out. Zone maps are by block, and only an aid.
    pub(crate) fn remove(&mut self, number: usize) {
        self.blocks.remove(number);
        self.first_keys.remove(number);
        self.last_keys.remove(number);
        if !self.wide_parts.is_empty() {
            self.wide_parts.remove(number);
        }
        self.zone_maps.clear();
    }
}

/// Checksum of a part.
pub(crate) fn crc(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// Encodes the footer and the tail.
pub(crate) fn encode_footer(sections: &[SectionEntry], version: u32) -> Vec<u8> {
    let mut out = vec![];
    put_u32(&mut out, sections.len() as u32);
    for section in sections {
        put_u32(&mut out, section.table.0);
        put_u64(&mut out, section.rows);
        put_part(&mut out, &section.index);
        put_u32(&mut out, section.filters.len() as u32);
        for (prefix, part) in &section.filters {
            put_u32(&mut out, *prefix);
            put_part(&mut out, part);
        }
    }
    let (len, sum) = (out.len() as u32, crc(&out));
    put_u32(&mut out, len);
    put_u32(&mut out, sum);
    put_u32(&mut out, version);
    out.extend_from_slice(&MAGIC);
    out
}

/// Reads the tail: length and checksum of the footer.
pub(crate) fn decode_tail(tail: &[u8]) -> Result<(u32, u32), Error> {
    let mut reader = SstByteReader { bytes: tail };
    let mut next = || reader.u32().map_err(Error::corruption);
    let len = next()?;
    let sum = next()?;
    let version = next()?;
    if reader.bytes != MAGIC {
        return Err(Error::corruption("the magic bytes at its end are missing"));
    }
    if version > VERSION {
        let versions = format!("format version {version}; this release reads {VERSION}");
        return Err(eddyline_protocol::codec::newer("it", versions));
    }
    if version == 0 {
        return Err(Error::corruption(format!(
            "format version {version} is not known (this program reads {VERSION})"
        )));
    }
    Ok((len, sum))
}

/// Reads a footer whose checksum was verified.
pub(crate) fn decode_footer(bytes: &[u8]) -> Result<Vec<SectionEntry>, String> {
    let mut reader = SstByteReader { bytes };
    let count = reader.count(32)?;
    let mut sections = Vec::with_capacity(count);
    for _ in 0..count {
        let table = TableId(reader.u32()?);
        let rows = reader.u64()?;
        let index = reader.part()?;
        let filters = (0..reader.count(20)?)
            .map(|_| Ok((reader.u32()?, reader.part()?)))
            .collect::<Result<_, String>>()?;
        sections.push(SectionEntry { table, rows, index, filters });
    }
    reader.end()?;
    Ok(sections)
}

impl SectionIndex {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![];
        put_bytes(&mut out, &self.schema);
        put_u32(&mut out, self.blocks.len() as u32);
        for (i, block) in self.blocks.iter().enumerate() {
            put_part(&mut out, &block.part);
            put_u32(&mut out, block.metadata_len);
            put_u32(&mut out, block.rows);
            put_u32(&mut out, block.key_len);
            out.push(block.flags);
            put_u64(&mut out, block.epochs.0.0);
            put_u64(&mut out, block.epochs.1.0);
            put_bytes(&mut out, &self.first_keys[i]);
            put_bytes(&mut out, &self.last_keys[i]);
        }
        if !self.wide_columns.is_empty() || !self.zone_maps.is_empty() {
            put_u32(&mut out, self.wide_columns.len() as u32);
            self.wide_columns.iter().for_each(|column| put_u32(&mut out, *column as u32));
            self.wide_parts.iter().for_each(|part| put_part(&mut out, part));
        }
        for map in &self.zone_maps {
            put_u32(&mut out, map.column as u32);
            map.bounds.iter().flatten().for_each(|bound| put_u64(&mut out, *bound as u64));
        }
        out
    }

    /// Reads an index whose checksum was verified.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SectionIndex, String> {
        let mut reader = SstByteReader { bytes };
        let mut index =
            SectionIndex { schema: reader.bytes()?.to_vec(), ..SectionIndex::default() };
        for _ in 0..reader.count(53)? {
            index.blocks.push(BlockEntry {
                part: reader.part()?,
                metadata_len: reader.u32()?,
                rows: reader.u32()?,
                key_len: reader.u32()?,
                flags: reader.u8()?,
                epochs: (Epoch(reader.u64()?), Epoch(reader.u64()?)),
            });
            index.first_keys.push(reader.bytes()?.into());
            index.last_keys.push(reader.bytes()?.into());
        }
        if !reader.bytes.is_empty() {
            index.wide_columns = (0..reader.count(4)?)
                .map(|_| reader.u32().map(|column| column as usize))
                .collect::<Result<_, _>>()?;
        }
        if !index.wide_columns.is_empty() {
            index.wide_parts =
                index.blocks.iter().map(|_| reader.part()).collect::<Result<_, _>>()?;
        }
        while !reader.bytes.is_empty() {
            let column = reader.u32()? as usize;
            let bounds = index
                .blocks
                .iter()
                .map(|_| Ok([reader.u64()? as i64, reader.u64()? as i64]))
                .collect::<Result<_, String>>()?;
            index.zone_maps.push(ZoneMap { column, bounds });
        }
        Ok(index)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let keys =
            self.first_keys.iter().chain(&self.last_keys).map(|k| k.len() + 32).sum::<usize>();
        self.schema.len()
            + self.blocks.len()
                * (size_of::<BlockEntry>() + self.zone_maps.len() * size_of::<[i64; 2]>())
            + size_of_val(&self.wide_parts[..])
            + keys
    }
}

pub(crate) fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u32(out, bytes.len() as u32);
    out.extend_from_slice(bytes);
}

fn put_part(out: &mut Vec<u8>, part: &SstExtent) {
    put_u64(out, part.offset);
    put_u32(out, part.len);
    put_u32(out, part.crc);
}

#[derive(Clone, Copy)]
pub(crate) struct SstByteReader<'a> {
    pub bytes: &'a [u8],
}

impl<'a> SstByteReader<'a> {
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.bytes.split_at_checked(len).ok_or("it ends too early")?;
        self.bytes = rest;
        Ok(taken)
    }

    pub fn u8(&mut self) -> Result<u8, String> {
        Ok(self.take(1)?[0])
    }

    fn u32(&mut self) -> Result<u32, String> {
        Ok(u32::from_le_bytes(self.take(4)?.try_into().expect("four bytes")))
    }

    fn u64(&mut self) -> Result<u64, String> {
        Ok(u64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes")))
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], String> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    fn part(&mut self) -> Result<SstExtent, String> {
        Ok(SstExtent { offset: self.u64()?, len: self.u32()?, crc: self.u32()? })
    }

    /// Reads a count of items, and checks that the remaining input has `least` bytes for each.
    fn count(&mut self, least: usize) -> Result<usize, String> {
        let count = self.u32()? as usize;
        if count.saturating_mul(least) > self.bytes.len() {
            return Err("it names more parts than it holds".into());
        }
        Ok(count)
    }

    pub fn end(&self) -> Result<(), String> {
        if self.bytes.is_empty() { Ok(()) } else { Err("it has bytes left over".into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sections() -> Vec<SectionEntry> {
        let part = |offset| SstExtent { offset, len: 7, crc: 9 };
        vec![
            SectionEntry {
                table: TableId(3),
                rows: 10,
                index: part(1),
                filters: vec![(FULL_KEY, part(2)), (4, part(3))],
            },
            SectionEntry { table: TableId(9), rows: 1, index: part(4), filters: vec![] },
        ]
    }

    #[test]
    fn footers_and_indexes_come_back_and_cut_ones_are_errors() {
        let bytes = encode_footer(&sections(), VERSION);
        let (footer, tail) = bytes.split_at(bytes.len() - TAIL);
        assert_eq!(decode_tail(tail).unwrap(), (footer.len() as u32, crc(footer)));
        assert_eq!(decode_footer(footer).unwrap(), sections());
        assert!((0..footer.len()).all(|n| decode_footer(&footer[..n]).is_err()));
        let index = SectionIndex {
            schema: vec![1, 2, 3],
            blocks: vec![BlockEntry {
                part: SstExtent { offset: 1, len: 2, crc: 3 },
                metadata_len: 1,
                rows: 2,
                key_len: 3,
                flags: HAS_EPOCHS,
                epochs: (Epoch(1), Epoch(2)),
            }],
            first_keys: vec![b"a".to_vec().into()],
            last_keys: vec![b"bc".to_vec().into()],
            ..SectionIndex::default()
        };
        let bytes = index.encode();
        assert_eq!(SectionIndex::decode(&bytes).unwrap(), index);
        assert!((0..bytes.len()).all(|n| SectionIndex::decode(&bytes[..n]).is_err()));
    }

    #[test]
    fn another_version_is_named() {
        let mut bytes = encode_footer(&[], VERSION);
        let at = bytes.len() - 12;
        bytes[at] = 77;
        assert!(decode_tail(&bytes[bytes.len() - TAIL..]).unwrap_err().message().contains("77"));
    }
}

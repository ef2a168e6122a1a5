//! Building a file: sections in table order, rows in key order, cut into blocks.

use super::encode::{BlockEncoder, check_schema, encode_schema};
use super::format::{
    FULL_KEY, IS_PACKED, SectionEntry, SectionIndex, SstExtent, crc, encode_footer,
};
use super::wide::WideColumnWriter;
use super::zone_map::ZoneMapWriter;
use crate::block::{BlockEpochs, SortedBlock};
use crate::filter::{self, BloomFilter};
use arrow::compute::concat;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_protocol::SstInfo;
use eddyline_protocol::version::{SectionSize, SstTable};
use eddyline_types::{Epoch, Error, Result, TableId};

/// Rows of a block at most, however narrow they are: point reads pay for the whole block.
const MAX_BLOCK_ROWS: usize = 8192;

/// Builds one file in memory.
pub(crate) struct SstBuilder {
    sizes: SstOptions,
    encoder: BlockEncoder,
    out: Vec<u8>,
    sections: Vec<SectionEntry>,
    tables: Vec<SstTable>,
    current: Option<SectionBuilder>,
    tombstones: u64,
    epochs: Option<(Epoch, Epoch)>,
}

/// The section that is being written.
struct SectionBuilder {
    table: TableId,
    index: SectionIndex,
    /// The file's size and tombstones before this section.
    start: SectionSize,
    wide: WideColumnWriter,
    zone_maps: ZoneMapWriter,
    hashes: Vec<u64>,
    /// The prefix length and the hashes for the prefix filter.
    prefix: Option<(usize, Vec<u64>)>,
    rows: u64,
    /// Rows that wait for a full block.
    pending: Vec<SortedBlock>,
    pending_rows: usize,
    /// Rows of a block, from the width of the rows seen.
    block_rows: usize,
}

/// How many times larger the blocks of a table of many columns are. Otherwise the fixed cost of a
/// column would exceed that of its few values.
pub(crate) fn block_scale(columns: usize) -> usize {
    columns.div_ceil(128).max(1)
}

impl SstBuilder {
    pub(crate) fn new(sizes: SstOptions) -> Result<Self> {
        Self::with_room(sizes, 0)
    }

    /// Preallocates `room` bytes, to avoid copying a large buffer as it grows.
    pub(crate) fn with_room(sizes: SstOptions, room: usize) -> Result<Self> {
        Ok(SstBuilder {
            sizes,
            encoder: BlockEncoder::new(sizes.format)?,
            out: Vec::with_capacity(room),
            sections: vec![],
            tables: vec![],
            current: None,
            tombstones: 0,
            epochs: None,
        })
    }

    /// Starts a table's section; tables come in ascending order. `prefix` adds a filter over key
    /// prefixes of that length.
    pub(crate) fn start_table(
        &mut self,
        table: TableId,
        schema: &SchemaRef,
        prefix: Option<usize>,
    ) -> Result<()> {
        check_schema(schema)?;
        self.finish_table()?;
        if self.sections.last().is_some_and(|s| s.table >= table) {
            return Err(Error::internal("tables of a file are not ascending"));
        }
        self.current = Some(SectionBuilder {
            table,
            index: SectionIndex { schema: encode_schema(schema), ..SectionIndex::default() },
            hashes: vec![],
            start: SectionSize { bytes: self.out.len() as u64, tombstones: self.tombstones },
            wide: WideColumnWriter::default(),
            zone_maps: if self.sizes.format >= 4 {
                ZoneMapWriter::new(schema)
            } else {
                ZoneMapWriter::default()
            },
            prefix: prefix.map(|bytes| (bytes, vec![])),
            rows: 0,
            pending: vec![],
            pending_rows: 0,
            block_rows: 1,
        });
        Ok(())
    }

    /// Adds rows that come after all rows of the section so far. Versions of one key must come in
    /// one call or at least be cut by none of the caller's limits: blocks are cut only between
    /// keys.
    pub(crate) fn add(&mut self, block: SortedBlock) -> Result<()> {
        if block.len() == 0 {
            return Ok(());
        }
        let section = self.current.as_mut().expect("a table was started");
        let width = (block.memory_bytes() / block.len()).max(1);
        let block_bytes = self.sizes.block_bytes * block_scale(block.rows.num_columns());
        section.block_rows = (block_bytes / width).clamp(1, MAX_BLOCK_ROWS);
        section.rows += block.len() as u64;
        section.pending_rows += block.len();
        section.pending.push(block);
        while self.current.as_ref().is_some_and(|s| s.pending_rows >= s.block_rows) {
            self.cut()?;
        }
        Ok(())
    }

    /// Bytes written so far: tells when to begin another file.
    pub(crate) fn size(&self) -> usize {
        self.out.len() + self.current.as_ref().map_or(0, |section| section.wide.buffered_bytes())
    }

    /// Writes one block of about `block_rows` rows from the front of the pending rows.
    fn cut(&mut self) -> Result<()> {
        let section = self.current.as_mut().expect("a table was started");
        if section.pending.len() > 1 && section.pending[0].len() < section.block_rows {
            let (mut many, mut rows) = (0, 0);
            while rows < section.block_rows && many < section.pending.len() {
                rows += section.pending[many].len();
                many += 1;
            }
            // A long block gives only the rows that are needed, so that the others are not copied.
            let last = section.pending[many - 1].clone();
            let extra = rows.saturating_sub(section.block_rows);
            if extra > section.block_rows && matches!(last.epochs, BlockEpochs::Same(_)) {
                drop(section.pending.splice(
                    many - 1..many,
                    [last.slice(0, last.len() - extra), last.slice(last.len() - extra, extra)],
                ));
            }
            let joined = join(&section.pending[..many])?;
            drop(section.pending.splice(..many, [joined]));
        }
        let front = &section.pending[0];
        let mut rows = section.block_rows.min(front.len());
        // Append a short remainder to this block instead of starting another.
        if section.pending.len() == 1 && front.len() - rows < section.block_rows / 4 {
            rows = front.len();
        }
        while rows < front.len()
            && matches!(front.epochs, BlockEpochs::Each(_))
            && front.key(rows) == front.key(rows - 1)
        {
            rows += 1;
        }
        let block = front.slice(0, rows);
        if rows == front.len() {
            section.pending.remove(0);
        } else {
            section.pending[0] = front.slice(rows, front.len() - rows);
        }
        section.pending_rows -= rows;
        self.write(&block)
    }

    fn write(&mut self, block: &SortedBlock) -> Result<()> {
        let section = self.current.as_mut().expect("a table was started");
        let last = block.len() - 1;
        if section.index.last_keys.last().is_some_and(|k| **k >= *block.key(0)) {
            return Err(Error::internal(format!(
                "keys of table {} are not ascending in a new file",
                section.table
            )));
        }
        let mut entry = self.encoder.encode(block, &mut self.out)?;
        if self.sizes.format >= 3
            && entry.flags & IS_PACKED != 0
            && section.index.blocks.is_empty()
            && block.len() >= section.block_rows
        {
            section.wide.choose(&entry, self.encoder.packed_columns());
        }
        section.wide.split(&mut entry, self.encoder.packed_columns(), &mut self.out);
        section.zone_maps.add(&block.rows);
        section.index.first_keys.push(block.key(0).into());
        section.index.last_keys.push(block.key(last).into());
        section.hashes.extend((0..block.len()).map(|row| filter::hash(block.key(row))));
        if let Some((bytes, hashes)) = &mut section.prefix {
            for row in 0..block.len() {
                let hash = filter::hash(filter::prefix(block.key(row), *bytes));
                if hashes.last() != Some(&hash) {
                    hashes.push(hash);
                }
            }
        }
        let (low, high) = entry.epochs;
        self.epochs = Some(self.epochs.map_or((low, high), |(l, h)| (l.min(low), h.max(high))));
        self.tombstones += block.tombstones.as_ref().map_or(0, |t| t.count_set_bits() as u64);
        section.index.blocks.push(entry);
        Ok(())
    }

    fn finish_table(&mut self) -> Result<()> {
        while self.current.as_ref().is_some_and(|s| s.pending_rows > 0) {
            self.cut()?;
        }
        let Some(mut section) = self.current.take() else { return Ok(()) };
        section.wide.flush(&mut self.out);
        section.index.zone_maps = section.zone_maps.finish();
        (section.index.wide_columns, section.index.wide_parts) =
            (section.wide.columns, section.wide.parts);
        let (Some(first), Some(last)) =
            (section.index.first_keys.first(), section.index.last_keys.last())
        else {
            return Ok(());
        };
        let mut filters =
            vec![(FULL_KEY, self.append(&BloomFilter::build(&section.hashes).to_bytes()))];
        if let Some((bytes, hashes)) = &section.prefix {
            filters.push((*bytes as u32, self.append(&BloomFilter::build(hashes).to_bytes())));
        }
        let index = self.append(&section.index.encode());
        let size = SectionSize {
            bytes: self.out.len() as u64 - section.start.bytes,
            tombstones: self.tombstones - section.start.tombstones,
        };
        let size = (self.sizes.format >= 3).then_some(size);
        self.tables.push(SstTable {
            table: section.table,
            first_key: first.to_vec(),
            last_key: last.to_vec(),
            rows: section.rows,
            size,
        });
        self.sections.push(SectionEntry {
            table: section.table,
            rows: section.rows,
            index,
            filters,
        });
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> SstExtent {
        let part =
            SstExtent { offset: self.out.len() as u64, len: bytes.len() as u32, crc: crc(bytes) };
        self.out.extend_from_slice(bytes);
        part
    }

    /// The file's bytes and metadata; `None` if nothing was added.
    pub(crate) fn finish(mut self, object: String) -> Result<Option<(Bytes, SstInfo)>> {
        self.finish_table()?;
        let Some(epochs) = self.epochs else { return Ok(None) };
        self.out.extend_from_slice(&encode_footer(&self.sections, self.sizes.format));
        let info = SstInfo {
            object,
            size_bytes: self.out.len() as u64,
            rows: self.tables.iter().map(|t| t.rows).sum(),
            tombstones: self.tombstones,
            tables: self.tables,
            epochs,
        };
        Ok(Some((Bytes::from(self.out), info)))
    }
}

/// Concatenates adjacent blocks.
pub(crate) fn join(blocks: &[SortedBlock]) -> Result<SortedBlock> {
    let keys: Vec<&dyn arrow::array::Array> =
        blocks.iter().map(|b| &b.keys as &dyn arrow::array::Array).collect();
    let keys = arrow::array::AsArray::as_binary::<i32>(concat(&keys)?.as_ref()).clone();
    let count = blocks.iter().map(SortedBlock::len).sum();
    let column = |at| concat(&Vec::from_iter(blocks.iter().map(|b| b.rows.column(at).as_ref())));
    let columns = (0..blocks[0].rows.num_columns()).map(column).collect::<Result<_, _>>()?;
    let rows = crate::block::mixed_batch(blocks[0].rows.schema(), columns, count)?;
    let same = match blocks[0].epochs {
        BlockEpochs::Same(first) => blocks
            .iter()
            .all(|b| matches!(b.epochs, BlockEpochs::Same(e) if e == first))
            .then_some(first),
        BlockEpochs::Each(_) => None,
    };
    let epochs = same.map_or_else(
        || {
            BlockEpochs::Each(
                blocks
                    .iter()
                    .flat_map(|b| (0..b.len()).map(|row| b.epoch(row).0))
                    .collect::<Vec<_>>()
                    .into(),
            )
        },
        BlockEpochs::Same,
    );
    let tombstones = blocks
        .iter()
        .any(|b| b.tombstones.is_some())
        .then(|| blocks.iter().flat_map(|b| (0..b.len()).map(|row| b.is_tombstone(row))).collect());
    Ok(SortedBlock { keys, epochs, tombstones, rows })
}

/// Sizes and format of what is written.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct SstOptions {
    pub block_bytes: usize,
    pub file_bytes: usize,
    /// The newest SST format that all nodes read.
    pub format: u32,
}

//! The redo log of a segment, in pages of whole records. docs/FORMAT.md gives the bytes.

use eddyline_types::Error;

/// A page ends with the record that reaches this size.
const PAGE_BYTES: usize = 16 << 10;

/// One change. Nodes and entries are numbered in the order of their records.
#[derive(Clone, Copy)]
pub(crate) enum RedoRecord<'a> {
    /// A node on the layers up to `level`, without links. The first one with the highest level is
    /// where searches start.
    Node { level: u8, vector: &'a [[u8; 4]] },
    /// All links of a new node on one layer.
    Links { node: u32, layer: u8, targets: &'a [[u8; 4]] },
    /// Replaces or appends one link.
    Link { node: u32, layer: u8, slot: u8, target: u32 },
    /// A row has the vector of a node.
    Entry { node: u32, key: &'a [u8] },
    /// The entry's row was deleted.
    Remove { entry: u32 },
}

/// Pages that are not stored yet.
#[derive(Debug, Default)]
pub struct RedoLog {
    /// In order; none is empty.
    pub pages: Vec<Vec<u8>>,
}

/// The hash of a page and of all before it. A rollback may put other pages under the same numbers.
pub fn stamp(previous: u64, page: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(page, previous)
}

pub(crate) fn damaged() -> Error {
    Error::corruption("a page of a vector index is damaged")
        .with_hint("Drop the index and create it again.")
}

impl RedoLog {
    /// Logs that an entry is gone, in a segment that is not in memory.
    pub fn remove(&mut self, entry: u32) {
        self.push(RedoRecord::Remove { entry });
    }

    pub(crate) fn push(&mut self, record: RedoRecord<'_>) {
        let mut page = self.pages.pop_if(|page| page.len() < PAGE_BYTES).unwrap_or_default();
        let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| page.extend_from_slice(part));
        match record {
            RedoRecord::Node { level, vector } => put(&[&[1, level], vector.as_flattened()]),
            RedoRecord::Links { node, layer, targets } => put(&[
                &[2],
                &node.to_le_bytes(),
                &[layer, targets.len() as u8],
                targets.as_flattened(),
            ]),
            RedoRecord::Link { node, layer, slot, target } => {
                put(&[&[3], &node.to_le_bytes(), &[layer, slot], &target.to_le_bytes()])
            }
            RedoRecord::Entry { node, key } => {
                put(&[&[4], &node.to_le_bytes(), &(key.len() as u32).to_le_bytes(), key])
            }
            RedoRecord::Remove { entry } => put(&[&[5], &entry.to_le_bytes()]),
        }
        self.pages.push(page);
    }
}

impl<'a> RedoRecord<'a> {
    /// Takes the next record off a page.
    pub(crate) fn take(page: &mut &'a [u8], dimensions: usize) -> Option<Self> {
        let byte = |page: &mut &'a [u8]| page.split_off_first().copied();
        let words = |page: &mut &'a [u8], count: usize| {
            Some(page.split_off(..4 * count)?.as_chunks::<4>().0)
        };
        let number = |page: &mut &'a [u8]| Some(u32::from_le_bytes(words(page, 1)?[0]));
        Some(match byte(page)? {
            1 => RedoRecord::Node { level: byte(page)?, vector: words(page, dimensions)? },
            2 => {
                let (node, layer, count) = (number(page)?, byte(page)?, byte(page)?);
                RedoRecord::Links { node, layer, targets: words(page, count.into())? }
            }
            3 => RedoRecord::Link {
                node: number(page)?,
                layer: byte(page)?,
                slot: byte(page)?,
                target: number(page)?,
            },
            4 => {
                let (node, length) = (number(page)?, number(page)?);
                RedoRecord::Entry { node, key: page.split_off(..length as usize)? }
            }
            5 => RedoRecord::Remove { entry: number(page)? },
            _ => return None,
        })
    }
}

//! Column groups, new in format 3. Wide columns are taken out of their blocks and stored together,
//! so that a scan of the others skips them.
//!
//! One group per column would cost a point read one request per column. With two it costs two,
//! which run concurrently.

use super::format::{BlockEntry, SstExtent, crc};
use std::ops::Range;

/// A column is wide if it takes more than this per row, which no number or timestamp does.
const WIDE_VALUE_BYTES: usize = 20;
/// Wide columns are buffered up to this size, and then follow their blocks.
const STRIPE_BYTES: usize = 4 << 20;

/// Separates the wide columns of one section.
#[derive(Default)]
pub(super) struct WideColumnWriter {
    pub columns: Vec<usize>,
    pub parts: Vec<SstExtent>,
    stripe: Vec<u8>,
    /// Parts from this one on have offsets into `stripe`.
    first_buffered: usize,
}

impl WideColumnWriter {
    /// Chooses the wide columns from the first block. There are none unless they make up half of
    /// it.
    pub(super) fn choose(&mut self, entry: &BlockEntry, columns: &[Range<usize>]) {
        self.columns = (0..columns.len())
            .filter(|column| columns[*column].len() > WIDE_VALUE_BYTES * entry.rows as usize)
            .collect();
        if self.columns.iter().map(|column| columns[*column].len()).sum::<usize>() * 2
            < entry.part.len as usize
        {
            self.columns.clear();
        }
    }

    /// Takes the wide columns out of the block at the end of `out`.
    pub(super) fn split(
        &mut self,
        entry: &mut BlockEntry,
        columns: &[Range<usize>],
        out: &mut Vec<u8>,
    ) {
        if self.columns.is_empty() {
            return;
        }
        let extent = |all: &[u8], start: usize| SstExtent {
            offset: start as u64,
            len: (all.len() - start) as u32,
            crc: crc(&all[start..]),
        };
        let start = self.stripe.len();
        self.columns
            .iter()
            .for_each(|column| self.stripe.extend_from_slice(&out[columns[*column].clone()]));
        self.columns.iter().rev().for_each(|column| drop(out.drain(columns[*column].clone())));
        self.parts.push(extent(&self.stripe, start));
        entry.part = extent(out, entry.part.offset as usize);
        if self.stripe.len() >= STRIPE_BYTES {
            self.flush(out);
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.stripe.len()
    }

    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        self.parts[self.first_buffered..]
            .iter_mut()
            .for_each(|part| part.offset += out.len() as u64);
        self.first_buffered = self.parts.len();
        out.append(&mut self.stripe);
    }
}

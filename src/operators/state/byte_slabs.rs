//! Variable-length values by row number. Slabs never move, so growth copies nothing.

use eddyline_types::{Error, Result};

/// The size of a full-grown slab.
const SLAB: usize = 1 << 20;
/// Bytes of the first slab.
const FIRST: usize = 1 << 10;
/// Minimum garbage for a compaction.
const COMPACT_BYTES: usize = 1 << 20;

/// Slab storage for one variable-length column.
#[derive(Debug, Default)]
pub struct ByteSlabs {
    slabs: Vec<Vec<u8>>,
    /// The slab number in the upper 32 bits, the offset in the lower.
    at: Vec<u64>,
    len: Vec<u32>,
    used: usize,
    garbage: usize,
}

impl ByteSlabs {
    fn append(&mut self, value: &[u8]) -> u64 {
        if self.slabs.last().is_none_or(|s| s.capacity() - s.len() < value.len()) {
            self.slabs.push(Vec::with_capacity(self.used.clamp(FIRST, SLAB).max(value.len())));
        }
        let number = self.slabs.len() - 1;
        let slab = &mut self.slabs[number];
        let at = (number as u64) << 32 | slab.len() as u64;
        slab.extend_from_slice(value);
        self.used += value.len();
        at
    }

    /// Puts a value at a row.
    pub fn set(&mut self, row: usize, value: &[u8]) -> Result<()> {
        if row >= self.at.len() {
            self.at.resize(row + 1, 0);
            self.len.resize(row + 1, 0);
        }
        self.len[row] = u32::try_from(value.len()).map_err(|_| Error::internal("a value is larger than 4 GiB"))?;
        if !value.is_empty() {
            self.at[row] = self.append(value);
        }
        Ok(())
    }

    /// The value of a row.
    #[inline]
    pub fn get(&self, row: usize) -> &[u8] {
        let (at, len) = (self.at[row], self.len[row] as usize);
        let place = at as u32 as usize;
        if len == 0 { &[] } else { &self.slabs[(at >> 32) as usize][place..place + len] }
    }

    /// Length of a row's value.
    #[inline]
    pub fn len(&self, row: usize) -> usize {
        self.len[row] as usize
    }

    /// Frees a row's value.
    pub fn clear(&mut self, row: usize) {
        self.garbage += self.len[row] as usize;
        self.len[row] = 0;
    }

    /// Reclaims memory if there is enough garbage.
    pub fn compact(&mut self) {
        if self.garbage >= COMPACT_BYTES && self.garbage * 2 >= self.used {
            self.rewrite();
        }
    }

    /// Keeps only these rows, renumbered 0, 1, ... in order.
    pub fn keep(&mut self, rows: &[u32]) {
        self.at = rows.iter().map(|row| self.at[*row as usize]).collect();
        self.len = rows.iter().map(|row| self.len[*row as usize]).collect();
        self.rewrite();
    }

    /// Copies the live values to new slabs. It runs when memory is short, so each old slab is freed before the next is read.
    fn rewrite(&mut self) {
        let old = std::mem::take(&mut self.slabs);
        let mut rows_by_slab = vec![Vec::new(); old.len()];
        for row in (0..self.at.len()).filter(|row| self.len[*row] > 0) {
            rows_by_slab[(self.at[row] >> 32) as usize].push(row as u32);
        }
        (self.used, self.garbage) = (0, 0);
        for (slab, rows) in old.into_iter().zip(rows_by_slab) {
            for row in rows.into_iter().map(|row| row as usize) {
                let start = self.at[row] as u32 as usize;
                self.at[row] = self.append(&slab[start..start + self.len(row)]);
            }
        }
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.slabs.iter().map(Vec::capacity).sum::<usize>() + self.at.capacity() * 8 + self.len.capacity() * 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::RngExt;

    #[test]
    fn values_stay_what_they_are_through_growth_and_compaction() {
        let mut random = eddyline_env::random::seeded(1);
        let (mut blob, mut model) = (ByteSlabs::default(), vec![Vec::new(); 3000]);
        for round in 0..60_000 {
            let row = random.random_range(0..3000);
            let most = if round % 1000 == 0 { 3 << 20 } else { 300 };
            let value: Vec<u8> = vec![round as u8; random.random_range(0..most)];
            if row < blob.at.len() {
                blob.clear(row);
            }
            blob.set(row, &value).unwrap();
            model[row] = value;
            if round % 500 == 0 {
                blob.compact();
            }
        }
        assert!((0..3000).all(|row| blob.get(row) == model[row] && blob.len(row) == model[row].len()));
        let live: usize = model.iter().map(Vec::len).sum();
        assert!(blob.memory_bytes() < 3 * live + (4 << 20), "garbage goes: {} bytes for {live}", blob.memory_bytes());
        let kept: Vec<u32> = (0..3000).rev().step_by(7).collect();
        blob.keep(&kept);
        assert!(kept.iter().enumerate().all(|(new, old)| blob.get(new) == model[*old as usize]));
        assert_eq!(blob.used, kept.iter().map(|row| model[*row as usize].len()).sum::<usize>());
    }
}

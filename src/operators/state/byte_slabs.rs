//! Variable-length values by row number. Slabs never move, so growth copies nothing.

use arrow::buffer::Buffer;
use eddyline_types::{Error, Result};

/// The size of a full-grown slab: one huge page.
const SLAB: usize = 2 << 20;
/// Bytes of the first slab.
const FIRST: usize = 1 << 10;
/// Minimum garbage for a compaction.
const COMPACT_BYTES: usize = 1 << 20;
/// A buffer is worth sharing from this size, and from this mean length of its values.
const MIN_SHARED_BYTES: usize = 256 << 10;
const MIN_SHARED_VALUE: usize = 32;

#[derive(Debug, Default)]
struct ByteSlab {
    own: Vec<u8>,
    /// In place of `own`.
    shared: Option<Buffer>,
    /// The bytes that rows refer to.
    live: usize,
}

impl ByteSlab {
    #[inline]
    fn bytes(&self) -> &[u8] {
        self.shared.as_deref().unwrap_or(&self.own)
    }
}

/// Where a value is.
#[derive(Clone, Copy, Debug, Default)]
struct SlabSpan {
    slab: u32,
    start: u32,
    len: u32,
}

/// Slab storage for one variable-length column.
#[derive(Debug, Default)]
pub struct ByteSlabs {
    slabs: Vec<ByteSlab>,
    /// The slab that takes new values.
    current: usize,
    /// Empty slabs. They keep their memory for one checkpoint interval, since fresh pages cost more
    /// than filling them.
    spare: Vec<usize>,
    /// Slabs without memory.
    vacant: Vec<usize>,
    spans: Vec<SlabSpan>,
    used: usize,
    garbage: usize,
    capacity: usize,
}

impl ByteSlabs {
    fn add(&mut self, slab: ByteSlab) -> usize {
        self.capacity += slab.own.capacity() + slab.bytes().len();
        let number = self.vacant.pop().unwrap_or(self.slabs.len());
        self.slabs.resize_with(self.slabs.len().max(number + 1), ByteSlab::default);
        self.slabs[number] = slab;
        number
    }

    fn free(&mut self, number: usize) {
        let slab = std::mem::take(&mut self.slabs[number]);
        self.capacity -= slab.own.capacity() + slab.shared.map_or(0, |shared| shared.len());
        self.vacant.push(number);
    }

    #[inline]
    fn append(&mut self, value: &[u8]) -> SlabSpan {
        if self
            .slabs
            .get(self.current)
            .is_none_or(|slab| slab.own.capacity() - slab.own.len() < value.len())
        {
            let size = (self.used / 4).clamp(FIRST, SLAB).max(value.len());
            let spare = self.spare.pop_if(|_| value.len() <= SLAB);
            self.current = spare.unwrap_or_else(|| {
                self.add(ByteSlab { own: Vec::with_capacity(size), ..ByteSlab::default() })
            });
        }
        let slab = &mut self.slabs[self.current];
        let span = SlabSpan {
            slab: self.current as u32,
            start: slab.own.len() as u32,
            len: value.len() as u32,
        };
        slab.own.extend_from_slice(value);
        slab.live += value.len();
        self.used += value.len();
        span
    }

    /// Puts a value at a row.
    #[inline]
    pub fn set(&mut self, row: usize, value: &[u8]) -> Result<()> {
        if row >= self.spans.len() {
            self.spans.resize(row + 1, SlabSpan::default());
        }
        u32::try_from(value.len()).map_err(|_| Error::internal("a value is larger than 4 GiB"))?;
        self.clear(row);
        if !value.is_empty() {
            self.spans[row] = self.append(value);
        }
        Ok(())
    }

    /// Moves rows to a buffer that has their values one after the other.
    pub fn share(&mut self, values: &Buffer, rows: &[u32]) {
        if !(MIN_SHARED_BYTES.max(rows.len() * MIN_SHARED_VALUE)..=u32::MAX as usize)
            .contains(&values.len())
        {
            return;
        }
        let slab = self.add(ByteSlab {
            own: Vec::new(),
            shared: Some(values.clone()),
            live: values.len(),
        }) as u32;
        self.used += values.len();
        let mut start = 0;
        for row in rows.iter().map(|row| *row as usize) {
            let len = self.spans[row].len;
            self.clear(row);
            self.spans[row] = SlabSpan { slab, start, len };
            start += len;
        }
    }

    /// The value of a row.
    #[inline]
    pub fn get(&self, row: usize) -> &[u8] {
        let SlabSpan { slab, start, len } = self.spans[row];
        if len == 0 {
            &[]
        } else {
            &self.slabs[slab as usize].bytes()[start as usize..][..len as usize]
        }
    }

    /// Frees a row's value.
    #[inline]
    pub fn clear(&mut self, row: usize) {
        let SlabSpan { slab, len, .. } = std::mem::take(&mut self.spans[row]);
        if len > 0 {
            self.garbage += len as usize;
            self.slabs[slab as usize].live -= len as usize;
        }
    }

    /// Reclaims memory if there is enough garbage.
    pub fn compact(&mut self) {
        std::mem::take(&mut self.spare).into_iter().for_each(|number| self.free(number));
        if self.garbage < COMPACT_BYTES {
            return;
        }
        let live = self.used - self.garbage;
        for number in 0..self.slabs.len() {
            let slab = &mut self.slabs[number];
            if slab.live > 0 || slab.own.capacity() + slab.bytes().len() == 0 {
                continue;
            }
            self.used -= slab.bytes().len();
            slab.own.clear();
            if slab.own.capacity() == SLAB && (self.spare.len() + 1) * SLAB <= live / 2 {
                self.spare.push(number)
            } else {
                self.free(number)
            }
            if number == self.current {
                self.current = usize::MAX;
            }
        }
        self.garbage = self.used - live;
        if self.garbage >= COMPACT_BYTES.max(live) {
            self.rewrite();
        }
    }

    /// Keeps only these rows, renumbered 0, 1, ... in order.
    pub fn keep(&mut self, rows: &[u32]) {
        self.spans = rows.iter().map(|row| self.spans[*row as usize]).collect();
        self.rewrite();
    }

    /// Copies the live values to new slabs. It runs when memory is short, so each old slab is freed
    /// before the next is read.
    fn rewrite(&mut self) {
        let ByteSlabs { slabs, mut spans, .. } = std::mem::take(self);
        let mut rows_by_slab = vec![Vec::new(); slabs.len()];
        for (row, span) in spans.iter().enumerate().filter(|(_, span)| span.len > 0) {
            rows_by_slab[span.slab as usize].push(row as u32);
        }
        for (slab, rows) in slabs.into_iter().zip(rows_by_slab) {
            for row in rows {
                let span = &mut spans[row as usize];
                *span = self.append(&slab.bytes()[span.start as usize..][..span.len as usize]);
            }
        }
        self.spans = spans;
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.capacity + self.spans.capacity() * size_of::<SlabSpan>()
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
            blob.set(row, &value).unwrap();
            model[row] = value;
            if round % 7000 == 6999 {
                let rows: Vec<u32> = (0..blob.spans.len() as u32)
                    .rev()
                    .filter(|row| row % 5 != round / 7000)
                    .collect();
                let written = Buffer::from_vec(
                    rows.iter().map(|row| blob.get(*row as usize)).collect::<Vec<_>>().concat(),
                );
                blob.share(&written, &rows);
                assert_eq!(written.strong_count(), 2);
            }
            if round % 500 == 0 {
                blob.compact();
            }
        }
        assert!((0..3000).all(|row| blob.get(row) == model[row]));
        let live: usize = model.iter().map(Vec::len).sum();
        assert!(
            blob.memory_bytes() < 3 * live + (4 << 20),
            "garbage goes: {} bytes for {live}",
            blob.memory_bytes()
        );
        let kept: Vec<u32> = (0..3000).rev().step_by(7).collect();
        blob.keep(&kept);
        assert!(kept.iter().enumerate().all(|(new, old)| blob.get(new) == model[*old as usize]));
        assert_eq!(blob.used, kept.iter().map(|row| model[*row as usize].len()).sum::<usize>());
    }
}
